//! Encoding of a large group's receipt summary, which records how far the members have received and
//! read the group's messages.

use std::sync::Arc;

use bytes::Bytes;
use chat::{LowestTwo, MemberUnreadable, ReceiptSummary, Seq, SeqHistogram, UnreadableByMember};
use prost::Message as _;

use crate::unreadable::{unreadable_from_wire, unreadable_to_wire};
use crate::{DecodeError, convert, rows};

/// Encodes a group's receipt summary.
pub fn encode_receipts(summary: &ReceiptSummary) -> Bytes {
    let row = rows::ReceiptSummary {
        visible_after: Some(histogram_to_wire(&summary.visible_after)),
        delivered: Some(histogram_to_wire(&summary.delivered)),
        read: Some(histogram_to_wire(&summary.read)),
        delivered_watermark: watermark_to_wire(&summary.delivered_watermark),
        read_watermark: watermark_to_wire(&summary.read_watermark),
        unreadable: members_to_wire(&summary.unreadable),
    };
    row.encode_to_vec().into()
}

/// Decodes a group's receipt summary.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_receipts(bytes: &[u8]) -> Result<ReceiptSummary, DecodeError> {
    let row = rows::ReceiptSummary::decode(bytes).map_err(DecodeError::for_field("receipts"))?;
    Ok(ReceiptSummary {
        visible_after: histogram_from_wire("receipts.visible_after", row.visible_after)?,
        delivered: histogram_from_wire("receipts.delivered", row.delivered)?,
        read: histogram_from_wire("receipts.read", row.read)?,
        delivered_watermark: watermark_from_wire(
            "receipts.delivered_watermark",
            &row.delivered_watermark,
        )?,
        read_watermark: watermark_from_wire("receipts.read_watermark", &row.read_watermark)?,
        unreadable: Arc::new(members_from_wire(&row.unreadable)?),
    })
}

fn histogram_to_wire(histogram: &SeqHistogram) -> rows::SeqHistogram {
    let mut row = rows::SeqHistogram::default();
    let mut previous = 0;
    for (seq, count) in &histogram.0 {
        row.gaps.push(seq.0 - previous);
        row.counts.push(u32::try_from(*count).expect("the number of members is bounded"));
        previous = seq.0;
    }
    row
}

fn histogram_from_wire(
    field: &'static str,
    row: Option<rows::SeqHistogram>,
) -> Result<SeqHistogram, DecodeError> {
    let rows::SeqHistogram { gaps, counts } = row.unwrap_or_default();
    if gaps.len() != counts.len() {
        return Err(DecodeError::new(field, "must have one count for each seq"));
    }
    let mut entries = Vec::with_capacity(gaps.len());
    let mut seq = 0_u64;
    for (gap, count) in gaps.into_iter().zip(counts) {
        seq = seq.checked_add(gap).ok_or_else(|| DecodeError::new(field, "a seq is too large"))?;
        entries.push((Seq(seq), u64::from(count)));
    }
    Ok(SeqHistogram(entries))
}

fn watermark_to_wire(watermark: &LowestTwo) -> Vec<rows::MemberPosition> {
    let both = [&watermark.lowest, &watermark.second].into_iter().flatten();
    both.map(|(seq, user)| rows::MemberPosition { seq: seq.0, user: user.as_str().to_owned() })
        .collect()
}

fn watermark_from_wire(
    field: &'static str,
    positions: &[rows::MemberPosition],
) -> Result<LowestTwo, DecodeError> {
    if positions.len() > 2 {
        return Err(DecodeError::new(field, "must name at most two members"));
    }
    let mut both =
        positions.iter().map(|at| convert::user(field, &at.user).map(|user| (Seq(at.seq), user)));
    Ok(LowestTwo { lowest: both.next().transpose()?, second: both.next().transpose()? })
}

fn members_to_wire(members: &UnreadableByMember) -> Vec<rows::MemberUnreadable> {
    let entries = members.iter().map(|(user, member)| rows::MemberUnreadable {
        user: user.as_str().to_owned(),
        joined_at_seq: member.joined_at.0,
        ranges: unreadable_to_wire(&member.ranges),
    });
    entries.collect()
}

fn members_from_wire(
    entries: &[rows::MemberUnreadable],
) -> Result<UnreadableByMember, DecodeError> {
    let mut members = UnreadableByMember::new();
    for entry in entries {
        let joined_at = Seq(entry.joined_at_seq);
        let ranges = unreadable_from_wire(&entry.ranges)?;
        let user = convert::user("receipts.unreadable", &entry.user)?;
        members.insert(user, MemberUnreadable { joined_at, ranges });
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use chat::{MemberHistory, UnreadableRanges, UserId, UserUnreadable};

    use super::*;
    use crate::row::{decode_member_history, encode_member_history};

    #[test]
    fn unreadable_ranges_survive_in_both_of_their_rows() {
        let public = UnreadableRanges::covering([(Seq(2), Seq(3)), (Seq(7), Seq(7))]);
        let member = MemberUnreadable { joined_at: Seq(1), ranges: public.clone() };
        let members = UnreadableByMember::from([(UserId::parse("bob").expect("valid"), member)]);
        let summary = ReceiptSummary { unreadable: Arc::new(members), ..Default::default() };
        assert_eq!(decode_receipts(&encode_receipts(&summary)), Ok(summary));
        let hidden = UnreadableRanges::covering([(Seq(9), Seq(11))]);
        let unreadable = UserUnreadable { public, hidden };
        let ended = MemberHistory { unreadable, ..Default::default() };
        assert_eq!(decode_member_history(&encode_member_history(&ended)), Ok(ended));
    }
}

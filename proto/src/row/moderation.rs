//! Encoding of blocks, departures, revoked invitations and reports.

use std::collections::BTreeSet;

use bytes::Bytes;
use chat::{
    BlockListEntry, Blocks, Body, CanonicalId, ChangeNumber, Departure, InvitationId, OpenReports,
    Report, ReportContext, Seq, Timestamp, UserId,
};
use prost::Message as _;

use crate::{DecodeError, convert, frames, rows};

/// Encodes the blocks between two users.
pub fn encode_blocks(&Blocks { by_low, by_high, changed_at }: &Blocks) -> Bytes {
    rows::Blocks { by_low, by_high, changed_at_ms: changed_at.0 }.encode_to_vec().into()
}

/// Decodes the blocks between two users.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_blocks(bytes: &[u8]) -> Result<Blocks, DecodeError> {
    let rows::Blocks { by_low, by_high, changed_at_ms } =
        rows::Blocks::decode(bytes).map_err(DecodeError::for_field("blocks"))?;
    Ok(Blocks { by_low, by_high, changed_at: Timestamp(changed_at_ms) })
}

impl From<BlockListEntry> for rows::BlockListEntry {
    fn from(entry: BlockListEntry) -> Self {
        Self { blocked: entry.blocked, changed_at_ms: entry.changed_at.0 }
    }
}

impl From<rows::BlockListEntry> for BlockListEntry {
    fn from(row: rows::BlockListEntry) -> Self {
        Self { blocked: row.blocked, changed_at: Timestamp(row.changed_at_ms) }
    }
}

/// Encodes an entry of a block list.
pub fn encode_block_list_entry(entry: &BlockListEntry) -> Bytes {
    rows::BlockListEntry::from(*entry).encode_to_vec().into()
}

/// Decodes an entry of a block list.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_block_list_entry(bytes: &[u8]) -> Result<BlockListEntry, DecodeError> {
    let row = rows::BlockListEntry::decode(bytes);
    row.map(Into::into).map_err(DecodeError::for_field("block_list_entry"))
}

pub(crate) fn list_block_to_wire(other: &UserId, entry: BlockListEntry) -> rows::ListBlock {
    rows::ListBlock { other: other.to_string(), entry: Some(entry.into()) }
}

pub(crate) fn list_block_from_wire(
    wire: &rows::ListBlock,
) -> Result<(UserId, BlockListEntry), DecodeError> {
    let entry = wire.entry.ok_or_else(|| DecodeError::missing("list_block.entry"))?;
    Ok((convert::user("list_block.other", &wire.other)?, entry.into()))
}

/// Encodes a departure.
pub fn encode_departure(&Departure { left, removed, banned }: &Departure) -> Bytes {
    rows::Departure { left, removed: removed.0, banned }.encode_to_vec().into()
}

/// Decodes a departure, which records why a user is not a member of a group.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_departure(bytes: &[u8]) -> Result<Departure, DecodeError> {
    let row = rows::Departure::decode(bytes).map_err(DecodeError::for_field("departure"))?;
    Ok(Departure { left: row.left, removed: ChangeNumber(row.removed), banned: row.banned })
}

impl From<InvitationId> for rows::InvitationId {
    fn from(id: InvitationId) -> Self {
        Self { expires_at_ms: id.expires_at.0, change: id.change.0 }
    }
}

impl From<rows::InvitationId> for InvitationId {
    fn from(row: rows::InvitationId) -> Self {
        Self { expires_at: Timestamp(row.expires_at_ms), change: ChangeNumber(row.change) }
    }
}

/// Encodes one inviter's revoked invitations to a group.
pub fn encode_revoked_invitations(revoked: &BTreeSet<InvitationId>) -> Bytes {
    let invitations = revoked.iter().copied().map(Into::into).collect();
    rows::RevokedInvitations { invitations }.encode_to_vec().into()
}

/// Decodes one inviter's revoked invitations to a group.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_revoked_invitations(bytes: &[u8]) -> Result<BTreeSet<InvitationId>, DecodeError> {
    let row = rows::RevokedInvitations::decode(bytes);
    let row = row.map_err(DecodeError::for_field("revoked_invitations"))?;
    Ok(row.invitations.into_iter().map(Into::into).collect())
}

pub(crate) fn report_to_wire(report: &Report) -> rows::Report {
    let ReportContext {
        sender_name,
        attachment_uris,
        files,
        custom,
        mentions,
        link_preview,
        reactions,
    } = report.context.clone();
    let body = Body {
        attachment_uris,
        attachments: files,
        custom,
        mentions,
        link_preview,
        ..Body::default()
    };
    let reaction = |(user, text): (UserId, String)| frames::Reaction {
        user: user.to_string(),
        text,
        change: 0,
    };
    rows::Report {
        sender_name,
        body: (body != Body::default()).then(|| body.into()),
        reactions: reactions.into_iter().map(reaction).collect(),
        reporter: report.reporter.to_string(),
        conversation: convert::conversation_bytes(report.message.conversation),
        seq: report.message.seq.0,
        reason: report.reason.clone(),
        sender: report.sender.to_string(),
        text: report.text.clone(),
        unverified: report.unverified,
        attachments: report.attachments.clone(),
    }
}

pub(crate) fn report_from_wire(wire: rows::Report) -> Result<Report, DecodeError> {
    let conversation = convert::conversation("report.conversation", &wire.conversation)?;
    let body = convert::salted_body("report.body", Some(wire.body.unwrap_or_default()), &[])?;
    let reaction =
        |it: frames::Reaction| Ok((convert::user("report.reactions", &it.user)?, it.text));
    let context = ReportContext {
        sender_name: wire.sender_name,
        attachment_uris: body.attachment_uris,
        files: body.attachments,
        custom: body.custom,
        mentions: body.mentions,
        link_preview: body.link_preview,
        reactions: wire.reactions.into_iter().map(reaction).collect::<Result<_, DecodeError>>()?,
    };
    Ok(Report {
        context,
        reporter: convert::user("report.reporter", &wire.reporter)?,
        message: CanonicalId { conversation, seq: Seq(wire.seq) },
        reason: wire.reason,
        sender: convert::user("report.sender", &wire.sender)?,
        text: wire.text,
        unverified: wire.unverified,
        attachments: wire.attachments,
    })
}

/// Encodes a report that was created at `at`.
pub fn encode_report(report: &Report, at: Timestamp) -> Bytes {
    rows::StoredReport { report: Some(report_to_wire(report)), at_ms: at.0 }.encode_to_vec().into()
}

/// Decodes a report and the time of its creation.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_report(bytes: &[u8]) -> Result<(Report, Timestamp), DecodeError> {
    let row = rows::StoredReport::decode(bytes).map_err(DecodeError::for_field("report"))?;
    let report = row.report.ok_or_else(|| DecodeError::missing("report"))?;
    Ok((report_from_wire(report)?, Timestamp(row.at_ms)))
}

/// Encodes a user's open reports.
pub fn encode_open_reports(open: &OpenReports) -> Bytes {
    let reports = open.iter().map(|(message, number)| rows::OpenReport {
        conversation: convert::conversation_bytes(message.conversation),
        seq: message.seq.0,
        number: *number,
    });
    rows::OpenReports { reports: reports.collect() }.encode_to_vec().into()
}

/// Decodes a user's open reports.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_open_reports(bytes: &[u8]) -> Result<OpenReports, DecodeError> {
    let row = rows::OpenReports::decode(bytes).map_err(DecodeError::for_field("open_reports"))?;
    let entry = |open: &rows::OpenReport| {
        let conversation = convert::conversation("open_reports.conversation", &open.conversation)?;
        Ok((CanonicalId { conversation, seq: Seq(open.seq) }, open.number))
    };
    row.reports.iter().map(entry).collect()
}

/// Encodes the number of the latest report.
pub fn encode_last_report(number: u64) -> Bytes {
    rows::LastReport { number }.encode_to_vec().into()
}

/// Decodes the number of the latest report.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_last_report(bytes: &[u8]) -> Result<u64, DecodeError> {
    Ok(rows::LastReport::decode(bytes).map_err(DecodeError::for_field("last_report"))?.number)
}

//! Keys of blocks, departures, bans, revoked invitations and reports.

use std::ops::Range;

use bytes::Bytes;
use chat::{ConversationId, REPORTS_SLOT, UserId};

use super::Key;
use super::encoding::{
    BAN, BLOCK_LIST, BLOCKS, DEPARTURE, KeyBuilder, KeyReader, LAST_REPORT, OPEN_REPORTS, REPORT,
    REVOKED_INVITATIONS, STATE,
};
use crate::DecodeError;

/// Returns the key of the blocks between the two users of a direct conversation.
pub fn blocks(conversation: ConversationId) -> Bytes {
    KeyBuilder::conversation(STATE, conversation).byte(BLOCKS).finish()
}

/// Returns the key of the entry for `other` in the block list of `user`.
pub fn block_list_entry(user: &UserId, other: &UserId) -> Bytes {
    KeyBuilder::user(user).byte(BLOCK_LIST).bytes(other.as_str().as_bytes()).finish()
}

/// Returns the key range of a user's block list, sorted by user id.
pub fn block_list_range(user: &UserId) -> Range<Bytes> {
    KeyBuilder::user(user).byte(BLOCK_LIST).prefix_range()
}

fn group_and_user(kind: u8, group: ConversationId, user: &UserId) -> Bytes {
    KeyBuilder::conversation(kind, group).bytes(user.as_str().as_bytes()).finish()
}

/// Returns the key of a user's departure from a group.
pub fn departure(group: ConversationId, user: &UserId) -> Bytes {
    group_and_user(DEPARTURE, group, user)
}

/// Returns the key of an entry in the index of a group's banned users. Its value is empty.
pub fn ban(group: ConversationId, user: &UserId) -> Bytes {
    group_and_user(BAN, group, user)
}

/// Returns the key range of a group's banned users that sort after `after`.
pub fn ban_range(group: ConversationId, after: Option<&UserId>) -> Range<Bytes> {
    let all = KeyBuilder::conversation(BAN, group).prefix_range();
    let next = |user: &UserId| KeyBuilder::conversation(BAN, group).text(user.as_str()).finish();
    after.map_or(all.start, next)..all.end
}

/// Returns the key of an inviter's revoked invitations to a group.
pub fn revoked_invitations(group: ConversationId, inviter: &UserId) -> Bytes {
    group_and_user(REVOKED_INVITATIONS, group, inviter)
}

/// Returns the key of a report.
pub fn report(number: u64) -> Bytes {
    KeyBuilder::slot(REPORTS_SLOT, REPORT).u64(number).finish()
}

/// Returns the key range of the reports with a number above `after`.
pub fn report_range(after: u64) -> Range<Bytes> {
    let start = KeyBuilder::slot(REPORTS_SLOT, REPORT).u64(after).byte(0).finish();
    start..KeyBuilder::slot(REPORTS_SLOT, REPORT).prefix_range().end
}

/// Returns the key of a user's open reports.
pub fn open_reports(reporter: &UserId) -> Bytes {
    KeyBuilder::slot(REPORTS_SLOT, OPEN_REPORTS).bytes(reporter.as_str().as_bytes()).finish()
}

/// Returns the key of the number of the latest report.
pub fn last_report() -> Bytes {
    KeyBuilder::slot(REPORTS_SLOT, LAST_REPORT).finish()
}

/// Parses a key of one of the kinds from [`DEPARTURE`] to [`LAST_REPORT`].
pub(super) fn parse(key: &[u8], kind: u8) -> Result<Key, DecodeError> {
    let mut reader = KeyReader::new(key, "key.moderation");
    let id = match kind {
        DEPARTURE | BAN | REVOKED_INVITATIONS => Some(reader.conversation(kind)?),
        _ if reader.u16()? == REPORTS_SLOT => reader.expect(kind).map(|()| None)?,
        _ => return Err(reader.error("a report is in the wrong slot")),
    };
    match (kind, id) {
        (DEPARTURE, Some(id)) => Ok(Key::Departure(id, trailing_user(&mut reader)?)),
        (BAN, Some(id)) => Ok(Key::Ban(id, trailing_user(&mut reader)?)),
        (_, Some(id)) => Ok(Key::RevokedInvitations(id, trailing_user(&mut reader)?)),
        (REPORT, None) => reader.u64().and_then(|number| reader.finish(Key::Report(number))),
        (OPEN_REPORTS, None) => trailing_user(&mut reader).map(Key::OpenReports),
        (_, None) => reader.finish(Key::LastReport),
    }
}

/// Reads the user id that ends a key.
pub(super) fn trailing_user(reader: &mut KeyReader<'_>) -> Result<UserId, DecodeError> {
    let user = std::str::from_utf8(reader.rest()).map_err(DecodeError::for_field("key.user"))?;
    UserId::parse(user).map_err(DecodeError::for_field("key.user"))
}

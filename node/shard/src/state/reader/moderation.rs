//! Reads of blocks, departures, revoked invitations and reports.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use chat::{
    Blocks, ConversationId, Departure, InvitationId, OpenReports, Report, Timestamp, UserId,
};
use proto::keys::{self, Key};
use proto::row;
use store::StoreError;
use store::tables::{Direction, KeyRange, Row};

use super::ShardReader;
use crate::state::load::{corrupt_row, scan_all, unexpected_key};

impl ShardReader {
    pub(super) fn first_rows(
        &self,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.tables.scan(KeyRange::new(range.start, range.end), Direction::Ascending, limit)
    }

    /// Returns the blocks between the two users of a direct conversation; none for a group.
    pub fn blocks(&self, id: ConversationId) -> Result<Blocks, StoreError> {
        Ok(self.read_row(&keys::blocks(id), row::decode_blocks)?.unwrap_or_default())
    }

    /// Returns a user's block list, sorted by id.
    pub fn blocked_users(&self, user: &UserId) -> Result<Vec<UserId>, StoreError> {
        let mut blocked = Vec::new();
        for (key, value) in scan_all(&*self.tables, keys::block_list_range(user))? {
            let entry = row::decode_block_list_entry(&value).map_err(corrupt_row)?;
            match keys::parse(&key).map_err(corrupt_row)? {
                Key::BlockListEntry(_, other) => blocked.extend(entry.blocked.then_some(other)),
                other => return Err(unexpected_key(&other)),
            }
        }
        Ok(blocked)
    }

    /// Returns the record of why a user is no longer a member of a group, or the default value if
    /// there is no such record.
    pub fn departure(&self, id: ConversationId, user: &UserId) -> Result<Departure, StoreError> {
        Ok(self.read_row(&keys::departure(id, user), row::decode_departure)?.unwrap_or_default())
    }

    /// Returns up to `limit` banned users of a group whose ids sort after `after`.
    pub fn bans(
        &self,
        id: ConversationId,
        after: Option<&UserId>,
        limit: usize,
    ) -> Result<Vec<UserId>, StoreError> {
        let user = |(key, _): &Row| match keys::parse(key).map_err(corrupt_row)? {
            Key::Ban(_, user) => Ok(user),
            other => Err(unexpected_key(&other)),
        };
        self.first_rows(keys::ban_range(id, after), limit)?.iter().map(user).collect()
    }

    /// Returns an inviter's revoked invitations to a group.
    pub fn revoked_invitations(
        &self,
        id: ConversationId,
        inviter: &UserId,
    ) -> Result<BTreeSet<InvitationId>, StoreError> {
        let key = keys::revoked_invitations(id, inviter);
        Ok(self.read_row(&key, row::decode_revoked_invitations)?.unwrap_or_default())
    }

    /// Returns up to `limit` reports with a number above `after`, each with its number and time.
    pub fn reports(
        &self,
        after: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Report, Timestamp)>, StoreError> {
        let report = |(key, value): &Row| {
            let (report, at) = row::decode_report(value).map_err(corrupt_row)?;
            match keys::parse(key).map_err(corrupt_row)? {
                Key::Report(number) => Ok((number, report, at)),
                other => Err(unexpected_key(&other)),
            }
        };
        self.first_rows(keys::report_range(after), limit)?.iter().map(report).collect()
    }

    /// Returns a user's open reports.
    pub fn open_reports(&self, reporter: &UserId) -> Result<OpenReports, StoreError> {
        let open = self.read_row(&keys::open_reports(reporter), row::decode_open_reports)?;
        Ok(open.unwrap_or_default())
    }

    /// Returns whether `blocker` has blocked `user`. This is read from the shard that holds the
    /// direct conversation between the two.
    pub fn has_blocked(&self, blocker: &UserId, user: &UserId) -> Result<bool, StoreError> {
        Ok(self.blocks(ConversationId::direct(blocker, user))?.has_blocked(blocker, user))
    }
}

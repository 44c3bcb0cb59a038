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
use crate::shard::history::ModerationReplica;
use crate::shard::state::load::{corrupt_row, scan_all, unexpected_key};

impl ShardReader {
    fn first_rows(&self, range: Range<Bytes>, limit: usize) -> Result<Vec<Row>, StoreError> {
        self.tables.scan(KeyRange::new(range.start, range.end), Direction::Ascending, limit)
    }
}

impl ModerationReplica for ShardReader {
    fn blocks(&self, id: ConversationId) -> Result<Blocks, StoreError> {
        Ok(self.read_row(&keys::blocks(id), row::decode_blocks)?.unwrap_or_default())
    }

    fn blocked_users(&self, user: &UserId) -> Result<Vec<UserId>, StoreError> {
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

    fn departure(&self, id: ConversationId, user: &UserId) -> Result<Departure, StoreError> {
        Ok(self.read_row(&keys::departure(id, user), row::decode_departure)?.unwrap_or_default())
    }

    fn bans(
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

    fn revoked_invitations(
        &self,
        id: ConversationId,
        inviter: &UserId,
    ) -> Result<BTreeSet<InvitationId>, StoreError> {
        let key = keys::revoked_invitations(id, inviter);
        Ok(self.read_row(&key, row::decode_revoked_invitations)?.unwrap_or_default())
    }

    fn reports(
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

    fn open_reports(&self, reporter: &UserId) -> Result<OpenReports, StoreError> {
        let open = self.read_row(&keys::open_reports(reporter), row::decode_open_reports)?;
        Ok(open.unwrap_or_default())
    }
}

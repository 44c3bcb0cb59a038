//! Reads users' conversation lists, and the rows that conversations store to keep those lists up to
//! date.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use chat::{
    ConversationId, ConversationListEntry, DeviceId, ListHead, ListIndex, ListVersion, Timestamp,
    UnreadBlock, UserHash, UserId,
};
use proto::{DecodeError, keys, row};
use store::StoreError;
use store::tables::{Direction, KeyRange};

use super::ShardReader;
use crate::state::load::corrupt_row;

impl ShardReader {
    /// Returns the version and the totals of a user's list.
    pub fn list_head(&self, user: &UserId) -> Result<ListHead, StoreError> {
        Ok(self.read_row(&keys::list_head(user), row::decode_list_head)?.unwrap_or_default())
    }

    /// Returns one entry of a user's list.
    pub fn list_entry(
        &self,
        user: &UserId,
        id: ConversationId,
    ) -> Result<Option<ConversationListEntry>, StoreError> {
        self.read_row(&keys::list_entry(user, id), row::decode_list_entry)
    }

    /// Returns the first `limit` entries of a user's list after `after`, ascending by conversation.
    pub fn list_entries(
        &self,
        user: &UserId,
        after: Option<ConversationId>,
        limit: usize,
    ) -> Result<Vec<(ConversationId, ConversationListEntry)>, StoreError> {
        let range =
            skip_to(keys::list_entry_range(user), after.map(|id| keys::list_entry(user, id)));
        self.decode_scan(range, Direction::Ascending, limit, |key, value| {
            Ok((keys::decode_list_entry(key)?.1, row::decode_list_entry(value)?))
        })
    }

    /// Returns up to `limit` keys from one index of a user's conversation list, newest first. If
    /// `before` is given, the page starts with the newest key that is older than `before`.
    pub fn list_index(
        &self,
        user: &UserId,
        index: ListIndex,
        before: Option<(Timestamp, ConversationId)>,
        limit: usize,
    ) -> Result<Vec<(Timestamp, ConversationId)>, StoreError> {
        let all = keys::list_index_range(user, index);
        let end = before.map_or(all.end, |(at, id)| keys::list_index(user, index, at, id));
        self.decode_scan(all.start..end, Direction::Descending, limit, |key, _| {
            keys::decode_list_index(key).map(|(_, _, at, id)| (at, id))
        })
    }

    /// Like [`Self::list_index`], for the index of the entries that have `tag`.
    pub fn list_tag_index(
        &self,
        user: &UserId,
        tag: &chat::Tag,
        before: Option<(Timestamp, ConversationId)>,
        limit: usize,
    ) -> Result<Vec<(Timestamp, ConversationId)>, StoreError> {
        let all = keys::list_tag_range(user, tag);
        let end = before.map_or(all.end, |(at, id)| keys::list_tag(user, tag, at, id));
        self.decode_scan(all.start..end, Direction::Descending, limit, |key, _| {
            keys::decode_list_tag(key).map(|(_, _, at, id)| (at, id))
        })
    }

    /// Returns up to `limit` list entries whose last change has a version in `versions`. Entries
    /// that have been removed are included.
    pub fn list_changes(
        &self,
        user: &UserId,
        versions: Range<ListVersion>,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<(ListVersion, ConversationId)>, StoreError> {
        let key = |version| keys::list_change(user, version, ConversationId::MIN);
        self.decode_scan(key(versions.start)..key(versions.end), direction, limit, |key, _| {
            keys::decode_list_change(key).map(|(_, version, id)| (version, id))
        })
    }

    /// Returns the conversations in which `device` has not received everything yet, according to
    /// the summaries in the user's list. Returns the first `limit` of them after `after`.
    pub fn device_backlog(
        &self,
        user: &UserId,
        device: DeviceId,
        after: Option<ConversationId>,
        limit: usize,
    ) -> Result<Vec<ConversationId>, StoreError> {
        let after = after.map(|id| keys::device_backlog(user, device, id));
        let range = skip_to(keys::device_backlog_range(user, device), after);
        self.decode_scan(range, Direction::Ascending, limit, |key, _| {
            keys::decode_device_backlog(key).map(|(_, _, id)| id)
        })
    }

    /// Returns the first `limit` conversations that were ever removed from a user's conversation
    /// list.
    pub(crate) fn former_list_entries(
        &self,
        user: &UserId,
        limit: usize,
    ) -> Result<Vec<ConversationId>, StoreError> {
        let range = keys::former_list_entry_range(user);
        self.decode_scan(range, Direction::Ascending, limit, |key, _| {
            keys::decode_former_list_entry(key).map(|(_, id)| id)
        })
    }

    /// Returns the members whose list entries will be woken when the conversation next changes.
    ///
    /// `None` means that the conversation has no such row, and then wakes all of its members.
    pub(crate) fn dormant_members(
        &self,
        id: ConversationId,
    ) -> Result<Option<BTreeSet<UserHash>>, StoreError> {
        self.read_row(&keys::dormant_members(id), row::decode_dormant_members)
    }

    /// Returns the blocks of a conversation's unread index with these `numbers`, newest first.
    pub(crate) fn unread_blocks(
        &self,
        id: ConversationId,
        numbers: Range<u64>,
    ) -> Result<Vec<(u64, UnreadBlock)>, StoreError> {
        let range = keys::unread_block(id, numbers.start)..keys::unread_block(id, numbers.end);
        self.decode_scan(range, Direction::Descending, numbers.count(), |key, value| {
            Ok((keys::decode_unread_block(key)?.1, row::decode_unread_block(value)?))
        })
    }

    fn decode_scan<T>(
        &self,
        range: Range<Bytes>,
        direction: Direction,
        limit: usize,
        decode: impl Fn(&[u8], &[u8]) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, StoreError> {
        let rows = self.tables.scan(KeyRange::new(range.start, range.end), direction, limit)?;
        rows.iter().map(|(key, value)| decode(key, value).map_err(corrupt_row)).collect()
    }
}

/// Returns the part of `range` after the key `after`.
fn skip_to(range: Range<Bytes>, after: Option<Bytes>) -> Range<Bytes> {
    after.map_or(range.start, |key| keys::prefix_end(&key))..range.end
}

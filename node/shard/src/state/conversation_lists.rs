//! Reads and writes the entries of a user's conversation list, with their indexes, for the commands that
//! change them (`docs/design/inbox.md`).

use std::collections::BTreeMap;

use bytes::Bytes;
use chat::{
    ConversationId, ConversationListEntry, ListHead, ListVersion, User, UserCommand, UserId,
};
use proto::{keys, row};
use raft::FatalError;
use store::tables::Tables;

use super::pending_batch::PendingBatch;
use super::prefetch::read_current_row;

/// The part of a user's list that one command may change, as it was before the command.
pub(super) struct PrefetchedList {
    head: ListHead,
    entries: BTreeMap<ConversationId, Option<ConversationListEntry>>,
}

impl PrefetchedList {
    /// Reads the list entries that `command` refers to, and puts them into `user` so that the
    /// command can be applied.
    pub(super) fn load(
        tables: &dyn Tables,
        pending: &PendingBatch,
        id: &UserId,
        user: &mut User,
        command: &UserCommand,
    ) -> Result<Self, FatalError> {
        let mut entries = BTreeMap::new();
        for conversation in command.list_entries_to_prefetch() {
            let key = keys::list_entry(id, conversation);
            let entry = read_current_row(tables, pending, &key, row::decode_list_entry)?;
            user.conversations.extend(entry.clone().map(|entry| (conversation, entry)));
            entries.insert(conversation, entry);
        }
        Ok(Self { head: user.list.clone(), entries })
    }

    /// After the command has been applied, removes the prefetched entries from `user` again and
    /// writes the rows that have changed. Returns whether anything has changed.
    pub(super) fn store(self, pending: &mut PendingBatch, id: &UserId, user: &mut User) -> bool {
        let mut rows = RowChanges::new();
        for (conversation, before) in self.entries {
            let after = user.conversations.remove(&conversation);
            rows.extend(entry_changes(id, conversation, before.as_ref(), after.as_ref()));
            let version = user.list.version;
            if before.is_some() && after.is_none() && version > ListVersion(0) {
                rows.insert(keys::list_change(id, version, conversation), Some(Bytes::new()));
            }
        }
        assert!(user.conversations.is_empty(), "a command touches only the entries that it names");
        if user.list != self.head {
            rows.insert(keys::list_head(id), Some(row::encode_list_head(&user.list)));
        }
        let has_changed = !rows.is_empty();
        pending.uncached_rows.extend(rows);
        has_changed
    }
}

/// New values of rows, by key; `None` deletes one.
type RowChanges = BTreeMap<Bytes, Option<Bytes>>;

/// Returns the rows to write when an entry changes from `before` to `after`.
pub(super) fn entry_changes(
    user: &UserId,
    id: ConversationId,
    before: Option<&ConversationListEntry>,
    after: Option<&ConversationListEntry>,
) -> RowChanges {
    let rows = |entry| row::list_entry_rows(user, id, entry);
    let mut old = before.map(rows).unwrap_or_default();
    let mut changes = RowChanges::new();
    for (key, value) in after.map(rows).unwrap_or_default() {
        if old.remove(&key).as_ref() != Some(&value) {
            changes.insert(key, Some(value));
        }
    }
    changes.extend(old.into_keys().map(|key| (key, None)));
    changes
}

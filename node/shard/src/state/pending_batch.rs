//! Accumulates the writes and events of one apply batch.
//!
//! Rows that are written once (messages, deduplication records, outbox items) are encoded
//! immediately. Rows that may change many times within a batch (heads, sender states, cursors) are only
//! marked dirty, and their final values are encoded once, at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chat::{
    ApplyResult, ChangeWriteSet, Conversation, ConversationId, Departure, DeviceId, Event,
    MEMBERS_WITHOUT_SUMMARY_MAX, Message, MessageIdHash, MessagePatch, MessageWithPatch, OutboxOp,
    PushId, PushRegistration, PushWriteSet, Seq, Usage, User, UserHash, UserId, UserWriteSet,
    WriteSet,
};
use proto::row::{Account, MessageRef, StoredChange};
use proto::{keys, row};
use raft::GroupId;
use store::tables::Batch;

use super::NoOpRange;
use super::applied::OutboxCounters;
use super::asset_state::PendingAssetWrites;
use super::cache::RowCache;
use super::event::ShardEvent;
use super::executor::{CachedConversation, CachedUser};
use super::feed::PendingFeed;
use super::split::PendingSplit;

/// The place of an item in the outbox of a Raft group.
#[derive(Clone, Copy)]
pub(super) struct OutboxPosition {
    pub(super) group: GroupId,
    pub(super) number: u64,
}

/// The effects of the entries applied so far in one batch, not yet written to the tables.
#[derive(Default)]
pub(super) struct PendingBatch {
    /// The log index of the entry that is being applied.
    pub(super) index: u64,
    /// The feature level of the log entry that is being applied, or 0 if the entry names none.
    pub(super) level: u32,
    /// The conversation list entries that the proposer of the current command should wake, because
    /// their summaries are out of date.
    pub(super) wake: Option<Arc<proto::Wake>>,
    /// The writes that are already encoded.
    encoded: Batch,
    /// The message patches that this batch writes, without their edited fields.
    patches: BTreeMap<(ConversationId, Seq), MessagePatch>,
    /// Messages to be rewritten without their content.
    erased: BTreeMap<(ConversationId, Seq), Arc<Message>>,
    /// The total bytes of the rows of new messages, of their deduplication records, and of key
    /// backup entries.
    pub(super) message_bytes: u64,
    /// Bytes of message content that this batch erases; at least 1 for each erased message.
    pub(super) erased_bytes: u64,
    /// The number of bytes that the current command is charged for, not counting the bytes that it
    /// reads itself. This covers the bytes that the command writes, and the bytes that the event
    /// feed will read because of the command.
    pub(super) charged_bytes: usize,
    /// Whether the current command has changed no row. The log archive omits such commands, so if
    /// this is set wrongly, a restore loses the command.
    pub(super) is_no_op: bool,
    /// The earlier commands of this batch that changed no row.
    pub(super) no_ops: Vec<NoOpRange>,
    /// Conversations whose retention period changed.
    retention_changed: BTreeSet<ConversationId>,
    members: BTreeSet<(ConversationId, UserId)>,
    /// Groups whose receipt summary changed.
    receipts: BTreeSet<ConversationId>,
    sender_states: BTreeSet<(ConversationId, DeviceId)>,
    cursors: BTreeSet<(ConversationId, DeviceId)>,
    member_histories: BTreeSet<(ConversationId, UserId)>,
    accounts: BTreeSet<UserId>,
    settings: BTreeSet<UserId>,
    devices: BTreeSet<(UserId, DeviceId)>,
    /// The conversation changes that only one user can see: a change to that user's list entry, or
    /// a hidden read.
    pub(super) private_changes: BTreeSet<(ConversationId, UserHash)>,
    /// The conversations in `conversations` whose changes in this batch were all private, meaning
    /// that only one user can see each of them.
    only_private: BTreeSet<ConversationId>,
    block_list_entries: BTreeSet<(UserId, UserId)>,
    /// New values for rows that are not cached, and that commands therefore read from the tables
    /// every time. A value of `None` deletes the row.
    pub(super) uncached_rows: BTreeMap<Bytes, Option<Bytes>>,
    /// Changes to assets, storage usage and grant epochs.
    pub(super) assets: PendingAssetWrites,
    pushes: BTreeMap<UserId, PushWriteSet>,
    pub(super) events: Vec<ShardEvent>,
    /// The log index of each of `events`.
    pub(super) event_indexes: Vec<u64>,
    pub(super) feed: PendingFeed,
    /// Raft groups created by splits in this batch.
    pub(super) splits: Vec<PendingSplit>,
    /// The changed conversations, each with a flag that says whether its head changed. After the
    /// batch, the caches recount the rows of these conversations, and of the users in `users`.
    pub(super) conversations: BTreeMap<ConversationId, bool>,
    pub(super) users: BTreeSet<UserId>,
}

impl PendingBatch {
    /// Returns how many of the batch's writes are already encoded.
    pub(super) fn encoded_rows(&self) -> usize {
        self.encoded.len()
    }

    /// Returns a message's patch if this batch writes it.
    pub(super) fn patch(&self, id: ConversationId, seq: Seq) -> Option<MessagePatch> {
        self.patches.get(&(id, seq)).cloned()
    }

    /// Returns a message, without its content, if this batch erases it.
    pub(super) fn erased_message(&self, id: ConversationId, seq: Seq) -> Option<Arc<Message>> {
        self.erased.get(&(id, seq)).cloned()
    }

    /// Returns the row of a message that this batch stores. A linear scan is fast enough, because
    /// this is only needed when a message is changed or retried in the same batch that stores it.
    pub(super) fn find_encoded(&self, key: &Bytes) -> Option<Bytes> {
        let change = self.encoded.changes().iter().rev().find(|change| change.key == *key)?;
        change.value.clone()
    }

    /// Inserts or overwrites a message's patch.
    pub(super) fn put_patch(&mut self, id: ConversationId, seq: Seq, patch: MessagePatch) {
        self.charged_bytes += patch.byte_len();
        self.patches.insert((id, seq), patch);
    }

    /// Inserts or overwrites a change.
    pub(super) fn put_change(&mut self, stored: &StoredChange) {
        let key = keys::change(stored.change.conversation, stored.change.number);
        let value = row::encode_change(stored);
        self.charged_bytes += value.len();
        self.uncached_rows.insert(key, Some(value));
    }

    /// Records whether a command's change to a conversation is visible to all members, or is
    /// `private_to` one of them. Must be called before [`Self::record_conversation`].
    pub(super) fn record_visibility(
        &mut self,
        id: ConversationId,
        changed: &WriteSet,
        private_to: Option<&UserId>,
    ) {
        if let Some(user) = private_to {
            self.private_changes.insert((id, UserHash::new(user)));
            if !self.conversations.contains_key(&id) {
                self.only_private.insert(id);
            }
        } else if !changed.is_empty() {
            self.only_private.remove(&id);
        }
    }

    /// Records what a command changed in a conversation. `dedup_key` is the deduplication key of
    /// the message id or change id, if the command sent or changed a message.
    pub(super) fn record_conversation(
        &mut self,
        id: ConversationId,
        changed: &WriteSet,
        mut dedup_key: Option<Bytes>,
    ) {
        if changed.is_empty() {
            return;
        }
        if let Some(message) = &changed.message {
            let key =
                dedup_key.take().expect("a command that stores a message has a deduplication key");
            self.put_message(message, key);
        }
        if let Some(recorded) = &changed.change {
            self.record_change(id, recorded, dedup_key);
        }
        self.record_moderation(id, changed);
        self.record_channel_rows(id, changed);
        if let Some(custom) = &changed.group_custom {
            self.uncached_rows
                .insert(keys::group_custom(id), Some(row::encode_group_custom(custom)));
        }
        if let Some(image) = &changed.group_avatar {
            let row = (!image.is_empty()).then(|| Bytes::copy_from_slice(image));
            self.uncached_rows.insert(keys::group_avatar(id), row);
            // The group's previous avatar, if any, must be erased from the disk, like the text of a
            // deleted message.
            self.erased_bytes += 1;
        }
        self.retention_changed.extend(changed.retention.then_some(id));
        self.members.extend(changed.members.iter().map(|user| (id, user.clone())));
        self.sender_states.extend(changed.sender_state.map(|device| (id, device)));
        self.cursors.extend(changed.cursor.map(|device| (id, device)));
        self.member_histories.extend(changed.member_history.clone().map(|user| (id, user)));
        *self.conversations.entry(id).or_default() |= changed.head;
    }

    /// Marks a large group's derived rows as dirty if a command has affected them.
    ///
    /// The derived rows are the group's receipt summary and its member rows, which hold each
    /// member's progress. `members_before` is the group's member count before the command.
    pub(super) fn record_receipts(
        &mut self,
        id: ConversationId,
        members_before: usize,
        state: &Conversation,
        applied: &ApplyResult,
    ) {
        if state.head.is_channel() {
            return;
        }
        let stored_before = members_before > MEMBERS_WITHOUT_SUMMARY_MAX;
        let stores = state.stores_receipts();
        if stored_before != stores {
            self.members.extend(state.members.keys().map(|user| (id, user.clone())));
        }
        // No command both adds and removes members, so comparing the counts detects every change of
        // membership.
        if (stored_before || stores) && members_before != state.members.len() {
            self.receipts.insert(id);
        }
        if stores
            && let Some(Event::CursorMoved { user, progress_before, progress_after, .. }) =
                &applied.event
            && progress_before != progress_after
        {
            self.members.insert((id, user.clone()));
            self.receipts.insert(id);
        }
    }

    /// Writes a user's usage row with the value that it has after the current command.
    ///
    /// The row must be encoded now, not at the end of the batch. Later messages in the batch change
    /// the cached usage without writing the row. The stored value would then depend on where a
    /// replica's batches end, and could differ between replicas.
    pub(super) fn put_usage(&mut self, id: ConversationId, user: &UserId, usage: Option<&Usage>) {
        put_or_delete(&mut self.encoded, keys::usage(id, user), usage.map(row::encode_usage));
    }

    fn record_channel_rows(&mut self, id: ConversationId, changed: &WriteSet) {
        for (user, member) in &changed.channel_members {
            let row = member.as_ref().map(row::encode_channel_member);
            self.uncached_rows.insert(keys::channel_member(id, user), row);
        }
        for (user, author) in &changed.channel_authors {
            let row = Some(row::encode_channel_author(author));
            self.uncached_rows.insert(keys::channel_author(id, user), row);
        }
    }

    fn record_moderation(&mut self, id: ConversationId, changed: &WriteSet) {
        if let Some(blocks) = &changed.blocks {
            self.encoded.put(keys::blocks(id), row::encode_blocks(blocks));
        }
        for (user, departure) in &changed.departures {
            let row =
                (*departure != Departure::default()).then(|| row::encode_departure(departure));
            self.uncached_rows.insert(keys::departure(id, user), row);
            self.uncached_rows.insert(keys::ban(id, user), departure.banned.then(Bytes::new));
        }
        if let Some((inviter, revoked)) = &changed.revoked_invitations {
            let row = (!revoked.is_empty()).then(|| row::encode_revoked_invitations(revoked));
            self.uncached_rows.insert(keys::revoked_invitations(id, inviter), row);
        }
    }

    fn put_message(&mut self, put_message: &Message, dedup_key: Bytes) {
        let key = keys::message(put_message.conversation, put_message.seq);
        let value = row::encode_message(put_message);
        let dedup_value = row::encode_message_ref(&MessageRef::Stored(put_message.seq));
        self.message_bytes +=
            (key.len() + value.len() + dedup_key.len() + dedup_value.len()) as u64;
        self.encoded.put(key, value);
        planted::bug!(DedupeSkipped => self.uncached_rows.remove(&dedup_key));
        let replaced = self.uncached_rows.insert(dedup_key, Some(dedup_value));
        assert!(replaced.is_none(), "a message id has one deduplication record");
        for asset in put_message.body.assets() {
            self.encoded.put(
                keys::attachment(put_message.conversation, asset, put_message.seq),
                Bytes::new(),
            );
        }
        if let Some(group) = row::GroupInfo::from_message(put_message) {
            self.encoded
                .put(keys::group_info(put_message.conversation), row::encode_group_info(&group));
        }
    }

    /// Removes the attachment index rows of a message that is being deleted or is expiring, and
    /// counts its content as erased. `original` is the message before the erasure.
    pub(super) fn erase_content(&mut self, original: &MessageWithPatch) {
        let MessageWithPatch { message, patch } = original;
        for asset in message.body.assets() {
            self.encoded.delete(keys::attachment(message.conversation, asset, message.seq));
        }
        self.erased_bytes += (message.body.byte_len() + patch.byte_len()).max(1) as u64;
    }

    fn record_change(
        &mut self,
        id: ConversationId,
        record_change: &ChangeWriteSet,
        dedup_key: Option<Bytes>,
    ) {
        if let Some(record) = record_change.dedup {
            let key = dedup_key.expect("a change of a message has a deduplication key");
            let value = row::encode_change_ref(&record.into());
            planted::bug!(ChangeRepeated => self.uncached_rows.remove(&key));
            let replaced = self.uncached_rows.insert(key, Some(value));
            assert!(replaced.is_none(), "a change id has one deduplication record");
        }
        let Some(seq) = record_change.change.kind.seq() else { return };
        planted::bug!(DeletedContentRetained => return);
        let erased = record_change.erased_message.clone();
        self.erased.extend(erased.map(|message| ((id, seq), message)));
    }

    /// Deletes an expired message. The fields that are needed to answer a retry of its send are
    /// moved to its deduplication record.
    pub(super) fn remove_message(&mut self, message: &Message) {
        let &Message { conversation: id, seq, at, order, .. } = message;
        self.erased.remove(&(id, seq));
        self.patches.remove(&(id, seq));
        self.uncached_rows.insert(keys::message(id, seq), None);
        let hash = MessageIdHash::new(id, &message.message_id);
        let value = row::encode_message_ref(&MessageRef::Expired { seq, at, order });
        self.uncached_rows.insert(keys::message_ref(id, hash, message.device), Some(value));
    }

    /// Records what a command changed in a user's state.
    pub(super) fn record_user(&mut self, id: &UserId, changed: &UserWriteSet) {
        if *changed == UserWriteSet::default() {
            return;
        }
        if changed.account {
            self.accounts.insert(id.clone());
        }
        if changed.settings {
            self.settings.insert(id.clone());
        }
        self.devices.extend(changed.devices.iter().map(|device| (id.clone(), *device)));
        self.block_list_entries
            .extend(changed.blocks.iter().map(|other| (id.clone(), other.clone())));
        self.private_changes.extend(changed.list_entry.map(|entry| (entry, UserHash::new(id))));
        if changed.push != PushWriteSet::default() {
            let pushes = self.pushes.entry(id.clone()).or_default();
            pushes.registrations.extend(&changed.push.registrations);
            pushes.notifications.extend(&changed.push.notifications);
            pushes.notified_seqs.extend(&changed.push.notified_seqs);
            pushes.dead_letters.extend(&changed.push.dead_letters);
        }
        self.users.insert(id.clone());
    }

    /// Records that `user` was a member of a conversation that is not in their conversation list.
    pub(super) fn put_former_list_entry(&mut self, user: &UserId, conversation: ConversationId) {
        self.encoded.put(keys::former_list_entry(user, conversation), Bytes::new());
    }

    /// Adds `user` to the index of pending cleanups, or removes them from it.
    pub(super) fn set_cleanup_pending(&mut self, user: &UserId, is_pending: bool) {
        put_or_delete(&mut self.encoded, keys::pending_cleanup(user), is_pending.then(Bytes::new));
    }

    /// Appends items to the outbox of `group`.
    pub(super) fn enqueue_outbox(
        &mut self,
        group: GroupId,
        counters: &mut OutboxCounters,
        enqueued: &[OutboxOp],
    ) {
        for enqueued in enqueued {
            let row = row::encode_outbox_item(enqueued);
            self.charged_bytes += row.len();
            self.encoded.put(keys::outbox(group, counters.next), row);
            counters.next += 1;
        }
    }

    /// Removes the delivered items, up to and including `up_to`, from the front of the outbox.
    pub(super) fn dequeue_outbox(
        &mut self,
        group: GroupId,
        counters: &mut OutboxCounters,
        up_to: u64,
    ) {
        assert!(
            up_to < counters.next,
            "the outbox cannot have delivered more items than were enqueued"
        );
        while counters.done < up_to {
            counters.done += 1;
            self.encoded.delete(keys::outbox(group, counters.done));
        }
    }

    /// Returns, in order, the items with numbers above `done` that this batch appended to the
    /// outbox of `group`.
    pub(super) fn enqueued_after(&self, group: GroupId, done: u64) -> Vec<(u64, Bytes)> {
        let items = self.encoded.changes().iter().filter_map(|change| {
            let (owner, number) = keys::decode_outbox(&change.key).ok()?;
            let item = change.value.clone()?;
            (owner == group && number > done).then_some((number, item))
        });
        items.collect()
    }

    /// Moves an item from one group's outbox to another's.
    pub(super) fn move_outbox_item(
        &mut self,
        from: OutboxPosition,
        to: OutboxPosition,
        item: Bytes,
    ) {
        self.encoded.delete(keys::outbox(from.group, from.number));
        self.encoded.put(keys::outbox(to.group, to.number), item);
    }

    /// Returns the conversations that this batch changed. A conversation is left out if all of its
    /// changes were private, meaning that only one user can see each of them.
    pub(super) fn touched_conversations(&self) -> BTreeSet<ConversationId> {
        self.conversations.keys().filter(|id| !self.only_private.contains(id)).copied().collect()
    }

    /// Takes all writes of the batch, encoding the dirty rows from their current cached values.
    pub(super) fn take_writes(
        &mut self,
        conversations: &RowCache<ConversationId, CachedConversation>,
        users: &RowCache<UserId, CachedUser>,
    ) -> Batch {
        let mut batch = std::mem::take(&mut self.encoded);
        let conversation = |id: &ConversationId| {
            conversations.expect_loaded(id).state.as_ref().expect("a changed conversation exists")
        };
        for (id, _) in self.conversations.iter().filter(|(_, is_head_changed)| **is_head_changed) {
            batch.put(keys::head(*id), row::encode_head(&conversation(id).head));
        }
        for (id, user) in &self.members {
            let state = conversation(id);
            let member = state.members.get(user).map(|member| {
                if state.stores_receipts() {
                    row::encode_member_progress(member, state.user_progress(user))
                } else {
                    row::encode_member(member)
                }
            });
            put_or_delete(&mut batch, keys::member(*id, user), member);
        }
        for id in &self.receipts {
            let state = Some(conversation(id)).filter(|state| state.stores_receipts());
            let summary = state.map(|state| row::encode_receipts(&state.receipt_summary()));
            put_or_delete(&mut batch, keys::receipts(*id), summary);
        }
        for (id, device) in &self.sender_states {
            let sender_state =
                conversation(id).sender_states.get(device).map(row::encode_sender_state);
            put_or_delete(&mut batch, keys::sender_state(*id, *device), sender_state);
        }
        for (id, device) in &self.cursors {
            let cursor = conversation(id).cursors.get(device).map(row::encode_cursor);
            put_or_delete(&mut batch, keys::cursor(*id, *device), cursor);
        }
        for (id, user) in &self.member_histories {
            let ended = conversation(id).member_histories.get(user).map(row::encode_member_history);
            put_or_delete(&mut batch, keys::member_history(*id, user), ended);
        }
        for id in &self.retention_changed {
            let retained = conversation(id).head.pending_retention().map(row::encode_retention);
            put_or_delete(&mut batch, keys::retention(*id), retained);
        }
        self.write_change_rows(&mut batch);
        self.write_user_rows(users, &mut batch);
        for (key, value) in std::mem::take(&mut self.uncached_rows) {
            put_or_delete(&mut batch, key, value);
        }
        self.assets.write_rows(&mut batch);
        batch
    }

    /// Must run after the batch's messages are written, so that a message sent and deleted in one
    /// batch ends up erased.
    fn write_change_rows(&self, batch: &mut Batch) {
        for ((id, seq), patch) in &self.patches {
            batch.put(keys::patch(*id, *seq), row::encode_patch(patch));
        }
        for ((id, seq), message) in &self.erased {
            batch.put(keys::message(*id, *seq), row::encode_message(message));
        }
    }

    fn write_user_rows(&self, users: &RowCache<UserId, CachedUser>, batch: &mut Batch) {
        let user =
            |id: &UserId| users.expect_loaded(id).state.as_ref().expect("a changed user exists");
        for id in &self.accounts {
            batch.put(keys::user(id), row::encode_account(&Account::from(user(id))));
        }
        for id in &self.settings {
            put_or_delete(batch, keys::settings(id), row::encode_settings(user(id).into()));
        }
        for (id, device) in &self.devices {
            let value = user(id).devices.get(device).map(row::encode_device);
            put_or_delete(batch, keys::device(id, *device), value);
        }
        for (id, other) in &self.block_list_entries {
            let value = user(id).blocks.get(other).map(row::encode_block_list_entry);
            put_or_delete(batch, keys::block_list_entry(id, other), value);
        }
        for (id, changed) in &self.pushes {
            write_push_rows(id, user(id), changed, batch);
        }
    }
}

/// Writes the changed rows of a user's push registrations.
fn write_push_rows(id: &UserId, user: &User, changed: &PushWriteSet, batch: &mut Batch) {
    let registration = |push: &PushId| user.pushes.get(push);
    if !changed.registrations.is_empty() {
        let count =
            u32::try_from(user.pushes.len()).expect("the number of registrations is bounded");
        let value = (count > 0).then(|| row::encode_push_user(count));
        put_or_delete(batch, keys::push_user(id), value);
    }
    for push in &changed.registrations {
        let value = registration(push).map(row::encode_push_registration);
        put_or_delete(batch, keys::push_registration(id, *push), value);
    }
    for (push, number) in &changed.notifications {
        let notice = |push: &PushRegistration| {
            push.notifications.get(number).map(row::encode_push_notification)
        };
        put_or_delete(
            batch,
            keys::push_notification(id, *push, *number),
            registration(push).and_then(notice),
        );
    }
    for (push, conversation) in &changed.notified_seqs {
        let mark = |push: &PushRegistration| push.notified_seqs.get(conversation).copied();
        let value = registration(push).and_then(mark).map(row::encode_push_mark);
        put_or_delete(batch, keys::push_mark(id, *push, *conversation), value);
    }
    for (push, number) in &changed.dead_letters {
        let letter =
            |push: &PushRegistration| push.dead_letters.get(number).map(row::encode_dead_letter);
        put_or_delete(
            batch,
            keys::dead_letter(id, *push, *number),
            registration(push).and_then(letter),
        );
    }
}

pub(super) fn put_or_delete(batch: &mut Batch, key: Bytes, value: Option<Bytes>) {
    match value {
        Some(value) => batch.put(key, value),
        None => batch.delete(key),
    }
}

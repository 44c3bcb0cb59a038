//! Executes the commands of committed log entries: prefetches the rows that each one
//! needs, calls the pure state machine in `chat`, and records the effects in the pending batch.
//!
//! Only prefetching reads the tables. Each command updates the cache immediately, so the next
//! command sees its effects, whether it is in the same entry, the same batch or a later one.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chat::{
    Blocks, ChangeKind, ChangeWriteSet, Command, CommitInfo, Conversation, ConversationId, Event,
    GroupId as ChatGroup, Outcome, Seq, Timestamp, User, UserCommand, UserHash, UserId,
};
use proto::CommandResponse;
use raft::{FatalError, GroupId};
use store::tables::Tables;

use super::applied::{FeedBounds, OutboxCounters};
use super::cache::{CacheWeight, DEFAULT_CACHE_BYTES, RowCache, capacities};
use super::content::ContentWriter;
use super::conversation_lists::PrefetchedList;
use super::dormancy::{self, Dormancy, RecentWake};
use super::event::{Audience, ShardEvent};
use super::metering::MeteredTables;
use super::pending_batch::PendingBatch;
use super::prefetch::{self, PrefetchResult};
use super::targets::{RowSource, TargetCache};
use super::{load, reports};

/// The most conversations that a batch of receipts may have to load from the tables. If the batch
/// needs more, its command counts as slow.
const QUICK_LOADS_MAX: usize = 4;

/// A cached conversation. A `state` of `None` caches the fact that it does not exist.
pub(super) struct CachedConversation {
    pub(super) state: Option<Conversation>,
    blocks: Blocks,
    /// See [`proto::keys::Key::DormantMembers`].
    pub(super) dormant: Option<BTreeSet<UserHash>>,
    pub(super) recent_wake: Option<RecentWake>,
    /// Built when an event first needs it; invalidated when the members or the group name change.
    audience: Option<Arc<Audience>>,
}

/// A cached user. A `state` of `None` caches the fact that the user does not exist.
pub(super) struct CachedUser {
    pub(super) state: Option<User>,
}

impl CacheWeight for CachedConversation {
    fn row_count(&self) -> usize {
        let rows = |conversation: &Conversation| {
            conversation.members.len()
                + conversation.sender_states.len()
                + conversation.cursors.len()
                + conversation.member_histories.len()
        };
        1 + self.state.as_ref().map_or(0, |state| rows(state) + state.usage.len())
    }
}

impl CacheWeight for CachedUser {
    fn row_count(&self) -> usize {
        let rows = |user: &User| {
            let starts = user.devices.values().map(|device| device.start_seqs.len());
            let pushes = user.pushes.values().map(|push| {
                1 + push.notifications.len() + push.notified_seqs.len() + push.dead_letters.len()
            });
            let nested = starts.sum::<usize>() + pushes.sum::<usize>();
            user.devices.len() + user.blocks.len() + nested
        };
        1 + self.state.as_ref().map_or(0, rows)
    }
}

impl CachedConversation {
    fn audience(&mut self) -> Arc<Audience> {
        let state = self.state.as_ref().expect("a conversation that emits an event exists");
        let audience = self.audience.get_or_insert_with(|| {
            let kind = state.head.kind.clone();
            let members = state.members.clone();
            Arc::new(Audience { kind, members, is_channel: state.head.is_channel() })
        });
        Arc::clone(audience)
    }
}

/// Executes a shard's commands and holds its in-memory state: the caches and the outbox counters.
pub(super) struct CommandExecutor {
    pub(super) group: GroupId,
    pub(super) slots: Range<u16>,
    pub(super) tables: Arc<MeteredTables>,
    pub(super) targets: TargetCache,
    pub(super) conversations: RowCache<ConversationId, CachedConversation>,
    pub(super) users: RowCache<UserId, CachedUser>,
    /// The total size of the caches, for all shards on this node together.
    cache_bytes: u64,
    pub(super) counters: OutboxCounters,
    pub(super) feed: FeedBounds,
}

impl CommandExecutor {
    pub(super) fn new(
        group: GroupId,
        slots: Range<u16>,
        tables: Arc<dyn Tables>,
        counters: OutboxCounters,
        feed: FeedBounds,
    ) -> Self {
        let cache_bytes = DEFAULT_CACHE_BYTES;
        let (conversations, users) = capacities(cache_bytes, &slots);
        let conversations = RowCache::new(conversations);
        let users = RowCache::new(users);
        let tables = Arc::new(MeteredTables::new(tables));
        let targets = TargetCache::new();
        Self { group, slots, tables, targets, conversations, users, cache_bytes, counters, feed }
    }

    /// Sets the total size of the caches of all shards on this node. This shard uses its share of
    /// that size.
    pub(super) fn set_cache_bytes(&mut self, bytes: u64) {
        self.cache_bytes = bytes;
        self.set_slots(self.slots.clone());
    }

    /// Clears the caches after a snapshot has replaced the rows.
    pub(super) fn reset(&mut self, counters: OutboxCounters, feed: FeedBounds, slots: Range<u16>) {
        self.conversations.clear();
        self.users.clear();
        self.targets = TargetCache::new();
        self.counters = counters;
        self.feed = feed;
        self.set_slots(slots);
    }

    /// Sets the slots that the shard owns and scales the caches to match.
    pub(super) fn set_slots(&mut self, slots: Range<u16>) {
        let (conversations, users) = capacities(self.cache_bytes, &slots);
        self.conversations.set_capacity(conversations);
        self.users.set_capacity(users);
        self.slots = slots;
    }

    /// Returns whether `command` may read many large rows, and so take long by itself.
    pub(super) fn may_be_slow(&self, command: &proto::Command) -> bool {
        match command {
            proto::Command::Conversation { command: Command::Expire { .. }, .. }
            | proto::Command::Import { .. }
            | proto::Command::KeyBackup { .. }
            | proto::Command::TrimFeed { .. }
            | proto::Command::Split { .. } => true,
            proto::Command::Receipts(receipts) => {
                let loads = receipts.iter().filter(|(id, _)| !self.conversations.contains(id));
                loads.count() > QUICK_LOADS_MAX
            }
            _ => false,
        }
    }

    /// Applies one command other than [`proto::Command::Receipts`].
    pub(super) fn apply_command(
        &mut self,
        at: Timestamp,
        command: proto::Command,
        pending: &mut PendingBatch,
    ) -> Result<CommandResponse, FatalError> {
        if slot_of(&command).is_some_and(|slot| !self.slots.contains(&slot)) {
            // The slot was split off before this command was applied. The proposer retries at the
            // new owner.
            return Ok(CommandResponse::Moved);
        }
        let outcome = match command {
            proto::Command::Conversation { id, command } => {
                self.apply_conversation_command(id, at, command, pending)?
            }
            proto::Command::Receipts(_) => unreachable!("receipts are applied one by one"),
            proto::Command::Import { id, after, messages } => {
                self.apply_import(id, after, at, messages, pending)?
            }
            proto::Command::MarkDormant { id, member } => {
                self.dormancy(id, at, pending)?.mark_dormant(&member)?
            }
            proto::Command::SetActivity { id, step } => {
                self.dormancy(id, at, pending)?.set_activity(step)?;
                Outcome::Accepted(CommitInfo { at, ..CommitInfo::default() })
            }
            proto::Command::User { user, command } => {
                self.apply_user_command(user, at, &command, pending)?
            }
            proto::Command::Asset { id, command } => {
                self.apply_asset_command(id, at, &command, pending)?
            }
            proto::Command::Storage { user, asset, command } => {
                self.apply_storage_command(user, asset, at, &command, pending)?
            }
            proto::Command::KeyBackup { user, command } => {
                self.apply_key_backup_command(&user, at, &command, pending)?
            }
            proto::Command::Report(command) => {
                reports::apply(&*self.tables, at, &command, pending)?
            }
            proto::Command::ReportUsage { user, conversation, report } => {
                self.apply_usage_report(user, conversation, at, report, pending)?
            }
            proto::Command::RaiseGrantEpoch { conversation, to } => {
                self.apply_raise_grant_epoch(conversation, at, to, pending)?
            }
            proto::Command::ClaimName { name, unused } => {
                self.apply_name_claim(at, &name, unused.as_ref(), pending)?
            }
            proto::Command::ReplacePushClaim { address, expected, claim } => {
                self.apply_push_claim(at, address, expected.as_ref(), claim, pending)?
            }
            proto::Command::OutboxDone(up_to) => self.apply_outbox_done(at, up_to, pending),
            proto::Command::TrimFeed { before } => self.apply_trim_feed(at, before, pending)?,
            proto::Command::Webhook { id, command } => {
                self.apply_webhook_command(id, at, command, pending)?
            }
            proto::Command::Split { to, slots } => self.apply_split(at, to, &slots, pending)?,
        };
        Ok(CommandResponse::Outcome(outcome))
    }

    fn dormancy<'a>(
        &'a mut self,
        id: ConversationId,
        at: Timestamp,
        pending: &'a mut PendingBatch,
    ) -> Result<Dormancy<'a>, FatalError> {
        let (tables, group, outbox) = (&*self.tables, self.group, &mut self.counters);
        let cached = load_conversation(&mut self.conversations, tables, id)?;
        Ok(Dormancy { tables, pending, group, outbox, id, cached, at })
    }

    /// Applies imported messages until one is not accepted.
    fn apply_import(
        &mut self,
        id: ConversationId,
        after: Seq,
        at: Timestamp,
        messages: Vec<Command>,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        let state = &load_conversation(&mut self.conversations, &*self.tables, id)?.state;
        let last = state.as_ref().map_or(Seq(0), |state| state.head.last_seq);
        let mut outcome = Outcome::Refused(chat::Refusal::BeyondEnd { last });
        for message in messages.into_iter().filter(|_| last == after) {
            outcome = self.apply_conversation_command(id, at, message, pending)?;
            if !matches!(outcome, Outcome::Accepted(_)) {
                break;
            }
        }
        // `is_no_op` now describes only the last message that was applied, but the earlier messages
        // may have had an effect. So never report the command as a whole as a no-op.
        pending.is_no_op = false;
        Ok(outcome)
    }

    fn apply_conversation_command(
        &mut self,
        id: ConversationId,
        at: Timestamp,
        command: Command,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        let (name_taken, origin) = match &command {
            Command::CreateGroup { group, origin, .. } => (self.user_exists(group)?, *origin),
            _ => (false, None),
        };
        let tables = &*self.tables;
        let cached = load_conversation(&mut self.conversations, tables, id)?;
        let PrefetchResult { mut prefetched, dedup_key, prior_seq } =
            prefetch::for_command(tables, pending, id, cached.state.as_ref(), &command)?;
        prefetched.name_taken = name_taken;
        prefetched.blocks = cached.blocks;
        if let Some(state) = &mut cached.state {
            let source = RowSource { tables, pending, id };
            if let Some(seq) = prior_seq {
                self.targets.prefetch_prior_send(source, seq, &mut prefetched)?;
            }
            self.targets.prefetch(source, state, &command, &mut prefetched)?;
            prefetch::for_channel_authors(source, state, &command, &mut prefetched)?;
        }
        let expired_before = cached.state.as_ref().map(|it| it.head.expired).unwrap_or_default();
        let members_before = cached.state.as_ref().map(|state| state.members.len());
        // Detect an edit that was converted from version 0.1. Such an edit must not update the
        // mentions in the unread index (see below), because the conversion builds that index from
        // the messages as they were originally sent.
        let is_of_0_1 = matches!(&command, Command::Change(change)
            if matches!(&change.op, chat::MessageOp::Edit(edit) if edit.stores_unchanged));
        let mut applied = chat::apply(&mut cached.state, id, at, command, &prefetched);
        if pending.level < cluster_config::FeatureLevel::THIRD.0 {
            drop_adders(&mut applied.outbox);
        }
        pending.is_no_op =
            applied.event.is_none() && applied.outbox.is_empty() && applied.writes.is_empty();
        self.targets.update(id, &applied.writes);
        if let Some(written) = &applied.writes.change
            && let ChangeKind::Reacted { seq, .. } = written.change.kind
            && applied.event.is_some()
        {
            // Charge for the body of the message that was reacted to, because the event feed will
            // read and send that whole message.
            let bytes = self.targets.body_bytes(RowSource { tables, pending, id }, seq)?;
            pending.charged_bytes += bytes;
        }
        if let Some(state) = &cached.state {
            let existed = members_before.is_some();
            chat::conversation_events(id, existed, state, &applied, &mut pending.feed.events);
            pending.record_receipts(id, members_before.unwrap_or(0), state, &applied);
            for user in &applied.writes.usage {
                pending.put_usage(id, user, state.usage.get(user));
            }
        }
        let renamed =
            |recorded: &ChangeWriteSet| matches!(recorded.change.kind, ChangeKind::Renamed { .. });
        let mut audience_changed = !applied.writes.members.is_empty()
            || applied.writes.change.as_deref().is_some_and(renamed);
        planted::bug!(FanoutToRemovedMember => audience_changed = false);
        if audience_changed {
            cached.audience = None;
        }
        pending.record_visibility(id, &applied.writes, dormancy::private_to(&applied));
        pending.record_conversation(id, &applied.writes, dedup_key);
        if let Some(Conversation { head, .. }) = &cached.state {
            let mut content = ContentWriter { tables, pending, id, head };
            content.record(&applied.writes, &prefetched)?;
            if let Some(written) = applied.writes.change.as_ref().filter(|_| !is_of_0_1)
                && let ChangeKind::Edited { seq, metadata, .. } = &written.change.kind
                && let Some(mentions) = &metadata.mentions
            {
                content.record_mentions(*seq, mentions)?;
            }
            let creation = members_before.is_none().then_some(origin);
            record_group_indexes(head, &applied.writes, creation, pending);
        }
        let mut outbox = applied.outbox.as_slice();
        planted::bug!(OutboxNotDrained => outbox = &[]);
        pending.enqueue_outbox(self.group, &mut self.counters, outbox);
        let (group, outbox) = (self.group, &mut self.counters);
        let dormancy = Dormancy { tables, pending, group, outbox, id, cached, at };
        dormancy.record_command(&applied, members_before.is_none())?;
        record_end_of_passivity(&applied, pending);
        record_blocks(cached, &applied, pending);
        if let Some(Event::GroupDeleted { .. }) = applied.event {
            pending.uncached_rows.insert(proto::keys::group_info(id), None);
        }
        if let Some(event) = applied.event {
            push_shard_events(id, cached, event, &mut pending.events);
        }
        if let Some((user, change)) = applied.writes.private {
            let event = chat::UserEvent::PrivateChange(id, change);
            pending.events.push(ShardEvent::User { user, event });
        }
        let head = cached.state.as_ref().map(|state| &state.head);
        if let Some(up_to) = head.map(|head| head.expired).filter(|seq| *seq > expired_before) {
            pending.events.push(ShardEvent::Expired { conversation: id, up_to });
        }
        if applied.writes.message.is_some() && head.is_some_and(is_first_unexpired) {
            pending.events.push(ShardEvent::FirstUnexpiredMessage(id));
        }
        Ok(applied.outcome)
    }

    fn apply_user_command(
        &mut self,
        id: UserId,
        at: Timestamp,
        command: &UserCommand,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        let name_taken = command.creates_account() && self.group_exists(&id)?;
        let cached = load_user(&mut self.users, &*self.tables, &id)?;
        let rows_before = pending.encoded_rows();
        let before = cached.state.as_ref().map(chat::UserSummary::from);
        let load_list = |user| PrefetchedList::load(&*self.tables, pending, &id, user, command);
        let list = cached.state.as_mut().map(load_list).transpose()?;
        let applied = chat::apply_user(&mut cached.state, at, command, name_taken);
        let after = cached.state.as_ref().filter(|_| applied.writes.account);
        pending
            .feed
            .events
            .extend(after.and_then(|user| chat::user_event(&id, before.as_ref(), user)));
        pending.record_user(&id, &applied.writes);
        if applied.writes.avatar {
            record_avatar(&id, command, pending);
        }
        if let Some(user) = &cached.state {
            record_cleanup(&id, user, command, &applied, pending);
            if affects_pushes(user, &applied) {
                pending.events.push(ShardEvent::PushStateChanged(id.clone()));
            }
        }
        let list = list.zip(cached.state.as_mut());
        let has_changed_list = list.is_some_and(|(list, user)| list.store(pending, &id, user));
        if matches!(applied.event, Some(chat::UserEvent::Deleted { .. })) {
            self.remove_key_backup(&id, pending)?;
        }
        pending.is_no_op = applied.event.is_none()
            && !has_changed_list
            && applied.writes == chat::UserWriteSet::default()
            && pending.encoded_rows() == rows_before;
        pending.events.extend(applied.event.map(|event| ShardEvent::User { user: id, event }));
        Ok(applied.outcome)
    }

    fn apply_name_claim(
        &self,
        at: Timestamp,
        name: &UserId,
        unused: Option<&UserId>,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        let key = proto::keys::name_claim(&name.to_lowercase());
        let decode = proto::row::decode_name_claim;
        let mut claim = prefetch::read_current_row(&*self.tables, pending, &key, decode)?;
        let outcome = chat::claim_name(&mut claim, at, name, unused);
        pending.is_no_op = !matches!(outcome, Outcome::Accepted(_));
        if let (Outcome::Accepted(_), Some(claim)) = (&outcome, claim) {
            pending.uncached_rows.insert(key, Some(proto::row::encode_name_claim(&claim)));
        }
        Ok(outcome)
    }

    fn apply_push_claim(
        &self,
        at: Timestamp,
        address: chat::PushAddress,
        expected: Option<&chat::PushClaim>,
        new: Option<chat::PushClaim>,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        let key = proto::keys::push_claim(address);
        let decode = proto::row::decode_push_claim;
        let mut claim = prefetch::read_current_row(&*self.tables, pending, &key, decode)?;
        let outcome = chat::replace_push_claim(&mut claim, at, expected, new);
        if matches!(outcome, Outcome::Accepted(_)) {
            pending.uncached_rows.insert(key, claim.as_ref().map(proto::row::encode_push_claim));
        }
        Ok(outcome)
    }

    /// Marks outbox items up to `up_to` as delivered. Idempotent; numbers that have not been
    /// assigned yet are ignored.
    fn apply_outbox_done(
        &mut self,
        at: Timestamp,
        up_to: u64,
        pending: &mut PendingBatch,
    ) -> Outcome {
        let up_to = up_to.min(self.counters.next - 1);
        pending.dequeue_outbox(self.group, &mut self.counters, up_to);
        Outcome::Accepted(CommitInfo { at, ..CommitInfo::default() })
    }

    /// Returns whether a user has the same name as `group`. Users and groups share one namespace,
    /// so such a user would be in the same slot, and hence in this shard.
    fn user_exists(&mut self, group: &ChatGroup) -> Result<bool, FatalError> {
        let user = UserId::from(group);
        Ok(load_user(&mut self.users, &*self.tables, &user)?.state.is_some())
    }

    fn group_exists(&mut self, user: &UserId) -> Result<bool, FatalError> {
        let group = ChatGroup::from(user);
        let id = ConversationId::group(&group);
        Ok(load_conversation(&mut self.conversations, &*self.tables, id)?.state.is_some())
    }
}

/// Keeps the indexes of groups by id and by tag consistent with `head`. `creation` holds the
/// group's origin if the command has created the group.
fn record_group_indexes(
    head: &chat::ConversationHead,
    writes: &chat::WriteSet,
    creation: Option<Option<chat::GroupOrigin>>,
    pending: &mut PendingBatch,
) {
    let chat::ConversationKind::Group { group, .. } = &head.kind else { return };
    if creation.is_some() || head.deleted && writes.head {
        let row = creation.map(proto::row::encode_group_name);
        pending.uncached_rows.insert(proto::keys::group_name(&group.into()), row);
    }
    for tag in &writes.tags {
        let entry = proto::keys::TaggedGroup { tag: tag.clone(), group: group.into() };
        let row = head.tags.contains(tag).then(Bytes::new);
        pending.uncached_rows.insert(proto::keys::group_tag(&entry), row);
    }
}

/// Writes the avatar that `command` set, or deletes the row if it removed the avatar or the account.
fn record_avatar(user: &UserId, command: &UserCommand, pending: &mut PendingBatch) {
    let image = match command {
        UserCommand::SetAvatar { image } if !image.is_empty() => {
            Some(Bytes::copy_from_slice(image))
        }
        _ => None,
    };
    pending.uncached_rows.insert(proto::keys::avatar(user), image);
    // The user's previous avatar must be erased from the disk, like the text of a deleted message.
    // Its size is unknown here, so count one byte. Any amount above zero records that there is
    // something to erase.
    pending.erased_bytes += 1;
}

/// Removes `adder` (who added the user to the conversation) from `AddToList` items. This makes the
/// outbox identical to that of a replica that runs version 0.2.
fn drop_adders(outbox: &mut [chat::OutboxOp]) {
    for op in outbox {
        if let chat::OutboxOp::AddToList { adder, .. } = op {
            *adder = None;
        }
    }
}

/// Writes the rows that the cleanup worker relies on. They tell the worker which users need a
/// cleanup, and which of a user's conversations are not in the user's conversation list.
fn record_cleanup(
    id: &UserId,
    user: &User,
    command: &UserCommand,
    applied: &chat::UserApplyResult,
    pending: &mut PendingBatch,
) {
    // The cleanup worker must find all of the user's conversations, including those that are not in
    // the user's conversation list. So record such conversations in separate rows. One example is a
    // conversation whose `AddToList` was refused: the user is a member of it all the same.
    if let UserCommand::AddToList { conversation, .. }
    | UserCommand::RecordParticipation { conversation }
    | UserCommand::RemoveFromList { conversation, .. } = command
        && !user.conversations.contains_key(conversation)
    {
        pending.put_former_list_entry(id, *conversation);
    }
    if applied.writes.cleanup {
        record_pending_cleanup(id, user, pending);
    }
    if matches!(applied.event, Some(chat::UserEvent::Deleted { .. })) {
        // The profile must be erased from the disk, like the text of a deleted message.
        pending.erased_bytes += 1;
    }
}

/// Tells the cleanup worker that [`User::cleanup`] has changed.
pub(super) fn record_pending_cleanup(id: &UserId, user: &User, pending: &mut PendingBatch) {
    pending.set_cleanup_pending(id, user.cleanup.is_pending());
    let event = ShardEvent::User { user: id.clone(), event: chat::UserEvent::CleanupPending };
    pending.events.extend(user.cleanup.is_pending().then_some(event));
}

/// Triggers a new check of who may watch the sender's presence, if a message has ended the sender's
/// passive membership.
///
/// A passive member was added by another user and has not written since. Such a membership does not
/// reveal their presence.
fn record_end_of_passivity(applied: &chat::ApplyResult, pending: &mut PendingBatch) {
    if let Some(message) = &applied.writes.message
        && !applied.writes.members.is_empty()
        && !applied.outbox.iter().any(|op| matches!(op, chat::OutboxOp::AddToList { .. }))
    {
        let user = message.sender.clone();
        let event = chat::UserEvent::VisibilityChanged;
        pending.events.push(ShardEvent::User { user, event });
    }
}

/// Returns whether, after a command, `user` may have a push notification that still has to be
/// committed, sent or corrected.
fn affects_pushes(user: &User, applied: &chat::UserApplyResult) -> bool {
    let may_need_push = |entry: &chat::ConversationListEntry| {
        entry.is_live() || entry.summary.is_some_and(|summary| entry.notified < summary.last_seq)
    };
    let entry = applied.writes.list_entry.and_then(|id| user.conversations.get(&id));
    let may_need_correction = (applied.writes.list_entry.is_some()
        || !applied.writes.blocks.is_empty())
        && user.pushes.values().any(|push| push.display != chat::PushDisplay::default());
    !user.pushes.is_empty()
        && (may_need_correction
            || applied.writes.push != chat::PushWriteSet::default()
            || entry.is_some_and(may_need_push)
            || matches!(applied.event, Some(chat::UserEvent::StateChanged { .. })))
}

/// Returns whether the conversation's newest message is its only unexpired message, or the first
/// message that was sent under the current retention period (the open retention span).
fn is_first_unexpired(head: &chat::ConversationHead) -> bool {
    let open_span = head.retention_spans.last().filter(|span| span.up_to.is_none());
    head.expired.next() == head.last_seq
        || open_span.is_some_and(|span| span.after.next() == head.last_seq)
}

/// If the command has changed the conversation's blocks, updates the cached blocks. It also
/// publishes `VisibilityChanged` for the user who changed them, which triggers a new check of who
/// may watch that user's presence.
fn record_blocks(
    cached: &mut CachedConversation,
    applied: &chat::ApplyResult,
    pending: &mut PendingBatch,
) {
    let Some(blocks) = applied.writes.blocks else { return };
    cached.blocks = blocks;
    for op in &applied.outbox {
        if let chat::OutboxOp::ListBlock { user, .. } = op {
            let user = user.clone();
            let event = chat::UserEvent::VisibilityChanged;
            pending.events.push(ShardEvent::User { user, event });
        }
    }
}

/// Returns the slot that a command targets, or `None` if it targets the shard itself.
fn slot_of(command: &proto::Command) -> Option<u16> {
    match command {
        proto::Command::Conversation { id, .. }
        | proto::Command::Import { id, .. }
        | proto::Command::MarkDormant { id, .. }
        | proto::Command::SetActivity { id, .. }
        | proto::Command::RaiseGrantEpoch { conversation: id, .. } => Some(id.slot()),
        proto::Command::User { user, .. }
        | proto::Command::Storage { user, .. }
        | proto::Command::KeyBackup { user, .. }
        | proto::Command::ReportUsage { user, .. } => Some(user.slot()),
        proto::Command::Report(_) => Some(chat::REPORTS_SLOT),
        proto::Command::Asset { id, .. } => Some(id.slot()),
        proto::Command::ClaimName { name, .. } => Some(name.to_lowercase().slot()),
        proto::Command::ReplacePushClaim { address, .. } => Some(address.slot()),
        proto::Command::Webhook { .. } => Some(chat::WEBHOOK_SLOT),
        proto::Command::Receipts(_) | proto::Command::TrimFeed { .. } => None,
        proto::Command::OutboxDone(_) | proto::Command::Split { .. } => None,
    }
}

fn load_conversation<'a>(
    conversations: &'a mut RowCache<ConversationId, CachedConversation>,
    tables: &dyn Tables,
    id: ConversationId,
) -> Result<&'a mut CachedConversation, FatalError> {
    conversations.load(&id, || {
        let load::LoadedConversation { state, blocks, dormant } = load::conversation(tables, id)?;
        Ok(CachedConversation { state, blocks, dormant, recent_wake: None, audience: None })
    })
}

pub(super) fn load_user<'a>(
    users: &'a mut RowCache<UserId, CachedUser>,
    tables: &dyn Tables,
    id: &UserId,
) -> Result<&'a mut CachedUser, FatalError> {
    users.load(id, || Ok(CachedUser { state: load::user(tables, id)? }))
}

/// Converts a conversation event into shard events. A cursor move that does not advance the user's
/// furthest cursor produces none.
fn push_shard_events(
    id: ConversationId,
    cached: &mut CachedConversation,
    event: Event,
    events: &mut Vec<ShardEvent>,
) {
    let audience = cached.audience();
    let members = |added, removed| ShardEvent::Members { conversation: id, added, removed };
    match event {
        Event::MessageSent(message) => events.push(ShardEvent::Message { message, audience }),
        Event::Changed(change) => {
            if let ChangeKind::Added { members: added } = &change.kind {
                events.push(members(added.iter().cloned().collect(), Vec::new()));
            }
            events.push(ShardEvent::Change { change, audience });
        }
        Event::MemberLeft(left) => {
            let receipts = ShardEvent::receipts_after_departure(id, &left, &audience);
            events.push(members(Vec::new(), vec![left.user.clone()]));
            events.push(ShardEvent::Change { change: left.change, audience });
            events.extend(receipts);
        }
        Event::CursorMoved { progress_before: best_before, progress_after: best_after, .. }
            if best_before == best_after => {}
        Event::CursorMoved {
            user,
            device,
            progress_before: best_before,
            progress_after: best_after,
            watermarks,
            ..
        } => {
            let imported = cached.state.as_ref().map_or(Seq(0), |state| state.head.imported);
            let [best_before, best_after] =
                [best_before, best_after].map(|it| it.at_least(imported));
            let has_read = best_before.read < best_after.read;
            events.push(ShardEvent::Cursors {
                conversation: id,
                user,
                delivered: (best_before.delivered, best_after.delivered),
                read: (best_before.public_read, best_after.public_read),
                read_on: has_read.then_some((device, best_after.read)),
                audience,
                watermarks: Arc::new(watermarks),
            });
        }
        Event::GroupDeleted { members: former } => {
            events.push(members(Vec::new(), former.into_iter().collect()));
            events.push(ShardEvent::GroupDeleted(id));
        }
        Event::ChannelMembers { added, removed, promotion } => {
            events.push(members(added, removed));
            events.extend(promotion.map(|change| ShardEvent::Change { change, audience }));
        }
        Event::ChannelRead { user, device, read } => {
            events.push(ShardEvent::ChannelRead { conversation: id, user, device, read });
        }
        Event::GroupCreated => {
            events.push(members(audience.members.keys().cloned().collect(), Vec::new()));
        }
    }
}

pub(super) fn decode_failure(error: proto::DecodeError) -> FatalError {
    FatalError::new(format!("cannot decode a committed command or a row that it reads: {error}"))
}

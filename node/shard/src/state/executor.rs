//! Executes the commands of committed log entries: prefetches the rows that each one
//! needs, calls the pure state machine in `chat`, and records the effects in the pending batch.
//!
//! Only prefetching reads the tables. Each command updates the cache immediately, so the next
//! command sees its effects, whether it is in the same entry, the same batch or a later one.

mod conversation;
mod events;
mod migration;
mod user;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use chat::{
    Blocks, Command, CommitInfo, Conversation, ConversationId, GroupId as ChatGroup, Outcome, Seq,
    Timestamp, User, UserHash, UserId,
};
use proto::CommandResponse;
use raft::{FatalError, GroupId};
use store::tables::Tables;

use super::applied::{FeedBounds, OutboxCounters};
use super::cache::{CacheWeight, DEFAULT_CACHE_BYTES, RowCache, capacities};
use super::dormancy::{Dormancy, RecentWake};
use super::event::Audience;
use super::metering::MeteredTables;
use super::pending_batch::PendingBatch;
use super::targets::TargetCache;
use super::{load, prefetch, reports};
pub(super) use user::record_pending_cleanup;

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

/// The signature of [`CommandExecutor::apply_conversation_command`].
type ApplyConversationCommand = fn(
    &mut CommandExecutor,
    ConversationId,
    Timestamp,
    Command,
    &mut PendingBatch,
) -> Result<Outcome, FatalError>;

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
            | proto::Command::Old { .. }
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
            proto::Command::Import { id, after, messages } => self.apply_import(
                id,
                after,
                at,
                messages,
                pending,
                Self::apply_conversation_command,
            )?,
            proto::Command::Old { id, command } => {
                migration::replay(self, id, at, *command, pending)?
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

    /// Applies imported messages, each with `apply`, until one is not accepted.
    fn apply_import(
        &mut self,
        id: ConversationId,
        after: Seq,
        at: Timestamp,
        messages: Vec<Command>,
        pending: &mut PendingBatch,
        apply: ApplyConversationCommand,
    ) -> Result<Outcome, FatalError> {
        let state = &load_conversation(&mut self.conversations, &*self.tables, id)?.state;
        let last = state.as_ref().map_or(Seq(0), |state| state.head.last_seq);
        let mut outcome = Outcome::Refused(chat::Refusal::BeyondEnd { last });
        for message in messages.into_iter().filter(|_| last == after) {
            outcome = apply(self, id, at, message, pending)?;
            if !matches!(outcome, Outcome::Accepted(_)) {
                break;
            }
        }
        // `is_no_op` now describes only the last message that was applied, but the earlier messages
        // may have had an effect. So never report the command as a whole as a no-op.
        pending.is_no_op = false;
        Ok(outcome)
    }

    /// Prefetches the rows that `command` needs, lets `chat` decide it, and persists the result.
    fn apply_conversation_command(
        &mut self,
        id: ConversationId,
        at: Timestamp,
        command: Command,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        let prefetched = self.prefetch(id, at, &command, pending)?;
        let mut applied =
            chat::apply(&mut prefetched.cached.state, id, at, command, &prefetched.rows);
        migration::adjust_to_entry_level(prefetched.pending.level, &mut applied);
        prefetched.persist(applied)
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

/// Returns the slot that a command targets, or `None` if it targets the shard itself.
fn slot_of(command: &proto::Command) -> Option<u16> {
    match command {
        proto::Command::Conversation { id, .. }
        | proto::Command::Import { id, .. }
        | proto::Command::Old { id, .. }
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

pub(super) fn decode_failure(error: proto::DecodeError) -> FatalError {
    FatalError::new(format!("cannot decode a committed command or a row that it reads: {error}"))
}

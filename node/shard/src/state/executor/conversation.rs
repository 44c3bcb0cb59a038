//! The steps before and after `chat` decides a conversation's command: prefetch and persist.

use bytes::Bytes;
use chat::{
    ApplyResult, ChangeKind, ChangeWriteSet, Command, ConversationId, Event, GroupOrigin, Outcome,
    PrefetchedRows, Seq, Timestamp, WriteSet,
};
use raft::{FatalError, GroupId};
use store::tables::Tables;

use super::{CachedConversation, CommandExecutor, events, load_conversation};
use crate::state::applied::OutboxCounters;
use crate::state::content::ContentWriter;
use crate::state::dormancy::{self, Dormancy};
use crate::state::pending_batch::PendingBatch;
use crate::state::prefetch::{self, PrefetchResult};
use crate::state::targets::{RowSource, TargetCache};

/// A conversation with everything that is needed to decide one command and to persist its result.
pub(super) struct PrefetchedConversation<'a> {
    pub(super) cached: &'a mut CachedConversation,
    pub(super) rows: PrefetchedRows,
    pub(super) pending: &'a mut PendingBatch,
    id: ConversationId,
    at: Timestamp,
    group: GroupId,
    tables: &'a dyn Tables,
    targets: &'a mut TargetCache,
    outbox: &'a mut OutboxCounters,
    dedup_key: Option<Bytes>,
    /// Who chose the id of the group that the command creates.
    origin: Option<GroupOrigin>,
    /// The number of members before the command; `None` if the conversation did not exist.
    members_before: Option<usize>,
    expired_before: Seq,
}

impl CommandExecutor {
    /// Loads the conversation `id`, and the other rows that `command` needs.
    pub(super) fn prefetch<'a>(
        &'a mut self,
        id: ConversationId,
        at: Timestamp,
        command: &Command,
        pending: &'a mut PendingBatch,
    ) -> Result<PrefetchedConversation<'a>, FatalError> {
        let (name_taken, origin) = match command {
            Command::CreateGroup { group, origin, .. } => (self.user_exists(group)?, *origin),
            _ => (false, None),
        };
        let tables = &*self.tables;
        let cached = load_conversation(&mut self.conversations, tables, id)?;
        let PrefetchResult { prefetched: mut rows, dedup_key, prior_seq } =
            prefetch::for_command(tables, pending, id, cached.state.as_ref(), command)?;
        rows.name_taken = name_taken;
        rows.blocks = cached.blocks;
        if let Some(state) = &mut cached.state {
            let source = RowSource { tables, pending, id };
            if let Some(seq) = prior_seq {
                self.targets.prefetch_prior_send(source, seq, &mut rows)?;
            }
            self.targets.prefetch(source, state, command, &mut rows)?;
            prefetch::for_channel_authors(source, state, command, &mut rows)?;
        }
        Ok(PrefetchedConversation {
            members_before: cached.state.as_ref().map(|state| state.members.len()),
            expired_before: cached.state.as_ref().map_or(Seq(0), |state| state.head.expired),
            cached,
            rows,
            pending,
            id,
            at,
            group: self.group,
            tables,
            targets: &mut self.targets,
            outbox: &mut self.counters,
            dedup_key,
            origin,
        })
    }
}

impl PrefetchedConversation<'_> {
    /// Adds the command's rows, outbox items and events to the pending batch.
    pub(super) fn persist(mut self, applied: ApplyResult) -> Result<Outcome, FatalError> {
        self.update_caches(&applied.writes);
        self.record_rows(&applied)?;
        self.record_edited_mentions(&applied.writes)?;
        self.announce(applied)
    }

    pub(super) fn update_caches(&mut self, writes: &WriteSet) {
        self.targets.update(self.id, writes);
        planted::bug!(FanoutToRemovedMember => return);
        let renamed =
            |recorded: &ChangeWriteSet| matches!(recorded.change.kind, ChangeKind::Renamed { .. });
        if !writes.members.is_empty() || writes.change.as_deref().is_some_and(renamed) {
            self.cached.audience = None;
        }
    }

    /// Records the rows of the conversation, of its messages, of the indexes and of the event feed.
    pub(super) fn record_rows(&mut self, applied: &ApplyResult) -> Result<(), FatalError> {
        self.charge_reaction(applied)?;
        let Self { id, tables, members_before, .. } = *self;
        let pending = &mut *self.pending;
        let writes = &applied.writes;
        pending.is_no_op =
            applied.event.is_none() && applied.outbox.is_empty() && writes.is_empty();
        if let Some(state) = &self.cached.state {
            let existed = members_before.is_some();
            chat::conversation_events(id, existed, state, applied, &mut pending.feed.events);
            pending.record_receipts(id, members_before.unwrap_or(0), state, applied);
            for user in &writes.usage {
                pending.put_usage(id, user, state.usage.get(user));
            }
        }
        pending.record_visibility(id, writes, dormancy::private_to(applied));
        pending.record_conversation(id, writes, self.dedup_key.take());
        if let Some(state) = &self.cached.state {
            ContentWriter { tables, pending, id, head: &state.head }.record(writes, &self.rows)?;
            let creation = members_before.is_none().then_some(self.origin);
            record_group_indexes(&state.head, writes, creation, pending);
        }
        if let Some(Event::GroupDeleted { .. }) = applied.event {
            pending.uncached_rows.insert(proto::keys::group_info(id), None);
        }
        Ok(())
    }

    /// Charges a reaction for the body of the message that was reacted to, because the event feed
    /// will read and send that whole message.
    fn charge_reaction(&mut self, applied: &ApplyResult) -> Result<(), FatalError> {
        if let Some(written) = &applied.writes.change
            && let ChangeKind::Reacted { seq, .. } = written.change.kind
            && applied.event.is_some()
        {
            let source = RowSource { tables: self.tables, pending: self.pending, id: self.id };
            let bytes = self.targets.body_bytes(source, seq)?;
            self.pending.charged_bytes += bytes;
        }
        Ok(())
    }

    /// Updates the unread index if an edit has replaced a message's mentions.
    fn record_edited_mentions(&mut self, writes: &WriteSet) -> Result<(), FatalError> {
        if let Some(written) = &writes.change
            && let ChangeKind::Edited { seq, metadata, .. } = &written.change.kind
            && let Some(mentions) = &metadata.mentions
            && let Some(state) = &self.cached.state
        {
            let Self { id, tables, .. } = *self;
            ContentWriter { tables, pending: self.pending, id, head: &state.head }
                .record_mentions(*seq, mentions)?;
        }
        Ok(())
    }

    /// Records what others must learn of the command: the outbox items for other shards, the wakes
    /// of dormant list entries, and the events for this node's listeners.
    pub(super) fn announce(mut self, applied: ApplyResult) -> Result<Outcome, FatalError> {
        self.enqueue_outbox(&applied);
        let Self { tables, pending, group, outbox, id, cached, at, .. } = self;
        let dormancy = Dormancy { tables, pending, group, outbox, id, cached, at };
        dormancy.record_command(&applied, self.members_before.is_none())?;
        Ok(events::record(id, cached, self.expired_before, applied, pending))
    }

    fn enqueue_outbox(&mut self, applied: &ApplyResult) {
        planted::bug!(OutboxNotDrained => return);
        self.pending.enqueue_outbox(self.group, self.outbox, &applied.outbox);
    }
}

/// Keeps the indexes of groups by id and by tag consistent with `head`. `creation` holds the
/// group's origin if the command has created the group.
fn record_group_indexes(
    head: &chat::ConversationHead,
    writes: &WriteSet,
    creation: Option<Option<GroupOrigin>>,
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

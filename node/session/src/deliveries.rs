//! Tracks, per conversation, what a connection has been sent and what it must be sent next. Does no
//! IO.
//!
//! The connection learns of new messages from *hints*. A hint is a best-effort notification of
//! something that a shard has just applied.
//!
//! Each conversation has one pointer, `next`, which is the seq to send next. If a hint's message
//! has that seq, it is delivered. If it has a lower seq, it was delivered before. A higher seq
//! reveals a gap, which is filled by reading the shard. While the connection catches up on the
//! messages that the device missed, a hint only raises the highest seq that is known to exist. So
//! the older messages are sent first.
//!
//! Messages that the client sent on this connection are skipped, because the client has their
//! acknowledgement. For JSON clients, the messages that the device sent before the connection
//! opened are skipped too. If a message must not be sent yet, delivery in its conversation pauses.
//!
//! *Changes*, such as edits and reactions, work the same way, with the pointer `next_change`. A
//! change is sent after all messages that preceded it, so a client never gets an edit of a message
//! that it lacks.

mod changes;
pub(crate) mod channels;
mod heads;
mod unreadable;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use chat::{
    ChangeNumber, ConversationId, ConversationKind, Message, MessagePatch, Seq, UnreadableRanges,
};
use serde::{Deserialize, Serialize};
use shard::read::history::DeliveryStatuses;

use self::unreadable::UnreadableSlots;
use super::protocol::Watermarks;

/// A device's position in a conversation, as read from the shard.
///
/// A channel stores no cursors for devices. In a channel, `next` is the first message since the
/// user joined, `next_change` is the first change that the user may see, and `cursor` is how far
/// the user has read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DevicePosition {
    pub(crate) kind: Arc<ConversationKind>,
    pub(crate) is_channel: bool,
    pub(crate) is_encrypted: bool,
    /// The first seq that the user may see.
    pub(crate) visible_from: Seq,
    /// The first seq that the device does not have.
    pub(crate) next: Seq,
    /// The seq of the last message.
    pub(crate) last: Seq,
    /// The device's own messages up to and including this seq are not delivered to it. With 0, none
    /// are skipped.
    pub(crate) skip_own_until: Seq,
    /// The device's cursor.
    pub(crate) cursor: Watermarks,
    /// The first change that the device does not have.
    pub(crate) next_change: ChangeNumber,
    /// The last change.
    pub(crate) last_change: ChangeNumber,
    /// The last change that the device confirmed, or 0 if it never confirmed one.
    pub(crate) confirmed_change: ChangeNumber,
    /// See [`chat::Member::marked_unread`].
    pub(crate) is_marked_unread: bool,
}

/// The delivery state of one conversation on one connection.
#[derive(Debug)]
struct ConversationState {
    kind: Arc<ConversationKind>,
    is_channel: bool,
    /// Whether a message or change may be sent straight from its hint, without reading it from the
    /// shard; see [`DeliveryTracker::distrust_hints`].
    trusts_hints: bool,
    /// The first seq that was not sent on this connection.
    next: Seq,
    /// The highest seq known to exist.
    last_seq: Seq,
    /// See [`DevicePosition::skip_own_until`].
    skip_own_until: Seq,
    /// Instead of a long backlog of messages, a client may be sent only the conversation's
    /// [head](heads). This is the last seq that was skipped in that way, or 0 if none was.
    skipped_to: Seq,
    /// The conversation is in `read_queue`.
    queued: bool,
    /// Delivery is paused, so the next message must wait.
    paused: bool,
    /// The first seq that the user may see.
    visible_from: Seq,
    /// The first change that was not sent on this connection.
    next_change: ChangeNumber,
    /// The highest change number known to exist.
    last_change: ChangeNumber,
    /// Changes with a lower number were skipped, because they seemed to have been made before the
    /// connection opened.
    ///
    /// The first hint about a change can correct this: if that change was among the skipped ones,
    /// `next_change` moves back to it. That hint also resets this field to 0.
    skipped_before: ChangeNumber,
    /// The conversation is in `change_read_queue`.
    change_queued: bool,
    /// The first seq and the first change that the device has not confirmed. A new connection of
    /// this device would start delivery there.
    first_unconfirmed: (Seq, ChangeNumber),
    cursor: Watermarks,
    /// The watermarks last sent on this connection: how far all other members have received and read.
    watermarks: Watermarks,
    /// The messages that another member could not decrypt. They do not count as read, even though
    /// the read watermark in `watermarks` covers them.
    unreadable_ranges: UnreadableRanges,
    /// Whether the watermarks were read from the replica after a read barrier on its shard, rather
    /// than only taken from hints.
    watermarks_read: bool,
}

impl ConversationState {
    /// Raises the first seq that the device has not confirmed to `seq`, and the first change that
    /// it has not confirmed to `change`. A value that is already higher is kept.
    fn advance_unconfirmed(&mut self, seq: Seq, change: ChangeNumber) {
        self.first_unconfirmed =
            (self.first_unconfirmed.0.max(seq), self.first_unconfirmed.1.max(change));
    }
}

/// What to do with a hint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HintAction {
    /// Nothing for now.
    Nothing,
    /// Send it to the client: it is the next in order.
    Deliver,
    /// Load the device's position in the conversation.
    Refresh,
}

/// A read that is needed from the shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PendingRead {
    /// A check of these [`channels`].
    Channels(BTreeSet<ConversationId>),
    /// The messages after this seq.
    Messages(ConversationId, Seq),
    /// The changes after this number.
    Changes(ConversationId, ChangeNumber),
}

/// Messages read from the shard, with their patches (edits, deletions and reactions).
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct StoredPage {
    pub(crate) messages: Vec<Message>,
    pub(crate) patches: BTreeMap<Seq, MessagePatch>,
    /// The messages' delivery statuses. They are read only for a JSON client.
    pub(crate) statuses: Box<DeliveryStatuses>,
    /// The first seq that the user may see. Earlier messages may have expired.
    pub(crate) visible_from: Seq,
    /// The messages up to this seq were imported, and are not delivered.
    pub(crate) imported: Seq,
}

impl From<Vec<Message>> for StoredPage {
    fn from(messages: Vec<Message>) -> Self {
        Self { messages, visible_from: Seq(1), ..Self::default() }
    }
}

/// The messages of a [`StoredPage`] that are to be sent to the client.
#[derive(Debug)]
pub(crate) struct DeliveryBatch {
    pub(crate) kind: Arc<ConversationKind>,
    pub(crate) messages: Vec<Message>,
    pub(crate) patches: BTreeMap<Seq, MessagePatch>,
    pub(crate) statuses: Box<DeliveryStatuses>,
    pub(crate) catching_up: bool,
}

/// The delivery state of all conversations of one connection.
#[derive(Debug, Default)]
pub(crate) struct DeliveryTracker {
    /// The states are boxed to save memory, because a `BTreeMap` allocates space for eleven values
    /// at once, even if it holds fewer.
    conversations: BTreeMap<ConversationId, Box<ConversationState>>,
    channels_to_check: BTreeSet<ConversationId>,
    /// The conversations that the user may have marked as unread.
    ///
    /// A conversation is removed from this set only when a hint says that the mark was cleared.
    /// Loading a position without the mark does not remove it, because that position may have been
    /// read before the mark was set.
    pub(crate) marked_unread: BTreeSet<ConversationId>,
    /// For each channel, the seq after which its delivery starts; see
    /// [`Self::start_channel_after`]. An entry is removed when the conversation's position is next
    /// loaded.
    channel_starts: BTreeMap<ConversationId, Seq>,
    /// The seqs of the messages that the client sent on this connection and that `next` has not
    /// passed yet. They are not delivered back to the client.
    own: BTreeMap<ConversationId, BTreeSet<Seq>>,
    /// Conversations with messages to read, in FIFO order.
    read_queue: VecDeque<ConversationId>,
    /// Conversations with changes to read, in FIFO order.
    change_read_queue: VecDeque<ConversationId>,
    /// The conversations that are catching up, each with the seq that delivery must reach for its
    /// catch-up to end.
    catch_up_targets: BTreeMap<ConversationId, Seq>,
    /// Conversations for which hints arrived before the positions were loaded.
    early_hints: BTreeSet<ConversationId>,
    /// The client did not ask for changes made before this connection opened.
    skips_old_changes: bool,
    /// For each conversation, the first change whose hint arrived before the positions were loaded.
    early_changes: BTreeMap<ConversationId, ChangeNumber>,
    /// For each conversation that the user has left, the value that `next` had then. Delivery
    /// continues from that seq if the user rejoins.
    left: BTreeMap<ConversationId, Seq>,
    /// The highest cursor reported to the client in each conversation that is not tracked. It keeps
    /// the cursor from going back if the conversation is later loaded from a lagging replica.
    untracked_cursors: BTreeMap<ConversationId, Watermarks>,
    /// The slots that could not be read when the connection opened, if any. Boxed, because that is
    /// rare.
    unreadable: Option<Box<UnreadableSlots>>,
    prefers_heads: bool,
    /// The conversations whose backlog was skipped and whose client has yet to be told so. Each is
    /// listed with its newest seq at the time of the skip, after which delivery continues. See
    /// [`heads`].
    heads: Vec<(ConversationId, Seq)>,
    loaded: bool,
    caught_up: bool,
}

/// Maximum number of entries in each of `left` and `untracked_cursors`.
///
/// If a conversation's entry is evicted, the conversation is treated as it would be on a new
/// connection: messages may be sent again after a rejoin, and a lagging replica may supply an older
/// cursor.
const UNTRACKED_MAX: usize = 10_000;

/// Returns the value of `id`, inserting the default if there is none. Evicts the entry with the
/// lowest id if the map would exceed [`UNTRACKED_MAX`].
fn bounded_entry<V: Default>(map: &mut BTreeMap<ConversationId, V>, id: ConversationId) -> &mut V {
    if map.len() == UNTRACKED_MAX && !map.contains_key(&id) {
        map.pop_first();
    }
    map.entry(id).or_default()
}

impl DeliveryTracker {
    /// Sets the positions of all conversations. `positions` must list the most recently active
    /// conversation first.
    ///
    /// Returns the conversations whose position must be refreshed individually.
    pub(crate) fn load_positions(
        &mut self,
        positions: Vec<(ConversationId, DevicePosition)>,
    ) -> Vec<ConversationId> {
        let is_reload = self.loaded;
        let listed: BTreeSet<ConversationId> = positions.iter().map(|(id, _)| *id).collect();
        // Decide whether to skip the changes that were made before the connection opened. They are
        // skipped only for a device that has never confirmed a change. To know that, the connection
        // needs the device's positions in all its conversations. If a shard could not be read, the
        // device might have confirmed a change in that shard, so nothing is skipped.
        let is_complete = !is_reload && self.unreadable.is_none();
        let skip_changes =
            is_complete && self.skips_old_changes && changes::never_confirmed_changes(&positions);
        let mut budget = heads::TOTAL_BACKLOG_MAX;
        for (id, position) in positions {
            self.merge_or_skip(id, position, &mut budget);
            if skip_changes {
                self.skip_to_new_changes(id);
            }
            let state = self.conversations.get(&id).expect("the conversation was just inserted");
            if !is_reload && state.next <= state.last_seq {
                self.catch_up_targets.insert(id, state.last_seq);
            }
        }
        self.loaded = true;
        self.early_changes.clear();
        // If a tracked conversation is missing from a reload, refresh its position instead of
        // dropping it. `positions` comes from the user's conversation list, which is updated
        // asynchronously. So a conversation's absence does not prove that the user has left it.
        let unlisted =
            self.conversations.keys().filter(|id| is_reload && !listed.contains(id)).copied();
        unlisted.chain(std::mem::take(&mut self.early_hints)).collect()
    }

    /// Updates the position of one conversation. `None` means that the user is not a member.
    pub(crate) fn update_position(&mut self, id: ConversationId, position: Option<DevicePosition>) {
        match position {
            Some(position) if position.is_channel => self.request_channel_check(id),
            Some(position) => {
                let mut budget = heads::TOTAL_BACKLOG_MAX;
                self.merge_or_skip(id, position, &mut budget);
            }
            None => self.untrack(id),
        }
    }

    fn merge_position(&mut self, id: ConversationId, position: DevicePosition) {
        if let Some(unreadable) = &mut self.unreadable {
            unreadable.record_position(id, &position);
        }
        self.channel_starts.remove(&id);
        self.marked_unread.extend(position.is_marked_unread.then_some(id));
        let left = self.left.remove(&id).unwrap_or_default();
        let state = self.conversations.entry(id).or_insert_with(|| {
            Box::new(ConversationState {
                kind: Arc::clone(&position.kind),
                is_channel: position.is_channel,
                trusts_hints: true,
                next: position.next.max(left),
                // If the user has left and rejoined, `left` is the seq that this connection would
                // have delivered next when they left. So the messages before `left` are known to
                // exist, even if this replica does not have them yet.
                last_seq: position.last.max(Seq(left.0.saturating_sub(1))),
                skip_own_until: position.skip_own_until,
                skipped_to: Seq(0),
                queued: false,
                paused: false,
                visible_from: position.visible_from,
                next_change: position.next_change,
                last_change: position.last_change,
                skipped_before: ChangeNumber(0),
                change_queued: false,
                first_unconfirmed: (position.next, position.next_change),
                cursor: position.cursor,
                watermarks: Watermarks::default(),
                unreadable_ranges: UnreadableRanges::default(),
                watermarks_read: false,
            })
        });
        state.next = state.next.max(position.visible_from);
        state.last_seq = state.last_seq.max(position.last);
        state.skip_own_until = state.skip_own_until.max(position.skip_own_until);
        state.visible_from = state.visible_from.max(position.visible_from);
        state.next_change = state.next_change.max(position.next_change);
        state.last_change = state.last_change.max(position.last_change);
        state.advance_unconfirmed(position.next, position.next_change);
        state.cursor.raise(position.cursor);
        if let Some(cursor) = self.untracked_cursors.remove(&id) {
            state.cursor.raise(cursor);
        }
        self.advance(id);
        self.queue_read(id);
    }

    /// Stops delivering a conversation of which the user is no longer a member.
    pub(crate) fn untrack(&mut self, id: ConversationId) {
        if let Some(state) = self.conversations.remove(&id) {
            *bounded_entry(&mut self.left, id) = state.next;
            *bounded_entry(&mut self.untracked_cursors, id) = state.cursor;
        }
        self.own.remove(&id);
        self.catch_up_targets.remove(&id);
        self.early_hints.remove(&id);
        self.channel_starts.remove(&id);
    }

    /// Ends the catch-up of a conversation that cannot be read now, so that the catch-up of the
    /// whole connection can finish. Delivery continues when the conversation's position is next
    /// loaded.
    pub(crate) fn postpone(&mut self, id: ConversationId) {
        self.catch_up_targets.remove(&id);
    }

    /// Returns the conversations that this connection has a position in.
    pub(crate) fn tracked(&self) -> BTreeSet<ConversationId> {
        self.conversations.keys().copied().collect()
    }

    /// Whether the user is known to have left the conversation.
    pub(crate) fn has_left(&self, id: ConversationId) -> bool {
        self.left.contains_key(&id)
    }

    /// Requests a refresh of a conversation. Before the positions are loaded, the refresh is
    /// deferred.
    pub(crate) fn request_refresh(&mut self, id: ConversationId) -> HintAction {
        if self.loaded {
            return HintAction::Refresh;
        }
        self.early_hints.insert(id);
        HintAction::Nothing
    }

    /// Handles the hint for a new message. `sent_here` means that the client sent the message on
    /// this connection, and that its outcome has not arrived yet.
    pub(crate) fn offer_message(
        &mut self,
        id: ConversationId,
        seq: Seq,
        sent_here: bool,
    ) -> HintAction {
        if !self.loaded {
            return self.request_refresh(id);
        }
        let Some(state) = self.conversations.get_mut(&id) else { return HintAction::Refresh };
        state.last_seq = state.last_seq.max(seq);
        if seq < state.next {
            return HintAction::Nothing;
        }
        let mut gap = seq > state.next;
        planted::bug!(HintWithoutGapCheck => gap = false);
        if gap || !self.caught_up || !state.trusts_hints {
            self.queue_read(id);
            return HintAction::Nothing;
        }
        let own = sent_here || self.own.get(&id).is_some_and(|own| own.contains(&seq));
        state.next = seq.next();
        self.advance(id);
        if own { HintAction::Nothing } else { HintAction::Deliver }
    }

    /// Handles the hint for a message that cannot be delivered straight from the hint. Queues a
    /// read from the replica instead, which returns the message with its current status.
    pub(crate) fn offer_for_read(&mut self, id: ConversationId, seq: Seq) -> HintAction {
        let Some(state) = self.conversations.get_mut(&id) else { return self.request_refresh(id) };
        state.last_seq = state.last_seq.max(seq);
        self.queue_read(id);
        HintAction::Nothing
    }

    /// Returns the next read that is needed: checks of channels, then messages, then changes.
    pub(crate) fn poll_read(&mut self) -> Option<PendingRead> {
        if let Some(channels) = self.take_channels_to_check() {
            return Some(PendingRead::Channels(channels));
        }
        while let Some(id) = self.read_queue.pop_front() {
            let Some(state) = self.conversations.get_mut(&id) else { continue };
            state.queued = false;
            if state.must_skip() {
                return Some(PendingRead::Channels([id].into()));
            }
            if state.next <= state.last_seq {
                return Some(PendingRead::Messages(id, Seq(state.next.0 - 1)));
            }
        }
        self.poll_change_read()
    }

    /// Handles a page of messages and returns those to send. If `page` is `None`, the user may no
    /// longer read the conversation.
    ///
    /// The first message for which `must_wait` is true pauses the conversation until
    /// [`DeliveryTracker::unpause`] is called.
    pub(crate) fn accept_page(
        &mut self,
        id: ConversationId,
        page: Option<StoredPage>,
        should_skip: impl Fn(&Message) -> bool,
        must_wait: impl Fn(&Message) -> bool,
    ) -> Option<DeliveryBatch> {
        let Some(StoredPage { messages: page, patches, statuses, visible_from, imported }) = page
        else {
            self.untrack(id);
            return None;
        };
        let state = self.conversations.get_mut(&id)?;
        // Some posts of the channel must be skipped, because the user has rejoined or the posts
        // have expired. The client learns of such a skip only if it is sent the channel's head
        // again. Request a check of the channel, which sends the head.
        if state.is_channel && visible_from.max(imported.next()) > state.next {
            self.request_channel_check(id);
            return None;
        }
        let own = self.own.get(&id);
        let catching_up = self.catch_up_targets.contains_key(&id);
        state.visible_from = state.visible_from.max(visible_from);
        state.next = state.next.max(visible_from).max(imported.next());
        if page.is_empty() {
            state.last_seq = Seq(state.next.0 - 1);
        }
        let mut messages = Vec::with_capacity(page.len());
        let mut first = true;
        for message in page {
            if message.seq < state.next {
                continue;
            }
            // Seqs may be missing only before the first message of a page. That happens if the user
            // left and rejoined, or if messages have expired.
            assert!(message.seq == state.next || first, "visible history has no gaps");
            first = false;
            let skip = own.is_some_and(|own| own.contains(&message.seq)) || should_skip(&message);
            if !skip && must_wait(&message) {
                state.paused = true;
                break;
            }
            state.next = message.seq.next();
            if !skip {
                messages.push(message);
            }
        }
        let kind = Arc::clone(&state.kind);
        self.advance(id);
        self.queue_read(id);
        (!messages.is_empty()).then_some(DeliveryBatch {
            kind,
            messages,
            patches,
            statuses,
            catching_up,
        })
    }

    /// Whether delivery in the conversation is paused, so that its next message must wait.
    pub(crate) fn is_paused(&self, id: ConversationId) -> bool {
        self.conversations.get(&id).is_some_and(|state| state.paused)
    }

    /// Continues delivery of a paused conversation.
    pub(crate) fn unpause(&mut self, id: ConversationId) {
        if let Some(state) = self.conversations.get_mut(&id) {
            state.paused = false;
        }
        self.queue_read(id);
    }

    /// Records that a message that the client sent on this connection was committed at `seq`, so
    /// that the message is not delivered back to the client.
    pub(crate) fn record_ack(&mut self, id: ConversationId, seq: Seq) {
        match self.conversations.get_mut(&id) {
            Some(state) if seq < state.next => return,
            Some(state) if seq == state.next => state.next = seq.next(),
            _ => {
                self.own.entry(id).or_default().insert(seq);
            }
        }
        self.advance(id);
    }

    /// Returns whether delivery on this connection has reached exactly `seq`, without leaving a
    /// gap.
    ///
    /// A gap is left if the client was sent only the conversation's head instead of a backlog, and
    /// the device has not confirmed the skipped messages.
    pub(crate) fn is_contiguous(&self, id: ConversationId, seq: Seq) -> bool {
        let state = self.conversations.get(&id);
        state.is_some_and(|it| it.next == seq.next() && it.skipped_to <= it.cursor.delivered)
    }

    /// Returns whether the hint for message `seq` can be skipped, and if so records the hint as
    /// seen.
    ///
    /// A hint can be skipped if it has not been seen yet, but delivery on this connection has
    /// already passed `seq`.
    pub(crate) fn try_skip_hint(&mut self, id: ConversationId, seq: Seq) -> bool {
        let Some(state) = self.conversations.get_mut(&id) else { return false };
        let redundant = state.last_seq < seq && seq < state.next;
        if redundant {
            state.last_seq = seq;
        }
        redundant
    }

    /// Returns `true` exactly once, as soon as everything that was stored before the connection
    /// opened has been delivered.
    pub(crate) fn take_caught_up(&mut self) -> bool {
        let is_done = self.catch_up_targets.is_empty() && self.channels_to_check.is_empty();
        let just_caught_up = self.loaded && !self.caught_up && is_done;
        self.caught_up |= just_caught_up;
        just_caught_up
    }

    /// Returns the device's cursor as far as this connection knows it. A confirmation up to this
    /// cursor is answered without a write.
    ///
    /// For an untracked conversation, returns zero, so that confirmations go to the shard. Only the
    /// shard can say whether the user is a member of that conversation.
    pub(crate) fn cursor(&self, id: ConversationId) -> Watermarks {
        self.conversations.get(&id).map(|state| state.cursor).unwrap_or_default()
    }

    /// Records that the device's cursor has reached `marks`, and returns the highest cursor that this
    /// connection has seen. In a tracked conversation this also updates [`Self::cursor`] and
    /// [`Self::unconfirmed`].
    pub(crate) fn raise_cursor(&mut self, id: ConversationId, marks: Watermarks) -> Watermarks {
        if let Some(state) = self.conversations.get_mut(&id) {
            state.cursor.raise(marks);
            state.advance_unconfirmed(state.cursor.delivered.next(), ChangeNumber(0));
            return state.cursor;
        }
        if marks == Watermarks::default() {
            // Do not create an entry for a zero cursor. Anyone can confirm seq 0 of any
            // conversation, so a client could otherwise fill the map with such entries.
            return self.untracked_cursors.get(&id).copied().unwrap_or_default();
        }
        let cursor = bounded_entry(&mut self.untracked_cursors, id);
        cursor.raise(marks);
        *cursor
    }

    /// Records that the device has confirmed all changes up to `change`.
    pub(crate) fn record_changes_confirmed(&mut self, id: ConversationId, change: ChangeNumber) {
        if let Some(state) = self.conversations.get_mut(&id) {
            state.advance_unconfirmed(Seq(0), change.next());
        }
    }

    /// Returns the conversations in which a new connection of this device would be sent messages or
    /// changes. Returns `None` until catch-up has finished.
    pub(crate) fn unconfirmed(&self) -> Option<BTreeSet<ConversationId>> {
        let is_unconfirmed = |state: &ConversationState| {
            let (seq, change) = state.first_unconfirmed;
            !state.is_channel && (seq <= state.last_seq || change <= state.last_change)
        };
        let unconfirmed = self.conversations.iter().filter(|(_, state)| is_unconfirmed(state));
        let complete = self.caught_up && self.early_hints.is_empty();
        complete.then(|| unconfirmed.map(|(id, _)| *id).collect())
    }

    /// Returns the highest seq known to exist.
    pub(crate) fn last_seq(&self, id: ConversationId) -> Seq {
        self.conversations.get(&id).map(|state| state.last_seq).unwrap_or_default()
    }

    /// See [`DevicePosition::skip_own_until`].
    pub(crate) fn skip_own_until(&self, id: ConversationId) -> Seq {
        self.conversations.get(&id).map(|state| state.skip_own_until).unwrap_or_default()
    }

    /// Returns the kind of the conversation, or `None` if it is not tracked.
    pub(crate) fn kind(&self, id: ConversationId) -> Option<&Arc<ConversationKind>> {
        self.conversations.get(&id).map(|state| &state.kind)
    }

    /// Returns the watermarks last sent on this connection.
    pub(crate) fn watermarks(&self, id: ConversationId) -> Watermarks {
        self.conversations.get(&id).map(|state| state.watermarks).unwrap_or_default()
    }

    /// Returns the messages that another member could not decrypt, and that therefore do not count
    /// as read. Only messages up to the read watermark that was last sent are included.
    pub(crate) fn unreadable_ranges(&self, id: ConversationId) -> UnreadableRanges {
        self.conversations.get(&id).map(|state| state.unreadable_ranges.clone()).unwrap_or_default()
    }

    /// Returns whether the conversation's watermarks (how far it has been delivered and read) have
    /// been loaded from the replica. Once they are loaded, a stale hint can no longer move the
    /// delivery status backwards.
    pub(crate) fn has_watermarks(&self, id: ConversationId) -> bool {
        self.conversations.get(&id).is_some_and(|state| state.watermarks_read)
    }

    pub(crate) fn mark_watermarks_read(&mut self, id: ConversationId) {
        if let Some(state) = self.conversations.get_mut(&id) {
            state.watermarks_read = true;
        }
    }

    /// Raises the watermarks. Returns their previous value if they changed.
    ///
    /// `unreadable` holds the messages that another member could not decrypt, up to the new read
    /// watermark. It replaces the stored ranges only if the read watermark rises, because otherwise
    /// it may be older than those ranges.
    pub(crate) fn raise_watermarks(
        &mut self,
        id: ConversationId,
        watermarks: Watermarks,
        unreadable: UnreadableRanges,
    ) -> Option<Watermarks> {
        let state = self.conversations.get_mut(&id)?;
        let before = state.watermarks;
        if watermarks.read > before.read {
            state.unreadable_ranges = unreadable;
        }
        state.watermarks.raise(watermarks);
        (state.watermarks != before).then_some(before)
    }

    /// Moves `next` past the messages that the client sent on this connection. Then ends the
    /// conversation's catch-up if it has reached its target, and queues a read of any missing
    /// changes.
    fn advance(&mut self, id: ConversationId) {
        let Some(state) = self.conversations.get_mut(&id) else { return };
        if let Some(own) = self.own.get_mut(&id) {
            *own = own.split_off(&state.next);
            while own.remove(&state.next) {
                state.next = state.next.next();
            }
            if own.is_empty() {
                self.own.remove(&id);
            }
        }
        if self.catch_up_targets.get(&id).is_some_and(|until| *until < state.next) {
            self.catch_up_targets.remove(&id);
        }
        self.queue_change_read(id);
    }

    fn queue_read(&mut self, id: ConversationId) {
        let Some(state) = self.conversations.get_mut(&id) else { return };
        if state.next <= state.last_seq && !state.queued && !state.paused {
            state.queued = true;
            self.read_queue.push_back(id);
        }
    }
}

//! The bounded queue of hints for one session, with a record of the hints that did not fit.
//!
//! Most connections are idle, so an empty queue keeps little or no allocated memory.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use auth::tokens::Identity;
use chat::{ConversationId, DeviceId, Seq, UserId};
use parking_lot::Mutex;
use proto::ProblemCode;
use runtime::stats;

use super::registry::MailboxConfig;
use super::{Hint, PartialMessage};

/// Maximum number of conversations with dropped hints that are tracked individually. If there are
/// more, the session rechecks all of its conversations.
const LAGGING_MAX: usize = 128;
/// Maximum number of partial messages that are queued for one session. Together they take up to 1
/// MiB.
pub(super) const PARTIALS_MAX: usize = 16;
/// An emptied queue keeps its buffer only up to this capacity.
const RETAINED_CAPACITY_MAX: usize = 32;

/// The conversations that a session must catch up on because hints were dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MailboxLag {
    /// Hints were dropped for these conversations.
    Conversations(BTreeSet<ConversationId>),
    /// Any conversation may be affected.
    All,
}

/// One session's hint queue, shared by the registry and the session's mailbox.
pub(super) struct HintQueue {
    pub(super) session_id: u64,
    pub(super) user: UserId,
    pub(super) device: DeviceId,
    /// Whether the client is connected but has stopped responding.
    pub(super) silent: AtomicBool,
    /// Whether the client has reported that its user is not looking at it, for example because its
    /// tab is hidden.
    pub(super) background: AtomicBool,
    config: MailboxConfig,
    /// Whether the session tells its client how many members have received or read a message,
    /// instead of only whether all of them have.
    wants_counts: AtomicBool,
    state: Mutex<QueueState>,
}

#[derive(Default)]
struct QueueState {
    hints: Vec<Hint>,
    lag: Option<MailboxLag>,
    /// Slots in which anything may have changed without a hint.
    lagging_slots: Vec<Range<u16>>,
    /// Why the session was ended, if it was.
    ended: Option<ProblemCode>,
    /// Whether something other than a queued hint needs the session's attention. Like a queued
    /// hint, this flag wakes the session.
    ///
    /// It is set if any of these has happened since the last call of `receive`: a dropped hint was
    /// recorded, slots were marked as lagging, or `ended` was set.
    is_signalled: bool,
    /// The session has already processed this conversation's messages up to this seq, so hints for
    /// them are not queued.
    skipped_up_to: Option<(ConversationId, Seq)>,
    /// The number of hints so far, counted only for `drop_every`.
    hint_count: u64,
    waker: Option<Waker>,
}

impl HintQueue {
    pub(super) fn new(session_id: u64, identity: &Identity, config: MailboxConfig) -> Self {
        let user = identity.user.clone();
        let device = identity.device;
        let wants_counts = AtomicBool::new(true);
        Self {
            session_id,
            user,
            device,
            silent: AtomicBool::new(false),
            background: AtomicBool::new(false),
            config,
            wants_counts,
            state: Mutex::default(),
        }
    }

    pub(super) fn is_silent(&self) -> bool {
        self.silent.load(Ordering::Relaxed)
    }

    pub(super) fn send(&self, hint: &Hint) {
        if let Hint::Cursor(update) = hint
            && !update.is_relevant_to(&self.user, self.wants_counts.load(Ordering::Relaxed))
        {
            return;
        }
        let capacity = self.config.hints_max;
        self.update_and_wake(|state| {
            if state.is_redundant(hint) {
                return;
            }
            if let Hint::Typing(_) = hint {
                // Queue a typing hint only while the queue is less than half full, so that typing
                // hints cannot crowd out messages. A dropped typing hint is not recorded, because
                // there is nothing to catch up on.
                if state.hints.len() < capacity / 2 {
                    state.hints.push(hint.clone());
                }
            } else if let Hint::Partial(partial) = hint {
                state.push_partial(partial, capacity / 2);
            } else if !state.should_drop(self.config.drop_every) && state.hints.len() < capacity {
                state.hints.push(hint.clone());
            } else {
                planted::bug!(LagNotRecorded => return);
                state.record_dropped(hint);
            }
        });
    }

    /// Suppresses message hints for `conversation` up to `seq`.
    pub(super) fn skip_up_to(&self, conversation: ConversationId, seq: Seq) {
        self.state.lock().skipped_up_to = Some((conversation, seq));
    }

    pub(super) fn skip_receipt_counts(&self) {
        self.wants_counts.store(false, Ordering::Relaxed);
    }

    /// Signals that the device's session was ended.
    pub(super) fn end(&self, reason: ProblemCode) {
        self.update_and_wake(|state| {
            // A suspension must not overwrite another reason for ending the session. If the
            // suspension were then lifted before the session had handled it, `ended` would be
            // cleared, and the other reason would be lost.
            if reason != ProblemCode::Suspended || state.ended.is_none() {
                state.ended = Some(reason);
            }
            state.is_signalled = true;
        });
    }

    /// Signals that anything in `slots` may have changed.
    pub(super) fn mark_slots_lagging(&self, slots: &Range<u16>) {
        self.update_and_wake(|state| {
            let overlaps = |it: &&mut Range<u16>| it.start <= slots.end && slots.start <= it.end;
            match state.lagging_slots.iter_mut().find(overlaps) {
                Some(it) => *it = it.start.min(slots.start)..it.end.max(slots.end),
                None => state.lagging_slots.push(slots.clone()),
            }
            state.is_signalled = true;
        });
    }

    /// Applies `change` to the state, and wakes the session if there is something to receive.
    fn update_and_wake(&self, change: impl FnOnce(&mut QueueState)) {
        let mut state = self.state.lock();
        change(&mut state);
        let waker = if state.is_empty() { None } else { state.waker.take() };
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Waits until a hint is queued or `is_signalled` is set, and moves up to `limit` hints into
    /// `buffer`. If only the signal was set, no hints are moved. Cancel-safe.
    pub(super) async fn receive(&self, buffer: &mut Vec<Hint>, limit: usize) {
        poll_fn(|context| {
            let mut state = self.state.lock();
            if !state.is_empty() {
                state.is_signalled = false;
                state.drain_into(buffer, limit);
                return Poll::Ready(());
            }
            match &mut state.waker {
                Some(waker) => waker.clone_from(context.waker()),
                none => *none = Some(context.waker().clone()),
            }
            Poll::Pending
        })
        .await;
    }

    /// Moves all hints into `buffer`. A pending signal is left for [`Self::receive`].
    pub(super) fn take_all(&self, buffer: &mut Vec<Hint>) {
        self.state.lock().drain_into(buffer, usize::MAX);
    }

    pub(super) fn take_lag(&self) -> Option<MailboxLag> {
        self.state.lock().lag.take()
    }

    pub(super) fn take_lagging_slots(&self) -> Vec<Range<u16>> {
        std::mem::take(&mut self.state.lock().lagging_slots)
    }

    pub(super) fn clear_session_end(&self) {
        self.state.lock().ended.take_if(|reason| *reason != ProblemCode::Unavailable);
    }

    pub(super) fn clear_suspension(&self) {
        self.state.lock().ended.take_if(|reason| *reason == ProblemCode::Suspended);
    }

    pub(super) fn end_reason(&self) -> Option<ProblemCode> {
        self.state.lock().ended
    }
}

impl QueueState {
    fn is_empty(&self) -> bool {
        self.hints.is_empty() && !self.is_signalled
    }

    fn is_redundant(&self, hint: &Hint) -> bool {
        let Hint::Message(shared) = hint else { return false };
        let message = shared.message();
        self.skipped_up_to.is_some_and(|(id, seq)| message.conversation == id && message.seq <= seq)
    }

    /// Queues a partial message. If an earlier text of the same message is still queued, the new
    /// text replaces it.
    ///
    /// Otherwise the partial message is dropped if the queue has `hints_max` hints or
    /// [`PARTIALS_MAX`] other partial messages.
    fn push_partial(&mut self, partial: &Arc<PartialMessage>, hints_max: usize) {
        let mut others = 0;
        for hint in &mut self.hints {
            let Hint::Partial(queued) = hint else { continue };
            if (queued.conversation, &queued.user, &queued.message_id)
                == (partial.conversation, &partial.user, &partial.message_id)
            {
                *queued = Arc::clone(partial);
                return;
            }
            others += 1;
        }
        if others < PARTIALS_MAX && self.hints.len() < hints_max {
            self.hints.push(Hint::Partial(Arc::clone(partial)));
        } else {
            metrics::counter!("synod_partials_dropped_total").increment(1);
        }
    }

    /// Counts a hint and returns whether the simulation setting `drop_every` drops it.
    fn should_drop(&mut self, every: Option<u64>) -> bool {
        let Some(every) = every else { return false };
        self.hint_count += 1;
        self.hint_count.is_multiple_of(every)
    }

    fn record_dropped(&mut self, hint: &Hint) {
        stats::HINTS_DROPPED.increment(1);
        self.is_signalled = true;
        match (
            self.lag.get_or_insert_with(|| MailboxLag::Conversations(BTreeSet::new())),
            hint.conversation(),
        ) {
            (MailboxLag::Conversations(conversations), Some(id))
                if conversations.len() < LAGGING_MAX =>
            {
                conversations.insert(id);
            }
            (other, _) => *other = MailboxLag::All,
        }
    }

    fn drain_into(&mut self, buffer: &mut Vec<Hint>, limit: usize) {
        let count = self.hints.len().min(limit);
        buffer.extend(self.hints.drain(..count));
        if self.hints.is_empty() && self.hints.capacity() > RETAINED_CAPACITY_MAX {
            self.hints = Vec::new();
        }
    }
}

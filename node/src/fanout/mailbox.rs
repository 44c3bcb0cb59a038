//! What waits for one session: hints in their order, and what is to be made good because it found no room. A link that is
//! owed nothing keeps nothing here; most links are idle.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use chat::{ConversationId, DeviceId, Seq, UserId};
use parking_lot::Mutex;

use super::Hint;
use super::directory::Mailboxes;
use crate::figures;
use crate::gateway::tokens::Identity;

/// Conversations noted one by one as lagging; beyond it the session looks at all of its own.
const LAGGING_MAX: usize = 128;
/// Hints whose room is kept when none waits any more.
const ROOM_KEPT: usize = 32;

/// What a session missed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Lag {
    /// Hints of these conversations were dropped.
    Some(BTreeSet<ConversationId>),
    /// Hints of more conversations than were noted.
    All,
}

/// One live session as the fan-out sees it.
pub(super) struct Post {
    pub(super) number: u64,
    pub(super) user: UserId,
    pub(super) device: DeviceId,
    mailboxes: Mailboxes,
    /// Its client may be told how many members have a message, and not only whether all have.
    counts: AtomicBool,
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    hints: Vec<Hint>,
    lag: Option<Lag>,
    /// The device's session was ended.
    ended: bool,
    /// Something other than a hint was noted since the session waited last: it is woken for that, too.
    noted: bool,
    /// Hints of this conversation's messages up to here would tell the session nothing.
    passed: Option<(ConversationId, Seq)>,
    /// Hints so far, where every so-manieth is missed.
    posts: u64,
    session: Option<Waker>,
}

impl Post {
    pub(super) fn new(number: u64, who: &Identity, mailboxes: Mailboxes) -> Self {
        let (user, device, counts) = (who.user.clone(), who.device, AtomicBool::new(true));
        Self { number, user, device, mailboxes, counts, waiting: Mutex::default() }
    }

    pub(super) fn send(&self, hint: &Hint) {
        if let Hint::Moved(moved) = hint
            && !moved.is_news_to(&self.user, self.counts.load(Ordering::Relaxed))
        {
            return;
        }
        let room = self.mailboxes.hints_max;
        self.change(|waiting| {
            if waiting.has_passed(hint) {
                return;
            }
            if let Hint::Typing(_) = hint {
                // That somebody is writing is worth no room that a message may need, and nothing is read up for it.
                if waiting.hints.len() < room / 2 {
                    waiting.hints.push(hint.clone());
                }
            } else if !waiting.is_missed(self.mailboxes.missed_every) && waiting.hints.len() < room
            {
                waiting.hints.push(hint.clone());
            } else if !planted::bug(planted::Bug::LagForgotten) {
                waiting.miss(hint);
            }
        });
    }

    /// The session is past this message, and all before it.
    pub(super) fn pass(&self, conversation: ConversationId, seq: Seq) {
        self.waiting.lock().passed = Some((conversation, seq));
    }

    pub(super) fn skip_counts(&self) {
        self.counts.store(false, Ordering::Relaxed);
    }

    /// The device's session was ended.
    pub(super) fn end(&self) {
        self.change(|waiting| (waiting.ended, waiting.noted) = (true, true));
    }

    /// Everything may have moved.
    pub(super) fn lag_all(&self) {
        self.change(|waiting| (waiting.lag, waiting.noted) = (Some(Lag::All), true));
    }

    /// Changes what waits and wakes the session, if it waits for that.
    fn change(&self, change: impl FnOnce(&mut Waiting)) {
        let mut waiting = self.waiting.lock();
        change(&mut waiting);
        let session = if waiting.is_empty() { None } else { waiting.session.take() };
        drop(waiting);
        if let Some(session) = session {
            session.wake();
        }
    }

    /// Waits until something is there, and moves up to `most` hints into `into`; perhaps none, and there is another note.
    /// Cancel-safe.
    pub(super) async fn receive(&self, into: &mut Vec<Hint>, most: usize) {
        poll_fn(|context| {
            let mut waiting = self.waiting.lock();
            if !waiting.is_empty() {
                waiting.noted = false;
                waiting.hand_out(into, most);
                return Poll::Ready(());
            }
            match &mut waiting.session {
                Some(session) => session.clone_from(context.waker()),
                none => *none = Some(context.waker().clone()),
            }
            Poll::Pending
        })
        .await;
    }

    /// Moves every hint into `into`. Other notes are left to whoever waits.
    pub(super) fn take_all(&self, into: &mut Vec<Hint>) {
        self.waiting.lock().hand_out(into, usize::MAX);
    }

    pub(super) fn take_lag(&self) -> Option<Lag> {
        self.waiting.lock().lag.take()
    }

    pub(super) fn is_ended(&self) -> bool {
        self.waiting.lock().ended
    }
}

impl Waiting {
    fn is_empty(&self) -> bool {
        self.hints.is_empty() && !self.noted
    }

    fn has_passed(&self, hint: &Hint) -> bool {
        let Hint::Message(delivery) = hint else { return false };
        let message = delivery.message();
        self.passed.is_some_and(|(id, seq)| message.conversation == id && message.seq <= seq)
    }

    /// Whether this one finds no room whatever room there is.
    fn is_missed(&mut self, every: Option<u64>) -> bool {
        let Some(every) = every else { return false };
        self.posts += 1;
        self.posts.is_multiple_of(every)
    }

    fn miss(&mut self, hint: &Hint) {
        figures::HINTS_DROPPED.increment(1);
        self.noted = true;
        match (self.lag.get_or_insert_with(|| Lag::Some(BTreeSet::new())), hint.conversation()) {
            (Lag::Some(conversations), Some(id)) if conversations.len() < LAGGING_MAX => {
                conversations.insert(id);
            }
            (other, _) => *other = Lag::All,
        }
    }

    fn hand_out(&mut self, into: &mut Vec<Hint>, most: usize) {
        let count = self.hints.len().min(most);
        into.extend(self.hints.drain(..count));
        if self.hints.is_empty() && self.hints.capacity() > ROOM_KEPT {
            self.hints = Vec::new();
        }
    }
}

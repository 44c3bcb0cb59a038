//! Who is connected to this node: user → the mailboxes of the user's live sessions.
//!
//! Locked in parts by user, so that groups publish at once. A lock is held for a lookup and some sends that
//! cannot wait, never across anything else.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering, fence};

use chat::{ConversationId, DeviceId, Seq, UserId};
use parking_lot::RwLock;

use super::Hint;
use super::mailbox::{Lag, Post};
use crate::gateway::tokens::Identity;

/// Hints that may wait for one session. A session that is behind by more reads history instead, which costs less.
pub(crate) const HINTS_MAX: usize = 1024;
/// Parts of the directory, each behind its own lock: more than there are group threads.
const PARTS: usize = 64;

/// How mailboxes are.
#[derive(Debug, Clone, Copy)]
pub struct Mailboxes {
    /// Hints that may wait for one session.
    pub hints_max: usize,
    /// One of so many finds no room though the next one does: what happens when a session empties a full mailbox while
    /// others post. For simulations, in which nothing happens at once.
    pub missed_every: Option<u64>,
}

type Part = RwLock<HashMap<UserId, Vec<Arc<Post>>>>;

struct Inner {
    parts: Vec<Part>,
    users: AtomicUsize,
    sessions: AtomicUsize,
    numbers: AtomicU64,
    mailboxes: Mailboxes,
}

/// The sessions of this node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Directory(Arc<Inner>);

impl Default for Directory {
    fn default() -> Self {
        Self::with(Mailboxes { hints_max: HINTS_MAX, missed_every: None })
    }
}

impl Directory {
    /// Nobody yet; sessions will have such mailboxes.
    pub(crate) fn with(mailboxes: Mailboxes) -> Self {
        Self(Arc::new(Inner {
            parts: (0..PARTS).map(|_| Part::default()).collect(),
            users: AtomicUsize::new(0),
            sessions: AtomicUsize::new(0),
            numbers: AtomicU64::new(1),
            mailboxes,
        }))
    }

    /// Enters a session. It is in the directory until the mailbox is dropped.
    pub(crate) fn enter(&self, who: &Identity) -> Mailbox {
        self.enter_bounded(who, self.0.mailboxes.hints_max)
    }

    /// As [`Directory::enter`], with room for `hints_max` hints.
    pub(crate) fn enter_bounded(&self, who: &Identity, hints_max: usize) -> Mailbox {
        let number = self.0.numbers.fetch_add(1, Ordering::Relaxed);
        let mailboxes = Mailboxes { hints_max, ..self.0.mailboxes };
        let post = Arc::new(Post::new(number, who, mailboxes));
        let mut part = self.part(&who.user).write();
        let posts = part.entry(who.user.clone()).or_default();
        if posts.is_empty() {
            self.0.users.fetch_add(1, Ordering::Relaxed);
        }
        posts.push(Arc::clone(&post));
        self.0.sessions.fetch_add(1, Ordering::Relaxed);
        // With the one in `is_empty`: either that sees this session, or the session reads what was written before it.
        fence(Ordering::SeqCst);
        Mailbox { directory: self.clone(), post }
    }

    /// Whether the user has a session here.
    pub(crate) fn is_online(&self, user: &UserId) -> bool {
        self.part(user).read().contains_key(user)
    }

    /// Whether this device of the user has a session here.
    pub(crate) fn is_here(&self, who: &Identity) -> bool {
        let part = self.part(&who.user).read();
        part.get(&who.user).is_some_and(|posts| posts.iter().any(|post| post.device == who.device))
    }

    /// Whether nobody is connected. Whoever comes after this reads everything that was written before it.
    pub(crate) fn is_empty(&self) -> bool {
        fence(Ordering::SeqCst);
        self.sessions() == 0
    }

    /// How many sessions are connected.
    pub(crate) fn sessions(&self) -> usize {
        self.0.sessions.load(Ordering::Relaxed)
    }

    /// Posts to every session of `user` here.
    pub(super) fn post(&self, user: &UserId, hint: &Hint) {
        if let Some(posts) = self.part(user).read().get(user) {
            posts.iter().for_each(|post| post.send(hint));
        }
    }

    /// Posts to every session of everybody in `audience` who is connected here, at the price of the smaller side.
    pub(crate) fn post_all<M>(&self, audience: &BTreeMap<UserId, M>, hint: &Hint) {
        if audience.len() <= self.0.users.load(Ordering::Relaxed) {
            audience.keys().for_each(|user| self.post(user, hint));
            return;
        }
        for part in &self.0.parts {
            // The order in which users are told is of no consequence.
            for (user, posts) in part.read().iter() {
                if audience.contains_key(user) {
                    posts.iter().for_each(|post| post.send(hint));
                }
            }
        }
    }

    /// Every session here looks at all of its conversations again.
    pub(super) fn lag_all(&self) {
        for part in &self.0.parts {
            // The order in which users are told is of no consequence.
            part.read().values().flatten().for_each(|post| post.lag_all());
        }
    }

    /// Ends every session of this device here.
    pub(super) fn end(&self, user: &UserId, device: DeviceId) {
        if let Some(posts) = self.part(user).read().get(user) {
            let of_device = posts.iter().filter(|post| post.device == device);
            of_device.for_each(|post| post.end());
        }
    }

    fn part(&self, user: &UserId) -> &Part {
        // Even enough: a part is locked for a lookup, and most who lock it only read.
        let sum: usize = user.as_str().bytes().map(usize::from).sum();
        &self.0.parts[sum % PARTS]
    }

    fn leave(&self, user: &UserId, number: u64) {
        let mut part = self.part(user).write();
        let posts = part.get_mut(user).expect("a session leaves once, and was entered");
        posts.retain(|post| post.number != number);
        if posts.is_empty() {
            part.remove(user);
            self.0.users.fetch_sub(1, Ordering::Relaxed);
        }
        self.0.sessions.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A session's end of the fan-out.
pub(crate) struct Mailbox {
    directory: Directory,
    post: Arc<Post>,
}

impl Mailbox {
    /// Waits until something is there, and moves up to `most` hints into `into`. Cancel-safe.
    pub(crate) async fn receive(&self, into: &mut Vec<Hint>, most: usize) {
        self.post.receive(into, most).await;
    }

    /// Moves every hint that was posted by now into `into`.
    pub(crate) fn take_all(&self, into: &mut Vec<Hint>) {
        self.post.take_all(into);
    }

    /// The session is past this message of a conversation: it is woken for no hint of it, or of those before it, any more. Only
    /// the last such word is remembered.
    pub(crate) fn pass(&self, conversation: ConversationId, seq: Seq) {
        self.post.pass(conversation, seq);
    }

    /// The session's client is told whether all members have a message, and not how many: it is woken for no other step any more.
    pub(crate) fn skip_counts(&self) {
        self.post.skip_counts();
    }

    /// What was dropped since the last call. Ask after every receipt.
    pub(crate) fn take_lag(&self) -> Option<Lag> {
        self.post.take_lag()
    }

    /// Whether the device's session was ended. Ask after every receipt, as for what was dropped.
    pub(crate) fn is_ended(&self) -> bool {
        self.post.is_ended()
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        self.directory.leave(&self.post.user, self.post.number);
    }
}

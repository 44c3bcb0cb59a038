//! The registry of the sessions that are connected to this node. It maps each user to the mailboxes
//! of their sessions, and each channel to the mailboxes of its [subscribers](super::channels).
//!
//! The map of users is partitioned, with one lock per partition, so that Raft groups can publish
//! concurrently. A lock is held only for a lookup and a few non-blocking sends.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Weak};

use auth::tokens::Identity;
use chat::{ConversationId, DeviceId, Seq, UserId};
use parking_lot::{Mutex, RwLock};
use proto::ProblemCode;
use shard::read::profiles::ProfileCache;
use tokio::sync::Notify;

use super::Hint;
use super::channels::ChannelSubscriptions;
use super::mailbox::{HintQueue, MailboxLag};

/// Maximum number of hints queued for one session. A session that is further behind reads history
/// instead, which is cheaper.
pub const HINTS_MAX: usize = 1024;
/// The number of lock partitions, chosen to exceed the number of Raft threads.
const PARTITIONS: usize = 64;

/// Settings of the sessions' mailboxes.
#[derive(Debug, Clone, Copy)]
pub struct MailboxConfig {
    /// Maximum number of hints queued for one session.
    pub hints_max: usize,
    /// For simulations: drops every n-th hint, which leaves gaps between the hints that a session
    /// receives.
    ///
    /// In production, such gaps occur when a session drains a full mailbox while Raft groups are
    /// posting to it. Simulations have no such concurrency, so they use this setting instead.
    pub drop_every: Option<u64>,
}

type Partition = RwLock<HashMap<UserId, Vec<Arc<HintQueue>>>>;

/// The users who have connected or disconnected since the changes were last taken, each with
/// whether they are connected now.
type ChangedUsers = Mutex<BTreeMap<UserId, bool>>;

struct RegistryState {
    profile_cache: ProfileCache,
    partitions: Vec<Partition>,
    /// No other lock is taken while this one is held.
    channels: Mutex<ChannelSubscriptions>,
    /// One set of changed users for each caller of `track_users`. The sets are updated while the
    /// lock of the user's partition is held, so that each user's changes are recorded in order.
    trackers: RwLock<Vec<Weak<ChangedUsers>>>,
    /// The users who may have connected, disconnected, or moved to or from the background. The
    /// directory reads this set.
    activity_changes: Mutex<BTreeSet<UserId>>,
    activity_changed: Notify,
    user_count: AtomicUsize,
    session_count: AtomicUsize,
    next_session_id: AtomicU64,
    mailbox_config: MailboxConfig,
}

/// The sessions connected to this node. Cheap to clone.
#[derive(Clone)]
pub struct SessionRegistry(Arc<RegistryState>);

impl Default for SessionRegistry {
    fn default() -> Self {
        Self::new(MailboxConfig { hints_max: HINTS_MAX, drop_every: None })
    }
}

impl SessionRegistry {
    /// Creates an empty registry.
    pub fn new(mailbox_config: MailboxConfig) -> Self {
        Self(Arc::new(RegistryState {
            partitions: (0..PARTITIONS).map(|_| Partition::default()).collect(),
            channels: Mutex::default(),
            profile_cache: ProfileCache::default(),
            trackers: RwLock::default(),
            activity_changes: Mutex::default(),
            activity_changed: Notify::new(),
            user_count: AtomicUsize::new(0),
            session_count: AtomicUsize::new(0),
            next_session_id: AtomicU64::new(1),
            mailbox_config,
        }))
    }

    /// Returns the profile cache. The shard events of the connected users keep it up to date.
    pub fn profile_cache(&self) -> &ProfileCache {
        &self.0.profile_cache
    }

    /// Registers a session. It stays registered until the returned mailbox is dropped.
    pub fn register(&self, identity: &Identity) -> Mailbox {
        self.register_with_capacity(identity, self.0.mailbox_config.hints_max)
    }

    /// Like [`SessionRegistry::register`], with a mailbox that holds `hints_max` hints.
    pub(crate) fn register_with_capacity(&self, identity: &Identity, hints_max: usize) -> Mailbox {
        let session_id = self.0.next_session_id.fetch_add(1, Ordering::Relaxed);
        let mailbox_config = MailboxConfig { hints_max, ..self.0.mailbox_config };
        let queue = Arc::new(HintQueue::new(session_id, identity, mailbox_config));
        let mut partition = self.partition(&identity.user).write();
        let queues = partition.entry(identity.user.clone()).or_default();
        if queues.is_empty() {
            self.0.user_count.fetch_add(1, Ordering::Relaxed);
            self.record_change(&identity.user, true);
        }
        queues.push(Arc::clone(&queue));
        self.0.session_count.fetch_add(1, Ordering::Relaxed);
        // Pairs with the fence in `is_empty`. Either the publisher sees this session, or the
        // session sees everything that the publisher wrote before it called `is_empty`.
        fence(Ordering::SeqCst);
        self.record_activity_change(&identity.user);
        Mailbox { registry: self.clone(), queue }
    }

    /// Starts recording which users connect and disconnect. Those who are connected now count as
    /// having just connected.
    pub(crate) fn track_users(&self) -> UserChanges {
        // Hold all partition locks, so that no user can connect or disconnect between listing the
        // users and starting to record changes.
        let partitions = Vec::from_iter(self.0.partitions.iter().map(RwLock::read));
        // The iteration order does not matter.
        let users = partitions.iter().flat_map(|partition| partition.keys());
        let changed = Arc::new(Mutex::new(users.map(|user| (user.clone(), true)).collect()));
        let mut trackers = self.0.trackers.write();
        trackers.retain(|tracker| tracker.strong_count() > 0);
        trackers.push(Arc::downgrade(&changed));
        UserChanges(changed)
    }

    fn record_change(&self, user: &UserId, is_connected: bool) {
        for tracker in self.0.trackers.read().iter().filter_map(Weak::upgrade) {
            let mut changed = tracker.lock();
            // A user's connects and disconnects alternate. If the user already has a change that
            // was not taken yet, the new change undoes it, so remove the entry.
            if changed.remove(user).is_none() {
                changed.insert(user.clone(), is_connected);
            }
        }
    }

    fn record_activity_change(&self, user: &UserId) {
        self.0.activity_changes.lock().insert(user.clone());
        self.0.activity_changed.notify_one();
    }

    /// Returns the users for whom [`Self::is_online`] or [`Self::is_in_foreground`] may have changed
    /// since the last call.
    pub(crate) fn take_activity_changes(&self) -> BTreeSet<UserId> {
        std::mem::take(&mut *self.0.activity_changes.lock())
    }

    /// Waits until there may be activity changes to take. Only one task may call it.
    pub(crate) async fn wait_for_activity_change(&self) {
        self.0.activity_changed.notified().await;
    }

    /// Returns whether the user has a session on this node that is not silent. A session is silent
    /// if its client has stopped responding.
    pub fn is_online(&self, user: &UserId) -> bool {
        let partition = self.partition(user).read();
        partition.get(user).is_some_and(|queues| queues.iter().any(|queue| !queue.is_silent()))
    }

    /// Like [`Self::is_online`], but sessions in the background do not count.
    pub fn is_in_foreground(&self, user: &UserId) -> bool {
        let partition = self.partition(user).read();
        partition.get(user).is_some_and(|queues| {
            queues
                .iter()
                .any(|queue| !queue.is_silent() && !queue.background.load(Ordering::Relaxed))
        })
    }

    /// Returns whether this device has a session on this node. A silent session, whose client has
    /// stopped responding, does not count.
    pub fn is_device_connected(&self, identity: &Identity) -> bool {
        let partition = self.partition(&identity.user).read();
        partition.get(&identity.user).is_some_and(|queues| {
            queues.iter().any(|queue| queue.device == identity.device && !queue.is_silent())
        })
    }

    /// Returns whether no session is connected. A session that registers later sees everything
    /// written before this call.
    pub fn is_empty(&self) -> bool {
        fence(Ordering::SeqCst);
        self.session_count() == 0
    }

    /// Returns the number of sessions on this node.
    pub fn session_count(&self) -> usize {
        self.0.session_count.load(Ordering::Relaxed)
    }

    /// Posts `hint` to every local session of `user`.
    pub(super) fn post(&self, user: &UserId, hint: &Hint) {
        if let Some(queues) = self.partition(user).read().get(user) {
            queues.iter().for_each(|queue| queue.send(hint));
        }
    }

    /// Posts `hint` to every local session of `users`.
    pub(crate) fn post_each(&self, users: &[UserId], hint: &Hint) {
        users.iter().for_each(|user| self.post(user, hint));
    }

    /// Posts `hint` to every local session of the users in `audience`. Iterates over the audience
    /// or the connected users, whichever is smaller.
    pub(crate) fn post_all<M>(&self, audience: &BTreeMap<UserId, M>, hint: &Hint) {
        if audience.len() <= self.0.user_count.load(Ordering::Relaxed) {
            audience.keys().for_each(|user| self.post(user, hint));
            return;
        }
        for partition in &self.0.partitions {
            // The iteration order does not matter.
            for (user, queues) in partition.read().iter() {
                if audience.contains_key(user) {
                    queues.iter().for_each(|queue| queue.send(hint));
                }
            }
        }
    }

    /// Posts `hint` to every subscriber of `channel`.
    pub(super) fn post_to_subscribers(&self, channel: ConversationId, hint: &Hint) {
        let Some(subscribers) = self.0.channels.lock().subscribers(channel) else { return };
        subscribers.values().for_each(|queue| queue.send(hint));
    }

    /// Tells the local sessions of `user` that they were removed from a conversation. If it is a
    /// channel, ends their subscriptions first.
    pub(super) fn remove_member(&self, conversation: ConversationId, user: &UserId) {
        if let Some(queues) = self.partition(user).read().get(user) {
            for queue in queues {
                self.0.channels.lock().remove(conversation, queue.session_id);
                queue.send(&Hint::Removed(conversation));
            }
        }
    }

    /// Like [`Self::remove_member`], for all subscribers of `channel`.
    pub(super) fn remove_subscribers(&self, channel: ConversationId) {
        let Some(subscribers) = self.0.channels.lock().remove_channel(channel) else { return };
        subscribers.values().for_each(|queue| queue.send(&Hint::Removed(channel)));
    }

    /// Makes every session recheck its conversations in `slots`.
    ///
    /// Also ends the subscriptions to channels in these slots, because this node may have missed
    /// the removal of a member. The subscriptions are ended first, before any session can react and
    /// subscribe again.
    pub(super) fn mark_slots_lagging(&self, slots: &Range<u16>) {
        self.0.channels.lock().remove_slots(slots);
        for partition in &self.0.partitions {
            // The iteration order does not matter.
            partition.read().values().flatten().for_each(|queue| queue.mark_slots_lagging(slots));
        }
    }

    /// Makes the users in `slots` reconnect to another node. Their mailboxes end with `unavailable`.
    pub fn send_away_users_in(&self, slots: &Range<u16>) {
        for partition in &self.0.partitions {
            // The iteration order does not matter.
            for (user, queues) in partition.read().iter() {
                if slots.contains(&user.slot()) {
                    queues.iter().for_each(|queue| queue.end(ProblemCode::Unavailable));
                }
            }
        }
    }

    /// Ends every local session of `device`.
    pub(super) fn end_device_sessions(&self, user: &UserId, device: DeviceId) {
        if let Some(queues) = self.partition(user).read().get(user) {
            let of_device = queues.iter().filter(|queue| queue.device == device);
            of_device.for_each(|queue| queue.end(ProblemCode::SessionEnded));
        }
    }

    /// Ends every local session of `user`, whatever its credential.
    pub(super) fn end_user_sessions(&self, user: &UserId, reason: ProblemCode) {
        if let Some(queues) = self.partition(user).read().get(user) {
            queues.iter().for_each(|queue| queue.end(reason));
        }
    }

    fn partition(&self, user: &UserId) -> &Partition {
        // A crude hash is enough: locks are held briefly, and mostly for reading.
        let sum: usize = user.as_str().bytes().map(usize::from).sum();
        &self.0.partitions[sum % PARTITIONS]
    }

    fn unregister(&self, user: &UserId, session_id: u64) {
        self.0.channels.lock().remove_session(session_id);
        let mut partition = self.partition(user).write();
        let queues = partition
            .get_mut(user)
            .expect("a session is unregistered once, after it was registered");
        queues.retain(|queue| queue.session_id != session_id);
        if queues.is_empty() {
            partition.remove(user);
            self.0.user_count.fetch_sub(1, Ordering::Relaxed);
            self.record_change(user, false);
        }
        self.0.session_count.fetch_sub(1, Ordering::Relaxed);
        self.record_activity_change(user);
    }
}

/// The users who have connected or disconnected; see [`SessionRegistry::track_users`].
pub(crate) struct UserChanges(Arc<ChangedUsers>);

impl UserChanges {
    /// Removes up to `limit` users from the set and returns them. The flag of each user says
    /// whether that user is connected.
    pub(crate) fn take(&self, limit: usize) -> Vec<(UserId, bool)> {
        let mut changed = self.0.lock();
        std::iter::from_fn(|| changed.pop_first()).take(limit).collect()
    }

    /// Returns whether the changes that have not been taken yet include a user who has connected.
    pub(crate) fn has_new_user(&self) -> bool {
        self.0.lock().values().any(|is_connected| *is_connected)
    }
}

/// A session's receiving end of the fan-out. Dropping it unregisters the session.
pub struct Mailbox {
    registry: SessionRegistry,
    queue: Arc<HintQueue>,
}

impl Mailbox {
    /// Returns a function that sets whether the session is silent, which means that its client has
    /// stopped responding. A silent session receives hints but does not count for presence.
    pub fn silence_setter(&self) -> impl Fn(bool) + use<> {
        let queue = Arc::clone(&self.queue);
        let registry = self.registry.clone();
        move |is_silent| {
            queue.silent.store(is_silent, Ordering::Relaxed);
            registry.record_activity_change(&queue.user);
        }
    }

    /// Returns whether the client has been quiet for so long that it counts as offline.
    pub fn is_silent(&self) -> bool {
        self.queue.is_silent()
    }

    /// Sets whether the session is in the background, where it counts for presence but does not
    /// suppress push notifications.
    pub fn set_background(&self, is_background: bool) {
        self.queue.background.store(is_background, Ordering::Relaxed);
        self.registry.record_activity_change(&self.queue.user);
    }

    /// Subscribes to the messages and changes of a channel. After this call, and before it delivers
    /// anything from the channel, the caller must read whether the user is a member.
    pub fn subscribe(&self, channel: ConversationId) {
        self.registry.0.channels.lock().insert(channel, &self.queue);
    }

    /// Ends a subscription. Hints that are already queued stay.
    pub fn unsubscribe(&self, channel: ConversationId) {
        self.registry.0.channels.lock().remove(channel, self.queue.session_id);
    }

    /// Waits for a hint or another signal, and moves up to `limit` hints into `buffer`.
    /// Cancel-safe.
    pub async fn receive(&self, buffer: &mut Vec<Hint>, limit: usize) {
        self.queue.receive(buffer, limit).await;
    }

    /// Moves all queued hints into `buffer`.
    pub fn take_all(&self, buffer: &mut Vec<Hint>) {
        self.queue.take_all(buffer);
    }

    /// Suppresses message hints for `conversation` up to `seq`, which the session has already
    /// processed. Only the latest call is remembered.
    pub fn skip_up_to(&self, conversation: ConversationId, seq: Seq) {
        self.queue.skip_up_to(conversation, seq);
    }

    /// Suppresses the cursor updates that only change how many members have received or read a
    /// message. Use it for a session that only reports whether all members have received or read a
    /// message.
    pub fn skip_receipt_counts(&self) {
        self.queue.skip_receipt_counts();
    }

    /// Returns which hints were dropped since the last call. Call it after every
    /// [`Mailbox::receive`].
    pub fn take_lag(&self) -> Option<MailboxLag> {
        self.queue.take_lag()
    }

    /// Records that anything in `slots` may have changed without a hint.
    pub fn mark_slots_lagging(&self, slots: &Range<u16>) {
        self.queue.mark_slots_lagging(slots);
    }

    /// Returns the slots that were marked as lagging since the last call.
    pub fn take_lagging_slots(&self) -> Vec<Range<u16>> {
        self.queue.take_lagging_slots()
    }

    /// Forgets that a sign-out or a suspension has ended the session. That information may be out
    /// of date, because the sign-out or suspension may have been undone since.
    ///
    /// The caller must then read from the shard whether the session is active.
    pub fn clear_session_end(&self) {
        self.queue.clear_session_end();
    }

    /// Like [`Mailbox::clear_session_end`], but keeps every reason other than a suspension.
    pub fn clear_suspension(&self) {
        self.queue.clear_suspension();
    }

    /// Returns why the session was ended, if it was. Check it after every [`Mailbox::receive`].
    ///
    /// The reason `suspended` may be out of date, because a lagging node can learn of a suspension
    /// after it has been lifted.
    pub fn end_reason(&self) -> Option<ProblemCode> {
        self.queue.end_reason()
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        self.registry.unregister(&self.queue.user, self.queue.session_id);
    }
}

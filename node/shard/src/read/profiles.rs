//! Checks sessions, and caches the profiles of users whose shard this node does not hold. A
//! *profile* is what a node needs to know about a user to admit their requests.
//!
//! With the cache, the requests, messages and receipts of those users need no read from another
//! node.
//!
//! A profile comes from a linearizable read, and its age counts from when this node sent that read.
//! It is dropped when this node changes the user's record or receives an event about it. How long
//! it may be used depends on the purpose:
//!
//! * To accept a request's session, the profile must be at most [`SESSION_STALENESS_MAX`] old.
//! * A connection takes its user's settings and storage usage from a profile of any age. Using a
//!   profile that is older than `REFRESH_AFTER` starts a refresh. This node receives a user's
//!   events only while the user is connected, so it may have missed changes before that. It
//!   therefore reads the profile again whenever a connection opens, and when it checks a connection
//!   after events were lost.

use std::sync::Arc;
use std::time::Duration;

use chat::{AccountState, Device, DeviceId, IssuerName, UndatedTokens, UserEvent, UserId};
use lru::LruCache;
use parking_lot::Mutex;
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::history::{QUORUM_RETRY_INTERVAL, QUORUM_TIMEOUT, SESSION_STALENESS_MAX, catch_up};
use super::query::{LocalShard, Query, QueryError, QueryServer, Recency, Shards};
use crate::problems;

/// Using a profile that is at least this old starts a refresh.
const REFRESH_AFTER: Duration = Duration::from_secs(10);
/// Maximum number of cached profiles. Beyond it, the least recently used profile is dropped, and
/// read again when needed.
const PROFILES_MAX: usize = 65_536;

/// Registers this module's queries with `server`, so that this node answers them for other nodes.
pub fn register_queries(server: &QueryServer) {
    server.register::<CheckSession>();
    server.register::<ReadProfile>();
}

/// The signed-in user and the device that the session belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Identity {
    /// Who is signed in.
    pub user: UserId,
    /// On which of their devices.
    pub device: DeviceId,
}

impl Identity {
    /// Returns the identity under which the application's backend acts as `user`.
    pub fn backend(user: UserId) -> Self {
        Self { device: DeviceId::backend(&user), user }
    }

    /// Returns whether this is the application's backend, acting as the user with an API key.
    pub fn is_backend(&self) -> bool {
        self.device == DeviceId::backend(&self.user)
    }
}

/// What a node needs to know about a user to admit their requests.
#[derive(Clone, Serialize, Deserialize)]
pub struct Profile {
    /// `None` if there is no such user.
    state: Option<AccountState>,
    /// Who created the account. `None` if there is no such user.
    pub origin: Option<chat::AccountOrigin>,
    /// The name that other users see.
    pub display_name: String,
    /// The name that an external token issuer has given for the user.
    pub issuer_name: Option<IssuerName>,
    /// The time at which each undated token was first presented. A token is undated if it comes
    /// from the external issuer and does not say when it was issued.
    pub undated_tokens: UndatedTokens,
    /// The devices that have a session, without their initial cursors and key packages.
    devices: Vec<(DeviceId, Device)>,
    hide_read: bool,
    /// The user's storage usage when the profile was read, plus the size of the writes that this
    /// node has admitted since.
    used_bytes: u64,
}

impl Profile {
    /// Returns the session of `device`, if it has one.
    pub fn device(&self, device: DeviceId) -> Option<&Device> {
        self.devices.iter().find(|(id, _)| *id == device).map(|(_, session)| session)
    }

    /// Like [`Profiles::check_session`], but decides from this profile, which must be that of
    /// `user`.
    pub fn check_session(&self, user: &UserId, device: DeviceId) -> Result<(), Problem> {
        check_state(self.state, device == DeviceId::backend(user), self.device(device).is_some())
    }
}

fn check_state(
    state: Option<AccountState>,
    is_backend: bool,
    has_session: bool,
) -> Result<(), Problem> {
    let code = match state {
        Some(AccountState::Active) if is_backend || has_session => return Ok(()),
        Some(AccountState::Suspended) => ProblemCode::Suspended,
        Some(AccountState::Deleted) if is_backend => ProblemCode::UserDeleted,
        None if is_backend => ProblemCode::NoSuchUser,
        _ => ProblemCode::SessionEnded,
    };
    Err(Problem::from_code(code))
}

#[derive(Serialize, Deserialize)]
struct CheckSession {
    user: UserId,
    device: DeviceId,
}

impl Query for CheckSession {
    const NAME: &'static str = "check_session";
    type Output = ();

    fn slot(&self) -> u16 {
        self.user.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<(), QueryError> {
        let state = shard.user(&self.user)?.map(|account| account.state);
        let is_backend = self.device == DeviceId::backend(&self.user);
        let has_session = !is_backend && shard.device(&self.user, self.device)?.is_some();
        Ok(check_state(state, is_backend, has_session)?)
    }
}

#[derive(Serialize, Deserialize)]
struct ReadProfile {
    user: UserId,
}

impl Query for ReadProfile {
    const NAME: &'static str = "profile";
    type Output = Profile;

    fn slot(&self) -> u16 {
        self.user.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Profile, QueryError> {
        let account = shard.user(&self.user)?;
        let state = account.as_ref().map(|account| account.state);
        let origin = account.as_ref().map(|account| account.origin.clone());
        let fields = account.map(|it| (it.display_name, it.issuer_name, it.undated_tokens));
        let (display_name, issuer_name, undated_tokens) = fields.unwrap_or_default();
        let mut devices = shard.devices(&self.user)?;
        for (_, device) in &mut devices {
            device.start_seqs.clear();
            device.key_package.clear();
        }
        let hide_read = shard.settings(&self.user)?.hide_read;
        let used_bytes = shard.storage(&self.user)?.total();
        Ok(Profile {
            state,
            origin,
            display_name,
            issuer_name,
            undated_tokens,
            devices,
            hide_read,
            used_bytes,
        })
    }
}

/// One user's entry in the cache.
///
/// A read of the profile obtains this entry before it starts, and stores its result in it when it
/// ends. If the profile is invalidated meanwhile, the entry is dropped from the cache. The result,
/// which may be stale, then goes into the dropped entry and is never used.
#[derive(Default)]
struct Entry {
    /// The profile, and the time at which this node sent the read that returned it.
    profile: Option<(Profile, Instant)>,
    is_refreshing: bool,
}

/// The cached profiles of this node. Cheap to clone.
#[derive(Clone)]
pub struct ProfileCache(Arc<Mutex<LruCache<UserId, Arc<Mutex<Entry>>>>>);

impl Default for ProfileCache {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(LruCache::unbounded())))
    }
}

impl ProfileCache {
    /// Drops the profile of `user` if `event` may have changed it.
    pub fn on_event(&self, user: &UserId, event: &UserEvent) {
        // These events concern the conversation list, presence or push registrations. A profile
        // holds none of those.
        let leaves_profile_unchanged = matches!(
            event,
            UserEvent::AddedToList { .. }
                | UserEvent::RemovedFromList { .. }
                | UserEvent::BacklogListed { .. }
                | UserEvent::FlagsChanged(_)
                | UserEvent::PrivateChange(..)
                | UserEvent::VisibilityChanged
                | UserEvent::PushAdded { .. }
                | UserEvent::PushRemoved { .. }
        );
        if !leaves_profile_unchanged {
            self.remove(user);
        }
    }

    /// Drops the profiles of the users in `slots`, whose events may have been missed.
    pub fn remove_slots(&self, slots: &std::ops::Range<u16>) {
        let users: Vec<UserId> = self.0.lock().iter().map(|(user, _)| user.clone()).collect();
        users.iter().filter(|user| slots.contains(&user.slot())).for_each(|user| self.remove(user));
    }

    fn remove(&self, user: &UserId) {
        self.0.lock().pop(user);
    }

    fn get(&self, user: &UserId) -> Option<Arc<Mutex<Entry>>> {
        self.0.lock().get(user).cloned()
    }

    fn get_or_insert(&self, user: &UserId) -> Arc<Mutex<Entry>> {
        let mut entries = self.0.lock();
        let entry = Arc::clone(entries.get_or_insert(user.clone(), Arc::default));
        if entries.len() > PROFILES_MAX {
            entries.pop_lru();
        }
        entry
    }
}

/// Reads users' sessions and settings. It uses the cache for users whose shard this node does not
/// hold. Cheap to clone.
#[derive(Clone)]
pub struct Profiles {
    shards: Shards,
    cache: ProfileCache,
    /// If set, every shard is treated as one that this node does not hold.
    #[cfg(any(test, feature = "testing"))]
    holds_nothing: bool,
}

impl Profiles {
    /// Creates a reader that uses `cache`. The cache must receive the events of the users who are
    /// connected to this node.
    pub fn new(shards: Shards, cache: ProfileCache) -> Self {
        Self {
            shards,
            cache,
            #[cfg(any(test, feature = "testing"))]
            holds_nothing: false,
        }
    }

    /// Returns a handle that shares this cache, and behaves as if this node held no shard.
    #[cfg(any(test, feature = "testing"))]
    pub fn holding_nothing(&self) -> Self {
        Self { holds_nothing: true, ..self.clone() }
    }

    fn local_shard(&self, slot: u16) -> Option<LocalShard> {
        #[cfg(any(test, feature = "testing"))]
        if self.holds_nothing {
            return None;
        }
        self.shards.local_shard(slot)
    }

    /// Drops the profile of `user`. Must be called after this node has proposed a change to it.
    pub fn invalidate(&self, user: &UserId) {
        self.cache.remove(user);
    }

    /// Checks that the account is active and that `device` has a session. The device through which
    /// the application's backend acts as the user needs no session. This check never answers from
    /// the cache.
    ///
    /// This node's replica is trusted for only a few seconds after a read barrier. If the node were
    /// partitioned, its replica would never apply a suspension or the end of the session.
    ///
    /// # Errors
    /// `suspended`; `session_ended`; for the backend device, `no_such_user` or `user_deleted`.
    /// Another problem if the user's shard has no quorum, or on a storage error.
    pub async fn check_session(&self, user: &UserId, device: DeviceId) -> Result<(), Problem> {
        let slot = user.slot();
        let router = self.shards.router();
        if self.local_shard(slot).is_none() {
            return Box::pin(self.read(user)).await?.check_session(user, device);
        }
        // This node holds the user's shard now. Drop any profile that was cached before, so that it
        // is not used if the shard moves away again.
        self.invalidate(user);
        let query = || CheckSession { user: user.clone(), device };
        if router.is_fresh_within(slot, SESSION_STALENESS_MAX)
            && self.shards.query(query()).await.is_ok()
        {
            return Ok(());
        }
        catch_up(|| router.read_barrier(slot))
            .await
            .map_err(|error| problems::from_route(&error))?;
        self.shards.query(query()).await
    }

    /// Returns whether a session of `user` can be accepted from the cache. That requires a cached
    /// profile that is at most `SESSION_STALENESS_MAX` old, and for which `admits` returns true.
    pub fn is_admitted(&self, user: &UserId, admits: impl FnOnce(&Profile) -> bool) -> bool {
        let Some(entry) = self.cache.get(user) else { return false };
        let entry = entry.lock();
        entry.profile.as_ref().is_some_and(|(profile, asked_at)| {
            planted::bug!(ProfileNeverExpires => return admits(profile));
            asked_at.elapsed() <= SESSION_STALENESS_MAX && admits(profile)
        })
    }

    /// Returns what `read` finds in the cached profile of `user`, however old that is.
    pub fn find_cached<T>(
        &self,
        user: &UserId,
        read: impl FnOnce(&Profile) -> Option<T>,
    ) -> Option<T> {
        read(&self.cache.get(user)?.lock().profile.as_ref()?.0)
    }

    /// Returns whether `user` hides their read receipts.
    ///
    /// `over_connection` tells whether the receipt arrived over a connection of the user. The
    /// cached setting is used only in that case. If the user has no connection, this node is not
    /// notified when the setting changes, so the cached value could be stale.
    ///
    /// # Errors
    /// If the setting cannot be read.
    pub async fn hides_read(&self, user: &UserId, over_connection: bool) -> Result<bool, Problem> {
        if let Some(shard) = self.local_shard(user.slot())
            && let Ok(settings) = shard.settings(user)
        {
            return Ok(settings.hide_read);
        }
        if !over_connection {
            return Ok(Box::pin(self.read(user)).await?.hide_read);
        }
        let mut cached = self.use_cached(user, |profile| profile.hide_read);
        planted::bug!(ReadSettingNotCached => cached = None);
        match cached {
            Some(hide_read) => Ok(hide_read),
            None => Ok(Box::pin(self.shards.settings(user)).await?.hide_read),
        }
    }

    /// Adds `bytes` to the cached storage usage of `user`, if a usage is cached and it is below
    /// `limit`. Returns whether it did.
    pub fn charge(&self, user: &UserId, bytes: u64, limit: u64) -> bool {
        let charge = |profile: &mut Profile| {
            let has_space = profile.used_bytes < limit;
            if has_space {
                profile.used_bytes = profile.used_bytes.saturating_add(bytes);
            }
            has_space
        };
        self.local_shard(user.slot()).is_none() && self.use_cached(user, charge) == Some(true)
    }

    /// Applies `apply` to the cached profile of `user`, and starts a refresh if it is old or missing.
    fn use_cached<T>(&self, user: &UserId, apply: impl FnOnce(&mut Profile) -> T) -> Option<T> {
        let entry = self.cache.get_or_insert(user);
        let mut entry = entry.lock();
        let is_due = entry.profile.as_ref().is_none_or(|(_, at)| at.elapsed() >= REFRESH_AFTER);
        if is_due && !std::mem::replace(&mut entry.is_refreshing, true) {
            let profiles = self.clone();
            let user = user.clone();
            tokio::spawn(async move {
                if let Err(problem) = profiles.read(&user).await {
                    tracing::debug!(%user, detail = %problem.detail, "cannot refresh a profile");
                }
            });
        }
        entry.profile.as_mut().map(|(profile, _)| apply(profile))
    }

    /// Reads and caches the profile of `user`. Retries briefly while there seems to be no quorum.
    ///
    /// If the read fails, the cached profile is dropped: a node that cannot reach the user's shard
    /// may be missing the user's events too.
    async fn read(&self, user: &UserId) -> Result<Profile, Problem> {
        let entry = self.cache.get_or_insert(user);
        let deadline = Instant::now() + QUORUM_TIMEOUT;
        loop {
            let asked_at = Instant::now();
            let query = ReadProfile { user: user.clone() };
            let problem = match self.shards.query_with(Recency::Linearizable, query).await {
                Ok(profile) => {
                    let mut entry = entry.lock();
                    entry.is_refreshing = false;
                    if entry.profile.as_ref().is_none_or(|(_, at)| *at <= asked_at) {
                        entry.profile = Some((profile.clone(), asked_at));
                    }
                    return Ok(profile);
                }
                Err(problem) => problem,
            };
            if problem.code != ProblemCode::Unavailable || Instant::now() >= deadline {
                self.invalidate(user);
                return Err(problem);
            }
            sleep(QUORUM_RETRY_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use chat::UserCommand;

    use super::*;
    use crate::testing::FakeCluster;

    /// Returns a node that receives no events and has just checked Alice's session.
    async fn gateway() -> (Arc<FakeCluster>, Profiles, Identity) {
        let fake = FakeCluster::new();
        let alice = fake.create_user("alice", 1);
        let profiles = Profiles::new(fake.shards(), ProfileCache::default()).holding_nothing();
        profiles.check_session(&alice.user, alice.device).await.expect("alice is signed in");
        (fake, profiles, alice)
    }

    fn is_admitted(profiles: &Profiles, Identity { user, device }: &Identity) -> bool {
        profiles.is_admitted(user, |profile| profile.check_session(user, *device).is_ok())
    }

    #[tokio::test(start_paused = true)]
    async fn cached_session_expires_and_is_never_used_to_open_a_connection() {
        let (fake, profiles, alice) = gateway().await;
        fake.apply_user(&alice.user, &UserCommand::EndSession { device: alice.device });
        assert!(is_admitted(&profiles, &alice));
        sleep(SESSION_STALENESS_MAX + Duration::from_millis(1)).await;
        assert!(!is_admitted(&profiles, &alice));

        let bob = fake.create_user("bob", 2);
        profiles.check_session(&bob.user, bob.device).await.expect("bob is signed in");
        fake.apply_user(&bob.user, &UserCommand::EndSession { device: bob.device });
        let problem = profiles.check_session(&bob.user, bob.device).await.expect_err("signed out");
        assert_eq!(problem.code, ProblemCode::SessionEnded);
    }

    #[tokio::test(start_paused = true)]
    async fn profile_stays_cached_after_events_that_do_not_change_it() {
        let (_fake, profiles, alice) = gateway().await;
        let conversation = chat::ConversationId::direct(&alice.user, &crate::testing::user("bob"));
        let unread_mark = chat::PrivateChange { cleared: None, marked_unread: true };
        let pinned = chat::EntryFlags {
            conversation,
            pinned: true,
            archived: false,
            muted: false,
            mentions_only: false,
        };
        for event in [
            UserEvent::BacklogListed { conversation },
            UserEvent::FlagsChanged(pinned),
            UserEvent::PrivateChange(conversation, unread_mark),
            UserEvent::PushAdded { push: chat::PushId(1) },
            UserEvent::PushRemoved { push: chat::PushId(1) },
        ] {
            profiles.cache.on_event(&alice.user, &event);
            assert!(is_admitted(&profiles, &alice), "after {event:?}");
        }
        profiles.cache.on_event(&alice.user, &UserEvent::SettingsChanged);
        assert!(!is_admitted(&profiles, &alice));
    }

    #[tokio::test(start_paused = true)]
    async fn receipt_without_a_connection_does_not_use_the_cache() {
        let (fake, profiles, alice) = gateway().await;
        fake.apply_user(&alice.user, &UserCommand::Configure { hide_read: true });
        assert_eq!(profiles.hides_read(&alice.user, true).await, Ok(false), "it is cached");
        assert_eq!(profiles.hides_read(&alice.user, false).await, Ok(true));
    }

    #[tokio::test(start_paused = true)]
    async fn old_profile_admits_a_send_and_is_refreshed_in_the_background() {
        let (_fake, profiles, alice) = gateway().await;
        sleep(REFRESH_AFTER).await;
        assert!(profiles.charge(&alice.user, 100, 100));
        assert!(!profiles.charge(&alice.user, 100, 100), "the first charge counts");
        sleep(QUORUM_TIMEOUT).await;
        assert!(profiles.charge(&alice.user, 100, 100), "nothing was stored");
    }
}

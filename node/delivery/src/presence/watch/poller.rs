//! The task that polls presence for the watch lists. Each round verifies contacts, queries all
//! nodes and reports the changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chat::{ConversationId, Timestamp, UserId};
use futures::future::join_all;
use proto::ProblemCode;
use runtime::clock::Clock;
use serde::{Deserialize, Serialize};
use shard::read::history::batch::{Batch, KeyRead, read_keys};
use shard::read::history::contacts::ContactSearch;
use shard::read::query::{QueryServer, Recency, Shards};
use shard::state::ShardReader;
use store::StoreError;
use tokio::time::{Instant, sleep, timeout};

use super::{ContactCheck, PresenceUpdate, WatchList, WatchRegistry, WatchState};
use crate::fanout::SessionRegistry;
use crate::presence::remote::PRESENCE_GRACE;
use crate::presence::{PresenceStatus, RemotePresence};

/// Interval between rounds while any watch list exists.
const ROUND_INTERVAL: Duration = Duration::from_millis(400);
/// Minimum delay between rounds. Lists that are set during it are handled in one round.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Consecutive rounds that must miss a user before they are offline. A connection detects a dead
/// client in five seconds, so offline is reported within six.
const MISSED_ROUNDS_MAX: u32 = 2;
/// Maximum number of users in one query to a peer, which is at most about 60 KiB.
const QUERY_USERS_MAX: usize = 1024;
/// Maximum number of distinct users watched on one node, since each round queries every node for
/// all of them. Further entries are refused.
const NODE_WATCHED_MAX: usize = 16_384;
/// Maximum number of entries across all lists of one account.
pub(super) const ACCOUNT_WATCHED_MAX: usize = NODE_WATCHED_MAX / 4;
/// Maximum number of lists whose contacts are checked in one round. The others wait for a later
/// round.
const CHECKS_PER_ROUND_MAX: usize = 64;
/// Maximum number of one account's lists that are checked in one round.
pub(super) const ACCOUNT_CHECKS_PER_ROUND_MAX: usize = 2;
/// Membership rows that a round reads for one list; a longer check continues in the next round.
pub(super) const ROWS_PER_ROUND: usize = 2048;
/// Maximum number of direct-conversation slots to catch up on before a non-contact is refused.
const CATCH_UP_SLOTS_MAX: usize = 64;
/// Timeout for catching up on those slots.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(800);
/// Timeout for reading the last-seen times of one shard, which delays the whole round.
const LAST_SEEN_TIMEOUT: Duration = Duration::from_millis(800);

/// Answers this module's queries for other nodes.
pub fn register_queries(server: &QueryServer) {
    server.register::<Batch<ReadLastSeen>>();
}

/// Reads when a user was last seen, if ever.
#[derive(Clone, Serialize, Deserialize)]
struct ReadLastSeen {}

impl KeyRead for ReadLastSeen {
    const NAME: &'static str = "presence_last_seen";
    const KEYS_PER_YIELD: usize = 64;
    const KEYS_PER_QUERY: usize = 256;
    type Key = UserId;
    type Value = Option<Timestamp>;

    fn slot(&self, user: &UserId) -> u16 {
        user.slot()
    }

    fn read(&self, replica: &ShardReader, user: &UserId) -> Result<Option<Timestamp>, StoreError> {
        Ok(replica.user(user)?.map(|account| account.last_seen).filter(|at| *at > Timestamp(0)))
    }
}

/// A peer's last response: the watched users that are connected to it.
struct PeerResponse {
    at: Instant,
    online: BTreeSet<UserId>,
}

/// The presence of a watched user, and how many consecutive rounds have missed them.
struct UserState {
    status: PresenceStatus,
    missed_rounds: u32,
}

/// The per-node task that polls the presence of watched users.
pub struct PresencePoller {
    /// The watch lists to serve.
    pub watches: WatchRegistry,
    /// The client sessions on this node.
    pub session_registry: SessionRegistry,
    /// Queries the other nodes.
    pub remote: Arc<dyn RemotePresence>,
    /// Reads contacts and last-seen times.
    pub shards: Shards,
    /// Wall time.
    pub clock: Arc<dyn Clock>,
}

/// The state that the poller keeps between rounds.
#[derive(Default)]
pub(super) struct PollerState {
    peer_responses: BTreeMap<u64, PeerResponse>,
    user_states: BTreeMap<UserId, UserState>,
}

impl PresencePoller {
    /// Runs rounds. Never returns.
    pub async fn run(self) {
        let mut state = PollerState::default();
        loop {
            if self.watches.is_empty() {
                state = PollerState::default();
                self.watches.0.wake.notified().await;
            } else {
                // Wake early when a list is set, to respond without delay.
                let _ = timeout(ROUND_INTERVAL, self.watches.0.wake.notified()).await;
            }
            sleep(ROUND_INTERVAL_MIN).await;
            self.run_round(&mut state).await;
        }
    }

    pub(super) async fn run_round(&self, state: &mut PollerState) {
        let watches = self.watches.snapshot();
        self.invalidate_contacts(&watches);
        self.retry_refused(&watches);
        let checks = lists_to_check(&watches).into_iter().map(|watch| self.verify_contacts(watch));
        join_all(Vec::from_iter(checks)).await;
        let users = collect_watched_users(&watches);
        self.query_peers(state, &users).await;
        self.update_user_states(state, &users).await;
        // A right may have ended while the peers were queried.
        self.invalidate_contacts(&self.watches.snapshot());
        for watch in &watches {
            report_changes(watch, state);
        }
    }

    /// Marks contacts as unverified again if they or their watcher may have lost a contact.
    fn invalidate_contacts(&self, watches: &[Arc<WatchState>]) {
        let removed = std::mem::take(&mut *self.watches.0.lost.lock());
        if !removed.all && removed.users.is_empty() {
            return;
        }
        for watch in watches {
            let all = removed.all || removed.users.contains(&watch.owner);
            let WatchList { contacts, unverified, .. } = &mut *watch.list.lock();
            unverified
                .extend(contacts.extract_if(.., |user, _| all || removed.users.contains(user)));
        }
    }

    /// Checks refused users again if they or their watcher may have gained a contact.
    fn retry_refused(&self, watches: &[Arc<WatchState>]) {
        let gained = std::mem::take(&mut *self.watches.0.gained.lock());
        if !gained.all && gained.users.is_empty() {
            return;
        }
        for watch in watches {
            let all = gained.all || gained.users.contains(&watch.owner);
            let is_affected = |user: &UserId| all || gained.users.contains(user);
            let WatchList { refused, unverified, non_contact_since, check, .. } =
                &mut *watch.list.lock();
            unverified.extend(
                refused.iter().filter(|user| is_affected(user)).map(|user| (user.clone(), None)),
            );
            // A check in progress may have missed the change, so its result must not be final.
            non_contact_since.retain(|user, _| check.is_none() || !is_affected(user));
        }
    }

    /// Advances the check of which users on a watch list are contacts. Those who depend on a shard
    /// that cannot be read stay unverified, and a later round checks them again.
    async fn verify_contacts(&self, watch: &WatchState) {
        let (version, check) = {
            let mut list = watch.list.lock();
            list.ticket = self.watches.0.next_number.fetch_add(1, Ordering::Relaxed);
            (list.version, list.check.take())
        };
        let mut check = match check {
            Some(check) => check,
            None => self.start_check(watch).await,
        };
        let found = match check.search.advance(&self.shards, &watch.owner, ROWS_PER_ROUND).await {
            Ok(found) => found,
            Err(problem) => {
                return tracing::debug!(detail = %problem.detail, "cannot check the contacts on a watch list");
            }
        };
        let mut list = watch.list.lock();
        if list.version != version {
            return;
        }
        for user in found {
            if let Some(reported) = list.unverified.remove(&user) {
                list.non_contact_since.remove(&user);
                list.refused.remove(&user);
                list.contacts.insert(user, reported);
            }
        }
        let Some(non_contacts) = check.search.non_contacts() else {
            list.check = Some(check);
            return;
        };
        for user in non_contacts {
            if list.reject_non_contact(user, &check) && list.refused.insert(user.clone()) {
                watch.push_update(user, PresenceUpdate::Refused(ProblemCode::NotAllowed));
            }
        }
    }

    /// Starts a contact check. It runs read barriers only if it may refuse a user.
    async fn start_check(&self, watch: &WatchState) -> ContactCheck {
        let started_at = Instant::now();
        let (candidates, past_grace): (BTreeSet<UserId>, Vec<UserId>) = {
            let list = watch.list.lock();
            let past_grace =
                list.unverified.keys().filter(|user| list.is_grace_over(user, started_at));
            (list.unverified.keys().cloned().collect(), past_grace.cloned().collect())
        };
        let is_fresh = !past_grace.is_empty() && self.catch_up(&watch.owner, &past_grace).await;
        ContactCheck { search: ContactSearch::new(candidates), started_at, is_fresh }
    }

    /// Catches up on the slots whose writes could make `non_contacts` contacts of `owner`. Returns
    /// whether that succeeded in time.
    async fn catch_up(&self, owner: &UserId, non_contacts: &[UserId]) -> bool {
        let direct = non_contacts.iter().map(|user| ConversationId::direct(owner, user).slot());
        let slots: BTreeSet<u16> = direct.take(CATCH_UP_SLOTS_MAX).chain([owner.slot()]).collect();
        let reads = slots.into_iter().map(|slot| self.shards.router().read_barrier(slot));
        matches!(timeout(CATCH_UP_TIMEOUT, join_all(reads)).await, Ok(reads) if reads.iter().all(Result::is_ok))
    }

    /// Queries the other nodes for `users`, stores the complete responses and drops expired ones.
    async fn query_peers(&self, state: &mut PollerState, users: &BTreeSet<UserId>) {
        let now = Instant::now();
        let mut responses: BTreeMap<u64, Option<BTreeSet<UserId>>> = BTreeMap::new();
        let users: Vec<UserId> = users.iter().cloned().collect();
        for batch in users.chunks(QUERY_USERS_MAX) {
            let batch: Arc<[UserId]> = batch.into();
            for (node, flags) in self.remote.online_by_node(Arc::clone(&batch)).await {
                let response = responses.entry(node).or_insert_with(|| Some(BTreeSet::new()));
                let online = flags.map(|flags| {
                    let online_pairs = batch.iter().zip(flags).filter(|(_, online)| *online);
                    online_pairs.map(|(user, _)| user.clone()).collect::<Vec<_>>()
                });
                match (response.as_mut(), online) {
                    (Some(response), Some(online)) => response.extend(online),
                    _ => *response = None,
                }
            }
        }
        state.peer_responses.retain(|node, response| {
            responses.contains_key(node) && now.duration_since(response.at) <= PRESENCE_GRACE
        });
        for (node, response) in responses {
            if let Some(online) = response {
                state.peer_responses.insert(node, PeerResponse { at: now, online });
            }
        }
    }

    async fn update_user_states(&self, poller_state: &mut PollerState, users: &BTreeSet<UserId>) {
        let PollerState { peer_responses, user_states } = poller_state;
        let now = self.clock.now();
        user_states.retain(|user, _| users.contains(user));
        let mut newly_offline = Vec::new();
        for user in users {
            let online = self.session_registry.is_online(user)
                || peer_responses.values().any(|response| response.online.contains(user));
            match user_states.get_mut(user) {
                _ if online => {
                    let status = PresenceStatus { online, last_seen: Some(now) };
                    user_states.insert(user.clone(), UserState { status, missed_rounds: 0 });
                }
                Some(user_state)
                    if user_state.status.online
                        && user_state.missed_rounds + 1 < MISSED_ROUNDS_MAX =>
                {
                    user_state.missed_rounds += 1;
                }
                Some(user_state) if !user_state.status.online => {}
                // The last round that found the user online is a lower bound of the stored time.
                Some(user_state) => {
                    user_state.status.online = false;
                    newly_offline.push(user.clone());
                }
                None => newly_offline.push(user.clone()),
            }
        }
        // A user without a state whose shard cannot be read is tried again in the next round.
        let by_shard = self.shards.router().group_by_shard(newly_offline, UserId::slot);
        let reads = Vec::from_iter(by_shard.into_iter().map(|users| self.read_last_seen(users)));
        for (user, stored) in join_all(reads).await.into_iter().flatten() {
            let last = user_states.get(&user).and_then(|user_state| user_state.status.last_seen);
            let status = PresenceStatus { online: false, last_seen: last.max(stored) };
            user_states.insert(user, UserState { status, missed_rounds: 0 });
        }
    }

    /// Returns the last-seen times of `users`, or nothing if their shard cannot be read in time.
    async fn read_last_seen(&self, users: Vec<UserId>) -> Vec<(UserId, Option<Timestamp>)> {
        let read = read_keys(&self.shards, Recency::Monotonic, &ReadLastSeen {}, &users);
        let times = timeout(LAST_SEEN_TIMEOUT, read).await.ok().and_then(Result::ok);
        users.into_iter().zip(times.unwrap_or_default()).collect()
    }
}

/// Selects the lists to check in this round: those that have waited longest, with a limit per
/// account.
fn lists_to_check(watches: &[Arc<WatchState>]) -> Vec<&WatchState> {
    let mut waiting: Vec<(u64, &WatchState)> = Vec::new();
    for watch in watches {
        let list = watch.list.lock();
        if !list.unverified.is_empty() {
            waiting.push((list.ticket, watch.as_ref()));
        }
    }
    waiting.sort_unstable_by_key(|(ticket, _)| *ticket);
    let mut per_account: BTreeMap<UserId, usize> = BTreeMap::new();
    let within_share = waiting.into_iter().map(|(_, watch)| watch).filter(|watch| {
        let count = per_account.entry(watch.owner.clone()).or_default();
        *count += 1;
        *count <= ACCOUNT_CHECKS_PER_ROUND_MAX
    });
    within_share.take(CHECKS_PER_ROUND_MAX).collect()
}

/// Returns all watched users, up to the per-node and per-account limits. Entries beyond them are
/// removed and refused.
fn collect_watched_users(watches: &[Arc<WatchState>]) -> BTreeSet<UserId> {
    let mut users = BTreeSet::new();
    let mut per_account: BTreeMap<&UserId, usize> = BTreeMap::new();
    for watch in watches {
        let entries = per_account.entry(&watch.owner).or_default();
        watch.list.lock().contacts.retain(|user, _| {
            let refusal = if *entries >= ACCOUNT_WATCHED_MAX {
                ProblemCode::RateLimited
            } else if users.len() >= NODE_WATCHED_MAX && !users.contains(user) {
                ProblemCode::Overloaded
            } else {
                *entries += 1;
                users.insert(user.clone());
                return true;
            };
            watch.push_update(user, PresenceUpdate::Refused(refusal));
            false
        });
    }
    users
}

/// Queues an update for each contact whose online state differs from the one last reported.
fn report_changes(watch: &WatchState, poller_state: &PollerState) {
    let mut list = watch.list.lock();
    for (user, reported) in &mut list.contacts {
        let Some(state) = poller_state.user_states.get(user) else { continue };
        if *reported != Some(state.status.online) {
            *reported = Some(state.status.online);
            watch.push_update(user, PresenceUpdate::Status(state.status));
        }
    }
}

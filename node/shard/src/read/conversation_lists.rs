//! Capacity checks, updates and scans of users' conversation lists.
//!
//! A list is updated only after the conversation was created, and a rejection at that point is
//! never reported, so the user would be a member without knowing it. Capacity is therefore checked
//! beforehand. Other users can fill a list only up to a lower limit. The reserve absorbs
//! conversations created concurrently on other nodes, and ensures that others cannot keep a user
//! from starting a conversation. Messages in existing conversations skip these checks.
//!
//! A request that creates a conversation or adds members waits until the lists are updated. The
//! conversation's shard makes the same idempotent updates through its outbox, in case this node
//! fails.

mod listing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chat::limits::CONVERSATIONS_MAX;
use chat::{
    ChangeNumber, ConversationId, Device, GroupId, ListTarget, Seq, Timestamp, UserCommand, UserId,
};
use futures::future::join_all;
use lru::LruCache;
use parking_lot::Mutex;
use proto::{Problem, ProblemCode};
use runtime::clock::Clock;
use runtime::cost::paced_timeout;
use runtime::pool::AccountLocks;
use serde::{Deserialize, Serialize};
use store::StoreError;
use tokio::time::Instant;

pub use listing::{
    ConversationSummary, LastMessage, ListEntry, SortKey, UnreadTotal, unread_total,
};

use super::history;
use super::history::batch::{Batch, KeyRead, read_available, read_keys};
use super::query::{QueryServer, Recency, Shards};
use crate::state::ShardReader;
use listing::ReadUserList;

/// Entries reserved for the list's own user, and for conversations created on other nodes that this
/// one has not seen yet.
const RESERVED_ENTRIES: usize = 1_000;
/// Once a list has gained this many groups within a day, others cannot add its user to more. No
/// legitimate user joins as many, and an attacker needs days to fill a list, during which the user
/// can notice.
const NEW_GROUPS_PER_DAY_MAX: usize = 2_500;
/// One day in the unit of [`Timestamp`].
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// How long a list's size is cached. Scanning a long list takes milliseconds, and any user can
/// trigger a scan.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// Most cached sizes, at about 100 bytes each.
const CACHE_ENTRIES_MAX: usize = 16_384;
/// How long a response waits for list updates: enough for a commit on a busy disk, without stalling
/// the client on a shard that has no leader.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a sign-in waits for any replica of the shards whose read barriers have failed.
const STALE_START_TIMEOUT: Duration = Duration::from_millis(500);
/// Lists that are updated concurrently.
const UPDATE_CONCURRENCY: usize = 64;
/// Most direct conversations in other nodes' shards that are remembered to exist, at about 60 bytes
/// each.
const KNOWN_DIRECT_MAX: usize = 131_072;

const _: () = assert!(
    NEW_GROUPS_PER_DAY_MAX * 3 < CONVERSATIONS_MAX - RESERVED_ENTRIES,
    "groups alone must not fill a list within three days"
);

/// Why a conversation is being added to a user's list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AddReason {
    /// The user starts the conversation.
    OwnAction,
    /// Another user sends a first direct message.
    DirectMessage,
    /// Another user adds the user to a group.
    AddedToGroup,
}

/// The size of a conversation list.
#[derive(Debug, Clone, Copy)]
struct ListSize {
    conversations: usize,
    /// Groups added within the last day.
    new_groups: usize,
    counted_at: Instant,
}

impl ListSize {
    /// If the list cannot take another entry for `reason`, returns the limit that was reached and
    /// what it counts.
    fn reached_limit(self, reason: AddReason) -> Option<(usize, &'static str)> {
        let limit = match reason {
            AddReason::OwnAction => CONVERSATIONS_MAX,
            AddReason::DirectMessage | AddReason::AddedToGroup => {
                CONVERSATIONS_MAX - RESERVED_ENTRIES
            }
        };
        if self.conversations >= limit {
            return Some((limit, "conversations"));
        }
        let is_full =
            reason == AddReason::AddedToGroup && self.new_groups >= NEW_GROUPS_PER_DAY_MAX;
        is_full.then_some((NEW_GROUPS_PER_DAY_MAX, "new groups per day"))
    }
}

/// Cache of recently counted list sizes, including the additions admitted since.
struct ListSizeCache(Mutex<LruCache<UserId, ListSize>>);

impl Default for ListSizeCache {
    fn default() -> Self {
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl ListSizeCache {
    fn get(&self, now: Instant, user: &UserId) -> Option<ListSize> {
        let size = self.0.lock().get(user).copied();
        size.filter(|size| now < size.counted_at + CACHE_TTL)
    }

    fn insert(&self, user: &UserId, size: ListSize) {
        let mut cache = self.0.lock();
        cache.put(user.clone(), size);
        if cache.len() > CACHE_ENTRIES_MAX {
            cache.pop_lru();
        }
    }
}

/// Answers the queries of this module for other nodes.
pub fn register_queries(server: &QueryServer) {
    server.register::<Batch<ReadIsMember>>();
    server.register::<Batch<CountList>>();
    server.register::<Batch<ReadInitialCursor>>();
    listing::register_queries(server);
}

/// Checks, updates and scans the conversation lists of users.
pub struct ConversationLists {
    shards: Shards,
    clock: Arc<dyn Clock>,
    list_sizes: ListSizeCache,
    /// Direct conversations in shards that this node does not hold. One that was deleted since
    /// refuses messages itself.
    known_direct: Mutex<LruCache<ConversationId, ()>>,
    /// Held while a request reads whole conversation lists, so that one account occupies one task
    /// with such work however many requests it sends.
    pub scan_locks: AccountLocks,
}

impl ConversationLists {
    /// Creates the service for all users.
    pub fn new(shards: Shards, clock: Arc<dyn Clock>) -> Self {
        Self {
            shards,
            clock,
            list_sizes: ListSizeCache::default(),
            known_direct: Mutex::new(LruCache::unbounded()),
            scan_locks: AccountLocks::default(),
        }
    }

    /// Returns whether the direct conversation `id` of `user` exists, in a monotonic read. Another
    /// node is asked only until the answer is `true`.
    ///
    /// # Errors
    /// If the conversation's shard is unavailable.
    pub async fn direct_exists(&self, id: ConversationId, user: &UserId) -> Result<bool, Problem> {
        if let Some(shard) = self.shards.local_shard(id.slot())
            && let Ok(member) = shard.member(id, user)
        {
            return Ok(member.is_some());
        }
        if self.known_direct.lock().get(&id).is_some() {
            return Ok(true);
        }
        let exists = Box::pin(self.shards.member(id, user)).await?.is_some();
        if exists {
            self.remember_direct(id);
        }
        Ok(exists)
    }

    /// Returns whether a monotonic read finds conversation `id` deleted.
    pub async fn is_deleted(&self, id: ConversationId) -> bool {
        matches!(Box::pin(self.shards.head(id)).await, Ok(Some(head)) if head.deleted)
    }

    /// Records that the direct conversation `id` exists.
    pub fn remember_direct(&self, id: ConversationId) {
        if self.shards.local_shard(id.slot()).is_some() {
            return;
        }
        let mut known = self.known_direct.lock();
        known.put(id, ());
        if known.len() > KNOWN_DIRECT_MAX {
            known.pop_lru();
        }
    }

    /// Checks that `sender` may write to `receiver` in their direct conversation `id`. If the
    /// conversation is new, the receiver must exist and both lists must have capacity.
    ///
    /// # Errors
    /// `no_such_user`, `user_deleted`, `too_many_conversations`, or an error that prevented the check.
    pub async fn check_direct_conversation(
        &self,
        id: ConversationId,
        sender: &UserId,
        receiver: &UserId,
    ) -> Result<(), Problem> {
        // If the conversation exists, so do its users.
        if self.direct_exists(id, sender).await? {
            return Ok(());
        }
        let account = history::find_account(&self.shards, receiver).await?;
        let account = account.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchUser))?;
        if account.state == chat::AccountState::Deleted {
            // The conversation may exist after all, and only it can recognise a retry.
            return match self.is_member_now(id, sender, sender).await? {
                true => Ok(()),
                false => Err(Problem::from_code(ProblemCode::UserDeleted)),
            };
        }
        let mut users = vec![sender.clone()];
        if receiver != sender {
            users.push(receiver.clone());
        }
        self.check_capacity(id, sender, &users, AddReason::DirectMessage).await
    }

    /// Checks that group `id` fits on the lists of `members` and of `by`, who creates the group or
    /// adds them.
    ///
    /// # Errors
    /// `too_many_conversations`, or an error that prevented the check.
    pub async fn check_group_list_capacity(
        &self,
        id: ConversationId,
        by: &UserId,
        members: &BTreeSet<UserId>,
    ) -> Result<(), Problem> {
        let mut users = vec![by.clone()];
        users.extend(members.iter().filter(|member| *member != by).cloned());
        let _scan = self.scan_locks.lock(by).await;
        let are_members = self.are_members(Recency::Monotonic, id, by, &users).await?;
        let users = users.into_iter().zip(are_members);
        let added: Vec<UserId> =
            users.filter_map(|(user, is_member)| (!is_member).then_some(user)).collect();
        self.check_capacity(id, by, &added, AddReason::AddedToGroup).await
    }

    /// Returns whether each of `users` is a member of `id`. A membership that `viewer` [may not
    /// see](history::may_see_membership) counts as none.
    ///
    /// # Errors
    /// If the conversation's shard is unavailable.
    pub async fn are_members(
        &self,
        recency: Recency,
        id: ConversationId,
        viewer: &UserId,
        users: &[UserId],
    ) -> Result<Vec<bool>, Problem> {
        let read = ReadIsMember { id, viewer: viewer.clone() };
        read_keys(&self.shards, recency, &read, users).await
    }

    /// Adds a group to the lists of `members`.
    pub async fn add_group_to_lists(&self, group: &GroupId, members: &BTreeSet<UserId>) {
        let entry = |member: &UserId| (member.clone(), ListTarget::Group(group.clone()));
        let entries: Vec<_> = members.iter().map(entry).collect();
        self.add_to_lists(ConversationId::group(group), &entries).await;
    }

    /// Adds conversation `id` to the list of each user in `entries`. Updates that fail or time out
    /// are left to the shard's outbox.
    pub async fn add_to_lists(&self, id: ConversationId, entries: &[(UserId, ListTarget)]) {
        let all = async {
            for batch in entries.chunks(UPDATE_CONCURRENCY) {
                let proposals = batch.iter().map(|(user, to)| {
                    // The conversation's shard supplies the real change number through its outbox.
                    let joined = ChangeNumber(0);
                    let add = UserCommand::AddToList { conversation: id, to: to.clone(), joined };
                    self.shards.router().submit(user.slot(), proto::encode_user_command(user, &add))
                });
                join_all(proposals).await;
            }
        };
        if paced_timeout(UPDATE_TIMEOUT, all).await.is_err() {
            tracing::debug!(conversation = %id, "responding before all conversation lists were updated");
        }
    }

    /// Returns the initial cursor of a new device in each of the user's conversations.
    ///
    /// Normally this is the last acknowledged message. If the user has no other session, no other
    /// device will receive the pending messages, so the new one starts after the last message that
    /// an earlier device received.
    ///
    /// In a shard without a leader the position is what a replica has applied, so the device may
    /// receive a few earlier messages. If no replica answers, the position is left to the device's
    /// connections: see [`history::DeviceStart`].
    pub async fn initial_cursors(
        &self,
        user: &UserId,
    ) -> Result<BTreeMap<ConversationId, Seq>, Problem> {
        let list = self.shards.query(ReadUserList { user: user.clone() }).await?;
        let ids: Vec<ConversationId> = list.entries.iter().map(|entry| entry.id).collect();
        let is_only_device = !list.has_session;
        let read = ReadInitialCursor { user: user.clone(), is_only_device };
        let _scan = self.scan_locks.lock(user).await;
        let found = read_available(&self.shards, Recency::Linearizable, &read, &ids).await?;
        let deferred =
            if is_only_device { Device::START_AT_UNDELIVERED } else { Device::START_AT_SIGN_IN };
        let mut starts = BTreeMap::new();
        let mut unread = Vec::new();
        for (id, start) in ids.into_iter().zip(found) {
            starts.insert(id, start.unwrap_or(deferred));
            unread.extend(start.is_none().then_some(id));
        }
        let stale = read_available(&self.shards, Recency::Monotonic, &read, &unread);
        let stale =
            paced_timeout(STALE_START_TIMEOUT, stale).await.unwrap_or_else(|_| Ok(Vec::new()))?;
        starts.extend(unread.into_iter().zip(stale).filter_map(|(id, start)| Some((id, start?))));
        Ok(starts)
    }

    /// Checks that `id` fits on the lists of `users`, and counts it there. `reason` applies to all of
    /// them but `by`.
    async fn check_capacity(
        &self,
        id: ConversationId,
        by: &UserId,
        users: &[UserId],
        reason: AddReason,
    ) -> Result<(), Problem> {
        for (user, size) in self.sizes_of(users).await? {
            // Another request may have been admitted meanwhile.
            let mut size = self.list_sizes.get(Instant::now(), &user).unwrap_or(size);
            let reached =
                size.reached_limit(if user == *by { AddReason::OwnAction } else { reason });
            size.conversations += usize::from(reached.is_none());
            self.list_sizes.insert(&user, size);
            let Some((limit, what)) = reached else { continue };
            // The conversation may have been created through another node. A client that retries a
            // stored request must not receive a rejection.
            if !self.is_member_now(id, by, &user).await? {
                let detail = format!("{user} has reached the limit of {limit} {what}");
                let problem = Problem::new(ProblemCode::TooManyConversations, detail);
                return Err(problem.with_expected(limit as u64));
            }
        }
        Ok(())
    }

    /// Returns the size of the list of each of `users`, from the cache or from their shards.
    async fn sizes_of(&self, users: &[UserId]) -> Result<Vec<(UserId, ListSize)>, Problem> {
        let now = Instant::now();
        let mut sizes = Vec::new();
        let mut uncached = Vec::new();
        for user in users {
            match self.list_sizes.get(now, user) {
                Some(size) => sizes.push((user.clone(), size)),
                None => uncached.push(user.clone()),
            }
        }
        let read = CountList { since: Timestamp(self.clock.now().0.saturating_sub(DAY_MS)) };
        let counts = read_keys(&self.shards, Recency::Monotonic, &read, &uncached).await?;
        let counted_at = Instant::now();
        for (user, ListCounts { conversations, new_groups }) in uncached.into_iter().zip(counts) {
            sizes.push((user, ListSize { conversations, new_groups, counted_at }));
        }
        Ok(sizes)
    }

    /// Like [`Self::are_members`], for one user in a linearizable read.
    async fn is_member_now(
        &self,
        id: ConversationId,
        viewer: &UserId,
        user: &UserId,
    ) -> Result<bool, Problem> {
        let users = std::slice::from_ref(user);
        Ok(self.are_members(Recency::Linearizable, id, viewer, users).await?.contains(&true))
    }
}

/// Reads whether a user is a member of conversation `id`, as far as `viewer` may know.
#[derive(Clone, Serialize, Deserialize)]
struct ReadIsMember {
    id: ConversationId,
    viewer: UserId,
}

impl KeyRead for ReadIsMember {
    const NAME: &'static str = "list_memberships";
    const KEYS_PER_YIELD: usize = 64;
    const KEYS_PER_QUERY: usize = 1024;
    type Key = UserId;
    type Value = bool;

    fn slot(&self, _user: &UserId) -> u16 {
        self.id.slot()
    }

    fn read(&self, replica: &ShardReader, user: &UserId) -> Result<bool, StoreError> {
        Ok(replica.member(self.id, user)?.is_some()
            && history::may_see_membership(replica, self.id, &self.viewer, user)?)
    }
}

/// Counts the entries of a user's list, and the groups among them that were added after `since`.
#[derive(Clone, Serialize, Deserialize)]
struct CountList {
    since: Timestamp,
}

/// The answer to [`CountList`].
#[derive(Serialize, Deserialize)]
struct ListCounts {
    conversations: usize,
    new_groups: usize,
}

impl KeyRead for CountList {
    const NAME: &'static str = "list_sizes";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 2;
    const KEYS_PER_QUERY: usize = 16;
    type Key = UserId;
    type Value = ListCounts;

    fn slot(&self, user: &UserId) -> u16 {
        user.slot()
    }

    fn read(&self, replica: &ShardReader, user: &UserId) -> Result<ListCounts, StoreError> {
        let entries = replica.list_entries(user)?;
        let groups = entries.iter().filter(|(_, entry)| matches!(entry.to, ListTarget::Group(_)));
        Ok(ListCounts {
            conversations: entries.len(),
            new_groups: groups.filter(|(_, entry)| entry.at > self.since).count(),
        })
    }
}

/// Reads where a new device of `user` starts in a conversation.
#[derive(Clone, Serialize, Deserialize)]
struct ReadInitialCursor {
    user: UserId,
    is_only_device: bool,
}

impl KeyRead for ReadInitialCursor {
    const NAME: &'static str = "initial_cursors";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 4;
    const KEYS_PER_QUERY: usize = 128;
    type Key = ConversationId;
    type Value = Seq;

    fn slot(&self, id: &ConversationId) -> u16 {
        id.slot()
    }

    fn read(&self, replica: &ShardReader, id: &ConversationId) -> Result<Seq, StoreError> {
        match self.is_only_device {
            true => history::delivered_up_to(replica, *id, &self.user),
            false => Ok(replica.head(*id)?.map_or(Seq(0), |head| head.last_seq)),
        }
    }
}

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

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chat::limits::CONVERSATIONS_MAX;
use chat::{
    ChangeNumber, ConversationId, GroupId, LinkTarget, Seq, Timestamp, UserCommand, UserId,
};
use futures::future::{join_all, try_join_all};
use lru::LruCache;
use parking_lot::Mutex;
use proto::{Problem, ProblemCode};
use tokio::time::{Instant, timeout};

use super::history::{self, Consistency, HistoryReader, Replica};
use super::problems;
use super::router::Router;
use crate::runtime::clock::Clock;
use crate::runtime::pool::{AccountLocks, yield_periodically};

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
/// Lists that are updated concurrently.
const UPDATE_CONCURRENCY: usize = 64;
/// Slots linearized concurrently when a new device signs in: enough to be fast, few enough not to
/// delay messages.
const LINEARIZE_CONCURRENCY: usize = 64;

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

/// Checks, updates and scans the conversation lists of users.
pub(crate) struct ConversationLists {
    router: Router,
    replica: Arc<dyn Replica>,
    history: HistoryReader,
    clock: Arc<dyn Clock>,
    list_sizes: ListSizeCache,
    /// Held while a request reads whole conversation lists, so that one account occupies one task
    /// with such work however many requests it sends.
    pub(crate) scan_locks: AccountLocks,
}

impl ConversationLists {
    pub(crate) fn new(router: Router, replica: Arc<dyn Replica>, clock: Arc<dyn Clock>) -> Self {
        Self {
            history: HistoryReader::new(Arc::clone(&replica), router.clone()),
            router,
            replica,
            clock,
            list_sizes: ListSizeCache::default(),
            scan_locks: AccountLocks::default(),
        }
    }

    /// Checks that `sender` may write to `receiver` in their direct conversation `id`. If the
    /// conversation is new, the receiver must exist and both lists must have capacity.
    ///
    /// # Errors
    /// `no_such_user`, `user_deleted`, `too_many_conversations`, or an error that prevented the check.
    pub(crate) async fn check_direct_conversation(
        &self,
        id: ConversationId,
        sender: &UserId,
        receiver: &UserId,
    ) -> Result<(), Problem> {
        // If the conversation exists, so do its users.
        if self.history.is_member(sender, id)? {
            return Ok(());
        }
        let account = history::find_account(&*self.replica, &self.router, receiver).await?;
        let account = account.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchUser))?;
        if account.state == chat::AccountState::Deleted {
            // The conversation may exist after all, and only it can recognise a retry.
            self.history.catch_up(id, Consistency::Linearizable).await?;
            return match self.history.is_member(sender, id)? {
                true => Ok(()),
                false => Err(Problem::from_code(ProblemCode::UserDeleted)),
            };
        }
        self.check_list_capacity(id, (sender, AddReason::OwnAction)).await?;
        if receiver != sender {
            self.check_list_capacity(id, (receiver, AddReason::DirectMessage)).await?;
        }
        Ok(())
    }

    /// Checks that group `id` fits on the lists of `members` and of `by`, who creates the group or
    /// adds them.
    ///
    /// # Errors
    /// `too_many_conversations`, or an error that prevented the check.
    pub(crate) async fn check_group_list_capacity(
        &self,
        id: ConversationId,
        by: &UserId,
        members: &BTreeSet<UserId>,
    ) -> Result<(), Problem> {
        self.check_list_capacity(id, (by, AddReason::OwnAction)).await?;
        for member in members {
            let _scan = self.scan_locks.lock(by).await;
            if member != by {
                self.check_list_capacity(id, (member, AddReason::AddedToGroup)).await?;
            }
            // Yield, because there may be a thousand long lists to scan.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Adds a group to the lists of `members`.
    pub(crate) async fn add_group_to_lists(&self, group: &GroupId, members: &BTreeSet<UserId>) {
        let entry = |member: &UserId| (member.clone(), LinkTarget::Group(group.clone()));
        let entries: Vec<_> = members.iter().map(entry).collect();
        self.add_to_lists(ConversationId::group(group), &entries).await;
    }

    /// Adds conversation `id` to the list of each user in `entries`. Updates that fail or time out
    /// are left to the shard's outbox.
    pub(crate) async fn add_to_lists(&self, id: ConversationId, entries: &[(UserId, LinkTarget)]) {
        let all = async {
            for batch in entries.chunks(UPDATE_CONCURRENCY) {
                let proposals = batch.iter().map(|(user, to)| {
                    // The conversation's shard supplies the real change number through its outbox.
                    let joined = ChangeNumber(0);
                    let link = UserCommand::Link { conversation: id, to: to.clone(), joined };
                    self.router.submit(user.slot(), proto::encode_user_command(user, &link))
                });
                join_all(proposals).await;
            }
        };
        if timeout(UPDATE_TIMEOUT, all).await.is_err() {
            tracing::debug!(conversation = %id, "responding before all conversation lists were updated");
        }
    }

    /// Returns the initial cursor of a new device in each of the user's conversations.
    ///
    /// Normally this is the last acknowledged message. If the user has no other session, no other
    /// device will receive the pending messages, so the new one starts after the last message that
    /// an earlier device received.
    pub(crate) async fn initial_cursors(
        &self,
        user: &UserId,
    ) -> Result<BTreeMap<ConversationId, Seq>, Problem> {
        let store_error = |error| problems::from_store(&error);
        let is_only_device = self.replica.devices(user).map_err(store_error)?.is_empty();
        let links = self.replica.links(user).map_err(store_error)?;
        let slots: BTreeSet<u16> = links.iter().map(|(id, _)| id.slot()).collect();
        let slots: Vec<u16> = slots.into_iter().collect();
        for batch in slots.chunks(LINEARIZE_CONCURRENCY) {
            let reads = batch.iter().map(|slot| self.router.linearize(*slot));
            try_join_all(reads).await.map_err(|error| problems::from_route(&error))?;
        }
        let mut starts = BTreeMap::new();
        let _scan = self.scan_locks.lock(user).await;
        for (count, (id, _)) in links.into_iter().enumerate() {
            yield_periodically(count).await;
            let start = match is_only_device {
                true => {
                    // This lookup is slow, so yield before each one.
                    tokio::task::yield_now().await;
                    history::delivered_up_to(&*self.replica, id, user).map_err(store_error)?
                }
                false => {
                    let head = self.replica.head(id).map_err(store_error)?;
                    head.map_or(Seq(0), |head| head.last_seq)
                }
            };
            starts.insert(id, start);
        }
        Ok(starts)
    }

    async fn check_list_capacity(
        &self,
        id: ConversationId,
        (user, reason): (&UserId, AddReason),
    ) -> Result<(), Problem> {
        if self.history.is_member(user, id)? {
            return Ok(());
        }
        let mut size = self.list_size(user)?;
        let reached = size.reached_limit(reason);
        size.conversations += usize::from(reached.is_none());
        self.list_sizes.insert(user, size);
        let Some((limit, what)) = reached else { return Ok(()) };
        // The conversation may have been created through another node. A client that retries a
        // stored request must not receive a rejection.
        self.history.catch_up(id, Consistency::Linearizable).await?;
        if self.history.is_member(user, id)? {
            return Ok(());
        }
        let detail = format!("{user} has reached the limit of {limit} {what}");
        Err(Problem::new(ProblemCode::TooManyConversations, detail).with_expected(limit as u64))
    }

    /// Returns the size of the list of `user`, from the cache or the local replica.
    fn list_size(&self, user: &UserId) -> Result<ListSize, Problem> {
        let counted_at = Instant::now();
        if let Some(cached) = self.list_sizes.get(counted_at, user) {
            return Ok(cached);
        }
        let links = self.replica.links(user).map_err(|error| problems::from_store(&error))?;
        let since = Timestamp(self.clock.now().0.saturating_sub(DAY_MS));
        let is_group = |to: &LinkTarget| matches!(to, LinkTarget::Group(_));
        let new_groups =
            links.iter().filter(|(_, link)| link.at > since && is_group(&link.to)).count();
        Ok(ListSize { conversations: links.len(), new_groups, counted_at })
    }
}

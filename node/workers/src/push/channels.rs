//! Schedules push notifications for channel posts: decides when the pusher checks whether a member
//! needs one.
//!
//! A post does not list its recipients. So a post requests a *walk*: a task that reads the
//! channel's members page by page. The walk passes the members who are *behind* (have not read the
//! last post) to the pusher, no faster than the pusher takes them. A channel has at most one
//! running and one waiting walk, however many posts arrive.
//!
//! A *check* concerns one member, and has priority over the walks. A mention requests a check. A
//! user's regular push job also requests one if it finds an unread post. That happens when the job
//! runs after a slot scan, a failure or a change of the user's conversation list.
//!
//! Nothing here is stored. A walk also finds members whose shard another node leads. This node
//! notes their slots, so that it knows which slots to scan if it becomes their leader. A repeated
//! walk is harmless, because each push registration stores how far it has been notified of a
//! conversation (its *push mark*).

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use chat::{ConversationId, Message, UserId};
use proto::Problem;
use serde::{Deserialize, Serialize};
use shard::read::query::{LocalShard, Query, QueryError, Shards};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// The members that one query reads.
pub(super) const PAGE_MEMBERS: usize = 256;
/// The pause after each page of members. It limits a walk through a channel's members to about
/// 5,000 members a second.
const PAGE_PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of running walks. They take turns, so a large channel does not hold up small ones.
const WALKS_MAX: usize = 128;
/// Maximum length of the queue of waiting walks. The queue of waiting checks has the same limit.
const WAITING_MAX: usize = 100_000;

/// One user in one channel.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct MemberCheck {
    pub(super) user: UserId,
    pub(super) channel: ConversationId,
}

/// The channels with new posts, and the members who are mentioned in those posts.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct NewPosts {
    pub(super) channels: BTreeSet<ConversationId>,
    pub(super) mentions: BTreeSet<MemberCheck>,
}

impl NewPosts {
    pub(super) fn insert(&mut self, post: &Message) {
        let channel = post.conversation;
        self.channels.insert(channel);
        let mentioned = post.body.mentions.iter();
        self.mentions.extend(mentioned.map(|user| MemberCheck { user: user.clone(), channel }));
    }

    pub(super) fn entry_count(&self) -> usize {
        self.channels.len() + self.mentions.len()
    }
}

/// A FIFO queue without duplicates. Every key becomes due after the same delay.
pub(super) struct DelayQueue<K> {
    delay: Duration,
    order: VecDeque<(Instant, K)>,
    keys: BTreeSet<K>,
}

impl<K: Ord + Clone> DelayQueue<K> {
    pub(super) fn new(delay: Duration) -> Self {
        Self { delay, order: VecDeque::new(), keys: BTreeSet::new() }
    }

    pub(super) fn push(&mut self, key: K) {
        if self.keys.insert(key.clone()) {
            self.order.push_back((Instant::now() + self.delay, key));
        }
    }

    /// Like `push`, but returns `false` if the queue is full.
    fn try_push(&mut self, key: K) -> bool {
        let fits = self.keys.len() < WAITING_MAX || self.keys.contains(&key);
        if fits {
            self.push(key);
        }
        fits
    }

    /// Removes and returns the first key if it was due strictly before `now`.
    ///
    /// The comparison is strict because the caller may push the key again. A further call with the
    /// same `now` then does not return that key a second time, even if the queue's delay is zero.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<K> {
        self.order.front().filter(|(at, _)| *at < now)?;
        let (_, key) = self.order.pop_front()?;
        self.keys.remove(&key);
        Some(key)
    }
}

/// The pending and running walks (over all members of a channel) and checks (of one member) on this
/// node.
///
/// Each starts only after the push grace period. A member who reads the post within that period is
/// not notified.
pub(super) struct ChannelQueue {
    checks: DelayQueue<MemberCheck>,
    waiting: DelayQueue<ConversationId>,
    walking: BTreeSet<ConversationId>,
    walks: JoinSet<(ConversationId, Result<(), Problem>)>,
    member_tx: mpsc::Sender<MemberCheck>,
    member_rx: mpsc::Receiver<MemberCheck>,
}

impl ChannelQueue {
    pub(super) fn new(grace_period: Duration) -> Self {
        let (member_tx, member_rx) = mpsc::channel(1);
        Self {
            checks: DelayQueue::new(grace_period),
            waiting: DelayQueue::new(grace_period),
            walking: BTreeSet::new(),
            walks: JoinSet::new(),
            member_tx,
            member_rx,
        }
    }

    /// Requests a walk over the members of `channel`. The walk starts after this call. Returns
    /// `false` if too many walks are already waiting.
    pub(super) fn request_walk(&mut self, channel: ConversationId) -> bool {
        self.waiting.try_push(channel)
    }

    /// Returns whether a walk over the members of `channel` is waiting to start. A waiting walk
    /// will still reach every member, whereas a running walk may already have passed some of them.
    pub(super) fn has_waiting_walk(&self, channel: ConversationId) -> bool {
        self.waiting.keys.contains(&channel)
    }

    /// Requests a check. Returns `false` if too many are waiting.
    pub(super) fn request_check(&mut self, check: MemberCheck) -> bool {
        self.checks.try_push(check)
    }

    pub(super) fn pop_due_check(&mut self, now: Instant) -> Option<MemberCheck> {
        self.checks.pop_due(now)
    }

    /// Collects the walks that have ended, and starts those that are due. A failed walk is repeated.
    pub(super) fn start_due_walks(&mut self, shards: &Shards) {
        while let Some(joined) = self.walks.try_join_next() {
            let (channel, result) =
                joined.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
            self.walking.remove(&channel);
            if let Err(problem) = result {
                tracing::debug!(%channel, ?problem, "cannot read a channel's members; will retry");
                self.waiting.push(channel);
            }
        }
        let now = Instant::now();
        while self.walks.len() < WALKS_MAX
            && let Some(channel) = self.waiting.pop_due(now)
        {
            if self.walking.insert(channel) {
                let shards = shards.clone();
                let members = self.member_tx.clone();
                self.walks.spawn(async move { (channel, walk(shards, channel, members).await) });
            } else {
                self.waiting.push(channel);
            }
        }
    }

    /// Waits until a walk (a scan of a channel's members) finds the next member who has not read
    /// the last post. Cancel safe.
    pub(super) async fn next_walked_member(&mut self) -> Option<MemberCheck> {
        self.member_rx.recv().await
    }

    pub(super) async fn shutdown(&mut self) {
        self.walks.shutdown().await;
    }
}

/// Pages through the members of `channel`, and puts each member who is behind into the queue
/// `members`.
async fn walk(
    shards: Shards,
    channel: ConversationId,
    members: mpsc::Sender<MemberCheck>,
) -> Result<(), Problem> {
    let mut after = None;
    loop {
        let MemberPage { behind, next } =
            shards.query(FindMembersBehind { channel, after }).await?;
        for user in behind {
            if members.send(MemberCheck { user, channel }).await.is_err() {
                // The pusher has stopped.
                return Ok(());
            }
        }
        if next.is_none() {
            return Ok(());
        }
        after = next;
        sleep(PAGE_PAUSE).await;
    }
}

/// A query that reads one page of a channel's members, and returns those who joined before the last
/// post and have not read it.
#[derive(Serialize, Deserialize)]
pub(super) struct FindMembersBehind {
    channel: ConversationId,
    after: Option<UserId>,
}

/// The output of [`FindMembersBehind`].
#[derive(Default, Serialize, Deserialize)]
pub(super) struct MemberPage {
    behind: Vec<UserId>,
    /// The `after` of the next page, if there may be one.
    next: Option<UserId>,
}

impl Query for FindMembersBehind {
    const NAME: &'static str = "find_channel_members_behind";
    const IS_BACKGROUND: bool = true;
    type Output = MemberPage;

    fn slot(&self) -> u16 {
        self.channel.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<MemberPage, QueryError> {
        let Some(head) = shard.head(self.channel)? else { return Ok(MemberPage::default()) };
        let mut members = shard.channel_members(self.channel, self.after.as_ref(), PAGE_MEMBERS)?;
        let next = members.get(PAGE_MEMBERS - 1).map(|(user, _)| user.clone());
        members.retain(|(_, row)| row.read.max(row.member.joined_at) < head.last_seq);
        Ok(MemberPage { behind: members.into_iter().map(|(user, _)| user).collect(), next })
    }
}

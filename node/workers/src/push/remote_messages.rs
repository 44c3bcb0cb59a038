//! Tells the pusher (the task that runs push notification jobs) about new messages in *remote*
//! shards: those that this node does not hold.
//!
//! While this node leads the shards of users with push registrations, it polls a replica of each
//! remote shard once a second. The poll names a position in the remote shard's event feed, and asks
//! which of those users have not received the messages after that position. The feed is replicated,
//! so a position is valid on every replica. Each user in the answer is a *hint*: it tells the
//! pusher to check whether that user needs a notification.
//!
//! For a post in a channel, the answer names only the channel and the users whom the post
//! @-mentions. The pusher goes through the channel's members separately (see `channels.rs`).
//!
//! An *alert* (a notification shown on a phone) goes out of date when, for example, the user reads
//! its message or the message expires. The feed records neither. This node keeps a list of the
//! users whose phones show an alert or a badge, so that it can correct these (see `watches.rs`).
//! While that list is not empty, the poll also asks the replica to look through the recent events
//! in its memory, and to report which alerts they may have made out of date (*invalidations*).
//!
//! Invariant: when the position advances past a message, the pusher either gets a hint for each
//! recipient who has not received it (or for the channel), or falls back to a *scan*. A scan checks
//! all users with push registrations in the recipients' slots (the hash buckets that assign users
//! to shards). It starts after the poll's response, so it reads state that is at least as recent. A
//! scan is needed when this node restarts or starts to lead more users, when a shard splits or
//! moves, and when the feed no longer reaches back to the position. A failed poll leaves the
//! position as it was.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use chat::{CanonicalId, EventSubject, EventType, FeedEvent, SLOTS, Seq, UserId};
use delivery::remote_events::EventBuffer;
use proto::Problem;
use raft::GroupId;
use serde::{Deserialize, Serialize};
use shard::read::history::{Direction, MessageRange};
use shard::read::query::{LocalShard, Query, QueryError, Recency, Shards};
use shard::state::ShardReader;
use store::StoreError;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::channels::NewPosts;
use super::watches::Invalidations;

/// How often each remote shard is asked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// If no read of the shard has been linearizable for this long, the next poll is made linearizable.
///
/// A replica that is cut off from its leader therefore cannot hide messages for longer than this.
const BARRIER_INTERVAL: Duration = Duration::from_secs(10);
/// Most feed rows that one poll reads.
const FEED_ROWS_MAX: usize = 1024;
/// A poll ends once it has read this many members and mentions, which also bounds the response.
const MEMBERS_READ_MAX: usize = 8192;
/// The maximum number of a conversation's new messages that are read to find out whether they all
/// have the same sender.
const SENDERS_READ_MAX: usize = 16;

/// How far the polls have got in one remote shard's event feed.
#[derive(Clone, Serialize, Deserialize)]
struct Position {
    group: GroupId,
    /// The shard's slots at this position. If the shard's slots change, later events in its feed
    /// may refer to rows that another shard now holds.
    shard_slots: Range<u16>,
    /// The slots of the users whom the polls have covered so far.
    user_slots: Vec<Range<u16>>,
    /// The number of the last event that the polls have covered.
    event: u64,
    /// The log index up to which the polls have reported invalidations (events that may make an
    /// alert out of date). `None` if the polls did not ask for them.
    log_index: Option<u64>,
}

/// What the pusher must check after a poll.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct RemoteHints {
    /// The users for whom there is a new message that they have not received yet.
    pub(super) users: BTreeSet<UserId>,
    pub(super) posts: NewPosts,
    pub(super) invalidations: Invalidations,
    /// Slots whose users may have messages that were not reported.
    pub(super) scan: Vec<Range<u16>>,
}

/// Finds the users in `user_slots` who have not received a message that was stored after `after`.
#[derive(Serialize, Deserialize)]
pub(super) struct FindRecipients {
    slot: u16,
    user_slots: Vec<Range<u16>>,
    after: Option<Position>,
    wants_invalidations: bool,
}

/// The output of [`FindRecipients`].
#[derive(Serialize, Deserialize)]
pub(super) struct RecipientPage {
    hints: RemoteHints,
    position: Position,
    has_more: bool,
}

impl Query for FindRecipients {
    const NAME: &'static str = "find_push_recipients";
    const IS_BACKGROUND: bool = true;
    type Output = RecipientPage;

    fn slot(&self) -> u16 {
        self.slot
    }

    fn run(&self, shard: &LocalShard) -> Result<RecipientPage, QueryError> {
        let feed = shard.feed(shard.group(), self.slot)?;
        let group = feed.group;
        let end = feed.bounds.last;
        let user_slots = self.user_slots.clone();
        let mut position =
            Position { group, shard_slots: feed.slots, user_slots, event: end, log_index: None };
        let after = self.after.as_ref().filter(|after| {
            after.group == group && after.shard_slots == position.shard_slots && after.event <= end
        });
        let events = match after {
            Some(after) => shard.feed_events(group, after.event, end, FEED_ROWS_MAX)?,
            None => None,
        };
        let mut hints = RemoteHints { scan: self.user_slots.clone(), ..RemoteHints::default() };
        let (Some(after), Some(events)) = (after, events) else {
            return Ok(RecipientPage { hints, position, has_more: false });
        };
        hints.scan.retain(|new| {
            !after.user_slots.iter().any(|old| old.start <= new.start && new.end <= old.end)
        });
        position.event = after.event;
        let mut conversations = BTreeSet::new();
        let mut members_read = 0;
        for (_, FeedEvent { kind, subject }) in events {
            if members_read >= MEMBERS_READ_MAX {
                break;
            }
            position.event += 1;
            let (EventType::MessageCreated, EventSubject::Message(id)) = (kind, subject) else {
                continue;
            };
            if conversations.contains(&id.conversation) {
                continue;
            }
            if shard.head(id.conversation)?.is_some_and(|head| head.is_channel()) {
                hints.posts.channels.insert(id.conversation);
                for post in shard.messages(id.conversation, MessageRange::single(id.seq))? {
                    members_read += post.body.mentions.len();
                    hints.posts.insert(&post);
                }
            } else {
                conversations.insert(id.conversation);
                members_read += self.add_recipients(shard, id, &mut hints.users)?;
            }
        }
        Ok(RecipientPage { hints, has_more: position.event < end, position })
    }
}

impl FindRecipients {
    /// Runs the query. If the caller wants invalidations (events that may make an alert out of
    /// date), also adds those that are among this node's recent `events`.
    pub(super) fn run_with_events(
        &self,
        shard: &LocalShard,
        events: &EventBuffer,
    ) -> Result<RecipientPage, QueryError> {
        let mut page = self.run(shard)?;
        if self.wants_invalidations {
            let group = page.position.group;
            let after = self.after.as_ref().filter(|after| after.group == group);
            let found = &mut page.hints.invalidations;
            let visited = events.visit_after(group, after.and_then(|it| it.log_index), |event| {
                found.record(event, |user| self.is_wanted(user), |_| true);
            });
            found.is_incomplete = visited.is_none_or(|(_, is_complete)| !is_complete);
            page.position.log_index = visited.map(|(index, _)| index);
        }
        Ok(page)
    }

    fn is_wanted(&self, user: &UserId) -> bool {
        let slot = user.slot();
        self.user_slots.iter().any(|slots| slots.contains(&slot))
    }

    /// Adds to `users` the members of the conversation who may need a notification, either for the
    /// message `first` or for a later one. Returns the number of members that were read.
    fn add_recipients(
        &self,
        replica: &ShardReader,
        first: CanonicalId,
        users: &mut BTreeSet<UserId>,
    ) -> Result<usize, StoreError> {
        let members = replica.members(first.conversation)?;
        let mut behind: Vec<&UserId> = members.keys().collect();
        behind.retain(|user| self.is_wanted(user) && !users.contains(*user));
        if !behind.is_empty()
            && let Some(view) = replica.view(first.conversation, &behind)?
        {
            behind.retain(|user| view.user_progress(user).foreground < view.head.last_seq);
        }
        if !behind.is_empty() {
            let sender = only_sender(replica, first)?;
            users.extend(behind.into_iter().filter(|user| Some(*user) != sender.as_ref()).cloned());
        }
        Ok(members.len())
    }
}

/// Returns the sender of the messages from `first` on, if one user sent them all and there are only
/// a few of them.
fn only_sender(replica: &ShardReader, first: CanonicalId) -> Result<Option<UserId>, StoreError> {
    let range = MessageRange {
        after: Seq(first.seq.0.saturating_sub(1)).max(replica.expired_up_to(first.conversation)?),
        before: None,
        limit: SENDERS_READ_MAX,
        direction: Direction::OldestFirst,
    };
    let messages = replica.messages(first.conversation, range)?;
    let sender = messages.first().map(|message| &message.sender).filter(|sender| {
        messages.len() < SENDERS_READ_MAX && messages.iter().all(|it| it.sender == **sender)
    });
    Ok(sender.cloned())
}

#[derive(Default)]
struct RemoteShard {
    position: Option<Position>,
    is_polling: bool,
}

/// Polls the shards that this node does not hold, each independently of the others.
pub(super) struct RemoteMessages {
    shards: Shards,
    /// The remote shards by their first slot.
    remote: BTreeMap<u16, RemoteShard>,
    polls: JoinSet<(u16, Result<RecipientPage, Problem>)>,
    next_poll_at: Instant,
    /// Whether this node watches any user.
    pub(super) wants_invalidations: bool,
}

impl RemoteMessages {
    pub(super) fn new(shards: Shards) -> Self {
        let remote = BTreeMap::new();
        let polls = JoinSet::new();
        Self { shards, remote, polls, next_poll_at: Instant::now(), wants_invalidations: false }
    }

    /// Starts the polls that are due, for the users in `user_slots`.
    ///
    /// Returns whether a remote shard has become local. If so, a message that was stored during the
    /// switch may have been missed both by the polls and by the local events. Any user may then
    /// have a message that the pusher has not noticed.
    pub(super) fn tick(&mut self, user_slots: &[Range<u16>]) -> bool {
        if Instant::now() < self.next_poll_at {
            return false;
        }
        self.next_poll_at = Instant::now() + POLL_INTERVAL;
        let slots = self.remote_first_slots();
        let count_before = self.remote.len();
        self.remote.retain(|slot, _| slots.contains(slot));
        let has_become_local = self.remote.len() < count_before;
        for slot in slots {
            let shard = self.remote.entry(slot).or_default();
            if user_slots.is_empty() {
                shard.position = None;
            } else if !shard.is_polling {
                self.start_poll(slot, user_slots.to_vec());
            }
        }
        has_become_local
    }

    /// Waits for the next poll to end. Returns `None` if there is none. Cancel safe.
    pub(super) async fn next_hints(&mut self) -> Option<RemoteHints> {
        let joined = self.polls.join_next().await?;
        let (slot, result) =
            joined.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
        let Some(shard) = self.remote.get_mut(&slot) else { return Some(RemoteHints::default()) };
        shard.is_polling = false;
        match result {
            Ok(RecipientPage { hints, position, has_more }) => {
                let user_slots = position.user_slots.clone();
                shard.position = Some(position);
                if has_more {
                    self.start_poll(slot, user_slots);
                }
                Some(hints)
            }
            Err(problem) => {
                tracing::debug!(slot, ?problem, "cannot ask a shard for new messages; will retry");
                Some(RemoteHints::default())
            }
        }
    }

    pub(super) async fn shutdown(&mut self) {
        self.polls.shutdown().await;
    }

    fn start_poll(&mut self, slot: u16, user_slots: Vec<Range<u16>>) {
        let shard = self.remote.entry(slot).or_default();
        shard.is_polling = true;
        let query = FindRecipients {
            slot,
            user_slots,
            after: shard.position.clone(),
            wants_invalidations: self.wants_invalidations,
        };
        let recency = if self.shards.router().is_fresh_within(slot, BARRIER_INTERVAL) {
            Recency::Monotonic
        } else {
            Recency::Linearizable
        };
        let shards = self.shards.clone();
        self.polls.spawn(async move { (slot, shards.query_with(recency, query).await) });
    }

    /// Returns the first slot of each shard that this node does not serve.
    fn remote_first_slots(&self) -> BTreeSet<u16> {
        let shards = self.shards.all_local();
        let mut remote = BTreeSet::new();
        let mut slot = 0;
        while slot < SLOTS {
            let local = shards.iter().map(LocalShard::slots).find(|slots| slots.contains(&slot));
            slot = match local {
                Some(slots) => slots.end,
                None => {
                    remote.insert(slot);
                    self.shards.router().shard_end(slot)
                }
            };
        }
        remote
    }
}

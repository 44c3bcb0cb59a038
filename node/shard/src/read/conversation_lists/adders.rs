//! Limits what one user (the *adder*) can add to another user's conversation list, and finds the
//! additions to undo when the adder is blocked.
//!
//! Anybody can add Ann to a group or a channel, which allows two attacks. An attacker could use up
//! the number of groups that she may be added to in a day, so that her friends cannot add her. He
//! could also fill her list with channels, and each of her requests would have to look them all up.
//!
//! So each adder may use only a share of her daily limit of groups, and may add only a limited
//! number of channels. The channel limit counts all channels that he added, including those that
//! Ann reads. If it counted only unread channels, he could tell from a refusal whether she has read
//! one.
//!
//! The limits are checked before the addition is committed, so concurrent requests can exceed them.
//! But every list entry records its adder, and blocking him undoes all of his additions that Ann
//! has not used.

use chat::limits::{CHANNELS_PER_ADDER_MAX, UNSOLICITED_GROUPS_PER_ADDER_MAX};
use chat::{Adder, ConversationId, ListIndex, ListTarget, Seq, Timestamp, UserHash, UserId};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use store::StoreError;

use super::{ConversationLists, ListPages, migration};
use crate::problems;
use crate::read::history::batch::{KeyRead, read_available, read_keys};
use crate::read::query::Recency;
use crate::state::ShardReader;

/// The threshold that decides whether Ann also leaves ordinary groups (those that are not channels)
/// when she blocks Bob.
///
/// Consider the groups that Bob added her to and that she has not used. If there are at most this
/// many, she stays in them, since they may well be groups of friends. If there are more, all of
/// them are treated as spam.
const UNUSED_GROUPS_KEPT_MAX: usize = 64;

/// A group or channel that a user was added to, and has neither read, nor written in, nor pinned.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct UnusedGroup {
    /// Its conversation.
    pub id: ConversationId,
    /// Whether it is a channel.
    pub is_channel: bool,
}

impl ConversationLists {
    /// Checks that `adder` may add `users` to a new group or channel. Each user's conversation list
    /// accepts only a limited number of additions from any one adder.
    ///
    /// # Errors
    /// `too_many_conversations`, or an error that prevented the check.
    pub async fn check_share_of_adder(
        &self,
        id: ConversationId,
        adder: &UserId,
        is_channel: bool,
        users: &[UserId],
    ) -> Result<(), Problem> {
        let read = ReadAdditions { adder: adder.clone(), now: self.clock.now(), is_channel };
        let additions = read_keys(&self.shards, Recency::Monotonic, &read, users).await?;
        for (user, Additions { groups, channels }) in users.iter().zip(additions) {
            let (limit, what) = if groups >= UNSOLICITED_GROUPS_PER_ADDER_MAX {
                (UNSOLICITED_GROUPS_PER_ADDER_MAX, "groups within a day")
            } else if channels >= CHANNELS_PER_ADDER_MAX {
                (CHANNELS_PER_ADDER_MAX as u64, "of their channels")
            } else {
                continue;
            };
            // The limit is reached, so refuse the request. The exception is when `user` is already
            // a member: the request may then be a retry of one that has succeeded, and such a retry
            // must not be rejected.
            if !self.is_member_now(id, adder, user).await? {
                let detail =
                    format!("you have added {user} to {limit} {what}; invite them instead");
                let problem = Problem::new(ProblemCode::TooManyConversations, detail);
                return Err(problem.with_expected(limit));
            }
        }
        Ok(())
    }

    /// Returns the groups and channels that `user` leaves by blocking `adder`.
    ///
    /// Only unused ones are considered: `adder` has added the user to them, and the user has not
    /// read them, written in them or pinned them. The user leaves all such channels. The user
    /// leaves the ordinary groups only if there are more than 64 of them.
    ///
    /// The function reads the user's whole conversation list, and skips conversations whose shards
    /// are unavailable.
    ///
    /// # Errors
    /// If the user's shard is unavailable.
    pub async fn groups_to_leave(
        &self,
        user: &UserId,
        adder: &UserId,
    ) -> Result<Vec<UnusedGroup>, Problem> {
        let _scan = self.scan_locks.lock(user).await;
        let barrier = self.shards.router().read_barrier(user.slot()).await;
        barrier.map_err(|error| problems::from_route(&error))?;
        let hash = UserHash::new(adder);
        let mut candidates = Vec::new();
        let mut pages = ListPages::after(user, None);
        while let Some(page) = pages.next_page(&self.shards).await? {
            for (id, entry) in page {
                let may_be_his = match entry.adder {
                    Some(named) => named.user == hash,
                    None => migration::may_have_unrecorded_adder(&entry),
                };
                if may_be_his && !entry.pinned && matches!(entry.to, ListTarget::Group(_)) {
                    candidates.push(Candidate { id, names_adder: entry.adder.is_some() });
                }
            }
        }
        let read = ReadUnused { user: user.clone(), adder: adder.clone() };
        let recency = Recency::Linearizable.pinned();
        let unused = read_available(&self.shards, recency, &read, &candidates).await?;
        let mut unused = Vec::from_iter(unused.into_iter().flatten().flatten());
        if unused.iter().filter(|group| !group.is_channel).count() <= UNUSED_GROUPS_KEPT_MAX {
            unused.retain(|group| group.is_channel);
        }
        Ok(unused)
    }
}

/// Reads what `adder` has added to a user's list.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadAdditions {
    adder: UserId,
    now: Timestamp,
    /// Whether the conversation to be added is a channel. [`Additions::channels`] is counted only
    /// in that case.
    is_channel: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Additions {
    /// How many groups and channels the adder has added to the user's list on the current day.
    groups: u64,
    /// The number of channels now in the user's list to which the adder added the user.
    channels: usize,
}

impl KeyRead for ReadAdditions {
    const NAME: &'static str = "list_additions";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 8;
    const KEYS_PER_QUERY: usize = 1024;
    type Key = UserId;
    type Value = Additions;

    fn slot(&self, user: &UserId) -> u16 {
        user.slot()
    }

    fn read(&self, replica: &ShardReader, user: &UserId) -> Result<Additions, StoreError> {
        let groups = replica.list_head(user)?.groups_added_by(&self.adder, self.now);
        let adder = Some(Adder::new(&self.adder, true));
        let mut channels = 0;
        let limit = if self.is_channel { usize::MAX } else { 0 };
        for (_, id) in replica.list_index(user, ListIndex::Live, None, limit)? {
            let entry = replica.list_entry(user, id)?;
            channels += usize::from(entry.is_some_and(|entry| entry.adder == adder));
        }
        Ok(Additions { groups, channels })
    }
}

/// A group in a user's conversation list that the blocked user may have added them to.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Candidate {
    id: ConversationId,
    /// Whether the list entry records the blocked user as its adder.
    names_adder: bool,
}

/// A query that returns a group only if `adder` has added `user` to it, and `user` has neither read
/// it nor written in it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadUnused {
    user: UserId,
    adder: UserId,
}

impl KeyRead for ReadUnused {
    const NAME: &'static str = "list_unused_groups";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 16;
    const KEYS_PER_QUERY: usize = 256;
    type Key = Candidate;
    type Value = Option<UnusedGroup>;

    fn slot(&self, candidate: &Candidate) -> u16 {
        candidate.id.slot()
    }

    fn read(
        &self,
        replica: &ShardReader,
        candidate: &Candidate,
    ) -> Result<Self::Value, StoreError> {
        let Candidate { id, names_adder } = *candidate;
        if !names_adder && !migration::is_presumed_adder(replica, id, &self.adder)? {
            return Ok(None);
        }
        let Some(view) = replica.view(id, &[&self.user])? else { return Ok(None) };
        let Some((member, progress)) = view.members.get(&self.user) else { return Ok(None) };
        let is_unused = member.passive && progress.read == Seq(0);
        Ok(is_unused.then_some(UnusedGroup { id, is_channel: view.head.is_channel() }))
    }
}

//! Applies a block between two users to the managed groups that have only these two members. A
//! managed group is one that the application's backend creates and runs.
//!
//! Suppose that a marketplace creates a group for each listing that a buyer asks about. If the
//! seller blocks the buyer, the buyer must be blocked in those groups too, as in the pair's direct
//! conversation. But a block is stored with that direct conversation, in another shard, so the
//! group's state machine cannot see it. The node that receives a message reads the block instead.
//! The read is linearizable, so a block that has been acknowledged stops every later message.

use chat::{ConversationHead, ConversationId, UserId};
use lru::LruCache;
use parking_lot::Mutex;
use proto::{Problem, ProblemCode};
use shard::problems::from_route;

use super::SendPipeline;

/// The most entries in [`UnmanagedConversations`]. Each takes about 60 bytes.
const REMEMBERED_MAX: usize = 65_536;

/// A cache of the conversations that are not managed groups, so that their messages need no check
/// for a block.
///
/// A conversation never becomes managed later, so an entry is never out of date.
pub struct UnmanagedConversations(Mutex<LruCache<ConversationId, ()>>);

impl Default for UnmanagedConversations {
    fn default() -> Self {
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl UnmanagedConversations {
    fn insert(&self, id: ConversationId) {
        let mut known = self.0.lock();
        known.put(id, ());
        if known.len() > REMEMBERED_MAX {
            known.pop_lru();
        }
    }
}

impl SendPipeline {
    /// Returns `false` if conversation `id` is certainly not a managed group.
    ///
    /// This function never waits for another node. If the conversation is not cached and this node
    /// has no replica of it, the result is `true`.
    pub(super) fn may_be_managed(&self, id: ConversationId) -> bool {
        if self.unmanaged.0.lock().get(&id).is_some() {
            return false;
        }
        let head = self.shards.local_shard(id.slot()).and_then(|shard| shard.head(id).ok()?);
        let is_unmanaged = head.is_some_and(|head| !head.is_managed());
        if is_unmanaged {
            self.unmanaged.insert(id);
        }
        !is_unmanaged
    }

    /// Refuses `user` if the conversation is a managed group with two members, and the other member
    /// has blocked `user`. `head` is the conversation's head.
    ///
    /// # Errors
    /// `blocked`, or an error that prevented the check.
    pub async fn check_not_blocked_in_group(
        &self,
        id: ConversationId,
        head: &ConversationHead,
        user: &UserId,
    ) -> Result<(), Problem> {
        if !head.is_managed() {
            self.unmanaged.insert(id);
            return Ok(());
        }
        self.check_not_blocked_by_peer(id, user).await
    }

    /// Like [`check_not_blocked_in_group`](Self::check_not_blocked_in_group), but for use when the
    /// conversation's head has not been read yet.
    pub(super) async fn check_not_blocked_by_peer(
        &self,
        id: ConversationId,
        user: &UserId,
    ) -> Result<(), Problem> {
        let Some(other) = self.shards.managed_peer(id, user).await? else { return Ok(()) };
        let pair = ConversationId::direct(user, &other);
        self.shards.router().read_barrier(pair.slot()).await.map_err(|error| from_route(&error))?;
        if self.shards.blocks(pair).await?.has_blocked(&other, user) {
            Err(Problem::from_code(ProblemCode::Blocked))
        } else {
            Ok(())
        }
    }
}

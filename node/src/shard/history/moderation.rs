//! The part of [`Replica`](super::Replica) that reads blocks, departures and reports.

use std::collections::BTreeSet;

use chat::{
    Blocks, ConversationId, Departure, InvitationId, OpenReports, Report, Timestamp, UserId,
};
use store::StoreError;

/// Each method reads one shard, and fails only on a storage error.
pub(crate) trait ModerationReplica {
    /// Returns the blocks between the two users of a direct conversation; none for a group.
    fn blocks(&self, id: ConversationId) -> Result<Blocks, StoreError>;
    /// Returns a user's block list, sorted by id.
    fn blocked_users(&self, user: &UserId) -> Result<Vec<UserId>, StoreError>;
    /// Returns why a user is not a member of a group; the default if there is no reason.
    fn departure(&self, id: ConversationId, user: &UserId) -> Result<Departure, StoreError>;
    /// Returns up to `limit` banned users of a group whose ids sort after `after`.
    fn bans(
        &self,
        id: ConversationId,
        after: Option<&UserId>,
        limit: usize,
    ) -> Result<Vec<UserId>, StoreError>;
    /// Returns an inviter's revoked invitations to a group.
    fn revoked_invitations(
        &self,
        id: ConversationId,
        inviter: &UserId,
    ) -> Result<BTreeSet<InvitationId>, StoreError>;
    /// Returns up to `limit` reports with a number above `after`, each with its number and time.
    fn reports(
        &self,
        after: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Report, Timestamp)>, StoreError>;
    /// Returns a user's open reports.
    fn open_reports(&self, reporter: &UserId) -> Result<OpenReports, StoreError>;

    /// Returns whether `blocker` has blocked `user`, from their direct conversation's shard.
    fn has_blocked(&self, blocker: &UserId, user: &UserId) -> Result<bool, StoreError> {
        Ok(self.blocks(ConversationId::direct(blocker, user))?.has_blocked(blocker, user))
    }
}

//! Decides who may join a group, based on departures, bans and invitations.
//!
//! The number of rows that store departures, bans and revoked invitations grows with a group's
//! history, not with its current size, so these rows are not part of the [`Conversation`]. A row is
//! prefetched only for the commands that need it.

use std::collections::BTreeSet;

use super::membership::{admit, remove_member};
use super::result::{head_info, outcome_only, refused};
use crate::command::PrefetchedRows;
use crate::event::ApplyResult;
use crate::id::UserId;
use crate::limits::REVOKED_INVITATIONS_MAX;
use crate::number::Timestamp;
use crate::outcome::{Outcome, Refusal};
use crate::permission::Permission;
use crate::slot::ConversationId;
use crate::state::{Conversation, Departure, InvitationId};

impl Conversation {
    /// Checks that an invitation created by `inviter` allows `user` to join at time `at`.
    /// `prefetched` must contain the user's departure and the inviter's revoked invitations.
    ///
    /// # Errors
    /// The first reason found why the user may not join.
    pub fn check_invitation(
        &self,
        at: Timestamp,
        user: &UserId,
        inviter: &UserId,
        invitation: InvitationId,
        prefetched: &PrefetchedRows,
    ) -> Result<(), Refusal> {
        if self.head.deleted {
            return Err(Refusal::NoSuchConversation);
        }
        // Refuse an expired invitation. The proposer has already checked the expiry, but earlier
        // and by its own clock, so check again here.
        //
        // This matters for revoked invitations. The record of a revocation is dropped once the
        // invitation expires, so without this check a revoked invitation could become usable again.
        if invitation.expires_at <= at {
            return Err(Refusal::InvitationExpired);
        }
        if prefetched.revoked_invitations.contains(&invitation) {
            return Err(Refusal::InvitationRevoked);
        }
        self.authorize(inviter, Permission::Invite).map_err(|_| Refusal::InviterNotAllowed)?;
        let departure = prefetched.departure(user);
        departure.check_addable(false)?;
        if departure.removed > invitation.change {
            Err(Refusal::RemovedSinceInvitation)
        } else {
            Ok(())
        }
    }
}

pub(super) fn accept_invitation(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    user: &UserId,
    inviter: &UserId,
    invitation: InvitationId,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    if conversation.is_member(user) {
        return outcome_only(Outcome::Accepted(head_info(&conversation.head)));
    }
    if let Err(refusal) = conversation.check_invitation(at, user, inviter, invitation, prefetched) {
        return refused(refusal);
    }
    admit(conversation, id, at, inviter, [user.clone()].into(), false, prefetched)
}

/// Records that an invitation is revoked. Also drops the records of the inviter's revoked
/// invitations that have expired.
pub(super) fn revoke_invitation(
    conversation: &Conversation,
    at: Timestamp,
    by: &UserId,
    inviter: &UserId,
    invitation: InvitationId,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    // An inviter who has left the group may still revoke their own invitation, because the
    // invitation would become valid again if they rejoined.
    if (by != inviter || conversation.head.deleted)
        && let Err(refusal) = conversation.authorize(by, Permission::Invite)
    {
        return refused(refusal);
    }
    let all = prefetched.revoked_invitations.iter().copied().chain([invitation]);
    let revoked: BTreeSet<_> = all.filter(|revoked| at < revoked.expires_at).collect();
    if revoked.len() > REVOKED_INVITATIONS_MAX {
        return refused(Refusal::TooManyRevocations { limit: REVOKED_INVITATIONS_MAX as u64 });
    }
    let mut applied = outcome_only(Outcome::Accepted(head_info(&conversation.head)));
    if revoked != prefetched.revoked_invitations {
        applied.writes.revoked_invitations = Some((inviter.clone(), revoked));
    }
    applied
}

/// Bans `user`, which includes removing them, or lifts the ban.
pub(super) fn set_ban(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    by: &UserId,
    user: &UserId,
    banned: bool,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    if let Err(refusal) = conversation.authorize(by, Permission::Moderate) {
        return refused(refusal);
    }
    let mut applied = if !banned {
        outcome_only(Outcome::Accepted(head_info(&conversation.head)))
    } else if by == user {
        refused(Refusal::NotAllowed)
    } else {
        remove_member(conversation, id, at, by, user, Permission::Moderate, prefetched)
    };
    let written = applied.writes.departures.get(user).copied();
    let departure = written.unwrap_or_else(|| prefetched.departure(user));
    if matches!(applied.outcome, Outcome::Accepted(_)) && departure.banned != banned {
        applied.writes.departures.insert(user.clone(), Departure { banned, ..departure });
    }
    applied
}

//! Decides who may join a group, based on departures, bans and invitations.
//!
//! The number of rows that store departures, bans and revoked invitations grows with a group's
//! history, not with its current size, so these rows are not part of the [`Conversation`]. A row is
//! prefetched only for the commands that need it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::membership::{admit, remove_member};
use super::{Conversation, Permission, head_info, outcome_only, refused};
use crate::command::PrefetchedRows;
use crate::event::ApplyResult;
use crate::id::UserId;
use crate::limits::REVOKED_INVITATIONS_MAX;
use crate::number::{ChangeNumber, Timestamp};
use crate::outcome::{Outcome, Refusal};
use crate::slot::ConversationId;

/// Records why a user is not a member of a group. The record is deleted when the user joins.
///
/// The three fields are independent, so that removing or unbanning a user does not erase the fact
/// that the user left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// The user left, so other users cannot add them.
    pub left: bool,
    /// If another member removed the user, the group's [invitation
    /// epoch](crate::ConversationHead::invitation_epoch) just after that removal. Otherwise 0.
    ///
    /// The user cannot rejoin with an invitation that was created before that epoch.
    pub removed: ChangeNumber,
    /// The user is banned: they can neither be added nor join by invitation.
    pub banned: bool,
}

impl Departure {
    /// Returns the record for a user whose membership has just ended.
    ///
    /// `left` is true if the user left voluntarily, and false if they were removed. For a removal,
    /// `number` is the removal's change number or membership epoch. Otherwise it is ignored.
    pub(super) fn after_removal(left: bool, number: ChangeNumber) -> Self {
        Self { left, removed: if left { ChangeNumber(0) } else { number }, banned: false }
    }

    /// Checks that the user may be added to the group.
    ///
    /// `by_user` is true if another user is adding them. It is false if the application's backend
    /// is adding them, or if they are accepting an invitation.
    ///
    /// # Errors
    /// `Banned` if the user is banned. `LeftGroup` if the user has left the group and `by_user` is
    /// true.
    pub fn check_addable(self, by_user: bool) -> Result<(), Refusal> {
        match self {
            Self { banned: true, .. } => Err(Refusal::Banned),
            Self { left: true, .. } if by_user => Err(Refusal::LeftGroup),
            _ => Ok(()),
        }
    }
}

/// Identifies an invitation among those of one inviter to one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InvitationId {
    /// When it expires.
    pub expires_at: Timestamp,
    /// The group's [invitation epoch](crate::ConversationHead::invitation_epoch) at the time when
    /// the invitation was created.
    pub change: ChangeNumber,
}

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

//! Group invitation tokens, a kind of [URL token](super::url_token).
//!
//! An invitation proves its creator, group and expiry. Whether the creator may still add members is
//! decided by the group, not here.

use chat::{ChangeNumber, GroupId, Timestamp, UserId};

use super::{TokenError, TokenService};

/// The maximum lifetime of an invitation. Invitations cannot be listed, so nobody could find and
/// revoke a forgotten one. It must expire by itself.
pub const INVITATION_TTL_SECONDS_MAX: u64 = 30 * 24 * 60 * 60;
/// Prefix of every signed payload.
const DOMAIN: &str = "synod/invitation/1:";

/// The content of an invitation token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invitation {
    /// The group that it admits to.
    pub group: GroupId,
    /// The inviter, on whose behalf the new member is added.
    pub by: UserId,
    /// When it stops being accepted.
    pub expires_at: Timestamp,
    /// The group's latest change number when the invitation was created, or the membership epoch if
    /// the group is a channel. Any later removal of a member has a higher number, and the
    /// invitation does not admit a user who was removed later.
    pub change: ChangeNumber,
}

impl Invitation {
    /// Returns what identifies the invitation among those of its group and inviter.
    pub fn id(&self) -> chat::InvitationId {
        chat::InvitationId { expires_at: self.expires_at, change: self.change }
    }

    /// Parses the space-separated fields after the key id. Ids never contain spaces.
    fn parse(fields: &str) -> Option<Self> {
        let mut parts = fields.split(' ');
        let expires_at = Timestamp(parts.next()?.parse().ok()?);
        let change = ChangeNumber(parts.next()?.parse().ok()?);
        let group = GroupId::parse(parts.next()?).ok()?;
        let by = UserId::parse(parts.next()?).ok()?;
        Some(Self { group, by, expires_at, change })
    }
}

impl TokenService {
    /// Signs an invitation.
    ///
    /// # Errors
    /// [`TokenError::NoKey`] if the cluster has no signing key yet.
    pub fn sign_invitation(
        &self,
        now: Timestamp,
        invitation: &Invitation,
    ) -> Result<String, TokenError> {
        let Invitation { group, by, expires_at, change } = invitation;
        self.sign_url_token(now, DOMAIN, &format!("{expires_at} {change} {group} {by}"))
    }

    /// Verifies an invitation token and returns its content.
    ///
    /// # Errors
    /// If the token was not signed by this cluster, was altered or has expired.
    pub fn verify_invitation(&self, now: Timestamp, token: &str) -> Result<Invitation, TokenError> {
        let fields = self.verify_url_token(DOMAIN, token)?;
        let invitation = Invitation::parse(&fields).ok_or(TokenError::Malformed)?;
        if now < invitation.expires_at { Ok(invitation) } else { Err(TokenError::Expired) }
    }
}

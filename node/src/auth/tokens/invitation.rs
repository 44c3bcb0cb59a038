//! Group invitation tokens: short enough for a URL, and signed with the access token keys.
//!
//! The signed text starts with a domain prefix that no JWT has, so neither kind of token is valid
//! as the other. An invitation proves its creator, group and expiry. Whether the creator may still
//! add members is decided by the group, not here.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chat::{ChangeNumber, GroupId, Timestamp, UserId};
use jsonwebtoken::{Algorithm, crypto};

use super::{TokenError, TokenService};

/// Maximum lifetime. Invitations cannot be listed, so a forgotten link must expire.
pub(crate) const INVITATION_TTL_SECONDS_MAX: u64 = 30 * 24 * 60 * 60;
/// Prefix of every signed payload. A JWT's signed text is base64url, which never contains `/`.
const DOMAIN: &str = "synod/invitation/1:";
/// Longest invitation that is parsed. The longest ids need fewer than 900 characters.
const INVITATION_BYTES_MAX: usize = 1024;

/// The content of an invitation token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Invitation {
    pub(crate) group: GroupId,
    /// The inviter, on whose behalf the new member is added.
    pub(crate) by: UserId,
    pub(crate) expires_at: Timestamp,
    /// The group's latest change at creation. The invitation does not admit a user who was removed
    /// by a later one.
    pub(crate) change: ChangeNumber,
}

impl Invitation {
    /// Returns what identifies the invitation among those of its group and inviter.
    pub(crate) fn id(&self) -> chat::InvitationId {
        chat::InvitationId { expires_at: self.expires_at, change: self.change }
    }

    /// Parses the space-separated fields after the key id. Ids never contain spaces.
    fn parse(payload: &str) -> Option<Self> {
        let mut parts = payload.split(' ').skip(1);
        let expires_at = Timestamp(parts.next()?.parse().ok()?);
        let change = ChangeNumber(parts.next()?.parse().ok()?);
        let group = GroupId::parse(parts.next()?).ok()?;
        let by = UserId::parse(parts.next()?).ok()?;
        Some(Self { group, by, expires_at, change })
    }
}

impl TokenService {
    /// Signs an invitation. The token is the payload and the signature, each in base64url, joined
    /// by a dot.
    ///
    /// # Errors
    /// [`TokenError::NoKey`] if the cluster has no signing key yet.
    pub(crate) fn sign_invitation(
        &self,
        now: Timestamp,
        invitation: &Invitation,
    ) -> Result<String, TokenError> {
        let keys = self.keys.current();
        let (id, key) = keys.signing_key(now)?;
        let Invitation { group, by, expires_at, change } = invitation;
        let payload = format!("{id} {expires_at} {change} {group} {by}");
        let signature = crypto::sign(with_domain(&payload).as_bytes(), key, Algorithm::EdDSA);
        let signature = signature.map_err(|_| TokenError::NoKey)?;
        Ok(format!("{}.{signature}", URL_SAFE_NO_PAD.encode(payload)))
    }

    /// Verifies an invitation token and returns its content.
    ///
    /// # Errors
    /// If the token was not signed by this cluster, was altered or has expired.
    pub(crate) fn verify_invitation(
        &self,
        now: Timestamp,
        token: &str,
    ) -> Result<Invitation, TokenError> {
        if token.len() > INVITATION_BYTES_MAX {
            return Err(TokenError::Malformed);
        }
        let (payload, signature) = token.split_once('.').ok_or(TokenError::Malformed)?;
        let payload = URL_SAFE_NO_PAD.decode(payload).map_err(|_| TokenError::Malformed)?;
        let payload = String::from_utf8(payload).map_err(|_| TokenError::Malformed)?;
        let (id, _) = payload.split_once(' ').ok_or(TokenError::Malformed)?;
        let keys = self.keys.current();
        let key = keys.verifying_key(id)?;
        let verified =
            crypto::verify(signature, with_domain(&payload).as_bytes(), key, Algorithm::EdDSA);
        if !verified.unwrap_or(false) {
            return Err(TokenError::BadSignature);
        }
        let invitation = Invitation::parse(&payload).ok_or(TokenError::Malformed)?;
        match now < invitation.expires_at {
            true => Ok(invitation),
            false => Err(TokenError::Expired),
        }
    }
}

fn with_domain(payload: &str) -> String {
    format!("{DOMAIN}{payload}")
}

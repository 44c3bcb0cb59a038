//! The tokens of asset links, a kind of [URL token](super::url_token).
//!
//! A link proves which session asked for which asset, and when. Whether the session still exists
//! and may read the asset is checked on every request, not here.

use chat::{AssetId, Timestamp, UserId};

use super::{Identity, TokenError, TokenService};

/// The lifetime of a link: one hour.
const LIFETIME_MS: u64 = 60 * 60 * 1000;
/// Prefix of every signed payload.
const DOMAIN: &str = "synod/asset-link/1:";

/// The content of an asset link's token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkClaims {
    /// The asset that the link opens.
    pub asset: AssetId,
    /// The session on whose behalf the asset is read.
    pub identity: Identity,
    /// When its lifetime began.
    pub issued_at: Timestamp,
}

impl LinkClaims {
    /// Returns when the link stops working.
    pub fn expires_at(&self) -> Timestamp {
        Timestamp(self.issued_at.0.saturating_add(LIFETIME_MS))
    }

    /// Parses the space-separated fields. Ids never contain spaces.
    fn parse(fields: &str) -> Option<Self> {
        let mut parts = fields.split(' ');
        let issued_at = Timestamp(parts.next()?.parse().ok()?);
        let asset = parts.next()?.parse().ok()?;
        let device = parts.next()?.parse().ok()?;
        let user = UserId::parse(parts.next()?).ok()?;
        Some(Self { asset, identity: Identity { user, device }, issued_at })
    }
}

impl TokenService {
    /// Signs an asset link.
    ///
    /// # Errors
    /// [`TokenError::NoKey`] if the cluster has no signing key yet.
    pub fn sign_asset_link(&self, claims: &LinkClaims) -> Result<String, TokenError> {
        let LinkClaims { asset, identity: Identity { user, device }, issued_at } = claims;
        self.sign_url_token(*issued_at, DOMAIN, &format!("{issued_at} {asset} {device} {user}"))
    }

    /// Verifies the token of an asset link and returns its content.
    ///
    /// # Errors
    /// If the token was not signed by this cluster, was altered or has expired.
    pub fn verify_asset_link(&self, now: Timestamp, token: &str) -> Result<LinkClaims, TokenError> {
        let fields = self.verify_url_token(DOMAIN, token)?;
        let claims = LinkClaims::parse(&fields).ok_or(TokenError::Malformed)?;
        if now < claims.expires_at() { Ok(claims) } else { Err(TokenError::Expired) }
    }
}

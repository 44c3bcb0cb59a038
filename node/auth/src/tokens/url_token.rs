//! Tokens that are short enough for a URL, signed with the access token keys.
//!
//! A token is a payload and its signature, each in base64url, joined by a dot. The payload is the
//! key id and the token's fields, separated by spaces.
//!
//! The signed text starts with a domain prefix that differs for each kind of token. The prefix
//! contains `/`, which the signed text of a JWT never does. So a token of one kind is never valid
//! as a token of another kind, or as an access token.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chat::Timestamp;

use super::{TokenError, TokenService};
use crate::jwt;

/// The maximum length of a token that is parsed. A token with the longest possible ids has fewer
/// than 900 characters.
const TOKEN_BYTES_MAX: usize = 1024;

impl TokenService {
    /// Signs `fields` for `domain`. Fails only if the cluster has no signing key yet.
    pub(super) fn sign_url_token(
        &self,
        now: Timestamp,
        domain: &str,
        fields: &str,
    ) -> Result<String, TokenError> {
        let keys = self.keys.current();
        let (id, key) = keys.signing_key(now)?;
        let payload = format!("{id} {fields}");
        let signature = jwt::sign(&format!("{domain}{payload}"), key);
        let signature = signature.map_err(|_| TokenError::NoKey)?;
        Ok(format!("{}.{signature}", URL_SAFE_NO_PAD.encode(payload)))
    }

    /// Returns the fields of `token`, if this cluster signed it for `domain`.
    pub(super) fn verify_url_token(&self, domain: &str, token: &str) -> Result<String, TokenError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::Malformed);
        }
        let (payload, signature) = token.split_once('.').ok_or(TokenError::Malformed)?;
        let payload = URL_SAFE_NO_PAD.decode(payload).map_err(|_| TokenError::Malformed)?;
        let payload = String::from_utf8(payload).map_err(|_| TokenError::Malformed)?;
        let (id, fields) = payload.split_once(' ').ok_or(TokenError::Malformed)?;
        let keys = self.keys.current();
        let key = keys.verifying_key(id)?;
        if jwt::verify(signature, &format!("{domain}{payload}"), key) {
            Ok(fields.to_owned())
        } else {
            Err(TokenError::BadSignature)
        }
    }
}

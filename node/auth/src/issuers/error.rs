//! The reasons for refusing an issuer's token, with messages that tell a developer what to change.
//!
//! The caller sees these messages. They may quote the token, which the caller has anyway. They
//! quote the configuration only if the token's signature is valid, or if its issuer is spelled
//! almost like a configured one.

use std::fmt;

use proto::{Problem, ProblemCode};
use thiserror::Error;

use super::TOKEN_BYTES_MAX;

/// Why a token of an external issuer is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum IssuerError {
    /// The token is longer than the limit.
    #[error(
        "the token has {0} bytes, and at most {TOKEN_BYTES_MAX} are allowed; have the provider \
         leave out claims such as `groups`"
    )]
    TooLong(usize),
    /// The header or the claims are not JSON objects.
    #[error("the token's header or claims are not valid JSON")]
    Malformed,
    /// No configured issuer has this `iss`.
    #[error("the token's issuer {0} is not in auth.issuers")]
    UnknownIssuer(Quoted),
    /// A configured issuer is spelled almost like the token's.
    #[error(
        "the token's issuer is {found}, but auth.issuers has {configured}; they must match exactly"
    )]
    MisspelledIssuer {
        /// The claim `iss`.
        found: Quoted,
        /// The similar issuer.
        configured: Quoted,
    },
    /// The issuer is listed in `previous_issuers`.
    #[error(
        "the token's issuer {0} has been replaced; sign in again to get a token of the new one"
    )]
    PreviousIssuer(Quoted),
    /// The header names an algorithm that no key can have.
    #[error(
        "the token is signed with {0}; have the provider use RS256, RS384, RS512, PS256, PS384, \
         PS512, ES256, ES384 or EdDSA"
    )]
    UnsupportedAlgorithm(Quoted),
    /// The issuer's keys have not been loaded yet.
    #[error("the keys of the token's issuer have not been loaded yet; the node's log says why")]
    NoKeys,
    /// None of the issuer's keys has the header's `kid`.
    #[error("the issuer has no usable key with the token's `kid` {0}")]
    UnknownKey(Quoted),
    /// The key is bound to another algorithm than the header's.
    #[error(
        "the token is signed with {0}, but the issuer's key is not for that algorithm; for an RSA \
         key without `alg`, set rsa_algorithm in auth.issuers"
    )]
    WrongAlgorithm(Quoted),
    /// The signature does not match the key.
    #[error("the token's signature does not match the issuer's key")]
    BadSignature,
    /// The issuer made the token for something else, such as announcing a logout.
    #[error("a token of the type {0} does not sign a user in; send an access token or an ID token")]
    WrongType(Quoted),
    /// The token is meant for another service.
    #[error(
        "the token's `{claim}` claim is {found}, but it must include one of {expected:?}; check \
         `audience` and `audience_claim` in auth.issuers"
    )]
    WrongAudience {
        /// The name of the claim that was checked.
        claim: String,
        /// Its value.
        found: Quoted,
        /// The configured audiences.
        expected: Vec<String>,
    },
    /// The time in `exp` has passed.
    #[error("the access token has expired")]
    Expired,
    /// The time in `nbf` or `iat` has not come yet.
    #[error("the token is valid only in {0} s; check the clocks of the provider and of this node")]
    Premature(u64),
    /// A claim is missing or has an unusable value.
    #[error("the token's `{claim}` claim {reason}")]
    BadClaim {
        /// The claim's name.
        claim: String,
        /// What is wrong with the claim, phrased to follow its name in the error message.
        reason: String,
    },
}

impl IssuerError {
    pub(super) fn bad_claim(claim: &str, reason: impl fmt::Display) -> Self {
        Self::BadClaim { claim: claim.to_owned(), reason: reason.to_string() }
    }

    /// Returns whether fetching the issuer's keys again might make the token verify.
    ///
    /// This includes a bad signature. A token that is signed with a new key fails that way if the
    /// new key has no `kid`, or has the same `kid` as the key that it replaces.
    pub(super) fn may_lack_key(&self) -> bool {
        matches!(
            self,
            Self::NoKeys | Self::UnknownKey(_) | Self::WrongAlgorithm(_) | Self::BadSignature
        )
    }
}

impl From<IssuerError> for Problem {
    fn from(error: IssuerError) -> Self {
        let problem = Self::new(ProblemCode::Unauthenticated, error.to_string());
        match error {
            // The issuer's keys have not been loaded, so the token may well be valid. Return a
            // retryable error, because a 401 response would make the client sign in again or sign
            // out.
            IssuerError::NoKeys => Self::new(ProblemCode::Unavailable, error.to_string())
                .with_retry_after(std::time::Duration::from_secs(1)),
            IssuerError::UnknownIssuer(_)
            | IssuerError::MisspelledIssuer { .. }
            | IssuerError::PreviousIssuer(_) => problem.with_field("iss"),
            IssuerError::WrongAudience { claim, .. } | IssuerError::BadClaim { claim, .. } => {
                problem.with_field(claim)
            }
            _ => problem,
        }
    }
}

/// A value from a token, formatted as JSON for an error message. It is truncated and limited to
/// ASCII, so that it is safe in a log line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quoted(String);

impl Quoted {
    const CHARS_MAX: usize = 200;

    pub(super) fn new(value: impl Into<serde_json::Value>) -> Self {
        let json = match value.into() {
            serde_json::Value::Null => return Self("missing".to_owned()),
            value => value.to_string(),
        };
        let printable = |c: char| if matches!(c, ' '..='~') { c } else { '?' };
        Self(json.chars().take(Self::CHARS_MAX).map(printable).collect())
    }
}

impl fmt::Display for Quoted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

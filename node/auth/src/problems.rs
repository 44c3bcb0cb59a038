//! Converts token, password and rate limit errors into the RFC 9457 problems that clients see.

use std::time::Duration;

use proto::{Problem, ProblemCode};

use super::passwords::HashQueueFull;
use super::rate_limits::RateLimitError;
use super::tokens::TokenError;

/// Converts an error about one of the cluster's own tokens.
pub fn from_token(error: TokenError) -> Problem {
    match error {
        TokenError::NoKey => {
            Problem::new(ProblemCode::Unavailable, "the cluster has no signing key yet")
                .with_retry_after(Duration::from_secs(1))
        }
        // The token may be valid: this node may just not have learnt its key yet. So return a
        // retryable error rather than 401, which would make the client sign in again or sign out.
        TokenError::NewerKey => Problem::new(
            ProblemCode::Unavailable,
            "this node does not have the token's signing key yet",
        )
        .with_retry_after(Duration::from_secs(1)),
        TokenError::Expired => {
            Problem::new(ProblemCode::Unauthenticated, "the access token has expired")
        }
        TokenError::Malformed => Problem::new(
            ProblemCode::Unauthenticated,
            "the token is neither an access token of this cluster nor a signed JWT with an `iss` \
             claim; if your provider's access tokens are opaque or encrypted, send the ID token",
        ),
        TokenError::UnknownKey | TokenError::BadSignature => Problem::new(
            ProblemCode::Unauthenticated,
            "the token has no `iss` claim, and no current key of this cluster has signed it",
        ),
    }
}

/// The refusal of a request that does not fit in the memory budget.
pub fn memory_exhausted() -> Problem {
    let detail = "too many requests of this caller, or of all callers, are in progress; wait for \
                  their responses and retry";
    Problem::new(ProblemCode::Overloaded, detail).with_retry_after(Duration::from_secs(1))
}

impl From<HashQueueFull> for Problem {
    fn from(error: HashQueueFull) -> Self {
        Self::new(ProblemCode::Overloaded, "too many sign-ins are in progress")
            .with_retry_after(error.retry_after)
    }
}

impl From<RateLimitError> for Problem {
    fn from(error: RateLimitError) -> Self {
        Self::from_code(ProblemCode::RateLimited).with_retry_after(error.retry_after)
    }
}

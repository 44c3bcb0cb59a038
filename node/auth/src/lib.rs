//! Authentication and rate limiting: who a client is, and how much it may ask for.
//!
//! Any node must recognise any client, and a revoked credential must stop working on all of them.
//! Tokens are signed, so that any node can verify them. Revocations are part of the replicated
//! state, so that every node learns of them. What a user may do in a conversation is a separate
//! question, which `chat` answers.
//!
//! # From password to request
//!
//! 1. A user signs in. `passwords` checks the password against its Argon2id hash. These checks wait
//!    in a bounded queue, which is shared fairly between client addresses.
//! 2. The device gets two `tokens`. The access token is a JWT signed with a cluster key, which any
//!    node can verify. The refresh token is a secret that only the user's shard can verify.
//! 3. Connections and REST requests present the access token to `verify_token` in `authenticator`.
//!    The token proves who signed in; the user's shard says whether that session still exists.
//!
//! An identity provider can instead sign the JWTs (`issuers`), in which case the account and device
//! are created on first use. Backends use API keys and operators use operator tokens; `api_keys`
//! checks both against their hashes in the cluster config.
//!
//! # Limits
//!
//! `rate_limits` counts messages, HTTP requests and password attempts, on each node separately.
//! These limits stop a runaway client. When the node itself is overloaded, admission control
//! (`try_acquire` in `rate_limits::admission`) refuses the senders with the most messages in
//! flight. The cost of a request is charged separately, by `runtime::cost`.
//!
//! # Invariants
//!
//! * A key is used only with its own algorithm, whatever a token's header claims.
//! * Passwords, refresh tokens and API keys are stored only as hashes.
//! * A node trusts its local copy of the sessions and API keys for only a few seconds after a read
//!   barrier (Raft's ReadIndex) has confirmed that the copy is current. So even a node that is cut
//!   off from the others stops accepting a revoked credential.
//! * Verifying a nonexistent user costs as much as verifying a wrong password.

pub mod api_keys;
pub mod authenticator;
pub mod display_name;
pub mod issuers;
mod jwt;
pub mod passwords;
pub mod problems;
pub mod rate_limits;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod tokens;

//! Proposes commands on behalf of requests, and retries when the outcome is unknown. Retrying is
//! safe because the commands are idempotent.

use chat::{CommitInfo, KeyBackupCommand, Outcome, UserCommand, UserId};
use proto::{Problem, ProblemCode};

use super::router::{Certainty, RouteError, Router};
use crate::problems;

/// Maximum number of attempts while the outcome stays unknown. Each attempt is bounded by the
/// router's timeout. Further retries are left to the client.
const ATTEMPTS_MAX: usize = 2;

/// The outcome of a proposal.
pub struct ProposalResult {
    /// What the state machine has decided.
    pub outcome: Outcome,
    /// Whether the command was proposed more than once. If so, an earlier attempt may have been
    /// applied, and the retry may have been refused only because the command had already taken
    /// effect.
    pub retried: bool,
}

/// Proposes an encoded idempotent command to the shard that owns `slot`.
pub async fn propose(
    router: &Router,
    slot: u16,
    command: bytes::Bytes,
) -> Result<ProposalResult, Problem> {
    // A committed command that cannot be decoded stops every replica, so check that it decodes
    // before proposing it.
    if let Err(error) = proto::decode_command(&command) {
        tracing::error!(%error, "not proposing a command that cannot be decoded");
        return Err(Problem::from_code(ProblemCode::Internal));
    }
    let mut last_error = RouteError::Unknown;
    for attempt in 0..ATTEMPTS_MAX {
        match router.submit(slot, command.clone()).await {
            Ok(outcome) => return Ok(ProposalResult { outcome, retried: attempt > 0 }),
            Err(error) if error.certainty() == Certainty::Unknown => last_error = error,
            // Return a definite failure only if it comes from the first attempt. A retry follows an
            // attempt whose outcome is unknown. Even if the retry definitely fails, that earlier
            // attempt may have been applied, so the outcome stays unknown.
            Err(error) if attempt == 0 => return Err(problems::from_route(&error)),
            Err(_) => break,
        }
    }
    Err(problems::from_route(&last_error))
}

/// Converts a refusal or conflict into a problem. Accepted and duplicate commands succeed.
pub fn require_accepted(outcome: &Outcome) -> Result<(), Problem> {
    commit_info(outcome).map(drop)
}

/// Like [`require_accepted`], but also returns the values that the state machine assigned to the
/// command.
pub fn commit_info(outcome: &Outcome) -> Result<CommitInfo, Problem> {
    match outcome {
        Outcome::Accepted(info) | Outcome::Duplicate(info) => Ok(*info),
        Outcome::Refused(refusal) => Err(Problem::from(refusal)),
        Outcome::Conflict(conflict) => Err(Problem::from(conflict)),
    }
}

/// Proposes a command to a user's shard.
pub async fn propose_to_user(
    router: &Router,
    user: &UserId,
    command: &UserCommand,
) -> Result<ProposalResult, Problem> {
    propose(router, user.slot(), proto::encode_user_command(user, command)).await
}

/// Proposes a command for a user's key backup, and converts a refusal or conflict into a problem.
pub async fn propose_to_key_backup(
    router: &Router,
    user: &UserId,
    command: KeyBackupCommand,
) -> Result<(), Problem> {
    let command = proto::Command::KeyBackup { user: user.clone(), command }.encode();
    require_accepted(&propose(router, user.slot(), command).await?.outcome)
}

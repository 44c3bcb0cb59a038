//! Dry runs of metadata commands, and conversion of refusals and partial failures into problems.

use cluster_config::{ClusterConfig, Command, Outcome, Refusal, apply};
use proto::{Problem, ProblemCode};

use super::ApiError;

/// Returns the config that `command` would produce, without proposing it. The command's effect must
/// not depend on the time.
///
/// # Errors
/// The refusal that the metadata group would return.
pub(super) fn simulate(
    config: &ClusterConfig,
    command: &Command,
) -> Result<ClusterConfig, Problem> {
    simulate_at(config, 0, command)
}

/// Like [`simulate`], for a command whose effect depends on the time `at_ms`.
///
/// # Errors
/// The refusal that the metadata group would return.
pub(super) fn simulate_at(
    config: &ClusterConfig,
    at_ms: u64,
    command: &Command,
) -> Result<ClusterConfig, Problem> {
    let mut after = Some(config.clone());
    match apply(&mut after, at_ms, "foreseen", command).outcome {
        Outcome::Refused(refusal) => Err(refusal_problem(&refusal)),
        Outcome::Accepted { .. } | Outcome::Unchanged { .. } => {
            Ok(after.expect("no command removes the cluster config"))
        }
    }
}

/// Adjusts the error of a multi-step change that failed after `done` steps. Those steps are not
/// rolled back, so the error must not claim that nothing happened.
pub(super) fn partial_failure(ApiError(mut problem): ApiError, done: usize) -> ApiError {
    if done > 0 {
        problem.detail = format!("the change was only partly applied: {}", problem.detail);
        if matches!(problem.code, ProblemCode::Unavailable | ProblemCode::Overloaded) {
            problem.code = ProblemCode::UnknownOutcome;
        }
    }
    ApiError(problem)
}

/// Converts a refusal of the metadata group into a problem.
pub(super) fn refusal_problem(refusal: &Refusal) -> Problem {
    use Refusal as R;
    let code = match refusal {
        R::NoSuchNode(_)
        | R::NoSuchKey(_)
        | R::NoSuchOperator(_)
        | R::NoSuchSecret
        | R::NoSuchApiKey(_)
        | R::NoSuchGroup(_) => ProblemCode::NotFound,
        R::NoSuchJoinToken | R::NoSuchClaim => ProblemCode::NotAllowed,
        R::OutOfBounds { .. } | R::EvenVoters => ProblemCode::InvalidRequest,
        R::NameTaken(_) | R::ApiKeyExists(_) => ProblemCode::NameTaken,
        R::NotBootstrapped
        | R::AlreadyBootstrapped
        | R::KeyExists(_)
        | R::LastKey
        | R::TooManyApiKeys
        | R::InvalidTransition { .. }
        | R::NoCaKey
        | R::IdentityMismatch(_)
        | R::StalePlan { .. }
        | R::NodeNotEligible { .. }
        | R::NotMoving(_)
        | R::MoveInProgress(_)
        | R::SplitInProgress(_)
        | R::Frozen(_)
        | R::NotSplitting(_)
        | R::StillVoter { .. }
        | R::NotDecommissioned { .. }
        | R::RotationInProgress
        | R::CannotRenew { .. }
        | R::JoiningNodeTooOld { .. }
        | R::LevelMismatch { .. }
        | R::LevelNotSupported { .. }
        | R::LastOperator => ProblemCode::ClusterRefused,
    };
    let problem = Problem::new(code, refusal.to_string());
    match refusal {
        R::OutOfBounds { what } => problem.with_field(what),
        _ => problem,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_failure_is_reported_as_partly_applied() {
        let fail_after = |code, done| {
            let ApiError(problem) = partial_failure(Problem::new(code, "why").into(), done);
            (problem.code, problem.detail)
        };
        let expected = "the change was only partly applied: why".to_owned();
        for code in [ProblemCode::Unavailable, ProblemCode::Overloaded] {
            assert_eq!(fail_after(code, 0), (code, "why".to_owned()));
            assert_eq!(fail_after(code, 1), (ProblemCode::UnknownOutcome, expected.clone()));
        }
        assert_eq!(
            fail_after(ProblemCode::ClusterRefused, 2),
            (ProblemCode::ClusterRefused, expected)
        );
    }
}

//! Builds the results of user commands.

use crate::event::{UserApplyResult, UserEvent, UserWriteSet};
use crate::number::Timestamp;
use crate::outcome::{CommitInfo, Outcome, Refusal};

pub(super) fn accepted(
    at: Timestamp,
    event: Option<UserEvent>,
    writes: UserWriteSet,
) -> UserApplyResult {
    let outcome = Outcome::Accepted(CommitInfo { at, ..CommitInfo::default() });
    UserApplyResult { outcome, event, writes }
}

pub(super) fn no_op(at: Timestamp) -> UserApplyResult {
    accepted(at, None, UserWriteSet::default())
}

pub(super) fn refused(refusal: Refusal) -> UserApplyResult {
    outcome_only(Outcome::Refused(refusal))
}

pub(super) fn outcome_only(outcome: Outcome) -> UserApplyResult {
    UserApplyResult { outcome, event: None, writes: UserWriteSet::default() }
}

//! A check that remains only so that the logs of earlier versions replay to the same state.

use crate::number::{ChangeNumber, Seq};
use crate::outcome::Refusal;
use crate::state::ConversationHead;

/// Checks the change number with which a reaction is erased. Version 0.1 erased the reaction's text
/// from that change, and so refused a number outside the change log.
pub(super) fn check_erased_change(
    head: &ConversationHead,
    change: ChangeNumber,
) -> Result<(), Refusal> {
    if change == ChangeNumber(0) || change > head.last_change {
        return Err(Refusal::BeyondEnd { last: Seq(head.last_change.0) });
    }
    Ok(())
}

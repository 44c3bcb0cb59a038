//! The membership workload: removes one member from a group and adds it again, repeatedly, while
//! all members keep sending.
//!
//! When a message races with a removal, the outcome of the message must depend only on which of the
//! two is committed first.

use std::sync::Arc;
use std::time::Duration;

use checkers::{OpKind, OpTransport, OpValue};
use synod_client::{Certainty, RestError};
use tokio::time::sleep;

use super::native::NativeClient;
use super::shared::SharedState;
use crate::recorder::OpContext;
use crate::rng::SeededRng;

/// Maximum number of attempts to add the member back if it is outside the group when the run stops.
const FINAL_ADD_TRIES_MAX: u32 = 3;

/// Alternately removes and adds one member of the group (the churning member) until the run stops.
/// If the member is then outside the group, tries to add it back.
pub(crate) async fn churn_member(
    shared: Arc<SharedState>,
    owner: Arc<NativeClient>,
    chat: usize,
    mut rng: SeededRng,
) {
    let (Some(member), Some(group)) = (
        shared.population.chats[chat].churning_member,
        shared.population.chats[chat].group.clone(),
    ) else {
        return;
    };
    let churning_groups =
        shared.population.chats.iter().filter(|chat| chat.churning_member.is_some()).count() as u64;
    let per_mille = u64::from(shared.plan.workload.membership_changes).max(1);
    let mean_ms = 1_000_000 * churning_groups / per_mille;
    let mut process = shared.recorder.new_process();
    let mut is_member = true;
    let mut final_tries = 0;
    let user = shared.population.actors[member].user.clone();
    loop {
        let stopping = shared.is_stopping();
        final_tries += u32::from(stopping);
        if stopping && (is_member || final_tries > FINAL_ADD_TRIES_MAX) {
            return;
        }
        if !stopping {
            shared.sleep_unless_stopped(rng.duration_between(mean_ms / 4, mean_ms * 7 / 4)).await;
            if is_member && shared.is_stopping() {
                return;
            }
        }
        let Some(client) = owner.client() else {
            sleep(Duration::from_millis(50)).await;
            continue;
        };
        let conv = shared.conv_refs[chat];
        let by = shared.slots[owner.actor()].device;
        let (add, remove) = if is_member {
            (Vec::new(), vec![shared.slots[member].user])
        } else {
            (vec![shared.slots[member].user], Vec::new())
        };
        let value = |error| {
            let add = add.clone();
            let remove = remove.clone();
            OpValue::ChangeMembers { conv, by, add, remove, at_seq: None, error }
        };
        let context = OpContext { process, node: 0, transport: OpTransport::Rest };
        shared.recorder.record(context, OpKind::Invoke, value(None));
        let result = if is_member {
            client.remove_member(&group, &user).await
        } else {
            client.add_members(&group, std::slice::from_ref(&user)).await
        };
        match result {
            Ok(()) => {
                shared.recorder.record(context, OpKind::Ok, value(None));
                is_member = !is_member;
            }
            Err(error) => {
                let unknown = error.certainty() == Certainty::Unknown;
                let kind = if unknown { OpKind::Info } else { OpKind::Fail };
                shared.recorder.record(
                    context,
                    kind,
                    value(Some(shared.recorder.error_code(error_code(&error)))),
                );
                if unknown {
                    process = shared.recorder.new_process();
                }
                sleep(Duration::from_millis(200)).await;
            }
        }
    }
}

/// Returns the error code to record in the history.
pub(crate) fn error_code(error: &RestError) -> &str {
    match error {
        RestError::Refused { problem, .. } => &problem.code,
        RestError::Unavailable(_) => "unavailable",
        RestError::Unknown(_) => "unanswered",
        RestError::InvalidResponse(_) | RestError::SessionMismatch => "bad_answer",
        RestError::InvalidConfig(_) => "bad_config",
    }
}

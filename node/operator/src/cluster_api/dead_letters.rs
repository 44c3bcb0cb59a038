//! Admin endpoints for dead letters, the push notifications that could not be delivered.
//!
//! Retrying or discarding one is a command to the recipient's shard. The operator's name is
//! recorded in the audit log.

use std::ops::Range;
use std::sync::Arc;

use api::caller::Backend;
use api::extract::PathParam;
use api::problems::ApiError;
use api::proposals::require_accepted;
use api_types::cluster::{DeadLetterInfo, DeadLetterList};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use chat::{Outcome, PushCommand, Refusal, UserCommand};
use futures::future::join_all;
use proto::{Problem, ProblemCode};
use shard::read::query::Shards;
use workers::push::{self, DeadLetterId, LISTED_MAX};

use super::{AdminState, ApiState, Operator};

/// List dead letters
///
/// Lists the dead letters of the whole cluster.
#[utoipa::path(
    get, path = "/v1/cluster/dead-letters",
    operation_id = "listDeadLetters",
    responses((status = 200, description = "OK", body = DeadLetterList)),
)]
pub(super) async fn list(
    State(admin): State<Arc<AdminState>>,
    Operator(_): Operator,
) -> Result<Json<DeadLetterList>, ApiError> {
    let config = admin.meta.config();
    let shards = config.shards.iter().map(|(group, shard)| (group.0, shard.slots.clone()));
    let shards: Vec<(u32, Range<u16>)> = shards.collect();
    Ok(Json(collect_letters(&admin.api, &shards).await?))
}

/// Collects the dead letters of all `shards`, each given as its group id and its slots.
async fn collect_letters(
    api: &ApiState,
    shards: &[(u32, Range<u16>)],
) -> Result<DeadLetterList, Problem> {
    let mut reads = Vec::new();
    for (_, slots) in shards {
        reads.push(api.background.run(read_shard(api.shards.clone(), slots.clone())));
    }
    let results = join_all(reads).await;
    let mut letters = Vec::new();
    let mut unresponsive_shards = Vec::new();
    for ((group, _), result) in shards.iter().zip(results) {
        let (found, is_current) = result?;
        letters.extend(found);
        unresponsive_shards.extend((!is_current).then_some(*group));
    }
    let more = letters.len() > LISTED_MAX;
    letters.truncate(LISTED_MAX);
    Ok(DeadLetterList { letters, more, unresponsive_shards })
}

/// Returns the dead letters of one shard, and whether the list is up to date. If the shard has no
/// leader, the list comes from any replica that responds, and may be stale.
async fn read_shard(
    shards: Shards,
    slots: Range<u16>,
) -> Result<(Vec<DeadLetterInfo>, bool), Problem> {
    let is_current = shards.router().read_barrier(slots.start).await.is_ok();
    match push::list_dead_letters(&shards, slots).await {
        Err(problem) if problem.code == ProblemCode::Unavailable => Ok((Vec::new(), false)),
        result => Ok((result?, is_current)),
    }
}

/// Retry a dead letter
///
/// Queues the notification again under a new number.
#[utoipa::path(
    post, path = "/v1/cluster/dead-letters/{letter}/retry",
    operation_id = "retryDeadLetter",
    params(("letter" = String, Path, description = "The dead letter's id")),
    responses((status = 204, description = "Done")),
)]
pub(super) async fn retry(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    PathParam(letter): PathParam,
) -> Result<StatusCode, ApiError> {
    admin
        .api
        .audit(
            &Backend { actor: operator_name },
            format!("retry of dead letter {letter} requested"),
        )
        .await?;
    resolve_letter(&admin.api, &letter, |number| PushCommand::RetryDeadLetter { number }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Discard a dead letter
///
/// Discards a dead letter.
#[utoipa::path(
    delete, path = "/v1/cluster/dead-letters/{letter}",
    operation_id = "discardDeadLetter",
    params(("letter" = String, Path, description = "The dead letter's id")),
    responses((status = 204, description = "Done")),
)]
pub(super) async fn discard(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    PathParam(letter): PathParam,
) -> Result<StatusCode, ApiError> {
    admin
        .api
        .audit(
            &Backend { actor: operator_name },
            format!("discard of dead letter {letter} requested"),
        )
        .await?;
    resolve_letter(&admin.api, &letter, |number| PushCommand::DiscardDeadLetter { number }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Proposes the command that retries or discards `letter`; `command` builds it from the letter's
/// number.
async fn resolve_letter(
    api: &ApiState,
    letter: &str,
    command: fn(u64) -> PushCommand,
) -> Result<(), Problem> {
    let not_found = || {
        let detail = "no such dead letter; list them with `synod dead-letter ls`";
        Problem::new(ProblemCode::NotFound, detail)
    };
    let letter = DeadLetterId::parse(letter).ok_or_else(not_found)?;
    let user = push::find_recipient(&api.shards, letter).await?.ok_or_else(not_found)?;
    let command = UserCommand::Push { push: letter.push, command: command(letter.number) };
    let proposed = api.propose_to_user(&user, &command).await?;
    match proposed.outcome {
        // The proposal was sent more than once. The dead letter existed before the first attempt
        // and is gone now. So the first attempt succeeded, and only its response was lost.
        Outcome::Refused(Refusal::NoSuchRegistration) if proposed.retried => Ok(()),
        Outcome::Refused(Refusal::NoSuchRegistration) => Err(not_found()),
        Outcome::Refused(Refusal::OutOfOrder { .. }) => {
            let detail =
                "too many notifications are pending for this registration; fix the receiver first";
            Err(Problem::new(ProblemCode::ClusterRefused, detail))
        }
        outcome => require_accepted(&outcome),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use chat::{ConversationId, PushId, PushTarget, Seq};

    use super::*;
    use api::testing::fake_node;
    use shard::testing::{FakeCluster, InjectedFault, user};

    /// Group id and slots of two shards.
    const SHARDS: [(u32, Range<u16>); 2] = [(1, 0..8192), (2, 8192..chat::SLOTS)];

    /// Creates user `name` with a dead letter for a message from `from`, and returns the letter's
    /// id.
    fn create_dead_letter(fake: &FakeCluster, from: &str, name: &str) -> String {
        fake.create_user(name, 2);
        let recipient = user(name);
        let conversation = ConversationId::direct(&user(from), &recipient);
        let to = chat::ListTarget::Peer(user(from));
        let link = UserCommand::AddToList {
            conversation,
            to,
            joined: chat::ChangeNumber(0),
            is_unsolicited: false,
            adder: None,
        };
        let target =
            PushTarget::Webhook { url: "https://example.org/".to_owned(), secret: [7; 32] };
        let pushes = [
            PushCommand::Add { device: chat::DeviceId(2), target },
            PushCommand::Notify { after: 0, items: vec![(conversation, Seq(1))] },
            PushCommand::GiveUp { number: 1, attempts: 4, reason: "answered 503".to_owned() },
        ];
        let push = PushId(7);
        let pushes = pushes.into_iter().map(|command| UserCommand::Push { push, command });
        for command in [link].into_iter().chain(pushes) {
            require_accepted(&fake.apply_user(&recipient, &command))
                .expect("the command is accepted");
        }
        DeadLetterId { slot: recipient.slot(), push, number: 1 }.to_string()
    }

    #[tokio::test]
    async fn retry_and_discard_apply_once_despite_a_lost_response() {
        let commands: [fn(u64) -> PushCommand; 2] = [
            |number| PushCommand::RetryDeadLetter { number },
            |number| PushCommand::DiscardDeadLetter { number },
        ];
        for command in commands {
            let (fake, api) = fake_node();
            let letter = create_dead_letter(&fake, "anna", "ben");
            let response = collect_letters(&api, &SHARDS).await.expect("readable");
            assert_eq!(response.letters[0].id, letter, "{response:?}");
            assert_eq!((response.more, response.unresponsive_shards), (false, vec![]));
            fake.faults.lock().push_back(InjectedFault::ResponseLost);
            resolve_letter(&api, &letter, command).await.expect("the first attempt succeeded");
            let response = collect_letters(&api, &SHARDS).await.expect("readable");
            assert_eq!(response.letters, []);
            let again = resolve_letter(&api, &letter, command)
                .await
                .expect_err("the letter no longer exists");
            assert_eq!(again.code, ProblemCode::NotFound);
        }
    }

    #[tokio::test]
    async fn malformed_letter_id_is_not_found() {
        let (_, api) = fake_node();
        for name in ["", "7", "7-0000000000000007", "16384-0000000000000007-1", "7-seven-1"] {
            let result =
                resolve_letter(&api, name, |number| PushCommand::RetryDeadLetter { number }).await;
            assert_eq!(result.expect_err(name).code, ProblemCode::NotFound);
        }
    }

    #[tokio::test]
    async fn unreachable_shards_are_reported_with_local_results() {
        let (fake, api) = fake_node();
        create_dead_letter(&fake, "anna", "ben");
        fake.partitioned.store(true, Ordering::Relaxed);
        let response = collect_letters(&api, &SHARDS).await.expect("readable");
        assert_eq!(response.unresponsive_shards, [1, 2], "{response:?}");
        assert_eq!(response.letters.len(), 1, "{response:?}");
    }

    #[tokio::test]
    async fn listing_is_truncated_at_1000_letters() {
        let (fake, api) = fake_node();
        for number in 0..=1000 {
            create_dead_letter(&fake, "anna", &format!("ben{number}"));
        }
        let response = collect_letters(&api, &SHARDS).await.expect("readable");
        assert_eq!((response.letters.len(), response.more), (1000, true));
    }
}

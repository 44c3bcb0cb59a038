//! The reaction workload: members react to random messages through random nodes.
//!
//! A request is retried on a random node with the same change id until its outcome is known. The
//! final reads fetch every conversation's changes from every node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use checkers::{ChangeKind, OpKind, OpTransport, OpValue, payload_hash};
use futures::{StreamExt as _, stream};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use transport::http::Method;

use super::reads::{self, RestResult};
use super::shared::SharedState;
use crate::recorder::OpContext;
use crate::rng::SeededRng;

/// Number of reaction tasks. Each has one request in flight.
const REACTION_TASKS: u64 = 2;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Concurrency of the final reads.
const CONCURRENT_READS: usize = 8;

struct ReactionRequest {
    chat: usize,
    actor: usize,
    /// The seq of the target message.
    seq: u64,
    /// The unique reaction text, also used as the change id.
    name: String,
}

enum AttemptResult {
    Applied(u64),
    /// Definitely not applied, and a retry would be refused too.
    Refused(String),
    /// Definitely not applied, but a retry may succeed.
    Retryable(String),
    Unknown,
}

/// Starts the reaction tasks, if the workload has reactions.
pub(crate) fn start(shared: &Arc<SharedState>, seed: u64, tasks: &mut JoinSet<()>) {
    if shared.plan.workload.reactions > 0 {
        for task in 0..REACTION_TASKS {
            let rng = SeededRng::new(seed, 8000 + task);
            tasks.spawn(reaction_loop(Arc::clone(shared), task, rng));
        }
    }
}

async fn reaction_loop(shared: Arc<SharedState>, task: u64, mut rng: SeededRng) {
    let mean_ms = 1_000_000 * REACTION_TASKS / u64::from(shared.plan.workload.reactions);
    let mut process = shared.recorder.new_process();
    let mut number = 0;
    loop {
        shared.sleep_unless_stopped(rng.duration_between(mean_ms / 2, mean_ms * 3 / 2)).await;
        if shared.is_stopping() {
            return;
        }
        let chat = rng.index(shared.population.chats.len());
        let spec = &shared.population.chats[chat];
        let head = shared.head(chat);
        let actor = *rng.pick(&spec.members);
        // Skip the member who is repeatedly removed and added (the churning member), who cannot see
        // messages while removed. Also skip encrypted conversations, which carry reactions inside
        // their ciphertext.
        if head == 0 || spec.encrypted || spec.churning_member == Some(actor) {
            continue;
        }
        number += 1;
        let seq = 1 + rng.below(head);
        let name = format!("{task}.{number}");
        if react(&shared, process, &ReactionRequest { chat, actor, seq, name }, &mut rng).await {
            process = shared.recorder.new_process();
        }
    }
}

/// Retries one reaction until its outcome is known, it times out or the run stops. Returns `true`
/// if the outcome is unknown.
async fn react(
    shared: &SharedState,
    process: u32,
    request: &ReactionRequest,
    rng: &mut SeededRng,
) -> bool {
    let conv = shared.conv_refs[request.chat];
    let device = shared.slots[request.actor].device;
    // The hash that identifies the change covers only the author and the target message. It cannot
    // cover the reaction's text, because that text is lost when a later reaction replaces it.
    let hash = payload_hash(
        shared.population.actors[request.actor].user.as_str(),
        &request.seq.to_string(),
    );
    let context = OpContext { process, node: 0, transport: OpTransport::Rest };
    let record = |kind, number, code: Option<&str>| {
        let error = code.map(|code| shared.recorder.error_code(code));
        shared.recorder.record(
            context,
            kind,
            OpValue::Change { conv, device, hash, number, error },
        );
    };
    let deadline = Instant::now() + Duration::from_secs(shared.plan.workload.send_timeout_seconds);
    record(OpKind::Invoke, 0, None);
    let mut maybe_applied = false;
    loop {
        let node = rng.index(shared.plan.nodes.len());
        let (is_final, code) = match attempt(shared, node, request).await {
            AttemptResult::Applied(number) => {
                record(OpKind::Ok, number, None);
                return false;
            }
            AttemptResult::Refused(code) => (true, code),
            AttemptResult::Retryable(code) => (false, code),
            AttemptResult::Unknown => {
                maybe_applied = true;
                (false, "unanswered".to_owned())
            }
        };
        if is_final || shared.is_stopping() || Instant::now() >= deadline {
            let kind = if maybe_applied { OpKind::Info } else { OpKind::Fail };
            record(kind, 0, Some(code.as_str()));
            return maybe_applied;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn attempt(shared: &SharedState, node: usize, request: &ReactionRequest) -> AttemptResult {
    let id = shared.population.chats[request.chat].id;
    let path = format!("/v1/messages/{id}-{}/reaction", request.seq);
    let body = Bytes::from(json!({"reaction": request.name, "changeId": request.name}).to_string());
    match reads::request_json(shared, Method::PUT, node, request.actor, &path, Some(body)).await {
        RestResult::Success(response) => {
            AttemptResult::Applied(response["change"].as_u64().unwrap_or(0))
        }
        RestResult::NoResponse => AttemptResult::Unknown,
        RestResult::Failure(code) => match code.as_str() {
            "unknown_outcome" | "internal" => AttemptResult::Unknown,
            "unavailable" | "overloaded" | "rate_limited" | "unreachable" => {
                AttemptResult::Retryable(code)
            }
            _ => AttemptResult::Refused(code),
        },
    }
}

/// Reads all reactions from every node. Returns the reads that failed.
pub(crate) async fn final_reads(shared: &SharedState, deadline: Instant) -> Vec<String> {
    if shared.plan.workload.reactions == 0 {
        return Vec::new();
    }
    let nodes = shared.plan.final_nodes;
    let chats = shared.population.chats.len();
    let targets = (0..nodes).flat_map(|node| (0..chats).map(move |chat| (node, chat)));
    let reads = targets.map(|(node, chat)| read_changes(shared, node, chat, deadline));
    let missing: Vec<Option<String>> =
        stream::iter(reads).buffer_unordered(CONCURRENT_READS).collect().await;
    missing.into_iter().flatten().collect()
}

/// Reads and records one conversation's reactions from one node, retrying until the deadline.
/// Returns a description on failure.
async fn read_changes(
    shared: &SharedState,
    node: usize,
    chat: usize,
    deadline: Instant,
) -> Option<String> {
    let spec = &shared.population.chats[chat];
    let replica = u8::try_from(node + 1).expect("the node count fits in a u8");
    let mut after = 0;
    loop {
        let path = format!("/v1/conversations/{}/changes?after={after}&limit=100", spec.id);
        let page = match reads::http_get(shared, node, spec.members[0], &path).await {
            RestResult::Success(page) => page,
            // No message was ever sent to this conversation.
            RestResult::Failure(code) if code == "no_such_conversation" => return None,
            _ if Instant::now() >= deadline => {
                return Some(format!("the changes of conversation {chat} at n{}", node + 1));
            }
            _ => {
                sleep(RETRY_INTERVAL).await;
                continue;
            }
        };
        for change in page["changes"].as_array().into_iter().flatten() {
            let by = change["by"].as_str();
            let Some(by) = by.filter(|_| change["reaction"].is_string()) else { continue };
            let conv = shared.conv_refs[chat];
            let number = change["change"].as_u64().unwrap_or(0);
            let seq = change["sequence"].as_u64().unwrap_or(0);
            let hash = payload_hash(by, &seq.to_string());
            let what = ChangeKind::Reacted;
            shared.recorder.record_observation(
                replica,
                OpTransport::Rest,
                OpValue::FinalChange { conv, replica, number, seq, kind: what, hash },
            );
        }
        match page["next_after"].as_u64() {
            Some(next) => after = next,
            None => return None,
        }
    }
}

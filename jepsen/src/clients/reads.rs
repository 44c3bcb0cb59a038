//! The read workloads, all over REST: message history at the three consistency levels on every
//! node, presence, and the conversation list.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chat::ConversationId;
use checkers::{InboxEntry, MessageEntry, OpKind, OpTransport, OpValue, ReadLevel, payload_hash};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until};
use transport::http::{Method, Response};
use transport::{Certainty, DialError};

use super::population::parse_message_id;
use super::shared::SharedState;
use crate::recorder::OpContext;
use crate::rng::SeededRng;

/// A read starts this many messages before the highest seq that any client has seen. That is close
/// enough to the end that the page is not full, so the page shows where the log ends.
const READ_BEHIND_HEAD: u64 = 40;
const READER_TASKS: u64 = 6;
const PAGE_SIZE: usize = 100;

/// The result of a REST request: the JSON body, an error code, or no response (outcome unknown).
pub(crate) enum RestResult {
    Success(Value),
    Failure(String),
    NoResponse,
}

/// Sends an authenticated GET request to one node.
pub(crate) async fn http_get(
    shared: &SharedState,
    node: usize,
    actor: usize,
    path: &str,
) -> RestResult {
    request_json(shared, Method::GET, node, actor, path, None).await
}

/// Sends an authenticated request to one node and parses the JSON response.
pub(super) async fn request_json(
    shared: &SharedState,
    method: Method,
    node: usize,
    actor: usize,
    path: &str,
    body: Option<Bytes>,
) -> RestResult {
    match request_raw(shared, method, node, actor, path, body).await {
        Ok(response) => {
            let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
            match response.status {
                200 => RestResult::Success(body),
                _ => RestResult::Failure(body["code"].as_str().unwrap_or("no_code").to_owned()),
            }
        }
        Err(Certainty::Definite) => RestResult::Failure("unreachable".to_owned()),
        Err(Certainty::Unknown) => RestResult::NoResponse,
    }
}

/// Sends an authenticated request and returns the raw response. The error says whether the request
/// may have taken effect.
pub(super) async fn request_raw(
    shared: &SharedState,
    method: Method,
    node: usize,
    actor: usize,
    path: &str,
    body: Option<Bytes>,
) -> Result<Response, Certainty> {
    let token = &shared.slots[actor].credentials.access_token;
    let address = shared.plan.nodes[node];
    let response = shared.http.request(method, address, path, Some(token), body).await;
    response.map_err(|error| DialError::certainty(&error))
}

/// Percent-encodes all but the unreserved characters, for use in a path or query.
pub(crate) fn percent_encode(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Sleeps until the calling task's next tick. The ticks are spaced so that `tasks` tasks together
/// tick `per_mille` times per 1,000 seconds.
async fn wait_for_tick(next: &mut Instant, per_mille: u64, tasks: u64) {
    *next += Duration::from_micros(1_000_000_000 * tasks / per_mille.max(1));
    *next = (*next).max(Instant::now());
    sleep_until(*next).await;
}

/// Starts the read tasks that the workload enables.
pub(crate) fn start(shared: &Arc<SharedState>, seed: u64) {
    let workload = &shared.plan.workload;
    if workload.reads > 0 {
        for reader in 0..READER_TASKS {
            tokio::spawn(read_loop(Arc::clone(shared), SeededRng::new(seed, 1000 + reader)));
        }
    }
    if workload.presence > 0 {
        tokio::spawn(presence_loop(Arc::clone(shared), SeededRng::new(seed, 2000)));
    }
    if workload.inbox > 0 {
        tokio::spawn(inbox_loop(Arc::clone(shared), SeededRng::new(seed, 2001)));
    }
}

async fn read_loop(shared: Arc<SharedState>, mut rng: SeededRng) {
    let mut process = shared.recorder.new_process();
    let mut next = Instant::now();
    while !shared.is_stopping() {
        wait_for_tick(&mut next, u64::from(shared.plan.workload.reads) * 1000, READER_TASKS).await;
        let chat = rng.index(shared.population.chats.len());
        // Members who are currently removed read too, and must be refused.
        let actor = *rng.pick(&shared.population.chats[chat].members);
        let node = rng.index(shared.plan.nodes.len());
        let head = shared.head(chat);
        let (level, after) = match rng.below(4) {
            0 => (ReadLevel::Local, head.saturating_sub(4 * READ_BEHIND_HEAD)),
            1 => (ReadLevel::AtLeast(head), head.saturating_sub(READ_BEHIND_HEAD)),
            _ => (ReadLevel::Linearizable, head.saturating_sub(READ_BEHIND_HEAD)),
        };
        if read_page(&shared, &mut process, chat, actor, node, level, after).await {
            process = shared.recorder.new_process();
        }
    }
}

/// Reads and records one page. Returns `true` if the op is indeterminate.
async fn read_page(
    shared: &SharedState,
    process: &mut u32,
    chat: usize,
    actor: usize,
    node: usize,
    level: ReadLevel,
    after: u64,
) -> bool {
    let conv = shared.conv_refs[chat];
    let device = shared.slots[actor].device;
    let context = OpContext {
        process: *process,
        node: u8::try_from(node + 1).unwrap_or(0),
        transport: OpTransport::Rest,
    };
    let value =
        |entries, head, error| OpValue::Read { conv, device, level, after, entries, head, error };
    let is_churning = shared.population.chats[chat].churning_member == Some(actor);
    let mut path = format!(
        "/messages/{}?limit={PAGE_SIZE}",
        percent_encode(shared.population.path_name(chat, actor))
    );
    if after > 0 {
        path.push_str(&format!("&after_id={}-{after}", shared.population.chats[chat].id));
    }
    match level {
        ReadLevel::Linearizable => {}
        ReadLevel::Local => path.push_str("&consistency=local"),
        ReadLevel::AtLeast(seq) => {
            path.push_str(&format!("&consistency=at_least&at_least={seq}"));
        }
    }
    shared.recorder.record(context, OpKind::Invoke, value(Vec::new(), None, None));
    let (kind, value, unknown) = match http_get(shared, node, actor, &path).await {
        RestResult::Success(page) => {
            let entries = parse_entries(shared, &page);
            let last = entries.last().map_or(after, |entry| entry.seq);
            // Decide whether the page shows where the log ends. An empty page does not always show
            // that: `after` may be past the end, or older messages may be hidden from a member who
            // rejoined.
            let is_conclusive = !entries.is_empty() || (after == 0 && !is_churning);
            let reached_head = page["next_after_id"].is_null() && is_conclusive;
            (OpKind::Ok, value(entries, reached_head.then_some(last), None), false)
        }
        RestResult::Failure(code) => {
            let code = shared.recorder.error_code(&code);
            // A member may have left and rejoined. A lagging replica that has not seen the rejoin
            // yet may then refuse that member's non-linearizable read. Record such a refusal as
            // indeterminate, not as a failure.
            let may_lag = is_churning && level != ReadLevel::Linearizable;
            let kind = if may_lag { OpKind::Info } else { OpKind::Fail };
            (kind, value(Vec::new(), None, Some(code)), may_lag)
        }
        RestResult::NoResponse => (
            OpKind::Info,
            value(Vec::new(), None, Some(shared.recorder.error_code("unanswered"))),
            true,
        ),
    };
    shared.recorder.record(context, kind, value);
    unknown
}

fn parse_entries(shared: &SharedState, page: &Value) -> Vec<MessageEntry> {
    let envelopes = page["messages"].as_array().into_iter().flatten();
    let items = envelopes.flat_map(|envelope| envelope["payload"].as_array().into_iter().flatten());
    let entry = |item: &Value| {
        let text = |field: &str| item[field].as_str().unwrap_or_default();
        let (device, order) = parse_message_id(text("messageId")).unwrap_or(("?", 0));
        MessageEntry {
            seq: item["sequence"].as_u64().unwrap_or(0),
            from: shared.recorder.device(text("senderId"), device),
            order,
            hash: payload_hash(text("messageId"), text("messageText")),
            chain: 0,
            time_ms: 0,
        }
    };
    items.map(entry).collect()
}

async fn presence_loop(shared: Arc<SharedState>, mut rng: SeededRng) {
    let mut next = Instant::now();
    while !shared.is_stopping() {
        wait_for_tick(&mut next, u64::from(shared.plan.workload.presence), 1).await;
        let chat = &shared.population.chats[rng.index(shared.population.chats.len())];
        let observer = chat.members[0];
        let user = *rng.pick(&chat.members[1..]);
        let node = rng.index(shared.plan.nodes.len());
        query_presence(&shared, node, observer, user).await;
    }
}

/// Queries a user's presence on one node as one of the user's contacts. Records only successful
/// responses.
async fn query_presence(shared: &SharedState, node: usize, observer: usize, user: usize) {
    let path =
        format!("/v1/presence/{}", percent_encode(shared.population.actors[user].user.as_str()));
    if let RestResult::Success(response) = http_get(shared, node, observer, &path).await {
        let observer = shared.slots[observer].device;
        let user_ref = shared.slots[user].user;
        let online = response["online"] == Value::Bool(true);
        let node = u8::try_from(node + 1).unwrap_or(0);
        shared.recorder.record_observation(
            node,
            OpTransport::Rest,
            OpValue::Presence { observer, user: user_ref, online },
        );
    }
}

/// For each conversation, queries every node for the presence of its members. The queries are made
/// as the conversation's first member.
pub(super) async fn query_all_presence(shared: &SharedState) {
    for chat in &shared.population.chats {
        for user in &chat.members[1..] {
            for node in 0..shared.plan.final_nodes {
                query_presence(shared, node, chat.members[0], *user).await;
            }
        }
    }
}

async fn inbox_loop(shared: Arc<SharedState>, mut rng: SeededRng) {
    let mut next = Instant::now();
    while !shared.is_stopping() {
        wait_for_tick(&mut next, u64::from(shared.plan.workload.inbox), 1).await;
        let actor = rng.index(shared.slots.len());
        let node = rng.index(shared.plan.nodes.len());
        // These reads only add load during faults. Only the final read of the list is checked.
        let _ = http_get(&shared, node, actor, "/v1/conversations?limit=100").await;
    }
}

/// Reads a user's whole conversation list. Each entry comes with the user's `[delivered, read]`
/// cursors.
pub(crate) async fn read_inbox(
    shared: &SharedState,
    node: usize,
    actor: usize,
) -> Option<Vec<(InboxEntry, [u64; 2])>> {
    let mut entries = Vec::new();
    let mut after = String::new();
    loop {
        let path = format!("/v1/conversations?limit=100{after}");
        let RestResult::Success(page) = http_get(shared, node, actor, &path).await else {
            return None;
        };
        if !page["unavailable"].is_null() {
            return None;
        }
        for entry in page["conversations"].as_array()? {
            let id: ConversationId = entry["conversationId"].as_str()?.parse().ok()?;
            let Some(chat) = shared.chat_index(id.as_bytes()) else { continue };
            let number = |field: &str| entry[field].as_u64().unwrap_or(0);
            let listed = InboxEntry {
                conv: shared.conv_refs[chat],
                last_seq: number("lastSequence"),
                unread: number("unread"),
                is_unread_capped: entry["unreadCapped"] == true,
            };
            entries.push((listed, ["delivered", "read"].map(number)));
        }
        match page["next_after"].as_str() {
            Some(next) => after = format!("&after={}", percent_encode(next)),
            None => return Some(entries),
        }
        sleep(Duration::from_millis(1)).await;
    }
}

//! Sends the messages of one benchmark client with `POST /v1/messages`, one at a time on an
//! HTTP/1.1 connection of its own.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::frames::send;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};
use transport::http::{self, Method};

use super::{
    accounts::Account,
    driver::{ClientSlot, DRAIN_TIMEOUT, RECONNECT_DELAY, WorkerState, next_tick},
    stats::MeasurementWindow,
    topology::Topology,
};

/// Returns a receive-only connection (a client slot) for each REST sender who also receives
/// messages from another user.
///
/// A sender who receives nothing from others gets no connection. The node would only use it to
/// deliver the sender's own messages back.
pub(super) fn receiver_slots(accounts: &[Account], topology: &Topology) -> Vec<ClientSlot> {
    let mut receivers = BTreeSet::<usize>::new();
    for (sender, targets) in topology.targets.iter().enumerate() {
        let members = targets.iter().flat_map(|target| &topology.conversations[*target].members);
        receivers.extend(members.filter(|member| **member != sender));
    }
    let senders = receivers.into_iter().filter(|user| !topology.targets[*user].is_empty());
    senders
        .map(|user| ClientSlot {
            account: accounts[user].clone(),
            targets: Vec::new(),
            ticks: None,
        })
        .collect()
}

/// Sends messages until the measurement window ends. With a pacer, sends one on each of its ticks.
/// Without one, sends as fast as the node answers.
pub(super) async fn send_messages(
    state: &WorkerState,
    mut slot: ClientSlot,
    window: MeasurementWindow,
) {
    let http = http::Client::new(state.http.tls().clone());
    let mut ticks = slot.ticks.take();
    for (tag, to) in (1..).zip(slot.targets.iter().cycle()) {
        let scheduled_at = if ticks.is_some() {
            timeout_at(window.end, next_tick(&mut ticks)).await.unwrap_or(window.end)
        } else {
            Instant::now()
        };
        if scheduled_at >= window.end {
            return;
        }
        let (field, name) = match to {
            send::To::Receiver(user) => ("receiverId", user),
            send::To::Group(group) => ("groupId", group),
            send::To::Conversation(_) => unreachable!("this benchmark addresses users and groups"),
        };
        let body = json!({
            field: name,
            "messageId": state.clock.message_id(tag),
            "messageText": state.clock.stamped_text(scheduled_at, state.size),
        });
        let sent = post(state, &http, &slot, body.to_string().into());
        match timeout_at(window.end + DRAIN_TIMEOUT, sent).await {
            Ok(true) if window.contains(Instant::now()) => {
                state.stats.borrow_mut().acks.record(scheduled_at.elapsed());
            }
            Ok(_) => {}
            Err(_) => return state.stats.borrow_mut().record_error("no response".to_owned()),
        }
    }
}

/// Repeats a request, moving on to the next node, until the message is stored or refused. Returns
/// whether it was stored.
async fn post(state: &WorkerState, http: &http::Client, slot: &ClientSlot, body: Bytes) -> bool {
    let token = Some(slot.account.token.as_str());
    for node in std::iter::once(&slot.account.node).chain(state.nodes.iter().cycle()) {
        let response =
            http.request(Method::POST, *node, "/v1/messages", token, Some(body.clone())).await;
        let (error, is_final) = match response {
            Ok(response) if matches!(response.status, 200 | 201) => return true,
            Ok(response) => {
                let is_final = !matches!(response.status, 429 | 503 | 504);
                (String::from_utf8_lossy(&response.body).into_owned(), is_final)
            }
            Err(error) => (error.to_string(), false),
        };
        state.stats.borrow_mut().record_error(error);
        if is_final {
            break;
        }
        sleep(RECONNECT_DELAY).await;
    }
    false
}

//! Tests the authorisation of `/chat` in the JSON format of the specification. Every kind of caller
//! sends every kind of client frame.

use std::time::Duration;

use api_types::frames::{InboundFrame, PayloadItem};
use futures::future::join_all;
use serde_json::{Value, json};
use tests::authorisation::{AccessRule, AuthzMatrix, CallerKind, GROUP, Verdict, World};
use tests::{ChatConnection, payload_items, with_timeout};
use tokio::time::timeout;

/// How long to wait before concluding that no response will come. Used only when the test cannot
/// prove the absence by waiting for the response to a later request.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn check(world: &mut World, matrix: &AuthzMatrix) {
    join_all(CallerKind::ALL.map(|caller| check_json_frames(world, matrix, caller))).await;
    check_connection_of_removed_member(world, matrix).await;
}

/// This function stops compiling when a kind of JSON frame is added. That is a reminder to add a
/// test case for the new kind below.
fn exhaustive_json_kinds(inbound: &InboundFrame) {
    match inbound {
        // These frames are handled by the same session code as the binary frames with the same
        // names.
        InboundFrame::Token { .. }
        | InboundFrame::Changes(_)
        | InboundFrame::Typing(_)
        | InboundFrame::Watch(_) => {}
        InboundFrame::Payload { items, .. } => {
            for item in items.iter().flatten() {
                match item {
                    PayloadItem::Message(_)
                    | PayloadItem::Confirm(_)
                    | PayloadItem::ConfirmChanges(..) => {}
                }
            }
        }
    }
}

async fn check_json_frames(world: &World, matrix: &AuthzMatrix, caller: CallerKind) {
    let _: fn(&InboundFrame) = exhaustive_json_kinds;
    for token_in_header in [true, false] {
        let token = world.tokens.get(&caller).map(String::as_str);
        let label =
            if token_in_header { "a token in the header" } else { "a token in the first frame" };
        let chat = open_json_chat(world, caller, token, token_in_header).await;
        let actual = chat.as_ref().map_or_else(Verdict::refused, |_| Verdict::Allowed);
        let expected = AccessRule::Authenticated.expected_for(caller);
        matrix.check_cell(label, caller, &expected, &actual);
        if let Ok(mut chat) = chat {
            check_json_sends(matrix, &mut chat, caller, &format!("{caller:?}-{token_in_header}"))
                .await;
            check_json_confirms(world, matrix, &mut chat, caller, token_in_header).await;
        }
    }
}

/// Opens `/chat` in JSON mode. Returns the error code if the node refuses.
async fn open_json_chat(
    world: &World,
    caller: CallerKind,
    token: Option<&str>,
    token_in_header: bool,
) -> Result<ChatConnection, String> {
    let client = world.unrelated_user.via(world.cluster.plain_address(world.node_for(caller)));
    let mut chat = if token_in_header {
        client.open_chat_as(caller.user().unwrap_or("az-owner"), token).await
    } else {
        client.open_chat_as(caller.user().unwrap_or("az-owner"), None).await
    };
    match token {
        Some(token) if !token_in_header => {
            chat.send_raw(&json!({ "token": token }).to_string()).await
        }
        Some(_) => {}
        None => chat.send_raw("{\"payload\":[]}").await,
    }
    let first = chat.try_next_frame().await.ok_or("connection closed without a response")?;
    match first["error"]["code"].as_str() {
        Some(code) => Err(code.to_owned()),
        None => Ok(chat),
    }
}

async fn check_json_sends(
    matrix: &AuthzMatrix,
    chat: &mut ChatConnection,
    caller: CallerKind,
    id: &str,
) {
    let user = caller.user().expect("a session has a user");
    let message = |sender: &str, to: &str, name: &str, n: u8| json!({ "senderId": sender, to: name, "messageId": format!("{id}-{n}"), "messageText": "hello" });
    for (label, rule, item) in [
        ("to a user", AccessRule::Authenticated, message(user, "receiverId", "az-owner", 1)),
        (
            "to an unknown user",
            AccessRule::RefusedAfterAuth("no_such_user"),
            message(user, "receiverId", "az-nobody", 2),
        ),
        ("to the group", AccessRule::GroupMembers, message(user, "groupId", GROUP, 3)),
        (
            "to an unknown group",
            AccessRule::RefusedAfterAuth("no_such_conversation"),
            message(user, "groupId", "az-nothing", 4),
        ),
        (
            "as the owner",
            AccessRule::OwnerAccount("not_allowed"),
            message("az-owner", "receiverId", "az-owner", 5),
        ),
        (
            "as the owner, to the group",
            AccessRule::OwnerAccount("not_allowed"),
            message("az-owner", "groupId", GROUP, 6),
        ),
    ] {
        let actual = send(chat, item).await;
        matrix.check_cell(
            &format!("a message {label} in JSON"),
            caller,
            &rule.expected_for(caller),
            &actual,
        );
    }
}

/// Sends a message and returns the verdict.
async fn send(chat: &mut ChatConnection, item: Value) -> Verdict {
    let response = chat.request(item).await;
    if response["receivedServer"] == true { Verdict::Allowed } else { refusal_from(&response) }
}

async fn check_json_confirms(
    world: &World,
    matrix: &AuthzMatrix,
    chat: &mut ChatConnection,
    caller: CallerKind,
    token_in_header: bool,
) {
    let [group, direct] = world.conversations;
    let not_found = "no_such_conversation";
    let name = |n: u8| format!("{caller:?}-{token_in_header}-after-{n}");
    for (n, target, rule, to) in [
        (1, group, AccessRule::GroupMembers, ("groupId", GROUP)),
        (2, direct, AccessRule::DirectParties(not_found), ("receiverId", direct_peer(caller))),
    ] {
        let confirm = json!({ "conversationId": target.to_string(), "sequence": 1, "read": true });
        let expected = rule.expected_for(caller);
        let is_refusal = |item: &Value| {
            item["conversationId"] == target.to_string() && item["error"].is_object()
        };
        let actual = if expected == Verdict::Allowed {
            // The node responds to a confirmation only if it refuses it. So send a message to the
            // same conversation afterwards: if its acknowledgement comes first, the confirmation
            // was accepted.
            let message = json!({ to.0: to.1, "messageId": name(n), "messageText": "hello" });
            chat.send_items(&[confirm, message]).await;
            let is_ack =
                |item: &Value| item["messageId"] == name(n) && item.get("messageText").is_none();
            let first = chat.wait_for_item(|item| is_refusal(item) || is_ack(item)).await;
            if is_refusal(&first) { refusal_from(&first) } else { Verdict::Allowed }
        } else {
            chat.send_item(confirm).await;
            match timeout(ABSENCE_TIMEOUT, chat.wait_for_item(is_refusal)).await {
                Ok(item) => refusal_from(&item),
                Err(_) => Verdict::Allowed,
            }
        };
        matrix.check_cell(
            &format!("a confirmation in {target} in JSON"),
            caller,
            &expected,
            &actual,
        );
    }
}

/// Returns the other user of the direct conversation.
fn direct_peer(caller: CallerKind) -> &'static str {
    if caller == CallerKind::OtherParty { "az-owner" } else { "az-party" }
}

fn refusal_from(item: &Value) -> Verdict {
    Verdict::refused(item["error"]["code"].as_str().unwrap_or("no code"))
}

/// Checks that a connection opened before its user's removal gives no access to the group.
async fn check_connection_of_removed_member(world: &mut World, matrix: &AuthzMatrix) {
    let mut chat = world.ex_member_conn.take().expect("the connection is used only once");
    let expected = Verdict::refused("not_a_member");
    let item = chat.group_message(GROUP, "after all", "let me in");
    let actual = send(&mut chat, item).await;
    matrix.check_cell(
        "a message to the group on a connection from before the removal",
        CallerKind::ExMember,
        &expected,
        &actual,
    );
    let [group, _] = world.conversations;
    chat.send_item(json!({ "conversationId": group.to_string(), "sequence": 1, "read": true }))
        .await;
    let actual = chat.wait_for_item(|item| item["error"].is_object()).await;
    matrix.check_cell(
        "a confirmation on a connection from before the removal",
        CallerKind::ExMember,
        &expected,
        &refusal_from(&actual),
    );
    // The removed member must not receive group messages either. The owner sends a group message
    // and then a direct message, so the first one to arrive on this connection must be the direct
    // one.
    let mut owner_chat = world.owner.open_chat().await;
    let item = owner_chat.group_message(GROUP, "not for all", "not for you");
    assert_eq!(send(&mut owner_chat, item).await, Verdict::Allowed);
    let item = owner_chat.message("az-ex", "for you", "goodbye");
    assert_eq!(send(&mut owner_chat, item).await, Verdict::Allowed);
    let next = with_timeout(async {
        loop {
            let frame = chat.next_frame().await;
            let mut messages =
                payload_items(&frame).into_iter().filter(|item| item.get("messageText").is_some());
            if let Some(first) = messages.find(|item| item["senderId"] == "az-owner") {
                break first;
            }
        }
    });
    let next = next.await;
    matrix.check_invariant(next["messageId"] == "for you", || {
        format!("a removed member's connection received {next}")
    });
}

//! Tests of changes (edits, deletions, reactions, group names and roles) and their delivery,
//! through the public API. Also covers replies, mentions, hidden read receipts, typing indicators
//! and paging around a message.

use std::time::Duration;

use chat::limits::{EDITS_MAX, REACTIONS_MAX};
use futures::future::join_all;
use serde_json::{Value, json};
use tests::{ChatConnection, Cluster, ExternalClient, cluster_test, payload_items, with_timeout};

use crate::groups::send_to_group;

/// The number of concurrent requests. It is low enough that no request is queued for long.
const CONCURRENT_REQUESTS: usize = 32;

async fn create_group(
    owner: &ExternalClient,
    group: &str,
    members: &[&str],
    history: &str,
) -> Value {
    let body =
        json!({ "groupId": group, "name": "A group", "members": members, "history": history });
    owner.request_ok("POST", "/v1/groups", Some(&body)).await
}

/// Builds a change request of the given kind for `message`.
fn message_op(message: &Value, change_id: &str, kind: &str) -> Value {
    json!({ "changeId": change_id, "canonicalId": message["canonicalId"], "kind": kind })
}

fn edit_op(message: &Value, change_id: &str, text: &str) -> Value {
    let mut op = message_op(message, change_id, "edit");
    op["messageText"] = json!(text);
    op
}

fn react_op(message: &Value, change_id: &str, reaction: &str) -> Value {
    let mut op = message_op(message, change_id, "react");
    op["reaction"] = json!(reaction);
    op
}

pub(crate) fn message_path(message: &Value) -> String {
    format!("/v1/messages/{}", message["canonicalId"].as_str().expect("a canonical id"))
}

fn change_numbers(changes: &[Value]) -> Vec<u64> {
    changes.iter().map(|change| change["change"].as_u64().expect("a number")).collect()
}

#[cluster_test]
async fn edit_keeps_the_seq_and_every_node_serves_the_new_text() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "edit-anna").await;
    let ben = cluster.create_user(2, "edit-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let first = anna_chat.send_text_ok("edit-ben", "m1", "helo").await;
    anna_chat.send_text_ok("edit-ben", "m2", "second").await;
    assert_eq!(ben_chat.next_messages(2).await.len(), 2);

    let response = anna_chat.request_change(edit_op(&first, "c1", "hello")).await;
    assert_eq!((&response["change"], response.get("error")), (&json!(1), None), "{response}");
    assert_eq!(response["canonicalId"], first["canonicalId"]);
    let event = ben_chat.next_changes(1).await.remove(0);
    let conversation = &first["conversationId"];
    let expected = json!({
        "conversationId": conversation, "sequence": 1, "canonicalId": first["canonicalId"],
        "change": 1, "by": "edit-anna", "timestamp": response["timestamp"], "kind": "edited",
        "messageText": "hello",
    });
    assert_eq!(event, expected);

    let retry = anna_chat.request_change(edit_op(&first, "c1", "hello")).await;
    assert_eq!(retry["change"], json!(1), "a retry returns the original change: {retry}");
    let conflicting = anna_chat.request_change(edit_op(&first, "c1", "hallo")).await;
    assert_eq!(conflicting["error"]["code"], "conflict", "{conflicting}");
    let by_non_author = ben_chat.request_change(edit_op(&first, "c1", "I said so")).await;
    assert_eq!(by_non_author["error"]["code"], "not_allowed", "{by_non_author}");

    let body = json!({ "messageText": "hello!", "changeId": "c2" });
    for node in [1, 3] {
        let via_node = anna.via(cluster.plain_address(node));
        let patched = via_node.request_ok("PATCH", &message_path(&first), Some(&body)).await;
        assert_eq!(patched["change"], json!(2), "a retry is deduplicated on every node: {patched}");
    }
    for node in cluster.node_ids() {
        let page = ben.via(cluster.plain_address(node)).history("edit-anna").await;
        let texts: Vec<&Value> = page.iter().map(|message| &message["messageText"]).collect();
        assert_eq!(texts, [&json!("hello!"), &json!("second")]);
        assert_eq!((&page[0]["edited"], &page[0]["sequence"]), (&json!(true), &json!(1)));
        assert!(page[0]["editedAt"].is_string() && page[1].get("edited").is_none());
    }
    let message = ben.request_ok("GET", &message_path(&first), None).await;
    assert_eq!(change_numbers(message["trail"].as_array().expect("a trail")), [1, 2]);
    assert_eq!(message["trail"][0]["messageText"], "hello");
}

#[cluster_test]
async fn deleted_text_is_erased_from_every_response_including_the_trail() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "del-anna").await;
    let ben = cluster.create_user(2, "del-ben").await;
    let cara = cluster.create_user(3, "del-cara").await;
    create_group(&anna, "del-group", &["del-ben", "del-cara"], "all").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let item = ben_chat.group_message("del-group", "m1", "the secret");
    let secret = ben_chat.send_ok(item).await;
    let undeleted = send_to_group(&mut ben_chat, "del-group", "kept").await;
    assert_eq!(
        ben_chat.request_change(edit_op(&secret, "e1", "the secret, again")).await["change"],
        json!(1)
    );
    assert_eq!(ben_chat.request_change(react_op(&secret, "r1", "+1")).await["change"], json!(2));

    let mut cara_chat = cara.open_chat().await;
    let refusal = cara_chat.request_change(message_op(&secret, "d1", "delete")).await;
    assert_eq!(refusal["error"]["code"], "not_allowed", "{refusal}");
    // The group owner may delete other members' messages.
    let response = anna_chat.request_change(message_op(&secret, "d1", "delete")).await;
    assert_eq!(response["change"], json!(3), "{response}");
    let event = cara_chat.wait_for_change(|item| item["kind"] == "deleted").await;
    assert_eq!((&event["by"], &event["sequence"]), (&json!("del-anna"), &json!(1)));

    for node in cluster.node_ids() {
        let via_node = cara.via(cluster.plain_address(node));
        let message = via_node.request_ok("GET", &message_path(&secret), None).await;
        assert_eq!((&message["deleted"], &message["messageText"]), (&json!(true), &json!("")));
        assert_eq!(message.get("reactions"), None, "{message}");
        let path = format!(
            "/v1/conversations/{}/changes",
            secret["conversationId"].as_str().expect("an id")
        );
        let changes = via_node.request_ok("GET", &path, None).await;
        let page = via_node.request_ok("GET", "/messages/del-group", None).await;
        let list = via_node.request_ok("GET", "/v1/conversations", None).await;
        for response in [&message, &changes, &page, &list] {
            assert!(!response.to_string().contains("secret"), "{response}");
        }
        assert_eq!(payload_items(&page)[1]["messageText"], "kept");
    }
    for op in [edit_op(&secret, "e9", "once more"), react_op(&secret, "r9", "+1")] {
        let refusal = ben_chat.request_change(op).await;
        assert_eq!(refusal["error"]["code"], "message_deleted", "{refusal}");
    }
    let (status, problem) = ben
        .request_err("PATCH", &message_path(&secret), Some(&json!({ "messageText": "once more" })))
        .await;
    assert_eq!((status, &problem["code"]), (409, &json!("message_deleted")));
    let second_delete = ben.request_ok("DELETE", &message_path(&secret), None).await;
    assert_eq!(
        second_delete["change"],
        json!(3),
        "a second delete returns the original change: {second_delete}"
    );
    assert!(undeleted["sequence"] == json!(2));
}

#[cluster_test]
async fn each_user_who_can_see_a_message_has_at_most_one_reaction() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "rea-anna").await;
    let ben = cluster.create_user(2, "rea-ben").await;
    let cara = cluster.create_user(3, "rea-cara").await;
    create_group(&anna, "rea-group", &["rea-ben"], "since_join").await;
    let mut anna_chat = anna.open_chat().await;
    let message = send_to_group(&mut anna_chat, "rea-group", "hello").await;
    let reaction_path = format!("{}/reaction", message_path(&message));
    let reaction_body = |text: &str| json!({ "reaction": text });
    ben.request_ok("PUT", &reaction_path, Some(&reaction_body("+1"))).await;
    ben.request_ok("PUT", &reaction_path, Some(&reaction_body("\u{1F600}"))).await;
    anna.request_ok("PUT", &reaction_path, Some(&reaction_body("-1"))).await;
    let details = anna.request_ok("GET", &message_path(&message), None).await;
    let expected = json!([
        { "userId": "rea-anna", "reaction": "-1" },
        { "userId": "rea-ben", "reaction": "\u{1F600}" },
    ]);
    assert_eq!(details["reactions"], expected);
    anna.request_ok("DELETE", &reaction_path, None).await;
    let details = ben.request_ok("GET", &message_path(&message), None).await;
    assert_eq!(details["reactions"].as_array().map(Vec::len), Some(1), "{details}");

    let (status, problem) =
        ben.request_err("PUT", &reaction_path, Some(&reaction_body(&"x".repeat(65)))).await;
    assert_eq!(
        (status, &problem["code"], &problem["expected"]),
        (413, &json!("too_large"), &json!(64))
    );
    let (status, problem) =
        cara.request_err("PUT", &reaction_path, Some(&reaction_body("+1"))).await;
    assert_eq!((status, &problem["code"]), (403, &json!("not_a_member")));
    // A member who joined later sees neither the message nor its changes.
    let body = json!({ "members": ["rea-cara"] });
    anna.request_ok("POST", "/v1/groups/rea-group/members", Some(&body)).await;
    let (status, problem) =
        cara.request_err("PUT", &reaction_path, Some(&reaction_body("+1"))).await;
    assert_eq!((status, &problem["code"]), (404, &json!("no_such_message")));
    let conversation = message["conversationId"].as_str().expect("an id");
    let path = format!("/v1/conversations/{conversation}/changes");
    let visible = cara.request_ok("GET", &path, None).await;
    let kinds: Vec<&Value> = visible["changes"]
        .as_array()
        .expect("changes")
        .iter()
        .map(|change| &change["kind"])
        .collect();
    assert_eq!(kinds, [&json!("added")], "{visible}");
    let past_end = format!("/v1/messages/{conversation}-99/reaction");
    let (status, problem) = ben.request_err("PUT", &past_end, Some(&reaction_body("+1"))).await;
    assert_eq!((status, &problem["code"]), (404, &json!("no_such_message")));
}

#[cluster_test]
async fn device_receives_unconfirmed_changes_after_their_messages() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "dev-anna").await;
    let ben = cluster.create_user(2, "dev-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let first = anna_chat.send_text_ok("dev-ben", "m1", "one").await;
    let mut ben_chat = ben.open_chat().await;
    assert_eq!(ben_chat.next_messages(1).await.len(), 1);
    ben_chat.confirm(&first, "delivered").await;
    assert_eq!(anna_chat.request_change(edit_op(&first, "c1", "one!")).await["change"], json!(1));
    assert_eq!(change_numbers(&ben_chat.next_changes(1).await), [1]);
    let id = &first["conversationId"];
    ben_chat.send_item(json!({ "conversationId": id, "change": 7, "delivered": true })).await;
    let refusal = ben_chat.wait_for_item(|item| item["error"].is_object()).await;
    assert_eq!((&refusal["change"], &refusal["error"]["code"]), (&json!(7), &json!("beyond_end")));
    ben_chat.send_item(json!({ "conversationId": id, "change": 1, "delivered": true })).await;
    // The node responds to a confirmation only if it refuses it. Getting the acknowledgement of the
    // next message therefore shows that the confirmation was accepted.
    ben_chat.send_text_ok("dev-anna", "r1", "I see").await;
    ben_chat.close().await;

    let second = anna_chat.send_text_ok("dev-ben", "m2", "two").await;
    assert_eq!(anna_chat.request_change(edit_op(&second, "c2", "two!")).await["change"], json!(2));
    assert_eq!(anna_chat.request_change(react_op(&first, "c3", "+1")).await["change"], json!(3));
    // On reconnect, the device first gets the message that it missed, with the current text. Then
    // it gets the change events.
    let mut reconnected = ben.via(cluster.plain_address(3)).resume_chat("").await;
    let frame = reconnected.next_frame().await;
    let message = payload_items(&frame).into_iter().find(|item| item["sequence"] == json!(3));
    let message = message.expect("the missed message");
    assert_eq!((&message["messageText"], &message["edited"]), (&json!("two!"), &json!(true)));
    assert_eq!(change_numbers(&reconnected.changes_until(3).await), [2, 3]);
    assert_eq!(
        anna_chat.request_change(message_op(&first, "c4", "delete")).await["change"],
        json!(4)
    );
    assert_eq!(
        change_numbers(&reconnected.next_changes(1).await),
        [4],
        "live changes follow the catch-up"
    );

    // A new device gets no old changes: it starts at the end of the conversation's list of changes.
    let new_device = ben.new_device("late").await;
    let mut new_device = new_device.open_chat().await;
    assert_eq!(anna_chat.request_change(react_op(&second, "c5", "!")).await["change"], json!(5));
    let received = new_device.changes_until(5).await;
    assert!(
        change_numbers(&received).iter().all(|number| *number >= 2),
        "a new device gets no old changes: {received:?}"
    );
}

#[cluster_test]
async fn membership_role_and_name_changes_are_delivered_in_order() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "grp-anna").await;
    let ben = cluster.create_user(2, "grp-ben").await;
    let cara = cluster.create_user(3, "grp-cara").await;
    create_group(&anna, "grp-group", &["grp-ben"], "since_join").await;
    let mut ben_chat = ben.open_chat().await;
    let member_path = |name: &str| format!("/v1/groups/grp-group/members/{name}");
    let role = |role: &str| json!({ "role": role });

    let (status, problem) =
        ben.request_err("PATCH", "/v1/groups/grp-group", Some(&json!({ "name": "Mine" }))).await;
    assert_eq!((status, &problem["code"]), (403, &json!("not_allowed")));
    anna.request_ok("PATCH", "/v1/groups/grp-group", Some(&json!({ "name": "Crew" }))).await;
    let (status, problem) =
        ben.request_err("PUT", &member_path("grp-ben"), Some(&role("admin"))).await;
    assert_eq!((status, &problem["code"]), (403, &json!("not_allowed")));
    anna.request_ok("PUT", &member_path("grp-ben"), Some(&role("admin"))).await;
    let body = json!({ "members": ["grp-cara"] });
    ben.request_ok("POST", "/v1/groups/grp-group/members", Some(&body)).await;
    let (status, problem) =
        anna.request_err("PUT", &member_path("grp-anna"), Some(&role("member"))).await;
    assert_eq!(
        (status, &problem["code"]),
        (403, &json!("not_allowed")),
        "the last owner cannot be demoted"
    );
    anna.request_ok("PUT", &member_path("grp-cara"), Some(&role("owner"))).await;
    anna.request_ok("PUT", &member_path("grp-anna"), Some(&role("member"))).await;
    assert_eq!(
        anna.request_json("DELETE", &member_path("grp-anna"), None).await.0,
        204,
        "any member may leave"
    );

    let events = ben_chat.next_changes(6).await;
    assert_eq!(change_numbers(&events), [1, 2, 3, 4, 5, 6]);
    let kinds: Vec<&str> =
        events.iter().map(|event| event["kind"].as_str().expect("a kind")).collect();
    assert_eq!(kinds, ["renamed", "role", "added", "role", "role", "removed"]);
    assert_eq!((&events[0]["name"], &events[2]["members"]), (&json!("Crew"), &json!(["grp-cara"])));
    assert_eq!((&events[3]["userId"], &events[3]["role"]), (&json!("grp-cara"), &json!("owner")));
    let details = cara.request_ok("GET", "/v1/groups/grp-group", None).await;
    assert_eq!(details["name"], "Crew");
    let members = json!([
        { "userId": "grp-ben", "role": "admin" }, { "userId": "grp-cara", "role": "owner" },
    ]);
    assert_eq!(details["members"], members);
    let (status, problem) =
        cara.request_err("PUT", &member_path("grp-anna"), Some(&role("admin"))).await;
    assert_eq!((status, &problem["code"]), (404, &json!("no_such_user")));
    let (status, problem) =
        cara.request_err("PUT", &member_path("grp-ben"), Some(&role("king"))).await;
    assert_eq!((status, &problem["field"]), (400, &json!("role")));
    // A former member can no longer read the changes.
    let id = events[0]["conversationId"].as_str().expect("an id");
    let (status, problem) =
        anna.request_err("GET", &format!("/v1/conversations/{id}/changes"), None).await;
    assert_eq!((status, &problem["code"]), (403, &json!("not_a_member")));
    // The first change that a new member receives is their own addition.
    let mut cara_chat = cara.resume_chat("").await;
    assert_eq!(change_numbers(&cara_chat.changes_until(6).await), [3, 4, 5, 6]);
}

#[cluster_test]
async fn client_without_change_support_gets_known_frames_and_no_replay() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "old-anna").await;
    let ben = cluster.create_user(2, "old-ben").await;
    create_group(&anna, "old-group", &["old-ben"], "all").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let rename = async |name: &str| {
        anna.request_ok("PATCH", "/v1/groups/old-group", Some(&json!({ "name": name }))).await;
    };
    rename("One").await;
    anna_chat.send_typing(json!({ "groupId": "old-group" }), true).await;
    send_to_group(&mut anna_chat, "old-group", "m1").await;
    loop {
        let frame = ben_chat.next_frame().await;
        let is_known = frame["payload"].is_array() || frame["messages"].is_array();
        assert!(is_known, "every frame has a `payload` or `messages` array: {frame}");
        if payload_items(&frame).iter().any(|item| item["messageText"] == "m1") {
            break;
        }
    }
    ben_chat.close().await;
    rename("Two").await;
    for (node, last) in [(1, 3), (2, 4)] {
        let mut ben_chat = ben.via(cluster.plain_address(node)).open_chat().await;
        rename(&format!("On {node}")).await;
        // Only check that the first change is not replayed. A more recent change may legitimately
        // arrive, if this node applies it only after the connection has opened.
        let received_numbers = change_numbers(&ben_chat.changes_until(last).await);
        assert!(
            !received_numbers.contains(&1),
            "old changes are not replayed: {received_numbers:?}"
        );
        ben_chat.close().await;
    }
    let mut resuming = ben.resume_chat("").await;
    assert_eq!(
        change_numbers(&resuming.changes_until(4).await),
        [1, 2, 3, 4],
        "a resuming client receives all changes"
    );
}

#[cluster_test]
async fn replies_are_validated_and_mentions_are_limited_to_members() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "ref-anna").await;
    let ben = cluster.create_user(2, "ref-ben").await;
    cluster.create_user(3, "ref-cara").await;
    create_group(&anna, "ref-group", &["ref-ben"], "since_join").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let first = send_to_group(&mut anna_chat, "ref-group", "who comes?").await;
    let reply = |chat: &ChatConnection, id: &str, to: Value| {
        let mut item = chat.group_message("ref-group", id, "me");
        item["replyTo"] = to;
        item
    };
    let mut item = reply(&ben_chat, "a1", first["canonicalId"].clone());
    item["threadId"] = json!(1);
    item["mentions"] = json!(["ref-anna", "ref-cara"]);
    ben_chat.send_ok(item.clone()).await;
    let retry = ben_chat.send_ok(item).await;
    assert_eq!(retry["sequence"], json!(2), "a retry is compared with the original request");
    let received = anna_chat.next_messages(1).await.remove(0);
    assert_eq!(
        (&received["replyTo"], &received["threadId"]),
        (&first["canonicalId"], &first["canonicalId"])
    );
    assert_eq!(received["mentions"], json!(["ref-anna"]), "mentions of non-members are dropped");
    assert_eq!(anna.history("ref-group").await[1]["replyTo"], first["canonicalId"]);

    let item = reply(&ben_chat, "a2", json!(99));
    assert_eq!(ben_chat.send_err(item).await["code"], "no_such_message");
    let foreign_id = format!("{}-1", "0123456789abcdef".repeat(2));
    let item = reply(&ben_chat, "a3", json!(foreign_id));
    assert_eq!(
        ben_chat.send_err(item).await["code"],
        "no_such_message",
        "the id belongs to another conversation"
    );
    let item = reply(&ben_chat, "a4", json!({}));
    let refusal = ben_chat.send_err(item).await;
    assert_eq!(
        (&refusal["code"], &refusal["field"]),
        (&json!("invalid_request"), &json!("replyTo"))
    );
    let mut item = ben_chat.group_message("ref-group", "a5", "everybody!");
    item["mentions"] = (0..65).map(|n| format!("ref-{n}")).collect();
    let refusal = ben_chat.send_err(item).await;
    assert_eq!((&refusal["code"], &refusal["expected"]), (&json!("too_many_mentions"), &json!(64)));
}

#[cluster_test]
async fn edits_per_message_are_limited() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "oft-anna").await;
    cluster.create_user(2, "oft-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let message = anna_chat.send_text_ok("oft-ben", "m1", "helo").await;
    let edits: Vec<Value> = (1..=EDITS_MAX)
        .map(|n| edit_op(&message, &format!("e{n}"), &format!("text {n}")))
        .collect();
    let frame = json!({ "connection_id": anna_chat.connection_id(), "changes": edits });
    anna_chat.send_raw(&frame.to_string()).await;
    for _ in &edits {
        let response = anna_chat.wait_for_change(|item| item["changeId"].is_string()).await;
        assert_eq!(response.get("error"), None, "{response}");
    }
    let extra_edit = json!({ "messageText": "once more" });
    let (status, problem) =
        anna.request_err("PATCH", &message_path(&message), Some(&extra_edit)).await;
    let actual = (status, &problem["code"], &problem["expected"]);
    assert_eq!(actual, (422, &json!("too_many_edits"), &json!(EDITS_MAX)), "{problem}");
}

#[cluster_test]
async fn reactions_per_message_are_limited_until_one_is_removed() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "face-anna").await;
    let names: Vec<String> = (1..=REACTIONS_MAX).map(|n| format!("face-{n}")).collect();
    let mut others = Vec::new();
    for name in &names {
        others.push(cluster.create_user(1, name).await);
    }
    let members: Vec<&str> = names.iter().map(String::as_str).collect();
    create_group(&anna, "face-group", &members, "since_join").await;
    let message = send_to_group(&mut anna.open_chat().await, "face-group", "hello").await;
    let reaction_path = format!("{}/reaction", message_path(&message));
    let body = json!({ "reaction": "+1" });
    for batch in others.chunks(CONCURRENT_REQUESTS) {
        join_all(batch.iter().map(|user| user.request_ok("PUT", &reaction_path, Some(&body))))
            .await;
    }
    let (status, problem) = anna.request_err("PUT", &reaction_path, Some(&body)).await;
    let actual = (status, &problem["code"], &problem["expected"]);
    assert_eq!(actual, (422, &json!("too_many_reactions"), &json!(REACTIONS_MAX)), "{problem}");
    others[0].request_ok("DELETE", &reaction_path, None).await;
    anna.request_ok("PUT", &reaction_path, Some(&body)).await;
}

#[cluster_test]
async fn hidden_read_receipt_appears_as_delivered_to_the_sender() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "hid-anna").await;
    let ben = cluster.create_user(2, "hid-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let on = json!({ "hideRead": true, "hidePresence": false });
    let settings = "/v1/users/me/settings";
    assert_eq!(
        ben.request_ok("GET", settings, None).await,
        json!({ "hideRead": false, "hidePresence": false })
    );
    assert_eq!(ben.request_ok("PUT", settings, Some(&on)).await, on);
    for node in cluster.node_ids() {
        let via_node = ben.via(cluster.plain_address(node));
        assert_eq!(
            via_node.request_ok("GET", settings, None).await,
            on,
            "every node has the new setting"
        );
    }
    let (status, problem) = ben.request_err("PUT", settings, Some(&json!({ "hideRead": 1 }))).await;
    assert_eq!((status, &problem["field"]), (400, &json!("hideRead")));

    let mut phone = ben.new_device("phone").await.open_chat().await;
    let message = anna_chat.send_text_ok("hid-ben", "m1", "have you read this?").await;
    ben_chat.next_messages(1).await;
    ben_chat.confirm(&message, "read").await;
    with_timeout(async {
        while phone.next_frame().await["read"]["sequence"] != json!(1) {
            // Skip frames until ben's phone learns that he has read the message. The read receipt
            // is hidden from other users, but not from ben's own devices.
        }
    })
    .await;
    let status = anna_chat.wait_for_item(|item| item["delivered"] == json!(true)).await;
    assert_eq!(status["read"], json!(false), "{status}");
    let list = ben.request_ok("GET", "/v1/conversations", None).await;
    let entry = &list["conversations"][0];
    assert_eq!(
        (&entry["unread"], &entry["read"]),
        (&json!(0), &json!(1)),
        "ben's own list shows it as read"
    );
    let details = anna.request_ok("GET", &message_path(&message), None).await;
    assert_eq!((&details["delivered"], &details["read"]), (&json!(true), &json!(false)));

    let off = json!({ "hideRead": false, "hidePresence": false });
    ben.request_ok("PUT", settings, Some(&off)).await;
    for node in cluster.node_ids() {
        let via_node = ben.via(cluster.plain_address(node));
        assert_eq!(via_node.request_ok("GET", settings, None).await, off);
    }
    let message = anna_chat.send_text_ok("hid-ben", "m2", "and this?").await;
    ben_chat.next_messages(1).await;
    ben_chat.confirm(&message, "read").await;
    anna_chat.wait_for_item(|item| item["messageId"] == "m2" && item["read"] == json!(true)).await;
}

#[cluster_test]
async fn typing_indicators_reach_members_on_any_node_and_expire() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "typ-anna").await;
    let ben = cluster.create_user(2, "typ-ben").await;
    let cara = cluster.create_user(3, "typ-cara").await;
    let created = create_group(&anna, "typ-group", &["typ-ben"], "all").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let mut cara_chat = cara.open_chat().await;
    // Receiving a message proves that ben's session has started.
    send_to_group(&mut anna_chat, "typ-group", "hello").await;
    ben_chat.next_messages(1).await;
    cara_chat.send_typing(json!({ "groupId": "typ-group" }), true).await;
    anna_chat.send_typing(json!({ "groupId": "typ-group" }), true).await;
    let indicator = ben_chat.next_typing().await;
    let expected = json!({
        "conversationId": created["conversationId"], "userId": "typ-anna", "on": true,
    });
    assert_eq!(indicator, expected, "a non-member's indicator is dropped");
    // Wait for the interval at which the SDK repeats a typing indicator. The SDK hides a received
    // indicator that is not repeated, so the node must pass repeats on.
    tokio::time::sleep(Duration::from_secs(3)).await;
    anna_chat.send_typing(json!({ "groupId": "typ-group" }), true).await;
    assert_eq!(ben_chat.next_typing().await, expected, "a repeat is passed on");
    anna_chat.send_typing(json!({ "conversationId": created["conversationId"] }), false).await;
    assert_eq!(ben_chat.next_typing().await["on"], json!(false));
    ben_chat.send_typing(json!({ "groupId": "typ-group" }), true).await;
    assert_eq!(anna_chat.next_typing().await["userId"], "typ-ben");
    ben_chat.close().await;
    let expired = anna_chat.next_typing().await;
    assert_eq!(
        (&expired["userId"], &expired["on"]),
        (&json!("typ-ben"), &json!(false)),
        "the indicator expires"
    );
}

#[cluster_test]
async fn page_around_a_message_includes_earlier_and_later_messages() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "aro-anna").await;
    cluster.create_user(2, "aro-ben").await;
    let mut anna_chat = anna.open_chat().await;
    for n in 1..=9 {
        anna_chat.send_text_ok("aro-ben", &format!("m{n}"), &format!("text {n}")).await;
    }
    for (around, limit, expected, has_before, has_after) in [
        ("m5", 4, vec![3, 4, 5, 6], true, true),
        ("m1", 4, vec![1, 2, 3, 4], false, true),
        ("m9", 4, vec![6, 7, 8, 9], true, false),
        ("m5", 1, vec![5], true, true),
        ("m5", 100, (1..=9).collect(), false, false),
    ] {
        let path = format!("/messages/aro-ben?around_id={around}&limit={limit}");
        let page = anna.request_ok("GET", &path, None).await;
        let seqs: Vec<u64> = payload_items(&page)
            .iter()
            .filter_map(|message| message["sequence"].as_u64())
            .collect();
        assert_eq!(seqs, expected, "around {around}");
        assert_eq!(page["next_before_id"].is_string(), has_before, "{page}");
        assert_eq!(page["next_after_id"].is_string(), has_after, "{page}");
    }
    let path = "/messages/aro-ben?around_id=m1&after_id=m2";
    let (status, problem) = anna.request_err("GET", path, None).await;
    assert_eq!((status, &problem["field"]), (400, &json!("around_id")));
}

#[cluster_test]
async fn changes_survive_a_rolling_restart() {
    let mut cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "out-anna").await;
    let ben = cluster.create_user(2, "out-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let message = anna_chat.send_text_ok("out-ben", "m1", "helo").await;
    assert_eq!(
        anna_chat.request_change(edit_op(&message, "c1", "hello")).await["change"],
        json!(1)
    );
    drop(anna_chat);
    for node in cluster.node_ids() {
        cluster.stop_node(node).await;
        cluster.start_node(node);
        cluster.wait_ready(node).await;
    }
    // After the restarts, a retry is still deduplicated, and a new change gets the next change
    // number.
    let body = json!({ "messageText": "hello", "changeId": "c1" });
    let via_node = anna.via(cluster.plain_address(2));
    assert_eq!(
        via_node.request_ok("PATCH", &message_path(&message), Some(&body)).await["change"],
        json!(1)
    );
    let deleted = via_node.request_ok("DELETE", &message_path(&message), None).await;
    assert_eq!(deleted["change"], json!(2));
    let mut ben_chat = ben.via(cluster.plain_address(3)).resume_chat("").await;
    let frame = ben_chat.next_frame().await;
    assert_eq!(payload_items(&frame)[0]["deleted"], json!(true), "{frame}");
    assert_eq!(change_numbers(&ben_chat.changes_until(2).await), [1, 2]);
}

//! Tests of groups: creation, membership, invitations, and what members see when they join or
//! leave.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chat::limits::MEMBERS_MAX;
use serde_json::{Value, json};
use tests::{ChatConnection, Cluster, ExternalClient, cluster_test, holds_after, payload_items};

use crate::status::UPDATE_DELAY;

async fn create_group(
    owner: &ExternalClient,
    group: &str,
    members: &[&str],
    history: Option<&str>,
) -> Value {
    let mut body = json!({ "groupId": group, "name": "A group", "members": members });
    if let Some(history) = history {
        body["history"] = json!(history);
    }
    let response = owner.request("POST", "/v1/groups", Some(&body)).await;
    assert_eq!(response.status, 201, "{}", response.json());
    response.json()
}

pub(crate) async fn send_to_group(chat: &mut ChatConnection, group: &str, id: &str) -> Value {
    let item = chat.group_message(group, id, id);
    chat.send_ok(item).await
}

fn texts(messages: &[Value]) -> Vec<&str> {
    messages.iter().map(|message| message["messageText"].as_str().expect("a text")).collect()
}

async fn add_members(client: &ExternalClient, group: &str, members: &[&str]) -> (u16, Value) {
    client
        .request_json(
            "POST",
            &format!("/v1/groups/{group}/members"),
            Some(&json!({ "members": members })),
        )
        .await
}

async fn remove_member(client: &ExternalClient, group: &str, member: &str) -> (u16, Value) {
    client.request_json("DELETE", &format!("/v1/groups/{group}/members/{member}"), None).await
}

/// Creates an invitation and returns its token.
async fn create_invitation(client: &ExternalClient, group: &str, options: Value) -> String {
    let path = format!("/v1/groups/{group}/invitations");
    let created = client.request_ok("POST", &path, Some(&options)).await;
    assert!(created["expiresAt"].is_string(), "{created}");
    created["token"].as_str().expect("a token").to_owned()
}

async fn accept_invitation(client: &ExternalClient, invitation: &str) -> (u16, Value) {
    client.request_json("POST", "/v1/invitations", Some(&json!({ "token": invitation }))).await
}

/// Asserts that previewing and accepting an invitation are refused with the same error code, and
/// returns that code.
async fn invitation_refusal(client: &ExternalClient, invitation: &str) -> String {
    let (_, preview) =
        client.request_err("GET", &format!("/v1/invitations/{invitation}"), None).await;
    let (_, accepted) = accept_invitation(client, invitation).await;
    assert_eq!(preview["code"], accepted["code"], "{preview} {accepted}");
    accepted["code"].as_str().expect("a refusal").to_owned()
}

#[cluster_test]
async fn group_has_the_given_or_a_generated_id_and_its_creator_is_owner() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "own-anna").await;
    cluster.create_user(2, "own-ben").await;
    let created = create_group(&anna, "own/group+1=", &["own-ben", "own-ben"], None).await;
    assert_eq!(created["groupId"], "own/group+1=");
    assert_eq!(created["conversationId"].as_str().map(str::len), Some(32), "{created}");
    let details = anna.request_ok("GET", "/v1/groups/own%2Fgroup%2B1%3D", None).await;
    assert_eq!(details["conversationId"], created["conversationId"]);
    let members = json!([{ "userId": "own-anna", "role": "owner" }, { "userId": "own-ben", "role": "member" }]);
    assert_eq!(details["members"], members);
    assert_eq!(details["history"], "since_join", "the default history setting");

    let without_id = json!({ "name": "No id", "members": [] });
    let first = anna.request_ok("POST", "/v1/groups", Some(&without_id)).await;
    let second = anna.request_ok("POST", "/v1/groups", Some(&without_id)).await;
    assert_ne!(first["groupId"], second["groupId"]);
    let missing = json!({ "name": "G", "members": ["own-ben", "own-nobody"] });
    let (status, error) = anna.request_err("POST", "/v1/groups", Some(&missing)).await;
    assert_eq!((status, &error["field"]), (404, &json!("members")), "{error}");
    assert!(error["detail"].as_str().expect("text").contains("own-nobody"), "{error}");
}

#[cluster_test]
async fn new_conversation_is_on_every_members_list_once_acknowledged() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "list-anna").await;
    let mut anna_chat = anna.open_chat().await;
    for (n, node) in (1..=6).zip(cluster.node_ids().cycle()) {
        let ben = format!("list-ben-{n}");
        let cara = format!("list-cara-{n}");
        let node = cluster.plain_address(node);
        let ben_client = cluster.create_user(1, &ben).await.via(node);
        let cara_client = cluster.create_user(1, &cara).await.via(node);
        let conversation_ids = async |client: &ExternalClient| -> Vec<Value> {
            let list = client.request_ok("GET", "/v1/conversations", None).await;
            let all = list["conversations"].as_array().expect("a list");
            all.iter().map(|entry| entry["conversationId"].clone()).collect()
        };
        let group = format!("list-group-{n}");
        let created = create_group(&anna, &group, &[&ben], None).await;
        assert_eq!(
            conversation_ids(&ben_client).await,
            [created["conversationId"].clone()],
            "round {n}"
        );
        assert_eq!(
            ben_client.request_json("GET", "/v1/presence/list-anna", None).await.0,
            200,
            "round {n}"
        );
        assert_eq!(add_members(&anna, &group, &[&cara]).await.0, 200);
        assert_eq!(
            conversation_ids(&cara_client).await,
            [created["conversationId"].clone()],
            "round {n}"
        );

        let first = anna_chat.send_text_ok(&ben, &group, "hello").await;
        let mut chat = ben_client.open_chat().await;
        let missed = loop {
            let frame = chat.next_frame().await;
            if !payload_items(&frame).is_empty() {
                break frame;
            }
        };
        assert!(missed["messages"].is_array(), "the message arrives as catch-up: {missed}");
        assert!(
            conversation_ids(&ben_client).await.contains(&first["conversationId"]),
            "round {n}"
        );
    }
}

#[cluster_test]
async fn group_messages_reach_every_member_in_the_same_order() {
    let cluster = Cluster::start().await;
    let names = ["all-anna", "all-ben", "all-cara", "all-dora"];
    let mut members = Vec::new();
    for (node, name) in [1, 2, 3, 1].into_iter().zip(names) {
        members.push(cluster.create_user(node, name).await);
    }
    create_group(&members[0], "all-group", &names[1..], None).await;
    let mut chats = Vec::new();
    for member in &members {
        chats.push(member.open_chat().await);
    }
    // Each member sends five messages concurrently; the group's log decides their order.
    for chat in &mut chats {
        let batch: Vec<Value> = (0..5)
            .map(|n| chat.group_message("all-group", &format!("m{n}"), &format!("text {n}")))
            .collect();
        chat.send_items(&batch).await;
    }
    holds_after(UPDATE_DELAY, "all messages are stored", async || {
        members[0].history("all-group").await.len() == 20
    })
    .await;
    let history = members[0].history("all-group").await;
    for (chat, name) in chats.iter_mut().zip(names) {
        let others: Vec<&Value> =
            history.iter().filter(|message| message["senderId"] != name).collect();
        let received = chat.next_messages(15).await;
        for (message, expected) in received.iter().zip(others) {
            assert_eq!(
                (&message["canonicalId"], &message["messageText"]),
                (&expected["canonicalId"], &expected["messageText"])
            );
            assert_eq!(
                (&message["groupId"], message.get("receiverId")),
                (&json!("all-group"), None)
            );
        }
    }
    for (node, member) in [2, 3, 1].into_iter().zip(&members) {
        assert_eq!(member.via(cluster.plain_address(node)).history("all-group").await, history);
    }
}

#[cluster_test]
async fn history_setting_decides_what_a_new_member_sees() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "join-anna").await;
    let ben = cluster.create_user(2, "join-ben").await;
    let second = ben.new_device("second").await.via(cluster.plain_address(3));
    let mut anna_chat = anna.open_chat().await;
    let mut live = second.open_chat().await;
    for (group, history, visible) in [
        ("join-since", None, vec!["after 1", "after 2"]),
        ("join-since-too", Some("since_join"), vec!["after 1", "after 2"]),
        ("join-all", Some("all"), vec!["before 1", "before 2", "after 1", "after 2"]),
    ] {
        create_group(&anna, group, &[], history).await;
        let first = send_to_group(&mut anna_chat, group, "before 1").await;
        send_to_group(&mut anna_chat, group, "before 2").await;
        assert_eq!(add_members(&anna, group, &["join-ben"]).await.0, 200);
        send_to_group(&mut anna_chat, group, "after 1").await;
        send_to_group(&mut anna_chat, group, "after 2").await;
        for node in cluster.node_ids() {
            let via_node = ben.via(cluster.plain_address(node));
            assert_eq!(texts(&via_node.history(group).await), visible, "{group}");
            let path = format!("/v1/messages/{}", first["canonicalId"].as_str().expect("an id"));
            assert_eq!(
                via_node.request_json("GET", &path, None).await.0,
                if visible.len() == 4 { 200 } else { 404 }
            );
            let path = format!(
                "/messages/{group}?before_id={}",
                last_canonical_id(&via_node, group).await
            );
            let earlier = via_node.request_ok("GET", &path, None).await;
            assert_eq!(payload_items(&earlier).len(), visible.len() - 1);
            assert!(
                earlier["next_before_id"].is_null(),
                "no page precedes the visible history: {earlier}"
            );
        }
        assert_eq!(texts(&live.next_messages(visible.len()).await), visible, "{group}");
    }
}

/// Returns the canonical id of the last message that `client` can see in `group`.
async fn last_canonical_id(client: &ExternalClient, group: &str) -> String {
    let history = client.history(group).await;
    history.last().expect("the history is not empty")["canonicalId"]
        .as_str()
        .expect("an id")
        .to_owned()
}

#[cluster_test]
async fn removed_member_is_refused_and_receives_no_more_messages() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "rem-anna").await;
    let ben = cluster.create_user(2, "rem-ben").await;
    let cara = cluster.create_user(3, "rem-cara").await;
    for (group, history) in [("rem-since", None), ("rem-all", Some("all"))] {
        create_group(&anna, group, &["rem-ben", "rem-cara"], history).await;
        let mut anna_chat = anna.open_chat().await;
        let mut ben_chat = ben.open_chat().await;
        let mut cara_chat = cara.open_chat().await;
        let stored = send_to_group(&mut anna_chat, group, "with ben").await;
        ben_chat.wait_for_item(|item| item["canonicalId"] == stored["canonicalId"]).await;
        assert_eq!(remove_member(&anna, group, "rem-ben").await.0, 204);
        let without = send_to_group(&mut anna_chat, group, "without ben").await;
        let received =
            cara_chat.wait_for_item(|item| item["canonicalId"] == without["canonicalId"]).await;
        assert_eq!(received["messageText"], "without ben");

        let id = stored["canonicalId"].as_str().expect("an id");
        let rejoin = json!({ "members": ["rem-ben"] });
        for node in cluster.node_ids() {
            let via_node = ben.via(cluster.plain_address(node));
            for (method, path, body) in [
                ("GET", format!("/messages/{group}"), None),
                ("GET", format!("/v1/messages/{id}"), None),
                ("GET", format!("/v1/groups/{group}"), None),
                ("POST", format!("/v1/groups/{group}/members"), Some(&rejoin)),
                ("DELETE", format!("/v1/groups/{group}/members/rem-cara"), None),
            ] {
                let (status, error) = via_node.request_err(method, &path, body).await;
                assert_eq!(
                    (status, &error["code"]),
                    (403, &json!("not_a_member")),
                    "{method} {path}"
                );
            }
            let mut chat = via_node.open_chat().await;
            let item = chat.group_message(group, "from outside", "let me in");
            assert_eq!(chat.send_err(item).await["code"], "not_a_member");
            chat.confirm(&stored, "read").await;
            let error = chat.wait_for_item(|item| item["error"].is_object()).await;
            assert_eq!(error["error"]["code"], "not_a_member");
        }
        // The next message that the removed member receives is the direct one, not the group's.
        let direct = anna_chat.send_text_ok("rem-ben", &format!("d-{group}"), "sorry").await;
        let next = ben_chat.next_messages(1).await.remove(0);
        assert_eq!(next["canonicalId"], direct["canonicalId"], "{next}");
        let details = anna.request_ok("GET", &format!("/v1/messages/{id}"), None).await;
        assert_eq!(details["readBy"], json!([]), "{details}");
    }
}

#[cluster_test]
async fn rejoined_member_sees_only_messages_since_rejoining() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "back-anna").await;
    let ben = cluster.create_user(2, "back-ben").await;
    create_group(&anna, "back-group", &["back-ben"], None).await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    send_to_group(&mut anna_chat, "back-group", "one").await;
    assert_eq!(texts(&ben_chat.next_messages(1).await), ["one"]);
    assert_eq!(remove_member(&ben, "back-group", "back-ben").await.0, 204, "any member may leave");
    send_to_group(&mut anna_chat, "back-group", "two").await;
    let token = create_invitation(&anna, "back-group", json!({})).await;
    ben.request_ok("POST", "/v1/invitations", Some(&json!({ "token": token }))).await;
    send_to_group(&mut anna_chat, "back-group", "three").await;
    assert_eq!(
        texts(&ben_chat.next_messages(1).await),
        ["three"],
        "messages sent during the absence are not delivered"
    );
    assert_eq!(texts(&ben.history("back-group").await), ["three"]);
    send_to_group(&mut ben_chat, "back-group", "four").await;
    assert_eq!(texts(&anna_chat.next_messages(1).await), ["four"]);
}

#[cluster_test]
async fn adding_and_removing_members_requires_permission() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "may-anna").await;
    let ben = cluster.create_user(2, "may-ben").await;
    let cara = cluster.create_user(3, "may-cara").await;
    create_group(&anna, "may-group", &["may-ben"], None).await;
    for (client, code) in [(&ben, "not_allowed"), (&cara, "not_a_member")] {
        let (status, error) = add_members(client, "may-group", &["may-cara"]).await;
        assert_eq!((status, &error["code"]), (403, &json!(code)), "{error}");
        let (status, error) = remove_member(client, "may-group", "may-anna").await;
        assert_eq!((status, &error["code"]), (403, &json!(code)), "{error}");
    }
    let (status, error) = add_members(&anna, "may-group", &["may-nobody"]).await;
    assert_eq!((status, &error["field"]), (404, &json!("members")), "{error}");
    let (status, error) = add_members(&anna, "may-nowhere", &["may-ben"]).await;
    assert_eq!((status, &error["code"]), (404, &json!("no_such_conversation")), "{error}");
    // Adding and removing are idempotent.
    for _ in 0..2 {
        assert_eq!(add_members(&anna, "may-group", &["may-cara", "may-ben"]).await.0, 200);
    }
    for _ in 0..2 {
        assert_eq!(remove_member(&anna, "may-group", "may-cara").await.0, 204);
    }
    // When the last owner leaves, another member becomes the owner.
    assert_eq!(remove_member(&anna, "may-group", "may-anna").await.0, 204);
    let details = ben.request_ok("GET", "/v1/groups/may-group", None).await;
    assert_eq!(details["members"], json!([{ "userId": "may-ben", "role": "owner" }]));
    assert_eq!(add_members(&ben, "may-group", &["may-cara"]).await.0, 200);
    let (status, error) = add_members(&ben, "may-group", &["may-anna"]).await;
    assert_eq!((status, &error["code"]), (403, &json!("left_group")), "{error}");
}

#[cluster_test]
async fn member_limit_is_checked_before_the_users_are_looked_up() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "full-anna").await;
    create_group(&anna, "full-group", &[], None).await;
    // These users do not exist. The request still fails with `too_many_members`, because the node
    // counts the members before it looks them up.
    let names: Vec<String> = (0..=MEMBERS_MAX).map(|n| format!("full-{n}")).collect();
    let body = json!({ "groupId": "full-other", "members": names });
    for path in ["/v1/groups", "/v1/groups/full-group/members"] {
        let (status, error) = anna.request_err("POST", path, Some(&body)).await;
        let actual = (status, &error["code"], &error["expected"]);
        assert_eq!(actual, (422, &json!("too_many_members"), &json!(MEMBERS_MAX)), "{path}");
    }
    let (status, error) = anna.request_err("GET", "/v1/groups/full-other", None).await;
    assert_eq!((status, &error["code"]), (404, &json!("no_such_conversation")), "{error}");
}

#[cluster_test]
async fn accepting_an_invitation_works_on_any_node_and_is_idempotent() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "inv-anna").await;
    let ben = cluster.create_user(2, "inv-ben").await;
    let created = create_group(&anna, "inv-group", &[], None).await;
    let invitation = create_invitation(&anna, "inv-group", json!({})).await;
    for node in cluster.node_ids().rev() {
        let via_node = ben.via(cluster.plain_address(node));
        let details =
            via_node.request_ok("GET", &format!("/v1/invitations/{invitation}"), None).await;
        assert_eq!(
            details,
            json!({ "name": "A group", "by": "inv-anna" }),
            "the preview has no other fields"
        );
        assert_eq!(
            accept_invitation(&via_node, &invitation).await,
            (200, created.clone()),
            "at node {node}"
        );
    }
    let details = ben.request_ok("GET", "/v1/groups/inv-group", None).await;
    let members = json!([{ "userId": "inv-anna", "role": "owner" }, { "userId": "inv-ben", "role": "member" }]);
    assert_eq!(details["members"], members);
    let id = created["conversationId"].as_str().expect("an id");
    let path = format!("/v1/conversations/{id}/changes");
    let changes = anna.request_ok("GET", &path, None).await["changes"].clone();
    assert_eq!(changes.as_array().map(Vec::len), Some(1), "ben was added once: {changes}");
    assert_eq!((&changes[0]["kind"], &changes[0]["by"]), (&json!("added"), &json!("inv-anna")));
}

#[cluster_test]
async fn expired_altered_and_forged_invitations_are_refused() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "forge-anna").await;
    let ben = cluster.create_user(2, "forge-ben").await;
    for group in ["forge-open", "forge-shut"] {
        create_group(&anna, group, &[], None).await;
    }
    let path = "/v1/groups/forge-open/invitations";
    for ttl in [json!(0), json!(30 * 24 * 3600 + 1), json!("long")] {
        let (status, error) = anna.request_err("POST", path, Some(&json!({ "ttl": ttl }))).await;
        assert_eq!((status, &error["field"]), (400, &json!("ttl")), "{error}");
    }
    let short_lived = create_invitation(&anna, "forge-open", json!({ "ttl": 1 })).await;
    let valid = create_invitation(&anna, "forge-open", json!({ "ttl": 3600 })).await;
    let (payload, signature) = valid.split_once('.').expect("a payload and a signature");
    let payload = URL_SAFE_NO_PAD.decode(payload).expect("base64url");
    let payload = String::from_utf8(payload).expect("text");
    let altered = payload.replace("forge-open", "forge-shut");
    assert_ne!(payload, altered);
    let altered = format!("{}.{signature}", URL_SAFE_NO_PAD.encode(altered));
    for forged in [signature, "x", &altered, &anna.token, &anna.refresh] {
        assert_eq!(invitation_refusal(&ben, forged).await, "no_such_invitation", "{forged}");
    }
    // An invitation is not an access token.
    let api = cluster.api(1).with_token(&valid);
    let (status, error) = api.call("GET /v1/conversations", Value::Null).await;
    assert_eq!((status, &error["code"]), (401, &json!("unauthenticated")));

    let path = format!("/v1/invitations/{short_lived}");
    holds_after(Duration::from_secs(1), "the invitation expires", async || {
        ben.request_json("GET", &path, None).await.0 == 410
    })
    .await;
    assert_eq!(invitation_refusal(&ben, &short_lived).await, "invitation_expired");
    let (status, _) = ben.request_err("GET", "/v1/groups/forge-open", None).await;
    assert_eq!(status, 403, "ben is not a member");
}

#[cluster_test]
async fn invitation_is_invalid_once_its_creator_is_demoted_or_leaves() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "lost-anna").await;
    let ben = cluster.create_user(2, "lost-ben").await;
    let cara = cluster.create_user(3, "lost-cara").await;
    create_group(&anna, "lost-group", &["lost-ben"], None).await;
    let role = async |role: &str| {
        let path = "/v1/groups/lost-group/members/lost-ben";
        anna.request_ok("PUT", path, Some(&json!({ "role": role }))).await;
    };
    role("admin").await;
    let invitation = create_invitation(&ben, "lost-group", json!({})).await;
    role("member").await;
    assert_eq!(invitation_refusal(&cara, &invitation).await, "inviter_not_allowed");
    role("admin").await;
    assert_eq!(remove_member(&ben, "lost-group", "lost-ben").await.0, 204);
    assert_eq!(invitation_refusal(&cara, &invitation).await, "inviter_not_allowed");
    let details = anna.request_ok("GET", "/v1/groups/lost-group", None).await;
    assert_eq!(details["members"], json!([{ "userId": "lost-anna", "role": "owner" }]));
}

#[cluster_test]
async fn old_invitation_readmits_a_member_who_left_but_not_a_removed_one() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "door-anna").await;
    let ben = cluster.create_user(2, "door-ben").await;
    create_group(&anna, "door-group", &[], None).await;
    let invitation = create_invitation(&anna, "door-group", json!({})).await;
    assert_eq!(accept_invitation(&ben, &invitation).await.0, 200);
    assert_eq!(remove_member(&ben, "door-group", "door-ben").await.0, 204);
    assert_eq!(accept_invitation(&ben, &invitation).await.0, 200, "ben left voluntarily");
    assert_eq!(remove_member(&anna, "door-group", "door-ben").await.0, 204);
    for node in cluster.node_ids() {
        let via_node = ben.via(cluster.plain_address(node));
        assert_eq!(invitation_refusal(&via_node, &invitation).await, "not_allowed");
    }
    let new_invitation = create_invitation(&anna, "door-group", json!({})).await;
    assert_eq!(accept_invitation(&ben, &new_invitation).await.0, 200);
}

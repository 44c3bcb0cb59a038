//! Tests of the server's side of end-to-end encryption: it stores opaque ciphertext, advances the
//! epoch one handshake at a time, and accepts no message that a removed member could decrypt.
//!
//! The payloads are arbitrary bytes in MLS framing. The cryptography is tested in the clients.

use bytes::Bytes;
use chat::{ConversationId, GroupId, Handshake, UserId};
use futures::future::join_all;
use proto::frames::{self, MessageBody, client_frame, send, server_frame};
use serde_json::{Value, json};
use tests::encrypted_bodies::{ciphertext_body, handshake_body, key_change_body};
use tests::{BinaryClient, Cluster, ExternalClient, cluster_test, mls_framing, payload_items};

/// Confirms reading up to `seq`, except for the `unreadable` ranges. Returns the refusal, if any.
async fn mark_read(
    conn: &mut BinaryClient,
    id: ConversationId,
    seq: u64,
    unreadable: Vec<frames::SeqRange>,
) -> Option<frames::Problem> {
    let conversation = Bytes::copy_from_slice(id.as_bytes());
    let confirm = frames::Confirm { tag: 1, conversation, seq, read: true, unreadable };
    conn.write(client_frame::Frame::Confirm(confirm)).await;
    let response = conn.wait_for(|frame| match frame {
        server_frame::Frame::Confirmed(it) if it.tag == 1 => Some(it.problem),
        _ => None,
    });
    response.await
}

/// Waits until all other members have read up to `seq`. Returns the ranges that they reported as
/// unreadable.
async fn unreadable_up_to(conn: &mut BinaryClient, seq: u64) -> Vec<frames::SeqRange> {
    let status = conn.wait_for(|frame| match frame {
        server_frame::Frame::Status(status) if status.read == seq => Some(status.unreadable),
        _ => None,
    });
    status.await
}

fn direct_id(one: &str, other: &str) -> ConversationId {
    let user = |name| UserId::parse(name).expect("valid");
    ConversationId::direct(&user(one), &user(other))
}

fn group_id(name: &str) -> ConversationId {
    ConversationId::group(&GroupId::parse(name).expect("valid"))
}

fn to_user(name: &str) -> send::To {
    send::To::Receiver(name.to_owned())
}

fn to_group(name: &str) -> send::To {
    send::To::Group(name.to_owned())
}

/// Returns the `code` and `expected` fields of a refusal.
fn refusal_code(result: Result<u64, frames::Problem>) -> (String, u64) {
    let problem = result.expect_err("it is refused");
    (problem.code, problem.expected)
}

fn expected_code(code: &str, number: u64) -> (String, u64) {
    (code.to_owned(), number)
}

async fn create_group(owner: &ExternalClient, name: &str, members: &[&str]) -> String {
    let body = json!({ "groupId": name, "members": members, "history": "all" });
    let created = owner.request_ok("POST", "/v1/groups", Some(&body)).await;
    created["conversationId"].as_str().expect("an id").to_owned()
}

/// Returns the first entry of the user's conversation list.
async fn first_conversation(client: &ExternalClient) -> Value {
    let list = client.request_ok("GET", "/v1/conversations", None).await;
    assert!(list["conversations"][0].is_object(), "{list}");
    list["conversations"][0].clone()
}

/// Fetches what a device needs to join: the epoch, the seq and the base64 group info.
async fn encryption_state(client: &ExternalClient, conversation: &str) -> Value {
    client.request_ok("GET", &format!("/v1/conversations/{conversation}/encryption"), None).await
}

/// Returns the epoch that each handshake in `history` ended, in order.
fn handshake_epochs(history: &[Value]) -> Vec<u64> {
    let handshakes = history.iter().filter(|message| message["sealed"]["handshake"].is_object());
    handshakes.map(|message| message["sealed"]["epoch"].as_u64().expect("a number")).collect()
}

#[cluster_test]
async fn one_of_two_concurrent_first_handshakes_wins_and_the_loser_joins() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "mls-anna").await;
    let ben = cluster.create_user(2, "mls-ben").await;
    let cid = direct_id("mls-anna", "mls-ben");
    let mut anna_conn = BinaryClient::connect(cluster.plain_address(1), &anna).await;
    let mut ben_conn = BinaryClient::connect(cluster.plain_address(2), &ben).await;
    let (anna_result, ben_result) = futures::join!(
        anna_conn.send(to_user("mls-ben"), "h1", key_change_body(cid, 0, 0, "anna")),
        ben_conn.send(to_user("mls-anna"), "h1", key_change_body(cid, 0, 0, "ben")),
    );
    assert_eq!(
        [anna_result.is_ok(), ben_result.is_ok()].iter().filter(|won| **won).count(),
        1,
        "exactly one handshake wins"
    );
    let (winner, lost) =
        if anna_result.is_ok() { ("anna", ben_result) } else { ("ben", anna_result) };
    assert_eq!(refusal_code(lost), expected_code("stale_epoch", 1));
    let entry = first_conversation(&anna).await;
    assert_eq!((&entry["encrypted"], &entry["lastSequence"]), (&json!(true), &json!(1)), "{entry}");
    let conversation = entry["conversationId"].as_str().expect("an id");
    let handshake = &entry["lastMessage"]["sealed"]["handshake"];
    assert_eq!(handshake["groupInfo"], "", "the conversation list omits the group info: {entry}");
    for client in [&anna, &ben] {
        for node in cluster.node_ids() {
            let state =
                encryption_state(&client.via(cluster.plain_address(node)), conversation).await;
            assert_eq!((&state["epoch"], &state["sequence"]), (&json!(1), &json!(1)), "{state}");
            let info = base64(mls_framing::handshake(cid, 0, 0, winner.as_bytes()).group_info);
            assert_eq!(state["groupInfo"], json!(info));
        }
    }
    // Ben's handshake lost the race, so he joins with a new handshake of his own. A retry of that
    // handshake is deduplicated instead of being refused as stale.
    for _ in 0..2 {
        assert_eq!(
            ben_conn.send(to_user("mls-anna"), "h2", key_change_body(cid, 1, 0, "ben")).await,
            Ok(2)
        );
    }
    assert_eq!(anna_conn.send(to_user("mls-ben"), "m1", ciphertext_body(1, "late")).await, Ok(3));
    assert_eq!(
        anna_conn.send(to_user("mls-ben"), "m2", ciphertext_body(2, "in time")).await,
        Ok(4)
    );
}

#[cluster_test]
async fn unreadable_messages_are_never_reported_as_read_and_silent_ones_are_not_unread() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "unr-anna").await;
    let ben = cluster.create_user(2, "unr-ben").await;
    let conversation = create_group(&anna, "unr", &["unr-ben"]).await;
    let cid = group_id("unr");
    let mut anna_conn = BinaryClient::connect(cluster.plain_address(1), &anna).await;
    let mut ben_conn = BinaryClient::connect(cluster.plain_address(2), &ben).await;
    let mut reaction = ciphertext_body(1, "reaction");
    reaction.sealed.as_mut().expect("encrypted").silent = true;
    let related = MessageBody { relation: Some(Default::default()), ..reaction.clone() };
    assert_eq!(
        refusal_code(anna_conn.send(to_group("unr"), "r", related).await).0,
        "invalid_request"
    );
    let text = || ciphertext_body(1, "text");
    for (seq, body) in
        (1_u64..).zip([key_change_body(cid, 0, 0, "anna"), text(), text(), reaction, text()])
    {
        assert_eq!(anna_conn.send(to_group("unr"), &format!("m{seq}"), body).await, Ok(seq));
    }
    assert!(
        ben_conn
            .wait_for_message(4)
            .await
            .body
            .and_then(|body| body.sealed)
            .expect("encrypted")
            .silent
    );
    assert_eq!(first_conversation(&ben).await["unread"], 3);

    let range = |first, last| frames::SeqRange { first, last };
    let refusal = mark_read(&mut ben_conn, cid, 3, vec![range(3, 2)]).await.expect("it is refused");
    assert_eq!(refusal.code, "invalid_request");
    assert_eq!(mark_read(&mut ben_conn, cid, 3, vec![range(2, 2)]).await, None);
    assert_eq!(unreadable_up_to(&mut anna_conn, 3).await, [range(2, 2)]);
    let path = format!("/v1/conversations/{conversation}/read");
    let read = |first: u64| json!({ "sequence": 5, "unreadable": [{ "first": first, "last": 5 }] });
    let (status, problem) = ben.request_err("PUT", &path, Some(&read(0))).await;
    assert_eq!((status, &problem["code"]), (400, &json!("invalid_request")));
    // Ben reports messages 3 to 5 as unreadable. He has already read message 3, so only 4 and 5
    // become unreadable.
    ben.request_ok("PUT", &path, Some(&read(3))).await;
    assert_eq!(unreadable_up_to(&mut anna_conn, 5).await, [range(2, 2), range(4, 5)]);
    let mut reconnected = BinaryClient::connect(cluster.plain_address(3), &anna).await;
    assert_eq!(unreadable_up_to(&mut reconnected, 5).await, [range(2, 2), range(4, 5)]);

    assert_eq!(first_conversation(&ben).await["unread"], 0);
    let entry = first_conversation(&anna).await;
    assert_eq!(entry["unreadable"], json!([{ "first": 2, "last": 2 }, { "first": 4, "last": 5 }]));
    assert_eq!(entry["lastMessage"]["read"], false, "{entry}");
    for (seq, readers) in [(2, vec![]), (3, vec!["unr-ben"])] {
        let id = chat::CanonicalId { conversation: cid, seq: chat::Seq(seq) };
        let message = anna.request_ok("GET", &format!("/v1/messages/{id}"), None).await;
        let fields = ["delivered", "read", "readCount", "readBy"].map(|name| &message[name]);
        assert_eq!(json!(fields), json!([true, !readers.is_empty(), readers.len(), readers]));
    }
}

#[cluster_test]
async fn a_connected_member_learns_of_a_new_group_before_its_first_message() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "ngr-anna").await;
    let ben = cluster.create_user(2, "ngr-ben").await;
    let mut ben_conn = BinaryClient::connect(cluster.plain_address(2), &ben).await;
    ben_conn
        .wait_for(|frame| matches!(frame, server_frame::Frame::CaughtUp(_)).then_some(()))
        .await;
    let conversation = create_group(&anna, "ngr", &["ngr-ben"]).await;
    // Read the conversation list after each `NewGroup` frame, as a client does. At least one of
    // these frames is sent after the group has been added to the list.
    loop {
        let announced = ben_conn.wait_for(|frame| match frame {
            server_frame::Frame::NewGroup(group) => Some(group.conversation),
            _ => None,
        });
        assert_eq!(announced.await[..], group_id("ngr").as_bytes()[..]);
        let list = ben.request_ok("GET", "/v1/conversations", None).await;
        if list["conversations"][0]["conversationId"] == conversation {
            break;
        }
    }
}

#[cluster_test]
async fn a_malformed_handshake_is_refused_and_does_not_advance_the_epoch() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "mal-anna").await;
    cluster.create_user(2, "mal-ben").await;
    let cid = direct_id("mal-anna", "mal-ben");
    let mut anna_conn = BinaryClient::connect(cluster.plain_address(1), &anna).await;
    let handshake_for = |id, epoch| mls_framing::handshake(id, epoch, 0, b"anna");
    for epoch in 0..3 {
        let valid = || handshake_for(cid, epoch);
        let Handshake { commit, welcome, group_info, .. } = handshake_for(cid, epoch.max(1));
        let mut cases = vec![
            ("group_info", Handshake { commit: vec![1], group_info: vec![1], ..valid() }),
            ("group_info", Handshake::default()),
            (
                "group_info",
                Handshake { group_info: [valid().group_info, vec![0]].concat(), ..valid() },
            ),
            ("group_info", Handshake { group_info: commit, ..valid() }),
            ("group_info", handshake_for(group_id("another"), epoch)),
            ("group_info", handshake_for(cid, epoch + 1)),
            ("commit", Handshake { commit: vec![1], ..valid() }),
            ("commit", Handshake { commit: welcome, ..valid() }),
            ("commit", Handshake { commit: handshake_for(cid, epoch + 1).commit, ..valid() }),
            ("welcome", Handshake { welcome: vec![1], ..valid() }),
            ("welcome", Handshake { welcome: group_info, ..valid() }),
        ];
        let complete = valid().group_info;
        let truncated = (0..complete.len()).map(|end| complete[..end].to_vec());
        cases.extend(
            truncated.map(|group_info| ("group_info", Handshake { group_info, ..valid() })),
        );
        if epoch > 0 {
            cases.push(("group_info", handshake_for(cid, epoch - 1)));
            cases.push(("commit", Handshake { commit: Vec::new(), ..valid() }));
        }
        for (part, handshake) in cases {
            let body = handshake_body(epoch, handshake.clone());
            let problem =
                anna_conn.send(to_user("mal-ben"), "bad", body).await.expect_err("malformed");
            assert_eq!(problem.code, "invalid_request", "{handshake:?}");
            assert!(
                problem.detail.starts_with(&format!("sealed.handshake.{part} ")),
                "{problem:?}"
            );
        }
        let body = handshake_body(epoch, valid());
        assert_eq!(
            anna_conn.send(to_user("mal-ben"), &format!("h{epoch}"), body).await,
            Ok(epoch + 1)
        );
    }
}

#[cluster_test]
async fn exactly_one_concurrent_handshake_wins_each_epoch() {
    const ROUNDS: u64 = 8;
    let cluster = Cluster::start().await;
    let names = ["race-anna", "race-ben", "race-cara"];
    let mut users = Vec::new();
    for (node, name) in (1..).zip(names) {
        users.push(cluster.create_user(node, name).await);
    }
    let conversation = create_group(&users[0], "race", &names[1..]).await;
    let cid = group_id("race");
    let mut devices = Vec::new();
    for (node, user) in (1..).zip(&users) {
        devices.push(BinaryClient::connect(cluster.plain_address(node), user).await);
    }
    assert_eq!(
        refusal_code(
            devices[1].send(to_group("race"), "no", key_change_body(cid, 0, 0, "ben")).await
        ),
        expected_code("not_allowed", 0),
        "only an owner or admin can enable encryption"
    );
    assert_eq!(
        devices[0].send(to_group("race"), "h0", key_change_body(cid, 0, 0, "anna")).await,
        Ok(1)
    );
    for epoch in 1..=ROUNDS {
        let id = format!("h{epoch}");
        let race = devices.iter_mut().zip(names);
        let race = race.map(|(device, name)| {
            device.send(to_group("race"), &id, key_change_body(cid, epoch, 0, name))
        });
        let (won, lost): (Vec<_>, Vec<_>) =
            join_all(race).await.into_iter().partition(Result::is_ok);
        assert_eq!(won, [Ok(epoch + 1)], "exactly one handshake wins");
        for lost in lost {
            assert_eq!(refusal_code(lost), expected_code("stale_epoch", epoch + 1));
        }
    }
    // A new device finds each handshake exactly once in the history, in order.
    let phone = users[2].new_device("phone").await;
    let history = phone.via(cluster.plain_address(1)).history("race").await;
    assert_eq!(handshake_epochs(&history), (0..=ROUNDS).collect::<Vec<_>>());
    assert_eq!(encryption_state(&phone, &conversation).await["epoch"], json!(ROUNDS + 1));
}

#[cluster_test]
async fn messages_are_refused_after_a_removal_until_the_keys_change() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "put-anna").await;
    let ben = cluster.create_user(2, "put-ben").await;
    let cara = cluster.create_user(3, "put-cara").await;
    let dan = cluster.create_user(1, "put-dan").await;
    let cid = group_id("rem");
    let conversation = create_group(&anna, "rem", &["put-ben", "put-cara", "put-dan"]).await;
    let mut anna_conn = BinaryClient::connect(cluster.plain_address(1), &anna).await;
    let mut ben_conn = BinaryClient::connect(cluster.plain_address(2), &ben).await;
    let remove = async |member: &str| {
        let path = format!("/v1/groups/rem/members/{member}");
        anna.request_ok("DELETE", &path, None).await;
    };
    assert_eq!(
        anna_conn.send(to_group("rem"), "h1", key_change_body(cid, 0, 0, "anna")).await,
        Ok(1)
    );
    assert_eq!(ben_conn.send(to_group("rem"), "m1", ciphertext_body(1, "all four")).await, Ok(2));
    remove("put-cara").await;
    remove("put-dan").await;
    let due = ben_conn.send(to_group("rem"), "m2", ciphertext_body(1, "not cara")).await;
    assert_eq!(refusal_code(due), expected_code("rekey_due", 0));
    // Ben's handshake says that he knows of only the first of the two removals. It would give the
    // new keys to Dan, who was removed too, so it must be refused.
    let unaware = ben_conn.send(to_group("rem"), "h1", key_change_body(cid, 1, 1, "ben")).await;
    assert_eq!(refusal_code(unaware), expected_code("stale_members", 2));
    assert_eq!(
        ben_conn.send(to_group("rem"), "h1", key_change_body(cid, 1, 2, "ben")).await,
        Ok(3)
    );
    let late = anna_conn.send(to_group("rem"), "m1", ciphertext_body(1, "on its way")).await;
    assert_eq!(refusal_code(late), expected_code("stale_epoch", 2));
    assert_eq!(anna_conn.send(to_group("rem"), "m1", ciphertext_body(2, "us two")).await, Ok(4));
    for (member, node) in [(&cara, 3), (&dan, 1)] {
        let mut removed_conn = BinaryClient::connect(cluster.plain_address(node), member).await;
        let rejoin =
            removed_conn.send(to_group("rem"), "h1", key_change_body(cid, 2, 2, "nobody")).await;
        assert_eq!(refusal_code(rejoin).0, "not_a_member");
        let path = format!("/v1/conversations/{conversation}/encryption");
        let (status, problem) = member.request_err("GET", &path, None).await;
        assert_eq!((status, &problem["code"]), (403, &json!("not_a_member")));
    }
}

#[cluster_test]
async fn json_protocol_refuses_encrypted_messages_and_stores_nothing() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "jsn-anna").await;
    let _ben = cluster.create_user(2, "jsn-ben").await;
    let mut json_chat = anna.open_chat().await;
    let mut item = json_chat.message("jsn-ben", "s1", "");
    item["sealed"] = json!({ "epoch": 1, "message": base64("x") });
    let error = json_chat.send_err(item).await;
    let actual = (&error["code"], &error["field"], &error["retryable"]);
    assert_eq!(actual, (&json!("invalid_request"), &json!("sealed"), &json!(false)), "{error}");
    assert_eq!(anna.history("jsn-ben").await, Vec::<Value>::new());
}

#[cluster_test]
async fn encrypted_conversation_refuses_plaintext_and_is_not_searched() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "pln-anna").await;
    let ben = cluster.create_user(2, "pln-ben").await;
    let cid = direct_id("pln-anna", "pln-ben");
    let mut json_chat = anna.open_chat().await;
    let mut anna_conn = BinaryClient::connect(cluster.plain_address(3), &anna).await;
    let mut ben_conn = ben.open_chat().await;
    let first = json_chat.send_text_ok("pln-ben", "m1", "in the open").await;
    assert_eq!(ben_conn.next_messages(1).await[0]["messageText"], "in the open");
    let conversation = first["conversationId"].as_str().expect("an id");
    let path = format!("/v1/conversations/{conversation}/encryption");
    let (status, problem) = ben.request_err("GET", &path, None).await;
    assert_eq!((status, &problem["code"]), (404, &json!("not_encrypted")));
    let early = anna_conn.send(to_user("pln-ben"), "s1", ciphertext_body(0, "x")).await;
    assert_eq!(refusal_code(early), expected_code("not_encrypted", 0));
    assert_eq!(
        anna_conn.send(to_user("pln-ben"), "h1", key_change_body(cid, 0, 0, "anna")).await,
        Ok(2)
    );

    let plain = json_chat.message("pln-ben", "m2", "in the open still");
    assert_eq!(json_chat.send_err(plain).await["code"], "encrypted_only");
    let both = MessageBody { text: "psst".to_owned(), ..ciphertext_body(1, "x") };
    let both = anna_conn.send(to_user("pln-ben"), "s1", both).await;
    assert_eq!(refusal_code(both), expected_code("encrypted_only", 0));
    for (kind, field) in [("edit", "messageText"), ("react", "reaction")] {
        let op = json!({
            "changeId": kind, "canonicalId": first["canonicalId"], "kind": kind, field: "open",
        });
        assert_eq!(json_chat.request_change(op).await["error"]["code"], "encrypted_only", "{kind}");
    }

    assert_eq!(
        anna_conn.send(to_user("pln-ben"), "s1", ciphertext_body(1, "treasure")).await,
        Ok(3)
    );
    let received = ben_conn.next_messages(2).await;
    assert_eq!(
        (&received[0]["messageText"], &received[1]["messageText"]),
        (&json!(""), &json!(""))
    );
    let welcome = mls_framing::handshake(cid, 0, 0, b"anna").welcome;
    assert_eq!(received[0]["sealed"]["handshake"]["welcome"], json!(base64(welcome)));
    assert_eq!(received[1]["sealed"], json!({ "epoch": 1, "message": base64("treasure") }));
    let page = ben.request_ok("GET", "/messages/pln-anna", None).await;
    assert_eq!(payload_items(&page)[2]["sealed"], received[1]["sealed"]);
    assert_eq!(first_conversation(&ben).await["encrypted"], json!(true));
    let found = ben.request_ok("GET", "/v1/search?q=treasure", None).await;
    assert_eq!((&found["messages"], &found["leftOut"]), (&json!([]), &json!([conversation])));
    let delete_handshake = json!({
        "changeId": "d1", "canonicalId": received[0]["canonicalId"], "kind": "delete",
    });
    assert_eq!(json_chat.request_change(delete_handshake).await["error"]["code"], "not_allowed");
    let delete_message =
        json!({ "changeId": "d2", "canonicalId": received[1]["canonicalId"], "kind": "delete" });
    assert_eq!(
        json_chat.request_change(delete_message).await["change"],
        json!(1),
        "an encrypted message can be deleted"
    );
}

#[cluster_test]
async fn largest_handshake_is_delivered_live_in_history_and_for_joining() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "big-anna").await;
    let ben = cluster.create_user(2, "big-ben").await;
    let cid = direct_id("big-anna", "big-ben");
    let mut ben_conn = ben.open_chat().await;
    let mut conn = BinaryClient::connect(cluster.plain_address(1), &anna).await;
    let padded = |padding: usize| Handshake {
        welcome: Vec::new(),
        ..mls_framing::handshake(cid, 0, 0, &vec![7; padding])
    };
    let overhead = padded(1 << 16).group_info.len() - (1 << 16);
    let max_bytes = chat::limits::HANDSHAKE_BYTES_MAX;
    let mut sent = async |bytes: usize| {
        let body = handshake_body(0, padded(bytes - overhead));
        conn.send(to_user("big-ben"), &bytes.to_string(), body).await
    };
    assert_eq!(
        refusal_code(sent(max_bytes + 1).await),
        expected_code("too_large", max_bytes as u64)
    );
    assert_eq!(sent(max_bytes).await, Ok(1));
    let has_full_size =
        |value: &Value| value.as_str().map(str::len) == Some(max_bytes.div_ceil(3) * 4);
    let received = ben_conn.next_messages(1).await.remove(0);
    assert!(has_full_size(&received["sealed"]["handshake"]["groupInfo"]), "delivered live");
    let page =
        ben.via(cluster.plain_address(3)).request_ok("GET", "/messages/big-anna", None).await;
    assert!(
        has_full_size(&payload_items(&page)[0]["sealed"]["handshake"]["groupInfo"]),
        "in the history"
    );
    let conversation = received["conversationId"].as_str().expect("an id");
    assert!(
        has_full_size(&encryption_state(&ben, conversation).await["groupInfo"]),
        "in the encryption state"
    );
}

#[cluster_test]
async fn key_package_is_available_until_its_session_ends() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "pkg-anna").await;
    let ben = cluster.create_user(2, "pkg-ben").await;
    let phone = ben.new_device("phone").await;
    let ben_packages = async || {
        let found = anna.request_ok("GET", "/v1/users/pkg-ben/key-packages", None).await;
        found["keyPackages"].as_array().expect("a list").clone()
    };
    assert!(ben_packages().await.is_empty());
    let path = "/v1/sessions/current/key-package";
    for bytes in ["first", "second"] {
        let response = phone.request_raw("PUT", path, &[], bytes.as_bytes()).await;
        assert_eq!(response.status, 204, "{}", response.json());
        let found = json!({ "deviceId": phone.device, "keyPackage": base64(bytes) });
        assert_eq!(ben_packages().await, [found], "only the newest package is stored");
    }
    for (bytes, code) in [(vec![7; 2049], "too_large"), (Vec::new(), "invalid_request")] {
        let response = phone.request_raw("PUT", path, &[], &bytes).await;
        assert_eq!(response.json()["code"], code);
    }
    phone.request_ok("DELETE", "/v1/sessions/current", None).await;
    assert!(ben_packages().await.is_empty(), "the package is deleted with the session");
    let (status, problem) =
        anna.request_err("GET", "/v1/users/pkg-nobody/key-packages", None).await;
    assert_eq!((status, &problem["code"]), (404, &json!("no_such_user")));
}

#[cluster_test]
async fn handshake_retry_is_deduplicated_after_the_leader_is_killed() {
    let mut cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "kill-anna").await;
    let ben = cluster.create_user(1, "kill-ben").await;
    let conversation = create_group(&anna, "kill", &["kill-ben"]).await;
    let cid = group_id("kill");
    let mut anna_conn = BinaryClient::connect(cluster.plain_address(1), &anna).await;
    assert_eq!(
        anna_conn.send(to_group("kill"), "h0", key_change_body(cid, 0, 0, "anna")).await,
        Ok(1)
    );
    assert_eq!(
        anna_conn.send(to_group("kill"), "h1", key_change_body(cid, 1, 0, "anna")).await,
        Ok(2)
    );
    let leader = cluster.leader_of(cid.slot()).await;
    cluster.kill(leader);
    // Wait until a new leader has been elected.
    cluster.leader_of(cid.slot()).await;
    let survivors: Vec<u64> = cluster.node_ids().filter(|node| *node != leader).collect();
    let mut anna_conn = BinaryClient::connect(cluster.plain_address(survivors[0]), &anna).await;
    let mut ben_conn = BinaryClient::connect(cluster.plain_address(survivors[1]), &ben).await;
    assert_eq!(
        anna_conn.send(to_group("kill"), "h1", key_change_body(cid, 1, 0, "anna")).await,
        Ok(2),
        "the retry is deduplicated"
    );
    let stale = ben_conn.send(to_group("kill"), "h1", key_change_body(cid, 1, 0, "ben")).await;
    assert_eq!(refusal_code(stale), expected_code("stale_epoch", 2));
    assert_eq!(
        ben_conn.send(to_group("kill"), "h2", key_change_body(cid, 2, 0, "ben")).await,
        Ok(3)
    );
    assert_eq!(anna_conn.wait_for_message(3).await.sender, "kill-ben");
    let state =
        encryption_state(&anna.via(cluster.plain_address(survivors[0])), &conversation).await;
    assert_eq!((&state["epoch"], &state["sequence"]), (&json!(3), &json!(3)));
}

fn base64(text: impl AsRef<[u8]>) -> String {
    use ::base64::Engine as _;
    ::base64::engine::general_purpose::STANDARD.encode(text)
}

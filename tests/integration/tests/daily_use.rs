//! What people do with their conversations every day (`docs/reference/rest-api.md`): notification levels,
//! marking as unread, deleting the history for oneself, and pinned messages.

use std::time::Duration;

use proto::frames::send::To;
use serde_json::{Value, json};
use tests::encrypted_bodies::{ciphertext_body, key_change_body};
use tests::{
    BinaryClient, ChatConnection, Cluster, ExternalClient, RestClient, advance, cluster_test,
    holds_after, str_field,
};

const KINDS: [&str; 2] = ["group", "channel"];

/// Ann owns a group with the id `group` and a channel with the id `channel`. Ben is a member of
/// both.
struct Team {
    cluster: Cluster,
    backend: RestClient,
    ann: RestClient,
    ben: RestClient,
    ben_client: ExternalClient,
}

impl Team {
    async fn start() -> Self {
        let cluster = Cluster::start().await;
        let backend = cluster.create_api_key("backend", &[]).await;
        let ann = backend.provision("ann").await;
        let ben_client = cluster.create_user(2, "ben").await;
        for kind in KINDS {
            let group = json!({ "kind": kind, "groupId": kind, "name": kind, "members": ["ben"] });
            ann.ok("POST /v1/groups", group).await;
        }
        Self { cluster, backend, ann, ben: ben_client.rest(), ben_client }
    }

    async fn entry(&self, group: &str) -> Value {
        self.ben.get(&path(group)).await
    }

    /// Returns the number of Ben's unread messages, and the number of his conversations that have
    /// unread messages.
    async fn badge(&self) -> Value {
        let total = self.ben.get("/v1/unread").await;
        json!([total["messages"], total["conversations"]])
    }

    /// Returns which of the group and the channel appear in Ben's conversation list when it is
    /// requested with this `filter`.
    async fn listed(&self, filter: &str) -> Vec<&'static str> {
        let list =
            self.ben.list(&format!("/v1/conversations?limit=100&{filter}"), "conversations").await;
        KINDS
            .into_iter()
            .filter(|kind| list.iter().any(|entry| entry["groupId"] == *kind))
            .collect()
    }

    /// Fills Ben's conversation list with other groups, and waits until the list entry of the
    /// original group is dormant.
    ///
    /// A *dormant* entry holds a summary of its idle conversation, so that requests need not look
    /// the conversation up. Any other entry is *live*. A channel's entry never becomes dormant.
    async fn wait_until_dormant(&self) {
        for _ in 0..33 {
            self.ben.ok("POST /v1/groups", json!({ "name": "filler" })).await;
        }
        // The length of a resume token shows how many entries are live: it has 24 characters, plus
        // 8 for each live entry. The oldest entries become dormant first, until at most 32 live
        // entries and the channel's entry are left.
        let is_dormant = async || token_of(&self.ben).await.len() <= 24 + 8 * 33;
        assert!(!is_dormant().await);
        // The node looks for idle entries only when a request arrives. So wait until every entry is
        // idle, and then make a request.
        advance(Duration::from_secs(31)).await;
        token_of(&self.ben).await;
        holds_after(Duration::from_secs(35), "the entries are dormant", is_dormant).await;
    }
}

fn conversation(group: &str) -> chat::ConversationId {
    chat::ConversationId::group(&chat::GroupId::parse(group).expect("valid"))
}

fn path(group: &str) -> String {
    format!("/v1/conversations/{}", conversation(group))
}

async fn token_of(user: &RestClient) -> String {
    str_field(&user.get("/v1/conversations?limit=1").await, "token").to_owned()
}

async fn changes_since(user: &RestClient, token: &str) -> Value {
    user.get(&format!("/v1/conversations?since={token}")).await
}

async fn next_field(chat: &mut ChatConnection, field: &str) -> Value {
    loop {
        if let Some(value) = chat.next_frame().await.get(field) {
            return value.clone();
        }
    }
}

fn texts(messages: &[Value]) -> Vec<&str> {
    messages.iter().map(|message| str_field(message, "messageText")).collect()
}

#[cluster_test]
async fn badge_follows_the_level_whether_an_entry_is_live_or_dormant() {
    let team = Team::start().await;
    let mut other_device = team.ben_client.new_device("tablet").await.open_chat().await;
    for kind in KINDS {
        team.ann.send_to_group(kind, "plain", json!({})).await;
        team.ann.send_to_group(kind, "@ben", json!({ "mentions": ["ben"] })).await;
        let all = team.ann.send_to_group(kind, "@all", json!({ "mentionAll": true })).await;
        let edit = json!({ "messageText": "@all, and @ann", "mentions": ["ann"] });
        team.ann.ok(&format!("PATCH /v1/messages/{all}"), edit).await;
        assert_eq!(team.entry(kind).await["mentions"], 2);
        assert_eq!(team.entry(kind).await["lastMessage"]["mentionAll"], true);
    }
    for is_dormant in [false, true] {
        for (level, badge) in [("mentions", [4, 2]), ("none", [0, 0]), ("all", [6, 2])] {
            let token = token_of(&team.ben).await;
            for kind in KINDS {
                team.ben
                    .ok(&format!("PUT {}/notifications", path(kind)), json!({ "level": level }))
                    .await;
                let entry = team.entry(kind).await;
                assert_eq!(
                    (&entry["notifications"], &entry["muted"]),
                    (&json!(level), &json!(level == "none"))
                );
            }
            assert_eq!(
                changes_since(&team.ben, &token).await["conversations"].as_array().map(Vec::len),
                Some(2)
            );
            if is_dormant && level == "mentions" {
                team.wait_until_dormant().await;
            }
            assert_eq!(team.badge().await, json!(badge), "{level}");
        }
    }
    assert_eq!(next_field(&mut other_device, "listChanged").await[0]["notifications"], "mentions");
    let loud =
        json!({ "groupId": "open", "messageId": "m", "messageText": "@all", "mentionAll": true });
    let open =
        json!({ "kind": "channel", "groupId": "open", "posting": "members", "members": ["ben"] });
    team.ann.ok("POST /v1/groups", open).await;
    assert_eq!(team.ben.refusal_code("POST /v1/messages", loud).await, "not_allowed");
    // The restriction on `mentionAll` also applies to the first message of a direct conversation,
    // which is sent before the conversation exists.
    let first =
        json!({ "receiverId": "ann", "messageId": "d", "messageText": "@all", "mentionAll": true });
    assert_eq!(team.ben.refusal_code("POST /v1/messages", first).await, "not_allowed");
}

#[cluster_test]
async fn mention_stays_in_the_badge_behind_more_messages_than_are_counted() {
    let team = Team::start().await;
    team.ben
        .ok(&format!("PUT {}/notifications", path("channel")), json!({ "level": "mentions" }))
        .await;
    team.ann.send_to_group("channel", "@ben", json!({ "mentions": ["ben"] })).await;
    for batch in 0..21 {
        let send = async |number| {
            team.ann.send_to_group("channel", &format!("{batch} {number}"), json!({})).await
        };
        futures::future::join_all((0..50).map(send)).await;
        advance(Duration::from_secs(1)).await;
    }
    let entry = team.entry("channel").await;
    assert_eq!((&entry["unreadCapped"], &entry["mentions"]), (&json!(true), &json!(1)));
    assert_eq!(team.ben.get("/v1/unread").await, json!({ "messages": 1, "conversations": 1 }));
}

#[cluster_test]
async fn unread_mark_is_private_and_any_reading_removes_it() {
    let team = Team::start().await;
    let mut chat = team.ben_client.via(team.cluster.plain_address(4)).open_chat().await;
    for kind in KINDS {
        let id = team.ann.send_to_group(kind, "hello", json!({})).await;
        let message = chat.next_messages(1).await.remove(0);
        chat.confirm(&message, "read").await;
        advance(Duration::from_secs(1)).await;
        team.wait_until_dormant().await;
        let (before, anns_token) =
            (team.ann.get(&format!("/v1/messages/{id}")).await, token_of(&team.ann).await);
        for way in ["connection", "request", "unmark"] {
            let token = token_of(&team.ben).await;
            team.ben.ok(&format!("PUT {}/unread", path(kind)), json!({})).await;
            assert_eq!(next_field(&mut chat, "entryChanged").await["markedUnread"], true);
            assert_eq!(
                changes_since(&team.ben, &token).await["conversations"][0]["markedUnread"],
                true
            );
            if way == "request" {
                team.wait_until_dormant().await;
            }
            assert_eq!(
                (team.badge().await, team.listed("unread=true").await),
                (json!([0, 1]), vec![kind])
            );
            match way {
                "connection" => chat.confirm(&message, "read").await,
                "request" => drop(
                    team.ben
                        .ok(&format!("PUT {}/read", path(kind)), json!({ "sequence": 1 }))
                        .await,
                ),
                _ => drop(team.ben.ok(&format!("DELETE {}/unread", path(kind)), json!({})).await),
            }
            assert_eq!(next_field(&mut chat, "entryChanged").await["markedUnread"], false, "{way}");
            advance(Duration::from_secs(1)).await;
            assert_eq!(
                (team.badge().await, team.listed("unread=true").await),
                (json!([0, 0]), vec![])
            );
        }
        assert_eq!(team.entry(kind).await["read"], 1);
        assert_eq!(team.ann.get(&format!("/v1/messages/{id}")).await, before);
        assert_eq!(changes_since(&team.ann, &anns_token).await["conversations"], json!([]));
    }
}

#[cluster_test]
async fn deleted_history_is_gone_from_every_read_and_nobody_else_notices() {
    let team = Team::start().await;
    let uploader = team.cluster.create_user(1, "cat").await;
    let mut chat = team.ben_client.open_chat().await;
    for kind in KINDS {
        team.ann
            .ok(&format!("POST /v1/groups/{kind}/members"), json!({ "members": ["cat"] }))
            .await;
        team.ann
            .ok(&format!("PUT /v1/groups/{kind}/members/cat"), json!({ "role": "admin" }))
            .await;
        let file = uploader.upload("text/plain", kind.as_bytes()).await;
        let old = uploader
            .rest()
            .send_to_group(kind, "old secret", json!({ "attachmentURI": file }))
            .await;
        team.ann.ok(&format!("PUT /v1/messages/{old}/pin"), json!({})).await;
        team.ben.ok(&format!("PUT {}/read", path(kind)), json!({ "sequence": 1 })).await;
        team.ann.send_to_group(kind, "unread secret", json!({ "threadId": old })).await;
        assert_eq!(team.ben.status(&format!("GET {file}")).await, 200);
        team.wait_until_dormant().await;
        let old_path = format!("/v1/messages/{old}");
        let (before, anns_token) = (team.ann.get(&old_path).await, token_of(&team.ann).await);
        let token = token_of(&team.ben).await;

        team.ben.ok(&format!("DELETE {}/history", path(kind)), json!({})).await;
        assert_eq!(next_field(&mut chat, "entryChanged").await["clearedUpTo"], 2);
        let changes = changes_since(&team.ben, &token).await;
        assert_eq!(
            (&changes["conversations"], &changes["removed"]),
            (&json!([]), &json!([conversation(kind).to_string()]))
        );
        assert_eq!(changes["hidden"], json!([team.entry(kind).await]));
        assert_eq!(team.ann.get(&old_path).await, before);
        assert_eq!(changes_since(&team.ann, &anns_token).await["conversations"], json!([]));
        for _ in 0..2 {
            assert!(!team.listed("").await.contains(&kind));
            assert_eq!(team.badge().await, json!([0, 0]));
            team.wait_until_dormant().await;
        }

        uploader
            .rest()
            .ok(&format!("PATCH {old_path}"), json!({ "messageText": "edited secret" }))
            .await;
        team.ann.send_to_group(kind, "new", json!({ "threadId": old })).await;
        assert!(team.listed("unread=true").await.contains(&kind));
        assert_eq!(team.entry(kind).await["unread"], 1);
        for read in
            ["", "/messages", "/messages?around_id=3", "/changes", "/pins", "/search?q=secret"]
        {
            let response = team.ben.send(&format!("GET {}{read}", path(kind)), &[], b"").await;
            assert!(!String::from_utf8_lossy(&response.body).contains("secret"), "{read}");
        }
        assert_eq!(texts(&team.ben.messages(&format!("{}/messages", path(kind))).await), ["new"]);
        assert_eq!(texts(&team.ben.messages(&format!("{old_path}/replies")).await), ["new"]);
        assert_eq!(team.ben.messages("/v1/search?q=secret").await, [] as [Value; 0]);
        for request in [
            format!("GET {old_path}"),
            format!("GET {file}"),
            format!("DELETE {old_path}/reaction"),
        ] {
            assert!([403, 404].contains(&team.ben.status(&request).await), "{request}");
        }
        loop {
            let frame = chat.next_frame().await.to_string();
            assert!(!frame.contains("edited secret"));
            if frame.contains(r#""messageText":"new""#) {
                break;
            }
        }
        // Simulate a late retry of an earlier request to delete the history up to seq 1.
        // `clearedUpTo` must stay at 2: it must neither move back to 1, nor advance to 3 and hide
        // the new message.
        team.ben.ok(&format!("DELETE {}/history?upTo=1", path(kind)), json!({})).await;
        assert_eq!(team.entry(kind).await["clearedUpTo"], 2);
        team.ben.ok(&format!("PUT {}/read", path(kind)), json!({ "sequence": 3 })).await;
    }
    let beyond = format!("DELETE {}/history?upTo=4", path("group"));
    assert_eq!(team.ben.refusal_code(&beyond, json!({})).await, "beyond_end");
}

#[cluster_test]
async fn deleted_encrypted_conversation_stays_hidden_but_keeps_its_keys_in_step() {
    let team = Team::start().await;
    let id = conversation("group");
    let tablet = team.ben_client.new_device("tablet").await.rest();
    let ann = team.backend.session_for("ann").await;
    let mut ann = BinaryClient::open(ann.address, ann.token.as_deref()).await;
    let mut send = async |name: &str, body| {
        ann.send(To::Group("group".into()), name, body).await.expect("stored")
    };
    send("first keys", key_change_body(id, 0, 0, "one")).await;
    send("text", ciphertext_body(1, "text")).await;
    team.ben.ok(&format!("DELETE {}/history", path("group")), json!({})).await;
    assert_eq!(
        team.ben.get(&format!("{}/encryption", path("group"))).await["handshakeHidden"],
        false
    );
    send("next keys", key_change_body(id, 1, 0, "two")).await;
    for _ in 0..2 {
        assert_eq!(team.listed("").await, ["channel"]);
        let encrypted = team.ben.get("/v1/conversations?encrypted=true").await;
        assert_eq!(
            (&encrypted["conversations"], &encrypted["hidden"][0]["groupId"]),
            (&json!([]), &json!("group"))
        );
        team.wait_until_dormant().await;
    }
    let mut tablet = BinaryClient::open(tablet.address, tablet.token.as_deref()).await;
    assert_eq!(tablet.next_message().await.seq, 1, "it needs every handshake");
    send("later text", ciphertext_body(2, "text")).await;
    assert_eq!(team.listed("").await, KINDS);
}

#[cluster_test]
async fn pins_are_shared_limited_and_end_with_their_messages() {
    let team = Team::start().await;
    let cat = team.backend.provision("cat").await;
    let pinned =
        async |user: &RestClient| user.list(&format!("{}/pins", path("group")), "pins").await;
    let mut chat = team.ben_client.open_chat().await;
    let mut ids = Vec::new();
    for number in 1..=51 {
        ids.push(team.ann.send_to_group("group", &number.to_string(), json!({})).await);
    }
    let request = |method: &str, index: usize| format!("{method} /v1/messages/{}/pin", ids[index]);
    let token = token_of(&team.ben).await;
    for index in [0, 0, 1] {
        team.ann.ok(&request("PUT", index), json!({})).await;
    }
    let changes = chat.next_changes(2).await;
    assert_eq!(
        changes.iter().map(|it| json!([it["kind"], it["sequence"]])).collect::<Value>(),
        json!([["pinned", 1], ["pinned", 2]])
    );
    assert_eq!(changes_since(&team.ben, &token).await["conversations"][0]["pins"], json!([1, 2]));
    assert_eq!(texts(&pinned(&team.ben).await), ["2", "1"]);

    // Ben pins a message and Ann unpins it. A retry of Ben's request must not pin the message
    // again.
    let with_id = format!("{}?changeId=once", request("PUT", 2));
    team.ben.ok(&with_id, json!({})).await;
    team.ann.ok(&request("DELETE", 2), json!({})).await;
    team.ben.ok(&with_id, json!({})).await;
    assert_eq!(pinned(&team.ben).await.len(), 2);

    for index in 2..50 {
        team.ann.ok(&request("PUT", index), json!({})).await;
    }
    let refusal = team.ben.refused(&request("PUT", 50), json!({})).await;
    assert_eq!((&refusal["code"], &refusal["expected"]), (&json!("too_many_pins"), &json!(50)));
    team.ann.ok(&format!("DELETE /v1/messages/{}", ids[0]), json!({})).await;
    assert_eq!(team.ben.refusal_code(&request("PUT", 0), json!({})).await, "message_deleted");
    team.ben.ok(&request("PUT", 50), json!({})).await;

    // Cat is not allowed to see pinned messages that were sent before she joined. Once no member
    // can see a pinned message, its pin can be dropped to make space for a new one.
    team.ann.ok("POST /v1/groups/group/members", json!({ "members": ["cat"] })).await;
    assert_eq!(
        (pinned(&cat).await, cat.get(&path("group")).await["pins"].take()),
        (vec![], Value::Null)
    );
    assert_eq!(cat.refusal_code(&request("DELETE", 1), json!({})).await, "no_such_message");
    let pin_new =
        format!("PUT /v1/messages/{}/pin", cat.send_to_group("group", "new", json!({})).await);
    assert_eq!(cat.refusal_code(&pin_new, json!({})).await, "too_many_pins");
    team.ben.ok("DELETE /v1/groups/group/members/ben", json!({})).await;
    team.ann.ok(&format!("DELETE {}/history", path("group")), json!({})).await;
    cat.ok(&pin_new, json!({})).await;
    assert_eq!(texts(&pinned(&cat).await), ["new"]);

    team.ann.ok("PUT /v1/groups/group/retention", json!({ "seconds": 10 })).await;
    holds_after(Duration::from_secs(30), "the pin has expired", async || {
        pinned(&cat).await.is_empty()
    })
    .await;
    let post = team.ann.send_to_group("channel", "news", json!({})).await;
    assert_eq!(
        team.ben.refusal_code(&format!("PUT /v1/messages/{post}/pin"), json!({})).await,
        "not_allowed"
    );
}

#[cluster_test]
async fn link_preview_is_checked_stored_and_erased_with_its_message() {
    let team = Team::start().await;
    let preview = json!({ "url": "https://example.com/", "title": "Example", "image": "data:image/png;base64,iVBORw0KGgo=" });
    let id = team
        .ann
        .send_to_group("group", "https://example.com/", json!({ "linkPreview": preview }))
        .await;
    let path = format!("/v1/messages/{id}");
    assert_eq!(team.ben.get(&path).await["linkPreview"], preview);
    let message = |preview: Value| json!({ "groupId": "group", "messageId": "https://example.com/", "messageText": "https://example.com/", "linkPreview": preview });
    for (preview, code) in [
        (json!({ "url": "javascript://%0aalert(1)" }), "invalid_request"),
        (
            json!({ "url": "https://a.example", "image": "https://a.example/pixel.png" }),
            "invalid_request",
        ),
        (
            json!({ "url": "https://a.example", "image": "data:image/svg+xml;base64,PHN2Zz4=" }),
            "invalid_request",
        ),
        (json!({ "url": "https://a.example", "title": "x".repeat(513) }), "too_large"),
        (json!("https://a.example"), "invalid_request"),
    ] {
        assert_eq!(team.ben.refusal_code("POST /v1/messages", message(preview)).await, code);
    }
    team.ann.ok(&format!("DELETE {path}"), json!({})).await;
    assert_eq!(team.ben.get(&path).await["linkPreview"], Value::Null);
}

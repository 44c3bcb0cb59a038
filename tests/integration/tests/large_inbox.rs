//! Tests accounts whose conversation list is too long for a node to read in full
//! (`docs/design/inbox.md`).
//!
//! In such a list, the entry of an idle conversation becomes *dormant*: it holds a summary of the
//! conversation, so that requests need not look the conversation up. Any other entry is *live*.
//!
//! The tests cover pages, filters, requests for what has changed in the list, and delivery from
//! conversations whose entries are dormant.

use std::collections::BTreeSet;
use std::time::Duration;

use api_types::cluster::ShardInfo;
use proto::frame::{ClientFrame, ServerFrame};
use proto::frames::send::To;
use proto::frames::{Hello, Ping};
use serde_json::{Value, json};
use tests::encrypted_bodies::key_change_body;
use tests::{
    BinaryClient, ChatConnection, Cluster, ExternalClient, RestClient, advance, cluster_test,
    holds_after, payload_items, str_field,
};

/// Enough customers that the agent's conversation list does not count as a short list.
const CUSTOMERS: usize = 60;
/// A conversation list with more live entries than this counts as crowded.
const LIVE_MAX: usize = 32;
/// Longer than the idle time after which an entry of a crowded list becomes dormant.
const UNTIL_DORMANT: Duration = Duration::from_secs(35);
/// The length of a token that describes no live entry.
const EMPTY_TOKEN_CHARS: usize = 24;

/// A support account whose customers `c0`, `c1`, … have each written once, in that order.
struct Support {
    cluster: Cluster,
    backend: RestClient,
    agent: ExternalClient,
    api: RestClient,
    /// The conversation ids, indexed by customer number.
    conversations: Vec<String>,
}

impl Support {
    async fn start(nodes: u64) -> Self {
        let cluster = Cluster::builder().nodes(nodes).start().await;
        let backend = cluster.create_api_key("backend", &[]).await;
        let agent = cluster.create_user(1, "agent").await;
        let api = agent.rest();
        let mut support = Self { cluster, backend, agent, api, conversations: Vec::new() };
        for customer in 0..CUSTOMERS {
            support.backend.provision(&format!("c{customer}")).await;
            let conversation = support.write(customer, "hello").await;
            support.conversations.push(conversation);
            advance(Duration::from_millis(2)).await;
        }
        support
    }

    /// Sends `text` from a customer to the agent, and returns the conversation.
    async fn write(&self, customer: usize, text: &str) -> String {
        let message = json!({ "receiverId": "agent", "messageId": text, "messageText": text });
        let customer = self.backend.as_user(&format!("c{customer}"));
        str_field(&customer.ok("POST /v1/messages", message).await, "conversationId").to_owned()
    }

    async fn set_flag(&self, customer: usize, flag: &str) {
        let request = format!("PUT /v1/conversations/{}/{flag}", self.conversations[customer]);
        self.api.ok(&request, json!({})).await;
    }

    /// Returns the customers on all pages of the list with this `filter`.
    async fn listed(&self, filter: &str) -> Vec<usize> {
        let mut customers = Vec::new();
        let mut after = String::new();
        loop {
            let page =
                self.api.get(&format!("/v1/conversations?limit=7&after={after}{filter}")).await;
            customers.extend(customers_of(&page));
            match page["next_after"].as_str() {
                Some(next) => next.clone_into(&mut after),
                None => return customers,
            }
        }
    }

    /// Fetches all pages of changes since `token`, and replaces `token` with the newest one.
    /// Returns the customers whose conversations changed, and the removed conversations.
    async fn changes(&self, token: &mut String) -> (BTreeSet<usize>, Vec<Value>) {
        let (mut changed, mut removed) = (BTreeSet::new(), Vec::new());
        for node in self.cluster.node_ids().cycle() {
            let api = self.api.via(self.cluster.plain_address(node));
            let page = api.get(&format!("/v1/conversations?limit=2&since={token}")).await;
            changed.extend(customers_of(&page));
            removed.extend(page["removed"].as_array().cloned().expect("a list"));
            str_field(&page, "token").clone_into(token);
            if page["next_after"].is_null() {
                break;
            }
        }
        (changed, removed)
    }

    /// Adds empty groups until the agent's list is crowded. Then waits until every entry is
    /// dormant.
    ///
    /// The list's token shows when that is the case: it grows with each live entry, and has its
    /// minimum length if there is none.
    async fn wait_until_dormant(&self) {
        for _ in 0..=LIVE_MAX {
            self.api.ok("POST /v1/groups", json!({})).await;
        }
        self.list_token().await;
        holds_after(UNTIL_DORMANT, "all are dormant", async || {
            self.list_token().await.len() <= EMPTY_TOKEN_CHARS
        })
        .await;
    }

    async fn list_token(&self) -> String {
        str_field(&self.api.get("/v1/conversations?limit=1").await, "token").to_owned()
    }
}

fn customers_of(page: &Value) -> Vec<usize> {
    let customer = |entry: &Value| entry["userId"].as_str()?.strip_prefix('c')?.parse().ok();
    page["conversations"].as_array().expect("a list").iter().filter_map(customer).collect()
}

/// Connects, and returns the connection and the frames up to the end of the backlog of missed
/// messages. `heads` asks the node to send each conversation's latest seq instead of a long
/// backlog.
async fn connect(client: &ExternalClient, heads: bool) -> (ChatConnection, Vec<Value>) {
    let mut chat = client.open_chat_unauthenticated("?encoding=text").await;
    chat.send_raw(&json!({ "token": client.token, "resume": "", "heads": heads }).to_string())
        .await;
    chat.expect_welcome().await;
    let (_, frames) = chat.next_resume_token().await;
    (chat, frames)
}

fn messages_in(frames: &[Value]) -> Vec<Value> {
    frames.iter().flat_map(payload_items).filter(|item| item["messageText"].is_string()).collect()
}

#[cluster_test]
async fn pages_filters_and_total_agree_whether_conversations_are_active_or_dormant() {
    let support = Support::start(1).await;
    let mut order: Vec<usize> = (0..CUSTOMERS).rev().collect();
    for (customer, flag) in [(3, "pin"), (50, "pin"), (50, "archive"), (7, "archive"), (9, "mute")]
    {
        support.set_flag(customer, flag).await;
    }
    let (mut chat, backlog) = connect(&support.agent, false).await;
    for message in messages_in(&backlog).iter().filter(|it| it["senderId"] == "c20") {
        chat.confirm(message, "read").await;
    }
    advance(Duration::from_secs(1)).await;
    let mut unread_messages = CUSTOMERS - 2;
    // Check the list in four states: all entries are live; all are dormant; one is live again and
    // has an outdated summary; and all are dormant again.
    for (waits, writer) in [(false, None), (true, None), (false, Some(4)), (true, None)] {
        if waits {
            support.wait_until_dormant().await;
        }
        if let Some(customer) = writer {
            support.write(customer, "again").await;
            order.sort_by_key(|other| *other != customer);
            unread_messages += 1;
        }
        let without = |left_out: &[usize]| {
            Vec::from_iter(order.iter().copied().filter(|it| !left_out.contains(it)))
        };
        assert_eq!(support.listed("").await, order);
        assert_eq!(support.listed("&pinned=true").await, [50, 3]);
        assert_eq!(support.listed("&pinned=true&archived=false").await, [3]);
        assert_eq!(support.listed("&archived=true").await, [50, 7]);
        assert_eq!(support.listed("&archived=false").await, without(&[50, 7]));
        assert_eq!(support.listed("&unread=true").await, without(&[20]));
        assert_eq!(support.listed("&unread=false").await, [20]);
        let total = json!({ "messages": unread_messages, "conversations": CUSTOMERS - 2 });
        assert_eq!(support.api.get("/v1/unread").await, total);
    }
}

/// Returns the number of entries in the logs of all shards. Each command has its own log entry,
/// unless commands run concurrently.
async fn log_entries(cluster: &Cluster) -> u64 {
    let groups = cluster.raft_groups().await;
    groups.iter().filter(|group| group.slots.is_some()).filter_map(|shard| shard.applied).sum()
}

#[cluster_test]
async fn answering_every_five_minutes_costs_one_command_for_each_message() {
    const MESSAGES: u64 = 4;
    let support = Support::start(1).await;
    support.wait_until_dormant().await;
    let agent = support.backend.as_user("agent");
    support.write(0, "wakes").await;
    advance(Duration::from_secs(1)).await;
    let before = log_entries(&support.cluster).await;
    for number in 0..MESSAGES {
        let id = format!("m{number}");
        if number % 2 == 0 {
            let answer = json!({ "receiverId": "c0", "messageId": id, "messageText": id });
            agent.ok("POST /v1/messages", answer).await;
        } else {
            support.write(0, &id).await;
        }
        agent.get("/v1/conversations?limit=1").await;
        advance(Duration::from_secs(300)).await;
    }
    assert_eq!(log_entries(&support.cluster).await - before, MESSAGES);
}

#[cluster_test]
async fn list_without_changes_needs_no_other_shard() {
    let mut support = Support::start(5).await;
    support.wait_until_dormant().await;
    let token = support.list_token().await;
    let slot = chat::UserId::parse("agent").expect("valid").slot();
    let groups = support.cluster.raft_groups().await;
    let is_own = |it: &&ShardInfo| it.slots.is_some_and(|[from, end]| (from..end).contains(&slot));
    let own = &groups.iter().find(is_own).expect("the agent has a shard").voters;
    let others = Vec::from_iter(support.cluster.node_ids().filter(|node| !own.contains(node)));
    let loses_quorum = |it: &ShardInfo| others.iter().all(|node| it.voters.contains(node));
    assert!(groups.iter().any(|group| group.slots.is_some() && loses_quorum(group)));
    others.iter().for_each(|node| support.cluster.kill(*node));
    advance(Duration::from_secs(3)).await;

    let api = support.api.via(support.cluster.plain_address(own[0]));
    let changes = api.get(&format!("/v1/conversations?since={token}")).await;
    assert_eq!(changes["conversations"], json!([]));
    assert!(changes.get("unavailable").is_none(), "{changes}");
    let total = json!({ "messages": CUSTOMERS, "conversations": CUSTOMERS });
    assert_eq!(api.get("/v1/unread").await, total);
}

#[cluster_test]
async fn spammer_adds_few_channels_and_a_block_removes_those_that_were_never_used() {
    const CHANNELS_PER_ADDER: usize = 64;
    let cluster = Cluster::builder().nodes(3).start().await;
    let ann = cluster.create_user(1, "ann").await;
    let friend = cluster.create_user(2, "ben").await.rest();
    let spammer = cluster.create_user(3, "eve").await.rest();
    let channel = |id: &str| json!({ "kind": "channel", "groupId": id, "members": ["ann"] });
    let mut created = Vec::new();
    for number in 0..CHANNELS_PER_ADDER {
        created.push(spammer.ok("POST /v1/groups", channel(&format!("spam{number}"))).await);
    }
    let refusal = spammer.refusal_code("POST /v1/groups", channel("more")).await;
    assert_eq!(refusal, "too_many_conversations");
    friend.ok("POST /v1/groups", channel("friends")).await;
    spammer.ok("POST /v1/groups", json!({ "groupId": "group", "members": ["ann"] })).await;

    for (group, role) in [("spam2", "admin"), ("spam3", "owner")] {
        spammer.ok(&format!("PUT /v1/groups/{group}/members/ann"), json!({ "role": role })).await;
    }
    spammer.ok("DELETE /v1/groups/spam3/members/eve", json!({})).await;
    // Make Ann the only owner of this channel. That is a special case for the block below, because
    // the last owner of a channel that has other members cannot simply leave it.
    spammer.ok("PUT /v1/groups/spam4/members/ann", json!({ "role": "owner" })).await;
    spammer.ok("PUT /v1/groups/spam4/members/eve", json!({ "role": "member" })).await;

    // When Ann blocks the spammer below, a channel stays in her list if she has pinned it or read
    // it. That holds even if she has read only posts from before she joined.
    spammer.ok("DELETE /v1/groups/spam0", json!({})).await;
    advance(Duration::from_secs(2)).await;
    let old = spammer.ok("POST /v1/groups", json!({ "kind": "channel", "groupId": "old" })).await;
    spammer.send_to_group("old", "post", json!({})).await;
    spammer.ok("POST /v1/groups/old/members", json!({ "members": ["ann"] })).await;
    let read = format!("PUT /v1/conversations/{}/read", str_field(&old, "conversationId"));
    ann.rest().ok(&read, json!({ "sequence": 1 })).await;
    let refusal = spammer.refusal_code("POST /v1/groups", channel("more")).await;
    assert_eq!(refusal, "too_many_conversations", "he cannot tell that she has read");
    let pin = format!("PUT /v1/conversations/{}/pin", str_field(&created[1], "conversationId"));
    ann.rest().ok(&pin, json!({})).await;

    ann.rest().ok("PUT /v1/blocks/eve", json!({})).await;
    let listed = ann.rest().list("/v1/conversations?limit=100", "conversations").await;
    let groups = BTreeSet::from_iter(listed.iter().map(|entry| str_field(entry, "groupId")));
    assert_eq!(groups, ["friends", "group", "old", "spam1"].into());
}

#[cluster_test]
async fn block_removes_a_flood_of_unused_groups_also_when_they_are_dormant() {
    const UNUSED_GROUPS_KEPT: usize = 64;
    let cluster = Cluster::builder().nodes(1).start().await;
    let ann = cluster.create_user(1, "ann").await.rest();
    let spammer = cluster.create_user(1, "eve").await.rest();
    for number in 0..=UNUSED_GROUPS_KEPT {
        let id = format!("spam{number}");
        spammer.ok("POST /v1/groups", json!({ "groupId": id })).await;
        spammer.send_to_group(&id, "before", json!({})).await;
        spammer.ok(&format!("POST /v1/groups/{id}/members"), json!({ "members": ["ann"] })).await;
        spammer.send_to_group(&id, "after", json!({})).await;
    }
    spammer.ok("POST /v1/groups", json!({ "groupId": "used", "members": ["ann"] })).await;
    ann.send_to_group("used", "hello", json!({})).await;
    let listed = async || ann.list("/v1/conversations?limit=100", "conversations").await;
    assert_eq!(listed().await.len(), UNUSED_GROUPS_KEPT + 2);
    advance(Duration::from_secs(60)).await;

    ann.ok("PUT /v1/blocks/eve", json!({})).await;
    advance(Duration::from_secs(1)).await;
    let groups = listed().await;
    assert_eq!(Vec::from_iter(groups.iter().map(|entry| str_field(entry, "groupId"))), ["used"]);
}

#[cluster_test]
async fn encrypted_conversations_are_listed_without_the_others() {
    let support = Support::start(1).await;
    support.wait_until_dormant().await;
    let id = support.conversations[5].parse().expect("a conversation id");
    let mut agent = BinaryClient::open(support.api.address, support.api.token.as_deref()).await;
    let handshake = key_change_body(id, 0, 0, "keys");
    agent.send(To::Receiver("c5".to_owned()), "keys", handshake).await.expect("it is stored");
    // Check twice: first while the list entry is live and its summary is older than the handshake,
    // and then when the entry is dormant.
    for _ in 0..2 {
        assert_eq!(support.listed("&encrypted=true").await, [5]);
        assert_eq!(support.listed("&encrypted=false").await.len(), CUSTOMERS - 1);
        support.wait_until_dormant().await;
    }
}

#[cluster_test]
async fn token_reports_every_kind_of_change_on_any_node() {
    let support = Support::start(3).await;
    let group = json!({ "groupId": "team", "members": ["agent"] });
    let owner = support.backend.as_user("c0");
    let team = owner.ok("POST /v1/groups", group).await["conversationId"].take();
    support.wait_until_dormant().await;
    let mut token = support.list_token().await;
    assert_eq!(support.changes(&mut token).await, Default::default());

    for customer in [1, 2, 3] {
        support.write(customer, "active").await;
    }
    support.set_flag(4, "pin").await;
    assert_eq!(support.changes(&mut token).await, ([1, 2, 3, 4].into(), vec![]));
    assert_eq!(support.changes(&mut token).await, Default::default(), "nothing is repeated");

    // These conversations change, and become dormant again before the client asks for changes.
    let mut after_absence = support.list_token().await;
    for customer in [5, 6, 7] {
        support.write(customer, "missed").await;
    }
    owner.ok("DELETE /v1/groups/team", json!({})).await;
    support.wait_until_dormant().await;
    let (changed, removed) = support.changes(&mut after_absence).await;
    assert!(changed.is_superset(&[5, 6, 7].into()) && changed.len() <= 6, "{changed:?}");
    assert_eq!(removed, [team]);

    let since = |token: &str| format!("GET /v1/conversations?since={token}");
    assert_eq!(owner.refusal_code(&since(&token), json!({})).await, "cursor_expired");
    for bad in [since("AAAA"), since(&format!("{token}&pinned=true"))] {
        assert_eq!(support.api.refused(&bad, json!({})).await["field"], "since");
    }
}

#[cluster_test]
async fn hidden_read_changes_nothing_in_the_list_of_another_member() {
    let support = Support::start(3).await;
    let ben = support.cluster.create_user(2, "ben").await;
    ben.rest().ok("PUT /v1/users/me/settings", json!({ "hideRead": true })).await;
    let mut chat = ben.open_chat().await;
    let group = json!({ "groupId": "team", "members": ["ben"] });
    support.api.ok("POST /v1/groups", group).await;
    for id in ["first", "second"] {
        support.api.send_to_group("team", id, json!({})).await;
    }
    let direct = json!({ "receiverId": "ben", "messageId": "direct", "messageText": "direct" });
    support.api.ok("POST /v1/messages", direct).await;
    let mut messages = chat.next_messages(3).await;
    messages.sort_by_key(|message| str_field(message, "messageText") == "direct");
    for message in &messages {
        chat.confirm(message, "delivered").await;
    }
    advance(Duration::from_secs(1)).await;
    support.wait_until_dormant().await;
    let mut token = support.list_token().await;
    let requests = ["/v1/conversations".to_owned(), format!("/v1/conversations?since={token}")];
    let responses = async || {
        let mut responses = Vec::new();
        for node in support.cluster.node_ids() {
            let api = support.api.via(support.cluster.plain_address(node));
            for request in &requests {
                let mut page = api.get(request).await;
                let token = page["token"].take();
                responses.push((token, page));
            }
        }
        responses
    };
    let before = responses().await;

    chat.confirm(&messages[0], "read").await;
    chat.confirm(&messages[2], "read").await;
    // Check right after the reads, and again after any background work that the reads could have
    // scheduled.
    let pauses = [Duration::from_millis(400); 3].into_iter().chain([UNTIL_DORMANT]);
    for pause in pauses {
        advance(pause).await;
        for (now, before) in responses().await.iter().zip(&before) {
            assert_eq!(now.0, before.0, "the token is the same");
            assert_eq!(now.1, before.1);
        }
    }
    assert_eq!(ben.rest().get("/v1/unread").await["messages"], 1);

    // A read receipt that is hidden from other users changes only the reader's own conversation
    // list. Check that a message sent shortly after that receipt is still reported to all members
    // as a change in their lists.
    chat.confirm(&messages[1], "read").await;
    advance(Duration::from_millis(250)).await;
    ben.rest().send_to_group("team", "reply", json!({})).await;
    for _ in 0..2 {
        let changes = support.api.get(&format!("/v1/conversations?limit=100&since={token}")).await;
        let mut entries = changes["conversations"].as_array().expect("a list").iter();
        let team = entries.find(|entry| entry["groupId"] == "team").expect("it has changed");
        assert_eq!(team["unread"], 1);
        assert_eq!(support.api.get("/v1/unread").await["messages"], CUSTOMERS + 1);
        str_field(&changes, "token").clone_into(&mut token);
        support.wait_until_dormant().await;
    }
}

#[cluster_test]
async fn hidden_read_of_a_dormant_conversation_reaches_the_list_of_the_reader() {
    let support = Support::start(3).await;
    support.api.ok("PUT /v1/users/me/settings", json!({ "hideRead": true })).await;
    let (mut chat, backlog) = connect(&support.agent, false).await;
    let messages = messages_in(&backlog);
    let message = messages.iter().find(|it| it["senderId"] == "c20").expect("it is delivered");
    chat.confirm(message, "delivered").await;
    advance(Duration::from_secs(1)).await;
    support.wait_until_dormant().await;
    let mut token = support.list_token().await;

    chat.confirm(message, "read").await;
    advance(Duration::from_millis(300)).await;
    for _ in 0..2 {
        assert_eq!(support.listed("&unread=false").await, [20]);
        assert_eq!(support.api.get("/v1/unread").await["messages"], CUSTOMERS - 1);
        support.wait_until_dormant().await;
    }
    assert_eq!(support.changes(&mut token).await, ([20].into(), vec![]));
}

/// Resumes a binary connection from `token`, and replaces `token` with a newer one. Returns the
/// number of `Status` frames received.
async fn statuses_on_resume(client: &ExternalClient, token: &mut String) -> usize {
    let mut connection = BinaryClient::open(client.rest().address, None).await;
    let resume = Some(token.clone());
    let hello = Hello { token: client.token.clone(), version: 1, resume, ..Hello::default() };
    connection.write(ClientFrame::Hello(hello)).await;
    advance(Duration::from_secs(2)).await;
    connection.write(ClientFrame::Ping(Ping { tag: 1 })).await;
    let mut statuses = 0;
    loop {
        match connection.next_frame().await {
            ServerFrame::Status(_) => statuses += 1,
            ServerFrame::Resume(resume) => *token = resume.token,
            ServerFrame::Pong(_) => return statuses,
            _ => {}
        }
    }
}

#[cluster_test]
async fn hidden_read_adds_no_frame_to_the_resumed_connection_of_another_member() {
    let cluster = Cluster::builder().nodes(3).start().await;
    let ann = cluster.create_user(1, "ann").await;
    let ben = cluster.create_user(2, "ben").await;
    let mut ann_chat = ann.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let first = ann_chat.send_text_ok("ben", "first", "first").await;
    let second = ann_chat.send_text_ok("ben", "second", "second").await;
    ann_chat.confirm(&second, "delivered").await;
    ben_chat.confirm(&second, "delivered").await;
    advance(Duration::from_secs(1)).await;
    let mut token = String::new();
    statuses_on_resume(&ann, &mut token).await;
    assert_eq!(statuses_on_resume(&ann, &mut token).await, 0, "nothing has happened");

    for (message, is_hidden, statuses) in [(&first, true, 0), (&second, false, 1)] {
        ben.rest().ok("PUT /v1/users/me/settings", json!({ "hideRead": is_hidden })).await;
        advance(Duration::from_secs(1)).await;
        ben_chat.confirm(message, "read").await;
        advance(Duration::from_secs(1)).await;
        assert_eq!(statuses_on_resume(&ann, &mut token).await, statuses, "hidden: {is_hidden}");
    }
}

#[cluster_test]
async fn dormant_backlog_reaches_the_device_that_lacks_it_and_not_a_later_one() {
    let mut support = Support::start(1).await;
    let (mut chat, backlog) = connect(&support.agent, false).await;
    for message in messages_in(&backlog).iter().filter(|it| it["senderId"] != "c11") {
        chat.confirm(message, "delivered").await;
    }
    support.wait_until_dormant().await;
    chat.close().await;
    support.write(12, "before the second device").await;
    support.wait_until_dormant().await;
    let second = support.agent.new_device("second").await;
    support.write(12, "dormant").await;
    support.wait_until_dormant().await;
    support.write(13, "active").await;
    support.cluster.stop_all().await;
    support.cluster.start_all().await;

    let texts = async |client| {
        let messages = messages_in(&connect(client, false).await.1);
        let mut texts =
            Vec::from_iter(messages.iter().map(|it| str_field(it, "messageText").to_owned()));
        texts.sort();
        texts
    };
    assert_eq!(
        texts(&support.agent).await,
        ["active", "before the second device", "dormant", "hello"]
    );
    assert_eq!(texts(&second).await, ["active", "dormant"]);
}

#[cluster_test]
async fn head_replaces_a_long_backlog_without_moving_the_cursor() {
    let cluster = Cluster::builder().nodes(3).start().await;
    let ann = cluster.create_user(1, "ann").await;
    let mut bob = cluster.create_user(2, "bob").await.open_chat().await;
    let mut cat = cluster.create_user(3, "cat").await.open_chat().await;
    let short = cat.send_text_ok("ann", "short", "short").await;
    let mut long = Value::Null;
    for number in 0..65 {
        long = bob.send_text_ok("ann", &number.to_string(), "long").await;
    }
    let (mut chat, frames) = connect(&ann, true).await;
    let heads = Vec::from_iter(frames.iter().filter_map(|frame| frame.get("heads")));
    assert_eq!(heads, [&json!([{ "conversationId": long["conversationId"], "lastSequence": 65 }])]);
    let delivered = Vec::from_iter(messages_in(&frames).iter().map(|it| it["canonicalId"].clone()));
    assert_eq!(delivered, [short["canonicalId"].clone()]);
    bob.send_text_ok("ann", "live", "live").await;
    assert_eq!(chat.next_messages(1).await[0]["sequence"], 66);
    chat.close().await;
    assert_eq!(messages_in(&connect(&ann, false).await.1).len(), 67);
}

#[cluster_test]
async fn flag_reaches_the_other_devices_and_an_entry_has_its_names_and_mentions() {
    let cluster = Cluster::builder().nodes(3).start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let ann = cluster.create_user(1, "ann").await;
    let bob = backend.provision("bob").await;
    let eve = backend.provision("eve").await;
    let group = bob.ok("POST /v1/groups", json!({ "groupId": "team", "members": ["ann"] })).await;
    let path = format!("/v1/conversations/{}", str_field(&group, "conversationId"));
    let deleted = bob.send_to_group("team", "oops", json!({ "mentions": ["ann"] })).await;
    bob.send_to_group("team", "for ann", json!({ "mentions": ["ann"] })).await;
    bob.send_to_group("team", "for all", json!({})).await;
    bob.ok(&format!("DELETE /v1/messages/{deleted}"), json!({})).await;
    let entry = ann.rest().get(&path).await;
    assert_eq!(json!([entry["unread"], entry["mentions"]]), json!([2, 1]));
    assert_eq!(entry["profiles"][0]["displayName"], "BOB");
    assert_eq!(eve.refusal_code(&format!("GET {path}"), json!({})).await, "not_a_member");
    let users = ann.rest().list("/v1/users?id=eve&id=nobody&id=bob", "users").await;
    let names = BTreeSet::from_iter(users.iter().map(|user| str_field(user, "displayName")));
    assert_eq!(names, ["BOB", "EVE"].into());

    let (mut chat, _) = connect(&ann.via(cluster.plain_address(2)), true).await;
    ann.rest().ok(&format!("PUT {path}/pin"), json!({})).await;
    let flags = loop {
        if let Some(flags) = chat.next_frame().await.get("listChanged") {
            break flags[0].clone();
        }
    };
    let id = &group["conversationId"];
    assert_eq!(
        flags,
        json!({ "conversationId": id, "pinned": true, "archived": false, "muted": false, "notifications": "all" })
    );
}

#[cluster_test]
async fn large_responses_are_compressed_unless_they_carry_a_secret_or_mix_conversations() {
    let support = Support::start(1).await;
    let encoding = async |client: &RestClient, request: &str, accepted: &str| {
        let response = client.send(request, &[("accept-encoding", accepted)], b"").await;
        assert!(response.status < 300, "{request}: {}", response.status);
        response.header("content-encoding").map(str::to_owned)
    };
    for number in 0..10 {
        support.write(0, &format!("message-{number}")).await;
    }
    let history = &format!("GET /v1/conversations/{}/messages", support.conversations[0]);
    assert_eq!(encoding(&support.api, history, "br, gzip").await.as_deref(), Some("gzip"));
    assert_eq!(encoding(&support.api, history, "gzip;q=0").await, None);
    for mixed in ["GET /v1/conversations", "GET /v1/search?q=hello"] {
        assert_eq!(encoding(&support.api, mixed, "gzip").await, None, "{mixed}");
    }
    assert_eq!(encoding(&support.api, "GET /v1/unread", "gzip").await, None);
    assert_eq!(encoding(&support.backend, "GET /v1/admin/users/agent/export", "gzip").await, None);
}

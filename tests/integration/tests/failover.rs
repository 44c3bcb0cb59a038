//! Failover tests with nodes that stop, are partitioned and come back.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use chat::{ConversationId, UserId};
use serde_json::{Value, json};
use tests::{
    ChatConnection, Cluster, ExternalClient, PASSWORD, advance, cluster_test, expect_problem,
    holds_after, payload_items, with_timeout,
};
use tokio::time::timeout;

use crate::sessions::REVOCATION_TIMEOUT;

/// A node in a minority partition must refuse requests within this time.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for a node to find its peers and their leaders after a partition has healed.
const HEALING_DELAY: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The number of conversations. It is larger than the number of shards, so that the conversations
/// spread over all shards.
const CONVERSATIONS: usize = 6;
/// The minimum number of rounds that the test sends while a node stops.
///
/// A round is one message per conversation. The interval between rounds is shorter than an
/// acknowledgement takes.
const ROUNDS_MIN: usize = 25;
const ROUNDS_MAX: usize = 200;
const ROUND_INTERVAL: Duration = Duration::from_millis(8);
/// Number of users that send concurrent REST requests to a partitioned node.
const REST_CLIENTS: usize = 3;

/// Sends numbered messages to one peer, failing over between nodes until each is acknowledged.
struct RetryingSender {
    client: ExternalClient,
    peer: String,
    nodes: Vec<SocketAddr>,
    chat: Option<ChatConnection>,
    acknowledged: Vec<Value>,
}

impl RetryingSender {
    async fn register(cluster: &Cluster, user: &str, peer: &str) -> Self {
        let nodes = plain_addresses(cluster);
        let client = ExternalClient::register(nodes[0], user).await;
        Self { client, peer: peer.to_owned(), nodes, chat: None, acknowledged: Vec::new() }
    }

    fn next_message(&self) -> Value {
        let order = self.acknowledged.len() + 1;
        json!({
            "senderId": self.client.user, "receiverId": self.peer, "messageId": format!("m{order}"),
            "orderNumber": order, "messageText": format!("text {order}"),
        })
    }

    /// Sends the next message, retrying at the next node until it is stored.
    async fn send_next(&mut self) {
        let message = self.next_message();
        let stored = with_timeout(async {
            loop {
                let chat = match self.chat.take() {
                    Some(chat) => Some(chat),
                    None => {
                        self.nodes.rotate_left(1);
                        self.client.via(self.nodes[0]).try_open_chat().await
                    }
                };
                let Some(mut chat) = chat else {
                    advance(RETRY_INTERVAL).await;
                    continue;
                };
                let Some(response) = chat.try_request(message.clone()).await else { continue };
                if response["receivedServer"] == json!(true) {
                    self.chat = Some(chat);
                    return response;
                }
                assert_eq!(response["error"]["retryable"], json!(true), "{response}");
                advance(RETRY_INTERVAL).await;
            }
        })
        .await;
        assert_eq!(stored["orderNumber"], json!(self.acknowledged.len() + 1), "{stored}");
        self.acknowledged.push(stored);
    }
}

/// Registers two senders per conversation. Adjacent senders write to each other.
async fn register_senders(cluster: &Cluster) -> Vec<RetryingSender> {
    let mut all = Vec::new();
    for n in 0..CONVERSATIONS {
        let one = format!("one-{n}");
        let other = format!("other-{n}");
        all.push(RetryingSender::register(cluster, &one, &other).await);
        all.push(RetryingSender::register(cluster, &other, &one).await);
    }
    all
}

async fn send_from_all(senders: &mut [RetryingSender], messages: usize) {
    let sending = senders.iter_mut().map(|sender| async move {
        for _ in 0..messages {
            sender.send_next().await;
        }
    });
    futures::future::join_all(sending).await;
}

/// Asserts that all nodes return the same gapless history, with each acknowledged message exactly
/// once at its seq.
async fn assert_consistent_histories(cluster: &Cluster, senders: &[RetryingSender]) {
    for pair in senders.chunks(2) {
        let mut histories = Vec::new();
        for node in cluster.node_ids() {
            histories
                .push(pair[0].client.via(cluster.plain_address(node)).history(&pair[0].peer).await);
        }
        assert!(
            histories.iter().all(|one| *one == histories[0]),
            "all nodes return the same history"
        );
        let history = &histories[0];
        let seqs = history.iter().map(|one| one["sequence"].as_u64());
        assert!(seqs.eq((1..=history.len() as u64).map(Some)), "1..n without a gap");
        let acknowledged: usize = pair.iter().map(|sender| sender.acknowledged.len()).sum();
        assert_eq!(history.len(), acknowledged, "exactly the acknowledged messages are stored");
        for (sender, stored) in
            pair.iter().flat_map(|one| one.acknowledged.iter().map(move |stored| (one, stored)))
        {
            let seq = usize::try_from(stored["sequence"].as_u64().expect("a seq")).expect("small");
            let message = &history[seq - 1];
            assert_eq!(
                (&message["messageId"], &message["senderId"]),
                (&stored["messageId"], &json!(sender.client.user))
            );
            assert_eq!(message["orderNumber"], stored["orderNumber"]);
        }
    }
}

#[cluster_test]
async fn rolling_restart_loses_no_acknowledged_message() {
    let mut cluster = Cluster::start().await;
    let mut senders = register_senders(&cluster).await;
    send_from_all(&mut senders, 2).await;
    for node in cluster.node_ids() {
        let stopping = cluster.stop_node(node);
        let sending = send_from_all(&mut senders, 10);
        tokio::join!(stopping, sending);
        send_from_all(&mut senders, 2).await;
        cluster.start_node(node);
        send_from_all(&mut senders, 2).await;
        cluster.wait_ready(node).await;
        assert_consistent_histories(&cluster, &senders).await;
    }
}

/// The client sends messages without waiting for their acknowledgements, and without numbering
/// them. The messages must be stored in the order in which they arrived.
#[cluster_test]
async fn unnumbered_messages_keep_their_order_across_leader_changes() {
    let mut cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "anna").await;
    let groups: Vec<String> = (0..CONVERSATIONS).map(|n| format!("group-{n}")).collect();
    for group in &groups {
        let group = json!({ "groupId": group, "name": "G", "members": [] });
        anna.request_ok("POST", "/v1/groups", Some(&group)).await;
    }
    let mut chat = anna.open_chat().await;
    let mut unanswered = BTreeSet::new();
    for node in [2, 3] {
        let has_stopped = Cell::new(false);
        let stopping = async {
            cluster.stop_node(node).await;
            has_stopped.set(true);
        };
        let sending = async {
            for n in (0..ROUNDS_MAX).take_while(|n| *n < ROUNDS_MIN || !has_stopped.get()) {
                for group in &groups {
                    let id = format!("{node}-{n:04}-{group}");
                    let item = chat.group_message(group, &id, "text");
                    chat.send_item(item).await;
                    unanswered.insert(id);
                }
                advance(ROUND_INTERVAL).await;
            }
        };
        tokio::join!(stopping, sending);
        cluster.start_node(node);
        cluster.wait_ready(node).await;
        while !unanswered.is_empty() {
            for item in payload_items(&chat.next_frame().await) {
                unanswered.remove(item["messageId"].as_str().unwrap_or_default());
            }
        }
    }
    for group in &groups {
        let history = anna.history(group).await;
        let ids: Vec<Option<&str>> =
            history.iter().map(|message| message["messageId"].as_str()).collect();
        assert!(!ids.is_empty() && ids.is_sorted(), "{group}: {ids:?}");
    }
}

/// Asserts that a partitioned node refuses requests that need a quorum, in time and with a
/// retryable error.
async fn assert_requests_refused(cluster: &Cluster, node: u64, sender: &RetryingSender) {
    let name = &sender.client.user;
    let user = json!({ "userId": format!("new-{node}-{name}"), "password": PASSWORD });
    let login = json!({ "userId": name, "password": PASSWORD });
    let group = json!({ "groupId": format!("group-{node}-{name}"), "name": "G", "members": [] });
    let anonymous = cluster.api(node);
    let logged_in = anonymous.with_token(&sender.client.token);
    let history = format!("GET /messages/{}", sender.peer);
    let requests = [
        (&anonymous, "POST /v1/users", user),
        (&anonymous, "POST /v1/sessions", login),
        (&logged_in, "POST /v1/groups", group),
        (&logged_in, history.as_str(), Value::Null),
    ];
    let checks = requests.map(|(api, request, body)| async move {
        let response = timeout(REFUSAL_TIMEOUT, api.send_json(request, body)).await;
        let response = response.expect("the node responds in time");
        let error = expect_problem(&response);
        assert_eq!(error["retryable"], json!(true), "{request}: {error}");
        assert!(error["retry_after_ms"].is_u64(), "{request}: {error}");
        assert!([503, 504].contains(&response.status), "{request}: {error}");
    });
    futures::future::join_all(checks).await;
}

/// Creates a user at `node` who has sent one message to themselves. The name is chosen so that
/// `node` holds a replica of both the account and that conversation.
///
/// Returns the user, and a path that reads the conversation from the node's own replica.
async fn create_local_reader(cluster: &Cluster, node: u64) -> (ExternalClient, String) {
    let holds = async |slot: u16| {
        let shard = cluster.shard_of(slot).await;
        shard["voters"].as_array().expect("a list").contains(&json!(node))
    };
    for number in 0..100 {
        let name = format!("reader-{node}-{number}");
        let user: UserId = name.parse().expect("a valid id");
        if holds(user.slot()).await && holds(ConversationId::direct(&user, &user).slot()).await {
            let reader = cluster.create_user(node, &name).await;
            reader.open_chat().await.send_text_ok(&name, "m1", "a note").await;
            // A linearizable read waits until the node's replica has applied the message, so later
            // local reads will find it.
            reader.history(&name).await;
            return (reader, format!("/messages/{name}?consistency=local"));
        }
    }
    panic!("node {node} holds no shard");
}

/// Sends a request, so that `node` validates the session and caches the result.
async fn validate_session_at(cluster: &Cluster, node: u64, client: &ExternalClient) {
    let path = format!("/v1/users/{}", client.user);
    client.via(cluster.plain_address(node)).rest().get(&path).await;
}

/// Asserts that a partitioned node either refuses a message, in time and with a retryable error, or
/// closes the connection. Returns whether the connection is still open.
async fn assert_message_refused(sender: &RetryingSender, chat: &mut ChatConnection) -> bool {
    let response = timeout(REFUSAL_TIMEOUT, chat.try_request(sender.next_message()))
        .await
        .expect("the node responds in time");
    let Some(response) = response else { return false };
    assert_eq!(response["receivedServer"], json!(false), "{response}");
    assert_eq!(response["error"]["retryable"], json!(true), "{response}");
    assert!(response["error"]["retry_after_ms"].is_u64(), "{response}");
    true
}

#[cluster_test]
async fn partitioned_node_refuses_in_time_and_catches_up_after_healing() {
    let cluster = Cluster::start().await;
    let mut senders = register_senders(&cluster).await;
    send_from_all(&mut senders, 2).await;
    for node in 1..=3 {
        // For each user, open one sending and one listening connection to the node that will be
        // partitioned.
        let address = cluster.plain_address(node);
        let mut writers = Vec::new();
        let mut listeners = Vec::new();
        for sender in &senders {
            writers.push((sender, sender.client.via(address).open_chat().await));
            let device = sender.client.new_device(&format!("at {node}")).await.via(address);
            listeners.push((device.open_chat().await, device));
        }
        let acked_before =
            senders.iter().map(|sender| sender.acknowledged.len()).collect::<Vec<_>>();
        let others: Vec<u64> = cluster.node_ids().filter(|other| *other != node).collect();
        let (reader, local_read) = create_local_reader(&cluster, node).await;
        let rest_clients = &senders[..REST_CLIENTS];
        let validations =
            rest_clients.iter().map(|sender| validate_session_at(&cluster, node, &sender.client));
        futures::future::join_all(validations).await;
        cluster.partition(node, &others).await;
        // If the node has validated a session recently, that session can still read from the node's
        // own replicas.
        assert!(!payload_items(&reader.rest().get(&local_read).await).is_empty());
        // Check once before the nodes have detected the partition, and once after.
        for _ in 0..2 {
            let sends =
                writers.iter_mut().map(|(sender, chat)| assert_message_refused(sender, chat));
            let requests = senders.iter().take(REST_CLIENTS);
            let requests = requests.map(|sender| assert_requests_refused(&cluster, node, sender));
            let sends = futures::future::join_all(sends);
            let requests = futures::future::join_all(requests);
            let mut is_open = tokio::join!(sends, requests).0.into_iter();
            writers.retain(|_| is_open.next() == Some(true));
        }
        drop(writers);
        for sender in &mut senders {
            sender.nodes = others.iter().map(|other| cluster.plain_address(*other)).collect();
            sender.chat = None;
        }
        send_from_all(&mut senders, 5).await;
        cluster.partition(node, &[]).await;
        // The node's clients receive the missed messages once and in order. If the partition lasted
        // 4 s, the node has closed their connections, and they must reconnect.
        for (n, (chat, device)) in listeners.iter_mut().enumerate() {
            let pair = n / 2 * 2;
            let missed = senders[pair].acknowledged.len() - acked_before[pair]
                + senders[pair + 1].acknowledged.len()
                - acked_before[pair + 1];
            let first = acked_before[pair] + acked_before[pair + 1];
            let mut next = first;
            while next < first + missed {
                let Some(frame) = chat.try_next_frame().await else {
                    device.rest().retrying().get(&format!("/v1/users/{}", device.user)).await;
                    *chat = device.open_chat().await;
                    next = first;
                    continue;
                };
                for message in
                    payload_items(&frame).iter().filter(|item| item.get("messageText").is_some())
                {
                    next += 1;
                    assert_eq!(
                        message["sequence"],
                        json!(next),
                        "no gaps or duplicates: {message}"
                    );
                }
            }
        }
        // The refused messages were not stored, and the node now accepts messages.
        for sender in &mut senders {
            sender.nodes = vec![address];
            sender.chat = None;
        }
        send_from_all(&mut senders, 1).await;
        for sender in &mut senders {
            sender.nodes = plain_addresses(&cluster);
        }
        assert_consistent_histories(&cluster, &senders).await;
    }
}

fn plain_addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.node_ids().map(|node| cluster.plain_address(node)).collect()
}

#[cluster_test]
async fn stopping_node_sends_go_away_with_other_addresses() {
    let mut cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "anna").await;
    let mut chat = anna.open_chat().await;
    chat.send_text_ok("anna", "m1", "before").await;
    cluster.stop_node(1).await;
    // A status update for the message may arrive before `goAway`, so skip other frames.
    let mut frame = chat.next_frame().await;
    while frame["goAway"].is_null() {
        frame = chat.next_frame().await;
    }
    let addresses = frame["goAway"]["addresses"].as_array().expect("a list of addresses").clone();
    assert_eq!(addresses.len(), cluster.node_ids().count() - 1, "{frame}");
    assert_eq!(
        chat.wait_for_close(REFUSAL_TIMEOUT).await.1,
        Some(1001),
        "the close code is 1001 (going away)"
    );
    let mut chat = anna.via(cluster.plain_address(2)).open_chat().await;
    assert_eq!(
        chat.send_text_ok("anna", "m2", "after").await["sequence"],
        json!(2),
        "the session is valid at another node"
    );
}

#[cluster_test]
async fn partitioned_node_refuses_an_ended_session_in_time() {
    let cluster = Cluster::start().await;
    let (reader, path) = create_local_reader(&cluster, 3).await;
    let others: Vec<u64> = cluster.node_ids().filter(|node| *node != 3).collect();
    cluster.partition(3, &others).await;
    reader.request_ok("GET", &path, None).await;
    // The shards that node 3 led must first elect new leaders, so the request is retried. If the
    // response to a successful logout is lost, the retry gets 401, so 401 also counts as success.
    let majority = reader.via(cluster.plain_address(1)).rest().retrying();
    let (status, body) = majority.call("DELETE /v1/sessions/current", Value::Null).await;
    assert!([204, 401].contains(&status), "{body}");
    holds_after(REVOCATION_TIMEOUT, "the ended session is refused", async || {
        reader.request_json("GET", &path, None).await.0 != 200
    })
    .await;
    let (status, problem) = reader.request_err("GET", &path, None).await;
    assert_eq!((status, &problem["retryable"]), (503, &json!(true)), "{problem}");
    cluster.partition(3, &[]).await;
    holds_after(HEALING_DELAY, "the node learns that the session has ended", async || {
        reader.request_err("GET", &path, None).await.1["code"] == "session_ended"
    })
    .await;
}

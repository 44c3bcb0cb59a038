//! Failover tests with in-process nodes that stop, are partitioned and come back. Each test starts
//! its own cluster, because it injects faults.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tests::{
    ChatConnection, Cluster, ClusterOptions, ExternalClient, PASSWORD, expect_problem, http,
    payload_items, with_timeout,
};
use tokio::time::timeout;

/// A node in a minority partition must refuse requests within this time.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Every node must refuse an ended session within this time.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// More than the number of shards, so that the conversations spread over all of them.
const CONVERSATIONS: usize = 6;
/// Rounds of one message per conversation while a node stops. The interval is shorter than an
/// acknowledgement takes.
const ROUNDS: usize = 200;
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
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                };
                let Some(response) = chat.try_request(message.clone()).await else { continue };
                if response["receivedServer"] == json!(true) {
                    self.chat = Some(chat);
                    return response;
                }
                assert_eq!(response["error"]["retryable"], json!(true), "{response}");
                tokio::time::sleep(RETRY_INTERVAL).await;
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
        for node in 1..=3 {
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_loses_no_acknowledged_message() {
    let mut cluster = Cluster::start(ClusterOptions::default()).await;
    let mut senders = register_senders(&cluster).await;
    send_from_all(&mut senders, 2).await;
    for node in 1..=3 {
        let stopping = cluster.stop_node(node);
        let sending = send_from_all(&mut senders, 10);
        tokio::join!(stopping, sending);
        send_from_all(&mut senders, 2).await;
        cluster.start_node(node);
        send_from_all(&mut senders, 2).await;
        cluster.wait_ready(node).await;
        assert_consistent_histories(&cluster, &senders).await;
    }
    cluster.stop().await;
}

/// The client pipelines messages without order numbers. They must be stored in the order in which
/// they arrived.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unnumbered_messages_keep_their_order_across_leader_changes() {
    let mut cluster = Cluster::start(ClusterOptions::default()).await;
    let anna = ExternalClient::register(cluster.plain_address(1), "anna").await;
    let groups: Vec<String> = (0..CONVERSATIONS).map(|n| format!("group-{n}")).collect();
    for group in &groups {
        let group = json!({ "groupId": group, "name": "G", "members": [] });
        anna.request_ok("POST", "/v1/groups", Some(&group)).await;
    }
    let mut chat = anna.open_chat().await;
    let mut unanswered = BTreeSet::new();
    for node in [2, 3] {
        let stopping = cluster.stop_node(node);
        let sending = async {
            for n in 0..ROUNDS {
                for group in &groups {
                    let id = format!("{node}-{n:04}-{group}");
                    let item = chat.group_message(group, &id, "text");
                    chat.send_item(item).await;
                    unanswered.insert(id);
                }
                tokio::time::sleep(ROUND_INTERVAL).await;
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
    cluster.stop().await;
}

/// Asserts that a partitioned node refuses requests that need a quorum, in time and with a
/// retryable error.
async fn assert_requests_refused(cluster: &Cluster, node: u64, sender: &RetryingSender) {
    let address = cluster.plain_address(node);
    let name = &sender.client.user;
    let user = json!({ "userId": format!("new-{node}-{name}"), "password": PASSWORD });
    let login = json!({ "userId": name, "password": PASSWORD });
    let group = json!({ "groupId": format!("group-{node}-{name}"), "name": "G", "members": [] });
    let bearer = Some(sender.client.token.as_str());
    let history = format!("/messages/{}", sender.peer);
    let requests = [
        ("POST", "/v1/users", None, user.to_string()),
        ("POST", "/v1/sessions", None, login.to_string()),
        ("POST", "/v1/groups", bearer, group.to_string()),
        ("GET", history.as_str(), bearer, String::new()),
    ];
    let checks = requests.iter().map(|(method, path, bearer, body)| async move {
        let response = http::request(address, method, path, *bearer, body);
        let response = timeout(REFUSAL_TIMEOUT, response)
            .await
            .expect("the node responds in time")
            .expect("a response");
        let error = expect_problem(&response);
        assert_eq!(error["retryable"], json!(true), "{method} {path}: {error}");
        assert!(error["retry_after_ms"].is_u64(), "{method} {path}: {error}");
        assert!([503, 504].contains(&response.status), "{method} {path}: {error}");
    });
    futures::future::join_all(checks).await;
}

/// Asserts that a user whose session the node validated recently can still read with
/// `consistency=local`.
async fn assert_local_read_works(cluster: &Cluster, node: u64, sender: &RetryingSender) {
    let local = format!("/messages/{}?consistency=local", sender.peer);
    let local =
        sender.client.via(cluster.plain_address(node)).request_ok("GET", &local, None).await;
    assert!(!payload_items(&local).is_empty());
}

/// Sends a request, so that `node` validates the session and caches the result.
async fn validate_session_at(cluster: &Cluster, node: u64, client: &ExternalClient) {
    let path = format!("/v1/users/{}", client.user);
    client.via(cluster.plain_address(node)).request_ok("GET", &path, None).await;
}

/// Asserts that a partitioned node refuses a message, in time and with a retryable error, or else
/// closes the connection. Returns whether it is still open.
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_node_refuses_in_time_and_catches_up_after_healing() {
    let cluster = Cluster::start(ClusterOptions::default()).await;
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
        let others: Vec<u64> = (1..=3).filter(|other| *other != node).collect();
        let rest_clients = &senders[..REST_CLIENTS];
        let validations =
            rest_clients.iter().map(|sender| validate_session_at(&cluster, node, &sender.client));
        futures::future::join_all(validations).await;
        cluster.partition(node, &others).await;
        let reading =
            rest_clients.iter().map(|sender| assert_local_read_works(&cluster, node, sender));
        futures::future::join_all(reading).await;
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
        // The node's clients receive the missed messages once and in order. If the partition has
        // lasted 4 s, it has closed their connections.
        for (n, (chat, device)) in listeners.iter_mut().enumerate() {
            let pair = n / 2 * 2;
            let missed = senders[pair].acknowledged.len() - acked_before[pair]
                + senders[pair + 1].acknowledged.len()
                - acked_before[pair + 1];
            let first = acked_before[pair] + acked_before[pair + 1];
            let mut next = first;
            while next < first + missed {
                let Some(frame) = chat.try_next_frame().await else {
                    validate_session_at(&cluster, node, device).await;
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
    cluster.stop().await;
}

fn plain_addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    (1..=3).map(|node| cluster.plain_address(node)).collect()
}

/// Creates users, groups, messages and cursors, restarts the whole cluster, and checks that all
/// state is preserved.
async fn check_full_restart(engine: &'static str) {
    let mut cluster = Cluster::start(ClusterOptions { engine, ..ClusterOptions::default() }).await;
    let anna = ExternalClient::register(cluster.plain_address(1), "anna").await;
    let ben = ExternalClient::register(cluster.plain_address(2), "ben").await;
    let logged_out = ben.new_device("gone").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let group = json!({ "groupId": "crew", "name": "Crew", "members": ["ben"], "history": "all" });
    let created = anna.request_ok("POST", "/v1/groups", Some(&group)).await;
    let item = anna_chat.group_message("crew", "g1", "hello all");
    anna_chat.send_ok(item).await;
    for n in 1..=10 {
        anna_chat.send_text_ok("ben", &format!("m{n}"), &format!("text {n}")).await;
    }
    let received = ben_chat.next_messages(11).await;
    let nth_direct = |n: usize| {
        received
            .iter()
            .filter(|message| message["receiverId"] == "ben")
            .nth(n - 1)
            .expect("it was received")
            .clone()
    };
    ben_chat.confirm(&nth_direct(5), "read").await;
    ben_chat.confirm(&nth_direct(8), "delivered").await;
    anna_chat
        .wait_for_item(|item| item["sequence"] == json!(8) && item["delivered"] == json!(true))
        .await;
    logged_out.request_ok("DELETE", "/v1/sessions/current", None).await;
    let before = (anna.history("ben").await, anna.history("crew").await);
    let members = ben.request_ok("GET", "/v1/groups/crew", None).await;

    cluster.stop_all().await;
    cluster.start_all().await;
    for node in 1..=3 {
        let anna = anna.via(cluster.plain_address(node));
        let ben = ben.via(cluster.plain_address(node));
        assert_eq!(
            (anna.history("ben").await, anna.history("crew").await),
            before,
            "messages and their statuses survive"
        );
        assert_eq!(
            ben.request_ok("GET", "/v1/groups/crew", None).await,
            members,
            "members and roles survive"
        );
        let (status, _) = logged_out
            .via(cluster.plain_address(node))
            .request_err("GET", "/v1/conversations", None)
            .await;
        assert_eq!(status, 401, "an ended session stays ended");
        let list = ben.request_ok("GET", "/v1/conversations", None).await;
        assert_eq!(list["conversations"].as_array().map(Vec::len), Some(2), "{list}");
        let presence = ben.request_ok("GET", "/v1/presence/ben", None).await;
        assert!(
            presence["lastSeen"].is_string() && presence["online"] == json!(false),
            "{presence}"
        );
    }
    let (status, body) = http::json(
        cluster.plain_address(3),
        "POST",
        "/v1/users",
        None,
        Some(&json!({ "userId": "anna", "password": "another password" })),
    )
    .await;
    assert_eq!(status, 409, "{body}");
    ExternalClient::log_in(cluster.plain_address(3), "anna", "after").await;
    let refreshed = json!({ "refreshToken": anna.refresh });
    let (status, body) = http::json(
        cluster.plain_address(2),
        "POST",
        "/v1/sessions/refresh",
        None,
        Some(&refreshed),
    )
    .await;
    assert_eq!(status / 100, 2, "{body}");

    // Cursors and order numbers continue where they were.
    let mut ben_chat = ben.via(cluster.plain_address(1)).open_chat().await;
    let missed = ben_chat.next_messages(3).await;
    let texts: Vec<&Value> = missed
        .iter()
        .filter(|message| message["receiverId"] == "ben")
        .map(|message| &message["messageText"])
        .collect();
    assert_eq!(texts, ["text 9", "text 10"], "the cursor is unchanged");
    assert!(missed.iter().any(|message| message["conversationId"] == created["conversationId"]));
    let mut anna_chat = anna.via(cluster.plain_address(3)).open_chat().await;
    let retry = anna_chat.send_text_ok("ben", "m3", "text 3").await;
    assert_eq!(
        (&retry["sequence"], &retry["read"]),
        (&json!(3), &json!(true)),
        "a retry is still deduplicated"
    );
    let next = anna_chat.send_text_ok("ben", "m11", "text 11").await;
    assert_eq!((&next["sequence"], &next["orderNumber"]), (&json!(11), &json!(11)));
    assert_eq!(ben_chat.next_messages(1).await[0]["messageText"], "text 11");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_survives_a_full_cluster_restart_on_fjall() {
    check_full_restart("fjall").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_survives_a_full_cluster_restart_on_sled() {
    check_full_restart("sled").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_node_sends_go_away_with_other_addresses() {
    let mut cluster = Cluster::start(ClusterOptions::default()).await;
    let anna = ExternalClient::register(cluster.plain_address(1), "anna").await;
    let mut chat = anna.open_chat().await;
    chat.send_text_ok("anna", "m1", "before").await;
    cluster.stop_node(1).await;
    // The message's status may arrive before `goAway`.
    let mut frame = chat.next_frame().await;
    while frame["goAway"].is_null() {
        frame = chat.next_frame().await;
    }
    let addresses = frame["goAway"]["addresses"].as_array().expect("a list of addresses").clone();
    assert_eq!(addresses.len(), 2, "{frame}");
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
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_node_refuses_an_ended_session_in_time() {
    let cluster = Cluster::start(ClusterOptions::default()).await;
    let anna = ExternalClient::register(cluster.plain_address(1), "anna").await;
    let via_node_3 = anna.via(cluster.plain_address(3));
    let path = "/messages/anna?consistency=local";
    validate_session_at(&cluster, 3, &anna).await;
    cluster.partition(3, &[1, 2]).await;
    via_node_3.request_ok("GET", path, None).await;
    // Shards that node 3 led must elect new leaders first. The response to a successful logout may
    // be lost, so 401 counts too.
    with_timeout(async {
        while ![204, 401]
            .contains(&anna.request_json("DELETE", "/v1/sessions/current", None).await.0)
        {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    })
    .await;
    let refused = async {
        while via_node_3.request_json("GET", path, None).await.0 == 200 {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    timeout(REVOCATION_TIMEOUT, refused).await.expect("an ended session is refused in time");
    let (status, problem) = via_node_3.request_err("GET", path, None).await;
    assert_eq!((status, &problem["retryable"]), (503, &json!(true)), "{problem}");
    cluster.partition(3, &[]).await;
    with_timeout(async {
        while via_node_3.request_err("GET", path, None).await.1["code"] != "session_ended" {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    })
    .await;
    cluster.stop().await;
}

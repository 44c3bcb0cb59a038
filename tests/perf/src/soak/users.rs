//! The users of the soak test. Each comes and goes, and while connected writes, reads, searches and
//! shares files.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chat::{Body, ConversationId, GroupId, Seq, UserId};
use harness::http;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use synod_client::{
    Client, ClientEvent, Config, Credentials, Inbox, OutgoingMessage, Recipient, Transport,
};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::Result;
use crate::cluster::Cluster;

const USERS: usize = 150;
const GROUP_SIZE: usize = 10;
const FILE_BYTES: usize = 64 * 1024;
const TRANSPORTS: [Transport; 3] = [Transport::Quic, Transport::WebSocket, Transport::WebTransport];
/// The names of the users' activities. Each activity must succeed in 99 of 100 attempts, except for
/// sends, which must always succeed.
const SENDS: &str = "messages";
const RECEIPTS: &str = "read receipts";
const CONNECTIONS: &str = "connections";
const SEARCHES: &str = "searches";
const FILES: &str = "files";
const ACTIVITIES: [&str; 5] = [SENDS, RECEIPTS, CONNECTIONS, SEARCHES, FILES];

/// The users, who run until [`Self::stop`].
pub(crate) struct Users {
    runtime: Runtime,
    /// A user's task ends only if it panics.
    tasks: Vec<JoinHandle<()>>,
    shared: Arc<Shared>,
}

struct Shared {
    config: Config,
    /// The plain HTTP port of each node.
    plain: Vec<SocketAddr>,
    /// The successes and failures of each activity.
    counts: Mutex<BTreeMap<&'static str, [u64; 2]>>,
}

impl Users {
    /// Creates the users, their push registrations and their groups, and lets them start.
    pub(crate) fn start(cluster: &Cluster, plain: Vec<SocketAddr>) -> Result<Users> {
        let key = cluster.create_api_key("soak")?;
        let config = Config::new(cluster.cluster.addresses(), std::fs::read(&cluster.cluster.ca)?);
        let shared = Arc::new(Shared { config, plain, counts: Mutex::default() });
        let mut sessions = Vec::new();
        let mut tasks = Vec::new();
        for user in (0..USERS).map(user_id) {
            shared.call(0, &format!("PUT /v1/admin/users/{user}"), &key, b"{}")?;
            let session =
                shared.call(0, &format!("POST /v1/admin/users/{user}/sessions"), &key, b"{}")?;
            let session = Credentials::from_json(&session)?;
            let push = json!({ "kind": "webhook", "url": cluster.webhook_url }).to_string();
            shared.call(0, "POST /v1/push", &session.access_token, push.as_bytes())?;
            sessions.push(session);
        }
        for (number, members) in sessions.chunks(GROUP_SIZE).enumerate() {
            let others: Vec<_> = members[1..].iter().map(|it| it.user.as_str()).collect();
            let group = json!({ "groupId": group_id(number).as_str(), "members": others });
            let headers = [
                ("authorization", &*format!("Bearer {key}")),
                ("synod-user", members[0].user.as_str()),
            ];
            http::call(shared.plain[0], "POST /v1/groups", &headers, group.to_string().as_bytes())?;
        }
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        for (number, session) in sessions.into_iter().enumerate() {
            let shared = Arc::clone(&shared);
            let rng = ChaCha8Rng::seed_from_u64(number as u64);
            tasks.push(runtime.spawn(User { number, shared, rng }.run(session)));
        }
        Ok(Users { runtime, tasks, shared })
    }

    /// Returns the number of acknowledged messages.
    pub(super) fn sent(&self) -> u64 {
        self.shared.counts(SENDS)[0]
    }

    /// Returns whether each activity has succeeded at least once.
    pub(crate) fn have_done_everything(&self) -> bool {
        ACTIVITIES.into_iter().all(|activity| self.shared.counts(activity)[0] > 0)
    }

    /// Stops the users. Returns a sentence that describes what they did, and whether enough of
    /// their attempts succeeded.
    pub(crate) fn stop(self) -> (String, bool) {
        let counts = ACTIVITIES.map(|it| (it, self.shared.counts(it)));
        let has_panicked = self.tasks.iter().any(JoinHandle::is_finished);
        self.runtime.shutdown_background();
        let is_served = |(activity, [succeeded, failed]): &(&str, [u64; 2])| {
            *succeeded > 99 * failed && (*activity != SENDS || *failed == 0)
        };
        let texts = counts.map(|(activity, [succeeded, failed])| match failed {
            0 => format!("{succeeded} {activity}"),
            _ => format!("{succeeded} {activity} ({failed} more failed)"),
        });
        (
            format!("{USERS} users: {}.", texts.join(", ")),
            !has_panicked && counts.iter().all(is_served),
        )
    }
}

impl Shared {
    /// Makes a REST request at one node after another, starting at `node`, until one accepts it.
    fn call(
        &self,
        node: usize,
        request: &str,
        token: &str,
        body: &[u8],
    ) -> Result<Vec<u8>, String> {
        let authorization = format!("Bearer {token}");
        let mut error = String::new();
        for &address in self.plain.iter().cycle().skip(node).take(self.plain.len()) {
            error = match http::call(address, request, &[("authorization", &authorization)], body) {
                Ok((..300, body)) => return Ok(body),
                Ok((_, problem)) => String::from_utf8_lossy(&problem).into_owned(),
                Err(error) => error.to_string(),
            };
        }
        Err(format!("{request}: {error}"))
    }

    fn record<T, E: std::fmt::Display>(
        &self,
        activity: &'static str,
        result: Result<T, E>,
    ) -> Option<T> {
        self.count(activity, result.is_ok());
        result.inspect_err(|error| eprintln!("{activity}: {error}")).ok()
    }

    fn count(&self, activity: &'static str, has_succeeded: bool) {
        let mut counts = self.counts.lock().expect("no holder panics");
        counts.entry(activity).or_default()[usize::from(!has_succeeded)] += 1;
    }

    fn counts(&self, activity: &str) -> [u64; 2] {
        self.counts.lock().expect("no holder panics").get(activity).copied().unwrap_or_default()
    }
}

fn user_id(number: usize) -> UserId {
    UserId::parse(&format!("user-{}", number % USERS)).expect("valid")
}

fn group_id(number: usize) -> GroupId {
    GroupId::parse(&format!("group-{number}")).expect("valid")
}

struct User {
    number: usize,
    shared: Arc<Shared>,
    rng: ChaCha8Rng,
}

/// For each conversation with messages that have not been marked as read, the seq of the newest
/// such message.
type Unread = Arc<Mutex<BTreeMap<ConversationId, Seq>>>;

impl User {
    /// Connects for about a minute and stays away for about half a minute, forever.
    async fn run(mut self, mut session: Credentials) {
        loop {
            sleep(Duration::from_millis(self.rng.random_range(0..60_000))).await;
            let mut config = self.shared.config.clone();
            config.transport = TRANSPORTS[self.number % TRANSPORTS.len()];
            let first_node = self.rng.random_range(0..config.nodes.len());
            config.nodes.rotate_left(first_node);
            let (client, inbox) = Client::connect(config, session).expect("the config is valid");
            let unread = Unread::default();
            tokio::spawn(receive(inbox, Arc::clone(&unread), Arc::clone(&self.shared)));
            let until = Instant::now() + Duration::from_secs(self.rng.random_range(10..110));
            while Instant::now() < until {
                sleep(Duration::from_millis(self.rng.random_range(0..2_000))).await;
                Box::pin(self.act(&client, &unread)).await;
            }
            client.stop().await;
            session = client.credentials();
        }
    }

    async fn act(&mut self, client: &Client, unread: &Unread) {
        let to = match self.rng.random_range(0..5) {
            0 => Recipient::Group(group_id(self.number / GROUP_SIZE)),
            offset => Recipient::User(user_id(self.number + offset)),
        };
        let words: Vec<String> = (0..self.rng.random_range(5..80)).map(|_| self.word()).collect();
        let mut body = Body { text: words.join(" "), ..Body::default() };
        match self.rng.random_range(0..100) {
            0 => body.attachment_uris.extend(self.share_file(client).await),
            1 => drop(self.shared.record(SEARCHES, client.search(&words[0], None, 20).await)),
            _ => {}
        }
        body.attachment = !body.attachment_uris.is_empty();
        self.shared.record(SENDS, client.send_message(OutgoingMessage::new(to, body)).await);
        let newest = unread.lock().expect("no holder panics").pop_last();
        if let Some((conversation, seq)) = newest {
            self.shared.record(RECEIPTS, client.confirm(conversation, seq, true).await);
        }
    }

    fn word(&mut self) -> String {
        format!("word{}", self.rng.random_range(0..5_000))
    }

    /// Uploads a file, downloads it from another node, and returns its URI.
    async fn share_file(&mut self, client: &Client) -> Option<String> {
        let bytes: Vec<u8> =
            (0..FILE_BYTES / 8).flat_map(|_| self.rng.random::<u64>().to_le_bytes()).collect();
        let shared = Arc::clone(&self.shared);
        let node = self.number;
        let token = client.credentials().access_token;
        let transfer = tokio::task::spawn_blocking(move || {
            let stored = shared.call(node, "POST /asset", &token, &bytes)?;
            let stored: Value = serde_json::from_slice(&stored).unwrap_or_default();
            let uri = stored["uri"].as_str().ok_or(format!("no URI in {stored}"))?;
            let is_same = shared.call(node + 1, &format!("GET {uri}"), &token, b"")? == bytes;
            is_same.then(|| uri.to_owned()).ok_or(format!("{uri} has changed"))
        });
        self.shared.record(FILES, transfer.await.ok()?)
    }
}

/// Consumes the client's events until the client stops. Consuming a message confirms its delivery.
async fn receive(mut inbox: Inbox, unread: Unread, shared: Arc<Shared>) {
    while let Some(event) = inbox.next().await {
        match event {
            ClientEvent::Connected { .. } => shared.count(CONNECTIONS, true),
            ClientEvent::SessionEnded { .. } => shared.count(CONNECTIONS, false),
            ClientEvent::Message(message) => {
                let id = ConversationId::from_bytes(&message.conversation).expect("a valid id");
                unread.lock().expect("no holder panics").insert(id, Seq(message.seq));
            }
            _ => {}
        }
    }
}

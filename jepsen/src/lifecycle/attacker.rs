//! A denial-of-service attacker that floods the cluster with expensive and malformed requests.
//!
//! It runs as a separate process in the kernel's idle scheduling class, so that the test measures
//! the work that it causes in the nodes rather than its own CPU use. Its memory traffic and the
//! kernel's work on its packets, which has no priority, still count against the nodes. If the nodes
//! share few cores, each also suffers from the load on the others.
//!
//! The attacker has its own accounts but the same address as the honest clients, as if behind one
//! NAT, so per-address limits cannot tell them apart.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use chat::{ConversationId, DeviceId, UserId};
use clap::ValueEnum as _;
use client::{Config, Credentials, OutgoingMessage, Recipient, Transport, login, register};
use futures::StreamExt as _;
use futures::future::{join_all, ready};
use futures::stream::{iter, unfold};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{interval, sleep, timeout};
use transport::ClientTls;
use transport::http::{Client, Method};

use super::load::{BENCH_BYTES, PASSWORD, all_senders, offline_user};

/// The rate of each of wrong passwords, forged tokens and made-up ids.
const GUESSES_PER_SECOND: u32 = 100;
const PAGES_PER_SECOND: u32 = 1_500;
/// The rate and size of oversized request bodies.
const BODIES_PER_SECOND: u32 = 10;
const BODY_BYTES: usize = 100 << 20;
const DATAGRAMS_PER_SECOND: u32 = 1_000;
/// The numbers of connections that send nothing, and that send a handshake byte by byte.
const SILENT_CONNECTIONS: usize = 100;
const SLOW_CONNECTIONS: usize = 30;
/// Delay between two bytes of a slow handshake, and before reconnecting.
const DRIP_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of HTTP requests in flight per attack.
const REQUESTS_IN_FLIGHT_MAX: usize = 64;
/// The start of a TLS ClientHello that announces more bytes than will be sent.
const TLS_HELLO_PREFIX: [u8; 11] = [0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3];
/// The header of a 1,200-byte QUIC Initial packet that cannot be decrypted.
const QUIC_INITIAL_PREFIX: [u8; 18] =
    [0xc3, 0, 0, 0, 1, 8, 1, 2, 3, 4, 5, 6, 7, 8, 0, 0, 0x44, 0x9e];

/// Sends in flight per connection: the most that a node accepts.
const SENDS_IN_FLIGHT_MAX: usize = 256;
/// Number of spam recipients, addressed round-robin.
const SPAM_RECIPIENTS: usize = 8;
const PAGE_SIZE: usize = 50;

/// A kind of attack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
pub enum Attack {
    /// Start the attacker but send nothing, to measure the noise of the test itself.
    Nothing,
    /// Open connections and send nothing.
    Silent,
    /// Send TLS handshakes byte by byte.
    Slow,
    /// Send as many messages as each node accepts.
    Messages,
    /// Send as many messages as possible to eight users whose conversations are on one shard.
    Spam,
    /// Request pages of message history.
    Pages,
    /// Send datagrams that look like the start of a QUIC handshake.
    Noise,
    /// Send oversized request bodies.
    Oversized,
    /// Send forged tokens.
    Tokens,
    /// Request made-up message ids.
    Ids,
    /// Log in with wrong passwords.
    Passwords,
}

/// The targets, attacks and accounts of the attacker process, passed to it as a JSON file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AttackPlan {
    nodes: Vec<SocketAddr>,
    /// The path of the CA certificate.
    ca: PathBuf,
    time: Duration,
    /// The attacks, which run concurrently.
    attacks: Vec<Attack>,
    /// An account with one page of history to read.
    reader: Session,
    /// A second account, with one device per node.
    senders: Vec<Session>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Session {
    user: String,
    device: u64,
    access: String,
}

impl Session {
    async fn open(config: &Config, user: &UserId) -> Result<Self, String> {
        let credentials =
            login(config, user, PASSWORD, "hostile").await.map_err(|e| e.to_string())?;
        Ok(Self {
            user: user.to_string(),
            device: credentials.device.0,
            access: credentials.access_token,
        })
    }

    /// Connects a client that discards everything it receives.
    fn connect(&self, config: Config) -> Result<client::Client, String> {
        let credentials = Credentials {
            user: UserId::parse(&self.user).map_err(|e| e.to_string())?,
            device: DeviceId(self.device),
            access_token: self.access.clone(),
            refresh_token: String::new(),
            expires_at: None,
        };
        let connected = client::Client::connect(config, credentials);
        let (client, mut inbox) = connected.map_err(|e| e.to_string())?;
        tokio::spawn(async move { while inbox.next().await.is_some() {} });
        Ok(client)
    }
}

impl AttackPlan {
    /// Registers the accounts of attacker `number` and returns its plan. An empty `attacks` means
    /// all.
    pub(super) fn prepare(
        nodes: Vec<SocketAddr>,
        ca: PathBuf,
        number: u32,
        duration: Duration,
        attacks: &[Attack],
    ) -> Result<Self, String> {
        let attacks = if attacks.is_empty() { Attack::value_variants() } else { attacks }.to_vec();
        let config = Config::new(nodes.clone(), read(&ca)?);
        runtime()?.block_on(async {
            let user = |name| {
                UserId::parse(&format!("{name}-{number}")).expect("the generated user id is valid")
            };
            let users = ["reader", "sender"].map(user);
            for user in &users {
                register(&config, user, PASSWORD).await.map_err(|e| e.to_string())?;
            }
            let reader = Session::open(&config, &users[0]).await?;
            let conn = reader.connect(config.clone())?;
            join_all((0..PAGE_SIZE).map(|_| send(&conn, offline_user())))
                .await
                .into_iter()
                .try_for_each(|sent| sent)?;
            conn.stop().await;
            let senders = join_all(nodes.iter().map(|_| Session::open(&config, &users[1]))).await;
            let senders = senders.into_iter().collect::<Result<_, _>>()?;
            Ok(Self { nodes, ca, time: duration, attacks, reader, senders })
        })
    }

    /// Executes the plan in `file`.
    ///
    /// # Errors
    /// If the plan cannot be read, or one of the attacks never reached a node.
    pub fn run(file: &Path) -> Result<(), String> {
        let plan: Self = serde_json::from_slice(&read(file)?).map_err(|e| e.to_string())?;
        let (runtime, ca) = (runtime()?, read(&plan.ca)?);
        let tls = ClientTls::from_ca_pem(&ca).map_err(|e| e.to_string())?;
        let to_task = |&attack| {
            let http = Client::new(tls.clone());
            AttackTask { plan: &plan, ca: &ca, attack, http, reached: AtomicUsize::new(0) }
        };
        let tasks: Vec<AttackTask<'_>> = plan.attacks.iter().map(to_task).collect();
        // The attacks run until the timeout.
        let attacks = join_all(tasks.iter().map(AttackTask::run));
        let _ = runtime.block_on(async { timeout(plan.time, attacks).await });
        runtime.shutdown_background();
        let mut summary = Vec::new();
        for AttackTask { attack, reached, .. } in tasks {
            match reached.into_inner() {
                0 => return Err(format!("{attack:?} reached no node")),
                reached => summary.push(format!("{attack:?} {reached}").to_lowercase()),
            }
        }
        println!("  reached the nodes: {}", summary.join(", "));
        Ok(())
    }
}

fn runtime() -> Result<Runtime, String> {
    Builder::new_current_thread().enable_all().build().map_err(|e| e.to_string())
}

fn read(file: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(file).map_err(|e| format!("{}: {e}", file.display()))
}

async fn send(conn: &client::Client, to: UserId) -> Result<(), String> {
    let message = OutgoingMessage::text(Recipient::User(to), "-".repeat(BENCH_BYTES));
    let sending = conn.submit(message).map_err(|e| e.to_string())?;
    sending.await.map(drop).map_err(|e| e.to_string())
}

/// An HTTP request: method, path, token and body.
type HttpRequest = (Method, String, Option<String>, Option<Bytes>);

/// One running attack.
struct AttackTask<'a> {
    plan: &'a AttackPlan,
    ca: &'a [u8],
    attack: Attack,
    http: Client,
    /// The number of responses, or of connections or datagrams for attacks that get no response.
    reached: AtomicUsize,
}

impl AttackTask<'_> {
    /// Runs the attack until it is cancelled.
    async fn run(&self) {
        let token = &self.plan.reader.access;
        let get = |path: String, token: &str| (Method::GET, path, Some(token.to_owned()), None);
        let post = |path: &str, body: Bytes| (Method::POST, path.to_owned(), None, Some(body));
        match self.attack {
            Attack::Nothing => {
                self.count(true);
                std::future::pending().await
            }
            Attack::Silent => {
                drop(join_all((0..SILENT_CONNECTIONS).map(|n| self.hold_connection(n, &[]))).await)
            }
            Attack::Slow => drop(
                join_all((0..SLOW_CONNECTIONS).map(|n| self.hold_connection(n, &TLS_HELLO_PREFIX)))
                    .await,
            ),
            Attack::Messages => self.flood_messages(&[offline_user()]).await,
            Attack::Spam => {
                let Ok(me) = UserId::parse(&self.plan.senders[0].user) else { return };
                // A shard owns a contiguous range of slots.
                let mut recipients: Vec<UserId> = all_senders().collect();
                recipients.sort_by_key(|other| ConversationId::direct(&me, other).slot());
                self.flood_messages(&recipients[..SPAM_RECIPIENTS]).await;
            }
            Attack::Pages => {
                let path = format!("/messages/{}?limit={PAGE_SIZE}", offline_user());
                self.flood(PAGES_PER_SECOND, |_| get(path.clone(), token)).await;
            }
            Attack::Noise => self.send_garbage_datagrams().await,
            Attack::Oversized => {
                let large = Bytes::from(vec![0; BODY_BYTES]);
                self.flood(BODIES_PER_SECOND, |_| post("/v1/users", large.clone())).await;
            }
            Attack::Tokens => {
                let forged = format!("{}AAAA", &token[..token.len() - 4]);
                self.flood(GUESSES_PER_SECOND, |_| get("/v1/conversations".to_owned(), &forged))
                    .await;
            }
            Attack::Ids => {
                // The first four hex digits are the slot.
                let path = |n: usize| format!("/v1/messages/{:04x}{n:028x}-1", n % 16_384);
                self.flood(GUESSES_PER_SECOND, |n| get(path(n), token)).await;
            }
            Attack::Passwords => {
                let guess = |n| json!({ "userId": format!("nobody-{n}"), "password": "123456" });
                self.flood(GUESSES_PER_SECOND, |n| {
                    post("/v1/sessions", guess(n).to_string().into())
                })
                .await;
            }
        }
    }

    fn count(&self, reached: bool) {
        self.reached.fetch_add(usize::from(reached), Ordering::Relaxed);
    }

    /// Sends to the users in `to` round-robin, as fast as each node accepts.
    async fn flood_messages(&self, to: &[UserId]) {
        join_all((0..self.plan.senders.len()).map(|number| self.flood_messages_at(number, to)))
            .await;
    }

    async fn flood_messages_at(&self, number: usize, to: &[UserId]) {
        let config = Config::new(vec![self.node(number)], self.ca.to_vec());
        let config = Config { transport: Transport::WebSocket, discover_nodes: false, ..config };
        let Ok(conn) = self.plan.senders[number].connect(config) else { return };
        let results = iter(to.iter().cycle())
            .map(|to| send(&conn, to.clone()))
            .buffer_unordered(SENDS_IN_FLIGHT_MAX);
        results.map(|sent| self.count(sent.is_ok())).for_each(ready).await;
    }

    fn node(&self, number: usize) -> SocketAddr {
        self.plan.nodes[number % self.plan.nodes.len()]
    }

    /// Sends `per_second` requests per second, unless too many are in flight.
    async fn flood(&self, per_second: u32, make_request: impl Fn(usize) -> HttpRequest) {
        let ticks = interval(Duration::from_secs(1) / per_second);
        let numbers = unfold((ticks, 0), |(mut ticks, number)| async move {
            ticks.tick().await;
            Some((number, (ticks, number + 1)))
        });
        let responses = numbers.map(|number| self.send_request(number, make_request(number)));
        responses.buffer_unordered(REQUESTS_IN_FLIGHT_MAX).for_each(ready).await;
    }

    async fn send_request(&self, number: usize, (method, path, token, body): HttpRequest) {
        let response = self.http.request(method, self.node(number), &path, token.as_deref(), body);
        // A node may close the connection in the middle of an oversized body, before the response
        // is read.
        self.count(response.await.is_ok() || self.attack == Attack::Oversized);
    }

    /// Holds a connection open, reconnecting when it closes. Sends `prefix` and then single bytes,
    /// or nothing at all if `prefix` is empty.
    async fn hold_connection(&self, number: usize, prefix: &[u8]) {
        loop {
            if let Ok(mut stream) = TcpStream::connect(self.node(number)).await {
                self.count(true);
                if prefix.is_empty() {
                    let _ = stream.read(&mut [0]).await;
                }
                let mut next = prefix;
                while !next.is_empty() && stream.write_all(next).await.is_ok() {
                    next = &[0x5a];
                    sleep(DRIP_INTERVAL).await;
                }
            }
            sleep(DRIP_INTERVAL).await;
        }
    }

    async fn send_garbage_datagrams(&self) {
        let Ok(socket) = UdpSocket::bind("127.0.0.1:0").await else { return };
        let mut packet = [0x5a; 1200];
        packet[..QUIC_INITIAL_PREFIX.len()].copy_from_slice(&QUIC_INITIAL_PREFIX);
        let mut ticks = interval(Duration::from_secs(1) / DATAGRAMS_PER_SECOND);
        for number in 0.. {
            ticks.tick().await;
            self.count(socket.send_to(&packet, self.node(number)).await.is_ok());
        }
    }
}

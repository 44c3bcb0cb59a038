//! Somebody hostile: asks a cluster for everything that costs it something, and for far too much of what it is there for.
//!
//! A process of its own, of the kernel's idle class: whoever else wakes has its core at once, so that what is measured is what the
//! nodes do for it. What is still counted against the nodes and is not theirs: the memory that the attacker moves, and the kernel's
//! work on its packets, which has no priority. The nodes share two cores where this was measured, so that each pays for what is
//! asked of the others. It has accounts of its own, and comes from the address of the honest clients, as from behind one router:
//! nothing that is counted by address can tell them apart.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use chat::{ConversationId, DeviceId, UserId};
use clap::ValueEnum as _;
use client::{Config, Credentials, Outgoing, To, Transport, login, register};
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

use super::load::{BENCH_BYTES, PASSWORD, absent, everybody};

/// Wrong passwords, forged tokens and made-up ids, of each so many a second.
const GUESSES: u32 = 100;
/// Pages of history a second.
const PAGES: u32 = 1_500;
/// Bodies a second that are far too large, and how large.
const BODIES: u32 = 10;
const BODY_BYTES: usize = 100 << 20;
/// Datagrams a second.
const DATAGRAMS: u32 = 1_000;
/// Connections on which nothing is said, and those on which a handshake comes byte by byte.
const SILENT: usize = 100;
const SLOW: usize = 30;
/// Between two bytes of those, and before somebody who was hung up on comes back.
const DRIP: Duration = Duration::from_millis(200);
/// Requests of one kind that may be without an answer.
const AT_ONCE: usize = 64;
/// The head of a handshake that promises more than will ever come.
const HELLO: [u8; 11] = [0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3];
/// The head of a first packet of QUIC of 1,200 bytes, which cannot be opened.
const FIRST: [u8; 18] = [0xc3, 0, 0, 0, 1, 8, 1, 2, 3, 4, 5, 6, 7, 8, 0, 0, 0x44, 0x9e];

/// Messages of one link without an answer: all that a node takes.
const UNANSWERED: usize = 256;
/// People who are sent spam: each message of a turn goes to another one.
const SPAMMED: usize = 8;
/// Messages of a page.
const PAGE: usize = 50;

/// One way to be hostile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
pub enum Attack {
    /// The process comes and does nothing: by how much the measure differs when nothing does.
    Nothing,
    /// Connections on which nothing is said.
    Silent,
    /// Handshakes that come byte by byte.
    Slow,
    /// Messages, as many as each node takes.
    Messages,
    /// The same to eight people, whose conversations are on one shard.
    Spam,
    /// Pages of history.
    Pages,
    /// Datagrams that look like the beginning of a handshake.
    Noise,
    /// Bodies that are far too large.
    Oversized,
    /// Forged tokens.
    Tokens,
    /// Made-up ids of messages.
    Ids,
    /// Wrong passwords.
    Passwords,
}

/// What it does, to whom and as who: a file for its process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Hostile {
    nodes: Vec<SocketAddr>,
    /// Whom it trusts, a file.
    ca: PathBuf,
    time: Duration,
    /// All at once.
    attacks: Vec<Attack>,
    /// Somebody who has a page to read.
    reader: Session,
    /// Somebody else, with a device for each node.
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
        let opened = login(config, user, PASSWORD, "hostile").await.map_err(|e| e.to_string())?;
        Ok(Self { user: user.to_string(), device: opened.device.0, access: opened.access })
    }

    /// A link on which whatever comes is thrown away.
    fn link(&self, config: Config) -> Result<client::Client, String> {
        let credentials = Credentials {
            user: UserId::parse(&self.user).map_err(|e| e.to_string())?,
            device: DeviceId(self.device),
            access: self.access.clone(),
            refresh: String::new(),
            expires_at: None,
        };
        let connected = client::Client::connect(config, credentials);
        let (client, mut inbox) = connected.map_err(|e| e.to_string())?;
        tokio::spawn(async move { while inbox.next().await.is_some() {} });
        Ok(client)
    }
}

impl Hostile {
    /// Opens the accounts of this `number`, for these attacks; for all when none is named.
    pub(super) fn prepare(
        nodes: Vec<SocketAddr>,
        ca: PathBuf,
        number: u32,
        time: Duration,
        attacks: &[Attack],
    ) -> Result<Self, String> {
        let attacks = if attacks.is_empty() { Attack::value_variants() } else { attacks }.to_vec();
        let config = Config::new(nodes.clone(), read(&ca)?);
        runtime()?.block_on(async {
            let user = |name| UserId::parse(&format!("{name}-{number}")).expect("a legal name");
            let users = ["reader", "sender"].map(user);
            for user in &users {
                register(&config, user, PASSWORD).await.map_err(|e| e.to_string())?;
            }
            let reader = Session::open(&config, &users[0]).await?;
            let link = reader.link(config.clone())?;
            join_all((0..PAGE).map(|_| send(&link, absent())))
                .await
                .into_iter()
                .try_for_each(|sent| sent)?;
            link.stop().await;
            let senders = join_all(nodes.iter().map(|_| Session::open(&config, &users[1]))).await;
            let senders = senders.into_iter().collect::<Result<_, _>>()?;
            Ok(Self { nodes, ca, time, attacks, reader, senders })
        })
    }

    /// Does what this file says.
    ///
    /// # Errors
    /// When it cannot be read, or one of the attacks reached no node, in words.
    pub fn run(file: &Path) -> Result<(), String> {
        let plan: Self = serde_json::from_slice(&read(file)?).map_err(|e| e.to_string())?;
        let (runtime, ca) = (runtime()?, read(&plan.ca)?);
        let tls = ClientTls::from_ca_pem(&ca).map_err(|e| e.to_string())?;
        let somebody = |&attack| {
            let http = Client::new(tls.clone());
            Somebody { plan: &plan, ca: &ca, attack, http, done: AtomicUsize::new(0) }
        };
        let all: Vec<Somebody<'_>> = plan.attacks.iter().map(somebody).collect();
        // They go on until then.
        let acts = join_all(all.iter().map(Somebody::act));
        let _ = runtime.block_on(async { timeout(plan.time, acts).await });
        runtime.shutdown_background();
        let mut told = Vec::new();
        for Somebody { attack, done, .. } in all {
            match done.into_inner() {
                0 => return Err(format!("{attack:?} reached no node")),
                done => told.push(format!("{attack:?} {done}").to_lowercase()),
            }
        }
        println!("  got through: {}", told.join(", "));
        Ok(())
    }
}

fn runtime() -> Result<Runtime, String> {
    Builder::new_current_thread().enable_all().build().map_err(|e| e.to_string())
}

fn read(file: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(file).map_err(|e| format!("{}: {e}", file.display()))
}

async fn send(link: &client::Client, to: UserId) -> Result<(), String> {
    let message = Outgoing::text(To::User(to), "-".repeat(BENCH_BYTES));
    let sending = link.submit(message).map_err(|e| e.to_string())?;
    sending.await.map(drop).map_err(|e| e.to_string())
}

/// One request: method, path, token, body.
type Asked = (Method, String, Option<String>, Option<Bytes>);

/// One attack under way.
struct Somebody<'a> {
    plan: &'a Hostile,
    ca: &'a [u8],
    attack: Attack,
    http: Client,
    /// Answers; where there are none to be had, connections and datagrams.
    done: AtomicUsize,
}

impl Somebody<'_> {
    /// Without end.
    async fn act(&self) {
        let token = &self.plan.reader.access;
        let get = |path: String, token: &str| (Method::GET, path, Some(token.to_owned()), None);
        let post = |path: &str, body: Bytes| (Method::POST, path.to_owned(), None, Some(body));
        match self.attack {
            Attack::Nothing => {
                self.count(true);
                std::future::pending().await
            }
            Attack::Silent => drop(join_all((0..SILENT).map(|n| self.connect(n, &[]))).await),
            Attack::Slow => drop(join_all((0..SLOW).map(|n| self.connect(n, &HELLO))).await),
            Attack::Messages => self.send(&[absent()]).await,
            Attack::Spam => {
                let Ok(me) = UserId::parse(&self.plan.senders[0].user) else { return };
                // A shard has slots that lie together.
                let mut people: Vec<UserId> = everybody().collect();
                people.sort_by_key(|other| ConversationId::direct(&me, other).slot());
                self.send(&people[..SPAMMED]).await;
            }
            Attack::Pages => {
                let path = format!("/messages/{}?limit={PAGE}", absent());
                self.flood(PAGES, |_| get(path.clone(), token)).await;
            }
            Attack::Noise => self.make_noise().await,
            Attack::Oversized => {
                let large = Bytes::from(vec![0; BODY_BYTES]);
                self.flood(BODIES, |_| post("/v1/users", large.clone())).await;
            }
            Attack::Tokens => {
                let forged = format!("{}AAAA", &token[..token.len() - 4]);
                self.flood(GUESSES, |_| get("/v1/conversations".to_owned(), &forged)).await;
            }
            Attack::Ids => {
                // The first four digits are a slot.
                let path = |n: usize| format!("/v1/messages/{:04x}{n:028x}-1", n % 16_384);
                self.flood(GUESSES, |n| get(path(n), token)).await;
            }
            Attack::Passwords => {
                let guess = |n| json!({ "userId": format!("nobody-{n}"), "password": "123456" });
                self.flood(GUESSES, |n| post("/v1/sessions", guess(n).to_string().into())).await;
            }
        }
    }

    fn count(&self, done: bool) {
        self.done.fetch_add(usize::from(done), Ordering::Relaxed);
    }

    /// Sends to these in turn, as much as each node takes.
    async fn send(&self, to: &[UserId]) {
        join_all((0..self.plan.senders.len()).map(|number| self.send_at(number, to))).await;
    }

    async fn send_at(&self, number: usize, to: &[UserId]) {
        let config = Config::new(vec![self.node(number)], self.ca.to_vec());
        let config = Config { transport: Transport::WebSocket, follow: false, ..config };
        let Ok(link) = self.plan.senders[number].link(config) else { return };
        let answers =
            iter(to.iter().cycle()).map(|to| send(&link, to.clone())).buffer_unordered(UNANSWERED);
        answers.map(|sent| self.count(sent.is_ok())).for_each(ready).await;
    }

    fn node(&self, number: usize) -> SocketAddr {
        self.plan.nodes[number % self.plan.nodes.len()]
    }

    /// Asks so many times a second, unless too many are without an answer.
    async fn flood(&self, per_second: u32, asked: impl Fn(usize) -> Asked) {
        let ticks = interval(Duration::from_secs(1) / per_second);
        let numbers = unfold((ticks, 0), |(mut ticks, number)| async move {
            ticks.tick().await;
            Some((number, (ticks, number + 1)))
        });
        let answered = numbers.map(|number| self.ask(number, asked(number)));
        answered.buffer_unordered(AT_ONCE).for_each(ready).await;
    }

    async fn ask(&self, number: usize, (method, path, token, body): Asked) {
        let asked = self.http.request(method, self.node(number), &path, token.as_deref(), body);
        // Whoever is hung up on while they send has not heard the answer.
        self.count(asked.await.is_ok() || self.attack == Attack::Oversized);
    }

    /// Connects again and again, and says this and then a byte now and then; nothing at all when there is nothing to begin with.
    async fn connect(&self, number: usize, begin: &[u8]) {
        loop {
            if let Ok(mut stream) = TcpStream::connect(self.node(number)).await {
                self.count(true);
                if begin.is_empty() {
                    let _ = stream.read(&mut [0]).await;
                }
                let mut next = begin;
                while !next.is_empty() && stream.write_all(next).await.is_ok() {
                    next = &[0x5a];
                    sleep(DRIP).await;
                }
            }
            sleep(DRIP).await;
        }
    }

    async fn make_noise(&self) {
        let Ok(socket) = UdpSocket::bind("127.0.0.1:0").await else { return };
        let mut packet = [0x5a; 1200];
        packet[..FIRST.len()].copy_from_slice(&FIRST);
        let mut ticks = interval(Duration::from_secs(1) / DATAGRAMS);
        for number in 0.. {
            ticks.tick().await;
            self.count(socket.send_to(&packet, self.node(number)).await.is_ok());
        }
    }
}

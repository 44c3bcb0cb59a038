//! Replays the scripts in `clients/sync-scripts`, as the TypeScript SDK does. The README there
//! describes the steps.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chat::{ConversationId, DeviceId, GroupId, MessageId, Seq, UserId};
use futures::FutureExt as _;
use proto::frame::{ClientFrame, ServerFrame, decode_client_frame, encode_server_frame};
use proto::frames::{self, change_kind::Kind, sent};
use synod_client::messenger::{
    ItemContent, Messenger, NewMessage, Peer, Subscription, TimelineItem, TimelineStatus,
};
use synod_client::store::{MemoryStore, Store};
use synod_client::{
    Client, ClientEvent, Config, Consistency, Credentials, HistoryQuery, Inbox, OutgoingMessage,
    Recipient,
};
use tokio::sync::mpsc;
use transport::FramedConnection;

use crate::channels::TestConnector;

const STEP_TIME: Duration = Duration::from_millis(100);
/// The maximum time, in multiples of `STEP_TIME`, that a client may take to connect or to stop
/// asking for history.
const ROUNDS_MAX: usize = 100;
const MESSAGE_TIME: u64 = 1_000;
const CHANGE_TIME: u64 = 2_000;

/// Opens the same store each time.
type OpenStore = Box<dyn Fn() -> Box<dyn Store>>;

#[tokio::test(start_paused = true)]
async fn scripts_hold_with_the_memory_store() {
    replay_all(|| {
        let store = MemoryStore::new();
        Box::new(move || Box::new(store.clone()))
    })
    .await;
}

#[cfg(feature = "sqlite")]
#[tokio::test(start_paused = true)]
async fn scripts_hold_with_the_sqlite_store() {
    replay_all(|| {
        let directory = tempfile::tempdir().expect("a temporary directory");
        Box::new(move || {
            let path = directory.path().join("store");
            Box::new(synod_client::store::SqliteStore::open(&path).expect("the store opens"))
        })
    })
    .await;
}

async fn replay_all(new_store: fn() -> OpenStore) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sync-scripts");
    let entries = std::fs::read_dir(directory).expect("the directory exists");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let paths: BTreeSet<_> = paths.filter(|path| !path.ends_with("README.md")).collect();
    assert!(!paths.is_empty());
    let mut failures = Vec::new();
    for path in paths {
        let script = std::fs::read_to_string(&path).expect("a text file");
        let mut replay = Replay::new(new_store());
        for (index, line) in script.lines().enumerate() {
            if AssertUnwindSafe(replay.run_line(line)).catch_unwind().await.is_err() {
                failures.push(format!("{}:{}: {line}", path.display(), index + 1));
                break;
            }
        }
    }
    assert!(failures.is_empty(), "these steps failed:\n{}", failures.join("\n"));
}

fn team() -> GroupId {
    GroupId::parse("team").expect("valid")
}

fn conversation() -> ConversationId {
    ConversationId::group(&team())
}

fn conversation_bytes() -> Bytes {
    Bytes::copy_from_slice(conversation().as_bytes())
}

fn number(word: &str) -> u64 {
    word.parse().expect("a number")
}

/// A running client.
struct Device {
    client: Client,
    /// The client's inbox, until the script step `open` hands it to the messenger that feeds
    /// `screen`.
    inbox: Option<Inbox>,
    screen: Option<Screen>,
    dials: mpsc::Receiver<FramedConnection>,
}

impl Device {
    fn start(store: Box<dyn Store>) -> Device {
        let config = Config::new(vec![([127, 0, 0, 1], 7400).into()], Vec::new());
        let credentials = Credentials {
            user: UserId::parse("alice").expect("valid"),
            device: DeviceId(1),
            access_token: "access".into(),
            refresh_token: "refresh".into(),
            expires_at: None,
            installation_id: None,
        };
        let (sender, dials) = mpsc::channel(1);
        let connector = Arc::new(TestConnector(sender));
        let (client, inbox) =
            Client::connect_with_connector_and_store(&config, credentials, connector, store)
                .expect("the client starts");
        Device { client, inbox: Some(inbox), screen: None, dials }
    }

    async fn open(&mut self) {
        let inbox = self.inbox.take().expect("the conversation is not open yet");
        let messenger = Messenger::attach(self.client.clone(), inbox).await.expect("it runs");
        let updates = messenger.timeline(&Peer::group("team"), 50).expect("valid").subscribe();
        self.screen = Some(Screen { messenger, updates, items: Vec::new(), typing: Vec::new() });
    }

    fn screen(&mut self) -> &mut Screen {
        self.screen.as_mut().expect("this step needs `open` first")
    }

    async fn enqueue(&self, text: &str) {
        if let Some(screen) = &self.screen {
            let message = NewMessage { message_id: Some(text.into()), ..NewMessage::text(text) };
            let messages = screen.messenger.messages();
            messages.enqueue(&Peer::group("team"), message).await.expect("the queue has room");
        } else {
            let mut message = OutgoingMessage::text(Recipient::Group(team()), text);
            message.message_id = Some(MessageId::parse(text).expect("valid"));
            drop(self.client.enqueue(message).await.expect("the outbox has room"));
        }
    }

    /// Returns when the client has released its store.
    async fn stop(&mut self) {
        if let Some(screen) = &self.screen {
            screen.messenger.stop().await;
        }
        self.client.stop().await;
        while next_event(&mut self.inbox).await.is_some() {}
    }

    async fn messages(&self) -> Vec<frames::Message> {
        self.client.stored_history(conversation(), None, 100).await.expect("a page").messages
    }

    async fn load_older(&self) {
        let query = HistoryQuery {
            conversation: Recipient::Group(team()),
            after: Seq(0),
            before: self.messages().await.first().map(|message| Seq(message.seq)),
            limit: 50,
            consistency: Consistency::Linearizable,
        };
        let client = self.client.clone();
        tokio::spawn(async move { client.history(query).await });
    }
}

async fn next_event(inbox: &mut Option<Inbox>) -> Option<ClientEvent> {
    inbox.as_mut()?.next().await
}

/// The timeline of the conversation, as an application builds it from diffs.
struct Screen {
    messenger: Messenger,
    updates: Subscription<TimelineItem, TimelineStatus>,
    items: Vec<TimelineItem>,
    typing: Vec<String>,
}

impl Screen {
    /// Applies the pending timeline updates. This is only called when a script inspects the screen,
    /// so updates pile up in between, as they would for a slow listener.
    fn refresh(&mut self) -> &Screen {
        while let Some(Some(update)) = self.updates.next().now_or_never() {
            update.diffs.into_iter().for_each(|diff| diff.apply(&mut self.items));
            self.typing = update.status.typing;
        }
        self
    }
}

fn describe_row(item: &TimelineItem) -> String {
    match &item.content {
        ItemContent::Stored { message } => {
            let deleted = if message.is_deleted { "(deleted)" } else { "" };
            let mut parts = vec![format!("{}:{}{deleted}", message.seq, message.text)];
            parts.extend(message.reactions.iter().map(|reaction| reaction.text.clone()));
            parts.join("+")
        }
        ItemContent::Outgoing { message } if message.failure.is_some() => {
            format!("failed:{}", message.text)
        }
        ItemContent::Outgoing { message } => format!("queued:{}", message.text),
        ItemContent::Partial { text, .. } => format!("partial:{text}"),
        other => format!("{other:?}"),
    }
}

/// A fake node that behaves as the script says.
#[derive(Default)]
struct ScriptedNode {
    is_online: bool,
    /// Whether the next `Welcome` has `reset`.
    reset: bool,
    connection: Option<FramedConnection>,
    /// The unanswered requests on this connection. Sends are keyed by message id.
    sends: BTreeMap<String, frames::Send>,
    history_reads: Vec<frames::ReadHistory>,
    own_ids: BTreeSet<String>,
    last_order: u64,
    delivered: u64,
    read: u64,
    confirmed_change: u64,
    is_in_background: bool,
}

impl ScriptedNode {
    fn set_connection(&mut self, connection: Option<FramedConnection>) {
        self.connection = connection;
        self.sends.clear();
        self.history_reads.clear();
    }

    fn disconnect(&mut self) {
        self.is_online = false;
        self.set_connection(None);
    }

    /// Waits for the client's next frame. Returns `None` if the client closes the connection.
    async fn next_request(&mut self) -> Option<ClientFrame> {
        let Some(connection) = &mut self.connection else { return std::future::pending().await };
        let bytes = connection.reader.next().await.ok()??;
        Some(decode_client_frame(bytes).expect("a frame"))
    }

    async fn write(&mut self, frame: ServerFrame) {
        let connection = self.connection.as_mut().expect("the client is connected");
        // Ignore a send error. It means that the client has just closed the connection, which
        // `next_request` reports.
        let _ = connection.writer.send(&mut VecDeque::from([encode_server_frame(frame)])).await;
    }

    async fn on_request(&mut self, request: ClientFrame) {
        let response = match request {
            ClientFrame::Hello(hello) => {
                self.is_in_background = hello.background;
                ServerFrame::Welcome(frames::Welcome {
                    resume: "token".into(),
                    reset: std::mem::take(&mut self.reset),
                    ..Default::default()
                })
            }
            ClientFrame::SetBackground(mode) => return self.is_in_background = mode.background,
            ClientFrame::Ping(ping) => ServerFrame::Pong(frames::Pong { tag: ping.tag }),
            ClientFrame::Confirm(confirm) => {
                self.delivered = self.delivered.max(confirm.seq);
                if confirm.read {
                    self.read = self.read.max(confirm.seq);
                }
                ServerFrame::Confirmed(frames::Confirmed {
                    tag: confirm.tag,
                    conversation: confirm.conversation,
                    delivered: confirm.seq,
                    read: self.read,
                    problem: None,
                })
            }
            ClientFrame::ConfirmChanges(frames::ConfirmChanges { tag, conversation, change }) => {
                self.confirmed_change = self.confirmed_change.max(change);
                let confirmed =
                    frames::ChangesConfirmed { tag, conversation, change, problem: None };
                ServerFrame::ChangesConfirmed(confirmed)
            }
            ClientFrame::Send(send) => {
                self.sends.insert(send.message_id.clone(), send);
                return;
            }
            ClientFrame::ReadHistory(request) => return self.history_reads.push(request),
            other => panic!("unexpected {other:?}"),
        };
        self.write(response).await;
    }

    fn message(&self, word: &str) -> frames::Message {
        let (seq, text) = word.split_once(':').expect("SEQ:TEXT");
        let is_own = self.own_ids.contains(text);
        frames::Message {
            conversation: conversation_bytes(),
            seq: number(seq),
            sender: if is_own { "alice" } else { "bob" }.into(),
            device: if is_own { 1 } else { 2 },
            group: "team".into(),
            message_id: text.into(),
            at_ms: MESSAGE_TIME,
            body: Some(frames::MessageBody { text: text.into(), ..Default::default() }),
            chain: Bytes::copy_from_slice(text.as_bytes()),
            ..Default::default()
        }
    }

    fn answer_send(&mut self, id: &str, result: sent::Result) -> ServerFrame {
        let send = self.sends.remove(id).expect("the client has sent this message");
        ServerFrame::Sent(frames::Sent {
            tag: send.tag,
            conversation: conversation_bytes(),
            message_id: send.message_id,
            result: Some(result),
        })
    }

    /// Returns the frame for a script step that makes the node send exactly one frame.
    fn frame(&mut self, words: &[&str], at_ms: u64) -> ServerFrame {
        let conversation = conversation_bytes();
        match *words {
            ["deliver", ref messages @ ..] => ServerFrame::Deliver(frames::Deliver {
                messages: messages.iter().map(|word| self.message(word)).collect(),
                catching_up: false,
            }),
            ["caught-up"] => ServerFrame::CaughtUp(frames::CaughtUp {}),
            ["left"] => ServerFrame::Left(frames::Left { conversation }),
            ["typing", state] => ServerFrame::Typing(frames::Typing {
                conversation,
                user: "bob".into(),
                on: state == "on",
            }),
            ["partial", id, text] => ServerFrame::Partial(frames::Partial {
                conversation,
                user: "bob".into(),
                message_id: id.into(),
                text: text.into(),
            }),
            ["cleared", seq] => ServerFrame::EntryChanged(frames::EntryChanged {
                conversation,
                marked_unread: false,
                cleared_up_to: Some(number(seq)),
            }),
            ["change", position, ref kind @ ..] => {
                let change = frames::Change {
                    conversation,
                    number: number(position),
                    by: "bob".into(),
                    at_ms: CHANGE_TIME + number(position),
                    after: 0,
                    kind: Some(frames::ChangeKind { kind: Some(change_kind(kind)) }),
                };
                ServerFrame::Changes(frames::Changes { changes: vec![change] })
            }
            ["status", delivered, read] => ServerFrame::Status(frames::Status {
                conversation,
                delivered: number(delivered),
                read: number(read),
                unreadable: Vec::new(),
            }),
            ["head", seq, change] => {
                let head = frames::ChannelHead {
                    conversation,
                    group: "team".into(),
                    last_seq: number(seq),
                    last_change: number(change),
                    read: 0,
                };
                ServerFrame::ChannelHeads(frames::ChannelHeads { heads: vec![head] })
            }
            ["stored", message] => {
                let frames::Message { seq, message_id, .. } = self.message(message);
                self.last_order += 1;
                let stored =
                    frames::Stored { seq, at_ms, order: self.last_order, ..Default::default() };
                self.answer_send(&message_id, sent::Result::Stored(stored))
            }
            ["refused", id, code] => {
                let problem = frames::Problem { code: code.into(), ..Default::default() };
                self.answer_send(id, sent::Result::Problem(problem))
            }
            _ => panic!("unknown step"),
        }
    }

    async fn answer_history_reads(&mut self, history: &[&str], expired: u64) {
        for request in std::mem::take(&mut self.history_reads) {
            let mut messages: Vec<_> = history.iter().map(|word| self.message(word)).collect();
            let last_seq = messages.last().map_or(expired, |message| message.seq);
            if request.before == 0 {
                messages.retain(|message| message.seq > request.after);
                messages.truncate(request.limit as usize);
            } else {
                messages.retain(|message| message.seq < request.before);
                messages.drain(..messages.len().saturating_sub(request.limit as usize));
            }
            let page = frames::HistoryPage {
                tag: request.tag,
                conversation: conversation_bytes(),
                messages,
                last_seq,
                expired,
                problem: None,
            };
            self.write(ServerFrame::HistoryPage(page)).await;
        }
    }
}

fn change_kind(words: &[&str]) -> Kind {
    match *words {
        ["edit", seq, text] => Kind::Edited(frames::Edited {
            seq: number(seq),
            text: Some(text.into()),
            metadata: None,
        }),
        ["delete", seq] => Kind::Deleted(number(seq)),
        ["react", seq, ref text @ ..] => {
            Kind::Reacted(frames::Reacted { seq: number(seq), reaction: text.concat() })
        }
        _ => panic!("unknown change"),
    }
}

fn describe(message: frames::Message) -> String {
    let state = message.state.unwrap_or_default();
    let text = message.body.unwrap_or_default().text;
    let deleted = if state.deleted { "(deleted)" } else { "" };
    let mut parts = vec![format!("{}:{text}{deleted}", message.seq)];
    parts.extend(state.reactions.into_iter().map(|reaction| reaction.text));
    parts.join("+")
}

/// The state of one script.
struct Replay {
    open_store: OpenStore,
    device: Device,
    node: ScriptedNode,
    events: Vec<String>,
}

impl Replay {
    fn new(open_store: OpenStore) -> Replay {
        let device = Device::start(open_store());
        Replay { open_store, device, node: ScriptedNode::default(), events: Vec::new() }
    }

    async fn run_line(&mut self, line: &str) {
        let words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
        let (options, words): (Vec<_>, Vec<_>) = words.partition(|word| word.contains('='));
        let option =
            |name: &str| options.iter().find_map(|word| word.strip_prefix(name)).map(number);
        match *words {
            [] => return,
            ["expect", subject, ref expected @ ..] => {
                assert_eq!(self.observe(subject).await, expected)
            }
            ["send", text] => {
                self.node.own_ids.insert(text.into());
                self.device.enqueue(text).await;
            }
            ["open"] => self.device.open().await,
            ["retry", id] => {
                self.device.screen().messenger.messages().retry(id).await.expect("it was refused");
            }
            ["discard", id] => {
                self.device.screen().messenger.messages().discard(id).await.expect("it runs");
            }
            ["background", state] => {
                self.device.screen().messenger.set_background(state == "on").await;
            }
            ["read", seq] => {
                let client = self.device.client.clone();
                let seq = Seq(number(seq));
                tokio::spawn(async move { client.confirm(conversation(), seq, true).await });
            }
            ["load-older"] => self.device.load_older().await,
            ["restart"] => {
                self.node.disconnect();
                self.device.stop().await;
                self.device = Device::start((self.open_store)());
            }
            ["wait", seconds] => self.run_for(Duration::from_secs(number(seconds))).await,
            ["connect"] => self.connect(option("reset=").is_some()).await,
            ["disconnect"] => self.node.disconnect(),
            ["history", ref messages @ ..] => {
                self.serve_history(messages, option("expired=").unwrap_or(0)).await;
            }
            _ => {
                let frame = self.node.frame(&words, option("at=").unwrap_or(MESSAGE_TIME));
                self.node.write(frame).await;
            }
        }
        self.run_for(STEP_TIME).await;
    }

    async fn connect(&mut self, reset: bool) {
        self.node.is_online = true;
        self.node.reset = reset;
        for _ in 0..ROUNDS_MAX {
            self.run_for(STEP_TIME).await;
            if self.node.connection.is_some() {
                return;
            }
        }
        panic!("the client does not connect");
    }

    async fn serve_history(&mut self, history: &[&str], expired: u64) {
        // The Rust client reconnects when it finds that a history was rewritten, so let it connect
        // again if it needs to.
        self.connect(false).await;
        assert!(!self.node.history_reads.is_empty(), "the client has not asked for history");
        for _ in 0..ROUNDS_MAX {
            self.node.answer_history_reads(history, expired).await;
            self.connect(false).await;
            if self.node.history_reads.is_empty() {
                return;
            }
        }
        panic!("the client keeps asking for history");
    }

    /// Serves the client and reads its events while virtual time passes.
    async fn run_for(&mut self, duration: Duration) {
        let mut end = tokio::time::Instant::now() + duration;
        loop {
            tokio::select! {
                biased;
                request = self.node.next_request() => match request {
                    Some(request) => self.node.on_request(request).await,
                    None => self.node.set_connection(None),
                },
                Some(connection) = self.device.dials.recv() => {
                    if self.node.is_online && self.node.connection.is_none() {
                        self.node.set_connection(Some(connection));
                        // The client dials after a random delay, possibly just before the time is
                        // up. Extend the time so that it can send its first requests.
                        end = end.max(tokio::time::Instant::now() + STEP_TIME);
                    }
                }
                Some(event) = next_event(&mut self.device.inbox) => match event {
                    ClientEvent::Message(message) => self.events.push(message.seq.to_string()),
                    ClientEvent::Left { .. } => self.events.push("left".into()),
                    _ => {}
                },
                () = tokio::time::sleep_until(end) => return,
            }
        }
    }

    /// Returns the client's actual state for `subject`, as the words that an `expect` step is
    /// compared with.
    async fn observe(&mut self, subject: &str) -> Vec<String> {
        let client = &self.device.client;
        match subject {
            "messages" => self.device.messages().await.into_iter().map(describe).collect(),
            "outbox" => {
                let pending = client.pending_sends().await.expect("the outbox");
                pending.into_iter().map(|message| message.request.body.text).collect()
            }
            "failed" => {
                let refused = client.refused_sends().await.expect("the refusals");
                refused.into_iter().map(|refused| refused.message.request.body.text).collect()
            }
            "status" => {
                let conversations = client.stored_conversations().await.expect("the list");
                let (delivered, read) = conversations[0].status;
                vec![delivered.0.to_string(), read.0.to_string()]
            }
            "screen" => self.device.screen().refresh().items.iter().map(describe_row).collect(),
            "typing" => self.device.screen().refresh().typing.clone(),
            "background" => vec![if self.node.is_in_background { "on" } else { "off" }.into()],
            "events" => std::mem::take(&mut self.events),
            "confirmed" => {
                let positions = [self.node.delivered, self.node.read, self.node.confirmed_change];
                positions.iter().map(u64::to_string).collect()
            }
            _ => panic!("unknown expectation"),
        }
    }
}

//! Somebody talks at a terminal: keys, what comes in, and what the cluster answers, one after the other, and after each a picture of
//! how it is now.

use std::{collections::BTreeMap, time::Duration};

use chat::{ConversationId, Seq, UserId};
use client::{
    AskError, CallError, Client, Consistency, HistoryQuery, Inbox, Incoming, Outgoing, Page,
    SendError, To,
};
use futures::{StreamExt as _, future::LocalBoxFuture, stream::FuturesUnordered};
use proto::frames::Message;
use serde_json::Value;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep_until},
};

use super::{
    find, input,
    keys::{Key, Keys},
    line::Line,
    list,
    screen::{self, Screen},
    thread::{self, Kept},
    view::{self, Place, Scene, Thread},
};
use crate::{
    encryption,
    exit::{Exit, Failure, Outcome},
    paint::{self, Paint},
    signals::Signals,
    talk,
};

/// Messages that are read at once: more than any screen has rows.
const PAGE: u32 = 100;
/// Questions to the cluster at once; what is open is asked for again with the next link.
const ASKED_MAX: usize = 16;
/// Users whose presence is watched: a node refuses more.
const WATCHED_MAX: usize = 500;
/// What happens within this time is shown together.
const SOON: Duration = Duration::from_millis(20);
/// How often is looked while the cluster is about to answer.
const AGAIN: Duration = Duration::from_millis(100);
/// The commands; all else that is written is said.
const HELP: [&str; 8] = [
    "/to NAME         talk with somebody else, or a group",
    "/list            the conversations",
    "/members         who is in this one",
    "/more, PageUp    older messages; PageDown leads back",
    "/encrypt         from then on only the people here can read it, for ever",
    "/safety          a number to compare: alike on both sides, nobody reads along",
    "/quit, Ctrl-D    the end: what waits is kept and sent next time",
    "//…              say something that begins with /",
];

/// To whom has to do with a conversation that is not open.
const NOWHERE: &str = "/to NAME first";

/// What the cluster answered.
enum Answer {
    List(Result<Value, CallError>),
    /// Of the conversation of this name. The messages are in the store.
    Page(String, Result<Page, AskError>),
    Group(Result<Value, CallError>),
}

struct Live<'a> {
    client: &'a Client,
    scene: Scene,
    /// How far everybody else has own messages: delivered, read.
    status: BTreeMap<ConversationId, (Seq, Seq)>,
    /// How far what is open was read.
    read: Seq,
    asked: FuturesUnordered<LocalBoxFuture<'a, Answer>>,
    /// When the store is to be read again.
    look_at: Option<Instant>,
    /// What was typed ahead is not said: it was written to be encrypted, and it is not.
    forgets: bool,
}

/// Talks until somebody has had enough.
pub(super) async fn talk(client: &Client, mut inbox: Inbox, with: Option<&str>) -> Outcome {
    let signals = Signals::listen()?;
    let mut sizes = signal(SignalKind::window_change()).map_err(Failure::internal)?;
    let mut live = Live::begin(client).await?;
    match with {
        Some(name) => live.open(name).await?,
        None => live.list().await,
    }
    let paint = Paint::of_environment(&std::io::stdout());
    let mut screen = Screen::take()?;
    let (mut stdin, mut keys) = (input::listen(), Keys::default());
    loop {
        screen.show(&view::draw(&live.scene, paint::size(), paint))?;
        let look_at = live.look_at;
        tokio::select! {
            bytes = stdin.recv() => {
                // A terminal that is gone says nothing more.
                let Some(bytes) = bytes else { return Ok(Exit::Ok) };
                for key in keys.read(&bytes) {
                    if live.press(key).await {
                        return Ok(Exit::Ok);
                    }
                    if std::mem::take(&mut live.forgets) {
                        while stdin.try_recv().is_ok() {}
                        break;
                    }
                }
            }
            incoming = inbox.next() => match incoming {
                Some(incoming) => live.heard(incoming)?,
                None => return Err(talk::send_failure(&SendError::Stopped)),
            },
            Some(answer) = live.asked.next() => live.answered(answer).await,
            () = sleep_until(look_at.unwrap_or_else(Instant::now)), if look_at.is_some() => {
                live.look().await;
            }
            _ = sizes.recv() => {}
            () = signals.please.cancelled() => return Ok(Exit::Ok),
        }
    }
}

impl<'a> Live<'a> {
    async fn begin(client: &'a Client) -> Result<Live<'a>, Failure> {
        let kept = client.kept_conversations().await.map_err(|error| talk::ask_failure(&error))?;
        let scene = Scene {
            offline: Some("looking for a node".to_owned()),
            place: Place::List(Vec::new()),
            news: BTreeMap::new(),
            notice: Vec::new(),
            line: Line::default(),
            ahead_ms: screen::ahead_of_utc(),
        };
        Ok(Live {
            client,
            scene,
            status: kept.iter().map(|kept| (kept.conversation, kept.status)).collect(),
            read: Seq(0),
            asked: FuturesUnordered::new(),
            look_at: None,
            forgets: false,
        })
    }

    /// Shows the conversations: this device's at once, the cluster's when it answers.
    async fn list(&mut self) {
        // A client that has stopped says why by itself.
        let lines = list::of_device(self.client).await.unwrap_or_default();
        self.scene.place = Place::List(lines);
        self.ask();
    }

    /// Shows a conversation.
    async fn open(&mut self, name: &str) -> Result<(), Failure> {
        let to = find(self.client, name).await?;
        let members = if matches!(to, To::User(_)) { vec![name.to_owned()] } else { Vec::new() };
        self.scene.news.remove(name);
        self.scene.place = Place::Thread(Thread {
            to,
            id: name.to_owned(),
            members,
            seen: BTreeMap::new(),
            entries: Vec::new(),
            pages: Vec::new(),
            is_encrypted: false,
        });
        self.read = Seq(0);
        self.watch().await;
        self.ask();
        self.look().await;
        Ok(())
    }

    /// The same by somebody who is here already.
    async fn go(&mut self, name: &str) {
        if let Err(failure) = self.open(name).await {
            self.scene.notice = vec![failure.message];
        }
    }

    /// Whoever is here is watched, and nobody else.
    async fn watch(&self) {
        let Place::Thread(thread) = &self.scene.place else { return };
        let users = thread.members.iter().filter_map(|member| UserId::parse(member).ok());
        // A client that has stopped says why by itself.
        let _ = self.client.watch(users.take(WATCHED_MAX).collect()).await;
    }

    /// Asks the cluster for what is open: this device may have missed a part, or never had it.
    fn ask(&mut self) {
        let client = self.client;
        let Place::Thread(thread) = &self.scene.place else { return self.ask_for_list() };
        if self.asked.len() >= ASKED_MAX {
            return;
        }
        let query = HistoryQuery {
            of: thread.to.clone(),
            after: Seq(0),
            // Below the highest possible sequence lies everything.
            before: Some(thread.pages.last().copied().unwrap_or(Seq(u64::MAX))),
            limit: PAGE,
            consistency: Consistency::Linearizable,
        };
        let id = thread.id.clone();
        self.asked.push(Box::pin(async move { Answer::Page(id, client.history(query).await) }));
        if let (To::Group(group), true) = (&thread.to, thread.members.is_empty()) {
            let group = group.clone();
            self.asked.push(Box::pin(async move { Answer::Group(client.group(&group).await) }));
        }
    }

    fn ask_for_list(&mut self) {
        let client = self.client;
        if self.asked.len() < ASKED_MAX {
            let asked = async move { Answer::List(client.conversations(list::LISTED_MAX).await) };
            self.asked.push(Box::pin(asked));
        }
    }

    async fn answered(&mut self, answer: Answer) {
        match answer {
            Answer::List(Ok(answer)) => {
                let kept = self.client.kept_conversations().await.unwrap_or_default();
                if let Place::List(lines) = &mut self.scene.place {
                    *lines = list::of_cluster(&answer, &kept);
                }
            }
            Answer::Page(id, Err(AskError::Refused(problem))) if self.is_open(&id) => {
                self.scene.notice = vec![problem.detail];
            }
            Answer::Group(Ok(group)) => self.introduce(&group).await,
            // What had no answer is asked for again with the next link.
            Answer::List(_) | Answer::Page(..) | Answer::Group(_) => {}
        }
        self.soon();
    }

    fn is_open(&self, id: &str) -> bool {
        matches!(&self.scene.place, Place::Thread(thread) if thread.id == id)
    }

    /// Says who is in a group.
    async fn introduce(&mut self, group: &Value) {
        let Place::Thread(thread) = &mut self.scene.place else { return };
        if group["groupId"] == thread.id.as_str() {
            let members = group["members"].as_array().into_iter().flatten();
            let names = members.filter_map(|member| member["userId"].as_str());
            thread.members = names.map(str::to_owned).collect();
            self.watch().await;
        }
    }

    fn heard(&mut self, incoming: Incoming) -> Result<(), Failure> {
        if let Some(failure) = talk::last_word(&incoming) {
            return Err(failure);
        }
        match incoming {
            Incoming::Message(message) => self.arrived(&message),
            Incoming::Status { conversation, delivered, read } => {
                self.status.insert(conversation, (delivered, read));
            }
            Incoming::Presence { user, online, last_seen, allowed } => {
                let name = user.to_string();
                if let Place::Thread(thread) = &mut self.scene.place
                    && allowed
                    && thread.members.contains(&name)
                {
                    thread.seen.insert(name, (online, last_seen));
                }
            }
            Incoming::LinkUp { .. } => {
                self.scene.offline = None;
                self.ask();
                if matches!(self.scene.place, Place::Thread(_)) {
                    // With the list a new device lets itself into all that is encrypted, also where nobody looks.
                    self.ask_for_list();
                }
            }
            Incoming::LinkDown { reason } => self.scene.offline = Some(reason),
            Incoming::Rewritten { .. } | Incoming::Left { .. } => self.ask(),
            // Where it is encrypted only what came in its turn was confirmed.
            Incoming::CaughtUp => self.read = Seq(0),
            Incoming::Change(_)
            | Incoming::NotWatching { .. }
            | Incoming::StoreFailed { .. }
            | Incoming::SessionEnded { .. } => {}
        }
        self.soon();
        Ok(())
    }

    /// What comes elsewhere is counted.
    fn arrived(&mut self, message: &Message) {
        let own = self.client.user();
        let id = list::partner(own, message);
        if self.is_open(id) {
            self.read = Seq(0);
        } else if message.sender != own.as_str() && thread::text(message).is_some() {
            *self.scene.news.entry(id.to_owned()).or_default() += 1;
        }
        if matches!(self.scene.place, Place::List(_)) && self.asked.is_empty() {
            self.ask();
        }
    }

    /// The store is read again in a moment.
    fn soon(&mut self) {
        let at = Instant::now() + SOON;
        self.look_at = Some(self.look_at.map_or(at, |before| before.min(at)));
    }

    /// Reads from the store what is open.
    async fn look(&mut self) {
        self.look_at = None;
        let Place::Thread(thread) = &mut self.scene.place else { return };
        let (client, own) = (self.client, self.client.user());
        let conversation = thread.to.conversation(own);
        let below = thread.pages.last().copied();
        // In the order in which a message passes them: one that is acknowledged in between is seen twice, and not missed.
        let (waiting, refused) = (client.pending().await, client.refusals().await);
        let page = client.kept_history(conversation, below, PAGE as usize).await;
        // A client that has stopped says why by itself.
        let (Ok(page), Ok(mut waiting), Ok(mut refused)) = (page, waiting, refused) else { return };
        waiting.retain(|send| send.conversation == conversation);
        refused.retain(|refusal| refusal.send.conversation == conversation);
        let last = page.messages.last().map_or(Seq(0), |message| Seq(message.seq));
        let is_encrypted = client.is_encrypted(&thread.to).await.unwrap_or_default();
        thread.is_encrypted = is_encrypted == Some(true);
        // The cluster is about to answer, for a message or for whether there are keys.
        if (!waiting.is_empty() || is_encrypted.is_none()) && self.scene.offline.is_none() {
            self.look_at = Some(Instant::now() + AGAIN);
        }
        let is_placed = |id: &str| page.messages.iter().any(|placed| placed.message_id == id);
        waiting.retain(|send| !is_placed(send.request.message_id.as_str()));
        let status = self.status.get(&conversation).copied().unwrap_or_default();
        let (messages, is_past) = (page.messages, below.is_some());
        thread.entries = Kept { messages, waiting, refused, status, is_past }.entries(own);
        if !is_past && last > self.read {
            self.read = last;
            let client = client.clone();
            // Nobody waits for the answer: the next message confirms this one, too.
            tokio::spawn(async move { client.confirm(conversation, last, true).await });
        }
    }

    /// Deals with a key. True: that is the end.
    async fn press(&mut self, key: Key) -> bool {
        match key {
            Key::Interrupt => return true,
            Key::Close if self.scene.line.is_empty() => return true,
            Key::Close => self.scene.line.press(Key::Delete),
            Key::PageUp => self.back().await,
            Key::PageDown => {
                if let Place::Thread(thread) = &mut self.scene.place {
                    thread.pages.pop();
                }
                self.look().await;
            }
            Key::Enter => {
                let text = self.scene.line.take();
                match text.strip_prefix('/') {
                    _ if text.trim().is_empty() => self.scene.notice.clear(),
                    Some(command) if !command.starts_with('/') => return self.obey(command).await,
                    Some(text) => self.say(text).await,
                    None => self.say(&text).await,
                }
            }
            key => self.scene.line.press(key),
        }
        false
    }

    /// To older messages.
    async fn back(&mut self) {
        let oldest = view::oldest(&self.scene, paint::size());
        self.scene.notice.clear();
        match (&mut self.scene.place, oldest) {
            (Place::Thread(thread), Some(oldest)) if oldest > Seq(1) => thread.pages.push(oldest),
            _ => return self.scene.notice.push("there is nothing older".to_owned()),
        }
        self.ask();
        self.look().await;
    }

    /// Does what a command says. True: that is the end.
    async fn obey(&mut self, command: &str) -> bool {
        let (verb, name) = command.split_once(' ').unwrap_or((command, ""));
        if verb == "more" {
            self.back().await;
            return false;
        }
        self.scene.notice.clear();
        match (verb, name.trim()) {
            ("quit", _) => return true,
            ("to", name) if !name.is_empty() => self.go(name).await,
            ("list", _) => self.list().await,
            ("members", _) => self.scene.notice = vec![self.members()],
            ("encrypt", _) => self.scene.notice = vec![self.encrypt().await],
            ("safety", _) => self.scene.notice = vec![self.safety().await],
            ("help", _) => self.scene.notice = HELP.map(str::to_owned).into(),
            _ => self.scene.notice = vec![format!("there is no /{command}: /help")],
        }
        false
    }

    /// Encrypts what is open, and says what that means or why it is not so.
    async fn encrypt(&mut self) -> String {
        let Place::Thread(thread) = &self.scene.place else { return NOWHERE.to_owned() };
        let done = encryption::begin(self.client, &thread.to).await;
        self.forgets = done.is_err();
        self.look().await;
        done.unwrap_or_else(|failure| failure.message)
    }

    async fn safety(&self) -> String {
        let Place::Thread(thread) = &self.scene.place else { return NOWHERE.to_owned() };
        let told = encryption::compare(self.client, &thread.to).await;
        told.unwrap_or_else(|failure| failure.message)
    }

    fn members(&self) -> String {
        let Place::Thread(thread) = &self.scene.place else { return NOWHERE.to_owned() };
        let member = |name: &String| match thread.seen.get(name) {
            Some((true, _)) => format!("{name} (online)"),
            _ => name.clone(),
        };
        match thread.members.is_empty() {
            true => "only a node knows: there was none yet".to_owned(),
            false => thread.members.iter().map(member).collect::<Vec<_>>().join(", "),
        }
    }

    /// Says it where somebody is; in the list it is whom to talk with, by number or name.
    async fn say(&mut self, text: &str) {
        self.scene.notice.clear();
        let thread = match &mut self.scene.place {
            Place::Thread(thread) => thread,
            Place::List(lines) => {
                let number = text.trim().parse::<usize>().ok();
                let line = number.and_then(|number| lines.get(number.checked_sub(1)?));
                let name = line.map_or(text.trim(), |line| line.id.as_str()).to_owned();
                return self.go(&name).await;
            }
        };
        thread.pages.clear();
        // What becomes of it is in the store.
        if let Err(error) = self.client.enqueue(Outgoing::text(thread.to.clone(), text)).await {
            self.scene.notice = vec![format!("not sent: {error}")];
            self.scene.line.before = text.to_owned();
        }
        self.look().await;
    }
}

#[cfg(test)]
mod tests {
    use std::{net::SocketAddr, sync::Arc};

    use chat::DeviceId;
    use client::{
        Config, Connect, Credentials,
        store::{Commit, Memory, Owner, Record, Store as _},
    };
    use futures::future::BoxFuture;
    use proto::frames::MessageBody;
    use transport::{DialError, Link};

    use super::*;

    /// Where no node is.
    struct Nowhere;

    impl Connect for Nowhere {
        fn dial(&self, _: SocketAddr) -> BoxFuture<'static, Result<Link, DialError>> {
            Box::pin(async { Err(DialError::Refused { status: 503 }) })
        }

        fn refresh(&self, _: Credentials) -> BoxFuture<'static, Result<Credentials, CallError>> {
            Box::pin(async { Err(CallError::Unavailable("nowhere".to_owned())) })
        }
    }

    fn user(name: &str) -> UserId {
        UserId::parse(name).expect("legal")
    }

    /// A device of alice's to which bob has said something.
    fn kept() -> Memory {
        let mut memory = Memory::new();
        memory.begin(&Owner { user: user("alice"), device: DeviceId(1) }).expect("new");
        let conversation = ConversationId::direct(&user("alice"), &user("bob"));
        let body = MessageBody { text: "are you there?".to_owned(), ..MessageBody::default() };
        let message = Message {
            conversation: bytes::Bytes::copy_from_slice(conversation.as_bytes()),
            seq: 1,
            sender: "bob".to_owned(),
            receiver: "alice".to_owned(),
            body: Some(body),
            ..Message::default()
        };
        memory.commit(&[Record::Message(Box::new(message))], Commit::Durable).expect("in memory");
        memory
    }

    async fn write(live: &mut Live<'_>, text: &str) -> bool {
        for c in text.chars() {
            live.press(Key::Char(c)).await;
        }
        live.press(Key::Enter).await
    }

    fn seen(live: &Live<'_>) -> String {
        view::draw(&live.scene, (80, 20), Paint(false)).lines.join("\n")
    }

    #[tokio::test]
    async fn without_a_node_the_past_is_there_and_what_is_written_waits() {
        let config = Config::new(vec![([127, 0, 0, 1], 9).into()], Vec::new());
        let credentials = Credentials {
            user: user("alice"),
            device: DeviceId(1),
            access: "good".to_owned(),
            refresh: "none".to_owned(),
            expires_at: None,
        };
        let begun =
            Client::connect_kept_with(&config, credentials, Arc::new(Nowhere), Box::new(kept()));
        let (client, _inbox) = begun.expect("hers");
        let mut live = Live::begin(&client).await.expect("there is a store");
        live.open("bob").await.expect("a legal name");
        assert!(seen(&live).contains("bob: are you there?"), "{}", seen(&live));
        assert!(!write(&mut live, "//yes").await);
        assert!(seen(&live).contains("alice: /yes  … on its way"), "{}", seen(&live));
        write(&mut live, "/list").await;
        assert!(seen(&live).contains("1 waiting"), "{}", seen(&live));
        write(&mut live, "1").await;
        assert!(seen(&live).contains("alice: /yes"), "{}", seen(&live));
        write(&mut live, "/frobnicate").await;
        assert!(seen(&live).contains("there is no /frobnicate"), "{}", seen(&live));
        write(&mut live, "/safety").await;
        assert!(seen(&live).contains("not encrypted"), "{}", seen(&live));
        assert!(!live.forgets);
        write(&mut live, "/encrypt").await;
        assert!(seen(&live).contains("nothing was changed"), "{}", seen(&live));
        assert!(live.forgets, "what was typed ahead would be said in the clear");
        assert!(write(&mut live, "/quit").await);
        client.stop().await;
    }
}

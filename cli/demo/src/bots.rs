//! The demo's bots: ordinary users on real QUIC and WebSocket clients, which log what they send and
//! receive.
//!
//! Each bot keeps several messages in flight instead of waiting for each acknowledgement, so that
//! any reordering shows up.

use std::{sync::Arc, time::Duration};

use chat::{ConversationId, UserId};
use common::exit::{Exit, Failure};
use common::random::{DurationRange, duration_between};
use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;
use rand::seq::IndexedRandom as _;
use rand_chacha::ChaCha8Rng;
use synod_client::{
    Certainty, Client, ClientEvent, Credentials, Inbox, OutgoingMessage, Recipient, SendError,
    SendReceipt,
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    bot_log::BotLog,
    checker::{BotIndex, ChatIndex, HistoryRow, MessageTag, SendOutcome},
    clock::DemoClock,
    dashboard::Dashboard,
    roster::{self, ConversationAddress, Roster},
};

/// Messages in flight per bot.
const IN_FLIGHT_MAX: usize = 3;
/// How long a send is retried. It exceeds the duration of any fault, so a fault alone never fails a
/// send.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a registration or login is retried. The time is long because all users sign in at once,
/// and on a busy machine they wait a long time for their passwords to be hashed.
const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum interval between displayed bot messages, to keep the screen readable.
const DISPLAY_INTERVAL: Duration = Duration::from_millis(400);

/// How fast each bot sends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SendRate {
    /// Shortest and longest pause between two messages of one bot, in milliseconds.
    pub(crate) pause: DurationRange,
}

/// State shared by all bots.
pub(crate) struct SharedBotState {
    pub(crate) roster: Roster,
    pub(crate) dashboard: Arc<Mutex<Dashboard>>,
    pub(crate) clock: DemoClock,
    pub(crate) log: Mutex<BotLog>,
    /// Whether the bots may send.
    enabled: watch::Sender<bool>,
    last_shown: Mutex<Duration>,
    /// The first error that stopped a bot.
    failure: Mutex<Option<Failure>>,
}

impl SharedBotState {
    pub(crate) fn new(
        roster: Roster,
        dashboard: Arc<Mutex<Dashboard>>,
        clock: DemoClock,
    ) -> SharedBotState {
        let members =
            roster.conversations.iter().map(|conversation| conversation.members.clone()).collect();
        let log = BotLog::new(members, roster.users.len());
        SharedBotState {
            roster,
            dashboard,
            clock,
            log: Mutex::new(log),
            enabled: watch::Sender::new(false),
            last_shown: Mutex::new(Duration::ZERO),
            failure: Mutex::new(None),
        }
    }

    /// Resumes or pauses sending. Once a bot has failed, all bots stay paused.
    pub(crate) fn set_enabled(&self, enabled: bool) {
        self.enabled.send_replace(enabled && self.failure().is_none());
    }

    /// Returns whether no send is in flight. The result is meaningful only after the bots have been
    /// paused.
    pub(crate) fn is_drained(&self) -> bool {
        self.log.lock().in_flight() == 0
    }

    /// Returns the first error that stopped a bot, if any.
    pub(crate) fn failure(&self) -> Option<Failure> {
        self.failure.lock().clone()
    }

    fn fail(&self, bot: BotIndex, reason: impl std::fmt::Display) {
        let name = &self.roster.users[bot];
        let failure = Failure::new(Exit::Internal, format!("bot {name} failed: {reason}"));
        self.failure.lock().get_or_insert(failure);
    }

    /// Submits a bot's next message. The log's lock is held from numbering to submission, so that
    /// messages are queued in the order of their numbers.
    fn send(
        &self,
        client: &Client,
        bot: BotIndex,
        chat: ChatIndex,
        rng: &mut ChaCha8Rng,
    ) -> Option<SendFuture> {
        if !*self.enabled.borrow() {
            return None;
        }
        let mut log = self.log.lock();
        if log.is_full() {
            return None;
        }
        let tag = log.record_send(chat, bot);
        let to = self.recipient(chat, bot);
        let sent_at = self.clock.now();
        match client.submit(OutgoingMessage::text(to, roster::tagged_text(rng, tag))) {
            Ok(sending) => {
                drop(log);
                self.dashboard.lock().sent += 1;
                Some(Box::pin(async move { CompletedSend { tag, sent_at, result: sending.await } }))
            }
            Err(SendError::OutboxFull) => {
                log.cancel_send(tag);
                None
            }
            Err(error) => {
                log.cancel_send(tag);
                drop(log);
                self.fail(bot, error);
                None
            }
        }
    }

    fn recipient(&self, chat: ChatIndex, bot: BotIndex) -> Recipient {
        match &self.roster.conversations[chat].address {
            ConversationAddress::Direct(low, high) if *low == self.roster.users[bot] => {
                Recipient::User(high.clone())
            }
            ConversationAddress::Direct(low, _) => Recipient::User(low.clone()),
            ConversationAddress::Group(group) => Recipient::Group(group.clone()),
        }
    }

    fn on_send_result(&self, send: CompletedSend) {
        let CompletedSend { tag, sent_at, result } = send;
        let at = self.clock.now();
        let outcome = match &result {
            Ok(receipt) => SendOutcome::Acked { seq: receipt.seq.0 },
            Err(error) if error.certainty() == Certainty::Definite => SendOutcome::Refused,
            Err(_) => SendOutcome::Unknown,
        };
        self.log.lock().record_outcome(tag, outcome);
        let mut dashboard = self.dashboard.lock();
        match result {
            Ok(_) => dashboard.record_ack(sent_at, at),
            Err(error) => {
                dashboard.stalls.record_send(sent_at, at);
                dashboard.refused += 1;
                let bot = &self.roster.users[tag.bot];
                dashboard
                    .log(at, format_args!("a message from {bot} was not acknowledged: {error}"));
            }
        }
    }

    fn on_message(&self, bot: BotIndex, message: &proto::frames::Message) {
        let text = message.body.as_ref().map_or("", |body| body.text.as_str());
        let Some(chat) = self.roster.find_conversation(&message.conversation) else { return };
        let (tag, line) = self.roster.parse_message(&message.sender, text);
        self.log.lock().record_delivery(bot, chat, HistoryRow { seq: message.seq, tag });
        let conversation = &self.roster.conversations[chat];
        // Every recipient runs this code, but the dashboard should show the message only once. The
        // first member other than the sender displays it.
        let displaying_bot =
            conversation.members.iter().find(|member| Some(**member) != tag.map(|m| m.bot));
        let mut dashboard = self.dashboard.lock();
        dashboard.delivered += 1;
        if displaying_bot != Some(&bot) {
            return;
        }
        let now = self.clock.now();
        let mut last_shown = self.last_shown.lock();
        if tag.is_none() || now >= *last_shown + DISPLAY_INTERVAL {
            *last_shown = now;
            dashboard
                .push_chat_line(conversation.name.clone(), format!("{}: {line}", message.sender));
        }
    }
}

struct CompletedSend {
    tag: MessageTag,
    sent_at: Duration,
    result: Result<SendReceipt, SendError>,
}

type SendFuture = BoxFuture<'static, CompletedSend>;

/// A connected bot that has not been started yet.
pub(crate) struct BotRunner {
    pub(crate) bot: BotIndex,
    pub(crate) client: Client,
    pub(crate) inbox: Inbox,
    pub(crate) rng: ChaCha8Rng,
    pub(crate) rate: SendRate,
}

impl BotRunner {
    /// Spawns the bot's sending and receiving tasks.
    pub(crate) fn spawn(self, shared: Arc<SharedBotState>, tasks: &mut JoinSet<()>) {
        let BotRunner { bot, client, inbox, rng, rate } = self;
        tasks.spawn(receive_loop(shared.clone(), bot, inbox));
        tasks.spawn(send_loop(shared, bot, client, rng, rate));
    }
}

async fn receive_loop(shared: Arc<SharedBotState>, bot: BotIndex, mut inbox: Inbox) {
    while let Some(incoming) = inbox.next().await {
        match incoming {
            ClientEvent::Message(message) => shared.on_message(bot, &message),
            ClientEvent::SessionEnded { reason } => shared.fail(bot, reason),
            ClientEvent::Connected { .. }
            | ClientEvent::Disconnected { .. }
            | ClientEvent::DeliveryStatus { .. }
            | ClientEvent::Change(_)
            | ClientEvent::UnapprovedChange(_)
            | ClientEvent::ChannelHead(_)
            | ClientEvent::Left { .. }
            | ClientEvent::ListChanged { .. }
            | ClientEvent::MessagesSkipped { .. }
            | ClientEvent::NewGroup { .. }
            | ClientEvent::Presence { .. }
            | ClientEvent::Typing { .. }
            | ClientEvent::NewDevices { .. }
            | ClientEvent::SendingPaused { .. }
            | ClientEvent::VerificationChanged { .. }
            | ClientEvent::MessagesRestored { .. }
            | ClientEvent::KeyBackupStopped
            | ClientEvent::Partial(_)
            | ClientEvent::WatchRefused { .. }
            | ClientEvent::HistoryRewritten { .. }
            | ClientEvent::StoreFailed { .. }
            | ClientEvent::CaughtUp => {}
        }
    }
}

async fn send_loop(
    shared: Arc<SharedBotState>,
    bot: BotIndex,
    client: Client,
    mut rng: ChaCha8Rng,
    rate: SendRate,
) {
    let conversations = shared.roster.conversations_of(bot);
    let mut in_flight: FuturesUnordered<SendFuture> = FuturesUnordered::new();
    let mut enabled = shared.enabled.subscribe();
    let mut next_at = Instant::now();
    loop {
        let may_send = *enabled.borrow_and_update() && in_flight.len() < IN_FLIGHT_MAX;
        tokio::select! {
            Some(result) = in_flight.next() => shared.on_send_result(result),
            () = sleep_until(next_at), if may_send => {
                next_at = Instant::now() + duration_between(&mut rng, rate.pause);
                let chat = *conversations.choose(&mut rng).expect("every bot has a conversation");
                in_flight.extend(shared.send(&client, bot, chat, &mut rng));
            }
            changed = enabled.changed() => if changed.is_err() {
                return;
            },
        }
    }
}

/// Registers a user. An existing account counts as success, since an earlier response may have been
/// lost.
pub(crate) async fn register(
    config: &synod_client::Config,
    user: &UserId,
    password: &str,
) -> Result<(), Failure> {
    let config = synod_client::Config { request_timeout: SIGN_IN_TIMEOUT, ..config.clone() };
    loop {
        match Box::pin(synod_client::register(&config, user, password)).await {
            Ok(()) => return Ok(()),
            Err(error) if is_conflict(&error) => return Ok(()),
            Err(error) if error.certainty() == Certainty::Unknown => sleep(RETRY_DELAY).await,
            Err(error) => {
                return Err(Failure::unavailable(format!("cannot register user {user}: {error}")));
            }
        }
    }
}

/// Delay before retrying a request whose outcome is unknown.
const RETRY_DELAY: Duration = Duration::from_millis(100);

fn is_conflict(error: &synod_client::RestError) -> bool {
    matches!(error, synod_client::RestError::Refused { status: 409, .. })
}

/// Creates the roster's groups, each owned by its first member. `guests` are added to the first
/// group.
pub(crate) async fn create_groups(
    roster: &Roster,
    clients: &[Client],
    guests: &[UserId],
) -> Result<(), Failure> {
    let mut guests = guests.to_vec();
    for conversation in &roster.conversations {
        let ConversationAddress::Group(group) = &conversation.address else { continue };
        let owner = &clients[conversation.members[0]];
        let mut members: Vec<UserId> =
            conversation.members.iter().map(|bot| roster.users[*bot].clone()).collect();
        members.append(&mut guests);
        loop {
            match owner.create_group(Some(group), &conversation.name, &members, false).await {
                Ok(created) => {
                    debug_assert_eq!(created.conversation, ConversationId::group(group));
                    break;
                }
                Err(error) if is_conflict(&error) => break,
                Err(error) if error.certainty() == Certainty::Unknown => sleep(RETRY_DELAY).await,
                Err(error) => {
                    return Err(Failure::unavailable(format!(
                        "cannot create group {group}: {error}"
                    )));
                }
            }
        }
    }
    Ok(())
}

/// Logs a user in as a new device.
pub(crate) async fn login(
    config: &synod_client::Config,
    user: &UserId,
    password: &str,
    device: &str,
) -> Result<Credentials, Failure> {
    let config = synod_client::Config { request_timeout: SIGN_IN_TIMEOUT, ..config.clone() };
    Box::pin(synod_client::login(&config, user, password, device))
        .await
        .map_err(|e| Failure::unavailable(format!("user {user} cannot log in: {e}")))
}

/// Resumes a session from an earlier run. Returns its current tokens, or `None` if it has ended or
/// no connection succeeds in time.
pub(crate) async fn resume_session(
    config: &synod_client::Config,
    session: Credentials,
) -> Option<Credentials> {
    // Send no delivery receipts, so that pending messages are still delivered to the next client
    // that uses this device.
    let config = synod_client::Config { auto_confirm: false, ..config.clone() };
    let (client, mut inbox) = Client::connect(config, session).ok()?;
    let connected = async {
        loop {
            match inbox.next().await? {
                ClientEvent::Connected { .. } => return Some(client.credentials()),
                ClientEvent::SessionEnded { .. } => return None,
                _ => {}
            }
        }
    };
    let credentials = timeout(synod_client::DEFAULT_REQUEST_TIMEOUT, connected).await;
    client.stop().await;
    credentials.ok().flatten()
}

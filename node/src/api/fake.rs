//! An in-memory fake cluster for tests that do not need Raft.
//!
//! It runs the `chat` state machines behind the traits that the API depends on. Commands are
//! applied, stored and published synchronously, and cross-shard outbox commands are applied
//! immediately. Tests can inject faults.

mod assets;
mod channels;
mod events;
mod feed;
mod fixtures;
mod meta;
mod moderation;
mod outage;
mod replica;
mod routing;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use chat::{
    Asset, AssetCharge, AssetId, Change, ChangeDedupRecord, ChangeNumber, ChangeWriteSet,
    Conversation, ConversationId, DeviceId, Digest, Fence, Message, MessageId, MessageWithOverlay,
    NameClaim, OutboxOp, Outcome, Overlay, PrefetchedRows, SendDedupRecord, Seq, StorageUsage,
    Timestamp, User, UserCommand, UserId,
};
use cluster_config::{ClusterConfig, Settings};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use store::{BlobStore, MemoryDisk, SingleBlobDir};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use transport::BrowserIdentity;

pub(crate) use meta::bootstrapped;
pub(crate) use outage::Outage;
pub(crate) use routing::InjectedFault;

use super::ApiState;
use super::web_transport::WebTransportInfo;
use crate::assets::objects::ObjectStoreClient;
use crate::assets::{AssetService, LocalBlobs};
use crate::auth::api_keys::ApiKeys;
use crate::auth::authenticator::Authenticator;
use crate::auth::issuers::Issuers;
use crate::auth::passwords::PasswordService;
use crate::auth::rate_limits::RateLimits;
use crate::auth::tokens::{Identity, KeySet, SigningSeed, TokenService};
use crate::delivery::changefeed::Changefeed;
use crate::delivery::fanout::{Fanout, SessionRegistry, TypingEvent};
use crate::delivery::partial::PartialBroadcaster;
use crate::delivery::presence::{Presence, RemotePresence, WatchRegistry};
use crate::delivery::push::VapidKeySource;
use crate::delivery::resume::RecentChanges;
use crate::delivery::typing::TypingNotifier;
use crate::runtime::background::BackgroundRuntime;
use crate::runtime::clock::{Clock as _, ManualClock, SeededEntropy};
use crate::runtime::config::SupportedTargets;
use crate::send::{HookClient, SendPipeline};
use crate::session::SessionContext;
use crate::shard::history::{HistoryReader, Replica};
use crate::shard::peers::PeerClient;
use crate::shard::query::Shards;
use crate::shard::router::{Router, RouterBackend};
use crate::shard::state::{Audience, ShardEvent, ShardListener as _};
use crate::shard::trace::MessageTracer;

#[derive(Default)]
struct FakeState {
    conversations: BTreeMap<ConversationId, Conversation>,
    channels: channels::ChannelRows,
    messages: BTreeMap<(ConversationId, Seq), Message>,
    earlier: BTreeMap<(ConversationId, MessageId, DeviceId), SendDedupRecord>,
    changes: BTreeMap<(ConversationId, ChangeNumber), Change>,
    overlays: BTreeMap<(ConversationId, Seq), Overlay>,
    earlier_changes: BTreeMap<(ConversationId, MessageId, DeviceId), ChangeDedupRecord>,
    users: BTreeMap<UserId, User>,
    by_slot: BTreeMap<u16, BTreeSet<UserId>>,
    assets: BTreeMap<AssetId, Asset>,
    usage_reports: BTreeMap<(UserId, ConversationId), chat::UsageReport>,
    storages: BTreeMap<UserId, StorageUsage>,
    charges: BTreeMap<(UserId, AssetId), AssetCharge>,
    fences: BTreeMap<ConversationId, Fence>,
    group_customs: BTreeMap<ConversationId, chat::CustomData>,
    name_claims: BTreeMap<UserId, Option<NameClaim>>,
    moderation: moderation::ModerationRows,
}

pub(crate) struct FakeCluster {
    state: Mutex<FakeState>,
    /// Faults to inject, one per submitted command.
    pub(crate) faults: Mutex<VecDeque<InjectedFault>>,
    /// Committed commands that this node applies only at the next linearizable read.
    unapplied: Mutex<Vec<Bytes>>,
    /// While set, proposals and linearizable reads fail as unavailable.
    pub(crate) partitioned: AtomicBool,
    /// Time of the last successful linearizable read.
    linearized_at: Mutex<Instant>,
    /// While set, published events are discarded.
    pub(crate) drop_events: AtomicBool,
    /// Number of commands submitted.
    pub(crate) command_count: Mutex<usize>,
    /// Number of times a user's conversation list was read.
    pub(crate) lists_read: AtomicU64,
    /// Number of times the head of a conversation was read.
    pub(crate) heads_read: AtomicU64,
    /// Number of times a whole conversation was read, with its members and cursors.
    pub(crate) conversations_read: AtomicU64,
    /// Number of times one membership was looked up.
    pub(crate) members_read: AtomicU64,
    pub(crate) clock: Arc<ManualClock>,
    /// The replicated cluster settings.
    pub(crate) settings: Mutex<Settings>,
    /// The rows that the event feed reads. It has webhooks, but no events.
    feed_tables: Arc<dyn store::tables::Tables>,
    /// The state of the metadata group, apart from the settings.
    config: Mutex<Option<ClusterConfig>>,
    /// Conversation, remover and member of a pending removal; see
    /// [`FakeCluster::remove_during_read`].
    pending_removal: Mutex<Option<(ConversationId, Identity, UserId)>>,
    fanout: Fanout,
    /// Recent activity, tracked as if a single shard owned all slots.
    pub(crate) recent: RecentChanges,
    applied_index: AtomicU64,
}

/// An `RemotePresence` for a single-node cluster.
pub(crate) struct NoOtherNodes;

impl RemotePresence for NoOtherNodes {
    fn any_online(&self, _user: &UserId, _foreground_only: bool) -> BoxFuture<'static, bool> {
        Box::pin(async { false })
    }

    fn online_by_node(
        &self,
        _users: Arc<[UserId]>,
    ) -> BoxFuture<'static, Vec<(u64, Option<Vec<bool>>)>> {
        Box::pin(async { Vec::new() })
    }

    fn broadcast_partial(
        &self,
        _partial: &crate::delivery::fanout::PartialMessage,
        _recipients: &[UserId],
    ) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn broadcast_typing(
        &self,
        _typing: &TypingEvent,
        _recipients: &[UserId],
    ) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

/// Parses a user id that is known to be valid.
pub(crate) fn user(name: &str) -> UserId {
    UserId::parse(name).expect("tests use valid names")
}

/// Creates a fake cluster and the API state of a node that it publishes events to.
pub(crate) fn fake_node() -> (Arc<FakeCluster>, Arc<ApiState>) {
    let session_registry = SessionRegistry::default();
    let fake = fake_cluster(session_registry.clone());
    let state = api_state(&fake, session_registry);
    (fake, state)
}

/// Creates a fake cluster and the session context of a node that it publishes events to.
pub(crate) fn fake_session_node() -> (Arc<FakeCluster>, Arc<SessionContext>) {
    let session_registry = SessionRegistry::default();
    let fake = fake_cluster(session_registry.clone());
    let context = session_context(&fake, session_registry, fake.clone());
    (fake, Arc::new(context))
}

/// Creates a fake cluster that publishes events to the sessions in `session_registry`.
fn fake_cluster(session_registry: SessionRegistry) -> Arc<FakeCluster> {
    let fake = Arc::new(FakeCluster {
        state: Mutex::default(),
        faults: Mutex::default(),
        unapplied: Mutex::default(),
        partitioned: AtomicBool::new(false),
        linearized_at: Mutex::new(Instant::now()),
        drop_events: AtomicBool::new(false),
        command_count: Mutex::new(0),
        lists_read: AtomicU64::new(0),
        heads_read: AtomicU64::new(0),
        conversations_read: AtomicU64::new(0),
        members_read: AtomicU64::new(0),
        clock: Arc::new(ManualClock::at(1_700_000_000_000)),
        settings: Mutex::new(Settings { open_registration: true, ..Settings::default() }),
        feed_tables: feed::empty_tables(),
        config: Mutex::new(bootstrapped()),
        pending_removal: Mutex::default(),
        fanout: Fanout::new(session_registry),
        recent: RecentChanges::default(),
        applied_index: AtomicU64::new(0),
    });
    fake.recent.on_started(raft::GroupId(1), 0..chat::SLOTS, 0);
    fake
}

/// Creates the session context of a node of `fake` that routes commands through `route`. With a
/// fresh `session_registry` it acts as a second node that receives no events.
pub(crate) fn session_context(
    fake: &Arc<FakeCluster>,
    session_registry: SessionRegistry,
    route: Arc<dyn RouterBackend>,
) -> SessionContext {
    let seed = SigningSeed {
        id: "k1".to_owned(),
        seed: [7; 32],
        active_from: Timestamp(0),
        retired: false,
    };
    let tokens = TokenService::new(Arc::new(Arc::new(KeySet::new(&[seed]))));
    let router = Router::new(route);
    let replica: Arc<dyn Replica> = fake.clone();
    let shards = Shards::for_test(replica, router.clone());
    let clock: Arc<dyn crate::runtime::clock::Clock> = fake.clock.clone();
    let other_nodes: Arc<dyn RemotePresence> = Arc::new(NoOtherNodes);
    let profile_cache = session_registry.profile_cache().clone();
    let authenticator = Authenticator::new(
        tokens,
        Issuers::default(),
        shards.clone(),
        profile_cache,
        clock.clone(),
    );
    let presence = Presence::new(
        session_registry.clone(),
        Arc::clone(&other_nodes),
        shards.clone(),
        Arc::clone(&clock),
    );
    let assets = assets(fake);
    let entropy: Arc<dyn crate::runtime::clock::Entropy> = Arc::new(SeededEntropy::new(42));
    let no_config = tokio::sync::watch::channel(None).1;
    let cluster = Arc::clone(fake);
    let settings = Arc::new(move || cluster.settings.lock().clone());
    let profiles = authenticator.profiles.clone();
    let pipeline = SendPipeline {
        policies: crate::send::Policies::new(settings, shards.clone(), profiles.clone()),
        shards: shards.clone(),
        profiles,
        lists: Arc::clone(&authenticator.lists),
        assets: assets.clone(),
        hook: HookClient::new(no_config, Arc::new(crate::NoPushHttpClient), Arc::clone(&clock)),
        entropy: Arc::clone(&entropy),
    };
    SessionContext {
        pipeline: Arc::new(pipeline),
        history: HistoryReader::new(shards.clone()),
        typing: TypingNotifier::new(session_registry.clone(), shards.clone()),
        node: 1,
        background: BackgroundRuntime::default(),
        assets,
        limits: Arc::new(RateLimits::default()),
        watches: WatchRegistry::default(),
        changefeed: Changefeed::for_test(),
        recent_activity: fake.recent.clone(),
        trace: MessageTracer::default(),
        entropy,
        shards,
        router,
        lists: Arc::clone(&authenticator.lists),
        tokens: authenticator.tokens.clone(),
        authenticator: Arc::new(authenticator),
        session_registry,
        presence,
        other_nodes,
        clock,
    }
}

/// Creates the API state of a node of `fake`. With a fresh `session_registry` it acts as a second
/// node that receives no events.
pub(crate) fn api_state(
    fake: &Arc<FakeCluster>,
    session_registry: SessionRegistry,
) -> Arc<ApiState> {
    let context = session_context(fake, session_registry, fake.clone());
    let cluster = Arc::clone(fake);
    Arc::new(ApiState {
        api_keys: ApiKeys::new(fake.clone()),
        feed: feed::event_feed(fake),
        drain_period: tokio::sync::watch::channel(None).1,
        meta: fake.clone(),
        node: context.node,
        background: context.background,
        router: context.router,
        shards: context.shards,
        history: context.history,
        assets: context.assets,
        pipeline: context.pipeline,
        partials: PartialBroadcaster::new(context.typing, context.other_nodes),
        trace: context.trace,
        authenticator: context.authenticator,
        tokens: context.tokens,
        limits: context.limits,
        session_registry: context.session_registry,
        presence: context.presence,
        clock: context.clock,
        entropy: context.entropy,
        lists: context.lists,
        passwords: PasswordService::cheap(),
        push_kinds: SupportedTargets::default(),
        push_key: VapidKeySource::default(),
        search: None,
        settings: Arc::new(move || cluster.settings.lock().clone()),
        web_transport: WebTransportInfo {
            identity: BrowserIdentity::generate(0).expect("generated"),
            addresses: Arc::new(|| vec!["127.0.0.1:7400".to_owned()]),
        },
    })
}

/// Creates single-node asset storage on an in-memory disk.
fn assets(fake: &Arc<FakeCluster>) -> AssetService {
    assets_with_object_store(fake, None)
}

/// Creates single-node asset storage on an in-memory disk, with an optional object store.
pub(crate) fn assets_with_object_store(
    fake: &Arc<FakeCluster>,
    objects: Option<ObjectStoreClient>,
) -> AssetService {
    let disk = Arc::new(MemoryDisk::default());
    AssetService::new(crate::assets::AssetDeps {
        node: 1,
        local: LocalBlobs::new(BlobStore::new(Arc::new(SingleBlobDir(disk)), None)),
        peers: PeerClient::default(),
        placement: Arc::new(|_| vec![1]),
        is_leader: Arc::new(|_| true),
        is_any_node_leaving: Arc::new(|| false),
        shards: Shards::for_test(fake.clone(), Router::new(fake.clone())),
        clock: Arc::clone(&fake.clock) as Arc<dyn crate::runtime::clock::Clock>,
        entropy: Arc::new(SeededEntropy::new(43)),
        objects,
        settings: crate::runtime::config::AssetsConfig::default(),
        descriptors: Default::default(),
        stop: CancellationToken::new(),
    })
}

impl FakeCluster {
    /// Creates a user with one device.
    pub(crate) fn create_user(&self, name: &str, device: u64) -> Identity {
        let identity = Identity { user: user(name), device: DeviceId(device) };
        self.apply_user(
            &identity.user,
            &UserCommand::Create {
                password_hash: String::new(),
                origin: chat::AccountOrigin::Password,
            },
        );
        self.add_device(&identity);
        identity
    }

    /// Opens a session for a device of an existing user.
    pub(crate) fn add_device(&self, identity: &Identity) {
        let open = UserCommand::OpenSession {
            password_hash: String::new(),
            address: chat::AddressDigest::default(),
            device: identity.device,
            name: String::new(),
            refresh_digest: Digest([0; 32]),
            start_seqs: BTreeMap::new(),
        };
        let outcome = self.apply_user(&identity.user, &open);
        assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
    }

    /// Sends a direct message. `text` is also its message id.
    pub(crate) fn send_direct(&self, from: &Identity, to: &str, text: &str) -> Seq {
        let receiver = user(to);
        let id = ConversationId::direct(&from.user, &receiver);
        self.send_in(id, from, Some(receiver), text)
    }

    /// Sends a message to conversation `id`. `text` is also its message id.
    pub(crate) fn send_in(
        &self,
        id: ConversationId,
        from: &Identity,
        receiver: Option<UserId>,
        text: &str,
    ) -> Seq {
        let body = chat::Body { text: text.to_owned(), ..Default::default() };
        self.send_body(id, from, receiver, (text, body))
    }

    /// Sends a handshake that changes the keys of a conversation whose current epoch is `epoch`.
    pub(crate) fn rekey(
        &self,
        id: ConversationId,
        from: &Identity,
        receiver: Option<UserId>,
        epoch: u64,
    ) -> Seq {
        let change =
            self.state.lock().conversations.get(&id).map(|current| current.head.last_change);
        let handshake = chat::Handshake {
            group_info: vec![7; 4],
            change: change.unwrap_or_default(),
            ..Default::default()
        };
        let content = chat::MlsContent::Handshake(handshake);
        let sealed = Some(Arc::new(chat::EncryptedPayload {
            epoch: chat::Epoch(epoch),
            content,
            silent: false,
        }));
        let body = chat::Body { encrypted: sealed, ..Default::default() };
        self.send_body(id, from, receiver, (&format!("keys{epoch}"), body))
    }

    pub(crate) fn send_body(
        &self,
        id: ConversationId,
        from: &Identity,
        receiver: Option<UserId>,
        (name, body): (&str, chat::Body),
    ) -> Seq {
        let message_id = MessageId::parse(name).expect("tests use short texts");
        let (sender, device) = (from.user.clone(), from.device);
        let (order, fence) = (None, Fence::default());
        let message = chat::SendMessage {
            sender,
            device,
            receiver,
            order,
            predecessor: None,
            message_id,
            body,
            fence,
        };
        match self.apply(id, &chat::Command::Send(message)) {
            Outcome::Accepted(position) => position.seq,
            other => panic!("{other:?}"),
        }
    }

    /// Applies a command to a conversation, publishes its events and applies the resulting outbox
    /// commands.
    pub(crate) fn apply(&self, id: ConversationId, command: &chat::Command) -> Outcome {
        let mut state = self.state.lock();
        let mut prefetched = state.prefetch(id, command);
        state.moderation.prefetch(id, command, &mut prefetched);
        let mut current = state.conversations.remove(&id);
        if let Some(conversation) = &current {
            state.channels.prefetch((id, conversation), command, &mut prefetched);
        }
        let applied = chat::apply(&mut current, id, self.clock.now(), command.clone(), &prefetched);
        state.moderation.store(id, &applied.writes);
        state.channels.store(id, &applied.writes);
        let mut events = Vec::new();
        if let Some(conversation) = current {
            let audience = Arc::new(Audience {
                kind: conversation.head.kind.clone(),
                members: conversation.members.clone(),
                is_channel: conversation.head.is_channel(),
            });
            events.extend(
                applied
                    .event
                    .into_iter()
                    .flat_map(|event| events::to_shard_events(id, event, &audience)),
            );
            state.conversations.insert(id, conversation);
        }
        state.group_customs.extend(applied.writes.group_custom.map(|custom| (id, custom)));
        if let Some(message) = applied.writes.message {
            state.store_message(&message);
        }
        if let Some(recorded) = applied.writes.change {
            state.store_change(id, command, &recorded);
        }
        if let Some(expired) = applied.writes.expired {
            state.expire(id, &expired);
        }
        drop(state);
        self.publish(events);
        self.record_activity(id);
        for outbox_entry in applied.outbox {
            let user = outbox_entry.user().clone();
            let command = match outbox_entry {
                OutboxOp::ReportUsage { conversation, report, .. } => {
                    self.report_usage((user, conversation), report);
                    continue;
                }
                OutboxOp::Link { conversation, to, .. } => {
                    UserCommand::Link { conversation, to, joined: ChangeNumber(0) }
                }
                OutboxOp::ListBlock { other, entry, .. } => UserCommand::ListBlock { other, entry },
                OutboxOp::Unlink { conversation, .. } => {
                    UserCommand::Unlink { conversation, left: ChangeNumber(0) }
                }
            };
            self.apply_user(&user, &command);
        }
        applied.outcome
    }

    /// Applies a command to a user and publishes its event.
    pub(crate) fn apply_user(&self, id: &UserId, command: &UserCommand) -> Outcome {
        let mut state = self.state.lock();
        let group = chat::GroupId::parse(id.as_str()).expect("one alphabet");
        let taken = state.conversations.contains_key(&ConversationId::group(&group));
        let mut current = state.users.remove(id);
        let applied = chat::apply_user(&mut current, self.clock.now(), command, taken);
        if let Some(user) = current {
            state.users.insert(id.clone(), user);
            state.by_slot.entry(id.slot()).or_default().insert(id.clone());
        }
        drop(state);
        let linked = applied.writes.link;
        let event = applied.event.map(|event| ShardEvent::User { user: id.clone(), event });
        self.publish(event.into_iter().collect());
        linked.into_iter().for_each(|conversation| self.record_activity(conversation));
        applied.outcome
    }

    /// Simulates installing a snapshot in place of log entries that this node missed.
    pub(crate) fn install_snapshot(&self) {
        self.fanout.on_state_replaced(0..chat::SLOTS);
        self.recent.on_started(
            raft::GroupId(1),
            0..chat::SLOTS,
            self.applied_index.load(Ordering::Relaxed),
        );
    }

    /// Records activity in conversation `id` at the next log index.
    fn record_activity(&self, id: ConversationId) {
        let index = self.applied_index.fetch_add(1, Ordering::Relaxed) + 1;
        self.recent.on_applied(raft::GroupId(1), index, &[id].into());
    }

    fn publish(&self, events: Vec<ShardEvent>) {
        if !self.drop_events.load(Ordering::Relaxed) {
            self.recent.on_events(&events);
            self.fanout.on_events(&events);
        }
    }

    fn apply_encoded(&self, command: &Bytes) -> Outcome {
        match proto::decode_command(command).expect("the node encodes valid commands") {
            proto::Command::Conversation { id, command } => self.apply(id, &command),
            proto::Command::User { user, command } => self.apply_user(&user, &command),
            proto::Command::Asset { id, command } => self.apply_asset(id, &command),
            proto::Command::Storage { user, asset, command } => {
                self.apply_storage((user, asset), &command)
            }
            // The fake stores no key backups, so each command finds none.
            proto::Command::KeyBackup { user, command } => chat::apply_key_backup(
                self.state.lock().users.get_mut(&user),
                &mut chat::KeyBackupState::default(),
                &mut StorageUsage::default(),
                self.clock.now(),
                &command,
                chat::BackupSize::default(),
            ),
            proto::Command::Report(command) => {
                self.state.lock().moderation.apply_report(self.clock.now(), command)
            }
            proto::Command::ReportUsage { user, conversation, report } => {
                self.report_usage((user, conversation), report)
            }
            proto::Command::RaiseFence { conversation, to } => self.raise_fence(conversation, to),
            proto::Command::ClaimName { name, unused } => {
                let mut state = self.state.lock();
                let claim = state.name_claims.entry(name.to_lowercase()).or_default();
                chat::claim_name(claim, self.clock.now(), &name, unused.as_ref())
            }
            proto::Command::Webhook { id, command } => self.apply_webhook(id, command),
            proto::Command::OutboxDone(_)
            | proto::Command::TrimFeed { .. }
            | proto::Command::Split { .. } => {
                panic!("sessions never propose this command")
            }
        }
    }
}

impl FakeState {
    fn prefetch(&self, id: ConversationId, command: &chat::Command) -> PrefetchedRows {
        match command {
            chat::Command::Send(send) => {
                let key = (id, send.message_id.clone(), send.device);
                let fence = self.fences.get(&id).copied().unwrap_or_default();
                PrefetchedRows {
                    prior_send: self.earlier.get(&key).copied(),
                    fence,
                    ..PrefetchedRows::default()
                }
            }
            chat::Command::CreateGroup { group, .. } => {
                let name_taken = self.users.contains_key(&user(group.as_str()));
                PrefetchedRows { name_taken, ..PrefetchedRows::default() }
            }
            chat::Command::Change(change) => {
                let key = (id, change.change_id.clone(), change.device);
                let overlay = self.overlays.get(&(id, change.seq)).cloned().unwrap_or_default();
                let message = self.messages.get(&(id, change.seq)).cloned().map(Arc::new);
                PrefetchedRows {
                    prior_change: self.earlier_changes.get(&key).copied(),
                    target: message.map(|message| MessageWithOverlay { message, overlay }),
                    ..PrefetchedRows::default()
                }
            }
            chat::Command::Expire { up_to, .. } => {
                let from =
                    self.conversations.get(&id).map_or(Seq(0), |current| current.head.expired);
                let due = (from.0 + 1..=up_to.0).filter_map(|seq| {
                    let message = Arc::new(self.messages.get(&(id, Seq(seq)))?.clone());
                    let overlay = self.overlays.get(&(id, Seq(seq))).cloned().unwrap_or_default();
                    Some(MessageWithOverlay { message, overlay })
                });
                PrefetchedRows { expiring: due.collect(), ..PrefetchedRows::default() }
            }
            _ => PrefetchedRows::default(),
        }
    }

    fn expire(&mut self, id: ConversationId, expired: &chat::ExpiryWriteSet) {
        for message in &expired.messages {
            self.messages.insert((id, message.seq), Message::clone(message));
        }
        for seq in &expired.removed_overlays {
            self.overlays.remove(&(id, *seq));
        }
        for number in &expired.erased_edits {
            self.changes.get_mut(&(id, *number)).expect("the change is stored").kind.erase();
        }
    }

    fn store_change(
        &mut self,
        id: ConversationId,
        command: &chat::Command,
        recorded: &ChangeWriteSet,
    ) {
        let change = Change::clone(&recorded.change);
        if let (chat::Command::Change(request), Some(earlier)) = (command, recorded.dedup) {
            self.earlier_changes.insert((id, request.change_id.clone(), request.device), earlier);
            self.overlays
                .extend(recorded.overlay.clone().map(|overlay| ((id, request.seq), overlay)));
            let erased = recorded.erased_message.as_deref().cloned();
            self.messages.extend(erased.map(|message| ((id, request.seq), message)));
        }
        for number in &recorded.erased_edits {
            self.changes.get_mut(&(id, *number)).expect("the change is stored").kind.erase();
        }
        self.changes.insert((id, change.number), change);
    }

    fn store_message(&mut self, message: &Message) {
        let id = message.conversation;
        let digest = Some(message.body.digest());
        let (seq, at, order) = (message.seq, message.at, message.order);
        let key = (id, message.message_id.clone(), message.device);
        self.earlier.insert(key, SendDedupRecord { seq, at, order, digest });
        self.messages.insert((id, seq), message.clone());
    }
}

/// Returns the initial time of the fake clock.
pub(crate) fn start_time() -> Timestamp {
    Timestamp(1_700_000_000_000)
}

//! Tests of the shard's invariants on in-memory tables.
//!
//! Random commands are generated from a seed, over small sets of names and numbers, so that
//! duplicates, gaps, collisions and refusals are frequent.

mod apply_costs;
mod batch_visibility;
mod costs;
mod crashes;
mod dormancy;
mod erasure;
mod grant_epochs;
mod key_backup;
mod migration;
mod moderation;
mod outbox_delivery;
mod reads;
mod replay;
mod sizes;
mod snapshots;
mod splits;
mod stored_bytes;
mod worker_events;

use std::sync::Arc;

use bytes::Bytes;
use chat::{
    Body, ChangeMessage, ChangeNumber, ConversationId, DeviceId, GrantEpoch, ListTarget, MessageId,
    MessageOp, Outcome, PushCommand, PushId, PushTarget, SendMessage, Seq, Timestamp, UserCommand,
    UserId,
};
use parking_lot::Mutex;
use proto::{Command, CommandResponse};
use raft::{CommittedEntry, CommittedPayload, FatalError, GroupId, Position, StateMachine};
use runtime::clock::{Entropy, SeededEntropy};
use store::tables::{Direction, KeyRange, MemoryTables, Row, Tables};

use super::{Outbox, ShardEvent, ShardListener, ShardReader, ShardStateMachine};
use crate::read::history::MessageRange;
use crate::routing::router::{OutcomeFuture, RouteError, Router, RouterBackend, SlotOwners};
use crate::testing::commands::{
    add_member, committed, create_group, direct, entry, message, register, remove_member,
    send_direct, team, user,
};
use crate::testing::{GROUP, StoppedRoute};

const NAMES: [&str; 5] = ["alice", "bob", "carol", "dave", "team"];

/// A state machine that owns all slots, with its tables, outbox and recorded events.
struct TestShard {
    tables: Arc<dyn Tables>,
    machine: ShardStateMachine,
    listener: Arc<RecordingListener>,
    outbox: Outbox,
}

/// Records the published events as text, and the conversations reported as touched.
#[derive(Default)]
struct RecordingListener(Mutex<Vec<String>>, Mutex<std::collections::BTreeSet<ConversationId>>);

impl ShardListener for RecordingListener {
    fn on_events(&self, events: &[ShardEvent]) {
        self.0.lock().extend(events.iter().map(|event| format!("{event:?}")));
    }

    fn on_private_changes(
        &self,
        _group: GroupId,
        _index: u64,
        changes: &std::collections::BTreeSet<(ConversationId, chat::UserHash)>,
    ) {
        self.1.lock().extend(changes.iter().map(|(id, _)| *id));
    }

    fn on_applied(
        &self,
        _group: GroupId,
        _index: u64,
        conversations: &std::collections::BTreeSet<ConversationId>,
    ) {
        self.1.lock().extend(conversations);
    }

    fn on_state_replaced(&self, slots: std::ops::Range<u16>) {
        self.0.lock().push(format!("replaced {slots:?}"));
    }
}

impl TestShard {
    fn new() -> Self {
        Self::open(Arc::new(MemoryTables::new()))
    }

    fn open(tables: Arc<dyn Tables>) -> Self {
        Self::try_open(tables, Arc::new(StoppedRoute)).expect("the tables open")
    }

    fn try_open(
        tables: Arc<dyn Tables>,
        route: Arc<dyn RouterBackend>,
    ) -> Result<Self, FatalError> {
        let listener = Arc::new(RecordingListener::default());
        let outbox = Outbox::new(GROUP, Arc::clone(&tables), Router::new(route));
        let shard_listener = Arc::clone(&listener) as Arc<dyn ShardListener>;
        let handle = outbox.handle();
        let slots = 0..chat::SLOTS;
        let owners = SlotOwners::default();
        let machine = ShardStateMachine::open(
            GROUP,
            slots,
            Arc::clone(&tables),
            shard_listener,
            handle,
            owners,
        )?;
        Ok(Self { tables, machine, listener, outbox })
    }

    /// Like `run`, but returns the raw responses, which may be `Moved`.
    fn run_raw(&mut self, commands: &[Command]) -> Vec<CommandResponse> {
        let entry = committed(self.next_index(), entry(1000, commands));
        let responses = self.machine.apply(vec![entry]).expect("storage does not fail");
        let decode =
            |bytes: &Bytes| proto::decode_command_response(bytes).expect("the encoding is valid");
        responses[0].iter().map(decode).collect()
    }

    /// Closes the state machine and reopens it on the same tables.
    fn reopen(self) -> Self {
        Self::open(self.tables)
    }

    fn next_index(&self) -> u64 {
        let applied = self.machine.applied_state().expect("the applied state is available");
        applied.position.map_or(0, |at| at.index + 1)
    }

    /// Applies entries as one batch.
    fn apply(&mut self, entries: &[Bytes]) -> Result<Vec<Vec<Outcome>>, FatalError> {
        let first = self.next_index();
        let entries = (first..).zip(entries).map(|(index, entry)| committed(index, entry.clone()));
        let responses = self.machine.apply(entries.collect())?;
        let decode = |bytes: &Bytes| proto::decode_outcome(bytes).expect("the encoding is valid");
        Ok(responses.iter().map(|responses| responses.iter().map(decode).collect()).collect())
    }

    /// Applies commands as one entry of one batch.
    fn run(&mut self, commands: &[Command]) -> Vec<Outcome> {
        let outcomes = self.apply(&[entry(1000, commands)]).expect("storage does not fail");
        outcomes.into_iter().flatten().collect()
    }

    fn rows(&self) -> Vec<Row> {
        all_rows(&*self.tables)
    }

    fn reader(&self) -> ShardReader {
        ShardReader::new(Arc::clone(&self.tables))
    }
}

fn all_rows(tables: &dyn Tables) -> Vec<Row> {
    let everything = KeyRange::new(vec![0], vec![0xFF; 64]);
    tables
        .scan(everything, Direction::Ascending, usize::MAX)
        .expect("in-memory tables are readable")
}

/// Like [`create_group`], for a channel with the id of [`team`] that alice owns.
fn create_channel(members: &[&str]) -> Command {
    create_channel_with(chat::Posting::Admins, members)
}

fn create_channel_with(posting: chat::Posting, members: &[&str]) -> Command {
    let mut create = create_group("team", "alice", members);
    if let Command::Conversation { command: chat::Command::CreateGroup { channel, .. }, .. } =
        &mut create
    {
        *channel = Some(posting);
    }
    create
}

/// Generates random commands from a seed.
struct CommandGenerator(SeededEntropy);

impl CommandGenerator {
    fn new(seed: u64) -> Self {
        Self(SeededEntropy::new(seed))
    }

    fn below(&self, limit: u64) -> u64 {
        self.0.next_u64() % limit
    }

    fn name(&self) -> &'static str {
        NAMES[self.below(NAMES.len() as u64) as usize]
    }

    fn entries(&self, count: usize) -> Vec<Bytes> {
        (0..count)
            .map(|_| {
                let commands: Vec<_> = (0..self.below(5)).map(|_| self.command()).collect();
                entry(1000 + self.below(4) * 900 + self.below(50), &commands)
            })
            .collect()
    }

    fn command(&self) -> Command {
        match self.below(24) {
            0..8 => self.send(),
            8 => self.change(),
            9..12 => self.confirm(),
            12 => create_group("team", self.name(), &[self.name(), self.name()]),
            13 if self.below(2) == 0 => self.rename(),
            13 => add_member(self.name(), self.name()),
            14 => remove_member(self.name(), self.name()),
            15 if self.below(2) == 0 => Command::TrimFeed { before: Timestamp(self.below(5000)) },
            15 => Command::OutboxDone(self.below(12)),
            16 => register(self.name()),
            17..20 => self.expire(),
            _ => Command::User { user: user(self.name()), command: self.user_command() },
        }
    }

    fn send(&self) -> Command {
        let from = self.name();
        let id = format!("m{}", self.below(12));
        let device = self.device(from);
        let order = (self.below(2) == 0).then(|| 1 + self.below(8));
        if self.below(2) == 0 {
            return send_direct(from, self.name(), device, &id, order);
        }
        let mut send = message(from, device, &id, order);
        if self.below(8) == 0 {
            send.body.text.push('!');
        }
        Command::Conversation { id: team(), command: chat::Command::Send(send) }
    }

    fn change(&self) -> Command {
        let by = self.name();
        let id = if self.below(2) == 0 { team() } else { direct(by, self.name()) };
        let change = ChangeMessage {
            by: user(by),
            device: DeviceId(self.device(by)),
            change_id: MessageId::parse(&format!("c{}", self.below(9))).expect("valid"),
            seq: Seq(self.below(6)),
            op: match self.below(5) {
                0 => MessageOp::Delete,
                1 | 2 => MessageOp::edit(format!("edit {}", self.below(3))),
                _ => MessageOp::React(["", "+1"][self.below(2) as usize].to_owned()),
            },
        };
        Command::Conversation { id, command: chat::Command::Change(change) }
    }

    /// Generates a retention change (one second or unlimited) or an expiry.
    fn expire(&self) -> Command {
        let by = self.name();
        let id = if self.below(2) == 0 { team() } else { direct(by, self.name()) };
        let retention = (self.below(4) > 0).then_some(chat::Retention(1));
        let command = match self.below(3) {
            0 => chat::Command::SetRetention { by: user(by), retention },
            _ => chat::Command::Expire {
                up_to: Seq(1 + self.below(4)),
                cluster_retention: retention,
            },
        };
        Command::Conversation { id, command }
    }

    fn rename(&self) -> Command {
        let by = user(self.name());
        let name = format!("name {}", self.below(3));
        Command::Conversation {
            id: team(),
            command: chat::Command::UpdateGroup {
                by,
                name: Some(name),
                custom: None,
                settings: Default::default(),
            },
        }
    }

    fn confirm(&self) -> Command {
        let by = self.name();
        let id = if self.below(2) == 0 { team() } else { direct(by, self.name()) };
        let command = chat::Command::Confirm {
            user: user(by),
            device: DeviceId(self.device(by)),
            seq: Seq(self.below(15)),
            read: self.below(2) == 0,
            hidden: self.below(4) == 0,
            unreadable: Default::default(),
        };
        Command::Conversation { id, command }
    }

    fn user_command(&self) -> UserCommand {
        let device = DeviceId(1 + self.below(12));
        let conversation = direct(self.name(), self.name());
        let digest = |text: u64| Body { text: text.to_string(), ..Body::default() }.digest();
        match self.below(11) {
            6..=9 => {
                UserCommand::Push { push: PushId(1 + self.below(3)), command: self.push_command() }
            }
            10 => UserCommand::Configure { hide_read: self.below(2) == 0 },
            0 => UserCommand::OpenSession {
                password_hash: "hash".to_owned(),
                address: chat::AddressDigest(device.0),
                device,
                name: "laptop".to_owned(),
                refresh_digest: digest(self.below(3)),
                start_seqs: [(conversation, Seq(3))].into(),
                list_start: None,
            },
            1 => UserCommand::RefreshSession {
                device,
                old: digest(self.below(3)),
                new: digest(self.below(3)),
            },
            2 => UserCommand::EndSession { device },
            3 => {
                let to = ListTarget::Peer(user(self.name()));
                UserCommand::AddToList {
                    conversation,
                    to,
                    joined: ChangeNumber(device.0 % 3),
                    is_unsolicited: false,
                    adder: None,
                }
            }
            4 => UserCommand::RemoveFromList { conversation, left: ChangeNumber(device.0 % 3) },
            _ => UserCommand::MarkSeen { at: Timestamp(self.below(9)), device: None },
        }
    }

    fn push_command(&self) -> PushCommand {
        let one = self.below(6);
        let other = self.below(6);
        match self.below(10) {
            0 => PushCommand::Add {
                device: DeviceId(1 + other),
                target: PushTarget::Apns { token: format!("t{other}") },
            },
            1 if one == 0 => PushCommand::Remove,
            2..=4 => {
                let items = (0..other).map(|n| (direct(self.name(), self.name()), Seq(n)));
                PushCommand::Notify { after: one, items: items.collect() }
            }
            5 => PushCommand::MarkPushed { after: one, up_to: other, display: None },
            6 => PushCommand::GiveUp { number: one, attempts: 3, reason: "tired".to_owned() },
            7 => PushCommand::Replay { from: one },
            8 => PushCommand::DiscardDeadLetter { number: one },
            _ => PushCommand::RetryDeadLetter { number: one },
        }
    }

    /// Picks one of the user's two devices; no two users share a device.
    fn device(&self, name: &str) -> u64 {
        let number = NAMES.iter().position(|known| *known == name).expect("a name from NAMES");
        2 * number as u64 + 1 + self.below(2)
    }
}

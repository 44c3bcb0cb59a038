//! Fixtures for tests that do not need Raft.
//!
//! [`FakeCluster`] runs the real [`ShardStateMachine`] on in-memory tables, and replaces only the
//! log: a command and the outbox items that it causes are applied and published synchronously.
//! Tests can inject faults.

pub mod commands;
mod counting_tables;
mod fixtures;
mod meta;
mod outage;
mod routing;

use std::collections::{BTreeSet, VecDeque};
use std::ops::{Deref, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use chat::{ConversationId, Outcome, SLOTS, Timestamp, UserCommand, UserId};
use cluster_config::{ClusterConfig, FeatureLevel, Settings};
use parking_lot::Mutex;
use proto::{keys, row};
use raft::{FatalError, GroupId, StateMachine as _};
use runtime::clock::{Clock as _, ManualClock};
use store::tables::{Direction, KeyRange, Tables};
use tokio::time::Instant;

pub use commands::user;
pub(crate) use counting_tables::CountingTables;
pub use meta::bootstrapped;
pub use outage::Outage;
pub use routing::InjectedFault;
pub(crate) use routing::StoppedRoute;

use super::state::{EventBatch, Outbox, ShardListener, ShardReader, ShardStateMachine};
use crate::meta::cluster_view::ClusterView;
use crate::read::query::{LocalShard, Shards};
use crate::routing::router::{Router, SlotOwners};

/// The group of a test's first shard.
pub const GROUP: GroupId = GroupId(1);

/// A fake cluster with one shard. It dereferences to a reader of that shard. Reads through that
/// reader are not counted by `tables`.
pub struct FakeCluster {
    machine: Mutex<ShardStateMachine>,
    outbox: Outbox,
    listeners: Arc<Listeners>,
    reader: ShardReader,
    /// The tables that the code under test reads. The state machine bypasses their counters.
    pub tables: Arc<CountingTables>,
    /// Faults to inject, one per submitted command.
    pub faults: Mutex<VecDeque<InjectedFault>>,
    /// Committed commands that this node applies only at the next linearizable read.
    unapplied: Mutex<Vec<Bytes>>,
    /// While set, proposals and linearizable reads fail as unavailable.
    pub partitioned: AtomicBool,
    /// Time of the last successful linearizable read.
    barrier_at: Mutex<Instant>,
    /// While set, published events are discarded.
    pub drop_events: Arc<AtomicBool>,
    /// Number of commands submitted.
    pub command_count: Mutex<usize>,
    /// The clock that timestamps the log entries. Only the test advances it.
    pub clock: Arc<ManualClock>,
    /// The replicated cluster settings.
    pub settings: Mutex<Settings>,
    /// The state of the metadata group, apart from the settings.
    config: Mutex<Option<ClusterConfig>>,
}

impl FakeCluster {
    /// Creates a cluster without users.
    pub fn new() -> Arc<Self> {
        let tables = Arc::<CountingTables>::default();
        let listeners = Arc::<Listeners>::default();
        let rows: Arc<dyn Tables> = Arc::new(tables.inner.clone());
        let outbox = idle_outbox(GROUP, &rows);
        let owners = SlotOwners::default();
        let listener = Arc::clone(&listeners);
        let handle = outbox.handle();
        let machine =
            ShardStateMachine::open(GROUP, 0..SLOTS, Arc::clone(&rows), listener, handle, owners);
        let mut machine = machine.expect("the tables are empty");
        machine.apply(vec![commands::committed(0, commands::entry(0, &[]))]).expect("in memory");
        Arc::new(Self {
            machine: Mutex::new(machine),
            outbox,
            drop_events: Arc::clone(&listeners.drop_events),
            listeners,
            reader: ShardReader::new(rows),
            tables,
            faults: Mutex::default(),
            unapplied: Mutex::default(),
            partitioned: AtomicBool::new(false),
            barrier_at: Mutex::new(Instant::now()),
            command_count: Mutex::new(0),
            clock: Arc::new(ManualClock::at(start_time().0)),
            settings: Mutex::new(Settings { open_registration: true, ..Settings::default() }),
            config: Mutex::new(bootstrapped()),
        })
    }

    /// Returns the shards as a node that holds all slots sees them.
    pub fn shards(self: &Arc<Self>) -> Shards {
        Shards::for_test(self.tables.clone(), Router::new(self.clone()))
    }

    /// Returns the cluster as its only node sees it.
    pub fn cluster_view(self: &Arc<Self>) -> ClusterView {
        let cluster = Arc::clone(self);
        ClusterView::for_test().with_settings(move || cluster.settings.lock().clone())
    }

    /// Returns read access to `slots`, as if they were the shard of `group`.
    pub fn new_local_shard(&self, group: u32, slots: Range<u16>) -> LocalShard {
        LocalShard::for_test(GroupId(group), slots, self.tables.clone())
    }

    /// Publishes the events and the progress of all later commands to `listener`.
    pub fn add_listener(&self, listener: impl ShardListener + 'static) {
        listener.on_started(GROUP, 0..SLOTS, self.last_index());
        self.listeners.all.lock().push(Box::new(listener));
    }

    /// Applies a command to a conversation.
    pub fn apply(&self, id: ConversationId, command: &chat::Command) -> Outcome {
        self.apply_encoded(&proto::encode_conversation_command(id, command))
    }

    /// Applies a command to a user.
    pub fn apply_user(&self, id: &UserId, command: &UserCommand) -> Outcome {
        self.apply_encoded(&proto::encode_user_command(id, command))
    }

    /// Simulates installing a snapshot in place of log entries that this node missed.
    pub fn install_snapshot(&self) {
        let listeners = self.listeners.all.lock();
        listeners.on_state_replaced(0..SLOTS);
        listeners.on_started(GROUP, 0..SLOTS, self.last_index());
    }

    /// Applies `command`, and then the outbox items that it causes.
    fn apply_encoded(&self, command: &Bytes) -> Outcome {
        let mut machine = self.machine.lock();
        let mut commit = |commands: &[Bytes]| {
            let entry =
                proto::encode_entry_with_level(self.clock.now().0, FeatureLevel::MAX.0, commands);
            let entry = commands::committed(self.last_index() + 1, entry);
            machine.apply(vec![entry]).expect("the command is valid").remove(0)
        };
        let responses = commit(std::slice::from_ref(command));
        let range = keys::outbox_range(GROUP);
        let range = KeyRange::new(range.start, range.end);
        let items = self.tables.inner.scan(range, Direction::Ascending, usize::MAX);
        for (key, value) in items.expect("in memory") {
            let (_, number) = keys::decode_outbox(&key).expect("an outbox key");
            let item = row::decode_outbox_item(&value).expect("an outbox item");
            let command = self.outbox.encode_command(&item).expect("in memory");
            commit(&[command, proto::encode_outbox_done(number)]);
        }
        proto::decode_outcome(&responses[0]).expect("the shard owns all slots")
    }

    fn last_index(&self) -> u64 {
        self.reader.stored_index(GROUP).expect("in memory")
    }
}

impl Deref for FakeCluster {
    type Target = ShardReader;

    fn deref(&self) -> &ShardReader {
        &self.reader
    }
}

/// The listeners that a test adds after the state machine has opened.
#[derive(Default)]
struct Listeners {
    all: Mutex<Vec<Box<dyn ShardListener>>>,
    drop_events: Arc<AtomicBool>,
}

impl ShardListener for Listeners {
    fn on_batch(&self, batch: &EventBatch<'_>) {
        if !self.drop_events.load(Ordering::Relaxed) {
            self.all.lock().on_batch(batch);
        }
    }

    fn on_private_changes(
        &self,
        group: GroupId,
        index: u64,
        changes: &BTreeSet<(ConversationId, chat::UserHash)>,
    ) {
        self.all.lock().on_private_changes(group, index, changes);
    }

    fn on_applied(&self, group: GroupId, index: u64, conversations: &BTreeSet<ConversationId>) {
        self.all.lock().on_applied(group, index, conversations);
    }
}

/// Opens a state machine whose events are discarded and whose outbox items stay queued.
pub fn open_machine(
    group: GroupId,
    initial_slots: Range<u16>,
    tables: &Arc<dyn Tables>,
    owners: &SlotOwners,
) -> Result<ShardStateMachine, FatalError> {
    let listener = Arc::<Listeners>::default();
    let outbox = idle_outbox(group, tables).handle();
    let tables = Arc::clone(tables);
    let owners = owners.clone();
    ShardStateMachine::open(group, initial_slots, tables, listener, outbox, owners)
}

fn idle_outbox(group: GroupId, tables: &Arc<dyn Tables>) -> Outbox {
    let router = Router::new(Arc::new(StoppedRoute));
    Outbox::new(group, Arc::clone(tables), router)
}

/// Returns the initial time of the fake clock.
pub fn start_time() -> Timestamp {
    Timestamp(1_700_000_000_000)
}

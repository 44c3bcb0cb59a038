//! Tests that a snapshot is installed atomically despite crashes, and that readers never see a
//! partial update.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt as _;
use proto::ProblemCode;
use proto::keys::{self, Key};
use store::StoreError;
use store::tables::{Batch, RowView};

use super::*;
use crate::read::history::{self, Consistency, HistoryQuery, HistoryScope, PagePosition};
use crate::read::query::Shards;
use crate::state::install::BATCH_BYTES_MAX;

const ENTRIES: usize = 60;
const FOLLOWER_ENTRIES: usize = 20;

/// Tables that fail after `writes_left` writes or flushes, and call `after_write` after each
/// successful one.
struct FailingTables<F> {
    inner: MemoryTables,
    writes_left: AtomicUsize,
    after_write: F,
}

impl<F: Fn(&MemoryTables) + Send + Sync + 'static> FailingTables<F> {
    fn mutate(
        &self,
        operation: impl FnOnce(&MemoryTables) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let writes_left = self.writes_left.load(Ordering::Relaxed);
        if writes_left == 0 {
            return Err(StoreError::Poisoned { reason: "injected write failure".into() });
        }
        self.writes_left.store(writes_left - 1, Ordering::Relaxed);
        operation(&self.inner)?;
        (self.after_write)(&self.inner);
        Ok(())
    }
}

impl<F: Fn(&MemoryTables) + Send + Sync + 'static> Tables for FailingTables<F> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.inner.get(key)
    }
    fn scan(
        &self,
        range: KeyRange,
        direction: Direction,
        rows_max: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.inner.scan(range, direction, rows_max)
    }
    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.mutate(|inner| inner.write(batch))
    }
    fn flush(&self) -> Result<(), StoreError> {
        self.mutate(|inner| inner.flush())
    }
    fn view(&self, range: KeyRange) -> Result<Box<dyn RowView>, StoreError> {
        self.inner.view(range)
    }
}

/// Returns an up-to-date shard, the flushed tables of a lagging replica, and the log entries.
fn ahead_and_behind(seed: u64) -> (TestShard, MemoryTables, Vec<Bytes>) {
    let entries = CommandGenerator::new(seed).entries(ENTRIES);
    let mut ahead = TestShard::new();
    ahead.apply(&entries).expect("storage does not fail");
    let tables = MemoryTables::new();
    let mut behind = TestShard::open(Arc::new(tables.clone()));
    behind.apply(&entries[..FOLLOWER_ENTRIES]).expect("storage does not fail");
    behind.machine.flusher()().expect("storage does not fail");
    (ahead, tables, entries)
}

/// Installs a snapshot of `from` into `to`, in small chunks.
fn transfer_snapshot(from: &TestShard, to: &mut TestShard) -> Result<(), FatalError> {
    let mut rows = from.machine.view()?;
    to.machine.begin_install()?;
    while let Some(chunk) = rows.next_chunk(500)? {
        to.machine.stage(chunk)?;
    }
    to.machine.install(from.machine.applied_state()?)
}

#[test]
fn installed_snapshot_matches_the_sender_and_stays_in_step() {
    for seed in 0..20 {
        let (mut ahead, tables, _) = ahead_and_behind(seed);
        let mut behind = TestShard::open(Arc::new(tables));
        transfer_snapshot(&ahead, &mut behind).expect("storage does not fail");
        assert_eq!(behind.rows(), ahead.rows(), "seed {seed}");
        assert!(behind.listener.0.lock().iter().any(|event| event.starts_with("replaced")));
        let more = CommandGenerator::new(seed + 1000).entries(30);
        let outcomes = ahead.apply(&more).expect("storage does not fail");
        assert_eq!(behind.apply(&more).expect("storage does not fail"), outcomes, "seed {seed}");
        assert_eq!(behind.rows(), ahead.rows(), "seed {seed}");
    }
}

#[test]
fn snapshot_view_ignores_later_writes() {
    let (mut shard, _, _) = ahead_and_behind(3);
    let before = shard.rows();
    let mut rows = shard.machine.view().expect("in-memory tables are readable");
    shard.apply(&CommandGenerator::new(99).entries(30)).expect("storage does not fail");
    assert_ne!(shard.rows(), before);
    let mut seen = Vec::new();
    while let Some(chunk) = rows.next_chunk(1).expect("in-memory tables are readable") {
        assert_eq!(
            chunk.len(),
            1,
            "a chunk has at least one row but otherwise respects the byte limit"
        );
        seen.extend(chunk);
    }
    assert_eq!(seen, before);
}

#[test]
fn staged_rows_are_not_visible() {
    let (ahead, tables, _) = ahead_and_behind(4);
    let mut behind = TestShard::open(Arc::new(tables));
    let before = behind.rows();
    behind.machine.begin_install().expect("no error");
    let rows = ahead.machine.view().expect("no error").next_chunk(usize::MAX).expect("no error");
    behind.machine.stage(rows.expect("the snapshot has rows")).expect("no error");
    let live_rows = |rows: Vec<Row>| rows.into_iter().filter(|(key, _)| !is_staging_key(key));
    assert!(live_rows(behind.rows()).eq(before.clone()), "only the staging range changed");
    assert_ne!(behind.rows(), before);
    let behind = behind.reopen();
    assert_eq!(behind.rows(), before, "staged rows are discarded on restart");
}

#[test]
fn new_installation_discards_previously_staged_rows() {
    let (ahead, tables, _) = ahead_and_behind(5);
    let mut behind = TestShard::open(Arc::new(tables));
    behind.machine.begin_install().expect("no error");
    let stray = keys::head(direct("nobody", "else"));
    behind.machine.stage(vec![(stray, Bytes::from_static(b"x"))]).expect("no error");
    transfer_snapshot(&ahead, &mut behind).expect("no error");
    assert_eq!(behind.rows(), ahead.rows());
}

/// Returns an empty shard that has received the first half of a snapshot of `from`, and the
/// remaining rows.
fn half_installed(from: &TestShard, tables: Arc<dyn Tables>) -> (TestShard, Vec<Row>) {
    let mut shard = TestShard::open(tables);
    let mut first = from.rows();
    let is_message = |(key, _): &Row| matches!(keys::parse(key), Ok(Key::Message(..)));
    let messages: Vec<usize> = (0..first.len()).filter(|at| is_message(&first[*at])).collect();
    let rest = first.split_off(messages[messages.len() / 2]);
    shard.machine.begin_install().expect("no error");
    shard.machine.stage(first).expect("no error");
    assert!(
        shard.rows().iter().any(is_message),
        "an initial snapshot writes messages directly into place"
    );
    (shard, rest)
}

#[test]
fn partial_initial_snapshot_is_invisible_and_replaceable() {
    let (ahead, _, _) = ahead_and_behind(7);
    let (mut new, _) = half_installed(&ahead, Arc::new(MemoryTables::new()));
    assert_eq!(new.machine.view().expect("no error").next_chunk(1).expect("no error"), None);
    assert!(crate::state::is_installing(&*new.tables).expect("no error"));
    let (other, _, _) = ahead_and_behind(8);
    transfer_snapshot(&other, &mut new).expect("no error");
    assert_eq!(new.rows(), other.rows());
    assert!(!crate::state::is_installing(&*new.tables).expect("no error"));
}

#[test]
fn entries_applied_during_initial_snapshot_do_not_see_or_break_it() {
    let (ahead, behind, entries) = ahead_and_behind(9);
    let (mut new, rest) = half_installed(&ahead, Arc::new(MemoryTables::new()));
    new.apply(&entries[..FOLLOWER_ENTRIES]).expect("no error");
    let in_place: Vec<Row> =
        new.rows().into_iter().filter(|(key, _)| !is_staging_key(key)).collect();
    assert_eq!(in_place, all_rows(&behind));
    new.machine.stage(rest).expect("no error");
    new.machine.install(ahead.machine.applied_state().expect("no error")).expect("no error");
    assert_eq!(new.rows(), ahead.rows());
}

#[test]
fn crash_during_fallback_to_staging_leaves_no_snapshot_rows() {
    let (ahead, behind, entries) = ahead_and_behind(9);
    for crash_point in 0.. {
        let inner = MemoryTables::new();
        let writes_left = AtomicUsize::new(usize::MAX);
        let failing =
            Arc::new(FailingTables { inner, writes_left, after_write: |_: &MemoryTables| {} });
        let (mut new, _) = half_installed(&ahead, failing.clone());
        failing.writes_left.store(crash_point, Ordering::Relaxed);
        let is_applied = new.apply(&entries[..FOLLOWER_ENTRIES]).is_ok();
        let after =
            TestShard::open(Arc::new(failing.inner.crash(failing.inner.unflushed()))).rows();
        assert_eq!(
            after,
            if is_applied { all_rows(&behind) } else { Vec::new() },
            "at {crash_point}"
        );
        if is_applied {
            assert!(crash_point > 2, "falling back to staging takes several writes");
            break;
        }
    }
}

#[test]
fn row_outside_the_shard_is_rejected() {
    let mut shard = TestShard::new();
    let foreign = [
        keys::applied(GroupId(2)),
        keys::outbox(GroupId(2), 1),
        keys::cluster_config(),
        keys::installing(GROUP),
    ];
    for key in foreign {
        assert!(shard.machine.stage(vec![(key, Bytes::new())]).is_err());
    }
}

#[test]
fn crash_during_installation_leaves_old_or_new_state() {
    crash_at_every_point(|seed| ahead_and_behind(seed).1);
}

#[test]
fn crash_during_initial_snapshot_leaves_all_or_nothing() {
    crash_at_every_point(|_| MemoryTables::new());
}

fn crash_at_every_point(behind: fn(u64) -> MemoryTables) {
    for seed in [1, 2, 3] {
        let (ahead, _, _) = ahead_and_behind(seed);
        let new = ahead.rows();
        let mut committed_at = None;
        let mut crash_point = 0;
        loop {
            let mut outcomes = Vec::new();
            for halves in [0, 1, 2] {
                let tables = behind(seed);
                let old = all_rows(&tables);
                let inner = tables.clone();
                let writes_left = AtomicUsize::new(crash_point);
                let failing =
                    FailingTables { inner, writes_left, after_write: |_: &MemoryTables| {} };
                let Some(finished) = crash_while_installing(&ahead, Arc::new(failing)) else {
                    continue;
                };
                let surviving = tables.unflushed() * halves / 2;
                let after = TestShard::open(Arc::new(tables.crash(surviving))).rows();
                assert!(
                    after == old || after == new,
                    "seed {seed}: torn at {crash_point}, {halves}/2"
                );
                outcomes.push((after == new, finished));
            }
            let all_new = outcomes.iter().all(|(new, _)| *new);
            if all_new && committed_at.is_none() {
                committed_at = Some(crash_point);
            }
            assert!(
                committed_at.is_none() || all_new,
                "seed {seed}: committed snapshot rolled back at {crash_point}"
            );
            if outcomes.iter().all(|(_, finished)| *finished) && !outcomes.is_empty() {
                break;
            }
            crash_point += 1;
        }
        let committed_at = committed_at.expect("the installation eventually commits");
        assert!(
            committed_at > 3 && committed_at < crash_point,
            "seed {seed}: {committed_at} of {crash_point}"
        );
    }
}

/// Returns whether the installation finished, or `None` if the tables failed before the state
/// machine opened.
fn crash_while_installing(ahead: &TestShard, tables: Arc<dyn Tables>) -> Option<bool> {
    let mut behind = TestShard::try_open(tables, Arc::new(StoppedRoute)).ok()?;
    Some(transfer_snapshot(ahead, &mut behind).is_ok())
}

#[test]
fn recovery_survives_repeated_crashes() {
    let (ahead, tables, _) = ahead_and_behind(6);
    let new = ahead.rows();
    // Find the point at which the snapshot is committed but no row has been moved yet.
    let commit_point = (0..)
        .find(|crash_point| {
            let (_, tables, _) = ahead_and_behind(6);
            let inner = tables.clone();
            let writes_left = AtomicUsize::new(*crash_point);
            let failing = FailingTables { inner, writes_left, after_write: |_: &MemoryTables| {} };
            crash_while_installing(&ahead, Arc::new(failing));
            let marked =
                tables.get(&keys::installing(GROUP)).expect("in-memory tables are readable");
            marked.is_some() && tables.unflushed() == 0
        })
        .expect("the installation eventually commits");
    let inner = tables.clone();
    let writes_left = AtomicUsize::new(commit_point);
    let failing = FailingTables { inner, writes_left, after_write: |_: &MemoryTables| {} };
    crash_while_installing(&ahead, Arc::new(failing));
    let mut tables = tables.crash(0);
    for crash_point in 0.. {
        let inner = tables.clone();
        let writes_left = AtomicUsize::new(crash_point);
        let failing = FailingTables { inner, writes_left, after_write: |_: &MemoryTables| {} };
        let opened = TestShard::try_open(Arc::new(failing), Arc::new(StoppedRoute)).is_ok();
        tables = tables.crash(tables.unflushed() / 2);
        if opened {
            assert!(crash_point > 3, "recovery takes several writes");
            break;
        }
    }
    assert_eq!(TestShard::open(Arc::new(tables)).rows(), new);
}

/// After every write of an installation, each conversation is consistent and has all its messages.
#[test]
fn concurrent_readers_see_consistent_conversations() {
    for seed in 0..20 {
        let (ahead, behind, _) = ahead_and_behind(seed);
        let inner = if seed < 10 { behind } else { MemoryTables::new() };
        let checks = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&checks);
        let after_write = move |tables: &MemoryTables| {
            let reader = ShardReader::new(Arc::new(tables.clone()));
            for (key, _) in all_rows(tables) {
                let Ok(Key::Head(id)) = keys::parse(&key) else { continue };
                // Loading the conversation panics if its rows are inconsistent, which fails the
                // test.
                let conversation = reader
                    .conversation(id)
                    .expect("no error")
                    .expect("the conversation has a head");
                let messages =
                    reader.messages(id, MessageRange::after(Seq(0), 1000)).expect("no error");
                let last = messages.last().map_or(conversation.head.expired, |message| message.seq);
                assert!(last >= conversation.head.last_seq, "seed {seed}: a message is missing");
            }
            counted.fetch_add(1, Ordering::Relaxed);
        };
        let tables =
            FailingTables { inner, writes_left: AtomicUsize::new(usize::MAX), after_write };
        let mut behind = TestShard::open(Arc::new(tables));
        transfer_snapshot(&ahead, &mut behind).expect("no failure is injected");
        assert!(checks.load(Ordering::Relaxed) > 10, "the rows were moved in many writes");
    }
}

/// A reaction's change row must not become visible before the reaction's text. A client would
/// mistake a reaction without text for the removal of a reaction, and would never read that change
/// again.
#[test]
fn reaction_is_not_visible_before_its_text_during_installation() {
    let id = direct("alice", "bob");
    let mut ahead = TestShard::new();
    for seq in (1..=12).map(Seq) {
        let change_id = MessageId::parse(&seq.to_string()).expect("valid");
        let send = send_direct("alice", "bob", 1, change_id.as_str(), None);
        let op = MessageOp::React("+1".to_owned());
        let react = ChangeMessage { by: user("bob"), device: DeviceId(2), change_id, seq, op };
        ahead.run(&[send, Command::Conversation { id, command: chat::Command::Change(react) }]);
    }
    let expected = ahead.reader().changes(id, ChangeNumber(0), 99).expect("no error");
    let after_write = move |tables: &MemoryTables| {
        let found = ShardReader::new(Arc::new(tables.clone())).changes(id, ChangeNumber(0), 99);
        assert!(expected.starts_with(&found.expect("no error")));
    };
    let writes_left = AtomicUsize::new(usize::MAX);
    let tables = FailingTables { inner: MemoryTables::new(), writes_left, after_write };
    let mut behind = TestShard::open(Arc::new(tables));
    transfer_snapshot(&ahead, &mut behind).expect("no failure is injected");
    assert_eq!(behind.rows(), ahead.rows());
}

/// A snapshot's messages are installed before its other rows.
///
/// Until the other rows are installed, a removed member still appears to be a member. That member
/// must nevertheless not see the messages sent after their removal.
#[test]
fn removed_member_sees_no_later_messages_during_installation() {
    install_removal_of_bob(create_group("team", "alice", &["bob"]));
}

#[test]
fn channel_members_are_installed_with_the_head() {
    install_removal_of_bob(create_channel(&["bob", "carol"]));
}

/// Installs a snapshot from after bob's removal, and reads his history after every write.
fn install_removal_of_bob(create: Command) {
    let send = |id: &str| {
        let command = chat::Command::Send(message("alice", 1, id, None));
        Command::Conversation { id: team(), command }
    };
    let entries = [
        entry(1000, &[create, send("before")]),
        entry(2000, &[remove_member("alice", "bob"), send("after")]),
        // The rows of these members sort before bob's row, and are enough to fill one write batch.
        entry(3000, &["a1", "a2", "a3", "a4"].map(|name| add_member("alice", name))),
    ];
    let mut ahead = TestShard::new();
    ahead.apply(&entries).expect("storage does not fail");
    let inner = MemoryTables::new();
    let mut behind = TestShard::open(Arc::new(inner.clone()));
    behind.apply(&entries[..1]).expect("storage does not fail");

    let after_write = |tables: &MemoryTables| {
        let shards =
            Shards::for_test(Arc::new(tables.clone()), Router::new(Arc::new(StoppedRoute)));
        let history = history::HistoryReader::new(shards);
        let of = HistoryScope::Conversation(team());
        let cut = PagePosition::After(None);
        let consistency = Consistency::Local;
        let query = HistoryQuery {
            target: of,
            position: cut,
            limit: 50,
            consistency,
            bytes_max: usize::MAX,
        };
        let page = history.page(&user("bob"), &query).now_or_never();
        match page.expect("a local read completes immediately") {
            Ok(page) => assert_eq!(page.messages.len(), 1, "{:?}", page.messages),
            Err(problem) => assert_eq!(problem.code, ProblemCode::NotAMember),
        }
    };
    let tables = FailingTables { inner, writes_left: AtomicUsize::new(usize::MAX), after_write };
    let mut behind = TestShard::open(Arc::new(tables));
    transfer_snapshot(&ahead, &mut behind).expect("no failure is injected");
    assert_eq!(behind.rows(), ahead.rows());
}

/// Tables whose write buffer counts as nearly full once it holds two batches.
#[derive(Default)]
struct SmallBufferTables {
    inner: MemoryTables,
    /// Value bytes written since the last flush, and the peak of that number.
    buffered: Mutex<(usize, usize)>,
}

impl Tables for SmallBufferTables {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.inner.get(key)
    }
    fn scan(
        &self,
        range: KeyRange,
        direction: Direction,
        rows_max: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.inner.scan(range, direction, rows_max)
    }
    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let values = batch.changes().iter().filter_map(|change| change.value.as_ref());
        let (current, peak) = &mut *self.buffered.lock();
        *current += values.map(Bytes::len).sum::<usize>();
        *peak = (*current).max(*peak);
        self.inner.write(batch)
    }
    fn flush(&self) -> Result<(), StoreError> {
        self.buffered.lock().0 = 0;
        self.inner.flush()
    }
    fn view(&self, range: KeyRange) -> Result<Box<dyn RowView>, StoreError> {
        self.inner.view(range)
    }
    fn would_block(&self) -> bool {
        self.buffered.lock().0 >= 2 * BATCH_BYTES_MAX
    }
}

#[test]
fn installing_large_rows_does_not_fill_the_write_buffer() {
    let mut ahead = TestShard::new();
    ahead.run(&[send_direct("alice", "bob", 1, "first", None)]);
    let mut large = Batch::new();
    for seq in 2..20 {
        large.put(keys::message(direct("alice", "bob"), Seq(seq)), vec![0; BATCH_BYTES_MAX]);
    }
    ahead.tables.write(large).expect("no error");
    let tables = Arc::new(SmallBufferTables::default());
    let mut behind = TestShard::open(Arc::clone(&tables) as Arc<dyn Tables>);
    behind.run(&[send_direct("alice", "bob", 1, "first", None)]);
    transfer_snapshot(&ahead, &mut behind).expect("no error");
    assert!(behind.rows() == ahead.rows());
    let peak = tables.buffered.lock().1;
    assert!(peak < 3 * BATCH_BYTES_MAX, "{peak} bytes were buffered");
}

fn is_staging_key(key: &[u8]) -> bool {
    matches!(keys::parse(key), Ok(Key::Staging(..) | Key::Installing(_)))
}

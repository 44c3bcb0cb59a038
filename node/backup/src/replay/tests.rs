//! Tests of log replay on a single shard. Whole-cluster restores are covered by the integration
//! tests.

use chat::{
    AssetId, Body, ConversationId, DeviceId, Digest, GrantEpoch, MessageId, SendMessage, Seq,
    Timestamp, UserCommand, UserId,
};
use proto::backup::{AssetSection, BackupTotals, ChunkRef, FORMAT_VERSION, SCHEMA};
use proto::{keys, row};
use raft::AppliedState;
use store::tables::Batch;
use store::{MemoryTables, NodeKey};

use super::*;

const GROUP: GroupId = GroupId(1);

fn user(name: &str) -> UserId {
    UserId::parse(name).expect("valid")
}

fn direct() -> ConversationId {
    ConversationId::direct(&user("anna"), &user("ben"))
}

fn asset() -> AssetId {
    AssetId::new([3; 16])
}

fn create(name: &str) -> Command {
    let command = UserCommand::Create {
        password_hash: "hash".to_owned(),
        origin: chat::AccountOrigin::Password,
    };
    Command::User { user: user(name), command }
}

fn send(id: &str) -> Command {
    let message = SendMessage {
        sender: user("anna"),
        device: DeviceId(7),
        receiver: Some(user("ben")),
        order: None,
        predecessor: None,
        message_id: MessageId::parse(id).expect("valid"),
        body: Body { text: id.to_owned(), ..Body::default() },
        grant_epoch: GrantEpoch::default(),
    };
    Command::Conversation { id: direct(), command: chat::Command::Send(message) }
}

fn upload() -> Command {
    let command = AssetCommand::Create {
        owner: user("anna"),
        size: 5,
        sha256: Digest([0; 32]),
        name: String::new(),
        media_type: String::new(),
        holders: [Holder(9)].into(),
    };
    Command::Asset { id: asset(), command }
}

fn delete_asset() -> Command {
    let command = AssetCommand::Delete { created_before: Timestamp(131) };
    Command::Asset { id: asset(), command }
}

/// Returns the shard's log entries after the backup, each with its timestamp. The first message
/// adds outbox entries for two conversation lists.
fn log_entries() -> Vec<ArchivedEntry> {
    let log = [
        (110, vec![create("anna"), create("ben")]),
        (120, vec![send("m1")]),
        (130, vec![send("m2"), upload()]),
        (131, vec![Command::OutboxDone(2), delete_asset()]),
        (140, vec![create("carl")]),
        (141, vec![send("m3")]),
    ];
    let entry = |(index, (at_ms, commands)): (u64, (u64, Vec<Command>))| {
        let commands: Vec<Bytes> = commands.iter().map(Command::encode).collect();
        ArchivedEntry { group: GROUP.0, index, payload: proto::encode_entry(at_ms, &commands) }
    };
    (1..).zip(log).map(entry).collect()
}

/// A backup from before all entries, plus archive segments taken at 125 and 150.
struct Fixture {
    repo: BackupRepository,
    backup: Manifest,
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn new(early: &[ArchivedEntry], late: &[ArchivedEntry]) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let repo = BackupRepository::new(dir.path().to_owned(), &NodeKey::from_bytes([1; 32]));
        let archive = repo.archive();
        for (at_ms, index, entries) in [(90, 0, &early[..0]), (125, 2, early), (150, 6, late)] {
            let chunk = archive.put(&Chunk::Entries(entries.to_vec())).expect("written");
            let segment = manifest(&archive, at_ms, at_ms + 1, index, vec![chunk]);
            archive.publish(&segment).expect("written");
        }
        let backup = manifest(&repo, 100, 105, 0, Vec::new());
        Self { repo, backup, _dir: dir }
    }

    fn complete() -> Self {
        let entries = log_entries();
        Self::new(&entries[..2], &entries[2..])
    }

    /// Replays to `to_ms`. Returns the time reached and the shard's tables.
    fn replay_to(&self, to_ms: u64) -> Result<(Option<u64>, Arc<dyn Tables>), Error> {
        let tables: Arc<dyn Tables> = Arc::new(MemoryTables::new());
        let position = Some(Position { term: 1, node: 1, index: 0 });
        let applied = AppliedState { position, membership: Bytes::from_static(b"members") };
        let mut batch = Batch::new();
        batch.put(keys::applied(GROUP), shard::state::encode_applied(&applied));
        tables.write(batch)?;
        let replay = LogReplay::plan(&self.repo, &self.backup, to_ms)?;
        replay.apply(&self.backup, &tables, &|_| [Holder(1)].into())?;
        Ok((replay.until_ms(), tables))
    }
}

pub(crate) fn manifest(
    repo: &BackupRepository,
    started_at_ms: u64,
    ended_at_ms: u64,
    index: u64,
    log: Vec<ChunkRef>,
) -> Manifest {
    let section = |group, end_slot| GroupSection {
        group,
        first_slot: 0,
        end_slot,
        term: 1,
        index,
        users_index: index,
        rows: 0,
        chunks: Vec::new(),
        shard: None,
    };
    Manifest {
        schema: SCHEMA.into(),
        version: FORMAT_VERSION,
        id: archive::ArchiveSegment::new(90, started_at_ms, 1).id,
        cluster: "test".into(),
        history_epoch: 0,
        node: 1,
        started_at_ms,
        ended_at_ms,
        key: repo.key_id(),
        groups: vec![section(0, 0), section(GROUP.0, chat::SLOTS)],
        assets: AssetSection::default(),
        log,
        totals: BackupTotals::default(),
    }
}

#[test]
fn replay_reaches_the_target_time_with_references_intact() {
    let fixture = Fixture::complete();
    let at = |to_ms| {
        let (until, tables) = fixture.replay_to(to_ms).expect("intact");
        let has = |key: Bytes| tables.get(&key).expect("readable").is_some();
        let count = (1..9).filter(|seq| has(keys::message(direct(), Seq(*seq)))).count();
        (until, count, has(keys::user(&user("carl"))), has(keys::outbox(GROUP, 1)))
    };
    assert_eq!(at(100), (None, 0, false, false), "the backup alone");
    assert_eq!(at(104), (Some(104), 0, false, false), "a target during the backup");
    assert_eq!(at(119), (Some(119), 0, false, false));
    assert_eq!(at(120), (Some(120), 1, false, true));
    // An account that was created after the target time is restored anyway, because other rows may
    // refer to it. The outbox entry stays pending, because the command that completes it may depend
    // on something that happened after the target time.
    assert_eq!(at(135), (Some(135), 2, true, true));
    assert_eq!(at(140), (Some(140), 2, true, true));
    assert_eq!(at(u64::MAX), (Some(150), 3, true, false), "the whole archive");
    assert_eq!(at(150), at(u64::MAX), "a segment's start time selects all of it");
}

/// Returns the number of messages after replaying to `to_ms`.
fn message_count(fixture: &Fixture, to_ms: u64) -> usize {
    let (_, tables) = fixture.replay_to(to_ms).expect("intact");
    let has = |seq: &u64| tables.get(&keys::message(direct(), Seq(*seq))).expect("readable");
    (1..9).filter(|seq| has(seq).is_some()).count()
}

#[test]
fn segments_archived_during_a_long_backup_are_replayed() {
    let mut fixture = Fixture::complete();
    fixture.backup.ended_at_ms = 10_000;
    assert_eq!(message_count(&fixture, u64::MAX), 3);
}

#[test]
fn clock_skew_does_not_move_segment_boundaries() {
    let mut entries = log_entries();
    // This entry gets a timestamp from a leader whose clock was ahead. The entries after it come
    // from the next leader, whose clock is correct.
    entries[1].payload = proto::encode_entry(999, &[send("m1").encode()]);
    assert_eq!(message_count(&Fixture::new(&entries[..2], &entries[2..]), 135), 2);
    let fixture = Fixture::complete();
    let archive = fixture.repo.archive();
    let early =
        archive.read_manifest(&archive::ArchiveSegment::new(90, 125, 1).id).expect("intact");
    archive.publish(&Manifest { ended_at_ms: 50, ..early }).expect("written");
    assert_eq!(
        message_count(&fixture, 119),
        0,
        "the clock jumped back while the segment was written"
    );
}

#[test]
fn replayed_assets_are_held_by_the_bootstrap_nodes() {
    let (_, tables) = Fixture::complete().replay_to(135).expect("intact");
    let row = tables.get(&keys::asset(asset())).expect("readable").expect("the asset was created");
    let holders = row::decode_asset(&row).expect("valid").holders;
    assert_eq!(holders, BTreeSet::from([Holder(1)]));
}

#[test]
fn asset_deletion_is_replayed_only_from_full_segments() {
    let has = |to_ms| {
        let (_, tables) = Fixture::complete().replay_to(to_ms).expect("intact");
        tables.get(&keys::asset(asset())).expect("readable").is_some()
    };
    assert_eq!((has(135), has(150)), (true, false));
}

#[test]
fn archive_with_a_missing_entry_is_rejected() {
    let entries = log_entries();
    let damaged =
        |fixture: Fixture| matches!(fixture.replay_to(u64::MAX), Err(Error::Damaged { .. }));
    let fixture = Fixture::new(&entries[..2], &entries[3..]);
    let Err(error) = fixture.replay_to(u64::MAX) else { panic!("an entry is missing") };
    assert!(error.to_string().contains("--to 1970-01-01T00:00:00.125Z"), "{error}");
    assert_eq!(message_count(&fixture, 125), 1, "the part before the gap can be restored");
    assert!(damaged(Fixture::new(&entries[..2], &entries[3..])), "a gap in the middle");
    assert!(damaged(Fixture::new(&entries[..2], &entries[2..5])), "a gap at the end");
    assert!(!damaged(Fixture::new(&entries[..4], &entries[1..])), "duplicate entries are ignored");
}

/// The group that is split off in the tests below.
const NEW_GROUP: GroupId = GroupId(2);

/// Returns an archive whose second segment has a split at 130 ms, which moves the conversation to
/// `NEW_GROUP`. The message `m2` is sent to that group at `sent_at_ms`.
fn fixture_with_split(sent_at_ms: u64) -> Fixture {
    let slots = direct().slot()..chat::SLOTS;
    let split = Command::Split { to: NEW_GROUP, slots }.encode();
    let entry = |group: GroupId, index, at_ms, commands: &[Bytes]| ArchivedEntry {
        group: group.0,
        index,
        payload: proto::encode_entry(at_ms, commands),
    };
    let late = [
        entry(GROUP, 3, 130, &[split.clone(), send("moved").encode()]),
        entry(GROUP, 4, 131, &[split]),
        entry(GROUP, 5, 132, &[]),
        entry(GROUP, 6, 133, &[]),
        entry(NEW_GROUP, 4, sent_at_ms, &[send("m2").encode()]),
        entry(NEW_GROUP, 5, 145, &[send("m3").encode()]),
    ];
    let fixture = Fixture::new(&log_entries()[..2], &late);
    let archive = fixture.repo.archive();
    let mut last =
        archive.read_manifest(&archive::ArchiveSegment::new(90, 150, 1).id).expect("intact");
    let first_slot = direct().slot();
    let unsplit = last.groups[1].clone();
    last.groups[1].end_slot = first_slot;
    last.groups.push(GroupSection {
        group: NEW_GROUP.0,
        first_slot,
        index: 5,
        users_index: 5,
        ..unsplit
    });
    archive.publish(&last).expect("written");
    fixture
}

#[test]
fn replay_follows_a_conversation_into_the_split_off_group() {
    let fixture = fixture_with_split(140);
    let counts = [125, 129, 139, 140, 145, u64::MAX].map(|to_ms| message_count(&fixture, to_ms));
    assert_eq!(counts, [1, 1, 1, 2, 3, 3], "a command answered with `moved` has no effect");
    let (_, tables) = fixture.replay_to(129).expect("intact");
    let has_outbox_entry = |group| tables.get(&keys::outbox(group, 1)).expect("readable").is_some();
    assert_eq!(
        (has_outbox_entry(GROUP), has_outbox_entry(NEW_GROUP)),
        (false, true),
        "a split after the target is still applied"
    );
}

#[test]
fn entries_after_a_late_split_are_skipped_despite_clock_skew() {
    assert_eq!(message_count(&fixture_with_split(127), 129), 1);
}

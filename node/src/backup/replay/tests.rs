//! Claims about going on from a backup along the log, with one shard. That a whole cluster is restored is claimed where there are
//! whole clusters.

use chat::{
    AssetId, Body, ConversationId, DeviceId, Digest, Fence, MessageId, SendMessage, Seq, Timestamp,
    UserId,
};
use proto::backup::{AssetPart, ChunkRef, FORMAT_VERSION, SCHEMA, Totals};
use proto::{keys, row};
use raft::AppliedState;
use store::tables::Batch;
use store::{MemoryTables, NodeKey};

use super::*;

const GROUP: GroupId = GroupId(1);

fn user(name: &str) -> UserId {
    UserId::parse(name).expect("legal")
}

fn direct() -> ConversationId {
    ConversationId::direct(&user("anna"), &user("ben"))
}

fn asset() -> AssetId {
    AssetId::new([3; 16])
}

fn create(name: &str) -> Command {
    let command = UserCommand::Create { password_hash: "hash".to_owned() };
    Command::User { user: user(name), command }
}

fn say(id: &str) -> Command {
    let message = SendMessage {
        sender: user("anna"),
        device: DeviceId(7),
        receiver: Some(user("ben")),
        order: None,
        message_id: MessageId::parse(id).expect("legal"),
        body: Body { text: id.to_owned(), ..Body::default() },
        fence: Fence::default(),
    };
    Command::Conversation { id: direct(), command: chat::Command::Send(message) }
}

fn upload() -> Command {
    let command = AssetCommand::Create {
        owner: user("anna"),
        size: 5,
        sha256: Digest([0; 32]),
        media_type: String::new(),
        holders: [Holder(9)].into(),
    };
    Command::Asset { id: asset(), command }
}

fn erase() -> Command {
    let command = AssetCommand::Delete { created_before: Timestamp(131) };
    Command::Asset { id: asset(), command }
}

/// What a shard's log says behind the backup, with the time of each entry. The first message owes two lists a line.
fn said() -> Vec<Entry> {
    let log = [
        (110, vec![create("anna"), create("ben")]),
        (120, vec![say("m1")]),
        (130, vec![say("m2"), upload()]),
        (131, vec![Command::OutboxDone(2), erase()]),
        (140, vec![create("carl")]),
        (141, vec![say("m3")]),
    ];
    let entry = |(index, (at_ms, commands)): (u64, (u64, Vec<Command>))| {
        let commands: Vec<Bytes> = commands.iter().map(Command::encode).collect();
        Entry { group: GROUP.0, index, said: proto::encode_entry(at_ms, &commands) }
    };
    (1..).zip(log).map(entry).collect()
}

/// A backup from before all that, and stretches that were made at 125 and at 150 with these entries.
struct Kept {
    vault: Vault,
    backup: Manifest,
    _folder: tempfile::TempDir,
}

impl Kept {
    fn new(early: &[Entry], late: &[Entry]) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let vault = Vault::new(folder.path().to_owned(), &NodeKey::from_bytes([1; 32]));
        let mut log = vault.log();
        for (at_ms, index, entries) in [(90, 0, &early[..0]), (125, 2, early), (150, 6, late)] {
            let chunk = log.put(&Chunk::Entries(entries.to_vec())).expect("written");
            let stretch = manifest(&log, (at_ms, at_ms + 1), index, vec![chunk]);
            log.publish(&stretch).expect("written");
        }
        let backup = manifest(&vault, (100, 105), 0, Vec::new());
        Self { vault, backup, _folder: folder }
    }

    fn whole() -> Self {
        let said = said();
        Self::new(&said[..2], &said[2..])
    }

    /// The shard as it was then, and when that was.
    fn at(&self, to_ms: u64) -> Result<(Option<u64>, Arc<dyn Tables>), Error> {
        let tables: Arc<dyn Tables> = Arc::new(MemoryTables::new());
        let position = Some(Position { term: 1, node: 1, index: 0 });
        let applied = AppliedState { position, membership: Bytes::from_static(b"members") };
        let mut batch = Batch::new();
        batch.put(keys::applied(GROUP), crate::shard::encode_applied(&applied));
        tables.write(batch)?;
        let replay = Replay::behind(&self.vault, &self.backup, to_ms)?;
        replay.apply(&self.backup, &tables, &[Holder(1)].into())?;
        Ok((replay.until_ms(), tables))
    }
}

pub(in crate::backup) fn manifest(
    vault: &Vault,
    times: (u64, u64),
    index: u64,
    log: Vec<ChunkRef>,
) -> Manifest {
    let part = |group, end_slot| GroupPart {
        group,
        first_slot: 0,
        end_slot,
        term: 1,
        index,
        users_index: index,
        rows: 0,
        chunks: Vec::new(),
    };
    Manifest {
        schema: SCHEMA.into(),
        version: FORMAT_VERSION,
        id: log::Stretch::new(90, times.0, 1).id,
        cluster: "test".into(),
        history_epoch: 0,
        node: 1,
        begun_at_ms: times.0,
        ended_at_ms: times.1,
        key: vault.key_id(),
        groups: vec![part(0, 0), part(GROUP.0, chat::SLOTS)],
        assets: AssetPart::default(),
        log,
        totals: Totals::default(),
    }
}

#[test]
fn the_shard_is_as_it_was_at_the_moment_and_whatever_it_refers_to_is_there() {
    let kept = Kept::whole();
    let at = |to_ms| {
        let (until, tables) = kept.at(to_ms).expect("whole");
        let has = |key: Bytes| tables.get(&key).expect("readable").is_some();
        let messages = (1..9).filter(|seq| has(keys::message(direct(), Seq(*seq)))).count();
        (until, messages, has(keys::user(&user("carl"))), has(keys::outbox(GROUP, 1)))
    };
    assert_eq!(at(100), (None, 0, false, false), "the backup as it is");
    assert_eq!(at(104), (Some(104), 0, false, false), "while it was being made");
    assert_eq!(at(119), (Some(119), 0, false, false));
    assert_eq!(at(120), (Some(120), 1, false, true));
    // Who came later may be spoken of; what was carried out may have been carried out later.
    assert_eq!(at(135), (Some(135), 2, true, true));
    assert_eq!(at(140), (Some(140), 2, true, true));
    assert_eq!(at(u64::MAX), (Some(150), 3, true, false), "all that there is");
    assert_eq!(at(150), at(u64::MAX), "by its name, when more was added since");
}

/// How many of the messages are there.
fn messages(kept: &Kept, to_ms: u64) -> usize {
    let (_, tables) = kept.at(to_ms).expect("whole");
    let has = |seq: &u64| tables.get(&keys::message(direct(), Seq(*seq))).expect("readable");
    (1..9).filter(|seq| has(seq).is_some()).count()
}

#[test]
fn what_was_kept_while_a_long_backup_was_made_is_not_lost_with_its_end() {
    let mut kept = Kept::whole();
    kept.backup.ended_at_ms = 10_000;
    assert_eq!(messages(&kept, u64::MAX), 3);
}

#[test]
fn clocks_that_were_wrong_do_not_move_the_ends_of_stretches() {
    let mut said = said();
    // Of a leader whose clock was ahead; the next one's is right.
    said[1].said = proto::encode_entry(999, &[say("m1").encode()]);
    assert_eq!(messages(&Kept::new(&said[..2], &said[2..]), 135), 2);
    let kept = Kept::whole();
    let mut log = kept.vault.log();
    let early = log.manifest(&log::Stretch::new(90, 125, 1).id).expect("whole");
    log.publish(&Manifest { ended_at_ms: 50, ..early }).expect("written");
    assert_eq!(messages(&kept, 119), 0, "it went back while the stretch was made");
}

#[test]
fn assets_are_with_the_founders_of_the_new_cluster() {
    let (_, tables) = Kept::whole().at(135).expect("whole");
    let row = tables.get(&keys::asset(asset())).expect("readable").expect("it came to be");
    let holders = row::decode_asset(&row).expect("ours").holders;
    assert_eq!(holders, BTreeSet::from([Holder(1)]));
}

#[test]
fn an_asset_is_gone_only_where_whatever_spoke_of_it_is() {
    let has = |to_ms| {
        let (_, tables) = Kept::whole().at(to_ms).expect("whole");
        tables.get(&keys::asset(asset())).expect("readable").is_some()
    };
    assert_eq!((has(135), has(150)), (true, false));
}

#[test]
fn a_log_that_lacks_an_entry_is_not_gone_along() {
    let said = said();
    let damaged = |kept: Kept| matches!(kept.at(u64::MAX), Err(Error::Damaged { .. }));
    let kept = Kept::new(&said[..2], &said[3..]);
    let Err(told) = kept.at(u64::MAX) else { panic!("an entry is missing") };
    assert!(told.to_string().contains("--to 1970-01-01T00:00:00.125Z"), "{told}");
    assert_eq!(messages(&kept, 125), 1, "as far as it is whole");
    assert!(damaged(Kept::new(&said[..2], &said[3..])), "in the middle");
    assert!(damaged(Kept::new(&said[..2], &said[2..5])), "at the end");
    assert!(!damaged(Kept::new(&said[..4], &said[1..])), "some are there twice");
}

/// The group that is split off in the claims below.
const HALF: GroupId = GroupId(2);

/// The conversation goes to a group of its own at 130, in the second stretch; `m2` is said there at `then_ms`.
fn split(then_ms: u64) -> Kept {
    let slots = direct().slot()..chat::SLOTS;
    let split = Command::Split { to: HALF, slots }.encode();
    let entry = |group: GroupId, index, at_ms, commands: &[Bytes]| Entry {
        group: group.0,
        index,
        said: proto::encode_entry(at_ms, commands),
    };
    let late = [
        entry(GROUP, 3, 130, &[split.clone(), say("moved").encode()]),
        entry(GROUP, 4, 131, &[split]),
        entry(GROUP, 5, 132, &[]),
        entry(GROUP, 6, 133, &[]),
        entry(HALF, 4, then_ms, &[say("m2").encode()]),
        entry(HALF, 5, 145, &[say("m3").encode()]),
    ];
    let kept = Kept::new(&said()[..2], &late);
    let mut log = kept.vault.log();
    let mut last = log.manifest(&log::Stretch::new(90, 150, 1).id).expect("whole");
    let (first_slot, whole) = (direct().slot(), last.groups[1].clone());
    last.groups[1].end_slot = first_slot;
    last.groups.push(GroupPart { group: HALF.0, first_slot, index: 5, users_index: 5, ..whole });
    log.publish(&last).expect("written");
    kept
}

#[test]
fn a_conversation_goes_on_in_the_log_of_the_group_that_it_was_split_off_with() {
    let kept = split(140);
    let counts = [125, 129, 139, 140, 145, u64::MAX].map(|to_ms| messages(&kept, to_ms));
    assert_eq!(counts, [1, 1, 1, 2, 3, 3], "what was answered `moved` was never said");
    let (_, tables) = kept.at(129).expect("whole");
    let owes = |group| tables.get(&keys::outbox(group, 1)).expect("readable").is_some();
    assert_eq!((owes(GROUP), owes(HALF)), (false, true), "it is split although that came later");
}

#[test]
fn behind_a_split_that_came_too_late_nothing_is_in_time_whatever_the_new_leaders_clock_says() {
    assert_eq!(messages(&split(127), 129), 1);
}

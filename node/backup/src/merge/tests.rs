//! Tests of merging real data directories and a real backup directory, without running nodes.

use std::path::Path;

use bytes::Bytes;
use chat::{
    AccountOrigin, AccountState, Asset, AssetId, Body, ConversationId, DeviceId, Digest,
    GrantEpoch, Holder, MessageId, SendMessage, Seq, Timestamp, UserCommand, UserId,
};
use cluster_config::{AdmissionState, ClusterId, NodeId, Slot, TokenKey};
use control::identity;
use proto::backup::migration::FORMAT_VERSION_0_1;
use proto::backup::{Chunk, GroupSection, Manifest};
use proto::{Command, row};
use shard::state::encode_applied;
use store::NodeKey;

use super::*;
use crate::replay::tests::manifest;
use crate::repository::BackupRepository;

/// The log index of the shards, both in the backup and in the survivor's tables.
const INDEX: u64 = 7;

/// Returns the config of node 1 of a cluster with two shards and one replica of each.
fn node_config(dir: &Path, cluster: &str, nodes: u64) -> Config {
    let mut text = format!(
        "node = 1\ndata = \"{cluster}\"\n[cluster]\nid = \"{cluster}\"\nshards = 2\nreplication = 1\n"
    );
    for id in 1..=nodes {
        text += &format!(
            "[[cluster.nodes]]\nid = {id}\nclient = \"127.0.0.1:{id}1\"\n\
             peer = \"127.0.0.1:{id}2\"\noperations = \"127.0.0.1:{id}3\"\n"
        );
    }
    Config::parse(&text, dir).expect("a valid config")
}

fn bootstrap(config: &Config) -> ClusterConfig {
    let command = cluster_config::Command::Bootstrap {
        open_registration: false,
        cluster: ClusterId::parse(&config.cluster.id).expect("a valid cluster name"),
        nodes: config.cluster.nodes.iter().map(identity::bootstrap_node).collect(),
        shards: 2,
        replication: 1,
        token_key: TokenKey { id: 1, seed: [1; 32], created_at_ms: 1, retired: false },
        admission: AdmissionState::default(),
    };
    let mut cluster = None;
    cluster_config::apply(&mut cluster, 1, "system", &command);
    cluster.expect("the cluster is bootstrapped")
}

fn initial_state() -> raft::AppliedState {
    raft::bootstrap_state(&[NodeId(1)].into(), INDEX).expect("one voter is enough")
}

/// A cluster of two nodes, of which only node 1 survives.
///
/// Node 1's shard has the account of `sender` and a message to `receiver`. Both are only in its
/// log, not in its tables. The account of `receiver` was in the lost shard.
struct Disaster {
    dir: tempfile::TempDir,
    survivor: Config,
    cluster: ClusterConfig,
    lost: GroupId,
    sender: UserId,
    receiver: UserId,
}

impl Disaster {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let survivor = node_config(dir.path(), "old", 2);
        let cluster = bootstrap(&survivor);
        let survives = |slot| cluster.replicas(cluster.shard_of(Slot(slot))) == [NodeId(1)];
        let users = || (0..100).map(|n| UserId::parse(&format!("user-{n}")).expect("valid"));
        let sender = users().find(|user| survives(user.slot())).expect("one of a hundred");
        let receiver = users().find(|user| {
            !survives(user.slot()) && survives(ConversationId::direct(&sender, user).slot())
        });
        let receiver = receiver.expect("one of a hundred");
        let lost = cluster.shard_of(Slot(receiver.slot()));
        let disaster = Self { dir, survivor, cluster, lost, sender, receiver };
        disaster.write_survivor();
        disaster
    }

    fn conversation(&self) -> ConversationId {
        ConversationId::direct(&self.sender, &self.receiver)
    }

    fn write_survivor(&self) {
        let NodeStorage { journal, tables, .. } = disk::open(&self.survivor).expect("it is new");
        let put = |key, value| offline::put_row(&*tables, key, value).expect("writable");
        put(keys::cluster_config(), proto::cluster::encode_cluster_config(&self.cluster));
        // The lost shard was once on this node too, and has left its log behind.
        for group in self.cluster.groups() {
            if group != self.lost {
                put(keys::applied(group), encode_applied(&initial_state()));
            }
            raft::bootstrap_log(&journal, group, &initial_state()).expect("there is no log yet");
        }
        tables.flush().expect("writable");
        let password_hash = "hash".to_owned();
        let origin = AccountOrigin::Password;
        let command = UserCommand::Create { password_hash, origin };
        let create = Command::User { user: self.sender.clone(), command };
        let message = SendMessage {
            sender: self.sender.clone(),
            device: DeviceId(7),
            receiver: Some(self.receiver.clone()),
            order: None,
            predecessor: None,
            message_id: MessageId::parse("m1").expect("valid"),
            body: Body { text: "hello".to_owned(), ..Body::default() },
            grant_epoch: GrantEpoch::default(),
        };
        let send = Command::Conversation {
            id: self.conversation(),
            command: chat::Command::Send(message),
        };
        let group = self.cluster.shard_of(Slot(self.sender.slot()));
        raft::force_single_voter(
            &journal,
            group,
            NodeId(1),
            100,
            cluster_config::FeatureLevel::MIN.0,
            vec![create.encode(), send.encode()],
        )
        .expect("writable");
        journal.close();
    }

    /// Writes a backup in the format of version 0.1, from before the message was sent. Its only
    /// user is `receiver`, with `account`.
    fn write_backup(&self, account: Bytes) -> RestoreSource {
        let dir = self.dir.path().join("backups");
        let key = self.dir.path().join("backup.key");
        fs::write(&key, [1; 32]).expect("writable");
        let repo = BackupRepository::new(dir.clone(), &NodeKey::from_bytes([1; 32]));
        let mut groups = Vec::new();
        for group in self.cluster.groups() {
            let mut rows = vec![(keys::applied(group), encode_applied(&initial_state()))];
            if group == GroupId::META {
                let config = proto::cluster::encode_cluster_config(&self.cluster);
                rows = vec![(keys::cluster_config(), config)];
            } else if group == self.lost {
                rows.insert(0, (keys::user(&self.receiver), account.clone()));
            }
            let slots = self.cluster.shards.get(&group).map_or(0..0, |shard| shard.slots.clone());
            groups.push(GroupSection {
                group: group.0,
                first_slot: slots.start,
                end_slot: slots.end,
                term: 0,
                index: INDEX,
                users_index: INDEX,
                rows: rows.len() as u64,
                chunks: vec![repo.put(&Chunk::Rows(rows)).expect("writable")],
                shard: None,
            });
        }
        let backup = Manifest {
            version: FORMAT_VERSION_0_1,
            groups,
            ..manifest(&repo, 10, 11, INDEX, Vec::new())
        };
        repo.publish(&backup).expect("writable");
        RestoreSource { dir, key, backup: None, to_ms: None }
    }

    /// Merges into a new cluster of one node, and opens that node's tables.
    fn merge_into(
        &self,
        name: &str,
        backup: Option<RestoreSource>,
        accept_loss: &[u32],
    ) -> Result<(MergeResult, Arc<dyn Tables>), Error> {
        let survivors = vec![self.survivor.clone()];
        let accept_loss = accept_loss.iter().copied();
        let sources = MergeSources { survivors, backup, accept_loss: accept_loss.collect() };
        let config = node_config(self.dir.path(), name, 1);
        let result = merge(&sources, &config, None, false)?;
        let NodeStorage { journal, tables, .. } = disk::open(&config)?;
        journal.close();
        Ok((result, tables))
    }
}

#[test]
fn shard_without_a_survivor_comes_from_the_backup_or_is_given_up_explicitly() {
    let disaster = Disaster::new();
    let Disaster { lost, receiver, .. } = &disaster;
    let read = |tables: &Arc<dyn Tables>, key: Bytes| {
        tables.get(&key).expect("readable").expect("the row exists")
    };
    let refusal = disaster.merge_into("refused", None, &[]).err().expect("a shard has no copy");
    assert!(refusal.to_string().contains(&format!("no survivor has shards {lost}:")), "{refusal}");
    assert!(!disaster.dir.path().join("refused").exists());

    let (result, tables) = disaster.merge_into("partial", None, &[lost.0]).expect("accepted");
    assert_eq!(result.repairs.suspended_users, BTreeSet::from([receiver.clone()]));
    let account = row::decode_account(&read(&tables, keys::user(receiver))).expect("valid");
    assert_eq!(account.state, AccountState::Suspended, "nobody else can take the id");

    let account = row::encode_account(&row::Account { state: AccountState::Active, ..account });
    let backup = disaster.write_backup(account.clone());
    let (result, tables) = disaster.merge_into("whole", Some(backup), &[]).expect("complete");
    for ShardPlan { shard, copies, .. } in &result.shards {
        let expected = if *shard == lost.0 { CopySource::Backup } else { CopySource::Node(1) };
        assert_eq!(copies.iter().map(|copy| copy.source).collect::<Vec<_>>(), [expected]);
    }
    assert_eq!(result.repairs, MergeRepairs { list_entries: 2, ..MergeRepairs::default() });
    assert_eq!((result.node.history_epoch, result.node.report.users), (1, 2));
    assert_eq!(read(&tables, keys::user(receiver)), account);
    read(&tables, keys::message(disaster.conversation(), Seq(1)));
    read(&tables, keys::list_entry(receiver, disaster.conversation()));
    assert!(!result.node.data.join(SCRATCH_DIR).exists());
}

#[test]
fn asset_is_granted_to_each_conversation_that_references_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node_config = node_config(dir.path(), "new", 1);
    let storage = disk::open(&node_config).expect("it is new");
    let put = |key, value| offline::put_row(&*storage.tables, key, value).expect("writable");
    let user = |name: &str| UserId::parse(name).expect("valid");
    let [id, lost] = [1, 2].map(|byte| AssetId::new([byte; 16]));
    let conversations =
        || (0..100_000).map(|n| ConversationId::direct(&user("anna"), &user(&format!("ben{n}"))));
    // The repair pass goes through the slots in order. Choose two conversations so that it reaches
    // one before the asset's record and the other after it.
    let before = conversations().find(|other| other.slot() < id.slot()).expect("a lower slot");
    let after = conversations().find(|other| other.slot() > id.slot()).expect("a higher slot");
    let asset = Asset {
        owner: user("anna"),
        size: 1,
        sha256: Digest([0; 32]),
        name: String::new(),
        media_type: "text/plain".to_owned(),
        created_at: Timestamp(1),
        holders: [Holder(1)].into(),
        grants: BTreeMap::new(),
        holds: Default::default(),
        withdrawn: false,
    };
    put(keys::asset(id), row::encode_asset(&asset));
    put(keys::grant_epoch(after), row::encode_grant_epoch(GrantEpoch(3)));
    for (conversation, asset, seq) in [(before, id, 1), (before, id, 2), (after, id, 1)] {
        put(keys::attachment(conversation, asset, Seq(seq)), Bytes::new());
    }
    put(keys::attachment(after, lost, Seq(2)), Bytes::new());

    let config = bootstrap(&node_config);
    let mut repairs = MergeRepairs::default();
    let repairer =
        Repairer { storage: &storage, sources: Vec::new(), config: &config, node: NodeId(1) };
    repairer.run(&mut repairs).expect("writable");
    assert_eq!((repairs.grants, repairs.attachments_unavailable), (2, 1));
    let record = storage.tables.get(&keys::asset(id)).expect("readable").expect("it exists");
    let grants = row::decode_asset(&record).expect("valid").grants;
    assert_eq!(grants, BTreeMap::from([(before, GrantEpoch(0)), (after, GrantEpoch(3))]));
    storage.journal.close();
}

#[test]
fn node_of_a_larger_new_cluster_keeps_only_the_shards_placed_on_it() {
    let disaster = Disaster::new();
    let survivors = vec![disaster.survivor.clone()];
    let accept_loss = [disaster.lost.0].into();
    let config = node_config(disaster.dir.path(), "new", 2);
    let sources = MergeSources { survivors, backup: None, accept_loss };
    merge(&sources, &config, None, false).expect("the loss is accepted");
    // The new cluster has the same nodes as the old one, and so the same placement.
    let NodeStorage { journal, tables, .. } = disk::open(&config).expect("it was prepared");
    let has_row = |key: Bytes| tables.get(&key).expect("readable").is_some();
    assert!(has_row(keys::user(&disaster.sender)));
    assert!(!has_row(keys::user(&disaster.receiver)) && !has_row(keys::applied(disaster.lost)));
    let logs = journal.groups();
    assert!(logs.len() == 2 && !logs.contains(&disaster.lost.0), "{logs:?}");
    journal.close();
}

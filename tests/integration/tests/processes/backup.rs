//! Tests of backups taken from a cluster in use, and of new clusters restored from them.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use node::backup::{self, Error, RestoreSource};
use serde_json::{Value, json};
use tests::backups::{
    back_up, backup_source, backup_status, start_backup, timestamp_ms, verify, wait_for_backup,
};
use tests::{
    ChatConnection, Cluster, ClusterBuilder, ExternalClient, SmallDisk, now_ms, wait_until,
    with_timeout,
};
use tokio::task::JoinHandle;

/// A config that throttles the backup, so that many writes happen while it runs. With this config,
/// the log is archived only when a backup begins.
const THROTTLED_BACKUP_CONFIG: &str =
    "[backup]\nlog_every_seconds = 3600\nkeep = 2\nbytes_per_second = 75000\n";
/// The number of direct conversations; more than there are shards.
const PAIRS: usize = 6;
/// The pause between a client's operations during a backup. At full speed the clients would starve
/// the machine.
const WORKLOAD_PAUSE: Duration = Duration::from_millis(50);
/// The number of messages that each sender sends before the backup starts.
const MESSAGES_BEFORE_BACKUP: usize = 30;
/// The free space on the test's small disk.
///
/// Backups always leave 23 MiB of such a disk free. A file of `FILE_BYTES` therefore fits only
/// after the space of another such file has been reclaimed.
const FREE_MIB: u64 = 32;
const FILE_BYTES: u32 = 16 << 20;

fn named_cluster(name: &str, nodes: u64) -> ClusterBuilder {
    Cluster::builder().nodes(nodes).config(&format!("cluster.id = '{name}'"))
}

async fn restore(
    source: &RestoreSource,
    cluster: &Cluster,
    node: u64,
) -> Result<backup::RestoreResult, Error> {
    let source = source.clone();
    let config = cluster.config(node);
    let restored =
        tokio::task::spawn_blocking(move || backup::restore(&source, &config, Default::default()));
    restored.await.expect("no panic")
}

/// Restores a backup into a new cluster of `nodes` nodes, and starts it.
async fn start_from_backup(source: &RestoreSource, name: &str, nodes: u64) -> Cluster {
    let mut cluster = named_cluster(name, nodes).prepare();
    for node in 1..=nodes {
        let restored = restore(source, &cluster, node).await.expect("a valid backup");
        assert_eq!((restored.node.cluster.as_str(), restored.node.history_epoch), (name, 1));
    }
    cluster.start_all().await;
    cluster
}

/// A user who sends numbered messages to a peer.
struct MessageSender {
    client: ExternalClient,
    peer: String,
    chat: ChatConnection,
    acks: Vec<Value>,
}

impl MessageSender {
    async fn register(cluster: &Cluster, node: u64, user: &str, peer: &str) -> Self {
        let client = cluster.create_user(node, user).await;
        let chat = client.open_chat().await;
        Self { client, peer: peer.to_owned(), chat, acks: Vec::new() }
    }

    async fn send_next(&mut self) {
        let id = format!("m{}", self.acks.len() + 1);
        let text = format!("{} says {id}", self.client.user);
        let stored = self.chat.send_text_ok(&self.peer, &id, &text).await;
        self.acks.push(stored);
    }

    /// Asserts that the restored history has no gaps, and has the first `acked_count` acknowledged
    /// messages with their original seq and timestamp.
    async fn assert_restored(&self, node: std::net::SocketAddr, acked_count: usize) {
        let history = self.client.via(node).history(&self.peer).await;
        let seqs = history.iter().map(|message| message["sequence"].as_u64());
        assert!(seqs.eq((1..=history.len() as u64).map(Some)), "seqs are 1..n without a gap");
        for stored in &self.acks[..acked_count] {
            let seq = stored["sequence"].as_u64().expect("a seq");
            let restored = &history[usize::try_from(seq).expect("small") - 1];
            assert_eq!(
                (&restored["messageId"], &restored["senderId"]),
                (&stored["messageId"], &json!(self.client.user))
            );
            assert_eq!(
                restored["serverTimestamp"], stored["timestamp"],
                "the timestamp is preserved: {restored} {stored}"
            );
        }
    }
}

async fn register_senders(cluster: &Cluster) -> Vec<MessageSender> {
    let mut all = Vec::new();
    for n in 0..PAIRS {
        let one = format!("one-{n}");
        let other = format!("other-{n}");
        all.push(MessageSender::register(cluster, 1 + n as u64 % 3, &one, &other).await);
        all.push(MessageSender::register(cluster, 1 + (n + 1) as u64 % 3, &other, &one).await);
    }
    all
}

/// Spawns a task that sends messages until `stop` is set.
fn spawn_sending(mut sender: MessageSender, stop: Arc<AtomicBool>) -> JoinHandle<MessageSender> {
    tokio::spawn(async move {
        while !stop.load(Ordering::Relaxed) {
            sender.send_next().await;
            tokio::time::sleep(WORKLOAD_PAUSE).await;
        }
        sender
    })
}

/// Spawns a task that registers users and creates groups until `stop` is set. The task returns the
/// number of groups.
///
/// Its purpose is to write rows that refer to each other, such as a group and its members'
/// accounts, in between two steps of a running backup.
fn spawn_group_creation(cluster: &Cluster, stop: Arc<AtomicBool>) -> JoinHandle<u64> {
    let node = cluster.plain_address(2);
    tokio::spawn(async move {
        let mut number = 0;
        while !stop.load(Ordering::Relaxed) {
            let name = |role: &str| format!("late-{role}-{number}");
            let owner = ExternalClient::register(node, &name("owner")).await;
            ExternalClient::register(node, &name("guest")).await;
            let group =
                json!({ "groupId": name("group"), "name": "G", "members": [name("guest")] });
            owner.request_ok("POST", "/v1/groups", Some(&group)).await;
            number += 1;
            tokio::time::sleep(WORKLOAD_PAUSE).await;
        }
        number
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_data_is_restored_into_a_cluster_of_any_size() {
    // Each node holds three of the five shards, so the backup reads the others from other nodes.
    let mut old = named_cluster("old", 5).config(THROTTLED_BACKUP_CONFIG).start().await;
    let mut senders = register_senders(&old).await;
    for _ in 0..MESSAGES_BEFORE_BACKUP {
        futures::future::join_all(senders.iter_mut().map(MessageSender::send_next)).await;
    }
    let owner = &senders[0].client;
    let file: Vec<u8> = (0..200_000_u32).map(|n| (n % 251) as u8).collect();
    let uri = owner.upload("application/octet-stream", &file).await;
    owner.upload("text/plain", b"").await;
    let group = json!({ "groupId": "crew", "name": "The crew", "members": ["one-1", "one-2"] });
    owner.request_ok("POST", "/v1/groups", Some(&group)).await;
    let mut chat = owner.open_chat().await;
    let mut item = chat.group_message("crew", "g1", "hello");
    item["attachment"] = json!(true);
    item["attachmentURI"] = json!(uri);
    chat.send_ok(item).await;

    // The workload continues during the backup. A disconnected client would fail the test.
    let stop = Arc::new(AtomicBool::new(false));
    let backup_id = start_backup(&old, 2).await;
    let send_tasks: Vec<_> =
        senders.into_iter().map(|one| spawn_sending(one, Arc::clone(&stop))).collect();
    let group_task = spawn_group_creation(&old, Arc::clone(&stop));
    let entry = wait_for_backup(&old, 2, &backup_id).await;
    stop.store(true, Ordering::Relaxed);
    let senders = futures::future::join_all(send_tasks).await;
    let senders: Vec<MessageSender> =
        senders.into_iter().map(|one| one.expect("no panic")).collect();
    let groups_created = group_task.await.expect("no panic");
    assert!(groups_created > 0, "groups were created during the backup");
    assert!(
        senders.iter().all(|one| one.acks.len() > MESSAGES_BEFORE_BACKUP),
        "all senders continued during the backup"
    );
    assert_eq!((&entry["assets"], &entry["assetsMissing"]), (&json!(2), &json!(0)), "{entry}");
    let first_backup = Some(backup_id.parse().expect("a valid backup id"));
    let source = RestoreSource { backup: first_backup, ..backup_source(&old, 2) };
    archive_log_and_stop(&mut old, 2).await;
    let replayed = verify(&backup_source(&old, 2)).await.expect("the log archive is readable");
    let sent: usize = senders.iter().map(|one| one.acks.len()).sum();
    assert_eq!(replayed.report.problems, Vec::<String>::new());
    assert!(replayed.report.messages > sent as u64, "{sent} were sent: {:?}", replayed.report);

    let verified = verify(&source).await.expect("the backup is readable");
    assert_eq!(verified.report.problems, Vec::<String>::new());
    assert!(
        verified.report.messages >= (2 * PAIRS * MESSAGES_BEFORE_BACKUP) as u64,
        "{:?}",
        verified.report
    );
    for (name, nodes) in [("new", 3), ("larger", 4)] {
        let mut new = start_from_backup(&source, name, nodes).await;
        for (n, sender) in senders.iter().enumerate() {
            let node = new.plain_address(1 + n as u64 % nodes);
            sender.assert_restored(node, MESSAGES_BEFORE_BACKUP).await;
        }
        assert_cluster_is_usable(&new, nodes, &file, &uri).await;
        assert_conversation_lists_complete(&new, groups_created).await;
        new.stop_all().await;
    }
}

/// Starts a backup on `node` to make it archive the logs, which is a backup's first step. Then
/// stops the cluster without waiting for the backup to finish.
async fn archive_log_and_stop(cluster: &mut Cluster, node: u64) {
    let archive = backup_source(cluster, node).dir.join("log");
    let segments = || backup::list(&archive).expect("the log archive is readable").len();
    let before = segments();
    start_backup(cluster, node).await;
    wait_until("the logs are archived", async || segments() != before).await;
    cluster.stop_all().await;
}

/// Asserts that passwords still work, the group and the asset are intact, and a new message gets
/// the next seq.
async fn assert_cluster_is_usable(new: &Cluster, nodes: u64, file: &[u8], uri: &str) {
    let node = new.plain_address(nodes);
    let client = ExternalClient::log_in(node, "one-1", "new").await;
    let group = client.request_ok("GET", "/v1/groups/crew", None).await;
    assert_eq!(group["members"].as_array().map(Vec::len), Some(3), "{group}");
    let history = client.history("crew").await;
    assert_eq!((history.len(), &history[0]["attachmentURI"][0]), (1, &json!(uri)), "{history:?}");
    let response = client.request_raw("GET", uri, &[], b"").await;
    assert_eq!(response.status, 200);
    assert!(response.body == file, "the asset's bytes are unchanged");
    let mut chat = client.open_chat().await;
    let item = chat.group_message("crew", "g2", "and on");
    assert_eq!(chat.send_ok(item).await["sequence"], json!(2));
}

/// Asserts that every member of a restored group has an account, and has the group in their
/// conversation list.
async fn assert_conversation_lists_complete(new: &Cluster, groups_created: u64) {
    let node = new.plain_address(1);
    let mut groups = 0;
    let mut accounts = 0;
    for number in 0..groups_created {
        let name = |role: &str| format!("late-{role}-{number}");
        let login =
            json!({ "userId": name("owner"), "password": tests::PASSWORD, "deviceName": "d" });
        let (status, session) = new.api(1).call("POST /v1/sessions", login).await;
        if status != 201 {
            continue;
        }
        accounts += 1;
        let owner = ExternalClient::from_session(node, &session);
        let path = format!("/v1/groups/{}", name("group"));
        if owner.request_json("GET", &path, None).await.0 != 200 {
            continue;
        }
        groups += 1;
        for role in ["owner", "guest"] {
            let member = ExternalClient::log_in(node, &name(role), "e").await;
            // The update of the member's conversation list may still have been in a shard's outbox
            // at the time of the backup. The restored cluster delivers such pending updates now, so
            // wait for that.
            wait_until("the group is listed", async || {
                let list = member.request_ok("GET", "/v1/conversations", None).await;
                let items = list["conversations"].as_array().expect("a list");
                items.iter().any(|item| item["groupId"] == name("group"))
            })
            .await;
        }
    }
    assert!(accounts > 0 && accounts >= groups, "{accounts} accounts, {groups} groups");
}

/// Waits until the log archive of node 1 covers everything up to `at_ms`.
async fn wait_for_log_archive(cluster: &Cluster, at_ms: u64) {
    wait_until("the log is archived", async || {
        let response = backup_status(cluster, 1).await;
        let windows = response["restoreWindows"].as_array().expect("a list");
        assert!(windows.len() <= 1, "the log archive has no gap: {response}");
        // The window's end is reported in whole seconds.
        windows.iter().any(|window| timestamp_ms(&window["until"]) > at_ms)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn point_in_time_restore_reaches_any_time_after_a_backup() {
    let mut old = named_cluster("old", 1).config("[backup]\nlog_every_seconds = 1\n").start().await;
    let node = old.plain_address(1);
    let anna = ExternalClient::register(node, "anna").await;
    ExternalClient::register(node, "ben").await;
    let mut chat = anna.open_chat().await;
    chat.send_text_ok("ben", "m1", "before the backup").await;
    back_up(&old, 1).await;
    // The following are written after the backup, so only the log archive has them: a user, an
    // asset, and a message that refers to both.
    ExternalClient::register(node, "carl").await;
    let uri = anna.upload("text/plain", b"a file").await;
    let mut item = chat.message("carl", "m2", "before the moment");
    item["attachment"] = json!(true);
    item["attachmentURI"] = json!(uri);
    let last = chat.send_ok(item).await;
    let moment_ms = moment_between_writes().await;
    let path = format!("/v1/messages/{}", last["canonicalId"].as_str().expect("a canonical id"));
    anna.request_ok("DELETE", &path, None).await;
    let after = chat.send_text_ok("carl", "m3", "after the moment").await;
    wait_for_log_archive(&old, timestamp_ms(&after["timestamp"])).await;
    old.stop_all().await;

    let newest = backup_source(&old, 1);
    let moment = RestoreSource { to_ms: Some(moment_ms), ..newest.clone() };
    let then = vec!["before the moment"];
    let now = vec!["", "after the moment"];
    for (source, name, expected_texts) in [(&moment, "then", then), (&newest, "now", now)] {
        let mut new = start_from_backup(source, name, 1).await;
        let anna = ExternalClient::log_in(new.plain_address(1), "anna", "new").await;
        assert_eq!(anna.history("ben").await.len(), 1);
        let history = anna.history("carl").await;
        let texts: Vec<&Value> = history.iter().map(|one| &one["messageText"]).collect();
        assert_eq!(texts, expected_texts, "{name}");
        // Anna can always read the asset; Carl only until the message that refers to it is deleted.
        let carl = ExternalClient::log_in(new.plain_address(1), "carl", "new").await;
        let file = anna.request_raw("GET", &uri, &[], b"").await;
        assert_eq!((file.status, &file.body[..]), (200, &b"a file"[..]), "{name}");
        let status = carl.request_raw("GET", &uri, &[], b"").await.status;
        assert_eq!(status, if name == "then" { 200 } else { 403 });
        let next = anna.open_chat().await.send_text_ok("carl", "m4", "and on").await;
        assert_eq!(next["sequence"], json!(expected_texts.len() + 1));
        new.stop_all().await;
    }
}

/// Returns a time that is after every write acknowledged so far, and before every later write.
///
/// A message's own timestamp cannot be used for this, because it is taken before the message is
/// committed.
async fn moment_between_writes() -> u64 {
    // Log entries have millisecond timestamps.
    let pause = || tokio::time::sleep(Duration::from_millis(10));
    pause().await;
    let now = now_ms();
    pause().await;
    now
}

/// Splits a shard in half through node 1, and waits until the new shard has a leader.
async fn split_shard(cluster: &Cluster, shard: u32) {
    let operator = cluster.operator().await;
    let split = format!("POST /v1/cluster/shards/{shard}/split");
    with_timeout(async {
        // A split is refused while the shard is moving or in another split.
        let response = loop {
            match operator.call(&split, json!({})).await {
                (200..300, response) => break response,
                _ => tokio::time::sleep(WORKLOAD_PAUSE).await,
            }
        };
        let get_new_shard = format!("GET /v1/cluster/shards/{}", response["to"]);
        while !operator.call(&get_new_shard, Value::Null).await.1["leader"].is_number() {
            tokio::time::sleep(WORKLOAD_PAUSE).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn point_in_time_restore_works_before_between_and_after_shard_splits() {
    let mut old = named_cluster("old", 1)
        .config("[backup]\nlog_every_seconds = 1\n")
        .config("cluster.shards = 1")
        .start()
        .await;
    let mut senders = Vec::new();
    for n in 0..PAIRS {
        let one = format!("one-{n}");
        let other = format!("other-{n}");
        old.create_user(1, &other).await;
        senders.push(MessageSender::register(&old, 1, &one, &other).await);
    }
    back_up(&old, 1).await;
    let mut moments = Vec::new();
    // The second split divides the shard that the first one created.
    for shard in [Some(1), Some(2), None] {
        futures::future::join_all(senders.iter_mut().map(MessageSender::send_next)).await;
        moments.push(moment_between_writes().await);
        if let Some(shard) = shard {
            split_shard(&old, shard).await;
        }
    }
    wait_for_log_archive(&old, moments[2]).await;
    old.stop_all().await;

    for (sent, moment) in (1..).zip(moments) {
        let source = RestoreSource { to_ms: Some(moment), ..backup_source(&old, 1) };
        let mut new = start_from_backup(&source, "new", 1).await;
        for sender in &senders {
            sender.assert_restored(new.plain_address(1), sent).await;
            let client =
                ExternalClient::log_in(new.plain_address(1), &sender.client.user, "new").await;
            let next = client.open_chat().await.send_text_ok(&sender.peer, "next", "and on").await;
            assert_eq!(next["sequence"], json!(sent + 1), "no later message was restored");
        }
        new.stop_all().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_on_a_full_disk_reclaims_log_that_only_older_backups_need() {
    let temp_dir = tempfile::tempdir().expect("a temporary directory");
    let dir = temp_dir.path().join("backups");
    let Some(disk) = SmallDisk::mount(&dir) else { return };
    let extra_config = format!("[backup]\ndir = \"{}\"\nlog_every_seconds = 1\n", dir.display());
    let mut old = named_cluster("old", 1).config(&extra_config).start().await;
    let anna = old.create_user(1, "anna").await;
    old.create_user(1, "ben").await;
    let mut chat = anna.open_chat().await;
    for number in 1..=2_u32 {
        back_up(&old, 1).await;
        // Make every chunk of the file different, because the backup would deduplicate identical
        // chunks.
        let words = (0..FILE_BYTES / 4).map(|word| word | (number << 24));
        let file: Vec<u8> = words.flat_map(u32::to_le_bytes).collect();
        anna.upload("application/octet-stream", &file).await;
        let ack = chat.send_text_ok("ben", &format!("m{number}"), "behind the file").await;
        wait_for_log_archive(&old, timestamp_ms(&ack["timestamp"])).await;
    }
    disk.fill_but(FREE_MIB);
    let entry = back_up(&old, 1).await;
    assert_eq!((&entry["assets"], &entry["assetsMissing"]), (&json!(2), &json!(0)), "{entry}");
    // Later messages are still archived.
    let ack = chat.send_text_ok("ben", "m3", "and on").await;
    wait_for_log_archive(&old, timestamp_ms(&ack["timestamp"])).await;
    old.stop_all().await;
}

fn chunk_files(source: &RestoreSource) -> Vec<PathBuf> {
    let dirs = std::fs::read_dir(source.dir.join("chunks")).expect("chunks");
    let files =
        dirs.flat_map(|dir| std::fs::read_dir(dir.expect("readable").path()).expect("readable"));
    files.map(|file| file.expect("readable").path()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_restores_fail_with_a_specific_error_and_write_nothing() {
    let mut old = named_cluster("old", 1).start().await;
    let anna = old.create_user(1, "anna").await;
    old.create_user(1, "ben").await;
    anna.open_chat().await.send_text_ok("ben", "m1", "hello").await;
    let entry = back_up(&old, 1).await;
    old.stop_all().await;
    let source = backup_source(&old, 1);
    let mut new = named_cluster("new", 1).prepare();
    let refused =
        |error: Result<backup::RestoreResult, Error>| error.expect_err("the restore is refused");

    // A restore under the old cluster's name is refused, because the old nodes could then join the
    // new cluster.
    let same = named_cluster("old", 1).prepare();
    assert!(matches!(refused(restore(&source, &same, 1).await), Error::Refused(_)));
    // A well-formed but different key does not decrypt the backup.
    let other = new.node_dir(1).join("other.key");
    std::fs::write(&other, [9; 32]).expect("writable");
    let wrong_key = RestoreSource { key: other, ..source.clone() };
    assert!(matches!(verify(&wrong_key).await, Err(Error::WrongKey { .. })));
    assert!(matches!(refused(restore(&wrong_key, &new, 1).await), Error::WrongKey { .. }));
    // A restore to a time before the first backup is refused.
    let early = RestoreSource { to_ms: Some(1), ..source.clone() };
    assert!(matches!(refused(restore(&early, &new, 1).await), Error::NotFound { .. }));
    // A restore into a data directory that is not empty is refused.
    std::fs::create_dir_all(new.node_dir(1).join("data")).expect("writable");
    std::fs::write(new.node_dir(1).join("data/theirs"), "x").expect("writable");
    assert!(matches!(refused(restore(&source, &new, 1).await), Error::NotEmpty { .. }));
    std::fs::remove_file(new.node_dir(1).join("data/theirs")).expect("valid");
    // A restore is refused if one bit is flipped in any chunk, or in the manifest.
    let manifest =
        source.dir.join(entry["id"].as_str().expect("a backup id")).join("manifest.json");
    let files = chunk_files(&source);
    assert!(files.len() >= 5, "{files:?}");
    for file in files.iter().chain([&manifest]) {
        let original = std::fs::read(file).expect("readable");
        let mut corrupted = original.clone();
        let middle = corrupted.len() / 2;
        corrupted[middle] ^= 0x02;
        std::fs::write(file, &corrupted).expect("writable");
        let error = verify(&source).await.expect_err("the flipped bit is detected");
        assert!(matches!(error, Error::Damaged { .. }), "{}: {error}", file.display());
        assert!(matches!(refused(restore(&source, &new, 1).await), Error::Damaged { .. }));
        std::fs::remove_file(file).expect("valid");
        assert!(verify(&source).await.is_err(), "{} is missing", file.display());
        std::fs::write(file, &original).expect("writable");
    }
    let data = new.node_dir(1).join("data");
    for (dir, files) in [(&new.node_dir(1), 7), (&data, 0)] {
        assert_eq!(
            std::fs::read_dir(dir).expect("readable").count(),
            files,
            "failed restores leave no files behind"
        );
    }
    assert!(verify(&source).await.expect("the backup is intact again").report.problems.is_empty());
    assert!(restore(&source, &new, 1).await.is_ok());
    assert!(matches!(refused(restore(&source, &new, 1).await), Error::NotEmpty { .. }));

    // Simulate a power loss in the middle of a restore. The node must refuse to start until the
    // restore is repeated.
    let entries = std::fs::read_dir(&data).expect("readable").map(|entry| entry.expect("readable"));
    let names: Vec<String> =
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    std::fs::create_dir(data.join("restoring")).expect("writable");
    std::fs::write(data.join("restoring/moving"), names.join("\n")).expect("writable");
    std::fs::rename(data.join("tables"), data.join("restoring/tables"))
        .expect("both paths are on one file system");
    let error = new.refused_start(1).await;
    assert!(error.contains("run it again"), "{error}");
    assert!(restore(&source, &new, 1).await.is_ok());
    new.start_node(1);
    new.wait_ready(1).await;
}

//! Backups of a cluster that is in use, and new clusters that begin with them.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use node::backup::{self, Error, Source, Verified};
use serde_json::{Value, json};
use tests::{Chat, Cluster, Shape, SmallDisk, Stranger, http, in_time};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// So slow that much happens while a backup is made.
const SLOWLY: &str = "[backup]\nevery_seconds = 0\nkeep = 2\nbytes_per_second = 150000\n";
/// Conversations of two; more than there are shards.
const PAIRS: usize = 6;
/// Between two things that one of them does while a backup is made: all at full speed would keep the machine from everything else.
const PAUSE: Duration = Duration::from_millis(50);
/// Messages that each says before anything else happens.
const SAID_BEFORE: usize = 30;
/// Of a small disk backups leave 23 MiB to others. With so much more free there is no room for a file of the size below, but with
/// what another one takes.
const FREE_MIB: u64 = 32;
const FILE_BYTES: u32 = 16 << 20;

async fn cluster(name: &str, shape: Shape, more: &str) -> Cluster {
    let mut cluster = Cluster::prepare_as(name, shape, more);
    for node in 1..=shape.nodes {
        cluster.start_node(node);
    }
    for node in 1..=shape.nodes {
        cluster.wait_ready(node).await;
    }
    cluster
}

/// Has a node make a backup and waits for it; what the node lists of it.
async fn back_up(cluster: &Cluster, node: u64) -> Value {
    let id = begin(cluster, node).await;
    finished(cluster, node, &id).await
}

async fn begin(cluster: &Cluster, node: u64) -> String {
    let address = cluster.operations_address(node);
    let (status, begun) = http::json(address, "POST", "/backup", None, None).await;
    assert_eq!(status, 202, "{begun}");
    begun["id"].as_str().expect("a name").to_owned()
}

async fn finished(cluster: &Cluster, node: u64, id: &str) -> Value {
    let address = cluster.operations_address(node);
    in_time(async {
        loop {
            let (status, told) = http::json(address, "GET", "/backups", None, None).await;
            assert_eq!(status, 200, "{told}");
            assert_eq!(told["failed"], Value::Null, "{told}");
            let backups = told["backups"].as_array().expect("a list");
            let made = backups.iter().find(|made| made["id"] == id);
            // It is there before those that it takes the place of are gone; only then it has ended.
            let goes_on = told["running"]["id"] == id;
            match made {
                Some(made) if !goes_on => return made.clone(),
                _ => assert!(goes_on, "it is being made, or it is made: {told}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await
}

/// Where a node keeps its backups, and with what key.
fn source(cluster: &Cluster, node: u64) -> Source {
    let data = cluster.home(node).join("data");
    Source { folder: data.join("backups"), key: data.join("backup.key"), backup: None, to_ms: None }
}

async fn verify(source: &Source) -> Result<Verified, Error> {
    let source = source.clone();
    let scratch = tempfile::tempdir().expect("a folder");
    let verified = tokio::task::spawn_blocking(move || backup::verify(&source, scratch.path()));
    verified.await.expect("no panic")
}

async fn restore(source: &Source, cluster: &Cluster, node: u64) -> Result<backup::Restored, Error> {
    let (source, config) = (source.clone(), cluster.config(node));
    let restored = tokio::task::spawn_blocking(move || backup::restore(&source, &config, None));
    restored.await.expect("no panic")
}

/// A new cluster of so many nodes with the state of a backup.
async fn begin_with(source: &Source, name: &str, nodes: u64) -> Cluster {
    let shape = Shape { nodes, ..Shape::default() };
    let mut cluster = Cluster::prepare_as(name, shape, SLOWLY);
    for node in 1..=nodes {
        let restored = restore(source, &cluster, node).await.expect("a sound backup");
        assert_eq!((restored.cluster.as_str(), restored.history_epoch), (name, 1));
        cluster.start_node(node);
    }
    for node in 1..=nodes {
        cluster.wait_ready(node).await;
    }
    cluster
}

/// One who says numbered messages to another.
struct Speaker {
    who: Stranger,
    peer: String,
    chat: Chat,
    said: Vec<Value>,
}

impl Speaker {
    async fn arrive(cluster: &Cluster, node: u64, user: &str, peer: &str) -> Self {
        let who = Stranger::arrive(cluster.plain_address(node), user).await;
        let chat = who.chat().await;
        Self { who, peer: peer.to_owned(), chat, said: Vec::new() }
    }

    async fn say(&mut self) {
        let id = format!("m{}", self.said.len() + 1);
        let text = format!("{} says {id}", self.who.user);
        let stored = self.chat.stored(&self.peer, &id, &text).await;
        self.said.push(stored);
    }

    /// The restored history has all that was acknowledged at that time at its place, and nothing that was never said.
    async fn assert_kept(&self, node: std::net::SocketAddr, said_before: usize) {
        let history = self.who.at(node).history(&self.peer).await;
        let places = history.iter().map(|one| one["sequence"].as_u64());
        assert!(places.eq((1..=history.len() as u64).map(Some)), "1..n without a gap");
        for stored in &self.said[..said_before] {
            let place = stored["sequence"].as_u64().expect("a place");
            let kept = &history[usize::try_from(place).expect("small") - 1];
            assert_eq!(
                (&kept["messageId"], &kept["senderId"]),
                (&stored["messageId"], &json!(self.who.user))
            );
            assert_eq!(
                kept["serverTimestamp"], stored["timestamp"],
                "and so is its time: {kept} {stored}"
            );
        }
    }
}

async fn speakers(cluster: &Cluster) -> Vec<Speaker> {
    let mut all = Vec::new();
    for n in 0..PAIRS {
        let (one, other) = (format!("one-{n}"), format!("other-{n}"));
        all.push(Speaker::arrive(cluster, 1 + n as u64 % 3, &one, &other).await);
        all.push(Speaker::arrive(cluster, 1 + (n + 1) as u64 % 3, &other, &one).await);
    }
    all
}

/// Speaks for as long as nobody says that it is enough, at least a little.
fn keep_speaking(mut speaker: Speaker, enough: Arc<AtomicBool>) -> JoinHandle<Speaker> {
    tokio::spawn(async move {
        while !enough.load(Ordering::Relaxed) {
            speaker.say().await;
            tokio::time::sleep(PAUSE).await;
        }
        speaker
    })
}

/// New users who found groups with each other, while a backup is made: what refers and what it refers to come to be in
/// between its steps.
fn keep_founding(cluster: &Cluster, enough: Arc<AtomicBool>) -> JoinHandle<u64> {
    let node = cluster.plain_address(2);
    tokio::spawn(async move {
        let mut number = 0;
        while !enough.load(Ordering::Relaxed) {
            let name = |who: &str| format!("late-{who}-{number}");
            let owner = Stranger::arrive(node, &name("owner")).await;
            Stranger::arrive(node, &name("guest")).await;
            let group =
                json!({ "groupId": name("group"), "name": "G", "members": [name("guest")] });
            let (status, made) = owner.ask("POST", "/v1/groups", Some(&group)).await;
            assert_eq!(status, 201, "{made}");
            number += 1;
            tokio::time::sleep(PAUSE).await;
        }
        number
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_acknowledged_before_a_backup_is_in_a_new_cluster_of_any_size() {
    let mut old = cluster("old", Shape::default(), SLOWLY).await;
    let mut speakers = speakers(&old).await;
    for _ in 0..SAID_BEFORE {
        futures::future::join_all(speakers.iter_mut().map(Speaker::say)).await;
    }
    let owner = &speakers[0].who;
    let file: Vec<u8> = (0..200_000_u32).map(|n| (n % 251) as u8).collect();
    let uri = owner.upload("application/octet-stream", &file).await;
    owner.upload("text/plain", b"").await;
    let crew = json!({ "groupId": "crew", "name": "The crew", "members": ["one-1", "one-2"] });
    assert_eq!(owner.ask("POST", "/v1/groups", Some(&crew)).await.0, 201);
    let mut chat = owner.chat().await;
    let mut item = chat.to_group("crew", "g1", "hello");
    (item["attachment"], item["attachmentURI"]) = (json!(true), json!(uri));
    chat.accepted(item).await;

    // Everybody goes on while the backup is made; nobody is cut off, which would end this test.
    let enough = Arc::new(AtomicBool::new(false));
    let begun = begin(&old, 2).await;
    let speaking: Vec<_> =
        speakers.into_iter().map(|one| keep_speaking(one, Arc::clone(&enough))).collect();
    let founding = keep_founding(&old, Arc::clone(&enough));
    let made = finished(&old, 2, &begun).await;
    enough.store(true, Ordering::Relaxed);
    let speakers = futures::future::join_all(speaking).await;
    let speakers: Vec<Speaker> = speakers.into_iter().map(|one| one.expect("no panic")).collect();
    let founded = founding.await.expect("no panic");
    assert!(founded > 0, "groups came to be meanwhile");
    assert!(speakers.iter().all(|one| one.said.len() > SAID_BEFORE), "all went on");
    assert_eq!((&made["assets"], &made["assets_missing"]), (&json!(2), &json!(0)), "{made}");
    old.stop_all().await;

    let source = source(&old, 2);
    let verified = verify(&source).await.expect("it can be read");
    assert_eq!(verified.found.problems, Vec::<String>::new());
    assert!(verified.found.messages >= (2 * PAIRS * SAID_BEFORE) as u64, "{:?}", verified.found);
    for (name, nodes) in [("new", 3), ("alone", 1)] {
        let mut new = begin_with(&source, name, nodes).await;
        for (n, speaker) in speakers.iter().enumerate() {
            let node = new.plain_address(1 + n as u64 % nodes);
            speaker.assert_kept(node, SAID_BEFORE).await;
        }
        assert_lives_on(&new, nodes, &file, &uri).await;
        assert_lists_are_whole(&new, founded).await;
        new.stop_all().await;
    }
}

/// Passwords open sessions, groups and files are what they were, and what is said next follows.
async fn assert_lives_on(new: &Cluster, nodes: u64, file: &[u8], uri: &str) {
    let node = new.plain_address(nodes);
    let one = Stranger::log_in(node, "one-1", "new").await;
    let group = one.granted("GET", "/v1/groups/crew", None).await;
    assert_eq!(group["members"].as_array().map(Vec::len), Some(3), "{group}");
    let said = one.history("crew").await;
    assert_eq!((said.len(), &said[0]["attachmentURI"][0]), (1, &json!(uri)), "{said:?}");
    let answer = one.exchange("GET", uri, &[], b"").await;
    assert_eq!(answer.status, 200);
    assert!(answer.body == file, "the bytes are what they were");
    let mut chat = one.chat().await;
    let item = chat.to_group("crew", "g2", "and on");
    assert_eq!(chat.accepted(item).await["sequence"], json!(2));
}

/// Whoever is in a group has it in the list, and has an account.
async fn assert_lists_are_whole(new: &Cluster, founded: u64) {
    let node = new.plain_address(1);
    let (mut groups, mut accounts) = (0, 0);
    for number in 0..founded {
        let name = |who: &str| format!("late-{who}-{number}");
        let login =
            json!({ "userId": name("owner"), "password": tests::PASSWORD, "deviceName": "d" });
        let (status, session) = http::json(node, "POST", "/v1/sessions", None, Some(&login)).await;
        if status != 201 {
            continue;
        }
        accounts += 1;
        let owner = Stranger::with(node, &session);
        let path = format!("/v1/groups/{}", name("group"));
        if owner.ask("GET", &path, None).await.0 != 200 {
            continue;
        }
        groups += 1;
        for who in ["owner", "guest"] {
            let member = Stranger::log_in(node, &name(who), "e").await;
            // What was still owed when the backup was made is carried out now.
            in_time(async {
                loop {
                    let list = member.granted("GET", "/v1/conversations", None).await;
                    let lines = list["conversations"].as_array().expect("a list");
                    if lines.iter().any(|line| line["groupId"] == name("group")) {
                        return;
                    }
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            })
            .await;
        }
    }
    assert!(accounts > 0 && accounts >= groups, "{accounts} accounts, {groups} groups");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_backup_writes_what_changed_and_old_ones_give_way() {
    let more = "[backup]\nevery_seconds = 0\nkeep = 2\n";
    let shape = Shape { nodes: 1, shards: 2, engine: "fjall" };
    let old = cluster("old", shape, more).await;
    let anna = Stranger::arrive(old.plain_address(1), "anna").await;
    Stranger::arrive(old.plain_address(1), "ben").await;
    let mut chat = anna.chat().await;
    for n in 0..1500 {
        chat.send("ben", &format!("m{n}"), &"so many words ".repeat(40)).await;
    }
    chat.stored("ben", "last", "the last one").await;
    let file: Vec<u8> = (0..2_500_000_u32).map(|n| (n % 251) as u8).collect();
    anna.upload("application/octet-stream", &file).await;
    let first = back_up(&old, 1).await;
    assert_eq!(first["new_bytes"], first["bytes"], "{first}");
    chat.stored("ben", "one more", "one more").await;
    // Names are times in seconds.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let second = back_up(&old, 1).await;
    let share = second["new_bytes"].as_f64().expect("a number")
        / second["bytes"].as_f64().expect("a number");
    assert!(share < 0.5, "{share} of it was written anew: {second}");
    for backup in [&first, &second] {
        let id = backup["id"].as_str().expect("a name").parse().expect("a name");
        let verified = verify(&Source { backup: Some(id), ..source(&old, 1) }).await;
        assert_eq!(verified.expect("readable").found.problems, Vec::<String>::new());
    }
    tokio::time::sleep(Duration::from_millis(1100)).await;
    back_up(&old, 1).await;
    let left = backup::list(&source(&old, 1).folder).expect("a folder");
    let ids: Vec<&str> = left.iter().map(|one| one.id.as_str()).collect();
    assert_eq!(ids.len(), 2, "two are kept");
    assert_eq!(ids[0], second["id"].as_str().expect("a name"));
    for backup in &left {
        let verified = verify(&Source { backup: Some(backup.id.clone()), ..source(&old, 1) }).await;
        assert_eq!(
            verified.expect("nothing that they need is gone").found.problems,
            Vec::<String>::new()
        );
    }
    old.stop().await;
}

/// When a message was stored, or a time that a node told.
fn time_of(text: &Value) -> u64 {
    backup::parse_time(text.as_str().expect("a text")).expect("a time")
}

/// Waits until the log beside the backups of the first node has everything up to `at_ms`.
async fn kept_until(cluster: &Cluster, at_ms: u64) {
    let address = cluster.operations_address(1);
    in_time(async {
        loop {
            let (status, told) = http::json(address, "GET", "/backups", None, None).await;
            assert_eq!(status, 200, "{told}");
            let spans = told["any_moment"].as_array().expect("a list");
            assert!(spans.len() <= 1, "nothing was left out: {told}");
            // It is told in whole seconds.
            if spans.iter().any(|span| time_of(&span["until"]) > at_ms) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_goes_back_to_any_moment_after_a_backup() {
    let shape = Shape { nodes: 1, shards: 4, engine: "fjall" };
    let mut old = cluster("old", shape, "[backup]\nlog_every_seconds = 1\n").await;
    let node = old.plain_address(1);
    let anna = Stranger::arrive(node, "anna").await;
    Stranger::arrive(node, "ben").await;
    let mut chat = anna.chat().await;
    chat.stored("ben", "m1", "before the backup").await;
    back_up(&old, 1).await;
    // What is not in the backup: somebody, a file, and a message that speaks of both.
    Stranger::arrive(node, "carl").await;
    let uri = anna.upload("text/plain", b"a file").await;
    let mut item = chat.message("carl", "m2", "before the moment");
    (item["attachment"], item["attachmentURI"]) = (json!(true), json!(uri));
    let last = chat.accepted(item).await;
    // Entries bear milliseconds.
    tokio::time::sleep(Duration::from_millis(20)).await;
    let path = format!("/v1/messages/{}", last["canonicalId"].as_str().expect("a name"));
    anna.granted("DELETE", &path, None).await;
    let after = chat.stored("carl", "m3", "after the moment").await;
    kept_until(&old, time_of(&after["timestamp"])).await;
    old.stop_all().await;

    let newest = source(&old, 1);
    let moment = Source { to_ms: Some(time_of(&last["timestamp"])), ..newest.clone() };
    let (then, now) = (vec!["before the moment"], vec!["", "after the moment"]);
    for (source, name, said) in [(&moment, "then", then), (&newest, "now", now)] {
        let mut new = begin_with(source, name, 1).await;
        let anna = Stranger::log_in(new.plain_address(1), "anna", "new").await;
        assert_eq!(anna.history("ben").await.len(), 1);
        let history = anna.history("carl").await;
        let texts: Vec<&Value> = history.iter().map(|one| &one["messageText"]).collect();
        assert_eq!(texts, said, "{name}");
        // Anna may always read it. He may because it was sent to him.
        let carl = Stranger::log_in(new.plain_address(1), "carl", "new").await;
        let file = carl.exchange("GET", &uri, &[], b"").await;
        assert_eq!((file.status, &file.body[..]), (200, &b"a file"[..]), "{name}");
        let next = anna.chat().await.stored("carl", "m4", "and on").await;
        assert_eq!(next["sequence"], json!(said.len() + 1));
        new.stop_all().await;
    }
}

/// Has a shard of the first node split in half, and waits until both halves are in the map.
async fn split(cluster: &Cluster, operator: &str, shard: u32) {
    let (node, path) = (cluster.plain_address(1), format!("/v1/cluster/shards/{shard}/split"));
    let ask = async |method, path: &str, body: Option<Value>| {
        http::json(node, method, path, Some(operator), body.as_ref()).await
    };
    in_time(async {
        // The level that knows splits comes by itself, soon after the start.
        let begun = loop {
            match ask("POST", &path, Some(json!({}))).await {
                (200..300, begun) => break begun,
                _ => tokio::time::sleep(PAUSE).await,
            }
        };
        let half = format!("/v1/cluster/shards/{}", begun["to"]);
        while !ask("GET", &half, None).await.1["leader"].is_number() {
            tokio::time::sleep(PAUSE).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_goes_back_to_moments_before_between_and_behind_splits() {
    let shape = Shape { nodes: 1, shards: 1, engine: "fjall" };
    let mut old = cluster("old", shape, "[backup]\nlog_every_seconds = 1\n").await;
    let operator = old.operator("ada").await;
    let mut speakers = Vec::new();
    for n in 0..PAIRS {
        let (one, other) = (format!("one-{n}"), format!("other-{n}"));
        Stranger::arrive(old.plain_address(1), &other).await;
        speakers.push(Speaker::arrive(&old, 1, &one, &other).await);
    }
    back_up(&old, 1).await;
    let mut moments = Vec::new();
    // The second split is of what the first one made.
    for shard in [Some(1), Some(2), None] {
        futures::future::join_all(speakers.iter_mut().map(Speaker::say)).await;
        let last = speakers.iter().filter_map(|one| one.said.last());
        moments.extend(last.map(|said| time_of(&said["timestamp"])).max());
        // Entries bear milliseconds.
        tokio::time::sleep(Duration::from_millis(20)).await;
        if let Some(shard) = shard {
            split(&old, &operator, shard).await;
        }
    }
    kept_until(&old, moments[2]).await;
    old.stop_all().await;

    for (said, moment) in (1..).zip(moments) {
        let source = Source { to_ms: Some(moment), ..source(&old, 1) };
        let mut new = begin_with(&source, "new", 1).await;
        for speaker in &speakers {
            speaker.assert_kept(new.plain_address(1), said).await;
            let again = Stranger::log_in(new.plain_address(1), &speaker.who.user, "new").await;
            let next = again.chat().await.stored(&speaker.peer, "next", "and on").await;
            assert_eq!(next["sequence"], json!(said + 1), "nothing that came later is there");
        }
        new.stop_all().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_without_room_has_that_of_the_log_which_only_older_ones_need() {
    let place = tempfile::tempdir().expect("a folder");
    let folder = place.path().join("backups");
    let Some(disk) = SmallDisk::mount(&folder) else { return };
    let more = format!("[backup]\nfolder = \"{}\"\nlog_every_seconds = 1\n", folder.display());
    let old = cluster("old", Shape { nodes: 1, shards: 2, engine: "fjall" }, &more).await;
    let anna = Stranger::arrive(old.plain_address(1), "anna").await;
    Stranger::arrive(old.plain_address(1), "ben").await;
    let mut chat = anna.chat().await;
    for number in 1..=2_u32 {
        back_up(&old, 1).await;
        // No two pieces are alike: the same ones would be kept once.
        let words = (0..FILE_BYTES / 4).map(|word| word | (number << 24));
        let file: Vec<u8> = words.flat_map(u32::to_le_bytes).collect();
        anna.upload("application/octet-stream", &file).await;
        let said = chat.stored("ben", &format!("m{number}"), "behind the file").await;
        kept_until(&old, time_of(&said["timestamp"])).await;
    }
    disk.fill_but(FREE_MIB);
    let made = back_up(&old, 1).await;
    assert_eq!((&made["assets"], &made["assets_missing"]), (&json!(2), &json!(0)), "{made}");
    // What is said next is kept as before.
    let said = chat.stored("ben", "m3", "and on").await;
    kept_until(&old, time_of(&said["timestamp"])).await;
    old.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_failed_is_tried_again_after_a_pause_and_its_node_says_when() {
    let place = tempfile::tempdir().expect("a folder");
    let key = place.path().join("key");
    std::fs::write(&key, "no key").expect("writable");
    let more = format!("[backup]\nevery_seconds = 1\nkey = \"{}\"\n", key.display());
    let old = cluster("old", Shape { nodes: 1, shards: 2, engine: "fjall" }, &more).await;
    let address = old.operations_address(1);
    let told = in_time(async {
        loop {
            let (status, told) = http::json(address, "GET", "/backups", None, None).await;
            assert_eq!(status, 200, "{told}");
            if told["failed"] != Value::Null && told["running"] == Value::Null {
                return told;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    let now_ms = node::Clock::now(&node::SystemClock).0;
    assert!(time_of(&told["next_at"]) > now_ms + 5_000, "one is due each second: {told}");
    old.stop().await;
}

fn chunks(source: &Source) -> Vec<PathBuf> {
    let folders = std::fs::read_dir(source.folder.join("chunks")).expect("chunks");
    let files = folders
        .flat_map(|folder| std::fs::read_dir(folder.expect("readable").path()).expect("readable"));
    files.map(|file| file.expect("readable").path()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_wrong_with_a_backup_is_told_and_nothing_is_restored_from_it() {
    let shape = Shape { nodes: 1, shards: 2, engine: "fjall" };
    let mut old = cluster("old", shape, "[backup]\nevery_seconds = 0\n").await;
    let anna = Stranger::arrive(old.plain_address(1), "anna").await;
    Stranger::arrive(old.plain_address(1), "ben").await;
    anna.chat().await.stored("ben", "m1", "hello").await;
    let made = back_up(&old, 1).await;
    old.stop_all().await;
    let source = source(&old, 1);
    let mut new = Cluster::prepare_as("new", shape, "");
    let refused = |error: Result<backup::Restored, Error>| error.expect_err("it must be refused");

    // The same name would let old nodes take part.
    let same = Cluster::prepare_as("old", shape, "");
    assert!(matches!(refused(restore(&source, &same, 1).await), Error::Refused(_)));
    // Another key, however good, does not open it.
    let other = new.home(1).join("other.key");
    std::fs::write(&other, [9; 32]).expect("writable");
    let locked = Source { key: other, ..source.clone() };
    assert!(matches!(verify(&locked).await, Err(Error::WrongKey { .. })));
    assert!(matches!(refused(restore(&locked, &new, 1).await), Error::WrongKey { .. }));
    // A time before the first.
    let early = Source { to_ms: Some(1), ..source.clone() };
    assert!(matches!(refused(restore(&early, &new, 1).await), Error::NoBackup { .. }));
    // Somebody's data.
    std::fs::create_dir_all(new.home(1).join("data")).expect("writable");
    std::fs::write(new.home(1).join("data/theirs"), "x").expect("writable");
    assert!(matches!(refused(restore(&source, &new, 1).await), Error::NotEmpty { .. }));
    std::fs::remove_file(new.home(1).join("data/theirs")).expect("ours");
    // One bit of any chunk, or of the manifest.
    let manifest = source.folder.join(made["id"].as_str().expect("a name")).join("manifest.json");
    let files = chunks(&source);
    assert!(files.len() >= 5, "{files:?}");
    for file in files.iter().chain([&manifest]) {
        let whole = std::fs::read(file).expect("readable");
        let mut rotten = whole.clone();
        let middle = rotten.len() / 2;
        rotten[middle] ^= 0x02;
        std::fs::write(file, &rotten).expect("writable");
        let found = verify(&source).await.expect_err("a bit is not what it was");
        assert!(matches!(found, Error::Damaged { .. }), "{}: {found}", file.display());
        assert!(matches!(refused(restore(&source, &new, 1).await), Error::Damaged { .. }));
        std::fs::remove_file(file).expect("ours");
        assert!(verify(&source).await.is_err(), "{} is missing", file.display());
        std::fs::write(file, &whole).expect("writable");
    }
    let data = new.home(1).join("data");
    for (folder, files) in [(&new.home(1), 7), (&data, 0)] {
        assert_eq!(std::fs::read_dir(folder).expect("readable").count(), files, "nothing is left");
    }
    assert!(verify(&source).await.expect("whole again").found.problems.is_empty());
    assert!(restore(&source, &new, 1).await.is_ok());
    assert!(matches!(refused(restore(&source, &new, 1).await), Error::NotEmpty { .. }));

    // As if the power had gone when only some of it was in its place: nobody starts there before it was done again.
    let entries = std::fs::read_dir(&data).expect("readable").map(|entry| entry.expect("readable"));
    let names: Vec<String> =
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    std::fs::create_dir(data.join("restoring")).expect("writable");
    std::fs::write(data.join("restoring/moving"), names.join("\n")).expect("writable");
    std::fs::rename(data.join("tables"), data.join("restoring/tables")).expect("one disk");
    let half = node::run(new.config(1), CancellationToken::new()).await;
    let half = half.expect_err("it is half a node").to_string();
    assert!(half.contains("do it again"), "{half}");
    assert!(restore(&source, &new, 1).await.is_ok());
    new.start_node(1);
    new.wait_ready(1).await;
}

//! Tests backup, verification and restore through the binary, with real nodes and directories.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::path::PathBuf;

use serde_json::Value;

use crate::api::{metric, start_cluster_with};
use crate::node_clients::{TestCluster, TestNode};
use crate::synod;
use crate::synod::{TestHome, stderr, stdout};

/// Runs `register` or `login` for `user` against the node at index `node`.
fn authenticate(
    home: &TestHome,
    cluster: &TestCluster<'_>,
    node: usize,
    user: &str,
    command: &str,
) {
    let address = cluster.nodes[node].client.to_string();
    let ca = cluster.ca.to_str().expect("plain");
    authenticate_at(home, &address, ca, user, command);
}

fn authenticate_at(home: &TestHome, address: &str, ca: &str, user: &str, command: &str) {
    let password = home.dir.path().join("password");
    std::fs::write(&password, "correct horse battery").expect("writable");
    let password = password.to_str().expect("plain");
    let token = token_path(home, user);
    let connection_args = ["--addr", address, "--ca", ca, "--token-file", &token];
    let output =
        home.run(&[&[command, user, "--password-file", password][..], &connection_args].concat());
    assert!(output.status.success(), "{command}: {}", stderr(&output));
}

fn token_path(home: &TestHome, user: &str) -> String {
    home.dir.path().join(format!("{user}.token")).to_str().expect("plain").to_owned()
}

fn run_json(home: &TestHome, args: &[&str]) -> Value {
    let output = home.run(args);
    assert!(output.status.success(), "{args:?}: {}", stderr(&output));
    serde_json::from_str(&stdout(&output)).expect("JSON")
}

fn chunk_files(dir: &str) -> Vec<PathBuf> {
    let entries = |path: PathBuf| std::fs::read_dir(path).expect("readable");
    let dirs = entries(PathBuf::from(dir).join("chunks"));
    dirs.flat_map(|entry| entries(entry.expect("one").path()))
        .map(|f| f.expect("one").path())
        .collect()
}

#[test]
fn backup_of_three_nodes_is_verified_and_restored_to_one() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    for user in ["anna", "ben"] {
        authenticate(&home, &cluster, 1, user, "register");
    }
    authenticate(&home, &cluster, 1, "anna", "login");
    let address = cluster.nodes[1].client.to_string();
    let ca = cluster.ca.to_str().expect("plain");
    let anna = token_path(&home, "anna");
    let as_anna = ["--addr", &address, "--ca", ca, "--token-file", &anna];
    for text in ["one", "two", "three"] {
        // The send may be refused while the nodes that just joined are still being promoted to
        // voters. A refusal means that nothing was written, so a retry is safe.
        synod::eventually("the message is stored", || {
            home.run(&[&["send", "ben", text][..], &as_anna].concat()).status.success()
        });
    }
    let created = run_json(&home, &["backup", "now", "--ctx", "synod", "--json"]);
    let id = created["backup"]["id"].as_str().expect("a name").to_owned();
    let listed = run_json(&home, &["backup", "ls", "--ctx", "synod", "--json"]);
    let dirs = listed["directories"].as_array().expect("a list");
    let has_backups =
        |entry: &&Value| entry["backups"].as_array().is_some_and(|all| !all.is_empty());
    let with_backups: Vec<&Value> = dirs.iter().filter(has_backups).collect();
    assert_eq!(
        (with_backups.len(), with_backups[0]["backups"][0]["id"].as_str()),
        (1, Some(id.as_str())),
        "{listed}"
    );
    let dir = with_backups[0]["directory"].as_str().expect("a directory").to_owned();
    assert_eq!(listed["missing"], Value::Array(vec![]));
    cluster.kill(3);
    let partial = home.run(&["backup", "ls", "--ctx", "synod", "--json"]);
    assert_eq!(partial.status.code(), Some(7), "{}", stderr(&partial));
    let partial: Value = serde_json::from_str(&stdout(&partial)).expect("JSON");
    assert_eq!(partial["directories"].as_array().map(Vec::len), Some(2), "{partial}");
    assert_eq!(partial["missing"][0]["address"], cluster.nodes[2].client.to_string(), "{partial}");
    for number in 1..=3 {
        cluster.kill(number);
    }
    let offline = home.run(&["backup", "ls", "--dir", &dir]);
    assert!(stdout(&offline).contains(&id), "{}", stderr(&offline));
    let mistyped = format!("{dir}s");
    for command in [&["ls", "--dir"][..], &["verify"]] {
        let output = home.run(&[&["backup"][..], command, &[&mistyped]].concat());
        assert_eq!(output.status.code(), Some(3), "{command:?}: {}", stdout(&output));
        assert!(stderr(&output).contains(&mistyped), "{}", stderr(&output));
    }

    let verified = run_json(&home, &["backup", "verify", &dir, "--json"]);
    assert_eq!(verified["valid"], true, "{verified}");
    assert_eq!(verified["contents"]["messages"], 3);
    let chunk = chunk_files(&dir).remove(0);
    let original = std::fs::read(&chunk).expect("readable");
    let mut corrupted = original.clone();
    corrupted[original.len() / 2] ^= 1;
    std::fs::write(&chunk, corrupted).expect("writable");
    let detected = home.run(&["backup", "verify", &dir]);
    assert_eq!(detected.status.code(), Some(12), "{}", stderr(&detected));
    assert!(
        stderr(&detected).contains(chunk.file_name().expect("a name").to_str().expect("plain"))
    );
    assert!(stderr(&detected).contains("`synod backup now`"), "{}", stderr(&detected));
    std::fs::write(&chunk, original).expect("writable");

    let mut node = TestNode::prepare(&home, 9);
    let restore = ["restore", "--from", &dir, "--config"];
    let same = home.run(&[&restore[..], &[node.config_path()]].concat());
    assert_eq!(same.status.code(), Some(5), "the old cluster's name is refused: {}", stderr(&same));
    let file = node.config_path().to_owned();
    let early = ["--cluster", "again", "--to", "2020-01-01T00:00:00Z"];
    let none = home.run(&[&restore[..], &[&file], &early].concat());
    assert_eq!(none.status.code(), Some(3), "{}", stderr(&none));
    // Restore into a data directory that already exists and belongs to a user other than root.
    std::fs::create_dir(&node.data).expect("writable");
    synod::chown_unprivileged(&node.data);
    let restored = [&restore[..], &[&file, "--cluster", "again", "--json"]].concat();
    let dry_run = run_json(&home, &[&restored[..], &["--dry-run"]].concat());
    assert_eq!(
        (&dry_run["contents"]["messages"], &dry_run["joinToken"]),
        (&3.into(), &Value::Null)
    );
    let entries = node.data.read_dir().expect("readable");
    assert_eq!(entries.count(), 0, "the dry run leaves no files");
    let other = TestNode::prepare(&home, 11);
    let output = home.run(&[&restore[..], &[other.config_path(), "--cluster", "other"]].concat());
    assert!(stdout(&output).contains("On up to 16 more machines"), "{}", stderr(&output));
    let restored = run_json(&home, &restored);
    assert!(
        restored["restoreArgs"].as_str().is_some_and(|same| same.starts_with("--")),
        "{restored}"
    );
    assert_eq!(synod::paths_with_other_owner(&node.data), Vec::<PathBuf>::new());
    assert_eq!((&restored["backup"], &restored["historyEpoch"]), (&id.clone().into(), &1.into()));
    let ca = restored["ca"].as_str().expect("a certificate").to_owned();
    std::fs::rename(&dir, node.data.join("backups")).expect("the rename succeeds");
    node.start(&home, None);
    node.wait_until_serving();
    synod::eventually("the node exports the time of backups that it did not make", || {
        metric(node.operations, "synod_backup_newest_timestamp_seconds") > 0.0
    });
    let address = node.client.to_string();
    authenticate_at(&home, &address, &ca, "ben", "login");
    let ben = token_path(&home, "ben");
    let as_ben = ["--addr", &address, "--ca", &ca, "--token-file", &ben];
    let history = home.run(&[&["history", "anna"][..], &as_ben].concat());
    for text in ["one", "two", "three"] {
        assert!(stdout(&history).contains(text), "{} {}", stdout(&history), stderr(&history));
    }
    let sent = home.run(&[&["send", "anna", "four"][..], &as_ben].concat());
    assert!(sent.status.success(), "{}", stderr(&sent));
    // The old operator token still works, and the new cluster accepts new nodes.
    let token = restored["joinToken"].as_str().expect("a token").to_owned();
    let operator = ["node", "ls", "--ctx", "synod", "--addr", &address, "--ca", &ca, "--json"];
    assert_eq!(run_json(&home, &operator)["nodes"].as_array().map(Vec::len), Some(1));
    let mut second = TestNode::prepare(&home, 10);
    second.start(&home, Some(&token));
    second.wait_until_serving();
    let address = second.client.to_string();
    // The audit log was restored, and has reached the new node in a snapshot.
    let audit = ["audit", "ls", "--ctx", "synod", "--addr", &address, "--ca", &ca, "--json"];
    let audit = run_json(&home, &audit).to_string();
    for action in ["bootstrapped", "backup requested", "restored from a backup"] {
        assert!(audit.contains(action), "{action}: {audit}");
    }
    let as_ben = ["--addr", &address, "--ca", &ca, "--token-file", &ben];
    synod::eventually("the second node has the state", || {
        let read = home.run(&[&["history", "anna", "--local"][..], &as_ben].concat());
        stdout(&read).contains("one") && stdout(&read).contains("four")
    });
}

#[test]
fn restore_skips_any_damaged_chunk_on_request_and_lists_the_loss() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 1);
    for user in ["anna", "ben"] {
        authenticate(&home, &cluster, 0, user, "register");
    }
    authenticate(&home, &cluster, 0, "anna", "login");
    let address = cluster.nodes[0].client.to_string();
    let anna = token_path(&home, "anna");
    let ca = cluster.ca.to_str().expect("plain");
    run_json(
        &home,
        &["send", "ben", "one", "--addr", &address, "--ca", ca, "--token-file", &anna, "--json"],
    );
    run_json(&home, &["backup", "now", "--ctx", "synod", "--json"]);
    cluster.kill(1);
    let dir = cluster.nodes[0].data.join("backups");
    let dir = dir.to_str().expect("plain");
    let node = TestNode::prepare(&home, 9);
    let restore =
        ["restore", "--from", dir, "--config", node.config_path(), "--cluster", "new", "--dry-run"];
    let mut all_lost = String::new();
    for chunk in chunk_files(dir) {
        let name = chunk.file_name().and_then(|name| name.to_str()).expect("plain");
        let original = std::fs::read(&chunk).expect("readable");
        std::fs::write(&chunk, vec![0; original.len()]).expect("writable");
        let refused = home.run(&restore);
        assert_eq!(refused.status.code(), Some(12), "{}", stderr(&refused));
        assert!(stderr(&refused).contains("`--skip-damaged`"), "{}", stderr(&refused));
        let restored = run_json(&home, &[&restore[..], &["--skip-damaged", "--json"]].concat());
        let lost = &restored["lost"];
        assert!(lost["files"][0]["problem"].to_string().contains(name), "{restored}");
        let is_listed = lost["conversations"] != Value::Array(vec![]);
        assert_eq!(restored["contents"]["messages"], u64::from(!is_listed), "{restored}");
        assert_eq!(restored["contents"]["users"], 2, "{restored}");
        all_lost += &lost.to_string();
        std::fs::write(&chunk, original).expect("writable");
    }
    for expected in
        ["ben and anna|anna and ben", r#""suspendedUsers":["anna""#, "settings, operators"]
    {
        assert!(expected.split('|').any(|text| all_lost.contains(text)), "{expected}: {all_lost}");
    }
}

#[test]
fn former_leader_removes_its_backups_once_later_ones_supersede_them() {
    let home = TestHome::new();
    let settings = "[backup]\nevery_seconds = 2\nlog_every_seconds = 1\nkeep = 2\n";
    let (cluster, _) = start_cluster_with::<3>(&home, settings);
    cluster.wait_for_voters(3);
    let dir = |node: usize| cluster.nodes[node - 1].data.join("backups");
    let has_backup = |node: usize| {
        let mut entries = std::fs::read_dir(dir(node)).into_iter().flatten().flatten();
        entries.any(|entry| entry.path().join("manifest.json").exists())
    };
    let mut former = None;
    synod::eventually("the leader has a backup", || {
        let leader = cluster.shards()[0]["leader"].as_u64();
        former = leader.map(|node| node as usize).filter(|node| has_backup(*node));
        former.is_some()
    });
    let former = former.expect("found above");

    cluster.run_ok(&["node", "drain", &former.to_string()]);
    let is_empty = |dir: PathBuf| chunk_files(dir.to_str().expect("plain")).is_empty();
    synod::eventually("its backups and its log archive are gone", || {
        !has_backup(former) && is_empty(dir(former)) && is_empty(dir(former).join("log"))
    });
    assert!((1..=3).any(has_backup));
}

//! Tests the compatibility promise: this build serves the data directory, the backups and the
//! client stores that each release wrote.
//!
//! `frozen_formats/VERSION.tar.gz` holds that data, with the responses that the release gave. **An
//! archive never changes.** To add the archive of a new version, run `SYNOD_FREEZE=1 cargo test
//! --workspace --test binary frozen_formats`. The keys in an archive are not used for anything
//! else. These archives hold one node; those of [`clusters`] hold three.
//!
//! Certificates, sessions and events expire, so every process runs at a fixed date.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

mod clusters;
#[path = "frozen_formats/write.rs"]
mod write;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::UNIX_EPOCH;

use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use harness::{Home, Polling, TestNode};
use proto::keys::Key;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tests::RestClient;

use crate::api::is_ready;
use crate::incidents::build_clock_library;
use crate::ports::free;
use crate::synod::{TestHome, block_on, eventually, stderr, stdout};

const ARCHIVES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/frozen_formats");
/// The time at which an archive's node starts: 2026-01-01, in Unix seconds.
const WRITTEN_AT: u64 = 1_767_225_600;
/// The time at which an archive is opened. Its access tokens are still valid.
const OPENED_AT: u64 = WRITTEN_AT + 20 * 60;
/// Kinds of row that an archive may lack, because they exist only briefly or only after a long
/// wait. `proto/golden` freezes their encoding instead.
///
/// For example, the `write` module creates a pending cleanup, but on a slow machine the cleanup may
/// finish before the archive is made. An `activity` row is written only below feature level 3, but
/// is covered by the archive of version 0.2.
const UNARCHIVED_ROWS: [&str; 8] = [
    "activity",
    "device_backlog",
    "installing",
    "list_tag",
    "outbox",
    "pending_cleanup",
    "scrub",
    "staging",
];

/// The file `expected.json` of an archive.
#[derive(Serialize, Deserialize)]
struct Expected {
    api_key: String,
    /// A point in time to restore. It is chosen so that the restore from the backups and the log
    /// archive has to replay every command.
    replay_to: String,
    reads: Vec<Read>,
}

/// A `GET` request and its expected response. The request uses the API key, and acts as `user` if
/// that is set.
#[derive(Serialize, Deserialize)]
struct Read {
    user: Option<String>,
    path: String,
    /// The response body: as JSON, as a list if it consists of JSON lines, or otherwise as its
    /// bytes in hex.
    response: Value,
}

/// A directory with the layout of an archive, and a node that runs in it.
struct Site {
    /// Runs the binary with the clock set back.
    home: Home,
    node: TestNode,
    plain: SocketAddr,
    _dir: TestHome,
}

impl Site {
    fn new(unix_seconds: u64, config: &str) -> Site {
        let dir = TestHome::new();
        let home = home_at(&dir, &dir.binary, unix_seconds);
        let plain = free();
        let config = format!("plain = \"{plain}\"\n{config}");
        let node = TestNode::new(&home, 1, [free(), free(), free()], &config);
        Site { home, node, plain, _dir: dir }
    }

    /// Unpacks `archive` into a new site, whose node has the default configuration.
    fn unpack(archive: &[u8]) -> (Site, Expected) {
        let site = Site::new(OPENED_AT, "");
        tar::Archive::new(GzDecoder::new(archive)).unpack(site.path("")).expect("an archive");
        let expected = fs::read(site.path("expected.json")).expect("it is in the archive");
        (site, serde_json::from_slice(&expected).expect("valid"))
    }

    fn pack(&self) -> Vec<u8> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::best()));
        archive.mode(tar::HeaderMode::Complete);
        for dir in ["data", "backups", "clients"] {
            archive.append_dir_all(dir, self.path(dir)).expect("readable");
        }
        archive
            .append_path_with_name(self.path("expected.json"), "expected.json")
            .expect("readable");
        archive.into_inner().and_then(GzEncoder::finish).expect("memory is writable")
    }

    fn path(&self, name: &str) -> String {
        self.node.data.with_file_name(name).display().to_string()
    }

    fn start(&mut self) {
        self.node.start(&self.home, None);
        self.node.wait_until_serving();
        eventually("it is ready", || is_ready(self.node.operations));
    }

    /// Makes a request that must succeed, as `user` if there is one.
    fn call(&self, request: &str, token: &str, user: Option<&str>, body: &[u8]) -> Value {
        let client = RestClient::new(self.plain).with_token(token);
        let client = user.map_or(client.clone(), |user| client.as_user(user));
        let response = block_on(client.send(request, &[], body));
        assert!(response.status < 300, "{request}: {}", response.json());
        let lines = serde_json::Deserializer::from_slice(&response.body).into_iter();
        match lines.collect::<Result<Vec<Value>, _>>() {
            Ok(mut values) if values.len() == 1 => values.remove(0),
            Ok(values) => values.into(),
            Err(_) => hex::encode(response.body).into(),
        }
    }

    /// Runs a command of the terminal client with the session and the store of `user`.
    fn client(&self, user: &str, args: &[&str], input: &str) -> Output {
        let address = self.node.client.to_string();
        let ca = self.path("data/identity/ca.pem");
        let session = self.path(&format!("clients/{user}.json"));
        let mut command = self.home.command(args);
        command.args(["--addr", &address, "--ca", &ca, "--token-file", &session]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the binary runs");
        child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("it reads");
        child.wait_with_output().expect("the binary runs")
    }

    /// Like [`Self::client`], for a command that must succeed. Returns its output.
    fn client_ok(&self, user: &str, args: &[&str], input: &str) -> String {
        let output = self.client(user, args, input);
        assert!(output.status.success(), "{args:?}: {}", stderr(&output));
        stdout(&output)
    }

    fn assert_serves(&self, expected: &Expected) {
        // After a restore, the node runs the cleanup of deleted users again, so wait for it to
        // finish.
        eventually("the deletion has finished", || {
            let user = self.call("GET /v1/admin/users/gone", &expected.api_key, None, b"");
            user["deletion"]["finished"] == true
        });
        for Read { user, path, response } in &expected.reads {
            let actual = self.call(&format!("GET {path}"), &expected.api_key, user.as_deref(), b"");
            assert!(contains(&actual, response), "{path}\n  was {response}\n   is {actual}");
        }
        // Resending an archived message must be recognised as a retry, and a new message must get
        // the next seq.
        let send = |id: &str| {
            let message = json!({ "groupId": "team", "messageId": id, "messageText": id });
            let body = message.to_string();
            let sent =
                self.call("POST /v1/messages", &expected.api_key, Some("ann"), body.as_bytes());
            sent["sequence"].as_u64()
        };
        assert_eq!(send("first"), Some(1));
        assert!(send("after the upgrade") > Some(1));
    }
}

/// Returns a home in `dir` that runs `binary` with the clock set back to `unix_seconds`.
fn home_at(dir: &TestHome, binary: &Path, unix_seconds: u64) -> Home {
    let now = UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
    let behind = File::create(dir.path.join("behind"));
    behind.and_then(|it| it.set_len(now - unix_seconds)).expect("a sparse file");
    let wrapper = wrap_binary(dir, binary, "synod");
    Home::create(&wrapper, &dir.path, Polling::TEST).expect("writable")
}

/// Writes the script `name`, which runs `binary` with the clock that [`home_at`] has set for `dir`.
fn wrap_binary(dir: &TestHome, binary: &Path, name: &str) -> PathBuf {
    let behind = dir.path.join("behind");
    let wrapper = dir.path.join(name);
    let library = build_clock_library(dir);
    let script = format!(
        "#!/bin/sh\nLD_PRELOAD={library:?} CLOCK_BEHIND_FILE={behind:?} exec {binary:?} \"$@\"\n"
    );
    // Write the script from a separate process. If this process opened it for writing, a child
    // spawned by another thread could inherit the descriptor, and a file that is open for
    // writing cannot be executed.
    let mut tee = std::process::Command::new("sh");
    tee.args(["-c", "printf %s \"$0\" >\"$1\"", &script]).arg(&wrapper);
    assert!(tee.status().expect("sh runs").success());
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).expect("it exists");
    wrapper
}

/// Returns whether `actual` equals `expected`, ignoring what later versions have added: new fields,
/// and the profiles of additional users in an entry of the conversation list.
fn contains(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => {
            expected.iter().all(|(name, value)| match (actual.get(name), value) {
                (Some(Value::Array(all)), Value::Array(some)) if name == "profiles" => {
                    some.iter().all(|one| all.iter().any(|it| contains(it, one)))
                }
                (found, _) => found.is_some_and(|it| contains(it, value)),
            })
        }
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len()
                && actual.iter().zip(expected).all(|(a, b)| contains(a, b))
        }
        _ => actual == expected,
    }
}

fn assert_data_and_client_stores_are_served(archive: &[u8]) {
    let (mut site, expected) = Site::unpack(archive);
    // The client stores must be readable while no node is running.
    let list = stdout(&site.client("eve", &["chat"], ""));
    assert!(list.contains(write::LAST_SECRET), "{list}");
    site.start();
    site.assert_serves(&expected);
    // Check that the unsent message in dan's outbox is now sent, and that both devices still have
    // their encryption keys.
    site.client_ok("dan", &["chat", "eve"], "a new secret\n");
    let found = site.client_ok("eve", &["chat", "dan"], "/search secret\n");
    for text in [write::LAST_SECRET, write::UNSENT_SECRET, "a new secret"] {
        assert!(found.contains(text), "{text}: {found}");
    }
    site.client_ok("dan", &["login", "dan"], write::PASSWORD);
}

fn assert_backups_are_restored(archive: &[u8]) {
    for is_replayed in [false, true] {
        let (mut site, expected) = Site::unpack(archive);
        let backups = site.path("backups");
        let key = site.path("backup.key");
        fs::rename(site.path("data/backup.key"), &key).expect("it is in the archive");
        fs::remove_dir_all(&site.node.data).expect("it is in the archive");
        let mut restore = vec!["restore", "--from", &backups, "--key", &key, "--cluster", "new"];
        restore.extend(["--config", site.node.config_path()]);
        restore.extend(is_replayed.then_some(["--to", &expected.replay_to]).into_iter().flatten());
        site.home.run_json(&restore).expect("the backup is restored");
        site.start();
        site.assert_serves(&expected);
    }
}

fn released_archives() -> Vec<Vec<u8>> {
    let paths = fs::read_dir(ARCHIVES).expect("it exists").map(|it| it.expect("readable").path());
    let paths: Vec<PathBuf> = paths.filter(|it| it.extension() == Some("gz".as_ref())).collect();
    assert!(paths.contains(&Path::new(ARCHIVES).join("0.1.0.tar.gz")));
    paths.iter().map(|path| fs::read(path).expect("readable")).collect()
}

#[test]
fn data_directory_and_client_stores_of_every_release_are_served() {
    released_archives().iter().for_each(|it| assert_data_and_client_stores_are_served(it));
}

#[test]
fn backups_of_every_release_are_restored() {
    released_archives().iter().for_each(|it| assert_backups_are_restored(it));
}

/// If this test fails for a new kind of row, make the `write` module create such a row, so that the
/// next release's archive has it.
#[test]
fn archive_of_this_build_has_every_kind_of_row() {
    let site = write::write_site();
    let report = site.home.run_json(&["inspect", &site.path("data")]).expect("it is readable");
    let is_missing = |kind: &&str| report["tables"]["rows"][kind].is_null();
    let missing: BTreeSet<&str> = Key::KINDS.iter().copied().filter(is_missing).collect();
    assert!(missing.is_subset(&UNARCHIVED_ROWS.into()), "{missing:?}");
    if std::env::var_os("SYNOD_FREEZE").is_some() {
        let archive = site.pack();
        assert_data_and_client_stores_are_served(&archive);
        assert_backups_are_restored(&archive);
        let path = Path::new(ARCHIVES).join(concat!(env!("CARGO_PKG_VERSION"), ".tar.gz"));
        let mut file = File::create_new(path).expect("this version has no archive yet");
        file.write_all(&archive).expect("writable");
    }
}

//! Takes and checks backups through a node's operations port. A backup consists of real files,
//! whether the test cluster is real or simulated.

use node::backup::{self, Error, RestoreSource, VerifyResult};
use serde_json::Value;

use crate::{Cluster, wait_until};

/// Returns a node's `/backups`: its finished backups, the running one, and the last failure.
pub async fn backup_status(cluster: &Cluster, node: u64) -> Value {
    cluster.operations_with_token(node, "/backups").get("/backups").await
}

/// Makes a backup on a node and waits for it. Returns its entry in the node's list of backups.
pub async fn back_up(cluster: &Cluster, node: u64) -> Value {
    let id = start_backup(cluster, node).await;
    wait_for_backup(cluster, node, &id).await
}

/// Starts a backup on a node, and returns its id.
pub async fn start_backup(cluster: &Cluster, node: u64) -> String {
    let operations = cluster.operations_with_token(node, "/backup");
    let (status, response) = operations.call("POST /backup", Value::Null).await;
    assert_eq!(status, 202, "{response}");
    response["id"].as_str().expect("a backup id").to_owned()
}

/// Waits for a backup, which must succeed. Returns its entry in the node's list of backups.
pub async fn wait_for_backup(cluster: &Cluster, node: u64, id: &str) -> Value {
    let mut status = Value::Null;
    // Wait until the backup is no longer running, not just until it is listed. The node lists a new
    // backup first, then deletes the backups that it replaces, and only then ends the run.
    wait_until("the backup ends", async || {
        status = backup_status(cluster, node).await;
        assert_eq!(status["failed"], Value::Null, "{status}");
        status["running"]["id"] != id
    })
    .await;
    let entry = status["backups"].as_array().expect("a list").iter().find(|it| it["id"] == id);
    entry.unwrap_or_else(|| panic!("the backup is neither running nor listed: {status}")).clone()
}

/// Returns the directory and the key of a node's backups.
#[must_use]
pub fn backup_source(cluster: &Cluster, node: u64) -> RestoreSource {
    let data = cluster.node_dir(node).join("data");
    RestoreSource {
        dir: data.join("backups"),
        key: data.join("backup.key"),
        backup: None,
        to_ms: None,
    }
}

/// Checks a backup as `synod backup verify` does.
pub async fn verify(source: &RestoreSource) -> Result<VerifyResult, Error> {
    let source = source.clone();
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let verified = tokio::task::spawn_blocking(move || backup::verify(&source, scratch.path()));
    verified.await.expect("no panic")
}

/// Parses a JSON timestamp into milliseconds.
#[must_use]
pub fn timestamp_ms(text: &Value) -> u64 {
    backup::parse_time(text.as_str().expect("a string")).expect("a valid timestamp")
}

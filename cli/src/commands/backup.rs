//! `synod backup` and `synod restore`.
//!
//! `backup now` and `backup ls` call running nodes. `backup ls` on a directory, `backup fetch`,
//! `backup verify` and `restore` work offline.

use std::{path::Path, time::Duration};

use api_types::cluster::{
    BackupDirectory, BackupEntry, BackupStarted, FailedBackup, NodeBackups, RestoreWindow,
};
use futures::future::join_all;
use node::backup::{self, CheckReport, Error, PreparedNode, RestoreSource};
use serde_json::{Value, json};

use crate::address::Address;
use crate::admin::{admin_client, operator_token};
use crate::args::{
    BackupFetchArgs, BackupLsArgs, BackupNowArgs, BackupSelector, BackupVerifyArgs, OperationsArgs,
    RestoreArgs,
};
use crate::commands::status::ClusterStatus;
use crate::commands::{init, recover, start};
use crate::exit::{CommandResult, Exit, Failure, exit_for_io_error};
use crate::node_clients::NodeClients;
use crate::operations::{self, Credential};
use crate::output::print_table;

/// Interval between status requests while a backup is running.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Consecutive failed status requests that are tolerated before giving up.
const POLL_FAILURES_MAX: u32 = 20;
/// Timeout for discovering the reachable nodes in `backup ls`.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// A client for one node's backup endpoints, authenticated as an operator.
enum BackupClient {
    /// Uses the admin API on the client port.
    AdminApi(Box<client::AdminClient>),
    OperationsPort(Address, Credential),
}

impl BackupClient {
    async fn start_backup(&self) -> Result<BackupStarted, Failure> {
        match self {
            BackupClient::OperationsPort(address, credential) => {
                operations::start_backup(address, credential).await
            }
            BackupClient::AdminApi(admin) => Ok(admin.start_backup().await?),
        }
    }

    async fn backup_status(&self) -> Result<NodeBackups, Failure> {
        match self {
            BackupClient::OperationsPort(address, credential) => {
                operations::list_backups(address, credential).await
            }
            BackupClient::AdminApi(admin) => Ok(admin.backups().await?),
        }
    }
}

/// Returns a client for each node that the arguments select. Any of them can take the backup.
fn backup_clients(args: &OperationsArgs) -> Result<Vec<BackupClient>, Failure> {
    if args.operations.is_empty() {
        let admin = admin_client(&args.admin)?;
        let nodes = admin
            .nodes()
            .iter()
            .map(|node| BackupClient::AdminApi(Box::new(admin.for_node(*node))));
        return Ok(nodes.collect());
    }
    let credential = Credential::Operator(operator_token(&args.admin)?);
    Ok(args
        .operations
        .iter()
        .map(|port| BackupClient::OperationsPort(port.clone(), credential.clone()))
        .collect())
}

/// `synod backup now`.
pub(crate) async fn now(args: BackupNowArgs) -> CommandResult {
    let (node, started) = start_on_any_node(backup_clients(&args.target)?).await?;
    let json = args.target.admin.json;
    let id = &started.id;
    if args.no_wait {
        match json {
            true => outln!("{}", json!(started)),
            false => outln!("backup {id} started; check its progress with `synod backup ls`"),
        }
        return Ok(Exit::Ok);
    }
    let finished = wait_for_backup(&node, id).await?;
    let missing = match &finished {
        BackupEntry::Readable(summary) => summary.assets_missing,
        BackupEntry::Unreadable { .. } => 0,
    };
    if json {
        outln!("{}", json!({ "schema": "synod/backup-finished/v1", "backup": finished }));
    } else {
        print_backups(std::slice::from_ref(&finished));
        if missing > 0 {
            outln!("{missing} assets are missing from the backup: no node had their data");
        }
    }
    Ok(if missing > 0 { Exit::Partial } else { Exit::Ok })
}

/// Starts a backup on the first node that accepts the request. Returns that node and the backup ID.
async fn start_on_any_node(
    nodes: Vec<BackupClient>,
) -> Result<(BackupClient, BackupStarted), Failure> {
    let mut last_failure = Failure::usage("no node addresses are known for this cluster");
    for node in nodes {
        match node.start_backup().await {
            Ok(started) => return Ok((node, started)),
            // Try the next node only if this one is down, busy or still starting.
            Err(failure) if failure.exit == Exit::Unavailable => last_failure = failure,
            Err(failure) => return Err(failure),
        }
    }
    Err(last_failure)
}

async fn wait_for_backup(node: &BackupClient, id: &str) -> Result<BackupEntry, Failure> {
    let mut failures = 0;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let status = match node.backup_status().await {
            Ok(status) => status,
            Err(failure) if failures >= POLL_FAILURES_MAX => return Err(failure),
            Err(_) => {
                failures += 1;
                continue;
            }
        };
        failures = 0;
        if status.running.is_some_and(|running| running.id == id) {
            continue;
        }
        if let Some(FailedBackup { reason, .. }) = status.failed.filter(|failed| failed.id == id) {
            return Err(Failure::unavailable(format!("backup {id} failed: {reason}")));
        }
        if let Some(finished) = status.contents.backups.into_iter().find(|entry| entry.id() == id) {
            return Ok(finished);
        }
        let reason = "the node no longer lists it";
        return Err(Failure::unavailable(format!("backup {id} did not complete: {reason}")));
    }
}

/// One backup directory in the output of `synod backup ls`.
#[derive(serde::Serialize)]
#[serde(untagged)]
enum Listing {
    /// A directory on this machine.
    Local(BackupDirectory),
    /// The directory of a running node.
    Node(NodeBackups),
}

/// `synod backup ls`.
pub(crate) async fn list(args: BackupLsArgs) -> CommandResult {
    let (listings, unreachable) = match &args.dir {
        Some(dir) => {
            require_directory(dir)?;
            let listed = backup::list(dir).map_err(backup_failure)?;
            let contents = backup::describe_directory(dir, &listed).map_err(backup_failure)?;
            (vec![Listing::Local(contents)], Vec::new())
        }
        None => list_from_nodes(&args.target).await?,
    };
    if args.target.admin.json {
        let unreachable = unreachable
            .iter()
            .map(|(address, reason)| json!({ "address": address, "reason": reason.message }));
        let unreachable: Vec<Value> = unreachable.collect();
        let schema = "synod/backup-list/v1";
        outln!("{}", json!({ "schema": schema, "directories": listings, "missing": unreachable }));
    } else {
        listings.iter().for_each(print_listing);
        for (address, reason) in &unreachable {
            eprintln!("synod: cannot list the backups on {address}: {reason}");
        }
    }
    Ok(if unreachable.is_empty() { Exit::Ok } else { Exit::Partial })
}

fn print_listing(listing: &Listing) {
    let node = match listing {
        Listing::Local(contents) => return print_directory("", contents),
        Listing::Node(node) => node,
    };
    print_directory(&format!("node {}: ", node.node), &node.contents);
    if let Some(running) = &node.running {
        outln!("{}  in progress", running.id);
    }
    if let Some(FailedBackup { id, reason }) = &node.failed {
        outln!("{id}  failed: {reason}");
    }
    if let Some(at) = &node.next_at {
        outln!("next scheduled backup: {at}");
    }
}

fn print_directory(prefix: &str, contents: &BackupDirectory) {
    outln!("{prefix}{}", contents.directory);
    print_backups(&contents.backups);
    for RestoreWindow { from, until } in &contents.restore_windows {
        outln!("`restore --to` can restore any point in time from {from} to {until}");
    }
}

/// A node's address and its backup listing.
type NodeListing = (Address, Result<NodeBackups, Failure>);

/// Returns the listings of the nodes that responded, and the errors of those that did not. Each
/// node has its own backup directory. Fails if no node responded.
async fn list_from_nodes(
    args: &OperationsArgs,
) -> Result<(Vec<Listing>, Vec<(Address, Failure)>), Failure> {
    let (mut listings, mut failures) = (Vec::new(), Vec::new());
    for (address, response) in query_all_nodes(args).await? {
        match response {
            Ok(listing) => listings.push(Listing::Node(listing)),
            Err(failure) => failures.push((address, failure)),
        }
    }
    match failures.first() {
        Some((_, failure)) if listings.is_empty() => Err(failure.clone()),
        _ => Ok((listings, failures)),
    }
}

/// Queries the given operations ports or, if there are none, every node of the cluster.
async fn query_all_nodes(args: &OperationsArgs) -> Result<Vec<NodeListing>, Failure> {
    if !args.operations.is_empty() {
        let credential = Credential::Operator(operator_token(&args.admin)?);
        let requests =
            args.operations.iter().map(|port| operations::list_backups(port, &credential));
        let responses = join_all(requests).await;
        return Ok(args.operations.iter().cloned().zip(responses).collect());
    }
    let mut nodes = NodeClients::from_args(&args.admin)?;
    let cluster = ClusterStatus::from_cluster(nodes.statuses_within(DISCOVERY_TIMEOUT).await?);
    let nodes = &nodes;
    let requests = cluster.nodes.into_iter().map(|(address, status)| async move {
        let responses = match status {
            Ok(_) => nodes.request(&address, client::AdminClient::backups).await,
            Err(error) => Err(Failure::unavailable(error)),
        };
        (address, responses)
    });
    Ok(join_all(requests).await)
}

fn print_backups(backups: &[BackupEntry]) {
    let megabytes = |bytes: u64| format!("{:.2}", bytes as f64 / 1e6);
    let (mut rows, mut warnings) = (Vec::new(), Vec::new());
    for backup in backups {
        let backup = match backup {
            BackupEntry::Readable(summary) => summary,
            BackupEntry::Unreadable { id, error } => {
                warnings.push(format!("cannot read backup {id}: {error}"));
                continue;
            }
        };
        let (size, new) = (megabytes(backup.bytes), megabytes(backup.new_bytes));
        let (id, damaged) = (&backup.id, backup.assets_damaged);
        rows.push(row![id, backup.started_at, backup.rows, size, new, backup.cluster]);
        if damaged > 0 {
            warnings.push(format!(
                "backup {id} found {damaged} damaged assets in earlier backups: check this disk"
            ));
        }
    }
    print_table(&["backup", "started", "rows", "MB", "new MB", "cluster"], rows);
    warnings.iter().for_each(|warning| outln!("{warning}"));
}

/// `synod backup fetch`.
pub(crate) async fn fetch(args: BackupFetchArgs) -> CommandResult {
    let config = start::load_config(&args.config)?;
    let fetched = backup::fetch(&args.from, &config.object_store, &args.dir).await;
    let fetched = fetched.map_err(backup_failure)?;
    match args.json {
        true => {
            let (files, bytes) = (fetched.files, fetched.bytes);
            let (schema, dir) = ("synod/backup-fetched/v1", &args.dir);
            outln!(
                "{}",
                json!({ "schema": schema, "directory": dir, "files": files, "bytes": bytes })
            );
        }
        false => outln!(
            "downloaded {} backup files to {}; use them with `synod backup ls --dir`, \
             `synod backup verify` or `synod restore`",
            fetched.files,
            args.dir.display()
        ),
    }
    Ok(Exit::Ok)
}

/// `synod backup verify`.
pub(crate) fn verify(args: &BackupVerifyArgs) -> CommandResult {
    let source = backup_source(&args.dir, &args.selector)?;
    let scratch = args.scratch.clone().unwrap_or_else(std::env::temp_dir);
    let verified = backup::verify(&source, &scratch).map_err(backup_failure)?;
    let (contents, manifest) = (&verified.report, &verified.manifest);
    let is_valid = contents.problems.is_empty();
    if args.json {
        let output = json!({
            "schema": "synod/backup-verified/v1",
            "backup": manifest.id,
            "at": backup::rfc3339(verified.at_ms),
            "cluster": manifest.cluster,
            "valid": is_valid,
            "contents": contents_to_json(contents),
        });
        outln!("{output}");
    } else {
        let at = backup::rfc3339(verified.at_ms);
        outln!("{}, as of {at}: {}", manifest.id, summarize(contents, manifest.assets.missing));
        for problem in &contents.problems {
            outln!("  {problem}");
        }
        outln!(
            "{}",
            if is_valid { "verified" } else { "VERIFICATION FAILED: restore an older backup" }
        );
    }
    Ok(if is_valid { Exit::Ok } else { Exit::VerificationFailed })
}

/// `synod restore`.
pub(crate) fn restore(args: &RestoreArgs) -> CommandResult {
    let target = &args.target;
    let config = start::load_stopped_config(&target.config, target.node_key.as_deref())?;
    let source = backup_source(&args.from, &args.selector)?;
    let restore = if target.dry_run { backup::restore_dry_run } else { backup::restore };
    let restored = restore(&source, &config, target.cluster.as_deref()).map_err(backup_failure)?;
    if target.json {
        let output = json!({
            "schema": "synod/restored/v1",
            "backup": restored.manifest.id,
            "at": backup::rfc3339(restored.at_ms),
            "restoreArgs": restored.repeat_args(),
            "fromCluster": restored.manifest.cluster,
            "cluster": restored.node.cluster,
            "historyEpoch": restored.node.history_epoch,
            "data": restored.node.data,
            "ca": restored.node.credentials.as_ref().map(|bootstrap| &bootstrap.ca_file),
            "joinToken": restored.node.credentials.as_ref().map(|bootstrap| bootstrap.join_token.reveal()),
            "claim": restored.node.credentials.as_ref().map(|bootstrap| &bootstrap.claim),
            "contents": contents_to_json(&restored.node.report),
            "dryRun": target.dry_run,
        });
        outln!("{output}");
        return Ok(Exit::Ok);
    }
    let verb = if target.dry_run { "would contain" } else { "now contains" };
    outln!(
        "{} {verb} a node of cluster {}, restored to {} (backup {} of cluster {}, history \
         epoch {}): {}",
        restored.node.data.display(),
        restored.node.cluster,
        backup::rfc3339(restored.at_ms),
        restored.manifest.id,
        restored.manifest.cluster,
        restored.node.history_epoch,
        summarize(&restored.node.report, restored.manifest.assets.missing)
    );
    if !target.dry_run {
        let command = format!("`synod restore {}` from the same directory", restored.repeat_args());
        print_next_steps(&restored.node, &config, &target.config, &command);
    }
    Ok(Exit::Ok)
}

/// Prints how to start the new cluster of `prepared`. `command` describes what the other bootstrap
/// nodes must run.
pub(super) fn print_next_steps(
    prepared: &PreparedNode,
    config: &node::config::Config,
    config_file: &Path,
    command: &str,
) {
    let others: Vec<String> = config
        .cluster
        .nodes
        .iter()
        .filter(|member| member.id != config.node)
        .map(|member| member.id.to_string())
        .collect();
    if let Some(bootstrap) = &prepared.credentials {
        outln!("");
        init::print_next_steps(
            bootstrap,
            &config_file.display(),
            &format!("up to {}", backup::JOIN_TOKEN_USES_MAX),
        );
    }
    if !others.is_empty() {
        outln!(
            "run {command} with the configuration files of nodes {} too, before you start any node",
            others.join(", ")
        );
    }
}

pub(super) fn backup_source(
    dir: &Path,
    selector: &BackupSelector,
) -> Result<RestoreSource, Failure> {
    let to_ms = selector.to.as_deref().map(|text| {
        backup::parse_time(text).ok_or_else(|| {
            Failure::usage(format!(
                "invalid time `{text}`: use RFC 3339, such as 2026-11-23T04:00:00Z"
            ))
        })
    });
    let backup = selector.backup.as_deref().map(|id| id.parse().map_err(Failure::usage));
    let (backup, to_ms) = (backup.transpose()?, to_ms.transpose()?);
    require_directory(dir)?;
    let key = selector.key.clone().unwrap_or_else(|| backup::default_key_path(dir));
    Ok(RestoreSource { dir: dir.to_owned(), key, backup, to_ms })
}

/// Fails if `dir` cannot be read. A node has no backup directory before its first backup, but a
/// missing directory on the command line is a mistake.
fn require_directory(dir: &Path) -> Result<(), Failure> {
    let result = std::fs::read_dir(dir).map(drop);
    result.map_err(|error| {
        Failure::new(exit_for_io_error(&error), format!("{}: {error}", dir.display()))
    })
}

/// Summarizes a backup's contents. `missing` counts the assets whose data no node had when the
/// backup was taken.
pub(super) fn summarize(contents: &CheckReport, missing: u64) -> String {
    let CheckReport { rows, conversations, messages, users, assets, .. } = contents;
    let counts = format!(
        "{rows} data rows, {conversations} conversations, {messages} messages, {users} users, \
         {assets} assets"
    );
    if missing == 0 { counts } else { format!("{counts} ({missing} without data)") }
}

pub(super) fn contents_to_json(contents: &CheckReport) -> Value {
    json!({
        "rows": contents.rows, "conversations": contents.conversations, "messages": contents.messages,
        "users": contents.users, "assets": contents.assets, "reconciled": contents.reconciled,
        "problems": contents.problems,
    })
}

/// Maps a backup error to its exit code.
pub(super) fn backup_failure(error: Error) -> Failure {
    let exit = match &error {
        Error::Survivor(error) => return recover::recover_failure(error),
        Error::Damaged { .. } => Exit::VerificationFailed,
        Error::NotFound { .. } => Exit::NotFound,
        Error::WrongKey { .. } => Exit::NotAllowed,
        Error::Busy
        | Error::NotEmpty { .. }
        | Error::Refused(_)
        | Error::UnsupportedVersion { .. } => Exit::Rejected,
        Error::LayoutChanged
        | Error::Unavailable(_)
        | Error::MirrorFailed(_)
        | Error::DiskFull { .. } => Exit::Unavailable,
        Error::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound => Exit::NotFound,
        Error::Store(store::StoreError::Io { kind: std::io::ErrorKind::NotFound, .. }) => {
            Exit::NotFound
        }
        Error::Io { .. } | Error::Store(_) | Error::Fatal(_) => Exit::Internal,
    };
    Failure::new(exit, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_errors_map_to_distinct_exit_codes() {
        let damaged = backup_failure(Error::Damaged { what: "a chunk".into() });
        assert_eq!(damaged.exit, Exit::VerificationFailed);
        assert!(damaged.message.contains("restore an older backup"), "{damaged}");
        let key = Error::WrongKey { backup: "b".into(), wanted: "1".into(), found: "2".into() };
        assert_eq!(backup_failure(key).exit, Exit::NotAllowed);
        assert_eq!(backup_failure(Error::Refused("no".into())).exit, Exit::Rejected);
        assert_eq!(
            backup_failure(Error::UnsupportedVersion { what: "v9".into() }).exit,
            Exit::Rejected
        );
    }

    #[test]
    fn invalid_restore_time_is_a_usage_error() {
        let selector = BackupSelector { backup: None, to: Some("yesterday".into()), key: None };
        assert_eq!(
            backup_source(Path::new("x"), &selector).expect_err("an invalid time").exit,
            Exit::Usage
        );
    }
}

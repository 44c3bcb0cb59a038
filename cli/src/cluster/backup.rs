//! `synod backup now` and `synod backup ls`. Both send requests to running nodes, except that `ls`
//! can also list a local directory. The other backup commands are in `server::restore`.

use std::time::Duration;

use api_types::cluster::{
    BackupDirectory, BackupEntry, BackupStarted, FailedBackup, NodeBackups, RestoreWindow,
};
use common::address::Address;
use common::exit::{CommandResult, Exit, Failure};
use common::operations::{self, Credential};
use common::output::print_table;
use common::{outln, row};
use futures::future::join_all;
use node::backup;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::admin::{OperationsArgs, admin_client, operator_token};
use crate::cluster::args::{BackupLsArgs, BackupNowArgs};
use crate::cluster::status::ClusterStatus;
use crate::node_clients::NodeClients;
use crate::server::restore::{backup_failure, require_directory};

/// Interval between status requests while a backup is running.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long status requests may fail before `backup now` gives up.
const POLL_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for discovering the reachable nodes in `backup ls`.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// A client for one node's backup endpoints, authenticated as an operator.
enum BackupClient {
    /// Uses the cluster API on the client port.
    AdminApi(Box<synod_client::AdminClient>),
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
        if json {
            outln!("{}", json!(started))
        } else {
            outln!("backup {id} started; check its progress with `synod backup ls`")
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
    if nodes.is_empty() {
        return Err(Failure::usage("no node addresses are known for this cluster"));
    }
    let mut reasons = Vec::new();
    for node in nodes {
        match node.start_backup().await {
            Ok(started) => return Ok((node, started)),
            // Try the next node only if this one is down, busy or still starting.
            Err(failure) if failure.exit == Exit::Unavailable => reasons.push(failure.message),
            Err(failure) => return Err(failure),
        }
    }
    Err(Failure::unavailable(format!("no node accepted the backup:\n  {}", reasons.join("\n  "))))
}

async fn wait_for_backup(node: &BackupClient, id: &str) -> Result<BackupEntry, Failure> {
    let mut last_response = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let status = match node.backup_status().await {
            Ok(status) => status,
            Err(_) if last_response.elapsed() < POLL_TIMEOUT => continue,
            Err(failure) if failure.exit == Exit::Unavailable => {
                return Err(Failure::unavailable(format!(
                    "the node that takes backup {id} has stopped reporting on it; run \
                     `synod health` to find the cause, and `synod backup ls` to see if it finished"
                )));
            }
            Err(failure) => return Err(failure),
        };
        last_response = Instant::now();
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
    let mut listings = Vec::new();
    let mut failures = Vec::new();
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
            Ok(_) => nodes.request(&address, synod_client::AdminClient::backups).await,
            Err(error) => Err(Failure::unavailable(error)),
        };
        (address, responses)
    });
    Ok(join_all(requests).await)
}

fn print_backups(backups: &[BackupEntry]) {
    let megabytes = |bytes: u64| format!("{:.2}", bytes as f64 / 1e6);
    let mut rows = Vec::new();
    let mut warnings = Vec::new();
    for backup in backups {
        let backup = match backup {
            BackupEntry::Readable(summary) => summary,
            BackupEntry::Unreadable { id, error } => {
                warnings.push(format!("cannot read backup {id}: {error}"));
                continue;
            }
        };
        let size = megabytes(backup.bytes);
        let new = megabytes(backup.new_bytes);
        let id = &backup.id;
        let damaged = backup.assets_damaged;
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

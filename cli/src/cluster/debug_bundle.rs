//! `synod debug bundle`: collects diagnostics into one tar archive, without secrets or user names.
//!
//! The archive's manifest lists everything that is missing or was skipped, with the reason.

mod redact;

use std::{collections::BTreeSet, fs::File, io, path::Path};

use api_types::cluster::NodeStatus;
use common::address::Address;
use common::exit::{CommandResult, Exit, Failure};
use common::operations::{self, NodeRequestError};
use common::output::print_table;
use common::{outln, row};
use futures::future::join_all;
use node::{Clock as _, SystemClock};
use serde_json::{Value, json};

use crate::admin::OperationsArgs;
use crate::cluster::args::BundleArgs;
use crate::cluster::status::{self, ClusterStatus};
use crate::node_clients::NodeClients;
use crate::server::doctor;

/// Node endpoints that expose no user names. Each entry has the path on the operations port, the
/// path under `/v1/cluster`, and the file name in the bundle.
const ENDPOINTS: [(&str, &str, &str); 3] = [
    ("/status", "status", "status.json"),
    ("/readyz", "ready", "readyz.json"),
    ("/metrics", "metrics", "metrics.txt"),
];
/// System files and their names in the bundle. They reveal no host names, addresses or other
/// processes.
const SYSTEM_FILES: [(&str, &str); 4] = [
    ("/proc/version", "machine/kernel.txt"),
    ("/proc/meminfo", "machine/memory.txt"),
    ("/proc/loadavg", "machine/load.txt"),
    ("/proc/pressure/io", "machine/io-pressure.txt"),
];

#[derive(Default)]
struct BundleContents {
    files: Vec<(String, Vec<u8>)>,
    /// The items that could not be collected. If there are any, the bundle counts as partial.
    missing: Vec<(String, String)>,
    /// Items that were not requested, or that this machine does not have.
    skipped: Vec<(&'static str, String)>,
}

impl BundleContents {
    /// Redacts `text` and adds it as a file.
    fn add_file(&mut self, path: impl Into<String>, text: &str) {
        self.files.push((path.into(), redact::text(text).into_bytes()));
    }

    fn add_missing(&mut self, item: impl Into<String>, reason: impl ToString) {
        // Redact the reason too, because an error message may quote secret input.
        self.missing.push((item.into(), redact::text(&reason.to_string())));
    }

    fn add_skipped(&mut self, item: &'static str, reason: impl ToString) {
        self.skipped.push((item, reason.to_string()));
    }

    fn manifest(&self) -> Value {
        let file =
            |(path, bytes): &(String, Vec<u8>)| json!({ "path": path, "bytes": bytes.len() });
        let missing =
            self.missing.iter().map(|(item, reason)| json!({ "item": item, "reason": reason }));
        let skipped =
            self.skipped.iter().map(|(item, reason)| json!({ "item": item, "reason": reason }));
        json!({
            "schema": "synod/bundle/v1",
            "version": env!("CARGO_PKG_VERSION"),
            "commit": env!("SYNOD_COMMIT"),
            "created_at_ms": SystemClock.now().0,
            "files": self.files.iter().map(file).collect::<Vec<_>>(),
            "missing": missing.collect::<Vec<_>>(),
            "skipped": skipped.collect::<Vec<_>>(),
        })
    }
}

/// `synod debug bundle`.
pub(crate) async fn bundle(args: BundleArgs) -> CommandResult {
    let mut contents = BundleContents::default();
    contents.add_skipped("dead-letters", "their failure reasons may contain webhook URLs");
    let (nodes, ports) = query_nodes(&args.operations).await.unwrap_or_else(|failure| {
        // The nodes cannot be queried, for example because there is no context. Continue anyway,
        // because a bundle with only local information is still useful.
        contents.add_missing("nodes", failure);
        (Vec::new(), Vec::new())
    });
    add_node_responses(&mut contents, nodes);
    match &args.config {
        Some(path) => add_config_and_checks(&mut contents, path, &ports).await,
        None => {
            contents.add_skipped("config.toml", "no configuration file was given with --config")
        }
    }
    for (from, to) in SYSTEM_FILES {
        match std::fs::read_to_string(from) {
            Ok(text) => contents.add_file(to, &text),
            Err(error) => contents.add_skipped(to, error),
        }
    }
    write_bundle(&args, contents)
}

/// A node's address and its response for each of [`ENDPOINTS`].
type NodeResponses = (Address, Vec<Result<String, NodeRequestError>>);

/// Fetches all endpoints from all nodes concurrently, so that several hanging nodes cost no more
/// time than one. Also returns the operations ports that were queried: none if the cluster API was
/// used.
async fn query_nodes(args: &OperationsArgs) -> Result<(Vec<NodeResponses>, Vec<Address>), Failure> {
    if let Some(ports) = status::operations_ports(args)? {
        let responses = ports
            .iter()
            .map(|port| join_all(ENDPOINTS.map(|(path, _, _)| operations::fetch_text(port, path))));
        let responses = join_all(responses).await;
        return Ok((ports.iter().cloned().zip(responses).collect(), ports));
    }
    let mut nodes = NodeClients::from_args(&args.admin)?;
    let statuses = ClusterStatus::from_cluster(nodes.statuses().await?);
    let responses = statuses.nodes.iter().map(|(address, _)| {
        join_all(ENDPOINTS.map(|(_, page, _)| nodes.fetch_text(address, page)))
    });
    let addresses = statuses.nodes.iter().map(|(address, _)| address.clone());
    Ok((addresses.zip(join_all(responses).await).collect(), Vec::new()))
}

/// Adds each node's responses to the bundle, in a directory named after the node's ID.
///
/// If a node did not respond, its ID is found by looking up its client address in the other nodes'
/// statuses. If that fails too, the directory gets a name that cannot be mistaken for an ID.
fn add_node_responses(contents: &mut BundleContents, nodes: Vec<NodeResponses>) {
    let status = |(_, responses): &NodeResponses| -> Option<NodeStatus> {
        proto::json::from_str(responses.first()?.as_ref().ok()?).ok()
    };
    let statuses: Vec<Option<NodeStatus>> = nodes.iter().map(status).collect();
    let id_at = |address: &Address| {
        let mut members = statuses.iter().flatten().flat_map(|status| &status.nodes);
        let found = members.find(|node| node.client.parse().ok().as_ref() == Some(address));
        found.map(|node| node.id)
    };
    let mut used = BTreeSet::new();
    for (position, ((address, responses), status)) in nodes.into_iter().zip(&statuses).enumerate() {
        let id = status.as_ref().map(|status| status.node).or_else(|| id_at(&address));
        let directory = match id {
            Some(id) if used.insert(id) => id.to_string(),
            Some(id) => format!("{id}-again-{}", position + 1),
            None => format!("unknown-{}", position + 1),
        };
        for ((_, _, name), response) in ENDPOINTS.into_iter().zip(responses) {
            let path = format!("nodes/{directory}/{name}");
            match response {
                Ok(text) => contents.add_file(path, &text),
                Err(error) => contents.add_missing(path, error),
            }
        }
    }
}

async fn add_config_and_checks(contents: &mut BundleContents, path: &Path, ports: &[Address]) {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
    match text.and_then(|text| redact::toml(&text)) {
        Ok(text) => contents.add_file("config.toml", &text),
        Err(reason) => contents.add_missing("config.toml", reason),
    }
    match doctor::run_checks(Some(path), ports).await {
        Ok(checks) => contents.add_file("doctor.json", &doctor::report_json(&checks).to_string()),
        Err(failure) => contents.add_missing("doctor.json", failure),
    }
}

fn write_bundle(args: &BundleArgs, mut contents: BundleContents) -> CommandResult {
    let manifest = contents.manifest();
    let text = serde_json::to_vec_pretty(&manifest).expect("the manifest is serializable");
    let is_partial = !contents.missing.is_empty();
    contents.files.insert(0, ("MANIFEST.json".to_owned(), text));
    if !args.list {
        write_archive(&args.output, &contents.files).map_err(|error| {
            Failure::new(Exit::Rejected, format!("cannot write {}: {error}", args.output.display()))
        })?;
    }
    if args.operations.admin.json {
        outln!("{manifest}");
    } else {
        let files =
            contents.files.iter().map(|(path, bytes)| row![path, format!("{} bytes", bytes.len())]);
        let missing =
            contents.missing.iter().map(|(item, reason)| row![item, format!("missing: {reason}")]);
        let skipped =
            contents.skipped.iter().map(|(item, reason)| row![item, format!("skipped: {reason}")]);
        print_table(&[], files.chain(missing).chain(skipped));
    }
    Ok(if is_partial { Exit::Partial } else { Exit::Ok })
}

/// Writes `(path, content)` pairs to a tar archive. Fails if `output` exists.
fn write_archive(output: &Path, files: &[(String, Vec<u8>)]) -> io::Result<()> {
    let mut archive = tar::Builder::new(File::create_new(output)?);
    for (path, content) in files {
        let mut header = tar::Header::new_ustar();
        header.set_mode(0o600);
        header.set_mtime(SystemClock.now().0 / 1000);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, path, content.as_slice())?;
    }
    archive.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_tar_extracts_the_archive() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("a.tar");
        let files = [("a/b.txt".to_owned(), b"hello".to_vec()), ("c".to_owned(), vec![7; 1025])];
        write_archive(&path, &files).expect("writable");
        let mut tar = std::process::Command::new("tar");
        match tar.arg("-xf").arg(&path).arg("-C").arg(dir.path()).status() {
            Ok(status) => assert!(status.success()),
            // Without a `tar` binary, check only the archive's size.
            Err(_) => {
                return assert_eq!(path.metadata().expect("written").len(), 512 * (2 + 4 + 2));
            }
        }
        for (name, content) in &files {
            assert_eq!(&std::fs::read(dir.path().join(name)).expect("unpacked"), content);
        }
    }
}

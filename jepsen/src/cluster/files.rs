//! Writes the nodes' config files and certificates. By default the cluster is bootstrapped from a
//! static member list, as in `synod demo`.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use transport::ca::{CertificateAuthority, IssuedCertificate};

use super::error::{ErrorContext as _, HarnessError};
use super::plan::{CLIENT_PORT, ClusterPlan, Host, OPERATIONS_PORT, PEER_PORT};
use crate::net::NameServers;

/// The file in the run directory that a node sees as `/etc/resolv.conf` if the nodes have DNS
/// names.
pub(super) const RESOLV_CONF: &str = "resolv.conf";
/// The cluster id, which is part of the peer certificates.
const CLUSTER_ID: &str = "jepsen";

/// Writes the CA and every node's certificates and config into `run_dir`. `data_dir` gives a node's
/// data directory. Returns the CA certificate in PEM format.
pub(crate) fn write_all(
    plan: &ClusterPlan,
    run_dir: &Path,
    data_dir: impl Fn(u8) -> String,
) -> Result<Vec<u8>, HarnessError> {
    let (ca, issued) = CertificateAuthority::create(CLUSTER_ID).context("creating the CA")?;
    write_cert_and_key(run_dir, "ca", &issued)?;
    fs::write(run_dir.join(RESOLV_CONF), NameServers::resolv_conf()).context(RESOLV_CONF)?;
    for node in plan.all_nodes() {
        let name = Host::Node(node).name();
        let names = [Host::Node(node).address().to_string()];
        let client =
            ca.issue_server_certificate(&names).context("issuing a client listener certificate")?;
        let peer = ca
            .issue_peer_certificate(CLUSTER_ID, node.into())
            .context("issuing a peer certificate")?;
        write_cert_and_key(run_dir, &format!("{name}-client"), &client)?;
        write_cert_and_key(run_dir, &format!("{name}-peer"), &peer)?;
        let path = run_dir.join(format!("{name}.toml"));
        fs::write(&path, static_member_config(plan, node, &data_dir(node)))
            .context(path.display())?;
    }
    Ok(issued.certificate_pem.into_bytes())
}

fn write_cert_and_key(
    dir: &Path,
    name: &str,
    issued: &IssuedCertificate,
) -> Result<(), HarnessError> {
    let certificate = dir.join(format!("{name}.pem"));
    fs::write(&certificate, &issued.certificate_pem).context(certificate.display())?;
    let key = dir.join(format!("{name}.key"));
    let mut options = fs::OpenOptions::new();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&key)
        .context(key.display())?;
    file.write_all(issued.key_pem.as_bytes()).context(key.display())
}

/// Writes the config of a node that joins with a token.
pub(super) fn write_joiner_config(
    plan: &ClusterPlan,
    run_dir: &Path,
    node: u8,
    data_dir: &Path,
) -> Result<(), HarnessError> {
    let path = run_dir.join(format!("{}.toml", Host::Node(node).name()));
    let file = base_config(plan, node, &data_dir.display().to_string()) + "\n" + &plan.extra_config;
    fs::write(&path, file).context(path.display())
}

/// Writes the config of the node that bootstraps a cluster with `synod init`, and returns its path.
pub(super) fn write_bootstrap_config(
    plan: &ClusterPlan,
    run_dir: &Path,
    node: u8,
    data_dir: &Path,
) -> Result<PathBuf, HarnessError> {
    let path = run_dir.join(format!("{}.toml", Host::Node(node).name()));
    let shards = plan.shards;
    let replication = plan.replication.min(plan.nodes);
    let cluster = format!(
        "\n[cluster]\nopen_registration = true\nshards = {shards}\nreplication = {replication}\n\n"
    );
    let file =
        base_config(plan, node, &data_dir.display().to_string()) + &cluster + &plan.extra_config;
    fs::write(&path, file).context(path.display())?;
    Ok(path)
}

/// Returns the part of the config that all kinds of node have.
fn base_config(plan: &ClusterPlan, node: u8, data_dir: &str) -> String {
    let address = |port: u16| Host::Node(node).socket_addr(port);
    let zone = plan.zone_of(node).map(|zone| format!("advertise.zone = \"{zone}\"\n"));
    let name = format!("advertise.peer = \"{}:{PEER_PORT}\"\n", NameServers::name_of(node));
    let advertise: String = zone.into_iter().chain(plan.peer_names.then_some(name)).collect();
    format!(
        r#"data = "{data_dir}"
{advertise}
[listen]
client = "{}"
peer = "{}"
operations = "{}"

[storage]
segment_bytes = {}
{}{}
[runtime]
connection_threads = 1
raft_threads = 2

[log]
filter = "{}"
"#,
        address(CLIENT_PORT),
        address(PEER_PORT),
        address(OPERATIONS_PORT),
        plan.segment_bytes,
        plan.snapshot_entries.map_or_else(String::new, |entries| {
            format!("snapshot_entries = {entries}\nkeep_entries = {}\n", entries / 2)
        }),
        plan.erase_within_seconds
            .map_or_else(String::new, |seconds| format!("erase_within_seconds = {seconds}\n")),
        plan.log_filter,
    )
}

/// Returns the config of a node in a cluster with a static member list.
fn static_member_config(plan: &ClusterPlan, node: u8, data_dir: &str) -> String {
    let name = Host::Node(node).name();
    let address = |node: u8, port: u16| Host::Node(node).socket_addr(port);
    let mut file = format!("node = {node}\n{}", base_config(plan, node, data_dir));
    file += &format!(
        r#"
[tls]
ca_file = "ca.pem"
ca_key_file = "ca.key"
client_certificate = "{name}-client.pem"
client_key = "{name}-client.key"
peer_certificate = "{name}-peer.pem"
peer_key = "{name}-peer.key"

[cluster]
id = "{CLUSTER_ID}"
open_registration = true
shards = {}
replication = {}
claim = "{}"
"#,
        plan.shards,
        plan.replication.min(plan.nodes),
        super::admin::claim_hash(),
    );
    for member in plan.all_nodes() {
        file += &format!(
            "\n[[cluster.nodes]]\nid = {member}\nclient = \"{}\"\npeer = \"{}\"\noperations = \"{}\"\n",
            address(member, CLIENT_PORT),
            address(member, PEER_PORT),
            address(member, OPERATIONS_PORT),
        );
    }
    file + "\n" + &plan.extra_config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configs_share_the_member_list_and_differ_in_node_id() {
        let mut plan = ClusterPlan::new("synod", "r1");
        plan.nodes = 5;
        plan.snapshot_entries = Some(100);
        plan.erase_within_seconds = Some(30);
        plan.extra_config = "[faults]\nenabled = true\n".to_owned();
        let cluster_section = |node| {
            let text = static_member_config(&plan, node, "/data");
            let value: toml::Value = toml::from_str(&text).expect("TOML");
            assert_eq!(value["node"].as_integer(), Some(node.into()));
            assert_eq!(value["storage"]["keep_entries"].as_integer(), Some(50));
            assert_eq!(value["storage"]["erase_within_seconds"].as_integer(), Some(30));
            assert_eq!(value["faults"]["enabled"].as_bool(), Some(true));
            value["cluster"].clone()
        };
        let first = cluster_section(1);
        assert_eq!(first["nodes"].as_array().map(Vec::len), Some(5));
        assert!((2..=5).all(|node| cluster_section(node) == first));
    }
}

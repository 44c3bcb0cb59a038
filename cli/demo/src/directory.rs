//! The demo's directory: a CA, node certificates, and each node's configuration file and data.
//!
//! A temporary directory is removed no matter how the demo ends. A directory given with `--data` is
//! kept, so that the demo can be run again with the same users and messages.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use chat::UserId;
use common::context::write_private;
use common::exit::{Exit, Failure};
use common::random;
use serde::{Deserialize, Serialize};
use store::{Disk as _, FsDisk, disk::DiskSpace};
use transport::ca::{CertificateAuthority, IssuedCertificate};

use super::gateway;

/// The cluster's name, which is part of every certificate.
const CLUSTER_NAME: &str = "demo";
const PORTS_PER_NODE: u16 = 10;
/// The accounts that the demo creates for human users.
const HUMAN_USERS: [&str; 2] = ["alice", "bob"];
const SCHEMA: &str = "synod/demo/v1";

/// The ID, listen addresses and directory of one node.
#[derive(Debug, Clone)]
pub(crate) struct NodeLayout {
    pub(crate) id: u64,
    pub(crate) client: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) operations: SocketAddr,
    pub(crate) plain_http: SocketAddr,
    pub(crate) dir: PathBuf,
}

/// State that persists across runs, stored in `demo.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct DemoState {
    schema: String,
    pub(crate) port_base: u16,
    nodes: u16,
    /// The number of shards that the cluster was bootstrapped with, or `None` if it used the
    /// default number.
    shards: Option<u32>,
    /// Runs so far, including this one. The bots get new names in each run.
    pub(crate) runs: u64,
    /// Names and passwords of the human users.
    pub(crate) people: Vec<(String, String)>,
    /// The secret with which the demo becomes an operator of its cluster.
    #[serde(default = "operator_secret")]
    pub(crate) claim: String,
    /// The token of the operator that the demo registers with `claim`.
    #[serde(default = "operator_secret")]
    pub(crate) operator: String,
    /// The master secret for the sign-in links of the demo's web pages. Each link has its own
    /// secret, which is derived from this one.
    #[serde(default = "link_secret")]
    pub(crate) link_secret: String,
    /// The sign-in link of each page, stored so that scripts can read it from the file. The links
    /// are derived from the other fields.
    #[serde(default)]
    links: BTreeMap<String, String>,
}

fn operator_secret() -> String {
    random::generate_secret(48)
}

fn link_secret() -> String {
    random::generate_secret(20)
}

/// A demo's directory, locked exclusively by this process.
#[derive(Debug)]
pub(crate) struct DemoDir {
    pub(crate) path: PathBuf,
    pub(crate) temporary: bool,
    pub(crate) state: DemoState,
    pub(crate) layouts: Vec<NodeLayout>,
    _lock: File,
}

impl DemoDir {
    /// Creates or opens the directory, and writes all files that the nodes need to start. A
    /// temporary directory is removed again on failure.
    pub(crate) fn open(
        data: Option<&Path>,
        port_base: u16,
        nodes: u16,
        shards: Option<u32>,
        faults: bool,
    ) -> Result<Self, Failure> {
        let layouts = allocate_ports(port_base, nodes)?;
        let temporary = data.is_none();
        let path = match data {
            Some(path) => std::path::absolute(path).map_err(Failure::internal)?,
            None => {
                std::env::temp_dir().join(format!("synod-demo-{}", random::generate_secret(10)))
            }
        };
        let io_failure =
            |e: io::Error| Failure::new(Exit::NotAllowed, format!("{}: {e}", path.display()));
        create_private_dir(&path).map_err(io_failure)?;
        let prepare = || {
            check_free_space(&path, FsDisk::read_only(&path).space())?;
            let lock = lock_directory(&path)?;
            let state = record_run(&path, port_base, nodes, shards)?;
            let dir = |id: u64| path.join(format!("node-{id}"));
            let layout = |layout: NodeLayout| NodeLayout { dir: dir(layout.id), ..layout };
            let layouts = layouts.into_iter().map(layout).collect();
            let dir = DemoDir { path: path.clone(), temporary, state, layouts, _lock: lock };
            dir.write_node_files(faults).map(|()| dir)
        };
        let result = prepare();
        if result.is_err() && temporary {
            remove_temp_dir(&path);
        }
        result
    }

    /// Returns the path of the CA certificate.
    pub(crate) fn ca_file(&self) -> PathBuf {
        self.path.join("ca.pem")
    }

    /// Returns where the user's session is saved for the next run, or `None` in a temporary
    /// directory.
    pub(crate) fn session_file(&self, user: &UserId) -> Option<PathBuf> {
        (!self.temporary).then(|| self.path.join(format!("{user}.session.json")))
    }

    pub(crate) fn api_key_file(&self) -> PathBuf {
        self.path.join("api-key")
    }

    pub(crate) fn operator_token_file(&self) -> PathBuf {
        self.path.join("operator.token")
    }

    /// The settings in which the nodes differ from the production defaults, as `key = value`.
    /// Addresses, certificates and the cluster's identity are left out: every cluster has its own.
    pub(crate) fn non_default_settings(&self) -> Vec<String> {
        const PER_CLUSTER: [&str; 9] = [
            "node",
            "data",
            "tls.",
            "listen.client",
            "listen.peer",
            "listen.operations",
            "cluster.id",
            "cluster.claim",
            "cluster.nodes",
        ];
        let Some(layout) = self.layouts.first() else { return Vec::new() };
        let file = fs::read_to_string(layout.dir.join("node.toml")).unwrap_or_default();
        let defaults = node::config::keys();
        let is_default = |key: &str, value: &str| {
            defaults
                .iter()
                .any(|known| known.path == key && known.default.as_deref() == Some(value))
        };
        let settings =
            node::config::origins(&file, &layout.dir, &Default::default()).unwrap_or_default();
        settings
            .into_iter()
            .filter(|setting| {
                setting.origin == node::config::Origin::File
                    && !is_default(&setting.path, &setting.value)
            })
            .filter(|setting| !PER_CLUSTER.iter().any(|key| setting.path.starts_with(key)))
            .map(|setting| format!("{} = {}", setting.path, setting.value))
            .collect()
    }

    /// Releases the directory, and removes it if it is temporary.
    pub(crate) fn close(self) {
        if self.temporary {
            remove_temp_dir(&self.path);
        }
    }

    fn write_node_files(&self, faults: bool) -> Result<(), Failure> {
        let io_failure =
            |e: io::Error| Failure::new(Exit::NotAllowed, format!("{}: {e}", self.path.display()));
        let ca_failure = |e: transport::ca::CaError| Failure::internal(e);
        let ca = self.load_or_create_ca()?;
        for layout in &self.layouts {
            create_private_dir(&layout.dir).map_err(io_failure)?;
            if !layout.dir.join("peer.key").exists() {
                let client = ca.issue_server_certificate(&[]).map_err(ca_failure)?;
                let peer =
                    ca.issue_peer_certificate(CLUSTER_NAME, layout.id).map_err(ca_failure)?;
                write_cert_and_key(&layout.dir, "client", &client).map_err(io_failure)?;
                write_cert_and_key(&layout.dir, "peer", &peer).map_err(io_failure)?;
            }
            let file = node_config(layout, &self.layouts, &self.state, faults);
            fs::write(layout.dir.join("node.toml"), file).map_err(io_failure)?;
        }
        Ok(())
    }

    /// Loads the CA, creating it on the first run.
    fn load_or_create_ca(&self) -> Result<CertificateAuthority, Failure> {
        let certificate = self.ca_file();
        let key = self.path.join("ca.key");
        let io_failure = |e: io::Error| {
            Failure::new(Exit::NotAllowed, format!("{}: {e}", certificate.display()))
        };
        if key.exists() {
            let certificate_pem = fs::read_to_string(&certificate).map_err(io_failure)?;
            let key_pem = fs::read_to_string(&key).map_err(io_failure)?;
            return CertificateAuthority::from_pem(CLUSTER_NAME, &certificate_pem, &key_pem)
                .map_err(|e| Failure::new(Exit::Rejected, e));
        }
        let (ca, issued) = CertificateAuthority::create(CLUSTER_NAME).map_err(Failure::internal)?;
        write_cert_and_key(&self.path, "ca", &issued).map_err(io_failure)?;
        Ok(ca)
    }
}

fn remove_temp_dir(path: &Path) {
    if let Err(error) = fs::remove_dir_all(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        eprintln!("synod: cannot remove {}: {error}", path.display());
    }
}

/// Fails if the disk is so full that the nodes would reject all messages.
fn check_free_space(path: &Path, space: Option<DiskSpace>) -> Result<(), Failure> {
    let Some(space) = space.filter(|space| space.is_low()) else { return Ok(()) };
    let free = space.free_bytes >> 20;
    let total = space.total_bytes >> 20;
    let message = format!(
        "only {free} of {total} MiB are free on the disk of {}, too little for the nodes to \
         accept messages: free some space, or use --data to choose a directory on another disk",
        path.display()
    );
    Err(Failure::new(Exit::Rejected, message))
}

/// Assigns addresses to all nodes, and checks that their ports are free.
fn allocate_ports(port_base: u16, nodes: u16) -> Result<Vec<NodeLayout>, Failure> {
    let ports = nodes * PORTS_PER_NODE;
    if port_base.checked_add(ports).is_none() {
        let message = format!("{nodes} nodes need {ports} ports: use a lower --port-base");
        return Err(Failure::usage(message));
    }
    let address = |port| SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port);
    let layout = |node: u16| {
        let first = port_base + node * PORTS_PER_NODE;
        NodeLayout {
            id: u64::from(node) + 1,
            client: address(first),
            peer: address(first + 1),
            operations: address(first + 2),
            plain_http: address(first + 3),
            dir: PathBuf::new(),
        }
    };
    let layouts: Vec<NodeLayout> = (0..nodes).map(layout).collect();
    for layout in &layouts {
        for address in [layout.client, layout.peer, layout.operations, layout.plain_http] {
            std::net::TcpListener::bind(address).map_err(|e| bind_failure(address, &e))?;
        }
        std::net::UdpSocket::bind(layout.client).map_err(|e| bind_failure(layout.client, &e))?;
    }
    Ok(layouts)
}

/// Explains that one of the demo's ports cannot be used.
pub(crate) fn bind_failure(address: SocketAddr, error: &io::Error) -> Failure {
    let hint = "is another demo running? Choose other ports with --port-base";
    Failure::new(Exit::Rejected, format!("cannot bind {address} ({error}): {hint}"))
}

fn lock_directory(path: &Path) -> Result<File, Failure> {
    let file = path.join("demo.lock");
    let lock = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&file)
        .map_err(|e| Failure::new(Exit::NotAllowed, format!("{}: {e}", file.display())))?;
    lock.try_lock().map_err(|_| {
        let message = "is in use by another demo: stop that demo first";
        Failure::new(Exit::Rejected, format!("{} {message}", path.display()))
    })?;
    Ok(lock)
}

/// Loads or creates the persistent state, checks it against the arguments, increments its count of
/// runs, and saves it.
fn record_run(
    path: &Path,
    port_base: u16,
    nodes: u16,
    shards: Option<u32>,
) -> Result<DemoState, Failure> {
    let file = path.join("demo.json");
    let rejected = |e: &dyn std::fmt::Display| {
        Failure::new(Exit::Rejected, format!("{}: {e}", file.display()))
    };
    let mut state = match fs::read(&file) {
        Ok(bytes) => proto::json::from_slice::<DemoState>(&bytes).map_err(|e| rejected(&e))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => DemoState {
            schema: SCHEMA.to_owned(),
            port_base,
            nodes,
            shards,
            runs: 0,
            people: HUMAN_USERS.map(|name| (name.to_owned(), random::generate_secret(12))).to_vec(),
            claim: operator_secret(),
            operator: operator_secret(),
            link_secret: link_secret(),
            links: BTreeMap::new(),
        },
        Err(error) => return Err(rejected(&error)),
    };
    let saved_shards = state.shards.unwrap_or(state.nodes.max(3).into());
    for (option, saved, given) in [
        ("--port-base", u32::from(state.port_base), u32::from(port_base)),
        ("--nodes", u32::from(state.nodes), u32::from(nodes)),
        ("--shards", saved_shards, shards.unwrap_or(saved_shards)),
    ] {
        if given != saved {
            return Err(rejected(&format!(
                "this cluster was created with {option} {saved}: use that value or another \
                 directory"
            )));
        }
    }
    state.runs += 1;
    let pages = gateway::pages(&state);
    state.links = pages.iter().map(|page| (page.name.clone(), page.link())).collect();
    let bytes = serde_json::to_vec_pretty(&state).expect("the state is serializable");
    write_private(&file, &bytes).map_err(|e| rejected(&e))?;
    Ok(state)
}

/// Creates a directory that only its owner can access.
fn create_private_dir(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Writes a certificate and its key. The key is written last and atomically, so if the key file
/// exists, the certificate file is complete.
fn write_cert_and_key(dir: &Path, name: &str, issued: &IssuedCertificate) -> io::Result<()> {
    fs::write(dir.join(format!("{name}.pem")), &issued.certificate_pem)?;
    write_private(&dir.join(format!("{name}.key")), issued.key_pem.as_bytes())
}

/// Returns a node's configuration file. Its paths are relative to the node's directory.
fn node_config(
    layout: &NodeLayout,
    all_nodes: &[NodeLayout],
    state: &DemoState,
    faults: bool,
) -> String {
    let mut file = format!(
        r#"# Written by `synod demo`, again at each run.
node = {}
data = "data"

[listen]
client = "{}"
peer = "{}"
operations = "{}"
plain = "{}"

[tls]
ca_file = "../ca.pem"
ca_key_file = "../ca.key"
client_certificate = "client.pem"
client_key = "client.key"
peer_certificate = "peer.pem"
peer_key = "peer.key"

[faults]
enabled = {faults}

[cluster]
id = "{CLUSTER_NAME}"
open_registration = true
{}claim = "{}"
"#,
        layout.id,
        layout.client,
        layout.peer,
        layout.operations,
        layout.plain_http,
        state.shards.map(|shards| format!("shards = {shards}\n")).unwrap_or_default(),
        node::identity::secret_fingerprint(&state.claim)
    );
    for member in all_nodes {
        file.push_str(&format!(
            "\n[[cluster.nodes]]\nid = {}\nclient = \"{}\"\npeer = \"{}\"\noperations = \"{}\"\n",
            member.id, member.client, member.peer, member.operations
        ));
    }
    file
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A port base that is assumed to be free. Each test adds its own offset.
    const PORT_BASE: u16 = 28_400;

    #[test]
    fn named_directory_is_reopened_with_the_same_users() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let data = parent.path().join("demo");
        let first = DemoDir::open(Some(&data), PORT_BASE, 3, None, true).expect("a new directory");
        let people = first.state.people.clone();
        assert_eq!(first.state.runs, 1);
        let second = DemoDir::open(Some(&data), PORT_BASE, 3, None, true)
            .map(|_| ())
            .expect_err("the directory is locked");
        assert_eq!(second.exit, Exit::Rejected);
        first.close();
        let again =
            DemoDir::open(Some(&data), PORT_BASE, 3, None, true).expect("the lock is released");
        assert_eq!((again.state.runs, &again.state.people), (2, &people));
        again.close();
        let moved = DemoDir::open(Some(&data), PORT_BASE + 280, 3, None, true)
            .map(|_| ())
            .expect_err("the port base differs");
        assert!(moved.message.contains("--port-base 28400"), "{moved}");
    }

    #[test]
    fn interrupted_first_run_is_set_up_again() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let data = parent.path().join("demo");
        fs::create_dir(&data).expect("a new directory");
        fs::write(data.join("ca.pem"), "-----BEGIN").expect("the file is writable");
        let dir = DemoDir::open(Some(&data), PORT_BASE + 160, 3, None, true)
            .expect("all files are created");
        assert!(fs::read_to_string(dir.ca_file()).expect("the file is readable").contains("END"));
        dir.close();
    }

    #[test]
    fn shard_count_is_fixed_by_the_first_run() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let data = parent.path().join("demo");
        let base = PORT_BASE + 120;
        let configured_shards = |dir: &DemoDir| {
            let file = dir.layouts[2].dir.join("node.toml");
            node::config::Config::load(&file)
                .expect("a valid configuration file")
                .cluster
                .shard_count()
        };
        let first = DemoDir::open(Some(&data), base, 3, Some(7), true).expect("a new directory");
        assert_eq!(configured_shards(&first), 7);
        first.close();
        let again = DemoDir::open(Some(&data), base, 3, None, true).expect("the directory reopens");
        assert_eq!(configured_shards(&again), 7);
        again.close();
        let other = DemoDir::open(Some(&data), base, 3, Some(8), true)
            .map(|_| ())
            .expect_err("the shard count differs");
        assert!(other.message.contains("--shards 7"), "{other}");
    }

    #[test]
    fn six_nodes_have_three_replicas_and_their_number_is_fixed_by_the_first_run() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let data = parent.path().join("demo");
        let base = PORT_BASE + 240;
        let dir = DemoDir::open(Some(&data), base, 6, None, true).expect("a new directory");
        let config = node::config::Config::load(&dir.layouts[5].dir.join("node.toml"));
        let cluster = config.expect("a valid configuration file").cluster;
        assert_eq!((cluster.nodes.len(), cluster.replication), (6, 3));
        dir.close();
        let other = DemoDir::open(Some(&data), base, 3, None, true)
            .map(|_| ())
            .expect_err("the node count differs");
        assert!(other.message.contains("--nodes 6"), "{other}");
        let beyond = allocate_ports(65_500, 6).expect_err("the ports do not exist");
        assert!(beyond.message.contains("--port-base"), "{beyond}");
    }

    #[test]
    fn temporary_directory_has_valid_configs_and_is_removed() {
        let dir = DemoDir::open(None, PORT_BASE + 40, 3, None, false).expect("a new directory");
        for layout in &dir.layouts {
            let config = node::config::Config::load(&layout.dir.join("node.toml"));
            let config = config.expect("a valid configuration file");
            assert_eq!(config.node, layout.id);
            assert!(!config.faults.enabled);
            for file in [config.tls.ca_file, config.tls.peer_key, config.tls.client_certificate] {
                assert!(file.exists(), "{}", file.display());
            }
        }
        let path = dir.path.clone();
        dir.close();
        assert!(!path.exists());
    }

    #[test]
    fn the_demo_uses_production_defaults_and_lists_the_exceptions() {
        let base = PORT_BASE + 200;
        let plain = format!("listen.plain = \"127.0.0.1:{}\"", base + 3);
        let quiet = DemoDir::open(None, base, 3, None, false).expect("a new directory");
        assert_eq!(quiet.non_default_settings(), ["cluster.open_registration = true", &plain]);
        quiet.close();
        let custom = DemoDir::open(None, base, 3, Some(16), true).expect("a new directory");
        let expected = [
            "cluster.open_registration = true",
            "cluster.shards = 16",
            "faults.enabled = true",
            &plain,
        ];
        assert_eq!(custom.non_default_settings(), expected);
        custom.close();
    }

    #[test]
    fn low_disk_space_is_reported_before_nodes_start() {
        let space = |mib: u64| Some(DiskSpace { free_bytes: mib << 20, total_bytes: 20 << 30 });
        let path = Path::new("/somewhere/small");
        assert_eq!(check_free_space(path, space(2048)), Ok(()));
        assert_eq!(check_free_space(path, None), Ok(()), "free space is unknown");
        let failure = check_free_space(path, space(900)).expect_err("free space is too low");
        for part in ["900 of 20480 MiB", "/somewhere/small", "--data"] {
            assert!(failure.message.contains(part), "{failure}");
        }
    }

    #[test]
    fn error_names_the_port_in_use() {
        let listener = std::net::TcpListener::bind(("127.0.0.1", PORT_BASE + 80 + 11))
            .expect("the port is free");
        let failure =
            DemoDir::open(None, PORT_BASE + 80, 3, None, false).map(|_| ()).expect_err("in use");
        assert!(failure.message.contains(&(PORT_BASE + 91).to_string()), "{failure}");
        drop(listener);
    }
}

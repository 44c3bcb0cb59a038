//! The cluster of a lifecycle: nodes as processes with a file and a folder each, and an operator who uses `synod`.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use super::hostile::{Attack, Hostile};
use super::load::BENCH_BYTES;
use super::wires::Wires;
use super::{IDLE_SHARDS, Lifecycle, Only};
use crate::cluster::time::within;
use crate::cluster::{Host, counter, get};

/// What somebody hostile is to do, beside the nodes' folders.
const PLOT: &str = "hostile.json";
/// Ports that one node has.
const PORTS_PER_NODE: u16 = 10;
/// How long the cluster may take to do what it was told.
const PATIENCE: Duration = Duration::from_secs(180);
/// How often it is looked at meanwhile.
const LOOK: Duration = Duration::from_millis(100);
/// Nodes at the beginning.
const FOUNDERS: usize = 3;
/// Shards at the beginning.
const SHARDS: u32 = 4;
/// Nodes that there ever are, the ones that are gone included.
pub(super) const SITES: u8 = 7;
/// Bytes of a message that is said to fill disks.
const STORED_BYTES: u64 = 32_000;
/// How long they are said before it is looked whether that is enough.
const STORE_SECONDS: u64 = 15;
/// The operator's context.
const CONTEXT: &str = "lifecycle";

/// One node, for as long as it has its disk.
pub(super) struct Site {
    /// Its number in the cluster; none until it has come in.
    pub(super) node: u64,
    /// Counted from 1 as they were made.
    number: u8,
    pub(super) client: SocketAddr,
    folder: PathBuf,
    child: Option<Child>,
}

/// All of them. What it made is gone when it is dropped.
pub(super) struct Cluster {
    synod: PathBuf,
    /// What nodes run from their next start on.
    release: PathBuf,
    home: PathBuf,
    port_base: u16,
    shards: u32,
    pub(super) sites: Vec<Site>,
    made: u8,
    /// Without them all is on loopback.
    pub(super) wires: Option<Arc<Wires>>,
}

impl Cluster {
    /// Founds with one node, lets two join, and waits until all is at rest.
    pub(super) fn form(
        plan: &Lifecycle,
        synod: &Path,
        wires: Option<Arc<Wires>>,
    ) -> Result<Self, String> {
        let (earlier, port_base) = (plan.earlier.as_deref(), plan.port_base);
        let home = std::env::temp_dir().join(format!("synod-lifecycle-{}", std::process::id()));
        fs::create_dir_all(&home).map_err(|e| format!("{}: {e}", home.display()))?;
        let (synod, release) = (synod.to_owned(), earlier.unwrap_or(synod).to_owned());
        let shards = if plan.only == Some(Only::Idle) { IDLE_SHARDS } else { SHARDS };
        let mut cluster =
            Self { synod, release, home, port_base, shards, sites: Vec::new(), made: 0, wires };
        let mut first = cluster.prepare()?;
        let file = first.file();
        let founded = cluster.json(&["init", "--config", &file, "--json"])?;
        let text = |field: &str| founded[field].as_str().unwrap_or_default().to_owned();
        let ca = cluster.home.join("ca.pem");
        fs::copy(text("ca"), &ca).map_err(|e| format!("the authority's certificate: {e}"))?;
        cluster.start(&mut first, None)?;
        let (address, ca) = (first.client.to_string(), ca.display().to_string());
        first.node = 1;
        cluster.sites.push(first);
        let claim = text("claim");
        let who = ["--name", "operator", "--addr", &address, "--ca", &ca, "--ctx", CONTEXT];
        let claimed = [&["operator", "claim", &claim][..], &who].concat();
        cluster.until("the operator is let in", |cluster| Ok(cluster.run(&claimed).is_ok()))?;
        let token = text("joinToken");
        for _ in 1..FOUNDERS {
            cluster.join(&token)?;
        }
        cluster.settle()?;
        Ok(cluster)
    }

    /// Where clients may reach a node at any time, as a name of the whole cluster would tell them: those that are not
    /// there yet or no more refuse them.
    pub(super) fn all_addresses(&self) -> Vec<SocketAddr> {
        (1..=SITES).map(|number| self.at(number, 0)).collect()
    }

    /// The address of a node's port; nodes are counted from 1 as they were made.
    fn at(&self, number: u8, port: u16) -> SocketAddr {
        let port = self.port_base + u16::from(number - 1) * PORTS_PER_NODE + port;
        match self.wires {
            Some(_) => Host::Node(number).at(port),
            None => SocketAddr::from(([127, 0, 0, 1], port)),
        }
    }

    /// Cuts a node off from all others, where there are wires.
    pub(super) fn cut(&mut self, node: u64) -> Result<(), String> {
        let number = self.site(node)?.number;
        self.wires.as_ref().map_or(Ok(()), |wires| wires.cut(number))
    }

    /// The nodes that there are, by their numbers.
    pub(super) fn numbers(&self) -> Vec<u64> {
        let mut nodes: Vec<u64> = self.sites.iter().map(|site| site.node).collect();
        nodes.sort_unstable();
        nodes
    }

    /// Where clients reach the nodes that are there.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.sites.iter().map(|site| site.client).collect()
    }

    /// Whom clients trust, PEM.
    pub(super) fn authority(&self) -> Result<Vec<u8>, String> {
        fs::read(self.home.join("ca.pem")).map_err(|e| format!("the authority's certificate: {e}"))
    }

    /// Messages a second that it acknowledges to clients who wait for nothing else.
    pub(super) fn capacity(&self, seconds: u64) -> Result<f64, String> {
        let figures = self.bench(seconds, BENCH_BYTES as u64)?;
        figures["acked_per_s"].as_f64().ok_or_else(|| format!("no rate in {figures}"))
    }

    /// The figures of such clients, whose messages have so many bytes.
    fn bench(&self, seconds: u64, bytes: u64) -> Result<Value, String> {
        let (duration, size) = (format!("{seconds}s"), bytes.to_string());
        let mut args = vec!["bench", "send", "--clients", "64", "--json"];
        args.extend(["--duration", &duration, "--size", &size]);
        let ca = self.home.join("ca.pem").display().to_string();
        let addresses: Vec<String> = self.addresses().iter().map(ToString::to_string).collect();
        args.extend(["--ca", &ca]);
        args.extend(addresses.iter().flat_map(|address| ["--addr", address]));
        self.json(&args)
    }

    /// Has large messages said until each node has so many mebibytes of them.
    pub(super) fn store(&self, mib: u64) -> Result<(), String> {
        let mut stored = 0.0;
        while stored < (mib << 20) as f64 {
            let figures = self.bench(STORE_SECONDS, STORED_BYTES)?;
            let acked =
                figures["acked"].as_f64().ok_or_else(|| format!("no count in {figures}"))?;
            stored += acked * STORED_BYTES as f64;
        }
        Ok(())
    }

    /// Somebody hostile opens accounts, and plans what to do for so long.
    pub(super) fn plot(
        &self,
        number: u32,
        attacks: &[Attack],
        time: Duration,
    ) -> Result<Hostile, String> {
        Hostile::prepare(self.addresses(), self.home.join("ca.pem"), number, time, attacks)
    }

    /// And does it, in time that nobody else wants.
    pub(super) fn attack(&self, plan: &Hostile) -> Result<(), String> {
        let plan = serde_json::to_vec(plan).map_err(|e| e.to_string())?;
        fs::write(self.home.join(PLOT), plan).map_err(|e| format!("{PLOT}: {e}"))?;
        let mut command = Command::new("chrt");
        // This very program, as the kernel has it.
        command.args(["--idle", "0", &format!("/proc/{}/exe", std::process::id()), "hostile"]);
        command.arg(self.home.join(PLOT));
        match command.stdin(Stdio::null()).status() {
            Ok(ended) if ended.success() => Ok(()),
            Ok(ended) => Err(format!("somebody hostile gave up: {ended}")),
            Err(error) => Err(format!("chrt, of util-linux: {error}")),
        }
    }

    /// A node with an empty disk, not started.
    fn prepare(&mut self) -> Result<Site, String> {
        self.made += 1;
        let number = self.made;
        let folder = self.home.join(format!("site-{number}"));
        fs::create_dir_all(&folder).map_err(|e| format!("{}: {e}", folder.display()))?;
        assert!(number <= SITES, "clients know where all of them are");
        let [client, peer, operations] = [0, 1, 2].map(|port| self.at(number, port));
        // A node that is cut off and another one that is gone are two losses.
        let replication = if self.wires.is_some() { 5 } else { 3 };
        let shards = self.shards;
        let text = format!(
            "data = \"data\"\n[listen]\nclient = \"{client}\"\npeer = \"{peer}\"\noperations = \"{operations}\"\n\
             [runtime]\nplane_threads = 1\nraft_threads = 1\n[cluster]\nshards = {shards}\nreplication = {replication}\n\
             [faults]\nenabled = false\n"
        );
        fs::write(folder.join("node.toml"), text).map_err(|e| e.to_string())?;
        Ok(Site { node: 0, number, client, folder, child: None })
    }

    fn start(&self, site: &mut Site, join: Option<&str>) -> Result<(), String> {
        let log = fs::File::options().create(true).append(true).open(site.folder.join("log"));
        let log = log.map_err(|e| e.to_string())?;
        let file = site.file();
        let mut args = vec!["start", "--config", &file];
        args.extend(join.iter().flat_map(|token| ["--join", token]));
        let command = match &self.wires {
            Some(wires) => wires.command(site.number, &self.release),
            None => Command::new(&self.release),
        };
        let child = self.with(command, &args).stdout(Stdio::null()).stderr(log).spawn();
        site.child = Some(child.map_err(|e| format!("{}: {e}", self.release.display()))?);
        Ok(())
    }

    /// From their next start on nodes run the binary that is lived with. Whether that is another one.
    pub(super) fn upgrade(&mut self) -> bool {
        std::mem::replace(&mut self.release, self.synod.clone()) != self.synod
    }

    /// Lets one more node in and waits until it is ready. Returns its number.
    pub(super) fn join(&mut self, token: &str) -> Result<u64, String> {
        let mut site = self.prepare()?;
        self.start(&mut site, Some(token))?;
        let client = site.client.to_string();
        self.sites.push(site);
        let mut number = None;
        self.until("a node is ready", |cluster| {
            let nodes = cluster.nodes()?;
            let ready = |node: &&Value| node["client"] == *client && node["state"] == "ready";
            number = nodes.iter().find(ready).and_then(|node| node["node"].as_u64());
            Ok(number.is_some())
        })?;
        let number = number.expect("it was waited for");
        self.sites.last_mut().expect("it was pushed").node = number;
        Ok(number)
    }

    /// Lets two more nodes in and waits until all is at rest.
    pub(super) fn grow(&mut self) -> Result<(), String> {
        let token = self.token(&["node", "join-token", "--uses", "2"])?;
        self.join(&token)?;
        self.join(&token)?;
        self.settle()
    }

    /// The token of a verb that makes one.
    pub(super) fn token(&self, verb: &[&str]) -> Result<String, String> {
        let made = self.ask(verb)?;
        made["token"].as_str().map(str::to_owned).ok_or_else(|| format!("no token in {made}"))
    }

    /// SIGKILL.
    pub(super) fn kill(&mut self, node: u64) -> Result<(), String> {
        let site = self.site(node)?;
        if let Some(mut child) = site.child.take() {
            child.kill().and_then(|()| child.wait()).map_err(|e| e.to_string())?;
        }
        Ok(())
    }

    /// Kills a node, and nobody reads its folder again. That is removed at the end: to free gigabytes holds up the barriers of all who
    /// share the file system, which a disk that is lost does not.
    pub(super) fn destroy(&mut self, node: u64) -> Result<(), String> {
        self.kill(node)?;
        self.sites.retain(|site| site.node != node);
        Ok(())
    }

    /// Asks a node to stop, and waits until it has.
    pub(super) fn stop(&mut self, node: u64) -> Result<(), String> {
        let Some(mut child) = self.site(node)?.child.take() else { return Ok(()) };
        let pid = child.id().to_string();
        let sent = Command::new("kill").args(["-s", "TERM", &pid]).status();
        sent.map_err(|e| format!("kill: {e}"))?;
        child.wait().map(|_| ()).map_err(|e| e.to_string())
    }

    /// Starts a node again and waits until the cluster hears it.
    pub(super) fn revive(&mut self, node: u64) -> Result<(), String> {
        let mut site = self.sites.remove(self.place(node)?);
        let started = self.start(&mut site, None);
        self.sites.insert(0, site);
        started
    }

    fn site(&mut self, node: u64) -> Result<&mut Site, String> {
        let place = self.place(node)?;
        Ok(&mut self.sites[place])
    }

    fn place(&self, node: u64) -> Result<usize, String> {
        let found = self.sites.iter().position(|site| site.node == node);
        found.ok_or_else(|| format!("there is no node {node}"))
    }

    /// What a node has counted since it started.
    pub(super) fn counted(&self, node: u64, name: &str) -> Result<f64, String> {
        Ok(counter(&String::from_utf8_lossy(&self.page(node, "/metrics")?), name))
    }

    /// The last index that a node has applied, by group.
    pub(super) fn applied(&self, node: u64) -> Result<BTreeMap<u64, u64>, String> {
        let status = serde_json::from_slice::<Value>(&self.page(node, "/status")?);
        let status = status.map_err(|e| format!("node {node}: {e}"))?;
        let shards = status["shards"].as_array().ok_or(format!("no shards in {status}"))?;
        let of = |shard: &Value| shard["group"].as_u64().zip(shard["applied"].as_u64());
        shards.iter().map(|shard| of(shard).ok_or(format!("no index in {shard}"))).collect()
    }

    /// What a node's operations port answers.
    fn page(&self, node: u64, path: &str) -> Result<Vec<u8>, String> {
        let operations = self.at(self.sites[self.place(node)?].number, 2);
        get(operations, path).map(|(_, page)| page).map_err(|e| format!("node {node}: {e}"))
    }

    /// The nodes, as the cluster lists them.
    pub(super) fn nodes(&self) -> Result<Vec<Value>, String> {
        let nodes = self.ask(&["node", "ls"])?;
        Ok(nodes["nodes"].as_array().cloned().unwrap_or_default())
    }

    /// Waits until nothing moves, nothing is to come, and every group is led.
    pub(super) fn settle(&self) -> Result<(), String> {
        self.until("everything is at rest", |cluster| {
            let plan = cluster.ask(&["rebalance", "status"])?;
            let none = |field: &str| plan[field].as_array().is_some_and(Vec::is_empty);
            Ok(none("moving") && none("moves"))
        })
    }

    /// Waits until it holds. Whoever cannot be asked just now is asked again.
    pub(super) fn until(
        &self,
        what: &str,
        mut holds: impl FnMut(&Self) -> Result<bool, String>,
    ) -> Result<(), String> {
        let mut error = String::new();
        let held = within(PATIENCE, LOOK, || match holds(self) {
            Ok(held) => held.then_some(()),
            Err(why) => {
                error = why;
                None
            }
        });
        held.ok_or_else(|| format!("did not happen: {what} {error}"))
    }

    /// What a verb of operators answers, from any node that lives and is not cut off.
    pub(super) fn ask(&self, args: &[&str]) -> Result<Value, String> {
        let mut error = "no node runs".to_owned();
        let cut_off = self.wires.as_ref().and_then(|wires| wires.cut_off());
        let is_there = |site: &&Site| site.child.is_some() && Some(site.number) != cut_off;
        for site in self.sites.iter().filter(is_there) {
            match self.at_site(site, args, |whole| self.json(whole)) {
                Ok(answer) => return Ok(answer),
                Err(why) => error = why,
            }
        }
        Err(error)
    }

    /// What it answers at this node, however it ends: that says how the cluster is, too.
    pub(super) fn told(&self, node: u64, args: &[&str]) -> Result<Value, String> {
        self.at_site(&self.sites[self.place(node)?], args, |whole| {
            let output = self.output(whole)?;
            serde_json::from_slice(&output.stdout).map_err(|_| failed(whole, &output))
        })
    }

    fn at_site<T>(&self, site: &Site, args: &[&str], run: impl Fn(&[&str]) -> T) -> T {
        let (address, ca) =
            (site.client.to_string(), self.home.join("ca.pem").display().to_string());
        run(&[args, &["--ctx", CONTEXT, "--addr", &address, "--ca", &ca, "--json"]].concat())
    }

    fn json(&self, args: &[&str]) -> Result<Value, String> {
        let printed = self.run(args)?;
        let line = printed.trim();
        serde_json::from_str(line).map_err(|e| format!("synod {}: {e}: {line}", args.join(" ")))
    }

    fn run(&self, args: &[&str]) -> Result<String, String> {
        let output = self.output(args)?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(failed(args, &output)),
        }
    }

    fn output(&self, args: &[&str]) -> Result<Output, String> {
        let output = self.with(Command::new(&self.synod), args).output();
        output.map_err(|e| format!("{}: {e}", self.synod.display()))
    }

    fn with(&self, mut command: Command, args: &[&str]) -> Command {
        command.args(args).env("XDG_CONFIG_HOME", self.home.join("config")).stdin(Stdio::null());
        command
    }
}

/// Why a verb did not do it.
fn failed(args: &[&str], output: &Output) -> String {
    format!("synod {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr).trim())
}

impl Site {
    fn file(&self) -> String {
        self.folder.join("node.toml").display().to_string()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for site in &mut self.sites {
            if let Some(mut child) = site.child.take() {
                // It is over: what cannot be killed has ended already.
                let _ = child.kill();
                let _ = child.wait();
            }
        }
        let _ = fs::remove_dir_all(&self.home);
    }
}

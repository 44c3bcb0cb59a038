//! Resource exhaustion: limits a node's CPU time, memory or open files.

use std::net::TcpStream;
use std::time::Duration;

use crate::cluster::{Cluster, ErrorContext as _, HarnessError, Host};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::rng::SeededRng;

/// The CPU limit, in percent of one core.
const CPU_PERCENT: u64 = 15;
/// The memory limit starts this far above current usage, and is raised in steps of this size until
/// the kernel accepts it.
const MEMORY_SPARE_BYTES: u64 = 1 << 20;
const MEMORY_LIMIT_TRIES_MAX: u64 = 64;
/// The number of additional files that the node may open.
const FILES_SPARE: usize = 3;
/// The number of connections that are opened to use up the node's `FILES_SPARE` remaining files.
const CONNECTIONS: usize = 24;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::nemesis) enum Resource {
    /// CPU time.
    Cpu,
    /// Memory.
    Memory,
    /// Open files.
    Files,
}

/// Starves one node of a resource.
#[derive(Debug)]
pub(in crate::nemesis) struct ResourceFault {
    name: &'static str,
    resource: Resource,
    victim: Option<u8>,
    initial_limit_hits: u64,
    file_limit: usize,
    connections: Vec<TcpStream>,
}

impl ResourceFault {
    pub(in crate::nemesis) fn new(name: &'static str, resource: Resource) -> Self {
        Self {
            name,
            resource,
            victim: None,
            initial_limit_hits: 0,
            file_limit: 0,
            connections: Vec::new(),
        }
    }

    fn limit_hits(&self, cluster: &Cluster, node: u8) -> Result<u64, HarnessError> {
        match self.resource {
            Resource::Cpu => cluster.node(node).cgroups.cpu_throttled_periods(),
            Resource::Memory => cluster.node(node).cgroups.memory_stats().map(|(_, hits)| hits),
            Resource::Files => Ok(0),
        }
    }

    /// Opens and holds client connections that use up the node's remaining file descriptors.
    fn exhaust_files(&mut self, cluster: &Cluster, node: u8) -> Result<(), HarnessError> {
        let address = cluster.client_addr(node);
        let connect = |_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).ok();
        let clients = cluster.network().host(Host::Client);
        self.connections = clients.run_inside(|| (0..CONNECTIONS).filter_map(connect).collect())?;
        Ok(())
    }
}

/// Returns a process's resident anonymous memory, which the kernel cannot simply drop, in bytes.
fn anonymous_memory(pid: u32) -> Result<u64, HarnessError> {
    let path = format!("/proc/{pid}/status");
    let text = std::fs::read_to_string(&path).context(&path)?;
    parse_rss_anon(&text).ok_or_else(|| HarnessError::new(format!("no RssAnon in {path}")))
}

fn parse_rss_anon(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    line.split_whitespace().next()?.parse::<u64>().ok().map(|kib| kib << 10)
}

impl Fault for ResourceFault {
    fn spec(&self) -> FaultSpec {
        FaultSpec { name: self.name, impact: FaultImpact::Victims, targets_leader: false }
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        scope: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        let victim = super::pick_victim(cluster, rng, scope)?;
        self.initial_limit_hits = self.limit_hits(cluster, victim)?;
        let node = cluster.node_mut(victim);
        let detail = match self.resource {
            Resource::Cpu => {
                node.cgroups.limit_cpu(Some(CPU_PERCENT))?;
                format!("n{victim}, {CPU_PERCENT} % of a core")
            }
            Resource::Memory => {
                let process = node
                    .process
                    .as_ref()
                    .ok_or_else(|| SkippedFault::new("the node is not running"))?;
                let anonymous = anonymous_memory(process.pid())?;
                // Kernel memory also counts towards the limit, and its size is unknown. So try
                // increasing limits until the kernel accepts one.
                let limits =
                    (1..=MEMORY_LIMIT_TRIES_MAX).map(|step| anonymous + step * MEMORY_SPARE_BYTES);
                let limit = limits
                    .into_iter()
                    .find(|limit| node.cgroups.limit_memory(Some(*limit)).is_ok());
                let limit = limit
                    .ok_or_else(|| SkippedFault::new("the kernel rejected every memory limit"))?;
                format!("n{victim}, {} MiB", limit >> 20)
            }
            Resource::Files => {
                self.file_limit = node.open_file_count()? + FILES_SPARE;
                node.limit_open_files(Some(self.file_limit))?;
                self.exhaust_files(cluster, victim)?;
                format!("n{victim}, {} files", self.file_limit)
            }
        };
        self.victim = Some(victim);
        Ok(InstalledFault::new(detail))
    }

    fn verify(&mut self, cluster: &mut Cluster) -> Result<String, String> {
        let victim = self.victim.ok_or("not installed")?;
        if self.resource == Resource::Files {
            let open = cluster.node(victim).open_file_count().map_err(|error| error.to_string())?;
            let full = open + 1 >= self.file_limit;
            let detail = format!("{open} of {} files open", self.file_limit);
            return if full { Ok(detail) } else { Err(detail) };
        }
        let now = self.limit_hits(cluster, victim).map_err(|error| error.to_string())?;
        let exit_status =
            cluster.node_mut(victim).process.as_mut().and_then(|process| process.exit_status());
        let new_hits = now.saturating_sub(self.initial_limit_hits);
        match (exit_status, new_hits) {
            (Some(status), _) => Ok(format!("the node exited on its own, {status}")),
            (None, 0) => Err("the node has not hit the limit".to_owned()),
            (None, new_hits) => Ok(format!("the node hit the limit {new_hits} times")),
        }
    }

    fn heal(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        self.connections.clear();
        let Some(victim) = self.victim.take() else { return Ok(()) };
        let node = cluster.node_mut(victim);
        match self.resource {
            Resource::Cpu => node.cgroups.limit_cpu(None)?,
            Resource::Memory => node.cgroups.limit_memory(None)?,
            Resource::Files => node.limit_open_files(None)?,
        }
        cluster.collect_exits();
        cluster.start(victim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_rss_anon_in_bytes() {
        assert_eq!(parse_rss_anon("VmRSS:\t  900 kB\nRssAnon:\t     512 kB\n"), Some(512 << 10));
        assert_eq!(parse_rss_anon("VmRSS:\t  900 kB\n"), None);
    }
}

//! Runs a node as a child process and inspects it through `/proc` and its metrics.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use tests::{Cluster, ClusterOptions, with_timeout};
use tokio::process::{Child, Command};

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Generous, because other tests run concurrently.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// A single-node cluster in a child process.
pub(crate) struct NodeProcess {
    cluster: Cluster,
    child: Child,
}

impl NodeProcess {
    /// Starts the node and waits until it is ready.
    pub(crate) async fn start() -> Self {
        let cluster = Cluster::prepare(ClusterOptions { nodes: 1, shards: 2, engine: "fjall" });
        let child = Command::new(env!("CARGO_BIN_EXE_test_node"))
            .arg(cluster.node_dir(1).join("node.toml"))
            .stdin(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("the binary was built with this test");
        let node = Self { cluster, child };
        let ready = async {
            while node.cluster.probe(1, "/readyz").await != Some(200) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(READY_TIMEOUT, ready).await.expect("the node is ready in time");
        node
    }

    /// Returns the address for TLS and QUIC.
    pub(crate) fn client_address(&self) -> SocketAddr {
        self.cluster.client_address(1)
    }

    /// Returns the address for plain HTTP.
    pub(crate) fn plain_address(&self) -> SocketAddr {
        self.cluster.plain_address(1)
    }

    /// Returns the CA certificate to pin, in PEM format.
    pub(crate) fn ca_pem(&self) -> Vec<u8> {
        self.cluster.ca_pem()
    }

    /// Returns the current resident memory in MiB.
    pub(crate) fn memory_mib(&self) -> u64 {
        self.proc_status_mib("VmRSS:")
    }

    /// Returns the peak resident memory in MiB.
    pub(crate) fn peak_mib(&self) -> u64 {
        self.proc_status_mib("VmHWM:")
    }

    fn proc_status_mib(&self, field: &str) -> u64 {
        let id = self.child.id().expect("the node is running");
        let status =
            std::fs::read_to_string(format!("/proc/{id}/status")).expect("/proc is readable");
        let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("the field");
        let kib: u64 = line.trim().trim_end_matches(" kB").parse().expect("a number");
        kib / 1024
    }

    /// Returns whether any thread with this name has used CPU time.
    pub(crate) fn thread_used_cpu(&self, name: &str) -> bool {
        let id = self.child.id().expect("the node is running");
        let threads = std::fs::read_dir(format!("/proc/{id}/task")).expect("/proc is readable");
        threads.flatten().any(|thread| {
            let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
            // The format is `id (name) state …`. User and system time follow 11 fields after the
            // state.
            let (head, rest) = stat.split_once(") ").unwrap_or_default();
            let mut times = rest.split(' ').skip(11).take(2);
            head.ends_with(&format!("({name}")) && times.any(|time| time != "0")
        })
    }

    /// Returns the value of a metric, or 0 if it is absent.
    pub(crate) async fn metric(&self, name: &str) -> f64 {
        let text = self.cluster.metrics(1).await;
        let value = |line: &str| line.strip_prefix(name)?.trim().parse().ok();
        text.lines().find_map(value).unwrap_or(0.0)
    }

    /// Asserts that the node is still running, then shuts it down gracefully.
    pub(crate) async fn stop(mut self) {
        assert_eq!(
            self.child.try_wait().expect("the process can be polled"),
            None,
            "the node is still running"
        );
        drop(self.child.stdin.take());
        let status = with_timeout(self.child.wait()).await.expect("the process can be waited for");
        assert!(status.success(), "the node exits successfully: {status}");
    }
}

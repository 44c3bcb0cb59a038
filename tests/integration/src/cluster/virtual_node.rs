//! Runs a node of a test cluster in virtual time, as an [`EmbeddedNode`] whose disks are in memory
//! and survive its restarts.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use node::config::Config;
use node::{
    DigestSchedule, EmbeddedNode, Entropy as _, Environment, HttpEnvironment, NodeView,
    OutgoingHttp, SeededEntropy, SystemEntropy,
};
use store::tables::{Tables, TablesOptions, open_inline_tables};
use store::{
    BlobStore, Disk as _, ExecutionMode, Journal, JournalConfig, MemoryDisk, SingleBlobDir,
};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use transport::outgoing;

use super::peer_network::{Network, Transport};
use crate::net::{self, listen_in_memory};
use crate::time::TestClock;
use crate::{RestClient, http};

/// The timeout for the response to a push or webhook request. It is the same as in the HTTP client
/// of a real node.
const OUTGOING_TIMEOUT: Duration = Duration::from_secs(10);
/// The write buffer and the table files are kept small, so that even the few rows of a test fill
/// several files.
const WRITE_BUFFER_BYTES: usize = 256 << 10;
const TABLE_FILE_BYTES: u64 = 64 << 10;
/// How many merge (compaction) steps the tables perform each time the write buffer has been written
/// out.
const MERGE_STEPS: usize = 4;

/// A node that runs in virtual time. The same value is kept across the node's restarts.
pub struct VirtualNode {
    /// The files of the node's tables, which hold the applied state of its Raft groups.
    pub table_files: MemoryDisk,
    /// The files of the node's assets.
    pub blobs: MemoryDisk,
    journal: MemoryDisk,
    network: Network,
    run: Option<Run>,
}

/// One run of a node, from its start to its exit.
struct Run {
    view: NodeView,
    journal: Journal,
    tables: Arc<dyn Tables>,
    transport: Arc<Transport>,
    shutdown: CancellationToken,
    task: JoinHandle<Result<(), node::Error>>,
}

impl VirtualNode {
    pub(super) fn new(network: Network) -> Self {
        let journal = MemoryDisk::new(ExecutionMode::Inline);
        Self {
            table_files: MemoryDisk::default(),
            blobs: MemoryDisk::default(),
            journal,
            network,
            run: None,
        }
    }

    /// Returns direct access to the Raft groups and the rows of the running node.
    #[must_use]
    pub fn view(&self) -> &NodeView {
        &self.run.as_ref().expect("the node is running").view
    }

    /// Returns the tables of the running node, or opens those of the stopped one.
    pub(super) fn tables(&self) -> Arc<dyn Tables> {
        if let Some(run) = &self.run {
            return Arc::clone(&run.tables);
        }
        let options = TablesOptions {
            write_buffer_bytes: WRITE_BUFFER_BYTES,
            file_bytes: TABLE_FILE_BYTES,
            layout: node::ROW_LAYOUT,
            ..TablesOptions::default()
        };
        open_inline_tables(&self.table_files, &options, MERGE_STEPS).expect("the tables open")
    }

    /// Flips a bit in the tables so that the row with this key cannot be read from the disk. The
    /// other rows in the same block are lost too. A running node may still have these rows in its
    /// cache.
    pub fn damage_row(&self, key: &[u8]) {
        /// The distance between the offsets that are tried. It is less than the size of any block.
        const STRIDE: usize = 16;
        self.tables().flush().expect("the disk works");
        let options = TablesOptions { layout: node::ROW_LAYOUT, ..TablesOptions::default() };
        let names = self.table_files.list().expect("the disk works");
        // Find the bit to flip by trial: flip one in a copy of the files, and see whether reading
        // the row fails.
        //
        // Try the newest files first, because the newest file that the read needs has the row's
        // current version. Within a file, try offsets from the start. The rows come before the
        // filter and the index, so the first offset that breaks the read is among the rows.
        for name in names.iter().rev().filter(|name| name.ends_with(".sst")) {
            let bytes = self.table_files.contents(name).expect("the file exists").len();
            let hits_row = |offset: &u64| {
                let copy = self.table_files.copy();
                copy.flip_bits(name, *offset, 1).expect("the offset is in the file");
                open_inline_tables(&copy, &options, 0).and_then(|copy| copy.get(key)).is_err()
            };
            if let Some(offset) = (0..bytes as u64).step_by(STRIDE).find(hits_row) {
                return self.table_files.flip_bits(name, offset, 1).expect("it is in the file");
            }
        }
        panic!("no table file has the row");
    }

    pub(super) fn start(&mut self, config: Config) {
        std::fs::create_dir_all(&config.data).expect("the directory is writable");
        // On this thread, `SystemEntropy` is derived from the test's seed, so these seeds are
        // reproducible.
        let seed = || SystemEntropy.next_u64();
        let transport = Arc::new(self.network.transport(config.node, seed()));
        let killed = &transport.detached;
        let journal_config = JournalConfig {
            segment_bytes: config.storage.segment_bytes,
            ..JournalConfig::new(u128::from(config.node).to_be_bytes())
        };
        let journal = Journal::open(Arc::new(self.journal.clone()), journal_config);
        let journal = journal.expect("the journal is intact");
        let tables = self.tables();
        let environment = Environment {
            journal: journal.clone(),
            tables: Arc::clone(&tables),
            blobs: blob_store(self.blobs.clone()),
            raft: raft::Config {
                threading: raft::ThreadingMode::Simulation,
                snapshot_entries: config.storage.snapshot_entries,
                retain_entries: config.storage.keep_entries,
                ..raft::Config::new(raft::NodeId(config.node))
            },
            clock: Arc::new(TestClock),
            entropy: Arc::new(SeededEntropy::new(seed())),
            transport: transport.clone(),
            outgoing: Arc::new(VirtualOutgoing { killed: killed.clone() }),
            mailboxes: None,
            remote_events_retention: None,
            digest_schedule: DigestSchedule::default(),
            inbox: node::DormancyLimits::default(),
        };
        let plain = config.listen.plain.expect("the builder configures a plain port");
        let http = HttpEnvironment {
            clients: listen_in_memory(plain, killed.clone()),
            operations: listen_in_memory(config.listen.operations, killed.clone()),
            search_index: blob_store(MemoryDisk::default()),
        };
        let config = Config { cheap_passwords: true, ..config };
        let node = EmbeddedNode::open(config, environment, CancellationToken::new());
        let node = node.expect("the settings are valid");
        self.network.attach(&transport, node.peer_handler());
        let view = node.view();
        let shutdown = CancellationToken::new();
        let task = tokio::spawn(node.serve_http(http, shutdown.clone()));
        self.run = Some(Run { view, journal, tables, transport, shutdown, task });
    }

    pub(super) fn is_started(&self) -> bool {
        self.run.is_some()
    }

    /// Describes why the node has exited by itself, if it has.
    pub(super) fn failure(&mut self) -> Option<String> {
        let run = self.run.take_if(|run| run.task.is_finished())?;
        self.network.detach(&run.transport);
        self.table_files = self.table_files.kill();
        Some(format!("{:?}", futures::FutureExt::now_or_never(run.task)))
    }

    /// Stops the node as SIGTERM does.
    pub(super) async fn stop(&mut self) {
        let run = self.run.as_mut().expect("the node is running");
        run.shutdown.cancel();
        (&mut run.task).await.expect("the node did not panic").expect("the node stops cleanly");
        run.journal.clone().close();
        run.tables.flush().expect("the disk works");
        self.kill();
    }

    /// Ends the node as SIGKILL does, which loses all unflushed rows. The node's tasks only end
    /// later, but they can no longer reach the network or the disks.
    pub(super) fn kill(&mut self) {
        let Some(run) = self.run.take() else { return };
        self.network.detach(&run.transport);
        self.journal = self.journal.kill();
        self.blobs = self.blobs.kill();
        self.table_files = self.table_files.kill();
        run.shutdown.cancel();
    }
}

impl Drop for VirtualNode {
    fn drop(&mut self) {
        if let Some(run) = &self.run {
            self.network.detach(&run.transport);
            run.shutdown.cancel();
        }
    }
}

fn blob_store(disk: MemoryDisk) -> BlobStore {
    BlobStore::new(Arc::new(SingleBlobDir(Arc::new(disk))), None)
}

/// Sends a node's pushes and webhooks to a [`Listener`](crate::net::Listener) of the test.
struct VirtualOutgoing {
    killed: CancellationToken,
}

impl OutgoingHttp for VirtualOutgoing {
    fn send(
        &self,
        request: outgoing::Request,
    ) -> BoxFuture<'static, Result<outgoing::Response, outgoing::Error>> {
        let sending = self.killed.clone().run_until_cancelled_owned(post(request));
        Box::pin(async move {
            let response = tokio::time::timeout(OUTGOING_TIMEOUT, sending).await.ok().flatten();
            response.unwrap_or_else(|| Err(outgoing::Error::Interrupted("timed out".to_owned())))
        })
    }
}

async fn post(request: outgoing::Request) -> Result<outgoing::Response, outgoing::Error> {
    let unreachable = || outgoing::Error::Unreachable("connection refused".to_owned());
    let target = request.url.strip_prefix("http://").ok_or_else(unreachable)?;
    let (address, path) = target.split_once('/').unwrap_or((target, ""));
    let address = address.parse().map_err(|_| unreachable())?;
    let stream = net::connect(address).await.map_err(|_| unreachable())?;
    let headers: Vec<_> = request.headers.iter().map(|(name, value)| (*name, &**value)).collect();
    let head =
        RestClient::new(address).head(&format!("POST /{path}"), &headers, request.body.len());
    let response = http::finish_request(stream, &[head.as_bytes(), &request.body].concat()).await;
    let closed = || outgoing::Error::Interrupted("connection closed".to_owned());
    let response = response.ok_or_else(closed)?;
    let retry_after = response.header("retry-after").and_then(|seconds| seconds.parse().ok());
    Ok(outgoing::Response {
        status: response.status,
        retry_after: retry_after.map(Duration::from_secs),
        body: response.body.into(),
        ..outgoing::Response::default()
    })
}

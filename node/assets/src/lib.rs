//! Storage and transfer of assets, the files that messages refer to. Uploads are streamed to disk,
//! replicated to a quorum and served by any node.
//!
//! A large file in the Raft log would delay every message behind it. An asset therefore has two
//! parts: a small *record*, which is replicated through Raft, and its *data*, a blob in `store`
//! that is copied outside the log. The `chat` crate decides ownership, grants and quotas. This
//! crate moves the data and keeps it consistent with the records.
//!
//! # The life of an asset
//!
//! 1. `upload` streams the request body to the local disk. `resumable` does so in steps that
//!    survive an interruption.
//! 2. `replication` copies the data to the other replicas, unless an object store (`objects`) holds
//!    it. It uses the bulk lane, which is the connection between two nodes that is reserved for
//!    large transfers. Then the record is committed.
//! 3. A user attaches the asset to a message. This creates a *grant*, which shares the asset with
//!    that conversation.
//! 4. A recipient asks any node for the asset. `access` checks that the recipient may read it, and
//!    `download` streams the data. A node that has no copy reads the object store, or fetches
//!    chunks from another node over the forward lane, the connection for forwarded requests.
//! 5. When no message references the asset, `revoke` removes its grants and `sweep` deletes it.
//!
//! The sweep also replaces missing or damaged copies and removes what failed uploads left behind.
//! It derives its work from stored state, so a crash needs no recovery.
//!
//! # Invariants
//!
//! * An upload is acknowledged only when its data is durable on a majority of its replicas (or in
//!   the object store, if one is configured) **and** its record is committed. Until then nothing
//!   can refer to it.
//! * A reader must be the owner, or currently be able to see a message that references the asset.
//! * An asset is granted to a conversation before the message that references it is proposed, and
//!   only by a user who may read it.
//! * An asset is deleted once no message references it. Only its owner can delete it earlier.
//! * A node deletes an asset's data only after a linearizable read of the records. If a shard does
//!   not answer, the node keeps the data.

mod access;
mod copies;
mod decommission;
mod delete;
mod download;
mod local;
mod media_type;
mod object_storage;
pub mod objects;
mod records;
mod replication;
mod resumable;
mod revoke;
mod sweep;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod upload;
mod uri;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use chat::{AssetId, UserId};
use parking_lot::Mutex;
use proto::Problem;
use runtime::clock::{Clock, Entropy};
use runtime::config;
use runtime::descriptors::DescriptorBudget;
use runtime::pool::{FairPool, PoolPermit};
use shard::meta::cluster_view::ClusterView;
use shard::read::history::batch::Batch;
use shard::read::query::{QueryServer, Shards};
use shard::routing::peers::PeerClient;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

pub use access::GrantedAssets;
pub use delete::DeletedAssetListener;
pub use local::LocalBlobs;
pub use media_type::{DEFAULT_MEDIA_TYPE, is_safe_inline};
pub use resumable::{UploadProgress, UploadStep};
pub use upload::{UploadRequest, UploadedAsset};
pub use uri::{normalize_asset_uris, referenced_assets};

use crate::objects::ObjectStoreClient;

/// Maximum concurrent uploads per node. Each holds half a megabyte, an open file and a stream on
/// the bulk lane.
const UPLOADS_MAX: usize = 64;
/// Maximum concurrent upload steps with a checksum. Each body, up to 8 MiB, stays in memory until
/// it is verified.
const CHECKSUMMED_MAX: usize = 8;
/// Maximum number of assets that are remembered as unreadable on this node's disk, so that the
/// sweep verifies them.
const SUSPECTS_MAX: usize = 1024;
/// Before an upload, at most this many candidate ids are tried to find one whose shard has a
/// leader.
const ID_CHECKS_MAX: usize = 4;
/// Timeout of each of those checks.
const ID_CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// Size of the chunks in which asset data is read, written and sent.
pub const CHUNK_BYTES: usize = 256 << 10;
/// Largest chunk that one node may request from another.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;

const _: () = assert!(CHUNK_BYTES <= CHUNK_BYTES_MAX);
const _: () = assert!(
    CHUNK_BYTES.is_multiple_of(store::blobs::SEGMENT_BYTES),
    "a chunk must be a whole number of blob segments"
);

/// Registers this crate's shard queries with `server`, so that this node answers them for other
/// nodes.
pub fn register_queries(server: &QueryServer) {
    server.register::<records::ReadRecord>();
    server.register::<records::ListUploads>();
    server.register::<decommission::ListLocalAssets>();
    server.register::<Batch<records::Locate>>();
    server.register::<Batch<access::IsVisible>>();
    server.register::<Batch<revoke::IsReferenced>>();
}

/// The dependencies of [`AssetService`].
pub struct AssetDeps {
    /// This node's id.
    pub node: u64,
    /// The files on this node's disk.
    pub local: LocalBlobs,
    /// Sends requests to other nodes.
    pub peers: PeerClient,
    /// The cluster's settings, placement and leaders.
    pub cluster: ClusterView,
    /// Reads and writes any shard.
    pub shards: Shards,
    /// The source of wall time.
    pub clock: Arc<dyn Clock>,
    /// Source of random asset ids.
    pub entropy: Arc<dyn Entropy>,
    /// If set, asset data is stored here instead of on the nodes' disks.
    pub objects: Option<ObjectStoreClient>,
    /// The `[assets]` section of the configuration.
    pub settings: config::AssetsConfig,
    /// How many files transfers may hold open.
    pub descriptors: DescriptorBudget,
    /// Cancelled when the node shuts down.
    pub stop: CancellationToken,
}

/// Uploads, serves and maintains assets on this node. Cheap to clone.
#[derive(Clone)]
pub struct AssetService {
    deps: Arc<AssetDeps>,
    state: Arc<TransferState>,
}

/// Concurrency limits and transfers in flight.
struct TransferState {
    /// Uploads in progress.
    uploads: FairPool,
    /// Limits the steps of resumable uploads that are in progress. The limit equals the maximum
    /// number of open uploads in `sessions`.
    steps: FairPool,
    /// Limits the request bodies that are buffered until their checksum is verified.
    checksummed: FairPool,
    /// Downloads in progress: each holds a file or a connection to the object store open.
    downloads: FairPool,
    /// Limits concurrent replication streams, per target node.
    copy_permits: Mutex<BTreeMap<u64, Arc<Semaphore>>>,
    /// Assets that failed a local read. The sweep verifies them the next time it reaches their
    /// slot.
    suspects: Mutex<BTreeSet<AssetId>>,
    /// Open resumable uploads.
    sessions: resumable::UploadSessions,
}

/// A weak handle to [`AssetService`] for components that the service itself depends on, such as the
/// peer RPC layer. Avoids a reference cycle.
#[derive(Clone)]
pub struct WeakAssetService {
    deps: Weak<AssetDeps>,
    state: Arc<TransferState>,
}

impl WeakAssetService {
    /// Returns the service, or `None` once it has been dropped.
    pub fn upgrade(&self) -> Option<AssetService> {
        Some(AssetService { deps: self.deps.upgrade()?, state: Arc::clone(&self.state) })
    }
}

impl AssetService {
    /// Creates the service, without starting its background tasks.
    pub fn new(deps: AssetDeps) -> Self {
        let state = TransferState {
            uploads: FairPool::new("uploads", UPLOADS_MAX),
            steps: FairPool::new("upload steps", resumable::open_sessions_max(deps.descriptors)),
            checksummed: FairPool::new("upload steps with a checksum", CHECKSUMMED_MAX),
            downloads: FairPool::new("downloads", deps.descriptors.files),
            copy_permits: Mutex::default(),
            suspects: Mutex::default(),
            sessions: resumable::UploadSessions::default(),
        };
        Self { deps: Arc::new(deps), state: Arc::new(state) }
    }

    /// Returns a handle that does not keep the service alive.
    pub fn downgrade(&self) -> WeakAssetService {
        WeakAssetService { deps: Arc::downgrade(&self.deps), state: Arc::clone(&self.state) }
    }

    /// Returns the maximum size of an asset in bytes.
    pub fn bytes_max(&self) -> u64 {
        self.deps.settings.bytes_max
    }

    /// Reserves memory for buffering one request body of `user` until its checksum is verified.
    ///
    /// # Errors
    /// As [`FairPool::try_acquire`].
    pub fn reserve_checksummed(&self, user: &UserId) -> Result<PoolPermit, Problem> {
        self.state.checksummed.try_acquire(user)
    }

    /// Reserves one download for `user`. Hold the permit for as long as the download's stream of
    /// chunks exists.
    ///
    /// # Errors
    /// As [`FairPool::try_acquire`].
    pub fn reserve_download(&self, user: &UserId) -> Result<PoolPermit, Problem> {
        self.state.downloads.try_acquire(user)
    }

    /// Records that the local copy of an asset is unreadable, so the sweep verifies it.
    fn mark_suspect(&self, id: AssetId) {
        let mut suspects = self.state.suspects.lock();
        if suspects.len() < SUSPECTS_MAX {
            suspects.insert(id);
        }
    }

    fn new_id(&self) -> AssetId {
        let mut id = [0; 16];
        self.deps.entropy.fill(&mut id);
        AssetId::new(id)
    }

    /// Returns a new asset id, if possible in a shard that has a leader.
    ///
    /// The id determines the shard. Without this check, a single shard without a leader would make
    /// a fraction of every user's uploads fail.
    async fn new_available_id(&self) -> AssetId {
        for _ in 0..ID_CHECKS_MAX {
            let id = self.new_id();
            let barrier = self.deps.shards.router().read_barrier(id.slot());
            if matches!(timeout(ID_CHECK_TIMEOUT, barrier).await, Ok(Ok(()))) {
                return id;
            }
        }
        self.new_id()
    }

    /// Spawns a task that is cancelled when the node shuts down.
    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.deps.stop.clone();
        let work = work.in_current_span();
        tokio::spawn(async move {
            stop.run_until_cancelled(work).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::assets_with_object_store;
    use shard::testing::{FakeCluster, Outage};

    #[tokio::test]
    async fn new_id_avoids_a_shard_without_a_leader() {
        let fake = FakeCluster::new();
        // This test creates two services, which generate the same sequence of random ids. The
        // second service would therefore pick `first` too, if that id's shard had a leader.
        let first = assets_with_object_store(&fake, None).new_available_id().await;
        let mut assets = assets_with_object_store(&fake, None);
        let deps = Arc::get_mut(&mut assets.deps).expect("the dependencies are not shared");
        deps.shards = fake.shards_during(Outage::NoLeader, first.slot());
        assert_ne!(assets.new_available_id().await.slot(), first.slot());
    }
}

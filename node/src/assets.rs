//! Storage and transfer of assets, the files that messages refer to. Uploads are streamed to disk,
//! replicated to a quorum and served by any node.
//!
//! The `chat` crate decides ownership, grants and quotas. An asset's record is replicated through
//! Raft, and its data is a blob in `store`. This module moves the data: from the client to the
//! local disk, to the other replicas over the bulk lane, and in chunks over the forward lane to a
//! node that serves a download without having a copy.
//!
//! Invariants:
//!
//! * An upload is acknowledged only when its data is durable on a majority of its replicas (or in
//!   the object store, if one is configured) **and** its record is committed. Until then nothing
//!   can refer to it.
//! * A reader must be the owner, or currently be able to see a message that references the asset.
//! * An asset is granted to a conversation before the message that references it is proposed, and
//!   only by a user who may read it.
//! * An asset is deleted once no message references it. Only its owner can delete it earlier.
//! * Data is deleted only after a linearizable read, never because a shard did not answer.

mod access;
mod copies;
mod decommission;
mod delete;
mod download;
mod local;
mod media_type;
mod object_storage;
pub(crate) mod objects;
mod records;
mod replication;
mod resumable;
mod revoke;
mod sweep;
#[cfg(test)]
pub(crate) mod testing;
mod upload;
mod uri;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use chat::{AssetId, UserId};
use parking_lot::Mutex;
use proto::Problem;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub(crate) use delete::DeletedAssetListener;
pub(crate) use local::LocalBlobs;
pub(crate) use media_type::{DEFAULT_MEDIA_TYPE, is_safe_inline};
pub(crate) use resumable::{UploadProgress, UploadStep};
pub(crate) use upload::{UploadRequest, UploadedAsset};
pub(crate) use uri::{normalize_asset_uris, referenced_assets};

use crate::assets::objects::ObjectStoreClient;
use crate::runtime::clock::{Clock, Entropy};
use crate::runtime::config;
use crate::runtime::descriptors::DescriptorBudget;
use crate::runtime::pool::{FairPool, PoolPermit};
use crate::shard::cluster_view::ClusterView;
use crate::shard::history::batch::Batch;
use crate::shard::peers::PeerClient;
use crate::shard::query::{QueryServer, Shards};

/// Maximum concurrent uploads per node. Each holds half a megabyte, an open file and a stream on
/// the bulk lane.
const UPLOADS_MAX: usize = 64;
/// Maximum concurrent upload steps with a checksum. Each body, up to 8 MiB, stays in memory until
/// it is verified.
const CHECKSUMMED_MAX: usize = 8;
/// Maximum number of locally unreadable assets remembered for the sweep.
const SUSPECTS_MAX: usize = 1024;
/// Most ids whose shard is checked for a leader before an upload.
const ID_CHECKS_MAX: usize = 4;
/// Timeout of each of those checks.
const ID_CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// Size of the chunks in which asset data is read, written and sent.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;
/// Largest chunk that one node may request from another.
pub(crate) const CHUNK_BYTES_MAX: usize = 1 << 20;

const _: () = assert!(CHUNK_BYTES <= CHUNK_BYTES_MAX);
const _: () = assert!(
    CHUNK_BYTES.is_multiple_of(store::blobs::SEGMENT_BYTES),
    "a chunk must be a whole number of blob segments"
);

/// Answers the queries of this module for other nodes.
pub(crate) fn register_queries(server: &QueryServer) {
    server.register::<records::ReadRecord>();
    server.register::<records::ListUploads>();
    server.register::<decommission::ListLocalAssets>();
    server.register::<Batch<records::Locate>>();
    server.register::<Batch<access::IsVisible>>();
    server.register::<Batch<revoke::IsReferenced>>();
}

/// The dependencies of [`AssetService`].
pub(crate) struct AssetDeps {
    /// This node's id.
    pub(crate) node: u64,
    pub(crate) local: LocalBlobs,
    pub(crate) peers: PeerClient,
    pub(crate) cluster: ClusterView,
    pub(crate) shards: Shards,
    pub(crate) clock: Arc<dyn Clock>,
    /// Source of random asset ids.
    pub(crate) entropy: Arc<dyn Entropy>,
    /// If set, asset data is stored here instead of on the nodes' disks.
    pub(crate) objects: Option<ObjectStoreClient>,
    pub(crate) settings: config::AssetsConfig,
    /// How many files transfers may hold open.
    pub(crate) descriptors: DescriptorBudget,
    /// Cancelled when the node shuts down.
    pub(crate) stop: CancellationToken,
}

/// Uploads, serves and maintains assets on this node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AssetService {
    deps: Arc<AssetDeps>,
    state: Arc<TransferState>,
}

/// Concurrency limits and transfers in flight.
struct TransferState {
    /// Uploads in progress.
    uploads: FairPool,
    /// Steps of resumable uploads in progress: as many as there may be open `sessions`.
    steps: FairPool,
    /// Bodies that are buffered until their checksum is verified.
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
pub(crate) struct WeakAssetService {
    deps: Weak<AssetDeps>,
    state: Arc<TransferState>,
}

impl WeakAssetService {
    /// Returns the service, or `None` once it has been dropped.
    pub(crate) fn upgrade(&self) -> Option<AssetService> {
        Some(AssetService { deps: self.deps.upgrade()?, state: Arc::clone(&self.state) })
    }
}

impl AssetService {
    pub(crate) fn new(deps: AssetDeps) -> Self {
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

    pub(crate) fn downgrade(&self) -> WeakAssetService {
        WeakAssetService { deps: Arc::downgrade(&self.deps), state: Arc::clone(&self.state) }
    }

    /// Returns the maximum size of an asset in bytes.
    pub(crate) fn bytes_max(&self) -> u64 {
        self.deps.settings.bytes_max
    }

    /// Reserves memory for one body of `user` that is buffered until its checksum is verified.
    ///
    /// # Errors
    /// As [`FairPool::try_acquire`].
    pub(crate) fn reserve_checksummed(&self, user: &UserId) -> Result<PoolPermit, Problem> {
        self.state.checksummed.try_acquire(user)
    }

    /// Reserves one download for `user`. Hold the permit as long as the stream of chunks.
    ///
    /// # Errors
    /// As [`FairPool::try_acquire`].
    pub(crate) fn reserve_download(&self, user: &UserId) -> Result<PoolPermit, Problem> {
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

    /// Returns a new id, if possible in a shard that has a leader. The id decides the shard, so one
    /// without a leader would otherwise fail a share of every user's uploads.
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
        tokio::spawn(async move {
            stop.run_until_cancelled(work).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assets::testing::assets_with_object_store;
    use crate::shard::testing::{FakeCluster, Outage};

    #[tokio::test]
    async fn new_id_avoids_a_shard_without_a_leader() {
        let fake = FakeCluster::new();
        // Both services draw the same ids.
        let first = assets_with_object_store(&fake, None).new_available_id().await;
        let mut assets = assets_with_object_store(&fake, None);
        let deps = Arc::get_mut(&mut assets.deps).expect("the dependencies are not shared");
        deps.shards = fake.shards_during(Outage::NoLeader, first.slot());
        assert_ne!(assets.new_available_id().await.slot(), first.slot());
    }
}

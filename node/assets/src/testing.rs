//! Asset storage for tests.

use std::sync::Arc;

use runtime::clock::SeededEntropy;
use shard::routing::peers::PeerClient;
use shard::testing::FakeCluster;
use store::{BlobStore, MemoryDisk, SingleBlobDir};
use tokio_util::sync::CancellationToken;

use super::objects::ObjectStoreClient;
use super::{AssetDeps, AssetService, LocalBlobs};

/// Creates single-node asset storage on an in-memory disk, with an optional object store.
pub fn assets_with_object_store(
    fake: &Arc<FakeCluster>,
    objects: Option<ObjectStoreClient>,
) -> AssetService {
    let disk = Arc::new(MemoryDisk::default());
    AssetService::new(AssetDeps {
        node: 1,
        local: LocalBlobs::new(BlobStore::new(Arc::new(SingleBlobDir(disk)), None)),
        peers: PeerClient::default(),
        cluster: fake.cluster_view(),
        shards: fake.shards(),
        clock: Arc::clone(&fake.clock) as Arc<dyn runtime::clock::Clock>,
        entropy: Arc::new(SeededEntropy::new(43)),
        objects,
        settings: runtime::config::AssetsConfig::default(),
        descriptors: Default::default(),
        stop: CancellationToken::new(),
    })
}

//! Stores asset data in an object store instead of on the nodes' disks.
//!
//! An upload is still written to the local disk first, where it can be resumed, hashed and
//! validated, so the object store only receives valid assets. The local copy is removed once the
//! asset's record is committed.
//!
//! One node, the leader of the shard that owns slot 0, removes objects that have no record. Such an
//! object gets the same grace period as an asset that was uploaded but never attached to a message.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use chat::{AssetId, Holder, Timestamp};
use futures::stream::StreamExt as _;
use proto::{Problem, ProblemCode};
use store::blobs::Blob;

use super::AssetService;
use super::download::{AssetUnavailable, ChunkStream};
use super::replication::BlobInfo;
use crate::objects::{ObjectInfo, ObjectStoreClient, ObjectStoreError};

/// Retry delay suggested to the client when the object store rejects an upload.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The object store is swept by one node: the leader of the shard that owns this slot.
const SWEEPER_SLOT: u16 = 0;
/// The number of listed objects whose records are looked up in one batch.
const OBJECTS_PER_BATCH: usize = 1024;

impl AssetService {
    /// Uploads the blob to the object store and returns the asset's holders.
    ///
    /// # Errors
    /// `unavailable` if the upload fails.
    pub(crate) async fn put_object(
        &self,
        objects: &ObjectStoreClient,
        id: AssetId,
        info: BlobInfo,
        blob: Blob,
    ) -> Result<BTreeSet<Holder>, Problem> {
        assert_eq!(blob.bytes(), info.size, "the blob has the size that was received");
        let bytes = self.deps.local.stream(blob);
        match objects.put(&id.to_string(), info.size, bytes).await {
            Ok(()) => Ok(BTreeSet::from([Holder::STORE])),
            Err(error) => {
                metrics::counter!("synod_object_store_failures_total", "kind" => "put")
                    .increment(1);
                tracing::error!(%id, %error, "cannot write an asset to the object store");
                let detail = "cannot write to the object store";
                Err(Problem::new(ProblemCode::Unavailable, detail).with_retry_after(RETRY_AFTER))
            }
        }
    }

    /// Removes the local copy of an asset that is stored elsewhere. The sweep retries after a
    /// failure.
    pub(crate) async fn remove_local_copy(&self, id: AssetId) {
        if let Err(error) = self.deps.local.remove(id).await {
            tracing::warn!(%error, %id, "cannot remove the local copy of an asset that is stored elsewhere");
        }
    }

    /// Streams the bytes in `range` from the object store.
    pub(crate) async fn read_object(
        &self,
        id: AssetId,
        range: Range<u64>,
    ) -> Result<ChunkStream, AssetUnavailable> {
        let Some(objects) = &self.deps.objects else {
            tracing::error!(%id, "the asset is in an object store, but this node has none configured: set \
                 assets.store");
            return Err(AssetUnavailable);
        };
        let unavailable = move |error: ObjectStoreError| {
            metrics::counter!("synod_object_store_failures_total", "kind" => "read").increment(1);
            tracing::error!(%id, %error, "cannot read an asset from the object store");
            AssetUnavailable
        };
        let chunks = objects.read(&id.to_string(), range).await.map_err(unavailable)?;
        Ok(chunks.map(move |chunk| chunk.map_err(unavailable)).boxed())
    }

    /// Removes the object of a failed upload or a deleted asset.
    pub(crate) async fn remove_object(&self, id: AssetId) {
        let Some(objects) = &self.deps.objects else { return };
        if let Err(error) = objects.remove(&id.to_string()).await {
            tracing::warn!(%id, %error, "cannot remove a deleted asset from the object store");
        }
    }

    /// Removes old objects that have no asset record.
    pub(crate) async fn sweep_object_store(&self) {
        let Some(objects) = &self.deps.objects else { return };
        if !self.deps.cluster.is_leader(SWEEPER_SLOT) {
            return;
        }
        let mut listing = objects.list();
        let mut batch = Vec::new();
        while let Some(object) = listing.next().await {
            match object {
                Ok(object) => batch.push(object),
                Err(error) => {
                    tracing::warn!(%error, "cannot list the object store");
                    break;
                }
            }
            if batch.len() == OBJECTS_PER_BATCH {
                self.sweep_objects(&batch).await;
                batch.clear();
            }
        }
        self.sweep_objects(&batch).await;
    }

    async fn sweep_objects(&self, objects: &[ObjectInfo]) {
        let mut old = Vec::new();
        for object in objects {
            // Skip objects that are not named by an asset id.
            if let Ok(id) = object.name.parse::<AssetId>()
                && self.is_expired(Timestamp(object.modified_at_ms))
            {
                old.push(id);
            }
        }
        for id in self.known_absent(old).await {
            tracing::info!(%id, "removing an object without an asset record from the object store");
            self.remove_object(id).await;
        }
    }
}

#[cfg(test)]
mod tests;

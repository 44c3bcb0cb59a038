//! Streams an asset's data from the local disk, falling back to the peers or the object store that
//! hold it.

use std::ops::Range;

use bytes::Bytes;
use chat::{Asset, AssetId, Holder};
use futures::stream::{BoxStream, StreamExt as _};
use raft::NodeId;
use store::blobs::Blob;

use super::local::{Chunk, READ_CHUNK_TIMEOUT, ReadChunk};
use super::{AssetService, CHUNK_BYTES};

/// No holder of the asset returned its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no node that holds this asset is reachable")]
pub struct AssetUnavailable;

/// An asset's data as a stream of chunks.
pub(crate) type ChunkStream = BoxStream<'static, Result<Bytes, AssetUnavailable>>;

/// The state of one read.
struct AssetReader {
    assets: AssetService,
    id: AssetId,
    blob: Option<Blob>,
    /// Peers still to try, reachable ones first.
    sources: Vec<u64>,
    range: Range<u64>,
}

impl AssetService {
    /// Streams the bytes in `range`, which must lie inside the asset. The first chunk is read
    /// before returning, so the caller knows whether the request can be served before it responds.
    ///
    /// # Errors
    /// If no holder returns the data.
    pub async fn read_range(
        &self,
        id: AssetId,
        asset: &Asset,
        range: Range<u64>,
    ) -> Result<ChunkStream, AssetUnavailable> {
        assert!(
            range.start <= range.end && range.end <= asset.size,
            "range {range:?} must lie inside the asset"
        );
        if range.is_empty() {
            return Ok(futures::stream::empty().boxed());
        }
        let blob = self.deps.local.open(id).await.ok().flatten();
        if blob.is_none() && asset.holders.contains(&Holder::STORE) {
            return self.read_object(id, range).await;
        }
        let sources = self.source_peers(id, asset);
        let reader = AssetReader { assets: self.clone(), id, blob, sources, range: range.clone() };
        let mut chunks = reader.into_stream();
        let first = chunks.next().await.unwrap_or(Err(AssetUnavailable))?;
        Ok(futures::stream::iter([Ok(first)]).chain(chunks).boxed())
    }

    /// Streams the whole asset from peers, ignoring the local copy.
    pub(crate) fn read_from_peers(&self, id: AssetId, asset: &Asset) -> ChunkStream {
        let assets = self.clone();
        let sources = self.source_peers(id, asset);
        let range = 0..asset.size;
        AssetReader { assets, id, blob: None, sources, range }.into_stream()
    }

    /// Returns the peers that may have the data, reachable ones first. Among equally reachable
    /// peers, recorded holders come before the slot's other replicas.
    fn source_peers(&self, id: AssetId, asset: &Asset) -> Vec<u64> {
        let mut sources: Vec<u64> = asset.holders.iter().map(|holder| holder.0).collect();
        for node in self.deps.cluster.placement(id.slot()) {
            if !sources.contains(&node) {
                sources.push(node);
            }
        }
        sources.retain(|node| *node != self.deps.node && *node != Holder::STORE.0);
        sources.sort_by_key(|node| !self.deps.peers.is_alive(*node));
        sources
    }
}

impl AssetReader {
    fn into_stream(self) -> ChunkStream {
        let chunks = futures::stream::unfold(Some(self), |reader| async move {
            let reader = reader.filter(|reader| !reader.range.is_empty())?;
            Some(match reader.next_chunk().await {
                Some((chunk, reader)) => (Ok(chunk), Some(reader)),
                None => (Err(AssetUnavailable), None),
            })
        });
        chunks.boxed()
    }

    /// Reads the next chunk, or returns `None` if no source has it.
    async fn next_chunk(mut self) -> Option<(Bytes, Self)> {
        let remaining = self.range.end - self.range.start;
        let up_to = |max: usize| usize::try_from(remaining).unwrap_or(max).min(max);
        if let Some(blob) = &self.blob {
            let local = &self.assets.deps.local;
            match local.read(blob, self.range.start, up_to(CHUNK_BYTES)).await {
                Some(chunk) => return Some(self.advance(chunk)),
                None => {
                    self.assets.mark_suspect(self.id);
                    self.blob = None;
                }
            }
        }
        // Chunks travel on the forward lane, a stream between nodes that also carries proposals.
        // Request no more than fits in one batch of that lane, so that proposals are not held up.
        let length = up_to(CHUNK_BYTES);
        // A peer is removed from `sources` after one failure, so the loop terminates.
        while let Some(node) = self.sources.first().copied() {
            let peers = &self.assets.deps.peers;
            let request = ReadChunk { id: self.id, offset: self.range.start, length };
            match peers.request(NodeId(node), &request, READ_CHUNK_TIMEOUT).await {
                Ok(Ok(Chunk(chunk))) if chunk.len() == length => return Some(self.advance(chunk)),
                _ => {
                    self.sources.remove(0);
                }
            }
        }
        None
    }

    fn advance(mut self, chunk: Bytes) -> (Bytes, Self) {
        self.range.start += chunk.len() as u64;
        (chunk, self)
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;
    use crate::UploadRequest;
    use crate::testing::assets_with_object_store;
    use shard::testing::FakeCluster;

    #[tokio::test(start_paused = true)]
    async fn empty_asset_yields_no_chunks() {
        let fake = FakeCluster::new();
        let owner = fake.create_user("anna", 1).user;
        let assets = assets_with_object_store(&fake, None);
        let incoming = UploadRequest {
            owner,
            name: String::new(),
            media_type: "text/plain".to_owned(),
            size: None,
            quota_bytes: u64::MAX,
        };
        let id = assets.upload(incoming, stream::empty()).await.expect("accepted").id;
        let asset = assets.current_record(id).await.expect("readable").expect("recorded");
        let chunks = assets.read_range(id, &asset, 0..0).await.expect("served");
        assert_eq!(chunks.count().await, 0);
    }
}

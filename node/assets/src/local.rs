//! Async access to this node's blob store. Calls that touch the disk run on the blocking thread
//! pool.

use std::time::Duration;

use bytes::Bytes;
use chat::{AssetId, Digest};
use futures::stream::{BoxStream, StreamExt as _};
use proto::peer::AssetHeader;
use proto::row::{self, UploadMetadata};
use ring::digest::{Context, SHA256};
use runtime::blocking::blocking;
use runtime::stats;
use serde::{Deserialize, Serialize};
use shard::routing::rpc::{PeerRequest, RpcHandlers, raw_bytes};
use store::blobs::Blob;
use store::{BlobStore, ExecutionMode, StoreError};

use super::writer::UploadWriter;
use super::{CHUNK_BYTES, CHUNK_BYTES_MAX};

/// This node's asset data. Cheap to clone.
#[derive(Clone)]
pub struct LocalBlobs(BlobStore);

/// Name suffix of the blob that holds a resumable upload's metadata.
const UPLOAD_INFO_SUFFIX: &str = "upload";
/// Peer error code: the data does not match the size or digest in its header.
const CONTENT_MISMATCH: &str = "not_the_same";
/// Peer error code: this node's disk is full or failed.
const WRITE_FAILED: &str = "no_room";
/// Peer error code: this node has no readable copy of the asset.
const NOT_FOUND: &str = "not_here";
/// Timeout for reading an asset chunk from a peer: a disk read and a 1 MB transfer.
pub(crate) const READ_CHUNK_TIMEOUT: Duration = Duration::from_secs(3);

/// A request to another node for a range of an asset's plaintext. The range is at most
/// [`CHUNK_BYTES_MAX`] bytes long.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadChunk {
    pub(crate) id: AssetId,
    pub(crate) offset: u64,
    pub(crate) length: usize,
}

impl PeerRequest for ReadChunk {
    const NAME: &'static str = "read_asset_chunk";
    type Response = Result<Chunk, ChunkError>;
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Chunk(#[serde(with = "raw_bytes")] pub(crate) Bytes);

#[derive(Serialize, Deserialize)]
pub(crate) enum ChunkError {
    /// The node has no readable copy of the asset.
    NotFound,
    /// The node hit an I/O error, so it cannot tell whether it has the asset.
    Unreadable,
    /// The range is too long, or ends after the asset.
    InvalidRange,
}

impl LocalBlobs {
    /// Wraps an open blob store.
    pub fn new(blobs: BlobStore) -> Self {
        Self(blobs)
    }

    /// Runs `work` on the blocking thread pool, or inline if the store does not use threads.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&BlobStore) -> T + Send + 'static,
    ) -> T {
        if self.0.execution_mode() != ExecutionMode::Threads {
            return work(&self.0);
        }
        let blobs = self.0.clone();
        blocking(move || work(&blobs)).await
    }

    /// Opens an asset's blob, or returns `None` if this node has no copy.
    pub async fn open(&self, id: AssetId) -> Result<Option<Blob>, StoreError> {
        self.run(move |blobs| blobs.open(&id.to_string())).await
    }

    /// Reads one chunk. Logs the error and returns `None` if the blob is damaged or unreadable.
    pub async fn read(&self, blob: &Blob, offset: u64, length: usize) -> Option<Bytes> {
        let blob = blob.clone();
        let result = self.run(move |_| blob.read(offset, length)).await;
        stats::ASSET_BYTES_READ.increment(result.as_ref().map_or(0, |chunk| chunk.len() as u64));
        result
            .inspect_err(|error| tracing::error!(%error, "cannot read the local copy of an asset"))
            .ok()
    }

    /// Lists the blob directories. There may be millions of files, so callers list one directory at
    /// a time.
    pub(crate) async fn list_dirs(&self) -> Result<Vec<String>, StoreError> {
        self.run(store::BlobStore::dir_names).await
    }

    /// Lists the assets that have a blob in `dir`.
    pub(crate) async fn list_assets(&self, dir: String) -> Result<Vec<AssetId>, StoreError> {
        let names = self.run(move |blobs| blobs.names_in(&dir)).await?;
        // Skip files that are not named by an asset id.
        Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// Removes the unfinished blobs that an earlier process left in `dir`.
    pub(crate) async fn remove_stale_drafts(&self, dir: String) -> Result<usize, StoreError> {
        self.run(move |blobs| blobs.remove_abandoned_in(&dir)).await
    }

    /// Removes the data of an asset or upload, and the upload's metadata if there is any.
    pub async fn remove(&self, id: AssetId) -> Result<(), StoreError> {
        self.run(move |blobs| {
            blobs.remove(&id.to_string())?;
            blobs.remove(&upload_info_name(id))
        })
        .await
    }

    /// Stores the encoded metadata of a resumable upload.
    pub(crate) async fn save_upload_info(
        &self,
        id: AssetId,
        upload: Bytes,
    ) -> Result<(), StoreError> {
        self.run(move |blobs| {
            let mut draft = blobs.create(&upload_info_name(id))?;
            draft.append(&upload)?;
            draft.finish().map(|_| ())
        })
        .await
    }

    /// Loads the metadata of a resumable upload.
    pub(crate) async fn load_upload_info(
        &self,
        id: AssetId,
    ) -> Result<Option<UploadMetadata>, StoreError> {
        self.run(move |blobs| {
            let name = upload_info_name(id);
            let Some(blob) = blobs.open(&name)? else { return Ok(None) };
            let length = usize::try_from(blob.bytes()).unwrap_or(usize::MAX).min(CHUNK_BYTES);
            let decoded = row::decode_upload(&blob.read(0, length)?);
            let damaged = |error: proto::DecodeError| {
                StoreError::corrupt(format!("assets/{name}"), 0, error.to_string())
            };
            decoded.map(Some).map_err(damaged)
        })
        .await
    }

    /// Returns whether a resumable upload with this id exists. A read error counts as `true`.
    pub(crate) async fn has_upload_info(&self, id: AssetId) -> bool {
        !matches!(self.load_upload_info(id).await, Ok(None))
    }

    /// Removes a resumable upload's metadata and leaves its data.
    pub(crate) async fn remove_upload_info(&self, id: AssetId) -> Result<(), StoreError> {
        self.run(move |blobs| blobs.remove(&upload_info_name(id))).await
    }

    /// Lists the resumable uploads in `dir`.
    pub(crate) async fn list_uploads(&self, dir: String) -> Result<Vec<AssetId>, StoreError> {
        let names = self.run(move |blobs| blobs.names_in(&dir)).await?;
        let ids =
            names.iter().filter_map(|name| name.strip_suffix(UPLOAD_INFO_SUFFIX)?.parse().ok());
        Ok(ids.collect())
    }

    /// Returns the SHA-256 of a blob, or `None` if it cannot be read.
    pub async fn digest(&self, blob: &Blob) -> Option<Digest> {
        let mut hash = Context::new(&SHA256);
        let mut chunks = self.stream(blob.clone());
        while let Some(chunk) = chunks.next().await {
            hash.update(&chunk.ok()?);
        }
        let digest = hash.finish();
        Some(Digest(digest.as_ref().try_into().expect("SHA-256 has 32 bytes")))
    }

    /// Streams a whole blob in chunks. Errors are peer error codes.
    pub(crate) fn stream(&self, blob: Blob) -> BoxStream<'static, Result<Bytes, String>> {
        let local = self.clone();
        let chunks = futures::stream::unfold(0, move |offset: u64| {
            let local = local.clone();
            let blob = blob.clone();
            async move {
                let remaining = blob.bytes() - offset;
                if remaining == 0 {
                    return None;
                }
                let length = usize::try_from(remaining).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
                let chunk = local.read(&blob, offset, length).await;
                let chunk = chunk.ok_or_else(|| NOT_FOUND.to_owned());
                Some((chunk, offset + length as u64))
            }
        });
        chunks.boxed()
    }

    /// Registers the handler with which this node serves chunks of its assets to other nodes.
    pub fn register_requests(&self, handlers: &RpcHandlers) {
        let local = self.clone();
        handlers.register(move |_from, request: ReadChunk| local.clone().serve_chunk(request));
    }

    async fn serve_chunk(self, request: ReadChunk) -> Result<Chunk, ChunkError> {
        let ReadChunk { id, offset, length } = request;
        let blob = match self.open(id).await {
            Ok(Some(blob)) => blob,
            Err(StoreError::Io { .. }) => return Err(ChunkError::Unreadable),
            _ => return Err(ChunkError::NotFound),
        };
        let in_bounds = offset.checked_add(length as u64).is_some_and(|end| end <= blob.bytes());
        if !in_bounds || length > CHUNK_BYTES_MAX {
            return Err(ChunkError::InvalidRange);
        }
        self.read(&blob, offset, length).await.map(Chunk).ok_or(ChunkError::NotFound)
    }

    /// Receives an asset from a peer. Returns once the data matches the header's size and digest
    /// and is durable.
    pub async fn receive<E: std::fmt::Display>(
        &self,
        header: AssetHeader,
        mut chunks: BoxStream<'static, Result<Bytes, E>>,
    ) -> Result<Bytes, String> {
        let malformed = |_| transport::peer::code::MALFORMED.to_owned();
        let id = AssetId::from_bytes(&header.asset).map_err(malformed)?;
        let write_failed = |error: StoreError| {
            tracing::error!(%error, "cannot store an asset sent by a peer");
            WRITE_FAILED.to_owned()
        };
        let mut writer = UploadWriter::create(self, id).await.map_err(write_failed)?;
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| error.to_string())?;
            if writer.size() + chunk.len() as u64 > header.size {
                return Err(CONTENT_MISMATCH.to_owned());
            }
            writer.write(&chunk).await.map_err(write_failed)?;
        }
        let digest = writer.digest().await.map_err(write_failed)?;
        if writer.size() != header.size || digest.0[..] != header.sha256[..] {
            return Err(CONTENT_MISMATCH.to_owned());
        }
        writer.finish().await.map_err(write_failed)?;
        Ok(Bytes::new())
    }
}

/// Returns the name of the blob that holds an upload's metadata. It cannot collide with an asset
/// id.
fn upload_info_name(id: AssetId) -> String {
    format!("{id}{UPLOAD_INFO_SUFFIX}")
}

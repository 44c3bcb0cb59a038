//! Streams asset data to the local disk, hashing and encrypting it on the way with a bounded
//! buffer.

use bytes::BytesMut;
use chat::{AssetId, Digest};
use ring::digest::{Context, SHA256};
use runtime::stats;
use store::StoreError;
use store::blobs::BlobWriter;

use super::CHUNK_BYTES;
use super::local::LocalBlobs;

/// Writes one blob. Dropping it before [`BlobWriter::finish`] discards the data, except what a
/// resumable blob has checkpointed.
pub(crate) struct UploadWriter {
    local: LocalBlobs,
    /// `None` while a blocking call has taken the state, and permanently after a disk error.
    state: Option<WriteState>,
    buffer: BytesMut,
    size: u64,
}

struct WriteState {
    draft: BlobWriter,
    hash: Context,
}

impl UploadWriter {
    pub(crate) async fn create(local: &LocalBlobs, id: AssetId) -> Result<Self, StoreError> {
        let draft = local.run(move |blobs| blobs.create(&id.to_string())).await?;
        let state = Some(WriteState { draft, hash: Context::new(&SHA256) });
        Ok(Self { local: local.clone(), state, buffer: BytesMut::new(), size: 0 })
    }

    /// Creates a blob that can be checkpointed and resumed.
    pub(crate) async fn create_resumable(
        local: &LocalBlobs,
        id: AssetId,
    ) -> Result<Self, StoreError> {
        let draft = local.run(move |blobs| blobs.create_resumable(&id.to_string())).await?;
        let state = Some(WriteState { draft, hash: Context::new(&SHA256) });
        let mut writer = Self { local: local.clone(), state, buffer: BytesMut::new(), size: 0 };
        writer.checkpoint().await?;
        Ok(writer)
    }

    /// Reopens a blob at its last checkpoint. Returns `None` if there is no such draft.
    pub(crate) async fn resume(
        local: &LocalBlobs,
        id: AssetId,
    ) -> Result<Option<Self>, StoreError> {
        let resumed = local.run(move |blobs| {
            let mut hash = Context::new(&SHA256);
            let draft = blobs.resume(&id.to_string(), |chunk| hash.update(chunk))?;
            Ok::<_, StoreError>(draft.map(|draft| WriteState { draft, hash }))
        });
        Ok(resumed.await?.map(|state| Self {
            local: local.clone(),
            size: state.draft.bytes(),
            state: Some(state),
            buffer: BytesMut::new(),
        }))
    }

    /// Makes everything written so far durable, so that writing can resume, even after a restart.
    ///
    /// # Errors
    /// As for [`BlobWriter::write`].
    pub(crate) async fn checkpoint(&mut self) -> Result<(), StoreError> {
        self.flush().await?;
        let mut state = self.state.take().ok_or(StoreError::Closed)?;
        let checkpointed = self.local.run(move |_| state.draft.pause().map(|()| state));
        self.state = Some(checkpointed.await?);
        Ok(())
    }

    /// Returns the number of bytes written so far.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Appends `bytes`.
    ///
    /// # Errors
    /// If the disk fails or is full. The writer is unusable afterwards.
    pub(crate) async fn write(&mut self, mut bytes: &[u8]) -> Result<(), StoreError> {
        self.size += bytes.len() as u64;
        while !bytes.is_empty() {
            let free = CHUNK_BYTES - self.buffer.len();
            let (head, tail) = bytes.split_at(free.min(bytes.len()));
            self.buffer.extend_from_slice(head);
            bytes = tail;
            if self.buffer.len() == CHUNK_BYTES {
                self.flush().await?;
            }
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), StoreError> {
        let chunk = std::mem::take(&mut self.buffer);
        let mut state = self.state.take().ok_or(StoreError::Closed)?;
        let appended = self.local.run(move |_| {
            state.hash.update(&chunk);
            state.draft.append_unless_disk_low(&chunk).map(|()| (state, chunk))
        });
        let (state, mut chunk) = appended.await?;
        chunk.clear();
        self.buffer = chunk;
        self.state = Some(state);
        Ok(())
    }

    /// Returns the SHA-256 of everything written so far.
    ///
    /// # Errors
    /// As for [`BlobWriter::write`].
    pub(crate) async fn digest(&mut self) -> Result<Digest, StoreError> {
        self.flush().await?;
        let state = self.state.as_ref().ok_or(StoreError::Closed)?;
        let digest = state.hash.clone().finish();
        Ok(Digest(digest.as_ref().try_into().expect("SHA-256 has 32 bytes")))
    }

    /// Completes the blob and makes it durable under its final name.
    ///
    /// # Errors
    /// As for [`BlobWriter::write`].
    pub(crate) async fn finish(mut self) -> Result<(), StoreError> {
        self.flush().await?;
        let state = self.state.take().ok_or(StoreError::Closed)?;
        let stored_bytes = self.local.run(move |_| state.draft.finish()).await?;
        assert_eq!(stored_bytes, self.size, "every byte written is stored");
        stats::ASSETS_STORED.increment(1);
        stats::ASSET_BYTES_STORED.increment(stored_bytes);
        Ok(())
    }
}

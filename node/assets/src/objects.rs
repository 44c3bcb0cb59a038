//! A client for external object stores: S3 and compatible services, Google Cloud Storage and Azure
//! Blob Storage.
//!
//! It guarantees the following:
//!
//! * An object is stored completely or not at all, and [`put`](ObjectStoreClient::put) returns only
//!   after the service has acknowledged it.
//! * Every request has a timeout.
//! * An upload buffers only one part in memory.
//! * An upload that fails or is cancelled is aborted in the store.
//!
//! The callers decide what objects mean and when to delete them.

mod builder;
mod connector;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::{BoxStream, StreamExt as _};
use object_store::path::Path;
use object_store::{GetOptions, MultipartUpload, ObjectStore, ObjectStoreExt as _, PutPayload};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

/// Minimum size of a part in a multipart upload. S3 requires at least 5 MiB for all but the last.
const PART_BYTES: usize = 8 << 20;
/// Maximum number of parts per object. S3 allows 10,000.
const PARTS_MAX: u64 = 9_000;
/// Maximum number of concurrent uploads, each of which holds one part in memory.
const UPLOADS_MAX: usize = 8;
/// The timeout for one request, including its retries. To upload one part within this minute, the
/// link needs about 140 KiB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a download waits for its next bytes.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// An error from an object store operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ObjectStoreError {
    /// The store's configuration is invalid.
    #[error("{0}")]
    InvalidConfig(String),
    /// The object does not exist.
    #[error("object `{0}` not found in the object store")]
    NotFound(String),
    /// The store did not respond or rejected the request. A retry may succeed.
    #[error("the object store is unavailable: {0}")]
    Unavailable(String),
    /// The stream to upload failed or had the wrong length, or the upload was cancelled. Nothing
    /// was stored.
    #[error("cannot read the data to upload: {0}")]
    Source(String),
}

/// An entry in an object listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectInfo {
    /// The object's name, relative to the client's prefix.
    pub name: String,
    /// The object's size.
    pub bytes: u64,
    /// The time of the last modification by the store's clock, in Unix milliseconds.
    pub(crate) modified_at_ms: u64,
}

/// A client for the objects under one prefix of a bucket. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ObjectStoreClient {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
    /// Limits the number of concurrent uploads.
    upload_permits: Arc<Semaphore>,
    part_bytes: usize,
}

/// The contents of an object to upload.
pub type UploadStream = BoxStream<'static, Result<Bytes, String>>;

impl ObjectStoreClient {
    /// Creates a client for the bucket and prefix in `url`, without contacting the service.
    ///
    /// # Errors
    /// [`ObjectStoreError::InvalidConfig`].
    pub fn open(
        url: &str,
        settings: &runtime::config::ObjectStoreConfig,
    ) -> Result<Self, ObjectStoreError> {
        let (store, prefix) = builder::open(url, settings)?;
        Ok(Self::new(store, prefix, PART_BYTES))
    }

    fn new(store: Arc<dyn ObjectStore>, prefix: Path, part_bytes: usize) -> Self {
        Self { store, prefix, upload_permits: Arc::new(Semaphore::new(UPLOADS_MAX)), part_bytes }
    }

    /// Creates an in-memory store with tiny parts, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub fn in_memory() -> Self {
        Self::new(Arc::new(object_store::memory::InMemory::new()), Path::default(), 4)
    }

    /// Appends `name` to the path prefix, so that all object names are relative to `prefix/name` in
    /// the bucket.
    pub fn with_prefix(mut self, name: &str) -> Self {
        self.prefix = self.path_of(name);
        self
    }

    fn path_of(&self, name: &str) -> Path {
        name.split('/').fold(self.prefix.clone(), |path, part| path.join(part))
    }

    /// Uploads `source`, which must have exactly `bytes` bytes, as `name`, replacing any existing
    /// object. Dropping the future aborts the upload.
    ///
    /// # Errors
    /// [`ObjectStoreError::Unavailable`] or [`ObjectStoreError::Source`]. Nothing is stored in
    /// either case, with one exception: the store may have completed the upload, and only its final
    /// response was lost.
    pub async fn put(
        &self,
        name: &str,
        bytes: u64,
        source: UploadStream,
    ) -> Result<(), ObjectStoreError> {
        let cancelled = CancellationToken::new();
        let _guard = cancelled.clone().drop_guard();
        // Most streams panic if they are polled after their end.
        let source = source.fuse().boxed();
        let this = self.clone();
        let path = self.path_of(name);
        // Run the transfer in a separate task. If the caller's future is dropped, the task keeps
        // running long enough to abort the upload in the store.
        let transfer = async move {
            let permit =
                cancelled.run_until_cancelled(Arc::clone(&this.upload_permits).acquire_owned());
            let Some(_permit) = permit.await else { return Err(cancelled_error()) };
            if bytes <= this.part_bytes as u64 {
                this.put_single(&path, bytes, source).await
            } else {
                this.put_multipart(&path, bytes, source, &cancelled).await
            }
        };
        let transfer = tokio::spawn(transfer.in_current_span());
        transfer.await.map_err(|error| ObjectStoreError::Unavailable(error.to_string()))?
    }

    async fn put_single(
        &self,
        path: &Path,
        bytes: u64,
        source: UploadStream,
    ) -> Result<(), ObjectStoreError> {
        let mut parts = PartReader { source, rest: Bytes::new(), part_bytes: self.part_bytes };
        let part = parts.next_part().await?;
        if part.len() as u64 != bytes || !parts.next_part().await?.is_empty() {
            return Err(length_mismatch_error());
        }
        with_timeout(REQUEST_TIMEOUT, self.store.put(path, PutPayload::from_bytes(part))).await?;
        Ok(())
    }

    async fn put_multipart(
        &self,
        path: &Path,
        bytes: u64,
        source: UploadStream,
        cancelled: &CancellationToken,
    ) -> Result<(), ObjectStoreError> {
        let mut upload = with_timeout(REQUEST_TIMEOUT, self.store.put_multipart(path)).await?;
        let part_bytes_min = usize::try_from(bytes.div_ceil(PARTS_MAX)).unwrap_or(usize::MAX);
        let parts = PartReader {
            source,
            rest: Bytes::new(),
            part_bytes: self.part_bytes.max(part_bytes_min),
        };
        let sent = cancelled.run_until_cancelled(upload_parts(upload.as_mut(), parts, bytes)).await;
        let sent = sent.unwrap_or_else(|| Err(cancelled_error()));
        let result = match sent {
            Ok(()) => with_timeout(REQUEST_TIMEOUT, upload.complete()).await.map(|_| ()),
            Err(error) => Err(error),
        };
        if result.is_err()
            && let Err(error) = with_timeout(REQUEST_TIMEOUT, upload.abort()).await
        {
            tracing::warn!(%path, %error, "cannot abort a multipart upload; its parts may remain in the object store");
        }
        result
    }

    /// Streams the bytes in `range` of an object. The response has started by the time this
    /// returns.
    ///
    /// # Errors
    /// [`ObjectStoreError::NotFound`] or [`ObjectStoreError::Unavailable`], from the call or from
    /// the stream.
    pub async fn read(
        &self,
        name: &str,
        range: Range<u64>,
    ) -> Result<BoxStream<'static, Result<Bytes, ObjectStoreError>>, ObjectStoreError> {
        if range.is_empty() {
            return Ok(futures::stream::empty().boxed());
        }
        let length = range.end - range.start;
        let options = GetOptions { range: Some(range.into()), ..GetOptions::default() };
        let response =
            with_timeout(READ_TIMEOUT, self.store.get_opts(&self.path_of(name), options)).await?;
        if response.range.end - response.range.start != length {
            return Err(ObjectStoreError::Unavailable(format!(
                "object `{name}` is shorter than expected"
            )));
        }
        let chunks = futures::stream::unfold(Some(response.into_stream()), |chunks| async move {
            let mut chunks = chunks?;
            match timeout(READ_TIMEOUT, chunks.next()).await {
                Ok(None) => None,
                Ok(Some(Ok(chunk))) => Some((Ok(chunk), Some(chunks))),
                Ok(Some(Err(error))) => Some((Err(convert_error(error)), None)),
                Err(_) => Some((Err(timeout_error()), None)),
            }
        });
        Ok(chunks.boxed())
    }

    /// Deletes an object if it exists.
    ///
    /// # Errors
    /// [`ObjectStoreError::Unavailable`].
    pub async fn remove(&self, name: &str) -> Result<(), ObjectStoreError> {
        match with_timeout(REQUEST_TIMEOUT, self.store.delete(&self.path_of(name))).await {
            Err(ObjectStoreError::NotFound(_)) => Ok(()),
            result => result,
        }
    }

    /// Lists all objects under the prefix, recursively and in no particular order.
    pub fn list(&self) -> BoxStream<'static, Result<ObjectInfo, ObjectStoreError>> {
        let prefix = self.prefix.clone();
        let listing = self.store.list(Some(&prefix));
        let entries = futures::stream::unfold(Some(listing), move |listing| async move {
            let mut listing = listing?;
            match timeout(REQUEST_TIMEOUT, listing.next()).await {
                Ok(None) => None,
                Ok(Some(Ok(meta))) => Some((Ok(meta), Some(listing))),
                Ok(Some(Err(error))) => Some((Err(convert_error(error)), None)),
                Err(_) => Some((Err(timeout_error()), None)),
            }
        });
        let to_info = move |meta: Result<object_store::ObjectMeta, ObjectStoreError>| match meta {
            Err(error) => Some(Err(error)),
            Ok(meta) => {
                let parts: Vec<_> = meta.location.prefix_match(&prefix)?.collect();
                let name = parts.iter().map(AsRef::as_ref).collect::<Vec<&str>>().join("/");
                let modified_at_ms =
                    u64::try_from(meta.last_modified.timestamp_millis()).unwrap_or(0);
                Some(Ok(ObjectInfo { name, bytes: meta.size, modified_at_ms }))
            }
        };
        entries.filter_map(move |meta| std::future::ready(to_info(meta))).boxed()
    }
}

/// Splits a stream into parts of a fixed size.
struct PartReader {
    source: UploadStream,
    rest: Bytes,
    part_bytes: usize,
}

impl PartReader {
    /// Returns the next part. Only the last part may be short, and an empty one marks the end.
    async fn next_part(&mut self) -> Result<Bytes, ObjectStoreError> {
        let mut part = BytesMut::from(self.rest.split_to(self.part_bytes.min(self.rest.len())));
        while part.len() < self.part_bytes {
            let Some(chunk) = self.source.next().await else { break };
            let mut chunk = chunk.map_err(ObjectStoreError::Source)?;
            let remaining = self.part_bytes - part.len();
            part.extend_from_slice(&chunk.split_to(remaining.min(chunk.len())));
            self.rest = chunk;
        }
        Ok(part.freeze())
    }
}

async fn upload_parts(
    upload: &mut dyn MultipartUpload,
    mut parts: PartReader,
    bytes: u64,
) -> Result<(), ObjectStoreError> {
    let mut sent = 0;
    loop {
        let part = parts.next_part().await?;
        if part.is_empty() {
            return if sent == bytes { Ok(()) } else { Err(length_mismatch_error()) };
        }
        sent += part.len() as u64;
        if sent > bytes {
            return Err(length_mismatch_error());
        }
        with_timeout(REQUEST_TIMEOUT, upload.put_part(PutPayload::from_bytes(part))).await?;
    }
}

/// Awaits a store request with a timeout and converts its error.
async fn with_timeout<T>(
    limit: Duration,
    request: impl Future<Output = object_store::Result<T>>,
) -> Result<T, ObjectStoreError> {
    timeout(limit, request).await.map_err(|_| timeout_error())?.map_err(convert_error)
}

fn convert_error(error: object_store::Error) -> ObjectStoreError {
    match error {
        object_store::Error::NotFound { path, .. } => ObjectStoreError::NotFound(path),
        error => ObjectStoreError::Unavailable(error.to_string()),
    }
}

fn timeout_error() -> ObjectStoreError {
    ObjectStoreError::Unavailable("the request timed out".to_owned())
}

fn cancelled_error() -> ObjectStoreError {
    ObjectStoreError::Source("the upload was cancelled".to_owned())
}

fn length_mismatch_error() -> ObjectStoreError {
    ObjectStoreError::Source("its length differs from the declared length".to_owned())
}

#[cfg(test)]
mod tests;

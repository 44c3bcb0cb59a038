//! Resumable uploads, which are sent in steps and survive any interruption, including a restart of
//! the node.
//!
//! The partial data stays on the node that created the upload, and other nodes forward steps to it.
//! Every acknowledged offset is durable. The upload's id becomes the asset's id, so a client that
//! missed the last response still finds the asset. An upload counts against its owner's quota from
//! the start, and is discarded if it is not finished in time or its owner is deleted.

mod abandoned;
mod forward;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chat::{Asset, AssetId, StorageCommand, Timestamp, UserId};
use proto::row::{self, UploadMetadata};
use proto::{Problem, ProblemCode};
use runtime::descriptors::DescriptorBudget;
use serde::{Deserialize, Serialize};
use shard::routing::proposals::require_accepted;
use shard::routing::rpc::raw_bytes;
use store::StoreError;
use tokio::sync::Mutex;

use super::AssetService;
use super::media_type;
use super::replication::BlobInfo;
use super::upload::{UploadRequest, disk_problem};
use super::writer::UploadWriter;

/// Maximum number of open upload sessions per node. Idle sessions are evicted, and reloaded from
/// disk on their next step.
const OPEN_SESSIONS_MAX: usize = 256;
/// Retry delay suggested to the client when every open session is busy.
const BUSY_RETRY_AFTER: std::time::Duration = std::time::Duration::from_secs(1);

/// Returns [`OPEN_SESSIONS_MAX`], or less if file descriptors are scarce: each session holds a file
/// open.
pub(crate) fn open_sessions_max(descriptors: DescriptorBudget) -> usize {
    OPEN_SESSIONS_MAX.min(descriptors.files)
}

/// One operation on a resumable upload.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum UploadStep {
    /// Returns the current progress.
    Status,
    /// Appends data.
    Append {
        /// Where the data is appended. It must equal the number of bytes received so far.
        offset: u64,
        /// The data to append, at most [`CHUNK_BYTES_MAX`](super::CHUNK_BYTES_MAX) bytes.
        #[serde(with = "raw_bytes")]
        bytes: Bytes,
    },
    /// Discards the upload.
    Cancel,
}

/// The progress of a resumable upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadProgress {
    /// Number of bytes stored durably.
    pub offset: u64,
    /// The declared total size in bytes.
    pub size: u64,
    /// When the unfinished upload will be discarded. `None` once it is complete or cancelled.
    pub expires: Option<Timestamp>,
}

/// The in-memory state of a resumable upload on this node.
pub(crate) struct UploadSession {
    upload: UploadMetadata,
    /// The writer of the upload's data. It is `None` once all data has been received.
    writer: Option<UploadWriter>,
    /// Set once all data has been received.
    info: Option<BlobInfo>,
}

/// Sessions by upload id. An entry that holds `None` has to be loaded from disk.
pub(crate) type UploadSessions =
    parking_lot::Mutex<BTreeMap<AssetId, Arc<Mutex<Option<UploadSession>>>>>;

impl AssetService {
    /// Creates a resumable upload of a known size and reserves quota for it.
    ///
    /// # Errors
    /// As for [`AssetService::upload`].
    pub async fn create_upload(
        &self,
        request: &UploadRequest,
    ) -> Result<(AssetId, UploadProgress), Problem> {
        let size = request.size.unwrap_or(0);
        media_type::validate(&request.media_type)?;
        let id = self.admit_upload(request).await?;
        let reserve = StorageCommand::Reserve { size, limit: request.quota_bytes };
        require_accepted(&self.propose_storage(&request.owner, id, &reserve).await?)?;
        let upload = UploadMetadata {
            owner: request.owner.clone(),
            size,
            name: request.name.clone(),
            media_type: request.media_type.clone(),
            created_at: self.deps.clock.now(),
        };
        let created = async {
            self.deps.local.save_upload_info(id, row::encode_upload(&upload)).await?;
            UploadWriter::create_resumable(&self.deps.local, id).await
        };
        if let Err(error) = created.await {
            self.discard(id, &request.owner).await;
            return Err(disk_problem(error));
        }
        Ok((id, UploadProgress { offset: 0, size, expires: Some(self.upload_expiry(&upload)) }))
    }

    /// Returns when an unfinished upload will be discarded.
    fn upload_expiry(&self, upload: &UploadMetadata) -> Timestamp {
        let ttl_ms = self.deps.settings.unsent_seconds.saturating_mul(1000);
        Timestamp(upload.created_at.0.saturating_add(ttl_ms))
    }

    /// Executes one step of an upload that is stored on this node.
    ///
    /// # Errors
    /// `not_found` if the upload does not exist or belongs to another user, `offset_mismatch`, or
    /// the error from storing the data.
    pub(crate) async fn handle_step(
        &self,
        user: &UserId,
        id: AssetId,
        step: UploadStep,
    ) -> Result<UploadProgress, Problem> {
        let _permit = self.state.steps.try_acquire(user)?;
        let session = self.session_entry(id, user)?;
        let mut session = session.lock().await;
        if session.is_none() {
            *session = self.load_session(id).await.map_err(disk_problem)?;
        }
        let Some(open) = session.as_mut().filter(|open| open.upload.owner == *user) else {
            return self.finished_progress(user, id).await;
        };
        let size = open.upload.size;
        let expires = Some(self.upload_expiry(&open.upload));
        let result = match step {
            UploadStep::Cancel => {
                *session = None;
                self.discard(id, user).await;
                return Ok(UploadProgress { offset: 0, size, expires: None });
            }
            UploadStep::Status => Ok(()),
            UploadStep::Append { offset, bytes } => open.append(offset, &bytes).await,
        };
        let result = match result {
            Ok(()) if open.is_complete() => self.complete_upload(id, open).await,
            result => result,
        };
        let offset = open.offset();
        if result.is_err() || offset == size {
            // The step failed or finished the upload, so drop the in-memory session. If there is
            // another step, it reloads the actual state from disk.
            *session = None;
        }
        let expires = expires.filter(|_| offset < size);
        result.map(|()| UploadProgress { offset, size, expires })
    }

    /// Returns the upload's entry in the session table, evicting an idle one if the table is full.
    /// The entry's lock serializes the upload's steps.
    fn session_entry(
        &self,
        id: AssetId,
        user: &UserId,
    ) -> Result<Arc<Mutex<Option<UploadSession>>>, Problem> {
        let mut sessions = self.state.sessions.lock();
        if !sessions.contains_key(&id) && sessions.len() >= open_sessions_max(self.deps.descriptors)
        {
            // Evict an idle session, preferably one of `user`'s own uploads. Reopening an evicted
            // upload means hashing its file again, and other accounts should not bear that cost.
            let idle = sessions.iter().filter(|(_, entry)| Arc::strong_count(entry) == 1);
            let idle = idle.min_by_key(|(_, entry)| {
                let session = entry.try_lock().ok();
                session.and_then(|session| session.as_ref().map(|open| open.upload.owner != *user))
            });
            let idle = idle.map(|(id, _)| *id).ok_or_else(|| {
                Problem::new(ProblemCode::Overloaded, "too many concurrent uploads")
                    .with_retry_after(BUSY_RETRY_AFTER)
            })?;
            sessions.remove(&idle);
        }
        Ok(Arc::clone(sessions.entry(id).or_default()))
    }

    async fn load_session(&self, id: AssetId) -> Result<Option<UploadSession>, StoreError> {
        let local = &self.deps.local;
        let Some(upload) = local.load_upload_info(id).await? else { return Ok(None) };
        let writer = UploadWriter::resume(local, id).await?;
        let info = match (&writer, local.open(id).await?) {
            // The blob is finished, and there is no draft (unfinished blob) to resume. So all data
            // had been received before the session was closed or the node stopped.
            (None, Some(blob)) => {
                let sha256 = local.digest(&blob).await;
                sha256.map(|sha256| BlobInfo { size: blob.bytes(), sha256 })
            }
            _ => None,
        };
        let has_data = writer.is_some() || info.is_some();
        Ok(has_data.then_some(UploadSession { upload, writer, info }))
    }

    /// Turns a fully received upload into an asset, unless it already is one.
    async fn complete_upload(&self, id: AssetId, open: &mut UploadSession) -> Result<(), Problem> {
        let info = match (open.info, open.writer.take()) {
            (Some(info), _) => info,
            (None, Some(mut writer)) => {
                let sha256 = writer.digest().await.map_err(disk_problem)?;
                writer.finish().await.map_err(disk_problem)?;
                *open.info.insert(BlobInfo { size: open.upload.size, sha256 })
            }
            (None, None) => return Err(Problem::from_code(ProblemCode::Internal)),
        };
        if self.current_record(id).await?.is_none() {
            let UploadMetadata { owner, name, media_type, .. } = open.upload.clone();
            // No quota limit applies here, because the quota was already reserved when the upload
            // was created.
            let request = UploadRequest {
                owner,
                name,
                media_type,
                size: Some(info.size),
                quota_bytes: u64::MAX,
            };
            self.publish(id, &request, info).await?;
        }
        self.deps.local.remove_upload_info(id).await.map_err(disk_problem)
    }

    /// Handles a step of an upload for which this node has no session. If the upload has become an
    /// asset of `user`, reports it as complete. Otherwise returns `not_found`.
    pub(crate) async fn finished_progress(
        &self,
        user: &UserId,
        id: AssetId,
    ) -> Result<UploadProgress, Problem> {
        match self.current_record(id).await?.filter(|asset| asset.owner == *user) {
            Some(Asset { size, .. }) => Ok(UploadProgress { offset: size, size, expires: None }),
            None => Err(Problem::new(ProblemCode::NotFound, "upload not found")),
        }
    }
}

impl UploadSession {
    fn offset(&self) -> u64 {
        match (&self.writer, self.info) {
            (Some(writer), _) => writer.size(),
            (None, Some(info)) => info.size,
            (None, None) => 0,
        }
    }

    fn is_complete(&self) -> bool {
        self.offset() == self.upload.size
    }

    async fn append(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Problem> {
        let next = self.offset();
        let size = self.upload.size;
        if offset != next {
            let detail = format!("the upload continues at offset {next}");
            return Err(Problem::new(ProblemCode::OffsetMismatch, detail).with_expected(next));
        }
        if bytes.len() as u64 > size - next {
            let detail = format!("the data exceeds the declared upload size of {size} bytes");
            return Err(Problem::new(ProblemCode::TooLarge, detail).with_expected(size));
        }
        let Some(writer) = &mut self.writer else { return Ok(()) };
        writer.write(bytes).await.map_err(disk_problem)?;
        writer.checkpoint().await.map_err(disk_problem)
    }
}

//! Single-request uploads: streams a request body to disk, replicates it and commits the asset's
//! record.

use bytes::Bytes;
use chat::{AssetCommand, AssetId, Digest, Outcome, StorageCommand, UserId};
use futures::future::try_join;
use futures::stream::{Stream, StreamExt as _};
use proto::{Problem, ProblemCode};
use shard::problems;
use shard::routing::proposals::{propose, require_accepted};
use store::StoreError;

use super::AssetService;
use super::media_type::{self, SNIFF_BYTES};
use super::replication::BlobInfo;
use super::writer::UploadWriter;

/// What the client declares about an upload.
#[derive(Debug, Clone)]
pub struct UploadRequest {
    /// The uploading user.
    pub owner: UserId,
    /// The sanitized file name, or empty if there is none.
    pub name: String,
    /// The declared media type.
    pub media_type: String,
    /// The declared size in bytes, if any.
    pub size: Option<u64>,
    /// The storage quota that applies to this upload, in bytes.
    pub quota_bytes: u64,
}

/// The result of a successful upload.
#[derive(Debug, Clone, Copy)]
pub struct UploadedAsset {
    /// The id of the new asset.
    pub id: AssetId,
    /// The size in bytes.
    pub size: u64,
    /// The hash of its content.
    pub sha256: Digest,
}

impl AssetService {
    /// Stores `body` as a new asset.
    ///
    /// # Errors
    /// `too_large`, `quota_exceeded`, `unsupported_media_type`, `rate_limited`, `overloaded`,
    /// `unavailable`, or the error from reading the body. In all of these cases the data is
    /// discarded.
    ///
    /// After `unknown_outcome` the data is kept, because the record may have been committed. The
    /// sweep later removes the data if there is no record.
    pub async fn upload(
        &self,
        request: UploadRequest,
        body: impl Stream<Item = Result<Bytes, Problem>> + Send + Unpin,
    ) -> Result<UploadedAsset, Problem> {
        let _permit = self.state.uploads.try_acquire(&request.owner)?;
        let id = self.admit_upload(&request).await?;
        media_type::validate(&request.media_type)?;
        let info = self.receive_body(id, body).await?;
        let published = self.publish(id, &request, info).await;
        if let Err(problem) = &published
            && !problem.code.is_unknown()
        {
            self.discard(id, &request.owner).await;
        }
        published
    }

    /// Checks that the upload is allowed, and chooses its id. Both steps need a read barrier. They
    /// run concurrently, so choosing the id adds no round trip.
    pub(crate) async fn admit_upload(&self, request: &UploadRequest) -> Result<AssetId, Problem> {
        let id = async { Ok(self.new_available_id().await) };
        let ((), id) = try_join(self.check_upload_allowed(request), id).await?;
        Ok(id)
    }

    /// Checks the size limit, the owner's quota and that the owner's shard has a quorum. Runs
    /// before any data is read, so the client does not send data that cannot be stored.
    async fn check_upload_allowed(&self, request: &UploadRequest) -> Result<(), Problem> {
        let owner = &request.owner;
        let size = request.size.unwrap_or(0);
        let limit = request.quota_bytes;
        self.check_size(size)?;
        let barrier = self.deps.shards.router().read_barrier(owner.slot()).await;
        barrier.map_err(|error| problems::from_route(&error))?;
        let storage = self.deps.shards.storage(owner).await?;
        if storage.total().saturating_add(size) > limit {
            return Err(Problem::from(chat::Refusal::QuotaExceeded { limit }));
        }
        Ok(())
    }

    fn check_size(&self, size: u64) -> Result<(), Problem> {
        let limit = self.bytes_max();
        if size <= limit {
            return Ok(());
        }
        let detail = format!("an asset may have at most {limit} bytes");
        Err(Problem::new(ProblemCode::TooLarge, detail).with_expected(limit))
    }

    async fn receive_body(
        &self,
        id: AssetId,
        mut body: impl Stream<Item = Result<Bytes, Problem>> + Send + Unpin,
    ) -> Result<BlobInfo, Problem> {
        let mut writer = UploadWriter::create(&self.deps.local, id).await.map_err(disk_problem)?;
        while let Some(chunk) = body.next().await {
            let chunk = chunk?;
            self.check_size(writer.size() + chunk.len() as u64)?;
            writer.write(&chunk).await.map_err(disk_problem)?;
        }
        let sha256 = writer.digest().await.map_err(disk_problem)?;
        let size = writer.size();
        writer.finish().await.map_err(disk_problem)?;
        Ok(BlobInfo { size, sha256 })
    }

    /// Turns a local blob into an asset: reserves quota, replicates the data and commits the
    /// record, in this order.
    pub async fn publish(
        &self,
        id: AssetId,
        request: &UploadRequest,
        info: BlobInfo,
    ) -> Result<UploadedAsset, Problem> {
        let BlobInfo { size, sha256 } = info;
        let reserve = StorageCommand::Reserve { size, limit: request.quota_bytes };
        require_accepted(&self.propose_storage(&request.owner, id, &reserve).await?)?;
        let blob = self.deps.local.open(id).await.map_err(disk_problem)?;
        let blob = blob.ok_or_else(|| Problem::from_code(ProblemCode::Internal))?;
        let length = usize::try_from(size).unwrap_or(SNIFF_BYTES).min(SNIFF_BYTES);
        let head = self.deps.local.read(&blob, 0, length).await;
        let head = head.ok_or_else(|| Problem::from_code(ProblemCode::Internal))?;
        let (holders, pending) = match self.deps.objects.clone() {
            Some(objects) => (self.put_object(&objects, id, info, blob).await?, None),
            None => {
                let (holders, pending) = self.replicate(id, info, blob).await?;
                (holders, Some(pending))
            }
        };
        let create = AssetCommand::Create {
            owner: request.owner.clone(),
            size,
            sha256,
            name: request.name.clone(),
            media_type: media_type::resolve(&request.media_type, &head).to_owned(),
            holders,
        };
        let create = proto::encode_asset_command(id, &create);
        require_accepted(&propose(self.deps.shards.router(), id.slot(), create).await?.outcome)?;
        match pending {
            Some(pending) => self.record_late_holders(id, pending),
            None => self.remove_local_copy(id).await,
        }
        // If the owner was deleted during the upload, their cleanup may have run before this record
        // existed. In that case, delete the asset here.
        if self.is_deleted_user(&request.owner).await == Ok(true) {
            Box::pin(self.delete(&request.owner, id)).await?;
            return Err(Problem::from_code(ProblemCode::UserDeleted));
        }
        Ok(UploadedAsset { id, size, sha256 })
    }

    /// Removes the data and releases the quota of a failed upload or deleted asset. If this fails,
    /// the sweep cleans up later.
    pub(crate) async fn discard(&self, id: AssetId, owner: &UserId) {
        if let Err(error) = self.deps.local.remove(id).await {
            tracing::warn!(%error, %id, "cannot remove the data of a failed upload or deleted asset");
        }
        // Remove the object and release the quota in the background, so that the response is not
        // delayed.
        let assets = self.clone();
        let owner = owner.clone();
        self.spawn(async move {
            assets.remove_object(id).await;
            if let Err(problem) = assets.release_quota(&owner, id).await {
                tracing::info!(code = %problem.code, %id, "cannot release the quota of a failed upload or deleted asset");
            }
        });
    }

    /// Releases the quota that `owner` holds for asset `id`.
    pub(crate) async fn release_quota(
        &self,
        owner: &UserId,
        id: AssetId,
    ) -> Result<Outcome, Problem> {
        self.propose_storage(owner, id, &StorageCommand::Release).await
    }

    pub(crate) async fn propose_storage(
        &self,
        owner: &UserId,
        id: AssetId,
        command: &StorageCommand,
    ) -> Result<Outcome, Problem> {
        let command = proto::encode_storage_command(owner, id, command);
        Ok(propose(self.deps.shards.router(), owner.slot(), command).await?.outcome)
    }
}

/// Maps a disk error to a problem. A full disk is retryable, while any other error needs an
/// operator.
pub(crate) fn disk_problem(error: StoreError) -> Problem {
    match error {
        StoreError::Full { .. } => {
            Problem::new(ProblemCode::Overloaded, "this node's disk is full")
                .with_retry_after(std::time::Duration::from_secs(10))
        }
        error => problems::from_store(&error),
    }
}

//! Deletion of an asset by its owner, and removal of deleted assets from this node's disk.
//!
//! Deleting the asset's record ends all access, and ensures that repair does not restore the data.
//! Each replica removes its copy when it applies the deletion's log entry. If a node missed that
//! entry or no longer holds the shard, the background sweep finds its copy and removes it.
//!
//! An open moderation report places a *hold* on each asset of the reported message. The record of
//! such an asset is not deleted, but only marked as withdrawn.

use std::sync::Arc;

use chat::{AssetCommand, AssetId, Outcome, Refusal, UserId};
use proto::{Problem, ProblemCode};
use shard::routing::proposals::{propose, require_accepted};
use shard::state::{ShardEvent, ShardListener};
use tokio::sync::Semaphore;

use super::{AssetService, LocalBlobs};

/// Maximum number of local copies that are queued for removal. If the queue is full, further copies
/// are left for the background sweep to remove.
const PENDING_REMOVALS_MAX: usize = 4096;

impl AssetService {
    /// Deletes an asset of `owner` and releases its quota. Returns `false` if there is no such
    /// asset.
    ///
    /// If an open report has a hold on the asset, the asset is kept and still counts against the
    /// quota. Otherwise users could evade the quota by reporting their own files.
    ///
    /// # Errors
    /// `not_allowed` for another user's asset, or a routing or storage error.
    pub async fn delete(&self, owner: &UserId, id: AssetId) -> Result<bool, Problem> {
        let asset = self.current_record(id).await?.filter(|asset| !asset.withdrawn);
        let Some(asset) = asset else { return Ok(false) };
        if asset.owner != *owner {
            return Err(Problem::new(
                ProblemCode::NotAllowed,
                "only its uploader may delete a file",
            ));
        }
        let command =
            proto::encode_asset_command(id, &AssetCommand::DeleteByOwner { by: owner.clone() });
        match propose(self.deps.shards.router(), id.slot(), command).await?.outcome {
            // An earlier attempt has deleted it.
            Outcome::Refused(Refusal::NoSuchAsset) => {}
            outcome => require_accepted(&outcome)?,
        }
        if self.is_known_absent(id).await {
            // Wait for the quota to be released, so that the owner's next upload can use the space.
            // A failure is ignored, because `discard` then tries to release it again.
            let _ = self.release_quota(owner, id).await;
            self.discard(id, owner).await;
        }
        Ok(true)
    }

    /// Places or releases the hold of the open report `report` on an asset. A hold keeps the asset
    /// from being deleted.
    ///
    /// If the owner has deleted the asset in the meantime, it is removed when its last hold is
    /// released. Does nothing if there is no such asset.
    ///
    /// # Errors
    /// A routing or storage error.
    pub async fn set_hold(&self, id: AssetId, report: u64, is_held: bool) -> Result<(), Problem> {
        let Some(asset) = self.current_record(id).await? else { return Ok(()) };
        let command = proto::encode_asset_command(id, &AssetCommand::SetHold { report, is_held });
        propose(self.deps.shards.router(), id.slot(), command).await?;
        if !is_held && self.is_known_absent(id).await {
            self.discard(id, &asset.owner).await;
        }
        Ok(())
    }
}

/// Removes this node's copies of deleted assets.
pub struct DeletedAssetListener {
    local: LocalBlobs,
    pending: Arc<Semaphore>,
}

impl DeletedAssetListener {
    /// Creates a listener that removes files from `local`.
    pub fn new(local: LocalBlobs) -> Self {
        Self { local, pending: Arc::new(Semaphore::new(PENDING_REMOVALS_MAX)) }
    }

    fn start_removal(&self, id: AssetId) {
        let Ok(permit) = Arc::clone(&self.pending).try_acquire_owned() else {
            return tracing::warn!(%id, "too many deleted assets at once; the sweep will remove this one");
        };
        let local = self.local.clone();
        tokio::spawn(async move {
            if let Err(error) = local.remove(id).await {
                tracing::warn!(%error, %id, "cannot remove a deleted asset; the sweep will retry");
            }
            drop(permit);
        });
    }
}

impl ShardListener for DeletedAssetListener {
    fn on_events(&self, events: &[ShardEvent]) {
        for event in events {
            if let ShardEvent::AssetDeleted(id) = event {
                self.start_removal(*id);
            }
        }
    }
}

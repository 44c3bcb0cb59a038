//! Deletion of an asset by its owner, and removal of deleted assets from this node's disk.
//!
//! Deleting the record ends all access, and leaves repair nothing to restore. Each replica removes
//! its copy when it applies that entry. The sweep finds the copies of a node that missed the entry or
//! no longer holds the shard. While a report holds an asset, its record is only marked as withdrawn.

use std::sync::Arc;

use chat::{AssetCommand, AssetId, Outcome, Refusal, UserId};
use proto::{Problem, ProblemCode};
use shard::routing::proposals::{propose, require_accepted};
use shard::state::{ShardEvent, ShardListener};
use tokio::sync::Semaphore;

use super::{AssetService, LocalBlobs};

/// Maximum number of local copies that wait to be removed. The sweep removes further ones.
const PENDING_REMOVALS_MAX: usize = 4096;

impl AssetService {
    /// Deletes an asset of `owner` and releases its quota. Returns `false` if there is no such asset.
    /// One that a report holds stays charged, or reporting one's own files would evade the quota.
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
            // Awaited so that the owner's next upload finds the space. `discard` tries again.
            let _ = self.release_quota(owner, id).await;
            self.discard(id, owner).await;
        }
        Ok(true)
    }

    /// Makes the open report `report` keep an asset, or ends that. An asset that its owner has deleted
    /// meanwhile goes with its last hold. Does nothing if there is no such asset.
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

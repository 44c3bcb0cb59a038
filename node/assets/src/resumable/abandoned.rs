//! Discards the unfinished uploads that have expired or whose owner was deleted.
//!
//! The replicated state does not record which node stores an upload, so when a user is deleted, all
//! nodes are asked to discard the user's uploads. The deletion does not wait for a node that is
//! down. Instead, each node also checks its own uploads when it starts, and then once per sweep
//! round.

use std::time::Duration;

use chat::{AccountState, AssetId, UserId};
use futures::future::join_all;
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::problems;
use shard::routing::rpc::{PeerRequest, RpcHandlers};
use tokio::time::{Instant, sleep, sleep_until};

use crate::AssetService;
use crate::upload::disk_problem;

/// How long a deletion waits for another node to discard an upload.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before the uploads that could not be checked are tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Asks a node to remove what it has of a deleted user's unfinished upload.
#[derive(Serialize, Deserialize)]
struct DiscardUpload {
    id: AssetId,
    owner: UserId,
}

impl PeerRequest for DiscardUpload {
    const NAME: &'static str = "discard_upload";
    type Response = Result<(), Problem>;
}

/// Logs a disk error that occurred during the sweep. The next sweep round tries again.
fn skip_unreadable<T: Default>(error: store::StoreError) -> T {
    tracing::warn!(%error, "cannot check unfinished uploads, so those of deleted users may remain");
    T::default()
}

impl AssetService {
    /// Discards an unfinished upload of the deleted user `owner` on every node that answers.
    pub(crate) async fn discard_everywhere(
        &self,
        id: AssetId,
        owner: &UserId,
    ) -> Result<(), Problem> {
        let request = DiscardUpload { id, owner: owner.clone() };
        let mut requests = Vec::new();
        for node in self.deps.cluster.other_nodes() {
            requests.push(self.deps.peers.request(node, &request, DISCARD_TIMEOUT));
        }
        // Failures are ignored. A node that did not discard the upload finds it in its next
        // sweep.
        join_all(requests).await;
        self.remove_unfinished(id, owner).await?;
        self.discard(id, owner).await;
        Ok(())
    }

    /// Registers the handler for other nodes' requests to discard an upload.
    pub(crate) fn serve_discards(&self, handlers: &RpcHandlers) {
        let assets = self.downgrade();
        handlers.register(move |_from, DiscardUpload { id, owner }: DiscardUpload| {
            let assets = assets.upgrade();
            async move {
                let assets = assets.ok_or_else(|| Problem::from_code(ProblemCode::Unavailable))?;
                assets.remove_unfinished(id, &owner).await
            }
        });
    }

    /// Waits for the upload's current step to finish, if there is one, and then closes and removes
    /// the upload's files.
    async fn remove_unfinished(&self, id: AssetId, owner: &UserId) -> Result<(), Problem> {
        let session = self.session_entry(id, owner)?;
        let mut session = session.lock().await;
        *session = None;
        self.deps.local.remove(id).await.map_err(disk_problem)
    }

    /// Checks this node's uploads now and once per sweep round. Never returns.
    pub(crate) async fn run_upload_sweep(&self) {
        loop {
            let next_round = Instant::now() + Duration::from_secs(self.deps.settings.sweep_seconds);
            let mut unchecked = Vec::new();
            for dir in self.deps.local.list_dirs().await.unwrap_or_else(skip_unreadable) {
                let ids = self.deps.local.list_uploads(dir).await.unwrap_or_else(skip_unreadable);
                unchecked.extend(self.sweep_uploads(ids).await);
            }
            // Retry the uploads that could not be checked. This is needed right after the node has
            // started, when it cannot read the shards yet.
            while !unchecked.is_empty() && Instant::now() < next_round {
                sleep(RETRY_DELAY).await;
                unchecked = self.sweep_uploads(unchecked).await;
            }
            sleep_until(next_round).await;
        }
    }

    /// Checks the uploads `ids` and discards the abandoned ones. Returns the ids that could not be
    /// checked.
    pub(crate) async fn sweep_uploads(&self, ids: Vec<AssetId>) -> Vec<AssetId> {
        let mut unchecked = Vec::new();
        for id in ids {
            if self.discard_if_abandoned(id).await.is_err() {
                unchecked.push(id);
            }
        }
        unchecked
    }

    async fn discard_if_abandoned(&self, id: AssetId) -> Result<(), Problem> {
        let upload = self.deps.local.load_upload_info(id).await.unwrap_or_else(skip_unreadable);
        let Some(upload) = upload else { return Ok(()) };
        if !self.is_expired(upload.created_at) {
            let barrier = self.deps.shards.router().read_barrier(upload.owner.slot()).await;
            barrier.map_err(|error| problems::from_route(&error))?;
            if !self.is_deleted_user(&upload.owner).await? {
                return Ok(());
            }
        }
        let session = self.session_entry(id, &upload.owner)?;
        let mut session = session.lock().await;
        *session = None;
        // Discard the upload only if it has not become an asset. The read must be linearizable,
        // because some replicas may not have applied the asset's record yet.
        if self.current_record(id).await?.is_none() {
            self.discard(id, &upload.owner).await;
        }
        Ok(())
    }

    /// Returns whether `user` is deleted. A deletion is permanent, so `true` is always correct, but
    /// `false` may be stale.
    pub(crate) async fn is_deleted_user(&self, user: &UserId) -> Result<bool, Problem> {
        let account = self.deps.shards.user(user).await?;
        Ok(account.is_some_and(|account| account.state == AccountState::Deleted))
    }
}

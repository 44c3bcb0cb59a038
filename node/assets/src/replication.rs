//! Replicates an uploaded blob to the other replicas of its shard. The upload waits for a majority,
//! and the remaining copies finish in the background.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chat::{AssetCommand, AssetId, Digest, Holder};
use futures::stream::{FuturesUnordered, StreamExt as _};
use proto::peer::AssetHeader;
use proto::{Problem, ProblemCode};
use shard::routing::proposals::propose;
use store::blobs::Blob;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};

use super::AssetService;

/// Time allowed for a copy on top of its transfer time. Covers a very slow fsync and a reconnect.
const COPY_BASE_TIMEOUT: Duration = Duration::from_secs(30);
/// Lowest acceptable transfer rate to a replica. A slower copy times out.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// Maximum concurrent copies to one node: half of what a node accepts from one peer, which leaves
/// capacity for snapshots.
const COPIES_MAX: usize = 4;
/// Retry delay suggested to the client when an upload reached no quorum.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The size and digest of a completely received blob.
#[derive(Debug, Clone, Copy)]
pub struct BlobInfo {
    pub size: u64,
    pub sha256: Digest,
}

/// The copies still in flight.
pub(crate) struct PendingCopies {
    /// Yields the id of each node whose copy succeeds.
    done_rx: mpsc::Receiver<u64>,
    /// Whether this node is one of the asset's replicas, so that its own copy counts.
    is_holder: bool,
}

impl AssetService {
    /// Copies the blob to the other replicas. Returns once it is durable on a majority of all
    /// replicas.
    ///
    /// # Errors
    /// `unavailable` if no majority stored it in time.
    pub(crate) async fn replicate(
        &self,
        id: AssetId,
        info: BlobInfo,
        blob: Blob,
    ) -> Result<(BTreeSet<Holder>, PendingCopies), Problem> {
        let replicas = self.deps.cluster.placement(id.slot());
        let quorum = replicas.len() / 2 + 1;
        let own_id = self.deps.node;
        let mut holders: BTreeSet<Holder> =
            replicas.iter().filter(|node| **node == own_id).map(|node| Holder(*node)).collect();
        let (done_tx, mut done_rx) = mpsc::channel(replicas.len().max(1));
        let deadline = Instant::now() + copy_timeout(info.size);
        for node in replicas.into_iter().filter(|node| *node != own_id) {
            let copy = self.copy_to(node, id, info, blob.clone());
            let done_tx = done_tx.clone();
            self.spawn(async move {
                if matches!(timeout_at(deadline, copy).await, Ok(true)) {
                    // Ignore a send error. The receiver is gone if the upload was abandoned in the
                    // meantime.
                    let _ = done_tx.send(node).await;
                }
            });
        }
        drop(done_tx);
        while holders.len() < quorum {
            match done_rx.recv().await {
                Some(node) => holders.insert(Holder(node)),
                None => return Err(no_quorum()),
            };
        }
        let is_holder = holders.contains(&Holder(own_id));
        Ok((holders, PendingCopies { done_rx, is_holder }))
    }

    fn copy_to(
        &self,
        node: u64,
        id: AssetId,
        info: BlobInfo,
        blob: Blob,
    ) -> impl Future<Output = bool> + Send + 'static {
        let header = AssetHeader {
            asset: Bytes::copy_from_slice(id.as_bytes()),
            size: info.size,
            sha256: Bytes::copy_from_slice(&info.sha256.0),
        };
        let assets = self.clone();
        let permits = self.copy_permits_for(node);
        async move {
            let _permit = permits.acquire_owned().await;
            let chunks = assets.deps.local.stream(blob);
            match assets.deps.peers.send_asset(node, &header, chunks).await {
                Ok(_) => true,
                Err(error) => {
                    tracing::info!(node, %id, %error, "cannot copy an asset to a replica");
                    false
                }
            }
        }
    }

    fn copy_permits_for(&self, node: u64) -> Arc<Semaphore> {
        let mut by_node = self.state.copy_permits.lock();
        let permits = by_node.entry(node).or_insert_with(|| Arc::new(Semaphore::new(COPIES_MAX)));
        Arc::clone(permits)
    }

    /// Handles the copies that are still in flight after a majority has been reached. A background
    /// task waits for them, and records each node whose copy succeeds as a holder.
    ///
    /// If this node is not a replica, the task then removes the copy that this node received from
    /// the client.
    pub(crate) fn record_late_holders(&self, id: AssetId, pending: PendingCopies) {
        let assets = self.clone();
        let PendingCopies { mut done_rx, is_holder } = pending;
        self.spawn(async move {
            let mut proposals = FuturesUnordered::new();
            while let Some(node) = done_rx.recv().await {
                proposals.push(assets.add_holder(id, node));
            }
            while proposals.next().await.is_some() {}
            // Check again whether this node is a replica, because the shard may have moved to it
            // while the copies were in flight.
            if !is_holder && !assets.is_replica(id.slot()) {
                assets.remove_local_copy(id).await;
            }
        });
    }

    /// Proposes adding `node` to the asset's holders. If the proposal fails, the next sweep
    /// corrects the record.
    pub(crate) async fn add_holder(&self, id: AssetId, node: u64) {
        let command = AssetCommand::AddHolder { holder: Holder(node) };
        let command = proto::encode_asset_command(id, &command);
        if let Err(problem) = propose(self.deps.shards.router(), id.slot(), command).await {
            tracing::info!(node, %id, code = %problem.code, "cannot record a node as holder of an asset");
        }
    }
}

fn copy_timeout(size: u64) -> Duration {
    COPY_BASE_TIMEOUT + Duration::from_secs(size / BYTES_PER_SECOND_MIN)
}

fn no_quorum() -> Problem {
    let detail = "the upload could not be stored on a majority of replicas";
    Problem::new(ProblemCode::Unavailable, detail).with_retry_after(RETRY_AFTER)
}

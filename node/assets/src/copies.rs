//! Asks an asset's replicas whether they store its data, and removes the copies that a node still
//! has after the asset's shard has moved away.
//!
//! The replicas have to be asked because the asset's record does not show who stores the data now.
//! Its `holders` field also lists nodes that have since removed their copy.
//!
//! Invariant: a node removes its copy of a live asset only after every replica has confirmed that
//! it has a copy. A node confirms only while it considers itself a replica. This matters if two
//! nodes have different cluster configs, and each believes that only the other is a replica.
//! Neither gets a confirmation, so they cannot both remove their copy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chat::{AssetId, Holder};
use futures::future::join_all;
use raft::NodeId;
use serde::{Deserialize, Serialize};
use shard::routing::rpc::{PeerRequest, RpcHandlers};

use super::AssetService;

/// The timeout for a confirmation request. It is long enough for a node to open a few hundred
/// files.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks a node which of these assets it stores. The answer includes only the assets for which that
/// node is one of the replicas.
#[derive(Serialize, Deserialize)]
struct ConfirmCopies {
    ids: Vec<AssetId>,
}

impl PeerRequest for ConfirmCopies {
    const NAME: &'static str = "confirm_asset_copies";
    type Response = Vec<AssetId>;
}

/// Pairs of a replica and an asset that it stores.
pub(crate) type ConfirmedCopies = BTreeSet<(u64, AssetId)>;

impl AssetService {
    /// Registers the handlers for other nodes' requests: steps of resumable uploads, and questions
    /// about which copies this node has.
    pub fn register_requests(&self, handlers: &RpcHandlers) {
        self.serve_forwarded_steps(handlers);
        self.serve_discards(handlers);
        let assets = self.downgrade();
        handlers.register(move |_from, ConfirmCopies { ids }: ConfirmCopies| {
            let assets = assets.upgrade();
            async move {
                match assets {
                    Some(assets) => assets.confirm_local_copies(ids).await,
                    None => Vec::new(),
                }
            }
        });
    }

    /// Returns whether this node should store the assets of `slot`.
    pub(crate) fn is_replica(&self, slot: u16) -> bool {
        self.deps.cluster.placement(slot).contains(&self.deps.node)
    }

    async fn confirm_local_copies(&self, ids: Vec<AssetId>) -> Vec<AssetId> {
        let mut stored = Vec::new();
        for id in ids {
            if self.is_recorded_holder(id)
                && matches!(self.deps.local.open(id).await, Ok(Some(_)))
                && self.is_replica(id.slot())
            {
                stored.push(id);
            }
        }
        stored
    }

    /// Returns whether the asset's record lists this node as a holder.
    ///
    /// A node confirms that it has a copy only if the record lists it. Other nodes must not rely on
    /// an unlisted copy: if the asset's shard later moved away from this node, neither a repair nor
    /// a decommission would find that copy.
    fn is_recorded_holder(&self, id: AssetId) -> bool {
        let record =
            self.deps.shards.local_shard(id.slot()).and_then(|shard| shard.asset(id).ok()?);
        record.is_some_and(|asset| asset.holders.contains(&Holder(self.deps.node)))
    }

    /// Asks the replicas of `ids` which of these assets they store. A node that does not answer
    /// counts as storing none.
    pub(crate) async fn confirmed_copies(&self, ids: &[AssetId]) -> ConfirmedCopies {
        let mut by_node: BTreeMap<u64, Vec<AssetId>> = BTreeMap::new();
        for id in ids {
            for node in self.deps.cluster.placement(id.slot()) {
                by_node.entry(node).or_default().push(*id);
            }
        }
        let requests: Vec<_> =
            by_node.into_iter().map(|(node, ids)| self.copies_on(node, ids)).collect();
        join_all(requests).await.into_iter().flatten().collect()
    }

    async fn copies_on(&self, node: u64, ids: Vec<AssetId>) -> ConfirmedCopies {
        let stored = if node == self.deps.node {
            self.confirm_local_copies(ids).await
        } else if self.deps.peers.is_alive(node) {
            let request = ConfirmCopies { ids };
            let response = self.deps.peers.request(NodeId(node), &request, CONFIRM_TIMEOUT).await;
            response.unwrap_or_default()
        } else {
            Vec::new()
        };
        stored.into_iter().map(|id| (node, id)).collect()
    }

    /// Removes this node's copy of each asset in `ids` if this node is not one of the asset's
    /// replicas and all of its replicas store it.
    ///
    /// Pass only assets that have a record. An asset without a record may be an upload in progress,
    /// which still needs the copy.
    pub(crate) async fn remove_surplus_copies(&self, ids: &[AssetId]) {
        let confirmed = self.confirmed_copies(ids).await;
        for id in ids {
            let replicas = self.deps.cluster.placement(id.slot());
            if is_surplus(self.deps.node, *id, &replicas, &confirmed) {
                self.remove_local_copy(*id).await;
            }
        }
    }
}

/// Returns whether the copy of `id` on `node` is no longer needed.
fn is_surplus(node: u64, id: AssetId, replicas: &[u64], confirmed: &ConfirmedCopies) -> bool {
    let is_stored_elsewhere =
        |replica: &u64| *replica != node && confirmed.contains(&(*replica, id));
    !replicas.is_empty() && replicas.iter().all(is_stored_elsewhere)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use crate::UploadRequest;
    use crate::testing::assets_with_object_store;
    use crate::writer::UploadWriter;
    use shard::testing::FakeCluster;

    #[test]
    fn copy_is_surplus_only_once_all_replicas_have_confirmed_theirs() {
        let id = AssetId::new([7; 16]);
        let confirmed = [(1, id), (2, id), (3, id), (4, AssetId::new([8; 16]))].into();
        assert!(is_surplus(1, id, &[2, 3], &confirmed));
        for replicas in [&[2, 3, 4][..], &[1, 2, 3], &[]] {
            assert!(!is_surplus(1, id, replicas, &confirmed), "{replicas:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn former_replica_confirms_nothing_and_keeps_an_unconfirmed_copy() {
        let fake = FakeCluster::new();
        let request = UploadRequest {
            owner: fake.create_user("anna", 1).user,
            name: String::new(),
            media_type: "application/octet-stream".to_owned(),
            size: None,
            quota_bytes: u64::MAX,
        };
        let assets = assets_with_object_store(&fake, None);
        let body = futures::stream::iter([Ok(Bytes::from_static(b"bytes"))]);
        let id = assets.upload(request, body).await.expect("accepted").id;
        let local = assets.deps.local.clone();
        let unrecorded = AssetId::new([8; 16]);
        let mut writer = UploadWriter::create(&local, unrecorded).await.expect("there is space");
        writer.write(b"bytes").await.expect("there is space");
        writer.finish().await.expect("there is space");
        assert_eq!(assets.confirm_local_copies(vec![id, unrecorded]).await, [id]);

        let mut former = assets_with_object_store(&fake, None);
        assert!(former.confirm_local_copies(vec![id]).await.is_empty(), "its disk is empty");
        let deps = Arc::get_mut(&mut former.deps).expect("the dependencies are not shared");
        deps.local = local.clone();
        deps.cluster = shard::meta::cluster_view::ClusterView::for_test_placed_on(NodeId(2));
        assert!(former.confirm_local_copies(vec![id]).await.is_empty());
        former.remove_surplus_copies(&[id]).await;
        assert!(local.open(id).await.expect("readable").is_some());
    }
}

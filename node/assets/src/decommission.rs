//! Decides whether a node that is leaving the cluster still holds under-replicated assets.
//!
//! The node can be removed only after other nodes have copied those assets, because no node fetches
//! data from a node that has been removed.

use chat::{AssetId, Holder, SLOTS};
use raft::NodeId;
use serde::{Deserialize, Serialize};
use shard::read::query::{LocalShard, Query, QueryError};
use tokio::task::yield_now;

use super::AssetService;
use super::copies::ConfirmedCopies;
use super::local::{ChunkError, READ_CHUNK_TIMEOUT, ReadChunk};
use super::sweep::SLOTS_PER_STEP;

/// Once a page of [`ListLocalAssets`] has this many assets, it ends after the current slot. The
/// caller's timeout must allow for checking a whole page.
const ASSETS_PER_PAGE: usize = 64;

/// Lists the assets whose records name `node` as a holder. One query starts at `first_slot` and
/// covers only a few non-empty slots.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListLocalAssets {
    node: u64,
    first_slot: u16,
}

/// The answer to [`ListLocalAssets`].
#[derive(Serialize, Deserialize)]
pub(crate) struct LocalAssetPage {
    ids: Vec<AssetId>,
    /// The first slot that was not read.
    end: u16,
}

impl Query for ListLocalAssets {
    const NAME: &'static str = "list_local_assets";
    const IS_BACKGROUND: bool = true;
    type Output = LocalAssetPage;

    fn slot(&self) -> u16 {
        self.first_slot
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let mut ids = Vec::new();
        let mut next = self.first_slot;
        let mut slots_read = 0;
        // Empty slots do not count towards the limit, so a small shard needs only one query.
        while next < shard.slots().end && slots_read < SLOTS_PER_STEP {
            let end = next.saturating_add(SLOTS_PER_STEP).min(shard.slots().end);
            for slot in shard.occupied_slots(next..end) {
                if ids.len() >= ASSETS_PER_PAGE {
                    return Ok(LocalAssetPage { ids, end: slot });
                }
                let mut assets = shard.assets_in_slot(slot)?;
                assets.retain(|(_, asset)| asset.holders.contains(&Holder(self.node)));
                ids.extend(assets.into_iter().map(|(id, _)| id));
                slots_read += 1;
            }
            next = end;
        }
        Ok(LocalAssetPage { ids, end: next })
    }
}

impl AssetService {
    /// Returns whether `node` holds an asset that too few other replicas have. Also returns `true`
    /// if a shard that must be checked does not answer.
    ///
    /// The check starts at `next_slot`, and advances it past the slots that pass. A later call need
    /// not check those slots again, because their assets cannot lose the copies that were counted.
    /// The other nodes keep their copies until all replicas have one, and they leave the cluster
    /// only after passing this check themselves.
    pub async fn depends_on_node(&self, node: u64, next_slot: &mut u16) -> bool {
        while *next_slot < SLOTS {
            yield_now().await;
            let query = ListLocalAssets { node, first_slot: *next_slot };
            let Ok(LocalAssetPage { ids, end }) = self.deps.shards.query(query).await else {
                return true;
            };
            let confirmed = self.confirmed_copies(&ids).await;
            for id in ids {
                let replicas = self.deps.cluster.placement(id.slot());
                if is_under_replicated_without(node, id, &replicas, &confirmed)
                    && self.node_may_hold(node, id).await
                {
                    return true;
                }
            }
            *next_slot = end;
        }
        false
    }

    /// Asks `node` whether it has a copy of the asset. Returns `false` only if the node reports
    /// that it has none.
    ///
    /// Without a copy, `node` has nothing that others could fetch, so its removal must not wait for
    /// this asset. A recorded holder can lack its copy, for example after restoring a backup that
    /// lacked the data.
    async fn node_may_hold(&self, node: u64, id: AssetId) -> bool {
        let request = ReadChunk { id, offset: 0, length: 0 };
        let response = self.deps.peers.request(NodeId(node), &request, READ_CHUNK_TIMEOUT).await;
        !matches!(response, Ok(Err(ChunkError::NotFound)))
    }
}

/// Returns whether asset `id` would be under-replicated without `node`. That is the case if, of the
/// other nodes in `replicas`, at most half have confirmed that they store the asset.
fn is_under_replicated_without(
    node: u64,
    id: AssetId,
    replicas: &[u64],
    confirmed: &ConfirmedCopies,
) -> bool {
    let others: Vec<u64> = replicas.iter().copied().filter(|replica| *replica != node).collect();
    let other_holders = others.iter().filter(|other| confirmed.contains(&(**other, id))).count();
    other_holders * 2 <= others.len()
}

#[cfg(test)]
mod tests {
    use shard::testing::FakeCluster;

    use super::*;

    #[test]
    fn the_number_of_queries_follows_the_occupied_slots() {
        let fake = FakeCluster::new();
        let shard = fake.new_local_shard(1, 0..SLOTS);
        let count_queries = || {
            let mut first_slot = 0;
            let mut queries = 0;
            while first_slot < SLOTS {
                let query = ListLocalAssets { node: 1, first_slot };
                let Ok(page) = query.run(&shard) else { panic!("unreadable") };
                first_slot = page.end;
                queries += 1;
            }
            queries
        };
        assert_eq!(count_queries(), 1);
        for number in 0..3 * SLOTS_PER_STEP {
            fake.create_user(&format!("user-{number}"), 1);
        }
        assert!((3..=4).contains(&count_queries()), "{}", count_queries());
    }
}

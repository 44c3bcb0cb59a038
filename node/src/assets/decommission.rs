//! Decides whether a leaving node still holds under-replicated assets. It can be removed only after
//! other nodes have copied them, because nothing is fetched from a removed node.

use chat::{Asset, AssetId, Holder, SLOTS};
use tokio::task::yield_now;
use transport::peer::PeerError;

use super::AssetService;
use super::local::NOT_FOUND;
use super::sweep::SLOTS_PER_STEP;

impl AssetService {
    /// Returns whether `node` holds an asset that too few other replicas have.
    ///
    /// `next_slot` is a cursor that the call advances. Earlier slots are not checked again: other
    /// nodes keep their copies, and leave only after passing this check themselves.
    pub(crate) async fn depends_on_node(&self, node: u64, next_slot: &mut u16) -> bool {
        while *next_slot < SLOTS {
            yield_now().await;
            let end = (*next_slot + SLOTS_PER_STEP).min(SLOTS);
            for slot in self.deps.replica.occupied_slots(*next_slot..end) {
                *next_slot = slot;
                let replicas = (self.deps.placement)(slot);
                // The shard's state machine uses the same tables and stops the process on its next
                // write.
                let Ok(assets) = self.deps.replica.assets_in_slot(slot) else { return true };
                for (id, asset) in &assets {
                    if is_under_replicated_without(node, asset, &replicas)
                        && self.node_may_hold(node, *id).await
                    {
                        return true;
                    }
                }
            }
            *next_slot = end;
        }
        false
    }

    /// Returns `false` only if `node` reports that it has no copy. Such data cannot be copied, so
    /// removal must not wait for it. This happens, for example, after restoring a backup that
    /// lacked the data.
    async fn node_may_hold(&self, node: u64, id: AssetId) -> bool {
        let response = self.deps.peers.read_asset_chunk(node, id, 0, 0).await;
        !matches!(response, Err(PeerError::Refused(code)) if code == NOT_FOUND)
    }
}

/// Returns whether `node` holds the asset and no majority of the other `replicas` does.
fn is_under_replicated_without(node: u64, asset: &Asset, replicas: &[u64]) -> bool {
    let is_holder = |node: u64| asset.holders.contains(&Holder(node));
    let others: Vec<u64> = replicas.iter().copied().filter(|replica| *replica != node).collect();
    let other_holders = others.iter().filter(|other| is_holder(**other)).count();
    is_holder(node) && other_holders * 2 <= others.len()
}

//! A node that leaves has files. It is let go when the others have them: nobody takes anything from one that is forgotten.

use chat::{Asset, AssetId, Holder, SLOTS};
use tokio::task::yield_now;
use transport::peer::PeerError;

use super::Assets;
use super::local::NOT_HERE;
use super::sweep::SLOTS_AT_ONCE;

impl Assets {
    /// Whether too few others have what `node` has. Slots before `from` need it no more, and are not looked at again: what others
    /// have they keep, or leave only when that is elsewhere too.
    pub(crate) async fn needs(&self, node: u64, from: &mut u16) -> bool {
        while *from < SLOTS {
            yield_now().await;
            let end = (*from + SLOTS_AT_ONCE).min(SLOTS);
            for slot in self.ports.replica.in_use(*from..end) {
                *from = slot;
                let keepers = (self.ports.placement)(slot);
                // The same tables serve the shard's machine, which stops the process at its next write.
                let Ok(assets) = self.ports.replica.assets_of(slot) else { return true };
                for (id, asset) in &assets {
                    if hangs_by(node, asset, &keepers) && self.may_have(node, *id).await {
                        return true;
                    }
                }
            }
            *from = end;
        }
        false
    }

    /// Whether a node still has an asset, as far as can be told. What it has lost nobody can copy, so nobody waits for it: a backup
    /// may have been restored that did not have these bytes.
    async fn may_have(&self, node: u64, id: AssetId) -> bool {
        let asked = self.ports.peers.asset_piece(node, id, 0, 0).await;
        !matches!(asked, Err(PeerError::Refused(code)) if code == NOT_HERE)
    }
}

/// Whether a node has an asset that most others who are to keep it have not.
fn hangs_by(node: u64, asset: &Asset, keepers: &[u64]) -> bool {
    let has = |node: u64| asset.holders.contains(&Holder(node));
    let others: Vec<u64> = keepers.iter().copied().filter(|keeper| *keeper != node).collect();
    let having = others.iter().filter(|other| has(**other)).count();
    has(node) && having * 2 <= others.len()
}

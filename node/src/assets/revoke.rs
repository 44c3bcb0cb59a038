//! Revokes the grants of assets that no message references any more. The sweep then deletes assets
//! that have no grants.
//!
//! Access does not depend on this: it ends with the last referencing message, see `access`. About
//! once per `assets.unsent_seconds`, the leader of an asset's shard checks the attachment index of
//! each conversation the asset was granted to. A crash needs no recovery, because the next round
//! finds what this one missed.
//!
//! Invariant: no message that relies on a revoked grant can be accepted. The conversation's fence
//! is first raised above the grant. Messages accepted before that are found by a second lookup, and
//! later ones rely on a newer grant, which is not revoked.

use std::collections::BTreeMap;
use std::time::Duration;

use chat::{AssetCommand, AssetId, ConversationId, Fence, Seq};
use cluster_config::FeatureLevel;
use proto::Problem;
use tokio::time::sleep;

use super::AssetService;
use super::sweep::SLOTS_PER_STEP;
use crate::shard::problems;
use crate::shard::proposals::{propose, require_accepted};

/// Grants collected before they are checked. Each takes about 100 bytes of memory.
const GRANTS_PER_BATCH: usize = 1 << 18;
/// Index lookups between two pauses.
const LOOKUPS_PER_BATCH: usize = 128;
/// Pause between batches of lookups. Limits a round to about 10,000 lookups per second.
const LOOKUP_PAUSE: Duration = Duration::from_millis(10);

/// The assets granted to each conversation, with the fence of each grant.
type GrantsByConversation = BTreeMap<ConversationId, BTreeMap<AssetId, Fence>>;

impl AssetService {
    /// Runs revocation rounds forever.
    pub(crate) async fn run_revocation(self) {
        loop {
            // A round takes about as long as a sweep round, so it also completes on a node that
            // restarts daily.
            let delay = match (self.deps.level)() >= FeatureLevel::FENCES {
                true => {
                    self.revoke_all().await;
                    self.unsent_ttl()
                }
                false => Duration::from_secs(self.deps.settings.sweep_seconds),
            };
            sleep(delay).await;
        }
    }

    /// Checks the grants of all assets in the shards that this node leads.
    async fn revoke_all(&self) {
        let (mut grants, mut count) = (GrantsByConversation::new(), 0);
        for first in (0..chat::SLOTS).step_by(usize::from(SLOTS_PER_STEP)) {
            sleep(self.sweep_step_interval()).await;
            let end = first + SLOTS_PER_STEP;
            for slot in self.deps.replica.occupied_slots(first..end) {
                count += self.collect_grants(slot, &mut grants);
            }
            if count < GRANTS_PER_BATCH && end < chat::SLOTS {
                continue;
            }
            count = 0;
            for (id, assets) in std::mem::take(&mut grants) {
                if let Err(problem) = self.revoke_unreferenced(id, assets).await {
                    let code = problem.code;
                    tracing::info!(%id, %code, "cannot revoke a conversation's unused asset grants, retrying in the \
                         next round");
                }
            }
        }
    }

    /// Adds the grants of one slot to `grants` and returns their number. Skips recent assets, whose
    /// message may still be in flight.
    fn collect_grants(&self, slot: u16, grants: &mut GrantsByConversation) -> usize {
        if !(self.deps.is_leader)(slot) {
            return 0;
        }
        let assets = match self.deps.replica.assets_in_slot(slot) {
            Ok(assets) => assets,
            // The shard's state machine uses the same tables and stops the process on its next
            // write.
            Err(error) => {
                tracing::error!(%error, slot, "cannot list the assets of a slot");
                return 0;
            }
        };
        let mut count = 0;
        for (id, asset) in assets.into_iter().filter(|(_, asset)| self.is_expired(asset.created_at))
        {
            count += asset.grants.len();
            for (conversation, fence) in asset.grants {
                grants.entry(conversation).or_default().insert(id, fence);
            }
        }
        count
    }

    /// Revokes those of a conversation's grants whose assets none of its messages references.
    async fn revoke_unreferenced(
        &self,
        id: ConversationId,
        mut grants: BTreeMap<AssetId, Fence>,
    ) -> Result<(), Problem> {
        // Most assets are still referenced, and a local read is enough to skip them.
        self.retain_unreferenced(id, &mut grants).await?;
        let Some(newest) = grants.values().max().copied() else { return Ok(()) };
        let fence = newest.next();
        if self.local_fence(id)? < fence {
            let raise = proto::encode_raise_fence(id, fence);
            require_accepted(&propose(&self.deps.router, id.slot(), raise).await?.outcome)?;
        }
        self.linearize(id.slot()).await?;
        self.retain_unreferenced(id, &mut grants).await?;
        for asset in grants.into_keys() {
            let revoke = AssetCommand::Revoke { conversation: id, below: fence };
            let revoke = proto::encode_asset_command(asset, &revoke);
            // Refused only if the asset is already deleted.
            propose(&self.deps.router, asset.slot(), revoke).await?;
            tracing::info!(%asset, conversation = %id, "revoked an asset grant: no message in the conversation references the asset");
        }
        Ok(())
    }

    /// Removes from `grants` every asset that the conversation references in the local state.
    async fn retain_unreferenced(
        &self,
        id: ConversationId,
        grants: &mut BTreeMap<AssetId, Fence>,
    ) -> Result<(), Problem> {
        let assets: Vec<AssetId> = grants.keys().copied().collect();
        for assets in assets.chunks(LOOKUPS_PER_BATCH) {
            for asset in assets {
                let is_referenced = self.deps.replica.references_asset(id, *asset, Seq(1));
                if is_referenced.map_err(|error| problems::from_store(&error))? {
                    grants.remove(asset);
                }
            }
            sleep(LOOKUP_PAUSE).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;

//! Revokes the grants of assets that no message references any more. The sweep then deletes assets
//! that have no grants.
//!
//! A grant records that an asset was shared with a conversation. Access control does not depend on
//! revocation: access ends when the last message that references the asset is gone (see `access`).
//! About once per `assets.unsent_seconds`, the leader of an asset's shard checks the attachment
//! index of each conversation the asset was granted to. A crash needs no recovery, because the next
//! round finds what this one missed.
//!
//! Invariant: no message that relies on a revoked grant can be accepted. To ensure this, each
//! conversation has a counter, its *grant epoch*. Grants and messages carry the epoch at which they
//! were made, and the conversation refuses a message with an older epoch than its own. A grant that
//! seems unused is revoked in three steps:
//!
//! 1. The conversation's grant epoch is raised above the grant's epoch.
//! 2. The attachment index is checked a second time. This finds any message that was accepted
//!    before the epoch was raised.
//! 3. If there is no such message, the grant is revoked. A later message relies on a newer grant,
//!    which is not revoked.

use std::collections::BTreeMap;
use std::time::Duration;

use chat::{AssetCommand, AssetId, ConversationId, GrantEpoch, Seq};
use proto::Problem;
use serde::{Deserialize, Serialize};
use shard::read::history::batch::{KeyRead, read_each};
use shard::read::query::Recency;
use shard::routing::proposals::{propose, require_accepted};
use shard::state::ShardReader;
use store::StoreError;
use tokio::time::sleep;

use super::AssetService;
use super::sweep::SLOTS_PER_STEP;

/// How many grants are collected before they are checked as a batch. Each takes about 100 bytes of
/// memory.
const GRANTS_PER_BATCH: usize = 1 << 18;
/// Index lookups between two pauses.
const LOOKUPS_PER_BATCH: usize = 128;
/// Pause between batches of lookups. Limits a round to about 10,000 lookups per second.
const LOOKUP_PAUSE: Duration = Duration::from_millis(10);

/// The assets granted to each conversation, with the grant epoch of each grant.
type GrantsByConversation = BTreeMap<ConversationId, BTreeMap<AssetId, GrantEpoch>>;

/// A grant of an asset to a conversation. Whether a message still needs it is checked in the
/// conversation's shard.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Grant {
    conversation: ConversationId,
    asset: AssetId,
}

/// For each queried grant, checks whether any message in the grant's conversation references the
/// grant's asset.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct IsReferenced {}

impl KeyRead for IsReferenced {
    const NAME: &'static str = "is_asset_referenced";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 64;
    const KEYS_PER_QUERY: usize = 256;
    type Key = Grant;
    type Value = bool;

    fn slot(&self, grant: &Grant) -> u16 {
        grant.conversation.slot()
    }

    fn read(&self, replica: &ShardReader, grant: &Grant) -> Result<bool, StoreError> {
        replica.references_asset(grant.conversation, grant.asset, Seq(1))
    }
}

impl AssetService {
    /// Runs revocation rounds forever.
    pub async fn run_revocation(self) {
        loop {
            // Run the first round at once, and sleep only afterwards, so that even a node that
            // restarts daily completes a round. A round takes about as long as a round of the asset
            // sweep.
            self.revoke_all().await;
            sleep(self.unsent_ttl()).await;
        }
    }

    /// Checks the grants of all assets in the shards that this node leads.
    async fn revoke_all(&self) {
        let mut grants = GrantsByConversation::new();
        let mut count = 0;
        for first in (0..chat::SLOTS).step_by(usize::from(SLOTS_PER_STEP)) {
            sleep(self.sweep_step_interval()).await;
            let end = first + SLOTS_PER_STEP;
            for slot in self.occupied_slots(first..end) {
                count += self.collect_grants(slot, &mut grants);
            }
            if count < GRANTS_PER_BATCH && end < chat::SLOTS {
                continue;
            }
            count = 0;
            // Try a cheap read first. Most assets are still referenced, and any replica can confirm
            // that.
            for (id, assets) in
                self.unreferenced(Recency::Monotonic, std::mem::take(&mut grants)).await
            {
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
        if !self.deps.cluster.is_leader(slot) {
            return 0;
        }
        let assets = self.read_local_slot(slot, |shard| shard.assets_in_slot(slot));
        let mut count = 0;
        for (id, asset) in assets.into_iter().filter(|(_, asset)| self.is_expired(asset.created_at))
        {
            count += asset.grants.len();
            for (conversation, grant_epoch) in asset.grants {
                grants.entry(conversation).or_default().insert(id, grant_epoch);
            }
        }
        count
    }

    /// Revokes the unused grants among `grants`. A grant is unused if no message in conversation
    /// `id` references its asset.
    async fn revoke_unreferenced(
        &self,
        id: ConversationId,
        grants: BTreeMap<AssetId, GrantEpoch>,
    ) -> Result<(), Problem> {
        let Some(newest) = grants.values().max().copied() else { return Ok(()) };
        let grant_epoch = newest.next();
        if self.deps.shards.grant_epoch(id).await? < grant_epoch {
            let raise = proto::encode_raise_grant_epoch(id, grant_epoch);
            require_accepted(&propose(self.deps.shards.router(), id.slot(), raise).await?.outcome)?;
        }
        let mut unreferenced =
            self.unreferenced(Recency::Linearizable, [(id, grants)].into()).await;
        for asset in unreferenced.remove(&id).unwrap_or_default().into_keys() {
            let revoke = AssetCommand::Revoke { conversation: id, below: grant_epoch };
            let revoke = proto::encode_asset_command(asset, &revoke);
            // The outcome is ignored, because the command is refused only if the asset is already
            // deleted.
            propose(self.deps.shards.router(), asset.slot(), revoke).await?;
            tracing::info!(%asset, conversation = %id, "revoked an asset grant: no message in the conversation references the asset");
        }
        Ok(())
    }

    /// Returns the grants in `grants` for which the conversation's shard confirms that no message
    /// references the asset.
    async fn unreferenced(
        &self,
        recency: Recency,
        grants: GrantsByConversation,
    ) -> GrantsByConversation {
        let mut keys: Vec<Grant> = Vec::new();
        for (&conversation, assets) in &grants {
            keys.extend(assets.keys().map(|&asset| Grant { conversation, asset }));
        }
        let mut unreferenced = GrantsByConversation::new();
        let mut unanswered = 0_usize;
        for batch in keys.chunks(LOOKUPS_PER_BATCH) {
            let answers = read_each(&self.deps.shards, recency, &IsReferenced {}, batch).await;
            for (&Grant { conversation, asset }, answer) in batch.iter().zip(answers) {
                unanswered += usize::from(answer.is_err());
                if matches!(answer, Ok(false)) {
                    let grant_epoch = grants[&conversation][&asset];
                    unreferenced.entry(conversation).or_default().insert(asset, grant_epoch);
                }
            }
            sleep(LOOKUP_PAUSE).await;
        }
        if unanswered > 0 {
            tracing::info!(
                grants = unanswered,
                "cannot check whether asset grants are in use; retrying in the next round"
            );
        }
        unreferenced
    }
}

#[cfg(test)]
mod tests;

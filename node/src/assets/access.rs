//! Access control for assets. Read access is checked on every request, and is passed on by granting
//! the asset to a conversation.

use std::collections::BTreeSet;

use chat::{Asset, AssetCommand, AssetId, Attachment, ConversationId, Fence, Refusal, UserId};
use futures::stream::{StreamExt as _, TryStreamExt as _};
use proto::{Problem, ProblemCode};

use super::AssetService;
use crate::shard::history::{Consistency, visible_from};
use crate::shard::problems;
use crate::shard::proposals::{propose, require_accepted};

/// Maximum concurrent read barriers for one access check.
const LINEARIZE_CONCURRENCY_MAX: usize = 64;

/// The assets that were granted to a conversation for one message.
#[derive(Debug, Default)]
pub(crate) struct GrantedAssets {
    /// The conversation's fence; every grant is at or above it. The message carries this fence and
    /// is refused once one of the grants may have been revoked.
    pub(crate) fence: Fence,
    attachments: Vec<Attachment>,
}

impl GrantedAssets {
    /// Sets the fence of `message` and, unless it is encrypted, describes its assets in the order
    /// of their URIs.
    pub(crate) fn apply_to(&self, message: &mut chat::SendMessage) {
        message.fence = self.fence;
        if message.body.encrypted.is_none() {
            let describe = |id| self.attachments.iter().find(|file| file.asset == id).cloned();
            message.body.attachments = message.body.assets().filter_map(describe).collect();
        }
    }
}

impl AssetService {
    /// Returns the asset's record if `user` may currently read it.
    ///
    /// # Errors
    /// `not_found`, `asset_not_accessible`, or a routing or storage error if access cannot be
    /// checked now.
    pub(crate) async fn authorize_read(
        &self,
        user: &UserId,
        id: AssetId,
        consistency: Consistency,
    ) -> Result<Asset, Problem> {
        let linearizable = !matches!(consistency, Consistency::Local);
        if linearizable {
            self.linearize(id.slot()).await?;
        }
        let asset = self.local_record(id)?;
        let asset = asset.ok_or_else(|| Problem::new(ProblemCode::NotFound, "asset not found"))?;
        if asset.owner == *user || self.is_visible_to(user, (id, &asset), linearizable).await? {
            return Ok(asset);
        }
        Err(Problem::from_code(ProblemCode::AssetNotAccessible))
    }

    /// Returns whether `user` can see a message that references the asset in any conversation it
    /// was granted to.
    async fn is_visible_to(
        &self,
        user: &UserId,
        (asset_id, asset): (AssetId, &Asset),
        linearizable: bool,
    ) -> Result<bool, Problem> {
        for id in asset.grants.keys() {
            if self.is_visible_in(user, *id, asset_id)? {
                if linearizable {
                    // An acknowledged removal or deletion may not be applied on this node yet.
                    self.linearize(id.slot()).await?;
                }
                if self.is_visible_in(user, *id, asset_id)? {
                    return Ok(true);
                }
            }
        }
        if !linearizable {
            return Ok(false);
        }
        // This node may not have applied the membership or the message yet.
        let slots: BTreeSet<u16> = asset.grants.keys().map(ConversationId::slot).collect();
        let linearizable = slots.into_iter().map(|slot| self.linearize(slot));
        futures::stream::iter(linearizable)
            .buffer_unordered(LINEARIZE_CONCURRENCY_MAX)
            .try_collect::<()>()
            .await?;
        for id in asset.grants.keys() {
            if self.is_visible_in(user, *id, asset_id)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Grants `assets` to a conversation on behalf of `user`, who must be allowed to read each of
    /// them.
    ///
    /// # Errors
    /// `asset_not_accessible`, `too_many_grants`, or a routing or storage error.
    pub(crate) async fn grant_to_conversation(
        &self,
        user: &UserId,
        assets: &BTreeSet<AssetId>,
        to: ConversationId,
    ) -> Result<GrantedAssets, Problem> {
        // A local read is enough: if the fence has been raised since, the conversation refuses the
        // message.
        let fence = self.local_fence(to)?;
        let mut attachments = Vec::new();
        for id in assets {
            // A grant outlives its messages, so only the owner may skip the access check.
            let asset = match self.local_record(*id)? {
                Some(asset) if asset.owner == *user && is_granted(&asset, to, fence) => asset,
                _ => self
                    .authorize_read(user, *id, Consistency::Linearizable)
                    .await
                    .map_err(mask_not_found)?,
            };
            if !is_granted(&asset, to, fence) {
                self.propose_grant(user, *id, (to, fence)).await?;
            }
            let Asset { name, media_type, size, .. } = asset;
            attachments.push(Attachment { asset: *id, name, media_type, size });
        }
        Ok(GrantedAssets { fence, attachments })
    }

    async fn propose_grant(
        &self,
        user: &UserId,
        id: AssetId,
        (to, fence): (ConversationId, Fence),
    ) -> Result<(), Problem> {
        let command = AssetCommand::Grant { conversation: to, by: user.clone(), fence };
        let command = proto::encode_asset_command(id, &command);
        let proposed = propose(&self.deps.router, id.slot(), command).await?;
        if proposed.outcome == chat::Outcome::Refused(Refusal::NoSuchAsset) {
            return Err(Problem::from_code(ProblemCode::AssetNotAccessible));
        }
        require_accepted(&proposed.outcome)
    }

    pub(super) fn local_record(&self, id: AssetId) -> Result<Option<Asset>, Problem> {
        self.deps.replica.asset(id).map_err(|error| problems::from_store(&error))
    }

    pub(super) fn local_fence(&self, id: ConversationId) -> Result<Fence, Problem> {
        self.deps.replica.fence(id).map_err(|error| problems::from_store(&error))
    }

    /// Returns whether a message that `user` may read in conversation `id` references `asset`.
    fn is_visible_in(
        &self,
        user: &UserId,
        id: ConversationId,
        asset: AssetId,
    ) -> Result<bool, Problem> {
        let (replica, to_problem) = (&self.deps.replica, |error| problems::from_store(&error));
        let Some(member) = replica.member(id, user).map_err(to_problem)? else { return Ok(false) };
        let Some(head) = replica.head(id).map_err(to_problem)? else { return Ok(false) };
        replica.references_asset(id, asset, visible_from(&head, &member)).map_err(to_problem)
    }

    /// Waits until the local replica of `slot` has applied every write acknowledged before the
    /// call.
    pub(super) async fn linearize(&self, slot: u16) -> Result<(), Problem> {
        self.deps.router.linearize(slot).await.map_err(|error| problems::from_route(&error))
    }
}

/// Returns whether the asset has a grant to conversation `to` at or above `fence`.
fn is_granted(asset: &Asset, to: ConversationId, fence: Fence) -> bool {
    asset.grants.get(&to).is_some_and(|granted| *granted >= fence)
}

/// Gives a sender the same error for a missing asset as for one they may not read.
fn mask_not_found(problem: Problem) -> Problem {
    match problem.code {
        ProblemCode::NotFound => Problem::from_code(ProblemCode::AssetNotAccessible),
        _ => problem,
    }
}

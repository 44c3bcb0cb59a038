//! Access control for assets. Read access is checked on every request. A user shares an asset with
//! others by granting it to a conversation, which happens when they attach it to a message.

use std::collections::BTreeSet;

use chat::{Asset, AssetCommand, AssetId, Attachment, ConversationId, GrantEpoch, Refusal, UserId};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::history::Consistency;
use shard::read::history::batch::{KeyRead, read_each};
use shard::read::query::Recency;
use shard::routing::proposals::{propose, require_accepted};
use shard::state::ShardReader;
use store::StoreError;

use super::AssetService;

/// For each queried conversation, checks whether `user` may read a message in it that references
/// `asset`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct IsVisible {
    user: UserId,
    asset: AssetId,
}

impl KeyRead for IsVisible {
    const NAME: &'static str = "is_asset_visible";
    const KEYS_PER_YIELD: usize = 64;
    const KEYS_PER_QUERY: usize = 256;
    type Key = ConversationId;
    type Value = bool;

    fn slot(&self, id: &ConversationId) -> u16 {
        id.slot()
    }

    fn read(&self, replica: &ShardReader, id: &ConversationId) -> Result<bool, StoreError> {
        let Some(member) = replica.member(*id, &self.user)? else { return Ok(false) };
        let Some(head) = replica.head(*id)? else { return Ok(false) };
        replica.references_asset(*id, self.asset, head.visible_from(&member))
    }
}

/// The assets that were granted to a conversation for one message.
#[derive(Debug, Default)]
pub struct GrantedAssets {
    /// The conversation's grant epoch, a counter that is raised before a grant is revoked. All
    /// grants for this message were made at this epoch or a later one.
    ///
    /// The message carries this epoch. If the conversation's epoch has been raised since, one of
    /// the grants may have been revoked, so the conversation refuses the message.
    pub(crate) grant_epoch: GrantEpoch,
    attachments: Vec<Attachment>,
}

impl GrantedAssets {
    /// Sets the grant epoch of `message`. Unless the message is encrypted, also adds the
    /// descriptions of its assets, in the order of their URIs.
    pub fn apply_to(&self, message: &mut chat::SendMessage) {
        message.grant_epoch = self.grant_epoch;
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
    pub async fn authorize_read(
        &self,
        user: &UserId,
        id: AssetId,
        consistency: Consistency,
    ) -> Result<Asset, Problem> {
        let linearizable = !matches!(consistency, Consistency::Local);
        let asset = if linearizable {
            self.current_record(id).await?
        } else {
            self.deps.shards.asset(id).await?
        };
        let asset = asset.filter(|asset| !asset.withdrawn);
        let asset = asset.ok_or_else(|| Problem::new(ProblemCode::NotFound, "asset not found"))?;
        if asset.owner == *user || self.is_visible_to(user, id, &asset, linearizable).await? {
            return Ok(asset);
        }
        Err(Problem::from_code(ProblemCode::AssetNotAccessible))
    }

    /// Returns whether `user` can see a message that references the asset in any conversation it
    /// was granted to.
    async fn is_visible_to(
        &self,
        user: &UserId,
        asset_id: AssetId,
        asset: &Asset,
        linearizable: bool,
    ) -> Result<bool, Problem> {
        let query = IsVisible { user: user.clone(), asset: asset_id };
        let granted: Vec<ConversationId> = asset.grants.keys().copied().collect();
        let likely = self.find_visible(Recency::Monotonic, &query, &granted).await;
        if !linearizable {
            return Ok(likely?.is_some());
        }
        // The first read found a conversation that gives access. Confirm that with a linearizable
        // read, because the replica may not have applied an acknowledged removal or deletion yet.
        if let Ok(Some(id)) = likely
            && let Ok(Some(_)) = self.find_visible(Recency::Linearizable, &query, &[id]).await
        {
            return Ok(true);
        }
        // The first read may also have missed a new membership or message that gives access,
        // because its replica may lag. So check all conversations linearizably before refusing.
        Ok(self.find_visible(Recency::Linearizable, &query, &granted).await?.is_some())
    }

    /// Returns one of `conversations` for which `query` is true. If a shard does not answer, this
    /// returns an error only if none of the other conversations qualifies.
    async fn find_visible(
        &self,
        recency: Recency,
        query: &IsVisible,
        conversations: &[ConversationId],
    ) -> Result<Option<ConversationId>, Problem> {
        let mut result = Ok(None);
        let answers = read_each(&self.deps.shards, recency, query, conversations).await;
        for (id, answer) in conversations.iter().zip(answers) {
            match answer {
                Ok(true) => return Ok(Some(*id)),
                Ok(false) => {}
                Err(problem) => result = Err(problem),
            }
        }
        result
    }

    /// Returns the name, type and size of each of `assets`. `user` must be allowed to read them
    /// all. Writes nothing.
    ///
    /// # Errors
    /// `asset_not_accessible`, or a routing or storage error.
    pub async fn describe_attachments(
        &self,
        user: &UserId,
        assets: &BTreeSet<AssetId>,
    ) -> Result<Vec<Attachment>, Problem> {
        let mut attachments = Vec::new();
        for id in assets {
            let asset = self.authorize_read(user, *id, Consistency::Linearizable).await;
            let Asset { name, media_type, size, .. } = asset.map_err(mask_not_found)?;
            attachments.push(Attachment { asset: *id, name, media_type, size });
        }
        Ok(attachments)
    }

    /// Grants `assets` to a conversation on behalf of `user`, who must be allowed to read each of
    /// them.
    ///
    /// # Errors
    /// `asset_not_accessible`, `too_many_grants`, or a routing or storage error.
    pub async fn grant_to_conversation(
        &self,
        user: &UserId,
        assets: &BTreeSet<AssetId>,
        to: ConversationId,
    ) -> Result<GrantedAssets, Problem> {
        // A stale replica may answer this read of the grant epoch. That is safe because the message
        // carries the epoch, and the conversation refuses the message if the epoch has been raised
        // since.
        let grant_epoch = self.deps.shards.grant_epoch(to).await?;
        let mut attachments = Vec::new();
        for id in assets {
            // An asset can remain granted to a conversation after the messages that referred to it
            // are gone. An existing grant therefore does not prove that `user` may read the asset.
            // Skip the access check only if the asset is already granted and `user` owns it.
            let asset = match self.deps.shards.asset(*id).await? {
                Some(asset) if asset.owner == *user && is_granted(&asset, to, grant_epoch) => asset,
                _ => self
                    .authorize_read(user, *id, Consistency::Linearizable)
                    .await
                    .map_err(mask_not_found)?,
            };
            if !is_granted(&asset, to, grant_epoch) {
                self.propose_grant(user, *id, to, grant_epoch).await?;
            }
            let Asset { name, media_type, size, .. } = asset;
            attachments.push(Attachment { asset: *id, name, media_type, size });
        }
        Ok(GrantedAssets { grant_epoch, attachments })
    }

    async fn propose_grant(
        &self,
        user: &UserId,
        id: AssetId,
        to: ConversationId,
        grant_epoch: GrantEpoch,
    ) -> Result<(), Problem> {
        let command = AssetCommand::Grant { conversation: to, by: user.clone(), grant_epoch };
        let command = proto::encode_asset_command(id, &command);
        let proposed = propose(self.deps.shards.router(), id.slot(), command).await?;
        if proposed.outcome == chat::Outcome::Refused(Refusal::NoSuchAsset) {
            return Err(Problem::from_code(ProblemCode::AssetNotAccessible));
        }
        require_accepted(&proposed.outcome)
    }
}

/// Returns whether the asset has a grant to conversation `to` at or above `grant_epoch`.
fn is_granted(asset: &Asset, to: ConversationId, grant_epoch: GrantEpoch) -> bool {
    !asset.withdrawn && asset.grants.get(&to).is_some_and(|granted| *granted >= grant_epoch)
}

/// Turns `not_found` into the error for an asset that the sender may not read, so that the sender
/// cannot tell the two cases apart.
fn mask_not_found(problem: Problem) -> Problem {
    match problem.code {
        ProblemCode::NotFound => Problem::from_code(ProblemCode::AssetNotAccessible),
        _ => problem,
    }
}

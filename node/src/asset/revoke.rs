//! Takes the grants back of assets that no message names any more. What is granted to nobody is deleted by the sweep.
//!
//! Nobody counts which messages name what: whoever leads an asset reads the conversations that it was sent to, about
//! once in the time for which an asset may be unsent. So there is nothing that a crash could leave wrong, and what
//! was missed in one round is found in the next.
//!
//! The law: no message can come any more that relies on a grant which is revoked. The conversation is fenced above
//! the grant first; what it took before is read, and what comes behind relies on a newer grant, which stays.

use std::collections::BTreeMap;
use std::time::Duration;

use chat::{AssetCommand, AssetId, ConversationId, Fence, Seq};
use cluster_config::FeatureLevel;
use proto::{Problem, ProblemCode};
use tokio::time::sleep;

use super::Assets;
use super::mention::named_in;
use super::sweep::SLOTS_AT_ONCE;
use crate::gateway::problems;
use crate::gateway::propose::{accepted, propose};
use crate::history::{Direction, Span};

/// Grants that are looked at together, at about a hundred bytes each. Each conversation is read once for all of them.
const GRANTS_AT_ONCE: usize = 1 << 18;
/// Messages that are read at a time. At their largest they are 16 MiB, and a few hundred times less as a rule.
const MESSAGES_AT_ONCE: usize = 128;
/// Between two reads, so that nobody waits for them: ten thousand messages in a second.
const PACE: Duration = Duration::from_millis(10);

/// The assets that were sent to each conversation, with the fence that each grant is behind.
type Granted = BTreeMap<ConversationId, BTreeMap<AssetId, Fence>>;

impl Assets {
    /// Goes on for ever.
    pub(crate) async fn revoke(self) {
        loop {
            // Listing takes a round of the sweep and no more, so a node that is restarted every day gets to it as well.
            let pause = match (self.ports.level)() >= FeatureLevel::FENCES {
                true => {
                    self.revoke_all().await;
                    self.unsent()
                }
                false => Duration::from_secs(self.ports.settings.sweep_seconds),
            };
            sleep(pause).await;
        }
    }

    /// Looks at all assets that this node leads.
    async fn revoke_all(&self) {
        let (mut granted, mut count) = (Granted::new(), 0);
        for first in (0..chat::SLOTS).step_by(usize::from(SLOTS_AT_ONCE)) {
            sleep(self.pause()).await;
            let end = first + SLOTS_AT_ONCE;
            for slot in self.ports.replica.in_use(first..end) {
                count += self.list(slot, &mut granted);
            }
            if count < GRANTS_AT_ONCE && end < chat::SLOTS {
                continue;
            }
            count = 0;
            for (id, assets) in std::mem::take(&mut granted) {
                if let Err(problem) = self.revoke_unnamed(id, assets).await {
                    let code = problem.code;
                    tracing::info!(%id, %code, "the assets of a conversation are looked at later");
                }
            }
        }
    }

    /// Adds the grants of one slot and says how many. A young asset is left alone: its message may be on its way.
    fn list(&self, slot: u16, granted: &mut Granted) -> usize {
        if !(self.ports.leads)(slot) {
            return 0;
        }
        let assets = match self.ports.replica.assets_of(slot) {
            Ok(assets) => assets,
            // The same tables serve the shard's machine, which stops the process at its next write.
            Err(error) => {
                tracing::error!(%error, slot, "assets cannot be listed");
                return 0;
            }
        };
        let mut count = 0;
        for (id, asset) in assets.into_iter().filter(|(_, asset)| self.is_over(asset.created_at)) {
            count += asset.grants.len();
            for (conversation, fence) in asset.grants {
                granted.entry(conversation).or_default().insert(id, fence);
            }
        }
        count
    }

    /// Revokes those of the grants to one conversation whose assets none of its messages names.
    async fn revoke_unnamed(
        &self,
        id: ConversationId,
        mut granted: BTreeMap<AssetId, Fence>,
    ) -> Result<(), Problem> {
        // Most are named, and that needs nobody's word.
        self.leave_unnamed(id, &mut granted).await?;
        let Some(newest) = granted.values().max().copied() else { return Ok(()) };
        let fence = newest.next();
        if self.fence(id)? < fence {
            let raise = proto::encode_raise_fence(id, fence);
            accepted(&propose(&self.ports.router, id.slot(), raise).await?.outcome)?;
        }
        self.freshen(id.slot()).await?;
        self.leave_unnamed(id, &mut granted).await?;
        for asset in granted.into_keys() {
            let revoke = AssetCommand::Revoke { conversation: id, below: fence };
            let revoke = proto::encode_asset_command(asset, &revoke);
            // Refused only where the asset is gone already.
            propose(&self.ports.router, asset.slot(), revoke).await?;
            tracing::info!(%asset, conversation = %id, "no message there names an asset any more");
        }
        Ok(())
    }

    /// Leaves only those that no message of the conversation names, as this node has it.
    async fn leave_unnamed(
        &self,
        id: ConversationId,
        granted: &mut BTreeMap<AssetId, Fence>,
    ) -> Result<(), Problem> {
        let replica = &self.ports.replica;
        // Where there is no conversation, nothing was ever said.
        let head = replica.head(id).map_err(|error| problems::of_store(&error))?;
        let Some(head) = head else { return Ok(()) };
        let mut after = head.expired;
        while after < head.last_seq && !granted.is_empty() {
            let (limit, direction) = (MESSAGES_AT_ONCE, Direction::OldestFirst);
            let span = Span { after, before: None, limit, direction };
            let read = replica.messages(id, span).map_err(|error| problems::of_store(&error))?;
            let is_whole = (after.0 + 1..).zip(&read).all(|(seq, one)| one.seq == Seq(seq));
            after = match read.last() {
                Some(last) if is_whole => last.seq,
                // What is not there may name anything.
                _ => return Err(Problem::new(ProblemCode::Internal, "messages are missing here")),
            };
            for named in read.iter().flat_map(|message| named_in(&message.body)) {
                granted.remove(&named);
            }
            drop(read);
            sleep(PACE).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;

//! Shorthands with which the handlers propose commands and interpret their outcomes.

use std::collections::BTreeMap;

use chat::{Command, ConversationHead, ConversationId, Member, UserCommand, UserId};
use proto::Problem;
use serde::{Deserialize, Serialize};
use shard::read::history::may_see_membership;
use shard::read::query::{LocalShard, Query, QueryError, Recency};
use shard::routing::proposals::{ProposalResult, propose};
use shard::routing::router::RouteError;

use super::{ApiState, problems};
pub use shard::routing::proposals::require_accepted;

impl ApiState {
    /// Proposes a command to a user's shard.
    pub async fn propose_to_user(
        &self,
        user: &UserId,
        command: &UserCommand,
    ) -> Result<ProposalResult, Problem> {
        self.authenticator.propose(user, command).await
    }

    /// Proposes a command to a conversation's shard.
    pub(crate) async fn propose_to_conversation(
        &self,
        id: ConversationId,
        command: &Command,
    ) -> Result<ProposalResult, Problem> {
        propose(&self.router, id.slot(), proto::encode_conversation_command(id, command)).await
    }

    /// Runs [`require_applied`] for a command that `by` proposed to conversation `id`.
    ///
    /// `is_applied` decides whether the command took effect. It is given the conversation's summary
    /// row (its head) and the memberships of `users`.
    pub(crate) async fn check_applied(
        &self,
        id: ConversationId,
        by: &UserId,
        users: &[UserId],
        proposed: &ProposalResult,
        is_applied: impl Fn(&Roster) -> bool,
    ) -> Result<(), Problem> {
        let check = async move {
            let query = ReadRoster { id, by: by.clone(), users: users.to_vec() };
            let roster = self.shards.query_with(Recency::Linearizable, query).await?;
            Ok::<_, Problem>(roster.is_some_and(|roster| is_applied(&roster)))
        };
        require_applied(proposed, check).await
    }
}

/// Converts the outcome of a proposal into a result.
///
/// If the proposal was retried, the retry may be refused because the first attempt succeeded. For
/// example, an owner who gives up that role is no longer allowed to change roles when the retry
/// arrives. So when a retried proposal is refused, and only then, this function awaits
/// `is_applied`. That future makes a linearizable read to see whether the command took effect. If
/// so, the proposal counts as successful.
pub(crate) async fn require_applied(
    proposed: &ProposalResult,
    is_applied: impl Future<Output = Result<bool, Problem>>,
) -> Result<(), Problem> {
    let Err(refusal) = require_accepted(&proposed.outcome) else { return Ok(()) };
    if !proposed.retried {
        return Err(refusal);
    }
    match is_applied.await {
        Ok(true) => Ok(()),
        Ok(false) => Err(refusal),
        Err(_) => Err(problems::from_route(&RouteError::Unknown)),
    }
}

/// A conversation's summary row (its head), and the memberships of the users that a query named.
/// Users who are not members are left out.
#[derive(Serialize, Deserialize)]
pub(crate) struct Roster {
    pub(crate) head: ConversationHead,
    pub(crate) members: BTreeMap<UserId, Member>,
}

impl Roster {
    pub(crate) fn is_member(&self, user: &UserId) -> bool {
        self.members.contains_key(user)
    }
}

/// Reads a conversation's [`Roster`] for `users`. Returns `None` if the conversation does not
/// exist, or if the user `by` is not allowed to see the membership of one of `users`.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadRoster {
    id: ConversationId,
    by: UserId,
    users: Vec<UserId>,
}

impl Query for ReadRoster {
    const NAME: &'static str = "roster";
    type Output = Option<Roster>;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let Some(head) = shard.head(self.id)? else { return Ok(None) };
        let mut members = BTreeMap::new();
        for user in &self.users {
            if !may_see_membership(shard, self.id, &self.by, user)? {
                return Ok(None);
            }
            members.extend(shard.member(self.id, user)?.map(|member| (user.clone(), member)));
        }
        Ok(Some(Roster { head, members }))
    }
}

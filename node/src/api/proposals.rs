//! Shorthands with which the handlers propose commands and interpret their outcomes.

use chat::{Command, Conversation, ConversationId, UserCommand, UserId};
use proto::Problem;

use super::{ApiState, problems};
use crate::shard::history::Consistency;
pub(crate) use crate::shard::proposals::require_accepted;
use crate::shard::proposals::{ProposalResult, propose};
use crate::shard::router::RouteError;

impl ApiState {
    /// Proposes a command to a user's shard.
    pub(crate) async fn propose_to_user(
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

    /// Converts the outcome of a proposal into a result.
    ///
    /// After a retry, a refusal may be caused by the first attempt's own effect; for example, an
    /// owner can give up that role only once. In that case the proposal counts as successful if the
    /// conversation satisfies `is_applied`.
    pub(crate) async fn check_applied(
        &self,
        id: ConversationId,
        proposed: &ProposalResult,
        is_applied: impl Fn(&Conversation) -> bool,
    ) -> Result<(), Problem> {
        let Err(refusal) = require_accepted(&proposed.outcome) else { return Ok(()) };
        if !proposed.retried {
            return Err(refusal);
        }
        // If the read fails, the outcome remains unknown.
        let unknown = |_| problems::from_route(&RouteError::Unknown);
        self.history.catch_up(id, Consistency::Linearizable).await.map_err(unknown)?;
        let conversation =
            self.replica.conversation(id).map_err(|error| problems::from_store(&error))?;
        if conversation.is_some_and(|conversation| is_applied(&conversation)) {
            Ok(())
        } else {
            Err(refusal)
        }
    }
}

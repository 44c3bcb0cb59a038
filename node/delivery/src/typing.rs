//! Delivers typing indicators and partial messages to the members' sessions. They are never stored
//! or retried, and are dropped when a queue is full.
//!
//! The sender's node reads the list of recipients and includes it in its requests to the nodes
//! where they are connected, so those nodes need not read any rows.

use std::sync::Arc;
use std::time::Duration;

use chat::{ConversationId, UserId};
use proto::Problem;
use runtime::cost;
use serde::{Deserialize, Serialize};
use shard::read::query::{LocalShard, Query, QueryError, QueryServer, Shards};

use crate::fanout::{Hint, PartialMessage, SessionRegistry, TypingEvent};

/// The CPU time that is charged to the sender of an indicator for each recipient.
///
/// It is an estimate for waking the recipient's session and writing a frame. That work may happen
/// on any node, so it cannot be measured here.
const RECIPIENT_COST: Duration = Duration::from_micros(10);

/// Answers this module's queries for other nodes.
pub fn register_queries(server: &QueryServer) {
    server.register::<ReadRecipients>();
}

/// A query for the members who receive the typing indicators of `from`.
///
/// A blocked user neither sends nor receives indicators. They must not receive any, because an
/// indicator would reveal the presence of the user who blocked them. The result is empty if `from`
/// is blocked or not a member, or if the conversation is a channel.
#[derive(Serialize, Deserialize)]
struct ReadRecipients {
    conversation: ConversationId,
    from: UserId,
}

impl Query for ReadRecipients {
    const NAME: &'static str = "typing_recipients";
    type Output = Vec<UserId>;

    fn slot(&self) -> u16 {
        self.conversation.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Vec<UserId>, QueryError> {
        // Check the sender's membership first, so that a non-member cannot make the node read the
        // whole member list.
        if shard.member(self.conversation, &self.from)?.is_none() {
            return Ok(Vec::new());
        }
        if shard.head(self.conversation)?.is_none_or(|head| head.is_channel()) {
            return Ok(Vec::new());
        }
        let mut members = shard.members(self.conversation)?;
        if members.len() == 2 {
            let blocks = shard.blocks(self.conversation)?;
            if blocks.by_low {
                members.pop_last();
            }
            if blocks.by_high {
                members.pop_first();
            }
        }
        Ok(if members.contains_key(&self.from) {
            members.into_keys().collect()
        } else {
            Vec::new()
        })
    }
}

/// Finds the recipients of typing indicators, and posts the indicators to this node's sessions.
/// Cheap to clone.
#[derive(Clone)]
pub struct TypingNotifier {
    session_registry: SessionRegistry,
    shards: Shards,
}

impl TypingNotifier {
    /// Creates a notifier for the sessions of this node.
    pub fn new(session_registry: SessionRegistry, shards: Shards) -> Self {
        Self { session_registry, shards }
    }

    /// Returns who gets the indicators of `from`: nobody if that user is blocked or not a member.
    ///
    /// # Errors
    /// If the conversation's shard cannot be read.
    pub async fn recipients(
        &self,
        conversation: ConversationId,
        from: &UserId,
    ) -> Result<Vec<UserId>, Problem> {
        let mut recipients =
            self.shards.query(ReadRecipients { conversation, from: from.clone() }).await?;
        // Blocks also apply in a managed group with two members. They are stored in the direct
        // conversation of those two members, so read them from there.
        if let [low, high] = recipients.as_slice()
            && let pair = ConversationId::direct(low, high)
            && pair != conversation
            && self.shards.head(conversation).await?.is_some_and(|head| head.is_managed())
        {
            let other = if low == from { high } else { low };
            if self.shards.blocks(pair).await?.has_blocked(other, from) {
                recipients.clear();
            }
        }
        cost::charge_cpu(RECIPIENT_COST * recipients.len() as u32);
        Ok(recipients)
    }

    /// Posts the indicator to the local sessions of `recipients`.
    pub fn notify(&self, typing: TypingEvent, recipients: &[UserId]) {
        self.session_registry.post_each(recipients, &Hint::Typing(Arc::new(typing)));
    }

    /// Like [`Self::notify`], for the text of an unfinished message.
    pub(crate) fn notify_partial(&self, partial: PartialMessage, recipients: &[UserId]) {
        self.session_registry.post_each(recipients, &Hint::Partial(Arc::new(partial)));
    }
}

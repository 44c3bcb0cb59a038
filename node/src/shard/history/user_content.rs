//! Reads what one user has left across conversations, a page at a time, for exports and erasure.

use chat::{Conversation, ConversationId, Message, Seq, UserId};
use futures::stream::{self, Stream, TryStreamExt as _};
use proto::Problem;

use super::{Direction, MessageRange, Replica};
use crate::shard::problems;
use crate::shard::router::Router;

/// Conversation ids read at once.
const CONVERSATIONS_PER_PAGE: usize = 256;
/// Messages read at once: at most 16 MiB, unless they are handshakes.
const MESSAGES_PER_PAGE: usize = 128;

/// Yields every conversation that `user` is or was in, according to the local replica.
pub(crate) fn conversations_ever_joined<'a>(
    replica: &'a dyn Replica,
    user: &'a UserId,
) -> impl Stream<Item = Result<ConversationId, Problem>> + Send + 'a {
    let pages = stream::try_unfold(None, move |after| async move {
        let page = replica.conversations_ever_joined(user, after, CONVERSATIONS_PER_PAGE);
        let page = page.map_err(|error| problems::from_store(&error))?;
        let last = page.last().copied();
        Ok::<_, Problem>(last.map(|last| (stream::iter(page.into_iter().map(Ok)), Some(last))))
    });
    pages.try_flatten()
}

/// Returns the state of a conversation as of a linearizable read.
pub(crate) async fn current_conversation(
    replica: &dyn Replica,
    router: &Router,
    id: ConversationId,
) -> Result<Option<Conversation>, Problem> {
    router.linearize(id.slot()).await.map_err(|error| problems::from_route(&error))?;
    replica.conversation(id).map_err(|error| problems::from_store(&error))
}

/// A scan for the messages of one sender. Messages are not indexed by sender, so it reads the
/// conversation until it has found them all.
pub(crate) struct SentMessages {
    id: ConversationId,
    sender: UserId,
    after: Seq,
    last_seq: Seq,
    /// An upper bound on the sender's messages after `after`.
    remaining: u64,
}

impl SentMessages {
    /// Starts at the first message of `conversation` that has not expired.
    pub(crate) fn new(id: ConversationId, conversation: &Conversation, sender: &UserId) -> Self {
        let (after, last_seq) = (conversation.head.expired, conversation.head.last_seq);
        Self {
            id,
            sender: sender.clone(),
            after,
            last_seq,
            remaining: conversation.sent_by(sender),
        }
    }

    /// Returns the sender's next messages that have content, oldest first, or `None` at the end.
    pub(crate) async fn next_page(
        &mut self,
        replica: &dyn Replica,
    ) -> Result<Option<Vec<Message>>, Problem> {
        while self.remaining > 0 {
            tokio::task::yield_now().await;
            let range = MessageRange {
                after: self.after,
                before: Some(self.last_seq.next()),
                limit: MESSAGES_PER_PAGE,
                direction: Direction::OldestFirst,
            };
            let page = replica.messages(self.id, range);
            let mut page = page.map_err(|error| problems::from_store(&error))?;
            let Some(last) = page.last() else { break };
            self.after = last.seq;
            page.retain(|message| message.sender == self.sender);
            self.remaining = self.remaining.saturating_sub(page.len() as u64);
            page.retain(Message::has_content);
            if !page.is_empty() {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }
}

//! Reads one user's content in all their conversations, a page at a time, for exports and erasure.

use std::collections::BTreeMap;

use chat::{
    CleanupCommand, ConversationId, ConversationView, Cursor, DeviceId, Message, MessagePatch,
    SenderState, Seq, UserId,
};
use futures::stream::{self, Stream, TryStreamExt as _};
use proto::Problem;
use serde::{Deserialize, Serialize};

use super::scan::{MessageScan, PAGE_BYTES_MAX};
use super::{Direction, MessageRange, view_of_loaded};
use crate::read::query::{LocalShard, Query, QueryError, QueryServer, Recency, Shards};

/// Conversation ids read at once.
const CONVERSATIONS_PER_PAGE: usize = 256;
/// How many messages are read at once. Together they take at most 16 MiB, unless they are MLS
/// handshakes, which can be larger.
const MESSAGES_PER_PAGE: usize = 128;

pub(super) fn register_queries(server: &QueryServer) {
    server.register::<ReadEverJoined>();
    server.register::<ReadParticipation>();
    server.register::<SentMessages>();
}

#[derive(Serialize, Deserialize)]
struct ReadEverJoined {
    user: UserId,
    after: Option<ConversationId>,
}

impl Query for ReadEverJoined {
    const NAME: &'static str = "conversations_ever_joined";
    type Output = Vec<ConversationId>;

    fn slot(&self) -> u16 {
        self.user.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Vec<ConversationId>, QueryError> {
        Ok(shard.conversations_ever_joined(&self.user, self.after, CONVERSATIONS_PER_PAGE)?)
    }
}

/// Yields every conversation that `user` is a member of, or was one of earlier. The reads are
/// monotonic, not linearizable.
pub fn conversations_ever_joined<'a>(
    shards: &'a Shards,
    user: &'a UserId,
) -> impl Stream<Item = Result<ConversationId, Problem>> + Send + 'a {
    let pages = stream::try_unfold(None, move |after| async move {
        let page = shards.query(ReadEverJoined { user: user.clone(), after }).await?;
        let last = page.last().copied();
        Ok::<_, Problem>(last.map(|last| (stream::iter(page.into_iter().map(Ok)), Some(last))))
    });
    pages.try_flatten()
}

/// The part of a conversation's state that concerns one present or former member.
#[derive(Serialize, Deserialize)]
pub struct Participation {
    /// The conversation's view for the user.
    pub view: ConversationView,
    /// Whether this is a direct conversation that was closed because the user was deleted.
    pub is_closed: bool,
    /// The number of messages that the user has ever sent.
    sent: u64,
    /// The rows of each of the user's devices.
    devices: Vec<(DeviceId, Option<Cursor>, Option<SenderState>)>,
}

impl Participation {
    /// Reads the part of conversation `id` that concerns `user`, with a linearizable read. Returns
    /// `None` if the conversation does not exist.
    pub async fn read(
        shards: &Shards,
        id: ConversationId,
        user: &UserId,
    ) -> Result<Option<Self>, Problem> {
        shards.query_with(Recency::Linearizable, ReadParticipation { id, user: user.clone() }).await
    }

    /// See [`chat::Conversation::device_removals`].
    pub fn device_removals(&self, user: &UserId) -> Vec<(DeviceId, CleanupCommand)> {
        let removals = self.devices.iter().cloned().map(|(device, cursor, sender_state)| {
            (
                device,
                CleanupCommand::RemoveDevice { user: user.clone(), device, cursor, sender_state },
            )
        });
        removals.collect()
    }
}

#[derive(Serialize, Deserialize)]
struct ReadParticipation {
    id: ConversationId,
    user: UserId,
}

impl Query for ReadParticipation {
    const NAME: &'static str = "participation";
    const IS_BACKGROUND: bool = true;
    type Output = Option<Participation>;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Option<Participation>, QueryError> {
        let Some(mut conversation) = shard.conversation(self.id)? else { return Ok(None) };
        if conversation.head.is_channel()
            && let Some(author) = shard.channel_author(self.id, &self.user)?
        {
            conversation.load_author(&self.user, author);
        }
        let removals = conversation.device_removals(&self.user).into_iter();
        let devices = removals.filter_map(|(device, removal)| match removal {
            CleanupCommand::RemoveDevice { cursor, sender_state, .. } => {
                Some((device, cursor, sender_state))
            }
            _ => None,
        });
        Ok(Some(Participation {
            view: view_of_loaded(shard, self.id, &conversation, &self.user)?,
            is_closed: conversation.is_closed_for(&self.user),
            sent: conversation.sent_by(&self.user),
            devices: devices.collect(),
        }))
    }
}

/// A scan for the messages of one sender. Messages are not indexed by sender, so the scan reads the
/// conversation until it has found them all.
///
/// The type is also a query. Running the query performs one step of the scan.
#[derive(Clone, Serialize, Deserialize)]
pub struct SentMessages {
    id: ConversationId,
    sender: UserId,
    after: Seq,
    last_seq: Seq,
    has_patches: bool,
    /// An upper bound on the number of messages that the sender has sent after `after`.
    remaining: u64,
}

/// Some of one sender's messages that have content, oldest first.
#[derive(Serialize, Deserialize)]
pub struct SentPage {
    pub messages: Vec<Message>,
    pub patches: BTreeMap<Seq, MessagePatch>,
}

impl SentMessages {
    /// Creates a scan of the messages of `sender`, starting at the conversation's first message
    /// that has not expired. `participation` must be that of `sender`.
    pub fn new(id: ConversationId, participation: &Participation, sender: &UserId) -> Self {
        let head = &participation.view.head;
        Self {
            id,
            sender: sender.clone(),
            after: head.expired,
            last_seq: head.last_seq,
            has_patches: head.has_patches(),
            remaining: participation.sent,
        }
    }

    /// Returns the sender's next messages, or `None` at the end.
    pub async fn next_page(&mut self, shards: &Shards) -> Result<Option<SentPage>, Problem> {
        while self.remaining > 0 && self.after < self.last_seq {
            tokio::task::yield_now().await;
            let SentStep { page, rest } = shards.query(self.clone()).await?;
            *self = rest;
            if !page.messages.is_empty() {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }
}

/// The answer to [`SentMessages`].
#[derive(Serialize, Deserialize)]
pub struct SentStep {
    page: SentPage,
    /// The state with which the next step continues the scan.
    rest: SentMessages,
}

impl Query for SentMessages {
    const NAME: &'static str = "sent_messages";
    const IS_BACKGROUND: bool = true;
    type Output = SentStep;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<SentStep, QueryError> {
        let range = MessageRange {
            after: self.after,
            before: Some(self.last_seq.next()),
            limit: MESSAGES_PER_PAGE,
            direction: Direction::OldestFirst,
        };
        let MessageScan { mut messages, mut patches, .. } =
            MessageScan::read_page(shard, self.id, range, self.has_patches, PAGE_BYTES_MAX)?;
        let last_read = messages.last().map(|last| last.seq);
        messages.retain(|message| message.sender == self.sender);
        patches.retain(|seq, _| messages.binary_search_by_key(seq, |own| own.seq).is_ok());
        let after = last_read.unwrap_or(self.last_seq);
        let remaining = self.remaining.saturating_sub(messages.len() as u64);
        messages.retain(Message::has_content);
        Ok(SentStep {
            page: SentPage { messages, patches },
            rest: Self { after, remaining, ..self.clone() },
        })
    }
}

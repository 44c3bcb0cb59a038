//! Queries that read what a user's list shows of one conversation. They run in the conversation's
//! shard.

use std::collections::BTreeSet;
use std::sync::Arc;

use chat::{
    ConversationId, ConversationKind, ConversationView, CustomData, EncryptedPayload, Handshake,
    Message, MessagePatch, MlsContent, Seq, Tag, Timestamp, UserId,
};
use proto::DeliveryStatus;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use store::StoreError;

use super::token::Stamp;
use super::window::{ListEntry, ListFilter};
use crate::read::history::batch::KeyRead;
use crate::read::history::scan::message_bytes;
use crate::read::history::{
    self, DeliveryStatuses, Direction, MentionSearch, MessageRange, UnreadMessages,
};
use crate::state::ShardReader;

/// For a group with at most this many members, the list entry includes the ids of the other
/// members.
const NAMED_MEMBERS_MAX: usize = 4;

/// Reads the [`ConversationState`] of a live entry. Returns `None` if the user is not a member.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadState {
    user: UserId,
    /// The conversations in which only mentions notify the user.
    mentions_only: BTreeSet<ConversationId>,
}

impl ReadState {
    /// Creates the query for `entries`, which are some of the list entries of `user`.
    pub(super) fn new(user: &UserId, entries: &[ListEntry]) -> Self {
        Self { user: user.clone(), mentions_only: mentions_only(entries) }
    }
}

fn mentions_only(entries: &[ListEntry]) -> BTreeSet<ConversationId> {
    entries.iter().filter(|entry| entry.mentions_only).map(|entry| entry.id).collect()
}

fn mention_search(mentions_only: &BTreeSet<ConversationId>, id: ConversationId) -> MentionSearch {
    if mentions_only.contains(&id) { MentionSearch::Deep } else { MentionSearch::Counted }
}

/// The parts of a conversation's state that are needed to sort, filter and count list entries.
#[derive(Serialize, Deserialize)]
pub(super) struct ConversationState {
    pub(super) last_at: Timestamp,
    pub(super) messages: UnreadMessages,
    pub(super) encrypted: bool,
    tags: BTreeSet<Tag>,
    has_just_joined: bool,
    is_unlisted: bool,
    /// A hash that changes whenever the conversation's summary does.
    digest: u64,
}

impl ConversationState {
    /// Returns a copy of `entry` that is updated with this state, as if a new summary had been
    /// stored. Returns `None` if the conversation is unlisted and `filter` does not admit hidden
    /// conversations.
    pub(super) fn into_entry(self, entry: &ListEntry, filter: &ListFilter) -> Option<ListEntry> {
        (!self.is_unlisted || filter.admits_hidden()).then(|| ListEntry {
            at: chat::last_activity(self.last_at, self.has_just_joined, entry.added_at),
            unread: self.messages.unread,
            encrypted: self.encrypted,
            tags: self.tags,
            ..entry.clone()
        })
    }

    pub(super) fn stamp(&self, entry: &ListEntry) -> Stamp {
        let muted = u8::from(entry.muted) | u8::from(entry.mentions_only) << 1;
        let flags = [muted, entry.pinned.into(), entry.archived.into()];
        let hash = Sha256::new().chain_update(entry.id.as_bytes()).chain_update(flags);
        let hash = hash.chain_update(entry.version.0.to_be_bytes());
        let hash = hash.chain_update(self.digest.to_be_bytes()).finalize();
        std::array::from_fn(|index| hash[index])
    }
}

impl KeyRead for ReadState {
    const NAME: &'static str = "list_states";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 16;
    const KEYS_PER_QUERY: usize = 256;
    type Key = ConversationId;
    type Value = Option<ConversationState>;

    fn slot(&self, id: &ConversationId) -> u16 {
        id.slot()
    }

    fn read(&self, replica: &ShardReader, id: &ConversationId) -> Result<Self::Value, StoreError> {
        let view = replica.view(*id, &[&self.user])?;
        let Some(view) = view.filter(|it| it.members.contains_key(&self.user)) else {
            return Ok(None);
        };
        let head = &view.head;
        let own = view.user_progress(&self.user);
        let receipts = view.receipts.delivered.0.iter().chain(&view.receipts.read.0);
        let positions = [head.last_seq, head.expired, own.delivered, own.read].map(|seq| seq.0);
        let mut hash = Sha256::new();
        for number in receipts
            .flat_map(|(seq, members)| [seq.0, *members])
            .chain(positions)
            .chain([head.last_change.0, head.invitation_epoch().0])
        {
            hash.update(number.to_be_bytes());
        }
        // Clients hold this hash in their tokens. A node that computed it differently would report
        // their live entries as changed.
        let (member, _) = view.members[&self.user];
        if member.cleared.is_some() || member.marked_unread {
            hash.update(member.cleared.map_or(0, |seq| seq.0 + 1).to_be_bytes());
            hash.update([u8::from(member.marked_unread)]);
        }
        hash.update(read_custom(replica, *id, &view)?.as_ref().map_or("", CustomData::as_str));
        let hash = hash.finalize();
        Ok(Some(ConversationState {
            last_at: head.last_at,
            messages: history::unread_messages(
                replica,
                *id,
                &view,
                &self.user,
                mention_search(&self.mentions_only, *id),
            )?,
            encrypted: head.encryption.is_some(),
            tags: head.tags.clone(),
            has_just_joined: view.has_just_joined(&self.user),
            is_unlisted: head.is_unlisted() || history::is_hidden(replica, *id, &view, &self.user)?,
            digest: u64::from_be_bytes(std::array::from_fn(|index| hash[index])),
        }))
    }
}

fn read_custom(
    replica: &ShardReader,
    id: ConversationId,
    view: &ConversationView,
) -> Result<Option<CustomData>, StoreError> {
    match view.head.kind {
        ConversationKind::Group { .. } => replica.group_custom(id),
        ConversationKind::Direct { .. } => Ok(None),
    }
}

/// Returns the members other than `user`, if the conversation is a group that is small enough for
/// the list to include their ids.
pub(super) fn other_members(
    replica: &ShardReader,
    id: ConversationId,
    view: &ConversationView,
    user: &UserId,
) -> Result<Option<Vec<UserId>>, StoreError> {
    let is_group = matches!(view.head.kind, ConversationKind::Group { .. });
    if !is_group || view.head.is_channel() || view.member_count() > NAMED_MEMBERS_MAX {
        return Ok(None);
    }
    let others = replica.members(id)?.into_keys().filter(|member| member != user);
    Ok(Some(others.take(NAMED_MEMBERS_MAX - 1).collect()))
}

/// Reads a [`ConversationSummary`]. Returns `None` if the user is not a member.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadSummary {
    user: UserId,
    /// The conversations in which only mentions notify the user.
    mentions_only: BTreeSet<ConversationId>,
}

impl ReadSummary {
    /// Creates the query for `entries`, which are some of the list entries of `user`.
    pub(super) fn new(user: &UserId, entries: &[ListEntry]) -> Self {
        Self { user: user.clone(), mentions_only: mentions_only(entries) }
    }
}

impl KeyRead for ReadSummary {
    const NAME: &'static str = "list_summaries";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 1;
    const KEYS_PER_QUERY: usize = history::LIMIT_MAX as usize;
    type Key = ConversationId;
    type Value = Option<ConversationSummary>;

    fn slot(&self, id: &ConversationId) -> u16 {
        id.slot()
    }

    fn read(
        &self,
        replica: &ShardReader,
        id: &ConversationId,
    ) -> Result<Option<ConversationSummary>, StoreError> {
        ConversationSummary::read(
            replica,
            *id,
            &self.user,
            mention_search(&self.mentions_only, *id),
        )
    }
}

/// What a user's list shows of one conversation.
#[derive(Serialize, Deserialize)]
pub struct ConversationSummary {
    /// The conversation that is summarised.
    pub id: ConversationId,
    /// The view of the conversation, as read for the user.
    pub view: ConversationView,
    /// The custom data that the application has stored on the conversation, if it is a group.
    pub custom: Option<CustomData>,
    /// The members other than the user, if this is a group of up to four members.
    pub other_members: Option<Vec<UserId>>,
    /// The messages that the user has not read.
    pub messages: UnreadMessages,
    /// Its newest message that the user may see.
    pub last_message: Option<LastMessage>,
    /// See [`history::is_hidden`].
    pub is_hidden: bool,
}

/// The newest message that the user may see. If it is an MLS handshake, its key material is
/// removed, because a page with many handshakes would otherwise be very large.
#[derive(Serialize, Deserialize)]
pub struct LastMessage {
    /// The message as it was sent.
    pub message: Message,
    /// The message's edits, deletion and reactions, if it has any.
    pub patch: Option<MessagePatch>,
    /// Whether the recipients have received and read it.
    pub status: DeliveryStatus,
}

impl ConversationSummary {
    /// Returns roughly how many bytes this summary's last message and custom data take in a
    /// response.
    pub(super) fn response_bytes(&self) -> usize {
        let last = self.last_message.as_ref();
        last.map_or(0, |last| message_bytes(&last.message, last.patch.as_ref()))
            + self.custom.as_ref().map_or(0, |custom| custom.as_str().len())
    }

    /// Reads the summary of a conversation for `user`. Returns `None` if `user` is no longer a
    /// member.
    ///
    /// # Errors
    /// On a storage error.
    pub(crate) fn read(
        replica: &ShardReader,
        id: ConversationId,
        user: &UserId,
        search: MentionSearch,
    ) -> Result<Option<Self>, StoreError> {
        let Some(view) = replica.view(id, &[user])? else { return Ok(None) };
        let Some(visible_from) = view.visible_from(user) else { return Ok(None) };
        let after = Seq(visible_from.0 - 1);
        let before = Some(view.head.last_seq.next());
        let span = MessageRange { after, before, limit: 1, direction: Direction::NewestFirst };
        let last = replica.messages(id, span)?.pop();
        let messages = history::unread_messages(replica, id, &view, user, search)?;
        let is_hidden = history::is_hidden(replica, id, &view, user)?;
        let custom = read_custom(replica, id, &view)?;
        let last_message = last.map(|last| LastMessage::read(replica, &view, last)).transpose()?;
        let other_members = other_members(replica, id, &view, user)?;
        Ok(Some(Self { id, view, custom, other_members, messages, last_message, is_hidden }))
    }
}

impl LastMessage {
    fn read(
        replica: &ShardReader,
        view: &ConversationView,
        mut message: Message,
    ) -> Result<Self, StoreError> {
        message.body.encrypted = message.body.encrypted.take().map(strip_key_material);
        let messages = std::slice::from_ref(&message);
        let mut patches = history::patches(replica, message.conversation, &view.head, messages)?;
        // Determine the message's delivery status. In a group, the status includes receipt counts,
        // which need a read of the sender's progress. In a direct conversation, `view` already has
        // everything.
        let statuses = match view.head.kind {
            ConversationKind::Direct { .. } => DeliveryStatuses::new(Some(view.clone())),
            ConversationKind::Group { .. } => DeliveryStatuses::read(replica, messages)?,
        };
        let patch = patches.remove(&message.seq);
        let status = statuses.status_of(&message);
        Ok(Self { message, patch, status })
    }
}

fn strip_key_material(payload: Arc<EncryptedPayload>) -> Arc<EncryptedPayload> {
    match &payload.content {
        MlsContent::Message(_) => payload,
        MlsContent::Handshake(handshake) => {
            let stripped = Handshake { change: handshake.change, ..Handshake::default() };
            Arc::new(EncryptedPayload {
                epoch: payload.epoch,
                content: MlsContent::Handshake(stripped),
                silent: payload.silent,
            })
        }
    }
}

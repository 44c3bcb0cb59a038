//! Defines the events that an application's backend can follow, and which commands cause them.
//!
//! An event holds only references, not content. The referenced data is read when the event is
//! served, so the feed keeps no copy of content that has been erased.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::change::ChangeKind;
use crate::custom::CustomData;
use crate::digest::Digest;
use crate::event::{ApplyResult, Event};
use crate::id::UserId;
use crate::report::REPORTS_SLOT;
use crate::slot::{CanonicalId, ConversationId};
use crate::state::{AccountState, Conversation, User};

/// The type of a [`FeedEvent`]. The numbers are stored, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EventType {
    /// A message was stored.
    MessageCreated = 1,
    /// A message was edited.
    MessageUpdated = 2,
    /// A message was deleted.
    MessageDeleted = 3,
    /// A user set or removed their reaction to a message.
    ReactionChanged = 4,
    /// A user became a member of a group.
    MemberAdded = 5,
    /// A member left a group or was removed from it.
    MemberRemoved = 6,
    /// A group was created, or a direct conversation got its first message.
    ConversationCreated = 7,
    /// A group was deleted.
    ConversationDeleted = 8,
    /// An account was created.
    UserCreated = 9,
    /// A user's profile changed, or the account was suspended or reinstated.
    UserUpdated = 10,
    /// An account was deleted.
    UserDeleted = 11,
    /// A user reported a message.
    ReportCreated = 12,
    /// A member's role changed.
    MemberUpdated = 13,
    /// A conversation's name, custom data or retention period changed.
    ConversationUpdated = 14,
}

impl EventType {
    /// All types.
    pub const ALL: [Self; 14] = [
        Self::MessageCreated,
        Self::MessageUpdated,
        Self::MessageDeleted,
        Self::ReactionChanged,
        Self::MemberAdded,
        Self::MemberRemoved,
        Self::ConversationCreated,
        Self::ConversationDeleted,
        Self::UserCreated,
        Self::UserUpdated,
        Self::UserDeleted,
        Self::ReportCreated,
        Self::MemberUpdated,
        Self::ConversationUpdated,
    ];

    /// Returns the name that the API uses, such as `message.created`.
    pub fn name(self) -> &'static str {
        match self {
            Self::MessageCreated => "message.created",
            Self::MessageUpdated => "message.updated",
            Self::MessageDeleted => "message.deleted",
            Self::ReactionChanged => "reaction.changed",
            Self::MemberAdded => "member.added",
            Self::MemberRemoved => "member.removed",
            Self::ConversationCreated => "conversation.created",
            Self::ConversationDeleted => "conversation.deleted",
            Self::UserCreated => "user.created",
            Self::UserUpdated => "user.updated",
            Self::UserDeleted => "user.deleted",
            Self::ReportCreated => "report.created",
            Self::MemberUpdated => "member.updated",
            Self::ConversationUpdated => "conversation.updated",
        }
    }
}

impl fmt::Display for EventType {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

/// An entry of the event feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedEvent {
    /// What happened.
    pub kind: EventType,
    /// What it happened to.
    pub subject: EventSubject,
}

/// What a [`FeedEvent`] refers to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventSubject {
    /// A message.
    Message(CanonicalId),
    /// A user's reaction to a message.
    Reaction(CanonicalId, UserId),
    /// A user's membership in a group.
    Member(ConversationId, UserId),
    /// A conversation.
    Conversation(ConversationId),
    /// An account.
    User(UserId),
    /// A report: its number, the reported message and the reporter.
    Report(u64, CanonicalId, UserId),
}

impl EventSubject {
    /// Returns the slot in which the event's subject is stored.
    pub fn slot(&self) -> u16 {
        match self {
            Self::Message(message) | Self::Reaction(message, _) => message.conversation.slot(),
            Self::Member(id, _) | Self::Conversation(id) => id.slot(),
            Self::User(user) => user.slot(),
            Self::Report(..) => REPORTS_SLOT,
        }
    }
}

/// Appends the events of a conversation command to `events`. `existed` says whether the
/// conversation existed before the command, and `after` is its state now.
pub fn conversation_events(
    id: ConversationId,
    existed: bool,
    after: &Conversation,
    ApplyResult { event, writes, .. }: &ApplyResult,
    events: &mut Vec<FeedEvent>,
) {
    let mut push = |kind, subject| events.push(FeedEvent { kind, subject });
    let member = |user: &UserId| EventSubject::Member(id, user.clone());
    let message = |seq| CanonicalId { conversation: id, seq };
    if !existed {
        push(EventType::ConversationCreated, EventSubject::Conversation(id));
        if matches!(event, Some(Event::GroupCreated)) {
            after.members.keys().for_each(|user| push(EventType::MemberAdded, member(user)));
        }
    }
    if let Some(Event::ChannelMembers { added, removed, .. }) = event {
        added.iter().for_each(|user| push(EventType::MemberAdded, member(user)));
        removed.iter().for_each(|user| push(EventType::MemberRemoved, member(user)));
    }
    if let Some(Event::GroupDeleted { .. }) = event {
        push(EventType::ConversationDeleted, EventSubject::Conversation(id));
    }
    if let Some(Event::MessageSent(sent)) = event {
        push(EventType::MessageCreated, EventSubject::Message(message(sent.seq)));
    }
    let change = writes.change.as_ref().map(|written| &written.change);
    let sets_custom = writes.group_custom.is_some() && existed && !after.head.deleted;
    let kind = change.map(|change| &change.kind);
    if sets_custom
        || matches!(
            kind,
            Some(
                ChangeKind::Renamed { .. } | ChangeKind::RetentionSet { .. } | ChangeKind::Updated
            )
        )
    {
        push(EventType::ConversationUpdated, EventSubject::Conversation(id));
    }
    // An imported reaction is recorded as a change, but produces no event.
    let Some(change) = change.filter(|_| event.is_some()) else { return };
    match &change.kind {
        ChangeKind::Edited { seq, .. } => {
            push(EventType::MessageUpdated, EventSubject::Message(message(*seq)));
        }
        ChangeKind::Deleted { seq } => {
            push(EventType::MessageDeleted, EventSubject::Message(message(*seq)));
        }
        ChangeKind::Reacted { seq, .. } => {
            let reaction = EventSubject::Reaction(message(*seq), change.by.clone());
            push(EventType::ReactionChanged, reaction);
        }
        ChangeKind::Added { members } => {
            members.iter().for_each(|user| push(EventType::MemberAdded, member(user)));
        }
        // A `Removed` change is also recorded for a user who had already left. Such a change does
        // not affect the membership, so it produces no event.
        ChangeKind::Removed { member: user, promoted } if writes.members.contains(user) => {
            push(EventType::MemberRemoved, member(user));
            promoted.iter().for_each(|user| push(EventType::MemberUpdated, member(user)));
        }
        ChangeKind::RoleSet { member: user, .. } => push(EventType::MemberUpdated, member(user)),
        ChangeKind::Removed { .. }
        | ChangeKind::Renamed { .. }
        | ChangeKind::RetentionSet { .. }
        | ChangeKind::Pinned { .. }
        | ChangeKind::Updated => {}
    }
}

/// The fields of a user's account that feed events report. To find out which event a command
/// causes, the summaries from before and after the command are compared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserSummary {
    display_name: String,
    avatar: Option<Digest>,
    custom: Option<CustomData>,
    state: AccountState,
}

impl From<&User> for UserSummary {
    fn from(user: &User) -> Self {
        Self {
            display_name: user.display_name.clone(),
            avatar: user.avatar,
            custom: user.custom.clone(),
            state: user.state,
        }
    }
}

/// Returns the feed event, if any, for a command that changed a user's account from `before` to
/// `after`.
pub fn user_event(id: &UserId, before: Option<&UserSummary>, after: &User) -> Option<FeedEvent> {
    let kind = match before {
        None => EventType::UserCreated,
        Some(before) if before.state == AccountState::Deleted => return None,
        Some(_) if after.state == AccountState::Deleted => EventType::UserDeleted,
        Some(before) if *before == UserSummary::from(after) => return None,
        Some(_) => EventType::UserUpdated,
    };
    Some(FeedEvent { kind, subject: EventSubject::User(id.clone()) })
}

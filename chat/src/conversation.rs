//! The conversation state machine: its state, queries on it, and [`apply`], the only way to change
//! it.
//!
//! The state mirrors the stored rows: a head (the conversation's metadata), the members, and a
//! sender state and a cursor per device. Messages are not part of the state. An accepted message is
//! returned in the [`WriteSet`](crate::WriteSet). Whatever a later command needs to know about that
//! message is passed in through [`PrefetchedRows`].
//!
//! When a member is removed, their sender states and cursors are kept. If the member rejoins, their
//! devices therefore keep their message counters and their delivery and read progress. Once a
//! device's session has ended, its rows are merged into the user's [`MemberHistory`].

mod admission;
mod blocks;
mod changes;
mod channel;
mod channel_authors;
mod cleanup;
mod confirm;
mod encryption;
mod import;
mod membership;
mod permissions;
mod pins;
mod private;
mod progress;
mod retention;
mod send;
mod unreadable;
mod usage;
mod view;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::chain::{Chain, Digest};
use crate::command::{Command, PrefetchedRows};
use crate::event::ApplyResult;
use crate::fingerprint::Fingerprint;
use crate::id::{DeviceId, GroupId, UserId};
use crate::number::{ChangeNumber, OrderNumber, Seq, Timestamp};
use crate::outcome::{CommitInfo, Outcome, Refusal};
use crate::slot::ConversationId;
use crate::tag::Tag;
pub use admission::{Departure, InvitationId};
pub use blocks::Blocks;
pub use changes::missing_target_part;
pub use channel::{ChannelHead, ChannelMember, Posting};
pub use channel_authors::ChannelAuthor;
use channel_authors::LoadedAuthors;
pub use cleanup::{CleanupCommand, MemberHistory};
pub use encryption::EncryptionState;
use membership::NewGroup;
pub use membership::successors;
pub use permissions::{Permission, Permissions, RolePermissions};
pub use progress::{LowestTwo, ReceiptWatermarks, UserProgress};
pub use retention::{Retention, RetentionSpan};
pub use unreadable::{MemberUnreadable, UnreadableByMember, UserUnreadable};
pub use usage::{Usage, UsageReport};
pub use view::{ConversationView, MEMBERS_WITHOUT_SUMMARY_MAX, ReceiptSummary, SeqHistogram};

/// The state of one conversation.
///
/// The fields are public for reading. Only [`apply`] may change them, because derived state must be
/// updated with them. For a channel, this struct does not include the sender states, histories and
/// usage that are stored in [`ChannelAuthor`] rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conversation {
    /// The metadata that every message updates.
    pub head: ConversationHead,
    /// The current members. For a channel, this holds only the owners and admins.
    pub members: BTreeMap<UserId, Member>,
    /// The send state of each device that has sent a message here.
    pub sender_states: BTreeMap<DeviceId, SenderState>,
    /// The delivery and read progress of each device.
    pub cursors: BTreeMap<DeviceId, Cursor>,
    /// For each user: the state that remains from their devices whose sessions have ended, and
    /// which messages the user could not decrypt.
    pub member_histories: BTreeMap<UserId, MemberHistory>,
    /// The bytes that each user stores here, including former members.
    pub usage: BTreeMap<UserId, Usage>,
    /// Derived from members and cursors.
    progress: progress::Progress,
}

/// A conversation's metadata. It must stay small, because it is rewritten for every message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationHead {
    /// Whether this is a direct conversation or a group.
    pub kind: ConversationKind,
    /// The seq of the last message; 0 before the first.
    pub last_seq: Seq,
    /// When the last message was accepted, or the conversation created.
    pub last_at: Timestamp,
    /// The hash chain after the last message.
    pub chain: Chain,
    /// When the conversation was created.
    pub created_at: Timestamp,
    /// The last change's number; 0 before the first.
    pub last_change: ChangeNumber,
    /// When the last change was made; 0 before the first.
    pub last_change_at: Timestamp,
    /// The retention period; `None` keeps messages forever.
    pub retention: Option<Retention>,
    /// The seq ranges of a direct conversation that have yet to expire, oldest first, each with its
    /// own retention period.
    ///
    /// A message outside these ranges never expires. However, if the list is empty, `retention`
    /// applies to all messages.
    pub retention_spans: Vec<RetentionSpan>,
    /// All messages up to this seq have expired.
    pub expired: Seq,
    /// Whether the conversation was deleted. A deleted conversation has no members, and all its
    /// messages are due for expiry. Its head is kept, so that its id is not reused.
    pub deleted: bool,
    /// The end-to-end encryption state; `None` while the conversation is unencrypted.
    pub encryption: Option<EncryptionState>,
    /// Set if the group is a channel.
    pub channel: Option<ChannelHead>,
    /// The messages up to this seq were imported. They count as read by every member.
    pub imported: Seq,
    /// Whether any message has been sent in a thread.
    pub has_threads: bool,
    /// What the members may do, if this is a managed group, that is, one owned by the application's
    /// backend. `None` otherwise.
    #[serde(default)]
    pub managed: Option<RolePermissions>,
    /// The backend's labels on a group. A channel has none.
    #[serde(default)]
    pub tags: BTreeSet<Tag>,
    /// The digest of a group's avatar. The image itself is stored in a separate row.
    #[serde(default)]
    pub avatar: Option<Digest>,
    /// The pinned messages; at most [`PINS_MAX`](crate::limits::PINS_MAX). The set never contains a
    /// deleted or expired message.
    #[serde(default)]
    pub pins: BTreeSet<Seq>,
}

impl ConversationHead {
    /// Creates the head of a conversation without messages or changes.
    fn new(kind: ConversationKind, at: Timestamp) -> Self {
        Self {
            kind,
            last_seq: Seq(0),
            last_at: at,
            chain: Chain::default(),
            created_at: at,
            last_change: ChangeNumber(0),
            last_change_at: Timestamp(0),
            retention: None,
            retention_spans: Vec::new(),
            expired: Seq(0),
            deleted: false,
            encryption: None,
            channel: None,
            imported: Seq(0),
            has_threads: false,
            managed: None,
            tags: BTreeSet::new(),
            avatar: None,
            pins: BTreeSet::new(),
        }
    }

    /// Returns whether any message may have a [`MessagePatch`](crate::MessagePatch).
    pub fn has_patches(&self) -> bool {
        self.last_change > ChangeNumber(0) || self.has_threads
    }

    /// Returns whether `by` stands for the application's backend.
    ///
    /// When the backend manages a group, it uses the group's own id in place of a user id. No user
    /// can have that id, because users and groups share one namespace.
    pub fn is_backend(&self, by: &UserId) -> bool {
        matches!(&self.kind, ConversationKind::Group { group, .. } if group.as_str() == by.as_str())
    }

    /// Returns the first seq that `member` may see and that has not expired.
    pub fn visible_from(&self, member: &Member) -> Seq {
        self.permitted_from(member).max(self.expired.next())
    }

    /// Returns the first seq that `member` may see, ignoring expiry.
    pub fn permitted_from(&self, member: &Member) -> Seq {
        self.history_start(member).max(member.cleared.unwrap_or_default().next())
    }

    /// Returns the first seq that is delivered to a connection of `member`.
    ///
    /// In an encrypted conversation, delivery includes the messages that the member has deleted for
    /// themselves. Some of those may be key changes, which a device that was offline needs in order
    /// to decrypt later messages. The device applies the key changes and discards the rest of the
    /// deleted messages.
    pub fn deliverable_from(&self, member: &Member) -> Seq {
        if self.encryption.is_some() {
            self.addressed_from(member)
        } else {
            self.visible_from(member)
        }
    }

    /// Like [`Self::visible_from`], but ignores whether `member` has deleted the history for
    /// themselves. Receipts use this, because the other members must not learn of that deletion.
    fn addressed_from(&self, member: &Member) -> Seq {
        self.history_start(member).max(self.expired.next())
    }

    /// Returns the highest seq that a receipt can report as delivered or read. This is 0 for a
    /// channel, because channels have no receipts.
    fn last_receipt_seq(&self) -> Seq {
        if self.is_channel() { Seq(0) } else { self.last_seq }
    }

    /// The first seq that the history visibility allows the member to see, ignoring expiry.
    fn history_start(&self, member: &Member) -> Seq {
        self.history_start_after(member.joined_at)
    }

    /// Like [`Self::history_start`], for a member who joined at `joined_at`.
    fn history_start_after(&self, joined_at: Seq) -> Seq {
        match self.kind {
            ConversationKind::Group { history: HistoryVisibility::SinceJoin, .. } => {
                joined_at.next()
            }
            ConversationKind::Group { history: HistoryVisibility::All, .. }
            | ConversationKind::Direct { .. } => Seq(1),
        }
    }
}

/// The kind of a conversation, with the data specific to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConversationKind {
    /// A conversation between two users, or of one user with themselves.
    Direct {
        /// The lower id.
        low: UserId,
        /// The higher id; the same when a user writes to themselves.
        high: UserId,
    },
    /// A named set of members.
    Group {
        /// The group's id.
        group: GroupId,
        /// The display name.
        name: String,
        /// How much history new members see.
        history: HistoryVisibility,
    },
}

/// Which messages a new member of a group can see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryVisibility {
    /// Only messages sent after the member joined.
    SinceJoin,
    /// All messages.
    All,
}

/// A member's role, ordered from least to most privileged. [`ConversationHead::permissions`] says what
/// each may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// An ordinary member.
    Member,
    /// Manages the group's members and content.
    Admin,
    /// Controls the group itself. A managed group has no owner.
    Owner,
}

/// One user's membership in a conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The member's role.
    pub role: Role,
    /// The conversation's last seq when the member joined.
    pub joined_at: Seq,
    /// The number of the change that added the member; 0 for initial members. Joining a channel
    /// records no change, so for a channel this is the number of the first change after the join.
    pub joined_change: ChangeNumber,
    /// Whether the member was added by another user and has not written in the conversation since.
    /// A passive membership does not reveal the member's presence.
    pub passive: bool,
    /// If the member has deleted the conversation for themselves, the last message that is hidden
    /// from them. Private to the member.
    #[serde(default)]
    pub cleared: Option<Seq>,
    /// Whether the member has marked the conversation as unread and has not read it since. Private
    /// to the member.
    #[serde(default)]
    pub marked_unread: bool,
}

impl Member {
    /// Returns a member who has been in the conversation since it was created.
    pub fn initial(role: Role) -> Self {
        Self {
            role,
            joined_at: Seq(0),
            joined_change: ChangeNumber(0),
            passive: false,
            cleared: None,
            marked_unread: false,
        }
    }
}

/// The send state of one device in one conversation, used to enforce sender order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SenderState {
    /// The device's user.
    pub user: UserId,
    /// The order number of the device's last accepted message. Order numbers start at 1.
    pub last_order: OrderNumber,
    /// The fingerprint of that message.
    pub last_message: Fingerprint,
    /// The user's storage usage in this conversation at the time of the device's last accepted
    /// message.
    pub usage: Usage,
}

/// The delivery and read progress of one device:
/// `public_read <= read <= foreground <= delivered <= last_seq`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The device's user.
    pub user: UserId,
    /// The device has received all messages up to this seq.
    pub delivered: Seq,
    /// Like `delivered`, but does not count messages that were confirmed only in the background.
    /// Messages after this seq may still cause a push notification.
    pub foreground: Seq,
    /// The user has read all messages up to this seq on this device.
    pub read: Seq,
    /// The read position that other members see. Hidden reads do not advance it.
    pub public_read: Seq,
    /// The device has received all changes up to this number.
    pub changes: ChangeNumber,
}

impl Cursor {
    /// Creates the cursor of a device that has confirmed nothing yet.
    pub fn new(user: UserId) -> Self {
        let delivered = Seq(0);
        let read = Seq(0);
        let public_read = Seq(0);
        Self { user, delivered, foreground: Seq(0), read, public_read, changes: ChangeNumber(0) }
    }
}

impl Conversation {
    /// Assembles a conversation from its stored rows. Pass its usage rows to [`Self::load_usage`].
    ///
    /// # Panics
    /// If the rows violate an invariant, which rows written by [`apply`] never do.
    pub fn from_parts(
        head: ConversationHead,
        members: BTreeMap<UserId, Member>,
        sender_states: BTreeMap<DeviceId, SenderState>,
        cursors: BTreeMap<DeviceId, Cursor>,
        member_histories: BTreeMap<UserId, MemberHistory>,
    ) -> Self {
        let progress = progress::Progress::compute(&members, &cursors, &member_histories);
        let copies: Vec<_> =
            sender_states.values().map(|one| (one.user.clone(), one.usage)).collect();
        let usage = BTreeMap::new();
        let mut conversation =
            Self { head, members, sender_states, cursors, member_histories, usage, progress };
        copies.into_iter().for_each(|(user, copy)| conversation.load_usage(&user, copy));
        conversation.assert_invariants();
        conversation
    }

    /// Returns whether `user` is currently a member. In a channel, only owners and admins count.
    pub fn is_member(&self, user: &UserId) -> bool {
        self.members.contains_key(user)
    }

    /// Checks that `user` is a member.
    ///
    /// # Errors
    /// As for [`ConversationHead::authorize`].
    pub fn check_member(&self, user: &UserId) -> Result<(), Refusal> {
        self.head.authorize(self.members.get(user).map(|member| member.role), Permissions::NONE)
    }

    /// Checks that message `seq` exists, is visible to `user` and has not expired.
    pub(crate) fn check_visible(&self, user: &UserId, seq: Seq) -> Result<(), Refusal> {
        let in_history =
            self.members.get(user).is_some_and(|member| self.head.permitted_from(member) <= seq);
        if !in_history || seq > self.head.last_seq {
            Err(Refusal::NoSuchMessage)
        } else if seq <= self.head.expired {
            Err(Refusal::MessageExpired)
        } else {
            Ok(())
        }
    }

    /// Returns the first seq that `user` may see, or `None` for a non-member.
    pub fn visible_from(&self, user: &UserId) -> Option<Seq> {
        self.members.get(user).map(|member| self.head.visible_from(member))
    }

    /// Returns the user with whom `user` has this direct conversation. In a conversation with
    /// oneself, that is `user` itself. Returns `None` for a group, or if `user` is not a member.
    pub fn peer_of(&self, user: &UserId) -> Option<&UserId> {
        match &self.head.kind {
            ConversationKind::Direct { low, high } if user == low => Some(high),
            ConversationKind::Direct { low, high } if user == high => Some(low),
            ConversationKind::Direct { .. } | ConversationKind::Group { .. } => None,
        }
    }

    /// Returns the number of unread messages from other users, which is the same on all of the
    /// user's devices.
    ///
    /// `excluded` is the number of messages after [`UserProgress::read`] that do not count as
    /// unread: the user's own messages, and messages without content.
    pub fn unread(&self, user: &UserId, excluded: u64) -> u64 {
        let Some(from) = self.visible_from(user) else {
            return 0;
        };
        let seen = self.user_progress(user).read.0.max(from.0 - 1);
        (self.head.last_seq.0 - seen).saturating_sub(excluded)
    }

    /// Returns the user's furthest progress over all their devices.
    pub fn user_progress(&self, user: &UserId) -> UserProgress {
        self.progress.user_progress(user)
    }

    /// Returns the sum of the conversation's counters, such as its last seq and the positions of
    /// its cursors. Callers compare two sums to detect activity.
    ///
    /// If two states of a conversation have the same devices and the same sum, nobody has written,
    /// received or read anything in between.
    pub fn position_sum(&self) -> u64 {
        let head = [self.head.last_seq.0, self.head.last_change.0, self.head.expired.0];
        let cursors =
            self.cursors.values().flat_map(|it| [it.delivered.0, it.read.0, it.changes.0]);
        let private = self
            .members
            .values()
            .flat_map(|it| [it.cleared.map_or(0, |seq| seq.0 + 1), it.marked_unread.into()]);
        cursors.chain(private).chain(head).fold(0, u64::wrapping_add)
    }

    /// Returns the receipt watermarks: an owned summary of how far all members have received and
    /// read the messages.
    pub fn watermarks(&self) -> ReceiptWatermarks {
        self.progress.watermarks(&self.head)
    }

    /// Returns the seq up to which all members other than `except` have received everything, or the
    /// last seq if there are no other members.
    pub fn delivered_watermark(&self, except: &UserId) -> Seq {
        self.watermarks().delivered(except)
    }

    /// Returns the seq up to which all members other than `except` have publicly read everything,
    /// or the last seq if there are no other members.
    pub fn read_watermark(&self, except: &UserId) -> Seq {
        self.watermarks().read(except)
    }

    /// Returns the members who have received message `seq`, sorted by id. The sender is included
    /// only after confirming their own message.
    pub fn delivered_to(&self, seq: Seq) -> Vec<&UserId> {
        self.members_at_or_past(seq, |progress| progress.delivered)
    }

    /// Returns the members who have read message `seq`, sorted by id. Hidden reads do not count,
    /// and neither do members who could not decrypt the message.
    pub fn read_by(&self, seq: Seq) -> Vec<&UserId> {
        let mut readers = self.members_at_or_past(seq, |progress| progress.public_read);
        let watermarks = self.watermarks();
        readers.retain(|user| !watermarks.is_unreadable_for(seq, user));
        readers
    }

    fn members_at_or_past(
        &self,
        seq: Seq,
        position: impl Fn(&UserProgress) -> Seq,
    ) -> Vec<&UserId> {
        let has_reached = |(user, member): &(&UserId, &Member)| {
            self.head.addressed_from(member) <= seq && position(&self.user_progress(user)) >= seq
        };
        self.members.iter().filter(has_reached).map(|(user, _)| user).collect()
    }

    /// Asserts all invariants of the state. Scans every row, so it is not meant for the per-message
    /// path.
    pub fn assert_invariants(&self) {
        self.assert_rows();
        let derived =
            progress::Progress::compute(&self.members, &self.cursors, &self.member_histories);
        assert_eq!(self.progress, derived);
    }

    fn assert_rows(&self) {
        let last_seq = self.head.last_seq;
        assert!(self.head.created_at <= self.head.last_at, "last_at precedes created_at");
        assert!(self.members.len() <= crate::limits::MEMBERS_MAX, "too many members");
        match &self.head.kind {
            ConversationKind::Direct { low, high } => {
                assert!(low <= high, "the two user ids are sorted");
                let both: BTreeSet<_> = [low, high].into_iter().collect();
                assert!(
                    self.head.deleted || self.members.keys().eq(both),
                    "the two users are the members"
                );
                assert!(last_seq > Seq(0), "a direct conversation begins with a message");
            }
            ConversationKind::Group { .. } => {
                let owned = self.members.values().any(|member| member.role == Role::Owner);
                let needs_owner = !self.members.is_empty() && !self.head.is_managed();
                assert_eq!(owned, needs_owner, "only an ordinary group with members has an owner");
            }
        }
        assert_eq!(last_seq == Seq(0), self.head.chain == Chain::default(), "chain and seq agree");
        assert!(!self.head.deleted || self.members.is_empty(), "a deleted group has no members");
        assert!(self.head.expired <= last_seq, "only existing messages expire");
        let unexpired = self.head.expired.next()..=last_seq;
        assert!(self.head.pins.iter().all(|seq| unexpired.contains(seq)), "a pin has a message");
        assert!(self.head.imported <= last_seq, "only existing messages are imported");
        self.head.encryption.iter().for_each(|encryption| encryption.assert_invariants(&self.head));
        let last_change = self.head.last_change;
        let last_join = if self.head.is_channel() { last_change.next() } else { last_change };
        if let Some(channel) = self.head.channel {
            assert!(self.members.len() as u64 <= channel.member_count, "every member is counted");
            assert!(self.cursors.is_empty(), "a channel has no cursors");
        }
        for member in self.members.values() {
            assert!(member.joined_at <= last_seq && member.joined_change <= last_join);
        }
        for cursor in self.cursors.values() {
            assert!(cursor.public_read <= cursor.read && cursor.read <= cursor.delivered);
            assert!(cursor.read <= cursor.foreground && cursor.foreground <= cursor.delivered);
            assert!(cursor.delivered <= last_seq && cursor.changes <= last_change);
        }
        let sent =
            self.sender_states.values().map(|sender_state| sender_state.last_order.0).sum::<u64>();
        let ended = self.member_histories.values().map(|ended| ended.sent).sum::<u64>();
        let has_unloaded_authors = self.head.is_channel() && sent + ended < last_seq.0;
        assert!(
            sent + ended == last_seq.0 || has_unloaded_authors,
            "every message has one sender state and one order"
        );
    }
}

/// Applies one command to a conversation. It never fails: every state, time and command has an
/// outcome.
///
/// `state` is `None` while the conversation does not exist. A direct conversation is created by its
/// first message, a group by [`Command::CreateGroup`]. `at` is the proposer's clock, clamped so
/// that time never goes backwards within the conversation. Only `state` is modified, and the result
/// lists every row that changed.
pub fn apply(
    state: &mut Option<Conversation>,
    id: ConversationId,
    at: Timestamp,
    command: Command,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    if let Err(refusal) = command.check_size() {
        return refused(refusal);
    }
    let before = state.as_ref().map(|conversation| HeadBefore::from_head(&conversation.head));
    let payer = match &command {
        Command::AcceptInvitation { user, .. }
        | Command::AddMembers { by: user, .. }
        | Command::UpdateGroup { by: user, .. }
        | Command::SetBan { by: user, .. } => Some(user.clone()),
        _ => None,
    };
    let mut authors = LoadedAuthors::default();
    if let Some(conversation) = state.as_mut().filter(|it| it.head.is_channel()) {
        channel::load_members(conversation, prefetched);
        authors = LoadedAuthors::load(conversation, &command, prefetched);
    }
    let mut applied = dispatch(state, id, at, command, prefetched);
    if let Some(conversation) = state {
        usage::update_usage(conversation, id, at, payer.as_ref(), prefetched, &mut applied);
        if conversation.head.is_channel() {
            channel::unload_members(conversation, prefetched, &mut applied);
            authors.unload(conversation, prefetched, &mut applied.writes);
        }
    }
    assert_transition(before, state.as_ref(), &applied);
    applied
}

fn dispatch(
    state: &mut Option<Conversation>,
    id: ConversationId,
    at: Timestamp,
    command: Command,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    match command {
        Command::CreateGroup { .. } => {
            membership::create_group(state, id, at, &NewGroup::from_command(&command), prefetched)
        }
        Command::AddMembers { by, members, passive } => if_exists(state, |group| {
            membership::add_members(group, id, at, &by, &members, passive, prefetched)
        }),
        Command::RemoveMember { by, member } => if_exists(state, |group| {
            let required = if by == member { Permission::Leave } else { Permission::Remove };
            membership::remove_member(group, id, at, &by, &member, required, prefetched)
        }),
        Command::AcceptInvitation { user, inviter, invitation } => if_exists(state, |group| {
            admission::accept_invitation(group, id, at, &user, &inviter, invitation, prefetched)
        }),
        Command::RevokeInvitation { by, inviter, invitation } => if_exists(state, |group| {
            admission::revoke_invitation(group, at, &by, &inviter, invitation, prefetched)
        }),
        Command::SetBan { by, user, banned } => if_exists(state, |group| {
            admission::set_ban(group, id, at, &by, &user, banned, prefetched)
        }),
        Command::DeleteGroup { by } => {
            if_exists(state, |group| membership::delete_group(group, id, &by))
        }
        Command::SetBlock { by, user, blocked } => {
            blocks::set(id, at, by, user, blocked, prefetched.blocks)
        }
        Command::UpdateGroup { by, name, custom, settings } => {
            if_exists(state, |group| membership::update(group, id, at, &by, name, custom, settings))
        }
        Command::SetRole { by, member, role } => {
            if_exists(state, |group| membership::set_role(group, id, at, &by, &member, role))
        }
        Command::SetRetention { by, retention } => if_exists(state, |conversation| {
            blocks::check_not_blocked(conversation, &by, prefetched)
                .map_or_else(refused, |()| retention::set(conversation, id, at, &by, retention))
        }),
        Command::MarkExpired { up_to } => {
            if_exists(state, |conversation| retention::mark_expired(&mut conversation.head, up_to))
        }
        Command::Expire { up_to, cluster_retention } => if_exists(state, |conversation| {
            retention::expire(conversation, at, up_to, cluster_retention, prefetched)
        }),
        Command::Cleanup(command) => if_exists(state, |conversation| {
            cleanup::apply(conversation, id, at, command, prefetched)
        }),
        Command::Send(message) => send::send(state, id, at, message, prefetched),
        Command::ImportReaction { user, reaction } => if_exists(state, |conversation| {
            import::import_reaction(conversation, id, &user, reaction, prefetched)
        }),
        Command::Import { message, sent_at, .. } => {
            import::import(state, id, message, sent_at, prefetched)
        }
        Command::Change(change) => if_exists(state, |conversation| {
            changes::apply_op(conversation, id, at, &change, prefetched)
        }),
        Command::Confirm { user, device, seq, read, hidden, unreadable } => {
            if_exists(state, |conversation| {
                let read = confirm::ReadMode::from_flags(read, hidden);
                let mut applied = confirm::confirm(
                    conversation,
                    &user,
                    device,
                    seq,
                    read,
                    &unreadable,
                    prefetched,
                );
                if read.is_read() && matches!(applied.outcome, Outcome::Accepted(_)) {
                    private::unmark_after_read(conversation, &user, &mut applied);
                }
                applied
            })
        }
        Command::ClearHistory { user, up_to } => {
            if_exists(state, |conversation| private::clear_history(conversation, &user, up_to))
        }
        Command::MarkUnread { user, marked } => {
            if_exists(state, |conversation| private::mark_unread(conversation, &user, marked))
        }
        Command::ConfirmInBackground { user, device, seq } => if_exists(state, |conversation| {
            confirm::confirm_in_background(conversation, &user, device, seq, prefetched)
        }),
        Command::ConfirmChanges { user, device, change } => if_exists(state, |conversation| {
            confirm::confirm_changes(conversation, &user, device, change)
        }),
    }
}

/// Runs `apply` on the conversation, or refuses the command if there is none.
fn if_exists(
    state: &mut Option<Conversation>,
    apply: impl FnOnce(&mut Conversation) -> ApplyResult,
) -> ApplyResult {
    state.as_mut().map_or_else(|| refused(Refusal::NoSuchConversation), apply)
}

/// The head fields before a command, for the assertions that run after it.
struct HeadBefore {
    last_seq: Seq,
    last_at: Timestamp,
    chain: Chain,
    last_change: ChangeNumber,
    last_change_at: Timestamp,
    expired: Seq,
    encryption: Option<EncryptionState>,
}

impl HeadBefore {
    fn from_head(head: &ConversationHead) -> Self {
        Self {
            last_seq: head.last_seq,
            last_at: head.last_at,
            chain: head.chain,
            last_change: head.last_change,
            last_change_at: head.last_change_at,
            expired: head.expired,
            encryption: head.encryption,
        }
    }

    /// The values for a conversation that does not exist yet.
    fn empty() -> Self {
        Self {
            last_seq: Seq(0),
            last_at: Timestamp(0),
            chain: Chain::default(),
            last_change: ChangeNumber(0),
            last_change_at: Timestamp(0),
            expired: Seq(0),
            encryption: None,
        }
    }
}

/// Asserts the invariants of one state transition, in time independent of the conversation's size.
fn assert_transition(
    before: Option<HeadBefore>,
    after: Option<&Conversation>,
    applied: &ApplyResult,
) {
    let accepted = matches!(applied.outcome, Outcome::Accepted(_));
    assert!(accepted || applied.writes.is_empty(), "only accepted commands write rows");
    assert!(accepted || applied.event.is_none(), "only accepted commands emit events");
    assert!(accepted || applied.outbox.is_empty(), "only accepted commands add to the outbox");
    let Some(after) = after else {
        assert!(before.is_none(), "a conversation's head is never deleted");
        assert!(!accepted || applied.writes.blocks.is_some(), "only blocks need no conversation");
        return;
    };
    let existed = before.is_some();
    let before = before.unwrap_or_else(HeadBefore::empty);
    assert_change(&before, &after.head, applied);
    assert_expired(&before, &after.head, applied);
    let body = applied.writes.message.as_ref().map(|message| &message.body);
    encryption::assert_transition(before.encryption, after.head.encryption, body);
    assert!(existed || applied.writes.head, "a new conversation writes its head");
    // The first imported message may be older than its group, so this is the one case in which the
    // conversation's time may go backwards.
    let starts_import = before.last_seq == Seq(0) && after.head.imported == Seq(1);
    let monotonic = before.last_at <= after.head.last_at || starts_import;
    assert!(monotonic || planted::bug(planted::Bug::TimeNotClamped), "time is monotonic");
    match &applied.writes.message {
        Some(message) => {
            assert_eq!(after.head.last_seq, before.last_seq.next(), "seqs have no gaps");
            assert_eq!(message.seq, after.head.last_seq, "the message has the new seq");
            let dedup = applied.writes.dedup.map(|dedup| (dedup.seq, dedup.order));
            assert_eq!(
                dedup,
                Some((message.seq, message.order)),
                "the dedup record matches the message"
            );
            assert_eq!(message.chain, after.head.chain, "the head has the message's chain value");
            assert_eq!(message.at, after.head.last_at, "the head has the message's time");
            let extended = before.chain != after.head.chain;
            assert!(
                extended || planted::bug(planted::Bug::ChainNotExtended),
                "a message extends the chain"
            );
        }
        None => {
            assert!(applied.writes.dedup.is_none(), "only messages have send dedup records");
            assert_eq!(after.head.last_seq, before.last_seq, "only messages consume seqs");
            assert_eq!(after.head.chain, before.chain, "only messages extend the chain");
        }
    }
}

/// Asserts that change numbers have no gaps, and that a command advances the change number only if
/// it writes a change.
fn assert_change(before: &HeadBefore, after: &ConversationHead, applied: &ApplyResult) {
    assert!(before.last_change_at <= after.last_change_at, "time is monotonic");
    let Some(writes) = &applied.writes.change else {
        assert_eq!(after.last_change, before.last_change, "only changes consume change numbers");
        return;
    };
    let change = &writes.change;
    assert_eq!(change.number, before.last_change.next(), "change numbers have no gaps");
    assert_eq!(change.number, after.last_change, "the head has the change's number");
    assert_eq!((change.at, change.after), (after.last_change_at, after.last_seq));
    assert!(applied.writes.head && applied.writes.message.is_none());
    assert_eq!(
        writes.patch.is_some(),
        change.kind.seq().is_some() && !matches!(change.kind, crate::ChangeKind::Pinned { .. }),
        "only edits, deletions and reactions write a patch"
    );
    let deleted = matches!(change.kind, crate::change::ChangeKind::Deleted { .. });
    assert_eq!(writes.erased_message.is_some(), deleted, "only deletions erase");
}

/// Asserts that `head.expired` never decreases, and that it advances only if the same command
/// erases the expired messages.
fn assert_expired(before: &HeadBefore, after: &ConversationHead, applied: &ApplyResult) {
    let Some(expired) = &applied.writes.expired else {
        assert_eq!(after.expired, before.expired, "only Expire moves the expiry point");
        return;
    };
    assert!(before.expired < after.expired && after.expired == expired.up_to);
    assert!(applied.writes.head && applied.writes.message.is_none());
    assert_eq!(expired.removed.len() as u64, after.expired.0 - before.expired.0);
}

fn refused(refusal: Refusal) -> ApplyResult {
    outcome_only(Outcome::Refused(refusal))
}

/// A result with no event and no writes.
fn outcome_only(outcome: Outcome) -> ApplyResult {
    ApplyResult { outcome, event: None, writes: Default::default(), outbox: Vec::new() }
}

/// The commit info of a command that adds no message, change or confirmation.
fn head_info(head: &ConversationHead) -> CommitInfo {
    CommitInfo { seq: head.last_seq, at: head.last_at, ..CommitInfo::default() }
}

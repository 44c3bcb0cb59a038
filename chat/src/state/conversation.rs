//! The state of one conversation, and queries on it.
//!
//! The state mirrors the stored rows: a head (the conversation's metadata), the members, and a
//! sender state and a cursor per device. Messages are not part of the state. An accepted message is
//! returned in the [`WriteSet`](crate::WriteSet). Whatever a later command needs to know about that
//! message is passed in through [`PrefetchedRows`](crate::PrefetchedRows).
//!
//! When a member is removed, their sender states and cursors are kept. If the member rejoins, their
//! devices therefore keep their message counters and their delivery and read progress. Once a
//! device's session has ended, its rows are merged into the user's [`MemberHistory`].

use std::collections::{BTreeMap, BTreeSet};

use super::cursor::{Cursor, MemberHistory, SenderState, UserProgress};
use super::head::{ConversationHead, ConversationKind};
use super::member::{Member, Role};
use super::progress::{Progress, ReceiptWatermarks};
use crate::digest::Chain;
use crate::id::{DeviceId, UserId};
use crate::number::{Seq, Timestamp};
use crate::usage::Usage;

/// The state of one conversation.
///
/// The fields are public for reading. Only [`apply`](crate::apply) may change them, because derived state must be
/// updated with them. For a channel, this struct does not include the sender states, histories and
/// usage that are stored in [`ChannelAuthor`](crate::ChannelAuthor) rows.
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
    pub(crate) progress: Progress,
}

impl Conversation {
    /// Assembles a conversation from its stored rows. Pass its usage rows to [`Self::load_usage`].
    ///
    /// # Panics
    /// If the rows violate an invariant, which rows written by [`apply`](crate::apply) never do.
    pub fn from_parts(
        head: ConversationHead,
        members: BTreeMap<UserId, Member>,
        sender_states: BTreeMap<DeviceId, SenderState>,
        cursors: BTreeMap<DeviceId, Cursor>,
        member_histories: BTreeMap<UserId, MemberHistory>,
    ) -> Self {
        let progress = Progress::compute(&members, &cursors, &member_histories);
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
        let derived = Progress::compute(&self.members, &self.cursors, &self.member_histories);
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

    /// Loads a stored copy of a user's usage, from a usage row or a sender state. If several copies
    /// are loaded, the newest is kept.
    pub fn load_usage(&mut self, user: &UserId, stored: Usage) {
        let newest = self.usage.get(user).map_or(Timestamp(0), |usage| usage.current.changed_at);
        if stored.current.changed_at > newest {
            self.usage.insert(user.clone(), stored);
        }
    }
}

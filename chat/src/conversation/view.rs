//! Provides a view of a conversation from which a reader can report receipts without loading the
//! rows of all members.
//!
//! A [`ReceiptSummary`] is a pure function of the members and their cursors, so sending a message
//! does not change it. A large group stores the summary in a separate row. It also stores each
//! member's progress in that member's row. Reading a [`ConversationView`] therefore takes only a
//! few point reads (decision 0043).

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::id::UserId;
use crate::number::Seq;
use crate::state::{
    ChannelMember, Conversation, ConversationHead, LowestTwo, Member, ReceiptWatermarks,
    UnreadableByMember, UserProgress,
};

/// The largest conversation, in members, that stores no `ReceiptSummary`. Such a conversation has
/// few enough rows to scan, and a confirmation in it writes only the device's cursor.
pub const MEMBERS_WITHOUT_SUMMARY_MAX: usize = 16;

/// A histogram of the members' positions: pairs of a seq and the number of members at that seq, in
/// ascending order of seq.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeqHistogram(pub Vec<(Seq, u64)>);

impl SeqHistogram {
    fn from_positions(mut positions: Vec<Seq>) -> Self {
        positions.sort_unstable();
        Self(positions.chunk_by(Seq::eq).map(|run| (run[0], run.len() as u64)).collect())
    }

    /// Returns the number of members whose position is `seq` or higher.
    fn count_at_or_above(&self, seq: Seq) -> u64 {
        self.0.iter().rev().take_while(|(at, _)| *at >= seq).map(|(_, count)| count).sum()
    }
}

/// How far the members of a conversation have received and read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiptSummary {
    /// A histogram of where each member's visible history starts. A member's value is the seq after
    /// which they may see messages: the last seq when they joined, or 0 if the whole history is
    /// visible.
    pub visible_after: SeqHistogram,
    /// A histogram of the members' delivered positions. If a member's position is below that
    /// member's `visible_after` seq, the member is counted at the `visible_after` seq instead.
    pub delivered: SeqHistogram,
    /// A histogram of the members' public read positions. If a member's position is below that
    /// member's `visible_after` seq, the member is counted at the `visible_after` seq instead.
    pub read: SeqHistogram,
    /// The members who are furthest behind in delivery.
    pub delivered_watermark: LowestTwo,
    /// The members who are furthest behind in reading.
    pub read_watermark: LowestTwo,
    /// For each member, the messages that the member could not decrypt. Only messages up to the
    /// member's public read position are included.
    pub unreadable: Arc<UnreadableByMember>,
}

/// A conversation's head and receipts, and the membership and progress of some users.
///
/// A view is read for a given set of users. It treats any other user as a non-member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationView {
    /// The conversation's head.
    pub head: ConversationHead,
    /// The receipts of all members.
    pub receipts: ReceiptSummary,
    /// The membership and progress of each user for whom the view was read, if that user is a
    /// member.
    pub members: BTreeMap<UserId, (Member, UserProgress)>,
}

impl Conversation {
    /// Returns whether the conversation stores its [`ReceiptSummary`] and its members' progress.
    pub fn stores_receipts(&self) -> bool {
        !self.head.is_channel() && self.members.len() > MEMBERS_WITHOUT_SUMMARY_MAX
    }

    /// Summarises the members' progress, in one pass over them.
    pub fn receipt_summary(&self) -> ReceiptSummary {
        if self.head.is_channel() {
            return ReceiptSummary::default();
        }
        let [mut visible_after, mut delivered, mut read] =
            [(); 3].map(|()| Vec::with_capacity(self.members.len()));
        // Both maps are sorted by user, so iterating over them together avoids one lookup per
        // member.
        let mut users = self.progress.users().iter().peekable();
        for (user, member) in &self.members {
            while users.next_if(|(other, _)| *other < user).is_some() {}
            let progress = users.next_if(|(other, _)| *other == user);
            let progress = progress.map(|(_, progress)| *progress).unwrap_or_default();
            let last_invisible = Seq(self.head.history_start(member).0 - 1);
            visible_after.push(last_invisible);
            delivered.push(progress.delivered.max(last_invisible));
            read.push(progress.public_read.max(last_invisible));
        }
        let watermarks = self.watermarks();
        ReceiptSummary {
            visible_after: SeqHistogram::from_positions(visible_after),
            delivered: SeqHistogram::from_positions(delivered),
            read: SeqHistogram::from_positions(read),
            delivered_watermark: watermarks.delivered,
            read_watermark: watermarks.read,
            unreadable: watermarks.unreadable,
        }
    }

    /// Returns the view for `users`. For a channel, use [`ConversationView::of_channel`].
    pub fn view<'a>(&self, users: impl IntoIterator<Item = &'a UserId>) -> ConversationView {
        let entry = |user: &UserId| {
            Some((user.clone(), (*self.members.get(user)?, self.user_progress(user))))
        };
        let members = users.into_iter().filter_map(entry).collect();
        ConversationView { head: self.head.clone(), receipts: self.receipt_summary(), members }
    }
}

impl ConversationView {
    /// Builds the view of a channel from its head and from member `rows`.
    ///
    /// The rows were read after the head, so they may be newer. Anything in them that refers to
    /// messages after the head's last seq is ignored.
    pub fn of_channel(
        head: ConversationHead,
        rows: impl IntoIterator<Item = (UserId, ChannelMember)>,
    ) -> Self {
        let entry = |(user, ChannelMember { member, read }): (UserId, ChannelMember)| {
            let read = read.min(head.last_seq);
            let progress =
                UserProgress { delivered: read, foreground: read, read, public_read: Seq(0) };
            let is_member = !head.deleted && member.joined_at <= head.last_seq;
            is_member.then_some((user, (member, progress)))
        };
        let members = rows.into_iter().filter_map(entry).collect();
        Self { head, receipts: ReceiptSummary::default(), members }
    }

    /// Returns the number of members of the conversation.
    pub fn member_count(&self) -> usize {
        match self.head.channel {
            Some(_) if self.head.deleted => 0,
            Some(channel) => channel.member_count as usize,
            None => self.receipts.visible_after.count_at_or_above(Seq(0)) as usize,
        }
    }

    /// Returns whether `user` was added after the conversation's creation and after its last message.
    pub fn has_just_joined(&self, user: &UserId) -> bool {
        self.members.get(user).is_some_and(|(member, _)| {
            member.joined_change.0 > 0 && member.joined_at == self.head.last_seq
        })
    }

    /// Returns the first seq that `user` may see, or `None` for a non-member.
    pub fn visible_from(&self, user: &UserId) -> Option<Seq> {
        self.members.get(user).map(|(member, _)| self.head.visible_from(member))
    }

    /// Returns the pinned messages that `user` may see, oldest first.
    pub fn pins(&self, user: &UserId) -> Vec<Seq> {
        let first = self.visible_from(user);
        first.into_iter().flat_map(|first| self.head.pins.range(first..).copied()).collect()
    }

    /// Returns a member's furthest progress over all their devices.
    pub fn user_progress(&self, user: &UserId) -> UserProgress {
        let progress = self.members.get(user).map(|(_, progress)| *progress);
        progress.map(|it| it.at_least(self.head.imported)).unwrap_or_default()
    }

    /// Returns the seq after which messages count as new for `user`, or `None` for a non-member. A
    /// message counts as new if the user may see it and was a member when it was sent.
    pub fn news_after(&self, user: &UserId) -> Option<Seq> {
        let (member, _) = self.members.get(user)?;
        let known = member.joined_at.max(member.cleared.unwrap_or_default());
        Some(known.max(self.head.expired).max(self.head.imported))
    }

    /// Returns how far all members have received and read.
    pub fn watermarks(&self) -> ReceiptWatermarks {
        ReceiptWatermarks {
            delivered: self.receipts.delivered_watermark.clone(),
            read: self.receipts.read_watermark.clone(),
            last_seq: self.head.last_receipt_seq(),
            imported: self.head.imported,
            unreadable: Arc::clone(&self.receipts.unreadable),
        }
    }

    /// Like [`Conversation::delivered_to`], among the users for whom the view was read.
    pub fn delivered_to(&self, seq: Seq) -> Vec<&UserId> {
        self.members_at_or_past(seq, |progress| progress.delivered)
    }

    /// Like [`Conversation::read_by`], among the users for whom the view was read.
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
        if self.head.is_channel() {
            return Vec::new();
        }
        let reached = self.members.iter().filter(|(user, (member, _))| {
            self.head.addressed_from(member) <= seq && position(&self.user_progress(user)) >= seq
        });
        reached.map(|(user, _)| user).collect()
    }

    /// Returns how many members other than `except` have received message `seq`, and how many have
    /// publicly read it.
    ///
    /// These are the members that [`Conversation::delivered_to`] and [`Conversation::read_by`]
    /// return.
    pub fn receipt_counts(&self, seq: Seq, except: &UserId) -> (u64, u64) {
        if seq <= self.head.expired {
            return (0, 0);
        }
        // The histograms count a member who joined too late to see the message at or above `seq`,
        // as if that member had received and read it. Count those members, so that they can be
        // subtracted from both results.
        let joined_later = self.receipts.visible_after.count_at_or_above(seq);
        let is_visible = self
            .members
            .get(except)
            .is_some_and(|(member, _)| self.head.addressed_from(member) <= seq);
        if seq <= self.head.imported {
            let all =
                (self.member_count() as u64).saturating_sub(joined_later + u64::from(is_visible));
            return (all, all);
        }
        let count = |all: &SeqHistogram, own: Seq| {
            let excluded = joined_later + u64::from(is_visible && own >= seq);
            all.count_at_or_above(seq).saturating_sub(excluded)
        };
        let receipts = &self.receipts;
        let own = self.user_progress(except);
        let unreadable = receipts.unreadable.iter().filter(|(user, member)| {
            let may_see = self.head.history_start_after(member.joined_at) <= seq;
            *user != except && may_see && member.ranges.contains(seq)
        });
        let read = count(&receipts.read, own.public_read).saturating_sub(unreadable.count() as u64);
        (count(&receipts.delivered, own.delivered), read)
    }
}

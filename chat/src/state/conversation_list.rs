//! The head and the entries of a user's conversation list. `user/conversation_list.rs` has the rules,
//! and defines live and dormant entries.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::id::{DeviceId, GroupId, UserId};
use crate::limits::{UNREAD_MAX, UNSOLICITED_PERIOD_MS};
use crate::number::{ChangeNumber, Seq, Timestamp};
use crate::tag::Tag;
use crate::unread::{Unread, UserHash};

/// The size of [`ListHead::frequent_adders`].
const FREQUENT_ADDERS_MAX: usize = 8;

/// The version of one user's conversation list: a counter of the list's changes.
///
/// The counter stays at 0 until a device signs in, or a summary is stored, woken or discarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListVersion(pub u64);

/// Identifies the change of a conversation that caused its dormant list entries to be woken. These
/// ids are only compared for equality.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WakeId(pub u64);

/// What is stored about a user's list as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListHead {
    /// The list's current version. It advances when the list changes or a device signs in.
    pub version: ListVersion,
    /// The total of the unread counts in the entries' summaries. Each entry contributes only the
    /// messages that [count at its notification level](NotificationLevel::counted).
    pub unread: UnreadTotal,
    /// The devices that are known to confirm changes, such as edits and reactions.
    ///
    /// A device is added when a conversation's summary is stored, if it has confirmed at least one
    /// change in that conversation.
    pub confirms_changes: BTreeSet<DeviceId>,
    /// How many conversations other users have recently added to this list.
    pub unsolicited: UnsolicitedCount,
    /// The users who have added this user to the most groups, each with their number of groups.
    /// Only the groups that are counted in `unsolicited` are considered.
    ///
    /// To stay small, the map has at most eight counters. When a ninth adder appears, every counter
    /// is decremented, as in the Misra-Gries algorithm. A count can therefore be too low by up to a
    /// ninth of the total.
    #[serde(default)]
    pub frequent_adders: BTreeMap<UserHash, u64>,
}

impl ListHead {
    /// Returns how many groups `adder` has added in the period that includes `now`. The count is
    /// approximate and may be somewhat too low.
    pub fn groups_added_by(&self, adder: &UserId, now: Timestamp) -> u64 {
        let count = self.frequent_adders.get(&UserHash::new(adder));
        count.filter(|_| now < self.unsolicited.until).copied().unwrap_or(0)
    }

    /// Counts an addition by another user.
    pub(crate) fn count_unsolicited(
        &mut self,
        at: Timestamp,
        to: &ListTarget,
        adder: Option<Adder>,
    ) {
        if at >= self.unsolicited.until {
            self.frequent_adders.clear();
        }
        self.unsolicited = self.unsolicited.at(at);
        match to {
            ListTarget::Peer(_) => self.unsolicited.direct += 1,
            ListTarget::Group(_) => self.unsolicited.groups += 1,
        }
        let (Some(adder), ListTarget::Group(_)) = (adder, to) else { return };
        *self.frequent_adders.entry(adder.user).or_default() += 1;
        if self.frequent_adders.len() > FREQUENT_ADDERS_MAX {
            self.frequent_adders.values_mut().for_each(|count| *count = count.saturating_sub(1));
            self.frequent_adders.retain(|_, count| *count > 0);
        }
    }

    /// Subtracts the groups to which `adder` has added this user from the user's count of
    /// unsolicited groups.
    ///
    /// That count has one limit for all adders together. After this call, the groups of `adder` no
    /// longer count against that limit.
    pub(crate) fn refund_additions_of(&mut self, adder: &UserId) {
        let count = self.frequent_adders.remove(&UserHash::new(adder)).unwrap_or(0);
        self.unsolicited.groups = self.unsolicited.groups.saturating_sub(count);
    }

    /// Increments the list's version and returns it.
    pub(crate) fn advance(&mut self) -> ListVersion {
        self.version.0 += 1;
        self.version
    }
}

/// Identifies a user who added someone to a group, or started a direct conversation with someone,
/// without that person asking for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adder {
    /// Who it was.
    pub user: UserHash,
    /// Whether the conversation is a channel.
    pub is_channel: bool,
}

impl Adder {
    /// Names `user` as the adder.
    pub fn new(user: &UserId, is_channel: bool) -> Self {
        Self { user: UserHash::new(user), is_channel }
    }
}

/// Which messages of a conversation cause push notifications and count in the user's badge. The
/// levels are ordered from fewest to most notifications.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum NotificationLevel {
    /// No message: the conversation is muted.
    None,
    /// Only messages that mention the user, either by name or by mentioning all members.
    Mentions,
    /// Every message.
    #[default]
    All,
}

impl NotificationLevel {
    /// Returns the level that the flags `muted` and `mentions_only` stand for. Rows, commands and
    /// frames represent a level as these two flags.
    pub fn from_flags(muted: bool, mentions_only: bool) -> Self {
        match (muted, mentions_only) {
            (true, _) => Self::None,
            (false, true) => Self::Mentions,
            (false, false) => Self::All,
        }
    }

    /// Returns how much a conversation with this notification level adds to the user's unread
    /// badge. `unread` is the conversation's unread count, and `mentions` is how many of those
    /// messages mention the user.
    pub fn counted(self, unread: Unread, mentions: u64) -> Unread {
        match self {
            Self::None => Unread::default(),
            Self::Mentions => {
                Unread { count: mentions, is_capped: mentions >= UNREAD_MAX, ..unread }
            }
            Self::All => unread,
        }
    }
}

/// A sum of the unread counts of conversations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadTotal {
    /// The unread messages.
    pub messages: u64,
    /// The number of conversations that have unread messages or are marked as unread.
    pub conversations: u64,
    /// The conversations whose count is [capped](Unread::is_capped).
    pub capped: u64,
}

impl UnreadTotal {
    /// Adds the count of one conversation.
    pub fn add(&mut self, unread: Unread) {
        self.messages += unread.count;
        self.conversations += u64::from(unread.is_shown());
        self.capped += u64::from(unread.is_capped);
    }

    /// Subtracts the count of one conversation, which must have been added before.
    pub fn remove(&mut self, unread: Unread) {
        self.messages = self.messages.saturating_sub(unread.count);
        self.conversations = self.conversations.saturating_sub(u64::from(unread.is_shown()));
        self.capped = self.capped.saturating_sub(u64::from(unread.is_capped));
    }
}

/// The conversations that other users have added to a list within one period of
/// [`UNSOLICITED_PERIOD_MS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsolicitedCount {
    /// When the period ends.
    pub until: Timestamp,
    /// The groups and channels.
    pub groups: u64,
    /// The direct conversations.
    pub direct: u64,
}

impl UnsolicitedCount {
    /// Returns the count of the period that includes `now`.
    #[must_use]
    pub fn at(self, now: Timestamp) -> Self {
        let until = Timestamp(now.0.saturating_add(UNSOLICITED_PERIOD_MS));
        if now < self.until { self } else { Self { until, groups: 0, direct: 0 } }
    }
}

/// What an entry in a user's conversation list refers to: the other user of a direct conversation,
/// or a group.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ListTarget {
    /// The other user of a direct conversation.
    Peer(UserId),
    /// A group.
    Group(GroupId),
}

/// An entry in a user's conversation list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationListEntry {
    /// The peer or group that the conversation is with.
    pub to: ListTarget,
    /// When the entry was added.
    pub at: Timestamp,
    /// The number of the conversation's change that added the user as a member. It is 0 if there
    /// was no such change, or if the number is unknown.
    pub joined: ChangeNumber,
    /// For a group or a channel: the other user who added this user to it, if that is known.
    #[serde(default)]
    pub adder: Option<Adder>,
    /// Whether the conversation's messages cause no push notifications.
    pub muted: bool,
    /// Whether only messages that mention the user cause push notifications. Never set together
    /// with `muted`.
    #[serde(default)]
    pub mentions_only: bool,
    /// Whether the user keeps it at the top of their list.
    pub pinned: bool,
    /// Whether the user has archived the conversation.
    pub archived: bool,
    /// The list's version at the entry's last change.
    pub version: ListVersion,
    /// A summary of the conversation from when the entry last became dormant. A channel's entry
    /// never becomes dormant.
    pub summary: Option<EntrySummary>,
    /// The group's tags when the summary was made. The list keeps a separate index of its entries
    /// for each tag.
    #[serde(default)]
    pub tags: BTreeSet<Tag>,
    /// Whether the conversation has changed since the summary was made.
    ///
    /// The outdated summary is kept. A device that signed in after the summary was made derives its
    /// starting point from it: the seq after which the device receives messages.
    #[serde(default)]
    pub is_woken: bool,
    /// Identifies the last change of the conversation that woke the entry, so that a repeated wake
    /// for the same change is ignored.
    #[serde(default)]
    pub last_wake: WakeId,
    /// The devices that had not confirmed all messages and changes when the summary was made.
    pub behind: BTreeSet<DeviceId>,
    /// The saved starting points of the user's devices, keyed by [`Device::list_version`](crate::Device::list_version). A device
    /// receives the messages after its starting point.
    ///
    /// A device's starting point is derived from the summary that this entry had when the device
    /// signed in. An update of the entry may replace that summary, so each update first saves the
    /// starting points in this map. A device that signed in after the last update is not in the map
    /// yet.
    pub device_starts: BTreeMap<ListVersion, Seq>,
    /// Messages up to this seq need no further notification on any push registration.
    pub notified: Seq,
}

impl ConversationListEntry {
    /// Returns an entry without flags or summary.
    pub fn new(to: ListTarget, at: Timestamp, joined: ChangeNumber) -> Self {
        Self {
            to,
            at,
            joined,
            adder: None,
            muted: false,
            mentions_only: false,
            pinned: false,
            archived: false,
            version: ListVersion(0),
            summary: None,
            tags: BTreeSet::new(),
            is_woken: false,
            last_wake: WakeId(0),
            behind: BTreeSet::new(),
            device_starts: BTreeMap::new(),
            notified: Seq(0),
        }
    }

    /// Returns whether a request must look up the conversation, because no summary describes it.
    pub fn is_live(&self) -> bool {
        self.summary.is_none() || self.is_woken
    }

    /// Returns what the entry contributes to [`ListHead::unread`].
    pub fn counted_unread(&self) -> Unread {
        let summary = self.summary.unwrap_or_default();
        self.notifications().counted(summary.unread, summary.mentions)
    }

    /// Returns which of the conversation's messages notify the user.
    pub fn notifications(&self) -> NotificationLevel {
        NotificationLevel::from_flags(self.muted, self.mentions_only)
    }

    /// Returns whether any message that the summary covers may need a push notification.
    pub(crate) fn may_notify(&self) -> bool {
        match self.notifications() {
            NotificationLevel::None => false,
            NotificationLevel::Mentions => self.is_live() || self.counted_unread().count > 0,
            NotificationLevel::All => true,
        }
    }

    /// Returns the time by which the indexes sort the entry.
    pub fn last_activity(&self) -> Timestamp {
        match self.summary {
            Some(summary) => last_activity(summary.last_at, summary.has_just_joined, self.at),
            None => self.at,
        }
    }

    /// Returns the tags under which the entry is indexed.
    pub fn indexed_tags(&self) -> impl Iterator<Item = &Tag> {
        self.tags.iter().filter(|_| self.summary.is_some_and(|summary| !summary.is_unlisted))
    }

    /// Returns the indexes that have the entry.
    pub fn indexes(&self) -> impl Iterator<Item = ListIndex> {
        ListIndex::ALL.into_iter().filter(|index| match (index, self.summary) {
            (ListIndex::Live, _) => self.is_live(),
            (ListIndex::Encrypted, Some(summary)) => summary.encrypted,
            (_, None | Some(EntrySummary { is_unlisted: true, .. })) => false,
            (ListIndex::Unarchived, Some(_)) => !self.archived,
            (ListIndex::Archived, Some(_)) => self.archived,
            (ListIndex::Pinned, Some(_)) => self.pinned,
            (ListIndex::Unread, Some(summary)) => summary.unread.is_shown(),
            (ListIndex::Undelivered, Some(summary)) => summary.delivered < summary.last_seq,
            (ListIndex::Unnotified, Some(summary)) => self.notified < summary.last_seq,
        })
    }

    /// Returns the highest seq that the entry refers to.
    pub fn highest_seq(&self) -> Seq {
        let last_seq = self.summary.map(|summary| summary.last_seq);
        self.device_starts.values().copied().chain(last_seq).fold(self.notified, Seq::max)
    }

    /// Lowers every position to `last_seq`, because the conversation has lost its later messages.
    pub fn rewind(&mut self, last_seq: Seq) {
        let summary = self.summary.iter_mut();
        let of_summary =
            summary.flat_map(|it| [&mut it.last_seq, &mut it.delivered, &mut it.unseen]);
        for seq in of_summary.chain(self.device_starts.values_mut()).chain([&mut self.notified]) {
            *seq = last_seq.min(*seq);
        }
    }
}

/// Returns the time by which a list sorts a conversation. This is normally `last_at`, the time of
/// the last message.
///
/// A group that the user [has just joined](crate::ConversationView::has_just_joined) is new to them
/// even if its last message is old, so it is sorted by the time at which its entry was added.
pub fn last_activity(last_at: Timestamp, has_just_joined: bool, added_at: Timestamp) -> Timestamp {
    if has_just_joined { last_at.max(added_at) } else { last_at }
}

/// An index over a user's conversation list: a subset of the entries, sorted by [their last
/// activity](ConversationListEntry::last_activity).
///
/// A variant's number is part of a storage key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListIndex {
    /// The [live](ConversationListEntry::is_live) entries.
    ///
    /// All other indexes are computed from the summaries that the entries store. Those indexes
    /// therefore omit an entry that has no summary. They may also be out of date for a woken entry,
    /// whose conversation has changed since the summary was made.
    Live = 0,
    /// Those that are not archived.
    Unarchived = 1,
    /// Those that are archived.
    Archived = 2,
    /// Those that are pinned.
    Pinned = 3,
    /// Those with unread messages, or marked as unread.
    Unread = 4,
    /// Those with messages that no device has received.
    Undelivered = 5,
    /// The entries with messages that may still need a push notification.
    Unnotified = 6,
    /// The entries of end-to-end encrypted conversations, which a new device must join. This is the
    /// only index that has [unlisted](EntrySummary::is_unlisted) entries.
    Encrypted = 7,
}

impl ListIndex {
    /// Every index.
    pub const ALL: [Self; 8] = [
        Self::Live,
        Self::Unarchived,
        Self::Archived,
        Self::Pinned,
        Self::Unread,
        Self::Undelivered,
        Self::Unnotified,
        Self::Encrypted,
    ];
}

/// The summary of a conversation that is stored in its dormant list entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntrySummary {
    /// Orders the summaries that were stored without an
    /// [entry version](crate::SummaryUpdate::entry_version): a later one has a higher number. It is
    /// 0 in all other summaries.
    pub round: u64,
    /// The value of [`Conversation::position_sum`](crate::Conversation::position_sum) when the
    /// summary was made.
    ///
    /// After a restore, it is compared with the conversation's current sum to check that the
    /// summary is still accurate.
    pub position_sum: u64,
    /// When the last message was accepted, or the conversation created.
    pub last_at: Timestamp,
    /// The seq of the last message.
    pub last_seq: Seq,
    /// The highest seq that any of the user's devices has received. If the user sent all the
    /// messages after that seq, this is `last_seq` instead.
    pub delivered: Seq,
    /// The seq of the newest unread message. It is 0 if there is no unread message, or if a device
    /// has received that message while in the foreground.
    pub unseen: Seq,
    /// The user's unread messages.
    pub unread: Unread,
    /// How many of the unread messages mention the user.
    #[serde(default)]
    pub mentions: u64,
    /// Whether the conversation is end-to-end encrypted.
    pub encrypted: bool,
    /// See [`ConversationView::has_just_joined`](crate::ConversationView::has_just_joined).
    #[serde(default)]
    pub has_just_joined: bool,
    /// Whether the entry is omitted from the pages of the list.
    ///
    /// There are two such cases: a [managed group without
    /// messages](crate::ConversationHead::is_unlisted), and a conversation in which nobody has
    /// written since the user [deleted the history](crate::Member::cleared).
    #[serde(default)]
    pub is_unlisted: bool,
}

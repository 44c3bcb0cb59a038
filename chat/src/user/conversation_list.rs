//! Maintains a user's conversation list. `docs/design/inbox.md` explains it by following one list
//! through a day.
//!
//! The list has one entry per conversation, and an entry is *live* or *dormant*. For a live entry,
//! a request for the list reads the conversation's state from that conversation's shard. Sending a
//! message therefore need not write anything to the list.
//!
//! Once a list has many live entries, the idle ones become dormant: each stores an
//! [`EntrySummary`], which requests use instead of reading the conversation. The next change of
//! such a conversation *wakes* the entry, which makes it live again.
//!
//! The list has no size limit, so it is never loaded whole. The caller prefetches the entries that
//! a command [names](super::UserCommand::list_entries_to_prefetch) into [`User::conversations`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{
    Device, User, UserApplyResult, UserEvent, UserWriteSet, accepted, no_op, push, refused,
};
use crate::event::ListTarget;
use crate::id::{DeviceId, UserId};
use crate::limits::{UNREAD_MAX, UNSOLICITED_PERIOD_MS};
use crate::number::{ChangeNumber, Seq, Timestamp};
use crate::outcome::Refusal;
use crate::slot::ConversationId;
use crate::tag::Tag;
use crate::unread::{Unread, UserHash};

/// The size of [`ListHead::frequent_adders`].
const FREQUENT_ADDERS_MAX: usize = 8;

/// The version of one user's conversation list: a counter of the list's changes.
///
/// Synod 0.1 had no such counter, and replicas may differ in how much of the log they applied while
/// running that version. If commands that existed in 0.1 started the counter, the replicas would
/// disagree on its value. The counter therefore stays at 0 until the list gets its first command of
/// a newer kind.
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
    /// frames represent a level as these two flags, because version 0.2 had only `muted`.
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
    /// The saved starting points of the user's devices, keyed by [`Device::list_version`]. A device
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
    pub(super) fn may_notify(&self) -> bool {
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
    /// Orders the summaries that version 0.2 wrote: a later summary has a higher number. It is 0 in
    /// all other summaries.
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
    /// How many of the unread messages mention the user. Version 0.2 did not count mentions.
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

/// A new summary for a list entry, together with the data needed to work out which of the user's
/// devices are missing messages or changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SummaryUpdate {
    /// The version that the list entry had before this summary was made. `None` in commands from
    /// version 0.2.
    ///
    /// The proposer first reads this version, and then asks the conversation to wake the entry on
    /// its next change. If the entry has a different version when this update is applied, the
    /// conversation may already have changed and woken the entry. The summary may then be out of
    /// date, so it is refused.
    pub entry_version: Option<ListVersion>,
    /// The summary to store.
    pub summary: EntrySummary,
    /// The group's tags.
    #[serde(default)]
    pub tags: BTreeSet<Tag>,
    /// The change that added the user; 0 for an initial member.
    pub joined: ChangeNumber,
    /// No device is sent the messages up to this seq, because they are imported, expired or hidden.
    pub skipped: Seq,
    /// The conversation's last change.
    pub last_change: ChangeNumber,
    /// The seq that was the conversation's last when `last_change` was made.
    pub last_change_after: Seq,
    /// The last message and change that each of the user's devices has confirmed, if any.
    pub cursors: BTreeMap<DeviceId, (Seq, ChangeNumber)>,
}

impl SummaryUpdate {
    /// Returns whether there may be messages or changes to send to `device` when it connects. The
    /// device's starting point is after seq `start`.
    fn is_behind(&self, device: DeviceId, start: Seq) -> bool {
        let (delivered, confirmed_change) = self.cursors.get(&device).copied().unwrap_or_default();
        let start = if Device::is_deferred_start(start) { Seq(0) } else { start };
        let lacks_messages = delivered.max(start).max(self.skipped) < self.summary.last_seq;
        // A device that has never confirmed a change is not sent the changes that were made before
        // its starting point.
        let skips_changes = confirmed_change == ChangeNumber(0) && self.last_change_after < start;
        let lacks_changes = confirmed_change.next().max(self.joined) <= self.last_change;
        lacks_messages || (lacks_changes && !skips_changes)
    }
}

/// Determines a new device's starting point in the conversations that are not listed in
/// [`Device::start_seqs`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListStart {
    /// Whether the user has no other session. If so, the device starts where the user's earlier
    /// devices stopped receiving, not at the end of the conversation.
    pub is_only_device: bool,
    /// The slots whose conversations could not be read when the device signed in. In those
    /// conversations, the device starts with the first message that was sent after the sign-in. If
    /// `is_only_device` is set and there are earlier messages that none of the user's devices has
    /// received, it starts with those instead.
    pub deferred_slots: Vec<Range<u16>>,
}

impl ListStart {
    /// Returns the marker to use in place of the device's starting seq.
    ///
    /// The marker is needed for a conversation that could not be read when the device signed in,
    /// because the real starting seq could not be determined then.
    pub fn deferred_seq(&self) -> Seq {
        if self.is_only_device { Device::START_AT_UNDELIVERED } else { Device::START_AT_SIGN_IN }
    }
}

impl Device {
    /// Returns the seq after which delivery to the device starts in conversation `id`. `entry` is
    /// the conversation's list entry.
    ///
    /// If the seq could not be determined when the device signed in, the result is [a
    /// marker](Self::is_deferred_start) instead of a real seq.
    pub fn start_seq(&self, id: ConversationId, entry: Option<&ConversationListEntry>) -> Seq {
        if let Some(seq) = self.start_seqs.get(&id) {
            return *seq;
        }
        let Some(start) = &self.list_start else { return Seq(0) };
        if start.deferred_slots.iter().any(|slots| slots.contains(&id.slot())) {
            return start.deferred_seq();
        }
        entry.and_then(|entry| self.start_in_entry(entry)).unwrap_or_default()
    }

    /// Returns the seq from which this device starts in the conversation of `entry`. It is computed
    /// from the summary that the entry had when the device signed in. Returns `None` if the entry
    /// had no summary then.
    fn start_in_entry(&self, entry: &ConversationListEntry) -> Option<Seq> {
        let start = self.list_start.as_ref()?;
        if entry.version > self.list_version {
            return entry.device_starts.get(&self.list_version).copied();
        }
        entry.summary.map(|it| if start.is_only_device { it.delivered } else { it.last_seq })
    }
}

/// A flag of a [`ConversationListEntry`] that only clients interpret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListFlag {
    /// [`ConversationListEntry::pinned`].
    Pinned,
    /// [`ConversationListEntry::archived`].
    Archived,
}

/// The flags of one entry after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryFlags {
    /// The listed conversation.
    pub conversation: ConversationId,
    /// [`ConversationListEntry::pinned`].
    pub pinned: bool,
    /// [`ConversationListEntry::archived`].
    pub archived: bool,
    /// [`ConversationListEntry::muted`].
    pub muted: bool,
    /// [`ConversationListEntry::mentions_only`].
    #[serde(default)]
    pub mentions_only: bool,
}

impl ListHead {
    /// Returns how many groups `adder` has added in the period that includes `now`. The count is
    /// approximate and may be somewhat too low.
    pub fn groups_added_by(&self, adder: &UserId, now: Timestamp) -> u64 {
        let count = self.frequent_adders.get(&UserHash::new(adder));
        count.filter(|_| now < self.unsolicited.until).copied().unwrap_or(0)
    }

    /// Counts an addition by another user.
    pub(super) fn count_unsolicited(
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
    pub(super) fn refund_additions_of(&mut self, adder: &UserId) {
        let count = self.frequent_adders.remove(&UserHash::new(adder)).unwrap_or(0);
        self.unsolicited.groups = self.unsolicited.groups.saturating_sub(count);
    }

    /// Increments the list's version and returns it. Unlike `advance_if_counting`, this also
    /// increments a version of 0.
    pub(super) fn advance(&mut self) -> ListVersion {
        self.version.0 += 1;
        self.version
    }

    /// Increments the list's version, unless it is still 0.
    ///
    /// The commands that already existed in Synod 0.1 use this function, because they must leave a
    /// version of 0 unchanged.
    fn advance_if_counting(&mut self) -> ListVersion {
        if self.version == ListVersion(0) { self.version } else { self.advance() }
    }
}

/// Applies `change` to an existing entry, and sets the entry's version to the list's current
/// version.
fn update_entry(
    user: &mut User,
    id: ConversationId,
    change: impl FnOnce(&mut ConversationListEntry),
) -> &mut ConversationListEntry {
    let entry = user.conversations.get_mut(&id).expect("the caller checked that it exists");
    // A device that signed in after the entry's last change computes its starting point in the
    // conversation from the entry's current summary (see `start_in_entry`). `change` may replace
    // that summary, so first save each device's starting point in the entry.
    let start = |device: &Device| Some((device.list_version, device.start_in_entry(entry)?));
    entry.device_starts = user.devices.values().filter_map(start).collect();
    entry.version = user.list.version;
    user.list.unread.remove(entry.counted_unread());
    change(entry);
    user.list.unread.add(entry.counted_unread());
    entry
}

fn entry_changed(conversation: ConversationId) -> UserWriteSet {
    UserWriteSet { list_entry: Some(conversation), ..UserWriteSet::default() }
}

fn flags_changed(conversation: ConversationId, entry: &ConversationListEntry) -> UserEvent {
    let ConversationListEntry { pinned, archived, muted, mentions_only, .. } = *entry;
    UserEvent::FlagsChanged(EntryFlags { conversation, pinned, archived, muted, mentions_only })
}

pub(super) fn add(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    to: &ListTarget,
    joined: ChangeNumber,
    adder: Option<Adder>,
) -> UserApplyResult {
    if let Some(entry) = user.conversations.get_mut(&id) {
        if joined <= entry.joined {
            return no_op(at);
        }
        entry.joined = joined;
        return accepted(at, None, entry_changed(id));
    }
    let version = user.list.advance_if_counting();
    let entry = ConversationListEntry::new(to.clone(), at, joined);
    let adder = adder.filter(|_| matches!(to, ListTarget::Group(_)));
    user.conversations.insert(id, ConversationListEntry { version, adder, ..entry });
    let event = UserEvent::AddedToList { conversation: id, to: to.clone() };
    accepted(at, Some(event), entry_changed(id))
}

/// Removes a conversation's entry from the list. Keeps the entry if this command was delayed and
/// the user has since been added to the conversation again.
pub(super) fn remove(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    left: ChangeNumber,
) -> UserApplyResult {
    let has_left = |entry: &&ConversationListEntry| left == ChangeNumber(0) || entry.joined <= left;
    let Some(entry) = user.conversations.get(&id).filter(has_left) else { return no_op(at) };
    user.list.unread.remove(entry.counted_unread());
    user.list.advance_if_counting();
    user.conversations.remove(&id);
    let event = UserEvent::RemovedFromList { conversation: id };
    let push = push::forget_conversation(user, id);
    accepted(at, Some(event), UserWriteSet { push, ..entry_changed(id) })
}

/// Stores a conversation's summary, unless it may be out of date.
pub(super) fn update_summary(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    update: &SummaryUpdate,
) -> UserApplyResult {
    let Some(entry) = user.conversations.get(&id) else {
        return refused(Refusal::NoSuchConversation);
    };
    let is_outdated = match update.entry_version {
        Some(_) if planted::bug(planted::Bug::OutdatedSummaryAccepted) => false,
        Some(version) => version != entry.version,
        None => entry.summary.is_some_and(|stored| stored.round > update.summary.round),
    };
    if is_outdated || update.joined < entry.joined {
        return refused(Refusal::NotAllowed);
    }
    let is_behind = |(device, session): &(&DeviceId, &Device)| {
        update.is_behind(**device, session.start_seq(id, Some(entry)))
    };
    let mut behind: BTreeSet<DeviceId> =
        user.devices.iter().filter(is_behind).map(|(device, _)| *device).collect();
    if planted::bug(planted::Bug::BacklogNotListed) {
        behind.clear();
    }
    let event = (!behind.is_empty()).then_some(UserEvent::BacklogListed { conversation: id });
    let confirming = update.cursors.iter().filter(|(_, (_, change))| *change > ChangeNumber(0));
    user.list.confirms_changes.extend(confirming.map(|(device, _)| *device));
    user.list.confirms_changes.retain(|device| user.devices.contains_key(device));
    user.list.advance();
    update_entry(user, id, |entry| {
        entry.summary = Some(update.summary);
        entry.tags.clone_from(&update.tags);
        // A woken entry ignores its summary, because the conversation has changed. A new summary
        // normally clears `is_woken`, which makes the entry dormant again. But an update from Synod
        // 0.2 has no `entry_version`, so its summary may be older than the last wake. Such an
        // update leaves `is_woken` unchanged.
        entry.is_woken &= update.entry_version.is_none();
        entry.joined = update.joined;
        entry.behind = behind;
    });
    let mut writes = entry_changed(id);
    push::merge_marks(user, id, &mut writes.push);
    accepted(at, event, writes)
}

/// Makes an entry live, because its conversation has changed.
///
/// An entry that is already live still gets a new version. A summary that was made before the
/// change may still be on its way, and the new version makes `update_summary` refuse that outdated
/// summary.
pub(super) fn wake(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    wake: WakeId,
) -> UserApplyResult {
    let entry = user.conversations.get(&id).filter(|entry| entry.last_wake != wake);
    let Some(entry) = entry.filter(|_| !planted::bug(planted::Bug::EntryNotWoken)) else {
        return no_op(at);
    };
    // A device may have connected after the conversation changed, but before this wake arrived. If
    // the entry was dormant, that device's backlog was based on the outdated summary. So announce
    // that a device may have missed messages or changes.
    let event = (!entry.is_live()).then_some(UserEvent::BacklogListed { conversation: id });
    user.list.advance();
    update_entry(user, id, |entry| {
        entry.is_woken = entry.summary.is_some();
        entry.last_wake = wake;
    });
    accepted(at, event, entry_changed(id))
}

pub(super) fn discard_summary(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
) -> UserApplyResult {
    let entry = user.conversations.get(&id);
    if entry.is_none_or(|entry| entry.summary.is_none() && entry.joined == ChangeNumber(0)) {
        return no_op(at);
    }
    user.list.advance();
    update_entry(user, id, |entry| {
        entry.summary = None;
        entry.tags.clear();
        entry.is_woken = false;
        entry.joined = ChangeNumber(0);
        entry.behind.clear();
    });
    accepted(at, None, entry_changed(id))
}

/// Sets a conversation's notification level. If the level is raised, the messages up to `last_seq`
/// are marked as already notified, so that only newer ones cause notifications.
pub(super) fn set_notifications(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    level: NotificationLevel,
    last_seq: Seq,
) -> UserApplyResult {
    let before = match user.conversations.get(&id).map(ConversationListEntry::notifications) {
        None => return refused(Refusal::NoSuchConversation),
        Some(before) if before == level => return no_op(at),
        Some(before) => before,
    };
    user.list.advance_if_counting();
    let entry = update_entry(user, id, |entry| {
        entry.muted = level == NotificationLevel::None;
        entry.mentions_only = level == NotificationLevel::Mentions;
        // The `Mentions` level needs the number of unread mentions. If the summary was written by
        // version 0.2, it lacks that number. Wake the entry, so that requests read the conversation
        // instead of the summary.
        entry.is_woken |= entry.mentions_only && entry.summary.is_some();
    });
    let event = flags_changed(id, entry);
    let mut writes = entry_changed(id);
    for (push, registration) in user.pushes.iter_mut().filter(|_| level > before) {
        let notified = registration.notified_seqs.entry(id).or_default();
        *notified = last_seq.max(*notified);
        writes.push.notified_seqs.insert((*push, id));
    }
    push::merge_marks(user, id, &mut writes.push);
    accepted(at, Some(event), writes)
}

pub(super) fn set_flag(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    flag: ListFlag,
    on: bool,
) -> UserApplyResult {
    let Some(entry) = user.conversations.get(&id) else {
        return refused(Refusal::NoSuchConversation);
    };
    let (pinned, archived) = match flag {
        ListFlag::Pinned => (on, entry.archived),
        ListFlag::Archived => (entry.pinned, on),
    };
    if pinned == entry.pinned && archived == entry.archived {
        return no_op(at);
    }
    user.list.advance_if_counting();
    let entry = update_entry(user, id, |entry| {
        entry.pinned = pinned;
        entry.archived = archived;
    });
    accepted(at, Some(flags_changed(id, entry)), entry_changed(id))
}

pub(super) fn rewind(
    user: &mut User,
    at: Timestamp,
    conversation: ConversationId,
    last_seq: Seq,
) -> UserApplyResult {
    let lower = |seq: &mut Seq| {
        let is_ahead = *seq > last_seq && !Device::is_deferred_start(*seq);
        if is_ahead {
            *seq = last_seq;
        }
        is_ahead
    };
    let mut writes = UserWriteSet::default();
    for (id, device) in &mut user.devices {
        if device.start_seqs.get_mut(&conversation).is_some_and(lower) {
            writes.devices.insert(*id);
        }
    }
    for (id, push) in &mut user.pushes {
        if push.notified_seqs.get_mut(&conversation).is_some_and(lower) {
            writes.push.notified_seqs.insert((*id, conversation));
        }
    }
    if let Some(entry) = user.conversations.get_mut(&conversation)
        && entry.highest_seq() > last_seq
    {
        entry.rewind(last_seq);
        writes.list_entry = Some(conversation);
    }
    accepted(at, None, writes)
}

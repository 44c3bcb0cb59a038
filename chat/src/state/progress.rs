//! Aggregates delivery and read progress, from which receipts are computed.
//!
//! A user's position is the furthest seq that any of their devices has confirmed. The watermark is
//! the lowest position among the members. For the receipts of a message, the watermark excludes the
//! sender.
//!
//! This state is derived from members and cursors and maintained incrementally. Each watermark
//! tracks the two members who are furthest behind; the second is needed when the first is the
//! sender. A confirmation can change the watermark only if it comes from one of these two.
//!
//! When one of the two advances, another member who is still at the old position takes their place
//! in the pair. When all members confirm a message, in whatever order, the total cost is therefore
//! only a few scans of the member list.
//!
//! A member counts as having confirmed everything sent before they joined, whether or not they can
//! see it. A message's status therefore never regresses when a user joins.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::cursor::{Cursor, MemberHistory, UserProgress};
use super::head::ConversationHead;
use super::member::Member;
use crate::id::{DeviceId, UserId};
use crate::number::Seq;
use crate::unreadable::UnreadableRanges;

/// The lowest delivered and read positions among the members. They can also be queried with any one
/// member excluded. This struct is small enough to be included in events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiptWatermarks {
    pub(crate) delivered: LowestTwo,
    pub(crate) read: LowestTwo,
    pub(crate) last_seq: Seq,
    /// The last imported seq. Imported messages count as delivered and read, so no watermark is
    /// lower than this.
    pub(crate) imported: Seq,
    pub(crate) unreadable: Arc<UnreadableByMember>,
}

impl ReceiptWatermarks {
    /// Returns the seq up to which all members other than `except` have received everything, or the
    /// last seq if there are no other members.
    pub fn delivered(&self, except: &UserId) -> Seq {
        self.watermark(self.delivered.min_excluding(except))
    }

    /// Returns the seq up to which all members other than `except` have publicly read everything,
    /// or the last seq if there are no other members.
    ///
    /// The [unreadable](Self::unreadable) messages do not count as read, even if they are below
    /// this seq.
    pub fn read(&self, except: &UserId) -> Seq {
        self.watermark(self.read.min_excluding(except))
    }

    /// Returns the messages up to the [read watermark](Self::read) that a member other than `except`
    /// could not decrypt.
    pub fn unreadable(&self, except: &UserId) -> UnreadableRanges {
        let watermark = self.read(except);
        let others = self.unreadable.iter().filter(|(user, _)| *user != except);
        UnreadableRanges::covering(others.flat_map(|(_, member)| {
            let from = member.joined_at.next();
            member.ranges.iter().map(move |(first, last)| (first.max(from), last.min(watermark)))
        }))
    }

    /// Returns whether all members other than `except` have publicly read message `seq`.
    pub fn is_read(&self, seq: Seq, except: &UserId) -> bool {
        let mut others = self.unreadable.iter().filter(|(user, _)| *user != except);
        seq <= self.read(except)
            && !others.any(|(_, member)| member.joined_at < seq && member.ranges.contains(seq))
    }

    /// Returns whether the member `user` has reported that they could not decrypt message `seq`.
    /// Only reports that other members can see are considered, and not those from hidden reads.
    pub(crate) fn is_unreadable_for(&self, seq: Seq, user: &UserId) -> bool {
        self.unreadable.get(user).is_some_and(|member| member.ranges.contains(seq))
    }

    /// Returns the delivered and read watermarks with no member excluded.
    ///
    /// [`ReceiptWatermarks::delivered`] and [`ReceiptWatermarks::read`] return the same values,
    /// unless the member that they exclude is [furthest
    /// behind](ReceiptWatermarks::furthest_behind).
    pub fn overall(&self) -> (Seq, Seq) {
        let watermark = |two: &LowestTwo| self.watermark(two.lowest.as_ref().map(|(seq, _)| *seq));
        (watermark(&self.delivered), watermark(&self.read))
    }

    /// Returns the watermark, which is the seq up to which all members in question have received or
    /// read the conversation. `lowest` is the lowest position among those members, or `None` if
    /// there are no such members.
    fn watermark(&self, lowest: Option<Seq>) -> Seq {
        lowest.unwrap_or(self.last_seq).max(self.imported).min(self.last_seq)
    }

    /// Returns the member furthest behind in delivery and the one furthest behind in reading, which
    /// may be the same user.
    ///
    /// These members hold back the [overall watermarks](ReceiptWatermarks::overall). A watermark
    /// that excludes one of them may be higher, whereas excluding any other member makes no
    /// difference.
    pub fn furthest_behind(&self) -> impl Iterator<Item = &UserId> {
        [&self.delivered.lowest, &self.read.lowest].into_iter().flatten().map(|(_, user)| user)
    }
}

/// The two members who are furthest behind. Two are enough to compute the lowest position with any
/// one member excluded: if that member is `lowest`, the answer is `second`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LowestTwo {
    /// The lowest position, and the member at that position. If several members are at that
    /// position, this is the one with the lowest id.
    pub lowest: Option<(Seq, UserId)>,
    /// The member who comes second when the members are sorted by position and then by id.
    pub second: Option<(Seq, UserId)>,
}

impl LowestTwo {
    fn from_positions<'a>(positions: impl Iterator<Item = (Seq, &'a UserId)>) -> Self {
        let mut lowest = None;
        let mut second = None;
        for entry in positions {
            if lowest.is_none_or(|lowest| entry < lowest) {
                second = lowest.replace(entry);
            } else if second.is_none_or(|second| entry < second) {
                second = Some(entry);
            }
        }
        let to_owned = |(seq, user): (Seq, &UserId)| (seq, user.clone());
        Self { lowest: lowest.map(to_owned), second: second.map(to_owned) }
    }

    fn min_excluding(&self, except: &UserId) -> Option<Seq> {
        match &self.lowest {
            Some((_, user)) if user == except => self.second.as_ref().map(|(seq, _)| *seq),
            lowest => lowest.as_ref().map(|(seq, _)| *seq),
        }
    }

    fn contains(&self, user: &UserId) -> bool {
        [&self.lowest, &self.second].into_iter().flatten().any(|(_, tracked)| tracked == user)
    }

    fn from_members(
        members: &BTreeMap<UserId, Member>,
        position: impl Fn(&UserId, &Member) -> Seq,
    ) -> Self {
        Self::from_positions(members.iter().map(|(user, member)| (position(user, member), user)))
    }

    /// Updates `lowest` and `second` after one of these two members has advanced, if possible
    /// without a full scan.
    ///
    /// Members are ordered by position and then by id, so every member outside the pair sorts after
    /// the old `second`. This function looks for the first member who has a higher id than `second`
    /// and is at the position that `second` had. That member must be the lowest outside the pair,
    /// and so is the only candidate to enter the pair. If there is no such member, the function
    /// falls back to a full scan.
    fn update(
        &mut self,
        members: &BTreeMap<UserId, Member>,
        position: impl Fn(&UserId, &Member) -> Seq,
    ) {
        let next = self.second.as_ref().and_then(|(level, second)| {
            let mut later = members.range::<UserId, _>((Bound::Excluded(second), Bound::Unbounded));
            later.find(|(user, member)| position(user, member) == *level)
        });
        let Some(next) = next else { return *self = Self::from_members(members, position) };
        let tracked = [&self.lowest, &self.second].into_iter().flatten();
        let candidates = tracked.filter_map(|(_, user)| members.get_key_value(user)).chain([next]);
        *self =
            Self::from_positions(candidates.map(|(user, member)| (position(user, member), user)));
    }
}

/// How far each user has received and read the conversation. This is derived from the members and
/// their devices' cursors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The progress of every user who has or had a cursor, including former members.
    users: BTreeMap<UserId, UserProgress>,
    delivered: LowestTwo,
    read: LowestTwo,
    /// For each user, the messages that they have publicly confirmed as unreadable (they could not
    /// decrypt them). Includes former members, and omits users without such messages.
    unreadable_by_user: BTreeMap<UserId, UnreadableRanges>,
    /// The ranges of `unreadable_by_user`, restricted to the current members. Every
    /// [`ReceiptWatermarks`] shares this map.
    unreadable: Arc<UnreadableByMember>,
}

impl Progress {
    /// Computes the progress from scratch. The incremental updates must give the same result.
    pub(crate) fn compute(
        members: &BTreeMap<UserId, Member>,
        cursors: &BTreeMap<DeviceId, Cursor>,
        member_histories: &BTreeMap<UserId, MemberHistory>,
    ) -> Self {
        let users = member_histories.iter().map(|(user, ended)| (user.clone(), ended.progress));
        let mut progress = Self { users: users.collect(), ..Self::default() };
        for cursor in cursors.values() {
            progress.users.entry(cursor.user.clone()).or_default().include(cursor);
        }
        for (user, ended) in member_histories {
            if !ended.unreadable.public.is_empty() {
                progress.unreadable_by_user.insert(user.clone(), ended.unreadable.public.clone());
            }
        }
        progress.recompute_watermarks(members);
        progress
    }

    pub(crate) fn users(&self) -> &BTreeMap<UserId, UserProgress> {
        &self.users
    }

    pub(crate) fn user_progress(&self, user: &UserId) -> UserProgress {
        self.users.get(user).copied().unwrap_or_default()
    }

    pub(crate) fn watermarks(&self, head: &ConversationHead) -> ReceiptWatermarks {
        ReceiptWatermarks {
            delivered: self.delivered.clone(),
            read: self.read.clone(),
            last_seq: head.last_receipt_seq(),
            imported: head.imported,
            unreadable: Arc::clone(&self.unreadable),
        }
    }

    /// Recomputes the watermarks after a member joined or left.
    pub(crate) fn members_changed(&mut self, members: &BTreeMap<UserId, Member>) {
        self.recompute_watermarks(members);
    }

    /// Replaces a user's public unreadable ranges. The new ranges must not be empty.
    pub(crate) fn unreadable_changed(
        &mut self,
        members: &BTreeMap<UserId, Member>,
        user: &UserId,
        ranges: UnreadableRanges,
    ) {
        self.unreadable_by_user.insert(user.clone(), ranges);
        self.unreadable = Arc::new(by_member(&self.unreadable_by_user, members));
    }

    /// Updates the progress after a cursor advanced. Returns the user's progress before and after.
    pub(crate) fn cursor_moved(
        &mut self,
        members: &BTreeMap<UserId, Member>,
        cursor: &Cursor,
    ) -> (UserProgress, UserProgress) {
        let progress = self.users.entry(cursor.user.clone()).or_default();
        let before = *progress;
        progress.include(cursor);
        let after = *progress;
        if before.delivered != after.delivered && self.delivered.contains(&cursor.user) {
            self.delivered
                .update(members, effective_position(&self.users, |progress| progress.delivered));
        }
        if before.public_read != after.public_read && self.read.contains(&cursor.user) {
            self.read
                .update(members, effective_position(&self.users, |progress| progress.public_read));
        }
        (before, after)
    }

    fn recompute_watermarks(&mut self, members: &BTreeMap<UserId, Member>) {
        self.unreadable = Arc::new(by_member(&self.unreadable_by_user, members));
        self.delivered = LowestTwo::from_members(
            members,
            effective_position(&self.users, |progress| progress.delivered),
        );
        self.read = LowestTwo::from_members(
            members,
            effective_position(&self.users, |progress| progress.public_read),
        );
    }
}

/// Returns a function that computes a member's position for the watermark. That is the field of the
/// member's progress that `position` selects. If the member joined at a higher seq, that seq is
/// used instead.
fn effective_position(
    users: &BTreeMap<UserId, UserProgress>,
    position: fn(&UserProgress) -> Seq,
) -> impl Fn(&UserId, &Member) -> Seq {
    move |user, member| users.get(user).map_or(Seq(0), position).max(member.joined_at)
}

/// The messages that one member could not decrypt, as far as the other members may know about them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberUnreadable {
    /// See [`Member::joined_at`]. This member does not affect the status of the messages up to this
    /// seq.
    pub joined_at: Seq,
    /// The member's unreadable messages up to their public read position; see
    /// [`UserUnreadable::public`](crate::UserUnreadable::public). Never empty.
    pub ranges: UnreadableRanges,
}

/// The current members who have unreadable messages.
pub type UnreadableByMember = BTreeMap<UserId, MemberUnreadable>;

/// Returns the public unreadable ranges of the current `members`. `users` has the ranges by user,
/// and entries of users who are not members are left out.
pub(crate) fn by_member(
    users: &BTreeMap<UserId, UnreadableRanges>,
    members: &BTreeMap<UserId, Member>,
) -> UnreadableByMember {
    let entry = |(user, ranges): (&UserId, &UnreadableRanges)| {
        let joined_at = members.get(user)?.joined_at;
        Some((user.clone(), MemberUnreadable { joined_at, ranges: ranges.clone() }))
    };
    users.iter().filter_map(entry).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::Role;

    /// A test group with one position per member.
    struct Group {
        members: BTreeMap<UserId, Member>,
        positions: BTreeMap<UserId, Seq>,
        lowest: LowestTwo,
        /// Number of position lookups so far.
        lookups: Cell<usize>,
    }

    impl Group {
        fn new(size: usize) -> Self {
            let member = Member::initial(Role::Member);
            let members: BTreeMap<_, _> = (0..size).map(|n| (name(n), member)).collect();
            let lowest = LowestTwo::from_members(&members, |_, _| Seq(0));
            Self { members, positions: BTreeMap::new(), lowest, lookups: Cell::new(0) }
        }

        fn advance(&mut self, member: usize, by: u64) {
            self.positions.entry(name(member)).or_default().0 += by;
            if self.lowest.contains(&name(member)) {
                self.lowest.update(&self.members, |user, _| {
                    self.lookups.set(self.lookups.get() + 1);
                    self.positions.get(user).copied().unwrap_or_default()
                });
            }
        }

        fn full_scan(&self) -> LowestTwo {
            LowestTwo::from_members(&self.members, |user, _| {
                self.positions.get(user).copied().unwrap_or_default()
            })
        }
    }

    fn name(number: usize) -> UserId {
        UserId::parse(&format!("m{number:04}")).expect("valid")
    }

    proptest! {
        #[test]
        fn incremental_lowest_two_matches_full_scan(
            size in 1..8_usize,
            steps in vec((0..8_usize, 1..3_u64), 0..64),
        ) {
            let mut group = Group::new(size);
            for (member, by) in steps {
                group.advance(member % size, by);
                prop_assert_eq!(&group.lowest, &group.full_scan());
            }
        }
    }

    #[test]
    fn confirmations_in_id_order_cost_linear_time() {
        // `sender` is a member who never confirms, and who therefore stays at the lowest position
        // throughout.
        for sender in [None, Some(0), Some(500), Some(999)] {
            let mut group = Group::new(1000);
            (0..1000).filter(|n| Some(*n) != sender).for_each(|member| group.advance(member, 1));
            assert_eq!(group.lowest, group.full_scan());
            assert!(group.lookups.get() <= 8 * 1000, "{} lookups", group.lookups.get());
        }
    }
}

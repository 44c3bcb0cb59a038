//! How far members have got: each user's best cursor, and the floors that all others have reached.
//!
//! Derived from members and cursors and kept beside them, so that a confirmation costs a lookup and
//! only now and then a walk: a user's move can change a floor only if that user is one of the two
//! who hold it, and then the next one who is as far behind takes the place. So all confirmations of
//! one message cost a few walks together, in whatever order they come.
//!
//! A member counts from where they came: what was said before is theirs to see or not, but nobody
//! waits for them to confirm it. So a status that was reached never goes back when somebody joins.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::{Cursor, Member};
use crate::id::{DeviceId, UserId};
use crate::number::Seq;

/// A user's furthest marks over all their devices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Best {
    /// Some device has everything up to here.
    pub delivered: Seq,
    /// Everything up to here was read on some device.
    pub read: Seq,
    /// What of it others may know.
    pub shown: Seq,
}

impl Best {
    fn include(&mut self, cursor: &Cursor) {
        self.delivered = self.delivered.max(cursor.delivered);
        self.read = self.read.max(cursor.read);
        self.shown = self.shown.max(cursor.shown);
    }
}

/// How far all members have got, whoever asks: a value small enough to travel with an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Floors {
    delivered: LowestTwo,
    read: LowestTwo,
    last_seq: Seq,
}

impl Floors {
    /// Every member but `except` has everything up to here; with nobody else, the last sequence.
    pub fn delivered(&self, except: &UserId) -> Seq {
        self.delivered.but(except).unwrap_or(self.last_seq).min(self.last_seq)
    }

    /// Every member but `except` has read everything up to here, as far as they show it; with nobody
    /// else, the last sequence.
    pub fn read(&self, except: &UserId) -> Seq {
        self.read.but(except).unwrap_or(self.last_seq).min(self.last_seq)
    }

    /// What [`Floors::delivered`] and [`Floors::read`] are to everybody but those who are
    /// [furthest behind](Floors::furthest_behind).
    pub fn of_all(&self) -> (Seq, Seq) {
        let floor = |two: &LowestTwo| two.lowest.as_ref().map_or(self.last_seq, |(seq, _)| *seq);
        (floor(&self.delivered).min(self.last_seq), floor(&self.read).min(self.last_seq))
    }

    /// A member who has least, and one who has read least, perhaps the same: the only ones to whom
    /// all others may have got further than [all have](Floors::of_all).
    pub fn furthest_behind(&self) -> impl Iterator<Item = &UserId> {
        [&self.delivered.lowest, &self.read.lowest].into_iter().flatten().map(|(_, user)| user)
    }
}

/// The two members who are furthest behind, which is all it takes to leave any one member out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct LowestTwo {
    lowest: Option<(Seq, UserId)>,
    second: Option<(Seq, UserId)>,
}

impl LowestTwo {
    fn of<'a>(marks: impl Iterator<Item = (Seq, &'a UserId)>) -> Self {
        let (mut lowest, mut second) = (None, None);
        for mark in marks {
            if lowest.is_none_or(|lowest| mark < lowest) {
                second = lowest.replace(mark);
            } else if second.is_none_or(|second| mark < second) {
                second = Some(mark);
            }
        }
        let own = |(seq, user): (Seq, &UserId)| (seq, user.clone());
        Self { lowest: lowest.map(own), second: second.map(own) }
    }

    fn but(&self, except: &UserId) -> Option<Seq> {
        match &self.lowest {
            Some((_, user)) if user == except => self.second.as_ref().map(|(seq, _)| *seq),
            lowest => lowest.as_ref().map(|(seq, _)| *seq),
        }
    }

    fn holds(&self, user: &UserId) -> bool {
        [&self.lowest, &self.second].into_iter().flatten().any(|(_, holder)| holder == user)
    }

    fn among(members: &BTreeMap<UserId, Member>, mark: impl Fn(&UserId, &Member) -> Seq) -> Self {
        Self::of(members.iter().map(|(user, member)| (mark(user, member), user)))
    }

    /// One of the two has got further. Of all others nobody is further behind than the second was, nor
    /// as far with an earlier name; so the first who is as far with a later one is the lowest of them.
    fn moved(
        &mut self,
        members: &BTreeMap<UserId, Member>,
        mark: impl Fn(&UserId, &Member) -> Seq,
    ) {
        let next = self.second.as_ref().and_then(|(level, second)| {
            let mut later = members.range::<UserId, _>((Bound::Excluded(second), Bound::Unbounded));
            later.find(|(user, member)| mark(user, member) == *level)
        });
        let Some(next) = next else { return *self = Self::among(members, mark) };
        let holders = [&self.lowest, &self.second].into_iter().flatten();
        let three = holders.filter_map(|(_, user)| members.get_key_value(user)).chain([next]);
        *self = Self::of(three.map(|(user, member)| (mark(user, member), user)));
    }
}

/// What is derived from members and cursors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// By user, for everybody who has a cursor, member or not.
    best: BTreeMap<UserId, Best>,
    delivered: LowestTwo,
    read: LowestTwo,
}

impl Progress {
    /// The one definition: everything else here must come to the same.
    pub(super) fn of(
        members: &BTreeMap<UserId, Member>,
        cursors: &BTreeMap<DeviceId, Cursor>,
    ) -> Self {
        let mut this = Self::default();
        for cursor in cursors.values() {
            this.best.entry(cursor.user.clone()).or_default().include(cursor);
        }
        this.walk(members);
        this
    }

    pub(super) fn best(&self, user: &UserId) -> Best {
        self.best.get(user).copied().unwrap_or_default()
    }

    pub(super) fn floors(&self, last_seq: Seq) -> Floors {
        Floors { delivered: self.delivered.clone(), read: self.read.clone(), last_seq }
    }

    /// Somebody came or went.
    pub(super) fn members_changed(&mut self, members: &BTreeMap<UserId, Member>) {
        self.walk(members);
    }

    /// A member's cursor moved forwards. Returns the user's best before and after.
    pub(super) fn cursor_moved(
        &mut self,
        members: &BTreeMap<UserId, Member>,
        cursor: &Cursor,
    ) -> (Best, Best) {
        let best = self.best.entry(cursor.user.clone()).or_default();
        let before = *best;
        best.include(cursor);
        let after = *best;
        if before.delivered != after.delivered && self.delivered.holds(&cursor.user) {
            self.delivered.moved(members, counted(&self.best, |best| best.delivered));
        }
        if before.shown != after.shown && self.read.holds(&cursor.user) {
            self.read.moved(members, counted(&self.best, |best| best.shown));
        }
        (before, after)
    }

    fn walk(&mut self, members: &BTreeMap<UserId, Member>) {
        self.delivered = LowestTwo::among(members, counted(&self.best, |best| best.delivered));
        self.read = LowestTwo::among(members, counted(&self.best, |best| best.shown));
    }
}

/// How far a member counts as having got by one of the marks.
fn counted(
    best: &BTreeMap<UserId, Best>,
    mark: fn(&Best) -> Seq,
) -> impl Fn(&UserId, &Member) -> Seq {
    move |user, member| best.get(user).map_or(Seq(0), mark).max(member.joined_at)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::{ChangeNumber, Role};

    /// Members in the order of their names, and how far each has got.
    struct Group {
        members: BTreeMap<UserId, Member>,
        marks: BTreeMap<UserId, Seq>,
        lowest: LowestTwo,
        /// Times that somebody's mark was looked up.
        looks: Cell<usize>,
    }

    impl Group {
        fn of(size: usize) -> Self {
            let member =
                Member { role: Role::Member, joined_at: Seq(0), joined_change: ChangeNumber(0) };
            let members: BTreeMap<_, _> = (0..size).map(|n| (name(n), member)).collect();
            let lowest = LowestTwo::among(&members, |_, _| Seq(0));
            Self { members, marks: BTreeMap::new(), lowest, looks: Cell::new(0) }
        }

        fn step(&mut self, member: usize, by: u64) {
            self.marks.entry(name(member)).or_default().0 += by;
            if self.lowest.holds(&name(member)) {
                self.lowest.moved(&self.members, |user, _| {
                    self.looks.set(self.looks.get() + 1);
                    self.marks.get(user).copied().unwrap_or_default()
                });
            }
        }

        fn walked(&self) -> LowestTwo {
            LowestTwo::among(&self.members, |user, _| {
                self.marks.get(user).copied().unwrap_or_default()
            })
        }
    }

    fn name(number: usize) -> UserId {
        UserId::parse(&format!("m{number:04}")).expect("legal")
    }

    proptest! {
        #[test]
        fn the_two_furthest_behind_are_those_that_a_walk_finds(
            size in 1..8_usize,
            steps in vec((0..8_usize, 1..3_u64), 0..64),
        ) {
            let mut group = Group::of(size);
            for (member, by) in steps {
                group.step(member % size, by);
                prop_assert_eq!(&group.lowest, &group.walked());
            }
        }
    }

    #[test]
    fn a_thousand_who_confirm_in_the_order_of_their_names_cost_a_few_walks() {
        // A sender who confirms nothing stays the lowest.
        for silent in [None, Some(0), Some(500), Some(999)] {
            let mut group = Group::of(1000);
            (0..1000).filter(|n| Some(*n) != silent).for_each(|member| group.step(member, 1));
            assert_eq!(group.lowest, group.walked());
            assert!(group.looks.get() <= 8 * 1000, "{} looks", group.looks.get());
        }
    }
}

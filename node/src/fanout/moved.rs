//! A step of one member, and to whom it is news.
//!
//! Every member confirms every message. Were each step posted to all, a message to a thousand would cost a million hints, of which
//! a thousand say something. Law D18: a link is posted a step only if its client may be told something because of it, and always then.

use std::collections::BTreeSet;
use std::sync::Arc;

use chat::{ConversationId, DeviceId, Floors, Seq, UserId};

use crate::history::Stretches;

/// Groups up to this size tell of every member's progress; larger ones when the last member has got there.
const PROGRESS_MEMBERS_MAX: usize = 64;

/// A user got further in a conversation.
#[derive(Debug)]
pub(crate) struct Moved {
    /// Where.
    pub(crate) conversation: ConversationId,
    /// Who.
    pub(crate) user: UserId,
    /// How far everything since they came is delivered to the user's best device, before and after.
    pub(crate) delivered: (Seq, Seq),
    /// How far the user has read since they came, before and after.
    pub(crate) read: (Seq, Seq),
    /// On which device they have read further, and up to where: for their other devices.
    pub(crate) read_on: Option<(DeviceId, Seq)>,
    /// How many take part.
    pub(crate) members: usize,
    /// The user is none of them any more: it is news what all others have, and nothing else.
    pub(crate) left: bool,
    /// How far everybody has got.
    pub(crate) floors: Arc<Floors>,
}

impl Moved {
    /// The messages whose status reads otherwise to `user`, another member: of large groups, and when somebody left, only those that
    /// everybody has now.
    pub(crate) fn touched(&self, user: &UserId) -> Stretches {
        let reached = |to: Seq, floor: Seq| if self.is_counted() { to } else { to.min(floor) };
        let mut touched = Stretches::default();
        touched.add(self.delivered.0, reached(self.delivered.1, self.floors.delivered(user)));
        touched.add(self.read.0, reached(self.read.1, self.floors.read(user)));
        touched
    }

    /// Whether it is news to a link of `user`, whose client is told how many have a message if it `counts`, and else only whether
    /// all have.
    pub(super) fn is_news_to(&self, user: &UserId, counts: bool) -> bool {
        if *user == self.user {
            return self.read_on.is_some();
        }
        (counts && self.is_counted())
            || self.raises((self.floors.delivered(user), self.floors.read(user)))
    }

    /// The three at most to whom it may be news; `None`: to everybody.
    pub(super) fn concerns_only(&self) -> Option<BTreeSet<&UserId>> {
        let everybody = self.is_counted() || self.raises(self.floors.of_all());
        (!everybody).then(|| self.floors.furthest_behind().chain([&self.user]).collect())
    }

    fn is_counted(&self) -> bool {
        self.members <= PROGRESS_MEMBERS_MAX && !self.left
    }

    /// Whether one of these floors is higher because of it: before, none was above where the step began.
    fn raises(&self, (delivered, read): (Seq, Seq)) -> bool {
        let passes = |(from, to): (Seq, Seq), floor: Seq| from < to.min(floor);
        passes(self.delivered, delivered) || passes(self.read, read)
    }
}

#[cfg(test)]
mod tests;

//! Finds the users whose phones show a notification that an event may have made out of date
//! (decision 0099).
//!
//! A user's push job first registers the user's alerts here (*watches* them), and only then checks
//! whether they are up to date. With this order, any change after the check causes another job.
//!
//! The watches are kept only in memory. After a leader change, the new leader's scan runs the jobs
//! again, and the jobs register the watches again. When a user who is not watched reads a
//! conversation, that costs only one lookup in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use chat::{ChangeKind, ConversationId, Seq, UserId};
use serde::{Deserialize, Serialize};
use shard::state::ShardEvent;

/// Maximum number of watched users and alerts together, at about 200 bytes each.
const ENTRIES_MAX: usize = 500_000;
const LAST_SEQ: Seq = Seq(u64::MAX);

/// A message that an alert shows.
pub(super) type ShownMessage = (ConversationId, Seq);

/// Describes which alerts and badges may be out of date, and so need a check.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Invalidations {
    /// Users who have read or left a conversation.
    pub(super) users: BTreeSet<UserId>,
    /// For each conversation, the first and the last seq of the messages whose alerts may be out of
    /// date.
    messages: BTreeMap<ConversationId, (Seq, Seq)>,
    /// Whether events were missed, in which case all alerts and badges need a check.
    pub(super) is_incomplete: bool,
}

impl Invalidations {
    /// Adds the users and messages that `event` affects, but only for the users and conversations
    /// that `wants_user` and `wants_conversation` accept.
    pub(super) fn record(
        &mut self,
        event: &ShardEvent,
        wants_user: impl Fn(&UserId) -> bool,
        wants_conversation: impl Fn(ConversationId) -> bool,
    ) {
        let users = match event {
            ShardEvent::Cursors { user, read_on: Some(_), .. }
            | ShardEvent::User { user, event: chat::UserEvent::PrivateChange(..) }
            | ShardEvent::ChannelRead { user, .. } => std::slice::from_ref(user),
            ShardEvent::Members { removed, .. } => removed,
            _ => &[],
        };
        self.users.extend(users.iter().filter(|user| wants_user(user)).cloned());
        if let Some((id, seqs)) = affected_alerts(event).filter(|(id, _)| wants_conversation(*id)) {
            let (first, last) = self.messages.entry(id).or_insert((LAST_SEQ, Seq(0)));
            *first = Seq::min(*first, *seqs.start());
            *last = Seq::max(*last, *seqs.end());
        }
    }
}

fn affected_alerts(event: &ShardEvent) -> Option<(ConversationId, RangeInclusive<Seq>)> {
    match event {
        ShardEvent::Change { change, .. } => match change.kind {
            ChangeKind::Edited { seq, .. } => Some((change.conversation, seq..=seq)),
            // A deletion also affects the alerts of later messages, because their badge counts
            // included the deleted one.
            ChangeKind::Deleted { seq } => Some((change.conversation, seq..=LAST_SEQ)),
            _ => None,
        },
        ShardEvent::Expired { conversation, up_to } => Some((*conversation, Seq(0)..=*up_to)),
        ShardEvent::GroupDeleted(id) => Some((*id, Seq(0)..=LAST_SEQ)),
        _ => None,
    }
}

/// The users whose phones show an alert or a badge, and the invalidations that this node's replicas
/// have reported for them.
#[derive(Default)]
pub(super) struct Watches {
    by_user: BTreeMap<UserId, Vec<ShownMessage>>,
    by_message: BTreeMap<ShownMessage, BTreeSet<UserId>>,
    entries: usize,
    invalidations: Invalidations,
}

impl Watches {
    /// Replaces the messages that are watched for `user`. Returns `false` if the table is full.
    pub(super) fn watch(&mut self, user: &UserId, messages: Vec<ShownMessage>) -> bool {
        self.unwatch(user);
        if self.entries + messages.len() >= ENTRIES_MAX {
            return false;
        }
        self.entries += 1 + messages.len();
        for message in &messages {
            self.by_message.entry(*message).or_default().insert(user.clone());
        }
        self.by_user.insert(user.clone(), messages);
        true
    }

    pub(super) fn unwatch(&mut self, user: &UserId) {
        let Some(messages) = self.by_user.remove(user) else { return };
        self.entries -= 1 + messages.len();
        for message in messages {
            let users = self.by_message.entry(message).or_default();
            users.remove(user);
            if users.is_empty() {
                self.by_message.remove(&message);
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_user.is_empty()
    }

    pub(super) fn contains(&self, user: &UserId) -> bool {
        self.by_user.contains_key(user)
    }

    /// Records the events of a replica on this node. Does no work per member.
    pub(super) fn record(&mut self, events: &[ShardEvent]) {
        if self.is_empty() {
            return;
        }
        for event in events {
            self.invalidations.record(
                event,
                |user| self.by_user.contains_key(user),
                |id| self.by_message.range((id, Seq(0))..=(id, LAST_SEQ)).next().is_some(),
            );
        }
    }

    pub(super) fn take_invalidations(&mut self) -> Invalidations {
        std::mem::take(&mut self.invalidations)
    }

    /// Returns the users whose alerts show one of the invalidated messages.
    pub(super) fn viewers(&self, invalidations: &Invalidations) -> Vec<UserId> {
        if invalidations.is_incomplete {
            return self.by_user.keys().cloned().collect();
        }
        let mut viewers = Vec::new();
        for (id, (first, last)) in &invalidations.messages {
            let later = self.by_message.range((*id, *first)..);
            let affected = later.take_while(|(message, _)| **message <= (*id, *last));
            viewers.extend(affected.flat_map(|(_, users)| users).cloned());
        }
        viewers
    }
}

#[cfg(test)]
mod tests {
    use shard::testing::user;

    use super::*;

    #[test]
    fn events_concern_only_the_users_whose_phones_show_something_affected() {
        let conversation = ConversationId::direct(&user("ann"), &user("bob"));
        let device = chat::DeviceId(1);
        let read =
            |name| ShardEvent::ChannelRead { conversation, user: user(name), device, read: Seq(1) };
        let mut watches = Watches::default();
        watches.watch(&user("ann"), vec![(conversation, Seq(1))]);
        watches.watch(&user("bob"), vec![(conversation, Seq(2))]);
        watches.record(&[
            read("bob"),
            read("cat"),
            ShardEvent::Expired { conversation, up_to: Seq(1) },
        ]);
        let found = watches.take_invalidations();
        assert_eq!(found.users, [user("bob")].into());
        assert_eq!(watches.viewers(&found), [user("ann")]);
        watches.unwatch(&user("ann"));
        watches.unwatch(&user("bob"));
        assert!(watches.entries == 0 && watches.by_message.is_empty());
    }
}

//! Handles the typing indicators of one connection. It rate limits the indicators that the
//! connection's user sends, and times out those received from other users. Nothing is persisted.

use std::collections::BTreeMap;
use std::time::Duration;

use chat::{ConversationId, UserId};
use delivery::fanout::TypingEvent;
use tokio::time::Instant;

/// How long a typing indicator lasts. Clients repeat it while the user keeps typing.
pub(crate) const TYPING_TIMEOUT: Duration = Duration::from_secs(6);
/// A repeat of the same state in the same conversation is not broadcast within this interval.
const BROADCAST_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The most typing indicators of each kind that a connection tracks. The two kinds are the user's
/// own recently broadcast indicators, and the indicators of other users. A screen shows only a few.
const INDICATORS_MAX: usize = 64;

/// The typing state of one connection.
#[derive(Debug, Default)]
pub(crate) struct TypingTracker {
    /// When the user's own indicator was last broadcast, and its state.
    last_broadcast: BTreeMap<ConversationId, (Instant, bool)>,
    /// Other users who are typing, and when each indicator expires.
    active: BTreeMap<(ConversationId, UserId), Instant>,
}

impl TypingTracker {
    /// Returns whether to broadcast the user's own indicator, and records it if so. Returns `false`
    /// for a recent repeat, or if too many were just broadcast.
    pub(crate) fn try_broadcast(&mut self, now: Instant, id: ConversationId, on: bool) -> bool {
        self.last_broadcast.retain(|_, (at, _)| *at + BROADCAST_INTERVAL_MIN > now);
        let same = self.last_broadcast.get(&id).is_some_and(|(_, was)| *was == on);
        if same || self.last_broadcast.len() >= INDICATORS_MAX {
            return false;
        }
        self.last_broadcast.insert(id, (now, on));
        true
    }

    /// Records another user's indicator. Returns `true` if the client must be notified.
    ///
    /// The client is also notified of every repeat of "typing". It needs the repeats to restart its
    /// own expiry timer. The client has such a timer because it would get no "stopped typing" if it
    /// lost its connection.
    pub(crate) fn record(&mut self, now: Instant, typing: &TypingEvent) -> bool {
        let key = (typing.conversation, typing.user.clone());
        if !typing.is_typing {
            return self.active.remove(&key).is_some();
        }
        if self.active.len() >= INDICATORS_MAX && !self.active.contains_key(&key) {
            return false;
        }
        self.active.insert(key, now + TYPING_TIMEOUT);
        true
    }

    /// Returns when the next indicator expires.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.active.values().min().copied()
    }

    /// Removes the expired indicators and returns a "stopped typing" update for each.
    pub(crate) fn take_expired(&mut self, now: Instant) -> Vec<TypingEvent> {
        let timed_out: Vec<_> = self.active.iter().filter(|(_, until)| **until <= now).collect();
        let timed_out: Vec<_> = timed_out.into_iter().map(|(key, _)| key.clone()).collect();
        timed_out
            .into_iter()
            .map(|key| {
                self.active.remove(&key);
                let (conversation, user) = key;
                TypingEvent { conversation, user, is_typing: false }
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use chat::GroupId;

    use super::*;

    fn typing(user: &str, on: bool) -> TypingEvent {
        let conversation = ConversationId::group(&GroupId::parse("team").expect("valid"));
        TypingEvent { conversation, user: UserId::parse(user).expect("valid"), is_typing: on }
    }

    #[tokio::test(start_paused = true)]
    async fn indicator_expires_unless_repeated() {
        let mut tracker = TypingTracker::default();
        let now = Instant::now();
        assert!(tracker.record(now, &typing("bob", true)));
        let later = now + TYPING_TIMEOUT / 2;
        assert!(tracker.record(later, &typing("bob", true)), "the client is sent a repeat");
        assert_eq!(
            tracker.poll_timeout(),
            Some(later + TYPING_TIMEOUT),
            "a repeat extends the indicator"
        );
        assert_eq!(tracker.take_expired(now + TYPING_TIMEOUT), []);
        assert_eq!(tracker.take_expired(later + TYPING_TIMEOUT), [typing("bob", false)]);
        assert_eq!(tracker.poll_timeout(), None);
        assert!(!tracker.record(later, &typing("bob", false)), "the indicator had already expired");
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_indicator_is_rate_limited() {
        let mut tracker = TypingTracker::default();
        let now = Instant::now();
        let id = typing("bob", true).conversation;
        assert!(tracker.try_broadcast(now, id, true));
        assert!(!tracker.try_broadcast(now, id, true));
        assert!(tracker.try_broadcast(now, id, false), "a change of state is broadcast");
        assert!(
            tracker.try_broadcast(now + BROADCAST_INTERVAL_MIN, id, false),
            "a repeat is broadcast after the interval"
        );
    }
}

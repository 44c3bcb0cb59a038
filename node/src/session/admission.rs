//! Applies the node's admission control to one connection without reordering its messages.
//!
//! A client that pipelines has sent further messages by the time it learns of a refusal. Storing
//! one of those would put it before the refused message. The connection therefore refuses that
//! conversation's messages until the refused one arrives again, as in the go-back-N protocol.

use std::collections::BTreeMap;
use std::time::Duration;

use chat::{ConversationId, MessageId};
use tokio::time::Instant;

use super::sends::SENDS_IN_FLIGHT_MAX;
use crate::auth::rate_limits::{OVERLOAD_RETRY_AFTER, SendPermits};

/// A client that sends another message this long after a refusal has dropped the refused one.
const RESEND_TIMEOUT: Duration = OVERLOAD_RETRY_AFTER.saturating_add(Duration::from_secs(1));
/// Limit on the conversations that wait for a resend. At the limit, all others are refused too.
const CONVERSATIONS_MAX: usize = SENDS_IN_FLIGHT_MAX;

/// The admission state of one connection.
pub(super) struct SendAdmission {
    permits: SendPermits,
    /// For each conversation that waits for a resend, the refused message and when the wait ends.
    awaited: BTreeMap<ConversationId, (MessageId, Instant)>,
    /// The client once did not resend a refused message, so waiting for resends would only delay it.
    client_skips_resends: bool,
}

impl SendAdmission {
    pub(super) fn new(permits: SendPermits) -> Self {
        Self { permits, awaited: BTreeMap::new(), client_skips_resends: false }
    }

    /// Takes a permit for a message. Returns `false` if it must be refused as `overloaded`.
    pub(super) fn admit(
        &mut self,
        now: Instant,
        conversation: ConversationId,
        message_id: &MessageId,
    ) -> bool {
        if let Some((awaited, until)) = self.awaited.get(&conversation) {
            if awaited != message_id {
                if now < *until {
                    return false;
                }
                self.client_skips_resends = true;
            }
            self.awaited.remove(&conversation);
        } else if self.awaited.len() == CONVERSATIONS_MAX {
            self.awaited.retain(|_, (_, until)| now < *until);
            if self.awaited.len() == CONVERSATIONS_MAX {
                return false;
            }
            self.client_skips_resends = true;
        }
        let is_admitted = self.permits.try_acquire(now);
        if !is_admitted && !self.client_skips_resends {
            self.awaited.insert(conversation, (message_id.clone(), now + RESEND_TIMEOUT));
        }
        is_admitted
    }

    /// Frees the permit of an admitted message; see [`SendPermits::release`].
    pub(super) fn release(&mut self, now: Instant, latency: Option<Duration>) {
        self.permits.release(now, latency);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::fake::user;
    use crate::auth::rate_limits::{RateLimits, Sender};

    struct TestConnection {
        limits: RateLimits,
        admission: SendAdmission,
        now: Instant,
    }

    impl TestConnection {
        fn new() -> Self {
            let limits = RateLimits::default();
            let admission = SendAdmission::new(limits.send_permits(Sender::User(user("alice"))));
            Self { limits, admission, now: Instant::now() }
        }

        fn send(&mut self, to: &str, id: &str) -> bool {
            let conversation = ConversationId::direct(&user("alice"), &user(to));
            self.admission.admit(self.now, conversation, &MessageId::parse(id).expect("valid"))
        }

        /// Sends a message while another connection holds all of the user's permits.
        fn send_while_overloaded(&mut self, to: &str, id: &str) {
            let mut other = self.limits.send_permits(Sender::User(user("alice")));
            while other.try_acquire(self.now) {}
            assert!(!self.send(to, id));
        }
    }

    #[tokio::test]
    async fn no_message_overtakes_a_refused_one() {
        let mut conn = TestConnection::new();
        conn.send_while_overloaded("bob", "m1");
        assert!(!conn.send("bob", "m2"));
        assert!(conn.send("carol", "m3"), "other conversations do not wait");
        conn.now += 2 * RESEND_TIMEOUT;
        conn.send_while_overloaded("bob", "m1");
        assert!(!conn.send("bob", "m2"), "the wait starts again if the resend is refused");
        assert!(conn.send("bob", "m1") && conn.send("bob", "m2"));
    }

    #[tokio::test]
    async fn client_that_drops_refused_messages_waits_only_once() {
        let mut conn = TestConnection::new();
        conn.send_while_overloaded("bob", "m1");
        conn.now += RESEND_TIMEOUT;
        assert!(conn.send("bob", "m2"));
        conn.send_while_overloaded("bob", "m3");
        assert!(conn.send("bob", "m4"));
    }
}

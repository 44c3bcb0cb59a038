//! Applies the node's admission control to one connection without reordering its messages.
//!
//! A client that pipelines has already sent further messages by the time it learns that one was
//! refused. If the node stored one of those, it would end up before the refused message, which the
//! client resends later. The connection therefore refuses all messages to that conversation until
//! the refused one arrives again, as in the go-back-N protocol.
//!
//! The connection does the same when a shard refuses a message as overloaded. However, messages
//! that it admitted before it learned of that refusal are not cancelled, and the shard may still
//! store them.

use std::collections::BTreeMap;
use std::time::Duration;

use auth::rate_limits::{OVERLOAD_RETRY_AFTER, SendPermits};
use chat::{ConversationId, MessageId};
use tokio::time::Instant;

use super::protocol::Ticket;
use super::sends::SENDS_IN_FLIGHT_MAX;

/// How long to wait for the resend of a refused message. If the client sends a different message
/// after this time, it is assumed to have dropped the refused one.
const RESEND_TIMEOUT: Duration = OVERLOAD_RETRY_AFTER.saturating_add(Duration::from_secs(1));
/// Maximum number of conversations in which the connection waits for the client to resend a refused
/// message.
///
/// At the limit, new messages to all other conversations are refused too, and the connection does
/// not wait for those to be resent. The limit can therefore be exceeded only if messages that were
/// already in flight are refused.
const CONVERSATIONS_MAX: usize = SENDS_IN_FLIGHT_MAX;

/// The earliest refused message of a conversation, which the client must resend first.
struct AwaitedResend {
    /// The ticket of the refused attempt. Tickets increase in order of arrival.
    ticket: Ticket,
    message_id: MessageId,
    until: Instant,
}

/// The admission state of one connection.
pub(crate) struct SendAdmission {
    permits: SendPermits,
    awaited: BTreeMap<ConversationId, AwaitedResend>,
    /// Whether the client has ever failed to resend a refused message. If so, the connection no
    /// longer waits for resends, because waiting would only delay this client.
    client_skips_resends: bool,
}

impl SendAdmission {
    pub(crate) fn new(permits: SendPermits) -> Self {
        Self { permits, awaited: BTreeMap::new(), client_skips_resends: false }
    }

    /// Takes a permit for a message. Returns `false` if it must be refused as `overloaded`.
    pub(crate) fn admit(
        &mut self,
        now: Instant,
        ticket: Ticket,
        conversation: ConversationId,
        message_id: &MessageId,
    ) -> bool {
        if let Some(awaited) = self.awaited.get(&conversation) {
            if awaited.message_id != *message_id {
                if now < awaited.until {
                    return false;
                }
                self.client_skips_resends = true;
            }
            self.awaited.remove(&conversation);
        } else if self.awaited.len() >= CONVERSATIONS_MAX {
            self.awaited.retain(|_, awaited| now < awaited.until);
            if self.awaited.len() >= CONVERSATIONS_MAX {
                return false;
            }
            self.client_skips_resends = true;
        }
        let is_admitted = self.permits.try_acquire(now);
        if !is_admitted {
            self.await_resend(now, ticket, conversation, message_id);
        }
        is_admitted
    }

    /// Refuses further messages to the conversation until this refused message is resent.
    ///
    /// Does nothing if the connection is already waiting for the resend of an earlier message. That
    /// check is needed because a shard's refusals can arrive in any order.
    pub(crate) fn await_resend(
        &mut self,
        now: Instant,
        ticket: Ticket,
        conversation: ConversationId,
        message_id: &MessageId,
    ) {
        let awaits_earlier =
            self.awaited.get(&conversation).is_some_and(|awaited| awaited.ticket < ticket);
        if !awaits_earlier && !self.client_skips_resends {
            let message_id = message_id.clone();
            let until = now + RESEND_TIMEOUT;
            self.awaited.insert(conversation, AwaitedResend { ticket, message_id, until });
        }
    }

    /// Frees the permit of an admitted message; see [`SendPermits::release`].
    pub(crate) fn release(&mut self, now: Instant, latency: Option<Duration>) {
        self.permits.release(now, latency);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use auth::rate_limits::RateLimits;
    use runtime::cost::Payer;
    use shard::testing::user;

    struct TestConnection {
        limits: RateLimits,
        admission: SendAdmission,
        now: Instant,
        last_ticket: Ticket,
    }

    impl TestConnection {
        fn new() -> Self {
            let limits = RateLimits::default();
            let admission = SendAdmission::new(limits.send_permits(Payer::User(user("alice"))));
            Self { limits, admission, now: Instant::now(), last_ticket: 0 }
        }

        fn send(&mut self, to: &str, id: &str) -> bool {
            let conversation = ConversationId::direct(&user("alice"), &user(to));
            let message_id = MessageId::parse(id).expect("valid");
            self.last_ticket += 1;
            self.admission.admit(self.now, self.last_ticket, conversation, &message_id)
        }

        /// Sends a message while another connection holds all of the user's permits.
        fn send_while_overloaded(&mut self, to: &str, id: &str) {
            let mut other = self.limits.send_permits(Payer::User(user("alice")));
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
    async fn earliest_refused_message_is_awaited_whatever_the_order_of_refusals() {
        let mut conn = TestConnection::new();
        assert!(["m1", "m2", "m3"].into_iter().all(|id| conn.send("bob", id)));
        conn.send_while_overloaded("bob", "m4");
        let conversation = ConversationId::direct(&user("alice"), &user("bob"));
        for (ticket, id) in [(2, "m2"), (1, "m1"), (3, "m3")] {
            let message_id = MessageId::parse(id).expect("valid");
            conn.admission.await_resend(conn.now, ticket, conversation, &message_id);
        }
        assert!(["m4", "m3", "m2"].into_iter().all(|id| !conn.send("bob", id)));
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

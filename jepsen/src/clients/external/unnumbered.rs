//! An external client that pipelines messages without order numbers.
//!
//! It sends bursts without waiting for responses, and resends unanswered messages with the same id,
//! on the next connection if necessary.
//!
//! The cluster must keep the order of two such messages only if each was sent once, and both on the
//! same connection. Each attempt is therefore recorded as its own op, so that the checker can tell
//! to which messages the guarantee applies.

use std::sync::Arc;
use std::time::Duration;

use checkers::OpKind;
use serde_json::Value;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{ExternalClient, RETRY_INTERVAL, SendResponse, TestMessage, wait_for_response};
use crate::clients::population::unnumbered_message_id;

/// The number of messages sent for each permit of the rate limiter. Few devices send unnumbered
/// messages, so each of them sends a burst.
const BURST_SIZE: usize = 5;
/// Maximum number of unanswered messages per conversation.
const IN_FLIGHT_MAX: usize = 40;

impl ExternalClient {
    /// Sends bursts to one conversation until the run stops.
    pub(crate) async fn pipelined_send_loop(self: Arc<Self>, chat_index: usize) {
        let shared = &self.shared;
        let chat = shared.population.actors[self.actor].chats[chat_index];
        let mut number = 0;
        let mut in_flight = JoinSet::new();
        while !shared.is_stopping() {
            if self.outgoing.lock().is_none() {
                sleep(RETRY_INTERVAL).await;
                continue;
            }
            if !shared.rate_limiter.acquire().await {
                break;
            }
            for _ in 0..BURST_SIZE {
                number += 1;
                let id = unnumbered_message_id(&shared.slots[self.actor].credentials, chat, number);
                let text = shared.message_text(chat, self.actor, number);
                let message = TestMessage { chat, order: 0, wire_order: 0, id, text };
                let process = shared.recorder.new_process();
                let pending = self.invoke_send(&message, process).await;
                in_flight.spawn(Arc::clone(&self).retry_until_known(message, process, pending));
            }
            while in_flight.len() > IN_FLIGHT_MAX && in_flight.join_next().await.is_some() {}
        }
        while in_flight.join_next().await.is_some() {}
    }

    async fn invoke_send(
        &self,
        message: &TestMessage,
        process: u32,
    ) -> Option<oneshot::Receiver<Value>> {
        self.record_send(self.op_context(process), OpKind::Invoke, message, 0, None);
        self.enqueue(message).await
    }

    /// Resends the message until its outcome is known, it times out or the run stops.
    async fn retry_until_known(
        self: Arc<Self>,
        message: TestMessage,
        mut process: u32,
        mut pending: Option<oneshot::Receiver<Value>>,
    ) {
        let timeout = Duration::from_secs(self.shared.plan.workload.send_timeout_seconds);
        let deadline = Instant::now() + timeout;
        loop {
            let response = wait_for_response(pending).await;
            self.record_completion(&message, &mut process, &response);
            let is_known = match response {
                SendResponse::Stored(_) => true,
                SendResponse::Refused { retryable, unknown, .. } => !retryable && !unknown,
                SendResponse::NoResponse => false,
            };
            if is_known || self.shared.is_stopping() || Instant::now() >= deadline {
                return;
            }
            sleep(RETRY_INTERVAL).await;
            pending = self.invoke_send(&message, process).await;
        }
    }
}

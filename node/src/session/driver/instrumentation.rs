//! Records metrics and trace stages for proposal outcomes and delivered messages.

use std::sync::LazyLock;

use chat::{CanonicalId, Outcome};
use metrics::{Counter, counter};

use super::Driver;
use crate::runtime::stats;
use crate::session::core::ProposalError;
use crate::session::protocol::{SessionOutput, Ticket};
use crate::shard::router::RouteError;
use crate::shard::trace::Stage;

/// Maximum age, in microseconds, of a stored message whose delivery is traced. A later read is not
/// part of the message's delivery path and would evict newer trace entries.
const TRACE_AGE_MAX_US: u64 = 10_000_000;

impl Driver {
    pub(super) fn handle_outcome(
        &mut self,
        ticket: Ticket,
        result: Result<Outcome, ProposalError>,
    ) {
        let stored = match &result {
            Ok(Outcome::Accepted(commit)) => Some(commit.seq),
            _ => None,
        };
        let sends = send_counter(&result);
        let Some((since, conversation)) = self.session.handle_outcome(ticket, result) else {
            return;
        };
        sends.increment(1);
        if let Some(seq) = stored {
            let latency = since.elapsed();
            stats::MESSAGES_SENT.increment(1);
            stats::ACK_SECONDS.record(latency.as_secs_f64());
            let now_us = self.context.clock.now_us();
            self.context.trace.record_response(CanonicalId { conversation, seq }, latency, now_us);
            // If another node is the leader, the outcome arrives before this node has applied the
            // message.
            if self.session.try_skip_hint(conversation, seq)
                && let Some(mailbox) = &self.mailbox
            {
                mailbox.skip_up_to(conversation, seq);
            }
        }
    }

    pub(super) fn emit(&mut self, output: SessionOutput) {
        match &output {
            SessionOutput::Live(delivery) => {
                stats::MESSAGES_DELIVERED.increment(1);
                let (id, now_us) = (delivery.message().canonical_id(), self.context.clock.now_us());
                self.context.trace.record(id, Stage::Delivered, now_us);
            }
            SessionOutput::CaughtUp => {
                self.start_resume_tokens();
                self.resend_newest_status();
            }
            SessionOutput::Messages { messages, .. } => {
                stats::MESSAGES_DELIVERED.increment(messages.len() as u64);
                let now_us = self.context.clock.now_us();
                let since = now_us.saturating_sub(TRACE_AGE_MAX_US);
                let recent = messages.iter().filter(|message| message.at.0 * 1000 >= since);
                for message in recent {
                    self.context.trace.record(message.canonical_id(), Stage::Delivered, now_us);
                }
            }
            _ => {}
        }
        self.codec.encode(output, &mut self.out);
    }
}

static SENDS: LazyLock<[Counter; 9]> = LazyLock::new(|| {
    let labels = [
        "accepted",
        "duplicate",
        "refused",
        "conflict",
        "overloaded",
        "unavailable",
        "unknown",
        "stopped",
        "not_proposed",
    ];
    labels.map(|outcome| counter!("synod_sends_total", "outcome" => outcome))
});

/// Returns the counter for a send with this result.
fn send_counter(result: &Result<Outcome, ProposalError>) -> &'static Counter {
    let index = match result {
        Ok(Outcome::Accepted(_)) => 0,
        Ok(Outcome::Duplicate(_)) => 1,
        Ok(Outcome::Refused(_)) => 2,
        Ok(Outcome::Conflict(_)) => 3,
        Err(ProposalError::Route(RouteError::Overloaded { .. } | RouteError::DiskFull { .. })) => 4,
        Err(ProposalError::Route(RouteError::Unavailable { .. })) => 5,
        Err(ProposalError::Route(RouteError::Unknown)) => 6,
        Err(ProposalError::Route(RouteError::Stopped)) => 7,
        Err(ProposalError::NotProposed(_)) => 8,
    };
    &SENDS[index]
}

//! Tracks the application's requests to read message history. These requests are idempotent, so
//! they are simply retried until their deadline.

use std::collections::BTreeMap;
use std::time::Duration;

use chat::Seq;
use proto::frames;

use super::action::{Completion, Ticket};
use super::backoff::Jitter;
use super::limits::READS_MAX;
use crate::{MessagePage, RequestError};

/// A request to read message history. Its tag is set when the request is written to a connection.
pub(crate) type HistoryRequest = frames::ReadHistory;

#[derive(Debug, Default)]
pub(super) struct HistoryReads {
    pending: BTreeMap<Ticket, PendingRead>,
}

#[derive(Debug)]
struct PendingRead {
    query: HistoryRequest,
    deadline: Duration,
    state: ReadState,
    attempts: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadState {
    Ready,
    InFlight,
    Backoff(Duration),
}

impl HistoryReads {
    pub(super) fn is_full(&self) -> bool {
        self.pending.len() >= READS_MAX
    }

    pub(super) fn push(&mut self, ticket: Ticket, query: HistoryRequest, deadline: Duration) {
        assert!(self.pending.len() < READS_MAX, "the caller checks the capacity");
        let read = PendingRead { query, deadline, state: ReadState::Ready, attempts: 0 };
        let before = self.pending.insert(ticket, read);
        assert!(before.is_none(), "tickets are unique");
    }

    /// Returns the next request to send and marks it as in flight.
    pub(super) fn poll_request(&mut self) -> Option<(Ticket, HistoryRequest)> {
        let ready = self.pending.iter_mut().find(|(_, read)| read.state == ReadState::Ready);
        ready.map(|(ticket, read)| {
            read.state = ReadState::InFlight;
            read.attempts += 1;
            (*ticket, read.query.clone())
        })
    }

    pub(super) fn on_response(
        &mut self,
        now: Duration,
        ticket: Ticket,
        page: frames::HistoryPage,
        jitter: &mut Jitter,
    ) -> Option<Completion> {
        let read = self.pending.get_mut(&ticket)?;
        let result = match page.problem {
            Some(problem) if problem.retryable || problem.unknown => {
                let retry_after = Duration::from_millis(problem.retry_after_ms);
                read.state = ReadState::Backoff(now + jitter.backoff(read.attempts, retry_after));
                return None;
            }
            Some(problem) => Err(RequestError::Refused(problem)),
            None => Ok(MessagePage {
                messages: page.messages,
                last_seq: Seq(page.last_seq),
                expired: Seq(page.expired),
            }),
        };
        self.pending.remove(&ticket);
        Some(Completion::Page(ticket, result))
    }

    /// Returns what a pending read asks for.
    pub(super) fn target_of(&self, ticket: Ticket) -> Option<&frames::read_history::Of> {
        self.pending.get(&ticket)?.query.of.as_ref()
    }

    pub(super) fn requeue_in_flight(&mut self) {
        for read in self.pending.values_mut().filter(|read| read.state == ReadState::InFlight) {
            read.state = ReadState::Ready;
        }
    }

    pub(super) fn postpone_deadlines(&mut self, until: Duration) {
        self.pending.values_mut().for_each(|read| read.deadline = until);
    }

    pub(super) fn timeout(&self) -> Option<Duration> {
        let times = self.pending.values().map(|read| match read.state {
            ReadState::Backoff(until) => until.min(read.deadline),
            ReadState::Ready | ReadState::InFlight => read.deadline,
        });
        times.min()
    }

    pub(super) fn expire(&mut self, now: Duration) -> Vec<Completion> {
        for read in self.pending.values_mut() {
            if matches!(read.state, ReadState::Backoff(until) if until <= now) {
                read.state = ReadState::Ready;
            }
        }
        self.fail_where(|read| read.deadline <= now, RequestError::Timeout)
    }

    pub(super) fn stop(&mut self) -> Vec<Completion> {
        self.fail_where(|_| true, RequestError::Stopped)
    }

    fn fail_where(
        &mut self,
        selected: impl Fn(&PendingRead) -> bool,
        error: RequestError,
    ) -> Vec<Completion> {
        let selected = self.pending.extract_if(.., |_, read| selected(read));
        selected.map(|(ticket, _)| Completion::Page(ticket, Err(error.clone()))).collect()
    }
}

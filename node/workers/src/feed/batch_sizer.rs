//! Decides how much to send to a webhook after a request to it has failed.
//!
//! When a request is too large, few endpoints say so. The others time out, close the connection, or
//! answer 400, 403 or 500, and they do the same during an outage. The sender therefore has to guess
//! the cause.
//!
//! Sending a smaller batch loses nothing, so the sender tries that soon. Omitting an event's
//! content does lose data, so the sender does that only after a 413 or after repeated failures.

use transport::outgoing::{Error, Response};

/// Most bytes of events in a batch. A longer event is a batch of its own.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// After this many accepted requests in a row, the size limit starts to double again.
const SUCCESSES_TO_GROW: u32 = 8;
/// After this many failures in a row, the batch size is assumed to be their cause.
const FAILURES_TO_SHRINK: u32 = 3;
/// An event of up to this size counts as small. No common server or firewall limits requests to
/// less than this.
const SMALL_EVENT_BYTES: usize = 8000;
/// After a small event has failed this many times, its content is assumed to be the cause.
///
/// For example, it may have a NUL character that the endpoint's database refuses. This many
/// attempts take about a minute.
const SMALL_EVENT_FAILURES: u32 = 8;

/// Classifies a failed request by whether the size of its body may have been the cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// Status 413.
    TooLarge,
    /// The request timed out, here or at a proxy, or the connection was closed.
    NoResponse,
    /// The response had some other error status that the request's body may have caused.
    Refused,
    /// The body was not the cause.
    Unrelated,
}

impl FailureKind {
    pub(super) fn of(result: &Result<Response, Error>) -> Self {
        match result.as_ref().map(|response| response.status) {
            Ok(413) => Self::TooLarge,
            Ok(408 | 504) | Err(Error::Interrupted(_)) => Self::NoResponse,
            Ok(..=399 | 401 | 404 | 405 | 410 | 429) | Err(_) => Self::Unrelated,
            Ok(_) => Self::Refused,
        }
    }
}

/// What to send after a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retry {
    /// The same batch.
    Unchanged,
    /// The part of the batch that fits the new limit.
    Smaller,
    /// Send the batch's only event without its content. If that fails too, go back to sending the
    /// whole event.
    WithoutContent,
}

/// The size limit of one webhook's batches.
///
/// It counts bytes, not events. With a limit on the number of events, a few large events would make
/// every later batch small, even batches of small events.
pub(super) struct BatchSizer {
    bytes_max: usize,
    successes: u32,
    /// How many batches with more than one event have failed since the last success. Only failures
    /// that the request body may have caused are counted.
    batch_failures: u32,
    /// Like `batch_failures`, for batches that have only one event.
    event_failures: u32,
}

impl BatchSizer {
    pub(super) fn new() -> Self {
        Self { bytes_max: BATCH_BYTES_MAX, successes: 0, batch_failures: 0, event_failures: 0 }
    }

    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub(super) fn record_success(&mut self) {
        self.batch_failures = 0;
        self.event_failures = 0;
        self.successes = self.successes.saturating_add(1);
        if self.successes >= SUCCESSES_TO_GROW {
            self.bytes_max = (2 * self.bytes_max).min(BATCH_BYTES_MAX);
        }
    }

    /// Records the failure of a batch with `count` events and a size of `bytes`, and returns what
    /// to send next.
    pub(super) fn record_failure(
        &mut self,
        kind: FailureKind,
        count: usize,
        bytes: usize,
    ) -> Retry {
        let failures_needed = match (kind, count) {
            (FailureKind::Unrelated, _) => return Retry::Unchanged,
            (FailureKind::TooLarge, _) | (FailureKind::NoResponse, 2..) => 1,
            (_, 1) if bytes <= SMALL_EVENT_BYTES => SMALL_EVENT_FAILURES,
            _ => FAILURES_TO_SHRINK,
        };
        let failures = if count == 1 { &mut self.event_failures } else { &mut self.batch_failures };
        *failures = failures.saturating_add(1);
        if *failures < failures_needed {
            Retry::Unchanged
        } else if count == 1 {
            Retry::WithoutContent
        } else {
            self.bytes_max = bytes.div_ceil(2);
            self.successes = 0;
            Retry::Smaller
        }
    }
}

#[cfg(test)]
mod tests {
    use super::FailureKind::{NoResponse, Refused, TooLarge, Unrelated};
    use super::*;

    #[test]
    fn batches_shrink_to_what_the_endpoint_takes_and_grow_again() {
        for kind in [TooLarge, NoResponse, Refused] {
            let mut sizer = BatchSizer::new();
            let mut accepted = 0;
            for _ in 0..200 {
                let count = sizer.bytes_max() / 500;
                if count <= 20 {
                    sizer.record_success();
                    accepted += count;
                } else {
                    assert_ne!(
                        sizer.record_failure(kind, count, count * 500),
                        Retry::WithoutContent
                    );
                }
            }
            assert!(accepted > 2000, "{kind:?}: {accepted}");
            (0..20).for_each(|_| sizer.record_success());
            assert_eq!(sizer.bytes_max(), BATCH_BYTES_MAX);
        }
    }

    #[test]
    fn content_is_omitted_sooner_the_likelier_it_is_the_cause() {
        for (kind, bytes, expected) in [
            (TooLarge, 104_000, Some(1)),
            (NoResponse, 104_000, Some(3)),
            (Refused, 104_000, Some(3)),
            (Refused, 500, Some(8)),
            (Unrelated, 104_000, None),
        ] {
            let mut sizer = BatchSizer::new();
            let failures =
                (1..100).find(|_| sizer.record_failure(kind, 1, bytes) == Retry::WithoutContent);
            assert_eq!((failures, sizer.bytes_max()), (expected, BATCH_BYTES_MAX), "{kind:?}");
        }
    }
}

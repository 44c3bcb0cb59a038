//! Reads the client's frames and passes the decoded requests to the session, as many per iteration
//! as its in-flight limits allow.

use std::sync::Arc;

use bytes::Bytes;
use proto::{Problem, ProblemCode};
use runtime::cost::{self, Budget, Payer};
use tokio::time::Instant;
use transport::{CloseReason, FrameReader, TransportError};

use super::{Completion, Disconnect, Driver};

/// Maximum number of frames that are read per loop iteration. Without a limit, a client that sends
/// quickly could keep the driver from writing that client's output.
const FRAMES_PER_ITERATION: usize = 64;
/// After this many bytes, no further frame is read in the same iteration, so that the cost of these
/// bytes is charged before more are read.
const BYTES_PER_ITERATION: usize = 64 << 10;
/// Reading stops while this many bytes await approval, for example by a slow before-send hook.
const UNAPPROVED_BYTES_MAX: usize = 256 << 10;
/// The largest first frame that is accepted while the client's IP address is over its CPU budget.
/// It is large enough for the tokens that a first frame carries.
///
/// A frame up to this size waits until the address is within its budget again. A larger frame is
/// refused instead, because it would occupy memory while it waits.
const SMALL_FIRST_FRAME_BYTES: usize = 16 << 10;

impl Driver {
    /// Returns whether to read another frame.
    ///
    /// Reading pauses while the user is above `limits.log_bytes`, which applies backpressure to the
    /// client. The client still receives responses and messages meanwhile.
    pub(super) fn can_read(&mut self) -> bool {
        if !self.waits_for_log
            && let Some(budget) = cost::current_budget()
            && budget.log_available_at().is_some()
        {
            self.waits_for_log = true;
            self.background.push(Box::pin(async move {
                budget.wait_for_log().await;
                Completion::LogAvailable
            }));
        }
        !self.waits_for_log
            && self.session.wants_frames()
            && self.unapproved_bytes < UNAPPROVED_BYTES_MAX
    }

    /// Returns the budget that pays if the client never authenticates.
    pub(super) fn anonymous_budget(&self) -> Arc<Budget> {
        self.context.limits.budgets.of(&Payer::NewConnections(self.address))
    }

    /// Handles `frame` and any further frames that are already buffered.
    pub(super) async fn handle_frames(
        &mut self,
        mut frame: Bytes,
        reader: &mut FrameReader,
    ) -> Option<Disconnect> {
        if self.identity.is_none() {
            let budget = self.anonymous_budget();
            if frame.len() > SMALL_FIRST_FRAME_BYTES && budget.is_in_debt() {
                let detail =
                    "this address has used its share of CPU time; send the token alone first";
                let problem = Problem::new(ProblemCode::RateLimited, detail);
                self.session.fail(problem, CloseReason::TryAgainLater);
                return None;
            }
            Box::pin(budget.wait_for_cpu()).await;
        }
        cost::pace().await;
        let mut bytes = 0;
        for frame_count in 1.. {
            bytes += frame.len();
            if let Err(problem) = self.codec.decode(frame, &mut self.requests) {
                self.session.fail(problem, CloseReason::Protocol);
                break;
            }
            let now = Instant::now();
            let span = tracing::debug_span!("handle_requests").entered();
            for request in self.requests.drain(..) {
                self.session.handle_request(now, request);
            }
            drop(span);
            if !self.session.wants_frames()
                || frame_count == FRAMES_PER_ITERATION
                || bytes >= BYTES_PER_ITERATION
            {
                break;
            }
            frame = match reader.try_next()? {
                Ok(Some(frame)) => frame,
                Ok(None) => return Some(Disconnect::ByClient),
                Err(error) => return self.handle_read_error(error),
            };
        }
        None
    }

    /// Handles a read error. If a frame was invalid, too large or over the node's memory budget,
    /// the client is sent a problem before the connection closes.
    pub(super) fn handle_read_error(&mut self, error: TransportError) -> Option<Disconnect> {
        let problem = match error {
            TransportError::Protocol(_) | TransportError::NotText => {
                Problem::new(ProblemCode::BadFrame, error.to_string())
            }
            TransportError::TooLarge { limit } => {
                let problem = Problem::new(ProblemCode::FrameTooLarge, error.to_string());
                problem.with_expected(limit as u64)
            }
            TransportError::MemoryBudgetExceeded => {
                Problem::new(ProblemCode::Overloaded, error.to_string())
            }
            _ => return Some(Disconnect::Failed(error)),
        };
        self.session.fail(problem, error.close_reason());
        None
    }
}

//! Reads the client's frames and passes the decoded requests to the session, as many per iteration
//! as its in-flight limits allow.

use bytes::Bytes;
use proto::{Problem, ProblemCode};
use tokio::time::Instant;
use transport::{CloseReason, FrameReader, TransportError};

use super::{Disconnect, Driver};

/// Frames read per loop iteration, so that a fast sender does not starve its own output.
const FRAMES_PER_ITERATION: usize = 64;

impl Driver {
    /// Handles `frame` and any further frames that are already buffered.
    pub(super) fn handle_frames(
        &mut self,
        mut frame: Bytes,
        reader: &mut FrameReader,
    ) -> Option<Disconnect> {
        for frame_count in 1.. {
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
            if !self.session.wants_frames() || frame_count == FRAMES_PER_ITERATION {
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

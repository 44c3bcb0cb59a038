//! Reads the client's frames and passes the decoded requests to the session, as many per iteration
//! as its in-flight limits and the user's fair share allow.

use bytes::Bytes;
use proto::{Problem, ProblemCode};
use tokio::time::Instant;
use transport::{CloseReason, FrameReader, TransportError};

use super::throttle::RequestUsage;
use super::{Disconnect, Driver};

/// Frames read per loop iteration, so that a fast sender does not starve its own output.
const FRAMES_PER_ITERATION: usize = 64;

impl Driver {
    /// Handles `first` (or the requests left over from the previous iteration) and any frames that
    /// are already buffered, then charges the user for them.
    pub(super) fn handle_frames(
        &mut self,
        first: Option<Bytes>,
        reader: &mut FrameReader,
    ) -> Option<Disconnect> {
        let mut usage = RequestUsage::default();
        let end = self.process_frames(first, reader, &mut usage);
        self.charge(usage);
        end
    }

    fn process_frames(
        &mut self,
        mut next: Option<Bytes>,
        reader: &mut FrameReader,
        usage: &mut RequestUsage,
    ) -> Option<Disconnect> {
        for frame_count in 1.. {
            if let Some(frame) = next {
                let bytes = frame.len();
                if let Err(problem) = self.codec.decode(frame, &mut self.requests) {
                    self.session.fail(problem, CloseReason::Protocol);
                    break;
                }
                usage.add_frame(bytes, self.requests.len());
            }
            let now = Instant::now();
            let span = tracing::debug_span!("handle_requests").entered();
            for request in self
                .requests
                .drain(..usage.remaining_requests(self.throttle).min(self.requests.len()))
            {
                usage.add_request(&request);
                self.session.handle_request(now, request);
            }
            drop(span);
            if !self.session.wants_frames()
                || usage.remaining_requests(self.throttle) == 0
                || frame_count == FRAMES_PER_ITERATION
            {
                break;
            }
            next = match reader.try_next()? {
                Ok(None) => return Some(Disconnect::ByClient),
                Ok(frame) => frame,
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

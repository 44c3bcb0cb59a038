//! What a client says: its frames become asks of the session, as many in one turn as its credit and its fair share allow.

use bytes::Bytes;
use proto::{Problem, ProblemCode};
use tokio::time::Instant;
use transport::{CloseReason, LinkError, LinkReader};

use super::sharing::Bill;
use super::{Driver, End};

/// Frames taken in one turn, so that a fast sender does not keep what it is owed waiting.
const FRAMES_PER_TURN: usize = 64;

impl Driver {
    /// Takes this frame, or what the last turn left of one, and those that are there already.
    pub(super) fn listen(&mut self, first: Option<Bytes>, reader: &mut LinkReader) -> Option<End> {
        let mut bill = Bill::default();
        let end = self.hear(first, reader, &mut bill);
        self.pay(bill);
        end
    }

    fn hear(
        &mut self,
        mut next: Option<Bytes>,
        reader: &mut LinkReader,
        bill: &mut Bill,
    ) -> Option<End> {
        for taken in 1.. {
            if let Some(frame) = next {
                let bytes = frame.len();
                if let Err(problem) = self.face.hear(frame, &mut self.asks) {
                    self.session.fail(problem, CloseReason::Protocol);
                    break;
                }
                bill.frame(bytes, self.asks.len());
            }
            let now = Instant::now();
            let span = tracing::debug_span!("converse").entered();
            for ask in self.asks.drain(..bill.room(self.pace).min(self.asks.len())) {
                bill.ask(&ask);
                self.session.handle_ask(now, ask);
            }
            drop(span);
            if !self.session.wants_frames() || bill.room(self.pace) == 0 || taken == FRAMES_PER_TURN
            {
                break;
            }
            next = match reader.try_next()? {
                Ok(None) => return Some(End::Left),
                Ok(frame) => frame,
                Err(error) => return self.unreadable(error),
            };
        }
        None
    }

    /// Nothing more can be read. Whoever sent what is no frame is told so before the link ends.
    pub(super) fn unreadable(&mut self, error: LinkError) -> Option<End> {
        let problem = match error {
            LinkError::Protocol(_) | LinkError::NotText => {
                Problem::new(ProblemCode::BadFrame, error.to_string())
            }
            LinkError::TooLarge { limit } => {
                let problem = Problem::new(ProblemCode::FrameTooLarge, error.to_string());
                problem.expecting(limit as u64)
            }
            LinkError::Crowded => Problem::new(ProblemCode::Overloaded, error.to_string()),
            _ => return Some(End::Gone(error)),
        };
        self.session.fail(problem, error.close_reason());
        None
    }
}

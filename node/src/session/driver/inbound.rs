//! Reads the client's frames and passes the decoded requests to the session, as many per iteration
//! as its in-flight limits and the user's fair share allow.
//!
//! A throttled connection reads no frames, so a flood backs up in the sender's own socket. The
//! session sends the client the length of the wait, and output continues as usual.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use proto::{Problem, ProblemCode};
use tokio::time::{Instant, sleep};
use transport::{CloseReason, FrameReader, TransportError};

use super::{Completion, Disconnect, Driver};
use crate::auth::rate_limits::{Cost, ShareOwner, Throttle};
use crate::session::protocol::ClientRequest;

/// Frames read per loop iteration, so that a fast sender does not starve its own output.
const FRAMES_PER_ITERATION: usize = 64;
/// Requests handled per iteration before they are charged. They become one log entry, and other
/// users' messages wait while it is applied.
const REQUESTS_PER_ITERATION: usize = 8;
/// The same for a user who is over their fair share.
const LIMITED_REQUESTS_PER_ITERATION: usize = 2;
/// A longer wait is announced in steps: a connection that is not read is not pinged either, and the
/// client gives up after 5 s of silence.
const THROTTLE_STEP_MAX: Duration = Duration::from_secs(2);

/// Whether and how fast a connection's frames are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ThrottleState {
    Unthrottled,
    /// No frames are read until the user's next turn.
    Waiting,
    /// The user is over their fair share and it is their turn: a few requests are handled.
    Limited,
}

/// The cost of the requests handled in one iteration.
#[derive(Default)]
struct RequestUsage {
    cost: Cost,
    requests: usize,
    /// Some request needs replication. All such requests share one consensus round.
    needs_consensus: bool,
    /// Some request is a message.
    has_message: bool,
}

impl RequestUsage {
    /// Returns how many more requests this iteration may handle.
    fn remaining_requests(&self, throttle: ThrottleState) -> usize {
        let limit = if throttle == ThrottleState::Unthrottled {
            REQUESTS_PER_ITERATION
        } else {
            LIMITED_REQUESTS_PER_ITERATION
        };
        limit.saturating_sub(self.requests)
    }

    /// Adds the cost of a frame of `bytes` bytes that decoded to `requests` requests.
    fn add_frame(&mut self, bytes: usize, requests: usize) {
        self.cost += Cost::from_bytes(bytes);
        if requests == 0 {
            self.cost += Cost::ITEM;
        }
    }

    fn add_request(&mut self, request: &ClientRequest) {
        self.requests += 1;
        self.needs_consensus |=
            matches!(request, ClientRequest::Send(_) | ClientRequest::Change(_));
        self.has_message |= matches!(request, ClientRequest::Send(_));
        self.cost += match request {
            ClientRequest::Send(_) | ClientRequest::Change(_) => Cost::ITEM,
            // Each of these causes a separate call.
            ClientRequest::ReadHistory { .. }
            | ClientRequest::Watch(_)
            | ClientRequest::Typing { .. }
            | ClientRequest::TypingTo { .. } => Cost::REQUEST,
            // Confirmations are cheap, because their number depends on how much other users send.
            ClientRequest::Confirm { .. } | ClientRequest::ConfirmChanges { .. } => Cost::ITEM,
            ClientRequest::Hello { .. }
            | ClientRequest::Ping { .. }
            | ClientRequest::Invalid(_) => Cost::ITEM,
        };
    }
}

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

    /// Charges `usage` to the user, and throttles the connection if the user must wait.
    fn charge(
        &mut self,
        RequestUsage { mut cost, needs_consensus, has_message, .. }: RequestUsage,
    ) {
        let Some(spender) = self.spender() else { return };
        if needs_consensus {
            cost += if self.throttle == ThrottleState::Unthrottled {
                Cost::REQUEST
            } else {
                Cost::OVER_SHARE_ROUND
            };
        }
        let (limits, now) = (&self.context.limits, Instant::now());
        let turn = limits.charge_share(now, &spender, cost);
        if has_message {
            limits.record_message(now, &spender);
        }
        self.apply_throttle(turn);
    }

    /// Makes a new connection wait for the user's next turn, like the user's other connections.
    pub(super) fn join_throttle_queue(&mut self) {
        let turn = self
            .spender()
            .and_then(|spender| self.context.limits.throttle(Instant::now(), &spender));
        self.apply_throttle(turn);
    }

    fn spender(&self) -> Option<ShareOwner> {
        Some(ShareOwner::User(self.identity.as_ref()?.user.clone()))
    }

    fn apply_throttle(&mut self, turn: Option<Throttle>) {
        match turn {
            Some(turn) => self.wait_for_turn(turn),
            None => self.throttle = ThrottleState::Unthrottled,
        }
    }

    /// Sets the throttle state for `turn` and, if that is still ahead, starts the next step of the
    /// wait.
    pub(super) fn wait_for_turn(&mut self, turn: Throttle) {
        let delay = turn.until.saturating_duration_since(Instant::now()).min(THROTTLE_STEP_MAX);
        self.throttle = match (delay.is_zero(), turn.over_share) {
            (false, _) => ThrottleState::Waiting,
            (true, false) => ThrottleState::Unthrottled,
            (true, true) => ThrottleState::Limited,
        };
        if self.throttle == ThrottleState::Waiting {
            self.session.handle_throttled(delay);
            self.background
                .push(sleep(delay).map(move |()| Completion::ThrottleElapsed(turn)).boxed());
        }
    }
}

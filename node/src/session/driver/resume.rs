//! Issues resume tokens, which let the device's next connection continue where this one is.

use std::time::Duration;

use tokio::time::Instant;

use super::Driver;
use crate::delivery::resume::ResumeToken;

/// How often a client that asked for resume tokens gets a new one. A minute-old token is nearly as
/// good as a new one, and each costs a sleeping device one frame.
const RESUME_TOKEN_INTERVAL: Duration = Duration::from_secs(60);

impl Driver {
    /// Returns a resume token for the current state, or `None` if that state cannot be determined
    /// yet or the token would be too long. An earlier token remains valid in that case.
    pub(super) fn resume_token(&mut self) -> Option<String> {
        let identity = self.identity.clone()?;
        let mut applied = self.drain_mailbox();
        self.handle_hints();
        let unconfirmed = self.session.unconfirmed().filter(|_| self.loads_in_flight == 0)?;
        if !self.binary {
            // The next connection reports status changes since the token, so the token must not be
            // ahead of any unsent update.
            self.hints_taken_through = Some(applied);
            self.advance_status_sent();
            applied = self.status_sent_through.clone();
        }
        ResumeToken { indexes: applied, unacked: Some(unconfirmed) }
            .encode(&identity, &self.context.tokens)
    }

    /// Schedules the first resume token. Called when the connection has caught up.
    pub(super) fn start_resume_tokens(&mut self) {
        if self.wants_resume_tokens {
            self.next_resume_token_at = Some(Instant::now());
        }
    }

    pub(super) fn send_resume_token_if_due(&mut self) {
        let now = Instant::now();
        if self.next_resume_token_at.is_some_and(|at| at <= now) {
            self.next_resume_token_at = Some(now + RESUME_TOKEN_INTERVAL);
            if let Some(token) = self.resume_token() {
                self.session.handle_resume_token(token);
            }
        }
    }
}

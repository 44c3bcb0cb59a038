//! Handles events on the device: the user types, the user leaves the application, or the device
//! changes networks.

use std::time::Duration;

use bytes::Bytes;
use chat::{ConversationId, UserId};
use proto::frame::ClientFrame;
use proto::frames;

use super::limits::{BACKGROUND_BACKOFF_MAX, BACKOFF_MAX};
use super::{Action, Core};
use crate::ClientEvent;

impl Core {
    /// Tells the other members that the user has started or stopped typing. The notification is
    /// dropped if the client is offline.
    pub(crate) fn set_typing(&mut self, conversation: ConversationId, on: bool) {
        let id = self.connections.active_id().filter(|_| !self.channels.contains(conversation));
        let Some(id) = id else { return };
        let conversation = Bytes::copy_from_slice(conversation.as_bytes());
        let typing = frames::Typing { conversation, user: String::new(), on };
        self.write(id, ClientFrame::Typing(typing));
    }

    pub(super) fn on_typing(&mut self, typing: &frames::Typing) {
        if let (Ok(conversation), Ok(user)) =
            (ConversationId::from_bytes(&typing.conversation), UserId::parse(&typing.user))
        {
            let is_typing = typing.on;
            self.incoming.push_back(ClientEvent::Typing { conversation, user, is_typing });
        }
    }

    /// Tells the node whether the user is away.
    ///
    /// This replaces the connection, because foreground and background connections need different
    /// keep-alive intervals. The old connection carries all traffic until the new one is ready.
    pub(crate) fn set_background(&mut self, now: Duration, background: bool) {
        if std::mem::replace(&mut self.is_in_background, background) == background {
            return;
        }
        if let Some(id) = self.connections.active_id() {
            self.write(id, ClientFrame::SetBackground(frames::SetBackground { background }));
        }
        self.actions.extend(self.connections.start_over(now).into_iter().map(Action::Close));
        self.tick_connections(now);
    }

    /// Closes every connection, and dials again without a pause.
    pub(crate) fn reconnect(&mut self, now: Duration) {
        self.actions.extend(self.connections.start_over(now).into_iter().map(Action::Close));
        if let Some(id) = self.connections.active_id() {
            self.actions.push_back(Action::Close(id));
            self.on_connection_lost(now, id, "the network has changed".to_owned());
        }
        self.tick_connections(now);
    }

    /// Returns how long to wait before trying all nodes again, if the current round of connection
    /// attempts fails.
    pub(super) fn redial_delay(&mut self) -> Duration {
        let rounds = self.connections.rounds_failed();
        if !self.is_in_background {
            return self.jitter.backoff(rounds, Duration::ZERO);
        }
        let doubled = BACKOFF_MAX.saturating_mul(1 << rounds.min(10));
        self.jitter.randomize(doubled.min(BACKGROUND_BACKOFF_MAX))
    }
}

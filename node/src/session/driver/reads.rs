//! The reads that the session requests from the local replica: missing messages and changes,
//! history, positions, receipt floors (how far all members have received and read), and membership
//! for typing indicators. Each read sees the state at the time it runs.

use std::sync::Arc;

use chat::{ChangeNumber, ConversationId, Seq};
use futures::FutureExt as _;

use super::{Completion, Driver};
use crate::delivery::fanout::TypingEvent;
use crate::session::deliveries::StoredPage;
use crate::session::protocol::Ticket;
use crate::session::setup;
use crate::shard::history::{self, Direction, HistoryQuery, MessageRange};

/// Messages or changes per read while filling a gap. Enough for a page of small ones, without too
/// many bytes of large ones.
const READ_PAGE_SIZE: usize = 64;

impl Driver {
    pub(super) fn read_messages(&mut self, id: ConversationId, after: Seq) {
        let _span = tracing::debug_span!("deliver").entered();
        let Some(identity) = &self.identity else { return };
        let read = || {
            // Membership is checked at read time: a removed user gets nothing, and a rejoined one
            // gets nothing from the time in between.
            let Some(head) = self.context.replica.head(id)? else { return Ok(None) };
            let Some(member) = self.context.replica.member(id, &identity.user)? else {
                return Ok(None);
            };
            let last_hidden = Seq(history::visible_from(&head, &member).0 - 1);
            let direction = Direction::OldestFirst;
            let (after, before) = (after.max(last_hidden), Some(head.last_seq.next()));
            let span = MessageRange { after, before, limit: READ_PAGE_SIZE, direction };
            let messages = self.context.replica.messages(id, span)?;
            let overlays = history::overlays(&*self.context.replica, id, &head, &messages)?;
            Ok(Some(StoredPage { messages, overlays, visible_from: last_hidden.next() }))
        };
        match read() {
            Ok(page) => self.session.handle_page(id, page),
            Err(error) => self.fail_on_store_error(&error),
        }
    }

    /// Reads a page of history on the background runtime, so that a client that pages through
    /// history does not delay messages.
    pub(super) fn read_history(&mut self, ticket: Ticket, query: HistoryQuery) {
        let (context, identity) = (Arc::clone(&self.context), self.identity.clone());
        let background = context.background.clone();
        let page = async move {
            let identity = identity.expect("only an authenticated session reads history");
            // A partitioned node gets no event when the user signs out, so check explicitly.
            context.authenticator.check_session_active(&identity).await?;
            context.history.page(&identity.user, &query).await
        };
        self.background
            .push(Box::pin(async move { Completion::History(ticket, background.run(page).await) }));
    }

    pub(super) fn read_changes(&mut self, id: ConversationId, after: ChangeNumber) {
        let Some(identity) = &self.identity else { return };
        let replica = &*self.context.replica;
        let read = || {
            let Some(head) = replica.head(id)? else { return Ok(None) };
            let Some(member) = replica.member(id, &identity.user)? else { return Ok(None) };
            let last_hidden =
                history::changes_visible_from(&head.kind, &member).0.saturating_sub(1);
            let after = after.max(ChangeNumber(last_hidden));
            let mut changes = replica.changes(id, after, READ_PAGE_SIZE)?;
            changes.retain(|change| change.number <= head.last_change);
            Ok(Some(changes))
        };
        match read() {
            Ok(page) => self.session.handle_changes(id, page),
            Err(error) => self.fail_on_store_error(&error),
        }
    }

    /// Sends a typing indicator to the conversation's members on all nodes. Ignored if the user is
    /// not a member.
    pub(super) fn broadcast_typing(&mut self, typing: TypingEvent) {
        match self.context.replica.member(typing.conversation, &typing.user) {
            Ok(Some(_)) => {
                self.context.typing.notify(&typing);
                let broadcast = self.context.other_nodes.broadcast_typing(&typing);
                self.background.push(broadcast.map(|()| Completion::Nothing).boxed());
            }
            Ok(None) => {}
            Err(error) => self.fail_on_store_error(&error),
        }
    }

    pub(super) fn refresh_position(&mut self, id: ConversationId) {
        let Some(identity) = &self.identity else { return };
        match setup::read_position(&*self.context.replica, identity, id) {
            Ok(position) => self.session.handle_position(id, position),
            Err(error) => self.fail_on_store_error(&error),
        }
    }

    pub(super) fn read_floors(&mut self, id: ConversationId) {
        match self.context.replica.conversation(id) {
            Ok(Some(conversation)) => self.session.handle_floors(id, &conversation.floors()),
            Ok(None) => {}
            Err(error) => self.fail_on_store_error(&error),
        }
    }
}

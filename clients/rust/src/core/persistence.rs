//! The core's interface to the store. It restores saved state and emits the records to save. It
//! also recovers when the cluster's history of a conversation no longer matches the stored one.
//!
//! The core does no IO. The driver commits the records of each iteration in one transaction before
//! it performs that iteration's actions.

use std::collections::BTreeSet;
use std::time::Duration;

use chat::{ConversationId, Seq};

use super::frame_limits::COUNTER_MAX;
use super::limits::CONFIRM_INTERVAL;
use super::{Action, AddressSource, Core};
use crate::ClientEvent;
use crate::store::{ChainHead, Record, StoredState};

/// The core's pending output to the store, and related state.
#[derive(Debug, Default)]
pub(super) struct Persistence {
    /// Whether the client has a store.
    pub(super) enabled: bool,
    pub(super) records: Vec<Record>,
    /// Whether the pending records must be fsynced before the pending actions are performed.
    pub(super) needs_sync: bool,
    /// No confirmation is sent before this time.
    next_confirm_at: Duration,
    /// Conversations whose stored history was discarded during this connection. A new connection
    /// must deliver their messages again.
    invalidated: BTreeSet<ConversationId>,
}

impl Core {
    /// Restores the state of a previous run and enables persistence.
    pub(crate) fn restore(&mut self, state: StoredState) {
        self.update_nodes(state.nodes, AddressSource::NodeList);
        // Enable persistence only after the node list is restored, so that the restored list is not
        // written to the store again.
        self.persistence.enabled = true;
        self.resume_token = state.resume_token;
        self.outbox.restore(state.outbox, &state.conversations);
        for mut stored in state.conversations {
            let conversation = stored.conversation;
            if !self.skip_backlog
                && let Some(skipped) = stored.skipped.take()
            {
                // An earlier run of the client allowed the node to skip messages, but this run is
                // configured to receive every message. Move the delivery cursor back to before the
                // skipped messages.
                stored.local.delivered = stored.local.delivered.min(skipped.after);
                let local = stored.local;
                self.record(Record::Cursors { conversation, local, confirmed: stored.confirmed });
                self.record(Record::Skipped { conversation, range: None });
            }
            self.confirmations.restore(&stored);
            self.delivery.restore(&stored);
            self.changes.restore(
                stored.conversation,
                stored.changes_local,
                stored.changes_confirmed,
            );
        }
    }

    /// Returns the records since the last call, and whether they must be fsynced before any action
    /// is performed.
    pub(crate) fn take_records(&mut self) -> (Vec<Record>, bool) {
        if !self.persistence.enabled {
            return (Vec::new(), false);
        }
        let mut records = std::mem::take(&mut self.persistence.records);
        records.extend(self.outbox.take_records());
        records.extend(self.confirmations.take_records());
        records.extend(self.changes.take_records());
        (records, std::mem::take(&mut self.persistence.needs_sync))
    }

    pub(crate) fn record(&mut self, record: Record) {
        if self.persistence.enabled {
            self.persistence.records.push(record);
        }
    }

    /// Remembers each conversation's newest delivered message, so that the history check can later
    /// compare it with the cluster's. Does nothing if the client has a store.
    pub(super) fn observe_heads(&mut self, messages: &[proto::frames::Message]) {
        if !self.persistence.enabled {
            messages.iter().for_each(|message| self.history_check.observe(message));
        }
    }

    /// Handles the result of [`Action::ReadHeads`].
    pub(crate) fn on_heads(&mut self, now: Duration, heads: Vec<ChainHead>) {
        self.history_check.on_heads(heads);
        self.flush(now);
    }

    /// Handles the store's report that a received message contradicts a stored one.
    pub(crate) fn on_contradiction(&mut self, now: Duration, conversation: ConversationId) {
        if !self.persistence.invalidated.contains(&conversation) {
            self.invalidate_conversation(conversation);
        }
        self.reconnect_if_invalidated(now);
    }

    /// Clears the set of conversations whose stored history was discarded and must be delivered
    /// again.
    ///
    /// This is called for each new connection. On a new connection, the node redelivers everything
    /// after the cursors that the cluster has recorded, so no conversation needs to stay in the
    /// set.
    pub(super) fn clear_invalidated(&mut self) {
        self.persistence.invalidated.clear();
    }

    /// Starts checking the stored history, after a connection could not be resumed.
    pub(super) fn start_history_check(&mut self) {
        if !self.history_check.start() {
            return;
        }
        if self.persistence.enabled {
            self.actions.push_back(Action::ReadHeads);
        } else {
            self.history_check.compare_received();
        }
    }

    /// Handles the result of comparing one conversation's stored history with the cluster's.
    /// `diverged` holds the conversation's id if the two differ.
    pub(super) fn on_history_checked(&mut self, now: Duration, diverged: Option<ConversationId>) {
        if let Some(conversation) = diverged {
            self.invalidate_conversation(conversation);
        }
        self.reconnect_if_invalidated(now);
    }

    fn invalidate_conversation(&mut self, conversation: ConversationId) {
        self.record(Record::ResetConversation(conversation));
        self.delivery.reset(conversation);
        self.confirmations.reset(conversation);
        self.changes.reset(conversation);
        self.boundaries.reset(conversation);
        self.outbox.reset_numbering(conversation);
        self.history_check.refill(conversation);
        self.discard_keys(conversation);
        self.incoming.push_back(ClientEvent::HistoryRewritten { conversation });
        self.persistence.invalidated.insert(conversation);
    }

    /// Reconnects if the history check has finished and has discarded a conversation's stored
    /// history.
    ///
    /// After a history is rewritten, new messages can reuse the seqs of old ones. The client may
    /// have dropped such messages as duplicates. The new connection delivers them again.
    fn reconnect_if_invalidated(&mut self, now: Duration) {
        if self.persistence.invalidated.is_empty() || !self.history_check.is_verified() {
            return;
        }
        if let Some(active) = self.connections.active_id() {
            self.actions.push_back(Action::Close(active));
            self.on_connection_lost(
                now,
                active,
                "reconnecting because a conversation's history was rewritten".to_owned(),
            );
        }
    }

    /// Returns whether the pending confirmations may be sent now. With a store, they are sent in
    /// rate-limited rounds, and each round is preceded by an fsync.
    pub(super) fn try_start_confirm_round(&mut self, now: Duration) -> bool {
        if !self.persistence.enabled {
            return !self.confirmations_suspended();
        }
        let pending = self.confirmations.has_pending() || self.changes.has_pending();
        if !pending || self.confirmations_suspended() || now < self.persistence.next_confirm_at {
            return false;
        }
        self.persistence.next_confirm_at = now + CONFIRM_INTERVAL;
        self.persistence.needs_sync = true;
        true
    }

    /// Returns when the next round of confirmations is due. Returns `None` if there is nothing to
    /// confirm, or if something other than the rate limit holds the confirmations back.
    pub(super) fn confirm_timeout(&self) -> Option<Duration> {
        let pending = self.confirmations.has_pending() || self.changes.has_pending();
        let blocked = !self.persistence.enabled
            || self.confirmations_suspended()
            || !self.connections.is_connected();
        (pending && !blocked).then_some(self.persistence.next_confirm_at)
    }

    /// Whether confirmations are suspended because the stored history may differ from the
    /// cluster's.
    ///
    /// If the cluster's history was rewritten, new messages can reuse seqs that the client has
    /// already seen. The client may have dropped such messages as duplicates, so it must not
    /// confirm them.
    pub(super) fn confirmations_suspended(&self) -> bool {
        !self.persistence.invalidated.is_empty() || !self.history_check.is_verified()
    }

    /// Discards the messages up to `up_to`, which the user has deleted for themselves on another device.
    pub(crate) fn discard_cleared(&mut self, conversation: ConversationId, up_to: u64) {
        self.record_expired(conversation.as_bytes(), up_to.min(COUNTER_MAX));
    }

    /// Records that the cluster no longer shows this user the messages up to `up_to`.
    pub(super) fn record_expired(&mut self, conversation: &[u8], up_to: u64) {
        if up_to == 0 {
            return;
        }
        if let Ok(conversation) = ConversationId::from_bytes(conversation) {
            self.record(Record::Expired { conversation, up_to: Seq(up_to) });
            self.confirmations.narrow_skipped(conversation, Seq(1), Seq(up_to));
        }
    }

    /// Stops the client after a store error. Frames that were about to be written to the network
    /// are dropped, because the records that they depend on are not durable.
    pub(crate) fn on_store_failed(&mut self, reason: String) {
        if !self.stopped {
            self.incoming.push_back(ClientEvent::StoreFailed { reason });
        }
        self.stop();
        // The store may not have saved the keyring's latest updates. Drop the keyring, because any
        // further update would build on that unsaved state.
        self.encryption.drop_keys();
        self.actions.retain(|action| {
            !matches!(action, Action::Write(..) | Action::ConfirmRead(..) | Action::RequestKeys(..))
        });
    }

    /// Stops the client after [`Core::record_secrets`] has failed. Anything that this iteration has
    /// produced may be based on a wrong result from the keyring, so none of it is stored, sent or
    /// shown.
    pub(crate) fn on_keys_failed(&mut self, reason: String) {
        self.incoming.truncate(self.recorded);
        self.actions.retain(|action| matches!(action, Action::Close(_)));
        self.on_store_failed(reason);
        self.persistence.enabled = false;
    }
}

//! Stubs for builds without the `mls` feature. Messages are sent as plaintext, and encrypted
//! messages from others stay unreadable.

use std::time::Duration;

use chat::{ConversationId, Seq, Timestamp};
use proto::frame::{SendRequest, SendTarget, ServerFrame};
use proto::frames::{HistoryPage, Problem};

use super::delivery::DeliveryTracker;
use super::{Completion, Core, Ticket};
use crate::store::Record;
use crate::{SendReceipt, encryption_status};

#[derive(Debug, Default)]
pub(super) struct EncryptionState {}

pub(super) fn is_handshake(_: Ticket) -> bool {
    false
}

impl EncryptionState {
    pub(super) fn can_send(&self, _: ConversationId, _: &DeliveryTracker) -> bool {
        true
    }

    pub(super) fn is_encrypted(&self, _: ConversationId) -> bool {
        false
    }

    pub(super) fn on_incoming_popped(&mut self) {}

    pub(super) fn timeout(&self) -> Option<Duration> {
        None
    }

    pub(super) fn on_connection_lost(&mut self) {}
}

impl Core {
    pub(super) fn track_conversation(&mut self, _: ConversationId, _: &SendTarget) {}

    pub(super) fn note_encrypted_history(&mut self, _: Duration, _: &HistoryPage) {}

    pub(super) fn clamp_to_decrypted(&self, _: ConversationId, seq: Seq) -> Seq {
        seq
    }

    pub(super) fn set_cluster_time(&mut self, _: Duration, _: Timestamp) {}

    pub(super) fn on_caught_up(&mut self) {}

    pub(super) fn discard_keys(&mut self, _: ConversationId) {}

    pub(super) fn drive_keys(&mut self, _: Duration) {}

    pub(super) fn catch_up_before_sending(&mut self) {}

    pub(super) fn report_paused_queues(&mut self) {}

    pub(super) fn encrypt_request(
        &mut self,
        _: Duration,
        _: Ticket,
        request: SendRequest,
    ) -> Option<SendRequest> {
        Some(request)
    }

    pub(super) fn handle_key_refusal(&mut self, _: Ticket, problem: Problem) -> Problem {
        problem
    }

    pub(super) fn try_complete_handshake(&mut self, _: Duration, _: &Completion) -> bool {
        false
    }

    pub(super) fn take_send_epoch(&mut self, _: Ticket, _: &SendReceipt) -> Option<u64> {
        None
    }

    pub(crate) fn sanitize_frame(&self, frame: &mut ServerFrame) {
        encryption_status::sanitize_frame(frame);
    }

    pub(super) fn decrypt_incoming(&mut self, _: Duration) {}

    pub(super) fn take_secret_records(&mut self) -> Vec<Record> {
        Vec::new()
    }
}

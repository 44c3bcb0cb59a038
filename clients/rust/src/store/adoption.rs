//! Hands a store over to the device that a new login of the same user has created.
//!
//! A node can end a session at any time, and so make the user log in again. If that emptied the
//! store, a malicious node could erase the user's verifications and warnings at will. So the
//! history and all secrets are kept. Only the state that the cluster keeps per device is reset.

use std::collections::BTreeSet;

use chat::{DeviceId, Seq};
use proto::ProblemCode;
use proto::frames::Problem;

use super::{Record, StoredState, migration};
use crate::Cursors;

impl StoredState {
    /// Returns the records that hand this state over from the device `previous` to a new device of
    /// the same user. [`Store::load`](super::Store::load) applies them.
    ///
    /// An outbox message that `previous` may have sent is marked as refused with `unknown_outcome`.
    /// The cluster recognises retries only from the same device, so if the new device sent the
    /// message again, it could be stored twice. Edits and reactions are safe to repeat, so they
    /// stay in the outbox.
    pub fn adoption_records(&self, previous: DeviceId) -> Vec<Record> {
        // Reset the marks that record each message's state in the key backup, because the new
        // device may have to use another key backup.
        let mut records = vec![Record::ResumeToken(String::new()), Record::KeyBackupReset];
        records.extend(migration::device_record(self, previous));
        for progress in &self.conversations {
            let conversation = progress.conversation;
            // Keep the read cursor, which belongs to the user. Reset the delivery cursor, because
            // the new device has confirmed no delivery yet.
            let confirmed = Cursors { delivered: Seq(0), ..progress.confirmed };
            records.extend([
                Record::Cursors { conversation, local: progress.local, confirmed },
                Record::ChangeCursor { conversation, local: 0, confirmed: 0 },
                Record::OrderCounter { conversation, next: None, highest: 0 },
            ]);
        }
        records.extend(self.adopt_outbox());
        records
    }

    fn adopt_outbox(&self) -> Vec<Record> {
        // Find the outbox messages that the previous device may already have sent. That is any
        // message with an order number. It is also the first message of a conversation whose next
        // order number is unknown, because the client sends that message without a number.
        let unnumbered = self.conversations.iter().filter(|progress| progress.next_order.is_none());
        let mut unnumbered: BTreeSet<_> =
            unnumbered.map(|progress| progress.conversation).collect();
        let mut records = Vec::new();
        for send in &self.outbox {
            let ticket = send.ticket;
            let may_be_sent = unnumbered.remove(&send.conversation) || send.request.order.is_some();
            // An edit or a reaction stays in the outbox even if it may have been sent, because
            // repeating it changes nothing.
            if may_be_sent && send.relation().is_none() {
                records.push(Record::Refused { ticket, problem: Box::new(unknown_outcome()) });
            } else {
                records.push(Record::OrderAssigned { ticket, order: None });
            }
        }
        records
    }
}

fn unknown_outcome() -> Problem {
    Problem {
        code: ProblemCode::UnknownOutcome.as_str().to_owned(),
        detail: "the session ended while this message was being sent; it may have arrived"
            .to_owned(),
        unknown: true,
        ..Problem::default()
    }
}

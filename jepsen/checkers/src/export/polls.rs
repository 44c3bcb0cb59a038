//! Converts deliveries into Kafka polls. One consumer stands for one conversation on one connection
//! of a device.
//!
//! A Kafka consumer receives every message, but a device receives neither its own messages nor
//! those sent while its user was not a member. The conversion therefore inserts the device's own
//! messages into the polls at their seqs, and starts a new consumer after each gap in the user's
//! membership.

use super::logical_ops::MessageNumbers;
use crate::history::{ConversationRef, DeviceRef, History, MessageEntry, Op, OpValue};
use crate::indexes::{Memberships, ObservedLogs};
use crate::int_map::IntMap;
use std::ops::Range;

/// One delivery, expressed as a Kafka poll. `messages` holds `(seq, message number)` pairs.
pub(super) struct Poll {
    pub(super) conv: ConversationRef,
    pub(super) consumer: u64,
    pub(super) messages: Vec<(u64, u64)>,
}

/// Assigns deliveries to consumers and tracks each consumer's position.
pub(super) struct Consumers<'h> {
    history: &'h History,
    logs: ObservedLogs,
    memberships: Memberships,
    /// The consumer number and the last seq of each (conversation, device, connection).
    positions: IntMap<(u32, u32, u32), (u64, u64)>,
    next_consumer: u64,
}

impl<'h> Consumers<'h> {
    /// Creates the state. Consumer numbers start at `next_consumer`.
    pub(super) fn new(
        history: &'h History,
        numbers: &MessageNumbers,
        next_consumer: u64,
    ) -> Consumers<'h> {
        let logs = ObservedLogs::from_history(history);
        let memberships = Memberships::from_history(history, &logs, numbers.attempts());
        Consumers { history, logs, memberships, positions: IntMap::default(), next_consumer }
    }

    /// Converts a delivery into a poll. Returns `None` for other ops, and for an undecryptable
    /// message that no other op observed.
    pub(super) fn poll(&mut self, numbers: &mut MessageNumbers, op: &Op) -> Option<Poll> {
        let OpValue::Deliver { conv, device, connection, seq, from, order, hash, chain } = op.value
        else {
            return None;
        };
        let entry = match hash {
            0 => self.logs.get(conv, seq)?.entry,
            _ => MessageEntry { seq, from, order, hash, chain, time_ms: 0 },
        };
        let (consumer, last) = self.advance(conv, device, connection, seq);
        let between = (last + 1..seq).filter_map(|seq| self.logs.get(conv, seq));
        let own = between.map(|observed| observed.entry).filter(|entry| entry.from == device);
        let messages =
            own.chain([entry]).map(|entry| (entry.seq, numbers.number(conv, &entry))).collect();
        Some(Poll { conv, consumer, messages })
    }

    /// Advances the connection's consumer to `seq`. Returns the consumer's number and its previous
    /// seq.
    fn advance(
        &mut self,
        conv: ConversationRef,
        device: DeviceRef,
        connection: u32,
        seq: u64,
    ) -> (u64, u64) {
        let position = self.positions.get(&(conv.0, device.0, connection)).copied();
        let (consumer, last) = match position {
            Some((consumer, last)) if !self.has_membership_gap(conv, device, last + 1..seq) => {
                (consumer, last)
            }
            _ => {
                self.next_consumer += 1;
                (self.next_consumer - 1, seq.saturating_sub(1))
            }
        };
        self.positions.insert((conv.0, device.0, connection), (consumer, seq));
        (consumer, last)
    }

    fn has_membership_gap(
        &self,
        conv: ConversationRef,
        device: DeviceRef,
        mut seqs: Range<u64>,
    ) -> bool {
        let user = self.history.names.user_of(device);
        let membership = self.memberships.get(conv);
        seqs.any(|seq| !membership.must_receive(user, seq))
    }
}

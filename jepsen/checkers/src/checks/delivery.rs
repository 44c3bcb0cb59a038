//! Checks message delivery to devices.
//!
//! On one connection, messages arrive in order, without gaps or duplicates. Across all its
//! connections, a device eventually receives every message that it is entitled to. In an encrypted
//! conversation, it can also decrypt them.

use super::{Checker, IndexedHistory};
use crate::history::{ConversationRef, DeviceRef, History, Op, OpKind, OpValue};
use crate::indexes::{MembershipChange, Memberships, ObservedLogs, StreamIndex};
use crate::int_map::IntMap;
use crate::verdict::{Findings, Verdict, Violation};

pub(super) struct DeliveryChecker;

impl Checker for DeliveryChecker {
    fn name(&self) -> &'static str {
        "delivery"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let logs = &indexed.logs;
        let memberships = &indexed.memberships;
        let mut state = DeliveryState::new(history, logs, memberships);
        for op in &history.ops {
            state.observe(op);
        }
        state.finish();
        state.findings.into_verdict()
    }
}

/// What one device has received of one conversation.
#[derive(Clone, Debug, Default)]
struct DeliveryProgress {
    /// Bitset of the delivered seqs. Messages fetched by history reads do not count.
    delivered: Vec<u64>,
    /// Highest seq for which the device invoked a confirmation.
    confirmed: u64,
    /// The connection of the latest delivery. `last` and `last_op` refer to it.
    connection: u32,
    last: u64,
    last_op: u32,
    /// `(connection, last seq, op index)` for each of the device's other connections.
    other_connections: Vec<(u32, u64, u32)>,
    /// Seq of the first delivery, or 0 if there was none.
    first: u64,
    /// Seq and op index of the last message that the device could decrypt.
    last_readable: (u64, u32),
}

impl DeliveryProgress {
    fn mark_delivered(&mut self, seq: u64) {
        let word = (seq / 64) as usize;
        let bit = seq % 64;
        if self.delivered.len() <= word {
            self.delivered.resize(word + 1, 0);
        }
        self.delivered[word] |= 1 << bit;
    }

    fn was_delivered(&self, seq: u64) -> bool {
        self.delivered.get((seq / 64) as usize).is_some_and(|word| word & (1 << (seq % 64)) != 0)
    }

    /// Makes `connection` the current one and returns the seq and op index of its last delivery.
    fn switch_connection(&mut self, connection: u32) -> (u64, u32) {
        if self.connection != connection {
            if self.connection != 0 {
                self.other_connections.push((self.connection, self.last, self.last_op));
            }
            let position =
                self.other_connections.iter().position(|(other, ..)| *other == connection);
            let (_, last, op) = position
                .map_or((connection, 0, 0), |index| self.other_connections.swap_remove(index));
            self.connection = connection;
            self.last = last;
            self.last_op = op;
        }
        (self.last, self.last_op)
    }
}

struct DeliveryState<'h> {
    history: &'h History,
    logs: &'h ObservedLogs,
    memberships: &'h Memberships,
    streams: StreamIndex,
    progress: Vec<DeliveryProgress>,
    /// The devices that caught up at the end of the run, each with the index of the op that
    /// recorded it.
    caught_up: IntMap<u32, u64>,
    findings: Findings,
}

impl<'h> DeliveryState<'h> {
    fn new(
        history: &'h History,
        logs: &'h ObservedLogs,
        memberships: &'h Memberships,
    ) -> DeliveryState<'h> {
        DeliveryState {
            history,
            logs,
            memberships,
            streams: StreamIndex::default(),
            progress: Vec::new(),
            caught_up: IntMap::default(),
            findings: Findings::default(),
        }
    }

    fn progress_mut(&mut self, conv: ConversationRef, device: DeviceRef) -> &mut DeliveryProgress {
        let stream = self.streams.intern(conv, device);
        if self.progress.len() <= stream {
            self.progress.resize(stream + 1, DeliveryProgress::default());
        }
        &mut self.progress[stream]
    }

    fn observe(&mut self, op: &Op) {
        match &op.value {
            OpValue::Deliver { conv, device, connection, seq, order, hash, .. }
                if *seq != 0 && *seq <= self.logs.last_seq(*conv) =>
            {
                self.check_delivery(op, *conv, *device, *connection, *seq);
                // Messages with order number 0, such as key commits, can be read without keys, so
                // the decryption check skips them.
                if *order != 0 {
                    self.check_readable(op, *conv, *device, *seq, *hash != 0);
                }
            }
            OpValue::Confirm { conv, device, seq, .. } if op.kind == OpKind::Invoke => {
                let progress = self.progress_mut(*conv, *device);
                progress.confirmed = progress.confirmed.max(*seq);
            }
            OpValue::Connect { device, .. } => {
                self.caught_up.remove(&device.0);
            }
            OpValue::CaughtUp { device, is_final: true, .. } => {
                self.caught_up.insert(device.0, op.index);
            }
            _ => {}
        }
    }

    fn check_delivery(
        &mut self,
        op: &Op,
        conv: ConversationRef,
        device: DeviceRef,
        connection: u32,
        seq: u64,
    ) {
        let starts_at_one = self.memberships.connected_before_creation(device.0, conv);
        let progress = self.progress_mut(conv, device);
        let (last, last_op) = progress.switch_connection(connection);
        let repeated = progress.was_delivered(seq);
        let start_is_known = starts_at_one || progress.first != 0 || progress.confirmed != 0;
        let from = if last != 0 { last } else { progress.confirmed };
        progress.last = seq.max(last);
        progress.last_op = op.index as u32;
        progress.first = if progress.first == 0 { seq } else { progress.first };
        progress.mark_delivered(seq);
        if last != 0 && seq <= last {
            self.findings.check(false, || {
                let description = if repeated {
                    "duplicate: a message was delivered twice on one connection"
                } else {
                    "nonmonotonic: an earlier message was delivered after a later one on one \
                     connection"
                };
                Violation::new(description, [u64::from(last_op), op.index])
                    .in_conversation(conv, [last, seq])
            });
        } else if last != 0 || start_is_known {
            self.check_no_gap(conv, device, from, u64::from(last_op), seq, op.index);
        }
    }

    /// Checks that a device that could decrypt one message can decrypt the next, unless its user
    /// was removed in between.
    ///
    /// If the user has been a member since the conversation was created, the device must be able to
    /// decrypt every message.
    fn check_readable(
        &mut self,
        op: &Op,
        conv: ConversationRef,
        device: DeviceRef,
        seq: u64,
        readable: bool,
    ) {
        let (last_readable, last_readable_op) = self.progress_mut(conv, device).last_readable;
        if seq <= last_readable {
            return;
        }
        if readable {
            self.progress_mut(conv, device).last_readable = (seq, op.index as u32);
        }
        let user = self.history.names.user_of(device);
        let membership = self.memberships.get(conv);
        let is_removal_between = |change: &MembershipChange| {
            !change.is_join && change.seq_min < seq && change.seq_max >= last_readable
        };
        let has_keys = match last_readable {
            0 => {
                self.memberships.connected_before_creation(device.0, conv)
                    && membership.is_permanent_member(user)
            }
            _ => !membership.changes_of(user).iter().any(is_removal_between),
        };
        self.findings.check(readable || !has_keys, || {
            let description =
                "unreadable: a device cannot decrypt a message that it is entitled to";
            Violation::new(description, [u64::from(last_readable_op), op.index])
                .in_conversation(conv, [last_readable, seq])
        });
    }

    /// Checks that no message was wrongly skipped between two deliveries to a device. A message may
    /// be skipped only if the device sent it, or is not entitled to it.
    fn check_no_gap(
        &mut self,
        conv: ConversationRef,
        device: DeviceRef,
        from: u64,
        previous_op: u64,
        to: u64,
        op: u64,
    ) {
        let user = self.history.names.user_of(device);
        let membership = self.memberships.get(conv);
        let missing = (from + 1..to).find(|seq| {
            let observed = self.logs.get(conv, *seq);
            observed.is_some_and(|observed| observed.entry.from != device)
                && membership.must_receive(user, *seq)
        });
        self.findings.check(missing.is_none(), || {
            Violation::new(
                "skip: a message was delivered but an earlier one was skipped",
                [previous_op, op],
            )
            .in_conversation(conv, [from, missing.unwrap_or(to), to])
        });
    }

    /// Checks that every device that caught up at the end of the run has received all of its
    /// messages.
    fn finish(&mut self) {
        for stream in 0..self.streams.len() {
            let (conv, device) = self.streams.pair(stream);
            let (Some(caught_up_op), Some(progress)) =
                (self.caught_up.get(&device.0), self.progress.get(stream))
            else {
                continue;
            };
            let first_seq = match (
                self.memberships.connected_before_creation(device.0, conv),
                progress.first,
            ) {
                (true, _) => 1,
                (false, 0) => continue,
                (false, first) => first,
            };
            self.check_complete(conv, device, first_seq, *caught_up_op, stream);
        }
        self.check_empty_streams();
    }

    fn check_complete(
        &mut self,
        conv: ConversationRef,
        device: DeviceRef,
        first_seq: u64,
        caught_up_op: u64,
        stream: usize,
    ) {
        let user = self.history.names.user_of(device);
        for seq in first_seq..=self.logs.last_seq(conv) {
            let Some(observed) = self.logs.get(conv, seq) else { continue };
            let membership = self.memberships.get(conv);
            let is_due = observed.entry.from != device && membership.must_receive(user, seq);
            let was_delivered = self.progress[stream].was_delivered(seq);
            self.findings.check(!is_due || was_delivered, || {
                let description = "unseen: a device that caught up never received a message";
                Violation::new(description, [u64::from(observed.op), caught_up_op])
                    .in_conversation(conv, [seq])
            });
        }
    }

    /// Checks the conversations from which a device received nothing at all. If the device caught
    /// up at the end of the run, it must not have missed any message in them.
    fn check_empty_streams(&mut self) {
        let mut devices = IntMap::<u32, Vec<(DeviceRef, u64)>>::default();
        for (device, op) in &self.caught_up {
            let user = self.history.names.user_of(DeviceRef(*device));
            devices.entry(user.0).or_default().push((DeviceRef(*device), *op));
        }
        for conv in self.logs.conversations() {
            let members = self.memberships.get(conv).initial_members.iter().flatten();
            for (device, op) in members.filter_map(|user| devices.get(&user.0)).flatten() {
                if self.streams.find(conv, *device).is_none()
                    && self.memberships.connected_before_creation(device.0, conv)
                {
                    let stream = self.streams.intern(conv, *device);
                    self.progress.resize(stream + 1, DeliveryProgress::default());
                    self.check_complete(conv, *device, 1, *op, stream);
                }
            }
        }
    }
}

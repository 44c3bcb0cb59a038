//! Checks delivery and read receipts.
//!
//! - Delivered and read marks never decrease, and read implies delivered.
//! - A sender is never shown a receipt that was not given.
//! - At the end, a device's cursor matches what it confirmed, and senders have been notified of
//!   what all other members confirmed.

use super::{Checker, IndexedHistory};
use crate::history::{ConversationRef, DeviceRef, History, Op, OpKind, OpValue, UserRef};
use crate::indexes::{Memberships, ObservedLogs};
use crate::int_map::{IntMap, IntSet};
use crate::verdict::{Findings, Verdict, Violation};

pub(super) struct ReceiptsChecker {
    /// Nanoseconds within which a receipt must reach a connected sender.
    pub(super) stable_ns: u64,
}

impl Checker for ReceiptsChecker {
    fn name(&self) -> &'static str {
        "receipts"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let logs = &indexed.logs;
        let end = history.ops.last().map_or(0, |op| op.time);
        let mut state = ReceiptState {
            history,
            memberships: &indexed.memberships,
            logs,
            newest_device_at: newest_device_times(history),
            stable_before: end.saturating_sub(self.stable_ns),
            connections: IntMap::default(),
            caught_up: IntSet::default(),
            stably_acked: IntMap::default(),
            requested: IntMap::default(),
            acked: IntMap::default(),
            requested_by_user: IntMap::default(),
            notified: IntMap::default(),
            cursors: IntMap::default(),
            findings: Findings::default(),
        };
        history.ops.iter().for_each(|op| state.observe(op));
        state.finish();
        state.findings.into_verdict()
    }
}

/// Delivered and read marks, each with the index of the op that set it.
#[derive(Clone, Copy, Debug, Default)]
struct ReceiptMarks {
    delivered: u64,
    read: u64,
    delivered_op: u32,
    read_op: u32,
}

impl ReceiptMarks {
    fn advance(&mut self, seq: u64, read: bool, op: u32) {
        if seq > self.delivered {
            self.delivered = seq;
            self.delivered_op = op;
        }
        if read && seq > self.read {
            self.read = seq;
            self.read_op = op;
        }
    }
}

struct ReceiptState<'h> {
    history: &'h History,
    memberships: &'h Memberships,
    logs: &'h ObservedLogs,
    /// For each user, the time at which their newest device first connected.
    newest_device_at: IntMap<u32, u64>,
    /// The senders must have been notified, by the end of the run, of every confirmation that was
    /// acknowledged before this time.
    stable_before: u64,
    /// For each user, `(device, open connections, time of the last change)`.
    connections: IntMap<u32, Vec<(DeviceRef, u32, u64)>>,
    /// The devices that caught up at the end of the run. Empty if the run permanently lost a
    /// majority.
    caught_up: IntSet<u32>,
    /// Highest confirmation acknowledged before `stable_before`, by conversation and device.
    stably_acked: IntMap<(u32, u32), ReceiptMarks>,
    /// The highest confirmation that each device has invoked (`requested`), and the highest that
    /// was acknowledged (`acked`). Both maps are keyed by conversation and device.
    requested: IntMap<(u32, u32), ReceiptMarks>,
    acked: IntMap<(u32, u32), ReceiptMarks>,
    /// Highest confirmation invoked, by conversation and user.
    requested_by_user: IntMap<(u32, u32), ReceiptMarks>,
    /// Receipts that a sender was notified of, by conversation and device.
    notified: IntMap<(u32, u32), ReceiptMarks>,
    /// Reported cursors, by conversation, device and observing process.
    cursors: IntMap<(u32, u32, u32), ReceiptMarks>,
    findings: Findings,
}

/// Returns, for each user, the time at which their newest device first connected.
fn newest_device_times(history: &History) -> IntMap<u32, u64> {
    let mut first = IntMap::<u32, u64>::default();
    for op in &history.ops {
        if let OpValue::Connect { device, .. } = op.value {
            first.entry(device.0).or_insert(op.time);
        }
    }
    let mut latest = IntMap::<u32, u64>::default();
    for (device, time) in first {
        let mark = latest.entry(history.names.user_of(DeviceRef(device)).0).or_insert(time);
        *mark = time.max(*mark);
    }
    latest
}

impl ReceiptState<'_> {
    fn observe(&mut self, op: &Op) {
        match op.value {
            OpValue::Confirm { conv, device, seq, read, .. } => {
                self.on_confirm(op, conv, device, seq, read)
            }
            OpValue::Status { conv, device, seq, delivered, read } => {
                self.check_status(op, conv, device, seq, delivered, read);
            }
            OpValue::Cursor { conv, device, delivered, read, is_final } => {
                self.check_cursor(op, conv, device, delivered, read, is_final)
            }
            OpValue::Connect { device, .. } => {
                self.update_connections(device, op.time, |open| open + 1)
            }
            OpValue::Disconnect { device, .. } => {
                self.update_connections(device, op.time, |open| open.saturating_sub(1))
            }
            OpValue::CaughtUp { device, is_final: true, .. } => {
                self.caught_up.insert(device.0);
            }
            _ => {}
        }
    }

    fn on_confirm(
        &mut self,
        op: &Op,
        conv: ConversationRef,
        device: DeviceRef,
        seq: u64,
        read: bool,
    ) {
        let op_index = op.index as u32;
        match op.kind {
            OpKind::Invoke => {
                let user = self.history.names.user_of(device);
                self.requested.entry((conv.0, device.0)).or_default().advance(seq, read, op_index);
                self.requested_by_user
                    .entry((conv.0, user.0))
                    .or_default()
                    .advance(seq, read, op_index);
            }
            OpKind::Ok => {
                self.acked.entry((conv.0, device.0)).or_default().advance(seq, read, op_index);
                if op.time < self.stable_before {
                    self.stably_acked
                        .entry((conv.0, device.0))
                        .or_default()
                        .advance(seq, read, op_index);
                }
            }
            _ => {}
        }
    }

    fn update_connections(&mut self, device: DeviceRef, time: u64, update: impl Fn(u32) -> u32) {
        let user = self.history.names.user_of(device);
        let devices = self.connections.entry(user.0).or_default();
        match devices.iter_mut().find(|(known, ..)| *known == device) {
            Some((_, open, changed_at)) => (*open, *changed_at) = (update(*open), time),
            None => devices.push((device, update(0), time)),
        }
    }

    fn check_status(
        &mut self,
        op: &Op,
        conv: ConversationRef,
        device: DeviceRef,
        seq: u64,
        delivered: bool,
        read: bool,
    ) {
        self.findings.check(delivered || !read, || {
            Violation::new(
                "read-undelivered: a message is reported as read but not delivered",
                [op.index],
            )
            .in_conversation(conv, [seq])
        });
        let notified = self.notified.entry((conv.0, device.0)).or_default();
        let regressed = (!delivered && notified.delivered >= seq).then_some(notified.delivered_op);
        let regressed = regressed.or((!read && notified.read >= seq).then_some(notified.read_op));
        self.findings.check(regressed.is_none(), || {
            let before = regressed.map(u64::from);
            Violation::new(
                "status-back: a receipt that was already reported is retracted",
                before.into_iter().chain([op.index]),
            )
            .in_conversation(conv, [seq])
        });
        if delivered {
            notified.advance(seq, read, op.index as u32);
            self.check_receipt_given(op, conv, device, seq, read);
        }
    }

    /// Checks that a receipt that was shown to a sender is justified: every other permanent member
    /// must have invoked a confirmation that covers `seq`.
    fn check_receipt_given(
        &mut self,
        op: &Op,
        conv: ConversationRef,
        device: DeviceRef,
        seq: u64,
        read: bool,
    ) {
        let sender = self.history.names.user_of(device);
        let membership = self.memberships.get(conv);
        let is_checked = |user: &&UserRef| {
            **user != sender
                && membership.is_permanent_member(**user)
                && self.devices_predate(**user, membership.created_at)
        };
        let missing = membership.initial_members.iter().flatten().filter(is_checked).find(|user| {
            let marks = self.requested_by_user.get(&(conv.0, user.0)).copied().unwrap_or_default();
            let extended = |mark| {
                self.extend_over_own(conv, mark, |from| self.history.names.user_of(from) == **user)
            };
            extended(marks.delivered) < seq || (read && extended(marks.read) < seq)
        });
        self.findings.check(missing.is_none(), || {
            let description =
                "invented-receipt: a sender was shown a receipt that a member never gave";
            Violation::new(description, [op.index]).in_conversation(conv, [seq])
        });
    }

    /// Returns `mark`, advanced past any of the confirming device's own messages that directly
    /// follow it.
    ///
    /// A sender already has its own messages, so a client may include them in a confirmation.
    fn extend_over_own(
        &self,
        conv: ConversationRef,
        mark: u64,
        is_own: impl Fn(DeviceRef) -> bool,
    ) -> u64 {
        let mut reached = mark;
        while self.logs.get(conv, reached + 1).is_some_and(|observed| is_own(observed.entry.from)) {
            reached += 1;
        }
        reached
    }

    /// Returns whether all of the user's devices first connected before `created`, the time at
    /// which a conversation was created.
    ///
    /// A device that connects later starts at the end of the conversation. It counts as having all
    /// earlier messages, although it never confirmed them.
    fn devices_predate(&self, user: UserRef, created: u64) -> bool {
        self.newest_device_at.get(&user.0).is_some_and(|latest| *latest < created)
    }

    fn check_cursor(
        &mut self,
        op: &Op,
        conv: ConversationRef,
        device: DeviceRef,
        delivered: u64,
        read: u64,
        is_final: bool,
    ) {
        self.findings.check(read <= delivered, || {
            Violation::new(
                "read-undelivered: a read cursor is ahead of its delivered cursor",
                [op.index],
            )
            .in_conversation(conv, [delivered, read])
        });
        let before = self.cursors.entry((conv.0, device.0, op.process)).or_default();
        let regressed = delivered < before.delivered || read < before.read;
        let witness = u64::from(if delivered < before.delivered {
            before.delivered_op
        } else {
            before.read_op
        });
        self.findings.check(!regressed, || {
            Violation::new("cursor-back: a cursor moved backwards", [witness, op.index])
                .in_conversation(conv, [delivered, read])
        });
        before.advance(delivered, false, op.index as u32);
        before.advance(read, true, op.index as u32);
        if is_final {
            self.check_final_cursor(op, conv, device, delivered, read);
        }
    }

    fn check_final_cursor(
        &mut self,
        op: &Op,
        conv: ConversationRef,
        device: DeviceRef,
        delivered: u64,
        read: u64,
    ) {
        let acked = self.acked.get(&(conv.0, device.0)).copied().unwrap_or_default();
        let lost = delivered < acked.delivered || read < acked.read;
        let ack_op = if delivered < acked.delivered { acked.delivered_op } else { acked.read_op };
        self.findings.check(!lost, || {
            let description = "lost-receipt: a final cursor is behind an acknowledged confirmation";
            Violation::new(description, [u64::from(ack_op), op.index])
                .in_conversation(conv, [delivered, read])
        });
        // When a user joins or rejoins, all earlier messages count as received by them. Their
        // cursor may thus be ahead of anything that they confirmed. For this reason, the next check
        // covers only users who were members the whole time.
        let is_permanent =
            self.memberships.get(conv).is_permanent_member(self.history.names.user_of(device));
        if is_permanent && self.memberships.connected_before_creation(device.0, conv) {
            let requested = self.requested.get(&(conv.0, device.0)).copied().unwrap_or_default();
            let extended = |mark| self.extend_over_own(conv, mark, |from| from == device);
            let is_ahead =
                delivered > extended(requested.delivered) || read > extended(requested.read);
            self.findings.check(!is_ahead, || {
                let description =
                    "invented-receipt: a final cursor is ahead of everything its device confirmed";
                Violation::new(description, [op.index]).in_conversation(conv, [delivered, read])
            });
        }
    }

    /// Checks that senders were notified of their receipts by the end of the run.
    ///
    /// For each sender that caught up and stayed connected, the check finds the sender's last
    /// message that all other members had confirmed. The sender must have been notified of the
    /// receipt for that message. Conversations whose membership changed are skipped, because a
    /// membership change alters which members a receipt depends on.
    fn finish(&mut self) {
        let logs = self.logs;
        let memberships = self.memberships;
        for conv in logs.conversations().filter(|conv| memberships.get(*conv).is_unchanged()) {
            for user in memberships.get(conv).initial_members.iter().flatten() {
                let (delivered, read) = self.confirmed_by_others(conv, *user);
                for device in self.stable_devices(*user) {
                    let notified =
                        self.notified.get(&(conv.0, device.0)).copied().unwrap_or_default();
                    self.check_notified(conv, device, delivered, notified.delivered);
                    self.check_notified(conv, device, read, notified.read);
                }
            }
        }
    }

    fn check_notified(
        &mut self,
        conv: ConversationRef,
        device: DeviceRef,
        confirmed: u64,
        notified: u64,
    ) {
        let own = |seq| self.logs.get(conv, seq).filter(|observed| observed.entry.from == device);
        let Some(last) = (1..=confirmed).rev().find_map(own) else { return };
        let seq = last.entry.seq;
        let op = u64::from(last.op);
        self.findings.check(notified >= seq, || {
            let description =
                "undelivered-receipt: a sender was never notified of what all other members confirmed";
            Violation::new(description, [op]).in_conversation(conv, [seq])
        });
    }

    /// Returns the user's devices that caught up and are connected, with no connection change since
    /// `stable_before`.
    fn stable_devices(&self, user: UserRef) -> Vec<DeviceRef> {
        let devices = self.connections.get(&user.0).into_iter().flatten();
        let stable =
            devices.filter(|(_, open, changed_at)| *open > 0 && *changed_at < self.stable_before);
        stable
            .map(|(device, ..)| *device)
            .filter(|device| self.caught_up.contains(&device.0))
            .collect()
    }

    /// Returns the `(delivered, read)` seqs that every device of every other member had confirmed
    /// before `stable_before`.
    fn confirmed_by_others(&self, conv: ConversationRef, sender: UserRef) -> (u64, u64) {
        let min_marks =
            |one: (u64, u64), other: (u64, u64)| (one.0.min(other.0), one.1.min(other.1));
        let device_marks = |(device, ..): &(DeviceRef, u32, u64)| {
            let marks = self.stably_acked.get(&(conv.0, device.0)).copied().unwrap_or_default();
            (marks.delivered, marks.read)
        };
        let user_marks = |user: &UserRef| {
            let devices = self.connections.get(&user.0).into_iter().flatten();
            devices.map(device_marks).reduce(min_marks).unwrap_or_default()
        };
        let others = self
            .memberships
            .get(conv)
            .initial_members
            .iter()
            .flatten()
            .filter(|user| **user != sender);
        others.map(user_marks).reduce(min_marks).unwrap_or_default()
    }
}

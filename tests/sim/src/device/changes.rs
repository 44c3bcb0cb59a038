//! Message operations of a simulated device: it edits or deletes its own messages, and reacts to
//! anyone's. An accepted operation is called a *change*.
//!
//! An operation is retried under the same change id until the response is definite. Acknowledged
//! and delivered changes are recorded in the history that the checkers read. Each connection must
//! deliver the changes of a conversation in order.

use std::collections::BTreeMap;

use chat::{Change, ChangeKind, ConversationId, Seq};
use checkers::{ConversationRef, OpKind, OpValue};
use proto::frame::ClientFrame;
use proto::frames::{self, change_message};

use super::{Device, DeviceContext};
use crate::network::{MS, Time};
use crate::run_log::{OpHandle, summarize_change};

/// Minimum delay before retrying after a retryable refusal or an unknown outcome.
const RETRY_DELAY: Time = 100 * MS;
/// Probability that a device confirms a delivered change.
const CONFIRM_PER_MILLE: u64 = 300;

/// A device's message operations. At most one is in flight.
#[derive(Default)]
pub(super) struct MessageOps {
    created: u64,
    in_flight: Option<PendingMessageOp>,
    next_at: Time,
    /// The number of the last change delivered on the current connection, per conversation.
    last_delivered: BTreeMap<ConversationId, u64>,
}

struct PendingMessageOp {
    id: ConversationId,
    conv: ConversationRef,
    seq: u64,
    change_id: String,
    request: change_message::Op,
    /// The kind of change, for the checkers.
    kind: checkers::ChangeKind,
    hash: u64,
    handle: OpHandle,
    /// An earlier attempt has an unknown outcome.
    outcome_unknown: bool,
    /// The tag of the attempt that is waiting for its response.
    tag: Option<u64>,
    sent_at: Time,
}

impl MessageOps {
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_none()
    }

    pub(super) fn has_timed_out(&self, now: Time, timeout: Time) -> bool {
        self.in_flight.as_ref().is_some_and(|op| op.tag.is_some() && now > op.sent_at + timeout)
    }

    pub(super) fn on_connection_lost(&mut self) {
        self.last_delivered.clear();
        if let Some(op) = &mut self.in_flight {
            op.outcome_unknown |= op.tag.take().is_some();
        }
    }
}

/// Returns the change that the operation produces if it is accepted.
fn resulting_change(seq: u64, op: &change_message::Op) -> ChangeKind {
    let seq = Seq(seq);
    match op {
        change_message::Op::Edit(text) => {
            ChangeKind::Edited { seq, text: Some(text.clone()), metadata: Default::default() }
        }
        change_message::Op::Delete(_) => ChangeKind::Deleted { seq },
        change_message::Op::Pin(pinned) => ChangeKind::Pinned { seq, pinned: *pinned },
        change_message::Op::React(reaction) => {
            ChangeKind::Reacted { seq, reaction: reaction.clone() }
        }
    }
}

impl Device {
    /// Starts a new operation at random intervals, and resends one that has no attempt in flight.
    pub(super) fn drive_message_op(&mut self, ctx: &mut DeviceContext<'_>) {
        if ctx.now < self.message_ops.next_at {
            return;
        }
        if self.message_ops.in_flight.is_none()
            && ctx.workload_active
            && ctx.settings.changes_messages
        {
            self.message_ops.next_at =
                ctx.now + self.rng.between(2, 40) * ctx.settings.think_time / 2;
            self.message_ops.in_flight = self.random_message_op(ctx);
        }
        if self.message_ops.in_flight.as_ref().is_none_or(|op| op.tag.is_some()) {
            return;
        }
        let tag = self.next_tag();
        let Some(op) = &mut self.message_ops.in_flight else { return };
        op.tag = Some(tag);
        op.sent_at = ctx.now;
        let frame = frames::ChangeMessage {
            tag,
            conversation: bytes::Bytes::copy_from_slice(op.id.as_bytes()),
            seq: op.seq,
            change_id: op.change_id.clone(),
            op: Some(op.request.clone()),
        };
        self.send_frame(ctx, ClientFrame::ChangeMessage(frame));
    }

    fn random_message_op(&mut self, ctx: &mut DeviceContext<'_>) -> Option<PendingMessageOp> {
        let used_lanes: Vec<_> = self.lanes.iter().filter(|lane| lane.last_seq > 0).collect();
        if used_lanes.is_empty() {
            return None;
        }
        let lane = used_lanes[self.rng.index(used_lanes.len())];
        let id = lane.id;
        let conv = lane.conv;
        let own_seq = lane.last_seq;
        self.message_ops.created += 1;
        // This name makes the content of every edit and of every non-empty reaction unique.
        let name = format!("{}-{}", self.index, self.message_ops.created);
        let (seq, request) = match self.rng.below(5) {
            0 => (own_seq, change_message::Op::Delete(frames::Empty {})),
            1 | 2 => (own_seq, change_message::Op::Edit(format!("edited {name}"))),
            _ => {
                let reaction = match self.rng.index(3) {
                    0 => String::new(),
                    _ => format!("+{name}"),
                };
                (1 + self.rng.below(own_seq), change_message::Op::React(reaction))
            }
        };
        let (_, kind, hash) = summarize_change(&self.user, &resulting_change(seq, &request))?;
        let value = OpValue::Change { conv, device: self.device_ref, hash, number: 0, error: None };
        let handle = ctx.run_log.invoke(ctx.now, self.node(), value);
        let change_id = format!("w-{name}");
        let outcome_unknown = false;
        let tag = None;
        let sent_at = 0;
        Some(PendingMessageOp {
            id,
            conv,
            seq,
            change_id,
            request,
            kind,
            hash,
            handle,
            outcome_unknown,
            tag,
            sent_at,
        })
    }

    pub(super) fn on_changed(&mut self, changed: frames::Changed, ctx: &mut DeviceContext<'_>) {
        let now = ctx.now;
        let matches_tag = |op: &mut PendingMessageOp| op.tag == Some(changed.tag);
        let Some(mut op) = self.message_ops.in_flight.take_if(matches_tag) else { return };
        self.last_progress = now;
        if let Some(problem) = &changed.problem
            && (problem.unknown || problem.retryable)
        {
            op.tag = None;
            op.outcome_unknown |= problem.unknown;
            self.message_ops.next_at = now + RETRY_DELAY.max(problem.retry_after_ms * MS);
            self.message_ops.in_flight = Some(op);
            return;
        }
        let kind = match changed.problem {
            None => OpKind::Ok,
            // This attempt was refused, but an earlier attempt that got no response may still reach
            // the cluster and be accepted. The outcome therefore stays unknown.
            Some(_) if op.outcome_unknown => OpKind::Info,
            // A permanent refusal: the user was removed, or the message was deleted.
            Some(_) => OpKind::Fail,
        };
        let error = changed.problem.map(|problem| ctx.run_log.recorder().code(&problem.code));
        let value = OpValue::Change {
            conv: op.conv,
            device: self.device_ref,
            hash: op.hash,
            number: changed.number,
            error,
        };
        ctx.run_log.complete(now, op.handle, kind, value);
        if kind == OpKind::Ok {
            ctx.run_log.record_acked_change(now, op.conv, op.seq, op.kind);
        }
    }

    pub(super) fn on_changes(&mut self, changes: &frames::Changes, ctx: &mut DeviceContext<'_>) {
        self.last_progress = ctx.now;
        for frame in &changes.changes {
            let Ok(change) = Change::try_from(frame.clone()) else {
                ctx.run_log
                    .record_violation(ctx.now, "changes: a node delivered a malformed change");
                continue;
            };
            let id = change.conversation;
            let number = change.number.0;
            let last_number = self.message_ops.last_delivered.entry(id).or_default();
            if number <= *last_number {
                let violation = format!(
                    "changes: a connection of {}/{} received change {number} of {id} after \
                     {last_number}",
                    self.user, self.device_id
                );
                ctx.run_log.record_violation(ctx.now, violation);
            }
            *last_number = number;
            if let Some((_, _, hash)) = summarize_change(&change.by, &change.kind) {
                let conv = ctx.run_log.conversation_ref(id);
                let device_ref = self.device_ref;
                ctx.run_log.observe(
                    ctx.now,
                    self.node(),
                    OpValue::DeliverChange { conv, device: device_ref, number, hash },
                );
            }
            self.observe_change(id, number);
            if self.rng.chance(CONFIRM_PER_MILLE) {
                let tag = self.next_tag();
                let conversation = frame.conversation.clone();
                let frame = frames::ConfirmChanges { tag, conversation, change: number };
                self.send_frame(ctx, ClientFrame::ConfirmChanges(frame));
            }
        }
    }
}

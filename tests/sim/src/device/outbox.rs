//! How a simulated device sends messages. It gives each an *order number*, its position among the
//! device's messages to that conversation, and retries it unchanged until the response is definite.
//!
//! The device has one send queue, called a *lane*, per conversation.
//!
//! In some conversations the device uses no order numbers. Only the message id then deduplicates
//! retries, and pipelined messages keep their order only as long as none is retried. In these
//! conversations, the history records each attempt as a separate operation.
//!
//! The device abandons a message only if it was refused and no attempt has an unknown outcome. The
//! next message then reuses its order number.
//!
//! The exception is a message that is refused because of its encryption keys. Epochs only increase,
//! so none of its attempts can be accepted any more, not even one with an unknown outcome. The
//! message therefore counts as definitely failed, and is sent again with other keys under the same
//! order number.

use std::collections::VecDeque;

use chat::{Body, ConversationId};
use checkers::{ConversationRef, DeviceRef, OpKind, OpValue};
use proto::frame::ClientFrame;
use proto::frames;

use super::encryption::{KeyState, is_key_refusal};
use super::restart::{Numbering, fingerprint};
use super::{Device, DeviceContext, RESPONSE_TIMEOUT, Recipient};
use crate::network::{MS, SECOND, Time};
use crate::run_log::{OpHandle, RunLog, message_hash};

/// Probability that the device abandons a message after a definite but retryable refusal.
const ABANDON_PER_MILLE: u64 = 300;
/// Probability that the device retries a key commit that lost the race to another one.
const RECOMMIT_PER_MILLE: u64 = 500;

/// A device's send queue for one conversation.
#[derive(Debug)]
pub(crate) struct SendLane {
    pub(crate) to: Recipient,
    pub(super) id: ConversationId,
    pub(super) conv: ConversationRef,
    pub(super) next_order: u64,
    pub(super) unacked: VecDeque<PendingSend>,
    pub(super) wait_until: Time,
    /// The maximum number of messages in flight.
    pub(super) window: usize,
    pub(super) numbered: bool,
    /// The numbering state of a device that forgets its order numbers when it restarts; `None` for
    /// other devices.
    ///
    /// Such a device sends order numbers that differ from its own count of messages. That count is
    /// `next_order`, and it continues across restarts.
    pub(super) numbering: Option<Numbering>,
    pub(super) last_seq: u64,
    /// False for a group that does not exist yet.
    pub(crate) is_open: bool,
    /// Set if the conversation is end-to-end encrypted.
    pub(super) keys: Option<KeyState>,
}

/// The conversation and the sending device of a message, as the history names them.
#[derive(Clone, Copy)]
struct SendOrigin {
    conv: ConversationRef,
    device_ref: DeviceRef,
}

/// The place of an unacknowledged message: its lane, and its index in that lane.
#[derive(Clone, Copy)]
struct SendPosition {
    lane: usize,
    index: usize,
}

/// A message that is not acknowledged yet.
#[derive(Debug)]
pub(super) struct PendingSend {
    /// The message's position in the device's own count of its messages; 0 if the lane is not
    /// numbered.
    pub(super) order: u64,
    id: String,
    text: String,
    /// `text` as it is sent: plaintext, encrypted, or as a key commit.
    body: Body,
    handle: OpHandle,
    /// A key commit is recorded in the history twice, as a send and as a commit. This is the handle
    /// of the commit operation.
    commit_handle: Option<OpHandle>,
    /// The tag of the attempt that is waiting for its response.
    tag: Option<u64>,
    attempted: bool,
    sent_at: Time,
    /// An earlier attempt has an unknown outcome.
    outcome_unknown: bool,
}

#[derive(Clone, Copy)]
enum SendOutcome<'a> {
    Stored(&'a frames::Stored),
    /// The message is definitely not stored. The value is the error code.
    Refused(&'a str),
    Unknown,
}

impl PendingSend {
    /// Creates a message and records its invocation, before it is first sent.
    fn new(
        origin: SendOrigin,
        order: u64,
        id: String,
        text: String,
        body: Body,
        node: usize,
        ctx: &mut DeviceContext<'_>,
    ) -> Self {
        let now = ctx.now;
        let hash = message_hash(&id, &body);
        ctx.run_log.record_body(&id, &body);
        let handle = ctx.run_log.invoke(now, node, send_invocation(origin, order, hash));
        let commit_handle =
            commit_invocation(&body, origin, hash).map(|op| ctx.run_log.invoke(now, node, op));
        let tag = None;
        let attempted = false;
        let outcome_unknown = false;
        Self {
            order,
            id,
            text,
            body,
            handle,
            commit_handle,
            tag,
            attempted,
            sent_at: now,
            outcome_unknown,
        }
    }

    /// Marks the message as in flight under `tag`.
    ///
    /// If the message has no order number, only its id deduplicates retries, and a retry may be
    /// stored after later messages. The history therefore records each attempt at such a message as
    /// a separate operation, and a retry ends the previous attempt with an unknown outcome.
    fn start_attempt(
        &mut self,
        origin: SendOrigin,
        tag: u64,
        node: usize,
        now: Time,
        run_log: &mut RunLog,
    ) {
        if std::mem::replace(&mut self.attempted, true) && self.order == 0 {
            self.complete(origin, SendOutcome::Unknown, now, run_log);
            let hash = message_hash(&self.id, &self.body);
            self.handle = run_log.invoke(now, node, send_invocation(origin, self.order, hash));
        }
        self.tag = Some(tag);
        self.sent_at = now;
    }

    fn complete(
        &self,
        origin: SendOrigin,
        outcome: SendOutcome<'_>,
        now: Time,
        run_log: &mut RunLog,
    ) {
        let SendOrigin { conv, device_ref } = origin;
        let order = self.order;
        let hash = message_hash(&self.id, &self.body);
        let (kind, seq, duplicate, code) = match outcome {
            SendOutcome::Stored(stored) => (OpKind::Ok, stored.seq, stored.duplicate, None),
            SendOutcome::Refused(code) => (OpKind::Fail, 0, false, Some(code)),
            SendOutcome::Unknown => (OpKind::Info, 0, false, None),
        };
        let error = code.map(|code| run_log.recorder().code(code));
        run_log.complete(
            now,
            self.handle,
            kind,
            OpValue::Send { conv, device: device_ref, order, hash, seq, duplicate, error },
        );
        if let (Some(handle), Some(OpValue::KeyCommit { epoch, .. })) =
            (self.commit_handle, commit_invocation(&self.body, origin, hash))
        {
            let at_seq = (kind == OpKind::Ok).then_some(seq);
            let stale = code == Some("stale_epoch");
            run_log.complete(
                now,
                handle,
                kind,
                OpValue::KeyCommit { conv, device: device_ref, epoch, hash, at_seq, stale },
            );
        }
    }
}

fn send_invocation(origin: SendOrigin, order: u64, hash: u64) -> OpValue {
    let SendOrigin { conv, device_ref } = origin;
    OpValue::Send { conv, device: device_ref, order, hash, seq: 0, duplicate: false, error: None }
}

/// Returns the key commit operation for `body`, if it is a handshake.
fn commit_invocation(body: &Body, origin: SendOrigin, hash: u64) -> Option<OpValue> {
    let SendOrigin { conv, device_ref } = origin;
    let sealed = body.encrypted.as_ref().filter(|sealed| sealed.handshake().is_some())?;
    Some(OpValue::KeyCommit {
        conv,
        device: device_ref,
        epoch: sealed.epoch.0,
        hash,
        at_seq: None,
        stale: false,
    })
}

impl SendLane {
    /// Returns whether this lane sends to a group, and every message in flight has had an attempt
    /// with an unknown outcome.
    ///
    /// If such a message is refused on a later attempt, the device cannot abandon it, because the
    /// earlier attempt may have been stored. The message may thus stay in the lane forever. So when
    /// the run ends and waits for the devices to finish their sends, it does not wait for a blocked
    /// lane.
    pub(super) fn is_blocked(&self) -> bool {
        let mut in_flight = self.unacked.iter().take(self.window);
        in_flight.all(|msg| msg.outcome_unknown) && matches!(self.to, Recipient::Group(_))
    }

    pub(super) fn has_timed_out(&self, now: Time) -> bool {
        self.unacked.iter().any(|msg| msg.tag.is_some() && now > msg.sent_at + RESPONSE_TIMEOUT)
    }

    /// Marks the outcome of every attempt in flight as unknown.
    pub(super) fn on_connection_lost(&mut self) {
        for msg in &mut self.unacked {
            msg.outcome_unknown |= msg.tag.take().is_some();
        }
    }

    /// Records all unacknowledged messages in the history as having an unknown outcome.
    pub(super) fn abandon_all(&mut self, device_ref: DeviceRef, now: Time, run_log: &mut RunLog) {
        for msg in self.unacked.drain(..) {
            msg.complete(
                SendOrigin { conv: self.conv, device_ref },
                SendOutcome::Unknown,
                now,
                run_log,
            );
        }
    }
}

impl Device {
    /// Queues a new message on a random lane, at random intervals.
    pub(super) fn maybe_enqueue_message(&mut self, ctx: &mut DeviceContext<'_>) {
        if !ctx.workload_active || ctx.now < self.next_message || self.lanes.is_empty() {
            return;
        }
        let think_time = ctx.settings.think_time;
        self.next_message = ctx.now + self.rng.between(think_time / 4, think_time * 2);
        let index = self.rng.index(self.lanes.len());
        let number = self.message_counter;
        let bytes = self.rng.skewed(1, ctx.settings.text_bytes);
        let node = self.node();
        let device_ref = self.device_ref;
        let lane = &mut self.lanes[index];
        if !lane.is_open || lane.unacked.len() >= lane.window || ctx.now < lane.wait_until {
            return;
        }
        let text = format!("{number} ").repeat(usize::try_from(bytes / 2 + 1).expect("short"));
        let body = match &lane.keys {
            Some(keys) => keys.new_body(&text, &mut self.rng),
            None => Body { text: text.clone(), ..Body::default() },
        };
        let order = if lane.numbered { lane.next_order } else { 0 };
        lane.next_order += 1;
        let id = next_message_id(self.index, &mut self.message_counter);
        if lane.numbering.is_some() {
            ctx.run_log.send_counts.insert(id.clone(), order);
        }
        lane.unacked.push_back(PendingSend::new(
            SendOrigin { conv: lane.conv, device_ref },
            order,
            id,
            text,
            body,
            node,
            ctx,
        ));
    }

    /// Sends, in order, the queued messages that are within their lane's window and have no attempt
    /// in flight.
    pub(super) fn flush_sends(&mut self, ctx: &mut DeviceContext<'_>) {
        let now = ctx.now;
        let node = self.node();
        let device_ref = self.device_ref;
        let mut frames = Vec::new();
        let last_tag = &mut self.last_tag;
        for lane in self.lanes.iter_mut().filter(|lane| now >= lane.wait_until) {
            let conv = lane.conv;
            let numbering = lane.numbering.as_ref();
            let window = if numbering.is_none_or(Numbering::pipelines) { lane.window } else { 1 };
            let fenced = numbering.filter(|_| !self.overrides.omits_predecessors);
            for index in 0..window.min(lane.unacked.len()) {
                if lane.unacked[index].tag.is_some() {
                    continue;
                }
                let predecessor = fenced.map(|numbering| match index {
                    0 => numbering.last,
                    _ => fingerprint(&lane.unacked[index - 1].id),
                });
                let msg = &mut lane.unacked[index];
                *last_tag += 1;
                msg.start_attempt(
                    SendOrigin { conv, device_ref },
                    *last_tag,
                    node,
                    now,
                    ctx.run_log,
                );
                let to = match &lane.to {
                    Recipient::User(user) => frames::send::To::Receiver(user.as_str().to_owned()),
                    Recipient::Group(group) => frames::send::To::Group(group.clone()),
                };
                frames.push(ClientFrame::Send(frames::Send {
                    tag: *last_tag,
                    to: Some(to),
                    order: numbering.map_or(msg.order, |numbering| numbering.order(msg.order)),
                    predecessor,
                    message_id: msg.id.clone(),
                    body: Some(msg.body.clone().into()),
                }));
            }
        }
        for frame in frames {
            self.send_frame(ctx, frame);
        }
    }

    pub(super) fn on_sent(&mut self, sent: frames::Sent, ctx: &mut DeviceContext<'_>) {
        let found = self.lanes.iter().enumerate().find_map(|(lane, candidate)| {
            let index = candidate.unacked.iter().position(|msg| msg.tag == Some(sent.tag))?;
            Some(SendPosition { lane, index })
        });
        let Some(position) = found else { return };
        match sent.result {
            Some(frames::sent::Result::Stored(stored)) => self.on_stored(position, &stored, ctx),
            Some(frames::sent::Result::Problem(problem)) => {
                self.on_refused(position, &problem, ctx)
            }
            None => ctx.run_log.record_violation(ctx.now, "a send response has no result"),
        }
    }

    fn on_stored(
        &mut self,
        position: SendPosition,
        stored: &frames::Stored,
        ctx: &mut DeviceContext<'_>,
    ) {
        let SendPosition { lane, index } = position;
        let lane = &mut self.lanes[lane];
        let msg = lane.unacked.remove(index).expect("the index is in range");
        msg.complete(
            SendOrigin { conv: lane.conv, device_ref: self.device_ref },
            SendOutcome::Stored(stored),
            ctx.now,
            ctx.run_log,
        );
        lane.last_seq = lane.last_seq.max(stored.seq);
        if let Some(numbering) = &mut lane.numbering {
            numbering.on_stored(msg.order, &msg.id, stored.order);
        }
        if let (Some(keys), Some(sealed), true) =
            (&mut lane.keys, &msg.body.encrypted, msg.commit_handle.is_some())
        {
            keys.observe_epoch(sealed.epoch.0 + 1);
        }
        self.last_progress = ctx.now;
    }

    fn on_refused(
        &mut self,
        position: SendPosition,
        problem: &frames::Problem,
        ctx: &mut DeviceContext<'_>,
    ) {
        let SendPosition { lane: lane_index, index } = position;
        let now = ctx.now;
        let device_ref = self.device_ref;
        let lane = &mut self.lanes[lane_index];
        let is_last = index + 1 == lane.unacked.len();
        let msg = &mut lane.unacked[index];
        msg.tag = None;
        self.last_problem.clone_from(&problem.code);
        msg.outcome_unknown |= problem.unknown;
        lane.wait_until = now + problem.retry_after_ms.max(20) * MS;
        let should_retry =
            lane.numbering.as_mut().is_some_and(|it| it.on_refused(problem, index == 0));
        if should_retry || problem.unknown || problem.code == "out_of_order" {
            return;
        }
        if lane.keys.is_some() && is_key_refusal(&problem.code) {
            self.resend_with_new_keys(position, problem, ctx);
            return;
        }
        let may_abandon = is_last && !msg.outcome_unknown && msg.commit_handle.is_none();
        if problem.retryable && !(may_abandon && self.rng.chance(ABANDON_PER_MILLE)) {
            return;
        }
        let is_membership_refusal =
            matches!(problem.code.as_str(), "not_a_member" | "no_such_conversation");
        if !problem.retryable && (!is_membership_refusal || matches!(lane.to, Recipient::User(_))) {
            let order = msg.order;
            let code = &problem.code;
            ctx.run_log.record_violation(
                now,
                format!(
                    "unexpected refusal for {}/{} order {order}: {code}",
                    self.user, self.device_id
                ),
            );
        }
        lane.wait_until = now + SECOND / 2;
        if msg.outcome_unknown {
            return;
        }
        lane.next_order = msg.order;
        // Also record the messages queued behind the refused one as refused. They were never sent,
        // because a group lane has only one message in flight at a time.
        for msg in lane.unacked.drain(index..) {
            msg.complete(
                SendOrigin { conv: lane.conv, device_ref },
                SendOutcome::Refused(&problem.code),
                now,
                ctx.run_log,
            );
        }
    }

    /// Replaces a message that was refused because of the encryption keys that it used. The
    /// replacement gets the same order number.
    fn resend_with_new_keys(
        &mut self,
        position: SendPosition,
        problem: &frames::Problem,
        ctx: &mut DeviceContext<'_>,
    ) {
        let SendPosition { lane, index } = position;
        let node = self.node();
        let now = ctx.now;
        let lane = &mut self.lanes[lane];
        let origin = SendOrigin { conv: lane.conv, device_ref: self.device_ref };
        let keys = lane.keys.as_mut().expect("only encrypted lanes get key refusals");
        keys.update_from_refusal(problem);
        let old = lane.unacked.remove(index).expect("the index is in range");
        old.complete(origin, SendOutcome::Refused(&problem.code), now, ctx.run_log);
        let PendingSend { order, id, text, commit_handle: commit, .. } = old;
        if commit.is_some() {
            let is_last = index == lane.unacked.len();
            if problem.code == "stale_epoch" && is_last && !self.rng.chance(RECOMMIT_PER_MILLE) {
                // Another device's commit has already changed the keys, so this commit can be
                // dropped.
                lane.next_order = order;
                return;
            }
            let id = next_message_id(self.index, &mut self.message_counter);
            let body = keys.key_commit(&text);
            lane.unacked.insert(index, PendingSend::new(origin, order, id, text, body, node, ctx));
        } else if problem.code == "rekey_due" {
            // The cluster requires new keys, so queue a key commit before the message. This happens
            // only in groups, where no later message is in flight.
            let commit = keys.key_commit(&text);
            let message = keys.encrypt_for_next_epoch(&text);
            let commit_id = next_message_id(self.index, &mut self.message_counter);
            lane.unacked.insert(
                index,
                PendingSend::new(origin, order, commit_id, text.clone(), commit, node, ctx),
            );
            lane.unacked.insert(
                index + 1,
                PendingSend::new(origin, order + 1, id, text, message, node, ctx),
            );
            lane.next_order = order + 2;
        } else {
            let body = keys.encrypt(&text, keys.epoch());
            lane.unacked.insert(index, PendingSend::new(origin, order, id, text, body, node, ctx));
        }
    }
}

/// Returns a message id that the device has not used before.
fn next_message_id(device: usize, counter: &mut u64) -> String {
    *counter += 1;
    format!("m-{device}-{}", *counter - 1)
}

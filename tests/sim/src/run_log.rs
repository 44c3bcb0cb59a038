//! The record of a run: the operation history for the checkers, and the violations that the
//! simulator detects itself.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use chat::{Body, ChangeKind, ConversationId, Message, MlsContent, UserId};
use checkers::{
    ConversationRef, DeviceRef, History, MessageEntry, OpKind, OpTransport, OpValue, Recorder,
    payload_hash,
};
use proto::frames::{self, MessageBody, sealed};

use crate::network::Time;
use crate::salts;

/// The history, violations and counters of one run.
#[derive(Default)]
pub(crate) struct RunLog {
    recorder: Recorder,
    /// The last process number that was assigned. The history records every operation as a separate
    /// process, numbered from 1.
    last_process: u32,
    /// Violations in the order in which they were found.
    pub(crate) violations: Vec<String>,
    /// The number of acknowledged sends.
    pub(crate) acknowledged: u64,
    /// How often a sender received a lower delivery status than before.
    pub(crate) status_regressions: u64,
    /// The number of key commits that devices attempted.
    pub(crate) key_commits: u64,
    /// The number of messages and handshakes whose epoch was checked against their log position.
    pub(crate) epochs_checked: u64,
    /// For each message id, the original body and the number of salts that nodes had drawn before
    /// the message was first sent.
    ///
    /// A message may already be edited or erased when it is delivered, so the original body is
    /// needed to identify it. Of an erased message, only a salted digest is left. Its salt was
    /// drawn after the message was first sent, so the number tells which salts can be ruled out.
    bodies: BTreeMap<String, (Body, usize)>,
    /// For each message id, the message's position in its device's send order. Recorded only for
    /// messages whose order number may differ from that position.
    pub(crate) send_counts: BTreeMap<String, u64>,
    /// Sends that were acknowledged as duplicates.
    pub(crate) duplicates: u64,
    /// Acknowledged changes and their times, by conversation and seq.
    acked_changes: BTreeMap<(ConversationRef, u64), Vec<(Time, checkers::ChangeKind)>>,
}

/// An operation that was invoked and has not completed. Holds its process number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OpHandle(u32);

fn to_nanos(time: Time) -> u64 {
    time * 1000
}

impl RunLog {
    /// Records the invocation of an operation at a node.
    pub(crate) fn invoke(&mut self, now: Time, node: usize, op: OpValue) -> OpHandle {
        self.last_process += 1;
        self.key_commits += u64::from(matches!(op, OpValue::KeyCommit { .. }));
        self.recorder.record(
            to_nanos(now),
            self.last_process,
            OpKind::Invoke,
            node as u8 + 1,
            OpTransport::None,
            op,
        );
        OpHandle(self.last_process)
    }

    /// Records the completion of an operation: success, failure or an unknown outcome.
    pub(crate) fn complete(&mut self, now: Time, handle: OpHandle, kind: OpKind, op: OpValue) {
        if kind == OpKind::Ok && matches!(op, OpValue::Send { .. }) {
            self.acknowledged += 1;
            self.duplicates += u64::from(matches!(op, OpValue::Send { duplicate: true, .. }));
        }
        self.recorder.record(to_nanos(now), handle.0, kind, 0, OpTransport::None, op);
    }

    /// Records an observation made at a node.
    pub(crate) fn observe(&mut self, now: Time, node: usize, op: OpValue) {
        self.recorder.record(to_nanos(now), 0, OpKind::Ok, node as u8 + 1, OpTransport::None, op);
    }

    /// Records an observation by `observer`. The checkers track each observer separately.
    pub(crate) fn observe_as(&mut self, now: Time, observer: u32, node: usize, op: OpValue) {
        self.recorder.record(
            to_nanos(now),
            observer,
            OpKind::Ok,
            node as u8 + 1,
            OpTransport::None,
            op,
        );
    }

    /// Records an operation that no client performs. It appears in the history as invoked and
    /// successfully completed at the same instant.
    pub(crate) fn record_completed(&mut self, now: Time, op: OpValue) {
        let handle = self.invoke(now, 0, op.clone());
        self.complete(now, handle, OpKind::Ok, op);
    }

    pub(crate) fn record_violation(&mut self, now: Time, description: impl std::fmt::Display) {
        self.violations.push(format!("at {:.3} s: {description}", now as f64 / 1e6));
    }

    /// Returns the recorder, for interning names and recording faults.
    pub(crate) fn recorder(&self) -> &Recorder {
        &self.recorder
    }

    /// Stores the body of a message that is sent for the first time, or again under other keys.
    pub(crate) fn record_body(&mut self, message_id: &str, body: &Body) {
        let salts_before = self
            .bodies
            .get(message_id)
            .map_or_else(salts::count, |(_, salts_before)| *salts_before);
        self.bodies.insert(message_id.to_owned(), (body.clone(), salts_before));
    }

    pub(crate) fn record_acked_change(
        &mut self,
        now: Time,
        conv: ConversationRef,
        seq: u64,
        kind: checkers::ChangeKind,
    ) {
        self.acked_changes.entry((conv, seq)).or_default().push((now, kind));
    }

    /// Checks that a linearizable read shows every edit and deletion that was acknowledged before
    /// `requested_at`.
    pub(crate) fn check_linearizable_read(
        &mut self,
        now: Time,
        requested_at: Time,
        conv: ConversationRef,
        page: &[frames::Message],
    ) {
        for message in page {
            let Some(changes) = self.acked_changes.get(&(conv, message.seq)) else { continue };
            let acked_before = |kind: checkers::ChangeKind| {
                changes
                    .iter()
                    .filter(|(acked_at, acked_kind)| {
                        *acked_at < requested_at && *acked_kind == kind
                    })
                    .count()
            };
            let edits = acked_before(checkers::ChangeKind::Edited);
            let is_deleted = acked_before(checkers::ChangeKind::Deleted) > 0;
            let state = message.state.as_ref();
            let (shown_edits, shown_deleted) =
                state.map_or((0, false), |state| (state.edits, state.deleted));
            if (shown_edits as usize) < edits || (is_deleted && !shown_deleted) {
                let seq = message.seq;
                self.record_violation(
                    now,
                    format!(
                        "changes: undone: a linearizable read misses an acknowledged change of \
                     message {seq}"
                    ),
                );
            }
        }
    }

    /// Returns the hash under which the history records a deleted message: the hash of the body
    /// that was originally sent.
    ///
    /// Only a salted `digest` remains of a deleted message. Returns 0 if that digest does not match
    /// the body that was sent.
    fn hash_from_digest(&self, message_id: &str, digest: &[u8]) -> u64 {
        let Some((body, salts_before)) = self.bodies.get(message_id) else { return 0 };
        let unsalted = body.digest();
        let is_same = salts::any_since(*salts_before, |salt| unsalted.salted(salt).0 == digest);
        if is_same { message_hash(message_id, body) } else { 0 }
    }

    /// The position of a message in the order in which its device sent it.
    fn send_position(&self, message_id: &str, order: u64) -> u64 {
        self.send_counts.get(message_id).copied().unwrap_or(order)
    }

    pub(crate) fn conversation_ref(&self, id: ConversationId) -> ConversationRef {
        self.recorder.conversation(&id.to_string())
    }

    pub(crate) fn device_ref(&self, user: &str, device_ref: u64) -> DeviceRef {
        self.recorder.device(user, &device_ref.to_string())
    }

    /// Converts a message stored on a replica to a history entry.
    pub(crate) fn entry_from_message(&self, message: &Message) -> MessageEntry {
        MessageEntry {
            seq: message.seq.0,
            from: self.device_ref(message.sender.as_str(), message.device.0),
            order: self.send_position(message.message_id.as_str(), message.order.0),
            hash: match &message.erased {
                Some(digest) => self.hash_from_digest(message.message_id.as_str(), &digest.0),
                None => message_hash(message.message_id.as_str(), &message.body),
            },
            chain: chain_prefix(message.chain.0.as_ref()),
            time_ms: message.at.0,
        }
    }

    /// Converts a message in a frame to a history entry.
    pub(crate) fn entry_from_frame(&self, message: &frames::Message) -> MessageEntry {
        let content = message.body.as_ref().map_or(Cow::Borrowed(""), frame_content);
        let original_digest = message.state.as_ref().map(|state| &state.digest);
        let hash = match original_digest.filter(|digest| !digest.is_empty()) {
            Some(digest) => self.hash_from_digest(&message.message_id, digest),
            None => payload_hash(&message.message_id, &content),
        };
        MessageEntry {
            seq: message.seq,
            from: self.device_ref(&message.sender, message.device),
            order: self.send_position(&message.message_id, message.order),
            hash,
            chain: chain_prefix(&message.chain),
            time_ms: message.at_ms,
        }
    }

    /// Returns the history, ordered by time.
    pub(crate) fn finish(self) -> History {
        self.recorder.finish()
    }
}

/// Returns the hash by which the checkers compare messages: of the text, or of the ciphertext.
pub(crate) fn message_hash(message_id: &str, body: &Body) -> u64 {
    let content = match body.encrypted.as_deref().map(|sealed| &sealed.content) {
        None => Cow::Borrowed(body.text.as_str()),
        Some(MlsContent::Message(bytes)) => String::from_utf8_lossy(bytes),
        Some(MlsContent::Handshake(handshake)) => String::from_utf8_lossy(&handshake.group_info),
    };
    payload_hash(message_id, &content)
}

/// Returns the target seq, kind and history hash of an edit, deletion or reaction, and `None` for
/// other changes. The hash is 0 for an edit whose text was erased.
pub(crate) fn summarize_change(
    by: &UserId,
    change: &ChangeKind,
) -> Option<(u64, checkers::ChangeKind, u64)> {
    let (kind, content) = match change {
        ChangeKind::Edited { text, .. } => (checkers::ChangeKind::Edited, text.as_deref()),
        ChangeKind::Deleted { .. } => (checkers::ChangeKind::Deleted, Some("")),
        // The hash leaves out a reaction's text, because that text is erased when the reaction is
        // replaced or its message is deleted.
        ChangeKind::Reacted { .. } => (checkers::ChangeKind::Reacted, Some("")),
        _ => return None,
    };
    let seq = change.seq()?.0;
    let hash = content
        .map_or(0, |content| payload_hash(by.as_str(), &format!("{kind:?} {seq} {content}")));
    Some((seq, kind, hash))
}

/// Returns the content that [`message_hash`] hashes, for a body in its frame form.
fn frame_content(body: &MessageBody) -> Cow<'_, str> {
    match body.sealed.as_ref().and_then(|sealed| sealed.content.as_ref()) {
        None | Some(sealed::Content::Signer(_)) => Cow::Borrowed(&body.text),
        Some(sealed::Content::Message(bytes)) => String::from_utf8_lossy(bytes),
        Some(sealed::Content::Handshake(handshake)) => {
            String::from_utf8_lossy(&handshake.group_info)
        }
    }
}

/// The first eight bytes of a chain value.
fn chain_prefix(chain: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    let len = chain.len().min(8);
    bytes[..len].copy_from_slice(&chain[..len]);
    u64::from_be_bytes(bytes)
}

pub(crate) fn parse_conversation_id(bytes: &Bytes) -> Option<ConversationId> {
    ConversationId::from_bytes(bytes).ok()
}

//! Encodes an `OpValue` as the `value` field of a JSON line.

use super::value::{
    CHANGE_KIND_NAMES, EntryJson, HexHash, InboxEntryJson, OptionalStr, PHASE_NAMES, Value,
};
use super::{InboxEntry, Interner, MessageEntry, OpValue, ReadLevel};
use crate::history::{ErrorCodeRef, UserRef};
use std::borrow::Cow;

fn text(name: &str) -> OptionalStr<'_> {
    Some(Cow::Borrowed(name))
}

fn hash_or_omit(hash: u64) -> Option<HexHash> {
    (hash != 0).then_some(HexHash(hash))
}

fn users<'a>(names: &'a Interner, users: &[UserRef]) -> Option<Vec<Cow<'a, str>>> {
    Some(users.iter().map(|user| Cow::Borrowed(names.user_name(*user))).collect())
}

fn entries<'a>(names: &'a Interner, entries: &[MessageEntry]) -> Option<Vec<EntryJson<'a>>> {
    let line = |entry: &MessageEntry| EntryJson {
        seq: entry.seq,
        d: Cow::Borrowed(names.device_name(entry.from)),
        k: entry.order,
        h: HexHash(entry.hash),
        chain: hash_or_omit(entry.chain),
        at: (entry.time_ms != 0).then_some(entry.time_ms),
    };
    Some(entries.iter().map(line).collect())
}

fn true_or_omit(flag: bool) -> Option<bool> {
    flag.then_some(true)
}

impl<'a> Value<'a> {
    /// Returns the JSON value of an op, and its error code if it has one.
    pub(super) fn encode(
        names: &'a Interner,
        op: &'a OpValue,
    ) -> (Value<'a>, Option<ErrorCodeRef>) {
        match op {
            OpValue::Send { .. }
            | OpValue::Deliver { .. }
            | OpValue::Read { .. }
            | OpValue::FinalRead { .. } => Value::from_message_op(names, op),
            OpValue::Create { .. }
            | OpValue::ChangeMembers { .. }
            | OpValue::Confirm { .. }
            | OpValue::Change { .. } => Value::from_update_op(names, op),
            OpValue::FinalChange { .. }
            | OpValue::DeliverChange { .. }
            | OpValue::FinalContent { .. } => (Value::from_change_observation(names, op), None),
            _ => (Value::from_client_observation(names, op), None),
        }
    }

    fn from_message_op(names: &'a Interner, op: &OpValue) -> (Value<'a>, Option<ErrorCodeRef>) {
        let conv_name = |conv_name| text(names.conversation_name(conv_name));
        let device_name = |device| text(names.device_name(device));
        match *op {
            OpValue::Send { conv: id, device, order, hash, seq, duplicate, error } => {
                let seq = (seq != 0).then_some(seq);
                let value = Value {
                    c: conv_name(id),
                    d: device_name(device),
                    k: Some(order),
                    h: Some(HexHash(hash)),
                    seq,
                    ..Value::default()
                };
                (Value { duplicate: true_or_omit(duplicate), ..value }, error)
            }
            OpValue::Deliver { conv: id, device, connection, seq, from, order, hash, chain } => {
                let value = Value {
                    c: conv_name(id),
                    d: device_name(device),
                    connection: Some(u64::from(connection)),
                    seq: Some(seq),
                    ..Value::default()
                };
                (
                    Value {
                        from: device_name(from),
                        k: Some(order),
                        h: Some(HexHash(hash)),
                        chain: hash_or_omit(chain),
                        ..value
                    },
                    None,
                )
            }
            OpValue::Read { conv: id, device, level, after, entries: ref page, head, error } => {
                let (level, at_least) = match level {
                    ReadLevel::Linearizable => ("linearizable", None),
                    ReadLevel::AtLeast(seq) => ("at_least", Some(seq)),
                    ReadLevel::Local => ("local", None),
                };
                let value = Value {
                    c: conv_name(id),
                    d: device_name(device),
                    level: text(level),
                    at_least,
                    ..Value::default()
                };
                (Value { after: Some(after), entries: entries(names, page), head, ..value }, error)
            }
            OpValue::FinalRead { conv: id, replica, entries: ref page, chain } => {
                let value = Value {
                    c: conv_name(id),
                    replica: Some(u64::from(replica)),
                    chain: hash_or_omit(chain),
                    ..Value::default()
                };
                (Value { entries: entries(names, page), ..value }, None)
            }
            _ => (Value::default(), None),
        }
    }

    fn from_update_op(names: &'a Interner, op: &OpValue) -> (Value<'a>, Option<ErrorCodeRef>) {
        let conv_name = |conv_name| text(names.conversation_name(conv_name));
        let device_name = |device| text(names.device_name(device));
        match *op {
            OpValue::Confirm { conv: id, device, seq, read, error } => (
                Value {
                    c: conv_name(id),
                    d: device_name(device),
                    seq: Some(seq),
                    read: Some(read),
                    ..Value::default()
                },
                error,
            ),
            OpValue::Change { conv: id, device, hash, number, error } => {
                let value = Value {
                    c: conv_name(id),
                    d: device_name(device),
                    h: Some(HexHash(hash)),
                    ..Value::default()
                };
                (Value { number: (number != 0).then_some(number), ..value }, error)
            }
            OpValue::Create { conv: id, by, ref members, direct, history_visible, error } => {
                let value = Value {
                    c: conv_name(id),
                    by: device_name(by),
                    members: users(names, members),
                    ..Value::default()
                };
                (
                    Value {
                        direct: true_or_omit(direct),
                        all: true_or_omit(history_visible),
                        ..value
                    },
                    error,
                )
            }
            OpValue::ChangeMembers { conv: id, by, ref add, ref remove, at_seq, error } => {
                let value =
                    Value { c: conv_name(id), by: device_name(by), at: at_seq, ..Value::default() };
                (Value { add: users(names, add), remove: users(names, remove), ..value }, error)
            }
            _ => (Value::default(), None),
        }
    }

    fn from_change_observation(names: &'a Interner, op: &OpValue) -> Value<'a> {
        let conv_name = |conv_name| text(names.conversation_name(conv_name));
        let empty = Value::default();
        match *op {
            OpValue::FinalChange { conv: id, replica, number, seq, kind, hash } => {
                let kind = CHANGE_KIND_NAMES.iter().find(|(id, _)| *id == kind);
                let kind = kind.map(|(_, name)| Cow::Borrowed(*name));
                let value = Value {
                    c: conv_name(id),
                    replica: Some(u64::from(replica)),
                    what: kind,
                    ..empty
                };
                Value { number: Some(number), seq: Some(seq), h: Some(HexHash(hash)), ..value }
            }
            OpValue::DeliverChange { conv: id, device, number, hash } => {
                let value = Value { c: conv_name(id), d: text(names.device_name(device)), ..empty };
                Value { number: Some(number), h: Some(HexHash(hash)), ..value }
            }
            OpValue::FinalContent { conv: id, replica, seq, hash } => {
                let value = Value { c: conv_name(id), replica: Some(u64::from(replica)), ..empty };
                Value { seq: Some(seq), h: Some(HexHash(hash)), ..value }
            }
            _ => empty,
        }
    }

    fn from_client_observation(names: &'a Interner, op: &'a OpValue) -> Value<'a> {
        let conv_name = |conv_name| text(names.conversation_name(conv_name));
        let device_name = |device| text(names.device_name(device));
        let empty = Value::default();
        match *op {
            OpValue::Status { conv: id, device, seq, delivered, read } => Value {
                c: conv_name(id),
                d: device_name(device),
                seq: Some(seq),
                delivered: Some(delivered),
                read: Some(read),
                ..empty
            },
            OpValue::Cursor { conv: id, device, delivered, read, is_final } => {
                let value = Value {
                    c: conv_name(id),
                    d: device_name(device),
                    last: true_or_omit(is_final),
                    ..empty
                };
                Value { delivered_to: Some(delivered), read_to: Some(read), ..value }
            }
            OpValue::Connect { device, connection }
            | OpValue::Disconnect { device, connection } => {
                Value { d: device_name(device), connection: Some(u64::from(connection)), ..empty }
            }
            OpValue::CaughtUp { device, connection, is_final } => Value {
                d: device_name(device),
                connection: Some(u64::from(connection)),
                last: true_or_omit(is_final),
                ..empty
            },
            OpValue::Inbox { user, entries: ref lines } => {
                let line = |line: &InboxEntry| InboxEntryJson {
                    c: Cow::Borrowed(names.conversation_name(line.conv)),
                    last: line.last_seq,
                    unread: line.unread,
                };
                Value {
                    u: text(names.user_name(user)),
                    inbox: Some(lines.iter().map(line).collect()),
                    ..empty
                }
            }
            OpValue::FeedMessage { conv: id, seq } => {
                Value { c: conv_name(id), seq: Some(seq), ..empty }
            }
            OpValue::Presence { observer, user, online } => Value {
                observer: device_name(observer),
                u: text(names.user_name(user)),
                online: Some(online),
                ..empty
            },
            _ => Value::from_other_op(names, op),
        }
    }

    fn from_other_op(names: &'a Interner, op: &'a OpValue) -> Value<'a> {
        let conv_name = |conv_name| text(names.conversation_name(conv_name));
        let empty = Value::default();
        match *op {
            OpValue::Leader { shard, node, term } => Value {
                shard: Some(u64::from(shard)),
                leader: Some(u64::from(node)),
                term: Some(term),
                ..empty
            },
            OpValue::Digest { replica, shard, index, digest } => {
                let value = Value {
                    replica: Some(u64::from(replica)),
                    shard: Some(u64::from(shard)),
                    ..empty
                };
                Value { applied: Some(index), digest: Some(HexHash(digest)), ..value }
            }
            OpValue::Owner { conv: id, shard, epoch } => Value {
                c: conv_name(id),
                shard: Some(u64::from(shard)),
                epoch: Some(epoch),
                ..empty
            },
            OpValue::KeyCommit { conv: id, device, epoch, hash, at_seq, stale } => {
                let value = Value {
                    c: conv_name(id),
                    d: text(names.device_name(device)),
                    epoch: Some(epoch),
                    ..empty
                };
                Value { h: Some(HexHash(hash)), at: at_seq, stale: true_or_omit(stale), ..value }
            }
            OpValue::MessageEpoch { conv: id, seq, epoch } => {
                Value { c: conv_name(id), seq: Some(seq), epoch: Some(epoch), ..empty }
            }
            OpValue::Upload { asset, hash } => {
                Value { asset: text(names.asset_name(asset)), h: Some(HexHash(hash)), ..empty }
            }
            OpValue::Fetch { asset, hash, gone, is_final } => {
                let value =
                    Value { asset: text(names.asset_name(asset)), h: Some(HexHash(hash)), ..empty };
                Value { gone: true_or_omit(gone), last: true_or_omit(is_final), ..value }
            }
            OpValue::AssetReference { conv: id, seq, asset } => Value {
                c: conv_name(id),
                seq: Some(seq),
                asset: text(names.asset_name(asset)),
                ..empty
            },
            OpValue::SecretScan { ref source, bytes, secrets, ref offsets } => {
                let value = Value { source: text(source), bytes: Some(bytes), ..empty };
                Value { tokens: Some(u64::from(secrets)), found: Some(offsets.clone()), ..value }
            }
            OpValue::Fault { ref name, ref detail, phase, keeps_quorum } => {
                let phase = PHASE_NAMES
                    .iter()
                    .find(|(id, _)| *id == phase)
                    .map(|(_, name)| Cow::Borrowed(*name));
                let value = Value { name: text(name), detail: text(detail), phase, ..empty };
                Value { keeps_quorum: Some(keeps_quorum), ..value }
            }
            _ => empty,
        }
    }
}

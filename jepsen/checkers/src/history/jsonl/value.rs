//! The JSON form of an op's `value` field, and the names used in its `f` field.

use super::{ChangeKind, FaultPhase, OpValue};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;

pub(super) type OptionalStr<'a> = Option<Cow<'a, str>>;

/// A hash, serialized as 16 hex digits.
#[derive(Clone, Copy)]
pub(super) struct HexHash(pub(super) u64);

impl Serialize for HexHash {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:016x}", self.0))
    }
}

impl<'de> Deserialize<'de> for HexHash {
    fn deserialize<De: Deserializer<'de>>(deserializer: De) -> Result<HexHash, De::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        u64::from_str_radix(&text, 16).map(HexHash).map_err(serde::de::Error::custom)
    }
}

/// The JSON form of a `MessageEntry`.
#[derive(Serialize, Deserialize)]
pub(super) struct EntryJson<'a> {
    pub(super) seq: u64,
    #[serde(borrow)]
    pub(super) d: Cow<'a, str>,
    pub(super) k: u64,
    pub(super) h: HexHash,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) chain: Option<HexHash>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) at: Option<u64>,
}

/// The JSON form of an `InboxEntry`.
#[derive(Serialize, Deserialize)]
pub(super) struct InboxEntryJson<'a> {
    #[serde(borrow)]
    pub(super) c: Cow<'a, str>,
    pub(super) last: u64,
    pub(super) unread: u64,
}

/// The union of the fields of all ops. Each op uses a subset.
///
/// The short keys are `c` (conversation), `d` (device), `u` (user), `k` (order number) and `h`
/// (hash).
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Value<'a> {
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) c: OptionalStr<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) d: OptionalStr<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) by: OptionalStr<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) from: OptionalStr<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) u: OptionalStr<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) observer: OptionalStr<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) level: OptionalStr<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) asset: OptionalStr<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) source: OptionalStr<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) name: OptionalStr<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) detail: OptionalStr<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) phase: OptionalStr<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) what: OptionalStr<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) members: Option<Vec<Cow<'a, str>>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) add: Option<Vec<Cow<'a, str>>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) remove: Option<Vec<Cow<'a, str>>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) entries: Option<Vec<EntryJson<'a>>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) inbox: Option<Vec<InboxEntryJson<'a>>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) k: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) seq: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) number: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) connection: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) after: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) at_least: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) head: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) replica: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) at: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) delivered_to: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) read_to: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) shard: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) leader: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) term: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) applied: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) epoch: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) tokens: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) h: Option<HexHash>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) chain: Option<HexHash>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) digest: Option<HexHash>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) duplicate: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) read: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) delivered: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) direct: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) all: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) last: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) online: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) stale: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) gone: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) keeps_quorum: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) found: Option<Vec<u64>>,
}

/// Returns the name of an op, as written in the `f` field.
pub(super) fn op_name(value: &OpValue) -> &'static str {
    match value {
        OpValue::Send { .. } => "send",
        OpValue::Deliver { .. } => "deliver",
        OpValue::Read { .. } => "read",
        OpValue::FinalRead { .. } => "final-read",
        OpValue::Confirm { .. } => "confirm",
        OpValue::Change { .. } => "change",
        OpValue::FinalChange { .. } => "final-change",
        OpValue::DeliverChange { .. } => "deliver-change",
        OpValue::FinalContent { .. } => "final-content",
        OpValue::Status { .. } => "status",
        OpValue::Cursor { .. } => "cursor",
        OpValue::Create { .. } => "create",
        OpValue::ChangeMembers { .. } => "members",
        OpValue::Connect { .. } => "connect",
        OpValue::Disconnect { .. } => "disconnect",
        OpValue::CaughtUp { .. } => "caught-up",
        OpValue::Inbox { .. } => "inbox",
        OpValue::Presence { .. } => "presence",
        OpValue::FeedPoll => "feed-poll",
        OpValue::FeedMessage { .. } => "feed-message",
        OpValue::FeedEnd => "feed-end",
        OpValue::Leader { .. } => "leader",
        OpValue::Digest { .. } => "digest",
        OpValue::Owner { .. } => "owner",
        OpValue::KeyCommit { .. } => "commit",
        OpValue::MessageEpoch { .. } => "message-epoch",
        OpValue::Upload { .. } => "upload",
        OpValue::Fetch { .. } => "fetch",
        OpValue::AssetReference { .. } => "asset-reference",
        OpValue::SecretScan { .. } => "scan",
        OpValue::Fault { .. } => "fault",
    }
}

/// The names of the fault phases in the file format.
pub(super) const PHASE_NAMES: [(FaultPhase, &str); 5] = [
    (FaultPhase::Install, "install"),
    (FaultPhase::Installed, "installed"),
    (FaultPhase::Skipped, "skipped"),
    (FaultPhase::Heal, "heal"),
    (FaultPhase::Healed, "healed"),
];

/// The names of the change kinds in the file format.
pub(super) const CHANGE_KIND_NAMES: [(ChangeKind, &str); 3] = [
    (ChangeKind::Reacted, "reacted"),
    (ChangeKind::Edited, "edited"),
    (ChangeKind::Deleted, "deleted"),
];

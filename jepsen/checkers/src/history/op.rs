//! The types of the ops in a history.
//!
//! As in Jepsen, a client request is recorded as two ops of the same process: an invocation and a
//! completion (ok, fail or info). Observations, such as deliveries and final reads, are single ops.

use serde::{Deserialize, Serialize};

/// The process number of the nemesis (the fault injector).
pub const NEMESIS: u32 = u32::MAX;
/// A conversation, interned by the history's [`Interner`](super::Interner).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ConversationRef(pub u32);
/// An interned device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DeviceRef(pub u32);
/// An interned user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UserRef(pub u32);
/// An interned error code, such as `unavailable`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ErrorCodeRef(pub u32);

/// The type of an op: Jepsen's `:type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OpKind {
    /// The request is about to be sent.
    Invoke,
    /// The request succeeded. Also used for observations, which have no invocation.
    Ok,
    /// The request definitely did not take effect and never will.
    Fail,
    /// The outcome is unknown. Also used for nemesis ops.
    Info,
}

/// The transport that an op used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OpTransport {
    /// Binary frames over QUIC.
    Quic,
    /// Binary frames over a WebSocket.
    WebSocket,
    /// Binary frames over WebTransport.
    WebTransport,
    /// The JSON text protocol over a WebSocket.
    Text,
    /// A REST call.
    Rest,
    /// No transport: the simulator, an observer or the nemesis.
    None,
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadLevel {
    /// Sees everything that was acknowledged before the read was invoked.
    Linearizable,
    /// Sees at least this seq.
    AtLeast(u64),
    /// Sees the node's local state, which may be stale.
    Local,
}

/// A stage in the life cycle of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FaultPhase {
    /// The fault is about to be injected.
    Install,
    /// The fault is active and was observed to take effect.
    Installed,
    /// The fault was not injected or had no effect. The op's `detail` gives the reason.
    Skipped,
    /// The fault is about to be removed.
    Heal,
    /// The fault has been removed.
    Healed,
}

/// The kind of a change to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChangeKind {
    /// A member reacted to the message.
    Reacted,
    /// The message was edited.
    Edited,
    /// The message was deleted for all members.
    Deleted,
}

/// A message as observed in a conversation's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MessageEntry {
    /// The position in the conversation, starting at 1.
    pub seq: u64,
    /// The sending device.
    pub from: DeviceRef,
    /// The order number: the device's own count of its messages to this conversation.
    pub order: u64,
    /// The [`payload_hash`](super::payload_hash) of the content.
    pub hash: u64,
    /// The first eight bytes of the hash chain at this message, or 0 if unknown.
    pub chain: u64,
    /// The server's timestamp in milliseconds, or 0 if unknown.
    pub time_ms: u64,
}

/// An entry in a user's conversation list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InboxEntry {
    /// The conversation.
    pub conv: ConversationRef,
    /// The conversation's last seq.
    pub last_seq: u64,
    /// The number of messages that the user has not read.
    pub unread: u64,
    /// The node says that it stopped counting at a limit.
    #[serde(default)]
    pub is_unread_capped: bool,
}

/// The function of an op and its arguments: Jepsen's `:f` and `:value`.
///
/// `Send`, `Read`, `Confirm`, `Change`, `Create`, `ChangeMembers`, `KeyCommit`, `Upload` and
/// `Fetch` are requests, recorded as an invocation and a completion of the same process. `Fault` is
/// a nemesis op. All others are single observations of kind [`OpKind::Ok`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", content = "value", rename_all = "kebab-case")]
pub enum OpValue {
    /// A device sends a message.
    Send {
        /// The conversation.
        conv: ConversationRef,
        /// The sending device.
        device: DeviceRef,
        /// The order number: the device's own count of its messages to this conversation, starting
        /// at 1. It is 0 for an unnumbered message. Each try of such a message is a separate send.
        order: u64,
        /// The [`payload_hash`](super::payload_hash) of the message.
        hash: u64,
        /// The acknowledged seq if the op is ok, otherwise 0.
        seq: u64,
        /// Whether the acknowledgement said that the message was already stored.
        duplicate: bool,
        /// The error code, if the op is not ok.
        error: Option<ErrorCodeRef>,
    },
    /// A message was pushed to a device.
    Deliver {
        /// The conversation.
        conv: ConversationRef,
        /// The receiving device.
        device: DeviceRef,
        /// The number of the device's connection, starting at 1.
        connection: u32,
        /// The message's seq.
        seq: u64,
        /// The sending device.
        from: DeviceRef,
        /// The sender's order number, or 0 for an unnumbered message such as a key commit.
        order: u64,
        /// The [`payload_hash`](super::payload_hash) of the message, or 0 if the device could not
        /// decrypt it.
        hash: u64,
        /// The first eight bytes of the hash chain, or 0 if unknown.
        chain: u64,
    },
    /// A device reads a page of messages, in ascending seq order.
    Read {
        /// The conversation.
        conv: ConversationRef,
        /// The reading device.
        device: DeviceRef,
        /// The requested consistency level.
        level: ReadLevel,
        /// The page starts after this seq.
        after: u64,
        /// The messages returned. Empty in an invocation.
        entries: Vec<MessageEntry>,
        /// The conversation's last seq as seen by this read, which may lie beyond the page. `None`
        /// if the response did not include it.
        head: Option<u64>,
        /// The error code, if the op is not ok.
        error: Option<ErrorCodeRef>,
    },
    /// The whole conversation as one replica stores it at the end of the run.
    FinalRead {
        /// The conversation.
        conv: ConversationRef,
        /// The replica's node number, starting at 1.
        replica: u8,
        /// All messages.
        entries: Vec<MessageEntry>,
        /// The first eight bytes of the hash chain at the last message, or 0 if unknown.
        chain: u64,
    },
    /// A device confirms all messages up to a seq.
    Confirm {
        /// The conversation.
        conv: ConversationRef,
        /// The confirming device.
        device: DeviceRef,
        /// The highest confirmed seq.
        seq: u64,
        /// `true` confirms the messages as read, `false` as delivered.
        read: bool,
        /// The error code, if the op is not ok.
        error: Option<ErrorCodeRef>,
    },
    /// A sender is notified of the receipt status of its messages up to `seq`.
    Status {
        /// The conversation.
        conv: ConversationRef,
        /// The notified device.
        device: DeviceRef,
        /// The highest seq that the status covers.
        seq: u64,
        /// Whether every other member has received the messages.
        delivered: bool,
        /// Whether every other member has read the messages.
        read: bool,
    },
    /// A device's cursor, as a node reported it in response to a confirmation or a linearizable
    /// read.
    Cursor {
        /// The conversation.
        conv: ConversationRef,
        /// The device.
        device: DeviceRef,
        /// The highest delivered seq.
        delivered: u64,
        /// The highest read seq.
        read: u64,
        /// Whether this was read at the end of the run.
        is_final: bool,
    },
    /// A device reacts to, edits or deletes a message. All tries of one change form one op.
    Change {
        /// The conversation.
        conv: ConversationRef,
        /// The device.
        device: DeviceRef,
        /// The [`payload_hash`](super::payload_hash) of the change's author and content. Several
        /// requests may have the same hash, and each of these requests is allowed to take effect
        /// once.
        hash: u64,
        /// The change's number in the conversation if the op is ok, otherwise 0.
        number: u64,
        /// The error code, if the op is not ok.
        error: Option<ErrorCodeRef>,
    },
    /// A change as one replica stores it at the end of the run.
    FinalChange {
        /// The conversation.
        conv: ConversationRef,
        /// The replica's node number, starting at 1.
        replica: u8,
        /// The change's number in the conversation.
        number: u64,
        /// The seq of the changed message.
        seq: u64,
        /// The kind of change.
        kind: ChangeKind,
        /// The hash, as in `Change`. It is 0 for an edit whose text was erased when the message was
        /// deleted.
        hash: u64,
    },
    /// A change was pushed to a device.
    DeliverChange {
        /// The conversation.
        conv: ConversationRef,
        /// The receiving device.
        device: DeviceRef,
        /// The change's number in the conversation.
        number: u64,
        /// The hash, as in `FinalChange`.
        hash: u64,
    },
    /// The content of an edited or deleted message on one replica at the end of the run.
    FinalContent {
        /// The conversation.
        conv: ConversationRef,
        /// The replica's node number, starting at 1.
        replica: u8,
        /// The message's seq.
        seq: u64,
        /// The hash of the edit that produced this content, or 0 if the content was erased.
        hash: u64,
    },
    /// A conversation is created. For a direct conversation, a successful `Create` is recorded when
    /// the run first uses the conversation.
    Create {
        /// The conversation.
        conv: ConversationRef,
        /// The creating device.
        by: DeviceRef,
        /// The initial members, including the creator.
        members: Vec<UserRef>,
        /// Whether this is a direct conversation, whose two members never change.
        direct: bool,
        /// Whether members who join later may read earlier messages.
        history_visible: bool,
        /// The error code, if the op is not ok.
        error: Option<ErrorCodeRef>,
    },
    /// A device adds or removes members of a group.
    ChangeMembers {
        /// The group.
        conv: ConversationRef,
        /// The requesting device.
        by: DeviceRef,
        /// The users to add.
        add: Vec<UserRef>,
        /// The users to remove.
        remove: Vec<UserRef>,
        /// The conversation's last seq when the change took effect, if it is known exactly.
        at_seq: Option<u64>,
        /// The error code, if the op is not ok.
        error: Option<ErrorCodeRef>,
    },
    /// A device's connection is ready.
    Connect {
        /// The device.
        device: DeviceRef,
        /// The number of the device's connection, starting at 1.
        connection: u32,
    },
    /// A device's connection has closed.
    Disconnect {
        /// The device.
        device: DeviceRef,
        /// The number of the device's connection.
        connection: u32,
    },
    /// A device has caught up: it must have received every message that was stored before this op.
    ///
    /// Either a node told the device so, or the device finished receiving its outstanding messages
    /// at the end of the run.
    CaughtUp {
        /// The device.
        device: DeviceRef,
        /// The number of the device's connection.
        connection: u32,
        /// Whether this is the final catch-up, for which the device waited at the end of the run.
        is_final: bool,
    },
    /// A user's conversation list, read at the end of the run.
    Inbox {
        /// The user.
        user: UserRef,
        /// The complete list.
        entries: Vec<InboxEntry>,
    },
    /// A device observes a user's presence.
    Presence {
        /// The observing device.
        observer: DeviceRef,
        /// The observed user.
        user: UserRef,
        /// Whether the user is reported as online.
        online: bool,
    },
    /// The consumer of the event feed is about to ask for its next page.
    FeedPoll,
    /// The event feed's consumer received a `message.created` event, in the page that the latest
    /// `FeedPoll` asked for.
    FeedMessage {
        /// The conversation.
        conv: ConversationRef,
        /// The message's seq.
        seq: u64,
    },
    /// The page that the latest `FeedPoll` asked for is empty.
    FeedEnd,
    /// A report of a shard's leader and term.
    Leader {
        /// The shard.
        shard: u32,
        /// The leader's node number, starting at 1.
        node: u8,
        /// The Raft term.
        term: u64,
    },
    /// The digest of a replica's state at an applied index.
    Digest {
        /// The replica's node number, starting at 1.
        replica: u8,
        /// The shard.
        shard: u32,
        /// The applied index.
        index: u64,
        /// The state digest.
        digest: u64,
    },
    /// States which shard owns a conversation, starting from an epoch of the cluster config. Record
    /// this op for every conversation, because the liveness checker measures stalls per shard.
    Owner {
        /// The conversation.
        conv: ConversationRef,
        /// The owning shard.
        shard: u32,
        /// The cluster config epoch from which this applies.
        epoch: u64,
    },
    /// A device commits a key change (an MLS commit) in an encrypted conversation.
    KeyCommit {
        /// The conversation.
        conv: ConversationRef,
        /// The committing device.
        device: DeviceRef,
        /// The epoch that the commit builds on.
        epoch: u64,
        /// The hash of the message that carries the commit, by which it can be found in the log.
        hash: u64,
        /// The conversation's last seq when the commit took effect, if known.
        at_seq: Option<u64>,
        /// Whether the commit was refused because its epoch is not current.
        stale: bool,
    },
    /// The key epoch of a stored encrypted message.
    MessageEpoch {
        /// The conversation.
        conv: ConversationRef,
        /// The message's seq.
        seq: u64,
        /// The key epoch.
        epoch: u64,
    },
    /// A device uploads an asset.
    Upload {
        /// The interned asset id. A placeholder until the server has assigned one.
        asset: u32,
        /// The hash of the uploaded bytes.
        hash: u64,
    },
    /// A device downloads an asset.
    Fetch {
        /// The interned asset id.
        asset: u32,
        /// The hash of the received bytes.
        hash: u64,
        /// Whether the server reported the asset as permanently gone (HTTP 410).
        gone: bool,
        /// Whether this is the last attempt, at the end of the run.
        is_final: bool,
    },
    /// A stored message references an asset.
    AssetReference {
        /// The conversation.
        conv: ConversationRef,
        /// The message's seq.
        seq: u64,
        /// The interned asset id.
        asset: u32,
    },
    /// The result of scanning data for plaintext secrets.
    SecretScan {
        /// The file, log or network capture that was scanned.
        source: String,
        /// The number of bytes scanned.
        bytes: u64,
        /// The number of secrets searched for.
        secrets: u32,
        /// The offsets at which a secret was found.
        offsets: Vec<u64>,
    },
    /// The nemesis records a phase of a fault. The op's process is [`NEMESIS`].
    Fault {
        /// The fault's name, which is the same in every phase.
        name: String,
        /// The fault's targets, or why it was skipped.
        detail: String,
        /// The phase.
        phase: FaultPhase,
        /// Whether every shard keeps a live, connected quorum that clients can reach during the
        /// fault.
        keeps_quorum: bool,
    },
}

/// One event in a history: an invocation, a completion, an observation or a nemesis op.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Op {
    /// The position in the history, starting at 0.
    pub index: u64,
    /// The time in nanoseconds, on a clock that all recorders of the run share.
    pub time: u64,
    /// The logical process, which has at most one request in flight. [`NEMESIS`] for faults.
    pub process: u32,
    /// Invoke, ok, fail or info.
    #[serde(rename = "type")]
    pub kind: OpKind,
    /// The node that was contacted or observed, starting at 1, or 0 for none.
    pub node: u8,
    /// The transport used.
    pub transport: OpTransport,
    /// The function and its arguments.
    #[serde(flatten)]
    pub value: OpValue,
}

impl OpValue {
    /// Returns whether this op is recorded as an invocation and a completion.
    pub fn is_request(&self) -> bool {
        matches!(
            self,
            OpValue::Send { .. }
                | OpValue::Read { .. }
                | OpValue::Confirm { .. }
                | OpValue::Change { .. }
                | OpValue::Create { .. }
                | OpValue::ChangeMembers { .. }
                | OpValue::KeyCommit { .. }
                | OpValue::Upload { .. }
                | OpValue::Fetch { .. }
        )
    }
}

//! Message traces and dead letters.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The stages that a message passed on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/node-trace/v1", rename_all = "camelCase")]
pub struct NodeTrace {
    /// The message's canonical id.
    pub message: String,
    /// The node that responded.
    pub node: u64,
    /// The node's wall clock time, in Unix microseconds.
    pub now_us: u64,
    /// The stages that the node still has records of.
    pub stages: Vec<TraceStage>,
}

/// The time at which a message passed one stage.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct TraceStage {
    /// One of `arrived`, `proposed`, `persisted`, `applied`, `fannedOut`, `delivered` and
    /// `acknowledged`.
    pub stage: String,
    /// The first occurrence, in Unix microseconds.
    pub at_us: u64,
    /// The time from the first to the last occurrence.
    pub duration_us: u64,
    /// How many times the stage occurred. For example, a group message is delivered to several
    /// members.
    pub count: u32,
}

/// The push notifications that could not be delivered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/dead-letters/v1", rename_all = "camelCase")]
pub struct DeadLetterList {
    /// Up to 1,000 dead letters.
    pub letters: Vec<DeadLetterInfo>,
    /// Whether there are more.
    pub more: bool,
    /// The shards whose leader did not respond. Their newest dead letters may be missing.
    pub unresponsive_shards: Vec<u32>,
}

/// A push notification that could not be delivered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadLetterInfo {
    /// The id with which to retry or discard the dead letter.
    pub id: String,
    /// The kind of push target, such as `webhook`.
    pub kind: String,
    /// The conversation of the message.
    pub conversation_id: String,
    /// The message's sequence number.
    pub sequence: u64,
    /// When the notification was created, in RFC 3339.
    pub created_at: String,
    /// When the last attempt failed, in RFC 3339.
    pub failed_at: String,
    /// The number of attempts.
    pub attempts: u64,
    /// Why the last attempt failed.
    pub reason: String,
}

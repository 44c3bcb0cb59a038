//! The cluster overview, the replicated settings and the audit log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ClusterNode, ShardPlacement};

/// The nodes, shards and operators of a cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/cluster/v1", rename_all = "camelCase")]
pub struct ClusterOverview {
    /// The cluster's name.
    pub cluster: String,
    /// The version of the cluster config.
    pub epoch: u64,
    /// Increases when a restore or a recovery may have lost acknowledged writes.
    pub history_epoch: u64,
    /// The node that responded.
    pub answered_by: u64,
    /// The number of voters that each shard should have.
    pub replication: u32,
    /// The voters of the metadata group.
    pub metadata_voters: Vec<u64>,
    /// All nodes.
    pub nodes: Vec<ClusterNode>,
    /// All shards.
    pub shards: Vec<ShardPlacement>,
    /// The names of the operators.
    pub operators: Vec<String>,
    /// Maps each operator who was invited to the name of the operator who invited them.
    #[serde(default)]
    pub invited_by: BTreeMap<String, String>,
    /// The number of join tokens that have not been used up.
    pub open_join_tokens: usize,
}

/// Who may perform an action. An API key that acts as a user is always allowed to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Policy {
    /// Every user.
    #[default]
    Anyone,
    /// Only a user who shares a group with the other user.
    Contacts,
    /// Only an API key.
    Backend,
    /// Nobody. This value is valid only for `start_encryption`.
    Nobody,
}

impl From<cluster_config::Policy> for Policy {
    fn from(policy: cluster_config::Policy) -> Self {
        match policy {
            cluster_config::Policy::Anyone => Self::Anyone,
            cluster_config::Policy::Contacts => Self::Contacts,
            cluster_config::Policy::Backend => Self::Backend,
            cluster_config::Policy::Nobody => Self::Nobody,
        }
    }
}

impl From<Policy> for cluster_config::Policy {
    fn from(policy: Policy) -> Self {
        match policy {
            Policy::Anyone => Self::Anyone,
            Policy::Contacts => Self::Contacts,
            Policy::Backend => Self::Backend,
            Policy::Nobody => Self::Nobody,
        }
    }
}

/// The replicated settings. Durations are in seconds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/settings/v1")]
pub struct ClusterSettings {
    /// The lifetime of an access token.
    pub access_token_ttl: u64,
    /// How long an unused refresh token stays valid.
    pub refresh_token_ttl: u64,
    /// How long a node may be unreachable before its replicas are replaced.
    pub repair_after: u64,
    /// How long the event feed keeps an event.
    pub event_retention: u64,
    /// How long audit records are kept.
    pub audit_retention: u64,
    /// Whether anyone may create an account.
    pub open_registration: bool,
    /// Who may start a direct conversation.
    pub start_direct: Policy,
    /// Who may create a group: `anyone` or `backend`.
    pub create_group: Policy,
    /// Who may set a conversation's retention period: `anyone` or `backend`.
    pub set_retention: Policy,
    /// Who may turn on end-to-end encryption in a conversation: `anyone` or `nobody`.
    pub start_encryption: Policy,
    /// Who may set a user's display name and avatar: `anyone` or `backend`.
    #[serde(default)]
    pub set_profile: Policy,
    /// Whether nodes fetch linked pages, to make previews for senders.
    #[serde(default)]
    pub link_previews: bool,
    /// Whether users may find each other by a prefix of an id or a name.
    pub user_search: bool,
    /// Whether a push notification carries the sender's name, a preview and the badge count.
    pub push_content: bool,
    /// The age at which every message is erased; 0 for never.
    pub message_retention: u64,
    /// The bytes of files and messages that one account may store.
    pub storage_quota_bytes: u64,
    /// Whether planned moves start automatically.
    pub rebalance: bool,
    /// The zone whose voters should lead their groups; empty for none.
    #[serde(default)]
    pub leader_zone: String,
    /// The size above which a shard is split; 0 for never.
    pub shard_split_bytes: u64,
    /// Whether the feature level is raised automatically once all nodes support it.
    #[serde(default)]
    pub upgrade_automatic: bool,
}

/// The settings to change. Durations are in seconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ChangeSettingsRequest {
    /// The lifetime of an access token.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub access_token_ttl: Option<u64>,
    /// How long an unused refresh token stays valid.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub refresh_token_ttl: Option<u64>,
    /// How long a node may be unreachable before its replicas are replaced.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub repair_after: Option<u64>,
    /// How long the event feed keeps an event.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub event_retention: Option<u64>,
    /// How long audit records are kept.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub audit_retention: Option<u64>,
    /// Whether anyone may create an account.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub open_registration: Option<bool>,
    /// Who may start a direct conversation.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub start_direct: Option<Policy>,
    /// Who may create a group: `anyone` or `backend`.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub create_group: Option<Policy>,
    /// Who may set a conversation's retention period: `anyone` or `backend`.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub set_retention: Option<Policy>,
    /// Who may turn on end-to-end encryption in a conversation: `anyone` or `nobody`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub start_encryption: Option<Policy>,
    /// Who may set a user's display name and avatar: `anyone` or `backend`.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub set_profile: Option<Policy>,
    /// Whether nodes fetch linked pages, to make previews for senders.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub link_previews: Option<bool>,
    /// Whether users may find each other by a prefix of an id or a name.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub user_search: Option<bool>,
    /// Whether a push notification carries the sender's name, a preview and the badge count.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub push_content: Option<bool>,
    /// The age at which every message is erased; 0 for never.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub message_retention: Option<u64>,
    /// The bytes of files and messages that one account may store.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub storage_quota_bytes: Option<u64>,
    /// Whether planned moves start automatically.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub rebalance: Option<bool>,
    /// The zone whose voters should lead their groups; empty for none.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub leader_zone: Option<String>,
    /// The size above which a shard is split: at least 65,536, or 0 for never.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub shard_split_bytes: Option<u64>,
    /// Whether the feature level is raised automatically once all nodes support it.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub upgrade_automatic: Option<bool>,
    /// Only validate the settings and report the result.
    #[serde(rename = "dryRun", default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Further settings, given by name. This lets a client pass on settings without validating them
    /// itself. The node rejects names that it does not know.
    #[serde(flatten)]
    #[schema(value_type = BTreeMap<String, Value>)]
    pub by_name: BTreeMap<String, proto::json::AnyValue>,
}

/// The settings after a change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ChangedSettings {
    /// All settings.
    #[serde(flatten)]
    pub settings: ClusterSettings,
    /// Whether the change was only simulated.
    #[serde(default)]
    pub dry_run: bool,
}

/// Selects a page of the audit log.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, utoipa::IntoParams)]
#[serde(rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
pub struct AuditQuery {
    /// Only the records of this actor: an operator's name, or `key:NAME` for an API key.
    #[serde(default, deserialize_with = "crate::query::cursor")]
    pub actor: Option<String>,
    /// Only the records from this time on, in Unix milliseconds.
    #[serde(default, deserialize_with = "crate::query::number")]
    pub since_ms: Option<u64>,
    /// Only the records before this time, in Unix milliseconds.
    #[serde(default, deserialize_with = "crate::query::number")]
    pub until_ms: Option<u64>,
    /// The `next` of the previous page.
    #[serde(default, deserialize_with = "crate::query::cursor")]
    pub after: Option<String>,
    /// The most records to return, from 1 to 1,000. The default is 1,000.
    #[serde(default, deserialize_with = "crate::query::limit")]
    pub limit: Option<u32>,
}

/// A page of the recorded changes and administrative acts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/audit/v1", rename_all = "camelCase")]
pub struct AuditLog {
    /// The records, oldest first.
    pub records: Vec<AuditLogRecord>,
    /// The value of `after` for the next page; null on the last page. Any page may be short or
    /// empty, even if more follow.
    pub next: Option<String>,
}

/// One change to the cluster, or one administrative act.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AuditLogRecord {
    /// The config epoch after the change.
    pub epoch: u64,
    /// The time of the change, in Unix milliseconds.
    pub at_ms: u64,
    /// The operator, API key (`key:NAME`) or component that made the change.
    pub actor: String,
    /// A description of the change.
    pub action: String,
}

//! Commands of the metadata group, with their outcomes and events. The `proto` crate encodes them
//! for the log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::{
    AcmeAccount, AcmeEvent, Addresses, AdmissionState, ApiKey, ApiScope, AuditRecord, CaKeyPair,
    Capacity, CertificateStatus, ClusterId, FeatureLevel, Fingerprint, GroupId, JoinToken, NodeId,
    NodeState, OperatorClaim, PublicCertificate, PushKey, Refusal, Setting, SizeReport, TokenKey,
};

/// Describes a node at bootstrap or when it asks to join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSpec {
    /// The node's listen addresses.
    pub addresses: Addresses,
    /// The node's failure domain.
    pub zone: Option<String>,
    /// The node's share of the load relative to other nodes; at least 1.
    pub weight: u32,
}

/// A command that changes the cluster config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Creates the cluster. It must be the first command and is accepted only once.
    Bootstrap {
        /// The cluster's name.
        cluster: ClusterId,
        /// The initial nodes, which are ready immediately.
        nodes: BTreeMap<NodeId, NodeSpec>,
        /// The initial number of shards.
        shards: u32,
        /// Replicas per shard. With fewer nodes, every node is a replica.
        replication: u32,
        /// The first token signing key.
        token_key: TokenKey,
        /// The initial CA, join tokens and claims.
        #[serde(default, skip_serializing_if = "AdmissionState::is_empty")]
        admission: AdmissionState,
        /// The initial value of [`Settings::open_registration`](crate::Settings::open_registration).
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        open_registration: bool,
    },
    /// Changes a node's lifecycle state.
    SetNodeState {
        /// The node to update.
        node: NodeId,
        /// The new state.
        state: NodeState,
    },
    /// Changes a node's addresses.
    SetAddresses {
        /// The node to update.
        node: NodeId,
        /// The new addresses.
        addresses: Addresses,
    },
    /// Changes a node's zone. Proposed by that node.
    SetZone {
        /// The node to update.
        node: NodeId,
        /// Its failure domain.
        zone: String,
    },
    /// Reports how much disk space a node has for replicas. Proposed by that node.
    ReportCapacity {
        /// The reporting node.
        node: NodeId,
        /// Its capacity.
        capacity: Capacity,
    },
    /// Sets or clears [`Node::failed_move`](crate::Node::failed_move).
    SetFailedMove {
        /// The node that was to receive a replica.
        node: NodeId,
        /// The group whose move to `node` has been abandoned. `None` clears the failure, so that
        /// the node may receive replicas again.
        group: Option<GroupId>,
    },
    /// Changes one replicated setting.
    ChangeSetting(Setting),
    /// Adds a token signing key, which signs all new tokens.
    AddTokenKey(TokenKey),
    /// Retires a token signing key. Tokens signed with it are rejected.
    RetireTokenKey {
        /// The key's id.
        id: u64,
    },
    /// Sets the cluster's VAPID key for Web Push. Only the first such command has an effect.
    SetPushKey(PushKey),
    /// Sets or removes the before-send hook. An existing hook keeps its secret.
    SetBeforeSendHook(Option<crate::BeforeSendHook>),
    /// Adds a join token.
    AddJoinToken(JoinToken),
    /// Admits a node and assigns it the next free id. Afterwards,
    /// [`ClusterConfig::node_by_identity`](crate::ClusterConfig::node_by_identity) returns that id.
    Admit {
        /// The hash of the presented join token's secret.
        secret: Fingerprint,
        /// The hash of the node's public key.
        identity: Fingerprint,
        /// The node's addresses, zone and weight.
        node: NodeSpec,
        /// The highest feature level that the node supports.
        max_level: FeatureLevel,
    },
    /// Registers the identity key of a bootstrap node.
    RegisterIdentity {
        /// The bootstrap node.
        node: NodeId,
        /// The hash of its public key.
        identity: Fingerprint,
    },
    /// Adds a one-time claim with which an operator can be created.
    AddClaim(OperatorClaim),
    /// Redeems a claim to create an operator.
    RedeemClaim {
        /// The hash of the claim's secret.
        secret: Fingerprint,
        /// The new operator's name.
        name: String,
        /// The hash of the new operator's token.
        token: Fingerprint,
    },
    /// Removes a claim or a join token.
    RevokeSecret {
        /// The [`Fingerprint::short_id`] of its secret.
        id: String,
    },
    /// Removes an operator, and the claims and join tokens that they created.
    RemoveOperator {
        /// The operator's name.
        name: String,
    },
    /// Adds an API key.
    AddApiKey(ApiKey),
    /// Removes an API key.
    RevokeApiKey {
        /// The key's name.
        name: String,
    },
    /// Writes an audit record for an action that does not affect the cluster config. The config and
    /// its epoch stay as they are, so the outcome is [`Outcome::Unchanged`].
    Audit {
        /// A one-line description without secrets.
        what: String,
    },
    /// Starts moving a group to other voters, or changes the target of a move in progress. The
    /// group may be the metadata group.
    ///
    /// If the voters are the same and only their order differs, the command just sets the preferred
    /// leader.
    MoveShard {
        /// The group to move.
        group: GroupId,
        /// The target voters: an odd number of nodes, preferred leader first.
        to: Vec<NodeId>,
        /// The config epoch that the move was planned at. The command is refused at any other
        /// epoch.
        if_epoch: u64,
    },
    /// Reports that a move has finished. Proposed by the group's leader.
    FinishMove {
        /// The group that moved.
        group: GroupId,
        /// Its current voters.
        replicas: Vec<NodeId>,
    },
    /// Cancels a move, so that the previous voters are the target again.
    CancelMove {
        /// The moving group.
        group: GroupId,
    },
    /// Freezes or unfreezes a shard. The planner does not move a frozen shard.
    FreezeShard {
        /// The shard.
        group: GroupId,
        /// Whether to freeze it.
        frozen: bool,
    },
    /// Starts splitting slots off a shard into a new shard with the same voters. Idempotent.
    SplitShard {
        /// The shard to split.
        group: GroupId,
        /// The slots to split off: a proper prefix or suffix of the shard's range.
        slots: Range<u16>,
        /// The config epoch that the split was planned at. The command is refused at any other
        /// epoch.
        if_epoch: u64,
    },
    /// Reports that a split has finished. Proposed by the new group's leader.
    FinishSplit {
        /// The shard that was split.
        group: GroupId,
        /// The new shard.
        to: GroupId,
    },
    /// Reports the sizes of shards. It is proposed by the node that leads those shards.
    ///
    /// The planner does not use the reported sizes directly. Each shard has a *planned size*, which
    /// is updated only when the reported size has moved far enough from it. If the command changes
    /// no planned size, its outcome is [`Outcome::Unchanged`]. The command is not audited.
    ReportSizes(Vec<SizeReport>),
    /// Removes a leaving or lost node that is not a voter of any group.
    RemoveNode {
        /// The node to remove.
        node: NodeId,
    },
    /// Restarts the cluster from one node's logs after a permanent loss of quorum. This command is
    /// written directly into the surviving node's log, since there is no quorum that could commit
    /// it.
    Recover {
        /// The surviving node.
        survivor: NodeId,
    },
    /// Removes nodes permanently, and restarts the shards that have no quorum without those nodes.
    StartRepair {
        /// The nodes to remove.
        lost: BTreeSet<NodeId>,
        /// For each lost shard, the node that becomes its only voter, and the source from which
        /// that node restarts the shard.
        shards: BTreeMap<GroupId, (NodeId, crate::RepairSource)>,
        /// The config epoch that the repair was planned at. The command is refused at any other
        /// epoch.
        if_epoch: u64,
    },
    /// Reports that all repaired shards are serving, and are consistent with the other shards.
    FinishRepair {
        /// The history epoch in which the shards' consistency was checked.
        history_epoch: u64,
    },
    /// Reports which certificate a node presents and which CAs it trusts.
    ReportCertificate {
        /// The reporting node.
        node: NodeId,
        /// Its certificate status.
        status: CertificateStatus,
    },
    /// Asks a node to renew its certificate.
    RenewCertificate {
        /// The node that must renew.
        node: NodeId,
    },
    /// Starts a rotation to a new CA.
    RotateCa {
        /// The new CA.
        next: CaKeyPair,
    },
    /// Stores the cluster's ACME account.
    SetAcmeAccount(AcmeAccount),
    /// Sets the ACME challenge responses that every node serves.
    SetAcmeChallenges {
        /// The SHA-256 of the key authorization for each DNS name. Replaces the previous set.
        challenges: BTreeMap<String, Fingerprint>,
    },
    /// Sets the certificate that every node presents to clients that connect with one of its names.
    SetPublicCertificate(PublicCertificate),
    /// Raises the cluster's feature level, which allows nodes to write that level's formats.
    RaiseLevel {
        /// The expected current level. The command is refused at any other level.
        from: FeatureLevel,
        /// The new level.
        to: FeatureLevel,
        /// The name of the release that the proposer runs. That release supports the new level.
        release: String,
        /// The highest level that each node reported supporting. The command is refused unless
        /// every node is listed with at least `to`.
        max_levels: BTreeMap<NodeId, FeatureLevel>,
    },
}

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The command changed the config.
    Accepted {
        /// The new config epoch.
        epoch: u64,
    },
    /// The command was already in effect, so nothing changed.
    Unchanged {
        /// The current config epoch.
        epoch: u64,
    },
    /// The command was refused.
    Refused(Refusal),
}

/// Describes how an accepted command changed the config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The cluster was bootstrapped.
    Bootstrapped,
    /// The disk space that a node has for replicas changed.
    CapacityChanged {
        /// The affected node.
        node: NodeId,
        /// Its capacity.
        capacity: Capacity,
    },
    /// A node's record of a failed move was set or cleared. It is set when a move to the node is
    /// abandoned, and cleared when the node may receive replicas again.
    FailedMoveChanged {
        /// The affected node.
        node: NodeId,
        /// The group whose move was abandoned, or `None` if the node may receive replicas again.
        group: Option<GroupId>,
    },
    /// A node's lifecycle state changed.
    NodeStateChanged {
        /// The affected node.
        node: NodeId,
        /// The previous state.
        before: NodeState,
        /// The new state.
        after: NodeState,
    },
    /// A node's addresses changed.
    AddressesChanged {
        /// The affected node.
        node: NodeId,
    },
    /// A node is in another zone.
    ZoneChanged {
        /// The affected node.
        node: NodeId,
        /// Its new zone.
        zone: String,
    },
    /// A setting has a new value.
    SettingChanged(Setting),
    /// The token signing key with this id was added and signs new tokens.
    TokenKeyAdded(u64),
    /// The token signing key with this id was retired.
    TokenKeyRetired(u64),
    /// The VAPID key was set.
    PushKeySet,
    /// The before-send hook was set, changed or removed.
    BeforeSendHookChanged {
        /// Whether there is one now.
        is_set: bool,
    },
    /// A join token was added.
    JoinTokenAdded {
        /// The number of nodes that it admits.
        uses: u32,
        /// The node that the new one will replace.
        replaces: Option<NodeId>,
    },
    /// A node was admitted.
    NodeAdmitted {
        /// The new node's id.
        node: NodeId,
        /// The replaced node, which is now leaving.
        replaces: Option<NodeId>,
    },
    /// A bootstrap node registered its identity key.
    IdentityRegistered {
        /// The bootstrap node.
        node: NodeId,
    },
    /// An operator claim was added.
    ClaimAdded,
    /// The operator claim with this id was removed.
    ClaimRevoked(String),
    /// The join token with this id was removed.
    JoinTokenRevoked(String),
    /// An operator was created.
    OperatorAdded(String),
    /// An operator was removed.
    OperatorRemoved(String),
    /// An API key was added.
    ApiKeyAdded {
        /// The key's name.
        name: String,
        /// What the key may do.
        scopes: BTreeSet<ApiScope>,
    },
    /// The API key with this name was removed.
    ApiKeyRevoked(String),
    /// The order of a group's voters changed, which sets its preferred leader.
    LeaderPreferred {
        /// The affected group.
        group: GroupId,
        /// The preferred leader.
        node: NodeId,
    },
    /// A move to other voters was started or redirected.
    MoveStarted {
        /// The moving group.
        group: GroupId,
        /// The target voters.
        to: Vec<NodeId>,
    },
    /// A move finished.
    MoveFinished {
        /// The group that moved.
        group: GroupId,
    },
    /// A move was cancelled.
    MoveCancelled {
        /// The affected group.
        group: GroupId,
    },
    /// A shard was frozen or unfrozen.
    ShardFrozen {
        /// The affected shard.
        group: GroupId,
        /// Whether it is now frozen.
        frozen: bool,
    },
    /// A split was started.
    SplitStarted {
        /// The shard being split.
        group: GroupId,
        /// The new shard.
        to: GroupId,
        /// The slots that the new shard will own.
        slots: Range<u16>,
    },
    /// A split finished.
    SplitFinished {
        /// The shard that was split.
        group: GroupId,
        /// The new shard.
        to: GroupId,
    },
    /// The size that the planner assumes for a shard changed.
    PlannedSizesChanged,
    /// A node was removed from the cluster.
    NodeRemoved {
        /// The removed node.
        node: NodeId,
    },
    /// The cluster was recovered from a single node.
    Recovered {
        /// The surviving node.
        survivor: NodeId,
        /// The removed nodes, whose logs are abandoned.
        lost: Vec<NodeId>,
    },
    /// A repair of lost shards was started.
    RepairStarted {
        /// The removed nodes.
        lost: Vec<NodeId>,
        /// The shards that are restarted.
        shards: Vec<GroupId>,
    },
    /// The repair has finished, so the repaired shards may get further replicas.
    RepairFinished,
    /// A node reported a new certificate status.
    CertificateReported {
        /// The reporting node.
        node: NodeId,
        /// When the node's certificate expires, in Unix milliseconds.
        expires_at_ms: u64,
    },
    /// A node was asked to renew its certificate.
    RenewalRequested {
        /// The node that must renew.
        node: NodeId,
    },
    /// A CA rotation started: nodes must add the new CA to their trust stores.
    RotationStarted,
    /// Every node trusts both CAs, and the new one now issues certificates.
    CaChanged {
        /// The new CA's generation.
        generation: u32,
    },
    /// Every node has a certificate from the new CA, and the old CA is no longer trusted.
    RotationFinished {
        /// The new CA's generation.
        generation: u32,
    },
    /// The ACME state changed.
    Acme(AcmeEvent),
    /// The feature level was raised.
    LevelRaised {
        /// The new level.
        level: FeatureLevel,
    },
}

/// The result of applying a command. There is an event exactly when the outcome is `Accepted`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigApplyResult {
    /// The response to the proposer.
    pub outcome: Outcome,
    /// The change, for components that react to it.
    pub event: Option<Event>,
    /// The record to append to the audit log.
    pub audit: Option<AuditRecord>,
}

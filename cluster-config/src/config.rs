//! The cluster config, which is the state of the metadata group: the nodes, the shards and their
//! voters.
//!
//! Every node reads it, and only commands change it. It does not record the current leader of a
//! group; Raft decides that.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::{
    AcmeState, AdmissionState, ApiKey, ClusterId, Fingerprint, GroupId, Node, NodeId, PushKey,
    RaisedLevel, SLOTS, Settings, ShardLoad, ShardSize, Slot, TokenKey,
};

/// Maximum number of nodes. Planning is quadratic in this number, and the whole config is
/// replicated to every node.
pub const NODES_MAX: usize = 256;
/// Maximum number of shards. Each is a Raft group with its own timers and log.
pub const SHARDS_MAX: u32 = 256;
/// Maximum number of voters per group. Each write waits for a majority of them.
pub const REPLICATION_MAX: u32 = 7;
/// Maximum number of voters of the metadata group. Five tolerate two failures, and more would only
/// slow commits.
pub const META_VOTERS_MAX: u32 = 5;
/// Maximum number of token signing keys. The newest key signs new tokens. Older keys are kept to
/// verify the tokens that they signed, until those tokens have expired.
pub const TOKEN_KEYS_MAX: usize = 8;

const _: () = assert!(SHARDS_MAX <= SLOTS as u32, "every shard owns at least one slot");
const _: () = assert!(SLOTS.is_power_of_two(), "a slot is a prefix of a hash");
const _: () =
    assert!(SLOTS <= 1 << 14, "two bits of a key prefix are reserved for rows without a slot");
const _: () = assert!(
    META_VOTERS_MAX <= REPLICATION_MAX,
    "the replication limit also covers the metadata group"
);

/// A contiguous range of slots and the nodes that vote in its Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// The shard's slots; never empty.
    pub slots: Range<u16>,
    /// The voters, preferred leader first.
    pub replicas: Vec<NodeId>,
    /// The target voters while a move is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving: Option<Vec<NodeId>>,
    /// The number of times the voters have changed. While it is 0, they are the initial voters.
    #[serde(default, skip_serializing_if = "is_zero_count")]
    pub moves: u32,
    /// Whether an operator has excluded the shard from planning.
    #[serde(default, skip_serializing_if = "is_false")]
    pub frozen: bool,
    /// The split in progress, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub splitting: Option<Split>,
    /// The repair in progress, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair: Option<crate::Repair>,
    /// The shard that this one was split from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<GroupId>,
    /// The size that the shard's leader last reported.
    #[serde(default, skip_serializing_if = "ShardSize::is_unmeasured")]
    pub size: ShardSize,
    /// The shard's load. It is only set while the shard's leader reports that the shard is busy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<ShardLoad>,
    /// The size that the planner assumes. It follows the reported size in coarse steps, not with
    /// every report.
    #[serde(default, skip_serializing_if = "is_none")]
    pub planned_bytes: u64,
}

/// A split in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    /// The id of the new group.
    pub to: GroupId,
    /// The slots to split off: a prefix or suffix of the shard's range.
    pub slots: Range<u16>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero_count(moves: &u32) -> bool {
    *moves == 0
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_false(flag: &bool) -> bool {
    !*flag
}

impl Shard {
    pub(crate) fn new(slots: Range<u16>, replicas: Vec<NodeId>) -> Shard {
        Shard {
            slots,
            replicas,
            moving: None,
            moves: 0,
            frozen: false,
            splitting: None,
            repair: None,
            parent: None,
            size: ShardSize::default(),
            load: None,
            planned_bytes: 0,
        }
    }

    /// Returns whether the planner must not change the shard's voters.
    pub(crate) fn is_pinned(&self) -> bool {
        self.frozen || self.splitting.is_some() || self.repair.is_some()
    }
}

/// An audit log entry: one accepted change or administrative act, and who requested it. It is
/// stored in its own row, outside the config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// The config epoch after the change.
    pub epoch: u64,
    /// The time of the change, in Unix milliseconds.
    pub at_ms: u64,
    /// The requesting operator, `key:NAME` for an API key, or `system`.
    pub actor: String,
    /// A one-line description without secrets.
    pub what: String,
}

/// The replicated configuration of a cluster. It exists once the cluster is bootstrapped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterConfig {
    /// The cluster's name.
    pub cluster: ClusterId,
    /// Incremented by each accepted command. Two nodes with the same epoch have the same config,
    /// apart from [`Shard::size`] and [`Shard::load`].
    pub epoch: u64,
    /// The number of times that the cluster was restored from a backup, recovered or repaired.
    ///
    /// Each of these can lose recent messages. So a client must not trust a position in a
    /// conversation that it learnt in an earlier history epoch.
    #[serde(default, skip_serializing_if = "is_none")]
    pub history_epoch: u64,
    /// The feature level, if it was ever raised; see [`level`](Self::level).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raised: Option<RaisedLevel>,
    /// All nodes, by id.
    pub nodes: BTreeMap<NodeId, Node>,
    /// The voters of the metadata group, preferred leader first.
    pub voters: Vec<NodeId>,
    /// The target voters of the metadata group while it is moving.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voters_moving: Option<Vec<NodeId>>,
    /// The shards by group id. Ids start at 1, and a shard created by a split has a higher id than
    /// its parent.
    pub shards: BTreeMap<GroupId, Shard>,
    /// The desired number of voters per shard, given enough nodes.
    #[serde(default = "three", skip_serializing_if = "is_three")]
    pub replication: u32,
    /// The cluster size for which the initial number of shards was chosen at bootstrap. It is at
    /// least three nodes.
    ///
    /// Shards are split to spread the data over more nodes only once the cluster has grown beyond
    /// this size.
    #[serde(default = "three", skip_serializing_if = "is_three")]
    pub bootstrap_nodes: u32,
    /// The highest id of any admitted or removed node. It is recorded so that ids are never reused.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub last_node: NodeId,
    /// Replicated settings.
    pub settings: Settings,
    /// The token signing keys, oldest first. The last key that is not retired signs new tokens.
    pub keys: Vec<TokenKey>,
    /// The VAPID key for Web Push; `None` until a node has generated it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub push_key: Option<PushKey>,
    /// The endpoint that approves messages and edits, if the application has set one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before_send_hook: Option<crate::BeforeSendHook>,
    /// The CA, join tokens, claims and operators.
    #[serde(default, skip_serializing_if = "AdmissionState::is_empty")]
    pub admission: AdmissionState,
    /// The API keys, in order of creation; at most [`API_KEYS_MAX`](crate::API_KEYS_MAX).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub api_keys: Vec<ApiKey>,
    /// The ACME state for the cluster's public DNS names.
    #[serde(default, skip_serializing_if = "AcmeState::is_empty")]
    pub acme: AcmeState,
}

fn three() -> u32 {
    3
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_three(count: &u32) -> bool {
    *count == three()
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_none(number: &u64) -> bool {
    *number == 0
}

fn is_zero(node: &NodeId) -> bool {
    *node == NodeId::default()
}

/// Returns whether `part` is a non-empty proper prefix or suffix of `whole`.
pub(crate) fn is_prefix_or_suffix(part: &Range<u16>, whole: &Range<u16>) -> bool {
    let within = part.start < part.end && whole.start <= part.start && part.end <= whole.end;
    within && (part.start == whole.start) != (part.end == whole.end)
}

impl ClusterConfig {
    /// Returns the node with this key fingerprint.
    pub fn node_by_identity(&self, identity: Fingerprint) -> Option<NodeId> {
        let mut nodes = self.nodes.iter();
        nodes.find(|(_, node)| node.identity == Some(identity)).map(|(id, _)| *id)
    }

    /// Returns the id for the next node, which is higher than any id ever assigned.
    pub fn next_node_id(&self) -> NodeId {
        let highest = self.nodes.keys().next_back().copied().unwrap_or_default();
        NodeId(self.last_node.max(highest).0 + 1)
    }

    /// Returns whether `node` was removed from the cluster.
    ///
    /// Ids increase and are never reused, so a node was removed if its id has been assigned but is
    /// not in the config. An id above all assigned ones belongs to a joining node that this version
    /// of the config does not include yet.
    #[must_use]
    pub fn is_removed(&self, node: NodeId) -> bool {
        !self.nodes.contains_key(&node) && node < self.next_node_id()
    }

    /// Returns every node that was removed from the cluster.
    pub fn removed_nodes(&self) -> impl Iterator<Item = NodeId> {
        (1..self.next_node_id().0).map(NodeId).filter(|node| self.is_removed(*node))
    }

    /// Returns the group that owns a slot.
    ///
    /// # Panics
    /// If the slot is not below [`SLOTS`].
    pub fn shard_of(&self, slot: Slot) -> GroupId {
        assert!(slot.0 < SLOTS, "slot {slot} does not exist");
        let owner = self.shards.iter().find(|(_, shard)| shard.slots.contains(&slot.0));
        *owner.expect("shards cover all slots: checked by every change").0
    }

    /// Returns the current voters of a group, preferred leader first. Empty if the group does not
    /// exist.
    pub fn replicas(&self, group: GroupId) -> &[NodeId] {
        if group.is_meta() {
            return &self.voters;
        }
        self.shards.get(&group).map_or(&[], |shard| &shard.replicas)
    }

    /// Returns the target voters of a move in progress, preferred leader first.
    pub fn move_target(&self, group: GroupId) -> Option<&[NodeId]> {
        if group.is_meta() {
            return self.voters_moving.as_deref();
        }
        self.shards.get(&group)?.moving.as_deref()
    }

    /// Returns the voters that a group should have: the target of a move in progress, or else the
    /// current voters. The preferred leader is first. Empty if the group does not exist.
    pub fn target_voters(&self, group: GroupId) -> &[NodeId] {
        self.move_target(group).unwrap_or_else(|| self.replicas(group))
    }

    /// Returns the groups of all shards, including those that unfinished splits create.
    pub fn shard_groups(&self) -> impl Iterator<Item = GroupId> {
        let splits = self.shards.values().filter_map(|shard| Some(shard.splitting.as_ref()?.to));
        self.shards.keys().copied().chain(splits)
    }

    /// Returns the voters that answer reads of a shard, with the preferred leader first.
    ///
    /// During a move, some voters stay and others are about to be removed. If those that stay are a
    /// majority, only they are returned, because every quorum then includes one of them. Otherwise
    /// the departing voters are returned too, at the end of the list.
    ///
    /// For a group that an unfinished split is creating, this returns the nodes of the parent
    /// shard.
    pub fn serving_replicas(&self, group: GroupId) -> Vec<NodeId> {
        let group = self.pending_split_into(group).map_or(group, |(parent, _)| parent);
        let voters = self.replicas(group);
        let target = self.target_voters(group);
        let mut serving = target.to_vec();
        serving.retain(|node| voters.contains(node));
        if serving.len() * 2 <= voters.len() {
            serving.extend(voters.iter().copied().filter(|node| !target.contains(node)));
        }
        serving
    }

    /// Returns the slots that a group owned at the start of its log. These are its current slots,
    /// plus those of all shards that were split off it, directly or indirectly.
    pub fn initial_slots(&self, group: GroupId) -> Option<Range<u16>> {
        let mut slots = self.shards.get(&group)?.slots.clone();
        // A descendant has a higher id than its ancestors, so one pass in ascending order finds all
        // descendants.
        let mut lineage = BTreeSet::from([group]);
        for (id, shard) in &self.shards {
            if shard.parent.is_some_and(|parent| lineage.contains(&parent)) {
                lineage.insert(*id);
                slots = slots.start.min(shard.slots.start)..slots.end.max(shard.slots.end);
            }
        }
        Some(slots)
    }

    /// If a split in progress will create `group`, returns the parent shard and the details of that
    /// split.
    pub fn pending_split_into(&self, group: GroupId) -> Option<(GroupId, &Split)> {
        let pending = |(id, shard)| {
            let id: &GroupId = id;
            let shard: &Shard = shard;
            shard.splitting.as_ref().filter(|split| split.to == group).map(|split| (*id, split))
        };
        self.shards.iter().find_map(pending)
    }

    /// Returns the group that was or is being created by splitting exactly `slots` off `group`.
    pub fn split_child(&self, group: GroupId, slots: &Range<u16>) -> Option<GroupId> {
        let pending = self.shards.get(&group)?.splitting.as_ref();
        let pending = pending.filter(|split| split.slots == *slots).map(|split| split.to);
        let finished = |(id, shard): (&GroupId, &Shard)| {
            let is_match = shard.parent == Some(group) && self.initial_slots(*id)? == *slots;
            is_match.then_some(*id)
        };
        pending.or_else(|| self.shards.iter().find_map(finished))
    }

    /// Returns the id for the next group. Groups are never deleted, so it is higher than any id
    /// ever assigned.
    pub(crate) fn next_group_id(&self) -> GroupId {
        let pending = self.shards.values().filter_map(|shard| Some(shard.splitting.as_ref()?.to));
        let highest = self.shards.keys().copied().chain(pending).max().unwrap_or(GroupId::META);
        GroupId(highest.0 + 1)
    }

    /// Returns all groups: the metadata group, then the shards.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        std::iter::once(GroupId::META).chain(self.shards.keys().copied())
    }

    /// Returns the groups in which a node is a current or target voter.
    pub fn voting_groups(&self, node: NodeId) -> Vec<GroupId> {
        let is_voter = |group: &GroupId| {
            self.replicas(*group).contains(&node) || self.target_voters(*group).contains(&node)
        };
        self.groups().filter(is_voter).collect()
    }

    /// Panics if the group does not exist.
    pub(crate) fn replicas_mut(&mut self, group: GroupId) -> &mut Vec<NodeId> {
        if group.is_meta() {
            return &mut self.voters;
        }
        &mut self.shards.get_mut(&group).expect("the caller checked that the group exists").replicas
    }

    /// Panics if the group does not exist.
    pub(crate) fn move_target_mut(&mut self, group: GroupId) -> &mut Option<Vec<NodeId>> {
        if group.is_meta() {
            return &mut self.voters_moving;
        }
        &mut self.shards.get_mut(&group).expect("the caller checked that the group exists").moving
    }

    /// Returns the groups in which a node is a current voter, including the metadata group.
    pub fn groups_of(&self, node: NodeId) -> Vec<GroupId> {
        let meta = self.voters.contains(&node).then_some(GroupId::META);
        let shards = self.shards.iter().filter(|(_, shard)| shard.replicas.contains(&node));
        meta.into_iter().chain(shards.map(|(group, _)| *group)).collect()
    }

    /// Returns the key that signs new tokens.
    pub fn signing_key(&self) -> &TokenKey {
        let newest = self.keys.iter().rev().find(|key| !key.retired);
        newest.expect("the last active key cannot be retired")
    }

    /// Returns the key with this id, unless it is retired.
    pub fn verifying_key(&self, id: u64) -> Option<&TokenKey> {
        self.keys.iter().find(|key| key.id == id && !key.retired)
    }

    fn assert_shards(&self) {
        let mut next = 0;
        let mut in_order: Vec<_> = self.shards.iter().collect();
        in_order.sort_by_key(|(_, shard)| shard.slots.start);
        for (group, shard) in in_order {
            assert!(!group.is_meta(), "group 0 owns no slot");
            assert_eq!(shard.slots.start, next, "no gap and no overlap between shards");
            assert!(shard.slots.start < shard.slots.end, "a shard owns a slot");
            assert!(!shard.replicas.is_empty(), "a shard has replicas");
            assert!(
                shard.parent.is_none_or(|parent| parent < *group),
                "a shard has a higher id than its parent"
            );
            next = shard.slots.end;
            let Some(Split { to, slots }) = &shard.splitting else { continue };
            assert!(!self.shards.contains_key(to) && to > group, "a split makes a new group");
            assert!(is_prefix_or_suffix(slots, &shard.slots), "a split leaves two shards");
            assert!(shard.moving.is_none(), "a splitting shard is not moving");
        }
        assert_eq!(next, SLOTS, "shards cover all slots");
        assert!(self.planned_shard_count() <= SHARDS_MAX as usize, "shards are bounded");
    }

    /// Returns the number of shards, including those that splits in progress will create.
    pub(crate) fn planned_shard_count(&self) -> usize {
        let splitting = self.shards.values().filter(|shard| shard.splitting.is_some());
        self.shards.len() + splitting.count()
    }

    /// Panics if an invariant of the config is violated.
    pub(crate) fn assert_invariants(&self) {
        assert!(!self.nodes.is_empty() && self.nodes.len() <= NODES_MAX, "nodes are bounded");
        assert!(!self.voters.is_empty(), "group 0 has voters");
        self.assert_shards();
        for group in self.groups() {
            for voters in [self.replicas(group), self.target_voters(group)] {
                let distinct: BTreeSet<&NodeId> = voters.iter().collect();
                assert_eq!(distinct.len(), voters.len(), "voters are distinct");
                assert!(
                    voters.iter().all(|node| self.nodes.contains_key(node)),
                    "voters are nodes"
                );
            }
            let target_len = self.move_target(group).map_or(1, <[NodeId]>::len);
            assert!(target_len % 2 == 1, "a move targets an odd number of voters");
        }
        assert!(self.admission.is_within_bounds(), "the admission state is within bounds");
        assert!(self.keys.iter().any(|key| !key.retired), "at least one token key is active");
        assert!(self.keys.len() <= TOKEN_KEYS_MAX);
    }
}

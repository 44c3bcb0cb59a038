//! The state machine of the metadata group (group 0): applies commands to the cluster config.
//!
//! It is synchronous and deterministic. It reads no clock and generates no keys; timestamps and
//! secrets arrive with the command.

mod acme;
mod admission;
mod certificates;
mod membership;
mod recovery;
mod split;
mod upgrade;

use std::collections::BTreeMap;

use crate::config::{META_VOTERS_MAX, NODES_MAX, REPLICATION_MAX, SHARDS_MAX, TOKEN_KEYS_MAX};
use crate::{
    AcmeState, AuditRecord, ClusterConfig, Command, ConfigApplyResult, Event, GroupId, Node,
    NodeId, NodeState, Outcome, Refusal, Settings, TokenKey, api_key, place_shards, repair, size,
};

/// Maximum length of a `host:port` address: a DNS name of 253 bytes plus a port.
const ADDRESS_BYTES_MAX: usize = 260;
/// Maximum length of a zone or operator name. It is limited because the name of the acting operator
/// is stored in every audit record.
const NAME_BYTES_MAX: usize = 128;

/// Applies one command on behalf of `actor`. `at_ms` is the timestamp that the proposer attached to
/// the command.
///
/// `state` is `None` until the cluster is bootstrapped. An accepted command increments the config
/// epoch. It also yields an audit record, unless the command only reports shard sizes.
pub fn apply(
    state: &mut Option<ClusterConfig>,
    at_ms: u64,
    actor: &str,
    command: &Command,
) -> ConfigApplyResult {
    let epoch_before = state.as_ref().map_or(0, |config| config.epoch);
    let result = match (&mut *state, command) {
        (None, Command::Bootstrap { .. }) => bootstrap(command).map(|config| {
            *state = Some(config);
            Some(Event::Bootstrapped)
        }),
        (None, _) => Err(Refusal::NotBootstrapped),
        (Some(config), command) => apply_to_config(config, at_ms, command),
    };
    let record = |epoch, what| {
        let actor = actor.chars().take(NAME_BYTES_MAX).collect();
        AuditRecord { epoch, at_ms, actor, what }
    };
    let applied = match (result, state.as_mut()) {
        (Ok(Some(event)), Some(config)) => {
            config.epoch = epoch_before + 1;
            // Update the planned shard sizes after every accepted command, not only after a size
            // report. Splits and changes of the split threshold affect them too.
            size::update_planned_sizes(config);
            config.assert_invariants();
            ConfigApplyResult {
                outcome: Outcome::Accepted { epoch: config.epoch },
                audit: describe(&event, config).map(|what| record(config.epoch, what)),
                event: Some(event),
            }
        }
        (Ok(_), _) => {
            let audit = match command {
                Command::Audit { what } => Some(record(epoch_before, what.clone())),
                _ => None,
            };
            let outcome = Outcome::Unchanged { epoch: epoch_before };
            ConfigApplyResult { outcome, event: None, audit }
        }
        (Err(refusal), _) => {
            ConfigApplyResult { outcome: Outcome::Refused(refusal), event: None, audit: None }
        }
    };
    let epoch_after = state.as_ref().map_or(0, |config| config.epoch);
    let accepted = matches!(applied.outcome, Outcome::Accepted { .. });
    assert_eq!(
        epoch_after,
        epoch_before + u64::from(accepted),
        "exactly the accepted commands increment the epoch"
    );
    applied
}

fn bootstrap(command: &Command) -> Result<ClusterConfig, Refusal> {
    let Command::Bootstrap {
        cluster,
        nodes,
        shards,
        replication,
        token_key,
        admission,
        open_registration,
    } = command
    else {
        unreachable!("only called for Bootstrap");
    };
    check_bound((1..=NODES_MAX).contains(&nodes.len()), "nodes")?;
    check_bound((1..=SHARDS_MAX).contains(shards), "shards")?;
    check_bound((1..=REPLICATION_MAX).contains(replication), "replication")?;
    check_bound(!token_key.retired, "token_key")?;
    for spec in nodes.values() {
        check_node_spec(spec)?;
    }
    let nodes: BTreeMap<NodeId, Node> =
        nodes.iter().map(|(id, f)| (*id, bootstrap_node(f))).collect();
    let shards = place_shards(&nodes, *shards, *replication);
    let config = ClusterConfig {
        cluster: cluster.clone(),
        epoch: 0,
        history_epoch: 0,
        raised: None,
        voters: initial_meta_voters(&nodes),
        voters_moving: None,
        last_node: NodeId::default(),
        replication: *replication,
        bootstrap_nodes: nodes.len().max(3) as u32,
        nodes,
        shards,
        settings: Settings { open_registration: *open_registration, ..Settings::default() },
        keys: vec![token_key.clone()],
        push_key: None,
        before_send_hook: None,
        admission: admission.clone(),
        api_keys: Vec::new(),
        acme: AcmeState::default(),
    };
    admission::check_admission(&config)?;
    Ok(config)
}

/// Builds the record of a bootstrap node, which is ready immediately.
pub(crate) fn bootstrap_node(spec: &crate::NodeSpec) -> Node {
    Node {
        addresses: spec.addresses.clone(),
        zone: spec.zone.clone(),
        weight: spec.weight,
        state: NodeState::Ready,
        identity: None,
        capacity: crate::Capacity::Available,
        failed_move: None,
    }
}

/// Chooses the initial voters of the metadata group, in the same way as the replicas of a shard are
/// placed. Their number is odd, unless the cluster has only two nodes.
pub(crate) fn initial_meta_voters(nodes: &BTreeMap<NodeId, Node>) -> Vec<NodeId> {
    let count = u32::try_from(nodes.len()).expect("nodes are bounded").min(META_VOTERS_MAX);
    let count = if count > 2 && count.is_multiple_of(2) { count - 1 } else { count };
    place_shards(nodes, 1, count).remove(&GroupId(1)).expect("one shard was requested").replicas
}

/// Applies a command to a bootstrapped cluster. Returns `None` if it changes nothing.
fn apply_to_config(
    config: &mut ClusterConfig,
    at_ms: u64,
    command: &Command,
) -> Result<Option<Event>, Refusal> {
    match command {
        Command::Bootstrap { .. } => Err(Refusal::AlreadyBootstrapped),
        Command::SetNodeState { node, state } => set_node_state(config, *node, *state),
        Command::SetAddresses { node, addresses } => {
            check_addresses(addresses)?;
            let existing = config.nodes.get_mut(node).ok_or(Refusal::NoSuchNode(*node))?;
            if existing.addresses == *addresses {
                return Ok(None);
            }
            existing.addresses = addresses.clone();
            Ok(Some(Event::AddressesChanged { node: *node }))
        }
        Command::SetZone { node, zone } => {
            check_bound(is_valid_name(zone), "zone")?;
            let existing = config.nodes.get_mut(node).ok_or(Refusal::NoSuchNode(*node))?;
            let has_changed = existing.zone.replace(zone.clone()).as_ref() != Some(zone);
            Ok(has_changed.then(|| Event::ZoneChanged { node: *node, zone: zone.clone() }))
        }
        Command::ReportCapacity { node, capacity } => {
            membership::set_capacity(config, *node, *capacity)
        }
        Command::SetFailedMove { node, group } => {
            membership::set_failed_move(config, *node, *group)
        }
        Command::ChangeSetting(setting) => {
            check_bound(setting.is_within_bounds(), setting.name())?;
            let before = config.settings.clone();
            config.settings.change(setting.clone());
            Ok((before != config.settings).then_some(Event::SettingChanged(setting.clone())))
        }
        Command::AddTokenKey(key) => add_token_key(config, key),
        Command::RetireTokenKey { id } => retire_token_key(config, *id),
        // The first push key that is committed stays. A later proposal changes nothing, and its
        // proposer uses the existing key.
        Command::SetPushKey(_) if config.push_key.is_some() => Ok(None),
        Command::SetPushKey(key) => {
            check_bound(key.is_within_bounds(), "push_key")?;
            config.push_key = Some(key.clone());
            Ok(Some(Event::PushKeySet))
        }
        Command::SetBeforeSendHook(hook) => crate::hook::set(config, hook.as_ref()),
        Command::AddJoinToken(token) => admission::add_join_token(config, at_ms, token),
        Command::Admit { secret, identity, node, max_level } => {
            admission::admit(config, at_ms, *secret, *identity, node, *max_level)
        }
        Command::RegisterIdentity { node, identity } => {
            admission::register_identity(config, *node, *identity)
        }
        Command::AddClaim(claim) => admission::add_claim(config, at_ms, claim),
        Command::RedeemClaim { secret, name, token } => {
            admission::redeem_claim(config, at_ms, *secret, name, *token)
        }
        Command::RevokeSecret { id } => admission::revoke_secret(config, id),
        Command::RemoveOperator { name } => admission::remove_operator(config, name),
        Command::AddApiKey(key) => api_key::add(config, key),
        Command::RevokeApiKey { name } => api_key::revoke(config, name),
        Command::Audit { .. } => Ok(None),
        Command::MoveShard { group, to, if_epoch } => {
            membership::move_shard(config, *group, to, *if_epoch)
        }
        Command::FinishMove { group, replicas } => {
            membership::finish_move(config, *group, replicas)
        }
        Command::CancelMove { group } => membership::cancel_move(config, *group),
        Command::FreezeShard { group, frozen } => membership::freeze(config, *group, *frozen),
        Command::SplitShard { group, slots, if_epoch } => {
            split::start_split(config, *group, slots, *if_epoch)
        }
        Command::FinishSplit { group, to } => split::finish_split(config, *group, *to),
        Command::ReportSizes(reports) => Ok(size::record_reports(config, reports)),
        Command::RemoveNode { node } => membership::remove_node(config, *node),
        Command::Recover { survivor } => recovery::recover(config, *survivor),
        Command::StartRepair { lost, shards, if_epoch } => {
            repair::start(config, lost, shards, *if_epoch, at_ms)
        }
        Command::FinishRepair { history_epoch } => Ok(repair::finish(config, *history_epoch)),
        Command::ReportCertificate { node, status } => {
            certificates::record_status(config, *node, status)
        }
        Command::RenewCertificate { node } => certificates::request_renewal(config, at_ms, *node),
        Command::RotateCa { next } => certificates::start_rotation(config, next),
        Command::SetAcmeAccount(account) => acme::set_account(config, account),
        Command::SetAcmeChallenges { challenges } => acme::set_challenges(config, challenges),
        Command::SetPublicCertificate(certificate) => acme::set_certificate(config, certificate),
        Command::RaiseLevel { from, to, release, max_levels } => {
            upgrade::raise_level(config, *from, *to, release, max_levels)
        }
    }
}

/// Deletes a node from the config. Its id is never reused.
pub(crate) fn forget_node(config: &mut ClusterConfig, id: NodeId) {
    config.last_node = config.last_node.max(id);
    config.nodes.remove(&id);
    certificates::remove_node(config, id);
}

fn set_node_state(
    config: &mut ClusterConfig,
    node: NodeId,
    to: NodeState,
) -> Result<Option<Event>, Refusal> {
    let existing = config.nodes.get_mut(&node).ok_or(Refusal::NoSuchNode(node))?;
    let from = existing.state;
    if from == to {
        return Ok(None);
    }
    use NodeState::{Draining, Joining, Leaving, Lost, Ready};
    let allowed = match (from, to) {
        (Joining, Ready | Leaving | Lost) => true,
        (Ready, Draining | Leaving | Lost) => true,
        (Draining, Ready | Leaving | Lost) => true,
        // A lost node may return to service or be decommissioned.
        (Lost, Ready | Leaving) => true,
        // A decommission can be cancelled until the node is removed.
        (Leaving, Ready | Lost) => true,
        _ => false,
    };
    if !allowed {
        return Err(Refusal::InvalidTransition { node, from, to });
    }
    existing.state = to;
    Ok(Some(Event::NodeStateChanged { node, before: from, after: to }))
}

fn add_token_key(config: &mut ClusterConfig, key: &TokenKey) -> Result<Option<Event>, Refusal> {
    check_bound(!key.retired, "token_key")?;
    if let Some(existing) = config.keys.iter().find(|existing| existing.id == key.id) {
        return if existing == key { Ok(None) } else { Err(Refusal::KeyExists(key.id)) };
    }
    // Require key ids to increase, so that no id is ever reused, not even the id of an old key that
    // the code below has evicted.
    check_bound(config.keys.last().is_none_or(|newest| key.id > newest.id), "token_key id")?;
    if config.keys.len() == TOKEN_KEYS_MAX {
        let oldest_retired = config.keys.iter().position(|existing| existing.retired);
        config.keys.remove(oldest_retired.ok_or_else(|| out_of_bounds("token keys"))?);
    }
    config.keys.push(key.clone());
    Ok(Some(Event::TokenKeyAdded(key.id)))
}

fn retire_token_key(config: &mut ClusterConfig, id: u64) -> Result<Option<Event>, Refusal> {
    let live = config.keys.iter().filter(|key| !key.retired).count();
    let key = config.keys.iter_mut().find(|key| key.id == id).ok_or(Refusal::NoSuchKey(id))?;
    if key.retired {
        return Ok(None);
    }
    if live == 1 {
        return Err(Refusal::LastKey);
    }
    key.retired = true;
    Ok(Some(Event::TokenKeyRetired(id)))
}

/// Formats an event as one line for the audit log, without secrets. Returns `None` if the event is
/// not audited.
#[allow(clippy::too_many_lines, reason = "one match arm per variant")]
fn describe(event: &Event, config: &ClusterConfig) -> Option<String> {
    Some(match event {
        Event::Bootstrapped => format!(
            "cluster {} bootstrapped: {} nodes, {} shards",
            config.cluster,
            config.nodes.len(),
            config.shards.len()
        ),
        Event::NodeStateChanged { node, before, after } => {
            format!("node {node}: {} -> {}", before.as_str(), after.as_str())
        }
        Event::ZoneChanged { node, zone } => format!("node {node}: zone {zone}"),
        Event::AddressesChanged { node } => format!("node {node}: new addresses"),
        Event::CapacityChanged { node, capacity } => {
            format!("node {node}: disk capacity is {}", capacity.as_str())
        }
        Event::FailedMoveChanged { node, group: Some(group) } => {
            format!("{}: gave up the move to node {node}", group_label(*group))
        }
        Event::FailedMoveChanged { node, group: None } => {
            format!("node {node}: may receive replicas again")
        }
        Event::SettingChanged(setting) => format!("setting {setting}"),
        Event::TokenKeyAdded(id) => format!("token key {id} added"),
        Event::TokenKeyRetired(id) => format!("token key {id} retired"),
        Event::PushKeySet => "push key set".to_owned(),
        Event::BeforeSendHookChanged { is_set: true } => "before-send hook set".to_owned(),
        Event::BeforeSendHookChanged { is_set: false } => "before-send hook removed".to_owned(),
        Event::JoinTokenAdded { uses, replaces: None } => {
            format!("join token created for {uses} nodes")
        }
        Event::JoinTokenAdded { replaces: Some(old), .. } => {
            format!("join token created to replace node {old}")
        }
        Event::NodeAdmitted { node, replaces: None } => format!("node {node} admitted"),
        Event::NodeAdmitted { node, replaces: Some(old) } => {
            format!("node {node} admitted to replace node {old}")
        }
        Event::IdentityRegistered { node } => format!("node {node} registered its identity key"),
        Event::ClaimAdded => "operator claim created".to_owned(),
        Event::ClaimRevoked(id) => format!("operator claim {id} revoked"),
        Event::JoinTokenRevoked(id) => format!("join token {id} revoked"),
        Event::OperatorAdded(name) => format!("operator {name} added"),
        Event::OperatorRemoved(name) => format!("operator {name} removed"),
        Event::ApiKeyAdded { name, scopes } => {
            let scopes: Vec<_> = scopes.iter().map(|scope| scope.as_str()).collect();
            format!("API key {name} created with scopes {}", scopes.join(", "))
        }
        Event::ApiKeyRevoked(name) => format!("API key {name} revoked"),
        Event::LeaderPreferred { group, node } => {
            format!("{}: preferred leader is node {node}", group_label(*group))
        }
        Event::MoveStarted { group, to } => {
            let from = id_list(config.replicas(*group));
            let to = id_list(to);
            format!("{}: moving from nodes {from} to {to}", group_label(*group))
        }
        Event::MoveFinished { group } => {
            format!(
                "{}: move finished, voters are nodes {}",
                group_label(*group),
                id_list(config.replicas(*group))
            )
        }
        Event::MoveCancelled { group } => {
            format!(
                "{}: move cancelled, voters are nodes {}",
                group_label(*group),
                id_list(config.replicas(*group))
            )
        }
        Event::ShardFrozen { group, frozen: true } => format!("{}: frozen", group_label(*group)),
        Event::ShardFrozen { group, frozen: false } => {
            format!("{}: unfrozen", group_label(*group))
        }
        Event::SplitStarted { group, to, slots } => {
            let first = slots.start;
            let last = slots.end - 1;
            format!(
                "{}: splitting slots {first} to {last} into {}",
                group_label(*group),
                group_label(*to)
            )
        }
        Event::SplitFinished { group, to } => {
            format!("{}: split from {} finished", group_label(*to), group_label(*group))
        }
        Event::PlannedSizesChanged => return None,
        Event::NodeRemoved { node } => format!("node {node} removed"),
        Event::Recovered { survivor, lost } => format!(
            "recovered from node {survivor} alone; removed nodes {}; history epoch {}",
            id_list(lost),
            config.history_epoch
        ),
        Event::RepairStarted { lost, shards } => format!(
            "repairing shards {}; removed nodes {}; history epoch {}",
            id_list(shards),
            id_list(lost),
            config.history_epoch
        ),
        Event::RepairFinished => "repair finished".to_owned(),
        Event::CertificateReported { node, .. } => format!("node {node} has a new certificate"),
        Event::RenewalRequested { node } => format!("node {node}: certificate renewal requested"),
        Event::RotationStarted => "CA rotation started: distributing the new CA".to_owned(),
        Event::CaChanged { generation } => {
            format!("CA generation {generation} is now the issuer: reissuing node certificates")
        }
        Event::RotationFinished { generation } => {
            format!("CA rotation finished: only generation {generation} is trusted")
        }
        Event::Acme(acme_event) => acme_event.to_string(),
        Event::LevelRaised { level } => format!("feature level raised to {level}"),
    })
}

fn group_label(group: GroupId) -> String {
    if group.is_meta() { "group 0".to_owned() } else { format!("shard {group}") }
}

fn id_list(ids: &[impl ToString]) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

pub(crate) fn check_node_spec(spec: &crate::NodeSpec) -> Result<(), Refusal> {
    check_bound(spec.weight >= 1, "weight")?;
    check_bound(spec.zone.as_ref().is_none_or(|zone| is_valid_name(zone)), "zone")?;
    check_addresses(&spec.addresses)
}

fn check_addresses(addresses: &crate::Addresses) -> Result<(), Refusal> {
    check_bound(is_valid_address(&addresses.client), "addresses.client")?;
    check_bound(is_valid_address(&addresses.peer), "addresses.peer")?;
    check_bound(is_valid_address(&addresses.operations), "addresses.operations")
}

/// Returns whether a node may advertise `address`, which must be `host:port`.
pub fn is_valid_address(address: &str) -> bool {
    address.len() <= ADDRESS_BYTES_MAX
        && address.rsplit_once(':').is_some_and(|(host, port)| {
            !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0)
        })
}

/// Returns whether `text` may name a zone or an operator.
pub fn is_valid_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control)
}

/// Refuses with `OutOfBounds` for `what` unless `in_bounds` is true.
pub(crate) fn check_bound(in_bounds: bool, what: &str) -> Result<(), Refusal> {
    if in_bounds { Ok(()) } else { Err(out_of_bounds(what)) }
}

fn out_of_bounds(what: &str) -> Refusal {
    Refusal::OutOfBounds { what: what.to_owned() }
}

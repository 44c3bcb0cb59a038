//! Applies the commands that admit nodes and operators. Join tokens and claims that have expired at
//! the command's timestamp are treated as absent.

use super::{check_bound, is_valid_name, out_of_bounds};
use crate::admission::{CLAIMS_MAX, JOIN_TOKEN_USES_MAX, JOIN_TOKENS_MAX, OPERATORS_MAX};
use crate::{
    AdmissionState, ClusterConfig, Event, FeatureLevel, Fingerprint, JoinToken, Node, NodeId,
    NodeSpec, NodeState, Operator, OperatorClaim, Refusal, config::NODES_MAX,
};

type CommandResult = Result<Option<Event>, Refusal>;

/// Drops expired join tokens and claims. Call it only once the command is accepted, because a
/// refusal must not change state.
fn remove_expired(config: &mut ClusterConfig, at_ms: u64) {
    config.admission.join_tokens.retain(|token| token.expires_at_ms > at_ms);
    config.admission.claims.retain(|claim| claim.expires_at_ms > at_ms);
}

/// Adds a join token. Returns `None` if the same token already exists.
pub(super) fn add_join_token(
    config: &mut ClusterConfig,
    at_ms: u64,
    token: &JoinToken,
) -> CommandResult {
    check_bound((1..=JOIN_TOKEN_USES_MAX).contains(&token.uses), "uses")?;
    check_bound(token.expires_at_ms > at_ms, "expires_at_ms")?;
    config.admission.check_creator(token.created_by.as_deref())?;
    super::certificates::check_no_rotation(config)?;
    if config.admission.ca.is_none() {
        return Err(Refusal::NoCaKey);
    }
    if let Some(replaced) = token.replaces {
        check_bound(token.uses == 1, "uses")?;
        config.nodes.get(&replaced).ok_or(Refusal::NoSuchNode(replaced))?;
    }
    let unexpired =
        || config.admission.join_tokens.iter().filter(|existing| existing.expires_at_ms > at_ms);
    if unexpired().any(|existing| existing == token) {
        return Ok(None);
    }
    check_bound(unexpired().count() < JOIN_TOKENS_MAX, "join tokens")?;
    check_bound(unexpired().all(|existing| existing.secret != token.secret), "secret")?;
    remove_expired(config, at_ms);
    config.admission.join_tokens.push(token.clone());
    Ok(Some(Event::JoinTokenAdded { uses: token.uses, replaces: token.replaces }))
}

/// Admits a node. A retry with the same identity, after a lost response, changes nothing.
pub(super) fn admit(
    config: &mut ClusterConfig,
    at_ms: u64,
    secret: Fingerprint,
    identity: Fingerprint,
    spec: &NodeSpec,
    max_level: FeatureLevel,
) -> CommandResult {
    super::check_node_spec(spec)?;
    if config.node_by_identity(identity).is_some() {
        return Ok(None);
    }
    if let Some(raised) = config.raised.as_ref().filter(|raised| raised.level > max_level) {
        let level = raised.level;
        let release = raised.release.clone();
        return Err(Refusal::JoiningNodeTooOld { level, max_level, release });
    }
    super::certificates::check_no_rotation(config)?;
    let is_match = |token: &JoinToken| token.secret == secret && token.expires_at_ms > at_ms;
    let index = config.admission.join_tokens.iter().position(is_match);
    let index = index.ok_or(Refusal::NoSuchJoinToken)?;
    check_bound(config.nodes.len() < NODES_MAX, "nodes")?;
    let replaces = config.admission.join_tokens[index].replaces;
    let mut node = Node {
        addresses: spec.addresses.clone(),
        zone: spec.zone.clone(),
        weight: spec.weight,
        state: NodeState::Joining,
        identity: Some(identity),
        capacity: crate::Capacity::Available,
        failed_move: None,
    };
    if let Some(old) = replaces {
        let existing = config.nodes.get_mut(&old).ok_or(Refusal::NoSuchNode(old))?;
        node.zone = existing.zone.clone();
        node.weight = existing.weight;
        existing.state = NodeState::Leaving;
    }
    let token = &mut config.admission.join_tokens[index];
    token.uses -= 1;
    if token.uses == 0 {
        config.admission.join_tokens.remove(index);
    }
    let id = config.next_node_id();
    config.last_node = id;
    assert!(config.nodes.insert(id, node).is_none(), "node ids are never reused");
    Ok(Some(Event::NodeAdmitted { node: id, replaces }))
}

/// Records the key fingerprint of a bootstrap node. From then on, a different key is refused for
/// the same node id.
pub(super) fn register_identity(
    config: &mut ClusterConfig,
    node: NodeId,
    identity: Fingerprint,
) -> CommandResult {
    let owner = config.node_by_identity(identity);
    let existing = config.nodes.get_mut(&node).ok_or(Refusal::NoSuchNode(node))?;
    match existing.identity {
        Some(before) if before == identity => Ok(None),
        Some(_) => Err(Refusal::IdentityMismatch(node)),
        None if owner.is_some() => Err(Refusal::IdentityMismatch(node)),
        None => {
            existing.identity = Some(identity);
            Ok(Some(Event::IdentityRegistered { node }))
        }
    }
}

/// Adds an operator claim. Returns `None` if the same claim already exists.
pub(super) fn add_claim(
    config: &mut ClusterConfig,
    at_ms: u64,
    claim: &OperatorClaim,
) -> CommandResult {
    check_bound(claim.expires_at_ms > at_ms, "expires_at_ms")?;
    config.admission.check_creator(claim.created_by.as_deref())?;
    let unexpired =
        || config.admission.claims.iter().filter(|existing| existing.expires_at_ms > at_ms);
    if unexpired().any(|existing| existing == claim) {
        return Ok(None);
    }
    check_bound(unexpired().count() < CLAIMS_MAX, "claims")?;
    check_bound(unexpired().all(|existing| existing.secret != claim.secret), "secret")?;
    remove_expired(config, at_ms);
    config.admission.claims.push(claim.clone());
    Ok(Some(Event::ClaimAdded))
}

/// Redeems a claim to create an operator. A retry with the same name and token changes nothing.
pub(super) fn redeem_claim(
    config: &mut ClusterConfig,
    at_ms: u64,
    secret: Fingerprint,
    name: &str,
    token: Fingerprint,
) -> CommandResult {
    check_bound(is_valid_name(name), "name")?;
    if config.admission.operator(token).is_some_and(|existing| existing.name == name) {
        return Ok(None);
    }
    let is_match = |claim: &OperatorClaim| claim.secret == secret && claim.expires_at_ms > at_ms;
    let index = config.admission.claims.iter().position(is_match);
    let index = index.ok_or(Refusal::NoSuchClaim)?;
    let taken = |operator: &Operator| operator.name == name || operator.token == token;
    if config.admission.operators.iter().any(taken) {
        return Err(Refusal::NameTaken(name.to_owned()));
    }
    check_bound(config.admission.operators.len() < OPERATORS_MAX, "operators")?;
    let invited_by = config.admission.claims.remove(index).created_by;
    let name = name.to_owned();
    let operator = Operator { name: name.clone(), token, created_at_ms: at_ms, invited_by };
    config.admission.operators.push(operator);
    Ok(Some(Event::OperatorAdded(name)))
}

/// Removes the claim or join token with this [`Fingerprint::short_id`].
pub(super) fn revoke_secret(config: &mut ClusterConfig, id: &str) -> CommandResult {
    let AdmissionState { claims, join_tokens, .. } = &mut config.admission;
    if let Some(index) = claims.iter().position(|claim| claim.secret.short_id() == id) {
        claims.remove(index);
        return Ok(Some(Event::ClaimRevoked(id.to_owned())));
    }
    let index = join_tokens.iter().position(|token| token.secret.short_id() == id);
    join_tokens.remove(index.ok_or(Refusal::NoSuchSecret)?);
    Ok(Some(Event::JoinTokenRevoked(id.to_owned())))
}

/// Removes an operator, together with their claims and join tokens. The last operator cannot be
/// removed, because nobody would be left to invite another.
pub(super) fn remove_operator(config: &mut ClusterConfig, name: &str) -> CommandResult {
    let operators = &mut config.admission.operators;
    let index = operators.iter().position(|operator| operator.name == name);
    let index = index.ok_or_else(|| Refusal::NoSuchOperator(name.to_owned()))?;
    if operators.len() == 1 {
        return Err(Refusal::LastOperator);
    }
    operators.remove(index);
    config.admission.claims.retain(|claim| claim.created_by.as_deref() != Some(name));
    config.admission.join_tokens.retain(|token| token.created_by.as_deref() != Some(name));
    Ok(Some(Event::OperatorRemoved(name.to_owned())))
}

/// Checks the bounds of the admission state given at bootstrap.
pub(super) fn check_admission(config: &ClusterConfig) -> Result<(), Refusal> {
    if config.admission.is_within_bounds() { Ok(()) } else { Err(out_of_bounds("admission")) }
}

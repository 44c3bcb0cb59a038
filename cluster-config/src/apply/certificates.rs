//! Applies the commands for node certificate renewal and CA rotation. A rotation advances only when
//! every node is ready for the next step.

use super::check_bound;
use crate::{
    CaKeyPair, CaRotation, CertificateStatus, ClusterConfig, Event, NodeId, NodeState, Refusal,
};

type CommandResult = Result<Option<Event>, Refusal>;

/// Maximum number of CAs that a node trusts at once: the CA that issues certificates and, during a
/// rotation, its predecessor or successor.
const TRUSTED_MAX: usize = 2;

/// Records a node's certificate status. If a CA rotation is in progress and no other node is
/// holding it up, also advances the rotation.
pub(super) fn record_status(
    config: &mut ClusterConfig,
    node: NodeId,
    status: &CertificateStatus,
) -> CommandResult {
    config.nodes.get(&node).ok_or(Refusal::NoSuchNode(node))?;
    check_bound((1..=TRUSTED_MAX).contains(&status.trusts.len()), "trusts")?;
    check_bound(status.trusts.is_sorted_by(|a, b| a < b), "trusts")?;
    let trust = &mut config.admission.trust;
    if trust.certificates.get(&node) == Some(status) {
        // The status is unchanged, but the rotation may still be able to advance: the node that it
        // was waiting for may have been removed in the meantime.
        return Ok(advance_rotation(config));
    }
    trust.certificates.insert(node, status.clone());
    trust
        .renewal_requests
        .retain(|id, requested_at| *id != node || *requested_at > status.issued_at_ms);
    let expires_at_ms = status.expires_at_ms;
    Ok(advance_rotation(config).or(Some(Event::CertificateReported { node, expires_at_ms })))
}

/// Asks a node to renew its certificate.
pub(super) fn request_renewal(
    config: &mut ClusterConfig,
    at_ms: u64,
    node: NodeId,
) -> CommandResult {
    config.nodes.get(&node).ok_or(Refusal::NoSuchNode(node))?;
    check_status_reported(config, node)?;
    config.admission.trust.renewal_requests.insert(node, at_ms);
    Ok(Some(Event::RenewalRequested { node }))
}

/// Starts a CA rotation. The command is refused if any node could miss the rotation, for example
/// one that is joining or lost. Such a node would trust none of its peers afterwards.
pub(super) fn start_rotation(config: &mut ClusterConfig, next: &CaKeyPair) -> CommandResult {
    check_bound(next.is_within_bounds(), "CA")?;
    let ca = config.admission.ca.as_ref().ok_or(Refusal::NoCaKey)?;
    check_bound(next.certificate != ca.certificate, "CA")?;
    check_no_rotation(config)?;
    for (id, node) in &config.nodes {
        if matches!(node.state, NodeState::Joining | NodeState::Lost) {
            let reason = format!("it is {}", node.state.as_str());
            return Err(Refusal::CannotRenew { node: *id, reason });
        }
        check_status_reported(config, *id)?;
    }
    // Revoke all join tokens. They pin the old CA, so a node that joined with one after the
    // rotation would trust none of its peers.
    config.admission.join_tokens.clear();
    config.admission.trust.rotation = Some(CaRotation::Distributing { next: next.clone() });
    Ok(Some(Event::RotationStarted))
}

/// Returns a refusal if a CA rotation is in progress. A node must not join during a rotation,
/// because its join token and its certificate could refer to different CAs.
pub(super) fn check_no_rotation(config: &ClusterConfig) -> Result<(), Refusal> {
    match config.admission.trust.rotation {
        None => Ok(()),
        Some(_) => Err(Refusal::RotationInProgress),
    }
}

fn check_status_reported(config: &ClusterConfig, node: NodeId) -> Result<(), Refusal> {
    if config.admission.trust.certificates.contains_key(&node) {
        return Ok(());
    }
    let reason =
        "it uses externally managed certificate files, or has not reported its certificate yet";
    Err(Refusal::CannotRenew { node, reason: reason.to_owned() })
}

/// Drops a removed node's certificate state. If a rotation was waiting for that node, it advances
/// when the next node reports its status.
pub(super) fn remove_node(config: &mut ClusterConfig, node: NodeId) {
    config.admission.trust.certificates.remove(&node);
    config.admission.trust.renewal_requests.remove(&node);
}

/// Advances the rotation by one step if all nodes are ready.
fn advance_rotation(config: &mut ClusterConfig) -> Option<Event> {
    if !config.rotation_waits_for().is_empty() {
        return None;
    }
    let trust = &mut config.admission.trust;
    match trust.rotation.take()? {
        CaRotation::Distributing { next } => {
            let before = config.admission.ca.replace(next);
            let old = before.expect("a rotation starts only with a CA").certificate;
            trust.generation += 1;
            trust.rotation = Some(CaRotation::Issuing { old });
            Some(Event::CaChanged { generation: trust.generation })
        }
        CaRotation::Issuing { .. } => {
            Some(Event::RotationFinished { generation: trust.generation })
        }
    }
}

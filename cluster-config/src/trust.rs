//! The state of the cluster's internal PKI: each node's certificate status, and CA rotation.
//!
//! A rotation has two phases, and each ends when every node has reported that it is ready. In the
//! first phase, all nodes start to trust the new CA as well as the old one. In the second, the new
//! CA issues a certificate to every node, after which the old CA is dropped. This order ensures
//! that no node ever presents a certificate that another does not trust. CAs are numbered by
//! generation, starting at 0.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::admission::PEM_BYTES_MAX;
use crate::{AdmissionState, CaKeyPair, ClusterConfig, NodeId};

/// A node's report of the certificate it presents and the CAs it trusts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateStatus {
    /// The generation of the CA that issued the node's certificate.
    pub issuer: u32,
    /// The generations of the CAs that the node trusts, ascending.
    pub trusts: Vec<u32>,
    /// When the certificate was issued, in Unix milliseconds.
    pub issued_at_ms: u64,
    /// When the certificate expires, in Unix milliseconds.
    pub expires_at_ms: u64,
}

/// The phase of a CA rotation in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CaRotation {
    /// Nodes are adding the new CA to their trust stores. It issues nothing yet.
    Distributing {
        /// The new CA.
        next: CaKeyPair,
    },
    /// The new CA is active and is issuing a certificate to every node.
    Issuing {
        /// The old CA's certificate, PEM-encoded. It is trusted until the rotation finishes.
        old: String,
    },
}

/// The PKI state, apart from the active CA itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrustState {
    /// The generation of the active CA, which is the number of its predecessors.
    #[serde(skip_serializing_if = "is_first")]
    pub generation: u32,
    /// The certificate status of each node. Nodes with externally managed certificate files are
    /// absent.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub certificates: BTreeMap<NodeId, CertificateStatus>,
    /// The nodes that were asked to renew their certificate, with the time of the request in Unix
    /// milliseconds.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub renewal_requests: BTreeMap<NodeId, u64>,
    /// The CA rotation in progress, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotation: Option<CaRotation>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_first(generation: &u32) -> bool {
    *generation == 0
}

impl TrustState {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn is_within_bounds(&self) -> bool {
        match &self.rotation {
            Some(CaRotation::Distributing { next }) => next.is_within_bounds(),
            Some(CaRotation::Issuing { old }) => old.len() <= PEM_BYTES_MAX,
            None => true,
        }
    }
}

impl AdmissionState {
    /// Returns the generation and certificate of each currently trusted CA, ascending.
    pub fn trusted_cas(&self) -> Vec<(u32, &str)> {
        let Some(ca) = &self.ca else { return Vec::new() };
        let generation = self.trust.generation;
        let active = ca.certificate.as_str();
        match &self.trust.rotation {
            None => vec![(generation, active)],
            Some(CaRotation::Distributing { next }) => {
                vec![(generation, active), (generation + 1, next.certificate.as_str())]
            }
            Some(CaRotation::Issuing { old }) => {
                vec![(generation - 1, old.as_str()), (generation, active)]
            }
        }
    }
}

impl ClusterConfig {
    /// Returns the nodes that the current rotation phase is waiting for; empty if no rotation is in
    /// progress.
    pub fn rotation_waits_for(&self) -> Vec<NodeId> {
        let trust = &self.admission.trust;
        let is_ready = |status: &CertificateStatus| match &trust.rotation {
            None => true,
            Some(CaRotation::Distributing { .. }) => {
                status.trusts.contains(&(trust.generation + 1))
            }
            Some(CaRotation::Issuing { .. }) => status.issuer == trust.generation,
        };
        if trust.rotation.is_none() {
            return Vec::new();
        }
        let is_pending = |id: &NodeId| !trust.certificates.get(id).is_some_and(is_ready);
        self.nodes.keys().copied().filter(is_pending).collect()
    }
}

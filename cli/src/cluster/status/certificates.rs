//! Finds the certificates that have expired or soon will.

use std::collections::{BTreeMap, BTreeSet};

use api_types::cluster::CertificateKind;

use super::problems::name_all;
use super::{ClusterStatus, Health, HealthProblem};
use crate::certificate_expiry::{ExpiryCheck, Urgency};

/// The nodes whose certificates of one kind have the same urgency and need the same remedy.
struct AffectedNodes {
    nodes: BTreeSet<u64>,
    /// The certificate that expires first.
    earliest: ExpiryCheck,
}

impl ClusterStatus {
    /// Returns the certificates that need attention. If a renewal should be planned but is not
    /// urgent yet, the problem has the severity `Healthy`, so it does not lower the cluster's
    /// health.
    pub(super) fn expiring_certificates(&self) -> Vec<HealthProblem> {
        let mut groups = BTreeMap::new();
        for node in self.responding() {
            for &certificate in &node.certificates {
                // Check the expiry against the node's own clock, because that is the clock that its
                // TLS code uses.
                let check = ExpiryCheck { certificate, now_ms: node.now_ms };
                let group = groups
                    .entry((certificate.kind, certificate.managed, check.urgency()))
                    .or_insert(AffectedNodes { nodes: BTreeSet::new(), earliest: check });
                group.nodes.insert(node.node);
                if certificate.expires_at_ms < group.earliest.certificate.expires_at_ms {
                    group.earliest = check;
                }
            }
        }
        let node_count = self.responding().map(|node| node.nodes.len()).max().unwrap_or(0);
        groups.into_values().filter_map(|group| group.problem(node_count)).collect()
    }
}

impl AffectedNodes {
    fn problem(&self, node_count: usize) -> Option<HealthProblem> {
        let certificate = self.earliest.certificate;
        let nodes = name_all("node", &self.nodes);
        let is_everywhere = self.nodes.len() >= node_count;
        let (subject, stops_clients) = match (certificate.kind, certificate.managed) {
            (CertificateKind::Ca, true) => ("the cluster's CA certificate".to_owned(), true),
            // The operator's CA file may still contain an old CA that no longer signs anything. An
            // expired CA in that file therefore does not necessarily lock clients out.
            (CertificateKind::Ca, false) => (format!("a CA certificate of {nodes}"), false),
            (CertificateKind::Public, _) => ("the public certificate".to_owned(), true),
            (kind @ (CertificateKind::Client | CertificateKind::Peer), _) => {
                (format!("the {} certificate of {nodes}", kind.as_str()), is_everywhere)
            }
        };
        let health = match self.earliest.urgency() {
            Urgency::Distant => return None,
            Urgency::Approaching => Health::Healthy,
            Urgency::Expired if stops_clients => Health::Unhealthy,
            Urgency::Imminent | Urgency::Expired => Health::Degraded,
        };
        let only_node = self.nodes.first().copied().filter(|_| self.nodes.len() == 1);
        Some(HealthProblem {
            health,
            description: format!("{subject} {}", self.earliest.describe()),
            next_step: self.earliest.next_step(only_node),
        })
    }
}

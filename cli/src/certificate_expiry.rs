//! Decides when a certificate needs the operator's attention, and what the operator should do.
//! `synod health` and `synod doctor` share these rules, so that they give the same advice.

use api_types::cluster::{CertificateExpiry, CertificateKind};
use common::output::counted;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// How long before a CA expires the operator is warned. The period is long because the new CA has
/// to be distributed to every application that pins the old one.
const CA_NOTICE_MS: u64 = 180 * DAY_MS;
/// For a certificate other than the CA's, the operator is warned this long before it expires.
const NOTICE_MS: u64 = 30 * DAY_MS;
/// An expiry within this period is imminent. The alert `SynodCertificateExpiring` uses the same
/// period.
const IMMINENT_MS: u64 = 14 * DAY_MS;
/// Warnings are given only in the last sixth of a certificate's lifetime.
///
/// Without this limit, a certificate that is valid for only a week would cause a warning on its
/// first day. Tools, and the nodes themselves, renew a certificate when a third of its lifetime
/// remains, so a timely renewal comes before any warning.
const LIFETIME_DIVISOR: u64 = 6;

/// How near a certificate is to its expiry, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// There is nothing to do.
    Distant,
    /// The operator should plan the renewal.
    Approaching,
    /// The operator must act now.
    Imminent,
    Expired,
}

/// A certificate, and the time `now_ms` (in Unix milliseconds) at which its expiry is checked.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExpiryCheck {
    pub(crate) certificate: CertificateExpiry,
    pub(crate) now_ms: u64,
}

impl ExpiryCheck {
    pub(crate) fn urgency(self) -> Urgency {
        let CertificateExpiry { kind, valid_from_ms, expires_at_ms, .. } = self.certificate;
        let remaining_ms = expires_at_ms.saturating_sub(self.now_ms);
        let last_part_ms = expires_at_ms.saturating_sub(valid_from_ms) / LIFETIME_DIVISOR;
        let notice_ms = if kind == CertificateKind::Ca { CA_NOTICE_MS } else { NOTICE_MS };
        if !self.is_issued() {
            // A certificate that has not been issued yet is less severe than an expired one.
            // Ordering the first public certificate takes a while, and no client has lost access.
            Urgency::Imminent
        } else if remaining_ms == 0 {
            Urgency::Expired
        } else if remaining_ms < IMMINENT_MS.min(last_part_ms) {
            Urgency::Imminent
        } else if remaining_ms < notice_ms.min(last_part_ms) {
            Urgency::Approaching
        } else {
            Urgency::Distant
        }
    }

    fn is_issued(self) -> bool {
        self.certificate.expires_at_ms > 0
    }

    /// Describes the expiry with a phrase such as `expires in 3 days`. The caller puts the
    /// certificate's name in front of it.
    pub(crate) fn describe(self) -> String {
        let expires_at_ms = self.certificate.expires_at_ms;
        let distance = match expires_at_ms.abs_diff(self.now_ms) / DAY_MS {
            0 => "less than a day".to_owned(),
            days => counted(days, "day"),
        };
        if !self.is_issued() {
            "has not been issued yet".to_owned()
        } else if expires_at_ms <= self.now_ms {
            format!("expired {distance} ago")
        } else {
            format!("expires in {distance}")
        }
    }

    /// Returns advice on how to renew the certificate. If only one node is known to need the
    /// renewal, `node` is its id.
    pub(crate) fn next_step(self, node: Option<u64>) -> String {
        let replace = |file: &str| {
            format!("replace {file}; a node loads it within an hour, or when it starts")
        };
        match (self.certificate.kind, self.certificate.managed) {
            // Rotating the CA locks out any client that pins only the previous CA and has not
            // received the current one. Clients must therefore get the current CA before the
            // rotation, and the new one after it.
            (CertificateKind::Ca, true) => {
                "run `synod cert rotate-ca`; give clients the output of `synod cert ca` both before \
                 and after"
                    .to_owned()
            }
            (CertificateKind::Client | CertificateKind::Peer, true) => {
                let node = node.map(|node| format!(" {node}")).unwrap_or_default();
                format!(
                    "start the node if it is stopped; otherwise correct what its log says about the \
                     failed renewal, and run `synod cert rotate{node}`"
                )
            }
            (CertificateKind::Public, _) => {
                "read why the ACME order fails in the log of the leader of group 0, which `synod \
                 shard ls` shows"
                    .to_owned()
            }
            (CertificateKind::Ca, false) => replace("the file in `tls.ca_file` on every node"),
            (CertificateKind::Client, false) => replace("the file in `tls.client_certificate`"),
            (CertificateKind::Peer, false) => replace("the file in `tls.peer_certificate`"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = DAY_MS / 24;

    fn check(kind: CertificateKind, lifetime_days: u64, remaining_ms: u64) -> ExpiryCheck {
        let expires_at_ms = lifetime_days * DAY_MS;
        let certificate =
            CertificateExpiry { kind, managed: true, valid_from_ms: 0, expires_at_ms };
        ExpiryCheck { certificate, now_ms: expires_at_ms - remaining_ms }
    }

    #[test]
    fn ca_gets_half_a_year_of_notice() {
        let urgency = |days| check(CertificateKind::Ca, 3650, days * DAY_MS).urgency();
        assert_eq!(
            [181, 179, 13, 0].map(urgency),
            [Urgency::Distant, Urgency::Approaching, Urgency::Imminent, Urgency::Expired]
        );
    }

    #[test]
    fn certificate_that_is_renewed_on_time_is_never_reported() {
        for lifetime_days in [1, 6, 45, 90, 365] {
            let at_renewal =
                check(CertificateKind::Public, lifetime_days, lifetime_days * DAY_MS / 3);
            assert_eq!(at_renewal.urgency(), Urgency::Distant, "{lifetime_days} days");
            let overdue = check(CertificateKind::Public, lifetime_days, HOUR_MS);
            assert_eq!(overdue.urgency(), Urgency::Imminent, "{lifetime_days} days");
        }
    }
}

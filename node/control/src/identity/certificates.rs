//! Issues and renews this node's certificates under the cluster's CA.
//!
//! Every node has the CA's key from the metadata group's state and signs its own certificates. A
//! node's new certificates are always for the same node key, because that key is the node's
//! identity. Each file is replaced atomically, and the trusted CAs are written before the
//! certificates, so the files are consistent at every moment. The nodes of a static cluster bring
//! their own certificates, which this module does not touch.

use std::fs;
use std::time::Duration;

use cluster_config::{CaKeyPair, CertificateStatus, ClusterConfig, NodeId};
use runtime::config::Config;
use serde::{Deserialize, Serialize};
use transport::ca::{CertificateAuthority, Validity};

use super::{IdentityError, IdentityPaths, addresses, load_node_key, write_private};

/// The lifetime of a node certificate. It limits how long a certificate from a stolen disk is
/// usable.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 60 * 60);
/// A certificate is renewed when this much of its lifetime remains. That leaves time to notice a
/// failed renewal through the `SynodCertificateExpiring` alert.
const RENEW_BEFORE: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// Certificates are backdated by this much to tolerate clock skew.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The lifetime of a CA created by a rotation.
const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// The result of [`renew_if_due`].
#[derive(Debug, PartialEq, Eq)]
pub struct RenewalResult {
    /// The node's current certificate and trusted CAs.
    pub status: CertificateStatus,
    /// Whether files were replaced and must be reloaded.
    pub(crate) changed: bool,
}

/// The contents of `certificate-status.json`, which describes the current certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct CertificateRecord {
    #[serde(flatten)]
    status: CertificateStatus,
    /// The names in the client-facing certificate, besides the machine's local ones.
    #[serde(default)]
    names: Vec<String>,
}

/// Updates the trusted CAs and this node's certificates in the data directory to match the cluster
/// config at `now_ms`. Returns `None` if the cluster does not manage them: it is static, has no CA
/// key, or does not list this node.
///
/// # Errors
/// If a file cannot be read or written, or the CA cannot sign.
pub fn renew_if_due(
    config: &Config,
    cluster: &ClusterConfig,
    now_ms: u64,
) -> Result<Option<RenewalResult>, IdentityError> {
    let id = NodeId(config.node);
    let admission = &cluster.admission;
    let Some(node) = cluster.nodes.get(&id).filter(|_| !config.is_static_cluster()) else {
        return Ok(None);
    };
    let Some(ca) = &admission.ca else { return Ok(None) };
    let files = IdentityPaths::in_data_dir(&config.data);
    let previous = load_record(&files)?;
    let trusted = admission.trusted_cas();
    let trusts: Vec<u32> = trusted.iter().map(|(generation, _)| *generation).collect();
    if previous.as_ref().is_none_or(|previous| previous.status.trusts != trusts) {
        let bundle: String =
            trusted.iter().map(|(_, pem)| format!("{}\n", pem.trim_end())).collect();
        write_private(&files.ca, &bundle)?;
    }
    // Issue the certificate for the node's current address, even if the cluster config does not
    // have that address yet.
    let advertised_addresses = addresses::current(config, Some(cluster), &[]);
    let advertised_addresses = advertised_addresses.as_ref().unwrap_or(&node.addresses);
    let names = addresses::certificate_names(config, &advertised_addresses.client, None);
    let generation = admission.trust.generation;
    let requested_at_ms = admission.trust.renewal_requests.get(&id).copied();
    let is_current = |previous: &CertificateRecord| {
        let has_all_names = names.iter().all(|name| previous.names.contains(name));
        has_all_names && !needs_renewal(&previous.status, generation, requested_at_ms, now_ms)
    };
    let mut record = match previous.clone().filter(is_current) {
        Some(previous) => previous,
        None => {
            let expires_at_ms = now_ms + millis(CERTIFICATE_LIFETIME);
            issue_certificates(config, cluster, ca, &names, now_ms, expires_at_ms)?;
            // Never record an issue time that is earlier than the operator's renewal request, even
            // if this node's clock is behind. Otherwise the request would still look pending and
            // cause another renewal.
            let issued_at_ms = now_ms.max(requested_at_ms.unwrap_or(0));
            let issuer = generation;
            let trusts = Vec::new();
            CertificateRecord {
                status: CertificateStatus { issuer, trusts, issued_at_ms, expires_at_ms },
                names,
            }
        }
    };
    record.status.trusts = trusts;
    let changed = previous.as_ref() != Some(&record);
    if changed {
        let text = serde_json::to_string_pretty(&record).expect("plain fields always serialize");
        write_private(&files.certificate_status, &text)?;
    }
    Ok(Some(RenewalResult { status: record.status, changed }))
}

/// Issues this node's peer certificate and its client-facing certificate for `names`, and writes
/// both.
fn issue_certificates(
    config: &Config,
    cluster: &ClusterConfig,
    ca: &CaKeyPair,
    names: &[String],
    now_ms: u64,
    until_ms: u64,
) -> Result<(), IdentityError> {
    let cluster = cluster.cluster.as_str();
    let files = IdentityPaths::in_data_dir(&config.data);
    let signer = CertificateAuthority::from_pem(cluster, &ca.certificate, &ca.key)?;
    let key = load_node_key(&files.key)?.public_key();
    let validity = Validity { from_ms: now_ms.saturating_sub(millis(CLOCK_SKEW_MAX)), until_ms };
    let certified = signer.certify_node(cluster, config.node, &key, names, validity)?;
    let cross = ca.cross.as_deref().unwrap_or_default();
    write_private(&files.peer_certificate, &certified.peer_pem)?;
    write_private(&files.client_certificate, &format!("{}{cross}", certified.client_pem))
}

/// Returns whether the certificate must be renewed. It must if the CA was rotated, if an operator
/// requested a renewal, if it expires soon, or if its expiry is implausibly far in the future.
fn needs_renewal(
    status: &CertificateStatus,
    generation: u32,
    requested_at_ms: Option<u64>,
    now_ms: u64,
) -> bool {
    status.issuer != generation
        || requested_at_ms.is_some_and(|requested_at_ms| requested_at_ms > status.issued_at_ms)
        || status.expires_at_ms < now_ms + millis(RENEW_BEFORE)
        // An expiry this far away means that the certificate was issued while this node's clock was
        // ahead. Other nodes reject it as not yet valid.
        || status.expires_at_ms > now_ms + millis(CERTIFICATE_LIFETIME) + millis(CLOCK_SKEW_MAX)
}

/// Returns the validity period of a CA created at `now_ms`.
pub fn ca_validity(now_ms: u64) -> Validity {
    let from_ms = now_ms.saturating_sub(millis(CLOCK_SKEW_MAX));
    Validity { from_ms, until_ms: now_ms + millis(CA_LIFETIME) }
}

/// Returns the validity period of a new node's first certificates. The node replaces them itself
/// once it runs.
pub fn initial_validity(now_ms: u64) -> Validity {
    Validity {
        from_ms: now_ms.saturating_sub(millis(CLOCK_SKEW_MAX)),
        until_ms: now_ms + millis(CERTIFICATE_LIFETIME),
    }
}

fn load_record(files: &IdentityPaths) -> Result<Option<CertificateRecord>, IdentityError> {
    let path = files.certificate_status.clone();
    match fs::read(&path) {
        // Treat a malformed record as missing, so that everything is reissued.
        Ok(text) => Ok(proto::json::from_slice(&text).ok()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(IdentityError::File { path, source }),
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).expect("a few years fit in u64 milliseconds")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use cluster_config::{CaRotation, Command, apply};

    use super::*;
    use crate::identity::{BootstrapState, init_cluster};
    use runtime::clock::{SeededEntropy, SystemClock};

    const DAY: u64 = 24 * 60 * 60 * 1000;

    /// Initializes a one-node cluster and returns the node's config and the cluster config.
    fn init_test_cluster(dir: &Path) -> (Config, ClusterConfig) {
        let config = Config::parse(
            "data = \"data\"\n[listen]\nclient = \"127.0.0.1:7400\"\npeer = \"127.0.0.1:7401\"\n",
            dir,
        )
        .expect("valid");
        init_cluster(&config, 2, &SystemClock, &SeededEntropy::new(1)).expect("an empty directory");
        let state = BootstrapState::load(&config).expect("readable").expect("just initialized");
        let config = Config { node: 1, ..config };
        let bootstrap = Command::Bootstrap {
            open_registration: false,
            cluster: cluster_config::ClusterId::parse("synod").expect("valid"),
            nodes: [(NodeId(1), state.node)].into(),
            shards: 1,
            replication: 1,
            token_key: cluster_config::TokenKey {
                id: 1,
                seed: [1; 32],
                created_at_ms: 0,
                retired: false,
            },
            admission: state.admission,
        };
        let mut cluster = None;
        apply(&mut cluster, 0, "test", &bootstrap);
        (config, cluster.expect("bootstrapped"))
    }

    fn renew(config: &Config, cluster: &ClusterConfig, now_ms: u64) -> RenewalResult {
        renew_if_due(config, cluster, now_ms)
            .expect("writable")
            .expect("the cluster manages the certificates")
    }

    fn read(path: &Path) -> String {
        fs::read_to_string(path).expect("readable")
    }

    #[test]
    fn certificate_is_renewed_a_month_before_expiry_or_on_request() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (config, mut cluster) = init_test_cluster(dir.path());
        let start = 1_700_000_000_000;
        let first = renew(&config, &cluster, start);
        assert_eq!(first.status.expires_at_ms, start + 90 * DAY);
        assert!(first.changed && !renew(&config, &cluster, start + 59 * DAY).changed);
        let files = IdentityPaths::in_data_dir(&config.data);
        let old_certificate = read(&files.client_certificate);
        let second = renew(&config, &cluster, start + 61 * DAY);
        assert!(second.changed && second.status.expires_at_ms == start + 151 * DAY);
        assert_ne!(read(&files.client_certificate), old_certificate);
        // The operator's clock is an hour ahead of this node's.
        let requested_at_ms = start + 62 * DAY;
        cluster.admission.trust.renewal_requests.insert(NodeId(1), requested_at_ms);
        let third = renew(&config, &cluster, requested_at_ms - DAY / 24);
        assert!(third.changed && third.status.issued_at_ms == requested_at_ms);
        assert!(
            !renew(&config, &cluster, requested_at_ms).changed,
            "one request causes one renewal"
        );
        // This node's clock was a year ahead for a while.
        assert!(renew(&config, &cluster, start + 365 * DAY).changed);
        let corrected = renew(&config, &cluster, start + 63 * DAY);
        assert!(corrected.changed && corrected.status.expires_at_ms == start + 153 * DAY);
    }

    #[test]
    fn new_advertised_name_is_certified_immediately() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (mut config, cluster) = init_test_cluster(dir.path());
        let now = 1_700_000_000_000;
        let certificate_has = |host: &str| {
            let pem =
                read(&IdentityPaths::in_data_dir(&dir.path().join("data")).client_certificate);
            let lines = pem.split("-----").nth(2).expect("a certificate").split_whitespace();
            let der = STANDARD.decode(lines.collect::<String>()).expect("PEM");
            der.windows(host.len()).any(|part| part == host.as_bytes())
        };
        renew(&config, &cluster, now);
        config.advertise.client = Some("chat.example.org:7400".to_owned());
        assert!(!certificate_has("chat.example.org"));
        assert!(renew(&config, &cluster, now).changed && certificate_has("chat.example.org"));
        config.advertise.client = Some("chat.example.org:443".to_owned());
        assert!(!renew(&config, &cluster, now).changed, "certificates do not contain ports");
        config.advertise.names = ["balancer.example.org".to_owned()].into();
        assert!(renew(&config, &cluster, now).changed && certificate_has("balancer.example.org"));
    }

    #[test]
    fn ca_rotation_trusts_both_cas_and_cross_signs_for_old_clients() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (config, mut cluster) = init_test_cluster(dir.path());
        let files = IdentityPaths::in_data_dir(&config.data);
        let now = 1_700_000_000_000;
        let first = renew(&config, &cluster, now);
        let old = cluster.admission.ca.clone().expect("bootstrap creates a CA");
        let signer = CertificateAuthority::from_pem("synod", &old.certificate, &old.key)
            .expect("the CA is valid");
        let next = signer.create_successor("synod", ca_validity(now)).expect("generated");
        let next = cluster_config::CaKeyPair {
            certificate: next.issued.certificate_pem,
            key: next.issued.key_pem,
            cross: Some(next.cross_signed_pem),
        };
        cluster.admission.trust.certificates.insert(NodeId(1), first.status);
        let old_certificate = read(&files.peer_certificate);
        let mut state = Some(cluster);
        let mut step = |command: &Command| {
            assert!(apply(&mut state, now, "test", command).event.is_some());
            state.clone().expect("a cluster")
        };
        let spreading = step(&Command::RotateCa { next: next.clone() });
        let renewal = renew(&config, &spreading, now);
        assert_eq!((renewal.status.issuer, &renewal.status.trusts[..]), (0, &[0, 1][..]));
        let both = read(&files.ca);
        assert!(both.contains(old.certificate.trim()) && both.contains(next.certificate.trim()));
        assert_eq!(
            read(&files.peer_certificate),
            old_certificate,
            "the certificate is unchanged until all nodes trust the new CA"
        );
        let issuing = step(&Command::ReportCertificate { node: NodeId(1), status: renewal.status });
        assert!(matches!(issuing.admission.trust.rotation, Some(CaRotation::Issuing { .. })));
        let renewal = renew(&config, &issuing, now);
        assert_eq!((renewal.status.issuer, &renewal.status.trusts[..]), (1, &[0, 1][..]));
        assert_ne!(read(&files.peer_certificate), old_certificate);
        let chain = read(&files.client_certificate);
        assert!(
            chain.ends_with(next.cross.as_deref().expect("present")),
            "the chain is cross-signed for clients that trust the old CA"
        );
        let done = step(&Command::ReportCertificate { node: NodeId(1), status: renewal.status });
        assert_eq!(renew(&config, &done, now).status.trusts, [1]);
        assert!(
            !read(&files.ca).contains(old.certificate.trim()),
            "the old CA is no longer trusted"
        );
        assert!(!renew(&config, &done, now).changed);
    }
}

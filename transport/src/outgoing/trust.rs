//! Trusted root certificates for outgoing connections, from a configured file or the system's CA
//! bundle.

use std::path::Path;

use rustls::{ClientConfig, RootCertStore};

use crate::TlsError;
use crate::tls::{parse_certificates, provider};

/// Locations of the system CA bundle on Debian and Alpine, Fedora, openSUSE, and macOS and the
/// BSDs.
const SYSTEM_CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

pub(super) fn client_config(ca_pem: Option<&[u8]>) -> Result<ClientConfig, TlsError> {
    let roots = match ca_pem {
        Some(pem) => {
            let mut roots = RootCertStore::empty();
            for certificate in parse_certificates(pem, "CA certificates for outgoing requests")? {
                roots.add(certificate)?;
            }
            roots
        }
        None => system_roots(),
    };
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// Loads the system's CA bundle. If the system has none, the store is empty and every HTTPS request
/// fails. That is fine for a node that makes no such requests.
fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    let read = |path: &&str| std::fs::read(Path::new(path)).ok();
    let Some(pem) = SYSTEM_CA_BUNDLES.iter().find_map(read) else {
        tracing::info!("no system CA bundle found; set push.ca_file to send push notifications");
        return roots;
    };
    let all = parse_certificates(&pem, "the system CA bundle").unwrap_or_default();
    // Old bundles contain certificates that can no longer be parsed.
    let (added, ignored) = roots.add_parsable_certificates(all);
    tracing::debug!(added, ignored, "loaded the system CA bundle");
    roots
}

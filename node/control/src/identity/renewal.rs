//! The background task that keeps this node's TLS certificates current.
//!
//! The task renews the certificates, follows CA rotations, and reports the certificates' status to
//! the metadata group. It also loads changed certificates into the client listener and the peer
//! transport, which use them from the next handshake on. This reloading also covers the public ACME
//! certificate, and certificate files that an external tool renews.

use std::sync::Arc;
use std::time::Duration;

use cluster_config::{CertificateStatus, ClusterConfig, Command, NodeId};
use runtime::clock::{Clock, wait_for_clock_step};
use runtime::config::{Config, TlsConfig};
use shard::meta::MetaClient;
use shard::routing::peers::PeerClient;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use transport::{BrowserIdentity, ServerIdentity, peer};

use super::certificates::{RenewalResult, renew_if_due};
use super::{LoadedCertificates, acme};

/// How often to check for upcoming expiry and for changed files while the cluster config does not
/// change.
///
/// Hourly is enough, because both the node and external tools renew a certificate thirty days
/// before it expires.
const CHECK_INTERVAL: Duration = Duration::from_secs(60 * 60);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The task that renews, reloads and reports this node's certificates.
pub struct CertificateRenewer {
    /// The node's configuration.
    pub config: Config,
    /// Reads and changes the cluster config.
    pub meta: MetaClient,
    /// The source of wall time.
    pub clock: Arc<dyn Clock>,
    /// Where a renewed certificate is installed.
    pub endpoints: TlsEndpoints,
}

/// The TLS endpoints that present this node's certificates. Cheap to clone.
#[derive(Clone)]
pub struct TlsEndpoints {
    /// Where the certificates and keys are.
    pub tls: Arc<TlsConfig>,
    /// Sends requests to other nodes.
    pub peers: PeerClient,
    /// The certificate that clients see.
    pub clients: ServerIdentity,
    /// The short-lived certificate for WebTransport.
    pub browsers: BrowserIdentity,
    /// When the installed certificates expire.
    pub certificates: LoadedCertificates,
}

/// Why the certificate files could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TlsFileError {
    /// A file cannot be read.
    #[error("cannot read {path}: {source}")]
    File {
        /// The file.
        path: String,
        /// Why it cannot be read.
        source: std::io::Error,
    },
    /// The peer transport refuses the certificate.
    #[error(transparent)]
    Peer(#[from] peer::Error),
    /// A certificate or key is invalid.
    #[error(transparent)]
    Tls(#[from] transport::TlsError),
}

/// The contents of the PEM files: CA, peer chain, peer key, client chain and client key.
type PemFiles = [Vec<u8>; 5];

impl TlsEndpoints {
    /// Rereads the certificate files and installs them if they differ from `loaded`. An endpoint
    /// whose files are invalid keeps its current certificates.
    ///
    /// # Errors
    /// If a file is unreadable or invalid, which may be temporary while the files are replaced one
    /// by one.
    fn reload(&self, loaded: &mut Option<PemFiles>) -> Result<(), TlsFileError> {
        let tls = &*self.tls;
        let files = [
            read(&tls.ca_file)?,
            read(&tls.peer_certificate)?,
            read(&tls.peer_key)?,
            read(&tls.client_certificate)?,
            read(&tls.client_key)?,
        ];
        if loaded.as_ref() == Some(&files) {
            return Ok(());
        }
        let [ca, peer_chain, peer_key, client_chain, client_key] = &files;
        self.peers.replace_identity(&peer::PeerIdentity::from_pem(peer_chain, peer_key, ca)?)?;
        self.clients.replace(client_chain, client_key)?;
        self.certificates.replace(ca, client_chain, peer_chain);
        tracing::info!("loaded the TLS certificate files");
        *loaded = Some(files);
        Ok(())
    }
}

/// Loads this node's certificate, key and trusted CAs for the peer transport.
///
/// # Errors
/// If a file is unreadable or invalid.
pub fn load_peer_identity(tls: &TlsConfig) -> Result<peer::PeerIdentity, TlsFileError> {
    let chain = read(&tls.peer_certificate)?;
    let key = read(&tls.peer_key)?;
    Ok(peer::PeerIdentity::from_pem(&chain, &key, &read(&tls.ca_file)?)?)
}

fn read(path: &std::path::Path) -> Result<Vec<u8>, TlsFileError> {
    std::fs::read(path)
        .map_err(|source| TlsFileError::File { path: path.display().to_string(), source })
}

impl CertificateRenewer {
    /// Runs until `stop` is cancelled.
    pub async fn run(self, stop: CancellationToken) {
        let mut config_watch = self.meta.watch_config();
        let mut installed_public = cluster_config::AcmeState::default();
        let mut loaded = None;
        loop {
            let now = self.clock.certificate_time();
            let read_at = Instant::now();
            match self.endpoints.browsers.rotate_if_due(now.0) {
                Ok(true) => tracing::info!("issued a new self-signed certificate for browsers"),
                Ok(false) => {}
                Err(error) => {
                    tracing::error!(%error, "cannot issue the self-signed certificate for browsers")
                }
            }
            let cluster = config_watch.borrow_and_update().clone();
            if let Some(public) = cluster.as_ref().map(|cluster| &cluster.acme)
                && *public != installed_public
            {
                self.endpoints.clients.set_public_certificates(acme::public_certificates(public));
                installed_public.clone_from(public);
            }
            let delay = match cluster {
                Some(cluster) => self.check_once(&cluster, now.0, &mut loaded).await,
                None => CHECK_INTERVAL,
            };
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                _ = tokio::time::timeout(delay, config_watch.changed()) => {}
                // Check again if the wall clock jumps. A certificate that was issued before the
                // jump may now be expired or not yet valid.
                () = wait_for_clock_step(&*self.clock, now, read_at) => {}
            }
        }
    }

    /// Renews, reloads and reports the certificates once. Returns the delay until the next check.
    async fn check_once(
        &self,
        cluster: &ClusterConfig,
        now_ms: u64,
        loaded: &mut Option<PemFiles>,
    ) -> Duration {
        let renewal = match renew_if_due(&self.config, cluster, now_ms) {
            Ok(renewal) => renewal,
            Err(error) => {
                tracing::error!(%error, "cannot renew this node's certificates; will retry");
                return RETRY_INTERVAL;
            }
        };
        if let Some(RenewalResult { status, changed: true }) = &renewal {
            tracing::info!(
                issuer = status.issuer,
                trusted_cas = status.trusts.len(),
                "updated this node's certificates"
            );
        }
        // Reload the files before reporting their status to the cluster. Do so on every check, even
        // if this node renewed nothing, because an external tool may replace the files without
        // telling the node.
        if let Err(error) = self.endpoints.reload(loaded) {
            tracing::error!(%error, "cannot load the TLS certificate files; will retry");
            return RETRY_INTERVAL;
        }
        let Some(RenewalResult { status, .. }) = renewal else { return CHECK_INTERVAL };
        if self.needs_report(cluster, &status) {
            self.report_status(status).await
        } else {
            CHECK_INTERVAL
        }
    }

    /// Returns whether this node must report its certificate status to the metadata group.
    ///
    /// The node must report if the cluster config has an outdated status for it. It must also
    /// report if a CA rotation is in progress and is no longer waiting for any node. A rotation
    /// only advances when a report arrives, so it would otherwise be stuck.
    fn needs_report(&self, cluster: &ClusterConfig, status: &CertificateStatus) -> bool {
        let trust = &cluster.admission.trust;
        let stuck = trust.rotation.is_some() && cluster.rotation_waits_for().is_empty();
        stuck || trust.certificates.get(&NodeId(self.config.node)) != Some(status)
    }

    async fn report_status(&self, status: CertificateStatus) -> Duration {
        let node = NodeId(self.config.node);
        match self.meta.propose("system", &Command::ReportCertificate { node, status }).await {
            Ok(_) => CHECK_INTERVAL,
            Err(error) => {
                tracing::debug!(%error, "cannot report the certificate status to the metadata group; will retry");
                RETRY_INTERVAL
            }
        }
    }
}

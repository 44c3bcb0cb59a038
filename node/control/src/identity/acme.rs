//! Obtains the certificate for the cluster's public DNS names from an ACME CA (RFC 8555).
//!
//! The metadata group's leader orders it for all nodes. The CA's validation request may reach any
//! node, so the TLS-ALPN-01 challenge responses (RFC 8737) are replicated through the metadata
//! group before validation starts. The certificate is replicated the same way before any node
//! serves it.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_config::{AcmeAccount, Command, Fingerprint, Outcome, PublicCertificate, Refusal};
use instant_acme::{
    Account, AccountCredentials, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType,
    HttpClient, Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use runtime::clock::Clock;
use runtime::config::AcmeConfig;
use shard::meta::MetaClient;
use shard::routing::router::RouteError;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use transport::outgoing::PooledClient;
use transport::{PublicCertificates, TlsError};

/// How often to check whether this node is the leader and a certificate is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay after the first failed order. It doubles with each further failure, up to
/// [`BACKOFF_MAX`], because CAs allow only five failed validations per hour for each DNS name.
const BACKOFF_MIN: Duration = Duration::from_secs(15 * 60);
const BACKOFF_MAX: Duration = Duration::from_secs(12 * 60 * 60);
/// The time allowed for the challenge responses to reach every node before validation starts.
const PROPAGATION_DELAY: Duration = Duration::from_secs(2);
/// The timeout for a whole order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// The timeout for one HTTP request to the CA.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// How long to poll for the validation result, and then for the certificate.
const POLL_POLICY: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(90));

/// Why an order failed. It is retried later.
#[derive(Debug, thiserror::Error)]
enum AcmeError {
    /// The CA returned an error or was unreachable.
    #[error("{0}")]
    Ca(#[from] instant_acme::Error),
    /// The file in `acme.ca_file` is unreadable or invalid.
    #[error("acme.ca_file: {0}")]
    InvalidCaFile(String),
    #[error("the CA does not offer the tls-alpn-01 challenge for {0}")]
    NoChallenge(String),
    #[error(
        "the CA could not validate the names; port 443 of each name must lead to the nodes' \
         client port"
    )]
    ValidationFailed,
    #[error("the CA returned an invalid certificate")]
    InvalidCertificate,
    #[error("the proposal to the metadata group failed: {0}")]
    Route(#[from] RouteError),
    #[error("the metadata group refused the proposal: {0}")]
    Refused(Refusal),
    #[error("the order timed out after {} s", ORDER_TIMEOUT.as_secs())]
    Timeout,
}

/// The task that orders the public certificate and renews it when a third of its lifetime remains.
pub struct AcmeRenewer {
    /// The `[acme]` section of the configuration.
    pub settings: AcmeConfig,
    /// Reads and changes the cluster config.
    pub meta: MetaClient,
    /// The source of wall time.
    pub clock: Arc<dyn Clock>,
}

impl AcmeRenewer {
    /// Runs until `stop` is cancelled. Returns at once if no names are configured.
    pub async fn run(self, stop: CancellationToken) {
        if !self.settings.names.is_empty() {
            stop.run_until_cancelled(self.renew_periodically()).await;
        }
    }

    async fn renew_periodically(&self) {
        let mut failures = 0;
        loop {
            sleep(CHECK_INTERVAL).await;
            if !self.meta.is_leader() || !self.should_order() {
                continue;
            }
            // The ACME library's futures are large, and an order runs only about every two months.
            // Box the future so that it takes up memory only during an order.
            let attempt = timeout(ORDER_TIMEOUT, Box::pin(self.order_certificate())).await;
            match attempt.unwrap_or(Err(AcmeError::Timeout)) {
                Ok(()) => failures = 0,
                Err(error) => {
                    let delay = backoff(failures);
                    failures += 1;
                    let minutes = delay.as_secs() / 60;
                    tracing::error!(%error, minutes, "cannot obtain the ACME certificate; will retry");
                    self.clear_challenges().await;
                    sleep(delay).await;
                }
            }
        }
    }

    fn should_order(&self) -> bool {
        let config = self.meta.config();
        let certificate = config.acme.certificate.as_ref();
        certificate.is_none_or(|certificate| {
            needs_renewal(certificate, &self.settings, self.clock.now().0)
        })
    }

    async fn order_certificate(&self) -> Result<(), AcmeError> {
        let names: Vec<_> = self.settings.names.iter().cloned().map(Identifier::Dns).collect();
        let account = self.account().await?;
        let mut order = account.new_order(&NewOrder::new(&names)).await?;
        self.complete_challenges(&mut order).await?;
        let key = order.finalize().await?;
        let chain = order.poll_certificate(&POLL_POLICY).await?;
        let expires_at_ms = transport::expires_at_ms(chain.as_bytes());
        self.propose(&Command::SetPublicCertificate(PublicCertificate {
            directory: self.settings.directory.clone(),
            names: self.settings.names.clone(),
            chain,
            key,
            issued_at_ms: self.clock.now().0,
            expires_at_ms: expires_at_ms.ok_or(AcmeError::InvalidCertificate)?,
        }))
        .await?;
        tracing::info!(names = %Vec::from_iter(self.settings.names.clone()).join(", "), "obtained an ACME certificate");
        Ok(())
    }

    /// Returns the cluster's account with this CA, creating and storing one if necessary.
    async fn account(&self) -> Result<Account, AcmeError> {
        let directory = &self.settings.directory;
        let stored = self.meta.config().acme.account.clone();
        if let Some(stored) = stored.filter(|stored| stored.directory == *directory)
            && let Ok(credentials) =
                proto::json::from_str::<AccountCredentials>(&stored.credentials)
        {
            let account =
                Account::builder_with_http(self.http_client()?).from_credentials(credentials);
            return Ok(account.await?);
        }
        let contact = self.settings.contact.as_ref().map(|contact| format!("mailto:{contact}"));
        let contact: Vec<&str> = contact.iter().map(String::as_str).collect();
        let new_account = NewAccount {
            contact: &contact,
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let created = Account::builder_with_http(self.http_client()?).create(
            &new_account,
            directory.clone(),
            None,
        );
        let (account, credentials) = created.await?;
        let credentials = serde_json::to_string(&credentials).map_err(instant_acme::Error::from)?;
        let record = AcmeAccount { directory: directory.clone(), credentials };
        self.propose(&Command::SetAcmeAccount(record)).await?;
        Ok(account)
    }

    /// Replicates the challenge responses to all nodes, then asks the CA to validate them.
    async fn complete_challenges(&self, order: &mut Order) -> Result<(), AcmeError> {
        let mut challenges = BTreeMap::new();
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let name = authorization.identifier().to_string();
            let challenge = authorization.challenge(ChallengeType::TlsAlpn01);
            let challenge = challenge.ok_or_else(|| AcmeError::NoChallenge(name.clone()))?;
            let digest = challenge.key_authorization().digest();
            let digest = digest.as_ref().try_into().expect("SHA-256 has 32 bytes");
            challenges.insert(name, Fingerprint(digest));
        }
        if !challenges.is_empty() {
            self.propose(&Command::SetAcmeChallenges { challenges }).await?;
            sleep(PROPAGATION_DELAY).await;
        }
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Valid
                && let Some(mut challenge) = authorization.challenge(ChallengeType::TlsAlpn01)
            {
                challenge.set_ready().await?;
            }
        }
        match order.poll_ready(&POLL_POLICY).await? {
            OrderStatus::Ready => Ok(()),
            _ => Err(AcmeError::ValidationFailed),
        }
    }

    /// Removes the challenge responses after a failed order.
    async fn clear_challenges(&self) {
        let command = Command::SetAcmeChallenges { challenges: BTreeMap::new() };
        if let Err(error) = self.propose(&command).await {
            tracing::debug!(%error, "cannot clear the ACME challenge responses; they stay until the next order");
        }
    }

    async fn propose(&self, command: &Command) -> Result<(), AcmeError> {
        match self.meta.propose("system", command).await? {
            Outcome::Refused(refusal) => Err(AcmeError::Refused(refusal)),
            Outcome::Accepted { .. } | Outcome::Unchanged { .. } => Ok(()),
        }
    }

    fn http_client(&self) -> Result<Box<dyn HttpClient>, AcmeError> {
        let invalid = |error: &dyn std::fmt::Display| AcmeError::InvalidCaFile(error.to_string());
        let ca_pem = self.settings.ca_file.as_ref().map(std::fs::read);
        let ca_pem = ca_pem.transpose().map_err(|error| invalid(&error))?;
        let pool = PooledClient::new(ca_pem.as_deref()).map_err(|error| invalid(&error))?;
        Ok(Box::new(AcmeHttpClient(pool)))
    }
}

/// Returns whether `certificate` does not match the settings or has less than a third of its
/// lifetime left.
fn needs_renewal(certificate: &PublicCertificate, settings: &AcmeConfig, now_ms: u64) -> bool {
    let lifetime = certificate.expires_at_ms.saturating_sub(certificate.issued_at_ms);
    certificate.names != settings.names
        || certificate.directory != settings.directory
        || now_ms.saturating_add(lifetime / 3) > certificate.expires_at_ms
}

fn backoff(failures: u32) -> Duration {
    BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(failures)).min(BACKOFF_MAX)
}

/// Builds the TLS certificates for the cluster's public names and pending challenges. Invalid ones
/// are logged and skipped, so that the node's own certificate is served instead.
pub(super) fn public_certificates(public: &cluster_config::AcmeState) -> PublicCertificates {
    let mut names = PublicCertificates::default();
    if let Some(certificate) = &public.certificate {
        let result = names.add_certificate(
            &certificate.names,
            certificate.chain.as_bytes(),
            certificate.key.as_bytes(),
        );
        log_if_invalid(result.map_err(|error: TlsError| error.to_string()));
    }
    for (name, proof) in &public.challenges {
        log_if_invalid(names.add_acme_challenge(name, &proof.0).map_err(|error| error.to_string()));
    }
    names
}

fn log_if_invalid(result: Result<(), String>) {
    if let Err(error) = result {
        tracing::error!(%error, "cannot serve the ACME certificate or a challenge response");
    }
}

/// An HTTP client for the ACME library that uses `transport`'s connections, so that the process has
/// a single TLS stack.
struct AcmeHttpClient(PooledClient);

impl HttpClient for AcmeHttpClient {
    fn request(
        &self,
        request: axum::http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let pool = self.0.clone();
        Box::pin(async move {
            let response = match timeout(REQUEST_TIMEOUT, pool.send(request, false)).await {
                Ok(response) => {
                    response.map_err(|error| instant_acme::Error::Other(error.into()))?
                }
                Err(_) => return Err(instant_acme::Error::Str("the request to the CA timed out")),
            };
            let bounded = |body| http_body_util::Limited::new(body, RESPONSE_BYTES_MAX);
            Ok(BytesResponse::from(response.map(bounded)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_is_due_with_a_third_left_or_changed_settings() {
        let settings =
            AcmeConfig { names: ["a.example".to_owned()].into(), ..AcmeConfig::default() };
        let certificate = PublicCertificate {
            directory: settings.directory.clone(),
            names: settings.names.clone(),
            chain: "chain".to_owned(),
            key: "key".to_owned(),
            issued_at_ms: 1000,
            expires_at_ms: 4000,
        };
        assert!(
            !needs_renewal(&certificate, &settings, 3000)
                && needs_renewal(&certificate, &settings, 3001)
        );
        let more = ["a.example".to_owned(), "b.example".to_owned()].into();
        assert!(needs_renewal(&certificate, &AcmeConfig { names: more, ..settings.clone() }, 1000));
        let other = "https://other.example".to_owned();
        assert!(needs_renewal(&certificate, &AcmeConfig { directory: other, ..settings }, 1000));
    }

    #[test]
    fn backoff_stays_within_the_ca_rate_limit() {
        let delays: Vec<u64> = (0..8).map(|failures| backoff(failures).as_secs() / 60).collect();
        assert_eq!(delays, [15, 30, 60, 120, 240, 480, 720, 720]);
        assert_eq!(backoff(u32::MAX), BACKOFF_MAX);
    }
}

//! Loads the keys and builds the clients that a configuration refers to.
//!
//! Both a starting node and `synod config check` use these functions, so they accept and reject the
//! same configurations.

use std::sync::Arc;

use assets::objects::ObjectStoreClient;
use auth::issuers::{Issuers, KeyFetcher, NoKeyFetcher};
use control::identity;
use runtime::config::{AuthConfig, Config, IdentityPaths, PushConfig};
use transport::{ServerIdentity, outgoing};
use workers::push::{ApnsClient, FcmClient, PushServices};

use super::{Error, read_file};

/// Checks `config` for everything that would make a node refuse to start, except for problems with
/// its data directory and ports. Changes nothing, and contacts no server.
///
/// # Errors
/// The error with which the start would fail.
pub async fn check_config(config: &Config) -> Result<(), Error> {
    build_outgoing_http(&config.push).await?;
    load_push_services(&config.push).await?;
    load_issuers(&config.auth).await?;
    open_object_store(config).await?;
    runtime::node_key::check(config)?;
    // If the node has not joined yet, the certificates that the cluster will issue to it do not
    // exist. In that case, check only the certificates that the operator provides.
    let issued = IdentityPaths::in_data_dir(&config.data);
    let is_issued_later = !config.is_static_cluster() && !issued.node.exists();
    let is_provided = |files: &[&std::path::PathBuf]| {
        !is_issued_later || files.iter().all(|file| !file.starts_with(&issued.dir))
    };
    let tls = &config.tls;
    if is_provided(&[&tls.peer_certificate, &tls.peer_key, &tls.ca_file]) {
        identity::load_peer_identity(tls)?;
    }
    if is_provided(&[&tls.client_certificate, &tls.client_key]) {
        load_client_identity(config).await?;
    }
    Ok(())
}

/// Loads the certificate that the node presents to clients.
pub(super) async fn load_client_identity(config: &Config) -> Result<ServerIdentity, Error> {
    let chain = read_file(&config.tls.client_certificate).await?;
    Ok(ServerIdentity::from_pem(&chain, &read_file(&config.tls.client_key).await?)?)
}

/// Loads the trusted issuers of external tokens (`auth.issuers`). Keys are read now only for the
/// issuers whose keys are stored in files.
pub(super) async fn load_issuers(auth: &AuthConfig) -> Result<Issuers, Error> {
    let issuers = Issuers::load(&auth.issuers, &build_key_fetcher(auth).await?).await;
    issuers.map_err(|problem| Error::Config(format!("auth.issuers: {problem}")))
}

/// Builds the HTTP client that fetches issuer keys, if any issuer has no key file. Private
/// addresses are allowed because the operator configures the URLs.
async fn build_key_fetcher(auth: &AuthConfig) -> Result<Arc<dyn KeyFetcher>, Error> {
    if auth.issuers.iter().all(|issuer| issuer.keys.is_some()) {
        return Ok(Arc::new(NoKeyFetcher));
    }
    let ca_pem = match &auth.ca_file {
        Some(path) => Some(read_file(path).await?),
        None => None,
    };
    // The shared client allows plain HTTP if any issuer does. That is safe, because each issuer
    // also checks its URLs against its own setting.
    let allow_plain = auth.issuers.iter().any(|issuer| issuer.allow_plain);
    let config = outgoing::Config { ca_pem, allow_plain, allow_private: true };
    Ok(Arc::new(outgoing::Client::new(&config)?))
}

/// Opens the object store for assets, if one is configured.
///
/// The key prefix is specific to this cluster. The cluster deletes any object under its prefix that
/// none of its records refers to, so the prefix must not be shared.
pub(super) async fn open_object_store(config: &Config) -> Result<Option<ObjectStoreClient>, Error> {
    let Some(url) = config.assets.store.clone() else { return Ok(None) };
    let settings = config.object_store.clone();
    let opened = tokio::task::spawn_blocking(move || ObjectStoreClient::open(&url, &settings));
    let opened = opened.await.map_err(|error| Error::Config(error.to_string()))?;
    let opened = opened.map_err(|error| Error::Config(error.to_string()))?;
    Ok(Some(opened.with_prefix(&config.cluster.id).with_prefix("assets")))
}

/// Builds the HTTP client for push notifications, webhooks and hooks.
pub(super) async fn build_outgoing_http(push: &PushConfig) -> Result<outgoing::Client, Error> {
    let ca_certificates = match &push.ca_file {
        Some(path) => Some(read_file(path).await?),
        None => None,
    };
    let PushConfig { allow_plain, allow_private, .. } = *push;
    Ok(outgoing::Client::new(&outgoing::Config {
        ca_pem: ca_certificates,
        allow_plain,
        allow_private,
    })?)
}

/// Loads the keys of the configured APNs and FCM services.
pub(super) async fn load_push_services(push: &PushConfig) -> Result<PushServices, Error> {
    let mut services = PushServices::default();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    if let Some(config) = &push.apns {
        let apns =
            ApnsClient::new(config, &text(read_file(&config.key).await?)).map_err(Error::Config)?;
        services.apns = Some(apns);
    }
    if let Some(config) = &push.fcm {
        let fcm = FcmClient::new(config, &text(read_file(&config.account).await?))
            .map_err(Error::Config)?;
        services.fcm = Some(fcm);
    }
    Ok(services)
}

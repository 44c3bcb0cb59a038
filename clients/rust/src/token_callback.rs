//! Signing in with tokens that the application supplies, instead of a password.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use api_types::accounts::SessionList;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chat::{InstallationId, Timestamp, UserId};
use futures::future::BoxFuture;
use serde::Deserialize;

use crate::rest::RestClient;
use crate::{Config, Credentials, RestError};

/// A function that fetches a fresh JWT from the application; see [`Config::token_callback`].
#[derive(Clone)]
pub struct TokenCallback(Arc<dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync>);

/// The claims that the client needs. The cluster verifies them.
#[derive(Deserialize)]
struct Claims {
    /// Seconds since the Unix epoch (RFC 7519).
    exp: f64,
}

impl TokenCallback {
    /// Wraps `fetch`. All of its tokens must name the same user. If it fails or takes
    /// longer than [`Config::request_timeout`], a running client calls it again after a pause.
    pub fn new<F, E>(fetch: impl Fn() -> F + Send + Sync + 'static) -> TokenCallback
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display,
    {
        TokenCallback(Arc::new(move || {
            let token = fetch();
            Box::pin(async move { token.await.map_err(|error| error.to_string()) })
        }))
    }

    /// Calls the function, and gives it `timeout` to answer.
    pub(crate) async fn fetch(&self, timeout: Duration) -> Result<String, RestError> {
        let fetched = tokio::time::timeout(timeout, (self.0)()).await;
        fetched
            .unwrap_or_else(|_| Err("it timed out".to_owned()))
            .map_err(|error| RestError::Unavailable(format!("the token callback failed: {error}")))
    }

    /// Fetches a token, and builds credentials from it with [`Credentials::of_jwt`].
    pub(crate) async fn credentials(
        &self,
        rest: &RestClient,
        installation: Option<&InstallationId>,
        old: Option<&Credentials>,
    ) -> Result<Credentials, RestError> {
        Credentials::of_jwt(self.fetch(rest.timeout()).await?, rest, installation, old).await
    }
}

impl Credentials {
    /// Builds credentials from a JWT, by asking the cluster which user and device the token belongs
    /// to. If `old` is given, that user and device must be the same as in `old`.
    ///
    /// `rest` must be set up to send `installation` with its requests.
    pub(crate) async fn of_jwt(
        access_token: String,
        rest: &RestClient,
        installation: Option<&InstallationId>,
        old: Option<&Credentials>,
    ) -> Result<Credentials, RestError> {
        let list: SessionList = rest.fetch_json(&access_token, "/v1/sessions").await?;
        let current = list.sessions.iter().find(|session| session.current);
        let device = current.and_then(|session| session.device_id.parse().ok());
        let user = list.user_id.and_then(|user| UserId::parse(&user).ok());
        let expires_at = read_expiry(&access_token);
        let (Some(user), Some(device), Some(_)) = (user, device, expires_at) else {
            return Err(RestError::Unavailable("the token has no session".to_owned()));
        };
        // Reject a token for another user or device. The cluster recognises a retried message only
        // if it comes from the same device, so switching devices could store a message twice.
        if old.is_some_and(|old| old.user != user || old.device != device) {
            let detail = "the token callback returned a token of another user or device";
            return Err(RestError::InvalidConfig(detail.to_owned()));
        }
        let refresh_token = String::new();
        let installation_id = installation.cloned();
        Ok(Credentials { user, device, access_token, refresh_token, expires_at, installation_id })
    }
}

impl fmt::Debug for TokenCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenCallback")
    }
}

/// Returns the expiry of a JWT.
fn read_expiry(token: &str) -> Option<Timestamp> {
    let json = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: Claims = proto::json::from_slice(&json).ok()?;
    Some(Timestamp((claims.exp * 1000.0) as u64))
}

/// Signs in with a token from [`Config::token_callback`].
///
/// # Errors
/// [`RestError::InvalidConfig`] without a callback, [`RestError::Unavailable`] if it fails, or the
/// cluster's refusal of the token.
///
/// # Examples
/// ```no_run
/// # async fn example(mut config: synod_client::Config)
/// # -> Result<(), Box<dyn std::error::Error>> {
/// # async fn fetch_jwt_from_backend() -> std::io::Result<String> { Ok(String::new()) }
/// config.token_callback = Some(synod_client::TokenCallback::new(fetch_jwt_from_backend));
/// let credentials = synod_client::login_with_token(&config).await?;
/// let (client, inbox) = synod_client::Client::connect(config, credentials)?;
/// # Ok(())
/// # }
/// ```
pub async fn login_with_token(config: &Config) -> Result<Credentials, RestError> {
    let missing = || RestError::InvalidConfig("no token callback is configured".to_owned());
    let callback = config.token_callback.as_ref().ok_or_else(missing)?;
    let random = || InstallationId::from_random(crate::entropy::random_bytes());
    let installation = config.installation_id.clone().unwrap_or_else(random);
    let rest = RestClient::new(config)?.with_installation(Some(&installation));
    callback.credentials(&rest, Some(&installation), None).await
}

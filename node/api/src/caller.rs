//! Identifies and authorizes the caller of a request.
//!
//! `Credential::verify` authenticates the request before its body is read. The extractors `Caller`
//! and [`Backend`] then decide whether that credential may use the route.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use auth::api_keys::is_api_key;
use auth::authenticator::VerifiedToken;
use auth::tokens::Identity;
use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::request::Parts as RequestParts;
use axum::http::{Extensions, HeaderMap, header};
use chat::InstallationId;
use cluster_config::{ApiKey, ApiScope, Command};
use proto::{Problem, ProblemCode};
use runtime::cost::Payer;
use transport::client_listener::address_bucket;

use super::ApiState;
use super::extract::{invalid_field, parse_user_id};
use super::problems::{self, ApiError};

/// The request header with which an API key names the user on whose behalf it acts.
pub(crate) const USER_HEADER: &str = "Synod-User";
/// The request header in which a client names its device, if it authenticates with a token from an
/// external issuer (an OpenID provider).
pub(crate) const DEVICE_HEADER: &str = "Synod-Device";
/// Longest description in an audit record, in characters. Longer ones end in an ellipsis.
const AUDIT_CHARS_MAX: usize = 1024;

/// Marks a request to a route that API keys cannot call.
#[derive(Clone, Copy)]
pub(crate) struct NeedsSession;

/// A bearer token that was valid when the request's headers arrived.
pub(crate) enum Credential {
    /// The token of a session of an active user.
    User(VerifiedToken),
    ApiKey {
        token: String,
        key: ApiKey,
        /// The user named in the `Synod-User` header. It is set once the `Caller` extractor has
        /// accepted that header.
        acts_as: OnceLock<Identity>,
    },
    Operator {
        token: String,
        name: String,
    },
}

/// A request's credential, or why it has none. Every request has this extension.
#[derive(Clone)]
pub(crate) struct Authentication(pub(crate) Result<Arc<Credential>, Problem>);

impl Authentication {
    fn of(request: &RequestParts) -> Result<&Credential, Problem> {
        match request.extensions.get() {
            Some(Self(result)) => result.as_deref().map_err(Clone::clone),
            None => Err(Problem::new(ProblemCode::Internal, "the route has no authentication")),
        }
    }
}

impl Credential {
    /// Verifies the bearer token in `headers`.
    ///
    /// # Errors
    /// If there is none, if it is invalid or revoked, or if that cannot be determined now.
    pub(crate) async fn verify(state: &ApiState, headers: &HeaderMap) -> Result<Self, Problem> {
        let token = bearer_token(headers)
            .ok_or_else(|| Problem::from_code(ProblemCode::Unauthenticated))?;
        if is_api_key(token) {
            let key = state.api_keys.verify(token).await?;
            return Ok(Self::ApiKey { token: token.to_owned(), key, acts_as: OnceLock::new() });
        }
        match state.authenticator.verify_token(token, named_device(headers)?.as_ref()).await {
            Ok(_) if headers.contains_key(USER_HEADER) => {
                let detail = format!("only an API key may send the header {USER_HEADER}");
                Err(Problem::new(ProblemCode::NotAllowed, detail))
            }
            Ok(verified) => {
                state.authenticator.ensure_request_session(&verified).await?;
                Ok(Self::User(verified))
            }
            Err(problem) => {
                let name = state.api_keys.local_operator(token).ok_or(problem)?;
                Ok(Self::Operator { token: token.to_owned(), name })
            }
        }
    }

    /// Checks that the credential has not been revoked since it was verified. Expiry is not
    /// checked, because an upload can take longer than an access token is valid.
    ///
    /// # Errors
    /// The problem that a new request with this credential would get.
    pub(crate) async fn check_not_revoked(&self, state: &ApiState) -> Result<(), Problem> {
        match self {
            Self::User(verified) => state.authenticator.ensure_request_session(verified).await,
            Self::ApiKey { token, acts_as, .. } => {
                state.api_keys.verify(token).await?;
                let Some(identity) = acts_as.get() else { return Ok(()) };
                state.authenticator.check_request_session(identity).await
            }
            Self::Operator { token, .. } => match state.api_keys.local_operator(token) {
                Some(_) => Ok(()),
                None => Err(Problem::new(ProblemCode::Unauthenticated, "the operator was removed")),
            },
        }
    }

    pub(crate) fn payer(&self) -> Payer {
        match self {
            Self::User(verified) => Payer::User(verified.identity().user.clone()),
            Self::ApiKey { key, .. } => Payer::ApiKey(key.name.clone()),
            Self::Operator { name, .. } => Payer::Operator(name.clone()),
        }
    }
}

/// The caller of a user route. The user's account is active.
///
/// For a user's bearer token, this is the token's user and device, whose session must still exist.
/// For an API key, it is the user whom the `Synod-User` header names, with that user's backend
/// device.
pub(crate) struct Caller(pub(crate) Identity);

impl FromRequestParts<Arc<ApiState>> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(
        request: &mut RequestParts,
        state: &Arc<ApiState>,
    ) -> Result<Self, ApiError> {
        match Authentication::of(request)? {
            Credential::User(verified) => Ok(Self(verified.identity().clone())),
            Credential::ApiKey { key, acts_as, .. } => {
                let scopes = request.extensions.get::<&[ApiScope]>().copied();
                require_scopes(key, scopes.unwrap_or(&[ApiScope::Messages]))?;
                if request.extensions.get::<NeedsSession>().is_some() {
                    let detail = "this route acts on the caller's own session, and an API key has \
                                  none; use /v1/admin/users/{id} or the user's token";
                    return Err(Problem::new(ProblemCode::NotAllowed, detail).into());
                }
                let identity = Identity::backend(named_user(&request.headers)?);
                state.authenticator.check_request_session(&identity).await?;
                Ok(Self(acts_as.get_or_init(|| identity).clone()))
            }
            Credential::Operator { .. } => {
                Err(Problem::from_code(ProblemCode::Unauthenticated).into())
            }
        }
    }
}

fn named_device(headers: &HeaderMap) -> Result<Option<InstallationId>, Problem> {
    let mut values = headers.get_all(DEVICE_HEADER).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(invalid_field(DEVICE_HEADER, "must be sent only once"));
    }
    let id = InstallationId::parse(&String::from_utf8_lossy(value.as_bytes()));
    id.map(Some).map_err(|error| invalid_field(DEVICE_HEADER, error))
}

fn named_user(headers: &HeaderMap) -> Result<chat::UserId, Problem> {
    let mut values = headers.get_all(USER_HEADER).iter();
    match (values.next(), values.next()) {
        (Some(user), None) => parse_user_id(USER_HEADER, &String::from_utf8_lossy(user.as_bytes())),
        (Some(_), Some(_)) => Err(invalid_field(USER_HEADER, "must be sent only once")),
        (None, _) => {
            let reason = "is required with an API key: set this header to the user to act as";
            Err(invalid_field(USER_HEADER, reason))
        }
    }
}

/// The caller of a route under `/v1/admin`: an API key with the route's scopes, or an operator.
pub struct Backend {
    /// The name for the audit log: `key:NAME`, or the operator's name.
    pub actor: String,
}

impl Backend {
    /// Authenticates a request to a user route as coming from the backend. The request must have an
    /// API key with the scope `users`. The result names that key for the audit log.
    pub(crate) async fn of_user_route(
        state: &ApiState,
        headers: &HeaderMap,
    ) -> Result<Self, Problem> {
        let token = bearer_token(headers).unwrap_or_default();
        let key = state.api_keys.verify(token).await?;
        require_scopes(&key, &[ApiScope::Users])?;
        Ok(Self { actor: format!("key:{}", key.name) })
    }
}

impl FromRequestParts<Arc<ApiState>> for Backend {
    type Rejection = ApiError;

    async fn from_request_parts(
        request: &mut RequestParts,
        state: &Arc<ApiState>,
    ) -> Result<Self, ApiError> {
        let refuse = |code| {
            Problem::new(code, "an API key is required; create one with `synod api-key create`")
        };
        let token =
            bearer_token(&request.headers).ok_or_else(|| refuse(ProblemCode::Unauthenticated))?;
        match Authentication::of(request) {
            Ok(Credential::ApiKey { key, .. }) => {
                let Some(scopes) = request.extensions.get::<&[ApiScope]>() else {
                    return Err(
                        Problem::new(ProblemCode::Internal, "the route has no scope").into()
                    );
                };
                require_scopes(key, scopes)?;
                Ok(Self { actor: format!("key:{}", key.name) })
            }
            Err(problem) if is_api_key(token) => Err(problem.into()),
            _ if state.authenticator.verify_token(token, None).await.is_ok() => {
                Err(refuse(ProblemCode::NotAllowed).into())
            }
            // The token may be an operator's. These routes check it against an up-to-date list of
            // operators, unlike the operator API, which accepts a stale list.
            _ => {
                let operator = state.api_keys.operator(token).await?;
                Ok(Self { actor: operator.ok_or_else(|| refuse(ProblemCode::Unauthenticated))? })
            }
        }
    }
}

fn require_scopes(key: &ApiKey, scopes: &[ApiScope]) -> Result<(), Problem> {
    let Some(scope) = scopes.iter().find(|scope| !key.scopes.contains(scope)) else {
        return Ok(());
    };
    let detail = format!("this route requires an API key with the scope `{scope}`");
    Err(Problem::new(ProblemCode::InsufficientScope, detail))
}

impl ApiState {
    /// Records an administrative act in the audit log. `what` is one line without secrets. Call it
    /// after validating the request and before acting, so that no act lacks a record.
    ///
    /// # Errors
    /// If the metadata group did not confirm the record. The caller must not act then.
    pub async fn audit(&self, backend: &Backend, what: impl Into<String>) -> Result<(), Problem> {
        let mut what = what.into().replace(char::is_control, " ");
        if let Some((end, _)) = what.char_indices().nth(AUDIT_CHARS_MAX) {
            what.replace_range(end.., "…");
        }
        let recorded = self.meta.propose(&backend.actor, &Command::Audit { what }).await;
        recorded.map(drop).map_err(|error| problems::from_route(&error))
    }
}

/// Returns the token of an `Authorization: Bearer` header. The scheme is case-insensitive (RFC
/// 9110, 11.1).
pub fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// The client's IP address, if the listener recorded it, normalised as for connection limits (IPv6
/// by its /64 prefix).
pub(crate) struct ClientIp(pub(crate) Option<IpAddr>);

impl ClientIp {
    pub(crate) fn from_extensions(request: &Extensions) -> Self {
        let connect_info = request.get::<ConnectInfo<SocketAddr>>();
        Self(connect_info.map(|ConnectInfo(address)| address_bucket(address.ip())))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for ClientIp {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(
        request: &mut RequestParts,
        _state: &S,
    ) -> Result<Self, Self::Rejection> {
        Ok(Self::from_extensions(&request.extensions))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_in_one_ipv6_network_share_a_rate_limit_key() {
        let client_ip = |address: &str| {
            let mut request = Extensions::new();
            request.insert(ConnectInfo(address.parse::<SocketAddr>().expect("an address")));
            ClientIp::from_extensions(&request).0.expect("the address was inserted")
        };
        assert_eq!(client_ip("[2001:db8:1:2::1]:7"), client_ip("[2001:db8:1:2:ffff::9]:8"));
        assert_ne!(client_ip("[2001:db8:1:2::1]:7"), client_ip("[2001:db8:1:3::1]:7"));
        assert_eq!(client_ip("[::ffff:10.0.0.1]:7"), client_ip("10.0.0.1:8"));
    }
}

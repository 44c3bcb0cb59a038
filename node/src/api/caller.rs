//! Axum extractors that identify the client: the authenticated user and device, and the source IP
//! address.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::request::Parts as RequestParts;
use axum::http::{Extensions, HeaderMap, header};
use proto::{Problem, ProblemCode};
use transport::ConnectionPermit;
use transport::client_listener::address_bucket;

use super::ApiState;
use super::problems::ApiError;
use super::throttle::RequestThrottle;
use crate::auth::tokens::Identity;

/// The user and device behind a valid bearer token whose session still exists. Extracting it also
/// applies their rate limits.
pub(crate) struct Caller(pub(super) Identity);

impl FromRequestParts<Arc<ApiState>> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(
        request: &mut RequestParts,
        state: &Arc<ApiState>,
    ) -> Result<Self, ApiError> {
        let token = bearer_token(&request.headers)
            .ok_or_else(|| Problem::from_code(ProblemCode::Unauthenticated))?;
        let verified = state.authenticator.verify_token(token).await?;
        state.authenticator.ensure_session(&verified).await?;
        let identity = verified.identity().clone();
        mark_connection_authenticated(&request.extensions, identity.user.as_str());
        if let Some(throttle) = request.extensions.get::<RequestThrottle>() {
            throttle.charge_caller(state, &identity).await?;
        }
        Ok(Self(identity))
    }
}

/// Tells the listener that this request's connection is authenticated as `account`.
pub(crate) fn mark_connection_authenticated(request: &Extensions, account: &str) {
    if let Some(permit) = request.get::<ConnectionPermit>() {
        permit.authenticate(account);
    }
}

/// Returns the token of an `Authorization: Bearer` header. The scheme is case-insensitive (RFC
/// 9110, 11.1).
pub(crate) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// The client's IP address, if the listener recorded it, normalised as for connection limits (IPv6
/// by its /64 prefix).
pub(crate) struct ClientIp(pub(super) Option<IpAddr>);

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

//! Who calls: the bearer of an access token whose session exists, and from which address.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::request::Parts as RequestParts;
use axum::http::{Extensions, header};
use proto::{Problem, ProblemCode};
use transport::client_plane::counted_as;

use super::Parts;
use super::meter::Meter;
use super::problems::Failure;
use super::tokens::Identity;

/// An authenticated caller.
pub(super) struct Caller(pub(super) Identity);

impl FromRequestParts<Arc<Parts>> for Caller {
    type Rejection = Failure;

    async fn from_request_parts(
        request: &mut RequestParts,
        parts: &Arc<Parts>,
    ) -> Result<Self, Failure> {
        let token = bearer(request).ok_or_else(|| Problem::of(ProblemCode::Unauthenticated))?;
        let claimed = parts.claimed(token).await?;
        parts.settle(&claimed).await?;
        let who = claimed.who().clone();
        if let Some(meter) = request.extensions.get::<Meter>() {
            meter.caller(parts, &who).await?;
        }
        Ok(Self(who))
    }
}

/// The token of an `Authorization: Bearer` header; the scheme's case does not matter (RFC 9110, 11.1).
fn bearer(request: &RequestParts) -> Option<&str> {
    let value = request.headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Where a request came from, if the client plane said so, as it counts connections.
pub(super) struct Address(pub(super) Option<IpAddr>);

impl Address {
    /// Of a request with these extensions.
    pub(super) fn of(request: &Extensions) -> Self {
        let from = request.get::<ConnectInfo<SocketAddr>>();
        Self(from.map(|ConnectInfo(address)| counted_as(address.ip())))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Address {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(
        request: &mut RequestParts,
        _state: &S,
    ) -> Result<Self, Self::Rejection> {
        Ok(Self::of(&request.extensions))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_has_many_addresses_of_one_network_has_one_allowance() {
        let of = |address: &str| {
            let mut request = Extensions::new();
            request.insert(ConnectInfo(address.parse::<SocketAddr>().expect("an address")));
            Address::of(&request).0.expect("it was said")
        };
        assert_eq!(of("[2001:db8:1:2::1]:7"), of("[2001:db8:1:2:ffff::9]:8"));
        assert_ne!(of("[2001:db8:1:2::1]:7"), of("[2001:db8:1:3::1]:7"));
        assert_eq!(of("[::ffff:10.0.0.1]:7"), of("10.0.0.1:8"));
    }
}

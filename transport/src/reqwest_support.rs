//! The `reqwest` settings and error handling that all HTTP clients in this crate share.

use std::{error::Error, io};

use reqwest::{ClientBuilder, redirect, retry};

/// Some firewalls refuse a request without a `User-Agent`.
const USER_AGENT: &str = concat!("synod/", env!("CARGO_PKG_VERSION"));

/// Returns a builder for a client that follows no redirects and never repeats a request that it has
/// started to send.
///
/// The ALPN list of `tls` determines the HTTP versions. The client uses the proxy that the
/// environment names, unless the caller turns that off.
pub(crate) fn client_builder(tls: &rustls::ClientConfig) -> ClientBuilder {
    let builder = ClientBuilder::new();
    // Disable the TCP user timeout. By default it drops a connection whose peer reads nothing for
    // 30 s, but timeouts are for the callers to set.
    #[cfg(any(target_os = "android", target_os = "linux"))]
    let builder = builder.tcp_user_timeout(None);
    builder
        .tls_backend_preconfigured(tls.clone())
        .redirect(redirect::Policy::none())
        .retry(retry::never())
        .user_agent(USER_AGENT)
}

/// Returns the innermost source of `error`. The outer messages do not say what went wrong.
pub(crate) fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    // Unwrap an `io::Error` explicitly, because `io::Error::source` skips the error that it wraps.
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(wrapped) => root_cause(wrapped),
        None => error.source().map_or(error, root_cause),
    }
}

/// Describes the cause of `error` without the URL, which may contain a secret.
pub(crate) fn describe(error: reqwest::Error) -> String {
    if error.is_timeout() {
        "connection timed out".to_owned()
    } else {
        root_cause(&error.without_url()).to_string()
    }
}

//! Outgoing HTTP requests to external servers.
//!
//! This module defines the trait of the HTTP client, which the client in `transport` implements in
//! production. It also signs requests as specified by [Standard
//! Webhooks](https://www.standardwebhooks.com).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chat::Timestamp;
use futures::future::BoxFuture;
use ring::hmac;
use transport::outgoing::{Client, Error, Request, Response};

/// An HTTP client for external servers. It never retries and always returns in bounded time.
pub trait OutgoingHttp: Send + Sync + 'static {
    /// Sends one request. See [`Client::send`].
    fn send(&self, request: Request) -> BoxFuture<'static, Result<Response, Error>>;

    /// Sends one request to a server that is called very often. See [`Client::send_pooled`].
    fn send_pooled(&self, request: Request) -> BoxFuture<'static, Result<Response, Error>> {
        self.send(request)
    }

    /// Fetches the first part of a web page or an image. See [`Client::get`]. The default
    /// implementation treats every site as unreachable.
    fn get(
        &self,
        _request: Request,
        _bytes_max: usize,
    ) -> BoxFuture<'static, Result<Response, Error>> {
        Box::pin(async { Err(Error::Unreachable("this client fetches no pages".to_owned())) })
    }
}

impl OutgoingHttp for Client {
    fn send(&self, request: Request) -> BoxFuture<'static, Result<Response, Error>> {
        let client = self.clone();
        Box::pin(async move { Client::send(&client, request).await })
    }

    fn send_pooled(&self, request: Request) -> BoxFuture<'static, Result<Response, Error>> {
        let client = self.clone();
        Box::pin(async move { Client::send_pooled(&client, request).await })
    }

    fn get(
        &self,
        request: Request,
        bytes_max: usize,
    ) -> BoxFuture<'static, Result<Response, Error>> {
        let client = self.clone();
        Box::pin(async move { Client::get(&client, request, bytes_max).await })
    }
}

/// An [`OutgoingHttp`] for simulations, for which every server is unreachable.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoOutgoingHttp;

impl OutgoingHttp for NoOutgoingHttp {
    fn send(&self, _request: Request) -> BoxFuture<'static, Result<Response, Error>> {
        Box::pin(async { Err(Error::Unreachable("outgoing requests are disabled".to_owned())) })
    }
}

/// Formats a webhook's secret as the Standard Webhooks libraries expect it.
pub fn format_secret(secret: &[u8]) -> String {
    format!("whsec_{}", STANDARD.encode(secret))
}

/// Builds a request whose signature is the HMAC-SHA256 of `<id>.<timestamp>.<body>`.
pub fn signed_request(
    url: &str,
    secret: &[u8],
    id: String,
    now: Timestamp,
    body: String,
) -> Request {
    let timestamp = (now.0 / 1000).to_string();
    let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret));
    [&id, ".", &timestamp, ".", &body].iter().for_each(|part| mac.update(part.as_bytes()));
    let headers = vec![
        ("content-type", "application/json".to_owned()),
        ("user-agent", "synod-webhook/1".to_owned()),
        ("webhook-id", id),
        ("webhook-timestamp", timestamp),
        ("webhook-signature", format!("v1,{}", STANDARD.encode(mac.sign()))),
    ];
    Request { url: url.to_owned(), headers, body: body.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example that the reference libraries of Standard Webhooks test with.
    #[test]
    fn signature_matches_the_reference_example() {
        let secret = STANDARD.decode("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").expect("base64");
        assert_eq!(format_secret(&secret), "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw");
        let id = "msg_p5jXN8AQM9LWM0D4loKWxJek";
        let body = r#"{"test": 2432232314}"#;
        let now = Timestamp(1_614_265_330_000);
        let request = signed_request("", &secret, id.to_owned(), now, body.to_owned());
        let signature = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=".to_owned();
        assert!(request.headers.contains(&("webhook-signature", signature)));
    }
}

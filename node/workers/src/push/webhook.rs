//! Webhook requests: one signed JSON object per notification.
//!
//! `X-Synod-Signature: v1=<hex>` is the HMAC-SHA256 of `<X-Synod-Timestamp>.<body>`. The key is the
//! registration's secret in the text form that the client received. The timestamp is the time of
//! the attempt, so that a receiver can reject replayed requests.

use bytes::Bytes;
use chat::Timestamp;
use ring::hmac;
use transport::outgoing::Request;

/// Formats a webhook secret as the client receives it, in lower-case hex.
pub fn format_webhook_secret(secret: &[u8; 32]) -> String {
    hex::encode(secret)
}

pub(super) fn build_request(url: &str, secret: &[u8; 32], body: Bytes, now: Timestamp) -> Request {
    let timestamp = (now.0 / 1000).to_string();
    let signature = sign(secret, &timestamp, &body);
    let headers = vec![
        ("content-type", "application/json".to_owned()),
        ("user-agent", "synod-push/1".to_owned()),
        ("x-synod-timestamp", timestamp),
        ("x-synod-signature", format!("v1={signature}")),
    ];
    Request { url: url.to_owned(), headers, body }
}

fn sign(secret: &[u8; 32], timestamp: &str, body: &[u8]) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, format_webhook_secret(secret).as_bytes());
    let mut context = hmac::Context::with_key(&key);
    context.update(timestamp.as_bytes());
    context.update(b".");
    context.update(body);
    hex::encode(context.sign().as_ref())
}

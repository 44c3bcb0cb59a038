//! Request builders for the Apple Push Notification service (APNs) and Firebase Cloud Messaging
//! (FCM).
//!
//! APNs requires HTTP/2, which the HTTP client negotiates.

use std::collections::BTreeMap;

use bytes::Bytes;
use chat::Timestamp;
use ring::signature::RsaKeyPair;
use runtime::config::{ApnsConfig, FcmConfig};
use serde::Deserialize;
use serde_json::{Value, json};
use transport::outgoing::{Request, Response};

use super::bearer::{BearerToken, JwtSigner, pem_to_der};
use super::content::{Correction, PushContent};
use super::vapid;

/// How long the services store a notification for an offline device.
const TTL_SECONDS: u64 = 24 * 3600;
/// Lifetime of an FCM token, which is the maximum that Google accepts.
const FCM_TOKEN_LIFETIME_SECONDS: u64 = 3600;

/// The mobile push services configured on this node.
#[derive(Default)]
pub struct PushServices {
    /// Apple's push service, if it is configured.
    pub apns: Option<ApnsClient>,
    /// Google's push service, if it is configured.
    pub fcm: Option<FcmClient>,
}

/// Builds requests for APNs.
pub struct ApnsClient {
    bearer: BearerToken,
    topic: String,
    url: String,
}

impl ApnsClient {
    /// Creates a client from the contents of a `.p8` key file.
    ///
    /// # Errors
    /// A description of the problem, if the key is invalid.
    pub fn new(config: &ApnsConfig, pem: &str) -> Result<Self, String> {
        let pair = pem_to_der(pem).and_then(|der| vapid::parse_key_pair(&der));
        let pair =
            pair.ok_or("push.apns.key: expected a P-256 private key in PKCS#8 PEM format")?;
        let header = json!({ "alg": "ES256", "kid": config.key_id });
        let team = config.team.clone();
        let claims = move |now: u64| json!({ "iss": team, "iat": now });
        let bearer = BearerToken::new(JwtSigner::P256(pair), header, claims);
        Ok(Self { bearer, topic: config.topic.clone(), url: config.url.clone() })
    }

    pub(super) fn build_request(
        &self,
        token: &str,
        content: &PushContent,
        mut payload: Value,
        now: Timestamp,
    ) -> Option<Request> {
        let mut headers = vec![
            ("authorization", self.bearer.authorization(now)?),
            ("content-type", "application/json".to_owned()),
            ("apns-topic", self.topic.clone()),
        ];
        headers.extend(apns_headers(content, now));
        payload["aps"] = content.aps();
        let url = format!("{}/3/device/{token}", self.url);
        Some(Request { url, headers, body: Bytes::from(payload.to_string()) })
    }

    /// Returns whether the response says that the device token is no longer valid.
    pub(super) fn is_gone(response: &Response) -> bool {
        let reason = || proto::json::from_slice::<Value>(&response.body).unwrap_or_default();
        response.status == 410 || response.status == 400 && reason()["reason"] == "BadDeviceToken"
    }
}

/// Returns the headers that say how to deliver `content` (Apple, "Sending notification requests to
/// APNs").
///
/// Apple requires the type `alert` for a push that sets the badge, and priority 5 for a background
/// push.
fn apns_headers(content: &PushContent, now: Timestamp) -> BTreeMap<&'static str, String> {
    let is_background = content.correction == Some(Correction::Withdraw) && content.badge.is_none();
    let mut headers = BTreeMap::from([
        ("apns-push-type", if is_background { "background" } else { "alert" }.to_owned()),
        ("apns-priority", if content.correction.is_some() { "5" } else { "10" }.to_owned()),
        ("apns-expiration", (now.0 / 1000 + TTL_SECONDS).to_string()),
    ]);
    headers.extend(content.conversation.map(|id| ("apns-collapse-id", id.to_string())));
    headers
}

/// Builds requests for the FCM HTTP v1 API.
pub struct FcmClient {
    bearer: BearerToken,
    project: String,
    url: String,
}

/// The fields that are needed from a Google service account file.
#[derive(Deserialize)]
struct ServiceAccount {
    project_id: String,
    client_email: String,
    private_key_id: String,
    private_key: String,
}

impl FcmClient {
    /// Creates a client from the contents of a service account file.
    ///
    /// # Errors
    /// A description of the problem, if the file is invalid.
    pub fn new(config: &FcmConfig, file: &str) -> Result<Self, String> {
        let account: ServiceAccount =
            proto::json::from_str(file).map_err(|error| format!("push.fcm.account: {error}"))?;
        let pair =
            pem_to_der(&account.private_key).and_then(|der| RsaKeyPair::from_pkcs8(&der).ok());
        let pair =
            pair.ok_or("push.fcm.account: expected an RSA private key in PKCS#8 PEM format")?;
        let header = json!({ "alg": "RS256", "typ": "JWT", "kid": account.private_key_id });
        let email = account.client_email;
        let audience = format!("{}/", config.url);
        let claims = move |now: u64| {
            let expires_at = now + FCM_TOKEN_LIFETIME_SECONDS;
            json!({ "iss": email, "sub": email, "aud": audience, "iat": now, "exp": expires_at })
        };
        let bearer = BearerToken::new(JwtSigner::Rsa(pair), header, claims);
        Ok(Self { bearer, project: account.project_id, url: config.url.clone() })
    }

    pub(super) fn build_request(
        &self,
        token: &str,
        content: &PushContent,
        payload: Value,
        now: Timestamp,
    ) -> Option<Request> {
        // FCM accepts only string values in `data`.
        let fields = payload.as_object().into_iter().flatten();
        let data: serde_json::Map<String, Value> =
            fields.map(|(name, value)| (name.clone(), json!(value_to_string(value)))).collect();
        // Send corrections, which are silent, with normal priority. Android lowers the priority of
        // an app whose high-priority messages show no notification.
        let priority = if content.correction.is_none() { "HIGH" } else { "NORMAL" };
        let collapse_key = content.conversation.map_or("badge".to_owned(), |id| id.to_string());
        let android = json!({
            "priority": priority,
            "ttl": format!("{TTL_SECONDS}s"),
            "collapse_key": collapse_key,
        });
        // FCM uses the `apns` block when it delivers to an iPhone, and adds `data` to that payload.
        let apns =
            json!({ "headers": apns_headers(content, now), "payload": { "aps": content.aps() } });
        let message = json!({ "token": token, "data": data, "android": android, "apns": apns });
        let body = json!({ "message": message });
        let headers = vec![
            ("authorization", self.bearer.authorization(now)?),
            ("content-type", "application/json".to_owned()),
        ];
        let url = format!("{}/v1/projects/{}/messages:send", self.url, self.project);
        Some(Request { url, headers, body: Bytes::from(body.to_string()) })
    }

    /// Returns whether the response says that the device token is no longer valid.
    pub(super) fn is_gone(response: &Response) -> bool {
        let contains =
            |needle: &[u8]| response.body.windows(needle.len()).any(|part| part == needle);
        response.status == 404 && contains(b"UNREGISTERED")
    }
}

fn value_to_string(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, body: &'static str) -> Response {
        Response {
            status,
            retry_after: None,
            body: Bytes::from_static(body.as_bytes()),
            ..Response::default()
        }
    }

    #[test]
    fn only_device_token_errors_end_a_registration() {
        assert!(ApnsClient::is_gone(&response(410, r#"{"reason":"Unregistered"}"#)));
        assert!(ApnsClient::is_gone(&response(400, r#"{"reason":"BadDeviceToken"}"#)));
        assert!(!ApnsClient::is_gone(&response(400, r#"{"reason":"BadTopic"}"#)));
        assert!(!ApnsClient::is_gone(&response(404, r#"{"reason":"BadPath"}"#)));
        let unregistered = r#"{"error":{"details":[{"errorCode":"UNREGISTERED"}]}}"#;
        assert!(FcmClient::is_gone(&response(404, unregistered)));
        assert!(!FcmClient::is_gone(&response(404, r#"{"error":{"status":"NOT_FOUND"}}"#)));
    }
}

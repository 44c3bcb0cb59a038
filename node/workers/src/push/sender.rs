//! Sends one push notification to one target of any kind, and classifies the response.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chat::{PushId, PushNotification, PushRegistration, PushTarget, UserId};
use proto::time::rfc3339;
use runtime::clock::{Clock, Entropy};
use runtime::outgoing::OutgoingHttp;
use serde_json::{Value, json};
use transport::outgoing::{self, Error, Request, Response};

use super::content::PushContent;
use super::services::{ApnsClient, FcmClient, PushServices};
use super::vapid::VapidKeySource;
use super::web_push::{self, SubscriptionKeys};
use super::webhook;

/// The result of one push attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PushResult {
    /// The target accepted the notification.
    Accepted,
    /// The target no longer exists.
    Gone,
    /// The attempt failed for this reason. The target may have requested a minimum retry delay.
    Failed(String, Option<Duration>),
}

/// Builds and sends push requests.
pub(super) struct PushSender {
    pub(super) http: Arc<dyn OutgoingHttp>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) entropy: Arc<dyn Entropy>,
    pub(super) key: VapidKeySource,
    /// The APNs and FCM clients.
    pub(super) services: Arc<PushServices>,
    /// The operator's contact URI, sent as the VAPID `sub` claim.
    pub(super) contact: Option<String>,
}

/// One notification addressed to one registration.
pub(super) struct PushDelivery<'a> {
    pub(super) user: &'a UserId,
    pub(super) push: PushId,
    pub(super) registration: &'a PushRegistration,
    pub(super) number: u64,
    pub(super) notification: PushNotification,
}

impl PushSender {
    /// Makes one delivery attempt.
    pub(super) async fn send(
        &self,
        delivery: &PushDelivery<'_>,
        content: &PushContent,
    ) -> PushResult {
        let target = &delivery.registration.target;
        let mut payload = content.payload();
        if let PushTarget::Webhook { .. } = target {
            payload["seq"] = delivery.number.into();
            payload["userId"] = delivery.user.as_str().into();
            payload["timestamp"] = json!(rfc3339(delivery.notification.at));
        }
        self.attempt(delivery.push, target, self.build_request(target, content, payload)).await
    }

    /// Makes one attempt to send a correction, which is a silent push that updates the
    /// notifications that a phone already shows.
    pub(super) async fn send_correction(
        &self,
        push: PushId,
        target: &PushTarget,
        content: &PushContent,
    ) -> PushResult {
        self.attempt(push, target, self.build_request(target, content, content.payload())).await
    }

    async fn attempt(
        &self,
        push: PushId,
        target: &PushTarget,
        request: Result<Request, String>,
    ) -> PushResult {
        let result = match request {
            Ok(request) => classify_response(target, self.http.send(request).await),
            Err(reason) => PushResult::Failed(reason, None),
        };
        let outcome = match &result {
            PushResult::Accepted => "accepted",
            PushResult::Gone => "gone",
            PushResult::Failed(..) => "failed",
        };
        metrics::counter!("synod_pushes_total", "kind" => target.kind(), "outcome" => outcome)
            .increment(1);
        if let PushResult::Failed(reason, _) = &result {
            tracing::info!(%push, %reason, "push attempt failed");
        }
        result
    }

    fn build_request(
        &self,
        target: &PushTarget,
        content: &PushContent,
        payload: Value,
    ) -> Result<Request, String> {
        let now = self.clock.now();
        match target {
            PushTarget::Webhook { url, secret } => {
                Ok(webhook::build_request(url, secret, Bytes::from(payload.to_string()), now))
            }
            PushTarget::WebPush { endpoint, key, auth } => {
                let keys = SubscriptionKeys { ua_public: key, auth_secret: auth };
                let mut request = self.build_web_push_request(endpoint, keys, &payload)?;
                let topic = content.conversation.map(|id| ("topic", web_push::topic(keys, id)));
                request.headers.extend(topic);
                Ok(request)
            }
            PushTarget::Apns { token } => {
                let apns =
                    self.services.apns.as_ref().ok_or("APNs is not configured on this node")?;
                let request = apns.build_request(token, content, payload, now);
                request.ok_or_else(|| "cannot sign the APNs token".to_owned())
            }
            PushTarget::Fcm { token } => {
                let fcm = self.services.fcm.as_ref().ok_or("FCM is not configured on this node")?;
                let request = fcm.build_request(token, content, payload, now);
                request.ok_or_else(|| "cannot sign the FCM token".to_owned())
            }
        }
    }

    fn build_web_push_request(
        &self,
        endpoint: &str,
        keys: SubscriptionKeys<'_>,
        body: &Value,
    ) -> Result<Request, String> {
        let vapid = self.key.current().ok_or("the cluster has no VAPID key yet")?;
        let audience = outgoing::origin(endpoint).map_err(|error| error.to_string())?;
        let contact = self.contact.as_deref();
        let authorization = vapid.authorization(&audience, contact, self.clock.now());
        let authorization = authorization.ok_or("cannot sign the VAPID token")?;
        let mut salt = [0; 16];
        self.entropy.fill(&mut salt);
        let body = body.to_string();
        web_push::build_request(endpoint, keys, salt, body.as_bytes(), authorization)
            .ok_or_else(|| "the browser's public key is invalid".to_owned())
    }
}

/// Classifies the response to a push request. For a webhook, a 404 may be temporary, so it counts
/// as a failure and does not end the registration.
fn classify_response(target: &PushTarget, response: Result<Response, Error>) -> PushResult {
    let is_gone = |response: &Response| match target {
        PushTarget::Webhook { .. } => response.status == 410,
        PushTarget::WebPush { .. } => matches!(response.status, 404 | 410),
        PushTarget::Apns { .. } => ApnsClient::is_gone(response),
        PushTarget::Fcm { .. } => FcmClient::is_gone(response),
    };
    match response {
        Ok(response) if (200..300).contains(&response.status) => PushResult::Accepted,
        Ok(response) if is_gone(&response) => PushResult::Gone,
        Ok(response) => {
            PushResult::Failed(format!("HTTP status {}", response.status), response.retry_after)
        }
        Err(error) => PushResult::Failed(error.to_string(), None),
    }
}

//! Registers this device for push notifications. See `docs/reference/push-notifications.md`.

use api_types::push::{CreatedPushRegistration, PushRegistrationList};
use serde::{Deserialize, Serialize};
use serde_json::json;
use transport::http::Method;

use super::shared::{delete_request, json_request};
use super::{Messenger, Result, values};
use crate::rest::{RestRequest, encode_segment, parse};

const PUSH_PATH: &str = "/v1/push";
/// The store key under which the id and the target of the last push registration are saved. They
/// are kept locally because the cluster never returns a registration's target.
const STORED_KEY: &str = "push";

/// Push notifications. The cluster sends them while no device of the user is in the foreground, and
/// [`read_notification`](super::read_notification) supplies their text.
///
/// ```no_run
/// # use synod_client::messenger::*;
/// # async fn example(messenger: Messenger, token: String) -> Result<()> {
/// messenger.push().register(PushTarget::Fcm { token }).await?;
/// messenger.set_background(true).await; // when the user leaves the app
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Push(pub(super) Messenger);

/// Where this device's notifications go. The operator must have configured that service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PushTarget {
    /// Apple's push service.
    Apns {
        /// The device token, in hexadecimal.
        token: String,
    },
    /// Firebase Cloud Messaging.
    Fcm {
        /// The registration token.
        token: String,
    },
    /// A Web Push endpoint (RFC 8030), as UnifiedPush provides on Android. It needs no configuration.
    WebPush {
        /// Its HTTPS URL.
        endpoint: String,
        /// The device's public key, in base64url.
        p256dh: String,
        /// The authentication secret, in base64url.
        auth: String,
    },
}

impl Push {
    /// Makes `target` the only destination of this device's notifications.
    ///
    /// Call it at each start, and whenever the system issues a new token. It changes nothing if the
    /// target is registered already.
    pub async fn register(&self, target: PushTarget) -> Result<()> {
        let (shared, client) = (&self.0.shared, self.0.shared.client()?);
        let stored: Option<(String, PushTarget)> = values::load(&client, STORED_KEY).await?;
        let current = stored.filter(|(_, old)| *old == target).map(|(id, _)| id);
        if self.remove_all_but(current.as_deref()).await? {
            return Ok(());
        }
        let body = match &target {
            PushTarget::Apns { token } => json!({ "kind": "apns", "token": token }),
            PushTarget::Fcm { token } => json!({ "kind": "fcm", "token": token }),
            PushTarget::WebPush { endpoint, p256dh, auth } => {
                json!({ "kind": "webpush", "endpoint": endpoint, "p256dh": p256dh, "auth": auth })
            }
        };
        let request =
            RestRequest { idempotent: false, ..json_request(Method::POST, PUSH_PATH, &body) };
        let created: CreatedPushRegistration = parse(&shared.fetch_bytes(request).await?)?;
        values::write(&client, vec![values::put(STORED_KEY, &(created.id.0, target))]).await
    }

    /// Stops this device's notifications. Signing out does that too.
    pub async fn unregister(&self) -> Result<()> {
        self.remove_all_but(None).await.map(drop)
    }

    /// Removes this device's registrations, except the one with the id `kept`. Returns whether a
    /// registration with that id exists.
    async fn remove_all_but(&self, kept: Option<&str>) -> Result<bool> {
        let shared = &self.0.shared;
        let device = shared.client()?.credentials().device.to_string();
        let list: PushRegistrationList = shared.fetch_json(PUSH_PATH).await?;
        let mut has_kept = false;
        for registration in list.registrations.iter().filter(|it| it.device_id.0 == device) {
            if Some(registration.id.0.as_str()) == kept {
                has_kept = true;
            } else {
                shared
                    .send_request(delete_request(format!(
                        "{PUSH_PATH}/{}",
                        encode_segment(&registration.id)
                    )))
                    .await?;
            }
        }
        Ok(has_kept)
    }
}

//! Push registrations.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::scalars::{DateTime, DeviceId, PushId};

/// How notifications are delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum PushKind {
    /// A signed HTTPS request.
    Webhook,
    /// Web Push (RFC 8030).
    WebPush,
    /// Apple Push Notification service.
    Apns,
    /// Firebase Cloud Messaging.
    Fcm,
}

impl From<&chat::PushTarget> for PushKind {
    fn from(target: &chat::PushTarget) -> Self {
        match target {
            chat::PushTarget::Webhook { .. } => Self::Webhook,
            chat::PushTarget::WebPush { .. } => Self::WebPush,
            chat::PushTarget::Apns { .. } => Self::Apns,
            chat::PushTarget::Fcm { .. } => Self::Fcm,
        }
    }
}

/// Registers a target for push notifications.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum CreatePushRequest {
    /// A webhook.
    Webhook(WebhookTarget),
    /// A browser's push subscription.
    WebPush(WebPushTarget),
    /// An Apple device.
    Apns(DeviceTokenTarget),
    /// An Android device.
    Fcm(DeviceTokenTarget),
}

/// A webhook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WebhookTarget {
    /// The HTTPS URL of the webhook. At most 1024 bytes.
    #[schema(format = "uri")]
    pub url: String,
}

/// A browser's push subscription.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct WebPushTarget {
    /// The endpoint URL of the subscription. At most 1024 bytes.
    #[schema(format = "uri")]
    pub endpoint: String,
    /// The subscription's uncompressed P-256 public key, in base64url.
    #[schema(pattern = "^B[A-P][A-Za-z0-9_-]{84}[AEIMQUYcgkosw048]=?$")]
    pub p256dh: String,
    /// The subscription's authentication secret: 16 bytes in base64url.
    #[schema(pattern = "^[A-Za-z0-9_-]{21}[AQgw](==)?$")]
    pub auth: String,
}

/// A mobile device.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct DeviceTokenTarget {
    /// The APNs or FCM device token.
    #[schema(pattern = "^[A-Za-z0-9_:.-]{1,1024}$")]
    pub token: String,
}

/// A new push registration.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct CreatedPushRegistration {
    /// The registration.
    pub id: PushId,
    /// How notifications are delivered.
    pub kind: PushKind,
    /// Webhooks only: the secret with which notifications are signed. It is not shown again.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 64, nullable = false)]
    pub secret: Option<String>,
}

/// A push registration, without its secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PushRegistration {
    /// The registration.
    pub id: PushId,
    /// How notifications are delivered.
    pub kind: PushKind,
    /// The device whose session owns the registration.
    pub device_id: DeviceId,
    /// When it was created.
    pub created_at: DateTime,
    /// The sequence number of this registration's latest notification.
    pub last: u64,
    /// Notifications up to this number were delivered or abandoned.
    pub done: u64,
    /// The number of abandoned notifications that are kept.
    pub dead_letters: usize,
    /// The URL of the webhook. Absent for other kinds of registration.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = "uri", max_length = 1024, nullable = false)]
    pub url: Option<String>,
}

/// A user's push registrations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PushRegistrationList {
    /// Ordered by id.
    #[schema(max_items = 10)]
    pub registrations: Vec<PushRegistration>,
    /// The VAPID public key for browser subscriptions; null until the cluster has generated it.
    #[schema(max_length = 100, required)]
    pub application_server_key: Option<String>,
}

/// Resends push notifications.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplayRequest {
    /// The number of the first notification to resend.
    #[schema(minimum = 1)]
    pub from: u64,
}

/// The notifications that will be resent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplayRange {
    /// The number of the first notification that will be resent. This is the requested number, or
    /// that of the oldest retained notification if that is higher.
    pub from: u64,
    /// The number of the latest notification.
    pub last: u64,
}

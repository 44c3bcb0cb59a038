//! The `[push]` section: timing, retries and providers of push notifications.

use std::path::PathBuf;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::require;

/// How this node sends push notifications to offline users.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PushConfig {
    /// Grace period for a message to be delivered before its recipient is sent a push notification,
    /// in milliseconds.
    pub grace_ms: u64,
    /// Delay before the first retry of a failed notification, in milliseconds. It doubles with each
    /// further failure.
    pub retry_min_ms: u64,
    /// Maximum delay between retries, in milliseconds. The default is two hours.
    pub retry_max_ms: u64,
    /// Number of attempts after which a notification is given up and becomes a dead letter. With
    /// the default retry delays, the default number of attempts takes about half a day.
    pub attempts_max: u32,
    /// Age at which a notification becomes a dead letter regardless of the number of attempts, in
    /// milliseconds. The default is one day.
    pub give_up_after_ms: u64,
    /// PEM file with the CA certificates used to verify webhooks and push services. Defaults to the
    /// system's trust store.
    pub ca_file: Option<PathBuf>,
    /// A `mailto:` or `https:` URL at which Web Push services can contact this cluster's operator
    /// (RFC 8292, section 2.1).
    pub contact: Option<String>,
    /// Whether webhook URLs may use plain HTTP. By default they must use HTTPS.
    pub allow_plain: bool,
    /// Whether webhook URLs may point to private networks or to this machine. Off by default,
    /// because it lets users make the node send requests to internal services.
    pub allow_private: bool,
    /// Apple Push Notification service (APNs). If unset, Apple devices get no notifications.
    pub apns: Option<ApnsConfig>,
    /// Firebase Cloud Messaging (FCM). If unset, FCM devices get no notifications.
    pub fcm: Option<FcmConfig>,
}

/// Credentials for the Apple Push Notification service (APNs).
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ApnsConfig {
    /// The `.p8` file with the APNs signing key from Apple.
    pub key: PathBuf,
    /// The id of the APNs signing key.
    pub key_id: String,
    /// The Apple Developer team id.
    pub team: String,
    /// The app's bundle id, which is sent as the APNs topic.
    pub topic: String,
    /// The base URL of APNs, without a trailing slash. Defaults to the production service,
    /// `https://api.push.apple.com`.
    #[serde(default = "apns_url")]
    pub url: String,
}

/// Credentials for Firebase Cloud Messaging (FCM).
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FcmConfig {
    /// The JSON key file of the Firebase service account.
    pub account: PathBuf,
    /// The base URL of FCM, without a trailing slash. Defaults to `https://fcm.googleapis.com`.
    #[serde(default = "fcm_url")]
    pub url: String,
}

fn apns_url() -> String {
    "https://api.push.apple.com".to_owned()
}

fn fcm_url() -> String {
    "https://fcm.googleapis.com".to_owned()
}

impl Default for PushConfig {
    fn default() -> Self {
        Self {
            grace_ms: 2000,
            retry_min_ms: 1000,
            retry_max_ms: 2 * 3600 * 1000,
            // With the retry delays above, this many attempts take about half a day.
            attempts_max: 18,
            give_up_after_ms: 24 * 3600 * 1000,
            ca_file: None,
            contact: None,
            allow_plain: false,
            allow_private: false,
            apns: None,
            fcm: None,
        }
    }
}

impl PushConfig {
    /// Returns `grace_ms` as a duration.
    pub fn grace_period(&self) -> Duration {
        Duration::from_millis(self.grace_ms)
    }

    /// Returns the kinds of push target that this node can deliver to.
    pub fn supported_targets(&self) -> SupportedTargets {
        let Self { allow_plain, allow_private, ref apns, ref fcm, .. } = *self;
        SupportedTargets { apns: apns.is_some(), fcm: fcm.is_some(), allow_plain, allow_private }
    }

    /// Returns the section's paths, to be resolved against the config file's directory.
    pub(super) fn paths_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let apns = self.apns.iter_mut().map(|apns| &mut apns.key);
        let fcm = self.fcm.iter_mut().map(|fcm| &mut fcm.account);
        self.ca_file.iter_mut().chain(apns).chain(fcm)
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        require(self.attempts_max > 0, "push.attempts_max: must be at least 1")?;
        require(
            0 < self.retry_min_ms && self.retry_min_ms <= self.retry_max_ms,
            "push.retry_min_ms: must be between 1 and push.retry_max_ms",
        )
    }
}

/// The kinds of push targets that this node supports, used to validate new registrations.
#[derive(Debug, Clone, Copy, Default)]
pub struct SupportedTargets {
    /// APNs is configured.
    pub apns: bool,
    /// FCM is configured.
    pub fcm: bool,
    /// Plain HTTP is allowed.
    pub allow_plain: bool,
    /// Private network addresses are allowed.
    pub allow_private: bool,
}

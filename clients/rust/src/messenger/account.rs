//! The user's own account: profile, password, privacy, devices, and signing out.

use api_types::accounts::SessionList;
use api_types::cluster::Policy as ApiPolicy;
use api_types::erasure::{DeleteAccountRequest, MessagePolicy};
use api_types::users::{UserPolicies, UserSettings};
use chat::DeviceId;
use proto::time::parse_rfc3339;
use serde_json::json;
use transport::http::Method;

use super::shared::{delete_request, exchange, json_request};
use super::users::avatar_request;
use super::{Messenger, Result, SynodError};
use crate::rest::RestRequest;

const SETTINGS_PATH: &str = "/v1/users/me/settings";

/// The signed-in user's account. These calls need the network.
///
/// ```no_run
/// # use synod_client::messenger::*;
/// # async fn example(messenger: Messenger) -> Result<()> {
/// let account = messenger.account();
/// account.set_display_name("Alice Ahmed").await?;
/// for device in account.devices().await?.iter().filter(|device| !device.is_current) {
///     account.sign_out_device(&device.id).await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Account(pub(super) Messenger);

/// A device on which the user is signed in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    /// Its id.
    pub id: String,
    /// The name that it gave when it signed in.
    pub name: String,
    /// When it signed in, in Unix milliseconds.
    pub created_at_ms: u64,
    /// When it was last active, in Unix milliseconds.
    pub last_seen_ms: u64,
    /// Whether it is this device.
    pub is_current: bool,
}

/// What the user hides from other users.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PrivacySettings {
    /// Whether senders see their messages only as delivered, and never as read.
    pub hides_read: bool,
    /// Whether the user hides their online status from everyone.
    pub hides_presence: bool,
}

/// What the cluster's operator allows users to do. Applications should hide the controls for
/// actions that are not allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policies {
    /// Who may start a direct conversation.
    pub start_direct: Policy,
    /// Who may create a group.
    pub create_group: Policy,
    /// Who may make messages disappear.
    pub set_retention: Policy,
    /// Who may turn end-to-end encryption on.
    pub start_encryption: Policy,
    /// Who may set a user's display name and avatar.
    pub set_profile: Policy,
    /// Whether the cluster makes link previews.
    pub has_link_previews: bool,
}

/// Who may do something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// Every user.
    Anyone,
    /// Only a user who shares a group with the user whom the action concerns.
    Contacts,
    /// Only the application's backend.
    Backend,
    /// Nobody.
    Nobody,
}

impl Account {
    /// Sets the name that others see.
    pub async fn set_display_name(&self, name: &str) -> Result<()> {
        let body = json!({ "displayName": name });
        self.0.shared.send_request(json_request(Method::PUT, "/v1/users/me/profile", &body)).await
    }

    /// Sets the avatar to a PNG, JPEG or WebP image of up to 64 KiB, or removes it.
    pub async fn set_avatar(&self, image: Option<Vec<u8>>) -> Result<()> {
        self.0.shared.send_request(avatar_request("/v1/users/me/avatar".to_owned(), image)?).await
    }

    /// Changes the password, and signs the user's other devices out.
    ///
    /// # Errors
    /// The code `wrong_credentials`.
    pub async fn change_password(&self, old_password: &str, new_password: &str) -> Result<()> {
        let body = json!({ "oldPassword": old_password, "newPassword": new_password });
        // This request must not be retried. A retry after a success would be refused, because the
        // old password is no longer right.
        let request = RestRequest {
            idempotent: false,
            ..json_request(Method::PUT, "/v1/users/me/password", &body)
        };
        self.0.shared.send_request(request).await
    }

    /// Returns the user's privacy settings.
    pub async fn privacy(&self) -> Result<PrivacySettings> {
        let settings: UserSettings = self.0.shared.fetch_json(SETTINGS_PATH).await?;
        Ok(PrivacySettings {
            hides_read: settings.hide_read,
            hides_presence: settings.hide_presence,
        })
    }

    /// Replaces the user's privacy settings.
    pub async fn set_privacy(&self, settings: PrivacySettings) -> Result<()> {
        let body =
            json!({ "hideRead": settings.hides_read, "hidePresence": settings.hides_presence });
        self.0.shared.send_request(json_request(Method::PUT, SETTINGS_PATH, &body)).await
    }

    /// Returns what the cluster's operator allows users to do. While offline, it returns the
    /// cluster's last answer.
    pub async fn policies(&self) -> Result<Policies> {
        let policies: UserPolicies =
            self.0.shared.get_or_stored("/v1/policies", "policies").await?;
        let convert = |policy| match policy {
            ApiPolicy::Anyone => Policy::Anyone,
            ApiPolicy::Contacts => Policy::Contacts,
            ApiPolicy::Backend => Policy::Backend,
            ApiPolicy::Nobody => Policy::Nobody,
        };
        Ok(Policies {
            start_direct: convert(policies.start_direct),
            create_group: convert(policies.create_group),
            set_retention: convert(policies.set_retention),
            start_encryption: convert(policies.start_encryption),
            set_profile: convert(policies.set_profile),
            has_link_previews: policies.link_previews,
        })
    }

    /// Returns the devices on which the user is signed in: at most ten.
    pub async fn devices(&self) -> Result<Vec<Device>> {
        let list: SessionList = self.0.shared.fetch_json("/v1/sessions").await?;
        let millis = |time: &str| parse_rfc3339(time).unwrap_or_default().0;
        let device = |session: api_types::accounts::Session| Device {
            created_at_ms: millis(&session.created_at),
            last_seen_ms: millis(&session.last_seen),
            id: session.device_id.0,
            name: session.device_name,
            is_current: session.current,
        };
        Ok(list.sessions.into_iter().map(device).collect())
    }

    /// Ends the session of another device.
    pub async fn sign_out_device(&self, device_id: &str) -> Result<()> {
        let id: DeviceId =
            device_id.parse().map_err(|error| SynodError::invalid("device_id", error))?;
        self.0.shared.send_request(delete_request(format!("/v1/sessions/{id}"))).await
    }

    /// Ends this device's session, stops the client, and deletes its messages, its keys and
    /// whatever is still queued. Call `KeyBackup::would_lose_history` first, to check whether
    /// history would be lost. A messenger without a directory deletes nothing.
    ///
    /// If the cluster cannot be reached, nothing is deleted, because the session would remain open
    /// and push notifications would keep arriving.
    pub async fn sign_out(&self) -> Result<()> {
        self.end_session(delete_request("/v1/sessions/current")).await
    }

    /// Deletes the account permanently, and then does what `sign_out` does.
    ///
    /// `password` is needed if the account has one. With `erases_messages`, the user's messages and
    /// files are deleted for everybody.
    pub async fn delete(&self, password: Option<String>, erases_messages: bool) -> Result<()> {
        let messages =
            Some(if erases_messages { MessagePolicy::Erase } else { MessagePolicy::Keep });
        let body = json!(DeleteAccountRequest { password, messages });
        self.end_session(json_request(Method::DELETE, "/v1/users/me", &body)).await
    }

    async fn end_session(&self, request: RestRequest<'static>) -> Result<()> {
        let messenger = self.0.clone();
        let end = |shared: std::sync::Arc<super::Shared>| async move {
            shared.activity.lock().is_signing_out = true;
            let is_sign_out = request.body.is_none();
            // The session may have ended already, possibly through an earlier attempt to sign out.
            // Treat that as success.
            let send = |client| async move {
                match exchange(&client, &request).await {
                    Err(error) if is_sign_out && error.ends_session() => Ok(()),
                    response => response.map(drop),
                }
            };
            match shared.with_online_client(send).await {
                Ok(()) => {}
                Err(SynodError::SignedOut { .. }) if is_sign_out => {}
                Err(error) => {
                    shared.activity.lock().is_signing_out = false;
                    return Err(error);
                }
            }
            messenger.stop().await;
            let Some(session) = &shared.session else { return Ok(()) };
            session.erase().await
        };
        self.0.shared.detach(end).await
    }
}

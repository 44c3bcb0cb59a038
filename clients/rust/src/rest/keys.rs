//! Executes the MLS layer's key requests over the REST API.

use std::collections::BTreeSet;

use api_types::conversations::Conversation;
use api_types::encryption::{EncryptionState, KeyPackageList};
use api_types::groups::Group;
use api_types::key_backup::KeyBackupPage;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chat::{ConversationId, DeviceId, GroupId, UserId};
use e2ee::backup::identity_entry_id;
use e2ee::{DeviceIdentity, DeviceList, KeyRequest, KeyResponse, PackageSelection};
use proto::frame::SendTarget;
use transport::http::Method;

use super::response::invalid_response;
use super::{RestClient, RestRequest, encode_segment};
use crate::conversation_list::is_gone;
use crate::encryption::listed_recipient;
use crate::key_backup::ENTRIES_PATH;
use crate::{Credentials, RestError, entropy};

impl RestClient {
    /// Executes a key request. Errors are mapped to a refused or unavailable response.
    pub(crate) async fn execute_key_request(
        &self,
        credentials: &Credentials,
        request: KeyRequest,
    ) -> KeyResponse {
        let response = match request {
            KeyRequest::PublishPackage(package) => self.publish_package(credentials, package).await,
            KeyRequest::FetchGroupInfo(id) => self.fetch_group_info(credentials, id).await,
            KeyRequest::FetchDevices { user, needs_identity } => {
                let list = self.fetch_devices(&credentials.access_token, &user, needs_identity);
                list.await.map(KeyResponse::Devices)
            }
            KeyRequest::FetchRoster(id, peer, packages) => {
                self.fetch_roster(credentials, id, peer, packages).await
            }
        };
        match response {
            Ok(response) => response,
            // Treat a rejected token as a temporary failure. The client's connection also detects
            // the expired token and refreshes it, so a retry can succeed.
            Err(error) if error.ends_session() => KeyResponse::Unavailable,
            Err(RestError::Refused { status: 400..=499, problem }) => match problem.known_code() {
                Some(code) if is_gone(code) => KeyResponse::Gone(code),
                _ => KeyResponse::Refused,
            },
            Err(_) => KeyResponse::Unavailable,
        }
    }

    async fn publish_package(
        &self,
        credentials: &Credentials,
        package: Vec<u8>,
    ) -> Result<KeyResponse, RestError> {
        let path = "/v1/sessions/current/key-package".to_owned();
        let bearer = Some(credentials.access_token.as_str());
        let body = Some(Bytes::from(package));
        let request = RestRequest { body, ..RestRequest::new(Method::PUT, path, bearer) };
        self.execute(request).await.map(|_| KeyResponse::Published)
    }

    async fn fetch_group_info(
        &self,
        credentials: &Credentials,
        id: ConversationId,
    ) -> Result<KeyResponse, RestError> {
        let path = format!("/v1/conversations/{id}/encryption");
        match self.fetch_json::<EncryptionState>(&credentials.access_token, &path).await {
            Err(error) if error.code().is_some_and(is_gone) => Err(error),
            // The conversation exists, but has no MLS group.
            Err(RestError::Refused { status: 404, .. }) => Ok(KeyResponse::NotEncrypted),
            Err(error) => Err(error),
            Ok(state) => Ok(KeyResponse::Encrypted {
                epoch: state.epoch,
                group_info: decode_base64(&state.group_info)?,
                is_handshake_hidden: state.handshake_hidden,
            }),
        }
    }

    async fn fetch_roster(
        &self,
        credentials: &Credentials,
        id: ConversationId,
        recipient: Option<SendTarget>,
        packages: PackageSelection,
    ) -> Result<KeyResponse, RestError> {
        let recipient = match recipient {
            Some(recipient) => recipient,
            None => self.resolve_recipient(credentials, id).await?,
        };
        let members = match recipient.clone() {
            SendTarget::Receiver(user) => BTreeSet::from([credentials.user.clone(), user]),
            SendTarget::Group(group) => self.fetch_members(credentials, &group).await?,
            SendTarget::Conversation(_) => return Ok(KeyResponse::Refused),
        };
        let selected = match packages {
            PackageSelection::AllMembers => members.clone(),
            PackageSelection::Users(users) => users.intersection(&members).cloned().collect(),
        };
        let mut found = Vec::new();
        for user in selected {
            found.extend(self.fetch_packages(&credentials.access_token, &user).await?);
        }
        Ok(KeyResponse::Roster { recipient, members, packages: found })
    }

    /// Returns the key packages of `user`, each with the device that published it.
    async fn fetch_packages(
        &self,
        token: &str,
        user: &UserId,
    ) -> Result<Vec<(DeviceIdentity, Vec<u8>)>, RestError> {
        let path = format!("/v1/users/{}/key-packages", encode_segment(user.as_str()));
        let list: KeyPackageList = self.fetch_json(token, &path).await?;
        let mut found = Vec::new();
        for item in list.key_packages.into_iter().take(DeviceList::PACKAGES_MAX) {
            let device: DeviceId = item.device_id.parse().map_err(invalid_response)?;
            let publisher = DeviceIdentity { user: user.clone(), device };
            found.push((publisher, decode_base64(&item.key_package)?));
        }
        Ok(found)
    }

    /// Executes [`KeyRequest::FetchDevices`].
    pub(crate) async fn fetch_devices(
        &self,
        token: &str,
        user: &UserId,
        needs_identity: bool,
    ) -> Result<DeviceList, RestError> {
        let mut list = DeviceList::parse(user, &self.fetch_packages(token, user).await?);
        if needs_identity && !list.has_identity() {
            // Check whether the key backup has an entry for this user's identity. The query matches
            // entry ids by prefix, but one result is enough, because an exact match sorts before
            // all longer ids.
            let id = identity_entry_id(user);
            let path = format!("{ENTRIES_PATH}?prefix={}&limit=1", encode_segment(&id));
            let is_backed_up = match self.fetch_json::<KeyBackupPage>(token, &path).await {
                Err(RestError::Refused { status: 404, .. }) => false,
                page => page?.entries.iter().any(|entry| entry.id == id),
            };
            list.no_backup_at = (!is_backed_up).then(entropy::unix_time_ms);
        }
        Ok(list)
    }

    async fn fetch_members(
        &self,
        credentials: &Credentials,
        group: &GroupId,
    ) -> Result<BTreeSet<UserId>, RestError> {
        let path = format!("/v1/groups/{}", encode_segment(group.as_str()));
        let group: Group = self.fetch_json(&credentials.access_token, &path).await?;
        let members = group.members.iter();
        members.map(|member| UserId::parse(&member.user_id).map_err(invalid_response)).collect()
    }

    /// Returns the user or group of a conversation, from its entry in the user's list.
    async fn resolve_recipient(
        &self,
        credentials: &Credentials,
        id: ConversationId,
    ) -> Result<SendTarget, RestError> {
        let path = format!("/v1/conversations/{id}");
        let mut entry: Conversation = self.fetch_json(&credentials.access_token, &path).await?;
        crate::conversation_ids::check_entry(&mut entry, &credentials.user, Some(id))?;
        let to = listed_recipient(entry.user_id.as_deref(), entry.group_id.as_deref());
        Ok(to.map_or(SendTarget::Conversation(id), SendTarget::from))
    }
}

fn decode_base64(text: &str) -> Result<Vec<u8>, RestError> {
    STANDARD.decode(text).map_err(invalid_response)
}

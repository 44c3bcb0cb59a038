//! The REST requests that the keyring asks for, and their responses.

use std::time::Duration;

use chat::{ConversationId, UserId};
use e2ee::{DeviceIdentity, DeviceList, KeyRequest, KeyResponse, PackageSelection};
use proto::frame::SendTarget;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use wasm_bindgen::prelude::*;

use crate::device::Device;
use crate::values::{Peer, Result, from_js, time, user};

/// A key request in the form that JavaScript receives. Which fields are set depends on `kind`.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    number: u32,
    kind: &'static str,
    package: Option<ByteBuf>,
    id: Option<String>,
    peer: Option<Peer>,
    of: Option<Vec<String>>,
    user: Option<String>,
    needs_identity: bool,
}

/// A response in the form that JavaScript passes in. Which fields are set depends on its kind.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Response {
    kind: String,
    epoch: f64,
    group_info: ByteBuf,
    is_handshake_hidden: bool,
    members: Vec<String>,
    user: String,
    packages: Vec<Package>,
    no_backup_at: Option<f64>,
}

#[derive(Deserialize)]
struct Package {
    user: String,
    device: String,
    bytes: ByteBuf,
}

impl Response {
    /// Returns the key packages, except those for which the node gave a malformed publisher name.
    fn packages(&self) -> Vec<(DeviceIdentity, Vec<u8>)> {
        let convert = |it: &Package| {
            let user = UserId::parse(&it.user).ok()?;
            Some((DeviceIdentity { user, device: it.device.parse().ok()? }, it.bytes.to_vec()))
        };
        self.packages.iter().filter_map(convert).collect()
    }

    fn devices(&self, owner: &UserId) -> DeviceList {
        let mut list = DeviceList::parse(owner, &self.packages());
        list.no_backup_at = self.no_backup_at.map(|at| at as u64);
        list
    }

    fn convert(self, request: &KeyRequest) -> KeyResponse {
        match (self.kind.as_str(), request) {
            ("published", _) => KeyResponse::Published,
            ("notEncrypted", _) => KeyResponse::NotEncrypted,
            ("encrypted", _) => KeyResponse::Encrypted {
                epoch: self.epoch as u64,
                group_info: self.group_info.into_vec(),
                is_handshake_hidden: self.is_handshake_hidden,
            },
            ("devices", KeyRequest::FetchDevices { user, .. }) => {
                KeyResponse::Devices(self.devices(user))
            }
            ("roster", KeyRequest::FetchRoster(id, recipient, _)) => KeyResponse::Roster {
                recipient: recipient.clone().unwrap_or(SendTarget::Conversation(*id)),
                members: self.members.iter().filter_map(|it| UserId::parse(it).ok()).collect(),
                packages: self.packages(),
            },
            ("refused", _) => KeyResponse::Refused,
            _ => KeyResponse::Unavailable,
        }
    }
}

/// Converts a `devices` response that was requested by the application instead of by the keyring.
pub fn device_list(response: JsValue) -> Result<DeviceList> {
    let response: Response = from_js(response)?;
    Ok(response.devices(&user(&response.user)?))
}

#[wasm_bindgen]
impl Device {
    #[wasm_bindgen(js_name = onResponse)]
    pub fn on_response(&mut self, now: f64, number: u32, response: JsValue) {
        let Some(request) = self.requests.remove(&number) else { return };
        if let KeyRequest::FetchGroupInfo(id) | KeyRequest::FetchRoster(id, ..) = &request {
            self.touch_id(*id);
        }
        // Fall back to a default response if parsing fails. It can fail because a node controls not
        // only the values in the response but also their types.
        let response = from_js::<Response>(response).unwrap_or_default().convert(&request);
        // Ignore an error. If the response is unusable, the keyring repeats the request by itself.
        let _ = self.keys.handle_response(time(now), &request, response);
    }
}

impl Device {
    pub(crate) fn next_requests(
        &mut self,
        now: Duration,
        count_max: usize,
        behind: &[ConversationId],
    ) -> Vec<Request> {
        let mut requests = Vec::new();
        while requests.len() < count_max {
            let next = self.keys.next_request(now, behind).or_else(|| self.keys.next_lookup(now));
            let Some(next) = next else { break };
            self.last_request = self.last_request.wrapping_add(1);
            self.requests.insert(self.last_request, next.clone());
            requests.push(describe(self.last_request, next));
        }
        requests
    }
}

fn describe(number: u32, request: KeyRequest) -> Request {
    let empty = Request { number, ..Request::default() };
    match request {
        KeyRequest::PublishPackage(package) => {
            Request { kind: "publish", package: Some(package.into()), ..empty }
        }
        KeyRequest::FetchGroupInfo(id) => {
            Request { kind: "groupInfo", id: Some(id.to_string()), ..empty }
        }
        KeyRequest::FetchRoster(id, recipient, selection) => Request {
            kind: "roster",
            id: Some(id.to_string()),
            peer: recipient.and_then(Peer::of),
            of: match selection {
                PackageSelection::AllMembers => None,
                PackageSelection::Users(users) => {
                    Some(users.iter().map(ToString::to_string).collect())
                }
            },
            ..empty
        },
        KeyRequest::FetchDevices { user, needs_identity } => {
            Request { kind: "devices", user: Some(user.to_string()), needs_identity, ..empty }
        }
    }
}

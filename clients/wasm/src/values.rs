//! Converts the values that many calls share between their JavaScript and Rust forms.

use std::str::FromStr;
use std::time::Duration;

use chat::{ConversationId, GroupId, UserId};
use e2ee::NewDevice;
use proto::frame::SendTarget;
use proto::frames;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use wasm_bindgen::JsValue;

/// The result of an exported call. An error is thrown as a JavaScript exception. If it is a string,
/// it means a bug or a failure of the store. If it is an object, it is a [`Refusal`].
pub type Result<T = JsValue> = std::result::Result<T, JsValue>;

/// An error for the user. The SDK chooses its text by the code.
#[derive(Serialize)]
struct Refusal {
    code: &'static str,
}

pub fn refusal(code: &'static str) -> JsValue {
    to_js(&Refusal { code }).unwrap_or_else(|error| error)
}

pub fn failure(error: impl std::fmt::Display) -> JsValue {
    JsValue::from_str(&error.to_string())
}

pub fn to_js(value: &impl Serialize) -> Result {
    serde_wasm_bindgen::to_value(value).map_err(failure)
}

pub fn from_js<T: DeserializeOwned>(value: JsValue) -> Result<T> {
    serde_wasm_bindgen::from_value(value).map_err(failure)
}

pub fn parse<T: FromStr>(text: &str) -> Result<T> {
    text.parse().map_err(|_| failure("an id is malformed"))
}

pub fn user(name: &str) -> Result<UserId> {
    UserId::parse(name).map_err(failure)
}

pub fn time(milliseconds: f64) -> Duration {
    Duration::from_millis(milliseconds as u64)
}

/// A user or a chat group.
#[derive(Serialize, Deserialize)]
pub struct Peer {
    kind: String,
    name: String,
}

impl Peer {
    pub fn of(target: SendTarget) -> Option<Peer> {
        match target {
            SendTarget::Receiver(user) => Some(Peer::new("direct", user.as_str())),
            SendTarget::Group(group) => Some(Peer::new("group", group.as_str())),
            SendTarget::Conversation(_) => None,
        }
    }

    fn new(kind: &str, name: &str) -> Peer {
        Peer { kind: kind.to_owned(), name: name.to_owned() }
    }

    /// Returns the receiver and group fields for a message to this peer. One of the two is empty.
    pub fn into_names(self) -> (String, String) {
        if self.kind == "group" { (String::new(), self.name) } else { (self.name, String::new()) }
    }

    /// Returns the target for sending to this peer. The peer's name comes from a node and may be
    /// invalid. In that case the target names no user or group, only the conversation `id`.
    pub fn target(&self, id: ConversationId) -> SendTarget {
        let target = if self.kind == "group" {
            GroupId::parse(&self.name).ok().map(SendTarget::Group)
        } else {
            UserId::parse(&self.name).ok().map(SendTarget::Receiver)
        };
        target.unwrap_or(SendTarget::Conversation(id))
    }
}

/// A device of a user.
#[derive(Serialize)]
pub struct UserDevice {
    user: String,
    device: String,
}

pub fn user_devices(devices: Vec<NewDevice>) -> Vec<UserDevice> {
    let convert =
        |it: NewDevice| UserDevice { user: it.user.to_string(), device: it.device.to_string() };
    devices.into_iter().map(convert).collect()
}

/// The device that signed a message. `check` is the number of a `SignerCheck`.
#[derive(Serialize, Deserialize)]
pub struct Signer {
    device: String,
    key: String,
    check: i32,
}

impl Signer {
    pub fn of(signer: &frames::Signer) -> Signer {
        let device = chat::DeviceId(signer.device).to_string();
        Signer { device, key: hex::encode(&signer.key), check: signer.check }
    }

    pub fn to_frame(&self) -> Result<frames::Signer> {
        let device: chat::DeviceId = parse(&self.device)?;
        let key = hex::decode(&self.key).map_err(failure)?.into();
        Ok(frames::Signer { device: device.0, key, check: self.check })
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Handshake {
    pub commit: ByteBuf,
    pub welcome: ByteBuf,
    pub group_info: ByteBuf,
    pub change: f64,
}

//! End-to-end encryption with MLS (RFC 9420).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chat::{EncryptedPayload, MlsContent};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::scalars::{Base64, DeviceId};

/// An end-to-end encrypted message or an MLS handshake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EncryptedContent {
    /// The epoch in which it was created.
    pub epoch: u64,
    /// An MLS PrivateMessage; either this or `handshake` is present.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub message: Option<Base64>,
    /// A key change that starts the next epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub handshake: Option<Handshake>,
    /// If true, the message triggers no push notification and does not count as unread. Clients set
    /// it for edits and reactions.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub silent: Option<bool>,
}

impl From<&EncryptedPayload> for EncryptedContent {
    fn from(payload: &EncryptedPayload) -> Self {
        let encode = |bytes: &[u8]| Base64(STANDARD.encode(bytes));
        let (message, handshake) = match &payload.content {
            MlsContent::Message(message) => (Some(encode(message)), None),
            MlsContent::Handshake(handshake) => {
                let handshake = Handshake {
                    commit: encode(&handshake.commit),
                    welcome: encode(&handshake.welcome),
                    group_info: encode(&handshake.group_info),
                    change: handshake.change.0,
                };
                (None, Some(handshake))
            }
        };
        Self { epoch: payload.epoch.0, message, handshake, silent: payload.silent.then_some(true) }
    }
}

/// A key change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Handshake {
    /// An MLS PublicMessage; empty in the first handshake of a conversation.
    pub commit: Base64,
    /// An MLS Welcome for the devices that are added.
    pub welcome: Base64,
    /// The MLS GroupInfo of the new epoch.
    pub group_info: Base64,
    /// The number of the latest change of the conversation that the sender has taken into account.
    /// It tells the cluster which list of members the sender knew.
    pub change: u64,
}

/// A last-resort MLS KeyPackage of at most 2 KiB.
#[derive(Debug, ToSchema)]
#[schema(value_type = String, format = Binary, min_length = 1)]
pub struct KeyPackageBytes(pub Vec<u8>);

/// The key package of one device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeyPackage {
    /// The device.
    pub device_id: DeviceId,
    /// An MLS KeyPackage.
    pub key_package: Base64,
}

/// A user's key packages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeyPackageList {
    /// The key package of each signed-in device that has uploaded a key package.
    #[schema(max_items = 10)]
    pub key_packages: Vec<KeyPackage>,
}

/// The encryption state of a conversation as of its latest handshake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EncryptionState {
    /// The current epoch.
    #[schema(minimum = 1)]
    pub epoch: u64,
    /// The sequence of that handshake.
    #[schema(minimum = 1)]
    pub sequence: u64,
    /// The MLS GroupInfo, with which a device can join.
    pub group_info: Base64,
    /// True if the caller will never be sent the latest handshake, because it has expired or was
    /// sent before they joined. A device that is in an earlier epoch must then join again.
    #[serde(default)]
    pub handshake_hidden: bool,
}

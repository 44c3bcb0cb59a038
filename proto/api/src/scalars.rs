//! String types with a documented format.
//!
//! Deserializing one does not check the format. The node parses the text into the corresponding
//! `chat` type, because the problem that it reports depends on the endpoint.

use std::ops::Deref;

use proto::json::AnyValue;
use serde::de::IntoDeserializer as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use utoipa::ToSchema;

/// Implements conversions for each string type: `Deref` to `str`, and `From` for each of the listed
/// source types. `From` uses the source's `Display`.
macro_rules! string_conversions {
    ($($name:ident: [$($source:ty),*]),+ $(,)?) => {$(
        impl Deref for $name {
            type Target = str;

            fn deref(&self) -> &str {
                &self.0
            }
        }

        $(impl From<$source> for $name {
            fn from(value: $source) -> Self {
                Self(value.to_string())
            }
        })*
    )+};
}

string_conversions! {
    Name: [&chat::UserId, &chat::GroupId],
    ChosenName: [&chat::UserId],
    ConversationId: [chat::ConversationId],
    CanonicalId: [chat::CanonicalId],
    DeviceId: [chat::DeviceId],
    PushId: [chat::PushId],
    AssetId: [chat::AssetId],
    ChangeId: [],
    InvitationToken: [],
    DateTime: [],
    Base64: [],
    CertificateHash: [],
    Custom: [&chat::CustomData],
}

/// A user or group id: up to 255 printable ASCII characters without spaces, but not `.` or `..`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(pattern = "^(?![.][.]?$)[!-~]{1,255}$", examples("alice"))]
pub struct Name(pub String);

/// An id that a person chooses: up to 64 letters, digits and `._=+/-`, but not `.` or `..`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(pattern = "^([A-Za-z0-9_=+/-]|[.](?![.]?$))[A-Za-z0-9._=+/-]{0,63}$", examples("alice"))]
pub struct ChosenName(pub String);

/// A conversation id. It starts with the slot number, which is below 0x4000.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(pattern = "^[0-3][0-9a-f]{31}$")]
pub struct ConversationId(pub String);

/// The permanent id of a message: conversation id and sequence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(pattern = "^[0-3][0-9a-f]{31}-[1-9][0-9]{0,18}$")]
pub struct CanonicalId(pub String);

/// The id of a signed-in device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(pattern = "^(?!0{16}$)[0-9a-f]{16}$")]
pub struct DeviceId(pub String);

/// The id of a push registration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(pattern = "^[0-9a-f]{16}$")]
pub struct PushId(pub String);

/// The id of a stored file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(pattern = "^[0-9a-f]{32}$")]
pub struct AssetId(pub String);

/// A client-chosen id of a change: no control characters, at most 128 bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(pattern = "^[^\\u0000-\\u001f\\u007f-\\u009f]+$")]
pub struct ChangeId(pub String);

/// An invitation token: payload and Ed25519 signature.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(pattern = "^[A-Za-z0-9_-]+[.][A-Za-z0-9_-]{86}$")]
pub struct InvitationToken(pub String);

/// Base64 data that is opaque to the server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(max_length = 524288)]
pub struct Base64(pub String);

/// The SHA-256 digest of a certificate, in base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(pattern = "^[A-Za-z0-9+/]{43}=$")]
pub struct CertificateHash(pub String);

/// The application's own data: any JSON object of up to 8 KiB, returned unchanged.
// The string is JSON text, which `chat::CustomData::parse` validates. Serialize this type directly
// to text. Going through a `serde_json::Value` would sort the keys and round large numbers.
#[derive(Debug, Clone, PartialEq, Eq, ToSchema)]
#[schema(value_type = Object)]
pub struct Custom(pub String);

impl Serialize for Custom {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        proto::json::serialize_raw(&self.0, serializer)
    }
}

/// If the value is a string, its content is treated as JSON text. This lets the node preserve a
/// request's top-level `custom` field exactly, by passing the field's original text as a string.
impl<'de> Deserialize<'de> for Custom {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match AnyValue::deserialize(deserializer)?.0 {
            Value::String(text) => Self(text),
            value => Self(value.to_string()),
        })
    }
}

/// An RFC 3339 timestamp.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(format = DateTime)]
pub struct DateTime(pub String);

impl From<chat::Timestamp> for DateTime {
    fn from(at: chat::Timestamp) -> Self {
        Self(proto::time::rfc3339(at))
    }
}

/// Deserializes an enum from a string only. Serde would also accept `{"variant": null}`.
///
/// # Errors
/// If the value is not the name of a variant.
pub fn variant_name<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    T::deserialize(String::deserialize(deserializer)?.into_deserializer())
}

/// Like [`variant_name`], for a field that may be `null`.
pub(crate) fn optional_variant_name<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let name = Option::<String>::deserialize(deserializer)?;
    name.map(|name| T::deserialize(name.into_deserializer())).transpose()
}

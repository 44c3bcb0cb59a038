//! File uploads and downloads.
//!
//! The types for bodies and headers in this module exist only to describe them in the OpenAPI
//! document. The server does not use those types: it streams the bodies, and parses the headers as
//! HTTP and the tus protocol define them.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::scalars::{AssetId, DateTime};

/// The bytes of a file, or of a part of it.
#[derive(Debug, ToSchema)]
#[schema(value_type = String, format = Binary)]
pub struct FileContent(pub Vec<u8>);

/// A multipart form that contains a file.
#[derive(Debug, ToSchema)]
pub struct FileForm {
    /// The file.
    #[schema(value_type = String, format = Binary)]
    pub file: Vec<u8>,
}

/// A stored file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoredAsset {
    /// The file.
    pub asset_id: AssetId,
    /// The download path; use it as the `attachmentURI` of a message.
    #[schema(pattern = "^/v1[.]0/asset/[0-9a-f]{32}$")]
    pub uri: String,
    /// The size in bytes.
    pub size: u64,
    /// The digest of the content.
    #[schema(pattern = "^[0-9a-f]{64}$")]
    pub sha256: String,
}

/// A link that downloads one file without an `Authorization` header.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AssetLink {
    /// The path, which is valid on every node. Any client with it can read the file.
    pub url: String,
    /// When the link stops working.
    pub expires_at: DateTime,
}

/// An uploaded file that a message refers to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Attachment {
    /// The download path.
    pub uri: String,
    /// The file name, or empty if it was uploaded without one.
    pub name: String,
    /// The media type.
    #[serde(rename = "type")]
    pub media_type: String,
    /// The size in bytes.
    pub size: u64,
}

impl From<&chat::Attachment> for Attachment {
    fn from(file: &chat::Attachment) -> Self {
        let name = file.name.clone();
        let media_type = file.media_type.clone();
        Self { uri: format!("/v1.0/asset/{}", file.asset), name, media_type, size: file.size }
    }
}

/// The headers of a conditional or partial download.
#[derive(Debug, Clone, IntoParams)]
#[into_params(parameter_in = Header)]
pub struct DownloadHeaders {
    /// The range of bytes to return.
    #[param(rename = "Range", nullable = false)]
    pub range: Option<String>,
    /// Ignore `Range` unless the file has this ETag.
    #[param(rename = "If-Range", nullable = false)]
    pub if_range: Option<String>,
    /// Return 304 if the file has one of these ETags.
    #[param(rename = "If-None-Match", nullable = false)]
    pub if_none_match: Option<String>,
}

/// A version of the tus protocol.
#[derive(Debug, Clone, Copy, Serialize, ToSchema)]
pub enum TusVersion {
    /// The only supported version.
    #[serde(rename = "1.0.0")]
    V1,
}

/// The header of every tus request.
#[derive(Debug, Clone, IntoParams)]
#[into_params(parameter_in = Header)]
pub struct TusHeaders {
    /// The protocol version.
    #[param(rename = "Tus-Resumable", inline)]
    pub tus_resumable: TusVersion,
}

/// The headers that create a resumable upload.
#[derive(Debug, Clone, IntoParams)]
#[into_params(parameter_in = Header)]
pub struct CreateUploadHeaders {
    /// The size of the whole file in bytes.
    #[param(rename = "Upload-Length")]
    pub upload_length: u64,
    /// The keys `filename` and `filetype` set the asset's name and media type. At most 4096 bytes.
    #[param(rename = "Upload-Metadata", nullable = false)]
    pub upload_metadata: Option<String>,
    /// The checksum of this request's body: `sha1` or `sha256`, a space, and the digest in base64.
    #[param(rename = "Upload-Checksum", nullable = false)]
    pub upload_checksum: Option<String>,
}

/// The headers of a request that appends data to a resumable upload.
#[derive(Debug, Clone, IntoParams)]
#[into_params(parameter_in = Header)]
pub struct AppendUploadHeaders {
    /// The number of bytes stored so far.
    #[param(rename = "Upload-Offset")]
    pub upload_offset: u64,
    /// The checksum of this request's body: `sha1` or `sha256`, a space, and the digest in base64.
    #[param(rename = "Upload-Checksum", nullable = false)]
    pub upload_checksum: Option<String>,
}

/// Returns the media type of `image` if its first bytes identify it as PNG, JPEG or WebP. These are
/// the formats that avatars and link previews may have.
pub fn image_media_type(image: &[u8]) -> Option<&'static str> {
    if image.starts_with(b"\x89PNG\r\n\x1a\n") {
        Some("image/png")
    } else if image.starts_with(b"\xff\xd8\xff") {
        Some("image/jpeg")
    } else if image.starts_with(b"RIFF") && image.get(8..12) == Some(b"WEBP".as_slice()) {
        Some("image/webp")
    } else {
        None
    }
}

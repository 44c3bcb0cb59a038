//! How browsers reach a node over WebTransport.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::scalars::CertificateHash;

/// A node's WebTransport endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct WebTransportEndpoint {
    /// The URL of a WebTransport session that carries `synod/1` frames.
    #[schema(max_length = 1024)]
    pub url: String,
    /// The hashes of the current and the next certificate; pass them as `serverCertificateHashes`.
    #[schema(max_items = 2)]
    pub certificate_hashes: Vec<CertificateHash>,
}

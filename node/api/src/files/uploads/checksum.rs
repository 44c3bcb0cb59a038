//! The tus checksum extension. A body with a checksum is buffered and verified, and is stored
//! either completely or not at all.

use axum::http::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use futures::stream::{Stream, StreamExt as _};
use proto::{Problem, ProblemCode};
use ring::digest::{Algorithm, SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};

use crate::extract::invalid_field;

/// Supported algorithms. tus requires SHA-1.
pub(super) const ALGORITHMS: &str = "sha1,sha256";
/// Longest `Upload-Checksum` header.
pub(super) const HEADER_BYTES_MAX: usize = 128;
/// Largest body with a checksum, since it is held in memory until verified.
const BODY_BYTES_MAX: usize = 8 << 20;

/// The checksum that a body must have.
pub(super) struct ExpectedChecksum {
    algorithm: &'static Algorithm,
    digest: Vec<u8>,
}

/// Parses `Upload-Checksum`, if present.
///
/// # Errors
/// If the header is malformed or names an unsupported algorithm.
pub(super) fn from_headers(headers: &HeaderMap) -> Result<Option<ExpectedChecksum>, Problem> {
    let Some(value) = headers.get("upload-checksum") else { return Ok(None) };
    let malformed = || {
        invalid_field(
            "Upload-Checksum",
            format!("must be an algorithm ({ALGORITHMS}), a space, and the digest in base64"),
        )
    };
    let text =
        value.to_str().ok().filter(|text| text.len() <= HEADER_BYTES_MAX).ok_or_else(malformed)?;
    let (name, encoded) = text.split_once(' ').ok_or_else(malformed)?;
    let algorithm = match name {
        "sha1" => &SHA1_FOR_LEGACY_USE_ONLY,
        "sha256" => &SHA256,
        _ => return Err(malformed()),
    };
    let digest = STANDARD.decode(encoded.trim()).map_err(|_| malformed())?;
    Ok(Some(ExpectedChecksum { algorithm, digest }))
}

impl ExpectedChecksum {
    /// Reads the whole body and verifies its checksum.
    ///
    /// # Errors
    /// `checksum_mismatch`, `too_large`, or an error of the body stream.
    pub(super) async fn read_verified(
        &self,
        mut body: impl Stream<Item = Result<Bytes, Problem>> + Unpin,
    ) -> Result<Bytes, Problem> {
        let mut buffer = BytesMut::new();
        while let Some(chunk) = body.next().await {
            let chunk = chunk?;
            if buffer.len() + chunk.len() > BODY_BYTES_MAX {
                let detail =
                    format!("a body with a checksum must be at most {BODY_BYTES_MAX} bytes");
                let problem = Problem::new(ProblemCode::TooLarge, detail);
                return Err(problem.with_expected(BODY_BYTES_MAX as u64));
            }
            buffer.extend_from_slice(&chunk);
        }
        if digest(self.algorithm, &buffer).as_ref() == self.digest {
            Ok(buffer.freeze())
        } else {
            Err(Problem::from_code(ProblemCode::ChecksumMismatch))
        }
    }
}

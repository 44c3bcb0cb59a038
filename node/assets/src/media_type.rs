//! Chooses an upload's media type from the declared type and the first bytes of its content.
//!
//! Clients derive the type from the file extension, which is often wrong, so a file is never
//! refused because its content does not match. The content is inspected only if the file is
//! declared as an image, audio or video. Other types are never served inline, and text or
//! ciphertext can happen to start with the signature of any format.

use proto::{Problem, ProblemCode};

/// Number of leading bytes needed to identify a format.
pub(crate) const SNIFF_BYTES: usize = 512;
/// The media type of unknown content (RFC 9110, 8.3).
pub const DEFAULT_MEDIA_TYPE: &str = "application/octet-stream";

/// Checks the syntax of a declared type.
///
/// # Errors
/// `unsupported_media_type` if the type is malformed.
pub(crate) fn validate(media_type: &str) -> Result<(), Problem> {
    let well_formed = essence_of(media_type).split_once('/').is_some_and(|(top_level, subtype)| {
        !top_level.is_empty() && !subtype.is_empty() && !subtype.contains('/')
    });
    let is_printable_and_short = media_type.len() <= chat::limits::MEDIA_TYPE_BYTES_MAX
        && media_type.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    if well_formed && is_printable_and_short {
        return Ok(());
    }
    let detail = "malformed media type; send one such as image/png, or none";
    Err(Problem::new(ProblemCode::UnsupportedMediaType, detail).with_field("Content-Type"))
}

/// Returns `declared`, unless the first bytes of the content contradict it.
pub(crate) fn resolve<'a>(declared: &'a str, head: &[u8]) -> &'a str {
    let essence = essence_of(declared);
    if !is_image_audio_or_video(&essence) || infer::is_mime(head, &essence) {
        return declared;
    }
    let is_detectable = infer::is_mime_supported(&essence);
    let is_image = essence.starts_with("image/");
    match infer::get(head).map(|found| found.mime_type()) {
        Some(found @ ("image/jpeg" | "image/png" | "image/gif" | "image/webp")) => found,
        Some(found) if is_image_audio_or_video(found) => {
            // `infer` knows only one name per container format. For example, it reports
            // `audio/webm` as `video/webm`. So a declared type that `infer` does not know may just
            // be another name for the type that it found.
            let may_be_alias = !is_detectable && is_image == found.starts_with("image/");
            if may_be_alias { declared } else { found }
        }
        // The content is not an image, audio or video, but for example HTML or a program. If the
        // declared type would cause such content to be served inline, replace that type.
        Some(_) if is_safe_inline(declared) => DEFAULT_MEDIA_TYPE,
        // `infer` did not recognize the content. Replace the declared type only if it is an image
        // type that `infer` knows. A declared audio or video type is kept, because those formats
        // have valid variants that `infer` does not recognize.
        None if is_detectable && is_image => DEFAULT_MEDIA_TYPE,
        _ => declared,
    }
}

/// Returns whether a browser may display this type inline. That is true for images, audio and
/// video. The exceptions are vendor formats, and XML formats such as SVG, which can run scripts.
pub fn is_safe_inline(media_type: &str) -> bool {
    let essence = essence_of(media_type);
    // Require exactly one slash, to reject a list of types such as `image/png;,text/html`. Browsers
    // would use the last type in such a list.
    is_image_audio_or_video(&essence)
        && !essence.contains("xml")
        && !essence.contains("/vnd.")
        && media_type.matches('/').count() == 1
}

fn is_image_audio_or_video(essence: &str) -> bool {
    matches!(essence.split_once('/'), Some(("image" | "audio" | "video", _)))
}

/// Returns the type without its parameters, in lower case: its "essence" in the WHATWG MIME
/// Sniffing standard.
fn essence_of(media_type: &str) -> String {
    media_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    const JPEG: &[u8] = b"\xff\xd8\xff\xe0";

    #[test]
    fn contradicted_type_is_replaced() {
        for declared in ["image/png", "image/heic", "image/*", "image/svg+xml", "video/mp4"] {
            assert_eq!(resolve(declared, JPEG), "image/jpeg", "{declared}");
        }
        assert_eq!(resolve("audio/mpeg", b"OggS\0"), "audio/ogg");
        for content in ["", "text", "<html><script>", "<svg/>", "MZ a program"] {
            assert_eq!(resolve("image/png", content.as_bytes()), DEFAULT_MEDIA_TYPE, "{content}");
        }
    }

    #[test]
    fn plausible_type_is_kept() {
        for (declared, content) in [
            ("Image/JPEG; a=b", JPEG),
            (DEFAULT_MEDIA_TYPE, JPEG),
            ("text/csv", b"BMI,age"),
            ("image/svg+xml", b"\n<svg/>"),
            ("image/svg+xml", b"<!-- a comment --><svg/>"),
            ("video/ogg; codecs=theora", b"OggS\0"),
            ("audio/mpeg", b"\0\0\xff\xfa"),
        ] {
            assert_eq!(resolve(declared, content), declared);
        }
    }

    #[test]
    fn malformed_types_are_refused_and_active_ones_are_not_inline() {
        for media_type in ["video/", "png", "", "image/png\n", "a/b/c", "ä/ö"] {
            assert!(validate(media_type).is_err(), "{media_type}");
        }
        for media_type in ["image/svg+xml", "video/x+XML", "text/html", "image/png;,text/html"] {
            assert!(!is_safe_inline(media_type), "{media_type}");
        }
        assert!(is_safe_inline("Image/PNG") && is_safe_inline("video/mp4; codecs=avc1"));
    }
}

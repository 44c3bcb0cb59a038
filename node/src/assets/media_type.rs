//! Validates an upload's declared media type against its magic bytes.
//!
//! Only the image, audio and video formats in a fixed list are checked. Everything else, in
//! particular client-encrypted data (`application/octet-stream`), is accepted unchecked and is
//! therefore never served for inline display.

use proto::{Problem, ProblemCode};

/// Number of leading bytes needed to identify a format.
pub(super) const SNIFF_BYTES: usize = 64;

/// Collects the first bytes of an upload and checks them against its declared type.
#[derive(Debug)]
pub(super) struct MediaTypeValidator {
    media_type: String,
    expected: Option<Signatures>,
    head: Vec<u8>,
}

/// Alternative signatures, of which one must match.
type Signatures = &'static [Signature];

/// An offset and the magic bytes expected there.
#[derive(Debug, Clone, Copy)]
struct Signature(usize, &'static [u8]);

const RIFF: Signatures = &[Signature(0, b"RIFF")];
const OGG: Signatures = &[Signature(0, b"OggS")];
const MATROSKA: Signatures = &[Signature(0, b"\x1a\x45\xdf\xa3")];
const ISO_MEDIA: Signatures = &[
    Signature(4, b"ftyp"),
    Signature(4, b"moov"),
    Signature(4, b"mdat"),
    Signature(4, b"wide"),
    Signature(4, b"free"),
];
const MPEG_AUDIO: Signatures = &[
    Signature(0, b"ID3"),
    Signature(0, b"\xff\xfb"),
    Signature(0, b"\xff\xfa"),
    Signature(0, b"\xff\xf3"),
    Signature(0, b"\xff\xf2"),
    Signature(0, b"\xff\xe3"),
    Signature(0, b"\xff\xe2"),
];
const AAC: Signatures = &[
    Signature(0, b"\xff\xf1"),
    Signature(0, b"\xff\xf9"),
    Signature(4, b"ftyp"),
    Signature(0, b"ADIF"),
];

/// Signatures by media type. The types are IANA's where it has registered one.
const FORMATS: &[(&str, Signatures)] = &[
    ("image/png", &[Signature(0, b"\x89PNG\r\n\x1a\n")]),
    ("image/jpeg", &[Signature(0, b"\xff\xd8\xff")]),
    ("image/jpg", &[Signature(0, b"\xff\xd8\xff")]),
    ("image/gif", &[Signature(0, b"GIF87a"), Signature(0, b"GIF89a")]),
    ("image/webp", &[Signature(8, b"WEBP")]),
    ("image/bmp", &[Signature(0, b"BM")]),
    ("image/tiff", &[Signature(0, b"II*\0"), Signature(0, b"MM\0*")]),
    (
        "image/avif",
        &[Signature(4, b"ftypavif"), Signature(4, b"ftypavis"), Signature(4, b"ftypmif1")],
    ),
    ("image/heic", &[Signature(4, b"ftyp")]),
    ("image/heif", &[Signature(4, b"ftyp")]),
    ("image/jxl", &[Signature(0, b"\xff\x0a"), Signature(4, b"JXL ")]),
    ("image/x-icon", &[Signature(0, b"\0\0\x01\0")]),
    ("image/vnd.microsoft.icon", &[Signature(0, b"\0\0\x01\0")]),
    ("image/svg+xml", &[Signature(0, b"<"), Signature(0, b"\xef\xbb\xbf<")]),
    ("audio/mpeg", MPEG_AUDIO),
    ("audio/mp3", MPEG_AUDIO),
    ("audio/aac", AAC),
    ("audio/mp4", ISO_MEDIA),
    ("audio/x-m4a", ISO_MEDIA),
    ("audio/wav", RIFF),
    ("audio/x-wav", RIFF),
    ("audio/wave", RIFF),
    ("audio/vnd.wave", RIFF),
    ("audio/ogg", OGG),
    ("audio/opus", OGG),
    ("audio/flac", &[Signature(0, b"fLaC")]),
    ("audio/webm", MATROSKA),
    ("audio/amr", &[Signature(0, b"#!AMR")]),
    ("audio/midi", &[Signature(0, b"MThd")]),
    ("audio/aiff", &[Signature(0, b"FORM")]),
    ("audio/3gpp", ISO_MEDIA),
    ("video/mp4", ISO_MEDIA),
    ("video/quicktime", ISO_MEDIA),
    ("video/3gpp", ISO_MEDIA),
    ("video/webm", MATROSKA),
    ("video/x-matroska", MATROSKA),
    ("video/matroska", MATROSKA),
    ("video/ogg", OGG),
    ("video/x-msvideo", RIFF),
    (
        "video/mpeg",
        &[Signature(0, b"\0\0\x01\xba"), Signature(0, b"\0\0\x01\xb3"), Signature(0, b"\x47")],
    ),
    ("video/mp2t", &[Signature(0, b"\x47")]),
];

impl MediaTypeValidator {
    /// Creates a validator for the declared `media_type`.
    ///
    /// # Errors
    /// `unsupported_media_type` if the type is malformed.
    pub(super) fn new(media_type: &str) -> Result<Self, Problem> {
        let essence = essence_of(media_type);
        let well_formed = essence.split_once('/').is_some_and(|(top_level, subtype)| {
            !top_level.is_empty() && !subtype.is_empty() && !subtype.contains('/')
        });
        let is_printable_and_short = media_type.len() <= chat::limits::MEDIA_TYPE_BYTES_MAX
            && media_type.bytes().all(|byte| (b' '..=b'~').contains(&byte));
        if !well_formed || !is_printable_and_short {
            return Err(unsupported("malformed media type"));
        }
        Ok(Self { expected: signatures_for(&essence), media_type: essence, head: Vec::new() })
    }

    /// Feeds the next bytes of the upload.
    ///
    /// # Errors
    /// `unsupported_media_type` if the content does not match the declared type.
    pub(super) fn update(&mut self, bytes: &[u8]) -> Result<(), Problem> {
        let remaining = SNIFF_BYTES - self.head.len();
        if self.expected.is_none() || remaining == 0 {
            return Ok(());
        }
        self.head.extend_from_slice(&bytes[..bytes.len().min(remaining)]);
        if self.head.len() == SNIFF_BYTES { self.finish() } else { Ok(()) }
    }

    /// Checks the bytes collected so far. Call it at the end of the upload.
    ///
    /// # Errors
    /// As for [`MediaTypeValidator::update`].
    pub(super) fn finish(&self) -> Result<(), Problem> {
        let Some(signatures) = self.expected else { return Ok(()) };
        let is_match = |signature: &Signature| {
            let end = signature.0 + signature.1.len();
            self.head.get(signature.0..end).is_some_and(|found| found == signature.1)
        };
        match signatures.iter().any(is_match) {
            true => Ok(()),
            false => Err(unsupported(format!("the content is not {}", self.media_type))),
        }
    }
}

/// Returns whether a browser may display this type inline. True for the validated image, audio and
/// video formats, except SVG, which can run scripts.
pub(crate) fn is_safe_inline(media_type: &str) -> bool {
    let essence = essence_of(media_type);
    essence != "image/svg+xml" && signatures_for(&essence).is_some()
}

/// Returns the type without its parameters, in lower case.
fn essence_of(media_type: &str) -> String {
    media_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Returns the signatures of a known format.
fn signatures_for(essence: &str) -> Option<Signatures> {
    FORMATS.iter().find(|(name, _)| *name == essence).map(|(_, signatures)| *signatures)
}

fn unsupported(detail: impl Into<String>) -> Problem {
    Problem::new(ProblemCode::UnsupportedMediaType, detail).with_field("Content-Type")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn validate(media_type: &str, content: &[u8]) -> Result<(), ProblemCode> {
        let result = MediaTypeValidator::new(media_type).and_then(|mut validator| {
            for byte in content.chunks(1) {
                validator.update(byte)?;
            }
            validator.finish()
        });
        result.map_err(|problem| problem.code)
    }

    #[test]
    fn known_formats_require_their_own_signature() {
        for (media_type, signatures) in FORMATS {
            for signature in *signatures {
                let mut content = vec![0xEE; 100];
                content[signature.0..signature.0 + signature.1.len()].copy_from_slice(signature.1);
                assert_eq!(validate(media_type, &content), Ok(()), "{media_type}");
                assert_eq!(validate(&format!("{media_type}; codecs=x"), &content), Ok(()));
            }
            let rejected = Err(ProblemCode::UnsupportedMediaType);
            assert_eq!(validate(media_type, b"MZ this is a program, not a film"), rejected);
            assert_eq!(validate(media_type, b""), rejected, "{media_type} cannot be empty");
        }
    }

    #[test]
    fn unknown_formats_are_accepted_but_not_shown_inline() {
        for media_type in [
            "application/octet-stream",
            "text/plain; charset=utf-8",
            "image/vnd.adobe.photoshop",
            "video/x-ms-wmv",
            "video/x-flv",
            "audio/x-aiff",
        ] {
            assert_eq!(validate(media_type, b"anything"), Ok(()), "{media_type}");
            assert!(!is_safe_inline(media_type), "{media_type}");
        }
        for media_type in ["video/", "png", "", "image/png\n", "a/b/c", "ä/ö"] {
            assert_eq!(validate(media_type, b"x"), Err(ProblemCode::UnsupportedMediaType));
        }
        assert!(is_safe_inline("Image/PNG") && is_safe_inline("video/mp4; codecs=avc1"));
        assert!(!is_safe_inline("image/svg+xml"), "SVG can run scripts");
    }
}

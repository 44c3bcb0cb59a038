//! Reads, sanitizes and writes the file name of a `Content-Disposition` header (RFC 6266).

use axum::http::{HeaderMap, header};
use chat::limits::FILE_NAME_BYTES_MAX;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use unicode_segmentation::UnicodeSegmentation as _;

use crate::display_name;

/// Longest extension, with its dot, that is preserved when a name is shortened.
const EXTENSION_BYTES_MAX: usize = 16;
/// The characters that are percent-encoded in `filename*` (RFC 8187, 3.2.1).
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');

/// Returns the sanitized file name of a request or form part, which is empty if it has none.
pub(super) fn from_headers(headers: &HeaderMap) -> String {
    let Some(value) = headers.get(header::CONTENT_DISPOSITION) else { return String::new() };
    let value = decode(value.as_bytes());
    let extended = parameter(&value, "filename*").and_then(|value| {
        let encoded = value.splitn(3, '\'').nth(2)?;
        Some(decode(&percent_decode_str(encoded).collect::<Vec<_>>()))
    });
    // In `filename`, browsers write a quotation mark as `%22` but do not escape the percent sign.
    // So only `%22` is replaced, and the name is not percent-decoded.
    let name = extended.or_else(|| Some(parameter(&value, "filename")?.replace("%22", "\"")));
    sanitize(&name.unwrap_or_default())
}

/// Decodes UTF-8 or, failing that, ISO 8859-1.
pub(crate) fn decode(bytes: &[u8]) -> String {
    str::from_utf8(bytes)
        .map_or_else(|_| bytes.iter().copied().map(char::from).collect(), str::to_owned)
}

/// Removes directories, control characters and direction overrides (RFC 6266, 4.3), and shortens the
/// name to [`FILE_NAME_BYTES_MAX`].
pub(crate) fn sanitize(path: &str) -> String {
    let name = display_name::normalize(path.rsplit(['/', '\\']).next().unwrap_or_default());
    let dot = name.rfind('.').filter(|dot| name.len() - dot <= EXTENSION_BYTES_MAX);
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    let fitting = stem
        .grapheme_indices(true)
        .take_while(|(at, grapheme)| at + grapheme.len() + extension.len() <= FILE_NAME_BYTES_MAX);
    let name: String = fitting.map(|(_, grapheme)| grapheme).chain([extension]).collect();
    name.trim_end_matches(['.', ' ']).to_owned()
}

/// Returns the header value for a download, in ASCII. `filename` is the fallback for clients that do
/// not read `filename*` (RFC 6266, appendix D).
pub(super) fn content_disposition(disposition: &str, name: &str) -> String {
    if name.is_empty() {
        return disposition.to_owned();
    }
    let fallback = name.replace(|c| !matches!(c, ' '..='~') || "\"\\%;".contains(c), "_");
    let encoded = utf8_percent_encode(name, ENCODED);
    format!("{disposition}; filename=\"{fallback}\"; filename*=UTF-8''{encoded}")
}

/// Returns the value of a header parameter, which may be quoted. Unlike `multer`, this accepts
/// `filename*`, file names that are not UTF-8, and unquoted boundaries that contain `=`.
pub(super) fn parameter(text: &str, name: &str) -> Option<String> {
    let mut rest = text;
    loop {
        let (key, value) = rest.split_once('=')?;
        let value = value.trim_start();
        let (value, after) = match value.strip_prefix('"') {
            Some(quoted) => {
                // The value ends at the first quotation mark that has no backslash before it.
                // However, browsers do not escape backslashes, so a name that ends in a backslash
                // makes the closing mark look escaped. If every mark looks escaped, use the last
                // one.
                let mut quotes = quoted.match_indices('"').map(|(at, _)| at);
                let end = quotes.find(|at| !quoted.split_at(*at).0.ends_with('\\'));
                quoted.split_at(end.or_else(|| quoted.rfind('"'))?)
            }
            None => value.split_once(';').unwrap_or((value, "")),
        };
        if key.rsplit(';').next()?.trim().eq_ignore_ascii_case(name) {
            return Some(value.trim_end().replace("\\\"", "\""));
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(value: &[u8]) -> String {
        let value = value.try_into().expect("a header value");
        from_headers(&HeaderMap::from_iter([(header::CONTENT_DISPOSITION, value)]))
    }

    #[test]
    fn names_are_decoded_sanitized_and_survive_a_round_trip() {
        for (parameters, name) in [
            ("name=\"f\"; filename=\"März; 100%.csv\"", "März; 100%.csv"),
            ("filename=a; filename*=UTF-8'de'%C3%A4", "ä"),
            ("filename*=ISO-8859-1''%E4", "ä"),
            (r#"filename="a\"b%22.txt""#, "a\"b\".txt"),
            (r#"filename="C:\Users\a.txt""#, "a.txt"),
            (r#"filename="a\""#, ""),
            ("filename=../../etc/passwd", "passwd"),
            ("filename=..", ""),
            ("filename*=UTF-8''a%0D%0Ab:%00c", "a  b: c"),
            ("filename=a\u{202e}gpj.exe", "agpj.exe"),
            ("name=file", ""),
        ] {
            assert_eq!(read(format!("form-data; {parameters}").as_bytes()), name, "{parameters}");
            let written = content_disposition("inline", name);
            assert!(written.is_ascii());
            assert_eq!(read(written.as_bytes()), name);
        }
    }

    #[test]
    fn long_name_keeps_its_extension_and_whole_characters() {
        let name = |letters| "e\u{301}".repeat(letters) + ".csv";
        assert_eq!(sanitize(&name(1000)), name(83));
        assert_eq!(sanitize(&format!("a.{}", "b".repeat(1000))).len(), FILE_NAME_BYTES_MAX);
    }
}

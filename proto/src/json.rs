//! Parses the JSON that clients send, in text frames and in request bodies.

use std::collections::BTreeMap;

use serde_json::Value;
use serde_json::value::RawValue;

/// The length of a `\uXXXX` escape.
const ESCAPE_BYTES: usize = 6;

/// Parses a JSON document, reading each unpaired UTF-16 surrogate escape as U+FFFD.
///
/// JavaScript writes such an escape for a string that was cut inside an emoji. It is valid JSON
/// (RFC 8259, section 8.2), and a browser makes the same replacement when it encodes UTF-8.
/// A byte order mark, which Windows tools write, is ignored (section 8.1).
///
/// # Errors
/// If `bytes` is not valid JSON in UTF-8.
pub fn parse(bytes: &[u8]) -> serde_json::Result<Value> {
    let bytes = strip_byte_order_mark(bytes);
    serde_json::from_slice(bytes)
        .or_else(|_| serde_json::from_slice(&replace_unpaired_surrogates(bytes)))
}

/// Returns the text of the field `name` of a JSON object that [`parse`] accepts. Unlike a [`Value`],
/// it keeps the order of keys and the spelling of numbers.
pub fn raw_field(object: &[u8], name: &str) -> Option<String> {
    let object = replace_unpaired_surrogates(strip_byte_order_mark(object));
    let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(&object).ok()?;
    fields.get(name).map(|value| value.get().to_owned())
}

fn strip_byte_order_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// Keeps every byte at its offset, so that the position in a later syntax error is right.
fn replace_unpaired_surrogates(json: &[u8]) -> Vec<u8> {
    let code_unit_at = |offset: usize| {
        let digits = json.get(offset..offset + ESCAPE_BYTES)?.strip_prefix(b"\\u")?;
        u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
    };
    let mut repaired = json.to_vec();
    let mut offset = 0;
    while offset < json.len() {
        offset += match (code_unit_at(offset), code_unit_at(offset + ESCAPE_BYTES)) {
            (Some(0xD800..=0xDBFF), Some(0xDC00..=0xDFFF)) => 2 * ESCAPE_BYTES,
            (Some(0xD800..=0xDFFF), _) => {
                repaired[offset..offset + ESCAPE_BYTES].copy_from_slice(b"\\ufffd");
                ESCAPE_BYTES
            }
            // The escaped character may be a backslash, which starts no escape.
            _ if json[offset] == b'\\' => 2,
            _ => 1,
        };
    }
    repaired
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::parse;

    #[test]
    fn only_unpaired_surrogates_are_replaced() {
        let parsed = parse(br#"{"\udc00":["a\ud83d","\\ud83d","\\\uD83D\n","\ud83d\ude00"]}"#);
        let expected = json!({ "\u{fffd}": ["a\u{fffd}", "\\ud83d", "\\\u{fffd}\n", "😀"] });
        assert_eq!(parsed.expect("valid JSON"), expected);
        for invalid in [&br#""\ud83d"#[..], br#""\ud83""#, b"\"\xff\"", b"\"\\"] {
            assert!(parse(invalid).is_err(), "{invalid:?}");
        }
    }

    proptest! {
        #[test]
        fn any_javascript_string_is_parsed(
            units in prop::collection::vec(prop_oneof![0xD7F0..0xE010_u16, any::<u16>()], 0..8),
        ) {
            let escapes: Vec<_> = units.iter().map(|unit| format!("\\u{unit:04x}")).collect();
            let parsed = parse(format!("\"{}\"", escapes.concat()).as_bytes());
            prop_assert_eq!(parsed.expect("valid JSON"), json!(String::from_utf16_lossy(&units)));
        }
    }
}

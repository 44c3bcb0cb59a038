//! Parses JSON. All other modules call this one instead of `serde_json`'s parser.
//!
//! The reason is `serde_json`'s feature `raw_value`, which axum turns on. With it, the
//! `Deserialize` of [`Value`] treats the key `$serde_json::private::RawValue` specially: it parses
//! the string under that key as JSON, and fails if the key has any other value. New custom data may
//! not contain that key, but stored data may. This module therefore treats every key
//! as an ordinary key. It also limits a document to fewer than 128 levels of nesting.
//!
//! A field or a collection item that holds arbitrary JSON must be an [`AnyValue`].
//! `cargo xtask verify` enforces this for fields, and a debug assertion enforces it for
//! collections.

use std::any::{Any, TypeId, type_name};
use std::fmt;

use serde::de::{DeserializeOwned, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::ser::{Error as _, SerializeMap as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

/// The prefix of every key that `serde_json` treats specially.
const RESERVED_PREFIX: &str = "$serde_json::private::";
/// The length of a `\uXXXX` escape.
const ESCAPE_BYTES: usize = 6;

/// A [`Value`] that is safe to deserialize from untrusted input.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct AnyValue(pub Value);

impl<'de> Deserialize<'de> for AnyValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor).map(Self)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(AnyValue(item)) = access.next_element()? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some((key, AnyValue(value))) = access.next_entry()? {
            fields.insert(key, value);
        }
        Ok(Value::Object(fields))
    }
}

/// Parses a JSON document into `T`, which may be a [`Value`] but must not contain one.
///
/// # Errors
/// If `bytes` is not valid JSON in UTF-8, is nested too deeply, or does not match `T`.
pub fn from_slice<T: DeserializeOwned + 'static>(bytes: &[u8]) -> serde_json::Result<T> {
    if is_value::<T>() {
        from_value(serde_json::from_slice::<AnyValue>(bytes)?.0)
    } else {
        serde_json::from_slice(bytes)
    }
}

/// Like [`from_slice`], for text.
///
/// # Errors
/// As for [`from_slice`].
pub fn from_str<T: DeserializeOwned + 'static>(text: &str) -> serde_json::Result<T> {
    from_slice(text.as_bytes())
}

/// Like [`from_slice`], for a document that is already parsed.
///
/// # Errors
/// If `value` does not match `T`.
pub fn from_value<T: DeserializeOwned + 'static>(value: Value) -> serde_json::Result<T> {
    if !is_value::<T>() {
        return serde_json::from_value(value);
    }
    let value: Box<dyn Any> = Box::new(value);
    Ok(*value.downcast().expect("`T` is `Value`"))
}

fn is_value<T: 'static>() -> bool {
    let is_value = TypeId::of::<T>() == TypeId::of::<Value>();
    let name = type_name::<T>();
    debug_assert!(is_value || !name.contains(type_name::<Value>()), "use `AnyValue` in {name}");
    is_value
}

/// Returns whether `text` is safe to pass to a library whose types contain a [`Value`]. It is safe
/// if it is valid JSON and none of its strings is a key that `serde_json` reserves.
///
/// The check works on the text, because a parsed [`Value`] keeps only the last of several fields
/// with the same name.
pub fn is_safe_for_value(text: &str) -> bool {
    fn is_safe(text: &str) -> bool {
        match serde_json::from_str::<String>(text) {
            Ok(string) => !string.starts_with(RESERVED_PREFIX),
            Err(_) => raw_items(text).into_iter().all(is_safe),
        }
    }
    // Parse the text first. That rejects deep nesting, and so bounds the recursion of `is_safe`.
    from_str::<Value>(text).is_ok() && is_safe(text)
}

/// Serializes the JSON document `text`.
///
/// A serializer that writes text copies the document unchanged, with one exception: the objects
/// that enclose a reserved key lose their whitespace and any unnecessary escapes in their keys.
///
/// # Errors
/// If `text` is not valid JSON, or the serializer fails.
pub fn serialize_raw<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
    if let Ok(raw) = serde_json::from_str::<&RawValue>(text) {
        return raw.serialize(serializer);
    }
    // Parse the text first. That rejects deep nesting, and so bounds the recursion below.
    from_str::<Value>(text).map_err(S::Error::custom)?;
    ValidText(text.trim_start()).serialize(serializer)
}

/// Valid JSON text that is to be serialized unchanged.
///
/// A [`RawValue`] refuses text that contains a key which `serde_json` reserves. In that case, the
/// text is split into its items, and each item is serialized separately.
struct ValidText<'a>(&'a str);

impl Serialize for ValidText<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if let Ok(raw) = serde_json::from_str::<&RawValue>(self.0) {
            return raw.serialize(serializer);
        }
        let items = raw_items(self.0);
        if self.0.starts_with('[') {
            return serializer.collect_seq(items.into_iter().map(ValidText));
        }
        let mut object = serializer.serialize_map(None)?;
        for field in items.chunks_exact(2) {
            let key: String = from_str(field[0]).map_err(S::Error::custom)?;
            object.serialize_entry(&key, &ValidText(field[1]))?;
        }
        object.end()
    }
}

/// Parses a client's JSON, reading each unpaired UTF-16 surrogate escape as U+FFFD.
///
/// JavaScript writes such an escape for a string that was cut inside an emoji. It is valid JSON
/// (RFC 8259, section 8.2), and a browser makes the same replacement when it encodes UTF-8.
/// A byte order mark, which Windows tools write, is ignored (section 8.1).
///
/// # Errors
/// If `bytes` is not valid JSON in UTF-8.
pub fn parse(bytes: &[u8]) -> serde_json::Result<Value> {
    let bytes = strip_byte_order_mark(bytes);
    from_slice(bytes).or_else(|_| from_slice(&replace_unpaired_surrogates(bytes)))
}

/// Returns the text of the field `name` of a JSON object that [`parse`] accepts. Unlike a [`Value`],
/// it keeps the order of keys and the spelling of numbers.
pub fn raw_field(object: &[u8], name: &str) -> Option<String> {
    let object = replace_unpaired_surrogates(strip_byte_order_mark(object));
    let texts = raw_items(str::from_utf8(&object).ok()?);
    // If several fields have the same name, the last one wins, as in `parse`.
    let is_named =
        |field: &&[&str]| serde_json::from_str::<String>(field[0]).is_ok_and(|key| key == name);
    texts.chunks_exact(2).rfind(is_named).map(|field| field[1].to_owned())
}

/// Returns the text of each item of a valid JSON array, or of each key and value of an object.
pub fn raw_items(mut container: &str) -> Vec<&str> {
    let mut texts = Vec::new();
    while let Some(rest) = container.trim_start().strip_prefix(['[', '{', ',', ':']) {
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        let Some(Ok(_)) = values.next() else { break };
        let (text, rest) = rest.split_at(values.byte_offset());
        texts.push(text.trim_start());
        container = rest;
    }
    texts
}

fn strip_byte_order_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// Replaces unpaired surrogate escapes without moving any byte, so that a later syntax error
/// reports the right position.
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
            // Skip the escaped character too. It may be a second backslash, which does not start an
            // escape.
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

    use super::*;

    #[test]
    fn reserved_keys_of_serde_json_are_ordinary_keys() {
        for key in ["$serde_json::private::RawValue", "$serde_json::private::Number"] {
            for value in [json!("1"), json!("["), json!([null, true, -1, 2, 0.5])] {
                let expected = json!({ key: value });
                for text in [expected.to_string(), expected.to_string().replace('$', "\\u0024")] {
                    assert_eq!(parse(text.as_bytes()).expect("valid"), expected);
                    let converted = serialize_raw(&text, serde_json::value::Serializer);
                    assert_eq!(converted.expect("valid"), expected);
                    let mut written = Vec::new();
                    serialize_raw(&text, &mut serde_json::Serializer::new(&mut written))
                        .expect("valid");
                    assert_eq!(parse(&written).expect("valid"), expected);
                    let outer = format!(r#"{{"{key}":{text},"custom":{text}}}"#);
                    assert_eq!(raw_field(outer.as_bytes(), "custom").as_ref(), Some(&text));
                    assert_eq!(raw_items(&format!("[{text},{text}]")), [&text, &text]);
                    assert_eq!(
                        chat::CustomData::parse_stored(&text).expect("valid").as_str(),
                        text
                    );
                }
                assert_eq!(from_value::<Value>(expected.clone()).expect("valid"), expected);
                assert_eq!(from_value::<AnyValue>(expected.clone()).expect("valid").0, expected);
            }
        }
    }

    #[test]
    fn serde_json_refuses_a_raw_value_inside_another() {
        for key in ["$serde_json::private::RawValue", "\\u0024serde_json::private::RawValue"] {
            let wrap = |inner: &str| format!(r#"[{{ "{key}":{}}}]"#, json!(inner));
            let once = wrap("1");
            assert!(serde_json::from_str::<&RawValue>(&once).is_err());
            assert!(serde_json::from_str::<Value>(&wrap(&once)).is_err());
            // If the reserved key occurs only once, `serde_json` does not fail but misreads the
            // document. That is why `AnyValue` exists.
            assert_eq!(serde_json::from_str::<Value>(&once).expect("valid"), json!([1]));
        }
    }

    #[test]
    fn stored_text_with_the_reserved_key_keeps_its_order_and_numbers() {
        let text =
            r#"{"z":1.50,"a":[{"KEY":{"KEY":"\u005b"},"n":123456789012345678901234},[]],"z":{}}"#;
        let text = text.replace("KEY", "$serde_json::private::RawValue");
        let mut written = Vec::new();
        serialize_raw(&text, &mut serde_json::Serializer::new(&mut written)).expect("valid");
        assert_eq!(str::from_utf8(&written), Ok(&*text));
        assert!(serialize_raw(&text[..text.len() - 1], serde_json::value::Serializer).is_err());
    }

    #[test]
    fn raw_texts_keep_their_spelling_and_lose_the_space_around_them() {
        let items = r#" [ 1e2 ,true,"a,\"]" , {"b": [ ]},null, -0.50] "#;
        assert_eq!(
            raw_items(items),
            ["1e2", "true", r#""a,\"]""#, r#"{"b": [ ]}"#, "null", "-0.50"]
        );
        for empty in ["[]", "{ }", "", "7", r#""[1]""#] {
            assert!(raw_items(empty).is_empty(), "{empty}");
        }
        let object = br#"{"a": 1, "b":"a", "\u0061" : 2.0, "c":3}"#;
        assert_eq!(raw_field(object, "a").as_deref(), Some("2.0"));
        assert_eq!(raw_field(object, "d"), None);
    }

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

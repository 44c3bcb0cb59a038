//! Fuzz targets for deeply nested input, which a fuzzer does not produce by mutating a few
//! kilobytes of bytes.
//!
//! The fuzzer's input is therefore a *recipe* for building a document. Its first byte is a number
//! of rounds. Pairs of bytes follow, each with a kind of layer (such as an array) and a count. Each
//! round wraps the document in all of these layers.

use std::iter::repeat_n;

use super::frames;

/// Once a document has reached this size, no more layers are added to it.
const DOCUMENT_BYTES_MAX: usize = 48 << 10;
/// Maximum number of layers, which keeps building a document fast.
const LAYERS_MAX: usize = 8_000;

/// Returns the kinds of the layers, innermost first.
fn layers(recipe: &[u8]) -> impl Iterator<Item = u8> {
    let (rounds, steps) = recipe.split_first().unwrap_or((&0, &[]));
    let round = steps.chunks_exact(2).flat_map(|step| repeat_n(step[0], step[1].into()));
    repeat_n(round, (*rounds).into()).flatten().take(LAYERS_MAX)
}

/// Builds deeply nested JSON and parses it.
///
/// Each layer of nesting is one of these:
///
/// - An array.
/// - An ordinary object.
/// - An object with a key that `serde_json` reserves. Its value is the inner JSON, quoted as a
///   string.
pub(super) fn json(recipe: &[u8]) {
    let mut text = "1".to_owned();
    let mut depth = 0;
    for kind in layers(recipe) {
        let quote = |key: &str| {
            let escaped = text.replace('\\', "\\u005c").replace('"', "\\u0022");
            format!(r#"{{"{key}":"{escaped}"}}"#)
        };
        (text, depth) = match kind % 5 {
            _ if text.len() >= DOCUMENT_BYTES_MAX => break,
            0 => (["[", &text, "]"].concat(), depth + 1),
            1 => ([r#"{"custom":"#, &text, "}"].concat(), depth + 1),
            2 => (quote("$serde_json::private::RawValue"), 1),
            3 => (quote("\\u0024serde_json::private::RawValue"), 1),
            _ => (quote("$serde_json::private::Number"), 1),
        };
    }
    // Compare the parsed depth with the written depth. This catches a parser that parses JSON
    // inside strings, long before such a parser would overflow the stack.
    let parsed_depth = proto::json::parse(text.as_bytes()).ok().map(|value| {
        let levels = std::iter::successors(Some(&value), |level| {
            level.get(0).or_else(|| level.as_object()?.values().next())
        });
        levels.count() - 1
    });
    assert_eq!(parsed_depth, (depth < 128).then_some(depth), "the depth is as written");
    let _ = chat::CustomData::parse(&text);
    let item = format!(r#"{{"receiverId":"bob","messageId":"m","custom":{text}}}"#);
    frames::session_text(format!(r#"{{"payload":[{item}]}}"#).as_bytes());
}

/// Builds and decodes nested protobuf groups and messages. A layer's kind selects whether it is a
/// group or a message, and its field number.
pub(super) fn binary(recipe: &[u8]) {
    use prost::encoding::{WireType, encode_key, encode_varint};
    let mut bytes = Vec::new();
    for kind in layers(recipe) {
        let mut prefix = Vec::new();
        if kind % 2 == 0 {
            // Use an unknown field number, because a decoder skips the group of an unknown field
            // recursively.
            let field = 1000 + u32::from(kind);
            encode_key(field, WireType::StartGroup, &mut prefix);
            encode_key(field, WireType::EndGroup, &mut bytes);
        } else {
            encode_key(u32::from(kind / 2) + 1, WireType::LengthDelimited, &mut prefix);
            encode_varint(bytes.len() as u64, &mut prefix);
        }
        bytes = [prefix, bytes].concat();
    }
    frames::session_binary(&bytes);
    frames::server_frame(&bytes);
}

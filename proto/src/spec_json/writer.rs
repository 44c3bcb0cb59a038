//! A minimal streaming JSON writer. It inserts commas; the caller is responsible for the structure.

use std::fmt::{Display, Write as _};

use chat::Timestamp;

use super::time;

/// Writes JSON into an in-memory buffer.
#[derive(Debug, Default)]
pub(super) struct JsonWriter {
    out: Vec<u8>,
}

impl JsonWriter {
    pub(super) fn with_capacity(bytes: usize) -> JsonWriter {
        JsonWriter { out: Vec::with_capacity(bytes) }
    }

    pub(super) fn len(&self) -> usize {
        self.out.len()
    }

    pub(super) fn open(&mut self, bracket: u8) {
        debug_assert!(matches!(bracket, b'{' | b'['));
        self.write_separator();
        self.out.push(bracket);
    }

    pub(super) fn close(&mut self, bracket: u8) {
        debug_assert!(matches!(bracket, b'}' | b']'));
        self.out.push(bracket);
    }

    /// Writes an object key, which must be followed by its value. Keys are literals and are not
    /// escaped.
    pub(super) fn key(&mut self, key: &'static str) {
        self.write_separator();
        self.out.push(b'"');
        self.out.extend_from_slice(key.as_bytes());
        self.out.extend_from_slice(b"\":");
    }

    pub(super) fn string(&mut self, value: &str) {
        self.write_separator();
        serde_json::to_writer(&mut self.out, value).expect("writing to a Vec cannot fail");
    }

    /// Writes a string that needs no escaping, such as a hex id or base64.
    pub(super) fn unescaped_string(&mut self, value: impl Display) {
        self.write_separator();
        self.out.push(b'"');
        self.display(value);
        self.out.push(b'"');
    }

    pub(super) fn number(&mut self, value: u64) {
        self.write_separator();
        self.display(value);
    }

    pub(super) fn boolean(&mut self, value: bool) {
        self.write_separator();
        self.out.extend_from_slice(if value { b"true" } else { b"false" });
    }

    pub(super) fn null(&mut self) {
        self.write_separator();
        self.out.extend_from_slice(b"null");
    }

    pub(super) fn timestamp(&mut self, at: Timestamp) {
        self.write_separator();
        self.out.push(b'"');
        time::write(&mut self.out, at);
        self.out.push(b'"');
    }

    /// Writes `"payload":[]`. A client that only supports messages expects a payload in every frame
    /// and ignores the other keys.
    pub(super) fn empty_payload(&mut self) {
        self.key("payload");
        self.open(b'[');
        self.close(b']');
    }

    /// Writes text that is known to be valid JSON.
    pub(super) fn raw(&mut self, json: &str) {
        self.write_separator();
        self.out.extend_from_slice(json.as_bytes());
    }

    /// Writes an existing JSON value.
    pub(super) fn json(&mut self, value: &serde_json::Value) {
        self.write_separator();
        serde_json::to_writer(&mut self.out, value).expect("writing to a Vec cannot fail");
    }

    pub(super) fn finish(self) -> String {
        String::from_utf8(self.out).expect("the writer produces only UTF-8")
    }

    /// Writes a comma, unless the last token was an opening bracket or a key.
    fn write_separator(&mut self) {
        if !matches!(self.out.last(), None | Some(b'{' | b'[' | b':')) {
            self.out.push(b',');
        }
    }

    fn display(&mut self, value: impl Display) {
        struct Adapter<'a>(&'a mut Vec<u8>);
        impl std::fmt::Write for Adapter<'_> {
            fn write_str(&mut self, text: &str) -> std::fmt::Result {
                self.0.extend_from_slice(text.as_bytes());
                Ok(())
            }
        }
        write!(Adapter(&mut self.out), "{value}").expect("writing to a Vec cannot fail");
    }
}

//! The history file format: JSON Lines, with one op per line and Jepsen's field names.
//!
//! Ops contain interned ids. Each id is defined by a line of its own, before its first use:
//!
//! ```text
//! {"define":"device","id":0,"name":"alice/1"}
//! ```
//!
//! Unknown fields are ignored. An invalid line is never skipped: it is an error that gives the line
//! number.

use super::interner::NameKind;
use super::{History, Interner, NEMESIS, Op};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::io::{BufRead, Write};

/// An error while reading or writing a history.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// An I/O error.
    #[error("cannot read or write the history: {0}")]
    Io(#[from] std::io::Error),
    /// A line is not a valid op or name.
    #[error("line {line} of the history is invalid: {reason}")]
    BadLine {
        /// The line number, starting at 1.
        line: u64,
        /// What is wrong with the line.
        reason: String,
    },
}

/// A line that defines an interned id.
#[derive(Serialize, Deserialize)]
struct NameLine {
    define: NameKind,
    id: u32,
    name: Box<str>,
}

/// Writes a history in batches, defining each name once.
#[derive(Debug)]
pub struct HistoryWriter<W> {
    out: W,
    /// The number of names written so far, for each kind.
    written: [u32; NameKind::ALL.len()],
}

impl<W: Write> HistoryWriter<W> {
    /// Starts a history in `out`.
    pub fn new(out: W) -> Self {
        Self { out, written: Default::default() }
    }

    /// Writes the names that were interned since the last call, then `ops`, and flushes. All
    /// batches must come from one interner.
    pub fn append(&mut self, names: &Interner, ops: &[Op]) -> Result<(), HistoryError> {
        for (define, written) in NameKind::ALL.into_iter().zip(&mut self.written) {
            while let Some(name) = names.of_kind(define).get(*written as usize) {
                write_line(&mut self.out, &NameLine { define, id: *written, name: name.clone() })?;
                *written += 1;
            }
        }
        ops.iter().try_for_each(|op| write_line(&mut self.out, op))?;
        Ok(self.out.flush()?)
    }
}

fn write_line(out: &mut impl Write, line: &impl Serialize) -> std::io::Result<()> {
    serde_json::to_writer(&mut *out, line)?;
    out.write_all(b"\n")
}

/// Adds a line to `names` or to `ops`.
fn parse_line(text: &str, names: &mut Interner, ops: &mut Vec<Op>) -> Result<(), String> {
    match serde_json::from_str(text) {
        Ok(op) => {
            check_conversation(text, names)?;
            ops.push(op);
        }
        Err(op_error) => {
            let NameLine { define, id, name } =
                serde_json::from_str(text).map_err(|_| op_error.to_string())?;
            let expected = names.intern(define, &name);
            if id != expected {
                return Err(format!("the name {name:?} has id {id}, expected {expected}"));
            }
        }
    }
    Ok(())
}

/// Rejects an op that refers to a conversation which no earlier line defines. The checkers use
/// conversation ids as indexes, so each id must be in range.
fn check_conversation(text: &str, names: &Interner) -> Result<(), String> {
    #[derive(Deserialize)]
    struct Line {
        value: Fields,
    }
    #[derive(Deserialize)]
    struct Fields {
        conv: usize,
    }
    match serde_json::from_str(text) {
        Ok(Line { value: Fields { conv } }) if conv >= names.conversations_len() => {
            Err(format!("no earlier line defines conversation {conv}"))
        }
        _ => Ok(()),
    }
}

impl History {
    /// Reads a history from JSON lines. Empty lines are skipped.
    pub fn read(mut reader: impl BufRead) -> Result<History, HistoryError> {
        let mut ops = Vec::new();
        let mut names = Interner::default();
        let mut text = String::new();
        let mut line = 0;
        loop {
            text.clear();
            if reader.read_line(&mut text)? == 0 {
                return Ok(History::new(ops, names));
            }
            line += 1;
            if !text.trim().is_empty() {
                parse_line(&text, &mut names, &mut ops)
                    .map_err(|reason| HistoryError::BadLine { line, reason })?;
            }
        }
    }

    /// Writes the history as JSON lines, and flushes `out`.
    pub fn write(&self, out: &mut impl Write) -> Result<(), HistoryError> {
        HistoryWriter::new(out).append(&self.names, &self.ops)
    }

    /// Returns an op as JSON for reports and exports, with names instead of ids and hashes in hex.
    pub(crate) fn readable_op(&self, op: &Op) -> Value {
        let mut value = json!(op);
        self.make_readable("", &mut value);
        value
    }

    fn make_readable(&self, field: &str, value: &mut Value) {
        match value {
            Value::Array(items) => {
                items.iter_mut().for_each(|item| self.make_readable(field, item))
            }
            Value::Object(map) => {
                map.iter_mut().for_each(|(key, item)| self.make_readable(key, item))
            }
            _ => {
                if let Some(text) = value.as_u64().and_then(|number| self.label(field, number)) {
                    *value = text.into();
                }
            }
        }
    }

    /// Returns the readable form of `number` in the op field `field`, such as the name behind an
    /// interned id or a hash in hex. Returns `None` if the field holds a plain number.
    fn label(&self, field: &str, number: u64) -> Option<String> {
        let kind = match field {
            "conv" => NameKind::Conversation,
            "user" | "members" | "add" | "remove" => NameKind::User,
            "device" | "from" | "by" | "observer" => NameKind::Device,
            "error" => NameKind::Code,
            "asset" => NameKind::Asset,
            "hash" | "chain" | "digest" => return Some(format!("{number:016x}")),
            "process" if number == u64::from(NEMESIS) => return Some("nemesis".to_owned()),
            _ => return None,
        };
        self.names.of_kind(kind).get(number as usize).map(ToString::to_string)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{OpKind, OpTransport, OpValue, Recorder};

    #[test]
    fn history_written_in_batches_keeps_its_ids() {
        let recorder = Recorder::new();
        let mut file = Vec::new();
        let mut writer = HistoryWriter::new(&mut file);
        let mut all_ops = Vec::new();
        for (observed, observer) in [("bob", "alice"), ("dave", "carol")] {
            let user = recorder.user(observed);
            let observer = recorder.device(observer, "1");
            let presence = OpValue::Presence { observer, user, online: true };
            recorder.record(1, 1, OpKind::Ok, 1, OpTransport::WebTransport, presence);
            recorder.record_observation(1, 1, OpValue::FeedPoll);
            let (ops, names) = recorder.drain();
            writer.append(&names, &ops).expect("writing to a Vec cannot fail");
            all_ops.extend(ops);
        }
        let history = History::read(file.as_slice()).expect("a written history should parse");
        assert_eq!(history, History::new(all_ops, recorder.finish().names));
        assert_eq!(
            history.readable_op(&history.ops[2])["value"],
            json!({ "observer": "carol/1", "user": "dave", "online": true })
        );
    }

    #[test]
    fn undefined_conversation_is_rejected() {
        let recorder = Recorder::new();
        let mut file = Vec::new();
        let conv = crate::ConversationRef(0);
        recorder.record_observation(1, 1, OpValue::FeedMessage { conv, seq: 1 });
        recorder.finish().write(&mut file).expect("writing to a Vec cannot fail");
        let error = History::read(file.as_slice()).expect_err("the conversation has no name");
        assert!(error.to_string().ends_with("defines conversation 0"), "{error}");
    }

    #[test]
    fn gap_in_the_ids_is_rejected() {
        let line = r#"{"define":"user","id":1,"name":"bob"}"#;
        let error = History::read(line.as_bytes()).expect_err("id 0 is missing");
        assert!(error.to_string().ends_with("has id 1, expected 0"), "{error}");
    }
}

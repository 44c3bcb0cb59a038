//! The history file format: JSON Lines, with one op per line and Jepsen's field names.
//!
//! Hashes are hex strings, because not every JSON parser supports 64-bit integers. Unknown fields
//! are ignored. An invalid line is never skipped: it is an error that gives the line number.

use super::{
    ChangeKind, FaultPhase, History, InboxEntry, Interner, MessageEntry, NEMESIS, Op, OpKind,
    OpTransport, OpValue, ReadLevel,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::io::{BufRead, Write};

mod decode;
mod encode;
mod value;

use value::Value;

/// An error while reading or writing a history.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// An I/O error.
    #[error("cannot read or write the history: {0}")]
    Io(#[from] std::io::Error),
    /// A line is not a valid op.
    #[error("line {line} of the history is not a valid op: {reason}")]
    BadLine {
        /// The line number, starting at 1.
        line: u64,
        /// What is wrong with the line.
        reason: String,
    },
}

/// The JSON form of an op.
#[derive(Serialize, Deserialize)]
struct OpJson<'a> {
    #[serde(default)]
    index: u64,
    time: u64,
    process: Process,
    #[serde(rename = "type", with = "kind")]
    kind: OpKind,
    #[serde(borrow)]
    f: Cow<'a, str>,
    #[serde(borrow, default)]
    value: Option<Value<'a>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    node: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    conn: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    error: Option<ErrorJson<'a>>,
}

#[derive(Serialize, Deserialize)]
struct ErrorJson<'a> {
    #[serde(borrow)]
    code: Cow<'a, str>,
}

/// A process: a number, or the string `nemesis`.
struct Process(u32);

impl Serialize for Process {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0 == NEMESIS {
            serializer.serialize_str("nemesis")
        } else {
            serializer.serialize_u32(self.0)
        }
    }
}

impl<'de> Deserialize<'de> for Process {
    fn deserialize<De: Deserializer<'de>>(deserializer: De) -> Result<Process, De::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum NumberOrName {
            Number(u32),
            #[allow(dead_code, reason = "any string means the nemesis, so the value is never read")]
            Name(String),
        }
        Ok(match NumberOrName::deserialize(deserializer)? {
            NumberOrName::Number(number) => Process(number),
            NumberOrName::Name(_) => Process(NEMESIS),
        })
    }
}

mod kind {
    use super::{Deserialize, Deserializer, OpKind, Serializer};
    use serde::de::Error as _;
    use std::borrow::Cow;

    pub(super) fn serialize<S: Serializer>(
        kind: &OpKind,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(match kind {
            OpKind::Invoke => "invoke",
            OpKind::Ok => "ok",
            OpKind::Fail => "fail",
            OpKind::Info => "info",
        })
    }

    pub(super) fn deserialize<'de, De: Deserializer<'de>>(
        deserializer: De,
    ) -> Result<OpKind, De::Error> {
        match Cow::<'de, str>::deserialize(deserializer)?.as_ref() {
            "invoke" => Ok(OpKind::Invoke),
            "ok" => Ok(OpKind::Ok),
            "fail" => Ok(OpKind::Fail),
            "info" => Ok(OpKind::Info),
            other => Err(De::Error::custom(format!("unknown op type {other:?}"))),
        }
    }
}

/// Writes one op as a JSON line.
pub fn write_op(out: &mut impl Write, names: &Interner, op: &Op) -> Result<(), HistoryError> {
    let (value, code) = Value::encode(names, &op.value);
    let line = OpJson {
        index: op.index,
        time: op.time,
        process: Process(op.process),
        kind: op.kind,
        f: Cow::Borrowed(value::op_name(&op.value)),
        value: Some(value),
        node: (op.node != 0).then(|| Cow::Owned(format!("n{}", op.node))),
        conn: transport_name(op.transport).map(Cow::Borrowed),
        error: code.map(|code| ErrorJson { code: Cow::Borrowed(names.code_name(code)) }),
    };
    serde_json::to_writer(&mut *out, &line).map_err(std::io::Error::from)?;
    out.write_all(b"\n")?;
    Ok(())
}

fn read_op(text: &str, names: &mut Interner) -> Result<Op, String> {
    let line: OpJson<'_> = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let code = line.error.map(|error_json| names.code(&error_json.code));
    let value = line.value.unwrap_or_default().decode(&line.f, names, code)?;
    let node = match line.node.as_deref() {
        None => 0,
        Some(name) => name
            .trim_start_matches('n')
            .parse()
            .map_err(|_| format!("invalid node name {name:?}"))?,
    };
    let transport = parse_transport(line.conn.as_deref())?;
    Ok(Op {
        index: line.index,
        time: line.time,
        process: line.process.0,
        kind: line.kind,
        node,
        transport,
        value,
    })
}

fn transport_name(transport: OpTransport) -> Option<&'static str> {
    match transport {
        OpTransport::Quic => Some("quic"),
        OpTransport::WebSocket => Some("websocket"),
        OpTransport::WebTransport => Some("webtransport"),
        OpTransport::Text => Some("text"),
        OpTransport::Rest => Some("rest"),
        OpTransport::None => None,
    }
}

fn parse_transport(name: Option<&str>) -> Result<OpTransport, String> {
    Ok(match name {
        None => OpTransport::None,
        Some("quic") => OpTransport::Quic,
        Some("websocket") => OpTransport::WebSocket,
        Some("webtransport") => OpTransport::WebTransport,
        Some("text") => OpTransport::Text,
        Some("rest") => OpTransport::Rest,
        Some(other) => return Err(format!("unknown transport {other:?}")),
    })
}

impl History {
    /// Reads a history from JSON lines. Empty lines are skipped.
    pub fn read(mut reader: impl BufRead) -> Result<History, HistoryError> {
        let (mut ops, mut names) = (Vec::new(), Interner::default());
        let (mut text, mut line) = (String::new(), 0);
        loop {
            text.clear();
            if reader.read_line(&mut text)? == 0 {
                return Ok(History::new(ops, names));
            }
            line += 1;
            if !text.trim().is_empty() {
                ops.push(
                    read_op(&text, &mut names)
                        .map_err(|reason| HistoryError::BadLine { line, reason })?,
                );
            }
        }
    }

    /// Writes the history as JSON lines.
    pub fn write(&self, out: &mut impl Write) -> Result<(), HistoryError> {
        self.ops.iter().try_for_each(|op| write_op(out, &self.names, op))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transport_names_round_trip() {
        for transport in [
            OpTransport::Quic,
            OpTransport::WebSocket,
            OpTransport::WebTransport,
            OpTransport::Text,
            OpTransport::Rest,
            OpTransport::None,
        ] {
            assert_eq!(parse_transport(transport_name(transport)), Ok(transport));
        }
        assert!(parse_transport(Some("pigeon")).is_err());
    }
}

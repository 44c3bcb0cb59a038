//! Exports histories for third-party checkers: Jepsen's EDN format, Elle's list-append, Jepsen's
//! kafka checker, and Porcupine.
//!
//! The last three formats merge retries: a message that was tried ten times becomes one op, from
//! the first invocation to the first acknowledgement. Each message is identified by a unique
//! number.

use crate::history::{History, HistoryError, OpKind};
use crate::indexes::ObservedLogs;
use logical_ops::{LogicalOp, MessageNumbers, fill_prefix, read_ops, send_ops, timeline};
use serde_json::Value;
use std::io::Write;

mod logical_ops;
mod polls;

/// Writes every op in Jepsen's EDN format.
///
/// Jepsen requires each completion of a client process to match an invocation, so observations are
/// written as `:info` ops of the process `:observer`.
///
/// # Errors
/// If writing to `out` fails.
pub fn edn(history: &History, out: &mut impl Write) -> Result<(), HistoryError> {
    for op in &history.ops {
        let mut value = history.readable_op(op);
        if op.kind != OpKind::Invoke && history.paired_op(op).is_none() && value["process"].is_u64()
        {
            value["process"] = Value::from(OBSERVER_PROCESS);
            value["type"] = Value::from("info");
        }
        writeln!(out, "{}", to_edn(&value, ""))?;
    }
    Ok(())
}

/// Process name for ops that have no invocation.
const OBSERVER_PROCESS: &str = "observer";

/// Fields whose string values become EDN keywords.
const KEYWORD_FIELDS: [&str; 3] = ["type", "f", "process"];

fn to_edn(value: &Value, field: &str) -> String {
    match value {
        Value::Null => "nil".to_owned(),
        Value::Bool(flag) => flag.to_string(),
        Value::Number(number) => number.to_string(),
        Value::String(text) if KEYWORD_FIELDS.contains(&field) => format!(":{text}"),
        Value::String(text) => quoted(text),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(|item| to_edn(item, "")).collect();
            format!("[{}]", items.join(" "))
        }
        Value::Object(fields) => {
            let fields: Vec<String> = fields
                .iter()
                .map(|(name, value)| format!(":{} {}", name.replace('_', "-"), to_edn(value, name)))
                .collect();
            format!("{{{}}}", fields.join(", "))
        }
    }
}

/// Quotes a string as JSON, which is also valid EDN.
fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

fn type_keyword(kind: OpKind) -> &'static str {
    match kind {
        OpKind::Invoke => ":invoke",
        OpKind::Ok => ":ok",
        OpKind::Fail => ":fail",
        OpKind::Info => ":info",
    }
}

/// Writes sends as appends and linearizable reads as reads, for Elle's list-append checker.
///
/// Elle needs whole lists, but a read returns only the tail of a long conversation, so the prefix
/// is filled in from the first observation of each seq. A read is omitted if some earlier seq was
/// never observed.
///
/// # Errors
/// If writing to `out` fails.
pub fn append(history: &History, out: &mut impl Write) -> Result<(), HistoryError> {
    let mut numbers = MessageNumbers::from_history(history);
    let logs = ObservedLogs::from_history(history);
    let mut logical_ops = read_ops(history, &mut numbers);
    logical_ops.retain_mut(|logical_op| fill_prefix(logical_op, &logs, &mut numbers));
    logical_ops.extend(send_ops(history, &numbers));
    for (index, (time, is_invocation, id)) in timeline(&logical_ops).into_iter().enumerate() {
        let logical_op = &logical_ops[id];
        let kind = type_keyword(if is_invocation { OpKind::Invoke } else { logical_op.kind });
        let conv = quoted(history.names.conversation_name(logical_op.conv));
        let value = match logical_op.message {
            Some(message) => format!("[[:append {conv} {message}]]"),
            None if is_invocation => format!("[[:r {conv} nil]]"),
            None => format!("[[:r {conv} [{}]]]", join_with_spaces(&logical_op.observed_messages)),
        };
        writeln!(
            out,
            "{{:index {index}, :time {time}, :process {id}, :type {kind}, :f :txn, :value {value}}}"
        )?;
    }
    Ok(())
}

fn join_with_spaces(numbers: &[u64]) -> String {
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")
}

/// Writes sends and deliveries (as polls) for Jepsen's kafka checker. A conversation is a key and a
/// seq is an offset.
///
/// # Errors
/// If writing to `out` fails.
pub fn kafka(history: &History, out: &mut impl Write) -> Result<(), HistoryError> {
    let mut numbers = MessageNumbers::from_history(history);
    let sends = send_ops(history, &numbers);
    // Events with the same timestamp are ordered as invocations, then deliveries, then completions.
    // This makes the kafka checker treat their ops as concurrent.
    let mut lines: Vec<(u64, u8, String)> = timeline(&sends)
        .into_iter()
        .map(|(time, is_invocation, id)| {
            (
                time,
                if is_invocation { 0 } else { 2 },
                kafka_send(history, is_invocation, id, &sends[id]),
            )
        })
        .collect();
    let mut consumers = polls::Consumers::new(history, &numbers, sends.len() as u64);
    for op in &history.ops {
        if let Some(poll) = consumers.poll(&mut numbers, op) {
            let conv = quoted(history.names.conversation_name(poll.conv));
            let polled: Vec<String> =
                poll.messages.iter().map(|(seq, message)| format!("[{seq} {message}]")).collect();
            let process = poll.consumer;
            let polled = polled.join(" ");
            for (kind, value) in [
                ("invoke", "[[:poll]]".to_owned()),
                ("ok", format!("[[:poll {{{conv} [{polled}]}}]]")),
            ] {
                let line = format!(":process {process}, :type :{kind}, :f :poll, :value {value}");
                lines.push((op.time, 1, line));
            }
        }
    }
    lines.sort_by_key(|(time, rank, _)| (*time, *rank));
    for (index, (time, _, line)) in lines.into_iter().enumerate() {
        writeln!(out, "{{:index {index}, :time {time}, {line}}}")?;
    }
    Ok(())
}

fn kafka_send(
    history: &History,
    is_invocation: bool,
    process: usize,
    logical_op: &LogicalOp<'_>,
) -> String {
    let kind = type_keyword(if is_invocation { OpKind::Invoke } else { logical_op.kind });
    let conv = quoted(history.names.conversation_name(logical_op.conv));
    let message = match (logical_op.message.unwrap_or(0), logical_op.seq) {
        (message, seq) if !is_invocation && seq != 0 => format!("[{seq} {message}]"),
        (message, _) => message.to_string(),
    };
    format!(":process {process}, :type {kind}, :f :send, :value [[:send {conv} {message}]]")
}

/// Writes calls and returns as JSON lines, for a Porcupine model of one log per conversation.
///
/// An append returns its `seq` (0 if unknown). The `saw` field of a read's result lists all
/// messages that follow the seq in its `after` field.
///
/// # Errors
/// If writing to `out` fails.
pub fn porcupine(history: &History, out: &mut impl Write) -> Result<(), HistoryError> {
    let mut numbers = MessageNumbers::from_history(history);
    let mut logical_ops = send_ops(history, &numbers);
    logical_ops.extend(read_ops(history, &mut numbers));
    for (time, is_invocation, id) in timeline(&logical_ops) {
        let logical_op = &logical_ops[id];
        if logical_op.kind == OpKind::Fail {
            continue;
        }
        let line = serde_json::json!({
            "id": id,
            "time": time,
            "kind": if is_invocation { "call" } else { "return" },
            "key": history.names.conversation_name(logical_op.conv),
            "op": if logical_op.message.is_some() { "append" } else { "read" },
            "message": logical_op.message,
            "seq": if is_invocation { 0 } else { logical_op.seq },
            "after": logical_op.after,
            "saw": if is_invocation { &[] } else { logical_op.observed_messages.as_slice() },
            "first": logical_op.op.index,
        });
        writeln!(out, "{line}")?;
    }
    Ok(())
}

//! Queries of the SQLite store. Invalid data on disk yields `StoreError::Corrupt`, never a panic.

use std::net::SocketAddr;

use bytes::Bytes;
use chat::{CanonicalId, ConversationId, DeviceId, OrderNumber, Seq, UserId};
use proto::frame::{
    ClientFrame, SendRequest, ServerFrame, decode_client_frame, decode_server_frame,
};
use proto::frames::{self, Problem};
use rusqlite::{Connection, OptionalExtension as _, Params, Row, params};

use super::store_error;
use crate::Cursors;
use crate::store::{
    ChainHead, ConversationProgress, KeyBackupMark, OutboxMessage, RefusedMessage, SHOWN_PREFIX,
    SkippedRange, StoreError, StoreOwner, StoredConversation, StoredSecret, StoredState,
};

pub(super) fn owner(connection: &Connection) -> Result<Option<StoreOwner>, StoreError> {
    let sql = "SELECT user, device FROM device";
    let row = |row: &Row<'_>| Ok((row.get::<_, String>(0)?, row.get::<_, [u8; 8]>(1)?));
    let Some((user, device)) =
        connection.query_row(sql, [], row).optional().map_err(store_error)?
    else {
        return Ok(None);
    };
    let user = UserId::parse(&user).map_err(|e| corrupt("user", e))?;
    Ok(Some(StoreOwner { user, device: DeviceId(u64::from_be_bytes(device)) }))
}

pub(super) fn stored_state(connection: &Connection) -> Result<StoredState, StoreError> {
    let sql = "SELECT last_ticket, resume FROM device";
    let row = |row: &Row<'_>| Ok((row.get(0)?, row.get(1)?));
    let (last_ticket, resume_token) = connection.query_row(sql, [], row).map_err(store_error)?;
    let outbox = outbox(connection)?;
    let mut last: Option<(ConversationId, OrderNumber)> = None;
    let mut sorted: Vec<&OutboxMessage> = outbox.iter().collect();
    sorted.sort_by_key(|send| (send.conversation, send.ticket));
    for send in sorted {
        let Some(order) = send.request.order else { continue };
        if last.is_some_and(|(conversation_id, previous)| {
            conversation_id == send.conversation && previous >= order
        }) {
            return Err(corrupt("outbox", "order numbers are not increasing"));
        }
        last = Some((send.conversation, order));
    }
    let conversations = progress(connection)?;
    let secrets = secrets(connection, &[])?;
    let nodes = nodes(connection)?;
    Ok(StoredState { last_ticket, resume_token, nodes, outbox, conversations, secrets })
}

pub(super) fn nodes(connection: &Connection) -> Result<Vec<SocketAddr>, StoreError> {
    query_rows(connection, "SELECT address FROM node ORDER BY place", [], |row| {
        let address: String = row.get(0).map_err(store_error)?;
        address.parse::<SocketAddr>().map_err(|e| corrupt("node", e))
    })
}

/// Returns the secrets in `scope`, which is a conversation's id, or empty for the secrets of the
/// device.
pub(super) fn secrets(
    connection: &Connection,
    scope: &[u8],
) -> Result<Vec<StoredSecret>, StoreError> {
    let sql = "SELECT name, value FROM secret WHERE conversation = ?1 AND name < ?2";
    query_rows(connection, sql, params![scope, [SHOWN_PREFIX]], |row| {
        Ok((row.get(0).map_err(store_error)?, row.get(1).map_err(store_error)?))
    })
}

pub(super) fn has_secret(
    connection: &Connection,
    conversation: ConversationId,
    name: &[u8],
) -> Result<bool, StoreError> {
    let sql = "SELECT 1 FROM secret WHERE conversation = ?1 AND name = ?2";
    let rows = query_rows(connection, sql, params![conversation.as_bytes(), name], |_| Ok(()))?;
    Ok(!rows.is_empty())
}

pub(super) fn next_with_secrets(
    connection: &Connection,
    after: Option<ConversationId>,
) -> Result<Option<ConversationId>, StoreError> {
    // The device's secrets are stored under the empty id, which sorts first. Starting after it
    // therefore skips them.
    let after = after.as_ref().map_or(&[][..], |id| &id.as_bytes()[..]);
    let sql = "SELECT conversation FROM secret WHERE conversation > ?1
               ORDER BY conversation LIMIT 1";
    Ok(query_rows(connection, sql, [after], |row| decode_conversation_id(row, 0))?.pop())
}

pub(super) fn values(
    connection: &Connection,
    prefix: &str,
) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
    // Keys are ASCII, so every key with this prefix sorts below the prefix followed by U+00FF.
    let sql = "SELECT name, value FROM named_value WHERE name >= ?1 AND name < ?1 || char(255)
               ORDER BY name";
    query_rows(connection, sql, [prefix], |row| {
        Ok((row.get(0).map_err(store_error)?, row.get(1).map_err(store_error)?))
    })
}

pub(super) fn newest_messages(
    connection: &Connection,
    limit: usize,
) -> Result<Vec<frames::Message>, StoreError> {
    let sql = "SELECT message FROM message ORDER BY at_ms DESC LIMIT ?1";
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    query_rows(connection, sql, [limit], |row| decode_message(row, 0))
}

pub(super) fn progress(connection: &Connection) -> Result<Vec<ConversationProgress>, StoreError> {
    select_progress(connection, "", [])
}

pub(super) fn progress_of(
    connection: &Connection,
    conversation: ConversationId,
) -> Result<ConversationProgress, StoreError> {
    let stored = select_progress(connection, "WHERE conversation = ?1", [conversation.as_bytes()]);
    Ok(stored?.pop().unwrap_or_else(|| crate::store::empty_progress(conversation)))
}

fn select_progress(
    connection: &Connection,
    condition: &str,
    parameters: impl Params,
) -> Result<Vec<ConversationProgress>, StoreError> {
    let sql = "SELECT conversation, next_order, delivered, read, delivered_confirmed,
               read_confirmed, changes, changes_confirmed, status_delivered, status_read,
               highest_order, status_unreadable, after_seq, last_seq
               FROM lane LEFT JOIN skipped USING (conversation)";
    query_rows(connection, &format!("{sql} {condition}"), parameters, |row| {
        let seq = |column: usize| row.get(column).map(Seq);
        let unreadable: String = row.get(11).map_err(store_error)?;
        let after: Option<u64> = row.get(12).map_err(store_error)?;
        let last: Option<u64> = row.get(13).map_err(store_error)?;
        Ok(ConversationProgress {
            skipped: after
                .zip(last)
                .map(|(after, last)| SkippedRange { after: Seq(after), last: Seq(last) }),
            unreadable: proto::json::from_str(&unreadable).map_err(|e| corrupt("status", e))?,
            conversation: decode_conversation_id(row, 0)?,
            next_order: row.get(1).map_err(store_error)?,
            highest_order: row.get(10).map_err(store_error)?,
            local: Cursors {
                delivered: seq(2).map_err(store_error)?,
                read: seq(3).map_err(store_error)?,
            },
            confirmed: Cursors {
                delivered: seq(4).map_err(store_error)?,
                read: seq(5).map_err(store_error)?,
            },
            changes_local: row.get(6).map_err(store_error)?,
            changes_confirmed: row.get(7).map_err(store_error)?,
            status: (seq(8).map_err(store_error)?, seq(9).map_err(store_error)?),
        })
    })
}

/// Returns a conversation's [`ConversationProgress::position`].
pub(super) fn position(
    connection: &Connection,
    conversation: ConversationId,
) -> Result<Seq, StoreError> {
    let sql = "SELECT max(delivered, ifnull(last_seq, 0))
               FROM lane LEFT JOIN skipped USING (conversation) WHERE conversation = ?1";
    let seq = |row: &Row<'_>| row.get(0).map(Seq).map_err(store_error);
    Ok(query_rows(connection, sql, [conversation.as_bytes()], seq)?.pop().unwrap_or_default())
}

pub(super) fn outbox(connection: &Connection) -> Result<Vec<OutboxMessage>, StoreError> {
    let sql = "SELECT ticket, conversation, send, send_order FROM outbox ORDER BY ticket";
    query_rows(connection, sql, [], decode_outbox_message)
}

pub(super) fn outbox_message(
    connection: &Connection,
    ticket: u64,
) -> Result<Option<OutboxMessage>, StoreError> {
    let sql = "SELECT ticket, conversation, send, send_order FROM outbox WHERE ticket = ?1";
    Ok(query_rows(connection, sql, [ticket], decode_outbox_message)?.pop())
}

pub(super) fn refusals(connection: &Connection) -> Result<Vec<RefusedMessage>, StoreError> {
    let sql = "SELECT ticket, conversation, send, NULL, problem FROM refused ORDER BY ticket";
    query_rows(connection, sql, [], |row| {
        let problem = match decode_frame(row, 4)? {
            ServerFrame::Problem(problem) => problem,
            _ => Problem::default(),
        };
        Ok(RefusedMessage { message: decode_outbox_message(row)?, problem })
    })
}

fn decode_outbox_message(row: &Row<'_>) -> Result<OutboxMessage, StoreError> {
    let bytes: Vec<u8> = row.get(2).map_err(store_error)?;
    let frame = decode_client_frame(Bytes::from(bytes)).map_err(|e| corrupt("outbox", e))?;
    let ClientFrame::Send(send) = frame else { return Err(corrupt("outbox", "not a Send frame")) };
    let mut request = SendRequest::try_from(send).map_err(|e| corrupt("outbox", e))?;
    request.order = row.get::<_, Option<u64>>(3).map_err(store_error)?.map(OrderNumber);
    let ticket = row.get(0).map_err(store_error)?;
    Ok(OutboxMessage { ticket, conversation: decode_conversation_id(row, 1)?, request })
}

pub(super) fn chain_heads(connection: &Connection) -> Result<Vec<ChainHead>, StoreError> {
    let sql = "SELECT lane.conversation, message.seq, message.chain FROM lane JOIN message
               ON message.conversation = lane.conversation AND message.seq =
               (SELECT seq FROM message WHERE conversation = lane.conversation
                AND chain IS NOT NULL ORDER BY seq DESC LIMIT 1)";
    query_rows(connection, sql, [], |row| {
        let chain: Vec<u8> = row.get(2).map_err(store_error)?;
        let conversation = decode_conversation_id(row, 0)?;
        let seq = Seq(row.get(1).map_err(store_error)?);
        Ok(ChainHead { conversation, seq, chain: Bytes::from(chain) })
    })
}

pub(super) fn message(
    connection: &Connection,
    conversation: ConversationId,
    seq: u64,
) -> Result<Option<frames::Message>, StoreError> {
    let sql = "SELECT message FROM message WHERE conversation = ?1 AND seq = ?2";
    let row = params![conversation.as_bytes(), seq];
    Ok(query_rows(connection, sql, row, |row| decode_message(row, 0))?.pop())
}

/// Returns, in order, the changes to the message at `seq` that arrived before the message's
/// acknowledgement.
pub(super) fn early_changes(
    connection: &Connection,
    conversation: ConversationId,
    seq: Seq,
) -> Result<Vec<frames::Change>, StoreError> {
    let sql =
        "SELECT change FROM early_change WHERE conversation = ?1 AND seq = ?2 ORDER BY number";
    let decode = |row: &Row<'_>| match decode_frame(row, 0)? {
        ServerFrame::Changes(frame) => Ok(frame.changes),
        _ => Err(corrupt("early change", "not a Changes frame")),
    };
    Ok(query_rows(connection, sql, params![conversation.as_bytes(), sql_seq(seq)], decode)?
        .concat())
}

pub(super) fn history(
    connection: &Connection,
    conversation: ConversationId,
    before: Option<Seq>,
    limit: usize,
) -> Result<Vec<frames::Message>, StoreError> {
    let below = before.map_or(i64::MAX, |seq| i64::try_from(seq.0).unwrap_or(i64::MAX));
    let sql = "SELECT message FROM message WHERE conversation = ?1 AND seq < ?2
               ORDER BY seq DESC LIMIT ?3";
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    let row = params![conversation.as_bytes(), below, limit];
    let mut messages = query_rows(connection, sql, row, |row| decode_message(row, 0))?;
    messages.reverse();
    Ok(messages)
}

/// Converts a seq to SQLite's signed integer. A larger seq is clamped to `i64::MAX`, which no
/// stored seq exceeds.
pub(super) fn sql_seq(seq: Seq) -> i64 {
    i64::try_from(seq.0).unwrap_or(i64::MAX)
}

pub(super) fn relations(
    connection: &Connection,
    conversation: ConversationId,
    first: Seq,
    last: Seq,
) -> Result<Vec<frames::Message>, StoreError> {
    let sql = "SELECT message.message FROM message_index INDEXED BY message_index_target
               JOIN message USING (conversation, seq)
               WHERE message_index.conversation = ?1 AND target BETWEEN ?2 AND ?3 ORDER BY seq";
    let row = params![conversation.as_bytes(), sql_seq(first), sql_seq(last)];
    query_rows(connection, sql, row, |row| decode_message(row, 0))
}

pub(super) fn marked(
    connection: &Connection,
    mark: KeyBackupMark,
    limit: usize,
) -> Result<Vec<CanonicalId>, StoreError> {
    let sql = "SELECT conversation, seq FROM message_index WHERE mark = ?1
               ORDER BY conversation, seq LIMIT ?2";
    query_rows(connection, sql, [mark as i64, i64::try_from(limit).unwrap_or(i64::MAX)], |row| {
        let seq = Seq(row.get(1).map_err(store_error)?);
        Ok(CanonicalId { conversation: decode_conversation_id(row, 0)?, seq })
    })
}

pub(super) fn conversations(
    connection: &Connection,
) -> Result<Vec<StoredConversation>, StoreError> {
    let mut all = Vec::new();
    let pending = "SELECT COUNT(*) FROM outbox WHERE conversation = ?1";
    for entry in progress(connection)? {
        let conversation = entry.conversation;
        let pending = connection
            .prepare_cached(pending)
            .and_then(|mut sql| sql.query_row([conversation.as_bytes()], |row| row.get(0)));
        let last_message = history(connection, conversation, None, 1)?.pop();
        all.push(StoredConversation {
            conversation,
            last_seq: Seq(last_message.as_ref().map_or(0, |message| message.seq)),
            last_message,
            unreadable: entry.unreadable,
            cursors: entry.local,
            status: entry.status,
            pending: pending.map_err(store_error)?,
        });
    }
    Ok(all)
}

fn decode_message(row: &Row<'_>, column: usize) -> Result<frames::Message, StoreError> {
    let message = match decode_frame(row, column)? {
        ServerFrame::Deliver(mut deliver) => deliver.messages.pop(),
        _ => None,
    };
    message.ok_or_else(|| corrupt("message", "not a Deliver frame with a message"))
}

fn decode_frame(row: &Row<'_>, column: usize) -> Result<ServerFrame, StoreError> {
    let bytes: Vec<u8> = row.get(column).map_err(store_error)?;
    let frame = decode_server_frame(Bytes::from(bytes)).map_err(|e| corrupt("stored frame", e))?;
    frame.ok_or_else(|| corrupt("stored frame", "unknown frame type"))
}

fn decode_conversation_id(row: &Row<'_>, column: usize) -> Result<ConversationId, StoreError> {
    let bytes: Vec<u8> = row.get(column).map_err(store_error)?;
    ConversationId::from_bytes(&bytes).map_err(|e| corrupt("conversation", e))
}

fn corrupt(what: &str, reason: impl std::fmt::Display) -> StoreError {
    StoreError::Corrupt(format!("{what}: {reason}"))
}

fn query_rows<T>(
    connection: &Connection,
    sql: &str,
    row: impl Params,
    mut read: impl FnMut(&Row<'_>) -> Result<T, StoreError>,
) -> Result<Vec<T>, StoreError> {
    let mut statement = connection.prepare_cached(sql).map_err(store_error)?;
    let mut rows = statement.query(row).map_err(store_error)?;
    let mut all = Vec::new();
    while let Some(row) = rows.next().map_err(store_error)? {
        all.push(read(row)?);
    }
    Ok(all)
}

//! Translates records into SQL statements for the SQLite store.

use chat::{CanonicalId, ConversationId, Seq};
use proto::frame::{ClientFrame, ServerFrame, encode_client_frame, encode_server_frame};
use proto::frames;
use rusqlite::{Connection, OptionalExtension as _, Result, params};

use super::{read, store_error};
use crate::EncryptionStatus;
use crate::store::index::{self, MessageTable};
use crate::store::{
    EARLY_CHANGES_MAX, KeyBackupMark, MESSAGES_PER_CONVERSATION_MAX, REFUSED_MESSAGES_MAX, Record,
    StoreError, StoreOwner, merge,
};

/// Selects the conversations whose messages may be evicted, which are those without a decrypted
/// message. A decrypted message has the backup mark `Due` (1) or `Uploaded` (2).
const EVICTABLE: &str = "SELECT conversation FROM lane WHERE NOT EXISTS
    (SELECT 1 FROM message_index INDEXED BY message_index_mark
     WHERE mark IN (1, 2) AND message_index.conversation = lane.conversation)";

pub(super) fn insert_owner(connection: &Connection, owner: &StoreOwner) -> Result<()> {
    let device = owner.device.0.to_be_bytes();
    let sql = "INSERT INTO device VALUES (1, ?1, ?2, '', 0, 0)";
    connection.execute(sql, params![owner.user.as_str(), device]).map(drop)
}

pub(super) fn update_device(connection: &Connection, owner: &StoreOwner) -> Result<()> {
    execute(connection, "UPDATE device SET device = ?1", [owner.device.0.to_be_bytes()])
}

pub(super) fn increment_sync_counter(connection: &Connection) -> Result<()> {
    execute(connection, "UPDATE device SET syncs = syncs + 1", [])
}

/// Deletes all messages except decrypted ones. Returns whether any remain.
pub(super) fn retain_decrypted(connection: &Connection) -> Result<bool, StoreError> {
    let mut has_decrypted = false;
    for progress in read::progress(connection)? {
        let id = progress.conversation;
        for message in read::history(connection, id, None, usize::MAX)? {
            let status = EncryptionStatus::of(&message);
            if matches!(status, EncryptionStatus::Decrypted | EncryptionStatus::Relation) {
                has_decrypted = true;
                continue;
            }
            let sql = "DELETE FROM message WHERE conversation = ?1 AND seq = ?2";
            execute(connection, sql, params![id.as_bytes(), message.seq]).map_err(store_error)?;
        }
    }
    Ok(has_decrypted)
}

/// If there are more than `messages_max` evictable messages, evicts the oldest until 90 % of the
/// limit remain.
pub(super) fn evict_oldest(connection: &Connection, messages_max: u64) -> Result<()> {
    let messages = format!("FROM message WHERE conversation IN ({EVICTABLE})");
    let sql = format!("SELECT COUNT(*) {messages}");
    let count: u64 = connection.query_row(&sql, [], |row| row.get(0))?;
    let Some(excess) = count.checked_sub(messages_max).filter(|excess| *excess > 0) else {
        return Ok(());
    };
    let oldest = format!("SELECT conversation, seq {messages} ORDER BY at_ms, seq LIMIT ?1");
    let sql = format!("DELETE FROM message WHERE (conversation, seq) IN ({oldest})");
    execute(connection, &sql, [excess + messages_max / 10])
}

/// Applies one record. Returns its conversation if it conflicts with a stored message.
pub(super) fn apply_record(
    connection: &Connection,
    owner: &StoreOwner,
    record: &Record,
) -> Result<Option<ConversationId>, StoreError> {
    match record {
        Record::Sent { ticket, receipt, epoch } => {
            let Some(send) = read::outbox_message(connection, *ticket)? else { return Ok(None) };
            // Changes to this message may have arrived before its acknowledgement. Read them before
            // deleting the outbox row, because the deletion fires the trigger `outbox_deleted`,
            // which may delete those changes.
            let early = read::early_changes(connection, receipt.conversation, receipt.seq)?;
            execute(connection, "DELETE FROM outbox WHERE ticket = ?1", [ticket])
                .map_err(store_error)?;
            store_message(connection, &merge::sent_message(owner, send, receipt, *epoch, &early))
        }
        Record::Message(received) => store_message(connection, received),
        Record::Change(received) => apply_change(connection, received).map(|()| None),
        Record::Restored { id, entry } => {
            index::restore(&mut Tables(connection), *id, entry).map(|()| None)
        }
        Record::Expired { conversation, up_to } => {
            let last = CanonicalId { conversation: *conversation, seq: *up_to };
            index::expire(&mut Tables(connection), last)?;
            let sql = "DELETE FROM message WHERE conversation = ?1 AND seq <= ?2";
            execute(connection, sql, params![conversation.as_bytes(), read::sql_seq(*up_to)])
                .map_err(store_error)?;
            Ok(None)
        }
        other => apply_simple_record(connection, other).map(|()| None).map_err(store_error),
    }
}

/// Applies a record that needs no merging with stored messages.
fn apply_simple_record(connection: &Connection, record: &Record) -> Result<()> {
    match record {
        Record::Queued { ticket, conversation, request } => {
            let send = encode_client_frame(ClientFrame::Send((**request).clone().into()));
            let sql = "INSERT INTO outbox (ticket, conversation, send) VALUES (?1, ?2, ?3)";
            let id = conversation.as_bytes();
            connection.prepare_cached(sql)?.execute(params![ticket, id, &send[..]])?;
            execute(connection, "UPDATE device SET last_ticket = max(last_ticket, ?1)", [ticket])?;
            ensure_progress_row(connection, *conversation)
        }
        Record::OrderAssigned { ticket, order } => {
            let sql = "UPDATE outbox SET send_order = ?2 WHERE ticket = ?1";
            execute(connection, sql, params![ticket, order.map(|order| order.0)])
        }
        Record::Refused { ticket, problem } => move_to_refused(connection, *ticket, problem),
        Record::RefusalDismissed { ticket } => {
            execute(connection, "DELETE FROM refused WHERE ticket = ?1", [ticket])
        }
        Record::Value { key, value: Some(value) } => {
            let sql = "INSERT OR REPLACE INTO named_value VALUES (?1, ?2)";
            execute(connection, sql, params![key, value])
        }
        Record::Value { key, value: None } => {
            execute(connection, "DELETE FROM named_value WHERE name = ?1", [key])
        }
        Record::ChannelHead { conversation, last_change } => {
            apply_channel_head(connection, *conversation, *last_change)
        }
        Record::KeyBackupSynced { id, mark } => on_backup_synced(connection, *id, *mark),
        Record::KeyBackupReset => {
            let sql = "UPDATE message_index SET mark = ?1 WHERE mark = ?2";
            execute(connection, sql, [KeyBackupMark::Due as i64, KeyBackupMark::Uploaded as i64])
        }
        Record::ResumeToken(token) => execute(connection, "UPDATE device SET resume = ?1", [token]),
        Record::Nodes(nodes) => {
            execute(connection, "DELETE FROM node", [])?;
            let sql = "INSERT INTO node VALUES (?1, ?2)";
            let mut numbered = (0_u32..).zip(nodes);
            numbered.try_for_each(|(position, address)| {
                execute(connection, sql, params![position, address.to_string()])
            })
        }
        Record::Secret { conversation: scope, name, value } => {
            // Secrets of the device are stored under an empty conversation id.
            let scope = scope.as_ref().map_or(&[][..], |scope| &scope.as_bytes()[..]);
            match value {
                Some(value) => {
                    let sql = "INSERT OR REPLACE INTO secret VALUES (?1, ?2, ?3)";
                    execute(connection, sql, params![scope, name, value])
                }
                None => {
                    let sql = "DELETE FROM secret WHERE conversation = ?1 AND name = ?2";
                    execute(connection, sql, params![scope, name])
                }
            }
        }
        Record::ResetConversation(conversation) => {
            let id = conversation.as_bytes();
            execute(connection, "DELETE FROM message WHERE conversation = ?1", [id])?;
            execute(connection, "DELETE FROM early_change WHERE conversation = ?1", [id])?;
            execute(connection, "DELETE FROM lane WHERE conversation = ?1", [id])?;
            ensure_progress_row(connection, *conversation)
        }
        other => apply_progress_record(connection, other),
    }
}

/// Applies a record that only updates counters or cursors.
fn apply_progress_record(connection: &Connection, record: &Record) -> Result<()> {
    match record {
        Record::OrderCounter { conversation, next, highest } => {
            ensure_progress_row(connection, *conversation)?;
            let sql = "UPDATE lane SET next_order = ?2, highest_order = ?3 WHERE conversation = ?1";
            execute(connection, sql, params![conversation.as_bytes(), next, highest])
        }
        Record::Cursors { conversation, local, confirmed } => {
            ensure_progress_row(connection, *conversation)?;
            let sql = "UPDATE lane SET delivered = ?2, read = ?3, delivered_confirmed = ?4,
                       read_confirmed = ?5 WHERE conversation = ?1";
            let id = conversation.as_bytes();
            let to = local;
            let from = confirmed;
            let row = params![id, to.delivered.0, to.read.0, from.delivered.0, from.read.0];
            execute(connection, sql, row)
        }
        Record::Skipped { conversation, range: Some(range) } => {
            ensure_progress_row(connection, *conversation)?;
            let sql = "INSERT OR REPLACE INTO skipped VALUES (?1, ?2, ?3)";
            execute(connection, sql, params![conversation.as_bytes(), range.after.0, range.last.0])
        }
        Record::Skipped { conversation, range: None } => {
            let sql = "DELETE FROM skipped WHERE conversation = ?1";
            execute(connection, sql, [conversation.as_bytes()])
        }
        Record::ChangeCursor { conversation, local, confirmed } => {
            ensure_progress_row(connection, *conversation)?;
            let sql =
                "UPDATE lane SET changes = ?2, changes_confirmed = ?3 WHERE conversation = ?1";
            execute(connection, sql, params![conversation.as_bytes(), local, confirmed])
        }
        Record::DeliveryStatus { conversation, delivered, read, unreadable } => {
            ensure_progress_row(connection, *conversation)?;
            let sql = "UPDATE lane SET status_delivered = ?2, status_read = ?3,
                       status_unreadable = ?4 WHERE conversation = ?1";
            let unreadable = serde_json::to_string(unreadable).expect("numbers are valid JSON");
            let id = conversation.as_bytes();
            execute(connection, sql, params![id, delivered.0, read.0, unreadable])
        }
        _ => unreachable!("the callers handle all other records"),
    }
}

/// Records that the key backup has handled `mark`, unless the message got another mark while the
/// request was in flight.
fn on_backup_synced(connection: &Connection, id: CanonicalId, mark: KeyBackupMark) -> Result<()> {
    let conversation = id.conversation.as_bytes();
    let seq = read::sql_seq(id.seq);
    match mark {
        KeyBackupMark::Missing | KeyBackupMark::Uploaded => Ok(()),
        KeyBackupMark::Due => {
            let sql = "UPDATE message_index SET mark = ?4
                       WHERE conversation = ?1 AND seq = ?2 AND mark = ?3";
            let uploaded = KeyBackupMark::Uploaded as i64;
            execute(connection, sql, params![conversation, seq, mark as i64, uploaded])
        }
        KeyBackupMark::Deleted | KeyBackupMark::Expired => {
            let sql =
                "DELETE FROM message_index WHERE conversation = ?1 AND seq = ?2 AND mark = ?3";
            execute(connection, sql, params![conversation, seq, mark as i64])
        }
    }
}

/// Applies a channel's head, in which `last_change` is the number of the channel's latest change.
///
/// If that differs from the number of the last change that this device applied, the device has
/// missed edits or deletions. The channel's stored messages are then deleted.
fn apply_channel_head(
    connection: &Connection,
    conversation: ConversationId,
    last_change: u64,
) -> Result<()> {
    if i64::try_from(last_change).is_err() {
        return Ok(());
    }
    ensure_progress_row(connection, conversation)?;
    let id = conversation.as_bytes();
    let sql =
        "UPDATE lane SET changes_applied = ?2 WHERE conversation = ?1 AND changes_applied != ?2";
    if connection.prepare_cached(sql)?.execute(params![id, last_change])? == 0 {
        return Ok(());
    }
    execute(connection, "DELETE FROM message WHERE conversation = ?1", [id])
}

fn move_to_refused(connection: &Connection, ticket: u64, problem: &frames::Problem) -> Result<()> {
    let problem = encode_server_frame(ServerFrame::Problem(problem.clone()));
    let sql = "INSERT INTO refused SELECT ticket, conversation, send, ?2 FROM outbox
               WHERE ticket = ?1";
    execute(connection, sql, params![ticket, &problem[..]])?;
    execute(connection, "DELETE FROM outbox WHERE ticket = ?1", [ticket])?;
    let sql = "DELETE FROM refused WHERE ticket NOT IN
               (SELECT ticket FROM refused ORDER BY ticket DESC LIMIT ?1)";
    execute(connection, sql, [REFUSED_MESSAGES_MAX])
}

fn store_message(
    connection: &Connection,
    received: &frames::Message,
) -> Result<Option<ConversationId>, StoreError> {
    let Ok(conversation) = ConversationId::from_bytes(&received.conversation) else {
        return Ok(None);
    };
    // Ignore a message whose seq or time does not fit in SQLite's signed integers. No real cluster
    // produces values this large.
    if i64::try_from(received.seq).is_err() || i64::try_from(received.at_ms).is_err() {
        return Ok(None);
    }
    let old = read::message(connection, conversation, received.seq)?;
    let merged = match &old {
        None => received.clone(),
        Some(stored) if stored == received => return Ok(None),
        Some(stored) => match merge::merge_copies(stored.clone(), received) {
            Some(merged) => merged,
            None => return Ok(Some(conversation)),
        },
    };
    let id = CanonicalId { conversation, seq: Seq(received.seq) };
    index::write(&mut Tables(connection), id, old.as_ref(), merged)?;
    Ok(None)
}

/// The tables `message`, `message_index` and `early_change`.
struct Tables<'a>(&'a Connection);

impl MessageTable for Tables<'_> {
    type Error = StoreError;

    fn message(&self, id: CanonicalId) -> Result<Option<frames::Message>, StoreError> {
        if i64::try_from(id.seq.0).is_err() {
            return Ok(None);
        }
        read::message(self.0, id.conversation, id.seq.0)
    }

    fn put(&mut self, id: CanonicalId, message: frames::Message) -> Result<(), StoreError> {
        write_message(self.0, id.conversation, message).map_err(store_error)
    }

    fn related(
        &self,
        conversation: ConversationId,
        first: Seq,
        last: Seq,
    ) -> Result<Vec<frames::Message>, StoreError> {
        read::relations(self.0, conversation, first, last)
    }

    fn set_row(
        &mut self,
        id: CanonicalId,
        row: Option<(KeyBackupMark, Option<Seq>)>,
    ) -> Result<(), StoreError> {
        let conversation = id.conversation.as_bytes();
        let seq = read::sql_seq(id.seq);
        let Some((mark, target)) = row else {
            let sql = "DELETE FROM message_index WHERE conversation = ?1 AND seq = ?2";
            return execute(self.0, sql, params![conversation, seq]).map_err(store_error);
        };
        let sql = "INSERT OR REPLACE INTO message_index VALUES (?1, ?2, ?3, ?4)";
        let target = target.map(read::sql_seq);
        execute(self.0, sql, params![conversation, seq, mark as i64, target]).map_err(store_error)
    }

    fn keep_early_change(
        &mut self,
        id: CanonicalId,
        change: &frames::Change,
    ) -> Result<(), StoreError> {
        let conversation = id.conversation.as_bytes();
        let seq = read::sql_seq(id.seq);
        let changes = frames::Changes { changes: vec![change.clone()] };
        let frame = encode_server_frame(ServerFrame::Changes(changes));
        let sql = "INSERT OR REPLACE INTO early_change SELECT ?1, ?2, ?3, ?4
                   WHERE EXISTS (SELECT 1 FROM outbox WHERE conversation = ?1)";
        execute(self.0, sql, params![conversation, change.number, seq, &frame[..]])
            .map_err(store_error)?;
        let sql = "DELETE FROM early_change WHERE conversation = ?1 AND number <=
                   (SELECT number FROM early_change WHERE conversation = ?1
                    ORDER BY number DESC LIMIT 1 OFFSET ?2)";
        execute(self.0, sql, params![conversation, EARLY_CHANGES_MAX]).map_err(store_error)
    }

    fn clear_rows(&mut self, last: CanonicalId) -> Result<bool, StoreError> {
        let sql = "DELETE FROM message_index WHERE conversation = ?1 AND seq <= ?2";
        let conversation = last.conversation.as_bytes();
        let seq = read::sql_seq(last.seq);
        execute(self.0, sql, params![conversation, seq]).map_err(store_error)?;
        Ok(self.0.changes() > 0)
    }
}

fn write_message(
    connection: &Connection,
    conversation: ConversationId,
    stored: frames::Message,
) -> Result<()> {
    let id = conversation.as_bytes();
    let seq = stored.seq;
    let at_ms = stored.at_ms;
    let chain = (!stored.chain.is_empty()).then(|| stored.chain.to_vec());
    let deliver = frames::Deliver { messages: vec![stored], catching_up: false };
    let bytes = encode_server_frame(ServerFrame::Deliver(deliver));
    ensure_progress_row(connection, conversation)?;
    let sql = "INSERT OR REPLACE INTO message VALUES (?1, ?2, ?3, ?4, ?5)";
    execute(connection, sql, params![id, seq, at_ms, chain, &bytes[..]])?;
    let Some(old) = seq.checked_sub(MESSAGES_PER_CONVERSATION_MAX) else { return Ok(()) };
    let evictable = format!("{EVICTABLE} AND conversation = ?1");
    let sql = format!("DELETE FROM message WHERE conversation = ({evictable}) AND seq <= ?2");
    execute(connection, &sql, params![id, old])
}

fn apply_change(connection: &Connection, received: &frames::Change) -> Result<(), StoreError> {
    let Ok(conversation) = ConversationId::from_bytes(&received.conversation) else {
        return Ok(());
    };
    if i64::try_from(received.number).is_err() {
        return Ok(());
    }
    let id = conversation.as_bytes();
    let sql = "SELECT changes_applied FROM lane WHERE conversation = ?1";
    let applied: Option<u64> =
        connection.query_row(sql, [id], |row| row.get(0)).optional().map_err(store_error)?;
    if applied.is_some_and(|applied| received.number <= applied) {
        return Ok(());
    }
    ensure_progress_row(connection, conversation).map_err(store_error)?;
    let sql = "UPDATE lane SET changes_applied = ?2 WHERE conversation = ?1";
    execute(connection, sql, params![id, received.number]).map_err(store_error)?;
    let Some(seq) = merge::target_seq(received).filter(|seq| i64::try_from(*seq).is_ok()) else {
        return Ok(());
    };
    let id = CanonicalId { conversation, seq: Seq(seq) };
    index::apply_change(&mut Tables(connection), id, received)
}

fn ensure_progress_row(connection: &Connection, conversation: ConversationId) -> Result<()> {
    let sql = "INSERT OR IGNORE INTO lane (conversation) VALUES (?1)";
    execute(connection, sql, [conversation.as_bytes()])
}

fn execute(connection: &Connection, sql: &str, row: impl rusqlite::Params) -> Result<()> {
    connection.prepare_cached(sql)?.execute(row).map(drop)
}

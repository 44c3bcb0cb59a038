//! Loads the conversations and users that `chat` operates on from table rows. A conversation is
//! read in a single scan, so it is consistent. Only the state machine loads a user.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chat::{
    Blocks, Conversation, ConversationId, PushId, PushRegistration, User, UserHash, UserId,
};
use proto::DecodeError;
use proto::keys::{self, Key};
use proto::row;
use store::StoreError;
use store::tables::{Direction, KeyRange, Row, Tables};

/// Maximum rows per scan. Far above what the limits on members and cursors allow;
/// it only stops a corrupt table from exhausting memory.
pub(super) const ROWS_MAX: usize = 1 << 20;

const _: () = assert!(ROWS_MAX > 16 * chat::limits::MEMBERS_MAX * chat::limits::DEVICES_MAX);

/// The decoded rows of one conversation.
pub(super) struct LoadedConversation {
    /// The conversation's state, without its messages. `None` if the conversation does not exist.
    pub(super) state: Option<Conversation>,
    /// The blocks that the two users of a direct conversation have set on each other. A block can
    /// exist even if the conversation does not.
    pub(super) blocks: Blocks,
    /// See [`Key::DormantMembers`].
    pub(super) dormant: Option<BTreeSet<UserHash>>,
}

/// Loads a conversation in one scan.
pub(super) fn conversation(
    tables: &dyn Tables,
    id: ConversationId,
) -> Result<LoadedConversation, StoreError> {
    conversation_from_rows(id, scan_all(tables, keys::conversation_range(id))?)
}

/// Like [`conversation`], from all rows of its key range.
pub(super) fn conversation_from_rows(
    id: ConversationId,
    rows: Vec<Row>,
) -> Result<LoadedConversation, StoreError> {
    let mut head = None;
    let mut blocks = Blocks::default();
    let mut dormant = None;
    let mut usage = Vec::new();
    let mut members = BTreeMap::new();
    let mut sender_states = BTreeMap::new();
    let mut cursors = BTreeMap::new();
    let mut ended = BTreeMap::new();
    for (key, value) in rows {
        match keys::parse(&key).map_err(corrupt_row)? {
            Key::Head(_) => head = Some(row::decode_head(&value).map_err(corrupt_row)?),
            Key::Blocks(_) => blocks = row::decode_blocks(&value).map_err(corrupt_row)?,
            Key::DormantMembers(_) => {
                dormant = Some(row::decode_dormant_members(&value).map_err(corrupt_row)?);
            }
            // The receipts row is derived from the other rows, so it need not be loaded.
            Key::Receipts(_) => {}
            Key::Member(_, user) => {
                members.insert(user, row::decode_member(&value).map_err(corrupt_row)?);
            }
            Key::SenderState(_, device) => {
                sender_states
                    .insert(device, row::decode_sender_state(&value).map_err(corrupt_row)?);
            }
            Key::MemberHistory(_, user) => {
                ended.insert(user, row::decode_member_history(&value).map_err(corrupt_row)?);
            }
            Key::Usage(_, user) => {
                usage.push((user, row::decode_usage(&value).map_err(corrupt_row)?));
            }
            Key::Cursor(_, device) => {
                cursors.insert(device, row::decode_cursor(&value).map_err(corrupt_row)?);
            }
            other => return Err(unexpected_key(&other)),
        }
    }
    match head {
        Some(head) => {
            let mut conversation =
                Conversation::from_parts(head, members, sender_states, cursors, ended);
            usage.into_iter().for_each(|(user, stored)| conversation.load_usage(&user, stored));
            Ok(LoadedConversation { state: Some(conversation), blocks, dormant })
        }
        None if members.is_empty() && sender_states.is_empty() && cursors.is_empty() => {
            Ok(LoadedConversation { state: None, blocks, dormant })
        }
        None => {
            Err(corrupt_row(DecodeError::new("head", format!("missing for conversation {id}"))))
        }
    }
}

/// Loads a user's state, without the entries of their conversation list.
pub(super) fn user(tables: &dyn Tables, id: &UserId) -> Result<Option<User>, StoreError> {
    let [before_list, after_list] = keys::user_state_ranges(id);
    let mut rows = scan_all(tables, before_list)?;
    if !rows.is_empty() {
        rows.extend(scan_all(tables, after_list)?);
    }
    let mut account = None;
    let mut settings = row::Settings::default();
    let mut devices = BTreeMap::new();
    let mut list = chat::ListHead::default();
    let mut registrations = Vec::new();
    let mut blocks = BTreeMap::new();
    for (key, value) in rows {
        match keys::parse(&key).map_err(corrupt_row)? {
            Key::PushRegistration(..)
            | Key::PushNotification(..)
            | Key::PushMark(..)
            | Key::DeadLetter(..) => {
                registrations.push((key, value));
            }
            Key::User(_) => account = Some(row::decode_account(&value).map_err(corrupt_row)?),
            Key::Settings(_) => settings = row::decode_settings(&value).map_err(corrupt_row)?,
            Key::Device(_, device) => {
                devices.insert(device, row::decode_device(&value).map_err(corrupt_row)?);
            }
            Key::BlockListEntry(_, other) => {
                blocks.insert(other, row::decode_block_list_entry(&value).map_err(corrupt_row)?);
            }
            Key::ListHead(_) => list = row::decode_list_head(&value).map_err(corrupt_row)?,
            other => return Err(unexpected_key(&other)),
        }
    }
    let Some(account) = account else {
        return Ok(None);
    };
    Ok(Some(User {
        origin: account.origin,
        state: account.state,
        known_addresses: account.known_addresses,
        password_hash: account.password_hash,
        created_at: account.created_at,
        last_seen: account.last_seen,
        hide_read: settings.hide_read,
        hide_presence: settings.hide_presence,
        display_name: account.display_name,
        avatar: account.avatar,
        custom: account.custom,
        issuer_name: account.issuer_name,
        evicted_devices: account.evicted_devices,
        signed_out_at: account.signed_out_at,
        undated_tokens: account.undated_tokens,
        device_last_seen: account.devices_last_seen,
        cleanup: account.cleanup,
        devices,
        list,
        conversations: BTreeMap::new(),
        blocks,
        pushes: self::push_registrations(&registrations)?,
    }))
}

/// Decodes a user's push registrations. `rows` must be in key order, which puts each registration
/// before its dependent rows.
pub(super) fn push_registrations(
    rows: &[Row],
) -> Result<BTreeMap<PushId, PushRegistration>, StoreError> {
    let mut pushes = BTreeMap::new();
    for (key, value) in rows {
        let key = keys::parse(key).map_err(corrupt_row)?;
        if let Key::PushRegistration(_, push) = key {
            pushes.insert(push, row::decode_push_registration(value).map_err(corrupt_row)?);
            continue;
        }
        let push = match key {
            Key::PushNotification(_, push, _)
            | Key::PushMark(_, push, _)
            | Key::DeadLetter(_, push, _) => push,
            _ => return Err(unexpected_key(&key)),
        };
        let registration = pushes.get_mut(&push).ok_or_else(|| unexpected_key(&key))?;
        match key {
            Key::PushNotification(_, _, number) => {
                let notice = row::decode_push_notification(value).map_err(corrupt_row)?;
                registration.notifications.insert(number, notice);
            }
            Key::PushMark(_, _, id) => {
                let seq = row::decode_push_mark(value).map_err(corrupt_row)?;
                registration.notified_seqs.insert(id, seq);
            }
            Key::DeadLetter(_, _, number) => {
                let letter = row::decode_dead_letter(value).map_err(corrupt_row)?;
                registration.dead_letters.insert(number, letter);
            }
            other => return Err(unexpected_key(&other)),
        }
    }
    Ok(pushes)
}

pub(super) fn scan_all(
    tables: &dyn Tables,
    range: std::ops::Range<Bytes>,
) -> Result<Vec<Row>, StoreError> {
    let rows =
        tables.scan(KeyRange::new(range.start, range.end), Direction::Ascending, ROWS_MAX)?;
    if rows.len() == ROWS_MAX {
        metrics::counter!("synod_truncated_scans_total").increment(1);
        tracing::error!(
            rows = ROWS_MAX,
            "a table scan reached its row limit and may be incomplete"
        );
    }
    Ok(rows)
}

/// Reports a row that cannot be decoded as storage corruption.
pub(crate) fn corrupt_row(error: DecodeError) -> StoreError {
    StoreError::Corrupt { file: "tables".to_owned(), offset: 0, detail: error.to_string() }
}

pub(super) fn unexpected_key(key: &Key) -> StoreError {
    corrupt_row(DecodeError::new("key", format!("unexpected {key:?} in this key range")))
}

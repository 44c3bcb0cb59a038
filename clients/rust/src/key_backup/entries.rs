//! Decides which entries to upload to the key backup next, and what to do with downloaded ones. It
//! makes no network requests and writes nothing itself.
//!
//! An entry holds the decrypted content of one message. Before a downloaded entry is restored, it
//! is compared with that message as the cluster now stores it. If the message has been deleted or
//! has expired, the entry is to be deleted from the backup instead.

use api_types::key_backup::KeyBackupEntry;
use api_types::scalars::Base64;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chat::CanonicalId;
use e2ee::backup::{Entry, message_entry_id, shown_name};
use e2ee::status as encryption_status;
use proto::frames::{self, BackedUpMessage};

use crate::store::index::initial_mark;
use crate::store::{KeyBackupMark, Record, Store, StoreError};
use crate::{EncryptionStatus, MessagePage, timeline};

/// The cluster's limit on the entries of one request or page.
pub(super) const BATCH_ENTRIES_MAX: usize = 500;
/// The cluster's limit on the data of one request.
const BATCH_BYTES_MAX: usize = 256 * 1024;
/// The size of a backup entry beyond its content: the nonce, the authentication tag, and two spare
/// bytes. The spare bytes are needed because the content may grow when the approval status of the
/// message's signer is updated.
const OVERHEAD_BYTES: usize = 30;

/// A message's id with the plaintext of its entry.
pub(super) type MessageEntry = (CanonicalId, BackedUpMessage);

pub(super) fn to_wire(entry: Entry) -> KeyBackupEntry {
    KeyBackupEntry { id: entry.id, data: Base64(STANDARD.encode(entry.data)) }
}

/// Converts an entry from its REST form. If its data is not valid base64, the data becomes empty,
/// so that the entry counts as damaged.
pub(super) fn from_wire(entry: &KeyBackupEntry) -> Entry {
    Entry { id: entry.id.clone(), data: STANDARD.decode(&entry.data.0).unwrap_or_default() }
}

/// Returns the next messages that are due for upload, as many as fit in one request, and whether
/// more may be due.
pub(super) fn next_upload(store: &mut dyn Store) -> Result<(Vec<MessageEntry>, bool), StoreError> {
    let due = store.marked(KeyBackupMark::Due, BATCH_ENTRIES_MAX)?;
    let mut batch = Vec::new();
    let mut bytes = 0;
    for id in due {
        let Some(message) = timeline::message(store, id)? else { continue };
        let body = message.body.clone().map(|body| frames::MessageBody { sealed: None, ..body });
        let signer = EncryptionStatus::signer(&message).cloned();
        let frames::Message { sender, message_id, .. } = message;
        let content = BackedUpMessage { sender, message_id, body, signer };
        bytes += prost::Message::encoded_len(&content) + OVERHEAD_BYTES;
        if bytes > BATCH_BYTES_MAX && !batch.is_empty() {
            return Ok((batch, true));
        }
        batch.push((id, content));
    }
    let is_full = batch.len() == BATCH_ENTRIES_MAX;
    Ok((batch, is_full))
}

/// The actions that restoring a set of downloaded entries requires.
#[derive(Debug, Default)]
pub(super) struct RestorePlan {
    pub(super) records: Vec<Record>,
    /// The ids of the entries whose messages were deleted or have expired.
    pub(super) obsolete: Vec<String>,
    /// The number of messages that become readable.
    pub(super) restored: usize,
}

impl RestorePlan {
    /// Adds to the plan the actions that restore one backup entry. `page` is a page of history that
    /// was just read and covers the entry's seq.
    pub(super) fn add(
        &mut self,
        id: CanonicalId,
        mut content: BackedUpMessage,
        page: &MessagePage,
    ) {
        let message = page.messages.iter().find(|message| message.seq == id.seq.0);
        if id.seq <= page.expired || message.is_some_and(encryption_status::is_deleted) {
            self.obsolete.push(message_entry_id(id));
            return;
        }
        let Some(message) = message.filter(|message| {
            message.sender == content.sender && message.message_id == content.message_id
        }) else {
            return;
        };
        let name = shown_name(&content);
        let relation = content.body.as_ref().and_then(|body| body.relation.as_ref());
        if relation.is_some_and(|relation| relation.seq <= page.expired.0) {
            // This message is an edit or a reaction, and the message that it refers to has expired.
            // Erase its content. The store then marks its backup entry for deletion.
            let relation = Some(frames::Relation::default());
            content.body = Some(frames::MessageBody { relation, ..frames::MessageBody::default() });
        }
        if initial_mark(message) == Some(KeyBackupMark::Missing) {
            self.restored += 1;
            self.records.push(Record::Restored { id, entry: Box::new(content) });
            let conversation = Some(id.conversation);
            self.records.push(Record::Secret { conversation, name, value: Some(Vec::new()) });
        }
        // The backup has this entry, so the message need not be uploaded.
        self.records.push(Record::KeyBackupSynced { id, mark: KeyBackupMark::Due });
    }
}

//! The requests that synchronise the key backup and the device's store, in both directions.
//!
//! A mark on a stored message says that its backup entry must be uploaded, downloaded or deleted. A
//! mark is cleared only after the cluster has acknowledged the request, so every step can be
//! interrupted and repeated.

use std::collections::{BTreeSet, VecDeque};

use api_types::key_backup::{BackupKeyId, KeyBackupEntry, KeyBackupPage, UpdateKeyBackupRequest};
use chat::{CanonicalId, ConversationId, Seq};
use e2ee::TrustStore;
use e2ee::backup::{
    self, BackupKey, IDENTITY_PREFIX, MESSAGE_PREFIX, message_entry_id, parse_message_entry_id,
};
use proto::ProblemCode;
use serde_json::json;
use transport::http::Method;

use super::entries::{self, BATCH_ENTRIES_MAX, MessageEntry, RestorePlan};
use super::{KeyBackupError, RestoreReport, StoredBackup};
use crate::rest::encode_segment;
use crate::store::{KeyBackupMark, Record};
use crate::{
    Client, ClientEvent, Consistency, HistoryQuery, MessagePage, Recipient, RequestError, RestError,
};

pub(crate) const ENTRIES_PATH: &str = "/v1/users/me/key-backup/entries";
/// The maximum number of messages in a page of history.
const HISTORY_PAGE_MESSAGES: u32 = 100;

/// Synchronises a client's store with the backup that `key` unlocks. The caller must hold the
/// backup's lock.
pub(super) struct BackupSync<'a> {
    pub(super) client: &'a Client,
    pub(super) key: BackupKey,
}

impl BackupSync<'_> {
    /// Deletes, downloads and uploads backup entries, according to the `KeyBackupMark` of each
    /// stored message. Deletions go first, because they work even when the quota is exceeded.
    pub(super) async fn run(
        &self,
        download: bool,
        needs_restore: bool,
    ) -> Result<(), KeyBackupError> {
        self.delete_obsolete().await?;
        if download && needs_restore {
            self.restore().await?;
        } else if download {
            self.download_identities().await?;
            self.fill_missing().await?;
        }
        self.upload_identities().await?;
        self.upload_messages().await
    }

    /// Downloads and restores every entry of the backup.
    pub(super) async fn restore(&self) -> Result<RestoreReport, KeyBackupError> {
        let mut report = RestoreReport { restored: 0, damaged: self.download_identities().await? };
        let mut after = Some(String::new());
        while let Some(position) = after {
            let page = self.list(MESSAGE_PREFIX, &position, BATCH_ENTRIES_MAX).await?;
            self.restore_entries(&page.entries, &mut report).await?;
            after = page.next;
        }
        let key = Some(self.key.clone());
        self.client.store_backup(StoredBackup { key, ..StoredBackup::default() }).await?;
        Ok(report)
    }

    /// Downloads the backup entries of the stored messages that this device cannot decrypt.
    async fn fill_missing(&self) -> Result<(), KeyBackupError> {
        let mut missing: BTreeSet<CanonicalId> =
            self.marked(KeyBackupMark::Missing).await?.into_iter().collect();
        let mut report = RestoreReport::default();
        while let Some(first) = missing.first().copied() {
            let last = CanonicalId { seq: Seq(u64::MAX), ..first };
            let limit = missing.range(..=last).take(BATCH_ENTRIES_MAX).count();
            let before = CanonicalId { seq: Seq(first.seq.0.saturating_sub(1)), ..first };
            let prefix = conversation_prefix(first.conversation);
            let mut page = self.list(&prefix, &message_entry_id(before), limit).await?;
            page.entries.retain(|entry| {
                parse_message_entry_id(&entry.id).is_some_and(|id| missing.contains(&id))
            });
            self.restore_entries(&page.entries, &mut report).await?;
            let covered = page.next.as_deref().and_then(parse_message_entry_id).unwrap_or(last);
            missing.retain(|id| *id > covered.max(first));
        }
        if report.damaged > 0 {
            tracing::warn!(entries = report.damaged, "key backup: skipped damaged entries");
        }
        Ok(())
    }

    /// Restores the content of messages from the backup entries in `encrypted`. It decrypts each
    /// entry, and reads the corresponding message from the cluster's history.
    async fn restore_entries(
        &self,
        encrypted: &[KeyBackupEntry],
        report: &mut RestoreReport,
    ) -> Result<(), KeyBackupError> {
        let mut remaining: VecDeque<MessageEntry> = VecDeque::new();
        for entry in encrypted {
            match backup::decrypt_message(&self.key, &self.client.user, &entries::from_wire(entry))
            {
                Some(decrypted) => remaining.push_back(decrypted),
                None => report.damaged += 1,
            }
        }
        let mut changed = BTreeSet::new();
        while let Some(first) = remaining.front().map(|(id, _)| *id) {
            // Tell the keyring that this message was encrypted. Its backup entry proves that,
            // whatever the cluster's history now claims.
            let CanonicalId { conversation, seq } = first;
            self.client
                .with_keys(move |keys| keys.on_ciphertext_stored(conversation, seq.0))
                .await?;
            let page = self.history_from(first).await?;
            let end = page.messages.last().map_or(Seq(u64::MAX), |message| Seq(message.seq));
            let covered = first..=CanonicalId { seq: end.max(first.seq), ..first };
            let count = remaining.iter().take_while(|(id, _)| covered.contains(id)).count();
            let mut plan = RestorePlan::default();
            remaining.drain(..count).for_each(|(id, content)| plan.add(id, content, &page));
            report.restored += plan.restored;
            if plan.restored > 0 {
                changed.insert(first.conversation);
            }
            self.client.commit(plan.records, Vec::new()).await?;
            self.update(Vec::new(), plan.obsolete).await?;
        }
        if !changed.is_empty() {
            let event = |conversation| ClientEvent::MessagesRestored { conversation };
            let events: Vec<ClientEvent> = changed.into_iter().map(event).collect();
            self.client.commit(Vec::new(), events).await?;
        }
        Ok(())
    }

    /// Reads the page of history that starts at `first`, which also saves it in the store. The page
    /// is empty if the user may no longer read the conversation.
    async fn history_from(&self, first: CanonicalId) -> Result<MessagePage, RequestError> {
        let query = HistoryQuery {
            conversation: Recipient::Conversation(first.conversation),
            after: Seq(first.seq.0.saturating_sub(1)),
            before: None,
            limit: HISTORY_PAGE_MESSAGES,
            consistency: Consistency::Linearizable,
        };
        match self.client.read_history(query).await {
            Err(RequestError::Refused(_)) => {
                Ok(MessagePage { messages: Vec::new(), last_seq: Seq(0), expired: Seq(0) })
            }
            other => other,
        }
    }

    /// Merges the backup's identities into the device's. Returns the number of damaged entries.
    async fn download_identities(&self) -> Result<usize, KeyBackupError> {
        let mut damaged = 0;
        for prefix in [IDENTITY_PREFIX, e2ee::migration::CONTACT_PREFIX] {
            let mut after = Some(String::new());
            while let Some(position) = after {
                let page = self.list(prefix, &position, BATCH_ENTRIES_MAX).await?;
                for entry in &page.entries {
                    damaged += usize::from(!self.merge_identity(entry).await?);
                }
                if !page.entries.is_empty() {
                    // Commit without any records. This stores the identities that were just merged.
                    self.client.commit(Vec::new(), Vec::new()).await?;
                }
                after = page.next;
            }
        }
        Ok(damaged)
    }

    /// Merges one downloaded identity into the trust store. Returns false if the entry is damaged.
    async fn merge_identity(&self, entry: &KeyBackupEntry) -> Result<bool, RequestError> {
        let key = self.key.clone();
        let entry = entries::from_wire(entry);
        let merged = self.change_trust(move |trust| trust.merge_encrypted(&key, &entry)).await?;
        Ok(merged == Some(true))
    }

    async fn change_trust<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut TrustStore) -> T + Send + 'static,
    ) -> Result<Option<T>, RequestError> {
        self.client.with_keys(|keys| keys.change_trust(change)).await
    }

    async fn upload_identities(&self) -> Result<(), KeyBackupError> {
        let due = self.client.with_keys(|keys| keys.trust().entries_to_upload()).await?;
        if due.is_none_or(|due| due.is_empty()) {
            return Ok(());
        }
        // Download before uploading. Another device may have uploaded a later version of an
        // identity, which must not be overwritten.
        self.download_identities().await?;
        let due = self.client.with_keys(|keys| keys.trust().entries_to_upload()).await?;
        for (owner, identity) in due.unwrap_or_default() {
            let entry = backup::encrypt_identity(&self.key, &self.client.user, &owner, &identity);
            self.update(vec![entries::to_wire(entry)], Vec::new()).await?;
            // Merge the version that was just uploaded back into the trust store, which marks it as
            // uploaded.
            self.change_trust(move |trust| trust.merge_entry(&owner, &identity)).await?;
        }
        Ok(())
    }

    async fn upload_messages(&self) -> Result<(), KeyBackupError> {
        loop {
            let (batch, has_more) = self.client.query_store(entries::next_upload).await?;
            let batch = self.recheck_signers(batch).await?;
            let mut put = Vec::new();
            let mut ids = Vec::new();
            for (id, content) in batch {
                let entry_id = message_entry_id(id);
                let entry = backup::encrypt(&self.key, &self.client.user, entry_id, &content);
                put.push(entries::to_wire(entry));
                ids.push(id);
            }
            self.update(put, Vec::new()).await?;
            self.clear_marks(&ids, KeyBackupMark::Due).await?;
            if !has_more {
                return Ok(());
            }
        }
    }

    /// Updates each entry in `batch` with the current approval status of the device that signed its
    /// message. This is done just before the upload.
    ///
    /// A device that restores the entry later may be unable to check the signing device itself,
    /// because that device may have been signed out by then.
    async fn recheck_signers(
        &self,
        mut batch: Vec<MessageEntry>,
    ) -> Result<Vec<MessageEntry>, KeyBackupError> {
        let rechecked = self.client.with_keys(move |keys| {
            for (_, content) in &mut batch {
                if let Some(signer) = &mut content.signer {
                    keys.recheck_signer(&content.sender, signer);
                }
            }
            batch
        });
        rechecked.await?.ok_or(KeyBackupError::NoKeys)
    }

    /// Deletes the entries of deleted and expired messages.
    async fn delete_obsolete(&self) -> Result<(), KeyBackupError> {
        let deleted = self.marked(KeyBackupMark::Deleted).await?;
        for ids in deleted.chunks(BATCH_ENTRIES_MAX) {
            let delete: Vec<String> = ids.iter().copied().map(message_entry_id).collect();
            self.update(Vec::new(), delete).await?;
            self.clear_marks(ids, KeyBackupMark::Deleted).await?;
        }
        for last in self.marked(KeyBackupMark::Expired).await? {
            let prefix = conversation_prefix(last.conversation);
            let end = message_entry_id(last);
            let mut after = Some(String::new());
            while let Some(position) = after {
                let page = self.list(&prefix, &position, BATCH_ENTRIES_MAX).await?;
                let mut delete: Vec<String> = page.entries.into_iter().map(|it| it.id).collect();
                delete.retain(|id| *id <= end);
                self.update(Vec::new(), delete).await?;
                after = page.next.filter(|next| *next < end);
            }
            self.clear_marks(&[last], KeyBackupMark::Expired).await?;
        }
        Ok(())
    }

    async fn marked(&self, mark: KeyBackupMark) -> Result<Vec<CanonicalId>, RequestError> {
        self.client.query_store(move |store| store.marked(mark, usize::MAX)).await
    }

    /// Records that the cluster has completed the request that `mark` called for, for each message
    /// in `ids`. For example, a message marked `Due` becomes `Uploaded`.
    async fn clear_marks(
        &self,
        ids: &[CanonicalId],
        mark: KeyBackupMark,
    ) -> Result<(), RequestError> {
        if ids.is_empty() {
            return Ok(());
        }
        let records: Vec<Record> =
            ids.iter().map(|&id| Record::KeyBackupSynced { id, mark }).collect();
        self.client.commit(records, Vec::new()).await
    }

    /// Returns one page of backup entries. If the page has a `next` cursor, that cursor sorts after
    /// the argument `after`, so a loop over the pages always makes progress.
    async fn list(
        &self,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> Result<KeyBackupPage, KeyBackupError> {
        let mut path = format!("{ENTRIES_PATH}?prefix={}&limit={limit}", encode_segment(prefix));
        if !after.is_empty() {
            path = format!("{path}&after={}", encode_segment(after));
        }
        let page: KeyBackupPage = self.client.fetch_json(&path).await.map_err(entries_error)?;
        if page.key_id.0 != self.key.id {
            return Err(KeyBackupError::Replaced);
        }
        if page.next.as_deref().is_some_and(|next| next <= after) {
            let reason = "the pages of the key backup do not advance".to_owned();
            return Err(RestError::InvalidResponse(reason).into());
        }
        Ok(page)
    }

    async fn update(
        &self,
        put: Vec<KeyBackupEntry>,
        delete: Vec<String>,
    ) -> Result<(), KeyBackupError> {
        if put.is_empty() && delete.is_empty() {
            return Ok(());
        }
        let key_id = BackupKeyId(self.key.id.clone());
        let body = json!(UpdateKeyBackupRequest { key_id, put, delete });
        let result = self.client.backup_request(Method::PATCH, ENTRIES_PATH, Some(body)).await;
        result.map_err(entries_error)
    }
}

fn conversation_prefix(conversation: ConversationId) -> String {
    format!("{MESSAGE_PREFIX}{conversation}/")
}

fn entries_error(error: RestError) -> KeyBackupError {
    match error.code() {
        Some(ProblemCode::Conflict | ProblemCode::NotFound) => KeyBackupError::Replaced,
        _ => KeyBackupError::Rest(error),
    }
}

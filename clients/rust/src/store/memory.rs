//! In-memory [`Store`] implementation.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use chat::{CanonicalId, ConversationId, Seq};
use proto::frames::{self, Problem};

use super::index::{self, MessageTable};
use super::{
    ChainHead, CommitMode, ConversationProgress, EARLY_CHANGES_MAX, KeyBackupMark,
    MESSAGES_PER_CONVERSATION_MAX, OutboxMessage, REFUSED_MESSAGES_MAX, Record, RefusedMessage,
    SHOWN_PREFIX, Store, StoreError, StoreOwner, StoredConversation, StoredPage, StoredSecret,
    StoredState, merge,
};
use crate::SendReceipt;

/// A [`Store`] that lasts as long as the process. Clones share their contents, so a stopped client
/// can be restarted on the same state, and tests can inspect it.
#[derive(Debug, Clone, Default)]
pub struct MemoryStore(Arc<Mutex<MemoryState>>);

#[derive(Debug, Default, Clone)]
struct MemoryState {
    owner: Option<StoreOwner>,
    last_ticket: u64,
    resume_token: String,
    nodes: Vec<SocketAddr>,
    outbox: BTreeMap<u64, OutboxMessage>,
    refused: VecDeque<(OutboxMessage, Problem)>,
    progress: BTreeMap<ConversationId, ConversationProgress>,
    messages: BTreeMap<(ConversationId, u64), frames::Message>,
    /// The backup mark of each encrypted message and, for a relation, its target.
    rows: BTreeMap<CanonicalId, (KeyBackupMark, Option<Seq>)>,
    /// The number of the last change applied in each conversation.
    last_change: BTreeMap<ConversationId, u64>,
    /// Changes, such as edits and deletions, to messages that are not stored yet. They are kept
    /// because the message may still be in the outbox.
    early_changes: BTreeMap<ConversationId, Vec<frames::Change>>,
    secrets: BTreeMap<(Option<ConversationId>, Vec<u8>), Vec<u8>>,
    values: BTreeMap<String, Vec<u8>>,
}

impl MemoryStore {
    /// Creates an empty store.
    pub fn new() -> MemoryStore {
        MemoryStore::default()
    }

    /// Returns an independent copy.
    #[cfg(test)]
    pub(crate) fn deep_copy(&self) -> MemoryStore {
        let copy = MemoryStore::new();
        copy.restore_from(self);
        copy
    }

    /// Replaces the contents with a copy of those of `other`.
    #[cfg(test)]
    pub(crate) fn restore_from(&self, other: &MemoryStore) {
        let state = other.state().clone();
        *self.state() = state;
    }

    fn state(&self) -> MutexGuard<'_, MemoryState> {
        self.0.lock().expect("lock is not poisoned")
    }
}

impl Store for MemoryStore {
    fn load(&mut self, owner: &StoreOwner) -> Result<StoredState, StoreError> {
        let mut state = self.state();
        let stored_owner = state.owner.get_or_insert_with(|| owner.clone()).clone();
        super::check_user(&stored_owner, owner)?;
        if stored_owner.device != owner.device {
            for record in state.stored_state().adoption_records(stored_owner.device) {
                state.apply_record(&record);
            }
            state.owner = Some(owner.clone());
        }
        Ok(state.stored_state())
    }

    fn commit(
        &mut self,
        records: &[Record],
        _: CommitMode,
    ) -> Result<Vec<ConversationId>, StoreError> {
        let mut state = self.state();
        let conflicts = records.iter().filter_map(|record| state.apply_record(record));
        Ok(conflicts.collect())
    }

    fn secrets(&mut self, conversation: ConversationId) -> Result<Vec<StoredSecret>, StoreError> {
        Ok(self.state().secrets_of(Some(conversation)).collect())
    }

    fn has_secret(
        &mut self,
        conversation: ConversationId,
        name: &[u8],
    ) -> Result<bool, StoreError> {
        Ok(self.state().secrets.contains_key(&(Some(conversation), name.to_vec())))
    }

    fn next_with_secrets(
        &mut self,
        after: Option<ConversationId>,
    ) -> Result<Option<ConversationId>, StoreError> {
        let state = self.state();
        let mut scopes = state.secrets.range((after, Vec::new())..).map(|((scope, _), _)| *scope);
        Ok(scopes.find(|scope| *scope != after).flatten())
    }

    fn chain_heads(&mut self) -> Result<Vec<ChainHead>, StoreError> {
        let state = self.state();
        let mut heads = BTreeMap::new();
        for ((conversation, seq), message) in &state.messages {
            if !message.chain.is_empty() {
                let conversation = *conversation;
                let seq = Seq(*seq);
                let head = ChainHead { conversation, seq, chain: message.chain.clone() };
                heads.insert(conversation, head);
            }
        }
        Ok(heads.into_values().collect())
    }

    fn history(
        &mut self,
        conversation: ConversationId,
        before: Option<Seq>,
        limit: usize,
    ) -> Result<StoredPage, StoreError> {
        let state = self.state();
        let below = before.map_or(u64::MAX, |seq| seq.0);
        let range = state.messages.range((conversation, 0)..(conversation, below));
        let mut messages: Vec<_> =
            range.rev().take(limit).map(|(_, stored)| stored.clone()).collect();
        messages.reverse();
        let progress = state.progress.get(&conversation);
        let position = progress.map_or(Seq(0), ConversationProgress::position);
        Ok(StoredPage { complete: super::is_complete(&messages, before, position), messages })
    }

    fn relations(
        &mut self,
        conversation: ConversationId,
        first: Seq,
        last: Seq,
    ) -> Result<Vec<frames::Message>, StoreError> {
        let Ok(found) = self.state().related(conversation, first, last);
        Ok(found)
    }

    fn marked(
        &mut self,
        mark: KeyBackupMark,
        limit: usize,
    ) -> Result<Vec<CanonicalId>, StoreError> {
        let state = self.state();
        let rows = state.rows.iter().filter(|(_, row)| row.0 == mark);
        Ok(rows.map(|(id, _)| *id).take(limit).collect())
    }

    fn conversations(&mut self) -> Result<Vec<StoredConversation>, StoreError> {
        let state = self.state();
        let all = state.progress.values().map(|progress| {
            let conversation = progress.conversation;
            let mut messages = state.messages.range((conversation, 0)..=(conversation, u64::MAX));
            let is_pending = |send: &&OutboxMessage| send.conversation == conversation;
            let last_message = messages.next_back().map(|(_, message)| message.clone());
            StoredConversation {
                conversation,
                last_seq: Seq(last_message.as_ref().map_or(0, |message| message.seq)),
                last_message,
                unreadable: progress.unreadable.clone(),
                cursors: progress.local,
                status: progress.status,
                pending: state.outbox.values().filter(is_pending).count(),
            }
        });
        let mut all: Vec<StoredConversation> = all.collect();
        super::sort_newest_first(&mut all);
        Ok(all)
    }

    fn newest_messages(&mut self, limit: usize) -> Result<Vec<frames::Message>, StoreError> {
        let state = self.state();
        let mut all = Vec::from_iter(state.messages.values());
        all.sort_by_key(|message| std::cmp::Reverse(message.at_ms));
        Ok(all.into_iter().take(limit).cloned().collect())
    }

    fn progress(
        &mut self,
        conversation: ConversationId,
    ) -> Result<ConversationProgress, StoreError> {
        let stored = self.state().progress.get(&conversation).cloned();
        Ok(stored.unwrap_or_else(|| super::empty_progress(conversation)))
    }

    fn values(&mut self, prefix: &str) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
        let state = self.state();
        let found = state.values.range(prefix.to_owned()..);
        let found = found.take_while(|(key, _)| key.starts_with(prefix));
        Ok(found.map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    fn pending(&mut self) -> Result<Vec<OutboxMessage>, StoreError> {
        Ok(self.state().outbox.values().cloned().collect())
    }

    fn refusals(&mut self) -> Result<Vec<RefusedMessage>, StoreError> {
        let refused = self.state().refused.clone().into_iter();
        Ok(refused.map(|(send, problem)| RefusedMessage { message: send, problem }).collect())
    }
}

impl MemoryState {
    fn stored_state(&self) -> StoredState {
        StoredState {
            last_ticket: self.last_ticket,
            resume_token: self.resume_token.clone(),
            nodes: self.nodes.clone(),
            outbox: self.outbox.values().cloned().collect(),
            conversations: self.progress.values().cloned().collect(),
            secrets: self.secrets_of(None).collect(),
        }
    }

    fn secrets_of(&self, scope: Option<ConversationId>) -> impl Iterator<Item = StoredSecret> {
        let range = self.secrets.range((scope, Vec::new())..(scope, vec![SHOWN_PREFIX]));
        range.map(|((_, name), value)| (name.clone(), value.clone()))
    }

    fn progress_mut(&mut self, conversation: ConversationId) -> &mut ConversationProgress {
        self.progress.entry(conversation).or_insert_with(|| super::empty_progress(conversation))
    }

    /// Applies one record. Returns its conversation if it conflicts with a stored message.
    fn apply_record(&mut self, record: &Record) -> Option<ConversationId> {
        match record {
            Record::Queued { ticket, conversation, request } => {
                let ticket = *ticket;
                let conversation = *conversation;
                let send = OutboxMessage { ticket, conversation, request: (**request).clone() };
                self.outbox.insert(ticket, send);
                self.last_ticket = self.last_ticket.max(ticket);
                self.progress_mut(conversation);
            }
            Record::OrderAssigned { ticket, order } => {
                if let Some(send) = self.outbox.get_mut(ticket) {
                    send.request.order = *order;
                }
            }
            Record::Sent { ticket, receipt, epoch } => {
                return self.on_sent(*ticket, receipt, *epoch);
            }
            Record::Refused { ticket, problem } => {
                let send = self.outbox.remove(ticket)?;
                self.release_early_changes(send.conversation);
                self.refused.push_back((send, (**problem).clone()));
                if self.refused.len() > REFUSED_MESSAGES_MAX {
                    self.refused.pop_front();
                }
            }
            Record::RefusalDismissed { ticket } => {
                self.refused.retain(|(send, _)| send.ticket != *ticket);
            }
            Record::Value { key, value } => self.set_value(key, value.as_deref()),
            Record::Message(message) => return self.store_message(message),
            Record::Change(change) => self.apply_change(change),
            Record::ChannelHead { conversation, last_change } => {
                let applied = self.last_change.insert(*conversation, *last_change);
                if applied.unwrap_or(0) != *last_change {
                    self.delete_up_to(*conversation, u64::MAX);
                }
                self.progress_mut(*conversation);
            }
            Record::Expired { conversation, up_to } => {
                let last = CanonicalId { conversation: *conversation, seq: *up_to };
                let Ok(()) = index::expire(self, last);
                self.delete_up_to(*conversation, up_to.0);
            }
            Record::Restored { id, entry } => {
                let Ok(()) = index::restore(self, *id, entry);
            }
            Record::KeyBackupSynced { id, mark } => self.on_backup_synced(*id, *mark),
            Record::KeyBackupReset => self.reset_backup(),
            Record::ResumeToken(token) => self.resume_token.clone_from(token),
            Record::Nodes(nodes) => self.nodes.clone_from(nodes),
            Record::Secret { conversation: scope, name, value: Some(value) } => {
                self.secrets.insert((*scope, name.clone()), value.clone());
            }
            Record::Secret { conversation: scope, name, value: None } => {
                self.secrets.remove(&(*scope, name.clone()));
            }
            Record::ResetConversation(conversation) => {
                self.delete_up_to(*conversation, u64::MAX);
                self.last_change.remove(conversation);
                self.early_changes.remove(conversation);
                *self.progress_mut(*conversation) = super::empty_progress(*conversation);
            }
            Record::OrderCounter { conversation, .. }
            | Record::Cursors { conversation, .. }
            | Record::Skipped { conversation, .. }
            | Record::ChangeCursor { conversation, .. }
            | Record::DeliveryStatus { conversation, .. } => {
                super::apply_progress_record(self.progress_mut(*conversation), record);
            }
        }
        None
    }

    fn set_value(&mut self, key: &str, value: Option<&[u8]>) {
        match value {
            Some(value) => self.values.insert(key.to_owned(), value.to_vec()),
            None => self.values.remove(key),
        };
    }

    fn on_sent(
        &mut self,
        ticket: u64,
        receipt: &SendReceipt,
        epoch: Option<u64>,
    ) -> Option<ConversationId> {
        let send = self.outbox.remove(&ticket)?;
        let owner = self.owner.as_ref().expect("the store is loaded before the first commit");
        let early = self.early_changes.get(&receipt.conversation).map_or(&[][..], Vec::as_slice);
        let message = merge::sent_message(owner, send, receipt, epoch, early);
        self.release_early_changes(receipt.conversation);
        self.store_message(&message)
    }

    fn is_sending(&self, conversation: ConversationId) -> bool {
        self.outbox.values().any(|send| send.conversation == conversation)
    }

    fn release_early_changes(&mut self, conversation: ConversationId) {
        if self.early_changes.contains_key(&conversation) && !self.is_sending(conversation) {
            self.early_changes.remove(&conversation);
        }
    }

    fn store_message(&mut self, message: &frames::Message) -> Option<ConversationId> {
        let conversation = ConversationId::from_bytes(&message.conversation).ok()?;
        let old = self.messages.get(&(conversation, message.seq)).cloned();
        let merged = match &old {
            None => message.clone(),
            Some(stored) => match merge::merge_copies(stored.clone(), message) {
                Some(merged) => merged,
                None => return Some(conversation),
            },
        };
        let id = CanonicalId { conversation, seq: Seq(message.seq) };
        let Ok(()) = index::write(self, id, old.as_ref(), merged);
        None
    }

    fn on_backup_synced(&mut self, id: CanonicalId, mark: KeyBackupMark) {
        let Some(row) = self.rows.get_mut(&id).filter(|row| row.0 == mark) else { return };
        if mark == KeyBackupMark::Due {
            row.0 = KeyBackupMark::Uploaded;
        } else if mark.outlives_message() {
            self.rows.remove(&id);
        }
    }

    fn reset_backup(&mut self) {
        for row in self.rows.values_mut().filter(|row| row.0 == KeyBackupMark::Uploaded) {
            row.0 = KeyBackupMark::Due;
        }
    }

    fn has_decrypted(&self, conversation: ConversationId) -> bool {
        let id = |seq| CanonicalId { conversation, seq: Seq(seq) };
        let mut newest_first = self.rows.range(id(0)..=id(u64::MAX)).rev();
        newest_first.any(|(_, row)| matches!(row.0, KeyBackupMark::Due | KeyBackupMark::Uploaded))
    }

    fn delete_up_to(&mut self, conversation: ConversationId, seq: u64) {
        let old = self.messages.range((conversation, 0)..=(conversation, seq));
        let old: Vec<_> = old.map(|(key, _)| *key).collect();
        for key in old {
            self.messages.remove(&key);
            let id = CanonicalId { conversation, seq: Seq(key.1) };
            if self.rows.get(&id).is_some_and(|row| !row.0.outlives_message()) {
                self.rows.remove(&id);
            }
        }
    }

    fn apply_change(&mut self, change: &frames::Change) {
        let Ok(conversation) = ConversationId::from_bytes(&change.conversation) else { return };
        let applied = self.last_change.entry(conversation).or_default();
        if change.number <= *applied {
            return;
        }
        *applied = change.number;
        if let Some(seq) = merge::target_seq(change) {
            let id = CanonicalId { conversation, seq: Seq(seq) };
            let Ok(()) = index::apply_change(self, id, change);
        }
    }
}

impl MessageTable for MemoryState {
    type Error = Infallible;

    fn message(&self, id: CanonicalId) -> Result<Option<frames::Message>, Infallible> {
        Ok(self.messages.get(&(id.conversation, id.seq.0)).cloned())
    }

    fn put(&mut self, id: CanonicalId, message: frames::Message) -> Result<(), Infallible> {
        self.messages.insert((id.conversation, id.seq.0), message);
        self.progress_mut(id.conversation);
        if let Some(old) = id.seq.0.checked_sub(MESSAGES_PER_CONVERSATION_MAX)
            && !self.has_decrypted(id.conversation)
        {
            self.delete_up_to(id.conversation, old);
        }
        Ok(())
    }

    fn related(
        &self,
        conversation: ConversationId,
        first: Seq,
        last: Seq,
    ) -> Result<Vec<frames::Message>, Infallible> {
        let id = |seq| CanonicalId { conversation, seq };
        // A relation has a higher seq than its target, so the scan can start at `first`.
        let rows = self.rows.range(id(first)..=id(Seq(u64::MAX)));
        let rows = rows.filter(|(_, row)| row.1.is_some_and(|seq| (first..=last).contains(&seq)));
        let found = rows.filter_map(|(id, _)| self.messages.get(&(conversation, id.seq.0)));
        Ok(found.cloned().collect())
    }

    fn set_row(
        &mut self,
        id: CanonicalId,
        row: Option<(KeyBackupMark, Option<Seq>)>,
    ) -> Result<(), Infallible> {
        match row {
            Some(row) => self.rows.insert(id, row),
            None => self.rows.remove(&id),
        };
        Ok(())
    }

    fn keep_early_change(
        &mut self,
        id: CanonicalId,
        change: &frames::Change,
    ) -> Result<(), Infallible> {
        if self.is_sending(id.conversation) {
            let early = self.early_changes.entry(id.conversation).or_default();
            early.push(change.clone());
            early.drain(..early.len().saturating_sub(EARLY_CHANGES_MAX));
        }
        Ok(())
    }

    fn clear_rows(&mut self, last: CanonicalId) -> Result<bool, Infallible> {
        let first = CanonicalId { seq: Seq(0), ..last };
        Ok(self.rows.extract_if(first..=last, |_, _| true).count() > 0)
    }
}

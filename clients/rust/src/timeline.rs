//! Reads of the store that present messages as a user sees them, with the edits and reactions of
//! encrypted conversations applied.

use chat::{ConversationId, Seq, UnreadableRanges, UserId};
use e2ee::Keyring;
use e2ee::status as encryption_status;
use proto::frames;

use crate::search::StoredQuery;
use crate::store::{Store, StoreError, StoredConversation, StoredPage};
use crate::{EncryptionStatus, relations};

/// The minimum number of extra messages to read when a page is read again.
///
/// Encrypted edits and reactions do not count towards a page's limit, so a page that contains some
/// falls short and is read again with more messages.
const REREAD_MESSAGES_MIN: usize = 16;

/// A page of messages, together with the edits and reactions (relations) that target them.
///
/// The relations are applied in a second step, because that needs the device's keys, which are not
/// available during a store query.
pub(crate) struct UnfoldedPage {
    page: StoredPage,
    relations: Vec<frames::Message>,
}

impl UnfoldedPage {
    /// See [`relations::fold`].
    pub(crate) fn fold(mut self, keys: Option<&Keyring>) -> StoredPage {
        relations::fold(&mut self.page.messages, self.relations, keys);
        self.page
    }
}

/// Like [`Store::history`], but relations (encrypted edits and reactions) do not count towards
/// `limit`.
pub(crate) fn page(
    store: &mut dyn Store,
    conversation: ConversationId,
    before: Option<Seq>,
    limit: usize,
) -> Result<UnfoldedPage, StoreError> {
    let mut rows = limit;
    // Read more rows until the page has `limit` messages that are not relations. The number of rows
    // doubles each time, so the loop ends at the latest when it reaches the oldest stored message.
    let page = loop {
        let page = store.history(conversation, before, rows)?;
        let shown = page
            .messages
            .iter()
            .enumerate()
            .filter(|(_, message)| !EncryptionStatus::is_edit_or_reaction(message));
        let oldest = shown.map(|(index, _)| index).nth_back(limit.saturating_sub(1));
        match oldest {
            Some(index) if index > 0 => {
                break store.history(conversation, before, page.messages.len() - index)?;
            }
            None if rows > 0 && page.messages.len() == rows => {
                rows = rows.saturating_mul(2).max(REREAD_MESSAGES_MIN);
            }
            _ => break page,
        }
    };
    let relations = match (page.messages.first(), page.messages.last()) {
        (Some(first), Some(last)) => {
            store.relations(conversation, Seq(first.seq), Seq(last.seq))?
        }
        _ => Vec::new(),
    };
    Ok(UnfoldedPage { page, relations })
}

/// The stored conversations, each with the page that has its last message. Edits and reactions have
/// not been applied to the pages yet; `fold` does that.
pub(crate) struct UnfoldedList(Vec<(StoredConversation, UnfoldedPage)>);

impl UnfoldedList {
    /// Returns the conversations, with edits and reactions applied to the last message of each.
    ///
    /// The last message is never itself an edit or a reaction. In an encrypted conversation, it is
    /// never plaintext.
    pub(crate) fn fold(self, keys: Option<&Keyring>) -> Vec<StoredConversation> {
        let mut all = Vec::new();
        for (stored, newest) in self.0 {
            let mut newest = newest.fold(keys).messages.into_iter();
            let last_message = newest.find(|it| !EncryptionStatus::is_edit_or_reaction(it));
            // In an encrypted conversation, omit a plaintext last message, because a preview cannot
            // show that the message was not encrypted.
            let last_message = last_message.filter(|it| {
                EncryptionStatus::of(it) != EncryptionStatus::Plaintext
                    || encryption_status::is_deleted(it)
                    || keys.is_none_or(|keys| !keys.was_encrypted(stored.conversation))
            });
            all.push(StoredConversation { last_message, ..stored });
        }
        all
    }
}

/// Like [`Store::conversations`].
pub(crate) fn conversations(store: &mut dyn Store) -> Result<UnfoldedList, StoreError> {
    let mut all = Vec::new();
    for stored in store.conversations()? {
        let newest = page(store, stored.conversation, None, 1)?;
        all.push((stored, newest));
    }
    Ok(UnfoldedList(all))
}

/// Returns the stored message with this id, without its encrypted edits and reactions applied.
pub(crate) fn message(
    store: &mut dyn Store,
    id: chat::CanonicalId,
) -> Result<Option<frames::Message>, StoreError> {
    let before = Some(Seq(id.seq.0.saturating_add(1)));
    let mut page = store.history(id.conversation, before, 1)?;
    Ok(page.messages.pop().filter(|stored| stored.seq == id.seq.0))
}

/// Reads the encrypted edit or reaction `id` from the store, and returns it with the change that it
/// makes to its target message. Returns `None` if it is invalid or its target is not stored.
pub(crate) fn change(
    store: &mut dyn Store,
    id: chat::CanonicalId,
) -> Result<Option<(frames::Message, frames::Change)>, StoreError> {
    let Some(relation) = message(store, id)? else { return Ok(None) };
    let Some(seq) = relations::target_seq(&relation) else { return Ok(None) };
    let target = message(store, chat::CanonicalId { seq, ..id })?;
    let kind = target.and_then(|target| relations::effect(&relation, &target));
    let change = kind.map(|kind| frames::Change {
        conversation: relation.conversation.clone(),
        number: 0,
        by: relation.sender.clone(),
        at_ms: relation.at_ms,
        after: relation.seq - 1,
        kind: Some(frames::ChangeKind { kind: Some(kind) }),
    });
    Ok(change.map(|change| (relation, change)))
}

/// Returns which of the seqs from `first` to `last` belong to messages that `user` cannot read on
/// this device. The conversation is an encrypted one.
///
/// Messages that are not stored count as unreadable, unless they predate the encryption.
pub(crate) fn unreadable(
    store: &mut dyn Store,
    conversation: ConversationId,
    user: &UserId,
    first: Seq,
    last: Seq,
) -> Result<UnreadableRanges, StoreError> {
    let end = last.0.saturating_add(1);
    let limit = usize::try_from(end.saturating_sub(first.0)).unwrap_or(usize::MAX);
    let page = store.history(conversation, Some(Seq(end)), limit)?;
    let mut ranges = Vec::new();
    let mut next = first;
    for message in page.messages.iter().filter(|message| message.seq >= first.0) {
        let status = EncryptionStatus::of(message);
        if matches!(status, EncryptionStatus::Unreadable(_)) && message.sender != user.as_str() {
            continue;
        }
        if status == EncryptionStatus::Plaintext && !encryption_status::is_deleted(message) {
            ranges.clear();
        } else {
            ranges.push((next, Seq(message.seq.saturating_sub(1))));
        }
        next = Seq(message.seq.saturating_add(1));
    }
    ranges.push((next, last));
    Ok(UnreadableRanges::covering(ranges))
}

/// Returns the stored messages whose text and file names match `query`; see [`StoredQuery`].
///
/// Returns none unless the conversation is encrypted, because the cluster searches the others.
pub(crate) fn search(
    store: &mut dyn Store,
    conversation: ConversationId,
    query: &StoredQuery,
) -> Result<Vec<frames::Message>, StoreError> {
    let is_encrypted =
        |message: &frames::Message| EncryptionStatus::of(message) != EncryptionStatus::Plaintext;
    // Return early if the conversation is unencrypted. Encryption cannot be turned off, so a newest
    // message in plaintext proves that. A deleted newest message proves nothing.
    let newest = store.history(conversation, None, 1)?.messages;
    if !newest.iter().any(|it| is_encrypted(it) || encryption_status::is_deleted(it)) {
        return Ok(Vec::new());
    }
    let mut messages = page(store, conversation, None, usize::MAX)?.fold(None).messages;
    if !messages.iter().any(is_encrypted) {
        return Ok(Vec::new());
    }
    let matches = |body: &frames::MessageBody| {
        let names = body.attachments.iter().map(|file| file.name.as_str());
        query.matches(&Vec::from_iter(names.chain([body.text.as_str()])).join("\n"))
    };
    messages.retain(|message| message.body.as_ref().is_some_and(matches));
    Ok(messages)
}

//! Defines the matches of a search and their order, and collects the newest ones into a page.

use std::borrow::Cow;
use std::collections::BTreeMap;

use chat::{ConversationId, ConversationKind, Message, MessagePatch, Seq, Timestamp};
use proto::DeliveryStatus;
use serde::{Deserialize, Serialize};
use shard::read::attachments::file_name;
use shard::read::history::scan::{PAGE_BYTES_MAX, PageSize, message_bytes};

/// A message's place in the order of results. Hits are compared field by field.
///
/// Timestamps never decrease within a conversation, so the hits of one conversation are also
/// ordered by seq.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SearchHit {
    /// When the message was stored.
    pub at: Timestamp,
    /// Its position in the conversation.
    pub seq: Seq,
    /// The conversation that it is in.
    pub conversation: ConversationId,
}

impl From<&Message> for SearchHit {
    fn from(&Message { at, seq, conversation, .. }: &Message) -> Self {
        Self { at, seq, conversation }
    }
}

/// A message that matches a search.
#[derive(Serialize, Deserialize)]
pub struct SearchMatch {
    /// The kind of the conversation.
    pub kind: ConversationKind,
    /// The message as it was sent.
    pub message: Message,
    /// The message's edits, deletion and reactions, if it has any.
    pub patch: Option<MessagePatch>,
    /// Whether the recipients have received and read it.
    pub status: DeliveryStatus,
}

/// The newest matches found so far that fit one page.
#[derive(Serialize, Deserialize)]
pub(crate) struct NewestMatches {
    /// The most matches on a page.
    limit: usize,
    matches: BTreeMap<SearchHit, SearchMatch>,
    /// The newest match that did not fit on the page. It proves that there is a next page.
    overflow: Option<SearchHit>,
}

impl NewestMatches {
    /// Creates an empty page for up to `limit` matches. `overflow`, if given, is a match that is
    /// already known not to fit on the page.
    pub(crate) fn new(limit: usize, overflow: Option<SearchHit>) -> Self {
        Self { limit, matches: BTreeMap::new(), overflow }
    }

    pub(crate) fn overflow(&self) -> Option<SearchHit> {
        self.overflow
    }

    /// Returns whether a match at `hit` is still needed. It is not needed if a newer match has
    /// already failed to fit on the page.
    pub(crate) fn is_wanted(&self, hit: SearchHit) -> bool {
        self.overflow.is_none_or(|overflow| overflow < hit)
    }

    pub(crate) fn insert(&mut self, found: SearchMatch) {
        self.matches.insert(SearchHit::from(&found.message), found);
        self.trim();
    }

    pub(crate) fn merge(&mut self, mut other: Self) {
        self.matches.append(&mut other.matches);
        self.overflow = self.overflow.max(other.overflow);
        self.trim();
    }

    fn trim(&mut self) {
        let mut size = PageSize::new(PAGE_BYTES_MAX);
        let overflow = self.matches.iter().rev().enumerate().find(|(count, (_, found))| {
            *count == self.limit
                || !size.try_add(message_bytes(&found.message, found.patch.as_ref()))
        });
        self.overflow = self.overflow.max(overflow.map(|(_, (hit, _))| *hit));
        self.matches.retain(|hit, _| self.overflow.is_none_or(|overflow| overflow < *hit));
    }

    /// Returns the matches that are newer than `unsearched`, newest first. `unsearched` is the
    /// newest message that the search has not reached yet, if there is one.
    pub(crate) fn newer_than(self, unsearched: Option<SearchHit>) -> Vec<SearchMatch> {
        let newest = self.matches.into_iter().rev();
        newest
            .take_while(|(hit, _)| unsearched.is_none_or(|unsearched| unsearched < *hit))
            .map(|(_, found)| found)
            .collect()
    }
}

/// Returns the current text of a message, followed by a line with the name of each of its files. Returns
/// `None` if it was deleted or is end-to-end encrypted.
pub(crate) fn searchable_text<'a>(
    message: &'a Message,
    patch: Option<&'a MessagePatch>,
) -> Option<Cow<'a, str>> {
    let body = &message.body;
    let mut text = Cow::from(match patch {
        _ if message.erased.is_some() || body.encrypted.is_some() => return None,
        Some(patch) if patch.deleted.is_some() => return None,
        Some(patch) => patch.text.as_deref().unwrap_or(&body.text),
        None => &body.text,
    });
    for name in body.attachment_uris.iter().filter_map(|uri| file_name(uri, body)) {
        text.to_mut().extend(["\n", &name]);
    }
    Some(text)
}

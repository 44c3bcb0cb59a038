//! Search over all conversations: the cluster searches the plaintext ones, and the device searches
//! what it has stored of the encrypted ones.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use api_types::messages::SearchPage;
use chat::{CanonicalId, ConversationId, Seq, Timestamp};
use icu_normalizer::properties::CanonicalCombiningClassMap;
use icu_normalizer::{ComposingNormalizer, DecomposingNormalizer};
use icu_properties::props::{
    BinaryProperty as _, DefaultIgnorableCodePoint, EnumeratedProperty as _, LineBreak,
};
use proto::frames;
use proto::time::parse_rfc3339;

use crate::{Client, EncryptionStatus, Recipient, RequestError, timeline};

/// A message that matches a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchHit {
    /// The message's id.
    pub id: CanonicalId,
    /// The user who sent it.
    pub sender: String,
    /// The group or user that it was sent to.
    pub recipient: String,
    /// When it was stored, by the cluster's clock.
    pub at: Timestamp,
    /// Its current text, followed by ` [file NAME]` for each attachment.
    pub text: String,
    /// See [`EncryptionStatus::is_from_unapproved_device`].
    pub is_from_unapproved_device: bool,
}

/// The result of [`Client::search_messages`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchResults {
    /// The matching messages, newest first.
    pub hits: Vec<SearchHit>,
    /// False if the cluster did not search all the conversations that it should have. This happens,
    /// for example, while the client is offline, or while the cluster indexes a large history.
    ///
    /// While the cluster is indexing, repeating the search finds more messages each time.
    pub complete: bool,
}

impl Client {
    /// Like [`Client::search`], but also searches the encrypted conversations in the device's
    /// store.
    ///
    /// A stored message matches if every word and quoted phrase of `query` occurs somewhere in its
    /// text, ignoring case, accents and Unicode form.
    ///
    /// The query is sent to the cluster, unless `scope` is a conversation that this device knows to
    /// be encrypted.
    ///
    /// # Errors
    /// A [`RequestError`] if the store cannot be read. A failure of the cluster only makes the
    /// results incomplete.
    pub async fn search_messages(
        &self,
        query: &str,
        scope: Option<Recipient>,
        limit: u32,
    ) -> Result<SearchResults, RequestError> {
        self.search_store_and_cluster(query, scope, limit, async { true }).await
    }

    /// Like [`Client::search_messages`], but asks the cluster only if `is_reachable` yields true.
    pub(crate) async fn search_store_and_cluster(
        &self,
        query: &str,
        scope: Option<Recipient>,
        limit: u32,
        is_reachable: impl Future<Output = bool>,
    ) -> Result<SearchResults, RequestError> {
        let only = scope.as_ref().map(|to| to.conversation(&self.user));
        let mut conversations = Vec::new();
        match only {
            _ if !self.has_store => {}
            Some(conversation) => conversations.push(conversation),
            None => {
                let stored = self.query_store(|store| store.conversations()).await?;
                conversations.extend(stored.iter().map(|stored| stored.conversation));
            }
        }
        let query_terms = StoredQuery::parse(query);
        let mut hits = Vec::new();
        // Use a separate store query for each conversation, so that searching a large store does
        // not hold up sending.
        for conversation in conversations {
            let terms = query_terms.clone();
            let found = self
                .query_store(move |store| timeline::search(store, conversation, &terms))
                .await?;
            hits.extend(found.into_iter().map(|message| stored_hit(conversation, message)));
            retain_newest(&mut hits, limit);
        }
        // The search of the store ran without the keys, so it could not check signers or recognize
        // forged plaintext. Read each hit again through `stored_history`, which does both.
        for mut hit in std::mem::take(&mut hits) {
            let before = Seq(hit.id.seq.0.saturating_add(1));
            let page = self.stored_history(hit.id.conversation, Some(before), 1).await?;
            if let Some(message) = page.messages.iter().find(|it| it.seq == hit.id.seq.0) {
                if matches!(EncryptionStatus::of(message), EncryptionStatus::Unreadable(_)) {
                    continue;
                }
                hit.is_from_unapproved_device =
                    EncryptionStatus::is_from_unapproved_device(message);
            }
            hits.push(hit);
        }
        if let Some(conversation) = only
            && self.is_known_encrypted(conversation).await
        {
            return Ok(SearchResults { hits, complete: true });
        }
        if !is_reachable.await {
            return Ok(SearchResults { hits, complete: false });
        }
        let Ok(page) = self.search(query, scope, limit).await else {
            return Ok(SearchResults { hits, complete: false });
        };
        for hit in cluster_hits(&page) {
            // Drop the cluster's hits in encrypted conversations. Nothing authenticates them, so a
            // node could have invented them.
            if self.is_known_encrypted(hit.id.conversation).await {
                continue;
            }
            hits.push(hit);
        }
        retain_newest(&mut hits, limit);
        let complete = !page.incomplete && page.unavailable.is_empty();
        Ok(SearchResults { hits, complete })
    }
}

/// A query for the messages on this device.
#[derive(Clone, Default)]
pub(crate) struct StoredQuery {
    words: Vec<String>,
    /// The parts of the query that are in double quotes, with their words separated by single
    /// spaces.
    phrases: Vec<String>,
}

impl StoredQuery {
    pub(crate) fn parse(query: &str) -> Self {
        let folded = fold_text(query);
        let mut parsed = Self::default();
        let parts: Vec<&str> = folded.split(['"', '“', '”', '„', '«', '»', '＂']).collect();
        for (number, part) in parts.iter().enumerate() {
            parsed.words.extend(part.split_whitespace().map(str::to_owned));
            if number % 2 == 1 && number + 1 < parts.len() {
                parsed.phrases.push(single_spaced(part));
            }
        }
        parsed
    }

    pub(crate) fn matches(&self, text: &str) -> bool {
        let text = single_spaced(&fold_text(text));
        let has_phrase = |phrase: &String| {
            text.char_indices().any(|(at, _)| {
                let (before, rest) = text.split_at(at);
                let after = rest.strip_prefix(phrase.as_str());
                after.is_some_and(|after| !are_joined(before, phrase) && !are_joined(phrase, after))
            })
        };
        !self.words.is_empty()
            && self.words.iter().all(|word| text.contains(word.as_str()))
            && self.phrases.iter().all(has_phrase)
    }
}

fn single_spaced(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Whether the last character of `left` and the first of `right` belong to the same word. This only
/// applies to scripts that separate words with spaces.
fn are_joined(left: &str, right: &str) -> bool {
    let is_in_word = |ch: char| ch.is_numeric() || ch.is_lowercase();
    left.ends_with(is_in_word) && right.starts_with(is_in_word)
}

/// Removes the differences of case, accents and Unicode form.
fn fold_text(text: &str) -> String {
    let caseless: String = DecomposingNormalizer::new_nfkd()
        .normalize_iter(text.chars())
        .filter(|ch| !is_ignored(*ch))
        // Converting to upper case first makes ß equal to ss, and the two forms of sigma equal to
        // each other.
        .flat_map(char::to_uppercase)
        .flat_map(char::to_lowercase)
        .collect();
    ComposingNormalizer::new_nfc().normalize(&caseless).into_owned()
}

/// Whether `ch` is invisible, or an accent by the rule in `node/search/src/folding.rs`.
fn is_ignored(ch: char) -> bool {
    let is_accent = matches!(CanonicalCombiningClassMap::new().get_u8(ch), 1 | 7 | 10..=36 | 200..)
        && LineBreak::for_char(ch) != LineBreak::ComplexContext;
    is_accent || DefaultIgnorableCodePoint::for_char(ch)
}

fn retain_newest(hits: &mut Vec<SearchHit>, limit: u32) {
    let mut seen = BTreeSet::new();
    hits.retain(|hit| seen.insert(hit.id));
    hits.sort_by_key(|hit| Reverse((hit.at, hit.id)));
    hits.truncate(limit as usize);
}

fn stored_hit(conversation: ConversationId, message: frames::Message) -> SearchHit {
    SearchHit {
        id: CanonicalId { conversation, seq: Seq(message.seq) },
        is_from_unapproved_device: EncryptionStatus::is_from_unapproved_device(&message),
        sender: message.sender,
        recipient: if message.group.is_empty() { message.receiver } else { message.group },
        at: Timestamp(message.at_ms),
        text: text_with_file_names(message.body.unwrap_or_default()),
    }
}

fn text_with_file_names(body: frames::MessageBody) -> String {
    let labels = body.attachments.iter().map(|file| format!(" [file {}]", file.name));
    body.text + &labels.collect::<String>()
}

fn cluster_hits(page: &SearchPage) -> Vec<SearchHit> {
    let messages = page.messages.iter().flat_map(|batch| &batch.payload);
    let hits = messages.filter_map(|message| {
        let conversation = message.conversation_id.0.parse().ok()?;
        let recipient = message.group_id.as_deref().or(message.receiver_id.as_deref());
        Some(SearchHit {
            id: CanonicalId { conversation, seq: Seq(message.sequence) },
            sender: message.sender_id.0.clone(),
            recipient: recipient.unwrap_or_default().to_owned(),
            at: parse_rfc3339(&message.server_timestamp).unwrap_or_default(),
            text: message.text_with_file_names(),
            is_from_unapproved_device: false,
        })
    });
    hits.collect()
}

#[cfg(test)]
mod tests {
    use super::{StoredQuery, fold_text};

    #[test]
    fn quoted_phrase_matches_exactly() {
        let query = StoredQuery::parse("\"10.0.1.5\" “is  Up” hos");
        assert!(query.matches("Host 10.0.1.5 IS up."));
        for text in ["host 10.0.5.1 is up", "host 10.0.1.50 is up", "host 10.0.1.5 up is"] {
            assert!(!query.matches(text), "{text}");
        }
    }

    #[test]
    fn folding_ignores_case_accents_and_unicode_form() {
        assert_eq!(
            fold_text("Café re\u{301}sume\u{301} Straße İzmir"),
            "cafe resume strasse izmir"
        );
        assert_eq!(fold_text("ΟΔΟΣ"), fold_text("οδός"));
        assert!(!fold_text("が").contains('か'), "a voicing mark spells another word");
    }
}

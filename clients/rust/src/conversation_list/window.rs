//! The loaded part of a conversation list, kept up to date by its changes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use api_types::conversations::{Conversation, ConversationPage, UnavailableConversation};
use chat::{ConversationId, Timestamp};
use futures::future::join_all;
use proto::ProblemCode;
use proto::time::parse_rfc3339;

use super::ConversationFilter;
use crate::{Client, RestError};

/// The most pages, or single entries, that one call requests.
const REQUESTS_MAX: usize = 10;
/// The most changes that a node returns at once.
const CHANGES_PER_PAGE: u32 = 100;

/// The most recently active part of the user's conversations. Its cost follows what is loaded and
/// what changes, not the size of the account.
///
/// It is the whole list only once [`has_more`](Self::has_more) is false. To get an older entry
/// without paging to it, use [`Client::conversation`].
///
/// # Examples
/// ```no_run
/// # async fn example(client: client::Client) -> Result<(), client::RestError> {
/// let mut list = client::ConversationList::new(client::ConversationFilter::default(), 50);
/// list.refresh(&client).await?; // at the start, after a reconnect, and after events
/// list.load_more(&client).await?; // when the user scrolls
/// for entry in list.entries() {
///     println!("{} unread", entry.unread);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct ConversationList {
    filter: ConversationFilter,
    page_size: u32,
    /// By conversation id. It includes changed entries below `oldest_paged`, because the cursor of
    /// a filtered list may have passed them already.
    entries: BTreeMap<String, Conversation>,
    unavailable: BTreeMap<String, UnavailableConversation>,
    /// Names the changes that have not been applied. `None` before the first page.
    token: Option<String>,
    next_after: Option<String>,
    /// The time of activity down to which the pages have shown every entry.
    oldest_paged: Timestamp,
}

impl ConversationList {
    /// Creates a list that has loaded nothing. `page_size` is from 1 to 100.
    pub fn new(filter: ConversationFilter, page_size: u32) -> ConversationList {
        ConversationList {
            filter,
            page_size,
            entries: BTreeMap::new(),
            unavailable: BTreeMap::new(),
            token: None,
            next_after: None,
            oldest_paged: Timestamp(u64::MAX),
        }
    }

    /// Returns the loaded entries, most recently active first. None between them is missing, except
    /// the [`unavailable`](Self::unavailable) ones.
    pub fn entries(&self) -> Vec<&Conversation> {
        let is_loaded =
            |entry: &&Conversation| !self.has_more() || activity(entry) >= self.oldest_paged;
        let mut entries: Vec<_> = self.entries.values().rev().filter(is_loaded).collect();
        entries.sort_by_cached_key(|entry| Reverse(activity(entry)));
        entries
    }

    /// Returns the conversations that could not be read because their shard is unavailable.
    /// [`refresh`](Self::refresh) tries them again.
    pub fn unavailable(&self) -> impl Iterator<Item = &UnavailableConversation> {
        self.unavailable.values()
    }

    /// Whether the first page has arrived.
    pub fn is_loaded(&self) -> bool {
        self.token.is_some()
    }

    /// Whether there may be conversations that are not loaded.
    pub fn has_more(&self) -> bool {
        !self.is_loaded() || self.next_after.is_some()
    }

    /// Loads the next page that has entries. It gives up after ten empty ones, which a filter can
    /// cause; [`has_more`](Self::has_more) then stays true.
    ///
    /// # Errors
    /// A [`RestError`] if a request fails. The list stays usable.
    pub async fn load_more(&mut self, client: &Client) -> Result<(), RestError> {
        for _ in 0..REQUESTS_MAX {
            if !self.has_more() {
                break;
            }
            let after = self.next_after.as_deref();
            let page = client.conversations(self.filter, after, self.page_size).await?;
            let has_entries = !page.conversations.is_empty();
            self.apply_page(page);
            if has_entries {
                break;
            }
        }
        Ok(())
    }

    /// Applies what has changed since the last call, including removals. The first call loads the
    /// first page. So does one for which the changes have expired, or are more than a thousand.
    ///
    /// # Errors
    /// A [`RestError`] if a request fails. The next call misses nothing.
    pub async fn refresh(&mut self, client: &Client) -> Result<(), RestError> {
        for _ in 0..REQUESTS_MAX {
            let Some(token) = &self.token else { break };
            let changes = match client.conversation_changes(token, CHANGES_PER_PAGE).await {
                Err(error) if error.code() == Some(ProblemCode::CursorExpired) => break,
                result => result?,
            };
            let is_last = changes.next_after.is_none();
            self.apply_changes(changes);
            if is_last {
                self.retry_unavailable(client).await;
                return Ok(());
            }
        }
        let mut fresh = ConversationList::new(self.filter, self.page_size);
        fresh.load_more(client).await?;
        *self = fresh;
        Ok(())
    }

    async fn retry_unavailable(&mut self, client: &Client) {
        let ids = self.unavailable.keys().filter_map(|id| id.parse::<ConversationId>().ok());
        let requests =
            ids.take(REQUESTS_MAX).map(|id| async move { (id, client.conversation(id).await) });
        for (id, result) in join_all(requests).await {
            match result {
                Ok(Some(entry)) => self.insert(entry),
                Ok(None) => self.remove(&id.to_string()),
                // It is still unavailable.
                Err(_) => {}
            }
        }
    }

    fn apply_page(&mut self, page: ConversationPage) {
        // A later token would skip changes to the earlier pages.
        self.token.get_or_insert(page.token);
        self.next_after = page.next_after;
        for entry in page.conversations {
            self.oldest_paged = self.oldest_paged.min(activity(&entry));
            self.insert(entry);
        }
        self.mark_unavailable(page.unavailable);
    }

    fn apply_changes(&mut self, changes: ConversationPage) {
        self.token = Some(changes.token);
        for id in changes.removed {
            self.remove(&id);
        }
        for entry in changes.conversations {
            self.insert(entry);
        }
        self.mark_unavailable(changes.unavailable);
    }

    fn mark_unavailable(&mut self, entries: Vec<UnavailableConversation>) {
        for entry in entries {
            self.remove(&entry.conversation_id);
            if self.filter.pinned.is_none_or(|pinned| pinned == entry.pinned)
                && self.filter.archived.is_none_or(|archived| archived == entry.archived)
            {
                self.unavailable.insert(entry.conversation_id.0.clone(), entry);
            }
        }
    }

    fn insert(&mut self, entry: Conversation) {
        self.remove(&entry.conversation_id);
        if self.filter.matches(&entry) {
            self.entries.insert(entry.conversation_id.0.clone(), entry);
        }
    }

    fn remove(&mut self, id: &str) {
        self.entries.remove(id);
        self.unavailable.remove(id);
    }
}

fn activity(entry: &Conversation) -> Timestamp {
    parse_rfc3339(&entry.last_activity).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proto::time::rfc3339;
    use serde_json::{Value, json};

    use super::*;

    fn entry(id: &str, second: u64, pinned: bool) -> Value {
        json!({
            "conversationId": id, "kind": "direct", "lastSequence": 1, "lastChange": 0,
            "lastActivity": rfc3339(Timestamp(second * 1000)), "unread": 0, "delivered": 0,
            "read": 0, "encrypted": false, "expiredUpTo": 0, "pinned": pinned,
        })
    }

    fn page(page: &Value) -> ConversationPage {
        serde_json::from_str(&page.to_string()).expect("a page")
    }

    fn ids(list: &ConversationList) -> Vec<&str> {
        list.entries().into_iter().map(|entry| entry.conversation_id.0.as_str()).collect()
    }

    #[test]
    fn changes_reorder_and_remove_entries_and_leave_no_hole() {
        let mut list = ConversationList::new(ConversationFilter::default(), 2);
        assert!(list.has_more() && !list.is_loaded());
        let first = [entry("a", 9, false), entry("b", 8, false)];
        list.apply_page(page(&json!({"conversations": first, "next_after": "b", "token": "1"})));
        let changed = [entry("old", 1, true), entry("woken", 10, false)];
        list.apply_changes(page(
            &json!({"conversations": changed, "removed": ["a"], "token": "2"}),
        ));
        assert_eq!(ids(&list), ["woken", "b"], "entries between `b` and `old` are not loaded");
        assert!(list.has_more());
        list.apply_page(page(&json!({"conversations": [entry("c", 7, false)], "token": "3"})));
        assert_eq!(ids(&list), ["woken", "b", "c", "old"]);
        assert_eq!(list.token.as_deref(), Some("2"), "changes since 2 have not been applied");
        assert!(!list.has_more());
    }

    #[test]
    fn changes_move_entries_into_and_out_of_a_filtered_list() {
        let filter = ConversationFilter { pinned: Some(true), ..ConversationFilter::default() };
        let mut list = ConversationList::new(filter, 2);
        list.apply_page(page(&json!({"conversations": [entry("a", 9, true)], "token": "1"})));
        let changed = [entry("a", 9, false), entry("old", 1, true)];
        list.apply_changes(page(&json!({"conversations": changed, "token": "2"})));
        assert_eq!(ids(&list), ["old"]);
    }
}

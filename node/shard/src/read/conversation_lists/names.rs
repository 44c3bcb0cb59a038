//! Searches a user's conversation list by the names that the client displays for the conversations.
//!
//! Names are not indexed. If each list kept a copy of the names, thousands of lists would have to
//! be rewritten when one user changes their display name. Instead, a search goes through the list,
//! most recently active first, and reads each name from the shard that has it. One request reads at
//! most [`SEARCHED_MAX`] entries.

use std::collections::{BTreeMap, BTreeSet};

use chat::{ConversationId, ConversationKind, ListTarget, UserId};
use proto::Problem;
use serde::{Deserialize, Serialize};
use store::StoreError;

use super::summary::other_members;
use super::window::ListEntry;
use crate::read::history::batch::{KeyRead, read_available};
use crate::read::query::{Recency, Shards};
use crate::state::ShardReader;

/// The number of dormant list entries that one step of a search reads.
pub(super) const SEARCH_STEP: usize = 1024;
/// A search ends its page after examining this many entries, however few matches it has found.
pub(super) const SEARCHED_MAX: usize = 8 * SEARCH_STEP;

/// A function that returns whether a name matches the user's search.
pub type NameMatcher = dyn Fn(&str) -> bool + Send + Sync;

/// The result of [`find_by_name`].
#[derive(Default)]
pub(super) struct Matches {
    pub(super) found: Vec<ListEntry>,
    /// The entries whose names could not be read.
    pub(super) unavailable: Vec<ListEntry>,
}

/// Returns those of the `entries` of `user` whose displayed name satisfies `matches`.
pub(super) async fn find_by_name(
    shards: &Shards,
    user: &UserId,
    entries: Vec<ListEntry>,
    matches: &NameMatcher,
) -> Result<Matches, Problem> {
    let groups = entries.iter().filter(|entry| matches!(entry.to, ListTarget::Group(_)));
    let groups = Vec::from_iter(groups.map(|entry| entry.id));
    let read = ReadTitle { user: user.clone() };
    let mut of_groups =
        read_available(shards, Recency::Monotonic, &read, &groups).await?.into_iter();
    let titles = Vec::from_iter(entries.iter().map(|entry| match &entry.to {
        ListTarget::Peer(peer) => Some(Title { name: String::new(), users: vec![peer.clone()] }),
        ListTarget::Group(_) => of_groups.next().flatten(),
    }));
    let users = titles.iter().flatten().flat_map(|title| &title.users);
    let users = Vec::from_iter(users.cloned().collect::<BTreeSet<_>>());
    let names = read_available(shards, Recency::Monotonic, &ReadShownName {}, &users).await?;
    let names: BTreeMap<UserId, Option<String>> = users.into_iter().zip(names).collect();
    let text = |title: Title| {
        let names = title.users.iter().map(|user| names[user].as_deref());
        Some(format!("{} {}", title.name, names.collect::<Option<Vec<_>>>()?.join(" ")))
    };
    let mut result = Matches::default();
    for (entry, title) in entries.into_iter().zip(titles) {
        match title.and_then(text) {
            Some(text) if matches(&text) => result.found.push(entry),
            Some(_) => {}
            None => result.unavailable.push(entry),
        }
    }
    Ok(result)
}

/// The title that a conversation's row shows: `name`, followed by the names of `users`.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Title {
    name: String,
    users: Vec<UserId>,
}

/// Reads the title of a group as `user` sees it.
///
/// The title is the group's name. A group without a name shows its other members instead, or its id
/// if it has no other members. A small managed group shows both its name and its members, as in
/// "Road bike · Ben".
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadTitle {
    user: UserId,
}

impl KeyRead for ReadTitle {
    const NAME: &'static str = "list_titles";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 64;
    const KEYS_PER_QUERY: usize = SEARCH_STEP;
    type Key = ConversationId;
    type Value = Title;

    fn slot(&self, id: &ConversationId) -> u16 {
        id.slot()
    }

    fn read(&self, replica: &ShardReader, id: &ConversationId) -> Result<Title, StoreError> {
        let Some(head) = replica.head(*id)? else { return Ok(Title::default()) };
        let is_managed = head.is_managed();
        let ConversationKind::Group { group, name, .. } = head.kind else {
            return Ok(Title::default());
        };
        let mut users = Vec::new();
        if (is_managed || name.is_empty())
            && let Some(view) = replica.view(*id, &[])?
        {
            users = other_members(replica, *id, &view, &self.user)?.unwrap_or_default();
        }
        let shows_id = name.is_empty() && users.is_empty();
        Ok(Title { name: if shows_id { group.as_str().to_owned() } else { name }, users })
    }
}

/// Reads a user's display name, or their id if they have no display name.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadShownName {}

impl KeyRead for ReadShownName {
    const NAME: &'static str = "list_shown_names";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 64;
    const KEYS_PER_QUERY: usize = SEARCH_STEP;
    type Key = UserId;
    type Value = String;

    fn slot(&self, user: &UserId) -> u16 {
        user.slot()
    }

    fn read(&self, replica: &ShardReader, user: &UserId) -> Result<String, StoreError> {
        let name = replica.user(user)?.map(|account| account.display_name);
        Ok(name.filter(|name| !name.is_empty()).unwrap_or_else(|| user.to_string()))
    }
}

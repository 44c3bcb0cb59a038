//! Simulated clients that keep a copy of each user's conversation list. They ask each node in turn
//! for the changes since their last token, in short pages.
//!
//! Invariant: once the cluster is drained, each copy equals the list that a node returns.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{ResponseSlot, World};
use crate::network::{MS, SECOND, Time};

/// The time between requests, counted over all users. It is long because each request builds an
/// HTTP router, which is slow in real time.
const POLL_INTERVAL: Time = 300 * MS;
/// After this time, a request to a node that has crashed or is paused is given up.
const REQUEST_TIMEOUT: Time = 4 * SECOND;
/// After the workload has stopped and every message is delivered, the clients have this long to
/// read the remaining changes to their conversation lists.
const CATCH_UP_TIMEOUT: Time = 60 * SECOND;
/// The fields of an entry that the workload changes.
const COMPARED_FIELDS: [&str; 5] =
    ["lastSequence", "lastChange", "unread", "delivered", "memberCount"];

/// One user's copy of their conversation list.
#[derive(Default)]
struct ListCopy {
    /// The token with which to ask for changes. `None` until the whole list has been read.
    token: Option<String>,
    entries: BTreeMap<String, Value>,
    /// The send time of the latest request whose response said that no more changes were waiting.
    caught_up_at: Time,
}

impl ListCopy {
    /// Applies a page, and returns whether the copy is now complete.
    fn apply(&mut self, page: &Value) -> bool {
        let is_available = items(page, "unavailable").is_empty();
        if self.token.is_none() && !is_available {
            return false;
        }
        for id in items(page, "removed") {
            self.entries.remove(id.as_str().unwrap_or_default());
        }
        self.entries.extend(entries_of(page));
        self.token = page["token"].as_str().map(str::to_owned);
        is_available && page["next_after"].is_null()
    }
}

fn items<'a>(page: &'a Value, name: &str) -> &'a [Value] {
    page[name].as_array().map(Vec::as_slice).unwrap_or_default()
}

fn entries_of(page: &Value) -> BTreeMap<String, Value> {
    let entry = |item: &Value| {
        let id = item["conversationId"].as_str().unwrap_or_default();
        (id.to_owned(), COMPARED_FIELDS.iter().map(|field| item[field].clone()).collect())
    };
    items(page, "conversations").iter().map(entry).collect()
}

#[derive(Default)]
pub(super) struct ListFollowers {
    /// The copy of each user's list, by user index.
    copies: BTreeMap<usize, ListCopy>,
    /// The user who asked, and the response.
    in_flight: Option<(usize, ResponseSlot)>,
    request_count: usize,
    /// When the next request is sent; `Time::MAX` once these clients have stopped.
    next_at: Time,
    asked_at: Time,
}

impl World {
    /// Applies the response that has arrived, if any, and sends the next request when it is due.
    pub(super) fn poll_lists(&mut self) {
        if self.settings.inbox.is_none() {
            return;
        }
        let users = self.active_user_count();
        let lists = &mut self.lists;
        let in_flight = lists.in_flight.as_ref();
        let response = in_flight.and_then(|(user, slot)| Some((*user, slot.lock().take()?)));
        if let Some((user, (status, body))) = response {
            lists.in_flight = None;
            lists.next_at = self.now + POLL_INTERVAL;
            let copy = lists.copies.entry(user).or_default();
            let page: Value = serde_json::from_slice(&body).unwrap_or_default();
            if status == 200 && copy.apply(&page) {
                copy.caught_up_at = lists.asked_at;
            }
        }
        if self.now < lists.next_at {
            return;
        }
        lists.request_count += 1;
        let user = lists.request_count % users;
        let node = (lists.request_count / users + user) % self.servers.len();
        let path = match &lists.copies.entry(user).or_default().token {
            Some(token) => format!("/v1/conversations?limit=1&since={token}"),
            None => "/v1/conversations?limit=100".to_owned(),
        };
        let session = self.devices[user].token.as_deref();
        let slot = session.and_then(|session| self.servers[node].rest_get(&path, session));
        lists.in_flight = slot.map(|slot| (user, slot));
        lists.asked_at = self.now;
        let delay = if lists.in_flight.is_some() { REQUEST_TIMEOUT } else { POLL_INTERVAL };
        lists.next_at = self.now + delay;
    }

    /// Lets the clients that follow the lists read the remaining changes, and then stops them.
    pub(super) fn finish_lists(&mut self) {
        let started = self.now;
        let is_done =
            |world: &Self| world.lists.copies.values().all(|copy| copy.caught_up_at > started);
        if !self.run_until(started + CATCH_UP_TIMEOUT, is_done) {
            self.run_log.record_violation(self.now, "list: a follower did not reach the end");
        }
        self.lists.in_flight = None;
        self.lists.next_at = Time::MAX;
    }

    /// Compares `user`'s copy of their list with the whole list that `node` has returned in `page`.
    pub(super) fn check_list_copy(&mut self, node: usize, user: usize, page: &Value) {
        let listed = entries_of(page);
        if let Some(ListCopy { entries, .. }) = self.lists.copies.get(&user)
            && *entries != listed
        {
            let violation = format!(
                "list: missed-change: user {user} has {entries:?}, but node {} lists {listed:?}",
                node + 1
            );
            self.run_log.record_violation(self.now, violation);
        }
    }

    /// Checks that the `total` of `/v1/unread` is the sum over the user's whole list in `page`.
    pub(super) fn check_unread_total(&mut self, user: usize, page: &Value, total: &Value) {
        let counts = items(page, "conversations").iter().filter_map(|item| item["unread"].as_u64());
        let sum: u64 = counts.sum();
        if total["messages"] != sum {
            let violation =
                format!("list: unread-total: user {user} has {total}, but {sum} are listed");
            self.run_log.record_violation(self.now, violation);
        }
    }
}

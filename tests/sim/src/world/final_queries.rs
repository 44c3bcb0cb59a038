//! The final REST queries of a run, made once all requests are answered and all messages delivered.
//!
//! This module reads conversation lists and encryption state at every node. It then takes one user
//! offline permanently and reads presence. Finally it checks that the nodes have compared their
//! replicas at least once.
//!
//! Invariant: every node answers a request with the same HTTP status, whichever shards it holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chat::{CanonicalId, ConversationId, Seq};
use checkers::{InboxEntry, OpValue};
use parking_lot::Mutex;
use serde_json::Value;

use super::World;
use crate::device::user_name;
use crate::network::{SECOND, Time};

/// An idle node must respond within this time.
const QUERY_TIMEOUT: Time = 10 * SECOND;
/// How long to wait before checking that a user is shown as offline.
///
/// A user must be shown as offline within 5 s plus 1 s of their last frame. The rest of this time
/// allows for that frame's network delay.
const OFFLINE_WAIT: Time = 8 * SECOND;
/// The largest allowed page of the conversation list. No simulated user has more conversations.
const LIST_PAGE_MAX: usize = 100;

/// Receives the status and body of a REST response.
pub(crate) type ResponseSlot = Arc<Mutex<Option<(u16, Bytes)>>>;

/// A pending request to one node. `subject` is the index of what was asked for, so that the
/// responses of different nodes can be compared.
struct PendingQuery {
    node: usize,
    subject: usize,
    slot: ResponseSlot,
}

impl World {
    /// Returns the number of users who have a device. Device number `n` belongs to user number `n`.
    pub(super) fn active_user_count(&self) -> usize {
        self.settings.users.min(self.settings.devices)
    }

    pub(super) fn run_final_queries(&mut self) {
        let users = self.active_user_count();
        let list_path = format!("/v1/conversations?limit={LIST_PAGE_MAX}");
        let lists = self.query_all_nodes(users, |user| (user, list_path.clone()));
        let totals = self.query_all_nodes(users, |user| (user, "/v1/unread".to_owned()));
        for (node, user, body) in lists {
            self.record_conversation_list(node, user, &body);
            self.check_list_copy(node, user, &body);
            if let Some((.., total)) = totals.iter().find(|it| (it.0, it.1) == (node, user)) {
                self.check_unread_total(user, &body, total);
            }
        }
        self.query_encryption_state();
        let departed = users - 1;
        for device in self.devices.iter_mut().filter(|device| device.belongs_to(departed)) {
            device.offline_until = Time::MAX;
        }
        self.run_for(OFFLINE_WAIT);
        let presences =
            self.query_all_nodes(users, |user| (0, format!("/v1/presence/{}", user_name(user))));
        for (node, user, body) in presences {
            let Some(online) = body["online"].as_bool() else { continue };
            let observer = self.devices[0].device_ref;
            let user_ref = self.run_log.recorder().user(&user_name(user));
            self.run_log.observe(
                self.now,
                node,
                OpValue::Presence { observer, user: user_ref, online },
            );
        }
        self.check_replicas_were_compared();
    }

    /// Reads each conversation on every node without a read barrier, and checks that the result
    /// ends with the conversation's last message. This must hold whether or not the node holds the
    /// conversation.
    pub(super) fn check_history_on_all_nodes(&mut self) {
        let ids = self.conversations();
        let last_seqs: Vec<u64> = ids.iter().map(|id| self.last_stored_seq(*id)).collect();
        let requesters: Vec<usize> = ids.iter().map(|id| self.member_device(*id)).collect();
        let request_for = |index: usize| {
            let conversation = ids[index];
            let after = match last_seqs[index] {
                0 | 1 => String::new(),
                last => format!("&after_id={}", CanonicalId { conversation, seq: Seq(last - 1) }),
            };
            let path =
                format!("/v1/conversations/{conversation}/messages?consistency=local{after}");
            (requesters[index], path)
        };
        let mut ends = BTreeMap::new();
        for (node, index, body) in self.query_all_nodes(ids.len(), request_for) {
            let page = body["messages"][0]["payload"].as_array();
            ends.insert((node, index), page.and_then(|page| page.last()?["sequence"].as_u64()));
        }
        for node in (0..self.servers.len()).filter(|node| self.servers[*node].is_ready()) {
            for (index, (id, last)) in ids.iter().zip(&last_seqs).enumerate() {
                let end = ends.get(&(node, index)).copied().flatten().unwrap_or(0);
                if end != *last {
                    let violation = format!(
                        "reads: stale-history: node {} shows {id} up to seq {end} of {last}",
                        node + 1
                    );
                    self.run_log.record_violation(self.now, violation);
                }
            }
        }
    }

    /// Returns the highest seq that a replica of the conversation has.
    fn last_stored_seq(&self, id: ConversationId) -> u64 {
        let holders = self.holders_of(id.slot()).into_iter();
        let seqs = holders.filter_map(|node| self.servers[node].view()?.last_seq(id).ok());
        seqs.map(|seq| seq.0).max().unwrap_or(0)
    }

    /// Asks every node for the encryption state that a device joining a conversation would start
    /// from.
    fn query_encryption_state(&mut self) {
        let all = self.conversations().into_iter();
        let encrypted: Vec<_> = all.filter(|id| self.settings.is_encrypted(*id)).collect();
        let requesters: Vec<usize> = encrypted.iter().map(|id| self.member_device(*id)).collect();
        let path = |id| format!("/v1/conversations/{id}/encryption");
        let responses = self
            .query_all_nodes(encrypted.len(), |index| (requesters[index], path(encrypted[index])));
        let number = |body: &Value, name: &str| body[name].as_u64().unwrap_or(u64::MAX);
        let parse_state = |(node, index, body): (usize, usize, Value)| {
            ((node, encrypted[index]), (number(&body, "epoch"), number(&body, "sequence")))
        };
        self.reported_epochs = Some(responses.into_iter().map(parse_state).collect());
    }

    /// Returns the index of a device whose user is a member of the conversation.
    fn member_device(&self, id: ConversationId) -> usize {
        let holders = self.holders_of(id.slot()).into_iter();
        let views = holders.filter_map(|node| self.servers[node].view());
        let members: BTreeSet<_> = views.flat_map(|view| view.members(id)).flatten().collect();
        self.devices.iter().position(|device| members.contains(&device.user)).unwrap_or(0)
    }

    /// Checks that the nodes compared their replicas at least once; otherwise they could not have
    /// detected a divergence.
    fn check_replicas_were_compared(&mut self) {
        let views = self.servers.iter().filter_map(|server| server.view());
        let count: u64 = views.map(|view| view.matching_comparisons()).sum();
        let has_diverged =
            self.run_log.violations.iter().any(|violation| violation.contains("digest: "));
        if self.settings.nodes > 1 && count == 0 && !has_diverged {
            self.run_log
                .record_violation(self.now, "digest: the nodes never compared their replicas");
        }
        self.notes.push(format!("replica digests matched {count} times"));
    }

    /// Sends `count` GET requests to every ready node. `request_for` maps a subject in `0..count`
    /// to the requesting device and the path. Returns (node, subject, body) for each response with
    /// status 200. Records a violation if a node fails, or if the statuses for a subject differ.
    fn query_all_nodes(
        &mut self,
        count: usize,
        request_for: impl Fn(usize) -> (usize, String),
    ) -> Vec<(usize, usize, Value)> {
        let mut queries = Vec::new();
        for node in 0..self.servers.len() {
            for subject in 0..count {
                let (device, path) = request_for(subject);
                let token = self.devices[device].token.clone().unwrap_or_default();
                let Some(slot) = self.servers[node].rest_get(&path, &token) else { continue };
                queries.push(PendingQuery { node, subject, slot });
            }
        }
        let answered = |_: &Self| queries.iter().all(|query| query.slot.lock().is_some());
        if !self.run_until(self.now + QUERY_TIMEOUT, answered) {
            self.run_log.record_violation(self.now, "liveness: an idle node does not respond");
        }
        let mut statuses: BTreeMap<usize, BTreeMap<usize, u16>> = BTreeMap::new();
        let mut responses = Vec::new();
        for PendingQuery { node, subject, slot } in queries {
            let Some((status, body)) = slot.lock().take() else { continue };
            statuses.entry(subject).or_default().insert(node + 1, status);
            if status == 200 {
                responses.push((
                    node,
                    subject,
                    serde_json::from_slice(&body).unwrap_or(Value::Null),
                ));
            }
        }
        for (subject, by_node) in statuses {
            let distinct: BTreeSet<u16> = by_node.values().copied().collect();
            if distinct.len() > 1 || distinct.iter().any(|status| *status >= 500) {
                let (_, path) = request_for(subject);
                let violation = format!("reads: status: the nodes answer {path} with {by_node:?}");
                self.run_log.record_violation(self.now, violation);
            }
        }
        responses
    }

    fn record_conversation_list(&mut self, node: usize, user: usize, body: &Value) {
        let number = |item: &Value, name: &str| item[name].as_u64().unwrap_or(u64::MAX);
        let items = body["conversations"].as_array().map(Vec::as_slice).unwrap_or_default();
        let entries = items
            .iter()
            .map(|item| InboxEntry {
                conv: self
                    .run_log
                    .recorder()
                    .conversation(item["conversationId"].as_str().unwrap_or("")),
                last_seq: number(item, "lastSequence"),
                unread: number(item, "unread"),
                is_unread_capped: item["unreadCapped"] == true,
            })
            .collect();
        let user_ref = self.run_log.recorder().user(&user_name(user));
        self.run_log.observe(self.now, node, OpValue::Inbox { user: user_ref, entries });
    }
}

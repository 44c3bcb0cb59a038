//! Group administration by a simulated device: the owner creates groups and changes their members
//! over REST.

use std::collections::BTreeMap;

use bytes::Bytes;
use chat::{ConversationId, GroupId};
use checkers::{ConversationRef, OpKind, OpValue, UserRef};
use serde_json::{Value, json};

use super::{Device, DeviceContext, Recipient, user_name};
use crate::network::{SECOND, Time};
use crate::run_log::OpHandle;
use crate::server::client_requests::ClientRequest;

const REQUEST_TIMEOUT: Time = 12 * SECOND;

/// The state of a device's group administration. At most one request is in flight.
#[derive(Default)]
pub(crate) struct GroupAdmin {
    last_request_id: u64,
    in_flight: Option<PendingGroupRequest>,
    /// Groups that are still to be created.
    pub(crate) to_create: Vec<String>,
    /// The created groups, and for each user whether they are a member (`None` if unknown).
    pub(crate) groups: BTreeMap<String, BTreeMap<usize, Option<bool>>>,
    next_at: Time,
    /// Whether the device starts membership changes.
    pub(crate) changes_members: bool,
}

struct PendingGroupRequest {
    request_id: u64,
    sent_at: Time,
    handle: OpHandle,
    request: GroupRequest,
}

enum GroupRequest {
    Create { group: String, is_retry: bool },
    ChangeMember { group: String, member: usize, add: bool },
}

impl GroupAdmin {
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_none() && self.to_create.is_empty()
    }
}

impl Device {
    /// Times out the request in flight, or sends the next one if it is due.
    pub(crate) fn administer_groups(&mut self, ctx: &mut DeviceContext<'_>) {
        if self.token.is_none() || self.conn.is_none() {
            return;
        }
        if let Some(pending) = &self.group_admin.in_flight {
            if ctx.now > pending.sent_at + REQUEST_TIMEOUT {
                let request_id = pending.request_id;
                self.on_rest_response(request_id, 504, &Bytes::new(), ctx);
            }
            return;
        }
        if ctx.now < self.group_admin.next_at {
            return;
        }
        if let Some(group) = self.group_admin.to_create.pop() {
            let handle = ctx.run_log.invoke(ctx.now, 0, self.create_op(&group, ctx, None));
            self.send_group_request(ctx, GroupRequest::Create { group, is_retry: false }, handle);
        } else if self.group_admin.changes_members
            && ctx.workload_active
            && !self.group_admin.groups.is_empty()
        {
            self.change_random_member(ctx);
        }
    }

    fn change_random_member(&mut self, ctx: &mut DeviceContext<'_>) {
        self.group_admin.next_at = ctx.now + self.rng.between(SECOND / 5, 2 * SECOND);
        let groups: Vec<String> = self.group_admin.groups.keys().cloned().collect();
        let group = self.rng.pick(&groups).clone();
        let member = 1 + self.rng.index(ctx.settings.users - 1);
        let known = self.group_admin.groups[&group].get(&member).copied().flatten();
        // Remove one user permanently, so that the checkers can verify that a removed member
        // receives nothing. They cannot verify that for a member who is added again, because such a
        // member is allowed to see the messages that were sent in between.
        let stays_removed = ctx.settings.users > 2 && member == ctx.settings.users - 1;
        let add = match known {
            Some(false) if stays_removed => return,
            _ if stays_removed => false,
            Some(is_member) => !is_member,
            None => self.rng.chance(500),
        };
        let op = self.membership_op(&group, member, add, ctx, None);
        let handle = ctx.run_log.invoke(ctx.now, 0, op);
        self.send_group_request(ctx, GroupRequest::ChangeMember { group, member, add }, handle);
    }

    fn send_group_request(
        &mut self,
        ctx: &mut DeviceContext<'_>,
        request: GroupRequest,
        handle: OpHandle,
    ) {
        self.group_admin.last_request_id += 1;
        let request_id = self.group_admin.last_request_id;
        let (method, path, body) = match &request {
            GroupRequest::Create { group, .. } => {
                let members: Vec<String> = (1..ctx.settings.users).map(user_name).collect();
                let history = if shows_full_history(group, ctx) { "all" } else { "since_join" };
                let body = json!({"groupId": group, "name": group, "members": members, "history": history});
                ("POST", "/v1/groups".to_owned(), body.to_string())
            }
            GroupRequest::ChangeMember { group, member, add: true } => {
                let body = json!({"members": [user_name(*member)]});
                ("POST", format!("/v1/groups/{group}/members"), body.to_string())
            }
            GroupRequest::ChangeMember { group, member, add: false } => (
                "DELETE",
                format!("/v1/groups/{group}/members/{}", user_name(*member)),
                String::new(),
            ),
        };
        let token = self.token.clone().unwrap_or_default();
        let node = self.node();
        self.send_request(
            ctx,
            node,
            ClientRequest::Rest { device: self.index, request_id, method, path, token, body },
        );
        self.group_admin.in_flight =
            Some(PendingGroupRequest { request_id, sent_at: ctx.now, handle, request });
    }

    /// Handles a REST response. Status 504 stands for a timeout.
    pub(super) fn on_rest_response(
        &mut self,
        request_id: u64,
        status: u16,
        body: &Bytes,
        ctx: &mut DeviceContext<'_>,
    ) {
        if self
            .group_admin
            .in_flight
            .as_ref()
            .is_none_or(|pending| pending.request_id != request_id)
        {
            return;
        }
        let Some(PendingGroupRequest { handle, request, .. }) = self.group_admin.in_flight.take()
        else {
            return;
        };
        let now = ctx.now;
        let problem: Value = serde_json::from_slice(body).unwrap_or(Value::Null);
        let code = problem["code"].as_str().unwrap_or("none").to_owned();
        let succeeded = (200..300).contains(&status);
        let refused = (400..500).contains(&status) && status != 429;
        match request {
            GroupRequest::Create { group, is_retry } => {
                if succeeded || (is_retry && code == "name_taken") {
                    let op = self.create_op(&group, ctx, None);
                    ctx.run_log.complete(now, handle, OpKind::Ok, op);
                    let members = (1..ctx.settings.users).map(|user| (user, Some(true)));
                    self.group_admin.groups.insert(group, members.collect());
                } else {
                    self.group_admin.next_at = now + SECOND / 2;
                    if refused && code != "no_such_user" {
                        ctx.run_log
                            .record_violation(now, format!("cannot create group {group}: {code}"));
                    }
                    // Retry the same request whatever its outcome; the operation stays open in the
                    // history.
                    self.send_group_request(
                        ctx,
                        GroupRequest::Create { group, is_retry: true },
                        handle,
                    );
                }
            }
            GroupRequest::ChangeMember { group, member, add } => {
                let kind = match (succeeded, refused) {
                    (true, _) => OpKind::Ok,
                    (false, true) => OpKind::Fail,
                    (false, false) => OpKind::Info,
                };
                let error = (!succeeded).then(|| ctx.run_log.recorder().code(&code));
                let op = self.membership_op(&group, member, add, ctx, error);
                ctx.run_log.complete(now, handle, kind, op);
                let known = match kind {
                    OpKind::Ok => Some(add),
                    _ => None,
                };
                if let Some(members) = self.group_admin.groups.get_mut(&group) {
                    members.insert(member, known);
                }
            }
        }
    }

    fn create_op(
        &self,
        group: &str,
        ctx: &DeviceContext<'_>,
        error: Option<checkers::ErrorCodeRef>,
    ) -> OpValue {
        let members = (0..ctx.settings.users).map(|user| user_ref(user, ctx)).collect();
        let conv = group_ref(group, ctx);
        let all = shows_full_history(group, ctx);
        OpValue::Create {
            conv,
            by: self.device_ref,
            members,
            direct: false,
            history_visible: all,
            error,
        }
    }

    fn membership_op(
        &self,
        group: &str,
        member: usize,
        add: bool,
        ctx: &DeviceContext<'_>,
        error: Option<checkers::ErrorCodeRef>,
    ) -> OpValue {
        let member = vec![user_ref(member, ctx)];
        let (add, remove) = if add { (member, Vec::new()) } else { (Vec::new(), member) };
        OpValue::ChangeMembers {
            conv: group_ref(group, ctx),
            by: self.device_ref,
            add,
            remove,
            at_seq: None,
            error,
        }
    }

    /// Lets the device start sending to `group`. Called once the group exists.
    pub(crate) fn open_lane(&mut self, group: &str) {
        for lane in &mut self.lanes {
            if matches!(&lane.to, Recipient::Group(name) if name == group) {
                lane.is_open = true;
            }
        }
    }
}

/// Returns whether members can read messages from before they joined.
///
/// This is always true in runs with membership changes. Otherwise a member who left and returned
/// would read only part of the history, which the checkers would mistake for a stale read.
fn shows_full_history(group: &str, ctx: &DeviceContext<'_>) -> bool {
    group.ends_with('0') || ctx.settings.changes_members
}

fn user_ref(user: usize, ctx: &DeviceContext<'_>) -> UserRef {
    ctx.run_log.recorder().user(&user_name(user))
}

fn group_ref(group: &str, ctx: &DeviceContext<'_>) -> ConversationRef {
    ctx.run_log
        .conversation_ref(ConversationId::group(&GroupId::parse(group).expect("a valid name")))
}

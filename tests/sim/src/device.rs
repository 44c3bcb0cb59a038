//! A simulated client device. It signs in, connects to any node, sends messages, reads history,
//! confirms deliveries, and goes offline and returns.
//!
//! It speaks the frame protocol directly and does not use the `client` crate.
//!
//! A device numbers its messages to each conversation with *order numbers*. It retries a message
//! under the same order number until the response is definite (see `outbox`). It sometimes abandons
//! a message that it could retry, to test that a definitely refused message is never stored.
//!
//! A device may have a second connection, usually to another node. That connection is modelled as
//! another [`Device`], which receives and confirms but sends no messages.

mod changes;
mod encryption;
mod group;
mod inbound;
mod outbox;
mod restart;

use std::collections::{BTreeMap, VecDeque};

use chat::{ConversationId, UserId};
use checkers::{ConversationRef, DeviceRef, OpKind, OpValue, ReadLevel};
use proto::frame::{ClientFrame, encode_client_frame};
use proto::frames;

use crate::network::{DeviceEvent, MS, NodeEvent, SECOND, SimNetwork, Time};
use crate::probe::update_resume_token;
use crate::rng::SeededRng;
use crate::run_log::{OpHandle, RunLog};
use crate::server::client_requests::ClientRequest;
use crate::settings::Settings;

pub(crate) use group::GroupAdmin;

use changes::MessageOps;
use encryption::KeyState;
use outbox::SendLane;
use restart::{Numbering, Restart};

/// The device closes its connection if a send, or an edit, deletion or reaction, gets no response
/// in this time.
const RESPONSE_TIMEOUT: Time = 9 * SECOND;
/// The device closes a connection that gets no `Welcome` frame in this time.
const WELCOME_TIMEOUT: Time = 3 * SECOND;
const PING_INTERVAL: Time = 1500 * MS;
/// The device closes a connection on which it receives nothing for this long.
const IDLE_TIMEOUT: Time = 5 * SECOND;
/// A device's connection ids start at its index times this value.
pub(crate) const CONN_ID_STRIDE: u64 = 1_000_000;
/// The ids of a device's second connection start at this offset within the device's range of
/// connection ids.
const SECOND_CONN_ID_OFFSET: u64 = CONN_ID_STRIDE / 2;
/// Index of the user who creates all groups.
const GROUP_OWNER: usize = 0;
/// The first id for observers of cursors.
///
/// In the history of operations that the checkers read, each device appears as a separate observer.
/// This value is above all process numbers in that history, so the ids cannot collide.
const OBSERVER_ID_BASE: u32 = 1 << 29;

/// The destination of a send lane, which is a device's send queue for one conversation.
#[derive(Clone, Debug)]
pub(crate) enum Recipient {
    User(UserId),
    Group(String),
}

/// A device's connection to one incarnation of a node.
#[derive(Clone, Copy, Debug)]
struct DeviceConnection {
    id: u64,
    node: usize,
    incarnation: u64,
    opened_at: Time,
    welcomed: bool,
    last_received: Time,
    last_ping: Time,
}

/// The highest seqs that a device has received and confirmed in a conversation.
#[derive(Clone, Copy, Debug, Default)]
struct DeliveryProgress {
    received: u64,
    confirmed_delivered: u64,
    confirmed_read: u64,
}

#[derive(Debug)]
struct PendingRequest<T> {
    tag: u64,
    handle: OpHandle,
    request: T,
}

#[derive(Clone, Debug)]
struct ReadRequest {
    conv: ConversationRef,
    level: ReadLevel,
    after: u64,
    requested_at: Time,
    /// The highest seq that the device had seen on this connection when it sent the request, either
    /// in a delivery or in the result of a read.
    shown_before: u64,
}

#[derive(Clone, Copy, Debug)]
struct ConfirmRequest {
    id: ConversationId,
    conv: ConversationRef,
    seq: u64,
    read: bool,
}

/// The parts of the world that a device can access.
pub(crate) struct DeviceContext<'a> {
    pub(crate) network: &'a SimNetwork,
    pub(crate) run_log: &'a mut RunLog,
    pub(crate) settings: &'a Settings,
    pub(crate) now: Time,
    /// Whether devices start new operations.
    pub(crate) workload_active: bool,
}

/// Settings with which a scripted scenario overrides a device's usual behaviour.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Overrides {
    /// If set, the device connects only to this node.
    pub(crate) node: Option<usize>,
    /// The device sends no confirmations.
    pub(crate) withholds_confirmations: bool,
    /// The device's sends do not name their predecessor message, so it relies on order numbers
    /// alone.
    pub(crate) omits_predecessors: bool,
    /// The device restarts only when the scenario says so.
    pub(crate) scripted_restarts: bool,
}

/// The state of one simulated device.
pub(crate) struct Device {
    index: usize,
    pub(crate) user: UserId,
    device_id: u64,
    pub(crate) device_ref: DeviceRef,
    rng: SeededRng,
    pub(crate) token: Option<String>,
    /// The latest resume token; `None` if the device does not resume.
    resume_token: Option<String>,
    signing_in: bool,
    conn: Option<DeviceConnection>,
    conn_counter: u64,
    next_attempt: Time,
    pub(crate) offline_until: Time,
    /// When the device next goes offline. Only used in runs whose settings let devices go offline.
    next_offline_at: Time,
    pub(crate) lanes: Vec<SendLane>,
    progress: BTreeMap<ConversationId, DeliveryProgress>,
    /// The highest delivery status received per conversation: (delivered, read).
    highest_status: BTreeMap<ConversationId, (u64, u64)>,
    /// The highest seq that the device has seen on the current connection, in a delivery or in the
    /// result of a read, per conversation.
    shown_seqs: BTreeMap<ConversationRef, u64>,
    pending_read: Option<PendingRequest<ReadRequest>>,
    pending_confirm: Option<PendingRequest<ConfirmRequest>>,
    last_tag: u64,
    message_counter: u64,
    next_message: Time,
    next_read: Time,
    /// When the device last received something new.
    pub(crate) last_progress: Time,
    caught_up: bool,
    /// The code of the last refusal of a send.
    last_problem: String,
    pub(crate) group_admin: GroupAdmin,
    message_ops: MessageOps,
    restart: Restart,
    pub(crate) overrides: Overrides,
}

impl Device {
    /// Creates device `index`. An index of `settings.devices` or more is the second connection of
    /// device `index - settings.devices`.
    pub(crate) fn new(index: usize, settings: &Settings, run_log: &RunLog) -> Self {
        let (primary, conn_counter) = match index.checked_sub(settings.devices) {
            Some(primary) => (primary, SECOND_CONN_ID_OFFSET),
            None => (index, 0),
        };
        let user = UserId::parse(&user_name(primary % settings.users)).expect("a valid name");
        let device_id = 1000 + primary as u64;
        Self {
            device_ref: run_log.device_ref(user.as_str(), device_id),
            rng: SeededRng::new(settings.seed, &format!("device-{index}")),
            index,
            user,
            device_id,
            token: None,
            resume_token: settings.resumes.then(String::new),
            signing_in: false,
            conn: None,
            conn_counter,
            next_attempt: 0,
            offline_until: 0,
            next_offline_at: 0,
            lanes: Vec::new(),
            progress: BTreeMap::new(),
            highest_status: BTreeMap::new(),
            shown_seqs: BTreeMap::new(),
            pending_read: None,
            pending_confirm: None,
            last_tag: 0,
            message_counter: 0,
            next_message: 0,
            next_read: 0,
            last_progress: 0,
            caught_up: false,
            last_problem: String::new(),
            group_admin: GroupAdmin::default(),
            message_ops: MessageOps::default(),
            restart: Restart::default(),
            overrides: Overrides::default(),
        }
    }

    pub(crate) fn belongs_to(&self, user: usize) -> bool {
        self.user.as_str() == user_name(user)
    }

    pub(super) fn is_second_connection(&self) -> bool {
        self.conn_counter >= SECOND_CONN_ID_OFFSET
    }

    /// Returns whether the latest connection has delivered its backlog.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.caught_up
    }

    pub(super) fn observer_id(&self) -> u32 {
        OBSERVER_ID_BASE + u32::try_from(self.index).expect("the device index fits in u32")
    }

    /// Adds a lane for sending to `to`.
    pub(crate) fn add_lane(&mut self, to: Recipient, settings: &Settings, run_log: &RunLog) {
        let (id, window, is_open) = match &to {
            Recipient::User(other) => {
                (ConversationId::direct(&self.user, other), settings.window, true)
            }
            Recipient::Group(name) => (
                ConversationId::group(&chat::GroupId::parse(name).expect("a valid name")),
                1,
                false,
            ),
        };
        let may_enable_encryption =
            matches!(to, Recipient::User(_)) || self.belongs_to(GROUP_OWNER);
        let forgets_order =
            settings.restarts && matches!(to, Recipient::User(_)) && !settings.is_encrypted(id);
        self.lanes.push(SendLane {
            to,
            id,
            conv: run_log.conversation_ref(id),
            next_order: 1,
            unacked: VecDeque::new(),
            wait_until: 0,
            window,
            numbered: forgets_order || settings.is_numbered(id),
            numbering: forgets_order.then(Numbering::default),
            last_seq: 0,
            is_open,
            keys: settings.is_encrypted(id).then(|| KeyState::new(id, may_enable_encryption)),
        });
    }

    /// Returns the id of the device's connection, if it is to `node`.
    pub(crate) fn connection_to(&self, node: usize) -> Option<u64> {
        self.conn.filter(|conn| conn.node == node).map(|conn| conn.id)
    }

    pub(crate) fn is_signed_in(&self) -> bool {
        self.token.is_some()
    }

    /// Returns whether the device is connected, has caught up, and waits for no response.
    pub(crate) fn is_drained(&self) -> bool {
        self.caught_up
            && self.conn.is_some()
            && self.pending_confirm.is_none()
            && self.pending_read.is_none()
            && self.group_admin.is_idle()
            && self.message_ops.is_idle()
            && self.lanes.iter().all(|lane| lane.unacked.is_empty() || lane.is_blocked())
    }

    /// Describes what the device is still waiting for, for a violation report.
    pub(crate) fn describe_pending(&self) -> String {
        let unacked: Vec<_> = self
            .lanes
            .iter()
            .filter(|lane| !lane.unacked.is_empty())
            .map(|lane| format!("{:?} k={}", lane.to, lane.unacked[0].order))
            .collect();
        let conn = self.conn.map(|conn| conn.node + 1);
        let token = self.token.is_some();
        let reads = self.pending_read.is_some();
        let confirms = self.pending_confirm.is_some();
        format!(
            "{}/{}: signed in {token}, connected to node {conn:?}, caught up {}, read pending \
             {reads}, confirm pending {confirms}, unacknowledged {unacked:?}, last problem {}",
            self.user, self.device_id, self.caught_up, self.last_problem
        )
    }

    /// Performs the actions that are due at the current time.
    pub(crate) fn tick(&mut self, ctx: &mut DeviceContext<'_>) {
        let now = ctx.now;
        if self.token.is_none() {
            self.sign_in(ctx);
            return;
        }
        self.go_offline_when_due(ctx);
        if now < self.offline_until {
            self.disconnect(ctx);
            return;
        }
        let Some(conn) = self.conn else {
            self.connect(ctx);
            return;
        };
        let welcome_timed_out = !conn.welcomed && now > conn.opened_at + WELCOME_TIMEOUT;
        if welcome_timed_out || now > conn.last_received + IDLE_TIMEOUT || self.has_timed_out(now) {
            self.disconnect(ctx);
            return;
        }
        if !conn.welcomed {
            return;
        }
        if now > conn.last_ping + PING_INTERVAL {
            self.send_frame(ctx, ClientFrame::Ping(frames::Ping { tag: now }));
            if let Some(conn) = &mut self.conn {
                conn.last_ping = now;
            }
        }
        self.maybe_enqueue_message(ctx);
        self.flush_sends(ctx);
        self.maybe_confirm(ctx);
        self.maybe_read_history(ctx);
        self.drive_message_op(ctx);
        self.restart_when_due(ctx);
    }

    /// Takes the device offline at random times, but only early in the run (until `fault_phase`),
    /// so that everything can be delivered afterwards.
    fn go_offline_when_due(&mut self, ctx: &DeviceContext<'_>) {
        let now = ctx.now;
        let settings = ctx.settings;
        if !settings.goes_offline || now >= settings.fault_phase || now < self.next_offline_at {
            return;
        }
        if self.next_offline_at > 0 {
            self.offline_until = now + self.rng.between(200, 4000) * MS;
        }
        self.next_offline_at = now.max(self.offline_until) + self.rng.between(1000, 8000) * MS;
    }

    fn has_timed_out(&self, now: Time) -> bool {
        self.lanes.iter().any(|lane| lane.has_timed_out(now))
            || self.message_ops.has_timed_out(now, RESPONSE_TIMEOUT)
    }

    fn sign_in(&mut self, ctx: &mut DeviceContext<'_>) {
        if std::mem::replace(&mut self.signing_in, true) && ctx.now < self.next_attempt {
            return;
        }
        self.next_attempt = ctx.now + 4 * SECOND;
        let request = ClientRequest::SignIn {
            device: self.index,
            user: self.user.clone(),
            device_id: self.device_id,
        };
        let node = self.rng.index(ctx.settings.nodes);
        self.send_request(ctx, node, request);
    }

    pub(super) fn send_request(
        &self,
        ctx: &DeviceContext<'_>,
        node: usize,
        request: ClientRequest,
    ) {
        let incarnation = ctx.network.0.lock().incarnations[node];
        ctx.network.send_to_node(self.index, node, incarnation, NodeEvent::Client(request));
    }

    fn connect(&mut self, ctx: &mut DeviceContext<'_>) {
        if ctx.now < self.next_attempt {
            return;
        }
        self.conn_counter += 1;
        let id = self.index as u64 * CONN_ID_STRIDE + self.conn_counter;
        let node = self.overrides.node.unwrap_or_else(|| self.rng.index(ctx.settings.nodes));
        let incarnation = ctx.network.0.lock().incarnations[node];
        let now = ctx.now;
        self.conn = Some(DeviceConnection {
            id,
            node,
            incarnation,
            opened_at: now,
            welcomed: false,
            last_received: now,
            last_ping: now,
        });
        self.caught_up = false;
        self.shown_seqs.clear();
        let token = self.token.clone().expect("a device connects only after signing in");
        let resume = self.resume_token.clone();
        self.send_request(
            ctx,
            node,
            ClientRequest::Connect { device: self.index, conn: id, token, resume },
        );
    }

    /// Closes the connection, if there is one.
    pub(crate) fn disconnect(&mut self, ctx: &mut DeviceContext<'_>) {
        let Some(conn) = self.conn else { return };
        let close = NodeEvent::Disconnect { conn: conn.id };
        ctx.network.send_to_node(self.index, conn.node, conn.incarnation, close);
        self.on_connection_lost(ctx);
    }

    /// Drops the connection. Requests without a response now have an unknown outcome.
    fn on_connection_lost(&mut self, ctx: &mut DeviceContext<'_>) {
        let Some(conn) = self.conn.take() else { return };
        let now = ctx.now;
        self.next_attempt = now + self.rng.between(5, 300) * MS;
        if conn.welcomed {
            let conn_number = self.conn_number(conn.id);
            ctx.run_log.observe(
                now,
                conn.node,
                OpValue::Disconnect { device: self.device_ref, connection: conn_number },
            );
        }
        self.lanes.iter_mut().for_each(SendLane::on_connection_lost);
        if let Some(pending) = self.pending_read.take() {
            let op = self.read_op(&pending.request, Vec::new(), None, None);
            ctx.run_log.complete(now, pending.handle, OpKind::Info, op);
        }
        if let Some(pending) = self.pending_confirm.take() {
            ctx.run_log.complete(
                now,
                pending.handle,
                OpKind::Info,
                self.confirm_op(&pending.request, None),
            );
        }
        self.message_ops.on_connection_lost();
    }

    fn conn_number(&self, id: u64) -> u32 {
        u32::try_from(id % CONN_ID_STRIDE).expect("the connection number fits in u32")
    }

    fn send_frame(&self, ctx: &DeviceContext<'_>, frame: ClientFrame) {
        let Some(conn) = self.conn else { return };
        let frame = NodeEvent::Frame { conn: conn.id, frame: encode_client_frame(frame) };
        ctx.network.send_to_node(self.index, conn.node, conn.incarnation, frame);
    }

    /// Returns the node that the device is connected to, or 0.
    fn node(&self) -> usize {
        self.conn.map_or(0, |conn| conn.node)
    }

    fn next_tag(&mut self) -> u64 {
        self.last_tag += 1;
        self.last_tag
    }

    fn maybe_confirm(&mut self, ctx: &mut DeviceContext<'_>) {
        if self.pending_confirm.is_some()
            || self.overrides.withholds_confirmations
            || !self.rng.chance(30)
        {
            return;
        }
        let is_unconfirmed = |progress: &DeliveryProgress| {
            progress.received > progress.confirmed_delivered
                || progress.received > progress.confirmed_read
        };
        let found = self
            .progress
            .iter()
            .find(|(_, progress)| is_unconfirmed(progress))
            .map(|(id, progress)| (*id, *progress));
        let Some((id, progress)) = found else { return };
        let read = progress.received <= progress.confirmed_delivered || self.rng.chance(300);
        let request = ConfirmRequest {
            id,
            conv: ctx.run_log.conversation_ref(id),
            seq: progress.received,
            read,
        };
        let tag = self.next_tag();
        let node = self.node();
        let handle = ctx.run_log.invoke(ctx.now, node, self.confirm_op(&request, None));
        let conversation = bytes::Bytes::copy_from_slice(id.as_bytes());
        self.send_frame(
            ctx,
            ClientFrame::Confirm(frames::Confirm {
                tag,
                conversation,
                seq: request.seq,
                read,
                unreadable: Vec::new(),
            }),
        );
        self.pending_confirm = Some(PendingRequest { tag, handle, request });
    }

    fn maybe_read_history(&mut self, ctx: &mut DeviceContext<'_>) {
        if !ctx.workload_active
            || self.pending_read.is_some()
            || ctx.now < self.next_read
            || self.lanes.is_empty()
        {
            return;
        }
        self.next_read = ctx.now + self.rng.between(MS, 2 * ctx.settings.read_interval * 10 * MS);
        let lane = &self.lanes[self.rng.index(self.lanes.len())];
        if !lane.is_open {
            return;
        }
        let (level, consistency) = match self.rng.below(4) {
            0 => (ReadLevel::Local, frames::Consistency::Local),
            1 => (ReadLevel::AtLeast(lane.last_seq), frames::Consistency::AtLeast),
            _ => (ReadLevel::Linearizable, frames::Consistency::Linearizable),
        };
        let after = if self.rng.chance(500) { 0 } else { self.rng.below(lane.last_seq + 1) };
        let id = lane.id;
        let at_least = lane.last_seq;
        let shown_before = self.shown_seqs.get(&lane.conv).copied().unwrap_or(0);
        let request =
            ReadRequest { conv: lane.conv, level, after, requested_at: ctx.now, shown_before };
        let tag = self.next_tag();
        let node = self.node();
        let op = self.read_op(&request, Vec::new(), None, None);
        let handle = ctx.run_log.invoke(ctx.now, node, op);
        let conversation = bytes::Bytes::copy_from_slice(id.as_bytes());
        let limit = *self.rng.pick(&[7, 100, 100]);
        self.send_frame(
            ctx,
            ClientFrame::ReadHistory(frames::ReadHistory {
                tag,
                of: Some(frames::read_history::Of::Conversation(conversation)),
                after,
                before: 0,
                limit,
                consistency: consistency.into(),
                at_least,
                around: 0,
            }),
        );
        self.pending_read = Some(PendingRequest { tag, handle, request });
    }

    pub(crate) fn handle_event(&mut self, event: DeviceEvent, ctx: &mut DeviceContext<'_>) {
        match event {
            DeviceEvent::SignedIn(token) => {
                self.signing_in = false;
                self.next_attempt = ctx.now + 20 * MS;
                if self.token.is_none() {
                    self.token = token;
                }
            }
            DeviceEvent::Closed { conn: conn_id }
                if self.conn.is_some_and(|conn| conn.id == conn_id) =>
            {
                self.on_connection_lost(ctx)
            }
            DeviceEvent::Closed { .. } => {}
            DeviceEvent::Frame { conn: conn_id, frame }
                if self.conn.is_some_and(|conn| conn.id == conn_id) =>
            {
                if let Some(conn) = &mut self.conn {
                    conn.last_received = ctx.now;
                }
                match proto::frame::decode_server_frame(frame) {
                    Ok(Some(frame)) => {
                        update_resume_token(&mut self.resume_token, &frame);
                        self.handle_frame(frame, ctx);
                    }
                    Ok(None) => {}
                    Err(error) => ctx.run_log.record_violation(
                        ctx.now,
                        format!("cannot decode a server frame: {error}"),
                    ),
                }
            }
            DeviceEvent::Frame { .. } => {}
            DeviceEvent::RestResponse { request_id, status, body } => {
                self.on_rest_response(request_id, status, &body, ctx)
            }
        }
    }

    /// Records all unacknowledged sends in the history as having an unknown outcome.
    pub(crate) fn abandon_sends(&mut self, ctx: &mut DeviceContext<'_>) {
        let now = ctx.now;
        let device_ref = self.device_ref;
        for lane in &mut self.lanes {
            lane.abandon_all(device_ref, now, ctx.run_log);
        }
    }

    /// Records in the history that the device has caught up and waits for no response. The checkers
    /// may then require that everything was delivered to it.
    pub(crate) fn record_final_catch_up(&self, ctx: &mut DeviceContext<'_>) {
        if let Some(conn) = self.conn {
            let conn_number = self.conn_number(conn.id);
            ctx.run_log.observe(
                ctx.now,
                conn.node,
                OpValue::CaughtUp {
                    device: self.device_ref,
                    connection: conn_number,
                    is_final: true,
                },
            );
        }
    }
}

/// Accessors through which scripted scenarios observe a device.
#[cfg(test)]
impl Device {
    /// The id of the device's connection, once the node has welcomed it.
    pub(crate) fn connection(&self) -> Option<u64> {
        self.conn.filter(|conn| conn.welcomed).map(|conn| conn.id)
    }

    /// The last sequence number that was delivered to the device in a conversation.
    pub(crate) fn received(&self, id: ConversationId) -> u64 {
        self.progress.get(&id).map_or(0, |progress| progress.received)
    }

    /// Returns the highest `delivered` status that the device has received for a conversation.
    pub(crate) fn delivered_status(&self, id: ConversationId) -> u64 {
        self.highest_status.get(&id).map_or(0, |status| status.0)
    }

    /// The sequence number of the device's last acknowledged message to its first peer.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.lanes[0].last_seq
    }

    /// Returns how many of this device's messages are not acknowledged yet.
    pub(crate) fn unacknowledged(&self) -> usize {
        self.lanes.iter().map(|lane| lane.unacked.len()).sum()
    }

    /// Returns the error code with which a send of this device was last refused.
    pub(crate) fn last_problem(&self) -> &str {
        &self.last_problem
    }
}

/// Returns the name of the user with this index.
pub(crate) fn user_name(index: usize) -> String {
    format!("u{index}")
}

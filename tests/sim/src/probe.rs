//! A simulated client that does only what a script tells it to, and keeps the frames that it
//! receives.
//!
//! Unlike a [`Device`](crate::device::Device), a probe never reconnects, reads or confirms by
//! itself. So if a node fails to send a frame, the probe cannot hide that by getting the data in
//! another way. A probe's operations are not recorded in the history: the script checks them.

use bytes::Bytes;
use chat::{ConversationId, UserId};
use proto::frame::{ClientFrame, ServerFrame, decode_server_frame, encode_client_frame};
use proto::frames;

use crate::device::CONN_ID_STRIDE;
use crate::network::{DeviceEvent, MS, NodeEvent, SimNetwork, Time};
use crate::run_log::RunLog;
use crate::server::client_requests::ClientRequest;

/// The first device index that probes use on the simulated network.
pub(crate) const PROBE_INDEX_BASE: usize = 2000;
const PING_INTERVAL: Time = 1500 * MS;

#[derive(Clone, Copy)]
struct ProbeConnection {
    id: u64,
    node: usize,
    incarnation: u64,
    last_ping: Time,
}

/// A scripted client. It acts as one device, with at most one connection and one REST request at a
/// time.
pub(crate) struct Probe {
    index: usize,
    network: SimNetwork,
    pub(crate) user: UserId,
    pub(crate) token: Option<String>,
    /// The latest resume token; `None` if the probe does not resume.
    pub(crate) resume_token: Option<String>,
    conn: Option<ProbeConnection>,
    /// The frames of the latest connection.
    pub(crate) frames: Vec<ServerFrame>,
    /// When the latest connection opened or last received a frame.
    pub(crate) last_received: Time,
    /// The status of the response to the latest REST request, once it has arrived.
    pub(crate) status: Option<u16>,
    request_id: u64,
    /// The last number that was used as a tag or in a connection id.
    counter: u64,
}

impl Probe {
    /// Creates the probe with this `number`, counted from 0.
    pub(crate) fn new(number: usize, user: UserId, network: SimNetwork) -> Self {
        Self {
            index: PROBE_INDEX_BASE + number,
            network,
            user,
            token: None,
            resume_token: None,
            conn: None,
            frames: Vec::new(),
            last_received: 0,
            status: None,
            request_id: 0,
            counter: 0,
        }
    }

    pub(crate) fn device_id(&self) -> u64 {
        self.index as u64
    }

    fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Sends a request to the process that currently runs `node`, and returns that process's
    /// incarnation number.
    fn send_request(&self, node: usize, request: ClientRequest) -> u64 {
        let incarnation = self.network.0.lock().incarnations[node];
        self.network.send_to_node(self.index, node, incarnation, NodeEvent::Client(request));
        incarnation
    }

    pub(crate) fn sign_in(&self, node: usize) {
        let device = self.index;
        let user = self.user.clone();
        self.send_request(
            node,
            ClientRequest::SignIn { device, user, device_id: self.device_id() },
        );
    }

    /// Sends a REST request. The response to any earlier request is ignored from now on.
    pub(crate) fn request(&mut self, node: usize, method: &'static str, path: &str, body: &str) {
        self.request_id += 1;
        self.status = None;
        let request = ClientRequest::Rest {
            device: self.index,
            request_id: self.request_id,
            method,
            path: path.to_owned(),
            token: self.token.clone().unwrap_or_default(),
            body: body.to_owned(),
        };
        self.send_request(node, request);
    }

    /// Opens a connection in place of the current one.
    pub(crate) fn connect(&mut self, node: usize) {
        self.disconnect();
        let id = self.index as u64 * CONN_ID_STRIDE + self.next_number();
        let token = self.token.clone().unwrap_or_default();
        let resume = self.resume_token.clone();
        let request = ClientRequest::Connect { device: self.index, conn: id, token, resume };
        let incarnation = self.send_request(node, request);
        let now = self.network.now();
        self.conn = Some(ProbeConnection { id, node, incarnation, last_ping: now });
        self.last_received = now;
        self.frames.clear();
    }

    pub(crate) fn disconnect(&mut self) {
        if let Some(ProbeConnection { id, node, incarnation, .. }) = self.conn.take() {
            let close = NodeEvent::Disconnect { conn: id };
            self.network.send_to_node(self.index, node, incarnation, close);
        }
    }

    fn send_frame(&self, frame: ClientFrame) {
        let Some(conn) = self.conn else { return };
        let frame = NodeEvent::Frame { conn: conn.id, frame: encode_client_frame(frame) };
        self.network.send_to_node(self.index, conn.node, conn.incarnation, frame);
    }

    /// Sends a message without an order number. Returns the request's tag.
    pub(crate) fn send_message(&mut self, to: frames::send::To, message_id: &str) -> u64 {
        let tag = self.next_number();
        self.send_frame(ClientFrame::Send(frames::Send {
            tag,
            to: Some(to),
            message_id: message_id.to_owned(),
            body: Some(frames::MessageBody { text: "text".to_owned(), ..Default::default() }),
            ..Default::default()
        }));
        tag
    }

    /// Confirms that the probe has read a conversation up to `seq`. Returns the request's tag.
    pub(crate) fn confirm_read(&mut self, id: ConversationId, seq: u64) -> u64 {
        let tag = self.next_number();
        let conversation = Bytes::copy_from_slice(id.as_bytes());
        let confirm =
            frames::Confirm { tag, conversation, seq, read: true, unreadable: Vec::new() };
        self.send_frame(ClientFrame::Confirm(confirm));
        tag
    }

    /// Replaces the connection's presence watch list.
    pub(crate) fn watch(&mut self, user: &UserId) {
        let tag = self.next_number();
        let users = vec![user.as_str().to_owned()];
        self.send_frame(ClientFrame::WatchPresence(frames::WatchPresence { tag, users }));
    }

    /// Returns one value for each presence update on this connection: `true` for online, `false`
    /// for offline.
    pub(crate) fn presence_updates(&self) -> Vec<bool> {
        let updates = self.frames.iter().flat_map(|frame| match frame {
            ServerFrame::Presence(presence) => presence.users.as_slice(),
            _ => &[],
        });
        updates.filter(|it| it.problem.is_empty()).map(|it| it.online).collect()
    }

    pub(crate) fn start_typing(&self, id: ConversationId) {
        let conversation = Bytes::copy_from_slice(id.as_bytes());
        let typing = frames::Typing { conversation, on: true, ..Default::default() };
        self.send_frame(ClientFrame::Typing(typing));
    }

    pub(crate) fn has_seen_typing(&self) -> bool {
        self.frames.iter().any(|frame| matches!(frame, ServerFrame::Typing(_)))
    }

    /// Reads a page of history without a read barrier.
    pub(crate) fn read_local_history(&mut self, id: ConversationId) {
        let tag = self.next_number();
        let conversation = Bytes::copy_from_slice(id.as_bytes());
        self.send_frame(ClientFrame::ReadHistory(frames::ReadHistory {
            tag,
            of: Some(frames::read_history::Of::Conversation(conversation)),
            limit: 10,
            consistency: frames::Consistency::Local.into(),
            ..Default::default()
        }));
    }

    /// Keeps the connection alive.
    pub(crate) fn tick(&mut self, now: Time) {
        if let Some(conn) = self.conn.as_mut().filter(|conn| now > conn.last_ping + PING_INTERVAL) {
            conn.last_ping = now;
            self.send_frame(ClientFrame::Ping(frames::Ping { tag: now }));
        }
    }

    pub(crate) fn handle_event(&mut self, event: DeviceEvent, now: Time, run_log: &mut RunLog) {
        let current = self.conn.map(|conn| conn.id);
        match event {
            DeviceEvent::SignedIn(token) => self.token = self.token.take().or(token),
            DeviceEvent::Closed { conn } if current == Some(conn) => self.conn = None,
            DeviceEvent::Frame { conn, frame } if current == Some(conn) => {
                self.last_received = now;
                match decode_server_frame(frame) {
                    Ok(Some(frame)) => {
                        update_resume_token(&mut self.resume_token, &frame);
                        self.frames.push(frame);
                    }
                    Ok(None) => {}
                    Err(error) => run_log
                        .record_violation(now, format!("cannot decode a server frame: {error}")),
                }
            }
            DeviceEvent::RestResponse { request_id, status, .. }
                if request_id == self.request_id =>
            {
                self.status = Some(status);
            }
            DeviceEvent::Closed { .. }
            | DeviceEvent::Frame { .. }
            | DeviceEvent::RestResponse { .. } => {}
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.conn.is_none()
    }

    pub(crate) fn is_welcomed(&self) -> bool {
        self.frames.iter().any(|frame| matches!(frame, ServerFrame::Welcome(_)))
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.frames.iter().any(|frame| matches!(frame, ServerFrame::CaughtUp(_)))
    }

    pub(crate) fn has_received(&self, id: ConversationId, seq: u64) -> bool {
        delivered(&self.frames, id).any(|received| received == seq)
    }

    pub(crate) fn has_left(&self, id: ConversationId) -> bool {
        self.frames.iter().any(|frame| is_left(frame, id))
    }

    /// Returns whether a message of the conversation arrived after its `Left` frame.
    pub(crate) fn has_received_after_leaving(&self, id: ConversationId) -> bool {
        let left = self.frames.iter().position(|frame| is_left(frame, id));
        left.is_some_and(|left| delivered(&self.frames[left..], id).next().is_some())
    }

    pub(crate) fn send_result(&self, tag: u64) -> Option<&frames::sent::Result> {
        self.frames.iter().find_map(|frame| match frame {
            ServerFrame::Sent(sent) if sent.tag == tag => sent.result.as_ref(),
            _ => None,
        })
    }

    pub(crate) fn is_confirmed(&self, tag: u64) -> bool {
        self.frames.iter().any(|frame| matches!(frame, ServerFrame::Confirmed(it) if it.tag == tag))
    }

    /// Returns the conversation's last seq as reported by the first successful history read, or
    /// `None` if no read has succeeded.
    pub(crate) fn history_end(&self) -> Option<u64> {
        self.frames.iter().find_map(|frame| match frame {
            ServerFrame::HistoryPage(page) if page.problem.is_none() => Some(page.last_seq),
            _ => None,
        })
    }
}

/// If the client uses resume tokens and `frame` carries one, stores that token in `token`.
pub(crate) fn update_resume_token(token: &mut Option<String>, frame: &ServerFrame) {
    let newer = match frame {
        ServerFrame::Welcome(welcome) => &welcome.resume,
        ServerFrame::Resume(resume) => &resume.token,
        _ => return,
    };
    if let Some(token) = token.as_mut().filter(|_| !newer.is_empty()) {
        token.clone_from(newer);
    }
}

fn is_left(frame: &ServerFrame, id: ConversationId) -> bool {
    matches!(frame, ServerFrame::Left(left) if left.conversation[..] == id.as_bytes()[..])
}

/// Returns the seqs of the conversation's messages in `received`.
fn delivered(received: &[ServerFrame], id: ConversationId) -> impl Iterator<Item = u64> {
    let messages = received.iter().flat_map(|frame| match frame {
        ServerFrame::Deliver(deliver) => deliver.messages.as_slice(),
        _ => &[],
    });
    messages.filter(move |it| it.conversation[..] == id.as_bytes()[..]).map(|it| it.seq)
}

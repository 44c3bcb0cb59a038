//! Serves the sign-ins, connections and REST requests of simulated devices, on the node's own
//! runtime.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use chat::UserId;
use tokio::sync::mpsc;
use tokio::time::timeout;
use transport::{FramedConnection, memory_connection};

use super::NodeProcess;
use crate::network::{DeviceEvent, SimNetwork};

/// Closes the connection of a device that sends nothing for this long, as the keep-alives of real
/// transports do.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// A request from a device to a node, outside any existing connection.
pub(crate) enum ClientRequest {
    /// Requests a token for a user's device.
    SignIn { device: usize, user: UserId, device_id: u64 },
    /// Opens a connection. `resume` is a resume token, or an empty string to ask the node for a
    /// first resume token. If the access token `token` is empty, the client authenticates in its
    /// first frame.
    Connect { device: usize, conn: u64, token: String, resume: Option<String> },
    /// A REST request.
    Rest {
        device: usize,
        request_id: u64,
        method: &'static str,
        path: String,
        token: String,
        body: String,
    },
}

impl NodeProcess {
    /// Serves a request, or rejects it if the node is not ready.
    pub(super) fn serve_client(
        &mut self,
        request: ClientRequest,
        node: usize,
        network: SimNetwork,
    ) {
        let front = self.front.lock().clone();
        let Some(front) = front else {
            let (device, rejection) = match request {
                ClientRequest::SignIn { device, .. } => (device, DeviceEvent::SignedIn(None)),
                ClientRequest::Connect { device, conn, .. } => {
                    (device, DeviceEvent::Closed { conn })
                }
                ClientRequest::Rest { device, request_id, .. } => (
                    device,
                    DeviceEvent::RestResponse { request_id, status: 503, body: Bytes::new() },
                ),
            };
            network.send_to_device(node, device, rejection);
            return;
        };
        match request {
            ClientRequest::SignIn { device, user, device_id } => {
                let token = front.sign_in(user, device_id);
                self.runtime.spawn(async move {
                    network.send_to_device(node, device, DeviceEvent::SignedIn(token.await));
                });
            }
            ClientRequest::Connect { device, conn, token, resume } => {
                let (mut node_end, network_end) = memory_connection();
                let bearer = Some(token).filter(|token| !token.is_empty());
                node_end.bearer = bearer;
                node_end.resume_token = resume;
                let (frame_tx, frames) = mpsc::unbounded_channel();
                self.connections.insert(conn, frame_tx);
                self.runtime.spawn(front.serve(node_end));
                self.runtime.spawn(relay_frames(network_end, frames, network, node, device, conn));
            }
            ClientRequest::Rest { device, request_id, method, path, token, body } => {
                let response = front.request(method, &path, &token, body);
                self.runtime.spawn(async move {
                    let (status, body) = response.await;
                    network.send_to_device(
                        node,
                        device,
                        DeviceEvent::RestResponse { request_id, status, body },
                    );
                });
            }
        }
    }
}

/// Relays frames between a session and the simulated network until either side closes.
async fn relay_frames(
    network_end: FramedConnection,
    mut frames: mpsc::UnboundedReceiver<Bytes>,
    network: SimNetwork,
    node: usize,
    device: usize,
    conn: u64,
) {
    let FramedConnection { mut reader, mut writer, .. } = network_end;
    let outbound = async {
        while let Ok(Some(frame)) = reader.next().await {
            network.send_to_device(node, device, DeviceEvent::Frame { conn, frame });
        }
    };
    let inbound = async {
        while let Ok(Some(frame)) = timeout(IDLE_TIMEOUT, frames.recv()).await {
            if writer.send(&mut VecDeque::from([frame])).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = outbound => {}
        () = inbound => {}
    }
    super::notify_closed(&network, node, device, conn);
}

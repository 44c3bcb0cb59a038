//! The core's output: actions for the driver to perform.

use std::net::SocketAddr;

use bytes::Bytes;
use proto::frames;

use super::ConnectionId;
use crate::{Credentials, Cursors, MessagePage, RequestError, SendError, SendReceipt};

/// Identifies an application request. The driver assigns tickets and never reuses one.
pub(crate) type Ticket = u64;

/// Where a list of node addresses came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddressSource {
    /// A `GoAway` frame: the current node asks the client to move to these addresses.
    GoAway,
    /// The list of the cluster's nodes.
    NodeList,
}

/// An IO operation. The driver must perform actions in the order in which they are polled.
#[derive(Debug, PartialEq)]
pub(crate) enum Action {
    /// Open a connection to this node.
    Dial(ConnectionId, SocketAddr),
    /// Write an encoded frame.
    Write(ConnectionId, Bytes),
    /// Write a read confirmation.
    ///
    /// A confirmation marks the messages up to a seq as read. Its `unreadable` field lists the
    /// exceptions: the messages that the device could not decrypt. The core fills that field with a
    /// single range that covers all messages that may be encrypted. Before writing the frame, the
    /// driver must remove from that range the messages that the store shows to be readable.
    ConfirmRead(ConnectionId, frames::Confirm),
    /// Close a connection, or cancel its dial. The core will not use it again.
    Close(ConnectionId),
    /// Report the result of a request to the application.
    Complete(Completion),
    /// Resolve these `host:port` addresses and pass the result to
    /// [`Core::update_nodes`](super::Core::update_nodes).
    Resolve(Vec<String>, AddressSource),
    /// Use these node addresses, in order of preference, for REST requests.
    SetNodes(Vec<SocketAddr>),
    /// Read from the store the chain head of each conversation (its latest stored message that has
    /// a hash chain value), and pass these to [`Core::on_heads`](super::Core::on_heads).
    ReadHeads,
    /// Exchange the refresh token for new credentials.
    RefreshToken(Credentials),
    /// Send a REST request for key management and pass the response to
    /// [`Core::on_key_response`](super::Core::on_key_response).
    RequestKeys(u64, e2ee::KeyRequest),
}

/// The result of an application request. Each ticket is completed exactly once.
#[derive(Debug, PartialEq)]
pub(crate) enum Completion {
    /// The result of a send.
    Sent(Ticket, Result<SendReceipt, SendError>),
    /// The result of a confirmation.
    Confirmed(Ticket, Result<Cursors, RequestError>),
    /// The result of a history read.
    Page(Ticket, Result<MessagePage, RequestError>),
    /// The result of a request to encrypt a conversation.
    Encrypted(Ticket, Result<(), crate::EncryptError>),
}

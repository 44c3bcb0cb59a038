//! The client's open connections, at most three, with concurrent reading and writing on all of
//! them.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::future::{pending, select_all};
use tokio::task::JoinHandle;
use transport::{CloseReason, FrameReader, FrameWriter, FramedConnection, TransportError};

use crate::core::ConnectionId;

pub(super) enum ConnectionEvent {
    Frame(Bytes),
    /// The connection has ended. `None` means that the peer closed it cleanly.
    Closed(Option<TransportError>),
}

#[derive(Default)]
pub(super) struct ConnectionPool {
    connections: Vec<OpenConnection>,
    /// The tasks that close connections in the background.
    closing: Vec<JoinHandle<()>>,
}

struct OpenConnection {
    id: ConnectionId,
    reader: FrameReader,
    writer: FrameWriter,
    queue: VecDeque<Bytes>,
    /// Whether the transport has yet to accept some queued data.
    needs_flush: bool,
    /// The reader's activity counter at the last frame or the last check for progress.
    activity: u64,
}

impl ConnectionPool {
    pub(super) fn insert(&mut self, id: ConnectionId, connection: FramedConnection) {
        let FramedConnection { reader, writer, .. } = connection;
        self.connections.push(OpenConnection {
            id,
            activity: reader.activity(),
            reader,
            writer,
            queue: VecDeque::new(),
            needs_flush: false,
        });
    }

    pub(super) fn write(&mut self, id: ConnectionId, frame: Bytes) {
        if let Some(conn) = self.connections.iter_mut().find(|conn| conn.id == id) {
            conn.queue.push_back(frame);
            conn.needs_flush = true;
        }
    }

    /// Returns the connections that are transferring data but have not completed a frame.
    ///
    /// A connection qualifies if it has sent or received data since its last complete frame or
    /// since the previous call, whichever is later.
    pub(super) fn take_progress(&mut self) -> impl Iterator<Item = ConnectionId> {
        self.connections.iter_mut().filter_map(|conn| {
            let before = std::mem::replace(&mut conn.activity, conn.reader.activity());
            (conn.activity != before).then_some(conn.id)
        })
    }

    /// Drops a connection that has ended, which releases its transport resources.
    pub(super) fn remove(&mut self, id: ConnectionId) {
        self.connections.retain(|conn| conn.id != id);
    }

    /// Closes a connection in the background, because the peer may be unresponsive.
    pub(super) fn close(&mut self, id: ConnectionId) {
        let Some(index) = self.connections.iter().position(|conn| conn.id == id) else { return };
        let mut conn = self.connections.swap_remove(index);
        self.closing.retain(|task| !task.is_finished());
        self.closing
            .push(tokio::spawn(async move { conn.writer.close(CloseReason::Normal).await }));
    }

    pub(super) fn take_closing(&mut self) -> Vec<JoinHandle<()>> {
        std::mem::take(&mut self.closing)
    }

    pub(super) async fn close_all(&mut self, reason: CloseReason) {
        for conn in &mut self.connections {
            conn.writer.close(reason).await;
        }
        self.connections.clear();
    }

    /// Waits for the next event on any connection, while writing queued frames. Reads only if
    /// `reading` is true. Cancel-safe.
    pub(super) async fn next(&mut self, reading: bool) -> (ConnectionId, ConnectionEvent) {
        match self.connections.as_mut_slice() {
            [] => pending().await,
            [one] => one.next(reading).await,
            connections => {
                select_all(connections.iter_mut().map(|conn| Box::pin(conn.next(reading)))).await.0
            }
        }
    }
}

impl OpenConnection {
    async fn next(&mut self, reading: bool) -> (ConnectionId, ConnectionEvent) {
        let id = self.id;
        loop {
            tokio::select! {
                read = self.reader.next(), if reading => {
                    self.activity = self.reader.activity();
                    let event = match read {
                        Ok(Some(frame)) => ConnectionEvent::Frame(frame),
                        Ok(None) => ConnectionEvent::Closed(None),
                        Err(error) => ConnectionEvent::Closed(Some(error)),
                    };
                    return (id, event);
                }
                written = self.writer.send(&mut self.queue), if self.needs_flush => match written {
                    Ok(()) => self.needs_flush = false,
                    Err(error) => return (id, ConnectionEvent::Closed(Some(error))),
                },
                else => pending().await,
            }
        }
    }
}

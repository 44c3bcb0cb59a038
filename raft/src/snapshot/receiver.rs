//! Receives a snapshot, in one transfer or in several parts.
//!
//! Each chunk is verified and staged next to the live state. The snapshot is passed to openraft
//! only when it is complete and consistent with what this replica has committed. Snapshots that
//! would make openraft panic are refused first.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, stream::BoxStream};
use tokio::time::timeout;

use crate::codec::{self, SnapshotChunk, SnapshotHeader};
use crate::replica::Replica;
use crate::storage::apply::SnapshotContent;
use crate::storage::state_machine_handle::StateMachineHandle;
use crate::type_config::Snapshot;
use crate::{Error, NetworkError, NodeId};

/// The maximum time between two chunks.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// Refusal: the disk is nearly full.
const REFUSAL_LOW_DISK: &str = "too little of this node's disk is free for a snapshot";
/// Refusal: the node is receiving its maximum number of snapshots.
pub(crate) const REFUSAL_BUSY: &str = "other snapshots are being received: come back";

/// Encoded snapshot chunks as they arrive on the bulk lane.
pub(crate) type ChunkStream = BoxStream<'static, Result<Bytes, NetworkError>>;

/// Makes `chunks` fail once disk space is low. A staged snapshot takes two to three times its size
/// until it is compacted, and it is fatal if the tables run out of space.
pub(crate) fn abort_on_low_disk(journal: store::Journal, chunks: ChunkStream) -> ChunkStream {
    let checked = chunks.map(move |chunk| match journal.is_disk_low() {
        true => Err(NetworkError::Refused(REFUSAL_LOW_DISK.to_owned())),
        false => chunk,
    });
    checked.boxed()
}

impl Replica {
    /// Stages a snapshot or one part of it, installs it when complete, and returns this replica's
    /// encoded vote.
    pub(crate) async fn receive_snapshot(
        self: Arc<Self>,
        from: NodeId,
        header: SnapshotHeader,
        chunks: ChunkStream,
    ) -> Result<Bytes, Error> {
        if header.vote.leader_id().node_id != from.0 {
            return Err(Error::Refused(format!(
                "node {from} sent a snapshot with another node's vote"
            )));
        }
        let view = self.engine_view();
        if view.vote > header.vote {
            // The sender is no longer the leader, and learns that from the higher vote.
            return Ok(codec::encode_vote(&view.vote));
        }
        if !self.needs_snapshot(&header).await? {
            // The response to an earlier transfer was lost. That snapshot may not be durable yet,
            // so wait for its installation.
            drop(chunks);
            let _installed = self.state_machine.install_lock.lock().await;
            return Ok(codec::encode_vote(&view.vote));
        }
        let staging_id = match header.row_offset {
            0 => self.state_machine.start_staging().await?,
            row_offset => self.state_machine.resume_staging(from, header.last, row_offset)?,
        };
        match self.state_machine.stage_chunks(staging_id, header.row_offset, chunks).await {
            Ok(StagedSnapshot::Complete) => {}
            Ok(StagedSnapshot::Partial(rows)) => {
                self.state_machine.pause_staging(staging_id, from, header.last, rows);
                return Ok(codec::encode_vote(&self.engine_view().vote));
            }
            Err(error) => {
                if matches!(error, Error::Network(NetworkError::Refused(_))) {
                    // Discard the staged rows to free disk space.
                    self.state_machine.check_staging(staging_id)?;
                    self.state_machine.start_staging().await?;
                }
                return Err(error);
            }
        }
        // From here on, no newer transfer may touch the staged rows.
        let _guard = self.state_machine.install_lock.lock().await;
        self.state_machine.check_staging(staging_id)?;
        self.needs_snapshot(&header).await?;
        let snapshot =
            Snapshot { meta: header.meta(), snapshot: SnapshotContent::Staged(staging_id) };
        let response =
            self.gate.call(self.engine.install_full_snapshot(header.vote, snapshot)).await;
        let response = response.map_err(|_| Error::Stopped)?;
        metrics::counter!("raft_snapshots_received_total").increment(1);
        Ok(codec::encode_vote(&response.vote))
    }

    /// Returns whether the snapshot is newer than the local committed log id. Fails if its log id
    /// is greater but its index is not, because then the two histories conflict.
    async fn needs_snapshot(&self, header: &SnapshotHeader) -> Result<bool, Error> {
        let committed = self.engine.with_raft_state(|state| state.local_committed().copied());
        let committed = self.gate.call(committed).await.map_err(|_| Error::Stopped)?;
        let is_newer = committed.is_none_or(|committed| header.last > committed);
        if is_newer && committed.is_some_and(|committed| header.last.index <= committed.index) {
            return Err(Error::Refused(
                "the snapshot conflicts with the committed log of this replica".into(),
            ));
        }
        Ok(is_newer)
    }
}

/// How much of a snapshot is staged.
pub(crate) enum StagedSnapshot {
    Complete,
    /// A part has ended, with this many rows staged in total.
    Partial(u64),
}

impl StateMachineHandle {
    /// Stages rows up to the end of the snapshot or part, and verifies the row count. `row_offset`
    /// rows were staged by earlier parts.
    pub(crate) async fn stage_chunks(
        self: &Arc<Self>,
        staging_id: u64,
        row_offset: u64,
        mut chunks: ChunkStream,
    ) -> Result<StagedSnapshot, Error> {
        let mut received = row_offset;
        loop {
            let chunk = timeout(CHUNK_TIMEOUT, chunks.next()).await;
            let chunk = chunk.map_err(|_| Error::Network(NetworkError::Timeout))?;
            let chunk = chunk.unwrap_or(Err(NetworkError::ConnectionLost))?;
            match codec::decode_chunk(chunk)? {
                SnapshotChunk::Rows(rows) => {
                    received += rows.len() as u64;
                    self.stage(staging_id, rows).await?;
                }
                SnapshotChunk::End(sent) if sent == received => {
                    self.check_installable().await?;
                    return Ok(StagedSnapshot::Complete);
                }
                SnapshotChunk::EndOfPart(sent) if sent == received => {
                    return Ok(StagedSnapshot::Partial(received));
                }
                SnapshotChunk::End(sent) | SnapshotChunk::EndOfPart(sent) => {
                    return Err(Error::Refused(format!(
                        "received {received} of {sent} snapshot rows"
                    )));
                }
            }
        }
    }
}

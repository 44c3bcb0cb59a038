//! A snapshot that arrives, in one transfer or in parts: checked chunk by chunk, staged beside the running state, and handed
//! to the engine only when it is whole and does not contradict what this replica knows. What the engine would
//! answer with a panic is refused before.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, stream::BoxStream};
use tokio::time::timeout;

use crate::{
    Error, NetworkError, NodeId,
    codec::{self, Chunk, SnapshotHead},
    core::Core,
    driver::ShardSnapshot,
    seat::Seat,
    types::Snapshot,
};

/// How long the sender may be silent between two chunks.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// What a sender is told by a node whose disk is nearly full.
const NO_ROOM: &str = "too little of this node's disk is free for a snapshot";
/// What a sender is told by a node that receives as many snapshots as it may.
pub(crate) const NO_PLACE: &str = "other snapshots are being received: come back";

/// What a sender is told by a node that has just started and not opened the group yet: the end of [`Error::NoSuchGroup`].
const NOT_HERE: &str = "is not on this node";

/// Whether a sender was refused for what may have passed when it comes back.
pub(crate) fn may_come_back(refusal: &str) -> bool {
    [NO_ROOM, NO_PLACE, NOT_HERE].iter().any(|reason| refusal.ends_with(reason))
}

/// Chunks as the bulk lane delivers them.
pub(crate) type Chunks = BoxStream<'static, Result<Bytes, NetworkError>>;

/// The chunks for as long as the disk has room for them, and then an error. A state that is staged lies on the disk twice or
/// three times before it is merged, and tables that find no room end the node.
pub(crate) fn while_there_is_room(journal: store::Journal, chunks: Chunks) -> Chunks {
    let checked = chunks.map(move |chunk| match journal.is_low() {
        true => Err(NetworkError::Refused(NO_ROOM.to_owned())),
        false => chunk,
    });
    checked.boxed()
}

impl Core {
    /// Receives, installs and answers with this replica's vote.
    pub(crate) async fn receive(
        self: Arc<Self>,
        from: NodeId,
        head: SnapshotHead,
        chunks: Chunks,
    ) -> Result<Bytes, Error> {
        if head.vote.leader_id().node_id != from.0 {
            return Err(Error::Refused(format!("node {from} sends another leader's snapshot")));
        }
        let view = self.view();
        if view.vote > head.vote {
            // Somebody else leads by now; the sender learns it from this.
            return Ok(codec::encode_vote(&view.vote));
        }
        if !self.needs(&head).await? {
            // The answer to an earlier transfer was lost. What came with that one may not be on the disk yet.
            drop(chunks);
            let _installed = self.seat.installing.lock().await;
            return Ok(codec::encode_vote(&view.vote));
        }
        let number = match head.after {
            0 => self.seat.begin_staging().await?,
            after => self.seat.resume_staging(from, head.last, after)?,
        };
        match self.seat.stage_all(number, head.after, chunks).await {
            Ok(Arrived::Whole) => {}
            Ok(Arrived::Part(rows)) => {
                self.seat.pause_staging(number, from, head.last, rows);
                return Ok(codec::encode_vote(&self.view().vote));
            }
            Err(error) => {
                if matches!(error, Error::Network(NetworkError::Refused(_))) {
                    // What is here of it takes the room that is missing.
                    self.seat.check_staging(number)?;
                    self.seat.begin_staging().await?;
                }
                return Err(error);
            }
        }
        // From here on no newer transfer may touch the staged rows.
        let _guard = self.seat.installing.lock().await;
        self.seat.check_staging(number)?;
        self.needs(&head).await?;
        let snapshot = Snapshot { meta: head.meta(), snapshot: ShardSnapshot::Staged(number) };
        let answer = self.engine.install_full_snapshot(head.vote, snapshot).await;
        let answer = answer.map_err(|_| Error::Stopped)?;
        metrics::counter!("raft_snapshots_received_total").increment(1);
        Ok(codec::encode_vote(&answer.vote))
    }

    /// Whether a snapshot goes beyond what is committed here. Refused is one that does, but at no later index: one of the
    /// two histories is foreign.
    async fn needs(&self, head: &SnapshotHead) -> Result<bool, Error> {
        let committed = self.engine.with_raft_state(|state| state.local_committed().copied());
        let committed = committed.await.map_err(|_| Error::Stopped)?;
        let beyond = committed.is_none_or(|committed| head.last > committed);
        if beyond && committed.is_some_and(|committed| head.last.index <= committed.index) {
            return Err(Error::Refused("the snapshot contradicts what is committed here".into()));
        }
        Ok(beyond)
    }
}

/// How much of a foreign state is here.
pub(crate) enum Arrived {
    /// All of it.
    Whole,
    /// So many rows.
    Part(u64),
}

impl Seat {
    /// Stages the rows of a foreign state that come after its first `after`.
    pub(crate) async fn stage_all(
        self: &Arc<Self>,
        number: u64,
        after: u64,
        mut chunks: Chunks,
    ) -> Result<Arrived, Error> {
        let mut received = after;
        loop {
            let chunk = timeout(SILENCE_MAX, chunks.next()).await;
            let chunk = chunk.map_err(|_| Error::Network(NetworkError::Timeout))?;
            let chunk = chunk.unwrap_or(Err(NetworkError::Lost))?;
            match codec::decode_chunk(chunk)? {
                Chunk::Rows(rows) => {
                    received += rows.len() as u64;
                    self.stage(number, rows).await?;
                }
                Chunk::End(sent) if sent == received => return Ok(Arrived::Whole),
                Chunk::Pause(sent) if sent == received => return Ok(Arrived::Part(received)),
                Chunk::End(sent) | Chunk::Pause(sent) => {
                    return Err(Error::Refused(format!("{received} of {sent} rows arrived")));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GroupId;

    #[test]
    fn whoever_has_not_opened_the_group_yet_is_sent_parts_once_it_has() {
        assert!(may_come_back(&Error::NoSuchGroup(GroupId(1)).to_string()));
        assert!(!may_come_back("a chunk of a kind that is not known"));
    }
}

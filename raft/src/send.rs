//! A snapshot that leaves, in parts. Each is kept until the other side has it, so that a link that breaks costs a part and
//! not all that was sent before. The rows are of one view from the first part to the last.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tokio::task::yield_now;

use crate::{
    Error, Fatal, NetworkError, NodeId, Rows,
    codec::{self, SnapshotHead},
    peers::{Peers, chunks},
};

/// Chunks in one part, which is what is kept of a transfer: 8 MiB with chunks of 256 KiB.
const PART_CHUNKS: usize = 32;
/// How long a link may be down before the transfer is given up, and another begins from a newer state.
pub(crate) const LINK_BACK_WITHIN: Duration = Duration::from_secs(10);
/// From one such attempt to the next.
const TRY_AGAIN: Duration = Duration::from_millis(250);
/// Attempts are counted and not timed: the last part is answered when all is installed, which may take minutes.
const REPEATS_MAX: u128 = LINK_BACK_WITHIN.as_millis() / TRY_AGAIN.as_millis();

/// Some of a view's rows, as they are sent.
struct Part {
    chunks: Vec<Bytes>,
    /// Rows of the view up to its end.
    upto: u64,
    /// Nothing follows.
    is_last: bool,
}

impl Part {
    /// Reads on. Others of this thread have their turn between chunks.
    async fn read(rows: &mut dyn Rows, after: u64, chunk_bytes: usize) -> Result<Self, Fatal> {
        let (mut chunks, mut upto) = (Vec::new(), after);
        // Whoever cannot take it now refuses the first part: not much was read for that.
        let most = if after == 0 { 1 } else { PART_CHUNKS };
        while chunks.len() < most {
            let Some(some) = rows.next_chunk(chunk_bytes)? else {
                chunks.push(codec::encode_end(upto));
                return Ok(Self { chunks, upto, is_last: true });
            };
            upto += some.len() as u64;
            chunks.push(codec::encode_rows(some));
            yield_now().await;
        }
        chunks.push(codec::encode_pause(upto));
        Ok(Self { chunks, upto, is_last: false })
    }
}

impl Peers {
    /// Sends `rows`; the answer is the other side's vote.
    pub(crate) async fn send_parts(
        &self,
        to: NodeId,
        mut head: SnapshotHead,
        mut rows: Box<dyn Rows>,
    ) -> Result<Bytes, Error> {
        loop {
            let part = Part::read(&mut *rows, head.after, self.chunk_bytes).await?;
            let answer = self.send_part(to, &head, &part).await?;
            if part.is_last || codec::decode_vote(answer.clone())? > head.vote {
                return Ok(answer);
            }
            head.after = part.upto;
        }
    }

    /// Sends one part, again if the link breaks: what the other side has of it already it is told a second time.
    async fn send_part(
        &self,
        to: NodeId,
        head: &SnapshotHead,
        part: &Part,
    ) -> Result<Bytes, Error> {
        let mut repeats = 0;
        loop {
            let chunks = stream::iter(part.chunks.clone()).map(Ok).boxed();
            let sent = self.network.send_snapshot(to, codec::encode_head(head), chunks).await;
            match sent {
                Ok(answer) => return Ok(answer),
                Err(error @ NetworkError::Refused(_)) => return Err(error.into()),
                // Nothing would be lost by beginning anew, from a newer state.
                Err(error) if head.after == 0 || repeats == REPEATS_MAX => return Err(error.into()),
                Err(_) => metrics::counter!("raft_snapshot_parts_repeated_total").increment(1),
            }
            repeats += 1;
            tokio::time::sleep(TRY_AGAIN).await;
        }
    }

    /// Sends `rows` as one, as nodes understand it that know no parts.
    pub(crate) async fn send_whole(
        &self,
        to: NodeId,
        head: &SnapshotHead,
        rows: Box<dyn Rows>,
    ) -> Result<Bytes, Error> {
        let chunks = chunks(rows, self.chunk_bytes).boxed();
        Ok(self.network.send_snapshot(to, codec::encode_head(head), chunks).await?)
    }
}

//! Sends a snapshot in resumable parts.
//!
//! Each part stays in memory until the receiver acknowledges it, so a broken connection costs only
//! that part. All parts are read from the same view.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tokio::task::yield_now;

use crate::codec::{self, SnapshotHeader};
use crate::network::outbound::GroupNetwork;
use crate::snapshot::reader::SnapshotChunks;
use crate::{Error, FatalError, NetworkError, NodeId, RowReader};

/// Chunks per part, which bounds a transfer's memory: 8 MiB with chunks of 256 KiB.
const PART_CHUNKS: usize = 32;
/// How long the connection may be down before the transfer is abandoned and restarted from a newer
/// snapshot.
pub(crate) const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before a part is resent.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The most times that a part is resent.
///
/// The limit counts attempts instead of elapsed time, because a single attempt can rightly take
/// minutes: the last part is acknowledged only after the snapshot has been installed.
const RETRIES_MAX: u128 = RECONNECT_TIMEOUT.as_millis() / RETRY_INTERVAL.as_millis();

/// A sequence of encoded chunks that is sent and acknowledged as a unit.
struct SnapshotPart {
    chunks: Vec<Bytes>,
    /// The number of rows in this and all earlier parts.
    end_offset: u64,
    is_last: bool,
}

impl SnapshotPart {
    /// Reads the next part, yielding to other tasks between chunks.
    async fn read(source: &mut SnapshotChunks, row_offset: u64) -> Result<Self, FatalError> {
        let mut chunks = Vec::new();
        let mut end_offset = row_offset;
        // The first part has only one chunk, so that little is read if the receiver refuses the
        // snapshot.
        let chunks_max = if row_offset == 0 { 1 } else { PART_CHUNKS };
        while chunks.len() < chunks_max
            && let Some(chunk) = source.next().await.transpose()?
        {
            end_offset = chunk.end_offset;
            chunks.push(chunk.encoded);
            if chunk.is_last {
                return Ok(Self { chunks, end_offset, is_last: true });
            }
            yield_now().await;
        }
        chunks.push(codec::encode_end_of_part(end_offset));
        Ok(Self { chunks, end_offset, is_last: false })
    }
}

impl GroupNetwork {
    /// Sends `rows` in parts and returns the receiver's encoded vote. Stops early if that vote is
    /// higher than the sender's.
    pub(crate) async fn send_parts(
        &self,
        to: NodeId,
        mut header: SnapshotHeader,
        rows: Box<dyn RowReader>,
    ) -> Result<Bytes, Error> {
        let mut chunks = self.choose_chunks(to, &mut header, rows).await?;
        loop {
            let part = SnapshotPart::read(&mut chunks, header.row_offset).await?;
            let response = self.send_part(to, &header, &part).await?;
            if part.is_last || codec::decode_vote(response.clone())? > header.vote {
                return Ok(response);
            }
            header.row_offset = part.end_offset;
        }
    }

    /// Sends one part, and resends all of it if the connection breaks.
    async fn send_part(
        &self,
        to: NodeId,
        header: &SnapshotHeader,
        part: &SnapshotPart,
    ) -> Result<Bytes, Error> {
        let mut retries = 0;
        loop {
            let chunks = stream::iter(part.chunks.clone()).map(Ok).boxed();
            let sent =
                self.network.send_snapshot(to, codec::encode_snapshot_header(header), chunks).await;
            match sent {
                Ok(response) => return Ok(response),
                Err(error @ NetworkError::Refused(_)) => return Err(error.into()),
                // Do not retry the first part. The transfer has made no progress yet, so it may as
                // well restart from a newer snapshot.
                Err(error) if header.row_offset == 0 || retries == RETRIES_MAX => {
                    return Err(error.into());
                }
                Err(_) => metrics::counter!("raft_snapshot_parts_repeated_total").increment(1),
            }
            retries += 1;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

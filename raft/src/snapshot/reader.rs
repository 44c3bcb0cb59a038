//! Reads the rows of an outgoing snapshot without holding up the Raft groups on the same thread.

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use tokio::task::spawn_blocking;

use crate::{FatalError, RowReader, ThreadingMode, codec};

/// An encoded chunk of a snapshot.
pub(crate) struct SnapshotChunk {
    pub(crate) encoded: Bytes,
    /// The number of rows in this and all earlier chunks.
    pub(crate) end_offset: u64,
    /// Whether this is the final chunk of the snapshot. That chunk holds no rows, only their total
    /// number.
    pub(crate) is_last: bool,
}

/// The chunks of a snapshot, which are read when they are asked for.
pub(crate) type SnapshotChunks = BoxStream<'static, Result<SnapshotChunk, FatalError>>;

/// Encodes `rows` in chunks of about `chunk_bytes`.
pub(crate) fn read_chunks(
    rows: Box<dyn RowReader>,
    chunk_bytes: usize,
    threading: ThreadingMode,
) -> SnapshotChunks {
    let chunks = stream::try_unfold(Some((rows, 0_u64)), move |state| async move {
        let Some((mut rows, offset)) = state else { return Ok(None) };
        let read = move || -> Result<_, FatalError> {
            let Some(batch) = rows.next_chunk(chunk_bytes)? else {
                let encoded = codec::encode_end(offset);
                return Ok(Some((
                    SnapshotChunk { encoded, end_offset: offset, is_last: true },
                    None,
                )));
            };
            let end_offset = offset + batch.len() as u64;
            let chunk =
                SnapshotChunk { encoded: codec::encode_rows(batch), end_offset, is_last: false };
            Ok(Some((chunk, Some((rows, end_offset)))))
        };
        run_blocking(threading, read).await
    });
    chunks.boxed()
}

/// Runs `work` on the blocking pool, or inline in a simulation.
pub(crate) async fn run_blocking<R: Send + 'static>(
    threading: ThreadingMode,
    work: impl FnOnce() -> Result<R, FatalError> + Send + 'static,
) -> Result<R, FatalError> {
    if threading == ThreadingMode::Simulation {
        return work();
    }
    spawn_blocking(work).await.map_err(|error| FatalError::new(error.to_string()))?
}

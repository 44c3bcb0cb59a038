//! Finds the key ranges in which another replica differs from this one, and sends only those.
//!
//! A replica that was away for a day, one with a damaged block and one that has diverged all have
//! most of the right rows already. The sender finds the remaining rows in two steps, and the
//! `comparison` module answers on the receiver.
//!
//! 1. The sender sends the summary of each slot: the number, size and checksum of its rows. The
//!    tables keep these up to date, so nothing is read.
//! 2. The sender reads the slots that differ, cuts them into *leaves*, which are key ranges with a
//!    few KiB of rows, and sends their summaries. The rows of the leaves that differ are the
//!    snapshot.
//!
//! Suppose that the receiver lacks 5 messages of a conversation with 50,000. Both sides read that
//! slot, and about seven leaves are sent: the newest messages, the conversation's head, and the
//! five places where the ids of the new messages are indexed.
//!
//! The sender may have lost some rows itself. That does not matter if the receiver already has the
//! correct rows in that range, so three replicas that are each damaged in a different place can
//! repair each other. If the receiver only lacks rows that were added to that range later, the
//! sender may still have those in a newer file: see [`DifferenceSender::added_rows`].
//!
//! `docs/design/table-engine.md` follows one message through the engine, and through a repair.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use proto::peer::{CompareRanges, DifferingRanges, RangeSummary};
use store::StoreError;
use store::tables::{Checkpoint, KeyRange, Row, RowSummary, RowView};
use tokio::time::timeout;

use crate::codec::{self, RpcRequest, RpcResponse, SnapshotHeader};
use crate::network::outbound::GroupNetwork;
use crate::snapshot::reader::{SnapshotChunk, SnapshotChunks, read_chunks, run_blocking};
use crate::{Error, FatalError, NetworkError, NodeId, RowReader};

/// A leaf ends once it has this many bytes of rows. Sending its summary takes about 2 % of that
/// size.
const LEAF_BYTES: u64 = 4 << 10;

/// The maximum number of leaves in one comparison request. Their rows stay in memory until the
/// request is answered.
const LEAVES_PER_REQUEST: usize = 512;

/// No more leaves are added to a comparison request once its leaves hold this many bytes of rows.
/// Limiting the number of leaves is not enough, because a single row can be large.
const REQUEST_ROW_BYTES: u64 = 4 << 20;

/// Maximum size in bytes of the surviving rows that this replica offers from a damaged range.
///
/// If this replica has lost some rows of a key range, it may still offer the remaining rows of that
/// range to a receiver that lags behind.
const REMAINING_BYTES_MAX: usize = 32 << 20;

/// How long the receiver may take to answer a comparison request. This includes the time that it
/// needs to first write its buffered rows to the disk.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(20);

impl GroupNetwork {
    /// Returns the chunks of the snapshot `rows` that `to` needs.
    ///
    /// For a partial snapshot, this sets the header's `base_index` to the receiver's applied index.
    /// The rows must be installed on top of the state at that index.
    pub(crate) async fn choose_chunks(
        &self,
        to: NodeId,
        header: &mut SnapshotHeader,
        mut rows: Box<dyn RowReader>,
    ) -> Result<SnapshotChunks, Error> {
        let Some(pending) = rows.take_checkpoint() else {
            return Ok(read_chunks(rows, self.chunk_bytes, self.threading));
        };
        let checkpoint = run_blocking(self.threading, || Ok(pending.wait()?)).await?;
        let slots = slot_ranges(&checkpoint);
        let ranges = slots
            .iter()
            .map(|range| summary_to_wire(range, checkpoint.summary_of(range)))
            .collect();
        let snapshot_index = header.last.index;
        let request = CompareRanges { snapshot_index, is_first: true, ranges };
        let DifferingRanges { base_index, positions } = self.compare(to, request).await?;
        header.base_index = base_index;
        let Some(base_index) = base_index else {
            let rows = Box::new(AllRows(checkpoint.into_rows()));
            return Ok(read_chunks(rows, self.chunk_bytes, self.threading));
        };
        if base_index != snapshot_index && checkpoint.has_outdated_summaries() {
            // This replica has lost some rows, and they may have been replaced or deleted since.
            // Its summaries are then wrong, so a summary that equals the receiver's would not prove
            // that the rows are equal. Fail the transfer, so that the receiver asks another replica
            // instead of waiting for this one.
            let error = FatalError::new(
                "rows that are unreadable here may have changed after they were lost, so another \
                 replica must send this snapshot",
            );
            return Ok(stream::iter([Err(error)]).boxed());
        }
        let differing = positions.iter().filter_map(|position| slots.get(*position as usize));
        let leaves = LeafReader::new(checkpoint, differing);
        let sender = DifferenceSender {
            network: self.clone(),
            to,
            snapshot_index,
            base_index,
            rows_sent: 0,
        };
        Ok(sender.into_chunks(leaves))
    }

    async fn compare(&self, to: NodeId, request: CompareRanges) -> Result<DifferingRanges, Error> {
        let request = codec::encode_request(self.group, RpcRequest::CompareRanges(request));
        let response =
            timeout(COMPARE_TIMEOUT, self.network.call(to, request, COMPARE_TIMEOUT)).await;
        match codec::decode_response(response.unwrap_or(Err(NetworkError::Timeout))?)? {
            RpcResponse::CompareRanges(differing) => Ok(differing),
            other => Err(Error::Refused(format!("node {to} cannot compare its rows: {other:?}"))),
        }
    }
}

/// Cuts the checkpoint's keys into one range for each slot that has rows. A range also covers the
/// empty slots before it, because the receiver may have rows there that must be deleted.
fn slot_ranges(checkpoint: &Checkpoint) -> Vec<KeyRange> {
    let mut slots = checkpoint.summaries().into_iter().map(|(slot, _)| slot.range().end).peekable();
    let mut ranges = Vec::new();
    for whole in checkpoint.ranges() {
        let mut start = whole.start.clone();
        while let Some(end) = slots.next_if(|end| *end <= whole.end) {
            ranges.push(KeyRange::new(std::mem::replace(&mut start, end.clone()), end));
        }
        ranges.push(KeyRange::new(start, whole.end.clone()));
    }
    ranges.retain(|range| !range.is_empty());
    ranges
}

fn summary_to_wire(range: &KeyRange, summary: RowSummary) -> RangeSummary {
    let RowSummary { rows, bytes, checksum } = summary;
    RangeSummary { start: range.start.clone(), end: range.end.clone(), rows, bytes, checksum }
}

/// A small key range with its rows. Leaves are the unit in which replicas compare and transfer
/// rows.
struct Leaf {
    keys: KeyRange,
    summary: RowSummary,
    /// The rows in the range, or `None` if this replica has lost them.
    rows: Option<Vec<Row>>,
}

impl Leaf {
    fn of_row((key, value): Row) -> Leaf {
        let keys = KeyRange::new(key.clone(), key_after(&key));
        Leaf { keys, summary: RowSummary::of_row(&key, &value), rows: Some(vec![(key, value)]) }
    }
}

fn key_after(key: &[u8]) -> Bytes {
    Bytes::from([key, &[0]].concat())
}

/// Cuts the key ranges in which the two replicas differ into leaves, which are ranges with a few
/// KiB of rows. It does blocking disk reads.
struct LeafReader {
    checkpoint: Checkpoint,
    unread: VecDeque<KeyRange>,
    /// The rest of the range that is being read.
    open: Option<(KeyRange, Box<dyn RowView>)>,
    /// The key ranges in which this replica has lost some rows. Each range covers whole slots, and
    /// its lost part is left out of `unread`.
    damaged: Vec<KeyRange>,
}

impl LeafReader {
    fn new<'a>(checkpoint: Checkpoint, differing: impl Iterator<Item = &'a KeyRange>) -> Self {
        let mut readable = Vec::new();
        let mut damaged = Vec::new();
        for range in differing {
            let lost = lost_span(&checkpoint, range);
            readable.extend(range.without(lost.as_slice()));
            damaged.extend(lost.map(|_| range.clone()));
        }
        // Neighbouring slots are read in one scan.
        Self { checkpoint, unread: KeyRange::union(readable).into(), open: None, damaged }
    }

    /// Returns the leaves for the next request. The result is empty once all leaves have been read.
    fn next_leaves(&mut self) -> Result<Vec<Leaf>, StoreError> {
        let mut leaves = Vec::new();
        let mut bytes = 0;
        while leaves.len() < LEAVES_PER_REQUEST
            && bytes < REQUEST_ROW_BYTES
            && let Some(leaf) = self.next_leaf()?
        {
            bytes += leaf.rows.as_ref().map_or(0, |_| leaf.summary.bytes);
            leaves.push(leaf);
        }
        Ok(leaves)
    }

    fn next_leaf(&mut self) -> Result<Option<Leaf>, StoreError> {
        // Compare the ranges with lost rows first. A difference in one of them can end the
        // transfer, so it should be found early.
        if let Some(range) = self.damaged.pop() {
            return self.lost_leaf(&range).map(Some);
        }
        let open_next = || {
            let range = self.unread.pop_front()?;
            Some((range.clone(), self.checkpoint.rows_in(range)))
        };
        let Some((mut keys, mut view)) = self.open.take().or_else(open_next) else {
            return Ok(None);
        };
        let mut summary = RowSummary::default();
        let mut rows = Vec::new();
        while let Some((key, value)) = view.next()? {
            summary += RowSummary::of_row(&key, &value);
            let after_row = (summary.bytes >= LEAF_BYTES).then(|| key_after(&key));
            rows.push((key, value));
            if let Some(end) = after_row {
                let rest = KeyRange::new(end.clone(), std::mem::replace(&mut keys.end, end));
                self.open = Some((rest, view));
                break;
            }
        }
        Ok(Some(Leaf { keys, summary, rows: Some(rows) }))
    }

    /// Builds the leaf for the keys that this replica has lost in `range`, which covers whole
    /// slots.
    ///
    /// The lost rows cannot be read, so their summary is computed by subtracting the readable rows
    /// from the stored summary of those slots.
    fn lost_leaf(&self, range: &KeyRange) -> Result<Leaf, StoreError> {
        let keys = lost_span(&self.checkpoint, range).expect("the range is damaged");
        let mut summary = self.checkpoint.summary_of(range);
        for readable in range.without(std::slice::from_ref(&keys)) {
            let mut view = self.checkpoint.rows_in(readable);
            while let Some((key, value)) = view.next()? {
                summary -= RowSummary::of_row(&key, &value);
            }
        }
        Ok(Leaf { keys, summary, rows: None })
    }
}

/// Returns the smallest key range that covers all lost keys in `range`, or `None` if none are lost.
fn lost_span(checkpoint: &Checkpoint, range: &KeyRange) -> Option<KeyRange> {
    let lost = checkpoint.lost_in(range);
    Some(KeyRange::new(lost.first()?.start.clone(), lost.last()?.end.clone()))
}

/// Compares this replica's leaves (small key ranges with their rows) with the receiver's, and
/// encodes the leaves that differ.
struct DifferenceSender {
    network: GroupNetwork,
    to: NodeId,
    snapshot_index: u64,
    base_index: u64,
    rows_sent: u64,
}

impl DifferenceSender {
    fn into_chunks(self, leaves: LeafReader) -> SnapshotChunks {
        let rounds = stream::try_unfold(Some((self, leaves)), |state| async move {
            let Some((mut sender, mut reader)) = state else { return Ok(None) };
            let read = move || Ok((reader.next_leaves()?, reader));
            let (leaves, reader) = run_blocking(sender.network.threading, read).await?;
            if leaves.is_empty() {
                let end = SnapshotChunk {
                    is_last: true,
                    ..sender.chunk(codec::encode_end(sender.rows_sent))
                };
                return Ok(Some((vec![end], None)));
            }
            let differing = sender.differing(leaves, &reader.checkpoint).await;
            let chunks =
                sender.encode(differing.map_err(|error| FatalError::new(error.to_string()))?);
            Ok::<_, FatalError>(Some((chunks, Some((sender, reader)))))
        });
        rounds.map_ok(|chunks| stream::iter(chunks).map(Ok)).try_flatten().boxed()
    }

    /// Asks the receiver which of `leaves` (small key ranges with their rows) differ from its own
    /// rows, and returns the leaves that must be sent to it.
    async fn differing(&self, leaves: Vec<Leaf>, rows: &Checkpoint) -> Result<Vec<Leaf>, Error> {
        let ranges = leaves.iter().map(|leaf| summary_to_wire(&leaf.keys, leaf.summary)).collect();
        let positions = self.differing_positions(ranges).await?;
        let mut leaves = (0..).zip(leaves).filter(|(position, _)| positions.contains(position));
        planted::bug!(DifferingRangeNotSent => leaves.next());
        let (mut readable, lost): (Vec<Leaf>, Vec<Leaf>) =
            leaves.map(|(_, leaf)| leaf).partition(|leaf| leaf.rows.is_some());
        // `lost` holds the differing leaves whose rows this replica has lost. If both replicas are
        // at the same log index, the receiver has missed no change to those rows and keeps its own
        // copy of them. Otherwise, try to find the rows that the receiver lacks.
        if self.base_index != self.snapshot_index {
            for leaf in lost {
                readable.extend(self.added_rows(leaf, rows.clone()).await?);
            }
        }
        Ok(readable)
    }

    /// Tries to find the rows that the receiver lacks in the range `lost`, where this replica has
    /// lost a block. Returns one leaf for each such row.
    ///
    /// Suppose that node 3 was away while messages 41 to 45 were sent. The other nodes have both
    /// lost a block whose key range covers messages 38 to 45. They still have messages 41 to 45 in
    /// a newer file, and node 3 has messages 38 to 40. Together, these are all the rows of the
    /// range.
    ///
    /// The rows that survive in a lost range cannot be trusted by themselves. So they are sent only
    /// if, together with the receiver's rows, they match the summary of the range.
    async fn added_rows(&self, lost: Leaf, checkpoint: Checkpoint) -> Result<Vec<Leaf>, Error> {
        let keys = lost.keys.clone();
        let read = move || Ok(checkpoint.unverified_rows_in(keys, REMAINING_BYTES_MAX)?);
        let mut remaining = run_blocking(self.network.threading, read).await?.into_iter();
        let mut added = Vec::new();
        let mut expected = lost.summary;
        while remaining.len() > 0 {
            let leaves =
                Vec::from_iter(remaining.by_ref().take(LEAVES_PER_REQUEST).map(Leaf::of_row));
            // Find out which of these rows the receiver has: send an empty summary for each row's
            // range. The receiver reports a difference only if it has a row there.
            let empty =
                leaves.iter().map(|leaf| summary_to_wire(&leaf.keys, RowSummary::default()));
            let present = self.differing_positions(empty.collect()).await?;
            for (_, leaf) in (0..).zip(leaves).filter(|(position, _)| !present.contains(position)) {
                expected -= leaf.summary;
                added.push(leaf);
            }
        }
        if self.differing_positions(vec![summary_to_wire(&lost.keys, expected)]).await?.is_empty() {
            Ok(added)
        } else {
            Err(Error::NotReady("this replica has lost rows that the receiver needs".into()))
        }
    }

    /// Sends the summaries in `ranges` to the receiver. Returns the positions in `ranges` at which
    /// the receiver's summary is different.
    async fn differing_positions(&self, ranges: Vec<RangeSummary>) -> Result<Vec<u32>, Error> {
        let request =
            CompareRanges { snapshot_index: self.snapshot_index, is_first: false, ranges };
        let DifferingRanges { base_index, positions } =
            self.network.compare(self.to, request).await?;
        if base_index != Some(self.base_index) {
            return Err(Error::NotReady(
                "the receiver's state has changed during the comparison".into(),
            ));
        }
        Ok(positions)
    }

    /// Encodes the ranges and rows of `leaves` as chunks. Returns at least one chunk even if there
    /// are no leaves, so that the receiver keeps hearing from this node during a long comparison.
    fn encode(&mut self, leaves: Vec<Leaf>) -> Vec<SnapshotChunk> {
        let ranges = KeyRange::union(leaves.iter().map(|leaf| leaf.keys.clone()));
        // Count the chunk of ranges as one row. The receiver takes row offset 0 to mean that a new
        // snapshot starts. If the first part had only this chunk and it did not count, the second
        // part would start at offset 0 too, and the receiver would forget these ranges.
        self.rows_sent += 1;
        let mut chunks = vec![self.chunk(codec::encode_ranges(ranges))];
        let mut rows = leaves.into_iter().filter_map(|leaf| leaf.rows).flatten().map(Ok);
        while let Ok(Some(batch)) = take_rows(|| rows.next().transpose(), self.network.chunk_bytes)
        {
            self.rows_sent += batch.len() as u64;
            chunks.push(self.chunk(codec::encode_rows(batch)));
        }
        chunks
    }

    fn chunk(&self, encoded: Bytes) -> SnapshotChunk {
        SnapshotChunk { encoded, end_offset: self.rows_sent, is_last: false }
    }
}

/// Takes rows from `next` until they have `bytes_max` bytes. Returns `None` if there are none.
fn take_rows(
    mut next: impl FnMut() -> Result<Option<Row>, StoreError>,
    bytes_max: usize,
) -> Result<Option<Vec<Row>>, StoreError> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    while bytes < bytes_max
        && let Some((key, value)) = next()?
    {
        bytes += key.len() + value.len();
        rows.push((key, value));
    }
    Ok((!rows.is_empty()).then_some(rows))
}

/// Reads all rows of the snapshot. It is used when the receiver has no state to compare with.
struct AllRows(Box<dyn RowView>);

impl RowReader for AllRows {
    fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Vec<Row>>, FatalError> {
        Ok(take_rows(|| self.0.next(), bytes_max)?)
    }
}

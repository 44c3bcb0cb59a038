//! Reads a view (a consistent snapshot) of a shard for a backup, and returns its row changes one
//! page at a time.

use bytes::Bytes;
use raft::RowReader;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use store::tables::{Change, Changes, CheckpointId, KeyRange, Row, RowChange, RowSummary};

use super::into_bytes;
use crate::Error;
use crate::capture::Pass;

/// Bytes of rows read for one page. Other work can use the thread between two pages.
pub(crate) const PAGE_BYTES: usize = 256 << 10;
/// The maximum number of erasures in one page.
///
/// The backup may have to rewrite a chunk for each erasure. It requests the next page only after
/// that work, and the view is idle in the meantime.
const PAGE_ERASURES_MAX: usize = 64;
/// A checkpoint id that matches no real checkpoint. It is used in place of `since` when there is no
/// earlier backup from which to list the changes.
const UNRELATED: CheckpointId = CheckpointId { incarnation: 0, generation: u64::MAX };

/// One page of a view, with consecutive changes. A page may be empty, if all the rows that were
/// read are of a kind that the backup's current pass does not copy.
#[derive(Default)]
pub(crate) struct Page {
    pub(crate) changes: Vec<Change>,
    /// The size of the rows that were read, including the skipped ones.
    pub(crate) bytes_read: usize,
    /// The shard's final state. It is set only in the last page.
    pub(crate) end: Option<ViewState>,
}

/// The state of the shard once all changes of a view have been applied.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct ViewState {
    /// `None` on an engine without checkpoints.
    pub(crate) checkpoint: Option<CheckpointId>,
    /// A summary of all rows of the shard, whether they have changed or not.
    pub(crate) summary: RowSummary,
}

/// Reads a view in pages.
pub(crate) struct PageReader {
    view: Box<dyn RowReader>,
    pass: Pass,
    cursor: Cursor,
    state: ViewState,
}

enum Cursor {
    Start {
        since: Option<CheckpointId>,
    },
    Changes(Changes),
    /// The table engine cannot list changes, so the reader returns all rows. The iterator holds the
    /// rows that have been read but not returned yet.
    AllRows(std::vec::IntoIter<Row>),
}

impl PageReader {
    /// Creates a reader for the rows of `view` that have changed after the checkpoint `since`. If
    /// `since` is `None`, there is no earlier copy to build on, so every row counts as changed.
    ///
    /// A backup reads each shard twice, and `pass` says which of the two reads this is. The first
    /// pass copies rows of every kind. The second copies only the rows of users and assets.
    pub(crate) fn new(view: Box<dyn RowReader>, pass: Pass, since: Option<CheckpointId>) -> Self {
        Self { view, pass, cursor: Cursor::Start { since }, state: ViewState::default() }
    }

    /// Returns the next page. Blocks on the disk.
    pub(super) fn next_page(&mut self) -> Result<Page, Error> {
        let mut page = Page::default();
        let mut erasures = 0;
        while page.bytes_read < PAGE_BYTES && erasures < PAGE_ERASURES_MAX {
            let Some(change) = self.next_change()? else {
                page.end = Some(self.state);
                break;
            };
            if let Change::Row { row, .. } = &change {
                page.bytes_read += row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
                if !self.pass.includes(&row.key)? {
                    continue;
                }
            }
            erasures += usize::from(!matches!(change, Change::Row { erases: false, .. }));
            page.changes.push(change);
        }
        Ok(page)
    }

    fn next_change(&mut self) -> Result<Option<Change>, Error> {
        match &mut self.cursor {
            Cursor::Start { since } => {
                let Some(pending) = self.view.take_checkpoint() else {
                    self.cursor = Cursor::AllRows(Default::default());
                    return Ok(Some(Change::Reset(KeyRange::all())));
                };
                let checkpoint = pending.wait()?;
                self.state.checkpoint = Some(checkpoint.id());
                for (_, summary) in checkpoint.summaries() {
                    self.state.summary += summary;
                }
                self.cursor = Cursor::Changes(checkpoint.into_changes(since.unwrap_or(UNRELATED)));
                self.next_change()
            }
            Cursor::Changes(changes) => Ok(changes.next_change()?),
            Cursor::AllRows(rows) => {
                while rows.as_slice().is_empty()
                    && let Some(next) = self.view.next_chunk(PAGE_BYTES)?
                {
                    *rows = next.into_iter();
                }
                let Some((key, value)) = rows.next() else { return Ok(None) };
                self.state.summary += RowSummary::of_row(&key, &value);
                Ok(Some(Change::Row { row: RowChange { key, value: Some(value) }, erases: false }))
            }
        }
    }
}

/// A [`Page`] on the wire.
#[derive(Serialize, Deserialize)]
pub(super) struct EncodedPage {
    changes: Vec<EncodedChange>,
    bytes_read: usize,
    end: Option<ViewState>,
}

#[derive(Serialize, Deserialize)]
enum EncodedChange {
    Reset { start: ByteBuf, end: ByteBuf },
    Row { key: ByteBuf, value: Option<ByteBuf>, erases: bool },
}

impl From<Page> for EncodedPage {
    fn from(page: Page) -> Self {
        let changes = page.changes.into_iter().map(|change| match change {
            Change::Reset(range) => EncodedChange::Reset {
                start: ByteBuf::from(range.start),
                end: ByteBuf::from(range.end),
            },
            Change::Row { row, erases } => EncodedChange::Row {
                key: ByteBuf::from(row.key),
                value: row.value.map(ByteBuf::from),
                erases,
            },
        });
        Self { changes: changes.collect(), bytes_read: page.bytes_read, end: page.end }
    }
}

impl From<EncodedPage> for Page {
    fn from(page: EncodedPage) -> Self {
        let changes = page.changes.into_iter().map(|change| match change {
            EncodedChange::Reset { start, end } => {
                Change::Reset(KeyRange::new(into_bytes(start), into_bytes(end)))
            }
            EncodedChange::Row { key, value, erases } => {
                let row = RowChange { key: into_bytes(key), value: value.map(into_bytes) };
                Change::Row { row, erases }
            }
        });
        Self { changes: changes.collect(), bytes_read: page.bytes_read, end: page.end }
    }
}

#[cfg(test)]
mod tests {
    use shard::routing::rpc;

    use super::*;

    #[test]
    fn empty_value_and_deletion_stay_distinct_on_the_wire() {
        let row = |value, erases| Change::Row { row: RowChange { key: "k".into(), value }, erases };
        let changes =
            vec![Change::Reset(KeyRange::all()), row(Some(Bytes::new()), false), row(None, true)];
        let end = Some(ViewState { checkpoint: Some(UNRELATED), ..ViewState::default() });
        let sent = EncodedPage::from(Page { changes: changes.clone(), bytes_read: 2, end });
        let received = Page::from(rpc::decode::<EncodedPage>(&rpc::encode(&sent)).expect("valid"));
        assert_eq!(received.changes, changes);
        assert_eq!(received.end.and_then(|end| end.checkpoint), Some(UNRELATED));
    }
}

//! The views (consistent snapshots) of shards that this node keeps open for backups.
//!
//! An open view keeps compaction from freeing disk space, so both the number of open views and
//! their idle time are limited.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::PageReader;

/// Maximum open views. A backup reads one at a time.
const VIEWS_MAX: usize = 16;
/// A view that is not read for this long is closed.
///
/// A backup's pause between two pages is shorter than this, unless its rate limit is well under a
/// megabyte per second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

struct OpenView {
    reader: PageReader,
    next_page: u64,
    used_at: Instant,
}

/// The open views, by id.
#[derive(Default)]
pub(super) struct OpenViews(BTreeMap<u64, OpenView>);

impl OpenViews {
    /// Adds a view. If too many are open, closes the one that has been idle longest.
    pub(super) fn insert(&mut self, id: u64, next_page: u64, reader: PageReader) {
        if self.0.len() >= VIEWS_MAX {
            let idlest = self.0.iter().min_by_key(|(_, view)| view.used_at).map(|(id, _)| *id);
            self.0.retain(|id, _| Some(*id) != idlest);
            tracing::warn!(limit = VIEWS_MAX, "closed a backup's view because too many are open");
        }
        self.0.insert(id, OpenView { reader, next_page, used_at: Instant::now() });
    }

    /// Removes the view `id`, and returns its reader if `page` is the view's next page. Otherwise
    /// returns `None`, so that a caller can never skip a page unnoticed.
    pub(super) fn take(&mut self, id: u64, page: u64) -> Option<PageReader> {
        self.0.remove(&id).filter(|view| view.next_page == page).map(|view| view.reader)
    }

    pub(super) fn close_idle(&mut self) {
        self.0.retain(|_, view| view.used_at.elapsed() < IDLE_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use raft::{FatalError, RowReader};
    use store::tables::Row;

    use super::*;
    use crate::capture::Pass;

    struct NoRows;

    impl RowReader for NoRows {
        fn next_chunk(&mut self, _bytes_max: usize) -> Result<Option<Vec<Row>>, FatalError> {
            Ok(None)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn view_is_closed_after_a_missed_page_when_idle_or_beyond_the_limit() {
        let mut views = OpenViews::default();
        let reader = || PageReader::new(Box::new(NoRows), Pass::All, None);
        views.insert(1, 4, reader());
        assert!(views.take(1, 3).is_none(), "the response with page 3 was lost");
        assert!(views.take(1, 4).is_none());
        for id in (0..=VIEWS_MAX as u64).rev() {
            views.insert(id, 0, reader());
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert!(views.take(VIEWS_MAX as u64, 0).is_none(), "the first view was closed");
        tokio::time::advance(IDLE_TIMEOUT - Duration::from_secs(2)).await;
        views.close_idle();
        assert!(views.take(1, 0).is_none());
        assert!(views.take(0, 0).is_some(), "the last view has not been idle for long enough");
    }
}

//! Converts the rows of a data directory that version 0.1 wrote, when the node first opens it.
//!
//! The `store` crate can read that version's files, and `proto` can convert its rows. This module
//! connects the two.

use proto::migration::RowConverter;
use store::StoreError;
use store::tables::{Row, RowView};

pub(super) fn convert_rows(old: Box<dyn RowView>) -> Box<dyn RowView> {
    Box::new(ConvertedRows { old, converter: RowConverter::default(), ready: Vec::new() })
}

struct ConvertedRows {
    old: Box<dyn RowView>,
    converter: RowConverter,
    ready: Vec<Row>,
}

impl RowView for ConvertedRows {
    fn next(&mut self) -> Result<Option<Row>, StoreError> {
        while self.ready.is_empty()
            && let Some((key, value)) = self.old.next()?
        {
            let converted = self.converter.convert(key, value);
            // Do not report a failed conversion as corruption, because a node quarantines corrupt
            // tables. Every replica has the same row and would fail in the same way, so all of them
            // would quarantine their tables.
            self.ready = converted.map_err(|error| StoreError::IncompatibleDirectory {
                path: super::TABLES_DIR.to_owned(),
                detail: format!(
                    "a row of version 0.1 cannot be converted ({error}); the tables are unchanged, \
                     so run version 0.1 and report this"
                ),
            })?;
        }
        Ok(self.ready.pop())
    }
}

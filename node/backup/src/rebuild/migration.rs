//! Reads a shard from a backup that version 0.1 wrote, and converts its rows on the way.

use bytes::Bytes;
use proto::backup::GroupSection;
use proto::keys;
use proto::migration::RowConverter;
use store::tables::KeyRange;

use super::{BackupReader, RowSink};
use crate::Error;
use crate::layers::SkippedChunk;
use crate::losses::RowKind;

impl BackupReader<'_> {
    /// Version 0.1 stores two ascending runs of rows: the conversations, then the users.
    pub(super) fn convert_shard(
        &self,
        section: &GroupSection,
        sink: RowSink<'_>,
    ) -> Result<(), Error> {
        let id = section.group;
        let mut emit = |converted: Result<Vec<(Bytes, Bytes)>, proto::DecodeError>| {
            let converted = converted.map_err(|error| self.damaged(error))?;
            converted.into_iter().try_for_each(|(key, value)| sink(key, value))
        };
        let mut converter = RowConverter::default();
        let mut last_key = Bytes::new();
        let mut rows = 0;
        let mut has_skipped = false;
        for chunk in &section.chunks {
            let read = match self.read_rows(chunk) {
                // This format has no index, so it is unknown which rows the damaged chunk
                // contained.
                Err(error) if self.repo.skips(&error) => {
                    let keys = KeyRange::new(Bytes::new(), keys::reserved_range().end);
                    let chunk = SkippedChunk { error, keys, has_older_rows: false };
                    for kind in [RowKind::Conversations, RowKind::Accounts, RowKind::Assets] {
                        self.record_gap(section, kind, &chunk);
                    }
                    has_skipped = true;
                    continue;
                }
                result => result?,
            };
            for (key, value) in read {
                if key < last_key {
                    converter = RowConverter::default();
                }
                last_key = key.clone();
                rows += 1;
                emit(converter.convert(key, value))?;
            }
        }
        if rows != section.rows && !has_skipped {
            return Err(
                self.damaged(format!("group {id} has {rows} rows instead of {}", section.rows))
            );
        }
        Ok(())
    }
}

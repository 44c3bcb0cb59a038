//! Counts table rows by the kind of their key. Values are never inspected: they are private.

use std::collections::BTreeMap;

use proto::keys::{self, Key};
use serde_json::{Value, json};
use store::{KeyRange, StoreError, Tables};

/// The number of rows of each kind.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RowCounts {
    pub(super) engine: &'static str,
    pub(super) rows: BTreeMap<&'static str, u64>,
}

impl RowCounts {
    pub(super) fn to_json(&self) -> Value {
        json!({ "engine": self.engine, "rows": self.rows })
    }
}

/// Counts all rows.
pub(super) fn count(engine: &'static str, tables: &dyn Tables) -> Result<RowCounts, StoreError> {
    let mut rows = BTreeMap::new();
    let mut view = tables.view(KeyRange::all())?;
    while let Some((key, _)) = view.next()? {
        *rows.entry(keys::parse(&key).as_ref().map_or("unknown", Key::kind)).or_insert(0) += 1;
    }
    Ok(RowCounts { engine, rows })
}

#[cfg(test)]
mod tests {
    use store::{Batch, MemoryTables};

    use super::*;

    #[test]
    fn rows_are_counted_by_kind_including_unknown_keys() {
        let tables = MemoryTables::new();
        let mut batch = Batch::new();
        for group in [0, 1] {
            // The key of a group's applied state, as `proto::keys` encodes it.
            batch.put(vec![0xff, 0xff, 1, 0, 0, 0, group], "x");
        }
        batch.put(keys::cluster_config(), "x");
        batch.put("a stranger", "x");
        tables.write(batch).expect("written");
        let rows = [("applied", 2), ("cluster_config", 1), ("unknown", 1)].into();
        assert_eq!(
            count("memory", &tables).expect("counted"),
            RowCounts { engine: "memory", rows }
        );
    }
}

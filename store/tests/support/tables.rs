//! Support for the table tests: opens each engine, with or without encryption, and provides small
//! helpers.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use store::{
    Batch, DataCipher, Direction, Engine, KeyRange, NodeKey, Row, RowView, StoreError,
    SystemEntropy, Tables, TablesOptions, open_tables,
};

/// Attempts to take the directory lock, 10 ms apart.
const LOCK_ATTEMPTS_MAX: u32 = 500;

/// A table engine, with or without encryption.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EngineVariant {
    /// The storage engine.
    pub(crate) engine: Engine,
    /// Whether values are encrypted.
    pub(crate) encrypted: bool,
}

impl EngineVariant {
    /// Opens the tables in `dir`, with caches so small that tests reach the disk.
    pub(crate) fn open(self, dir: &Path) -> Arc<dyn Tables> {
        self.try_open(dir).expect("tables open")
    }

    /// Like [`EngineVariant::open`], but returns errors. Retries while the directory is locked,
    /// because a child forked by another test holds the lock until it calls exec.
    pub(crate) fn try_open(self, dir: &Path) -> Result<Arc<dyn Tables>, StoreError> {
        let cipher = self.encrypted.then(|| {
            let key = NodeKey::load_or_create(&dir.join("node.key"), &SystemEntropy);
            let key = key.expect("a node key");
            let ring = dir.join("keys");
            Arc::new(DataCipher::open(&ring, key, Box::new(SystemEntropy)).expect("a key ring"))
        });
        let options = TablesOptions {
            cache_bytes: 2 << 20,
            write_buffer_bytes: 1 << 20,
            file_bytes: 256 << 10,
            cipher,
            ..TablesOptions::default()
        };
        let mut result = open_tables(self.engine, dir.join("tables"), &options);
        let (_sender, pause) = channel::<()>();
        for _ in 0..LOCK_ATTEMPTS_MAX {
            if !matches!(result, Err(StoreError::Locked { .. })) {
                break;
            }
            let _ = pause.recv_timeout(Duration::from_millis(10));
            result = open_tables(self.engine, dir.join("tables"), &options);
        }
        result
    }

    /// Whether rows outlive the process.
    pub(crate) fn is_durable(self) -> bool {
        self.engine != Engine::Memory
    }
}

/// Returns a range that covers all keys used by the tests.
pub(crate) fn full_range() -> KeyRange {
    KeyRange::new(vec![0], vec![0xff; 8])
}

/// Writes one row in a batch of its own.
pub(crate) fn put(tables: &dyn Tables, key: &str, value: &str) {
    let mut batch = Batch::new();
    batch.put(key.as_bytes().to_vec(), value.as_bytes().to_vec());
    tables.write(batch).expect("written");
}

/// Returns all rows in ascending order.
pub(crate) fn all_rows(tables: &dyn Tables) -> Vec<Row> {
    tables.scan(full_range(), Direction::Ascending, usize::MAX).expect("scanned")
}

/// Returns the remaining rows of a view.
pub(crate) fn drain(view: &mut dyn RowView) -> Vec<Row> {
    std::iter::from_fn(|| view.next().expect("read")).collect()
}

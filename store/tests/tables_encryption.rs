//! Tests of encryption at rest through the public API: key rotation on open tables, telling a wrong
//! key from corruption, rejecting moved or modified values, and format stability.

use crate::tables as support;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use crate::tables::{all_rows, put};
use store::encryption::{DecryptError, ENCRYPTION_OVERHEAD_BYTES};
use store::{
    Batch, DataCipher, EncryptedTables, Entropy, MemoryTables, NodeKey, RecordCipher, StoreError,
    SystemEntropy, Tables,
};

fn open_cipher(dir: &Path, node_key: u8) -> Result<DataCipher, StoreError> {
    let node_key = NodeKey::from_bytes([node_key; 32]);
    DataCipher::open(&dir.join("keys"), node_key, Box::new(SystemEntropy))
}

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

#[test]
fn rows_use_the_rotated_key_when_next_written() {
    let dir = temp_dir();
    let cipher = Arc::new(open_cipher(dir.path(), 1).expect("a new ring"));
    let inner = MemoryTables::new();
    let tables = EncryptedTables::new(inner.clone(), Arc::clone(&cipher));
    put(&tables, "old", "sealed before");
    put(&tables, "both", "first");
    let key_id_of = |row: &[u8]| inner.get(row).expect("read").expect("present")[1..5].to_vec();
    let first = key_id_of(b"old");

    let id = cipher.rotate().expect("rotated");
    put(&tables, "both", "second");
    assert_eq!(key_id_of(b"both"), id.0.to_be_bytes(), "writes use the newest key");
    assert_eq!(key_id_of(b"old"), first, "an old row stays as it is until it is written");
    assert_eq!(tables.get(b"old").expect("read").as_deref(), Some(b"sealed before".as_slice()));
    assert_eq!(all_rows(&tables).len(), 2);

    let reopened = self::open_cipher(dir.path(), 1).expect("the ring is on disk");
    assert_eq!(reopened.key_ids(), cipher.key_ids());
    let tables = EncryptedTables::new(inner, Arc::new(reopened));
    assert_eq!(tables.get(b"both").expect("read").as_deref(), Some(b"second".as_slice()));
}

#[test]
fn wrong_node_key_is_distinguished_from_corruption() {
    let dir = temp_dir();
    open_cipher(dir.path(), 1).expect("a new ring");
    let error = open_cipher(dir.path(), 2).expect_err("another key");
    assert!(matches!(error, StoreError::WrongKey { .. }), "{error:?}");

    let ring = dir.path().join("keys");
    let intact = std::fs::read(&ring).expect("read");
    for at in 0..intact.len() {
        let mut bytes = intact.clone();
        bytes[at] ^= 1;
        std::fs::write(&ring, bytes).expect("written");
        let error = open_cipher(dir.path(), 1).expect_err("damage");
        assert!(matches!(error, StoreError::Corrupt { .. }), "byte {at}: {error:?}");
        std::fs::write(&ring, &intact[..at]).expect("written");
        let error = open_cipher(dir.path(), 1).expect_err("cut short");
        assert!(matches!(error, StoreError::Corrupt { .. }), "{at} bytes: {error:?}");
    }
}

#[test]
fn values_stay_readable_after_changing_the_node_key() {
    let dir = temp_dir();
    let before = open_cipher(dir.path(), 1).expect("a new ring");
    let ciphertext = before.seal(b"name", b"secret");
    before.change_node_key(NodeKey::from_bytes([2; 32])).expect("the keys are rewrapped");
    assert!(matches!(open_cipher(dir.path(), 1), Err(StoreError::WrongKey { .. })));
    let after = open_cipher(dir.path(), 2).expect("the new key opens");
    assert_eq!(after.open_value(b"name", &ciphertext).expect("opens"), b"secret".as_slice());
}

#[test]
fn moved_modified_or_foreign_value_is_rejected() {
    let dir = temp_dir();
    let cipher = open_cipher(dir.path(), 1).expect("a new ring");
    let ciphertext = cipher.seal(b"alice", b"her secret");
    assert_eq!(ciphertext.len(), 10 + ENCRYPTION_OVERHEAD_BYTES);
    assert_eq!(
        cipher.open_value(b"bob", &ciphertext),
        Err(DecryptError::AuthenticationFailed),
        "moved"
    );
    for at in 0..ciphertext.len() {
        let mut bytes = ciphertext.to_vec();
        bytes[at] ^= 0x40;
        assert!(cipher.open_value(b"alice", &bytes).is_err(), "byte {at}");
        assert!(cipher.open_value(b"alice", &ciphertext[..at]).is_err(), "{at} bytes");
    }
    let other = self::temp_dir();
    let foreign = self::open_cipher(other.path(), 1).expect("another ring").seal(b"alice", b"x");
    let error = cipher.open_value(b"alice", &foreign).expect_err("foreign");
    assert!(matches!(error, DecryptError::UnknownKey(_)), "{error:?}");
}

#[test]
fn unknown_key_and_swapped_row_give_distinct_errors() {
    let dirs = [temp_dir(), temp_dir()];
    let inner = MemoryTables::new();
    let mine = EncryptedTables::new(
        inner.clone(),
        Arc::new(open_cipher(dirs[0].path(), 1).expect("a ring")),
    );
    let other = EncryptedTables::new(
        inner.clone(),
        Arc::new(open_cipher(dirs[1].path(), 1).expect("a ring")),
    );
    put(&mine, "a", "1");
    assert!(matches!(other.get(b"a"), Err(StoreError::WrongKey { .. })));
    let mut swap = Batch::new();
    swap.put("b", inner.get(b"a").expect("read").expect("present"));
    swap.put("c", "never sealed");
    inner.write(swap).expect("written");
    assert!(matches!(mine.get(b"b"), Err(StoreError::Corrupt { .. })));
    assert!(matches!(mine.get(b"c"), Err(StoreError::Corrupt { .. })));
    let mut view = mine.view(support::full_range()).expect("a view");
    assert!(view.next().expect("the intact row").is_some());
    assert!(view.next().is_err());
}

#[test]
fn same_value_encrypts_differently_each_time() {
    let dir = temp_dir();
    let cipher = open_cipher(dir.path(), 1).expect("a new ring");
    assert_ne!(cipher.seal(b"name", b"value"), cipher.seal(b"name", b"value"));
}

#[test]
fn journal_records_are_bound_to_their_associated_data() {
    let dir = temp_dir();
    let cipher = open_cipher(dir.path(), 1).expect("a new ring");
    let record_cipher: &dyn RecordCipher = &cipher;
    let ciphertext = record_cipher.seal(b"group 1 index 7", b"entry");
    assert_eq!(record_cipher.open(b"group 1 index 7", &ciphertext).expect("opens"), b"entry");
    assert!(record_cipher.open(b"group 1 index 8", &ciphertext).is_err());
}

/// Yields consecutive bytes, so that the ciphertext is deterministic.
struct CountingEntropy(AtomicU8);

impl Entropy for CountingEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        for byte in bytes {
            *byte = self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

const GOLDEN_RING: &str = include_str!("golden/keys.hex");
const GOLDEN_VALUE: &str = include_str!("golden/sealed.hex");

#[test]
fn format_1_matches_golden_bytes() {
    let dir = temp_dir();
    let ring = dir.path().join("keys");
    let counting = Box::new(CountingEntropy(AtomicU8::new(0)));
    let cipher =
        DataCipher::open(&ring, NodeKey::from_bytes([7; 32]), counting).expect("a new ring");
    let ciphertext = cipher.seal(b"name", b"value");
    assert_eq!(hex::encode(std::fs::read(&ring).expect("read")), GOLDEN_RING.trim());
    assert_eq!(hex::encode(&ciphertext), GOLDEN_VALUE.trim());
    assert_eq!(cipher.open_value(b"name", &ciphertext).expect("opens"), b"value".as_slice());
}

//! The key ring file: the data keys, each wrapped by the node key, newest last.
//!
//! The file is replaced atomically (write a new file, fsync, rename, fsync the directory), so a
//! crash leaves either the old or the new ring.
//!
//! Layout, big-endian: 8 bytes of magic and version, a u16 count, then for each key a u32 id, a
//! 12-byte nonce and the wrapped key with its tag (48 bytes). A trailing CRC-32C of all this
//! distinguishes corruption from a wrong node key.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

use super::node_key::{KEY_BYTES, NodeKey};
use super::nonce::NONCE_BYTES;
use super::{Entropy, KeyId};
use crate::StoreError;

/// Magic and version of the file.
const MAGIC: &[u8; 8] = b"SYNKEYS\x01";

/// Maximum number of keys in a ring, more than a year of daily rotation. Also bounds the work that
/// a corrupt or hostile file can cause.
pub(super) const KEYS_MAX: usize = 1024;

const WRAPPED_BYTES: usize = KEY_BYTES + 16;
const ENTRY_BYTES: usize = 4 + NONCE_BYTES + WRAPPED_BYTES;
const HEADER_BYTES: usize = MAGIC.len() + 2;
const CRC_BYTES: usize = 4;

/// An unwrapped data key.
pub(super) struct DataKey {
    pub(super) id: KeyId,
    bytes: [u8; KEY_BYTES],
    pub(super) cipher: LessSafeKey,
}

impl DataKey {
    /// Generates a key whose id is not in `existing`. Ids are random, so that if the key ring is
    /// recreated by mistake, its new keys are not confused with the old ones.
    pub(super) fn generate(entropy: &dyn Entropy, existing: &[Self]) -> Self {
        let mut id = [0; 4];
        loop {
            entropy.fill(&mut id);
            let id = KeyId(u32::from_be_bytes(id));
            if existing.iter().all(|key| key.id != id) {
                let mut bytes = [0; KEY_BYTES];
                entropy.fill(&mut bytes);
                return Self::new(id, bytes);
            }
        }
    }

    fn new(id: KeyId, bytes: [u8; KEY_BYTES]) -> Self {
        Self { id, bytes, cipher: aes_key(&bytes) }
    }
}

fn aes_key(bytes: &[u8; KEY_BYTES]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, bytes).expect("the key has the AES-256 length"))
}

/// Reads the ring, or returns `None` if the file does not exist.
pub(super) fn read(path: &Path, node_key: &NodeKey) -> Result<Option<Vec<DataKey>>, StoreError> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::io(path, error)),
        Ok(bytes) => decode(path, &bytes, node_key).map(Some),
    }
}

/// Replaces the ring atomically and durably.
pub(super) fn write(
    path: &Path,
    keys: &[DataKey],
    node_key: &NodeKey,
    entropy: &dyn Entropy,
) -> Result<(), StoreError> {
    let bytes = encode(keys, node_key, entropy);
    let temp_path = path.with_extension("new");
    replace_atomically(path, &temp_path, &bytes).map_err(|error| StoreError::io(path, error))
}

fn replace_atomically(path: &Path, temp_path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(temp_path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    drop(file);
    std::fs::rename(temp_path, path)?;
    sync_parent(path)
}

/// Syncs the parent directory, making the creation or renaming of `path` durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    File::open(parent)?.sync_all()
}

fn encode(keys: &[DataKey], node_key: &NodeKey, entropy: &dyn Entropy) -> Vec<u8> {
    assert!(!keys.is_empty() && keys.len() <= KEYS_MAX, "a ring of {} keys", keys.len());
    let mut bytes = Vec::with_capacity(HEADER_BYTES + keys.len() * ENTRY_BYTES + CRC_BYTES);
    bytes.extend_from_slice(MAGIC);
    let count = u16::try_from(keys.len()).expect("KEYS_MAX fits in 16 bits");
    bytes.extend_from_slice(&count.to_be_bytes());
    let wrapping_key = aes_key(node_key.bytes());
    for key in keys {
        // Fully random nonces are safe here: a node key wraps only a few keys in its lifetime.
        let mut nonce = [0; NONCE_BYTES];
        entropy.fill(&mut nonce);
        let mut wrapped = key.bytes.to_vec();
        wrapping_key
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(associated_data(key.id)),
                &mut wrapped,
            )
            .expect("a key is far below the cipher's limit");
        bytes.extend_from_slice(&key.id.0.to_be_bytes());
        bytes.extend_from_slice(&nonce);
        bytes.extend_from_slice(&wrapped);
    }
    let crc = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&crc.to_be_bytes());
    bytes
}

fn decode(path: &Path, bytes: &[u8], node_key: &NodeKey) -> Result<Vec<DataKey>, StoreError> {
    let corrupt = |detail: &'static str| StoreError::corrupt(path, 0, detail);
    let (body, crc) = bytes
        .split_last_chunk::<CRC_BYTES>()
        .filter(|(body, _)| body.len() >= HEADER_BYTES)
        .ok_or_else(|| corrupt("the key ring file is truncated"))?;
    let (header, entries) = body.split_at(HEADER_BYTES);
    let (magic, count) = header.split_at(MAGIC.len());
    if magic != MAGIC {
        return Err(corrupt("not a key ring file of this version"));
    }
    if crc32c::crc32c(body) != u32::from_be_bytes(*crc) {
        return Err(corrupt("the key ring file fails its checksum"));
    }
    let count = usize::from(u16::from_be_bytes([count[0], count[1]]));
    if count == 0 || count > KEYS_MAX || entries.len() != count * ENTRY_BYTES {
        return Err(corrupt("the key ring file's length does not match its key count"));
    }
    let wrapping_key = aes_key(node_key.bytes());
    entries
        .chunks_exact(ENTRY_BYTES)
        .map(|entry| unwrap_key(entry, &wrapping_key).ok_or_else(|| StoreError::wrong_key(path)))
        .collect()
}

/// Unwraps the key in one entry. Returns `None` if another node key wrapped it.
fn unwrap_key(entry: &[u8], wrapping_key: &LessSafeKey) -> Option<DataKey> {
    let (id, rest) = entry.split_first_chunk::<4>()?;
    let (nonce, wrapped) = rest.split_first_chunk::<NONCE_BYTES>()?;
    let id = KeyId(u32::from_be_bytes(*id));
    let mut wrapped = wrapped.to_vec();
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let bytes =
        wrapping_key.open_in_place(nonce, Aad::from(associated_data(id)), &mut wrapped).ok()?;
    Some(DataKey::new(id, <[u8; KEY_BYTES]>::try_from(&*bytes).ok()?))
}

/// Returns the associated data for wrapping a key. It binds the wrapped key to its id, so that the
/// ring's entries cannot be swapped.
fn associated_data(id: KeyId) -> Vec<u8> {
    [b"synod data key ".as_slice(), &id.0.to_be_bytes()].concat()
}

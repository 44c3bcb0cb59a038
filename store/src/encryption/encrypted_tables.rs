//! A [`Tables`] wrapper that encrypts values. Keys stay in plaintext, because ordering and range
//! scans depend on them.
//!
//! The default engine does not need this wrapper, because it encrypts whole blocks itself.

use std::sync::Arc;

use bytes::Bytes;

use super::{DataCipher, DecryptError};
use crate::StoreError;
use crate::tables::{Batch, Direction, KeyRange, Row, RowChange, RowView, Tables};

/// Encrypts values on write and decrypts them on read, with the row's key as associated data. Every
/// write uses the newest data key.
pub struct EncryptedTables<T> {
    inner: T,
    cipher: Arc<DataCipher>,
}

impl<T: Tables> EncryptedTables<T> {
    /// Wraps `inner`, all of whose rows must have been written through such a wrapper.
    pub fn new(inner: T, cipher: Arc<DataCipher>) -> Self {
        Self { inner, cipher }
    }
}

fn decrypt(cipher: &DataCipher, key: &[u8], stored: &[u8]) -> Result<Bytes, StoreError> {
    cipher.open_value(key, stored).map_err(to_store_error)
}

fn to_store_error(error: DecryptError) -> StoreError {
    match error {
        DecryptError::UnknownKey(_) => StoreError::wrong_key("tables"),
        DecryptError::NotEncrypted => StoreError::corrupt("tables", 0, "a row is not encrypted"),
        DecryptError::AuthenticationFailed => {
            StoreError::corrupt("tables", 0, "an encrypted row failed authentication")
        }
    }
}

impl<T: Tables> Tables for EncryptedTables<T> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.inner.get(key)? {
            None => Ok(None),
            Some(ciphertext) => decrypt(&self.cipher, key, &ciphertext).map(Some),
        }
    }

    fn scan(
        &self,
        range: KeyRange,
        direction: Direction,
        rows_max: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let rows = self.inner.scan(range, direction, rows_max)?;
        rows.into_iter()
            .map(|(key, ciphertext)| {
                let value = decrypt(&self.cipher, &key, &ciphertext)?;
                Ok((key, value))
            })
            .collect()
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let mut encrypted = Batch::with_capacity(batch.len());
        for RowChange { key, value } in batch.into_changes() {
            match value {
                Some(value) => encrypted.put(key.clone(), self.cipher.seal(&key, &value)),
                None => encrypted.delete(key),
            }
        }
        self.inner.write(encrypted)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.inner.flush()
    }

    fn view(&self, range: KeyRange) -> Result<Box<dyn RowView>, StoreError> {
        let inner = self.inner.view(range)?;
        Ok(Box::new(DecryptingView { inner, cipher: self.cipher.clone() }))
    }
}

struct DecryptingView {
    inner: Box<dyn RowView>,
    cipher: Arc<DataCipher>,
}

impl RowView for DecryptingView {
    fn next(&mut self) -> Result<Option<Row>, StoreError> {
        let Some((key, ciphertext)) = self.inner.next()? else { return Ok(None) };
        let value = decrypt(&self.cipher, &key, &ciphertext)?;
        Ok(Some((key, value)))
    }
}

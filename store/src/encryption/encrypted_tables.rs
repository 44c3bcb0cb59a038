//! A [`Tables`] wrapper that encrypts values. Keys stay in plaintext, because ordering and range
//! scans depend on them.

use std::sync::Arc;

use bytes::Bytes;

use super::{DataCipher, DecryptError};
use crate::StoreError;
use crate::tables::{Batch, Direction, GarbageStats, KeyFilter, KeyRange, Row, RowView, Tables};

/// Encrypts values on write and decrypts them on read, with the row's key as associated data. Every
/// write uses the newest data key.
pub struct EncryptedTables<T> {
    inner: T,
    cipher: RowCipher,
}

#[derive(Clone)]
struct RowCipher {
    data: Arc<DataCipher>,
    is_exempt: KeyFilter,
}

impl<T: Tables> EncryptedTables<T> {
    /// Wraps `inner`, all of whose rows must have been written through such a wrapper.
    pub fn new(inner: T, cipher: Arc<DataCipher>) -> Self {
        Self { inner, cipher: RowCipher { data: cipher, is_exempt: |_| false } }
    }

    /// Leaves the values of some rows as they are. They must reveal nothing, and be authenticated in
    /// another way.
    pub(crate) fn except(self, is_exempt: KeyFilter) -> Self {
        Self { cipher: RowCipher { is_exempt, ..self.cipher }, ..self }
    }
}

impl RowCipher {
    fn encrypt(&self, key: &[u8], value: &Bytes) -> Bytes {
        if (self.is_exempt)(key) { value.clone() } else { self.data.seal(key, value) }
    }

    fn decrypt(&self, key: &[u8], stored: Bytes) -> Result<Bytes, StoreError> {
        if (self.is_exempt)(key) {
            return Ok(stored);
        }
        self.data.open_value(key, &stored).map_err(to_store_error)
    }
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
            Some(ciphertext) => self.cipher.decrypt(key, ciphertext).map(Some),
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
                let value = self.cipher.decrypt(&key, ciphertext)?;
                Ok((key, value))
            })
            .collect()
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.inner.write_encrypted(batch, &|key, value| self.cipher.encrypt(key, value))
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.inner.flush()
    }

    fn garbage_stats(&self) -> GarbageStats {
        self.inner.garbage_stats()
    }

    fn compact(&self) -> Result<(), StoreError> {
        self.inner.compact()
    }

    fn view(&self, range: KeyRange) -> Result<Box<dyn RowView>, StoreError> {
        let inner = self.inner.view(range)?;
        Ok(Box::new(DecryptingView { inner, cipher: self.cipher.clone() }))
    }
}

struct DecryptingView {
    inner: Box<dyn RowView>,
    cipher: RowCipher,
}

impl RowView for DecryptingView {
    fn next(&mut self) -> Result<Option<Row>, StoreError> {
        let Some((key, ciphertext)) = self.inner.next()? else { return Ok(None) };
        let value = self.cipher.decrypt(&key, ciphertext)?;
        Ok(Some((key, value)))
    }
}

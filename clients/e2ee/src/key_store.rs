//! In-memory storage for OpenMLS, with change tracking. There is one key store for the device, and
//! one for each conversation.
//!
//! OpenMLS writes to the store freely. The driver (the client that uses this crate) persists the
//! changes, in one transaction with the messages they belong to, before any result leaves the
//! process. The client's own entries share the storage under a reserved prefix.

use std::collections::{BTreeMap, HashMap};

use openmls::prelude::OpenMlsProvider;

use crate::KeysError;
use crate::crypto::Provider;
use crate::pieces::StoredPieces;

/// Secrets by name.
pub(crate) type SecretMap = BTreeMap<Vec<u8>, Vec<u8>>;

/// Changed secrets by name. `None` means deleted.
pub(crate) type SecretChanges = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// Prefix of the entries that belong to this client instead of OpenMLS.
const CLIENT_PREFIX: &[u8] = b"synod/";

#[derive(Default)]
pub(crate) struct KeyStore {
    provider: Provider,
    /// The contents as of the last call to `take_changes`.
    persisted: SecretMap,
    pieces: StoredPieces,
}

impl KeyStore {
    /// Creates a key store from the persisted rows, which result from storing everything that
    /// [`KeyStore::take_changes`] has returned.
    pub(crate) fn restore(rows: &SecretMap) -> Result<KeyStore, KeysError> {
        let (persisted, pieces) = StoredPieces::join(rows)?;
        Ok(KeyStore { pieces, persisted: persisted.clone(), ..KeyStore::with_values(persisted) })
    }

    fn with_values(initial: SecretMap) -> KeyStore {
        let key_store = KeyStore::default();
        key_store.write(|values| values.extend(initial));
        key_store
    }

    /// Returns the OpenMLS provider that uses this storage.
    pub(crate) fn provider(&self) -> &Provider {
        &self.provider
    }

    /// Returns one of the client's own entries.
    pub(crate) fn entry(&self, name: &str) -> Option<Vec<u8>> {
        self.read(|values| values.get(&client_entry_key(name)).cloned())
    }

    pub(crate) fn put_entry(&mut self, name: &str, value: Vec<u8>) {
        self.write(|values| drop(values.insert(client_entry_key(name), value)));
    }

    pub(crate) fn remove_entry(&mut self, name: &str) {
        self.write(|values| drop(values.remove(&client_entry_key(name))));
    }

    /// Returns the names of the client's entries that start with `prefix`, with the prefix removed.
    pub(crate) fn entry_names_under(&self, prefix: &str) -> Vec<Vec<u8>> {
        let prefix = client_entry_key(prefix);
        let rest = |name: &Vec<u8>| name.strip_prefix(prefix.as_slice()).map(<[u8]>::to_vec);
        self.read(|values| values.keys().filter_map(rest).collect())
    }

    /// Removes the entries whose names start with `prefix`. This applies to the client's own
    /// entries, not to the OpenMLS values.
    pub(crate) fn remove_entries_under(&mut self, prefix: &str) {
        self.archive(prefix, SecretMap::new());
    }

    /// Stores a value of the client among the OpenMLS values, so that it is archived and deleted
    /// together with them.
    pub(crate) fn put_mls_value(&self, name: &str, value: Option<Vec<u8>>) {
        self.write(|values| match value {
            Some(value) => values.insert(name.into(), value),
            None => values.remove(name.as_bytes()),
        });
    }

    pub(crate) fn mls_value(&self, name: &str) -> Option<Vec<u8>> {
        self.read(|values| values.get(name.as_bytes()).cloned())
    }

    /// Deletes all OpenMLS values. The client's own entries remain.
    pub(crate) fn clear_mls_values(&mut self) {
        self.write(|values| values.retain(|name, _| name.starts_with(CLIENT_PREFIX)));
    }

    /// Returns the OpenMLS values, without the client's own entries.
    pub(crate) fn mls_values(&self) -> SecretMap {
        self.read(|values| {
            let own = values.iter().filter(|(name, _)| !name.starts_with(CLIENT_PREFIX));
            own.map(|(name, value)| (name.clone(), value.clone())).collect()
        })
    }

    /// Replaces the archive under `prefix` with `keys`. OpenMLS does not see archived values, and
    /// [`KeyStore::clear_mls_values`] leaves them.
    pub(crate) fn archive(&mut self, prefix: &str, keys: SecretMap) {
        let prefix = client_entry_key(prefix);
        let keys = keys.into_iter().map(|(name, value)| ([&prefix[..], &name].concat(), value));
        self.write(|values| {
            values.retain(|name, _| !name.starts_with(&prefix));
            values.extend(keys);
        });
    }

    /// Returns a new key store with a copy of the archive under `prefix`.
    pub(crate) fn load_archive(&self, prefix: &str) -> KeyStore {
        let prefix = client_entry_key(prefix);
        let entry = |(name, value): (&Vec<u8>, &Vec<u8>)| {
            Some((name.strip_prefix(prefix.as_slice())?.to_vec(), value.clone()))
        };
        KeyStore::with_values(self.read(|values| values.iter().filter_map(entry).collect()))
    }

    /// Copies the OpenMLS values of `other` into this store.
    ///
    /// For example, a conversation's store needs the private keys of the device's key packages in
    /// order to process a Welcome.
    pub(crate) fn import_mls_values(&mut self, other: &KeyStore) {
        self.write(|values| values.extend(other.mls_values()));
    }

    /// Removes the values that [`KeyStore::import_mls_values`] copied from `other`.
    pub(crate) fn remove_imported_values(&mut self, other: &KeyStore) {
        let imported = other.mls_values();
        self.write(|values| {
            values
                .retain(|name, _| name.starts_with(CLIENT_PREFIX) || !imported.contains_key(name));
        });
    }

    /// Returns the changes to the stored rows since the last call.
    pub(crate) fn take_changes(&mut self) -> SecretChanges {
        let mut changes = BTreeMap::new();
        self.read(|values| {
            let changed =
                values.iter().filter(|(name, value)| self.persisted.get(*name) != Some(value));
            changes.extend(changed.map(|(name, value)| (name.clone(), Some(value.clone()))));
            let deleted = self.persisted.keys().filter(|name| !values.contains_key(*name));
            changes.extend(deleted.map(|name| (name.clone(), None)));
        });
        let mut rows = Vec::new();
        for (name, value) in changes {
            rows.extend(self.pieces.update(&name, value.as_deref()));
            match value {
                Some(value) => self.persisted.insert(name, value),
                None => self.persisted.remove(&name),
            };
        }
        rows
    }

    fn read<T>(&self, inspect: impl FnOnce(&HashMap<Vec<u8>, Vec<u8>>) -> T) -> T {
        inspect(&self.provider.storage().values.read().expect("lock is not poisoned"))
    }

    fn write<T>(&self, modify: impl FnOnce(&mut HashMap<Vec<u8>, Vec<u8>>) -> T) -> T {
        modify(&mut self.provider.storage().values.write().expect("lock is not poisoned"))
    }
}

fn client_entry_key(name: &str) -> Vec<u8> {
    [CLIENT_PREFIX, name.as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_reported_once_and_restore_the_same_contents() {
        let mut key_store = KeyStore::default();
        key_store.put_entry("a", vec![1]);
        key_store.put_entry("b", vec![2]);
        let first = key_store.take_changes();
        assert_eq!(first.len(), 2);
        assert_eq!(key_store.take_changes(), []);
        key_store.put_entry("a", vec![3]);
        key_store.remove_entry("b");
        let second = key_store.take_changes();
        assert_eq!(second, [(client_entry_key("a"), Some(vec![3])), (client_entry_key("b"), None)]);
        let mut store = SecretMap::new();
        for (name, value) in first.into_iter().chain(second) {
            match value {
                Some(value) => store.insert(name, value),
                None => store.remove(&name),
            };
        }
        let mut restored = KeyStore::restore(&store).expect("intact");
        assert_eq!((restored.entry("a"), restored.entry("b")), (Some(vec![3]), None));
        assert_eq!(restored.take_changes(), []);
    }
}

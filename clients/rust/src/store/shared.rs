//! Lets the client's task and its keyring use one store.

use std::sync::{Arc, Mutex};

use chat::ConversationId;
use e2ee::{KeysError, Secret, SecretSource};

use super::{Store, StoreError};

/// A shared handle to the client's store.
///
/// The lock is never contended. Only the client's task calls the keyring, and the task waits for
/// each of its own calls to the store to finish.
#[derive(Clone)]
pub(crate) struct SharedStore(Arc<Mutex<Box<dyn Store>>>);

impl SharedStore {
    pub(crate) fn new(store: Box<dyn Store>) -> SharedStore {
        SharedStore(Arc::new(Mutex::new(store)))
    }

    /// Runs `work` on the calling thread.
    pub(crate) fn with<T>(
        &self,
        work: impl FnOnce(&mut dyn Store) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let poisoned = |_| StoreError::Failed("an earlier store operation panicked".to_owned());
        work(self.0.lock().map_err(poisoned)?.as_mut())
    }
}

impl SecretSource for SharedStore {
    fn load(&self, conversation: ConversationId) -> Result<Vec<Secret>, KeysError> {
        self.with(|store| store.secrets(conversation)).map_err(|error| keys_error(&error))
    }

    fn contains(&self, conversation: ConversationId, name: &[u8]) -> Result<bool, KeysError> {
        self.with(|store| store.has_secret(conversation, name)).map_err(|error| keys_error(&error))
    }
}

fn keys_error(error: &StoreError) -> KeysError {
    KeysError::Corrupt(error.to_string())
}

//! Supplies the keyring with the stored secrets that the SDK has read for it.
//!
//! The keyring cannot read them itself, because IndexedDB is asynchronous and a call into
//! WebAssembly cannot wait. So the SDK reads a conversation's secrets before the first call that
//! refers to that conversation.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chat::ConversationId;
use e2ee::{KeysError, Secret, SecretSource};
use serde::Deserialize;
use serde_bytes::ByteBuf;
use wasm_bindgen::JsValue;

use crate::values::{Result, failure, from_js};

#[derive(Default)]
pub struct Staged {
    pub conversations: BTreeMap<ConversationId, Vec<Secret>>,
    /// The names of the records that the keyring has asked for, to check whether a message was
    /// already shown.
    ///
    /// The SDK cannot read these records in advance, because their names are known only after
    /// decryption. So the keyring is told that they do not exist, and the SDK looks them up
    /// afterwards.
    pub asked_for: Vec<String>,
}

#[derive(Clone, Default)]
pub struct StagedSource(Arc<Mutex<Staged>>);

impl StagedSource {
    pub fn lock(&self) -> MutexGuard<'_, Staged> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SecretSource for StagedSource {
    fn load(&self, id: ConversationId) -> std::result::Result<Vec<Secret>, KeysError> {
        let staged = self.lock().conversations.remove(&id);
        staged.ok_or_else(|| KeysError::Failed(format!("the keys of {id} were not loaded")))
    }

    fn contains(&self, _: ConversationId, name: &[u8]) -> std::result::Result<bool, KeysError> {
        self.lock().asked_for.push(hex::encode(name));
        Ok(false)
    }
}

/// Converts stored rows, whose names are in hexadecimal.
pub fn secrets(rows: JsValue) -> Result<Vec<Secret>> {
    #[derive(Deserialize)]
    struct Row {
        name: String,
        value: ByteBuf,
    }
    let convert = |row: Row| Ok((hex::decode(row.name).map_err(failure)?, row.value.into_vec()));
    from_js::<Vec<Row>>(rows)?.into_iter().map(convert).collect()
}

//! Calls about the key backup. The SDK stores the backup's keys, and passes them to each call.

use e2ee::RecoveryKey;
use e2ee::backup::{self, BackupKey};
use prost::Message as _;
use proto::frames::{BackedUpMessage, MessageBody};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use wasm_bindgen::prelude::*;

use crate::device::Device;
use crate::values::{Result, Signer, failure, from_js, refusal, to_js};

/// The name of the keyring entry that records the id of the backup to which the identities were
/// uploaded.
const BACKUP_ID_ENTRY: &str = "backup-id";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Keys {
    key_id: String,
    key: ByteBuf,
}

fn backup_key(keys: JsValue) -> Result<BackupKey> {
    let Keys { key_id, key } = from_js(keys)?;
    Ok(BackupKey { id: key_id, encryption: key.as_slice().try_into().map_err(failure)? })
}

#[derive(Serialize, Deserialize)]
struct Entry {
    id: String,
    data: ByteBuf,
}

fn entries_from_js(entries: JsValue) -> Result<Vec<backup::Entry>> {
    let convert = |it: Entry| backup::Entry { id: it.id, data: it.data.into_vec() };
    Ok(from_js::<Vec<Entry>>(entries)?.into_iter().map(convert).collect())
}

fn entries_to_js(entries: Vec<backup::Entry>) -> Result {
    let convert = |it: backup::Entry| Entry { id: it.id, data: it.data.into() };
    to_js(&Vec::from_iter(entries.into_iter().map(convert)))
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Message {
    id: String,
    sender: String,
    message_id: String,
    body: ByteBuf,
    signer: Option<Signer>,
    /// Set only for a message that was downloaded from the backup.
    #[serde(skip_deserializing)]
    shown_name: String,
}

#[wasm_bindgen]
impl Device {
    #[wasm_bindgen(js_name = newRecoveryKey)]
    pub fn new_recovery_key(&self) -> String {
        RecoveryKey::generate().to_string()
    }

    #[wasm_bindgen(js_name = deriveBackupKeys)]
    pub fn derive_backup_keys(&self, recovery_key: &str) -> Result {
        let recovery_key = recovery_key.parse().map_err(|_| refusal("invalid_recovery_key"))?;
        let BackupKey { id, encryption } = BackupKey::derive(&recovery_key);
        to_js(&Keys { key_id: id, key: encryption.to_vec().into() })
    }

    #[wasm_bindgen(js_name = encryptMessages)]
    pub fn encrypt_messages(&self, keys: JsValue, messages: JsValue) -> Result {
        let key = backup_key(keys)?;
        let mut entries = Vec::new();
        for message in from_js::<Vec<Message>>(messages)? {
            // Skip a body that fails to decode. One damaged message must not keep the others out of
            // the backup.
            let Ok(body) = MessageBody::decode(message.body.as_slice()) else { continue };
            let mut signer = message.signer.as_ref().map(Signer::to_frame).transpose()?;
            signer.iter_mut().for_each(|it| self.keys.recheck_signer(&message.sender, it));
            let Message { id, sender, message_id, .. } = message;
            let content = BackedUpMessage { sender, message_id, body: Some(body), signer };
            entries.push(backup::encrypt(&key, &self.keys.identity().user, id, &content));
        }
        entries_to_js(entries)
    }

    #[wasm_bindgen(js_name = decryptMessages)]
    pub fn decrypt_messages(&self, keys: JsValue, entries: JsValue) -> Result {
        let key = backup_key(keys)?;
        let decrypt = |entry: backup::Entry| {
            let (_, content) = backup::decrypt_message(&key, &self.keys.identity().user, &entry)?;
            Some(Message {
                id: entry.id,
                shown_name: hex::encode(backup::shown_name(&content)),
                sender: content.sender,
                message_id: content.message_id,
                body: content.body?.encode_to_vec().into(),
                signer: content.signer.as_ref().map(Signer::of),
            })
        };
        to_js(&Vec::from_iter(entries_from_js(entries)?.into_iter().map(decrypt)))
    }

    #[wasm_bindgen(js_name = identitiesToUpload)]
    pub fn identities_to_upload(&mut self, keys: JsValue) -> Result {
        let key = self.use_backup(keys)?;
        let user = &self.keys.identity().user;
        let due = self.keys.trust().entries_to_upload();
        let entries = due.iter().map(|(owner, it)| backup::encrypt_identity(&key, user, owner, it));
        entries_to_js(entries.collect())
    }

    #[wasm_bindgen(js_name = mergeIdentities)]
    pub fn merge_identities(&mut self, keys: JsValue, entries: JsValue) -> Result<Vec<String>> {
        let key = self.use_backup(keys)?;
        let mut entries = entries_from_js(entries)?;
        self.keys.change_trust(|trust| entries.retain(|it| !trust.merge_encrypted(&key, it)));
        Ok(entries.into_iter().map(|damaged| damaged.id).collect())
    }
}

impl Device {
    fn use_backup(&mut self, keys: JsValue) -> Result<BackupKey> {
        let key = backup_key(keys)?;
        if self.keys.entry(BACKUP_ID_ENTRY).as_deref() != Some(key.id.as_bytes()) {
            self.keys.set_entry(BACKUP_ID_ENTRY, key.id.clone().into_bytes());
            self.keys.change_trust(e2ee::TrustStore::reset_uploads);
        }
        Ok(key)
    }
}

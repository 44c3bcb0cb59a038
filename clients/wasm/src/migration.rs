//! Calls that import the keys from a browser store that version 0.2 wrote. See
//! [`e2ee::migration::browser`].

use chat::UserId;
use e2ee::DeviceKey;
use e2ee::migration::browser::{self, OldConversation};
use proto::frames::BackedUpIdentity;
use serde::Deserialize;
use serde_bytes::ByteBuf;
use wasm_bindgen::prelude::*;

use crate::device::Device;
use crate::values::{Peer, Result, failure, from_js};

#[derive(Deserialize)]
struct OldSigner {
    seed: ByteBuf,
    public: ByteBuf,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct OldContact {
    user: String,
    public_key: ByteBuf,
    private_key: ByteBuf,
    changed_at: f64,
    outdated: bool,
}

#[derive(Deserialize)]
struct OldDevice {
    user: String,
    device: String,
    key: String,
}

impl OldDevice {
    fn convert(&self) -> Option<(UserId, DeviceKey)> {
        let key =
            DeviceKey { device: self.device.parse().ok()?, key: hex::decode(&self.key).ok()? };
        Some((UserId::parse(&self.user).ok()?, key))
    }
}

#[derive(Deserialize)]
struct OldTrust {
    signer: Option<OldSigner>,
    contacts: Vec<OldContact>,
    approved: Vec<OldDevice>,
    warnings: Vec<OldDevice>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct OldGroup {
    peer: Option<Peer>,
    encrypted_from: f64,
    processed_seq: f64,
    known_keys: Vec<String>,
}

#[wasm_bindgen]
impl Device {
    #[wasm_bindgen(js_name = importTrust)]
    pub fn import_trust(&mut self, old: JsValue) -> Result<()> {
        let old: OldTrust = from_js(old)?;
        for contact in old.contacts {
            let Ok(user) = UserId::parse(&contact.user) else { continue };
            let entry = BackedUpIdentity {
                public_key: contact.public_key.into_vec().into(),
                private_key: contact.private_key.into_vec().into(),
                changed_at: contact.changed_at as u64,
                outdated: contact.outdated,
                user: String::new(),
            };
            self.keys.change_trust(|trust| trust.merge_entry(&user, &entry));
        }
        for (user, device) in old.approved.iter().filter_map(OldDevice::convert) {
            browser::import_approval(&mut self.keys, &user, &device);
        }
        for (user, device) in old.warnings.iter().filter_map(OldDevice::convert) {
            browser::import_warning(&mut self.keys, &user, device);
        }
        let Some(OldSigner { seed, public }) = old.signer else { return Ok(()) };
        browser::import_signer(&mut self.keys, seed.into_vec(), public.into_vec()).map_err(failure)
    }

    #[wasm_bindgen(js_name = importConversation)]
    pub fn import_conversation(&mut self, id: &str, old: JsValue) -> Result<()> {
        let id = self.touch(id)?;
        let old: OldGroup = from_js(old)?;
        let old = OldConversation {
            recipient: old.peer.map(|peer| peer.target(id)),
            encrypted_from: Some(old.encrypted_from as u64).filter(|seq| *seq > 0),
            processed_seq: old.processed_seq as u64,
            known_keys: old.known_keys,
        };
        browser::import_conversation(&mut self.keys, id, &old);
        Ok(())
    }
}

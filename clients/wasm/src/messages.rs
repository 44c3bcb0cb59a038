//! Calls about messages and handshakes, in both directions.

use chat::{DeviceId, MlsContent, UserId};
use e2ee::{
    EncryptionRefusal, EncryptionStatus, HandshakeRefusal, NewDevice, Received, UnreadableReason,
};
use prost::Message as _;
use proto::frames::{self, sealed::Content};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use wasm_bindgen::prelude::*;

use crate::device::Device;
use crate::values::{
    Handshake, Peer, Result, Signer, UserDevice, failure, from_js, parse, time, to_js, user_devices,
};

#[derive(Serialize, Deserialize)]
struct Sealed {
    epoch: f64,
    message: Option<ByteBuf>,
    handshake: Option<Handshake>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Incoming {
    conversation: String,
    seq: f64,
    sender: String,
    device: String,
    peer: Peer,
    message_id: String,
    sealed: Sealed,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Opened {
    status: &'static str,
    body: Option<ByteBuf>,
    signer: Option<Signer>,
    shown_names: Vec<String>,
    peer: Option<Peer>,
    new_devices: Vec<UserDevice>,
}

#[derive(Serialize)]
pub struct OutgoingHandshake {
    conversation: String,
    peer: Option<Peer>,
    id: String,
    sealed: Sealed,
}

#[wasm_bindgen]
impl Device {
    pub fn receive(&mut self, now: f64, message: JsValue) -> Result {
        let incoming: Incoming = from_js(message)?;
        let id = self.touch(&incoming.conversation)?;
        let content = match incoming.sealed.handshake {
            Some(handshake) => Content::Handshake(frames::Handshake {
                commit: handshake.commit.into_vec().into(),
                welcome: handshake.welcome.into_vec().into(),
                group_info: handshake.group_info.into_vec().into(),
                change: handshake.change as u64,
            }),
            None => Content::Message(incoming.sealed.message.unwrap_or_default().into_vec().into()),
        };
        let epoch = incoming.sealed.epoch as u64;
        let sealed = Some(frames::Sealed { epoch, content: Some(content), silent: false });
        let (receiver, group) = incoming.peer.into_names();
        let mut message = frames::Message {
            conversation: id.as_bytes().to_vec().into(),
            seq: incoming.seq as u64,
            sender: incoming.sender,
            device: parse::<DeviceId>(&incoming.device)?.0,
            receiver,
            group,
            message_id: incoming.message_id,
            body: Some(frames::MessageBody { sealed, ..frames::MessageBody::default() }),
            ..frames::Message::default()
        };
        let Received::NewBody(body) = self.keys.receive(time(now), &message) else {
            return to_js(&Opened { status: "known", ..Opened::default() });
        };
        message.body = Some(*body);
        let status = status_name(EncryptionStatus::of(&message));
        let content = message.body.clone().filter(|_| status == "opened");
        let content = content.map(|body| frames::MessageBody { sealed: None, ..body });
        to_js(&Opened {
            status,
            body: content.map(|body| body.encode_to_vec().into()),
            signer: EncryptionStatus::signer(&message).map(Signer::of),
            shown_names: std::mem::take(&mut self.source.lock().asked_for),
            peer: Peer::of(self.keys.recipient(id)),
            new_devices: user_devices(NewDevice::announced_by(&message)),
        })
    }

    #[wasm_bindgen(js_name = membersChanged)]
    pub fn members_changed(&mut self, change: JsValue) -> Result<()> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Change {
            conversation: String,
            number: f64,
            users: Vec<String>,
            are_members: bool,
            is_own: bool,
        }
        let change: Change = from_js(change)?;
        let id = self.touch(&change.conversation)?;
        self.keys.on_members_changed(id, &change.users, change.are_members, change.number as u64);
        if change.are_members && change.is_own {
            let users = change.users.iter().filter_map(|name| UserId::parse(name).ok());
            self.keys.add_members(id, &Vec::from_iter(users));
        }
        self.keys.schedule(id);
        Ok(())
    }

    pub fn encrypt(&mut self, id: &str, message_id: &str, content: &[u8]) -> Result {
        let id = self.touch(id)?;
        if !self.keys.has_keys(id) || !self.keys.can_send(id) {
            return Ok(JsValue::UNDEFINED);
        }
        let (epoch, bytes) = self.keys.encrypt_content(id, message_id, content).map_err(failure)?;
        to_js(&Sealed { epoch: epoch.0 as f64, message: Some(bytes.into()), handshake: None })
    }

    #[wasm_bindgen(js_name = messageRefused)]
    pub fn message_refused(&mut self, id: &str, code: &str) -> Result<()> {
        let id = self.touch(id)?;
        match code {
            "stale_epoch" => self.keys.check_epoch(id),
            "rekey_due" => self.keys.request_rekey(id),
            "encrypted_only" => self.keys.mark_encrypted(id),
            _ => {}
        }
        self.keys.schedule(id);
        Ok(())
    }

    #[wasm_bindgen(js_name = handshakeAccepted)]
    pub fn handshake_accepted(&mut self, id: &str, message_id: &str, seq: f64) -> Result {
        let id = self.touch(id)?;
        // Ignore an error. If the commit cannot be merged, the device joins the MLS group again
        // when the next message arrives.
        let _ = self.keys.on_handshake_accepted(id, message_id, seq as u64);
        to_js(&user_devices(self.keys.take_new_devices(id)))
    }

    #[wasm_bindgen(js_name = handshakeRefused)]
    pub fn handshake_refused(
        &mut self,
        now: f64,
        id: &str,
        message_id: &str,
        problem: JsValue,
    ) -> Result<()> {
        #[derive(Deserialize)]
        struct Problem {
            code: String,
            detail: String,
            expected: f64,
        }
        let id = self.touch(id)?;
        let Problem { code, detail, expected } = from_js(problem)?;
        let refusal = HandshakeRefusal::of(EncryptionRefusal { code, detail }, expected as u64);
        self.keys.on_handshake_refused(time(now), id, message_id, refusal).map_err(failure)
    }
}

impl Device {
    pub(crate) fn next_handshakes(&mut self) -> Vec<OutgoingHandshake> {
        let mut handshakes = Vec::new();
        while let Some((id, message_id, body)) = self.keys.next_handshake() {
            let Some(payload) = body.encrypted else { continue };
            let MlsContent::Handshake(handshake) = payload.content.clone() else { continue };
            let handshake = Some(Handshake {
                commit: handshake.commit.into(),
                welcome: handshake.welcome.into(),
                group_info: handshake.group_info.into(),
                change: handshake.change.0 as f64,
            });
            handshakes.push(OutgoingHandshake {
                conversation: id.to_string(),
                peer: Peer::of(self.keys.recipient(id)),
                id: message_id.as_str().to_owned(),
                sealed: Sealed { epoch: payload.epoch.0 as f64, message: None, handshake },
            });
        }
        handshakes
    }
}

/// Returns the SDK's name for the status of an encrypted message.
fn status_name(status: EncryptionStatus) -> &'static str {
    match status {
        EncryptionStatus::Decrypted | EncryptionStatus::Relation => "opened",
        EncryptionStatus::Handshake => "handshake",
        EncryptionStatus::Unreadable(UnreadableReason::BeforeJoining) => "before",
        EncryptionStatus::Unreadable(UnreadableReason::KeysUnavailable) => "gone",
        EncryptionStatus::Unreadable(UnreadableReason::InvalidHandshake) => "invalid",
        EncryptionStatus::Unreadable(_) | EncryptionStatus::Plaintext => "forged",
    }
}

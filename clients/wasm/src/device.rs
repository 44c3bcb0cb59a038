//! The `Device` object that is exported to JavaScript, its storage, and what it reports after each
//! batch of calls.

use std::collections::{BTreeMap, BTreeSet};

use chat::{ConversationId, Timestamp};
use e2ee::{DeviceIdentity, KeyRequest, Keyring, Verification};
use serde::Serialize;
use serde_bytes::ByteBuf;
use wasm_bindgen::prelude::*;

use crate::messages::OutgoingHandshake;
use crate::requests::Request;
use crate::source::{StagedSource, secrets};
use crate::trust::TrustSummary;
use crate::values::{
    Peer, Result, UserDevice, failure, from_js, parse, time, to_js, user, user_devices,
};

/// The keys of one device.
#[wasm_bindgen]
pub struct Device {
    pub(crate) keys: Keyring,
    pub(crate) source: StagedSource,
    /// The requests in flight, by their number.
    pub(crate) requests: BTreeMap<u32, KeyRequest>,
    pub(crate) last_request: u32,
    /// The conversations that any call has referred to since the last `finishBatch`.
    touched: BTreeSet<ConversationId>,
    reported_trust: Option<u64>,
}

#[derive(Serialize)]
struct Change {
    conversation: String,
    name: String,
    value: Option<ByteBuf>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Member {
    user_id: String,
    state: &'static str,
    devices: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    id: String,
    state: &'static str,
    can_send: bool,
    has_given_up: bool,
    refusal: Option<e2ee::EncryptionRefusal>,
    members: Vec<Member>,
    paused_by: Vec<String>,
    warnings: Vec<UserDevice>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Review {
    after: String,
    commits: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct BatchResult {
    changes: Vec<Change>,
    statuses: Vec<Status>,
    loaded: Vec<String>,
    handshakes: Vec<OutgoingHandshake>,
    requests: Vec<Request>,
    trust: Option<TrustSummary>,
    is_published: Option<bool>,
    review: Option<Review>,
    wake_at: Option<f64>,
}

#[wasm_bindgen]
impl Device {
    #[wasm_bindgen(constructor)]
    pub fn new(user_id: &str, device: &str, rows: JsValue) -> Result<Device> {
        let identity = DeviceIdentity { user: user(user_id)?, device: parse(device)? };
        let source = StagedSource::default();
        let keys = Keyring::restore(identity, secrets(rows)?, Box::new(source.clone()));
        Ok(Device {
            keys: keys.map_err(failure)?,
            source,
            requests: BTreeMap::new(),
            last_request: 0,
            touched: BTreeSet::new(),
            reported_trust: None,
        })
    }

    pub fn unfinished(&self) -> Vec<String> {
        self.keys.unfinished().iter().map(ToString::to_string).collect()
    }

    pub fn load(&mut self, id: &str, rows: JsValue) -> Result<()> {
        let id = self.touch(id)?;
        self.source.lock().conversations.insert(id, secrets(rows)?);
        // Make the keyring load the secrets that were just added to `source`. Any query about the
        // conversation does that, so the result of this one is not needed.
        self.keys.has_keys(id);
        Ok(())
    }

    #[wasm_bindgen(js_name = renewPackage)]
    pub fn renew_package(&mut self, unix_time_ms: f64) -> Result<()> {
        self.keys.renew_package_if_due(Timestamp(unix_time_ms as u64)).map_err(failure)
    }

    #[wasm_bindgen(js_name = noteEncrypted)]
    pub fn note_encrypted(&mut self, now: f64, id: &str, peer: JsValue) -> Result<()> {
        let id = self.touch(id)?;
        self.keys.track(id, &from_js::<Peer>(peer)?.target(id));
        self.keys.note_encrypted(time(now), id);
        Ok(())
    }

    #[wasm_bindgen(js_name = requireEncryption)]
    pub fn require_encryption(&mut self, id: &str, peer: JsValue) -> Result<()> {
        let id = self.touch(id)?;
        self.keys.require_encryption(id, &from_js::<Peer>(peer)?.target(id));
        Ok(())
    }

    #[wasm_bindgen(js_name = cancelEncryption)]
    pub fn cancel_encryption(&mut self, id: &str) -> Result<bool> {
        let id = self.touch(id)?;
        Ok(self.keys.cancel_encryption(id))
    }

    #[wasm_bindgen(js_name = prepareSend)]
    pub fn prepare_send(&mut self, id: &str, peer: JsValue, is_new: bool) -> Result {
        let id = self.touch(id)?;
        self.keys.track(id, &from_js::<Peer>(peer)?.target(id));
        if is_new {
            self.keys.note_activity(id);
        }
        to_js(&self.status(id))
    }

    #[wasm_bindgen(js_name = historyRewritten)]
    pub fn history_rewritten(&mut self, id: &str) -> Result<()> {
        let id = self.touch(id)?;
        self.keys.on_history_rewritten(id);
        Ok(())
    }

    #[wasm_bindgen(js_name = startReview)]
    pub fn start_review(&mut self) {
        self.keys.start_review();
    }

    pub fn review(&mut self, next: Option<String>) -> Result<()> {
        let next = next.map(|id| self.touch(&id)).transpose()?;
        self.keys.review(next);
        Ok(())
    }

    #[wasm_bindgen(js_name = finishBatch)]
    pub fn finish_batch(&mut self, now: f64, requests_max: usize, behind: Vec<String>) -> Result {
        let now = time(now);
        let behind = behind.iter().map(|id| parse(id)).collect::<Result<Vec<_>>>()?;
        let requests = self.next_requests(now, requests_max, &behind);
        let handshakes = self.next_handshakes();
        let revision = Some(self.keys.trust().revision());
        let has_trust_changed = std::mem::replace(&mut self.reported_trust, revision) != revision;
        if has_trust_changed {
            self.touched.extend(self.keys.loaded());
        }
        let touched = std::mem::take(&mut self.touched);
        let statuses = touched.into_iter().map(|id| self.status(id)).collect();
        let changes = self.keys.take_changes().map_err(failure)?.into_iter().map(|it| Change {
            conversation: it.conversation.map(|id| id.to_string()).unwrap_or_default(),
            name: hex::encode(it.name),
            value: it.value.map(ByteBuf::from),
        });
        let deadlines = [self.keys.next_deadline(now), self.keys.next_lookup_deadline(now)];
        to_js(&BatchResult {
            changes: changes.collect(),
            statuses,
            loaded: self.keys.loaded().iter().map(ToString::to_string).collect(),
            handshakes,
            requests,
            trust: has_trust_changed.then(|| self.trust_summary()),
            is_published: self.keys.is_package_published(),
            review: self.keys.due_review().map(|review| Review {
                after: review.after.map(|id| id.to_string()).unwrap_or_default(),
                commits: review.commits,
            }),
            wake_at: deadlines.into_iter().flatten().min().map(|at| at.as_millis() as f64),
        })
    }
}

impl Device {
    /// Parses a conversation's id, and marks the conversation so that the next `finishBatch`
    /// reports its status.
    pub(crate) fn touch(&mut self, id: &str) -> Result<ConversationId> {
        let id = parse(id)?;
        self.touched.insert(id);
        Ok(id)
    }

    pub(crate) fn touch_id(&mut self, id: ConversationId) {
        self.touched.insert(id);
    }

    fn status(&self, id: ConversationId) -> Status {
        let keys = &self.keys;
        let state = if keys.has_keys(id) {
            "joined"
        } else if keys.was_encrypted(id) {
            "outside"
        } else if keys.is_encrypted(id) == Some(true) {
            "requested"
        } else {
            "cancelled"
        };
        let members = keys.verifications(id).into_iter().map(|member| Member {
            user_id: member.user.to_string(),
            state: match member.state {
                Verification::Unverified => "unverified",
                Verification::Verified => "verified",
                Verification::UnapprovedDevice => "unapproved",
                Verification::Changed => "changed",
            },
            devices: member.devices.iter().map(ToString::to_string).collect(),
        });
        Status {
            id: id.to_string(),
            state,
            can_send: keys.can_send(id),
            has_given_up: keys.has_given_up(id),
            refusal: keys.encryption_refusal(id),
            members: members.collect(),
            paused_by: keys.paused_by(id).iter().map(ToString::to_string).collect(),
            warnings: user_devices(keys.warnings_in(id)),
        }
    }
}

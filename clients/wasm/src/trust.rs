//! Calls about the user's identity and verified contacts.

use e2ee::{IdentityError, IdentityStatus};
use serde::Serialize;
use wasm_bindgen::prelude::*;

use crate::device::Device;
use crate::requests::device_list;
use crate::values::{Result, UserDevice, refusal, user, user_devices};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct OwnDevice {
    device_id: String,
    approved: bool,
}

#[derive(Serialize)]
struct Contact {
    user: String,
    /// The approved devices. Each is written as the device's id, a slash and its key.
    approved: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TrustSummary {
    state: &'static str,
    approval_code: Option<String>,
    devices: Vec<OwnDevice>,
    contacts: Vec<Contact>,
    warnings: Vec<UserDevice>,
    uploads: usize,
}

fn refuse(error: IdentityError) -> JsValue {
    refusal(match error {
        IdentityError::NotApproved => "device_not_approved",
        IdentityError::InvalidCode => "invalid_approval_code",
        IdentityError::WrongCode => "wrong_approval_code",
        IdentityError::NoIdentity | IdentityError::OwnUser => "no_identity",
        IdentityError::NotCurrent => "safety_number_changed",
        IdentityError::ResetBlocked => "reset_blocked",
    })
}

#[wasm_bindgen]
impl Device {
    #[wasm_bindgen(js_name = observeDevices)]
    pub fn observe_devices(&mut self, devices: JsValue) -> Result<()> {
        self.keys.observe_devices(&device_list(devices)?);
        Ok(())
    }

    #[wasm_bindgen(js_name = safetyNumber)]
    pub fn safety_number(&mut self, devices: JsValue) -> Result<Option<String>> {
        let contact = device_list(devices)?;
        self.keys.observe_devices(&contact);
        Ok(self.keys.trust().safety_number(&contact).ok())
    }

    pub fn verify(&mut self, devices: JsValue, number: &str, unix_time_ms: f64) -> Result<()> {
        let contact = device_list(devices)?;
        self.keys.observe_devices(&contact);
        self.keys.verify(&contact, number, unix_time_ms as u64).map_err(refuse)
    }

    pub fn unverify(&mut self, name: &str, unix_time_ms: f64) -> Result<()> {
        let contact = user(name)?;
        self.keys.change_trust(|trust| trust.unverify(&contact, unix_time_ms as u64));
        Ok(())
    }

    #[wasm_bindgen(js_name = approveDevice)]
    pub fn approve_device(&mut self, devices: JsValue, code: &str) -> Result<()> {
        let code = code.parse().map_err(refuse)?;
        let own = device_list(devices)?;
        self.keys.observe_devices(&own);
        self.keys.change_trust(|trust| trust.approve_device(&own, &code)).map_err(refuse)
    }

    #[wasm_bindgen(js_name = resetIdentity)]
    pub fn reset_identity(&mut self, unix_time_ms: f64) -> Result<()> {
        self.keys.change_trust(|trust| trust.reset_identity(unix_time_ms as u64)).map_err(refuse)
    }

    #[wasm_bindgen(js_name = dismissWarnings)]
    pub fn dismiss_warnings(&mut self, users: Vec<String>) -> Result<()> {
        for name in users {
            let owner = user(&name)?;
            self.keys.change_trust(|trust| trust.dismiss_warnings(&owner));
        }
        Ok(())
    }
}

impl Device {
    pub(crate) fn trust_summary(&self) -> TrustSummary {
        let trust = self.keys.trust();
        let devices = trust.own_devices();
        let (state, code) = match trust.status() {
            IdentityStatus::Unapproved(_) if devices.is_none() => ("unknown", None),
            IdentityStatus::Approved => ("approved", None),
            IdentityStatus::Unapproved(code) => ("unapproved", Some(code)),
            IdentityStatus::Superseded(code) => ("superseded", Some(code)),
        };
        let devices = devices.into_iter().flatten();
        let users = trust.verified_contacts().chain([&self.keys.identity().user]);
        let contacts = users.map(|contact| {
            let approved = trust.approved_devices(contact).iter();
            let approved = approved.map(|it| format!("{}/{}", it.device, hex::encode(&it.key)));
            Contact { user: contact.to_string(), approved: approved.collect() }
        });
        TrustSummary {
            state,
            approval_code: code.map(|code| code.to_string()),
            devices: devices
                .map(|(id, approved)| OwnDevice { device_id: id.to_string(), approved })
                .collect(),
            contacts: contacts.collect(),
            warnings: user_devices(trust.warnings()),
            uploads: trust.entries_to_upload().len(),
        }
    }
}

//! Test harness methods for cross-signing. They act as a user, or as a node that lies about key
//! packages.

use prost::Message as _;
use proto::frames::CrossSigning;

use super::*;
use crate::device::cross_signing_extension;
use crate::{ApprovalCode, IdentityError, IdentityStatus, Verification};

impl Simulation {
    pub(super) fn device_list(&self, owner: &UserId) -> DeviceList {
        let mut list = DeviceList::parse(owner, &Vec::from_iter(self.packages.clone()));
        list.no_backup_at = Some(1000);
        list
    }

    /// Serves the device's next lookup of a user. Returns false if none is due.
    pub(super) fn serve_lookup(&mut self, index: usize) -> bool {
        let Some(request) = self.devices[index].keys.next_lookup(self.now) else { return false };
        let KeyRequest::FetchDevices { user, .. } = &request else { panic!("{request:?}") };
        let response = KeyResponse::Devices(self.device_list(user));
        self.devices[index].keys.handle_response(self.now, &request, response).expect("usable");
        self.persist(index);
        true
    }

    /// Advances the clock by `seconds`, one second at a time. Returns the second in which each of
    /// the device's user lookups happened.
    pub(crate) fn lookup_times(&mut self, index: usize, seconds: u64) -> Vec<u64> {
        let mut times = Vec::new();
        for second in 1..=seconds {
            self.now += Duration::from_secs(1);
            while self.serve_lookup(index) {
                times.push(second);
            }
        }
        times
    }

    /// Runs the devices until they are idle, advances the clock by the longest interval between
    /// lookups, and runs them again.
    pub(crate) fn settle(&mut self) {
        self.run_until_idle();
        self.now += Duration::from_secs(60);
        self.run_until_idle();
    }

    /// Runs `operation` on the device's keys and the conversation's id, and stores the result.
    pub(crate) fn with_keys<T>(
        &mut self,
        index: usize,
        operation: impl FnOnce(&mut Keyring, ConversationId) -> T,
    ) -> T {
        let result = operation(&mut self.devices[index].keys, self.id);
        self.persist(index);
        result
    }

    pub(crate) fn change_trust<T>(
        &mut self,
        index: usize,
        change: impl FnOnce(&mut TrustStore) -> T,
    ) -> T {
        self.with_keys(index, |keys, _| keys.change_trust(change))
    }

    pub(crate) fn safety_number(&self, index: usize, other: &str) -> Result<String, IdentityError> {
        self.devices[index].keys.trust().safety_number(&self.device_list(&user(other)))
    }

    pub(crate) fn verify(
        &mut self,
        index: usize,
        other: &str,
        number: &str,
    ) -> Result<(), IdentityError> {
        let list = self.device_list(&user(other));
        self.with_keys(index, |keys, _| keys.verify(&list, number, 1))
    }

    pub(crate) fn identity_status(&mut self, index: usize) -> IdentityStatus {
        let list = self.device_list(&self.devices[index].identity.user);
        self.with_keys(index, |keys, _| keys.observe_devices(&list));
        self.run_until_idle();
        self.devices[index].keys.trust().status()
    }

    pub(crate) fn approval_code(&mut self, index: usize) -> ApprovalCode {
        match self.identity_status(index) {
            IdentityStatus::Unapproved(code) | IdentityStatus::Superseded(code) => code,
            IdentityStatus::Approved => panic!("device {index} is approved"),
        }
    }

    pub(crate) fn grant(&mut self, index: usize, code: &ApprovalCode) -> Result<(), IdentityError> {
        let list = self.device_list(&self.devices[index].identity.user);
        self.change_trust(index, |trust| trust.approve_device(&list, code))?;
        self.run_until_idle();
        Ok(())
    }

    pub(crate) fn approve(&mut self, approver: usize, new: usize) {
        let code = self.approval_code(new);
        self.grant(approver, &code).expect("the code is published");
        assert_eq!(self.identity_status(new), IdentityStatus::Approved);
    }

    pub(crate) fn verification(&self, index: usize, other: &str) -> Verification {
        self.devices[index].keys.verification(self.id, &user(other))
    }

    pub(crate) fn paused_by(&self, index: usize) -> Vec<String> {
        self.devices[index].keys.paused_by(self.id).iter().map(UserId::to_string).collect()
    }

    /// Returns the user of each warning.
    pub(crate) fn warnings(&self, index: usize) -> Vec<String> {
        self.devices[index].keys.trust().warnings().iter().map(|it| it.user.to_string()).collect()
    }

    /// Returns the key packages that the node lists, so that a test can change them.
    pub(crate) fn listed_packages(&mut self) -> &mut BTreeMap<DeviceIdentity, Vec<u8>> {
        &mut self.packages
    }

    pub(crate) fn published_extension(&self, index: usize) -> CrossSigning {
        let extension = cross_signing_extension(&self.packages[&self.devices[index].identity]);
        CrossSigning::decode(extension.expect("present").as_slice()).expect("valid")
    }

    /// Makes the device publish a key package whose cross-signing extension contains the arbitrary
    /// bytes `content`.
    pub(crate) fn publish_extension(&mut self, index: usize, content: Vec<u8>) {
        self.with_keys(index, |keys, _| keys.device.set_cross_signing(content)).expect("created");
        assert!(self.serve_request(index));
    }

    /// Makes the simulated node treat the device at `index` as signed in, even if the device is an
    /// impostor without a session. Also adds the device's user to the members.
    pub(crate) fn admit(&mut self, index: usize) {
        self.devices[index].is_signed_out = false;
        self.members.insert(self.devices[index].identity.user.clone());
    }

    /// Adds an impostor that claims the user and the device id of `original`.
    pub(crate) fn add_twin(&mut self, original: usize) -> usize {
        let identity = self.devices[original].identity.clone();
        let index = self.add_impostor(identity.user.as_str());
        self.devices[index].identity = identity;
        self.devices[index].store = SecretStore::default();
        self.crash(index);
        index
    }

    /// Makes the device join by an external commit, even if its own checks would prevent that.
    pub(crate) fn force_join(&mut self, index: usize, tampering: Option<Tampering>) {
        let keys = &mut self.devices[index].keys;
        let state = keys.groups.get_mut(self.id);
        state.join(&keys.device, self.epoch, &self.group_info).expect("joined");
        keys.unsent_handshakes.insert(self.id);
        self.tampering = tampering;
        assert!(self.send_next(index));
    }

    /// Appends a message from the device to the log. The message is encrypted in the device's own
    /// epoch, even if that epoch is out of date.
    pub(crate) fn force_send(&mut self, index: usize, text: &str) {
        let id = format!("forced-{}", self.log.len());
        self.force_send_as(index, &id, text);
    }

    /// Like `force_send`, with a message id that may have been used before.
    pub(crate) fn force_send_as(&mut self, index: usize, id: &str, text: &str) {
        let message_id = MessageId::parse(id).expect("valid");
        let body = Body { text: text.into(), ..Body::default() };
        let body = self.with_keys(index, |keys, conversation| {
            keys.groups.get_mut(conversation).encrypt(&keys.device, &message_id, body)
        });
        let sender = self.devices[index].identity.clone();
        self.log.push(LogEntry { sender, id: id.into(), body: body.expect("encrypted") });
    }
}

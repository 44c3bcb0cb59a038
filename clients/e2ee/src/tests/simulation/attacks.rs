//! Test harness methods that act as a malicious member or node, and one that notifies a device of a
//! member's removal.

use openmls::prelude::{MlsMessageBodyIn, OpenMlsProvider as _, ProtocolVersion};
use proto::mls::MessageKind;

use super::*;

impl Simulation {
    /// Adds a device that claims to belong to user `name` but has no session on the cluster.
    pub(crate) fn add_impostor(&mut self, name: &str) -> usize {
        let index = self.add_device(name);
        self.devices[index].is_signed_out = true;
        index
    }

    fn package_of(&self, index: usize) -> Vec<u8> {
        self.devices[index]
            .keys
            .device
            .key_package()
            .expect("a device is created with a key package")
            .to_vec()
    }

    /// Makes device `attacker` commit an Add for a key package of `impostor` that was never
    /// published. The package's age is not checked.
    pub(crate) fn commit_unpublished_device(&mut self, attacker: usize, impostor: usize) {
        let package = self.package_of(impostor);
        let Keyring { device, groups, unsent_handshakes: unsent, .. } =
            &mut self.devices[attacker].keys;
        let message = limits::parse_message(&package, MessageKind::KeyPackage).expect("intact");
        let MlsMessageBodyIn::KeyPackage(package) = message.extract() else { panic!("a package") };
        let crypto = device.key_store.provider().crypto();
        let package = package.validate(crypto, ProtocolVersion::Mls10).expect("valid");
        let state = groups.get_mut(self.id);
        state.prepare_commit(device, vec![package]).expect("added");
        unsent.insert(self.id);
        self.persist(attacker);
    }

    /// Publishes the impostor's key package as user `publisher`, although its credential names
    /// another user.
    pub(crate) fn publish_as(&mut self, publisher: &str, impostor: usize) {
        let publisher = DeviceIdentity { user: user(publisher), device: DeviceId(u64::MAX) };
        let package = self.package_of(impostor);
        self.packages.insert(publisher, package);
    }

    /// Appends a copy of the log entry at `seq`.
    pub(crate) fn replay(&mut self, seq: usize) {
        self.log.push(self.log[seq - 1].clone());
    }

    /// Appends a silent message of an epoch that has not begun, which makes devices drop their keys.
    pub(crate) fn inject_future_message(&mut self) {
        let content = MlsContent::Message(vec![0; 8]);
        let payload = chat::EncryptedPayload { epoch: chat::Epoch(99), content, silent: true };
        let body = Body { encrypted: Some(payload.into()), ..Body::default() };
        self.replay_last(|entry| entry.body = body.clone());
    }

    /// Notifies the device of the latest removal, as its connection would.
    pub(crate) fn notify_removal(&mut self, index: usize, name: &str) {
        let id = self.id;
        let change = self.last_change;
        self.devices[index].keys.on_members_changed(id, &[name.to_owned()], false, change);
        self.persist(index);
    }
}

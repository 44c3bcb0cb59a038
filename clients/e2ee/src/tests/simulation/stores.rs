//! Test harness methods that manipulate what a device has stored, and what it keeps in memory.

use super::*;

impl Simulation {
    /// Signs the device out, and starts a new device of the same user that reuses the old device's
    /// store.
    pub(crate) fn sign_in_again(&mut self, index: usize) {
        self.packages.remove(&self.devices[index].identity);
        self.devices[index].identity.device.0 += 1000;
        self.crash(index);
        self.with_keys(index, |keys, _| keys.renew_package_if_due(Timestamp(1))).expect("created");
    }

    /// Removes the records of used Welcomes and shown messages, which version 0.2 did not keep, and
    /// restarts the device.
    pub(crate) fn restart_from_version_0_2(&mut self, index: usize) {
        let mut rows = self.devices[index].store.rows();
        rows.retain(|(_, name), _| name[0] != SHOWN_PREFIX);
        for name in ["device", "package-count", "reviewed-generation"] {
            rows.remove(&(None, format!("synod/{name}").into_bytes())).expect("it was stored");
        }
        let note = rows.get_mut(&(Some(self.id), b"synod/note".to_vec())).expect("it is one row");
        let mut metadata: serde_json::Value = proto::json::from_slice(note).expect("valid");
        metadata.as_object_mut().expect("an object").remove("welcomes").expect("it was stored");
        *note = metadata.to_string().into_bytes();
        drop(rows);
        self.crash(index);
    }

    /// Makes the device evict the simulated conversation from memory, by using many other,
    /// unencrypted conversations.
    pub(crate) fn evict(&mut self, index: usize) {
        self.run_until_idle();
        for number in 0..40 {
            let group = GroupId::parse(&format!("other{number}")).expect("valid");
            let id = ConversationId::group(&group);
            self.with_keys(index, |keys, _| {
                keys.track(id, &SendTarget::Group(group));
                let request = keys.next_request(Duration::MAX, &[]).expect("it is unknown");
                keys.handle_response(Duration::ZERO, &request, KeyResponse::NotEncrypted)
                    .expect("usable");
                assert_eq!(keys.next_request(Duration::MAX, &[]), None);
            });
        }
        assert!(!self.devices[index].keys.loaded().contains(&self.id));
    }

    /// Delivers the rest of the log, and stores the changes only at the end.
    pub(crate) fn deliver_as_one_batch(&mut self, index: usize) {
        while self.devices[index].cursor < self.log.len() {
            self.process_next(index);
        }
        self.persist(index);
    }

    /// Stores an empty secret of the conversation, as a driver does for a restored message.
    pub(crate) fn store_secret(&mut self, index: usize, name: Vec<u8>) {
        self.devices[index].store.rows().insert((Some(self.id), name), Vec::new());
    }

    pub(crate) fn written_bytes(&self, index: usize) -> usize {
        self.devices[index].written_bytes
    }

    /// Returns the texts of the decrypted messages that the device would now mark as sent by an
    /// unapproved device.
    pub(crate) fn marked_texts(&self, index: usize) -> Vec<String> {
        let device = &self.devices[index];
        let mut messages = device.decrypted.clone();
        messages.iter_mut().for_each(|message| device.keys.recheck_message(message));
        messages.retain(EncryptionStatus::is_from_unapproved_device);
        messages.into_iter().map(|message| message.body.unwrap_or_default().text).collect()
    }
}

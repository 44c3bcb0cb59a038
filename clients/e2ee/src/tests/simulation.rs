//! Test harness: a conversation log that accepts and refuses entries as the cluster does, and
//! devices that can crash and restart from their stored secrets.

mod attacks;
mod identities;
mod stores;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use chat::{DeviceId, GroupId, MlsContent};
use proto::frame::SendTarget;

use super::*;
use crate::requests::PackageSelection;

/// Bound on the rounds that a few devices need to become idle.
const ROUNDS_MAX: usize = 400;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct LogEntry {
    pub(super) sender: DeviceIdentity,
    pub(super) id: String,
    pub(super) body: Body,
}

impl LogEntry {
    fn is_handshake(&self) -> bool {
        self.body.encrypted.as_ref().is_some_and(|sealed| sealed.handshake().is_some())
    }
}

/// A function that alters a handshake. Its second argument is the GroupInfo of the previous
/// handshake.
pub(super) type Tampering = fn(&mut Handshake, &[u8]);

type Rows = BTreeMap<(Option<ConversationId>, Vec<u8>), Vec<u8>>;

/// The stored secrets of a device. Clones share them.
#[derive(Clone, Default)]
pub(super) struct SecretStore(Arc<Mutex<Rows>>);

impl SecretStore {
    pub(super) fn rows(&self) -> MutexGuard<'_, Rows> {
        self.0.lock().expect("lock is not poisoned")
    }

    fn secrets(&self, scope: Option<ConversationId>) -> Vec<Secret> {
        let rows = self.rows();
        let range = rows.range((scope, Vec::new())..(scope, vec![SHOWN_PREFIX]));
        range.map(|((_, name), value)| (name.clone(), value.clone())).collect()
    }

    pub(super) fn restore(&self, identity: DeviceIdentity) -> Keyring {
        Keyring::restore(identity, self.secrets(None), Box::new(self.clone()))
            .expect("the stored secrets are intact")
    }

    /// Stores the keyring's changes, and returns the total size of their names and values in bytes.
    pub(super) fn save(&self, keys: &mut Keyring) -> usize {
        let mut bytes = 0;
        for SecretChange { conversation, name, value } in keys.take_changes().expect("readable") {
            bytes += name.len() + value.as_ref().map_or(0, Vec::len);
            match value {
                Some(value) => self.rows().insert((conversation, name), value),
                None => self.rows().remove(&(conversation, name)),
            };
        }
        bytes
    }

    /// Continues the keyring's review (a pass over all stored conversations), if one is due. Gives
    /// the keyring one conversation at a time, as a real client does.
    pub(super) fn review(&self, keys: &mut Keyring) {
        while let Some(review) = keys.due_review() {
            let next = self.rows().keys().map(|(scope, _)| *scope).find(|it| *it > review.after);
            keys.review(next.flatten());
            self.save(keys);
        }
    }
}

impl SecretSource for SecretStore {
    fn load(&self, conversation: ConversationId) -> Result<Vec<Secret>, KeysError> {
        Ok(self.secrets(Some(conversation)))
    }

    fn contains(&self, conversation: ConversationId, name: &[u8]) -> Result<bool, KeysError> {
        Ok(self.rows().contains_key(&(Some(conversation), name.to_vec())))
    }
}

struct TestDevice {
    keys: Keyring,
    identity: DeviceIdentity,
    store: SecretStore,
    outbox: VecDeque<(u64, String)>,
    /// Every text that the device has enqueued, indexed by ticket minus one.
    enqueued: Vec<String>,
    is_signed_out: bool,

    /// Number of log entries that the device has processed.
    cursor: usize,
    /// The number of messages that were sent while the device's user was not a member.
    missed: usize,
    /// The handshake that is in flight.
    handshake: Option<(MessageId, Body)>,
    received: Vec<Result<String, UnreadableReason>>,
    /// The senders of the handshakes that the device found invalid.
    blamed: Vec<String>,
    /// For each new device that a handshake has announced, the user whom that device belongs to.
    announced: Vec<String>,
    /// The messages that the device has decrypted, in the form in which it would store them.
    decrypted: Vec<frames::Message>,
    /// The total size in bytes of all changes to the device's secrets so far.
    written_bytes: usize,
}

pub(super) struct Simulation {
    id: ConversationId,
    recipient_for: fn(&str) -> SendTarget,
    members: BTreeSet<UserId>,
    /// For each user who was added, the length of the log at that time. The user is sent none of
    /// the entries before that point.
    joined_at: BTreeMap<UserId, usize>,
    log: Vec<LogEntry>,
    devices: Vec<TestDevice>,
    packages: BTreeMap<DeviceIdentity, Vec<u8>>,
    group_info: Vec<u8>,
    epoch: u64,
    oldest_epoch: u64,
    last_change: u64,
    last_removal: u64,
    now: Duration,
    drop_responses: bool,
    /// Applied to the next handshake that is stored.
    tampering: Option<Tampering>,
    pub(super) conflicts: usize,
}

#[derive(Debug, PartialEq)]
enum SubmitOutcome {
    Stored(u64),
    StaleEpoch,
    StaleMembers(u64),
    RekeyDue,
    EncryptedOnly,
}

pub(super) fn user(name: &str) -> UserId {
    UserId::parse(name).expect("valid")
}

impl Simulation {
    pub(super) fn direct(names: &[&str; 2]) -> Simulation {
        let id = ConversationId::direct(&user(names[0]), &user(names[1]));
        Simulation::new(id, names, |own| {
            SendTarget::Receiver(user(if own == "anna" { "ben" } else { "anna" }))
        })
    }

    pub(super) fn group(names: &[&str]) -> Simulation {
        let group = GroupId::parse("club").expect("valid");
        let id = ConversationId::group(&group);
        Simulation::new(id, names, |_| SendTarget::Group(GroupId::parse("club").expect("valid")))
    }

    fn new(id: ConversationId, names: &[&str], to: fn(&str) -> SendTarget) -> Simulation {
        Simulation {
            id,
            recipient_for: to,
            members: names.iter().map(|name| user(name)).collect(),
            joined_at: BTreeMap::new(),
            log: Vec::new(),
            devices: Vec::new(),
            packages: BTreeMap::new(),
            group_info: Vec::new(),
            epoch: 0,
            oldest_epoch: 0,
            last_change: 0,
            last_removal: 0,
            now: Duration::ZERO,
            drop_responses: false,
            tampering: None,
            conflicts: 0,
        }
    }

    pub(super) fn add_device(&mut self, name: &str) -> usize {
        let identity =
            DeviceIdentity { user: user(name), device: DeviceId(self.devices.len() as u64 + 1) };
        let store = SecretStore::default();
        let mut keys = store.restore(identity.clone());
        keys.renew_package_if_due(Timestamp(1)).expect("a key package can be generated");
        self.devices.push(TestDevice {
            keys,
            identity,
            store,
            outbox: VecDeque::new(),
            enqueued: Vec::new(),
            is_signed_out: false,

            cursor: 0,
            missed: 0,
            handshake: None,
            received: Vec::new(),
            blamed: Vec::new(),
            announced: Vec::new(),
            decrypted: Vec::new(),
            written_bytes: 0,
        });
        let index = self.devices.len() - 1;
        self.persist(index);
        index
    }

    /// Persists the device's changed secrets, as the client task does before any other action.
    fn persist(&mut self, index: usize) {
        let device = &mut self.devices[index];
        device.written_bytes += device.store.save(&mut device.keys);
        device.store.review(&mut device.keys);
    }

    pub(super) fn crash(&mut self, index: usize) {
        let device = &mut self.devices[index];
        device.keys = device.store.restore(device.identity.clone());
        device.handshake = None;
        self.persist(index);
    }

    /// Publishes all key packages, then requests encryption on one device.
    pub(super) fn enable_encryption(&mut self, index: usize) {
        self.publish_packages();
        let to = (self.recipient_for)(self.devices[index].identity.user.as_str());
        self.devices[index].keys.require_encryption(self.id, &to);
        self.persist(index);
    }

    pub(super) fn enqueue(&mut self, index: usize, text: &str) {
        let to = (self.recipient_for)(self.devices[index].identity.user.as_str());
        let device = &mut self.devices[index];
        device.enqueued.push(text.to_owned());
        device.outbox.push_back((device.enqueued.len() as u64, text.to_owned()));
        device.keys.track(self.id, &to);
        self.persist(index);
    }

    /// Returns `body` as the device would send it.
    pub(super) fn encrypt(&mut self, index: usize, body: Body) -> Body {
        let message_id = MessageId::parse("by itself").expect("valid");
        self.devices[index].keys.encrypt(self.id, u64::MAX, &message_id, body).expect("sealed")
    }

    pub(super) fn rekey(&mut self, index: usize) {
        self.devices[index].keys.request_rekey(self.id);
    }

    pub(super) fn remove_member(&mut self, name: &str) {
        assert!(self.members.remove(&user(name)), "the user must be a member");
        self.last_change += 1;
        if self.epoch > 0 {
            self.last_removal = self.last_change;
            self.oldest_epoch = self.epoch + 1;
        }
    }

    /// Adds the user `name` as a member. The device `adder` gives the user the keys. If `adder` is
    /// `None`, the backend has added the user.
    pub(super) fn add_member(&mut self, name: &str, adder: Option<usize>) {
        assert!(self.members.insert(user(name)), "the user must be no member");
        self.last_change += 1;
        self.joined_at.insert(user(name), self.log.len());
        for device in self.devices.iter_mut().filter(|it| it.identity.user == user(name)) {
            let skipped = &self.log[device.cursor..];
            device.missed += skipped.iter().filter(|entry| !entry.is_handshake()).count();
            device.cursor = self.log.len();
        }
        for index in 0..self.devices.len() {
            let keys = &mut self.devices[index].keys;
            keys.on_members_changed(self.id, &[name.to_owned()], true, self.last_change);
            if adder == Some(index) {
                keys.add_members(self.id, &[user(name)]);
            }
            self.persist(index);
        }
    }

    /// Ends the device's session on the cluster. The device itself is not informed.
    pub(super) fn sign_out(&mut self, index: usize) {
        self.packages.remove(&self.devices[index].identity);
        self.devices[index].is_signed_out = true;
    }

    /// Serves the device's next key request. Returns false if it has none.
    pub(super) fn serve_request(&mut self, index: usize) -> bool {
        self.serve_request_while(index, |_| ())
    }

    /// Like `serve_request`, but runs `meanwhile` between computing the response and delivering it.
    pub(super) fn serve_request_while(
        &mut self,
        index: usize,
        meanwhile: impl FnOnce(&mut Simulation),
    ) -> bool {
        let Some(request) = self.devices[index].keys.next_request(self.now, &[]) else {
            return false;
        };
        self.persist(index);
        let identity = self.devices[index].identity.clone();
        let response = match &request {
            KeyRequest::PublishPackage(_) if self.devices[index].is_signed_out => {
                KeyResponse::Refused
            }
            KeyRequest::PublishPackage(package) => {
                self.packages.insert(identity, package.clone());
                KeyResponse::Published
            }
            KeyRequest::FetchDevices { user, .. } => KeyResponse::Devices(self.device_list(user)),
            _ if !self.is_member(index) => KeyResponse::Refused,
            KeyRequest::FetchGroupInfo(_) if self.epoch == 0 => KeyResponse::NotEncrypted,
            KeyRequest::FetchGroupInfo(_) => {
                let joined_at = self.joined_at.get(&identity.user).copied().unwrap_or(0);
                KeyResponse::Encrypted {
                    epoch: self.epoch,
                    group_info: self.group_info.clone(),
                    is_handshake_hidden: !self.log[joined_at..].iter().any(LogEntry::is_handshake),
                }
            }
            KeyRequest::FetchRoster(_, _, packages) => {
                let is_selected = |one: &DeviceIdentity| match packages {
                    PackageSelection::AllMembers => self.members.contains(&one.user),
                    PackageSelection::Users(users) => users.contains(&one.user),
                };
                let packages = self.packages.iter().filter(|(one, _)| is_selected(one));
                let packages =
                    packages.map(|(publisher, one)| (publisher.clone(), one.clone())).collect();
                let recipient = (self.recipient_for)(identity.user.as_str());
                KeyResponse::Roster { recipient, members: self.members.clone(), packages }
            }
        };
        meanwhile(self);
        let result = self.devices[index].keys.handle_response(self.now, &request, response);
        result.expect("responses of an honest cluster are usable");
        self.persist(index);
        true
    }

    pub(super) fn publish_packages(&mut self) {
        for index in 0..self.devices.len() {
            self.serve_request(index);
        }
    }

    /// Sends the device's pending handshake, or else its next message. Returns false if it can send
    /// nothing.
    pub(super) fn send_next(&mut self, index: usize) -> bool {
        let id = self.id;
        let now = self.now;
        let device = &mut self.devices[index];
        if device.handshake.is_none() {
            device.handshake =
                device.keys.next_handshake().map(|(_, message_id, body)| (message_id, body));
        }
        if let Some((message_id, body)) = device.handshake.clone() {
            let outcome = self.submit(index, message_id.as_str(), body);
            if self.drop_responses {
                return true;
            }
            self.devices[index].handshake = None;
            let keys = &mut self.devices[index].keys;
            match outcome {
                SubmitOutcome::Stored(seq) => {
                    keys.on_handshake_accepted(id, message_id.as_str(), seq).expect("accepted")
                }
                SubmitOutcome::StaleEpoch => keys
                    .on_handshake_refused(
                        now,
                        id,
                        message_id.as_str(),
                        HandshakeRefusal::StaleEpoch,
                    )
                    .expect("refused"),
                SubmitOutcome::StaleMembers(change) => {
                    keys.on_handshake_refused(
                        now,
                        id,
                        message_id.as_str(),
                        HandshakeRefusal::StaleMembers(change),
                    )
                    .expect("refused");
                }
                other => panic!("{other:?}"),
            }
            self.persist(index);
            return true;
        }
        let device = &mut self.devices[index];
        let Some((ticket, text)) = device.outbox.front().cloned() else { return false };
        if !device.keys.can_send(id) {
            device.keys.schedule(id);
            return false;
        }
        let message_id =
            MessageId::parse(&format!("{}-{ticket}", device.identity.device)).expect("valid");
        let body = Body { text, ..Body::default() };
        let sealed = device
            .keys
            .encrypt(id, ticket, &message_id, body)
            .expect("the device is ready to send");
        self.persist(index);
        let outcome = self.submit(index, message_id.as_str(), sealed);
        if self.drop_responses {
            return true;
        }
        let device = &mut self.devices[index];
        match outcome {
            SubmitOutcome::Stored(_) => {
                device.keys.finish_send(id, ticket);
                device.outbox.pop_front();
            }
            SubmitOutcome::RekeyDue => {
                device.keys.discard_ciphertext(id, ticket);
                device.keys.request_rekey(id);
            }
            SubmitOutcome::StaleEpoch => {
                device.keys.discard_ciphertext(id, ticket);
                device.keys.check_epoch(id);
            }
            SubmitOutcome::EncryptedOnly => device.keys.discard_ciphertext(id, ticket),
            other => panic!("{other:?}"),
        }
        self.persist(index);
        true
    }

    fn submit(&mut self, index: usize, message_id: &str, body: Body) -> SubmitOutcome {
        let sender = self.devices[index].identity.clone();
        let existing =
            self.log.iter().position(|entry| entry.id == message_id && entry.sender == sender);
        if let Some(existing) = existing {
            self.conflicts += usize::from(self.log[existing].body != body);
            return SubmitOutcome::Stored(existing as u64 + 1);
        }
        let Some(sealed) = &body.encrypted else {
            if self.epoch > 0 {
                return SubmitOutcome::EncryptedOnly;
            }
            self.log.push(LogEntry { sender, id: message_id.to_owned(), body });
            return SubmitOutcome::Stored(self.log.len() as u64);
        };
        let mut body = body.clone();
        match &sealed.content {
            MlsContent::Handshake(_) if sealed.epoch.0 != self.epoch => {
                return SubmitOutcome::StaleEpoch;
            }
            MlsContent::Handshake(handshake) if handshake.change.0 < self.last_removal => {
                return SubmitOutcome::StaleMembers(self.last_change);
            }
            MlsContent::Handshake(handshake) => {
                let mut handshake = handshake.clone();
                if let Some(tamper) = self.tampering.take() {
                    tamper(&mut handshake, &self.group_info);
                }
                self.group_info.clone_from(&handshake.group_info);
                self.epoch += 1;
                self.oldest_epoch = self.oldest_epoch.max(self.epoch.saturating_sub(3)).max(1);
                let what = MlsContent::Handshake(handshake);
                body.encrypted = Some(
                    chat::EncryptedPayload { epoch: sealed.epoch, content: what, silent: false }
                        .into(),
                );
            }
            MlsContent::Message(_) if self.oldest_epoch > self.epoch => {
                return SubmitOutcome::RekeyDue;
            }
            MlsContent::Message(_)
                if !(self.oldest_epoch..=self.epoch).contains(&sealed.epoch.0) =>
            {
                return SubmitOutcome::StaleEpoch;
            }
            MlsContent::Message(_) => {}
        }
        self.log.push(LogEntry { sender, id: message_id.to_owned(), body });
        SubmitOutcome::Stored(self.log.len() as u64)
    }

    /// Delivers the next log entry to the device. Returns false if there is none, or the device may
    /// not read it.
    pub(super) fn deliver_next(&mut self, index: usize) -> bool {
        if self.devices[index].cursor == self.log.len() || !self.is_member(index) {
            return false;
        }
        self.process_next(index);
        self.persist(index);
        true
    }

    /// Returns the log entry at `seq` as a node delivers it.
    fn delivered(&self, seq: usize) -> frames::Message {
        let entry = &self.log[seq - 1];
        let (receiver, group) = match (self.recipient_for)(entry.sender.user.as_str()) {
            SendTarget::Receiver(user) => (user.to_string(), String::new()),
            SendTarget::Group(group) => (String::new(), group.to_string()),
            SendTarget::Conversation(_) => unreachable!("the conversation has a name"),
        };
        frames::Message {
            conversation: self.id.as_bytes().to_vec().into(),
            seq: seq as u64,
            sender: entry.sender.user.to_string(),
            device: entry.sender.device.0,
            receiver,
            group,
            message_id: entry.id.clone(),
            body: Some(entry.body.clone().into()),
            ..frames::Message::default()
        }
    }

    pub(super) fn last_delivered(&self) -> frames::Message {
        self.delivered(self.log.len())
    }

    fn process_next(&mut self, index: usize) {
        self.devices[index].cursor += 1;
        let mut message = self.delivered(self.devices[index].cursor);
        let device = &mut self.devices[index];
        let entry = &self.log[device.cursor - 1];
        if entry.sender == device.identity {
            // A device does not decrypt its own messages: they are already in its store.
            if !entry.is_handshake() {
                device.received.push(Ok(format!("own {}", entry.id)));
            }
            return;
        }
        match device.keys.receive(self.now, &message) {
            Received::Plaintext | Received::RewrittenPlaintext => {}
            Received::NewBody(body) => message.body = Some(*body),
            Received::AlreadyDecrypted => return,
        }
        match EncryptionStatus::of(&message) {
            EncryptionStatus::Handshake => {
                let added = NewDevice::announced_by(&message);
                device.announced.extend(added.iter().map(|it| it.user.to_string()));
            }
            EncryptionStatus::Unreadable(UnreadableReason::InvalidHandshake) => {
                device.blamed.push(message.sender);
            }
            EncryptionStatus::Unreadable(reason) => device.received.push(Err(reason)),
            _ => {
                device.received.push(Ok(message.body.clone().unwrap_or_default().text));
                device.decrypted.push(message);
            }
        }
    }

    /// Runs all devices until none has work left.
    pub(super) fn run_until_idle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let mut busy = false;
            for index in 0..self.devices.len() {
                busy |= self.deliver_next(index)
                    | self.serve_lookup(index)
                    | self.serve_request(index)
                    | self.serve_lookup(index)
                    | self.send_next_if_member(index);
            }
            let waits = |device: &TestDevice| {
                !device.keys.has_given_up(self.id) && device.keys.next_deadline(self.now).is_some()
            };
            let waits = self.devices.iter().any(waits);
            if !busy && !waits {
                return;
            }
            self.now += Duration::from_millis(100);
        }
        panic!("the devices did not become idle");
    }

    /// Returns the texts that the device sent or could read, in log order.
    pub(super) fn texts(&self, index: usize) -> Vec<String> {
        let device = &self.devices[index];
        let own = |text: &String| {
            let ticket = text.strip_prefix("own ")?.rsplit_once('-')?.1.parse::<usize>().ok()?;
            device.enqueued.get(ticket - 1).cloned()
        };
        let received = device.received.iter().filter_map(|received| received.as_ref().ok());
        received.map(|text| own(text).unwrap_or_else(|| text.clone())).collect()
    }

    pub(super) fn unreadable(&self, index: usize) -> Vec<UnreadableReason> {
        self.devices[index]
            .received
            .iter()
            .filter_map(|received| received.as_ref().err().copied())
            .collect()
    }

    pub(super) fn deliver_whole_log(&mut self, index: usize) {
        while self.devices[index].cursor < self.log.len() {
            self.process_next(index);
            self.persist(index);
        }
    }

    pub(super) fn replay_last(&mut self, modify: impl Fn(&mut LogEntry)) {
        let mut entry = self.log.last().expect("the log is not empty").clone();
        modify(&mut entry);
        self.log.push(entry);
    }

    pub(super) fn inject_plaintext(&mut self, text: &str) {
        self.replay_last(|entry| entry.body = Body { text: text.into(), ..Body::default() });
    }

    pub(super) fn log_contains(&self, text: &str) -> bool {
        self.log.iter().any(|entry| {
            let bytes = proto::frame::encode_body(entry.body.clone());
            bytes.windows(text.len()).any(|part| part == text.as_bytes())
        })
    }

    pub(super) fn log_is_empty(&self) -> bool {
        self.log.is_empty()
    }

    pub(super) fn has_keys(&self, index: usize) -> bool {
        self.devices[index].keys.has_keys(self.id)
    }

    pub(super) fn has_given_up(&self, index: usize) -> bool {
        self.devices[index].keys.has_given_up(self.id)
    }

    /// Returns one user id for each new device that the device at `index` has been told about since
    /// the last call.
    pub(super) fn take_new_devices(&mut self, index: usize) -> Vec<String> {
        let added = self.devices[index].keys.take_new_devices(self.id);
        self.persist(index);
        let mut announced = std::mem::take(&mut self.devices[index].announced);
        announced.extend(added.iter().map(|device| device.user.to_string()));
        announced
    }

    /// Makes the device send its next handshake, and alters the handshake with `tampering` before
    /// the log stores it.
    pub(super) fn send_tampered(&mut self, index: usize, tampering: Tampering) {
        self.tampering = Some(tampering);
        while self.tampering.is_some() {
            assert!(
                self.serve_request(index) | self.send_next(index),
                "the device has a handshake to send"
            );
        }
    }

    pub(super) fn blamed(&self, index: usize) -> &[String] {
        &self.devices[index].blamed
    }

    /// Whether the device has stored keys of a retired group.
    pub(super) fn has_retired_keys(&self, index: usize) -> bool {
        self.devices[index]
            .store
            .rows()
            .keys()
            .any(|(_, name)| name.windows(14).any(|part| part == b"synod/retired/"))
    }

    pub(super) fn set_drop_responses(&mut self, enabled: bool) {
        self.drop_responses = enabled;
    }

    pub(super) fn advance_time(&mut self, time: Duration) {
        self.now += time;
    }

    pub(super) fn device_count(&self) -> usize {
        self.devices.len()
    }

    pub(super) fn is_member(&self, index: usize) -> bool {
        let device = &self.devices[index];
        self.members.contains(&device.identity.user) && !device.is_signed_out
    }
}

impl Simulation {
    /// Like `send_next`, but does nothing if the device's user was removed or the device is signed
    /// out, because the cluster ignores such devices.
    pub(super) fn send_next_if_member(&mut self, index: usize) -> bool {
        self.is_member(index) && self.send_next(index)
    }

    /// Asserts that every member device has processed the whole log, emptied its outbox, blamed no
    /// sender, and decrypted every message except those from before it joined.
    pub(super) fn check_invariants(&self) {
        for (index, device) in
            self.devices.iter().enumerate().filter(|(index, _)| self.is_member(*index))
        {
            assert_eq!(device.cursor, self.log.len(), "device {index} is behind");
            assert!(device.outbox.is_empty(), "device {index} could not send all its messages");
            assert!(device.blamed.is_empty(), "device {index} rejected a valid handshake");
            let texts = self.texts(index);
            assert_eq!(texts.last().map(String::as_str), Some("the end"), "device {index}");
            let unreadable = self.unreadable(index);
            // If a user was removed and added again, their device can receive one message before it
            // learns that its keys are out of date. It cannot decrypt that message.
            let has_returned = self.joined_at.contains_key(&device.identity.user);
            let is_expected = |reason: &UnreadableReason| match reason {
                UnreadableReason::BeforeJoining => true,
                UnreadableReason::KeysUnavailable => has_returned,
                _ => false,
            };
            assert!(unreadable.iter().all(is_expected), "device {index}: {unreadable:?}");
            let messages = self.log.iter().filter(|entry| !entry.is_handshake()).count();
            assert_eq!(texts.len() + unreadable.len() + device.missed, messages);
        }
    }
}

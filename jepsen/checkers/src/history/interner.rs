//! Interns the names in a history (conversations, devices, users, error codes, assets) as small
//! integers.

use super::{ConversationRef, DeviceRef, ErrorCodeRef, InboxEntry, MessageEntry, OpValue, UserRef};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// What a name refers to. Each kind has its own ids.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum NameKind {
    Conversation,
    User,
    Device,
    Code,
    Asset,
}

impl NameKind {
    /// Users precede devices, because interning a device also interns its user.
    pub(super) const ALL: [Self; 5] =
        [Self::Conversation, Self::User, Self::Device, Self::Code, Self::Asset];
}

/// Maps names to integer ids and back.
///
/// A device's name has the form `user/device`, so the name also identifies its user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interner {
    conversations: NameTable,
    devices: NameTable,
    users: NameTable,
    codes: NameTable,
    assets: NameTable,
    device_users: Vec<UserRef>,
}

impl Interner {
    /// Interns a conversation id.
    pub fn conversation(&mut self, name: &str) -> ConversationRef {
        ConversationRef(self.conversations.intern(name))
    }

    /// Interns a user name.
    pub fn user(&mut self, name: &str) -> UserRef {
        UserRef(self.users.intern(name))
    }

    /// Interns a user's device.
    pub fn device(&mut self, user: &str, device: &str) -> DeviceRef {
        self.device_by_name(&format!("{user}/{device}"))
    }

    /// Interns a device by its full name, `user/device`.
    pub fn device_by_name(&mut self, name: &str) -> DeviceRef {
        let id = self.devices.intern(name);
        if id as usize == self.device_users.len() {
            let user = name.rsplit_once('/').map_or(name, |(user, _)| user);
            let user = self.user(user);
            self.device_users.push(user);
        }
        DeviceRef(id)
    }

    /// Interns an error code.
    pub fn code(&mut self, name: &str) -> ErrorCodeRef {
        ErrorCodeRef(self.codes.intern(name))
    }

    /// Interns an asset id.
    pub fn asset(&mut self, name: &str) -> u32 {
        self.assets.intern(name)
    }

    /// Returns the user who owns the device.
    pub fn user_of(&self, device: DeviceRef) -> UserRef {
        self.device_users.get(device.0 as usize).copied().unwrap_or(UserRef(u32::MAX))
    }

    /// Returns the id of a conversation.
    pub fn conversation_name(&self, conv: ConversationRef) -> &str {
        self.conversations.name(conv.0)
    }

    /// Returns the name of a device, as `user/device`.
    pub fn device_name(&self, device: DeviceRef) -> &str {
        self.devices.name(device.0)
    }

    /// Returns the number of interned conversations.
    pub fn conversations_len(&self) -> usize {
        self.conversations.names.len()
    }

    /// Interns a name of any kind.
    pub(super) fn intern(&mut self, kind: NameKind, name: &str) -> u32 {
        match kind {
            NameKind::Conversation => self.conversation(name).0,
            NameKind::User => self.user(name).0,
            NameKind::Device => self.device_by_name(name).0,
            NameKind::Code => self.code(name).0,
            NameKind::Asset => self.asset(name),
        }
    }

    /// Returns the names of one kind, indexed by id.
    pub(super) fn of_kind(&self, kind: NameKind) -> &[Box<str>] {
        match kind {
            NameKind::Conversation => &self.conversations.names,
            NameKind::User => &self.users.names,
            NameKind::Device => &self.devices.names,
            NameKind::Code => &self.codes.names,
            NameKind::Asset => &self.assets.names,
        }
    }

    /// Interns all names of `other` and returns the mapping from its ids to the ids in `self`.
    pub(crate) fn merge(&mut self, other: &Interner) -> IdMapping {
        IdMapping {
            conversations: other
                .conversations
                .names
                .iter()
                .map(|name| self.conversation(name))
                .collect(),
            devices: other.devices.names.iter().map(|name| self.device_by_name(name)).collect(),
            users: other.users.names.iter().map(|name| self.user(name)).collect(),
            codes: other.codes.names.iter().map(|name| self.code(name)).collect(),
            assets: other.assets.names.iter().map(|name| self.asset(name)).collect(),
        }
    }
}

/// The interned names of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct NameTable {
    names: Vec<Box<str>>,
    ids: HashMap<Box<str>, u32>,
}

impl NameTable {
    fn intern(&mut self, name: &str) -> u32 {
        if let Some(&id) = self.ids.get(name) {
            return id;
        }
        let id = u32::try_from(self.names.len()).expect("a run must have fewer than 2^32 names");
        self.names.push(name.into());
        self.ids.insert(name.into(), id);
        id
    }

    fn name(&self, id: u32) -> &str {
        self.names.get(id as usize).map_or("?", |name| name)
    }
}

/// Maps the ids of one interner to those of another.
pub(crate) struct IdMapping {
    conversations: Vec<ConversationRef>,
    devices: Vec<DeviceRef>,
    users: Vec<UserRef>,
    codes: Vec<ErrorCodeRef>,
    assets: Vec<u32>,
}

impl IdMapping {
    fn map_conversation(&self, conv: &mut ConversationRef) {
        *conv = self.conversations.get(conv.0 as usize).copied().unwrap_or(*conv);
    }

    fn map_device(&self, device: &mut DeviceRef) {
        *device = self.devices.get(device.0 as usize).copied().unwrap_or(*device);
    }

    fn map_user(&self, user: &mut UserRef) {
        *user = self.users.get(user.0 as usize).copied().unwrap_or(*user);
    }

    fn error(&self, error: &mut Option<ErrorCodeRef>) {
        if let Some(code) = error {
            *code = self.codes.get(code.0 as usize).copied().unwrap_or(*code);
        }
    }

    fn asset(&self, asset: &mut u32) {
        *asset = self.assets.get(*asset as usize).copied().unwrap_or(*asset);
    }

    fn entries(&self, entries: &mut [MessageEntry]) {
        entries.iter_mut().for_each(|entry| self.map_device(&mut entry.from));
    }

    /// Rewrites all ids in one op.
    pub(crate) fn apply(&self, value: &mut OpValue) {
        match value {
            OpValue::Send { conv, device, error, .. }
            | OpValue::Confirm { conv, device, error, .. }
            | OpValue::Change { conv, device, error, .. } => {
                self.map_conversation(conv);
                self.map_device(device);
                self.error(error);
            }
            OpValue::Deliver { conv, device, from, .. } => {
                self.map_conversation(conv);
                self.map_device(device);
                self.map_device(from);
            }
            OpValue::Read { conv, device, entries, error, .. } => {
                self.map_conversation(conv);
                self.map_device(device);
                self.error(error);
                self.entries(entries);
            }
            OpValue::FinalRead { conv, entries, .. } => {
                self.map_conversation(conv);
                self.entries(entries);
            }
            OpValue::Status { conv, device, .. }
            | OpValue::Cursor { conv, device, .. }
            | OpValue::KeyCommit { conv, device, .. }
            | OpValue::DeliverChange { conv, device, .. } => {
                self.map_conversation(conv);
                self.map_device(device);
            }
            OpValue::Create { conv, by, members, error, .. } => {
                self.map_conversation(conv);
                self.map_device(by);
                self.error(error);
                members.iter_mut().for_each(|user| self.map_user(user));
            }
            OpValue::ChangeMembers { conv, by, add, remove, error, .. } => {
                self.map_conversation(conv);
                self.map_device(by);
                self.error(error);
                add.iter_mut().chain(remove).for_each(|user| self.map_user(user));
            }
            OpValue::Connect { device, .. }
            | OpValue::Disconnect { device, .. }
            | OpValue::CaughtUp { device, .. } => self.map_device(device),
            OpValue::Inbox { user, entries } => {
                self.map_user(user);
                entries.iter_mut().for_each(|InboxEntry { conv, .. }| self.map_conversation(conv));
            }
            OpValue::Presence { observer, user, .. } => {
                self.map_device(observer);
                self.map_user(user);
            }
            OpValue::Owner { conv, .. }
            | OpValue::FeedMessage { conv, .. }
            | OpValue::MessageEpoch { conv, .. }
            | OpValue::FinalChange { conv, .. }
            | OpValue::FinalContent { conv, .. } => self.map_conversation(conv),
            OpValue::AssetReference { conv, asset, .. } => {
                self.map_conversation(conv);
                self.asset(asset);
            }
            OpValue::Upload { asset, .. } | OpValue::Fetch { asset, .. } => self.asset(asset),
            OpValue::Leader { .. }
            | OpValue::FeedPoll
            | OpValue::FeedEnd
            | OpValue::Digest { .. }
            | OpValue::SecretScan { .. }
            | OpValue::Fault { .. } => {}
        }
    }
}

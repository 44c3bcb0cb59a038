//! The building blocks of keys: the kind bytes, a builder and a reader. The other submodules of
//! `keys` combine them into the actual keys.

use std::ops::Range;

use bytes::Bytes;
use chat::{ConversationId, DeviceId, MessageId, UserId};

use crate::{DecodeError, wire};

/// The prefix of rows that belong to no slot. It sorts after all slots.
pub(super) const RESERVED: u16 = 0xFFFF;

/// Conversation state: head, members, producers and cursors.
pub(super) const STATE: u8 = 0x10;
/// Messages.
pub(super) const MESSAGE: u8 = 0x20;
/// The message id index.
pub(super) const MESSAGE_REF: u8 = 0x30;
/// The attachment index.
pub(super) const ATTACHMENT: u8 = 0x38;
/// User rows: account, devices, conversation list, settings and push registrations.
pub(super) const USER: u8 = 0x40;
/// Changes, overlays and the change id index.
pub(super) const CHANGES: u8 = 0x50;
/// Asset records and storage accounting.
pub(super) const ASSETS: u8 = 0x60;

/// The index of users who have push registrations.
pub(super) const PUSH_USER: u8 = 0x70;

/// The conversations that users were in and that are not on their lists.
pub(super) const FORMER_LINK: u8 = 0xd0;

/// The index of users with pending cleanup.
pub(super) const PENDING_CLEANUP: u8 = 0xd1;

/// The index of conversations that have a retention period.
pub(super) const RETENTION: u8 = 0x80;

/// The MLS group info of encrypted conversations.
pub(super) const GROUP_INFO: u8 = 0x90;

/// The avatars of users.
pub(super) const AVATAR: u8 = 0xb4;

/// The custom data of groups.
pub(super) const GROUP_CUSTOM: u8 = 0xb8;

/// The asset grant fences of conversations.
pub(super) const FENCE: u8 = 0xa0;

/// The claims on user and group ids.
pub(super) const NAME_CLAIM: u8 = 0xa8;

/// The webhooks of the event feed.
pub(super) const WEBHOOKS: u8 = 0xc0;

/// The departures, the index of banned users and the revoked invitations of groups.
pub(super) const DEPARTURE: u8 = 0xc8;
pub(super) const BAN: u8 = 0xc9;
pub(super) const REVOKED_INVITATIONS: u8 = 0xca;

/// Reports, each user's open ones, and the latest number. Only in [`chat::REPORTS_SLOT`].
pub(super) const REPORT: u8 = 0xcb;
pub(super) const OPEN_REPORTS: u8 = 0xcc;
pub(super) const LAST_REPORT: u8 = 0xcd;

/// The state and the entries of key backups.
pub(super) const KEY_BACKUP: u8 = 0xe8;

/// Kinds under [`RESERVED`].
pub(super) const APPLIED: u8 = 0x01;
pub(super) const OUTBOX: u8 = 0x02;
pub(super) const STAGING: u8 = 0x03;
pub(super) const INSTALLING: u8 = 0x04;
pub(super) const CLUSTER_CONFIG: u8 = 0x05;
pub(super) const SCRUB: u8 = 0x06;
pub(super) const AUDIT: u8 = 0x07;
pub(super) const FEED: u8 = 0x08;

/// Subkinds of [`STATE`].
pub(super) const HEAD: u8 = 0x00;
pub(super) const MEMBER: u8 = 0x01;
pub(super) const PRODUCER: u8 = 0x02;
pub(super) const CURSOR: u8 = 0x03;
pub(super) const BLOCKS: u8 = 0x04;
pub(super) const RECEIPTS: u8 = 0x05;
pub(super) const USER_RECORD: u8 = 0x07;
/// This and higher subkinds are not loaded with the conversation.
pub(super) const CHANNEL_MEMBER: u8 = 0x80;
pub(super) const CHANNEL_USAGE: u8 = 0x81;

/// Subkinds of [`CHANGES`].
pub(super) const CHANGE: u8 = 0x00;
pub(super) const OVERLAY: u8 = 0x01;
pub(super) const CHANGE_REF: u8 = 0x02;

/// Subkinds of [`USER`].
pub(super) const ACCOUNT: u8 = 0x00;
pub(super) const DEVICE: u8 = 0x01;
pub(super) const LINK: u8 = 0x02;
pub(super) const SETTINGS: u8 = 0x10;
pub(super) const PUSH_REGISTRATION: u8 = 0x18;
pub(super) const PUSH_NOTIFICATION: u8 = 0x19;
pub(super) const PUSH_MARK: u8 = 0x1a;
pub(super) const DEAD_LETTER: u8 = 0x1b;
pub(super) const BLOCK_LIST: u8 = 0x20;

/// Subkinds of [`ASSETS`].
pub(super) const ASSET: u8 = 0x00;
pub(super) const STORAGE: u8 = 0x01;

/// Subkinds of [`STORAGE`], after the user id.
pub(super) const USAGE: u8 = 0x00;
pub(super) const CHARGE: u8 = 0x01;

/// Terminates a string inside a key. No id contains this byte.
const TERMINATOR: u8 = 0;

/// Initial buffer capacity. It is less than twice the length of most keys, so
/// [`wire::shrink_to_bytes`] can shrink the buffer in place.
const KEY_CAPACITY: usize = 32;

/// Builds a key by appending its components.
pub(super) struct KeyBuilder(Vec<u8>);

impl KeyBuilder {
    pub(super) fn slot(slot: u16, kind: u8) -> KeyBuilder {
        KeyBuilder::with_capacity(slot, kind, KEY_CAPACITY)
    }

    fn with_capacity(slot: u16, kind: u8, capacity: usize) -> KeyBuilder {
        let mut key = Vec::with_capacity(capacity);
        key.extend_from_slice(&slot.to_be_bytes());
        key.push(kind);
        KeyBuilder(key)
    }

    pub(super) fn reserved(kind: u8) -> KeyBuilder {
        KeyBuilder::slot(RESERVED, kind)
    }

    pub(super) fn conversation(kind: u8, id: ConversationId) -> KeyBuilder {
        KeyBuilder::slot(id.slot(), kind).bytes(&id.as_bytes()[2..])
    }

    /// Starts a conversation key followed by a string, and reserves space for the string up front.
    pub(super) fn conversation_with_text(kind: u8, id: ConversationId, text: &str) -> KeyBuilder {
        let key = KeyBuilder::with_capacity(id.slot(), kind, KEY_CAPACITY + text.len());
        key.bytes(&id.as_bytes()[2..]).text(text)
    }

    pub(super) fn user(id: &UserId) -> KeyBuilder {
        KeyBuilder::slot(id.slot(), USER).text(id.as_str())
    }

    pub(super) fn byte(mut self, byte: u8) -> KeyBuilder {
        self.0.push(byte);
        self
    }

    pub(super) fn u32(self, number: u32) -> KeyBuilder {
        self.bytes(&number.to_be_bytes())
    }

    pub(super) fn u64(self, number: u64) -> KeyBuilder {
        self.bytes(&number.to_be_bytes())
    }

    pub(super) fn bytes(mut self, bytes: &[u8]) -> KeyBuilder {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Appends a string and its terminator, so that more components can follow and no encoded
    /// string is a prefix of another.
    pub(super) fn text(self, text: &str) -> KeyBuilder {
        debug_assert!(!text.as_bytes().contains(&TERMINATOR), "ids must not contain a zero byte");
        self.bytes(text.as_bytes()).byte(TERMINATOR)
    }

    pub(super) fn finish(self) -> Bytes {
        wire::shrink_to_bytes(self.0)
    }

    /// Returns the range of all keys that start with the bytes appended so far.
    pub(super) fn prefix_range(self) -> Range<Bytes> {
        let end = successor(&self.0);
        self.finish()..end
    }
}

/// Returns the smallest key that sorts after every key starting with `prefix`. An empty or all-0xFF
/// prefix has no such key; 16 bytes of 0xFF, which sort after every real key, are returned instead.
pub(super) fn successor(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xFF {
            end.push(last + 1);
            return Bytes::from(end);
        }
    }
    Bytes::from_static(&[0xFF; 16])
}

/// Reads the components of a key from left to right.
pub(super) struct KeyReader<'a> {
    rest: &'a [u8],
    field: &'static str,
}

impl<'a> KeyReader<'a> {
    pub(super) fn new(key: &'a [u8], field: &'static str) -> KeyReader<'a> {
        KeyReader { rest: key, field }
    }

    pub(super) fn error(&self, reason: &str) -> DecodeError {
        DecodeError::new(self.field, reason)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (head, rest) =
            self.rest.split_first_chunk::<N>().ok_or_else(|| self.error("the key is too short"))?;
        self.rest = rest;
        Ok(*head)
    }

    pub(super) fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_be_bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_be_bytes)
    }

    pub(super) fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_be_bytes)
    }

    pub(super) fn expect(&mut self, byte: u8) -> Result<(), DecodeError> {
        match self.array::<1>()? {
            [found] if found == byte => Ok(()),
            _ => Err(self.error("unexpected key kind")),
        }
    }

    /// Reads the slot, the kind byte and the remaining 14 bytes of a conversation id.
    pub(super) fn conversation(&mut self, kind: u8) -> Result<ConversationId, DecodeError> {
        let mut id = [0; 16];
        id[..2].copy_from_slice(&self.array::<2>()?);
        self.expect(kind)?;
        id[2..].copy_from_slice(&self.array::<14>()?);
        ConversationId::from_bytes(&id).map_err(DecodeError::for_field(self.field))
    }

    /// Reads a full 16-byte conversation id.
    pub(super) fn conversation_id(&mut self) -> Result<ConversationId, DecodeError> {
        let id: [u8; 16] = self.array()?;
        ConversationId::from_bytes(&id).map_err(DecodeError::for_field(self.field))
    }

    /// Reads the slot, the [`USER`] kind byte and the user id.
    pub(super) fn user(&mut self) -> Result<UserId, DecodeError> {
        let slot = self.u16()?;
        self.expect(USER)?;
        self.user_in_slot(slot)
    }

    /// Reads the slot, the given kind byte and the user id.
    pub(super) fn user_with_kind(&mut self, kind: u8) -> Result<UserId, DecodeError> {
        let slot = self.u16()?;
        self.expect(kind)?;
        self.user_in_slot(slot)
    }

    /// Reads the prefix of a storage accounting key: the slot, both kind bytes and the user id.
    pub(super) fn storage_user(&mut self) -> Result<UserId, DecodeError> {
        let slot = self.u16()?;
        self.expect(ASSETS)?;
        self.expect(STORAGE)?;
        self.user_in_slot(slot)
    }

    fn user_in_slot(&mut self, slot: u16) -> Result<UserId, DecodeError> {
        let user = UserId::parse(self.text()?).map_err(DecodeError::for_field(self.field))?;
        if user.slot() == slot {
            Ok(user)
        } else {
            Err(self.error("the slot does not match the user id"))
        }
    }

    pub(super) fn reserved(&mut self, kind: u8) -> Result<(), DecodeError> {
        if self.u16()? != RESERVED {
            return Err(self.error("expected the reserved prefix, found a slot"));
        }
        self.expect(kind)
    }

    pub(super) fn device(&mut self) -> Result<DeviceId, DecodeError> {
        self.u64().map(DeviceId)
    }

    pub(super) fn message_id(&mut self) -> Result<MessageId, DecodeError> {
        MessageId::parse(self.text()?).map_err(DecodeError::for_field(self.field))
    }

    fn text(&mut self) -> Result<&'a str, DecodeError> {
        let end = self.rest.iter().position(|byte| *byte == TERMINATOR);
        let end = end.ok_or_else(|| self.error("unterminated string"))?;
        let (text, rest) = (&self.rest[..end], &self.rest[end + 1..]);
        self.rest = rest;
        std::str::from_utf8(text).map_err(DecodeError::for_field(self.field))
    }

    pub(super) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    /// Returns `value` if the entire key was read.
    pub(super) fn finish<T>(&self, value: T) -> Result<T, DecodeError> {
        if self.rest.is_empty() { Ok(value) } else { Err(self.error("the key is too long")) }
    }
}

//! Writes and reads keys according to their [`Layout`].

use std::error::Error;
use std::ops::Range;

use bytes::{Buf as _, Bytes};
use chat::{
    AssetId, BackupEntryId, ChangeNumber, ConversationId, DeviceId, ListIndex, ListVersion,
    MessageId, MessageIdHash, PushAddress, PushId, Seq, Tag, Timestamp, UserId,
};
use cluster_config::GroupId;

use super::{AuditId, EditableField, Kind, TaggedGroup, prefix_end};
use crate::{DecodeError, wire};

const SLOT_LEN: usize = 2;

/// Terminates a string inside a key. No id contains this byte.
const TERMINATOR: u8 = 0;

/// One entry of the table of keys.
pub(super) struct Layout {
    /// The name of the key in errors.
    pub(super) name: &'static str,
    /// The fixed slot of the key. `None` means that the key is in the slot of its first field,
    /// which is the row's owner.
    pub(super) slot: Option<u16>,
    /// The literal bytes between the slot and the first field.
    pub(super) prefix: &'static [u8],
    /// Each field, with the literal bytes that follow it.
    pub(super) fields: &'static [(Encoding, &'static [u8])],
}

/// How the bytes of a field appear in a key.
#[derive(Clone, Copy)]
pub(super) enum Encoding {
    /// This many bytes.
    Fixed(usize),
    /// A field of this many bytes, whose first bytes hold a slot number.
    ///
    /// If this field is the row's owner (the conversation, user or asset that determines the row's
    /// slot), the key already starts with the same slot. The field is then stored without those
    /// first bytes.
    SlotPrefixed(usize),
    /// A string followed by a terminator. The terminator lets more fields follow, and ensures that
    /// no encoded string is a prefix of another.
    Terminated,
    /// The rest of the key.
    Trailing,
}

/// A field that has been located in a key, but not validated.
#[derive(Clone, Copy, Default)]
pub(super) struct RawField<'a> {
    pub(super) bytes: &'a [u8],
    /// The slot of the key, if this field is the row's owner (the conversation, user or asset that
    /// determines the slot).
    slot: Option<u16>,
}

impl Layout {
    fn is_owner(&self, index: usize) -> bool {
        index == 0 && self.slot.is_none()
    }

    /// Returns the encoding of a field, adjusted for its position in the key.
    fn encoding(&self, index: usize) -> Encoding {
        let (encoding, suffix) = self.fields[index];
        let ends_key = index + 1 == self.fields.len() && suffix.is_empty();
        match encoding {
            _ if self.is_owner(index) => encoding,
            Encoding::SlotPrefixed(len) => Encoding::Fixed(len),
            Encoding::Terminated if ends_key => Encoding::Trailing,
            _ => encoding,
        }
    }

    /// Splits `key` into its `N` fields, or returns `None` if it has another layout. This neither
    /// allocates nor hashes, so `parse` can try every layout that has the key's kind byte.
    pub(super) fn split<'a, const N: usize>(&self, key: &'a [u8]) -> Option<[RawField<'a>; N]> {
        let (slot, rest) = key.split_first_chunk()?;
        let slot = u16::from_be_bytes(*slot);
        let mut rest = rest.strip_prefix(self.prefix)?;
        let mut fields = [RawField::default(); N];
        for (index, (_, suffix)) in self.fields.iter().enumerate() {
            let (bytes, after) = match self.encoding(index) {
                Encoding::Fixed(len) => rest.split_at_checked(len)?,
                Encoding::SlotPrefixed(len) => rest.split_at_checked(len - SLOT_LEN)?,
                Encoding::Terminated => {
                    let end = rest.iter().position(|byte| *byte == TERMINATOR)?;
                    (&rest[..end], &rest[end + 1..])
                }
                Encoding::Trailing => rest.split_at(rest.len()),
            };
            fields[index] = RawField { bytes, slot: self.is_owner(index).then_some(slot) };
            rest = after.strip_prefix(*suffix)?;
        }
        (rest.is_empty() && self.slot.is_none_or(|fixed| fixed == slot)).then_some(fields)
    }

    /// Returns the error for a key that [`Self::split`] refuses.
    pub(super) fn mismatch(&self) -> DecodeError {
        DecodeError::new(self.name, "unexpected kind or wrong length")
    }

    pub(super) fn decode<F: Field>(&self, raw: RawField<'_>) -> Result<F::Owned, DecodeError> {
        F::decode(raw).map_err(DecodeError::for_field(self.name))
    }
}

/// Builds a key, or the start of one, by appending its fields in order.
pub(super) struct KeyBuilder {
    layout: &'static Layout,
    key: Vec<u8>,
    next_field: usize,
}

impl KeyBuilder {
    pub(super) fn new(kind: Kind) -> Self {
        /// The default capacity for fields. It is enough for the start and end keys of most ranges.
        const FIELDS_LEN: usize = 26;
        Self::with_capacity(kind, FIELDS_LEN)
    }

    /// Creates a builder with space for `fields_len` bytes of fields. Only a small part of the
    /// buffer remains unused, so [`wire::shrink_to_bytes`] can shrink the buffer in place.
    pub(super) fn with_capacity(kind: Kind, fields_len: usize) -> Self {
        /// Enough for the literal bytes and terminators of any key.
        const LITERALS_LEN: usize = 4;
        let layout = kind.layout();
        let mut key = Vec::with_capacity(SLOT_LEN + LITERALS_LEN + fields_len);
        key.extend_from_slice(&layout.slot.unwrap_or_default().to_be_bytes());
        key.extend_from_slice(layout.prefix);
        Self { layout, key, next_field: 0 }
    }

    /// Sets the key's slot explicitly. If the key has no fixed slot, its first field names the
    /// row's owner, and appending that field also sets the slot.
    pub(super) fn in_slot(mut self, slot: u16) -> Self {
        self.key[..SLOT_LEN].copy_from_slice(&slot.to_be_bytes());
        self
    }

    /// Appends the next field and the literal bytes that follow it.
    pub(super) fn field(self, value: impl Field) -> Self {
        let (_, suffix) = self.layout.fields[self.next_field];
        self.field_without_suffix(value).bytes(suffix)
    }

    /// Appends the next field without the literal bytes that follow it. This builds a prefix that
    /// several kinds of key share.
    pub(super) fn field_without_suffix(mut self, value: impl Field) -> Self {
        let index = self.next_field;
        self.next_field += 1;
        if self.layout.is_owner(index) {
            self = self.in_slot(value.owner_slot().expect("a key has a fixed slot or an owner"));
        }
        let bytes = value.key_bytes();
        let bytes = bytes.as_ref();
        match self.layout.encoding(index) {
            Encoding::Fixed(_) | Encoding::Trailing => self.bytes(bytes),
            Encoding::SlotPrefixed(_) => self.bytes(&bytes[SLOT_LEN..]),
            Encoding::Terminated => {
                debug_assert!(!bytes.contains(&TERMINATOR), "ids must not contain a zero byte");
                self.bytes(bytes).bytes(&[TERMINATOR])
            }
        }
    }

    pub(super) fn bytes(mut self, bytes: &[u8]) -> Self {
        self.key.extend_from_slice(bytes);
        self
    }

    pub(super) fn finish(self) -> Bytes {
        wire::shrink_to_bytes(self.key)
    }

    /// Returns the range of all keys that start with the bytes appended so far.
    pub(super) fn prefix_range(self) -> Range<Bytes> {
        let end = prefix_end(&self.key);
        self.finish()..end
    }

    /// Returns the part of [`Self::prefix_range`] in which the last field sorts after `after`.
    pub(super) fn range_after(self, after: Option<impl Field>) -> Range<Bytes> {
        let Some(after) = after else { return self.prefix_range() };
        let end = prefix_end(&self.key);
        self.field(after).bytes(&[0]).finish()..end
    }
}

/// A type that can be a field of a key. It is implemented for the form that the key builders
/// accept, such as `&UserId`.
pub(super) trait Field {
    type Owned;
    const ENCODING: Encoding;

    /// Returns the slot of the rows that this value owns, if its type can own rows.
    fn owner_slot(&self) -> Option<u16> {
        None
    }

    /// Returns bytes that sort like the value.
    fn key_bytes(&self) -> impl AsRef<[u8]>;

    fn decode(raw: RawField<'_>) -> Result<Self::Owned, Box<dyn Error>>;
}

/// Implements [`Field`] from a list of `type => owned type, encoding, to bytes, from bytes`. If a
/// type can own rows, its entry ends with a function that returns the value's slot.
macro_rules! fields {
    ($(
        $Type:ty => $Owned:ty, $encoding:expr,
        |$value:ident| $encode:expr, |$raw:ident| $decode:expr $(, $slot:path)?;
    )*) => {$(
        impl Field for $Type {
            type Owned = $Owned;
            const ENCODING: Encoding = $encoding;

            $(fn owner_slot(&self) -> Option<u16> {
                Some($slot(self))
            })?

            fn key_bytes(&self) -> impl AsRef<[u8]> {
                let $value = self;
                $encode
            }

            fn decode($raw: RawField<'_>) -> Result<$Owned, Box<dyn Error>> {
                let value = $decode;
                $(if $raw.slot.is_some_and(|slot| slot != $slot(&value)) {
                    return Err("the slot does not match the id".into());
                })?
                Ok(value)
            }
        }
    )*};
}

fields! {
    ConversationId => Self, Encoding::SlotPrefixed(16),
        |id| id.as_bytes(), |raw| Self::from_bytes(&raw.with_slot())?, ConversationId::slot;
    AssetId => Self, Encoding::Fixed(16),
        |id| id.as_bytes(), |raw| Self::from_bytes(raw.bytes)?, AssetId::slot;
    PushAddress => Self, Encoding::Fixed(32),
        |address| address.0, |raw| Self(raw.bytes.try_into()?), PushAddress::slot;
    &UserId => UserId, Encoding::Terminated,
        |id| id.as_str(), |raw| UserId::parse(str::from_utf8(raw.bytes)?)?, UserId::slot;
    &MessageId => MessageId, Encoding::Terminated,
        |id| id.as_str(), |raw| MessageId::parse(str::from_utf8(raw.bytes)?)?;
    &Tag => Tag, Encoding::Terminated,
        |tag| tag.as_str(), |raw| Tag::parse(str::from_utf8(raw.bytes)?)?;
    &TaggedGroup => TaggedGroup, Encoding::Trailing,
        |it| [it.tag.as_str(), it.group.as_str()].join("\0"),
        |raw| TaggedGroup::parse(raw.bytes)?, TaggedGroup::slot;
    MessageIdHash => Self, Encoding::Fixed(10), |hash| hash.0, |raw| Self(raw.bytes.try_into()?);
    EditableField => Self, Encoding::Fixed(1), |field| [*field as u8],
        |raw| Self::ALL.into_iter().find(|it| raw.bytes == [*it as u8]).ok_or("unknown field")?;
    ListIndex => Self, Encoding::Fixed(1), |index| [*index as u8],
        |raw| Self::ALL.into_iter().find(|it| raw.bytes == [*it as u8]).ok_or("unknown index")?;
    &BackupEntryId => BackupEntryId, Encoding::Trailing,
        |id| id.as_str(), |raw| BackupEntryId::parse(str::from_utf8(raw.bytes)?)?;
    &[u8] => Vec<u8>, Encoding::Trailing, |bytes| *bytes, |raw| raw.bytes.to_vec();
    u64 => Self, Encoding::Fixed(8), |n| n.to_be_bytes(), |raw| raw.u64()?;
    Seq => Self, Encoding::Fixed(8), |n| n.0.to_be_bytes(), |raw| Self(raw.u64()?);
    ChangeNumber => Self, Encoding::Fixed(8), |n| n.0.to_be_bytes(), |raw| Self(raw.u64()?);
    Timestamp => Self, Encoding::Fixed(8), |n| n.0.to_be_bytes(), |raw| Self(raw.u64()?);
    ListVersion => Self, Encoding::Fixed(8), |n| n.0.to_be_bytes(), |raw| Self(raw.u64()?);
    DeviceId => Self, Encoding::Fixed(8), |id| id.0.to_be_bytes(), |raw| Self(raw.u64()?);
    PushId => Self, Encoding::Fixed(8), |id| id.0.to_be_bytes(), |raw| Self(raw.u64()?);
    GroupId => Self, Encoding::Fixed(4),
        |id| id.0.to_be_bytes(), |raw| Self(u32::from_be_bytes(raw.bytes.try_into()?));
}

impl Field for AuditId {
    type Owned = Self;
    const ENCODING: Encoding = Encoding::Fixed(20);

    fn key_bytes(&self) -> impl AsRef<[u8]> {
        let Self { at_ms, index, command } = self;
        [&at_ms.to_be_bytes()[..], &index.to_be_bytes(), &command.to_be_bytes()].concat()
    }

    fn decode(raw: RawField<'_>) -> Result<Self, Box<dyn Error>> {
        let mut bytes = raw.bytes;
        let at_ms = bytes.try_get_u64()?;
        let index = bytes.try_get_u64()?;
        Ok(Self { at_ms, index, command: bytes.try_get_u32()? })
    }
}

impl RawField<'_> {
    fn u64(self) -> Result<u64, Box<dyn Error>> {
        Ok(u64::from_be_bytes(self.bytes.try_into()?))
    }

    /// Returns all 16 bytes of a conversation id. If the id is the row's owner, the field lacks the
    /// id's leading slot bytes, and they are restored from the key's slot.
    fn with_slot(self) -> [u8; 16] {
        let mut id = [0; 16];
        id[..SLOT_LEN].copy_from_slice(&self.slot.unwrap_or_default().to_be_bytes());
        id[16 - self.bytes.len()..].copy_from_slice(self.bytes);
        id
    }
}

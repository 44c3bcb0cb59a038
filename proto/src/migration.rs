//! Converts the rows of version 0.1 (decision 0094).
//!
//! Replicas may have stopped at different log indexes. So converting and then applying an entry of
//! 0.1 must give the same bytes as applying it with 0.1 and then converting.
//!
//! | Row of 0.1 | Becomes |
//! | --- | --- |
//! | An expired message | Nothing; the last one of a conversation becomes its chain checkpoint |
//! | A message id | A hash of the id, with the seq and, if expired, the time and order |
//! | A reaction in the change log | The same without its text |
//! | The id of a reaction or deletion | The same without its digest and time |
//! | A patch | A row for each edited field, and one for the rest |

use std::collections::BTreeMap;

use bytes::Bytes;
use chat::{ConversationId, DeviceId, MessageIdHash, Seq};
use cluster_config::GroupId;

use crate::keys::{self, EditableField, Key};
use crate::row::{self, MessageRef, StoredChange};
use crate::{DecodeError, convert};

/// Converts all rows of a node or of a shard, which it must be given in ascending order of key.
///
/// It remembers one seq for each conversation of the current slot. Rows need not be consistent with
/// each other: those of a half-installed snapshot or a half-deleted slot are converted too.
#[derive(Debug, Default)]
pub struct RowConverter {
    /// The Raft group whose staged snapshot is being converted, if any.
    staged_for: Option<GroupId>,
    /// The last expired message of the conversations of one slot that have any.
    expired: BTreeMap<ConversationId, Seq>,
}

impl RowConverter {
    /// Returns the rows that replace one row. They are in its slot or staged snapshot, but may sort
    /// before earlier results.
    ///
    /// # Errors
    /// If a row that has to be converted is malformed.
    pub fn convert(
        &mut self,
        key: Bytes,
        value: Bytes,
    ) -> Result<Vec<(Bytes, Bytes)>, DecodeError> {
        let Ok((group, final_key)) = keys::decode_staging(&key) else {
            return self.convert_row(key, value);
        };
        if self.staged_for.replace(group) != Some(group) {
            self.expired.clear();
        }
        let rows = self.convert_row(key.slice_ref(final_key), value)?;
        Ok(rows.into_iter().map(|(key, value)| (keys::staging(group, &key), value)).collect())
    }

    fn convert_row(
        &mut self,
        key: Bytes,
        value: Bytes,
    ) -> Result<Vec<(Bytes, Bytes)>, DecodeError> {
        // A `Key::MessageRef`, whose form of 0.1 no longer parses.
        if let [high, low, 0x30, rest @ ..] = &key[..] {
            return Ok(vec![self.convert_message_ref([*high, *low], rest, &value)?]);
        }
        Ok(match keys::parse(&key) {
            Ok(Key::Head(id)) => {
                if self.expired.keys().next().is_some_and(|other| other.slot() != id.slot()) {
                    self.expired.clear();
                }
                let expired = row::decode_head(&value)?.expired;
                self.expired.extend((expired > Seq(0)).then_some((id, expired)));
                vec![(key, value)]
            }
            Ok(Key::Message(id, seq)) if seq < self.expired_up_to(id) => Vec::new(),
            Ok(Key::Message(id, seq)) if seq == self.expired_up_to(id) => {
                let chain = row::decode_message(id, seq, &value)?.chain;
                vec![(keys::chain_checkpoint(id), row::encode_chain_checkpoint(&chain))]
            }
            Ok(Key::Change(id, number)) => {
                let change = row::decode_change(id, number, &value)?.change;
                vec![(key, row::encode_change(&StoredChange::new(change, None)))]
            }
            Ok(Key::ChangeRef(..)) => {
                vec![(key, row::encode_change_ref(&row::decode_change_ref(&value)?))]
            }
            Ok(Key::MessagePatch(id, seq)) => {
                let mut patch = row::decode_patch(&value)?;
                let mut rows = Vec::new();
                for field in EditableField::ALL {
                    let value = row::take_edited_field(&mut patch, field);
                    rows.extend(value.map(|value| (keys::edited_field(id, seq, field), value)));
                }
                rows.push((key, row::encode_patch(&patch)));
                rows
            }
            _ => vec![(key, value)],
        })
    }

    /// `fields` are the rest of the conversation id, the message id, a zero byte and the device.
    fn convert_message_ref(
        &self,
        slot: [u8; 2],
        fields: &[u8],
        value: &[u8],
    ) -> Result<(Bytes, Bytes), DecodeError> {
        const FIELD: &str = "key.message_ref";
        let malformed = || DecodeError::new(FIELD, "not a key of version 0.1");
        let (id, rest) = fields.split_at_checked(14).ok_or_else(malformed)?;
        let (rest, device) = rest.split_last_chunk().ok_or_else(malformed)?;
        let message_id = rest.strip_suffix(&[0]).ok_or_else(malformed)?;
        let message_id = str::from_utf8(message_id).map_err(DecodeError::for_field(FIELD))?;
        let id = ConversationId::from_bytes(&[&slot[..], id].concat())
            .map_err(DecodeError::for_field(FIELD))?;
        let hash = MessageIdHash::new(id, &convert::message_id(FIELD, message_id)?);
        let key = keys::message_ref(id, hash, DeviceId(u64::from_be_bytes(*device)));
        // Every value of 0.1 has the fields of an expired message.
        let mut message_ref = row::decode_message_ref(value)?;
        if message_ref.seq() > self.expired_up_to(id) {
            message_ref = MessageRef::Stored(message_ref.seq());
        }
        Ok((key, row::encode_message_ref(&message_ref)))
    }

    fn expired_up_to(&self, id: ConversationId) -> Seq {
        self.expired.get(&id).copied().unwrap_or_default()
    }
}

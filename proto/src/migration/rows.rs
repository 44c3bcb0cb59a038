//! Converts the rows of version 0.1 to the current format (decision 0094).
//!
//! Replicas may have stopped at different log indexes, so one may apply a log entry before the
//! conversion and another after it. Both orders must give the same bytes: converting and then
//! applying an entry of 0.1, or applying it with 0.1 and then converting.
//!
//! | Row of 0.1 | Becomes |
//! | --- | --- |
//! | An expired message | Nothing; the last one of a conversation becomes its chain checkpoint |
//! | A message id | A hash of the id, with the seq and, if expired, the time and order |
//! | A reaction in the change log | The same without its text |
//! | The id of a reaction or deletion | The same without its digest and time |
//! | A patch | A row for each edited field, and one for the rest |
//! | A head | The same; unless it is a channel's, the conversation is active (decision 0096) |
//! | A live message | The same, and an item of the unread index |
//! | A list entry | The same, and its index row |

use std::collections::BTreeMap;

use bytes::Bytes;
use chat::{ConversationHead, ConversationId, DeviceId, Message, MessageIdHash, Seq, UnreadBlock};
use cluster_config::GroupId;

use crate::keys::{self, EditableField, Key};
use crate::row::{self, Activity, MessageRef, StoredChange};
use crate::{DecodeError, convert};

/// Converts all rows of a node or of a shard. The caller must pass the rows in ascending key order.
///
/// Between rows, the converter remembers three seqs from the head of each conversation in the
/// current slot. The rows need not be consistent with each other: those of a half-installed
/// snapshot or a half-deleted slot are converted too.
#[derive(Debug, Default)]
pub struct RowConverter {
    /// The Raft group whose staged snapshot is being converted, if any.
    staged_for: Option<GroupId>,
    /// For each conversation in the current slot, the seqs that the converter read from its head
    /// row.
    heads: BTreeMap<ConversationId, HeadSeqs>,
    /// The block of the unread index that is being filled, with its key. The last converted message
    /// was added to this block.
    block: Option<(Bytes, UnreadBlock)>,
}

/// What the converter remembers of a conversation's head.
#[derive(Clone, Copy, Debug, Default)]
struct HeadSeqs {
    expired: Seq,
    imported: Seq,
    last: Seq,
}

impl RowConverter {
    /// Returns the rows that replace one row. They are in the same slot or staged snapshot as that
    /// row, but may sort before rows that earlier calls returned.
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
            self.heads.clear();
        }
        let rows = self.convert_row(key.slice_ref(final_key), value)?;
        Ok(rows.into_iter().map(|(key, value)| (keys::staging(group, &key), value)).collect())
    }

    fn convert_row(
        &mut self,
        key: Bytes,
        value: Bytes,
    ) -> Result<Vec<(Bytes, Bytes)>, DecodeError> {
        // This is a `Key::MessageRef`. It is matched by hand, because `keys::parse` no longer
        // accepts the layout of version 0.1.
        if let [high, low, 0x30, rest @ ..] = &key[..] {
            return Ok(vec![self.convert_message_ref([*high, *low], rest, &value)?]);
        }
        Ok(match keys::parse(&key) {
            Ok(Key::Head(id)) => {
                if self.heads.keys().next().is_some_and(|other| other.slot() != id.slot()) {
                    self.heads.clear();
                }
                let head = row::decode_head(&value)?;
                let ConversationHead { expired, imported, last_seq: last, .. } = head;
                self.heads.insert(id, HeadSeqs { expired, imported, last });
                let active = (keys::activity(id), row::encode_activity(Activity::Active));
                [(key, value)].into_iter().chain((!head.is_channel()).then_some(active)).collect()
            }
            Ok(Key::ListEntry(user, id)) => {
                row::list_entry_rows(&user, id, &row::decode_list_entry(&value)?)
                    .into_iter()
                    .collect()
            }
            Ok(Key::Message(id, seq)) if seq < self.expired_up_to(id) => Vec::new(),
            Ok(Key::Message(id, seq)) if seq == self.expired_up_to(id) => {
                let chain = row::decode_message(id, seq, &value)?.chain;
                vec![(keys::chain_checkpoint(id), row::encode_chain_checkpoint(&chain))]
            }
            Ok(Key::Message(id, seq)) => {
                let block = self.index_message(&row::decode_message(id, seq, &value)?);
                [(key, value)].into_iter().chain(block).collect()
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

    /// Adds a message to its block of the unread index. Returns the block's row if this message
    /// completes the block.
    fn index_message(&mut self, message: &Message) -> Option<(Bytes, Bytes)> {
        let &Message { conversation: id, seq, .. } = message;
        let head = self.heads.get(&id).filter(|head| head.imported < seq && seq <= head.last)?;
        let number = UnreadBlock::number_of(seq);
        let key = keys::unread_block(id, number);
        let unfinished = self.block.take().filter(|(other, _)| *other == key);
        let mut block = unfinished.map(|(_, block)| block).unwrap_or_default();
        block.push(message);
        if seq < head.last && UnreadBlock::number_of(seq.next()) == number {
            self.block = Some((key, block));
            return None;
        }
        Some((key, row::encode_unread_block(block)?))
    }

    /// Converts a row of the message id index. `fields` is the old key after its slot and kind
    /// byte: the rest of the conversation id, the message id, a zero byte and the device.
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
        // Version 0.1 stored the seq, time and order number in every entry. The current format
        // stores all three only for an expired message. For any other message, keep just the seq.
        let mut message_ref = row::decode_message_ref(value)?;
        if message_ref.seq() > self.expired_up_to(id) {
            message_ref = MessageRef::Stored(message_ref.seq());
        }
        Ok((key, row::encode_message_ref(&message_ref)))
    }

    fn expired_up_to(&self, id: ConversationId) -> Seq {
        self.heads.get(&id).map_or(Seq(0), |head| head.expired)
    }
}

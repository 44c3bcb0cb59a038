//! Lists the rows of a shard that refer to other shards. After a repair has rolled some shards
//! back, the list is used to find the references that need fixing.

use bytes::Bytes;
use chat::{AssetId, ConversationId, ConversationKind, Device, ListTarget, Seq, UserId};
use proto::keys::{self, Key};
use proto::row;
use serde::{Deserialize, Serialize};
use store::StoreError;
use store::tables::{Direction, KeyRange};

use super::query::{LocalShard, Query, QueryError};
use crate::state::corrupt_row;

/// The most rows that one query reads.
const PAGE_ROWS: usize = 1024;

/// A reference from a row to data in another shard. Each variant describes what the row expects to
/// find there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reference {
    /// The user is a member of the conversation. So the user must have an account, and the user's
    /// conversation list must have an entry for the conversation.
    Member(UserId, ConversationId, ListTarget),
    /// The user's conversation list has an entry for the conversation. So the entry must match the
    /// actual state of the conversation.
    ListEntry(UserId, ConversationId),
    /// One of the user's devices, push registrations or list entries records this seq of the
    /// conversation. So the conversation must have reached that seq.
    DeliveryCursor(UserId, ConversationId, Seq),
    /// The asset is granted to the conversation.
    Attachment(AssetId, ConversationId),
}

impl Reference {
    /// Returns the slots at both ends of the reference: that of the referring row, and that of the
    /// data it refers to.
    pub fn slots(&self) -> [u16; 2] {
        match self {
            Self::Member(user, id, _)
            | Self::ListEntry(user, id)
            | Self::DeliveryCursor(user, id, _) => [user.slot(), id.slot()],
            Self::Attachment(asset, id) => [asset.slot(), id.slot()],
        }
    }
}

/// Reads a page of references, starting at the key `from`. To scan all shards, start with the query
/// for the first slot.
#[derive(Clone, Serialize, Deserialize)]
pub struct ListReferences {
    slot: u16,
    #[serde(with = "serde_bytes")]
    from: Vec<u8>,
}

impl ListReferences {
    /// Returns the query that starts at `slot`, if there is such a slot.
    pub fn from_slot(slot: u16) -> Option<Self> {
        (slot < chat::SLOTS).then(|| Self { slot, from: slot.to_be_bytes().into() })
    }
}

/// The answer to [`ListReferences`].
#[derive(Serialize, Deserialize)]
pub struct ReferencePage {
    /// The references that were found.
    pub references: Vec<Reference>,
    /// The query for the next page.
    pub next: Option<ListReferences>,
}

impl Query for ListReferences {
    const NAME: &'static str = "list_references";
    const IS_BACKGROUND: bool = true;
    type Output = ReferencePage;

    fn slot(&self) -> u16 {
        self.slot
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let mut found = Vec::new();
        let mut from = Bytes::from(self.from.clone());
        let end = shard.slots().end;
        for _ in 0..PAGE_ROWS {
            let rest = KeyRange::new(from, keys::slot_range(end, end).end);
            let Some((key, value)) = shard.tables.scan(rest, Direction::Ascending, 1)?.pop() else {
                return Ok(ReferencePage { references: found, next: Self::from_slot(end) });
            };
            let parsed = keys::parse(&key).map_err(corrupt_row)?;
            from = match parsed {
                // Most rows are of these kinds. Instead of visiting each one, jump past all rows of
                // this kind in this slot.
                Key::Message(..)
                | Key::UnreadBlock(..)
                | Key::MessageRef(..)
                | Key::Change(..)
                | Key::Reply(..) => keys::prefix_end(&key[..3]),
                _ => [&key[..], &[0]].concat().into(),
            };
            collect(shard, parsed, &value, &mut found)?;
            if found.len() >= PAGE_ROWS {
                break;
            }
        }
        let slot = u16::from_be_bytes([from[0], from[1]]);
        Ok(ReferencePage { references: found, next: Some(Self { slot, from: from.into() }) })
    }
}

fn collect(
    shard: &LocalShard,
    key: Key,
    value: &[u8],
    found: &mut Vec<Reference>,
) -> Result<(), StoreError> {
    match key {
        Key::Member(id, user) | Key::ChannelMember(id, user) => {
            let to = shard.head(id)?.filter(|head| !head.deleted).map(|head| match head.kind {
                ConversationKind::Group { group, .. } => ListTarget::Group(group),
                ConversationKind::Direct { low, high } => {
                    ListTarget::Peer(if user == low { high } else { low })
                }
            });
            found.extend(to.map(|to| Reference::Member(user, id, to)));
        }
        Key::Device(user, _) => {
            let starts = row::decode_device(value).map_err(corrupt_row)?.start_seqs.into_iter();
            let starts = starts.filter(|(_, seq)| !Device::is_deferred_start(*seq));
            found.extend(starts.map(|(id, seq)| Reference::DeliveryCursor(user.clone(), id, seq)));
        }
        Key::ListEntry(user, id) => {
            let seq = row::decode_list_entry(value).map_err(corrupt_row)?.highest_seq();
            found.push(Reference::ListEntry(user.clone(), id));
            found.extend((seq > Seq(0)).then_some(Reference::DeliveryCursor(user, id, seq)));
        }
        Key::PushMark(user, _, id) => {
            let seq = row::decode_push_mark(value).map_err(corrupt_row)?;
            found.push(Reference::DeliveryCursor(user, id, seq));
        }
        Key::Attachment(id, asset, _) => found.push(Reference::Attachment(asset, id)),
        _ => {}
    }
    Ok(())
}

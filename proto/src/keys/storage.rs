//! Functions that tell the table engine how to store each kind of row, given its key. The contract
//! of each function is documented on `store::tables::RowLayout`.

use prost::Message;

use super::{Key, Kind, RESERVED, decode_staging, parse};
use crate::rows;

const SLOT_BYTES: usize = 2;
/// The length of the prefix that identifies a conversation in a key: the slot, the kind byte, and
/// the rest of the conversation's id.
const CONVERSATION_PREFIX_BYTES: usize = 17;
/// The length of the random bytes at the end of a stored message: its hash chain value (32), the
/// protobuf tag and length of its salt (2), and the salt (16).
const MESSAGE_RANDOM_BYTES: usize = 32 + 2 + 16;

/// Returns whether `key` has the kind byte of one of `kinds`. Note that several kinds of key can
/// share one kind byte.
fn has_kind_byte(key: &[u8], kinds: &[Kind]) -> bool {
    kinds.iter().any(|kind| kind.layout().prefix.first() == key.get(SLOT_BYTES))
}

/// Returns the length of the prefix that identifies a key's partition. The result for a key must
/// never change.
///
/// If the row belongs to a slot, its partition is that slot. Rows that belong to no slot are
/// partitioned by their kind byte. If their keys contain a Raft group id, they are partitioned by
/// both the kind byte and the group.
pub fn partition_len(key: &[u8]) -> usize {
    let of_a_group = [Kind::Applied, Kind::Outbox, Kind::Staging, Kind::Installing, Kind::Feed];
    if !key.starts_with(&RESERVED.to_be_bytes()) {
        SLOT_BYTES
    } else if has_kind_byte(key, &of_a_group) {
        SLOT_BYTES + 1 + size_of::<u32>()
    } else {
        SLOT_BYTES + 1
    }
}

/// Returns the length of the prefix that `key` shares with the other keys that are read in the same
/// scan. The result for a key must never change.
///
/// There is one such prefix for each user's state. A conversation has a separate prefix for each of
/// these: its state, its messages, its message ids, its changes and its unread index. For all other
/// keys, the result is `None`.
pub fn prefix_len(key: &[u8]) -> Option<usize> {
    if has_kind_byte(
        key,
        &[Kind::Message, Kind::MessageRef, Kind::Head, Kind::Change, Kind::UnreadBlock],
    ) {
        return Some(CONVERSATION_PREFIX_BYTES);
    }
    let user = key.get(SLOT_BYTES + 1..).filter(|_| has_kind_byte(key, &[Kind::User]))?;
    let terminator = user.iter().position(|byte| *byte == 0)?;
    Some(SLOT_BYTES + 1 + terminator + 1)
}

/// Returns how many bytes at the end of a row's value are not worth compressing.
pub fn random_suffix_len(key: &[u8]) -> usize {
    if has_kind_byte(key, &[Kind::Message]) { MESSAGE_RANDOM_BYTES } else { 0 }
}

/// Returns whether the row is written once, together with a message, and then rarely changes. The
/// result for a key must never change.
///
/// A block of the unread index does not qualify, because every message in the block reads and
/// rewrites it.
pub fn is_history(key: &[u8]) -> bool {
    has_kind_byte(key, &[Kind::Message, Kind::MessageRef, Kind::Attachment])
}

/// Returns whether the node cannot even start to repair its tables without this row. Such rows
/// record which replicas the node has, how far they have applied their logs, and who the node's
/// peers are.
pub fn is_vital(key: &[u8]) -> bool {
    key.starts_with(&RESERVED.to_be_bytes())
        && has_kind_byte(key, &[Kind::Applied, Kind::Installing, Kind::ClusterConfig])
}

/// Returns whether the key itself reveals data that must be erased together with its row: whom a
/// user has blocked, or the hash of a push address.
pub fn is_key_private(key: &[u8]) -> bool {
    if has_kind_byte(key, &[Kind::Staging]) {
        return decode_staging(key).is_ok_and(|(_, final_key)| is_key_private(final_key));
    }
    has_kind_byte(key, &[Kind::BlockListEntry, Kind::PushClaim])
        && matches!(parse(key), Ok(Key::BlockListEntry(..) | Key::PushClaim(_)))
}

/// Returns whether replacing the value `old` by `new`, or deleting it, erases content. If so, the
/// files and backup chunks that hold any older value of the row are rewritten.
///
/// Every change is assumed to erase content, except changes to the positions and counters listed
/// here.
pub fn erases(key: &[u8], old: &[u8], new: Option<&[u8]>) -> bool {
    match parse(key) {
        Ok(
            Key::Member(..)
            | Key::SenderState(..)
            | Key::Cursor(..)
            | Key::Receipts(_)
            | Key::MemberHistory(..)
            | Key::Usage(..)
            | Key::ChannelMember(..)
            | Key::ChannelAuthor(..)
            | Key::Activity(_)
            | Key::DormantMembers(_)
            | Key::ListIndex(..)
            | Key::ListTag(..)
            | Key::ListChange(..)
            | Key::DeviceBacklog(..)
            | Key::ListHead(_)
            | Key::ChainCheckpoint(_)
            | Key::MessageRef(..)
            | Key::Attachment(..)
            | Key::Reply(..)
            | Key::PushNotification(..)
            | Key::PushMark(..)
            | Key::StorageUsage(_)
            | Key::Retention(_)
            | Key::GrantEpoch(_)
            | Key::UsageReport(..)
            | Key::Applied(_)
            | Key::Feed(..)
            | Key::Scrub,
        ) => false,
        Ok(Key::ListEntry(..)) => new.is_none(),
        Ok(Key::UnreadBlock(..)) => !new.is_some_and(|new| new.starts_with(old)),
        Ok(Key::MessagePatch(..)) => loses_a_reaction(old, new.unwrap_or_default()),
        Ok(Key::Head(_)) => differs_in(old, new, |head: rows::Head| head.kind),
        Ok(Key::Device(..)) => differs_in(old, new, |device: rows::Device| device.name),
        Ok(Key::PushRegistration(..)) => {
            differs_in(old, new, |push: rows::PushRegistration| push.target)
        }
        Ok(Key::Asset(_)) => differs_in(old, new, |asset: rows::Asset| asset.name),
        Ok(Key::KeyBackup(_)) => {
            differs_in(old, new, |state: rows::KeyBackupState| state.generation)
        }
        Ok(Key::User(_)) => differs_in(old, new, |user: rows::User| rows::User {
            last_seen_ms: 0,
            devices_last_seen: Vec::new(),
            known_addresses: Vec::new(),
            ..user
        }),
        _ => true,
    }
}

/// Returns whether the patch `new` lacks a reaction that `old` has. Reactions are the only content
/// of a patch, because edited fields have rows of their own.
fn loses_a_reaction(old: &[u8], new: &[u8]) -> bool {
    let [Ok(old), Ok(new)] = [old, new].map(rows::MessagePatch::decode) else { return true };
    // Both lists are sorted in the same way, so one pass over `new` can check for every old
    // reaction.
    let mut kept = new.reactions.iter();
    !old.reactions.iter().all(|reaction| kept.any(|other| other == reaction))
}

/// Returns whether the part of a row that `content` selects differs between the `old` and the `new`
/// value. Also returns true if the row is deleted (`new` is `None`), or if either value cannot be
/// decoded.
fn differs_in<R: Message + Default, C: PartialEq>(
    old: &[u8],
    new: Option<&[u8]>,
    content: fn(R) -> C,
) -> bool {
    match (R::decode(old), new.map(R::decode)) {
        (Ok(old), Some(Ok(new))) => content(old) != content(new),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use chat::{ConversationId, Seq, UserId};
    use cluster_config::GroupId;

    use super::*;
    use crate::keys;

    fn conversation() -> ConversationId {
        ConversationId::from_bytes(&[1; 16]).expect("a valid slot")
    }

    fn ann() -> UserId {
        UserId::parse("ann").expect("valid")
    }

    #[test]
    fn partitions_and_prefixes_match_the_ranges_that_are_read() {
        let message = keys::message(conversation(), Seq(1));
        assert_eq!(partition_len(&message), keys::slot_range(0, 1).start.len());
        assert_eq!(
            prefix_len(&message),
            Some(keys::all_messages_range(conversation()).start.len())
        );
        assert_eq!(prefix_len(&keys::settings(&ann())), Some(keys::user_range(&ann()).start.len()));
        let group = GroupId(7);
        assert_eq!(partition_len(&keys::feed(group, 1)), keys::feed_range(group).start.len());
        assert_eq!(partition_len(&keys::outbox(group, 1)), keys::outbox_range(group).start.len());
        assert_eq!(partition_len(&keys::applied(group)), keys::applied(group).len());
    }

    #[test]
    fn rows_that_a_send_replaces_are_not_history() {
        assert!(is_history(&keys::message(conversation(), Seq(1))));
        assert!(!is_history(&keys::head(conversation())));
        assert!(!is_history(&keys::unread_block(conversation(), 0)));
    }

    #[test]
    fn only_removing_a_reaction_erases_from_a_patch() {
        let key = keys::patch(conversation(), Seq(1));
        let [one, two] = [1, 2].map(|count| {
            rows::MessagePatch { reactions: vec![Default::default(); count], ..Default::default() }
                .encode_to_vec()
        });
        assert!(!erases(&key, &one, Some(&two)));
        assert!(erases(&key, &two, Some(&one)) && erases(&key, &one, None));
    }

    #[test]
    fn staged_copy_of_a_private_key_is_private() {
        assert!(is_key_private(&keys::staging(
            GroupId(1),
            &keys::block_list_entry(&ann(), &ann())
        )));
    }

    #[test]
    fn activity_erases_nothing_but_a_new_name_or_a_deletion_does() {
        let head = |name: &str, last_seq| {
            let group = rows::Group { name: name.to_owned(), ..Default::default() };
            rows::Head {
                kind: Some(rows::head::Kind::Group(group)),
                last_seq,
                ..Default::default()
            }
            .encode_to_vec()
        };
        let user = |name: &str, last_seen_ms| {
            rows::User { display_name: name.to_owned(), last_seen_ms, ..Default::default() }
                .encode_to_vec()
        };
        for (key, [old, active, renamed]) in [
            (keys::head(conversation()), [head("a", 1), head("a", 2), head("", 1)]),
            (keys::user(&ann()), [user("a", 1), user("a", 2), user("", 1)]),
        ] {
            assert!(!erases(&key, &old, Some(&active)));
            assert!(erases(&key, &old, Some(&renamed)) && erases(&key, &old, None));
        }
        assert!(erases(&keys::message(conversation(), Seq(1)), b"text", Some(b"")));
        assert!(
            is_key_private(&keys::block_list_entry(&ann(), &ann()))
                && !is_key_private(&keys::user(&ann()))
        );
    }
}

//! Makes the rows of a restore usable after it has skipped damaged chunks.
//!
//! A chunk holds a range of keys, which can start and end anywhere. It may hold messages 200 to 900
//! of one conversation, or the members of a group but not its messages. Without such a chunk, the
//! remaining rows may contradict each other, and a node's state machines rely on rows that agree.
//! The rows are therefore repaired as follows:
//!
//! * A lost message is replaced by a notice, and the hash chain is computed again from there.
//! * A conversation is removed if its rows other than the messages are inconsistent.
//! * A user keeps what is left of their conversation list, unless the account itself is lost.
//! * A shard that has lost its own state gets an empty outbox and event feed.
//!
//! If the damaged chunk belongs to an incremental backup, its rows are restored in the older
//! version that the earlier backups have. This cannot bring back erased text, because an erasure
//! also removes the row from the earlier layers (see `layers`). So if the damaged chunk held a
//! message's deletion, no version of that message remains, and it counts as lost.
//!
//! The result depends only on the rows, so all bootstrap nodes that skip the same chunks get the
//! same state.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use chat::{
    Body, Chain, ConversationHead, ConversationId, ConversationKind, DeviceId, ListHead,
    ListTarget, Message, MessageId, OrderNumber, Role, Seq, Timestamp, UserId,
};
use cluster_config::GroupId;
use proto::backup::Manifest;
use proto::keys::{self, Key};
use proto::{Command, DecodeError, row};
use raft::{AppliedState, Position};
use shard::state::offline::{self, put_row};
use store::tables::{Batch, KeyRange, Tables};

use crate::Error;
use crate::check::inconsistent_conversations;
use crate::losses::{Losses, RowGap, RowKind};

/// The text of a message that takes the place of a lost one.
const LOST_MESSAGE_TEXT: &str = "[This message was lost in a restore from a damaged backup.]";

/// Repairs the rows of `backup` around the gaps in `losses`, and adds to `losses` what it removes.
pub(crate) fn salvage_rows(
    tables: &dyn Tables,
    backup: &Manifest,
    losses: &mut Losses,
) -> Result<(), Error> {
    for section in &backup.groups {
        let group = GroupId(section.group);
        if losses.gaps.iter().any(|gap| gap.group == group && gap.has_shard_state()) {
            offline::delete_rows(tables, group, 0..0)?;
            let position = Some(Position { term: section.term, node: 0, index: section.index });
            let state = AppliedState { position, membership: Bytes::new() };
            offline::restart_at(
                tables,
                group,
                section.first_slot..section.end_slot,
                &state,
                false,
            )?;
        }
    }
    for slot in affected_slots(&losses.gaps, RowKind::Conversations) {
        salvage_conversations(tables, slot, losses)?;
    }
    for slot in affected_slots(&losses.gaps, RowKind::Accounts) {
        salvage_users(tables, slot)?;
    }
    Ok(())
}

/// Returns whether a command from the archived log may be applied, although the rows in the key
/// ranges `gaps` may be missing.
///
/// A command is not applied to a conversation that may lack rows. Such a conversation may refuse a
/// message that it originally accepted. All later messages would then get different seqs, so a
/// replayed deletion would delete the wrong message and leave the right one.
pub(crate) fn can_replay(gaps: &[RowGap], command: &Command) -> bool {
    match command {
        Command::Conversation { id, .. } | Command::Import { id, .. } | Command::Old { id, .. } => {
            !gaps
                .iter()
                .any(|gap| gap.kind == RowKind::Conversations && gap.slots.contains(&id.slot()))
        }
        // `OutboxDone` refers to outbox items by number, and the numbers shift once any command is
        // left out. So skip it if there is any gap. The items are then delivered again, which is
        // harmless.
        Command::OutboxDone(_) => gaps.is_empty(),
        _ => true,
    }
}

/// Finds the conversations that are gone but still appear in a user's conversation list. Records each
/// in `losses`, with its group's id or its two users.
pub(crate) fn name_lost_conversations(
    tables: &dyn Tables,
    losses: &mut Losses,
) -> Result<(), Error> {
    let slots = affected_slots(&losses.gaps, RowKind::Conversations);
    for_each_row(tables, keys::slot_range(0, chat::SLOTS), |_, key, value| {
        if let Key::ListEntry(user, id) = key
            && slots.contains(&id.slot())
            && tables.get(&keys::head(id))?.is_none()
        {
            let name = match row::decode_list_entry(value).map_err(undecodable)?.to {
                ListTarget::Peer(peer) => format!("{user} and {peer}"),
                ListTarget::Group(group) => format!("group {group}"),
            };
            losses.conversations.insert(id, Some(name));
        }
        Ok(())
    })
}

fn affected_slots(gaps: &[RowGap], kind: RowKind) -> BTreeSet<u16> {
    gaps.iter().filter(|gap| gap.kind == kind).flat_map(|gap| gap.slots.clone()).collect()
}

fn salvage_conversations(tables: &dyn Tables, slot: u16, losses: &mut Losses) -> Result<(), Error> {
    let mut lost = BTreeSet::new();
    for_each_row(tables, keys::conversation_states_range(slot), |_, key, value| {
        let Key::Head(id) = key else { return Ok(()) };
        let head = row::decode_head(value).map_err(undecodable)?;
        if state_agrees_with_head(tables, id, &head)? {
            let replaced = replace_lost_messages(tables, id, head)?;
            losses.messages.extend((!replaced.is_empty()).then_some((id, replaced)));
        } else {
            lost.insert(id);
        }
        Ok(())
    })?;
    lost.extend(inconsistent_conversations(tables, slot)?);
    for_each_row(tables, keys::slot_range(slot, slot + 1), |raw, key, _| {
        if conversation_of(&key).is_some_and(|id| lost.contains(&id)) {
            delete_row(tables, raw)?;
        }
        Ok(())
    })?;
    for id in lost {
        losses.messages.remove(&id);
        losses.conversations.insert(id, None);
    }
    Ok(())
}

/// Returns whether a conversation's head agrees with the other rows that are loaded with it, as
/// [`chat::Conversation::assert_invariants`] requires.
fn state_agrees_with_head(
    tables: &dyn Tables,
    id: ConversationId,
    head: &ConversationHead,
) -> Result<bool, Error> {
    let last_join = if head.is_channel() { head.last_change.next() } else { head.last_change };
    let mut roles = BTreeMap::new();
    let mut sent = 0;
    let mut is_ahead = false;
    for_each_row(tables, keys::conversation_range(id), |_, key, value| {
        match key {
            Key::Member(_, user) => {
                let member = row::decode_member(value).map_err(undecodable)?;
                is_ahead |= member.joined_at > head.last_seq || member.joined_change > last_join;
                roles.insert(user, member.role);
            }
            Key::SenderState(..) => {
                sent += row::decode_sender_state(value).map_err(undecodable)?.last_order.0;
            }
            Key::MemberHistory(..) => {
                sent += row::decode_member_history(value).map_err(undecodable)?.sent;
            }
            Key::Cursor(..) => {
                is_ahead |=
                    row::decode_cursor(value).map_err(undecodable)?.changes > head.last_change;
            }
            _ => {}
        }
        Ok(())
    })?;
    let has_its_members = match &head.kind {
        _ if head.deleted => roles.is_empty(),
        ConversationKind::Direct { low, high } => roles.keys().eq(BTreeSet::from([low, high])),
        ConversationKind::Group { .. } => {
            roles.is_empty() || head.is_managed() || roles.values().any(|role| *role == Role::Owner)
        }
    };
    let has_its_senders = sent == head.last_seq.0 || (head.is_channel() && sent < head.last_seq.0);
    Ok(has_its_members && has_its_senders && !is_ahead)
}

/// Stores a notice in place of each message that is missing from the conversation. Returns the seqs
/// of the replaced messages.
fn replace_lost_messages(
    tables: &dyn Tables,
    id: ConversationId,
    head: ConversationHead,
) -> Result<Vec<RangeInclusive<Seq>>, Error> {
    let mut chain = match tables.get(&keys::chain_checkpoint(id))? {
        Some(checkpoint) => row::decode_chain_checkpoint(&checkpoint).map_err(undecodable)?,
        None if head.expired == Seq(0) => Chain::default(),
        // The chain checkpoint is lost. It stored the value of the hash chain at the last expired
        // message. The expired messages are gone, so nothing can verify that value, and any value
        // will do.
        None => {
            put_row(tables, keys::chain_checkpoint(id), row::encode_chain_checkpoint(&head.chain))?;
            head.chain
        }
    };
    let mut replaced: Vec<RangeInclusive<Seq>> = Vec::new();
    let mut at = head.created_at;
    for seq in (head.expired.0 + 1..=head.last_seq.0).map(Seq) {
        let key = keys::message(id, seq);
        let mut message = if let Some(stored) = tables.get(&key)? {
            row::decode_message(id, seq, &stored).map_err(undecodable)?
        } else {
            let run = replaced.pop_if(|run| run.end().next() == seq);
            replaced.push(run.map_or(seq, |run| *run.start())..=seq);
            lost_message_notice(id, &head, seq, at)?
        };
        at = message.at;
        chain = chain.extend(&message);
        if message.chain != chain {
            message.chain = chain;
            put_row(tables, key, row::encode_message(&message))?;
        }
    }
    if head.chain != chain {
        put_row(tables, keys::head(id), row::encode_head(&ConversationHead { chain, ..head }))?;
    }
    Ok(replaced)
}

/// Builds the notice that replaces a lost message, whose real sender is unknown.
///
/// In a group, the notice is sent by the group itself, like the messages of the application's
/// backend. In a direct conversation, the sender has to be one of its two users.
fn lost_message_notice(
    conversation: ConversationId,
    head: &ConversationHead,
    seq: Seq,
    at: Timestamp,
) -> Result<Message, Error> {
    let sender = match &head.kind {
        ConversationKind::Direct { low, .. } => low.clone(),
        ConversationKind::Group { group, .. } => UserId::parse(group.as_str())
            .map_err(|error| Error::damaged(format!("group {group}"), error))?,
    };
    Ok(Message {
        conversation,
        seq,
        device: DeviceId::import(&sender),
        sender,
        order: OrderNumber(seq.0),
        message_id: MessageId::parse(&format!("lost-{seq}"))
            .expect("a word and a number are valid"),
        at,
        body: Body { text: LOST_MESSAGE_TEXT.to_owned(), ..Body::default() },
        chain: Chain::default(),
        erased: None,
    })
}

/// Returns the conversation that a row belongs to, if the row is of a kind that must not exist
/// without its conversation.
fn conversation_of(key: &Key) -> Option<ConversationId> {
    match key {
        Key::Head(id)
        | Key::Member(id, _)
        | Key::SenderState(id, _)
        | Key::Cursor(id, _)
        | Key::Receipts(id)
        | Key::DormantMembers(id)
        | Key::MemberHistory(id, _)
        | Key::Usage(id, _)
        | Key::ChannelMember(id, _)
        | Key::ChannelAuthor(id, _)
        | Key::Activity(id)
        | Key::ChainCheckpoint(id)
        | Key::Message(id, _)
        | Key::UnreadBlock(id, _)
        | Key::MessageRef(id, ..)
        | Key::Attachment(id, ..)
        | Key::Change(id, _)
        | Key::MessagePatch(id, _)
        | Key::EditedField(id, ..)
        | Key::ChangeRef(id, ..)
        | Key::Reply(id, ..)
        | Key::Retention(id)
        | Key::GroupInfo(id)
        | Key::GroupCustom(id)
        | Key::GroupAvatar(id)
        | Key::Departure(id, _)
        | Key::Ban(id, _) => Some(*id),
        Key::GroupName(name) | Key::GroupTag(keys::TaggedGroup { group: name, .. }) => {
            Some(ConversationId::group(&name.into()))
        }
        _ => None,
    }
}

/// Removes all rows of the users whose accounts are lost.
///
/// For the other users, removes the data that may be incomplete: their push registrations, with the
/// queued notifications, and the indexes of their conversation lists. The indexes are then derived
/// again.
fn salvage_users(tables: &dyn Tables, slot: u16) -> Result<(), Error> {
    let mut users = Vec::new();
    // In key order, a user's other rows come right after their account row.
    let mut kept = Bytes::new()..Bytes::new();
    for_each_row(tables, keys::users_from(slot, ""), |raw, key, _| match key {
        Key::User(user) => {
            kept = keys::user_range(&user);
            users.push(user);
            Ok(())
        }
        Key::ListIndex(..)
        | Key::ListTag(..)
        | Key::DeviceBacklog(..)
        | Key::PushRegistration(..)
        | Key::PushNotification(..)
        | Key::PushMark(..)
        | Key::DeadLetter(..) => delete_row(tables, raw),
        _ if kept.contains(raw) => Ok(()),
        _ => delete_row(tables, raw),
    })?;
    for_each_row(tables, keys::push_user_range(slot), |raw, _, _| delete_row(tables, raw))?;
    users.iter().try_for_each(|user| reindex_list(tables, user))
}

fn reindex_list(tables: &dyn Tables, user: &UserId) -> Result<(), Error> {
    let stored = tables.get(&keys::list_head(user))?.map(|head| row::decode_list_head(&head));
    let stored = stored.transpose().map_err(undecodable)?.unwrap_or_default();
    let mut head = ListHead { unread: Default::default(), ..stored.clone() };
    for_each_row(tables, keys::user_range(user), |_, key, value| {
        match key {
            Key::Device(..) => {
                let device = row::decode_device(value).map_err(undecodable)?;
                head.version = head.version.max(device.list_version);
            }
            Key::ListChange(_, version, _) => head.version = head.version.max(version),
            Key::ListEntry(_, id) => {
                let entry = row::decode_list_entry(value).map_err(undecodable)?;
                head.version = head.version.max(entry.version);
                head.unread.add(entry.counted_unread());
                for (key, value) in row::list_entry_rows(user, id, &entry) {
                    put_row(tables, key, value)?;
                }
            }
            _ => {}
        }
        Ok(())
    })?;
    if head != stored {
        put_row(tables, keys::list_head(user), row::encode_list_head(&head))?;
    }
    Ok(())
}

/// Visits the raw key, the parsed key and the value of each row. Changes made during the iteration
/// are not visible to it.
fn for_each_row(
    tables: &dyn Tables,
    range: Range<Bytes>,
    mut visit: impl FnMut(&Bytes, Key, &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut rows = tables.view(KeyRange::new(range.start, range.end))?;
    while let Some((key, value)) = rows.next()? {
        visit(&key, keys::parse(&key).map_err(undecodable)?, &value)?;
    }
    Ok(())
}

fn delete_row(tables: &dyn Tables, key: &Bytes) -> Result<(), Error> {
    let mut batch = Batch::new();
    batch.delete(key.clone());
    Ok(tables.write(batch)?)
}

fn undecodable(error: DecodeError) -> Error {
    Error::damaged("a restored row", error)
}

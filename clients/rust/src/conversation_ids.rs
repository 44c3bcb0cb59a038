//! Checks that the ids in a node's frames and responses agree with each other.
//!
//! A conversation's id is derived from the names of its two users or of its group, and a node sends
//! both the id and the names. The client finds the encryption keys by the id, while an application
//! shows the names.
//!
//! Suppose that the two could disagree. A node could then send plaintext with the id of an
//! unencrypted conversation but the name of a verified contact, and the application would show it
//! as that contact's message. So the client refuses any frame or response in which they disagree.

use api_types::conversations::{Conversation, ConversationKind};
use api_types::messages::{Message, MessageBatch};
use chat::{ConversationId, GroupId, UserId};
use proto::frame::ServerFrame;
use proto::frames;

use crate::RestError;

pub(crate) fn group_conversation(group: &str) -> Option<ConversationId> {
    GroupId::parse(group).ok().map(|group| ConversationId::group(&group))
}

pub(crate) fn direct_conversation(me: &UserId, other: &str) -> Option<ConversationId> {
    UserId::parse(other).ok().map(|other| ConversationId::direct(me, &other))
}

/// Derives the id of a conversation of `me` from the user or group names in a message. One of
/// `receiver` and `group` must be empty.
fn named_conversation(
    me: &UserId,
    sender: &str,
    receiver: &str,
    group: &str,
) -> Option<ConversationId> {
    if !group.is_empty() {
        group_conversation(group).filter(|_| receiver.is_empty())
    } else if sender == me.as_str() {
        direct_conversation(me, receiver)
    } else {
        direct_conversation(me, sender).filter(|_| receiver == me.as_str())
    }
}

/// Returns whether the ids in a frame agree. For a history page, `requested` is the conversation
/// that the client asked for, or `None` if the client no longer waits for the page.
pub(crate) fn is_consistent_frame(
    frame: &ServerFrame,
    me: &UserId,
    requested: Option<ConversationId>,
) -> bool {
    let matches =
        |id: Option<ConversationId>, bytes: &[u8]| id.is_some_and(|id| id.as_bytes()[..] == *bytes);
    let is_consistent = |message: &frames::Message| {
        let named = named_conversation(me, &message.sender, &message.receiver, &message.group);
        matches(named, &message.conversation)
    };
    let is_requested = |bytes: &[u8]| requested.is_none() || matches(requested, bytes);
    match frame {
        ServerFrame::Deliver(deliver) => deliver.messages.iter().all(is_consistent),
        ServerFrame::HistoryPage(page) => {
            // Check the page's own conversation id only if the page reports expired messages. The
            // client uses that id only to know in which conversation the messages have expired.
            (page.expired == 0 || is_requested(&page.conversation))
                && page
                    .messages
                    .iter()
                    .all(|it| is_consistent(it) && is_requested(&it.conversation))
        }
        ServerFrame::ChannelHeads(frame) => {
            frame.heads.iter().all(|it| matches(group_conversation(&it.group), &it.conversation))
        }
        _ => true,
    }
}

/// Returns `derived`, the id computed from the user or group names, if it matches both the id that
/// the node `claimed` and the id that was `requested`.
fn check_id(
    derived: Option<ConversationId>,
    claimed: &str,
    requested: Option<ConversationId>,
) -> Result<ConversationId, RestError> {
    derived
        .filter(|id| claimed.parse().ok() == Some(*id))
        .filter(|id| requested.is_none_or(|requested| requested == *id))
        .ok_or_else(|| {
            let reason = "a conversation id does not match its users, its group or the request";
            RestError::InvalidResponse(reason.to_owned())
        })
}

/// Checks that a group's conversation id is the one derived from the group's id, and returns the
/// conversation id.
pub(crate) fn check_group(
    group: &str,
    conversation: &str,
    requested: Option<ConversationId>,
) -> Result<ConversationId, RestError> {
    check_id(group_conversation(group), conversation, requested)
}

/// Checks an entry of the conversation list, and removes content that a node must have forged. That
/// is the name of a direct conversation, and a plaintext last message in an encrypted conversation.
pub(crate) fn check_entry(
    entry: &mut Conversation,
    me: &UserId,
    requested: Option<ConversationId>,
) -> Result<(), RestError> {
    let is_direct = entry.kind == ConversationKind::Direct;
    let derived = match (entry.user_id.as_deref(), entry.group_id.as_deref()) {
        (Some(user), None) if is_direct => direct_conversation(me, user),
        (None, Some(group)) if !is_direct => group_conversation(group),
        _ => None,
    };
    let id = check_id(derived, &entry.conversation_id, requested)?;
    if is_direct {
        entry.name = None;
    }
    if let Some(message) = &mut entry.last_message {
        check_message(message, me, Some(id))?;
    }
    // Drop a plaintext last message of an encrypted conversation, because it cannot be genuine. The
    // real last message is the first handshake or a later message, and none of those is plaintext.
    if entry.encrypted {
        entry.last_message.take_if(|message| is_plaintext(message));
    }
    Ok(())
}

/// Checks the messages of a thread or of search results. Each message gets the same checks as the
/// last message of a conversation list entry; see `check_message`.
pub(crate) fn check_batches(
    batches: &mut [MessageBatch],
    me: &UserId,
    requested: Option<ConversationId>,
) -> Result<(), RestError> {
    let mut messages = batches.iter_mut().flat_map(|batch| &mut batch.payload);
    messages.try_for_each(|message| check_message(message, me, requested))
}

fn check_message(
    message: &mut Message,
    me: &UserId,
    requested: Option<ConversationId>,
) -> Result<(), RestError> {
    let receiver = message.receiver_id.as_deref().unwrap_or_default();
    let group = message.group_id.as_deref().unwrap_or_default();
    let named = named_conversation(me, &message.sender_id, receiver, group);
    let id = check_id(named, &message.conversation_id, requested)?;
    // The message's canonical id contains a second copy of the conversation's id. Check that copy
    // too, because applications use the canonical id to edit and delete the message.
    check_id(Some(id), message.canonical_id.split('-').next().unwrap_or_default(), None)?;
    // A node needs no keys to flag a message as encrypted or deleted. Clear the content of such a
    // message, so that a node cannot use either flag to bypass the checks for plaintext.
    if !is_plaintext(message) {
        message.message_text.clear();
        message.attachment_uri.clear();
        message.attachments.clear();
        message.custom = None;
        message.mentions = None;
        message.reactions = None;
        message.trail = None;
    }
    Ok(())
}

/// Whether a message claims to be neither encrypted nor deleted.
pub(crate) fn is_plaintext(message: &Message) -> bool {
    message.sealed.is_none() && message.deleted != Some(true)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn ann() -> UserId {
        UserId::parse("ann").expect("valid")
    }

    fn with(user: &str) -> ConversationId {
        direct_conversation(&ann(), user).expect("valid")
    }

    fn merged(mut base: Value, fields: &Value) -> Value {
        let fields = fields.as_object().expect("an object").clone();
        base.as_object_mut().expect("an object").extend(fields);
        base
    }

    /// Returns a message from `sender` to Ann, with `fields` replaced.
    fn message(sender: &str, fields: &Value) -> Value {
        let message = json!({
            "senderId": sender, "receiverId": "ann", "messageId": "m", "timestamp": "",
            "serverTimestamp": "", "attachment": true, "attachmentURI": ["forged"],
            "messageText": "forged", "receivedServer": true, "delivered": false, "read": false,
            "conversationId": with(sender).to_string(), "sequence": 1, "orderNumber": 1,
            "canonicalId": format!("{}-1", with(sender)),
        });
        merged(message, fields)
    }

    /// Checks Ann's entry for Ben, with `fields` replaced.
    fn checked_entry(fields: &Value) -> Result<Conversation, RestError> {
        let entry = json!({
            "conversationId": with("ben").to_string(), "kind": "direct", "userId": "ben",
            "lastSequence": 9, "lastChange": 0, "lastActivity": "", "lastMessage": null,
            "unread": 0, "unreadCapped": false, "mentions": 0, "profiles": [], "pinned": false,
            "archived": false, "muted": false, "delivered": 0, "read": 0, "unreadable": [],
            "encrypted": false, "expiredUpTo": 0,
        });
        let mut entry = serde_json::from_str(&merged(entry, fields).to_string()).expect("valid");
        check_entry(&mut entry, &ann(), None).map(|()| entry)
    }

    #[test]
    fn entry_whose_ids_disagree_is_refused() {
        let last = |fields| json!({"lastMessage": message("ben", &fields)});
        let mut honest = checked_entry(&last(json!({}))).expect("its ids agree");
        assert!(honest.last_message.is_some());
        assert!(check_entry(&mut honest, &ann(), Some(with("eve"))).is_err());
        for forged in [
            json!({"userId": "eve"}),
            json!({"groupId": "team"}),
            json!({"kind": "channel"}),
            json!({"lastMessage": message("eve", &json!({}))}),
            last(json!({"conversationId": with("eve").to_string()})),
            last(json!({"canonicalId": format!("{}-1", with("eve"))})),
            last(json!({"senderId": "eve"})),
            last(json!({"receiverId": "eve"})),
            last(json!({"groupId": "team"})),
        ] {
            assert!(checked_entry(&forged).is_err(), "{forged}");
        }
    }

    #[test]
    fn encrypted_entry_has_no_text_of_a_node() {
        for claim in [json!({}), json!({"deleted": true}), json!({"sealed": {"epoch": 1}})] {
            let last = message("ben", &claim);
            let fields = json!({"encrypted": true, "name": "forged", "lastMessage": last});
            let entry = checked_entry(&fields).expect("its ids agree");
            assert!(!format!("{entry:?}").contains("forged"), "{claim}");
        }
    }

    #[test]
    fn thread_or_search_with_a_message_of_another_conversation_is_refused() {
        let hit = serde_json::from_str(&message("eve", &json!({})).to_string()).expect("valid");
        let mut batches = [MessageBatch { payload: vec![hit] }];
        assert!(check_batches(&mut batches, &ann(), None).is_ok());
        assert!(check_batches(&mut batches, &ann(), Some(with("ben"))).is_err());
    }

    #[test]
    fn group_with_the_id_of_another_conversation_is_refused() {
        let team = group_conversation("team").expect("valid");
        assert_eq!(check_group("team", &team.to_string(), None), Ok(team));
        assert!(check_group("team", &with("ben").to_string(), None).is_err());
    }
}

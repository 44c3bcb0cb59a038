//! Builds the conversation list from the cluster's response or, when offline, from the local store.

use api_types::conversations::{Conversation, ConversationPage};
use chat::UserId;
use client::{Client, RequestError, store::StoredConversation};
use common::exit::{CommandResult, Exit, request_failure};
use common::outln;
use common::style::sanitize;
use proto::{frame::SendTarget, frames::Message, time::parse_rfc3339};

use super::{LOOKUP_TIMEOUT, transcript};

/// Conversations listed, most recently active first; the others can be opened by name. This is also
/// the largest page that the cluster returns.
pub(super) const LISTED_MAX: u32 = 100;
/// The local unread count covers only this many of the newest messages.
const UNREAD_SCAN_MAX: usize = 100;

/// One row of the conversation list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ConversationSummary {
    /// ID of the other user or of the group.
    pub(super) id: String,
    /// The group's display name, or empty.
    pub(super) name: String,
    pub(super) unread: usize,
    /// Messages for this conversation in the outbox.
    pub(super) pending: usize,
    pub(super) last_text: String,
    pub(super) at_ms: u64,
}

impl ConversationSummary {
    /// Formats the group name and the unread and outbox counts.
    pub(super) fn details(&self) -> String {
        let format_count = |count: usize, label: &str| match count {
            0 => String::new(),
            _ => format!("  {count} {label}"),
        };
        let name = match self.name.as_str() {
            "" => String::new(),
            name => format!("  ({name})"),
        };
        name + &format_count(self.unread, "unread") + &format_count(self.pending, "waiting")
    }
}

/// Prints the list, for `synod chat` without a name and without a terminal.
pub(super) async fn print(client: &Client) -> CommandResult {
    let result = tokio::time::timeout(LOOKUP_TIMEOUT, client.conversations(LISTED_MAX)).await;
    let summaries = match result {
        Ok(Ok(response)) => {
            let stored = client.stored_conversations().await.unwrap_or_default();
            from_cluster(&response, &stored)
        }
        Ok(Err(_)) | Err(_) => {
            from_local_store(client).await.map_err(|error| request_failure(&error))?
        }
    };
    for summary in summaries {
        let summary = format!("{}{}  {}", summary.id, summary.details(), summary.last_text);
        outln!("{}", sanitize(&summary).trim_end());
    }
    Ok(Exit::Ok)
}

/// Builds the list from the cluster's response. The preview of an encrypted message comes from the
/// local store.
pub(super) fn from_cluster(
    response: &ConversationPage,
    stored: &[StoredConversation],
) -> Vec<ConversationSummary> {
    let summarize = |item: &Conversation| ConversationSummary {
        id: item.user_id.as_deref().or(item.group_id.as_deref()).unwrap_or_default().to_owned(),
        name: item.name.clone().unwrap_or_default(),
        unread: item.unread.try_into().unwrap_or_default(),
        pending: 0,
        last_text: match &item.last_message {
            None => String::new(),
            Some(last) if last.sealed.is_none() => last.message_text.clone(),
            Some(_) => local_preview(item, stored).unwrap_or_else(|| "(encrypted)".to_owned()),
        },
        at_ms: parse_rfc3339(&item.last_activity).unwrap_or_default().0,
    };
    let unavailable = response.unavailable.iter().map(|item| ConversationSummary {
        id: item.user_id.as_deref().or(item.group_id.as_deref()).unwrap_or_default().to_owned(),
        last_text: "(unavailable)".to_owned(),
        ..ConversationSummary::default()
    });
    response
        .conversations
        .iter()
        .map(summarize)
        .chain(unavailable)
        .take(LISTED_MAX as usize)
        .collect()
}

/// Returns the text of the conversation's last message, if the local store has that message.
fn local_preview(item: &Conversation, stored: &[StoredConversation]) -> Option<String> {
    let is_match =
        |stored: &&StoredConversation| item.conversation_id.0 == stored.conversation.to_string();
    let stored = stored.iter().find(is_match)?;
    if item.last_message.as_ref()?.sequence != stored.last_seq.0 {
        return None;
    }
    transcript::display_text(stored.last_message.as_ref()?)
}

/// Builds the list from the local store.
pub(super) async fn from_local_store(
    client: &Client,
) -> Result<Vec<ConversationSummary>, RequestError> {
    let own_user = client.user();
    let pending = client.pending_sends().await?;
    let mut summaries = Vec::new();
    for stored in client.stored_conversations().await?.into_iter().take(LISTED_MAX as usize) {
        let unsent = pending.iter().filter(|send| send.conversation == stored.conversation);
        let id = match (&stored.last_message, unsent.clone().next()) {
            (Some(last), _) => conversation_name(own_user, last).to_owned(),
            (None, Some(send)) => recipient_name(&send.request.to),
            (None, None) => continue,
        };
        let newest =
            client.stored_history(stored.conversation, None, UNREAD_SCAN_MAX).await?.messages;
        let is_unread = |message: &&Message| {
            let is_new = message.seq > stored.cursors.read.0 && message.sender != own_user.as_str();
            let is_deleted = message.state.as_ref().is_some_and(|state| state.deleted);
            is_new && !is_deleted && transcript::display_text(message).is_some()
        };
        summaries.push(ConversationSummary {
            id,
            name: String::new(),
            unread: newest.iter().filter(is_unread).count(),
            pending: unsent.count(),
            last_text: stored
                .last_message
                .as_ref()
                .and_then(transcript::display_text)
                .unwrap_or_default(),
            at_ms: stored.last_message.as_ref().map_or(0, |last| last.at_ms),
        });
    }
    Ok(summaries)
}

/// Returns the name of the message's conversation: the group ID or the other user.
pub(super) fn conversation_name<'a>(own_user: &UserId, message: &'a Message) -> &'a str {
    match (message.group.as_str(), message.sender == own_user.as_str()) {
        ("", true) => &message.receiver,
        ("", false) => &message.sender,
        (group, _) => group,
    }
}

/// Returns the name of the conversation that an outgoing message is addressed to.
pub(super) fn recipient_name(to: &SendTarget) -> String {
    match to {
        SendTarget::Receiver(user) => user.to_string(),
        SendTarget::Group(group) => group.to_string(),
        SendTarget::Conversation(id) => id.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use chat::ConversationId;
    use proto::frames::{MessageBody, Sealed};
    use serde_json::{Value, json};

    use super::*;

    /// Parses a page of conversations, filling in the fields that the test leaves out.
    fn page(conversations: Value) -> ConversationPage {
        let with_fields = |mut base: Value, fields: &Value| {
            for (name, value) in fields.as_object().expect("an object") {
                base[name] = value.clone();
            }
            base
        };
        let message = json!({
            "senderId": "bob", "messageId": "1", "timestamp": "", "serverTimestamp": "",
            "attachment": false, "attachmentURI": [], "receivedServer": true, "delivered": false,
            "read": false, "conversationId": "", "sequence": 1, "canonicalId": "", "orderNumber": 1,
        });
        let conversation = json!({
            "conversationId": "", "kind": "direct", "lastSequence": 0, "lastChange": 0,
            "lastActivity": "", "unread": 0, "delivered": 0, "read": 0, "encrypted": false,
            "expiredUpTo": 0,
        });
        let complete = |fields: &Value| {
            let mut item = with_fields(conversation.clone(), fields);
            if let Some(last) = fields.get("lastMessage") {
                item["lastMessage"] = with_fields(message.clone(), last);
            }
            serde_json::from_value(item).expect("a conversation")
        };
        let conversations = conversations.as_array().expect("an array");
        ConversationPage {
            conversations: conversations.iter().map(complete).collect(),
            unavailable: Vec::new(),
            incomplete: false,
            removed: Vec::new(),
            next_after: None,
            token: String::new(),
        }
    }

    #[test]
    fn cluster_list_has_users_groups_and_unread_counts() {
        let message = json!({"messageText": "hello"});
        let response = page(json!([
            {"kind": "direct", "userId": "bob", "unread": 2, "lastMessage": message,
             "lastActivity": "1970-01-01T00:00:01Z"},
            {"kind": "group", "groupId": "team", "name": "The team", "unread": 0},
        ]));
        let summaries = from_cluster(&response, &[]);
        assert_eq!((summaries[0].id.as_str(), summaries[0].at_ms), ("bob", 1000));
        assert_eq!(
            (summaries[0].details().as_str(), summaries[0].last_text.as_str()),
            ("  2 unread", "hello")
        );
        assert_eq!(
            (summaries[1].id.as_str(), summaries[1].details().as_str()),
            ("team", "  (The team)")
        );
        assert_eq!(from_cluster(&page(json!([])), &[]), []);
    }

    #[test]
    fn encrypted_preview_is_shown_only_if_stored_locally() {
        let user = |name| UserId::parse(name).expect("a valid ID");
        let conversation = ConversationId::direct(&user("alice"), &user("bob"));
        let sealed = Some(Sealed { epoch: 1, content: None, silent: false });
        let body = MessageBody { text: "at the old mill".to_owned(), sealed, ..Default::default() };
        let stored = StoredConversation {
            conversation,
            last_message: Some(Message { seq: 7, body: Some(body), ..Message::default() }),
            cursors: client::Cursors::default(),
            last_seq: chat::Seq(7),
            status: Default::default(),
            unreadable: Default::default(),
            pending: 0,
        };
        let last = |sequence: u64| {
            let message = json!({"sequence": sequence, "messageText": "", "sealed": {"epoch": 1}});
            let item = json!({"conversationId": conversation.to_string(), "lastMessage": message});
            let summaries = from_cluster(&page(json!([item])), std::slice::from_ref(&stored));
            summaries[0].last_text.clone()
        };
        assert_eq!((last(7).as_str(), last(8).as_str()), ("at the old mill", "(encrypted)"));
    }
}

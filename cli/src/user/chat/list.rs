//! Builds the conversation list from the cluster's response or, when offline, from the local store.

use api_types::conversations::{Conversation, UnavailableConversation, UnreadTotal};
use chat::UserId;
use client::{
    Client, ConversationFilter, ConversationList, EncryptionStatus, RequestError, RestError,
};
use common::exit::{CommandResult, Exit, request_failure};
use common::outln;
use common::style::sanitize;
use proto::{frame::SendTarget, frames::Message, time::parse_rfc3339};

use super::{LOOKUP_TIMEOUT, transcript};

/// Conversations that the UI loads at once: about a screen, so that the first one comes quickly.
const PAGE_SIZE: u32 = 40;
/// Conversations that are printed without a terminal: the largest page that the cluster returns.
const PRINTED_MAX: u32 = 100;
/// The local unread count covers only this many of the newest messages.
const UNREAD_SCAN_MAX: usize = 100;

/// One row of the conversation list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ConversationSummary {
    /// ID of the other user or of the group.
    pub(super) id: String,
    /// The display name of the user or group, or empty.
    pub(super) name: String,
    pub(super) unread: usize,
    /// There may be more than `unread`.
    pub(super) is_unread_capped: bool,
    /// Unread messages that mention the user.
    pub(super) mentions: usize,
    /// Which of `pinned`, `archived` and `muted` apply.
    pub(super) flags: Vec<&'static str>,
    /// Messages for this conversation in the outbox.
    pub(super) pending: usize,
    pub(super) last_text: String,
    pub(super) at_ms: u64,
}

impl ConversationSummary {
    /// Formats the name, the flags and the counts.
    pub(super) fn details(&self) -> String {
        let mut parts = Vec::new();
        if !self.name.is_empty() && self.name != self.id {
            parts.push(format!("({})", self.name));
        }
        parts.extend(self.flags.iter().map(|flag| format!("[{flag}]")));
        let unread = if self.is_unread_capped { "+ unread" } else { " unread" };
        let counts = [(self.unread, unread), (self.mentions, " @you"), (self.pending, " waiting")];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        parts.extend(counts.map(|(count, label)| format!("{count}{label}")));
        parts.iter().flat_map(|part| ["  ", part]).collect()
    }
}

/// The first rows of the conversation list.
#[derive(Debug, Default)]
pub(super) struct ListRows {
    pub(super) summaries: Vec<ConversationSummary>,
    /// There may be conversations after these.
    pub(super) has_more: bool,
    /// The rows are only those of which this device has messages.
    pub(super) is_local: bool,
}

/// What the UI has loaded of the cluster's list.
pub(super) struct ClusterList {
    /// Pinned conversations come first however old they are, so they have pages of their own.
    pinned: ConversationList,
    others: ConversationList,
}

impl ClusterList {
    pub(super) fn new() -> ClusterList {
        let list = |pinned| {
            let filter = ConversationFilter { pinned: Some(pinned), ..Default::default() };
            ConversationList::new(filter, PAGE_SIZE)
        };
        ClusterList { pinned: list(true), others: list(false) }
    }

    /// Whether the first pages have arrived, and there is another that `wanted` rows would show.
    pub(super) fn needs_page(&self, wanted: usize) -> bool {
        self.others.is_loaded()
            && (self.pinned.has_more() || self.others.has_more())
            && self.pinned.entries().len() + self.others.entries().len() < wanted
    }

    /// Loads the next page if `wanted` rows need it, and otherwise the list's changes, so that
    /// scrolling does not wait for those. Returns the rows.
    pub(super) async fn update(
        &mut self,
        client: &Client,
        wanted: usize,
    ) -> Result<ListRows, RestError> {
        if self.needs_page(wanted) {
            tokio::try_join!(self.pinned.load_more(client), self.others.load_more(client))?;
        } else {
            tokio::try_join!(self.pinned.refresh(client), self.others.refresh(client))?;
        }
        Ok(from_cluster(client, &[&self.pinned, &self.others]).await)
    }
}

/// Formats the number of unread messages in all conversations, unless it is zero.
pub(super) fn total_text(total: UnreadTotal) -> Option<String> {
    let more = if total.capped { "+" } else { "" };
    (total.messages > 0).then(|| format!("{}{more} unread in total", total.messages))
}

/// Prints the list's first page, for `synod chat` without a name and without a terminal.
pub(super) async fn print(client: &Client) -> CommandResult {
    let mut list = ConversationList::new(ConversationFilter::default(), PRINTED_MAX);
    let rows = match tokio::time::timeout(LOOKUP_TIMEOUT, list.load_more(client)).await {
        Ok(Ok(())) => from_cluster(client, &[&list]).await,
        Ok(Err(_)) | Err(_) => {
            let rows = from_local_store(client, PRINTED_MAX as usize).await;
            rows.map_err(|error| request_failure(&error))?
        }
    };
    for summary in rows.summaries {
        let summary = format!("{}{}  {}", summary.id, summary.details(), summary.last_text);
        outln!("{}", sanitize(&summary).trim_end());
    }
    if rows.is_local {
        eprintln!("synod: the cluster did not answer, so this lists only what this device has");
    }
    if rows.has_more {
        eprintln!("synod: older conversations are not listed: run `synod chat` in a terminal");
    }
    Ok(Exit::Ok)
}

/// Builds the rows of `lists`, one after the other.
async fn from_cluster(client: &Client, lists: &[&ConversationList]) -> ListRows {
    let mut summaries = Vec::new();
    for list in lists {
        for entry in list.entries() {
            summaries.push(summarize(entry, &stored_tail(client, entry).await));
        }
        summaries.extend(list.unavailable().map(summarize_unavailable));
    }
    ListRows { summaries, has_more: lists.iter().any(|list| list.has_more()), is_local: false }
}

/// Returns the newest stored messages if the entry's last message is encrypted.
async fn stored_tail(client: &Client, entry: &Conversation) -> Vec<Message> {
    let is_encrypted = entry.last_message.as_ref().is_some_and(|last| last.sealed.is_some());
    match entry.conversation_id.parse() {
        Ok(id) if is_encrypted => {
            client.stored_history(id, None, 1).await.unwrap_or_default().messages
        }
        _ => Vec::new(),
    }
}

/// Builds an entry's row. The preview of an encrypted message comes from `stored_tail`.
fn summarize(entry: &Conversation, stored_tail: &[Message]) -> ConversationSummary {
    let peer = entry.profiles.iter().find(|it| Some(&it.user_id) == entry.user_id.as_ref());
    let name = entry.name.as_ref().or(peer.map(|peer| &peer.display_name));
    let flags = [(entry.pinned, "pinned"), (entry.archived, "archived"), (entry.muted, "muted")];
    ConversationSummary {
        id: entry.user_id.as_deref().or(entry.group_id.as_deref()).unwrap_or_default().to_owned(),
        name: name.cloned().unwrap_or_default(),
        unread: entry.unread.try_into().unwrap_or_default(),
        is_unread_capped: entry.unread_capped,
        mentions: entry.mentions.try_into().unwrap_or_default(),
        flags: flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect(),
        pending: 0,
        last_text: match &entry.last_message {
            None => String::new(),
            Some(last) if last.sealed.is_none() => last.message_text.clone(),
            Some(last) => local_preview(last.sequence, stored_tail)
                .unwrap_or_else(|| "(encrypted)".to_owned()),
        },
        at_ms: parse_rfc3339(&entry.last_activity).unwrap_or_default().0,
    }
}

fn summarize_unavailable(entry: &UnavailableConversation) -> ConversationSummary {
    ConversationSummary {
        id: entry.user_id.as_deref().or(entry.group_id.as_deref()).unwrap_or_default().to_owned(),
        last_text: "(unavailable)".to_owned(),
        ..ConversationSummary::default()
    }
}

/// Returns the text of a conversation's last message, if the store has it up to `last_seq`.
fn local_preview(last_seq: u64, stored_tail: &[Message]) -> Option<String> {
    if stored_tail.last()?.seq != last_seq {
        return None;
    }
    let last = stored_tail.iter().find(|message| !EncryptionStatus::is_edit_or_reaction(message));
    transcript::display_text(last?)
}

/// Builds at most `limit` rows from the local store.
pub(super) async fn from_local_store(
    client: &Client,
    limit: usize,
) -> Result<ListRows, RequestError> {
    let own_user = client.user();
    let pending = client.pending_sends().await?;
    let mut summaries = Vec::new();
    let mut all = client.stored_conversations().await?;
    all.retain(|stored| stored.last_message.is_some() || stored.pending > 0);
    let has_more = all.len() > limit;
    for stored in all.into_iter().take(limit) {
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
            unread: newest.iter().filter(is_unread).count(),
            pending: unsent.count(),
            last_text: stored
                .last_message
                .as_ref()
                .and_then(transcript::display_text)
                .unwrap_or_default(),
            at_ms: stored.last_message.as_ref().map_or(0, |last| last.at_ms),
            ..ConversationSummary::default()
        });
    }
    Ok(ListRows { summaries, has_more, is_local: true })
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
    use proto::frames::{MessageBody, Sealed};
    use serde_json::{Value, json};

    use super::*;

    /// Parses an entry, filling in the fields that the test leaves out.
    fn entry(fields: &Value) -> Conversation {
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
        let mut entry = with_fields(conversation, fields);
        if let Some(last) = fields.get("lastMessage") {
            entry["lastMessage"] = with_fields(message, last);
        }
        serde_json::from_value(entry).expect("a conversation")
    }

    #[test]
    fn row_has_the_name_flags_and_counts_of_its_entry() {
        let profile = |id, name| json!({"userId": id, "displayName": name, "createdAt": ""});
        let direct = entry(&json!({
            "userId": "bob", "unread": 2, "lastMessage": {"messageText": "hello"},
            "lastActivity": "1970-01-01T00:00:01Z",
            "profiles": [profile("alice", "Alice A."), profile("bob", "Bob B.")],
        }));
        let row = summarize(&direct, &[]);
        assert_eq!((row.id.as_str(), row.at_ms, row.last_text.as_str()), ("bob", 1000, "hello"));
        assert_eq!(row.details(), "  (Bob B.)  2 unread");
        let group = entry(&json!({
            "kind": "group", "groupId": "team", "name": "The team", "unread": 1000,
            "unreadCapped": true, "mentions": 3, "pinned": true,
        }));
        let row = summarize(&group, &[]);
        assert_eq!(row.id, "team");
        assert_eq!(row.details(), "  (The team)  [pinned]  1000+ unread  3 @you");
    }

    #[test]
    fn encrypted_preview_is_shown_only_if_stored_locally() {
        let sealed = Some(Sealed { epoch: 1, content: None, silent: false });
        let body = MessageBody { text: "at the old mill".to_owned(), sealed, ..Default::default() };
        let stored = [Message { seq: 7, body: Some(body), ..Message::default() }];
        let last = |sequence: u64| {
            let message = json!({"sequence": sequence, "messageText": "", "sealed": {"epoch": 1}});
            summarize(&entry(&json!({"lastMessage": message})), &stored).last_text
        };
        assert_eq!((last(7).as_str(), last(8).as_str()), ("at the old mill", "(encrypted)"));
    }
}

//! What a push notification says: always the unread count, and with the cluster setting
//! `push_content` also who wrote, a preview and the badge count.

use chat::{Message, MessagePatch, UserId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shard::read::conversation_lists::unread_total;
use shard::read::query::{Recency, Shards};
use tokio::sync::OnceCell;

/// With two names of 256 bytes, this fits the 4 KiB that every push service accepts.
const PREVIEW_CHARS_MAX: usize = 140;

/// The content of one notification.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PushContent {
    /// The user's unread messages in the conversation.
    pub(super) unread: u64,
    /// The newest undelivered message that the notification covers, if `push_content` is on.
    pub(super) message: Option<MessagePreview>,
    /// The user's unread messages in all conversations that they have not muted.
    pub(super) badge: Option<u64>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MessagePreview {
    sender: UserId,
    /// The sender's display name, or else their id.
    sender_name: String,
    group_name: Option<String>,
    /// `None` if the message is encrypted or has no text.
    text: Option<String>,
}

impl MessagePreview {
    pub(super) fn new(
        message: Message,
        patch: Option<MessagePatch>,
        group_name: Option<String>,
    ) -> Self {
        let text = patch.and_then(|patch| patch.text).unwrap_or(message.body.text);
        let visible = |it: char| if it.is_control() { ' ' } else { it };
        let mut chars = text.chars().map(visible);
        let mut text: String = chars.by_ref().take(PREVIEW_CHARS_MAX).collect();
        text.extend(chars.next().map(|_| '…'));
        Self {
            sender_name: message.sender.to_string(),
            sender: message.sender,
            group_name: group_name.filter(|name| !name.is_empty()),
            text: Some(text).filter(|text| !text.is_empty() && message.body.encrypted.is_none()),
        }
    }
}

impl PushContent {
    /// Adds what other shards know. A notification goes out without what cannot be read now.
    pub(super) async fn add_name_and_badge(
        &mut self,
        shards: &Shards,
        user: &UserId,
        badge: &OnceCell<Option<u64>>,
    ) {
        if let Some(message) = &mut self.message
            && let Ok(Some(account)) = shards.user(&message.sender).await
            && !account.display_name.is_empty()
        {
            message.sender_name = account.display_name;
        }
        let count = || async {
            let total = unread_total(shards, user, Recency::Monotonic).await;
            total.ok().map(|total| total.messages)
        };
        self.badge = badge.get_or_init(count).await.map(|count| count.max(self.unread));
    }

    /// Adds the content's fields to a JSON object.
    pub(super) fn extend(&self, mut payload: Value) -> Value {
        payload["unread"] = self.unread.into();
        let mut fields = vec![("badge", json!(self.badge))];
        if let Some(MessagePreview { sender, sender_name, group_name, text }) = &self.message {
            fields
                .extend([("senderId", json!(sender.as_str())), ("senderName", json!(sender_name))]);
            fields.extend([("groupName", json!(group_name)), ("preview", json!(text))]);
        }
        for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
            payload[name] = value;
        }
        payload
    }

    /// Returns the `aps` dictionary of APNs. `mutable-content` lets the app fetch or decrypt the
    /// message before the alert is shown, and the app localizes `NEW_MESSAGE`.
    pub(super) fn aps(&self) -> Value {
        let mut alert = json!({ "loc-key": "NEW_MESSAGE" });
        if let Some(MessagePreview { sender_name, group_name, text, .. }) = &self.message {
            if let Some(text) = text {
                alert = json!({ "body": text });
            }
            alert["title"] = json!(sender_name);
            if let Some(group_name) = group_name {
                alert["subtitle"] = json!(group_name);
            }
        }
        let mut aps = json!({ "alert": alert, "mutable-content": 1 });
        if let Some(badge) = self.badge {
            aps["badge"] = badge.into();
        }
        aps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn apns_alert_has_the_names_and_only_a_plaintext_preview() {
        let aps = |text: Option<&str>| {
            let sender = shard::testing::user("u1");
            let sender_name = "Ann".to_owned();
            let group_name = Some("Team".to_owned());
            let text = text.map(str::to_owned);
            let message = Some(MessagePreview { sender, sender_name, group_name, text });
            PushContent { unread: 1, message, badge: Some(3) }.aps()
        };
        let alert = json!({ "title": "Ann", "subtitle": "Team", "body": "hi" });
        assert_eq!(aps(Some("hi")), json!({ "alert": alert, "badge": 3, "mutable-content": 1 }));
        let alert = json!({ "title": "Ann", "subtitle": "Team", "loc-key": "NEW_MESSAGE" });
        assert_eq!(aps(None)["alert"], alert);
    }
}

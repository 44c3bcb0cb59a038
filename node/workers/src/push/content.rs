//! The content of a push notification. It always has the unread count. With the cluster setting
//! `push_content`, it also has the sender, a preview and the badge count.

use chat::{ConversationId, PushAlert, PushDisplay, Seq};
use serde::Serialize;
use serde_json::{Value, json};
use shard::read::query::Shards;

use super::pending::NotificationState;
use super::preview::{MessageKind, MessagePreview};

/// What a silent push, which corrects an earlier notification, tells a phone to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Correction {
    /// Remove the conversation's notification.
    Withdraw,
    /// Make the conversation's notification show another message, or another version of the same
    /// message.
    Replace,
    /// Only set the badge.
    Badge,
}

/// The content of one push.
#[derive(Default)]
pub(super) struct PushContent {
    /// `None` for a notification of new messages.
    pub(super) correction: Option<Correction>,
    /// `None` only with [`Correction::Badge`].
    pub(super) conversation: Option<ConversationId>,
    pub(super) seq: Seq,
    /// The user's unread messages in the conversation.
    pub(super) unread: u64,
    /// What the phone shows for the conversation after this push.
    pub(super) alert: Option<PushAlert>,
    /// A preview of the message that `alert` shows. It is set only if the setting `push_content` is
    /// on.
    pub(super) message: Option<MessagePreview>,
    /// The user's unread messages in all conversations. Each conversation's notification level
    /// determines which of its messages count.
    pub(super) badge: Option<u64>,
}

impl PushContent {
    /// Returns a notification without a badge. Looks up the names in its preview.
    pub(super) async fn new(
        shards: &Shards,
        conversation: ConversationId,
        seq: Seq,
        state: NotificationState,
    ) -> Self {
        let NotificationState { unread, alert, message, .. } = state;
        let message = match message {
            Some(summary) => Some(Box::pin(summary.with_names(shards)).await),
            None => None,
        };
        Self { conversation: Some(conversation), seq, unread, alert, message, ..Self::default() }
    }

    /// Records in `display` that a phone was sent this push.
    pub(super) fn apply_to(&self, display: &mut PushDisplay) {
        if let Some(conversation) = self.conversation {
            display.set_alert(conversation, self.alert);
        }
        display.badge = self.badge.unwrap_or(display.badge);
    }

    /// Returns the JSON object that every kind of target gets.
    pub(super) fn payload(&self) -> Value {
        let mut payload = self.message.as_ref().map_or_else(|| json!({}), |message| json!(message));
        if let Some(conversation) = self.conversation {
            payload["conversationId"] = conversation.to_string().into();
            payload["sequence"] = self.seq.0.into();
            payload["unread"] = self.unread.into();
        }
        if let Some(badge) = self.badge {
            payload["badge"] = badge.into();
        }
        if let Some(correction) = self.correction {
            payload["correction"] = json!(correction);
        }
        payload
    }

    /// Returns the `aps` dictionary of APNs (Apple, "Generating a remote notification").
    pub(super) fn aps(&self) -> Value {
        let mut aps = match self.correction {
            None => self.aps_with_alert("sound", "default"),
            Some(Correction::Replace) => self.aps_with_alert("interruption-level", "passive"),
            // Only the app can remove a delivered notification, so wake the app with
            // `content-available`.
            Some(Correction::Withdraw) => json!({ "content-available": 1 }),
            Some(Correction::Badge) => json!({}),
        };
        if let Some(badge) = self.badge {
            aps["badge"] = badge.into();
        }
        aps
    }

    /// Returns the `aps` dictionary of a visible notification. `mutable-content` lets the app fetch
    /// or decrypt the message before the alert is shown. The app localizes the key `NEW_MESSAGE`.
    fn aps_with_alert(&self, key: &str, value: &str) -> Value {
        let mut alert = json!({ "loc-key": "NEW_MESSAGE" });
        if let Some(message) = &self.message {
            if let Some(text) = &message.preview {
                alert = json!({ "body": text });
            }
            alert["title"] = json!(message.sender_name);
            if let Some(group_name) = &message.group_name {
                // The chat shows a system message without its sender, so the notification does too.
                let is_notice = message.message_kind == MessageKind::System;
                alert[if is_notice { "title" } else { "subtitle" }] = json!(group_name);
            }
        }
        let thread = self.conversation.map(|id| id.to_string());
        json!({ "alert": alert, "thread-id": thread, "mutable-content": 1, key: value })
    }
}

//! The state machine of the cluster's webhooks. A webhook is a consumer of the event feed, and the
//! cluster replicates its position in the feed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::feed::EventType;
use crate::number::Timestamp;
use crate::outcome::{CommitInfo, Outcome, Refusal};

/// The slot that stores all webhooks. The leader of this slot's shard delivers the events to the
/// webhooks' endpoints.
pub const WEBHOOK_SLOT: u16 = 0;
/// Maximum number of webhooks. It is low because a single node delivers to all webhooks, and reads
/// the whole event feed once for each.
pub const WEBHOOKS_MAX: usize = 16;

/// The webhooks of a cluster, by their random ids.
pub type Webhooks = BTreeMap<u64, Webhook>;

/// An endpoint to which events are posted. Its `Debug` output omits the URL and the secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    /// The endpoint's absolute URL.
    pub url: String,
    /// The key with which requests are signed.
    #[serde(with = "serde_bytes")]
    pub secret: [u8; 32],
    /// The types of events to deliver; empty for all.
    pub types: BTreeSet<EventType>,
    /// When the webhook was created.
    pub created_at: Timestamp,
    /// How far delivery has come.
    pub progress: WebhookProgress,
}

impl fmt::Debug for Webhook {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Webhook").field("progress", &self.progress).finish_non_exhaustive()
    }
}

/// The delivery state of a [`Webhook`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebhookProgress {
    /// The feed cursor up to which the endpoint has accepted all events.
    pub cursor: String,
    /// When the endpoint last accepted a request.
    pub succeeded_at: Option<Timestamp>,
    /// When and why a request last failed.
    pub failure: Option<(Timestamp, String)>,
    /// When events were last skipped because the feed no longer had them.
    pub lost_at: Option<Timestamp>,
}

/// A command for one webhook. All are idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WebhookCommand {
    /// Creates the webhook.
    Create(Webhook),
    /// Replaces the webhook's delivery state. A delayed command from a former leader can move the
    /// cursor back. The only effect is that some events are delivered again.
    SetProgress(WebhookProgress),
    /// Deletes the webhook.
    Delete,
}

/// Applies a command to the webhook `id`. `webhooks` changes only if the outcome is `Accepted`.
pub fn apply_webhook(
    webhooks: &mut Webhooks,
    id: u64,
    at: Timestamp,
    command: WebhookCommand,
) -> Outcome {
    let info = CommitInfo { at, ..CommitInfo::default() };
    let is_full = webhooks.len() >= WEBHOOKS_MAX;
    match (command, webhooks.get_mut(&id)) {
        (WebhookCommand::Create(_), Some(_)) => return Outcome::Duplicate(info),
        (WebhookCommand::Create(_), None) if is_full => {
            return Outcome::Refused(Refusal::TooManyRegistrations { limit: WEBHOOKS_MAX as u64 });
        }
        (WebhookCommand::Create(webhook), None) => drop(webhooks.insert(id, webhook)),
        (WebhookCommand::SetProgress(progress), Some(webhook)) => webhook.progress = progress,
        (WebhookCommand::Delete, Some(_)) => drop(webhooks.remove(&id)),
        (_, None) => return Outcome::Refused(Refusal::NoSuchRegistration),
    }
    Outcome::Accepted(info)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn webhooks_are_bounded_and_late_commands_do_not_undo_later_ones() {
        let create = WebhookCommand::Create(Webhook {
            url: "https://example.com/".to_owned(),
            secret: [7; 32],
            types: BTreeSet::new(),
            created_at: Timestamp(1),
            progress: WebhookProgress::default(),
        });
        let progress = WebhookProgress { cursor: "later".to_owned(), ..Default::default() };
        let advance = WebhookCommand::SetProgress(progress.clone());
        let mut webhooks = Webhooks::new();
        let mut apply = |id, command: &WebhookCommand| {
            apply_webhook(&mut webhooks, id, Timestamp(2), command.clone())
        };
        for id in 1..=WEBHOOKS_MAX as u64 {
            assert!(matches!(apply(id, &create), Outcome::Accepted(_)));
        }
        assert_eq!(
            apply(99, &create),
            Outcome::Refused(Refusal::TooManyRegistrations { limit: 16 })
        );
        assert!(matches!(apply(1, &advance), Outcome::Accepted(_)));
        assert!(matches!(apply(1, &create), Outcome::Duplicate(_)));
        assert!(matches!(apply(2, &WebhookCommand::Delete), Outcome::Accepted(_)));
        assert_eq!(apply(2, &advance), Outcome::Refused(Refusal::NoSuchRegistration));
        assert_eq!((&webhooks[&1].progress, webhooks.get(&2)), (&progress, None));
    }
}

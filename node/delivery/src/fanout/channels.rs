//! Tracks which sessions are subscribed to each channel.
//!
//! A channel's events do not list its members, so its posts go to the subscribed sessions instead.
//!
//! A removed member must get no more posts. To ensure that, a session first subscribes, and only
//! then reads whether its user is a member. If the user is removed too late for that read to see
//! it, the removal event is published after the session has subscribed. Publishing that event ends
//! the subscription, before the next post is published. It does so directly and not through a hint,
//! because a full mailbox would drop a hint.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use chat::ConversationId;

use super::mailbox::HintQueue;

/// The queues of one channel's subscribers, by session id. Copied on write, so that a publisher
/// holds no lock of the registry while it posts to them.
pub(super) type Subscribers = Arc<BTreeMap<u64, Arc<HintQueue>>>;

/// All subscriptions on this node, indexed both ways. Neither index has empty entries.
#[derive(Default)]
pub(super) struct ChannelSubscriptions {
    by_channel: BTreeMap<ConversationId, Subscribers>,
    by_session: BTreeMap<u64, BTreeSet<ConversationId>>,
}

impl ChannelSubscriptions {
    pub(super) fn subscribers(&self, channel: ConversationId) -> Option<Subscribers> {
        self.by_channel.get(&channel).cloned()
    }

    pub(super) fn insert(&mut self, channel: ConversationId, queue: &Arc<HintQueue>) {
        if self.by_session.entry(queue.session_id).or_default().insert(channel) {
            let subscribers = Arc::make_mut(self.by_channel.entry(channel).or_default());
            subscribers.insert(queue.session_id, Arc::clone(queue));
        }
    }

    pub(super) fn remove(&mut self, channel: ConversationId, session_id: u64) {
        if self.remove_from_session(channel, session_id) {
            self.remove_from_channel(channel, session_id);
        }
    }

    pub(super) fn remove_session(&mut self, session_id: u64) {
        for channel in self.by_session.remove(&session_id).unwrap_or_default() {
            self.remove_from_channel(channel, session_id);
        }
    }

    /// Ends all subscriptions to `channel`, and returns the former subscribers.
    pub(super) fn remove_channel(&mut self, channel: ConversationId) -> Option<Subscribers> {
        let subscribers = self.by_channel.remove(&channel)?;
        for session_id in subscribers.keys() {
            self.remove_from_session(channel, *session_id);
        }
        Some(subscribers)
    }

    /// Ends all subscriptions to the channels in `slots`.
    pub(super) fn remove_slots(&mut self, slots: &Range<u16>) {
        let channels = self.by_channel.keys().filter(|id| slots.contains(&id.slot()));
        for channel in Vec::from_iter(channels.copied()) {
            self.remove_channel(channel);
        }
    }

    /// Removes `channel` from the session's entry in `by_session`. Returns whether the session was
    /// subscribed to it.
    fn remove_from_session(&mut self, channel: ConversationId, session_id: u64) -> bool {
        let Some(channels) = self.by_session.get_mut(&session_id) else { return false };
        let was_subscribed = channels.remove(&channel);
        if channels.is_empty() {
            self.by_session.remove(&session_id);
        }
        was_subscribed
    }

    fn remove_from_channel(&mut self, channel: ConversationId, session_id: u64) {
        let Some(subscribers) = self.by_channel.get_mut(&channel) else { return };
        Arc::make_mut(subscribers).remove(&session_id);
        if subscribers.is_empty() {
            self.by_channel.remove(&channel);
        }
    }
}

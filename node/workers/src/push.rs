//! Push notifications for offline users: Web Push, APNs, FCM and webhooks.
//!
//! The leader of a user's shard sends that user's notifications. It works from replicated state
//! alone: each conversation's last seq, the user's furthest cursor, and how far each push
//! registration has been notified. If a message from another user stays undelivered for the grace
//! period and the user is offline, the leader commits a numbered notification (`Notify`), sends it,
//! and records that it was accepted (`MarkPushed`). After a crash or leader change between these
//! steps, the notification is sent again under the same number. So delivery is at least once, and a
//! number always refers to the same notification. There is no write per message.
//!
//! A background connection, such as that of a hidden tab, does not make its user count as online.
//! Its confirmations do not count as deliveries either: this module reads only a cursor's
//! foreground position, which they do not advance.
//!
//! The leader reads conversations with queries. It learns of new messages from the events of its
//! own replicas (`hints`) and by polling the other shards (`remote_messages`).
//!
//! A channel has no cursors, so a member's read marker is used instead. If a member is online when
//! the leader checks whether to notify them of a post, the leader does not check again later.
//! Notifications of channel posts are sent only by the jobs that `channels` schedules. Those jobs
//! have their own limit, so a large channel does not delay other notifications.
//!
//! `MarkPushed` also records which notification a phone now shows. The `watches` module notices
//! when that notification becomes out of date. The user's next job then withdraws or replaces it
//! with a silent push (`job::corrections`).
//!
//! The leader checks a user when an event concerns them or a timer of theirs is due, and never
//! periodically. See [`work_queue`](shard::work_queue) for restarts, leader changes and the bound
//! on memory.
//!
//! Notifications carry message content only with the setting `push_content`, and pushing never
//! delays a message. A device's push address has only one registration among all users
//! (`addresses`).

use delivery::remote_events::EventBuffer;
use shard::read::history::batch::Batch;
use shard::read::query::QueryServer;

mod addresses;
mod bearer;
mod channels;
mod content;
mod dead_letters;
mod hints;
mod host_limit;
mod job;
mod markup;
mod pending;
mod preview;
mod pusher;
mod remote_messages;
mod schedule;
mod sender;
mod services;
mod vapid;
mod watches;
mod web_push;
mod webhook;

pub use addresses::PushAddresses;
pub use dead_letters::{DeadLetterId, LISTED_MAX, find_recipient, list_dead_letters};
pub use hints::PushHints;
pub use pusher::{Pusher, PusherDeps};
pub use services::{ApnsClient, FcmClient, PushServices};
pub use vapid::{VapidKeySource, ensure_vapid_key};
pub use web_push::is_valid_public_key;
pub use webhook::format_webhook_secret;

/// Registers the queries that other nodes' pushers send, and the queries for dead letters, so that
/// this node answers them.
pub fn register_queries(server: &QueryServer, events: EventBuffer) {
    server.register_as(move |query: &remote_messages::FindRecipients, shard| {
        query.run_with_events(shard, &events)
    });
    server.register::<Batch<pending::Recipient>>();
    server.register::<channels::FindMembersBehind>();
    server.register::<pending::FindPending>();
    server.register::<pending::CheckNotification>();
    server.register::<dead_letters::ListDeadLetters>();
    server.register::<DeadLetterId>();
}

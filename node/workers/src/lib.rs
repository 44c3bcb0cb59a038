//! A node's background work: push notifications, webhooks, retention, cleanup and the summaries of
//! idle conversations. Also the event feed, which any node serves.
//!
//! A state machine cannot read the clock, call another server or write to another shard. Work that
//! needs any of these is done by a task on the shard's leader. The leader can change at any moment,
//! so a worker derives what is left to do from replicated state, and records its progress with
//! commands. Its successor may repeat a step, but does not miss one.
//!
//! * `push` notifies offline users through Web Push, APNs, FCM or a webhook.
//! * `retention` proposes `Expire` when a conversation's oldest message is due.
//! * `cleanup` visits the conversations of deleted users and signed-out devices (`clean_up` in
//!   `cleanup/pass.rs`), and purges replaced or deleted key backups.
//! * `dormancy` handles users who have many conversations in use. It stores a summary of each idle
//!   conversation in the user's conversation list, so that a request for the list need not look
//!   that conversation up.
//! * `feed` serves events to an application's backend, in pages or by webhook. `chat/src/feed.rs`
//!   derives the events of a command, and each shard stores them with its other rows.
//!
//! # One push notification
//!
//! 1. An event about a new message puts its recipient in a queue on the leader of that user's
//!    shard.
//! 2. The leader waits for a grace period. It goes on only if the message is then still undelivered
//!    and the user is offline.
//! 3. The leader commits a numbered notification (`Notify`) and sends it to the push service.
//! 4. The leader commits `MarkPushed`. If it crashes before this step, the notification is sent
//!    again with the same number.
//!
//! Push, retention and cleanup find their work through the bounded queues of `shard::work_queue`. A
//! queue holds the keys of the users or conversations that need work. If the queue is full, it
//! drops the key, and notes instead that the key's slot (its hash bucket) must be scanned. The scan
//! finds the key again in the tables. Such scans also find the pending work after a restart or a
//! leader change. Read that module first, then `retention`, the smallest worker.
//!
//! # Invariants
//!
//! * Notifications and webhook batches are delivered at least once, the batches in order.
//! * Notifications carry no message content unless the setting `push_content` is on.
//! * Pushing never delays a message.
//! * A feed cursor neither skips nor repeats an event, and a conversation's events stay in order
//!   across a shard split.
//! * The cleanup for a user is recorded as done only when all its steps are complete.

pub mod cleanup;
pub mod dormancy;
pub mod feed;
pub mod push;
pub mod retention;

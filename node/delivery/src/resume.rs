//! Resume tokens, with which a reconnecting device only checks the conversations that changed since
//! its last connection.
//!
//! Each connection receives a [`ResumeToken`]. It holds the applied index of each shard, taken at a
//! moment when all events up to these indexes had reached the connection. It also lists the
//! conversations that still had unacknowledged messages. The next connection, on any node, checks
//! those conversations. It also checks the conversations on the user's conversation list that
//! changed after those indexes.
//!
//! Every replica keeps a record of recent changes ([`RecentChanges`]). So an unchanged conversation
//! costs only a read of its entry in the conversation list, and other users' conversations cost
//! nothing. If the replica's record of a shard does not reach back far enough, all of the user's
//! conversations in that shard are checked. If this happens for the user's own shard, or if the
//! token is invalid, the connection starts as if it had no token, and the client is informed.
//!
//! A connection must subscribe to all of the user's channels, changed or not. If the token says
//! that the user has channels, the node finds them by reading the head (the summary row) of each
//! unchanged conversation.
//!
//! For a shard that the node does not serve, the token's index is the [remote event
//! stream's](super::remote_events) checkpoint, and the node asks another node's replica what has
//! changed.
//!
//! Invariant: a connection with a token is sent exactly what a connection without a token would be
//! sent. A token only says where to look; what a device has received is determined by its
//! acknowledgements. On the JSON protocol, a token has one more effect: the device is told how the
//! status of the user's own messages has changed since the token was issued. That cannot be derived
//! without a token.

mod cursor_history;
mod recent;
mod token;

pub use recent::RecentChanges;
pub use token::{AppliedIndexes, ResumeToken};

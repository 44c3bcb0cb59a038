//! Resume tokens, with which a reconnecting device only checks the conversations that changed since
//! its last connection.
//!
//! Each connection receives a [`ResumeToken`]. It holds the applied index of each shard, taken at a
//! moment when all events up to these indexes had reached the connection. It also lists the
//! conversations that still had unacknowledged messages. The next connection, on any node, checks
//! those conversations and the ones on the user's list that changed after those indexes.
//!
//! Every replica tracks recent changes ([`RecentChanges`]), so an unchanged conversation costs only
//! a read of its list entry, and other users' conversations cost nothing. If the replica's record
//! of a shard does not reach back far enough, all of the user's conversations in that shard are
//! checked. If this happens for the user's own shard, or if the token is invalid, the connection
//! starts as if it had no token, and the client is informed.
//!
//! A connection must subscribe to all of the user's channels, changed or not. If the token says
//! that the user has channels, the node finds them by reading the head of each unchanged
//! conversation.
//!
//! For a shard that the node does not serve, the token's index is the [remote event
//! stream's](super::remote_events) checkpoint, and the node asks another node's replica what has
//! changed.
//!
//! Invariant: a connection with a token is sent exactly what one without would be. A token only
//! says where to look; what a device has received is determined by its acknowledgements. On the
//! JSON protocol, a token additionally yields the status changes of the user's own messages since
//! it was issued, which cannot be derived without it.

mod cursor_history;
mod recent;
mod token;

pub use recent::RecentChanges;
pub use token::{AppliedIndexes, ResumeToken};

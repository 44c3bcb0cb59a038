//! Delivery to connected clients: fan-out to sessions, remote events, presence, typing and session
//! resumption. Push notifications for offline users are in the `workers` crate.
//!
//! A message commits on its shard's replicas, but its recipients may be connected to any node, and
//! a slow recipient must not hold up the shard. Since the message is already stored, delivery needs
//! no durable queue. A session gets a *hint*: an in-memory notification that may be dropped,
//! because the session can always read the shard instead.
//!
//! # From commit to connection
//!
//! 1. A replica applies a message and publishes an event.
//! 2. `fanout` posts a hint to the bounded *mailbox* of each member's session on that node.
//! 3. A node that does not serve the shard long-polls a replica for the events after a log index
//!    (`remote_events`), and passes them to its own fan-out.
//! 4. The `session` crate sends the message. If the mailbox was full in step 2, the fan-out has
//!    marked the conversation as lagging instead, and the session reads the messages that it missed
//!    from the history.
//!
//! Channels work differently, because they can be very large. The number of rows that a command
//! touches must not grow with the number of a channel's members (decision 0071), so a channel's
//! events name only its owners and admins. Instead, a session subscribes to the channel on its own
//! node, and that node passes each post to the subscribed sessions (`fanout/channels.rs`).
//!
//! # Other signals
//!
//! * `directory`: tells on which nodes a user is connected, without asking every node.
//! * `presence`: a user is online if any node has a live session for them.
//! * `typing` and `partial`: typing indicators, and the text so far of a message that is being
//!   streamed. Neither is ever stored or retried.
//! * `resume`: tokens with which a reconnecting device checks only the conversations that changed.
//!
//! # Invariants
//!
//! * Fan-out runs on the Raft threads and never blocks.
//! * Loss is explicit: a session that may have missed a message is told to read again.
//! * Subscribe, then read. A session subscribes to remote events or to a channel before it reads
//!   its membership and position, so each event is visible to the read or delivered afterwards. In
//!   the other order, a last message or a removal could be missed.
//! * A resume token only tells the node which conversations to check. Which of their messages the
//!   device has already received is determined by the device's acknowledgements.

pub mod directory;
pub mod fanout;
pub mod partial;
pub mod presence;
pub mod remote_events;
pub mod resume;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod typing;

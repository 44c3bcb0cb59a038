//! Delivery of committed messages and signals to users: fan-out to sessions, presence, typing,
//! session resumption, push notifications and retention. Also the event feed for backends.

pub(crate) mod fanout;
pub(crate) mod feed;
pub(crate) mod partial;
pub(crate) mod presence;
pub(crate) mod push;
pub(crate) mod remote_events;
pub(crate) mod resume;
pub(crate) mod retention;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod typing;

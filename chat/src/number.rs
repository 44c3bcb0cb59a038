//! Newtypes for the counters and timestamps of a conversation.
//!
//! Separate types keep a message's position in the conversation (its seq) from being mistaken for
//! its position among one device's messages (its sender order). None of the types converts to a
//! Raft log index.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// Returns the next number.
            ///
            /// # Panics
            /// On overflow, rather than wrapping around. These numbers count stored items, so
            /// overflow is out of reach in practice.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0.checked_add(1).expect("a counter of stored items does not overflow u64"))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(out)
            }
        }
    };
}

number! {
    /// A message's position in its conversation: 1, 2, 3 … without gaps. 0 is the position before
    /// the first message.
    Seq
}
number! {
    /// The sender order: a message counter per device and conversation, 1, 2, 3 …
    OrderNumber
}

number! {
    /// A change's position in its conversation's change log: 1, 2, 3 … without gaps.
    ChangeNumber
}

number! {
    /// The key epoch of a conversation: 0 while it is unencrypted, and incremented by each
    /// handshake.
    Epoch
}

number! {
    /// A fencing token that orders the asset grants to a conversation: see
    /// [`raise_grant_epoch`](crate::raise_grant_epoch).
    GrantEpoch
}

/// Milliseconds since 1970-01-01T00:00:00Z.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timestamp(pub u64);

impl fmt::Display for Timestamp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

//! Short hashes of message ids. A send uses a `Fingerprint` to identify the previous message of its
//! device, and a `MessageIdHash` is used to detect retries.

use serde::{Deserialize, Serialize};

use crate::id::MessageId;
use crate::sha256::Sha256;
use crate::slot::ConversationId;

/// The first 6 bytes of the SHA-256 of a message id, big-endian (`docs/reference/protocol.md`,
/// "Sender order").
///
/// The value has 48 bits so that it fits in a JavaScript number. Fingerprints are compared only
/// between messages of one device in one conversation, so another client cannot cause a collision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint(pub u64);

impl Fingerprint {
    /// The predecessor of a device's first message in a conversation.
    pub const NONE: Self = Self(0);

    /// Computes the fingerprint of a message id.
    pub fn from_id(id: &MessageId) -> Self {
        let hash = Sha256::digest(id.as_str().as_bytes());
        Self(hash.iter().take(6).fold(0, |sum, byte| (sum << 8) | u64::from(*byte)))
    }
}

/// The first 80 bits of the SHA-256 of a conversation id and a message id.
///
/// If two message ids of one device have the same hash, they are treated as the same id (decision
/// 0094).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageIdHash(pub [u8; 10]);

impl MessageIdHash {
    /// Hashes `id` for use in `conversation`.
    pub fn new(conversation: ConversationId, id: &MessageId) -> Self {
        let hash = Sha256::new().chain_update(conversation.as_bytes());
        let hash = hash.chain_update(id.as_str()).finalize();
        Self(std::array::from_fn(|index| hash[index]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_is_sha256_prefix() {
        // The SHA-256 of "abc" is the test vector in FIPS 180-2, appendix B.1.
        let id = MessageId::parse("abc").expect("a valid id");
        assert_eq!(Fingerprint::from_id(&id), Fingerprint(0xba78_16bf_8f01));
    }
}

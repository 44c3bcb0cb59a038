//! Conversation ids and hash slots.
//!
//! A conversation's id is derived only from the ids of its two users, or from the id of its group.
//! Two users who write to each other concurrently therefore end up in the same conversation, and
//! any node can compute a key's slot without a lookup.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::hex;
use crate::id::{GroupId, IdError, UserId};
use crate::number::Seq;
use crate::sha256::Sha256;

/// The number of hash slots. A power of two, so that two hash bytes map to slots uniformly.
pub const SLOTS: u16 = 16384;

const _: () = assert!(SLOTS.is_power_of_two(), "a slot is a bit mask of a hash");

/// Returns the slot of a user or group name. Users and groups share a namespace and equal names
/// share a slot, so one shard can decide whether a name is taken.
pub fn slot_of(name: &[u8]) -> u16 {
    let hash = Sha256::new().chain_update(b"synod/slot/1").chain_update(name).finalize();
    u16::from_be_bytes([hash[0], hash[1]]) % SLOTS
}

impl UserId {
    /// Returns the slot of the user's record.
    pub fn slot(&self) -> u16 {
        slot_of(self.as_str().as_bytes())
    }
}

/// A conversation id: the slot as two big-endian bytes, then 14 bytes of a hash of the user or
/// group names. Written as 32 lowercase hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ConversationId(#[serde(with = "serde_bytes")] [u8; 16]);

impl ConversationId {
    /// The id that sorts before all others, for use as a range bound.
    pub const MIN: Self = Self([0; 16]);

    /// Returns the id of the direct conversation of two users, in either order. Both may be the
    /// same user.
    pub fn direct(one: &UserId, other: &UserId) -> Self {
        let (low, high) = if one <= other { (one, other) } else { (other, one) };
        let hash = hash_names(b"synod/direct/1", &[low.as_str(), high.as_str()]);
        Self::from_slot_and_hash(u16::from_be_bytes([hash[0], hash[1]]) % SLOTS, &hash)
    }

    /// Returns the id of a group's conversation, which is in the slot of the group's name.
    pub fn group(group: &GroupId) -> Self {
        let hash = hash_names(b"synod/group/1", &[group.as_str()]);
        Self::from_slot_and_hash(slot_of(group.as_str().as_bytes()), &hash)
    }

    fn from_slot_and_hash(slot: u16, hash: &[u8; 32]) -> Self {
        assert!(slot < SLOTS, "slot is out of range");
        let mut bytes = [0; 16];
        bytes[..2].copy_from_slice(&slot.to_be_bytes());
        bytes[2..].copy_from_slice(&hash[2..16]);
        Self(bytes)
    }

    /// Returns the conversation's slot.
    pub fn slot(&self) -> u16 {
        u16::from_be_bytes([self.0[0], self.0[1]])
    }

    /// Returns the raw bytes.
    pub fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    /// Creates an id from 16 bytes, the first two of which must be a valid slot.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, IdError> {
        let id = Self(bytes.try_into().map_err(|_| IdError::NotHex)?);
        if id.slot() < SLOTS { Ok(id) } else { Err(IdError::BadSlot) }
    }
}

/// Returns the SHA-256 of a domain prefix followed by `names`. Each name is length-prefixed, so
/// that different lists of names hash differently.
fn hash_names(domain: &[u8], names: &[&str]) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update(domain);
    for name in names {
        hash.update((name.len() as u64).to_be_bytes());
        hash.update(name.as_bytes());
    }
    hash.finalize()
}

impl fmt::Display for ConversationId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        hex::write(&self.0, out)
    }
}

impl fmt::Debug for ConversationId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        hex::write(&self.0, out)
    }
}

impl FromStr for ConversationId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let bytes: [u8; 16] = hex::read(text).ok_or(IdError::NotHex)?;
        Self::from_bytes(&bytes)
    }
}

/// A message's permanent, cluster-wide id: its conversation and seq. Written as `<32 hex>-<seq>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CanonicalId {
    /// The conversation.
    pub conversation: ConversationId,
    /// The message's seq; at least 1.
    pub seq: Seq,
}

impl fmt::Display for CanonicalId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.conversation, self.seq)
    }
}

impl FromStr for CanonicalId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let (conversation, seq) = text.split_once('-').ok_or(IdError::NotHex)?;
        let number: u64 = seq.parse().map_err(|_| IdError::BadCharacter)?;
        // Accept only the canonical form: no sign, no leading zero, and not 0.
        if number == 0 || seq != number.to_string() {
            return Err(IdError::BadCharacter);
        }
        Ok(Self { conversation: conversation.parse()?, seq: Seq(number) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str) -> UserId {
        UserId::parse(name).expect("valid")
    }

    #[test]
    fn direct_id_is_symmetric() {
        let alice = user("alice");
        let bob = user("bob");
        assert_eq!(ConversationId::direct(&alice, &bob), ConversationId::direct(&bob, &alice));
        assert_ne!(ConversationId::direct(&alice, &bob), ConversationId::direct(&alice, &alice));
    }

    #[test]
    fn names_with_equal_concatenation_do_not_collide() {
        let one = ConversationId::direct(&user("ab"), &user("c"));
        let other = ConversationId::direct(&user("a"), &user("bc"));
        assert_ne!(one, other);
    }

    #[test]
    fn group_and_user_with_same_name_share_a_slot() {
        let group = GroupId::parse("team").expect("valid");
        assert_eq!(ConversationId::group(&group).slot(), user("team").slot());
    }

    #[test]
    fn conversation_id_round_trips_and_rejects_malformed_input() {
        let id = ConversationId::direct(&user("alice"), &user("bob"));
        assert_eq!(id.to_string().len(), 32);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(ConversationId::from_bytes(id.as_bytes()), Ok(id));
        assert_eq!(ConversationId::from_bytes(&[0; 15]), Err(IdError::NotHex));
        assert_eq!(ConversationId::from_bytes(&[0xff; 16]), Err(IdError::BadSlot));
        assert!(id.to_string().to_uppercase().parse::<ConversationId>().is_err());
    }

    /// Storage keys contain these ids, so they must never change.
    #[test]
    fn conversation_ids_match_golden_values() {
        let direct = ConversationId::direct(&user("alice"), &user("bob"));
        let group = ConversationId::group(&GroupId::parse("team").expect("valid"));
        assert_eq!(direct.to_string(), GOLDEN_DIRECT);
        assert_eq!(group.to_string(), GOLDEN_GROUP);
    }

    #[test]
    fn canonical_id_round_trips_and_rejects_malformed_text() {
        let conversation = ConversationId::direct(&user("alice"), &user("bob"));
        let id = CanonicalId { conversation, seq: Seq(17) };
        assert_eq!(id.to_string().parse(), Ok(id));
        for seq in ["0", "01", "+1", "-1", "", "1x", "18446744073709551616"] {
            assert!(format!("{conversation}-{seq}").parse::<CanonicalId>().is_err(), "{seq}");
        }
    }

    const GOLDEN_DIRECT: &str = "0f5de558f20cf9d55647a44291422318";
    const GOLDEN_GROUP: &str = "037ad0d79a2528a9bb27d0f8bd3ad5df";
}

//! The unread index, which records who sent each message and whom it mentions.
//!
//! It is stored separately from the message bodies, so that counting unread messages reads only a
//! few small rows (decision 0096). It contains only messages that [notify](Message::notifies)
//! someone. Imported and expired messages are left out.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::UserId;
use crate::message::Message;
use crate::number::Seq;
use crate::sha256::Sha256;

/// How many consecutive seqs are stored in one block of the index. Adding a message rewrites its
/// whole block.
pub const UNREAD_BLOCK_SEQS: u64 = 32;

const HASH_BYTES: usize = 6;
/// The size of the header of an item, which is one message's record in a block. The header holds
/// the offset of the message's seq in the block, and the number of its mentions.
const ITEM_HEADER_BYTES: usize = 2;
/// This bit of an item's mention count is set if the message mentions all members. `@all` therefore
/// takes no extra space, however many members there are.
const MENTIONS_ALL: u8 = 0x80;

const _: () =
    assert!(UNREAD_BLOCK_SEQS <= 256 && crate::limits::MENTIONS_MAX < MENTIONS_ALL as usize);

/// A user's unread messages in one conversation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unread {
    /// The number of unread messages, at most [`UNREAD_MAX`](crate::limits::UNREAD_MAX).
    pub count: u64,
    /// Whether counting stopped at a limit. If so, there may be more unread messages than `count`.
    pub is_capped: bool,
    /// The user has [marked](crate::Member::marked_unread) the conversation as unread.
    #[serde(default)]
    pub is_marked: bool,
}

impl Unread {
    /// Returns whether a list shows the conversation as unread.
    pub fn is_shown(self) -> bool {
        self.count > 0 || self.is_marked
    }
}

/// The first 48 bits of the SHA-256 of a user id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UserHash(#[serde(with = "serde_bytes")] [u8; HASH_BYTES]);

impl UserHash {
    /// Hashes the id of `user`.
    pub fn new(user: &UserId) -> Self {
        let hash = Sha256::digest(user.as_str());
        Self(std::array::from_fn(|index| hash[index]))
    }

    /// Returns the hash whose stored form is `bytes`.
    pub fn from_bytes(bytes: [u8; HASH_BYTES]) -> Self {
        Self(bytes)
    }

    /// Returns the stored form of the hash.
    pub fn to_bytes(self) -> [u8; HASH_BYTES] {
        self.0
    }
}

/// One block of the index, in its stored form: the items in ascending order of seq.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnreadBlock(Vec<u8>);

/// One message of an [`UnreadBlock`].
#[derive(Clone, Copy, Debug)]
pub struct UnreadItem<'a>(&'a [u8]);

impl UnreadItem<'_> {
    /// Returns the message's seq, given the number of its block.
    pub fn seq(self, block: u64) -> Seq {
        Seq(block * UNREAD_BLOCK_SEQS + u64::from(self.0[0]))
    }

    /// Returns who sent the message.
    pub fn sender(self) -> UserHash {
        UserHash(std::array::from_fn(|index| self.0[ITEM_HEADER_BYTES + index]))
    }

    /// Returns whether `user` sent the message.
    pub fn is_from(self, user: UserHash) -> bool {
        self.0[ITEM_HEADER_BYTES..].starts_with(&user.0)
    }

    /// Returns whether the message mentions `user`, either by name or by mentioning all members.
    pub fn mentions(self, user: UserHash) -> bool {
        let mut named = self.0[ITEM_HEADER_BYTES..].chunks(HASH_BYTES).skip(1);
        self.mentions_all() || named.any(|hash| hash == user.0)
    }

    fn mentions_all(self) -> bool {
        self.0[1] & MENTIONS_ALL != 0
    }
}

impl UnreadBlock {
    /// Returns the number of the block that has `seq`.
    pub fn number_of(seq: Seq) -> u64 {
        seq.0 / UNREAD_BLOCK_SEQS
    }

    /// Parses a stored block. Returns `None` if `bytes` ends in the middle of an item.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let block = Self(bytes.to_vec());
        (block.items().map(|item| item.0.len()).sum::<usize>() == bytes.len()).then_some(block)
    }

    /// Returns the stored form. Returns `None` for an empty block, because empty blocks are not
    /// stored.
    pub fn into_bytes(self) -> Option<Vec<u8>> {
        Some(self.0).filter(|bytes| !bytes.is_empty())
    }

    /// Returns the messages, oldest first.
    pub fn items(&self) -> impl Iterator<Item = UnreadItem<'_>> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let hashes = 1 + usize::from(*rest.get(1)? & !MENTIONS_ALL);
            let (item, after) = rest.split_at_checked(ITEM_HEADER_BYTES + hashes * HASH_BYTES)?;
            rest = after;
            Some(UnreadItem(item))
        })
    }

    /// Appends `message` to the block, unless it notifies nobody. It must have a higher seq than
    /// all other messages in the block.
    pub fn push(&mut self, message: &Message) {
        if message.has_content() && !message.body.is_silent() {
            let (sender, body) = (UserHash::new(&message.sender), &message.body);
            self.push_item(message.seq, sender, &body.mentions, body.mention_all);
        }
    }

    /// Removes the message `seq`, which was deleted or has expired.
    pub fn remove(&mut self, seq: Seq) {
        let kept = self.items().filter(|item| item.seq(Self::number_of(seq)) != seq);
        self.0 = kept.flat_map(|item| item.0).copied().collect();
    }

    /// Replaces the mentions of the message `seq`.
    pub fn set_mentions(&mut self, seq: Seq, mentions: &BTreeSet<UserId>) {
        for item in std::mem::take(self).items() {
            if item.seq(Self::number_of(seq)) == seq {
                self.push_item(seq, item.sender(), mentions, item.mentions_all())
            } else {
                self.0.extend(item.0)
            }
        }
    }

    fn push_item(&mut self, seq: Seq, sender: UserHash, mentions: &BTreeSet<UserId>, all: bool) {
        let count = mentions.len().min(crate::limits::MENTIONS_MAX) as u8;
        let flag = if all { MENTIONS_ALL } else { 0 };
        self.0.extend([(seq.0 % UNREAD_BLOCK_SEQS) as u8, count | flag]);
        self.0.extend(sender.0);
        self.0.extend(mentions.iter().take(count.into()).flat_map(|user| UserHash::new(user).0));
    }
}

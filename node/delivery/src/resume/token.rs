//! The resume token and its encoding. A token is opaque to clients, bound to one device and
//! authenticated with an HMAC, so a modified or forged one is ignored.
//!
//! ```text
//! token = base64url( version u8 | device u64 | length u8, user
//!                    | groups u16 ( group u32 | index u64 )*
//!                    | unacked u16 ( conversation 16 )* | flags u8 | mac 32 )
//! ```
//! `unacked` is 0xFFFF if the conversations with unacknowledged messages are not known.

use std::collections::{BTreeMap, BTreeSet};

use auth::tokens::{Identity, TokenService};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use chat::ConversationId;

/// The applied log index of each group.
pub type AppliedIndexes = BTreeMap<u32, u64>;

/// The format version. Tokens of any other version are ignored.
const VERSION: u8 = 2;
/// Maximum number of unacknowledged conversations in a token. If there are more, no new token is
/// issued; the client's older token still works.
const UNACKED_MAX: usize = 64;
/// The special value of the encoded `unacked` count which means that the unacknowledged
/// conversations are not known.
const UNACKED_UNKNOWN: u16 = u16::MAX;
/// Maximum number of groups in a token. This is enough for the largest cluster, with headroom.
const GROUPS_MAX: usize = 1024;
const MAC_BYTES: usize = 32;
/// Maximum length of an accepted token. It fits the maximum number of groups and conversations in
/// base64.
const TOKEN_BYTES_MAX: usize = 20_000;

const _: () = assert!(
    TOKEN_BYTES_MAX * 3 / 4
        > 1 + 8
            + 1
            + chat::limits::ID_BYTES_MAX
            + 4
            + GROUPS_MAX * 12
            + UNACKED_MAX * 16
            + 1
            + MAC_BYTES
);

/// The position from which a reconnecting device resumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResumeToken {
    /// The applied log index of each shard. When the token was issued, all events up to these
    /// indexes had reached the connection.
    pub indexes: AppliedIndexes,
    /// The conversations with messages that the device had not acknowledged, or `None` if not
    /// known.
    pub unacked: Option<BTreeSet<ConversationId>>,
    /// Whether the user was a member of any channel. The next connection must subscribe to the
    /// user's channels, even if they have not changed.
    pub has_channels: bool,
    /// Whether the connection may have been sent only the head (the latest seq) of some
    /// conversations instead of their messages.
    ///
    /// Those conversations are not listed in `unacked`, although the device lacks their messages.
    /// So the token can be used only by a connection that also accepts heads in place of messages.
    pub has_heads: bool,
}

impl ResumeToken {
    /// Encodes the token for a device. Returns `None` if it would be too large or the cluster has
    /// no token key yet.
    pub fn encode(&self, identity: &Identity, tokens: &TokenService) -> Option<String> {
        let unacked = self.unacked.as_ref();
        if unacked.is_some_and(|unacked| unacked.len() > UNACKED_MAX)
            || self.indexes.len() > GROUPS_MAX
        {
            return None;
        }
        let mut bytes = vec![VERSION];
        bytes.extend(identity.device.0.to_be_bytes());
        let user = identity.user.as_str();
        bytes.push(u8::try_from(user.len()).expect("ids are short"));
        bytes.extend(user.as_bytes());
        let count = |count: usize| u16::try_from(count).expect("bounded above").to_be_bytes();
        bytes.extend(count(self.indexes.len()));
        for (group, index) in &self.indexes {
            bytes.extend(group.to_be_bytes());
            bytes.extend(index.to_be_bytes());
        }
        bytes.extend(unacked.map_or(UNACKED_UNKNOWN.to_be_bytes(), |unacked| count(unacked.len())));
        unacked.into_iter().flatten().for_each(|id| bytes.extend(id.as_bytes()));
        bytes.push(u8::from(self.has_channels) | (u8::from(self.has_heads) << 1));
        let mac = tokens.resume_mac(&bytes)?;
        bytes.extend(mac.as_ref());
        Some(BASE64.encode(bytes))
    }

    /// Decodes a token. Returns `None` unless this cluster issued it to this device.
    pub fn decode(token: &str, identity: &Identity, tokens: &TokenService) -> Option<Self> {
        if token.len() > TOKEN_BYTES_MAX {
            return None;
        }
        let bytes = BASE64.decode(token).ok()?;
        let (payload, mac) = bytes.split_at_checked(bytes.len().checked_sub(MAC_BYTES)?)?;
        if !tokens.verify_resume_mac(payload, mac) {
            return None;
        }
        let mut reader = ByteReader(payload);
        let [version] = reader.read_array()?;
        let device = u64::from_be_bytes(reader.read_array()?);
        let [length] = reader.read_array()?;
        let user = reader.read_bytes(usize::from(length))?;
        if version != VERSION
            || device != identity.device.0
            || user != identity.user.as_str().as_bytes()
        {
            return None;
        }
        let groups = u16::from_be_bytes(reader.read_array()?);
        let group = |reader: &mut ByteReader<'_>| {
            Some((
                u32::from_be_bytes(reader.read_array()?),
                u64::from_be_bytes(reader.read_array()?),
            ))
        };
        let indexes =
            (0..groups).map(|_| group(&mut reader)).collect::<Option<AppliedIndexes>>()?;
        let unacked = match u16::from_be_bytes(reader.read_array()?) {
            UNACKED_UNKNOWN => None,
            count => {
                let id = |reader: &mut ByteReader<'_>| {
                    ConversationId::from_bytes(reader.read_bytes(16)?).ok()
                };
                Some((0..count).map(|_| id(&mut reader)).collect::<Option<BTreeSet<_>>>()?)
            }
        };
        let [flags] = reader.read_array()?;
        let has_channels = flags & 1 != 0;
        let has_heads = flags & 2 != 0;
        reader.0.is_empty().then_some(Self { indexes, unacked, has_channels, has_heads })
    }
}

struct ByteReader<'a>(&'a [u8]);

impl<'a> ByteReader<'a> {
    fn read_bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (first, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(first)
    }

    fn read_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.read_bytes(N)?.try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use chat::DeviceId;

    use super::*;
    use auth::testing::token_service;
    use shard::testing::user;

    fn identity(name: &str, device: u64) -> Identity {
        Identity { user: user(name), device: DeviceId(device) }
    }

    fn sample_token(unacked: usize) -> ResumeToken {
        let id = |n: usize| ConversationId::direct(&user("alice"), &user(&format!("u{n}")));
        let indexes = (1..=16).map(|group| (group, u64::from(group) * 1000)).collect();
        ResumeToken {
            has_heads: true,
            indexes,
            unacked: Some((0..unacked).map(id).collect()),
            has_channels: unacked > 0,
        }
    }

    #[test]
    fn token_is_valid_only_for_the_device_it_was_issued_to() {
        let tokens = token_service();
        let alice = identity("alice", 1);
        for original in
            [sample_token(3), sample_token(0), ResumeToken { unacked: None, ..sample_token(0) }]
        {
            let token = original.encode(&alice, &tokens).expect("the cluster has a token key");
            assert_eq!(ResumeToken::decode(&token, &alice, &tokens), Some(original));
            for other in [identity("alice", 2), identity("alicf", 1), identity("bob", 1)] {
                assert_eq!(ResumeToken::decode(&token, &other, &tokens), None);
            }
        }
    }

    #[test]
    fn modified_or_malformed_tokens_are_rejected_without_panic() {
        let tokens = token_service();
        let alice = identity("alice", 1);
        let token = sample_token(2).encode(&alice, &tokens).expect("the cluster has a token key");
        for at in 0..token.len() {
            let mut altered = token.clone().into_bytes();
            altered[at] = if altered[at] == b'A' { b'B' } else { b'A' };
            let altered = String::from_utf8(altered).expect("ASCII");
            assert_eq!(ResumeToken::decode(&altered, &alice, &tokens), None, "at {at}");
            assert_eq!(ResumeToken::decode(&token[..at], &alice, &tokens), None);
        }
        for text in ["", "?", "null", &"A".repeat(TOKEN_BYTES_MAX + 1)] {
            assert_eq!(ResumeToken::decode(text, &alice, &tokens), None);
        }
    }

    #[test]
    fn no_token_is_issued_for_too_many_unacked_conversations() {
        let tokens = token_service();
        assert!(sample_token(UNACKED_MAX).encode(&identity("alice", 1), &tokens).is_some());
        assert!(sample_token(UNACKED_MAX + 1).encode(&identity("alice", 1), &tokens).is_none());
    }
}

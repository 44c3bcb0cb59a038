//! Limits on MLS messages, checked in one pass over the bytes before an MLS library decodes them.
//!
//! A small message can cause a library a lot of work, because that work depends on the counts and
//! indexes in the message, not on its size. For example, a blank node of a tree takes only one
//! byte. Nodes and clients therefore check a message against the rules in
//! `docs/reference/end-to-end-encryption.md` first. Section numbers are those of RFC 9420.

use chat::limits::{HANDSHAKE_BYTES_MAX, KEY_PACKAGE_BYTES_MAX};

const TREE_DEPTH_MAX: usize = 11;
/// Maximum number of leaves of a tree, blank ones included. A handshake cannot hold more devices
/// than this.
pub const LEAVES_MAX: usize = 1 << TREE_DEPTH_MAX;
/// Maximum number of entries in a list of capabilities or extensions.
const LIST_ENTRIES_MAX: usize = 64;
/// Maximum size of the group context's extensions. It is small because the group context is hashed
/// once for each recipient of a commit.
const CONTEXT_EXTENSIONS_BYTES_MAX: usize = 256;
/// Maximum size of an encrypted path secret, or of the encrypted secrets of a new member.
const SECRET_BYTES_MAX: usize = 128;
/// Maximum size of a public key, a hash or a group id.
const KEY_BYTES_MAX: usize = 32;

const NODE_LEAF: u64 = 1;
const NODE_PARENT: u64 = 2;
const SOURCE_KEY_PACKAGE: u64 = 1;
const SOURCE_UPDATE: u64 = 2;
const SOURCE_COMMIT: u64 = 3;
const SENDER_MEMBER: u64 = 1;
const SENDER_NEW_MEMBER: u64 = 4;
const CONTENT_APPLICATION: u64 = 1;
const CONTENT_COMMIT: u64 = 3;
const PROPOSAL_ADD: u64 = 1;
const PROPOSAL_REMOVE: u64 = 3;
const PROPOSAL_EXTERNAL_INIT: u64 = 6;
const PROPOSAL_BY_VALUE: u64 = 1;
const BASIC_CREDENTIAL: u64 = 1;
const RATCHET_TREE_EXTENSION: u64 = 2;
const CAPABILITY_LISTS: usize = 5;

const WELL_FORMED: &str = "must be well-formed";

/// What an `MLSMessage` must contain. The values are the wire formats of section 6.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    /// A `PublicMessage` with a Commit.
    Commit = 1,
    /// A `PrivateMessage` with application data.
    Application = 2,
    /// A Welcome. Its recipient checks the encrypted part with [`check_welcome_info`].
    Welcome = 3,
    /// A GroupInfo.
    GroupInfo = 4,
    /// A KeyPackage.
    KeyPackage = 5,
}

/// An MLS message is malformed or exceeds a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("MLS data {rule}")]
pub struct LimitError {
    /// The broken rule, as a phrase that begins with "must".
    pub rule: &'static str,
}

type Result<T = ()> = std::result::Result<T, LimitError>;

/// Checks that `bytes` are one `MLSMessage` of this kind, within the limits. Verifies no signature.
///
/// # Errors
/// The first rule that the message breaks.
pub fn check_message(bytes: &[u8], kind: MessageKind) -> Result {
    let bytes_max = match kind {
        MessageKind::KeyPackage => KEY_PACKAGE_BYTES_MAX,
        _ => HANDSHAKE_BYTES_MAX,
    };
    ensure(bytes.len() <= bytes_max, "must not exceed its size limit")?;
    let reader = &mut Reader { rest: bytes };
    reader.take(2)?; // version
    ensure(reader.integer(2)? == kind as u64, "must be an MLSMessage of the expected type")?;
    match kind {
        MessageKind::Commit => commit(reader)?,
        MessageKind::Application => application_message(reader)?,
        MessageKind::Welcome => welcome(reader)?,
        MessageKind::GroupInfo => group_info(reader)?,
        MessageKind::KeyPackage => key_package(reader)?,
    }
    reader.end()
}

/// Like [`check_message`], for the GroupInfo that was decrypted from a Welcome.
///
/// # Errors
/// The first rule that the GroupInfo breaks.
pub fn check_welcome_info(bytes: &[u8]) -> Result {
    let reader = &mut Reader { rest: bytes };
    group_info(reader)?;
    reader.end()
}

fn ensure(condition: bool, rule: &'static str) -> Result {
    if condition { Ok(()) } else { Err(LimitError { rule }) }
}

struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..length).ok_or(LimitError { rule: "must be complete" })
    }

    fn integer(&mut self, bytes: usize) -> Result<u64> {
        Ok(self.take(bytes)?.iter().fold(0, |sum, byte| (sum << 8) | u64::from(*byte)))
    }

    /// Reads the presence flag of an optional value (section 2.1.1).
    fn is_present(&mut self) -> Result<bool> {
        let flag = self.integer(1)?;
        ensure(flag <= 1, WELL_FORMED)?;
        Ok(flag == 1)
    }

    /// Reads a variable-length vector (section 2.1.2).
    fn vector(&mut self) -> Result<Reader<'a>> {
        self.vector_up_to(HANDSHAKE_BYTES_MAX)
    }

    fn vector_up_to(&mut self, bytes_max: usize) -> Result<Reader<'a>> {
        let prefix_bytes = 1 << self.rest.first().map_or(0, |byte| byte >> 6);
        ensure(prefix_bytes <= 4, WELL_FORMED)?;
        let length = self.integer(prefix_bytes)? % (1 << (8 * prefix_bytes - 2));
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        ensure(length <= bytes_max, "must have no oversized field")?;
        Ok(Reader { rest: self.take(length)? })
    }

    /// Skips a public key, a hash or a group id.
    fn key(&mut self) -> Result {
        self.vector_up_to(KEY_BYTES_MAX).map(drop)
    }

    /// Calls `read` for one item after another until no bytes remain. Fails if there are more than
    /// `count_max` items.
    fn each(mut self, count_max: usize, mut read: impl FnMut(&mut Self) -> Result) -> Result {
        for _ in 0..count_max {
            if self.rest.is_empty() {
                break;
            }
            read(&mut self)?;
        }
        ensure(self.rest.is_empty(), "must have no oversized list")
    }

    fn end(&self) -> Result {
        ensure(self.rest.is_empty(), "must have no trailing bytes")
    }
}

fn group_and_epoch(reader: &mut Reader<'_>) -> Result {
    reader.key()?;
    ensure(reader.integer(8)? < 1 << 53, "must have an epoch below 2^53")
}

/// Checks a `GroupInfo` (section 12.4.3).
fn group_info(reader: &mut Reader<'_>) -> Result {
    reader.take(4)?; // version, cipher_suite
    group_and_epoch(reader)?;
    reader.key()?; // tree_hash
    reader.key()?; // confirmed_transcript_hash
    extensions(reader.vector_up_to(CONTEXT_EXTENSIONS_BYTES_MAX)?, false)?;
    extensions(reader.vector()?, true)?;
    reader.key()?; // confirmation_tag
    reader.take(4)?; // signer
    reader.vector().map(drop) // signature
}

/// Checks a list of extensions. It may contain one ratchet tree, and only if `allows_tree` is set.
///
/// The leaves of a tree have extensions too, so allowing a tree everywhere would permit unbounded
/// nesting.
fn extensions(list: Reader<'_>, mut allows_tree: bool) -> Result {
    list.each(LIST_ENTRIES_MAX, |extension| {
        let extension_type = extension.integer(2)?;
        let mut data = extension.vector()?;
        if extension_type != RATCHET_TREE_EXTENSION {
            return Ok(());
        }
        ensure(allows_tree, "must have no ratchet tree besides that of the GroupInfo")?;
        allows_tree = false;
        ratchet_tree(data.vector()?)?;
        data.end()
    })
}

/// Checks a ratchet tree (section 12.4.3.3).
fn ratchet_tree(nodes: Reader<'_>) -> Result {
    let mut is_member = Vec::new();
    let mut unmerged = Vec::new();
    nodes.each(2 * LEAVES_MAX - 1, |node| {
        let index = is_member.len();
        let is_leaf = index.is_multiple_of(2);
        let is_present = node.is_present()?;
        is_member.push(is_present && is_leaf);
        if !is_present {
            return Ok(());
        }
        match node.integer(1)? {
            NODE_LEAF if is_leaf => leaf_node(node),
            NODE_PARENT if !is_leaf => parent_node(node, index, &mut unmerged),
            _ => Err(LimitError { rule: "must have a tree whose leaves and parents alternate" }),
        }
    })?;
    ensure(is_member.last() != Some(&false), "must have a tree that ends with a leaf")?;
    let are_members = unmerged.iter().all(|index| is_member.get(*index) == Some(&true));
    ensure(are_members, "must list no blank leaf as unmerged")
}

/// Checks a `ParentNode` (section 7.1), and appends the node indexes of its unmerged leaves to
/// `unmerged`.
fn parent_node(reader: &mut Reader<'_>, index: usize, unmerged: &mut Vec<usize>) -> Result {
    reader.key()?; // encryption_key
    reader.key()?; // parent_hash
    // In the array form of the tree, a node's descendants are the `reach` entries on either side of
    // it.
    let reach = (1 << index.trailing_ones()) - 1;
    let mut lowest = index - reach;
    reader.vector()?.each(LEAVES_MAX, |entry| {
        let leaf = 2 * leaf_index(entry)?;
        ensure(
            (lowest..=index + reach).contains(&leaf),
            "must list only descendants as unmerged, in ascending order",
        )?;
        unmerged.push(leaf);
        lowest = leaf + 1;
        Ok(())
    })
}

/// Checks a `LeafNode` (section 7.2).
fn leaf_node(reader: &mut Reader<'_>) -> Result {
    let before = reader.rest.len();
    reader.key()?; // encryption_key
    reader.key()?; // signature_key
    ensure(reader.integer(2)? == BASIC_CREDENTIAL, "must have only basic credentials")?;
    reader.vector()?; // identity
    for _ in 0..CAPABILITY_LISTS {
        reader.vector()?.each(LIST_ENTRIES_MAX, |entry| entry.take(2).map(drop))?;
    }
    match reader.integer(1)? {
        SOURCE_KEY_PACKAGE => reader.take(16).map(drop)?, // lifetime
        SOURCE_COMMIT => reader.key()?,                   // parent_hash
        source => ensure(source == SOURCE_UPDATE, WELL_FORMED)?,
    }
    extensions(reader.vector()?, false)?;
    reader.vector()?; // signature
    let size = before - reader.rest.len();
    ensure(size <= KEY_PACKAGE_BYTES_MAX, "must have no leaf that is larger than a key package")
}

/// Checks a `KeyPackage` (section 10).
fn key_package(reader: &mut Reader<'_>) -> Result {
    reader.take(4)?; // version, cipher_suite
    reader.key()?; // init_key
    leaf_node(reader)?;
    extensions(reader.vector_up_to(KEY_PACKAGE_BYTES_MAX)?, false)?;
    reader.vector().map(drop) // signature
}

fn leaf_index(reader: &mut Reader<'_>) -> Result<usize> {
    let index = usize::try_from(reader.integer(4)?).unwrap_or(usize::MAX);
    ensure(index < LEAVES_MAX, "must name no leaf beyond the largest tree")?;
    Ok(index)
}

/// Checks a `PublicMessage` that contains a `Commit` (sections 6.2 and 12.4).
fn commit(reader: &mut Reader<'_>) -> Result {
    group_and_epoch(reader)?;
    let sender = reader.integer(1)?;
    if sender == SENDER_MEMBER {
        leaf_index(reader)?;
    } else {
        ensure(sender == SENDER_NEW_MEMBER, "must be from a member or a device that joins")?;
    }
    reader.vector()?; // authenticated_data
    ensure(reader.integer(1)? == CONTENT_COMMIT, "must contain a Commit")?;
    reader.vector()?.each(2 * LEAVES_MAX, |item| proposal(item, sender))?;
    if reader.is_present()? {
        leaf_node(reader)?;
        reader.vector()?.each(TREE_DEPTH_MAX, |node| {
            node.key()?; // encryption_key
            node.vector()?.each(LEAVES_MAX, hpke_ciphertext)
        })?;
    }
    reader.vector()?; // signature
    reader.key()?; // confirmation_tag
    if sender == SENDER_MEMBER {
        reader.key()?; // membership_tag
    }
    Ok(())
}

/// Checks a `Proposal` (section 12.1).
fn proposal(reader: &mut Reader<'_>, sender: u64) -> Result {
    ensure(reader.integer(1)? == PROPOSAL_BY_VALUE, "must include its proposals by value")?;
    match reader.integer(2)? {
        PROPOSAL_REMOVE => leaf_index(reader).map(drop),
        PROPOSAL_ADD if sender == SENDER_MEMBER => key_package(reader),
        PROPOSAL_EXTERNAL_INIT if sender == SENDER_NEW_MEMBER => reader.key(),
        _ => Err(LimitError { rule: "must only add devices, remove devices or join" }),
    }
}

fn hpke_ciphertext(reader: &mut Reader<'_>) -> Result {
    reader.key()?; // kem_output
    reader.vector_up_to(SECRET_BYTES_MAX).map(drop)
}

/// Checks a `Welcome` (section 12.4.3.1).
fn welcome(reader: &mut Reader<'_>) -> Result {
    reader.take(2)?; // cipher_suite
    reader.vector()?.each(LEAVES_MAX, |secrets| {
        secrets.key()?; // new_member
        hpke_ciphertext(secrets)
    })?;
    reader.vector().map(drop) // encrypted_group_info
}

/// Checks a `PrivateMessage` (section 6.3). Only application data is accepted, because an encrypted
/// commit would bypass the checks above.
fn application_message(reader: &mut Reader<'_>) -> Result {
    group_and_epoch(reader)?;
    ensure(reader.integer(1)? == CONTENT_APPLICATION, "must contain application data")?;
    reader.vector()?; // authenticated_data
    reader.vector()?; // encrypted_sender_data
    reader.vector().map(drop) // ciphertext
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BLANK: &[u8] = &[0];

    fn vector(bytes: &[u8]) -> Vec<u8> {
        let length = u32::try_from(bytes.len()).expect("test data is small");
        [&(length | 0x8000_0000).to_be_bytes()[..], bytes].concat()
    }

    fn leaf(extensions: &[u8]) -> Vec<u8> {
        // A minimal leaf node. It has empty keys, an empty basic credential, no capabilities, and
        // the source `update`.
        [&[1, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 2][..], &vector(extensions), &[0]].concat()
    }

    fn parent(unmerged: &[u32]) -> Vec<u8> {
        let unmerged: Vec<u8> = unmerged.iter().flat_map(|leaf| leaf.to_be_bytes()).collect();
        [vec![1, 2, 0, 0], vector(&unmerged)].concat()
    }

    fn tree_extension(nodes: &[&[u8]]) -> Vec<u8> {
        [vec![0, 2], vector(&vector(&nodes.concat()))].concat()
    }

    fn info(nodes: &[&[u8]]) -> Vec<u8> {
        [&[0, 1, 0, 4][..], &[0; 16], &vector(&tree_extension(nodes)), &[0; 6]].concat()
    }

    fn accepts_tree(nodes: &[&[u8]]) -> bool {
        check_message(&info(nodes), MessageKind::GroupInfo).is_ok()
    }

    #[test]
    fn unmerged_leaves_are_distinct_members_below_their_parent() {
        let leaf = &leaf(&[]);
        assert!(accepts_tree(&[leaf, &parent(&[0, 1]), leaf]));
        for unmerged in [&[2][..], &[u32::MAX], &[1, 1], &[1, 0]] {
            assert!(!accepts_tree(&[leaf, &parent(unmerged), leaf, BLANK, leaf]), "{unmerged:?}");
        }
        for unmerged in 0..5 {
            let accepted = accepts_tree(&[leaf, BLANK, BLANK, &parent(&[unmerged]), leaf]);
            assert_eq!(accepted, [0, 2].contains(&unmerged), "leaf {unmerged}");
        }
    }

    #[test]
    fn blank_leaves_count_towards_the_limit() {
        let leaf = &leaf(&[]);
        assert!(accepts_tree(&[&BLANK.repeat(2 * LEAVES_MAX - 2), leaf]));
        assert!(!accepts_tree(&[&BLANK.repeat(2 * LEAVES_MAX), leaf]));
    }

    #[test]
    fn a_leaf_may_have_an_unknown_extension_but_no_tree() {
        let unknown = |bytes| [vec![0xff, 0], vector(&vec![0; bytes])].concat();
        assert!(accepts_tree(&[&leaf(&unknown(1024))]));
        assert!(!accepts_tree(&[&leaf(&unknown(KEY_PACKAGE_BYTES_MAX))]));
        assert!(!accepts_tree(&[&leaf(&tree_extension(&[&leaf(&[])]))]));
    }

    #[test]
    fn a_member_commits_only_a_bounded_number_of_additions_and_removals() {
        let accepts = |proposals: &[u8]| {
            let header = [&[0, 1, 0, 1][..], &[0; 9], &[1, 0, 0, 0, 0, 0, 3]].concat();
            let commit = [header, vector(proposals), vec![0; 4]].concat();
            check_message(&commit, MessageKind::Commit).is_ok()
        };
        let removal = [1, 0, 3, 0, 0, 0, 1];
        assert!(accepts(&removal));
        assert!(!accepts(&removal.repeat(2 * LEAVES_MAX + 1)));
        assert!(!accepts(&[1, 0, 3, 0, 0, 8, 0]), "a removal of leaf 2048");
        assert!(!accepts(&[1, 0, 6, 0]), "an ExternalInit");
        assert!(!accepts(&[2, 0]), "a reference");
    }

    proptest! {
        #[test]
        fn a_damaged_message_causes_no_panic(at: prop::sample::Index, byte: u8) {
            let mut bytes = info(&[&leaf(&[]), &parent(&[1]), &leaf(&[])]);
            let at = at.index(bytes.len());
            prop_assert!(check_message(&bytes[..at], MessageKind::GroupInfo).is_err());
            bytes[at] = byte;
            let _verdict = check_message(&bytes, MessageKind::GroupInfo);
        }
    }
}

//! Builds MLS messages (RFC 9420) that have correct framing but no real cryptography. A node
//! accepts them, but a member of the conversation would find them invalid.

use chat::{ChangeNumber, ConversationId, Handshake};

const VERSION: [u8; 2] = [0, 1];
const CIPHERSUITE: [u8; 2] = [0, 1];

/// Builds a well-formed handshake that moves the first MLS group of `conversation` from `epoch` to
/// the next epoch. The bytes of `label` stand in for every signature and ciphertext.
pub fn handshake(conversation: ConversationId, epoch: u64, change: u64, label: &[u8]) -> Handshake {
    let group_id = vector(conversation.as_bytes());
    let label = vector(label);
    let empty = [0];
    let first_leaf = [0; 4];
    // Build a `FramedContent` whose sender is a member, and whose `Commit` has no proposals and no
    // path. It is followed by the signature, the confirmation tag and the membership tag.
    let content = [&group_id[..], &epoch.to_be_bytes(), &[1], &first_leaf, &empty, &[3, 0, 0]];
    let commit = message(1, &[&content.concat(), &label, &empty, &empty]);
    // Build a `GroupContext` with empty hashes and no extensions. The group info's own extensions
    // are an empty `ratchet_tree` and an empty `external_pub`.
    let context = [&VERSION[..], &CIPHERSUITE, &group_id, &(epoch + 1).to_be_bytes(), &[0; 3]];
    let extensions = vector(&[0, 2, 1, 0, 0, 4, 1, 0]);
    Handshake {
        commit: if epoch == 0 { Vec::new() } else { commit },
        welcome: message(3, &[&CIPHERSUITE, &empty, &label]),
        group_info: message(4, &[&context.concat(), &extensions, &empty, &first_leaf, &label]),
        change: ChangeNumber(change),
    }
}

fn message(wire_format: u8, fields: &[&[u8]]) -> Vec<u8> {
    [&VERSION[..], &[0, wire_format], &fields.concat()].concat()
}

/// Prefixes `bytes` with their variable-length size (RFC 9420, 2.1.2).
fn vector(bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(bytes.len()).expect("test data is below 1 GiB");
    let prefix = match length {
        0..0x40 => length.to_be_bytes()[3..].to_vec(),
        0x40..0x4000 => (length | 0x4000).to_be_bytes()[2..].to_vec(),
        _ => (length | 0x8000_0000).to_be_bytes().to_vec(),
    };
    [&prefix[..], bytes].concat()
}

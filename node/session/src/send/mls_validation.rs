//! Validates the structure of MLS handshake messages (RFC 9420) before they are proposed.
//!
//! The check runs on the receiving node and not in the state machine, so replicas never depend on
//! the behaviour of the MLS library. It does not verify signatures. The members' clients do that,
//! and they reset the group after an invalid handshake (decision 55). The limits in [`proto::mls`]
//! are checked before the library decodes anything.

use chat::{ConversationId, EncryptedPayload, Epoch, mls_base_epoch};
use openmls::messages::group_info::VerifiableGroupInfo;
use openmls::prelude::tls_codec::Deserialize as _;
use openmls::prelude::{Ciphersuite, MlsMessageBodyIn, MlsMessageIn};
use proto::mls::{MessageKind, check_message};
use proto::{Problem, ProblemCode};

/// The ciphersuite of all clients (`docs/reference/protocol.md`).
const SUITE: Ciphersuite = Ciphersuite::MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519;

/// Checks that a handshake is well-formed, and belongs to `conversation` and to the epoch that it
/// names. An application message is not a handshake, and is always accepted.
///
/// # Errors
/// `invalid_request`, with the malformed part as the field.
pub(super) fn validate_handshake(
    conversation: ConversationId,
    encrypted: &EncryptedPayload,
) -> Result<(), Problem> {
    let Some(handshake) = encrypted.handshake() else { return Ok(()) };
    let info = validate_group_info(conversation, encrypted.epoch, &handshake.group_info)
        .map_err(|reason| malformed("group_info", reason))?;
    validate_commit(&info, &handshake.commit).map_err(|reason| malformed("commit", reason))?;
    match parse(&handshake.welcome, MessageKind::Welcome) {
        Ok(MlsMessageBodyIn::Welcome(welcome)) if welcome.ciphersuite() == SUITE => Ok(()),
        _ if handshake.welcome.is_empty() => Ok(()),
        Err(reason) => Err(malformed("welcome", reason)),
        Ok(_) => Err(malformed("welcome", "must be empty or a Welcome with ciphersuite 1")),
    }
}

fn validate_group_info(
    conversation: ConversationId,
    epoch: Epoch,
    bytes: &[u8],
) -> Result<VerifiableGroupInfo, &'static str> {
    let MlsMessageBodyIn::GroupInfo(info) = parse(bytes, MessageKind::GroupInfo)? else {
        return Err("must be an MLSMessage with a GroupInfo");
    };
    if info.ciphersuite() != SUITE {
        return Err("must use ciphersuite 1");
    }
    if info.extensions().ratchet_tree().is_none() || info.extensions().external_pub().is_none() {
        return Err("must have the extensions ratchet_tree and external_pub");
    }
    let base = mls_base_epoch(conversation, info.group_id().as_slice())
        .ok_or("must have a group id of this conversation")?;
    let previous_epoch = info
        .epoch()
        .as_u64()
        .checked_sub(1)
        .and_then(|previous_epoch| previous_epoch.checked_add(base.0));
    if previous_epoch != Some(epoch.0) {
        return Err("must describe the epoch that follows sealed.epoch");
    }
    Ok(info)
}

/// Checks that the commit leads to the group and epoch of `info`. For a new group the commit must
/// be empty, because there is no member who could process it.
fn validate_commit(info: &VerifiableGroupInfo, bytes: &[u8]) -> Result<(), &'static str> {
    if info.epoch().as_u64() == 1 {
        return if bytes.is_empty() { Ok(()) } else { Err("must be empty for a new group") };
    }
    let MlsMessageBodyIn::PublicMessage(commit) = parse(bytes, MessageKind::Commit)? else {
        return Err("must be an MLSMessage with a PublicMessage");
    };
    let next_epoch = commit.epoch().as_u64().checked_add(1);
    if commit.group_id() != info.group_id() || next_epoch != Some(info.epoch().as_u64()) {
        return Err("must lead to the group and epoch of group_info");
    }
    Ok(())
}

fn parse(bytes: &[u8], kind: MessageKind) -> Result<MlsMessageBodyIn, &'static str> {
    check_message(bytes, kind).map_err(|error| error.rule)?;
    let message = MlsMessageIn::tls_deserialize_exact(bytes).map_err(|_| "must be well-formed")?;
    Ok(message.extract())
}

fn malformed(part: &str, reason: &str) -> Problem {
    let field = format!("sealed.handshake.{part}");
    Problem::new(ProblemCode::InvalidRequest, format!("{field} {reason}")).with_field(&field)
}

#[cfg(test)]
mod tests {
    use chat::UserId;

    use super::*;

    #[test]
    fn an_unmerged_leaf_outside_the_tree_is_refused() {
        let anna = UserId::parse("anna").expect("valid");
        let id = ConversationId::direct(&anna, &UserId::parse("ben").expect("valid"));
        let validate = |unmerged: u8| {
            // Build an encoded `GroupInfo` by hand, leaving all keys, hashes and signatures empty.
            let context = [&[0, 1, 0, 1, 16][..], id.as_bytes(), &1_u64.to_be_bytes(), &[0; 3]];
            let leaf = [1, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 2, 0, 0];
            let parent = [1, 2, 0, 0, 4, 0, 0, 0, unmerged];
            let extensions = [&[47, 0, 4, 1, 0, 0, 2, 40, 39][..], &leaf, &parent, &leaf];
            let info = [vec![0, 1, 0, 4], context.concat(), extensions.concat(), vec![0; 6]];
            validate_group_info(id, Epoch(0), &info.concat()).map(drop)
        };
        assert_eq!(validate(1), Ok(()));
        assert_eq!(validate(2), Err("must list only descendants as unmerged, in ascending order"));
    }
}

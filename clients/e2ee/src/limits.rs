//! Applies the limits of [`proto::mls`] to all outside input that reaches OpenMLS, and to the
//! handshakes that this device builds from that input (decision 90).

use chat::limits::{DEVICES_MAX, ENCRYPTED_MEMBERS_MAX, HANDSHAKE_BYTES_MAX};
use openmls::messages::group_info::VerifiableGroupInfo;
use openmls::prelude::tls_codec::{Deserialize as _, Serialize as _, Size as _};
use openmls::prelude::{KeyPackage, MlsMessageIn};
use proto::mls::{MessageKind, check_message};

use crate::KeysError;

/// Decodes a message of this kind, provided that it is within the limits.
pub(crate) fn parse_message(bytes: &[u8], kind: MessageKind) -> Result<MlsMessageIn, KeysError> {
    check_message(bytes, kind).map_err(KeysError::invalid_input)?;
    MlsMessageIn::tls_deserialize_exact(bytes).map_err(KeysError::invalid_input)
}

/// Checks the GroupInfo of a Welcome, which OpenMLS has decoded but not yet verified.
pub(crate) fn check_welcome_info(info: &VerifiableGroupInfo) -> Result<(), KeysError> {
    let bytes = info.tls_serialize_detached().map_err(KeysError::invalid_input)?;
    proto::mls::check_welcome_info(&bytes).map_err(KeysError::invalid_input)
}

/// Fails if there are too many key packages for one encrypted group. `packages` is their number.
/// The limit is the maximum number of members times the maximum number of devices per member.
pub(crate) fn check_roster(packages: usize) -> Result<(), KeysError> {
    if packages > ENCRYPTED_MEMBERS_MAX * DEVICES_MAX {
        return Err(KeysError::invalid_input("the members have more devices than a group can"));
    }
    Ok(())
}

/// Fails if the devices in `additions` cannot fit in a handshake.
///
/// This is checked before the handshake is built, because building a Welcome takes quadratic time.
/// Each new leaf counts twice, since it is in both the Welcome and the GroupInfo.
pub(crate) fn check_additions(additions: &[KeyPackage]) -> Result<(), KeysError> {
    let leaves = additions.iter().map(|package| package.leaf_node().tls_serialized_len());
    if 2 * leaves.sum::<usize>() > HANDSHAKE_BYTES_MAX {
        return Err(KeysError::invalid_input("the new devices do not fit in a handshake"));
    }
    Ok(())
}

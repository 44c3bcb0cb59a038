//! Values derived by hashing: the safety number that two users compare, and the message id of a
//! handshake.

use std::collections::BTreeSet;

use openmls::prelude::{HashType, OpenMlsCrypto as _, OpenMlsProvider as _};
use openmls_rust_crypto::OpenMlsRustCrypto;

use super::DeviceIdentity;

/// Number of five-digit groups in a safety number.
const DIGIT_GROUPS: usize = 12;

/// Returns the safety number of these devices and their signature keys, as twelve groups of five
/// digits. Devices that see the same set compute the same number.
pub(super) fn safety_number(devices: &BTreeSet<(DeviceIdentity, Vec<u8>)>) -> String {
    let mut input = Vec::new();
    for (member, key) in devices {
        for part in [&member.to_bytes(), key] {
            input.extend((part.len() as u64).to_be_bytes());
            input.extend(part);
        }
    }
    let digest = digest(HashType::Sha2_512, &input);
    let to_integer =
        |bytes: &[u8]| bytes.iter().fold(0_u64, |sum, byte| sum << 8 | u64::from(*byte));
    let groups = digest.chunks_exact(5).take(DIGIT_GROUPS);
    groups.map(|bytes| format!("{:05}", to_integer(bytes) % 100_000)).collect::<Vec<_>>().join(" ")
}

/// Derives a message id from bytes that are unique to one message.
pub(super) fn derive_message_id(bytes: &[u8]) -> String {
    hex::encode(&digest(HashType::Sha2_256, bytes)[..16])
}

fn digest(kind: HashType, bytes: &[u8]) -> Vec<u8> {
    let digest = OpenMlsRustCrypto::default().crypto().hash(kind, bytes);
    digest.expect("the RustCrypto provider supports SHA-2")
}

#[cfg(test)]
mod tests {
    use chat::{DeviceId, UserId};

    use super::*;

    #[test]
    fn safety_number_depends_on_every_device_and_key() {
        let member = |name: &str, device| DeviceIdentity {
            user: UserId::parse(name).expect("valid"),
            device: DeviceId(device),
        };
        let devices =
            BTreeSet::from([(member("anna", 1), vec![1; 32]), (member("ben", 2), vec![2; 32])]);
        let number = safety_number(&devices);
        assert_eq!(number.len(), DIGIT_GROUPS * 6 - 1, "{number}");
        assert!(number.bytes().all(|byte| byte.is_ascii_digit() || byte == b' '));
        let mut other = devices.clone();
        other.insert((member("ben", 3), vec![2; 32]));
        assert_ne!(safety_number(&other), number, "an extra device changes the number");
        let mut other = devices.clone();
        other.insert((member("ben", 2), vec![0; 32]));
        assert_ne!(safety_number(&other), number, "a second key of a device changes the number");
        let other =
            BTreeSet::from([(member("anna", 1), vec![1; 32]), (member("ben", 2), vec![3; 32])]);
        assert_ne!(safety_number(&other), number, "a different key changes the number");
    }
}

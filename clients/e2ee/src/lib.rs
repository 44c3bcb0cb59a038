//! End-to-end encryption for one device: its MLS groups (RFC 9420), the verification of contacts,
//! and the cryptography of the key backup.
//!
//! Every client runs this crate, so each security rule is written once. The Rust client links it,
//! and the TypeScript SDK runs it as WebAssembly (`clients/wasm`). Read
//! `docs/design/encryption.md` first, which explains the terms with an example. The formats are in
//! `docs/reference/end-to-end-encryption.md`.
//!
//! # How a client uses it
//!
//! The crate does no I/O. The client, called the *driver* here, owns the connection and the store,
//! and keeps one [`Keyring`]. Suppose that Ann turns encryption on and writes to Ben:
//!
//! 1. The driver calls [`Keyring::require_encryption`]. [`Keyring::can_send`] is now false, so
//!    Ann's message waits in the outbox.
//! 2. [`Keyring::next_request`] asks for the key packages of both users. The driver fetches them,
//!    and passes the answer to [`Keyring::handle_response`].
//! 3. [`Keyring::next_handshake`] returns a message that creates the MLS group. The driver sends it
//!    like any other, and reports the result to [`Keyring::on_handshake_accepted`].
//! 4. Now the driver may send, and calls [`Keyring::encrypt`].
//! 5. Ben's driver passes each delivered message, in order, to [`Keyring::receive`].
//!
//! After any of these calls, the driver stores the result of [`Keyring::take_changes`] before it
//! sends or shows anything. The keyring reads a conversation's secrets back through a
//! [`SecretSource`] when it needs them.
//!
//! # Invariants
//!
//! 1. The device encrypts nothing for a user who is not a member. It sends no plaintext to a
//!    conversation in which encryption was requested, or in which encryption might already be on.
//! 2. The device retries a message with the same ciphertext until the cluster answers, and encrypts
//!    it anew only after the cluster has refused it. This is because the cluster treats two
//!    different bodies with the same message id as a conflict.
//! 3. The driver stores the keyring's changes before any ciphertext leaves the device, and in the
//!    same transaction as decrypted messages. That way no key is used twice, even after a crash.
//! 4. A message that cannot be decrypted is marked as unreadable and blocks nothing.
//! 5. After an invalid handshake the device replaces the MLS group with a new one (decision 55).
//! 6. A user approves a device by signing it with their identity key. Suppose that Ann has verified
//!    Ben. If the MLS group of a conversation with Ben contains a device (a leaf) of Ann or Ben
//!    that its user has not signed, Ann's device encrypts nothing for that conversation (decision
//!    87).
//! 7. A node may deliver the same data again. Even so, the device uses each Welcome (the MLS
//!    message that adds it to a group) only once, and shows each message of a sender only once.

pub mod backup;
mod cross_signing;
mod crypto;
mod device;
mod digests;
mod entropy;
mod error;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod group;
mod group_cache;
mod group_state;
mod identity;
mod incoming;
mod key_store;
mod keyring;
mod limits;
mod lookups;
mod metadata;
pub mod migration;
pub mod outgoing;
mod pieces;
mod requests;
mod review;
pub mod status;
#[cfg(test)]
mod tests;
mod trust;
mod verification;

pub use backup::{ApprovalCode, RecoveryKey};
pub use cross_signing::{DeviceKey, DeviceList};
pub use error::{IdentityError, KeysError};
pub use group_cache::{SHOWN_PREFIX, Secret, SecretSource};
pub use identity::DeviceIdentity;
pub use incoming::Received;
pub use keyring::{HandshakeRefusal, Keyring, SecretChange};
pub use metadata::EncryptionRefusal;
pub use requests::{KeyRequest, KeyResponse, PackageSelection};
pub use review::Review;
pub use status::{EncryptionStatus, NewDevice, UnreadableReason};
pub use trust::{IdentityStatus, TrustStore};
pub use verification::{MemberVerification, Verification};

//! The API for turning on end-to-end encryption, approving the user's devices, and verifying
//! contacts. The rules are in `docs/reference/end-to-end-encryption.md`.

use std::time::Duration;

use super::peer::{Address, parse_user};
use super::shared::{Scope, Shared};
use super::{Messenger, Peer, Result, SynodError};
use crate::{ApprovalCode, Client, IdentityError, IdentityStatus, NewDevice, Verification};

/// How often to poll the keyring while waiting for it to learn whether a conversation is encrypted.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the keyring may take to learn whether a conversation is encrypted, while a node is
/// connected.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// End-to-end encryption. Once a member has turned it on in a conversation, every client encrypts and
/// decrypts there by itself, so a bot needs none of these calls.
///
/// ```no_run
/// # use synod_client::messenger::*;
/// # async fn example(messenger: Messenger) -> Result<()> {
/// let encryption = messenger.encryption();
/// encryption.enable(&Peer::user("bob")).await?;
/// let number = encryption.safety_number("bob").await?;
/// // Only after the user has compared it with the number on Bob's screen:
/// encryption.verify("bob", &number).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Encryption(pub(super) Messenger);

/// A device of some user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserDevice {
    /// The user that the device claims to belong to. The claim is only proven by verifying that
    /// user.
    pub user_id: String,
    /// The device's id.
    pub device_id: String,
}

/// Whether this device may act for the user's identity, from which safety numbers are computed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeviceApproval {
    /// This device is approved. It can show safety numbers, verify contacts and approve other
    /// devices.
    Approved,
    /// This device is not approved yet. To approve it, the user types its code on an approved
    /// device, or enters the recovery key.
    Unapproved {
        /// The code to show. The user must never send it in a message.
        code: String,
    },
    /// Another device has reset the identity, so this one needs approval again.
    Superseded {
        /// The code to show.
        code: String,
    },
}

/// What this device knows about the encryption of a conversation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptionDetails {
    /// Whether messages are encrypted, or are held back until they can be encrypted.
    pub is_encrypted: bool,
    /// Whether this device has the keys.
    pub has_keys: bool,
    /// The other members who have a device in the conversation.
    pub members: Vec<MemberVerification>,
    /// The ids of the users who cause sending to be paused.
    ///
    /// Each is a verified contact or this user, and has either an unapproved device in the
    /// conversation or a new identity.
    pub paused_by: Vec<String>,
    /// The unapproved devices that are or have been in this conversation. Show them until the user
    /// dismisses them.
    pub warnings: Vec<UserDevice>,
}

/// The verification state of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberVerification {
    /// The member's id.
    pub user_id: String,
    /// Whether they are verified.
    pub state: VerificationState,
    /// The ids of their devices that can read the conversation.
    pub device_ids: Vec<String>,
}

/// Whether a contact is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VerificationState {
    /// The contact is not verified. Their new devices are announced, but do not pause sending.
    Unverified,
    /// The contact is verified, and has approved all of their devices in this conversation.
    Verified,
    /// The contact is verified, but has or had a device in this conversation that they have not
    /// approved.
    UnapprovedDevice,
    /// The contact's identity has changed since it was verified. Sending is paused until the user
    /// verifies the contact again, or removes the verification.
    Changed,
}

impl From<NewDevice> for UserDevice {
    fn from(NewDevice { user, device }: NewDevice) -> UserDevice {
        UserDevice { user_id: user.to_string(), device_id: device.to_string() }
    }
}

impl Encryption {
    /// Turns encryption on permanently, and returns when this device has the keys. In a group, only
    /// an owner or admin may do this. Messages that are queued after the call wait for the keys.
    ///
    /// # Errors
    /// [`SynodError::Pending`] if getting the keys takes more than 30 s. The request then stays in
    /// effect. Any refusal ends the request, and fails the messages that waited. The codes are
    /// `no_reader` (no other member has a device that could decrypt), `not_allowed`,
    /// `too_many_members`, `unsupported_in_channel` and `encryption_refused`.
    pub async fn enable(&self, peer: &Peer) -> Result<()> {
        let (shared, address) = (&self.0.shared, self.0.shared.address(peer)?);
        let id = address.id;
        let enable = |client: Client| async move {
            let was_requested = client.is_known_encrypted(id).await;
            // Request encryption first, and only then check whether it can succeed. From the
            // request on, messages wait for keys. If the check came first, a node could delay its
            // response until the application's next message had been sent as plaintext.
            let mut encrypt = Box::pin(client.encrypt(address.to.clone()));
            let check = async {
                if was_requested { Ok(()) } else { client.check_can_encrypt(&address.to).await }
            };
            let result = tokio::select! {
                biased;
                result = &mut encrypt => result,
                checked = check => match checked {
                    Ok(()) | Err(crate::EncryptError::Unreachable) => encrypt.await,
                    refused => refused,
                },
            };
            let result = result.map_err(SynodError::from);
            if !was_requested && result.as_ref().is_err_and(SynodError::is_permanent) {
                // The failure is permanent, so withdraw the request for encryption that this call
                // made. If another member has turned encryption on in the meantime, report success
                // instead.
                if client.cancel_encryption(&address.to).await
                    == Err(crate::EncryptError::AlreadyEncrypted)
                {
                    return Ok(());
                }
            }
            result
        };
        let result = shared.with_client(enable).await;
        shared.notify(Scope::Conversation(id));
        result
    }

    /// Withdraws a request for encryption that has not completed. Messages that were waiting for
    /// keys fail, and later ones are sent unencrypted, so call this only when the user asks for it.
    ///
    /// # Errors
    /// The code `conflict` if the conversation is already encrypted.
    pub async fn cancel(&self, peer: &Peer) -> Result<()> {
        let address = self.0.shared.address(peer)?;
        Ok(self.0.shared.client()?.cancel_encryption(&address.to).await?)
    }

    /// Returns the state of a conversation's encryption, according to this device's keys. Call it
    /// again when the conversation's timeline changes, and after `Event::VerificationChanged`.
    pub async fn details(&self, peer: &Peer) -> Result<EncryptionDetails> {
        let (address, client) = (self.0.shared.address(peer)?, self.0.shared.client()?);
        // As a side effect, `is_encrypted` starts a lookup of the conversation's devices that are
        // not known to be approved.
        let is_encrypted = client.is_encrypted(&address.to).await? == Some(true);
        let id = address.id;
        let member = |member: e2ee::MemberVerification| MemberVerification {
            user_id: member.user.to_string(),
            state: match member.state {
                Verification::Unverified => VerificationState::Unverified,
                Verification::Verified => VerificationState::Verified,
                Verification::UnapprovedDevice => VerificationState::UnapprovedDevice,
                Verification::Changed => VerificationState::Changed,
            },
            device_ids: member.devices.iter().map(ToString::to_string).collect(),
        };
        let read = move |keys: &mut e2ee::Keyring| EncryptionDetails {
            is_encrypted,
            has_keys: keys.has_keys(id),
            members: keys.verifications(id).into_iter().map(member).collect(),
            paused_by: keys.paused_by(id).iter().map(ToString::to_string).collect(),
            warnings: keys.warnings_in(id).into_iter().map(UserDevice::from).collect(),
        };
        client.with_keys(read).await?.ok_or_else(|| IdentityError::NoKeys.into())
    }

    /// Returns the 60 digits that this user and a contact compare. If both see the same digits,
    /// each of them has the other's real identity.
    ///
    /// # Errors
    /// The code `device_not_approved`, or `no_identity` if the contact has no approved device.
    pub async fn safety_number(&self, user_id: &str) -> Result<String> {
        let user = parse_user("user_id", user_id)?;
        self.0.shared.with_client(|client| async move { client.safety_number(&user).await }).await
    }

    /// Records that the user has compared `safety_number` with a contact.
    ///
    /// From then on, sending in a conversation pauses while the user or the contact has an
    /// unapproved device in it.
    ///
    /// # Errors
    /// The code `safety_number_changed` if the number is not the current one.
    pub async fn verify(&self, user_id: &str, safety_number: &str) -> Result<()> {
        let user = parse_user("user_id", user_id)?;
        self.0
            .shared
            .with_client(|client| async move { client.verify(&user, safety_number).await })
            .await
    }

    /// Removes a contact's verification. Sending resumes in the conversations that were paused
    /// because of that verification.
    pub async fn unverify(&self, user_id: &str) -> Result<()> {
        Ok(self.0.shared.client()?.unverify(&parse_user("user_id", user_id)?).await?)
    }

    /// Ends the warnings about a user's unapproved devices. Call it only when the user asks.
    pub async fn dismiss_warnings(&self, user_id: &str) -> Result<()> {
        Ok(self.0.shared.client()?.dismiss_warnings(&parse_user("user_id", user_id)?).await?)
    }

    /// Returns whether this device is approved. A user's first device approves itself. When this
    /// returns, the cluster has the device's keys, so others can encrypt for it.
    pub async fn approval(&self) -> Result<DeviceApproval> {
        Ok(
            match self
                .0
                .shared
                .with_client(|client| async move { client.identity_status().await })
                .await?
            {
                IdentityStatus::Approved => DeviceApproval::Approved,
                IdentityStatus::Unapproved(code) => {
                    DeviceApproval::Unapproved { code: code.to_string() }
                }
                IdentityStatus::Superseded(code) => {
                    DeviceApproval::Superseded { code: code.to_string() }
                }
            },
        )
    }

    /// Waits until another device has approved this one.
    pub async fn wait_for_approval(&self) -> Result<()> {
        self.0.shared.with_client(|client| async move { client.wait_for_approval().await }).await
    }

    /// Approves the user's other device that shows `code`.
    ///
    /// # Errors
    /// The codes `invalid_approval_code`, `wrong_approval_code` and `device_not_approved`.
    pub async fn approve_device(&self, code: &str) -> Result<()> {
        let code: ApprovalCode = code.parse().map_err(IdentityError::from)?;
        self.0.shared.with_client(|client| async move { client.approve_device(&code).await }).await
    }

    /// Gives the user a new identity. Use it if the user has no approved device and no recovery key
    /// left. Their contacts are warned, and must verify them again.
    ///
    /// # Errors
    /// The code `reset_blocked`. In that case, sign out the devices that the user does not
    /// recognise.
    pub async fn reset_identity(&self) -> Result<()> {
        self.0.shared.with_client(|client| async move { client.reset_identity().await }).await
    }
}

/// Returns whether a conversation is encrypted. If the keyring does not know yet, waits until it
/// has got the answer from the cluster.
pub(super) async fn is_encrypted(
    shared: &Shared,
    client: &Client,
    address: &Address,
) -> Result<bool> {
    let id = address.id;
    let wait = async {
        loop {
            if let Some(is_encrypted) = client.is_encrypted(&address.to).await? {
                return Ok(is_encrypted);
            }
            if client.with_keys(move |keys| keys.has_given_up(id)).await? == Some(true) {
                return Err(SynodError::refused(
                    "not_a_member",
                    "the user has no such conversation",
                ));
            }
            shared.wait_until_online().await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let unknown =
        || SynodError::unavailable("no node has said whether the conversation is encrypted");
    tokio::time::timeout(LOOKUP_TIMEOUT, wait).await.unwrap_or_else(|_| Err(unknown()))
}

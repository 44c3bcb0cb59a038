//! The public API for approving the user's devices and verifying contacts.
//!
//! Each user has an identity key, which signs the devices that the user has approved. A safety
//! number covers the identities of two users. In a conversation with a verified contact, messages
//! wait in the outbox while either user has a device that their identity has not signed. The rules
//! are in `docs/reference/end-to-end-encryption.md`.

use std::time::Duration;

use chat::UserId;
use e2ee::{DeviceList, Keyring, TrustStore};
use tokio::sync::oneshot;

use crate::task::{Command, KeysCommand};
use crate::{
    ApprovalCode, Client, IdentityStatus, NewDevice, Recipient, RequestError, RestError,
    Verification, entropy,
};

/// How often [`Client::wait_for_approval`] asks the cluster.
const APPROVAL_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// An operation on the user's or a contact's identity failed.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum IdentityError {
    /// The client was started without a store or with a custom connector.
    #[error("verification needs a client with a store and the default connector")]
    NoKeys,
    /// This device does not hold the user's current identity. Nothing was changed.
    #[error("this device is not approved: approve it on another device or with the recovery key")]
    NotApproved,
    /// The text is not an approval code.
    #[error("an approval code has 24 letters and digits, in 6 groups of 4")]
    InvalidCode,
    /// No other device of the user has this code. Nothing was changed.
    #[error("none of your other devices has this approval code: check it for typing errors")]
    WrongCode,
    /// The contact has no approved device.
    #[error("this user cannot be verified yet: they need an approved device")]
    NoIdentity,
    /// The contact is this device's own user.
    #[error("you cannot verify yourself: approve your other devices instead")]
    OwnUser,
    /// The number is not the current safety number. The contact was not verified.
    #[error("this is not the current safety number: request it again and compare it")]
    NotCurrent,
    /// An existing identity has the highest possible creation time, so a reset cannot create a
    /// later one to replace it.
    #[error("another of your devices blocks a reset: sign out the devices that you do not know")]
    ResetBlocked,
    /// The device has stored the change, but the cluster has not accepted it in time. The client
    /// will try to publish it again, no later than at its next start.
    #[error("this device's keys are saved but not published yet: let it connect to the cluster")]
    NotPublished,
    /// Reading key packages failed. Nothing was changed.
    #[error(transparent)]
    Rest(#[from] RestError),
    /// The client has stopped.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl From<e2ee::IdentityError> for IdentityError {
    fn from(error: e2ee::IdentityError) -> IdentityError {
        match error {
            e2ee::IdentityError::NotApproved => IdentityError::NotApproved,
            e2ee::IdentityError::InvalidCode => IdentityError::InvalidCode,
            e2ee::IdentityError::WrongCode => IdentityError::WrongCode,
            e2ee::IdentityError::NoIdentity => IdentityError::NoIdentity,
            e2ee::IdentityError::OwnUser => IdentityError::OwnUser,
            e2ee::IdentityError::NotCurrent => IdentityError::NotCurrent,
            e2ee::IdentityError::ResetBlocked => IdentityError::ResetBlocked,
        }
    }
}

impl Client {
    /// Asks the cluster whether this device is approved, and completes an approval that another
    /// device has given. A user's first device approves itself. Keep reading the inbox meanwhile.
    ///
    /// # Errors
    /// An [`IdentityError`] if the cluster cannot be asked, or has not accepted the device's keys.
    pub async fn identity_status(&self) -> Result<IdentityStatus, IdentityError> {
        self.read_devices(&self.user).await?;
        // Wait until this device's key package is published. Other devices check the published key
        // package before they accept this device's approval code or treat it as approved.
        self.wait_until_published().await?;
        self.require_keys(|keys| keys.trust().status()).await
    }

    /// Waits until this device is approved, however long that takes. Asks the cluster every two
    /// seconds until the future completes or is dropped, and keeps trying during outages.
    ///
    /// # Errors
    /// An [`IdentityError`] if the client has stopped or the cluster refuses.
    pub async fn wait_for_approval(&self) -> Result<(), IdentityError> {
        loop {
            match self.identity_status().await {
                Ok(IdentityStatus::Approved) => return Ok(()),
                Ok(_)
                | Err(
                    IdentityError::NotPublished
                    | IdentityError::Rest(RestError::Unavailable(_) | RestError::Unknown(_)),
                ) => tokio::time::sleep(APPROVAL_POLL_INTERVAL).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Approves the user's device that shows `code`, by giving it the user's identity key. Waits
    /// until that device can fetch the key. **The user must read the code from a device of their
    /// own.**
    ///
    /// # Errors
    /// [`IdentityError::WrongCode`], [`IdentityError::NotApproved`], or another [`IdentityError`].
    pub async fn approve_device(&self, code: &ApprovalCode) -> Result<(), IdentityError> {
        let devices = self.read_devices(&self.user).await?;
        let code = code.clone();
        self.change_trust(move |trust| trust.approve_device(&devices, &code)).await??;
        self.wait_until_published().await
    }

    /// Replaces the user's identity with a new one, and waits until it is published. The user's
    /// other devices need approval again, and contacts are warned and have to verify again.
    ///
    /// # Errors
    /// An [`IdentityError`]. After [`IdentityError::NotPublished`], do not repeat the call: the new
    /// identity is already stored, and the client tries again to publish it.
    pub async fn reset_identity(&self) -> Result<(), IdentityError> {
        self.read_devices(&self.user).await?;
        self.change_trust(|trust| trust.reset_identity(entropy::unix_time_ms())).await??;
        self.wait_until_published().await
    }

    /// Waits until the cluster has this device's newest key package, and until the key backup has
    /// the device's identity and verifications.
    ///
    /// A short-lived process calls this before it stops the client.
    ///
    /// # Errors
    /// [`IdentityError::NotPublished`], or another [`IdentityError`].
    pub async fn flush_identity(&self) -> Result<(), IdentityError> {
        self.wait_until_published().await?;
        if self.require_keys(|keys| !keys.trust().entries_to_upload().is_empty()).await? {
            self.flush_key_backup().await.map_err(|_| IdentityError::NotPublished)?;
        }
        Ok(())
    }

    /// Returns the safety number of this user and `contact`: twelve groups of five digits, which
    /// the two should compare over another channel. It is the same on all their approved devices,
    /// and changes only when one of them resets their identity.
    ///
    /// # Errors
    /// [`IdentityError::NotApproved`], [`IdentityError::NoIdentity`], or another [`IdentityError`].
    pub async fn safety_number(&self, contact: &UserId) -> Result<String, IdentityError> {
        self.identity_status().await?;
        let devices = self.read_devices(contact).await?;
        Ok(self.require_keys(move |keys| keys.trust().safety_number(&devices)).await??)
    }

    /// Marks `contact` as verified in all conversations, after the user has compared `number`. Ends
    /// the warnings about them, but approves none of their devices.
    ///
    /// # Errors
    /// [`IdentityError::NotCurrent`] if the number has changed, or those of
    /// [`Client::safety_number`].
    pub async fn verify(&self, contact: &UserId, number: &str) -> Result<(), IdentityError> {
        self.read_devices(&self.user).await?;
        let devices = self.read_devices(contact).await?;
        let number = number.to_owned();
        let now_ms = entropy::unix_time_ms();
        Ok(self.change_keys(move |keys| keys.verify(&devices, &number, now_ms)).await??)
    }

    /// Removes the verification of `contact`, if there is one. Messages that were paused because of
    /// that verification are then encrypted for all devices, approved or not.
    ///
    /// # Errors
    /// An [`IdentityError`] if the client has no keys or has stopped.
    pub async fn unverify(&self, contact: &UserId) -> Result<(), IdentityError> {
        let contact = contact.clone();
        self.change_trust(move |trust| trust.unverify(&contact, entropy::unix_time_ms())).await
    }

    /// Returns the verification state of `member` in the conversation.
    ///
    /// This state alone is not enough to show the conversation as verified. The application must
    /// also check that nobody [pauses](Client::paused_by) sending in it, and that no
    /// [warning](Client::device_warnings) names this client's own user.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] if the client has stopped.
    pub async fn verification(
        &self,
        to: &Recipient,
        member: &UserId,
    ) -> Result<Verification, RequestError> {
        // Call `is_encrypted` only for its side effect: it schedules a check of the conversation's
        // devices. If a device seems to lack approval, its user's key packages are then looked up
        // in the background.
        self.is_encrypted(to).await?;
        let conversation = to.conversation(&self.user);
        let member = member.clone();
        let state = self.with_keys(move |keys| keys.verification(conversation, &member)).await?;
        Ok(state.unwrap_or(Verification::Unverified))
    }

    /// Returns the users whose unapproved devices or changed identities pause sending in the
    /// conversation. The own user may be among them.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] if the client has stopped.
    pub async fn paused_by(&self, to: &Recipient) -> Result<Vec<UserId>, RequestError> {
        self.is_encrypted(to).await?;
        let conversation = to.conversation(&self.user);
        let users = self.with_keys(move |keys| keys.paused_by(conversation)).await?;
        Ok(users.unwrap_or_default())
    }

    /// Returns the current warnings. Each names an unapproved device that has been in a verified
    /// conversation, and that claims to belong to a verified contact or to this user.
    ///
    /// At most 16 are returned for each user. These devices may have sent messages.
    ///
    /// A warning ends when the device turns out to be approved, when the user dismisses the
    /// warning, or when the user verifies or unverifies the contact. Removing the device does not
    /// end it.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] if the client has stopped.
    pub async fn device_warnings(&self) -> Result<Vec<NewDevice>, RequestError> {
        Ok(self.with_keys(|keys| keys.trust().warnings()).await?.unwrap_or_default())
    }

    /// Ends the warnings about the devices of `user`. If a device still pauses a conversation, its
    /// warning is recorded again.
    ///
    /// # Errors
    /// An [`IdentityError`] if the client has no keys or has stopped.
    pub async fn dismiss_warnings(&self, user: &UserId) -> Result<(), IdentityError> {
        let user = user.clone();
        self.change_trust(move |trust| trust.dismiss_warnings(&user)).await
    }

    /// Reads the key packages of `user`, and stores what the device learns from them.
    async fn read_devices(&self, user: &UserId) -> Result<DeviceList, IdentityError> {
        let owner = user.clone();
        let needs_identity = self.require_keys(move |keys| keys.needs_identity(&owner)).await?;
        let request = self.with_token(|rest, token| async move {
            rest.fetch_devices(&token, user, needs_identity).await
        });
        let list = Box::pin(request).await?;
        let copy = list.clone();
        self.change_keys(move |keys| keys.observe_devices(&copy)).await?;
        Ok(list)
    }

    async fn change_trust<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut TrustStore) -> T + Send + 'static,
    ) -> Result<T, IdentityError> {
        self.change_keys(|keys| keys.change_trust(change)).await
    }

    /// Runs `change` and waits until its result is durable.
    async fn change_keys<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Keyring) -> T + Send + 'static,
    ) -> Result<T, IdentityError> {
        let result = self.require_keys(change).await?;
        self.commit(Vec::new(), Vec::new()).await?;
        self.backup.wake();
        Ok(result)
    }

    async fn require_keys<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut Keyring) -> T + Send + 'static,
    ) -> Result<T, IdentityError> {
        self.with_keys(operation).await?.ok_or(IdentityError::NoKeys)
    }

    async fn wait_until_published(&self) -> Result<(), IdentityError> {
        let (reply, result) = oneshot::channel();
        let command = Command::Keys(KeysCommand::AwaitPublished(reply));
        self.command(command).await?;
        match tokio::time::timeout(self.send_timeout, result).await {
            Ok(result) => result.map_err(|_| RequestError::Stopped)?,
            Err(_) => Err(IdentityError::NotPublished),
        }
    }
}

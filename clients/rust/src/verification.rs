//! The public API for verifying contacts.
//!
//! The device remembers the devices that a verified safety number covered. While a verified contact
//! has any other device in a conversation, messages to that conversation wait in the outbox.

use chat::UserId;

use crate::{Client, Recipient, RequestError, entropy};

/// Whether the user has verified the devices that a contact has in a conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verification {
    /// The contact is not verified. New devices are announced, but pause nothing.
    Unverified,
    /// All of the contact's devices in the conversation are verified.
    Verified,
    /// The contact was verified, but has a device that was not. Sending is paused.
    Changed,
}

/// A contact could not be verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// The number is not the current safety number, or there is none. Nothing was changed.
    #[error("this is not the current safety number: request it again and compare it")]
    NotCurrent,
    /// The client stopped before the verification was durable.
    #[error("the client has stopped")]
    Stopped,
}

impl Client {
    /// Like [`Client::safety_number`], but for any member of a direct conversation or a group. It
    /// covers the devices that this user and `member` have in that conversation.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] if the client has stopped.
    pub async fn member_safety_number(
        &self,
        to: &Recipient,
        member: &UserId,
    ) -> Result<Option<String>, RequestError> {
        let (conversation, member) = (to.conversation(&self.user), member.clone());
        Ok(self.with_keys(move |keys| keys.safety_number(conversation, &member)).await?.flatten())
    }

    /// Marks `member` as verified in all conversations, after the user has compared `number`, their
    /// safety number in the conversation `to`. Resumes sending if it waited for this.
    ///
    /// # Errors
    /// [`VerifyError::NotCurrent`] if the devices have changed since the number was shown.
    pub async fn verify(
        &self,
        to: &Recipient,
        member: &UserId,
        number: &str,
    ) -> Result<(), VerifyError> {
        let (conversation, member) = (to.conversation(&self.user), member.clone());
        let (number, now_ms) = (number.to_owned(), entropy::unix_time_ms());
        let verified =
            self.with_keys(move |keys| keys.verify(conversation, &member, &number, now_ms));
        if verified.await.map_err(|_| VerifyError::Stopped)? != Some(true) {
            return Err(VerifyError::NotCurrent);
        }
        self.commit_contacts().await.map_err(|_| VerifyError::Stopped)
    }

    /// Removes the verification of `contact`, if there is one. Messages that waited for it are then
    /// encrypted for all of the contact's devices.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] if the client has stopped.
    pub async fn unverify(&self, contact: &UserId) -> Result<(), RequestError> {
        let (contact, now_ms) = (contact.clone(), entropy::unix_time_ms());
        match self.with_keys(move |keys| keys.unverify(&contact, now_ms)).await? {
            Some(()) => self.commit_contacts().await,
            None => Ok(()),
        }
    }

    /// Returns whether the devices that `member` has in the conversation are verified.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] if the client has stopped.
    pub async fn verification(
        &self,
        to: &Recipient,
        member: &UserId,
    ) -> Result<Verification, RequestError> {
        let (conversation, member) = (to.conversation(&self.user), member.clone());
        let state = self.with_keys(move |keys| keys.verification(conversation, &member)).await?;
        Ok(state.unwrap_or(Verification::Unverified))
    }

    /// Returns the verified contacts who have an unverified device in the conversation. Sending is
    /// paused unless there are none.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] if the client has stopped.
    pub async fn changed_contacts(&self, to: &Recipient) -> Result<Vec<UserId>, RequestError> {
        let conversation = to.conversation(&self.user);
        let users = self.with_keys(move |keys| keys.changed_contacts(conversation)).await?;
        Ok(users.unwrap_or_default())
    }

    async fn commit_contacts(&self) -> Result<(), RequestError> {
        self.commit(Vec::new(), Vec::new()).await?;
        self.backup.wake();
        Ok(())
    }
}

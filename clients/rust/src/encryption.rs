//! The public API for end-to-end encryption. After [`Client::encrypt`], messages are encrypted and
//! decrypted transparently.

use api_types::conversations::Conversation;
use api_types::encryption::KeyPackageList;
use api_types::groups::{GroupKind, Member, Role};
use api_types::messages::Message;
use chat::limits::ENCRYPTED_MEMBERS_MAX;
use chat::{ConversationId, GroupId, UserId};
use e2ee::Keyring;
use proto::ProblemCode;
use proto::frame::SendTarget;
use tokio::sync::oneshot;

use crate::client::Client;
use crate::rest::encode_segment;
use crate::store::Record;
use crate::task::{Command, KeysAccess, KeysCommand};
use crate::{ClientEvent, EncryptError, Recipient, RequestError};

impl Client {
    /// Returns whether the conversation is end-to-end encrypted, or `None` if this device does not
    /// know yet.
    ///
    /// In that case the client asks the cluster in the background. If the conversation is encrypted
    /// and this device lacks its keys, it joins the MLS group so that it can read future messages.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] if the client has stopped.
    pub async fn is_encrypted(&self, to: &Recipient) -> Result<Option<bool>, RequestError> {
        let (reply, result) = oneshot::channel();
        let conversation = to.conversation(&self.user);
        let to = to.clone().into();
        let command = Command::Keys(KeysCommand::IsEncrypted { conversation, to, reply });
        self.command(command).await?;
        result.await.map_err(|_| RequestError::Stopped)
    }

    /// Checks whether [`encrypt`](Client::encrypt) could succeed now, without changing anything.
    ///
    /// Call this before `encrypt`, because after `encrypt` messages wait for keys indefinitely. If
    /// `to` is a conversation id, nothing is checked.
    ///
    /// # Errors
    /// [`EncryptError::NoRecipients`], [`EncryptError::NotAllowed`], [`EncryptError::Channel`],
    /// [`EncryptError::TooManyMembers`] or [`EncryptError::Unreachable`].
    pub async fn check_can_encrypt(&self, to: &Recipient) -> Result<(), EncryptError> {
        let others = match to {
            Recipient::User(user) => vec![user.as_str().to_owned()],
            Recipient::Group(group) => self.encryptable_members(group).await?,
            Recipient::Conversation(_) => return Ok(()),
        };
        for user in others {
            let path = format!("/v1/users/{}/key-packages", encode_segment(&user));
            match self.fetch_json::<KeyPackageList>(&path).await {
                Ok(response) if response.key_packages.is_empty() => {}
                Ok(_) => return Ok(()),
                Err(error) if error.code() == Some(ProblemCode::NoSuchUser) => {}
                Err(_) => return Err(EncryptError::Unreachable),
            }
        }
        Err(EncryptError::NoRecipients)
    }

    /// Returns the other members of a group, after checking that this user may encrypt it and that
    /// it is not too large.
    async fn encryptable_members(&self, group: &GroupId) -> Result<Vec<String>, EncryptError> {
        let response = self.group(group).await.map_err(|error| match error.code() {
            Some(ProblemCode::NoSuchConversation | ProblemCode::NotAMember) => {
                EncryptError::NotAllowed
            }
            _ => EncryptError::Unreachable,
        })?;
        if response.kind == GroupKind::Channel {
            return Err(EncryptError::Channel);
        }
        let (own, others): (Vec<Member>, Vec<Member>) =
            response.members.into_iter().partition(|member| member.user_id.0 == self.user.as_str());
        if own.iter().all(|member| member.role == Role::Member) {
            return Err(EncryptError::NotAllowed);
        }
        if others.len() >= ENCRYPTED_MEMBERS_MAX {
            return Err(EncryptError::TooManyMembers);
        }
        Ok(others.into_iter().map(|member| member.user_id.0).collect())
    }

    /// Turns on end-to-end encryption for a conversation, permanently, and waits until its keys are
    /// established. Does nothing if it is already encrypted.
    ///
    /// From this call on, messages to the conversation wait for the keys and are never sent as
    /// plaintext, even if the call fails or the process restarts.
    ///
    /// If the cluster refuses, for example by its policy, the waiting messages fail with the code
    /// [`SendError::ENCRYPTION_REFUSED`](crate::SendError::ENCRYPTION_REFUSED). This call then
    /// returns [`EncryptError::Refused`] and cancels the request, so later messages are sent as
    /// plaintext. If the refusal arrives after the call has ended, the application does not know of
    /// it, so later messages fail too until it calls [`Client::cancel_encryption`].
    ///
    /// # Errors
    /// An [`EncryptError`]. After [`EncryptError::Pending`], the client keeps trying in the
    /// background.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: synod_client::Client, bob: synod_client::Recipient)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// client.encrypt(bob.clone()).await?;
    /// client.send(bob, "The cluster cannot read this.").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn encrypt(&self, to: Recipient) -> Result<(), EncryptError> {
        let (reply, result) = oneshot::channel();
        let conversation = to.conversation(&self.user);
        let command = Command::Keys(KeysCommand::Encrypt { conversation, to: to.into(), reply });
        self.commands.send(command).await.map_err(|_| EncryptError::Stopped)?;
        let result = match tokio::time::timeout(self.send_timeout, result).await {
            Ok(result) => result.unwrap_or(Err(EncryptError::Stopped)),
            Err(_) => Err(EncryptError::Pending),
        };
        if matches!(result, Err(EncryptError::Refused(_))) {
            // The cluster refused, so cancel the request for encryption. This command is queued
            // behind every message that was submitted before this call returns, so all of those
            // messages fail instead of going out as plaintext.
            //
            // Do not await anything after sending the command. The caller could drop this future at
            // such an await and never see the refusal. The request would then be cancelled without
            // the caller's knowledge, although it must stay in effect in that case.
            let command = Command::Keys(KeysCommand::AcceptRefusal(conversation));
            self.commands.send(command).await.map_err(|_| EncryptError::Stopped)?;
        }
        result
    }

    /// Withdraws the request of an earlier [`Client::encrypt`] that has not succeeded, so that
    /// later messages are sent as plaintext. Does nothing if there is no such request. Works
    /// offline.
    ///
    /// Messages that are waiting for keys were meant to be encrypted, so they fail with the code
    /// [`SendError::ENCRYPTION_CANCELLED`](crate::SendError::ENCRYPTION_CANCELLED). If the device
    /// has already created the handshake that turns encryption on, that handshake may still
    /// succeed.
    ///
    /// # Errors
    /// [`EncryptError::AlreadyEncrypted`], [`EncryptError::NoKeys`] or [`EncryptError::Stopped`].
    pub async fn cancel_encryption(&self, to: &Recipient) -> Result<(), EncryptError> {
        let (reply, result) = oneshot::channel();
        let conversation = to.conversation(&self.user);
        let command = Command::Keys(KeysCommand::CancelEncryption { conversation, reply });
        self.commands.send(command).await.map_err(|_| EncryptError::Stopped)?;
        result.await.unwrap_or(Err(EncryptError::Stopped))
    }

    /// Runs `operation` on the device's keyring. Returns `None` if the client has no keyring.
    /// Whatever `operation` modifies becomes durable with the next [`Client::commit`].
    pub(crate) async fn with_keys<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut Keyring) -> T + Send + 'static,
    ) -> Result<Option<T>, RequestError> {
        self.with_optional_keys(|keys| keys.map(operation)).await
    }

    /// Like [`Client::with_keys`], but runs `operation` even if the client has no keys.
    pub(crate) async fn with_optional_keys<T: Send + 'static>(
        &self,
        operation: impl FnOnce(Option<&mut Keyring>) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let (reply, result) = oneshot::channel();
        let access = KeysAccess(Box::new(move |keys| {
            let output = operation(keys);
            Box::new(move || {
                // The caller may have stopped waiting.
                let _ = reply.send(output);
            })
        }));
        let command = Command::Keys(KeysCommand::Access(access));
        self.command(command).await?;
        result.await.map_err(|_| RequestError::Stopped)
    }

    /// Waits until `records` and all changes to the keys are durable. Once they are, `events` are
    /// passed to the application's inbox. The client must have a store.
    pub(crate) async fn commit(
        &self,
        records: Vec<Record>,
        events: Vec<ClientEvent>,
    ) -> Result<(), RequestError> {
        let (durable, is_durable) = oneshot::channel();
        let command = Command::Keys(KeysCommand::Commit { records, events, durable });
        self.command(command).await?;
        is_durable.await.map_err(|_| RequestError::Stopped)
    }

    /// Whether the device's keys show that the conversation is encrypted. Does not ask the cluster.
    pub(crate) async fn is_known_encrypted(&self, conversation: ConversationId) -> bool {
        match self.with_keys(move |keys| keys.is_encrypted(conversation)).await {
            Ok(known) => known == Some(Some(true)),
            // The client has stopped, so its keys cannot be consulted. If it has a store, assume
            // encryption, so that it neither sends nor trusts plaintext.
            Err(_) => self.has_store,
        }
    }

    /// Prepares an entry of the conversation list for the application:
    ///
    /// - If the conversation is encrypted, joins its MLS group, so that this device can read the
    ///   next messages.
    /// - Removes the entry's last message if it contains plaintext although this device knows that
    ///   the conversation is encrypted. Only a node can have written such a message.
    /// - Discards the stored messages that the user has deleted for themselves.
    pub(crate) async fn check_listed(&self, entry: &mut Conversation) {
        if let (Some(up_to), Ok(conversation)) =
            (entry.cleared_up_to, entry.conversation_id.0.parse())
        {
            // Sending fails only if the client has stopped. In that case, the cleared messages are
            // discarded the next time the client fetches this entry.
            let _ = self.commands.send(Command::DiscardCleared { conversation, up_to }).await;
        }
        if entry.encrypted
            && let Some(to) = listed_recipient(entry.user_id.as_deref(), entry.group_id.as_deref())
        {
            // This fails if the client has stopped. The device then joins the next time the client
            // fetches this entry.
            let _ = self.is_encrypted(&to).await;
        }
        if entry.last_message.as_ref().is_some_and(has_plaintext)
            && let Ok(id) = entry.conversation_id.0.parse::<ConversationId>()
            && self.is_known_encrypted(id).await
        {
            entry.last_message = None;
        }
    }

    /// If the group is encrypted, gives its keys to the devices of the newly added members `users`.
    pub(crate) async fn share_keys(&self, conversation: ConversationId, users: &[UserId]) {
        let command = KeysCommand::AddMembers { conversation, users: users.to_vec() };
        // Sending the command fails if the client has stopped. The devices of the new members then
        // join the MLS group by themselves.
        let _ = self.commands.send(Command::Keys(command)).await;
    }

    /// Joins the MLS group of `group`, if it is encrypted, after the user has accepted an
    /// invitation. No other member adds the devices of an invited user, so this device must join by
    /// itself.
    pub(crate) async fn join_if_encrypted(&self, group: &GroupId) {
        let conversation = ConversationId::group(group);
        let to = SendTarget::Group(group.clone());
        let command = KeysCommand::JoinGroup { conversation, to };
        // This fails if the client has stopped. The device then joins when it next receives a
        // message in the group.
        let _ = self.commands.send(Command::Keys(command)).await;
    }
}

/// Returns the user or group that an entry of the conversation list names.
pub(crate) fn listed_recipient(user: Option<&str>, group: Option<&str>) -> Option<Recipient> {
    match group {
        Some(group) => GroupId::parse(group).ok().map(Recipient::Group),
        None => UserId::parse(user?).ok().map(Recipient::User),
    }
}

/// Whether a message contains plaintext. That is the case if it is neither encrypted nor deleted,
/// or if it claims to be encrypted or deleted but still has content.
fn has_plaintext(message: &Message) -> bool {
    let is_opaque = message.sealed.is_some() || message.deleted == Some(true);
    !is_opaque || !message.message_text.is_empty() || message.custom.is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{Message, has_plaintext};

    fn message(text: &str, sealed: &Value, deleted: bool) -> Message {
        let message = json!({
            "senderId": "ben", "messageId": "m", "timestamp": "", "serverTimestamp": "",
            "attachment": false, "attachmentURI": [], "messageText": text, "sealed": sealed,
            "receivedServer": true, "delivered": false, "read": false, "conversationId": "",
            "sequence": 2, "canonicalId": "", "orderNumber": 1, "deleted": deleted,
        });
        serde_json::from_str(&message.to_string()).expect("valid")
    }

    #[test]
    fn text_is_plaintext_even_in_a_message_that_claims_to_be_encrypted_or_deleted() {
        for (sealed, deleted) in [(json!({"epoch": 1}), false), (Value::Null, true)] {
            assert!(!has_plaintext(&message("", &sealed, deleted)));
            assert!(has_plaintext(&message("forged", &sealed, deleted)));
        }
        assert!(has_plaintext(&message("", &Value::Null, false)));
    }
}

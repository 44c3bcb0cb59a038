//! Supplies the text of a push notification, in a process other than the application's.
//!
//! A push notification names a conversation and a seq. If the application has not received that
//! message, this module copies the conversation's keys into memory and fetches the messages after
//! the store's cursor. It applies the MLS handshakes among them, decrypts only the message that the
//! notification is about, and then drops the copy of the keys. Nothing is stored or confirmed, so
//! the application later receives and decrypts the same messages as usual.

use std::time::Duration;

use api_types::conversations::Conversation as Entry;
use api_types::messages::HistoryPage;
use chat::{CanonicalId, Seq, UserId};
use e2ee::{Keyring, Received};
use proto::frames;

use super::history::BEYOND_END;
use super::message::frame_of_rest;
use super::peer::{Address, parse_conversation, parse_seq};
use super::session::{Session, rest_client};
use super::shared::blocking;
use super::{Message, MessengerOptions, Result, SynodError, TokenCallback, lifecycle};
use crate::rest::RestClient;
use crate::store::ConversationSnapshot;
use crate::{
    Credentials, EncryptionStatus, RestError, UnreadableReason, conversation_ids, relations,
};

/// The maximum number of earlier messages that are fetched to find the MLS handshakes that precede
/// the notification's message.
const EARLIER_MESSAGES_MAX: u64 = 1000;
/// Pages are small, because a page of MLS handshakes can have megabytes.
const PAGE_SIZE: u32 = 50;

/// What a notification shows.
#[derive(Debug, Clone, PartialEq)]
pub struct NotificationContent {
    /// The message. If its `encryption` field says that it could not be read, show a generic text
    /// instead.
    pub message: Message,
    /// The display name of the message's sender, or the sender's id if no name is available.
    pub sender_name: String,
    /// The display name of the group, if it was sent to one.
    pub group_name: Option<String>,
}

/// Returns the decrypted message that a push notification is about. Returns `None` if the message
/// was deleted or is not meant to be shown.
///
/// `conversation_id` and `seq` are the push's `conversationId` and `sequence`. `token` is needed
/// only if the application signs in with JWTs. It is called if the stored JWT has expired.
///
/// The function only reads the messenger's directory and never writes to it. It therefore works in
/// an iOS notification extension whether the app is running, suspended or gone. It does not make
/// the user appear online, and marks nothing as delivered. Its memory use does not grow with the
/// number of conversations.
///
/// ```no_run
/// # use synod_client::messenger::*;
/// # async fn example(options: MessengerOptions, conversation_id: &str, seq: u64) -> Result<()> {
/// if let Some(content) = read_notification(options, conversation_id, seq, None).await? {
///     println!("{}: {}", content.sender_name, content.message.text);
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// [`SynodError::SignedOut`] without a session, and [`SynodError::Unavailable`] if the message is
/// not stored and no node can be reached.
pub async fn read_notification(
    options: MessengerOptions,
    conversation_id: &str,
    seq: u64,
    token: Option<TokenCallback>,
) -> Result<Option<NotificationContent>> {
    let id = CanonicalId {
        conversation: parse_conversation(conversation_id)?,
        seq: parse_seq("seq", seq)?,
    };
    let session = Session::new(options, token)?;
    let (session, credentials, snapshot) = blocking(move || {
        session.load()?;
        let credentials = session.credentials().ok_or_else(lifecycle::no_session)?;
        let snapshot = ConversationSnapshot::read(&session.store_path(), id)?;
        Ok((session, credentials, snapshot))
    })
    .await?;
    let mut config = session.config().await?;
    config.nodes.extend(
        snapshot
            .nodes
            .iter()
            .filter(|node| !config.nodes.contains(node))
            .copied()
            .collect::<Vec<_>>(),
    );
    let rest = rest_client(&config)?.with_installation(credentials.installation_id.as_ref());
    let me = credentials.user.clone();
    let mut reader = Reader { session, rest, credentials };
    let is_waiting = |it: &frames::Message| {
        EncryptionStatus::of(it) == EncryptionStatus::Unreadable(UnreadableReason::NotAttempted)
    };
    let message = match snapshot.message.clone().filter(|stored| !is_waiting(stored)) {
        Some(stored) => {
            let mut messages = [stored];
            relations::fold(&mut messages, snapshot.relations.clone(), Some(&keyring(&snapshot)?));
            messages.into_iter().next()
        }
        None => match Box::pin(reader.fetch_and_decrypt(&snapshot, id)).await {
            Err(error) if error.code() == Some(BEYOND_END) => None,
            fetched => fetched?,
        },
    };
    let shown = message.and_then(|it| Message::new(&me, &Address::of_message(&me, &it)?, &it));
    let Some(message) = shown.filter(|message| !message.is_deleted) else { return Ok(None) };
    let entry = Box::pin(reader.names(&me, id)).await;
    let sender =
        entry.iter().flat_map(|entry| &entry.profiles).find(|it| it.user_id.0 == message.sender);
    let sender_name = sender.map(|it| it.display_name.clone()).filter(|name| !name.is_empty());
    Ok(Some(NotificationContent {
        sender_name: sender_name.unwrap_or_else(|| message.sender.clone()),
        group_name: entry.and_then(|entry| entry.name),
        message,
    }))
}

struct Reader {
    session: Session,
    rest: RestClient,
    credentials: Credentials,
}

impl Reader {
    /// Sends a GET request. If the access token has expired, refreshes it and uses the new token in
    /// this process only.
    ///
    /// The application can still refresh with the same refresh token. The cluster accepts a refresh
    /// token repeatedly, until the token that replaced it is used for another refresh.
    async fn get<T: serde::de::DeserializeOwned + 'static>(&mut self, path: &str) -> Result<T> {
        match self.rest.fetch_json(&self.credentials.access_token, path).await {
            Err(RestError::Refused { status: 401, .. }) => {
                let renewed = self.session.renew(&self.rest, &self.credentials).await?;
                self.credentials.access_token = renewed.access_token;
                Ok(self.rest.fetch_json(&self.credentials.access_token, path).await?)
            }
            result => Ok(result?),
        }
    }

    /// Fetches the conversation's list entry, for the display names in it. Returns `None` if the
    /// request is slow, because the names are not worth delaying the notification.
    async fn names(&mut self, me: &UserId, id: CanonicalId) -> Option<Entry> {
        let path = format!("/v1/conversations/{}", id.conversation);
        let mut entry =
            tokio::time::timeout(Duration::from_secs(2), self.get(&path)).await.ok()?.ok()?;
        conversation_ids::check_entry(&mut entry, me, Some(id.conversation)).ok().map(|()| entry)
    }

    /// Returns the MLS handshakes after the seq `after`, followed by the message `id` if it exists.
    async fn fetch(&mut self, id: CanonicalId, mut after: u64) -> Result<Vec<frames::Message>> {
        let mut found = Vec::new();
        while after < id.seq.0 {
            let limit = (id.seq.0 - after).min(PAGE_SIZE.into());
            let cursor = if after == 0 {
                String::new()
            } else {
                format!("&after_id={}", CanonicalId { seq: Seq(after), ..id })
            };
            let page: HistoryPage = self
                .get(&format!(
                    "/v1/conversations/{}/messages?limit={limit}{cursor}",
                    id.conversation
                ))
                .await?;
            let messages = page.messages.into_iter().flat_map(|batch| batch.payload);
            let messages =
                Vec::from_iter(messages.map(|message| frame_of_rest(id.conversation, message)));
            let Some(last) =
                messages.last().map(|message| message.seq).filter(|last| *last > after)
            else {
                break;
            };
            after = last;
            let is_needed = |it: &frames::Message| {
                it.seq == id.seq.0
                    || it.seq < id.seq.0 && EncryptionStatus::of(it) == EncryptionStatus::Handshake
            };
            found.extend(messages.into_iter().filter(is_needed));
        }
        Ok(found)
    }

    async fn fetch_and_decrypt(
        &mut self,
        snapshot: &ConversationSnapshot,
        id: CanonicalId,
    ) -> Result<Option<frames::Message>> {
        let seq = id.seq.0;
        let after = snapshot.delivered.0.clamp(seq.saturating_sub(EARLIER_MESSAGES_MAX), seq - 1);
        // First fetch only the message that the notification is about. If it is plaintext, the
        // earlier messages are not needed.
        let Some(mut message) = self.fetch(id, seq - 1).await?.pop() else { return Ok(None) };
        let mut handshakes = Vec::new();
        if EncryptionStatus::of(&message) != EncryptionStatus::Plaintext {
            handshakes = self.fetch(CanonicalId { seq: Seq(seq - 1), ..id }, after).await?;
            handshakes.retain(|it| EncryptionStatus::of(it) == EncryptionStatus::Handshake);
        }
        let current_keys = || {
            let mut keys = keyring(snapshot)?;
            handshakes.iter().for_each(|handshake| drop(keys.receive(Duration::ZERO, handshake)));
            Result::Ok(keys)
        };
        // Decryption checks the sender's device, but the REST API does not say which device sent
        // the message. So try each of the sender's devices. An attempt consumes the message's key,
        // so each attempt needs a fresh copy of the keys.
        let mut keys = Some(current_keys()?);
        let members = keys.iter().flat_map(|keys| keys.verifications(id.conversation));
        let devices =
            members.filter(|it| it.user.as_str() == message.sender).flat_map(|it| it.devices);
        let mut devices = Vec::from_iter(devices.map(|device| device.0));
        devices.resize(devices.len().max(1), 0);
        let ciphertext = message.clone();
        for device in devices {
            let mut keys = keys.take().map_or_else(current_keys, Ok)?;
            message = frames::Message { device, ..ciphertext.clone() };
            match keys.receive(Duration::ZERO, &message) {
                Received::NewBody(body) => message.body = Some(*body),
                // Show nothing. This plaintext message has a seq from before encryption was turned
                // on, but a node has since claimed that the conversation's history was rewritten.
                // The seq therefore proves nothing, and a node may have forged the message.
                Received::RewrittenPlaintext => return Ok(None),
                Received::Plaintext | Received::AlreadyDecrypted => {}
            }
            if EncryptionStatus::of(&message)
                != EncryptionStatus::Unreadable(UnreadableReason::AuthenticationFailed)
            {
                break;
            }
        }
        relations::fold(std::slice::from_mut(&mut message), Vec::new(), None);
        Ok(Some(message))
    }
}

fn keyring(snapshot: &ConversationSnapshot) -> Result<Keyring> {
    snapshot.keyring().map_err(|error| SynodError::Storage { detail: error.to_string() })
}

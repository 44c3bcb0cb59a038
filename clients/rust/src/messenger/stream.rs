//! Streams a message: shows its text to the other members while it is still being written, as for
//! an assistant's answer.

use std::sync::Arc;
use std::time::Duration;

use chat::limits::TEXT_BYTES_MAX;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use transport::http::Method;

use super::messages::{Origin, send, set_typing};
use super::peer::Address;
use super::shared::{Shared, delete_request, json_request};
use super::{Message, Messages, NewMessage, Peer, Result, SynodError, encryption};
use crate::rest::{RestRequest, encode_segment};

/// The least time between two partial messages of one answer.
const PARTIAL_INTERVAL: Duration = Duration::from_millis(100);

/// A message that is being written. Dropping it before `finish` withdraws it.
///
/// ```no_run
/// # use synod_client::messenger::*;
/// # async fn example(messenger: Messenger, question: Message) -> Result<()> {
/// let reply = NewMessage { reply_to: Some(question.seq), ..NewMessage::default() };
/// let answer = messenger.messages().stream(&question.peer, reply).await?;
/// for word in ["The ", "answer ", "is ", "42."] {
///     answer.append(word)?;
/// }
/// answer.finish().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct StreamedAnswer {
    shared: Arc<Shared>,
    address: Address,
    /// The message to send at the end. Its id is already assigned.
    message: NewMessage,
    must_encrypt: bool,
    text: watch::Sender<String>,
    /// Cancelled when a reader asks for the answer to end.
    stop_request: CancellationToken,
    /// The task that posts the partial messages, until the answer ends.
    poster: Mutex<Option<Poster>>,
}

#[derive(Debug)]
struct Poster {
    end: CancellationToken,
    /// The task that posts the partial messages. It returns whether it has posted any.
    task: JoinHandle<bool>,
}

impl Messages {
    /// Starts streaming a message: connected members see its text grow. `message` supplies the
    /// start of the text and the other fields.
    ///
    /// Partial messages are not authenticated, so they are not used in an encrypted conversation.
    /// Its members see a typing indicator instead, and then the whole message. The members of a
    /// channel see only the whole message.
    pub async fn stream(&self, peer: &Peer, mut message: NewMessage) -> Result<StreamedAnswer> {
        let (shared, address) = (self.0.shared.clone(), self.0.shared.address(peer)?);
        let message_id = message.assign_id()?.to_string();
        message.to_body()?;
        let must_encrypt = shared.client()?.is_known_encrypted(address.id).await;
        let (text, texts) = watch::channel(std::mem::take(&mut message.text));
        let (stop_request, end) = (CancellationToken::new(), CancellationToken::new());
        shared.activity.lock().own_streams.insert(message_id.clone(), stop_request.clone());
        let post = post_partials(
            shared.clone(),
            address.clone(),
            message_id,
            must_encrypt,
            texts,
            end.clone(),
        );
        let poster = Mutex::new(Some(Poster { end, task: shared.runtime.spawn(Box::pin(post)) }));
        Ok(StreamedAnswer { shared, address, message, must_encrypt, text, stop_request, poster })
    }

    /// Asks the writer of a partial message to stop. The writer then sends the text so far as its
    /// finished message.
    pub async fn stop_stream(&self, peer: &Peer, message_id: &str) -> Result<()> {
        self.0.shared.send_request(withdrawal(&self.0.shared.address(peer)?, message_id)).await
    }
}

impl StreamedAnswer {
    /// Appends `text` to the answer. It does not wait for the network.
    ///
    /// # Errors
    /// [`SynodError::InvalidInput`] if the answer would exceed 64 KiB. The answer then stays as it
    /// was.
    pub fn append(&self, text: &str) -> Result<()> {
        if self.text.borrow().len() + text.len() > TEXT_BYTES_MAX {
            return Err(SynodError::invalid(
                "text",
                format!("may have at most {TEXT_BYTES_MAX} bytes"),
            ));
        }
        self.text.send_modify(|all| all.push_str(text));
        Ok(())
    }

    /// Whether a reader has asked the writer to stop. If so, call `finish`.
    pub fn is_stop_requested(&self) -> bool {
        self.stop_request.is_cancelled()
    }

    /// Waits until a reader asks for the answer to end.
    pub async fn wait_for_stop_request(&self) -> Result<()> {
        self.shared
            .stopped
            .run_until_cancelled(self.stop_request.cancelled())
            .await
            .ok_or(SynodError::Stopped)
    }

    /// Sends the text as one message, which replaces the partial one, and waits as `Messages::send`
    /// does. If the message is refused, the partial one is withdrawn.
    pub async fn finish(&self) -> Result<Message> {
        let ended = || SynodError::invalid("the answer", "was finished or withdrawn before");
        let poster = self.end().ok_or_else(ended)?;
        let message = NewMessage { text: self.text.borrow().clone(), ..self.message.clone() };
        let origin = Origin::Streamed { must_encrypt: self.must_encrypt };
        let result = send(&self.shared, self.address.clone(), message, origin).await;
        if result.as_ref().is_err_and(SynodError::is_permanent) {
            self.withdrawal(poster).await;
        }
        result
    }

    /// Removes the unfinished answer from the readers' screens, and sends nothing.
    pub async fn withdraw(&self) {
        if let Some(poster) = self.end() {
            self.withdrawal(poster).await;
        }
    }

    fn message_id(&self) -> &str {
        self.message.message_id.as_deref().unwrap_or_default()
    }

    fn end(&self) -> Option<Poster> {
        self.shared.activity.lock().own_streams.remove(self.message_id());
        self.poster.lock().take().inspect(|poster| poster.end.cancel())
    }

    fn withdrawal(&self, poster: Poster) -> impl Future<Output = ()> + use<> {
        let (shared, id) = (self.shared.clone(), self.address.id);
        let request = withdrawal(&self.address, self.message_id());
        async move {
            // Wait for the last partial message to be posted before withdrawing the answer. If it
            // arrived after the withdrawal, readers would show the answer again. If either request
            // below fails, the readers drop the partial message or typing indicator after a while.
            if poster.task.await.unwrap_or(false) {
                let _ = shared.send_request(request).await;
            }
            let _ = set_typing(&shared, id, false).await;
        }
    }
}

impl Drop for StreamedAnswer {
    fn drop(&mut self) {
        if let Some(poster) = self.end() {
            self.shared.runtime.spawn(self.withdrawal(poster));
        }
    }
}

fn target_field(address: &Address) -> &'static str {
    if matches!(address.peer, Peer::User { .. }) { "receiverId" } else { "groupId" }
}

fn withdrawal(address: &Address, message_id: &str) -> RestRequest<'static> {
    let (message_id, target) = (encode_segment(message_id), encode_segment(address.peer.id()));
    delete_request(format!(
        "/v1/messages/partial?messageId={message_id}&{}={target}",
        target_field(address)
    ))
}

/// Posts a partial message each time the text has changed. Each one contains the whole text so far,
/// so the next one makes up for any that is lost.
async fn post_partials(
    shared: Arc<Shared>,
    address: Address,
    message_id: String,
    must_encrypt: bool,
    mut texts: watch::Receiver<String>,
    end: CancellationToken,
) -> bool {
    let (shared, address) = (&shared, &address);
    let mut has_shown = false;
    texts.mark_changed();
    while let Some(Ok(())) = end.run_until_cancelled(texts.changed()).await {
        let check = shared.with_client(|client| async move {
            encryption::is_encrypted(shared, &client, address).await
        });
        let Some(is_encrypted) = end.run_until_cancelled(check).await else { break };
        let text = texts.borrow_and_update().clone();
        if must_encrypt || is_encrypted != Ok(false) || text.is_empty() {
            let _ = set_typing(shared, address.id, true).await;
        } else {
            let body = json!({ target_field(address): address.peer.id(), "messageId": message_id, "messageText": text });
            match shared
                .send_request(json_request(Method::POST, "/v1/messages/partial", &body))
                .await
            {
                // Stop after a permanent refusal, which happens in a channel, for example.
                Err(error) if error.is_permanent() => break,
                _ => has_shown = true,
            }
        }
        end.run_until_cancelled(tokio::time::sleep(PARTIAL_INTERVAL)).await;
    }
    has_shown
}

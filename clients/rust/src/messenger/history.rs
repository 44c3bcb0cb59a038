//! Reads one conversation from the store as a screen shows it, and fetches what the store lacks.

use chat::{ConversationId, Seq};
use proto::frames;
use tokio::sync::oneshot;

use super::peer::Address;
use super::shared::Shared;
use super::{Failure, Message, Peer, PendingMessage, Result};
use crate::conversation_list::is_gone;
use crate::store::{ConversationProgress, Store, StoreError};
use crate::task::Command;
use crate::timeline::UnfoldedPage;
use crate::{Client, Consistency, HistoryQuery, MessagePage, RequestError};

/// The most messages that a node returns at once.
pub(super) const PAGE_MAX: u32 = 100;
/// The problem code that a node returns when asked for the messages after a seq that is higher than
/// the conversation's last seq.
pub(super) const BEYOND_END: &str = "beyond_end";

/// Fetches the last `limit` messages before the seq `before`. The client stores them.
pub(super) async fn fetch_before(
    client: &Client,
    address: &Address,
    before: u64,
    limit: u32,
) -> Result<MessagePage> {
    fetch(client, address, Seq(0), Some(Seq(before)), limit).await
}

/// Fetches the first `limit` messages after the seq `after`. The client stores them.
pub(super) async fn fetch_after(
    client: &Client,
    address: &Address,
    after: u64,
    limit: u32,
) -> Result<MessagePage> {
    fetch(client, address, Seq(after), None, limit).await
}

async fn fetch(
    client: &Client,
    address: &Address,
    after: Seq,
    before: Option<Seq>,
    limit: u32,
) -> Result<MessagePage> {
    // Address the conversation by its id, not by the peer's name. A node looks a name up among both
    // users and groups, so a name could be ambiguous.
    let conversation = crate::Recipient::Conversation(address.id);
    let query =
        HistoryQuery { conversation, after, before, limit, consistency: Consistency::Linearizable };
    match client.history(query).await {
        // A direct conversation does not exist before its first message.
        Err(RequestError::Refused(problem))
            if matches!(address.peer, Peer::User { .. })
                && problem.known_code().is_some_and(is_gone) =>
        {
            Ok(MessagePage { messages: Vec::new(), last_seq: Seq(0), expired: Seq(0) })
        }
        page => Ok(page?),
    }
}

/// See `Core::decrypted_up_to`.
pub(super) async fn decrypted_up_to(
    client: &Client,
    conversation: ConversationId,
) -> Result<Option<Seq>> {
    let (reply, result) = oneshot::channel();
    client.command(Command::DecryptedUpTo { conversation, reply }).await?;
    Ok(result.await.map_err(|_| RequestError::Stopped)?)
}

/// A range of a conversation's messages from the local store, together with this device's outgoing
/// messages that the cluster has not stored.
pub(super) struct StoredMessages {
    /// The stored messages in ascending order, including those that are not shown.
    pub(super) frames: Vec<frames::Message>,
    /// Refused messages first, then the others in the order in which they will be sent.
    pub(super) pending: Vec<PendingMessage>,
    pub(super) progress: ConversationProgress,
    decrypted_up_to: Option<Seq>,
}

impl StoredMessages {
    /// Reads the pages that `select` returns. The outbox is read in the same store query, so a
    /// message that is acknowledged meanwhile is neither missing nor listed twice.
    pub(super) async fn read<F>(
        shared: &Shared,
        client: &Client,
        id: ConversationId,
        select: F,
    ) -> Result<StoredMessages>
    where
        F: FnOnce(&mut dyn Store) -> std::result::Result<Vec<UnfoldedPage>, StoreError>
            + Send
            + 'static,
    {
        // Read the messenger's job queue before the store. An outgoing message moves from the job
        // queue to the store's outbox, and leaves the queue only after it has entered the outbox.
        // Reading in this order therefore misses no message.
        let staged = shared.staged_messages(id);
        let decrypted_up_to = decrypted_up_to(client, id).await?;
        let read = move |store: &mut dyn Store| {
            let mut pending = Vec::new();
            for refused in store.refusals()?.into_iter().filter(|it| it.message.conversation == id)
            {
                let failure =
                    Failure { code: refused.problem.code, detail: refused.problem.detail };
                pending.extend(PendingMessage::of_outbox(&refused.message, Some(failure)));
            }
            let outbox = store.pending()?.into_iter().filter(|send| send.conversation == id);
            pending.extend(outbox.filter_map(|send| PendingMessage::of_outbox(&send, None)));
            Ok((select(store)?, pending, store.progress(id)?))
        };
        let (pages, mut pending, progress) = client.query_store(read).await?;
        let fold = |keys: Option<&mut e2ee::Keyring>| {
            Vec::from_iter(pages.into_iter().flat_map(|page| page.fold(keys.as_deref()).messages))
        };
        let frames = client.with_optional_keys(fold).await?;
        for message in staged {
            if pending.iter().all(|other| other.message_id != message.message_id) {
                pending.push(message);
            }
        }
        // A node can deliver this device's message before it acknowledges the send. Such a message
        // is already among the stored ones, so do not also list it as pending.
        let device = client.credentials().device.0;
        pending.retain(|it| {
            !frames.iter().any(|sent| sent.device == device && sent.message_id == it.message_id)
        });
        Ok(StoredMessages { frames, pending, progress, decrypted_up_to })
    }

    /// Reads the messages with these seqs from the store. Those that are not stored are left out.
    pub(super) async fn read_each(
        shared: &Shared,
        client: &Client,
        id: ConversationId,
        seqs: Vec<u64>,
    ) -> Result<StoredMessages> {
        let wanted = seqs.clone();
        let select = move |store: &mut dyn Store| {
            wanted
                .iter()
                .map(|seq| crate::timeline::page(store, id, Some(Seq(seq.saturating_add(1))), 1))
                .collect()
        };
        let mut stored = StoredMessages::read(shared, client, id, select).await?;
        stored.frames.retain(|message| seqs.binary_search(&message.seq).is_ok());
        stored.frames.sort_by_key(|message| message.seq);
        stored.frames.dedup_by_key(|message| message.seq);
        Ok(stored)
    }

    /// Converts one of `frames` to the message that the application shows, with the user's queued
    /// changes applied. Returns `None` if the message is not to be shown.
    pub(super) fn present(
        &self,
        shared: &Shared,
        address: &Address,
        message: &frames::Message,
        pinned: &[u64],
    ) -> Option<Message> {
        let mut message = Message::new(&shared.user, address, message)?
            .with_progress(&self.progress, self.decrypted_up_to);
        message.is_pinned = pinned.contains(&message.seq);
        shared.queue.lock().apply_changes(shared.user.as_str(), address.id, &mut message);
        Some(message)
    }
}

/// Returns the messages with these seqs, which must be in ascending order. Messages that are not in
/// the store are fetched, and are left out if the cluster does not return them either.
pub(super) async fn load_each(
    shared: &Shared,
    client: &Client,
    address: &Address,
    seqs: Vec<u64>,
) -> Result<Vec<Message>> {
    let mut stored = StoredMessages::read_each(shared, client, address.id, seqs.clone()).await?;
    let is_missing = |seq: &&u64| stored.frames.iter().all(|message| message.seq != **seq);
    let missing = Vec::from_iter(seqs.iter().filter(is_missing).copied());
    if !missing.is_empty() {
        shared.check_reachable().await?;
        match fetch_each(client, address, &missing).await {
            // There is no such message yet.
            Err(error) if error.code() == Some(BEYOND_END) => {}
            fetched => fetched?,
        }
        stored = StoredMessages::read_each(shared, client, address.id, seqs).await?;
    }
    Ok(stored.frames.iter().filter_map(|it| stored.present(shared, address, it, &[])).collect())
}

/// Fetches the messages with these seqs, which are in ascending order. Consecutive seqs share a
/// request.
pub(super) async fn fetch_each(client: &Client, address: &Address, seqs: &[u64]) -> Result<()> {
    /// The maximum number of concurrent requests. This is half the number of concurrent history
    /// reads that a node allows on one connection.
    const REQUESTS_MAX: usize = 4;
    let runs = seqs
        .chunk_by(|earlier, later| earlier + 1 == *later)
        .flat_map(|run| run.chunks(PAGE_MAX as usize));
    for runs in Vec::from_iter(runs).chunks(REQUESTS_MAX) {
        let requests = runs
            .iter()
            .map(|run| fetch_after(client, address, run[0].saturating_sub(1), run.len() as u32));
        futures::future::try_join_all(Vec::from_iter(requests)).await?;
    }
    Ok(())
}

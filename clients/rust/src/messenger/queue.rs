//! The durable queue for work that goes over REST: messages with files, changes to messages, and
//! the user's marks on conversations.
//!
//! Messages pass through this queue before they enter the *outbox*, which is the [`Client`]'s own
//! durable queue. The outbox takes complete messages, and sends them over the connection. A message
//! without files goes straight to the outbox.
//!
//! Each job is a value in the store, and is deleted when it is done. If the process is killed, the
//! next run repeats the job, which is harmless. A conversation has two *lanes*, each of which runs
//! its jobs in order: one for messages, and one for the rest, which need not wait for an upload.
//!
//! For example, Ann sends a photo and then writes "look". The text would overtake the photo if it
//! went straight to the outbox, so it becomes a job behind the photo. When the photo is uploaded,
//! one transaction deletes its job and adds the message to the outbox. Then the same happens to the
//! text.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use chat::{ConversationId, MessageId, MessageOp};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use transport::http::Method;

use super::history;
use super::message::written_at_ms;
use super::peer::Address;
use super::session::UPLOADS;
use super::shared::{
    Backoff, Scope, Shared, blocking, delete_request, exchange, flag_request, json_request,
};
use super::upload::StagedFile;
use super::{
    Event, Failure, Message, NewMessage, NotificationLevel, Peer, PendingFile, PendingMessage,
    Reaction, Result, SynodError, list, values,
};
use crate::store::Record;
use crate::{Client, OutgoingMessage, SendError, SendFuture};

/// The most jobs that may wait. It equals the limit on messages in the outbox.
const JOBS_MAX: usize = 4096;
/// The maximum number of messages whose files are uploaded at the same time. A node allows each
/// user only a few concurrent uploads.
const UPLOADS_MAX: usize = 3;
/// The maximum number of jobs other than uploads that have a request in flight at the same time.
const REQUESTS_MAX: usize = 8;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Work {
    Send(Box<StagedMessage>),
    /// A change to the message `seq`. If the job is repeated, `id` lets the cluster recognise the
    /// duplicate.
    Change {
        seq: u64,
        id: String,
        change: MessageChange,
    },
    Mark(Mark),
}

/// A message that waits until its own files, or those of an earlier message, are uploaded.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct StagedMessage {
    /// The message, with its id already assigned. Its attached files have been moved out of it, to
    /// the `files` field of this struct.
    pub(super) message: NewMessage,
    pub(super) files: Vec<StagedFile>,
    /// Whether the message was written to be encrypted. If so, it must never be sent as plaintext.
    pub(super) must_encrypt: bool,
    /// Why the message failed, if it did. A failed job is not run again until the user retries or
    /// discards it.
    pub(super) failure: Option<Failure>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum MessageChange {
    Edit(String),
    Delete,
    /// An empty text removes the reaction.
    React(String),
    Pin(bool),
}

/// A setting that the user makes on an entry of their conversation list, such as pinning or
/// archiving it.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Mark {
    Pinned(bool),
    Archived(bool),
    Unread(bool),
    Notifications(NotificationLevel),
    /// The messages up to this seq are deleted for this user.
    Cleared(u64),
}

/// The stored form of a job.
#[derive(Serialize, Deserialize)]
struct StoredJob {
    peer: Peer,
    work: Work,
}

/// The channel on which a waiting caller is told that its message has entered the outbox. It
/// carries the future for the cluster's acknowledgement.
pub(super) type OutboxWaiter = oneshot::Sender<Result<SendFuture>>;

#[derive(Debug)]
struct Job {
    address: Address,
    work: Work,
    /// Whether the job's message is being moved to the outbox. If so, it can no longer be discarded
    /// from this queue.
    is_entering_outbox: bool,
    cancel: CancellationToken,
    waiter: Option<OutboxWaiter>,
}

/// A sequence of one conversation's jobs that run one after the other. Different lanes run
/// concurrently.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Messages(ConversationId),
    Changes(ConversationId),
}

impl Job {
    fn new(address: Address, work: Work, waiter: Option<OutboxWaiter>) -> Job {
        Job { address, work, is_entering_outbox: false, cancel: CancellationToken::new(), waiter }
    }

    /// Returns the job's lane. Returns `None` for a message that has failed, so that the message
    /// does not block other jobs.
    fn lane(&self) -> Option<Lane> {
        match &self.work {
            Work::Send(staged) => {
                staged.failure.is_none().then_some(Lane::Messages(self.address.id))
            }
            _ => Some(Lane::Changes(self.address.id)),
        }
    }

    fn record(&self, number: u64) -> Record {
        values::put(
            key(number),
            &StoredJob { peer: self.address.peer.clone(), work: self.work.clone() },
        )
    }
}

fn key(number: u64) -> String {
    format!("job/{number:016x}")
}

/// The queued jobs, keyed by an increasing number.
#[derive(Debug, Default)]
pub(super) struct Queue {
    jobs: BTreeMap<u64, Job>,
    last_number: u64,
}

impl Queue {
    pub(super) fn has_work(&self) -> bool {
        self.jobs.values().any(|job| job.lane().is_some())
    }

    pub(super) fn is_sending_to(&self, id: ConversationId) -> bool {
        self.jobs.values().any(|job| job.lane() == Some(Lane::Messages(id)))
    }

    /// Returns all jobs in order, each with its conversation.
    pub(super) fn all(&self) -> impl Iterator<Item = (&Address, &Work)> {
        self.jobs.values().map(|job| (&job.address, &job.work))
    }

    fn of(&self, id: ConversationId) -> impl Iterator<Item = &Work> {
        self.all().filter(move |(address, _)| address.id == id).map(|(_, work)| work)
    }

    /// Stops notifying the calls that are waiting for a queued message. Those calls then return
    /// [`SynodError::Pending`].
    pub(super) fn forget_waiters(&mut self) {
        self.jobs.values_mut().for_each(|job| job.waiter = None);
    }

    /// Applies the queued changes to `message`, so that it is shown as if the cluster had already
    /// made them.
    pub(super) fn apply_changes(&self, me: &str, id: ConversationId, message: &mut Message) {
        for work in self.of(id) {
            match work {
                Work::Change { seq, change, .. } if *seq == message.seq => {
                    change.apply(me, message)
                }
                _ => {}
            }
        }
    }

    fn find_message(&self, message_id: &str) -> Option<u64> {
        let has_id = |work: &Work| matches!(work, Work::Send(staged) if staged.message.message_id.as_deref() == Some(message_id));
        self.jobs.iter().find(|(_, job)| has_id(&job.work)).map(|(number, _)| *number)
    }

    fn staged(&mut self, number: u64) -> Option<&mut StagedMessage> {
        match &mut self.jobs.get_mut(&number)?.work {
            Work::Send(staged) => Some(staged),
            _ => None,
        }
    }
}

impl MessageChange {
    fn apply(&self, me: &str, message: &mut Message) {
        match self {
            _ if message.is_deleted => {}
            MessageChange::Edit(text) => (message.text, message.is_edited) = (text.clone(), true),
            MessageChange::Delete => {
                (message.is_deleted, message.is_pinned) = (true, false);
                (message.link_preview, message.custom) = (None, None);
                message.text.clear();
                message.attachments.clear();
                message.reactions.clear();
            }
            MessageChange::React(text) => {
                message.reactions.retain(|reaction| reaction.user_id != me);
                let reaction = Reaction { user_id: me.to_owned(), text: text.clone() };
                message.reactions.extend((!text.is_empty()).then_some(reaction));
            }
            MessageChange::Pin(is_pinned) => message.is_pinned = *is_pinned,
        }
    }
}

impl Shared {
    pub(super) fn uploads_directory(&self) -> Option<PathBuf> {
        Some(self.session.as_ref()?.path(UPLOADS))
    }

    /// Returns, in order, the conversation's messages that are in this queue and have not entered
    /// the outbox yet.
    pub(super) fn staged_messages(&self, id: ConversationId) -> Vec<PendingMessage> {
        let directory = self.uploads_directory().unwrap_or_default();
        let file = |file: &StagedFile| PendingFile {
            name: file.name.clone(),
            media_type: file.media_type.clone(),
            size: file.size,
            uploaded: file.uploaded.min(file.size),
            path: Some(directory.join(&file.copy).to_string_lossy().into_owned()),
            media: file.media,
        };
        let pending = |work: &Work| {
            let Work::Send(staged) = work else { return None };
            let NewMessage { message_id, text, reply_to, thread, custom, .. } =
                staged.message.clone();
            let message_id = message_id?;
            Some(PendingMessage {
                written_at_ms: written_at_ms(&message_id),
                message_id,
                text,
                files: staged.files.iter().map(file).collect(),
                reply_to,
                thread,
                custom,
                failure: staged.failure.clone(),
            })
        };
        self.queue.lock().of(id).filter_map(pending).collect()
    }

    /// Adds a job, and returns when it is durable. `records` are written with it.
    pub(super) async fn push_job(
        self: &Arc<Self>,
        address: Address,
        work: Work,
        waiter: Option<OutboxWaiter>,
        mut records: Vec<Record>,
    ) -> Result<()> {
        self.detach(|shared| async move {
            let id = address.id;
            let job = Job::new(address, work, waiter);
            let number = {
                let mut queue = shared.queue.lock();
                if queue.jobs.len() >= JOBS_MAX {
                    return Err(SendError::OutboxFull.into());
                }
                queue.last_number += 1;
                queue.last_number
            };
            records.push(job.record(number));
            shared.client()?.commit(records, Vec::new()).await?;
            shared.queue.lock().jobs.insert(number, job);
            shared.on_queue_changed(id);
            Ok(())
        })
        .await
    }

    fn on_queue_changed(&self, id: ConversationId) {
        self.queue_due.notify_one();
        self.notify(Scope::Conversation(id));
    }

    /// Removes a message from this queue. Returns false if there is no such message, or if it is
    /// already entering the outbox.
    pub(super) async fn discard_staged(self: &Arc<Self>, message_id: &str) -> Result<bool> {
        let run = self.current_run()?;
        let (number, mut job) = {
            let mut queue = self.queue.lock();
            let number =
                queue.find_message(message_id).filter(|it| !queue.jobs[it].is_entering_outbox);
            let Some(found) = number.and_then(|it| queue.jobs.remove_entry(&it)) else {
                return Ok(false);
            };
            found
        };
        job.cancel.cancel();
        let discarded = SynodError::refused(SendError::DISCARDED, "the message was discarded");
        job.waiter.take().map(|waiter| waiter.send(Err(discarded)));
        self.detach(move |shared| async move {
            run.client.commit(vec![values::delete(key(number))], Vec::new()).await?;
            shared.on_queue_changed(job.address.id);
            let Work::Send(staged) = job.work else { return Ok(true) };
            shared.remove_copies(&staged.files);
            let client = run.client.clone();
            run.spawn(async move {
                for upload in staged.files.iter().filter_map(|file| file.upload.as_ref()) {
                    // Ask the cluster to discard the upload. If this request fails, the cluster
                    // discards the upload by itself after a day.
                    let _ = exchange(&client, &upload.cancellation()).await;
                }
            });
            Ok(true)
        })
        .await
    }

    /// Moves a message that failed in this queue to the end of the queue, to be tried again.
    /// Returns false if there is no such message.
    pub(super) async fn retry_staged(self: &Arc<Self>, message_id: &str) -> Result<bool> {
        let (number, address, mut staged) = {
            let mut queue = self.queue.lock();
            let number =
                queue.find_message(message_id).filter(|it| queue.jobs[it].lane().is_none());
            match number.and_then(|it| queue.jobs.remove_entry(&it)) {
                Some((number, Job { address, work: Work::Send(staged), cancel, .. })) => {
                    cancel.cancel();
                    (number, address, staged)
                }
                _ => return Ok(false),
            }
        };
        self.detach(move |shared| async move {
            staged.failure = None;
            // Decide anew whether the message must be encrypted. The user has seen why it failed,
            // and may have cancelled encryption since.
            staged.must_encrypt = shared.client()?.is_known_encrypted(address.id).await;
            let replaced = vec![values::delete(key(number))];
            shared.push_job(address, Work::Send(staged), None, replaced).await.map(|()| true)
        })
        .await
    }

    pub(super) fn remove_copies(&self, files: &[StagedFile]) {
        for (directory, file) in
            self.uploads_directory().iter().flat_map(|it| files.iter().map(move |file| (it, file)))
        {
            // Ignore a failure. The next start removes any copies that are left.
            let _ = std::fs::remove_file(directory.join(&file.copy));
        }
    }

    /// Changes a message that waits in this queue. Returns the record that stores the change, or
    /// `None` if the message is no longer queued.
    fn change_staged(
        &self,
        number: u64,
        change: impl FnOnce(&mut StagedMessage),
    ) -> Option<Record> {
        let mut queue = self.queue.lock();
        change(queue.staged(number)?);
        let job = queue.jobs.get(&number)?;
        self.notify(Scope::Conversation(job.address.id));
        Some(job.record(number))
    }
}

/// Reads the jobs from the store, and deletes the copies of files that none of them needs.
pub(super) async fn load(shared: &Shared, client: &Client) -> Result<()> {
    let stored = client.query_store(|store| values::read_all::<StoredJob>(store, "job/")).await?;
    let mut jobs = BTreeMap::new();
    let mut needed = BTreeSet::new();
    for (key, StoredJob { peer, work }) in stored {
        let number = key.strip_prefix("job/").and_then(|it| u64::from_str_radix(it, 16).ok());
        if let Work::Send(staged) = &work {
            needed.extend(staged.files.iter().map(|file| std::ffi::OsString::from(&file.copy)));
        }
        jobs.extend(number.zip(shared.address(&peer).ok().map(|it| Job::new(it, work, None))));
    }
    let last_number = jobs.keys().copied().chain([shared.queue.lock().last_number]).max();
    *shared.queue.lock() = Queue { jobs, last_number: last_number.unwrap_or(0) };
    let Some(directory) = shared.uploads_directory() else { return Ok(()) };
    blocking(move || {
        let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
        for unused in files.filter(|file| !needed.contains(&file.file_name())) {
            // Ignore a failure. The next start tries again.
            let _ = std::fs::remove_file(unused.path());
        }
        Ok(())
    })
    .await
}

/// Runs queued jobs until the client is suspended or stops. In each lane, only the first job runs
/// at any time.
pub(super) async fn work(shared: Arc<Shared>, client: Client) {
    let uploads = Semaphore::new(UPLOADS_MAX);
    let worker = Worker {
        shared: &shared,
        client: &client,
        uploads,
        requests: Semaphore::new(REQUESTS_MAX),
    };
    let mut busy_lanes = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    loop {
        for (number, job) in &shared.queue.lock().jobs {
            if let Some(lane) = job.lane().filter(|lane| busy_lanes.insert(*lane)) {
                let run = Box::pin(worker.run(*number, job.address.clone(), job.work.clone()));
                let (number, cancel, client) = (*number, job.cancel.clone(), &client);
                running.push(async move {
                    cancel.run_until_cancelled(run).await;
                    if cancel.is_cancelled() {
                        // The user has removed the job. Delete it from the store again, because the
                        // job may have stored its progress just after the removal.
                        let _ = values::write(client, vec![values::delete(key(number))]).await;
                    }
                    lane
                });
            }
        }
        tokio::select! {
            Some(lane) = running.next() => drop(busy_lanes.remove(&lane)),
            () = shared.queue_due.notified() => {}
        }
    }
}

struct Worker<'a> {
    shared: &'a Arc<Shared>,
    client: &'a Client,
    uploads: Semaphore,
    requests: Semaphore,
}

impl Worker<'_> {
    /// Runs a job, and retries it with backoff until it succeeds or fails permanently.
    async fn run(&self, number: u64, address: Address, work: Work) {
        let mut backoff = Backoff::default();
        let result = loop {
            let result = match &work {
                Work::Send(_) => Box::pin(self.send(number, &address)).await,
                Work::Change { seq, id, change } => {
                    Box::pin(self.change(&address, *seq, id, change)).await
                }
                Work::Mark(mark) => Box::pin(self.mark(&address, *mark)).await,
            };
            match result {
                Err(error) if !error.is_permanent() => backoff.wait(self.shared).await,
                result => break result,
            }
        };
        let record = match (work, result) {
            (Work::Send(_), Ok(())) => None,
            (Work::Send(_), Err(error)) => self.fail_message(number, error),
            (_, result) => {
                // Report a refusal first, so that whoever sees the queue empty has the event too.
                if let Err(error) = result {
                    let Failure { code, detail } = Failure::from(&error);
                    self.shared.emit(Event::ChangeRefused {
                        peer: address.peer.clone(),
                        code,
                        detail,
                    });
                }
                self.shared.queue.lock().jobs.remove(&number);
                Some(values::delete(key(number)))
            }
        };
        if let Some(record) = record {
            // If the client has stopped, the next run repeats the job.
            let _ = self.client.commit(vec![record], Vec::new()).await;
        }
        self.shared.on_queue_changed(address.id);
    }

    fn fail_message(&self, number: u64, error: SynodError) -> Option<Record> {
        let record =
            self.shared.change_staged(number, |it| it.failure = Some(Failure::from(&error)));
        let mut queue = self.shared.queue.lock();
        let job = queue.jobs.get_mut(&number)?;
        job.is_entering_outbox = false;
        job.waiter.take().map(|waiter| waiter.send(Err(error)));
        record
    }

    /// Uploads a message's files, and moves it to the outbox.
    async fn send(&self, number: u64, address: &Address) -> Result<()> {
        // If the conversation becomes encrypted during an upload, the upload starts over.
        let mut staged = loop {
            let Some(staged) = self.shared.queue.lock().staged(number).cloned() else {
                return Ok(());
            };
            let is_encrypted = self.is_encrypted(address, &staged).await?;
            let is_missing = |file: &StagedFile| {
                file.usable_upload(is_encrypted).is_none_or(|it| !it.is_complete)
            };
            let Some(index) = staged.files.iter().position(is_missing) else { break staged };
            self.shared.wait_until_online().await;
            let _permit = self.uploads.acquire().await;
            self.upload(number, index, &staged.files[index], is_encrypted).await?;
        };
        let mut body = staged.message.to_body()?;
        (body.attachment_uris, body.attachments) =
            staged.files.iter().filter_map(StagedFile::attachment).unzip();
        body.attachment = !body.attachment_uris.is_empty();
        let message = OutgoingMessage {
            to: address.to.clone(),
            message_id: Some(staged.message.assign_id()?),
            body,
        };
        let set_entering_outbox = |is_entering_outbox| {
            self.shared
                .queue
                .lock()
                .jobs
                .get_mut(&number)
                .map(|job| job.is_entering_outbox = is_entering_outbox)
        };
        if set_entering_outbox(true).is_none() {
            return Ok(());
        }
        let enqueued = self.client.enqueue_with(message, vec![values::delete(key(number))]).await;
        let sending = enqueued.inspect_err(|_| {
            set_entering_outbox(false);
        })?;
        let job = self.shared.queue.lock().jobs.remove(&number);
        job.and_then(|job| job.waiter).map(|waiter| waiter.send(Ok(sending)));
        self.shared.remove_copies(&staged.files);
        Ok(())
    }

    /// Returns whether a message's files must be encrypted.
    async fn is_encrypted(&self, address: &Address, staged: &StagedMessage) -> Result<bool> {
        if staged.files.is_empty() && !staged.must_encrypt {
            // The message has no files, so nothing needs to be encrypted here. The outbox later
            // determines whether the message itself must be encrypted.
            return Ok(false);
        }
        let is_encrypted =
            super::encryption::is_encrypted(self.shared, self.client, address).await?;
        if staged.must_encrypt && !is_encrypted {
            let detail = "the message was written to be encrypted, but encryption was cancelled";
            return Err(SynodError::refused(SendError::ENCRYPTION_CANCELLED, detail));
        }
        Ok(is_encrypted)
    }

    async fn upload(
        &self,
        number: u64,
        index: usize,
        file: &StagedFile,
        is_encrypted: bool,
    ) -> Result<()> {
        let mut resumed = None;
        if let Some(upload) = file.usable_upload(is_encrypted) {
            resumed = upload.offset(self.client).await?.map(|offset| (upload.clone(), offset));
        }
        let (mut upload, mut offset) = match resumed {
            Some(resumed) => resumed,
            None => (file.create_upload(self.client, is_encrypted).await?, 0),
        };
        let copy = self.shared.uploads_directory().unwrap_or_default().join(&file.copy);
        loop {
            upload.is_complete = offset >= file.stored_size(is_encrypted);
            let record = self.shared.change_staged(number, |staged| {
                staged.files[index].upload = Some(upload.clone());
                staged.files[index].uploaded = offset;
            });
            // Save the upload's progress. This write need not be durable: if a power loss undoes
            // it, the upload starts over with another key.
            values::write(self.client, Vec::from_iter(record)).await?;
            if upload.is_complete {
                return Ok(());
            }
            offset = upload.append(self.client, copy.clone(), offset).await?;
        }
    }

    async fn change(
        &self,
        address: &Address,
        seq: u64,
        id: &str,
        change: &MessageChange,
    ) -> Result<()> {
        let id =
            MessageId::parse(id).map_err(|error| SynodError::invalid("the change's id", error))?;
        let op = match change.clone() {
            MessageChange::Edit(text) => MessageOp::edit(text),
            MessageChange::Delete => MessageOp::Delete,
            MessageChange::React(text) => MessageOp::React(text),
            MessageChange::Pin(is_pinned) => MessageOp::Pin(is_pinned),
        };
        self.shared.wait_until_online().await;
        let _permit = self.requests.acquire().await;
        let applied = self.client.change_message(address.message(seq)?, op, &id).await?;
        if matches!(change, MessageChange::Pin(_)) {
            self.refetch(address).await;
        } else if applied.change > 0 {
            // While this job is queued, the timeline displays the message with the change applied
            // locally. Once the job ends, it displays the stored message instead. Fetch the changed
            // message into the store now, so that the change stays visible. If that fails, the node
            // still delivers the change a moment later.
            let _ = history::fetch_before(self.client, address, seq + 1, 1).await;
        }
        Ok(())
    }

    async fn mark(&self, address: &Address, mark: Mark) -> Result<()> {
        let id = address.id;
        let path = |suffix: &str| format!("/v1/conversations/{id}/{suffix}");
        let request = match mark {
            Mark::Pinned(is_set) => flag_request(path("pin"), is_set),
            Mark::Archived(is_set) => flag_request(path("archive"), is_set),
            Mark::Unread(is_set) => {
                // Before marking the conversation as unread, send any pending read confirmation.
                // Reading a conversation removes its unread mark, so a confirmation that reached
                // the cluster after this request would undo it.
                let progress = self.client.query_store(move |store| store.progress(id)).await?;
                if progress.local.read > progress.confirmed.read {
                    self.shared.wait_until_online().await;
                    self.client.confirm(id, progress.local.read, true).await?;
                }
                flag_request(path("unread"), is_set)
            }
            Mark::Notifications(level) => {
                let level = api_types::conversations::NotificationLevel::from(level);
                json_request(Method::PUT, path("notifications"), &json!({ "level": level }))
            }
            Mark::Cleared(up_to) => delete_request(path(&format!("history?upTo={up_to}"))),
        };
        self.shared.wait_until_online().await;
        let _permit = self.requests.acquire().await;
        exchange(self.client, &request).await?;
        self.refetch(address).await;
        Ok(())
    }

    /// Fetches a conversation's list entry again, after a job has changed it.
    ///
    /// The job stays queued until the new entry has arrived. Otherwise the list would briefly show
    /// the old state.
    async fn refetch(&self, address: &Address) {
        if list::fetch_entry(self.shared, self.client, address.id).await.is_err() {
            self.shared.refetch_entry_if_known(address.id);
        }
    }
}

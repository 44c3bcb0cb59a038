//! The final phase of a run, after all faults are healed.
//!
//! It sends one more message to each conversation, reads every conversation from every node,
//! waits for each device to catch up, and reads each user's inbox and cursors. A node answers from
//! its own replica if it has one, so every replica is compared. Anything that does not arrive
//! before the deadline is absent from the history, where the checkers notice it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chat::Seq;
use checkers::{DeviceRef, Expectations, MessageEntry, OpKind, OpTransport, OpValue, ReadLevel};
use futures::future::{join, join_all};
use futures::{StreamExt as _, stream};
use synod_client::{Client, Consistency, HistoryQuery, MessagePage, Recipient};
use tokio::time::{Instant, sleep};

use super::assets;
use super::encryption;
use super::external::ExternalClient;
use super::native::NativeClient;
use super::population::ClientKind;
use super::reactions;
use super::reads;
use super::shared::SharedState;
use crate::recorder::OpContext;

const PAGE_SIZE: u32 = 100;
const CONCURRENT_READERS: usize = 6;
/// How long to wait for a member who is repeatedly removed and added. Such a member may never
/// receive the group's last message.
const CHURNING_MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
/// Extra wait beyond the time within which presence must converge.
const PRESENCE_MARGIN: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The clients of all devices.
#[derive(Debug)]
pub(crate) struct DeviceClients {
    pub(crate) native_clients: Vec<Arc<NativeClient>>,
    pub(crate) external_clients: Vec<Arc<ExternalClient>>,
}

/// Runs the final phase. Returns a description of each step that could not be completed.
pub(crate) async fn run(shared: &Arc<SharedState>, devices: &DeviceClients) -> Vec<String> {
    let deadline = Instant::now() + Duration::from_secs(shared.plan.drain_seconds);
    let mut missing = send_final_messages(shared, &devices.native_clients, deadline).await;
    if shared.plan.workload.encrypted {
        missing.extend(encryption::quiesce(shared, devices, deadline).await);
    }
    let mut logs: BTreeMap<usize, Vec<MessageEntry>> = BTreeMap::new();
    let nodes = 0..shared.plan.final_nodes;
    let reads =
        nodes.flat_map(|node| assign_readers(shared).into_iter().map(move |reader| (node, reader)));
    let reads =
        reads.map(|(node, (reader, chats))| read_replica(shared, node, reader, chats, deadline));
    let mut results = stream::iter(reads).buffer_unordered(CONCURRENT_READERS);
    while let Some((read, failures)) = results.next().await {
        for (chat, entries) in read {
            if logs.get(&chat).is_none_or(|known| known.len() < entries.len()) {
                logs.insert(chat, entries);
            }
        }
        missing.extend(failures);
    }
    encryption::record_key_epochs(shared);
    wait_for_devices(shared, devices, &logs, deadline).await;
    missing.extend(read_inboxes(shared, deadline).await);
    missing.extend(assets::final_fetches(shared, deadline).await);
    missing.extend(reactions::final_reads(shared, deadline).await);
    if shared.plan.workload.final_disconnect {
        disconnect_and_query_presence(shared, devices).await;
    }
    missing
}

/// Sends one more message to each conversation, to verify that the healed cluster accepts writes.
/// Returns the failures.
async fn send_final_messages(
    shared: &SharedState,
    native_clients: &[Arc<NativeClient>],
    deadline: Instant,
) -> Vec<String> {
    let chats = shared.population.chats.iter().enumerate();
    let sends = chats.map(|(index, chat)| async move {
        // Only native clients send the final message, so skip a conversation between two external
        // clients. Other conversations test the same shard.
        let native = chat.members.iter().find_map(|member| native_clients.get(*member))?;
        let is_acknowledged = native.send_final_message(index, deadline).await;
        (!is_acknowledged)
            .then(|| format!("conversation {index}: the final message was not acknowledged"))
    });
    join_all(sends).await.into_iter().flatten().collect()
}

/// Disconnects all native clients, waits for presence to converge, and then queries presence on
/// every node.
async fn disconnect_and_query_presence(shared: &SharedState, devices: &DeviceClients) {
    for native in &devices.native_clients {
        native.disconnect().await;
    }
    sleep(Duration::from_nanos(Expectations::default().presence_ns) + PRESENCE_MARGIN).await;
    reads::query_all_presence(shared).await;
}

/// Reads the last page of every conversation linearizably. Omits conversations that cannot be read.
pub(super) async fn read_last_pages(
    shared: &SharedState,
    deadline: Instant,
) -> BTreeMap<usize, Vec<MessageEntry>> {
    let reads = assign_readers(shared).into_iter().map(|(reader, chats)| async move {
        let replica_reader = ReplicaReader::open(shared, reader, reader % shared.plan.final_nodes);
        let mut last_pages = Vec::new();
        for chat in chats {
            if let Ok((_, entries)) = replica_reader.read_last_page(chat, deadline).await {
                last_pages.push((chat, entries));
            }
        }
        replica_reader.client.stop().await;
        last_pages
    });
    let last_pages: Vec<_> =
        stream::iter(reads).buffer_unordered(CONCURRENT_READERS).collect().await;
    last_pages.into_iter().flatten().collect()
}

/// Reads `chats` from one node as the actor `reader`. Returns the logs and the failures.
async fn read_replica(
    shared: &SharedState,
    node: usize,
    reader: usize,
    chats: Vec<usize>,
    deadline: Instant,
) -> (Vec<(usize, Vec<MessageEntry>)>, Vec<String>) {
    let replica_reader = ReplicaReader::open(shared, reader, node);
    let mut read = Vec::new();
    let mut failures = Vec::new();
    for chat in chats {
        match replica_reader.read_log(chat, deadline).await {
            Ok(entries) => read.push((chat, entries)),
            Err(error) => failures.push(format!("conversation {chat} at n{}: {error}", node + 1)),
        }
    }
    replica_reader.client.stop().await;
    (read, failures)
}

/// Returns the conversations that each actor reads in the final phase.
fn assign_readers(shared: &SharedState) -> BTreeMap<usize, Vec<usize>> {
    let mut readers: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (index, chat) in shared.population.chats.iter().enumerate() {
        // The first member created the conversation and never leaves, so it can read all of it.
        readers.entry(chat.members[0]).or_default().push(index);
    }
    readers
}

/// A client that is pinned to one node.
struct ReplicaReader<'a> {
    shared: &'a SharedState,
    client: Client,
    reader: usize,
    node: usize,
    process: u32,
}

impl<'a> ReplicaReader<'a> {
    fn open(shared: &'a SharedState, reader: usize, node: usize) -> Self {
        let mut config = shared.client_config(ClientKind::Quic, node);
        config.nodes.truncate(1);
        let credentials = shared.slots[reader].credentials.clone();
        let (client, mut inbox) = Client::connect(config, credentials)
            .expect("the plan should give a valid client config");
        // Discard deliveries: they are recorded on the device's main connection.
        tokio::spawn(async move { while inbox.next().await.is_some() {} });
        Self { shared, client, reader, node, process: shared.recorder.new_process() }
    }

    /// Finds the conversation's last seq (its head) with a linearizable read. Then reads the
    /// replica's local copy until it reaches that seq or the deadline passes, and records the
    /// result as a final read.
    async fn read_log(&self, chat: usize, deadline: Instant) -> Result<Vec<MessageEntry>, String> {
        let (head, _) = self.read_last_page(chat, deadline).await?;
        let mut entries = Vec::new();
        loop {
            self.read_remaining_local(chat, &mut entries, deadline).await?;
            let reached = entries.last().map_or(0, |entry: &MessageEntry| entry.seq);
            if reached >= head || Instant::now() >= deadline {
                break;
            }
            sleep(RETRY_INTERVAL).await;
        }
        let replica = u8::try_from(self.node + 1).expect("the node number fits in a u8");
        let chain = entries.last().map_or(0, |entry| entry.chain);
        let conv = self.shared.conv_refs[chat];
        let value = OpValue::FinalRead { conv, replica, entries: entries.clone(), chain };
        self.shared.recorder.record_observation(replica, OpTransport::Quic, value);
        Ok(entries)
    }

    /// Reads the last page linearizably, retrying until the deadline. Returns the head seq and the
    /// page.
    async fn read_last_page(
        &self,
        chat: usize,
        deadline: Instant,
    ) -> Result<(u64, Vec<MessageEntry>), String> {
        let shared = self.shared;
        let after = shared.head(chat).saturating_sub(u64::from(PAGE_SIZE) / 2);
        let conv = shared.conv_refs[chat];
        let device = shared.slots[self.reader].device;
        let node = u8::try_from(self.node + 1).expect("the node number fits in a u8");
        let context = OpContext { process: self.process, node, transport: OpTransport::Quic };
        let level = ReadLevel::Linearizable;
        let value = |entries, head| OpValue::Read {
            conv,
            device,
            level,
            after,
            entries,
            head,
            error: None,
        };
        loop {
            shared.recorder.record(context, OpKind::Invoke, value(Vec::new(), None));
            match self.read_page(chat, after, Consistency::Linearizable).await {
                Ok(page) => {
                    let entries = self.to_entries(chat, &page);
                    let head = page.last_seq.0;
                    shared.recorder.record(context, OpKind::Ok, value(entries.clone(), Some(head)));
                    return Ok((head, entries));
                }
                Err(error) => {
                    shared.recorder.record(context, OpKind::Fail, value(Vec::new(), None));
                    if Instant::now() >= deadline {
                        return Err(error);
                    }
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Appends to `entries` all later messages that the node has locally.
    async fn read_remaining_local(
        &self,
        chat: usize,
        entries: &mut Vec<MessageEntry>,
        deadline: Instant,
    ) -> Result<(), String> {
        loop {
            let after = entries.last().map_or(0, |entry| entry.seq);
            match self.read_page(chat, after, Consistency::Local).await {
                Ok(page) if page.messages.is_empty() => return Ok(()),
                Ok(page) => entries.extend(self.to_entries(chat, &page)),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    fn to_entries(&self, chat: usize, page: &MessagePage) -> Vec<MessageEntry> {
        page.messages
            .iter()
            .map(|message| encryption::replica_entry(self.shared, chat, message))
            .collect()
    }

    async fn read_page(
        &self,
        chat: usize,
        after: u64,
        level: Consistency,
    ) -> Result<MessagePage, String> {
        let query = HistoryQuery {
            conversation: Recipient::Conversation(self.shared.population.chats[chat].id),
            after: Seq(after),
            before: None,
            limit: PAGE_SIZE,
            consistency: level,
        };
        self.client.history(query).await.map_err(|error| error.to_string())
    }
}

/// Waits until each device has caught up, and records that it has. A device has caught up once it
/// has received, in each of its conversations, the last message that another device sent.
async fn wait_for_devices(
    shared: &SharedState,
    devices: &DeviceClients,
    logs: &BTreeMap<usize, Vec<MessageEntry>>,
    deadline: Instant,
) {
    // Wait for all devices concurrently, because the wait for some of them will time out.
    let native_clients = devices.native_clients.iter().map(|native| async move {
        let received = |chat_index| native.received(chat_index);
        let device = wait_for_device(shared, native.actor(), logs, deadline, received).await;
        shared.recorder.record_observation(
            0,
            OpTransport::None,
            OpValue::CaughtUp { device, connection: native.session_number(), is_final: true },
        );
    });
    let external_clients = devices.external_clients.iter().map(|external| async move {
        let received = |chat_index| external.received(chat_index);
        let device = wait_for_device(shared, external.actor(), logs, deadline, received).await;
        shared.recorder.record_observation(
            0,
            OpTransport::None,
            OpValue::CaughtUp { device, connection: external.connection_number(), is_final: true },
        );
    });
    join(join_all(native_clients), join_all(external_clients)).await;
}

pub(super) async fn wait_for_device(
    shared: &SharedState,
    actor: usize,
    logs: &BTreeMap<usize, Vec<MessageEntry>>,
    deadline: Instant,
    received: impl Fn(usize) -> u64,
) -> DeviceRef {
    let device = shared.slots[actor].device;
    for (chat_index, chat) in shared.population.actors[actor].chats.iter().enumerate() {
        let is_from_other = |entry: &&MessageEntry| entry.from != device;
        let last = logs.get(chat).and_then(|entries| entries.iter().rev().find(is_from_other));
        let last = last.map_or(0, |entry| entry.seq);
        let is_churning = shared.population.chats[*chat].churning_member == Some(actor);
        let deadline = if is_churning {
            deadline.min(Instant::now() + CHURNING_MEMBER_TIMEOUT)
        } else {
            deadline
        };
        while received(chat_index) < last && Instant::now() < deadline {
            sleep(RETRY_INTERVAL).await;
        }
    }
    device
}

/// Reads and records each user's inbox and cursors. Returns the failures.
async fn read_inboxes(shared: &SharedState, deadline: Instant) -> Vec<String> {
    let mut missing = Vec::new();
    for (actor, slot) in shared.slots.iter().enumerate() {
        let node = actor % shared.plan.final_nodes;
        let lines = loop {
            match reads::read_inbox(shared, node, actor).await {
                Some(lines) => break Some(lines),
                None if Instant::now() >= deadline => break None,
                None => sleep(RETRY_INTERVAL).await,
            }
        };
        let Some(lines) = lines else {
            // Do not record an unreadable inbox as an empty one.
            missing.push(format!("the inbox of user {actor}"));
            continue;
        };
        let mut entries = Vec::new();
        for (entry, [delivered, read]) in lines {
            let conv = entry.conv;
            let device = slot.device;
            entries.push(entry);
            shared.recorder.record_observation(
                0,
                OpTransport::Rest,
                OpValue::Cursor { conv, device, delivered, read, is_final: true },
            );
        }
        shared.recorder.record_observation(
            0,
            OpTransport::Rest,
            OpValue::Inbox { user: slot.user, entries },
        );
    }
    missing
}

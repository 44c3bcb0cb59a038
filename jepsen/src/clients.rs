//! The client process of a Jepsen run: it runs the workload of all devices and records their
//! history.
//!
//! It runs in the clients' network namespace, which the nemesis can partition from the nodes. It
//! reads commands from standard input, appends ops to the history file as they happen, and reports
//! progress on standard output. It neither injects faults nor checks the history.

mod assets;
mod encryption;
mod external;
mod feed;
mod final_reads;
mod membership;
mod native;
mod population;
mod rate_limiter;
mod reactions;
mod reads;
mod shared;
pub(crate) mod websocket;

use std::io::BufRead as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use chat::UserId;
use checkers::{OpKind, OpTransport, OpValue};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use synod_client::{Config, Credentials, RestError};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use transport::ClientTls;

use crate::recorder::{HistoryFile, HistoryRecorder, OpContext};
use crate::rng::SeededRng;
use external::ExternalClient;
use final_reads::DeviceClients;
use native::NativeClient;
use population::{ClientKind, PASSWORD, Population};
use shared::{ClientSlot, RunPhase, SharedState};
use websocket::TlsDialer;

pub use shared::ClientsPlan;

/// How many logins run at the same time. The number is low because a node computes a slow password
/// hash for each login.
const CONCURRENT_LOGINS: usize = 4;
/// Maximum number of login attempts, and of polls while waiting for connections.
const TRIES_MAX: u32 = 100;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const HISTORY_FLUSH_INTERVAL: Duration = Duration::from_millis(500);
/// The number of worker threads is kept low to leave the CPU cores to the nodes.
const WORKER_THREADS: usize = 2;

/// A command from the harness: one JSON string per line of standard input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ControlCommand {
    /// The nemesis has started.
    Faults,
    /// All faults have been healed.
    Healed,
    /// Stop starting new requests, then perform the final reads.
    Stop,
}

/// A progress report to the harness: one JSON value per line of standard output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProgressReport {
    /// All devices are connected and the workload is running.
    Ready,
    /// No request is in flight any more.
    Stopped,
    /// The final reads are finished. Lists what could not be read.
    Done(Vec<String>),
    /// The process failed, with the reason.
    Failed(String),
}

/// Runs the client process to completion, using the plan in the JSON file `plan`.
///
/// # Errors
/// A one-line description if the plan cannot be read, setup fails, or the history cannot be
/// written.
pub fn run(plan: &Path) -> Result<(), String> {
    let text = std::fs::read_to_string(plan).map_err(|error| error.to_string())?;
    let plan: ClientsPlan = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    let (phase_tx, phase) = watch::channel(RunPhase::Quiet);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKER_THREADS)
        .enable_all()
        .build()
        .map_err(|error| error.to_string())?;
    spawn_command_reader(phase_tx);
    let result = runtime.block_on(run_workload(plan, phase));
    if let Err(reason) = &result {
        report(&ProgressReport::Failed(reason.clone()));
    }
    runtime.shutdown_background();
    result
}

/// Reads commands from standard input on a thread and publishes them as phases. End of input or an
/// invalid line means stop.
#[expect(clippy::disallowed_methods, reason = "standard input is read on a dedicated thread")]
fn spawn_command_reader(phase_tx: watch::Sender<RunPhase>) {
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            let command = serde_json::from_str(&line);
            phase_tx.send_replace(match command {
                Ok(ControlCommand::Faults) => RunPhase::Faults,
                Ok(ControlCommand::Healed) => RunPhase::Healed,
                Ok(ControlCommand::Stop) | Err(_) => RunPhase::Stop,
            });
        }
        phase_tx.send_replace(RunPhase::Stop);
    });
}

fn report(report: &ProgressReport) {
    println!("{}", serde_json::to_string(report).expect("a report is always serializable"));
}

async fn run_workload(plan: ClientsPlan, phase: watch::Receiver<RunPhase>) -> Result<(), String> {
    let ca_pem = std::fs::read(&plan.ca).map_err(|error| error.to_string())?;
    let tls = ClientTls::from_ca_pem(&ca_pem).map_err(|error| error.to_string())?;
    let trust = TlsDialer::new(&ca_pem)?;
    let mut history_file = HistoryFile::create(&plan.history).map_err(|error| error.to_string())?;
    let population = Population::new(&plan.workload, plan.seed);
    let recorder = HistoryRecorder::new(1);
    let slots = sign_in_all(&plan, &population, &recorder, &ca_pem).await?;
    let shared = Arc::new(SharedState::new(plan, population, slots, recorder, ca_pem, tls, phase));
    let devices = Arc::new(start_devices(&shared, &trust));
    let writer = {
        let shared = Arc::clone(&shared);
        let (stop_tx, mut stop_rx) = tokio::sync::oneshot::channel::<()>();
        let writer = tokio::spawn(async move {
            loop {
                let is_last =
                    tokio::time::timeout(HISTORY_FLUSH_INTERVAL, &mut stop_rx).await.is_ok();
                history_file.append(&shared.recorder)?;
                if is_last {
                    return Ok::<(), checkers::HistoryError>(());
                }
            }
        });
        (stop_tx, writer)
    };
    encryption::wait_for_key_packages(&shared).await?;
    wait_until_connected(&devices).await?;
    let feed_task = feed::start(&shared).await?;
    create_conversations(&shared, &devices).await?;
    encryption::encrypt_conversations(&shared, &devices.native_clients).await?;
    let mut tasks = start_workload(&shared, &devices);
    report(&ProgressReport::Ready);
    shared.wait_for_phase(RunPhase::Stop).await;
    shared.rate_limiter.stop();
    while tasks.join_next().await.is_some() {}
    report(&ProgressReport::Stopped);
    let mut missing = final_reads::run(&shared, &devices).await;
    missing.extend(feed::finish(&shared, feed_task).await.err());
    // The writer flushes once more after the stop signal, which completes the history.
    let _ = writer.0.send(());
    writer.1.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    report(&ProgressReport::Done(missing));
    Ok(())
}

/// Registers and logs in every user.
async fn sign_in_all(
    plan: &ClientsPlan,
    population: &Population,
    recorder: &HistoryRecorder,
    ca_pem: &[u8],
) -> Result<Vec<ClientSlot>, String> {
    let config = Config::new(plan.nodes.clone(), ca_pem.to_vec());
    let users: Vec<UserId> = population.actors.iter().map(|actor| actor.user.clone()).collect();
    let logins = users.into_iter().map(|user| sign_in(&config, user));
    let all: Vec<Credentials> =
        stream::iter(logins).buffered(CONCURRENT_LOGINS).try_collect().await?;
    let to_slot = |credentials: Credentials| {
        let user = credentials.user.as_str();
        let device_ref = recorder.device(user, &credentials.device.to_string());
        let user_ref = recorder.user(user);
        ClientSlot { credentials, device: device_ref, user: user_ref }
    };
    Ok(all.into_iter().map(to_slot).collect())
}

async fn sign_in(config: &Config, user: UserId) -> Result<Credentials, String> {
    let mut last_error = String::new();
    for _ in 0..TRIES_MAX {
        let registered = synod_client::register(config, &user, PASSWORD).await;
        // 409 means that the user exists already, from an attempt whose response was lost or from
        // an earlier run with the same seed.
        if !matches!(registered, Ok(()) | Err(RestError::Refused { status: 409, .. })) {
            sleep(RETRY_INTERVAL).await;
            continue;
        }
        match synod_client::login(config, &user, PASSWORD, "black box").await {
            Ok(credentials) => return Ok(credentials),
            Err(error) => last_error = error.to_string(),
        }
        sleep(RETRY_INTERVAL).await;
    }
    Err(format!("{user} cannot sign in: {last_error}"))
}

fn start_devices(shared: &Arc<SharedState>, trust: &TlsDialer) -> DeviceClients {
    let mut devices = DeviceClients { native_clients: Vec::new(), external_clients: Vec::new() };
    for (index, actor) in shared.population.actors.iter().enumerate() {
        if actor.client_kind == ClientKind::Text {
            let external = ExternalClient::new(Arc::clone(shared), trust.clone(), index);
            tokio::spawn(Arc::clone(&external).connection_loop());
            devices.external_clients.push(external);
        } else {
            let native = NativeClient::new(Arc::clone(shared), index);
            native.connect(index);
            devices.native_clients.push(native);
        }
    }
    devices
}

/// Waits until every device is connected.
///
/// This must happen before the conversations are created: the checkers expect a device to receive
/// all messages of a conversation only if the device connected before the conversation was created.
async fn wait_until_connected(devices: &DeviceClients) -> Result<(), String> {
    let DeviceClients { native_clients, external_clients } = devices;
    for _ in 0..TRIES_MAX {
        let natives_connected = native_clients.iter().all(|native| native.is_connected());
        if natives_connected && external_clients.iter().all(|external| external.is_connected()) {
            return Ok(());
        }
        sleep(RETRY_INTERVAL).await;
    }
    Err("timed out waiting for all devices to connect".to_owned())
}

/// Creates the groups, and records the creation and owning shard of every conversation.
async fn create_conversations(
    shared: &Arc<SharedState>,
    devices: &DeviceClients,
) -> Result<(), String> {
    let slots = u32::from(chat::SLOTS);
    for (index, chat) in shared.population.chats.iter().enumerate() {
        let conv = shared.conv_refs[index];
        let members: Vec<_> =
            chat.members.iter().map(|member| shared.slots[*member].user).collect();
        let by = shared.slots[chat.members[0]].device;
        let direct = chat.group.is_none();
        let value =
            OpValue::Create { conv, by, members, direct, history_visible: false, error: None };
        let context = OpContext {
            process: shared.recorder.new_process(),
            node: 0,
            transport: OpTransport::Rest,
        };
        if let Some(group) = &chat.group {
            shared.recorder.record(context, OpKind::Invoke, value.clone());
            let owner = &devices.native_clients[chat.members[0]];
            let others: Vec<UserId> = chat.members[1..]
                .iter()
                .map(|member| shared.population.actors[*member].user.clone())
                .collect();
            let client = owner.client().expect("no device has disconnected yet");
            let created = client.create_group(Some(group), "black box", &others, false).await;
            created.map_err(|error| format!("cannot create group {group}: {error}"))?;
        }
        shared.recorder.record(context, OpKind::Ok, value);
        // The slots are divided evenly among the shards, in order.
        let shard = 1 + u32::from(chat.id.slot()) * shared.plan.shards / slots;
        shared.recorder.record_observation(
            0,
            OpTransport::None,
            OpValue::Owner { conv, shard, epoch: 1 },
        );
    }
    Ok(())
}

/// Starts the workload. Returns the tasks that must finish before the final reads.
fn start_workload(shared: &Arc<SharedState>, devices: &DeviceClients) -> JoinSet<()> {
    let seed = shared.plan.seed;
    let workload = &shared.plan.workload;
    let mut tasks = JoinSet::new();
    for native in &devices.native_clients {
        let actor = &shared.population.actors[native.actor()];
        let rng = |purpose: usize| {
            SeededRng::new(seed, (native.actor() * 1000 + purpose + 10_000) as u64)
        };
        for slot in 0..workload.in_flight as usize {
            tasks.spawn(Arc::clone(native).send_loop(rng(slot)));
        }
        for chat_index in 0..actor.chats.len() {
            tasks.spawn(Arc::clone(native).confirm_loop(chat_index, rng(500 + chat_index)));
        }
        if actor.offline {
            tasks.spawn(Arc::clone(native).stay_offline_during_faults());
        } else if actor.reconnects_often {
            let reconnecting =
                shared.population.actors.iter().filter(|actor| actor.reconnects_often).count()
                    as u64;
            let interval =
                Duration::from_millis(1_000_000 * reconnecting / u64::from(workload.reconnects));
            tasks.spawn(Arc::clone(native).reconnect_loop(interval, rng(900)));
        }
    }
    for external in &devices.external_clients {
        let actor = &shared.population.actors[external.actor()];
        for chat_index in 0..actor.chats.len() {
            let rng = |purpose: usize| {
                SeededRng::new(
                    seed,
                    (external.actor() * 1000 + purpose + chat_index + 10_000) as u64,
                )
            };
            if actor.numbers_messages {
                tasks.spawn(Arc::clone(external).send_loop(chat_index, rng(0)))
            } else {
                tasks.spawn(Arc::clone(external).pipelined_send_loop(chat_index))
            };
            tasks.spawn(Arc::clone(external).confirm_loop(chat_index, rng(500)));
        }
    }
    for (index, chat) in shared.population.chats.iter().enumerate() {
        if chat.churning_member.is_some() {
            let owner = Arc::clone(&devices.native_clients[chat.members[0]]);
            let rng = SeededRng::new(seed, 5000 + index as u64);
            tasks.spawn(membership::churn_member(Arc::clone(shared), owner, index, rng));
        }
    }
    assets::start(shared, seed, &mut tasks);
    reactions::start(shared, seed, &mut tasks);
    reads::start(shared, seed);
    tasks
}

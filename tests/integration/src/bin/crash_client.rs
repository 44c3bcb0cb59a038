//! A client device with a persistent store, run as its own process so that a test can kill it at
//! any moment.
//!
//! * `crash_client send FILE NAME` enqueues messages `NAME-0000`, `NAME-0001` and so on, and prints
//!   `pending`, `sent` and `received` lines to standard output.
//! * `crash_client finish FILE COUNT` sends the pending messages, and exits once none is left and
//!   it has received everything up to seq COUNT.
//! * `crash_client show FILE` prints the contents of the store without connecting to a node.
//!
//! FILE is a [`DeviceConfig`] in JSON.

use std::io::Write as _;
use std::process::ExitCode;
use std::sync::Arc;

use chat::{MessageId, Seq};
use synod_client::store::{SqliteStore, Store as _, StoreOwner};
use synod_client::{Client, ClientEvent, Inbox, OutgoingMessage, Recipient};
use tests::DeviceConfig;
use tokio::sync::Semaphore;

/// The maximum number of messages that one run of this process sends. It is more than any test lets
/// the process send.
const MESSAGES_MAX: u32 = 5_000;
/// The maximum number of unanswered messages in one run of this process. Enqueueing is faster than
/// sending, so without a limit, repeated runs would fill the client's outbox.
const UNANSWERED_MAX: usize = 64;
/// Maximum messages that `show` reads from the store.
const SHOW_MESSAGES_MAX: usize = 100_000;

type BoxError = Box<dyn std::error::Error>;

#[tokio::main]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().collect();
    let words: Vec<&str> = arguments.iter().skip(1).map(String::as_str).collect();
    let result = match words.as_slice() {
        ["send", file, name] => send_messages(file, name).await,
        ["finish", file, count] => finish(file, count).await,
        ["show", file] => show(file),
        _ => Err("expected a command: send, finish or show".into()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("crash_client: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn send_messages(file: &str, name: &str) -> Result<(), BoxError> {
    let device = DeviceConfig::load(file)?;
    let (client, inbox) = device.connect()?;
    tokio::spawn(print_received(inbox));
    if device.encrypts {
        client.encrypt(Recipient::User(device.peer.clone())).await?;
    }
    let unanswered = Arc::new(Semaphore::new(UNANSWERED_MAX));
    for count in 0..MESSAGES_MAX {
        let permit = Arc::clone(&unanswered).acquire_owned().await?;
        let id = format!("{name}-{count:04}");
        let mut message =
            OutgoingMessage::text(Recipient::User(device.peer.clone()), format!("text of {id}"));
        message.message_id = Some(MessageId::parse(&id)?);
        let sending = client.enqueue(message).await?;
        print_line(&format!("pending {id}"));
        tokio::spawn(async move {
            match sending.await {
                Ok(receipt) => print_line(&format!("sent {id} {}", receipt.seq.0)),
                Err(error) => print_line(&format!("failed {id} {error}")),
            }
            drop(permit);
        });
    }
    Ok(())
}

async fn print_received(mut inbox: Inbox) {
    while let Some(item) = inbox.next().await {
        if let ClientEvent::Message(message) = item {
            print_line(&format!("received {} {}", message.seq, message.message_id));
        }
    }
}

async fn finish(file: &str, count: &str) -> Result<(), BoxError> {
    let device = DeviceConfig::load(file)?;
    let count: u64 = count.parse()?;
    let (client, mut inbox) = device.connect()?;
    let mut received = stored_delivered_seq(&client, &device).await?;
    while received < count {
        match inbox.next().await {
            Some(ClientEvent::Message(message)) => {
                print_line(&format!("received {} {}", message.seq, message.message_id));
                received = received.max(message.seq);
            }
            Some(_) => {}
            None => return Err("the client stopped unexpectedly".into()),
        }
    }
    // The client confirms a received message only when the application asks for the next one. The
    // application may never ask again after the last message, so confirm that message explicitly.
    let conversation = device.conversation();
    if count > 0 {
        client.confirm(conversation, Seq(count), false).await?;
    }
    while !client.pending_sends().await?.is_empty() {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    client.stop().await;
    Ok(())
}

/// Returns the delivered cursor in the store: the last seq that the application has processed.
async fn stored_delivered_seq(client: &Client, device: &DeviceConfig) -> Result<u64, BoxError> {
    let all = client.stored_conversations().await?;
    let entry = all.iter().find(|stored| stored.conversation == device.conversation());
    Ok(entry.map_or(0, |stored| stored.cursors.delivered.0))
}

fn show(file: &str) -> Result<(), BoxError> {
    let device = DeviceConfig::load(file)?;
    let mut store = SqliteStore::open(&device.store)?;
    let user = device.credentials.user.clone();
    let id = device.credentials.device;
    store.load(&StoreOwner { user, device: id })?;
    let page = store.history(device.conversation(), None, SHOW_MESSAGES_MAX)?;
    for message in page.messages {
        print_line(&format!("stored {} {}", message.seq, message.message_id));
    }
    print_line(if page.complete { "complete" } else { "with gaps" });
    for pending in store.pending()? {
        print_line(&format!("queued {}", pending.request.message_id.as_str()));
    }
    Ok(())
}

/// Prints a line and flushes it, so that it is not lost if the process is killed. Only called for
/// events that have already happened.
fn print_line(line: &str) {
    let mut out = std::io::stdout().lock();
    // Ignore errors: they mean that the parent process has exited.
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

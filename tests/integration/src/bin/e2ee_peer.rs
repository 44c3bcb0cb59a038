//! A client with end-to-end encryption, run as its own process, that acts as the chat partner in
//! browser tests.
//!
//! `e2ee_peer FILE` sends each line of standard input to the peer, and prints `{"sent", "seq"}`.
//! FILE is a [`DeviceConfig`] in JSON. Commands run one after another, in the direct conversation
//! with the peer, and each prints one line of JSON, or `{"command", "error"}` if it fails:
//!
//! | Command | Output |
//! | --- | --- |
//! | `/encrypt` | `{"encrypted"}` |
//! | `/number` | `{"number"}`: the safety number, or null |
//! | `/verify [NUMBER]` | `{"verified": true}`; by default with the current number |
//! | `/unverify` | `{"verified": false}` |
//! | `/verification` | `{"verification", "pausedBy": [USER], "warnings": [{"user", "device"}]}` |
//! | `/dismiss [USER]` | `{"dismissed": USER}`; by default the warnings about the peer |
//! | `/identity` | `{"identity", "code"}`: `approved`, or `unapproved` or `superseded` with a code |
//! | `/approve CODE` | `{"granted": true}`, once the grant is published |
//! | `/wait-approved` | `{"approved": true}`, once this device is approved |
//! | `/reset-identity` | `{"reset": true}`, once the new identity is published |
//! | `/queue TEXT` | `{"queued"}`: sends without waiting, for example while sending is paused |
//! | `/edit SEQ TEXT` | `{"edited": SEQ}` |
//! | `/react SEQ [REACTION]` | `{"reacted": SEQ}` |
//! | `/delete SEQ` | `{"deleted": SEQ}` |
//! | `/read SEQ` | `{"read": SEQ}`: marks the messages up to SEQ as read |
//! | `/search WORDS` | `{"found": [{"seq", "text"}]}`, newest first |
//! | `/backup` | `{"recoveryKey"}`, after creating or replacing the backup and uploading to it |
//! | `/flush` | `{"flushed": true}`, after uploading what is due |
//! | `/restore KEY` | `{"restored", "damaged"}` |
//! | `/timeline` | `{"timeline": [...]}`, read from the cluster and the store |
//!
//! A timeline item is `{"seq", "sender", "text", "encryption", "edited", "deleted", "reactions":
//! {USER: REACTION}}`, or `{"seq", "newDevices": [{"user", "device"}]}` for an announcement.
//!
//! Events are printed as they arrive: `{"received", "sender", "seq", "encryption"}`, `{"change":
//! "edited" | "reacted" | "deleted", "by", "seq", "text"}`, `{"newDevices"}`, `{"paused": [USER]}`,
//! `{"status": {"delivered", "read", "unreadable": [[FIRST, LAST]]}}` and `{"backupStopped": true}`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use chat::{CanonicalId, Seq, UserId};
use proto::frames::{Change, Message, change_kind::Kind};
use serde_json::{Value, json};
use synod_client::{
    Client, ClientEvent, Consistency, EncryptionStatus, HistoryQuery, IdentityError,
    IdentityStatus, Inbox, NewDevice, OutgoingMessage, Recipient, RecoveryKey,
};
use tests::DeviceConfig;

/// The number of input lines that can be buffered. When the buffer is full, the thread that reads
/// standard input blocks.
const INPUT_QUEUE_MAX: usize = 64;
/// The largest page of history or search results.
const PAGE_MESSAGES: u32 = 100;

type BoxError = Box<dyn std::error::Error>;

#[tokio::main]
async fn main() -> ExitCode {
    let result = match std::env::args().nth(1) {
        Some(file) => run(&file).await,
        None => Err("usage: e2ee_peer FILE".into()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("e2ee_peer: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(file: &str) -> Result<(), BoxError> {
    let device = DeviceConfig::load(file)?;
    let (client, inbox) = device.connect()?;
    tokio::spawn(print_events(inbox));
    let (line_tx, mut line_rx) = tokio::sync::mpsc::channel(INPUT_QUEUE_MAX);
    // This thread exits when standard input is closed.
    tokio::task::spawn_blocking(move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            if line_tx.blocking_send(line).is_err() {
                break;
            }
        }
    });
    while let Some(line) = line_rx.recv().await {
        let output = run_line(&client, &device.peer, &line).await;
        let failed = |error: BoxError| json!({ "command": line, "error": error.to_string() });
        print_json(&output.unwrap_or_else(failed));
    }
    client.stop().await;
    Ok(())
}

async fn run_line(client: &Client, peer: &UserId, line: &str) -> Result<Value, BoxError> {
    let to = Recipient::User(peer.clone());
    let (command, argument) = line.split_once(' ').unwrap_or((line, ""));
    Ok(match command {
        "/encrypt" => match client.encrypt(to).await {
            Ok(()) => json!({ "encrypted": true }),
            Err(error) => json!({ "encrypted": false, "error": error.to_string() }),
        },
        "/number" | "/verify" | "/unverify" | "/verification" | "/dismiss" => {
            run_contact_command(client, peer, command, argument).await?
        }
        "/identity" => identity_json(client.identity_status().await?),
        "/approve" => {
            client.approve_device(&argument.parse()?).await?;
            json!({ "granted": true })
        }
        "/wait-approved" => {
            client.wait_for_approval().await.map(|()| json!({ "approved": true }))?
        }
        "/reset-identity" => client.reset_identity().await.map(|()| json!({ "reset": true }))?,
        "/queue" => {
            drop(client.enqueue(OutgoingMessage::text(to, argument)).await?);
            json!({ "queued": argument })
        }
        "/edit" | "/react" | "/delete" | "/read" => {
            run_message_command(client, &to, command, argument).await?
        }
        "/search" => {
            let hits = client.search_messages(argument, Some(to), PAGE_MESSAGES).await?.hits;
            let found = hits.iter().map(|hit| json!({ "seq": hit.id.seq.0, "text": hit.text }));
            json!({ "found": found.collect::<Vec<_>>() })
        }
        "/backup" => {
            let key = client.replace_key_backup().await?;
            client.flush_key_backup().await?;
            json!({ "recoveryKey": key.to_string() })
        }
        "/flush" => {
            client.flush_key_backup().await?;
            json!({ "flushed": true })
        }
        "/restore" => {
            let key: RecoveryKey = argument.parse()?;
            let report = client.restore_key_backup(&key).await?;
            client.flush_identity().await?;
            json!({ "restored": report.restored, "damaged": report.damaged })
        }
        "/timeline" => json!({ "timeline": timeline(client, to).await? }),
        _ => match client.send(to, line).await {
            Ok(receipt) => json!({ "sent": line, "seq": receipt.seq.0 }),
            Err(error) => json!({ "sent": line, "error": error.to_string() }),
        },
    })
}

fn identity_json(status: IdentityStatus) -> Value {
    let (state, code) = match status {
        IdentityStatus::Approved => ("approved", None),
        IdentityStatus::Unapproved(code) => ("unapproved", Some(code.to_string())),
        IdentityStatus::Superseded(code) => ("superseded", Some(code.to_string())),
    };
    json!({ "identity": state, "code": code })
}

/// Runs a command about the verification of the peer.
async fn run_contact_command(
    client: &Client,
    peer: &UserId,
    command: &str,
    argument: &str,
) -> Result<Value, BoxError> {
    let to = Recipient::User(peer.clone());
    Ok(match command {
        "/number" => match client.safety_number(peer).await {
            Err(IdentityError::NotApproved | IdentityError::NoIdentity) => {
                json!({ "number": null })
            }
            number => json!({ "number": number? }),
        },
        "/verify" => {
            let current = client.safety_number(peer).await?;
            let number = if argument.is_empty() { current.as_str() } else { argument };
            client.verify(peer, number).await?;
            json!({ "verified": true })
        }
        "/unverify" => client.unverify(peer).await.map(|()| json!({ "verified": false }))?,
        "/dismiss" => {
            let user = if argument.is_empty() { peer.clone() } else { UserId::parse(argument)? };
            client.dismiss_warnings(&user).await?;
            json!({ "dismissed": user })
        }
        _ => json!({
            "verification": format!("{:?}", client.verification(&to, peer).await?),
            "pausedBy": client.paused_by(&to).await?,
            "warnings": devices_json(&client.device_warnings().await?),
        }),
    })
}

/// Runs a command whose argument starts with a seq.
async fn run_message_command(
    client: &Client,
    to: &Recipient,
    command: &str,
    argument: &str,
) -> Result<Value, BoxError> {
    let (seq, text) = argument.split_once(' ').unwrap_or((argument, ""));
    let seq: u64 = seq.parse()?;
    let id = CanonicalId { conversation: to.conversation(client.user()), seq: Seq(seq) };
    Ok(match command {
        "/edit" => client.edit(id, text).await.map(|_| json!({ "edited": seq }))?,
        "/react" => client.react(id, text).await.map(|_| json!({ "reacted": seq }))?,
        "/delete" => client.delete(id).await.map(|_| json!({ "deleted": seq }))?,
        _ => client.confirm(id.conversation, id.seq, true).await.map(|_| json!({ "read": seq }))?,
    })
}

/// Fetches the newest page of history from the cluster into the local store, and returns all items
/// that the store has for the conversation.
async fn timeline(client: &Client, to: Recipient) -> Result<Vec<Value>, BoxError> {
    let conversation = to.conversation(client.user());
    let query = HistoryQuery {
        conversation: to,
        after: Seq(0),
        before: Some(Seq(u64::MAX)),
        limit: PAGE_MESSAGES,
        consistency: Consistency::Linearizable,
    };
    client.history(query).await?;
    let page = client.stored_history(conversation, None, usize::MAX).await?;
    Ok(page.messages.into_iter().filter_map(timeline_item).collect())
}

fn timeline_item(message: Message) -> Option<Value> {
    let status = EncryptionStatus::of(&message);
    let added = NewDevice::announced_by(&message);
    if matches!(status, EncryptionStatus::Handshake | EncryptionStatus::Relation) {
        let announcement = json!({ "seq": message.seq, "newDevices": devices_json(&added) });
        return (!added.is_empty()).then_some(announcement);
    }
    let body = message.body.unwrap_or_default();
    let state = message.state.unwrap_or_default();
    let reactions: BTreeMap<String, String> =
        state.reactions.into_iter().map(|reaction| (reaction.user, reaction.text)).collect();
    Some(json!({
        "seq": message.seq, "sender": message.sender, "text": body.text,
        "encryption": format!("{status:?}"), "edited": state.edits > 0, "deleted": state.deleted,
        "reactions": reactions,
    }))
}

fn devices_json(devices: &[NewDevice]) -> Vec<Value> {
    let describe =
        |new: &NewDevice| json!({ "user": new.user.as_str(), "device": new.device.to_string() });
    devices.iter().map(describe).collect()
}

async fn print_events(mut inbox: Inbox) {
    while let Some(event) = inbox.next().await {
        if let Some(output) = event_json(event) {
            print_json(&output);
        }
    }
}

fn event_json(event: ClientEvent) -> Option<Value> {
    match event {
        ClientEvent::Message(message) => {
            let status = EncryptionStatus::of(&message);
            let is_unapproved = EncryptionStatus::is_from_unapproved_device(&message);
            let text = message.body.map(|body| body.text).unwrap_or_default();
            let mut output = json!({
                "received": text, "sender": message.sender, "seq": message.seq,
                "encryption": format!("{status:?}"),
            });
            if is_unapproved {
                output["unapprovedDevice"] = true.into();
            }
            (status != EncryptionStatus::Relation).then_some(output)
        }
        ClientEvent::Change(change) => change_json(change),
        ClientEvent::UnapprovedChange(change) => {
            let mut output = change_json(change)?;
            output["unapprovedDevice"] = true.into();
            Some(output)
        }
        ClientEvent::NewDevices { devices, .. } => {
            Some(json!({ "newDevices": devices_json(&devices) }))
        }
        ClientEvent::SendingPaused { users, .. } => Some(json!({ "paused": users })),
        ClientEvent::DeliveryStatus { delivered, read, unreadable, .. } => Some(json!({
            "status": { "delivered": delivered.0, "read": read.0, "unreadable": unreadable },
        })),
        ClientEvent::KeyBackupStopped => Some(json!({ "backupStopped": true })),
        _ => None,
    }
}

fn change_json(change: Change) -> Option<Value> {
    let (kind, seq, text) = match change.kind?.kind? {
        Kind::Edited(edited) => ("edited", edited.seq, edited.text),
        Kind::Reacted(reacted) => ("reacted", reacted.seq, Some(reacted.reaction)),
        Kind::Deleted(seq) => ("deleted", seq, None),
        _ => return None,
    };
    Some(json!({ "change": kind, "by": change.by, "seq": seq, "text": text }))
}

/// Prints one line of JSON and flushes it.
fn print_json(value: &Value) {
    use std::io::Write as _;
    let mut out = std::io::stdout().lock();
    // Ignore errors: they mean that the parent process has exited.
    let _ = writeln!(out, "{value}").and_then(|()| out.flush());
}

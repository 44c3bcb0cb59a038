//! A client with end-to-end encryption, run as its own process, that acts as the chat partner in
//! browser tests.
//!
//! `e2ee_peer FILE` sends each line of standard input to the peer. `/encrypt` enables encryption
//! for the conversation and `/number` prints its safety number. Received messages are printed to
//! standard output as JSON, with their encryption state. FILE is a [`DeviceConfig`] in JSON.

use std::process::ExitCode;

use client::{ClientEvent, EncryptionStatus, Inbox, Recipient};
use serde_json::{Value, json};
use tests::DeviceConfig;

/// Input lines buffered before reading from standard input blocks.
const INPUT_QUEUE_MAX: usize = 64;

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
    let peer = device.peer;
    tokio::spawn(print_received(inbox));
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
        let to = Recipient::User(peer.clone());
        match line.as_str() {
            "/encrypt" => match client.encrypt(to).await {
                Ok(()) => print_json(&json!({ "encrypted": true })),
                Err(error) => {
                    print_json(&json!({ "encrypted": false, "error": error.to_string() }))
                }
            },
            "/number" => print_json(&json!({ "number": client.safety_number(&peer).await? })),
            message => match client.send(to, message).await {
                Ok(receipt) => print_json(&json!({ "sent": message, "seq": receipt.seq.0 })),
                Err(error) => print_json(&json!({ "sent": message, "error": error.to_string() })),
            },
        }
    }
    client.stop().await;
    Ok(())
}

async fn print_received(mut inbox: Inbox) {
    while let Some(item) = inbox.next().await {
        if let ClientEvent::Message(message) = item {
            let encryption = format!("{:?}", EncryptionStatus::of(&message));
            let text = message.body.map(|body| body.text).unwrap_or_default();
            print_json(
                &json!({ "received": text, "sender": message.sender, "seq": message.seq, "encryption": encryption }),
            );
        }
    }
}

/// Prints one line of JSON and flushes it.
fn print_json(value: &Value) {
    use std::io::Write as _;
    let mut out = std::io::stdout().lock();
    // Ignore errors: they mean that the parent process has exited.
    let _ = writeln!(out, "{value}").and_then(|()| out.flush());
}

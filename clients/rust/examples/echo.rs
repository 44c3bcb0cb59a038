//! A minimal bot that echoes every message back to its conversation.
//!
//! `cargo run -p client --example echo -- 127.0.0.1:7400 ca.pem bob PASSWORD`

use std::error::Error;

use chat::{ConversationId, UserId};
use client::{Client, ClientEvent, Config, OutgoingMessage, Recipient, login};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [node, ca, user, password] = arguments.as_slice() else {
        return Err("usage: echo NODE CA-FILE USER PASSWORD".into());
    };
    let config = Config::new(vec![node.parse()?], std::fs::read(ca)?);
    let credentials = login(&config, &UserId::parse(user)?, password, "echo").await?;
    let (client, mut inbox) = Client::connect(config, credentials)?;
    while let Some(item) = inbox.next().await {
        match item {
            ClientEvent::Message(message) if message.sender != client.user().as_str() => {
                let conversation = ConversationId::from_bytes(&message.conversation)?;
                let text = message.body.map(|body| body.text).unwrap_or_default();
                println!("{}: {text}", message.sender);
                // Dropping the future does not cancel the send. Awaiting it here could deadlock,
                // because responses only arrive while this loop drains the inbox.
                drop(
                    client.submit(OutgoingMessage::text(
                        Recipient::Conversation(conversation),
                        text,
                    ))?,
                );
            }
            ClientEvent::SessionEnded { reason } => return Err(reason.into()),
            _ => {}
        }
    }
    Ok(())
}

//! A bot that answers every message with its text, also in encrypted conversations.
//!
//! `cargo run -p synod-client --example echo -- https://127.0.0.1:7400 ca.pem bob PASSWORD`

use std::error::Error;

use synod_client::messenger::{Message, Messenger, MessengerOptions, NewMessage};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [url, ca_file, user, password] = arguments.as_slice() else {
        return Err("usage: echo URL CA-FILE USER PASSWORD".into());
    };
    let ca_pem = Some(std::fs::read_to_string(ca_file)?);
    let options = MessengerOptions { ca_pem, ..MessengerOptions::new(url, format!("{user}-data")) };
    let messenger = Messenger::sign_in(options, user, password, "echo").await?;
    let echo = |Message { peer, seq, sender, text, .. }| {
        println!("{sender}: {text}");
        let messages = messenger.messages();
        // Set `reply_to`, so that the message is not answered a second time after a crash.
        // `consume` skips a message that already has an answer whose `reply_to` refers to it.
        let answer = NewMessage { reply_to: Some(seq), ..NewMessage::text(text) };
        async move { Ok(messages.send(&peer, answer).await.map(drop)?) }
    };
    Ok(messenger.consume(echo).await?)
}

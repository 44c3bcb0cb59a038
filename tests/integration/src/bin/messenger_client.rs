//! An application with a `Messenger`, in a process of its own so that a test can kill it.
//!
//! * `messenger_client URL CA DIRECTORY send NAME` queues the messages `NAME-0`, `NAME-1` and so on
//!   to bob, every third with a file, and prints the id of each once it is queued.
//! * `messenger_client URL CA DIRECTORY notify CONVERSATION SEQ` prints the text of a notification,
//!   as a notification extension on a phone would show it.
//!
//! CA is a PEM file. DIRECTORY must have a session.

use std::path::Path;

use synod_client::messenger::{
    Messenger, MessengerOptions, NewFile, NewMessage, Peer, read_notification,
};

type BoxError = Box<dyn std::error::Error>;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let words = Vec::from_iter(arguments.iter().map(String::as_str));
    let [url, ca, directory, ref command @ ..] = *words else {
        return Err("expected a URL, a CA file, a directory and a command".into());
    };
    let ca_pem = Some(std::fs::read_to_string(ca)?);
    let options = MessengerOptions { ca_pem, ..MessengerOptions::new(url, directory) };
    match *command {
        ["send", name] => send_forever(options, name).await,
        ["notify", conversation, seq] => {
            let content = read_notification(options, conversation, seq.parse()?, None).await?;
            let content = content.ok_or("there is nothing to show")?;
            println!("{}: {}", content.sender_name, content.message.text);
            Ok(())
        }
        _ => Err("expected a command: send or notify".into()),
    }
}

async fn send_forever(options: MessengerOptions, name: &str) -> Result<(), BoxError> {
    let file = Path::new(&options.directory).with_extension("file");
    let messenger = Messenger::restore(options).await?;
    for count in 0u64.. {
        let id = format!("{name}-{count}");
        let mut message = NewMessage { message_id: Some(id.clone()), ..NewMessage::text(&id) };
        if count % 3 == 0 {
            // All attachments use the same path, so the next attachment overwrites this file. That
            // tests that the client copies the file when the message is queued: otherwise it would
            // upload the wrong content.
            std::fs::write(&file, id.repeat(10_000))?;
            message.files.push(NewFile::new(file.to_string_lossy(), "text/plain"));
        }
        // Wait for every fourth message to be sent. This way the test's kills hit the process at
        // different stages: while it uploads, encrypts or sends.
        if count % 4 == 3 {
            messenger.messages().send(&Peer::user("bob"), message).await?;
        } else {
            messenger.messages().enqueue(&Peer::user("bob"), message).await?;
        }
        println!("{id}");
    }
    Ok(())
}

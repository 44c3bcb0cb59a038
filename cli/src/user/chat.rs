//! `synod chat`: the terminal chat client.
//!
//! On a terminal it runs a full-screen UI with recent messages and an input line. Otherwise it runs
//! in line mode: it sends each line of stdin as a message and prints incoming messages.
//!
//! Both are built on [`Messenger`], like any application, so they work offline. Line mode prints
//! what it reads from the messenger's [`Inbox`], for two reasons: a script must get every message,
//! and a message's delivery must be confirmed to the cluster only after the message has been printed.

mod actions;
mod editor;
mod input;
mod interactive;
mod keys;
mod line_mode;
mod list;
mod raw_terminal;
mod transcript;
mod view;

use std::time::Duration;

use common::context::ClientProfile;
use common::exit::{CommandResult, Failure};
use synod_client::Inbox;
use synod_client::messenger::{Messenger, Peer, SynodError};

use crate::user::args::ChatArgs;
use crate::user::device::{self, Backlog, messenger_failure};
use crate::user::input::parse_user;

/// How long to wait, before exiting, for the cluster to accept the device's changed keys.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(3);

/// `synod chat`.
pub(crate) async fn chat(args: ChatArgs) -> CommandResult {
    let profile = ClientProfile::from_args(&args.client)?;
    let is_interactive = raw_terminal::is_interactive();
    let name = args.conversation.as_deref();
    let prints_messages = !is_interactive && name.is_some();
    let backlog = if prints_messages { Backlog::Receive } else { Backlog::Skip };
    let (messenger, inbox) = device::start(&profile, backlog).await?;
    let result = Box::pin(run(&messenger, inbox, name, is_interactive)).await;
    let flushed = tokio::time::timeout(PUBLISH_TIMEOUT, messenger.encryption().flush()).await;
    if matches!(flushed, Err(_) | Ok(Err(SynodError::Pending))) {
        eprintln!("synod: the cluster may lack this device's newest keys: run `synod chat` again");
    }
    messenger.stop().await;
    result
}

async fn run(
    messenger: &Messenger,
    mut inbox: Inbox,
    name: Option<&str>,
    is_interactive: bool,
) -> CommandResult {
    if let Some(name) = name.filter(|_| !is_interactive) {
        return line_mode::run(messenger, inbox, &resolve(messenger, name).await?).await;
    }
    // The views read the messages from the store. Read the inbox only to confirm their delivery.
    tokio::spawn(async move { while inbox.next().await.is_some() {} });
    if is_interactive {
        interactive::run(messenger, name).await
    } else {
        list::print(messenger).await
    }
}

/// Returns the user or group whose name was typed.
async fn resolve(messenger: &Messenger, name: &str) -> Result<Peer, Failure> {
    let id = parse_user(name)?;
    messenger.conversations().resolve(id.as_str()).await.map_err(messenger_failure)
}

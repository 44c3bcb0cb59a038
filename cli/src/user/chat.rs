//! `synod chat`: the terminal chat client.
//!
//! On a terminal it runs a full-screen UI with recent messages and an input line. Otherwise it runs
//! in line mode: it sends each line of stdin as a message and prints incoming messages.
//!
//! The UI and the conversation list are built on [`Messenger`], like any application, so they work
//! offline. Line mode reads the [`Inbox`] directly, for two reasons: a script must get every
//! message, and a message's delivery must be confirmed to the cluster only after the message has
//! been printed.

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

use std::{path::Path, time::Duration};

use common::context::{self, ClientProfile};
use common::exit::{CommandResult, Exit, Failure, call_failure, request_failure};
use common::style::sanitize;
use proto::frame::SendTarget;
use synod_client::{
    Client, IdentityError, Inbox, Messenger, Recipient, StartError,
    store::{OutboxMessage, SqliteStore, Store as _, StoreError, StoreOwner},
};

use crate::user::args::ChatArgs;
use crate::user::input::{parse_group, parse_user};
use crate::user::session::run_saving_tokens;

/// How long to wait for the cluster before falling back to local data.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait, before exiting, for the cluster to accept the device's changed keys.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of unsent messages from an earlier login that are listed in the error.
const UNSENT_SHOWN_MAX: usize = 20;

/// What to do with a long backlog of unencrypted messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Backlog {
    Receive,
    /// Leave it in the cluster, to be read on demand.
    Skip,
}

/// `synod chat`.
pub(crate) async fn chat(args: ChatArgs) -> CommandResult {
    let profile = ClientProfile::from_args(&args.client)?;
    let is_interactive = raw_terminal::is_interactive();
    let prints_messages = !is_interactive && args.conversation.is_some();
    let backlog = if prints_messages { Backlog::Receive } else { Backlog::Skip };
    let (client, inbox) = start_client(&profile, backlog)?;
    let mut messenger = None;
    let work = async {
        let name = args.conversation.as_deref();
        if let Some(name) = name.filter(|_| !is_interactive) {
            return line_mode::run(&client, inbox, resolve_recipient(&client, name).await?).await;
        }
        let attached = Messenger::attach(client.clone(), inbox).await;
        // Store the messenger outside this future, so that it is not dropped when the future ends.
        // Dropping it would stop the client, which still has to publish its keys.
        let messenger = messenger.insert(attached.map_err(Failure::internal)?);
        if is_interactive {
            interactive::run(&client, messenger, name).await
        } else {
            list::print(messenger).await
        }
    };
    let work = async {
        let result = Box::pin(work).await;
        let flushed = tokio::time::timeout(PUBLISH_TIMEOUT, client.flush_identity()).await;
        if matches!(flushed, Err(_) | Ok(Err(IdentityError::NotPublished))) {
            eprintln!(
                "synod: the cluster may lack this device's newest keys: run `synod chat` again"
            );
        }
        result
    };
    run_saving_tokens(&client, &profile, work).await
}

/// Opens the local store and starts a client that resumes from it.
pub(super) fn start_client(
    profile: &ClientProfile,
    backlog: Backlog,
) -> Result<(Client, Inbox), Failure> {
    let session = profile.load_session()?;
    let file = profile.store_file()?;
    let owner = StoreOwner { user: session.user.clone(), device: session.device };
    let store = open_store(&file, &owner)?;
    let skip_backlog = backlog == Backlog::Skip;
    // This client is not the only sender on its device, because `synod send` may use the same
    // session concurrently.
    let config =
        synod_client::Config { exclusive_sender: false, skip_backlog, ..profile.config.clone() };
    let started = Client::connect_with_store(config, session, Box::new(store));
    started.map_err(|error| match error {
        StartError::Config(error) => call_failure(&error),
        StartError::Store(error) => store_failure(&file, &error),
    })
}

/// Returns the name of the conversation that an outgoing message is addressed to.
fn recipient_name(to: &SendTarget) -> String {
    match to {
        SendTarget::Receiver(user) => user.to_string(),
        SendTarget::Group(group) => group.to_string(),
        SendTarget::Conversation(id) => id.to_string(),
    }
}

/// Opens this device's local store.
///
/// If the store is from an earlier login of the same user, the new login takes it over, with its
/// history and its verified contacts. If the store is from a different user, it is emptied, unless
/// it has unsent or decrypted messages.
fn open_store(file: &Path, owner: &StoreOwner) -> Result<SqliteStore, Failure> {
    let failed = |error: StoreError| store_failure(file, &error);
    // Create the file first, because SQLite would make it world-readable.
    context::open_private(file).map_err(|error| failed(StoreError::Failed(error.to_string())))?;
    let mut store = SqliteStore::open(file).map_err(failed)?;
    let unsent = store.pending().map_err(failed)?;
    match store.load(owner) {
        Ok(state) => {
            report_dropped_messages(&unsent, &state.outbox);
            return Ok(store);
        }
        Err(StoreError::OtherAccount { .. }) => {}
        Err(error) => return Err(failed(error)),
    }
    if !unsent.is_empty() {
        return Err(unsent_messages_failure(file, &unsent));
    }
    store.transfer_to(owner).map_err(failed)?;
    store.load(owner).map_err(failed)?;
    Ok(store)
}

/// Prints the messages that were dropped from the outbox when a new login took over the store.
fn report_dropped_messages(before: &[OutboxMessage], after: &[OutboxMessage]) {
    let is_kept = |send: &&OutboxMessage| after.iter().any(|kept| kept.ticket == send.ticket);
    for send in before.iter().filter(|send| !is_kept(send)) {
        eprintln!(
            "synod: an earlier login may have sent this message; resend it if it did not arrive: \
             to {}: {}",
            recipient_name(&send.request.to),
            sanitize(&send.request.body.text)
        );
    }
}

fn store_failure(file: &Path, error: &StoreError) -> Failure {
    let hint = match error {
        StoreError::InUse => {
            ". Quit the other `synod chat`, or log in with a different --token-file"
        }
        StoreError::OtherAccount { .. } => {
            ". It holds that user's decrypted messages, which cannot be downloaded again: log \
             in with a different --token-file"
        }
        _ => "",
    };
    Failure::new(Exit::Rejected, format!("{}: {error}{hint}", file.display()))
}

/// Returns the failure for a store that has unacknowledged messages from an earlier login.
///
/// The new login cannot find out whether the cluster stored those messages, so the user has to
/// decide which ones to resend.
fn unsent_messages_failure(file: &Path, unsent: &[OutboxMessage]) -> Failure {
    let lines = unsent.iter().take(UNSENT_SHOWN_MAX).map(|send| {
        let to = recipient_name(&send.request.to);
        format!("\n  to {to}: {}", sanitize(&send.request.body.text))
    });
    let problem =
        "messages from an earlier login were never acknowledged, and this login cannot send them";
    let hint = "Resend those that did not arrive, then delete this file";
    let count = unsent.len();
    let lines = lines.collect::<String>();
    Failure::new(Exit::Rejected, format!("{}: {count} {problem}. {hint}:{lines}", file.display()))
}

/// Resolves a name to a user or a group, which share one namespace.
///
/// Checks the local store first, and then asks the cluster. If the cluster does not confirm in time
/// that the name is a group, it is assumed to be a user.
async fn resolve_recipient(client: &Client, name: &str) -> Result<Recipient, Failure> {
    let user = parse_user(name)?;
    let group = parse_group(name)?;
    let pending = client.pending_sends().await.map_err(|error| request_failure(&error))?;
    // Look for a user before a group. Otherwise a malicious node could deliver a message from a
    // made-up group with the same name as a verified contact, and so divert the messages meant for
    // that contact.
    for to in [Recipient::User(user.clone()), Recipient::Group(group.clone())] {
        let id = to.conversation(client.user());
        let newest = client.stored_history(id, None, 1).await;
        let newest = newest.map_err(|error| request_failure(&error))?;
        if !newest.messages.is_empty() || pending.iter().any(|send| send.conversation == id) {
            return Ok(to);
        }
    }
    let response = tokio::time::timeout(LOOKUP_TIMEOUT, client.group(&group)).await;
    Ok(if matches!(response, Ok(Ok(_))) { Recipient::Group(group) } else { Recipient::User(user) })
}

//! The commands of `synod chat` that the full-screen UI and line mode share: edits, reactions,
//! search, verification and the key backup.
//!
//! Each command returns the lines to show. These lines are not yet sanitized for the terminal.

use chat::{CanonicalId, Seq, UserId};
use common::exit::{Exit, Failure, call_failure, request_failure};
use proto::frames::Message;
use proto::time::rfc3339;
use synod_client::{
    Client, EncryptionStatus, KeyBackupError, KeyBackupState, KeyBackupStatus, Recipient,
    RecoveryKey,
};

use crate::user::encryption::{self, backup_failure};
use crate::user::input::parse_user;
use crate::user::verification::{self, identity_failure};

/// Shown when a command needs an open conversation.
pub(super) const NO_CONVERSATION: &str = "no conversation is open: use /to NAME first";
const COMMANDS: [&str; 10] = [
    "edit", "react", "search", "safety", "verify", "unverify", "dismiss", "identity", "approve",
    "backup",
];
/// Search results that are shown: few enough to fit on a screen.
const HITS_MAX: u32 = 10;
/// How many of the newest messages `/edit` and `/react` consider.
pub(super) const RECENT_MESSAGES: u32 = 100;
const BACKUP_USAGE: &str =
    "use /backup, /backup create, /backup restore KEY, /backup replace or /backup delete";

/// Whether `line`, without its leading slash, is one of these commands.
pub(super) fn is_command(line: &str) -> bool {
    COMMANDS.contains(&split_command(line).0)
}

fn split_command(line: &str) -> (&str, &str) {
    let (command, argument) = line.split_once(' ').unwrap_or((line, ""));
    (command, argument.trim())
}

/// Runs a command for which [`is_command`] is true. `to` is the open conversation.
pub(super) async fn run(
    client: &Client,
    to: Option<&Recipient>,
    line: &str,
) -> Result<Vec<String>, Failure> {
    let (command, argument) = split_command(line);
    let output = match (command, to) {
        ("backup", _) => return backup(client, argument).await,
        ("search", _) => return search(client, to, argument).await,
        ("identity", _) => verification::identity(client, argument).await?,
        ("approve", _) => verification::approve(client, argument).await?,
        (_, None) => return Err(Failure::usage(NO_CONVERSATION)),
        ("edit", Some(to)) => edit(client, to, argument).await?,
        ("react", Some(to)) => react(client, to, argument).await?,
        ("safety", Some(to)) => {
            verification::safety_number(client, to, &member(to, argument)?).await?
        }
        ("verify", Some(to)) => verify(client, to, argument).await?,
        ("dismiss", Some(to)) => {
            let user = member(to, argument)?;
            client.dismiss_warnings(&user).await.map_err(identity_failure)?;
            format!("dismissed the warnings about the devices of {user} that have left")
        }
        ("unverify", Some(to)) => {
            let user = member(to, argument)?;
            client.unverify(&user).await.map_err(identity_failure)?;
            format!("{user} is not verified: their new devices do not pause sending")
        }
        _ => return Err(Failure::usage(format!("unknown command /{command}: type /help"))),
    };
    Ok(vec![output])
}

/// Returns the named user or, without a name, the other user of a direct conversation.
fn member(to: &Recipient, name: &str) -> Result<UserId, Failure> {
    match (name, to) {
        ("", Recipient::User(user)) => Ok(user.clone()),
        ("", _) => Err(Failure::usage("in a group, name the member after the command")),
        (name, _) => parse_user(name),
    }
}

async fn verify(client: &Client, to: &Recipient, argument: &str) -> Result<String, Failure> {
    let (name, number) = match to {
        Recipient::User(_) => ("", argument),
        _ => split_command(argument),
    };
    if number.is_empty() {
        let usage =
            "use /verify NUMBER, or /verify NAME NUMBER in a group; /safety shows the number";
        return Err(Failure::usage(usage));
    }
    let user = member(to, name)?;
    client.verify(&user, number).await.map_err(identity_failure)?;
    Ok(format!("{user} is verified: sending pauses while either of you has an unapproved device"))
}

/// Returns the newest readable message for which `is_wanted` is true.
async fn newest_message(
    client: &Client,
    to: &Recipient,
    is_wanted: impl Fn(&Message) -> bool,
) -> Result<CanonicalId, Failure> {
    let conversation = to.conversation(client.user());
    let page = client.stored_history(conversation, None, RECENT_MESSAGES as usize).await;
    let page = page.map_err(|error| request_failure(&error))?;
    let found = page.messages.iter().rfind(|message| {
        let status = EncryptionStatus::of(message);
        matches!(status, EncryptionStatus::Plaintext | EncryptionStatus::Decrypted)
            && !message.state.as_ref().is_some_and(|state| state.deleted)
            && is_wanted(message)
    });
    let id = found.map(|message| CanonicalId { conversation, seq: Seq(message.seq) });
    id.ok_or_else(|| Failure::new(Exit::NotFound, "there is no recent message to change"))
}

async fn edit(client: &Client, to: &Recipient, text: &str) -> Result<String, Failure> {
    if text.is_empty() {
        return Err(Failure::usage("use /edit TEXT to replace the text of your last message"));
    }
    let id = newest_message(client, to, |message| message.sender == client.user().as_str()).await?;
    client.edit(id, text).await.map_err(|error| call_failure(&error))?;
    Ok("edited your last message".to_owned())
}

async fn react(client: &Client, to: &Recipient, reaction: &str) -> Result<String, Failure> {
    let id = newest_message(client, to, |_| true).await?;
    client.react(id, reaction).await.map_err(|error| call_failure(&error))?;
    let done = if reaction.is_empty() { "removed your reaction to" } else { "reacted to" };
    Ok(format!("{done} the last message"))
}

async fn search(
    client: &Client,
    to: Option<&Recipient>,
    words: &str,
) -> Result<Vec<String>, Failure> {
    if words.is_empty() {
        return Err(Failure::usage("use /search WORDS"));
    }
    let results = client.search_messages(words, to.cloned(), HITS_MAX).await;
    let results = results.map_err(|error| request_failure(&error))?;
    let mut lines = Vec::new();
    for hit in results.hits.iter().rev() {
        lines.push(format!(
            "{}  {} → {}  {}{}",
            rfc3339(hit.at),
            hit.sender,
            hit.recipient,
            encryption::unapproved_mark(hit.is_from_unapproved_device),
            hit.text
        ));
    }
    if lines.is_empty() {
        lines.push("no message matches".to_owned());
    }
    if !results.complete {
        lines.push(
            "the cluster did not search all unencrypted messages: try again later".to_owned(),
        );
    }
    Ok(lines)
}

async fn backup(client: &Client, argument: &str) -> Result<Vec<String>, Failure> {
    let output = match split_command(argument) {
        ("", _) => status_text(&client.key_backup_status().await.map_err(backup_failure)?),
        ("create", "") => {
            return client.create_key_backup().await.map(key_lines).map_err(backup_failure);
        }
        ("replace", "confirm") => {
            return client.replace_key_backup().await.map(key_lines).map_err(backup_failure);
        }
        ("delete", "confirm") => {
            client.delete_key_backup().await.map_err(backup_failure)?;
            "the key backup is deleted".to_owned()
        }
        (action @ ("replace" | "delete"), _) => {
            return Err(Failure::usage(format!(
                "messages that only the current backup has will be lost: type /backup {action} confirm"
            )));
        }
        ("restore", key) => {
            let key: RecoveryKey =
                key.parse().map_err(KeyBackupError::from).map_err(backup_failure)?;
            let report = client.restore_key_backup(&key).await.map_err(backup_failure)?;
            let restored = report.restored;
            let damaged = report.damaged;
            format!("restored {restored} messages and skipped {damaged} damaged entries")
        }
        _ => return Err(Failure::usage(BACKUP_USAGE)),
    };
    Ok(vec![output])
}

fn key_lines(key: RecoveryKey) -> Vec<String> {
    let advice = "this is your recovery key. Keep it safe: it is not shown again, and anyone who has \
                  it and can sign in as you can read your history and approve devices";
    vec![key.to_string(), advice.to_owned()]
}

fn status_text(status: &KeyBackupStatus) -> String {
    let state = match status.state {
        KeyBackupState::Absent => "there is no key backup: create one with /backup create",
        KeyBackupState::Locked => "the key backup is locked: unlock it with /backup restore KEY",
        KeyBackupState::Stopped => encryption::BACKUP_STOPPED_NOTICE,
        KeyBackupState::Active => "the key backup is on",
    };
    let error = status.last_error.as_ref().map(|error| format!("; last error: {error}"));
    format!(
        "{state} ({} entries; {} messages of this device are not backed up{})",
        status.entries,
        status.pending,
        error.unwrap_or_default()
    )
}

//! `synod chat` without a terminal.
//!
//! Each line of stdin is sent as a message, except for `/encrypt` and the commands of [`actions`].
//! Incoming messages are printed as by `synod tail`. The command exits once stdin has ended and
//! every message is acknowledged.

use std::time::Duration;

use chat::{ConversationId, Seq};
use common::exit::{CommandResult, Exit, Failure, request_failure, send_failure};
use common::outln;
use common::style::sanitize;
use futures::{StreamExt as _, stream::FuturesUnordered};
use synod_client::{
    Client, ClientEvent, Consistency, HistoryQuery, Inbox, OutgoingMessage, Recipient, SendError,
    SendFuture,
};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::actions;
use super::input::{self, LineReader};
use crate::user::message_output::print_event;
use crate::user::{encryption, verification};

/// How long to wait for the next acknowledgement once `synod chat` has stopped reading input. If no
/// message is acknowledged for this long, it fails.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the first slash command in the input waits for the messages that were sent while this
/// device was offline.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(10);
/// Reading pauses at this many unacknowledged messages, just below the outbox's capacity.
const IN_FLIGHT_MAX: usize = 4000;
/// How often the outbox is polled. Polling is needed because there is no future to await for the
/// messages that an earlier run left in the outbox.
const OUTBOX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Sends each line of stdin and prints incoming messages. Ctrl-C ends it early.
pub(super) async fn run(client: &Client, inbox: Inbox, to: Recipient) -> CommandResult {
    let result = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Err(Failure::new(
            Exit::Partial,
            "interrupted. The next `synod chat` sends the saved messages, but the last lines may \
             not have been saved; check with `synod history` after it",
        )),
        result = Box::pin(send_lines(client, inbox, to.clone())) => result,
    };
    print_verification_notices(client, &to).await;
    result
}

/// Prints the verification notices, which are the reason why sending is paused and any warnings.
/// These are the notices that the full-screen UI keeps on the screen.
async fn print_verification_notices(client: &Client, to: &Recipient) {
    for notice in verification::summary(client, to).await.unwrap_or_default().notices {
        eprintln!("synod: {}", sanitize(&notice));
    }
}

async fn send_lines(client: &Client, mut inbox: Inbox, to: Recipient) -> CommandResult {
    let conversation = to.conversation(client.user());
    let mut lines = LineReader::new(input::spawn_reader());
    let mut in_flight: FuturesUnordered<SendFuture> = FuturesUnordered::new();
    let mut stdin_ended = false;
    let mut first_error = None;
    let mut awaits_backlog = true;
    let mut last_progress = Instant::now();
    let mut fewest_pending = usize::MAX;
    let mut poll_timer = interval(OUTBOX_POLL_INTERVAL);
    poll_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // This call is made for its side effect. If the conversation is encrypted, it makes a new
    // device join the conversation, so that the device can decrypt later messages.
    client.is_encrypted(&to).await.map_err(|error| request_failure(&error))?;
    loop {
        let is_reading = !stdin_ended && in_flight.len() < IN_FLIGHT_MAX;
        tokio::select! {
            line = lines.next_line(), if is_reading => {
                match line {
                    Some(Ok(line)) if line == "/encrypt" => {
                        // Exit on failure: the following lines would otherwise be sent unencrypted.
                        let output = encryption::enable(client, &to).await?;
                        outln!("{output}");
                    }
                    Some(Ok(line)) if line == "/encrypt cancel" => {
                        match encryption::cancel(client, &to).await {
                            Ok(output) => outln!("{output}"),
                            Err(failure) => report_error(&mut first_error, failure),
                        }
                    }
                    Some(Ok(line)) if line.strip_prefix('/').is_some_and(actions::is_command) => {
                        if std::mem::take(&mut awaits_backlog) {
                            receive_backlog(&mut inbox, conversation).await?;
                        }
                        run_command(client, &mut inbox, &to, &line[1..], &mut first_error).await?;
                    }
                    Some(Ok(line)) => {
                        let message = OutgoingMessage::text(to.clone(), unescape(&line));
                        let sending = client.enqueue(message).await;
                        in_flight.push(sending.map_err(|error| send_failure(&error))?);
                    }
                    Some(Err(failure)) => report_error(&mut first_error, failure),
                    None => stdin_ended = true,
                }
                last_progress = Instant::now();
            }
            Some(result) = in_flight.next() => {
                if let Err(mut error) = result {
                    if let SendError::Refused(problem) = &mut error {
                        problem.detail = encryption::refusal_text(&problem.code, &problem.detail);
                    }
                    report_error(&mut first_error, send_failure(&error));
                }
                last_progress = Instant::now();
            }
            incoming = inbox.next() => {
                if incoming == Some(ClientEvent::CaughtUp) {
                    awaits_backlog = false;
                }
                print_incoming(conversation, incoming)?;
            }
            _ = poll_timer.tick(), if !is_reading => {
                let pending = client.pending_sends().await.map_err(|error| request_failure(&error))?;
                let pending_count = pending.len();
                // Even with an empty outbox, wait until all results in `in_flight` have been
                // collected. One of them may be a refusal, which must be reported.
                if stdin_ended && pending_count == 0 && in_flight.is_empty() {
                    return Ok(first_error.unwrap_or(Exit::Ok));
                }
                if pending_count < fewest_pending {
                    last_progress = Instant::now();
                    fewest_pending = pending_count;
                }
                if last_progress.elapsed() > ACK_TIMEOUT {
                    return Err(ack_timeout_failure(pending_count, stdin_ended));
                }
            }
        }
    }
}

/// Prints incoming messages until the client has caught up. Warns and returns after
/// [`BACKLOG_TIMEOUT`].
///
/// This must run before the first slash command. Commands read the local store, which has the text
/// of an encrypted message only once the message has been delivered and decrypted.
async fn receive_backlog(inbox: &mut Inbox, conversation: ConversationId) -> Result<(), Failure> {
    let receive = async {
        loop {
            match inbox.next().await {
                Some(ClientEvent::CaughtUp) => return Ok(()),
                incoming => print_incoming(conversation, incoming)?,
            }
        }
    };
    timeout(BACKLOG_TIMEOUT, receive).await.unwrap_or_else(|_| {
        eprintln!("synod: this device has not caught up, so commands may miss the newest messages");
        Ok(())
    })
}

/// Runs a command and prints its output. Incoming messages are printed meanwhile, because a full
/// inbox would block the command's requests.
async fn run_command(
    client: &Client,
    inbox: &mut Inbox,
    to: &Recipient,
    line: &str,
    first_error: &mut Option<Exit>,
) -> Result<(), Failure> {
    let mut command = Box::pin(async {
        if line.starts_with("edit") || line.starts_with("react") {
            wait_for_outbox(client).await?;
            store_newest_page(client, to).await?;
        }
        actions::run(client, Some(to), line).await
    });
    let result = loop {
        tokio::select! {
            result = &mut command => break result,
            incoming = inbox.next() => print_incoming(to.conversation(client.user()), incoming)?,
        }
    };
    match result {
        Ok(lines) => {
            for line in lines {
                outln!("{}", sanitize(&line));
            }
        }
        Err(failure) => report_error(first_error, failure),
    }
    if line.starts_with("safety") || line.starts_with("verify") {
        print_verification_notices(client, to).await;
    }
    Ok(())
}

/// Waits until the messages from earlier input lines are acknowledged, so that a slash command that
/// acts on the last message finds the right one.
async fn wait_for_outbox(client: &Client) -> Result<(), Failure> {
    let deadline = Instant::now() + ACK_TIMEOUT;
    while !client.pending_sends().await.map_err(|error| request_failure(&error))?.is_empty() {
        if Instant::now() > deadline {
            return Err(Failure::unavailable("nothing was changed: earlier messages are not sent"));
        }
        sleep(OUTBOX_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Fetches the conversation's newest messages into the local store, where a command looks for the
/// last message.
///
/// Delivery alone is not enough, because some messages are never delivered to this client: those
/// that `synod tail` has consumed, those from before the login, and the missed posts of a channel.
async fn store_newest_page(client: &Client, to: &Recipient) -> Result<(), Failure> {
    let query = HistoryQuery {
        conversation: to.clone(),
        after: Seq(0),
        before: Some(Seq(u64::MAX)),
        limit: actions::RECENT_MESSAGES,
        consistency: Consistency::Linearizable,
    };
    client.history(query).await.map(drop).map_err(|error| request_failure(&error))
}

fn print_incoming(conversation: ConversationId, event: Option<ClientEvent>) -> Result<(), Failure> {
    let event = event.ok_or_else(|| send_failure(&SendError::Stopped))?;
    if belongs_to(conversation, &event) {
        print_event(event, false)?;
    }
    Ok(())
}

/// Removes the first slash from an escaped command, such as `//encrypt`, so that the line is sent
/// as the text `/encrypt`. Other lines are returned unchanged.
fn unescape(line: &str) -> &str {
    match line.strip_prefix("//") {
        Some(command)
            if matches!(command, "encrypt" | "encrypt cancel") || actions::is_command(command) =>
        {
            &line[1..]
        }
        _ => line,
    }
}

/// Prints an error immediately. The first error determines the exit code.
fn report_error(first_error: &mut Option<Exit>, failure: Failure) {
    eprintln!("synod: {failure}");
    first_error.get_or_insert(failure.exit);
}

fn ack_timeout_failure(pending_count: usize, stdin_ended: bool) -> Failure {
    let unread = if stdin_ended { "" } else { ". The rest of stdin was not read" };
    let hint =
        "They stay in the outbox and the next `synod chat` will send them, so do not resend them";
    Failure::unavailable(format!(
        "{pending_count} messages are not acknowledged yet. {hint}{unread}"
    ))
}

fn belongs_to(conversation: ConversationId, incoming: &ClientEvent) -> bool {
    let id = match incoming {
        ClientEvent::Message(message) => &message.conversation,
        ClientEvent::Change(change) | ClientEvent::UnapprovedChange(change) => &change.conversation,
        ClientEvent::ChannelHead(head) => return head.conversation == conversation,
        ClientEvent::NewDevices { conversation: id, .. }
        | ClientEvent::SendingPaused { conversation: id, .. } => return *id == conversation,
        _ => return true,
    };
    id.as_ref() == conversation.as_bytes()
}

//! `synod send`: sends one message and waits for the cluster to acknowledge it.

use std::io::Read as _;

use common::exit::{CommandResult, Exit, Failure, send_failure};
use common::outln;
use serde_json::json;
use synod_client::{OutgoingMessage, Recipient, SendError};

use crate::user::args::SendArgs;
use crate::user::input::{normalize_text, parse_group, parse_user};
use crate::user::session::{connect, stop_and_save};

/// Maximum bytes read from stdin for a message. The cluster enforces the actual, lower limit.
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// Runs `synod send`.
pub(crate) async fn run(args: SendArgs) -> CommandResult {
    let to = match (&args.group, &args.to) {
        (Some(name), _) => Recipient::Group(parse_group(name)?),
        (None, Some(name)) => Recipient::User(parse_user(name)?),
        (None, None) => {
            return Err(Failure::usage(
                "missing recipient: specify a user, or a group with --group",
            ));
        }
    };
    let text = match args.text.or(args.text_option) {
        Some(text) => text,
        None => read_stdin(TEXT_BYTES_MAX)?.trim_end_matches('\n').to_owned(),
    };
    let (client, _inbox, profile) = connect(&args.client, false)?;
    let response = client.send_message(OutgoingMessage::text(to, text)).await;
    stop_and_save(&client, &profile).await;
    let receipt = response.map_err(|error| match error {
        // This command has no device store, and therefore no encryption keys.
        SendError::Refused(problem)
            if problem.known_code() == Some(proto::ProblemCode::EncryptedOnly) =>
        {
            Failure::new(Exit::Rejected, "this conversation is encrypted: write with `synod chat`")
        }
        SendError::Refused(ref problem)
            if problem.known_code() == Some(proto::ProblemCode::NoSuchUser) =>
        {
            let hint = format!("{error}; for a group or channel, use --group");
            Failure::new(send_failure(&error).exit, hint)
        }
        error => send_failure(&error),
    })?;
    let canonical = format!("{}-{}", receipt.conversation, receipt.seq.0);
    if args.json {
        let output = json!({
            "schema": "synod/sent/v1",
            "conversationId": receipt.conversation.to_string(),
            "sequence": receipt.seq.0,
            "canonicalId": canonical,
            "messageId": receipt.message_id.as_str(),
            "at_ms": receipt.at.0,
        });
        outln!("{output}");
    } else {
        outln!("{canonical}");
    }
    Ok(Exit::Ok)
}

fn read_stdin(bytes_max: u64) -> Result<String, Failure> {
    let mut text = String::new();
    let read = std::io::stdin().take(bytes_max).read_to_string(&mut text);
    read.map_err(|e| Failure::usage(format!("cannot read stdin: {e}")))?;
    Ok(normalize_text(&text))
}

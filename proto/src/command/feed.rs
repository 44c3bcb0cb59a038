//! Encoding of the commands that trim the event feed and manage webhooks.

use bytes::Bytes;
use chat::{Timestamp, WebhookCommand};
use prost::Message as _;

use super::Command;
use crate::log::webhook_command::Command as Wire;
use crate::row::feed::{progress_from_wire, progress_to_wire, webhook_from_wire, webhook_to_wire};
use crate::{DecodeError, frames, log};

pub(super) fn encode_trim(before: Timestamp) -> Bytes {
    let command = log::command::Command::TrimFeed(log::TrimFeed { before_ms: before.0 });
    log::Command { command: Some(command) }.encode_to_vec().into()
}

pub(super) fn encode_webhook(id: u64, command: &WebhookCommand) -> Bytes {
    let wire = match command {
        WebhookCommand::Create(webhook) => Wire::Create(webhook_to_wire(id, webhook)),
        WebhookCommand::SetProgress(progress) => Wire::SetProgress(progress_to_wire(progress)),
        WebhookCommand::Delete => Wire::Delete(frames::Empty {}),
    };
    let command = log::command::Command::Webhook(log::WebhookCommand { id, command: Some(wire) });
    log::Command { command: Some(command) }.encode_to_vec().into()
}

pub(super) fn webhook_command_from_wire(wire: log::WebhookCommand) -> Result<Command, DecodeError> {
    let command = match wire.command.ok_or_else(|| DecodeError::missing("webhook.command"))? {
        Wire::Create(webhook) => WebhookCommand::Create(webhook_from_wire(webhook)?),
        Wire::SetProgress(progress) => WebhookCommand::SetProgress(progress_from_wire(progress)),
        Wire::Delete(_) => WebhookCommand::Delete,
    };
    Ok(Command::Webhook { id: wire.id, command })
}

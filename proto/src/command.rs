//! Encoding of shard commands in the Raft log.
//!
//! The proposer encodes a command and every replica decodes it when applying the entry, possibly
//! years later, so the format must stay stable. This module does not check whether a command is
//! allowed.

mod asset;
mod conversation;
mod feed;
mod key_backup;
pub(crate) mod migration;
mod push;
mod user;

use std::ops::Range;

use bytes::Bytes;
use chat::{
    AssetCommand, AssetId, ConversationId, GrantEpoch, KeyBackupCommand, MessageOp, ReportCommand,
    StorageCommand, UsageReport, UserId,
};
use cluster_config::GroupId;
use prost::Message as _;

use crate::{DecodeError, convert, log, row};

pub use asset::{encode_asset_command, encode_raise_grant_epoch, encode_storage_command};
pub use conversation::encode_conversation_command;
pub use migration::ActivityStep;
use migration::OldCommand;
pub use user::encode_user_command;

/// A command for a shard's state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// A command for a conversation.
    Conversation {
        /// The conversation.
        id: ConversationId,
        /// The command to apply.
        command: chat::Command,
    },
    /// A batch of message confirmations, which may be for different conversations. Each is applied
    /// as a separate command and has its own response: see
    /// [`decode_receipt_responses`](crate::decode_receipt_responses).
    Receipts(Vec<(ConversationId, chat::Command)>),
    /// Imports messages into one conversation. The command's outcome is that of the first message
    /// that is not accepted. If all are accepted, it is the outcome of the last message.
    Import {
        /// The conversation.
        id: ConversationId,
        /// The seq that the importer expects the conversation's last message to have. If the actual
        /// seq differs, nothing is stored, because imported replies would then refer to the wrong
        /// messages.
        after: chat::Seq,
        /// Each is a [`chat::Command::Import`] or a [`chat::Command::ImportReaction`].
        messages: Vec<chat::Command>,
    },
    /// Asks a conversation to wake a member's entry in their conversation list the next time the
    /// conversation changes.
    ///
    /// After this command, the entry may be made dormant, which means that it stores a summary of
    /// the conversation (decision 0105).
    MarkDormant {
        /// The conversation.
        id: ConversationId,
        /// The owner of the entry.
        member: UserId,
    },
    /// Declares the conversation's summary in every member's list out of date, or takes another
    /// [`ActivityStep`].
    SetActivity {
        /// The conversation.
        id: ConversationId,
        /// The step to take.
        step: ActivityStep,
    },
    /// A command for a user.
    User {
        /// The user.
        user: UserId,
        /// The command to apply.
        command: chat::UserCommand,
    },
    /// A command for an asset record.
    Asset {
        /// The asset.
        id: AssetId,
        /// The command to apply.
        command: AssetCommand,
    },
    /// A command for a user's storage accounting.
    Storage {
        /// The user.
        user: UserId,
        /// The asset that is charged or released.
        asset: AssetId,
        /// The command to apply.
        command: StorageCommand,
    },
    /// A command for the stored reports. All reports are in [`chat::REPORTS_SLOT`].
    Report(ReportCommand),
    /// Updates how many bytes a user stores in a conversation. The outbox of that conversation's
    /// shard sends this command.
    ReportUsage {
        /// The user.
        user: UserId,
        /// The conversation.
        conversation: ConversationId,
        /// The user's new usage in that conversation.
        report: UsageReport,
    },
    /// Raises the grant epoch of a conversation, which invalidates the asset grants of earlier
    /// epochs. The conversation need not exist yet.
    RaiseGrantEpoch {
        /// The conversation.
        conversation: ConversationId,
        /// The new minimum value of the grant epoch.
        to: GrantEpoch,
    },
    /// Reserves a user or group id, together with all ids that differ from it only in letter case.
    /// The claim is stored in the slot of the id's lowercase form; see [`chat::claim_name`].
    ClaimName {
        /// The id, in its original letter case.
        name: UserId,
        /// Lets `name` take over an abandoned claim. For example, `ANN` may take over a claim on
        /// `Ann` if `Ann` was never created.
        ///
        /// The value is the claimed spelling (`Ann`), under which the proposer found neither a user
        /// nor a group. `name` takes over the claim if that spelling still holds it and the claim's
        /// lease has ended.
        unused: Option<UserId>,
    },
    /// Changes which registration holds a push address, if the stored claim is still `expected`.
    /// See [`chat::replace_push_claim`].
    ReplacePushClaim {
        /// The address, which decides the slot.
        address: chat::PushAddress,
        /// The claim that the proposer read.
        expected: Option<chat::PushClaim>,
        /// The new claim; `None` releases the address.
        claim: Option<chat::PushClaim>,
    },
    /// Marks the shard's outbox items as done up to and including this number.
    OutboxDone(u64),
    /// Deletes a bounded number of the shard's oldest feed events.
    TrimFeed {
        /// Only events from before this time are deleted.
        before: chat::Timestamp,
    },
    /// A command for a webhook, in [`chat::WEBHOOK_SLOT`].
    Webhook {
        /// The webhook.
        id: u64,
        /// The command to apply.
        command: chat::WebhookCommand,
    },
    /// Transfers slots to another Raft group, starting at this log entry.
    Split {
        /// The group that takes over the slots.
        to: GroupId,
        /// The slots to transfer. Never empty.
        slots: Range<u16>,
    },
    /// A command for a user's key backup.
    KeyBackup {
        /// The user.
        user: UserId,
        /// The command to apply.
        command: KeyBackupCommand,
    },
    /// A command for a conversation that only occurs in stored logs. No node proposes it.
    Old {
        /// The conversation.
        id: ConversationId,
        /// The command to replay.
        command: Box<OldCommand>,
    },
}

impl Command {
    /// Encodes the command for the log.
    pub fn encode(&self) -> Bytes {
        match self {
            Command::Conversation { id, command } => encode_conversation_command(*id, command),
            Command::Receipts(receipts) => encode_receipts(receipts),
            Command::Import { id, after, messages } => encode_import(*id, *after, messages),
            Command::MarkDormant { id, member } => encode_mark_dormant(*id, member),
            Command::SetActivity { id, step } => migration::encode_set_activity(*id, *step),
            Command::User { user, command } => encode_user_command(user, command),
            Command::Asset { id, command } => encode_asset_command(*id, command),
            Command::Storage { user, asset, command } => {
                encode_storage_command(user, *asset, command)
            }
            Command::Report(command) => encode_report_command(command),
            Command::ReportUsage { user, conversation, report } => {
                asset::encode_report_usage(user, *conversation, *report)
            }
            Command::RaiseGrantEpoch { conversation, to } => {
                encode_raise_grant_epoch(*conversation, *to)
            }
            Command::ClaimName { name, unused } => encode_claim_name(name, unused.as_ref()),
            Command::ReplacePushClaim { address, expected, claim } => {
                push::encode_claim(*address, expected.as_ref(), claim.as_ref())
            }
            Command::OutboxDone(up_to) => encode_outbox_done(*up_to),
            Command::TrimFeed { before } => feed::encode_trim(*before),
            Command::Webhook { id, command } => feed::encode_webhook(*id, command),
            Command::Split { to, slots } => encode_split(*to, slots),
            Command::KeyBackup { user, command } => key_backup::encode(user, command),
            Command::Old { id, command } => command.encode(*id),
        }
    }

    /// Checks the size and count limits that a shard enforces regardless of its state.
    ///
    /// # Errors
    /// The refusal with which the shard would answer.
    pub fn check_size(&self) -> Result<(), chat::Refusal> {
        match self {
            Command::Conversation { command, .. } => command.check_size(),
            Command::Receipts(receipts) => receipts.iter().try_for_each(|(_, it)| it.check_size()),
            Command::Import { messages, .. } => {
                messages.iter().try_for_each(chat::Command::check_size)
            }
            Command::Old { command, .. } => command.check_size(),
            Command::User { command, .. } => command.check_size(),
            Command::Asset { command, .. } => command.check_size(),
            Command::Report(ReportCommand::Create(report)) => report.check_size(),
            Command::Report(ReportCommand::Delete(_))
            | Command::MarkDormant { .. }
            | Command::SetActivity { .. }
            | Command::Storage { .. }
            | Command::ReportUsage { .. }
            | Command::RaiseGrantEpoch { .. }
            | Command::ClaimName { .. }
            | Command::ReplacePushClaim { .. }
            | Command::OutboxDone(_)
            | Command::TrimFeed { .. }
            | Command::Webhook { .. }
            | Command::Split { .. }
            | Command::KeyBackup { .. } => Ok(()),
        }
    }

    /// Returns whether the command adds user data: accounts, groups, messages or files.
    ///
    /// Every other command either frees or ends something, or is small and rare. A node accepts
    /// those other commands even when its disk is nearly full.
    pub fn needs_disk_space(&self) -> bool {
        match self {
            Command::Conversation { command, .. } => match command {
                chat::Command::Send(_)
                | chat::Command::Import { .. }
                | chat::Command::ImportReaction { .. }
                | chat::Command::CreateGroup { .. }
                | chat::Command::AcceptInvitation { .. }
                | chat::Command::AddMembers { .. } => true,
                chat::Command::Change(change) => change.op != MessageOp::Delete,
                chat::Command::RemoveMember { .. }
                | chat::Command::RevokeInvitation { .. }
                | chat::Command::SetBan { .. }
                | chat::Command::DeleteGroup { .. }
                | chat::Command::SetBlock { .. }
                | chat::Command::UpdateGroup { .. }
                | chat::Command::SetRole { .. }
                | chat::Command::SetRetention { .. }
                | chat::Command::Cleanup(_)
                | chat::Command::MarkExpired { .. }
                | chat::Command::Expire { .. }
                | chat::Command::ClearHistory { .. }
                | chat::Command::MarkUnread { .. }
                | chat::Command::ConfirmChanges { .. }
                | chat::Command::ConfirmInBackground { .. }
                | chat::Command::Confirm { .. } => false,
            },
            Command::User { command, .. } => command.creates_account(),
            Command::Asset { command, .. } => {
                matches!(command, AssetCommand::Create { .. } | AssetCommand::Grant { .. })
            }
            Command::Storage { command, .. } => matches!(command, StorageCommand::Reserve { .. }),
            Command::Report(command) => matches!(command, ReportCommand::Create(_)),
            Command::Receipts(_)
            | Command::ReportUsage { .. }
            | Command::MarkDormant { .. }
            | Command::SetActivity { .. } => false,
            Command::KeyBackup { command: KeyBackupCommand::Update { entries, .. }, .. } => {
                entries.values().any(Option::is_some)
            }
            Command::KeyBackup { .. } | Command::ReplacePushClaim { .. } => false,
            Command::ClaimName { .. } | Command::Import { .. } | Command::Old { .. } => true,
            Command::TrimFeed { .. } | Command::Webhook { .. } => false,
            Command::RaiseGrantEpoch { .. } | Command::OutboxDone(_) | Command::Split { .. } => {
                false
            }
        }
    }
}

/// Encodes a [`Command::Receipts`].
pub fn encode_receipts(receipts: &[(ConversationId, chat::Command)]) -> Bytes {
    let commands = receipts.iter().map(|(id, it)| encode_conversation_command(*id, it)).collect();
    let command = log::command::Command::Receipts(log::Receipts { commands });
    log::Command { command: Some(command) }.encode_to_vec().into()
}

/// Returns whether `command` came from [`encode_receipts`], without decoding it.
pub fn is_receipts(command: &[u8]) -> bool {
    /// The protobuf key of `Command.receipts`: field 4, length-delimited.
    const KEY: u8 = (4 << 3) | 2;
    command.first() == Some(&KEY)
}

/// Decodes a conversation command that is nested in another command.
fn decode_nested(
    field: &'static str,
    bytes: Bytes,
) -> Result<log::ConversationCommand, DecodeError> {
    match log::Command::decode(bytes).map_err(DecodeError::for_field(field))?.command {
        Some(log::command::Command::Conversation(command)) => Ok(command),
        _ => Err(wrong_kind(field)),
    }
}

fn wrong_kind(field: &'static str) -> DecodeError {
    DecodeError::new(field, "a command is of the wrong kind".to_owned())
}

fn decode_receipt(bytes: Bytes) -> Result<(ConversationId, chat::Command), DecodeError> {
    use chat::Command::{Confirm, ConfirmInBackground};
    match conversation::from_wire(decode_nested("receipts", bytes)?)? {
        receipt @ (_, Confirm { .. } | ConfirmInBackground { .. }) => Ok(receipt),
        _ => Err(wrong_kind("receipts")),
    }
}

fn encode_import(id: ConversationId, after: chat::Seq, messages: &[chat::Command]) -> Bytes {
    let command = log::command::Command::Import(log::Import {
        conversation: convert::conversation_bytes(id),
        after: after.0,
        commands: messages.iter().map(|it| encode_conversation_command(id, it)).collect(),
    });
    log::Command { command: Some(command) }.encode_to_vec().into()
}

fn import_from_wire(import: log::Import) -> Result<Command, DecodeError> {
    let id = convert::conversation("import.conversation", &import.conversation)?;
    let after = chat::Seq(import.after);
    let commands = import.commands.into_iter().map(|bytes| decode_nested("import", bytes));
    let commands = commands.collect::<Result<Vec<_>, _>>()?;
    let is_old = migration::is_old_import(&commands);
    let convert = |command| match conversation::from_wire(command)?.1 {
        it @ (chat::Command::Import { .. } | chat::Command::ImportReaction { .. }) => Ok(it),
        _ => Err(wrong_kind("import")),
    };
    let messages = commands.into_iter().map(convert).collect::<Result<_, DecodeError>>()?;
    if is_old {
        return Ok(Command::Old { id, command: Box::new(OldCommand::Import { after, messages }) });
    }
    Ok(Command::Import { id, after, messages })
}

fn encode_mark_dormant(id: ConversationId, member: &UserId) -> Bytes {
    let conversation = convert::conversation_bytes(id);
    let mark = log::MarkDormant { conversation, member: member.to_string() };
    log::Command { command: Some(log::command::Command::MarkDormant(mark)) }.encode_to_vec().into()
}

fn encode_report_command(command: &ReportCommand) -> Bytes {
    let command = match command {
        ReportCommand::Create(report) => {
            log::command::Command::CreateReport(row::report_to_wire(report))
        }
        ReportCommand::Delete(number) => log::command::Command::DeleteReport(*number),
    };
    log::Command { command: Some(command) }.encode_to_vec().into()
}

fn encode_claim_name(name: &UserId, unused: Option<&UserId>) -> Bytes {
    let name = name.to_string();
    let unused = unused.map(UserId::to_string).unwrap_or_default();
    let command = log::command::Command::ClaimName(log::ClaimName { name, unused });
    log::Command { command: Some(command) }.encode_to_vec().into()
}

/// Encodes a [`Command::OutboxDone`].
pub fn encode_outbox_done(up_to: u64) -> Bytes {
    let command = log::command::Command::OutboxDone(log::OutboxDone { up_to });
    log::Command { command: Some(command) }.encode_to_vec().into()
}

/// Encodes a [`Command::Split`].
pub fn encode_split(to: GroupId, slots: &Range<u16>) -> Bytes {
    let from = slots.start.into();
    let end = slots.end.into();
    let command = log::command::Command::Split(log::Split { to: to.0, from, end });
    log::Command { command: Some(command) }.encode_to_vec().into()
}

fn split_from_wire(split: log::Split) -> Result<Command, DecodeError> {
    let slots = convert::slots("split.slots", split.from, split.end)?;
    match split.to {
        0 => Err(DecodeError::new("split.to", "group 0 cannot own slots".to_owned())),
        to => Ok(Command::Split { to: GroupId(to), slots }),
    }
}

/// Decodes a shard command.
///
/// Decoding is strict: every id is validated, required fields must be present, and an unknown
/// command kind is an error instead of a no-op.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_command(bytes: &[u8]) -> Result<Command, DecodeError> {
    let decoded = log::Command::decode(bytes).map_err(DecodeError::for_field("command"))?;
    match decoded.command.ok_or_else(|| DecodeError::missing("command"))? {
        log::command::Command::Conversation(command) if migration::is_old(&command) => {
            let (id, command) = conversation::from_wire(command)?;
            Ok(Command::Old { id, command: Box::new(OldCommand::Conversation(command)) })
        }
        log::command::Command::Conversation(command) => {
            let (id, command) = conversation::from_wire(command)?;
            Ok(Command::Conversation { id, command })
        }
        log::command::Command::Receipts(receipts) => receipts
            .commands
            .into_iter()
            .map(decode_receipt)
            .collect::<Result<_, _>>()
            .map(Command::Receipts),
        log::command::Command::Import(import) => import_from_wire(import),
        log::command::Command::MarkDormant(mark) => Ok(Command::MarkDormant {
            id: convert::conversation("mark_dormant.conversation", &mark.conversation)?,
            member: convert::user("mark_dormant.member", &mark.member)?,
        }),
        log::command::Command::SetActivity(set) => {
            let (id, step) = migration::set_activity_from_wire(&set)?;
            Ok(Command::SetActivity { id, step })
        }
        log::command::Command::User(command) => {
            let (user, command) = user::from_wire(command)?;
            Ok(Command::User { user, command })
        }
        log::command::Command::Asset(command) => asset::from_wire(command),
        log::command::Command::CreateReport(report) => {
            Ok(Command::Report(ReportCommand::Create(Box::new(row::report_from_wire(report)?))))
        }
        log::command::Command::DeleteReport(number) => {
            Ok(Command::Report(ReportCommand::Delete(number)))
        }
        log::command::Command::ReportUsage(usage) => asset::report_usage_from_wire(&usage),
        log::command::Command::RaiseGrantEpoch(raise) => asset::raise_grant_epoch_from_wire(&raise),
        log::command::Command::ClaimName(claim) => Ok(Command::ClaimName {
            name: convert::user("claim_name.name", &claim.name)?,
            unused: (!claim.unused.is_empty())
                .then(|| convert::user("claim_name.unused", &claim.unused))
                .transpose()?,
        }),
        log::command::Command::ReplacePushClaim(replace) => push::claim_from_wire(&replace),
        log::command::Command::OutboxDone(done) => Ok(Command::OutboxDone(done.up_to)),
        log::command::Command::TrimFeed(trim) => {
            Ok(Command::TrimFeed { before: chat::Timestamp(trim.before_ms) })
        }
        log::command::Command::Webhook(command) => feed::webhook_command_from_wire(command),
        log::command::Command::Split(split) => split_from_wire(split),
        log::command::Command::KeyBackup(command) => key_backup::from_wire(command),
    }
}

#[cfg(test)]
mod tests;

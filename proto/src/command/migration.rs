//! The commands of earlier versions, which stored logs still hold.
//!
//! An edit or an import of version 0.1 has the fields of today's command, but other effects: see
//! [`chat::migration`]. It is recognised by a flag that every later version sets.

use bytes::Bytes;
use chat::ConversationId;
use prost::Message as _;

use super::conversation::encode_conversation_command;
use crate::log::change_message::Op;
use crate::log::conversation_command::Command as Wire;
use crate::{DecodeError, convert, log};

/// An edit or an import of version 0.1. Apply its commands with [`chat::migration::replay`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "the whole command is boxed")]
pub enum OldCommand {
    /// An edit, or a single imported message.
    Conversation(chat::Command),
    /// The old form of [`Command::Import`](crate::Command::Import).
    Import {
        /// The seq that the conversation's last message must have.
        after: chat::Seq,
        /// The imported messages and reactions.
        messages: Vec<chat::Command>,
    },
}

impl OldCommand {
    /// Encodes the command as version 0.1 did.
    pub(super) fn encode(&self, id: ConversationId) -> Bytes {
        match self {
            Self::Conversation(command) => encode_without_flags(id, command),
            Self::Import { after, messages } => {
                let command = log::command::Command::Import(log::Import {
                    conversation: convert::conversation_bytes(id),
                    after: after.0,
                    commands: messages.iter().map(|it| encode_without_flags(id, it)).collect(),
                });
                log::Command { command: Some(command) }.encode_to_vec().into()
            }
        }
    }

    pub(super) fn check_size(&self) -> Result<(), chat::Refusal> {
        match self {
            Self::Conversation(command) => command.check_size(),
            Self::Import { messages, .. } => {
                messages.iter().try_for_each(chat::Command::check_size)
            }
        }
    }
}

fn encode_without_flags(id: ConversationId, command: &chat::Command) -> Bytes {
    let encoded = encode_conversation_command(id, command);
    let mut wire = log::Command::decode(encoded).expect("an encoded command decodes");
    if let Some(log::command::Command::Conversation(conversation)) = &mut wire.command {
        match &mut conversation.command {
            Some(Wire::ImportMessage(import)) => import.uses_author_row = false,
            Some(Wire::ChangeMessage(change)) => change.omits_unchanged = false,
            _ => {}
        }
    }
    wire.encode_to_vec().into()
}

/// Returns whether `command` is an edit or an imported message of version 0.1.
pub(super) fn is_old(command: &log::ConversationCommand) -> bool {
    match &command.command {
        Some(Wire::ImportMessage(import)) => !import.uses_author_row,
        Some(Wire::ChangeMessage(change)) => {
            !change.omits_unchanged && matches!(change.op, Some(Op::Edit(_) | Op::EditMetadata(_)))
        }
        _ => false,
    }
}

/// Returns whether version 0.1 encoded an import of `commands`. One node encodes a whole import, so
/// its first message decides.
pub(super) fn is_old_import(commands: &[log::ConversationCommand]) -> bool {
    let is_message =
        |it: &&log::ConversationCommand| matches!(it.command, Some(Wire::ImportMessage(_)));
    commands.iter().find(is_message).is_some_and(is_old)
}

/// What a [`Command::SetActivity`](crate::Command::SetActivity) does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActivityStep {
    /// Declares that the summary of the conversation in every member's conversation list is out of
    /// date.
    ///
    /// From feature level 3 on, this wakes all members' list entries. Below that level, it marks
    /// the conversation as active.
    Activate,
    /// Starts a *round* in which the members' lists receive a summary of the conversation. The
    /// round's number is this command's log index. Only version 0.2 proposes this step.
    BeginDeactivation,
    /// Records that the conversation's summary has reached the conversation list of every member.
    /// The argument is the number of the round that `BeginDeactivation` started.
    ///
    /// The step has no effect if the conversation has changed since that round began. Only version
    /// 0.2 proposes this step.
    FinishDeactivation(u64),
}

pub(super) fn encode_set_activity(id: ConversationId, step: ActivityStep) -> Bytes {
    use log::set_activity::Step;
    let step = Some(match step {
        ActivityStep::Activate => Step::Activate(crate::frames::Empty {}),
        ActivityStep::BeginDeactivation => Step::BeginDeactivation(crate::frames::Empty {}),
        ActivityStep::FinishDeactivation(round) => Step::FinishDeactivation(round),
    });
    let conversation = convert::conversation_bytes(id);
    let command = log::command::Command::SetActivity(log::SetActivity { conversation, step });
    log::Command { command: Some(command) }.encode_to_vec().into()
}

pub(super) fn set_activity_from_wire(
    set: &log::SetActivity,
) -> Result<(ConversationId, ActivityStep), DecodeError> {
    use log::set_activity::Step;
    let step = match set.step.ok_or_else(|| DecodeError::missing("set_activity.step"))? {
        Step::Activate(_) => ActivityStep::Activate,
        Step::BeginDeactivation(_) => ActivityStep::BeginDeactivation,
        Step::FinishDeactivation(round) => ActivityStep::FinishDeactivation(round),
    };
    let id = convert::conversation("set_activity.conversation", &set.conversation)?;
    Ok((id, step))
}

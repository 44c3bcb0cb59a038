//! Encoding of conversation commands.
//!
//! Sends are on the hot path and are encoded by hand to avoid an intermediate copy of the text. The
//! other commands use the generated types.

use std::collections::BTreeSet;

use bytes::Bytes;
use chat::{
    ChangeMessage, ChangeNumber, CleanupCommand, Command, ConversationId, Fingerprint, GrantEpoch,
    HistoryVisibility, InvitationId, MessageEdit, MessageOp, SendMessage, Seq, Timestamp, UserId,
};
use prost::Message as _;

use crate::log::{self, conversation_command::Command as Wire};
use crate::unreadable::{unreadable_from_wire, unreadable_to_wire};
use crate::{DecodeError, change, convert, frames, row, wire};

/// Encodes a command for the conversation `id`.
#[allow(clippy::too_many_lines, reason = "one match arm per variant")]
pub fn encode_conversation_command(id: ConversationId, command: &Command) -> Bytes {
    let wire = match command {
        Command::Send(send) => return encode_send(id, send, None),
        Command::Import { message, sent_at } => return encode_send(id, message, Some(*sent_at)),
        Command::ImportReaction { user, reaction } => Wire::ImportReaction(log::ImportReaction {
            user: user.to_string(),
            reaction: reaction.clone(),
        }),
        Command::CreateGroup {
            group,
            name,
            owner,
            members,
            history,
            passive,
            custom,
            channel,
            origin,
            settings,
        } => Wire::CreateGroup(log::CreateGroup {
            group: group.as_str().to_owned(),
            name: name.clone(),
            owner: owner.as_str().to_owned(),
            members: users_to_wire(members),
            history_all: *history == HistoryVisibility::All,
            passive: *passive,
            custom: convert::custom_text(custom.as_ref()).to_owned(),
            channel: channel.is_some(),
            members_post: *channel == Some(chat::Posting::Members),
            origin: row::group_origin_to_wire(*origin),
            settings: crate::group_settings::to_wire(settings),
        }),
        Command::AddMembers { by, members, passive } => Wire::AddMembers(log::AddMembers {
            by: by.as_str().to_owned(),
            members: users_to_wire(members),
            passive: *passive,
        }),
        Command::RemoveMember { by, member } => Wire::RemoveMember(log::RemoveMember {
            by: by.as_str().to_owned(),
            member: member.as_str().to_owned(),
        }),
        Command::AcceptInvitation { user, inviter, invitation } => {
            Wire::AcceptInvitation(invitation_to_wire(user, inviter, *invitation))
        }
        Command::RevokeInvitation { by, inviter, invitation } => {
            Wire::RevokeInvitation(invitation_to_wire(by, inviter, *invitation))
        }
        Command::SetBan { by, user, banned } => {
            Wire::SetBan(restriction_to_wire(by, user, *banned))
        }
        Command::SetBlock { by, user, blocked } => {
            Wire::SetBlock(restriction_to_wire(by, user, *blocked))
        }
        Command::DeleteGroup { by } => Wire::DeleteGroup(log::DeleteGroup { by: by.to_string() }),
        Command::Change(change) => Wire::ChangeMessage(change_message_to_wire(change)),
        Command::UpdateGroup { by, name, custom, settings } => {
            Wire::UpdateGroup(log::UpdateGroup {
                settings: crate::group_settings::to_wire(settings),
                by: by.as_str().to_owned(),
                name: name.clone(),
                custom: convert::custom_text(custom.as_ref()).to_owned(),
            })
        }
        Command::SetRole { by, member, role } => Wire::SetRole(log::SetRole {
            by: by.as_str().to_owned(),
            member: member.as_str().to_owned(),
            role: change::role_to_wire(*role),
        }),
        Command::SetRetention { by, retention } => Wire::SetRetention(log::SetRetention {
            by: by.as_str().to_owned(),
            seconds: change::retention_to_wire(*retention),
        }),
        Command::ClearHistory { user, up_to } => {
            Wire::ClearHistory(log::ClearHistory { user: user.to_string(), up_to: up_to.0 })
        }
        Command::MarkUnread { user, marked } => {
            Wire::MarkUnread(log::MarkUnread { user: user.to_string(), marked: *marked })
        }
        Command::Cleanup(command) => cleanup_to_wire(command),
        Command::MarkExpired { up_to } => Wire::MarkExpired(log::MarkExpired { up_to: up_to.0 }),
        Command::Expire { up_to, cluster_retention } => Wire::Expire(log::Expire {
            up_to: up_to.0,
            cluster_retention_seconds: change::retention_to_wire(*cluster_retention),
        }),
        Command::ConfirmInBackground { user, device, seq } => {
            Wire::ConfirmInBackground(log::ConfirmInBackground {
                user: user.as_str().to_owned(),
                device: device.0,
                seq: seq.0,
            })
        }
        Command::ConfirmChanges { user, device, change } => {
            Wire::ConfirmChanges(log::ConfirmChanges {
                user: user.as_str().to_owned(),
                device: device.0,
                change: change.0,
            })
        }
        Command::Confirm { user, device, seq, read, hidden, unreadable } => {
            Wire::Confirm(log::Confirm {
                user: user.as_str().to_owned(),
                device: device.0,
                seq: seq.0,
                read: *read,
                hidden: *hidden,
                unreadable: unreadable_to_wire(unreadable),
            })
        }
    };
    let command = log::ConversationCommand {
        conversation: convert::conversation_bytes(id),
        command: Some(wire),
    };
    let command = log::command::Command::Conversation(command);
    log::Command { command: Some(command) }.encode_to_vec().into()
}

/// Encodes a send, or an import of a message that was sent at `sent_at`.
fn encode_send(id: ConversationId, send: &SendMessage, sent_at: Option<Timestamp>) -> Bytes {
    let write_send = |out: &mut Vec<u8>| {
        wire::string(out, 1, send.sender.as_str());
        wire::fixed64(out, 2, send.device.0);
        wire::string(out, 3, send.receiver.as_ref().map_or("", UserId::as_str));
        wire::uint64(out, 4, send.order.map_or(0, |order| order.0));
        wire::string(out, 5, send.message_id.as_str());
        wire::nested(out, 6, |out| wire::body(out, &send.body));
        wire::uint64(out, 7, send.grant_epoch.0);
        if let Some(predecessor) = send.predecessor {
            wire::uint64_always(out, 10, predecessor.0);
        }
        wire::bytes(out, 15, convert::salt_bytes(&send.body.salt));
    };
    let mut out = Vec::with_capacity(wire::body_capacity(&send.body));
    wire::nested(&mut out, 1, |out| {
        wire::bytes(out, 1, id.as_bytes());
        match sent_at {
            None => wire::nested(out, 5, write_send),
            Some(sent_at) => wire::nested(out, 7, |out| {
                wire::nested(out, 1, write_send);
                wire::uint64(out, 2, sent_at.0);
                wire::boolean(out, 3, true);
            }),
        }
    });
    out.into()
}

fn change_message_to_wire(change: &ChangeMessage) -> log::ChangeMessage {
    use log::change_message::Op as Wire;
    log::ChangeMessage {
        by: change.by.as_str().to_owned(),
        device: change.device.0,
        change_id: change.change_id.as_str().to_owned(),
        seq: change.seq.0,
        omits_unchanged: matches!(&change.op, MessageOp::Edit(_)),
        op: Some(match &change.op {
            MessageOp::Edit(edit) => {
                match (edit.text.clone(), change::metadata_to_wire(&edit.metadata)) {
                    (Some(text), None) => Wire::Edit(text),
                    (text, metadata) => {
                        Wire::EditMetadata(frames::Edited { seq: 0, text, metadata })
                    }
                }
            }
            MessageOp::Delete => Wire::Delete(frames::Empty {}),
            MessageOp::Pin(pinned) => Wire::Pin(*pinned),
            MessageOp::React(reaction) => Wire::React(reaction.clone()),
        }),
    }
}

fn cleanup_to_wire(command: &CleanupCommand) -> Wire {
    match command {
        CleanupCommand::DeleteMessage { seq } => {
            Wire::DeleteMessage(log::DeleteMessage { seq: seq.0 })
        }
        CleanupCommand::EraseReaction { user, seq, change } => {
            let user = user.to_string();
            let seq = seq.0;
            let change = change.0;
            Wire::EraseReaction(log::EraseReaction { user, seq, change })
        }
        CleanupCommand::CloseDirect { user } => {
            Wire::CloseDirect(log::CloseDirect { user: user.to_string() })
        }
        CleanupCommand::DeleteDirect => Wire::DeleteDirect(log::DeleteDirect {}),
        CleanupCommand::LeaveChannel { user } => {
            Wire::LeaveChannel(log::LeaveChannel { user: user.to_string() })
        }
        CleanupCommand::PurgeMembers { members } => {
            Wire::PurgeMembers(log::PurgeMembers { members: users_to_wire(members) })
        }
        CleanupCommand::RemoveDevice { user, device, cursor, sender_state } => {
            Wire::RemoveDevice(log::RemoveDevice {
                user: user.to_string(),
                device: device.0,
                cursor: cursor.as_ref().map(row::encode_cursor),
                sender_state: sender_state.as_ref().map(row::encode_sender_state),
            })
        }
    }
}

fn restriction_to_wire(by: &UserId, user: &UserId, imposed: bool) -> log::SetRestriction {
    log::SetRestriction { by: by.to_string(), user: user.to_string(), imposed }
}

fn invitation_to_wire(user: &UserId, inviter: &UserId, id: InvitationId) -> log::UseInvitation {
    let user = user.to_string();
    let inviter = inviter.to_string();
    log::UseInvitation { user, inviter, invitation: Some(id.into()) }
}

/// Returns the acting user, the inviter and the invitation.
fn invitation_from_wire(
    wire: &log::UseInvitation,
) -> Result<(UserId, UserId, InvitationId), DecodeError> {
    Ok((
        convert::user("use_invitation.user", &wire.user)?,
        convert::user("use_invitation.inviter", &wire.inviter)?,
        wire.invitation.ok_or_else(|| DecodeError::missing("use_invitation.invitation"))?.into(),
    ))
}

fn users_to_wire(members: &BTreeSet<UserId>) -> Vec<String> {
    members.iter().map(|member| member.as_str().to_owned()).collect()
}

/// Validates and converts a conversation command, and returns it with the conversation's id.
#[allow(clippy::too_many_lines, reason = "one match arm per variant")]
pub(super) fn from_wire(
    command: log::ConversationCommand,
) -> Result<(ConversationId, Command), DecodeError> {
    let id = convert::conversation("command.conversation", &command.conversation)?;
    let command = match command.command.ok_or_else(|| DecodeError::missing("command.command"))? {
        Wire::CreateGroup(create) => Command::CreateGroup {
            group: convert::group("create_group.group", &create.group)?,
            owner: convert::user("create_group.owner", &create.owner)?,
            members: users_from_wire("create_group.members", &create.members)?,
            history: if create.history_all {
                HistoryVisibility::All
            } else {
                HistoryVisibility::SinceJoin
            },
            name: create.name,
            passive: create.passive,
            custom: convert::custom_field("create_group.custom", &create.custom)?,
            channel: create.channel.then(|| convert::posting(create.members_post)),
            origin: row::group_origin_from_wire(create.origin)?,
            settings: crate::group_settings::from_wire(create.settings)?,
        },
        Wire::AddMembers(add) => Command::AddMembers {
            by: convert::user("add_members.by", &add.by)?,
            members: users_from_wire("add_members.members", &add.members)?,
            passive: add.passive,
        },
        Wire::RemoveMember(remove) => Command::RemoveMember {
            by: convert::user("remove_member.by", &remove.by)?,
            member: convert::user("remove_member.member", &remove.member)?,
        },
        Wire::AcceptInvitation(accept) => {
            let (user, inviter, invitation) = invitation_from_wire(&accept)?;
            Command::AcceptInvitation { user, inviter, invitation }
        }
        Wire::RevokeInvitation(revoke) => {
            let (by, inviter, invitation) = invitation_from_wire(&revoke)?;
            Command::RevokeInvitation { by, inviter, invitation }
        }
        Wire::SetBan(set) => Command::SetBan {
            by: convert::user("set_ban.by", &set.by)?,
            user: convert::user("set_ban.user", &set.user)?,
            banned: set.imposed,
        },
        Wire::SetBlock(set) => Command::SetBlock {
            by: convert::user("set_block.by", &set.by)?,
            user: convert::user("set_block.user", &set.user)?,
            blocked: set.imposed,
        },
        Wire::DeleteGroup(delete) => {
            Command::DeleteGroup { by: convert::user("delete_group.by", &delete.by)? }
        }
        Wire::SendMessage(send) => Command::Send(send_from_wire(send)?),
        Wire::ImportMessage(import) => Command::Import {
            message: send_from_wire(
                import.message.ok_or_else(|| DecodeError::missing("import.message"))?,
            )?,
            sent_at: Timestamp(import.sent_at_ms),
        },
        Wire::ImportReaction(import) => Command::ImportReaction {
            user: convert::user("import_reaction.user", &import.user)?,
            reaction: import.reaction,
        },
        Wire::Confirm(confirm) => Command::Confirm {
            user: convert::user("confirm.user", &confirm.user)?,
            device: convert::device("confirm.device", confirm.device)?,
            seq: Seq(confirm.seq),
            read: confirm.read,
            hidden: confirm.hidden,
            unreadable: unreadable_from_wire(&confirm.unreadable)?,
        },
        Wire::ChangeMessage(change) => Command::Change(change_message_from_wire(change)?),
        Wire::UpdateGroup(update) => Command::UpdateGroup {
            by: convert::user("update_group.by", &update.by)?,
            name: update.name,
            custom: convert::custom_field("update_group.custom", &update.custom)?,
            settings: crate::group_settings::from_wire(update.settings)?,
        },
        Wire::SetRole(set) => Command::SetRole {
            by: convert::user("set_role.by", &set.by)?,
            member: convert::user("set_role.member", &set.member)?,
            role: change::role_from_wire("set_role.role", set.role)?,
        },
        Wire::SetRetention(set) => Command::SetRetention {
            by: convert::user("set_retention.by", &set.by)?,
            retention: change::retention_from_wire(set.seconds),
        },
        Wire::ClearHistory(clear) => Command::ClearHistory {
            user: convert::user("clear_history.user", &clear.user)?,
            up_to: Seq(clear.up_to),
        },
        Wire::MarkUnread(mark) => Command::MarkUnread {
            user: convert::user("mark_unread.user", &mark.user)?,
            marked: mark.marked,
        },
        Wire::DeleteMessage(delete) => {
            Command::Cleanup(CleanupCommand::DeleteMessage { seq: Seq(delete.seq) })
        }
        Wire::EraseReaction(erase) => Command::Cleanup(CleanupCommand::EraseReaction {
            user: convert::user("erase_reaction.user", &erase.user)?,
            seq: Seq(erase.seq),
            change: ChangeNumber(erase.change),
        }),
        Wire::CloseDirect(close) => Command::Cleanup(CleanupCommand::CloseDirect {
            user: convert::user("close_direct.user", &close.user)?,
        }),
        Wire::DeleteDirect(_) => Command::Cleanup(CleanupCommand::DeleteDirect),
        Wire::LeaveChannel(leave) => Command::Cleanup(CleanupCommand::LeaveChannel {
            user: convert::user("leave_channel.user", &leave.user)?,
        }),
        Wire::PurgeMembers(purge) => Command::Cleanup(CleanupCommand::PurgeMembers {
            members: users_from_wire("purge_members.members", &purge.members)?,
        }),
        Wire::RemoveDevice(remove) => Command::Cleanup(CleanupCommand::RemoveDevice {
            user: convert::user("remove_device.user", &remove.user)?,
            device: convert::device("remove_device.device", remove.device)?,
            cursor: remove.cursor.as_deref().map(row::decode_cursor).transpose()?,
            sender_state: remove
                .sender_state
                .as_deref()
                .map(row::decode_sender_state)
                .transpose()?,
        }),
        Wire::MarkExpired(mark) => Command::MarkExpired { up_to: Seq(mark.up_to) },
        Wire::Expire(expire) => Command::Expire {
            up_to: Seq(expire.up_to),
            cluster_retention: change::retention_from_wire(expire.cluster_retention_seconds),
        },
        Wire::ConfirmInBackground(confirm) => Command::ConfirmInBackground {
            user: convert::user("confirm_in_background.user", &confirm.user)?,
            device: convert::device("confirm_in_background.device", confirm.device)?,
            seq: Seq(confirm.seq),
        },
        Wire::ConfirmChanges(confirm) => Command::ConfirmChanges {
            user: convert::user("confirm_changes.user", &confirm.user)?,
            device: convert::device("confirm_changes.device", confirm.device)?,
            change: ChangeNumber(confirm.change),
        },
    };
    Ok((id, command))
}

fn change_message_from_wire(change: log::ChangeMessage) -> Result<ChangeMessage, DecodeError> {
    use log::change_message::Op as Wire;
    Ok(ChangeMessage {
        by: convert::user("change_message.by", &change.by)?,
        device: convert::device("change_message.device", change.device)?,
        change_id: convert::message_id("change_message.change_id", &change.change_id)?,
        seq: Seq(change.seq),
        op: match change.op.ok_or_else(|| DecodeError::missing("change_message.op"))? {
            Wire::Edit(text) => MessageOp::edit(text),
            Wire::EditMetadata(frames::Edited { text, metadata, .. }) => {
                let metadata = change::metadata_from_wire("change_message.metadata", metadata)?;
                MessageOp::Edit(MessageEdit { text, metadata })
            }
            Wire::Delete(_) => MessageOp::Delete,
            Wire::Pin(pinned) => MessageOp::Pin(pinned),
            Wire::React(reaction) => MessageOp::React(reaction),
        },
    })
}

fn send_from_wire(send: log::SendMessage) -> Result<SendMessage, DecodeError> {
    let receiver = match send.receiver.as_str() {
        "" => None,
        receiver => Some(convert::user("send_message.receiver", receiver)?),
    };
    Ok(SendMessage {
        sender: convert::user("send_message.sender", &send.sender)?,
        device: convert::device("send_message.device", send.device)?,
        receiver,
        order: convert::order(send.order),
        predecessor: send.predecessor.map(Fingerprint),
        message_id: convert::message_id("send_message.message_id", &send.message_id)?,
        body: convert::salted_body("send_message.body", send.body, &send.salt)?,
        grant_epoch: GrantEpoch(send.grant_epoch),
    })
}

fn users_from_wire(field: &'static str, names: &[String]) -> Result<BTreeSet<UserId>, DecodeError> {
    names.iter().map(|name| convert::user(field, name)).collect()
}

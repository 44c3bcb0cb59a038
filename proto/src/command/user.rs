//! Encoding of commands for users.

use std::collections::BTreeMap;

use bytes::Bytes;
use chat::{
    AddressDigest, ChangeNumber, ConversationId, DeviceId, PushCommand, Seq, SummaryUpdate,
    Timestamp, UserCommand, UserId,
};
use prost::Message as _;

use super::push;
use crate::log::{self, user_command::Command as Wire};
use crate::{DecodeError, convert, row};

/// Encodes a command for the record of `user`.
pub fn encode_user_command(user: &UserId, command: &UserCommand) -> Bytes {
    let command =
        log::UserCommand { user: user.as_str().to_owned(), command: Some(to_wire(command)) };
    let command = log::command::Command::User(command);
    log::Command { command: Some(command) }.encode_to_vec().into()
}

#[allow(clippy::too_many_lines, reason = "one match arm per variant")]
fn to_wire(command: &UserCommand) -> Wire {
    match command {
        UserCommand::Create { password_hash, origin } => Wire::Create(log::CreateUser {
            password_hash: password_hash.clone(),
            issuer: convert::issuer_field(origin),
            provisioned: *origin == chat::AccountOrigin::Backend,
        }),
        UserCommand::Provision { application_issuer, update } => {
            Wire::Provision(log::ProvisionUser {
                application_issuer: application_issuer.clone(),
                display_name: update.display_name.clone(),
                custom: update
                    .custom
                    .as_ref()
                    .map(|custom| convert::custom_text(custom.as_ref()).to_owned()),
                password_hash: update.password_hash.clone(),
            })
        }
        UserCommand::CreateSuspended => Wire::CreateSuspended(crate::frames::Empty {}),
        UserCommand::MintSession { device, name, refresh_digest, start_seqs, list_start } => {
            Wire::MintSession(log::MintSession {
                device: device.0,
                device_name: name.clone(),
                refresh_digest: Bytes::copy_from_slice(&refresh_digest.0),
                starts: starts_to_wire(start_seqs),
                list_start: list_start.as_ref().map(row::list_start_to_wire),
            })
        }
        UserCommand::SignOut { password_hash } => {
            Wire::SignOut(log::SignOut { password_hash: password_hash.clone() })
        }
        UserCommand::Suspend { suspended } => Wire::Suspend(log::Suspend { suspended: *suspended }),
        UserCommand::SetIssuerName(claim) => Wire::SetIssuerName(claim.into()),
        UserCommand::RecordUndatedToken(token) => {
            Wire::RecordUndatedToken(row::undated_to_wire(&(*token, Timestamp(0))))
        }
        UserCommand::OpenSession {
            password_hash,
            address,
            device,
            name,
            refresh_digest: refresh,
            start_seqs: starts,
            list_start,
        } => Wire::OpenSession(log::OpenSession {
            password_hash: password_hash.clone(),
            address_digest: address.0,
            device: device.0,
            device_name: name.clone(),
            refresh_digest: Bytes::copy_from_slice(&refresh.0),
            starts: starts_to_wire(starts),
            list_start: list_start.as_ref().map(row::list_start_to_wire),
        }),
        UserCommand::RefreshSession { device, old, new } => {
            Wire::RefreshSession(log::RefreshSession {
                device: device.0,
                old_digest: Bytes::copy_from_slice(&old.0),
                new_digest: Bytes::copy_from_slice(&new.0),
            })
        }
        UserCommand::EndSession { device } => {
            Wire::EndSession(log::EndSession { device: device.0 })
        }
        UserCommand::AddToList { conversation, to, joined, is_unsolicited, adder } => {
            let (peer, group) = convert::list_target_fields(to);
            let conversation = convert::conversation_bytes(*conversation);
            let joined = joined.0;
            let is_unsolicited = *is_unsolicited;
            let (adder, is_channel) = crate::adder::to_fields(*adder);
            Wire::AddToList(log::AddToList {
                conversation,
                peer,
                group,
                joined,
                is_unsolicited,
                adder,
                is_channel,
            })
        }
        UserCommand::WakeEntry { conversation, wake } => {
            let conversation = convert::conversation_bytes(*conversation);
            Wire::WakeEntry(log::WakeEntry { conversation, wake: wake.0 })
        }
        UserCommand::UpdateSummary { conversation, update } => {
            Wire::UpdateSummary(summary_update_to_wire(*conversation, update))
        }
        UserCommand::RemoveFromList { conversation, left } => {
            let conversation = convert::conversation_bytes(*conversation);
            Wire::RemoveFromList(log::RemoveFromList { conversation, left: left.0 })
        }
        UserCommand::SetNotifications { conversation, level, last_seq } => {
            Wire::SetMuted(log::SetMuted {
                conversation: convert::conversation_bytes(*conversation),
                muted: *level == chat::NotificationLevel::None,
                mentions_only: *level == chat::NotificationLevel::Mentions,
                last_seq: last_seq.0,
            })
        }
        UserCommand::SetListFlag { conversation, flag, on } => {
            Wire::SetListFlag(log::SetListFlag {
                conversation: convert::conversation_bytes(*conversation),
                is_archive: *flag == chat::ListFlag::Archived,
                on: *on,
            })
        }
        UserCommand::DiscardSummary { conversation } => {
            Wire::DiscardSummary(convert::conversation_bytes(*conversation))
        }
        UserCommand::RecordParticipation { conversation } => {
            Wire::RecordParticipation(convert::conversation_bytes(*conversation))
        }
        UserCommand::Rewind { conversation, last_seq } => Wire::Rewind(log::DeviceStart {
            conversation: convert::conversation_bytes(*conversation),
            seq: last_seq.0,
        }),
        UserCommand::ListBlock { other, entry } => {
            Wire::ListBlock(row::list_block_to_wire(other, *entry))
        }
        UserCommand::HidePresence { hidden } => {
            Wire::HidePresence(log::HidePresence { hidden: *hidden })
        }
        UserCommand::Configure { hide_read } => {
            Wire::Configure(log::Configure { hide_read: *hide_read })
        }
        UserCommand::MarkSeen { at, device } => {
            let device = device.map_or(0, |device| device.0);
            Wire::MarkSeen(log::MarkSeen { at_ms: at.0, device })
        }
        UserCommand::ChangePassword { old, new, keep } => {
            Wire::ChangePassword(log::ChangePassword {
                old_hash: old.clone(),
                new_hash: new.clone(),
                keep: keep.0,
            })
        }
        UserCommand::SetProfile { display_name } => {
            Wire::SetProfile(log::SetProfile { display_name: display_name.clone() })
        }
        UserCommand::AdmitDevice {
            issuer,
            is_application,
            device,
            name,
            issued_at,
            start_seqs: starts,
            list_start,
        } => Wire::AdmitDevice(log::AdmitDevice {
            issuer: issuer.clone(),
            is_application: *is_application,
            device: device.0,
            device_name: name.clone(),
            issued_at_ms: issued_at.0,
            starts: starts_to_wire(starts),
            list_start: list_start.as_ref().map(row::list_start_to_wire),
        }),
        UserCommand::SetKeyPackage { device, key_package } => {
            let key_package = Bytes::copy_from_slice(key_package);
            Wire::SetKeyPackage(log::SetKeyPackage { device: device.0, key_package })
        }
        UserCommand::SetAvatar { image } => {
            Wire::SetAvatar(log::SetAvatar { image: Bytes::copy_from_slice(image) })
        }
        UserCommand::Delete { erase } => Wire::DeleteUser(log::DeleteUser { erase: *erase }),
        UserCommand::FinishCleanup { requested, ended_up_to } => {
            let requested = *requested;
            let ended_up_to_ms = ended_up_to.0;
            Wire::FinishCleanup(log::FinishCleanup { requested, ended_up_to_ms })
        }
        UserCommand::Push { push, command } => push::to_wire(*push, command),
    }
}

/// Validates and converts a user command, and returns it with the user's id.
#[allow(clippy::too_many_lines, reason = "one match arm per variant")]
pub(super) fn from_wire(command: log::UserCommand) -> Result<(UserId, UserCommand), DecodeError> {
    let decoded = match command.command.ok_or_else(|| DecodeError::missing("command.command"))? {
        Wire::Create(create) => UserCommand::Create {
            password_hash: create.password_hash,
            origin: convert::account_origin(create.issuer, create.provisioned),
        },
        Wire::Provision(provision) => provision_from_wire(provision)?,
        Wire::CreateSuspended(_) => UserCommand::CreateSuspended,
        Wire::MintSession(mint) => mint_session_from_wire(mint)?,
        Wire::SignOut(log::SignOut { password_hash }) => UserCommand::SignOut { password_hash },
        Wire::Suspend(log::Suspend { suspended }) => UserCommand::Suspend { suspended },
        Wire::SetIssuerName(claim) => UserCommand::SetIssuerName(claim.into()),
        Wire::RecordUndatedToken(token) => {
            UserCommand::RecordUndatedToken(row::undated_from_wire(&token).0)
        }
        Wire::OpenSession(open) => open_session_from_wire(open)?,
        Wire::RefreshSession(refresh) => UserCommand::RefreshSession {
            device: convert::device("refresh_session.device", refresh.device)?,
            old: convert::digest("refresh_session.old_digest", &refresh.old_digest)?,
            new: convert::digest("refresh_session.new_digest", &refresh.new_digest)?,
        },
        Wire::EndSession(end) => {
            UserCommand::EndSession { device: convert::device("end_session.device", end.device)? }
        }
        Wire::AddToList(add) => UserCommand::AddToList {
            conversation: convert::conversation("add_to_list.conversation", &add.conversation)?,
            to: convert::list_target("add_to_list.to", &add.peer, &add.group)?,
            joined: ChangeNumber(add.joined),
            is_unsolicited: add.is_unsolicited,
            adder: crate::adder::from_fields("add_to_list.adder", &add.adder, add.is_channel)?,
        },
        Wire::WakeEntry(wake) => UserCommand::WakeEntry {
            conversation: convert::conversation("wake_entry.conversation", &wake.conversation)?,
            wake: chat::WakeId(wake.wake),
        },
        Wire::UpdateSummary(update) => summary_update_from_wire(&update)?,
        Wire::RemoveFromList(remove) => UserCommand::RemoveFromList {
            conversation: convert::conversation(
                "remove_from_list.conversation",
                &remove.conversation,
            )?,
            left: ChangeNumber(remove.left),
        },
        Wire::SetMuted(set) => UserCommand::SetNotifications {
            conversation: convert::conversation("set_muted.conversation", &set.conversation)?,
            level: chat::NotificationLevel::from_flags(set.muted, set.mentions_only),
            last_seq: Seq(set.last_seq),
        },
        Wire::SetListFlag(set) => UserCommand::SetListFlag {
            conversation: convert::conversation("set_list_flag.conversation", &set.conversation)?,
            flag: if set.is_archive { chat::ListFlag::Archived } else { chat::ListFlag::Pinned },
            on: set.on,
        },
        Wire::DiscardSummary(id) => UserCommand::DiscardSummary {
            conversation: convert::conversation("discard_summary", &id)?,
        },
        Wire::RecordParticipation(id) => UserCommand::RecordParticipation {
            conversation: convert::conversation("record_participation", &id)?,
        },
        Wire::Rewind(start) => UserCommand::Rewind {
            conversation: convert::conversation("rewind.conversation", &start.conversation)?,
            last_seq: Seq(start.seq),
        },
        Wire::ListBlock(update) => {
            let (other, entry) = row::list_block_from_wire(&update)?;
            UserCommand::ListBlock { other, entry }
        }
        Wire::HidePresence(hide) => UserCommand::HidePresence { hidden: hide.hidden },
        Wire::Configure(configure) => UserCommand::Configure { hide_read: configure.hide_read },
        Wire::MarkSeen(seen) => UserCommand::MarkSeen {
            at: Timestamp(seen.at_ms),
            device: (seen.device > 0).then_some(DeviceId(seen.device)),
        },
        Wire::ChangePassword(change) => UserCommand::ChangePassword {
            old: change.old_hash,
            new: change.new_hash,
            keep: convert::device("change_password.keep", change.keep)?,
        },
        Wire::SetProfile(profile) => UserCommand::SetProfile { display_name: profile.display_name },
        Wire::AdmitDevice(admit) => UserCommand::AdmitDevice {
            device: convert::device("admit_device.device", admit.device)?,
            issued_at: Timestamp(admit.issued_at_ms),
            start_seqs: starts_from_wire("admit_device.starts", &admit.starts)?,
            list_start: admit.list_start.as_ref().map(row::list_start_from_wire).transpose()?,
            name: admit.device_name,
            issuer: admit.issuer,
            is_application: admit.is_application,
        },
        Wire::SetKeyPackage(set) => UserCommand::SetKeyPackage {
            device: convert::device("set_key_package.device", set.device)?,
            key_package: set.key_package.into(),
        },
        Wire::SetAvatar(set) => UserCommand::SetAvatar { image: set.image.into() },
        Wire::DeleteUser(delete) => UserCommand::Delete { erase: delete.erase },
        Wire::FinishCleanup(finish) => UserCommand::FinishCleanup {
            requested: finish.requested,
            ended_up_to: Timestamp(finish.ended_up_to_ms),
        },
        Wire::AddPush(add) => push::add_from_wire(add)?,
        Wire::RemovePush(remove) => {
            push::user_command("remove_push.push", remove.push, PushCommand::Remove)?
        }
        Wire::NotifyPush(notify) => push::notify_from_wire(notify)?,
        Wire::MarkPushed(mark) => push::mark_from_wire(mark)?,
        Wire::GiveUpPush(give_up) => push::give_up_from_wire(give_up)?,
        Wire::ReplayPush(log::ReplayPush { push, from }) => {
            push::user_command("replay_push.push", push, PushCommand::Replay { from })?
        }
        Wire::RetryDeadLetter(log::RetryDeadLetter { push, number }) => push::user_command(
            "retry_dead_letter.push",
            push,
            PushCommand::RetryDeadLetter { number },
        )?,
        Wire::DiscardDeadLetter(log::DiscardDeadLetter { push, number }) => push::user_command(
            "discard_dead_letter.push",
            push,
            PushCommand::DiscardDeadLetter { number },
        )?,
    };
    Ok((convert::user("command.user", &command.user)?, decoded))
}

fn open_session_from_wire(open: log::OpenSession) -> Result<UserCommand, DecodeError> {
    Ok(UserCommand::OpenSession {
        device: convert::device("open_session.device", open.device)?,
        refresh_digest: convert::digest("open_session.refresh_digest", &open.refresh_digest)?,
        start_seqs: starts_from_wire("open_session.starts", &open.starts)?,
        list_start: open.list_start.as_ref().map(row::list_start_from_wire).transpose()?,
        name: open.device_name,
        password_hash: open.password_hash,
        address: AddressDigest(open.address_digest),
    })
}

fn provision_from_wire(provision: log::ProvisionUser) -> Result<UserCommand, DecodeError> {
    let log::ProvisionUser { application_issuer, display_name, custom, password_hash } = provision;
    let custom = custom.map(|text| convert::custom_field("provision.custom", &text)).transpose()?;
    let update = chat::AccountUpdate { display_name, custom, password_hash };
    Ok(UserCommand::Provision { application_issuer, update })
}

fn mint_session_from_wire(mint: log::MintSession) -> Result<UserCommand, DecodeError> {
    Ok(UserCommand::MintSession {
        device: convert::device("mint_session.device", mint.device)?,
        refresh_digest: convert::digest("mint_session.refresh_digest", &mint.refresh_digest)?,
        start_seqs: starts_from_wire("mint_session.starts", &mint.starts)?,
        list_start: mint.list_start.as_ref().map(row::list_start_from_wire).transpose()?,
        name: mint.device_name,
    })
}

fn summary_update_to_wire(id: ConversationId, update: &SummaryUpdate) -> log::UpdateSummary {
    let cursors = update.cursors.iter().map(|(device, (delivered, change))| log::DeviceCursor {
        device: device.0,
        delivered: delivered.0,
        change: change.0,
    });
    log::UpdateSummary {
        conversation: convert::conversation_bytes(id),
        summary: Some(update.summary.into()),
        tags: crate::group_settings::tags_to_wire(&update.tags),
        joined: update.joined.0,
        skipped: update.skipped.0,
        last_change: update.last_change.0,
        last_change_after: update.last_change_after.0,
        cursors: cursors.collect(),
        entry_version: update.entry_version.map(|version| version.0),
    }
}

fn summary_update_from_wire(wire: &log::UpdateSummary) -> Result<UserCommand, DecodeError> {
    let cursor = |cursor: &log::DeviceCursor| {
        let device = convert::device("update_summary.cursors", cursor.device)?;
        Ok((device, (Seq(cursor.delivered), ChangeNumber(cursor.change))))
    };
    let summary = wire.summary.ok_or_else(|| DecodeError::missing("update_summary.summary"))?;
    let update = SummaryUpdate {
        entry_version: wire.entry_version.map(chat::ListVersion),
        summary: summary.into(),
        tags: crate::group_settings::tags_from_wire("update_summary.tags", &wire.tags)?,
        joined: ChangeNumber(wire.joined),
        skipped: Seq(wire.skipped),
        last_change: ChangeNumber(wire.last_change),
        last_change_after: Seq(wire.last_change_after),
        cursors: wire.cursors.iter().map(cursor).collect::<Result<_, DecodeError>>()?,
    };
    let conversation = convert::conversation("update_summary.conversation", &wire.conversation)?;
    Ok(UserCommand::UpdateSummary { conversation, update })
}

fn starts_to_wire(starts: &BTreeMap<ConversationId, Seq>) -> Vec<log::DeviceStart> {
    let start = |(id, seq): (&ConversationId, &Seq)| log::DeviceStart {
        conversation: convert::conversation_bytes(*id),
        seq: seq.0,
    };
    starts.iter().map(start).collect()
}

fn starts_from_wire(
    field: &'static str,
    starts: &[log::DeviceStart],
) -> Result<BTreeMap<ConversationId, Seq>, DecodeError> {
    let start = |start: &log::DeviceStart| {
        Ok((convert::conversation(field, &start.conversation)?, Seq(start.seq)))
    };
    starts.iter().map(start).collect()
}

//! Encoding of commands for asset records, storage accounting and conversation grant epochs.

use bytes::Bytes;
use chat::{
    AssetCommand, AssetId, ConversationId, GrantEpoch, Holder, StorageCommand, Timestamp,
    UsageReport, UserId,
};
use prost::Message as _;

use super::Command;
use crate::log::{self, asset_command::Command as Wire};
use crate::{DecodeError, convert, row};

/// Encodes a command for the record of `asset`.
pub fn encode_asset_command(asset: AssetId, command: &AssetCommand) -> Bytes {
    encode(
        asset,
        match command {
            AssetCommand::Create { owner, size, sha256, name, media_type, holders } => {
                Wire::Create(log::CreateAsset {
                    owner: owner.as_str().to_owned(),
                    size: *size,
                    sha256: Bytes::copy_from_slice(&sha256.0),
                    name: name.clone(),
                    media_type: media_type.clone(),
                    holders: holders.iter().map(|holder| holder.0).collect(),
                })
            }
            AssetCommand::Grant { conversation, by, grant_epoch } => Wire::Grant(log::GrantAsset {
                conversation: convert::conversation_bytes(*conversation),
                by: by.as_str().to_owned(),
                grant_epoch: grant_epoch.0,
            }),
            AssetCommand::Revoke { conversation, below } => Wire::Revoke(log::RevokeAsset {
                conversation: convert::conversation_bytes(*conversation),
                below: below.0,
            }),
            AssetCommand::AddHolder { holder } => {
                Wire::AddHolder(log::AddHolder { holder: holder.0 })
            }
            AssetCommand::SetHold { report, is_held } => {
                Wire::SetHold(log::SetHold { report: *report, is_held: *is_held })
            }
            AssetCommand::DeleteByOwner { by } => {
                Wire::DeleteByOwner(log::DeleteAssetByOwner { by: by.as_str().to_owned() })
            }
            AssetCommand::Delete { created_before } => {
                Wire::Delete(log::DeleteAsset { created_before_ms: created_before.0 })
            }
        },
    )
}

/// Encodes a command that charges `asset` to the storage quota of `user`, or releases it.
pub fn encode_storage_command(user: &UserId, asset: AssetId, command: &StorageCommand) -> Bytes {
    let user = user.as_str().to_owned();
    encode(
        asset,
        match *command {
            StorageCommand::Reserve { size, limit } => {
                Wire::Reserve(log::ReserveStorage { user, size, limit })
            }
            StorageCommand::Release => Wire::Release(log::ReleaseStorage { user }),
        },
    )
}

fn encode(asset: AssetId, command: Wire) -> Bytes {
    let asset = Bytes::copy_from_slice(asset.as_bytes());
    let command = log::AssetCommand { asset, command: Some(command) };
    let command = log::command::Command::Asset(command);
    log::Command { command: Some(command) }.encode_to_vec().into()
}

pub(super) fn encode_report_usage(user: &UserId, id: ConversationId, report: UsageReport) -> Bytes {
    let command = log::command::Command::ReportUsage(log::ReportUsage {
        user: user.as_str().to_owned(),
        conversation: convert::conversation_bytes(id),
        report: Some(row::usage_report_to_wire(report)),
    });
    log::Command { command: Some(command) }.encode_to_vec().into()
}

pub(super) fn report_usage_from_wire(usage: &log::ReportUsage) -> Result<Command, DecodeError> {
    let report = usage.report.ok_or_else(|| DecodeError::missing("report_usage.report"))?;
    Ok(Command::ReportUsage {
        user: convert::user("report_usage.user", &usage.user)?,
        conversation: convert::conversation("report_usage.conversation", &usage.conversation)?,
        report: row::usage_report_from_wire(report),
    })
}

/// Encodes a [`Command::RaiseGrantEpoch`].
pub fn encode_raise_grant_epoch(conversation: ConversationId, to: GrantEpoch) -> Bytes {
    let conversation = convert::conversation_bytes(conversation);
    let command =
        log::command::Command::RaiseGrantEpoch(log::RaiseGrantEpoch { conversation, to: to.0 });
    log::Command { command: Some(command) }.encode_to_vec().into()
}

pub(super) fn raise_grant_epoch_from_wire(
    raise: &log::RaiseGrantEpoch,
) -> Result<Command, DecodeError> {
    let conversation =
        convert::conversation("raise_grant_epoch.conversation", &raise.conversation)?;
    Ok(Command::RaiseGrantEpoch { conversation, to: GrantEpoch(raise.to) })
}

/// Validates and converts an asset or storage command.
pub(super) fn from_wire(command: log::AssetCommand) -> Result<Command, DecodeError> {
    let id = convert::asset("command.asset", &command.asset)?;
    let to_asset = |command| Ok(Command::Asset { id, command });
    let to_storage = |user: &str, command| {
        Ok(Command::Storage { user: convert::user("command.user", user)?, asset: id, command })
    };
    match command.command.ok_or_else(|| DecodeError::missing("command.command"))? {
        Wire::Create(create) => to_asset(AssetCommand::Create {
            owner: convert::user("create.owner", &create.owner)?,
            size: create.size,
            sha256: convert::digest("create.sha256", &create.sha256)?,
            name: create.name,
            media_type: create.media_type,
            holders: create.holders.into_iter().map(Holder).collect(),
        }),
        Wire::Grant(grant) => to_asset(AssetCommand::Grant {
            conversation: convert::conversation("grant.conversation", &grant.conversation)?,
            by: convert::user("grant.by", &grant.by)?,
            grant_epoch: GrantEpoch(grant.grant_epoch),
        }),
        Wire::Revoke(revoke) => to_asset(AssetCommand::Revoke {
            conversation: convert::conversation("revoke.conversation", &revoke.conversation)?,
            below: GrantEpoch(revoke.below),
        }),
        Wire::AddHolder(add) => to_asset(AssetCommand::AddHolder { holder: Holder(add.holder) }),
        Wire::SetHold(log::SetHold { report, is_held }) => {
            to_asset(AssetCommand::SetHold { report, is_held })
        }
        Wire::Delete(delete) => {
            to_asset(AssetCommand::Delete { created_before: Timestamp(delete.created_before_ms) })
        }
        Wire::DeleteByOwner(delete) => to_asset(AssetCommand::DeleteByOwner {
            by: convert::user("delete_by_owner.by", &delete.by)?,
        }),
        Wire::Reserve(log::ReserveStorage { user, size, limit }) => {
            to_storage(&user, StorageCommand::Reserve { size, limit })
        }
        Wire::Release(release) => to_storage(&release.user, StorageCommand::Release),
    }
}

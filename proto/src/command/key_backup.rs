//! Encoding of the commands for a user's key backup.

use std::collections::BTreeMap;

use bytes::Bytes;
use chat::{BackupEntryId, KeyBackupCommand, UserId};
use prost::Message as _;

use super::Command;
use crate::log::key_backup_command::Command as Wire;
use crate::row::{backup_key_from_wire, backup_key_to_wire};
use crate::{DecodeError, convert, log};

pub(super) fn encode(user: &UserId, command: &KeyBackupCommand) -> Bytes {
    let wire = match command {
        KeyBackupCommand::Create { key_id, replaces } => Wire::Create(log::CreateKeyBackup {
            key_id: backup_key_to_wire(*key_id),
            replaces: replaces.map(backup_key_to_wire),
        }),
        KeyBackupCommand::Delete { key_id } => Wire::Delete(backup_key_to_wire(*key_id)),
        KeyBackupCommand::Update { key_id, entries, quota } => {
            let entries = entries.iter().map(|(id, data)| log::KeyBackupEntry {
                id: id.as_str().to_owned(),
                data: data.as_deref().map(Bytes::copy_from_slice),
            });
            Wire::Update(log::UpdateKeyBackup {
                key_id: backup_key_to_wire(*key_id),
                entries: entries.collect(),
                quota: *quota,
            })
        }
        KeyBackupCommand::Purge { generation, ids } => Wire::Purge(log::PurgeKeyBackup {
            generation: *generation,
            ids: ids.iter().map(|id| id.as_str().to_owned()).collect(),
        }),
    };
    let command = log::KeyBackupCommand { user: user.to_string(), command: Some(wire) };
    log::Command { command: Some(log::command::Command::KeyBackup(command)) }.encode_to_vec().into()
}

pub(super) fn from_wire(wire: log::KeyBackupCommand) -> Result<Command, DecodeError> {
    let user = convert::user("key_backup.user", &wire.user)?;
    let command = match wire.command.ok_or_else(|| DecodeError::missing("key_backup.command"))? {
        Wire::Create(create) => KeyBackupCommand::Create {
            key_id: backup_key_from_wire(&create.key_id)?,
            replaces: create.replaces.as_deref().map(backup_key_from_wire).transpose()?,
        },
        Wire::Delete(key_id) => KeyBackupCommand::Delete { key_id: backup_key_from_wire(&key_id)? },
        Wire::Update(update) => {
            let key_id = backup_key_from_wire(&update.key_id)?;
            let mut entries = BTreeMap::new();
            for entry in update.entries {
                entries.insert(entry_id(&entry.id)?, entry.data.map(Vec::from));
            }
            KeyBackupCommand::Update { key_id, entries, quota: update.quota }
        }
        Wire::Purge(purge) => KeyBackupCommand::Purge {
            generation: purge.generation,
            ids: purge.ids.iter().map(|id| entry_id(id)).collect::<Result<_, _>>()?,
        },
    };
    Ok(Command::KeyBackup { user, command })
}

fn entry_id(text: &str) -> Result<BackupEntryId, DecodeError> {
    BackupEntryId::parse(text).map_err(DecodeError::for_field("key_backup.id"))
}

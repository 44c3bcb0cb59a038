//! Applies the commands for assets, per-user storage usage and conversation grant epochs.
//!
//! These commands are rare compared with messages, so their rows are not cached between batches. A
//! command reads the value left by an earlier command of the same batch, or else the tables.

use std::collections::BTreeMap;

use chat::{
    Asset, AssetCharge, AssetCommand, AssetId, ConversationId, GrantEpoch, Outcome, StorageCommand,
    StorageUsage, Timestamp, UsageReport, UserId,
};
use proto::{keys, row};
use raft::FatalError;
use store::tables::{Batch, Tables};

use super::event::ShardEvent;
use super::executor::CommandExecutor;
use super::pending_batch::{PendingBatch, put_or_delete};
use super::prefetch::read_row;

/// The latest value of each row that the batch changed: asset rows, storage usage rows and grant
/// epoch rows.
#[derive(Default)]
pub(super) struct PendingAssetWrites {
    assets: BTreeMap<AssetId, Option<Asset>>,
    pub(super) usage: BTreeMap<UserId, StorageUsage>,
    charges: BTreeMap<(UserId, AssetId), Option<AssetCharge>>,
    reports: BTreeMap<(UserId, ConversationId), UsageReport>,
    grant_epochs: BTreeMap<ConversationId, GrantEpoch>,
}

impl PendingAssetWrites {
    pub(super) fn write_rows(&self, batch: &mut Batch) {
        for (id, asset) in &self.assets {
            put_or_delete(batch, keys::asset(*id), asset.as_ref().map(row::encode_asset));
        }
        for (user, storage) in &self.usage {
            let value =
                (*storage != StorageUsage::default()).then(|| row::encode_storage_usage(storage));
            put_or_delete(batch, keys::storage_usage(user), value);
        }
        for ((user, asset), charge) in &self.charges {
            let value = charge.as_ref().map(row::encode_storage_charge);
            put_or_delete(batch, keys::storage_charge(user, *asset), value);
        }
        for ((user, id), report) in &self.reports {
            batch.put(keys::usage_report(user, *id), row::encode_usage_report(*report));
        }
        for (id, grant_epoch) in &self.grant_epochs {
            batch.put(keys::grant_epoch(*id), row::encode_grant_epoch(*grant_epoch));
        }
    }
}

impl CommandExecutor {
    pub(super) fn apply_asset_command(
        &self,
        id: AssetId,
        at: Timestamp,
        command: &AssetCommand,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        let mut state = match pending.assets.assets.get(&id) {
            Some(state) => state.clone(),
            None => read_row(&*self.tables, &keys::asset(id), row::decode_asset)?,
        };
        let name_bytes = state.as_ref().map_or(0, |asset| asset.name.len());
        let applied = chat::apply_asset(&mut state, at, command);
        if state.is_none() {
            // The asset no longer exists. Count its file name as erased content, because the name
            // must be erased from the disk like the text of a deleted message.
            pending.erased_bytes += name_bytes as u64;
        }
        pending.is_no_op = !applied.changed;
        if applied.changed {
            pending.events.extend(state.is_none().then_some(ShardEvent::AssetDeleted(id)));
            pending.assets.assets.insert(id, state);
        }
        Ok(applied.outcome)
    }

    pub(super) fn apply_storage_command(
        &self,
        user: UserId,
        asset: AssetId,
        at: Timestamp,
        command: &StorageCommand,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        let writes = &mut pending.assets;
        let mut storage = self.storage_usage(&user, writes)?;
        let charge_key = (user, asset);
        let mut charge = match writes.charges.get(&charge_key) {
            Some(charge) => *charge,
            None => read_row(
                &*self.tables,
                &keys::storage_charge(&charge_key.0, asset),
                row::decode_storage_charge,
            )?,
        };
        let before = (storage, charge);
        let outcome = chat::apply_storage(&mut storage, &mut charge, at, command);
        pending.is_no_op = before == (storage, charge);
        if before != (storage, charge) {
            writes.usage.insert(charge_key.0.clone(), storage);
            writes.charges.insert(charge_key, charge);
        }
        Ok(outcome)
    }

    pub(super) fn apply_usage_report(
        &self,
        user: UserId,
        id: ConversationId,
        at: Timestamp,
        report: UsageReport,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        let writes = &mut pending.assets;
        let mut storage = self.storage_usage(&user, writes)?;
        let key = (user.clone(), id);
        let before = match writes.reports.get(&key) {
            Some(last) => *last,
            None => {
                read_row(&*self.tables, &keys::usage_report(&user, id), row::decode_usage_report)?
                    .unwrap_or_default()
            }
        };
        let mut last = before;
        let outcome = chat::apply_usage_report(&mut storage, &mut last, at, report);
        if last != before {
            writes.usage.insert(user, storage);
            writes.reports.insert(key, last);
        }
        Ok(outcome)
    }

    pub(super) fn storage_usage(
        &self,
        user: &UserId,
        writes: &PendingAssetWrites,
    ) -> Result<StorageUsage, FatalError> {
        if let Some(storage) = writes.usage.get(user) {
            return Ok(*storage);
        }
        let stored =
            read_row(&*self.tables, &keys::storage_usage(user), row::decode_storage_usage)?;
        Ok(stored.unwrap_or_default())
    }

    pub(super) fn apply_raise_grant_epoch(
        &self,
        id: ConversationId,
        at: Timestamp,
        to: GrantEpoch,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        let before = current_grant_epoch(&*self.tables, pending, id)?;
        let mut grant_epoch = before;
        let outcome = chat::raise_grant_epoch(&mut grant_epoch, at, to);
        if grant_epoch != before {
            pending.assets.grant_epochs.insert(id, grant_epoch);
        }
        Ok(outcome)
    }
}

/// Returns a conversation's grant epoch, including changes made by the pending batch.
pub(super) fn current_grant_epoch(
    tables: &dyn Tables,
    pending: &PendingBatch,
    id: ConversationId,
) -> Result<GrantEpoch, FatalError> {
    match pending.assets.grant_epochs.get(&id) {
        Some(grant_epoch) => Ok(*grant_epoch),
        None => {
            Ok(read_row(tables, &keys::grant_epoch(id), row::decode_grant_epoch)?
                .unwrap_or_default())
        }
    }
}

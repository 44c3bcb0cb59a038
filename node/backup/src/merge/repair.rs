//! Repairs the references between merged shards, whose copies are from different points in time.
//!
//! In a backup, a user's rows are never older than the conversations that refer to the user. After
//! a merge, they can be older or newer:
//!
//! - If they are older, accounts and conversation list entries may be missing. This pass adds them.
//! - If they are newer, the check that follows every restore handles them afterwards.
//!
//! The pass also adds the grants that give conversations access to the assets of their messages,
//! and collects the data of assets from the surviving nodes.

use std::collections::BTreeSet;

use bytes::Bytes;
use chat::limits::GRANTS_MAX;
use chat::{
    AccountOrigin, AccountState, Asset, AssetId, ChangeNumber, ConversationHead, ConversationId,
    ConversationKind, ConversationListEntry, Holder, ListTarget, Timestamp, UserId,
};
use cluster_config::{ClusterConfig, NodeId};
use proto::keys::{self, Key};
use proto::row::{self, Account};
use ring::digest::{Context, SHA256};
use runtime::disk::NodeStorage;
use shard::state::offline::put_row;
use store::tables::KeyRange;
use store::{BlobStore, StoreError};

use crate::Error;
use crate::rebuild::asset_holders;

/// Bytes of an asset that are copied at once.
const COPY_BYTES: u64 = 1 << 20;

/// What a merge changed to reconcile shards that were copied at different points in time.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct MergeRepairs {
    /// The members of conversations whose accounts were lost. Each now has a suspended account
    /// without a password, so that nobody else can register the id and read those conversations.
    pub suspended_users: BTreeSet<UserId>,
    /// The number of direct conversations that were added to a user's list again.
    pub list_entries: u64,
    /// The number of assets that were granted again to a conversation that references them.
    pub grants: u64,
    /// The number of references from messages to assets that members cannot download. Such an
    /// asset's record was lost, was deleted by its owner, or already has the maximum number of
    /// grants.
    pub attachments_unavailable: u64,
    /// The number of this node's assets whose data neither a survivor nor the backup had.
    pub assets_missing: u64,
    /// The number of this node's assets whose data is only in the old cluster's object store.
    pub assets_in_object_store: u64,
}

/// Repairs the references between the merged rows, in one pass over them. A row that cannot be
/// decoded is skipped, and left for the check after the restore to report.
pub(crate) struct Repairer<'a> {
    pub(crate) storage: &'a NodeStorage,
    /// The asset data of the survivors.
    pub(crate) sources: Vec<&'a BlobStore>,
    /// The config of the new cluster.
    pub(crate) config: &'a ClusterConfig,
    pub(crate) node: NodeId,
}

impl Repairer<'_> {
    /// Repairs all rows. Returns the time of the newest message.
    pub(crate) fn run(self, repairs: &mut MergeRepairs) -> Result<Timestamp, Error> {
        let range = keys::slot_range(0, chat::SLOTS);
        let mut rows = self.storage.tables.view(KeyRange::new(range.start, range.end))?;
        let mut last_at = Timestamp(0);
        while let Some((key, value)) = rows.next()? {
            match keys::parse(&key) {
                Ok(Key::Head(id)) => {
                    let Ok(head) = row::decode_head(&value) else { continue };
                    last_at = last_at.max(head.last_at);
                    self.ensure_listed(id, &head, repairs)?;
                }
                Ok(Key::Member(_, user) | Key::ChannelMember(_, user)) => {
                    self.ensure_account(&user, repairs)?;
                }
                Ok(Key::Attachment(id, asset, _)) => self.ensure_granted(id, asset, repairs)?,
                Ok(Key::Asset(id)) => self.collect_asset(id, repairs)?,
                _ => {}
            }
        }
        Ok(last_at)
    }

    /// Creates a suspended account for `user` if there is none. Returns the account's row.
    fn ensure_account(&self, user: &UserId, repairs: &mut MergeRepairs) -> Result<Bytes, Error> {
        let tables = &*self.storage.tables;
        let key = keys::user(user);
        if let Some(account) = tables.get(&key)? {
            return Ok(account);
        }
        let account = row::encode_account(&Account {
            origin: AccountOrigin::Backend,
            state: AccountState::Suspended,
            known_addresses: Vec::new(),
            password_hash: String::new(),
            created_at: Timestamp(0),
            last_seen: Timestamp(0),
            display_name: String::new(),
            avatar: None,
            custom: None,
            issuer_name: None,
            evicted_devices: [].into(),
            undated_tokens: chat::UndatedTokens::default(),
            signed_out_at: Timestamp(0),
            devices_last_seen: [].into(),
            cleanup: chat::Cleanup::default(),
        });
        put_row(tables, key, account.clone())?;
        repairs.suspended_users.insert(user.clone());
        Ok(account)
    }

    /// Adds a direct conversation to the lists of its users, unless they are deleted.
    fn ensure_listed(
        &self,
        id: ConversationId,
        head: &ConversationHead,
        repairs: &mut MergeRepairs,
    ) -> Result<(), Error> {
        let ConversationKind::Direct { low, high } = &head.kind else { return Ok(()) };
        let tables = &*self.storage.tables;
        for (user, peer) in [(low, high), (high, low)] {
            let account = row::decode_account(&self.ensure_account(user, repairs)?);
            let has_list = account.is_ok_and(|account| account.state != AccountState::Deleted);
            let key = keys::list_entry(user, id);
            if has_list && !head.deleted && tables.get(&key)?.is_none() {
                let to = ListTarget::Peer(peer.clone());
                let at = head.created_at;
                let entry = ConversationListEntry::new(to, at, ChangeNumber(0));
                for (key, value) in row::list_entry_rows(user, id, &entry) {
                    put_row(tables, key, value)?;
                }
                repairs.list_entries += 1;
            }
        }
        Ok(())
    }

    /// Grants an asset to a conversation in which a message references it, if that grant is
    /// missing. Without it, members could not download the asset, and the sweep could delete it as
    /// unsent.
    ///
    /// The grant can be missing for two reasons. If the copy of the asset's record is older than
    /// the copy of the conversation, the record may predate the grant. If the record is newer, the
    /// grant may have been revoked because the message was deleted in between.
    fn ensure_granted(
        &self,
        conversation: ConversationId,
        id: AssetId,
        repairs: &mut MergeRepairs,
    ) -> Result<(), Error> {
        match self.read_asset(id)? {
            Some(asset) if asset.grants.contains_key(&conversation) => {}
            Some(mut asset) if asset.grants.len() < GRANTS_MAX => {
                let tables = &*self.storage.tables;
                let grant_epoch = tables.get(&keys::grant_epoch(conversation))?;
                let grant_epoch =
                    grant_epoch.and_then(|grant_epoch| row::decode_grant_epoch(&grant_epoch).ok());
                asset.grants.insert(conversation, grant_epoch.unwrap_or_default());
                put_row(tables, keys::asset(id), row::encode_asset(&asset))?;
                repairs.grants += 1;
            }
            _ => repairs.attachments_unavailable += 1,
        }
        Ok(())
    }

    /// Reads the current record of an asset from the tables. The view that this pass iterates over
    /// does not show the changes that the pass has made.
    fn read_asset(&self, id: AssetId) -> Result<Option<Asset>, StoreError> {
        let record = self.storage.tables.get(&keys::asset(id))?;
        Ok(record.and_then(|record| row::decode_asset(&record).ok()))
    }

    /// Handles an asset that this node should hold, and ignores any other asset. It copies the
    /// asset's data from the first of `sources` that has it, and updates the holders in the asset's
    /// record.
    fn collect_asset(&self, id: AssetId, repairs: &mut MergeRepairs) -> Result<(), Error> {
        let holders = asset_holders(self.config, id.slot());
        if !holders.contains(&Holder(self.node.0)) {
            return Ok(());
        }
        let Some(mut asset) = self.read_asset(id)? else { return Ok(()) };
        let name = id.to_string();
        let target = &self.storage.blobs;
        let mut is_stored = target.open(&name)?.is_some();
        for source in &self.sources {
            is_stored = is_stored || copy_blob(source, target, &name, &asset)?;
        }
        if !is_stored && asset.holders.contains(&Holder::STORE) {
            repairs.assets_in_object_store += 1;
            asset.holders = [Holder::STORE].into();
        } else {
            repairs.assets_missing += u64::from(!is_stored);
            asset.holders = holders;
        }
        Ok(put_row(&*self.storage.tables, keys::asset(id), row::encode_asset(&asset))?)
    }
}

/// Copies the data of `asset`. Returns `false` if `source` has no intact copy.
fn copy_blob(
    source: &BlobStore,
    target: &BlobStore,
    name: &str,
    asset: &Asset,
) -> Result<bool, StoreError> {
    let blob = source.open(name).ok().flatten();
    let Some(blob) = blob.filter(|blob| blob.bytes() == asset.size) else { return Ok(false) };
    let mut writer = target.create(name)?;
    let mut hash = Context::new(&SHA256);
    for offset in (0..asset.size).step_by(COPY_BYTES as usize) {
        let length = COPY_BYTES.min(asset.size - offset) as usize;
        let Ok(bytes) = blob.read(offset, length) else { return Ok(false) };
        hash.update(&bytes);
        writer.append(&bytes)?;
    }
    let is_intact = hash.finish().as_ref() == asset.sha256.0;
    if is_intact {
        writer.finish()?;
    }
    Ok(is_intact)
}

//! Captures one backup of the whole cluster on a serving node.
//!
//! It reads each shard from the node's own replica if it has one, and otherwise from another
//! node's: see [`replicas`](super::replicas).
//!
//! The read order makes the backup consistent without stopping writes: **a reference is read before
//! its target.** For example, a conversation is read before the accounts of its members.
//!
//! 1. First pass: every shard's rows, each shard at one log index.
//! 2. Second pass: every shard's users and assets again, each at the same or a later index.
//! 3. The data of those assets.
//! 4. The metadata group (group 0).
//!
//! Both passes read only the rows that have changed since they were last copied; see `shard_copy`.
//!
//! Because of this order, the backup has these properties:
//!
//! * Every member of a conversation has an account.
//! * A shard's outbox sends updates to the conversation lists of users in other shards. If the
//!   backup shows an update as delivered, the user's list reflects it. An update that the backup
//!   shows as pending is sent again after a restore, and applying it twice is harmless.
//! * The key that signed a session's tokens is in group 0.
//! * A message's asset has a record, unless the message was erased since.
//!
//! The users' rows are read later than the conversations, so they may be newer. A restore
//! reconciles the resulting mismatches:
//!
//! * The seq at which a device starts to receive a conversation may lie beyond the messages in the
//!   backup.
//! * A push mark, which records how far a push registration has been notified, may be too high.
//! * A conversation list may lack a group that its user left after the first pass.
//! * A user's erasure may count as finished, although the backup still has their content.
//!
//! Each group is read linearizably, so the backup contains everything acknowledged before it
//! started.

mod asset_list;
mod segment;
mod shard_copy;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use assets::AssetService;
use bytes::{Bytes, BytesMut};
use chat::{Asset, AssetId};
use cluster_config::{ClusterConfig, GroupId, Shard};
use futures::stream::StreamExt as _;
use proto::backup::{
    AssetSection, BackupId, BackupTotals, Chunk, DataChunkRef, FORMAT_VERSION, GroupSection,
    Manifest, RereadStats, SCHEMA, StoredAsset,
};
use proto::keys::{self, Key};
use raft::{Group, Raft, RowReader};
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use shard::meta::config_watch::ClusterConfigWatch;
use tokio::time::sleep;

use self::asset_list::{AssetListBuilder, Step};
pub(crate) use self::shard_copy::{ShardViews, ViewRequest};
use self::shard_copy::{compact_and_save, copy_shard, refresh_users};
use super::Error;
use super::chunker::RowChunker;
use super::layers::Layers;
use super::replicas::{AppliedPosition, PAGE_BYTES, ShardReplicas};
use super::repository::{BackupRepository, PacedRepository};
use super::scrub::chunks::load_progress;

/// Size of the chunks into which asset data is split.
const DATA_CHUNK_BYTES: usize = 1 << 20;
/// How many times a read is attempted before the backup fails. With the retry interval between
/// them, the attempts last longer than an election.
pub(crate) const ATTEMPTS_MAX: u32 = 20;
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The inputs for capturing a backup or an archive segment.
pub(crate) struct BackupCapture {
    pub(crate) raft: Raft,
    pub(crate) replicas: ShardReplicas,
    pub(crate) tables: Arc<dyn store::tables::Tables>,
    pub(crate) config: Arc<ClusterConfig>,
    /// The current cluster config, to detect changes to `config` during the capture.
    pub(crate) configured: ClusterConfigWatch,
    pub(crate) assets: AssetService,
    pub(crate) node: u64,
    /// Read rate limit.
    pub(crate) bytes_per_second: u64,
}

/// The id and start time of a backup.
pub(crate) struct BackupStart {
    pub(crate) id: BackupId,
    pub(crate) at_ms: u64,
}

/// One of the two passes over each shard.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Pass {
    /// All rows.
    All,
    /// The users and assets that conversations refer to.
    Users,
}

impl Pass {
    /// Returns whether the pass copies the row with this key.
    pub(crate) fn includes(self, key: &[u8]) -> Result<bool, Error> {
        Ok(self == Self::All
            || is_user_row(&keys::parse(key).map_err(|error| undecodable_row(&error))?))
    }
}

impl BackupCapture {
    /// Writes the backup's chunks to `repo` and returns its manifest, which the caller must
    /// publish. `now_ms` reads the wall clock.
    pub(crate) async fn run(
        self,
        repo: &BackupRepository,
        start: BackupStart,
        now_ms: impl Fn() -> u64,
    ) -> Result<Manifest, Error> {
        let mut paced = PacedRepository::new(repo, self.bytes_per_second);
        let previous = paced.run(BackupRepository::newest_manifest).await?;
        let mut sections = Vec::with_capacity(1 + self.config.shards.len());
        self.check_shards()?;
        for (id, shard) in &self.config.shards {
            let copy =
                copy_shard(&self.replicas, &mut paced, *id, shard.slots.clone(), previous.as_ref());
            sections.push(Box::pin(copy).await?);
        }
        for section in &mut sections {
            Box::pin(refresh_users(&self.replicas, &mut paced, section)).await?;
        }
        let mut assets = Box::pin(self.capture_assets(&sections, previous, &mut paced)).await?;
        let scrubbed = paced.run(load_progress).await.unwrap_or_default();
        assets.reread = RereadStats { damaged: assets.reread.damaged, ..scrubbed };
        let viewed = self.meta_group_after_barrier().await?.view().await;
        let (state, rows) = viewed.map_err(|error| Error::Unavailable(error.to_string()))?;
        self.check_shards()?;
        let position = AppliedPosition::from_state(&state);
        sections.insert(0, copy_meta_rows(rows, position, &mut paced).await?);
        let manifest = self.base_manifest(start, now_ms(), repo);
        with_totals(Manifest { groups: sections, assets, ..manifest }, &mut paced).await
    }

    /// Returns a manifest with only the header fields set.
    fn base_manifest(
        &self,
        start: BackupStart,
        ended_at_ms: u64,
        repo: &BackupRepository,
    ) -> Manifest {
        Manifest {
            schema: SCHEMA.to_owned(),
            version: FORMAT_VERSION,
            id: start.id,
            cluster: self.config.cluster.to_string(),
            history_epoch: self.config.history_epoch,
            node: self.node,
            started_at_ms: start.at_ms,
            ended_at_ms,
            key: repo.key_id(),
            groups: Vec::new(),
            assets: AssetSection::default(),
            log: Vec::new(),
            totals: BackupTotals::default(),
        }
    }

    /// Returns the current cluster config, or fails if the shard layout or history epoch changed
    /// during the capture.
    ///
    /// If a shard was split in the meantime, it has fewer slots than the backup records for it, so
    /// the backup would be wrong. This check cannot miss a split: group 0 is read last and
    /// linearizably, so the config shows any split that has started.
    fn check_shards(&self) -> Result<Arc<ClusterConfig>, Error> {
        let current = self.configured.borrow().clone();
        current.filter(|current| same_shards(&self.config, current)).ok_or(Error::LayoutChanged)
    }

    /// Backs up the data of every asset whose record is in `sections`.
    ///
    /// The records are read from the backup itself. That avoids holding a view of the tables open
    /// during the copy, and guarantees that records and data match.
    async fn capture_assets(
        &self,
        sections: &[GroupSection],
        previous: Option<Manifest>,
        paced: &mut PacedRepository,
    ) -> Result<AssetSection, Error> {
        let previous = previous.map(|previous| previous.assets.layers).unwrap_or_default();
        let mut list = paced.run(move |repo| AssetListBuilder::new(repo, &previous)).await?;
        let mut sections: Vec<&GroupSection> = sections.iter().collect();
        sections.sort_by_key(|section| section.first_slot);
        for section in sections {
            let Some(rows) = &section.shard else { continue };
            let stored = rows.users.assets.clone();
            let mut records =
                paced.run(move |repo| Layers::load(repo, &stored)).await?.rows(&paced.repo);
            loop {
                let next;
                (next, list, records) =
                    paced.run(move |_| (list.next_to_copy(&mut records), list, records)).await;
                let Some(step) = next? else { break };
                let Step::Copy(id, asset) = step else { continue };
                list = self.capture_asset(id, *asset, list, paced).await?;
            }
        }
        finish_asset_list(list, paced).await
    }

    /// Returns the metadata group once its local replica has applied everything acknowledged before
    /// the call.
    async fn meta_group_after_barrier(&self) -> Result<Group, Error> {
        let stopped = || Error::Unavailable("the metadata group is not running".to_owned());
        let group = self.raft.group(GroupId::META).ok_or_else(stopped)?;
        read_barrier(&group).await?;
        Ok(group)
    }

    /// Copies an asset's data and adds it to the list.
    async fn capture_asset(
        &self,
        id: AssetId,
        asset: Asset,
        mut list: AssetListBuilder,
        paced: &mut PacedRepository,
    ) -> Result<AssetListBuilder, Error> {
        let chunks = self.copy_asset_data(id, &asset, paced).await?;
        // An asset that was deleted after its record was read does not count as missing.
        let is_missing = chunks.is_none() && !self.assets.is_known_absent(id).await;
        let stored = StoredAsset { asset: id, size: asset.size, sha256: asset.sha256, chunks };
        paced.run(move |_| list.add(&stored, is_missing).map(|()| list)).await
    }

    /// Copies an asset's data into chunks. Returns `None` if no node has an intact copy.
    async fn copy_asset_data(
        &self,
        id: AssetId,
        asset: &Asset,
        paced: &mut PacedRepository,
    ) -> Result<Option<Vec<DataChunkRef>>, Error> {
        let Ok(mut bytes) = self.assets.read_range(id, asset, 0..asset.size).await else {
            return Ok(None);
        };
        let mut data_chunks = Vec::new();
        let mut buffer = BytesMut::new();
        let mut hash = Context::new(&SHA256);
        loop {
            let received = match bytes.next().await {
                Some(Ok(received)) => Some(received),
                Some(Err(_)) => return Ok(None),
                None => None,
            };
            let ended = received.is_none();
            if let Some(received) = received {
                hash.update(&received);
                buffer.extend_from_slice(&received);
                paced.limiter.throttle(received.len()).await;
            }
            while let Some(data) = next_data_chunk(&mut buffer, ended, data_chunks.is_empty()) {
                let chunk = paced.run(|repo| repo.put(&Chunk::AssetData(data))).await?;
                data_chunks.push(chunk.into());
            }
            if ended {
                let intact = hash.finish().as_ref() == asset.sha256.0;
                return Ok(intact.then_some(data_chunks));
            }
        }
    }
}

async fn finish_asset_list(
    list: AssetListBuilder,
    paced: &mut PacedRepository,
) -> Result<AssetSection, Error> {
    let (section, layers) = paced.run(|_| list.finish()).await?;
    Ok(AssetSection { layers: compact_and_save(paced, layers).await?, ..section })
}

async fn with_totals(manifest: Manifest, paced: &mut PacedRepository) -> Result<Manifest, Error> {
    paced.run(move |repo| Ok(Manifest { totals: repo.totals(&manifest)?, ..manifest })).await
}

/// Splits the next data chunk off `buffer`, if one is ready.
///
/// Chunk boundaries do not depend on how the bytes arrived. Copying an asset again therefore yields
/// the same chunk names, so the new copy replaces a damaged one.
fn next_data_chunk(buffer: &mut BytesMut, ended: bool, is_first: bool) -> Option<Bytes> {
    // An empty asset has one empty chunk.
    let is_ready = buffer.len() >= DATA_CHUNK_BYTES || (ended && (is_first || !buffer.is_empty()));
    let length = buffer.len().min(DATA_CHUNK_BYTES);
    is_ready.then(|| buffer.split_to(length).freeze())
}

/// Copies all rows of the metadata group from one view. A full copy is affordable, because the
/// group's size does not depend on the number of messages.
async fn copy_meta_rows(
    mut view: Box<dyn RowReader>,
    position: AppliedPosition,
    paced: &mut PacedRepository,
) -> Result<GroupSection, Error> {
    let copy = move |repo: &BackupRepository| {
        let mut section = section_at(GroupId::META, &(0..0), &position, &position);
        let mut chunker = RowChunker::default();
        let put = |rows| repo.put(&Chunk::Rows(rows));
        while let Some(rows) = view.next_chunk(PAGE_BYTES)? {
            for (key, value) in rows {
                let value_bytes = value.len();
                section.rows += 1;
                section
                    .chunks
                    .extend(chunker.push((key, value), value_bytes).map(put).transpose()?);
            }
        }
        section.chunks.extend(chunker.finish().map(put).transpose()?);
        Ok(section)
    };
    paced.run(copy).await
}

/// Returns whether the row belongs to a user or an asset. Conversations refer to such rows, so a
/// backup reads them again in its second pass.
fn is_user_row(key: &Key) -> bool {
    match key {
        Key::User(_)
        | Key::Device(..)
        | Key::ListEntry(..)
        | Key::ListIndex(..)
        | Key::ListTag(..)
        | Key::ListChange(..)
        | Key::DeviceBacklog(..)
        | Key::ListHead(_)
        | Key::FormerListEntry(..)
        | Key::PendingCleanup(_)
        | Key::BlockListEntry(..)
        | Key::Settings(_)
        | Key::Avatar(_)
        | Key::NameClaim(_)
        | Key::Asset(_)
        | Key::StorageUsage(_)
        | Key::StorageCharge(..)
        | Key::KeyBackup(_)
        | Key::KeyBackupEntry(..)
        | Key::UsageReport(..)
        | Key::PushClaim(_)
        | Key::PushUser(_)
        | Key::PushRegistration(..)
        | Key::PushNotification(..)
        | Key::PushMark(..)
        | Key::DeadLetter(..) => true,
        Key::Head(_)
        | Key::Activity(_)
        | Key::UnreadBlock(..)
        | Key::Member(..)
        | Key::ChannelMember(..)
        | Key::ChannelAuthor(..)
        | Key::Blocks(_)
        | Key::Receipts(_)
        | Key::DormantMembers(_)
        | Key::Departure(..)
        | Key::Ban(..)
        | Key::Reply(..)
        | Key::GroupName(_)
        | Key::GroupTag(_)
        | Key::GroupAvatar(_)
        | Key::RevokedInvitations(..)
        | Key::Report(_)
        | Key::OpenReports(_)
        | Key::LastReport
        | Key::SenderState(..)
        | Key::Usage(..)
        | Key::Cursor(..)
        | Key::MemberHistory(..)
        | Key::Message(..)
        | Key::MessageRef(..)
        | Key::Attachment(..)
        | Key::Change(..)
        | Key::MessagePatch(..)
        | Key::EditedField(..)
        | Key::ChainCheckpoint(_)
        | Key::ChangeRef(..)
        | Key::Retention(_)
        | Key::GroupInfo(_)
        | Key::GroupCustom(_)
        | Key::GrantEpoch(_)
        | Key::Applied(_)
        | Key::Outbox(..)
        | Key::Feed(..)
        | Key::Webhooks
        | Key::Staging(..)
        | Key::Installing(_)
        | Key::Audit(_)
        | Key::ClusterConfig
        | Key::Scrub => false,
    }
}

/// Returns whether every shard has the same slots as before, no shard is being split, and the
/// history epoch is unchanged.
///
/// The history epoch matters because it changes when the cluster is forcibly recovered from a
/// single node. The same log index may then refer to a different entry.
fn same_shards(before: &ClusterConfig, now: &ClusterConfig) -> bool {
    let is_same = |(group, shard): (&GroupId, &Shard)| {
        let old = before.shards.get(group);
        shard.splitting.is_none() && old.is_some_and(|old| old.slots == shard.slots)
    };
    before.history_epoch == now.history_epoch
        && before.shards.len() == now.shards.len()
        && now.shards.iter().all(is_same)
}

/// Returns a group's section of the manifest, without any rows yet. The section records two log
/// indexes: where the conversations were read, and where the users and assets were read.
fn section_at(
    id: GroupId,
    slots: &Range<u16>,
    conversations: &AppliedPosition,
    users: &AppliedPosition,
) -> GroupSection {
    GroupSection {
        group: id.0,
        first_slot: slots.start,
        end_slot: slots.end,
        term: conversations.term,
        index: conversations.index,
        users_index: users.index,
        rows: 0,
        chunks: Vec::new(),
        shard: None,
    }
}

/// Waits until the local replica has applied everything acknowledged before the call, retrying
/// across elections.
async fn read_barrier(group: &Group) -> Result<(), Error> {
    let mut last_error = None;
    for _ in 0..ATTEMPTS_MAX {
        match group.ensure_linearizable().await {
            Ok(()) => return Ok(()),
            Err(error) => last_error = Some(error),
        }
        sleep(RETRY_INTERVAL).await;
    }
    let reason = last_error.map_or_else(String::new, |error| error.to_string());
    Err(Error::Unavailable(format!("linearizable read of group {} failed: {reason}", group.id())))
}

fn undecodable_row(error: &proto::DecodeError) -> Error {
    Error::Fatal(raft::FatalError::new(format!("cannot decode a row on this node: {error}")))
}

#[cfg(test)]
mod tests {
    use cluster_config::{
        Addresses, AdmissionState, ClusterId, Command, NodeId, NodeSpec, TokenKey, apply,
    };

    use super::*;

    #[test]
    fn asset_chunk_boundaries_do_not_depend_on_read_sizes() {
        let lengths = |bytes: usize, read_size: usize| {
            let mut buffer = BytesMut::new();
            let mut lengths = Vec::new();
            let mut remaining = bytes;
            loop {
                let read_bytes = remaining.min(read_size);
                remaining -= read_bytes;
                buffer.resize(buffer.len() + read_bytes, 0);
                while let Some(data) =
                    next_data_chunk(&mut buffer, remaining == 0, lengths.is_empty())
                {
                    lengths.push(data.len());
                }
                if remaining == 0 {
                    return lengths;
                }
            }
        };
        for read_size in [1000, 256 << 10, 3 * DATA_CHUNK_BYTES] {
            assert_eq!(
                lengths(2 * DATA_CHUNK_BYTES + 5, read_size),
                [DATA_CHUNK_BYTES, DATA_CHUNK_BYTES, 5]
            );
            assert_eq!(lengths(DATA_CHUNK_BYTES, read_size), [DATA_CHUNK_BYTES]);
            assert_eq!(lengths(0, read_size), [0]);
        }
    }

    #[test]
    fn shard_split_or_recovery_invalidates_a_running_backup() {
        let at = || "h:1".to_owned();
        let addresses = Addresses { client: at(), peer: at(), operations: at() };
        let bootstrap = Command::Bootstrap {
            open_registration: false,
            cluster: ClusterId::parse("demo").expect("valid"),
            nodes: [(NodeId(1), NodeSpec { addresses, zone: None, weight: 1 })].into(),
            shards: 2,
            replication: 1,
            token_key: TokenKey { id: 1, seed: [1; 32], created_at_ms: 0, retired: false },
            admission: AdmissionState::default(),
        };
        let mut config = None;
        apply(&mut config, 0, "", &bootstrap);
        let original = config.clone().expect("bootstrapped");
        let group = GroupId(2);
        let to = GroupId(3);
        let frozen = Command::FreezeShard { group, frozen: true };
        let mut other = config.clone();
        apply(&mut other, 0, "", &frozen);
        assert!(
            same_shards(&original, &other.expect("bootstrapped")),
            "freezing a shard moves no slots"
        );
        let recovered = ClusterConfig { history_epoch: 1, ..original.clone() };
        assert!(
            !same_shards(&original, &recovered),
            "a recovery may have replaced the end of a log"
        );
        let slots = 9000..16_384;
        apply(&mut config, 0, "", &Command::SplitShard { group, slots, if_epoch: 1 });
        let splitting = config.clone().expect("bootstrapped");
        assert!(
            !same_shards(&original, &splitting),
            "the shard may have applied the split already"
        );
        assert!(!same_shards(&splitting, &splitting), "it is unknown which slots were read");
        apply(&mut config, 0, "", &Command::FinishSplit { group, to });
        let split = config.expect("bootstrapped");
        assert!(!same_shards(&original, &split) && !same_shards(&splitting, &split));
        assert!(same_shards(&split, &split));
    }
}

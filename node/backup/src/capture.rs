//! Captures one backup of the whole cluster on a serving node. It reads each shard from its own
//! replica if it has one, and otherwise from another node's: see [`replicas`](super::replicas).
//!
//! The read order makes the backup consistent without stopping writes: **a reference is read before
//! its target.**
//!
//! 1. Every shard's conversations and outbox, each shard at one log index.
//! 2. Every shard's users and assets, each at an index that is not below the first.
//! 3. The data of those assets.
//! 4. The metadata group (group 0).
//!
//! As a result, every member of a conversation has an account, and every completed outbox entry is
//! reflected in its user's conversation list. Pending outbox entries stay pending, and applying one
//! twice is harmless. A session's signing key is in group 0, and a message's asset has a record
//! unless the message was erased since.
//!
//! User rows may be newer than the conversations: a device may start after messages that are not in
//! the backup, a push mark may be too high, a list may lack a group that its user left since, or a
//! user's erasure may count as finished. A restore reconciles these. Each group is read
//! linearizably, so the backup contains everything acknowledged before it started.

mod asset_list;
mod segment;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use assets::AssetService;
use bytes::{Bytes, BytesMut};
use chat::{Asset, AssetId};
use cluster_config::{ClusterConfig, GroupId, Shard};
use futures::stream::StreamExt as _;
use proto::backup::{
    AssetSection, BackupId, Chunk, ChunkRef, DataChunkRef, FORMAT_VERSION, GroupSection, Manifest,
    SCHEMA, StoredAsset,
};
use proto::keys::{self, Key};
use raft::{Group, Raft};
use ring::digest::{Context, SHA256};
use runtime::blocking::blocking;
use runtime::byte_rate::ByteRateLimiter;
use serde::{Deserialize, Serialize};
use shard::meta::config_watch::ClusterConfigWatch;
use store::tables::Row;
use tokio::time::sleep;

use self::asset_list::AssetListBuilder;
use super::Error;
use super::chunker::RowChunker;
use super::previous::PreviousBackup;
use super::replicas::{AppliedPosition, Page, PageReader, RowSource, ShardReplicas};
use super::repository::BackupRepository;

/// Size of the chunks into which asset data is split.
const DATA_CHUNK_BYTES: usize = 1 << 20;
/// Entries per asset list chunk, at about 150 bytes each.
const ASSETS_PER_CHUNK: usize = 4096;
/// Attempts at a read before the backup fails. Together with the retry interval, they outlast an
/// election.
pub(crate) const ATTEMPTS_MAX: u32 = 20;
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How many views of one shard are started before the backup fails, if each is lost midway.
const VIEW_ATTEMPTS_MAX: u32 = 4;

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

/// Writes chunks and collects their references for the current section of the manifest.
struct ChunkWriter {
    repo: BackupRepository,
    chunker: RowChunker,
    chunks: Vec<ChunkRef>,
    rows: u64,
}

/// One of the two passes over each shard.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Pass {
    /// Conversations and the group's own state.
    Conversations,
    /// The users and assets that conversations refer to.
    Users,
}

impl Pass {
    /// Returns the pass in which a row is read.
    pub(crate) fn of(key: &Key) -> Self {
        if is_user_row(key) { Self::Users } else { Self::Conversations }
    }
}

impl BackupCapture {
    /// Writes the backup's chunks to `repo` and returns its manifest, which the caller must
    /// publish. `now_ms` reads the wall clock.
    pub(crate) async fn run(
        self,
        repo: BackupRepository,
        start: BackupStart,
        now_ms: impl Fn() -> u64,
    ) -> Result<(BackupRepository, Manifest), Error> {
        let mut writer =
            ChunkWriter { repo, chunker: RowChunker::default(), chunks: Vec::new(), rows: 0 };
        let mut limiter = ByteRateLimiter::new(self.bytes_per_second);
        let mut sections = Vec::with_capacity(1 + self.config.shards.len());
        self.check_shards()?;
        for (id, shard) in &self.config.shards {
            let copy =
                self.copy_shard(*id, &shard.slots, Pass::Conversations, writer, &mut limiter);
            let position;
            (position, writer) = Box::pin(copy).await?;
            sections.push(finish_section(*id, &shard.slots, position, &mut writer));
        }
        let mut user_chunks = Vec::new();
        for section in &mut sections {
            let id = GroupId(section.group);
            let slots = section.first_slot..section.end_slot;
            let copy = self.copy_shard(id, &slots, Pass::Users, writer, &mut limiter);
            let position;
            (position, writer) = Box::pin(copy).await?;
            section.users_index = position.index;
            section.rows += std::mem::take(&mut writer.rows);
            user_chunks.extend(&writer.chunks);
            section.chunks.append(&mut writer.chunks);
        }
        let (writer, assets) =
            self.capture_assets(user_chunks, now_ms(), writer, &mut limiter).await?;
        let viewed = self.meta_group_after_barrier().await?.view().await;
        let (state, rows) = viewed.map_err(|error| Error::Unavailable(error.to_string()))?;
        self.check_shards()?;
        let source = RowSource::Local(PageReader::new(rows, None));
        let (copied, mut writer) = copy_rows(source, writer, &mut limiter).await;
        copied?;
        let position = AppliedPosition::from_state(&state);
        sections.insert(0, finish_section(GroupId::META, &(0..0), position, &mut writer));
        let manifest = self.base_manifest(start, now_ms(), &writer.repo);
        Ok((writer.repo, Manifest { groups: sections, assets, ..manifest }))
    }

    /// Returns a manifest with the header fields and totals set, and no sections.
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
            totals: repo.totals(),
        }
    }

    /// Returns the current cluster config, or fails if the shard layout or history epoch changed
    /// during the capture.
    ///
    /// A shard that was split in the meantime has fewer slots than recorded. Group 0 is read last
    /// and linearizably, so it knows of any split that has started.
    fn check_shards(&self) -> Result<Arc<ClusterConfig>, Error> {
        let current = self.configured.borrow().clone();
        current.filter(|current| same_shards(&self.config, current)).ok_or(Error::LayoutChanged)
    }

    /// Backs up the data of every asset whose record is in `chunks`. Reading the records from the
    /// backup avoids holding a view during the copy, and guarantees that records and data match.
    async fn capture_assets(
        &self,
        chunks: Vec<ChunkRef>,
        now_ms: u64,
        writer: ChunkWriter,
        limiter: &mut ByteRateLimiter,
    ) -> Result<(ChunkWriter, AssetSection), Error> {
        let (previous, mut writer) =
            blocking(move || (PreviousBackup::open_newest(&writer.repo, now_ms), writer)).await;
        let mut asset_list = AssetListBuilder::new(previous);
        for chunk in chunks {
            let (assets, returned) =
                blocking(move || (asset_records(&writer.repo, &chunk), writer)).await;
            writer = returned;
            for (id, asset) in assets? {
                writer = self.capture_asset(id, asset, writer, &mut asset_list, limiter).await?;
            }
        }
        let writer = asset_list.flush(writer).await?;
        Ok((writer, asset_list.section))
    }

    /// Returns the metadata group once its local replica has applied everything acknowledged before
    /// the call.
    async fn meta_group_after_barrier(&self) -> Result<Group, Error> {
        let stopped = || Error::Unavailable("the metadata group is not running".to_owned());
        let group = self.raft.group(GroupId::META).ok_or_else(stopped)?;
        read_barrier(&group).await?;
        Ok(group)
    }

    /// Copies one pass over a shard from a view that includes everything acknowledged before the
    /// call. If the view is lost, starts again with a new one, which keeps the read order.
    async fn copy_shard(
        &self,
        id: GroupId,
        slots: &Range<u16>,
        pass: Pass,
        mut writer: ChunkWriter,
        limiter: &mut ByteRateLimiter,
    ) -> Result<(AppliedPosition, ChunkWriter), Error> {
        let mut attempts = 1;
        loop {
            let (position, source) = self.replicas.open_view(id, slots, pass).await?;
            let copied;
            (copied, writer) = copy_rows(source, writer, limiter).await;
            match copied {
                Ok(()) => return Ok((position, writer)),
                Err(Error::Unavailable(reason)) if attempts < VIEW_ATTEMPTS_MAX => {
                    tracing::warn!(%reason, "the backup reads a shard again from its start");
                    writer.discard_section();
                    attempts += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Adds an asset to the list, reusing the previous backup's chunks or copying its data.
    async fn capture_asset(
        &self,
        id: AssetId,
        asset: Asset,
        mut writer: ChunkWriter,
        asset_list: &mut AssetListBuilder,
        limiter: &mut ByteRateLimiter,
    ) -> Result<ChunkWriter, Error> {
        let (reused, mut returned) = asset_list.find_reusable(id, &asset, writer, limiter).await;
        let data_chunks = match reused {
            Some(data_chunks) => Some(data_chunks),
            None => {
                let copied = self.copy_asset_data(id, &asset, returned, limiter).await?;
                returned = copied.1;
                copied.0
            }
        };
        writer = returned;
        asset_list.section.count += 1;
        asset_list.section.bytes += asset.size;
        // An asset that was deleted after its record was read does not count as missing.
        let is_missing = data_chunks.is_none() && !self.assets.is_known_absent(id).await;
        asset_list.section.missing += u64::from(is_missing);
        let stored =
            StoredAsset { asset: id, size: asset.size, sha256: asset.sha256, chunks: data_chunks };
        asset_list.assets.push(stored);
        if asset_list.assets.len() >= ASSETS_PER_CHUNK {
            writer = asset_list.flush(writer).await?;
        }
        Ok(writer)
    }

    /// Copies an asset's data into chunks. Returns `None` for them if no node has an intact copy.
    async fn copy_asset_data(
        &self,
        id: AssetId,
        asset: &Asset,
        mut writer: ChunkWriter,
        limiter: &mut ByteRateLimiter,
    ) -> Result<(Option<Vec<DataChunkRef>>, ChunkWriter), Error> {
        let Ok(mut bytes) = self.assets.read_range(id, asset, 0..asset.size).await else {
            return Ok((None, writer));
        };
        let mut data_chunks = Vec::new();
        let mut buffer = BytesMut::new();
        let mut hash = Context::new(&SHA256);
        loop {
            let received = match bytes.next().await {
                Some(Ok(received)) => Some(received),
                Some(Err(_)) => return Ok((None, writer)),
                None => None,
            };
            let ended = received.is_none();
            if let Some(received) = received {
                hash.update(&received);
                buffer.extend_from_slice(&received);
                limiter.throttle(received.len()).await;
            }
            while let Some(data) = next_data_chunk(&mut buffer, ended, data_chunks.is_empty()) {
                let (put, written) = writer.put(Chunk::AssetData(data)).await?;
                writer = written;
                data_chunks.push(DataChunkRef { name: put.name, bytes: put.bytes });
            }
            if ended {
                let intact = hash.finish().as_ref() == asset.sha256.0;
                return Ok((intact.then_some(data_chunks), writer));
            }
        }
    }
}

impl ChunkWriter {
    async fn put(mut self, chunk: Chunk) -> Result<(ChunkRef, Self), Error> {
        let (put, writer) = blocking(move || (self.repo.put(&chunk), self)).await;
        Ok((put?, writer))
    }

    fn push_rows(&mut self, rows: Vec<Row>) -> Result<(), Error> {
        for row in rows {
            let chunk = self.chunker.push(row);
            self.write_rows(chunk)?;
        }
        Ok(())
    }

    /// Writes the rows that do not fill a chunk.
    fn finish_rows(&mut self) -> Result<(), Error> {
        let last = self.chunker.finish();
        self.write_rows(last)
    }

    fn write_rows(&mut self, rows: Option<Vec<Row>>) -> Result<(), Error> {
        if let Some(rows) = rows {
            self.rows += rows.len() as u64;
            self.chunks.push(self.repo.put(&Chunk::Rows(rows))?);
        }
        Ok(())
    }

    /// Forgets the rows of the current section.
    fn discard_section(&mut self) {
        self.repo.count_discarded(&std::mem::take(&mut self.chunks));
        self.chunker = RowChunker::default();
        self.rows = 0;
    }
}

/// Splits the next data chunk off `buffer`, if one is ready. Boundaries do not depend on how the
/// bytes arrived, so a new copy gets the same chunk names and replaces a damaged one.
fn next_data_chunk(buffer: &mut BytesMut, ended: bool, is_first: bool) -> Option<Bytes> {
    // An empty asset has one empty chunk.
    let is_ready = buffer.len() >= DATA_CHUNK_BYTES || (ended && (is_first || !buffer.is_empty()));
    let length = buffer.len().min(DATA_CHUNK_BYTES);
    is_ready.then(|| buffer.split_to(length).freeze())
}

/// Copies the whole view at a limited rate. Returns the writer also after an error.
async fn copy_rows(
    mut source: RowSource,
    mut writer: ChunkWriter,
    limiter: &mut ByteRateLimiter,
) -> (Result<(), Error>, ChunkWriter) {
    loop {
        let (Page { rows, bytes_read }, rest) = match source.next_page().await {
            Ok(Some(next)) => next,
            Ok(None) => return blocking(move || (writer.finish_rows(), writer)).await,
            Err(error) => return (Err(error), writer),
        };
        let (written, returned) = blocking(move || (writer.push_rows(rows), writer)).await;
        if written.is_err() {
            return (written, returned);
        }
        source = rest;
        writer = returned;
        limiter.throttle(bytes_read).await;
    }
}

/// Returns the asset records in a chunk of rows.
fn asset_records(
    repo: &BackupRepository,
    chunk: &ChunkRef,
) -> Result<Vec<(AssetId, Asset)>, Error> {
    let Chunk::Rows(rows) = repo.get(chunk)? else { return Ok(Vec::new()) };
    let mut records = Vec::new();
    for (key, value) in rows {
        if let Key::Asset(id) = keys::parse(&key).map_err(|error| undecodable_row(&error))? {
            let asset =
                proto::row::decode_asset(&value).map_err(|error| undecodable_row(&error))?;
            records.push((id, asset));
        }
    }
    Ok(records)
}

/// Returns whether the row is read in the second pass: the users and assets that conversations
/// refer to.
fn is_user_row(key: &Key) -> bool {
    match key {
        Key::User(_)
        | Key::Device(..)
        | Key::ListEntry(..)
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
        | Key::Member(..)
        | Key::ChannelMember(..)
        | Key::ChannelUsage(..)
        | Key::Blocks(_)
        | Key::Receipts(_)
        | Key::Departure(..)
        | Key::Ban(..)
        | Key::Reply(..)
        | Key::GroupName(_)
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

/// Returns whether every shard has the same slots as before and none is being split. Also compares
/// the history epoch, because after a forced recovery from one node an index may refer to a
/// different entry.
fn same_shards(before: &ClusterConfig, now: &ClusterConfig) -> bool {
    let is_same = |(group, shard): (&GroupId, &Shard)| {
        let old = before.shards.get(group);
        shard.splitting.is_none() && old.is_some_and(|old| old.slots == shard.slots)
    };
    before.history_epoch == now.history_epoch
        && before.shards.len() == now.shards.len()
        && now.shards.iter().all(is_same)
}

fn finish_section(
    id: GroupId,
    slots: &Range<u16>,
    position: AppliedPosition,
    writer: &mut ChunkWriter,
) -> GroupSection {
    GroupSection {
        group: id.0,
        first_slot: slots.start,
        end_slot: slots.end,
        term: position.term,
        index: position.index,
        users_index: position.index,
        rows: std::mem::take(&mut writer.rows),
        chunks: std::mem::take(&mut writer.chunks),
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

pub(crate) fn undecodable_row(error: &proto::DecodeError) -> Error {
    Error::Fatal(raft::FatalError::new(format!("cannot decode a row on this node: {error}")))
}

/// Returns the key by which asset lists are sorted.
pub(crate) fn sort_key(id: AssetId) -> Bytes {
    keys::asset(id)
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

//! Makes a stretch of the log: what came to the logs of all shards since the one before, with the bytes of the assets that came
//! to be by it, and the state of group 0.
//!
//! It ends where a backup would have been made, and for the same reason nobody is stopped: every shard is asked for the end of
//! its conversations, then every shard once more for the end of its users and assets, then group 0. So what is said up to its end
//! has what it refers to, whatever the clocks of leaders say.
//!
//! No stretch ends while a shard is being split. So the entry that splits one lies in the first stretch that has the new group, whose
//! entries follow those of the group that it came of.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use chat::{Asset, AssetCommand, AssetId, Timestamp};
use cluster_config::GroupId;
use futures::future::try_join_all;
use proto::backup::{AssetPart, Chunk, Entry, GroupPart, Manifest};
use proto::{Command, DecodeError, keys};
use raft::{Fatal, GroupStatus, Raft};

use super::{Begun, Listing, Pace, Take, Writer};
use crate::backup::Error;
use crate::backup::cut::Cutter;
use crate::backup::log::Stretch;
use crate::backup::previous::Previous;
use crate::backup::vault::Vault;
use crate::blocking::blocking;
use crate::upgrade::is_rehearsed;

/// A chunk ends after the read that brought so many bytes of entries: what is read at once has as many again, or is one entry.
const CHUNK_BYTES: usize = 1 << 20;

/// Entries on their way into chunks.
struct Entries {
    writer: Writer,
    some: Vec<Entry>,
    bytes: usize,
    /// What came to be by those so far.
    assets: BTreeMap<AssetId, Asset>,
    /// Groups that were split off by them, and the index behind which the log of each begins.
    split_off: BTreeMap<GroupId, u64>,
}

impl Take {
    /// Keeps what came behind `before` in `vault`. Nothing but chunks is written until the manifest, which is the caller's to publish.
    /// Without one, or when the logs do not go back to it any more, another log begins: one can go on along it from the next backup.
    pub(in crate::backup) async fn log(
        &self,
        vault: Vault,
        before: Option<&Manifest>,
        at_ms: u64,
        now_ms: impl Fn() -> u64,
    ) -> Result<(Vault, Manifest), Error> {
        let (talks, people) = (self.all_reached().await?, self.all_reached().await?);
        let council = self.reached(GroupId::CLUSTER).await?;
        let config = self.check_shards()?;
        let ended_at_ms = now_ms();
        let ends = self.config.shards.iter().zip(talks.iter().zip(&people));
        let ends = ends.map(|((id, shard), (talks, people))| end(*id, &shard.slots, talks, people));
        let mut groups: Vec<GroupPart> = ends.collect();
        let (cutter, chunks) = (Cutter::default(), Vec::new());
        let writer = Writer { vault, cutter, chunks, rows: 0 };
        let (assets, split_off) = (BTreeMap::new(), BTreeMap::new());
        let mut entries = Entries { writer, some: Vec::new(), bytes: 0, assets, split_off };
        let mut pace = Pace::new(self.bytes_per_second);
        let mut since_ms = at_ms;
        if let Some(before) = before {
            let is_whole;
            (is_whole, entries) = self.entries(before, &mut groups, entries, &mut pace).await?;
            let same_log = Stretch::read(before.id.clone()).filter(|_| is_whole);
            since_ms = same_log.map_or(at_ms, |before| before.since_ms);
        }
        let Entries { mut writer, assets, .. } = entries;
        let log = std::mem::take(&mut writer.chunks);
        let row = (keys::cluster_config(), proto::cluster::encode_cluster_config(&config));
        let (row, writer) = writer.put(Chunk::Rows(vec![row])).await?;
        let cluster = end(GroupId::CLUSTER, &(0..0), &council, &council);
        groups.insert(0, GroupPart { rows: 1, chunks: vec![row], ..cluster });
        let (assets, writer) = self.created(assets, writer, &mut pace).await?;
        let id = Stretch::new(since_ms, at_ms, self.node).id;
        let manifest = self.manifest(Begun { id, at_ms }, ended_at_ms, &writer.vault);
        Ok((writer.vault, Manifest { groups, assets, log, ..manifest }))
    }

    /// How far all shards are here, each with everything that was acknowledged before.
    async fn all_reached(&self) -> Result<Vec<GroupStatus>, Error> {
        try_join_all(self.config.shards.keys().map(|id| self.reached(*id))).await
    }

    /// How far a group is here, with everything that was acknowledged before.
    async fn reached(&self, id: GroupId) -> Result<GroupStatus, Error> {
        Ok(self.group(id).await?.status())
    }

    /// Takes what lies between two ends. `false`: some of it is not there any more, and what was taken is of no use.
    async fn entries(
        &self,
        before: &Manifest,
        groups: &mut [GroupPart],
        mut entries: Entries,
        pace: &mut Pace,
    ) -> Result<(bool, Entries), Error> {
        for part in groups {
            let (group, end) = (GroupId(part.group), part.users_index + 1);
            let had = before.group(part.group).map(|before| before.users_index);
            let had = had.or(entries.split_off.get(&group).copied());
            let Some(mut next) = had.map(|had| had + 1) else { return Ok(entries.broken()) };
            while next < end {
                let raft = self.raft.clone();
                let work = move || (entries.take(&raft, group, next..end), entries);
                let (taken, back) = blocking(work).await;
                entries = back;
                let (count, bytes) = taken?;
                if count == 0 {
                    return Ok(entries.broken());
                }
                next += count;
                part.rows += count;
                pace.spend(bytes).await;
            }
        }
        let (flushed, entries) = blocking(move || (entries.flush(), entries)).await;
        flushed.map(|()| (true, entries))
    }

    /// The bytes of assets that came to be.
    async fn created(
        &self,
        assets: BTreeMap<AssetId, Asset>,
        mut writer: Writer,
        pace: &mut Pace,
    ) -> Result<(AssetPart, Writer), Error> {
        let mut listing = Listing::behind(Previous::default());
        for asset in assets {
            writer = self.asset(asset, writer, &mut listing, pace).await?;
        }
        let writer = listing.flush(writer).await?;
        Ok((listing.part, writer))
    }
}

impl Entries {
    /// Takes the first entries of `range` and says how many, and how many bytes they have.
    fn take(
        &mut self,
        raft: &Raft,
        group: GroupId,
        range: Range<u64>,
    ) -> Result<(u64, usize), Error> {
        let (first, before) = (range.start, self.bytes);
        let said = raft.said(group, range)?;
        let count = said.len() as u64;
        for (index, said) in (first..).zip(said) {
            let said = said.unwrap_or_default();
            self.bytes += said.len();
            let noted = self.note(index, said.clone());
            noted
                .map_err(|error| Fatal::new(format!("entry {index} of group {group}: {error}")))?;
            self.some.push(Entry { group: group.0, index, said });
        }
        let bytes = self.bytes - before;
        if self.bytes >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok((count, bytes))
    }

    /// Notes what comes to be by the entry at `index`.
    fn note(&mut self, index: u64, said: Bytes) -> Result<(), DecodeError> {
        let entry = proto::decode_entry(said)?;
        for command in entry.commands.iter().filter(|command| !is_rehearsed(command)) {
            match proto::decode_command(command)? {
                Command::Asset { id, command: command @ AssetCommand::Create { .. } } => {
                    let mut asset = None;
                    chat::apply_asset(&mut asset, Timestamp(entry.at_ms), &command);
                    self.assets.extend(asset.map(|asset| (id, asset)));
                }
                // It may be proposed twice, and only the first one does anything.
                Command::Split { to, .. } => _ = self.split_off.entry(to).or_insert(index),
                _ => {}
            }
        }
        Ok(())
    }

    /// Something is missing between the two ends.
    fn broken(mut self) -> (bool, Self) {
        self.assets.clear();
        (false, self)
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.bytes = 0;
        let some = std::mem::take(&mut self.some);
        if !some.is_empty() {
            self.writer.chunks.push(self.writer.vault.put(&Chunk::Entries(some))?);
        }
        Ok(())
    }
}

/// Where a stretch ends in the log of a group: for its conversations, and for its users and assets.
fn end(id: GroupId, slots: &Range<u16>, talks: &GroupStatus, people: &GroupStatus) -> GroupPart {
    GroupPart {
        group: id.0,
        first_slot: slots.start,
        end_slot: slots.end,
        term: talks.term,
        index: talks.applied_index.unwrap_or(0),
        users_index: people.applied_index.unwrap_or(0),
        rows: 0,
        chunks: Vec::new(),
    }
}

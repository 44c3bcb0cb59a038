//! Point-in-time restore: replays the log archive on top of a backup, through the shards' own state
//! machines.
//!
//! A backup has a shard's conversations at one log index, and its users and assets at a later one.
//! Replay continues each of these two parts from its own index. It stops at the entries whose
//! timestamps are later than the target time. This point is called the cut.
//!
//! Leaders' clocks differ, so cutting by timestamp alone could leave a conversation with a member
//! who has no account yet. The archive consists of segments, and the end of each segment is a
//! consistent state whatever the clocks say. So the cut is made between two segment ends:
//!
//! * Everything up to the last segment end before the target is applied.
//! * From there to the next segment end, commands with a timestamp after the target are skipped.
//!   Accounts, assets, grants and quota reservations are still created, because a command with an
//!   earlier timestamp may depend on them.
//! * In that range no outbox entry is marked as done and no asset is deleted, because either may
//!   depend on something after the cut. The cluster repeats that work after the restore, which is
//!   harmless.
//! * Splits are applied regardless of their time, because the new group's entries are in a separate
//!   log. Users cannot tell that a shard was split too early.
//!
//! If the target equals a segment's start time, that whole segment is applied. A restore to the end
//! of the archive therefore corresponds to a fixed target time: the start of the last segment.
//! Other bootstrap nodes can restore to that time and reach the same state, even if segments were
//! added since.
//!
//! If a backup took long, it may be ahead of a segment's end in some shards and behind it in
//! others. Each shard is then restored to the later of the two positions, so the references in both
//! the backup and the segment resolve.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chat::{AssetCommand, Holder, StorageCommand};
use cluster_config::GroupId;
use proto::backup::{ArchivedEntry, Chunk, ChunkRef, GroupSection, Manifest};
use proto::{Command, DecodeError};
use raft::{CommittedEntry, CommittedPayload, Position, StateMachine as _};
use runtime::upgrade::is_simulated_command;
use shard::state::ShardStateMachine;
use store::tables::Tables;

use super::losses::RowGap;
use super::rebuild::BackupReader;
use super::repository::BackupRepository;
use super::salvage::can_replay;
use super::time::rfc3339_millis;
use super::{Error, archive};

/// A function that maps a slot to the nodes that store the data of that slot's assets in the
/// restored cluster. The restore writes these nodes into each asset's `holders`, in place of the
/// old cluster's holders.
pub(crate) type HoldersOfSlot<'a> = &'a dyn Fn(u16) -> BTreeSet<Holder>;

/// The archive segments needed to roll a backup forward to a target time.
pub(crate) struct LogReplay {
    repo: BackupRepository,
    /// The archive segments, oldest first. The list ends with the first segment that started at or
    /// after the target time, if there is such a segment.
    segments: Vec<Manifest>,
    /// Index of the last segment that is applied in full.
    last_full: Option<usize>,
    to_ms: u64,
    backup_ended_at_ms: u64,
}

/// Two log indexes of one shard: one applies to the shard's conversations, and the other to its
/// users and assets.
#[derive(Clone, Copy)]
struct ShardIndexes {
    conversations: u64,
    users: u64,
}

/// Determines which entries of a shard's log are applied.
struct ReplayBounds {
    /// Entries up to here are already in the backup.
    base: ShardIndexes,
    /// Entries up to these log indexes are applied regardless of their timestamps.
    consistent: ShardIndexes,
    /// Entries with a higher log index are never applied.
    last: ShardIndexes,
    /// The key ranges whose rows the restore has skipped because of damaged chunks. The list covers
    /// all shards.
    gaps: Vec<RowGap>,
}

/// The replay state of one shard.
struct ShardReplay {
    machine: ShardStateMachine,
    bounds: ReplayBounds,
    /// The index of the next expected entry.
    next_index: u64,
    /// Set once an entry is stamped later than the target time.
    past_target: bool,
    entries: Vec<CommittedEntry>,
    /// The new groups that the last buffered log entry creates by splitting this shard, with their
    /// slots.
    splits: Vec<(GroupId, Range<u16>)>,
}

/// The replay state of all shards.
struct ShardReplays<'a> {
    all: BTreeMap<u32, ShardReplay>,
    tables: &'a Arc<dyn Tables>,
    holders: HoldersOfSlot<'a>,
}

impl LogReplay {
    /// Selects the archive segments to replay on top of `backup`, to reach the state at `to_ms`. If
    /// the archive ends earlier, the segments up to its end are selected.
    ///
    /// Selects none if there is no archive, or if the backup started at `to_ms` or later.
    pub(crate) fn plan(
        repo: &BackupRepository,
        backup: &Manifest,
        to_ms: u64,
    ) -> Result<Self, Error> {
        let all = archive::list_segments(repo.root())?;
        let repo = repo.archive();
        let started_at_ms = backup.started_at_ms;
        let candidates =
            if started_at_ms < to_ms { archive::segments_after(&all, started_at_ms) } else { &[] };
        let mut segments: Vec<Manifest> = Vec::new();
        for segment in candidates {
            let manifest = match repo.read_manifest(&segment.id) {
                // The segment is incomplete because its writer crashed. The next segment contains
                // its entries.
                Err(Error::NotFound { .. }) => continue,
                result => result.map_err(|error| with_restore_hint(segments.last(), error))?,
            };
            segments.push(manifest);
            if segment.at_ms >= to_ms {
                break;
            }
        }
        let to_ms = segments.last().map_or(to_ms, |last| last.started_at_ms.min(to_ms));
        // A segment lies before the target only if both its start and its end do. Checking the end
        // alone is not enough: it may be the earlier time, if the clock jumped back while the
        // segment was being written.
        let is_before_target = |segment: &Manifest| {
            segment.started_at_ms == to_ms
                || segment.started_at_ms.max(segment.ended_at_ms) <= to_ms
        };
        let last_full = segments.iter().rposition(is_before_target);
        Ok(Self { repo, segments, last_full, to_ms, backup_ended_at_ms: backup.ended_at_ms })
    }

    /// Returns `to_ms`, or an earlier target time that can be reached without a damaged segment.
    /// `repo` must be set to skip damage.
    ///
    /// Replay has to stop at a damaged segment, because later entries cannot be applied without the
    /// ones before them.
    pub(crate) fn intact_until_ms(
        repo: &BackupRepository,
        backup: &Manifest,
        to_ms: u64,
    ) -> Result<u64, Error> {
        let all = archive::list_segments(repo.root())?;
        let repo = repo.archive();
        let mut intact_ms = backup.started_at_ms;
        for segment in archive::segments_after(&all, backup.started_at_ms) {
            if intact_ms >= to_ms {
                break;
            }
            let read = repo.read_manifest(&segment.id).and_then(|manifest| {
                manifest.log.iter().try_for_each(|chunk| repo.get(chunk).map(drop))
            });
            match read {
                Ok(()) => intact_ms = segment.at_ms,
                // The segment is incomplete because its writer crashed. The next segment contains
                // its entries.
                Err(Error::NotFound { .. }) => {}
                Err(error) => {
                    // This segment is damaged. Replay the intact segments before it only if they
                    // reach past the end of the backup.
                    //
                    // If they end earlier, the replay would stop at a time when the backup was
                    // still running. A restore to such a time would select an earlier backup
                    // instead of this one.
                    let has_replay = intact_ms > backup.ended_at_ms;
                    let at =
                        rfc3339_millis(if has_replay { intact_ms } else { backup.started_at_ms });
                    repo.skip(error, format!("what was written after {at} is missing"))?;
                    return Ok(if has_replay { intact_ms } else { 0 });
                }
            }
        }
        Ok(to_ms)
    }

    /// Returns the time that the replay reaches, or `None` if it does not go beyond the backup.
    pub(crate) fn until_ms(&self) -> Option<u64> {
        (!self.segments.is_empty()).then_some(self.to_ms)
    }

    /// Returns the segment that has the cluster config at or shortly before the target, or `None`
    /// to use the backup's.
    pub(crate) fn config_source(&self) -> Option<BackupReader<'_>> {
        let manifest = self
            .last_full_segment()
            .filter(|segment| segment.started_at_ms >= self.backup_ended_at_ms)?;
        Some(BackupReader { repo: &self.repo, manifest })
    }

    /// Returns the last segment, whose cluster config has the final set of shards, or `None` to use
    /// the backup's.
    pub(crate) fn last_segment(&self) -> Option<BackupReader<'_>> {
        self.segments().last()
    }

    fn last_full_segment(&self) -> Option<&Manifest> {
        self.segments.get(self.last_full?)
    }

    /// Returns a reader for each segment. Segments hold the data of the assets created in them.
    pub(crate) fn segments(&self) -> impl Iterator<Item = BackupReader<'_>> {
        self.segments.iter().map(|manifest| BackupReader { repo: &self.repo, manifest })
    }

    /// Returns the group's highest log index in the selected segments, or 0 if they do not have the
    /// group.
    pub(crate) fn last_index(&self, group: u32) -> u64 {
        let last = self.segments.last().and_then(|last| last.group(group));
        last.map_or(0, |section| section.users_index)
    }

    /// Replays the segments on top of `backup`, whose rows must already be in `tables`. New assets
    /// are recorded as held by `holders`.
    pub(crate) fn apply(
        &self,
        backup: &Manifest,
        tables: &Arc<dyn Tables>,
        holders: HoldersOfSlot<'_>,
    ) -> Result<(), Error> {
        if self.segments.is_empty() {
            return Ok(());
        }
        let mut shards = ShardReplays { all: BTreeMap::new(), tables, holders };
        for section in backup.groups.iter().filter(|section| section.group != 0) {
            let group = GroupId(section.group);
            let slots = section.first_slot..section.end_slot;
            let bounds = self.bounds(group, ShardIndexes::from_section(section))?;
            shards
                .all
                .insert(group.0, ShardReplay::open(group, slots, bounds, Arc::clone(tables))?);
        }
        let mut previous = None;
        for segment in &self.segments {
            for chunk in &segment.log {
                self.apply_chunk(chunk, &mut shards)
                    .map_err(|error| with_restore_hint(previous, error))?;
            }
            previous = Some(segment);
        }
        match shards.all.iter().find(|(_, shard)| shard.next_index <= shard.bounds.last.users) {
            Some((group, _)) => {
                Err(self.damaged(format!("the last entries of group {group} are missing")))
            }
            None => Ok(()),
        }
    }

    /// Returns the bounds for replaying the log of `group`. `base` holds the log indexes that the
    /// group's rows reflect before the replay.
    fn bounds(&self, group: GroupId, base: ShardIndexes) -> Result<ReplayBounds, Error> {
        let indexes_in =
            |segment: Option<&Manifest>| Some(ShardIndexes::from_section(segment?.group(group.0)?));
        let last = indexes_in(self.segments.last());
        let last = last.ok_or_else(|| {
            self.damaged(format!("group {group} is missing from the last segment"))
        })?;
        Ok(ReplayBounds {
            base,
            consistent: indexes_in(self.last_full_segment()).unwrap_or(base),
            last,
            gaps: self.repo.losses().map(|losses| losses.lock().gaps.clone()).unwrap_or_default(),
        })
    }

    /// Applies the entries of one chunk to their shards.
    fn apply_chunk(&self, chunk: &ChunkRef, shards: &mut ShardReplays<'_>) -> Result<(), Error> {
        let Chunk::Entries(entries) = self.repo.get(chunk)? else {
            return Err(self.damaged("a chunk that should hold entries holds something else"));
        };
        for entry in entries {
            let group = entry.group;
            let index = entry.index;
            let gap_error = || {
                self.damaged(format!("group {group}: the entries before index {index} are missing"))
            };
            let shard = shards.all.get_mut(&group).ok_or_else(gap_error)?;
            let accepted = shard.push(entry, self.to_ms, shards.holders);
            if !accepted.map_err(|error| self.damaged(error))? {
                return Err(gap_error());
            }
            if !shard.splits.is_empty() {
                shard.apply()?;
                let splits = std::mem::take(&mut shard.splits);
                let past_target = shard.past_target;
                self.open_split_groups(splits, index, past_target, shards)?;
            }
        }
        shards.all.values_mut().try_for_each(ShardReplay::apply)
    }

    /// Starts replaying the groups that the entry at `index` split off. Each new group inherits its
    /// parent's `past_target`, which says whether the replay has passed the target time.
    fn open_split_groups(
        &self,
        splits: Vec<(GroupId, Range<u16>)>,
        index: u64,
        past_target: bool,
        shards: &mut ShardReplays<'_>,
    ) -> Result<(), Error> {
        for (group, slots) in splits {
            // A split may be proposed twice, so the new group may be open already.
            if let btree_map::Entry::Vacant(vacant) = shards.all.entry(group.0) {
                let bounds =
                    self.bounds(group, ShardIndexes { conversations: index, users: index })?;
                let shard = ShardReplay::open(group, slots, bounds, Arc::clone(shards.tables))?;
                vacant.insert(ShardReplay { past_target, ..shard });
            }
        }
        Ok(())
    }

    fn damaged(&self, what: impl std::fmt::Display) -> Error {
        Error::damaged(self.repo.root(), what)
    }
}

/// Adds a hint to a corruption error. The hint gives the `--to` time with which a restore would
/// stop at `intact`, the last undamaged segment.
fn with_restore_hint(intact: Option<&Manifest>, error: Error) -> Error {
    match (error, intact) {
        (Error::Damaged { what }, Some(intact)) => {
            let to = rfc3339_millis(intact.started_at_ms);
            Error::Damaged { what: format!("{what}; `--to {to}` restores without it") }
        }
        (error, _) => error,
    }
}

impl ShardIndexes {
    fn from_section(section: &GroupSection) -> Self {
        Self { conversations: section.index, users: section.users_index }
    }
}

impl ReplayBounds {
    /// Returns whether the replay applies `command`, which belongs to the log entry at `index`.
    fn includes(&self, command: &Command, index: u64, past_target: bool) -> bool {
        match command {
            Command::User { .. }
            | Command::ClaimName { .. }
            | Command::ReplacePushClaim { .. }
            | Command::Asset { .. }
            | Command::ReportUsage { .. }
            | Command::KeyBackup { .. }
            | Command::Storage { .. } => {
                let in_range = self.base.users < index && index <= self.last.users;
                let in_time = !past_target && !matches!(command, Command::Asset { .. });
                in_range && (index <= self.consistent.users || in_time || is_dependency(command))
            }
            Command::Split { .. } => {
                self.base.conversations < index && index <= self.last.conversations
            }
            Command::Conversation { .. }
            | Command::Receipts(_)
            | Command::MarkDormant { .. }
            | Command::SetActivity { .. }
            | Command::Import { .. }
            | Command::Old { .. }
            | Command::Report(_)
            | Command::RaiseGrantEpoch { .. }
            | Command::TrimFeed { .. }
            | Command::Webhook { .. }
            | Command::OutboxDone(_) => {
                let in_range = self.base.conversations < index && index <= self.last.conversations;
                let is_outbox_done = matches!(command, Command::OutboxDone(_));
                in_range
                    && (index <= self.consistent.conversations || !past_target && !is_outbox_done)
            }
        }
    }
}

/// Returns whether other commands may depend on `command`, for example because it creates an
/// account. Such a command is replayed even if it is stamped after the target time, because
/// leaders' clocks differ and a dependent command may have an earlier timestamp.
fn is_dependency(command: &Command) -> bool {
    match command {
        Command::User { command, .. } => command.creates_account(),
        Command::Asset { command, .. } => {
            matches!(command, AssetCommand::Create { .. } | AssetCommand::Grant { .. })
        }
        Command::Storage { command, .. } => matches!(command, StorageCommand::Reserve { .. }),
        Command::ClaimName { .. } => true,
        _ => false,
    }
}

impl ShardReplay {
    fn open(
        group: GroupId,
        slots: Range<u16>,
        bounds: ReplayBounds,
        tables: Arc<dyn Tables>,
    ) -> Result<Self, Error> {
        let machine = ShardStateMachine::open_offline(group, slots, tables)?;
        let next_index = bounds.base.conversations + 1;
        Ok(Self {
            machine,
            bounds,
            next_index,
            past_target: false,
            entries: Vec::new(),
            splits: Vec::new(),
        })
    }

    /// Buffers `entry` if it is the next log entry to replay, and ignores it if it has a lower
    /// index. Returns `false` if entries are missing before `entry`.
    fn push(
        &mut self,
        entry: ArchivedEntry,
        to_ms: u64,
        holders: HoldersOfSlot<'_>,
    ) -> Result<bool, DecodeError> {
        if entry.index != self.next_index {
            return Ok(entry.index < self.next_index);
        }
        self.next_index += 1;
        let payload = if entry.payload.is_empty() {
            CommittedPayload::Blank
        } else {
            CommittedPayload::Commands(self.filter_commands(
                entry.payload,
                entry.index,
                to_ms,
                holders,
            )?)
        };
        self.entries.push(CommittedEntry {
            position: Position { term: 0, node: 0, index: entry.index },
            payload,
            applied_membership: Bytes::new(),
            wants_outcomes: false,
        });
        Ok(true)
    }

    /// Re-encodes an entry with only the commands that are to be applied.
    fn filter_commands(
        &mut self,
        payload: Bytes,
        index: u64,
        to_ms: u64,
        holders: HoldersOfSlot<'_>,
    ) -> Result<Bytes, DecodeError> {
        let entry = proto::decode_entry(payload)?;
        // Note when the replay passes the target time.
        //
        // The entries up to the index `bounds.consistent.conversations` are in segments that are
        // applied in full, so their timestamps are ignored. If such an entry seems to be after the
        // target, that is only because its leader's clock was ahead.
        self.past_target |= index > self.bounds.consistent.conversations && entry.at_ms > to_ms;
        let mut commands = Vec::with_capacity(entry.commands.len());
        for bytes in entry.commands.into_iter().filter(|command| !is_simulated_command(command)) {
            let command = proto::decode_command(&bytes)?;
            if !self.bounds.includes(&command, index, self.past_target)
                || !can_replay(&self.bounds.gaps, &command)
            {
                continue;
            }
            if let Command::Split { to, slots } = &command {
                self.splits.push((*to, slots.clone()));
            }
            commands.extend(with_holders(holders, command, bytes));
        }
        Ok(proto::encode_entry_with_level(entry.at_ms, entry.level, &commands))
    }

    fn apply(&mut self) -> Result<(), Error> {
        self.machine.apply(std::mem::take(&mut self.entries))?;
        Ok(())
    }
}

/// Adapts a command to the new cluster's nodes. A command that creates an asset gets the new
/// `holders`, and `AddHolder` commands are dropped. Other commands are unchanged.
fn with_holders(holders: HoldersOfSlot<'_>, mut command: Command, bytes: Bytes) -> Option<Bytes> {
    match &mut command {
        Command::Asset { command: AssetCommand::AddHolder { .. }, .. } => None,
        Command::Asset { id, command: AssetCommand::Create { holders: old_holders, .. } } => {
            *old_holders = holders(id.slot());
            Some(command.encode())
        }
        _ => Some(bytes),
    }
}

#[cfg(test)]
pub(crate) mod tests;

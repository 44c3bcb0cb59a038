//! Goes on from a backup along the log that was kept behind it, to any moment: the shards' own machines apply what they had
//! applied by then.
//!
//! A backup has the conversations of a shard as they were at one index, its users and assets as they were at a later one; each go on
//! from their own. They end where entries bear a later time. Clocks differ, so such a cut alone could leave somebody in a
//! conversation who has no account yet. It is made between two ends of stretches, which are sound whatever clocks say:
//!
//! * up to the end before the moment everything is applied;
//! * from there to the end after it, what bears a later time is not, except that accounts and assets come to be, because
//!   something that was said before may rely on them;
//! * nothing counts as carried out that shards owed each other, and no asset is taken away, because either may be later than
//!   the cut. It is done again, which does no harm;
//! * a shard is split whenever that was, because the new group's entries are in a log of their own. Nobody can tell by what is said.
//!
//! The moment at which a stretch was begun means all that it has. So the end of the log has a name, by which other founders go
//! there too, whatever was added to the folder meanwhile.
//!
//! Places of a backup that took long may be later than a stretch in some shards and earlier in others. Whichever is later
//! counts in each: what either of them speaks of is there.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chat::{AssetCommand, Holder, StorageCommand, UserCommand};
use cluster_config::GroupId;
use proto::backup::{Chunk, ChunkRef, Entry, GroupPart, Manifest};
use proto::{Command, DecodeError};
use raft::{CommittedEntry, Machine as _, Payload, Position};
use store::tables::Tables;

use super::rebuild::Rebuild;
use super::time::exactly;
use super::vault::Vault;
use super::{Error, log};
use crate::shard::ShardMachine;
use crate::upgrade::is_rehearsed;

/// How the log goes on behind a backup, as far as it is needed.
pub(super) struct Replay {
    vault: Vault,
    /// Oldest first. The last one was begun after the moment, if there is such a one.
    stretches: Vec<Manifest>,
    /// The last one that had ended by then.
    sure: Option<usize>,
    to_ms: u64,
    /// The end of the backup.
    had_ended_ms: u64,
}

/// Places in the log of a shard: how far its conversations are, and its users and assets.
#[derive(Clone, Copy)]
struct Place {
    talks: u64,
    people: u64,
}

/// Which entries of a shard's log are applied.
struct Cut {
    /// What is in the backup.
    had: Place,
    /// Everything is applied up to here.
    sure: Place,
    /// Nothing is applied behind this.
    last: Place,
}

/// A shard on its way.
struct Shard {
    machine: ShardMachine,
    cut: Cut,
    /// The entry that is due.
    next: u64,
    /// One of them bore a later time than the moment.
    is_late: bool,
    entries: Vec<CommittedEntry>,
    /// Groups that the last of them splits off, with their slots.
    splits: Vec<(GroupId, Range<u16>)>,
}

/// All shards on their way, and where they lie.
struct Shards<'a> {
    all: BTreeMap<u32, Shard>,
    tables: &'a Arc<dyn Tables>,
    /// All assets are with these from now on.
    holders: &'a BTreeSet<Holder>,
}

impl Replay {
    /// What leads from a backup to the state at `to_ms`, or as far as there is anything. Nothing, if none was kept, or the backup
    /// was not begun before.
    pub(super) fn behind(vault: &Vault, backup: &Manifest, to_ms: u64) -> Result<Self, Error> {
        let all = log::stretches(vault.root())?;
        let vault = vault.log();
        let begun_at_ms = backup.begun_at_ms;
        let behind = if begun_at_ms < to_ms { log::behind(&all, begun_at_ms) } else { &[] };
        let mut stretches: Vec<Manifest> = Vec::new();
        for one in behind {
            let whole = match vault.manifest(&one.id) {
                // Its process died before it was whole. The next one has what was to be in it.
                Err(Error::NoBackup { .. }) => continue,
                read => read.map_err(|error| but_before(stretches.last(), error))?,
            };
            stretches.push(whole);
            if one.at_ms >= to_ms {
                break;
            }
        }
        let to_ms = stretches.last().map_or(to_ms, |last| last.begun_at_ms.min(to_ms));
        // A clock may have gone back while one was made.
        let is_sure = |one: &Manifest| {
            one.begun_at_ms == to_ms || one.begun_at_ms.max(one.ended_at_ms) <= to_ms
        };
        let sure = stretches.iter().rposition(is_sure);
        Ok(Self { vault, stretches, sure, to_ms, had_ended_ms: backup.ended_at_ms })
    }

    /// The moment to which it leads; `None`: not beyond the backup.
    pub(super) fn until_ms(&self) -> Option<u64> {
        (!self.stretches.is_empty()).then_some(self.to_ms)
    }

    /// Where group 0 is as it was at the moment or shortly before; `None`: in the backup.
    pub(super) fn council(&self) -> Option<Rebuild<'_>> {
        let manifest = self.sure().filter(|sure| sure.begun_at_ms >= self.had_ended_ms)?;
        Some(Rebuild { vault: &self.vault, manifest })
    }

    /// Where group 0 is with the shards that there are in the end; `None`: in the backup.
    pub(super) fn last(&self) -> Option<Rebuild<'_>> {
        self.stretches().last()
    }

    fn sure(&self) -> Option<&Manifest> {
        self.stretches.get(self.sure?)
    }

    /// Where the bytes are of the assets that came to be.
    pub(super) fn stretches(&self) -> impl Iterator<Item = Rebuild<'_>> {
        self.stretches.iter().map(|manifest| Rebuild { vault: &self.vault, manifest })
    }

    /// No entry of this group had a higher index; 0: there is none.
    pub(super) fn last_index(&self, group: u32) -> u64 {
        let last = self.stretches.last().and_then(|last| last.group(group));
        last.map_or(0, |part| part.users_index)
    }

    /// Has the shards of `backup` go on, whose rows are in `tables`. All assets are with `holders` from now on.
    pub(super) fn apply(
        &self,
        backup: &Manifest,
        tables: &Arc<dyn Tables>,
        holders: &BTreeSet<Holder>,
    ) -> Result<(), Error> {
        if self.stretches.is_empty() {
            return Ok(());
        }
        let mut shards = Shards { all: BTreeMap::new(), tables, holders };
        for part in backup.groups.iter().filter(|part| part.group != 0) {
            let (group, slots) = (GroupId(part.group), part.first_slot..part.end_slot);
            let cut = self.cut(group, Place::of(part))?;
            shards.all.insert(group.0, Shard::open(group, slots, cut, Arc::clone(tables))?);
        }
        let mut before = None;
        for stretch in &self.stretches {
            for chunk in &stretch.log {
                self.take(chunk, &mut shards).map_err(|error| but_before(before, error))?;
            }
            before = Some(stretch);
        }
        match shards.all.iter().find(|(_, shard)| shard.next <= shard.cut.last.people) {
            Some((group, _)) => Err(self.damaged(format!("the end of group {group} is missing"))),
            None => Ok(()),
        }
    }

    /// Which entries of a group are applied whose rows are at `had`.
    fn cut(&self, group: GroupId, had: Place) -> Result<Cut, Error> {
        let place = |stretch: Option<&Manifest>| Some(Place::of(stretch?.group(group.0)?));
        let last = place(self.stretches.last());
        let last = last.ok_or_else(|| self.damaged(format!("group {group} is not in it")))?;
        Ok(Cut { had, sure: place(self.sure()).unwrap_or(had), last })
    }

    /// Has the shards apply the entries of a chunk.
    fn take(&self, chunk: &ChunkRef, shards: &mut Shards<'_>) -> Result<(), Error> {
        let Chunk::Entries(entries) = self.vault.get(chunk)? else {
            return Err(self.damaged("a chunk that should hold entries holds something else"));
        };
        for entry in entries {
            let (group, index) = (entry.group, entry.index);
            let lacks = || self.damaged(format!("group {group}: entry {index} has none before it"));
            let shard = shards.all.get_mut(&group).ok_or_else(lacks)?;
            let taken = shard.take(entry, self.to_ms, shards.holders);
            if !taken.map_err(|error| self.damaged(error))? {
                return Err(lacks());
            }
            if !shard.splits.is_empty() {
                shard.apply()?;
                let (splits, is_late) = (std::mem::take(&mut shard.splits), shard.is_late);
                self.split_off(splits, (index, is_late), shards)?;
            }
        }
        shards.all.values_mut().try_for_each(Shard::apply)
    }

    /// Begins the groups that the entry at `index` has split off. Behind a late one all is late, there too.
    fn split_off(
        &self,
        splits: Vec<(GroupId, Range<u16>)>,
        (index, is_late): (u64, bool),
        shards: &mut Shards<'_>,
    ) -> Result<(), Error> {
        for (group, slots) in splits {
            // A split may be proposed twice.
            if let btree_map::Entry::Vacant(new) = shards.all.entry(group.0) {
                let cut = self.cut(group, Place { talks: index, people: index })?;
                let shard = Shard::open(group, slots, cut, Arc::clone(shards.tables))?;
                new.insert(Shard { is_late, ..shard });
            }
        }
        Ok(())
    }

    fn damaged(&self, what: impl std::fmt::Display) -> Error {
        Error::damaged(self.vault.root(), what)
    }
}

/// Says how far one gets without what is damaged: to the end of the stretch before it.
fn but_before(whole: Option<&Manifest>, error: Error) -> Error {
    match (error, whole) {
        (Error::Damaged { what }, Some(whole)) => {
            let to = exactly(whole.begun_at_ms);
            Error::Damaged { what: format!("{what}; `--to {to}` does without it") }
        }
        (error, _) => error,
    }
}

impl Place {
    fn of(part: &GroupPart) -> Self {
        Self { talks: part.index, people: part.users_index }
    }
}

impl Cut {
    /// Whether a command of the entry at `index` is applied.
    fn takes(&self, command: &Command, index: u64, is_late: bool) -> bool {
        match command {
            Command::User { .. } | Command::Asset { .. } | Command::Storage { .. } => {
                let is_between = self.had.people < index && index <= self.last.people;
                let in_time = !is_late && !matches!(command, Command::Asset { .. });
                is_between && (index <= self.sure.people || in_time || is_relied_on(command))
            }
            Command::Split { .. } => self.had.talks < index && index <= self.last.talks,
            Command::Conversation { .. } | Command::RaiseFence { .. } | Command::OutboxDone(_) => {
                let is_between = self.had.talks < index && index <= self.last.talks;
                let settles = matches!(command, Command::OutboxDone(_));
                is_between && (index <= self.sure.talks || !is_late && !settles)
            }
        }
    }
}

/// Whether something that was said before this command may rely on it.
fn is_relied_on(command: &Command) -> bool {
    match command {
        Command::User { command, .. } => matches!(command, UserCommand::Create { .. }),
        Command::Asset { command, .. } => {
            matches!(command, AssetCommand::Create { .. } | AssetCommand::Grant { .. })
        }
        Command::Storage { command, .. } => matches!(command, StorageCommand::Reserve { .. }),
        _ => false,
    }
}

impl Shard {
    fn open(
        group: GroupId,
        slots: Range<u16>,
        cut: Cut,
        tables: Arc<dyn Tables>,
    ) -> Result<Self, Error> {
        let (machine, next) = (ShardMachine::unheard(group, slots, tables)?, cut.had.talks + 1);
        Ok(Self { machine, cut, next, is_late: false, entries: Vec::new(), splits: Vec::new() })
    }

    /// Takes the entry that is due, or one from before. `false`: it is neither.
    fn take(
        &mut self,
        entry: Entry,
        to_ms: u64,
        holders: &BTreeSet<Holder>,
    ) -> Result<bool, DecodeError> {
        if entry.index != self.next {
            return Ok(entry.index < self.next);
        }
        self.next += 1;
        let payload = match entry.said.is_empty() {
            true => Payload::Blank,
            false => Payload::Entry(self.heeded(entry.said, entry.index, to_ms, holders)?),
        };
        self.entries.push(CommittedEntry {
            position: Position { term: 0, node: 0, index: entry.index },
            payload,
            applied_membership: Bytes::new(),
            wants_outcomes: false,
        });
        Ok(true)
    }

    /// An entry with the commands that are applied.
    fn heeded(
        &mut self,
        said: Bytes,
        index: u64,
        to_ms: u64,
        holders: &BTreeSet<Holder>,
    ) -> Result<Bytes, DecodeError> {
        let entry = proto::decode_entry(said)?;
        // Before that a clock that was ahead says nothing.
        self.is_late |= index > self.cut.sure.talks && entry.at_ms > to_ms;
        let mut commands = Vec::with_capacity(entry.commands.len());
        for bytes in entry.commands.into_iter().filter(|command| !is_rehearsed(command)) {
            let command = proto::decode_command(&bytes)?;
            if !self.cut.takes(&command, index, self.is_late) {
                continue;
            }
            if let Command::Split { to, slots } = &command {
                self.splits.push((*to, slots.clone()));
            }
            commands.extend(held_by(holders, command, bytes));
        }
        Ok(proto::encode_entry(entry.at_ms, &commands))
    }

    fn apply(&mut self) -> Result<(), Error> {
        self.machine.apply(std::mem::take(&mut self.entries))?;
        Ok(())
    }
}

/// A command as it is where all assets are with `holders`.
fn held_by(holders: &BTreeSet<Holder>, mut command: Command, bytes: Bytes) -> Option<Bytes> {
    match &mut command {
        Command::Asset { command: AssetCommand::AddHolder { .. }, .. } => None,
        Command::Asset { command: AssetCommand::Create { holders: others, .. }, .. } => {
            others.clone_from(holders);
            Some(command.encode())
        }
        _ => Some(bytes),
    }
}

#[cfg(test)]
pub(super) mod tests;

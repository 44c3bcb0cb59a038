//! The log beside the backups, by its names: stretches, each with what came to the logs of all shards since the one before. Whoever
//! restores a backup can go on along it, to any moment.
//!
//! ```text
//! <folder>/log/<since>-<at>-n<node>/…   one stretch, written as a backup is; both are times, milliseconds since 1970
//! ```
//!
//! Laws: names are in the order of time, whatever clocks do. Between stretches with the same `since` nothing was left out. What was
//! acknowledged at `at` is in the stretch or in one before it.

use std::path::Path;

use cluster_config::ClusterConfig;
use proto::backup::{BackupId, Manifest};

use super::Error;
use super::vault::{self, LOG, Vault};

/// A stretch, as its name tells it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stretch {
    pub(super) id: BackupId,
    pub(super) since_ms: u64,
    pub(super) at_ms: u64,
}

impl Stretch {
    pub(super) fn new(since_ms: u64, at_ms: u64, node: u64) -> Self {
        let id = format!("{since_ms:013}-{at_ms:013}-n{node}");
        Self { id: id.parse().expect("three numbers are a name"), since_ms, at_ms }
    }

    pub(super) fn read(id: BackupId) -> Option<Self> {
        let mut parts = id.as_str().split('-').map(|part| part.parse::<u64>().ok());
        let (since_ms, at_ms) = (parts.next()??, parts.next()??);
        Some(Self { id, since_ms, at_ms })
    }
}

/// The stretches beside the backups of a folder, oldest first. Nothing is read, so one may be half written.
pub(super) fn stretches(folder: &Path) -> Result<Vec<Stretch>, Error> {
    let names = vault::names(&folder.join(LOG))?;
    Ok(names.into_iter().filter_map(Stretch::read).collect())
}

/// The newest stretch that this key reads.
pub(super) fn newest(log: &Vault) -> Result<Option<Manifest>, Error> {
    let names = vault::names(log.root())?.into_iter().rev();
    Ok(names.filter_map(Stretch::read).find_map(|one| log.manifest(&one.id).ok()))
}

/// Those along which one can go on from a backup that was begun then.
pub(super) fn behind(all: &[Stretch], begun_at_ms: u64) -> &[Stretch] {
    let (before, after) = all.split_at(all.partition_point(|one| one.at_ms <= begun_at_ms));
    // Without one from before, something was said between the backup and the first.
    let Some(last) = before.last() else { return &[] };
    &after[..after.partition_point(|one| one.since_ms == last.since_ms)]
}

/// From when to when one can go back to any moment, of backups as they were begun and ended, oldest first.
pub(super) fn spans(all: &[Stretch], made: impl Iterator<Item = (u64, u64)>) -> Vec<(u64, u64)> {
    let mut spans: Vec<(u64, u64)> = Vec::new();
    for (begun_at_ms, ended_at_ms) in made {
        let Some(last) = behind(all, begun_at_ms).last() else { continue };
        let is_told = spans.last().is_some_and(|(_, until)| *until == last.at_ms);
        if !is_told && ended_at_ms < last.at_ms {
            spans.push((ended_at_ms, last.at_ms));
        }
    }
    spans
}

/// Whether the log can go on behind this stretch: it is of this cluster, in this history.
pub(super) fn is_of(stretch: &Manifest, config: &ClusterConfig) -> bool {
    stretch.cluster == config.cluster.as_str() && stretch.history_epoch == config.history_epoch
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Times of two logs: between 40 and 60 something was left out.
    fn all() -> Vec<Stretch> {
        let of = |since, times: [u64; 3]| times.map(|at| Stretch::new(since, at, 1));
        [of(10, [20, 30, 40]), of(60, [60, 70, 80])].concat()
    }

    fn times(stretches: &[Stretch]) -> Vec<u64> {
        stretches.iter().map(|one| one.at_ms).collect()
    }

    #[test]
    fn names_are_in_the_order_of_time_and_tell_it() {
        let early = Stretch::new(9, 999_999_999_999, 12);
        let late = Stretch::new(9, 1_795_405_209_999, 3);
        assert!(early.id < late.id);
        assert_eq!(Stretch::read(late.id.clone()), Some(late));
        for other in ["chunks", "LOCK", "20261123T034009Z-n1", "7"] {
            assert_eq!(Stretch::read(other.parse().expect("legal")), None, "{other}");
        }
        let longest = Stretch::new(u64::MAX, u64::MAX, u64::MAX);
        assert_eq!(Stretch::read(longest.id.clone()), Some(longest));
    }

    #[test]
    fn one_goes_on_from_a_backup_as_far_as_nothing_was_left_out() {
        let all = all();
        assert_eq!(times(behind(&all, 25)), [30, 40]);
        assert_eq!(times(behind(&all, 30)), [40], "it has what was there when it was begun");
        assert_eq!(times(behind(&all, 60)), [70, 80]);
        assert_eq!(times(behind(&all, 5)), [0; 0], "nobody knows what came before the first");
        assert_eq!(times(behind(&all, 50)), [0; 0], "what came next is not there");
        assert_eq!(times(behind(&all, 90)), [0; 0], "nothing came yet");
    }

    #[test]
    fn an_operator_is_told_the_times_between_which_there_is_all() {
        let told = |backups: &[(u64, u64)]| spans(&all(), backups.iter().copied());
        assert_eq!(told(&[(5, 6), (21, 23), (31, 33), (60, 61)]), [(23, 40), (61, 80)]);
        assert_eq!(told(&[(21, 45), (50, 55)]), [(0, 0); 0], "it took longer than its log goes");
    }
}

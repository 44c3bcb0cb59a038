//! Tracks the *suspect* groups: the Raft groups whose log may be missing acknowledged records.
//!
//! Groups become suspect when recovery truncates a batch that may have been synced
//! (`docs/decisions/0046-damaged-last-batch.md`).
//!
//! Each suspect group has an empty marker file next to the segments. A marker has no content that
//! could be damaged. It is made durable before the truncated batch is overwritten, and stays until
//! the caller clears it, so a group remains suspect across restarts.

use crate::disk::Disk;
use crate::error::StoreError;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

const SUFFIX: &str = ".suspect";

fn marker_name(group: u32) -> String {
    format!("group-{group}{SUFFIX}")
}

fn marked_group(name: &str) -> Option<u32> {
    let group = name.strip_prefix("group-")?.strip_suffix(SUFFIX)?.parse().ok()?;
    (marker_name(group) == name).then_some(group)
}

/// The suspect groups of one journal.
pub(crate) struct SuspectGroups {
    disk: Arc<dyn Disk>,
    groups: Mutex<BTreeSet<u32>>,
}

impl SuspectGroups {
    /// Finds the markers among the file `names` of the journal's directory.
    pub(crate) fn load(disk: Arc<dyn Disk>, names: &[String]) -> Self {
        let groups = Mutex::new(names.iter().filter_map(|name| marked_group(name)).collect());
        Self { disk, groups }
    }

    /// Marks `groups` as suspect, durably.
    pub(crate) fn mark(&self, groups: impl Iterator<Item = u32>) -> Result<(), StoreError> {
        for group in groups {
            let name = marker_name(group);
            let io_error = |error| StoreError::io_during("create", &name, &error);
            self.disk.create(&name).map_err(io_error)?;
            self.groups.lock().insert(group);
        }
        self.sync_directory()
    }

    /// The suspect groups, ascending.
    pub(crate) fn groups(&self) -> Vec<u32> {
        self.groups.lock().iter().copied().collect()
    }

    /// Stops treating a group as suspect in this process, and returns whether it was suspect. Its
    /// marker file stays until [`SuspectGroups::remove_marker`].
    pub(crate) fn clear(&self, group: u32) -> bool {
        self.groups.lock().remove(&group)
    }

    /// Durably removes the marker file of a group that is no longer suspect.
    pub(crate) fn remove_marker(&self, group: u32) -> Result<(), StoreError> {
        let name = marker_name(group);
        let io_error = |error| StoreError::io_during("remove", &name, &error);
        self.disk.remove(&name).map_err(io_error)?;
        self.sync_directory()
    }

    fn sync_directory(&self) -> Result<(), StoreError> {
        let io_error = |error| StoreError::io_during("sync", self.disk.location(), &error);
        self.disk.sync_dir().map_err(io_error)
    }
}

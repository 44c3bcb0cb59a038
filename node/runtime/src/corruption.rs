//! Collects reports of unrepaired data corruption that this node has found on its disk or by
//! comparing replicas.
//!
//! The reports appear in the node's status and in `synod health`. They are only informational: a
//! report does not by itself stop the node or any of its work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use raft::{GroupId, NodeId};

/// Maximum number of damaged locations to report. More would add no useful information.
const REPORTS_MAX: usize = 32;

/// Descriptions of damage, by location. Clones share their state.
#[derive(Clone, Default)]
pub struct CorruptionReports(Arc<Mutex<BTreeMap<String, String>>>);

impl CorruptionReports {
    /// Records damage at `location`, replacing any earlier report for it.
    pub fn report(&self, location: &str, description: String) {
        let mut reports = self.0.lock();
        if reports.len() < REPORTS_MAX || reports.contains_key(location) {
            reports.insert(location.to_owned(), description);
        }
    }

    /// Removes the report for `location`, which is intact again.
    pub fn clear(&self, location: &str) {
        self.0.lock().remove(location);
    }

    /// Returns one line per damaged location.
    pub fn descriptions(&self) -> Vec<String> {
        self.0
            .lock()
            .iter()
            .map(|(location, description)| format!("{location}: {description}"))
            .collect()
    }
}

/// Returns a warning for the operator about Raft groups whose local log may lack acknowledged
/// entries, or `None` if there are no such groups.
///
/// Entries may be missing because the journal's corrupt tail was truncated at startup. `groups`
/// maps each affected group to the voters that this node must hear from before it can safely vote
/// again; see [`raft::Raft::suspect_groups`].
pub fn describe_possible_log_loss(groups: &BTreeMap<GroupId, BTreeSet<NodeId>>) -> Option<String> {
    if groups.is_empty() {
        return None;
    }
    let awaited: BTreeSet<&NodeId> = groups.values().flatten().collect();
    let awaited: Vec<String> = awaited.iter().map(ToString::to_string).collect();
    let wait = if awaited.is_empty() {
        "it is catching up with the other voters. A two-node cluster has no other voters: \
             stop both nodes and run `synod recover` on the other one"
            .to_owned()
    } else {
        format!(
            "it does not vote there until it hears from a leader or from nodes {}. Start those \
             nodes. If they are gone for good, stop this node and run `synod recover accept-loss`",
            awaited.join(", ")
        )
    };
    Some(format!(
        "journal: the last batch was damaged and has been cut, so {} groups may lack acknowledged \
         entries; {wait}",
        groups.len()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_bounded_and_remain_until_cleared() {
        let reports = CorruptionReports::default();
        for location in 0..2 * REPORTS_MAX {
            reports.report(&format!("slot {location:03}"), "a row is missing".to_owned());
        }
        assert_eq!(reports.descriptions().len(), REPORTS_MAX);
        reports.report("slot 000", "two rows are missing".to_owned());
        assert_eq!(
            reports.descriptions()[0],
            "slot 000: two rows are missing",
            "the latest report wins"
        );
        reports.clear("slot 000");
        assert_eq!(reports.descriptions().len(), REPORTS_MAX - 1);
    }
}

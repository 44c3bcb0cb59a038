//! Repairs this node's damaged rows by fetching them from other replicas, and reports the rows that
//! remain unreadable (decision 0022).
//!
//! Any read may be the first to hit a bad block: a client's read, the scrub, or a merge. The tables
//! record the damage. This task then asks the tables which key ranges are lost, finds the Raft
//! groups that own those ranges, and calls [`raft::Group::repair`] on each. Meanwhile, other
//! replicas answer the reads that fail on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proto::keys;
use raft::{GroupId, Raft, ThreadingMode};
use runtime::blocking::blocking;
use runtime::corruption::CorruptionReports;
use shard::routing::router::SlotOwners;
use shard::state::shard_ranges;
use store::StoreError;
use store::tables::{KeyRange, Tables, discard_lost_rows};
use tokio::time::{Instant, sleep};

/// How often to ask the tables whether a read has hit damage. The check itself reads no data.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The longest pause between two repair attempts for one group.
///
/// It is long because the replica applies no entries during an attempt, so attempts that keep
/// failing must not be repeated often.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// The longest pause between repair attempts if the replica is stalled.
///
/// It is short, because clients are waiting for a stalled replica. The replica applies no entries
/// anyway, so an attempt delays nothing.
const STALLED_RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// Maximum number of slots that a damage report lists.
const REPORTED_SLOTS_MAX: usize = 8;

/// The name under which lost rows are reported as corruption. The report shows it as the location
/// of the damage.
const REPORT: &str = "unreadable rows";

/// The task that repairs this node's tables.
pub struct TableRepair {
    /// This node's Raft groups.
    pub raft: Raft,
    /// The tables that hold the groups' applied state.
    pub tables: Arc<dyn Tables>,
    /// Which group owns which slots.
    pub owners: SlotOwners,
    /// The corruption reports that `synod health` shows.
    pub reports: CorruptionReports,
}

/// The backoff state of a group whose rows are still lost, which determines when it is repaired
/// again.
struct Retry {
    last_attempt: Option<Instant>,
    delay: Duration,
}

impl TableRepair {
    /// Runs until it is dropped. It also keeps the metrics of the table engine current.
    pub async fn run(self) {
        let mut retries: BTreeMap<GroupId, Retry> = BTreeMap::new();
        loop {
            sleep(CHECK_INTERVAL).await;
            publish_metrics(&*self.tables);
            let lost = match self.lost_ranges().await {
                Ok(lost) => lost,
                Err(error) => {
                    self.reports.report(REPORT, format!("cannot examine damaged tables: {error}"));
                    continue;
                }
            };
            let groups = self.owners_of(&lost);
            for (group, _) in retries.extract_if(.., |group, _| !groups.contains(group)) {
                tracing::info!(%group, "the damaged rows are repaired");
            }
            if lost.is_empty() {
                self.reports.clear(REPORT);
                continue;
            }
            self.reports.report(REPORT, self.describe(&lost, &groups));
            for group in groups {
                let first = || Retry { last_attempt: None, delay: CHECK_INTERVAL };
                self.repair_if_due(group, retries.entry(group).or_insert_with(first)).await;
            }
        }
    }

    async fn lost_ranges(&self) -> Result<Vec<KeyRange>, StoreError> {
        if !self.tables.has_damage() {
            return Ok(Vec::new());
        }
        let tables = Arc::clone(&self.tables);
        let examine = move || {
            // The row that records the scrub's progress exists only on this node, so no other
            // replica can repair it. If that row is lost, discard it. Without the row, the scrub
            // begins a new round the next time that it starts.
            discard_lost_rows(&*tables, &KeyRange::with_prefix(&keys::scrub()))?;
            tables.lost_ranges()
        };
        if self.raft.threading() == ThreadingMode::Simulation {
            examine()
        } else {
            blocking(examine).await
        }
    }

    /// Returns the groups that own rows in the key ranges `lost`. Lost rows that no group owns are
    /// discarded by the shard supervisor.
    fn owners_of(&self, lost: &[KeyRange]) -> BTreeSet<GroupId> {
        if lost.is_empty() {
            return BTreeSet::new();
        }
        let shards = self.owners.local_slots().into_iter();
        let shards = shards.map(|(group, slots)| (group, shard_ranges(group, slots).to_vec()));
        let meta = (GroupId::META, vec![keys::audit_range().into()]);
        let mut groups = BTreeSet::new();
        for (group, mut ranges) in shards.chain([meta]) {
            ranges.push(keys::staging_range(group).into());
            if ranges.iter().any(|range| lost.iter().any(|lost| lost.overlaps(range))) {
                groups.insert(group);
            }
        }
        groups
    }

    async fn repair_if_due(&self, id: GroupId, retry: &mut Retry) {
        // A group that is not running is waiting for a snapshot, and installing that snapshot also
        // replaces its damaged rows.
        let Some(group) = self.raft.group(id) else { return };
        let is_stalled = group.status().is_stalled;
        let delay = if is_stalled { retry.delay.min(STALLED_RETRY_DELAY_MAX) } else { retry.delay };
        if retry.last_attempt.is_some_and(|at| at.elapsed() < delay) {
            return;
        }
        if let Err(error) = group.repair().await
            && retry.delay < RETRY_DELAY_MAX
        {
            tracing::warn!(group = %id, %error, "cannot repair damaged rows; will retry");
        }
        // Back off even after a successful repair. The replica that supplied the rows may have lost
        // some of the same rows, so another attempt may be needed.
        retry.delay = (2 * retry.delay).min(RETRY_DELAY_MAX);
        retry.last_attempt = Some(Instant::now());
    }

    fn describe(&self, lost: &[KeyRange], groups: &BTreeSet<GroupId>) -> String {
        if groups.is_empty() {
            let rows = describe_keys(lost);
            return format!(
                "this node cannot read {rows}. It no longer needs them, and drops them"
            );
        }
        let is_only_copy = |id: &GroupId| {
            self.raft.group(*id).is_some_and(|group| group.status().voters.len() == 1)
        };
        let advice = if groups.iter().any(is_only_copy) {
            "No other replica has them. Requests that need them fail, and so do backups; all else \
             is served. Check the disk, and restore a backup with `synod restore`"
        } else {
            "This node is fetching them from other replicas, which also answer for it if they have \
             them. If this message stays, start any replica that is down, and finish any upgrade \
             with `synod upgrade finish`. If it still stays, every replica that is up to date has \
             lost these rows: restore a backup"
        };
        let groups: Vec<String> = groups.iter().map(ToString::to_string).collect();
        format!(
            "this node cannot read {}, in Raft group {}. {advice}",
            describe_keys(lost),
            groups.join(", ")
        )
    }
}

/// Describes what kind of rows are in `lost`, as far as their keys show.
fn describe_keys(lost: &[KeyRange]) -> String {
    let slot_of =
        |range: &KeyRange| range.start.first_chunk().map(|slot| u16::from_be_bytes(*slot));
    let slots: BTreeSet<u16> = lost.iter().filter_map(slot_of).collect();
    let named = slots.range(..chat::SLOTS).take(REPORTED_SLOTS_MAX);
    let named: Vec<String> = named.map(|slot| format!("{slot} (ids {slot:04x}…)")).collect();
    let mut parts = Vec::new();
    if !named.is_empty() {
        let more = if slots.range(..chat::SLOTS).count() > named.len() { " and more" } else { "" };
        parts.push(format!("conversations or users in slot {}{more}", named.join(", ")));
    }
    if slots.last().is_some_and(|slot| *slot >= chat::SLOTS) {
        parts.push("an outbox, the event feed or the audit log".to_owned());
    }
    format!("some rows of {}", parts.join(", and of "))
}

fn publish_metrics(tables: &dyn Tables) {
    let stats = tables.stats();
    metrics::gauge!("synod_tables_runs").set(stats.runs as f64);
    metrics::gauge!("synod_tables_files").set(stats.files as f64);
    metrics::gauge!("synod_tables_file_bytes").set(stats.file_bytes as f64);
    metrics::gauge!("synod_tables_merge_backlog_bytes").set(stats.merge_backlog_bytes as f64);
    metrics::gauge!("synod_tables_lost_ranges").set(stats.lost_ranges as f64);
}

//! Discards the log of a replica that was removed from its group.
//!
//! The log is not reset to empty. It is purged up to a committed position at or after its end, as
//! if the replica had installed a snapshot and then lost it. The replica's vote is kept.
//!
//! If this node later joins the group again, its replica takes no part in the group until it has
//! received a snapshot from that position or later (see `lost_state`). As a result, the replica
//! never votes twice in a term. It also never votes while its log lacks an entry that it helped to
//! commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use store::{CompletionCallback, LogPosition, StoreError};
use tokio::sync::oneshot;

use crate::recovery::lost_state;
use crate::replica::Replica;
use crate::{Error, FatalError, GroupId, NodeId, Position, Raft, codec};

/// What the journal holds of one group's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogSummary {
    /// The last entry, or the last purged one if the log is empty.
    pub last: Option<Position>,
    /// The last purged entry.
    pub purged: Option<Position>,
    /// Whether the log may lack entries that this node acknowledged.
    pub is_suspect: bool,
}

impl LogSummary {
    /// Returns whether the log has entries that are not purged.
    pub fn has_entries(&self) -> bool {
        self.last != self.purged
    }

    /// Returns whether a state machine at `applied` needs a snapshot before its group can start
    /// with this log.
    pub fn needs_snapshot(&self, applied: Option<Position>) -> bool {
        lost_state::is_state_lost(applied, self.purged.map(|at| at.index))
    }

    /// Returns whether a snapshot at the position `committed` could safely replace this log. That
    /// is so if the snapshot would include every entry of this log that can ever be committed.
    pub fn is_covered_by(&self, committed: Position) -> bool {
        self.last <= Some(committed)
            && self.purged.is_none_or(|at| at == committed || at.index < committed.index)
    }
}

impl Raft {
    /// Returns a log summary for each group that has a log or whose log is suspect, whether or not
    /// the group is running.
    pub fn log_summaries(&self) -> BTreeMap<GroupId, LogSummary> {
        let journal = self.journal();
        let suspects = journal.suspect_groups();
        let position = |LogPosition { term, node, index }| Position { term, node, index };
        let summarize = |id: u32| {
            let state = journal.group(id).state();
            let last = state.last.or(state.purged);
            let purged = state.purged;
            let summary = LogSummary {
                last: last.map(position),
                purged: purged.map(position),
                is_suspect: suspects.contains(&id),
            };
            (GroupId(id), summary)
        };
        journal.groups().into_iter().chain(suspects.iter().copied()).map(summarize).collect()
    }

    /// Returns a summary of the log of `group`, running or not.
    pub fn log_summary(&self, group: GroupId) -> LogSummary {
        self.log_summaries().remove(&group).unwrap_or_default()
    }

    /// Durably discards all entries of a stopped group and keeps its vote. Repeating the call is
    /// harmless.
    ///
    /// `removed_at` must be one of the following:
    ///
    /// - The result of [`crate::Group::removal_position`] on another replica. The state machine
    ///   must then be durably empty.
    /// - A [`crate::repair_position`].
    ///
    /// # Errors
    /// If the group is running, its log goes beyond `removed_at`, or the disk fails.
    pub async fn discard_log(&self, group: GroupId, removed_at: Position) -> Result<(), Error> {
        if self.group(group).is_some() {
            return Err(Error::AlreadyStarted(group));
        }
        let summary = self.log_summary(group);
        if !summary.is_covered_by(removed_at) {
            return Err(Error::Refused(format!(
                "the log of group {group} goes beyond this node's removal from it"
            )));
        }
        let log = self.journal().group(group.0);
        let Position { term, node, index } = removed_at;
        if summary.last.is_some_and(|last| last != removed_at && last.index >= index) {
            // The entries from `index` on conflict with the committed entry at `removed_at`, so
            // truncate them. Earlier entries stay until the purge, so that a crash between the two
            // steps loses no committed entry.
            write_durably(|done| log.truncate_after(index.checked_sub(1), done)).await?;
        }
        write_durably(|done| log.purge(LogPosition { term, node, index }, done)).await?;
        log.clear_suspicion();
        Ok(())
    }
}

async fn write_durably(submit: impl FnOnce(CompletionCallback)) -> Result<(), FatalError> {
    let (done, durable) = oneshot::channel();
    submit(Box::new(move |result| drop(done.send(result))));
    Ok(durable.await.unwrap_or(Err(StoreError::Closed))?)
}

impl Replica {
    /// See [`crate::Group::removal_position`].
    pub(crate) async fn removal_position(self: &Arc<Self>, node: NodeId) -> Option<Position> {
        self.catch_up_with(crate::Moment::now()).await.ok()?;
        let applied = self.state_machine.state();
        let stored = codec::decode_membership(applied.membership).ok()?;
        let is_joint = stored.membership().get_joint_config().len() > 1;
        let is_member = stored.nodes().any(|(id, _)| *id == node.0);
        applied.position.filter(|_| !is_joint && !is_member)
    }
}

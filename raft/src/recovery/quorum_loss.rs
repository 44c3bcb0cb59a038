//! Disaster recovery for a group that has permanently lost its quorum: inspects a surviving node's
//! log and makes that node the only member. Works on the journal of a stopped node.
//!
//! The new membership is appended as an ordinary log entry, in a term higher than any that the
//! survivor has seen. Existing entries are neither lost nor reordered, and uncommitted ones are
//! retained. Entries that only the lost nodes had cannot be recovered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;

use bytes::Bytes;
use openraft::{EmptyNode, EntryPayload};
use prost::Message as _;
use store::{GroupLog, Journal, LogPosition, StoreError};

use crate::{
    FatalError, GroupId, NodeId, Position, codec,
    type_config::{Entry, EntryData, Membership, Vote, leader_id, log_id},
};

/// The end of a group's log and its highest term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogExtent {
    /// The last entry, or the last purged one if the log is empty.
    pub last: Option<Position>,
    /// The highest term in the vote or the log.
    pub term: u64,
}

/// Returns the extent of each group's log in `journal`.
///
/// # Errors
/// If a stored vote cannot be decoded.
pub fn log_extents(journal: &Journal) -> Result<BTreeMap<GroupId, LogExtent>, FatalError> {
    let groups = journal.groups().into_iter();
    groups.map(|id| Ok((GroupId(id), log_extent(&journal.group(id))?))).collect()
}

fn log_extent(log: &GroupLog) -> Result<LogExtent, FatalError> {
    let state = log.state();
    let vote = state.vote.map(codec::decode_vote).transpose();
    let vote = vote.map_err(|error| FatalError::new(error.to_string()))?;
    let last = state.last.or(state.purged);
    let last = last.map(|LogPosition { term, node, index }| Position { term, node, index });
    let term = vote.map_or(0, |vote| vote.leader_id.term);
    Ok(LogExtent { last, term: term.max(last.map_or(0, |last| last.term)) })
}

/// Makes `survivor` the only member of `group`, and appends `commands` in an entry with the
/// timestamp `at_ms` and the feature level `level`. Blocks until this is durable. Repeating it is
/// harmless.
///
/// # Errors
/// If the group has no log in `journal`, or the disk fails.
pub fn force_single_voter(
    journal: &Journal,
    group: GroupId,
    survivor: NodeId,
    at_ms: u64,
    level: u32,
    commands: Vec<Bytes>,
) -> Result<(), FatalError> {
    let log = journal.group(group.0);
    let LogExtent { last, term } = log_extent(&log)?;
    let last =
        last.ok_or_else(|| FatalError::new(format!("group {group} has no log on this node")))?;
    let term = term + 1;
    let node = survivor.0;
    let vote = Vote { leader_id: leader_id(term, node), committed: false };
    write_blocking(|done| log.save_vote(codec::encode_vote(&vote), done))?;
    let voters = BTreeSet::from([node]);
    let nodes: BTreeMap<u64, EmptyNode> = [(node, EmptyNode {})].into();
    let membership = Membership::new(vec![voters], nodes);
    let membership = membership.map_err(|error| FatalError::new(error.to_string()))?;
    let at = |index| log_id(Position { term, node, index });
    let payload = EntryPayload::Membership(membership);
    let mut entries = vec![Entry { log_id: at(last.index + 1), payload }];
    if !commands.is_empty() {
        let entry = proto::log::Entry { at_ms, commands, level };
        let payload = EntryPayload::Normal(EntryData(entry.encode_to_vec().into()));
        entries.push(Entry { log_id: at(last.index + 2), payload });
    }
    let records = entries.into_iter().map(codec::encode_record).collect();
    write_blocking(|done| log.append(records, done))
}

fn write_blocking(submit: impl FnOnce(store::CompletionCallback)) -> Result<(), FatalError> {
    let (done, durable) = mpsc::channel();
    // The receiver is only dropped when the process is exiting.
    submit(Box::new(move |result| drop(done.send(result))));
    Ok(durable.recv().unwrap_or(Err(StoreError::Closed))?)
}

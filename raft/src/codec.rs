//! Encodes openraft's RPCs, votes, log ids and memberships for the wire (`proto::peer`) and for
//! disk.
//!
//! Decoders never panic on untrusted input, and reject anything that would make openraft panic:
//! terms and indexes must be far from overflow, entries consecutive, and leader ids non-decreasing.

use bytes::Bytes;
use cluster_config::GroupId;
use openraft::{EmptyNode, raft::AppendError};
use prost::Message as _;
use proto::peer as wire;
use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Error, Position,
    type_config::{
        AppendEntriesRequest, AppendResult, Entry, EntryData, EntryPayload, LogId, Membership,
        SnapshotMeta, StoredMembership, TransferLeaderRequest, Vote, VoteRequest, VoteResponse,
        leader_id, log_id, position,
    },
};

mod chunk;
mod record;
#[cfg(test)]
mod tests;

#[cfg(feature = "fuzzing")]
pub(crate) use chunk::frame_chunk;
pub(crate) use chunk::{
    SnapshotChunk, decode_chunk, encode_end, encode_end_of_part, encode_ranges, encode_rows,
    is_end_chunk,
};
pub(crate) use record::{decode_record, encode_record, estimated_record_bytes};

/// The highest term or index that the decoders accept. At a million increments per second, reaching
/// it takes 146,000 years.
const TERM_OR_INDEX_MAX: u64 = 1 << 62;
/// A membership has one voter set, or two during joint consensus.
const VOTER_SETS_MAX: usize = 2;

/// An RPC request on the raft lane.
#[derive(Debug)]
pub(crate) enum RpcRequest {
    /// Log entries, or a heartbeat.
    AppendEntries(AppendEntriesRequest),
    /// A candidate requests a vote (`RequestVote`).
    Vote(VoteRequest),
    /// A replica asks whether it would be granted a vote.
    PreVote(VoteRequest),
    /// The leader transfers leadership.
    TransferLeader(TransferLeaderRequest),
    /// A follower asks which index it must apply before it serves a linearizable read.
    ReadIndex,
    /// A replica whose state is lost, damaged or diverged requests a snapshot at this index or later.
    FetchState { min_index: u64 },
    /// The sender of a snapshot asks which of its key ranges the receiver needs.
    CompareRanges(wire::CompareRanges),
}

/// The response to an [`RpcRequest`].
#[derive(Debug)]
pub(crate) enum RpcResponse {
    AppendEntries(AppendResult),
    /// Answers both `Vote` and `PreVote`.
    Vote(VoteResponse),
    /// The transfer request was received.
    TransferLeader,
    ReadIndex(Position),
    /// The request for a snapshot was accepted. The snapshot will follow on the stream for bulk
    /// transfers.
    FetchState,
    CompareRanges(wire::DifferingRanges),
    /// The group does not run on this node or cannot serve the request. Holds a stable error code.
    Failure(String),
}

/// Builds the error for a malformed message of kind `what`.
fn malformed(what: &'static str, reason: impl ToString) -> Error {
    Error::Malformed { what, reason: reason.to_string() }
}

pub(crate) fn encode_request(group: GroupId, rpc: RpcRequest) -> Bytes {
    use wire::raft_request::Request;
    let request = match rpc {
        RpcRequest::AppendEntries(append) => Request::Append(append_to_wire(append)),
        RpcRequest::Vote(vote) => Request::Vote(vote_request_to_wire(&vote)),
        RpcRequest::PreVote(vote) => Request::PreVote(vote_request_to_wire(&vote)),
        RpcRequest::TransferLeader(transfer) => Request::Transfer(wire::TransferLeader {
            from: Some(vote_to_wire(transfer.from_leader())),
            to: *transfer.to_node_id(),
            last_log_id: transfer.last_log_id().map(position_to_wire),
        }),
        RpcRequest::CompareRanges(compare) => Request::Compare(compare),
        RpcRequest::ReadIndex => Request::ReadIndex(wire::ReadIndexRequest {}),
        RpcRequest::FetchState { min_index } => {
            Request::Fetch(wire::FetchState { at_least: min_index })
        }
    };
    let request = wire::RaftRequest { group: group.0, request: Some(request) };
    request.encode_to_vec().into()
}

pub(crate) fn decode_request(bytes: Bytes) -> Result<(GroupId, RpcRequest), Error> {
    use wire::raft_request::Request;
    const WHAT: &str = "raft request";
    let request = wire::RaftRequest::decode(bytes).map_err(|e| malformed(WHAT, e))?;
    let group = GroupId(request.group);
    let rpc = match request.request.ok_or_else(|| malformed(WHAT, "empty"))? {
        Request::Append(append) => RpcRequest::AppendEntries(append_from_wire(append)?),
        Request::Vote(vote) => RpcRequest::Vote(vote_request_from_wire(vote)?),
        Request::PreVote(vote) => RpcRequest::PreVote(vote_request_from_wire(vote)?),
        Request::Transfer(transfer) => RpcRequest::TransferLeader(TransferLeaderRequest::new(
            vote_from_wire(transfer.from)?,
            transfer.to,
            transfer.last_log_id.map(position_from_wire).transpose()?,
        )),
        Request::Compare(compare) => RpcRequest::CompareRanges(compare),
        Request::ReadIndex(_) => RpcRequest::ReadIndex,
        Request::Fetch(wire::FetchState { at_least: min_index }) => {
            RpcRequest::FetchState { min_index }
        }
    };
    Ok((group, rpc))
}

pub(crate) fn encode_response(rpc: &RpcResponse) -> Bytes {
    use wire::append_response::Status as Append;
    use wire::raft_response::Response;
    let response = match rpc {
        RpcResponse::AppendEntries(append) => {
            let rpc = match append {
                Ok(matching) => Append::Accepted(wire::Accepted {
                    matching: matching.as_ref().map(position_to_wire),
                }),
                // openraft's hint about where the logs match is not sent. Without it, the leader
                // finds the matching entry by bisection.
                Err(AppendError::Conflict { log_id, hint: _ }) => {
                    Append::Conflict(position_to_wire(log_id))
                }
                Err(AppendError::HigherVote(vote)) => Append::HigherVote(vote_to_wire(vote)),
            };
            Response::Append(wire::AppendResponse { status: Some(rpc) })
        }
        RpcResponse::Vote(vote) => Response::Vote(wire::VoteResponse {
            vote: Some(vote_to_wire(&vote.vote)),
            granted: vote.vote_granted,
            last_log_id: vote.last_log_id.as_ref().map(position_to_wire),
        }),
        RpcResponse::TransferLeader => Response::Transfer(wire::Empty {}),
        RpcResponse::ReadIndex(at) => Response::ReadIndex(wire::ReadIndexResponse {
            log_id: Some(position_to_wire(&log_id(*at))),
            failure: String::new(),
        }),
        RpcResponse::CompareRanges(differing) => Response::Compare(differing.clone()),
        RpcResponse::FetchState => Response::Fetch(wire::Empty {}),
        RpcResponse::Failure(code) => Response::Failure(code.clone()),
    };
    wire::RaftResponse { response: Some(response) }.encode_to_vec().into()
}

pub(crate) fn decode_response(bytes: Bytes) -> Result<RpcResponse, Error> {
    use wire::append_response::Status as Append;
    use wire::raft_response::Response;
    const WHAT: &str = "raft response";
    let response = wire::RaftResponse::decode(bytes).map_err(|e| malformed(WHAT, e))?;
    Ok(match response.response.ok_or_else(|| malformed(WHAT, "empty"))? {
        Response::Append(append) => RpcResponse::AppendEntries(
            match append.status.ok_or_else(|| malformed(WHAT, "empty append"))? {
                Append::Accepted(accepted) => {
                    Ok(accepted.matching.map(position_from_wire).transpose()?)
                }
                Append::Conflict(at) => {
                    Err(AppendError::Conflict { log_id: position_from_wire(at)?, hint: None })
                }
                Append::HigherVote(vote) => {
                    Err(AppendError::HigherVote(vote_from_wire(Some(vote))?))
                }
            },
        ),
        Response::Vote(vote) => RpcResponse::Vote(VoteResponse::new(
            vote_from_wire(vote.vote)?,
            vote.last_log_id.map(position_from_wire).transpose()?,
            vote.granted,
        )),
        Response::Transfer(_) => RpcResponse::TransferLeader,
        Response::ReadIndex(read_index) => match read_index.log_id {
            Some(at) => RpcResponse::ReadIndex(position(&position_from_wire(at)?)),
            None => RpcResponse::Failure(read_index.failure),
        },
        Response::Compare(differing) => RpcResponse::CompareRanges(differing),
        Response::Fetch(_) => RpcResponse::FetchState,
        Response::Failure(code) => RpcResponse::Failure(code),
    })
}

/// The header of a snapshot transfer: the group, the sender's vote, and the last log id and
/// membership that the snapshot includes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SnapshotHeader {
    pub(crate) group: GroupId,
    pub(crate) vote: Vote,
    pub(crate) last: LogId,
    pub(crate) membership: StoredMembership,
    /// The number of rows sent in earlier parts of this snapshot.
    pub(crate) row_offset: u64,
    /// If set, the snapshot is *partial*: it has only the key ranges that differ from the receiver's
    /// state at this index.
    pub(crate) base_index: Option<u64>,
}

impl SnapshotHeader {
    pub(crate) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: Some(self.last), last_membership: self.membership.clone() }
    }
}

pub(crate) fn encode_snapshot_header(header: &SnapshotHeader) -> Bytes {
    wire::SnapshotHeader {
        group: header.group.0,
        vote: Some(vote_to_wire(&header.vote)),
        last_log_id: Some(position_to_wire(&header.last)),
        membership_log_id: header.membership.log_id().as_ref().map(position_to_wire),
        membership: Some(membership_to_wire(header.membership.membership())),
        row_offset: header.row_offset,
        base_index: header.base_index,
    }
    .encode_to_vec()
    .into()
}

pub(crate) fn decode_snapshot_header(bytes: Bytes) -> Result<SnapshotHeader, Error> {
    const WHAT: &str = "snapshot header";
    let header = wire::SnapshotHeader::decode(bytes).map_err(|e| malformed(WHAT, e))?;
    let last =
        position_from_wire(header.last_log_id.ok_or_else(|| malformed(WHAT, "no position"))?)?;
    let membership_log_id =
        header.membership_log_id.ok_or_else(|| malformed(WHAT, "no membership position"))?;
    let membership_log_id = position_from_wire(membership_log_id)?;
    let vote = vote_from_wire(header.vote)?;
    // Reject these inconsistencies here, because openraft would panic on any of them.
    if !vote.committed || last.leader_id > vote.leader_id || membership_log_id > last {
        return Err(malformed(WHAT, "uncommitted vote, or log ids out of order"));
    }
    let membership = membership_from_wire(header.membership)?;
    let membership = StoredMembership::new(Some(membership_log_id), membership);
    Ok(SnapshotHeader {
        group: GroupId(header.group),
        vote,
        last,
        membership,
        row_offset: header.row_offset,
        base_index: header.base_index,
    })
}

/// Encodes a vote, as stored on disk and as sent in response to a snapshot.
pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    vote_to_wire(vote).encode_to_vec().into()
}

pub(crate) fn decode_vote(bytes: Bytes) -> Result<Vote, Error> {
    let vote = wire::Vote::decode(bytes).map_err(|e| malformed("vote", e))?;
    vote_from_wire(Some(vote))
}

/// Encodes a log id, as stored on disk for the last committed entry.
pub(crate) fn encode_position(id: &LogId) -> Bytes {
    position_to_wire(id).encode_to_vec().into()
}

pub(crate) fn decode_position(bytes: Bytes) -> Result<LogId, Error> {
    position_from_wire(wire::LogId::decode(bytes).map_err(|e| malformed("position", e))?)
}

/// Encodes a membership with the log id of the entry that set it. The state machine stores the
/// result as `AppliedState::membership`.
pub(crate) fn encode_membership(membership: &StoredMembership) -> Bytes {
    let Some(at) = membership.log_id() else {
        return Bytes::new();
    };
    wire::LogEntry {
        log_id: Some(position_to_wire(at)),
        payload: Some(wire::log_entry::Payload::Membership(membership_to_wire(
            membership.membership(),
        ))),
    }
    .encode_to_vec()
    .into()
}

pub(crate) fn decode_membership(bytes: Bytes) -> Result<StoredMembership, Error> {
    const WHAT: &str = "membership";
    if bytes.is_empty() {
        return Ok(StoredMembership::default());
    }
    let entry = wire::LogEntry::decode(bytes).map_err(|e| malformed(WHAT, e))?;
    let at = position_from_wire(entry.log_id.ok_or_else(|| malformed(WHAT, "no position"))?)?;
    match entry.payload {
        Some(wire::log_entry::Payload::Membership(membership)) => {
            Ok(StoredMembership::new(Some(at), membership_from_wire(Some(membership))?))
        }
        _ => Err(malformed(WHAT, "not a membership")),
    }
}

fn vote_to_wire(vote: &Vote) -> wire::Vote {
    let leader = vote.leader_id();
    wire::Vote { term: leader.term, node: leader.node_id, committed: vote.committed }
}

fn vote_from_wire(vote: Option<wire::Vote>) -> Result<Vote, Error> {
    let vote = vote.ok_or_else(|| malformed("vote", "missing"))?;
    if vote.term > TERM_OR_INDEX_MAX {
        return Err(malformed("vote", "term out of range"));
    }
    Ok(Vote { leader_id: leader_id(vote.term, vote.node), committed: vote.committed })
}

fn position_to_wire(id: &LogId) -> wire::LogId {
    wire::LogId { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
}

fn position_from_wire(at: wire::LogId) -> Result<LogId, Error> {
    if at.term > TERM_OR_INDEX_MAX || at.index > TERM_OR_INDEX_MAX {
        return Err(malformed("position", "out of range"));
    }
    Ok(log_id(Position { term: at.term, node: at.node, index: at.index }))
}

fn membership_to_wire(membership: &Membership) -> wire::Membership {
    let voters = membership.get_joint_config().iter();
    wire::Membership {
        voters: voters.map(|set| wire::VoterSet { nodes: set.iter().copied().collect() }).collect(),
        learners: membership.non_write_voter_ids().collect(),
    }
}

fn membership_from_wire(membership: Option<wire::Membership>) -> Result<Membership, Error> {
    const WHAT: &str = "membership";
    let membership = membership.ok_or_else(|| malformed(WHAT, "missing"))?;
    if membership.voters.is_empty() || membership.voters.len() > VOTER_SETS_MAX {
        return Err(malformed(WHAT, "expected one or two voter sets"));
    }
    let sets: Vec<BTreeSet<u64>> =
        membership.voters.into_iter().map(|set| set.nodes.into_iter().collect()).collect();
    if sets.iter().any(BTreeSet::is_empty) {
        return Err(malformed(WHAT, "a voter set is empty"));
    }
    let nodes: BTreeMap<u64, EmptyNode> = sets
        .iter()
        .flatten()
        .chain(&membership.learners)
        .map(|node| (*node, EmptyNode {}))
        .collect();
    Membership::new(sets, nodes).map_err(|e| malformed(WHAT, e))
}

fn vote_request_to_wire(request: &VoteRequest) -> wire::VoteRequest {
    wire::VoteRequest {
        vote: Some(vote_to_wire(&request.vote)),
        last_log_id: request.last_log_id.as_ref().map(position_to_wire),
        transfer_from: request.leadership_transfer_from.as_ref().map(vote_to_wire),
    }
}

fn vote_request_from_wire(request: wire::VoteRequest) -> Result<VoteRequest, Error> {
    let vote = vote_from_wire(request.vote)?;
    if vote.committed {
        return Err(malformed("vote request", "the vote is already committed"));
    }
    let mut decoded =
        VoteRequest::new(vote, request.last_log_id.map(position_from_wire).transpose()?);
    decoded.leadership_transfer_from =
        request.transfer_from.map(|vote| vote_from_wire(Some(vote))).transpose()?;
    Ok(decoded)
}

fn append_to_wire(append: AppendEntriesRequest) -> wire::AppendEntries {
    wire::AppendEntries {
        vote: Some(vote_to_wire(&append.vote)),
        prev_log_id: append.prev_log_id.as_ref().map(position_to_wire),
        entries: append.entries.into_iter().map(entry_to_wire).collect(),
        leader_commit: append.leader_commit.as_ref().map(position_to_wire),
    }
}

fn append_from_wire(append: wire::AppendEntries) -> Result<AppendEntriesRequest, Error> {
    const WHAT: &str = "append";
    let vote = vote_from_wire(append.vote)?;
    let previous = append.prev_log_id.map(position_from_wire).transpose()?;
    let commit = append.leader_commit.map(position_from_wire).transpose()?;
    let mut entries = Vec::with_capacity(append.entries.len());
    let mut last = previous;
    for entry in append.entries {
        let entry = entry_from_wire(entry)?;
        let next = last.map_or(0, |id| id.index + 1);
        let in_order = last.is_none_or(|id| id.leader_id <= entry.log_id.leader_id);
        if entry.log_id.index != next || !in_order {
            return Err(malformed(WHAT, "entries are not consecutive"));
        }
        last = Some(entry.log_id);
        entries.push(entry);
    }
    let is_newer_than_vote = |id: Option<LogId>| id.is_some_and(|id| id.leader_id > vote.leader_id);
    if !vote.committed || is_newer_than_vote(last) || is_newer_than_vote(commit) {
        return Err(malformed(
            WHAT,
            "the vote is uncommitted or older than the log ids in the request",
        ));
    }
    Ok(AppendEntriesRequest { vote, prev_log_id: previous, entries, leader_commit: commit })
}

fn entry_to_wire(entry: Entry) -> wire::LogEntry {
    use wire::log_entry::Payload;
    let payload = match entry.payload {
        EntryPayload::Blank => Payload::Blank(wire::Empty {}),
        EntryPayload::Normal(EntryData(bytes)) => Payload::Entry(bytes),
        EntryPayload::Membership(membership) => {
            Payload::Membership(membership_to_wire(&membership))
        }
    };
    wire::LogEntry { log_id: Some(position_to_wire(&entry.log_id)), payload: Some(payload) }
}

fn entry_from_wire(entry: wire::LogEntry) -> Result<Entry, Error> {
    use wire::log_entry::Payload;
    const WHAT: &str = "entry";
    let at = position_from_wire(entry.log_id.ok_or_else(|| malformed(WHAT, "no position"))?)?;
    let payload = match entry.payload.ok_or_else(|| malformed(WHAT, "no payload"))? {
        Payload::Entry(bytes) => EntryPayload::Normal(EntryData(bytes)),
        Payload::Membership(membership) => {
            EntryPayload::Membership(membership_from_wire(Some(membership))?)
        }
        Payload::Blank(_) => EntryPayload::Blank,
    };
    Ok(Entry { log_id: at, payload })
}

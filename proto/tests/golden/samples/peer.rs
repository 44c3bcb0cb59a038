//! Samples of the messages between nodes, which must stay compatible because two releases run side
//! by side during an upgrade.

use bytes::Bytes;
use proto::peer;

use super::{Sample, sample};

pub(super) fn samples() -> Vec<Sample> {
    use prost::Message as _;
    let log_id = |index| peer::LogId { term: 3, node: 2, index };
    let membership = peer::Membership {
        voters: vec![peer::VoterSet { nodes: vec![1, 2, 3] }],
        learners: vec![4],
    };
    let vote = peer::Vote { term: 3, node: 2, committed: true };
    let entry = |payload| peer::LogEntry { log_id: Some(log_id(999)), payload: Some(payload) };
    let append = peer::RaftRequest {
        group: 7,
        request: Some(peer::raft_request::Request::Append(peer::AppendEntries {
            vote: Some(vote),
            prev_log_id: Some(log_id(998)),
            entries: vec![
                entry(peer::log_entry::Payload::Entry(Bytes::from_static(&[1, 2]))),
                entry(peer::log_entry::Payload::Membership(membership.clone())),
                entry(peer::log_entry::Payload::Blank(peer::Empty {})),
            ],
            leader_commit: Some(log_id(997)),
        })),
    };
    let header = peer::SnapshotHeader {
        group: 7,
        vote: Some(vote),
        last_log_id: Some(log_id(999)),
        membership_log_id: Some(log_id(1)),
        membership: Some(membership),
        row_offset: 0,
    };
    let later = peer::SnapshotHeader { row_offset: 4096, ..header.clone() };
    let rows = peer::SnapshotRows {
        rows: vec![peer::SnapshotRow { key: vec![1].into(), value: vec![2].into() }],
    };
    let propose = peer::ForwardRequest {
        request: Some(peer::forward_request::Request::Propose(peer::Propose {
            group: 7,
            command: Bytes::from_static(&[9]),
            term: 0,
        })),
    };
    let failure = peer::ForwardResponse {
        response: Some(peer::forward_response::Response::Failure(peer::ForwardFailure {
            code: "not_leader".into(),
            leader: 3,
            retry_after_ms: 20,
        })),
    };
    let id = Bytes::from_static(b"0123456789abcdef");
    let asset_header =
        peer::AssetHeader { asset: id.clone(), size: 300, sha256: vec![3; 32].into() };
    let read = peer::AssetRead { asset: id, offset: 65_536, length: 1 << 20 };
    let read =
        peer::ForwardRequest { request: Some(peer::forward_request::Request::AssetRead(read)) };
    let append_chunk = peer::UploadRequest {
        upload: Bytes::from_static(b"0123456789abcdef"),
        user: "alice".into(),
        step: Some(peer::upload_request::Step::Append(peer::UploadChunk {
            offset: 300,
            bytes: Bytes::from_static(&[1, 2]),
        })),
    };
    let append_chunk = peer::ForwardRequest {
        request: Some(peer::forward_request::Request::Upload(append_chunk)),
    };
    let state = peer::UploadState {
        offset: 302,
        size: 400,
        problem: "unavailable".into(),
        detail: "why".into(),
        expected: Some(1),
        retry_after_ms: Some(50),
        expires_at_ms: None,
    };
    let in_progress = peer::UploadState {
        offset: 302,
        size: 400,
        expires_at_ms: Some(1_700_000_000_000),
        ..peer::UploadState::default()
    };
    let in_progress = peer::ForwardResponse {
        response: Some(peer::forward_response::Response::Upload(in_progress)),
    };
    let state =
        peer::ForwardResponse { response: Some(peer::forward_response::Response::Upload(state)) };
    let queries = peer::PresenceBatchRequest { users: vec!["alice".into(), "bob".into()] };
    let queries =
        peer::ForwardRequest { request: Some(peer::forward_request::Request::Presences(queries)) };
    let responses = peer::PresenceBatchResponse { online: vec![true, false] };
    let responses = peer::ForwardResponse {
        response: Some(peer::forward_response::Response::Presences(responses)),
    };
    let query = peer::DigestRequest {
        scheme: 1,
        group: 2,
        index: 70_000,
        comparison_id: 9,
        include_parts: true,
    };
    let query =
        peer::ForwardRequest { request: Some(peer::forward_request::Request::Digest(query)) };
    let digest = peer::DigestResponse {
        digest: Bytes::from_static(&[7; 32]),
        failure: String::new(),
        parts: vec![peer::DigestPart { part: 65_535, digest: 3 }],
    };
    let digest = peer::forward_response::Response::Digest(digest);
    let digest = peer::ForwardResponse { response: Some(digest) };
    let report = peer::DigestReport {
        group: 2,
        index: 70_000,
        digests: vec![peer::NodeDigest { node: 3, digest: Bytes::from_static(&[8; 32]) }],
        diverged: vec![3],
        parts: vec![77, 65_535],
    };
    let report = peer::ForwardRequest {
        request: Some(peer::forward_request::Request::DigestReport(report)),
    };
    let chunk = peer::forward_response::Response::AssetData(Bytes::from_static(&[1, 2, 3]));
    let chunk = peer::ForwardResponse { response: Some(chunk) };
    let moved = peer::NodeAddress { node: 2, address: "n2:7401".into() };
    let batch =
        peer::Batch { journal_position: 9, addresses: vec![moved], ..peer::Batch::default() };
    vec![
        sample("append", append.clone(), append.encode_to_vec(), |b| peer::RaftRequest::decode(b)),
        sample("batch_with_addresses", batch.clone(), batch.encode_to_vec(), |b| {
            peer::Batch::decode(b)
        }),
        sample("vote", vote, vote.encode_to_vec(), |b| peer::Vote::decode(b)),
        sample("snapshot_header", header.clone(), header.encode_to_vec(), |b| {
            peer::SnapshotHeader::decode(b)
        }),
        sample("snapshot_header_of_a_later_part", later.clone(), later.encode_to_vec(), |b| {
            peer::SnapshotHeader::decode(b)
        }),
        sample("snapshot_rows", rows.clone(), rows.encode_to_vec(), |b| {
            peer::SnapshotRows::decode(b)
        }),
        sample("propose", propose.clone(), propose.encode_to_vec(), |b| {
            peer::ForwardRequest::decode(b)
        }),
        sample("asset_header", asset_header.clone(), asset_header.encode_to_vec(), |b| {
            peer::AssetHeader::decode(b)
        }),
        sample("asset_read", read.clone(), read.encode_to_vec(), |b| {
            peer::ForwardRequest::decode(b)
        }),
        sample("upload_append", append_chunk.clone(), append_chunk.encode_to_vec(), |b| {
            peer::ForwardRequest::decode(b)
        }),
        sample("upload_state", state.clone(), state.encode_to_vec(), |b| {
            peer::ForwardResponse::decode(b)
        }),
        sample("upload_state_going_on", in_progress.clone(), in_progress.encode_to_vec(), |b| {
            peer::ForwardResponse::decode(b)
        }),
        sample("presence_queries", queries.clone(), queries.encode_to_vec(), |b| {
            peer::ForwardRequest::decode(b)
        }),
        sample("presence_answers", responses.clone(), responses.encode_to_vec(), |b| {
            peer::ForwardResponse::decode(b)
        }),
        sample("asset_piece", chunk.clone(), chunk.encode_to_vec(), |b| {
            peer::ForwardResponse::decode(b)
        }),
        sample("digest_query", query.clone(), query.encode_to_vec(), |b| {
            peer::ForwardRequest::decode(b)
        }),
        sample("digest_answer", digest.clone(), digest.encode_to_vec(), |b| {
            peer::ForwardResponse::decode(b)
        }),
        sample("compared", report.clone(), report.encode_to_vec(), |b| {
            peer::ForwardRequest::decode(b)
        }),
        sample("forward_failure", failure.clone(), failure.encode_to_vec(), |b| {
            peer::ForwardResponse::decode(b)
        }),
    ]
}

//! Conversion between `ProposeError` and its wire form on the forward lane.

use std::time::Duration;

use proto::peer::ForwardFailure;
use raft::{LOW_DISK_RETRY_DELAY, NodeId, ProposeError};

pub(super) fn decode_failure(failure: &ForwardFailure) -> ProposeError {
    match failure.code.as_str() {
        "not_leader" => {
            let leader = (failure.leader != 0).then_some(NodeId(failure.leader));
            ProposeError::NotLeader { leader }
        }
        "overloaded" if failure.leader != 0 => {
            ProposeError::LowDiskSpace { node: NodeId(failure.leader) }
        }
        "overloaded" => {
            ProposeError::Overloaded { retry_after: Duration::from_millis(failure.retry_after_ms) }
        }
        "unavailable" => ProposeError::Unavailable,
        "stopped" => ProposeError::Stopped,
        _ => ProposeError::Unknown,
    }
}

/// Encodes a failed proposal for the node that forwarded it.
pub fn encode_failure(error: &ProposeError) -> ForwardFailure {
    let with_code =
        |code: &str| ForwardFailure { code: code.to_owned(), leader: 0, retry_after_ms: 0 };
    match error {
        ProposeError::NotLeader { leader } => {
            ForwardFailure { leader: leader.map_or(0, |node| node.0), ..with_code("not_leader") }
        }
        ProposeError::Overloaded { retry_after } => {
            ForwardFailure { retry_after_ms: millis(*retry_after), ..with_code("overloaded") }
        }
        // Low disk space is encoded as `overloaded` plus the id of the node.
        ProposeError::LowDiskSpace { node } => ForwardFailure {
            leader: node.0,
            retry_after_ms: millis(LOW_DISK_RETRY_DELAY),
            ..with_code("overloaded")
        },
        ProposeError::Unavailable => with_code("unavailable"),
        ProposeError::Unknown => with_code("unknown"),
        ProposeError::Stopped => with_code("stopped"),
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

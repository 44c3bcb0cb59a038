//! Translates openraft's result for an entry into replies to its submitters. This is the only place
//! that classifies openraft's errors as "definitely not appended" or "unknown".

use bytes::Bytes;
use openraft::errors::{ClientWriteError, ForwardReason};

use super::{OutcomeSender, count_error};
use crate::{NodeId, ProposeError, stats, type_config::WriteResult};

pub(super) enum EntryResult {
    /// The entry was applied. Holds one outcome per command.
    Applied(Vec<Bytes>),
    /// All commands of the entry fail with this error.
    Failed(ProposeError),
}

impl EntryResult {
    pub(super) fn from_write_result(result: Option<WriteResult>) -> Self {
        match result {
            // openraft returned no result. Either it has stopped, or this replica skipped the entry
            // because a repair installed state that already includes the entry's effects.
            None => Self::Failed(ProposeError::Unknown),
            Some(Ok(response)) => Self::Applied(response.data.0),
            // openraft guarantees that it returns this error only before appending the entry.
            Some(Err(ClientWriteError::ForwardToLeader(forward))) => {
                Self::Failed(match forward.reason {
                    ForwardReason::LeaseExpired => ProposeError::Unavailable,
                    ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
                        ProposeError::NotLeader { leader: forward.leader_id.map(NodeId) }
                    }
                })
            }
            // The outcome is unknown. An entry that this node has discarded may still have been
            // committed through another replica. The other two errors should not occur for normal
            // entries, and say nothing definite if they do.
            Some(Err(
                ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            )) => Self::Failed(ProposeError::Unknown),
        }
    }

    /// Replies to every submitter. If a faulty state machine returned too few outcomes, the rest
    /// get `Unknown`.
    pub(super) fn send_replies(self, replies: Vec<OutcomeSender>) {
        let mut outcomes = Vec::new();
        let error = match self {
            Self::Applied(all) => {
                outcomes = all;
                ProposeError::Unknown
            }
            Self::Failed(error) => error,
        };
        let mut outcomes = outcomes.into_iter();
        let mut applied = 0;
        let mut remaining = replies.into_iter();
        for reply in remaining.by_ref().take(outcomes.len()) {
            applied += 1;
            let outcome =
                outcomes.next().expect("`take` limits the replies to the number of outcomes");
            // The submitter may have stopped waiting.
            let _ = reply.send(Ok(outcome));
        }
        if applied > 0 {
            stats::PROPOSALS_APPLIED.increment(applied);
        }
        for reply in remaining {
            count_error(&error);
            let _ = reply.send(Err(error.clone()));
        }
    }
}

//! Encoding of the state machine's response to a command. If another node forwarded the command,
//! the leader sends the response back to it on the stream for forwarded requests.

use std::time::Duration;

use bytes::Bytes;
use chat::{
    ChangeNumber, CommitInfo, Conflict, ConversationId, OrderNumber, Outcome, Refusal, Seq,
    Timestamp, UserId, WakeId,
};
use prost::Message as _;

use crate::log::{self, outcome::Outcome as Wire};
use crate::{DecodeError, convert};

/// The conversation list entries to wake after one change of a conversation (decision 0105). These
/// entries are dormant: they rely on a stored summary, which the change has made out of date.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wake {
    /// The conversation that has changed.
    pub conversation: ConversationId,
    /// Identifies the change.
    pub id: WakeId,
    /// The owners of the entries.
    pub users: Vec<UserId>,
}

/// Encodes an outcome.
pub fn encode_outcome(outcome: &Outcome) -> Bytes {
    encode_outcome_with_cost(outcome, Duration::ZERO)
}

/// Encodes an outcome, and the CPU time that its proposer is charged for applying the command.
pub fn encode_outcome_with_cost(outcome: &Outcome, cost: Duration) -> Bytes {
    encode_outcome_with_wake(outcome, cost, None)
}

/// Like [`encode_outcome_with_cost`], but also encodes `wake`. That names the conversation list
/// entries whose stored summaries the command has made out of date, and which the proposer should
/// therefore wake.
pub fn encode_outcome_with_wake(outcome: &Outcome, cost: Duration, wake: Option<&Wake>) -> Bytes {
    let cost_ns = u64::try_from(cost.as_nanos()).unwrap_or(u64::MAX);
    let wire = match outcome {
        Outcome::Accepted(commit_info) => Wire::Accepted(accepted_to_wire(commit_info)),
        Outcome::Duplicate(commit_info) => Wire::Duplicate(accepted_to_wire(commit_info)),
        Outcome::Refused(refusal) => Wire::Refused(log::Refusal {
            code: refusal.code().to_owned(),
            number: refusal.number(),
        }),
        Outcome::Conflict(conflict) => {
            Wire::Conflict(log::Refusal { code: conflict.code().to_owned(), number: 0 })
        }
    };
    let wake = wake.map(|wake| log::Wake {
        conversation: convert::conversation_bytes(wake.conversation),
        id: wake.id.0,
        users: wake.users.iter().map(UserId::to_string).collect(),
    });
    log::Outcome { outcome: Some(wire), cost_ns, wake }.encode_to_vec().into()
}

/// Decodes the conversation list entries that the proposer should wake, given the response to one
/// command. Returns `None` if the response names no entries or is malformed.
pub fn decode_wake(bytes: &[u8]) -> Option<Wake> {
    let wake = log::Outcome::decode(bytes).ok()?.wake?;
    Some(Wake {
        conversation: convert::conversation("wake.conversation", &wake.conversation).ok()?,
        id: WakeId(wake.id),
        users: wake.users.iter().map(|user| UserId::parse(user).ok()).collect::<Option<_>>()?,
    })
}

/// Like [`decode_wake`], for the response to [`Command::Receipts`](crate::Command::Receipts).
pub fn decode_receipt_wakes(bytes: Bytes) -> Vec<Wake> {
    let outcomes = log::ReceiptOutcomes::decode(bytes).unwrap_or_default().outcomes;
    outcomes.iter().filter_map(|outcome| decode_wake(outcome)).collect()
}

/// Decodes the CPU time that the proposer is charged, given the response to one command. Returns
/// zero if the response has no cost or is malformed.
pub fn decode_cost(bytes: &[u8]) -> Duration {
    Duration::from_nanos(log::Outcome::decode(bytes).map_or(0, |outcome| outcome.cost_ns))
}

/// The state machine's response to one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandResponse {
    /// The command was applied with this outcome.
    Outcome(Outcome),
    /// The command was not applied because another group now owns its slot.
    Moved,
    /// The command was not applied because it needs a damaged row, and its shard has no other
    /// replica that could repair it.
    Unreadable,
}

/// On the wire, [`CommandResponse::Unreadable`] is encoded as a refusal with this code.
const UNREADABLE: &str = "unreadable";

/// Encodes [`CommandResponse::Unreadable`].
pub fn encode_unreadable() -> Bytes {
    let refusal = log::Refusal { code: UNREADABLE.to_owned(), ..Default::default() };
    log::Outcome { outcome: Some(Wire::Refused(refusal)), ..Default::default() }
        .encode_to_vec()
        .into()
}

/// Encodes [`CommandResponse::Moved`].
pub fn encode_moved() -> Bytes {
    log::Outcome { outcome: Some(Wire::Moved(log::Moved {})), ..Default::default() }
        .encode_to_vec()
        .into()
}

/// Decodes the response to a command.
///
/// # Errors
/// [`DecodeError`] if `bytes` is malformed or has an unknown refusal or conflict code.
pub fn decode_command_response(bytes: &[u8]) -> Result<CommandResponse, DecodeError> {
    let decoded = log::Outcome::decode(bytes).map_err(DecodeError::for_field("outcome"))?;
    match decoded.outcome.ok_or_else(|| DecodeError::missing("outcome"))? {
        Wire::Moved(_) => Ok(CommandResponse::Moved),
        Wire::Refused(refusal) if refusal.code == UNREADABLE => Ok(CommandResponse::Unreadable),
        wire => outcome_from_wire(wire).map(CommandResponse::Outcome),
    }
}

/// Encodes the response to [`Command::Receipts`](crate::Command::Receipts), given the encoded
/// response to each receipt in it.
pub fn encode_receipt_responses(outcomes: Vec<Bytes>) -> Bytes {
    log::ReceiptOutcomes { outcomes }.encode_to_vec().into()
}

/// Decodes the response to [`Command::Receipts`](crate::Command::Receipts). Returns a response and
/// a CPU cost for each receipt.
///
/// # Errors
/// As [`decode_command_response`].
pub fn decode_receipt_responses(
    bytes: Bytes,
) -> Result<Vec<(CommandResponse, Duration)>, DecodeError> {
    let decoded =
        log::ReceiptOutcomes::decode(bytes).map_err(DecodeError::for_field("outcomes"))?;
    let decode = |outcome: &Bytes| Ok((decode_command_response(outcome)?, decode_cost(outcome)));
    decoded.outcomes.iter().map(decode).collect()
}

/// Decodes a response that must be an outcome.
///
/// # Errors
/// [`DecodeError`] if `bytes` is malformed, has an unknown code, or is a response other than an
/// outcome.
pub fn decode_outcome(bytes: &[u8]) -> Result<Outcome, DecodeError> {
    match decode_command_response(bytes)? {
        CommandResponse::Outcome(outcome) => Ok(outcome),
        CommandResponse::Moved => Err(DecodeError::new(
            "outcome",
            "the command was not applied because its slot has moved".to_owned(),
        )),
        CommandResponse::Unreadable => Err(DecodeError::new(
            "outcome",
            "the command was not applied because it needs a damaged row".to_owned(),
        )),
    }
}

fn outcome_from_wire(wire: Wire) -> Result<Outcome, DecodeError> {
    match wire {
        Wire::Accepted(accepted) => Ok(Outcome::Accepted(accepted_from_wire(&accepted))),
        Wire::Duplicate(accepted) => Ok(Outcome::Duplicate(accepted_from_wire(&accepted))),
        Wire::Refused(refused) => Refusal::from_code(&refused.code, refused.number)
            .map(Outcome::Refused)
            .ok_or_else(|| unknown_code("outcome.refused", &refused.code)),
        Wire::Conflict(conflict) => Conflict::from_code(&conflict.code)
            .map(Outcome::Conflict)
            .ok_or_else(|| unknown_code("outcome.conflict", &conflict.code)),
        Wire::Moved(_) => unreachable!("the caller handles Moved"),
    }
}

fn unknown_code(field: &'static str, code: &str) -> DecodeError {
    DecodeError::new(field, format!("unknown code {code:?}"))
}

fn accepted_to_wire(commit_info: &CommitInfo) -> log::Accepted {
    log::Accepted {
        seq: commit_info.seq.0,
        at_ms: commit_info.at.0,
        order: commit_info.order.0,
        delivered: commit_info.delivered.0,
        read: commit_info.read.0,
        change: commit_info.change.0,
    }
}

fn accepted_from_wire(accepted: &log::Accepted) -> CommitInfo {
    CommitInfo {
        seq: Seq(accepted.seq),
        at: Timestamp(accepted.at_ms),
        order: OrderNumber(accepted.order),
        delivered: Seq(accepted.delivered),
        read: Seq(accepted.read),
        change: ChangeNumber(accepted.change),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn outcomes_round_trip() {
        let commit_info = CommitInfo {
            seq: Seq(7),
            at: Timestamp(1_700_000_000_000),
            order: OrderNumber(3),
            delivered: Seq(6),
            read: Seq(5),
            change: ChangeNumber(9),
        };
        let refused = Refusal::each().into_iter().map(Outcome::Refused);
        let conflicts = [
            Conflict::OrderUsed,
            Conflict::MessageIdUsed,
            Conflict::ChangeIdUsed,
            Conflict::DeviceUsed,
            Conflict::OtherBackupKey,
        ];
        let all = [Outcome::Accepted(commit_info), Outcome::Duplicate(commit_info)]
            .into_iter()
            .chain(refused)
            .chain(conflicts.map(Outcome::Conflict));
        for outcome in all {
            assert_eq!(decode_outcome(&encode_outcome(&outcome)), Ok(outcome));
        }
    }

    #[test]
    fn moved_is_a_response_but_not_an_outcome() {
        assert_eq!(decode_command_response(&encode_moved()), Ok(CommandResponse::Moved));
        assert!(decode_outcome(&encode_moved()).is_err());
        let refused = Outcome::Refused(Refusal::NoSuchUser);
        let response = decode_command_response(&encode_outcome(&refused));
        assert_eq!(response, Ok(CommandResponse::Outcome(refused)));
    }

    #[test]
    fn unknown_code_is_named_in_the_error() {
        let wire = Wire::Refused(log::Refusal { code: "from_the_future".into(), number: 0 });
        let bytes = log::Outcome { outcome: Some(wire), ..Default::default() }.encode_to_vec();
        let error = decode_outcome(&bytes).expect_err("the code is unknown");
        assert_eq!(error.field, "outcome.refused");
        assert!(error.reason.contains("from_the_future"), "{error}");
        assert_eq!(decode_outcome(&[]).map_err(|e| e.field), Err("outcome"));
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = decode_outcome(&bytes);
        }
    }
}

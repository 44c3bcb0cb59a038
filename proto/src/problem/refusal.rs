//! Maps the state machine's refusals and conflicts to problems. The matches are exhaustive, so a
//! new refusal does not compile until it has a code.

use chat::{Conflict, Refusal};

use super::{Problem, ProblemCode};

impl From<&Refusal> for ProblemCode {
    fn from(refusal: &Refusal) -> ProblemCode {
        match refusal {
            Refusal::NotAMember => ProblemCode::NotAMember,
            Refusal::NoSuchConversation => ProblemCode::NoSuchConversation,
            Refusal::OutOfOrder { .. } => ProblemCode::OutOfOrder,
            Refusal::WrongPredecessor { .. } => ProblemCode::WrongPredecessor,
            Refusal::BeyondEnd { .. } => ProblemCode::BeyondEnd,
            Refusal::NameTaken => ProblemCode::NameTaken,
            Refusal::NotAllowed | Refusal::RemovedSinceInvitation | Refusal::LastOwner => {
                ProblemCode::NotAllowed
            }
            Refusal::LacksPermission { .. } => ProblemCode::NotAllowed,
            Refusal::PostingNotAllowed => ProblemCode::PostingNotAllowed,
            Refusal::Blocked => ProblemCode::Blocked,
            Refusal::Banned => ProblemCode::Banned,
            Refusal::LeftGroup => ProblemCode::LeftGroup,
            Refusal::InviterNotAllowed => ProblemCode::InviterNotAllowed,
            Refusal::InvitationExpired => ProblemCode::InvitationExpired,
            Refusal::InvitationRevoked => ProblemCode::InvitationRevoked,
            Refusal::TooManyRevocations { .. } => ProblemCode::TooManyRevocations,
            Refusal::TooManyBlocks { .. } => ProblemCode::TooManyBlocks,
            Refusal::TooManyReports { .. } => ProblemCode::TooManyReports,
            Refusal::TooLarge { .. } => ProblemCode::TooLarge,
            Refusal::TooManyAttachments { .. } => ProblemCode::TooManyAttachments,
            Refusal::TooManyMembers { .. } => ProblemCode::TooManyMembers,
            Refusal::TooManyConversations { .. } => ProblemCode::TooManyConversations,
            Refusal::NoSuchMessage => ProblemCode::NoSuchMessage,
            Refusal::MessageDeleted => ProblemCode::MessageDeleted,
            Refusal::MessageExpired => ProblemCode::MessageExpired,
            Refusal::EncryptedOnly => ProblemCode::EncryptedOnly,
            Refusal::NotEncrypted => ProblemCode::NotEncrypted,
            Refusal::StaleEpoch { .. } => ProblemCode::StaleEpoch,
            Refusal::RekeyDue => ProblemCode::RekeyDue,
            Refusal::StaleMembers { .. } => ProblemCode::StaleMembers,
            Refusal::TooManyReactions { .. } => ProblemCode::TooManyReactions,
            Refusal::TooManyEdits { .. } => ProblemCode::TooManyEdits,
            Refusal::TooManyPins { .. } => ProblemCode::TooManyPins,
            Refusal::TooManyMentions { .. } => ProblemCode::TooManyMentions,
            Refusal::TooManyRegistrations { .. } => ProblemCode::TooManyRegistrations,
            Refusal::NoSuchRegistration => ProblemCode::NoSuchRegistration,
            Refusal::NoSuchUser => ProblemCode::NoSuchUser,
            Refusal::UserDeleted => ProblemCode::UserDeleted,
            Refusal::Suspended => ProblemCode::Suspended,
            Refusal::NoSuchDevice => ProblemCode::NoSuchDevice,
            Refusal::StaleRefresh => ProblemCode::StaleRefresh,
            Refusal::NoSuchAsset | Refusal::NoKeyBackup => ProblemCode::NotFound,
            // Callers that pass `StaleGrant` to this mapping cannot retry, so it is reported as an
            // inaccessible asset. A session does not pass `StaleGrant` here: it turns that refusal
            // into a retryable error itself.
            Refusal::AssetNotAccessible | Refusal::StaleGrant => ProblemCode::AssetNotAccessible,
            Refusal::TooManyGrants { .. } => ProblemCode::TooManyGrants,
            Refusal::QuotaExceeded { .. } => ProblemCode::QuotaExceeded,
            // Both mean that the ids in the request contradict each other.
            Refusal::NotTheReceiver | Refusal::WrongConversation => ProblemCode::InvalidRequest,
        }
    }
}

impl From<&Refusal> for Problem {
    fn from(refusal: &Refusal) -> Problem {
        let code = ProblemCode::from(refusal);
        let detail = match refusal {
            Refusal::OutOfOrder { expected } => format!("the next order number is {expected}"),
            Refusal::WrongPredecessor { last } => {
                format!("the last message of this device has the fingerprint {last}")
            }
            Refusal::BeyondEnd { last } => format!("the last sequence is {last}"),
            Refusal::TooLarge { limit } | Refusal::QuotaExceeded { limit } => {
                format!("at most {limit} bytes")
            }
            Refusal::TooManyAttachments { limit }
            | Refusal::TooManyMembers { limit }
            | Refusal::TooManyReactions { limit }
            | Refusal::TooManyEdits { limit }
            | Refusal::TooManyPins { limit }
            | Refusal::TooManyRevocations { limit }
            | Refusal::TooManyBlocks { limit }
            | Refusal::TooManyReports { limit }
            | Refusal::TooManyMentions { limit }
            | Refusal::TooManyRegistrations { limit }
            | Refusal::TooManyConversations { limit }
            | Refusal::TooManyGrants { limit } => format!("at most {limit}"),
            Refusal::StaleEpoch { epoch } => format!("the epoch is {epoch}"),
            Refusal::StaleMembers { change } => {
                format!(
                    "catch up to change {change} to learn the current members, then rotate \
                     the keys again"
                )
            }
            Refusal::NotTheReceiver => {
                "the receiver is not the other user of this conversation".to_owned()
            }
            Refusal::WrongConversation => {
                "the conversation id does not match the users or group in the request".to_owned()
            }
            Refusal::RemovedSinceInvitation => {
                "you were removed from the group after this invitation was created; ask for a new one".to_owned()
            }
            Refusal::LastOwner => {
                "the channel's last owner has no successor; make another member an owner or admin first, or delete the channel".to_owned()
            }
            Refusal::LacksPermission { missing } => match missing.grantable().next() {
                Some(_) => format!("the application has not given your role in this group the permission: {missing}"),
                None => "the application manages this group's members and roles".to_owned(),
            },
            Refusal::NoSuchAsset => "there is no such asset".to_owned(),
            Refusal::NoKeyBackup => "you have no key backup".to_owned(),
            Refusal::AssetNotAccessible
            | Refusal::StaleGrant
            | Refusal::NotAMember
            | Refusal::NoSuchConversation
            | Refusal::NameTaken
            | Refusal::NotAllowed
            | Refusal::PostingNotAllowed
            | Refusal::Blocked
            | Refusal::Banned
            | Refusal::LeftGroup
            | Refusal::InviterNotAllowed
            | Refusal::InvitationExpired
            | Refusal::InvitationRevoked
            | Refusal::NoSuchMessage
            | Refusal::MessageDeleted
            | Refusal::MessageExpired
            | Refusal::EncryptedOnly
            | Refusal::NotEncrypted
            | Refusal::RekeyDue
            | Refusal::NoSuchRegistration
            | Refusal::NoSuchUser
            | Refusal::UserDeleted
            | Refusal::Suspended
            | Refusal::NoSuchDevice
            | Refusal::StaleRefresh => code.title().to_owned(),
        };
        let mut problem = Problem::new(code, detail);
        problem.expected = match refusal {
            Refusal::OutOfOrder { expected } => Some(expected.0),
            Refusal::WrongPredecessor { last } => Some(*last),
            Refusal::BeyondEnd { last } => Some(last.0),
            Refusal::StaleEpoch { epoch } => Some(epoch.0),
            Refusal::StaleMembers { change } => Some(change.0),
            Refusal::TooLarge { limit }
            | Refusal::TooManyAttachments { limit }
            | Refusal::TooManyMembers { limit }
            | Refusal::TooManyReactions { limit }
            | Refusal::TooManyEdits { limit }
            | Refusal::TooManyPins { limit }
            | Refusal::TooManyRevocations { limit }
            | Refusal::TooManyBlocks { limit }
            | Refusal::TooManyReports { limit }
            | Refusal::TooManyMentions { limit }
            | Refusal::TooManyRegistrations { limit }
            | Refusal::TooManyConversations { limit }
            | Refusal::TooManyGrants { limit }
            | Refusal::QuotaExceeded { limit } => Some(*limit),
            _ => None,
        };
        problem
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Problem {
        Problem::from(&refusal)
    }
}

impl From<&Conflict> for Problem {
    fn from(conflict: &Conflict) -> Problem {
        let detail = match conflict {
            Conflict::OrderUsed => "this order number was used for another message",
            Conflict::MessageIdUsed => "this message id was used for another message",
            Conflict::ChangeIdUsed => "this change id was used for another change",
            Conflict::DeviceUsed => "this device id is in use",
            Conflict::OtherBackupKey => "your key backup has another key; get its current keyId",
        };
        Problem::new(ProblemCode::Conflict, detail)
    }
}

impl From<Conflict> for Problem {
    fn from(conflict: Conflict) -> Problem {
        Problem::from(&conflict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_refusal_is_retryable() {
        for refusal in Refusal::each() {
            let problem = Problem::from(&refusal);
            assert!(!problem.code.retryable(), "{refusal}: a refusal must not be retryable");
            // The problem's `expected` must be the refusal's number, except for `LacksPermission`.
            // That refusal's number is a bit set, which the problem's detail describes in words
            // instead.
            if !matches!(refusal, Refusal::LacksPermission { .. }) {
                assert_eq!(problem.expected.unwrap_or(0), refusal.number(), "{refusal}");
            }
            assert!(!problem.detail.is_empty());
        }
    }
}

//! Lists and looks up dead letters (failed push notifications) for the admin API.
//!
//! Every node has the rows of all shards, so any node can list all of them. A dead letter is
//! identified by slot, registration and number, which does not reveal the user.

use std::fmt;

use api_types::cluster::DeadLetterInfo;
use chat::{DeadLetter, PushId, SLOTS, UserId};
use proto::spec_json::rfc3339;
use store::StoreError;

use crate::shard::history::Replica;

/// Maximum number of dead letters in one response. The dead-letter metric has the total.
const LISTED_MAX: usize = 1000;

/// The id of a dead letter in the admin API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DeadLetterId {
    /// The recipient's slot, which narrows the lookup.
    pub(crate) slot: u16,
    /// The push registration.
    pub(crate) push: PushId,
    /// The notification's number within the registration.
    pub(crate) number: u64,
}

impl fmt::Display for DeadLetterId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}-{}", self.slot, self.push, self.number)
    }
}

impl DeadLetterId {
    /// Parses an id in its `Display` format. Returns `None` if it is malformed.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (slot, rest) = text.split_once('-')?;
        let (push, number) = rest.split_once('-')?;
        let slot = slot.parse::<u16>().ok().filter(|slot| *slot < SLOTS)?;
        Some(Self { slot, push: push.parse().ok()?, number: number.parse().ok()? })
    }
}

/// Returns up to [`LISTED_MAX`] dead letters from the local replicas of all shards, and whether
/// there are more.
///
/// # Errors
/// If the local replica cannot be read.
pub(crate) async fn list_dead_letters(
    replica: &dyn Replica,
) -> Result<(Vec<DeadLetterInfo>, bool), StoreError> {
    let mut letters = Vec::new();
    for slot in 0..SLOTS {
        for user in replica.push_users(slot)? {
            for (push, registration) in replica.push_registrations(&user)? {
                let kind = registration.target.kind();
                for (number, letter) in &registration.dead_letters {
                    if letters.len() == LISTED_MAX {
                        return Ok((letters, true));
                    }
                    letters.push(describe_letter(
                        DeadLetterId { slot, push, number: *number },
                        kind,
                        letter,
                    ));
                }
            }
        }
        tokio::task::yield_now().await;
    }
    Ok((letters, false))
}

fn describe_letter(id: DeadLetterId, kind: &str, letter: &DeadLetter) -> DeadLetterInfo {
    DeadLetterInfo {
        id: id.to_string(),
        kind: kind.to_owned(),
        conversation_id: letter.notification.conversation.to_string(),
        sequence: letter.notification.seq.0,
        created_at: rfc3339(letter.notification.at),
        failed_at: rfc3339(letter.at),
        attempts: letter.attempts,
        reason: letter.reason.clone(),
    }
}

/// Returns the recipient of a dead letter, or `None` if the local replica has no such letter.
///
/// # Errors
/// If the local replica cannot be read.
pub(crate) fn find_recipient(
    replica: &dyn Replica,
    letter: DeadLetterId,
) -> Result<Option<UserId>, StoreError> {
    for user in replica.push_users(letter.slot)? {
        let pushes = replica.push_registrations(&user)?;
        if pushes
            .get(&letter.push)
            .is_some_and(|push| push.dead_letters.contains_key(&letter.number))
        {
            return Ok(Some(user));
        }
    }
    Ok(None)
}

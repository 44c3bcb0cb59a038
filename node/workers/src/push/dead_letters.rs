//! Lists and looks up dead letters (failed push notifications) for the cluster API.
//!
//! A dead letter is identified by slot, registration and number, which does not reveal the user.

use std::fmt;
use std::ops::Range;

use api_types::cluster::DeadLetterInfo;
use chat::{DeadLetter, PushId, SLOTS, UserId};
use proto::Problem;
use proto::time::rfc3339;
use serde::{Deserialize, Serialize};
use shard::read::query::{LocalShard, Query, QueryError, Recency, Shards};

/// Maximum number of dead letters in one response. The dead-letter metric has the total.
pub const LISTED_MAX: usize = 1000;
/// Limits the work of one query. Once the number of slots plus the number of users that it has read
/// reaches this value, it stops at the end of the current slot.
const QUERY_READS_MAX: usize = 1024;

/// The id of a dead letter (an abandoned push notification) in the cluster API. The id can also be
/// run as a query, which finds the notification's recipient.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterId {
    /// The recipient's slot, which narrows the lookup.
    pub slot: u16,
    /// The push registration.
    pub push: PushId,
    /// The notification's number within the registration.
    pub number: u64,
}

impl fmt::Display for DeadLetterId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}-{}", self.slot, self.push, self.number)
    }
}

impl DeadLetterId {
    /// Parses an id in its `Display` format. Returns `None` if it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let (slot, rest) = text.split_once('-')?;
        let (push, number) = rest.split_once('-')?;
        let slot = slot.parse::<u16>().ok().filter(|slot| *slot < SLOTS)?;
        Some(Self { slot, push: push.parse().ok()?, number: number.parse().ok()? })
    }
}

/// Returns the dead letters of the users in `slots`. Stops once there are more than [`LISTED_MAX`].
///
/// # Errors
/// If no replica of a shard can be read.
pub async fn list_dead_letters(
    shards: &Shards,
    mut slots: Range<u16>,
) -> Result<Vec<DeadLetterInfo>, Problem> {
    let mut letters = Vec::new();
    while !slots.is_empty() && letters.len() <= LISTED_MAX {
        let FoundLetters { letters: page, next_slot } =
            shards.query(ListDeadLetters { slots: slots.clone() }).await?;
        letters.extend(page);
        slots.start = next_slot.max(slots.start + 1);
        tokio::task::yield_now().await;
    }
    Ok(letters)
}

/// A query that returns the dead letters in the first few of `slots`, and the slot at which the
/// next query must continue.
#[derive(Serialize, Deserialize)]
pub(super) struct ListDeadLetters {
    slots: Range<u16>,
}

/// The answer to [`ListDeadLetters`].
#[derive(Serialize, Deserialize)]
pub(super) struct FoundLetters {
    letters: Vec<DeadLetterInfo>,
    next_slot: u16,
}

impl Query for ListDeadLetters {
    const NAME: &'static str = "list_dead_letters";
    const IS_BACKGROUND: bool = true;
    type Output = FoundLetters;

    fn slot(&self) -> u16 {
        self.slots.start
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let mut letters = Vec::new();
        let mut slot = self.slots.start;
        let mut reads = 0;
        let end = self.slots.end.min(shard.slots().end);
        while slot < end && reads < QUERY_READS_MAX {
            let users = shard.push_users(slot)?;
            for user in &users {
                for (push, registration) in shard.push_registrations(user)? {
                    for (number, letter) in &registration.dead_letters {
                        let id = DeadLetterId { slot, push, number: *number };
                        letters.push(describe_letter(id, registration.target.kind(), letter));
                    }
                }
                if letters.len() > LISTED_MAX {
                    return Ok(FoundLetters { letters, next_slot: end });
                }
            }
            slot += 1;
            reads = reads + 1 + users.len();
        }
        Ok(FoundLetters { letters, next_slot: slot })
    }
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

/// Returns the recipient of a dead letter, or `None` if there is no such letter.
///
/// # Errors
/// If its shard has no leader.
pub async fn find_recipient(
    shards: &Shards,
    letter: DeadLetterId,
) -> Result<Option<UserId>, Problem> {
    shards.query_with(Recency::Linearizable, letter).await
}

impl Query for DeadLetterId {
    const NAME: &'static str = "find_dead_letter";
    const IS_BACKGROUND: bool = true;
    type Output = Option<UserId>;

    fn slot(&self) -> u16 {
        self.slot
    }

    fn run(&self, shard: &LocalShard) -> Result<Option<UserId>, QueryError> {
        for user in shard.push_users(self.slot)? {
            let pushes = shard.push_registrations(&user)?;
            let push = pushes.get(&self.push);
            if push.is_some_and(|push| push.dead_letters.contains_key(&self.number)) {
                return Ok(Some(user));
            }
        }
        Ok(None)
    }
}

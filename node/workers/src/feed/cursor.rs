//! A position in the event feed, and its text form.
//!
//! The text is base64url of a history id (8 bytes), a Raft group id and an event number for each
//! shard (varints), and a checksum (8 bytes). The checksum catches a cursor that was cut off or
//! edited. It is not a signature, because a caller may read any position.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster_config::ClusterConfig;
use prost::encoding::{decode_varint, encode_varint};
use proto::{Problem, ProblemCode};
use raft::GroupId;
use ring::digest::{SHA256, digest};
use shard::state::ShardFeed;

/// How far a consumer has read each shard's feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedCursor {
    /// Identifies the cluster and its history epoch. A restore or recovery starts a new epoch,
    /// in which the same event numbers can mean other events.
    history: [u8; 8],
    /// For each shard, the number of the last event read. A shard that is missing from the map is
    /// at position 0. That applies, for example, to a shard that was split off after the cursor was
    /// issued.
    positions: BTreeMap<GroupId, u64>,
}

impl FeedCursor {
    /// Returns the position before the first event.
    pub(super) fn start(config: &ClusterConfig) -> Self {
        Self { history: history_id(config), positions: BTreeMap::new() }
    }

    /// Parses the text form.
    ///
    /// # Errors
    /// `invalid_request` for the field `cursor`.
    pub fn parse(text: &str) -> Result<Self, Problem> {
        Self::decode(text).ok_or_else(invalid)
    }

    fn decode(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (payload, _) = bytes.split_last_chunk().filter(|(rest, sum)| hash(rest) == **sum)?;
        let (history, mut rest) = payload.split_first_chunk()?;
        let mut cursor = Self { history: *history, positions: BTreeMap::new() };
        while !rest.is_empty() {
            let group = u32::try_from(decode_varint(&mut rest).ok()?).ok()?;
            cursor.set_position(GroupId(group), decode_varint(&mut rest).ok()?);
        }
        Some(cursor)
    }

    pub(super) fn position(&self, group: GroupId) -> u64 {
        self.positions.get(&group).copied().unwrap_or(0)
    }

    pub(super) fn set_position(&mut self, group: GroupId, number: u64) {
        if number > 0 {
            self.positions.insert(group, number);
        }
    }

    /// Returns how many events of `feeds` come after this position.
    pub(super) fn backlog(&self, feeds: &[ShardFeed]) -> u64 {
        feeds.iter().map(|feed| feed.bounds.last.saturating_sub(self.position(feed.group))).sum()
    }

    /// Fails with `cursor_expired` if the cursor is from another cluster or history epoch.
    pub(super) fn check_history(&self, config: &ClusterConfig) -> Result<(), Problem> {
        if self.history == history_id(config) {
            Ok(())
        } else {
            Err(expired("it is from another cluster, or from before a restore or recovery"))
        }
    }

    /// Checks the cursor's positions against `feeds`, which must be up to date. `is_complete` says
    /// whether `feeds` includes every shard.
    pub(super) fn check_positions(
        &self,
        feeds: &[ShardFeed],
        is_complete: bool,
    ) -> Result<(), Problem> {
        let is_beyond_end = |(group, position): (&GroupId, &u64)| {
            let feed = feeds.iter().find(|feed| feed.group == *group);
            feed.map_or(is_complete, |feed| *position > feed.bounds.last)
        };
        if self.positions.iter().any(is_beyond_end) {
            return Err(invalid());
        }
        if feeds.iter().any(|feed| self.position(feed.group) < feed.bounds.trimmed) {
            Err(trimmed())
        } else {
            Ok(())
        }
    }
}

impl fmt::Display for FeedCursor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.history.to_vec();
        for (group, position) in &self.positions {
            encode_varint(group.0.into(), &mut bytes);
            encode_varint(*position, &mut bytes);
        }
        bytes.extend(hash(&bytes));
        out.write_str(&URL_SAFE_NO_PAD.encode(bytes))
    }
}

fn history_id(config: &ClusterConfig) -> [u8; 8] {
    hash(format!("{} {}", config.history_epoch, config.cluster).as_bytes())
}

fn hash(bytes: &[u8]) -> [u8; 8] {
    *digest(&SHA256, bytes).as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}

fn invalid() -> Problem {
    let detail = "cursor was not issued by this cluster; pass the cursor of a page unchanged";
    Problem::new(ProblemCode::InvalidRequest, detail).with_field("cursor")
}

/// Returns the error for a cursor whose next events have already been trimmed.
pub(super) fn trimmed() -> Problem {
    expired("events after it were older than the event_retention setting")
}

fn expired(reason: &str) -> Problem {
    let detail = format!(
        "cursor has expired: {reason}; start again without a cursor, then read the current state"
    );
    Problem::new(ProblemCode::CursorExpired, detail).with_field("cursor")
}

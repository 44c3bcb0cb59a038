//! The endpoint with which users find each other.
//!
//! A complete id is looked up directly. If the cluster setting `user_search` is on, a bounded scan
//! of every shard also finds users by the start of their id or by their display name. The
//! candidates are then read linearizably, so that no suspension, deletion or block is missed.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use api_types::users::{FindUsersQuery, FoundUsers, Profile};
use axum::Json;
use axum::extract::State;
use chat::limits::NAME_BYTES_MAX;
use chat::{AccountState, SLOTS, UserId};
use futures::future::join_all;
use proto::row::Account;
use proto::{Problem, ProblemCode};
use search::{name_matches, name_prefixes};
use serde::{Deserialize, Serialize};
use shard::read::history::batch::read_available;
use shard::read::query::{LocalShard, Query, QueryError, Recency, Shards};

use super::blocks::ReadHasBlocked;
use super::users::ReadAccounts;
use crate::ApiState;
use crate::backend::users::just_after;
use crate::caller::Caller;
use crate::extract::{ApiQuery, invalid_field};
use crate::problems::ApiError;

const LIMIT_DEFAULT: u32 = 20;
const LIMIT_MAX: u32 = 50;
/// The maximum number of matches that a scan keeps. It exceeds [`LIMIT_MAX`], because some of the
/// matching users may have blocked the caller and are then left out.
const CANDIDATES_MAX: usize = 100;
/// The lower bound for how many accounts a scan may read from one shard.
///
/// A scan may read as many accounts from a shard as the shard has slots, which adds up to 16,384
/// over all shards. If a shard has fewer slots than this constant, the scan may read this many
/// instead.
const ACCOUNTS_PER_SHARD_MIN: usize = 64;
/// Slots that one query scans.
const SLOTS_PER_STEP: u16 = 256;

/// Find users.
///
/// Finds the user whose id is the query. If the cluster setting `user_search` is on, also finds
/// users by the start of their id or of words of their display name. Users who are suspended or
/// deleted, or have blocked the caller, are left out.
///
/// With `id`, it returns up to 100 profiles, each as `GET /v1/users/{user}` does.
#[utoipa::path(
    get,
    path = "/v1/users",
    operation_id = "findUsers",
    tag = "Users",
    params(FindUsersQuery),
    responses((status = 200, description = "The matching users.", body = FoundUsers)),
    extensions(("x-problem-codes" = json!(["limit_out_of_range"]))),
)]
pub(crate) async fn find(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiQuery(request): ApiQuery<FindUsersQuery>,
    // The raw parameters are needed because `request` has only the first `id`. This extractor comes
    // after `request`, so that `request` is the one that reports a malformed query string.
    axum::extract::Query(parameters): axum::extract::Query<Vec<(String, String)>>,
) -> Result<Json<FoundUsers>, ApiError> {
    let text = match (&request.query, &request.id) {
        (Some(query), None) => query.trim(),
        (None, Some(_)) => return Ok(Json(read_profiles(&state, &parameters).await?)),
        _ => return Err(invalid_field("query", "give either query or id").into()),
    };
    let limit = request.limit.unwrap_or(LIMIT_DEFAULT);
    if !(1..=NAME_BYTES_MAX).contains(&text.len()) {
        return Err(invalid_field("query", format!("must be 1 to {NAME_BYTES_MAX} bytes")).into());
    }
    if !(1..=LIMIT_MAX).contains(&limit) {
        let detail = format!("limit must be from 1 to {LIMIT_MAX}");
        return Err(Problem::new(ProblemCode::LimitOutOfRange, detail).with_field("limit").into());
    }
    let search_enabled = state.cluster.settings().user_search;
    let mut candidates = Candidates::default();
    if search_enabled {
        candidates = scan_all_shards(&state.shards, &NamePattern::new(text)).await?;
    }
    candidates.add_spellings(&state.shards, text).await?;
    let mut users = candidates.visible_profiles(&state.shards, &caller.user).await?;
    users.sort_by_key(|profile| !profile.user_id.0.eq_ignore_ascii_case(text));
    users.truncate(limit as usize);
    let Candidates { is_truncated, unavailable, .. } = candidates;
    let incomplete = is_truncated || unavailable;
    Ok(Json(FoundUsers { users, search_enabled, incomplete, unavailable }))
}

/// Reads the profiles that the `id` parameters name.
async fn read_profiles(
    state: &ApiState,
    parameters: &[(String, String)],
) -> Result<FoundUsers, Problem> {
    const IDS_MAX: usize = 100;
    let ids = parameters.iter().filter(|(name, _)| name == "id");
    if ids.clone().count() > IDS_MAX {
        return Err(invalid_field("id", format!("must be given at most {IDS_MAX} times")));
    }
    let ids = ids.map(|(_, id)| crate::extract::parse_user_id("id", id));
    let ids = Vec::from_iter(ids.collect::<Result<BTreeSet<_>, _>>()?);
    let accounts =
        read_available(&state.shards, Recency::Linearizable, &ReadAccounts {}, &ids).await?;
    let unavailable = accounts.iter().any(Option::is_none);
    let found =
        ids.iter().zip(accounts).filter_map(|(id, account)| Some(Profile::new(id, account??)));
    Ok(FoundUsers {
        users: found.collect(),
        search_enabled: state.cluster.settings().user_search,
        incomplete: unavailable,
        unavailable,
    })
}

/// What an account must match.
#[derive(Clone, Serialize, Deserialize)]
struct NamePattern {
    /// The query in lower case.
    id_prefix: String,
    /// The folded words of the query.
    words: BTreeSet<String>,
}

impl NamePattern {
    fn new(text: &str) -> Self {
        Self { id_prefix: text.to_ascii_lowercase(), words: name_prefixes(text) }
    }

    /// Returns whether the id starts with the query, or every word of the query is a prefix of some
    /// word of the display name.
    fn matches(&self, id: &UserId, display_name: &str) -> bool {
        if id.as_str().to_ascii_lowercase().starts_with(&self.id_prefix) {
            return true;
        }
        !self.words.is_empty() && name_matches(display_name, &self.words)
    }
}

/// The users who may match the query, and whether the search was incomplete.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Candidates {
    ids: BTreeSet<UserId>,
    /// Set if a shard has more accounts than the scan read.
    is_truncated: bool,
    /// Set if a shard could not be read.
    unavailable: bool,
}

impl Candidates {
    /// Adds a match, and keeps only the [`CANDIDATES_MAX`] lowest ids.
    fn add(&mut self, id: UserId) {
        self.ids.insert(id);
        if self.ids.len() > CANDIDATES_MAX {
            self.ids.pop_last();
        }
    }

    fn merge(&mut self, other: Self) {
        other.ids.into_iter().for_each(|id| self.add(id));
        self.is_truncated |= other.is_truncated;
        self.unavailable |= other.unavailable;
    }

    /// Adds to the candidates the user ids that differ from `text` at most in upper or lower case.
    async fn add_spellings(&mut self, shards: &Shards, text: &str) -> Result<(), Problem> {
        let Ok(id) = UserId::parse(text) else { return Ok(()) };
        let lowercase = id.to_lowercase();
        match shards.name_claim(&lowercase).await {
            Ok(claim) => self.ids.extend(claim.map(|claim| claim.name)),
            Err(problem) if problem.code == ProblemCode::Unavailable => self.unavailable = true,
            Err(problem) => return Err(problem),
        }
        self.ids.extend([id, lowercase]);
        Ok(())
    }

    /// Returns the profiles of the candidates who are active and have not blocked `caller`, in id
    /// order. A candidate is left out if their account or their block state cannot be read.
    async fn visible_profiles(
        &mut self,
        shards: &Shards,
        caller: &UserId,
    ) -> Result<Vec<Profile>, Problem> {
        let ids: Vec<UserId> = self.ids.iter().cloned().collect();
        let accounts =
            read_available(shards, Recency::Linearizable, &ReadAccounts {}, &ids).await?;
        self.unavailable |= accounts.iter().any(Option::is_none);
        let mut active = Vec::new();
        let mut profiles = Vec::new();
        for (id, account) in ids.into_iter().zip(accounts) {
            if let Some(account) = account.flatten().filter(is_active) {
                profiles.push(Profile::new(&id, account));
                active.push(id);
            }
        }
        let read = ReadHasBlocked { other: caller.clone() };
        let blocks = read_available(shards, Recency::Linearizable, &read, &active).await?;
        self.unavailable |= blocks.contains(&None);
        let visible = profiles.into_iter().zip(blocks).filter(|(_, block)| *block == Some(false));
        Ok(visible.map(|(profile, _)| profile).collect())
    }
}

fn is_active(account: &Account) -> bool {
    account.state == AccountState::Active
}

/// Scans the shards concurrently, so that the timeouts of unavailable ones do not add up.
async fn scan_all_shards(shards: &Shards, pattern: &NamePattern) -> Result<Candidates, Problem> {
    let mut scans = Vec::new();
    let mut start = 0;
    while start < SLOTS {
        let end = shards.router().shard_end(start);
        scans.push(scan_shard(shards, pattern, start..end));
        start = end;
    }
    let mut candidates = Candidates::default();
    for found in join_all(scans).await {
        candidates.merge(found?);
    }
    Ok(candidates)
}

async fn scan_shard(
    shards: &Shards,
    pattern: &NamePattern,
    slots: Range<u16>,
) -> Result<Candidates, Problem> {
    let mut candidates = Candidates::default();
    let mut start = slots.start;
    let mut accounts_left = slots.len().max(ACCOUNTS_PER_SHARD_MIN);
    while start < slots.end && !candidates.is_truncated && !candidates.unavailable {
        let step = start..slots.end.min(start + SLOTS_PER_STEP);
        let scan = ScanAccounts { pattern: pattern.clone(), slots: step, accounts_left };
        match shards.query(scan).await {
            Ok(ScannedAccounts { found, end, accounts_left: left }) if end > start => {
                candidates.merge(found);
                start = end;
                accounts_left = left;
            }
            Ok(_) => return Err(Problem::new(ProblemCode::Internal, "a replica scanned no slot")),
            Err(problem) if problem.code == ProblemCode::Unavailable => {
                candidates.unavailable = true;
            }
            Err(problem) => return Err(problem),
        }
        tokio::task::yield_now().await;
    }
    Ok(candidates)
}

/// One step of a scan: reads at most `accounts_left` accounts of `slots`.
#[derive(Serialize, Deserialize)]
pub(crate) struct ScanAccounts {
    pattern: NamePattern,
    slots: Range<u16>,
    accounts_left: usize,
}

/// The answer to [`ScanAccounts`].
#[derive(Serialize, Deserialize)]
pub(crate) struct ScannedAccounts {
    found: Candidates,
    /// The first slot that this step did not scan.
    end: u16,
    /// How many accounts later steps may read.
    accounts_left: usize,
}

impl Query for ScanAccounts {
    const NAME: &'static str = "scan_accounts";
    const IS_BACKGROUND: bool = true;
    type Output = ScannedAccounts;

    fn slot(&self) -> u16 {
        self.slots.start
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let end = self.slots.end.min(shard.slots().end);
        let mut found = Candidates::default();
        let mut accounts_left = self.accounts_left;
        for slot in shard.occupied_slots(self.slots.start..end) {
            let mut from = String::new();
            while let Some(id) = shard.first_user(slot, &from)? {
                if accounts_left == 0 {
                    found.is_truncated = true;
                    return Ok(ScannedAccounts { found, end, accounts_left: 0 });
                }
                from = just_after(&id);
                accounts_left -= 1;
                let account = shard.user(&id)?.filter(is_active);
                if account.is_some_and(|account| self.pattern.matches(&id, &account.display_name)) {
                    found.add(id);
                }
            }
        }
        Ok(ScannedAccounts { found, end, accounts_left })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fake_node;
    use shard::testing::{Outage, user};

    #[test]
    fn query_matches_the_start_of_the_id_or_of_words_of_the_name() {
        let matches = |text: &str| NamePattern::new(text).matches(&user("ZM-7"), "Zoë van Müller");
        for text in ["zm", "Zm-7", "zoe", "MÜL", "mul zo"] {
            assert!(matches(text), "{text}");
        }
        for text in ["m-7", "ller", "zoe x", "*"] {
            assert!(!matches(text), "{text}");
        }
    }

    #[tokio::test]
    async fn scan_reports_an_unavailable_shard_and_an_exhausted_budget() {
        let (fake, state) = fake_node();
        let anna = fake.create_user("anna", 1).user;
        let anton = fake.create_user("anton", 2).user;
        let pattern = NamePattern::new("an");
        let shards = fake.shards_during(Outage::NoReplica, anna.slot());
        let found = scan_all_shards(&shards, &pattern).await.expect("a partial result");
        assert_eq!(found.ids, BTreeSet::from([anton]));
        assert!(found.unavailable && !found.is_truncated);

        for (accounts_left, is_truncated) in [(1, true), (2, false)] {
            let scan = ScanAccounts { pattern: pattern.clone(), slots: 0..SLOTS, accounts_left };
            let ScannedAccounts { found, .. } = state.shards.query(scan).await.expect("available");
            assert_eq!((found.ids.len(), found.is_truncated), (accounts_left, is_truncated));
        }
    }
}

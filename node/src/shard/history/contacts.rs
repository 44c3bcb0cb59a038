//! Determines a user's contacts: those whose presence the user may see. A contact shares a
//! conversation with the user, is not [passive](chat::Member::passive) in it, does not hide their
//! presence, and has not blocked the user.
//!
//! The relation is not stored. It is derived from memberships, so it ends with the last shared one.

use std::collections::BTreeSet;
use std::time::Duration;

use chat::{ConversationId, LinkTarget, UserId};
use futures::future::{join, try_join_all};
use proto::Problem;
use store::StoreError;
use tokio::time::timeout;

use super::Replica;
use crate::runtime::pool::{AccountLocks, yield_periodically};
use crate::shard::problems;
use crate::shard::router::Router;

/// Up to this many candidates are looked up one by one in a group; with more, its members are read.
const LOOKUPS_MAX: usize = 8;
/// Timeout for catching up on a user's settings. After it, the local replica decides.
const SETTINGS_TIMEOUT: Duration = Duration::from_millis(800);
/// Maximum number of shared groups to catch up on before a passive member is refused.
const CATCH_UP_GROUPS_MAX: usize = 16;

/// Returns whether `other` is `user` or a contact of `user`.
///
/// Blocks are always read linearizably. Otherwise, a contact found on the local replica counts even
/// if catching up failed; `false` needs linearizable reads. The user's conversation list, which may be long, is read once.
///
/// # Errors
/// If a linearizable read that the answer needs failed, or on a storage error.
pub(crate) async fn is_contact(
    replica: &dyn Replica,
    router: &Router,
    scans: &AccountLocks,
    user: &UserId,
    other: &UserId,
) -> Result<bool, Problem> {
    let store_error = |error| problems::from_store(&error);
    let direct = ConversationId::direct(user, other);
    if user == other {
        return Ok(true);
    }
    let settings = timeout(SETTINGS_TIMEOUT, router.linearize(other.slot()));
    let (_, blocks) = join(settings, router.linearize(direct.slot())).await;
    blocks.map_err(|error| problems::from_route(&error))?;
    if is_visible_in(replica, direct, other, user).map_err(store_error)? {
        return Ok(true);
    }
    let linearized = router.linearize(user.slot()).await;
    let _scan = scans.lock(user).await;
    let mut search = ContactSearch::new([other.clone()].into());
    if !search.advance(replica, user, usize::MAX).await.map_err(store_error)?.is_empty() {
        return Ok(true);
    }
    linearized.map_err(|error| problems::from_route(&error))?;
    // `other` may just have written in a shared group through another node.
    let reads = search.groups_to_recheck.iter().map(|group| router.linearize(group.slot()));
    try_join_all(reads).await.map_err(|error| problems::from_route(&error))?;
    for group in search.groups_to_recheck {
        if is_visible_in(replica, group, other, user).map_err(store_error)?
            && replica.member(group, user).map_err(store_error)?.is_some()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether `viewer`, as a member of conversation `id`, may see the presence of `user`.
fn is_visible_in(
    replica: &dyn Replica,
    id: ConversationId,
    user: &UserId,
    viewer: &UserId,
) -> Result<bool, StoreError> {
    Ok(replica.member(id, user)?.is_some_and(|member| !member.passive)
        && !replica.settings(user)?.hide_presence
        && !replica.has_blocked(user, viewer)?)
}

/// A resumable search of the local replica for the candidates who are contacts of one
/// user. It visits each of that user's groups once, however many candidates there are.
#[derive(Debug)]
pub(crate) struct ContactSearch {
    /// The candidates who have not been found yet.
    candidates: BTreeSet<UserId>,
    /// The last group that was visited.
    cursor: Option<ConversationId>,
    /// Some of the shared groups in which a candidate was not visible.
    groups_to_recheck: BTreeSet<ConversationId>,
    is_complete: bool,
}

impl ContactSearch {
    /// Creates a search that has not read anything yet.
    pub(crate) fn new(candidates: BTreeSet<UserId>) -> Self {
        Self { candidates, cursor: None, groups_to_recheck: BTreeSet::new(), is_complete: false }
    }

    /// Returns the candidates who are not contacts; `None` until the search is complete.
    pub(crate) fn non_contacts(&self) -> Option<&BTreeSet<UserId>> {
        self.is_complete.then_some(&self.candidates)
    }

    /// Reads the conversation list of `user` and about `rows_max` membership rows, and returns the
    /// contacts that this step found.
    ///
    /// # Errors
    /// If the local replica cannot be read.
    pub(crate) async fn advance(
        &mut self,
        replica: &dyn Replica,
        user: &UserId,
        rows_max: usize,
    ) -> Result<Vec<UserId>, StoreError> {
        let mut found = Vec::new();
        if self.cursor.is_none() {
            for (count, other) in self.candidates.iter().enumerate() {
                yield_periodically(count).await;
                let direct = ConversationId::direct(user, other);
                if other == user || is_visible_in(replica, direct, other, user)? {
                    found.push(other.clone());
                }
            }
            for contact in &found {
                self.candidates.remove(contact);
            }
        }
        let mut rows = 0;
        for (count, group) in self.remaining_groups(replica, user)?.into_iter().enumerate() {
            if self.candidates.is_empty() {
                break;
            }
            if rows >= rows_max {
                return Ok(found);
            }
            yield_periodically(count).await;
            rows += self.visit(replica, user, group, &mut found)?;
            self.cursor = Some(group);
        }
        self.is_complete = true;
        Ok(found)
    }

    fn remaining_groups(
        &self,
        replica: &dyn Replica,
        user: &UserId,
    ) -> Result<BTreeSet<ConversationId>, StoreError> {
        if self.candidates.is_empty() {
            return Ok(BTreeSet::new());
        }
        let links = replica.links(user)?.into_iter();
        let groups = links.filter(|(_, link)| matches!(link.to, LinkTarget::Group(_)));
        Ok(groups.map(|(id, _)| id).filter(|id| Some(*id) > self.cursor).collect())
    }

    /// Moves the candidates who are visible in `group` to `found`. Returns the number of rows read.
    fn visit(
        &mut self,
        replica: &dyn Replica,
        user: &UserId,
        group: ConversationId,
        found: &mut Vec<UserId>,
    ) -> Result<usize, StoreError> {
        let mut members = Vec::new();
        let rows = if self.candidates.len() <= LOOKUPS_MAX {
            for other in &self.candidates {
                members.extend(replica.member(group, other)?.map(|_| other.clone()));
            }
            self.candidates.len()
        } else {
            members.extend(replica.members(group)?.into_keys());
            members.len()
        };
        members.retain(|member| self.candidates.contains(member));
        // The list may still name a group that the user has left.
        if !members.is_empty() && replica.member(group, user)?.is_some() {
            for member in members {
                if is_visible_in(replica, group, &member, user)? {
                    self.candidates.remove(&member);
                    found.push(member);
                } else if self.groups_to_recheck.len() < CATCH_UP_GROUPS_MAX {
                    self.groups_to_recheck.insert(group);
                }
            }
        }
        Ok(rows + 1)
    }
}

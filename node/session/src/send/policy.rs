//! Checks a user's command against the cluster's policies and the storage quota before the command
//! is proposed.
//!
//! The policies and the quota come from the replicated cluster settings, which state machines never
//! read. The application's backend is exempt from both checks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use auth::tokens::Identity;
use chat::limits::ROW_OVERHEAD_BYTES;
use chat::{
    Command, ConversationHead, ConversationId, ConversationKind, Departure, DeviceId, MessageOp,
    Permission, Permissions, Refusal, Role, UserId,
};
use cluster_config::Policy;
use futures::future::{try_join, try_join3};
use parking_lot::Mutex;
use proto::{Problem, ProblemCode};
use shard::meta::cluster_view::ClusterView;
use shard::problems::from_route;
use shard::read::conversation_lists::ListPages;
use shard::read::history::batch::read_each;
use shard::read::profiles::Profiles;
use shard::read::query::{Recency, Shards};
use tokio::time::Instant;

use super::Proposal;
use super::queries::{AreBothMembers, HasReacted, ReadOwners};

/// How long the node relies on one read of a user's storage usage before it reads the usage again.
///
/// This also limits the cache's size: the cache holds only the users who wrote through this node
/// within that time.
const USAGE_CACHE_TTL: Duration = Duration::from_secs(1);
/// The maximum number of other owners whose storage usage is read when a group's owner steps down.
///
/// An owner who is over quota may step down only if all other owners have quota left. If the group
/// has more other owners than this, the check fails without reading their usage.
const SUCCESSORS_MAX: usize = 8;

/// A cache of the estimated storage usage of users who wrote recently. Each estimate is the usage
/// that was last read, plus the size of the writes that this node has admitted since.
#[derive(Default)]
struct UsageCache {
    cleared_at: Option<Instant>,
    estimates: BTreeMap<UserId, u64>,
}

/// Decides what the cluster settings allow a user to do.
pub struct Policies {
    cluster: ClusterView,
    shards: Shards,
    profiles: Profiles,
    usage: Mutex<UsageCache>,
}

impl Policies {
    /// Creates the checks, which follow the cluster's settings.
    pub fn new(cluster: ClusterView, shards: Shards, profiles: Profiles) -> Self {
        Self { cluster, shards, profiles, usage: Mutex::default() }
    }

    /// Returns whether the cluster lets nobody turn on end-to-end encryption.
    pub(crate) fn forbids_encryption(&self) -> bool {
        self.cluster.settings().start_encryption == Policy::Nobody
    }

    /// Returns the storage quota that applies to `caller`, in bytes.
    pub fn quota_bytes(&self, caller: &Identity) -> u64 {
        if caller.is_backend() { u64::MAX } else { self.cluster.settings().storage_quota_bytes }
    }

    /// Checks that `caller` may create a group, with an id of their own if `chooses_id`.
    ///
    /// # Errors
    /// `policy_denied`.
    pub fn check_new_group(&self, caller: &Identity, chooses_id: bool) -> Result<(), Problem> {
        if caller.is_backend() {
            return Ok(());
        }
        let settings = self.cluster.settings();
        if settings.create_group != Policy::Anyone {
            return Err(denied("only the application's backend may create a group; ask it to"));
        }
        // User ids and group ids share one namespace. By choosing a group id, a user could
        // therefore take an id that is meant for a future user.
        if chooses_id && !settings.open_registration {
            let detail = "while registration is closed, only an API key may choose a groupId; \
                          omit it, and the server generates one";
            return Err(denied(detail).with_field("groupId"));
        }
        Ok(())
    }

    /// Checks that `caller` has quota left.
    ///
    /// # Errors
    /// `quota_exceeded`, or an error that prevented the check.
    pub(super) async fn check_quota(&self, caller: &Identity) -> Result<(), Problem> {
        if caller.is_backend() {
            return Ok(());
        }
        self.require_space(&caller.user, self.quota_bytes(caller)).await.map(drop)
    }

    /// Returns whether a user who is over quota may still manage conversation `id` with `command`.
    ///
    /// They may if the command hands the group over, removes someone, or is already in effect, as
    /// with a retry. Repeating such commands cannot grow storage without bound.
    ///
    /// The caller must authorise the user before calling this, because the result reveals something
    /// about the conversation's state.
    pub(super) async fn is_quota_exempt(
        &self,
        id: ConversationId,
        command: &Command,
    ) -> Result<bool, Problem> {
        self.read_barrier(id.slot()).await?;
        let Some(head) = self.shards.head(id).await? else { return Ok(false) };
        Ok(match command {
            Command::AddMembers { members, .. } => {
                for user in members {
                    if self.shards.member(id, user).await?.is_none() {
                        return Ok(false);
                    }
                }
                true
            }
            Command::AcceptInvitation { user, .. } => self.shards.member(id, user).await?.is_some(),
            Command::UpdateGroup { name: None, custom: None, settings, .. } => {
                settings.avatar.as_ref().is_some_and(Vec::is_empty)
            }
            Command::UpdateGroup { name: Some(new), custom: None, .. } => {
                matches!(&head.kind, ConversationKind::Group { name, .. } if name == new)
            }
            Command::SetRetention { retention, .. } => head.retention == *retention,
            Command::SetBan { user, banned, .. } => {
                !banned
                    || self.shards.member(id, user).await?.is_some()
                    || self.shards.departure(id, user).await? != Departure::default()
            }
            Command::SetRole { by, member, role } => {
                let current =
                    self.shards.member(id, member).await?.map_or(Role::Member, |it| it.role);
                *role >= current || (by == member && self.other_owners_have_space(id, by).await?)
            }
            _ => false,
        })
    }

    /// Returns whether all owners of the group other than `user` have quota left.
    ///
    /// After `user` steps down, any of these owners could promote `user` again, and that promotion
    /// must be charged to someone who has quota. Without this check, two accounts that are over
    /// quota could hand a group back and forth forever.
    async fn other_owners_have_space(
        &self,
        id: ConversationId,
        user: &UserId,
    ) -> Result<bool, Problem> {
        let mut owners = self.shards.query(ReadOwners { id }).await?;
        owners.retain(|owner| owner != user);
        if owners.len() > SUCCESSORS_MAX {
            return Ok(false);
        }
        let limit = self.cluster.settings().storage_quota_bytes;
        for owner in &owners {
            if self.shards.storage(owner).await?.total() >= limit {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Checks that `caller` may set retention periods at all.
    ///
    /// # Errors
    /// `policy_denied`.
    pub fn check_set_retention(&self, caller: &Identity) -> Result<(), Problem> {
        if self.cluster.settings().set_retention == Policy::Anyone || caller.is_backend() {
            Ok(())
        } else {
            Err(denied("only the application's backend may set retention; ask it to"))
        }
    }

    /// Checks that `caller` may change their own display name and avatar.
    pub(super) fn check_set_profile(&self, caller: &Identity) -> Result<(), Problem> {
        if self.cluster.settings().set_profile == Policy::Anyone || caller.is_backend() {
            Ok(())
        } else {
            Err(denied("names and avatars come from the application; change yours there"))
        }
    }

    /// Returns what a member with `role` may do in a conversation now.
    ///
    /// This is the role's permissions, without the actions that the cluster's policies forbid.
    /// Turning encryption on is also left out if the conversation is already encrypted.
    pub fn capabilities(&self, head: &ConversationHead, role: Role) -> Permissions {
        let settings = self.cluster.settings();
        let mut capabilities = head.permissions(role);
        if settings.set_retention != Policy::Anyone {
            capabilities = capabilities.without(Permission::Retention);
        }
        if settings.start_encryption != Policy::Anyone || head.encryption.is_some() {
            capabilities = capabilities.without(Permission::Encrypt);
        }
        capabilities
    }

    /// Checks a message or a change against the policies and the quota. Usually this reads no row
    /// and does not wait.
    ///
    /// If the message may start a direct conversation, `new_peer` is its receiver.
    ///
    /// # Errors
    /// `policy_denied` or `quota_exceeded`, even for a retry of a stored message.
    pub(super) async fn check(
        &self,
        proposal: &Proposal,
        new_peer: Option<&UserId>,
    ) -> Result<(), Problem> {
        let (user, device, content) = match &proposal.command {
            Command::Send(message) => (&message.sender, message.device, message.body.byte_len()),
            Command::Change(change) => match &change.op {
                MessageOp::Edit(edit) => (&change.by, change.device, edit.byte_len()),
                MessageOp::React(reaction) => (&change.by, change.device, reaction.len()),
                MessageOp::Pin(_) => (&change.by, change.device, 0),
                MessageOp::Delete => return Ok(()),
            },
            _ => return Ok(()),
        };
        let settings = self.cluster.settings();
        if settings.start_encryption != Policy::Anyone
            && matches!(&proposal.command, Command::Send(message) if message.body.starts_encryption())
        {
            return Err(denied("this cluster does not allow turning on end-to-end encryption"));
        }
        let is_backend = || device == DeviceId::backend(user);
        if let Some(receiver) = new_peer
            && settings.start_direct != Policy::Anyone
            && !is_backend()
        {
            Box::pin(self.check_direct(settings.start_direct, user, receiver)).await?;
        }
        let cost = ROW_OVERHEAD_BYTES + content as u64;
        let limit = settings.storage_quota_bytes;
        // Try the cached estimates of the user's storage usage before reading a row. There are two
        // caches: this object's own, and `profiles`, which has an estimate only for a user whose
        // shard is on other nodes.
        if self.try_charge_estimate(user, cost, limit)
            || is_backend()
            || self.profiles.charge(user, cost, limit)
            || Box::pin(self.removes_reaction(proposal)).await?
        {
            return Ok(());
        }
        let used = Box::pin(self.require_space(user, limit)).await?;
        self.usage.lock().estimates.insert(user.clone(), used.saturating_add(cost));
        Ok(())
    }

    /// If the user's storage usage has a cached estimate that is below `limit`, adds `cost` to that
    /// estimate and returns true. Otherwise returns false.
    fn try_charge_estimate(&self, user: &UserId, cost: u64, limit: u64) -> bool {
        let now = Instant::now();
        let mut cache = self.usage.lock();
        if cache.cleared_at.is_none_or(|at| now >= at + USAGE_CACHE_TTL) {
            *cache = UsageCache { cleared_at: Some(now), estimates: BTreeMap::new() };
        }
        let estimate = cache.estimates.get_mut(user).filter(|estimate| **estimate < limit);
        estimate.map(|estimate| *estimate = estimate.saturating_add(cost)).is_some()
    }

    /// Returns the user's storage usage, or refuses if it has reached `limit`. The first read may
    /// be stale, so the usage is read again, linearizably, before the user is refused.
    async fn require_space(&self, user: &UserId, limit: u64) -> Result<u64, Problem> {
        let mut used = self.shards.storage(user).await?.total();
        if used >= limit {
            self.read_barrier(user.slot()).await?;
            used = self.shards.storage(user).await?.total();
        }
        if used < limit { Ok(used) } else { Err(Refusal::QuotaExceeded { limit }.into()) }
    }

    /// Returns whether the proposal removes an existing reaction. Like a deletion, this is allowed
    /// for a user who is over quota.
    ///
    /// Removing a reaction that does not exist is not allowed for such a user. It would remove
    /// nothing, and only store another change record.
    async fn removes_reaction(&self, proposal: &Proposal) -> Result<bool, Problem> {
        let Command::Change(change) = &proposal.command else { return Ok(false) };
        if !matches!(&change.op, MessageOp::React(reaction) if reaction.is_empty()) {
            return Ok(false);
        }
        let query =
            HasReacted { id: proposal.conversation, seq: change.seq, user: change.by.clone() };
        self.shards.query(query).await
    }

    /// Checks that the two users already have a conversation, or that `policy` lets `sender` start
    /// one. The refusal does not reveal whether `receiver` exists.
    async fn check_direct(
        &self,
        policy: Policy,
        sender: &UserId,
        receiver: &UserId,
    ) -> Result<(), Problem> {
        let id = ConversationId::direct(sender, receiver);
        let [one, two, three] =
            [id.slot(), sender.slot(), receiver.slot()].map(|slot| self.read_barrier(slot));
        try_join3(one, two, three).await?;
        let exists = self.shards.head(id).await?.is_some();
        match policy {
            _ if exists => Ok(()),
            Policy::Anyone => Ok(()),
            Policy::Contacts
                if sender == receiver || self.share_group(sender, receiver).await? =>
            {
                Ok(())
            }
            Policy::Contacts => Err(denied(
                "a direct conversation can only be started with a member of one of your groups \
                 (channels do not count); join a group with this user first",
            )),
            Policy::Backend | Policy::Nobody => Err(denied(
                "only the application's backend may start a direct conversation; ask it to send \
                 the first message",
            )),
        }
    }

    async fn share_group(&self, one: &UserId, other: &UserId) -> Result<bool, Problem> {
        let (ones, others) = try_join(self.groups_of(one), self.groups_of(other)).await?;
        let shared: Vec<ConversationId> = ones.intersection(&others).copied().collect();
        // Verify the membership in each shared group's shard, because a conversation list may still
        // name a group that its user has left.
        let read = AreBothMembers { one: one.clone(), other: other.clone() };
        // Check the first group on its own. It is usually enough, and the shards of the other
        // groups then need not be read.
        let (first, rest) = shared.split_at(shared.len().min(1));
        // If a shard does not answer, keep checking the others. Return the error only if no other
        // shard finds a group that both users are in.
        let mut result = Ok(false);
        for groups in [first, rest] {
            for answer in read_each(&self.shards, Recency::Linearizable, &read, groups).await {
                match answer {
                    Ok(true) => return Ok(true),
                    Ok(false) => {}
                    Err(problem) => result = Err(problem),
                }
            }
        }
        result
    }

    async fn groups_of(&self, user: &UserId) -> Result<BTreeSet<ConversationId>, Problem> {
        let mut list = ListPages::after(user, None);
        let mut groups = BTreeSet::new();
        while let Some(page) = list.next_groups(&self.shards).await? {
            groups.extend(page);
        }
        Ok(groups)
    }

    async fn read_barrier(&self, slot: u16) -> Result<(), Problem> {
        self.shards.router().read_barrier(slot).await.map_err(|error| from_route(&error))
    }
}

fn denied(detail: &str) -> Problem {
    Problem::new(ProblemCode::PolicyDenied, detail)
}

//! Stores one batch of imported groups.

use std::collections::{BTreeMap, BTreeSet};

use api_types::import::ImportCounts;
use chat::{
    AccountState, Command, ConversationId, ConversationKind, ConversationView, CustomData,
    Departure, GroupId, GroupOrigin, HistoryVisibility, Outcome, Refusal, Role, Seq, UserId,
};
use futures::future::{join_all, try_join_all};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::query::{LocalShard, Query, QueryError, Recency};

use super::line::GroupLine;
use super::members::ensure_active_owner;
use super::{
    CONCURRENCY, DELETED_GROUP, NO_SUCH_GROUP, NameOwner, Names, TAKEN_BY_USER, bad_line,
    first_difference,
};
use crate::ApiState;
use crate::extract::invalid_field;
use crate::proposals::require_accepted;

/// Stores the `group` lines in `lines`, and stops at the first line that fails. Each comes with its
/// line number, and each is for a different group.
///
/// A line may describe a group that is already stored and differs only in its members. A later
/// `members` line may explain that difference. Such a line is therefore not included in the
/// import's counts yet, but added to `other_members`.
pub(super) async fn store(
    state: &ApiState,
    lines: Vec<(u64, GroupLine)>,
    other_members: &mut BTreeMap<GroupId, u64>,
) -> Result<ImportCounts, Problem> {
    let mut ids = BTreeSet::from_iter(lines.iter().map(|(_, line)| UserId::from(&line.group)));
    ids.extend(lines.iter().flat_map(|(_, line)| line.members.iter().cloned()));
    let names = &Names::read(state, ids).await?;
    let mut counts = ImportCounts::default();
    for chunk in lines.chunks(CONCURRENCY) {
        let mut checks = Vec::new();
        for (_, line) in chunk {
            checks.push(check(state, line, names));
        }
        let mut writes = Vec::new();
        let mut result = Ok(());
        for ((number, line), checked) in chunk.iter().zip(join_all(checks).await) {
            let stored = match checked {
                Ok(stored) => stored,
                Err(problem) => {
                    result = Err(bad_line(*number, problem));
                    break;
                }
            };
            match stored.as_ref().map(|stored| stored.different_field(line)) {
                None => counts.groups += 1,
                Some(Some("members")) if !other_members.contains_key(&line.group) => {
                    other_members.insert(line.group.clone(), *number);
                }
                Some(field) => counts.count_existing(*number, field),
            }
            writes.push(async move {
                let written = match stored {
                    None => create(state, line, names).await,
                    Some(stored) => replace_suspended_owner(state, line, &stored).await,
                };
                written.map_err(|problem| bad_line(*number, problem))
            });
        }
        try_join_all(writes).await?;
        result?;
    }
    Ok(counts)
}

/// Checks that the group may be created or, if it exists already, that history may be imported into
/// it. Returns the group if it exists.
async fn check(
    state: &ApiState,
    line: &GroupLine,
    names: &Names<'_>,
) -> Result<Option<StoredGroup>, Problem> {
    let check_members =
        || line.members.iter().try_for_each(|user| names.check_user("members", user));
    match names.owners[&UserId::from(&line.group)] {
        NameOwner::Nobody => return check_members().map(|()| None),
        NameOwner::User(_) => return Err(invalid_field("groupId", "belongs to a user")),
        NameOwner::Group => {}
    }
    let stored = StoredGroup::read(state, &line.group, line.members.clone()).await?;
    let ConversationView { head, members, .. } = &stored.view;
    // A group's origin says who created it. If the origin is not recorded, any user may have
    // created the group. So before the group's first message is imported, check that it has exactly
    // the members that the line lists, and that none of them has more rights than the line gives
    // them.
    if stored.origin.is_none() && head.last_seq == Seq(0) {
        // A passive member is one whom a user added and who has not written since. An import never
        // adds passive members, so a group that has one does not match the line.
        let are_as_listed = members.iter().all(|(user, (member, _))| {
            !member.passive && (member.role == Role::Member || *user == line.members[0])
        });
        if !are_as_listed
            || !stored.has_members_of(line)
            || head.is_channel() != line.channel.is_some()
        {
            let reason = "belongs to a group with other members, roles or kind; choose another id";
            return Err(invalid_field("groupId", reason));
        }
        check_members()?;
    }
    Ok(Some(stored))
}

async fn create(state: &ApiState, line: &GroupLine, names: &Names<'_>) -> Result<(), Problem> {
    state.authenticator.names.reserve(&UserId::from(&line.group)).await?;
    let first_active = line.members.iter().find(|user| names.has_state(user, AccountState::Active));
    let members = BTreeSet::from_iter(line.members.iter().cloned());
    let command = Command::CreateGroup {
        group: line.group.clone(),
        name: line.name.clone(),
        owner: first_active.unwrap_or(&line.members[0]).clone(),
        members: members.clone(),
        history: HistoryVisibility::All,
        passive: false,
        custom: line.custom.clone(),
        channel: line.channel,
        origin: Some(GroupOrigin::Import),
        settings: Default::default(),
    };
    let proposed =
        state.propose_to_conversation(ConversationId::group(&line.group), &command).await?;
    if matches!(proposed.outcome, Outcome::Refused(Refusal::NameTaken)) {
        // The group may have been created by an earlier attempt of this command, or by a concurrent
        // import.
        let detail = "a group was created during the import; send the same lines again";
        return Err(Problem::new(ProblemCode::UnknownOutcome, detail));
    }
    require_accepted(&proposed.outcome)?;
    state.lists.add_group_to_lists(&line.group, &members, &Default::default()).await;
    Ok(())
}

/// Gives the group an active owner if its owner is suspended. This can happen when a newer export
/// of the other system is imported after an older one.
///
/// Does not change the roles of a group that is already in live use.
async fn replace_suspended_owner(
    state: &ApiState,
    line: &GroupLine,
    stored: &StoredGroup,
) -> Result<(), Problem> {
    if !stored.view.head.accepts_import() {
        return Ok(());
    }
    let preferred = line.members.iter().filter(|user| stored.is_member(user)).cloned().collect();
    ensure_active_owner(state, &line.group, preferred, &BTreeSet::new()).await
}

/// An existing group, with the membership state of the users who were passed to `read`.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredGroup {
    pub(super) view: ConversationView,
    /// The requested users who have left the group, or were removed or banned.
    pub(super) departed: BTreeMap<UserId, Departure>,
    origin: Option<GroupOrigin>,
    custom: Option<CustomData>,
}

impl StoredGroup {
    /// Reads a group linearizably. Fails if the group does not exist, was deleted, or was created
    /// by a user.
    pub(super) async fn read(
        state: &ApiState,
        group: &GroupId,
        users: Vec<UserId>,
    ) -> Result<Self, Problem> {
        let query = ReadGroup { group: group.clone(), users };
        let reason = match state.shards.query_with(Recency::Linearizable, query).await? {
            None => NO_SUCH_GROUP,
            Some(stored) if stored.view.head.deleted => DELETED_GROUP,
            Some(stored) if stored.origin == Some(GroupOrigin::User) => TAKEN_BY_USER,
            Some(stored) => return Ok(stored),
        };
        Err(invalid_field("groupId", reason))
    }

    pub(super) fn is_member(&self, user: &UserId) -> bool {
        self.view.members.contains_key(user)
    }

    fn has_members_of(&self, line: &GroupLine) -> bool {
        line.members.iter().all(|user| self.is_member(user))
            && self.view.member_count() == self.view.members.len()
    }

    fn different_field(&self, line: &GroupLine) -> Option<&'static str> {
        let head = &self.view.head;
        first_difference([
            ("kind", head.is_channel() == line.channel.is_some()),
            ("posting", head.channel.map(|it| it.posting) == line.channel),
            (
                "name",
                matches!(&head.kind, ConversationKind::Group { name, .. } if *name == line.name),
            ),
            ("custom", line.custom.is_none() || line.custom == self.custom),
            ("members", self.has_members_of(line)),
        ])
    }
}

/// A query that reads `group` as a [`StoredGroup`], with the membership state of `users`.
#[derive(Serialize, Deserialize)]
pub(super) struct ReadGroup {
    group: GroupId,
    users: Vec<UserId>,
}

impl Query for ReadGroup {
    const NAME: &'static str = "import_group";
    const IS_BACKGROUND: bool = true;
    type Output = Option<StoredGroup>;

    fn slot(&self) -> u16 {
        ConversationId::group(&self.group).slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let id = ConversationId::group(&self.group);
        let Some(view) = shard.view(id, &Vec::from_iter(&self.users))? else { return Ok(None) };
        let mut departed = BTreeMap::new();
        for user in self.users.iter().filter(|user| !view.members.contains_key(*user)) {
            let departure = shard.departure(id, user)?;
            departed.extend((departure != Departure::default()).then(|| (user.clone(), departure)));
        }
        let origin = shard.group_origin(&UserId::from(&self.group))?;
        Ok(Some(StoredGroup { view, departed, origin, custom: shard.group_custom(id)? }))
    }
}

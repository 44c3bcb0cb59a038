//! Applies a `members` line of an import, and makes sure that the imported group keeps an active
//! owner.

use std::collections::BTreeSet;

use api_types::groups::MemberLimitQuery;
use api_types::import::{ImportCounts, ImportedMembers};
use api_types::moderation::AfterQuery;
use chat::limits::MEMBERS_MAX;
use chat::{AccountState, Command, ConversationId, GroupId, Role, UserId};
use futures::future::try_join_all;
use proto::{Problem, ProblemCode};

use super::groups::StoredGroup;
use super::line::MembersLine;
use super::{CONCURRENCY, Names};
use crate::ApiState;
use crate::extract::{invalid_field, parse_user_id};
use crate::proposals::require_accepted;

/// Applies a `members` line, whose line number is `number`. Removals are applied before additions,
/// so that they free space in the group for the new members.
pub(super) async fn store(
    state: &ApiState,
    number: u64,
    mut line: MembersLine,
) -> Result<ImportCounts, Problem> {
    let group = &line.group;
    let stored =
        StoredGroup::read(state, group, line.add.union(&line.remove).cloned().collect()).await?;
    line.remove.retain(|user| stored.is_member(user));
    line.add.retain(|user| !stored.is_member(user));
    let names = Names::read(state, line.add.clone()).await?;
    let missing = line.add.len();
    line.add.retain(|user| !names.has_state(user, AccountState::Deleted));
    let names_deleted_user = line.add.len() < missing;
    let is_no_op = line.add.is_empty() && line.remove.is_empty();

    let mut counts = ImportCounts {
        added: line.add.len() as u64,
        removed: line.remove.len() as u64,
        ..ImportCounts::default()
    };
    if is_no_op || names_deleted_user {
        counts.count_existing(number, names_deleted_user.then_some("add"));
    }
    if is_no_op {
        return Ok(counts);
    }
    check(&line, &stored, &names)?;
    remove_members(state, &line, &stored).await.map_err(|it| it.with_field("remove"))?;
    if !line.add.is_empty() {
        let command =
            Command::AddMembers { by: group.into(), members: line.add.clone(), passive: false };
        propose(state, group, command).await.map_err(|it| it.with_field("add"))?;
        state.lists.add_group_to_lists(group, &line.add, &Default::default()).await;
        if stored.view.head.accepts_import() || !line.remove.is_empty() {
            ensure_active_owner(state, group, Vec::new(), &BTreeSet::new()).await?;
        }
    }
    Ok(counts)
}

/// Checks the line before any of it is applied. The caller has already dropped the users whose
/// membership the line would not change.
fn check(line: &MembersLine, stored: &StoredGroup, names: &Names<'_>) -> Result<(), Problem> {
    let group = &line.group;
    let head = &stored.view.head;
    let protected = |reason: String| {
        Problem::new(ProblemCode::InvalidLine, format!("{}{reason}", ImportedMembers::PROTECTED))
            .with_field("protect")
    };
    if line.protect && !head.accepts_import() {
        return Err(protected(format!(
            "the members of {group} would change, but it is in live use"
        )));
    }
    for user in &line.add {
        names.check_user("add", user)?;
        match stored.departed.get(user) {
            Some(departure) if departure.banned => {
                return Err(invalid_field(
                    "add",
                    format!(
                        "names {user}, who is banned from {group}; lift the ban, or leave them out"
                    ),
                ));
            }
            Some(_) if line.protect => {
                return Err(protected(format!(
                    "{user} would rejoin {group}, but has left it or was removed"
                )));
            }
            _ => {}
        }
    }
    if !head.is_channel()
        && stored.view.member_count() + line.add.len() > MEMBERS_MAX + line.remove.len()
    {
        let reason = format!(
            "takes {group} above {MEMBERS_MAX} members; import it as a channel with another id"
        );
        return Err(invalid_field("add", reason));
    }
    Ok(())
}

async fn remove_members(
    state: &ApiState,
    line: &MembersLine,
    stored: &StoredGroup,
) -> Result<(), Problem> {
    let group = &line.group;
    let is_owner = |user: &&UserId| stored.view.members[*user].0.role == Role::Owner;
    let (owners, others): (Vec<_>, Vec<_>) = line.remove.iter().partition(is_owner);
    if !owners.is_empty() {
        ensure_active_owner(state, group, Vec::new(), &line.remove).await?;
    }
    // Remove the owners last. If no member can take over from a channel's last owner, that owner
    // can leave only after all other members have left.
    for chunk in others.chunks(CONCURRENCY).chain(owners.chunks(CONCURRENCY)) {
        let mut removals = Vec::new();
        for &member in chunk {
            removals.push(propose(
                state,
                group,
                Command::RemoveMember { by: group.into(), member: member.clone() },
            ));
        }
        try_join_all(removals).await?;
    }
    Ok(())
}

/// Makes sure that the group has an active owner after the users in `leaving` have left, by
/// promoting an active member if necessary.
///
/// A member is active if their account is. The `preferred` members are tried first, and then all
/// members in id order. If no member is active and no owner remains, any member is picked. The
/// caller must have made a linearizable read of the group first.
pub(super) async fn ensure_active_owner(
    state: &ApiState,
    group: &GroupId,
    preferred: Vec<UserId>,
    leaving: &BTreeSet<UserId>,
) -> Result<(), Problem> {
    let id = ConversationId::group(group);
    if StoredGroup::read(state, group, Default::default()).await?.view.head.is_managed() {
        return Ok(()); // It never has an owner.
    }
    let mut owners = state.shards.members(id).await?;
    owners.retain(|user, member| member.role == Role::Owner && !leaving.contains(user));
    let has_owner = !owners.is_empty();
    if first_active(state, owners.into_keys().collect()).await?.is_some() {
        return Ok(());
    }
    let mut successor = first_active(state, preferred).await?;
    let mut any_member = None;
    let mut cursor = Some(AfterQuery { after: None });
    while let Some(after) = cursor.filter(|_| successor.is_none()) {
        let page = state
            .member_page(group.as_str(), None, &MemberLimitQuery { limit: None }, after)
            .await?;
        let members = page.members.iter().map(|member| parse_user_id("members", &member.user_id));
        let mut members = members.collect::<Result<Vec<_>, _>>()?;
        members.retain(|user| !leaving.contains(user));
        any_member = any_member.or(members.first().cloned());
        successor = first_active(state, members).await?;
        cursor = page.next.map(|after| AfterQuery { after: Some(after) });
    }
    match successor.or(any_member.filter(|_| !has_owner)) {
        Some(member) => {
            propose(state, group, Command::SetRole { by: group.into(), member, role: Role::Owner })
                .await
        }
        None => Ok(()),
    }
}

async fn first_active(state: &ApiState, users: Vec<UserId>) -> Result<Option<UserId>, Problem> {
    let names = Names::read(state, users.iter().cloned().collect()).await?;
    Ok(users.into_iter().find(|user| names.has_state(user, AccountState::Active)))
}

async fn propose(state: &ApiState, group: &GroupId, command: Command) -> Result<(), Problem> {
    require_accepted(
        &state.propose_to_conversation(ConversationId::group(group), &command).await?.outcome,
    )
}

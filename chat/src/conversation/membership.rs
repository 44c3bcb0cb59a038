//! Applies group commands: creation, membership, roles and renaming.
//!
//! These commands do not consume a message sequence number (seq). They are recorded in the
//! conversation's change log instead. Their position in the Raft log determines who may send and
//! see which messages. A change that is already in effect is accepted without being recorded, so
//! retries are harmless.
//!
//! For the commands that work differently in a channel, this module checks the permission and then
//! calls [`channel`] to do the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::change_log::{append_change, group_changed};
use super::result::{head_info, outcome_only, refused};
use super::succession::promote_successor;
use super::{channel, encryption};
use crate::change::ChangeKind;
use crate::command::{Command, GroupSettings, PrefetchedRows};
use crate::custom::CustomData;
use crate::digest::avatar_digest;
use crate::event::{ApplyResult, Event, MemberDeparture, OutboxOp, WriteSet};
use crate::id::{GroupId, UserId};
use crate::limits::{CHANNEL_BATCH_MAX, MEMBERS_MAX};
use crate::number::{ChangeNumber, Timestamp};
use crate::outcome::{Outcome, Refusal};
use crate::permission::{Permission, Permissions, RolePermissions};
use crate::slot::ConversationId;
use crate::state::{
    Adder, ChannelHead, Conversation, ConversationHead, ConversationKind, Departure,
    HistoryVisibility, ListTarget, Member, Posting, Role,
};

/// The arguments of a group creation.
pub(super) struct NewGroup<'a> {
    pub(super) group: &'a GroupId,
    pub(super) name: &'a str,
    pub(super) owner: &'a UserId,
    pub(super) members: &'a BTreeSet<UserId>,
    pub(super) history: HistoryVisibility,
    pub(super) passive: bool,
    pub(super) custom: Option<CustomData>,
    pub(super) channel: Option<Posting>,
    pub(super) settings: &'a GroupSettings,
}

impl<'a> NewGroup<'a> {
    /// Borrows the arguments of a [`Command::CreateGroup`].
    pub(super) fn from_command(command: &'a Command) -> Self {
        let Command::CreateGroup {
            group,
            name,
            owner,
            members,
            history,
            passive,
            custom,
            channel,
            settings,
            ..
        } = command
        else {
            unreachable!("the caller matched the command")
        };
        Self {
            group,
            name,
            owner,
            members,
            history: *history,
            passive: *passive,
            custom: custom.clone(),
            channel: *channel,
            settings,
        }
    }
}

pub(super) fn create_group(
    state: &mut Option<Conversation>,
    id: ConversationId,
    at: Timestamp,
    new: &NewGroup<'_>,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    if id != ConversationId::group(new.group) {
        return refused(Refusal::WrongConversation);
    }
    if state.is_some() || prefetched.name_taken {
        return refused(Refusal::NameTaken);
    }
    let member =
        |role| Member { passive: new.passive && role != Role::Owner, ..Member::initial(role) };
    let members = new.members.iter().map(|user| (user.clone(), member(Role::Member)));
    let mut members: BTreeMap<_, _> = members.collect();
    let is_managed = new.owner.as_str() == new.group.as_str();
    if !is_managed {
        members.insert(new.owner.clone(), member(Role::Owner));
    }
    let group = new.group.clone();
    let name = new.name.to_owned();
    let kind = ConversationKind::Group { group, name, history: new.history };
    let member_count = members.len() as u64;
    let membership_epoch = ChannelHead::FIRST_EPOCH;
    let channel =
        new.channel.map(|posting| ChannelHead { member_count, membership_epoch, posting });
    let managed = is_managed.then(RolePermissions::default);
    let mut head = ConversationHead { channel, managed, ..ConversationHead::new(kind, at) };
    if let Err(refusal) = check_settings(&head, new.owner, new.settings) {
        return refused(refusal);
    }
    let settings_writes = apply_settings(&mut head, new.settings.clone());
    let member_ids: BTreeSet<_> = members.keys().cloned().collect();
    let by = new.passive.then_some(new.owner);
    let outbox = add_to_list_ops(id, new.group, head.is_channel(), &member_ids, by);
    let outcome = Outcome::Accepted(head_info(&head));
    let sender_states = BTreeMap::new();
    let cursors = BTreeMap::new();
    let member_histories = BTreeMap::new();
    *state =
        Some(Conversation::from_parts(head, members, sender_states, cursors, member_histories));
    ApplyResult {
        outcome,
        event: Some(Event::GroupCreated),
        writes: WriteSet {
            head: true,
            members: member_ids,
            group_custom: new.custom.clone(),
            ..settings_writes
        },
        outbox,
    }
}

pub(super) fn add_members(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    by: &UserId,
    members: &BTreeSet<UserId>,
    passive: bool,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    if let Err(refusal) = conversation.authorize(by, Permission::Invite) {
        return refused(refusal);
    }
    if conversation.head.is_channel() && members.len() > CHANNEL_BATCH_MAX {
        return refused(Refusal::TooManyMembers { limit: CHANNEL_BATCH_MAX as u64 });
    }
    let new: BTreeSet<_> =
        members.iter().filter(|user| !conversation.members.contains_key(*user)).cloned().collect();
    if new.is_empty() {
        return outcome_only(Outcome::Accepted(head_info(&conversation.head)));
    }
    match new.iter().try_for_each(|user| prefetched.departure(user).check_addable(passive)) {
        Ok(()) => admit(conversation, id, at, by, new, passive, prefetched),
        Err(refusal) => refused(refusal),
    }
}

/// Adds the users in `new` as members, unless that exceeds the group's member limit. The caller has
/// checked that `by` may add them.
pub(super) fn admit(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    by: &UserId,
    new: BTreeSet<UserId>,
    passive: bool,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    let ConversationKind::Group { group, .. } = &conversation.head.kind else {
        unreachable!("authorize only passes for groups")
    };
    let is_channel = conversation.head.is_channel();
    let outbox = add_to_list_ops(id, group, is_channel, &new, passive.then_some(by));
    let returning = new.iter().filter(|user| prefetched.departures.contains_key(*user));
    let departures = returning.map(|user| (user.clone(), Departure::default())).collect();
    let mut applied = if conversation.head.is_channel() {
        channel::admit(conversation, new, passive, outbox)
    } else {
        admit_to_group(conversation, id, at, by, new, passive, outbox)
    };
    if matches!(applied.outcome, Outcome::Accepted(_)) {
        applied.writes.departures = departures;
    }
    applied
}

fn admit_to_group(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    by: &UserId,
    new: BTreeSet<UserId>,
    passive: bool,
    outbox: Vec<OutboxOp>,
) -> ApplyResult {
    let limit = encryption::members_max(&conversation.head);
    if conversation.members.len() + new.len() > limit {
        return refused(Refusal::TooManyMembers { limit: limit as u64 });
    }
    let change =
        append_change(conversation, id, at, by, ChangeKind::Added { members: new.clone() });
    let joined_at = conversation.head.last_seq;
    let joined_change = change.number;
    let member = Member { joined_at, joined_change, passive, ..Member::initial(Role::Member) };
    conversation.members.extend(new.iter().map(|user| (user.clone(), member)));
    // Promote a member if the group has no owner. This happens when the backend adds members to a
    // group that everyone had left.
    promote_successor(conversation, Role::Member);
    conversation.progress.members_changed(&conversation.members);
    assert!(conversation.members.len() <= MEMBERS_MAX && outbox.len() == new.len());
    group_changed(change, new, outbox)
}

/// Removes `user`, if `by` has `permission`. Removing another admin or owner requires
/// `Permission::SetRoles` instead.
pub(super) fn remove_member(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    by: &UserId,
    user: &UserId,
    permission: Permission,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    let required = match conversation.members.get(user) {
        Some(member) if member.role > Role::Member && by != user => Permission::SetRoles,
        Some(_) | None => permission,
    };
    if let Err(refusal) = conversation.authorize(by, required) {
        return refused(refusal);
    }
    if conversation.head.is_channel() {
        return channel::remove_member(conversation, id, at, by, user, prefetched);
    }
    let Some(member) = conversation.members.remove(user) else {
        // The user is not a member. If they left by themselves, still record the removal, unless
        // one is recorded already. The record keeps them from rejoining with any invitation created
        // so far.
        let before = prefetched.departure(user);
        if before.left && before.removed == ChangeNumber(0) {
            let kind = ChangeKind::Removed { member: user.clone(), promoted: None };
            let change = append_change(conversation, id, at, by, kind);
            encryption::require_rekey(&mut conversation.head);
            let after = Departure { removed: change.number, ..before };
            let mut applied = group_changed(change, BTreeSet::new(), Vec::new());
            applied.writes.departures.insert(user.clone(), after);
            return applied;
        }
        return outcome_only(Outcome::Accepted(head_info(&conversation.head)));
    };
    let promoted = promote_successor(conversation, Role::Member);
    conversation.progress.members_changed(&conversation.members);
    let members = promoted.iter().chain([user]).cloned().collect();
    assert!(!conversation.is_member(user), "a removed user is not a member");
    let kind = ChangeKind::Removed { member: user.clone(), promoted };
    let outbox = vec![OutboxOp::RemoveFromList { user: user.clone(), conversation: id }];
    let change = append_change(conversation, id, at, by, kind);
    encryption::require_rekey(&mut conversation.head);
    let progress = conversation.user_progress(user);
    let joined_at = member.joined_at;
    let delivered = progress.delivered.max(joined_at);
    let read = progress.public_read.max(joined_at);
    let stored = Departure::after_removal(by == user, change.number);
    let mut applied = group_changed(Arc::clone(&change), members, outbox);
    applied.writes.departures.insert(user.clone(), stored);
    let user = user.clone();
    let watermarks = conversation.watermarks();
    let departure = MemberDeparture { change, user, delivered, read, watermarks };
    ApplyResult { event: Some(Event::MemberLeft(Box::new(departure))), ..applied }
}

/// Deletes a group. The deletion is not recorded in the change log, because no member is left to
/// read it.
///
/// A channel is removed from its members' conversation lists later, in [`channel::purge_members`].
pub(super) fn delete_group(
    conversation: &mut Conversation,
    id: ConversationId,
    by: &UserId,
) -> ApplyResult {
    if let Err(refusal) = conversation.authorize(by, Permission::Destroy) {
        return refused(refusal);
    }
    let cleared =
        GroupSettings { permissions: None, tags: Some(BTreeSet::new()), avatar: Some(Vec::new()) };
    let WriteSet { tags, group_avatar, .. } = apply_settings(&mut conversation.head, cleared);
    let mut applied = delete(conversation, id);
    (applied.writes.tags, applied.writes.group_avatar) = (tags, group_avatar);
    applied.writes.group_custom = CustomData::parse("{}").ok();
    applied
}

/// Removes all members of a conversation of any kind, and makes all its messages due for expiry.
pub(super) fn delete(conversation: &mut Conversation, id: ConversationId) -> ApplyResult {
    let members: BTreeSet<_> = std::mem::take(&mut conversation.members).into_keys().collect();
    conversation.progress.members_changed(&conversation.members);
    conversation.head.deleted = true;
    conversation.head.retention_spans.clear();
    if let ConversationKind::Group { name, .. } = &mut conversation.head.kind {
        name.clear();
    }
    let remove = |user: &UserId| OutboxOp::RemoveFromList { user: user.clone(), conversation: id };
    let is_channel = conversation.head.is_channel();
    ApplyResult {
        outcome: Outcome::Accepted(head_info(&conversation.head)),
        outbox: members.iter().filter(|_| !is_channel).map(remove).collect(),
        event: Some(Event::GroupDeleted { members: members.clone() }),
        writes: WriteSet { head: true, retention: true, members, ..WriteSet::default() },
    }
}

/// Sets a group's name, custom data and settings. The change log records `Renamed` if the name
/// changed, and otherwise `Updated` if the settings changed.
pub(super) fn update(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    by: &UserId,
    name: Option<String>,
    custom: Option<CustomData>,
    settings: GroupSettings,
) -> ApplyResult {
    let checked = conversation.authorize(by, Permission::Update);
    if let Err(refusal) = checked.and_then(|()| check_settings(&conversation.head, by, &settings)) {
        return refused(refusal);
    }
    let WriteSet { head: has_new_settings, tags, group_avatar, .. } =
        apply_settings(&mut conversation.head, settings);
    let ConversationKind::Group { name: current, .. } = &mut conversation.head.kind else {
        unreachable!("nobody may update a direct conversation")
    };
    let kind = match name.filter(|name| *name != *current) {
        Some(name) => {
            current.clone_from(&name);
            Some(ChangeKind::Renamed { name })
        }
        None => has_new_settings.then_some(ChangeKind::Updated),
    };
    let mut applied = match kind.map(|kind| append_change(conversation, id, at, by, kind)) {
        Some(change) => group_changed(change, BTreeSet::new(), Vec::new()),
        None => outcome_only(Outcome::Accepted(head_info(&conversation.head))),
    };
    applied.writes = WriteSet { group_custom: custom, tags, group_avatar, ..applied.writes };
    applied
}

/// Checks that the group can have these settings. Some settings can be changed only by the backend;
/// for those, also checks that `by` is the backend.
fn check_settings(
    head: &ConversationHead,
    by: &UserId,
    GroupSettings { permissions, tags, .. }: &GroupSettings,
) -> Result<(), Refusal> {
    let is_refused = (permissions.is_some() || tags.is_some()) && !head.is_backend(by)
        || permissions.is_some() && !head.is_managed()
        || tags.as_ref().is_some_and(|tags| !tags.is_empty()) && head.is_channel();
    if is_refused { Err(Refusal::NotAllowed) } else { Ok(()) }
}

/// Stores the settings in `head`, and returns the rows that this has changed.
fn apply_settings(head: &mut ConversationHead, settings: GroupSettings) -> WriteSet {
    let mut writes = WriteSet::default();
    if let Some(RolePermissions { member, admin }) = settings.permissions {
        let grantable = |given: Permissions| Permissions::of(&Vec::from_iter(given.grantable()));
        let new = Some(RolePermissions { member: grantable(member), admin: grantable(admin) });
        writes.head = std::mem::replace(&mut head.managed, new) != new;
    }
    if let Some(tags) = settings.tags {
        writes.tags = head.tags.symmetric_difference(&tags).cloned().collect();
        head.tags = tags;
    }
    if let Some(image) = settings.avatar {
        let digest = (!image.is_empty()).then(|| avatar_digest(&image));
        writes.group_avatar =
            (std::mem::replace(&mut head.avatar, digest) != digest).then_some(image);
    }
    writes.head |= !writes.tags.is_empty() || writes.group_avatar.is_some();
    writes
}

/// Sets a member's role. The last owner cannot be demoted, because nobody could set roles any more. A
/// managed group cannot get an owner.
pub(super) fn set_role(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    by: &UserId,
    user: &UserId,
    role: Role,
) -> ApplyResult {
    if let Err(refusal) = conversation.authorize(by, Permission::SetRoles) {
        return refused(refusal);
    }
    let owners = conversation.members.values().filter(|member| member.role == Role::Owner).count();
    let is_full = conversation.owner_and_admin_count() >= MEMBERS_MAX;
    let Some(member) = conversation.members.get_mut(user) else {
        return refused(Refusal::NoSuchUser);
    };
    if member.role == role {
        return outcome_only(Outcome::Accepted(head_info(&conversation.head)));
    }
    let would_have_owner = role == Role::Owner || owners > usize::from(member.role == Role::Owner);
    // Refuse if the new role would give a managed group an owner, or leave any other group without
    // one. For example, if a channel's owner was deleted, the channel must get a new owner before
    // anyone can be made an admin.
    let needs_owner = !conversation.head.is_managed();
    if would_have_owner != needs_owner {
        return refused(Refusal::NotAllowed);
    }
    // Refuse to promote an ordinary member if there are already `MEMBERS_MAX` owners and admins.
    // This can happen only in a channel, because any other group has at most `MEMBERS_MAX` members
    // in total.
    if member.role == Role::Member && is_full {
        return refused(Refusal::TooManyMembers { limit: MEMBERS_MAX as u64 });
    }
    member.role = role;
    let change =
        append_change(conversation, id, at, by, ChangeKind::RoleSet { member: user.clone(), role });
    group_changed(change, [user.clone()].into(), Vec::new())
}

/// Returns the operations that add a group to the conversation lists of `users`. `by` is the user
/// who adds them, or `None` if they asked to join or the application added them.
fn add_to_list_ops(
    conversation: ConversationId,
    group: &GroupId,
    is_channel: bool,
    users: &BTreeSet<UserId>,
    by: Option<&UserId>,
) -> Vec<OutboxOp> {
    let add = |user: &UserId| OutboxOp::AddToList {
        user: user.clone(),
        conversation,
        to: ListTarget::Group(group.clone()),
        adder: by.filter(|by| *by != user).map(|by| Adder::new(by, is_channel)),
    };
    users.iter().map(add).collect()
}

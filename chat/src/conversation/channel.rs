//! Implements channels: groups in which the number of rows that a command reads or writes does not
//! grow with the number of members or authors (decisions 0071 and 0098).
//!
//! Every member has a [`ChannelMember`] row outside the [`Conversation`], whose `members` field
//! holds only the owners and admins. The caller prefetches the rows of the users that a command
//! names. [`load_members`] adds those users to `members`, so that the rules for groups apply
//! unchanged, and [`unload_members`] removes the ordinary members again after the command.
//!
//! [`channel_authors`](super::channel_authors) does the same with the rows of the users who write
//! in the channel.
//!
//! Joining and leaving append nothing to the change log, because every member would receive that
//! change. They advance [`ChannelHead::membership_epoch`] instead.

use std::collections::BTreeSet;

use super::change_log::{append_change, group_changed};
use super::result::{head_info, outcome_only, refused};
use super::succession::{promote_successor, successors};
use crate::change::ChangeKind;
use crate::command::{CleanupCommand, Command, PrefetchedRows};
use crate::event::{ApplyResult, Event, OutboxOp, WriteSet};
use crate::id::{DeviceId, UserId};
use crate::limits::{CHANNEL_BATCH_MAX, CHANNEL_MEMBERS_MAX, MENTIONS_MAX};
use crate::number::{ChangeNumber, Seq, Timestamp};
use crate::outcome::{CommitInfo, Outcome, Refusal};
use crate::slot::ConversationId;
use crate::state::{
    ChannelHead, ChannelMember, Conversation, ConversationHead, Departure, Member, Role,
};

impl Conversation {
    /// Returns the users whose [channel member rows](PrefetchedRows::channel_members) must be
    /// prefetched for `command`. There are none unless this is a channel.
    pub fn channel_members_to_prefetch<'a>(&'a self, command: &'a Command) -> BTreeSet<&'a UserId> {
        let with_successor = |user: &'a UserId| {
            let is_owner = self.members.get(user).is_some_and(|member| member.role == Role::Owner);
            let admins = self.members.iter().filter(|(_, member)| member.role == Role::Admin);
            is_owner
                .then(|| successors(admins).into_iter().next())
                .flatten()
                .into_iter()
                .chain([user])
        };
        match command {
            _ if !self.head.is_channel() => BTreeSet::new(),
            Command::Send(send) => {
                send.body.mentions.iter().take(MENTIONS_MAX).chain([&send.sender]).collect()
            }
            Command::Change(change) => {
                let mentions = change.op.metadata().and_then(|it| it.mentions.as_ref());
                mentions.into_iter().flatten().take(MENTIONS_MAX).chain([&change.by]).collect()
            }
            Command::AddMembers { by, members, .. } => {
                members.iter().take(CHANNEL_BATCH_MAX).chain([by]).collect()
            }
            Command::RemoveMember { by, member } => with_successor(member).chain([by]).collect(),
            Command::SetBan { by, user, .. } | Command::SetRole { by, member: user, .. } => {
                [by, user].into()
            }
            Command::AcceptInvitation { user, inviter, .. } => [user, inviter].into(),
            Command::Confirm { user, .. }
            | Command::ConfirmChanges { user, .. }
            | Command::ClearHistory { user, .. }
            | Command::MarkUnread { user, .. }
            | Command::ConfirmInBackground { user, .. }
            | Command::RevokeInvitation { by: user, .. }
            | Command::DeleteGroup { by: user }
            | Command::UpdateGroup { by: user, .. }
            | Command::SetRetention { by: user, .. } => [user].into(),
            Command::Cleanup(CleanupCommand::LeaveChannel { user }) => {
                with_successor(user).collect()
            }
            Command::Cleanup(CleanupCommand::PurgeMembers { members }) => {
                members.iter().take(CHANNEL_BATCH_MAX).collect()
            }
            Command::CreateGroup { .. }
            | Command::Import { .. }
            | Command::ImportReaction { .. }
            | Command::SetBlock { .. }
            | Command::Cleanup(_)
            | Command::MarkExpired { .. }
            | Command::Expire { .. } => BTreeSet::new(),
        }
    }

    pub(super) fn owner_and_admin_count(&self) -> usize {
        self.members.values().filter(|member| is_owner_or_admin(member)).count()
    }
}

fn is_owner_or_admin(member: &Member) -> bool {
    member.role >= Role::Admin
}

fn channel_head(head: &mut ConversationHead) -> &mut ChannelHead {
    head.channel.as_mut().expect("the caller has checked that this is a channel")
}

/// Adds the prefetched members to the channel's in-memory state, for the duration of one command.
pub(super) fn load_members(conversation: &mut Conversation, prefetched: &PrefetchedRows) {
    if !conversation.head.deleted {
        let members = prefetched.channel_members.iter();
        conversation.members.extend(members.map(|(user, row)| (user.clone(), row.member)));
    }
}

/// Calls `read` with the conversation in the state that a command would see. For a channel, that
/// state includes the prefetched members.
pub(super) fn with_members<T>(
    conversation: &mut Conversation,
    prefetched: &PrefetchedRows,
    read: impl FnOnce(&Conversation) -> T,
) -> T {
    if !conversation.head.is_channel() {
        return read(conversation);
    }
    load_members(conversation, prefetched);
    let result = read(conversation);
    conversation.members.retain(|_, member| is_owner_or_admin(member));
    result
}

/// Removes the ordinary members from the channel's in-memory state after a command, and lists the
/// member rows that the command changed.
pub(super) fn unload_members(
    conversation: &mut Conversation,
    prefetched: &PrefetchedRows,
    applied: &mut ApplyResult,
) {
    let writes = &mut applied.writes;
    if applied.event == Some(Event::GroupCreated) {
        let added = writes.members.iter().cloned().collect();
        applied.event = Some(Event::ChannelMembers { added, removed: Vec::new(), promotion: None });
    }
    // The member rows of a deleted channel stay until they are purged.
    if !conversation.head.deleted {
        for user in std::mem::take(&mut writes.members) {
            let before = prefetched.channel_members.get(&user);
            let confirmed = writes.channel_members.get(&user).and_then(Option::as_ref);
            let read = confirmed.or(before).map_or(Seq(0), |row| row.read);
            let after =
                conversation.members.get(&user).map(|&member| ChannelMember { member, read });
            if before.into_iter().chain(&after).any(|row| is_owner_or_admin(&row.member)) {
                writes.members.insert(user.clone());
            }
            writes.channel_members.insert(user, after);
        }
    }
    conversation.members.retain(|_, member| is_owner_or_admin(member));
    if !writes.members.is_empty() {
        conversation.progress.members_changed(&conversation.members);
    }
}

/// Adds the users in `new` as ordinary members, unless that would exceed the channel's member
/// limit. `passive` is the value of [`Member::passive`] for all of them.
pub(super) fn admit(
    conversation: &mut Conversation,
    new: BTreeSet<UserId>,
    passive: bool,
    outbox: Vec<OutboxOp>,
) -> ApplyResult {
    let owners_and_admins = conversation.owner_and_admin_count() as u64;
    let channel = channel_head(&mut conversation.head);
    let member_count = channel.member_count + new.len() as u64;
    if member_count > CHANNEL_MEMBERS_MAX as u64 + owners_and_admins {
        return refused(Refusal::TooManyMembers { limit: CHANNEL_MEMBERS_MAX as u64 });
    }
    channel.member_count = member_count;
    channel.membership_epoch = channel.membership_epoch.next();
    let head = &conversation.head;
    let joined_at = head.last_seq;
    let joined_change = head.last_change.next();
    let member = Member { joined_at, joined_change, passive, ..Member::initial(Role::Member) };
    conversation.members.extend(new.iter().map(|user| (user.clone(), member)));
    let added = new.iter().cloned().collect();
    ApplyResult {
        outcome: Outcome::Accepted(head_info(head)),
        event: Some(Event::ChannelMembers { added, removed: Vec::new(), promotion: None }),
        writes: WriteSet { head: true, members: new, ..WriteSet::default() },
        outbox,
    }
}

/// Removes `user`, unless that would leave other members without an owner. The caller has checked
/// that `by` may remove them.
pub(super) fn remove_member(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    by: &UserId,
    user: &UserId,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    let Some(member) = conversation.members.get(user) else {
        let mut applied = outcome_only(Outcome::Accepted(head_info(&conversation.head)));
        // The user is not a member. If they left the channel and have no removal on record yet,
        // still record this removal. The record prevents the user from rejoining with an earlier
        // invitation.
        let before = prefetched.departure(user);
        if before.left && before.removed == ChangeNumber(0) {
            let channel = channel_head(&mut conversation.head);
            channel.membership_epoch = channel.membership_epoch.next();
            let after = Departure { removed: channel.membership_epoch, ..before };
            applied.writes.departures.insert(user.clone(), after);
            applied.writes.head = true;
        }
        return applied;
    };
    let has_no_successor = member.role == Role::Owner && conversation.owner_and_admin_count() == 1;
    if has_no_successor && channel_head(&mut conversation.head).member_count > 1 {
        return refused(Refusal::LastOwner);
    }
    end_membership(conversation, id, at, by, user)
}

/// Removes a user, even if the channel then has no owner.
pub(super) fn remove_even_last_owner(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    user: &UserId,
) -> ApplyResult {
    match (conversation.head.is_channel(), conversation.is_member(user)) {
        (false, _) => refused(Refusal::NotAllowed),
        (true, false) => outcome_only(Outcome::Accepted(head_info(&conversation.head))),
        (true, true) => end_membership(conversation, id, at, user, user),
    }
}

/// Removes a member. If they were the last owner, an admin is promoted, and the promotion is
/// recorded in the change log.
fn end_membership(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    by: &UserId,
    user: &UserId,
) -> ApplyResult {
    conversation.members.remove(user);
    let channel = channel_head(&mut conversation.head);
    channel.member_count -= 1;
    channel.membership_epoch = channel.membership_epoch.next();
    let departure = Departure::after_removal(by == user, channel.membership_epoch);
    let mut applied = outcome_only(Outcome::Accepted(head_info(&conversation.head)));
    let mut promotion = None;
    if let Some(member) = promote_successor(conversation, Role::Admin) {
        let kind = ChangeKind::RoleSet { member: member.clone(), role: Role::Owner };
        let change = promotion.insert(append_change(conversation, id, at, by, kind));
        applied = group_changed(change.clone(), [member].into(), Vec::new());
    }
    applied.writes.head = true;
    applied.writes.members.insert(user.clone());
    applied.writes.departures.insert(user.clone(), departure);
    applied.outbox.push(OutboxOp::RemoveFromList { user: user.clone(), conversation: id });
    let removed = vec![user.clone()];
    applied.event = Some(Event::ChannelMembers { added: Vec::new(), removed, promotion });
    applied
}

/// Deletes the remaining member rows of `members` from a deleted channel, and removes the channel
/// from those users' conversation lists.
pub(super) fn purge_members(
    conversation: &mut Conversation,
    id: ConversationId,
    mut members: BTreeSet<UserId>,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    if !conversation.head.is_channel() || !conversation.head.deleted {
        return refused(Refusal::NotAllowed);
    }
    members.retain(|user| prefetched.channel_members.contains_key(user));
    channel_head(&mut conversation.head).member_count -= members.len() as u64;
    let mut applied = outcome_only(Outcome::Accepted(head_info(&conversation.head)));
    applied.writes.head = !members.is_empty();
    // The channel stays in the retention index until its last member row is deleted, so its index
    // entry may need an update whenever member rows are deleted.
    applied.writes.retention = !members.is_empty();
    for user in members {
        applied.outbox.push(OutboxOp::RemoveFromList { user: user.clone(), conversation: id });
        applied.writes.channel_members.insert(user, None);
    }
    applied
}

/// Applies a device's delivery or read confirmation to a channel. If `is_read` is true, advances
/// the member's read marker. A confirmation of delivery alone stores nothing.
pub(super) fn confirm(
    head: &ConversationHead,
    user: &UserId,
    device: DeviceId,
    seq: Seq,
    is_read: bool,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    let before = *prefetched.channel_members.get(user).expect("every member has a row");
    let read = if is_read { before.read.max(seq) } else { before.read };
    let info = CommitInfo { seq, delivered: read.max(seq), read, ..head_info(head) };
    let mut applied = outcome_only(Outcome::Accepted(info));
    if read > before.read {
        applied.writes.channel_members.insert(user.clone(), Some(ChannelMember { read, ..before }));
        applied.event = Some(Event::ChannelRead { user: user.clone(), device, read });
    }
    applied
}

//! Chooses a new owner for a group that has lost its last one.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::id::UserId;
use crate::state::{Conversation, Member, Role};

/// If a group that is not managed has no owner left, promotes the first of the [`successors`] to
/// owner. Only members with at least the `eligible` role are considered.
pub(super) fn promote_successor(conversation: &mut Conversation, eligible: Role) -> Option<UserId> {
    let members = &mut conversation.members;
    if conversation.head.is_managed() || members.values().any(|member| member.role == Role::Owner) {
        return None;
    }
    let candidates = members.iter().filter(|(_, member)| member.role >= eligible);
    let user = successors(candidates).into_iter().next()?.clone();
    members.get_mut(&user)?.role = Role::Owner;
    Some(user)
}

/// Returns the candidates to succeed the last owner, in order of precedence: the highest role
/// first, then the earliest to join, then the lowest id.
pub fn successors<'a>(
    candidates: impl Iterator<Item = (&'a UserId, &'a Member)>,
) -> Vec<&'a UserId> {
    let ranks = candidates.map(|(user, member)| (Reverse(member.role), member.joined_change, user));
    ranks.collect::<BTreeSet<_>>().into_iter().map(|(_, _, user)| user).collect()
}

//! Counts the bytes that each user stores in a conversation, for their storage quota (decision
//! 0065).
//!
//! The count is exact. It is reported to the user's shard through the outbox, but only once it has
//! changed by at least [`USAGE_STEP_BYTES_MIN`](crate::limits::USAGE_STEP_BYTES_MIN), so most messages cause no report.
//!
//! A send saves the count in the sending device's [`SenderState`](crate::SenderState). It rewrites
//! that row anyway, so the count costs no extra write. Every other command saves the count in the
//! user's usage row. The count can therefore have several stored copies, and the newest is used
//! when the conversation is loaded.

use crate::change::{ChangeKind, ChangeWriteSet, MessageWithPatch};
use crate::command::PrefetchedRows;
use crate::event::{ApplyResult, Event, OutboxOp};
use crate::id::UserId;
use crate::limits::{GROUP_OVERHEAD_BYTES, ROW_OVERHEAD_BYTES};
use crate::message::Body;
use crate::number::Timestamp;
use crate::slot::ConversationId;
use crate::state::{Conversation, Role};
use crate::usage::UsageReport;

/// Charges users for the bytes that an applied command stored, refunds the bytes that it erased,
/// and adds the resulting rows and reports to `applied`.
///
/// `payer` is charged for new members, bans and custom data. When a user joins by invitation, that
/// user is the payer. If the inviter paid instead, the invitee could use up the inviter's quota by
/// joining and leaving repeatedly.
pub(super) fn update_usage(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    payer: Option<&UserId>,
    prefetched: &PrefetchedRows,
    applied: &mut ApplyResult,
) {
    let added = added_bytes(prefetched, applied);
    let ApplyResult { writes, outbox, event, .. } = applied;
    let mut adjust = |user: &UserId, charge: u64, refund: u64| {
        let usage = match conversation.usage.get_mut(user) {
            Some(usage) => usage,
            None => conversation.usage.entry(user.clone()).or_default(),
        };
        let bytes = usage.current.bytes.saturating_add(charge).saturating_sub(refund);
        let changed_at = at.max(Timestamp(usage.current.changed_at.0.saturating_add(1)));
        usage.current = UsageReport { bytes, changed_at };
        if usage.is_report_due() {
            usage.reported = bytes;
            let user = user.clone();
            let report = usage.current;
            outbox.push(OutboxOp::ReportUsage { user, conversation: id, report });
        }
        *usage
    };
    if let Some(message) = &writes.message {
        let usage = adjust(&message.sender, ROW_OVERHEAD_BYTES + content_bytes(&message.body), 0);
        let sender_state = conversation.sender_states.get_mut(&message.device);
        sender_state.expect("a message has a sender state").usage = usage;
        return;
    }
    // A member history is written when a device is removed. That device's sender state may have
    // held the newest copy of the user's usage, so also write the user's usage row. Otherwise that
    // copy would be lost.
    writes.usage.extend(writes.member_history.clone());
    let mut adjust_row = |user: &UserId, charge: u64, refund: u64| {
        if charge != refund && !conversation.head.is_backend(user) {
            adjust(user, charge, refund);
            writes.usage.insert(user.clone());
        }
    };
    // The owner is charged for a new group. A managed group has no owner, so nobody is charged for
    // it.
    if matches!(event, Some(Event::GroupCreated))
        && let Some((owner, _)) =
            conversation.members.iter().find(|(_, member)| member.role == Role::Owner)
    {
        let custom = writes.group_custom.as_ref().map_or(0, |custom| custom.as_str().len());
        let rows = conversation.members.len() as u64 * ROW_OVERHEAD_BYTES;
        adjust_row(owner, GROUP_OVERHEAD_BYTES + rows + custom as u64, 0);
    }
    if let Some(payer) = payer {
        adjust_row(payer, added, 0);
    }
    if let Some(written) = &writes.change {
        adjust_row(payer.unwrap_or(&written.change.by), change_bytes(written), 0);
        if let (Some(_), Some(target)) = (&written.erased_message, &prefetched.target) {
            adjust_row(&target.message.sender, 0, erasable_bytes(target));
        }
    }
    if writes.expired.is_some() {
        let mut refunds = std::collections::BTreeMap::<&UserId, u64>::new();
        for expiring in &prefetched.expiring {
            *refunds.entry(&expiring.message.sender).or_default() += erasable_bytes(expiring);
        }
        refunds.into_iter().for_each(|(user, refund)| adjust_row(user, 0, refund));
    }
}

/// Returns the bytes that a command adds to a group without recording a change.
///
/// These are the rows of new channel members, the row that bans a user who was never a member, the
/// growth of the custom data, and an avatar.
fn added_bytes(prefetched: &PrefetchedRows, applied: &ApplyResult) -> u64 {
    let is_new = |user: &&UserId| !prefetched.departures.contains_key(*user);
    let rows = match &applied.event {
        Some(Event::ChannelMembers { added, .. }) => added.len(),
        Some(_) => 0,
        None => applied.writes.departures.keys().filter(is_new).count(),
    };
    let custom = applied.writes.group_custom.as_ref().map_or(0, |custom| custom.as_str().len());
    let avatar = applied.writes.group_avatar.as_ref().map_or(0, Vec::len);
    let content = custom.saturating_sub(prefetched.group_custom_bytes) + avatar;
    rows as u64 * ROW_OVERHEAD_BYTES + content as u64
}

fn content_bytes(body: &Body) -> u64 {
    (body.byte_len() + body.mentions.iter().map(|user| user.as_str().len()).sum::<usize>()) as u64
}

/// The bytes that deleting or expiring a message frees. The overhead of its rows is not refunded.
fn erasable_bytes(stored: &MessageWithPatch) -> u64 {
    content_bytes(&stored.message.body) + stored.patch.edit_bytes
}

/// Returns the bytes to charge for a change.
///
/// A deletion costs nothing, because deleting must never raise a user's usage. There is at most one
/// deletion per message, so these free rows are bounded.
fn change_bytes(written: &ChangeWriteSet) -> u64 {
    match &written.change.kind {
        ChangeKind::Deleted { .. } => 0,
        ChangeKind::Edited { text: Some(text), metadata, .. } => {
            let text_bytes = if written.keeps_text { 0 } else { text.len() };
            ROW_OVERHEAD_BYTES + (text_bytes + metadata.byte_len()) as u64
        }
        ChangeKind::Reacted { reaction: text, .. } | ChangeKind::Renamed { name: text } => {
            ROW_OVERHEAD_BYTES + text.len() as u64
        }
        ChangeKind::Added { members } => ROW_OVERHEAD_BYTES * (1 + members.len() as u64),
        _ => ROW_OVERHEAD_BYTES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ChangeNumber, Command, GroupId, HistoryVisibility, InvitationId, apply};

    #[test]
    fn joining_and_banning_are_charged_to_the_user_who_acts() {
        let [alice, bob] = ["alice", "bob"].map(|name| UserId::parse(name).expect("valid"));
        let group = GroupId::parse("team").expect("valid");
        let id = ConversationId::group(&group);
        let mut state = None;
        let mut bytes_after = |command| {
            apply(&mut state, id, Timestamp(1), command, &PrefetchedRows::default());
            let usage = &state.as_ref().expect("created").usage;
            [&alice, &bob].map(|user| usage.get(user).map_or(0, |usage| usage.current.bytes))
        };
        let [created, _] = bytes_after(Command::CreateGroup {
            group,
            name: String::new(),
            owner: alice.clone(),
            members: [].into(),
            history: HistoryVisibility::All,
            passive: true,
            custom: None,
            channel: None,
            origin: None,
            settings: Default::default(),
        });
        let invitation = InvitationId { expires_at: Timestamp(2), change: ChangeNumber(0) };
        let accept =
            Command::AcceptInvitation { user: bob.clone(), inviter: alice.clone(), invitation };
        assert_eq!(bytes_after(accept), [created, 2 * ROW_OVERHEAD_BYTES]);
        let user = UserId::parse("stranger").expect("valid");
        let ban = Command::SetBan { by: alice.clone(), user, banned: true };
        assert_eq!(bytes_after(ban)[0], created + ROW_OVERHEAD_BYTES);
    }
}

//! Applies the commands that the cluster itself issues, rather than a member of the conversation.
//!
//! These are a moderator's deletion, the erasure of a deleted user's content, the removal of
//! devices whose sessions have ended (decision 0064), and the removal of a deleted channel's
//! members.
//!
//! None of them needs a membership or a role, and each is idempotent.

use std::collections::BTreeSet;

use super::changes::CheckedChange;
use super::result::{head_info, outcome_only, refused};
use super::{changes, channel, membership, migration};
use crate::change::MessageOp;
use crate::command::{CleanupCommand, PrefetchedRows};
use crate::event::{ApplyResult, WriteSet};
use crate::id::{DeviceId, UserId};
use crate::number::{Seq, Timestamp};
use crate::outcome::{Outcome, Refusal};
use crate::slot::ConversationId;
use crate::state::{Conversation, ConversationKind, Cursor, Progress, SenderState};

impl Conversation {
    /// Returns the number of messages that `user` has ever sent here, from any device.
    pub fn sent_by(&self, user: &UserId) -> u64 {
        let own = self.sender_states.values().filter(|sender_state| sender_state.user == *user);
        let ended = self.member_histories.get(user).map_or(0, |record| record.sent);
        ended + own.map(|sender_state| sender_state.last_order.0).sum::<u64>()
    }

    /// Returns whether this is a direct conversation that was closed because `user` was deleted.
    pub fn is_closed_for(&self, user: &UserId) -> bool {
        self.member_histories.get(user).is_some_and(|record| record.user_deleted)
    }

    /// Returns one removal command for each device of `user` that has a cursor or a sender state.
    pub fn device_removals(&self, user: &UserId) -> Vec<(DeviceId, CleanupCommand)> {
        let devices = self.cursors.keys().chain(self.sender_states.keys()).copied();
        let removal = |device| match self.device_rows(user, device) {
            (None, None) => None,
            (cursor, sender_state) => {
                let user = user.clone();
                let cursor = cursor.cloned();
                let sender_state = sender_state.cloned();
                Some((device, CleanupCommand::RemoveDevice { user, device, cursor, sender_state }))
            }
        };
        devices.collect::<BTreeSet<_>>().into_iter().filter_map(removal).collect()
    }

    fn device_rows(
        &self,
        user: &UserId,
        device: DeviceId,
    ) -> (Option<&Cursor>, Option<&SenderState>) {
        let cursor = self.cursors.get(&device).filter(|cursor| cursor.user == *user);
        (cursor, self.sender_states.get(&device).filter(|sender_state| sender_state.user == *user))
    }
}

pub(super) fn apply(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    command: CleanupCommand,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    match (command, prefetched.patch()) {
        (CleanupCommand::DeleteMessage { .. } | CleanupCommand::EraseReaction { .. }, None) => {
            refused(Refusal::NoSuchMessage)
        }
        (CleanupCommand::DeleteMessage { seq }, Some(_)) => {
            delete_message(conversation, id, at, seq, prefetched)
        }
        (CleanupCommand::EraseReaction { user, seq, change }, Some(patch)) => {
            if let Err(refusal) = migration::check_erased_change(&conversation.head, change) {
                return refused(refusal);
            }
            // An expiry command earlier in the same batch may have dropped the message's patch, so
            // check that the message has not expired.
            let is_current = seq > conversation.head.expired && patch.reactions.contains_key(&user);
            let removal = MessageOp::React(String::new());
            let removal = CheckedChange { by: &user, seq, op: &removal, digest: None };
            if is_current {
                changes::accept(conversation, id, at, removal, prefetched)
            } else {
                no_op(conversation)
            }
        }
        (CleanupCommand::CloseDirect { user }, _) => close_direct(conversation, user),
        (CleanupCommand::DeleteDirect, _) => match conversation.head.kind {
            ConversationKind::Group { .. } => refused(Refusal::NotAllowed),
            ConversationKind::Direct { .. } if conversation.head.deleted => no_op(conversation),
            ConversationKind::Direct { .. } => membership::delete(conversation, id),
        },
        (CleanupCommand::LeaveChannel { user }, _) => {
            channel::remove_even_last_owner(conversation, id, at, &user)
        }
        (CleanupCommand::PurgeMembers { members }, _) => {
            channel::purge_members(conversation, id, members, prefetched)
        }
        (CleanupCommand::RemoveDevice { user, device, cursor, sender_state }, _) => {
            match conversation.device_rows(&user, device) {
                (None, None) => no_op(conversation),
                rows if rows != (cursor.as_ref(), sender_state.as_ref()) => {
                    refused(Refusal::NotAllowed)
                }
                _ => remove_device(conversation, user, device, cursor, sender_state),
            }
        }
    }
}

fn delete_message(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    seq: Seq,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    if seq <= conversation.head.expired {
        return refused(Refusal::MessageExpired);
    }
    if let Some(change) = prefetched.patch().and_then(|patch| patch.deleted) {
        return outcome_only(changes::repeated_deletion(conversation, seq, change));
    }
    let header = prefetched.header().expect("the caller prefetched the header");
    // An MLS handshake cannot be deleted, because devices that were offline need every handshake to
    // catch up.
    if header.is_handshake {
        return refused(Refusal::NotAllowed);
    }
    let deletion = CheckedChange { by: &header.sender, seq, op: &MessageOp::Delete, digest: None };
    changes::accept(conversation, id, at, deletion, prefetched)
}

fn close_direct(conversation: &mut Conversation, user: UserId) -> ApplyResult {
    let is_direct = matches!(conversation.head.kind, ConversationKind::Direct { .. });
    if !is_direct || !conversation.is_member(&user) {
        return refused(Refusal::NotAllowed);
    }
    if conversation.is_closed_for(&user) {
        return no_op(conversation);
    }
    conversation.member_histories.entry(user.clone()).or_default().user_deleted = true;
    member_history_changed(conversation, user, WriteSet::default())
}

fn remove_device(
    conversation: &mut Conversation,
    user: UserId,
    device: DeviceId,
    cursor: Option<Cursor>,
    sender_state: Option<SenderState>,
) -> ApplyResult {
    let before = (conversation.user_progress(&user), conversation.watermarks());
    let mut writes = WriteSet::default();
    let record = conversation.member_histories.entry(user.clone()).or_default();
    if let Some(cursor) = cursor {
        record.progress.include(&cursor);
        conversation.cursors.remove(&device);
        writes.cursor = Some(device);
    }
    if let Some(sender_state) = sender_state {
        record.sent += sender_state.last_order.0;
        record.sent_up_to = conversation.head.last_seq;
        conversation.sender_states.remove(&device);
        writes.sender_state = Some(device);
    }
    let applied = member_history_changed(conversation, user.clone(), writes);
    let after = (conversation.user_progress(&user), conversation.watermarks());
    assert_eq!(before, after, "removing a device changes no receipt");
    applied
}

fn member_history_changed(
    conversation: &mut Conversation,
    user: UserId,
    writes: WriteSet,
) -> ApplyResult {
    let Conversation { members, cursors, member_histories, .. } = &*conversation;
    conversation.progress = Progress::compute(members, cursors, member_histories);
    ApplyResult { writes: WriteSet { member_history: Some(user), ..writes }, ..no_op(conversation) }
}

fn no_op(conversation: &Conversation) -> ApplyResult {
    outcome_only(Outcome::Accepted(head_info(&conversation.head)))
}

//! Applies the commands that the cluster itself issues, rather than a member of the conversation.
//!
//! These are a moderator's deletion, the erasure of a deleted user's content, the removal of
//! devices whose sessions have ended (decision 0064), and the removal of a deleted channel's
//! members.
//!
//! None of them needs a membership or a role, and each is idempotent.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::changes::CheckedChange;
use super::progress::{Progress, UserProgress};
use super::{
    Conversation, ConversationKind, Cursor, SenderState, UserUnreadable, changes, channel,
    head_info, membership, outcome_only, refused,
};
use crate::change::MessageOp;
use crate::command::PrefetchedRows;
use crate::event::{ApplyResult, WriteSet};
use crate::id::{DeviceId, UserId};
use crate::number::{ChangeNumber, Seq, Timestamp};
use crate::outcome::{Outcome, Refusal};
use crate::slot::ConversationId;

/// A command that the cluster issues itself, not on behalf of a member. The proposer has already
/// checked that the command is authorized.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CleanupCommand {
    /// Deletes a message. The change log records the deletion as if the message's sender had made
    /// it.
    DeleteMessage {
        /// The message to delete.
        seq: Seq,
    },
    /// Removes a user's reaction from a message.
    EraseReaction {
        /// The user who reacted.
        user: UserId,
        /// The message reacted to.
        seq: Seq,
        /// The number of the change that recorded the reaction. It is used only for validation:
        /// version 0.1 refused a number outside the change log, and replaying that version's
        /// commands must give the same state.
        change: ChangeNumber,
    },
    /// Closes a direct conversation for good, because one of its users was deleted.
    CloseDirect {
        /// The deleted user.
        user: UserId,
    },
    /// Permanently deletes a direct conversation, in the same way that
    /// [`Command::DeleteGroup`](crate::Command::DeleteGroup) deletes a group. Needs feature level
    /// 2.
    DeleteDirect,
    /// Removes a user from a channel, even if the channel then has no owner. Issued when the user
    /// was deleted, or has blocked the user who added them.
    LeaveChannel {
        /// The user to remove.
        user: UserId,
    },
    /// Deletes some member rows of a deleted channel, and removes the channel from those users'
    /// conversation lists.
    PurgeMembers {
        /// At most [`CHANNEL_BATCH_MAX`](crate::limits::CHANNEL_BATCH_MAX) former members.
        members: BTreeSet<UserId>,
    },
    /// Deletes the [`Cursor`] and [`SenderState`] rows of a device that has no session. Their
    /// positions and message count are first merged into the user's [`MemberHistory`].
    ///
    /// The command is refused ([`Refusal::NotAllowed`]) if the stored rows differ from `cursor` and
    /// `sender_state`. Without this check, a delayed command could remove what a later session with
    /// the same device id has written.
    RemoveDevice {
        /// The device's user.
        user: UserId,
        /// The device to remove.
        device: DeviceId,
        /// Its cursor as the proposer read it.
        cursor: Option<Cursor>,
        /// The device's sender state, as the node that proposed this command read it.
        sender_state: Option<SenderState>,
    },
}

impl CleanupCommand {
    /// Returns the message to prefetch as [`PrefetchedRows::target`], if any.
    ///
    /// [`Self::EraseReaction`] needs only the message's patch. A deletion that is refused needs
    /// only the patch and the header.
    pub fn target(&self) -> Option<Seq> {
        match self {
            Self::DeleteMessage { seq } | Self::EraseReaction { seq, .. } => Some(*seq),
            Self::CloseDirect { .. }
            | Self::DeleteDirect
            | Self::LeaveChannel { .. }
            | Self::PurgeMembers { .. }
            | Self::RemoveDevice { .. } => None,
        }
    }
}

/// What a conversation stores about a user, apart from the rows of the user's current devices.
///
/// It mainly holds the merged cursors and message counts of the user's ended (signed-out) devices.
/// It is kept after the user has left the conversation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberHistory {
    /// The highest delivered and read positions of the ended devices.
    pub progress: UserProgress,
    /// The number of messages that were sent by the user's devices whose sessions have ended.
    pub sent: u64,
    /// An upper bound on the seqs of the messages that the ended devices sent.
    pub sent_up_to: Seq,
    /// Whether the user was deleted. The deletion closes the conversation. This is only set in a
    /// direct conversation.
    pub user_deleted: bool,
    /// The messages that the user marked as read but could not decrypt, on any device.
    pub unreadable: UserUnreadable,
}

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
        (CleanupCommand::EraseReaction { change, .. }, Some(_))
            if change == ChangeNumber(0) || change > conversation.head.last_change =>
        {
            refused(Refusal::BeyondEnd { last: Seq(conversation.head.last_change.0) })
        }
        (CleanupCommand::EraseReaction { user, seq, .. }, Some(patch)) => {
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

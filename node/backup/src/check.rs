//! Checks the consistency of stored state. A restore uses it, and so does the scrubber, which
//! verifies a running node's rows.
//!
//! It verifies that every row decodes, that each conversation has no gaps and an unbroken hash
//! chain, and that references resolve. After a restore, it also corrects (reconciles) user rows
//! that are newer than the conversations they refer to. `capture` explains how a backup comes to
//! have such rows.
//!
//! Rows are read in key order. Within a slot, the conversations' summary rows (heads) come first,
//! then their messages, then the rest. So only one slot's conversations need to be held in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use chat::{
    Chain, ChangeNumber, ConversationHead, ConversationId, ConversationKind, ConversationListEntry,
    ListTarget, Seq, UserId,
};
use proto::keys::{self, Key};
use proto::{DecodeError, row};
use store::StoreError;
use store::tables::{Batch, KeyRange, Tables};

/// Maximum number of problems in a report.
const PROBLEMS_MAX: usize = 50;
/// Reconciled rows written per batch.
const BATCH_ROWS: usize = 1024;

/// The result of a consistency check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// Number of rows checked.
    pub rows: u64,
    /// Number of conversations.
    pub conversations: u64,
    /// Number of messages, each checked against its conversation's hash chain.
    pub messages: u64,
    /// Number of users.
    pub users: u64,
    /// Number of assets.
    pub assets: u64,
    /// The number of user rows that need a correction, because they may be newer than the
    /// conversations that they refer to. A restore writes the corrections; a check only counts
    /// them.
    pub reconciled: u64,
    /// Descriptions of the first 50 problems. Empty if the state is consistent.
    pub problems: Vec<String>,
}

/// A conversation's head and how far its messages and changes have been checked.
struct ConversationProgress {
    head: ConversationHead,
    seq: Seq,
    chain: Chain,
    change: ChangeNumber,
    channel_members: u64,
}

/// The state of one pass over the rows.
struct StateChecker<'a> {
    tables: &'a dyn Tables,
    /// Returns whether the tables have the rows of a slot. References into slots that they do not
    /// have are not checked.
    is_local: &'a dyn Fn(u16) -> bool,
    report: CheckReport,
    slot: u16,
    conversations: BTreeMap<ConversationId, ConversationProgress>,
    /// The user whose account row was read most recently. That user's other rows come right after
    /// it in key order.
    user: Option<UserId>,
    fixes: Batch,
    /// The conversations whose own rows are inconsistent with each other.
    inconsistent: BTreeSet<ConversationId>,
}

/// Checks every row of every slot and durably writes the reconciled rows.
///
/// # Errors
/// If the tables cannot be read or written.
pub(crate) fn check_and_reconcile(tables: &Arc<dyn Tables>) -> Result<CheckReport, StoreError> {
    let all_local = |_: u16| true;
    let mut checker = StateChecker::new(&**tables, &all_local);
    checker.check_slots(0, chat::SLOTS, true)?;
    tables.write(std::mem::take(&mut checker.fixes))?;
    // Reconcile the lists only if the check found no problem. Otherwise `reconcile_lists` would
    // fail at the first damaged row, and the caller would get no report.
    if checker.report.problems.is_empty() {
        shard::state::offline::reconcile_lists(tables)?;
    }
    tables.flush()?;
    Ok(checker.report)
}

/// Checks the rows of one slot without writing anything.
///
/// The report is empty unless `is_local` holds for the slot both before and after the check,
/// because a replica that is being added or removed has incomplete rows.
///
/// # Errors
/// If the tables cannot be read.
pub(crate) fn check_slot(
    tables: &dyn Tables,
    slot: u16,
    is_local: &dyn Fn(u16) -> bool,
) -> Result<CheckReport, StoreError> {
    let mut checker = StateChecker::new(tables, is_local);
    if is_local(slot) {
        checker.check_slots(slot, slot + 1, false)?;
    }
    Ok(if is_local(slot) { checker.report } else { CheckReport::default() })
}

/// Returns the conversations of a slot whose own rows are inconsistent with each other, or that
/// have rows but no head.
///
/// # Errors
/// If the tables cannot be read.
pub(crate) fn inconsistent_conversations(
    tables: &dyn Tables,
    slot: u16,
) -> Result<BTreeSet<ConversationId>, StoreError> {
    let mut checker = StateChecker::new(tables, &|_| true);
    checker.check_slots(slot, slot + 1, false)?;
    Ok(checker.inconsistent)
}

impl<'a> StateChecker<'a> {
    fn new(tables: &'a dyn Tables, is_local: &'a dyn Fn(u16) -> bool) -> Self {
        let report = CheckReport::default();
        let conversations = BTreeMap::new();
        let fixes = Batch::new();
        let inconsistent = BTreeSet::new();
        Self { tables, is_local, report, slot: 0, conversations, user: None, fixes, inconsistent }
    }

    /// Checks the slots `from..to` in one consistent view. Reconciled rows are collected in a
    /// batch. A full batch is written to the tables only if `write_fixes` is set.
    fn check_slots(&mut self, from: u16, to: u16, write_fixes: bool) -> Result<(), StoreError> {
        let range = keys::slot_range(from, to);
        let mut view = self.tables.view(KeyRange::new(range.start, range.end))?;
        while let Some((key, value)) = view.next()? {
            let slot = key.first_chunk().map_or(0, |slot| u16::from_be_bytes(*slot));
            if slot != self.slot {
                self.finish_slot();
                self.slot = slot;
            }
            self.report.rows += 1;
            self.check_row(key, &value)?;
            if self.fixes.len() >= BATCH_ROWS {
                let fixes = std::mem::take(&mut self.fixes);
                if write_fixes {
                    self.tables.write(fixes)?;
                }
            }
        }
        self.finish_slot();
        Ok(())
    }
}

impl StateChecker<'_> {
    fn check_row(&mut self, key: Bytes, value: &[u8]) -> Result<(), StoreError> {
        let decoded = match keys::parse(&key) {
            Ok(parsed) => self.check_parsed_row(&key, parsed, value)?,
            Err(error) => Err(error),
        };
        if let Err(error) = decoded {
            let slot = self.slot;
            self.add_problem(format_args!("a row of slot {slot} does not decode: {error}"));
        }
        Ok(())
    }

    fn check_parsed_row(
        &mut self,
        key: &Bytes,
        parsed: Key,
        value: &[u8],
    ) -> Result<Result<(), DecodeError>, StoreError> {
        Ok(match parsed {
            Key::Head(_)
            | Key::SenderState(..)
            | Key::Usage(..)
            | Key::ChannelAuthor(..)
            | Key::Cursor(..)
            | Key::MemberHistory(..)
            | Key::Activity(_)
            | Key::UnreadBlock(..)
            | Key::Message(..)
            | Key::MessageRef(..)
            | Key::Attachment(..)
            | Key::Reply(..)
            | Key::Change(..)
            | Key::MessagePatch(..)
            | Key::EditedField(..)
            | Key::ChainCheckpoint(_)
            | Key::ChangeRef(..)
            | Key::Retention(_)
            | Key::GroupCustom(_)
            | Key::GroupInfo(_) => self.check_conversation_row(parsed, value),
            Key::Member(id, user) => {
                self.check_member(id, &user)?;
                row::decode_member(value).map(drop)
            }
            Key::ChannelMember(id, user) => self.check_channel_member(id, &user, value)?,
            Key::Device(user, _) => {
                self.require_account(&user, "a device");
                self.reconcile_device(key, value)?
            }
            Key::BlockListEntry(user, other) => {
                self.require_account(&user, "a block list entry");
                self.reconcile_block_list_entry(key, &user, &other, value)?
            }
            Key::Receipts(id) => {
                self.require_conversation(id, "a receipt summary");
                row::decode_receipts(value).map(drop)
            }
            Key::DormantMembers(id) => {
                self.require_conversation(id, "a record of dormant members");
                row::decode_dormant_members(value).map(drop)
            }
            Key::Blocks(_) => row::decode_blocks(value).map(drop),
            Key::Departure(id, _) => {
                self.require_conversation(id, "a departure");
                row::decode_departure(value).map(drop)
            }
            Key::GroupName(name) => {
                self.require_conversation(ConversationId::group(&(&name).into()), "a group name");
                row::decode_group_name(value).map(drop)
            }
            Key::GroupTag(entry) => {
                self.require_conversation(ConversationId::group(&(&entry.group).into()), "a tag");
                Ok(())
            }
            Key::GroupAvatar(id) => {
                self.require_conversation(id, "an avatar");
                Ok(())
            }
            Key::Ban(id, _) => {
                self.require_conversation(id, "a ban");
                Ok(())
            }
            Key::RevokedInvitations(..) => row::decode_revoked_invitations(value).map(drop),
            Key::Report(_) => row::decode_report(value).map(drop),
            Key::OpenReports(_) => row::decode_open_reports(value).map(drop),
            Key::LastReport => row::decode_last_report(value).map(drop),
            Key::PushMark(user, _, id) => {
                self.require_account(&user, "a push mark");
                self.reconcile_push_mark(key, id, value)?
            }
            other => self.check_user_row(other, value),
        })
    }

    fn check_member(&mut self, id: ConversationId, user: &UserId) -> Result<(), StoreError> {
        self.require_conversation(id, "a member");
        if self.tables.get(&keys::user(user))?.is_none() && (self.is_local)(user.slot()) {
            self.add_problem(format_args!("conversation {id} has a member without an account"));
        }
        self.ensure_listed(id, user)
    }

    fn check_channel_member(
        &mut self,
        id: ConversationId,
        user: &UserId,
        value: &[u8],
    ) -> Result<Result<(), DecodeError>, StoreError> {
        if let Some(progress) = self.conversations.get_mut(&id) {
            progress.channel_members += 1;
        }
        let stored = match row::decode_channel_member(value) {
            Ok(stored) => stored,
            Err(error) => return Ok(Err(error)),
        };
        self.require_seq_exists(id, stored.read, "a read marker");
        // Owners and admins were already checked with the conversation's member rows, so check only
        // ordinary members here.
        if stored.member.role == chat::Role::Member {
            self.check_member(id, user)?;
        }
        Ok(Ok(()))
    }

    fn check_conversation_row(&mut self, key: Key, value: &[u8]) -> Result<(), DecodeError> {
        match key {
            Key::Head(id) => {
                let head = row::decode_head(value)?;
                let seq = head.expired;
                let change = ChangeNumber(0);
                let progress = ConversationProgress {
                    head,
                    seq,
                    chain: Chain::default(),
                    change,
                    channel_members: 0,
                };
                self.conversations.insert(id, progress);
                self.report.conversations += 1;
            }
            Key::ChainCheckpoint(id) => self.start_chain(id, row::decode_chain_checkpoint(value)?),
            Key::Message(id, seq) => self.check_message(id, seq, value)?,
            Key::Activity(id) => {
                row::decode_activity(value)?;
                self.require_conversation(id, "an activity mark");
            }
            Key::UnreadBlock(id, number) => {
                let last = row::decode_unread_block(value)?.items().last().map(|it| it.seq(number));
                self.require_seq_exists(id, last.unwrap_or_default(), "an unread index entry");
            }
            Key::Change(id, number) => self.check_change(id, number, value)?,
            Key::ChannelAuthor(id, _) => {
                row::decode_channel_author(value)?;
                self.require_conversation(id, "an author");
            }
            Key::Usage(id, _) => {
                row::decode_usage(value)?;
                self.require_conversation(id, "a usage entry");
            }
            Key::SenderState(id, _) => {
                row::decode_sender_state(value)?;
                self.require_conversation(id, "a sender state");
            }
            Key::Cursor(id, _) => {
                let cursor = row::decode_cursor(value)?;
                self.require_seq_exists(id, cursor.delivered, "a cursor");
            }
            Key::MemberHistory(id, _) => {
                let delivered = row::decode_member_history(value)?.progress.delivered;
                self.require_seq_exists(id, delivered, "a user record");
            }
            Key::MessageRef(id, ..) => {
                let message_seq = row::decode_message_ref(value)?.seq();
                self.require_seq_exists(id, message_seq, "a message id index entry");
            }
            Key::Attachment(id, _, seq) => self.require_seq_exists(id, seq, "an attachment"),
            Key::Reply(id, _, seq) => self.require_seq_exists(id, seq, "a reply index entry"),
            Key::MessagePatch(id, seq) | Key::EditedField(id, seq, _) => {
                row::decode_patch(value)?;
                self.require_seq_exists(id, seq, "a message patch");
            }
            Key::ChangeRef(id, ..) => {
                row::decode_change_ref(value)?;
                self.require_conversation(id, "a change id index entry");
            }
            Key::Retention(id) => {
                row::decode_retention(value)?;
                self.require_conversation(id, "a retention entry");
            }
            Key::GroupCustom(id) => {
                row::decode_group_custom(value)?;
                self.require_conversation(id, "custom data");
            }
            Key::GroupInfo(id) => {
                let seq = row::decode_group_info(value)?.seq;
                self.require_seq_exists(id, seq, "an MLS group info");
            }
            _ => unreachable!("only called for conversation rows"),
        }
        Ok(())
    }

    fn check_user_row(&mut self, key: Key, value: &[u8]) -> Result<(), DecodeError> {
        match key {
            Key::User(user) => {
                self.reconcile_deletion(&user, row::decode_account(value)?);
                self.report.users += 1;
                self.user = Some(user);
            }
            Key::ListEntry(user, _) => {
                row::decode_list_entry(value)?;
                self.require_account(&user, "a conversation list entry");
            }
            Key::ListHead(user) => {
                row::decode_list_head(value)?;
                self.require_account(&user, "a conversation list");
            }
            Key::ListIndex(user, ..)
            | Key::ListTag(user, ..)
            | Key::ListChange(user, ..)
            | Key::DeviceBacklog(user, ..) => {
                self.require_account(&user, "a conversation list index entry");
            }
            Key::Settings(user) => {
                row::decode_settings(value)?;
                self.require_account(&user, "a setting");
            }
            Key::Asset(_) => {
                row::decode_asset(value)?;
                self.report.assets += 1;
            }
            // A grant epoch may exist before its conversation does.
            Key::GrantEpoch(_) => drop(row::decode_grant_epoch(value)?),
            Key::NameClaim(_) => drop(row::decode_name_claim(value)?),
            Key::Webhooks => drop(row::decode_webhooks(value)?),
            Key::UsageReport(..) => drop(row::decode_usage_report(value)?),
            Key::StorageUsage(_) => drop(row::decode_storage_usage(value)?),
            Key::StorageCharge(..) => drop(row::decode_storage_charge(value)?),
            Key::KeyBackup(_) => drop(row::decode_key_backup(value)?),
            // The entry is encrypted, so only the user's devices could check it.
            Key::KeyBackupEntry(..) => {}
            // The value is the image itself, so there is nothing to decode.
            Key::Avatar(_) => {}
            // These rows have no value.
            Key::FormerListEntry(..) | Key::PendingCleanup(_) => {}
            Key::PushClaim(_) => drop(row::decode_push_claim(value)?),
            Key::PushUser(_) => drop(row::decode_push_user(value)?),
            Key::PushRegistration(user, _) => {
                row::decode_push_registration(value)?;
                self.require_account(&user, "a push registration");
            }
            Key::PushNotification(..) => drop(row::decode_push_notification(value)?),
            Key::DeadLetter(..) => drop(row::decode_dead_letter(value)?),
            other => self.add_problem(format_args!("unexpected key {other:?} in a slot")),
        }
        Ok(())
    }

    fn start_chain(&mut self, id: ConversationId, checkpoint: Chain) {
        match self.conversations.get_mut(&id) {
            Some(progress) => progress.chain = checkpoint,
            None => self.require_conversation(id, "a chain checkpoint"),
        }
    }

    fn check_message(
        &mut self,
        id: ConversationId,
        seq: Seq,
        value: &[u8],
    ) -> Result<(), DecodeError> {
        let message = row::decode_message(id, seq, value)?;
        self.report.messages += 1;
        let Some(progress) = self.conversations.get_mut(&id) else {
            self.require_conversation(id, "a message");
            return Ok(());
        };
        let expected = progress.seq.next();
        let previous = std::mem::replace(&mut progress.chain, message.chain);
        progress.seq = seq;
        if seq != expected {
            self.add_conversation_problem(
                id,
                format_args!("conversation {id}: message {expected} is missing, {seq} follows"),
            );
        } else if previous.extend(&message) != message.chain {
            self.add_conversation_problem(
                id,
                format_args!("conversation {id}: the chain is broken at message {seq}"),
            );
        }
        Ok(())
    }

    fn check_change(
        &mut self,
        id: ConversationId,
        number: ChangeNumber,
        value: &[u8],
    ) -> Result<(), DecodeError> {
        row::decode_change(id, number, value)?;
        let Some(progress) = self.conversations.get_mut(&id) else {
            self.require_conversation(id, "a change");
            return Ok(());
        };
        let previous = std::mem::replace(&mut progress.change, number);
        if number.0 != previous.0 + 1 {
            self.add_conversation_problem(
                id,
                format_args!("conversation {id}: change {} is missing", previous.0 + 1),
            );
        }
        Ok(())
    }

    /// Requests the cleanup of a deleted user again. The restored account may say that the cleanup
    /// has finished, although the restored conversations were backed up before the cleanup ran.
    fn reconcile_deletion(&mut self, user: &UserId, mut account: row::Account) {
        if account.state == chat::AccountState::Deleted && !account.cleanup.is_pending() {
            account.cleanup.requested += 1;
            self.queue_fix(&keys::user(user), row::encode_account(&account));
            self.fixes.put(keys::pending_cleanup(user), Bytes::new());
        }
    }

    /// Reconciles a device's row, which stores the seq at which the device starts in each
    /// conversation. A start that lies beyond the conversation's last seq is lowered to that seq.
    fn reconcile_device(
        &mut self,
        key: &Bytes,
        value: &[u8],
    ) -> Result<Result<(), DecodeError>, StoreError> {
        let mut device = match row::decode_device(value) {
            Ok(device) => device,
            Err(error) => return Ok(Err(error)),
        };
        let mut is_ahead = false;
        for (id, start) in &mut device.start_seqs {
            if chat::Device::is_deferred_start(*start) {
                continue;
            }
            let last = self.last_seq(*id)?;
            is_ahead |= *start > last;
            *start = last.min(*start);
        }
        if is_ahead {
            self.queue_fix(key, row::encode_device(&device));
        }
        Ok(Ok(()))
    }

    /// Reconciles a push mark, which records up to which seq a push registration has been notified.
    /// It is lowered to the conversation's last seq, so that future messages do not count as
    /// already notified.
    fn reconcile_push_mark(
        &mut self,
        key: &Bytes,
        id: ConversationId,
        value: &[u8],
    ) -> Result<Result<(), DecodeError>, StoreError> {
        let mark = match row::decode_push_mark(value) {
            Ok(mark) => mark,
            Err(error) => return Ok(Err(error)),
        };
        let last = self.last_seq(id)?;
        if mark > last {
            self.queue_fix(key, row::encode_push_mark(last));
        }
        Ok(Ok(()))
    }

    /// Reconciles an entry of a user's block list. The entry is a copy of the block that the two
    /// users' direct conversation stores. If the copy is newer than the original, it is reset to
    /// match.
    fn reconcile_block_list_entry(
        &mut self,
        key: &Bytes,
        user: &UserId,
        other: &UserId,
        value: &[u8],
    ) -> Result<Result<(), DecodeError>, StoreError> {
        let blocks = self.tables.get(&keys::blocks(ConversationId::direct(user, other)))?;
        // Ignore a blocks row that cannot be decoded. It is reported when the slot that it is
        // stored in is checked.
        let blocks = blocks.and_then(|row| row::decode_blocks(&row).ok()).unwrap_or_default();
        Ok(row::decode_block_list_entry(value).map(|entry| {
            if entry.changed_at > blocks.changed_at {
                let blocked = blocks.has_blocked(user, other);
                let changed_at = blocks.changed_at;
                let entry = chat::BlockListEntry { blocked, changed_at };
                self.queue_fix(key, row::encode_block_list_entry(&entry));
            }
        }))
    }

    /// Ensures that group `id` is in the conversation list of its member `user`. The list lacks the
    /// group if the user left it after the group was backed up, but before the list was.
    fn ensure_listed(&mut self, id: ConversationId, user: &UserId) -> Result<(), StoreError> {
        let Some(ConversationProgress { head, .. }) = self.conversations.get(&id) else {
            return Ok(());
        };
        let ConversationKind::Group { group, .. } = &head.kind else { return Ok(()) };
        let to = ListTarget::Group(group.clone());
        let at = head.created_at;
        let entry = ConversationListEntry::new(to, at, ChangeNumber(0));
        let key = keys::list_entry(user, id);
        if !head.deleted && self.tables.get(&key)?.is_none() {
            for (key, value) in row::list_entry_rows(user, id, &entry) {
                self.fixes.put(key, value);
            }
            self.report.reconciled += 1;
        }
        Ok(())
    }

    fn queue_fix(&mut self, key: &Bytes, value: Bytes) {
        self.fixes.put(key.clone(), value);
        self.report.reconciled += 1;
    }

    fn last_seq(&self, id: ConversationId) -> Result<Seq, StoreError> {
        let head = self.tables.get(&keys::head(id))?;
        // A head that does not decode is reported when its own slot is checked.
        let head = head.and_then(|head| row::decode_head(&head).ok());
        Ok(head.map_or(Seq(0), |head| head.last_seq))
    }

    /// Checks that each conversation of the slot ended where its head says, and resets the per-slot
    /// state.
    fn finish_slot(&mut self) {
        self.user = None;
        for (id, progress) in std::mem::take(&mut self.conversations) {
            let head = &progress.head;
            if progress.seq != head.last_seq {
                self.add_conversation_problem(
                    id,
                    format_args!(
                        "conversation {id}: ends at message {} instead of {}",
                        progress.seq, head.last_seq
                    ),
                );
            } else if progress.chain != head.chain {
                self.add_conversation_problem(
                    id,
                    format_args!("conversation {id}: the final chain hash does not match the head"),
                );
            }
            let member_count = head.channel.map_or(0, |channel| channel.member_count);
            if progress.channel_members != member_count {
                self.add_conversation_problem(
                    id,
                    format_args!(
                        "conversation {id}: has {} channel members instead of {member_count}",
                        progress.channel_members
                    ),
                );
            }
            if progress.change != head.last_change {
                self.add_conversation_problem(
                    id,
                    format_args!(
                        "conversation {id}: ends at change {} instead of {}",
                        progress.change, head.last_change
                    ),
                );
            }
        }
    }

    fn require_conversation(&mut self, id: ConversationId, what: &str) {
        if !self.conversations.contains_key(&id) {
            self.add_conversation_problem(
                id,
                format_args!("{what} of conversation {id}, which does not exist"),
            );
        }
    }

    fn require_seq_exists(&mut self, id: ConversationId, seq: Seq, what: &str) {
        match self.conversations.get(&id) {
            None => self.require_conversation(id, what),
            Some(progress) if seq > progress.head.last_seq => {
                self.add_conversation_problem(
                    id,
                    format_args!("{what} of conversation {id} points past its last message"),
                );
            }
            Some(_) => {}
        }
    }

    fn require_account(&mut self, user: &UserId, what: &str) {
        if self.user.as_ref() != Some(user) {
            self.add_problem(format_args!("{what} of a user without an account"));
        }
    }

    fn add_conversation_problem(&mut self, id: ConversationId, description: impl Display) {
        self.inconsistent.insert(id);
        self.add_problem(description);
    }

    fn add_problem(&mut self, description: impl Display) {
        if self.report.problems.len() < PROBLEMS_MAX {
            self.report.problems.push(description.to_string());
        }
    }
}

//! Typed reads of the applied state of any shard on this node.
//!
//! Results reflect what the local replica has applied and may be stale. A caller that needs fresh
//! data first performs a linearizable read on the shard's Raft group.

mod changes;
mod conversation_lists;
mod key_backup;
mod moderation;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use chat::{
    Asset, AssetCharge, AssetId, ChannelMember, Conversation, ConversationHead, ConversationId,
    ConversationView, Cursor, Device, DeviceId, GrantEpoch, GroupOrigin, Member, MemberHistory,
    Message, MessageId, MessageIdHash, NameClaim, PushAddress, PushClaim, PushId, PushRegistration,
    SenderState, Seq, StorageUsage, UserId, UserProgress,
};
use proto::DecodeError;
use proto::keys;
use proto::row::{self, Account, GroupInfo, MessageRef};
use serde_bytes::ByteBuf;
use store::StoreError;
use store::tables::{Direction, KeyRange, Tables};

pub use self::key_backup::BackupEntryPage;
use super::load::{self, corrupt_row};
use crate::read::history::{self, MessageRange};

/// A cheaply cloned handle that reads the tables as `chat` types. It never waits for a state
/// machine. Each point read or scan is consistent in itself. Every error is fatal: a disk failure
/// or a corrupt row.
#[derive(Clone)]
pub struct ShardReader {
    pub(crate) tables: Arc<dyn Tables>,
}

/// The row limit for the first attempt to scan a conversation's state. A conversation that is too
/// small to store a receipt summary usually has fewer rows than this.
const SMALL_STATE_ROWS: usize = 128;

impl ShardReader {
    /// Creates a reader for every row of `tables`.
    pub fn new(tables: Arc<dyn Tables>) -> Self {
        Self { tables }
    }

    /// Returns the log index that the rows of `group` reflect; 0 if it has applied nothing.
    pub(crate) fn stored_index(&self, group: raft::GroupId) -> Result<u64, StoreError> {
        let Some(row) = self.tables.get(&keys::applied(group))? else { return Ok(0) };
        let row = super::applied::decode(&row)
            .map_err(|error| StoreError::corrupt("tables", 0, error.to_string()))?;
        Ok(row.applied.position.map_or(0, |position| position.index))
    }

    /// Returns a conversation's state, without its messages. For a channel, the only members
    /// included are the owners and admins.
    ///
    /// This reads a row per member and device, so prefer [`Self::view`].
    pub fn conversation(&self, id: ConversationId) -> Result<Option<Conversation>, StoreError> {
        Ok(load::conversation(&*self.tables, id)?.state)
    }

    /// Returns a view of a conversation: its head and receipts, and the membership and progress of
    /// `users`.
    ///
    /// The cost depends on the kind of conversation:
    ///
    /// - For a large group, it reads three rows, plus two for each of `users`. This does not depend
    ///   on the size of the group.
    /// - For a channel, it makes a bounded scan, and reads one row for each of `users`.
    /// - For any other conversation, it scans the whole state.
    pub fn view(
        &self,
        id: ConversationId,
        users: &[&UserId],
    ) -> Result<Option<ConversationView>, StoreError> {
        let read_members = || {
            let mut members = BTreeMap::new();
            for user in users.iter().copied().collect::<BTreeSet<_>>() {
                let member = self.read_row(&keys::member(id, user), row::decode_member_progress)?;
                members.extend(member.map(|member| (user.clone(), member)));
            }
            Ok::<_, StoreError>(members)
        };
        if let Some(view) = self.stored_view(id, read_members)? {
            return Ok(Some(view));
        }
        // For most conversations, this limited scan reads the whole state. The state of a channel
        // may be larger, but its view does not need all of it.
        let range = keys::conversation_range(id);
        let rows = self.tables.scan(
            KeyRange::new(range.start, range.end),
            Direction::Ascending,
            SMALL_STATE_ROWS,
        )?;
        let users = users.iter().copied();
        let load::LoadedConversation { state: conversation, .. } = if rows.len() < SMALL_STATE_ROWS
        {
            load::conversation_from_rows(id, rows)?
        } else if let Some(head) = self.head(id)?.filter(ConversationHead::is_channel) {
            return self.view_of_channel(id, head, users).map(Some);
        } else {
            load::conversation(&*self.tables, id)?
        };
        conversation.map(|loaded| self.view_of(id, &loaded, users)).transpose()
    }

    /// Returns a view of a conversation that covers all its members. For a channel, the view has
    /// only the owners and admins.
    ///
    /// If the conversation stores a receipt summary, as large groups do, this reads the head once,
    /// and the summary and the member rows twice. Otherwise it also reads the rows of the members'
    /// devices.
    pub fn view_of_all_members(
        &self,
        id: ConversationId,
    ) -> Result<Option<ConversationView>, StoreError> {
        if let Some(view) =
            self.stored_view(id, || self.member_rows(id, row::decode_member_progress))?
        {
            return Ok(Some(view));
        }
        let conversation = self.conversation(id)?;
        conversation.map(|loaded| self.view_of(id, &loaded, loaded.members.keys())).transpose()
    }

    /// Builds the view for `users` from a conversation that is already loaded. For a channel, this
    /// reads one more row for each user.
    fn view_of<'a>(
        &self,
        id: ConversationId,
        conversation: &Conversation,
        users: impl Iterator<Item = &'a UserId>,
    ) -> Result<ConversationView, StoreError> {
        if conversation.head.is_channel() {
            self.view_of_channel(id, conversation.head.clone(), users)
        } else {
            Ok(conversation.view(users))
        }
    }

    fn view_of_channel<'a>(
        &self,
        id: ConversationId,
        head: ConversationHead,
        users: impl Iterator<Item = &'a UserId>,
    ) -> Result<ConversationView, StoreError> {
        let mut rows = Vec::new();
        for user in users {
            rows.extend(self.channel_member(id, user)?.map(|row| (user.clone(), row)));
        }
        Ok(ConversationView::of_channel(head, rows))
    }

    /// Builds a view from the receipt summary that a large group stores.
    ///
    /// Returns `None` if there is no summary. It also returns `None` if a member row changed while
    /// the view was being read, because that row may then be inconsistent with the others.
    /// `read_members` is called twice to detect this.
    fn stored_view(
        &self,
        id: ConversationId,
        read_members: impl Fn() -> Result<BTreeMap<UserId, (Member, UserProgress)>, StoreError>,
    ) -> Result<Option<ConversationView>, StoreError> {
        if self.tables.get(&keys::receipts(id))?.is_none() {
            return Ok(None);
        }
        let members = read_members()?;
        let head = self.head(id)?;
        let receipts = self.read_row(&keys::receipts(id), row::decode_receipts)?;
        let is_consistent = read_members()? == members;
        let rows = head.zip(receipts).filter(|_| is_consistent);
        Ok(rows.map(|(head, receipts)| ConversationView { head, receipts, members }))
    }

    /// Returns the claim that reserves a user or group id. The id must be given in lowercase,
    /// because one claim covers all ids that differ only in letter case.
    pub fn name_claim(&self, lowercase: &UserId) -> Result<Option<NameClaim>, StoreError> {
        self.read_row(&keys::name_claim(lowercase), row::decode_name_claim)
    }

    /// Returns a conversation's head: the part of its state that every message updates.
    pub fn head(&self, id: ConversationId) -> Result<Option<ConversationHead>, StoreError> {
        self.read_row(&keys::head(id), row::decode_head)
    }

    /// Returns one user's membership.
    pub fn member(&self, id: ConversationId, user: &UserId) -> Result<Option<Member>, StoreError> {
        if let Some(member) = self.read_row(&keys::member(id, user), row::decode_member)? {
            return Ok(Some(member));
        }
        let Some(stored) = self.channel_member(id, user)? else { return Ok(None) };
        Ok(self.head(id)?.filter(|head| !head.deleted).map(|_| stored.member))
    }

    fn channel_member(
        &self,
        id: ConversationId,
        user: &UserId,
    ) -> Result<Option<ChannelMember>, StoreError> {
        self.read_row(&keys::channel_member(id, user), row::decode_channel_member)
    }

    /// Returns what a channel stores about `user` outside its [loaded state](Self::conversation).
    pub fn channel_author(
        &self,
        id: ConversationId,
        user: &UserId,
    ) -> Result<Option<chat::ChannelAuthor>, StoreError> {
        self.read_row(&keys::channel_author(id, user), row::decode_channel_author)
    }

    /// Returns the first `limit` members of a channel after `after`, ascending by user id. They
    /// include its owners and admins.
    pub fn channel_members(
        &self,
        id: ConversationId,
        after: Option<&UserId>,
        limit: usize,
    ) -> Result<Vec<(UserId, ChannelMember)>, StoreError> {
        let rows = self.channel_member_rows(id, after, limit)?;
        Ok(if self.head(id)?.is_some_and(|head| !head.deleted) { rows } else { Vec::new() })
    }

    /// Returns the first `limit` member rows of a channel after `after`, even if the channel was
    /// deleted.
    pub fn channel_member_rows(
        &self,
        id: ConversationId,
        after: Option<&UserId>,
        limit: usize,
    ) -> Result<Vec<(UserId, ChannelMember)>, StoreError> {
        let range = keys::channel_member_range(id, after);
        let range = KeyRange::new(range.start, range.end);
        let rows = self.tables.scan(range, Direction::Ascending, limit)?;
        rows.iter()
            .map(|(key, value)| {
                let (_, user) = keys::decode_channel_member(key).map_err(corrupt_row)?;
                Ok((user, row::decode_channel_member(value).map_err(corrupt_row)?))
            })
            .collect()
    }

    /// Returns a device's cursor; `None` is equivalent to a cursor at 0.
    pub fn cursor(
        &self,
        id: ConversationId,
        device: DeviceId,
    ) -> Result<Option<Cursor>, StoreError> {
        self.read_row(&keys::cursor(id, device), row::decode_cursor)
    }

    /// Returns a device's send state, or `None` if it has sent no message in the conversation.
    pub fn sender_state(
        &self,
        id: ConversationId,
        device: DeviceId,
    ) -> Result<Option<SenderState>, StoreError> {
        self.read_row(&keys::sender_state(id, device), row::decode_sender_state)
    }

    /// Returns a conversation's record of `user`, which keeps the progress and the message count of
    /// that user's removed devices.
    pub(crate) fn member_history(
        &self,
        id: ConversationId,
        user: &UserId,
    ) -> Result<Option<MemberHistory>, StoreError> {
        self.read_row(&keys::member_history(id, user), row::decode_member_history)
    }

    /// Returns the messages in `range`, in the range's direction. To read more than a few messages
    /// for a user, use [`scan`](history::scan), which also limits the bytes.
    ///
    /// Expired messages have no rows, but their deletion has left tombstones in the tables. A long
    /// range must start after the expired messages, or the scan has to step over all those
    /// tombstones.
    pub fn messages(
        &self,
        id: ConversationId,
        range: MessageRange,
    ) -> Result<Vec<Message>, StoreError> {
        let MessageRange { after, before, limit, direction } = range;
        let end = before.unwrap_or(Seq(u64::MAX));
        if end.0 <= after.0.saturating_add(1) {
            return Ok(Vec::new());
        }
        let range = keys::message_range(id, after.next(), end);
        let direction = match direction {
            history::Direction::OldestFirst => Direction::Ascending,
            history::Direction::NewestFirst => Direction::Descending,
        };
        let rows = self.tables.scan(KeyRange::new(range.start, range.end), direction, limit)?;
        rows.iter()
            .map(|(key, value)| {
                let (id, seq) = keys::decode_message(key).map_err(corrupt_row)?;
                row::decode_message(id, seq, value).map_err(corrupt_row)
            })
            .collect()
    }

    /// Returns whether a message with a seq of at least `from` references `asset`. Reads one index
    /// row.
    pub fn references_asset(
        &self,
        id: ConversationId,
        asset: AssetId,
        from: Seq,
    ) -> Result<bool, StoreError> {
        let range = keys::attachment_range(id, asset, from);
        let range = KeyRange::new(range.start, range.end);
        Ok(!self.tables.scan(range, Direction::Ascending, 1)?.is_empty())
    }

    /// Returns the deduplication record of a message id that `device` has used. One point read.
    pub fn dedup_record(
        &self,
        id: ConversationId,
        message_id: &MessageId,
        device: DeviceId,
    ) -> Result<Option<MessageRef>, StoreError> {
        let key = keys::message_ref(id, MessageIdHash::new(id, message_id), device);
        self.read_row(&key, row::decode_message_ref)
    }

    /// Returns the last expired message of a conversation, or 0.
    pub fn expired_up_to(&self, id: ConversationId) -> Result<Seq, StoreError> {
        Ok(self.head(id)?.map_or(Seq(0), |head| head.expired))
    }

    /// Returns whether `device` has made a change with this client change id.
    pub fn has_change(
        &self,
        id: ConversationId,
        change: &MessageId,
        device: DeviceId,
    ) -> Result<bool, StoreError> {
        Ok(self.read_row(&keys::change_ref(id, change, device), row::decode_change_ref)?.is_some())
    }

    /// Returns the application's data of a group.
    pub fn group_custom(&self, id: ConversationId) -> Result<Option<chat::CustomData>, StoreError> {
        self.read_row(&keys::group_custom(id), row::decode_group_custom)
    }

    /// Returns the MLS group info that a device needs to join an encrypted conversation.
    pub fn group_info(&self, id: ConversationId) -> Result<Option<GroupInfo>, StoreError> {
        self.read_row(&keys::group_info(id), row::decode_group_info)
    }

    /// Returns all members. For a channel, returns only its owners and admins.
    pub fn members(&self, id: ConversationId) -> Result<BTreeMap<UserId, Member>, StoreError> {
        self.member_rows(id, row::decode_member)
    }

    fn member_rows<T>(
        &self,
        id: ConversationId,
        decode: impl Fn(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<BTreeMap<UserId, T>, StoreError> {
        let rows = load::scan_all(&*self.tables, keys::member_range(id))?;
        rows.iter()
            .map(|(key, value)| {
                let (_, user) = keys::decode_member(key).map_err(corrupt_row)?;
                Ok((user, decode(value).map_err(corrupt_row)?))
            })
            .collect()
    }

    /// Returns a user's settings.
    pub fn settings(&self, user: &UserId) -> Result<row::Settings, StoreError> {
        Ok(self.read_row(&keys::settings(user), row::decode_settings)?.unwrap_or_default())
    }

    /// Returns the deduplication records of a message id, one per device that used it, ordered by
    /// device.
    pub fn dedup_records(
        &self,
        id: ConversationId,
        message_id: &MessageId,
    ) -> Result<Vec<(DeviceId, MessageRef)>, StoreError> {
        let hash = MessageIdHash::new(id, message_id);
        let rows = load::scan_all(&*self.tables, keys::message_ref_range(id, hash))?;
        rows.iter()
            .map(|(key, value)| {
                let (_, _, device) = keys::decode_message_ref(key).map_err(corrupt_row)?;
                Ok((device, row::decode_message_ref(value).map_err(corrupt_row)?))
            })
            .collect()
    }

    /// Returns a user's account, without devices and list entries.
    pub fn user(&self, user: &UserId) -> Result<Option<Account>, StoreError> {
        self.read_row(&keys::user(user), row::decode_account)
    }

    /// Returns the image of a user's avatar.
    pub fn avatar(&self, user: &UserId) -> Result<Option<ByteBuf>, StoreError> {
        Ok(self.tables.get(&keys::avatar(user))?.map(ByteBuf::from))
    }

    /// Returns the least user id in `slot` that is `from` or sorts after it. Costs one seek.
    pub fn first_user(&self, slot: u16, from: &str) -> Result<Option<UserId>, StoreError> {
        let range = keys::users_from(slot, from);
        let rows =
            self.tables.scan(KeyRange::new(range.start, range.end), Direction::Ascending, 1)?;
        rows.first().map(|(key, _)| keys::decode_user(key).map_err(corrupt_row)).transpose()
    }

    /// Returns who chose the id of a group, if that was recorded and the group is not deleted.
    pub fn group_origin(&self, group: &UserId) -> Result<Option<GroupOrigin>, StoreError> {
        Ok(self.read_row(&keys::group_name(group), row::decode_group_name)?.flatten())
    }

    /// Like [`Self::first_user`], for the groups that are not deleted.
    pub fn first_group(&self, slot: u16, from: &str) -> Result<Option<UserId>, StoreError> {
        let rows = self.first_rows(keys::groups_from(slot, from), 1)?;
        rows.first().map(|(key, _)| keys::decode_group_name(key).map_err(corrupt_row)).transpose()
    }

    /// Like [`Self::first_group`], for the groups that have `tag`.
    pub fn first_tagged_group(
        &self,
        slot: u16,
        tag: &chat::Tag,
        from: &str,
    ) -> Result<Option<UserId>, StoreError> {
        let rows = self.first_rows(keys::tagged_groups_from(slot, tag, from), 1)?;
        let entry = rows.first().map(|(key, _)| keys::decode_group_tag(key).map_err(corrupt_row));
        Ok(entry.transpose()?.map(|entry| entry.group))
    }

    /// If `id` is a managed group with exactly two members, one of whom is `user`, returns the
    /// other member.
    pub fn managed_peer(
        &self,
        id: ConversationId,
        user: &UserId,
    ) -> Result<Option<UserId>, StoreError> {
        let is_pair = |view: &ConversationView| {
            view.head.is_managed() && !view.head.is_channel() && view.member_count() == 2
        };
        if !self.view(id, &[])?.as_ref().is_some_and(is_pair) {
            return Ok(None);
        }
        let mut members = self.members(id)?;
        Ok(members.remove(user).and_then(|_| members.into_keys().next()))
    }

    /// Returns the image of a group's avatar.
    pub fn group_avatar(&self, id: ConversationId) -> Result<Option<ByteBuf>, StoreError> {
        Ok(self.tables.get(&keys::group_avatar(id))?.map(ByteBuf::from))
    }

    /// Returns the first `limit` seqs after `after` in the thread of `root`, without deleted messages.
    pub fn replies(
        &self,
        id: ConversationId,
        root: Seq,
        after: Seq,
        limit: usize,
    ) -> Result<Vec<Seq>, StoreError> {
        let range = keys::reply(id, root, after.next())..keys::reply(id, root, Seq(u64::MAX));
        let seq =
            |(key, _): &store::tables::Row| Ok(keys::decode_reply(key).map_err(corrupt_row)?.2);
        self.first_rows(range, limit)?.iter().map(seq).collect()
    }

    /// Returns one device of a user, or `None` if its session has ended.
    pub fn device(&self, user: &UserId, device: DeviceId) -> Result<Option<Device>, StoreError> {
        self.read_row(&keys::device(user, device), row::decode_device)
    }

    /// Returns all devices of a user, at most [`DEVICES_MAX`](chat::limits::DEVICES_MAX).
    pub fn devices(&self, user: &UserId) -> Result<Vec<(DeviceId, Device)>, StoreError> {
        let rows = load::scan_all(&*self.tables, keys::device_range(user))?;
        rows.iter()
            .map(|(key, value)| {
                let (_, device) = keys::decode_device(key).map_err(corrupt_row)?;
                Ok((device, row::decode_device(value).map_err(corrupt_row)?))
            })
            .collect()
    }

    /// Returns whether any device of a user is signed in.
    pub(crate) fn has_devices(&self, user: &UserId) -> Result<bool, StoreError> {
        Ok(!self.first_rows(keys::device_range(user), 1)?.is_empty())
    }

    /// Returns the conversations that a user is a member of, or was one of earlier. The result has
    /// the first `limit` ids after `after`, in ascending order.
    pub(crate) fn conversations_ever_joined(
        &self,
        user: &UserId,
        after: Option<ConversationId>,
        limit: usize,
    ) -> Result<Vec<ConversationId>, StoreError> {
        let scan = |range: Range<bytes::Bytes>,
                    key: fn(&UserId, ConversationId) -> bytes::Bytes| {
            let start = after.map_or(range.start, |after| keys::prefix_end(&key(user, after)));
            self.tables.scan(KeyRange::new(start, range.end), Direction::Ascending, limit)
        };
        // Read the current list entries before the former entries. If an entry is removed from the
        // list between the two scans, it is then still found. In the opposite order, both scans
        // could miss it.
        let listed = scan(keys::list_entry_range(user), keys::list_entry)?;
        let former = scan(keys::former_list_entry_range(user), keys::former_list_entry)?;
        let listed = listed.iter().map(|(key, _)| keys::decode_list_entry(key));
        let found = listed.chain(former.iter().map(|(key, _)| keys::decode_former_list_entry(key)));
        let found = found.map(|key| key.map(|(_, id)| id).map_err(corrupt_row));
        let found = found.collect::<Result<BTreeSet<_>, _>>()?;
        Ok(found.into_iter().take(limit).collect())
    }

    /// Returns the users in a slot who have pending cleanup.
    pub fn pending_cleanups(&self, slot: u16) -> Result<Vec<UserId>, StoreError> {
        let rows = load::scan_all(&*self.tables, keys::pending_cleanup_range(slot))?;
        rows.iter().map(|(key, _)| keys::decode_pending_cleanup(key).map_err(corrupt_row)).collect()
    }

    /// Returns an asset's record.
    pub fn asset(&self, id: AssetId) -> Result<Option<Asset>, StoreError> {
        self.read_row(&keys::asset(id), row::decode_asset)
    }

    /// Returns a conversation's grant epoch. None of the conversation's messages relies on an asset
    /// grant that is older than this epoch.
    pub fn grant_epoch(&self, id: ConversationId) -> Result<GrantEpoch, StoreError> {
        Ok(self.read_row(&keys::grant_epoch(id), row::decode_grant_epoch)?.unwrap_or_default())
    }

    /// Returns a user's total storage usage.
    pub fn storage(&self, user: &UserId) -> Result<StorageUsage, StoreError> {
        Ok(self
            .read_row(&keys::storage_usage(user), row::decode_storage_usage)?
            .unwrap_or_default())
    }

    /// Returns all assets of a slot. There are few, because ids spread evenly over the slots.
    pub fn assets_in_slot(&self, slot: u16) -> Result<Vec<(AssetId, Asset)>, StoreError> {
        let rows = load::scan_all(&*self.tables, keys::asset_range(slot))?;
        rows.iter()
            .map(|(key, value)| {
                let id = keys::decode_asset(key).map_err(corrupt_row)?;
                Ok((id, row::decode_asset(value).map_err(corrupt_row)?))
            })
            .collect()
    }

    /// Returns the per-asset storage charges of all users in a slot.
    pub fn asset_charges_in_slot(
        &self,
        slot: u16,
    ) -> Result<Vec<(UserId, AssetId, AssetCharge)>, StoreError> {
        let rows = load::scan_all(&*self.tables, keys::storage_range(slot))?;
        let charges = rows.iter().filter_map(|(key, value)| {
            let (user, asset) = keys::decode_storage_charge(key).ok()?;
            Some(
                row::decode_storage_charge(value)
                    .map_err(corrupt_row)
                    .map(|charge| (user, asset, charge)),
            )
        });
        charges.collect()
    }

    /// Returns a user's push registrations with their notifications, marks and dead letters.
    pub fn push_registrations(
        &self,
        user: &UserId,
    ) -> Result<BTreeMap<PushId, PushRegistration>, StoreError> {
        load::push_registrations(&load::scan_all(&*self.tables, keys::push_range(user))?)
    }

    /// Returns the users in a slot who have push registrations.
    pub fn push_users(&self, slot: u16) -> Result<Vec<UserId>, StoreError> {
        let rows = load::scan_all(&*self.tables, keys::push_user_range(slot))?;
        rows.iter().map(|(key, _)| keys::decode_push_user(key).map_err(corrupt_row)).collect()
    }

    /// Returns whether a push registration exists. Reads one row.
    pub fn has_push_registration(&self, user: &UserId, push: PushId) -> Result<bool, StoreError> {
        Ok(self.tables.get(&keys::push_registration(user, push))?.is_some())
    }

    /// Returns the claim on a device's push address.
    pub fn push_claim(&self, address: PushAddress) -> Result<Option<PushClaim>, StoreError> {
        self.read_row(&keys::push_claim(address), row::decode_push_claim)
    }

    /// Returns the claimed push addresses of a slot.
    pub fn push_addresses(&self, slot: u16) -> Result<Vec<PushAddress>, StoreError> {
        let rows = load::scan_all(&*self.tables, keys::push_claim_range(slot))?;
        rows.iter().map(|(key, _)| keys::decode_push_claim(key).map_err(corrupt_row)).collect()
    }

    /// Returns those of `slots` that contain rows, or did until recently. The default engine reads
    /// no file for this.
    ///
    /// If a read fails, all slots that have not been checked yet are included in the result. The
    /// caller then gets the error when it reads those slots.
    pub fn occupied_slots(&self, slots: Range<u16>) -> Vec<u16> {
        let mut from = slots.start;
        let mut found = Vec::new();
        while from < slots.end {
            let rest = keys::slot_range(from, slots.end);
            let rest = KeyRange::new(rest.start, rest.end);
            let Ok(next) = self.tables.first_occupied(rest) else {
                found.extend(from..slots.end);
                break;
            };
            let Some(slot) = next.as_ref().and_then(|key| key.first_chunk()) else { break };
            let slot = u16::from_be_bytes(*slot);
            found.push(slot);
            from = slot + 1;
        }
        found
    }

    /// Returns all conversations of a slot. Costs one seek per conversation, skipping the rows
    /// between heads.
    pub fn conversations_in_slot(&self, slot: u16) -> Result<Vec<ConversationId>, StoreError> {
        let range = keys::conversation_states_range(slot);
        let mut from = range.start;
        let mut found = Vec::new();
        loop {
            let rest = KeyRange::new(from, range.end.clone());
            let next = self.tables.scan(rest, Direction::Ascending, 1)?;
            let Some((key, _)) = next.first() else { return Ok(found) };
            let (id, exists) = match keys::parse(key).map_err(corrupt_row)? {
                keys::Key::Head(id) => (id, true),
                keys::Key::Blocks(id) => (id, false),
                other => return Err(load::unexpected_key(&other)),
            };
            from = keys::after_conversation(id);
            found.extend(exists.then_some(id));
        }
    }

    /// Returns the conversations of a slot that have a retention period.
    pub fn conversations_with_retention(
        &self,
        slot: u16,
    ) -> Result<Vec<ConversationId>, StoreError> {
        let rows = load::scan_all(&*self.tables, keys::retention_range(slot))?;
        rows.iter().map(|(key, _)| keys::decode_retention(key).map_err(corrupt_row)).collect()
    }

    fn read_row<T>(
        &self,
        key: &[u8],
        decode: impl FnOnce(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, StoreError> {
        let Some(value) = self.tables.get(key)? else {
            return Ok(None);
        };
        decode(&value).map(Some).map_err(corrupt_row)
    }
}

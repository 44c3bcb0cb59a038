//! The trait through which the client-facing code reads applied state, so that it can be tested
//! without Raft.

use std::collections::BTreeMap;
use std::ops::Range;

use chat::{
    Asset, AssetCharge, AssetId, Change, ChangeNumber, ChannelMember, Conversation,
    ConversationHead, ConversationId, ConversationKind, ConversationListEntry, ConversationView,
    Cursor, Device, DeviceId, Fence, HistoryVisibility, Member, Message, MessageId, NameClaim,
    Overlay, Producer, PushId, PushRegistration, Seq, StorageUsage, UserId, UserRecord,
};
use proto::row::{Account, GroupInfo, Settings};
use store::StoreError;

use crate::shard::state::ShardReader;

/// The seq of the message that one device sent under a given client message id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MessageLocation {
    pub(crate) device: DeviceId,
    pub(crate) seq: Seq,
}

/// The order in which messages are read, which also decides from which end the limit counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    OldestFirst,
    NewestFirst,
}

/// A range of messages to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MessageRange {
    /// The exclusive lower bound.
    pub(crate) after: Seq,
    /// The exclusive upper bound. A read on behalf of a user must stop where the conversation ended
    /// when their membership was checked. Later messages may postdate their removal, and installing
    /// a snapshot writes the messages first.
    pub(crate) before: Option<Seq>,
    pub(crate) limit: usize,
    pub(crate) direction: Order,
}

impl MessageRange {
    /// Returns the range that contains only `seq`.
    pub(crate) fn single(seq: Seq) -> Self {
        let (after, before) = (Seq(seq.0.saturating_sub(1)), Some(seq.next()));
        Self { after, before, limit: 1, direction: Order::OldestFirst }
    }
}

/// Read access to this node's applied state of all shards. Point and range reads take microseconds.
///
/// A method fails only on a storage error, which is never the caller's fault.
pub(crate) trait Replica: super::ModerationReplica + Send + Sync + 'static {
    /// Returns a conversation's full state, without its messages. Reads a row per member and
    /// device, so prefer [`Replica::view`]. It has only the owners and admins of a channel.
    fn conversation(&self, id: ConversationId) -> Result<Option<Conversation>, StoreError>;
    /// Returns a conversation's head and receipts, with the membership and progress of `users`.
    /// The number of rows read does not grow with the size of a group.
    fn view(
        &self,
        id: ConversationId,
        users: &[&UserId],
    ) -> Result<Option<ConversationView>, StoreError>;
    /// Like [`Replica::view`], for all members. In a large group it reads no row of a device.
    /// It has only the owners and admins of a channel.
    fn view_of_all_members(
        &self,
        id: ConversationId,
    ) -> Result<Option<ConversationView>, StoreError>;
    /// Returns a conversation's head: the part of its state that every message updates.
    fn head(&self, id: ConversationId) -> Result<Option<ConversationHead>, StoreError>;
    /// Returns one user's membership.
    fn member(&self, id: ConversationId, user: &UserId) -> Result<Option<Member>, StoreError>;
    /// Returns one device's cursor.
    fn cursor(&self, id: ConversationId, device: DeviceId) -> Result<Option<Cursor>, StoreError>;
    /// Returns a device's send state, or `None` if it has sent no message in the conversation.
    fn producer(
        &self,
        id: ConversationId,
        device: DeviceId,
    ) -> Result<Option<Producer>, StoreError>;
    /// Returns a user's record, with the progress and message count of their removed devices.
    fn user_record(
        &self,
        id: ConversationId,
        user: &UserId,
    ) -> Result<Option<UserRecord>, StoreError>;
    /// Returns the messages in `range`, in its order. A read of more than a few on behalf of a
    /// user belongs in [`scan`](super::scan), which also bounds its bytes.
    fn messages(&self, id: ConversationId, range: MessageRange)
    -> Result<Vec<Message>, StoreError>;
    /// Returns the overlays (edits, deletions, reactions) of the messages from `from` to `to` that
    /// have one. Only worth calling if the conversation has changes; see
    /// [`ConversationHead::last_change`].
    fn overlays(
        &self,
        id: ConversationId,
        from: Seq,
        to: Seq,
    ) -> Result<BTreeMap<Seq, Overlay>, StoreError>;
    /// Returns the last `limit` of those overlays.
    fn newest_overlays(
        &self,
        id: ConversationId,
        from: Seq,
        to: Seq,
        limit: usize,
    ) -> Result<BTreeMap<Seq, Overlay>, StoreError>;
    /// Returns up to `limit` changes with a number above `after`.
    fn changes(
        &self,
        id: ConversationId,
        after: ChangeNumber,
        limit: usize,
    ) -> Result<Vec<Change>, StoreError>;
    /// Returns the MLS group info that a device needs to join an encrypted conversation, or `None`
    /// if the conversation is not encrypted.
    fn group_info(&self, id: ConversationId) -> Result<Option<GroupInfo>, StoreError>;
    /// Returns all members. Of a channel, only its owners and admins.
    fn members(&self, id: ConversationId) -> Result<BTreeMap<UserId, Member>, StoreError>;
    /// Returns the first `limit` members of a channel after `after`, ascending by user id. They
    /// include its owners and admins.
    fn channel_members(
        &self,
        id: ConversationId,
        after: Option<&UserId>,
        limit: usize,
    ) -> Result<Vec<(UserId, ChannelMember)>, StoreError> {
        let rows = self.channel_member_rows(id, after, limit)?;
        Ok(if self.head(id)?.is_some_and(|head| !head.deleted) { rows } else { Vec::new() })
    }
    /// Like [`Replica::channel_members`], but also finds the rows that a deleted channel still has.
    fn channel_member_rows(
        &self,
        id: ConversationId,
        after: Option<&UserId>,
        limit: usize,
    ) -> Result<Vec<(UserId, ChannelMember)>, StoreError>;
    /// Returns a user's settings.
    fn settings(&self, user: &UserId) -> Result<Settings, StoreError>;
    /// Returns the messages with this client message id, one for each device that used it.
    fn locate_message(
        &self,
        id: ConversationId,
        message: &MessageId,
    ) -> Result<Vec<MessageLocation>, StoreError>;
    /// Returns whether `device` has made a change with this client change id.
    fn has_change(
        &self,
        id: ConversationId,
        change: &MessageId,
        device: DeviceId,
    ) -> Result<bool, StoreError>;
    /// Returns the application's data of a group.
    fn group_custom(&self, id: ConversationId) -> Result<Option<chat::CustomData>, StoreError>;
    /// Returns the claim on all spellings of a lowercase user or group id.
    fn name_claim(&self, lowercase: &UserId) -> Result<Option<NameClaim>, StoreError>;
    /// Returns a user's account.
    fn user(&self, user: &UserId) -> Result<Option<Account>, StoreError>;
    /// Returns the least user id in `slot` that is `from` or sorts after it.
    fn first_user(&self, slot: u16, from: &str) -> Result<Option<UserId>, StoreError>;
    /// Returns one device's session record.
    fn device(&self, user: &UserId, device: DeviceId) -> Result<Option<Device>, StoreError>;
    /// Returns all of a user's devices that have a session.
    fn devices(&self, user: &UserId) -> Result<Vec<(DeviceId, Device)>, StoreError>;
    /// Returns a user's conversation list.
    fn links(
        &self,
        user: &UserId,
    ) -> Result<Vec<(ConversationId, ConversationListEntry)>, StoreError>;
    /// Returns the first `limit` conversations after `after` that a user is or was in, ascending.
    fn conversations_ever_joined(
        &self,
        user: &UserId,
        after: Option<ConversationId>,
        limit: usize,
    ) -> Result<Vec<ConversationId>, StoreError>;
    /// Returns the users in a slot who have pending cleanup.
    fn pending_cleanups(&self, slot: u16) -> Result<Vec<UserId>, StoreError>;
    /// Returns an asset's record.
    fn asset(&self, id: AssetId) -> Result<Option<Asset>, StoreError>;
    /// Returns the conversation's fence: its messages may not rely on an asset grant older than
    /// this.
    fn fence(&self, id: ConversationId) -> Result<Fence, StoreError>;
    /// Returns whether a message at or after `from` that is neither deleted nor expired has `asset`
    /// attached.
    fn references_asset(
        &self,
        id: ConversationId,
        asset: AssetId,
        from: Seq,
    ) -> Result<bool, StoreError>;
    /// Returns all assets in a slot.
    fn assets_in_slot(&self, slot: u16) -> Result<Vec<(AssetId, Asset)>, StoreError>;
    /// Returns the assets that are charged to the quotas of a slot's users.
    fn asset_charges_in_slot(
        &self,
        slot: u16,
    ) -> Result<Vec<(UserId, AssetId, AssetCharge)>, StoreError>;
    /// Returns a user's asset storage usage.
    fn storage(&self, user: &UserId) -> Result<StorageUsage, StoreError>;
    /// Returns a user's push registrations.
    fn push_registrations(
        &self,
        user: &UserId,
    ) -> Result<BTreeMap<PushId, PushRegistration>, StoreError>;
    /// Returns those of `slots` that may contain rows, in order, so that a full scan can skip the
    /// rest.
    fn occupied_slots(&self, slots: Range<u16>) -> Vec<u16>;
    /// Returns all conversations in a slot.
    fn conversations(&self, slot: u16) -> Result<Vec<ConversationId>, StoreError>;
    /// Returns the conversations in a slot that have a retention limit.
    fn conversations_with_retention(&self, slot: u16) -> Result<Vec<ConversationId>, StoreError>;
    /// Returns the users in a slot who have push registrations.
    fn push_users(&self, slot: u16) -> Result<Vec<UserId>, StoreError>;
}

/// Returns the first change that `member` may see. In a group that hides history from before
/// joining, that is the change that added them. Later changes to earlier messages must still be
/// hidden.
pub(crate) fn changes_visible_from(kind: &ConversationKind, member: &Member) -> ChangeNumber {
    match kind {
        ConversationKind::Group { history: HistoryVisibility::SinceJoin, .. } => {
            member.joined_change
        }
        ConversationKind::Group { history: HistoryVisibility::All, .. }
        | ConversationKind::Direct { .. } => ChangeNumber(0),
    }
}

/// Returns the first seq that `member` may see and that has not expired.
pub(crate) fn visible_from(head: &ConversationHead, member: &Member) -> Seq {
    permitted_from(&head.kind, member).max(head.expired.next())
}

/// Returns the first seq that `member` may see, ignoring expiry.
pub(crate) fn permitted_from(kind: &ConversationKind, member: &Member) -> Seq {
    match kind {
        ConversationKind::Group { history: HistoryVisibility::SinceJoin, .. } => {
            member.joined_at.next()
        }
        ConversationKind::Group { history: HistoryVisibility::All, .. }
        | ConversationKind::Direct { .. } => Seq(1),
    }
}

impl Replica for ShardReader {
    fn conversation(&self, id: ConversationId) -> Result<Option<Conversation>, StoreError> {
        Self::conversation(self, id)
    }

    fn view(
        &self,
        id: ConversationId,
        users: &[&UserId],
    ) -> Result<Option<ConversationView>, StoreError> {
        Self::view(self, id, users)
    }

    fn view_of_all_members(
        &self,
        id: ConversationId,
    ) -> Result<Option<ConversationView>, StoreError> {
        Self::view_of_all_members(self, id)
    }

    fn head(&self, id: ConversationId) -> Result<Option<ConversationHead>, StoreError> {
        Self::head(self, id)
    }

    fn member(&self, id: ConversationId, user: &UserId) -> Result<Option<Member>, StoreError> {
        Self::member(self, id, user)
    }

    fn cursor(&self, id: ConversationId, device: DeviceId) -> Result<Option<Cursor>, StoreError> {
        Self::cursor(self, id, device)
    }

    fn producer(
        &self,
        id: ConversationId,
        device: DeviceId,
    ) -> Result<Option<Producer>, StoreError> {
        Self::producer(self, id, device)
    }

    fn user_record(
        &self,
        id: ConversationId,
        user: &UserId,
    ) -> Result<Option<UserRecord>, StoreError> {
        Self::user_record(self, id, user)
    }

    fn messages(
        &self,
        id: ConversationId,
        range: MessageRange,
    ) -> Result<Vec<Message>, StoreError> {
        let newest_first = range.direction == Order::NewestFirst;
        Self::messages(self, id, range.after, range.before, range.limit, newest_first)
    }

    fn overlays(
        &self,
        id: ConversationId,
        from: Seq,
        to: Seq,
    ) -> Result<BTreeMap<Seq, Overlay>, StoreError> {
        Self::overlays(self, id, from, to)
    }

    fn newest_overlays(
        &self,
        id: ConversationId,
        from: Seq,
        to: Seq,
        limit: usize,
    ) -> Result<BTreeMap<Seq, Overlay>, StoreError> {
        Self::newest_overlays(self, id, from, to, limit)
    }

    fn changes(
        &self,
        id: ConversationId,
        after: ChangeNumber,
        limit: usize,
    ) -> Result<Vec<Change>, StoreError> {
        Self::changes(self, id, after, limit)
    }

    fn group_info(&self, id: ConversationId) -> Result<Option<GroupInfo>, StoreError> {
        Self::group_info(self, id)
    }

    fn members(&self, id: ConversationId) -> Result<BTreeMap<UserId, Member>, StoreError> {
        Self::members(self, id)
    }

    fn channel_member_rows(
        &self,
        id: ConversationId,
        after: Option<&UserId>,
        limit: usize,
    ) -> Result<Vec<(UserId, ChannelMember)>, StoreError> {
        Self::channel_member_rows(self, id, after, limit)
    }

    fn settings(&self, user: &UserId) -> Result<Settings, StoreError> {
        Self::settings(self, user)
    }

    fn locate_message(
        &self,
        id: ConversationId,
        message: &MessageId,
    ) -> Result<Vec<MessageLocation>, StoreError> {
        let locations = Self::dedup_records(self, id, message)?;
        Ok(locations
            .into_iter()
            .map(|(device, record)| MessageLocation { device, seq: record.seq })
            .collect())
    }

    fn has_change(
        &self,
        id: ConversationId,
        change: &MessageId,
        device: DeviceId,
    ) -> Result<bool, StoreError> {
        Self::has_change(self, id, change, device)
    }

    fn group_custom(&self, id: ConversationId) -> Result<Option<chat::CustomData>, StoreError> {
        Self::group_custom(self, id)
    }

    fn name_claim(&self, lowercase: &UserId) -> Result<Option<NameClaim>, StoreError> {
        Self::name_claim(self, lowercase)
    }

    fn user(&self, user: &UserId) -> Result<Option<Account>, StoreError> {
        Self::user(self, user)
    }

    fn first_user(&self, slot: u16, from: &str) -> Result<Option<UserId>, StoreError> {
        Self::first_user(self, slot, from)
    }

    fn device(&self, user: &UserId, device: DeviceId) -> Result<Option<Device>, StoreError> {
        Self::device(self, user, device)
    }

    fn conversations_ever_joined(
        &self,
        user: &UserId,
        after: Option<ConversationId>,
        limit: usize,
    ) -> Result<Vec<ConversationId>, StoreError> {
        Self::conversations_ever_joined(self, user, after, limit)
    }

    fn pending_cleanups(&self, slot: u16) -> Result<Vec<UserId>, StoreError> {
        Self::pending_cleanups(self, slot)
    }

    fn asset(&self, id: AssetId) -> Result<Option<Asset>, StoreError> {
        Self::asset(self, id)
    }

    fn fence(&self, id: ConversationId) -> Result<Fence, StoreError> {
        Self::fence(self, id)
    }

    fn references_asset(
        &self,
        id: ConversationId,
        asset: AssetId,
        from: Seq,
    ) -> Result<bool, StoreError> {
        ShardReader::references_asset(self, id, asset, from)
    }

    fn assets_in_slot(&self, slot: u16) -> Result<Vec<(AssetId, Asset)>, StoreError> {
        Self::assets_in_slot(self, slot)
    }

    fn asset_charges_in_slot(
        &self,
        slot: u16,
    ) -> Result<Vec<(UserId, AssetId, AssetCharge)>, StoreError> {
        Self::asset_charges_in_slot(self, slot)
    }

    fn storage(&self, user: &UserId) -> Result<StorageUsage, StoreError> {
        Self::storage(self, user)
    }

    fn devices(&self, user: &UserId) -> Result<Vec<(DeviceId, Device)>, StoreError> {
        Self::devices(self, user)
    }

    fn links(
        &self,
        user: &UserId,
    ) -> Result<Vec<(ConversationId, ConversationListEntry)>, StoreError> {
        Self::links(self, user)
    }

    fn push_registrations(
        &self,
        user: &UserId,
    ) -> Result<BTreeMap<PushId, PushRegistration>, StoreError> {
        Self::push_registrations(self, user)
    }

    fn push_users(&self, slot: u16) -> Result<Vec<UserId>, StoreError> {
        Self::push_users_in_slot(self, slot)
    }

    fn occupied_slots(&self, slots: Range<u16>) -> Vec<u16> {
        Self::non_empty_slots(self, slots)
    }

    fn conversations(&self, slot: u16) -> Result<Vec<ConversationId>, StoreError> {
        Self::conversations_in_slot(self, slot)
    }

    fn conversations_with_retention(&self, slot: u16) -> Result<Vec<ConversationId>, StoreError> {
        Self::conversations_with_retention(self, slot)
    }
}

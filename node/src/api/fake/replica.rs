//! The `Replica` implementation of the fake cluster.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use chat::{
    Asset, AssetCharge, AssetId, Change, ChangeNumber, ChannelMember, Conversation,
    ConversationHead, ConversationId, ConversationListEntry, ConversationView, Cursor, Device,
    DeviceId, Fence, Member, Message, MessageId, NameClaim, Overlay, Producer, PushId,
    PushRegistration, Seq, StorageUsage, UserId, UserRecord,
};
use proto::row::{Account, GroupInfo, Settings};
use store::StoreError;

use super::FakeCluster;
use crate::shard::history::{Direction, MessageLocation, MessageRange, Replica};

impl FakeCluster {
    fn view_of<'a>(
        &self,
        id: ConversationId,
        conversation: &Conversation,
        users: impl Iterator<Item = &'a UserId>,
    ) -> ConversationView {
        if !conversation.head.is_channel() {
            return conversation.view(users);
        }
        let rows = self.state.lock().channels.members(id, users);
        ConversationView::of_channel(conversation.head.clone(), rows)
    }
}

impl Replica for FakeCluster {
    fn conversation(&self, id: ConversationId) -> Result<Option<Conversation>, StoreError> {
        self.conversations_read.fetch_add(1, Ordering::Relaxed);
        let conversation = self.state.lock().conversations.get(&id).cloned();
        self.run_pending_removal();
        Ok(conversation)
    }

    fn view(
        &self,
        id: ConversationId,
        users: &[&UserId],
    ) -> Result<Option<ConversationView>, StoreError> {
        Ok(self.conversation(id)?.map(|loaded| self.view_of(id, &loaded, users.iter().copied())))
    }

    fn view_of_all_members(
        &self,
        id: ConversationId,
    ) -> Result<Option<ConversationView>, StoreError> {
        Ok(self.conversation(id)?.map(|loaded| self.view_of(id, &loaded, loaded.members.keys())))
    }

    fn head(&self, id: ConversationId) -> Result<Option<ConversationHead>, StoreError> {
        self.heads_read.fetch_add(1, Ordering::Relaxed);
        Ok(self.state.lock().conversations.get(&id).map(|stored| stored.head.clone()))
    }

    fn member(&self, id: ConversationId, user: &UserId) -> Result<Option<Member>, StoreError> {
        self.members_read.fetch_add(1, Ordering::Relaxed);
        let state = self.state.lock();
        let stored = state.conversations.get(&id).filter(|stored| !stored.head.deleted);
        let in_channel = || state.channels.member(id, user).map(|row| row.member);
        let member =
            stored.and_then(|stored| stored.members.get(user).copied().or_else(in_channel));
        drop(state);
        self.run_pending_removal();
        Ok(member)
    }

    fn cursor(&self, id: ConversationId, device: DeviceId) -> Result<Option<Cursor>, StoreError> {
        let state = self.state.lock();
        Ok(state.conversations.get(&id).and_then(|stored| stored.cursors.get(&device).cloned()))
    }

    fn producer(
        &self,
        id: ConversationId,
        device: DeviceId,
    ) -> Result<Option<Producer>, StoreError> {
        let state = self.state.lock();
        Ok(state.conversations.get(&id).and_then(|stored| stored.producers.get(&device).cloned()))
    }

    fn user_record(
        &self,
        id: ConversationId,
        user: &UserId,
    ) -> Result<Option<UserRecord>, StoreError> {
        let state = self.state.lock();
        Ok(state.conversations.get(&id).and_then(|stored| stored.user_records.get(user).cloned()))
    }

    fn messages(&self, id: ConversationId, span: MessageRange) -> Result<Vec<Message>, StoreError> {
        let state = self.state.lock();
        let end = span.before.unwrap_or(Seq(u64::MAX));
        if end <= span.after.next() {
            return Ok(Vec::new());
        }
        let found =
            state.messages.range((id, span.after.next())..(id, end)).map(|(_, message)| message);
        Ok(match span.direction {
            Direction::OldestFirst => found.take(span.limit).cloned().collect(),
            Direction::NewestFirst => found.rev().take(span.limit).cloned().collect(),
        })
    }

    fn locate_message(
        &self,
        id: ConversationId,
        message: &MessageId,
    ) -> Result<Vec<MessageLocation>, StoreError> {
        let state = self.state.lock();
        let from = (id, message.clone(), DeviceId(0));
        let to = (id, message.clone(), DeviceId(u64::MAX));
        let matches = state.earlier.range(from..=to);
        Ok(matches
            .map(|((_, _, device), earlier)| MessageLocation { device: *device, seq: earlier.seq })
            .collect())
    }

    fn overlays(
        &self,
        id: ConversationId,
        from: Seq,
        to: Seq,
    ) -> Result<BTreeMap<Seq, Overlay>, StoreError> {
        let state = self.state.lock();
        let found = state.overlays.range((id, from)..=(id, to));
        Ok(found.map(|((_, seq), overlay)| (*seq, overlay.clone())).collect())
    }

    fn newest_overlays(
        &self,
        id: ConversationId,
        from: Seq,
        to: Seq,
        limit: usize,
    ) -> Result<BTreeMap<Seq, Overlay>, StoreError> {
        Ok(self.overlays(id, from, to)?.into_iter().rev().take(limit).collect())
    }

    fn changes(
        &self,
        id: ConversationId,
        after: ChangeNumber,
        limit: usize,
    ) -> Result<Vec<Change>, StoreError> {
        let state = self.state.lock();
        let Some(from) = after.0.checked_add(1).map(ChangeNumber) else { return Ok(Vec::new()) };
        let found = state.changes.range((id, from)..=(id, ChangeNumber(u64::MAX)));
        Ok(found.take(limit).map(|(_, change)| change.clone()).collect())
    }

    fn has_change(
        &self,
        id: ConversationId,
        change: &MessageId,
        device: DeviceId,
    ) -> Result<bool, StoreError> {
        Ok(self.state.lock().earlier_changes.contains_key(&(id, change.clone(), device)))
    }

    fn group_custom(&self, id: ConversationId) -> Result<Option<chat::CustomData>, StoreError> {
        Ok(self.state.lock().group_customs.get(&id).cloned())
    }

    fn group_info(&self, id: ConversationId) -> Result<Option<GroupInfo>, StoreError> {
        let state = self.state.lock();
        let messages = state.messages.range((id, Seq(0))..=(id, Seq(u64::MAX)));
        Ok(messages.rev().find_map(|(_, message)| GroupInfo::from_message(message)))
    }

    fn members(&self, id: ConversationId) -> Result<BTreeMap<UserId, Member>, StoreError> {
        let state = self.state.lock();
        Ok(state.conversations.get(&id).map(|stored| stored.members.clone()).unwrap_or_default())
    }

    fn channel_member_rows(
        &self,
        id: ConversationId,
        after: Option<&UserId>,
        limit: usize,
    ) -> Result<Vec<(UserId, ChannelMember)>, StoreError> {
        Ok(self.state.lock().channels.page(id, after, limit))
    }

    fn settings(&self, user: &UserId) -> Result<Settings, StoreError> {
        Ok(self.state.lock().users.get(user).map(Settings::from).unwrap_or_default())
    }

    fn name_claim(&self, lowercase: &UserId) -> Result<Option<NameClaim>, StoreError> {
        Ok(self.state.lock().name_claims.get(lowercase).cloned().flatten())
    }

    fn user(&self, user: &UserId) -> Result<Option<Account>, StoreError> {
        Ok(self.state.lock().users.get(user).map(Account::from))
    }

    fn first_user(&self, slot: u16, from: &str) -> Result<Option<UserId>, StoreError> {
        let state = self.state.lock();
        Ok(state.by_slot.get(&slot).into_iter().flatten().find(|id| id.as_str() >= from).cloned())
    }

    fn device(&self, user: &UserId, device: DeviceId) -> Result<Option<Device>, StoreError> {
        let state = self.state.lock();
        Ok(state.users.get(user).and_then(|user| user.devices.get(&device).cloned()))
    }

    fn devices(&self, user: &UserId) -> Result<Vec<(DeviceId, Device)>, StoreError> {
        let state = self.state.lock();
        let devices = state.users.get(user).map(|user| user.devices.clone());
        Ok(devices.unwrap_or_default().into_iter().collect())
    }

    fn links(
        &self,
        user: &UserId,
    ) -> Result<Vec<(ConversationId, ConversationListEntry)>, StoreError> {
        self.lists_read.fetch_add(1, Ordering::Relaxed);
        let state = self.state.lock();
        let links = state.users.get(user).map(|user| user.conversations.clone());
        Ok(links.unwrap_or_default().into_iter().collect())
    }

    fn conversations_ever_joined(
        &self,
        user: &UserId,
        after: Option<ConversationId>,
        limit: usize,
    ) -> Result<Vec<ConversationId>, StoreError> {
        let state = self.state.lock();
        let joined = state.conversations.iter().filter(|(id, conversation)| {
            let is_member =
                conversation.is_member(user) || state.channels.member(**id, user).is_some();
            Some(**id) > after && (is_member || conversation.sent_by(user) > 0)
        });
        Ok(joined.map(|(id, _)| *id).take(limit).collect())
    }

    fn pending_cleanups(&self, slot: u16) -> Result<Vec<UserId>, StoreError> {
        let state = self.state.lock();
        let users = state.by_slot.get(&slot).into_iter().flatten();
        Ok(users.filter(|id| state.users[*id].cleanup.is_pending()).cloned().collect())
    }

    fn asset(&self, id: AssetId) -> Result<Option<Asset>, StoreError> {
        Ok(self.state.lock().assets.get(&id).cloned())
    }

    fn fence(&self, id: ConversationId) -> Result<Fence, StoreError> {
        Ok(self.state.lock().fences.get(&id).copied().unwrap_or_default())
    }

    fn references_asset(
        &self,
        id: ConversationId,
        asset: AssetId,
        from: Seq,
    ) -> Result<bool, StoreError> {
        let state = self.state.lock();
        let mut messages = state.messages.range((id, from)..=(id, Seq(u64::MAX)));
        Ok(messages.any(|(_, message)| message.body.assets().any(|named| named == asset)))
    }

    fn assets_in_slot(&self, slot: u16) -> Result<Vec<(AssetId, Asset)>, StoreError> {
        let state = self.state.lock();
        let all = state.assets.iter().filter(|(id, _)| id.slot() == slot);
        Ok(all.map(|(id, asset)| (*id, asset.clone())).collect())
    }

    fn asset_charges_in_slot(
        &self,
        slot: u16,
    ) -> Result<Vec<(UserId, AssetId, AssetCharge)>, StoreError> {
        let state = self.state.lock();
        let all = state.charges.iter().filter(|((user, _), _)| user.slot() == slot);
        Ok(all.map(|((user, id), charge)| (user.clone(), *id, *charge)).collect())
    }

    fn storage(&self, user: &UserId) -> Result<StorageUsage, StoreError> {
        Ok(self.state.lock().storages.get(user).copied().unwrap_or_default())
    }

    fn push_registrations(
        &self,
        user: &UserId,
    ) -> Result<BTreeMap<PushId, PushRegistration>, StoreError> {
        let state = self.state.lock();
        Ok(state.users.get(user).map(|user| user.pushes.clone()).unwrap_or_default())
    }

    fn occupied_slots(&self, slots: std::ops::Range<u16>) -> Vec<u16> {
        slots.collect()
    }

    fn conversations(&self, slot: u16) -> Result<Vec<ConversationId>, StoreError> {
        let state = self.state.lock();
        let in_slot = state.conversations.keys().filter(|id| id.slot() == slot);
        Ok(in_slot.copied().collect())
    }

    fn conversations_with_retention(&self, slot: u16) -> Result<Vec<ConversationId>, StoreError> {
        let state = self.state.lock();
        let all = state.conversations.iter();
        let with_retention = all.filter(|(id, conversation)| {
            id.slot() == slot && conversation.head.pending_retention().is_some()
        });
        Ok(with_retention.map(|(id, _)| *id).collect())
    }

    fn push_users(&self, slot: u16) -> Result<Vec<UserId>, StoreError> {
        let state = self.state.lock();
        let has_registrations = |id: &&UserId| !state.users[*id].pushes.is_empty();
        Ok(state
            .by_slot
            .get(&slot)
            .into_iter()
            .flatten()
            .filter(has_registrations)
            .cloned()
            .collect())
    }
}

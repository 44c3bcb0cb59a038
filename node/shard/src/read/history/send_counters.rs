//! Counts the messages that one user has sent in a conversation, by reading only that user's rows.
//!
//! Send counters ([`SenderState`] rows) are keyed by device, so the user's devices must be known.
//! They come from the user's own shard: the devices that are signed in, those that are signed out
//! but not yet cleaned up, and [`DeviceId::backend`]. A new device is not counted until the read of
//! the user's shard sees its sign-in.
//!
//! The counts are used for receipts. A channel has no receipts, so its [author
//! rows](chat::ChannelAuthor) are not read.

use std::collections::{BTreeMap, BTreeSet};

use chat::limits::ENDED_DEVICES_MAX;
use chat::{
    ConversationId, ConversationView, DeviceId, MemberHistory, OrderNumber, SenderState, UserId,
};
use store::StoreError;

use super::view_of_loaded;
use crate::state::ShardReader;

/// Returns the devices of `user` that may have send counters. `replica` is a replica of the user's
/// shard.
///
/// Returns `None` if so many devices have signed out that the shard may have forgotten some of
/// them.
///
/// # Errors
/// On a storage error.
pub fn device_ids(
    replica: &ShardReader,
    user: &UserId,
) -> Result<Option<BTreeSet<DeviceId>>, StoreError> {
    let mut devices = BTreeSet::from([DeviceId::backend(user)]);
    devices.extend(replica.devices(user)?.into_iter().map(|(device, _)| device));
    if let Some(account) = replica.user(user)? {
        if account.cleanup.ended.len() >= ENDED_DEVICES_MAX {
            return Ok(None);
        }
        devices.extend(account.cleanup.ended.into_keys());
    }
    Ok(Some(devices))
}

/// The number of messages that one user has sent in a conversation, by device.
#[derive(Debug, PartialEq, Eq)]
pub struct SendCounters {
    /// The order number of each device's last message. It equals the number of messages that the
    /// device has sent.
    last_orders: BTreeMap<DeviceId, OrderNumber>,
    /// The totals of the devices whose rows were removed.
    ended: MemberHistory,
}

impl SendCounters {
    /// Returns the conversation's view for `user`, and the user's send counters as of that view.
    /// `devices` comes from [`device_ids`].
    ///
    /// Normally only a few rows are read. The whole conversation is loaded instead if `devices` is
    /// `None`, if the conversation stores no receipt summary, or if the counters change during the
    /// read.
    ///
    /// # Errors
    /// On a storage error.
    pub fn read_with_view(
        replica: &ShardReader,
        id: ConversationId,
        user: &UserId,
        devices: Option<&BTreeSet<DeviceId>>,
    ) -> Result<Option<(ConversationView, Self)>, StoreError> {
        if let Some(devices) = devices {
            let counters = Self::read(replica, id, user, devices)?;
            let Some(view) = replica.view(id, &[user])? else { return Ok(None) };
            if Self::read(replica, id, user, devices)? == counters {
                return Ok(Some((view, counters)));
            }
        }
        let Some(conversation) = replica.conversation(id)? else { return Ok(None) };
        let view = view_of_loaded(replica, id, &conversation, user)?;
        let ended = conversation.member_histories.get(user).cloned();
        Ok(Some((view, Self::from_rows(user, conversation.sender_states, ended))))
    }

    /// Returns the number of messages that the user has ever sent, from any device.
    pub fn total(&self) -> u64 {
        self.ended.sent + self.last_orders.values().map(|order| order.0).sum::<u64>()
    }

    fn read(
        replica: &ShardReader,
        id: ConversationId,
        user: &UserId,
        devices: &BTreeSet<DeviceId>,
    ) -> Result<Self, StoreError> {
        let mut sender_states = BTreeMap::new();
        for &device in devices {
            sender_states.extend(
                replica.sender_state(id, device)?.map(|sender_state| (device, sender_state)),
            );
        }
        Ok(Self::from_rows(user, sender_states, replica.member_history(id, user)?))
    }

    fn from_rows(
        user: &UserId,
        sender_states: BTreeMap<DeviceId, SenderState>,
        ended: Option<MemberHistory>,
    ) -> Self {
        let own = sender_states.into_iter().filter(|(_, sender_state)| sender_state.user == *user);
        let last_orders =
            own.map(|(device, sender_state)| (device, sender_state.last_order)).collect();
        Self { last_orders, ended: ended.unwrap_or_default() }
    }
}

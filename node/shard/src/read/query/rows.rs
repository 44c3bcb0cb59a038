//! Queries that each make one call of `ShardReader`, for callers that need a single row or range.
//! Code that needs several reads of one shard defines a query of its own.

use std::collections::BTreeMap;

use chat::{
    Asset, AssetId, Blocks, ConversationHead, ConversationId, ConversationListEntry, Departure,
    Device, DeviceId, GrantEpoch, GroupOrigin, Member, NameClaim, PushAddress, PushClaim, PushId,
    PushRegistration, Seq, StorageUsage, Timestamp, UserId,
};
use proto::Problem;
use proto::row::{Account, Settings};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{LocalShard, Query, QueryError, QueryServer, Shards};

/// Defines, for each method of `ShardReader`, a query and a method of [`Shards`] that runs it with
/// `Recency::Monotonic`. The first argument determines the slot.
macro_rules! row_queries {
    ($($query:ident => $method:ident($($arg:ident: $pass:ident $type:ty),+) -> $output:ty;)+) => {
        $(
            #[derive(Serialize, Deserialize)]
            struct $query { $($arg: $type),+ }

            impl Query for $query {
                const NAME: &'static str = stringify!($method);
                type Output = $output;

                fn slot(&self) -> u16 {
                    ($(&self.$arg,)+).0.slot()
                }

                fn run(&self, shard: &LocalShard) -> Result<$output, QueryError> {
                    Ok(shard.$method($(argument!($pass, pass self.$arg)),+)?)
                }
            }

            impl Shards {
                /// Runs the `ShardReader` method of the same name on any replica of the shard.
                pub async fn $method(
                    &self,
                    $($arg: argument!($pass, type $type)),+
                ) -> Result<$output, Problem> {
                    self.query($query { $($arg: argument!($pass, own $arg)),+ }).await
                }
            }
        )+

        /// Registers this module's queries with `server`, so that this node answers them for other
        /// nodes.
        pub fn register_queries(server: &QueryServer) {
            $(server.register::<$query>();)+
        }
    };
}

/// Expands one argument of a row query to one of three forms: its type in the method's signature,
/// the value that the query stores, or the value that the query passes to `ShardReader`.
macro_rules! argument {
    (copied, type $type:ty) => {
        $type
    };
    (borrowed, type $type:ty) => {
        &$type
    };
    (copied, $action:ident $value:expr) => {
        $value
    };
    (borrowed, own $value:expr) => {
        $value.clone()
    };
    (borrowed, pass $value:expr) => {
        &$value
    };
}

row_queries! {
    ReadHead => head(id: copied ConversationId) -> Option<ConversationHead>;
    ReadMember => member(id: copied ConversationId, user: borrowed UserId) -> Option<Member>;
    ReadMembers => members(id: copied ConversationId) -> BTreeMap<UserId, Member>;
    ReadLastSeqBefore => last_seq_before(id: copied ConversationId, at: copied Timestamp) -> Seq;
    ReadBlocks => blocks(id: copied ConversationId) -> Blocks;
    ReadDeparture => departure(id: copied ConversationId, user: borrowed UserId) -> Departure;
    ReadGrantEpoch => grant_epoch(id: copied ConversationId) -> GrantEpoch;
    ReadUser => user(user: borrowed UserId) -> Option<Account>;
    ReadAvatar => avatar(user: borrowed UserId) -> Option<ByteBuf>;
    ReadGroupAvatar => group_avatar(id: copied ConversationId) -> Option<ByteBuf>;
    ReadManagedPeer => managed_peer(id: copied ConversationId, user: borrowed UserId) -> Option<UserId>;
    ReadSettings => settings(user: borrowed UserId) -> Settings;
    ReadNameClaim => name_claim(lowercase: borrowed UserId) -> Option<NameClaim>;
    ReadDevice => device(user: borrowed UserId, device: copied DeviceId) -> Option<Device>;
    ReadDevices => devices(user: borrowed UserId) -> Vec<(DeviceId, Device)>;
    ReadListEntry => list_entry(user: borrowed UserId, id: copied ConversationId) -> Option<ConversationListEntry>;
    ReadListEntries => list_entries(user: borrowed UserId, after: copied Option<ConversationId>, limit: copied usize)
        -> Vec<(ConversationId, ConversationListEntry)>;
    ReadBlockedUsers => blocked_users(user: borrowed UserId) -> Vec<UserId>;
    ReadStorage => storage(user: borrowed UserId) -> StorageUsage;
    ReadPushRegistrations => push_registrations(user: borrowed UserId)
        -> BTreeMap<PushId, PushRegistration>;
    HasPushRegistration => has_push_registration(user: borrowed UserId, push: copied PushId) -> bool;
    ReadPushClaim => push_claim(address: copied PushAddress) -> Option<PushClaim>;
    ReadGroupOrigin => group_origin(group: borrowed UserId) -> Option<GroupOrigin>;
    ReadAsset => asset(id: copied AssetId) -> Option<Asset>;
}

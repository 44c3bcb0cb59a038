//! Queries of a conversation's shard that the node runs before or after it sends a message.

use chat::{ConversationHead, ConversationId, DeviceId, MessageId, Permissions, Role, Seq, UserId};
use proto::DeliveryStatus;
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::history::batch::{Batch, KeyRead};
use shard::read::history::{DeliveryStatuses, MessageRange, is_contact_group};
use shard::read::query::{LocalShard, Query, QueryError, QueryServer};
use shard::state::ShardReader;
use store::StoreError;

use super::migration;

/// Registers this module's queries with `server`, so that this node answers them for other nodes.
pub fn register_queries(server: &QueryServer) {
    server.register::<IsStored>();
    server.register::<FindThreadRoot>();
    server.register::<Authorize>();
    server.register::<HasReacted>();
    server.register::<ReadOwners>();
    server.register::<ReadStatus>();
    server.register::<Batch<AreBothMembers>>();
}

/// Reads whether `device` has already stored a message or a change (such as an edit) with the given
/// client-chosen id.
#[derive(Serialize, Deserialize)]
pub(super) struct IsStored {
    pub(super) conversation: ConversationId,
    pub(super) id: MessageId,
    pub(super) device: DeviceId,
    pub(super) is_change: bool,
}

impl Query for IsStored {
    const NAME: &'static str = "send_is_stored";
    type Output = bool;

    fn slot(&self) -> u16 {
        self.conversation.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<bool, QueryError> {
        if self.is_change {
            return Ok(shard.has_change(self.conversation, &self.id, self.device)?);
        }
        Ok(shard.dedup_record(self.conversation, &self.id, self.device)?.is_some())
    }
}

/// Finds the root message of the thread that a new message joins. `thread` is the message that the
/// client named as the thread.
///
/// Returns `None` if this replica does not have the message `thread` yet.
#[derive(Serialize, Deserialize)]
pub(super) struct FindThreadRoot {
    pub(super) id: ConversationId,
    pub(super) thread: Seq,
    pub(super) device: DeviceId,
    pub(super) message_id: MessageId,
}

impl Query for FindThreadRoot {
    const NAME: &'static str = "send_thread_root";
    type Output = Option<Seq>;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Option<Seq>, QueryError> {
        if shard.head(self.id)?.is_none_or(|head| head.last_seq < self.thread) {
            return Ok(None);
        }
        let read =
            |seq| Ok::<_, StoreError>(shard.messages(self.id, MessageRange::single(seq))?.pop());
        let earlier_attempt = shard.dedup_record(self.id, &self.message_id, self.device)?;
        let stored = earlier_attempt.map(|it| read(it.seq())).transpose()?.flatten();
        let stored_thread = stored.and_then(|message| message.body.thread);
        let Some(message) = read(self.thread)?.filter(|message| message.erased.is_none()) else {
            // A retry must resolve to the same root as the stored attempt, even if the message that
            // it names has since been deleted.
            return Ok(Some(stored_thread.unwrap_or(self.thread)));
        };
        let Some(root) = message.body.thread else { return Ok(Some(self.thread)) };
        Ok(Some(migration::leave_nested_threads(read, self.thread, root, stored_thread)?))
    }
}

/// The values of [`Authorize::permission`].
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
enum RoleRequirement {
    Member,
    Post,
    #[default]
    Manage,
}

/// Reads a conversation's head. If the user lacks the required permissions, the query refuses them
/// in the same way as the conversation's shard would refuse their command.
#[derive(Serialize, Deserialize)]
pub(super) struct Authorize {
    id: ConversationId,
    user: UserId,
    /// The permissions that the user needs.
    required: Permissions,
    /// Has no effect. The previous release cannot decode a request without it.
    #[serde(default)]
    permission: RoleRequirement,
}

impl Authorize {
    pub(super) fn new(id: ConversationId, user: UserId, required: Permissions) -> Self {
        Self { id, user, required, permission: RoleRequirement::default() }
    }
}

impl Query for Authorize {
    const NAME: &'static str = "send_authorize";
    type Output = ConversationHead;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<ConversationHead, QueryError> {
        let role = shard.member(self.id, &self.user)?.map(|member| member.role);
        let head = shard.head(self.id)?;
        let head = head.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchConversation))?;
        head.authorize(role, self.required).map_err(Problem::from)?;
        Ok(head)
    }
}

/// Reads whether `user` has a reaction on a message.
#[derive(Serialize, Deserialize)]
pub(super) struct HasReacted {
    pub(super) id: ConversationId,
    pub(super) seq: Seq,
    pub(super) user: UserId,
}

impl Query for HasReacted {
    const NAME: &'static str = "send_has_reacted";
    type Output = bool;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<bool, QueryError> {
        let patches = shard.patches(self.id, self.seq, self.seq)?;
        Ok(patches.values().any(|patch| patch.reactions.contains_key(&self.user)))
    }
}

/// Reads the owners of a group.
#[derive(Serialize, Deserialize)]
pub(super) struct ReadOwners {
    pub(super) id: ConversationId,
}

impl Query for ReadOwners {
    const NAME: &'static str = "send_owners";
    type Output = Vec<UserId>;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Vec<UserId>, QueryError> {
        let members = shard.members(self.id)?.into_iter();
        Ok(members.filter(|(_, member)| member.role == Role::Owner).map(|(user, _)| user).collect())
    }
}

/// Reads the delivery status of a message, even an expired one, if the replica has applied it.
#[derive(Serialize, Deserialize)]
pub(super) struct ReadStatus {
    pub(super) id: ConversationId,
    pub(super) seq: Seq,
    pub(super) sender: UserId,
}

impl Query for ReadStatus {
    const NAME: &'static str = "send_status";
    type Output = Option<DeliveryStatus>;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Option<DeliveryStatus>, QueryError> {
        let view = shard.view(self.id, &[&self.sender])?;
        let view = view.filter(|view| self.seq <= view.head.last_seq);
        Ok(view.map(|view| DeliveryStatuses::new(Some(view)).status_at(self.seq, &self.sender)))
    }
}

/// Reads whether both users are members of a group that is not a channel.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct AreBothMembers {
    pub(super) one: UserId,
    pub(super) other: UserId,
}

impl KeyRead for AreBothMembers {
    const NAME: &'static str = "send_are_both_members";
    const KEYS_PER_YIELD: usize = 64;
    const KEYS_PER_QUERY: usize = 256;
    type Key = ConversationId;
    type Value = bool;

    fn slot(&self, id: &ConversationId) -> u16 {
        id.slot()
    }

    fn read(&self, replica: &ShardReader, id: &ConversationId) -> Result<bool, StoreError> {
        Ok(is_contact_group(replica, *id, &self.one)?
            && replica.member(*id, &self.other)?.is_some())
    }
}

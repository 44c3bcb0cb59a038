//! Delivers typing indicators and partial messages, from local clients or from other nodes, to the
//! members' sessions on this node. They are never stored or retried, and are dropped when a queue
//! is full.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use chat::{ConversationId, Member, UserId};
use store::StoreError;
use store::tables::Tables;

use crate::delivery::fanout::{Hint, PartialMessage, SessionRegistry, TypingEvent};
use crate::shard::history::Replica;
use crate::shard::state::ShardReader;

/// Looks up a conversation's members in the local replica.
trait MemberLookup: Send + Sync {
    fn members(&self, id: ConversationId) -> Result<BTreeMap<UserId, Member>, StoreError>;
}

/// Returns the members without a blocked user, who neither sends nor receives indicators: those of
/// the blocker would reveal their presence.
fn unblocked_members(
    replica: &dyn Replica,
    id: ConversationId,
) -> Result<BTreeMap<UserId, Member>, StoreError> {
    let mut members = replica.members(id)?;
    if members.len() == 2 {
        let blocks = replica.blocks(id)?;
        if blocks.by_low {
            members.pop_last();
        }
        if blocks.by_high {
            members.pop_first();
        }
    }
    Ok(members)
}

struct ReplicaLookup(Arc<dyn Replica>);

impl MemberLookup for ReplicaLookup {
    fn members(&self, id: ConversationId) -> Result<BTreeMap<UserId, Member>, StoreError> {
        unblocked_members(&*self.0, id)
    }
}

/// Holds the tables weakly, so that the peer RPC handler does not keep them open after the node has
/// released them.
struct WeakTablesLookup(Weak<dyn Tables>);

impl MemberLookup for WeakTablesLookup {
    fn members(&self, id: ConversationId) -> Result<BTreeMap<UserId, Member>, StoreError> {
        self.0.upgrade().map_or_else(
            || Ok(BTreeMap::new()),
            |tables| unblocked_members(&ShardReader::new(tables), id),
        )
    }
}

/// Posts typing indicators to this node's sessions. Cheap to clone.
#[derive(Clone)]
pub(crate) struct TypingNotifier {
    session_registry: SessionRegistry,
    members: Arc<dyn MemberLookup>,
}

impl TypingNotifier {
    /// Creates a notifier for the sessions in `directory` that looks up members in `replica`.
    pub(crate) fn new(session_registry: SessionRegistry, replica: Arc<dyn Replica>) -> Self {
        Self { session_registry, members: Arc::new(ReplicaLookup(replica)) }
    }

    /// Creates a notifier that holds `tables` weakly and does nothing once they are dropped.
    pub(crate) fn with_weak_tables(
        session_registry: SessionRegistry,
        tables: &Arc<dyn Tables>,
    ) -> Self {
        Self { session_registry, members: Arc::new(WeakTablesLookup(Arc::downgrade(tables))) }
    }

    /// Posts the indicator to all local sessions of the conversation's members, provided that the
    /// typing user is a member.
    pub(crate) fn notify(&self, typing: &TypingEvent) {
        self.post(typing.conversation, &typing.user, &Hint::Typing(Arc::new(typing.clone())));
    }

    /// Like [`Self::notify`], for the text of an unfinished message.
    pub(crate) fn notify_partial(&self, partial: PartialMessage) {
        let partial = Arc::new(partial);
        self.post(partial.conversation, &partial.user, &Hint::Partial(Arc::clone(&partial)));
    }

    fn post(&self, conversation: ConversationId, from: &UserId, hint: &Hint) {
        if self.session_registry.is_empty() {
            return;
        }
        match self.members.members(conversation) {
            Ok(members) if members.contains_key(from) => {
                self.session_registry.post_all(&members, hint);
            }
            Ok(_) => {}
            Err(error) => {
                tracing::error!(%error, "dropping a typing indicator or partial message: cannot read the members from the local replica")
            }
        }
    }
}

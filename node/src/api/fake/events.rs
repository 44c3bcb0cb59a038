//! Converts conversation events into the shard events that a real shard would publish.

use std::sync::Arc;

use chat::{ChangeKind, ConversationId, ConversationKind, Event};

use crate::shard::state::{Audience, ShardEvent};

pub(super) fn to_shard_events(
    conversation: ConversationId,
    event: Event,
    audience: &Arc<Audience>,
) -> Vec<ShardEvent> {
    let audience = Arc::clone(audience);
    let members = |added, removed| ShardEvent::Members { conversation, added, removed };
    vec![match event {
        Event::Changed(change) => {
            let members = match &change.kind {
                ChangeKind::Added { members: added } => {
                    Some(members(added.iter().cloned().collect(), Vec::new()))
                }
                _ => None,
            };
            let change = ShardEvent::Change { change, audience };
            return members.into_iter().chain([change]).collect();
        }
        Event::MemberLeft(left) => {
            let released = ShardEvent::receipts_after_departure(conversation, &left, &audience);
            let members = members(Vec::new(), vec![left.user.clone()]);
            let change = ShardEvent::Change { change: left.change, audience };
            return [members, change].into_iter().chain(released).collect();
        }
        Event::MessageSent(message) => ShardEvent::Message { message, audience },
        Event::CursorMoved {
            user,
            device,
            progress_before: best_before,
            progress_after: best_after,
            floors,
            ..
        } => {
            let delivered = (best_before.delivered, best_after.delivered);
            let read = (best_before.public_read, best_after.public_read);
            let read_on = (best_before.read < best_after.read).then_some((device, best_after.read));
            let floors = Arc::new(floors);
            ShardEvent::Cursors { conversation, user, delivered, read, read_on, audience, floors }
        }
        Event::GroupDeleted { members: former } => {
            let members = members(Vec::new(), former.into_iter().collect());
            return vec![members, ShardEvent::GroupDeleted(conversation)];
        }
        Event::ChannelMembers { added, removed, promotion } => {
            let change = promotion.map(|change| ShardEvent::Change { change, audience });
            return [members(added, removed)].into_iter().chain(change).collect();
        }
        Event::ChannelRead { user, device, read } => {
            ShardEvent::ChannelRead { conversation, user, device, read }
        }
        Event::GroupCreated => {
            let added = match audience.kind {
                ConversationKind::Group { .. } => audience.members.keys().cloned().collect(),
                ConversationKind::Direct { .. } => Vec::new(),
            };
            members(added, Vec::new())
        }
    }]
}

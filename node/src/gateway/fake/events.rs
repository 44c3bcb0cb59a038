//! What the fake cluster publishes: an event of a conversation, as a shard would tell it.

use std::sync::Arc;

use chat::{ConversationId, Event, Kind, What};

use crate::shard::{Audience, ShardEvent};

pub(super) fn translate(
    conversation: ConversationId,
    event: Event,
    audience: &Arc<Audience>,
) -> Vec<ShardEvent> {
    let audience = Arc::clone(audience);
    let members = |added, removed| ShardEvent::Members { conversation, added, removed };
    vec![match event {
        Event::Changed(change) => {
            let members = match &change.what {
                What::Added { members: added } => {
                    Some(members(added.iter().cloned().collect(), Vec::new()))
                }
                _ => None,
            };
            let change = ShardEvent::Change { change, audience };
            return members.into_iter().chain([change]).collect();
        }
        Event::Left(left) => {
            let released = ShardEvent::released(conversation, &left, &audience);
            let members = members(Vec::new(), vec![left.user.clone()]);
            let change = ShardEvent::Change { change: left.change, audience };
            return [members, change].into_iter().chain(released).collect();
        }
        Event::MessageSent(message) => ShardEvent::Message { message, audience },
        Event::CursorMoved { user, device, best_before, best_after, floors, .. } => {
            let delivered = (best_before.delivered, best_after.delivered);
            let read = (best_before.shown, best_after.shown);
            let read_on = (best_before.read < best_after.read).then_some((device, best_after.read));
            let floors = Arc::new(floors);
            ShardEvent::Cursors { conversation, user, delivered, read, read_on, audience, floors }
        }
        Event::GroupCreated => {
            let added = match audience.kind {
                Kind::Group { .. } => audience.members.keys().cloned().collect(),
                Kind::Direct { .. } => Vec::new(),
            };
            members(added, Vec::new())
        }
    }]
}

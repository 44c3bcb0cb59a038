//! The fake cluster's rows of channel members.

use std::collections::BTreeMap;

use chat::{
    ChannelMember, Command, Conversation, ConversationId, PrefetchedRows, Usage, UserId, WriteSet,
};

#[derive(Default)]
pub(super) struct ChannelRows {
    members: BTreeMap<(ConversationId, UserId), ChannelMember>,
    usage: BTreeMap<(ConversationId, UserId), Usage>,
}

impl ChannelRows {
    pub(super) fn member(&self, id: ConversationId, user: &UserId) -> Option<ChannelMember> {
        self.members.get(&(id, user.clone())).copied()
    }

    /// Returns the rows of those of `users` who have one.
    pub(super) fn members<'a>(
        &self,
        id: ConversationId,
        users: impl IntoIterator<Item = &'a UserId>,
    ) -> BTreeMap<UserId, ChannelMember> {
        users.into_iter().filter_map(|user| Some((user.clone(), self.member(id, user)?))).collect()
    }

    pub(super) fn page(
        &self,
        id: ConversationId,
        after: Option<&UserId>,
        limit: usize,
    ) -> Vec<(UserId, ChannelMember)> {
        let all = self.members.iter();
        let later = all.filter(|((channel, user), _)| *channel == id && Some(user) > after);
        later.take(limit).map(|((_, user), row)| (user.clone(), *row)).collect()
    }

    pub(super) fn prefetch(
        &self,
        (id, conversation): (ConversationId, &Conversation),
        command: &Command,
        rows: &mut PrefetchedRows,
    ) {
        rows.channel_members = self.members(id, conversation.channel_members_to_prefetch(command));
        let user = conversation.channel_usage_to_prefetch(command);
        rows.channel_usage = user.and_then(|user| self.usage.get(&(id, user.clone())).copied());
    }

    pub(super) fn store(&mut self, id: ConversationId, writes: &WriteSet) {
        for (user, row) in &writes.channel_members {
            match row {
                Some(row) => self.members.insert((id, user.clone()), *row),
                None => self.members.remove(&(id, user.clone())),
            };
        }
        self.usage.extend(writes.channel_usage.clone().map(|(user, usage)| ((id, user), usage)));
    }
}

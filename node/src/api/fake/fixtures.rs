//! Test fixtures for the fake cluster: long conversation lists, a small group, and a member removal
//! that races with a read.

use std::ops::Range;

use chat::{
    ChangeNumber, Command, ConversationId, GroupId, HistoryVisibility, LinkTarget, Outcome,
    UserCommand, UserId,
};

use super::{FakeCluster, user};
use crate::auth::tokens::Identity;

impl FakeCluster {
    /// Adds direct conversations with `peer<n>`, for each `n` in `numbers`, to the list of user
    /// `name`.
    pub(crate) fn add_direct_conversations(&self, name: &str, numbers: Range<usize>) {
        let me = user(name);
        for number in numbers {
            let peer = user(&format!("peer{number}"));
            self.add_to_list(&me, ConversationId::direct(&me, &peer), LinkTarget::Peer(peer));
        }
    }

    /// Adds `group<n>`, for each `n` in `numbers`, to the list of user `name`.
    pub(crate) fn add_groups(&self, name: &str, numbers: Range<usize>) {
        for number in numbers {
            let group = GroupId::parse(&format!("group{number}")).expect("valid");
            self.add_to_list(&user(name), ConversationId::group(&group), LinkTarget::Group(group));
        }
    }

    /// Creates the group `team` with an owner and one member.
    pub(crate) fn create_team(&self, owner: &Identity, member: &Identity) -> ConversationId {
        let group = GroupId::parse("team").expect("valid");
        let id = ConversationId::group(&group);
        let (owner, members) = (owner.user.clone(), [member.user.clone()].into());
        let (name, history) = (String::new(), HistoryVisibility::All);
        self.apply(
            id,
            &Command::CreateGroup {
                group,
                name,
                owner,
                members,
                history,
                passive: false,
                custom: None,
                channel: false,
            },
        );
        id
    }

    /// Creates the channel `news` with an owner and one member.
    pub(crate) fn create_news(
        &self,
        owner: &Identity,
        member: &Identity,
        history: HistoryVisibility,
    ) -> ConversationId {
        let group = GroupId::parse("news").expect("valid");
        let id = ConversationId::group(&group);
        let create = Command::CreateGroup {
            group,
            name: String::new(),
            owner: owner.user.clone(),
            members: [member.user.clone()].into(),
            history,
            passive: false,
            custom: None,
            channel: true,
        };
        let outcome = self.apply(id, &create);
        assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
        id
    }

    /// Arms a race: right after the next membership lookup, `by` removes `member` from the group,
    /// renames it to `secret` and sends the message `secret`.
    pub(crate) fn remove_during_read(&self, id: ConversationId, by: &Identity, member: &Identity) {
        *self.pending_removal.lock() = Some((id, by.clone(), member.user.clone()));
    }

    pub(super) fn run_pending_removal(&self) {
        let Some((id, owner, member)) = self.pending_removal.lock().take() else { return };
        let by = || owner.user.clone();
        self.apply(id, &Command::RemoveMember { by: by(), member });
        self.apply(
            id,
            &Command::UpdateGroup { by: by(), name: Some("secret".to_owned()), custom: None },
        );
        self.send_in(id, &owner, None, "secret");
    }

    fn add_to_list(&self, user: &UserId, conversation: ConversationId, to: LinkTarget) {
        let link = UserCommand::Link { conversation, to, joined: ChangeNumber(0) };
        let outcome = self.apply_user(user, &link);
        assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
    }
}

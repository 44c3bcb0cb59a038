//! Replays the commands for conversation lists that were proposed below feature level 3.

use super::conversation_list;
use super::result::refused;
use crate::command::SummaryUpdate;
use crate::event::UserApplyResult;
use crate::number::{ChangeNumber, Timestamp};
use crate::outcome::Refusal;
use crate::slot::ConversationId;
use crate::state::{ListTarget, User};

/// Replays an unsolicited addition that names no adder. In version 0.2, only the proposer's command
/// was unsolicited, and not that of the outbox. So it counts even if the list has the entry.
pub(super) fn replay_addition(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    to: &ListTarget,
    joined: ChangeNumber,
) -> UserApplyResult {
    user.list.count_unsolicited(at, to, None);
    conversation_list::add(user, at, id, to, joined, None)
}

/// Replays a summary of version 0.2, which names no version of the entry. Such summaries are ordered
/// by their [round](crate::EntrySummary::round). One may be older than the entry's last wake, so a
/// woken entry stays woken.
pub(super) fn replay_summary(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    update: &SummaryUpdate,
) -> UserApplyResult {
    let Some(entry) = user.conversations.get(&id) else {
        return refused(Refusal::NoSuchConversation);
    };
    if entry.summary.is_some_and(|stored| stored.round > update.summary.round) {
        return refused(Refusal::NotAllowed);
    }
    let is_woken = entry.is_woken;
    conversation_list::store_summary(user, at, id, update, is_woken)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        AccountOrigin, Adder, ConversationListEntry, EntrySummary, ListVersion, Outcome,
        UserCommand, UserId, WakeId, apply_user,
    };

    /// Ann's account, whose list has at most her conversation with Ben.
    struct Ann(Option<User>);

    fn ben() -> UserId {
        UserId::parse("ben").expect("valid")
    }

    fn conversation() -> ConversationId {
        ConversationId::direct(&UserId::parse("ann").expect("valid"), &ben())
    }

    impl Ann {
        fn new() -> Self {
            let mut ann = Self(None);
            let origin = AccountOrigin::Password;
            ann.accepts(&UserCommand::Create { password_hash: String::new(), origin });
            ann
        }

        fn accepts(&mut self, command: &UserCommand) -> bool {
            let applied = apply_user(&mut self.0, Timestamp(1), command, false);
            matches!(applied.outcome, Outcome::Accepted(_))
        }

        /// Adds the conversation, and returns the count of unsolicited conversations.
        fn add(&mut self, adder: Option<Adder>) -> u64 {
            self.accepts(&UserCommand::AddToList {
                conversation: conversation(),
                to: ListTarget::Peer(ben()),
                joined: ChangeNumber(0),
                is_unsolicited: true,
                adder,
            });
            self.0.as_ref().expect("created").list.unsolicited.direct
        }

        fn accepts_summary(&mut self, entry_version: Option<ListVersion>, round: u64) -> bool {
            let summary = EntrySummary { round, ..EntrySummary::default() };
            let update = SummaryUpdate { entry_version, summary, ..SummaryUpdate::default() };
            self.accepts(&UserCommand::UpdateSummary { conversation: conversation(), update })
        }

        fn entry(&self) -> &ConversationListEntry {
            &self.0.as_ref().expect("created").conversations[&conversation()]
        }
    }

    #[test]
    fn repeated_addition_counts_only_without_an_adder() {
        let mut ann = Ann::new();
        let adder = Some(Adder::new(&ben(), false));
        assert_eq!([adder, adder, None].map(|adder| ann.add(adder)), [1, 1, 2]);
        assert_eq!(ann.entry().version, ListVersion(0), "an addition does not start the counter");
    }

    #[test]
    fn summaries_of_0_2_are_ordered_by_round_and_leave_an_entry_woken() {
        let mut ann = Ann::new();
        ann.add(None);
        assert_eq!([7, 6, 7].map(|round| ann.accepts_summary(None, round)), [true, false, true]);
        assert!(!ann.entry().is_live());
        ann.accepts(&UserCommand::WakeEntry { conversation: conversation(), wake: WakeId(1) });
        assert!(ann.accepts_summary(None, 8) && ann.entry().is_live());
        let version = ann.entry().version;
        assert!(ann.accepts_summary(Some(version), 0) && !ann.entry().is_live());
    }
}

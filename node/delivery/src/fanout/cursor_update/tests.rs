//! Tests of which members receive a cursor update. Every member of a group is connected and
//! confirms messages; the expected recipients are derived from the conversation's state before and
//! after each command.

use auth::tokens::Identity;
use chat::{Command, GroupId, HistoryVisibility};
use proptest::collection::vec;
use proptest::prelude::*;
use shard::testing::{FakeCluster, user};

use super::*;
use crate::fanout::{Hint, Mailbox};
use crate::testing::fake_delivery_node;

/// Number of messages that the first member has sent.
const MESSAGE_COUNT: u64 = 3;

struct TestGroup {
    fake: Arc<FakeCluster>,
    id: ConversationId,
    /// Each member with the mailbox of its only connection.
    members: Vec<(Identity, Mailbox)>,
}

impl TestGroup {
    fn new(size: usize, wants_counts: bool) -> Self {
        let (fake, state) = fake_delivery_node();
        let identity =
            |n| Identity { user: user(&format!("m{n:04}")), device: DeviceId(n as u64 + 1) };
        let group = GroupId::parse("team").expect("valid");
        let id = ConversationId::group(&group);
        let owner = identity(0).user;
        let members = (1..size).map(|n| identity(n).user).collect();
        let name = String::new();
        let history = HistoryVisibility::All;
        fake.apply(
            id,
            &Command::CreateGroup {
                group,
                name,
                owner,
                members,
                history,
                passive: false,
                custom: None,
                channel: None,
                origin: None,
                settings: Default::default(),
            },
        );
        for number in 0..MESSAGE_COUNT {
            fake.send_in(id, &identity(0), None, &number.to_string());
        }
        let members: Vec<_> = (0..size)
            .map(|n| (identity(n), state.session_registry.register(&identity(n))))
            .collect();
        members
            .iter()
            .filter(|_| !wants_counts)
            .for_each(|(_, mailbox)| mailbox.skip_receipt_counts());
        Self { fake, id, members }
    }

    /// Applies `command` and returns the indexes of the members that received a cursor update.
    fn apply(&self, command: &Command) -> Vec<usize> {
        self.fake.apply(self.id, command);
        let was_notified = |number: &usize| {
            let mut hints = Vec::new();
            self.members[*number].1.take_all(&mut hints);
            hints.iter().any(|hint| matches!(hint, Hint::Cursor(_)))
        };
        (0..self.members.len()).filter(was_notified).collect()
    }

    fn confirmation(&self, member: usize, seq: u64, read: bool) -> Command {
        let Identity { user, device } = self.members[member].0.clone();
        Command::Confirm {
            user,
            device,
            seq: Seq(seq),
            read,
            hidden: false,
            unreadable: Default::default(),
        }
    }

    /// For each member, the delivered and read positions that all other members have reached;
    /// `None` for a removed member.
    fn watermarks(&self) -> Vec<Option<(Seq, Seq)>> {
        let conversation = self.fake.conversation(self.id).expect("read").expect("it exists");
        let watermarks = conversation.watermarks();
        let watermarks_of = |user| (watermarks.delivered(user), watermarks.read(user));
        let users = self.members.iter().map(|(identity, _)| &identity.user);
        users
            .map(|user| conversation.members.contains_key(user).then(|| watermarks_of(user)))
            .collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Only the first five members take random steps. All other members have read everything. So
    /// these five determine the watermarks, which are the positions that all members have reached.
    #[test]
    fn cursor_update_reaches_only_members_whose_watermarks_rise(
        large: bool,
        steps in vec((0..5_usize, 0..=MESSAGE_COUNT, any::<bool>()), 0..32),
    ) {
        let size = if large { COUNTED_MEMBERS_MAX + 6 } else { 5 };
        let group = TestGroup::new(size, large);
        (5..size).for_each(|member| drop(group.apply(&group.confirmation(member, MESSAGE_COUNT, true))));
        for (member, seq, read) in steps {
            let [by, removed] = [0, member].map(|n| group.members[n].0.user.clone());
            let command = match seq {
                0 => Command::RemoveMember { by, member: removed },
                _ => group.confirmation(member, seq, read),
            };
            let before = group.watermarks();
            let mut notified = group.apply(&command);
            let after = group.watermarks();
            notified.retain(|n| *n != member);
            let expected = (0..size).filter(|n| after[*n].is_some() && before[*n] != after[*n]);
            prop_assert_eq!(notified, expected.collect::<Vec<_>>(), "{:?}", command);
        }
    }
}

#[test]
fn count_subscribers_get_every_cursor_update_except_in_large_groups() {
    for (size, expected) in
        [(COUNTED_MEMBERS_MAX, COUNTED_MEMBERS_MAX - 1), (COUNTED_MEMBERS_MAX + 1, 0)]
    {
        let group = TestGroup::new(size, true);
        assert_eq!(
            group.apply(&group.confirmation(7, 1, false)).len(),
            expected,
            "group of {size}"
        );
    }
}

#[test]
fn own_read_cursor_update_is_sent_regardless_of_group_size() {
    let group = TestGroup::new(COUNTED_MEMBERS_MAX + 1, false);
    assert_eq!(group.apply(&group.confirmation(7, 1, true)), [7]);
}

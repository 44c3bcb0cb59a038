//! Whole groups are connected and confirm. Who has news is read from the conversation, before each step and after it.

use chat::{Command, GroupId, History};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::fanout::{Hint, Mailbox};
use crate::gateway::Parts;
use crate::gateway::fake::{Fake, user, world};
use crate::gateway::tokens::Identity;

/// Messages that the first member has said.
const SAID: u64 = 3;

struct Group {
    fake: Arc<Fake>,
    parts: Arc<Parts>,
    id: ConversationId,
    /// Each has one link.
    members: Vec<(Identity, Mailbox)>,
}

impl Group {
    fn of(size: usize, counts: bool) -> Self {
        let (fake, parts) = world();
        let who = |n| Identity { user: user(&format!("m{n:04}")), device: DeviceId(n as u64) };
        let group = GroupId::parse("team").expect("legal");
        let id = ConversationId::group(&group);
        let (owner, members) = (who(0).user, (1..size).map(|n| who(n).user).collect());
        let (name, history) = (String::new(), History::All);
        fake.apply(id, &Command::CreateGroup { group, name, owner, members, history });
        for said in 0..SAID {
            fake.say_in(id, &who(0), None, &said.to_string());
        }
        let members: Vec<_> = (0..size).map(|n| (who(n), parts.directory.enter(&who(n)))).collect();
        members.iter().filter(|_| !counts).for_each(|(_, link)| link.skip_counts());
        Self { fake, parts, id, members }
    }

    /// Who is posted a step for it, by their numbers.
    fn apply(&self, command: &Command) -> Vec<usize> {
        self.fake.apply(self.id, command);
        let is_told = |number: &usize| {
            let mut hints = Vec::new();
            self.members[*number].1.take_all(&mut hints);
            hints.iter().any(|hint| matches!(hint, Hint::Moved(_)))
        };
        (0..self.members.len()).filter(is_told).collect()
    }

    fn confirmation(&self, member: usize, seq: u64, read: bool) -> Command {
        let Identity { user, device } = self.members[member].0.clone();
        Command::Confirm { user, device, seq: Seq(seq), read, hidden: false }
    }

    /// How far all others have got, to each who is a member still.
    fn floors(&self) -> Vec<Option<(Seq, Seq)>> {
        let this = self.parts.replica.conversation(self.id).expect("read").expect("it exists");
        let floors = this.floors();
        let of = |user| (floors.delivered(user), floors.read(user));
        let users = self.members.iter().map(|(who, _)| &who.user);
        users.map(|user| this.members.contains_key(user).then(|| of(user))).collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Five hold the floors; all others have read everything.
    #[test]
    fn a_step_is_posted_to_those_whose_floors_it_raises_and_to_no_other_member(
        large: bool,
        steps in vec((0..5_usize, 0..=SAID, any::<bool>()), 0..32),
    ) {
        let size = if large { PROGRESS_MEMBERS_MAX + 6 } else { 5 };
        let group = Group::of(size, large);
        (5..size).for_each(|member| drop(group.apply(&group.confirmation(member, SAID, true))));
        for (member, seq, read) in steps {
            let [by, gone] = [0, member].map(|n| group.members[n].0.user.clone());
            let command = match seq {
                0 => Command::RemoveMember { by, member: gone },
                _ => group.confirmation(member, seq, read),
            };
            let (before, mut told, after) = (group.floors(), group.apply(&command), group.floors());
            told.retain(|n| *n != member);
            let news = (0..size).filter(|n| after[*n].is_some() && before[*n] != after[*n]);
            prop_assert_eq!(told, news.collect::<Vec<_>>(), "{:?}", command);
        }
    }
}

#[test]
fn who_counts_is_posted_every_step_of_others_unless_the_group_is_large() {
    for (size, told) in
        [(PROGRESS_MEMBERS_MAX, PROGRESS_MEMBERS_MAX - 1), (PROGRESS_MEMBERS_MAX + 1, 0)]
    {
        let group = Group::of(size, true);
        assert_eq!(group.apply(&group.confirmation(7, 1, false)).len(), told, "of {size}");
    }
}

#[test]
fn who_reads_is_posted_that_for_their_other_devices_however_large_the_group() {
    let group = Group::of(PROGRESS_MEMBERS_MAX + 1, false);
    assert_eq!(group.apply(&group.confirmation(7, 1, true)), [7]);
}

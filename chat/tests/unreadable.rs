//! Tests that a message that a member confirmed as unreadable counts as delivered, and never as
//! read.

use std::sync::Arc;

use chat::{
    Body, Command, Conversation, ConversationId, DeviceId, EncryptedPayload, Epoch, GrantEpoch,
    GroupId, Handshake, HistoryVisibility, MessageId, MlsContent, Outcome, PrefetchedRows,
    SendMessage, Seq, Timestamp, UnreadableRanges, UserId, apply,
};

#[derive(Clone, Copy)]
struct TestDevice {
    user: &'static str,
    id: u64,
}

const ANN: TestDevice = TestDevice { user: "ann", id: 1 };
const BEN: TestDevice = TestDevice { user: "ben", id: 2 };
const BEN_TABLET: TestDevice = TestDevice { user: "ben", id: 3 };
const CAT: TestDevice = TestDevice { user: "cat", id: 4 };

fn user(name: &str) -> UserId {
    UserId::parse(name).expect("valid")
}

fn team() -> GroupId {
    GroupId::parse("team").expect("valid")
}

fn ranges(list: &[(u64, u64)]) -> UnreadableRanges {
    UnreadableRanges::covering(list.iter().map(|&(first, last)| (Seq(first), Seq(last))))
}

/// A group of Ann, Ben and Cat, in which Ann has sent nine messages.
struct Group(Option<Conversation>);

impl Group {
    fn new(is_encrypted: bool) -> Self {
        let mut group = Self(None);
        group.apply(Command::CreateGroup {
            group: team(),
            name: String::new(),
            owner: user("ann"),
            members: [user("ben"), user("cat")].into(),
            history: HistoryVisibility::All,
            passive: false,
            custom: None,
            channel: None,
            origin: None,
            settings: Default::default(),
        });
        for number in 1..=9 {
            let (epoch, content) = match number {
                1 => (Epoch(0), MlsContent::Handshake(Handshake::default())),
                _ => (Epoch(1), MlsContent::Message(vec![1])),
            };
            let payload = Arc::new(EncryptedPayload { epoch, content, silent: false });
            group.apply(Command::Send(SendMessage {
                sender: user("ann"),
                device: DeviceId(ANN.id),
                receiver: None,
                order: None,
                predecessor: None,
                message_id: MessageId::parse(&format!("m{number}")).expect("valid"),
                body: Body { encrypted: is_encrypted.then_some(payload), ..Body::default() },
                grant_epoch: GrantEpoch::default(),
            }));
        }
        group
    }

    fn state(&self) -> &Conversation {
        self.0.as_ref().expect("the group exists")
    }

    fn apply(&mut self, command: Command) {
        let before =
            self.0.as_ref().map(|state| state.member_histories.clone()).unwrap_or_default();
        let id = ConversationId::group(&team());
        let prefetched = PrefetchedRows::default();
        let applied = apply(&mut self.0, id, Timestamp(1), command, &prefetched);
        assert!(matches!(applied.outcome, Outcome::Accepted(_)), "{:?}", applied.outcome);
        let has_changed = before != self.state().member_histories;
        assert_eq!(
            applied.writes.member_history.is_some(),
            has_changed,
            "changed rows are written"
        );
        self.state().assert_invariants();
    }

    fn confirm(&mut self, by: TestDevice, seq: u64, hidden: bool, unreadable: &[(u64, u64)]) {
        let user = user(by.user);
        let device = DeviceId(by.id);
        let unreadable = ranges(unreadable);
        self.apply(Command::Confirm {
            user,
            device,
            seq: Seq(seq),
            read: true,
            hidden,
            unreadable,
        });
    }

    fn read(&mut self, by: TestDevice, seq: u64, unreadable: &[(u64, u64)]) {
        self.confirm(by, seq, false, unreadable);
    }

    /// Returns the seqs of Ann's messages that all other members have read. Also checks that all
    /// the ways of querying receipts agree on them.
    fn read_by_all(&self) -> Vec<u64> {
        let state = self.state();
        let ann = user("ann");
        let view = state.view(state.members.keys());
        let watermarks = state.watermarks();
        assert_eq!(view.watermarks(), watermarks);
        let is_read = |seq: &u64| {
            let is_read = watermarks.is_read(Seq(*seq), &ann);
            let seq = Seq(*seq);
            assert_eq!(
                seq <= watermarks.read(&ann) && !watermarks.unreadable(&ann).contains(seq),
                is_read
            );
            assert_eq!(view.read_by(seq), state.read_by(seq));
            let readers = state.read_by(seq).into_iter().filter(|reader| **reader != ann);
            assert_eq!(view.receipt_counts(seq, &ann).1, readers.count() as u64);
            is_read
        };
        (1..=9).filter(is_read).collect()
    }
}

#[test]
fn unreadable_messages_are_delivered_and_not_unread_but_never_read() {
    let mut group = Group::new(true);
    group.read(CAT, 9, &[]);
    group.read(BEN, 7, &[(2, 3), (7, 20)]);
    assert_eq!(group.read_by_all(), [1, 4, 5, 6]);
    assert_eq!(group.state().read_by(Seq(2)), [&user("cat")]);
    assert_eq!(group.state().delivered_watermark(&user("ann")), Seq(7));
    assert_eq!(group.state().unread(&user("ben"), 0), 2);
    // The messages stay unreadable even if Ben confirms them on another device, or the session of
    // his first device ends.
    group.read(BEN_TABLET, 9, &[]);
    for (_, removal) in group.state().device_removals(&user("ben")) {
        group.apply(Command::Cleanup(removal));
    }
    assert_eq!(group.read_by_all(), [1, 4, 5, 6, 8, 9]);
}

#[test]
fn messages_that_were_read_stay_read() {
    let mut group = Group::new(true);
    group.read(CAT, 9, &[]);
    group.read(BEN, 5, &[]);
    group.read(BEN_TABLET, 9, &[(1, 7)]);
    assert_eq!(group.read_by_all(), [1, 2, 3, 4, 5, 8, 9]);
    // Unreadable ranges do not affect a message's status if they belong to its sender, or to a
    // member who joined after it was sent.
    group.read(ANN, 9, &[(1, 9)]);
    let members = [user("dan")].into();
    group.apply(Command::AddMembers { by: user("ann"), members, passive: false });
    group.read(TestDevice { user: "dan", id: 5 }, 9, &[(1, 9)]);
    assert_eq!(group.read_by_all(), [1, 2, 3, 4, 5, 8, 9]);
    assert_eq!(group.state().read_by(Seq(9)), [&user("ben"), &user("cat")]);
}

#[test]
fn ranges_of_a_hidden_read_are_not_shown_until_a_public_read_passes_them() {
    let mut group = Group::new(true);
    group.read(CAT, 9, &[]);
    group.confirm(BEN, 6, true, &[(2, 2), (5, 5)]);
    assert!(group.state().receipt_summary().unreadable.is_empty());
    group.read(BEN, 3, &[]);
    assert_eq!(group.state().receipt_summary().unreadable[&user("ben")].ranges, ranges(&[(2, 2)]));
    group.read(BEN, 9, &[]);
    assert_eq!(group.read_by_all(), [1, 3, 4, 6, 7, 8, 9]);
}

#[test]
fn an_unencrypted_conversation_ignores_the_ranges() {
    let mut group = Group::new(false);
    group.read(CAT, 3, &[]);
    group.read(BEN, 3, &[(1, 3)]);
    assert_eq!(group.read_by_all(), [1, 2, 3]);
}

//! The reference model of encryption. The test uses it to check directly that no message is stored
//! that a non-member could decrypt.
//!
//! The model records all handshakes, and the set of members after each change. From these, it knows
//! who has the keys of each epoch.

use std::collections::BTreeSet;
use std::sync::Arc;

use chat::{
    Body, ChangeKind, ChangeNumber, Command, Conversation, ConversationId, EncryptedPayload, Epoch,
    GrantEpoch, GroupId, Handshake, HistoryVisibility, MessageId, MlsContent, Outcome,
    PrefetchedRows, Role, SendMessage, Timestamp, UserId, apply,
};
use proptest::prelude::*;

use super::{USERS, device_of, user};

/// Number of recent epochs whose messages are accepted.
const EPOCH_WINDOW: u64 = 4;

/// A generated command. `epoch_lag` is how many epochs its author is behind the current epoch, and
/// `change_lag` is how many changes its author is behind the last change.
#[derive(Clone, Debug)]
enum Step {
    SendPlain { by: usize },
    SendEncrypted { by: usize, epoch_lag: u64 },
    Rekey { by: usize, epoch_lag: u64, change_lag: u64 },
    Add { by: usize, member: usize },
    Remove { by: usize, member: usize },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let by = || 0..USERS.len();
    // Give most commands a lag of 0. A command with a lag is often refused as outdated, so with
    // evenly distributed lags hardly any command would be accepted.
    let lag = || prop_oneof![4 => Just(0_u64), 3 => 0..6_u64];
    let step = prop_oneof![
        1 => by().prop_map(|by| Step::SendPlain { by }),
        6 => (by(), lag()).prop_map(|(by, epoch_lag)| Step::SendEncrypted { by, epoch_lag }),
        5 => (by(), lag(), lag())
            .prop_map(|(by, epoch_lag, change_lag)| Step::Rekey { by, epoch_lag, change_lag }),
        1 => (by(), by()).prop_map(|(by, member)| Step::Add { by, member }),
        1 => (by(), by()).prop_map(|(by, member)| Step::Remove { by, member }),
    ];
    prop::collection::vec(step, 1..80)
}

/// The history of memberships and handshakes.
struct Model {
    /// The members after each change, starting with the group's creation.
    members: Vec<BTreeSet<UserId>>,
    /// The numbers of the changes that removed a member.
    removals: Vec<u64>,
    /// For each handshake, the last change that its author had seen.
    handshakes: Vec<u64>,
}

impl Model {
    fn epoch(&self) -> u64 {
        self.handshakes.len() as u64
    }

    fn last_change(&self) -> u64 {
        self.members.len() as u64 - 1
    }

    fn current_members(&self) -> &BTreeSet<UserId> {
        self.members.last().expect("the initial members are recorded")
    }

    /// Returns the users who got the keys of an epoch: the members that its handshake's author knew
    /// of.
    fn readers(&self, epoch: u64) -> &BTreeSet<UserId> {
        let index = usize::try_from(epoch - 1).expect("small");
        &self.members[usize::try_from(self.handshakes[index]).expect("small")]
    }

    fn accepts(&self, conversation: &Conversation, sender: &UserId, body: &Body) -> bool {
        let is_member = self.current_members().contains(sender);
        let Some(payload) = &body.encrypted else { return is_member && self.epoch() == 0 };
        let epoch = payload.epoch.0;
        let removed_since = |change: u64| self.removals.iter().any(|removal| *removal > change);
        let allowed = match (payload.handshake(), self.handshakes.first()) {
            (Some(handshake), None) => {
                let role = conversation.members.get(sender).map(|member| member.role);
                epoch == 0 && role >= Some(Role::Admin) && handshake.change.0 == self.last_change()
            }
            (Some(handshake), Some(first)) => {
                let seen_change = handshake.change.0;
                epoch == self.epoch() && seen_change >= *first && !removed_since(seen_change)
            }
            (None, _) => {
                let existed = (1..=self.epoch()).contains(&epoch);
                let seen_change =
                    |epoch: u64| self.handshakes[usize::try_from(epoch - 1).expect("small")];
                existed && epoch + EPOCH_WINDOW > self.epoch() && !removed_since(seen_change(epoch))
            }
        };
        is_member && allowed
    }
}

fn encrypted_body(epoch: u64, content: MlsContent) -> Body {
    let encrypted =
        Some(Arc::new(EncryptedPayload { epoch: Epoch(epoch), content, silent: false }));
    Body { encrypted, ..Body::default() }
}

fn command(model: &Model, number: usize, step: &Step) -> Command {
    let (by, body) = match step {
        Step::Add { by, member } => {
            return Command::AddMembers {
                by: user(*by),
                members: [user(*member)].into(),
                passive: false,
            };
        }
        Step::Remove { by, member } => {
            return Command::RemoveMember { by: user(*by), member: user(*member) };
        }
        Step::SendPlain { by } => (by, Body { text: "plain".to_owned(), ..Body::default() }),
        Step::SendEncrypted { by, epoch_lag } => (
            by,
            encrypted_body(model.epoch().saturating_sub(*epoch_lag), MlsContent::Message(vec![1])),
        ),
        Step::Rekey { by, epoch_lag, change_lag } => {
            let change = ChangeNumber(model.last_change().saturating_sub(*change_lag));
            let handshake = Handshake { change, ..Handshake::default() };
            (
                by,
                encrypted_body(
                    model.epoch().saturating_sub(*epoch_lag),
                    MlsContent::Handshake(handshake),
                ),
            )
        }
    };
    Command::Send(SendMessage {
        sender: user(*by),
        device: device_of(*by, 0),
        receiver: None,
        order: None,
        predecessor: None,
        message_id: MessageId::parse(&format!("m{number}")).expect("valid"),
        body,
        grant_epoch: GrantEpoch::default(),
    })
}

proptest! {
    #[test]
    fn removed_member_cannot_decrypt_any_later_message(steps in steps()) {
        let group = GroupId::parse("team").expect("valid");
        let id = ConversationId::group(&group);
        let members: BTreeSet<UserId> = [user(0), user(1), user(2)].into();
        let create = Command::CreateGroup {
            group,
            name: "Team".to_owned(),
            owner: user(0),
            members: members.clone(),
            history: HistoryVisibility::All, passive: false, custom: None, channel: None, origin: None, settings: Default::default() };
        let mut state = None;
        let prefetched = PrefetchedRows::default();
        apply(&mut state, id, Timestamp(1), create, &prefetched);
        let mut model =
            Model { members: vec![members], removals: Vec::new(), handshakes: Vec::new() };
        for (number, step) in steps.iter().enumerate() {
            let command = command(&model, number, step);
            let before = state.clone().expect("it was created");
            let applied = apply(&mut state, id, Timestamp(1), command.clone(), &prefetched);
            if let Command::Send(send) = &command {
                let accepted = matches!(applied.outcome, Outcome::Accepted(_));
                let expected = model.accepts(&before, &send.sender, &send.body);
                prop_assert_eq!(accepted, expected, "{:?}: {:?}", send, applied.outcome);
            }
            if let Some(message) = &applied.writes.message {
                match (&message.body.encrypted, message.body.handshake()) {
                    (_, Some(handshake)) => model.handshakes.push(handshake.change.0),
                    (Some(payload), None) => {
                        prop_assert!(model.readers(payload.epoch.0).is_subset(model.current_members()));
                    }
                    (None, _) => prop_assert_eq!(model.epoch(), 0, "no plaintext once encrypted"),
                }
            }
            if let Some(writes) = &applied.writes.change {
                let mut members = model.current_members().clone();
                match &writes.change.kind {
                    ChangeKind::Added { members: new } => members.extend(new.iter().cloned()),
                    ChangeKind::Removed { member, .. } => {
                        members.remove(member);
                        model.removals.push(writes.change.number.0);
                    }
                    other => panic!("unexpected change {other:?}"),
                }
                model.members.push(members);
            }
            state.as_ref().expect("it was created").assert_invariants();
        }
    }
}

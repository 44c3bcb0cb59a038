//! Model-based property tests: for random commands, the conversation state machine must give the
//! same outcomes as a naive reference model.
//!
//! The model has no sender states, watermarks or other derived state. It answers every query by scanning
//! all accepted messages and confirmations. Users, devices, ids and orders are drawn from small
//! sets, so that retries, gaps and collisions are frequent.

mod changes;
mod encryption;

use std::collections::{BTreeMap, BTreeSet};

use changes::{ChangeModel, ChangeStep};
use chat::{
    ApplyResult, Body, ChangeNumber, Command, Conversation, ConversationId, Cursor, DeviceId,
    Event, GrantEpoch, GroupId, HistoryVisibility, Message, MessageId, OrderNumber, Outcome,
    PrefetchedRows, Retention, SendDedupRecord, SendMessage, Seq, Timestamp, UserId, apply,
};
use proptest::prelude::*;

const USERS: [&str; 4] = ["alice", "bob", "carol", "dave"];
const TEXTS: [&str; 2] = ["one", "two"];

/// A generated command, with small indexes in place of names and ids.
#[derive(Clone, Debug)]
enum Step {
    Send { user: usize, device: u64, id: u64, order: Option<u64>, text: usize },
    Confirm { user: usize, device: u64, seq: u64, read: bool, hidden: bool },
    ConfirmChanges { user: usize, device: u64, change: u64 },
    Change(ChangeStep),
    Rename { by: usize, name: usize },
    Add { by: usize, members: Vec<usize> },
    Remove { by: usize, member: usize },
    Block { by: usize, blocked: bool },
    SetRetention { by: usize, seconds: u64 },
    Expire { up_to: u64, later: u64 },
}

fn steps() -> impl Strategy<Value = Vec<(u64, Step)>> {
    let user = 0..USERS.len();
    let send = (user.clone(), 0..2_u64, 0..6_u64, prop::option::of(0..6_u64), 0..TEXTS.len())
        .prop_map(|(user, device, id, order, text)| Step::Send { user, device, id, order, text });
    let confirm = (user.clone(), 0..2_u64, 0..9_u64, any::<bool>(), any::<bool>()).prop_map(
        |(user, device, seq, read, hidden)| Step::Confirm { user, device, seq, read, hidden },
    );
    let confirm_changes = (user.clone(), 0..2_u64, 0..9_u64)
        .prop_map(|(user, device, change)| Step::ConfirmChanges { user, device, change });
    let change = changes::change_step(user.clone()).prop_map(Step::Change);
    let rename = (user.clone(), 0..TEXTS.len()).prop_map(|(by, name)| Step::Rename { by, name });
    let add = (user.clone(), prop::collection::vec(user.clone(), 0..3))
        .prop_map(|(by, members)| Step::Add { by, members });
    let set_retention =
        (user.clone(), 0..3_u64).prop_map(|(by, seconds)| Step::SetRetention { by, seconds });
    let expire = (0..5_u64, 0..3000_u64).prop_map(|(up_to, later)| Step::Expire { up_to, later });
    let block = (0..2_usize, any::<bool>()).prop_map(|(by, blocked)| Step::Block { by, blocked });
    let remove = (user.clone(), user).prop_map(|(by, member)| Step::Remove { by, member });
    let step = prop_oneof![
        8 => send, 5 => confirm, 1 => confirm_changes, 5 => change, 1 => rename, 1 => add, 1 => remove,
        1 => set_retention, 1 => expire, 1 => block,
    ];
    prop::collection::vec((990..1010_u64, step), 1..60)
}

/// The reference model: everything that was accepted, with no derived state.
#[derive(Default)]
struct Model {
    messages: Vec<Message>,
    confirmations: Vec<(UserId, DeviceId, Seq, bool, bool)>,
    changes: ChangeModel,
    /// The retention period in seconds; 0 keeps messages forever.
    retention_secs: u64,
    expired: u64,
    /// The users who are blocked by their peer in the direct conversation.
    blocked: BTreeSet<UserId>,
}

/// The outcome of a send, as the model predicts it.
#[derive(Debug, PartialEq)]
enum SendOutcome {
    Stored(OrderNumber),
    Duplicate(Seq),
    Conflict,
    OutOfOrder(OrderNumber),
    NotAMember,
    Blocked,
}

impl Model {
    fn predict(&self, send: &SendMessage, is_member: bool) -> SendOutcome {
        let own = || self.messages.iter().filter(|message| message.device == send.device);
        let prior = own().find(|message| message.message_id == send.message_id);
        let same = |message: &Message| {
            message.body == send.body && send.order.is_none_or(|order| order == message.order)
        };
        let next = OrderNumber(own().count() as u64 + 1);
        match (prior, send.order) {
            (Some(message), _) if same(message) => SendOutcome::Duplicate(message.seq),
            _ if !is_member => SendOutcome::NotAMember,
            _ if self.blocked.contains(&send.sender) => SendOutcome::Blocked,
            (_, Some(order)) if order == OrderNumber(0) || order > next => {
                SendOutcome::OutOfOrder(next)
            }
            (_, Some(order)) if order < next => SendOutcome::Conflict,
            (Some(_), _) => SendOutcome::Conflict,
            (None, _) => SendOutcome::Stored(next),
        }
    }

    fn cursor(&self, device: DeviceId) -> (Seq, Seq) {
        let own = || self.confirmations.iter().filter(|(_, owner, ..)| *owner == device);
        let delivered = own().map(|(_, _, seq, ..)| *seq).max();
        let read = own().filter(|(_, _, _, read, _)| *read).map(|(_, _, seq, ..)| *seq).max();
        (delivered.unwrap_or_default(), read.unwrap_or_default())
    }

    /// Computes the delivered watermark, or the public read watermark, directly from its definition.
    fn watermark(&self, conversation: &Conversation, except: &UserId, read_only: bool) -> Seq {
        let others = conversation.members.iter().filter(|(user, _)| *user != except);
        let positions = others.map(|(user, member)| {
            let own = self.confirmations.iter().filter(|(owner, _, _, read, hidden)| {
                owner == user && (*read && !hidden || !read_only)
            });
            own.map(|(_, _, seq, ..)| *seq).max().unwrap_or_default().max(member.joined_at)
        });
        positions.min().unwrap_or(conversation.head.last_seq)
    }
}

/// Runs the state machine and the model side by side.
struct Harness {
    id: ConversationId,
    machine: Option<Conversation>,
    blocks: chat::Blocks,
    model: Model,
}

impl Harness {
    fn step(&mut self, at: u64, step: &Step, direct: bool) {
        let command = self.command(step, direct);
        let prefetched = self.prefetch(&command);
        let later = if let Step::Expire { later, .. } = step { *later } else { 0 };
        let before = self.machine.clone();
        let at = Timestamp(at + later);
        let applied = apply(&mut self.machine, self.id, at, command.clone(), &prefetched);

        let mut replica = before.clone();
        let repeated = apply(&mut replica, self.id, at, command.clone(), &prefetched);
        assert_eq!(repeated, applied, "deterministic");
        assert_eq!(replica, self.machine, "deterministic");
        assert_write_set(before.as_ref(), self.machine.as_ref(), &applied);
        self.blocks = applied.writes.blocks.unwrap_or(self.blocks);
        match &command {
            Command::Send(send) => self.compare_send(before.as_ref(), send, &applied),
            Command::SetBlock { user, blocked, .. } if direct => {
                self.model.blocked.retain(|other| other != user);
                self.model.blocked.extend(blocked.then(|| user.clone()));
            }
            Command::Change(change)
                if before.is_some()
                    && self.model.blocked.contains(&change.by)
                    && change.op != chat::MessageOp::Delete
                    && prefetched.prior_change.is_none() =>
            {
                assert_eq!(applied.outcome, Outcome::Refused(chat::Refusal::Blocked));
            }
            Command::Change(change) => {
                self.model.changes.compare(before.as_ref(), &self.model.messages, change, &applied);
            }
            Command::Confirm { user, device, seq, read, hidden, .. } => {
                if let Outcome::Accepted(info) = applied.outcome {
                    self.model.confirmations.push((user.clone(), *device, *seq, *read, *hidden));
                    let cursor = self.model.cursor(*device);
                    assert_eq!((info.delivered, info.read), cursor, "cursors are maxima");
                }
            }
            Command::Expire { up_to, .. } => {
                self.compare_expiry(before.as_ref(), at, *up_to, &applied)
            }
            Command::SetRetention { retention, .. } if applied.writes.retention => {
                self.model.retention_secs = retention.map_or(0, |period| period.0);
            }
            _ => {}
        }
        self.model.changes.record(before.as_ref(), &applied);
        if let Some(conversation) = &self.machine {
            conversation.assert_invariants();
            self.compare_watermarks(conversation);
            self.assert_watermarks_monotonic(before.as_ref(), conversation);
            self.compare_without_devices(conversation);
        }
    }

    /// Checks that removing devices, one at a time, changes nothing that users see.
    fn compare_without_devices(&self, conversation: &Conversation) {
        let observe = |state: &Conversation| {
            let users = (0..USERS.len()).map(user);
            let own =
                |user| (state.user_progress(&user), state.unread(&user, 0), state.sent_by(&user));
            (state.watermarks(), users.map(own).collect::<Vec<_>>())
        };
        let mut state = Some(conversation.clone());
        let removals = (0..USERS.len()).flat_map(|name| conversation.device_removals(&user(name)));
        for (_, removal) in removals {
            let command = Command::Cleanup(removal);
            apply(&mut state, self.id, Timestamp(0), command, &PrefetchedRows::default());
            let state = state.as_ref().expect("it exists");
            state.assert_invariants();
            assert_eq!(observe(state), observe(conversation));
        }
        assert!(
            state.is_some_and(|state| state.cursors.is_empty() && state.sender_states.is_empty())
        );
    }

    fn command(&self, step: &Step, direct: bool) -> Command {
        match step {
            Step::Send { user: by, device, id, order, text } => Command::Send(SendMessage {
                sender: user(*by),
                device: device_of(*by, *device),
                receiver: direct.then(|| user(1 - *by % 2)),
                order: order.map(OrderNumber),
                predecessor: None,
                message_id: MessageId::parse(&format!("m{id}")).expect("valid"),
                body: Body { text: TEXTS[*text].to_owned(), ..Body::default() },
                grant_epoch: GrantEpoch::default(),
            }),
            Step::Confirm { user: by, device, seq, read, hidden } => Command::Confirm {
                user: user(*by),
                device: device_of(*by, *device),
                seq: Seq(*seq),
                read: *read,
                hidden: *hidden,
                unreadable: Default::default(),
            },
            Step::ConfirmChanges { user: by, device, change } => Command::ConfirmChanges {
                user: user(*by),
                device: device_of(*by, *device),
                change: ChangeNumber(*change),
            },
            Step::Change(step_op) => Command::Change(step_op.command()),
            Step::Rename { by, name } => Command::UpdateGroup {
                by: user(*by),
                name: Some(TEXTS[*name].to_owned()),
                custom: None,
                settings: Default::default(),
            },
            Step::Add { by, members } => Command::AddMembers {
                by: user(*by),
                members: members.iter().map(|member| user(*member)).collect(),
                passive: false,
            },
            Step::Remove { by, member } => {
                Command::RemoveMember { by: user(*by), member: user(*member) }
            }
            Step::Block { by, blocked } => {
                Command::SetBlock { by: user(*by), user: user(1 - *by), blocked: *blocked }
            }
            Step::SetRetention { by, seconds } => Command::SetRetention {
                by: user(*by),
                retention: (*seconds > 0).then_some(Retention(*seconds)),
            },
            Step::Expire { up_to, .. } => Command::Expire {
                up_to: Seq(*up_to),
                // `Expire` ignores a direct conversation's own retention period. To make its
                // messages expire, pass that period as the cluster-wide one.
                cluster_retention: Some(Retention(self.model.retention_secs))
                    .filter(|period| direct && period.0 > 0),
            },
        }
    }

    fn prefetch(&self, command: &Command) -> PrefetchedRows {
        let mut prefetched = PrefetchedRows {
            prior_send: self.prior_send(command),
            blocks: self.blocks,
            ..PrefetchedRows::default()
        };
        if let Command::Change(change) = command {
            prefetched.prior_change = self.model.changes.prior_change(change);
            prefetched.target = self.model.changes.target(&self.model.messages, change.seq);
        }
        if let Command::Expire { up_to, .. } = command {
            let due = self.model.expired + 1..=up_to.0;
            let target = |seq| self.model.changes.target(&self.model.messages, Seq(seq));
            prefetched.expiring = due.filter_map(target).collect();
        }
        prefetched
    }

    fn prior_send(&self, command: &Command) -> Option<SendDedupRecord> {
        let Command::Send(send) = command else {
            return None;
        };
        let same = |message: &&Message| {
            message.device == send.device && message.message_id == send.message_id
        };
        self.model.messages.iter().find(same).map(|message| SendDedupRecord {
            seq: message.seq,
            at: message.at,
            order: message.order,
            digest: Some(message.body.digest()),
        })
    }

    fn compare_send(
        &mut self,
        before: Option<&Conversation>,
        send: &SendMessage,
        applied: &ApplyResult,
    ) {
        // Before the first message, the two users of a direct conversation count as its members.
        let member = before.is_none_or(|conversation| conversation.is_member(&send.sender));
        let expected = self.model.predict(send, member);
        let actual = match &applied.outcome {
            Outcome::Accepted(info) => SendOutcome::Stored(info.order),
            Outcome::Duplicate(info) => SendOutcome::Duplicate(info.seq),
            Outcome::Conflict(_) => SendOutcome::Conflict,
            Outcome::Refused(chat::Refusal::OutOfOrder { expected }) => {
                SendOutcome::OutOfOrder(*expected)
            }
            Outcome::Refused(chat::Refusal::Blocked) => SendOutcome::Blocked,
            Outcome::Refused(_) => SendOutcome::NotAMember,
        };
        assert_eq!(actual, expected, "{send:?}");
        if let Some(Event::MessageSent(message)) = &applied.event {
            let last = self.model.messages.last();
            assert_eq!(message.seq.0, self.model.messages.len() as u64 + 1, "dense");
            assert!(last.is_none_or(|last| last.at <= message.at), "time is monotonic");
            let chain = last.map(|last| last.chain).unwrap_or_default();
            assert_eq!(message.chain, chain.extend(message), "the message extends the chain");
            self.model.messages.push(Message::clone(message));
        }
    }

    /// Checks that only messages past the retention period expire, and that the checkpoint is the
    /// hash chain value of the last expired message.
    fn compare_expiry(
        &mut self,
        before: Option<&Conversation>,
        at: Timestamp,
        up_to: Seq,
        applied: &ApplyResult,
    ) {
        let last = self.model.messages.len() as u64;
        let is_old = |seq: u64| {
            let original = self.model.messages[usize::try_from(seq).expect("small") - 1].at;
            self.model.retention_secs > 0 && original.0 + self.model.retention_secs * 1000 <= at.0
        };
        let refused = before.is_none()
            || up_to.0 > last
            || (self.model.expired + 1..=up_to.0).any(|seq| !is_old(seq));
        assert_eq!(matches!(applied.outcome, Outcome::Refused(_)), refused, "{up_to} at {at}");
        let Some(expired) = &applied.writes.expired else { return };
        assert_eq!(expired.up_to, up_to);
        assert!(expired.removed.iter().map(|seq| seq.0).eq(self.model.expired + 1..=up_to.0));
        self.model.expired = up_to.0;
        let last = &self.model.messages[usize::try_from(up_to.0).expect("small") - 1];
        assert_eq!(expired.checkpoint, last.chain);
        let machine = self.machine.as_ref().expect("it exists");
        for user in machine.members.keys() {
            assert!(machine.visible_from(user) > Some(up_to), "expired messages are not visible");
        }
    }

    fn compare_watermarks(&self, conversation: &Conversation) {
        for name in 0..USERS.len() {
            let user = user(name);
            let watermarks =
                (conversation.delivered_watermark(&user), conversation.read_watermark(&user));
            let model = |read| self.model.watermark(conversation, &user, read);
            assert_eq!(watermarks, (model(false), model(true)), "watermarks of all but {user}");
        }
    }

    /// Asserts that no watermark decreases, whatever joins, removals or confirmations occur.
    fn assert_watermarks_monotonic(
        &self,
        before: Option<&Conversation>,
        conversation: &Conversation,
    ) {
        for (user, _) in before.iter().flat_map(|before| &before.members) {
            let before = before.expect("it has members");
            assert!(
                before.delivered_watermark(user) <= conversation.delivered_watermark(user),
                "{user}"
            );
            assert!(before.read_watermark(user) <= conversation.read_watermark(user), "{user}");
        }
    }
}

/// Asserts that the write set lists exactly the rows that changed.
fn assert_write_set(
    before: Option<&Conversation>,
    after: Option<&Conversation>,
    applied: &ApplyResult,
) {
    let Some(after) = after else {
        return assert!(chat::WriteSet { blocks: None, ..applied.writes.clone() }.is_empty());
    };
    let writes = &applied.writes;
    assert_eq!(before.map(|conversation| &conversation.head) != Some(&after.head), writes.head);
    let empty = BTreeMap::new();
    let members = before.map_or(&empty, |conversation| &conversation.members);
    let differ: BTreeSet<UserId> = members
        .keys()
        .chain(after.members.keys())
        .filter(|user| members.get(*user) != after.members.get(*user))
        .cloned()
        .collect();
    assert_eq!(differ, writes.members);
    let sender_states =
        before.map(|conversation| conversation.sender_states.clone()).unwrap_or_default();
    let cursors: BTreeMap<_, Cursor> =
        before.map(|conversation| conversation.cursors.clone()).unwrap_or_default();
    for device in (0..10).map(DeviceId) {
        let same = sender_states.get(&device) == after.sender_states.get(&device);
        assert_eq!(same, writes.sender_state != Some(device));
        let same = cursors.get(&device) == after.cursors.get(&device);
        assert_eq!(same, writes.cursor != Some(device));
    }
}

fn user(number: usize) -> UserId {
    UserId::parse(USERS[number]).expect("valid")
}

/// Returns the id of one of a user's two devices. User 0 has devices 0 and 1, user 1 has devices 2
/// and 3, and so on.
fn device_of(user: usize, device: u64) -> DeviceId {
    DeviceId(user as u64 * 2 + device)
}

proptest! {
    #[test]
    fn groups_match_the_model(steps in steps(), all in any::<bool>()) {
        let group = GroupId::parse("team").expect("valid");
        let id = ConversationId::group(&group);
        let mut harness = Harness { id, machine: None, blocks: Default::default(), model: Model::default() };
        let create = Command::CreateGroup {
            group,
            name: "Team".to_owned(),
            owner: user(0),
            members: [user(1), user(2)].into(),
            history: if all { HistoryVisibility::All } else { HistoryVisibility::SinceJoin }, passive: false, custom: None, channel: None, origin: None, settings: Default::default() };
        apply(&mut harness.machine, id, Timestamp(1000), create, &PrefetchedRows::default());
        for (at, step) in &steps {
            harness.step(*at, step, false);
        }
    }

    #[test]
    fn direct_conversations_match_the_model(steps in steps()) {
        let id = ConversationId::direct(&user(0), &user(1));
        let mut harness = Harness { id, machine: None, blocks: Default::default(), model: Model::default() };
        for (at, step) in &steps {
            // Only the two participants send; any user may try the other commands.
            if !matches!(step, Step::Send { user, .. } if *user > 1) {
                harness.step(*at, step, true);
            }
        }
    }
}

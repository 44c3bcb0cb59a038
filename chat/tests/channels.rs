//! Tests of channels.
//!
//! A shard stores a channel's member and author rows separately from its `Conversation`. The test
//! harness, `Channel`, does the same. After every command, it checks that `Conversation::members`
//! holds only the members whose role is higher than `Role::Member`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chat::limits::{CHANNEL_BATCH_MAX, CHANNEL_MEMBERS_MAX, MEMBERS_MAX, ROW_OVERHEAD_BYTES};
use chat::{
    ApplyResult, Body, ChangeMessage, ChangeNumber, ChannelAuthor, ChannelMember, CleanupCommand,
    Command, Conversation, ConversationHead, ConversationId, ConversationView, DeviceId,
    EncryptedPayload, Epoch, Event, EventType, GrantEpoch, GroupId, Handshake, HistoryVisibility,
    InvitationId, MessageId, MessageOp, MessagePatch, MessageWithPatch, MlsContent, OutboxOp,
    Outcome, Posting, PrefetchedRows, Refusal, Role, SendMessage, Seq, Timestamp, Usage, UserId,
    apply,
};
use proptest::prelude::*;

const USERS: [&str; 4] = ["alice", "bob", "carol", "dave"];

fn user(name: &str) -> UserId {
    UserId::parse(name).expect("valid")
}

fn news() -> GroupId {
    GroupId::parse("news").expect("valid")
}

fn numbered(count: usize) -> BTreeSet<UserId> {
    (0..count).map(|number| user(&format!("m{number}"))).collect()
}

/// A channel that alice owns, and all its rows.
#[derive(Default)]
struct Channel {
    state: Option<Conversation>,
    members: BTreeMap<UserId, ChannelMember>,
    authors: BTreeMap<UserId, ChannelAuthor>,
    /// The channel's other stored rows: the members' departures, and the latest message with its
    /// deduplication record.
    other_rows: PrefetchedRows,
    feed: Vec<EventType>,
}

impl Channel {
    fn new(members: &[&str]) -> Self {
        let mut channel = Self::default();
        channel.accept(create(members.iter().map(|name| user(name)).collect()));
        channel
    }

    fn where_members_post(members: &[&str]) -> Self {
        let mut command = create(members.iter().map(|name| user(name)).collect());
        if let Command::CreateGroup { channel, .. } = &mut command {
            *channel = Some(Posting::Members);
        }
        let mut channel = Self::default();
        channel.accept(command);
        channel
    }

    /// Returns the channel's state with the rows of all its authors loaded into it.
    fn with_authors(&self) -> Conversation {
        let mut state = self.conversation().clone();
        for (user, author) in &self.authors {
            state.load_author(user, author.clone());
        }
        state
    }

    fn conversation(&self) -> &Conversation {
        self.state.as_ref().expect("created")
    }

    fn head(&self) -> &ConversationHead {
        &self.conversation().head
    }

    fn prefetch(&self, command: &Command) -> PrefetchedRows {
        let mut rows = self.other_rows.clone();
        if !matches!(command, Command::Send(send) if send.message_id.as_str() == "retried") {
            rows.prior_send = None;
        }
        let Some(state) = &self.state else { return rows };
        for user in state.channel_members_to_prefetch(command) {
            rows.channel_members.extend(self.members.get(user).map(|row| (user.clone(), *row)));
        }
        for user in state.channel_authors_to_prefetch(command, &rows) {
            rows.channel_authors.extend(self.authors.get(&user).cloned().map(|row| (user, row)));
        }
        rows
    }

    fn run(&mut self, command: Command) -> ApplyResult {
        self.run_with(apply, command)
    }

    fn run_with(
        &mut self,
        apply: impl Fn(
            &mut Option<Conversation>,
            ConversationId,
            Timestamp,
            Command,
            &PrefetchedRows,
        ) -> ApplyResult,
        command: Command,
    ) -> ApplyResult {
        let id = ConversationId::group(&news());
        let rows = self.prefetch(&command);
        let before = self.state.clone();
        let applied = apply(&mut self.state, id, Timestamp(1), command, &rows);
        let writes = &applied.writes;
        assert!(!writes.is_empty() || before == self.state, "every change is written");
        for (user, row) in &writes.channel_members {
            match row {
                Some(row) => self.members.insert(user.clone(), *row),
                None => self.members.remove(user),
            };
        }
        self.authors.extend(writes.channel_authors.clone());
        self.other_rows.departures.extend(writes.departures.clone());
        if let Some(message) = writes.message.clone() {
            self.other_rows.prior_send = writes.dedup;
            self.other_rows.target =
                Some(MessageWithPatch { message, patch: MessagePatch::default() });
        }
        let Some(after) = &self.state else { return applied };
        let mut events = Vec::new();
        chat::conversation_events(id, before.is_some(), after, &applied, &mut events);
        self.feed = events.iter().map(|event| event.kind).collect();
        after.assert_invariants();
        let privileged = self.members.iter().filter(|(_, row)| row.member.role > Role::Member);
        let privileged: BTreeMap<_, _> =
            privileged.map(|(user, row)| (user.clone(), row.member)).collect();
        assert!(after.head.deleted || after.members == privileged, "{:?}", after.members);
        let members_before = before.map(|before| before.members).unwrap_or_default();
        let users = members_before.keys().chain(after.members.keys());
        let changed = users.filter(|user| members_before.get(*user) != after.members.get(*user));
        assert_eq!(changed.cloned().collect::<BTreeSet<_>>(), writes.members);
        applied
    }

    fn accept(&mut self, command: Command) -> ApplyResult {
        let applied = self.run(command);
        assert!(matches!(applied.outcome, Outcome::Accepted(_)), "{:?}", applied.outcome);
        applied
    }

    fn refusal(&mut self, command: Command) -> Refusal {
        match self.run(command).outcome {
            Outcome::Refused(refusal) => refusal,
            other => panic!("expected a refusal: {other:?}"),
        }
    }

    fn invitation(&self) -> InvitationId {
        InvitationId { expires_at: Timestamp(9), change: self.head().invitation_epoch() }
    }

    fn view(&self) -> ConversationView {
        ConversationView::of_channel(self.head().clone(), self.members.clone())
    }
}

fn create(members: BTreeSet<UserId>) -> Command {
    Command::CreateGroup {
        group: news(),
        name: String::new(),
        owner: user("alice"),
        members,
        history: HistoryVisibility::SinceJoin,
        passive: true,
        custom: None,
        channel: Some(Posting::Admins),
        origin: None,
        settings: Default::default(),
    }
}

fn device(name: &str) -> DeviceId {
    DeviceId::backend(&user(name))
}

fn send(from: &str, id: &str, body: Body) -> Command {
    Command::Send(SendMessage {
        sender: user(from),
        device: device(from),
        receiver: None,
        order: None,
        predecessor: None,
        message_id: MessageId::parse(id).expect("valid"),
        body,
        grant_epoch: GrantEpoch::default(),
    })
}

fn post(from: &str) -> Command {
    send(from, "new", Body::default())
}

fn change(by: &str, seq: Seq, op: MessageOp) -> Command {
    let change_id = MessageId::parse("change").expect("valid");
    Command::Change(ChangeMessage { by: user(by), device: device(by), change_id, seq, op })
}

fn react(by: &str, seq: Seq) -> Command {
    change(by, seq, MessageOp::React("+".to_owned()))
}

fn confirm(by: &str, seq: u64, read: bool) -> Command {
    Command::Confirm {
        user: user(by),
        device: device(by),
        seq: Seq(seq),
        read,
        hidden: false,
        unreadable: Default::default(),
    }
}

fn add(by: &str, members: BTreeSet<UserId>) -> Command {
    Command::AddMembers { by: user(by), members, passive: false }
}

fn remove(by: &str, member: &str) -> Command {
    Command::RemoveMember { by: user(by), member: user(member) }
}

fn set_role(by: &str, member: &str, role: Role) -> Command {
    Command::SetRole { by: user(by), member: user(member), role }
}

fn join(name: &str, invitation: InvitationId) -> Command {
    Command::AcceptInvitation { user: user(name), inviter: user("alice"), invitation }
}

#[test]
fn only_owners_and_admins_post_in_a_channel() {
    let mut channel = Channel::new(&["bob"]);
    assert_eq!(channel.refusal(post("bob")), Refusal::PostingNotAllowed);
    assert_eq!(channel.refusal(post("carol")), Refusal::NotAMember);
    channel.accept(set_role("alice", "bob", Role::Admin));
    let retried = send("bob", "retried", Body::default());
    channel.accept(retried.clone());
    channel.accept(set_role("alice", "bob", Role::Member));
    let edit = change("bob", Seq(1), MessageOp::edit("new text"));
    assert_eq!(channel.refusal(edit), Refusal::PostingNotAllowed);
    channel.accept(remove("alice", "bob"));
    assert!(matches!(channel.run(retried).outcome, Outcome::Duplicate(_)));
}

#[test]
fn channel_cannot_be_encrypted() {
    let mut channel = Channel::new(&[]);
    let content = MlsContent::Handshake(Handshake::default());
    let encrypted = Some(Arc::new(EncryptedPayload { epoch: Epoch(0), content, silent: false }));
    let handshake = send("alice", "keys", Body { encrypted, ..Body::default() });
    assert_eq!(channel.refusal(handshake), Refusal::NotAllowed);
}

#[test]
fn mentions_of_ordinary_members_are_kept() {
    let mut channel = Channel::new(&["bob"]);
    let body = Body { mentions: [user("bob"), user("carol")].into(), ..Body::default() };
    let message = channel.accept(send("alice", "new", body)).writes.message.expect("stored");
    assert_eq!(message.body.mentions, BTreeSet::from([user("bob")]));
}

#[test]
fn channel_has_read_markers_but_no_receipts() {
    let mut channel = Channel::new(&["bob"]);
    let sent = channel.accept(post("alice")).outcome;
    assert!(matches!(sent, Outcome::Accepted(info) if info.delivered == Seq(0)));
    channel.accept(set_role("alice", "bob", Role::Admin));
    let bob = user("bob");
    let device = device("bob");
    let change = ChangeNumber(1);
    let confirm_changes = Command::ConfirmChanges { user: bob.clone(), device, change };
    assert!(channel.accept(confirm_changes).writes.is_empty());
    assert!(channel.accept(confirm("bob", 1, false)).writes.is_empty());
    let read = Event::ChannelRead { user: bob.clone(), device, read: Seq(1) };
    assert_eq!(channel.accept(confirm("bob", 1, true)).event, Some(read));
    assert!(channel.accept(confirm("bob", 0, true)).writes.is_empty());
    assert_eq!(channel.refusal(confirm("bob", 2, true)), Refusal::BeyondEnd { last: Seq(1) });
    let view = channel.view();
    assert_eq!((view.member_count(), view.user_progress(&bob).read), (2, Seq(1)));
    assert_eq!(view.watermarks().overall(), (Seq(0), Seq(0)));
    assert!(view.delivered_to(Seq(1)).is_empty());
}

#[test]
fn joining_and_leaving_are_feed_events_but_no_changes() {
    use EventType::{ConversationCreated, MemberAdded, MemberRemoved};
    let mut channel = Channel::new(&["bob"]);
    assert_eq!(channel.feed, [ConversationCreated, MemberAdded, MemberAdded]);
    channel.accept(post("alice"));
    channel.accept(add("alice", [user("bob"), user("carol")].into()));
    assert_eq!(channel.feed, [MemberAdded]);
    assert_eq!(channel.refusal(react("carol", Seq(1))), Refusal::NoSuchMessage);
    channel.accept(remove("bob", "bob"));
    assert_eq!(channel.feed, [MemberRemoved]);
    assert_eq!(channel.head().last_change, ChangeNumber(0));
}

#[test]
fn removal_from_a_channel_defeats_only_earlier_invitations() {
    let mut channel = Channel::new(&["bob", "carol"]);
    channel.accept(remove("carol", "carol"));
    for name in ["bob", "carol"] {
        let earlier = channel.invitation();
        channel.accept(remove("alice", name));
        assert_eq!(channel.refusal(join(name, earlier)), Refusal::RemovedSinceInvitation);
        channel.accept(join(name, channel.invitation()));
    }
    channel.accept(Command::SetBan { by: user("alice"), user: user("bob"), banned: true });
    assert_eq!(channel.refusal(join("bob", channel.invitation())), Refusal::Banned);
}

#[test]
fn last_owner_is_followed_only_by_an_admin() {
    let mut channel = Channel::new(&["bob", "carol"]);
    channel.accept(post("alice"));
    channel.accept(confirm("carol", 1, true));
    assert_eq!(channel.refusal(remove("alice", "alice")), Refusal::LastOwner);
    channel.accept(set_role("alice", "carol", Role::Admin));
    assert!(channel.accept(remove("alice", "alice")).writes.change.is_some());
    let carol = channel.members[&user("carol")];
    assert_eq!((carol.member.role, carol.read), (Role::Owner, Seq(1)));
    channel.accept(Command::Cleanup(CleanupCommand::LeaveChannel { user: user("carol") }));
    assert!(channel.conversation().members.is_empty(), "bob is not promoted");
    Channel::new(&[]).accept(remove("alice", "alice"));
}

#[test]
fn members_are_charged_in_rows_of_their_own() {
    let mut channel = Channel::new(&[]);
    let bytes = |usage: &BTreeMap<UserId, Usage>, name: &str| usage[&user(name)].current.bytes;
    let created = bytes(&channel.conversation().usage, "alice");
    channel.accept(add("alice", numbered(3)));
    channel.accept(join("bob", channel.invitation()));
    assert_eq!(bytes(&channel.conversation().usage, "alice"), created + 3 * ROW_OVERHEAD_BYTES);
    channel.accept(post("alice"));
    let reports = (0..20).flat_map(|_| channel.accept(react("bob", Seq(1))).outbox);
    assert_eq!(reports.count(), 1, "bob's shard learns of the first 4 KiB");
    channel.accept(remove("bob", "bob"));
    channel.accept(join("bob", channel.invitation()));
    let charged = 22 * ROW_OVERHEAD_BYTES + 20;
    assert_eq!(channel.authors[&user("bob")].usage.current.bytes, charged);
    assert_eq!(channel.conversation().usage.len(), 1);
    let promoted = channel.accept(set_role("alice", "bob", Role::Admin));
    assert!(promoted.writes.usage.contains(&user("bob")));
    assert_eq!(bytes(&channel.conversation().usage, "bob"), charged);
}

#[test]
fn channel_limits_are_enforced() {
    let too_many = |limit: usize| Refusal::TooManyMembers { limit: limit as u64 };
    let oversized = || numbered(CHANNEL_BATCH_MAX + 1);
    let mut channel = Channel::default();
    assert_eq!(channel.refusal(create(oversized())), too_many(CHANNEL_BATCH_MAX));
    channel.accept(create(numbered(CHANNEL_BATCH_MAX)));
    assert_eq!(channel.refusal(add("alice", oversized())), too_many(CHANNEL_BATCH_MAX));

    let mut channel = Channel::new(&[]);
    let head = channel.state.as_mut().and_then(|state| state.head.channel.as_mut());
    head.expect("a channel").member_count = CHANNEL_MEMBERS_MAX as u64;
    channel.accept(add("alice", [user("bob")].into()));
    assert_eq!(channel.refusal(add("alice", numbered(1))), too_many(CHANNEL_MEMBERS_MAX));

    let owner = channel.members[&user("alice")];
    channel.members.extend(numbered(MEMBERS_MAX - 1).into_iter().map(|user| (user, owner)));
    let owners = channel.members.iter().filter(|(_, row)| **row == owner);
    let owners = owners.map(|(user, row)| (user.clone(), row.member)).collect();
    let sender_states = BTreeMap::new();
    let cursors = BTreeMap::new();
    let ended = BTreeMap::new();
    let head = channel.head().clone();
    channel.state = Some(Conversation::from_parts(head, owners, sender_states, cursors, ended));
    assert_eq!(channel.refusal(set_role("alice", "bob", Role::Admin)), too_many(MEMBERS_MAX));
}

#[test]
fn deleted_channel_is_purged_in_idempotent_batches() {
    let mut channel = Channel::new(&["bob"]);
    let purge = |name: &str| {
        Command::Cleanup(CleanupCommand::PurgeMembers { members: [user(name)].into() })
    };
    assert_eq!(channel.refusal(purge("bob")), Refusal::NotAllowed);
    let deleted = channel.accept(Command::DeleteGroup { by: user("alice") });
    assert!(deleted.writes.channel_members.is_empty() && deleted.outbox.is_empty());
    assert!(channel.view().members.is_empty());
    assert_eq!(channel.refusal(confirm("bob", 0, true)), Refusal::NoSuchConversation);
    for name in ["bob", "alice"] {
        assert!(channel.head().pending_retention().is_some());
        let removals = channel.accept(purge(name)).outbox;
        assert!(matches!(removals[..], [OutboxOp::RemoveFromList { .. }]), "{removals:?}");
        assert!(channel.accept(purge(name)).writes.is_empty());
    }
    assert!(channel.members.is_empty() && channel.head().pending_retention().is_none());
}

#[test]
fn member_who_posts_adds_nothing_to_the_loaded_state() {
    let mut channel = Channel::where_members_post(&["bob"]);
    let bob = user("bob");
    assert_eq!(channel.refusal(post("carol")), Refusal::NotAMember);
    channel.accept(send("bob", "one", Body { text: "hello".to_owned(), ..Body::default() }));
    assert_eq!(channel.authors[&bob].usage.current.bytes, ROW_OVERHEAD_BYTES + 5);
    channel.accept(change("alice", Seq(1), MessageOp::Delete));
    assert_eq!(channel.authors[&bob].usage.current.bytes, ROW_OVERHEAD_BYTES, "refunded");
    channel.accept(set_role("alice", "bob", Role::Admin));
    let second = channel.accept(post("bob")).writes.message.expect("stored");
    assert_eq!(second.order.0, 2, "a promotion keeps the sender's order");
    let state = channel.conversation();
    assert!(state.sender_states.is_empty() && !state.usage.contains_key(&bob));
}

#[test]
fn import_of_version_0_1_still_adds_its_sender_to_the_loaded_state() {
    let import = |name| {
        let Command::Send(message) = post(name) else { unreachable!() };
        Command::Import { message, sent_at: Timestamp(1) }
    };
    let mut channel = Channel::new(&[]);
    let writes = channel.run_with(chat::migration::replay, import("bob")).writes;
    assert!(channel.authors.is_empty() && writes.usage.is_empty());
    assert_eq!(writes.sender_state, Some(writes.message.expect("stored").device));
    assert_eq!(channel.conversation().sent_by(&user("bob")), 1);

    // Carol's author row holds only the usage of her reaction, so it is given up.
    channel.accept(Command::ImportReaction { user: user("carol"), reaction: "+1".to_owned() });
    let writes = channel.run_with(chat::migration::replay, import("carol")).writes;
    assert!(writes.channel_authors.is_empty());
    assert_eq!(writes.usage, [user("carol")].into());

    // Dave's author row records a post, so it stays.
    channel.accept(import("dave"));
    channel.run_with(chat::migration::replay, import("dave"));
    assert_eq!(channel.conversation().sent_by(&user("dave")), 0);
    assert_eq!(channel.with_authors().sent_by(&user("dave")), 2);
}

#[test]
fn edit_of_version_0_1_stores_and_is_charged_for_what_it_does_not_change() {
    let mut channel = Channel::new(&[]);
    channel.accept(send("alice", "one", Body { text: "hello".to_owned(), ..Body::default() }));
    let edit = || change("alice", Seq(1), MessageOp::edit("hello"));
    let bytes = |channel: &Channel| channel.conversation().usage[&user("alice")].current.bytes;
    let before = bytes(&channel);
    let written = channel.accept(edit()).writes.change.expect("stored");
    assert!(written.keeps_text);
    assert_eq!(bytes(&channel), before + ROW_OVERHEAD_BYTES);
    let written = channel.run_with(chat::migration::replay, edit()).writes.change.expect("stored");
    assert!(!written.keeps_text);
    assert_eq!(written.patch.expect("patched").text.as_deref(), Some("hello"));
    assert_eq!(bytes(&channel), before + 2 * ROW_OVERHEAD_BYTES + 5);
}

proptest! {
    /// Checks that each post is counted exactly once in its author's message count. Erasing and
    /// exporting a user's data rely on that count.
    #[test]
    fn every_post_is_counted_in_one_place(
        steps in prop::collection::vec((0..8_u8, 0..4_usize, 0..4_usize), 1..80),
    ) {
        let mut channel = Channel::where_members_post(&["bob", "carol"]);
        let mut posts = [0; USERS.len()];
        for (kind, index, number) in steps {
            let by = USERS[index];
            let other = USERS[number];
            let removal = channel.with_authors().device_removals(&user(by)).pop();
            let command = match (kind, removal) {
                (0, Some((_, removal))) => Command::Cleanup(removal),
                (1, _) => add(by, [user(other)].into()),
                (2, _) => remove(by, other),
                (3, _) => set_role(by, other, [Role::Member, Role::Admin, Role::Owner][index % 3]),
                (4, _) => set_role("news", other, Role::Owner),
                (5, _) => change(by, channel.head().last_seq, MessageOp::Delete),
                (6, _) => react(by, channel.head().last_seq),
                _ => post(by),
            };
            let is_member = channel.members.contains_key(&user(by));
            posts[index] += u64::from(is_member && matches!(command, Command::Send(_)));
            channel.run(command);
            let state = channel.with_authors();
            prop_assert_eq!(USERS.map(|name| state.sent_by(&user(name))), posts);
            for (user, author) in &channel.authors {
                let has_posts = !author.sender_states.is_empty() || author.history.is_some();
                prop_assert!(!has_posts || !channel.conversation().usage.contains_key(user));
            }
        }
    }

    /// The reference model tracks only each member's read marker. The harness checks the other
    /// invariants after every command.
    #[test]
    fn channels_match_the_model(
        steps in prop::collection::vec((0..7_u8, 0..4_usize, 0..4_usize), 1..80),
    ) {
        let mut channel = Channel::new(&["bob", "carol"]);
        let mut model = BTreeMap::from(["alice", "bob", "carol"].map(|name| (user(name), Seq(0))));
        for (kind, by, number) in steps {
            let by = USERS[by];
            let other = USERS[number];
            let role = channel.members.get(&user(by)).map(|row| row.member.role);
            let command = match kind {
                0 => post(by),
                1 => confirm(by, number as u64, true),
                2 => add(by, [user(other)].into()),
                3 => remove(by, other),
                4 => set_role(by, other, Role::Admin),
                5 => set_role(by, other, [Role::Member, Role::Owner][number % 2]),
                _ => react(by, channel.head().last_seq),
            };
            let is_accepted = matches!(channel.run(command).outcome, Outcome::Accepted(_));
            prop_assert!(!is_accepted || role.is_some());
            match kind {
                0 | 2 if role < Some(Role::Admin) => prop_assert!(!is_accepted),
                0 => prop_assert!(is_accepted),
                1 if is_accepted => {
                    let read = model[&user(by)].max(Seq(number as u64));
                    model.insert(user(by), read);
                }
                2 => _ = model.entry(user(other)).or_default(),
                3 if is_accepted => _ = model.remove(&user(other)),
                _ => {}
            }
            let markers = channel.members.iter().map(|(user, row)| (user.clone(), row.read));
            prop_assert_eq!(&markers.collect::<BTreeMap<_, _>>(), &model);
            prop_assert_eq!(channel.view().member_count(), model.len());
            prop_assert_eq!(channel.conversation().members.is_empty(), model.is_empty());
        }
    }
}

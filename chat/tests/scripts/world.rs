//! The script interpreter: parses commands and applies them to in-memory conversations and users,
//! with a manual clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chat::{
    ApplyResult, Body, ChangeDedupRecord, ChangeMessage, ChangeNumber, CleanupCommand, Command,
    Conversation, ConversationId, DeviceId, Digest, EncryptedPayload, Epoch, GrantEpoch, GroupId,
    Handshake, HistoryVisibility, ListTarget, Message, MessageId, MessageOp, MessagePatch,
    MessageWithPatch, MlsContent, OrderNumber, PrefetchedRows, PushCommand, PushId, Retention,
    Role, SendDedupRecord, SendMessage, Seq, Timestamp, User, UserCommand, UserId, apply,
    apply_user,
};

use super::show;
use super::tokenizer::Tokenizer;

/// All state of one script run.
#[derive(Default)]
pub(crate) struct World {
    at: Timestamp,
    conversations: BTreeMap<ConversationId, Conversation>,
    users: BTreeMap<UserId, User>,
    send_dedup: BTreeMap<(ConversationId, DeviceId, MessageId), SendDedupRecord>,
    change_dedup: BTreeMap<(ConversationId, DeviceId, MessageId), ChangeDedupRecord>,
    messages: BTreeMap<(ConversationId, Seq), Arc<Message>>,
    patches: BTreeMap<(ConversationId, Seq), MessagePatch>,
    blocks: BTreeMap<ConversationId, chat::Blocks>,
    departures: BTreeMap<(ConversationId, UserId), chat::Departure>,
    revoked_invitations: BTreeMap<(ConversationId, UserId), BTreeSet<chat::InvitationId>>,
}

impl World {
    /// Runs one command line and returns its output lines.
    #[allow(clippy::too_many_lines, reason = "one match arm per command")]
    pub(crate) fn run(&mut self, line: &str) -> Vec<String> {
        let mut words = Tokenizer::new(line);
        let first = words.word();
        match first.as_str() {
            "clock" => {
                self.at = Timestamp(number(&words.word()));
                return Vec::new();
            }
            "show" => return self.show(&words.word()),
            _ => {}
        }
        let (user, device) = match first.split_once('/') {
            Some((user, device)) => (self::user(user), DeviceId(number(device))),
            None => (self::user(&first), DeviceId(0)),
        };
        let verb = words.word();
        let output = match verb.as_str() {
            "sends" => self.run_send(user, device, &mut words),
            "sends-encrypted" | "rekeys" => {
                self.run_encrypted_send(user, device, &verb, &mut words)
            }
            "acks" if words.skip_if("changes") => {
                let change = ChangeNumber(number(&words.word()));
                words.expect("of");
                let id = self.resolve(&user, &words.word());
                self.apply(id, Command::ConfirmChanges { user, device, change })
            }
            "acks" | "reads" | "reads-privately" => {
                let seq = Seq(number(&words.word()));
                words.expect("of");
                let id = self.resolve(&user, &words.word());
                let read = verb != "acks";
                let hidden = verb == "reads-privately";
                self.apply(
                    id,
                    Command::Confirm {
                        user,
                        device,
                        seq,
                        read,
                        hidden,
                        unreadable: Default::default(),
                    },
                )
            }
            "edits" | "deletes" | "reacts" => self.run_message_op(user, device, &verb, &mut words),
            "renames" => {
                let id = group_id(&words.word());
                self.apply(
                    id,
                    Command::UpdateGroup {
                        by: user,
                        name: Some(words.word()),
                        custom: None,
                        settings: Default::default(),
                    },
                )
            }
            "makes" => {
                let member = self::user(&words.word());
                let role = role(&words.word());
                words.expect("of");
                self.apply(group_id(&words.word()), Command::SetRole { by: user, member, role })
            }
            "sets-retention" => {
                let id = self.resolve(&user, &words.word());
                let retention = match words.word().as_str() {
                    "forever" => None,
                    seconds => Some(Retention(number(seconds))),
                };
                self.apply(id, Command::SetRetention { by: user, retention })
            }
            "expires" => {
                let up_to = Seq(number(&words.word()));
                words.expect("of");
                let id = self.resolve(&user, &words.word());
                let cluster_retention =
                    words.skip_if("cluster-retention").then(|| Retention(number(&words.word())));
                self.apply(id, Command::Expire { up_to, cluster_retention })
            }
            "is-moderated" | "erases-reaction" | "is-closed-in" | "is-removed-from" => {
                self.run_cleanup(user, device, &verb, &mut words)
            }
            "creates" => self.run_create_group(user, &mut words),
            "adds" => {
                let members = users(words.until("to"));
                let id = group_id(&words.word());
                let passive = words.skip_if("as-user");
                self.apply(id, Command::AddMembers { by: user, members, passive })
            }
            "blocks" | "unblocks" => {
                let other = self::user(&words.word());
                let blocked = verb == "blocks";
                let id = ConversationId::direct(&user, &other);
                self.apply(id, Command::SetBlock { by: user, user: other, blocked })
            }
            "bans" | "unbans" => {
                let other = self::user(&words.word());
                let banned = verb == "bans";
                words.expect("from");
                self.apply(
                    group_id(&words.word()),
                    Command::SetBan { by: user, user: other, banned },
                )
            }
            "accepts" | "revokes" => self.run_invitation(user, &verb, &mut words),
            "deletes-group" => {
                self.apply(group_id(&words.word()), Command::DeleteGroup { by: user })
            }
            "removes" => {
                let member = self::user(&words.word());
                words.expect("from");
                self.apply(group_id(&words.word()), Command::RemoveMember { by: user, member })
            }
            _ => self.user_command(&user, device, &verb, &mut words),
        };
        words.finish();
        output
    }

    fn run_send(&mut self, sender: UserId, device: DeviceId, words: &mut Tokenizer) -> Vec<String> {
        let text = words.word();
        let (receiver, id) = destination(&sender, words);
        words.expect("as");
        let message_id = MessageId::parse(&words.word()).expect("a valid message id");
        let order = words.skip_if("order").then(|| OrderNumber(number(&words.word())));
        let reply_to = words.skip_if("reply-to").then(|| Seq(number(&words.word())));
        let thread = words.skip_if("thread").then(|| Seq(number(&words.word())));
        let mentions =
            if words.skip_if("mentioning") { users(words.until("")) } else { BTreeSet::new() };
        let attachment_uris = if words.skip_if("with") { words.until("") } else { Vec::new() };
        let attachment = !attachment_uris.is_empty();
        let client_timestamp = String::new();
        let body = Body {
            text,
            client_timestamp,
            attachment,
            attachment_uris,
            reply_to,
            thread,
            mentions,
            ..Body::default()
        };
        let grant_epoch = GrantEpoch::default();
        let send = SendMessage {
            sender,
            device,
            receiver,
            order,
            predecessor: None,
            message_id,
            body,
            grant_epoch,
        };
        self.apply(id, Command::Send(send))
    }

    /// Runs `sends-encrypted 1 in team as m1` (an encrypted message of epoch 1) or
    /// `rekeys 1 in team as h1 after-change 3` (a handshake of epoch 1 whose author has seen
    /// change 3).
    fn run_encrypted_send(
        &mut self,
        sender: UserId,
        device: DeviceId,
        verb: &str,
        words: &mut Tokenizer,
    ) -> Vec<String> {
        let epoch = Epoch(number(&words.word()));
        let (receiver, id) = destination(&sender, words);
        words.expect("as");
        let message_id = MessageId::parse(&words.word()).expect("a valid message id");
        let change =
            ChangeNumber(if words.skip_if("after-change") { number(&words.word()) } else { 0 });
        let text = if words.skip_if("plaintext") { words.word() } else { String::new() };
        let bytes = vec![7; if words.skip_if("bytes") { words.word().len() } else { 1 }];
        let content = match verb {
            "sends-encrypted" => MlsContent::Message(bytes),
            _ => MlsContent::Handshake(Handshake {
                group_info: bytes,
                change,
                ..Handshake::default()
            }),
        };
        let encrypted = Some(Arc::new(EncryptedPayload { epoch, content, silent: false }));
        let order = None;
        let body = Body { text, encrypted, ..Body::default() };
        let grant_epoch = GrantEpoch::default();
        let send = SendMessage {
            sender,
            device,
            receiver,
            order,
            predecessor: None,
            message_id,
            body,
            grant_epoch,
        };
        self.apply(id, Command::Send(send))
    }

    /// Runs `edits 1 of team "text" as c1`, `deletes 1 of team as c1` or
    /// `reacts 1 of team "+1" as c1`.
    fn run_message_op(
        &mut self,
        by: UserId,
        device: DeviceId,
        verb: &str,
        words: &mut Tokenizer,
    ) -> Vec<String> {
        let seq = Seq(number(&words.word()));
        words.expect("of");
        let id = self.resolve(&by, &words.word());
        let op = match verb {
            "edits" => MessageOp::edit(words.word()),
            "deletes" => MessageOp::Delete,
            _ => MessageOp::React(words.word()),
        };
        words.expect("as");
        let change_id = MessageId::parse(&words.word()).expect("a valid change id");
        self.apply(id, Command::Change(ChangeMessage { by, device, change_id, seq, op }))
    }

    /// Runs `alice is-moderated team 1`, `alice erases-reaction team 1 change 2`,
    /// `alice is-closed-in bob` or `alice/1 is-removed-from team [stale]`.
    ///
    /// With `stale`, the removal command is built as if it had been proposed before the device sent
    /// anything.
    fn run_cleanup(
        &mut self,
        user: UserId,
        device: DeviceId,
        verb: &str,
        words: &mut Tokenizer,
    ) -> Vec<String> {
        let id = self.resolve(&user, &words.word());
        let command = match verb {
            "is-moderated" => CleanupCommand::DeleteMessage { seq: Seq(number(&words.word())) },
            "erases-reaction" => {
                let seq = Seq(number(&words.word()));
                CleanupCommand::EraseReaction { user, seq, change: change_after("change", words) }
            }
            "is-closed-in" => CleanupCommand::CloseDirect { user },
            _ => {
                let state = &self.conversations[&id];
                let is_stale = words.skip_if("stale");
                let cursor = state.cursors.get(&device).cloned();
                let sender_state = state.sender_states.get(&device).filter(|_| !is_stale).cloned();
                CleanupCommand::RemoveDevice { user, device, cursor, sender_state }
            }
        };
        self.apply(id, Command::Cleanup(command))
    }

    /// Runs `accepts invitation-of alice to team made-at-change 0 until 5000`, or `revokes …`.
    fn run_invitation(&mut self, by: UserId, verb: &str, words: &mut Tokenizer) -> Vec<String> {
        let [inviter, group, change, until] = ["invitation-of", "to", "made-at-change", "until"]
            .map(|keyword| {
                words.expect(keyword);
                words.word()
            });
        let change = ChangeNumber(number(&change));
        let expires_at = Timestamp(number(&until));
        let inviter = user(&inviter);
        let invitation = chat::InvitationId { expires_at, change };
        let command = match verb {
            "accepts" => Command::AcceptInvitation { user: by, inviter, invitation },
            _ => Command::RevokeInvitation { by, inviter, invitation },
        };
        self.apply(group_id(&group), command)
    }

    fn run_create_group(&mut self, owner: UserId, words: &mut Tokenizer) -> Vec<String> {
        let group = GroupId::parse(&words.word()).expect("a valid group id");
        let name = words.word();
        words.expect("with");
        let mut members = words.until("");
        let all = members.last().is_some_and(|word| word == "history=all");
        if all {
            members.pop();
        }
        let history = if all { HistoryVisibility::All } else { HistoryVisibility::SinceJoin };
        let id = ConversationId::group(&group);
        let members = users(members);
        self.apply(
            id,
            Command::CreateGroup {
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
        )
    }

    fn apply(&mut self, id: ConversationId, command: Command) -> Vec<String> {
        let prefetched = self.prefetch(id, &command);
        let mut state = self.conversations.remove(&id);
        let before = state.clone();
        let applied = apply(&mut state, id, self.at, command.clone(), &prefetched);
        let writes = &applied.writes;
        let outside_state = writes.blocks.is_some()
            || !writes.departures.is_empty()
            || writes.revoked_invitations.is_some();
        assert_eq!(
            before != state || outside_state,
            !applied.writes.is_empty(),
            "the write set is empty exactly if nothing changed"
        );
        if let Some(state) = state {
            state.assert_invariants();
            self.conversations.insert(id, state);
        }
        self.persist(id, &command, &applied);
        show::applied(&applied)
    }

    fn prefetch(&self, id: ConversationId, command: &Command) -> PrefetchedRows {
        let blocks = self.blocks.get(&id).copied().unwrap_or_default();
        let mut prefetched = PrefetchedRows { blocks, ..PrefetchedRows::default() };
        for user in command.departures_to_prefetch() {
            let departure = self.departures.get(&(id, user.clone()));
            prefetched.departures.extend(departure.map(|departure| (user.clone(), *departure)));
        }
        if let Some(inviter) = command.inviter() {
            let revoked = self.revoked_invitations.get(&(id, inviter.clone()));
            prefetched.revoked_invitations = revoked.cloned().unwrap_or_default();
        }
        match command {
            Command::Send(message) => {
                let key = (id, message.device, message.message_id.clone());
                prefetched.prior_send = self.send_dedup.get(&key).copied();
                let prior = prefetched.prior_send.and_then(|it| self.messages.get(&(id, it.seq)));
                prefetched.prior_mentions =
                    prior.map(|it| it.body.mentions.clone()).unwrap_or_default();
            }
            Command::CreateGroup { group, .. } => {
                prefetched.name_taken = self.users.contains_key(&user(group.as_str()));
            }
            Command::Change(change) => {
                let key = (id, change.device, change.change_id.clone());
                prefetched.prior_change = self.change_dedup.get(&key).copied();
                let key = (id, change.seq);
                let patch = self.patches.get(&key).cloned().unwrap_or_default();
                let message = self.messages.get(&key).cloned();
                prefetched.target = message.map(|message| MessageWithPatch { message, patch });
            }
            Command::Cleanup(command) => {
                let seq = command.target().unwrap_or_default();
                let expired = self.conversations.get(&id).map_or(Seq(0), |it| it.head.expired);
                prefetched.target_patch =
                    (Seq(1)..=expired).contains(&seq).then(MessagePatch::default);
                prefetched.target =
                    self.messages_in_range(id, Seq(seq.0.saturating_sub(1)), seq).pop();
            }
            Command::Expire { up_to, .. } => {
                let from = self.conversations.get(&id).map_or(Seq(0), |state| state.head.expired);
                prefetched.expiring = self.messages_in_range(id, from, *up_to);
            }
            _ => {}
        }
        prefetched
    }

    /// Returns the messages after `from` and up to `up_to`, with their patches.
    fn messages_in_range(
        &self,
        id: ConversationId,
        from: Seq,
        up_to: Seq,
    ) -> Vec<MessageWithPatch> {
        let found = self
            .messages
            .iter()
            .filter(|((conversation, seq), _)| *conversation == id && *seq > from && *seq <= up_to);
        let with_patch =
            |((id, seq), message): (&(ConversationId, Seq), &Arc<Message>)| MessageWithPatch {
                message: Arc::clone(message),
                patch: self.patches.get(&(*id, *seq)).cloned().unwrap_or_default(),
            };
        found.map(with_patch).collect()
    }

    fn persist(&mut self, id: ConversationId, command: &Command, applied: &ApplyResult) {
        self.blocks.extend(applied.writes.blocks.map(|blocks| (id, blocks)));
        let departures = applied.writes.departures.clone().into_iter();
        self.departures.extend(departures.map(|(user, departure)| ((id, user), departure)));
        let revoked = applied.writes.revoked_invitations.clone();
        self.revoked_invitations.extend(revoked.map(|(inviter, all)| ((id, inviter), all)));
        if let Some(writes) = &applied.writes.change {
            if let (Some(dedup), Command::Change(change)) = (writes.dedup, command) {
                self.change_dedup.insert((id, change.device, change.change_id.clone()), dedup);
            }
            let seq = writes.change.kind.seq().unwrap_or_default();
            if let Some(patch) = &writes.patch {
                self.patches.insert((id, seq), patch.clone());
            }
            if let Some(erased) = &writes.erased_message {
                let before = self.messages.insert((id, seq), Arc::clone(erased));
                let digest = before.expect("an erased message was stored before").digest();
                assert_eq!(erased.digest(), digest, "erasing preserves the digest");
            }
        }
        for seq in applied.writes.expired.iter().flat_map(|expired| &expired.removed) {
            self.messages.remove(&(id, *seq)).expect("an expired message was stored before");
            self.patches.remove(&(id, *seq));
        }
        if let (Some(message), Some(dedup)) = (&applied.writes.message, applied.writes.dedup) {
            let key = (id, message.device, message.message_id.clone());
            assert_eq!(dedup.digest, Some(message.body.digest()));
            self.messages.insert((id, message.seq), Arc::clone(message));
            self.send_dedup.insert(key, dedup);
        }
    }

    fn user_command(
        &mut self,
        id: &UserId,
        device: DeviceId,
        verb: &str,
        words: &mut Tokenizer,
    ) -> Vec<String> {
        let command = match verb {
            "registers" => {
                UserCommand::Create { password_hash: words.word(), origin: origin(words) }
            }
            "signs-in" => open_session(device, words),
            "refreshes" => UserCommand::RefreshSession {
                device,
                old: digest(&words.word()),
                new: digest(&words.word()),
            },
            "is-deleted" => UserCommand::Delete { erase: words.word() == "erase" },
            "finishes-cleanup" => UserCommand::FinishCleanup {
                requested: number(&words.word()),
                ended_up_to: Timestamp(number(&words.word())),
            },
            "signs-out" => UserCommand::EndSession { device },
            "publishes-key-package" => {
                UserCommand::SetKeyPackage { device, key_package: words.word().into_bytes() }
            }
            "lists" => {
                let peer = user(&words.word());
                let conversation = ConversationId::direct(id, &peer);
                let joined = change_after("joined", words);
                UserCommand::AddToList {
                    conversation,
                    to: ListTarget::Peer(peer),
                    joined,
                    is_unsolicited: false,
                    adder: None,
                }
            }
            "unlists" => {
                let conversation = ConversationId::direct(id, &user(&words.word()));
                UserCommand::RemoveFromList { conversation, left: change_after("left", words) }
            }
            "mutes" | "unmutes" => UserCommand::SetNotifications {
                conversation: ConversationId::direct(id, &user(&words.word())),
                level: chat::NotificationLevel::from_flags(verb == "mutes", false),
                last_seq: Seq(if words.skip_if("at-seq") { number(&words.word()) } else { 0 }),
            },
            "configures" => UserCommand::Configure { hide_read: words.word() == "hide_read" },
            "push" => {
                let push = PushId(number(&words.word()));
                UserCommand::Push { push, command: push_command(id, device, words) }
            }
            "seen" => {
                let at = Timestamp(number(&words.word()));
                UserCommand::MarkSeen { at, device: (device.0 > 0).then_some(device) }
            }
            "changes" => {
                words.expect("password");
                let old = words.word();
                let new = words.word();
                UserCommand::ChangePassword { old, new, keep: device }
            }
            "sets" => {
                words.expect("display-name");
                UserCommand::SetProfile { display_name: words.word() }
            }
            "presents-token" => {
                let name = words.word();
                words.expect("issued");
                let issued_at = Timestamp(number(&words.word()));
                words.expect("by");
                UserCommand::AdmitDevice {
                    issuer: words.word(),
                    is_application: words.skip_if("as-application"),
                    device,
                    name,
                    issued_at,
                    start_seqs: BTreeMap::new(),
                    list_start: None,
                }
            }
            other => backend_command(device, other, words),
        };
        let group = GroupId::parse(id.as_str()).expect("a user id is a valid group id");
        let taken = self.conversations.contains_key(&ConversationId::group(&group));
        let mut state = self.users.remove(id);
        let before = state.clone();
        let applied = apply_user(&mut state, self.at, &command, taken);
        let has_writes = applied.writes != chat::UserWriteSet::default();
        assert_eq!(
            before != state,
            has_writes,
            "the write set is empty exactly if nothing changed"
        );
        let mut lines = show::applied_user(&applied);
        let changed = state.as_ref().filter(|_| applied.writes.cleanup);
        lines.extend(changed.map(|user| show::cleanup(&user.cleanup)));
        self.users.extend(state.map(|state| (id.clone(), state)));
        lines
    }

    /// Formats a conversation, given as a group id or as `alice,bob`, or a message's patch, given
    /// as `team#1`.
    fn show(&self, name: &str) -> Vec<String> {
        if let Some((name, seq)) = name.split_once('#') {
            let key = (self.parse_conversation(name), Seq(number(seq)));
            return show::patch(self.patches.get(&key));
        }
        match self.conversations.get(&self.parse_conversation(name)) {
            Some(conversation) => show::conversation(conversation),
            None => vec!["no such conversation".to_owned()],
        }
    }

    fn parse_conversation(&self, name: &str) -> ConversationId {
        match name.split_once(',') {
            Some((one, other)) => ConversationId::direct(&user(one), &user(other)),
            None => group_id(name),
        }
    }

    /// Resolves `name` to the group of that name if it exists, and otherwise to the direct
    /// conversation of `user` and `name`.
    fn resolve(&self, user: &UserId, name: &str) -> ConversationId {
        let group = group_id(name);
        if self.conversations.contains_key(&group) {
            group
        } else {
            ConversationId::direct(user, &self::user(name))
        }
    }
}

/// Parses a command that comes from the application's backend or from the application's token
/// issuer (its identity provider).
fn backend_command(device: DeviceId, verb: &str, words: &mut Tokenizer) -> UserCommand {
    let mut optional = |key: &str| words.skip_if(key).then(|| words.word());
    match verb {
        "is-provisioned" => UserCommand::Provision {
            update: chat::AccountUpdate {
                display_name: optional("name"),
                custom: optional("custom").map(|text| chat::CustomData::parse(&text).ok()),
                password_hash: optional("password"),
            },
            application_issuer: optional("issuer"),
        },
        "is-minted" => UserCommand::MintSession {
            device,
            name: String::new(),
            refresh_digest: digest(&words.word()),
            start_seqs: BTreeMap::new(),
            list_start: None,
        },
        "is-signed-out" => UserCommand::SignOut { password_hash: optional("password") },
        "is-suspended" => UserCommand::Suspend { suspended: true },
        "is-unsuspended" => UserCommand::Suspend { suspended: false },
        "claims-name" => {
            let name = words.word();
            words.expect("issued");
            let issued_at = Timestamp(number(&words.word()));
            UserCommand::SetIssuerName(chat::IssuerName { name, issued_at })
        }
        other => panic!("unknown verb: {other}"),
    }
}

/// Parses an optional `by <issuer>`.
fn origin(words: &mut Tokenizer) -> chat::AccountOrigin {
    if words.skip_if("by") {
        chat::AccountOrigin::Issuer(words.word())
    } else {
        chat::AccountOrigin::Password
    }
}

/// Parses the arguments of `signs-in`: `<name> <refresh token> [with <password hash>] [from
/// <address>]`.
fn open_session(device: DeviceId, words: &mut Tokenizer) -> UserCommand {
    UserCommand::OpenSession {
        device,
        name: words.word(),
        refresh_digest: digest(&words.word()),
        password_hash: if words.skip_if("with") { words.word() } else { "hash".to_owned() },
        address: chat::AddressDigest(if words.skip_if("from") { number(&words.word()) } else { 0 }),
        start_seqs: BTreeMap::new(),
        list_start: None,
    }
}

/// Parses the arguments of `push <id>`.
fn push_command(id: &UserId, device: DeviceId, words: &mut Tokenizer) -> PushCommand {
    match words.word().as_str() {
        "add" => {
            PushCommand::Add { device, target: chat::PushTarget::Apns { token: words.word() } }
        }
        "remove" => PushCommand::Remove,
        "notify" => {
            let after = number(&words.word());
            let pairs = words.until("");
            let item = |pair: &[String]| {
                (ConversationId::direct(id, &user(&pair[0])), Seq(number(&pair[1])))
            };
            PushCommand::Notify { after, items: pairs.chunks_exact(2).map(item).collect() }
        }
        "mark-pushed" => PushCommand::MarkPushed {
            after: number(&words.word()),
            up_to: number(&words.word()),
            display: None,
        },
        "give-up" => {
            PushCommand::GiveUp { number: number(&words.word()), attempts: 3, reason: words.word() }
        }
        "replay" => PushCommand::Replay { from: number(&words.word()) },
        "retry" => PushCommand::RetryDeadLetter { number: number(&words.word()) },
        "discard" => PushCommand::DiscardDeadLetter { number: number(&words.word()) },
        other => panic!("unknown push command: {other}"),
    }
}

/// Parses `to bob` or `in team`.
fn destination(sender: &UserId, words: &mut Tokenizer) -> (Option<UserId>, ConversationId) {
    if words.skip_if("to") {
        let receiver = user(&words.word());
        (Some(receiver.clone()), ConversationId::direct(sender, &receiver))
    } else {
        words.expect("in");
        (None, group_id(&words.word()))
    }
}

fn number(word: &str) -> u64 {
    word.parse().expect("a number")
}

/// Parses an optional `<word> <number>`; 0 if it is absent.
fn change_after(word: &str, words: &mut Tokenizer) -> ChangeNumber {
    if words.skip_if(word) { ChangeNumber(number(&words.word())) } else { ChangeNumber(0) }
}

fn role(word: &str) -> Role {
    match word {
        "owner" => Role::Owner,
        "admin" => Role::Admin,
        _ => Role::Member,
    }
}

fn user(word: &str) -> UserId {
    UserId::parse(word).expect("a valid user id")
}

fn users(words: Vec<String>) -> BTreeSet<UserId> {
    words.iter().map(|word| user(word)).collect()
}

fn group_id(word: &str) -> ConversationId {
    ConversationId::group(&GroupId::parse(word).expect("a valid group id"))
}

fn digest(word: &str) -> Digest {
    Body { text: word.to_owned(), ..Body::default() }.digest()
}

//! Tests that commands round-trip, that the hand-written encoder matches the generated one, and
//! that corrupt input never panics.

use std::collections::{BTreeMap, BTreeSet};

use chat::{
    AssetCommand, ChangeMessage, ChangeNumber, Command as Chat, GrantEpoch, HistoryVisibility,
    Holder, MessageOp, OrderNumber, PushCommand, SendMessage, StorageCommand, UserCommand,
};
use proptest::prelude::*;

use super::*;
use crate::arbitrary::{
    asset_id, conversation, corrupt, device, digest, garbage, grant_epoch, group, holders,
    list_target, message_id, push, retention, role, salted_body, seq, target, text, timestamp,
    user,
};

fn users() -> impl Strategy<Value = BTreeSet<chat::UserId>> {
    proptest::collection::btree_set(user(), 0..4)
}

fn create_group() -> impl Strategy<Value = Chat> {
    (group(), text(20), user(), users(), any::<[bool; 2]>()).prop_map(
        |(group, name, owner, members, [all, channel])| {
            let history = if all { HistoryVisibility::All } else { HistoryVisibility::SinceJoin };
            let passive = false;
            let custom = None;
            let origin = all.then_some(chat::GroupOrigin::User);
            Chat::CreateGroup {
                group,
                name,
                owner,
                members,
                history,
                passive,
                custom,
                channel: channel.then(|| crate::convert::posting(passive)),
                origin,
                settings: Default::default(),
            }
        },
    )
}

fn chat_command() -> impl Strategy<Value = Chat> {
    let create = create_group();
    let numbers = (0..5_u64, 0..3_u64, proptest::option::of(0..3_u64));
    let send =
        (user(), device(), proptest::option::of(user()), numbers, message_id(), salted_body())
            .prop_map(
                |(sender, device, receiver, (order, epoch, predecessor), message_id, body)| {
                    let order = (order != 0).then_some(OrderNumber(order));
                    let epoch = GrantEpoch(epoch);
                    let predecessor = predecessor.map(chat::Fingerprint);
                    Chat::Send(SendMessage {
                        sender,
                        device,
                        receiver,
                        order,
                        predecessor,
                        message_id,
                        body,
                        grant_epoch: epoch,
                    })
                },
            );
    prop_oneof![
        create,
        send,
        (user(), users()).prop_map(|(by, members)| Chat::AddMembers {
            by,
            members,
            passive: false
        }),
        (user(), user()).prop_map(|(by, member)| Chat::RemoveMember { by, member }),
        (user(), device(), seq(), any::<bool>(), any::<bool>()).prop_map(
            |(user, device, seq, read, hidden)| {
                let unreadable = chat::UnreadableRanges::covering([(chat::Seq(seq.0 / 2), seq)]);
                Chat::Confirm { user, device, seq, read, hidden, unreadable }
            }
        ),
        (user(), device(), seq()).prop_map(|(user, device, change)| Chat::ConfirmChanges {
            user,
            device,
            change: ChangeNumber(change.0),
        }),
        (user(), proptest::option::of(text(20)), salted_body()).prop_map(|(by, name, body)| {
            Chat::UpdateGroup { by, name, custom: body.custom, settings: Default::default() }
        }),
        (user(), user(), role()).prop_map(|(by, member, role)| Chat::SetRole { by, member, role }),
        (user(), retention()).prop_map(|(by, retention)| Chat::SetRetention { by, retention }),
        cleanup_command().prop_map(Chat::Cleanup),
        seq().prop_map(|up_to| Chat::MarkExpired { up_to }),
        (seq(), retention())
            .prop_map(|(up_to, cluster_retention)| Chat::Expire { up_to, cluster_retention }),
        (user(), device(), message_id(), seq(), message_op()).prop_map(
            |(by, device, change_id, seq, op)| Chat::Change(ChangeMessage {
                by,
                device,
                change_id,
                seq,
                op,
            })
        ),
    ]
}

fn cleanup_command() -> impl Strategy<Value = chat::CleanupCommand> {
    use chat::CleanupCommand as Cleanup;
    let removal = |(user, device, seq, has_rows): (UserId, _, chat::Seq, [bool; 2])| {
        let cursor = chat::Cursor { delivered: seq, ..chat::Cursor::new(user.clone()) };
        let last_order = OrderNumber(seq.0);
        let last_message = chat::Fingerprint(seq.0);
        let sender_state = chat::SenderState {
            user: user.clone(),
            last_order,
            last_message,
            usage: chat::Usage::default(),
        };
        let cursor = has_rows[0].then_some(cursor);
        let sender_state = has_rows[1].then_some(sender_state);
        Cleanup::RemoveDevice { user, device, cursor, sender_state }
    };
    prop_oneof![
        seq().prop_map(|seq| Cleanup::DeleteMessage { seq }),
        (user(), seq(), any::<u64>().prop_map(ChangeNumber))
            .prop_map(|(user, seq, change)| Cleanup::EraseReaction { user, seq, change }),
        Just(Cleanup::DeleteDirect),
        user().prop_map(|user| Cleanup::CloseDirect { user }),
        user().prop_map(|user| Cleanup::LeaveChannel { user }),
        users().prop_map(|members| Cleanup::PurgeMembers { members }),
        (user(), device(), seq(), any::<[bool; 2]>()).prop_map(removal),
    ]
}

fn message_op() -> impl Strategy<Value = MessageOp> {
    prop_oneof![
        (proptest::option::of(text(40)), crate::arbitrary::metadata())
            .prop_map(|(text, metadata)| MessageOp::Edit(chat::MessageEdit { text, metadata })),
        Just(MessageOp::Delete),
        text(8).prop_map(MessageOp::React),
    ]
}

fn starts() -> impl Strategy<Value = BTreeMap<ConversationId, chat::Seq>> {
    let starts = proptest::collection::btree_map(conversation(), seq(), 0..4);
    starts.prop_map(|starts| starts.into_iter().collect::<BTreeMap<_, _>>())
}

fn backend_command() -> impl Strategy<Value = UserCommand> {
    use proptest::option::of;
    let custom = Just(
        chat::CustomData::parse_stored(r#"{"$serde_json::private::RawValue":1.0}"#)
            .expect("an object"),
    );
    prop_oneof![
        (of(text(20)), of(text(20)), of(of(custom)), of(text(60))).prop_map(
            |(application_issuer, display_name, custom, password_hash)| {
                let update = chat::AccountUpdate { display_name, custom, password_hash };
                UserCommand::Provision { application_issuer, update }
            }
        ),
        (device(), text(20), digest(), starts()).prop_map(
            |(device, name, refresh_digest, start_seqs)| {
                UserCommand::MintSession {
                    device,
                    name,
                    refresh_digest,
                    start_seqs,
                    list_start: None,
                }
            }
        ),
        of(text(60)).prop_map(|password_hash| UserCommand::SignOut { password_hash }),
        any::<bool>().prop_map(|suspended| UserCommand::Suspend { suspended }),
        (text(20), timestamp()).prop_map(|(name, issued_at)| {
            UserCommand::SetIssuerName(chat::IssuerName { name, issued_at })
        }),
    ]
}

fn user_command() -> impl Strategy<Value = UserCommand> {
    prop_oneof![
        (text(60), text(20), any::<bool>()).prop_map(|(password_hash, issuer, provisioned)| {
            let origin = crate::convert::account_origin(issuer, provisioned);
            UserCommand::Create { password_hash, origin }
        }),
        backend_command(),
        (device(), text(20), digest(), starts(), text(60), any::<u64>()).prop_map(
            |(device, name, refresh, starts, password_hash, address)| {
                let address = chat::AddressDigest(address);
                UserCommand::OpenSession {
                    password_hash,
                    address,
                    device,
                    name,
                    refresh_digest: refresh,
                    start_seqs: starts,
                    list_start: None,
                }
            }
        ),
        (device(), digest(), digest()).prop_map(|(device, old, new)| UserCommand::RefreshSession {
            device,
            old,
            new
        }),
        device().prop_map(|device| UserCommand::EndSession { device }),
        (conversation(), list_target(), seq()).prop_map(|(conversation, to, at)| {
            UserCommand::AddToList {
                conversation,
                to,
                joined: ChangeNumber(at.0),
                is_unsolicited: false,
                adder: None,
            }
        }),
        (conversation(), seq()).prop_map(|(conversation, left)| UserCommand::RemoveFromList {
            conversation,
            left: ChangeNumber(left.0)
        }),
        any::<bool>().prop_map(|erase| UserCommand::Delete { erase }),
        (any::<u64>(), timestamp()).prop_map(|(requested, ended_up_to)| {
            UserCommand::FinishCleanup { requested, ended_up_to }
        }),
        any::<bool>().prop_map(|hidden| UserCommand::HidePresence { hidden }),
        any::<bool>().prop_map(|hide_read| UserCommand::Configure { hide_read }),
        (timestamp(), proptest::option::of(device()))
            .prop_map(|(at, device)| UserCommand::MarkSeen { at, device }),
        (text(60), text(60), device()).prop_map(|(old, new, keep)| UserCommand::ChangePassword {
            old,
            new,
            keep
        }),
        text(20).prop_map(|display_name| UserCommand::SetProfile { display_name }),
        text(20).prop_map(|image| UserCommand::SetAvatar { image: image.into_bytes() }),
        (device(), text(20), timestamp(), starts(), text(20)).prop_map(
            |(device, name, issued_at, starts, issuer)| {
                let is_application = issued_at.0 % 2 == 0;
                UserCommand::AdmitDevice {
                    issuer,
                    is_application,
                    device,
                    name,
                    issued_at,
                    start_seqs: starts,
                    list_start: None,
                }
            }
        ),
        (device(), digest()).prop_map(|(device, package)| UserCommand::SetKeyPackage {
            device,
            key_package: package.0.into(),
        }),
        (push(), push_command()).prop_map(|(push, command)| UserCommand::Push { push, command }),
    ]
}

fn push_command() -> impl Strategy<Value = PushCommand> {
    let items = proptest::collection::vec((conversation(), seq()), 0..4);
    prop_oneof![
        (device(), target()).prop_map(|(device, target)| PushCommand::Add { device, target }),
        Just(PushCommand::Remove),
        (any::<u64>(), items).prop_map(|(after, items)| PushCommand::Notify { after, items }),
        (any::<u64>(), any::<u64>()).prop_map(|(after, up_to)| PushCommand::MarkPushed {
            after,
            up_to,
            display: None
        }),
        (any::<u64>(), any::<u64>(), text(20)).prop_map(|(number, attempts, reason)| {
            PushCommand::GiveUp { number, attempts, reason }
        }),
        any::<u64>().prop_map(|from| PushCommand::Replay { from }),
        any::<u64>().prop_map(|number| PushCommand::RetryDeadLetter { number }),
        any::<u64>().prop_map(|number| PushCommand::DiscardDeadLetter { number }),
    ]
}

fn asset_command() -> impl Strategy<Value = AssetCommand> {
    let create = (user(), any::<u64>(), digest(), text(20), text(20), holders()).prop_map(
        |(owner, size, sha256, name, media_type, holders)| AssetCommand::Create {
            owner,
            size,
            sha256,
            name,
            media_type,
            holders,
        },
    );
    prop_oneof![
        create,
        (conversation(), user(), grant_epoch()).prop_map(|(conversation, by, grant_epoch)| {
            AssetCommand::Grant { conversation, by, grant_epoch }
        }),
        (conversation(), grant_epoch())
            .prop_map(|(conversation, below)| AssetCommand::Revoke { conversation, below }),
        any::<u64>().prop_map(|holder| AssetCommand::AddHolder { holder: Holder(holder) }),
        timestamp().prop_map(|created_before| AssetCommand::Delete { created_before }),
    ]
}

fn storage_command() -> impl Strategy<Value = StorageCommand> {
    prop_oneof![
        (any::<u64>(), any::<u64>())
            .prop_map(|(size, limit)| StorageCommand::Reserve { size, limit }),
        Just(StorageCommand::Release),
    ]
}

fn moderation_command() -> impl Strategy<Value = Command> {
    use chat::{Command as Chat, ReportCommand};
    let parts = (conversation(), user(), user(), any::<bool>(), timestamp(), seq());
    parts.prop_flat_map(|(id, by, user, flag, at, seq)| {
        let invitation = chat::InvitationId { expires_at: at, change: chat::ChangeNumber(seq.0) };
        let entry = chat::BlockListEntry { blocked: flag, changed_at: at };
        let report = chat::Report {
            reporter: by.clone(),
            message: chat::CanonicalId { conversation: id, seq },
            reason: "reason".to_owned(),
            sender: user.clone(),
            text: "text".to_owned(),
            unverified: flag,
            attachments: vec!["file".to_owned()],
            context: chat::ReportContext {
                sender_name: "name".to_owned(),
                attachment_uris: vec!["https://files.example/1".to_owned()],
                mentions: [by.clone()].into(),
                reactions: [(user.clone(), "+1".to_owned())].into(),
                ..chat::ReportContext::default()
            },
        };
        let chat = |command| Command::Conversation { id, command };
        let own = |command| Command::User { user: by.clone(), command };
        proptest::sample::select(vec![
            chat(Chat::AcceptInvitation { user: by.clone(), inviter: user.clone(), invitation }),
            chat(Chat::RevokeInvitation { by: by.clone(), inviter: user.clone(), invitation }),
            chat(Chat::SetBan { by: by.clone(), user: user.clone(), banned: flag }),
            chat(Chat::SetBlock { by: by.clone(), user: user.clone(), blocked: flag }),
            chat(Chat::DeleteGroup { by: by.clone() }),
            own(UserCommand::CreateSuspended),
            own(UserCommand::RecordParticipation { conversation: id }),
            own(UserCommand::SetListFlag {
                conversation: id,
                flag: chat::ListFlag::Archived,
                on: flag,
            }),
            own(UserCommand::Rewind { conversation: id, last_seq: seq }),
            own(UserCommand::SetNotifications {
                conversation: id,
                level: chat::NotificationLevel::from_flags(flag, seq.0 % 2 == 1),
                last_seq: seq,
            }),
            Command::Conversation {
                id,
                command: chat::Command::ClearHistory { user: user.clone(), up_to: seq },
            },
            Command::Conversation {
                id,
                command: chat::Command::MarkUnread { user: user.clone(), marked: flag },
            },
            own(UserCommand::ListBlock { other: user, entry }),
            Command::Report(ReportCommand::Create(Box::new(report))),
            Command::Report(ReportCommand::Delete(seq.0)),
        ])
    })
}

fn key_backup_command() -> impl Strategy<Value = KeyBackupCommand> {
    let key = || any::<[u8; 16]>().prop_map(chat::BackupKeyId);
    let id =
        || any::<u8>().prop_map(|n| chat::BackupEntryId::parse(&format!("m/{n}")).expect("valid"));
    let data = proptest::option::of(proptest::collection::vec(any::<u8>(), 0..4));
    prop_oneof![
        (key(), proptest::option::of(key()))
            .prop_map(|(key_id, replaces)| KeyBackupCommand::Create { key_id, replaces }),
        key().prop_map(|key_id| KeyBackupCommand::Delete { key_id }),
        (key(), proptest::collection::btree_map(id(), data, 0..4), any::<u64>()).prop_map(
            |(key_id, entries, quota)| KeyBackupCommand::Update { key_id, entries, quota }
        ),
        (any::<u64>(), proptest::collection::btree_set(id(), 0..4))
            .prop_map(|(generation, ids)| KeyBackupCommand::Purge { generation, ids }),
    ]
}

fn old_command() -> impl Strategy<Value = Command> {
    (conversation(), chat_command(), seq()).prop_map(|(id, command, after)| {
        let command = match command {
            chat::Command::Send(message) => {
                let import = chat::Command::Import { message, sent_at: chat::Timestamp(1) };
                OldCommand::Import { after, messages: vec![import] }
            }
            chat::Command::Change(chat::ChangeMessage { op: MessageOp::Edit(_), .. }) => {
                OldCommand::Conversation(command)
            }
            _ => return Command::Conversation { id, command },
        };
        Command::Old { id, command: Box::new(command) }
    })
}

fn command() -> impl Strategy<Value = Command> {
    prop_oneof![
        (conversation(), chat_command())
            .prop_map(|(id, command)| Command::Conversation { id, command }),
        (user(), user_command()).prop_map(|(user, command)| Command::User { user, command }),
        (asset_id(), asset_command()).prop_map(|(id, command)| Command::Asset { id, command }),
        (user(), asset_id(), storage_command())
            .prop_map(|(user, asset, command)| Command::Storage { user, asset, command }),
        (conversation(), grant_epoch())
            .prop_map(|(conversation, to)| Command::RaiseGrantEpoch { conversation, to }),
        (user(), proptest::option::of(user()))
            .prop_map(|(name, unused)| Command::ClaimName { name, unused }),
        moderation_command(),
        old_command(),
        (user(), key_backup_command())
            .prop_map(|(user, command)| Command::KeyBackup { user, command }),
        any::<u64>().prop_map(Command::OutboxDone),
        (1..u32::MAX, 0..chat::SLOTS, 1..=chat::SLOTS).prop_map(|(to, from, count)| {
            let end = from.saturating_add(count).min(chat::SLOTS);
            Command::Split { to: cluster_config::GroupId(to), slots: from..end }
        }),
    ]
}

proptest! {
    #[test]
    fn commands_round_trip(command in command()) {
        prop_assert_eq!(decode_command(&command.encode()), Ok(command));
    }

    #[test]
    fn receipts_are_recognised_without_decoding(command in command()) {
        prop_assert_eq!(is_receipts(&command.encode()), matches!(command, Command::Receipts(_)));
        prop_assert!(is_receipts(&encode_receipts(&[])));
    }

    #[test]
    fn hand_written_encoder_matches_generated_encoder(
        id in conversation(), command in chat_command(),
    ) {
        let bytes = encode_conversation_command(id, &command);
        let reencoded = log::Command::decode(&bytes[..]).expect("encoded command decodes").encode_to_vec();
        prop_assert_eq!(&bytes[..], &reencoded[..]);
    }

    #[test]
    fn corrupt_commands_never_panic(command in command(), offset in any::<usize>(), replacement in any::<u8>()) {
        for bytes in corrupt(&command.encode(), offset, replacement) {
            if let Ok(command) = decode_command(&bytes) {
                prop_assert_eq!(decode_command(&command.encode()), Ok(command));
            }
        }
    }

    #[test]
    fn random_bytes_never_panic(bytes in garbage()) {
        let _ = decode_command(&bytes);
    }
}

fn error_field(command: log::command::Command) -> &'static str {
    let bytes = log::Command { command: Some(command) }.encode_to_vec();
    decode_command(&bytes).expect_err("command is invalid").field
}

#[test]
fn decode_error_names_the_invalid_field() {
    assert_eq!(decode_command(&[]).map_err(|error| error.field), Err("command"));
    let wrap = |command| log::ConversationCommand {
        conversation: Bytes::from_static(&[0; 16]),
        command: Some(command),
    };
    let conversation = log::command::Command::Conversation;
    assert_eq!(error_field(conversation(Default::default())), "command.conversation");
    let send = log::SendMessage { sender: "alice".into(), device: 1, ..Default::default() };
    let wire = log::conversation_command::Command::SendMessage(send.clone());
    assert_eq!(error_field(conversation(wrap(wire))), "send_message.message_id");
    let send = log::SendMessage { message_id: "m".into(), ..send };
    let wire = log::conversation_command::Command::SendMessage(send.clone());
    assert_eq!(error_field(conversation(wrap(wire))), "send_message.body");
    let send = log::SendMessage { device: 0, ..send };
    let wire = log::conversation_command::Command::SendMessage(send);
    assert_eq!(error_field(conversation(wrap(wire))), "send_message.device");
    let wire = log::user_command::Command::RemovePush(log::RemovePush { push: 1 });
    let user = log::UserCommand { user: "a b".into(), command: Some(wire) };
    assert_eq!(error_field(log::command::Command::User(user)), "command.user");
    let wire = log::user_command::Command::RemovePush(log::RemovePush { push: 0 });
    let user = log::UserCommand { user: "alice".into(), command: Some(wire) };
    assert_eq!(error_field(log::command::Command::User(user)), "remove_push.push");
}

#[test]
fn only_commands_that_add_data_need_disk_space() {
    let user = || UserId::parse("alice").expect("valid user id");
    let device = chat::DeviceId(1);
    let change = |op| {
        let change_id = chat::MessageId::parse("c").expect("valid change id");
        let change = ChangeMessage { by: user(), device, change_id, seq: chat::Seq(1), op };
        let id = ConversationId::from_bytes(&[0; 16]).expect("valid conversation id");
        Command::Conversation { id, command: Chat::Change(change) }
    };
    let for_user = |command| Command::User { user: user(), command };
    assert!(change(MessageOp::edit("more")).needs_disk_space());
    assert!(!change(MessageOp::Delete).needs_disk_space());
    let origin = chat::AccountOrigin::Password;
    assert!(
        for_user(UserCommand::Create { password_hash: String::new(), origin }).needs_disk_space()
    );
    assert!(!for_user(UserCommand::EndSession { device }).needs_disk_space());
    assert!(!Command::OutboxDone(1).needs_disk_space());
}

//! Samples of log entries, commands and outcomes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chat::{
    AssetCommand, AssetId, ChangeMessage, ChangeNumber, CommitInfo, Conflict, ConversationId,
    Digest, GrantEpoch, HistoryVisibility, Holder, ListTarget, MessageId, MessageOp, OrderNumber,
    Outcome, PushCommand, PushId, Refusal, Role, SendMessage, Seq, StorageCommand, Timestamp,
    UserCommand,
};
use proto::Command;

use super::{
    Sample, body, body_with_references, direct, encrypted_bodies, message, sample, team, user,
};

pub(super) fn samples() -> Vec<Sample> {
    let alice = user("alice");
    let bob = user("bob");
    let device = message().device;
    let conversation = |command| Command::Conversation { id: direct(), command };
    let receipt = |seq| {
        (direct(), chat::Command::ConfirmInBackground { user: user("bob"), device, seq: Seq(seq) })
    };
    let for_alice = |command| Command::User { user: user("alice"), command };
    let members = BTreeSet::from([user("bob"), user("carol")]);
    let send = |order, receiver| {
        let message_id = message().message_id;
        let sender = user("alice");
        chat::Command::Send(SendMessage {
            sender,
            device,
            receiver,
            order,
            predecessor: None,
            message_id,
            body: body(),
            grant_epoch: GrantEpoch::default(),
        })
    };
    let create = chat::Command::CreateGroup {
        group: team(),
        name: "The team".into(),
        owner: alice.clone(),
        members: members.clone(),
        history: HistoryVisibility::All,
        passive: false,
        custom: None,
        channel: None,
        origin: None,
        settings: Default::default(),
    };
    let open = UserCommand::OpenSession {
        password_hash: "$argon2id$".into(),
        address: chat::AddressDigest(7),
        device,
        name: "laptop".into(),
        refresh_digest: Digest([1; 32]),
        start_seqs: BTreeMap::from([(direct(), Seq(300))]),
        list_start: None,
    };
    let confirm = chat::Command::Confirm {
        user: bob.clone(),
        device,
        seq: Seq(300),
        read: true,
        hidden: false,
        unreadable: Default::default(),
    };
    let hidden = chat::Command::Confirm {
        user: bob.clone(),
        device,
        seq: Seq(300),
        read: true,
        hidden: true,
        unreadable: Default::default(),
    };
    let change = |op| {
        let change_id = MessageId::parse("c1").expect("valid");
        chat::Command::Change(ChangeMessage {
            by: user("alice"),
            device,
            change_id,
            seq: Seq(300),
            op,
        })
    };
    let with_references = {
        let sender = user("alice");
        let message_id = message().message_id;
        let body = body_with_references();
        let receiver = None;
        let order = None;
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
        chat::Command::Send(send)
    };
    let with_epoch = match send(None, None) {
        chat::Command::Send(send) => {
            chat::Command::Send(SendMessage { grant_epoch: GrantEpoch(3), ..send })
        }
        other => other,
    };
    let link = |conversation, to, joined| {
        for_alice(UserCommand::AddToList {
            conversation,
            to,
            joined: ChangeNumber(joined),
            is_unsolicited: false,
            adder: None,
        })
    };
    let link_team =
        |joined| link(ConversationId::group(&team()), ListTarget::Group(team()), joined);
    let unlink = |left| {
        for_alice(UserCommand::RemoveFromList { conversation: direct(), left: ChangeNumber(left) })
    };
    let to_push = |command| {
        let push = PushId(0x0123_4567_89ab_cdef);
        Command::User { user: user("alice"), command: UserCommand::Push { push, command } }
    };
    let add = |device, index: usize| {
        to_push(PushCommand::Add { device, target: super::push_targets()[index].clone() })
    };
    let give_up =
        PushCommand::GiveUp { number: 41, attempts: 18, reason: "answered 503".to_owned() };
    let commands = [
        ("create_group", conversation(create)),
        (
            "add_members",
            conversation(chat::Command::AddMembers { by: alice.clone(), members, passive: false }),
        ),
        (
            "remove_member",
            conversation(chat::Command::RemoveMember { by: alice, member: bob.clone() }),
        ),
        ("send_direct", conversation(send(Some(OrderNumber(17)), Some(bob)))),
        ("send_group_uncounted", conversation(send(None, None))),
        ("confirm", conversation(confirm)),
        (
            "create_user",
            for_alice(UserCommand::Create {
                password_hash: "$argon2id$".into(),
                origin: chat::AccountOrigin::Password,
            }),
        ),
        ("open_session", for_alice(open)),
        (
            "provision_user",
            for_alice(UserCommand::Provision {
                application_issuer: Some("https://id.example".into()),
                update: chat::AccountUpdate {
                    display_name: Some("Alice".into()),
                    custom: Some(None),
                    password_hash: None,
                },
            }),
        ),
        (
            "mint_session",
            for_alice(UserCommand::MintSession {
                device,
                name: "phone".into(),
                refresh_digest: Digest([1; 32]),
                start_seqs: BTreeMap::from([(direct(), Seq(300))]),
                list_start: None,
            }),
        ),
        ("sign_out", for_alice(UserCommand::SignOut { password_hash: Some("$argon2id$".into()) })),
        ("suspend", for_alice(UserCommand::Suspend { suspended: true })),
        (
            "record_undated_token",
            for_alice(UserCommand::RecordUndatedToken(chat::UndatedToken {
                digest: 7,
                expires_at: message().at,
            })),
        ),
        (
            "set_issuer_name",
            for_alice(UserCommand::SetIssuerName(chat::IssuerName {
                name: "Alice".into(),
                issued_at: message().at,
            })),
        ),
        (
            "refresh_session",
            for_alice(UserCommand::RefreshSession {
                device,
                old: Digest([1; 32]),
                new: Digest([2; 32]),
            }),
        ),
        ("end_session", for_alice(UserCommand::EndSession { device })),
        ("link_direct", link(direct(), ListTarget::Peer(user("bob")), 0)),
        ("link_group", link_team(0)),
        ("link_joined", link_team(300)),
        ("unlink", unlink(0)),
        ("unlink_left", unlink(299)),
        ("mark_seen", for_alice(UserCommand::MarkSeen { at: message().at, device: None })),
        (
            "mark_device_seen",
            for_alice(UserCommand::MarkSeen { at: message().at, device: Some(device) }),
        ),
        (
            "change_password",
            for_alice(UserCommand::ChangePassword {
                old: "$argon2id$".into(),
                new: "$argon2id$new".into(),
                keep: device,
            }),
        ),
        ("set_profile", for_alice(UserCommand::SetProfile { display_name: "Alice".into() })),
        ("set_avatar", for_alice(UserCommand::SetAvatar { image: vec![1, 2, 3] })),
        (
            "admit_device",
            for_alice(UserCommand::AdmitDevice {
                issuer: "https://id.example".into(),
                is_application: false,
                device,
                name: "phone".into(),
                issued_at: message().at,
                start_seqs: BTreeMap::from([(direct(), Seq(300))]),
                list_start: None,
            }),
        ),
        (
            "set_key_package",
            for_alice(UserCommand::SetKeyPackage { device, key_package: vec![5; 6] }),
        ),
        ("claim_name", Command::ClaimName { name: user("Alice"), unused: Some(user("ALICE")) }),
        ("delete_direct", conversation(chat::Command::Cleanup(chat::CleanupCommand::DeleteDirect))),
        (
            "replace_push_claim",
            Command::ReplacePushClaim {
                address: chat::PushAddress([7; 32]),
                expected: Some(chat::PushClaim {
                    user: user("alice"),
                    push: chat::PushId(5),
                    at: chat::Timestamp(7),
                }),
                claim: Some(chat::PushClaim {
                    user: user("bob"),
                    push: chat::PushId(6),
                    at: chat::Timestamp(8),
                }),
            },
        ),
        (
            "create_imported_group",
            conversation(chat::Command::CreateGroup {
                group: team(),
                name: "The team".into(),
                owner: user("alice"),
                members: BTreeSet::new(),
                history: HistoryVisibility::All,
                passive: false,
                custom: None,
                channel: None,
                origin: Some(chat::GroupOrigin::Import),
                settings: Default::default(),
            }),
        ),
        (
            "import_reaction",
            conversation(chat::Command::ImportReaction {
                user: user("alice"),
                reaction: "🎉".into(),
            }),
        ),
        ("trim_feed", Command::TrimFeed { before: chat::Timestamp(41) }),
        (
            "webhook_create",
            Command::Webhook {
                id: 9,
                command: chat::WebhookCommand::Create(super::event_webhook()),
            },
        ),
        (
            "webhook_progress",
            Command::Webhook {
                id: 9,
                command: chat::WebhookCommand::SetProgress(super::event_webhook().progress),
            },
        ),
        ("webhook_delete", Command::Webhook { id: 9, command: chat::WebhookCommand::Delete }),
        ("receipts", Command::Receipts(vec![receipt(7), receipt(8)])),
        ("outbox_done", Command::OutboxDone(41)),
        ("split", Command::Split { to: cluster_config::GroupId(17), slots: 512..1024 }),
        ("send_referring", conversation(with_references)),
        ("send_with_grant_epoch", conversation(with_epoch)),
        ("confirm_hidden", conversation(hidden)),
        ("change_edit", old(conversation(change(MessageOp::edit("Hello!"))))),
        ("change_edit_omitting", conversation(change(MessageOp::edit("Hello!")))),
        ("change_delete", conversation(change(MessageOp::Delete))),
        ("change_react", conversation(change(MessageOp::React("+1".into())))),
        (
            "group_settings",
            conversation(chat::Command::UpdateGroup {
                by: user("crew"),
                name: None,
                custom: None,
                settings: chat::GroupSettings {
                    permissions: Some(chat::RolePermissions::default()),
                    tags: Some(super::tags()),
                    avatar: Some(Vec::new()),
                },
            }),
        ),
        (
            "rename_group",
            conversation(chat::Command::UpdateGroup {
                by: user("alice"),
                name: Some("The crew".into()),
                custom: None,
                settings: Default::default(),
            }),
        ),
        (
            "set_role",
            conversation(chat::Command::SetRole {
                by: user("alice"),
                member: user("bob"),
                role: Role::Owner,
            }),
        ),
        (
            "clear_history",
            conversation(chat::Command::ClearHistory { user: user("alice"), up_to: Seq(300) }),
        ),
        (
            "mark_unread",
            conversation(chat::Command::MarkUnread { user: user("alice"), marked: true }),
        ),
        (
            "set_retention",
            conversation(chat::Command::SetRetention {
                by: user("alice"),
                retention: Some(chat::Retention(86_400)),
            }),
        ),
        (
            "expire",
            conversation(chat::Command::Expire { up_to: Seq(300), cluster_retention: None }),
        ),
        (
            "confirm_changes",
            conversation(chat::Command::ConfirmChanges {
                user: user("bob"),
                device,
                change: ChangeNumber(9),
            }),
        ),
        ("configure", for_alice(UserCommand::Configure { hide_read: true })),
        ("add_push_webhook", add(device, 0)),
        ("add_push_web_push", add(device, 1)),
        ("add_push_apns", add(device, 2)),
        ("add_push_fcm", add(device, 3)),
        ("remove_push", to_push(PushCommand::Remove)),
        ("notify_push", {
            to_push(PushCommand::Notify { after: 40, items: vec![(direct(), Seq(300))] })
        }),
        ("mark_pushed_with_display", {
            let display = Some(super::push_display());
            to_push(PushCommand::MarkPushed { after: 40, up_to: 41, display })
        }),
        ("mark_pushed", to_push(PushCommand::MarkPushed { after: 40, up_to: 41, display: None })),
        ("give_up_push", to_push(give_up)),
        ("replay_push", to_push(PushCommand::Replay { from: 7 })),
        ("revive_push", to_push(PushCommand::RetryDeadLetter { number: 41 })),
        ("forget_push", to_push(PushCommand::DiscardDeadLetter { number: 41 })),
    ];
    let sealed = encrypted_bodies().map(|(name, body)| {
        let sender = user("alice");
        let message_id = message().message_id;
        let receiver = None;
        let order = None;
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
        (name, conversation(chat::Command::Send(send)))
    });
    let commands =
        commands.into_iter().chain(assets()).chain(sealed).chain(lists()).collect::<Vec<_>>();
    let entry = proto::encode_entry(message().at.0, &[commands[3].1.encode(), Bytes::new()]);
    let decoded = proto::decode_entry(entry.clone()).expect("encoded entry decodes");
    let entry =
        sample("entry", decoded, entry, |bytes| proto::decode_entry(Bytes::copy_from_slice(bytes)));
    let commands = commands.into_iter().map(|(name, command)| {
        let bytes = command.encode();
        sample(name, command, bytes, proto::decode_command)
    });
    commands.chain([entry]).chain(outcomes()).collect()
}

/// Returns a conversation's command in the form of version 0.1.
fn old(command: Command) -> Command {
    let Command::Conversation { id, command } = command else { panic!("not of a conversation") };
    Command::Old { id, command: Box::new(proto::migration::OldCommand::Conversation(command)) }
}

fn lists() -> Vec<(&'static str, Command)> {
    use proto::ActivityStep::{Activate, BeginDeactivation, FinishDeactivation};
    let for_alice = |command| Command::User { user: user("alice"), command };
    let step = |step| Command::SetActivity { id: direct(), step };
    let device = message().device;
    let update = chat::SummaryUpdate {
        entry_version: None,
        summary: super::entry_summary(),
        joined: ChangeNumber(2),
        skipped: Seq(7),
        last_change: ChangeNumber(9),
        last_change_after: Seq(290),
        cursors: [(device, (Seq(299), ChangeNumber(8)))].into(),
        tags: Default::default(),
    };
    let at_version =
        chat::SummaryUpdate { entry_version: Some(chat::ListVersion(0)), ..update.clone() };
    let at_version = UserCommand::UpdateSummary { conversation: direct(), update: at_version };
    let wake = UserCommand::WakeEntry { conversation: direct(), wake: chat::WakeId(77) };
    let add = UserCommand::AddToList {
        conversation: direct(),
        to: ListTarget::Peer(user("bob")),
        joined: ChangeNumber(0),
        is_unsolicited: true,
        adder: None,
    };
    let add_by_bob = UserCommand::AddToList {
        conversation: direct(),
        to: ListTarget::Peer(user("bob")),
        joined: ChangeNumber(0),
        is_unsolicited: true,
        adder: Some(chat::Adder { user: chat::UserHash::new(&user("bob")), is_channel: true }),
    };
    let mint = UserCommand::MintSession {
        device,
        name: "phone".into(),
        refresh_digest: Digest([1; 32]),
        start_seqs: BTreeMap::new(),
        list_start: Some(super::list_start()),
    };
    vec![
        ("mark_dormant", Command::MarkDormant { id: direct(), member: user("bob") }),
        ("update_summary_at_version", for_alice(at_version)),
        ("wake_entry", for_alice(wake)),
        ("activate", step(Activate)),
        ("begin_deactivation", step(BeginDeactivation)),
        ("finish_deactivation", step(FinishDeactivation(41))),
        (
            "update_summary",
            for_alice(UserCommand::UpdateSummary { conversation: direct(), update }),
        ),
        ("discard_summary", for_alice(UserCommand::DiscardSummary { conversation: direct() })),
        ("link_adder", for_alice(add_by_bob)),
        ("link_unsolicited", for_alice(add)),
        ("mint_session_list_start", for_alice(mint)),
    ]
}

fn assets() -> Vec<(&'static str, Command)> {
    let id = AssetId::new(*b"0123456789abcdef");
    let to_asset = |command| Command::Asset { id, command };
    let to_storage = |command| Command::Storage { user: user("alice"), asset: id, command };
    let create = AssetCommand::Create {
        owner: user("alice"),
        size: 300,
        sha256: Digest([3; 32]),
        name: String::new(),
        media_type: "image/png".into(),
        holders: BTreeSet::from([Holder(1), Holder(3)]),
    };
    let grant = |grant_epoch| {
        let conversation = direct();
        let by = user("alice");
        AssetCommand::Grant { conversation, by, grant_epoch: GrantEpoch(grant_epoch) }
    };
    let created_before = Timestamp(1_600_000_000_000);
    vec![
        ("create_asset", to_asset(create)),
        ("grant_asset", to_asset(grant(0))),
        ("grant_asset_with_epoch", to_asset(grant(3))),
        ("revoke_asset", {
            to_asset(AssetCommand::Revoke { conversation: direct(), below: GrantEpoch(4) })
        }),
        (
            "raise_grant_epoch",
            Command::RaiseGrantEpoch { conversation: direct(), to: GrantEpoch(4) },
        ),
        ("add_holder", to_asset(AssetCommand::AddHolder { holder: Holder(2) })),
        ("delete_asset_by_owner", to_asset(AssetCommand::DeleteByOwner { by: user("alice") })),
        (
            "report_usage",
            Command::ReportUsage {
                user: user("alice"),
                conversation: direct(),
                report: chat::UsageReport { bytes: 5_000, changed_at: created_before },
            },
        ),
        ("delete_asset", to_asset(AssetCommand::Delete { created_before })),
        (
            "reserve_storage",
            to_storage(StorageCommand::Reserve { size: 300, limit: 2_000_000_000 }),
        ),
        ("release_storage", to_storage(StorageCommand::Release)),
    ]
}

fn outcomes() -> Vec<Sample> {
    let commit_info = CommitInfo {
        seq: Seq(300),
        at: message().at,
        order: OrderNumber(17),
        delivered: Seq(299),
        read: Seq(298),
        change: ChangeNumber(0),
    };
    let changed = CommitInfo { seq: Seq(300), change: ChangeNumber(9), ..CommitInfo::default() };
    let refused = |refusal| Outcome::Refused(refusal);
    let outcomes = [
        ("accepted", Outcome::Accepted(commit_info)),
        ("duplicate", Outcome::Duplicate(commit_info)),
        ("accepted_change", Outcome::Accepted(changed)),
        ("conflict_change", Outcome::Conflict(Conflict::ChangeIdUsed)),
        ("refused_deleted", refused(Refusal::MessageDeleted)),
        ("refused", refused(Refusal::NotAMember)),
        ("refused_with_number", refused(Refusal::OutOfOrder { expected: OrderNumber(18) })),
        ("conflict", Outcome::Conflict(Conflict::OrderUsed)),
    ];
    let outcomes = outcomes.into_iter().map(|(name, outcome)| {
        let bytes = proto::encode_outcome(&outcome);
        sample(name, outcome, bytes, proto::decode_outcome)
    });
    let moved = sample(
        "moved",
        proto::CommandResponse::Moved,
        proto::encode_moved(),
        proto::decode_command_response,
    );
    outcomes.chain([moved]).collect()
}

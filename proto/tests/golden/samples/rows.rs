//! Samples of row values.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chat::{
    Asset, AssetCharge, Body, Chain, ChangeDedupRecord, ChangeNumber, ConversationHead,
    ConversationKind, ConversationListEntry, Cursor, DeadLetter, Device, Digest, EncryptionState,
    Epoch, GrantEpoch, HistoryVisibility, Holder, ListTarget, Member, Message, OrderNumber,
    OutboxOp, PushNotification, PushRegistration, Retention, Role, SenderState, Seq, StorageUsage,
    Timestamp,
};
use proto::{row, rows};

use super::{
    Sample, body, body_with_references, change, changes, direct, encrypted_bodies, message, patch,
    sample, team, user,
};

pub(super) fn samples() -> Vec<Sample> {
    let head = |kind| ConversationHead {
        kind,
        last_seq: Seq(300),
        last_at: message().at,
        chain: Chain([7; 32]),
        created_at: Timestamp(1_600_000_000_000),
        last_change: ChangeNumber(0),
        last_change_at: Timestamp(0),
        retention: None,
        retention_spans: Vec::new(),
        expired: Seq(0),
        deleted: false,
        encryption: None,
        channel: None,
        imported: Seq(0),
        has_threads: false,
        managed: None,
        tags: Default::default(),
        avatar: None,
        pins: Default::default(),
    };
    let direct_head = head(ConversationKind::Direct { low: user("alice"), high: user("bob") });
    let name = "The team".to_owned();
    let group_head = head(ConversationKind::Group {
        group: team(),
        name,
        history: HistoryVisibility::SinceJoin,
    });
    let webhooks = chat::Webhooks::from([(9, super::event_webhook())]);
    let joined_change = ChangeNumber(0);
    let member = Member {
        role: Role::Owner,
        joined_at: Seq(3),
        joined_change,
        passive: false,
        cleared: None,
        marked_unread: false,
    };
    let in_channel = channel_samples(&group_head, member);
    let sender_state = SenderState {
        user: user("alice"),
        last_order: OrderNumber(17),
        last_message: chat::Fingerprint(5),
        usage: chat::Usage::default(),
    };
    let changes = ChangeNumber(0);
    let delivered = Seq(300);
    let read = Seq(200);
    let cursor = Cursor {
        user: user("bob"),
        delivered,
        foreground: delivered,
        read,
        public_read: read,
        changes,
    };
    let message_ref =
        row::MessageRef::Expired { seq: Seq(300), at: message().at, order: OrderNumber(17) };
    let stored_ref = row::MessageRef::Stored(Seq(300));
    let account = row::Account {
        cleanup: chat::Cleanup::default(),
        origin: chat::AccountOrigin::Password,
        state: chat::AccountState::Active,
        known_addresses: Vec::new(),
        password_hash: "$argon2id$".into(),
        created_at: Timestamp(1_600_000_000_000),
        last_seen: message().at,
        display_name: String::new(),
        avatar: None,
        custom: None,
        issuer_name: None,
        evicted_devices: BTreeMap::new(),
        undated_tokens: chat::UndatedTokens::default(),
        signed_out_at: Timestamp(0),
        devices_last_seen: BTreeMap::new(),
    };
    let full_account = row::Account {
        origin: chat::AccountOrigin::Issuer("https://id.example".into()),
        known_addresses: vec![chat::AddressDigest(7)],
        display_name: "Alice".into(),
        signed_out_at: Timestamp(1_650_000_000_000),
        devices_last_seen: BTreeMap::from([(message().device, message().at)]),
        ..account.clone()
    };
    let device = Device {
        name: "laptop".into(),
        created_at: Timestamp(1_600_000_000_000),
        refresh_digest: Digest([1; 32]),
        start_seqs: BTreeMap::from([(direct(), Seq(300))]),
        list_start: None,
        list_version: chat::ListVersion(0),
        key_package: Vec::new(),
        tokens_revoked_at: chat::Timestamp(0),
    };
    let with_key_package = Device { key_package: vec![5; 6], ..device.clone() };
    let link = ConversationListEntry::new(ListTarget::Group(team()), message().at, ChangeNumber(0));
    let in_lists = list_samples(&link, &device);
    let joined = ConversationListEntry { joined: ChangeNumber(300), ..link.clone() };
    let outbox_link = OutboxOp::AddToList {
        user: user("bob"),
        conversation: direct(),
        to: ListTarget::Peer(user("alice")),
        adder: None,
    };
    let outbox_unlink = OutboxOp::RemoveFromList { user: user("bob"), conversation: direct() };
    let applied = rows::AppliedState {
        term: 3,
        node: 2,
        index: 1_000,
        membership: Bytes::from_static(&[1, 2, 3]),
        outbox_next: 42,
        outbox_done: 41,
        ..rows::AppliedState::default()
    };
    let split = rows::AppliedState { slots_from: 512, slots_end: 1024, ..applied.clone() };
    let asset = Asset {
        owner: user("alice"),
        size: 300,
        sha256: Digest([3; 32]),
        name: String::new(),
        media_type: "image/png".into(),
        created_at: Timestamp(1_600_000_000_000),
        holders: BTreeSet::from([Holder(1), Holder(3)]),
        grants: BTreeMap::from([(direct(), GrantEpoch(0))]),
        holds: Default::default(),
        withdrawn: false,
    };
    let with_epoch = Asset { grants: BTreeMap::from([(direct(), GrantEpoch(3))]), ..asset.clone() };
    let upload = row::UploadMetadata {
        owner: user("alice"),
        size: 300,
        name: String::new(),
        media_type: "image/png".into(),
        created_at: Timestamp(1_600_000_000_000),
    };
    let storage = StorageUsage { bytes: 4_396, assets: 2, ..StorageUsage::default() };
    let charge = AssetCharge { bytes: 4_096, at: Timestamp(1_600_000_000_000) };
    let registration = |device, target| {
        let new = PushRegistration::new(device, target, message().at);
        PushRegistration { last: 41, done: 40, ..new }
    };
    let webhook = registration(message().device, super::push_targets()[0].clone());
    let showing = PushRegistration { display: super::push_display(), ..webhook.clone() };
    let browser = registration(message().device, super::push_targets()[1].clone());
    let notification = PushNotification { conversation: direct(), seq: Seq(300), at: message().at };
    let reason = "answered 503".to_owned();
    let letter = DeadLetter { notification, at: message().at, attempts: 18, reason };
    let scrub = row::ScrubProgress { slot: 300, started_at: message().at };
    let stored = message();
    let read_message = |bytes: &[u8]| row::decode_message(direct(), Seq(300), bytes);
    vec![
        sample(
            "head_direct",
            direct_head.clone(),
            row::encode_head(&direct_head),
            row::decode_head,
        ),
        sample("head_group", group_head.clone(), row::encode_head(&group_head), row::decode_head),
        sample(
            "registration_with_display",
            showing.clone(),
            row::encode_push_registration(&showing),
            row::decode_push_registration,
        ),
        sample("member", member, row::encode_member(&member), row::decode_member),
        sample(
            "sender_state",
            sender_state.clone(),
            row::encode_sender_state(&sender_state),
            row::decode_sender_state,
        ),
        sample("cursor", cursor.clone(), row::encode_cursor(&cursor), row::decode_cursor),
        sample("message", stored.clone(), row::encode_message(&stored), read_message),
        super::retired("message_ref", message_ref, row::decode_message_ref),
        sample(
            "message_ref_stored",
            stored_ref,
            row::encode_message_ref(&stored_ref),
            row::decode_message_ref,
        ),
        sample(
            "chain_checkpoint",
            Chain([7; 32]),
            row::encode_chain_checkpoint(&Chain([7; 32])),
            row::decode_chain_checkpoint,
        ),
        sample(
            "message_ref_expired",
            message_ref,
            row::encode_message_ref(&message_ref),
            row::decode_message_ref,
        ),
        sample("user", account.clone(), row::encode_account(&account), row::decode_account),
        sample(
            "user_in_full",
            full_account.clone(),
            row::encode_account(&full_account),
            row::decode_account,
        ),
        sample("device", device.clone(), row::encode_device(&device), row::decode_device),
        sample(
            "device_reachable",
            with_key_package.clone(),
            row::encode_device(&with_key_package),
            row::decode_device,
        ),
        sample("link", link.clone(), row::encode_list_entry(&link), row::decode_list_entry),
        sample(
            "link_joined",
            joined.clone(),
            row::encode_list_entry(&joined),
            row::decode_list_entry,
        ),
        sample(
            "outbox_link",
            outbox_link.clone(),
            row::encode_outbox_item(&outbox_link),
            row::decode_outbox_item,
        ),
        sample("feed", super::feed_row(), row::encode_feed(&super::feed_row()), row::decode_feed),
        sample("webhooks", webhooks.clone(), row::encode_webhooks(&webhooks), row::decode_webhooks),
        sample("registered", 3, row::encode_push_user(3), row::decode_push_user),
        sample("registration", webhook.clone(), row::encode_push_registration(&webhook), {
            row::decode_push_registration
        }),
        sample(
            "registration_of_device",
            browser.clone(),
            row::encode_push_registration(&browser),
            row::decode_push_registration,
        ),
        sample(
            "notice",
            notification,
            row::encode_push_notification(&notification),
            row::decode_push_notification,
        ),
        sample("push_mark", Seq(300), row::encode_push_mark(Seq(300)), row::decode_push_mark),
        sample("dead_letter", letter.clone(), row::encode_dead_letter(&letter), {
            row::decode_dead_letter
        }),
        sample(
            "outbox_unlink",
            outbox_unlink.clone(),
            row::encode_outbox_item(&outbox_unlink),
            row::decode_outbox_item,
        ),
        sample("asset", asset.clone(), row::encode_asset(&asset), row::decode_asset),
        sample(
            "asset_with_grant_epoch",
            with_epoch.clone(),
            row::encode_asset(&with_epoch),
            row::decode_asset,
        ),
        sample(
            "grant_epoch",
            GrantEpoch(4),
            row::encode_grant_epoch(GrantEpoch(4)),
            row::decode_grant_epoch,
        ),
        {
            let claim = chat::NameClaim { name: user("Alice"), at: Timestamp(7) };
            sample(
                "name_claim",
                claim.clone(),
                row::encode_name_claim(&claim),
                row::decode_name_claim,
            )
        },
        {
            let claim = chat::PushClaim {
                user: user("alice"),
                push: chat::PushId(5),
                at: chat::Timestamp(7),
            };
            sample(
                "push_claim",
                claim.clone(),
                row::encode_push_claim(&claim),
                row::decode_push_claim,
            )
        },
        {
            let origin = Some(chat::GroupOrigin::User);
            sample("group_name", origin, row::encode_group_name(origin), row::decode_group_name)
        },
        sample("scrub", scrub, row::encode_scrub(scrub), row::decode_scrub),
        sample("upload", upload.clone(), row::encode_upload(&upload), row::decode_upload),
        sample("storage", storage, row::encode_storage_usage(&storage), row::decode_storage_usage),
        sample("kept", charge, row::encode_storage_charge(&charge), row::decode_storage_charge),
        sample("applied", applied.clone(), row::encode_applied(&applied), row::decode_applied),
        sample("applied_split", split.clone(), row::encode_applied(&split), row::decode_applied),
    ]
    .into_iter()
    .chain(change_samples())
    .chain(encryption_samples())
    .chain(in_channel)
    .chain(in_lists)
    .collect()
}

/// Samples of the rows of dormant conversations. Fields that are not set here are taken from
/// `entry` and `device`.
fn list_samples(entry: &ConversationListEntry, device: &Device) -> Vec<Sample> {
    let entry = ConversationListEntry {
        version: chat::ListVersion(9),
        summary: Some(super::entry_summary()),
        behind: [message().device].into(),
        device_starts: [(chat::ListVersion(4), Seq(280))].into(),
        notified: Seq(295),
        ..entry.clone()
    };
    let list_start = Some(super::list_start());
    let device = Device { list_start, list_version: chat::ListVersion(4), ..device.clone() };
    let head = chat::ListHead {
        version: chat::ListVersion(9),
        unread: chat::UnreadTotal { messages: 1003, conversations: 2, capped: 1 },
        confirms_changes: [message().device].into(),
        unsolicited: chat::UnsolicitedCount { until: message().at, groups: 5, direct: 6 },
        frequent_adders: [].into(),
    };
    let bob = chat::UserHash::new(&user("bob"));
    let with_adders = chat::ListHead { frequent_adders: [(bob, 4)].into(), ..head.clone() };
    let adder = Some(chat::Adder { user: bob, is_channel: true });
    let added = ConversationListEntry { adder, ..entry.clone() };
    let (conversation, to) = (direct(), entry.to.clone());
    let addition = OutboxOp::AddToList { user: user("alice"), conversation, to, adder };
    let mut block = chat::UnreadBlock::default();
    block.push(&chat::Message { body: super::body_with_references(), ..message() });
    let block_bytes = row::encode_unread_block(block.clone()).expect("it has an item");
    let activity = |name, it| sample(name, it, row::encode_activity(it), row::decode_activity);
    let wake = chat::WakeId(77);
    let summary = entry.summary.map(|it| chat::EntrySummary {
        has_just_joined: true,
        is_unlisted: true,
        ..it
    });
    let tagged = ConversationListEntry { tags: super::tags(), summary, ..entry.clone() };
    let woken = ConversationListEntry { is_woken: true, last_wake: wake, ..entry.clone() };
    let wake = OutboxOp::WakeEntry { user: user("bob"), conversation: direct(), wake };
    let dormant = ["alice", "bob"].map(|name| chat::UserHash::new(&user(name))).into();
    let dormant_bytes = row::encode_dormant_members(&dormant);
    vec![
        sample(
            "list_entry_tagged",
            tagged.clone(),
            row::encode_list_entry(&tagged),
            row::decode_list_entry,
        ),
        sample(
            "list_head_adders",
            with_adders.clone(),
            row::encode_list_head(&with_adders),
            row::decode_list_head,
        ),
        sample(
            "outbox_adder",
            addition.clone(),
            row::encode_outbox_item(&addition),
            row::decode_outbox_item,
        ),
        sample("link_adder", added.clone(), row::encode_list_entry(&added), row::decode_list_entry),
        sample("link_woken", woken.clone(), row::encode_list_entry(&woken), row::decode_list_entry),
        sample(
            "outbox_wake",
            wake.clone(),
            row::encode_outbox_item(&wake),
            row::decode_outbox_item,
        ),
        sample("dormant_members", dormant, dormant_bytes, row::decode_dormant_members),
        sample(
            "link_summary",
            entry.clone(),
            row::encode_list_entry(&entry),
            row::decode_list_entry,
        ),
        sample(
            "device_list_start",
            device.clone(),
            row::encode_device(&device),
            row::decode_device,
        ),
        sample("list_head", head.clone(), row::encode_list_head(&head), row::decode_list_head),
        sample("unread_block", block, block_bytes, row::decode_unread_block),
        activity("active", row::Activity::Active),
        activity("deactivating", row::Activity::Deactivating(41)),
    ]
}

/// Samples of a channel's rows. Fields that are not set here are taken from `group` and `member`.
fn channel_samples(group: &ConversationHead, member: Member) -> [Sample; 5] {
    let channel = chat::ChannelHead {
        posting: chat::Posting::Admins,
        member_count: 100_000,
        membership_epoch: ChangeNumber(9),
    };
    let head = ConversationHead { channel: Some(channel), ..group.clone() };
    let member = chat::ChannelMember { member, read: Seq(200) };
    let member_row = row::encode_channel_member(&member);
    let open = Some(chat::ChannelHead { posting: chat::Posting::Members, ..channel });
    let open = ConversationHead { channel: open, ..group.clone() };
    let usage = chat::Usage {
        current: chat::UsageReport { bytes: 700, changed_at: chat::Timestamp(8) },
        reported: 300,
    };
    let sender_state = SenderState {
        user: user("alice"),
        last_order: chat::OrderNumber(2),
        last_message: chat::Fingerprint(5),
        usage,
    };
    let author = chat::ChannelAuthor {
        usage,
        sender_states: [(chat::DeviceId(7), sender_state)].into(),
        history: Some(chat::MemberHistory { sent: 3, ..Default::default() }),
    };
    let author_row = row::encode_channel_author(&author);
    let managed = ConversationHead {
        channel: None,
        managed: Some(chat::RolePermissions::default()),
        tags: super::tags(),
        avatar: Some(chat::Digest([7; 32])),
        ..head.clone()
    };
    [
        sample("head_members_post", open.clone(), row::encode_head(&open), row::decode_head),
        sample("channel_author", author, author_row, row::decode_channel_author),
        sample("head_managed", managed.clone(), row::encode_head(&managed), row::decode_head),
        sample("head_channel", head.clone(), row::encode_head(&head), row::decode_head),
        sample("channel_member", member, member_row, row::decode_channel_member),
    ]
}

/// Rows of an encrypted conversation.
fn encryption_samples() -> Vec<Sample> {
    let encryption =
        EncryptionState { epoch: Epoch(4), oldest: Epoch(5), removal: ChangeNumber(9) };
    let head = ConversationHead {
        kind: ConversationKind::Direct { low: user("alice"), high: user("bob") },
        last_seq: Seq(300),
        last_at: message().at,
        chain: Chain([7; 32]),
        created_at: Timestamp(1_600_000_000_000),
        last_change: ChangeNumber(9),
        last_change_at: message().at,
        retention: None,
        retention_spans: Vec::new(),
        expired: Seq(0),
        deleted: false,
        encryption: Some(encryption),
        channel: None,
        imported: Seq(0),
        has_threads: false,
        managed: None,
        tags: Default::default(),
        avatar: None,
        pins: Default::default(),
    };
    let info = Bytes::from_static(&[3; 4]);
    let group = row::GroupInfo { epoch: Epoch(4), seq: Seq(300), info };
    let mut samples = vec![
        sample("head_encrypted", head.clone(), row::encode_head(&head), row::decode_head),
        sample("group_info", group.clone(), row::encode_group_info(&group), row::decode_group_info),
    ];
    samples.extend(encrypted_bodies().map(|(name, body)| {
        let value = Message { body, ..message() };
        let bytes = row::encode_message(&value);
        sample(name, value, bytes, |bytes| row::decode_message(direct(), Seq(300), bytes))
    }));
    samples
}

/// Rows that exist once a conversation has changes.
fn change_samples() -> Vec<Sample> {
    let head = ConversationHead {
        kind: ConversationKind::Direct { low: user("alice"), high: user("bob") },
        last_seq: Seq(300),
        last_at: message().at,
        chain: Chain([7; 32]),
        created_at: Timestamp(1_600_000_000_000),
        last_change: ChangeNumber(9),
        last_change_at: message().at,
        retention: None,
        retention_spans: Vec::new(),
        expired: Seq(0),
        deleted: false,
        encryption: None,
        channel: None,
        imported: Seq(0),
        has_threads: false,
        managed: None,
        tags: Default::default(),
        avatar: None,
        pins: Default::default(),
    };
    let with_retention =
        ConversationHead { retention: Some(Retention(86_400)), expired: Seq(200), ..head.clone() };
    let retention_row = row::encode_retention(Retention(86_400));
    let member = Member {
        role: Role::Member,
        joined_at: Seq(3),
        joined_change: ChangeNumber(9),
        passive: false,
        cleared: None,
        marked_unread: false,
    };
    let cursor = Cursor {
        user: user("bob"),
        delivered: Seq(300),
        foreground: Seq(300),
        read: Seq(200),
        public_read: Seq(0),
        changes: ChangeNumber(9),
    };
    let erased = Message { erased: Some(Digest([3; 32])), body: Body::default(), ..message() };
    let with_references = Message { body: body_with_references(), ..message() };
    let read_message = |bytes: &[u8]| row::decode_message(direct(), Seq(300), bytes);
    let change_ref = ChangeDedupRecord {
        number: ChangeNumber(9),
        at: message().at,
        digest: Digest([3; 32]),
        text_digest: None,
    };
    let salted = Message { body: Body { salt: chat::Salt([9; 16]), ..body() }, ..message() };
    let edit = ChangeDedupRecord { text_digest: Some(Digest([4; 32])), ..change_ref }.into();
    let change_ref = change_ref.into();
    let kind = chat::ChangeKind::Edited { seq: Seq(300), text: None, metadata: Default::default() };
    let same_text = row::StoredChange::new(change(kind), Some(row::TextSource::Message));
    let read_change = |bytes: &[u8]| row::decode_change(direct(), ChangeNumber(9), bytes);
    let mut samples = vec![
        sample("message_salted", salted.clone(), row::encode_message(&salted), read_message),
        sample("change_ref_edit", edit, row::encode_change_ref(&edit), row::decode_change_ref),
        sample("head_changed", head.clone(), row::encode_head(&head), row::decode_head),
        sample(
            "head_retained",
            with_retention.clone(),
            row::encode_head(&with_retention),
            row::decode_head,
        ),
        sample("retained", Retention(86_400), retention_row, row::decode_retention),
        sample("receipts", receipts(), row::encode_receipts(&receipts()), row::decode_receipts),
        sample("member_added", member, row::encode_member(&member), row::decode_member),
        sample("cursor_hidden", cursor.clone(), row::encode_cursor(&cursor), row::decode_cursor),
        sample("message_erased", erased.clone(), row::encode_message(&erased), read_message),
        sample(
            "message_referring",
            with_references.clone(),
            row::encode_message(&with_references),
            read_message,
        ),
        sample("patch", patch(), row::encode_patch(&patch()), row::decode_patch),
        sample("edited_same_text", same_text.clone(), row::encode_change(&same_text), read_change),
        super::retired("change_ref", change_ref, row::decode_change_ref),
        sample(
            "change_ref_number",
            change_ref,
            row::encode_change_ref(&change_ref),
            row::decode_change_ref,
        ),
        sample("settings", SETTINGS, settings(), row::decode_settings),
    ];
    samples.extend(changes().into_iter().map(|(name, kind)| {
        let value = row::StoredChange { change: change(kind), text_source: None };
        let bytes = row::encode_change(&value);
        sample(name, value, bytes, read_change)
    }));
    samples
}

const SETTINGS: row::Settings = row::Settings { hide_read: true, hide_presence: false };

fn settings() -> Bytes {
    row::encode_settings(SETTINGS).expect("non-default settings have a row")
}

fn receipts() -> chat::ReceiptSummary {
    let lowest = Some((Seq(3), user("bob")));
    chat::ReceiptSummary {
        visible_after: chat::SeqHistogram(vec![(Seq(0), 20)]),
        delivered: chat::SeqHistogram(vec![(Seq(3), 1), (Seq(300), 19)]),
        read: chat::SeqHistogram(vec![(Seq(3), 2), (Seq(290), 18)]),
        delivered_watermark: chat::LowestTwo {
            lowest: lowest.clone(),
            second: Some((Seq(300), user("alice"))),
        },
        read_watermark: chat::LowestTwo { lowest, second: Some((Seq(3), user("carol"))) },
        unreadable: Default::default(),
    }
}

//! Tests that rows round-trip, that the hand-written encoders match the generated ones, and that
//! corrupt input never panics.

use chat::{
    AssetCharge, ChangeDedupRecord, ChangeNumber, ConversationHead, ConversationKind,
    ConversationListEntry, Cursor, DeadLetter, Device, EncryptionState, Epoch, HistoryVisibility,
    Member, OrderNumber, OutboxOp, PushNotification, PushRegistration, Role, SenderState,
    StorageUsage,
};
use proptest::prelude::*;
use prost::Message as _;

use super::*;
use crate::arbitrary::{
    asset, change, conversation, corrupt, digest, garbage, group, list_target, message, patch,
    retention, seq, target, text, timestamp, user,
};
use crate::rows;

fn kind() -> impl Strategy<Value = ConversationKind> {
    prop_oneof![
        (user(), user()).prop_map(|(low, high)| ConversationKind::Direct { low, high }),
        (group(), text(20), any::<bool>()).prop_map(|(group, name, all)| {
            let history = if all { HistoryVisibility::All } else { HistoryVisibility::SinceJoin };
            ConversationKind::Group { group, name, history }
        }),
    ]
}

fn head() -> impl Strategy<Value = ConversationHead> {
    let encryption = (seq(), seq(), seq()).prop_map(|(epoch, oldest, removal)| EncryptionState {
        epoch: Epoch(epoch.0),
        oldest: Epoch(oldest.0),
        removal: ChangeNumber(removal.0),
    });
    let extra = (retention(), seq(), proptest::option::of(encryption));
    (kind(), seq(), timestamp(), any::<[u8; 32]>(), timestamp(), seq(), timestamp(), extra)
        .prop_map(
            |(kind, last_seq, last_at, chain, created_at, last_change, last_change_at, extra)| {
                ConversationHead {
                    kind,
                    last_seq,
                    last_at,
                    chain: chat::Chain(chain),
                    created_at,
                    last_change: ChangeNumber(last_change.0),
                    last_change_at,
                    retention: extra.0,
                    retention_spans: vec![chat::RetentionSpan {
                        after: extra.1,
                        up_to: Some(extra.1),
                        retention: chat::Retention(1),
                    }],
                    expired: extra.1,
                    deleted: last_seq.0 % 2 == 1,
                    imported: chat::Seq(last_seq.0 / 2),
                    has_threads: last_seq.0 % 3 == 1,
                    pins: (0..last_seq.0 % 3).map(|back| chat::Seq(last_seq.0 - back)).collect(),
                    encryption: extra.2,
                    channel: (last_change.0 % 2 == 1).then_some(chat::ChannelHead {
                        member_count: last_seq.0,
                        posting: crate::convert::posting(last_seq.0 % 2 == 1),
                        membership_epoch: ChangeNumber(extra.1.0),
                    }),
                    managed: None,
                    tags: Default::default(),
                    avatar: None,
                }
            },
        )
}

fn outbox_item() -> impl Strategy<Value = OutboxOp> {
    prop_oneof![
        (user(), conversation(), list_target(), any::<Option<bool>>()).prop_map(
            |(user, conversation, to, is_channel)| {
                let adder = is_channel.map(|is_channel| chat::Adder::new(&user, is_channel));
                OutboxOp::AddToList { user, conversation, to, adder }
            }
        ),
        (user(), conversation())
            .prop_map(|(user, conversation)| OutboxOp::RemoveFromList { user, conversation }),
        (user(), conversation(), user(), any::<bool>(), timestamp()).prop_map(
            |(user, conversation, other, blocked, changed_at)| {
                let entry = chat::BlockListEntry { blocked, changed_at };
                OutboxOp::ListBlock { user, conversation, other, entry }
            }
        ),
    ]
}

fn device() -> impl Strategy<Value = Device> {
    let starts = proptest::collection::btree_map(conversation(), seq(), 0..4);
    let key_package = proptest::collection::vec(any::<u8>(), 0..9);
    (text(20), timestamp(), digest(), starts, key_package, timestamp()).prop_map(
        |(name, created_at, refresh, starts, key_package, tokens_revoked_at)| Device {
            name,
            created_at,
            refresh_digest: refresh,
            start_seqs: starts,
            list_start: None,
            list_version: chat::ListVersion(0),
            key_package,
            tokens_revoked_at,
        },
    )
}

proptest! {
    #[test]
    fn heads_round_trip(head in head()) {
        let bytes = encode_head(&head);
        let reencoded = rows::Head::decode(&bytes[..]).expect("encoded row decodes").encode_to_vec();
        prop_assert_eq!(&bytes[..], &reencoded[..]);
        prop_assert_eq!(decode_head(&bytes), Ok(head));
    }

    #[test]
    fn messages_round_trip(message in message()) {
        let bytes = encode_message(&message);
        let reencoded = rows::StoredMessage::decode(&bytes[..]).expect("encoded row decodes").encode_to_vec();
        prop_assert_eq!(&bytes[..], &reencoded[..]);
        prop_assert_eq!(decode_message(message.conversation, message.seq, &bytes), Ok(message));
    }

    #[test]
    fn members_sender_states_cursors_and_message_refs_round_trip(
        user in user(), one in seq(), other in seq(), role in 0..3_usize, at in timestamp(),
    ) {
        let role = [Role::Member, Role::Admin, Role::Owner][role];
        let joined_change = ChangeNumber(other.0);
        let member = Member { role, joined_at: one, joined_change, passive: false, cleared: (one.0 % 2 == 0).then_some(other), marked_unread: one.0 % 3 == 0 };
        prop_assert_eq!(decode_member(&encode_member(&member)), Ok(member));
        let in_channel = chat::ChannelMember { member, read: other };
        prop_assert_eq!(decode_channel_member(&encode_channel_member(&in_channel)), Ok(in_channel));
        let sender_state = SenderState { user: user.clone(), last_order: OrderNumber(one.0), last_message: chat::Fingerprint(!one.0), usage: chat::Usage { reported: one.0, ..Default::default() } };
        prop_assert_eq!(decode_sender_state(&encode_sender_state(&sender_state)), Ok(sender_state));
        let changes = ChangeNumber(one.0);
        for shown in [one, other] {
            let user = user.clone();
            let cursor = Cursor { user, delivered: one, foreground: one.min(shown), read: other, public_read: shown, changes };
            let bytes = encode_cursor(&cursor);
            let reencoded = rows::Cursor::decode(&bytes[..]).expect("encoded row decodes").encode_to_vec();
            prop_assert_eq!(&bytes[..], &reencoded[..]);
            prop_assert_eq!(decode_cursor(&bytes), Ok(cursor));
        }
        let expired = MessageRef::Expired { seq: one, at, order: OrderNumber(other.0.max(1)) };
        for message_ref in [MessageRef::Stored(one), expired] {
            prop_assert_eq!(decode_message_ref(&encode_message_ref(&message_ref)), Ok(message_ref));
        }
    }

    #[test]
    fn changes_patches_and_change_refs_round_trip(
        change in change(), patch in patch(), at in timestamp(), digest in digest(),
    ) {
        for text_source in [None, Some(TextSource::Message), Some(TextSource::Edit(ChangeNumber(7)))] {
            let stored = StoredChange { change: change.clone(), text_source };
            let decoded = decode_change(change.conversation, change.number, &encode_change(&stored));
            prop_assert_eq!(decoded, Ok(stored));
        }
        let mut rest = patch.clone();
        let fields = crate::keys::EditableField::ALL.map(|it| take_edited_field(&mut rest, it).unwrap_or_default());
        prop_assert_eq!(decode_patch(&[encode_patch(&rest).to_vec(), fields.concat()].concat()), Ok(patch));
        for text_digest in [Some(digest), None] {
            let change_ref = ChangeDedupRecord { number: change.number, at, digest, text_digest }.into();
            prop_assert_eq!(decode_change_ref(&encode_change_ref(&change_ref)), Ok(change_ref));
        }
    }

    #[test]
    fn accounts_devices_and_links_round_trip(
        password_hash in text(60), created_at in timestamp(), last_seen in timestamp(),
        device in device(), to in list_target(), joined in seq(), display_name in text(20),
        seen in proptest::collection::btree_map(crate::arbitrary::device(), timestamp(), 0..4),
        issuer in text(20), addresses in proptest::collection::vec(any::<u64>(), 0..4),
    ) {
        let signed_out_at = last_seen;
        let origin = crate::convert::account_origin(issuer, joined.0 % 2 == 0);
        let custom = Some(chat::CustomData::parse_stored(r#"{"$serde_json::private::RawValue":1.0}"#).expect("an object"));
        let issuer_name = Some(chat::IssuerName { name: display_name.clone(), issued_at: last_seen });
        let evicted_devices = seen.clone();
        let token = chat::UndatedToken { digest: 7, expires_at: last_seen };
        let undated_tokens = chat::UndatedTokens { first_seen: vec![(token, created_at)], dropped_up_to: last_seen };
        let known_addresses = addresses.into_iter().map(chat::AddressDigest).collect();
        let account = Account {
            cleanup: chat::Cleanup::default(), avatar: (joined.0 % 2 == 0).then(|| chat::avatar_digest(b"image")),
            origin, known_addresses, password_hash, created_at, last_seen, display_name,
            signed_out_at, devices_last_seen: seen, custom, issuer_name, evicted_devices, undated_tokens, state: chat::AccountState::Suspended,
        };
        prop_assert_eq!(decode_account(&encode_account(&account)), Ok(account));
        prop_assert_eq!(decode_device(&encode_device(&device)), Ok(device));
        let new = ConversationListEntry::new(to, created_at, ChangeNumber(joined.0));
        let entry = ConversationListEntry { muted: joined.0 % 2 == 1, pinned: joined.0 % 3 == 1, archived: joined.0 % 5 == 1, notified: joined, ..new };
        prop_assert_eq!(decode_list_entry(&encode_list_entry(&entry)), Ok(entry));
    }

    #[test]
    fn assets_and_storage_accounting_round_trip(
        asset in asset(), bytes in any::<u64>(), assets in any::<u64>(), at in timestamp(),
    ) {
        prop_assert_eq!(decode_asset(&encode_asset(&asset)), Ok(asset.clone()));
        let upload = UploadMetadata {
            owner: asset.owner.clone(),
            size: bytes,
            name: asset.name.clone(),
            media_type: asset.media_type.clone(),
            created_at: at,
        };
        prop_assert_eq!(decode_upload(&encode_upload(&upload)), Ok(upload));
        let storage = StorageUsage { bytes, assets, message_bytes: !bytes, key_backup_bytes: !assets };
        prop_assert_eq!(decode_storage_usage(&encode_storage_usage(&storage)), Ok(storage));
        let charge = AssetCharge { bytes, at };
        prop_assert_eq!(decode_storage_charge(&encode_storage_charge(&charge)), Ok(charge));
        let grant_epoch = chat::GrantEpoch(bytes);
        prop_assert_eq!(decode_grant_epoch(&encode_grant_epoch(grant_epoch)), Ok(grant_epoch));
    }

    #[test]
    fn push_rows_round_trip(
        device in crate::arbitrary::device(), target in target(),
        at in timestamp(), one in any::<u64>(), other in any::<u64>(), id in conversation(),
        seq in seq(), reason in text(20), count in any::<u32>(),
    ) {
        let last = one.max(other);
        let done = one.min(other);
        let registration = PushRegistration { last, done, ..PushRegistration::new(device, target, at) };
        prop_assert_eq!(decode_push_registration(&encode_push_registration(&registration)), Ok(registration));
        let notification = PushNotification { conversation: id, seq, at };
        prop_assert_eq!(decode_push_notification(&encode_push_notification(&notification)), Ok(notification));
        prop_assert_eq!(decode_push_mark(&encode_push_mark(seq)), Ok(seq));
        let letter = DeadLetter { notification, at, attempts: one, reason };
        prop_assert_eq!(decode_dead_letter(&encode_dead_letter(&letter)), Ok(letter));
        prop_assert_eq!(decode_push_user(&encode_push_user(count)), Ok(count));
    }

    #[test]
    fn group_infos_round_trip(epoch in any::<u64>(), seq in seq(), info in garbage()) {
        let group = GroupInfo { epoch: Epoch(epoch), seq, info: info.into() };
        prop_assert_eq!(decode_group_info(&encode_group_info(&group)), Ok(group));
    }

    #[test]
    fn scrub_progress_round_trips_if_its_slot_is_valid(slot in any::<u16>(), started_at in timestamp()) {
        let bytes = encode_scrub(ScrubProgress { slot, started_at });
        let decoded = decode_scrub(&bytes).ok();
        prop_assert_eq!(decoded, (slot < chat::SLOTS).then_some(ScrubProgress { slot, started_at }));
    }

    #[test]
    fn outbox_items_round_trip(item in outbox_item()) {
        prop_assert_eq!(decode_outbox_item(&encode_outbox_item(&item)), Ok(item));
    }

    #[test]
    fn corrupt_rows_never_panic(
        head in head(), message in message(), device in device(), item in outbox_item(),
        change in change(), patch in patch(), offset in any::<usize>(), replacement in any::<u8>(),
    ) {
        let valid = [
            encode_head(&head), encode_message(&message), encode_device(&device), encode_outbox_item(&item),
            encode_change(&StoredChange::new(change, None)), encode_patch(&patch),
        ];
        for bytes in valid.iter().flat_map(|valid| corrupt(valid, offset, replacement)) {
            decode_all(&bytes);
        }
    }

    #[test]
    fn random_bytes_never_panic(bytes in garbage()) {
        decode_all(&bytes);
    }
}

fn decode_all(bytes: &[u8]) {
    let id = chat::ConversationId::from_bytes(&[0; 16]).expect("slot 0");
    let _ = (decode_head(bytes), decode_member(bytes), decode_sender_state(bytes));
    let _ = (decode_cursor(bytes), decode_message(id, chat::Seq(1), bytes));
    let _ = (decode_message_ref(bytes), decode_account(bytes), decode_device(bytes));
    let _ = (decode_change(id, ChangeNumber(1), bytes), decode_patch(bytes));
    let _ = (decode_change_ref(bytes), decode_settings(bytes));
    let _ = (decode_list_entry(bytes), decode_outbox_item(bytes), decode_applied(bytes));
    let _ = (
        decode_upload(bytes),
        decode_asset(bytes),
        decode_storage_usage(bytes),
        decode_storage_charge(bytes),
    );
    let _ = (
        decode_push_registration(bytes),
        decode_push_notification(bytes),
        decode_dead_letter(bytes),
    );
    let _ = (decode_push_mark(bytes), decode_push_user(bytes), decode_retention(bytes));
    let _ = decode_name_claim(bytes);
    let _ = decode_push_claim(bytes);
    let _ = decode_group_name(bytes);
    let _ = (decode_group_info(bytes), decode_grant_epoch(bytes), decode_scrub(bytes));
}

#[test]
fn unknown_role_and_short_chain_errors_name_the_field() {
    let bytes = rows::Member { role: 9, ..rows::Member::default() }.encode_to_vec();
    assert_eq!(decode_member(&bytes).map_err(|error| error.field), Err("member.role"));
    let direct = rows::Direct { low: "a".into(), high: "b".into() };
    let head = rows::Head {
        kind: Some(rows::head::Kind::Direct(direct)),
        chain: vec![1; 31].into(),
        ..Default::default()
    };
    assert_eq!(decode_head(&head.encode_to_vec()).map_err(|error| error.field), Err("head.chain"));
}

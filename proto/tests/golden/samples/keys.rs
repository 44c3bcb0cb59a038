//! Samples of row keys.

use chat::{AssetId, ChangeNumber, Seq};
use proto::keys;

use super::{Sample, direct, message, sample, user};

pub(super) fn samples() -> Vec<Sample> {
    use keys::Key;
    let id = direct();
    let device = message().device;
    let alice = user("alice");
    let group = cluster_config::GroupId(7);
    let message_id = message().message_id;
    let asset_id = AssetId::new(*b"0123456789abcdef");
    let push = chat::PushId(0x0123_4567_89ab_cdef);
    let address = chat::PushAddress([7; 32]);
    let hash = chat::MessageIdHash::new(id, &message_id);
    let field = keys::EditableField::Custom;
    let (at, version, index) = (message().at, chat::ListVersion(9), chat::ListIndex::Unread);
    let tag = chat::Tag::parse("open").expect("valid");
    let tagged = keys::TaggedGroup { tag, group: alice.clone() };
    let all = [
        ("head", Key::Head(id), keys::head(id)),
        ("member", Key::Member(id, alice.clone()), keys::member(id, &alice)),
        ("channel_member", Key::ChannelMember(id, alice.clone()), keys::channel_member(id, &alice)),
        ("channel_usage", Key::ChannelAuthor(id, alice.clone()), keys::channel_author(id, &alice)),
        ("sender_state", Key::SenderState(id, device), keys::sender_state(id, device)),
        ("cursor", Key::Cursor(id, device), keys::cursor(id, device)),
        ("message", Key::Message(id, Seq(300)), keys::message(id, Seq(300))),
        (
            "message_ref_hashed",
            Key::MessageRef(id, hash, device),
            keys::message_ref(id, hash, device),
        ),
        ("chain_checkpoint", Key::ChainCheckpoint(id), keys::chain_checkpoint(id)),
        (
            "edited_field",
            Key::EditedField(id, Seq(300), field),
            keys::edited_field(id, Seq(300), field),
        ),
        ("user", Key::User(alice.clone()), keys::user(&alice)),
        ("device", Key::Device(alice.clone(), device), keys::device(&alice, device)),
        ("link", Key::ListEntry(alice.clone(), id), keys::list_entry(&alice, id)),
        ("settings", Key::Settings(alice.clone()), keys::settings(&alice)),
        ("change", Key::Change(id, ChangeNumber(9)), keys::change(id, ChangeNumber(9))),
        ("patch", Key::MessagePatch(id, Seq(300)), keys::patch(id, Seq(300))),
        ("change_ref", Key::ChangeRef(id, message_id.clone(), device), {
            keys::change_ref(id, &message_id, device)
        }),
        ("asset", Key::Asset(asset_id), keys::asset(asset_id)),
        ("dormant_members", Key::DormantMembers(id), keys::dormant_members(id)),
        ("receipts", Key::Receipts(id), keys::receipts(id)),
        ("usage", Key::Usage(direct(), alice.clone()), keys::usage(direct(), &alice)),
        (
            "usage_report",
            Key::UsageReport(alice.clone(), direct()),
            keys::usage_report(&alice, direct()),
        ),
        ("storage", Key::StorageUsage(alice.clone()), keys::storage_usage(&alice)),
        (
            "kept",
            Key::StorageCharge(alice.clone(), asset_id),
            keys::storage_charge(&alice, asset_id),
        ),
        ("registered", Key::PushUser(alice.clone()), keys::push_user(&alice)),
        (
            "registration",
            Key::PushRegistration(alice.clone(), push),
            keys::push_registration(&alice, push),
        ),
        (
            "notice",
            Key::PushNotification(alice.clone(), push, 41),
            keys::push_notification(&alice, push, 41),
        ),
        ("push_mark", Key::PushMark(alice.clone(), push, id), keys::push_mark(&alice, push, id)),
        ("dead_letter", Key::DeadLetter(alice.clone(), push, 41), {
            keys::dead_letter(&alice, push, 41)
        }),
        ("retained", Key::Retention(id), keys::retention(id)),
        ("group_info", Key::GroupInfo(id), keys::group_info(id)),
        (
            "attachment",
            Key::Attachment(id, asset_id, Seq(300)),
            keys::attachment(id, asset_id, Seq(300)),
        ),
        ("grant_epoch", Key::GrantEpoch(id), keys::grant_epoch(id)),
        ("push_claim", Key::PushClaim(address), keys::push_claim(address)),
        ("name_claim", Key::NameClaim(user("alice")), keys::name_claim(&user("alice"))),
        ("applied", Key::Applied(group), keys::applied(group)),
        ("outbox", Key::Outbox(group, 41), keys::outbox(group, 41)),
        ("feed", Key::Feed(group, 41), keys::feed(group, 41)),
        ("webhooks", Key::Webhooks, keys::webhooks()),
        ("staging", Key::Staging(group, vec![1, 2]), keys::staging(group, &[1, 2])),
        ("installing", Key::Installing(group), keys::installing(group)),
        ("cluster_config", Key::ClusterConfig, keys::cluster_config()),
        ("scrub", Key::Scrub, keys::scrub()),
        ("audit", Key::Audit(AUDIT_ID), keys::audit(AUDIT_ID)),
        ("activity", Key::Activity(id), keys::activity(id)),
        ("unread_block", Key::UnreadBlock(id, 9), keys::unread_block(id, 9)),
        ("list_head", Key::ListHead(alice.clone()), keys::list_head(&alice)),
        (
            "list_index",
            Key::ListIndex(alice.clone(), index, at, id),
            keys::list_index(&alice, index, at, id),
        ),
        (
            "list_tag",
            Key::ListTag(alice.clone(), tagged.tag.clone(), at, id),
            keys::list_tag(&alice, &tagged.tag, at, id),
        ),
        ("group_tag", Key::GroupTag(tagged.clone()), keys::group_tag(&tagged)),
        ("group_avatar", Key::GroupAvatar(id), keys::group_avatar(id)),
        (
            "list_change",
            Key::ListChange(alice.clone(), version, id),
            keys::list_change(&alice, version, id),
        ),
        (
            "device_backlog",
            Key::DeviceBacklog(alice.clone(), device, id),
            keys::device_backlog(&alice, device, id),
        ),
    ];
    let converted = super::retired("message_ref", Key::MessageRef(id, hash, device), |key| {
        let mut converter = proto::migration::RowConverter::default();
        keys::parse(&converter.convert(key.to_vec().into(), Default::default())?[0].0)
    });
    let current = all.into_iter().map(|(name, key, bytes)| sample(name, key, bytes, keys::parse));
    current.chain([converted]).collect()
}

const AUDIT_ID: keys::AuditId = keys::AuditId { at_ms: 1, index: 2, command: 3 };

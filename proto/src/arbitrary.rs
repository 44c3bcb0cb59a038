//! Proptest strategies shared by the tests of this crate.

use std::sync::Arc;

use chat::{
    Asset, AssetId, Body, Chain, Change, ChangeKind, ChangeNumber, ConversationId, DeviceId,
    Digest, EncryptedPayload, Epoch, GrantEpoch, GroupId, Handshake, Holder, ListTarget, Message,
    MessageId, MessagePatch, MlsContent, OrderNumber, PushId, PushTarget, Reaction, Retention,
    Role, Seq, Timestamp, UserId,
};
use proptest::prelude::*;

pub(crate) fn user() -> impl Strategy<Value = UserId> {
    proptest::collection::vec(b'!'..=b'~', 1..=chat::limits::ID_BYTES_MAX)
        .prop_map(|bytes| String::from_utf8(bytes).expect("ASCII"))
        .prop_filter_map("reserved", |text| UserId::parse(&text).ok())
}

pub(crate) fn group() -> impl Strategy<Value = GroupId> {
    user().prop_map(|user| {
        GroupId::parse(user.as_str()).expect("group ids follow the rules of user ids")
    })
}

pub(crate) fn device() -> impl Strategy<Value = DeviceId> {
    (1..=u64::MAX).prop_map(DeviceId)
}

pub(crate) fn conversation() -> impl Strategy<Value = ConversationId> {
    any::<[u8; 16]>().prop_map(|mut bytes| {
        bytes[0] &= 0x3F;
        ConversationId::from_bytes(&bytes).expect("slot is below 16384")
    })
}

pub(crate) fn asset_id() -> impl Strategy<Value = AssetId> {
    any::<[u8; 16]>().prop_map(AssetId::new)
}

pub(crate) fn grant_epoch() -> impl Strategy<Value = GrantEpoch> {
    any::<u64>().prop_map(GrantEpoch)
}

pub(crate) fn holders() -> impl Strategy<Value = std::collections::BTreeSet<Holder>> {
    proptest::collection::btree_set(any::<u64>().prop_map(Holder), 0..5)
}

prop_compose! {
    pub(crate) fn asset()(
        owner in user(),
        size in any::<u64>(),
        sha256 in digest(),
        (name, media_type) in (text(20), text(20)),
        created_at in timestamp(),
        holders in holders(),
        grants in proptest::collection::btree_map(conversation(), grant_epoch(), 0..4),
        holds in proptest::collection::btree_set(any::<u64>(), 0..3),
    ) -> Asset {
        let withdrawn = holds.len() == 1;
        Asset { owner, size, sha256, name, media_type, created_at, holders, grants, holds, withdrawn }
    }
}

pub(crate) fn text(chars_max: usize) -> impl Strategy<Value = String> {
    proptest::collection::vec(any::<char>(), 0..=chars_max)
        .prop_map(|chars| chars.into_iter().collect())
}

pub(crate) fn message_id() -> impl Strategy<Value = MessageId> {
    text(32).prop_filter_map("control characters", |text| MessageId::parse(&text).ok())
}

pub(crate) fn seq() -> impl Strategy<Value = Seq> {
    prop_oneof![0..300_u64, any::<u64>()].prop_map(Seq)
}

pub(crate) fn timestamp() -> impl Strategy<Value = Timestamp> {
    any::<u64>().prop_map(Timestamp)
}

pub(crate) fn digest() -> impl Strategy<Value = Digest> {
    any::<[u8; 32]>().prop_map(Digest)
}

pub(crate) fn push() -> impl Strategy<Value = PushId> {
    (1..=u64::MAX).prop_map(PushId)
}

pub(crate) fn target() -> impl Strategy<Value = PushTarget> {
    prop_oneof![
        (text(40), any::<[u8; 32]>()).prop_map(|(url, secret)| PushTarget::Webhook { url, secret }),
        (text(40), any::<[u8; 32]>(), any::<[u8; 32]>(), any::<[u8; 16]>()).prop_map(
            |(endpoint, x, y, auth)| {
                let mut key = [4; 65];
                key[1..33].copy_from_slice(&x);
                key[33..].copy_from_slice(&y);
                PushTarget::WebPush { endpoint, key, auth }
            }
        ),
        text(40).prop_map(|token| PushTarget::Apns { token }),
        text(40).prop_map(|token| PushTarget::Fcm { token }),
    ]
}

pub(crate) fn list_target() -> impl Strategy<Value = ListTarget> {
    prop_oneof![user().prop_map(ListTarget::Peer), group().prop_map(ListTarget::Group)]
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(any::<u8>(), 0..300)
}

fn sealed() -> impl Strategy<Value = Arc<EncryptedPayload>> {
    let handshake = (bytes(), bytes(), bytes(), any::<u64>());
    let handshake = handshake.prop_map(|(commit, welcome, group_info, change)| {
        let change = ChangeNumber(change);
        MlsContent::Handshake(Handshake { commit, welcome, group_info, change })
    });
    (any::<u64>(), prop_oneof![bytes().prop_map(MlsContent::Message), handshake], any::<bool>())
        .prop_map(|(epoch, content, silent)| {
            Arc::new(EncryptedPayload { epoch: Epoch(epoch), content, silent })
        })
}

/// A message body that includes a salt, as it does when a node proposes and stores it.
pub(crate) fn salted_body() -> impl Strategy<Value = Body> {
    (body(), any::<[u8; 16]>()).prop_map(|(body, salt)| Body { salt: chat::Salt(salt), ..body })
}

pub(crate) fn body() -> impl Strategy<Value = Body> {
    let uris = proptest::collection::vec(text(40), 0..4);
    let reference = || proptest::option::of((1..300_u64).prop_map(Seq));
    let mentions = proptest::collection::btree_set(user(), 0..3);
    let sealed = proptest::option::of(sealed());
    let file = (any::<[u8; 16]>(), text(20), text(20), any::<u64>()).prop_map(
        |(id, name, media_type, size)| chat::Attachment {
            asset: AssetId::new(id),
            name,
            media_type,
            size,
        },
    );
    let attached = (any::<bool>(), uris, proptest::collection::vec(file, 0..3));
    let custom = any::<u64>().prop_map(|number| {
        chat::CustomData::parse(&format!(r#"{{"n":{number}}}"#)).expect("a small object")
    });
    let preview = (text(30), text(30), text(30), proptest::collection::vec(any::<u8>(), 0..9))
        .prop_map(|(url, title, description, image)| {
            Box::new(chat::LinkPreview { url, title, description, image })
        });
    let extras =
        (proptest::option::of(custom), any::<bool>(), any::<bool>(), proptest::option::of(preview));
    (text(300), text(30), attached, reference(), reference(), mentions, sealed, extras).prop_map(
        |(text, client_timestamp, attached, reply_to, thread, mentions, sealed, extras)| Body {
            text,
            client_timestamp,
            attachment: attached.0,
            attachment_uris: attached.1,
            attachments: attached.2,
            reply_to,
            thread,
            mentions,
            custom: extras.0,
            system: extras.1,
            mention_all: extras.2,
            link_preview: extras.3,
            encrypted: sealed,
            salt: chat::Salt::default(),
        },
    )
}

prop_compose! {
    pub(crate) fn message()(
        conversation in conversation(),
        seq in 1..=u64::MAX,
        sender in user(),
        device in device(),
        order in 1..=u64::MAX,
        message_id in message_id(),
        at in timestamp(),
        body in salted_body(),
        chain in any::<[u8; 32]>(),
        erased in proptest::option::of(digest()),
    ) -> Message {
        let seq = Seq(seq);
        let order = OrderNumber(order);
        let chain = Chain(chain);
        Message { conversation, seq, sender, device, order, message_id, at, body, chain, erased }
    }
}

fn change_number() -> impl Strategy<Value = ChangeNumber> {
    (1..=u64::MAX).prop_map(ChangeNumber)
}

pub(crate) fn role() -> impl Strategy<Value = Role> {
    proptest::sample::select(vec![Role::Member, Role::Admin, Role::Owner])
}

pub(crate) fn retention() -> impl Strategy<Value = Option<Retention>> {
    proptest::option::of((1..=u64::MAX).prop_map(Retention))
}

pub(crate) fn change_kind() -> impl Strategy<Value = ChangeKind> {
    let members = proptest::collection::btree_set(user(), 0..3);
    prop_oneof![
        (seq(), proptest::option::of(text(40))).prop_map(|(seq, text)| ChangeKind::Edited {
            seq,
            text,
            metadata: Default::default()
        }),
        seq().prop_map(|seq| ChangeKind::Deleted { seq }),
        (seq(), text(8)).prop_map(|(seq, reaction)| ChangeKind::Reacted { seq, reaction }),
        text(20).prop_map(|name| ChangeKind::Renamed { name }),
        Just(ChangeKind::Updated),
        (any::<u64>(), any::<bool>())
            .prop_map(|(seq, pinned)| ChangeKind::Pinned { seq: Seq(seq), pinned }),
        (user(), role()).prop_map(|(member, role)| ChangeKind::RoleSet { member, role }),
        members.prop_map(|members| ChangeKind::Added { members }),
        retention().prop_map(|retention| ChangeKind::RetentionSet { retention }),
        (user(), proptest::option::of(user()))
            .prop_map(|(member, promoted)| ChangeKind::Removed { member, promoted }),
    ]
}

prop_compose! {
    pub(crate) fn change()(
        conversation in conversation(),
        number in change_number(),
        by in user(),
        at in timestamp(),
        after in seq(),
        kind in change_kind(),
    ) -> Change {
        Change { conversation, number, by, at, after, kind }
    }
}

prop_compose! {
    pub(crate) fn metadata()(
        custom in proptest::option::of(any::<bool>()),
        mentions in proptest::option::of(proptest::collection::btree_set(user(), 0..3)),
    ) -> chat::MetadataEdit {
        let data = || chat::CustomData::parse(r#"{"a":1}"#).expect("valid");
        chat::MetadataEdit { custom: custom.map(|is_set| is_set.then(data)), mentions }
    }
}

prop_compose! {
    pub(crate) fn patch()(
        text in proptest::option::of(text(40)),
        edits in proptest::collection::vec(change_number(), 0..4),
        edited_at in timestamp(),
        deleted in proptest::option::of(change_number()),
        reactions in proptest::collection::btree_map(user(), (text(8), change_number()), 0..4),
        (metadata, replies) in (metadata(), any::<u64>()),
    ) -> MessagePatch {
        let reactions = reactions.into_iter();
        let reactions =
            reactions.map(|(user, (text, change))| (user, Reaction { text, change })).collect();
        MessagePatch { metadata, replies, edit_bytes: edits.len() as u64, text, edits, edited_at, deleted, reactions }
    }
}

/// Random bytes, and random bytes behind a valid protobuf field header.
pub(crate) fn garbage() -> impl Strategy<Value = Vec<u8>> {
    let random = proptest::collection::vec(any::<u8>(), 0..80);
    // Also generate a length-delimited field with a low tag and the correct length. Such input gets
    // further into a decoder than purely random bytes do.
    let plausible =
        (1_u8..8, proptest::collection::vec(any::<u8>(), 0..60)).prop_map(|(tag, rest)| {
            let mut bytes = vec![tag << 3 | 2, u8::try_from(rest.len()).expect("short")];
            bytes.extend(rest);
            bytes
        });
    prop_oneof![random, plausible]
}

/// Returns two corrupted copies of `valid`: one with the byte at `offset` replaced, and one
/// truncated there.
pub(crate) fn corrupt(valid: &[u8], offset: usize, replacement: u8) -> [Vec<u8>; 2] {
    let offset = offset % valid.len().max(1);
    let mut changed = valid.to_vec();
    if let Some(byte) = changed.get_mut(offset) {
        *byte = replacement;
    }
    [changed, valid[..offset.min(valid.len())].to_vec()]
}

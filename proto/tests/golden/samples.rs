//! Sample values of every wire and storage format, each with its encoding and its decoder.

mod backup;
mod cluster;
mod frames;
mod keys;
mod log;
mod peer;
mod rows;

use std::sync::Arc;

use chat::{
    Body, Chain, Change, ChangeKind, ChangeNumber, ConversationId, DeviceId, EncryptedPayload,
    Epoch, GroupId, Handshake, Message, MessageId, MessagePatch, MlsContent, OrderNumber,
    PushTarget, Reaction, Role, Seq, Timestamp, UserId,
};

/// The samples that share one golden file.
pub(crate) struct SampleFamily {
    /// The file name in `golden/`, without the extension.
    pub(crate) name: &'static str,
    pub(crate) samples: Vec<Sample>,
}

type DecodeCheck = Box<dyn Fn(&[u8]) -> Result<(), String>>;

/// One encoded value.
pub(crate) struct Sample {
    /// The name of its line in the golden file.
    pub(crate) name: &'static str,
    /// The output of the current encoder. `None` for an old format that is no longer written, and
    /// is only read in order to convert it.
    pub(crate) bytes: Option<Vec<u8>>,
    /// Decodes the given bytes and returns an error if the result differs from the sample's value.
    pub(crate) check_decode: DecodeCheck,
}

fn sample<T, E>(
    name: &'static str,
    value: T,
    bytes: impl AsRef<[u8]>,
    decode: impl Fn(&[u8]) -> Result<T, E> + 'static,
) -> Sample
where
    T: PartialEq + std::fmt::Debug + 'static,
    E: std::fmt::Display,
{
    let decode = move |bytes: &[u8]| match decode(bytes) {
        Ok(found) if found == value => Ok(()),
        Ok(found) => Err(format!("decoded {found:?}, expected {value:?}")),
        Err(error) => Err(error.to_string()),
    };
    Sample { name, bytes: Some(bytes.as_ref().to_vec()), check_decode: Box::new(decode) }
}

/// Creates a sample of a key or value that only version 0.1 wrote. `read` must turn the sample's
/// golden bytes into `value`.
fn retired<T: PartialEq + std::fmt::Debug + 'static>(
    name: &'static str,
    value: T,
    read: impl Fn(&[u8]) -> Result<T, proto::DecodeError> + 'static,
) -> Sample {
    Sample { bytes: None, ..sample(name, value, b"", read) }
}

pub(crate) fn families() -> Vec<SampleFamily> {
    vec![
        SampleFamily { name: "log", samples: log::samples() },
        SampleFamily { name: "rows", samples: rows::samples() },
        SampleFamily { name: "keys", samples: keys::samples() },
        SampleFamily { name: "frames", samples: frames::samples() },
        SampleFamily { name: "peer", samples: peer::samples() },
        SampleFamily { name: "cluster", samples: cluster::samples() },
        SampleFamily { name: "backup", samples: backup::samples() },
    ]
}

fn user(name: &str) -> UserId {
    UserId::parse(name).expect("valid")
}

fn team() -> GroupId {
    GroupId::parse("team").expect("valid")
}

fn direct() -> ConversationId {
    ConversationId::direct(&user("alice"), &user("bob"))
}

/// One push target of each kind.
fn push_targets() -> [PushTarget; 4] {
    let mut key = [5; 65];
    key[0] = 4;
    [
        PushTarget::Webhook { url: "https://example.org/hook".into(), secret: [3; 32] },
        PushTarget::WebPush { endpoint: "https://push.example.org/1".into(), key, auth: [6; 16] },
        PushTarget::Apns { token: "a0b1".into() },
        PushTarget::Fcm { token: "c2:d3".into() },
    ]
}

fn body() -> Body {
    Body {
        text: "Hello, Welcome! \u{1F44B}".into(),
        client_timestamp: "9:47PM 12-1-2023".into(),
        attachment: true,
        attachment_uris: vec!["/v1.0/asset/1".into(), "/v1.0/asset/2".into()],
        ..Body::default()
    }
}

/// A body with a reply, a thread and mentions.
fn body_with_references() -> Body {
    Body {
        reply_to: Some(Seq(299)),
        thread: Some(Seq(7)),
        mentions: [user("bob"), user("carol")].into(),
        ..body()
    }
}

/// End-to-end encrypted bodies: a message and two handshakes.
fn encrypted_bodies() -> [(&'static str, Body); 3] {
    let sealed = |epoch, content| Body {
        client_timestamp: "9:47PM 12-1-2023".into(),
        encrypted: Some(Arc::new(EncryptedPayload { epoch: Epoch(epoch), content, silent: false })),
        ..Body::default()
    };
    let initial = Handshake { welcome: vec![2; 3], group_info: vec![3; 4], ..Handshake::default() };
    let next = Handshake { commit: vec![1; 200], change: ChangeNumber(9), ..initial.clone() };
    [
        ("sealed", sealed(3, MlsContent::Message(vec![4; 5]))),
        ("founding", sealed(0, MlsContent::Handshake(initial))),
        ("handshake", sealed(3, MlsContent::Handshake(next))),
    ]
}

/// One change of each kind.
fn changes() -> Vec<(&'static str, ChangeKind)> {
    let seq = Seq(300);
    vec![
        (
            "edited",
            ChangeKind::Edited { seq, text: Some("Hello!".into()), metadata: Default::default() },
        ),
        ("edited_emptied", ChangeKind::Edited { seq, text: None, metadata: Default::default() }),
        ("deleted", ChangeKind::Deleted { seq }),
        ("reacted", ChangeKind::Reacted { seq, reaction: "\u{1F44B}".into() }),
        ("renamed", ChangeKind::Renamed { name: "The crew".into() }),
        ("role_set", ChangeKind::RoleSet { member: user("bob"), role: Role::Admin }),
        ("added", ChangeKind::Added { members: [user("bob"), user("carol")].into() }),
        ("updated", ChangeKind::Updated),
        ("pinned", ChangeKind::Pinned { seq, pinned: true }),
        ("retention_set", ChangeKind::RetentionSet { retention: Some(chat::Retention(86_400)) }),
        ("removed", ChangeKind::Removed { member: user("bob"), promoted: Some(user("carol")) }),
    ]
}

fn change(kind: ChangeKind) -> Change {
    Change {
        conversation: direct(),
        number: ChangeNumber(9),
        by: user("alice"),
        at: Timestamp(1_700_000_000_000),
        after: Seq(300),
        kind,
    }
}

fn patch() -> MessagePatch {
    let reaction =
        |text: &str, change| Reaction { text: text.into(), change: ChangeNumber(change) };
    MessagePatch {
        edit_bytes: 0,
        metadata: Default::default(),
        replies: 0,
        text: Some("Hello!".into()),
        edits: vec![ChangeNumber(3), ChangeNumber(200)],
        edited_at: Timestamp(1_700_000_000_000),
        deleted: Some(ChangeNumber(201)),
        reactions: [(user("bob"), reaction("+1", 9)), (user("carol"), reaction("-1", 10))].into(),
    }
}

fn message() -> Message {
    Message {
        conversation: direct(),
        seq: Seq(300),
        sender: user("alice"),
        device: DeviceId(0x0123_4567_89ab_cdef),
        order: OrderNumber(17),
        message_id: MessageId::parse("Pqwnkilsx=").expect("valid"),
        at: Timestamp(1_700_000_000_000),
        body: body(),
        chain: Chain([7; 32]),
        erased: None,
    }
}

fn tags() -> std::collections::BTreeSet<chat::Tag> {
    ["agent:ann", "open"].map(|tag| chat::Tag::parse(tag).expect("valid")).into()
}

fn entry_summary() -> chat::EntrySummary {
    chat::EntrySummary {
        round: 41,
        position_sum: 900,
        encrypted: false,
        last_at: message().at,
        last_seq: Seq(300),
        delivered: Seq(299),
        unseen: Seq(298),
        unread: chat::Unread { count: 3, is_capped: true, is_marked: false },
        mentions: 0,
        has_just_joined: false,
        is_unlisted: false,
    }
}

fn list_start() -> chat::ListStart {
    chat::ListStart { is_only_device: true, deferred_slots: vec![0..8, 512..1024] }
}

fn event_webhook() -> chat::Webhook {
    chat::Webhook {
        url: "https://example.com/".to_owned(),
        secret: [7; 32],
        types: [chat::EventType::UserDeleted].into(),
        created_at: chat::Timestamp(1),
        progress: chat::WebhookProgress {
            cursor: "cursor".to_owned(),
            succeeded_at: Some(chat::Timestamp(2)),
            failure: Some((chat::Timestamp(3), "HTTP status 500".to_owned())),
            lost_at: Some(chat::Timestamp(4)),
        },
    }
}

/// A feed row with one event of each type.
fn feed_row() -> proto::row::FeedRow {
    use chat::EventSubject::{Conversation, Member, Message, Reaction, Report, User};

    let id = direct();
    let message = message().canonical_id();
    let bob = || user("bob");
    let subjects = [
        Message(message),
        Message(message),
        Message(message),
        Reaction(message, bob()),
        Member(id, bob()),
        Member(id, bob()),
        Conversation(id),
        Conversation(id),
        User(bob()),
        User(bob()),
        User(bob()),
        Report(5, message, bob()),
    ];
    let events = chat::EventType::ALL.into_iter().zip(subjects);
    let events = events.map(|(kind, subject)| chat::FeedEvent { kind, subject }).collect();
    proto::row::FeedRow { at: chat::Timestamp(1), events }
}

fn push_display() -> chat::PushDisplay {
    let alert = chat::PushAlert { conversation: direct(), seq: chat::Seq(300), edits: 2 };
    chat::PushDisplay { alerts: vec![alert], badge: 5 }
}

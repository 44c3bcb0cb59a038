//! Samples of the binary client protocol.

use bytes::Bytes;
use chat::OrderNumber;
use proto::{frame, frames};

use super::{
    Sample, body, body_with_references, change, changes, direct, encrypted_bodies, message, patch,
    sample, user,
};

pub(super) fn samples() -> Vec<Sample> {
    use frame::ClientFrame;
    let conversation = Bytes::copy_from_slice(direct().as_bytes());
    let to = frame::SendTarget::Receiver(user("bob"));
    let send = frame::SendRequest {
        tag: 5,
        to,
        order: Some(OrderNumber(17)),
        predecessor: None,
        message_id: message().message_id,
        body: body(),
    };
    let client = [
        ("hello", {
            let token = "t".into();
            let version = frame::VERSION;
            ClientFrame::Hello(frames::Hello {
                device: String::new(),
                token,
                version,
                resume: None,
                nodes: false,
                background: false,
                heads: false,
            })
        }),
        ("hello_resuming", {
            let token = "t".into();
            let version = frame::VERSION;
            let resume = Some("r".into());
            ClientFrame::Hello(frames::Hello {
                device: String::new(),
                token,
                version,
                resume,
                nodes: false,
                background: false,
                heads: false,
            })
        }),
        ("hello_asking_for_nodes", {
            let token = "t".into();
            let version = frame::VERSION;
            ClientFrame::Hello(frames::Hello {
                device: String::new(),
                token,
                version,
                resume: None,
                nodes: true,
                background: false,
                heads: false,
            })
        }),
        ("watch_presence", {
            let users = vec!["bob".into(), "carol".into()];
            ClientFrame::WatchPresence(frames::WatchPresence { tag: 9, users })
        }),
        ("send", ClientFrame::Send(send.into())),
        (
            "confirm",
            ClientFrame::Confirm(frames::Confirm {
                tag: 6,
                conversation: conversation.clone(),
                seq: 300,
                read: true,
                unreadable: Vec::new(),
            }),
        ),
        ("ping", ClientFrame::Ping(frames::Ping { tag: 7 })),
        (
            "read_history",
            ClientFrame::ReadHistory(frames::ReadHistory {
                tag: 8,
                of: Some(frames::read_history::Of::Conversation(conversation.clone())),
                after: 250,
                before: 0,
                limit: 50,
                consistency: frames::Consistency::AtLeast.into(),
                at_least: 300,
                around: 0,
            }),
        ),
        ("read_history_around", {
            let of = Some(frames::read_history::Of::Peer("bob".into()));
            let around = 300;
            ClientFrame::ReadHistory(frames::ReadHistory { of, around, ..Default::default() })
        }),
        ("send_referring", {
            let body = Some(body_with_references().into());
            ClientFrame::Send(frames::Send { tag: 5, body, ..Default::default() })
        }),
        ("change_edit", change_frame(frames::change_message::Op::Edit("Hello!".into()))),
        ("change_delete", change_frame(frames::change_message::Op::Delete(frames::Empty {}))),
        ("change_react", change_frame(frames::change_message::Op::React("+1".into()))),
        (
            "confirm_changes",
            ClientFrame::ConfirmChanges(frames::ConfirmChanges {
                tag: 9,
                conversation: conversation.clone(),
                change: 9,
            }),
        ),
        (
            "typing",
            ClientFrame::Typing(frames::Typing { conversation, user: String::new(), on: true }),
        ),
    ];
    let sealed = encrypted_bodies().map(|(name, body)| {
        let body = Some(body.into());
        (name, ClientFrame::Send(frames::Send { tag: 5, body, ..Default::default() }))
    });
    let client = client.into_iter().chain(sealed).map(|(name, value)| {
        let bytes = frame::encode_client_frame(value.clone());
        sample(name, value, bytes, |bytes| {
            frame::decode_client_frame(Bytes::copy_from_slice(bytes))
        })
    });
    let server_sample = |(name, value): (&'static str, frame::ServerFrame)| {
        let bytes = frame::encode_server_frame(value.clone());
        sample(name, Some(value), bytes, |bytes| {
            frame::decode_server_frame(Bytes::copy_from_slice(bytes))
        })
    };
    let server = server_frames().into_iter().map(server_sample);
    let changed = change_frames().into_iter().map(server_sample);
    client.chain(server).chain(changed).collect()
}

fn change_frame(op: frames::change_message::Op) -> frame::ClientFrame {
    frame::ClientFrame::ChangeMessage(frames::ChangeMessage {
        tag: 8,
        conversation: Bytes::copy_from_slice(direct().as_bytes()),
        seq: 300,
        change_id: "c1".into(),
        op: Some(op),
    })
}

/// Server frames about changes.
fn change_frames() -> Vec<(&'static str, frame::ServerFrame)> {
    use frame::ServerFrame;
    let conversation = Bytes::copy_from_slice(direct().as_bytes());
    // The golden bytes of this frame were recorded before the change kind `retention_set` existed,
    // so the newer kinds of change are left out.
    let old = changes()
        .into_iter()
        .filter(|(name, _)| !["retention_set", "updated", "pinned"].contains(name));
    let all = old.map(|(_, kind)| frames::Change::from(&change(kind)));
    let changed = frames::Message::from_message(
        &message(),
        proto::Destination::Receiver("bob"),
        Some(&patch()),
    );
    vec![
        (
            "changed",
            ServerFrame::Changed(frames::Changed {
                tag: 8,
                conversation: conversation.clone(),
                change_id: "c1".into(),
                number: 9,
                at_ms: 1_700_000_000_000,
                duplicate: true,
                problem: None,
            }),
        ),
        ("changes", ServerFrame::Changes(frames::Changes { changes: all.collect() })),
        (
            "changes_confirmed",
            ServerFrame::ChangesConfirmed(frames::ChangesConfirmed {
                tag: 9,
                conversation: conversation.clone(),
                change: 9,
                problem: None,
            }),
        ),
        (
            "typing_now",
            ServerFrame::Typing(frames::Typing { conversation, user: "bob".into(), on: true }),
        ),
        (
            "deliver_changed",
            ServerFrame::Deliver(frames::Deliver { messages: vec![changed], catching_up: false }),
        ),
    ]
}

fn server_frames() -> Vec<(&'static str, frame::ServerFrame)> {
    use frame::ServerFrame;
    let conversation = Bytes::copy_from_slice(direct().as_bytes());
    let message =
        frames::Message::from_message(&message(), proto::Destination::Receiver("bob"), None);
    let problem = frames::Problem {
        code: "out_of_order".into(),
        detail: "the next order number is 18".into(),
        retryable: false,
        retry_after_ms: 250,
        unknown: true,
        expected: 18,
    };
    let sent = |result| frames::Sent {
        tag: 5,
        conversation: conversation.clone(),
        message_id: "Pqwnkilsx=".into(),
        result: Some(result),
    };
    let stored = frames::Stored {
        seq: 300,
        at_ms: 1_700_000_000_000,
        duplicate: true,
        order: 17,
        contiguous: false,
    };
    vec![
        (
            "welcome",
            ServerFrame::Welcome(frames::Welcome {
                connection_id: "c".into(),
                user: "alice".into(),
                device: 9,
                node: 2,
                at_ms: 1_700_000_000_000,
                ..Default::default()
            }),
        ),
        ("welcome_with_nodes", {
            let nodes = vec!["127.0.0.1:7410".into()];
            ServerFrame::Welcome(frames::Welcome { nodes, ..Default::default() })
        }),
        ("sent_stored", ServerFrame::Sent(sent(frames::sent::Result::Stored(stored)))),
        ("sent_problem", ServerFrame::Sent(sent(frames::sent::Result::Problem(problem.clone())))),
        (
            "deliver",
            ServerFrame::Deliver(frames::Deliver {
                messages: vec![message.clone()],
                catching_up: true,
            }),
        ),
        ("caught_up", ServerFrame::CaughtUp(frames::CaughtUp {})),
        (
            "status",
            ServerFrame::Status(frames::Status {
                conversation: conversation.clone(),
                delivered: 300,
                read: 200,
                unreadable: Vec::new(),
            }),
        ),
        (
            "confirmed",
            ServerFrame::Confirmed(frames::Confirmed {
                tag: 6,
                conversation: conversation.clone(),
                delivered: 300,
                read: 200,
                problem: None,
            }),
        ),
        (
            "history_page",
            ServerFrame::HistoryPage(frames::HistoryPage {
                tag: 8,
                conversation,
                messages: vec![message],
                last_seq: 300,
                problem: Some(problem.clone()),
                ..Default::default()
            }),
        ),
        ("problem", ServerFrame::Problem(problem)),
        ("resume", ServerFrame::Resume(frames::Resume { token: "r".into(), reset: true })),
        (
            "heads",
            ServerFrame::Heads(frames::Heads {
                heads: vec![frames::Head {
                    conversation: Bytes::copy_from_slice(direct().as_bytes()),
                    last_seq: 300,
                }],
            }),
        ),
        (
            "list_changed",
            ServerFrame::ListChanged(frames::ListChanged {
                conversation: Bytes::copy_from_slice(direct().as_bytes()),
                pinned: true,
                archived: false,
                muted: true,
                mentions_only: false,
            }),
        ),
        (
            "entry_changed",
            ServerFrame::EntryChanged(frames::EntryChanged {
                conversation: Bytes::copy_from_slice(direct().as_bytes()),
                marked_unread: true,
                cleared_up_to: Some(300),
            }),
        ),
        ("nodes", ServerFrame::Nodes(frames::Nodes { addresses: vec!["127.0.0.1:7410".into()] })),
        (
            "presence",
            ServerFrame::Presence(frames::Presence {
                tag: 9,
                users: vec![frames::UserPresence {
                    user: "bob".into(),
                    online: true,
                    last_seen_ms: 1_700_000_000_000,
                    problem: "not_allowed".into(),
                }],
                problem: None,
            }),
        ),
        ("pong", ServerFrame::Pong(frames::Pong { tag: 7 })),
        (
            "left",
            ServerFrame::Left(frames::Left {
                conversation: Bytes::copy_from_slice(direct().as_bytes()),
            }),
        ),
        (
            "channel_heads",
            ServerFrame::ChannelHeads(frames::ChannelHeads {
                heads: vec![frames::ChannelHead {
                    conversation: Bytes::from_static(&[7; 16]),
                    group: "news".into(),
                    last_seq: 300,
                    last_change: 4,
                    read: 298,
                }],
            }),
        ),
        (
            "go_away",
            ServerFrame::GoAway(frames::GoAway {
                addresses: vec!["127.0.0.1:7410".into()],
                after_ms: 100,
                ..Default::default()
            }),
        ),
    ]
}

//! Benchmarks of the codecs on the hot path: log commands, outcomes and the client JSON protocol.

use chat::{
    Body, Command, CommitInfo, ConversationId, DeviceId, GrantEpoch, MessageId, OrderNumber,
    Outcome, SendMessage, Seq, Timestamp, UserId,
};

fn main() {
    divan::main();
}

fn send_command() -> (ConversationId, Command) {
    let alice = user("alice");
    let bob = user("bob");
    let id = ConversationId::direct(&alice, &bob);
    let body = Body {
        text: "x".repeat(300),
        client_timestamp: "9:47PM 12-1-2023".to_owned(),
        attachment: false,
        ..Body::default()
    };
    let send = SendMessage {
        sender: alice,
        device: DeviceId(7),
        receiver: Some(bob),
        order: Some(OrderNumber(1)),
        predecessor: None,
        message_id: MessageId::parse("m1").expect("valid message id"),
        body,
        grant_epoch: GrantEpoch::default(),
    };
    (id, Command::Send(send))
}

fn user(name: &str) -> UserId {
    UserId::parse(name).expect("valid user id")
}

#[divan::bench]
fn encode_send_command(bencher: divan::Bencher<'_, '_>) {
    let (id, command) = send_command();
    bencher.bench(|| proto::encode_conversation_command(id, &command));
}

#[divan::bench]
fn decode_send_command(bencher: divan::Bencher<'_, '_>) {
    let (id, command) = send_command();
    let bytes = proto::encode_conversation_command(id, &command);
    bencher.bench(|| proto::decode_command(&bytes).expect("encoded command decodes"));
}

#[divan::bench]
fn round_trip_outcome(bencher: divan::Bencher<'_, '_>) {
    let commit_info = CommitInfo {
        seq: Seq(1),
        at: Timestamp(1_700_000_000_000),
        order: OrderNumber(1),
        delivered: Seq(0),
        read: Seq(0),
        ..CommitInfo::default()
    };
    let outcome = Outcome::Accepted(commit_info);
    bencher.bench(|| {
        proto::decode_outcome(&proto::encode_outcome(&outcome)).expect("encoded outcome decodes")
    });
}

//! Benchmarks `chat::apply` for one message sent to an existing conversation, without storage,
//! encoding or the Raft log.

use chat::{
    Body, Command, Conversation, ConversationId, DeviceId, GrantEpoch, MessageId, OrderNumber,
    PrefetchedRows, SendMessage, Timestamp, UserId, apply,
};

fn main() {
    divan::main();
}

fn send(order: u64) -> Command {
    let user = |name: &str| UserId::parse(name).expect("valid user id");
    Command::Send(SendMessage {
        sender: user("alice"),
        device: DeviceId(7),
        receiver: Some(user("bob")),
        order: Some(OrderNumber(order)),
        predecessor: None,
        message_id: MessageId::parse(&format!("m{order}")).expect("valid message id"),
        body: Body { text: "x".repeat(300), ..Body::default() },
        grant_epoch: GrantEpoch::default(),
    })
}

#[divan::bench]
fn send_300_byte_message(bencher: divan::Bencher<'_, '_>) {
    let alice = UserId::parse("alice").expect("valid user id");
    let id = ConversationId::direct(&alice, &UserId::parse("bob").expect("valid user id"));
    let prefetched = PrefetchedRows::default();
    let mut conversation: Option<Conversation> = None;
    let mut order = 0;
    bencher
        .with_inputs(|| {
            order += 1;
            send(order)
        })
        .bench_local_values(|command| {
            apply(&mut conversation, id, Timestamp(1_700_000_000_000), command, &prefetched)
        });
}

//! Benchmarks the parsing and encoding of JSON frames. Every message on a JSON connection goes
//! through both.

use api_types::frames::{self, server};
use api_types::messages::Message;
use chat::{Body, ConversationId, DeviceId, MessageId, OrderNumber, Seq, Timestamp, UserId};
use proto::{DeliveryStatus, Destination};

fn main() {
    divan::main();
}

#[divan::bench]
fn parse_json_message(bencher: divan::Bencher<'_, '_>) {
    let text = format!(
        r#"{{"connection_id":"c","payload":[{{"senderId":"alice","receiverId":"bob","messageId":"m1",
        "timestamp":"9:47PM 12-1-2023","attachment":false,"attachmentURI":"","messageText":"{}"}}]}}"#,
        "x".repeat(300)
    );
    bencher.bench(|| frames::parse(&text).expect("the example from the specification parses"));
}

#[divan::bench]
fn encode_json_message(bencher: divan::Bencher<'_, '_>) {
    let user = |name| UserId::parse(name).expect("a valid id");
    let message = chat::Message {
        conversation: ConversationId::direct(&user("alice"), &user("bob")),
        seq: Seq(7),
        sender: user("alice"),
        device: DeviceId(9),
        order: OrderNumber(3),
        message_id: MessageId::parse("m1").expect("a valid id"),
        at: Timestamp(1_700_000_000_000),
        body: Body { text: "x".repeat(300), ..Body::default() },
        chain: chat::Chain::default(),
        erased: None,
    };
    let to = Destination::Receiver("bob");
    let status = DeliveryStatus::default();
    bencher.bench(|| server::encode(&Message::new(&message, None, to, status)));
}

//! The specification's JSON through a whole link.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use chat::limits::TEXT_BYTES_MAX;
use chat::{
    ChangeMessage, Command, ConversationId, DeviceId, GroupId, History, MessageId, Outcome, Seq,
    Wish,
};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use transport::Encoding;

use super::statuses::READ_PER_TURN;
use crate::fanout::HINTS_MAX;
use crate::gateway::Parts;
use crate::gateway::fake::{Fake, user, world};
use crate::gateway::tokens::Identity;
use crate::session::tests::{Client, link, token};

use std::sync::Arc;

struct Talk {
    client: Client,
    connection_id: String,
}

impl Talk {
    /// Connects with the token in the first message, as where headers cannot be set.
    async fn begin(parts: &Arc<Parts>, who: &Identity) -> Self {
        let client = link(parts, Encoding::Text, None, &CancellationToken::new());
        let mut talk = Self { client, connection_id: String::new() };
        talk.write(&json!({ "token": token(parts, who) })).await;
        let first = talk.next().await;
        let id = first["connection_id"].as_str().expect("a connection id").to_owned();
        assert_eq!(first, json!({ "connection_id": id, "resume": first["resume"] }));
        talk.connection_id = id;
        talk
    }

    /// Connects with what an earlier link was given, or with nothing, and takes everything up to what this one is given for
    /// the next.
    async fn resume(parts: &Arc<Parts>, who: &Identity, given: &str) -> (Self, Vec<Value>, String) {
        let client = link(parts, Encoding::Text, None, &CancellationToken::new());
        let mut talk = Self { client, connection_id: String::new() };
        talk.write(&json!({ "token": token(parts, who), "resume": given })).await;
        let first = talk.next().await;
        assert!(first.get("reset").is_none(), "{first}");
        talk.connection_id = first["connection_id"].as_str().expect("a connection id").to_owned();
        let mut before = Vec::new();
        loop {
            let frame = talk.next().await;
            if let Some(given) = frame["resume"].as_str() {
                return (talk, before, given.to_owned());
            }
            assert!(frame["payload"].is_array() || frame["changes"].is_array(), "{frame}");
            before.extend(frame["payload"].as_array().into_iter().flatten().cloned());
        }
    }

    async fn write(&mut self, frame: &Value) {
        self.client.write(Bytes::from(frame.to_string())).await;
    }

    async fn payload(&mut self, items: Value) {
        let frame = json!({ "connection_id": self.connection_id, "payload": items });
        self.write(&frame).await;
    }

    async fn next(&mut self) -> Value {
        let frame = self.client.frame().await;
        serde_json::from_slice(&frame).expect("a text frame is JSON")
    }

    /// The items of the next payload frame.
    async fn items(&mut self) -> Vec<Value> {
        let frame = self.next().await;
        assert_eq!(frame["connection_id"], self.connection_id.as_str(), "{frame}");
        frame["payload"].as_array().unwrap_or_else(|| panic!("a payload in {frame}")).clone()
    }
}

fn people() -> (Arc<Fake>, Arc<Parts>, Identity, Identity) {
    let (fake, parts) = world();
    let (alice, bob) = (fake.join("alice", 1), fake.join("bob", 2));
    (fake, parts, alice, bob)
}

fn to_bob(id: &str) -> Value {
    json!({
        "senderId": "alice", "receiverId": "bob", "messageId": id, "timestamp": "9:47PM",
        "attachment": false, "attachmentURI": "", "messageText": format!("text of {id}"),
    })
}

#[tokio::test(start_paused = true)]
async fn a_message_makes_the_round_of_the_specification() {
    let (_fake, parts, alice, bob) = people();
    let mut sender = Talk::begin(&parts, &alice).await;
    let mut receiver = Talk::begin(&parts, &bob).await;
    sender.payload(json!([to_bob("m1")])).await;
    let answer = sender.items().await.remove(0);
    let id = ConversationId::direct(&user("alice"), &user("bob")).to_string();
    for (field, value) in [
        ("senderId", json!("alice")),
        ("receiverId", json!("bob")),
        ("messageId", json!("m1")),
        ("receivedServer", json!(true)),
        ("delivered", json!(false)),
        ("read", json!(false)),
        ("conversationId", json!(id)),
        ("sequence", json!(1)),
        ("canonicalId", json!(format!("{id}-1"))),
        ("orderNumber", json!(1)),
        ("timestamp", json!("2023-11-14T22:13:20.000Z")),
    ] {
        assert_eq!(answer[field], value, "{field} in {answer}");
    }
    let got = receiver.items().await.remove(0);
    assert_eq!((&got["messageText"], &got["senderId"]), (&json!("text of m1"), &json!("alice")));
    assert_eq!((&got["timestamp"], &got["sequence"]), (&json!("9:47PM"), &json!(1)));

    let confirm = |field: &str| json!([{ "conversationId": id, "sequence": 1, field: true }]);
    receiver.payload(confirm("delivered")).await;
    let status = sender.items().await.remove(0);
    assert_eq!((&status["messageId"], &status["receivedServer"]), (&json!("m1"), &json!(true)));
    assert_eq!((&status["delivered"], &status["read"]), (&json!(true), &json!(false)));
    receiver.payload(confirm("read")).await;
    let status = sender.items().await.remove(0);
    assert_eq!((&status["delivered"], &status["read"]), (&json!(true), &json!(true)));

    // The same message again is the same message, and its status does not go back.
    sender.payload(json!([to_bob("m1")])).await;
    let again = sender.items().await.remove(0);
    assert_eq!((&again["sequence"], &again["read"]), (&json!(1), &json!(true)));
    let mut other = to_bob("m1");
    other["messageText"] = json!("something else");
    sender.payload(json!([other])).await;
    let conflict = sender.items().await.remove(0);
    assert_eq!(
        (&conflict["receivedServer"], &conflict["error"]["code"]),
        (&json!(false), &json!("conflict"))
    );
}

#[tokio::test(start_paused = true)]
async fn whoever_sends_back_what_came_with_a_word_confirms_it_and_says_nothing() {
    let (fake, parts, alice, bob) = people();
    let tablet = Identity { user: alice.user.clone(), device: DeviceId(9) };
    fake.device(&tablet);
    let mut sender = Talk::begin(&parts, &alice).await;
    let mut own = Talk::begin(&parts, &tablet).await;
    let mut receiver = Talk::begin(&parts, &bob).await;
    sender.payload(json!([to_bob("m1")])).await;
    sender.items().await;
    let mut got = own.items().await.remove(0);
    assert_eq!((&got["senderId"], &got["messageText"]), (&json!("alice"), &json!("text of m1")));
    got["read"] = json!(true);
    own.payload(json!([got, to_bob("m2")])).await;
    let answers = own.items().await;
    assert_eq!((answers.len(), &answers[0]["sequence"]), (1, &json!(2)), "it was not said again");

    let mut got = receiver.items().await.remove(0);
    got["read"] = json!(true);
    receiver.payload(json!([got])).await;
    let told = loop {
        // That the tablet has read what it was told comes with no item.
        if let Some(item) = sender.items().await.into_iter().find(|item| item["read"] == true) {
            break item;
        }
    };
    assert_eq!((&told["messageId"], &told["sequence"]), (&json!("m1"), &json!(1)));
    let head = parts.replica.head(direct()).expect("memory").expect("they talk");
    assert_eq!(head.last_seq, Seq(2));
}

#[tokio::test(start_paused = true)]
async fn whoever_names_the_token_in_every_frame_is_heard_in_every_frame() {
    let (_fake, parts, alice, _bob) = people();
    let client = link(&parts, Encoding::Text, None, &CancellationToken::new());
    let mut talk = Talk { client, connection_id: String::new() };
    let named = token(&parts, &alice);
    for (sequence, id) in [(1, "m1"), (2, "m2")] {
        talk.write(&json!({ "token": named, "payload": [to_bob(id)] })).await;
        if sequence == 1 {
            let first = talk.next().await;
            talk.connection_id = first["connection_id"].as_str().expect("an id").to_owned();
        }
        let answer = talk.items().await.remove(0);
        assert_eq!((&answer["messageId"], &answer["sequence"]), (&json!(id), &json!(sequence)));
    }
}

#[tokio::test(start_paused = true)]
async fn where_nobody_else_is_everybody_has_a_message_at_once() {
    let (fake, parts, alice, _bob) = people();
    let group = GroupId::parse("alone").expect("legal");
    let id = ConversationId::group(&group);
    let (name, owner, history) = (String::new(), alice.user.clone(), History::All);
    let members = BTreeSet::new();
    fake.apply(id, &Command::CreateGroup { group, name, owner, members, history });
    let mut talk = Talk::begin(&parts, &alice).await;
    let (mut note, mut lonely) = (to_bob("n1"), to_bob("g1"));
    note["receiverId"] = json!("alice");
    lonely["receiverId"] = Value::Null;
    lonely["groupId"] = json!("alone");
    talk.payload(json!([note, lonely, to_bob("m1")])).await;
    let answers = talk.items().await;
    let told = answers.iter().map(|item| (item["delivered"] == true, item["read"] == true));
    assert_eq!(told.collect::<Vec<_>>(), [(true, true), (true, true), (false, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_note_to_oneself_has_its_whole_status_on_the_other_devices_too() {
    let (fake, parts, alice, _bob) = people();
    let tablet = Identity { user: alice.user.clone(), device: DeviceId(9) };
    fake.device(&tablet);
    let mut talk = Talk::begin(&parts, &alice).await;
    let mut other = Talk::begin(&parts, &tablet).await;
    // The conversation begins with the first one.
    for id in ["n1", "n2"] {
        let mut note = to_bob(id);
        note["receiverId"] = json!("alice");
        talk.payload(json!([note])).await;
        talk.items().await;
        let told = other.items().await.remove(0);
        let told = (&told["messageId"], &told["delivered"], &told["read"]);
        assert_eq!(told, (&json!(id), &json!(true), &json!(true)));
    }
}

#[tokio::test(start_paused = true)]
async fn what_others_read_while_their_node_was_cut_off_is_told_once_it_has_the_whole_state() {
    let (fake, parts, alice, bob) = people();
    let mut sender = Talk::begin(&parts, &alice).await;
    sender.payload(json!([to_bob("m1")])).await;
    assert_eq!(sender.items().await[0]["delivered"], false);
    fake.mute.store(true, Ordering::Relaxed);
    read(&fake, &bob, 1);
    fake.mute.store(false, Ordering::Relaxed);
    fake.replace();
    let told = sender.items().await.remove(0);
    assert_eq!((&told["messageId"], &told["delivered"]), (&json!("m1"), &json!(true)));
    assert_eq!(told["read"], true);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_keeps_an_own_message_until_it_knows_what_became_of_it() {
    let (fake, parts, alice, bob) = people();
    let phone = Identity { user: alice.user.clone(), device: DeviceId(8) };
    fake.device(&phone);
    fake.say(&phone, "bob", "p1");
    fake.partitioned.store(true, Ordering::Relaxed);
    let mut talk = Talk::begin(&parts, &alice).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    read(&fake, &bob, 1);
    fake.partitioned.store(false, Ordering::Relaxed);
    let missed = loop {
        let frame = talk.next().await;
        if let Some(missed) = frame["messages"][0]["payload"].as_array() {
            break missed.clone();
        }
    };
    assert_eq!((&missed[0]["messageText"], &missed[0]["read"]), (&json!("p1"), &json!(true)));
}

#[tokio::test(start_paused = true)]
async fn a_repetition_on_another_link_is_answered_with_the_present_status() {
    let (fake, parts, alice, bob) = people();
    let mut first = Talk::begin(&parts, &alice).await;
    first.payload(json!([to_bob("m1")])).await;
    assert_eq!(first.items().await[0]["delivered"], false);
    drop(first);
    let id = ConversationId::direct(&alice.user, &bob.user);
    let (user, device) = (bob.user, bob.device);
    fake.apply(
        id,
        &chat::Command::Confirm { user, device, seq: chat::Seq(1), read: true, hidden: false },
    );
    let mut second = Talk::begin(&parts, &alice).await;
    let told = second.items().await.remove(0);
    assert_eq!((&told["messageId"], &told["read"]), (&json!("m1"), &json!(true)));
    second.payload(json!([to_bob("m1")])).await;
    let again = second.items().await.remove(0);
    assert_eq!((&again["sequence"], &again["delivered"]), (&json!(1), &json!(true)));
    assert_eq!(again["read"], true);
}

#[tokio::test(start_paused = true)]
async fn the_items_of_a_frame_are_answered_in_one_frame_and_a_bad_one_alone_fails() {
    let (_fake, parts, alice, _bob) = people();
    let mut sender = Talk::begin(&parts, &alice).await;
    let mut bad = to_bob("m2");
    bad["messageText"] = json!(7);
    let mut forged = to_bob("m3");
    forged["senderId"] = json!("bob");
    sender.payload(json!([to_bob("m1"), bad, forged, to_bob("m4")])).await;
    let items = sender.items().await;
    let ids: Vec<&Value> = items.iter().map(|item| &item["messageId"]).collect();
    assert_eq!(ids, ["m1", "m2", "m3", "m4"]);
    let received: Vec<&Value> = items.iter().map(|item| &item["receivedServer"]).collect();
    assert_eq!(received, [true, false, false, true]);
    assert_eq!(items[1]["error"]["field"], "messageText");
    assert_eq!(items[2]["error"]["code"], "not_allowed");
    assert_eq!(items[3]["sequence"], 2);
}

#[tokio::test(start_paused = true)]
async fn order_numbers_are_the_devices_own() {
    let (_fake, parts, alice, _bob) = people();
    let mut sender = Talk::begin(&parts, &alice).await;
    let mut ordered = async |id: &str, order: u64| {
        let mut item = to_bob(id);
        item["orderNumber"] = json!(order);
        sender.payload(json!([item])).await;
        sender.items().await.remove(0)
    };
    assert_eq!(ordered("m1", 1).await["orderNumber"], 1);
    let gap = ordered("m3", 3).await;
    assert_eq!(
        (&gap["error"]["code"], &gap["error"]["expected"]),
        (&json!("out_of_order"), &json!(2))
    );
    assert_eq!(ordered("m2", 2).await["sequence"], 2);
    assert_eq!(ordered("m1", 1).await["sequence"], 1);
    assert_eq!(ordered("other", 1).await["error"]["code"], "conflict");
}

#[tokio::test(start_paused = true)]
async fn what_was_missed_comes_first_in_the_specifications_form() {
    let (fake, parts, alice, bob) = people();
    let carol = fake.join("carol", 3);
    for (from, text) in [(&alice, "a1"), (&carol, "c1"), (&alice, "a2")] {
        fake.say(from, "bob", text);
    }
    let mut receiver = Talk::begin(&parts, &bob).await;
    let frame = receiver.next().await;
    let items = frame["messages"][0]["payload"].as_array().expect("a list");
    let of = |sender: &str| -> Vec<&str> {
        let own = items.iter().filter(|item| item["senderId"] == sender);
        own.map(|item| item["messageText"].as_str().expect("text")).collect()
    };
    assert_eq!((of("alice"), of("carol")), (vec!["a1", "a2"], vec!["c1"]));
    fake.say(&alice, "bob", "a3");
    assert_eq!(receiver.items().await[0]["messageText"], "a3");
}

#[tokio::test(start_paused = true)]
async fn whatever_missed_messages_read_as_now_no_frame_of_them_is_too_large_for_a_link() {
    let (fake, parts, alice, bob) = people();
    // Nothing is longer in JSON than control characters, and little was said before it was edited.
    let longest = "\u{1}".repeat(TEXT_BYTES_MAX);
    let said = ["a1", "a2", "a3", "a4"];
    for text in said {
        let change = ChangeMessage {
            seq: fake.say(&alice, "bob", text),
            by: alice.user.clone(),
            device: alice.device,
            change_id: MessageId::parse(text).expect("legal"),
            wish: Wish::Edit(longest.clone()),
        };
        let outcome = fake.apply(direct(), &Command::Change(change));
        assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
    }
    let mut receiver = Talk::begin(&parts, &bob).await;
    let mut missed = 0;
    while missed < said.len() {
        // The link would have ended here.
        let frame = receiver.next().await;
        let items = frame["messages"][0]["payload"].as_array().expect("messages, and nothing else");
        assert!(items.iter().all(|item| item["messageText"] == longest.as_str()));
        missed += items.len();
    }
}

#[tokio::test(start_paused = true)]
async fn however_many_short_messages_were_missed_no_frame_keeps_a_slow_reader_silent_for_long() {
    const MANY: usize = 4000;
    /// Three seconds of the slowest link that is served. After five a silent reader is taken for dead.
    const SOON: usize = 19 << 10;
    let (fake, parts, alice, bob) = people();
    for number in 1..=MANY {
        fake.say(&alice, "bob", &format!("a{number}"));
    }
    let mut receiver = Talk::begin(&parts, &bob).await;
    let mut missed = 0;
    while missed < MANY {
        let frame = receiver.client.frame().await;
        assert!(frame.len() <= SOON, "{} bytes", frame.len());
        let frame: Value = serde_json::from_slice(&frame).expect("a text frame is JSON");
        missed += frame["messages"][0]["payload"].as_array().expect("a list").len();
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_device_said_itself_it_has_not_missed() {
    let (fake, parts, alice, bob) = people();
    let phone = Identity { user: alice.user.clone(), device: DeviceId(8) };
    fake.device(&phone);
    for (from, to, text) in [
        (&alice, "bob", "a1"),
        (&alice, "bob", "a2"),
        (&bob, "alice", "b3"),
        (&alice, "bob", "a4"),
        (&phone, "bob", "p5"),
        (&alice, "bob", "a6"),
    ] {
        fake.say(from, to, text);
    }
    // All in this very moment: no clock tells what was said before.
    let mut talk = Talk::begin(&parts, &alice).await;
    let frame = talk.next().await;
    let missed = frame["messages"][0]["payload"].as_array().expect("a list");
    let texts: Vec<&Value> = missed.iter().map(|item| &item["messageText"]).collect();
    assert_eq!(texts, ["b3", "p5"], "{frame}");
    // What another link of the device says from now on is news.
    fake.say(&alice, "bob", "a7");
    assert_eq!(talk.items().await[0]["messageText"], "a7");
    drop(talk);

    // It has all that others said: what it said since keeps nothing waiting.
    let (user, device) = (alice.user.clone(), alice.device);
    let confirm = Command::Confirm { user, device, seq: Seq(5), read: false, hidden: false };
    fake.apply(direct(), &confirm);
    let (_talk, before, _) = Talk::resume(&parts, &alice, "").await;
    assert_eq!(before, Vec::<Value>::new());
}

#[tokio::test(start_paused = true)]
async fn a_group_tells_how_many_have_it() {
    let (fake, parts, alice, bob) = people();
    let carol = fake.join("carol", 3);
    let team = GroupId::parse("team").expect("legal");
    let id = ConversationId::group(&team);
    let members = [bob.user.clone(), carol.user.clone()].into();
    let (name, owner, history) = (String::new(), alice.user.clone(), History::SinceJoin);
    fake.apply(id, &chat::Command::CreateGroup { group: team, name, owner, members, history });
    let mut sender = Talk::begin(&parts, &alice).await;
    let mut item = to_bob("g1");
    item["groupId"] = json!("team");
    item["receiverId"] = Value::Null;
    sender.payload(json!([item])).await;
    let answer = sender.items().await.remove(0);
    assert_eq!((&answer["groupId"], &answer["deliveredCount"]), (&json!("team"), &json!(0)));
    let confirm = |who: &Identity| {
        let (user, device) = (who.user.clone(), who.device);
        fake.apply(
            id,
            &chat::Command::Confirm { user, device, seq: chat::Seq(1), read: false, hidden: false },
        );
    };
    confirm(&bob);
    let status = sender.items().await.remove(0);
    assert_eq!((&status["delivered"], &status["deliveredCount"]), (&json!(false), &json!(1)));
    confirm(&carol);
    let status = sender.items().await.remove(0);
    assert_eq!((&status["delivered"], &status["deliveredCount"]), (&json!(true), &json!(2)));
}

#[tokio::test(start_paused = true)]
async fn a_confirmation_beyond_the_end_is_refused() {
    let (fake, parts, alice, bob) = people();
    let mut receiver = Talk::begin(&parts, &bob).await;
    fake.say(&alice, "bob", "m1");
    receiver.items().await;
    let id = ConversationId::direct(&user("alice"), &user("bob")).to_string();
    receiver.payload(json!([{ "conversationId": id, "sequence": 9, "read": true }])).await;
    let refused = receiver.items().await.remove(0);
    assert_eq!(
        (&refused["sequence"], &refused["error"]["code"]),
        (&json!(9), &json!("beyond_end"))
    );
}

#[tokio::test(start_paused = true)]
async fn malformed_text_is_told_and_the_link_lives() {
    let (_fake, parts, alice, _bob) = people();
    let mut sender = Talk::begin(&parts, &alice).await;
    for frame in ["{", "[]", "{\"payload\":7}", "{}"] {
        sender.client.write(Bytes::from_static(frame.as_bytes())).await;
        let told = sender.next().await;
        assert_eq!(told["error"]["code"], "invalid_request", "{told}");
    }
    sender.payload(json!([to_bob("m1")])).await;
    assert_eq!(sender.items().await[0]["receivedServer"], true);

    // Who speaks is heard, also where the rest of the first frame is wrong.
    let client = link(&parts, Encoding::Text, None, &CancellationToken::new());
    let mut hasty = Talk { client, connection_id: String::new() };
    hasty.write(&json!({ "token": token(&parts, &alice), "payload": 7 })).await;
    assert!(hasty.next().await["connection_id"].is_string());
    assert_eq!(hasty.next().await["error"]["field"], "payload");
}

#[tokio::test(start_paused = true)]
async fn a_wrong_token_is_told_and_closes() {
    let (_fake, parts, alice, _bob) = people();
    let mut client = link(&parts, Encoding::Text, None, &CancellationToken::new());
    client.write(Bytes::from_static(b"{\"token\":\"nonsense\"}")).await;
    let told: Value = serde_json::from_slice(&client.frame().await).expect("JSON");
    assert_eq!(told["error"]["code"], "unauthenticated");
    assert_eq!(client.closed().await, 4401);

    let stranger = Identity { user: alice.user, device: DeviceId(99) };
    let bearer = Some(token(&parts, &stranger));
    let mut client = link(&parts, Encoding::Text, bearer, &CancellationToken::new());
    assert_eq!(client.closed().await, 4401);
}

fn direct() -> ConversationId {
    ConversationId::direct(&user("alice"), &user("bob"))
}

/// Somebody's device has everything up to there, and its user has read it.
fn read(fake: &Fake, who: &Identity, seq: u64) {
    let (user, device, seq) = (who.user.clone(), who.device, Seq(seq));
    fake.apply(direct(), &Command::Confirm { user, device, seq, read: true, hidden: false });
}

/// Alice has said so much, on a device that has all of it.
fn said(fake: &Fake, alice: &Identity, count: u64) {
    for number in 1..=count {
        fake.say(alice, "bob", &format!("a{number}"));
    }
    read(fake, alice, count);
}

/// Takes statuses until there are `count`, each of another message that was read. Other items are given to `other` with the
/// number of statuses before them.
async fn statuses(talk: &mut Talk, count: usize, mut other: impl FnMut(Value, usize)) {
    let mut told = BTreeSet::new();
    while told.len() < count {
        let items = talk.items().await;
        assert!(items.len() <= READ_PER_TURN, "no frame is larger than what a turn reads");
        for item in items {
            match item["read"] == true {
                true => assert!(told.insert(item["sequence"].as_u64()), "told twice: {item}"),
                false => other(item, told.len()),
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_step_is_told_for_each_message_that_it_covers_and_nobody_waits_for_that() {
    const MANY: u64 = 4000;
    let (fake, parts, alice, bob) = people();
    said(&fake, &alice, MANY);
    let mut sender = Talk::begin(&parts, &alice).await;
    read(&fake, &bob, MANY);
    assert_eq!(sender.items().await.len(), READ_PER_TURN);
    sender.payload(json!([to_bob("later")])).await;
    let mut answered = None;
    let rest = MANY as usize - READ_PER_TURN;
    let answer = |item: Value, after| {
        assert_eq!((&item["messageId"], &item["sequence"]), (&json!("later"), &json!(MANY + 1)));
        answered = Some(after);
    };
    statuses(&mut sender, rest, answer).await;
    assert!(answered.is_some_and(|after| after < rest), "answered after {answered:?} of {rest}");
}

#[tokio::test(start_paused = true)]
async fn a_step_over_messages_of_others_costs_no_look_at_all_members() {
    let (fake, parts, alice, bob) = people();
    said(&fake, &alice, 1);
    let mut receiver = Talk::begin(&parts, &bob).await;
    receiver.next().await;
    let mut looks = Vec::new();
    for seq in 2..=4 {
        fake.say(&alice, "bob", &format!("a{seq}"));
        read(&fake, &alice, seq);
        assert_eq!(receiver.items().await[0]["sequence"], seq);
        tokio::time::sleep(Duration::from_millis(1)).await;
        looks.push(fake.conversations_read.swap(0, Ordering::Relaxed));
    }
    assert_eq!(looks[1..], [0, 0], "but for the first, to learn how far everybody is");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_told_of_own_messages_that_are_hidden_since_their_sender_left_and_came_back() {
    let (fake, parts, alice, bob) = people();
    let group = GroupId::parse("team").expect("legal");
    let (id, members) = (ConversationId::group(&group), BTreeSet::from([alice.user.clone()]));
    let (name, owner, history) = (String::new(), bob.user.clone(), History::SinceJoin);
    fake.apply(id, &Command::CreateGroup { group, name, owner, members: members.clone(), history });
    fake.say_in(id, &alice, None, "before");
    fake.apply(id, &Command::RemoveMember { by: bob.user.clone(), member: alice.user.clone() });
    fake.apply(id, &Command::AddMembers { by: bob.user.clone(), members });
    let seq = fake.say_in(id, &alice, None, "after");
    let (mut sender, ..) = Talk::resume(&parts, &alice, "").await;
    let (user, device) = (bob.user.clone(), bob.device);
    fake.apply(id, &Command::Confirm { user, device, seq, read: true, hidden: false });
    let told = sender.items().await;
    assert_eq!(told.iter().map(|item| &item["sequence"]).collect::<Vec<_>>(), [seq.0]);
}

#[tokio::test(start_paused = true)]
async fn steps_whose_hints_found_no_room_are_told_all_the_same_and_once() {
    let (fake, parts, alice, bob) = people();
    let many = HINTS_MAX as u64 + 200;
    said(&fake, &alice, many);
    let mut sender = Talk::begin(&parts, &alice).await;
    // The link has no turn in between.
    (1..=many).for_each(|seq| read(&fake, &bob, seq));
    statuses(&mut sender, HINTS_MAX + 200, |item, _| panic!("nothing but statuses: {item}")).await;
    sender.payload(json!([to_bob("later")])).await;
    assert_eq!(sender.items().await[0]["messageId"], "later");
}

#[tokio::test(start_paused = true)]
async fn who_comes_back_is_told_what_became_of_messages_meanwhile_and_no_more() {
    let (fake, parts, alice, bob) = people();
    said(&fake, &alice, 9);
    read(&fake, &bob, 2);
    let read_up = |told: &[Value]| -> Vec<Value> {
        assert!(told.iter().all(|item| item["read"] == true), "{told:?}");
        told.iter().map(|item| item["sequence"].clone()).collect()
    };
    let (talk, before, given) = Talk::resume(&parts, &alice, "").await;
    assert_eq!(read_up(&before), [1, 2], "nobody knows since when: as they stand");
    drop(talk);
    read(&fake, &bob, 4);
    read(&fake, &bob, 5);
    let (talk, before, next) = Talk::resume(&parts, &alice, &given).await;
    assert_eq!(read_up(&before), [3, 4, 5]);
    drop(talk);
    let (mut talk, before, _) = Talk::resume(&parts, &alice, &next).await;
    assert_eq!(before, Vec::<Value>::new(), "it was told on the link before");
    read(&fake, &bob, 6);
    let told = talk.items().await;
    assert_eq!((told.len(), &told[0]["sequence"]), (1, &json!(6)));
}

#[tokio::test(start_paused = true)]
async fn who_comes_back_without_a_token_is_told_how_the_newest_messages_stand() {
    let (fake, parts, alice, bob) = people();
    let carol = fake.join("carol", 3);
    for number in 1..=300 {
        fake.say(&alice, "bob", &format!("a{number}"));
    }
    read(&fake, &bob, 300);
    fake.say(&bob, "alice", "b301");
    fake.clock.advance(1);
    fake.say(&alice, "carol", "c1");
    let id = ConversationId::direct(&alice.user, &carol.user);
    let (user, device) = (carol.user, carol.device);
    fake.apply(id, &Command::Confirm { user, device, seq: Seq(1), read: false, hidden: false });
    let mut talk = Talk::begin(&parts, &alice).await;
    let missed = talk.next().await;
    assert_eq!(missed["messages"][0]["payload"][0]["messageText"], "b301", "first: {missed}");
    let mut told = Vec::new();
    while told.len() < 64 {
        told.extend(talk.items().await);
    }
    let (to_carol, to_bob): (Vec<&Value>, Vec<&Value>) =
        told.iter().partition(|item| item["receiverId"] == "carol");
    assert_eq!((to_carol.len(), to_bob.len()), (1, 63), "of each conversation the newest 64");
    let state = (&to_carol[0]["delivered"], &to_carol[0]["read"]);
    assert_eq!(state, (&json!(true), &json!(false)));
    let is_read = |item: &&Value| item["read"] == true && item["sequence"].as_u64() > Some(237);
    assert!(to_bob.iter().all(is_read), "{to_bob:?}");
}

#[tokio::test(start_paused = true)]
async fn when_whoever_was_furthest_behind_leaves_senders_hear_what_all_others_have() {
    let (fake, parts, alice, bob) = people();
    let (carol, dave) = (fake.join("carol", 3), fake.join("dave", 4));
    let group = GroupId::parse("team").expect("legal");
    let id = ConversationId::group(&group);
    let members = [&bob, &carol, &dave].map(|who| who.user.clone()).into();
    let (name, owner, history) = (String::new(), alice.user.clone(), History::All);
    fake.apply(id, &Command::CreateGroup { group, name, owner, members, history });
    for text in ["m1", "m2", "m3"] {
        fake.say_in(id, &alice, None, text);
    }
    for (who, seq) in [(&alice, 3), (&bob, 3), (&carol, 2), (&dave, 1)] {
        let (user, device, seq) = (who.user.clone(), who.device, Seq(seq));
        fake.apply(id, &Command::Confirm { user, device, seq, read: true, hidden: false });
    }
    let leaves = |who: &Identity| {
        let (by, member) = (who.user.clone(), who.user.clone());
        fake.apply(id, &Command::RemoveMember { by, member });
    };
    let told = |items: &[Value]| -> Vec<Value> {
        let told = |item: &Value| json!([item["sequence"], item["delivered"], item["read"]]);
        items.iter().map(told).collect()
    };

    let (mut talk, _, _) = Talk::resume(&parts, &alice, "").await;
    leaves(&dave);
    let heard = loop {
        let frame = talk.next().await;
        match frame["payload"].as_array() {
            Some(items) if !items.is_empty() => break told(items),
            _ => {}
        }
    };
    assert_eq!(heard, [json!([2, true, true])], "the first one they had all");
    drop(talk);

    let (talk, _, given) = Talk::resume(&parts, &alice, "").await;
    drop(talk);
    leaves(&carol);
    let (_talk, before, _) = Talk::resume(&parts, &alice, &given).await;
    assert_eq!(told(&before), [json!([3, true, true])], "also when they come back");
}

//! Tests how replicas repair damaged and outdated tables.
//!
//! A bad block loses only the rows in that block, and only on one replica. A replica is sent only
//! the rows that it lacks. The tests need the simulated disks, so they run in virtual time.

use std::time::Duration;

use chat::{ConversationId, MessageIdHash, Seq, UserId};
use proto::keys;
use serde_json::{Value, json};
use store::{Disk as _, MemoryDisk};
use tests::{Cluster, ExternalClient, VirtualNode, advance, holds_after, run_with_seed};

/// The messages per conversation: enough for each conversation to fill several blocks.
const MESSAGES: u64 = 40;

/// The people that Ann writes to.
const PARTNERS: [&str; 3] = ["bob", "cyd", "dee"];

/// Long enough for three replicas to repair each other.
const REPAIR_DELAY: Duration = Duration::from_secs(10);

/// With `SETTINGS`, every node has finished a compaction round after this time. The rows are then
/// in table files, and the Raft logs no longer contain them.
const ROUND_DELAY: Duration = Duration::from_secs(25);
const SETTINGS: &str = "cluster.shards = 1\nstorage.erase_within_seconds = 24";

fn conversation(partner: &str) -> ConversationId {
    let user = |name| UserId::parse(name).expect("a valid name");
    ConversationId::direct(&user("ann"), &user(partner))
}

/// Returns a text of 1 KiB that does not compress well.
fn text(id: &str) -> String {
    let mut state = id.bytes().fold(7_u64, |sum, byte| sum * 31 + u64::from(byte));
    let mut word = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        format!("{state:016x}")
    };
    (0..64).map(|_| word()).collect()
}

async fn send(ann: &ExternalClient, partner: &str, numbers: std::ops::RangeInclusive<u64>) {
    let mut chat = ann.open_chat().await;
    for number in numbers {
        let id = format!("{partner}-{number}");
        chat.send_retrying(chat.message(partner, &id, &text(&id))).await;
    }
    chat.close().await;
}

async fn start(nodes: u64, messages: u64) -> (Cluster, ExternalClient) {
    let cluster = Cluster::builder().nodes(nodes).config(SETTINGS).start().await;
    let ann = cluster.create_user(1, "ann").await;
    for partner in PARTNERS {
        cluster.create_user(1, partner).await;
        send(&ann, partner, 1..=messages).await;
    }
    advance(ROUND_DELAY).await;
    (cluster, ann)
}

fn node(cluster: &Cluster, id: u64) -> &VirtualNode {
    cluster.virtual_node(id).expect("the test runs in virtual time")
}

/// Stops a node, damages one of its rows, and starts it again. The restart ensures that no cache
/// hides the damage.
async fn damage(cluster: &mut Cluster, id: u64, key: &[u8]) {
    cluster.stop_node(id).await;
    node(cluster, id).damage_row(key);
    cluster.start_all().await;
}

/// Asserts that node `id` returns all `count` messages of a conversation, at the first attempt.
async fn assert_history(
    cluster: &Cluster,
    ann: &ExternalClient,
    id: u64,
    partner: &str,
    count: u64,
) {
    let history = ann.via(cluster.plain_address(id)).history(partner).await;
    let texts: Vec<Value> = history.iter().map(|message| message["messageText"].clone()).collect();
    let expected: Vec<Value> =
        (1..=count).map(|n| text(&format!("{partner}-{n}")).into()).collect();
    assert!(texts == expected, "node {id} has {} messages to {partner}", texts.len());
}

async fn assert_repaired(cluster: &Cluster) {
    holds_after(REPAIR_DELAY, "all replicas are readable and equal", async || {
        let rows = |id| node(cluster, id).view().group_rows(1).ok();
        rows(1).is_some() && cluster.node_ids().all(|id| rows(id) == rows(1))
    })
    .await;
    for id in cluster.node_ids() {
        assert!(!cluster.open_tables(id).has_damage());
        assert_eq!(cluster.status(id).await["damaged"], serde_json::json!([]));
    }
}

#[test]
fn read_that_meets_a_bad_block_is_answered_and_the_block_is_repaired() {
    run_with_seed(1, async || {
        let (mut cluster, ann) = start(3, MESSAGES).await;
        damage(&mut cluster, 1, &keys::message(conversation("bob"), Seq(20))).await;
        assert_history(&cluster, &ann, 1, "bob", MESSAGES).await;
        assert!(cluster.open_tables(1).has_damage(), "the read has met the block");
        assert_repaired(&cluster).await;
    });
}

#[test]
fn three_replicas_that_are_damaged_in_different_conversations_repair_each_other() {
    run_with_seed(1, async || {
        let (mut cluster, ann) = start(3, MESSAGES).await;
        for (id, partner) in (1..).zip(PARTNERS) {
            damage(&mut cluster, id, &keys::message(conversation(partner), Seq(20))).await;
        }
        let read = |(id, partner)| assert_history(&cluster, &ann, id, partner, MESSAGES);
        futures::future::join_all((1..).zip(PARTNERS).map(read)).await;
        let write = |partner| send(&ann, partner, MESSAGES + 1..=MESSAGES + 5);
        futures::future::join_all(PARTNERS.map(write)).await;
        assert_repaired(&cluster).await;
    });
}

#[test]
fn replica_that_is_behind_repairs_a_range_that_both_others_have_lost_and_added_to() {
    run_with_seed(1, async || {
        let (mut cluster, ann) = start(3, MESSAGES).await;
        // Pick a row in the index of message ids to damage later. That index is sorted by hash, so
        // the rows of new messages fall between the old ones.
        let ids = |byte| keys::message_ref_range(conversation("bob"), MessageIdHash([byte; 10]));
        let index = store::KeyRange::new(ids(0x80).start, ids(0xff).end);
        let first = cluster.open_tables(1).view(index).and_then(|mut rows| rows.next());
        let (key, _) = first.expect("the disk works").expect("some hash is that high");
        cluster.stop_node(3).await;
        send(&ann, "bob", MESSAGES + 1..=MESSAGES + 10).await;
        advance(ROUND_DELAY).await;
        cluster.stop_all().await;
        for id in [1, 2] {
            node(&cluster, id).damage_row(&key);
            cluster.start_node(id);
            assert!(cluster.open_tables(id).get(&key).is_err());
        }
        advance(REPAIR_DELAY).await;
        cluster.start_all().await;
        advance(REPAIR_DELAY).await;
        assert_repaired(&cluster).await;
        assert_history(&cluster, &ann, 3, "bob", MESSAGES + 10).await;
    });
}

#[test]
fn sends_that_need_a_lost_row_on_each_replica_succeed() {
    run_with_seed(1, async || {
        let (mut cluster, ann) = start(3, MESSAGES).await;
        cluster.stop_all().await;
        for (id, partner) in (1..).zip(PARTNERS) {
            // Mark the conversation's head (its summary row) as lost instead of flipping a bit.
            // Each node must lose a different head. But several heads share a block, so a flipped
            // bit would destroy the same heads on every node.
            let head = store::KeyRange::with_prefix(&keys::head(conversation(partner)));
            cluster.open_tables(id).mark_lost(&head).expect("the disk works");
        }
        cluster.start_all().await;
        let write = |partner| send(&ann, partner, MESSAGES + 1..=MESSAGES + 3);
        futures::future::join_all(PARTNERS.map(write)).await;
        assert_repaired(&cluster).await;
        assert_history(&cluster, &ann, 2, "cyd", MESSAGES + 3).await;
    });
}

#[test]
fn node_starts_and_is_repaired_although_replaying_its_log_meets_a_bad_block() {
    run_with_seed(1, async || {
        let (mut cluster, ann) = start(3, MESSAGES).await;
        send(&ann, "bob", MESSAGES + 1..=MESSAGES + 3).await;
        advance(Duration::from_secs(2)).await;
        cluster.kill(2);
        node(&cluster, 2).damage_row(&keys::head(conversation("bob")));
        cluster.start_all().await;
        assert_history(&cluster, &ann, 2, "bob", MESSAGES + 3).await;
        assert_repaired(&cluster).await;
    });
}

#[test]
fn deleted_text_does_not_come_back_when_the_deletion_is_lost() {
    run_with_seed(1, async || {
        let (mut cluster, ann) = start(3, MESSAGES).await;
        let message = &ann.history("bob").await[19];
        let path = format!("/v1/messages/{}", tests::str_field(message, "canonicalId"));
        ann.request_ok("DELETE", &path, None).await;
        advance(Duration::from_secs(2)).await;
        // An older table file still has the text of the deleted message. The text must not reappear
        // when the newer row is damaged.
        damage(&mut cluster, 1, &keys::message(conversation("bob"), Seq(20))).await;
        for _ in 0..2 {
            let history = json!(ann.history("bob").await).to_string();
            assert!(history.contains(&text("bob-21")) && !history.contains(&text("bob-20")));
            assert_repaired(&cluster).await;
        }
    });
}

#[test]
fn single_node_serves_all_other_rows_and_says_what_is_unreadable() {
    run_with_seed(1, async || {
        let (mut cluster, ann) = start(1, MESSAGES).await;
        let bob = conversation("bob");
        damage(&mut cluster, 1, &keys::message(bob, Seq(20))).await;
        for _restart in 0..2 {
            let problem = ann.rest().refused("GET /messages/bob", Value::Null).await;
            assert_eq!(
                (&problem["code"], &problem["retryable"]),
                (&json!("unavailable"), &json!(true))
            );
            advance(Duration::from_secs(1)).await;
            let report = cluster.status(1).await["damaged"].to_string();
            assert!(report.contains(&format!("slot {}", bob.slot())), "{report}");
            assert!(report.contains("synod restore"), "{report}");
            assert_history(&cluster, &ann, 1, "cyd", MESSAGES).await;
            ann.rest().get("/messages/bob?limit=5").await;
            cluster.stop_node(1).await;
            cluster.start_all().await;
        }

        // A command that needs a lost row is refused, and does not block other commands.
        cluster.stop_node(1).await;
        let head = store::KeyRange::with_prefix(&keys::head(bob));
        cluster.open_tables(1).mark_lost(&head).expect("the disk works");
        cluster.start_all().await;
        let to_bob = json!({ "receiverId": "bob", "messageId": "late", "messageText": "hello" });
        assert_eq!(ann.rest().refusal_code("POST /v1/messages", to_bob).await, "unavailable");
        send(&ann, "cyd", MESSAGES + 1..=MESSAGES + 2).await;
        assert_history(&cluster, &ann, 1, "cyd", MESSAGES + 2).await;
    });
}

#[test]
fn single_node_lists_the_conversations_of_users_who_have_lost_nothing() {
    run_with_seed(1, async || {
        let (mut cluster, ann) = start(1, 1).await;
        let eve = cluster.create_user(1, "eve").await;
        send(&eve, "dee", 1..=1).await;
        send(&ann, "bob", 2..=2).await;
        cluster.stop_node(1).await;
        let slot = conversation("bob").slot();
        let lost = keys::slot_range(slot, slot + 1).into();
        cluster.open_tables(1).mark_lost(&lost).expect("the disk works");
        cluster.start_all().await;
        advance(Duration::from_secs(2)).await;
        let list = eve.rest().get("/v1/conversations").await.to_string();
        assert!(list.contains("dee"), "{list}");
    });
}

fn replace_files(disk: &MemoryDisk, source: &MemoryDisk) {
    for name in disk.list().expect("the disk works") {
        disk.remove(&name).expect("the file exists");
    }
    disk.sync_dir().expect("the disk works");
    for name in source.list().expect("the disk works") {
        disk.put(&name, source.contents(&name).expect("the file exists"));
    }
}

#[test]
fn node_with_older_tables_fetches_what_it_lacks() {
    run_with_seed(1, async || {
        let (mut cluster, ann) = start(3, MESSAGES).await;
        let older = node(&cluster, 3).table_files.copy();
        send(&ann, "bob", MESSAGES + 1..=MESSAGES + 5).await;
        advance(ROUND_DELAY).await;
        cluster.stop_node(3).await;
        replace_files(&node(&cluster, 3).table_files, &older);
        cluster.start_all().await;
        assert_history(&cluster, &ann, 3, "bob", MESSAGES + 5).await;
        assert_repaired(&cluster).await;
    });
}

#[test]
fn node_that_missed_a_few_messages_writes_little_whatever_is_stored() {
    for stored in [MESSAGES, 10 * MESSAGES] {
        run_with_seed(1, async move || {
            let (mut cluster, ann) = start(3, stored).await;
            cluster.stop_node(3).await;
            for partner in PARTNERS {
                send(&ann, partner, stored + 1..=stored + 2).await;
            }
            advance(ROUND_DELAY).await;
            let files = node(&cluster, 3).table_files.clone();
            files.take_traffic();
            cluster.start_all().await;
            assert_history(&cluster, &ann, 3, "dee", stored + 2).await;
            // The node must write much less than it stores. For comparison, the messages of the
            // larger run (`10 * MESSAGES`) take 700 KB.
            let traffic = files.take_traffic();
            assert!(traffic.written_bytes < 150 << 10, "{traffic:?} with {} stored", files.used());
            assert_repaired(&cluster).await;
        });
    }
}

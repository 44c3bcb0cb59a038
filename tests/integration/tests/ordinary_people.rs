//! Counts the storage writes and reads that typical users cause. Each user has 20 conversations,
//! writes a few messages, and pauses for minutes.
//!
//! `cargo xtask perf people` measures the same in real time.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proto::keys::{self, Key};
use serde_json::json;
use store::tables::{Direction, KeyRange, file_reads_of_this_thread};
use tests::{Cluster, advance, run_with_seed};

/// The number of users. Each of them has a conversation with every other user.
const PEOPLE: usize = 21;
const BURST: usize = 3;
const ROUNDS: usize = 2;
const PAUSE: Duration = Duration::from_secs(150);

/// What the only node of a cluster has stored and read so far.
struct Counts {
    /// The number of log entries. Each command has its own entry, unless commands run concurrently.
    log_entries: u64,
    rows: BTreeMap<Bytes, Bytes>,
}

impl Counts {
    async fn read(cluster: &Cluster) -> Self {
        let shards = cluster.raft_groups().await.into_iter().filter(|group| group.slots.is_some());
        let slots = keys::slot_range(0, chat::SLOTS);
        let range = KeyRange::new(slots.start, slots.end);
        let rows = cluster.open_tables(1).scan(range, Direction::Ascending, usize::MAX);
        Self {
            log_entries: shards.filter_map(|shard| shard.applied).sum(),
            rows: rows.expect("the tables are readable").into_iter().collect(),
        }
    }
}

#[test]
fn message_costs_one_command_and_its_receipt_another_and_no_list_is_written() {
    run_with_seed(1, count_costs);
}

async fn count_costs() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let name = |number: usize| format!("p{}", number % PEOPLE);
    for number in 0..PEOPLE {
        backend.provision(&name(number)).await;
    }
    let write = async |from: usize, to: usize, id: &str| {
        let message = json!({ "receiverId": name(to), "messageId": id, "messageText": "Hello" });
        backend.as_user(&name(from)).ok("POST /v1/messages", message).await
    };
    for from in 0..PEOPLE {
        for to in from + 1..PEOPLE {
            write(from, to, "first").await;
        }
    }
    advance(Duration::from_secs(1)).await;
    let before = Counts::read(&cluster).await;
    let file_reads_before = file_reads_of_this_thread();

    for round in 0..ROUNDS {
        for from in 0..PEOPLE {
            let to = from + 1 + round;
            backend.as_user(&name(from)).get("/v1/conversations").await;
            let mut sent = json!(null);
            for number in 0..BURST {
                sent = write(from, to, &format!("m{number}")).await;
            }
            let id = sent["conversationId"].as_str().expect("an id");
            let read = json!({ "sequence": sent["sequence"] });
            backend.as_user(&name(to)).ok(&format!("PUT /v1/conversations/{id}/read"), read).await;
        }
        advance(PAUSE).await;
    }

    let file_reads = file_reads_of_this_thread() - file_reads_before;
    let after = Counts::read(&cluster).await;
    let bursts = ROUNDS * PEOPLE;
    assert_eq!(after.log_entries - before.log_entries, (bursts * (BURST + 1)) as u64);
    let written = after.rows.iter().filter(|(key, value)| before.rows.get(*key) != Some(value));
    let written = Vec::from_iter(written.map(|(key, _)| keys::parse(key).expect("a valid key")));
    assert!(!written.iter().any(|key| matches!(key, Key::ListEntry(..) | Key::ListHead(_))));
    // Each message may write two rows. Each burst of messages may write five more: the
    // conversation's head (its summary row), a block of the index of unread messages, the sender's
    // state, a cursor and the storage usage.
    assert!(written.len() <= bursts * (2 * BURST + 5), "{} rows", written.len());
    assert!(file_reads <= (bursts * BURST) as u64, "{file_reads} reads of table files");
}

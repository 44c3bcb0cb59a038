//! Tests the guarantees of virtual time on which the other tests rely: the same seed reproduces a
//! run, and no panic goes unnoticed.

use std::sync::mpsc;
use std::time::Duration;

use serde_json::{Value, json};
use tests::{Cluster, advance, now_ms, run_with_seed};

/// Runs a scenario with an upload, a killed node and a search, using `seed`. Returns the ids, times
/// and Raft states that result, so that two runs can be compared.
fn transcript(seed: u64) -> Value {
    let (sender, receiver) = mpsc::channel();
    run_with_seed(seed, async move || {
        let mut cluster = Cluster::start().await;
        let ann = cluster.create_user(1, "ann").await;
        let file = ann.upload("text/plain", b"notes").await;
        let mut chat = ann.open_chat().await;
        cluster.kill(2);
        let ack = chat.send_retrying(chat.message("ann", "m1", "hello")).await;
        cluster.start_all().await;
        let found = ann.rest().get("/v1/search?q=hello").await;
        let shards = cluster.status(2).await["shards"].take();
        sender.send(json!([ann.device, file, ack, found, shards, now_ms()])).expect("open");
    });
    receiver.recv().expect("the run has ended")
}

#[test]
fn a_seed_repeats_its_run_and_another_seed_does_not() {
    let first = transcript(1);
    assert_ne!(transcript(2), first);
    assert_eq!(transcript(1), first);
}

#[test]
#[should_panic(expected = "a task has panicked")]
fn the_panic_of_a_detached_task_fails_the_test() {
    run_with_seed(1, async || {
        tokio::spawn(async { panic!("nobody awaits this") });
        advance(Duration::from_millis(1)).await;
    });
}

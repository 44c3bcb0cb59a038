//! Tests `synod import` with the default settings.

use serde_json::{Value, json};
use tests::{payload_items, wait_until};

use crate::api::{create_api_key, start_default_cluster};
use crate::synod::TestHome;

/// Returns a message to the group `team`, sent `number` seconds after the start of 2015. Every
/// 500th message is a reply to the first one.
fn message(number: u64) -> Value {
    let sender = ["ann", "bob", "guest"][number as usize % 3];
    json!({
        "type": "message",
        "senderId": sender,
        "groupId": "team",
        "messageId": number.to_string(),
        "timestamp": proto::time::rfc3339(chat::Timestamp(1_420_070_400_000 + number * 1000)),
        "messageText": format!("text {number}"),
        "replyTo": number.is_multiple_of(500).then_some("1"),
    })
}

fn ndjson(lines: &[Value]) -> String {
    lines.iter().map(|line| format!("{line}\n")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn import_survives_the_death_of_a_node_and_stores_nothing_twice() {
    // Enough messages for three requests. When the import is resumed, the lines of the first
    // request are already stored, those of the second are partly stored, and those of the third are
    // not stored at all.
    const MESSAGES: u64 = 2500;
    let home = TestHome::new();
    let (mut cluster, [api, ..]) = start_default_cluster::<3>(&home);
    cluster.wait_for_voters(3);
    let backend = api.with_token(&create_api_key(&cluster, "backend", &[]));
    let mut lines =
        Vec::from(["ann", "bob", "guest"].map(|id| json!({ "type": "user", "userId": id })));
    lines.push(
        json!({ "type": "group", "groupId": "team", "name": "Team", "members": ["bob", "ann"] }),
    );
    lines.extend((1..=MESSAGES).map(message));
    let file = home.dir.path().join("history.jsonl");
    std::fs::write(&file, ndjson(&lines)).expect("writable");
    let args = ["import", file.to_str().expect("UTF-8")];
    // Import the first lines, as if an earlier run had been interrupted. Then kill a node, so that
    // the next run starts during an election.
    let first_lines = ndjson(&lines[..1504]);
    wait_until("the first lines are imported", async || {
        let response = backend.send("POST /v1/admin/import", &[], first_lines.as_bytes()).await;
        response.json()["skipped"] == 1504
    })
    .await;
    cluster.kill(2);
    let resumed = cluster.run_ok(&args);
    assert_eq!(
        resumed["messages"].as_u64().zip(resumed["skipped"].as_u64()).map(|(a, b)| a + b),
        Some(MESSAGES + 4)
    );
    let again = cluster.run_ok(&args);
    assert_eq!((&again["messages"], &again["skipped"]), (&json!(0), &json!(MESSAGES + 4)));

    let listed = backend.as_user("ann").get("/v1/conversations").await["conversations"][0].take();
    assert_eq!((&listed["lastSequence"], &listed["unread"]), (&json!(MESSAGES), &json!(0)));
    let first = payload_items(&backend.as_user("ann").get("/messages/team?limit=2").await);
    assert_eq!(
        (&first[0]["serverTimestamp"], &first[0]["replyCount"]),
        (&json!("2015-01-01T00:00:01.000Z"), &json!(5))
    );
    assert_eq!((&first[1]["senderId"], &first[1]["read"]), (&json!("guest"), &json!(true)));
    assert_eq!(listed["lastMessage"]["replyTo"], first[0]["canonicalId"]);
    assert_eq!(
        backend.get("/v1/admin/groups/team").await["members"][1],
        json!({ "userId": "bob", "role": "owner" })
    );

    // Import a later export, in which bob has left and a message was edited. After that, importing
    // the earlier export again must be refused, because it would readmit bob.
    let later = home.dir.path().join("later.jsonl");
    lines[3]["members"] = json!(["ann"]);
    lines[4]["messageText"] = json!("edited");
    std::fs::write(&later, ndjson(&lines[..5])).expect("writable");
    let report = cluster.run_ok(&["import", later.to_str().expect("UTF-8")]);
    assert_eq!(report["changedLines"], json!([{ "line": 5, "field": "messageText" }]));
    assert_eq!(backend.get("/v1/admin/groups/team").await["memberCount"], 1);
    let refused = cluster.run_plain(&args);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("line 4: bob would rejoin team"),
        "{refused:?}"
    );
    cluster.run_ok(&[args[0], args[1], "--force-members"]);
    assert_eq!(backend.get("/v1/admin/groups/team").await["memberCount"], 2);

    // Line numbers count from the start of the file, not of a request.
    let file = home.dir.path().join("bad.jsonl");
    std::fs::write(&file, "\n".repeat(1200) + "{").expect("writable");
    let refused = cluster.run_plain(&["import", file.to_str().expect("UTF-8")]);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("line 1201: the line is not valid JSON"),
        "{refused:?}"
    );
}

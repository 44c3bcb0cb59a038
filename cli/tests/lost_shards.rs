//! Tests the permanent loss of three of six nodes, with the default settings.
//!
//! `synod shard repair` restarts the shards of the lost nodes in the running cluster. If the lost
//! nodes return, they must not be able to start a second history from their old copies of those
//! shards.

use api_types::cluster::ShardInfo;
use harness::Polling;
use serde_json::{Value, json};
use tests::{RestClient, name_in, payload_items, wait_until};

use crate::api::{create_api_key, start_default_cluster};
use crate::node_clients::TestCluster;
use crate::remote_shards::wait_until_balanced;
use crate::synod::{TestHome, eventually, stderr, stdout};

async fn post(user: &RestClient, group: &str, text: &str) -> Value {
    user.ok("POST /v1/messages", message(group, text)).await
}

async fn texts(user: &RestClient, group: &str) -> Vec<Value> {
    let messages = payload_items(&user.get(&format!("/messages/{group}")).await);
    messages.into_iter().map(|mut it| it["messageText"].take()).collect()
}

fn message(group: &str, text: &str) -> Value {
    json!({ "groupId": group, "messageId": text, "messageText": text })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn lost_shards_are_repaired_in_place_and_the_lost_nodes_serve_nothing() {
    let home = TestHome::new();
    let (mut cluster, apis) = start_default_cluster::<6>(&home);
    eventually("group 0 has five voters", || {
        let groups = cluster.get(&["shards"]);
        groups["shards"][0]["voters"].as_array().is_some_and(|voters| voters.len() == 5)
    });
    let shards = wait_until_balanced(&cluster);
    // Run `health`, which also adds every node's address to the context. So far the context lists
    // only node 1, which may be one of the nodes that the test loses.
    eventually("the cluster is healthy", || cluster.try_run(&["health"]).is_some());
    // Choose the nodes to lose: the three voters of one shard. One of them must be the node that
    // does not vote in the metadata group (group 0), so that this group keeps its quorum.
    let meta: Vec<u64> =
        serde_json::from_value(cluster.shards()[0]["voters"].clone()).expect("ids");
    let gone = shards.iter().find(|it| it.voters.iter().any(|node| !meta.contains(node)));
    let gone = gone.expect("every node holds a shard");
    let lost_voters =
        |it: &ShardInfo| it.voters.iter().filter(|id| gone.voters.contains(id)).count();
    let kept = shards.iter().find(|shard| lost_voters(shard) <= 1).expect("such a shard exists");
    let survivor = (1..=6).find(|node| !gone.voters.contains(node)).expect("three survive");
    let backend = apis[survivor as usize - 1].with_token(&create_api_key(&cluster, "backend", &[]));

    let ann = name_in(kept, "ann");
    let late = name_in(gone, "late");
    let dan = name_in(gone, "dan");
    let groups: Vec<String> = shards.iter().map(|shard| name_in(shard, "group")).collect();
    for user in [&ann, &dan] {
        backend.ok(&format!("PUT /v1/admin/users/{user}"), json!({})).await;
    }
    for group in &groups {
        backend
            .as_user(&ann)
            .ok("POST /v1/groups", json!({ "groupId": group, "members": [dan] }))
            .await;
        post(&backend.as_user(&ann), group, "before").await;
    }
    let survivor = survivor.to_string();
    let take_backup = |cluster: &TestCluster<'_>| {
        let args = ["backup", "now", "--addr", &survivor];
        eventually("a backup completes", || cluster.try_run(&args).is_some());
    };
    take_backup(&cluster);
    let shared = name_in(kept, "shared");
    backend.ok(&format!("PUT /v1/admin/users/{late}"), json!({})).await;
    backend
        .as_user(&ann)
        .ok("POST /v1/groups", json!({ "groupId": shared, "members": [late, dan] }))
        .await;
    for group in &groups {
        post(&backend.as_user(&ann), group, "after").await;
    }
    let cursor = backend.ok("GET /v1/admin/events", json!({})).await["cursor"].take();

    gone.voters.iter().for_each(|node| cluster.kill(*node as usize));
    repair(&cluster, &shards, gone);
    let backend = backend.retrying();

    for (shard, group) in shards.iter().zip(&groups) {
        let sequence = post(&backend.as_user(&ann), group, "repaired").await["sequence"].as_u64();
        let texts = texts(&backend.as_user(&dan), group).await;
        let has_all = texts == ["before", "after", "repaired"];
        assert!(has_all || lost_voters(shard) >= 2 && texts == ["before", "repaired"], "{texts:?}");
        assert_eq!(sequence, Some(texts.len() as u64));
    }
    let list = backend.as_user(&dan).ok("GET /v1/conversations", json!({})).await;
    assert!(list.to_string().contains(&shared), "an entry that the backup lacks is added: {list}");
    backend.ok(&format!("GET /v1/admin/users/{late}"), json!({})).await;
    let events = format!("GET /v1/admin/events?cursor={}", cursor.as_str().expect("a cursor"));
    assert_eq!(backend.call(&events, json!({})).await.0, 410);
    eventually("the cluster is healthy", || cluster.try_run(&["health"]).is_some());
    take_backup(&cluster);

    // Run only the removed nodes. They form a quorum of the old shard, and no other node is up to
    // tell them about the repair.
    let survivors: Vec<usize> = (1..=6).filter(|id| !gone.voters.contains(&(*id as u64))).collect();
    survivors.iter().for_each(|node| cluster.kill(*node));
    gone.voters.iter().for_each(|node| cluster.nodes[*node as usize - 1].start(&home, None));
    let old = backend.via(apis[gone.voters[0] as usize - 1].address).as_user(&dan);
    let group = name_in(gone, "group");
    let read = format!("GET /messages/{group}?consistency=local");
    for request in ["POST /v1/messages", &read, "POST /v1/messages"] {
        let body = message(&group, "zombie").to_string();
        let mut response = None;
        wait_until("the removed node answers", async || {
            response = old.try_send(request, &[], body.as_bytes()).await;
            response.is_some()
        })
        .await;
        assert_eq!(response.as_ref().map(|it| it.status), Some(503), "{response:?}");
    }
    survivors.iter().for_each(|node| cluster.nodes[*node - 1].start(&home, None));
    for node in &gone.voters {
        eventually("the removed node stops", || cluster.nodes[*node as usize - 1].has_exited());
    }
    assert_eq!(texts(&backend.as_user(&dan), &group).await.last(), Some(&json!("repaired")));
}

/// Checks the plan, and carries it out.
fn repair(cluster: &TestCluster<'_>, shards: &[ShardInfo], gone: &ShardInfo) {
    let mut lost = gone.voters.clone();
    lost.sort_unstable();
    let mut plan = Value::Null;
    let planned = Polling::TEST.until(&format!("the plan names the lost nodes {lost:?}"), || {
        let output = cluster.run_plain(&["shard", "repair", "--json"]);
        plan = serde_json::from_str(&stdout(&output)).unwrap_or_default();
        let is_complete = plan["lostNodes"] == json!(lost);
        is_complete.then_some(true).ok_or_else(|| format!("{plan} {}", stderr(&output)))
    });
    planned.unwrap_or_else(|error| panic!("{error}\n{}", cluster.run_unchecked(&["health"])));
    for shard in shards {
        let mut planned = plan["shards"].as_array().expect("a list").iter();
        let source = planned.find(|it| it["group"] == shard.group).map(|it| &it["source"]);
        match shard.voters.iter().filter(|node| lost.contains(node)).count() {
            3 => assert_eq!(source, Some(&json!("backup")), "{plan}"),
            count => assert_eq!(source.is_some(), count == 2, "{plan}"),
        }
    }
    let ids: Vec<String> = lost.iter().map(u64::to_string).collect();
    assert!(cluster.try_run(&["shard", "repair", "--remove", &ids[0]]).is_none(), "not all named");
    cluster.run_ok(&["shard", "repair", "--remove", &ids.join(",")]);
}

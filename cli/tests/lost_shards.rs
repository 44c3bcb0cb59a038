//! Three of six nodes are lost for good, on the shipped defaults. `synod shard repair` restarts their
//! shards in the running cluster, and the lost nodes cannot start a second history.

use api_types::cluster::ShardInfo;
use harness::Polling;
use serde_json::{Value, json};

use crate::api::{BackendClient, as_user, start_default_cluster};
use crate::node_clients::TestCluster;
use crate::remote_shards::{name_in, wait_until_balanced};
use crate::synod::{TestHome, eventually, stderr, stdout};

impl BackendClient {
    fn post(&self, user: &str, group: &str, text: &str) -> Value {
        self.ok(Some(user), "POST /v1/messages", message(group, text))
    }

    fn texts(&self, user: &str, group: &str) -> Vec<String> {
        let messages = self.messages(user, &format!("/messages/{group}"));
        messages.iter().map(|it| it["messageText"].as_str().expect("a text").to_owned()).collect()
    }
}

fn message(group: &str, text: &str) -> Value {
    json!({ "groupId": group, "messageId": text, "messageText": text })
}

#[test]
fn lost_shards_are_repaired_in_place_and_the_lost_nodes_serve_nothing() {
    let home = TestHome::new();
    let (mut cluster, apis) = start_default_cluster::<6>(&home);
    eventually("group 0 has five voters", || {
        let groups = cluster.get(&["shards"]);
        groups["shards"][0]["voters"].as_array().is_some_and(|voters| voters.len() == 5)
    });
    let shards = wait_until_balanced(&cluster);
    // `health` adds every node to the context. So far it has only node 1, which may be among the lost.
    eventually("the cluster is healthy", || cluster.try_run(&["health"]).is_some());
    // With the node that does not vote in group 0 among the lost, that group keeps its quorum.
    let meta: Vec<u64> =
        serde_json::from_value(cluster.shards()[0]["voters"].clone()).expect("ids");
    let gone = shards.iter().find(|it| it.voters.iter().any(|node| !meta.contains(node)));
    let gone = gone.expect("every node holds a shard");
    let lost_voters =
        |it: &ShardInfo| it.voters.iter().filter(|id| gone.voters.contains(id)).count();
    let kept = shards.iter().find(|shard| lost_voters(shard) <= 1).expect("such a shard exists");
    let survivor = (1..=6).find(|node| !gone.voters.contains(node)).expect("three survive");
    let backend = BackendClient::new(&cluster, apis[survivor as usize - 1]);

    let ann = name_in(kept, "ann");
    let late = name_in(gone, "late");
    let dan = name_in(gone, "dan");
    let groups: Vec<String> = shards.iter().map(|shard| name_in(shard, "group")).collect();
    for user in [&ann, &dan] {
        backend.ok(None, &format!("PUT /v1/admin/users/{user}"), json!({}));
    }
    for group in &groups {
        backend.ok(Some(&ann), "POST /v1/groups", json!({ "groupId": group, "members": [dan] }));
        backend.post(&ann, group, "before");
    }
    let survivor = survivor.to_string();
    let take_backup = |cluster: &TestCluster<'_>| {
        let args = ["backup", "now", "--addr", &survivor];
        eventually("a backup completes", || cluster.try_run(&args).is_some());
    };
    take_backup(&cluster);
    let shared = name_in(kept, "shared");
    backend.ok(None, &format!("PUT /v1/admin/users/{late}"), json!({}));
    backend.ok(Some(&ann), "POST /v1/groups", json!({ "groupId": shared, "members": [late, dan] }));
    groups.iter().for_each(|group| drop(backend.post(&ann, group, "after")));
    let cursor = backend.ok(None, "GET /v1/admin/events", json!({}))["cursor"].take();

    gone.voters.iter().for_each(|node| cluster.kill(*node as usize));
    repair(&cluster, &shards, gone);

    for (shard, group) in shards.iter().zip(&groups) {
        let sequence = backend.post(&ann, group, "repaired")["sequence"].as_u64();
        let texts = backend.texts(&dan, group);
        let has_all = texts == ["before", "after", "repaired"];
        assert!(has_all || lost_voters(shard) >= 2 && texts == ["before", "repaired"], "{texts:?}");
        assert_eq!(sequence, Some(texts.len() as u64));
    }
    let list = backend.ok(Some(&dan), "GET /v1/conversations", json!({}));
    assert!(list.to_string().contains(&shared), "an entry that the backup lacks is added: {list}");
    backend.ok(None, &format!("GET /v1/admin/users/{late}"), json!({}));
    let events = format!("GET /v1/admin/events?cursor={}", cursor.as_str().expect("a cursor"));
    assert_eq!(backend.call(None, &events, json!({})).0, 410);
    eventually("the cluster is healthy", || cluster.try_run(&["health"]).is_some());
    take_backup(&cluster);

    // Alone, the removed nodes are a quorum of the old shard, and nobody tells them of the repair.
    let survivors: Vec<usize> = (1..=6).filter(|id| !gone.voters.contains(&(*id as u64))).collect();
    survivors.iter().for_each(|node| cluster.kill(*node));
    gone.voters.iter().for_each(|node| cluster.nodes[*node as usize - 1].start(&home, None));
    let old = apis[gone.voters[0] as usize - 1];
    let token = as_user(&backend.key, &dan);
    let group = name_in(gone, "group");
    let read = format!("GET /messages/{group}?consistency=local");
    for request in ["POST /v1/messages", &read, "POST /v1/messages"] {
        let body = message(&group, "zombie").to_string();
        let mut response = None;
        eventually("the removed node answers", || {
            response = backend.runtime.block_on(old.try_call(request, &token, &body));
            response.is_some()
        });
        assert_eq!(response.as_ref().map(|(status, _)| *status), Some(503), "{response:?}");
    }
    survivors.iter().for_each(|node| cluster.nodes[*node - 1].start(&home, None));
    for node in &gone.voters {
        eventually("the removed node stops", || cluster.nodes[*node as usize - 1].has_exited());
    }
    assert_eq!(backend.texts(&dan, &group).last().map(String::as_str), Some("repaired"));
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

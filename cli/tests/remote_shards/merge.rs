//! The last step of the test: every replica of one shard is lost, and `recover merge` builds a new
//! cluster from the other nodes and a backup.

use api_types::cluster::ShardInfo;
use chat::{ConversationId, GroupId};
use serde_json::{Value, json};

use super::{NODES, User, elements, has_message, name_in, shard_of};
use crate::api::RestClient;
use crate::node_clients::{TestCluster, TestNode};
use crate::ports::free;
use crate::synod::{TestHome, eventually, stderr, stdout};

const LIST: &str = "GET /v1/conversations";

/// Loses the voters of the shard of `slot`, of which one may be down already.
pub(super) async fn lose_a_shard_and_merge(
    gateway: &User,
    home: &TestHome,
    cluster: &mut TestCluster<'_>,
    shards: &[ShardInfo],
    slot: u16,
) {
    let lost = shard_of(shards, slot);
    let lost_voters =
        |shard: &ShardInfo| shard.voters.iter().filter(|id| lost.voters.contains(id)).count();
    // With two surviving voters, one has every acknowledged write.
    let kept = shards.iter().find(|shard| lost_voters(shard) <= 1).expect("such a shard exists");
    let [dan, old, gone] = ["dan", "old", "gone"].map(|prefix| name_in(lost, prefix));
    let [eve, current, late] = ["eve", "current", "late"].map(|prefix| name_in(kept, prefix));
    let dan = Box::pin(User::sign_up(&dan, gateway.api, gateway.config.clone())).await;
    let eve = Box::pin(User::sign_up(&eve, gateway.api, gateway.config.clone())).await;
    let create = |group: &str| json!({ "groupId": group, "members": [dan.name] });
    for group in [&old, &current] {
        eve.ok("POST /v1/groups", create(group)).await;
        send(&eve, group, "before").await;
    }
    let backup = take_backup(cluster);
    for group in [&gone, &late] {
        eve.ok("POST /v1/groups", create(group)).await;
    }
    for group in [&old, &current, &late] {
        send(&eve, group, "after").await;
    }
    eve.poll(LIST, |list| listed_groups(list).len() == 4).await;

    (1..=NODES).for_each(|node| cluster.kill(node));
    let survivors = (1..).zip(&cluster.nodes).filter(|(id, _)| !lost.voters.contains(id));
    let survivors: Vec<&str> = survivors.map(|(_, node)| node.config_path()).collect();
    let plan = recover(home, &["plan"], "--config", &survivors);
    let expected = shards.iter().filter(|shard| lost_voters(shard) == shard.voters.len());
    let expected: Vec<_> = expected.map(|shard| shard.group).collect();
    assert_eq!(plan["shardsWithoutSurvivor"], json!(expected), "{plan}");

    let api = RestClient { node: free(), host: 1 };
    let sections = format!("plain = \"{}\"\n[storage]\nsegment_bytes = 2097152\n", api.node);
    let mut node = TestNode::with_defaults(home, NODES + 1, &sections);
    // Naming the backup leaves out the log archive, which may have the later writes by now.
    let source = ["merge", "--from", backup.dir.as_str(), "--backup", backup.id.as_str()];
    let target = ["--config", node.config_path(), "--cluster", "merged"];
    let merged = recover(home, &[&source[..], &target].concat(), "--survivor", &survivors);
    let from_backup = json!({ "shard": lost.group, "from": ["backup"] });
    assert!(elements(&merged["shards"]).any(|shard| *shard == from_backup), "{merged}");
    assert_eq!(merged["suspendedUsers"], json!([]), "every account is in the backup");
    node.start(home, None);
    node.wait_until_serving();
    cluster.nodes.push(node);

    for user in [&dan, &eve] {
        let user = Box::pin(User::sign_in(&user.name, api, user.config.clone())).await;
        Box::pin(check_merged_groups(&user, [&current, &late, &old])).await;
    }
}

/// `current` and `late` are in a surviving shard, and `old` is in one from the backup. Only `late`
/// was created after the backup.
async fn check_merged_groups(user: &User, [current, late, old]: [&str; 3]) {
    let list = user.ok(LIST, json!({})).await;
    assert_eq!(listed_groups(&list), [current, late, old], "{}: {list}", user.name);
    for (group, before, after) in [(current, true, true), (late, false, true), (old, true, false)] {
        send(user, group, &user.name).await;
        let id = ConversationId::group(&GroupId::parse(group).expect("a valid name"));
        let page = user.ok(&format!("GET /v1/conversations/{id}/messages"), json!({})).await;
        let found = ["before", "after", user.name.as_str()].map(|text| has_message(&page, text));
        assert_eq!(found, [before, after, true], "{group}: {page}");
    }
}

struct Backup {
    dir: String,
    id: String,
}

/// Takes a backup on node 1, which is a gateway and so survives.
fn take_backup(cluster: &TestCluster<'_>) -> Backup {
    let mut output = Value::Null;
    eventually("a backup completes", || {
        output = cluster.try_run(&["backup", "now", "--addr", "1"]).unwrap_or_default();
        !output.is_null()
    });
    let dir = cluster.nodes[0].data.join("backups").to_str().expect("plain").to_owned();
    Backup { dir, id: output["backup"]["id"].as_str().expect("an id").to_owned() }
}

/// Runs `synod recover` with `args`, and with `option` once for each of `files`.
fn recover(home: &TestHome, args: &[&str], option: &str, files: &[&str]) -> Value {
    let mut args = [&["recover"][..], args, &["--json"]].concat();
    args.extend(files.iter().flat_map(|file| [option, *file]));
    let output = home.run(&args);
    assert!(output.status.success(), "{args:?}: {}", stderr(&output));
    serde_json::from_str(&stdout(&output)).expect("JSON")
}

async fn send(user: &User, group: &str, text: &str) {
    let message = json!({ "groupId": group, "messageId": text, "messageText": text });
    user.ok("POST /v1/messages", message).await;
}

/// Returns the groups of a conversation list, sorted by name.
fn listed_groups(list: &Value) -> Vec<&str> {
    let entries = elements(&list["conversations"]);
    let mut groups: Vec<&str> = entries.filter_map(|entry| entry["groupId"].as_str()).collect();
    groups.sort_unstable();
    groups
}

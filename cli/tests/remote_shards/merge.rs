//! The last step of the test: every replica of one shard is lost, and `recover merge` builds a new
//! cluster from the other nodes and a backup.

use api_types::cluster::ShardInfo;
use chat::{ConversationId, GroupId};
use serde_json::{Value, json};
use tests::{ExternalClient, PASSWORD, RestClient, name_in, payload_items, wait_until};

use super::{NODES, elements};
use crate::node_clients::{TestCluster, TestNode};
use crate::ports::free;
use crate::synod::{TestHome, eventually, stderr, stdout};

const LIST: &str = "/v1/conversations";

/// Simulates the loss of all voters of the shard `lost`, and recovers with `recover merge`.
pub(super) async fn lose_a_shard_and_merge(
    gateway: &RestClient,
    home: &TestHome,
    cluster: &mut TestCluster<'_>,
    shards: &[ShardInfo],
    lost: &ShardInfo,
) {
    let lost_voters =
        |shard: &ShardInfo| shard.voters.iter().filter(|id| lost.voters.contains(id)).count();
    // Pick a shard that loses at most one voter. At least one of its two surviving voters then has
    // every acknowledged write.
    let kept = shards.iter().find(|shard| lost_voters(shard) <= 1).expect("such a shard exists");
    let [dan, old, gone] = ["dan", "old", "gone"].map(|prefix| name_in(lost, prefix));
    let [eve, current, late] = ["eve", "current", "late"].map(|prefix| name_in(kept, prefix));
    ExternalClient::register(gateway.address, &dan).await;
    let owner = ExternalClient::register(gateway.address, &eve).await.rest();
    let create = |group: &str| json!({ "groupId": group, "members": [dan] });
    for group in [&old, &current] {
        owner.ok("POST /v1/groups", create(group)).await;
        send(&owner, group, "before").await;
    }
    let backup = take_backup(cluster);
    for group in [&gone, &late] {
        owner.ok("POST /v1/groups", create(group)).await;
    }
    for group in [&old, &current, &late] {
        send(&owner, group, "after").await;
    }
    wait_until("all groups are listed", async || listed_groups(&owner.get(LIST).await).len() == 4)
        .await;

    (1..=NODES).for_each(|node| cluster.kill(node));
    let survivors = (1..).zip(&cluster.nodes).filter(|(id, _)| !lost.voters.contains(id));
    let survivors: Vec<&str> = survivors.map(|(_, node)| node.config_path()).collect();
    let plan = recover(home, &["plan"], "--config", &survivors);
    let expected = shards.iter().filter(|shard| lost_voters(shard) == shard.voters.len());
    let expected: Vec<_> = expected.map(|shard| shard.group).collect();
    assert_eq!(plan["shardsWithoutSurvivor"], json!(expected), "{plan}");

    let api = RestClient::new(free()).retrying();
    let sections = format!("plain = \"{}\"\n[storage]\nsegment_bytes = 2097152\n", api.address);
    let mut node = TestNode::with_defaults(home, NODES + 1, &sections);
    // Name the backup explicitly, so that the log archive is not used. By now the archive may
    // contain the writes that were made after the backup, and the test expects those to be lost.
    let source = ["merge", "--from", backup.dir.as_str(), "--backup", backup.id.as_str()];
    let target = ["--config", node.config_path(), "--cluster", "merged"];
    let merged = recover(home, &[&source[..], &target].concat(), "--survivor", &survivors);
    let from_backup = json!({ "shard": lost.group, "from": ["backup"] });
    assert!(elements(&merged["shards"]).any(|shard| *shard == from_backup), "{merged}");
    assert_eq!(merged["suspendedUsers"], json!([]), "every account is in the backup");
    node.start(home, None);
    node.wait_until_serving();
    cluster.nodes.push(node);

    for name in [&dan, &eve] {
        let session =
            api.ok("POST /v1/sessions", json!({ "userId": name, "password": PASSWORD })).await;
        let user = api.with_token(session["accessToken"].as_str().expect("a token"));
        let list = user.get(LIST).await;
        assert_eq!(listed_groups(&list), [&current, &late, &old], "{name}: {list}");
        // The groups `current` and `late` are in a shard that survived, while `old` is in the shard
        // that was restored from the backup. Only `late` was created after the backup.
        for (group, before, after) in
            [(&current, true, true), (&late, false, true), (&old, true, false)]
        {
            send(&user, group, name).await;
            let id = ConversationId::group(&GroupId::parse(group).expect("a valid name"));
            let page = payload_items(&user.get(&format!("{LIST}/{id}/messages")).await);
            let has = |text: &str| page.iter().any(|item| item["messageText"] == text);
            assert_eq!(
                ["before", "after", name].map(has),
                [before, after, true],
                "{group}: {page:?}"
            );
        }
    }
}

struct Backup {
    dir: String,
    id: String,
}

/// Takes a backup on node 1. Node 1 does not hold the shard that will be lost, so the node and its
/// backup survive.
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

async fn send(user: &RestClient, group: &str, text: &str) {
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

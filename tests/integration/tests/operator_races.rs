//! Tests what happens when several operators change the cluster config at the same time.

use std::time::Duration;

use serde_json::json;
use tests::{Cluster, advance, cluster_test};

#[cluster_test]
async fn leader_transfer_succeeds_despite_concurrent_config_changes() {
    let cluster = Cluster::start().await;
    let operator = cluster.operator().await;
    let voters = cluster.raft_groups().await.remove(1).voters;
    let changes = async {
        for seconds in 100.. {
            operator.ok("PATCH /v1/cluster/settings", json!({ "repair_after": seconds })).await;
            advance(Duration::from_millis(5)).await;
        }
    };
    let transfers = async {
        for _ in 0..200 {
            let request = json!({ "leader": voters[0] });
            let shard = operator.ok("PATCH /v1/cluster/shards/1", request).await;
            assert_eq!(shard["voters"], json!(voters));
        }
    };
    tokio::select! {
        () = changes => panic!("the settings must keep changing"),
        () = transfers => {}
    }
}

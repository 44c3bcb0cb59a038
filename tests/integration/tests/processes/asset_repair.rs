//! Repair of asset files that are damaged or lost on disk.

use tests::{Cluster, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_or_corrupt_copy_is_repaired_from_peers() {
    let mut cluster = Cluster::builder().nodes(3).config("assets.sweep_seconds = 1").start().await;
    let anna = cluster.create_user(1, "rep-anna").await;
    let content: Vec<u8> = (0..=250).cycle().take(400_000).collect();
    let uri = anna.upload("application/octet-stream", &content).await;
    let file = cluster.asset_file(3, &uri);
    wait_until("every replica gets a copy", async || file.exists()).await;
    let encrypted = std::fs::read(&file).expect("a file");
    assert!(
        !encrypted.windows(100).any(|part| part == &content[1000..1100]),
        "the blob is encrypted at rest"
    );

    // Flip one bit: reads still return the right bytes, and the copy is repaired.
    cluster.stop_node(3).await;
    let mut corrupted = encrypted.clone();
    corrupted[100_000] ^= 1;
    std::fs::write(&file, &corrupted).expect("writable");
    cluster.start_node(3);
    cluster.wait_ready(3).await;
    let via_node_3 = anna.via(cluster.plain_address(3));
    assert!(via_node_3.request("GET", &uri, None).await.body == content);
    wait_until("the corrupt copy is replaced", async || {
        std::fs::read(&file).is_ok_and(|now| now != corrupted)
    })
    .await;

    // Delete the whole directory: the node fetches the blob again.
    cluster.stop_node(3).await;
    std::fs::remove_dir_all(cluster.node_dir(3).join("data/assets")).expect("removed");
    cluster.start_node(3);
    cluster.wait_ready(3).await;
    wait_until("the lost copy is fetched", async || file.exists()).await;
    // Remove the other copies to prove that the repaired one is complete.
    for other in [1, 2] {
        std::fs::remove_file(cluster.asset_file(other, &uri)).expect("the blob exists");
    }
    let alone = via_node_3.request("GET", &uri, None).await;
    assert_eq!(alone.status, 200);
    assert!(alone.body == content);
}

//! The files of the search index.

use tests::{Cluster, ExternalClient, payload_items};

async fn assert_message_is_found(client: &ExternalClient) {
    let hits = payload_items(&client.rest().get("/v1/search?q=medlar").await);
    let texts: Vec<_> = hits.iter().map(|message| &message["messageText"]).collect();
    assert_eq!(texts, ["persimmon and medlar"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn index_is_encrypted_and_is_built_again_after_a_restart() {
    let mut cluster = Cluster::builder().nodes(1).start().await;
    let anna = cluster.create_user(1, "anna").await;
    let mut anna_chat = anna.open_chat().await;
    anna_chat.send_text_ok("anna", "m1", "persimmon and medlar").await;
    for number in 2..50 {
        anna_chat.send_text_ok("anna", &format!("m{number}"), "enough to be indexed").await;
    }
    assert_message_is_found(&anna).await;
    cluster.stop_node(1).await;

    let dir = cluster.node_dir(1).join("data/search");
    let mut files = Vec::new();
    for entry in std::fs::read_dir(&dir).expect("the search has written its index") {
        let subdir = entry.expect("a readable directory").path();
        let subdir = std::fs::read_dir(subdir).expect("a directory of blobs");
        files.extend(subdir.map(|file| file.expect("a readable directory").path()));
    }
    assert_eq!(files.len(), 1, "{files:?}");
    for file in &files {
        let bytes = std::fs::read(file).expect("a readable file");
        for word in ["persimmon", "medlar"] {
            let plain = bytes.windows(word.len()).any(|part| part == word.as_bytes());
            assert!(!plain, "{word} is stored as plaintext in {}", file.display());
        }
    }
    cluster.start_node(1);
    cluster.wait_ready(1).await;
    assert_message_is_found(&anna).await;
}

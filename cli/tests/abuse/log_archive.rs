//! Tests what the log archive stores for commands that have no effect, such as refused or repeated
//! sends.

use std::path::Path;

use super::*;

fn file_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| file_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

#[test]
fn log_archive_holds_no_refused_or_repeated_message() {
    const TEXT_BYTES: u64 = 50_000;
    with_target(async |target| {
        let mallory = target.user("mallory").await;
        let archive_bytes = || {
            target.cluster.run_ok(&["backup", "now"]);
            file_bytes(&target.cluster.nodes[0].data.join("backups/log"))
        };
        let before = archive_bytes();
        for (field, to, letter, is_ok) in [
            ("groupId", "missing", "x", false),
            ("receiverId", "mallory", "x", true),
            ("receiverId", "mallory", "y", false),
        ] {
            let text = letter.repeat(TEXT_BYTES as usize);
            let body = json!({ field: to, "messageId": "m", "messageText": text }).to_string();
            for _ in 0..4 {
                let response = target.request("POST /v1/messages", &mallory, body.as_bytes()).await;
                assert_eq!(response.status < 300, is_ok, "{}", response.json());
            }
        }
        assert_eq!((archive_bytes() - before) / TEXT_BYTES, 1, "only the stored message");
    });
}

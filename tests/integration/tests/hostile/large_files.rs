//! Uploads and downloads of a file far larger than the node may buffer, including downloads that
//! stall.

use tests::{Cluster, ExternalClient, with_timeout};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::resource_use::peak_mib;

/// The size of the file. It is several times the allowed memory growth, so passing shows that
/// memory use does not depend on the file size. A 1 GiB file was measured manually.
const FILE_BYTES: usize = 256 << 20;
/// How much peak memory may grow during one upload and a few downloads. This allows for buffered
/// chunks and allocator overhead, but not for whole files. Measured values were 18 to 34 MiB.
const PEAK_GROWTH_MIB_MAX: u64 = 64;
const STALLED_DOWNLOADS: usize = 8;

/// Transfers a large file and asserts that the node streams it instead of buffering it.
pub(crate) async fn upload_and_download(cluster: &Cluster) {
    let owner = cluster.create_user(1, "large-owner").await;
    // Warm up, so that one-time allocations are part of the baseline.
    owner.upload("application/octet-stream", &vec![7; 1 << 20]).await;
    let before = peak_mib(cluster);
    let content: Vec<u8> = (0..FILE_BYTES).map(|offset| (offset / 4096 % 251) as u8).collect();
    let uri = owner.upload("application/octet-stream", &content).await;
    let mut stalled = Vec::new();
    for _ in 0..STALLED_DOWNLOADS {
        stalled.push(start_stalled_download(cluster, &owner, &uri).await);
    }
    let download = owner.request_raw("GET", &uri, &[], b"").await;
    assert!(
        download.status == 200 && download.body == content,
        "the download is complete while others stall"
    );
    let peak = peak_mib(cluster);
    println!(
        "large: peak of {before} MiB before, {peak} after uploading and downloading {} MiB",
        FILE_BYTES >> 20
    );
    assert!(peak <= before + PEAK_GROWTH_MIB_MAX, "peak memory grew from {before} to {peak} MiB");
    drop(stalled);
}

/// Requests the whole file, reads a little of it, and returns the open connection.
async fn start_stalled_download(
    cluster: &Cluster,
    client: &ExternalClient,
    uri: &str,
) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.plain_address(1)).await.expect("the node listens");
    let token = &client.token;
    let request =
        format!("GET {uri} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("the request is sent");
    let mut prefix = [0; 1000];
    with_timeout(stream.read_exact(&mut prefix)).await.expect("the response starts");
    stream
}

//! `synod bench asset`: uploads a large file to one node and downloads it from another, measuring
//! throughput and the nodes' memory growth.
//!
//! The benchmark never holds the whole file in memory: it sends one chunk repeatedly. It checks
//! only the size of the download; other tests check the content.

use std::{iter::repeat_n, time::Duration};

use bytes::Bytes;
use futures::{TryStreamExt as _, future::try_join_all, stream};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use transport::{
    DialError,
    http::{self, Method, StreamingResponse},
};

use super::{
    accounts::{Account, Provisioner},
    connect::{resident_memory, settled_memory},
    stats::{count_to_f64, with_timeout},
    target::TargetCluster,
};
use crate::{
    address::Address,
    args::BenchAssetArgs,
    exit::{CommandResult, Exit, Failure, exit_for_status},
    random,
};

const CHUNK_BYTES: usize = 64 << 10;
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the benchmark and prints the result.
pub(crate) async fn asset(args: BenchAssetArgs) -> CommandResult {
    let target = TargetCluster::discover(&args.client, &args.operations).await?;
    if target.operations.is_empty() {
        return Err(Failure::usage(
            "this benchmark reads memory usage from the nodes' operations ports: pass them \
             with --operations",
        ));
    }
    let tls = target.config.tls().map_err(Failure::usage)?;
    let provisioner = Provisioner::new(http::Client::new(tls), &target);
    let accounts = provisioner.create_accounts(1).await?;
    let result = with_timeout(measure(&args, &target, &provisioner.http, &accounts[0])).await;
    provisioner.log_out_all(&accounts).await;
    let result = result?;
    if args.json {
        outln!("{}", result.to_json(&args, &target));
    } else {
        result.print(&args);
    }
    Ok(Exit::Ok)
}

struct AssetResult {
    upload_time: Duration,
    download_time: Duration,
    /// Largest increase in resident memory on any node, in bytes.
    memory_growth: f64,
}

async fn measure(
    args: &BenchAssetArgs,
    target: &TargetCluster,
    http: &http::Client,
    account: &Account,
) -> Result<AssetResult, Failure> {
    eprintln!("waiting for the nodes' memory usage to settle after login");
    let before = try_join_all(target.operations.iter().map(settled_memory)).await?;
    let mut peak = before.clone();
    let (upload_time, download_time) = tokio::select! {
        durations = upload_and_download(args.size as usize, target, http, account) => durations?,
        failure = track_peak_memory(&target.operations, &mut peak) => return Err(failure),
    };
    Ok(AssetResult { upload_time, download_time, memory_growth: largest_growth(&before, &peak) })
}

/// Tracks each node's peak resident memory. Returns only if a node's metrics cannot be read.
async fn track_peak_memory(nodes: &[Address], peak: &mut [f64]) -> Failure {
    loop {
        for (node, peak) in nodes.iter().zip(peak.iter_mut()) {
            match resident_memory(node).await {
                Ok(bytes) => *peak = peak.max(bytes),
                Err(failure) => return failure,
            }
        }
        sleep(MEMORY_POLL_INTERVAL).await;
    }
}

fn largest_growth(before: &[f64], peak: &[f64]) -> f64 {
    let growth = before.iter().zip(peak).map(|(before, peak)| peak - before);
    growth.fold(0.0, f64::max)
}

/// Uploads the file to the account's node and downloads it from another node, if there is one.
/// Returns both durations.
async fn upload_and_download(
    size: usize,
    target: &TargetCluster,
    http: &http::Client,
    account: &Account,
) -> Result<(Duration, Duration), Failure> {
    let bearer = Some(account.token.as_str());
    let started = Instant::now();
    let body = (size as u64, stream::iter(chunks(size)));
    let response = http.transfer(Method::POST, account.node, "/asset", bearer, body).await;
    let uploaded = require_success(response).await?;
    let upload_time = started.elapsed();
    let uri = uploaded.headers().get("location").and_then(|uri| uri.to_str().ok());
    let uri = uri.ok_or_else(|| Failure::internal("the upload response has no Location header"))?;

    let node = target.config.nodes.last().unwrap_or(&account.node);
    let started = Instant::now();
    let response = http.transfer(Method::GET, *node, uri, bearer, (0, stream::empty())).await;
    let mut download = require_success(response).await?.into_body();
    let mut received = 0;
    while let Some(chunk) = download.try_next().await.map_err(Failure::unavailable)? {
        received += chunk.len();
    }
    if received != size {
        return Err(Failure::internal(format!("downloaded {received} bytes, expected {size}")));
    }
    Ok((upload_time, started.elapsed()))
}

/// Returns the chunks of a file of `size` bytes.
fn chunks(size: usize) -> impl Iterator<Item = Bytes> {
    let chunk = Bytes::from(random::generate_secret(CHUNK_BYTES));
    let rest = chunk.slice(..size % CHUNK_BYTES);
    repeat_n(chunk, size / CHUNK_BYTES).chain([rest])
}

/// Returns the response if its status is 2xx, and a failure with its body otherwise.
async fn require_success(
    response: Result<StreamingResponse, DialError>,
) -> Result<StreamingResponse, Failure> {
    let response = response.map_err(Failure::unavailable)?;
    let status = response.status().as_u16();
    if (200..300).contains(&status) {
        return Ok(response);
    }
    let detail: Vec<Bytes> = response.into_body().try_collect().await.unwrap_or_default();
    let detail = detail.concat();
    let detail =
        format!("request failed with status {status}: {}", String::from_utf8_lossy(&detail));
    Err(Failure::new(exit_for_status(status), detail))
}

impl AssetResult {
    /// Returns the upload and download throughput in bytes per second.
    fn throughput(&self, args: &BenchAssetArgs) -> [f64; 2] {
        [self.upload_time, self.download_time]
            .map(|elapsed| count_to_f64(u64::from(args.size)) / elapsed.as_secs_f64())
    }

    fn to_json(&self, args: &BenchAssetArgs, target: &TargetCluster) -> Value {
        let [up, down] = self.throughput(args);
        json!({
            "schema": "synod/bench/v1",
            "kind": "asset",
            "nodes": target.config.nodes.len(),
            "size": args.size,
            "up_bytes_per_s": up,
            "down_bytes_per_s": down,
            "server_memory_growth_bytes": self.memory_growth,
        })
    }

    fn print(&self, args: &BenchAssetArgs) {
        let mib = |bytes: f64| bytes / f64::from(1 << 20);
        let [up, down] = self.throughput(args).map(mib);
        outln!("file      {:.1} MiB", mib(f64::from(args.size)));
        outln!("upload    {up:.1} MiB/s");
        outln!("download  {down:.1} MiB/s");
        outln!("memory    {:.1} MiB peak growth on any node", mib(self.memory_growth));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_add_up_to_file_size_and_respect_chunk_size() {
        for size in [1, CHUNK_BYTES - 1, CHUNK_BYTES, 3 * CHUNK_BYTES + 7] {
            let lengths: Vec<usize> = chunks(size).map(|chunk| chunk.len()).collect();
            assert_eq!(lengths.iter().sum::<usize>(), size);
            assert!(lengths.iter().all(|length| *length <= CHUNK_BYTES), "{lengths:?}");
        }
    }

    #[test]
    fn largest_growth_is_the_maximum_over_all_nodes() {
        let growth = |peak: [f64; 3]| largest_growth(&[50.0, 80.0, 60.0], &peak);
        assert!((growth([51.0, 80.0, 69.0]) - 9.0).abs() < f64::EPSILON);
        assert!(growth([50.0, 80.0, 60.0]).abs() < f64::EPSILON);
    }
}

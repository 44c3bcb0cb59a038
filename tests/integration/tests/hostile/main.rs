//! Tests with malicious clients against a node in its own process.
//!
//! Three invariants are checked: honest clients' messages are still acknowledged within a timeout;
//! a hostile connection is closed with a specific reason or has a bounded cost; and the node's
//! memory stays bounded. Timing is asserted only through timeouts. Individual protocol rules are
//! tested in `transport/tests`; here many clients break many rules at once.
//!
//! The node is the `synod` binary, which must have been built: `cargo build --workspace`.

#![allow(clippy::too_many_lines, reason = "a test may be one long scenario")]

mod brute_force;
mod floods;
mod honest_clients;
mod large_files;
mod malformed;
mod quic;
mod resource_use;
mod slowloris;

use honest_clients::HonestClients;
use resource_use::{memory_mib, peak_mib, thread_used_cpu};
use tests::Cluster;

/// Allowed memory growth after the attackers have left, for filled caches and buffers that the
/// allocator retains.
const GROWTH_MIB_MAX: u64 = 160;
/// Allowed peak memory, regardless of the number of attackers.
const PEAK_MIB_MAX: u64 = 512;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_and_idle_connections_time_out_without_blocking_others() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let honest = HonestClients::start(&cluster).await;
    let before = memory_mib(&cluster);
    tokio::join!(
        slowloris::idles_after_connect(&cluster),
        slowloris::drips_a_handshake(&cluster),
        slowloris::idles_after_tls(&cluster),
        slowloris::drips_a_request_head(&cluster),
        slowloris::stalls_in_a_body(&cluster),
        slowloris::drips_frames_without_a_token(&cluster),
        slowloris::ignores_pings(&cluster),
        slowloris::never_reads(&cluster),
    );
    check_and_stop("slow", cluster, honest, before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn floods_and_malformed_frames_are_cut_off_without_blocking_others() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let honest = HonestClients::start(&cluster).await;
    let before = memory_mib(&cluster);
    malformed::offers_compression(&cluster).await;
    malformed::sends_oversized_input(&cluster).await;
    malformed::sends_bombs(&cluster).await;
    floods::pings(&cluster).await;
    floods::fragments(&cluster).await;
    floods::incomplete_frames(&cluster).await;
    floods::small_frames(&cluster).await;
    floods::rapid_reset(&cluster).await;
    floods::connection_churn(&cluster).await;
    brute_force::guess_ids(&cluster).await;
    brute_force::guess_passwords(&cluster).await;
    // This check comes after the attacks, because it needs their hundreds of requests. A thread's
    // CPU time is counted in hundredths of a second, so a few requests would not show up.
    assert!(thread_used_cpu(&cluster, "background"), "HTTP requests run on the background threads");
    check_and_stop("floods", cluster, honest, before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quic_floods_are_not_amplified_and_do_not_block_others() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let honest = HonestClients::start(&cluster).await;
    let before = memory_mib(&cluster);
    quic::garbage(&cluster).await;
    quic::initial_packet_flood(&cluster).await;
    quic::frame_flood(&cluster).await;
    quic::constant_migration(&cluster).await;
    check_and_stop("datagrams", cluster, honest, before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_files_are_streamed_without_blocking_others() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let honest = HonestClients::start(&cluster).await;
    let before = memory_mib(&cluster);
    large_files::upload_and_download(&cluster).await;
    check_and_stop("large", cluster, honest, before).await;
}

/// Asserts that the honest messages were all acknowledged and that memory stayed bounded, then
/// stops the node.
async fn check_and_stop(name: &str, mut cluster: Cluster, honest: HonestClients, before: u64) {
    let stats = honest.finish(&cluster).await;
    let after = memory_mib(&cluster);
    let peak = peak_mib(&cluster);
    println!("{name}: {stats}; node memory {before} MiB before, {after} after, {peak} at peak");
    assert!(after <= before + GROWTH_MIB_MAX, "the node grew from {before} to {after} MiB");
    assert!(peak <= PEAK_MIB_MAX, "peak memory was {peak} MiB");
    cluster.stop_node(1).await;
}

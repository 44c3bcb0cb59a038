//! Tests with malicious clients against a node in its own process.
//!
//! Three invariants are checked: honest clients' messages are still acknowledged within a timeout;
//! a hostile connection is closed with a specific reason or has a bounded cost; and the node's
//! memory stays bounded. Timing is asserted only through timeouts. Individual protocol rules are
//! tested in `transport/tests`; here many clients break many rules at once.

#![allow(clippy::too_many_lines, reason = "a test may be one long scenario")]

mod brute_force;
mod floods;
mod honest_clients;
mod large_files;
mod malformed;
mod node_process;
mod quic;
mod slowloris;

use honest_clients::HonestClients;
use node_process::NodeProcess;

/// Allowed memory growth after the attackers have left, for filled caches and buffers that the
/// allocator retains.
const GROWTH_MIB_MAX: u64 = 160;
/// Allowed peak memory, regardless of the number of attackers.
const PEAK_MIB_MAX: u64 = 512;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_and_idle_connections_time_out_without_blocking_others() {
    let node = NodeProcess::start().await;
    let honest = HonestClients::start(&node).await;
    let before = node.memory_mib();
    tokio::join!(
        slowloris::idles_after_connect(&node),
        slowloris::drips_a_handshake(&node),
        slowloris::idles_after_tls(&node),
        slowloris::drips_a_request_head(&node),
        slowloris::stalls_in_a_body(&node),
        slowloris::drips_frames_without_a_token(&node),
        slowloris::ignores_pings(&node),
        slowloris::never_reads(&node),
    );
    check_and_stop("slow", node, honest, before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn floods_and_malformed_frames_are_cut_off_without_blocking_others() {
    let node = NodeProcess::start().await;
    let honest = HonestClients::start(&node).await;
    let before = node.memory_mib();
    malformed::offers_compression(&node).await;
    malformed::sends_oversized_input(&node).await;
    malformed::sends_bombs(&node).await;
    floods::pings(&node).await;
    floods::fragments(&node).await;
    floods::incomplete_frames(&node).await;
    floods::small_frames(&node).await;
    floods::rapid_reset(&node).await;
    floods::connection_churn(&node).await;
    brute_force::guess_ids(&node).await;
    brute_force::guess_passwords(&node).await;
    // This takes hundreds of requests, because a thread's CPU time is counted in hundredths of a
    // second.
    assert!(node.thread_used_cpu("background"), "HTTP requests run on the background threads");
    check_and_stop("floods", node, honest, before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quic_floods_are_not_amplified_and_do_not_block_others() {
    let node = NodeProcess::start().await;
    let honest = HonestClients::start(&node).await;
    let before = node.memory_mib();
    quic::garbage(&node).await;
    quic::initial_packet_flood(&node).await;
    quic::frame_flood(&node).await;
    quic::constant_migration(&node).await;
    check_and_stop("datagrams", node, honest, before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_files_are_streamed_without_blocking_others() {
    let node = NodeProcess::start().await;
    let honest = HonestClients::start(&node).await;
    let before = node.memory_mib();
    large_files::upload_and_download(&node).await;
    check_and_stop("large", node, honest, before).await;
}

/// Asserts that the honest messages were all acknowledged and that memory stayed bounded, then
/// stops the node.
async fn check_and_stop(name: &str, node: NodeProcess, honest: HonestClients, before: u64) {
    let stats = honest.finish(&node).await;
    let after = node.memory_mib();
    let peak = node.peak_mib();
    println!("{name}: {stats}; node memory {before} MiB before, {after} after, {peak} at peak");
    assert!(after <= before + GROWTH_MIB_MAX, "the node grew from {before} to {after} MiB");
    assert!(peak <= PEAK_MIB_MAX, "peak memory was {peak} MiB");
    node.stop().await;
}

//! Benchmarks of the table engines.
//!
//! First measures the time to write a batch of 64 messages (three rows each, plus the applied
//! index) and to read one row. Then runs each engine in a child process to measure its CPU time per
//! row and its memory, background threads included.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use divan::Bencher;
use divan::counter::ItemsCount;
use store::{
    Batch, DataCipher, Engine, NodeKey, SystemEntropy, Tables, TablesOptions, open_tables,
};

/// Environment variable that names the engine a child process measures.
const CHILD_ENGINE_ENV: &str = "TABLES_COST_OF";
const MESSAGES_PER_BATCH: u64 = 64;
const CONVERSATIONS: u64 = 2000;
/// Batches written in the CPU measurement: about 200 MB with 330-byte bodies, which fills many
/// memtables.
const LOAD_BATCHES: u64 = 8000;
const BATCHES_PER_FLUSH: u64 = 200;
const ROWS_PER_BATCH: u64 = 3 * MESSAGES_PER_BATCH + 1;
/// `utime` and `stime` in /proc are in ticks of 10 ms.
const MICROSECONDS_PER_TICK: u64 = 10_000;

const ENGINE_VARIANTS: [&str; 5] = ["lsm", "lsm encrypted", "sled", "memory", "memory encrypted"];

fn main() {
    match std::env::var(CHILD_ENGINE_ENV) {
        Ok(kind) => measure_cpu_and_memory(&kind),
        Err(_) => {
            divan::main();
            for kind in ENGINE_VARIANTS {
                let program = std::env::current_exe().expect("this program");
                let status =
                    std::process::Command::new(program).env(CHILD_ENGINE_ENV, kind).status();
                assert!(status.expect("a child").success(), "{kind}");
            }
        }
    }
}

fn open(kind: &str, dir: &Path) -> Arc<dyn Tables> {
    let engine: Engine = kind.split(' ').next().expect("a name").parse().expect("an engine");
    let cipher = kind.ends_with("encrypted").then(|| {
        let key = NodeKey::from_bytes([1; 32]);
        let cipher = DataCipher::open(&dir.join("keys"), key, Box::new(SystemEntropy));
        Arc::new(cipher.expect("a key ring"))
    });
    let options = TablesOptions { cipher, ..TablesOptions::default() };
    open_tables(engine, dir.join("tables"), &options).expect("tables open")
}

/// Builds batch `n` as a shard would write it: each key starts with a pseudo-random conversation
/// id.
fn batch(n: u64) -> Batch {
    let mut batch = Batch::with_capacity(ROWS_PER_BATCH as usize);
    for i in n * MESSAGES_PER_BATCH..(n + 1) * MESSAGES_PER_BATCH {
        let conversation = (i.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 20) % CONVERSATIONS;
        let id = conversation.wrapping_mul(0xD134_2543_DE82_EF95).to_be_bytes();
        let key = |kind: u8, rest: &[u8]| [&id[..2], &[kind], &id, &id, rest].concat();
        let body: Vec<u8> = (0..330u64).map(|at| (i.wrapping_mul(at + 7) >> 3) as u8).collect();
        batch.put(key(5, &i.to_be_bytes()), body);
        batch.put(
            key(6, &[&i.to_be_bytes()[..], b"message-id-of-20"].concat()),
            i.to_be_bytes().to_vec(),
        );
        batch.put(key(4, b"device-8"), i.to_be_bytes().to_vec());
    }
    batch.put(vec![0xff, 0xff, 1], n.to_be_bytes().to_vec());
    batch
}

#[divan::bench(args = ENGINE_VARIANTS, sample_count = 200)]
fn write_batch_of_64_messages(bencher: Bencher<'_, '_>, kind: &str) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let tables = open(kind, dir.path());
    let next = AtomicU64::new(0);
    bencher
        .counter(ItemsCount::new(ROWS_PER_BATCH))
        .with_inputs(|| batch(next.fetch_add(1, Ordering::Relaxed)))
        .bench_values(|batch| tables.write(batch).expect("written"));
}

#[divan::bench(args = ENGINE_VARIANTS)]
fn read_one_row(bencher: Bencher<'_, '_>, kind: &str) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let tables = open(kind, dir.path());
    for n in 0..500 {
        tables.write(batch(n)).expect("written");
    }
    tables.flush().expect("flushed");
    let next = AtomicU64::new(0);
    bencher
        .with_inputs(|| {
            let n = next.fetch_add(1, Ordering::Relaxed) * 7919 % 500;
            batch(n).changes()[3 * (n as usize % 64)].key.clone()
        })
        .bench_refs(|key| tables.get(key).expect("read").expect("present"));
}

fn measure_cpu_and_memory(kind: &str) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let tables = open(kind, dir.path());
    let idle_megabytes = resident_megabytes();
    let start_cpu = cpu_microseconds();
    for n in 0..LOAD_BATCHES {
        std::hint::black_box(batch(n));
    }
    let before = cpu_microseconds();
    let batch_build_cpu = before - start_cpu;
    for n in 0..LOAD_BATCHES {
        tables.write(batch(n)).expect("written");
        if n % BATCHES_PER_FLUSH == 0 {
            tables.flush().expect("flushed");
        }
    }
    tables.flush().expect("flushed");
    let write_cpu = (cpu_microseconds() - before).saturating_sub(batch_build_cpu);
    let loaded_megabytes = resident_megabytes();
    let rows = LOAD_BATCHES * ROWS_PER_BATCH;
    let cpu_per_row = write_cpu as f64 / rows as f64;
    println!(
        "{kind}: {cpu_per_row:.2} us of CPU per row, {:.2} per message; resident \
         {idle_megabytes} MB after opening, {loaded_megabytes} MB after {rows} rows",
        3.0 * cpu_per_row
    );
}

/// Returns the user and system CPU time of all threads of this process.
fn cpu_microseconds() -> u64 {
    let stat = std::fs::read_to_string("/proc/self/stat").expect("Linux");
    let after_name = stat.rsplit(") ").next().expect("the fields after the name");
    let fields: Vec<&str> = after_name.split(' ').collect();
    let ticks = |at: usize| fields[at].parse::<u64>().expect("a number");
    (ticks(11) + ticks(12)) * MICROSECONDS_PER_TICK
}

fn resident_megabytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let line = status.lines().find(|line| line.starts_with("VmRSS")).expect("a resident size");
    let number = line.split_whitespace().nth(1).expect("a number");
    number.parse::<u64>().expect("kilobytes") / 1024
}

//! Benchmarks what one message costs the default table engine as the stored history grows.
//!
//! `cargo bench -p synod-store --bench history -- MESSAGES [CONVERSATIONS]` writes messages of
//! about 100 bytes to random conversations, by default 100 to each. It writes the same rows and
//! does the same lookups as a shard. The measurements cover the whole process, background threads
//! included.

use std::sync::Arc;

use store::tables::RowLayout;
use store::{
    Batch, DataCipher, Direction, Engine, KeyRange, NodeKey, SystemEntropy, Tables, TablesOptions,
    open_tables,
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

const STATE: u8 = 0x10;
const MESSAGE: u8 = 0x20;
const MESSAGE_ID: u8 = 0x30;
const LAYOUT: RowLayout = RowLayout {
    partition_len: |_| 2,
    prefix_len: |_| Some(17),
    random_suffix_len: |key| if key[2] == MESSAGE { 50 } else { 0 },
    erases: |overwrite| overwrite.key[2] == MESSAGE,
    is_key_private: |_| false,
    is_history: |key| key.get(2) != Some(&STATE),
    is_vital: |_| false,
};

fn main() {
    let mut numbers = std::env::args().filter_map(|argument| argument.parse::<u64>().ok());
    let messages = numbers.next().unwrap_or(300_000);
    let conversations = numbers.next().unwrap_or(messages / 100);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cipher = DataCipher::open(
        &dir.path().join("keys"),
        NodeKey::from_bytes([1; 32]),
        Box::new(SystemEntropy),
    );
    let cipher = Some(Arc::new(cipher.expect("a key ring")));
    let options =
        TablesOptions { cipher, cache_bytes: 64 << 20, layout: LAYOUT, ..TablesOptions::default() };
    let tables = open_tables(Engine::default(), dir.path().join("tables"), &options).expect("new");
    let mut writer = MessageWriter::new(conversations);
    for fifth in 1..=5 {
        measure(&format!("a message, up to {}", fifth * messages / 5), messages / 5, || {
            (0..messages / 5).for_each(|_| writer.send(&*tables));
        });
    }
    measure("a message, until merges have ended", messages, || {
        tables.compact().expect("compacted");
        wait_until_idle();
    });
    measure("a message in a scan of all rows", messages, || {
        let mut rows = tables.view(KeyRange::new(vec![0], vec![0xff])).expect("opened");
        while rows.next().expect("readable").is_some() {}
    });
    measure("a page of 50", 1000, || {
        for conversation in (0..1000).map(|_| writer.random() % conversations) {
            let range =
                KeyRange::new(key(conversation, MESSAGE, &[0]), key(conversation, MESSAGE, &[1]));
            tables.scan(range, Direction::Descending, 50).expect("readable");
        }
    });
    measure("erasing a message", 1, || {
        let mut batch = Batch::new();
        batch.put(key(0, MESSAGE, &1_u64.to_be_bytes()), "erased");
        tables.write(batch).expect("written");
        tables.compact().expect("compacted");
    });
    let stored = tables.garbage_stats().file_bytes / messages;
    println!(
        "{stored} bytes stored a message; peak memory {} MB",
        proc_field("status", "VmHWM:") >> 10
    );
    measure("expiring a message", messages, || expire_all(&*tables));
    let stored = tables.garbage_stats().file_bytes / messages;
    println!("{stored} bytes stored an expired message");
}

/// Simulates expiry: deletes every message, and adds the message's order number and time to the row
/// that indexes its id.
fn expire_all(tables: &dyn Tables) {
    let mut rows = tables.view(KeyRange::new(vec![0], vec![0xff])).expect("opened");
    while let Some((key, value)) = rows.next().expect("readable") {
        let mut batch = Batch::new();
        let time = (1_700_000_000_000 + xxh3_64(&key) % (1 << 32)).to_be_bytes();
        match key[2] {
            MESSAGE => batch.delete(key),
            MESSAGE_ID => batch.put(key, [&value[..], &value, &time].concat()),
            _ => continue,
        }
        tables.write(batch).expect("written");
    }
    drop(rows);
    tables.compact().expect("compacted");
    wait_until_idle();
}

#[expect(clippy::disallowed_methods, reason = "the engine merges in real time")]
fn wait_until_idle() {
    let mut written = 0;
    while std::mem::replace(&mut written, proc_field("io", "wchar:")) != written {
        std::thread::sleep(std::time::Duration::from_secs(3));
    }
}

fn key(conversation: u64, kind: u8, rest: &[u8]) -> Vec<u8> {
    let id = xxh3_128(&conversation.to_be_bytes()).to_be_bytes();
    [&[id[0] % 64, id[1], kind], &id[2..], rest].concat()
}

struct MessageWriter {
    draws: u64,
    last_seqs: Vec<u64>,
    /// Text of made-up words whose frequencies follow Zipf's law.
    prose: Vec<u8>,
}

impl MessageWriter {
    fn new(conversations: u64) -> Self {
        let mut writer =
            Self { draws: 0, last_seqs: vec![0; conversations as usize], prose: Vec::new() };
        while writer.prose.len() < 8 << 20 {
            let rank = 50_000_f64.powf(writer.random() as f64 / u64::MAX as f64) as u64;
            let [length, letters @ ..] = xxh3_128(&rank.to_be_bytes()).to_be_bytes();
            let letters = letters.iter().take(2 + usize::from(length % 8));
            writer.prose.extend(letters.map(|letter| b'a' + letter % 21).chain([b' ']));
        }
        writer
    }

    fn random(&mut self) -> u64 {
        self.draws += 1;
        xxh3_64(&self.draws.to_be_bytes())
    }

    fn send(&mut self, tables: &dyn Tables) {
        let conversation = self.random() % self.last_seqs.len() as u64;
        let id = format!("{:016x}{:016x}", self.random(), self.random());
        let start = self.random() as usize % (self.prose.len() - 200);
        let text = start..start + 20 + self.random() as usize % 160;
        let chain_and_salt = [(); 7].map(|()| self.random().to_be_bytes()).concat();
        self.last_seqs[conversation as usize] += 1;
        let seq = self.last_seqs[conversation as usize].to_be_bytes();
        let sender = conversation.to_be_bytes();
        let time = self.draws.to_be_bytes();
        let id_hash = xxh3_128(id.as_bytes()).to_be_bytes();
        let id_key = key(conversation, MESSAGE_ID, &[&id_hash[..10], &sender].concat());
        assert_eq!(tables.get(&id_key).expect("readable"), None);
        let message =
            [&sender, &seq, id.as_bytes(), &time, &self.prose[text], &chain_and_salt[..50]];
        let mut batch = Batch::with_capacity(4);
        batch.put(id_key, seq[6..].to_vec());
        batch.put(key(conversation, MESSAGE, &seq), message.concat());
        batch.put(
            key(conversation, STATE, &[0]),
            [&sender, &seq, &time, &chain_and_salt[..32]].concat(),
        );
        batch.put(key(conversation, STATE, &[2]), [&sender, &seq, &id_hash[..6]].concat());
        tables.write(batch).expect("written");
    }
}

/// Runs `job`, which performs `count` operations, and prints the average cost of one operation.
fn measure(what: &str, count: u64, job: impl FnOnce()) {
    let usage = || {
        let cpu = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
        let cpu_us = cpu.tv_sec as u64 * 1_000_000 + cpu.tv_nsec as u64 / 1000;
        [cpu_us, proc_field("io", "rchar:"), proc_field("io", "wchar:")]
    };
    let before = usage();
    job();
    let after = usage();
    let [cpu_us, read, written] =
        [0, 1, 2].map(|at| (after[at] - before[at]) as f64 / count as f64);
    println!("{what:36} {cpu_us:11.1} µs {read:11.0} B read {written:11.0} B written");
}

fn proc_field(file: &str, name: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/self/{file}")).expect("Linux");
    let mut words = text.split_whitespace().skip_while(|word| *word != name);
    words.nth(1).and_then(|number| number.parse().ok()).expect("a number")
}

//! Benchmark of the checkers: generates a valid history (ten million ops by default), checks it,
//! and prints the time and peak memory used.
//!
//! Run it with `cargo run --release -p checkers --example ten_million [operations]`.

#![expect(clippy::disallowed_methods, reason = "measures how long the checkers take")]

use checkers::{
    ConversationRef, DeviceRef, Expectations, FaultPhase, History, Interner, MessageEntry, NEMESIS,
    Op, OpKind, OpTransport, OpValue, ReadLevel, UserRef, analyze,
};
use std::time::Instant;

const CONVERSATIONS: usize = 10_000;
const MEMBERS: usize = 4;
/// Messages in a conversation between two linearizable reads.
const READ_EVERY: u64 = 20;
/// Messages in a conversation between two confirmations by every member.
const CONFIRM_EVERY: u64 = 10;

struct ConversationState {
    conv: ConversationRef,
    devices: Vec<DeviceRef>,
    orders: Vec<u64>,
    log: Vec<MessageEntry>,
}

struct HistoryGenerator {
    ops: Vec<Op>,
    time: u64,
    rng_state: u64,
}

impl HistoryGenerator {
    fn random_below(&mut self, bound: usize) -> usize {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        (self.rng_state % bound as u64) as usize
    }

    fn record(&mut self, process: u32, kind: OpKind, value: OpValue) {
        self.time += 1_000;
        let index = self.ops.len() as u64;
        self.ops.push(Op {
            index,
            time: self.time,
            process,
            kind,
            node: 1,
            transport: OpTransport::Quic,
            value,
        });
    }

    fn record_call(&mut self, process: u32, invocation: OpValue, completion: OpValue) {
        self.record(process, OpKind::Invoke, invocation);
        self.record(process, OpKind::Ok, completion);
    }

    fn send_message(&mut self, state: &mut ConversationState) {
        let sender = self.random_below(state.devices.len());
        let (conv, device) = (state.conv, state.devices[sender]);
        state.orders[sender] += 1;
        let (order, seq) = (state.orders[sender], state.log.len() as u64 + 1);
        let hash = self.rng_state | 1;
        let chain = state.log.last().map_or(1, |last| last.chain).wrapping_mul(31) ^ hash;
        let send =
            |seq| OpValue::Send { conv, device, order, hash, seq, duplicate: false, error: None };
        self.record_call(device.0, send(0), send(seq));
        state.log.push(MessageEntry {
            seq,
            from: device,
            order,
            hash,
            chain,
            time_ms: self.time / 1_000_000,
        });
        for recipient in state.devices.iter().copied().filter(|recipient| *recipient != device) {
            self.record(
                0,
                OpKind::Ok,
                OpValue::Deliver {
                    conv,
                    device: recipient,
                    connection: 1,
                    seq,
                    from: device,
                    order,
                    hash,
                    chain,
                },
            );
        }
        if seq.is_multiple_of(CONFIRM_EVERY) {
            for member in state.devices.clone() {
                let confirm =
                    OpValue::Confirm { conv, device: member, seq, read: true, error: None };
                self.record_call(member.0, confirm.clone(), confirm);
            }
            for member in state.devices.clone() {
                let status =
                    OpValue::Status { conv, device: member, seq, delivered: true, read: true };
                self.record(0, OpKind::Ok, status);
            }
        }
        if seq.is_multiple_of(READ_EVERY) {
            self.read(state, device, seq - READ_EVERY);
        }
    }

    fn read(&mut self, state: &ConversationState, device: DeviceRef, after: u64) {
        let level = ReadLevel::Linearizable;
        let read = |entries, head| OpValue::Read {
            conv: state.conv,
            device,
            level,
            after,
            entries,
            head,
            error: None,
        };
        let page = state.log[after as usize..].to_vec();
        self.record_call(
            device.0,
            read(Vec::new(), None),
            read(page, Some(state.log.len() as u64)),
        );
    }

    fn record_final_reads(&mut self, state: ConversationState) {
        let chain = state.log.last().map_or(0, |last| last.chain);
        for replica in 1..=3 {
            self.record(
                0,
                OpKind::Ok,
                OpValue::FinalRead { conv: state.conv, replica, entries: state.log.clone(), chain },
            );
        }
    }
}

fn generate_history(operations: usize) -> History {
    let mut names = Interner::default();
    let mut generator = HistoryGenerator {
        ops: Vec::with_capacity(operations + 200_000),
        time: 0,
        rng_state: 88_172_645_463_325_252,
    };
    let mut states: Vec<ConversationState> = (0..CONVERSATIONS)
        .map(|index| {
            let intern = |member: usize| intern_device(&mut names, index, member);
            let devices: Vec<DeviceRef> = (0..MEMBERS).map(intern).collect();
            let conv = names.conversation(&format!("c{index}"));
            let members: Vec<UserRef> =
                devices.iter().map(|device| names.user_of(*device)).collect();
            devices.iter().for_each(|device| {
                generator.record(0, OpKind::Ok, OpValue::Connect { device: *device, connection: 1 })
            });
            let create = OpValue::Create {
                conv,
                by: devices[0],
                members,
                direct: false,
                history_visible: false,
                error: None,
            };
            generator.record_call(devices[0].0, create.clone(), create);
            ConversationState { conv, orders: vec![0; devices.len()], devices, log: Vec::new() }
        })
        .collect();
    let mut faults = 0;
    while generator.ops.len() < operations {
        let index = generator.random_below(CONVERSATIONS);
        generator.send_message(&mut states[index]);
        if generator.ops.len() / 100_000 > faults {
            faults += 1;
            let phase = if faults % 2 == 1 { FaultPhase::Installed } else { FaultPhase::Healed };
            let value = OpValue::Fault {
                name: "kill".to_owned(),
                detail: "n1".to_owned(),
                phase,
                keeps_quorum: true,
            };
            generator.record(NEMESIS, OpKind::Info, value);
        }
    }
    let devices: Vec<DeviceRef> = states.iter().flat_map(|state| state.devices.clone()).collect();
    states.into_iter().for_each(|state| generator.record_final_reads(state));
    devices.iter().for_each(|device| {
        generator.record(
            0,
            OpKind::Ok,
            OpValue::CaughtUp { device: *device, connection: 1, is_final: true },
        )
    });
    History::new(generator.ops, names)
}

/// Interns the device of a conversation's member. Each user has one device and is in two
/// conversations.
fn intern_device(names: &mut Interner, conversation: usize, member: usize) -> DeviceRef {
    names.device(&format!("u{}", (conversation * 2 + member) % (CONVERSATIONS * 2)), "1")
}

fn peak_rss_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmHWM"));
    let kib = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    kib.unwrap_or(0) / 1024
}

fn main() {
    let operations =
        std::env::args().nth(1).and_then(|text| text.parse().ok()).unwrap_or(10_000_000);
    let history = generate_history(operations);
    println!("generated {} ops, peak memory {} MiB", history.ops.len(), peak_rss_mib());
    let started = Instant::now();
    let expectations = Expectations { recovery_ns: 10_000_000_000, ..Expectations::default() };
    let analysis = analyze(&history, &expectations);
    for (name, verdict) in &analysis.checks {
        println!("{name}: {:?}", verdict.outcome());
        verdict
            .violations()
            .iter()
            .take(1)
            .for_each(|violation| println!("  {}", violation.description));
    }
    println!(
        "{:?} in {:.1} s, peak memory {} MiB",
        analysis.outcome,
        started.elapsed().as_secs_f64(),
        peak_rss_mib()
    );
}

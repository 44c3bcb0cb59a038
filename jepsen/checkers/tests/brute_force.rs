//! Property test: on small random histories of one conversation, the `order` and `search` checkers
//! agree with a brute-force linearizability check that tries every order of the ops.

use checkers::{
    ConversationRef, DeviceRef, History, Interner, MessageEntry, Op, OpKind, OpTransport, OpValue,
    Outcome, ReadLevel, all_checks,
};
use proptest::prelude::*;
use proptest::strategy::ValueTree;

/// The generated kind and result of one op.
#[derive(Clone, Copy, Debug)]
enum OpResult {
    /// A send that was acknowledged with this seq.
    Send(u64),
    /// A linearizable read that returned this many messages.
    Read(usize),
}

#[derive(Clone, Copy, Debug)]
struct TimedOp {
    from: u64,
    to: u64,
    result: OpResult,
}

/// Generates up to eight ops. The sends get the seqs 1, 2, 3, … in an order that roughly follows
/// their times.
fn cases() -> impl Strategy<Value = Vec<TimedOp>> {
    let timed_op = (0u64..20, 1u64..12, 0usize..5, any::<bool>(), any::<bool>());
    prop::collection::vec(timed_op, 1..=8).prop_map(|generated| {
        let mut sends: Vec<usize> =
            (0..generated.len()).filter(|index| !generated[*index].3).collect();
        sends.sort_by_key(|index| {
            (
                generated[*index].0 + generated[*index].1 * u64::from(generated[*index].4),
                generated[*index].2,
            )
        });
        let result = |index: usize| match sends.iter().position(|send| *send == index) {
            Some(position) => OpResult::Send(position as u64 + 1),
            None => OpResult::Read(generated[index].2),
        };
        let timed_op =
            |(index, (from, duration, ..)): (usize, &(u64, u64, usize, bool, bool))| TimedOp {
                // Invocation times are even and completion times are odd, so an invocation never
                // ties with a completion.
                from: from * 2,
                to: (from + duration) * 2 + 1,
                result: result(index),
            };
        generated.iter().enumerate().map(timed_op).collect()
    })
}

/// Returns the indices of the sends in seq order.
fn log_order(case: &[TimedOp]) -> Vec<usize> {
    let mut log: Vec<(u64, usize)> = Vec::new();
    for (index, timed_op) in case.iter().enumerate() {
        if let OpResult::Send(seq) = timed_op.result {
            log.push((seq, index));
        }
    }
    log.sort_unstable();
    log.into_iter().map(|(_, index)| index).collect()
}

fn build_history(case: &[TimedOp]) -> History {
    let mut names = Interner::default();
    let conv = names.conversation("c");
    let devices: Vec<DeviceRef> =
        (0..case.len()).map(|index| names.device(&format!("u{index}"), "1")).collect();
    let entries: Vec<MessageEntry> = log_order(case)
        .iter()
        .enumerate()
        .map(|(position, index)| entry(&devices, position, *index))
        .collect();
    let mut ops = Vec::new();
    for (index, timed_op) in case.iter().enumerate() {
        let (invocation, completion) =
            invocation_and_completion(conv, devices[index], timed_op, &entries, index);
        let op = |time, kind, value| Op {
            index: 0,
            time,
            process: index as u32,
            kind,
            node: 0,
            transport: OpTransport::None,
            value,
        };
        ops.push(op(timed_op.from, OpKind::Invoke, invocation));
        ops.push(op(timed_op.to, OpKind::Ok, completion));
    }
    let value = OpValue::FinalRead { conv, replica: 1, entries, chain: 0 };
    ops.push(Op {
        index: 0,
        time: 1000,
        process: 99,
        kind: OpKind::Ok,
        node: 0,
        transport: OpTransport::None,
        value,
    });
    History::new(ops, names)
}

fn entry(devices: &[DeviceRef], position: usize, index: usize) -> MessageEntry {
    MessageEntry {
        seq: position as u64 + 1,
        from: devices[index],
        order: 1,
        hash: index as u64 + 1,
        chain: 0,
        time_ms: 0,
    }
}

fn invocation_and_completion(
    conv: ConversationRef,
    device: DeviceRef,
    timed_op: &TimedOp,
    entries: &[MessageEntry],
    index: usize,
) -> (OpValue, OpValue) {
    let hash = index as u64 + 1;
    let error = None;
    match timed_op.result {
        OpResult::Send(seq) => {
            let send =
                |seq| OpValue::Send { conv, device, order: 1, hash, seq, duplicate: false, error };
            (send(0), send(seq))
        }
        OpResult::Read(count) => {
            let count = count.min(entries.len());
            let read = |entries: Vec<MessageEntry>, head| OpValue::Read {
                conv,
                device,
                level: ReadLevel::Linearizable,
                after: 0,
                entries,
                head,
                error,
            };
            (read(Vec::new(), None), read(entries[..count].to_vec(), Some(count as u64)))
        }
    }
}

/// Returns whether some order of the ops respects real time and is a legal execution of a single
/// log.
fn is_linearizable(case: &[TimedOp]) -> bool {
    let log_len = log_order(case).len();
    fn search(case: &[TimedOp], done: u32, length: u64, log_len: usize) -> bool {
        if done.count_ones() as usize == case.len() {
            return true;
        }
        let is_pending = |index: &usize| done & (1 << index) == 0;
        let earliest_completion = (0..case.len())
            .filter(is_pending)
            .map(|index| case[index].to)
            .min()
            .unwrap_or(u64::MAX);
        (0..case.len())
            .filter(is_pending)
            .filter(|index| case[*index].from < earliest_completion)
            .any(|index| match case[index].result {
                OpResult::Send(seq) => {
                    seq == length + 1 && search(case, done | 1 << index, length + 1, log_len)
                }
                OpResult::Read(count) => {
                    count.min(log_len) as u64 == length
                        && search(case, done | 1 << index, length, log_len)
                }
            })
    }
    search(case, 0, 0, log_len)
}

fn checker_accepts(case: &[TimedOp], name: &str) -> bool {
    let history = build_history(case);
    let checks = all_checks(&checkers::Expectations::default());
    let checker =
        checks.iter().find(|checker| checker.name() == name).expect("the checker should exist");
    checker.check(&history).outcome() == Outcome::Valid
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4096, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn order_and_search_checkers_agree_with_brute_force(case in cases()) {
        let expected = is_linearizable(&case);
        prop_assert_eq!(checker_accepts(&case, "order"), expected, "{:?}", case);
        prop_assert_eq!(checker_accepts(&case, "search"), expected, "{:?}", case);
    }
}

#[test]
fn generator_yields_linearizable_and_non_linearizable_cases() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let generated = (0..2000).filter_map(|_| cases().new_tree(&mut runner).ok());
    let linearizable_count = generated.filter(|tree| is_linearizable(&tree.current())).count();
    assert!(
        (200..1800).contains(&linearizable_count),
        "{linearizable_count} of 2000 cases are linearizable"
    );
}

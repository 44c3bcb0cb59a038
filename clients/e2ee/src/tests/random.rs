//! Property test: devices appear, send, crash and lose responses in random order while members are
//! removed and added again. In the end, every remaining device has decrypted each message once and in order, except
//! those from before it joined.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Copy, Debug)]
enum Op {
    Enqueue(usize),
    Receive(usize),
    Send(usize),
    Request(usize),
    Crash(usize),
    /// The device sends its next entry, loses the response and crashes.
    SendAndCrash(usize),
    AddDevice(usize),
    RemoveMember,
    /// Adds back the member who was removed last. The given device adds them, or the backend does
    /// if this is `None`.
    AddMember(Option<usize>),
    AdvanceTime,
}

fn any_op() -> impl Strategy<Value = Op> {
    let device = || 0..8_usize;
    prop_oneof![
        4 => device().prop_map(Op::Enqueue),
        8 => device().prop_map(Op::Receive),
        8 => device().prop_map(Op::Send),
        8 => device().prop_map(Op::Request),
        3 => device().prop_map(Op::Crash),
        3 => device().prop_map(Op::SendAndCrash),
        1 => device().prop_map(Op::AddDevice),
        1 => Just(Op::RemoveMember),
        1 => proptest::option::of(0..2_usize).prop_map(Op::AddMember),
        4 => Just(Op::AdvanceTime),
    ]
}

const NAMES: [&str; 4] = ["anna", "ben", "carl", "dora"];

fn run_ops(ops: &[Op]) {
    let mut world = Simulation::group(&NAMES);
    for name in NAMES {
        world.add_device(name);
    }
    world.publish_packages();
    world.enable_encryption(0);
    world.enable_encryption(1);
    let mut message_count = 0;
    let mut leaving = vec!["dora", "carl"];
    let mut former = Vec::new();
    for op in ops {
        let devices = world.device_count();
        let index = |device: usize| device % devices;
        match *op {
            Op::Enqueue(device) => {
                message_count += 1;
                world.enqueue(index(device), &format!("{message_count}"));
            }
            Op::Receive(device) => drop(world.deliver_next(index(device))),
            Op::Send(device) => drop(world.send_next_if_member(index(device))),
            Op::Request(device) => drop(world.serve_request(index(device))),
            Op::Crash(device) => world.crash(index(device)),
            Op::SendAndCrash(device) => {
                world.set_drop_responses(true);
                world.send_next_if_member(index(device));
                world.set_drop_responses(false);
                world.crash(index(device));
            }
            Op::AddDevice(device) if world.device_count() < 8 => {
                world.add_device(NAMES[device % 2]);
            }
            Op::AddDevice(_) => {}
            Op::RemoveMember => {
                former.extend(leaving.pop().inspect(|name| world.remove_member(name)));
            }
            Op::AddMember(adder) => {
                leaving.extend(former.pop().inspect(|name| world.add_member(name, adder)));
            }
            Op::AdvanceTime => world.advance_time(Duration::from_millis(300)),
        }
    }
    world.run_until_idle();
    world.enqueue(0, "the end");
    world.run_until_idle();
    assert_eq!(world.conflicts, 0, "a message id is always resent with the same bytes");
    world.check_invariants();
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 24,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn devices_decrypt_everything_after_joining_in_any_interleaving(
        steps in proptest::collection::vec(any_op(), 0..160),
    ) {
        run_ops(&steps);
    }
}

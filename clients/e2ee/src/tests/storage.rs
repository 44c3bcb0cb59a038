//! Tests of how much a device writes to its store, and reads from it.

use super::*;

#[test]
fn decrypted_message_changes_under_8_kb_in_a_group_of_100() {
    let names: Vec<String> = (0..100).map(|number| format!("member{number}")).collect();
    let mut world = Simulation::group(&Vec::from_iter(names.iter().map(String::as_str)));
    let devices: Vec<usize> = names.iter().map(|name| world.add_device(name)).collect();
    // Only these three devices process the log, which keeps the test cheap.
    let reader = devices[0];
    let senders = [devices[37], devices[99]];
    world.enable_encryption(reader);
    let mut sizes = [Vec::new(), Vec::new()];
    for epoch in 0..=group::PAST_EPOCHS {
        if epoch > 0 {
            world.rekey(reader);
        }
        while world.serve_request(reader) | world.send_next(reader) {}
        for sender in senders {
            world.deliver_whole_log(sender);
            // Measure two rounds. In the first, the reader has to derive the sender's keys. In the
            // second, it already has them.
            for sizes in &mut sizes {
                world.deliver_whole_log(reader);
                world.force_send(sender, "hello");
                let before = world.written_bytes(reader);
                assert!(world.deliver_next(reader));
                sizes.push(world.written_bytes(reader) - before);
            }
        }
    }
    assert_eq!(world.texts(reader).len(), 16);
    // Where a value is cut into pieces depends on the random keys in it, so a single message can
    // cause an unusually large write. The average therefore has a tighter bound than each message.
    for sizes in sizes {
        assert!(sizes.iter().sum::<usize>() / sizes.len() < 8000, "{sizes:?}");
        assert!(sizes.iter().all(|bytes| *bytes < 16_000), "{sizes:?}");
    }
}

#[test]
fn start_loads_only_the_conversations_with_unfinished_work() {
    let mut world = Simulation::direct(&["anna", "ben"]);
    let [anna, _] = ["anna", "ben"].map(|name| world.add_device(name));
    world.enable_encryption(anna);
    // `evict` loads 40 other conversations to push this one out of memory. Those conversations stay
    // in the store.
    world.evict(anna);
    world.crash(anna);
    world.run_until_idle();
    world.with_keys(anna, |keys, _| assert_eq!(keys.loaded(), []));

    world.rekey(anna);
    assert!(world.serve_request(anna), "anna prepares a commit");
    world.crash(anna);
    assert!(world.send_next(anna), "she sends it after the restart");
    world.with_keys(anna, |keys, id| assert_eq!(keys.loaded(), [id]));
}

#[test]
fn start_does_not_load_a_chat_group_that_the_device_has_only_read() {
    let mut world = Simulation::group(&["anna", "ben"]);
    let [anna, ben] = ["anna", "ben"].map(|name| world.add_device(name));
    world.enable_encryption(anna);
    while world.serve_request(anna) | world.send_next(anna) {}
    world.deliver_whole_log(ben);
    world.crash(ben);
    world.with_keys(ben, |keys, id| {
        assert_eq!(keys.unfinished(), []);
        assert!(keys.has_keys(id) && !keys.can_send(id), "he asks for the members when he writes");
    });
}

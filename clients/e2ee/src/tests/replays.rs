//! Tests of a node that tries to make a device show a message twice.

use super::*;

/// What happens to the device between the genuine delivery and the repeated one.
type Interruption = fn(&mut Simulation, usize);

/// Returns a conversation whose log has the handshake that welcomes ben, and then anna's message.
fn ben_has_read_one_message() -> (Simulation, [usize; 2]) {
    let mut world = Simulation::direct(&["anna", "ben"]);
    let [anna, ben] = ["anna", "ben"].map(|name| world.add_device(name));
    // Let both devices create their identities first. Otherwise ben would later replace the key
    // package for which the Welcome is made.
    world.run_until_idle();
    world.enable_encryption(anna);
    world.enqueue(anna, "pay 100");
    world.run_until_idle();
    assert_eq!(world.texts(ben), ["pay 100"]);
    (world, [anna, ben])
}

fn claim_rewrite(world: &mut Simulation, device: usize) {
    world.with_keys(device, Keyring::on_history_rewritten);
}

#[test]
fn replayed_welcome_does_not_bring_back_the_keys_of_an_old_message() {
    let interruptions: [Interruption; 5] = [
        |_, _| {},
        claim_rewrite,
        Simulation::crash,
        Simulation::restart_from_version_0_2,
        |world, device| {
            world.restart_from_version_0_2(device);
            claim_rewrite(world, device);
            world.crash(device);
        },
    ];
    for (case, interrupt) in interruptions.into_iter().enumerate() {
        let (mut world, [_, ben]) = ben_has_read_one_message();
        interrupt(&mut world, ben);
        world.inject_future_message();
        world.replay(1);
        world.replay(2);
        world.deliver_whole_log(ben);
        assert_eq!(world.texts(ben), ["pay 100"], "case {case}");
        assert!(!world.has_keys(ben), "case {case}: the Welcome was used again");
    }
}

#[test]
fn message_that_was_encrypted_again_after_a_false_refusal_is_shown_once() {
    let interruptions: [Interruption; 4] = [
        |_, _| {},
        Simulation::deliver_whole_log,
        |world, device| {
            world.deliver_whole_log(device);
            world.crash(device);
        },
        Simulation::evict,
    ];
    for (case, interrupt) in interruptions.into_iter().enumerate() {
        let (mut world, [anna, ben]) = ben_has_read_one_message();
        world.force_send_as(anna, "refused", "pay 200");
        interrupt(&mut world, ben);
        world.force_send_as(anna, "refused", "pay 200");
        world.deliver_as_one_batch(ben);
        assert_eq!(world.texts(ben), ["pay 100", "pay 200"], "case {case}");
        assert_eq!(world.unreadable(ben), [UnreadableReason::AuthenticationFailed], "case {case}");
    }
}

#[test]
fn message_from_the_key_backup_does_not_arrive_again_as_a_ciphertext() {
    let (mut world, [anna, ben]) = ben_has_read_one_message();
    let body = Some(frames::MessageBody { text: "yes".into(), ..Default::default() });
    let entry = frames::BackedUpMessage {
        sender: "anna".into(),
        message_id: "withheld".into(),
        body,
        signer: None,
    };
    world.store_secret(ben, crate::backup::shown_name(&entry));
    world.force_send_as(anna, "withheld", "yes");
    world.force_send_as(anna, "another", "yes");
    world.deliver_whole_log(ben);
    assert_eq!(world.texts(ben), ["pay 100", "yes"]);
    assert_eq!(world.unreadable(ben), [UnreadableReason::AuthenticationFailed]);
}

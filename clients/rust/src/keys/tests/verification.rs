//! Tests of announcing new devices, and of pausing for a verified contact's new device.

use super::simulation::Simulation;

/// Returns a group with one device each of anna, ben and cara, in which anna has verified ben.
fn group_with_verified_ben() -> (Simulation, [usize; 3]) {
    let mut world = Simulation::group(&["anna", "ben", "cara"]);
    let devices = ["anna", "ben", "cara"].map(|name| world.add_device(name));
    world.enable_encryption(devices[0]);
    world.run_until_idle();
    let number = world.safety_number(devices[1], "anna").expect("ben has the keys");
    assert!(world.verify(devices[0], "ben", &number), "both see the same number");
    (world, devices)
}

/// Adds a device that joins by an external commit.
fn join(world: &mut Simulation, name: &str) -> usize {
    let device = world.add_device(name);
    world.enqueue(device, "joined");
    world.run_until_idle();
    device
}

#[test]
fn new_device_is_announced_once_but_not_to_itself() {
    let (mut world, devices) = group_with_verified_ben();
    for device in devices {
        assert!(world.take_new_devices(device).is_empty(), "the first tree is not announced");
    }
    world.crash(devices[2]);
    let tablet = join(&mut world, "cara");
    for device in devices {
        assert_eq!(world.take_new_devices(device), ["cara"], "device {device}");
    }
    assert!(world.take_new_devices(tablet).is_empty());
    world.rekey(devices[1]);
    world.run_until_idle();
    assert!(world.take_new_devices(devices[0]).is_empty());
}

#[test]
fn device_that_an_own_commit_adds_is_announced_and_pauses_sending() {
    let (mut world, [anna, ben, _]) = group_with_verified_ben();
    world.add_device("ben");
    world.publish_packages();
    world.rekey(anna);
    while world.serve_request(anna) | world.send_next(anna) {}
    assert_eq!(world.take_new_devices(anna), ["ben"]);
    world.enqueue(anna, "waits");
    world.run_until_idle();
    assert!(world.texts(ben).is_empty());
}

#[test]
fn sending_pauses_until_a_verified_contacts_new_device_is_verified() {
    let (mut world, [anna, ben, _]) = group_with_verified_ben();
    let old_number = world.safety_number(anna, "ben").expect("anna has the keys");
    join(&mut world, "cara");
    world.enqueue(anna, "cara is not verified");
    world.run_until_idle();
    let tablet = join(&mut world, "ben");
    world.crash(anna);
    world.enqueue(anna, "waits");
    world.run_until_idle();
    assert_eq!(world.texts(ben), ["joined", "cara is not verified", "joined"]);
    assert!(!world.verify(anna, "ben", &old_number), "the number has changed");
    let number = world.safety_number(tablet, "anna").expect("the tablet has the keys");
    assert!(world.verify(anna, "ben", &number));
    world.run_until_idle();
    assert_eq!(world.texts(tablet), ["joined", "waits"]);
}

#[test]
fn removing_the_device_or_the_verification_resumes_sending() {
    for remove_device in [true, false] {
        let (mut world, [anna, ben, _]) = group_with_verified_ben();
        let tablet = join(&mut world, "ben");
        world.enqueue(anna, "waits");
        world.run_until_idle();
        assert_eq!(world.texts(ben), ["joined"]);
        if remove_device {
            world.sign_out(tablet);
            // Handshakes continue during the pause.
            world.rekey(anna);
        } else {
            world.unverify(anna, "ben");
        }
        world.run_until_idle();
        assert_eq!(world.texts(ben), ["joined", "waits"], "remove_device: {remove_device}");
    }
}

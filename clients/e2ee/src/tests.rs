//! Tests of the MLS state machine, with several devices that share one simulated conversation log.
//! The log accepts and refuses entries as the cluster does, and a crashed device restarts from its
//! stored secrets only.

mod backup;
mod hostile;
mod random;
mod replays;
mod simulation;
mod storage;
mod verification;

use std::time::Duration;

use chat::{Body, ConversationId, Handshake, MessageId, Timestamp, UserId};
use proto::frame::SendTarget;
use proto::frames;

use super::*;
use simulation::{SecretStore, Simulation, Tampering};

#[test]
fn all_devices_of_both_users_decrypt_each_others_messages() {
    let mut world = Simulation::direct(&["anna", "ben"]);
    let anna = world.add_device("anna");
    let laptop = world.add_device("anna");
    let ben = world.add_device("ben");
    let tablet = world.add_device("ben");
    world.enable_encryption(anna);
    world.enqueue(anna, "hello");
    world.run_until_idle();
    world.enqueue(tablet, "hello yourself");
    world.run_until_idle();
    for device in [anna, laptop, ben, tablet] {
        assert_eq!(world.texts(device), ["hello", "hello yourself"], "device {device}");
    }
    assert!(!world.log_contains("hello"), "the log must not contain plaintext");
    let number = world.safety_number(anna, "ben");
    assert!(
        number.is_ok() && number == world.safety_number(ben, "anna"),
        "both users compute the same safety number"
    );
}

#[test]
fn concurrent_group_creation_loses_no_message() {
    let mut world = Simulation::direct(&["anna", "ben"]);
    let anna = world.add_device("anna");
    let ben = world.add_device("ben");
    world.publish_packages();
    for device in [anna, ben] {
        world.enable_encryption(device);
        world.enqueue(device, "me first");
        world.serve_request(device);
        world.serve_request(device);
    }
    world.run_until_idle();
    assert_eq!(world.texts(anna), ["me first", "me first"]);
    assert_eq!(world.texts(ben), ["me first", "me first"]);
}

#[test]
fn removed_member_cannot_decrypt_later_messages() {
    let mut world = Simulation::group(&["anna", "ben", "eve"]);
    let anna = world.add_device("anna");
    let ben = world.add_device("ben");
    let eve = world.add_device("eve");
    world.enable_encryption(anna);
    world.enqueue(anna, "all of us");
    world.run_until_idle();
    world.remove_member("eve");
    world.enqueue(ben, "without her");
    world.run_until_idle();
    assert_eq!(world.texts(anna), ["all of us", "without her"]);
    // Eve cannot read the new message even if she gets the whole log.
    world.deliver_whole_log(eve);
    assert_eq!(world.texts(eve), ["all of us"]);
    assert!(!world.has_keys(eve));
}

#[test]
fn member_who_is_added_again_can_write_before_anybody_else_does() {
    // If `is_rekey_due` is true, a second member is removed too, so the keys must change again. The
    // first thing that ben's device tries to send after his return is then a commit, not a message.
    for is_rekey_due in [false, true] {
        let names = ["anna", "ben", "cara"];
        let mut world = Simulation::group(&names);
        let [anna, ben, _] = names.map(|name| world.add_device(name));
        world.enable_encryption(anna);
        world.run_until_idle();
        world.remove_member("ben");
        world.enqueue(anna, "without him");
        world.run_until_idle();
        world.add_member("ben", None);
        // The crash makes ben forget that he must check his epoch. He can now learn that his keys
        // are old only when the cluster refuses something that he sends.
        world.crash(ben);
        if is_rekey_due {
            world.remove_member("cara");
        }
        world.enqueue(ben, "the end");
        world.run_until_idle();
        assert_eq!(world.texts(ben), ["the end"]);
        world.check_invariants();
    }
}

#[test]
fn member_who_is_added_again_joins_without_a_message_to_send() {
    let names = ["anna", "ben"];
    let mut world = Simulation::group(&names);
    let [anna, ben] = names.map(|name| world.add_device(name));
    world.enable_encryption(anna);
    world.run_until_idle();
    world.remove_member("ben");
    world.enqueue(anna, "without him");
    world.run_until_idle();
    world.add_member("ben", None);
    world.run_until_idle();
    world.enqueue(anna, "welcome back");
    world.run_until_idle();
    assert_eq!(world.texts(ben), ["welcome back"]);
}

#[test]
fn member_who_is_added_again_does_not_take_a_missed_handshake_for_their_own() {
    // Test both cases for the first entry that ben is sent after his return: a handshake, and a
    // message.
    for is_handshake_first in [true, false] {
        let names = ["anna", "ben"];
        let mut world = Simulation::group(&names);
        let [anna, ben] = names.map(|name| world.add_device(name));
        world.enable_encryption(anna);
        world.run_until_idle();
        world.rekey(ben);
        assert!(world.serve_request(ben), "ben prepares a commit, which he cannot send in time");
        world.remove_member("ben");
        world.enqueue(anna, "without him");
        world.run_until_idle();
        world.add_member("ben", is_handshake_first.then_some(anna));
        world.enqueue(anna, "welcome back");
        while world.serve_request(anna) | world.send_next(anna) {}
        world.deliver_whole_log(ben);
        world.run_until_idle();
        world.enqueue(ben, "the end");
        world.run_until_idle();
        world.check_invariants();
        assert_eq!(world.texts(ben).contains(&"welcome back".to_owned()), is_handshake_first);
    }
}

#[test]
fn device_whose_commit_got_no_response_follows_the_next_epoch() {
    for is_handshake_first in [true, false] {
        let mut world = Simulation::direct(&["anna", "ben"]);
        let [anna, ben] = ["anna", "ben"].map(|name| world.add_device(name));
        world.enable_encryption(anna);
        world.run_until_idle();
        world.rekey(ben);
        world.set_drop_responses(true);
        assert!(world.serve_request(ben) && world.send_next(ben));
        world.set_drop_responses(false);
        world.deliver_whole_log(anna);
        if is_handshake_first {
            world.rekey(anna);
        }
        world.enqueue(anna, "in a new epoch");
        while world.serve_request(anna) | world.send_next(anna) {}
        world.deliver_whole_log(ben);
        assert_eq!(world.texts(ben), ["in a new epoch"]);
    }
}

#[test]
fn device_whose_epoch_is_stale_waits_for_a_handshake_that_is_on_its_way() {
    let names = ["anna", "ben", "cara"];
    let mut world = Simulation::group(&names);
    let [anna, ben, _] = names.map(|name| world.add_device(name));
    world.enable_encryption(anna);
    world.enqueue(ben, "hello");
    world.run_until_idle();
    world.remove_member("cara");
    world.enqueue(anna, "new keys");
    while world.serve_request(anna) | world.send_next(anna) {}
    world.enqueue(ben, "the end");
    for _ in 0..10 {
        world.send_next(ben);
        world.serve_request(ben);
        world.advance_time(Duration::from_secs(1));
    }
    world.run_until_idle();
    assert_eq!(world.texts(ben), ["hello", "new keys", "the end"]);
}

#[test]
fn member_who_is_added_during_a_commit_gets_a_welcome() {
    let mut world = Simulation::group(&["anna", "ben"]);
    let [anna, _, cara] = ["anna", "ben", "cara"].map(|name| world.add_device(name));
    world.enable_encryption(anna);
    world.run_until_idle();
    world.rekey(anna);
    assert!(world.serve_request(anna), "the commit is prepared from this roster");
    world.add_member("cara", Some(anna));
    world.enqueue(anna, "welcome");
    while world.serve_request(anna) | world.send_next(anna) {}
    world.run_until_idle();
    assert_eq!(world.texts(cara), ["welcome"]);
}

#[test]
fn remaining_devices_read_each_other_after_the_first_two_have_left() {
    // After anna and ben have left, the left half of the MLS tree is blank. The tree's root is also
    // blank until the next commit.
    let names = ["anna", "ben", "cara", "dora"];
    let mut world = Simulation::group(&names);
    let [anna, _, cara, dora] = names.map(|name| world.add_device(name));
    world.enable_encryption(anna);
    world.run_until_idle();
    world.remove_member("anna");
    world.remove_member("ben");
    for sender in [cara, dora, cara] {
        world.enqueue(sender, "the end");
        world.run_until_idle();
        world.rekey(sender);
        world.run_until_idle();
    }
    assert_eq!(world.texts(cara), ["the end"; 3]);
    assert_eq!(world.texts(dora), ["the end"; 3]);
    world.check_invariants();
}

/// Returns a group of anna and ben, with a device of cara that is not in the MLS group yet.
fn group_that_lacks_cara() -> (Simulation, [usize; 3]) {
    let mut world = Simulation::group(&["anna", "ben", "cara"]);
    let [anna, ben] = ["anna", "ben"].map(|name| world.add_device(name));
    world.enable_encryption(anna);
    world.run_until_idle();
    let cara = world.add_device("cara");
    (world, [anna, ben, cara])
}

#[test]
fn absent_device_follows_a_commit_whose_key_package_has_expired_since() {
    let (mut world, [anna, ben, cara]) = group_that_lacks_cara();
    let lifetime = device::lifetime_until(entropy::unix_time_seconds() - 1);
    world.with_keys(cara, |keys, _| keys.device.create_package(lifetime)).expect("created");
    // Anna skips checking the key package's age, as if she had made the commit before the package
    // expired.
    world.commit_unpublished_device(anna, cara);
    assert!(world.send_next(anna));
    world.force_send(anna, "after the commit");
    world.deliver_whole_log(ben);
    assert_eq!(world.take_new_devices(ben), ["cara"]);
    assert_eq!(world.texts(ben), ["after the commit"]);
    assert!(world.blamed(ben).is_empty());
}

/// Returns lifetimes that are current now, but are not on every clock or will not stay so.
fn clock_dependent_lifetimes() -> [openmls::prelude::Lifetime; 4] {
    let now = entropy::unix_time_seconds();
    let distant = device::lifetime_until(now + 80 * 86_400).not_after();
    [(now - 3600, now + 84 * 86_400), (1, now + 600), (0, now + 600), (now - 1, distant)]
        .map(|(not_before, not_after)| openmls::prelude::Lifetime::init(not_before, not_after))
}

#[test]
fn key_package_that_an_absent_device_might_refuse_is_not_added() {
    for lifetime in clock_dependent_lifetimes() {
        let (mut world, [anna, ben, cara]) = group_that_lacks_cara();
        world.with_keys(cara, |keys, _| keys.device.create_package(lifetime)).expect("created");
        assert!(world.serve_request(cara), "cara publishes the package");
        let tablet = world.add_device("ben");
        assert!(world.serve_request(tablet), "the tablet publishes a proper one");
        world.rekey(anna);
        world.enqueue(anna, "after the commit");
        while world.serve_request(anna) | world.send_next(anna) {}
        world.deliver_whole_log(ben);
        assert_eq!(world.take_new_devices(ben), ["ben"], "{lifetime:?}");
        assert_eq!(world.texts(ben), ["after the commit"]);
    }
}

#[test]
fn device_replaces_a_key_package_that_nobody_would_add() {
    for lifetime in clock_dependent_lifetimes() {
        let (mut world, [anna, _, cara]) = group_that_lacks_cara();
        world.with_keys(cara, |keys, _| keys.device.create_package(lifetime)).expect("created");
        assert!(world.serve_request(cara), "cara publishes the package");
        world.crash(cara);
        world.with_keys(cara, |keys, _| keys.renew_package_if_due(Timestamp(1))).expect("renewed");
        assert!(world.serve_request(cara), "cara publishes its replacement");
        world.rekey(anna);
        world.enqueue(anna, "welcome");
        while world.serve_request(anna) | world.send_next(anna) {}
        world.deliver_whole_log(cara);
        assert_eq!(world.texts(cara), ["welcome"], "{lifetime:?}");
    }
}

#[test]
fn members_follow_a_commit_with_a_key_package_that_they_would_not_add() {
    for lifetime in clock_dependent_lifetimes() {
        let (mut world, [anna, ben, cara]) = group_that_lacks_cara();
        world.with_keys(cara, |keys, _| keys.device.create_package(lifetime)).expect("created");
        world.commit_unpublished_device(anna, cara);
        assert!(world.send_next(anna));
        world.force_send(anna, "after the commit");
        // Cara has replaced the package by the time that its Welcome arrives.
        world.with_keys(cara, |keys, _| keys.renew_package_if_due(Timestamp(1))).expect("renewed");
        for device in [ben, cara] {
            world.deliver_whole_log(device);
            assert_eq!(world.texts(device), ["after the commit"], "{lifetime:?}");
            assert!(world.blamed(device).is_empty());
        }
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "OpenMLS reads the real clock")]
fn commit_with_a_key_package_whose_lifetime_has_ended_blames_nobody() {
    let (mut world, [anna, ben, cara]) = group_that_lacks_cara();
    // OpenMLS compares a key package's lifetime with the real clock, on both anna's and ben's
    // device. So the package must really expire between anna's commit and its delivery to ben.
    let end = entropy::unix_time_seconds() + 4;
    let lifetime = openmls::prelude::Lifetime::init(1, end);
    world.with_keys(cara, |keys, _| keys.device.create_package(lifetime)).expect("created");
    world.commit_unpublished_device(anna, cara);
    assert!(world.send_next(anna));
    while entropy::unix_time_seconds() <= end {
        std::thread::sleep(Duration::from_millis(100));
    }
    world.deliver_whole_log(ben);
    assert!(world.blamed(ben).is_empty());
    assert!(!world.has_keys(ben), "ben cannot follow the commit, and has to join again");
    world.sign_out(cara);
    world.run_until_idle();
    world.enqueue(anna, "the end");
    world.run_until_idle();
    world.check_invariants();
}

#[test]
fn unpublished_device_is_removed_with_the_member_that_added_it() {
    for extra_members in [0, 60] {
        let extra_members: Vec<String> =
            (0..extra_members).map(|number| format!("m{number}")).collect();
        let names =
            ["anna", "ben", "mallory"].into_iter().chain(extra_members.iter().map(String::as_str));
        let mut world = Simulation::group(&names.collect::<Vec<_>>());
        let [anna, ben, mallory] = ["anna", "ben", "mallory"].map(|name| world.add_device(name));
        world.enable_encryption(anna);
        world.run_until_idle();
        world.enqueue(mallory, "all of us");
        world.run_until_idle();
        let impostor = world.add_impostor("ben");
        world.commit_unpublished_device(mallory, impostor);
        world.run_until_idle();
        world.enqueue(anna, "and one more");
        world.run_until_idle();
        world.deliver_whole_log(impostor);
        assert_eq!(
            world.texts(impostor),
            ["and one more"],
            "the impostor can read what mallory can"
        );
        world.remove_member("mallory");
        world.enqueue(anna, "without her");
        world.run_until_idle();
        world.deliver_whole_log(impostor);
        assert_eq!(
            world.texts(impostor),
            ["and one more"],
            "with {} extra members",
            extra_members.len()
        );
        assert_eq!(world.texts(ben), ["all of us", "and one more", "without her"]);
    }
}

#[test]
fn key_package_published_under_another_identity_is_ignored() {
    let mut world = Simulation::group(&["anna", "ben", "mallory"]);
    let [anna, ben, _] = ["anna", "ben", "mallory"].map(|name| world.add_device(name));
    let impostor = world.add_impostor("ben");
    world.publish_as("mallory", impostor);
    world.enable_encryption(anna);
    world.enqueue(anna, "hello");
    world.run_until_idle();
    world.deliver_whole_log(impostor);
    assert!(!world.has_keys(impostor));
    assert_eq!(world.texts(ben), ["hello"]);
}

#[test]
fn member_removed_during_a_roster_request_gets_no_new_keys() {
    let mut world = Simulation::group(&["anna", "ben", "eve"]);
    let [anna, ben, eve] = ["anna", "ben", "eve"].map(|name| world.add_device(name));
    world.enable_encryption(anna);
    world.enqueue(anna, "all of us");
    world.run_until_idle();
    world.rekey(anna);
    let requested = world.serve_request_while(anna, |world| {
        world.remove_member("eve");
        world.notify_removal(anna, "eve");
    });
    assert!(requested, "the device requests the roster");
    world.enqueue(anna, "without her");
    world.run_until_idle();
    world.deliver_whole_log(eve);
    assert_eq!(world.texts(eve), ["all of us"]);
    assert_eq!(world.texts(ben), ["all of us", "without her"]);
}

#[test]
fn device_that_joins_a_large_group_during_a_roster_request_stays() {
    let extra_members: Vec<String> = (0..60).map(|number| format!("m{number}")).collect();
    let names = ["anna", "ben"].into_iter().chain(extra_members.iter().map(String::as_str));
    let mut world = Simulation::group(&names.collect::<Vec<_>>());
    let [anna, ben] = ["anna", "ben"].map(|name| world.add_device(name));
    world.enable_encryption(anna);
    world.enqueue(anna, "before");
    world.run_until_idle();
    let late = world.add_device("ben");
    world.enqueue(late, "I am new");
    // The device publishes its key package, learns that the conversation is encrypted, and prepares
    // an external commit.
    for _ in 0..3 {
        assert!(world.serve_request(late));
        world.advance_time(Duration::from_millis(600));
    }
    world.rekey(anna);
    let requested = world.serve_request_while(anna, |world| {
        world.send_next(late);
        while world.deliver_next(anna) {}
    });
    assert!(requested, "the device requests the roster");
    world.advance_time(Duration::from_millis(600));
    world.serve_request(anna);
    assert!(world.send_next(anna), "anna sends a commit");
    while world.deliver_next(late) {}
    assert!(world.has_keys(late), "the new device must not be removed as unpublished");
    world.run_until_idle();
    assert_eq!(world.texts(ben), ["before", "I am new"]);
}

#[test]
fn signed_out_device_is_removed_by_the_next_commit() {
    let mut world = Simulation::direct(&["anna", "ben"]);
    let anna = world.add_device("anna");
    let ben = world.add_device("ben");
    let stolen = world.add_device("anna");
    world.enable_encryption(anna);
    world.enqueue(ben, "hello");
    world.run_until_idle();
    world.sign_out(stolen);
    world.rekey(ben);
    world.run_until_idle();
    world.enqueue(ben, "it was stolen");
    world.run_until_idle();
    assert_eq!(world.texts(anna), ["hello", "it was stolen"]);
    world.deliver_whole_log(stolen);
    assert_eq!(world.texts(stolen), ["hello"]);
}

#[test]
fn second_removal_during_a_rekey_excludes_both_members() {
    let mut world = Simulation::group(&["anna", "ben", "eve", "mallory"]);
    let devices = ["anna", "ben", "eve", "mallory"].map(|name| world.add_device(name));
    world.enable_encryption(devices[0]);
    world.enqueue(devices[0], "all of us");
    world.run_until_idle();
    world.remove_member("eve");
    world.enqueue(devices[0], "without eve");
    // Mallory is removed while the commit that removes eve is in progress.
    for _ in 0..3 {
        world.send_next(devices[0]);
        world.serve_request(devices[0]);
    }
    world.remove_member("mallory");
    world.run_until_idle();
    for removed in &devices[2..] {
        world.deliver_whole_log(*removed);
        assert_eq!(world.texts(*removed), ["all of us"]);
    }
    assert_eq!(world.texts(devices[1]), ["all of us", "without eve"]);
}

#[test]
fn new_device_joins_externally_and_cannot_read_earlier_messages() {
    let mut world = Simulation::direct(&["anna", "ben"]);
    let anna = world.add_device("anna");
    let ben = world.add_device("ben");
    world.enable_encryption(anna);
    world.enqueue(anna, "before");
    world.run_until_idle();
    let new_device = world.add_device("ben");
    world.enqueue(new_device, "I am new");
    world.run_until_idle();
    world.enqueue(anna, "after");
    world.run_until_idle();
    assert_eq!(world.texts(new_device), ["I am new", "after"]);
    assert_eq!(world.unreadable(new_device), [UnreadableReason::BeforeJoining]);
    assert_eq!(world.texts(ben), ["before", "I am new", "after"]);
}

#[test]
fn replayed_misattributed_and_plaintext_messages_are_rejected() {
    let mut world = Simulation::direct(&["anna", "ben"]);
    let anna = world.add_device("anna");
    let ben = world.add_device("ben");
    world.enable_encryption(anna);
    world.enqueue(anna, "yes");
    world.run_until_idle();
    // Replay the message under another id, then under another sender, then inject plaintext.
    world.replay_last(|entry| entry.id = "again".into());
    world.replay_last(|entry| {
        entry.sender = DeviceIdentity::parse(b"ben/00000000000000aa").expect("valid")
    });
    world.inject_plaintext("I never said this");
    world.run_until_idle();
    assert_eq!(world.texts(ben), ["yes"]);
    let forged = [
        UnreadableReason::AuthenticationFailed,
        UnreadableReason::AuthenticationFailed,
        UnreadableReason::UnexpectedPlaintext,
    ];
    assert_eq!(world.unreadable(ben), forged);
    world.enqueue(ben, "go on");
    world.run_until_idle();
    assert_eq!(
        world.texts(anna).last().map(String::as_str),
        Some("go on"),
        "the conversation continues"
    );
}

fn flip_last_bit(bytes: &mut [u8]) {
    *bytes.last_mut().expect("not empty") ^= 1;
}

/// Ways to make a handshake invalid. Flipping the last bit of a commit corrupts its membership tag,
/// and flipping the last bit of a GroupInfo corrupts its signature.
const TAMPERINGS: [Tampering; 6] = [
    |handshake, _| (handshake.commit, handshake.group_info) = (vec![1], vec![1]),
    |handshake, _| flip_last_bit(&mut handshake.commit),
    |handshake, _| flip_last_bit(&mut handshake.group_info),
    |handshake, previous| handshake.group_info = previous.to_vec(),
    |handshake, _| (handshake.commit, handshake.group_info) = (Vec::new(), vec![1]),
    |handshake, _| {
        flip_last_bit(&mut handshake.commit);
        flip_last_bit(&mut handshake.group_info);
    },
];

#[test]
fn invalid_handshake_is_blamed_and_group_resets_without_message_loss() {
    for (case, tampering) in TAMPERINGS.into_iter().enumerate() {
        let mut world = Simulation::group(&["anna", "ben", "mallory"]);
        let [anna, ben, mallory] = ["anna", "ben", "mallory"].map(|name| world.add_device(name));
        world.enable_encryption(anna);
        world.run_until_idle();
        for _ in 0..2 {
            world.rekey(mallory);
            world.send_tampered(mallory, tampering);
            // Anna has not received the invalid handshake yet, so she still encrypts with the keys
            // of the group that the handshake has broken.
            world.enqueue(anna, "in flight");
            assert!(world.send_next(anna));
            assert!(world.deliver_next(ben));
            world.crash(ben);
            world.run_until_idle();
            world.crash(anna);
            world.enqueue(ben, "recovered");
            world.run_until_idle();
        }
        for device in [anna, ben] {
            assert_eq!(world.texts(device), ["in flight", "recovered"].repeat(2), "case {case}");
            assert_eq!(world.blamed(device), ["mallory", "mallory"], "case {case}");
        }
        assert!(world.has_retired_keys(ben));
        world.remove_member("mallory");
        let late = world.add_device("ben");
        world.enqueue(late, "joined after the reset");
        world.run_until_idle();
        assert_eq!(world.texts(anna).last().map(String::as_str), Some("joined after the reset"));
        for _ in 0..3 {
            world.rekey(anna);
            world.run_until_idle();
        }
        assert!(!world.has_retired_keys(anna) && !world.has_retired_keys(ben), "case {case}");
    }
}

#[test]
fn non_member_device_resets_group_after_invalid_first_handshake() {
    let mut world = Simulation::direct(&["anna", "ben"]);
    let anna = world.add_device("anna");
    let ben = world.add_device("ben");
    world.enable_encryption(anna);
    world.send_tampered(anna, |handshake, _| flip_last_bit(&mut handshake.group_info));
    // Ben learns of the group from the cluster, before he receives the handshake.
    world.enqueue(ben, "recovered");
    for _ in 0..4 {
        world.serve_request(ben);
        world.advance_time(Duration::from_millis(600));
    }
    assert!(world.send_next(ben) && world.has_keys(ben));
    world.run_until_idle();
    assert_eq!(world.texts(anna), ["recovered"]);
}

#[test]
fn group_is_not_created_if_no_other_member_has_a_key_package() {
    let mut world = Simulation::direct(&["anna", "ben"]);
    let anna = world.add_device("anna");
    world.enable_encryption(anna);
    world.enqueue(anna, "is anybody there");
    world.run_until_idle();
    assert!(
        world.has_given_up(anna) && world.log_is_empty(),
        "the device gives up and sends no plaintext"
    );
}

#[test]
fn resent_message_is_encrypted_only_once() {
    let mut world = Simulation::direct(&["anna", "ben"]);
    let anna = world.add_device("anna");
    let ben = world.add_device("ben");
    world.enable_encryption(anna);
    world.run_until_idle();
    world.enqueue(anna, "once");
    world.set_drop_responses(true);
    for _ in 0..3 {
        world.send_next(anna);
        world.crash(anna);
    }
    world.set_drop_responses(false);
    world.run_until_idle();
    assert_eq!(world.texts(ben), ["once"]);
    assert_eq!(world.conflicts, 0, "a message id is always resent with the same bytes");
}

#[test]
fn unacknowledged_plaintext_message_is_not_resent_encrypted() {
    let mut world = Simulation::direct(&["anna", "ben"]);
    let anna = world.add_device("anna");
    let ben = world.add_device("ben");
    world.publish_packages();
    world.enqueue(ben, "before there were keys");
    world.serve_request(ben);
    world.set_drop_responses(true);
    assert!(world.send_next(ben));
    world.set_drop_responses(false);
    world.crash(ben);
    world.enable_encryption(anna);
    while !world.has_keys(anna) {
        assert!(world.serve_request(anna) | world.send_next(anna));
    }
    // Ben joins the group before he resends the message.
    while world.deliver_next(ben) {}
    assert!(world.has_keys(ben));
    world.run_until_idle();
    assert_eq!(world.texts(anna), ["before there were keys"]);
    assert_eq!(world.conflicts, 0, "a message id is always resent with the same bytes");
}

#[test]
fn only_the_asset_path_of_an_attachment_stays_in_plaintext() {
    let mut world = Simulation::direct(&["anna", "ben"]);
    let anna = world.add_device("anna");
    let _ben = world.add_device("ben");
    world.enable_encryption(anna);
    world.run_until_idle();
    let path = "/v1.0/asset/30313233343536373839616263646566";
    let uris = [format!("{path}#name=plan.pdf&key=00ff"), "https://example.org/plan".to_owned()];
    let asset = chat::AssetId::new(*b"0123456789abcdef");
    let attachments = vec![chat::Attachment {
        asset,
        name: "plan.pdf".into(),
        media_type: "a/b".into(),
        size: 1,
    }];
    let body =
        Body { attachment: true, attachment_uris: uris.into(), attachments, ..Body::default() };
    let sent = world.encrypt(anna, body);
    assert_eq!(sent.attachments, []);
    assert_eq!(sent.attachment_uris, [path], "the cluster needs the path to grant members access");
}

#[test]
fn rewritten_history_does_not_turn_encryption_off() {
    let [anna, ben] = ["anna", "ben"].map(|name| UserId::parse(name).expect("valid"));
    let id = ConversationId::direct(&anna, &ben);
    for was_encrypted in [true, false] {
        let identity = DeviceIdentity { user: anna.clone(), device: chat::DeviceId(1) };
        let mut keys = SecretStore::default().restore(identity);
        let group = keys.groups.get_mut(id);
        group.set_encrypted(was_encrypted);
        group.record_encrypted_seq(was_encrypted.then_some(1));
        keys.on_history_rewritten(id);
        let request = KeyRequest::FetchGroupInfo(id);
        keys.handle_response(Duration::ZERO, &request, KeyResponse::NotEncrypted).expect("usable");
        assert_eq!(keys.is_encrypted(id), Some(was_encrypted));
        assert_eq!(keys.can_send(id), !was_encrypted);
        assert_eq!(keys.is_encrypted_at(id, 2), was_encrypted);
    }
}

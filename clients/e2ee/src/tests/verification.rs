//! Tests of announcing new devices and of cross-signing, mostly against a node that lies.

use openmls::prelude::Lifetime;
use prost::Message as _;
use proto::frames::{BackedUpIdentity, CrossSigning};

use super::simulation::{Simulation, user};
use super::*;
use crate::cross_signing::{ApprovalSecrets, DeviceKey, OwnIdentity};
use crate::{ApprovalCode, IdentityError, IdentityStatus, Verification};

/// Anna verifies the number that ben's device shows.
fn verify_ben(world: &mut Simulation, anna: usize, ben: usize) {
    let number = world.safety_number(ben, "anna").expect("both have an identity");
    world.verify(anna, "ben", &number).expect("both see the same number");
}

/// Returns a group with one device each of anna, ben and cara, in which anna has verified ben.
fn group_with_verified_ben() -> (Simulation, [usize; 3]) {
    let mut world = Simulation::group(&["anna", "ben", "cara"]);
    let devices = ["anna", "ben", "cara"].map(|name| world.add_device(name));
    world.enable_encryption(devices[0]);
    world.run_until_idle();
    verify_ben(&mut world, devices[0], devices[1]);
    (world, devices)
}

/// Returns an encrypted direct conversation with one device each of anna and ben.
fn direct() -> (Simulation, [usize; 2]) {
    let mut world = Simulation::direct(&["anna", "ben"]);
    let devices = ["anna", "ben"].map(|name| world.add_device(name));
    world.enable_encryption(devices[0]);
    world.run_until_idle();
    (world, devices)
}

fn direct_with_verified_ben() -> (Simulation, [usize; 2]) {
    let (mut world, [anna, ben]) = direct();
    verify_ben(&mut world, anna, ben);
    (world, [anna, ben])
}

fn reset_identity(world: &mut Simulation, device: usize) {
    world.change_trust(device, |trust| trust.reset_identity(0)).unwrap();
    world.settle();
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
fn extra_device_from_before_verifying_reads_nothing_although_the_numbers_match() {
    for name in ["anna", "ben"] {
        let mut world = Simulation::direct(&["anna", "ben"]);
        let [anna, ben, extra] = ["anna", "ben", name].map(|name| world.add_device(name));
        world.enable_encryption(anna);
        world.run_until_idle();
        assert!(world.has_keys(extra));
        let number = world.safety_number(ben, "anna").expect("approved");
        for (device, other) in [(anna, "ben"), (ben, "anna")] {
            world.verify(device, other, &number).expect("current");
            world.enqueue(device, "secret");
            world.settle();
            assert_eq!(world.paused_by(device), [name]);
        }
        world.sign_out(extra);
        world.settle();
        world.deliver_whole_log(extra);
        assert!(world.texts(extra).is_empty());
        assert_eq!(world.warnings(anna), [name]);
        assert_eq!(world.texts(ben), ["secret", "secret"]);
    }
}

#[test]
fn new_device_pauses_sending_until_its_user_approves_it() {
    for (approver, name) in ["anna", "ben"].into_iter().enumerate() {
        let (mut world, [anna, ben, _]) = group_with_verified_ben();
        let number = world.safety_number(anna, "ben");
        join(&mut world, "cara");
        assert!(world.paused_by(anna).is_empty(), "cara is not verified");
        let tablet = join(&mut world, name);
        assert_eq!(world.safety_number(tablet, "cara"), Err(IdentityError::NotApproved));
        world.crash(anna);
        assert_eq!(world.warnings(anna), [name]);
        verify_ben(&mut world, anna, ben);
        world.enqueue(anna, "waits");
        world.settle();
        assert_eq!(world.texts(tablet), ["joined"], "verifying approves no device");
        world.approve(approver, tablet);
        world.settle();
        assert_eq!(world.texts(tablet), ["joined", "waits"]);
        assert!(world.warnings(anna).is_empty());
        assert_eq!(world.safety_number(anna, "ben"), number);
        world.identity_status(approver);
        assert!(world.published_extension(approver).grants.is_empty());
    }
}

#[test]
fn signing_the_device_out_or_unverifying_resumes_sending_in_a_large_group() {
    let others: Vec<String> = (0..40).map(|number| format!("m{number}")).collect();
    let names: Vec<&str> = others.iter().map(String::as_str).chain(["anna", "ben"]).collect();
    for sign_out in [true, false] {
        let mut world = Simulation::group(&names);
        let [anna, ben, tablet] = ["anna", "ben", "ben"].map(|name| world.add_device(name));
        world.enable_encryption(anna);
        world.run_until_idle();
        verify_ben(&mut world, anna, ben);
        world.enqueue(anna, "waits");
        world.settle();
        assert!(world.texts(ben).is_empty());
        if sign_out {
            world.sign_out(tablet)
        } else {
            world.change_trust(anna, |trust| trust.unverify(&user("ben"), 1))
        }
        world.settle();
        assert_eq!(world.texts(ben), ["waits"], "sign_out: {sign_out}");
    }
}

#[test]
fn warning_outlasts_the_device_a_claimed_rewrite_and_a_restart() {
    for name in ["anna", "ben"] {
        let (mut world, [anna, ben]) = direct_with_verified_ben();
        let impostor = world.add_impostor(name);
        world.force_join(impostor, None);
        while world.deliver_next(ben) {}
        world.rekey(ben);
        while world.serve_request(ben) | world.send_next(ben) {}
        // Anna gets both handshakes at once.
        while world.deliver_next(anna) {}
        assert!(world.paused_by(anna).is_empty());
        world.with_keys(anna, |keys, id| keys.on_history_rewritten(id));
        world.crash(anna);
        world.settle();
        assert_eq!(world.warnings(anna), [name]);
        assert_eq!(
            world.verification(anna, "ben") == Verification::UnapprovedDevice,
            name == "ben"
        );
        world.change_trust(anna, |trust| trust.dismiss_warnings(&user(name)));
        assert!(world.warnings(anna).is_empty());
    }
}

#[test]
fn unapproved_sender_in_a_retired_group_causes_a_warning() {
    for name in ["anna", "ben"] {
        let (mut world, [anna, ..]) = group_with_verified_ben();
        let impostor = world.add_impostor(name);
        world.force_join(impostor, Some(|handshake, _| flip_last_bit(&mut handshake.group_info)));
        world.force_send(impostor, "forged");
        while world.deliver_next(anna) {}
        world.settle();
        assert_eq!(world.texts(anna), ["forged"]);
        assert_eq!(world.warnings(anna), [name]);
    }
}

#[test]
fn sender_in_a_past_epoch_is_judged_by_its_key_and_not_its_name() {
    for is_twin in [true, false] {
        let (mut world, [anna, ben]) = direct();
        let twin = world.add_twin(ben);
        world.force_join(twin, None);
        while world.deliver_next(anna) {}
        world.rekey(anna);
        while world.serve_request(anna) | world.send_next(anna) {}
        verify_ben(&mut world, anna, ben);
        world.crash(anna);
        assert_eq!(world.verification(anna, "ben"), Verification::Verified);
        world.force_send(if is_twin { twin } else { ben }, "late");
        while world.deliver_next(anna) {}
        assert_eq!(world.texts(anna), ["late"]);
        assert_eq!(world.warnings(anna).len(), usize::from(is_twin));
    }
}

#[test]
fn forged_transplanted_or_malformed_extension_approves_nothing() {
    let (mut world, [anna, ben]) = direct_with_verified_ben();
    let extra = join(&mut world, "ben");
    world.enqueue(anna, "waits");
    let genuine = world.published_extension(ben);
    let forged = CrossSigning { signature: vec![1; 64].into(), ..genuine.clone() };
    let later = CrossSigning { created_at: u64::MAX, ..genuine.clone() };
    let contents = [genuine, forged, later, world.published_extension(anna)];
    for content in contents.iter().map(|it| it.encode_to_vec()).chain([vec![], vec![0xff; 9]]) {
        world.publish_extension(extra, content);
        world.settle();
        assert_eq!(world.verification(anna, "ben"), Verification::UnapprovedDevice);
        assert_eq!(world.texts(extra), ["joined"]);
    }
}

#[test]
fn grant_needs_the_code_and_works_once() {
    let (mut world, [_, ben]) = direct();
    let [tablet, extra] = ["ben", "ben"].map(|name| world.add_device(name));
    let code = world.approval_code(tablet);
    let guess = ApprovalCode([7; ApprovalCode::BYTES]);
    assert_eq!(world.grant(ben, &guess), Err(IdentityError::WrongCode));
    assert_eq!(world.grant(extra, &code), Err(IdentityError::NotApproved));
    // The device `extra` copies the tablet's approval id, and publishes forged grants that offer an
    // identity of its own.
    let identity = OwnIdentity::generate(5000).to_entry().encode_to_vec();
    let grants = vec![
        guess.key().encrypt(&user("ben"), "grant", [0; 12], &identity).into(),
        code.key().encrypt(&user("anna"), "grant", [0; 12], &identity).into(),
        identity.into(),
    ];
    let content = CrossSigning { grants, ..world.published_extension(tablet) };
    world.publish_extension(extra, content.encode_to_vec());
    assert_eq!(world.identity_status(tablet), IdentityStatus::Unapproved(code));
    world.approve(ben, tablet);
    assert!(matches!(world.identity_status(extra), IdentityStatus::Unapproved(_)));
    reset_identity(&mut world, tablet);
    assert_eq!(world.published_extension(ben).grants.len(), 1);
    assert_eq!(world.identity_status(tablet), IdentityStatus::Approved, "the old grant is void");
    assert!(matches!(world.identity_status(ben), IdentityStatus::Superseded(_)));
}

#[test]
fn used_approval_code_does_not_open_the_grant_that_the_node_has_kept() {
    let (mut world, [_, ben]) = direct();
    let tablet = world.add_device("ben");
    let code = world.approval_code(tablet);
    let before = world.published_extension(tablet);
    world.approve(ben, tablet);
    let grant = world.published_extension(ben).grants.remove(0);
    let identity = world.change_trust(ben, |trust| trust.entries_to_upload()).remove(0).1;

    // The approval code decrypts only the grant's outer layer. The inner layer needs a key that the
    // tablet never showed.
    let inner = code.key().decrypt(&user("ben"), "grant", &grant).expect("the code is right");
    let has_private_key = |bytes: &[u8]| bytes.windows(32).any(|it| it == identity.private_key);
    assert!(!has_private_key(&inner));
    assert!(!world.listed_packages().values().any(|package| has_private_key(package)));
    for seed in [[0; 32], before.approval_key.as_ref().try_into().expect("an X25519 key")] {
        let guess = ApprovalSecrets { code: code.clone(), seed };
        assert!(guess.open_grant(&user("ben"), &grant).is_none());
    }
    assert_ne!(world.published_extension(tablet).approval_key, before.approval_key);
    assert_eq!(world.grant(ben, &code), Err(IdentityError::WrongCode), "it gets no new grant");
}

#[test]
fn no_grant_is_made_for_a_swapped_approval_key() {
    let (mut world, [_, ben]) = direct();
    let tablet = world.add_device("ben");
    let code = world.approval_code(tablet);
    let genuine = world.published_extension(tablet);
    let node = ApprovalSecrets { code: ApprovalCode([7; ApprovalCode::BYTES]), seed: [7; 32] };
    let forged = node.publish(CrossSigning::default());
    let cases = [
        CrossSigning { approval_key: forged.approval_key.clone(), ..genuine.clone() },
        CrossSigning { approval_id: genuine.approval_id.clone(), ..forged },
        CrossSigning { approval_id: genuine.approval_id, ..CrossSigning::default() },
    ];
    for content in cases {
        world.publish_extension(tablet, content.encode_to_vec());
        assert_eq!(world.grant(ben, &code), Err(IdentityError::WrongCode));
        world.serve_request(ben);
        assert!(world.published_extension(ben).grants.is_empty());
    }
}

#[test]
fn message_is_marked_until_its_signer_is_approved() {
    let (mut world, [anna, ben]) = direct();
    world.enqueue(ben, "from the phone");
    let tablet = join(&mut world, "ben");
    assert!(world.marked_texts(anna).is_empty(), "anna has not verified ben");
    verify_ben(&mut world, anna, ben);
    world.enqueue(tablet, "from the tablet");
    world.run_until_idle();
    world.change_trust(anna, |trust| trust.dismiss_warnings(&user("ben")));
    world.crash(anna);
    assert_eq!(world.marked_texts(anna), ["joined", "from the tablet"]);
    world.approve(ben, tablet);
    world.settle();
    assert!(world.marked_texts(anna).is_empty());

    // Having the id of an approved device is not enough. The device must also have the same key.
    let twin = world.add_twin(ben);
    world.force_join(twin, None);
    world.force_send(twin, "forged");
    world.deliver_whole_log(anna);
    assert_eq!(world.marked_texts(anna), ["forged"]);
}

#[test]
fn new_sign_in_keeps_the_identity_the_verifications_and_the_warnings_and_joins_again() {
    let (mut world, [anna, ben]) = direct_with_verified_ben();
    let number = world.safety_number(anna, "ben");
    let extra = join(&mut world, "ben");
    world.sign_out(extra);
    // The first call to `settle` removes the extra device from the group. The second ends the pause
    // in sending that the device caused.
    world.settle();
    world.settle();
    world.with_keys(anna, |keys, _| assert_eq!(keys.unfinished(), []));
    world.sign_in_again(anna);
    world.with_keys(anna, |keys, id| {
        assert!(!keys.has_keys(id), "the keys of the old device are gone");
        assert_eq!(keys.unfinished(), [id], "the device joins without being asked");
        let request = KeyRequest::FetchGroupInfo(id);
        keys.handle_response(Duration::ZERO, &request, KeyResponse::NotEncrypted).expect("usable");
        assert!(!keys.can_send(id), "whatever a node claims, nothing is sent as plaintext");
    });
    world.settle();
    assert!(world.has_keys(anna));
    assert_eq!(world.identity_status(anna), IdentityStatus::Approved);
    assert_eq!(world.safety_number(anna, "ben"), number);
    assert_eq!(world.warnings(anna), ["ben"]);
    assert_eq!(world.verification(anna, "ben"), Verification::UnapprovedDevice);
    world.enqueue(anna, "signed in again");
    world.settle();
    assert_eq!(world.texts(ben), ["joined", "signed in again"]);
    assert!(!world.log_contains("signed in again"));
}

#[test]
fn swapped_identity_gives_another_number_and_stays_outdated_when_swapped_back() {
    let (mut world, [anna, ben]) = direct_with_verified_ben();
    let number = world.safety_number(ben, "anna").expect("approved");
    let extra = join(&mut world, "ben");
    reset_identity(&mut world, extra);
    assert_eq!(world.verify(anna, "ben", &number), Err(IdentityError::NotCurrent));
    world.sign_out(extra);
    world.crash(anna);
    world.enqueue(anna, "waits");
    world.settle();
    assert_eq!(world.verification(anna, "ben"), Verification::Changed);
    assert_eq!(world.texts(ben), ["joined"]);
    verify_ben(&mut world, anna, ben);
    world.enqueue(anna, "resumed");
    world.settle();
    assert_eq!(world.texts(ben), ["joined", "waits", "resumed"]);
}

#[test]
fn reset_that_cannot_replace_the_current_identity_is_refused() {
    let (mut world, [anna, _]) = direct();
    world.change_trust(anna, |trust| trust.reset_identity(u64::MAX)).unwrap();
    let reset = world.change_trust(anna, |trust| trust.reset_identity(0));
    assert!(matches!(reset, Err(IdentityError::ResetBlocked)));
}

#[test]
fn contact_learns_of_a_reset_without_any_message() {
    let (mut world, [anna, ben]) = direct_with_verified_ben();
    reset_identity(&mut world, ben);
    world.settle();
    assert_eq!(world.verification(anna, "ben"), Verification::Changed);
}

#[test]
fn reset_ends_earlier_approvals_and_cannot_be_rolled_back() {
    let (mut world, [anna, ben]) = direct_with_verified_ben();
    let stolen = join(&mut world, "ben");
    world.approve(ben, stolen);
    world.settle();
    let old_packages = world.listed_packages().clone();
    reset_identity(&mut world, ben);
    world.enqueue(ben, "I have reset");
    world.settle();
    assert_eq!(world.verification(anna, "ben"), Verification::Changed);
    verify_ben(&mut world, anna, ben);
    assert_eq!(world.verification(anna, "ben"), Verification::UnapprovedDevice);
    *world.listed_packages() = old_packages;
    world.enqueue(anna, "waits");
    world.settle();
    assert_eq!(world.verification(anna, "ben"), Verification::Changed);
    assert_eq!(world.texts(stolen), ["joined", "I have reset"]);
}

#[test]
fn node_cannot_add_a_third_user_to_a_direct_conversation() {
    // Try both users as the victim, because they know different things. Anna has addressed the
    // conversation by ben's name, while ben knows only the conversation's id.
    for victim in [0, 1] {
        let (mut world, _) = direct();
        let eve = world.add_impostor("eve");
        world.force_join(eve, None);
        while world.deliver_next(victim) {}
        world.with_keys(victim, |keys, id| {
            keys.on_members_changed(id, &["eve".into()], true, 1);
            assert!(!keys.can_send(id));
            keys.schedule(id);
            let request = keys.next_request(Duration::MAX, &[]).expect("the roster");
            let recipient = SendTarget::Group(chat::GroupId::parse("club").expect("valid"));
            let members = ["anna", "ben", "eve"].map(user).into();
            let roster = KeyResponse::Roster { recipient, members, packages: Vec::new() };
            keys.handle_response(Duration::ZERO, &request, roster).expect("handled");
            assert!(!keys.can_send(id));
        });
        world.admit(eve);
        assert!(world.serve_request(eve), "the roster lists eve with a key package");
        world.force_send(eve, "forged");
        world.enqueue(victim, "secret");
        world.advance_time(Duration::from_secs(60));
        while world.deliver_next(victim) | world.serve_request(victim) | world.send_next(victim) {}
        world.deliver_whole_log(eve);
        assert_eq!(world.texts(victim), ["secret"]);
        assert!(!world.has_keys(eve));
    }
}

#[test]
fn expired_key_package_still_shows_the_identity() {
    let (mut world, [anna, ben]) = direct();
    world.with_keys(ben, |keys, _| keys.device.create_package(Lifetime::init(1, 2))).expect("made");
    world.run_until_idle();
    verify_ben(&mut world, anna, ben);
    assert_eq!(world.verification(anna, "ben"), Verification::Verified);
}

#[test]
fn verification_of_version_0_1_pauses_and_its_devices_cannot_be_verified() {
    let (mut world, [anna, ben]) = direct();
    world.with_keys(anna, |keys, _| {
        let contacts = br#"{"ben":{"keys":[[1,2]],"changed_at":5,"is_uploaded":true},
                            "cara":{"keys":[],"changed_at":6,"is_uploaded":true}}"#;
        keys.device.key_store.remove_entry("trust");
        keys.device.key_store.put_entry("contacts", contacts.to_vec());
    });
    world.listed_packages().clear();
    world.publish_extension(ben, Vec::new());
    world.crash(anna);
    world.enqueue(anna, "waits");
    world.settle();
    assert_eq!(world.verification(anna, "ben"), Verification::Changed);
    assert_eq!(world.verification(anna, "cara"), Verification::Unverified);
    assert_eq!(world.safety_number(anna, "ben"), Err(IdentityError::NoIdentity));
    assert!(world.texts(ben).is_empty());
    world.change_trust(anna, |trust| trust.unverify(&user("ben"), 1));
    let key = crate::backup::BackupKey::derive(&RecoveryKey::generate());
    let signature_keys = vec![vec![1; 32].into()];
    let content = frames::BackedUpContact { signature_keys, ..Default::default() };
    for id in ["v/ben", "v/dora"] {
        let entry = crate::backup::encrypt(&key, &user("anna"), id.into(), &content);
        assert!(world.change_trust(anna, |trust| trust.merge_encrypted(&key, &entry)));
    }
    assert!(world.change_trust(anna, |trust| trust.is_outdated(&user("dora"))));
    world.settle();
    assert_eq!(world.texts(ben), ["waits"]);
}

#[test]
fn backup_approves_a_device_and_its_old_entries_undo_nothing() {
    let (mut world, [anna, ben]) = direct_with_verified_ben();
    let entries = world.change_trust(anna, |trust| trust.entries_to_upload());
    let merge = |trust: &mut TrustStore| {
        entries.iter().for_each(|(owner, entry)| trust.merge_entry(owner, entry));
        trust.entries_to_upload().len()
    };
    let laptop = join(&mut world, "anna");
    assert_eq!(world.change_trust(laptop, merge), 0);
    let announced = world.with_keys(laptop, |keys, id| {
        keys.check_leaves(id);
        keys.take_trust_change()
    });
    assert_eq!(announced, None, "the other devices have not been looked up yet");
    world.enqueue(laptop, "approved");
    world.settle();
    assert_eq!(world.texts(ben), ["joined", "approved"]);
    assert_eq!(world.verification(laptop, "ben"), Verification::Verified);
    reset_identity(&mut world, ben);
    reset_identity(&mut world, laptop);
    world.enqueue(ben, "I have reset");
    world.settle();
    assert_eq!(world.change_trust(laptop, merge), 2);
    let removal = BackedUpIdentity::default();
    world.change_trust(laptop, |trust| trust.merge_entry(&user("ben"), &removal));
    assert_eq!(world.verification(laptop, "ben"), Verification::Changed);
}

#[test]
fn approved_devices_cannot_crowd_out_a_warning() {
    let (mut world, [anna, ben]) = direct_with_verified_ben();
    let entries = world.change_trust(ben, |trust| trust.entries_to_upload());
    for _ in 0..16 {
        let decoy = world.add_device("ben");
        world.change_trust(decoy, |trust| trust.merge_entry(&user("ben"), &entries[0].1));
        let leaf = world.with_keys(decoy, |keys, _| DeviceKey {
            device: keys.device.identity().device,
            key: keys.device.public_key().to_vec(),
        });
        world.change_trust(anna, |trust| trust.warn(&user("ben"), leaf));
    }
    world.publish_packages();
    let impostor = world.add_impostor("ben");
    world.force_join(impostor, None);
    while world.deliver_next(anna) {}
    assert_eq!(world.warnings(anna).len(), 16);
    world.lookup_times(anna, 1);
    // Two warnings remain. The first stands for all the devices that did not fit into the list of
    // warnings. The second is about the impostor, and was added once the list had space again.
    assert_eq!(world.warnings(anna), ["ben", "ben"]);
}

#[test]
fn device_polls_only_during_a_pause() {
    let (mut world, [anna, ben]) = direct_with_verified_ben();
    assert_eq!(world.lookup_times(anna, 600), [0; 0]);
    let mut lookups = [0, 0];
    for _ in 0..20 {
        world.enqueue(ben, "hello");
        while world.send_next(ben) | world.deliver_next(anna) {}
        for device in [anna, ben] {
            lookups[device] += world.lookup_times(device, 1).len();
        }
    }
    assert_eq!(lookups, [2, 0], "anna reads each user once a minute; ben has verified nobody");
    let tablet = world.add_device("ben");
    assert!(world.serve_request(tablet));
    world.force_join(tablet, None);
    while world.deliver_next(anna) {}
    // Second 1 appears twice, because the handshake also makes anna's device look up its own user
    // once.
    assert_eq!(world.lookup_times(anna, 100), [1, 1, 2, 4, 8, 16, 32, 62, 92]);
    world.approve(ben, tablet);
    world.settle();
    assert_eq!(world.lookup_times(anna, 600), [0; 0]);
}

#[test]
fn plaintext_after_a_ciphertext_is_hidden_whatever_number_the_handshake_got() {
    for is_own in [true, false] {
        let mut world = Simulation::direct(&["anna", "ben"]);
        let anna = world.add_device("anna");
        world.with_keys(anna, |keys, id| {
            keys.on_handshake_accepted(id, "handshake", 1000).expect("recorded");
            assert!(!keys.is_encrypted_at(id, 3));
            if is_own {
                keys.on_ciphertext_stored(id, 2);
            } else {
                assert!(keys.groups.get_mut(id).mark_processed(2));
            }
            assert!(keys.is_encrypted_at(id, 3));
        });
    }
}

#[test]
fn message_must_name_the_recipient_that_its_conversation_derives_from() {
    let (mut world, [anna, ben]) = direct();
    world.force_send(ben, "hello");
    let genuine = world.last_delivered();
    let in_group = frames::Message { group: "club".into(), ..genuine.clone() };
    let to_eve =
        frames::Message { sender: "anna".into(), receiver: "eve".into(), ..genuine.clone() };
    let from_eve = frames::Message { sender: "eve".into(), ..genuine.clone() };
    let failed = EncryptionStatus::Unreadable(UnreadableReason::AuthenticationFailed);
    let cases = [
        (in_group, failed),
        (to_eve, failed),
        (from_eve, failed),
        (genuine, EncryptionStatus::Decrypted),
    ];
    for (seq, (message, expected)) in (10..).zip(cases) {
        let mut message = frames::Message { seq, ..message };
        let received = world.with_keys(anna, |keys, _| keys.receive(Duration::ZERO, &message));
        let Received::NewBody(body) = received else { panic!("{received:?}") };
        message.body = Some(*body);
        assert_eq!(EncryptionStatus::of(&message), expected, "{seq}");
    }
}

/// The node removes ben from the chat group, and anna takes his devices out of the MLS group.
fn remove_ben(world: &mut Simulation, anna: usize) {
    world.remove_member("ben");
    world.with_keys(anna, |keys, id| keys.on_members_changed(id, &["ben".to_owned()], false, 1));
    world.rekey(anna);
    world.settle();
    let members = world.with_keys(anna, |keys, id| keys.verifications(id));
    assert!(members.iter().all(|member| member.user != user("ben")));
}

#[test]
fn message_of_an_own_unapproved_device_is_marked_while_no_verified_contact_is_a_member() {
    let (mut world, [anna, ..]) = group_with_verified_ben();
    remove_ben(&mut world, anna);
    join(&mut world, "anna");
    assert_eq!(world.marked_texts(anna), ["joined"]);
}

#[test]
fn warning_stays_in_a_group_from_which_its_user_is_removed() {
    let (mut world, [anna, ..]) = group_with_verified_ben();
    join(&mut world, "ben");
    remove_ben(&mut world, anna);
    world.with_keys(anna, Keyring::on_history_rewritten);
    world.crash(anna);
    assert_eq!(world.with_keys(anna, |keys, id| keys.warnings_in(id)).len(), 1);
    world.change_trust(anna, |trust| trust.dismiss_warnings(&user("ben")));
    assert_eq!(world.with_keys(anna, |keys, id| keys.warnings_in(id)), []);
}

#[test]
fn node_cannot_edit_or_react_where_messages_are_encrypted() {
    let (mut world, [anna, _]) = direct();
    let handshake = world.last_delivered();
    let reactions = vec![frames::Reaction::default()];
    let state = Some(frames::MessageState { deleted: true, reactions, ..Default::default() });
    let body = Some(frames::MessageBody { text: "forged".into(), ..Default::default() });
    let mut deleted = frames::Message { body, state, ..handshake.clone() };
    let edited = frames::Edited { seq: handshake.seq, text: Some("forged".into()), metadata: None };
    let kind = Some(frames::ChangeKind { kind: Some(frames::change_kind::Kind::Edited(edited)) });
    let mut change =
        frames::Change { conversation: handshake.conversation, kind, ..Default::default() };
    world.with_keys(anna, |keys, id| {
        keys.on_ciphertext_stored(id, deleted.seq);
        keys.hide_unexpected_plaintext(&mut deleted);
        keys.receive_change(&mut change);
    });
    assert_eq!(deleted.body, Some(frames::MessageBody::default()));
    assert_eq!(deleted.state.expect("it stays deleted").reactions, []);
    assert_eq!(change.kind, None);
}

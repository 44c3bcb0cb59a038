//! Tests of a store that a new login of the same user adopts.

use super::*;

fn login(device: u64) -> StoreOwner {
    StoreOwner { device: DeviceId(device), ..anna() }
}

#[test]
fn new_login_keeps_the_history_and_the_secrets() {
    for_each_store(|store| {
        let conversation = direct_with("ben");
        let secret =
            |name: &[u8], value: &[u8]| -> StoredSecret { (name.to_vec(), value.to_vec()) };
        let trust = secret(b"trust", b"ben");
        let group = secret(b"group", b"state");
        for (conversation, (name, value)) in
            [(None, trust.clone()), (Some(conversation), group.clone())]
        {
            commit_durably(store, &[Record::Secret { conversation, name, value: Some(value) }]);
        }
        let local = Cursors { delivered: Seq(1), read: Seq(1) };
        commit_durably(
            store,
            &[
                message_record(1),
                Record::Cursors { conversation, local, confirmed: local },
                Record::OrderCounter { conversation, next: Some(3), highest: 2 },
                Record::ResumeToken("token".into()),
            ],
        );
        let secrets = [secret(b"synod/device", b"fffffffffffffffe"), trust];
        // Devices 3 and 4 take over the store one after the other. Both times, the secret
        // `synod/device` must still name the original device, which made the secrets.
        for device in [3, 4] {
            let mut state = store.load(&login(device)).expect("it is the same user");
            state.secrets.sort();
            assert_eq!(state.secrets, secrets);
            assert_eq!(store.secrets(conversation).expect("read"), std::slice::from_ref(&group));
            assert_eq!(state.resume_token, "");
            let confirmed = Cursors { delivered: Seq(0), ..local };
            let progress =
                ConversationProgress { local, confirmed, ..empty_progress(conversation) };
            assert_eq!(state.conversations, [progress]);
            assert_eq!(history(store).messages, [message(1, "chain 1")]);
        }
        commit_durably(store, &[Record::ResumeToken("next".into())]);
        assert_eq!(store.load(&login(4)).expect("it is the owner").resume_token, "next");
    });
}

#[test]
fn new_login_does_not_repeat_what_the_previous_device_may_have_sent() {
    for_each_store(|store| {
        let numbered = direct_with("ben");
        let unnumbered = direct_with("cleo");
        for (ticket, conversation) in (1..).zip([numbered, numbered, unnumbered, unnumbered]) {
            let request = request(&format!("m{ticket}"));
            commit_durably(store, &[Record::Queued { ticket, conversation, request }]);
        }
        commit_durably(
            store,
            &[
                Record::OrderAssigned { ticket: 1, order: Some(OrderNumber(7)) },
                Record::OrderCounter { conversation: numbered, next: Some(8), highest: 6 },
            ],
        );
        let outbox = store.load(&login(3)).expect("it is the same user").outbox;
        assert_eq!(outbox.iter().map(|send| send.ticket).collect::<Vec<_>>(), [2, 4]);
        let refused = store.refusals().expect("read succeeds");
        assert_eq!(refused.iter().map(|it| it.message.ticket).collect::<Vec<_>>(), [1, 3]);
        assert!(refused.iter().all(|refusal| refusal.problem.unknown));
    });
}

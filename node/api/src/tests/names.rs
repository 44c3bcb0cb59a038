//! Tests that a new user or group cannot take an id that differs from an existing id only in letter
//! case.

use auth::authenticator::VerifiedToken;
use auth::issuers::ExternalToken;
use chat::{NAME_CLAIM_LEASE_MS, Timestamp};

use super::*;

async fn register(state: &Arc<ApiState>, name: &str) -> u16 {
    post(state, "/v1/users", credentials(name, "a secret")).await.status.as_u16()
}

#[tokio::test]
async fn users_and_groups_keep_their_names_after_the_lease() {
    let (fake, state, _, token) = alice_and_bob();
    let create = async |id: &str| {
        send_json(&state, "POST", "/v1/groups", Some(&token), json!({ "groupId": id })).await.status
    };
    assert_eq!(register(&state, "Maria").await, 201);
    assert_eq!(create("Team").await, 201);
    for _ in 0..2 {
        // `Alice` must be refused too, although the test created the user `alice` directly, without
        // the command that claims a name.
        for name in ["maria", "MARIA", "team", "TEAM", "Alice"] {
            assert_eq!(register(&state, name).await, 409, "{name}");
            assert_eq!(create(name).await, 409, "{name}");
        }
        fake.clock.advance(NAME_CLAIM_LEASE_MS);
    }
}

#[tokio::test]
async fn interrupted_registration_blocks_only_other_spellings_and_only_for_the_lease() {
    let (fake, state) = fake_node();
    for name in ["Ann", "Ben"] {
        state.authenticator.names.claim(&user(name)).await.expect("the name is free");
    }
    assert_eq!(register(&state, "Ann").await, 201);
    assert_eq!(register(&state, "BEN").await, 409);
    fake.clock.advance(NAME_CLAIM_LEASE_MS);
    assert_eq!(register(&state, "BEN").await, 201);
    assert_eq!(register(&state, "Ben").await, 409);
}

#[tokio::test]
async fn issuer_ids_are_case_sensitive_but_cannot_be_imitated() {
    let (_fake, state) = fake_node();
    for name in ["Iris", "IRIS"] {
        let token = VerifiedToken::External(ExternalToken {
            identity: Identity { user: user(name), device: chat::DeviceId(7) },
            device_name: String::new(),
            issued_at: Timestamp(0),
            undated: None,
            issuer: "https://id.example".to_owned(),
            expires_at: Timestamp(0),
            name: None,
        });
        state.authenticator.ensure_session(&token).await.expect("the account is created");
    }
    assert_eq!(register(&state, "iris").await, 409);
}

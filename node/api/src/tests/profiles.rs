//! A node caches the profiles of users whose shards are on other nodes. These tests check that
//! changes to such a user take effect despite the cache.

use chat::UserCommand;
use shard::read::profiles::Profiles;

use super::*;

fn is_admitted(profiles: &Profiles, Identity { user, device }: &Identity) -> bool {
    profiles.is_admitted(user, |profile| profile.check_session(user, *device).is_ok())
}

#[tokio::test(start_paused = true)]
async fn change_through_this_node_ends_a_cached_session_at_once() {
    let (fake, state) = fake_node();
    let alice = fake.create_user("alice", 1);
    let profiles = state.authenticator.profiles.holding_nothing();
    profiles.check_session(&alice.user, alice.device).await.expect("alice is signed in");
    assert!(is_admitted(&profiles, &alice));
    let end = UserCommand::EndSession { device: alice.device };
    state.propose_to_user(&alice.user, &end).await.expect("committed");
    assert!(!is_admitted(&profiles, &alice));
}

#[tokio::test(start_paused = true)]
async fn hiding_reads_takes_effect_despite_a_cached_profile() {
    let (fake, state) = fake_node();
    let alice = fake.create_user("alice", 1);
    let _connection = state.session_registry.register(&alice);
    let profiles = state.authenticator.profiles.holding_nothing();
    profiles.check_session(&alice.user, alice.device).await.expect("alice is signed in");
    assert_eq!(profiles.hides_read(&alice.user, true).await, Ok(false));
    fake.apply_user(&alice.user, &UserCommand::Configure { hide_read: true });
    assert_eq!(profiles.hides_read(&alice.user, true).await, Ok(true));
}

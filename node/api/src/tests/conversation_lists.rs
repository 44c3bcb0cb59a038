//! Tests of full conversation lists: a request that would add another entry is rejected before
//! anything is created.

use std::time::Duration;

use chat::UserCommand;

use super::*;

/// The limits from `docs/reference/protocol.md`: total entries, entries up to which other users can
/// add, and new groups per day.
const TOTAL_LIMIT: usize = 10_000;
const LIMIT_FOR_OTHERS: usize = 9_000;
const GROUPS_PER_DAY: usize = 2_500;

async fn create_group(
    state: &Arc<ApiState>,
    token: &str,
    group: &str,
    members: &[&str],
) -> TestResponse {
    let body = json!({ "groupId": group, "members": members });
    send_json(state, "POST", "/v1/groups", Some(token), body).await
}

fn assert_full(response: &TestResponse, limit: usize) {
    assert_problem(response, 422, "too_many_conversations");
    assert_eq!(response.body["expected"], limit);
}

async fn wait_for_cache_expiry() {
    tokio::time::sleep(Duration::from_secs(1)).await;
}

#[tokio::test(start_paused = true)]
async fn adding_user_with_full_list_is_rejected_without_side_effects() {
    let (fake, state, _, token) = alice_and_bob();
    assert_eq!(create_group(&state, &token, "old", &["bob"]).await.status, StatusCode::CREATED);
    fake.add_direct_conversations("bob", 0..LIMIT_FOR_OTHERS);
    wait_for_cache_expiry().await;
    assert_full(&create_group(&state, &token, "new", &["bob"]).await, LIMIT_FOR_OTHERS);
    let created = create_group(&state, &token, "new", &[]).await;
    assert_eq!(created.status, StatusCode::CREATED, "the rejected request did not take the name");
    let add = async |group: &str| {
        let path = format!("/v1/groups/{group}/members");
        send_json(&state, "POST", &path, Some(&token), json!({ "members": ["bob"] })).await
    };
    assert_full(&add("new").await, LIMIT_FOR_OTHERS);
    assert_eq!(add("old").await.status, StatusCode::OK, "bob is already a member");

    // With the old group, bob's list is one over the limit for others, so two entries must go.
    for number in 0..2 {
        let conversation = ConversationId::direct(&user("bob"), &user(&format!("peer{number}")));
        let left = chat::ChangeNumber(0);
        fake.apply_user(&user("bob"), &UserCommand::RemoveFromList { conversation, left });
    }
    wait_for_cache_expiry().await;
    assert_eq!(add("new").await.status, StatusCode::OK, "the list has capacity again");
}

#[tokio::test(start_paused = true)]
async fn last_entries_are_reserved_for_the_lists_owner() {
    let (fake, state, alice, token) = alice_and_bob();
    fake.add_direct_conversations("alice", 0..TOTAL_LIMIT - 1);
    let bob = user("bob");
    let id = ConversationId::direct(&alice.user, &bob);
    let rejected = state
        .lists
        .check_direct_conversation(id, &bob, &alice.user)
        .await
        .expect_err("bob cannot use alice's reserve");
    assert_eq!(rejected.code, ProblemCode::TooManyConversations);
    assert_eq!(create_group(&state, &token, "last", &["bob"]).await.status, StatusCode::CREATED);
    assert_full(&create_group(&state, &token, "beyond", &["bob"]).await, TOTAL_LIMIT);
    let rejected = state
        .lists
        .check_direct_conversation(id, &alice.user, &bob)
        .await
        .expect_err("alice's list is full");
    assert_eq!(rejected.expected, Some(TOTAL_LIMIT as u64));
}

#[tokio::test(start_paused = true)]
async fn daily_group_limit_does_not_block_direct_messages() {
    let (fake, state, alice, token) = alice_and_bob();
    fake.add_groups("bob", 0..GROUPS_PER_DAY - 1);
    assert_eq!(create_group(&state, &token, "one", &["bob"]).await.status, StatusCode::CREATED);
    wait_for_cache_expiry().await;
    assert_full(&create_group(&state, &token, "other", &["bob"]).await, GROUPS_PER_DAY);
    let bob = user("bob");
    let id = ConversationId::direct(&alice.user, &bob);
    state
        .lists
        .check_direct_conversation(id, &alice.user, &bob)
        .await
        .expect("the daily limit applies only to groups");

    fake.clock.advance(24 * 60 * 60 * 1000);
    wait_for_cache_expiry().await;
    let token = super::token(&state, &alice);
    assert_eq!(create_group(&state, &token, "other", &["bob"]).await.status, StatusCode::CREATED);
}

#[tokio::test(start_paused = true)]
async fn existing_conversation_skips_check_and_rejection_needs_quorum() {
    let (fake, state, alice, _) = alice_and_bob();
    let bob = user("bob");
    let carol = fake.create_user("carol", 3);
    fake.send_direct(&carol, "bob", "before");
    fake.add_direct_conversations("bob", 0..LIMIT_FOR_OTHERS);
    fake.partitioned.store(true, Ordering::Relaxed);
    let existing = ConversationId::direct(&carol.user, &bob);
    state
        .lists
        .check_direct_conversation(existing, &carol.user, &bob)
        .await
        .expect("the conversation already exists");
    let new = ConversationId::direct(&alice.user, &bob);
    let error = state
        .lists
        .check_direct_conversation(new, &alice.user, &bob)
        .await
        .expect_err("it may have been created on another node");
    assert_eq!(error.code, ProblemCode::Unavailable);
}

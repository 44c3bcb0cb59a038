//! Tests the limit on how fast other users can add conversations to a user's list. A request that
//! exceeds the limit is rejected before anything is created.

use super::*;

/// The limits from `docs/reference/protocol.md`.
const GROUPS_PER_DAY: usize = 2_500;
const DIRECT_PER_DAY: usize = 50_000;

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

#[tokio::test(start_paused = true)]
async fn strangers_are_limited_by_rate_and_the_backend_is_not() {
    let (fake, state, alice, token) = alice_and_bob();
    fake.add_groups("bob", 0..GROUPS_PER_DAY - 1);
    assert_eq!(create_group(&state, &token, "old", &["bob"]).await.status, StatusCode::CREATED);
    assert_full(&create_group(&state, &token, "new", &["bob"]).await, GROUPS_PER_DAY);
    let created = create_group(&state, &token, "new", &[]).await;
    assert_eq!(created.status, StatusCode::CREATED, "the rejected request did not take the name");
    let add = async |token: &str, group: &str| {
        let path = format!("/v1/groups/{group}/members");
        send_json(&state, "POST", &path, Some(token), json!({ "members": ["bob"] })).await
    };
    assert_full(&add(&token, "new").await, GROUPS_PER_DAY);
    assert_eq!(add(&token, "old").await.status, StatusCode::OK, "bob is already a member");

    let bob = user("bob");
    let id = ConversationId::direct(&alice.user, &bob);
    let check = |is_unsolicited| {
        state.lists.check_direct_conversation(id, &alice.user, &bob, is_unsolicited)
    };
    check(true).await.expect("groups have their own limit");
    fake.add_direct_conversations("bob", 0..DIRECT_PER_DAY);
    assert_eq!(check(true).await.map_err(|it| it.expected), Err(Some(DIRECT_PER_DAY as u64)));
    check(false).await.expect("the backend is not limited");

    // The limit applies only to new conversations. Without a quorum, the node cannot tell whether
    // this conversation is new, because another node may already have created it. So it answers
    // `unavailable`.
    fake.partitioned.store(true, Ordering::Relaxed);
    assert_eq!(check(true).await.map_err(|it| it.code), Err(ProblemCode::Unavailable));
    fake.partitioned.store(false, Ordering::Relaxed);

    fake.clock.advance(24 * 60 * 60 * 1000);
    check(true).await.expect("a day has passed");
    assert_eq!(add(&super::token(&state, &alice), "new").await.status, StatusCode::OK);
}

#[tokio::test(start_paused = true)]
async fn one_stranger_has_a_share_of_the_groups_and_a_block_returns_it() {
    const GROUPS_PER_ADDER: usize = 1_000;
    let (fake, state) = fake_node();
    let token = token(&state, &fake.create_user("alice", 1));
    let bob = super::token(&state, &fake.create_user("bob", 2));
    let carol = super::token(&state, &fake.create_user("carol", 3));
    let adder = Some(chat::Adder { user: chat::UserHash::new(&user("alice")), is_channel: false });
    for number in 1..GROUPS_PER_ADDER {
        let group = chat::GroupId::parse(&format!("spam{number}")).expect("valid");
        let add = chat::UserCommand::AddToList {
            conversation: ConversationId::group(&group),
            to: chat::ListTarget::Group(group),
            joined: chat::ChangeNumber(0),
            is_unsolicited: true,
            adder,
        };
        // The command that adds the group to Bob's list arrives twice: from the node that created
        // the group, and from the outbox of the group's shard. It must count only once towards the
        // limit.
        fake.apply_user(&user("bob"), &add);
        fake.apply_user(&user("bob"), &add);
    }
    assert_eq!(create_group(&state, &token, "last", &["bob"]).await.status, StatusCode::CREATED);
    assert_full(&create_group(&state, &token, "more", &["bob"]).await, GROUPS_PER_ADDER);
    assert_eq!(create_group(&state, &carol, "friends", &["bob"]).await.status, StatusCode::CREATED);

    send_json(&state, "PUT", "/v1/blocks/alice", Some(&bob), json!({})).await;
    assert_eq!(fake.list_head(&user("bob")).expect("memory").unsolicited.groups, 1);
}

//! Tests of what a channel reveals about its members, and of unread counts and member pages.

use cluster_config::{Policy, Setting};

use super::*;

async fn call(state: &Arc<ApiState>, by: &Identity, request: &str, body: Value) -> TestResponse {
    let (method, path) = request.split_once(' ').expect("a method and a path");
    send_json(state, method, path, Some(&token(state, by)), body).await
}

/// Creates `news` as a group or channel, depending on `kind`, and returns four users. The first
/// user owns it, the next two are members, and the last one is not a member.
async fn news(kind: &str) -> (Arc<FakeCluster>, Arc<ApiState>, [Identity; 4]) {
    let (fake, state) = fake_node();
    let users = [("alice", 1), ("bob", 2), ("carol", 3), ("dave", 4)];
    let users = users.map(|(name, device)| fake.create_user(name, device));
    let body = json!({ "kind": kind, "groupId": "news", "members": ["bob", "carol"] });
    let created = call(&state, &users[0], "POST /v1/groups", body).await;
    assert_eq!(created.status, 201, "{}", created.body);
    (fake, state, users)
}

fn news_id() -> ConversationId {
    ConversationId::group(&GroupId::parse("news").expect("valid"))
}

#[tokio::test]
async fn members_are_paged_in_groups_and_channels() {
    for kind in ["group", "channel"] {
        let (_fake, state, [alice, _, _, dave]) = news(kind).await;
        let get = async |by: &Identity, query: &str| {
            call(&state, by, &format!("GET /v1/groups/news/members?{query}"), Value::Null).await
        };
        let member = |name: &str, role: &str| json!({ "userId": name, "role": role });
        let first = [member("alice", "owner"), member("bob", "member")];
        assert_eq!(get(&alice, "limit=2").await.body, json!({ "members": first, "next": "bob" }));
        let last = json!({ "members": [member("carol", "member")], "next": null });
        assert_eq!(get(&alice, "limit=1&after=bob").await.body, last);
        assert_eq!(get(&alice, "limit=1001").await.body["code"], "limit_out_of_range");
        assert_problem(&get(&dave, "").await, 403, "not_a_member");
    }
}

#[tokio::test]
async fn refusals_do_not_reveal_who_is_in_a_channel() {
    let (fake, state, [alice, bob, carol, dave]) = news("channel").await;
    // Carol pins the channel. Otherwise she would leave it automatically when she blocks its owner.
    call(&state, &carol, &format!("PUT /v1/conversations/{}/pin", news_id()), Value::Null).await;
    for other in [&carol, &dave] {
        for blocked in ["alice", "bob"] {
            let block =
                call(&state, other, &format!("PUT /v1/blocks/{blocked}"), Value::Null).await;
            assert_eq!(block.status, 204);
        }
        let body = json!({ "groupId": "news", "members": [other.user.as_str()] });
        for (request, code) in
            [("POST /v1/groups", "blocked"), ("POST /v1/groups/news/members", "not_allowed")]
        {
            assert_eq!(call(&state, &bob, request, body.clone()).await.body["code"], code);
        }
        // The lost response makes the node retry the command and then check whether the first
        // attempt took effect. That check must not reveal whether the other user is a member.
        fake.faults.lock().push_back(InjectedFault::ResponseLost);
        let remove = format!("DELETE /v1/groups/news/members/{}", other.user);
        assert_problem(&call(&state, &bob, &remove, Value::Null).await, 403, "not_allowed");
    }
    let carol = json!({ "members": ["carol"] });
    let again = call(&state, &alice, "POST /v1/groups/news/members", carol).await;
    assert_eq!(again.status, 200, "the owner may repeat an addition: {}", again.body);
}

#[tokio::test]
async fn sharing_a_channel_allows_no_direct_conversation() {
    let (fake, state, [alice, ..]) = news("channel").await;
    fake.settings.lock().change(Setting::StartDirect(Policy::Contacts));
    let message = json!({ "receiverId": "bob", "messageId": "1", "messageText": "hello" });
    assert_problem(&call(&state, &alice, "POST /v1/messages", message).await, 403, "policy_denied");
}

#[tokio::test]
async fn only_owners_and_admins_pass_the_check_before_the_hook() {
    let (_fake, state, [alice, bob, _, dave]) = news("channel").await;
    let refusal = async |by: &Identity| {
        state
            .pipeline
            .authorize(news_id(), &by.user, chat::Permission::Post)
            .await
            .err()
            .map(|problem| problem.code)
    };
    assert_eq!(refusal(&alice).await, None);
    assert_eq!(refusal(&bob).await, Some(ProblemCode::PostingNotAllowed));
    assert_eq!(refusal(&dave).await, Some(ProblemCode::NotAMember));
}

#[tokio::test]
async fn long_unread_count_starts_at_the_read_marker() {
    let (fake, state, [alice, bob, ..]) = news("channel").await;
    let id = news_id();
    for number in 0..1010 {
        fake.send_in(id, &alice, None, &number.to_string());
    }
    let read = format!("PUT /v1/conversations/{id}/read");
    assert_eq!(call(&state, &bob, &read, json!({ "sequence": 14 })).await.status, 204);
    let delete = format!("DELETE /v1/messages/{id}-1000");
    assert_eq!(call(&state, &alice, &delete, Value::Null).await.status, 200);
    for (reader, unread) in [(&bob, 995), (&alice, 0)] {
        let list = call(&state, reader, "GET /v1/conversations", Value::Null).await.body;
        assert_eq!(list["conversations"][0]["unread"], unread, "{list}");
    }
}

#[tokio::test]
async fn adding_members_needs_quota() {
    for kind in ["group", "channel"] {
        let (fake, state, [alice, ..]) = news(kind).await;
        fake.settings.lock().storage_quota_bytes = 1;
        let dave = json!({ "members": ["dave"] });
        let added = call(&state, &alice, "POST /v1/groups/news/members", dave).await;
        assert_problem(&added, 422, "quota_exceeded");
    }
}

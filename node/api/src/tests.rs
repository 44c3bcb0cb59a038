//! Tests that send requests through the full router, backed by the fake cluster.

use std::sync::atomic::Ordering;

use auth::tokens::Identity;
use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use chat::limits::{ENCRYPTED_MEMBERS_MAX, MEMBERS_MAX};
use chat::{ConversationId, GroupId, UserId};
use futures::FutureExt as _;
use serde_json::{Value, json};
use shard::testing::{FakeCluster, InjectedFault, start_time, user};
use tower::ServiceExt as _;

use super::*;
use crate::testing::{api_state, fake_node};

mod channels;
mod cluster_settings;
mod conversation_lists;
mod large_responses;
mod names;
mod overload;
mod policies;
mod profiles;
mod removed_member;
mod unavailable_shard;
mod user_search;

struct TestResponse {
    status: StatusCode,
    retry_after: Option<String>,
    media_type: String,
    body: Value,
}

async fn send(state: &Arc<ApiState>, request: Request<Body>) -> TestResponse {
    let response = router(Arc::clone(state)).oneshot(request).await.expect("infallible");
    let header = |name| {
        let value = response.headers().get(name)?;
        value.to_str().ok().map(str::to_owned)
    };
    let retry_after = header(header::RETRY_AFTER);
    let media_type = header(header::CONTENT_TYPE);
    let status = response.status();
    assert!(status != StatusCode::METHOD_NOT_ALLOWED || header(header::ALLOW).is_some());
    let bytes = axum::body::to_bytes(response.into_body(), 1 << 20).await.expect("a complete body");
    let body = serde_json::from_slice(&bytes).unwrap_or_default();
    TestResponse { status, retry_after, media_type: media_type.unwrap_or_default(), body }
}

async fn send_json(
    state: &Arc<ApiState>,
    method: &str,
    path: &str,
    token: Option<&str>,
    body: Value,
) -> TestResponse {
    let mut request = Request::builder().method(method).uri(path);
    if let Some(token) = token {
        request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
    }
    let body = if body.is_null() { Body::empty() } else { Body::from(body.to_string()) };
    send(state, request.body(body).expect("a valid request")).await
}

fn token(state: &ApiState, identity: &Identity) -> String {
    state.issue_access_token(identity).expect("there is a key").token
}

fn credentials(name: &str, password: &str) -> Value {
    json!({ "userId": name, "password": password, "deviceName": "laptop" })
}

async fn post(state: &Arc<ApiState>, path: &str, body: Value) -> TestResponse {
    send_json(state, "POST", path, None, body).await
}

fn text<'a>(body: &'a Value, field: &str) -> &'a str {
    body[field].as_str().unwrap_or_else(|| panic!("{field} in {body}"))
}

/// Creates users alice and bob, and returns alice's identity and access token.
fn alice_and_bob() -> (Arc<FakeCluster>, Arc<ApiState>, Identity, String) {
    let (fake, state) = fake_node();
    let alice = fake.create_user("alice", 1);
    fake.create_user("bob", 2);
    let token = token(&state, &alice);
    (fake, state, alice, token)
}

fn assert_problem(response: &TestResponse, status: u16, code: &str) {
    assert_eq!(response.status.as_u16(), status, "{}", response.body);
    assert_eq!(response.media_type, "application/problem+json");
    for field in ["type", "title", "status", "detail", "code", "retryable"] {
        assert!(!response.body[field].is_null(), "{field} in {}", response.body);
    }
    assert_eq!(text(&response.body, "code"), code);
}

#[tokio::test]
async fn account_is_created_once_and_can_sign_in() {
    let (_fake, state) = fake_node();
    let created = post(&state, "/v1/users", credentials("alice", "a secret")).await;
    assert_eq!((created.status, created.body), (StatusCode::CREATED, json!({ "userId": "alice" })));
    let again = post(&state, "/v1/users", credentials("alice", "another secret")).await;
    assert_problem(&again, 409, "name_taken");

    let session = post(&state, "/v1/sessions", credentials("alice", "a secret")).await;
    assert_eq!(session.status, StatusCode::CREATED);
    for field in ["userId", "deviceId", "accessToken", "refreshToken", "expiresAt"] {
        text(&session.body, field);
    }
    let token = text(&session.body, "accessToken");
    let response = send_json(&state, "GET", "/v1/conversations", Some(token), Value::Null).await;
    assert_eq!(response.status, StatusCode::OK);

    let wrong = post(&state, "/v1/sessions", credentials("alice", "wrong")).await;
    assert_problem(&wrong, 401, "wrong_credentials");
    let unknown = post(&state, "/v1/sessions", credentials("nobody", "wrong")).await;
    assert_problem(&unknown, 401, "wrong_credentials");
    assert_eq!(wrong.body, unknown.body, "the response does not reveal whether the user exists");
}

#[tokio::test]
async fn registration_retried_after_lost_response_is_not_name_taken() {
    let (fake, state) = fake_node();
    // Creating the user takes two commands: one claims the name, and one creates the account. The
    // first response to each of them is lost.
    fake.faults.lock().extend([
        InjectedFault::ResponseLost,
        InjectedFault::Skip,
        InjectedFault::ResponseLost,
    ]);
    let created = post(&state, "/v1/users", credentials("alice", "a secret")).await;
    assert_eq!(created.status, StatusCode::CREATED, "{}", created.body);
    fake.faults.lock().extend([
        InjectedFault::Skip,
        InjectedFault::ResponseLost,
        InjectedFault::ResponseLost,
    ]);
    let unknown = post(&state, "/v1/users", credentials("bob", "a secret")).await;
    assert_problem(&unknown, 504, "unknown_outcome");
    assert_eq!(unknown.body["retryable"], true);
}

#[tokio::test]
async fn writes_without_quorum_fail_with_retry_hint() {
    let (fake, state, _, token) = alice_and_bob();
    fake.partitioned.store(true, Ordering::Relaxed);
    let rejected = post(&state, "/v1/users", credentials("carol", "a secret")).await;
    assert_problem(&rejected, 503, "unavailable");
    assert_eq!(rejected.body["retry_after_ms"], 200);
    assert_eq!(rejected.retry_after.as_deref(), Some("1"));
    let path = "/messages/bob?consistency=local";
    let local = send_json(&state, "GET", path, Some(&token), Value::Null).await;
    assert_eq!(local.status, StatusCode::OK);
}

#[tokio::test(start_paused = true)]
async fn partitioned_node_trusts_sessions_only_for_a_few_seconds() {
    let (fake, state, _, token) = alice_and_bob();
    let path = "/messages/bob?consistency=local";
    let local = async || send_json(&state, "GET", path, Some(&token), Value::Null).await;
    fake.partitioned.store(true, Ordering::Relaxed);
    assert_eq!(local().await.status, StatusCode::OK, "the session was confirmed recently");
    tokio::time::advance(std::time::Duration::from_secs(5)).await;
    let rejected = local().await;
    assert_problem(&rejected, 503, "unavailable");
    assert_eq!(rejected.body["retryable"], true);
    fake.partitioned.store(false, Ordering::Relaxed);
    assert_eq!(local().await.status, StatusCode::OK);
}

#[tokio::test(start_paused = true)]
async fn brief_partition_does_not_fail_authentication() {
    let (fake, state, _, token) = alice_and_bob();
    tokio::time::advance(std::time::Duration::from_secs(60)).await;
    fake.partitioned.store(true, Ordering::Relaxed);
    let path = "/messages/bob?consistency=local";
    let heal = async {
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        fake.partitioned.store(false, Ordering::Relaxed);
    };
    let local = send_json(&state, "GET", path, Some(&token), Value::Null);
    let (local, ()) = tokio::join!(local, heal);
    assert_eq!(local.status, StatusCode::OK, "{}", local.body);
}

#[tokio::test]
async fn ended_session_is_rejected_by_all_endpoints() {
    let (_fake, state, _, token) = alice_and_bob();
    let end = send_json(&state, "DELETE", "/v1/sessions/current", Some(&token), Value::Null).await;
    assert_eq!(end.status, StatusCode::NO_CONTENT);
    for (method, path) in [
        ("GET", "/v1/conversations"),
        ("GET", "/messages/bob"),
        ("GET", "/v1/presence/bob"),
        ("POST", "/v1/groups"),
        ("DELETE", "/v1/sessions/current"),
    ] {
        let rejected = send_json(&state, method, path, Some(&token), Value::Null).await;
        assert_problem(&rejected, 401, "session_ended");
    }
    for token in [None, Some("garbage")] {
        let rejected = send_json(&state, "GET", "/v1/conversations", token, Value::Null).await;
        assert_problem(&rejected, 401, "unauthenticated");
    }
}

#[tokio::test]
async fn refresh_can_be_repeated_until_the_successor_is_used() {
    let (fake, state) = fake_node();
    post(&state, "/v1/users", credentials("alice", "a secret")).await;
    let first = post(&state, "/v1/sessions", credentials("alice", "a secret")).await.body;
    let refresh = |body: &Value| json!({ "refreshToken": text(body, "refreshToken") });
    let second = post(&state, "/v1/sessions/refresh", refresh(&first)).await;
    assert_eq!(second.status, StatusCode::OK);
    assert_eq!(second.body["deviceId"], first["deviceId"]);
    let access = text(&second.body, "accessToken").to_owned();

    // Knowing the device id is not enough to end the session.
    let forged =
        text(&first, "refreshToken").rsplit_once('.').expect("the token has a MAC").0.to_owned();
    let commands = *fake.command_count.lock();
    let rejected = post(&state, "/v1/sessions/refresh", json!({ "refreshToken": forged })).await;
    assert_problem(&rejected, 401, "stale_refresh");
    assert_eq!(*fake.command_count.lock(), commands, "a forged token causes no proposal");
    let alive = send_json(&state, "GET", "/v1/conversations", Some(&access), Value::Null).await;
    assert_eq!(alive.status, StatusCode::OK);

    // Repeating the refresh with the first token returns the same new token, however many responses
    // were lost and however much time has passed.
    for delay_ms in [0, 125_000, 30 * 24 * 3_600_000] {
        fake.clock.advance(delay_ms);
        let again = post(&state, "/v1/sessions/refresh", refresh(&first)).await;
        assert_eq!(again.status, StatusCode::OK);
        assert_eq!(again.body["refreshToken"], second.body["refreshToken"]);
    }

    let third = post(&state, "/v1/sessions/refresh", refresh(&second.body)).await.body;
    let access = text(&third, "accessToken").to_owned();
    let reused = post(&state, "/v1/sessions/refresh", refresh(&first)).await;
    assert_problem(&reused, 401, "stale_refresh");
    let dead = send_json(&state, "GET", "/v1/conversations", Some(&access), Value::Null).await;
    assert_problem(&dead, 401, "session_ended");
    let dead = post(&state, "/v1/sessions/refresh", refresh(&third)).await;
    assert_problem(&dead, 401, "stale_refresh");
}

/// An entropy source that returns only zeros.
struct ZeroEntropy;

impl Entropy for ZeroEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(0);
    }
}

#[tokio::test]
async fn device_id_zero_is_never_assigned() {
    let (_fake, mut state) = fake_node();
    Arc::get_mut(&mut state).expect("the state is not shared yet").entropy = Arc::new(ZeroEntropy);
    post(&state, "/v1/users", credentials("alice", "a secret")).await;
    let session = post(&state, "/v1/sessions", credentials("alice", "a secret")).await;
    assert_eq!(session.status, StatusCode::CREATED, "{}", session.body);
    assert_eq!(text(&session.body, "deviceId"), "0000000000000001");
}

/// Signs alice in on a new device.
async fn sign_in(state: &Arc<ApiState>) -> Identity {
    let session = post(state, "/v1/sessions", credentials("alice", "a secret")).await;
    assert_eq!(session.status, StatusCode::CREATED, "{}", session.body);
    let device = text(&session.body, "deviceId").parse().expect("a device");
    Identity { user: user("alice"), device }
}

#[tokio::test]
async fn new_device_starts_at_the_end_unless_it_is_the_only_one() {
    let (fake, state) = fake_node();
    post(&state, "/v1/users", credentials("alice", "a secret")).await;
    let bob = fake.create_user("bob", 2);
    let id = ConversationId::direct(&user("alice"), &user("bob"));
    let start = |identity: &Identity| {
        let device = fake.device(&identity.user, identity.device).expect("memory");
        device.expect("the device exists").start_seqs[&id].0
    };
    let confirm_delivery = |identity: &Identity, seq: u64| {
        let user = identity.user.clone();
        let device = identity.device;
        let seq = chat::Seq(seq);
        let confirm = chat::Command::Confirm {
            user,
            device,
            seq,
            read: false,
            hidden: false,
            unreadable: Default::default(),
        };
        fake.apply(id, &confirm);
    };
    let sign_out = |identity: &Identity| {
        fake.apply_user(&identity.user, &chat::UserCommand::EndSession { device: identity.device });
    };
    fake.send_direct(&bob, "alice", "one");
    fake.send_direct(&bob, "alice", "two");
    let first = sign_in(&state).await;
    assert_eq!(start(&first), 0, "no device has received anything yet");
    confirm_delivery(&first, 1);
    let second = sign_in(&state).await;
    assert_eq!(start(&second), 2, "the first device receives the backlog");
    sign_out(&first);
    sign_out(&second);
    let third = sign_in(&state).await;
    assert_eq!(start(&third), 1, "starts after what earlier devices received");
    confirm_delivery(&third, 2);
    fake.send_direct(&third, "bob", "three");
    sign_out(&third);
    let fourth = sign_in(&state).await;
    assert_eq!(start(&fourth), 3, "own messages are not redelivered");
    fake.send_direct(&bob, "alice", "four");
    sign_out(&fourth);
    assert_eq!(start(&sign_in(&state).await), 2, "unless a message from another user follows them");
}

#[tokio::test]
async fn eleventh_session_evicts_the_least_recently_seen() {
    let (fake, state) = fake_node();
    post(&state, "/v1/users", credentials("alice", "a secret")).await;
    let mut sessions = Vec::new();
    for _ in 0..chat::limits::DEVICES_MAX {
        fake.clock.advance(1000);
        sessions.push(sign_in(&state).await);
    }
    // The first two sessions have connected. The first one connected later than the second.
    for (session, after_ms) in sessions.iter().zip([2500, 2000]) {
        let at = chat::Timestamp(start_time().0 + after_ms);
        let mark_seen = chat::UserCommand::MarkSeen { at, device: Some(session.device) };
        fake.apply_user(&user("alice"), &mark_seen);
    }
    let mut assert_evicts = async |index: usize| {
        sessions.push(sign_in(&state).await);
        let ended = sessions.remove(index).device;
        let remaining = fake.devices(&user("alice")).expect("memory");
        assert_eq!(remaining.len(), sessions.len());
        assert!(
            remaining.iter().all(|(device, _)| *device != ended),
            "the wrong session was evicted"
        );
    };
    assert_evicts(2).await;
    assert_evicts(2).await;
    fake.clock.advance(601_000);
    assert_evicts(1).await;
}

#[tokio::test]
async fn invalid_request_names_the_field() {
    let (_fake, state, _, token) = alice_and_bob();
    for (body, field) in [
        (json!({ "password": "p" }), "userId"),
        (json!({ "userId": 7, "password": "p" }), "userId"),
        (json!({ "userId": "a b", "password": "p" }), "userId"),
        (json!({ "userId": "..", "password": "p" }), "userId"),
        (json!({ "userId": "x" }), "password"),
        (json!({ "userId": "x", "password": "" }), "password"),
        (json!({ "userId": "x", "password": "1234567" }), "password"),
        (json!({ "userId": "x", "password": ["p"] }), "password"),
    ] {
        let rejected = post(&state, "/v1/users", body).await;
        assert_problem(&rejected, 400, "invalid_request");
        assert_eq!(text(&rejected.body, "field"), field);
    }
    let empty = send_json(&state, "POST", "/v1/groups", Some(&token), Value::Null).await;
    assert_eq!(empty.status, StatusCode::CREATED, "an empty body is valid: {}", empty.body);
    let malformed = Request::post("/v1/users").body(Body::from("{\"userId\":")).expect("valid");
    assert_problem(&send(&state, malformed).await, 400, "invalid_request");
    let list = post(&state, "/v1/users", json!([1, 2])).await;
    assert_problem(&list, 400, "invalid_request");
    let members = json!({ "name": "x", "members": "bob" });
    let rejected = send_json(&state, "POST", "/v1/groups", Some(&token), members).await;
    assert_eq!(text(&rejected.body, "field"), "members");
    let large = Request::post("/v1/users").body(Body::from(vec![b' '; 460 << 10])).expect("valid");
    assert_problem(&send(&state, large).await, 413, "too_large");
}

#[tokio::test]
async fn retention_takes_one_unit_and_the_other_may_be_null() {
    let (fake, state, alice, token) = alice_and_bob();
    fake.send_direct(&alice, "bob", "one");
    let id = ConversationId::direct(&user("alice"), &user("bob"));
    let path = format!("/v1/conversations/{id}/retention");
    let put = async |body: Value| send_json(&state, "PUT", &path, Some(&token), body).await;
    for (body, retention) in [
        (json!({ "days": 2, "seconds": null }), json!({ "days": 2 })),
        (json!({ "days": null, "seconds": 30.0 }), json!({ "seconds": 30 })),
        (json!({ "days": null, "seconds": null }), Value::Null),
    ] {
        let set = put(body).await;
        assert_eq!((set.status, &set.body["retention"]), (StatusCode::OK, &retention));
    }
    for (body, field) in [
        (json!({}), "days"),
        (json!({ "days": 1, "seconds": 1 }), "seconds"),
        (json!({ "days": [1], "seconds": null }), "days"),
        (json!({ "days": null, "seconds": 0 }), "seconds"),
    ] {
        let rejected = put(body).await;
        assert_problem(&rejected, 400, "invalid_request");
        assert_eq!(text(&rejected.body, "field"), field);
    }
}

#[tokio::test]
async fn unknown_routes_and_methods_return_problems() {
    let (_fake, state, _, token) = alice_and_bob();
    assert_problem(
        &send_json(&state, "GET", "/nowhere", None, Value::Null).await,
        404,
        "not_found",
    );
    let wrong = send_json(&state, "PUT", "/v1/users", None, Value::Null).await;
    assert_problem(&wrong, 405, "method_not_allowed");
    let other_user = send_json(&state, "DELETE", "/v1/users/bob", Some(&token), json!({})).await;
    assert_problem(&other_user, 405, "method_not_allowed");
}

#[tokio::test]
async fn group_is_created_and_members_are_added_and_removed() {
    let (fake, state, alice, token) = alice_and_bob();
    let token = Some(token.as_str());
    let body = json!({ "groupId": "team/one", "name": "Team", "members": ["bob"] });
    let created = send_json(&state, "POST", "/v1/groups", token, body.clone()).await;
    assert_eq!(created.status, StatusCode::CREATED, "{}", created.body);
    let id = ConversationId::group(&GroupId::parse("team/one").expect("valid"));
    assert_eq!(created.body, json!({ "groupId": "team/one", "conversationId": id.to_string() }));
    assert_problem(&send_json(&state, "POST", "/v1/groups", token, body).await, 409, "name_taken");
    let named_as_a_user = json!({ "groupId": "bob", "name": "x", "members": [] });
    let taken = send_json(&state, "POST", "/v1/groups", token, named_as_a_user).await;
    assert_problem(&taken, 409, "name_taken");

    let unknown_user = json!({ "members": ["nobody"] });
    let path = "/v1/groups/team%2Fone/members";
    let rejected = send_json(&state, "POST", path, token, unknown_user).await;
    assert_problem(&rejected, 404, "no_such_user");
    fake.create_user("carol", 3);
    let added = send_json(&state, "POST", path, token, json!({ "members": ["carol"] })).await;
    assert_eq!(added.status, StatusCode::OK);
    let response = send_json(&state, "GET", "/v1/groups/team%2Fone", token, Value::Null).await;
    let members = response.body["members"].as_array().expect("a list").len();
    assert_eq!((members, &response.body["history"]), (3, &json!("since_join")));

    let path = "/v1/groups/team%2Fone/members/bob";
    let removed = send_json(&state, "DELETE", path, token, Value::Null).await;
    assert_eq!(removed.status, StatusCode::NO_CONTENT);
    assert_eq!(fake.member(id, &user("bob")).expect("memory"), None);
    fake.send_in(id, &alice, None, "hello");
    let bob = self::token(&state, &Identity { user: user("bob"), device: chat::DeviceId(2) });
    let rejected = send_json(&state, "GET", "/messages/team%2Fone", Some(&bob), Value::Null).await;
    assert_problem(&rejected, 403, "not_a_member");
}

/// If the response to a proposal is lost, the node retries the command. The first attempt may have
/// taken away the user's permission for that command, so the retry is refused.
///
/// The request must still succeed.
#[tokio::test]
async fn applied_group_change_succeeds_even_if_its_retry_is_refused() {
    let (fake, state, alice, token) = alice_and_bob();
    let bob = user("bob");
    fake.create_user("carol", 3);
    let body = json!({ "groupId": "team", "members": ["bob"] });
    assert_eq!(send_json(&state, "POST", "/v1/groups", Some(&token), body).await.status, 201);
    let id = ConversationId::group(&GroupId::parse("team").expect("valid"));
    let by = alice.user.clone();
    let role = chat::Role::Owner;
    fake.apply(id, &chat::Command::SetRole { by, member: bob.clone(), role });

    let demote = chat::Command::SetRole {
        by: bob.clone(),
        member: alice.user.clone(),
        role: chat::Role::Member,
    };
    let add = async |name: &str, fault: Option<InjectedFault>| {
        fake.faults.lock().extend(fault);
        let members = json!({ "members": [name] });
        send_json(&state, "POST", "/v1/groups/team/members", Some(&token), members).await
    };
    let added = add("carol", Some(InjectedFault::CommandBeforeRetry(id, Box::new(demote)))).await;
    assert_eq!(added.status, StatusCode::OK, "{}", added.body);
    assert!(fake.member(id, &user("carol")).expect("memory").is_some());
    fake.create_user("dave", 4);
    assert_problem(&add("dave", None).await, 403, "not_allowed");

    // Alice is made an owner and demotes herself, but the response is lost. The retry is refused,
    // because she is no longer an owner. Her request must still succeed, because the first attempt
    // was applied.
    let by = bob;
    let member = alice.user.clone();
    fake.apply(id, &chat::Command::SetRole { by, member, role });
    fake.faults.lock().push_back(InjectedFault::ResponseLost);
    let path = "/v1/groups/team/members/alice";
    let demoted = send_json(&state, "PUT", path, Some(&token), json!({ "role": "member" })).await;
    assert_eq!(demoted.status, StatusCode::OK, "{}", demoted.body);
}

#[tokio::test]
async fn invitation_respects_member_limit_of_plain_and_encrypted_groups() {
    let (fake, state, alice, token) = alice_and_bob();
    let carol = self::token(&state, &fake.create_user("carol", 3));
    let sizes = [("open", MEMBERS_MAX), ("encrypted", ENCRYPTED_MEMBERS_MAX)];
    for (name, limit) in sizes {
        let group = GroupId::parse(name).expect("valid");
        let id = ConversationId::group(&group);
        let create = chat::Command::CreateGroup {
            group,
            name: String::new(),
            owner: alice.user.clone(),
            members: (1..limit).map(|n| user(&format!("member-{n}"))).collect(),
            history: chat::HistoryVisibility::All,
            passive: false,
            custom: None,
            channel: None,
            origin: None,
            settings: Default::default(),
        };
        fake.apply(id, &create);
        if name == "encrypted" {
            fake.rekey(id, &alice, None, 0);
        }
        let path = format!("/v1/groups/{name}/invitations");
        let created = send_json(&state, "POST", &path, Some(&token), json!({})).await;
        assert_eq!(created.status, StatusCode::CREATED, "{}", created.body);
        let invitation = json!({ "token": created.body["token"] });
        let rejected =
            send_json(&state, "POST", "/v1/invitations", Some(&carol), invitation.clone()).await;
        assert_problem(&rejected, 422, "too_many_members");
        assert_eq!(rejected.body["expected"], json!(limit));
        let leave =
            chat::Command::RemoveMember { by: alice.user.clone(), member: user("member-1") };
        fake.apply(id, &leave);
        let joined = send_json(&state, "POST", "/v1/invitations", Some(&carol), invitation).await;
        assert_eq!(joined.status, StatusCode::OK, "{}", joined.body);
    }
}

#[tokio::test]
async fn removal_between_two_attempts_of_an_acceptance_holds() {
    let (fake, state, alice, token) = alice_and_bob();
    let bob = self::token(&state, &Identity { user: user("bob"), device: chat::DeviceId(2) });
    let id = ConversationId::group(&GroupId::parse("team").expect("valid"));
    let body = json!({ "groupId": "team" });
    assert_eq!(send_json(&state, "POST", "/v1/groups", Some(&token), body).await.status, 201);
    let path = "/v1/groups/team/invitations";
    let invitation = send_json(&state, "POST", path, Some(&token), json!({})).await.body;
    let remove = chat::Command::RemoveMember { by: alice.user, member: user("bob") };
    fake.faults.lock().push_back(InjectedFault::CommandBeforeRetry(id, Box::new(remove)));
    let response = send_json(&state, "POST", "/v1/invitations", Some(&bob), invitation).await;
    assert_problem(&response, 403, "not_allowed");
    assert!(fake.member(id, &user("bob")).expect("memory").is_none());
}

#[tokio::test]
async fn group_id_is_generated_when_omitted() {
    let (_fake, state, _, token) = alice_and_bob();
    let body = json!({ "name": "Team", "members": [] });
    let one = send_json(&state, "POST", "/v1/groups", Some(&token), body.clone()).await.body;
    let other = send_json(&state, "POST", "/v1/groups", Some(&token), body).await.body;
    assert_ne!(one["groupId"], other["groupId"]);
    UserId::parse(text(&one, "groupId")).expect("a valid name");
}

#[tokio::test]
async fn history_is_paginated_in_the_documented_format() {
    let (fake, state, alice, token) = alice_and_bob();
    for number in 1..=3 {
        fake.send_direct(&alice, "bob", &format!("m{number}"));
    }
    let get = async |path: &str| send_json(&state, "GET", path, Some(&token), Value::Null).await;
    let page = get("/messages/bob?limit=2").await;
    assert_eq!(page.status, StatusCode::OK);
    let items = &page.body["messages"][0]["payload"];
    assert_eq!(items.as_array().map(Vec::len), Some(2));
    assert_eq!((&items[0]["messageText"], &items[1]["sequence"]), (&json!("m1"), &json!(2)));
    assert_eq!(items[0]["receiverId"], "bob");
    let next = text(&page.body, "next_after_id");
    let rest = get(&format!("/messages/bob?after_id={next}")).await;
    assert_eq!(rest.body["messages"][0]["payload"][0]["messageId"], "m3");
    assert_eq!(rest.body["next_after_id"], Value::Null);
    let before = get("/messages/bob?before_id=m3&limit=1").await;
    assert_eq!(before.body["messages"][0]["payload"][0]["messageId"], "m2");
    assert!(before.body["next_before_id"].is_string());
    let first = get("/messages/bob?after_id=&before_id=&around_id=&limit=50").await;
    assert_eq!(first.status, StatusCode::OK, "an empty cursor is ignored: {}", first.body);
    assert_eq!(first.body["messages"][0]["payload"].as_array().map(Vec::len), Some(3));
    assert_eq!(get("/v1/conversations?after=").await.status, StatusCode::OK);

    let empty = get("/messages/alice").await;
    assert_eq!((empty.status, &empty.body["messages"]), (StatusCode::OK, &json!([])));
    assert_problem(&get("/messages/nobody").await, 404, "no_such_user");
    for limit in ["0", "101", "x", "-1", "1.5", ""] {
        let rejected = get(&format!("/messages/bob?limit={limit}")).await;
        assert_problem(&rejected, 400, "limit_out_of_range");
    }
    for query in ["after_id=m1&before_id=m2", "consistency=perfect", "at_least=x", "at_least=1e9"] {
        assert_problem(&get(&format!("/messages/bob?{query}")).await, 400, "invalid_request");
    }
    for query in ["consistency=at_least&at_least=3", "consistency=at_least"] {
        assert_eq!(get(&format!("/messages/bob?{query}")).await.status, StatusCode::OK, "{query}");
    }
}

#[tokio::test]
async fn single_message_reports_delivery_and_read_receipts() {
    let (fake, state, alice, token) = alice_and_bob();
    let body = json!({ "groupId": "team", "name": "Team", "members": ["bob"] });
    send_json(&state, "POST", "/v1/groups", Some(&token), body).await;
    let id = ConversationId::group(&GroupId::parse("team").expect("valid"));
    fake.send_in(id, &alice, None, "hello");
    let path = format!("/v1/messages/{id}-1");
    let get = async || send_json(&state, "GET", &path, Some(&token), Value::Null).await;
    let fresh = get().await;
    assert_eq!(fresh.status, StatusCode::OK, "{}", fresh.body);
    assert_eq!((&fresh.body["delivered"], &fresh.body["deliveredTo"]), (&json!(false), &json!([])));
    let device = chat::DeviceId(2);
    let read = chat::Command::Confirm {
        user: user("bob"),
        device,
        seq: chat::Seq(1),
        read: true,
        hidden: false,
        unreadable: Default::default(),
    };
    fake.apply(id, &read);
    let read = get().await.body;
    assert_eq!((&read["delivered"], &read["read"]), (&json!(true), &json!(true)));
    assert_eq!((&read["readBy"], &read["readCount"]), (&json!(["bob"]), &json!(1)));
    for (path, status, code) in [
        (format!("/v1/messages/{id}-2"), 404, "not_found"),
        (format!("/v1/messages/{id}-0"), 400, "invalid_request"),
        ("/v1/messages/x".to_owned(), 400, "invalid_request"),
    ] {
        let rejected = send_json(&state, "GET", &path, Some(&token), Value::Null).await;
        assert_problem(&rejected, status, code);
    }
}

#[tokio::test]
async fn conversation_list_is_ordered_and_counts_unread_messages() {
    let (fake, state, alice, token) = alice_and_bob();
    let bob = Identity { user: user("bob"), device: chat::DeviceId(2) };
    let carol = fake.create_user("carol", 3);
    fake.send_direct(&bob, "alice", "b1");
    fake.send_direct(&alice, "bob", "a1");
    fake.send_direct(&bob, "alice", "b2");
    fake.clock.advance(5);
    fake.send_direct(&carol, "alice", "c1");
    let get =
        async |path: &str| send_json(&state, "GET", path, Some(&token), Value::Null).await.body;
    let all = get("/v1/conversations").await;
    let list = all["conversations"].as_array().expect("a list");
    let names: Vec<_> = list.iter().map(|one| text(one, "userId")).collect();
    assert_eq!(names, ["carol", "bob"], "newest first");
    assert_eq!(
        (&list[1]["unread"], &list[1]["lastMessage"]["messageId"]),
        (&json!(2), &json!("b2"))
    );

    let first = get("/v1/conversations?limit=1").await;
    let next = text(&first, "next_after");
    let second = get(&format!("/v1/conversations?limit=1&after={next}")).await;
    assert_eq!(second["conversations"][0]["userId"], "bob");
    assert_eq!(second["next_after"], Value::Null);
}

#[tokio::test]
async fn unread_count_is_exact_after_thousands_of_own_messages() {
    let (fake, state, alice, token) = alice_and_bob();
    let bob = Identity { user: user("bob"), device: chat::DeviceId(2) };
    let unread = async || {
        let all =
            send_json(&state, "GET", "/v1/conversations", Some(&token), Value::Null).await.body;
        all["conversations"][0]["unread"].as_u64().expect("a number")
    };
    let send_many = |from: &Identity, to: &str, count: u64, prefix: &str| {
        (0..count).fold(None, |_, n| Some(fake.send_direct(from, to, &format!("{prefix}{n}"))))
    };
    send_many(&bob, "alice", 3, "before");
    send_many(&alice, "bob", 1200, "much");
    send_many(&bob, "alice", 2, "after");
    assert_eq!(unread().await, 5, "nothing was read yet");

    let read = send_many(&alice, "bob", 40, "more").expect("messages were sent");
    let id = chat::ConversationId::direct(&alice.user, &bob.user);
    fake.apply(
        id,
        &chat::Command::Confirm {
            user: alice.user.clone(),
            device: alice.device,
            seq: read,
            read: true,
            hidden: false,
            unreadable: Default::default(),
        },
    );
    send_many(&bob, "alice", 4, "news");
    send_many(&alice, "bob", 1500, "yet more");
    assert_eq!(unread().await, 4, "earlier messages are read");
}

#[tokio::test]
async fn presence_requires_an_existing_contact() {
    let (fake, state, alice, token) = alice_and_bob();
    let get = async |path: &str| send_json(&state, "GET", path, Some(&token), Value::Null).await;
    assert_problem(&get("/v1/presence/nobody").await, 404, "no_such_user");
    assert_problem(&get("/v1/presence/bob").await, 403, "not_allowed");
    assert_eq!(
        fake.tables.lists_read.load(Ordering::Relaxed),
        1,
        "the conversation list is read only once"
    );
    fake.send_direct(&alice, "bob", "hello");
    assert_problem(&get("/v1/presence/bob").await, 403, "not_allowed");
    let bob = Identity { user: user("bob"), device: chat::DeviceId(2) };
    fake.send_direct(&bob, "alice", "now we know each other");
    let never = get("/v1/presence/bob").await.body;
    assert_eq!(never, json!({ "userId": "bob", "online": false, "lastSeen": null }));
    let mailbox = state.session_registry.register(&alice);
    let online = get("/v1/presence/alice").await.body;
    assert_eq!(online["online"], true);
    drop(mailbox);
    state.presence.record_disconnected(&alice).await;
    let offline = get("/v1/presence/alice").await.body;
    assert_eq!(
        (&offline["online"], text(&offline, "lastSeen")),
        (&json!(false), "2023-11-14T22:13:20.000Z")
    );
}

#[tokio::test(start_paused = true)]
async fn last_seen_updates_of_one_device_are_coalesced() {
    let (_fake, state, alice, token) = alice_and_bob();
    state.presence.record_disconnected(&alice).await;
    let started = tokio::time::Instant::now();
    futures::future::join_all((0..100).map(|_| state.presence.record_disconnected(&alice))).await;
    assert_eq!(
        started.elapsed(),
        std::time::Duration::from_secs(1),
        "one update covers all disconnects"
    );
    // If an update of Alice's last-seen time is cancelled, the next update is not blocked.
    let cancelled = state.presence.record_disconnected(&alice);
    assert!(tokio::time::timeout(std::time::Duration::from_millis(10), cancelled).await.is_err());
    state.presence.record_disconnected(&alice).await;
    assert_eq!(started.elapsed(), std::time::Duration::from_secs(2));
    let seen = send_json(&state, "GET", "/v1/presence/alice", Some(&token), Value::Null).await.body;
    assert_eq!(text(&seen, "lastSeen"), "2023-11-14T22:13:20.000Z");
}

#[tokio::test(start_paused = true)]
async fn last_seen_is_renewed_periodically_while_connected() {
    const TEN_MINUTES: std::time::Duration = std::time::Duration::from_secs(600);
    let (fake, state, alice, _) = alice_and_bob();
    let stop = tokio_util::sync::CancellationToken::new();
    let renew_task = tokio::spawn(state.presence.clone().run_refresh(stop.clone()));
    let last_seen = || {
        let account = fake.user(&alice.user).expect("memory").expect("alice exists");
        account.last_seen.0 - start_time().0
    };
    let connection = state.session_registry.register(&alice);
    state.presence.record_connected(&alice).await;
    for minutes in [10, 20] {
        fake.clock.advance(600_000);
        tokio::time::sleep(TEN_MINUTES).await;
        assert_eq!(last_seen(), minutes * 60_000, "the stored time would survive a crash");
    }
    drop(connection);
    fake.clock.advance(600_000);
    tokio::time::sleep(TEN_MINUTES).await;
    assert_eq!(last_seen(), 20 * 60_000, "not renewed after disconnecting");
    stop.cancel();
    renew_task.await.expect("the task stops");
}

#[tokio::test]
async fn sign_ins_over_the_rate_limit_get_retry_after() {
    let (fake, _) = fake_node();
    let mut state = Arc::into_inner(api_state(&fake, Default::default())).expect("unshared");
    let sign_in = runtime::config::RateLimit { per_second: 1, burst: 1 };
    state.limits =
        Arc::new(RateLimits::new(&runtime::config::LimitsConfig { sign_in, ..Default::default() }));
    let state = Arc::new(state);
    post(&state, "/v1/sessions", credentials("alice", "x")).await;
    let limited = post(&state, "/v1/sessions", credentials("alice", "x")).await;
    assert_problem(&limited, 429, "rate_limited");
    assert_eq!(
        (limited.retry_after.as_deref(), &limited.body["retryable"]),
        (Some("1"), &json!(true))
    );
}

#[tokio::test(start_paused = true)]
async fn address_with_too_many_failures_is_blocked_for_all_accounts() {
    let (_fake, state) = fake_node();
    post(&state, "/v1/users", credentials("alice", "a secret")).await;
    for _ in
        1..auth::rate_limits::failed_sign_in_rate(runtime::config::LimitsConfig::default().sign_in)
            .burst
    {
        let now = tokio::time::Instant::now();
        let origin = auth::rate_limits::AttemptOrigin::UnknownAddress;
        state.limits.finish_password_attempt(now, &user("nobody"), None, origin, Some(false));
    }
    let wrong = post(&state, "/v1/sessions", credentials("alice", "x")).await;
    assert_problem(&wrong, 401, "wrong_credentials");
    let response = post(&state, "/v1/sessions", credentials("alice", "a secret")).await;
    assert_problem(&response, 429, "rate_limited");
}

#[tokio::test(start_paused = true)]
async fn unverified_passwords_do_not_count_as_attempts() {
    let (fake, state) = fake_node();
    post(&state, "/v1/users", credentials("alice", "a secret")).await;
    fake.partitioned.store(true, Ordering::Relaxed);
    for _ in 0..100 {
        let response = post(&state, "/v1/sessions", credentials("alice", "a secret")).await;
        assert_problem(&response, 503, "unavailable");
    }
    fake.partitioned.store(false, Ordering::Relaxed);
    let session = post(&state, "/v1/sessions", credentials("alice", "a secret")).await;
    assert_eq!(session.status, StatusCode::CREATED, "{}", session.body);
}

#[tokio::test]
async fn rate_limit_rejects_before_queueing_on_background_runtime() {
    let (fake, _, alice, _) = alice_and_bob();
    let mut state = Arc::into_inner(api_state(&fake, Default::default())).expect("unshared");
    let once = runtime::config::RateLimit { per_second: 1, burst: 1 };
    let read = runtime::config::RequestRateLimits { address: once, user: once, device: once };
    state.limits =
        Arc::new(RateLimits::new(&runtime::config::LimitsConfig { read, ..Default::default() }));
    let background = BackgroundRuntime::start();
    state.background = background.clone();
    let state = Arc::new(state);
    let token = token(&state, &alice);
    // Block the background runtime until the test releases it.
    let (release, released) = std::sync::mpsc::channel::<()>();
    let mut blocker = std::pin::pin!(background.run(async move { released.recv() }));
    assert!(blocker.as_mut().now_or_never().is_none());
    let list = || send_json(&state, "GET", "/v1/conversations", Some(&token), Value::Null);
    let (refused, queued) =
        futures::future::select(Box::pin(list()), Box::pin(list())).await.factor_first();
    assert_problem(&refused, 429, "rate_limited");
    release.send(()).expect("the blocking task is waiting");
    assert_eq!(queued.await.status, StatusCode::OK);
}

#[tokio::test]
async fn undecodable_command_is_an_internal_error_and_is_not_proposed() {
    let (_fake, state) = fake_node();
    let garbage = bytes::Bytes::from_static(b"\xff\xff");
    let result = shard::routing::proposals::propose(&state.router, 0, garbage).await;
    assert_eq!(result.err().map(|problem| problem.code.as_str()), Some("internal"));
}

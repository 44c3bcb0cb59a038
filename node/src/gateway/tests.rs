//! Requests through the whole router, over a cluster of one value.

use std::sync::atomic::Ordering;

use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use chat::limits::{ENCRYPTED_MEMBERS_MAX, MEMBERS_MAX};
use chat::{ConversationId, GroupId, UserId};
use futures::FutureExt as _;
use serde_json::{Value, json};
use tower::ServiceExt as _;

use super::fake::{Fake, Trouble, user, world};
use super::tokens::Identity;
use super::*;

mod lists;
mod removed;
mod shared;
mod shares;

struct Answer {
    status: StatusCode,
    retry_after: Option<String>,
    media_type: String,
    body: Value,
}

async fn call(parts: &Arc<Parts>, request: Request<Body>) -> Answer {
    let response = router(Arc::clone(parts)).oneshot(request).await.expect("infallible");
    let header = |name| {
        let value = response.headers().get(name)?;
        value.to_str().ok().map(str::to_owned)
    };
    let (retry_after, media_type) = (header(header::RETRY_AFTER), header(header::CONTENT_TYPE));
    let status = response.status();
    let bytes = axum::body::to_bytes(response.into_body(), 1 << 20).await.expect("a whole body");
    let body = serde_json::from_slice(&bytes).unwrap_or_default();
    Answer { status, retry_after, media_type: media_type.unwrap_or_default(), body }
}

async fn ask(
    parts: &Arc<Parts>,
    method: &str,
    path: &str,
    token: Option<&str>,
    body: Value,
) -> Answer {
    let mut request = Request::builder().method(method).uri(path);
    if let Some(token) = token {
        request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
    }
    let body = if body.is_null() { Body::empty() } else { Body::from(body.to_string()) };
    call(parts, request.body(body).expect("a legal request")).await
}

fn token(parts: &Parts, who: &Identity) -> String {
    parts.access(who).expect("there is a key").token
}

fn credentials(name: &str, password: &str) -> Value {
    json!({ "userId": name, "password": password, "deviceName": "laptop" })
}

async fn post(parts: &Arc<Parts>, path: &str, body: Value) -> Answer {
    ask(parts, "POST", path, None, body).await
}

fn text<'a>(body: &'a Value, field: &str) -> &'a str {
    body[field].as_str().unwrap_or_else(|| panic!("{field} in {body}"))
}

/// Alice, bob and a token of alice.
fn people() -> (Arc<Fake>, Arc<Parts>, Identity, String) {
    let (fake, parts) = world();
    let alice = fake.join("alice", 1);
    fake.join("bob", 2);
    let token = token(&parts, &alice);
    (fake, parts, alice, token)
}

fn assert_problem(answer: &Answer, status: u16, code: &str) {
    assert_eq!(answer.status.as_u16(), status, "{}", answer.body);
    assert_eq!(answer.media_type, "application/problem+json");
    for field in ["type", "title", "status", "detail", "code", "retryable"] {
        assert!(!answer.body[field].is_null(), "{field} in {}", answer.body);
    }
    assert_eq!(text(&answer.body, "code"), code);
}

#[tokio::test]
async fn an_account_is_made_once_and_signed_in_to() {
    let (_fake, parts) = world();
    let made = post(&parts, "/v1/users", credentials("alice", "secret")).await;
    assert_eq!((made.status, made.body), (StatusCode::CREATED, json!({ "userId": "alice" })));
    let again = post(&parts, "/v1/users", credentials("alice", "other")).await;
    assert_problem(&again, 409, "name_taken");

    let session = post(&parts, "/v1/sessions", credentials("alice", "secret")).await;
    assert_eq!(session.status, StatusCode::CREATED);
    for field in ["userId", "deviceId", "accessToken", "refreshToken", "expiresAt"] {
        text(&session.body, field);
    }
    let token = text(&session.body, "accessToken");
    let answer = ask(&parts, "GET", "/v1/conversations", Some(token), Value::Null).await;
    assert_eq!(answer.status, StatusCode::OK);

    let wrong = post(&parts, "/v1/sessions", credentials("alice", "wrong")).await;
    assert_problem(&wrong, 401, "wrong_credentials");
    let unknown = post(&parts, "/v1/sessions", credentials("nobody", "wrong")).await;
    assert_problem(&unknown, 401, "wrong_credentials");
    assert_eq!(wrong.body, unknown.body, "which of the two it was is not said");
}

#[tokio::test]
async fn a_lost_answer_does_not_take_the_name_from_its_maker() {
    let (fake, parts) = world();
    fake.troubles.lock().push_back(Trouble::AnswerLost);
    let made = post(&parts, "/v1/users", credentials("alice", "secret")).await;
    assert_eq!(made.status, StatusCode::CREATED, "{}", made.body);
    fake.troubles.lock().extend([Trouble::AnswerLost, Trouble::AnswerLost]);
    let unknown = post(&parts, "/v1/users", credentials("bob", "secret")).await;
    assert_problem(&unknown, 504, "unknown_outcome");
    assert_eq!(unknown.body["retryable"], true);
}

#[tokio::test]
async fn without_a_quorum_writes_are_refused_with_a_hint() {
    let (fake, parts, _, token) = people();
    fake.partitioned.store(true, Ordering::Relaxed);
    let refused = post(&parts, "/v1/users", credentials("carol", "secret")).await;
    assert_problem(&refused, 503, "unavailable");
    assert_eq!(refused.body["retry_after_ms"], 200);
    assert_eq!(refused.retry_after.as_deref(), Some("1"));
    let path = "/messages/bob?consistency=local";
    let local = ask(&parts, "GET", path, Some(&token), Value::Null).await;
    assert_eq!(local.status, StatusCode::OK);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_knows_for_a_few_seconds_who_has_a_session() {
    let (fake, parts, _, token) = people();
    let path = "/messages/bob?consistency=local";
    let local = async || ask(&parts, "GET", path, Some(&token), Value::Null).await;
    fake.partitioned.store(true, Ordering::Relaxed);
    assert_eq!(local().await.status, StatusCode::OK, "it had one a moment ago");
    tokio::time::advance(std::time::Duration::from_secs(5)).await;
    let refused = local().await;
    assert_problem(&refused, 503, "unavailable");
    assert_eq!(refused.body["retryable"], true);
    fake.partitioned.store(false, Ordering::Relaxed);
    assert_eq!(local().await.status, StatusCode::OK);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_hears_nobody_for_a_moment_sends_nobody_away() {
    let (fake, parts, _, token) = people();
    tokio::time::advance(std::time::Duration::from_secs(60)).await;
    fake.partitioned.store(true, Ordering::Relaxed);
    let path = "/messages/bob?consistency=local";
    let heard_again = async {
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        fake.partitioned.store(false, Ordering::Relaxed);
    };
    let local = ask(&parts, "GET", path, Some(&token), Value::Null);
    let (local, ()) = tokio::join!(local, heard_again);
    assert_eq!(local.status, StatusCode::OK, "{}", local.body);
}

#[tokio::test]
async fn an_ended_session_is_refused_everywhere() {
    let (_fake, parts, _, token) = people();
    let end = ask(&parts, "DELETE", "/v1/sessions/current", Some(&token), Value::Null).await;
    assert_eq!(end.status, StatusCode::NO_CONTENT);
    for (method, path) in [
        ("GET", "/v1/conversations"),
        ("GET", "/messages/bob"),
        ("GET", "/v1/presence/bob"),
        ("POST", "/v1/groups"),
        ("DELETE", "/v1/sessions/current"),
    ] {
        let refused = ask(&parts, method, path, Some(&token), Value::Null).await;
        assert_problem(&refused, 401, "session_ended");
    }
    for token in [None, Some("garbage")] {
        let refused = ask(&parts, "GET", "/v1/conversations", token, Value::Null).await;
        assert_problem(&refused, 401, "unauthenticated");
    }
}

#[tokio::test]
async fn a_refresh_token_is_good_once_and_its_reuse_ends_the_session() {
    let (fake, parts) = world();
    post(&parts, "/v1/users", credentials("alice", "secret")).await;
    let first = post(&parts, "/v1/sessions", credentials("alice", "secret")).await.body;
    let refresh = |body: &Value| json!({ "refreshToken": text(body, "refreshToken") });
    let second = post(&parts, "/v1/sessions/refresh", refresh(&first)).await;
    assert_eq!(second.status, StatusCode::OK);
    assert_eq!(second.body["deviceId"], first["deviceId"]);
    let access = text(&second.body, "accessToken").to_owned();

    // Somebody who knows no more than the device's id ends nothing.
    let made_up =
        text(&first, "refreshToken").rsplit_once('.').expect("it has a mark").0.to_owned();
    let commands = *fake.commands.lock();
    let refused = post(&parts, "/v1/sessions/refresh", json!({ "refreshToken": made_up })).await;
    assert_problem(&refused, 401, "stale_refresh");
    assert_eq!(*fake.commands.lock(), commands, "the log does not hear of it");
    let alive = ask(&parts, "GET", "/v1/conversations", Some(&access), Value::Null).await;
    assert_eq!(alive.status, StatusCode::OK);

    // The answer may have been lost.
    fake.clock.advance(60_000);
    let again = post(&parts, "/v1/sessions/refresh", refresh(&first)).await;
    assert_eq!(again.status, StatusCode::OK);
    assert_eq!(again.body["refreshToken"], second.body["refreshToken"]);

    fake.clock.advance(60_000);
    let reused = post(&parts, "/v1/sessions/refresh", refresh(&first)).await;
    assert_problem(&reused, 401, "stale_refresh");
    let dead = ask(&parts, "GET", "/v1/conversations", Some(&access), Value::Null).await;
    assert_problem(&dead, 401, "session_ended");
    let dead = post(&parts, "/v1/sessions/refresh", refresh(&second.body)).await;
    assert_problem(&dead, 401, "stale_refresh");
}

/// The worst source of entropy there is.
struct Zeros;

impl Entropy for Zeros {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(0);
    }
}

#[tokio::test]
async fn no_session_is_given_the_device_0_which_stands_for_none() {
    let (_fake, mut parts) = world();
    Arc::get_mut(&mut parts).expect("nobody else has it yet").entropy = Arc::new(Zeros);
    post(&parts, "/v1/users", credentials("alice", "secret")).await;
    let session = post(&parts, "/v1/sessions", credentials("alice", "secret")).await;
    assert_eq!(session.status, StatusCode::CREATED, "{}", session.body);
    assert_eq!(text(&session.body, "deviceId"), "0000000000000001");
}

/// Alice signs in on a new device.
async fn sign_in(parts: &Arc<Parts>) -> Identity {
    let session = post(parts, "/v1/sessions", credentials("alice", "secret")).await;
    assert_eq!(session.status, StatusCode::CREATED, "{}", session.body);
    let device = text(&session.body, "deviceId").parse().expect("a device");
    Identity { user: user("alice"), device }
}

#[tokio::test]
async fn a_new_device_begins_at_the_end_unless_nobody_else_can_be_told_what_came_before() {
    let (fake, parts) = world();
    post(&parts, "/v1/users", credentials("alice", "secret")).await;
    let bob = fake.join("bob", 2);
    let id = ConversationId::direct(&user("alice"), &user("bob"));
    let start = |who: &Identity| {
        let device = parts.replica.device(&who.user, who.device).expect("memory");
        device.expect("it exists").starts[&id].0
    };
    let has = |who: &Identity, seq: u64| {
        let (user, device, seq) = (who.user.clone(), who.device, chat::Seq(seq));
        let confirm = chat::Command::Confirm { user, device, seq, read: false, hidden: false };
        fake.apply(id, &confirm);
    };
    let leaves = |who: &Identity| {
        fake.apply_user(&who.user, &chat::UserCommand::EndSession { device: who.device });
    };
    fake.say(&bob, "alice", "one");
    fake.say(&bob, "alice", "two");
    let first = sign_in(&parts).await;
    assert_eq!(start(&first), 0, "she was never here");
    has(&first, 1);
    let second = sign_in(&parts).await;
    assert_eq!(start(&second), 2, "the first one is told");
    leaves(&first);
    leaves(&second);
    let third = sign_in(&parts).await;
    assert_eq!(start(&third), 1, "what no device had");
    has(&third, 2);
    fake.say(&third, "bob", "three");
    leaves(&third);
    let fourth = sign_in(&parts).await;
    assert_eq!(start(&fourth), 3, "nobody misses what they said themselves");
    fake.say(&bob, "alice", "four");
    leaves(&fourth);
    assert_eq!(start(&sign_in(&parts).await), 2, "unless something of others waits behind it");
}

#[tokio::test]
async fn the_session_that_was_unseen_longest_ends_for_an_eleventh() {
    let (fake, parts) = world();
    post(&parts, "/v1/users", credentials("alice", "secret")).await;
    let mut sessions = Vec::new();
    for _ in 0..chat::limits::DEVICES_MAX {
        fake.clock.advance(1000);
        sessions.push(sign_in(&parts).await);
    }
    // The first has a link here, and the second one to another node, which has marked it.
    let _link = parts.directory.enter(&sessions[0]);
    let mark = chat::UserCommand::MarkSeen {
        at: chat::Timestamp(super::fake::start().0 + 2000),
        device: Some(sessions[1].device),
    };
    fake.apply_user(&user("alice"), &mark);
    let mut ends = async |place: usize| {
        sessions.push(sign_in(&parts).await);
        let ended = sessions.remove(place).device;
        let there = parts.replica.devices(&user("alice")).expect("memory");
        assert_eq!(there.len(), sessions.len());
        assert!(there.iter().all(|(device, _)| *device != ended), "another one ended");
    };
    ends(2).await;
    ends(2).await;
    fake.clock.advance(601_000);
    ends(1).await;
}

#[tokio::test]
async fn a_wrong_request_is_refused_with_the_fields_name() {
    let (_fake, parts, _, token) = people();
    for (body, field) in [
        (json!({ "password": "p" }), "userId"),
        (json!({ "userId": 7, "password": "p" }), "userId"),
        (json!({ "userId": "a b", "password": "p" }), "userId"),
        (json!({ "userId": "..", "password": "p" }), "userId"),
        (json!({ "userId": "x" }), "password"),
        (json!({ "userId": "x", "password": "" }), "password"),
        (json!({ "userId": "x", "password": ["p"] }), "password"),
    ] {
        let refused = post(&parts, "/v1/users", body).await;
        assert_problem(&refused, 400, "invalid_request");
        assert_eq!(text(&refused.body, "field"), field);
    }
    let nothing = ask(&parts, "POST", "/v1/groups", Some(&token), Value::Null).await;
    assert_eq!(nothing.status, StatusCode::CREATED, "nothing has to be said: {}", nothing.body);
    let malformed = Request::post("/v1/users").body(Body::from("{\"userId\":")).expect("legal");
    assert_problem(&call(&parts, malformed).await, 400, "invalid_request");
    let list = post(&parts, "/v1/users", json!([1, 2])).await;
    assert_problem(&list, 400, "invalid_request");
    let members = json!({ "name": "x", "members": "bob" });
    let refused = ask(&parts, "POST", "/v1/groups", Some(&token), members).await;
    assert_eq!(text(&refused.body, "field"), "members");
    let large = Request::post("/v1/users").body(Body::from(vec![b' '; 300 << 10])).expect("legal");
    assert_problem(&call(&parts, large).await, 413, "too_large");
}

#[tokio::test]
async fn retention_is_said_in_one_unit_and_the_other_may_be_null() {
    let (fake, parts, alice, token) = people();
    fake.say(&alice, "bob", "one");
    let id = ConversationId::direct(&user("alice"), &user("bob"));
    let path = format!("/v1/conversations/{id}/retention");
    let put = async |body: Value| ask(&parts, "PUT", &path, Some(&token), body).await;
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
        let refused = put(body).await;
        assert_problem(&refused, 400, "invalid_request");
        assert_eq!(text(&refused.body, "field"), field);
    }
}

#[tokio::test]
async fn unknown_routes_and_methods_are_problems_too() {
    let (_fake, parts) = world();
    assert_problem(&ask(&parts, "GET", "/nowhere", None, Value::Null).await, 404, "not_found");
    let wrong = ask(&parts, "PUT", "/v1/users", None, Value::Null).await;
    assert_problem(&wrong, 405, "method_not_allowed");
}

#[tokio::test]
async fn a_group_is_made_joined_and_left() {
    let (fake, parts, alice, token) = people();
    let token = Some(token.as_str());
    let body = json!({ "groupId": "team/one", "name": "Team", "members": ["bob"] });
    let made = ask(&parts, "POST", "/v1/groups", token, body.clone()).await;
    assert_eq!(made.status, StatusCode::CREATED, "{}", made.body);
    let id = ConversationId::group(&GroupId::parse("team/one").expect("legal"));
    assert_eq!(made.body, json!({ "groupId": "team/one", "conversationId": id.to_string() }));
    assert_problem(&ask(&parts, "POST", "/v1/groups", token, body).await, 409, "name_taken");
    let named_as_a_user = json!({ "groupId": "bob", "name": "x", "members": [] });
    let taken = ask(&parts, "POST", "/v1/groups", token, named_as_a_user).await;
    assert_problem(&taken, 409, "name_taken");

    let stranger = json!({ "members": ["nobody"] });
    let path = "/v1/groups/team%2Fone/members";
    let refused = ask(&parts, "POST", path, token, stranger).await;
    assert_problem(&refused, 404, "no_such_user");
    fake.join("carol", 3);
    let added = ask(&parts, "POST", path, token, json!({ "members": ["carol"] })).await;
    assert_eq!(added.status, StatusCode::OK);
    let shown = ask(&parts, "GET", "/v1/groups/team%2Fone", token, Value::Null).await;
    let members = shown.body["members"].as_array().expect("a list").len();
    assert_eq!((members, &shown.body["history"]), (3, &json!("since_join")));

    let path = "/v1/groups/team%2Fone/members/bob";
    let removed = ask(&parts, "DELETE", path, token, Value::Null).await;
    assert_eq!(removed.status, StatusCode::NO_CONTENT);
    assert_eq!(parts.replica.member(id, &user("bob")).expect("memory"), None);
    fake.say_in(id, &alice, None, "hello");
    let bob = self::token(&parts, &Identity { user: user("bob"), device: chat::DeviceId(2) });
    let refused = ask(&parts, "GET", "/messages/team%2Fone", Some(&bob), Value::Null).await;
    assert_problem(&refused, 403, "not_a_member");
}

/// Whoever repeats a request whose answer was lost may do it no more, perhaps because of the request itself.
#[tokio::test]
async fn a_change_of_a_group_that_happened_is_no_refusal_although_its_maker_has_no_say_any_more() {
    let (fake, parts, alice, token) = people();
    let bob = user("bob");
    fake.join("carol", 3);
    let body = json!({ "groupId": "team", "members": ["bob"] });
    assert_eq!(ask(&parts, "POST", "/v1/groups", Some(&token), body).await.status, 201);
    let id = ConversationId::group(&GroupId::parse("team").expect("legal"));
    let (by, role) = (alice.user.clone(), chat::Role::Owner);
    fake.apply(id, &chat::Command::SetRole { by, member: bob.clone(), role });

    let demote = chat::Command::SetRole {
        by: bob.clone(),
        member: alice.user.clone(),
        role: chat::Role::Member,
    };
    let add = async |name: &str, trouble: Option<Trouble>| {
        fake.troubles.lock().extend(trouble);
        let members = json!({ "members": [name] });
        ask(&parts, "POST", "/v1/groups/team/members", Some(&token), members).await
    };
    let added = add("carol", Some(Trouble::Overtaken(id, Box::new(demote)))).await;
    assert_eq!(added.status, StatusCode::OK, "{}", added.body);
    assert!(parts.replica.member(id, &user("carol")).expect("memory").is_some());
    fake.join("dave", 4);
    assert_problem(&add("dave", None).await, 403, "not_allowed");

    // An owner gives up that role, which can be done once.
    let (by, member) = (bob, alice.user.clone());
    fake.apply(id, &chat::Command::SetRole { by, member, role });
    fake.troubles.lock().push_back(Trouble::AnswerLost);
    let path = "/v1/groups/team/members/alice";
    let given_up = ask(&parts, "PUT", path, Some(&token), json!({ "role": "member" })).await;
    assert_eq!(given_up.status, StatusCode::OK, "{}", given_up.body);
}

#[tokio::test]
async fn a_full_group_takes_nobody_by_an_invitation_and_an_encrypted_one_is_full_sooner() {
    let (fake, parts, alice, token) = people();
    let carol = self::token(&parts, &fake.join("carol", 3));
    let sizes = [("open", MEMBERS_MAX), ("encrypted", ENCRYPTED_MEMBERS_MAX)];
    for (name, most) in sizes {
        let group = GroupId::parse(name).expect("legal");
        let id = ConversationId::group(&group);
        let create = chat::Command::CreateGroup {
            group,
            name: String::new(),
            owner: alice.user.clone(),
            members: (1..most).map(|n| user(&format!("member-{n}"))).collect(),
            history: chat::History::All,
        };
        fake.apply(id, &create);
        if name == "encrypted" {
            fake.rekey(id, &alice, None, 0);
        }
        let path = format!("/v1/groups/{name}/invitations");
        let made = ask(&parts, "POST", &path, Some(&token), json!({})).await;
        assert_eq!(made.status, StatusCode::CREATED, "{}", made.body);
        let shown = json!({ "token": made.body["token"] });
        let refused = ask(&parts, "POST", "/v1/invitations", Some(&carol), shown.clone()).await;
        assert_problem(&refused, 422, "too_many_members");
        assert_eq!(refused.body["expected"], json!(most));
        let leave =
            chat::Command::RemoveMember { by: alice.user.clone(), member: user("member-1") };
        fake.apply(id, &leave);
        let taken = ask(&parts, "POST", "/v1/invitations", Some(&carol), shown).await;
        assert_eq!(taken.status, StatusCode::OK, "{}", taken.body);
    }
}

#[tokio::test]
async fn an_invitation_ends_when_its_group_has_changed_too_often_to_know_who_was_removed() {
    let (fake, parts, alice, token) = people();
    let bob = self::token(&parts, &Identity { user: user("bob"), device: chat::DeviceId(2) });
    let body = json!({ "groupId": "busy" });
    assert_eq!(ask(&parts, "POST", "/v1/groups", Some(&token), body).await.status, 201);
    let id = ConversationId::group(&GroupId::parse("busy").expect("legal"));
    let path = "/v1/groups/busy/invitations";
    let made = ask(&parts, "POST", path, Some(&token), json!({})).await.body;
    let path = format!("/v1/invitations/{}", text(&made, "token"));
    let rename = |n: usize| {
        let name = n.to_string();
        fake.apply(id, &chat::Command::RenameGroup { by: alice.user.clone(), name });
    };
    let most = invitations::CHANGES_AT_ONCE * invitations::READS_MAX;
    (1..most).for_each(rename);
    let shown = ask(&parts, "GET", &path, Some(&bob), Value::Null).await;
    let last = (most - 1).to_string();
    assert_eq!((shown.status.as_u16(), &shown.body["name"]), (200, &json!(last)));
    rename(most);
    let shown = ask(&parts, "GET", &path, Some(&bob), Value::Null).await;
    assert_problem(&shown, 410, "invitation_expired");
}

#[tokio::test]
async fn a_group_without_a_name_for_itself_gets_one() {
    let (_fake, parts, _, token) = people();
    let body = json!({ "name": "Team", "members": [] });
    let one = ask(&parts, "POST", "/v1/groups", Some(&token), body.clone()).await.body;
    let other = ask(&parts, "POST", "/v1/groups", Some(&token), body).await.body;
    assert_ne!(one["groupId"], other["groupId"]);
    UserId::parse(text(&one, "groupId")).expect("a legal name");
}

#[tokio::test]
async fn history_is_paged_in_the_specifications_form() {
    let (fake, parts, alice, token) = people();
    for number in 1..=3 {
        fake.say(&alice, "bob", &format!("m{number}"));
    }
    let get = async |path: &str| ask(&parts, "GET", path, Some(&token), Value::Null).await;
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
    assert_eq!(first.status, StatusCode::OK, "an empty mark is none: {}", first.body);
    assert_eq!(first.body["messages"][0]["payload"].as_array().map(Vec::len), Some(3));
    assert_eq!(get("/v1/conversations?after=").await.status, StatusCode::OK);

    let empty = get("/messages/alice").await;
    assert_eq!((empty.status, &empty.body["messages"]), (StatusCode::OK, &json!([])));
    assert_problem(&get("/messages/nobody").await, 404, "no_such_user");
    for limit in ["0", "101", "x", "-1", "1.5", ""] {
        let refused = get(&format!("/messages/bob?limit={limit}")).await;
        assert_problem(&refused, 400, "limit_out_of_range");
    }
    for query in ["after_id=m1&before_id=m2", "consistency=perfect", "at_least=x", "at_least=1e9"] {
        assert_problem(&get(&format!("/messages/bob?{query}")).await, 400, "invalid_request");
    }
    for query in ["consistency=at_least&at_least=3", "consistency=at_least"] {
        assert_eq!(get(&format!("/messages/bob?{query}")).await.status, StatusCode::OK, "{query}");
    }
}

#[tokio::test]
async fn one_message_tells_who_has_it() {
    let (fake, parts, alice, token) = people();
    let body = json!({ "groupId": "team", "name": "Team", "members": ["bob"] });
    ask(&parts, "POST", "/v1/groups", Some(&token), body).await;
    let id = ConversationId::group(&GroupId::parse("team").expect("legal"));
    fake.say_in(id, &alice, None, "hello");
    let path = format!("/v1/messages/{id}-1");
    let get = async || ask(&parts, "GET", &path, Some(&token), Value::Null).await;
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
        let refused = ask(&parts, "GET", &path, Some(&token), Value::Null).await;
        assert_problem(&refused, status, code);
    }
}

#[tokio::test]
async fn the_list_of_conversations_counts_what_is_unread() {
    let (fake, parts, alice, token) = people();
    let bob = Identity { user: user("bob"), device: chat::DeviceId(2) };
    let carol = fake.join("carol", 3);
    fake.say(&bob, "alice", "b1");
    fake.say(&alice, "bob", "a1");
    fake.say(&bob, "alice", "b2");
    fake.clock.advance(5);
    fake.say(&carol, "alice", "c1");
    let get = async |path: &str| ask(&parts, "GET", path, Some(&token), Value::Null).await.body;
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
async fn unread_is_exact_for_those_who_wrote_thousands_since_they_read() {
    let (fake, parts, alice, token) = people();
    let bob = Identity { user: user("bob"), device: chat::DeviceId(2) };
    let unread = async || {
        let all = ask(&parts, "GET", "/v1/conversations", Some(&token), Value::Null).await.body;
        all["conversations"][0]["unread"].as_u64().expect("a number")
    };
    let say = |from: &Identity, to: &str, count: u64, what: &str| {
        (0..count).fold(None, |_, n| Some(fake.say(from, to, &format!("{what}{n}"))))
    };
    say(&bob, "alice", 3, "before");
    say(&alice, "bob", 1200, "much");
    say(&bob, "alice", 2, "after");
    assert_eq!(unread().await, 5, "nothing was read yet");

    let read = say(&alice, "bob", 40, "more").expect("something was said");
    let id = chat::ConversationId::direct(&alice.user, &bob.user);
    fake.apply(
        id,
        &chat::Command::Confirm {
            user: alice.user.clone(),
            device: alice.device,
            seq: read,
            read: true,
            hidden: false,
        },
    );
    say(&bob, "alice", 4, "news");
    say(&alice, "bob", 1500, "yet more");
    assert_eq!(unread().await, 4, "what was said before is read");
}

#[tokio::test]
async fn presence_is_told_of_those_who_exist() {
    let (fake, parts, alice, token) = people();
    let get = async |path: &str| ask(&parts, "GET", path, Some(&token), Value::Null).await;
    assert_problem(&get("/v1/presence/nobody").await, 404, "no_such_user");
    assert_problem(&get("/v1/presence/bob").await, 403, "not_allowed");
    assert_eq!(fake.lists_read.load(Ordering::Relaxed), 1, "it may be long");
    fake.say(&alice, "bob", "now we know each other");
    let never = get("/v1/presence/bob").await.body;
    assert_eq!(never, json!({ "userId": "bob", "online": false, "lastSeen": null }));
    let mailbox = parts.directory.enter(&alice);
    let online = get("/v1/presence/alice").await.body;
    assert_eq!(online["online"], true);
    drop(mailbox);
    parts.presence.left(&alice).await;
    let gone = get("/v1/presence/alice").await.body;
    assert_eq!(
        (&gone["online"], text(&gone, "lastSeen")),
        (&json!(false), "2023-11-14T22:13:20.000Z")
    );
}

#[tokio::test(start_paused = true)]
async fn however_often_a_device_comes_and_goes_one_mark_of_it_waits() {
    let (_fake, parts, alice, token) = people();
    parts.presence.left(&alice).await;
    let began = tokio::time::Instant::now();
    futures::future::join_all((0..100).map(|_| parts.presence.left(&alice))).await;
    assert_eq!(began.elapsed(), std::time::Duration::from_secs(1), "all are told by one");
    // Who gives up waiting leaves the place to the next.
    let given_up = parts.presence.left(&alice);
    assert!(tokio::time::timeout(std::time::Duration::from_millis(10), given_up).await.is_err());
    parts.presence.left(&alice).await;
    assert_eq!(began.elapsed(), std::time::Duration::from_secs(2));
    let seen = ask(&parts, "GET", "/v1/presence/alice", Some(&token), Value::Null).await.body;
    assert_eq!(text(&seen, "lastSeen"), "2023-11-14T22:13:20.000Z");
}

#[tokio::test(start_paused = true)]
async fn whoever_stays_is_marked_again_so_that_a_killed_node_takes_little_along() {
    const TEN_MINUTES: std::time::Duration = std::time::Duration::from_secs(600);
    let (fake, parts, alice, _) = people();
    let stop = tokio_util::sync::CancellationToken::new();
    let renewing = tokio::spawn(parts.presence.clone().renew(stop.clone()));
    let last_seen = || {
        let account = parts.replica.user(&alice.user).expect("memory").expect("she exists");
        account.last_seen.0 - super::fake::start().0
    };
    let here = parts.directory.enter(&alice);
    parts.presence.began(&alice).await;
    for minutes in [10, 20] {
        fake.clock.advance(600_000);
        tokio::time::sleep(TEN_MINUTES).await;
        assert_eq!(last_seen(), minutes * 60_000, "as if the node were killed now");
    }
    drop(here);
    fake.clock.advance(600_000);
    tokio::time::sleep(TEN_MINUTES).await;
    assert_eq!(last_seen(), 20 * 60_000, "of nobody who has gone");
    stop.cancel();
    renewing.await.expect("it ends");
}

#[tokio::test]
async fn logins_beyond_the_rate_are_told_to_wait() {
    let (fake, _) = world();
    let mut parts =
        Arc::into_inner(super::fake::parts(&fake, Default::default())).expect("unshared");
    let sign_in = crate::config::Rate { per_second: 1, burst: 1 };
    parts.limits = Limits::new(&crate::config::Limits { sign_in, ..Default::default() });
    let parts = Arc::new(parts);
    post(&parts, "/v1/sessions", credentials("alice", "x")).await;
    let limited = post(&parts, "/v1/sessions", credentials("alice", "x")).await;
    assert_problem(&limited, 429, "rate_limited");
    assert_eq!(
        (limited.retry_after.as_deref(), &limited.body["retryable"]),
        (Some("1"), &json!(true))
    );
}

#[tokio::test(start_paused = true)]
async fn an_address_that_was_wrong_too_often_waits_whatever_the_account() {
    let (_fake, parts) = world();
    post(&parts, "/v1/users", credentials("alice", "secret")).await;
    for _ in 1..limits::wrong(crate::config::Limits::default().sign_in).burst {
        parts.limits.guessed(tokio::time::Instant::now(), &user("nobody"), None, Some(false));
    }
    let wrong = post(&parts, "/v1/sessions", credentials("alice", "x")).await;
    assert_problem(&wrong, 401, "wrong_credentials");
    let told = post(&parts, "/v1/sessions", credentials("alice", "secret")).await;
    assert_problem(&told, 429, "rate_limited");
}

#[tokio::test(start_paused = true)]
async fn passwords_that_nobody_could_look_at_were_no_guesses() {
    let (fake, parts) = world();
    post(&parts, "/v1/users", credentials("alice", "secret")).await;
    fake.partitioned.store(true, Ordering::Relaxed);
    for _ in 0..100 {
        let told = post(&parts, "/v1/sessions", credentials("alice", "secret")).await;
        assert_problem(&told, 503, "unavailable");
    }
    fake.partitioned.store(false, Ordering::Relaxed);
    let session = post(&parts, "/v1/sessions", credentials("alice", "secret")).await;
    assert_eq!(session.status, StatusCode::CREATED, "{}", session.body);
}

#[tokio::test]
async fn whoever_asks_too_often_is_told_so_before_it_is_their_turn() {
    let (fake, _, alice, _) = people();
    let mut parts =
        Arc::into_inner(super::fake::parts(&fake, Default::default())).expect("unshared");
    let once = crate::config::Rate { per_second: 1, burst: 1 };
    let read = crate::config::Quota { address: once, user: once, device: once };
    parts.limits = Limits::new(&crate::config::Limits { read, ..Default::default() });
    let aside = Aside::open();
    parts.aside = aside.clone();
    let parts = Arc::new(parts);
    let token = token(&parts, &alice);
    // Nobody else has a turn there until this test says so.
    let (go_on, told) = std::sync::mpsc::channel::<()>();
    let mut held = std::pin::pin!(aside.run(async move { told.recv() }));
    assert!(held.as_mut().now_or_never().is_none());
    let list = || ask(&parts, "GET", "/v1/conversations", Some(&token), Value::Null);
    let mut first = std::pin::pin!(list());
    assert!(first.as_mut().now_or_never().is_none(), "it waits");
    assert_problem(&list().await, 429, "rate_limited");
    go_on.send(()).expect("it is held");
    assert_eq!(first.await.status, StatusCode::OK);
}

//! Tests which users a search with `GET /v1/users` finds.

use chat::UserCommand;
use cluster_config::Setting;

use super::*;

/// Returns the ids that `query` finds, and whether search is enabled.
async fn find(state: &Arc<ApiState>, token: &str, query: &str) -> (Vec<String>, bool) {
    let path = format!("/v1/users?query={query}");
    let found = send_json(state, "GET", &path, Some(token), Value::Null).await.body;
    assert_eq!(found["incomplete"], false, "{found}");
    let users = found["users"].as_array().expect("an array");
    let ids = users.iter().map(|profile| text(profile, "userId").to_owned()).collect();
    (ids, found["searchEnabled"] == true)
}

#[tokio::test]
async fn only_a_whole_id_is_found_until_search_is_enabled() {
    let (fake, state, _, token) = alice_and_bob();
    let rename = UserCommand::SetProfile { display_name: "Alice Bobson".to_owned() };
    fake.apply_user(&user("alice"), &rename);
    assert_eq!(find(&state, &token, "bo").await, (Vec::new(), false));
    assert_eq!(find(&state, &token, "Bob").await, (vec!["bob".to_owned()], false));

    fake.settings.lock().change(Setting::UserSearch(true));
    assert!(find(&state, &token, "bo").await.1);
    assert_eq!(find(&state, &token, "bo").await.0, ["alice", "bob"]);
    assert_eq!(find(&state, &token, "Bob").await.0, ["bob", "alice"], "a whole id comes first");
    assert_eq!(find(&state, &token, "bo&limit=1").await.0, ["alice"]);
    for (query, code) in [("%20", "invalid_request"), ("bo&limit=51", "limit_out_of_range")] {
        let path = format!("/v1/users?query={query}");
        assert_eq!(
            send_json(&state, "GET", &path, Some(&token), Value::Null).await.body["code"],
            code
        );
    }
}

#[tokio::test]
async fn suspended_deleted_and_blocking_users_are_not_found() {
    let (fake, state, _, alice_token) = alice_and_bob();
    fake.settings.lock().change(Setting::UserSearch(true));
    let blocker = token(&state, &fake.create_user("bo-blocker", 3));
    send_json(&state, "PUT", "/v1/blocks/alice", Some(&blocker), Value::Null).await;
    let suspended = fake.create_user("bo-suspended", 4).user;
    fake.apply_user(&suspended, &UserCommand::Suspend { suspended: true });
    let deleted = fake.create_user("bo-deleted", 5).user;
    fake.apply_user(&deleted, &UserCommand::Delete { erase: false });
    assert_eq!(find(&state, &alice_token, "bo").await.0, ["bob"]);
    for id in ["bo-blocker", "bo-suspended", "bo-deleted"] {
        assert!(find(&state, &alice_token, id).await.0.is_empty(), "{id}");
    }
}

//! Input with characters that its author cannot see, on the shipped defaults.

use serde_json::json;

use crate::api::{RestClient, start_default_cluster};
use crate::synod::TestHome;

const PASSWORD: &str = "a long password";

#[test]
fn invisible_characters_and_empty_files_do_no_harm() {
    let home = TestHome::new();
    let (_cluster, [api]) = start_default_cluster(&home);
    tokio::runtime::Runtime::new().expect("a runtime").block_on(Box::pin(scenario(api)));
}

async fn scenario(api: RestClient) {
    // A retried registration may find its own account.
    assert!(matches!(api.register("ann", PASSWORD).await, 201 | 409));

    // A byte order mark, and the space that a phone keyboard adds.
    let login = json!({ "userId": "ann ", "password": PASSWORD, "deviceName": "my\u{202e}\0pc" });
    let (status, session) =
        api.call_raw("POST /v1/sessions", "", &format!("\u{feff}{login}")).await;
    assert_eq!((status, &session["userId"]), (201, &json!("ann")), "{session}");
    let token = session["accessToken"].as_str().expect("a token");
    let (_, list) = api.call("GET /v1/sessions", token, json!({})).await;
    assert_eq!(list["sessions"][0]["deviceName"], "my pc");

    for (name, stored) in [("x\u{202e}abc", "xabc"), ("a\0b", "a b"), (" \u{200b}\u{3164}", "")] {
        assert_name_is_stored_as(api, token, name, stored).await;
    }

    let (status, asset) = api.call_raw("POST /asset", token, "").await;
    assert_eq!((status, &asset["size"]), (201, &json!(0)), "{asset}");
}

async fn assert_name_is_stored_as(api: RestClient, token: &str, name: &str, stored: &str) {
    let (_, group) = api.call("POST /v1/groups", token, json!({ "name": name })).await;
    let path = format!("/v1/groups/{}", group["groupId"].as_str().expect("a group"));
    let (_, created) = api.call(&format!("GET {path}"), token, json!({})).await;
    assert_eq!(created["name"], stored);
    let (_, renamed) = api.call(&format!("PATCH {path}"), token, json!({ "name": name })).await;
    assert_eq!(renamed["name"], stored);

    api.call("PUT /v1/users/me/profile", token, json!({ "displayName": name })).await;
    let (_, profile) = api.call("GET /v1/users/ann", token, json!({})).await;
    assert_eq!(profile["displayName"], stored);
}

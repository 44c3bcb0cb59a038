//! Tests input that contains characters which its author cannot see.

use serde_json::json;
use tests::{Cluster, PASSWORD, RestClient, cluster_test};

#[cluster_test]
async fn invisible_characters_and_empty_files_do_no_harm() {
    let cluster = Cluster::start().await;
    let api = cluster.api(1);
    api.ok("POST /v1/users", json!({ "userId": "ann", "password": PASSWORD })).await;

    // The request body starts with a byte order mark, and the user id ends with the space that a
    // phone keyboard adds after a word.
    let login = json!({ "userId": "ann ", "password": PASSWORD, "deviceName": "my\u{202e}\0pc" });
    let response = api.send("POST /v1/sessions", &[], format!("\u{feff}{login}").as_bytes()).await;
    let session = response.json();
    assert_eq!((response.status, &session["userId"]), (201, &json!("ann")), "{session}");
    let api = api.with_token(session["accessToken"].as_str().expect("a token"));
    let list = api.get("/v1/sessions").await;
    assert_eq!(list["sessions"][0]["deviceName"], "my pc");

    for (name, stored) in [("x\u{202e}abc", "xabc"), ("a\0b", "a b"), (" \u{200b}\u{3164}", "")] {
        assert_name_is_stored_as(&api, name, stored).await;
    }

    let (status, asset) = api.call("POST /asset", json!(null)).await;
    assert_eq!((status, &asset["size"]), (201, &json!(0)), "{asset}");
}

async fn assert_name_is_stored_as(api: &RestClient, name: &str, stored: &str) {
    let group = api.ok("POST /v1/groups", json!({ "name": name })).await;
    let path = format!("/v1/groups/{}", group["groupId"].as_str().expect("a group"));
    let created = api.get(&path).await;
    assert_eq!(created["name"], stored);
    let renamed = api.ok(&format!("PATCH {path}"), json!({ "name": name })).await;
    assert_eq!(renamed["name"], stored);

    api.ok("PUT /v1/users/me/profile", json!({ "displayName": name })).await;
    let profile = api.get("/v1/users/ann").await;
    assert_eq!(profile["displayName"], stored);
}

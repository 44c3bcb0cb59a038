//! Tests that a member who is removed while their request is being handled sees nothing that
//! happened after the removal.

use super::*;

#[tokio::test]
async fn response_contains_nothing_after_concurrent_removal() {
    let team = ConversationId::group(&GroupId::parse("team").expect("valid"));
    let paths = [
        "/v1/conversations".to_owned(),
        format!("/v1/conversations/{team}/changes"),
        "/messages/team".to_owned(),
        format!("/messages/team?before_id={team}-9"),
        format!("/messages/team?around_id={team}-1"),
    ];
    for path in paths {
        let (fake, state, alice, _) = alice_and_bob();
        let bob = Identity { user: user("bob"), device: chat::DeviceId(2) };
        let id = fake.create_team(&alice, &bob);
        let by = alice.user.clone();
        let name = "hello".to_owned();
        fake.apply(
            id,
            &chat::Command::UpdateGroup {
                by,
                name: Some(name),
                custom: None,
                settings: Default::default(),
            },
        );
        fake.send_in(id, &alice, None, "hello");
        fake.remove_during_read(id, &alice, &bob);
        let response =
            send_json(&state, "GET", &path, Some(&token(&state, &bob)), Value::Null).await;
        let body = response.body.to_string();
        assert_eq!(response.status, StatusCode::OK, "{path}: {body}");
        // The conversation list checks the membership a second time when it builds its page. It
        // then sees the removal and omits the group, so an empty list is correct too.
        let is_left_out = response.body["conversations"] == json!([]);
        assert!(
            (is_left_out || body.contains("hello")) && !body.contains("secret"),
            "{path}: {body}"
        );
    }
}

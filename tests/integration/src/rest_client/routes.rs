//! Shorthands for the requests that many tests make.

use serde_json::{Value, json};

use crate::{RestClient, payload_items};

/// Returns a string field of a JSON object, and panics if there is none.
#[must_use]
#[track_caller]
pub fn str_field<'a>(object: &'a Value, field: &str) -> &'a str {
    let Some(text) = object[field].as_str() else { panic!("no string `{field}` in {object}") };
    text
}

impl RestClient {
    /// Like [`Self::call`], with a body that need not be valid JSON.
    pub async fn call_raw(&self, request: &str, body: &str) -> (u16, Value) {
        let response = self.send(request, &[], body.as_bytes()).await;
        (response.status, response.json())
    }

    /// Returns the status of a request without a body.
    pub async fn status(&self, request: &str) -> u16 {
        self.send(request, &[], b"").await.status
    }

    /// Like [`Self::refused`], but returns only the problem's code.
    pub async fn refusal_code(&self, request: &str, body: Value) -> String {
        str_field(&self.refused(request, body).await, "code").to_owned()
    }

    /// Returns the list `field` of the response to `GET path`.
    pub async fn list(&self, path: &str, field: &str) -> Vec<Value> {
        let response = self.get(path).await;
        response[field].as_array().unwrap_or_else(|| panic!("no `{field}` in {response}")).clone()
    }

    /// Tries to register a user, and returns the status.
    pub async fn register(&self, user: &str, password: &str) -> u16 {
        self.call("POST /v1/users", json!({ "userId": user, "password": password })).await.0
    }

    /// Tries to sign in, and returns the status and the session or the problem.
    pub async fn sign_in(&self, user: &str, password: &str) -> (u16, Value) {
        self.call("POST /v1/sessions", json!({ "userId": user, "password": password })).await
    }

    /// Signs in, and returns a client for the new session.
    pub async fn signed_in(&self, user: &str, password: &str) -> Self {
        let (status, session) = self.sign_in(user, password).await;
        assert_eq!(status, 201, "{session}");
        self.with_token(str_field(&session, "accessToken"))
    }

    /// Sends `text` to a group, with `fields` as extra fields of the request. Returns the id that
    /// the server gave the message (its canonical id).
    ///
    /// `text` is also used as the client-chosen message id, unless `fields` contains an id.
    pub async fn send_to_group(&self, group: &str, text: &str, mut fields: Value) -> String {
        fields["groupId"] = group.into();
        fields["messageText"] = text.into();
        if fields["messageId"].is_null() {
            fields["messageId"] = text.into();
        }
        str_field(&self.ok("POST /v1/messages", fields).await, "canonicalId").to_owned()
    }

    /// Returns the messages of the page at `path`.
    pub async fn messages(&self, path: &str) -> Vec<Value> {
        payload_items(&self.get(path).await)
    }

    /// With an API key: creates a user whose display name is the id in capitals, and returns a
    /// client that acts for that user.
    pub async fn provision(&self, user: &str) -> Self {
        let profile = json!({ "displayName": user.to_uppercase() });
        self.ok(&format!("PUT /v1/admin/users/{user}"), profile).await;
        self.as_user(user)
    }

    /// With an API key: creates a session for `user`, and returns a client for it.
    pub async fn session_for(&self, user: &str) -> Self {
        let session = self.ok(&format!("POST /v1/admin/users/{user}/sessions"), json!({})).await;
        self.with_token(str_field(&session, "accessToken"))
    }

    /// With an API key: returns the cursor at the end of the event feed.
    pub async fn feed_cursor(&self) -> String {
        str_field(&self.get("/v1/admin/events").await, "cursor").to_owned()
    }

    /// With an API key: returns the page of events after `cursor`.
    pub async fn events(&self, cursor: &str) -> Vec<Value> {
        self.list(&format!("/v1/admin/events?cursor={cursor}"), "events").await
    }

    /// With an API key: returns the lines of a user's export.
    pub async fn export(&self, user: &str) -> Vec<Value> {
        let response = self.send(&format!("GET /v1/admin/users/{user}/export"), &[], b"").await;
        let text = String::from_utf8_lossy(&response.body);
        assert_eq!(response.status, 200, "{text}");
        text.lines().map(|line| proto::json::from_str(line).expect("JSON")).collect()
    }
}

//! The endpoints under `/v1/admin/users`, which take an operator's token or an API key.

use api_types::accounts::SessionTokens;
use api_types::admin_users::{
    MintSessionRequest, PutUserRequest, ResetPasswordRequest, User, UserListQuery, UserPage,
};
use chat::UserId;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use transport::http::Method;

use super::AdminClient;
use crate::RestError;
use crate::rest::encode_segment;

/// Reads fail like [`AdminClient::get`], and changes like [`AdminClient::post`].
impl AdminClient {
    /// Creates or updates a user.
    pub async fn put_user(
        &self,
        user: &UserId,
        request: &PutUserRequest,
    ) -> Result<User, RestError> {
        self.user_request(Method::PUT, user, "", Some(json!(request))).await
    }

    /// Returns a user.
    pub async fn user(&self, user: &UserId) -> Result<User, RestError> {
        self.user_request(Method::GET, user, "", None).await
    }

    /// Returns a page of users.
    pub async fn list_users(&self, query: &UserListQuery) -> Result<UserPage, RestError> {
        let [prefix, after] = [&query.prefix, &query.after]
            .map(|text| encode_segment(text.as_deref().unwrap_or_default()));
        let limit = query.limit.map(|limit| format!("&limit={limit}")).unwrap_or_default();
        let path = format!("/v1/admin/users?prefix={prefix}&after={after}{limit}");
        self.rest.fetch_json(self.token.as_deref().unwrap_or_default(), &path).await
    }

    /// Opens a session for a user. If a response is lost, the retry opens a second session, and the
    /// first one stays unused.
    pub async fn mint_session(
        &self,
        user: &UserId,
        device_name: Option<String>,
    ) -> Result<SessionTokens, RestError> {
        let body = json!(MintSessionRequest { device_name });
        self.user_request(Method::POST, user, "/sessions", Some(body)).await
    }

    /// Replaces a user's password and signs all of their devices out.
    pub async fn reset_password(&self, user: &UserId, password: String) -> Result<(), RestError> {
        let body = json!(ResetPasswordRequest { password });
        self.user_request(Method::PUT, user, "/password", Some(body)).await
    }

    /// Signs all of a user's devices out.
    pub async fn sign_out(&self, user: &UserId) -> Result<(), RestError> {
        self.user_request(Method::DELETE, user, "/sessions", None).await
    }

    /// Suspends a user, or lifts the suspension.
    pub async fn set_suspended(&self, user: &UserId, suspended: bool) -> Result<User, RestError> {
        let method = if suspended { Method::PUT } else { Method::DELETE };
        self.user_request(method, user, "/suspension", None).await
    }

    /// Deletes a user for good. With `erase`, their messages and files are deleted too.
    pub async fn delete_user(&self, user: &UserId, erase: bool) -> Result<User, RestError> {
        let query = if erase { "?messages=erase" } else { "?messages=keep" };
        self.user_request(Method::DELETE, user, query, None).await
    }

    /// Passes a user's data, as JSON lines, to `on_chunk`. A chunk may end within a line. If an
    /// error occurs, the data passed so far is incomplete.
    pub async fn export_user(
        &self,
        user: &UserId,
        on_chunk: impl FnMut(&[u8]),
    ) -> Result<(), RestError> {
        // A streamed response cannot fail over to another node, so first make an ordinary read to
        // find a node that responds.
        self.user(user).await?;
        let path = format!("/v1/admin/users/{}/export", encode_segment(user.as_str()));
        self.rest.fetch_stream(&path, self.token.as_deref(), on_chunk).await
    }

    async fn user_request<T: DeserializeOwned + 'static>(
        &self,
        method: Method,
        user: &UserId,
        suffix: &str,
        body: Option<Value>,
    ) -> Result<T, RestError> {
        let path = format!("/v1/admin/users/{}{suffix}", encode_segment(user.as_str()));
        let response = self.rest.request_json(method, &path, self.token.as_deref(), body).await?;
        proto::json::from_value(response)
            .map_err(|error| RestError::InvalidResponse(error.to_string()))
    }
}

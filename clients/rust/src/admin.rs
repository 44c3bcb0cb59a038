//! Client for the cluster API under `/v1/cluster`.
//!
//! Any node answers cluster-wide requests, so the nodes are tried in turn. For node-local
//! endpoints, select the node with [`AdminClient::for_node`].

mod backend;
mod endpoints;
mod users;

use std::net::SocketAddr;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use transport::http::Method;

use crate::rest::{RestClient, encode_segment};
use crate::{Config, RestError};

/// A client for the cluster API, authenticated by an operator token. Paths are given as unencoded
/// segments under `/v1/cluster`.
#[derive(Debug, Clone)]
pub struct AdminClient {
    rest: RestClient,
    token: Option<String>,
}

impl AdminClient {
    /// Creates a client that sends `token` as its bearer token. Without one, only unauthenticated
    /// requests succeed, such as claiming a new cluster.
    ///
    /// # Errors
    /// [`RestError::InvalidConfig`] if no node is configured or the CA certificates are invalid.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(config: synod_client::Config, operator_token: String)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// let admin = synod_client::AdminClient::new(&config, Some(operator_token))?;
    /// admin.set_suspended(&chat::UserId::parse("mallory")?, true).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn new(config: &Config, token: Option<String>) -> Result<AdminClient, RestError> {
        Ok(AdminClient { rest: RestClient::new(config)?, token })
    }

    /// Returns the configured node addresses.
    pub fn nodes(&self) -> &[SocketAddr] {
        self.rest.nodes()
    }

    /// Returns a client with the same token that contacts only `node`. Both share a connection
    /// pool, which keeps idle connections for a few seconds.
    #[must_use]
    pub fn for_node(&self, node: SocketAddr) -> AdminClient {
        AdminClient { rest: self.rest.for_node(node), token: self.token.clone() }
    }

    /// Sends a GET request and returns the JSON response.
    ///
    /// # Errors
    /// [`RestError`] if the request is refused, no node responds in time, or the response is not
    /// a `T`.
    pub async fn get<T: DeserializeOwned + 'static>(&self, path: &[&str]) -> Result<T, RestError> {
        self.request(Method::GET, admin_path(path), None).await
    }

    /// Sends a GET request and returns the response as text, for example a node's metrics.
    ///
    /// # Errors
    /// [`RestError`] if the request is refused, no node responds in time, or the response is not
    /// UTF-8.
    pub async fn fetch_text(&self, path: &[&str]) -> Result<String, RestError> {
        self.rest.fetch_text(&admin_path(path), self.token.as_deref()).await
    }

    /// Sends a POST request and returns the JSON response. The request is retried, which is safe
    /// because repeating an admin change either has no effect or is refused.
    ///
    /// # Errors
    /// [`RestError`] if the request fails. If a response is lost and the retry is refused, the
    /// error is [`RestError::Unknown`], because the first attempt may have succeeded and caused the
    /// refusal.
    pub async fn post<T: DeserializeOwned + 'static>(
        &self,
        path: &[&str],
        body: &impl Serialize,
    ) -> Result<T, RestError> {
        self.request(Method::POST, admin_path(path), Some(serde_json::json!(body))).await
    }

    /// Sends a PATCH request and returns the JSON response.
    ///
    /// # Errors
    /// As for [`AdminClient::post`].
    pub async fn patch<T: DeserializeOwned + 'static>(
        &self,
        path: &[&str],
        body: &impl Serialize,
    ) -> Result<T, RestError> {
        self.request(Method::PATCH, admin_path(path), Some(serde_json::json!(body))).await
    }

    /// Like [`AdminClient::get`], but with a query string. `parameters` without a value are left
    /// out.
    async fn get_with_query<T: DeserializeOwned + 'static>(
        &self,
        path: &[&str],
        parameters: &[(&str, Option<String>)],
    ) -> Result<T, RestError> {
        let query = query_string(parameters);
        self.request(Method::GET, format!("{}?{query}", admin_path(path)), None).await
    }

    async fn delete(&self, path: &[&str], dry_run: bool) -> Result<(), RestError> {
        let query = if dry_run { "?dryRun=true" } else { "" };
        let path = admin_path(path) + query;
        self.rest.request_json(Method::DELETE, &path, self.token.as_deref(), None).await.map(drop)
    }

    async fn request<T: DeserializeOwned + 'static>(
        &self,
        method: Method,
        path: String,
        body: Option<Value>,
    ) -> Result<T, RestError> {
        let response = self.rest.request_json(method, &path, self.token.as_deref(), body).await?;
        proto::json::from_value(response)
            .map_err(|error| RestError::InvalidResponse(error.to_string()))
    }
}

/// Encodes `parameters` as a query string, leaving out those without a value.
fn query_string(parameters: &[(&str, Option<String>)]) -> String {
    let pairs = parameters
        .iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", encode_segment(value.as_ref()?))));
    pairs.collect::<Vec<_>>().join("&")
}

/// Percent-encodes the segments and appends them to `/v1/cluster`.
fn admin_path(path: &[&str]) -> String {
    let mut full_path = "/v1/cluster".to_owned();
    for part in path {
        full_path.push('/');
        full_path.push_str(&encode_segment(part));
    }
    full_path
}

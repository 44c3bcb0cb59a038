//! REST client for accounts, sessions and groups, with failover.
//!
//! A request is tried on one node after another until one returns a final response or the timeout
//! expires. A request that may have taken effect is never reported as a definite failure.

mod keys;
mod response;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api_types::accounts::{LoginRequest, RefreshRequest, RegisterRequest};
use api_types::groups::{
    AcceptInvitationRequest, AddMembersRequest, CreateGroupRequest, CreateInvitationRequest,
    GroupKind, HistoryVisibility,
};
use api_types::scalars::{InvitationToken, Name};
use api_types::users::UpdateSettingsRequest;
use bytes::Bytes;
use chat::{ConversationId, GroupId, UserId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use transport::http::{Client, Method, Response};
use transport::{Certainty, DialError};

pub(crate) use self::response::{parse, parse_credentials};
use crate::{Config, Credentials, RestError};

/// Delay after the first round over all nodes. Doubles up to [`BACKOFF_MAX`].
const BACKOFF_INITIAL: Duration = Duration::from_millis(50);
/// Longest delay between rounds. A leader election takes less than a second.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// A REST client that fails over between nodes. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct RestClient {
    http: Client,
    nodes: Vec<SocketAddr>,
    /// The addresses to try, in order. The list is empty until the cluster announces addresses or a
    /// failover happens, and `nodes` is used meanwhile. Shared between clones.
    preferred_nodes: Arc<Mutex<Vec<SocketAddr>>>,
    timeout: Duration,
}

/// One REST request. If `idempotent` is set, the request is retried even when an earlier attempt
/// may have taken effect, because repeating it does little or no harm.
#[derive(Clone)]
pub(crate) struct RestRequest<'a> {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) bearer: Option<&'a str>,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Option<Bytes>,
    pub(crate) idempotent: bool,
}

impl<'a> RestRequest<'a> {
    /// Returns an idempotent request without a body.
    pub(crate) fn new(method: Method, path: impl Into<String>, bearer: Option<&'a str>) -> Self {
        let path = path.into();
        RestRequest { method, path, bearer, headers: Vec::new(), body: None, idempotent: true }
    }
}

/// The outcome of sending a request to one node.
enum AttemptOutcome {
    Final(Response),
    /// The request definitely had no effect, so another node can be tried.
    NotExecuted(String),
    /// Like `NotExecuted`, but the node is overloaded and asks for this delay before a retry.
    Overloaded(String, Duration),
    /// The request may have taken effect.
    Unknown(String),
}

impl RestClient {
    pub(crate) fn new(config: &Config) -> Result<RestClient, RestError> {
        let tls = config.tls()?;
        if config.nodes.is_empty() {
            return Err(RestError::InvalidConfig("no node address is configured".to_owned()));
        }
        let http = Client::new(tls);
        let nodes = config.nodes.clone();
        Ok(RestClient {
            http,
            nodes,
            preferred_nodes: Arc::default(),
            timeout: config.request_timeout,
        })
    }

    /// If `id` is given, sends it with each authenticated request to identify the device.
    pub(crate) fn with_installation(mut self, id: Option<&chat::InstallationId>) -> RestClient {
        if let Some(id) = id {
            self.http = self.http.with_device(id.as_str());
        }
        self
    }

    pub(crate) fn http(&self) -> &Client {
        &self.http
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    pub(crate) fn nodes(&self) -> &[SocketAddr] {
        &self.nodes
    }

    /// Returns a client that contacts only `node` and shares the connection pool.
    pub(crate) fn for_node(&self, node: SocketAddr) -> RestClient {
        let http = self.http.clone();
        let nodes = vec![node];
        RestClient { http, nodes, preferred_nodes: Arc::default(), timeout: self.timeout }
    }

    /// Sets the nodes that this client and its clones try, in order.
    pub(crate) fn set_nodes(&self, nodes: &[SocketAddr]) {
        *self.preferred_nodes.lock().expect("lock is not poisoned") = nodes.to_vec();
    }

    /// Moves `node` to the front of the nodes to try, because it responded after the nodes before
    /// it had failed. Without this, an unreachable first node would delay every request by a few
    /// seconds.
    fn prefer(&self, node: SocketAddr) {
        let mut preferred_nodes = self.preferred_nodes.lock().expect("lock is not poisoned");
        if preferred_nodes.is_empty() {
            preferred_nodes.clone_from(&self.nodes);
        }
        preferred_nodes.retain(|other| *other != node);
        preferred_nodes.insert(0, node);
    }

    /// Returns the nodes to try, in order.
    fn current_nodes(&self) -> Vec<SocketAddr> {
        let preferred_nodes = self.preferred_nodes.lock().expect("lock is not poisoned");
        if preferred_nodes.is_empty() { self.nodes.clone() } else { preferred_nodes.clone() }
    }

    pub(crate) async fn register(&self, user: &UserId, password: &str) -> Result<(), RestError> {
        let body = RegisterRequest { user_id: user.into(), password: password.to_owned() };
        // Not idempotent: a retry would find the name taken by the first attempt.
        self.execute(post("/v1/users", None, body, false)).await.map(drop)
    }

    pub(crate) async fn login(
        &self,
        user: &UserId,
        password: &str,
        device_name: &str,
    ) -> Result<Credentials, RestError> {
        let body = LoginRequest {
            user_id: user.into(),
            password: password.to_owned(),
            device_name: Some(device_name.to_owned()),
        };
        // This request may be retried after a lost response. At worst, the retry opens a second
        // session and the first stays unused.
        let response_body = self.execute(post("/v1/sessions", None, body, true)).await?;
        response::parse_login(&response_body, user)
    }

    pub(crate) async fn refresh(&self, old: &Credentials) -> Result<Credentials, RestError> {
        let body = RefreshRequest { refresh_token: old.refresh_token.clone() };
        let response_body = self.execute(post("/v1/sessions/refresh", None, body, true)).await?;
        parse_credentials(&response_body, Some(old))
    }

    pub(crate) async fn logout(&self, access: &str) -> Result<(), RestError> {
        let path = "/v1/sessions/current".to_owned();
        let bearer = Some(access);
        let request = RestRequest::new(Method::DELETE, path, bearer);
        match self.execute(request).await {
            // The session has already ended, possibly through an earlier attempt.
            Err(error) if error.ends_session() => Ok(()),
            other => other.map(drop),
        }
    }

    pub(crate) async fn create_group(
        &self,
        access: &str,
        group: Option<&GroupId>,
        name: &str,
        members: &[UserId],
        full_history: bool,
    ) -> Result<crate::GroupIds, RestError> {
        let body = CreateGroupRequest {
            kind: None,
            posting: None,
            custom: None,
            group_id: group.map(Into::into),
            name: Some(name.to_owned()),
            members: Some(user_ids(members)),
            history: full_history.then_some(HistoryVisibility::All),
        };
        self.post_group(access, &body).await
    }

    pub(crate) async fn create_channel(
        &self,
        access: &str,
        channel: Option<&GroupId>,
        name: &str,
        posting: api_types::groups::Posting,
    ) -> Result<crate::GroupIds, RestError> {
        let body = CreateGroupRequest {
            kind: Some(GroupKind::Channel),
            posting: Some(posting),
            custom: None,
            group_id: channel.map(Into::into),
            name: Some(name.to_owned()),
            members: None,
            history: None,
        };
        self.post_group(access, &body).await
    }

    /// Creates a group or a channel. The request is not retried, because a retry could create a
    /// second one.
    pub(crate) async fn post_group(
        &self,
        access: &str,
        body: &CreateGroupRequest,
    ) -> Result<crate::GroupIds, RestError> {
        let response_body = self.execute(post("/v1/groups", Some(access), body, false)).await?;
        response::parse_group(&response_body)
    }

    pub(crate) async fn add_members(
        &self,
        access: &str,
        group: &GroupId,
        members: &[UserId],
    ) -> Result<(), RestError> {
        let path = format!("/v1/groups/{}/members", encode_segment(group.as_str()));
        let body = AddMembersRequest { members: user_ids(members) };
        self.execute(post(&path, Some(access), body, true)).await.map(drop)
    }

    pub(crate) async fn remove_member(
        &self,
        access: &str,
        group: &GroupId,
        member: &UserId,
    ) -> Result<(), RestError> {
        let group = encode_segment(group.as_str());
        let member = encode_segment(member.as_str());
        let path = format!("/v1/groups/{group}/members/{member}");
        // Suppose that a user leaves the group and the response is lost. The retry is then refused,
        // because the user is no longer a member. `request_json` reports such a refusal as an
        // unknown outcome.
        self.request_json(Method::DELETE, &path, Some(access), None).await.map(drop)
    }

    pub(crate) async fn hide_presence(&self, access: &str, hidden: bool) -> Result<(), RestError> {
        let body = UpdateSettingsRequest { hide_read: None, hide_presence: Some(hidden) };
        let request = post("/v1/users/me/settings", Some(access), body, true);
        self.execute(RestRequest { method: Method::PUT, ..request }).await.map(drop)
    }

    pub(crate) async fn invite(
        &self,
        access: &str,
        group: &GroupId,
        ttl: Option<Duration>,
    ) -> Result<String, RestError> {
        let path = format!("/v1/groups/{}/invitations", encode_segment(group.as_str()));
        let body = CreateInvitationRequest { ttl: ttl.map(|ttl| ttl.as_secs()) };
        // This request may be retried after a lost response. At worst, the retry creates a second
        // invitation, which works as well as the first.
        let response_body = self.execute(post(&path, Some(access), body, true)).await?;
        response::parse_invitation(&response_body)
    }

    pub(crate) async fn accept_invitation(
        &self,
        access: &str,
        invitation: &str,
    ) -> Result<crate::GroupIds, RestError> {
        let body = AcceptInvitationRequest { token: InvitationToken(invitation.to_owned()) };
        let response_body = self.execute(post("/v1/invitations", Some(access), body, true)).await?;
        response::parse_group(&response_body)
    }

    /// Sends a GET request with a user's access token.
    pub(crate) async fn fetch_json<T: DeserializeOwned + 'static>(
        &self,
        access: &str,
        path: &str,
    ) -> Result<T, RestError> {
        let path = path.to_owned();
        let bearer = Some(access);
        let request = RestRequest::new(Method::GET, path, bearer);
        response::parse(&self.execute(request).await?)
    }

    /// Posts a body of JSON lines. The request is retried, so sending the lines twice must be
    /// harmless.
    pub(crate) async fn post_lines<T: DeserializeOwned + 'static>(
        &self,
        path: &str,
        bearer: Option<&str>,
        lines: Bytes,
    ) -> Result<T, RestError> {
        let path = path.to_owned();
        let body = Some(lines);
        let request = RestRequest { body, ..RestRequest::new(Method::POST, path, bearer) };
        response::parse(&self.execute(request).await?)
    }

    /// Sends an idempotent request and parses the response as JSON. An empty body yields `null`.
    ///
    /// If a write is refused after an attempt with an unknown outcome, that attempt may have
    /// succeeded, so the error is [`RestError::Unknown`].
    pub(crate) async fn request_json(
        &self,
        method: Method,
        path: &str,
        bearer: Option<&str>,
        body: Option<Value>,
    ) -> Result<Value, RestError> {
        let body = body.map(|body| Bytes::from(body.to_string()));
        let request = RestRequest { body, ..RestRequest::new(method, path, bearer) };
        let response_body = match self.execute_with_retries(&request).await {
            (Err(RestError::Refused { problem, .. }), Some(lost))
                if request.method != Method::GET =>
            {
                let detail = format!("{lost}; the retry was refused: {}", problem.detail);
                return Err(RestError::Unknown(detail));
            }
            (response, _) => response?.body,
        };
        if response_body.is_empty() {
            return Ok(Value::Null);
        }
        proto::json::from_slice(&response_body)
            .map_err(|error| RestError::InvalidResponse(error.to_string()))
    }

    /// Sends a GET request and returns the response body as text.
    pub(crate) async fn fetch_text(
        &self,
        path: &str,
        bearer: Option<&str>,
    ) -> Result<String, RestError> {
        let path = path.to_owned();
        let request = RestRequest::new(Method::GET, path, bearer);
        let page = self.execute(request).await?;
        String::from_utf8(page.into())
            .map_err(|error| RestError::InvalidResponse(error.to_string()))
    }

    /// Sends a GET request to the node that responded last, and passes the body to `on_chunk` as it
    /// arrives.
    pub(crate) async fn fetch_stream(
        &self,
        path: &str,
        bearer: Option<&str>,
        mut on_chunk: impl FnMut(&[u8]),
    ) -> Result<(), RestError> {
        use futures::TryStreamExt as _;
        let unavailable = |error: DialError| RestError::Unavailable(error.to_string());
        let node = self.current_nodes().first().copied();
        let node =
            node.ok_or_else(|| RestError::Unavailable("no node is configured".to_owned()))?;
        let request =
            self.http.transfer(Method::GET, node, path, bearer, 0, futures::stream::empty());
        let (head, mut chunks) = request.await.map_err(unavailable)?.into_parts();
        if !head.status.is_success() {
            let body = chunks.try_next().await.map_err(unavailable)?.unwrap_or_default();
            return response::check_status(Response {
                status: head.status.as_u16(),
                headers: head.headers,
                body,
            })
            .map(drop);
        }
        while let Some(chunk) = chunks.try_next().await.map_err(unavailable)? {
            on_chunk(&chunk);
        }
        Ok(())
    }

    /// Sends the request with failover, and returns the body of a successful response.
    async fn execute(&self, request: RestRequest<'_>) -> Result<Bytes, RestError> {
        Ok(self.exchange(&request).await?.body)
    }

    /// Sends the request with failover, and returns the response if it has a status of success.
    pub(crate) async fn exchange(&self, request: &RestRequest<'_>) -> Result<Response, RestError> {
        self.execute_with_retries(request).await.0
    }

    /// Tries the nodes in rounds until one gives a final response.
    ///
    /// The second value is set if an earlier attempt failed in a way that leaves its outcome
    /// unknown, so that it may have taken effect. It holds that attempt's error.
    async fn execute_with_retries(
        &self,
        request: &RestRequest<'_>,
    ) -> (Result<Response, RestError>, Option<String>) {
        let deadline = Instant::now() + self.timeout;
        let mut backoff = BACKOFF_INITIAL;
        let mut unknown = None;
        loop {
            let mut reasons = Vec::new();
            let mut pause = backoff;
            for (tried, node) in self.current_nodes().into_iter().enumerate() {
                // Stop at the deadline, but only after this round has tried at least as many nodes
                // as were configured.
                if tried >= self.nodes.len() && Instant::now() >= deadline {
                    break;
                }
                let reason = match self.attempt(request, node).await {
                    AttemptOutcome::Final(response) => {
                        if tried > 0 {
                            self.prefer(node);
                        }
                        return (response::check_status(response), unknown);
                    }
                    AttemptOutcome::NotExecuted(detail) => detail,
                    AttemptOutcome::Overloaded(detail, retry_after) => {
                        // Cap the pause, so that one overloaded node cannot delay the retries on
                        // the other nodes for long.
                        pause = pause.max(retry_after.min(BACKOFF_MAX));
                        detail
                    }
                    AttemptOutcome::Unknown(detail) if request.idempotent => {
                        unknown = Some(detail.clone());
                        detail
                    }
                    AttemptOutcome::Unknown(detail) => {
                        return (Err(RestError::Unknown(detail)), None);
                    }
                };
                if !reasons.contains(&reason) {
                    reasons.push(reason);
                }
            }
            if Instant::now() + pause >= deadline {
                // Report the reasons of all nodes, so that a node that is down does not hide why
                // the others refused.
                let unavailable = RestError::Unavailable(reasons.join("; "));
                return (Err(unknown.map_or(unavailable, RestError::Unknown)), None);
            }
            sleep(pause).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    async fn attempt(&self, request: &RestRequest<'_>, node: SocketAddr) -> AttemptOutcome {
        let RestRequest { method, path, bearer, headers, body, .. } = request;
        let result = self
            .http
            .request_with_headers(method.clone(), node, path, *bearer, headers, body.clone())
            .await;
        match result {
            Ok(response) => match response.status {
                429 | 503 => {
                    let detail = response::error_summary(&response);
                    match response::overload_delay(&response) {
                        Some(retry_after) => AttemptOutcome::Overloaded(detail, retry_after),
                        None => AttemptOutcome::NotExecuted(detail),
                    }
                }
                504 => AttemptOutcome::Unknown(response::error_summary(&response)),
                _ => AttemptOutcome::Final(response),
            },
            Err(error) => classify_error(&error),
        }
    }
}

fn classify_error(error: &DialError) -> AttemptOutcome {
    match error.certainty() {
        Certainty::Definite => AttemptOutcome::NotExecuted(error.to_string()),
        Certainty::Unknown => AttemptOutcome::Unknown(error.to_string()),
    }
}

fn post<'a>(
    path: &str,
    bearer: Option<&'a str>,
    body: impl Serialize,
    idempotent: bool,
) -> RestRequest<'a> {
    let body = Some(Bytes::from(serde_json::to_vec(&body).expect("a request is valid JSON")));
    RestRequest { body, idempotent, ..RestRequest::new(Method::POST, path, bearer) }
}

fn user_ids(members: &[UserId]) -> Vec<Name> {
    members.iter().map(Name::from).collect()
}

/// Returns the path and query string of a search in one conversation, or in all.
pub(crate) fn search_path(query: &str, conversation: Option<ConversationId>, limit: u32) -> String {
    let path = match conversation {
        Some(id) => format!("/v1/conversations/{id}/search"),
        None => "/v1/search".to_owned(),
    };
    format!("{path}?q={}&limit={limit}", encode_segment(query))
}

/// Percent-encodes a path segment: everything except the unreserved characters of RFC 3986, and in
/// particular `/`.
pub(crate) fn encode_segment(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
                out.push(char::from(byte));
            }
            _ => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use tokio_util::sync::CancellationToken;
    use transport::ca::CertificateAuthority;
    use transport::{
        BrowserIdentity, ClientTls, FramedConnection, ServerIdentity, client_listener,
    };

    use super::*;

    /// Starts a client listener without any REST routes.
    async fn start_node(ca: &CertificateAuthority, stop: &CancellationToken) -> SocketAddr {
        let issued = ca.issue_server_certificate(&[]).expect("issued");
        let chain = issued.certificate_pem.as_bytes();
        let key = issued.key_pem.as_bytes();
        let config = client_listener::Config {
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            plain_listen: None,
            tls: ServerIdentity::from_pem(chain, key).expect("usable"),
            browser_identity: BrowserIdentity::generate(0).expect("generated"),
            limits: Default::default(),
            proxies: Default::default(),
            meters: None,
            background_runtime: None,
        };
        let on_connection = |_: FramedConnection| -> BoxFuture<'static, ()> { Box::pin(async {}) };
        let on_connection = Arc::new(on_connection);
        let stop = stop.clone();
        let served = client_listener::serve(config, Default::default(), on_connection, stop).await;
        served.expect("a free port").address()
    }

    #[tokio::test]
    async fn node_that_responds_after_failover_is_tried_first() {
        let (ca, _) = CertificateAuthority::create("test").expect("created");
        let stop = CancellationToken::new();
        let reachable = start_node(&ca, &stop).await;
        let idle_listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let unresponsive = idle_listener.local_addr().expect("bound");
        let tls = ClientTls::from_ca_pem(ca.certificate_pem().as_bytes()).expect("usable");
        let http = Client::with_timeout(tls, Duration::from_secs(1));
        let nodes = vec![unresponsive, reachable];
        let timeout = Duration::from_secs(20);
        let rest = RestClient { http, nodes, preferred_nodes: Arc::default(), timeout };
        let result = rest.fetch_text("/nothing", None).await;
        assert!(matches!(result, Err(RestError::Refused { status: 404, .. })), "{result:?}");
        assert_eq!(rest.clone().current_nodes(), [reachable, unresponsive]);
        stop.cancel();
    }

    #[test]
    fn base64_ids_are_encoded_as_one_path_segment() {
        assert_eq!(encode_segment("rLCkwH/SKG+k="), "rLCkwH%2FSKG%2Bk%3D");
        assert_eq!(encode_segment("alice_1.x-y"), "alice_1.x-y");
    }
}

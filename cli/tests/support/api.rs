//! A minimal client for the REST API on a node's plain HTTP port.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio::time::{sleep, timeout};

use crate::node_clients::{TestCluster, TestNode};
use crate::ports::free;
use crate::synod::{TEST_TIMEOUT, TestHome, eventually};

/// Starts `N` nodes with the shipped defaults, and returns a REST client for each.
pub(crate) fn start_default_cluster<const N: usize>(
    home: &TestHome,
) -> (TestCluster<'_>, [RestClient; N]) {
    start_cluster_with(home, "")
}

/// Like [`start_default_cluster`], with `sections` added to each node's configuration file.
pub(crate) fn start_cluster_with<'a, const N: usize>(
    home: &'a TestHome,
    sections: &str,
) -> (TestCluster<'a>, [RestClient; N]) {
    let clients = [(); N].map(|()| RestClient { node: free(), host: 1 });
    let mut nodes = clients.iter().zip(1..).map(|(client, number)| {
        TestNode::with_defaults(home, number, &format!("plain = \"{}\"\n{sections}", client.node))
    });
    let mut cluster = TestCluster::bootstrap(home, nodes.next().expect("N is not 0"), N);
    let join_token = cluster.join_token.clone();
    nodes.for_each(|node| cluster.join(node, &join_token));
    eventually("every node has the cluster config, at the latest feature level", || {
        (1..=N).all(|node| {
            cluster.get_from(node, &["upgrade"])["level"] == cluster_config::FeatureLevel::MAX.0
        })
    });
    (cluster, clients)
}

/// Creates an API key with `scopes`, or with all scopes if there are none. Pass it as the token of
/// a call under `/v1/admin`, or to [`as_user`].
pub(crate) fn create_api_key(cluster: &TestCluster<'_>, name: &str, scopes: &[&str]) -> String {
    let mut args = vec!["api-key", "create", name];
    args.extend(scopes.iter().flat_map(|scope| ["--scope", scope]));
    cluster.run_ok(&args)["key"].as_str().expect("a key").to_owned()
}

/// Returns a token for [`RestClient::call`] that also sends the header `Synod-User: <user>`.
pub(crate) fn as_user(key: &str, user: &str) -> String {
    format!("{key}\r\nsynod-user: {user}")
}

/// The REST API of one node, called from `127.0.0.<host>`.
#[derive(Clone, Copy)]
pub(crate) struct RestClient {
    pub(crate) node: SocketAddr,
    pub(crate) host: u8,
}

impl RestClient {
    /// Status and body of `request`, such as `GET /v1/push`. Retries while the node is unavailable.
    pub(crate) async fn call(self, request: &str, token: &str, body: Value) -> (u16, Value) {
        self.call_raw(request, token, &body.to_string()).await
    }

    /// Like [`Self::call`], with a body that need not be valid JSON.
    pub(crate) async fn call_raw(self, request: &str, token: &str, body: &str) -> (u16, Value) {
        let retrying = async {
            loop {
                match self.try_call(request, token, body).await {
                    Some((503 | 504, _)) | None => sleep(Duration::from_millis(100)).await,
                    Some(response) => return response,
                }
            }
        };
        timeout(TEST_TIMEOUT, retrying).await.expect("the node responds")
    }

    /// Like [`Self::call_raw`], with one attempt. Returns `None` if the node does not answer.
    pub(crate) async fn try_call(
        self,
        request: &str,
        token: &str,
        body: &str,
    ) -> Option<(u16, Value)> {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, self.host], 0).into()).expect("a loopback address");
        let mut stream = socket.connect(self.node).await.ok()?;
        let request = format!(
            "{request} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
             authorization: Bearer {token}\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        Some((
            head.split(' ').nth(1)?.parse().ok()?,
            proto::json::from_str(body).unwrap_or_default(),
        ))
    }

    /// The length of the list `field` at `path`.
    pub(crate) async fn count(self, path: &str, token: &str, field: &str) -> usize {
        let (_, response) = self.call(&format!("GET {path}"), token, json!({})).await;
        response[field].as_array().unwrap_or_else(|| panic!("{field} in {response}")).len()
    }

    pub(crate) async fn register(self, user: &str, password: &str) -> u16 {
        let body = json!({ "userId": user, "password": password }).to_string();
        let first = timeout(TEST_TIMEOUT, self.try_call("POST /v1/users", "", &body)).await;
        let may_exist = match first.expect("the node responds") {
            Some((503, _)) | None => false,
            Some((504, _)) => true,
            Some((status, _)) => return status,
        };
        let (status, _) = self.call_raw("POST /v1/users", "", &body).await;
        // A retry may find the name taken by the first attempt.
        if may_exist && status == 409 { 201 } else { status }
    }

    pub(crate) async fn sign_in(self, user: &str, password: &str) -> (u16, Value) {
        self.call("POST /v1/sessions", "", json!({ "userId": user, "password": password })).await
    }

    /// The access token of a new session.
    pub(crate) async fn session(self, user: &str, password: &str) -> String {
        let (status, session) = self.sign_in(user, password).await;
        assert_eq!(status, 201, "{session}");
        session["accessToken"].as_str().expect("a token").to_owned()
    }

    pub(crate) async fn change_password(self, token: &str, old: &str, new: &str) -> u16 {
        let body = json!({ "oldPassword": old, "newPassword": new });
        self.call("PUT /v1/users/me/password", token, body).await.0
    }
}

/// An application's backend with an API key, for tests that are not asynchronous.
pub(crate) struct BackendClient {
    pub(crate) runtime: tokio::runtime::Runtime,
    api: RestClient,
    pub(crate) key: String,
}

impl BackendClient {
    pub(crate) fn new(cluster: &TestCluster<'_>, api: RestClient) -> Self {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        Self { runtime, api, key: create_api_key(cluster, "backend", &[]) }
    }

    /// Also creates `users`, whose display names are their ids in capitals.
    pub(crate) fn with_users(cluster: &TestCluster<'_>, api: RestClient, users: &[&str]) -> Self {
        let backend = Self::new(cluster, api);
        for user in users {
            let profile = json!({ "displayName": user.to_uppercase() });
            backend.ok(None, &format!("PUT /v1/admin/users/{user}"), profile);
        }
        backend
    }

    /// Makes a request, as `user` if there is one.
    pub(crate) fn call_raw(&self, user: Option<&str>, request: &str, body: &str) -> (u16, Value) {
        let token = user.map_or(self.key.clone(), |user| as_user(&self.key, user));
        self.runtime.block_on(self.api.call_raw(request, &token, body))
    }

    pub(crate) fn call(&self, user: Option<&str>, request: &str, body: Value) -> (u16, Value) {
        self.call_raw(user, request, &body.to_string())
    }

    pub(crate) fn ok(&self, user: Option<&str>, request: &str, body: Value) -> Value {
        let (status, response) = self.call(user, request, body);
        assert!(status < 300, "{request}: {response}");
        response
    }

    /// Sends `text` with further `fields` to a group, and returns its canonical id.
    pub(crate) fn send(&self, user: &str, group: &str, text: &str, mut fields: Value) -> String {
        fields["groupId"] = group.into();
        fields["messageText"] = text.into();
        if fields["messageId"].is_null() {
            fields["messageId"] = text.into();
        }
        let sent = self.ok(Some(user), "POST /v1/messages", fields);
        sent["canonicalId"].as_str().expect("an id").to_owned()
    }

    /// Returns the messages of the page at `path`.
    pub(crate) fn messages(&self, user: &str, path: &str) -> Vec<Value> {
        let page = self.ok(Some(user), &format!("GET {path}"), json!({}));
        page["messages"][0]["payload"].as_array().cloned().unwrap_or_default()
    }

    pub(crate) fn feed_cursor(&self) -> String {
        let page = self.ok(None, "GET /v1/admin/events", json!({}));
        page["cursor"].as_str().expect("a cursor").to_owned()
    }

    pub(crate) fn events(&self, cursor: &str) -> Vec<Value> {
        let page = self.ok(None, &format!("GET /v1/admin/events?cursor={cursor}"), json!({}));
        page["events"].as_array().cloned().expect("a list")
    }
}

impl TestCluster<'_> {
    /// Returns the lines of `synod user export`.
    pub(crate) fn export(&self, user: &str) -> Vec<Value> {
        let output = self.run_plain(&["user", "export", user]);
        let text = String::from_utf8_lossy(&output.stdout);
        text.lines().map(|line| proto::json::from_str(line).expect("JSON")).collect()
    }
}

//! Creates the users, devices and groups that a benchmark needs, through the REST API.

use std::{net::SocketAddr, sync::OnceLock, time::Duration};

use api_types::accounts::{LoginRequest, RegisterRequest, SessionTokens};
use api_types::groups::{CreateGroupRequest, GroupIds, HistoryVisibility};
use api_types::{problem::Problem, scalars::Name};
use bytes::Bytes;
use chat::limits::{CHANNEL_BATCH_MAX, DEVICES_MAX};
use common::exit::{Exit, Failure, exit_for_status};
use common::random;
use futures::{StreamExt as _, TryStreamExt as _};
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;
use transport::http::{Client, Method};

use super::target::TargetCluster;
use super::topology::{ConversationPlan, Topology};

/// Number of concurrent requests. It is low because each login makes a node compute a password
/// hash, and that node may run on the same machine as the benchmark.
const CONCURRENCY: usize = 8;
/// Concurrent requests that need no password hash.
const CONCURRENCY_WITHOUT_HASH: usize = 32;
/// Retries of a request that gets 429 or 503.
const RETRIES_MAX: u32 = 50;
/// Retry delay if the response has no `retry_after_ms`.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A logged-in device of a user.
#[derive(Debug, Clone)]
pub(super) struct Account {
    pub(super) user: String,
    pub(super) token: String,
    /// The node this device connects to.
    pub(super) node: SocketAddr,
}

/// Creates accounts and groups, spreading the requests over the nodes.
pub(super) struct Provisioner<'a> {
    http: Client,
    pub(super) nodes: &'a [SocketAddr],
    /// Random prefix of all user IDs of this run.
    pub(super) prefix: String,
    password: String,
    admin_token: Option<&'a str>,
    /// The token with which users are created. It is unset while users can register themselves, and
    /// is set to `admin_token` once a node has refused a registration.
    creation_token: OnceLock<&'a str>,
}

impl<'a> Provisioner<'a> {
    pub(super) fn new(http: Client, target: &'a TargetCluster) -> Provisioner<'a> {
        let prefix = format!("bench-{}", random::generate_secret(6));
        let nodes = &target.config.nodes;
        let admin_token = target.admin_token.as_deref();
        let password = random::generate_secret(16);
        let creation_token = OnceLock::new();
        Provisioner { http, nodes, prefix, password, admin_token, creation_token }
    }

    /// Registers and logs in `count` users.
    pub(super) async fn create_accounts(&self, count: usize) -> Result<Vec<Account>, Failure> {
        futures::stream::iter((0..count).map(|number| self.create_account(number)))
            .buffered(CONCURRENCY)
            .try_collect()
            .await
    }

    /// Logs in `count` devices, registering as few users as the device limit allows.
    pub(super) async fn create_devices(&self, count: usize) -> Result<Vec<Account>, Failure> {
        let users = count.div_ceil(DEVICES_MAX);
        futures::stream::iter((0..users).map(|number| self.register(number)))
            .buffered(CONCURRENCY)
            .try_collect::<Vec<()>>()
            .await?;
        futures::stream::iter((0..count).map(|number| self.log_in(number % users)))
            .buffered(CONCURRENCY)
            .try_collect()
            .await
    }

    /// Creates `count` users and logs in the first `logged_in` of them.
    ///
    /// Uses the admin API if there is a token for it, because that API needs no password hashes and
    /// is not subject to the sign-in rate limits.
    pub(super) async fn create_many_users(
        &self,
        count: usize,
        logged_in: usize,
    ) -> Result<Vec<Account>, Failure> {
        let concurrency = match self.admin_token {
            Some(token) => {
                self.creation_token.get_or_init(|| token);
                CONCURRENCY_WITHOUT_HASH
            }
            None => CONCURRENCY,
        };
        futures::stream::iter((0..count).map(|number| self.register(number)))
            .buffer_unordered(concurrency)
            .try_collect::<Vec<()>>()
            .await?;
        futures::stream::iter((0..logged_in).map(|number| self.log_in(number)))
            .buffered(concurrency)
            .try_collect()
            .await
    }

    /// Creates a channel owned by `owner`, and adds the users numbered 1 to `members`. Returns the
    /// channel's ID.
    pub(super) async fn create_channel(
        &self,
        owner: &Account,
        members: usize,
    ) -> Result<String, Failure> {
        // Let the node generate the channel's id. If the cluster does not let users register
        // themselves, it does not let them choose an id either.
        let body = json!({ "kind": "channel" });
        let channel = self.post_group(owner, &body).await?;
        let path = format!("/v1/groups/{channel}/members");
        let names: Vec<String> = (1..=members).map(|number| self.user_details(number).1).collect();
        for batch in names.chunks(CHANNEL_BATCH_MAX) {
            let body = json!({ "members": batch });
            self.call(Method::POST, owner.node, &path, Some(&owner.token), &body).await?;
        }
        Ok(channel)
    }

    async fn create_account(&self, number: usize) -> Result<Account, Failure> {
        self.register(number).await?;
        self.log_in(number).await
    }

    /// Returns the node and the user ID of user `number`.
    fn user_details(&self, number: usize) -> (SocketAddr, String) {
        (self.nodes[number % self.nodes.len()], format!("{}-{number}", self.prefix))
    }

    async fn register(&self, number: usize) -> Result<(), Failure> {
        let (node, user) = self.user_details(number);
        let token = match self.creation_token.get() {
            Some(token) => *token,
            None => {
                let body = RegisterRequest {
                    user_id: api_types::scalars::ChosenName(user.clone()),
                    password: self.password.clone(),
                };
                match self.call(Method::POST, node, "/v1/users", None, &body).await {
                    Err(failure) if failure.exit == Exit::NotAllowed => {}
                    registered => return registered.map(drop),
                }
                let token = self.admin_token.ok_or_else(|| {
                    let advice = "use an operator's context, or pass an operator's token or an API key with --token-file";
                    Failure::new(Exit::NotAllowed, format!("registration is closed; {advice}"))
                })?;
                *self.creation_token.get_or_init(|| token)
            }
        };
        let path = format!("/v1/admin/users/{user}");
        self.call(Method::PUT, node, &path, Some(token), &json!({})).await.map(drop)
    }

    async fn log_in(&self, number: usize) -> Result<Account, Failure> {
        let (node, user) = self.user_details(number);
        let body = LoginRequest {
            user_id: Name(user.clone()),
            password: self.password.clone(),
            device_name: Some("bench".to_owned()),
        };
        let response = match self.creation_token.get() {
            Some(token) => {
                let path = format!("/v1/admin/users/{user}/sessions");
                let body = json!({ "deviceName": "bench" });
                self.call(Method::POST, node, &path, Some(token), &body).await?
            }
            None => self.call(Method::POST, node, "/v1/sessions", None, &body).await?,
        };
        let session: SessionTokens = proto::json::from_slice(&response)
            .map_err(|e| Failure::internal(format!("{node} returned an invalid session: {e}")))?;
        Ok(Account { user, token: session.access_token, node })
    }

    /// Registers the webhook `url` for the push notifications of every account. A registration ends
    /// with its session.
    pub(super) async fn register_push(
        &self,
        accounts: &[Account],
        url: &str,
    ) -> Result<(), Failure> {
        let body = json!({ "kind": "webhook", "url": url });
        let register = accounts.iter().map(|Account { node, token, .. }| {
            self.call(Method::POST, *node, "/v1/push", Some(token), &body)
        });
        let responses = futures::stream::iter(register).buffered(CONCURRENCY);
        responses.try_collect::<Vec<Bytes>>().await.map(drop)
    }

    /// Logs out all sessions. Errors are ignored: those sessions expire by themselves.
    pub(super) async fn log_out_all(&self, accounts: &[Account]) {
        let log_out = |account: &Account| {
            let node = account.node;
            let token = account.token.clone();
            async move {
                let path = "/v1/sessions/current";
                let _ = self.http.request(Method::DELETE, node, path, Some(&token), None).await;
            }
        };
        futures::stream::iter(accounts.iter().map(log_out)).buffered(CONCURRENCY).count().await;
    }

    /// Creates a group owned by its first member, and returns its ID.
    pub(super) async fn create_group(
        &self,
        accounts: &[Account],
        conversation: &ConversationPlan,
    ) -> Result<String, Failure> {
        let members = conversation.members.iter().map(|user| Name(accounts[*user].user.clone()));
        let body = CreateGroupRequest {
            posting: None,
            kind: None,
            custom: None,
            group_id: None,
            name: Some("bench".to_owned()),
            members: Some(members.collect()),
            history: Some(HistoryVisibility::All),
        };
        self.post_group(&accounts[conversation.members[0]], &body).await
    }

    async fn post_group(&self, owner: &Account, body: &impl Serialize) -> Result<String, Failure> {
        let response =
            self.call(Method::POST, owner.node, "/v1/groups", Some(&owner.token), body).await?;
        let ids: GroupIds = proto::json::from_slice(&response).map_err(|e| {
            Failure::internal(format!("{} returned an invalid group: {e}", owner.node))
        })?;
        Ok(ids.group_id.0)
    }

    /// Creates all groups of the topology. Returns each conversation's group ID, or `None` for a
    /// direct conversation.
    pub(super) async fn create_groups(
        &self,
        accounts: &[Account],
        topology: &Topology,
    ) -> Result<Vec<Option<String>>, Failure> {
        futures::stream::iter(topology.conversations.iter())
            .map(|conversation| async move {
                if conversation.direct {
                    return Ok(None);
                }
                self.create_group(accounts, conversation).await.map(Some)
            })
            .buffered(CONCURRENCY_WITHOUT_HASH)
            .try_collect()
            .await
    }

    /// Sends a request, and repeats it after a 429 or 503. Returns the body of a 2xx response.
    pub(super) async fn call(
        &self,
        method: Method,
        node: SocketAddr,
        path: &str,
        bearer: Option<&str>,
        body: &impl Serialize,
    ) -> Result<Bytes, Failure> {
        let bytes = Bytes::from(serde_json::to_vec(body).expect("a request is valid JSON"));
        let mut retries = 0;
        loop {
            let response =
                self.http.request(method.clone(), node, path, bearer, Some(bytes.clone())).await;
            let response = response.map_err(|e| Failure::unavailable(format!("{node}: {e}")))?;
            match response.status {
                200..=299 => return Ok(response.body),
                429 | 503 if retries < RETRIES_MAX => {
                    let problem = proto::json::from_slice::<Problem>(&response.body).ok();
                    let delay = problem.and_then(|it| it.retry_after_ms).map(Duration::from_millis);
                    sleep(delay.unwrap_or(RETRY_DELAY)).await;
                }
                status => {
                    let body = String::from_utf8_lossy(&response.body);
                    let message =
                        format!("{node} rejected {method} {path} with status {status}: {body}");
                    return Err(Failure::new(exit_for_status(status), message));
                }
            }
            retries += 1;
        }
    }
}

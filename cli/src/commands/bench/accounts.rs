//! Creates the users, devices and groups that a benchmark needs, through the REST API.

use std::{net::SocketAddr, time::Duration};

use api_types::accounts::{LoginRequest, RegisterRequest, SessionTokens};
use api_types::groups::{CreateGroupRequest, HistoryVisibility};
use api_types::{problem::Problem, scalars::Name};
use bytes::Bytes;
use chat::limits::DEVICES_MAX;
use futures::{StreamExt as _, TryStreamExt as _};
use serde::Serialize;
use tokio::time::sleep;
use transport::http::{Client, Method};

use super::topology::{ConversationPlan, Topology};
use crate::{
    exit::{Failure, exit_for_status},
    random,
};

/// Concurrent requests. Each login costs a password hash on a node that may share this machine.
const CONCURRENCY: usize = 8;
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
    pub(super) http: Client,
    pub(super) nodes: &'a [SocketAddr],
    /// Random prefix of all user and group IDs of this run.
    pub(super) prefix: String,
    password: String,
}

impl<'a> Provisioner<'a> {
    pub(super) fn new(http: Client, nodes: &'a [SocketAddr]) -> Provisioner<'a> {
        let prefix = format!("bench-{}", random::generate_secret(6));
        Provisioner { http, nodes, prefix, password: random::generate_secret(16) }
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
        let body = RegisterRequest {
            user_id: api_types::scalars::ChosenName(user),
            password: self.password.clone(),
        };
        self.post(node, "/v1/users", None, &body).await.map(|_| ())
    }

    async fn log_in(&self, number: usize) -> Result<Account, Failure> {
        let (node, user) = self.user_details(number);
        let body = LoginRequest {
            user_id: Name(user.clone()),
            password: self.password.clone(),
            device_name: Some("bench".to_owned()),
        };
        let response = self.post(node, "/v1/sessions", None, &body).await?;
        let session: SessionTokens = serde_json::from_slice(&response)
            .map_err(|e| Failure::internal(format!("{node} returned an invalid session: {e}")))?;
        Ok(Account { user, token: session.access_token, node })
    }

    /// Logs out all sessions. Errors are ignored: those sessions expire by themselves.
    pub(super) async fn log_out_all(&self, accounts: &[Account]) {
        let log_out = |account: &Account| {
            let (node, token) = (account.node, account.token.clone());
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
        number: usize,
    ) -> Result<String, Failure> {
        let group = format!("{}-g{number}", self.prefix);
        let members = conversation.members.iter().map(|user| Name(accounts[*user].user.clone()));
        let body = CreateGroupRequest {
            custom: None,
            group_id: Some(Name(group.clone())),
            name: Some("bench".to_owned()),
            members: Some(members.collect()),
            history: Some(HistoryVisibility::All),
        };
        let owner = &accounts[conversation.members[0]];
        self.post(owner.node, "/v1/groups", Some(&owner.token), &body).await?;
        Ok(group)
    }

    /// Creates all groups of the topology. Returns each conversation's group ID, or `None` for a
    /// direct conversation.
    pub(super) async fn create_groups(
        &self,
        accounts: &[Account],
        topology: &Topology,
    ) -> Result<Vec<Option<String>>, Failure> {
        futures::stream::iter(topology.conversations.iter().enumerate())
            .map(|(number, conversation)| async move {
                if conversation.direct {
                    return Ok(None);
                }
                self.create_group(accounts, conversation, number).await.map(Some)
            })
            .buffered(CONCURRENCY)
            .try_collect()
            .await
    }

    async fn post(
        &self,
        node: SocketAddr,
        path: &str,
        bearer: Option<&str>,
        body: &impl Serialize,
    ) -> Result<Bytes, Failure> {
        let bytes = Bytes::from(serde_json::to_vec(body).expect("a request is valid JSON"));
        let mut retries = 0;
        loop {
            let response =
                self.http.request(Method::POST, node, path, bearer, Some(bytes.clone())).await;
            let response = response.map_err(|e| Failure::unavailable(format!("{node}: {e}")))?;
            match response.status {
                200..=299 => return Ok(response.body),
                429 | 503 if retries < RETRIES_MAX => {
                    let problem = serde_json::from_slice::<Problem>(&response.body).ok();
                    let delay = problem.and_then(|it| it.retry_after_ms).map(Duration::from_millis);
                    sleep(delay.unwrap_or(RETRY_DELAY)).await;
                }
                status => {
                    let body = String::from_utf8_lossy(&response.body);
                    let message =
                        format!("{node} rejected POST {path} with status {status}: {body}");
                    return Err(Failure::new(exit_for_status(status), message));
                }
            }
            retries += 1;
        }
    }
}

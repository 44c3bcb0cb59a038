//! Queries each node of a cluster separately, for the status and metrics that only that node knows.
//!
//! The requests go to the cluster API on the client port, which other machines can reach, and carry
//! an operator token. [`common::operations`] queries the operations port instead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::address::{self, Address};
use common::context;
use common::exit::{Exit, Failure};
use common::operations::{
    NodeRequestError, REQUEST_TIMEOUT, STATUS_TIMEOUT, StatusReply, StatusWithMetrics,
};
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use synod_client::{AdminClient, RestError};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout, timeout_at};

use crate::admin::{AdminArgs, operator_token};

/// How long [`responding_addresses`] waits for a node. The timeout is generous, because
/// `synod recover` permanently removes the nodes that do not respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Cluster API clients for all known nodes. Connections are reused between queries.
pub(crate) struct NodeClients {
    /// The CA certificate that the nodes are verified against.
    ca_pem: Vec<u8>,
    /// The operator's token.
    token: String,
    known: BTreeSet<Address>,
    /// Clients of the nodes that the last query reached.
    clients: BTreeMap<Address, AdminClient>,
    /// The name of the context to update with the nodes' current addresses.
    context: Option<String>,
}

impl NodeClients {
    /// Starts with the addresses from the command line or the context.
    pub(crate) fn from_args(admin: &AdminArgs) -> Result<NodeClients, Failure> {
        let (target, context) = context::resolve(&admin.cluster)?;
        let ca_pem = target.ca_pem()?;
        let token = operator_token(admin)?;
        // Check the CA certificate now. An unusable one is then reported once, instead of as a
        // failure to connect to each node.
        synod_client::Config::new(Vec::new(), ca_pem.clone()).tls()?;
        let known = target.nodes.into_iter().collect();
        let clients = BTreeMap::new();
        // Choose the context that will be updated with the nodes' current addresses.
        //
        // If all nodes have changed address, an operator can repair the outdated context by passing
        // its `--ctx` together with one working `--addr`. Allow this only if the command uses the
        // context's own token. By accepting that token, the nodes prove that they belong to the
        // context's cluster.
        let uses_context_token = admin.token_file.is_none();
        let context = context.or_else(|| admin.cluster.ctx.clone().filter(|_| uses_context_token));
        Ok(NodeClients { ca_pem, token, known, clients, context })
    }

    /// Calls `endpoint` with a client for one node.
    pub(crate) async fn request<T>(
        &self,
        address: &Address,
        endpoint: impl AsyncFnOnce(&AdminClient) -> Result<T, RestError>,
    ) -> Result<T, Failure> {
        let node = self.client_for(address).await.map_err(Failure::unavailable)?;
        Ok(endpoint(&node).await?)
    }

    /// Fetches a resource below `/v1/cluster` from one node as raw text.
    pub(crate) async fn fetch_text(
        &self,
        address: &Address,
        resource: &str,
    ) -> Result<String, NodeRequestError> {
        let node = self.client_for(address).await?;
        flatten_response(address, timeout(REQUEST_TIMEOUT, node.fetch_text(&[resource])).await)
    }

    /// Fetches the status of every node concurrently, including nodes that are discovered from the
    /// replies. Returns within `STATUS_TIMEOUT`, even if nodes hang.
    ///
    /// # Errors
    /// If the operator's token is refused and no node accepts it. An unreachable node is reported
    /// in its own reply.
    pub(crate) async fn statuses(&mut self) -> Result<Vec<StatusReply>, Failure> {
        self.statuses_within(STATUS_TIMEOUT).await
    }

    /// Like [`Self::statuses`], with a custom time limit for slow nodes.
    ///
    /// # Errors
    /// As [`Self::statuses`].
    pub(crate) async fn statuses_within(
        &mut self,
        time_limit: Duration,
    ) -> Result<Vec<StatusReply>, Failure> {
        let replies = self.query_all(time_limit, false).await?;
        Ok(replies.into_iter().map(|(reply, _)| reply).collect())
    }

    /// Like [`Self::statuses`], and also fetches each node's metrics.
    ///
    /// # Errors
    /// As [`Self::statuses`].
    pub(crate) async fn statuses_with_metrics(
        &mut self,
    ) -> Result<Vec<StatusWithMetrics>, Failure> {
        self.query_all(STATUS_TIMEOUT, true).await
    }

    async fn query_all(
        &mut self,
        time_limit: Duration,
        with_metrics: bool,
    ) -> Result<Vec<StatusWithMetrics>, Failure> {
        let deadline = Instant::now() + time_limit;
        let mut known = self.known.clone();
        let mut clients = BTreeMap::new();
        let mut replies: Vec<StatusWithMetrics> = Vec::new();
        let query = |address: Address| self.query_node(address, deadline, with_metrics);
        let mut pending: FuturesUnordered<_> =
            known.iter().map(|address| query(address.clone())).collect();
        while let Some((reply, node)) = pending.next().await {
            let ((address, status), _) = &reply;
            clients.extend(node.map(|node| (address.clone(), node)));
            for other in status.iter().flat_map(|status| &status.nodes) {
                if let Ok(other) = other.client.parse::<Address>()
                    && known.insert(other.clone())
                {
                    pending.push(query(other));
                }
            }
            replies.push(reply);
        }
        drop(pending);
        self.known = known;
        self.clients = clients;
        let statuses = || replies.iter().map(|((_, status), _)| status);
        let is_refused =
            statuses().any(|status| matches!(status, Err(NodeRequestError::Status(_, 401))));
        // Fail only if no node accepted the token. A 401 from a single node is not conclusive,
        // because that node may not have learned of a new operator yet.
        if is_refused && statuses().all(Result::is_err) {
            let message = "no node accepts this operator token: run `synod operator claim`";
            return Err(Failure::new(Exit::NotAllowed, message));
        }
        let replies = dedup_by_node(replies);
        if let Some(context) = &self.context {
            context::refresh(context, |known| {
                updated_addresses(known, replies.iter().map(|(reply, _)| reply))
            });
        }
        Ok(replies)
    }

    /// Fetches the status of the node at this client address, giving up at `deadline`.
    pub(crate) async fn status(&self, address: Address, deadline: Instant) -> StatusReply {
        let ((reply, _), _) = self.query_node(address, deadline, false).await;
        reply
    }

    /// Fetches one node's status and, if requested and there is time left, its metrics. Also
    /// returns the node's client if it can be reused.
    async fn query_node(
        &self,
        address: Address,
        deadline: Instant,
        with_metrics: bool,
    ) -> (StatusWithMetrics, Option<AdminClient>) {
        let connected = timeout_at(deadline, self.client_for(&address)).await;
        let node = match connected.unwrap_or_else(|_| Err(timed_out(&address))) {
            Ok(node) => node,
            Err(error) => return (((address, Err(error)), None), None),
        };
        let status = flatten_response(&address, timeout_at(deadline, node.status()).await);
        let metrics = if with_metrics && status.is_ok() {
            timeout_at(deadline, node.fetch_text(&["metrics"])).await.ok().and_then(Result::ok)
        } else {
            None
        };
        // Do not reuse the client of an unreachable node. A new client resolves the host name
        // again, which may have another address by now.
        let is_reachable = !matches!(status, Err(NodeRequestError::Unreachable(..)));
        (((address, status), metrics), is_reachable.then_some(node))
    }

    /// Returns a client for one node. The client does not retry, so a node that fails to respond
    /// counts as unreachable.
    async fn client_for(&self, address: &Address) -> Result<AdminClient, NodeRequestError> {
        if let Some(node) = self.clients.get(address) {
            return Ok(node.clone());
        }
        let addresses = std::slice::from_ref(address);
        let mut config = address::client_config(addresses, self.ca_pem.clone()).await?;
        config.request_timeout = Duration::ZERO;
        let node = AdminClient::new(&config, Some(self.token.clone()));
        node.map_err(|error| NodeRequestError::Unreachable(address.clone(), error.to_string()))
    }
}

/// Updates the context with the addresses of the cluster's current nodes, so that it keeps working
/// even after all the nodes that it originally listed have been removed.
pub(crate) async fn refresh_context(admin: &AdminArgs) {
    if let Ok(mut nodes) = NodeClients::from_args(admin) {
        // Best effort: on failure the context keeps its addresses.
        let _ = nodes.statuses().await;
    }
}

/// Returns the addresses at which a node with a certificate from this CA responds. Needs no
/// operator token.
pub(crate) async fn responding_addresses(addresses: Vec<Address>, ca_pem: Vec<u8>) -> Vec<Address> {
    let known = BTreeSet::new();
    let clients = BTreeMap::new();
    let nodes = NodeClients { ca_pem, token: "nobody".to_owned(), known, clients, context: None };
    let deadline = Instant::now() + PROBE_TIMEOUT;
    let replies =
        join_all(addresses.into_iter().map(|address| nodes.status(address, deadline))).await;
    // An error status, such as a refusal of the token, also shows that a node is running.
    let responded =
        |replies: &StatusReply| matches!(replies.1, Ok(_) | Err(NodeRequestError::Status(..)));
    replies.into_iter().filter(responded).map(|(address, _)| address).collect()
}

/// Keeps one reply per node. If several addresses reach the same node, the first in sort order is
/// kept.
///
/// If a node responded at one address but not at the address that it advertises, the failure is
/// dropped. The advertised address may be meant for a different network than the one that the CLI
/// is on.
fn dedup_by_node(mut replies: Vec<StatusWithMetrics>) -> Vec<StatusWithMetrics> {
    replies.sort_by_cached_key(|((address, _), _)| address.clone());
    let responding = replies.iter().filter_map(|((_, status), _)| status.as_ref().ok());
    let ids: BTreeSet<u64> = responding.clone().map(|status| status.node).collect();
    let others =
        responding.flat_map(|status| &status.nodes).filter(|other| ids.contains(&other.id));
    let advertised: BTreeSet<Address> =
        others.filter_map(|other| other.client.parse().ok()).collect();
    let mut seen = BTreeSet::new();
    replies.retain(|((address, status), _)| match status {
        Ok(status) => seen.insert(status.node),
        Err(_) => !advertised.contains(address),
    });
    replies
}

/// Returns the ids and client addresses of the cluster members that did not respond.
pub(crate) fn missing_nodes<'a>(
    replies: impl Iterator<Item = &'a StatusReply> + Clone,
) -> BTreeMap<u64, &'a str> {
    let responding = replies.filter_map(|(_, status)| status.as_ref().ok());
    let ids: BTreeSet<u64> = responding.clone().map(|status| status.node).collect();
    let others =
        responding.flat_map(|status| &status.nodes).filter(|other| !ids.contains(&other.id));
    others.map(|other| (other.id, other.client.as_str())).collect()
}

/// Returns the new address list for a saved context whose current list is `known`.
///
/// Addresses that responded are added. Those that did not respond are removed, but only if every
/// cluster member responded.
pub(crate) fn updated_addresses<'a>(
    known: &[Address],
    replies: impl Iterator<Item = &'a StatusReply> + Clone,
) -> Vec<Address> {
    let responded = replies.clone().filter(|(_, status)| status.is_ok());
    let responded: Vec<&Address> = responded.map(|(address, _)| address).collect();
    let all_responded = !responded.is_empty() && missing_nodes(replies).is_empty();
    let retained = known.iter().filter(|address| !all_responded || responded.contains(address));
    let added = responded.iter().copied().filter(|address| !known.contains(address));
    retained.chain(added).cloned().collect()
}

/// Converts the result of a request with a timeout into the error type for one node.
fn flatten_response<T>(
    address: &Address,
    result: Result<Result<T, RestError>, Elapsed>,
) -> Result<T, NodeRequestError> {
    match result {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(RestError::Refused { status, .. })) => {
            Err(NodeRequestError::Status(address.clone(), status))
        }
        Ok(Err(RestError::InvalidResponse(error))) => {
            Err(NodeRequestError::Malformed(address.clone(), error))
        }
        Ok(Err(RestError::Unavailable(reason) | RestError::Unknown(reason))) => {
            // `Unreachable` already names the address.
            let reason = reason.trim_start_matches(&format!("cannot reach {address}: "));
            Err(NodeRequestError::Unreachable(address.clone(), reason.to_owned()))
        }
        Ok(Err(error)) => Err(NodeRequestError::Unreachable(address.clone(), error.to_string())),
        Err(_) => Err(timed_out(address)),
    }
}

fn timed_out(address: &Address) -> NodeRequestError {
    NodeRequestError::Unreachable(address.clone(), "request timed out".to_owned())
}

#[cfg(test)]
mod tests {
    use api_types::cluster::{NodeStatus, PeerStatus};

    use super::*;

    fn address(text: &str) -> Address {
        text.parse().expect("an address")
    }

    /// Builds the reply of node `id` from the address `at`. In the reply, the node lists the
    /// members in `cluster`.
    fn ok_reply(at: &str, id: u64, cluster: &[(u64, &str)]) -> StatusWithMetrics {
        let peer = |(id, client): &(u64, &str)| {
            let client = (*client).to_owned();
            PeerStatus { id: *id, alive: true, client, ..PeerStatus::default() }
        };
        let status = NodeStatus {
            cluster: "c".into(),
            node: id,
            nodes: cluster.iter().map(peer).collect(),
            shards: Vec::new(),
            ..NodeStatus::default()
        };
        ((address(at), Ok(status)), None)
    }

    fn timeout_reply(at: &str) -> StatusWithMetrics {
        ((address(at), Err(timed_out(&address(at)))), None)
    }

    fn addresses(replies: &[StatusWithMetrics]) -> Vec<String> {
        replies.iter().map(|((address, _), _)| address.to_string()).collect()
    }

    #[test]
    fn replies_are_deduplicated_by_node_preferring_host_names() {
        let cluster = [(1, "n1:7400"), (2, "n2:7400"), (3, "n3:7400")];
        let replies = vec![
            ok_reply("10.0.0.1:7400", 1, &cluster),
            ok_reply("n1:7400", 1, &cluster),
            // The caller is on another network, where only some host names resolve.
            ok_reply("127.0.0.1:7410", 2, &cluster),
            timeout_reply("n2:7400"),
            timeout_reply("n3:7400"),
        ];
        let replies = dedup_by_node(replies);
        assert_eq!(addresses(&replies), ["n1:7400", "n3:7400", "127.0.0.1:7410"]);
        let missing = missing_nodes(replies.iter().map(|(reply, _)| reply));
        assert_eq!(missing, BTreeMap::from([(3, "n3:7400")]));
    }

    #[test]
    fn stale_addresses_are_dropped_only_when_all_nodes_respond() {
        let known = [address("10.0.0.9:7400"), address("n1:7400")];
        let after = |cluster: &[(u64, &str)]| {
            let replies = [ok_reply("n1:7400", 1, cluster), ok_reply("n3:7400", 3, cluster)];
            let updated = updated_addresses(&known, replies.iter().map(|(reply, _)| reply));
            updated.iter().map(Address::to_string).collect::<Vec<_>>()
        };
        let both = [(1, "n1:7400"), (3, "n3:7400")];
        assert_eq!(after(&both), ["n1:7400", "n3:7400"]);
        // Now the cluster also has a node 4, which did not respond. `10.0.0.9:7400` may be its
        // address, so that address is kept.
        let more = [both[0], both[1], (4, "n4:7400")];
        assert_eq!(after(&more), ["10.0.0.9:7400", "n1:7400", "n3:7400"]);
        assert_eq!(updated_addresses(&known, [].iter()), known, "no node responded");
    }
}

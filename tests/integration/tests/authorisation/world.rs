//! The fixture of the authorisation matrix: three nodes, a group, a direct conversation, and a
//! token for each caller that has one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use chat::{ConversationId, UserId};
use proto::frames::send;
use serde_json::{Value, json};
use tests::{ChatConnection, Cluster, ClusterOptions, ExternalClient, http, tls, with_timeout};

use super::callers::CallerKind;
use super::forged;
use crate::encryption::{BinaryClient, key_change_body};

/// The id of the group.
pub(crate) const GROUP: &str = "az-crew";
/// A message text in the group, which non-members must never see.
pub(crate) const GROUP_SECRET: &str = "the treasure lies under the old oak";
/// A message text in the direct conversation, which only its two users may see.
pub(crate) const DIRECT_SECRET: &str = "and only you know";
const NODES: u64 = 3;
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The clusters, accounts and conversations that the matrix runs against.
pub(crate) struct World {
    pub(crate) cluster: Cluster,
    /// An unrelated cluster with its own CA and keys.
    pub(crate) other_cluster: Cluster,
    pub(crate) tokens: BTreeMap<CallerKind, String>,
    pub(crate) owner: ExternalClient,
    pub(crate) unrelated_user: ExternalClient,
    /// A connection of the removed member, opened before the removal.
    pub(crate) ex_member_conn: Option<ChatConnection>,
    /// The group and the direct conversation.
    pub(crate) conversations: [ConversationId; 2],
    /// The canonical id of one message in each.
    pub(crate) message_ids: [String; 2],
    /// An encrypted group with the same members, from which the same user was removed. Its keys
    /// were changed after that.
    pub(crate) encrypted_group: ConversationId,
}

/// The current epoch of the encrypted group.
pub(crate) const EPOCH: u64 = 2;

impl World {
    /// Starts the clusters, and creates the accounts, conversations and tokens of all callers.
    pub(crate) async fn start() -> Self {
        let mut cluster =
            Cluster::start(ClusterOptions { shards: 4, ..ClusterOptions::default() }).await;
        let other_cluster =
            Cluster::start(ClusterOptions { nodes: 1, shards: 1, engine: "fjall" }).await;
        // With the real signing key, read from a node's disk, tokens can be forged that are invalid
        // only in their expiry or device.
        cluster.stop_node(NODES).await;
        let key = forged::read_signing_key(&cluster.node_dir(NODES));
        cluster.start_node(NODES);
        cluster.wait_ready(NODES).await;

        let node = cluster.plain_address(1);
        let owner = ExternalClient::register(node, "az-owner").await;
        let member = ExternalClient::register(node, "az-member").await;
        let admin = ExternalClient::register(node, "az-admin").await;
        let ex = ExternalClient::register(node, "az-ex").await;
        let party = ExternalClient::register(node, "az-party").await;
        let unrelated_user = ExternalClient::register(node, "az-stranger").await;
        ExternalClient::register(node, "az-temp").await;
        let foreign = ExternalClient::register(other_cluster.plain_address(1), "az-owner").await;
        let (message_ids, ex_member_conn) =
            create_conversations(&owner, &member, &ex, &party).await;
        let encrypted_group = create_encrypted_group(node, &owner).await;

        let revoked = owner.new_device("revoked").await;
        let other_device = owner.new_device("second").await;
        let members_other = member.new_device("second").await;
        revoked.request_ok("DELETE", "/v1/sessions/current", None).await;

        let kid = forged::header(&owner.token)["kid"].clone();
        let valid_header = forged::build_header("EdDSA", Some(&kid));
        let claims = forged::claims(&owner.token);
        let expired = forged::claims_with(
            &owner.token,
            "exp",
            claims["iat"].as_u64().expect("a time") - 7200,
        );
        let expired =
            forged::sign_token(&valid_header, &expired, forged::ed25519_signer(&key.seed));
        let unknown_device = forged::claims_with(&owner.token, "device", "00000000deadbeef");
        let other_key = forged::ed25519_signer(&[7; 32]);
        let hmac = forged::public_key_hmac_signer(&key.seed);
        let tokens = BTreeMap::from([
            (CallerKind::Owner, owner.token.clone()),
            (CallerKind::OwnersOtherDevice, other_device.token),
            (CallerKind::Admin, admin.token),
            (CallerKind::Member, member.token.clone()),
            (CallerKind::MembersOtherDevice, members_other.token),
            (CallerKind::ExMember, ex.token.clone()),
            (CallerKind::OtherParty, party.token.clone()),
            (CallerKind::UnrelatedUser, unrelated_user.token.clone()),
            (CallerKind::Revoked, revoked.token),
            (
                CallerKind::UnknownDevice,
                forged::sign_token(
                    &valid_header,
                    &unknown_device,
                    forged::ed25519_signer(&key.seed),
                ),
            ),
            (
                CallerKind::AlgorithmNone,
                forged::sign_token(&forged::build_header("none", Some(&kid)), &claims, |_| {
                    Vec::new()
                }),
            ),
            (
                CallerKind::AlgorithmHmac,
                forged::sign_token(&forged::build_header("HS256", Some(&kid)), &claims, hmac),
            ),
            (CallerKind::OtherKey, forged::sign_token(&valid_header, &claims, &other_key)),
            (
                CallerKind::NoKeyId,
                forged::sign_token(&forged::build_header("EdDSA", None), &claims, &other_key),
            ),
            (
                CallerKind::AlteredUser,
                forged::tamper_with_claim(&unrelated_user.token, "sub", &json!("az-owner")),
            ),
            (CallerKind::AlteredExpiry, forged::tamper_with_claim(&expired, "exp", &claims["exp"])),
            (CallerKind::Expired, expired),
            (CallerKind::OtherCluster, foreign.token),
            (CallerKind::RefreshToken, owner.refresh.clone()),
            (CallerKind::Doubled, format!("{0},{0}", owner.token)),
        ]);
        let id = |name: &str| UserId::parse(name).expect("valid");
        let group = ConversationId::group(&chat::GroupId::parse(GROUP).expect("valid"));
        let direct = ConversationId::direct(&id("az-owner"), &id("az-party"));
        let world = Self {
            cluster,
            other_cluster,
            tokens,
            owner,
            unrelated_user,
            ex_member_conn: Some(ex_member_conn),
            conversations: [group, direct],
            message_ids,
            encrypted_group,
        };
        world.wait_for_replication().await;
        world
    }

    /// Waits until every node has applied the removal and the revocation, so that local reads can
    /// be checked too.
    async fn wait_for_replication(&self) {
        let path = format!("/messages/{GROUP}?consistency=local");
        let replicated = async {
            for node in 1..=NODES {
                for caller in [CallerKind::ExMember, CallerKind::Revoked] {
                    while self.request(caller, node, "GET", &path, None).await.0 == 200 {
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                }
                // The node must also know the valid sessions.
                for caller in [CallerKind::Owner, CallerKind::MembersOtherDevice] {
                    while self.request(caller, node, "GET", &path, None).await.0 != 200 {
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                }
                let path = "/messages/az-party?consistency=local";
                while !self
                    .request(CallerKind::Owner, node, "GET", path, None)
                    .await
                    .1
                    .to_string()
                    .contains(DIRECT_SECRET)
                {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        };
        with_timeout(replicated).await;
    }

    /// Sends a request as `caller` to a node, and retries while the error is retryable.
    pub(crate) async fn request(
        &self,
        caller: CallerKind,
        node: u64,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> (u16, Value) {
        let attempts = async {
            loop {
                let (status, response) = self.request_once(caller, node, method, path, body).await;
                // Only `retryable` causes a retry: a plain "not ready" status is a final response.
                if response["retryable"] != json!(true) {
                    return (status, response);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        with_timeout(attempts).await
    }

    async fn request_once(
        &self,
        caller: CallerKind,
        node: u64,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> (u16, Value) {
        if caller == CallerKind::NodeCertificate {
            return self.request_with_node_certificate(node, (method, path), body).await;
        }
        let address = self.cluster.plain_address(node);
        let token = self.tokens.get(&caller).map(String::as_str);
        http::json(address, method, path, token, body).await
    }

    /// Sends one request over TLS with a node's certificate and no token.
    async fn request_with_node_certificate(
        &self,
        node: u64,
        call: (&str, &str),
        body: Option<&Value>,
    ) -> (u16, Value) {
        let read =
            |name: &str| std::fs::read(self.cluster.node_dir(node).join(name)).expect("a file");
        let certificate = read("peer.pem");
        let key = read("peer.key");
        let identity = Some((certificate.as_slice(), key.as_slice()));
        let address = self.cluster.client_address(node);
        let client = tls::https_client(&self.cluster.ca_pem(), "http/1.1", identity);
        let url = format!("https://{address}{}", call.1);
        let body = body.map_or_else(String::new, Value::to_string);
        let response = http::request_https(client, (call.0, &url), |request| {
            request.header("content-type", "application/json").body(body)
        })
        .await;
        let response =
            response.unwrap_or_else(|| panic!("node {node} did not respond to {call:?}"));
        (response.status, response.json())
    }

    /// Returns the node that a caller uses. Callers are spread over all nodes.
    pub(crate) fn node_for(&self, caller: CallerKind) -> u64 {
        1 + (caller as u64) % NODES
    }

    pub(crate) fn client_address_for(&self, caller: CallerKind) -> SocketAddr {
        self.cluster.client_address(self.node_for(caller))
    }

    /// Returns the group's members and message texts, which no refused call may change.
    pub(crate) async fn fingerprint(&self) -> String {
        let group = self.owner.request_ok("GET", &format!("/v1/groups/{GROUP}"), None).await;
        let history = self.owner.history(GROUP).await;
        let texts: Vec<&Value> = history.iter().map(|message| &message["messageText"]).collect();
        format!("{} {texts:?}", group["members"])
    }

    pub(crate) async fn stop(self) {
        drop(self.ex_member_conn);
        self.cluster.stop().await;
        self.other_cluster.stop().await;
    }
}

/// Creates the group and the direct conversation, sends a secret to each, and removes a member.
/// Returns the two message ids, and the removed member's connection, which is still open.
async fn create_conversations(
    owner: &ExternalClient,
    member: &ExternalClient,
    ex: &ExternalClient,
    party: &ExternalClient,
) -> ([String; 2], ChatConnection) {
    let group = json!({
        "groupId": GROUP, "name": "Crew", "members": ["az-admin", member.user, ex.user, "az-temp"], "history": "all",
    });
    assert_eq!(owner.request("POST", "/v1/groups", Some(&group)).await.status, 201);
    let role = json!({ "role": "admin" });
    owner.request_ok("PUT", &format!("/v1/groups/{GROUP}/members/az-admin"), Some(&role)).await;
    let mut owner_chat = owner.open_chat().await;
    let mut ex_member_conn = ex.open_chat().await;
    let item = owner_chat.group_message(GROUP, "secret", GROUP_SECRET);
    let group_message = owner_chat.send_ok(item).await;
    let item = ex_member_conn.group_message(GROUP, "mine", "I was here");
    ex_member_conn.send_ok(item).await;
    let direct_message = owner_chat.send_text_ok(&party.user, "direct", DIRECT_SECRET).await;
    let removed = owner
        .request_json("DELETE", &format!("/v1/groups/{GROUP}/members/{}", ex.user), None)
        .await;
    assert_eq!(removed.0, 204, "{}", removed.1);
    let canonical_id =
        |message: &Value| message["canonicalId"].as_str().expect("a canonical id").to_owned();
    ([canonical_id(&group_message), canonical_id(&direct_message)], ex_member_conn)
}

async fn create_encrypted_group(node: SocketAddr, owner: &ExternalClient) -> ConversationId {
    const NAME: &str = "az-sealed";
    let members = ["az-admin", "az-member", "az-ex", "az-temp"];
    let group = json!({ "groupId": NAME, "members": members });
    owner.request_ok("POST", "/v1/groups", Some(&group)).await;
    let mut device = BinaryClient::connect(node, owner).await;
    let to = || send::To::Group(NAME.to_owned());
    let id = ConversationId::group(&chat::GroupId::parse(NAME).expect("valid"));
    assert_eq!(device.send(to(), "keys", key_change_body(id, 0, 0, "owner")).await, Ok(1));
    owner.request_ok("DELETE", &format!("/v1/groups/{NAME}/members/az-ex"), None).await;
    // A handshake must know of the removal. The refusal returns the change number that it needs.
    let result = device.send(to(), "more", key_change_body(id, EPOCH - 1, 0, "owner")).await;
    let change = result.expect_err("the handshake does not know of the removal").expected;
    assert_eq!(
        device.send(to(), "more", key_change_body(id, EPOCH - 1, change, "owner")).await,
        Ok(2)
    );
    id
}

//! The fixture of the authorisation matrix: a cluster, a group, a direct conversation, and a
//! token for each caller that has one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use chat::{ConversationId, UserId};
use proto::frames::send;
use serde_json::{Value, json};

use super::callers::CallerKind;
use super::forged;
use crate::encrypted_bodies::key_change_body;
use crate::{
    BinaryClient, ChatConnection, Cluster, ExternalClient, RestClient, advance, holds_after,
    with_timeout,
};

/// The id of the group.
pub const GROUP: &str = "az-crew";
/// A message text in the group, which non-members must never see.
pub const GROUP_SECRET: &str = "the treasure lies under the old oak";
/// A message text in the direct conversation, which only its two users may see.
const DIRECT_SECRET: &str = "and only you know";
/// Time for every node to apply a committed change.
pub const REPLICATION_DELAY: Duration = Duration::from_secs(1);

/// The clusters, accounts and conversations that the matrix runs against.
pub struct World {
    /// The cluster under test.
    pub cluster: Cluster,
    /// A stopped, unrelated cluster with its own CA and keys.
    pub other_cluster: Cluster,
    /// The token of each caller that has one.
    pub tokens: BTreeMap<CallerKind, String>,
    /// The session of [`CallerKind::Owner`].
    pub owner: ExternalClient,
    /// The session of [`CallerKind::UnrelatedUser`].
    pub unrelated_user: ExternalClient,
    /// A connection of the removed member, opened before the removal.
    pub ex_member_conn: Option<ChatConnection>,
    /// The group and the direct conversation.
    pub conversations: [ConversationId; 2],
    /// The canonical id of one message in each of `conversations`.
    pub message_ids: [String; 2],
    /// An end-to-end encrypted group with the same members as the fixture's plain group. The same
    /// user was removed from both groups, and this group's keys were changed after that.
    pub encrypted_group: ConversationId,
}

/// The current epoch of the encrypted group.
pub const EPOCH: u64 = 2;

impl World {
    /// Creates the accounts, conversations and tokens of all callers in a running cluster.
    pub async fn create(mut cluster: Cluster) -> Self {
        let mut other_cluster = Cluster::builder().nodes(1).start().await;
        // Read the cluster's real signing key from a node's disk. With it, the test can forge
        // tokens whose signature is valid, and whose only flaw is their expiry or their device.
        cluster.stop_node(1).await;
        let key = forged::read_signing_key(&*cluster.open_tables(1));
        cluster.start_all().await;

        let node = cluster.plain_address(1);
        let owner = ExternalClient::register(node, "az-owner").await;
        let member = ExternalClient::register(node, "az-member").await;
        let admin = ExternalClient::register(node, "az-admin").await;
        let ex = ExternalClient::register(node, "az-ex").await;
        let party = ExternalClient::register(node, "az-party").await;
        let unrelated_user = ExternalClient::register(node, "az-stranger").await;
        ExternalClient::register(node, "az-temp").await;
        let foreign = other_cluster.create_user(1, "az-owner").await;
        other_cluster.kill(1);
        let (message_ids, ex_member_conn) =
            create_conversations(&owner, &member, &ex, &party).await;
        let encrypted_group = create_encrypted_group(node, &owner).await;

        let revoked = owner.new_device("revoked").await;
        let other_device = owner.new_device("second").await;
        let members_other = member.new_device("second").await;
        revoked.request_ok("DELETE", "/v1/sessions/current", None).await;

        let mut tokens = forged_tokens(&owner, &unrelated_user, &key.seed);
        tokens.extend([
            (CallerKind::Owner, owner.token.clone()),
            (CallerKind::OwnersOtherDevice, other_device.token),
            (CallerKind::Admin, admin.token),
            (CallerKind::Member, member.token),
            (CallerKind::MembersOtherDevice, members_other.token),
            (CallerKind::ExMember, ex.token),
            (CallerKind::OtherParty, party.token),
            (CallerKind::UnrelatedUser, unrelated_user.token.clone()),
            (CallerKind::Revoked, revoked.token),
            (CallerKind::OtherCluster, foreign.token),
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
        for node in world.cluster.node_ids() {
            let has_caught_up = async || world.has_caught_up(node).await;
            holds_after(REPLICATION_DELAY, "the node has applied the fixture", has_caught_up).await;
        }
        world
    }

    /// Returns whether a node has applied the fixture's sessions, the member's removal and the
    /// messages. Only then can reads with local consistency be checked on it.
    async fn has_caught_up(&self, node: u64) -> bool {
        let read = async |caller, name: &str| {
            let path = format!("/messages/{name}?consistency=local");
            self.request(caller, node, "GET", &path, None).await
        };
        read(CallerKind::ExMember, GROUP).await.0 != 200
            && read(CallerKind::Revoked, GROUP).await.0 != 200
            && read(CallerKind::Owner, GROUP).await.0 == 200
            && read(CallerKind::MembersOtherDevice, GROUP).await.0 == 200
            && read(CallerKind::Owner, "az-party").await.1.to_string().contains(DIRECT_SECRET)
    }

    /// Returns a client for a plain HTTP port with the caller's token, if it has one.
    pub fn client(&self, caller: CallerKind, address: SocketAddr) -> RestClient {
        let mut client = RestClient::new(address);
        client.token = self.tokens.get(&caller).cloned();
        client
    }

    /// Sends a request as `caller` to a node. Requests with wrong passwords trigger a rate limit,
    /// so after a 429 it waits and tries again.
    pub async fn request(
        &self,
        caller: CallerKind,
        node: u64,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> (u16, Value) {
        let client = self.client(caller, self.cluster.plain_address(node));
        let attempts = async {
            loop {
                let (status, response) =
                    client.call(&format!("{method} {path}"), json!(body)).await;
                match response["retry_after_ms"].as_u64() {
                    Some(delay) if status == 429 => advance(Duration::from_millis(delay)).await,
                    _ => return (status, response),
                }
            }
        };
        with_timeout(attempts).await
    }

    /// Returns the node that a caller uses. Callers are spread over all nodes.
    pub fn node_for(&self, caller: CallerKind) -> u64 {
        1 + (caller as u64) % self.cluster.node_ids().end()
    }

    /// Returns the group's members and message texts as one string. Tests compare it to check that
    /// refused calls changed nothing.
    pub async fn fingerprint(&self) -> String {
        let group = self.owner.request_ok("GET", &format!("/v1/groups/{GROUP}"), None).await;
        let history = self.owner.history(GROUP).await;
        let texts: Vec<&Value> = history.iter().map(|message| &message["messageText"]).collect();
        format!("{} {texts:?}", group["members"])
    }
}

/// Returns whether `response` contains no secret that `caller` must not see.
pub fn leaks_no_secret(caller: CallerKind, response: &[u8]) -> bool {
    let owner = caller.is_owner();
    let member = caller.is_member();
    // Convert to a string to use the standard library's fast substring search. Responses can be
    // long, and a slow search would block this task until its other requests time out.
    let response = String::from_utf8_lossy(response);
    let contains = |secret: &str| response.contains(secret);
    (member || !contains(GROUP_SECRET))
        && (owner || caller == CallerKind::OtherParty || !contains(DIRECT_SECRET))
}

/// Replaces the parameters of a route with sample values.
pub fn fill_path_params(route: &str) -> String {
    route
        .replace("{group}", "az-crew")
        .replace("{user}", "az-temp")
        .replace("{push}", "0123456789abcdef")
        .replace("{letter}", "1-0123456789abcdef-1")
        .replace("{name}", "az-crew")
        .replace("{node}", "1")
        .replace("{group_id}", "1")
        .replace("{id}", "0123456789abcdef0123456789abcdef-1")
}

/// Returns the tokens that pretend to be the owner's. `seed` is the cluster's signing key.
fn forged_tokens(
    owner: &ExternalClient,
    unrelated_user: &ExternalClient,
    seed: &[u8; 32],
) -> BTreeMap<CallerKind, String> {
    use forged::{build_header, claims_with, sign_token, tamper_with_claim};
    let kid = forged::header(&owner.token)["kid"].clone();
    let header = |algorithm| build_header(algorithm, Some(&kid));
    let real_key = forged::ed25519_signer(seed);
    let other_key = forged::ed25519_signer(&[7; 32]);
    let hmac = forged::public_key_hmac_signer(seed);
    let claims = forged::claims(&owner.token);
    let expired = claims_with(&owner.token, "exp", claims["iat"].as_u64().expect("a time") - 7200);
    let expired = sign_token(&header("EdDSA"), &expired, &real_key);
    let unknown_device = claims_with(&owner.token, "device", "00000000deadbeef");
    let altered_user = tamper_with_claim(&unrelated_user.token, "sub", &json!(owner.user));
    BTreeMap::from([
        (CallerKind::UnknownDevice, sign_token(&header("EdDSA"), &unknown_device, &real_key)),
        (CallerKind::AlgorithmNone, sign_token(&header("none"), &claims, |_| Vec::new())),
        (CallerKind::AlgorithmHmac, sign_token(&header("HS256"), &claims, hmac)),
        (CallerKind::OtherKey, sign_token(&header("EdDSA"), &claims, &other_key)),
        (CallerKind::NoKeyId, sign_token(&build_header("EdDSA", None), &claims, &other_key)),
        (CallerKind::AlteredUser, altered_user),
        (CallerKind::AlteredExpiry, tamper_with_claim(&expired, "exp", &claims["exp"])),
        (CallerKind::Expired, expired),
        (CallerKind::RefreshToken, owner.refresh.clone()),
        (CallerKind::Doubled, format!("{0},{0}", owner.token)),
    ])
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
    // After a removal, a handshake (an MLS key change) must carry a change number that shows that
    // its sender knows of the removal. This first attempt passes 0 and is refused. The refusal
    // tells which change number to use.
    let result = device.send(to(), "more", key_change_body(id, EPOCH - 1, 0, "owner")).await;
    let change = result.expect_err("the handshake does not know of the removal").expected;
    assert_eq!(
        device.send(to(), "more", key_change_body(id, EPOCH - 1, change, "owner")).await,
        Ok(2)
    );
    id
}

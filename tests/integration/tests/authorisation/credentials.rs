//! Tests the authentication of HTTP requests as a matrix: each cell calls one operation of the
//! served OpenAPI document with one kind of credential.
//!
//! The `rest` module checks what an authenticated user may then do.
//!
//! Path parameters and bodies are invalid on purpose. A request that passes authentication thus
//! fails validation instead of changing state that other cells rely on.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use futures::future::join_all;
use serde_json::{Value, json};
use tests::authorisation::{AuthzMatrix, Verdict};
use tests::http::HttpResponse;
use tests::{Cluster, ExternalClient, RestClient, cluster_test, jwt};

use super::route_rules::{RULES, Rule};

const SCOPES: [&str; 4] = ["users", "messages", "moderation", "events"];
/// The error codes with which authentication refuses a request. The refusal of a missing
/// `Synod-User` header is not in this list.
const REFUSALS: [&str; 7] = [
    "unauthenticated",
    "session_ended",
    "suspended",
    "user_deleted",
    "no_such_user",
    "insufficient_scope",
    "not_allowed",
];
/// The minimum size of the matrix. If fewer cells are checked, some routes or credentials are
/// missing.
const CELLS_MIN: usize = 5000;

#[derive(Debug, Clone)]
enum TokenKind {
    /// No token, or one that the cluster does not know.
    Invalid,
    /// A correctly signed token of a user. If user routes must refuse the token, the value is the
    /// expected error code.
    User(Option<&'static str>),
    /// An API key with these scopes.
    Key(Vec<&'static str>),
    Operator,
}

#[derive(Clone)]
struct Credential {
    name: String,
    kind: TokenKind,
    token: Option<String>,
    /// The value of the `Synod-User` header, and the expected error code if acting as that user
    /// must be refused.
    act_as: Option<(&'static str, Option<&'static str>)>,
}

impl Credential {
    fn new(name: &str, kind: TokenKind, token: &str) -> Self {
        let token = (!token.is_empty()).then(|| token.to_owned());
        Self { name: name.to_owned(), kind, token, act_as: None }
    }

    fn acting_as(&self, user: &'static str, refusal: Option<&'static str>) -> Self {
        let name = format!("{} with Synod-User: {user}", self.name);
        Self { name, act_as: Some((user, refusal)), ..self.clone() }
    }

    fn expected(&self, rule: Rule) -> Verdict {
        use TokenKind::{Invalid, Key, Operator, User};
        let refusal = match (rule, &self.kind) {
            (Rule::Public, _) | (Rule::Operator | Rule::Backend(_), Operator) => None,
            (Rule::Operator, _) | (_, Invalid | Operator) => Some("unauthenticated"),
            (Rule::Backend(_), User(_)) => Some("not_allowed"),
            (Rule::Backend(needed), Key(scopes)) => {
                needed.iter().any(|scope| !scopes.contains(scope)).then_some("insufficient_scope")
            }
            (_, User(_)) if self.act_as.is_some() => Some("not_allowed"),
            (_, User(refusal)) => *refusal,
            (Rule::OwnSession, Key(scopes)) if !scopes.contains(&"messages") => {
                Some("insufficient_scope")
            }
            (Rule::User(scope), Key(scopes)) if !scopes.contains(&scope) => {
                Some("insufficient_scope")
            }
            (Rule::OwnSession, Key(_)) => Some("not_allowed"),
            (Rule::User(_), Key(_)) => {
                self.act_as.map_or(Some("invalid_request"), |(_, code)| code)
            }
        };
        refusal.map_or(Verdict::Allowed, Verdict::refused)
    }

    fn client(&self, node: SocketAddr) -> RestClient {
        let mut client = RestClient::new(node);
        client.token.clone_from(&self.token);
        match self.act_as {
            Some((user, _)) => client.as_user(user),
            None => client,
        }
    }
}

fn issuer_token(user: &str) -> String {
    jwt(json!({ "sub": user }))
}

/// Creates the users `active`, `suspended` and `deleted`. Returns their tokens together with the
/// other user tokens to be tested.
async fn user_credentials(node: SocketAddr, operator: &Credential) -> Vec<Credential> {
    let user = |name, refusal, token: &str| Credential::new(name, TokenKind::User(refusal), token);
    let active = ExternalClient::register(node, "active").await;
    let ended = active.new_device("ended").await;
    ended.request_ok("DELETE", "/v1/sessions/current", None).await;
    let suspended = ExternalClient::register(node, "suspended").await;
    let deleted = ExternalClient::register(node, "deleted").await;
    for call in [
        "PUT /v1/admin/users/suspended/suspension",
        "DELETE /v1/admin/users/deleted",
        "PUT /v1/admin/users/app-suspended",
        "PUT /v1/admin/users/app-suspended/suspension",
        "PUT /v1/admin/users/app-deleted",
        "DELETE /v1/admin/users/app-deleted",
    ] {
        operator.client(node).ok(call, json!({})).await;
    }
    vec![
        user("a user", None, &active.token),
        user("an ended session", Some("session_ended"), &ended.token),
        user("a suspended user", Some("suspended"), &suspended.token),
        user("a deleted user", Some("session_ended"), &deleted.token),
        user("an issuer's user", None, &issuer_token("app-active")),
        user("an issuer's suspended user", Some("suspended"), &issuer_token("app-suspended")),
        user("an issuer's deleted user", Some("session_ended"), &issuer_token("app-deleted")),
    ]
}

async fn all_credentials(cluster: &Cluster) -> Vec<Credential> {
    let node = cluster.plain_address(1);
    let operator = cluster.create_operator("ada").await;
    let operator = Credential::new("an operator", TokenKind::Operator, &operator);
    let create_key = async |name: &str, scopes: Vec<&'static str>| {
        let request = json!({ "name": name, "scopes": scopes });
        let created = operator.client(node).ok("POST /v1/cluster/api-keys", request).await;
        let key = created["key"].as_str().expect("a key");
        Credential::new(&format!("the key {name}"), TokenKind::Key(scopes), key)
    };
    let full_key = create_key("full", SCOPES.into()).await;
    let revoked_key = create_key("revoked", SCOPES.into()).await;
    operator.client(node).ok("DELETE /v1/cluster/api-keys/revoked", json!({})).await;
    let mut credentials = vec![
        Credential::new("no token", TokenKind::Invalid, ""),
        Credential::new("garbage", TokenKind::Invalid, "garbage"),
        Credential::new(
            "a made-up key",
            TokenKind::Invalid,
            &format!("synod_sk_{}", "A".repeat(43)),
        ),
        Credential { kind: TokenKind::Invalid, ..revoked_key },
        full_key.clone(),
        operator.clone(),
    ];
    for scope in SCOPES {
        let others = SCOPES.into_iter().filter(|other| *other != scope).collect();
        credentials.push(create_key(&format!("only-{scope}"), vec![scope]).await);
        credentials.push(create_key(&format!("without-{scope}"), others).await);
    }
    credentials.extend(user_credentials(node, &operator).await);
    let with_header: Vec<_> = credentials.iter().map(|it| it.acting_as("active", None)).collect();
    credentials.extend(with_header);
    credentials.extend([
        full_key.acting_as("suspended", Some("suspended")),
        full_key.acting_as("deleted", Some("user_deleted")),
        full_key.acting_as("nobody", Some("no_such_user")),
    ]);
    credentials
}

/// Returns the `security` that the OpenAPI document must state for `rule`.
fn documented_security(rule: Rule) -> Value {
    match rule {
        Rule::Public => json!([]),
        Rule::User(scope) => json!([{ "bearer": [] }, { "apiKey": [scope], "actAs": [] }]),
        Rule::OwnSession => json!([{ "bearer": [] }]),
        Rule::Backend(scopes) => json!([{ "apiKey": scopes }, { "operator": [] }]),
        Rule::Operator => json!([{ "operator": [] }]),
    }
}

/// Returns every operation of `document` as `METHOD /path`, with its rule.
///
/// # Panics
/// If the document, the node's routers and the table of rules do not all have the same routes, or
/// if the document does not state a route's rule.
fn operations(document: &Value) -> Vec<(String, Rule)> {
    let rules = RULES.iter().flat_map(|(rule, routes)| routes.iter().map(|route| (*route, *rule)));
    let mut rules: BTreeMap<&str, Rule> = rules.collect();
    let mut operations = Vec::new();
    for (path, methods) in document["paths"].as_object().expect("paths") {
        for (method, operation) in methods.as_object().expect("operations") {
            let route = format!("{} {path}", method.to_uppercase());
            let rule = rules.remove(route.as_str());
            let rule = rule.unwrap_or_else(|| panic!("add {route} to RULES in route_rules.rs"));
            // In OpenAPI, a list with one empty requirement (`[{}]`) also means that no credential
            // is needed.
            let security = Some(operation["security"].clone()).filter(|it| *it != json!([{}]));
            assert_eq!(security.unwrap_or(json!([])), documented_security(rule), "{route}");
            operations.push((route, rule));
        }
    }
    assert!(rules.is_empty(), "rules without a documented route: {rules:?}");
    let [client, cluster, _] = node::http_routes();
    let served = client.iter().chain(&cluster).map(|(method, path)| format!("{method} {path}"));
    let documented = operations.iter().map(|(route, _)| route.clone());
    assert_eq!(served.collect::<BTreeSet<_>>(), documented.collect(), "all routes are documented");
    // Test signing out last, because it ends the sessions that the other routes need.
    operations.sort_by_key(|(route, _)| route == "DELETE /v1/sessions/current");
    operations
}

/// Derives the verdict from a response: either authentication let the request through, or it
/// refused the request with an error code.
fn verdict(method: &str, response: &HttpResponse, expected: &Verdict) -> Verdict {
    let status = response.status;
    if method == "HEAD" {
        // A response to HEAD has no body, so only its status can be checked. A 404 comes from the
        // handler (there is no such upload), which means that authentication passed.
        return match status {
            _ if expected.status() == Some(status) => expected.clone(),
            404 => Verdict::Allowed,
            _ => Verdict::refused(status.to_string()),
        };
    }
    if status < 400 {
        return Verdict::Allowed;
    }
    let problem = response.json();
    let code = problem["code"].as_str().unwrap_or("no code");
    // A retryable error counts as a failure, because it hides whether authentication passed. The
    // exception is "a backup is already running". That error is expected, because two cells of the
    // authorisation matrix start a backup at the same time.
    let is_second_backup = problem["detail"].to_string().contains("a backup is already running");
    let is_unavailable = problem["retryable"] == true && !is_second_backup;
    let is_broken =
        is_unavailable || matches!(status, 405 | 500) || problem["detail"] == "no such path";
    if REFUSALS.contains(&code) || problem["field"] == "Synod-User" || is_broken {
        Verdict::refused(code)
    } else {
        Verdict::Allowed
    }
}

#[cluster_test]
async fn every_route_accepts_exactly_the_credentials_of_its_rule() {
    let cluster = Cluster::builder().start_with_issuers(&["app"]).await;
    let node = cluster.plain_address(1);
    let document = cluster.api(1).get("/openapi.json").await;
    let operations = operations(&document);
    let credentials = Box::pin(all_credentials(&cluster)).await;
    let matrix = AuthzMatrix::default();
    for (route, rule) in &operations {
        let (method, pattern) = route.split_once(' ').expect("a method and a path");
        let segments = pattern.split('/').map(|it| if it.starts_with('{') { "%20" } else { it });
        let request = format!("{method} {}", segments.collect::<Vec<_>>().join("/"));
        let cells = credentials.iter().map(async |credential| {
            let response = credential.client(node).send(&request, &[], b"{ not JSON").await;
            let expected = credential.expected(*rule);
            let actual = verdict(method, &response, &expected);
            matrix.check_cell(route, &credential.name, &expected, &actual);
            let id = response.header("x-request-id");
            let is_problem = response.status >= 400 && method != "HEAD";
            let has_id =
                id.is_some() && (!is_problem || response.json()["request_id"].as_str() == id);
            matrix.check_invariant(has_id, || format!("{route}: the request id is missing"));
        });
        join_all(cells).await;
    }
    matrix.assert_passed(CELLS_MIN);
}

//! Conformance test: sends random valid and invalid requests to every endpoint, and checks that
//! each response has a documented status, problem code and schema.

use std::sync::Arc;

use api_types::frames::server::{ItemsFrame, ServerItem};
use auth::testing::create_api_key;
use auth::tokens::Invitation;
use axum::body::{Body, to_bytes};
use axum::http::{Request, Response, header};
use proto::{Problem, ProblemCode};
use runtime::clock::{Entropy as _, SeededEntropy};
use search::{Search, SearchCoordinator};
use serde_json::{Map, Value, json};
use shard::testing::{FakeCluster, user};
use store::{BlobStore, ExecutionMode, MemoryDisk, SingleBlobDir};
use tower::ServiceExt as _;

use super::super::super::route::Route;
use super::super::super::{ApiState, ROUTES, router};
use super::super::openapi::{PROBLEM_CODES, operation_pointer, resolve};
use super::json_schema::{items, validate};
use crate::testing::fake_node;

/// Requests sent to each endpoint.
const REQUESTS_PER_ENDPOINT: u64 = 120;
/// Three names that exist, one that does not, and two that are invalid.
const NAMES: [&str; 6] = ["alice", "bob", "team", "nobody", "..", "a b"];

struct SeededRng(SeededEntropy);

impl SeededRng {
    fn below(&self, count: usize) -> usize {
        let count = u64::try_from(count).expect("small");
        usize::try_from(self.0.next_u64() % count).expect("less than count")
    }

    fn one_in(&self, count: usize) -> bool {
        self.below(count) == 0
    }
}

/// An endpoint with its description.
struct Endpoint<'a> {
    route: &'a Route,
    operation: &'a Value,
    document: &'a Value,
}

/// Generates values that usually, but not always, match a schema of `document`.
struct Generator<'a> {
    rng: SeededRng,
    document: &'a Value,
    known_ids: &'a [String],
}

impl Generator<'_> {
    fn pick<'a, T>(&self, options: &'a [T]) -> &'a T {
        &options[self.rng.below(options.len())]
    }

    fn value(&self, schema: &Value) -> Value {
        if self.rng.one_in(12) {
            let wrong =
                [json!(null), json!(7), json!([1]), json!({ "a": 1 }), json!("\u{0}"), json!("")];
            return self.pick(&wrong).clone();
        }
        self.value_of_right_type(schema)
    }

    fn value_of_right_type(&self, schema: &Value) -> Value {
        let schema = resolve(schema, self.document);
        let variants = [items(&schema["oneOf"]), items(&schema["anyOf"])].concat();
        if !variants.is_empty() {
            return self.value_of_right_type(self.pick(&variants));
        }
        if let Some(options) = schema["enum"].as_array() {
            return self.pick(options).clone();
        }
        // For a nullable value, `type` is an array such as `["string", "null"]`, whose first item
        // is the actual type.
        match schema["type"].as_str().or(schema["type"][0].as_str()) {
            Some("string") => self.string(schema),
            Some("integer") => {
                let min = schema["minimum"].as_u64().unwrap_or(0);
                let max = schema["maximum"].as_u64().unwrap_or(u64::MAX);
                json!(self.pick(&[min, max, min + 1, max.saturating_add(1), min.wrapping_sub(1)]))
            }
            Some("boolean") => json!(self.rng.one_in(2)),
            Some("null") => Value::Null,
            Some("array") => (0..self.rng.below(4)).map(|_| self.value(&schema["items"])).collect(),
            _ => Value::Object(self.fields(schema)),
        }
    }

    fn string(&self, schema: &Value) -> Value {
        if schema["format"] == "password" && self.rng.one_in(2) {
            return json!("a long password");
        }
        match self.rng.below(8) {
            0 if schema["pattern"].is_null() => json!("x".repeat(300)),
            1 if schema["pattern"].is_null() => json!("ü✓"),
            _ => json!(self.pick(self.known_ids)),
        }
    }

    fn fields(&self, schema: &Value) -> Map<String, Value> {
        let parts = items(&schema["allOf"]).iter();
        let mut out: Map<String, Value> =
            parts.flat_map(|part| self.fields(resolve(part, self.document))).collect();
        for (name, property) in schema["properties"].as_object().into_iter().flatten() {
            let required = items(&schema["required"]).contains(&json!(name));
            if !self.rng.one_in(if required { 12 } else { 2 }) {
                out.insert(name.clone(), self.value(property));
            }
        }
        out
    }
}

fn url_encode(value: &Value) -> String {
    let plain = match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    percent_encoding::utf8_percent_encode(&plain, percent_encoding::NON_ALPHANUMERIC).to_string()
}

/// Generates a random request for `endpoint`.
fn random_request(
    generator: &Generator<'_>,
    endpoint: &Endpoint<'_>,
    token: &str,
) -> Request<Body> {
    let rng = &generator.rng;
    let mut path = endpoint.route.path.clone();
    let mut separator = '?';
    for parameter in items(&endpoint.operation["parameters"]) {
        let name = parameter["name"].as_str().expect("a parameter has a name");
        let value = url_encode(&generator.value(&parameter["schema"]));
        if parameter["in"] == "path" {
            let segment = if value.is_empty() { "x" } else { &value };
            path = path.replace(&format!("{{{name}}}"), segment);
        } else if parameter["in"] == "query" && !rng.one_in(2) {
            path.push_str(&format!("{separator}{name}={value}"));
            separator = '&';
        }
    }
    let mut request = Request::builder().method(endpoint.route.method).uri(path);
    if !rng.one_in(12) {
        request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
    }
    let content = &endpoint.operation["requestBody"]["content"];
    let body = match content.get("application/json") {
        Some(_) if rng.one_in(20) => Body::from("{ no JSON"),
        Some(json) => Body::from(generator.value_of_right_type(&json["schema"]).to_string()),
        None if content.is_null() => Body::empty(),
        None => Body::from(vec![7; rng.below(2000)]),
    };
    request.body(body).expect("a valid request")
}

/// Checks a body against the `content` of a documented response.
fn check_body(
    content: &Value,
    media_type: &str,
    body: &[u8],
    document: &Value,
) -> Result<(), String> {
    let Some(content) = content.as_object() else {
        return if body.is_empty() {
            Ok(())
        } else {
            Err("unexpected body in a response documented as empty".to_owned())
        };
    };
    let matching = content.iter().find(|(it, _)| media_type.starts_with(*it) || *it == "*/*");
    let Some((documented, content)) = matching else {
        return Err(format!("media type {media_type} is not documented"));
    };
    if !documented.ends_with("json") || documented.ends_with("ndjson") {
        return Ok(());
    }
    let value = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    validate(&content["schema"], &value, document)
}

async fn check_response(endpoint: &Endpoint<'_>, response: Response<Body>) -> Result<(), String> {
    let status = response.status().as_u16();
    let media_type = response.headers().get(header::CONTENT_TYPE);
    let media_type = media_type.and_then(|value| value.to_str().ok()).unwrap_or("").to_owned();
    let body = to_bytes(response.into_body(), 4 << 20).await.expect("a body");
    let Some(documented) = endpoint.operation["responses"].get(status.to_string()) else {
        return Err(format!("status {status} with {} is not documented", body.escape_ascii()));
    };
    // A HEAD response has no body, so only its status can be checked.
    if endpoint.route.method == "HEAD" && body.is_empty() && status != 500 {
        return Ok(());
    }
    if status >= 400 {
        let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
        let is_listed = items(&endpoint.operation[PROBLEM_CODES]).contains(&problem["code"]);
        if !is_listed || problem["code"] == ProblemCode::Internal.as_str() {
            return Err(format!("status {status} with {problem} is not expected"));
        }
    }
    let documented = resolve(documented, endpoint.document);
    check_body(&documented["content"], &media_type, &body, endpoint.document)
        .map_err(|problem| format!("{status}: {problem}"))
}

/// Creates a cluster in which Alice and Bob share a direct conversation and a group. Also returns
/// Alice's access token and the ids to use in requests.
fn populated_node() -> (Arc<FakeCluster>, Arc<ApiState>, String, Vec<String>) {
    let (fake, mut state) = fake_node();
    let blobs = MemoryDisk::new(ExecutionMode::Inline);
    let blobs = BlobStore::new(Arc::new(SingleBlobDir(Arc::new(blobs))), None);
    let search = Search::open(blobs).expect("memory");
    let coordinator = SearchCoordinator::for_test(search, state.shards.clone());
    Arc::get_mut(&mut state).expect("the state is not shared yet").search = Some(coordinator);
    let alice = fake.create_user("alice", 1);
    fake.create_user("bob", 2);
    fake.send_direct(&alice, "bob", "one");
    let group = chat::GroupId::parse("team").expect("valid");
    let id = chat::ConversationId::group(&group);
    let create = chat::Command::CreateGroup {
        group: group.clone(),
        name: "Team".to_owned(),
        owner: user("alice"),
        members: [user("bob")].into(),
        history: chat::HistoryVisibility::All,
        passive: false,
        custom: None,
        channel: None,
        origin: None,
        settings: Default::default(),
    };
    fake.apply(id, &create);
    fake.send_in(id, &alice, None, "two");
    // Alice's conversation with herself is encrypted.
    let notes = chat::ConversationId::direct(&user("alice"), &user("alice"));
    fake.rekey(notes, &alice, Some(user("alice")), 0);
    let token = state.issue_access_token(&alice).expect("there is a key").token;
    let direct = chat::ConversationId::direct(&user("alice"), &user("bob"));
    let mut known_ids: Vec<String> = NAMES.map(str::to_owned).into();
    known_ids.extend([format!("{id}-1"), format!("{direct}-1"), id.to_string(), "one".to_owned()]);
    known_ids.extend([format!("{notes}-1"), notes.to_string()]);
    let by = user("alice");
    let expires_at = chat::Timestamp(u64::MAX);
    let invitation = Invitation { group, by, expires_at, change: chat::ChangeNumber(0) };
    known_ids.push(
        state.tokens.sign_invitation(state.clock.now(), &invitation).expect("there is a key"),
    );
    known_ids
        .extend(["0000000000000001", "00000000deadbeef", "0000000000000000"].map(str::to_owned));
    (fake, state, token, known_ids)
}

#[tokio::test]
async fn every_endpoint_responds_as_documented() {
    let mut failures = Vec::new();
    let document = &super::openapi_document();
    for (seed, route) in (1..).zip(ROUTES.iter()) {
        let operation = document.pointer(&operation_pointer(route)).expect("documented");
        let endpoint = Endpoint { route, operation, document };
        let (fake, state, mut token, known_ids) = populated_node();
        if route.is_admin() {
            token = create_api_key(&fake, "backend", &cluster_config::ApiScope::ALL);
        }
        let rng = SeededRng(SeededEntropy::new(seed));
        let generator = Generator { rng, document, known_ids: &known_ids };
        let routes = router(state);
        for n in 0..REQUESTS_PER_ENDPOINT {
            let request = random_request(&generator, &endpoint, &token);
            let label = format!("{} {}", request.method(), request.uri());
            let response = routes.clone().oneshot(request).await.expect("infallible");
            if let Err(problem) = check_response(&endpoint, response).await {
                failures.push(format!("{label} (request {n}): {problem}"));
                break;
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn rejected_confirmation_matches_the_documented_schema() {
    let id = chat::ConversationId::direct(&user("alice"), &user("bob"));
    let problem = Problem::from_code(ProblemCode::BeyondEnd).with_expected(2);
    let mut payload = ItemsFrame::batch("c");
    payload.push(&ServerItem::rejected_confirmation(id, Some(chat::Seq(9)), None, &problem));
    payload.push(&ServerItem::rejected_confirmation(
        id,
        None,
        Some(chat::ChangeNumber(9)),
        &problem,
    ));
    let frame: Value = serde_json::from_slice(&payload.finish()).expect("JSON");
    let document = super::super::asyncapi::document();
    let schema = &document["components"]["messages"]["items"]["payload"];
    assert_eq!(validate(schema, &frame, &document), Ok(()));
}

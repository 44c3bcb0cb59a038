//! Separation of the ports: clients cannot make operators' calls, and the operations port does not
//! serve the client API.

use serde_json::{Value, json};
use tests::authorisation::{AccessRule, AuthzMatrix, CallerKind, Verdict, World, fill_path_params};

pub(crate) async fn check(world: &World, matrix: &AuthzMatrix) {
    let [client_routes, admin_routes, operations_routes] = node::http_routes();
    check_admin_api(world, matrix, &admin_routes).await;
    check_backend_api(world, matrix, &client_routes).await;
    check_operations_port(world, matrix, &operations_routes).await;
    for (method, route) in &client_routes {
        for caller in [CallerKind::Owner, CallerKind::Anonymous] {
            let request = format!("{method} {}", fill_path_params(route));
            let client = world.client(caller, world.cluster.operations_address(1));
            let status = client.send_json(&request, json!({})).await.status;
            let call = format!("{method} {route} at the operations port");
            matrix.check_cell(
                &call,
                caller,
                &Verdict::refused("404"),
                &verdict_from_status(status),
            );
        }
    }
    for (method, path) in operations_routes {
        for caller in CallerKind::ALL {
            let (status, response) =
                world.request(caller, 1, method, &fill_path_params(path), None).await;
            let actual = match status / 100 {
                2 => Verdict::Allowed,
                _ => Verdict::refused(response["code"].as_str().unwrap_or("no code")),
            };
            let call = format!("{method} {path} at the client port");
            if path == "/readyz" {
                // Every caller may read `/readyz`, because load balancers call it without a token.
                matrix.check_cell(
                    &call,
                    caller,
                    &Verdict::Allowed,
                    &self::verdict_from_status(status),
                );
                continue;
            }
            matrix.check_cell(
                &call,
                caller,
                &AccessRule::AlwaysRefused("not_found").expected_for(caller),
                &actual,
            );
        }
    }
}

/// The operations port serves metrics and health without authentication. A user's token gives
/// access to nothing else.
async fn check_operations_port(
    world: &World,
    matrix: &AuthzMatrix,
    calls: &[(&'static str, &'static str)],
) {
    let address = world.cluster.operations_address(1);
    for (method, path) in calls {
        let (body, expected) = match *path {
            "/metrics" | "/livez" | "/readyz" | "/status" => (Value::Null, Verdict::Allowed),
            "/claim" => (forged_claim(), Verdict::refused("403")),
            _ => (Value::Null, Verdict::refused("401")),
        };
        for caller in [CallerKind::Owner, CallerKind::Anonymous] {
            let client = world.client(caller, address);
            let status = client.send_json(&format!("{method} {path}"), body.clone()).await.status;
            matrix.check_cell(
                &format!("{method} {path} (operations)"),
                caller,
                &expected,
                &verdict_from_status(status),
            );
        }
    }
}

/// Returns a request to claim the cluster (to create an operator) that is not signed with the
/// node's key.
fn forged_claim() -> Value {
    let claim = json!({ "secret": "77".repeat(32), "expires_at_ms": u64::MAX });
    json!({ "claim": claim, "signature": "AAAA" })
}

/// The cluster API on the client port must refuse every user's token.
async fn check_admin_api(
    world: &World,
    matrix: &AuthzMatrix,
    calls: &[(&'static str, &'static str)],
) {
    for (method, path) in calls {
        // These two routes take no token. They expect a secret in the body instead, so they refuse
        // the empty body as an invalid request.
        let is_public = ["/v1/cluster/join", "/v1/cluster/claim"].contains(path);
        let refusal = if is_public { "invalid_request" } else { "unauthenticated" };
        for caller in CallerKind::ALL {
            let body = json!({});
            let (status, response) =
                world.request(caller, 1, method, &fill_path_params(path), Some(&body)).await;
            let actual = match status / 100 {
                2 => Verdict::Allowed,
                _ => Verdict::refused(response["code"].as_str().unwrap_or("no code")),
            };
            matrix.check_cell(
                &format!("{method} {path}"),
                caller,
                &AccessRule::AlwaysRefused(refusal).expected_for(caller),
                &actual,
            );
        }
    }
}

/// Checks that `/v1/admin` refuses every user's token. A forged token must be refused as
/// `unauthenticated`, not with the `not_allowed` that a genuine token gets.
async fn check_backend_api(world: &World, matrix: &AuthzMatrix, calls: &[(&str, &str)]) {
    for (method, path) in calls.iter().filter(|(_, path)| path.starts_with("/v1/admin/")) {
        for caller in CallerKind::ALL {
            let forged = Verdict::refused("unauthenticated");
            let expected = caller.authentication_failure().filter(|refusal| *refusal == forged);
            let expected = expected.unwrap_or_else(|| Verdict::refused("not_allowed"));
            let (_, response) =
                world.request(caller, 1, method, &fill_path_params(path), None).await;
            let actual = Verdict::refused(response["code"].as_str().unwrap_or("no code"));
            matrix.check_cell(&format!("{method} {path}"), caller, &expected, &actual);
        }
    }
}

fn verdict_from_status(status: u16) -> Verdict {
    match status {
        // 503 means "not ready", which is not a refusal.
        200..=299 | 503 => Verdict::Allowed,
        other => Verdict::refused(other.to_string()),
    }
}

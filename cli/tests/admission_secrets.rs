//! Tests that operator claims and join tokens can be listed and revoked, and that they are revoked
//! when the operator who created them is removed. The tests use the default settings.

use serde_json::{Value, json};

use crate::api::start_default_cluster;
use crate::node_clients::TestNode;
use crate::synod::{TestHome, eventually};

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_else(|| panic!("{field} in {object}"))
}

#[test]
fn claims_and_join_tokens_end_when_revoked_or_with_their_creator() {
    let home = TestHome::new();
    let (cluster, [_]) = start_default_cluster(&home);
    let run_as = |name: &str, args: &[&str]| {
        let file = format!("{}/{name}.token", home.dir.path().display());
        cluster.try_run(&[args, &["--token-file", &file]].concat())
    };
    let redeem = |claim: &Value, name: &str| {
        run_as(name, &["operator", "claim", text(claim, "secret"), "--name", name]).is_some()
    };
    let as_eve = |args: &[&str]| run_as("eve", args).expect("eve is an operator");
    let invite = ["operator", "invite"];
    let join_token = ["node", "join-token"];
    assert!(redeem(&cluster.run_ok(&invite), "eve"));
    assert!(redeem(&as_eve(&invite), "friend"));
    as_eve(&["api-key", "create", "backend"]);
    let kept = cluster.run_ok(&invite);
    let before = cluster.run_ok(&["operator", "secrets"]);

    let of_eve = [as_eve(&invite), as_eve(&join_token)];
    let listed = cluster.run_ok(&["operator", "secrets"]);
    for (kind, created) in ["claims", "joinTokens"].into_iter().zip(&of_eve) {
        let newest = listed[kind].as_array().and_then(|list| list.last()).expect("it is listed");
        assert_eq!([text(newest, "id"), text(newest, "createdBy")], [text(created, "id"), "eve"]);
    }
    let removed = cluster.run_ok(&["operator", "rm", "eve"]);
    assert_eq!(removed["remainingApiKeys"], json!(["backend"]));
    assert_eq!(removed["remainingOperators"], json!(["friend"]));
    let revoked = [cluster.run_ok(&invite), cluster.run_ok(&join_token)];
    for secret in &revoked {
        let revoke = ["operator", "revoke-secret", text(secret, "id")];
        cluster.run_ok(&revoke);
        assert_eq!(cluster.try_run(&revoke), None);
    }

    assert_eq!(cluster.run_ok(&["operator", "secrets"]), before);
    for ([claim, token], number) in [of_eve, revoked].iter().zip(2..) {
        assert!(!redeem(claim, "intruder"));
        let mut node = TestNode::with_defaults(&home, number, "");
        node.start(&home, Some(text(token, "token")));
        eventually("the node is refused", || node.has_exited());
        assert!(node.log().contains("revoked"), "{}", node.log());
    }
    assert!(redeem(&kept, "colleague"));
}

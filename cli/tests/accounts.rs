//! Names, passwords and token refresh, on the real binary with default settings.

use futures::future::join_all;
use serde_json::{Value, json};

use crate::api::{RestClient, start_default_cluster};
use crate::synod::TestHome;

const COMPOSED: &str = "zw\u{f6}lf gr\u{fc}ne \u{c4}pfel";
const DECOMPOSED: &str = "zwo\u{308}lf gru\u{308}ne A\u{308}pfel";

#[test]
fn accounts_tolerate_letter_case_unicode_forms_and_lost_responses() {
    let home = TestHome::new();
    let (_cluster, [a, b, c]) = start_default_cluster(&home);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        // The status is 409 if the request had to be retried.
        a.register("maria.x", COMPOSED).await;
        let (status, session) = b.sign_in("maria.x", DECOMPOSED).await;
        assert_eq!(status, 201, "{session}");
        names_differ_in_more_than_case([a, b, c], &session).await;
        refresh_is_repeatable_until_the_successor_is_used([a, b, c], &session).await;
    });
}

async fn names_differ_in_more_than_case(nodes: [RestClient; 3], session: &Value) {
    assert_eq!(nodes[1].register("Maria.x", COMPOSED).await, 409);
    let token = session["accessToken"].as_str().expect("a token");
    let group = json!({ "groupId": "MARIA.X" });
    assert_eq!(nodes[2].call("POST /v1/groups", token, group).await.0, 409);

    let rivals = || nodes.into_iter().zip(["jonas", "Jonas", "JONAS"]);
    join_all(rivals().map(|(node, name)| node.register(name, COMPOSED))).await;
    let sign_ins = join_all(rivals().map(|(node, name)| node.sign_in(name, COMPOSED))).await;
    assert_eq!(sign_ins.iter().filter(|(status, _)| *status == 201).count(), 1, "{sign_ins:?}");
}

/// The API's unit tests cover long delays, with a virtual clock.
async fn refresh_is_repeatable_until_the_successor_is_used(nodes: [RestClient; 3], first: &Value) {
    let refresh = |node: RestClient, session: &Value| {
        let body = json!({ "refreshToken": session["refreshToken"] });
        node.call("POST /v1/sessions/refresh", "", body)
    };
    let lost = join_all(nodes.map(|node| refresh(node, first))).await;
    let (_, second) = refresh(nodes[0], first).await;
    for (status, session) in &lost {
        assert_eq!((*status, &session["refreshToken"]), (200, &second["refreshToken"]));
    }
    let (status, third) = refresh(nodes[1], &second).await;
    assert_eq!(status, 200, "{third}");
    assert_eq!(refresh(nodes[2], first).await.0, 401);
    assert_eq!(refresh(nodes[0], &third).await.0, 401, "reuse has ended the session");
}

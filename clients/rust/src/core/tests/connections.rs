//! Tests of failure detection, failover, node discovery and token refresh.

use super::*;
use crate::core::limits::{DISCOVERED_NODES_MAX, GO_AWAY_LOOKUP_WAIT, GO_AWAY_SEARCH};
use crate::store::{Record, StoredState};

#[test]
fn silent_busy_connection_is_pinged_then_replaced() {
    let (mut harness, conn) = Harness::connected(3);
    let ticket = harness.send("a");
    harness.take_sends(conn);
    harness.advance(ms(99));
    assert!(!harness.written.contains_key(&conn), "not yet");
    harness.advance(ms(2));
    assert!(matches!(harness.next_frame(conn), ClientFrame::Ping(_)));
    harness.advance(ms(198));
    assert!(harness.dialled.is_empty(), "the silence timeout has not passed");
    harness.advance(ms(2));
    let (_, node) = harness.dialled[0];
    assert_eq!(node, 1, "another node is dialled in parallel");
    assert!(harness.closed.is_empty(), "the first connection stays open");
    let next = harness.welcome();
    assert_eq!(harness.closed, [conn]);
    let retries = harness.take_sends(next);
    assert_eq!(ids_and_orders(&retries), [("a", 0)]);
    harness.reply_stored(next, &retries[0], 5, 1);
    assert!(harness.sent[&ticket].is_ok());
    let events = harness.incoming();
    assert_eq!(events, [ClientEvent::Connected { node: 1 }], "the application sees no disconnect");
}

#[test]
fn connection_that_answers_pings_stays_active() {
    let (mut harness, conn) = Harness::connected(3);
    harness.send("a");
    for _ in 0..9 {
        harness.advance(ms(105));
        harness.receive(conn, ServerFrame::Pong(frames::Pong { tag: 1 }));
    }
    assert!(harness.dialled.is_empty() && harness.closed.is_empty());
}

#[test]
fn failover_is_cancelled_when_the_connection_recovers() {
    let (mut harness, conn) = Harness::connected(3);
    harness.send("a");
    harness.advance(ms(310));
    let (candidate, _) = harness.dialled[0];
    harness.receive(conn, ServerFrame::Pong(frames::Pong { tag: 1 }));
    assert_eq!(harness.closed, [candidate]);
    assert!(!harness.core.on_dialled(harness.now, candidate), "the candidate is no longer needed");
}

#[test]
fn idle_connection_may_be_silent() {
    let (mut harness, conn) = Harness::connected(3);
    harness.advance(ms(60_000));
    assert!(harness.dialled.is_empty() && harness.closed.is_empty());
    assert!(harness.written[&conn].is_empty(), "not even a ping");
}

#[test]
fn failovers_from_stalled_nodes_are_rate_limited() {
    let (mut harness, mut conn) = Harness::connected(3);
    harness.send("a");
    let mut failovers = 0;
    for _ in 0..200 {
        harness.advance(ms(50));
        harness.receive(conn, ServerFrame::Pong(frames::Pong { tag: 1 }));
        if !harness.dialled.is_empty() {
            conn = harness.welcome();
            failovers += 1;
        }
    }
    assert!((2..=5).contains(&failovers), "{failovers} failovers in ten seconds");
}

#[test]
fn no_failover_with_a_single_node() {
    let (mut harness, conn) = Harness::connected(1);
    let ticket = harness.send("a");
    for _ in 0..200 {
        harness.advance(ms(50));
        harness.receive(conn, ServerFrame::Pong(frames::Pong { tag: 1 }));
    }
    assert!(harness.dialled.is_empty() && harness.closed.is_empty());
    let send = harness.take_sends(conn).remove(0);
    harness.reply_stored(conn, &send, 1, 1);
    assert!(harness.sent[&ticket].is_ok());
}

#[test]
fn unavailable_error_causes_failover() {
    let (mut harness, conn) = Harness::connected(3);
    harness.send("a");
    let send = harness.take_sends(conn).remove(0);
    harness.reply_problem(conn, &send, ProblemCode::Unavailable);
    assert_eq!(harness.dialled.len(), 1);
    let next = harness.welcome();
    assert_eq!(
        ids_and_orders(&harness.take_sends(next)),
        [("a", 0)],
        "the backoff applied only to the previous node"
    );
    assert_eq!(harness.closed, [conn]);
}

#[test]
fn second_candidate_is_dialled_when_the_first_is_slow() {
    for (transport_connects, timeout) in [(true, 100), (false, 300)] {
        let (mut harness, conn) = Harness::connected(4);
        harness.send("a");
        let send = harness.take_sends(conn).remove(0);
        harness.reply_problem(conn, &send, ProblemCode::Unavailable);
        let (slow, _) = harness.dialled.pop_front().expect("the next node");
        if transport_connects {
            harness.core.on_dialled(harness.now, slow);
        }
        harness.advance(ms(timeout - 1));
        assert!(harness.dialled.is_empty(), "not yet");
        harness.advance(ms(1_000));
        let dialled: Vec<u16> = harness.dialled.iter().map(|(_, node)| *node).collect();
        assert_eq!(dialled, [2], "one more candidate, and no fourth connection");
        assert!(harness.closed.is_empty(), "all connections stay open");
        let next = harness.welcome();
        assert_eq!(harness.closed, [conn, slow]);
        assert_eq!(ids_and_orders(&harness.take_sends(next)), [("a", 0)]);
    }
}

#[test]
fn failover_prefers_the_first_advertised_node() {
    for (advertised, next) in [([7401, 7402], 1), ([7402, 7401], 2), ([7409, 7402], 2)] {
        let mut harness = Harness::new(3);
        let conn = harness.welcome_with_nodes(advertised.map(|port| node(port).to_string()).into());
        harness.disconnect(conn);
        assert_eq!(
            fail_dials(&mut harness, 1),
            [next],
            "the first advertised node that is also configured"
        );
    }
}

#[test]
fn overload_backoff_survives_a_reconnect() {
    let (mut harness, conn) = Harness::connected(3);
    harness.send("a");
    let send = harness.take_sends(conn).remove(0);
    harness.reply_problem(conn, &send, ProblemCode::Overloaded);
    harness.disconnect(conn);
    let next = harness.welcome();
    assert!(harness.take_sends(next).is_empty());
    harness.advance(ms(50));
    assert_eq!(ids_and_orders(&harness.take_sends(next)), [("a", 0)]);
}

#[test]
fn go_away_redirects_to_the_given_node() {
    let (mut harness, conn) = Harness::connected(3);
    let away = frames::GoAway {
        addresses: vec!["127.0.0.1:7402".into()],
        after_ms: 0,
        ..Default::default()
    };
    harness.receive(conn, ServerFrame::GoAway(away));
    assert_eq!(harness.dialled[0].1, 2);
    assert!(harness.closed.is_empty(), "the old connection stays open until the new one is ready");
    harness.welcome();
    assert_eq!(harness.closed, [conn]);
}

fn node(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn go_away(ports: impl IntoIterator<Item = u16>) -> ServerFrame {
    let addresses = ports.into_iter().map(|port| node(port).to_string()).collect();
    ServerFrame::GoAway(frames::GoAway { addresses, ..Default::default() })
}

/// Fails the next `count` dials and returns the nodes that were tried.
fn fail_dials(harness: &mut Harness, count: usize) -> Vec<u16> {
    let mut tried = Vec::new();
    while tried.len() < count {
        let (id, node) = harness.dialled.pop_front().expect("the next node is dialled immediately");
        tried.push(node);
        harness.disconnect(id);
    }
    tried
}

#[test]
fn redirect_addresses_are_dialled_before_configured_ones() {
    let (mut harness, first) = Harness::connected(2);
    harness.receive(first, go_away([7405, 7406]));
    assert_eq!(harness.dialled[0].1, 5, "a node that is not configured");
    let second = harness.welcome();
    assert_eq!(harness.rest_nodes, [7405, 7406, 7400, 7401].map(node));
    harness.receive(second, go_away([7407]));
    assert!(harness.dialled.is_empty(), "the client waits after a second GoAway");
    for _ in 0..50 {
        if harness.dialled.is_empty() {
            harness.advance(ms(100));
        }
    }
    assert_eq!(harness.dialled[0].1, 7);
    let third = harness.welcome();
    harness.disconnect(third);
    assert_eq!(fail_dials(&mut harness, 5), [5, 6, 0, 1, 7]);
}

#[test]
fn nodes_are_discovered_from_welcome() {
    let others = |ports: &[u16]| ports.iter().map(|port| node(*port).to_string()).collect();
    let mut harness = Harness::new(2);
    let first = harness.welcome_with_nodes(others(&[7401, 7405]));
    assert_eq!(harness.rest_nodes, [7400, 7401, 7405].map(node), "the configured ones first");
    harness.disconnect(first);
    assert_eq!(fail_dials(&mut harness, 2), [1, 5]);

    // Simulate a later run of the client, by which time all the configured nodes have left the
    // cluster.
    let mut harness = Harness::new(2);
    harness.core.restore(StoredState { nodes: vec![node(7405)], ..StoredState::default() });
    let (id, _) = harness.dialled.pop_front().expect("dialled before the restore");
    harness.disconnect(id);
    let second = harness.welcome_with_nodes(others(&[7406]));
    assert_eq!(
        harness.rest_nodes,
        [7405, 7406, 7400, 7401].map(node),
        "current members come first"
    );
    harness.core.take_records();
    harness.disconnect(second);
    harness.welcome_with_nodes(others(&[7405]));
    assert!(harness.core.take_records().0.iter().all(|record| !matches!(record, Record::Nodes(_))));
}

#[test]
fn node_list_updates_are_used_and_persisted() {
    let at = |ports: &[u16]| ports.iter().map(|port| node(*port).to_string()).collect::<Vec<_>>();
    let mut harness = Harness::new(1);
    harness.core.restore(StoredState::default());
    let conn = harness.welcome_with_nodes(at(&[7401, 7402]));
    for moved in [[7405, 7402], [7405, 7406]] {
        harness.core.take_records();
        harness.receive(conn, ServerFrame::Nodes(frames::Nodes { addresses: at(&moved) }));
    }
    let (records, _) = harness.core.take_records();
    let expected = [7400, 7405, 7406].map(node);
    let is_expected =
        |record: &Record| matches!(record, Record::Nodes(nodes) if *nodes == expected);
    assert!(records.iter().any(is_expected), "the nodes are persisted: {records:?}");
    harness.disconnect(conn);
    assert_eq!(fail_dials(&mut harness, 2), [5, 6]);
}

#[test]
fn only_configured_nodes_are_dialled_without_discovery() {
    let mut harness = Harness::with_config(1, |config| config.discover_nodes = false);
    let conn = harness.welcome_with_nodes(vec![node(7405).to_string()]);
    harness.receive(conn, go_away([7406]));
    assert!(harness.rest_nodes.is_empty());
    assert_eq!(fail_dials(&mut harness, 1), [0]);
}

#[test]
fn host_names_are_resolved_and_redirects_are_bounded() {
    let (mut harness, conn) = Harness::connected(2);
    let addresses = vec!["node-2.example:7400".into()];
    let away = frames::GoAway { addresses: addresses.clone(), ..Default::default() };
    harness.receive(conn, ServerFrame::GoAway(away));
    assert_eq!(harness.lookups, [(addresses, AddressSource::GoAway)]);
    harness.advance(GO_AWAY_LOOKUP_WAIT);
    assert_eq!(harness.dialled[0].1, 1, "the next node is dialled during a slow lookup");
    harness.core.update_nodes(vec![node(7405)], AddressSource::GoAway);
    harness.drain_actions();
    assert_eq!(harness.rest_nodes[0], node(7405));
    let conn = harness.welcome();
    harness.receive(conn, go_away(8000..9000));
    assert_eq!(harness.rest_nodes.len(), DISCOVERED_NODES_MAX + 2);
    assert_eq!(harness.rest_nodes[DISCOVERED_NODES_MAX..], [7400, 7401].map(node));
}

#[test]
fn client_moves_to_the_host_that_go_away_names_first() {
    let (mut harness, conn) = Harness::connected(2);
    let away =
        frames::GoAway { addresses: vec!["node-6.example:7405".into()], ..Default::default() };
    harness.receive(conn, ServerFrame::GoAway(away));
    harness.core.update_nodes(vec![node(7405)], AddressSource::GoAway);
    harness.advance(ms(1));
    assert_eq!(fail_dials(&mut harness, 1), [5]);
}

#[test]
fn client_that_reaches_no_other_node_after_go_away_stays_and_stops_dialling() {
    let (mut harness, conn) = Harness::connected(1);
    harness.receive(conn, go_away([7405]));
    for _ in 0..GO_AWAY_SEARCH.as_secs() + 2 {
        while let Some((candidate, _)) = harness.dialled.pop_front() {
            harness.disconnect(candidate);
        }
        harness.advance(ms(1_000));
    }
    assert!(harness.dialled.is_empty() && !harness.closed.contains(&conn));
    harness.disconnect(conn);
    assert_eq!(fail_dials(&mut harness, 1), [0], "the configured address comes first again");
}

#[test]
fn restarted_client_dials_persisted_nodes_first() {
    let (mut harness, conn) = Harness::connected(2);
    harness.core.restore(StoredState::default());
    harness.receive(conn, go_away([7405]));
    let (records, _) = harness.core.take_records();
    let recorded = records.into_iter().find_map(|record| match record {
        Record::Nodes(nodes) => Some(nodes),
        _ => None,
    });
    let nodes = recorded.expect("the nodes are recorded");

    let mut harness = Harness::new(2);
    let (first_dial, _) = harness.dialled.pop_front().expect("dialled before the restore");
    harness.core.restore(StoredState { nodes, ..StoredState::default() });
    assert!(harness.core.take_records().0.is_empty(), "restored nodes are not recorded again");
    harness.disconnect(first_dial);
    assert_eq!(harness.rest_nodes, [7405, 7400, 7401].map(node));
    assert_eq!(fail_dials(&mut harness, 2), [5, 0]);
}

#[test]
fn connection_outlives_go_away_while_other_dials_fail() {
    let (mut harness, conn) = Harness::connected(2);
    harness.receive(conn, go_away([]));
    assert_eq!(fail_dials(&mut harness, 2), [1, 1]);
    assert!(harness.dialled.is_empty(), "the client backs off");
    harness.advance(ms(21));
    assert_eq!(harness.dialled.len(), 1);
    assert!(harness.closed.is_empty(), "the old connection stays open");
}

#[test]
fn all_nodes_are_tried_before_backing_off() {
    let mut harness = Harness::new(3);
    let mut tried = Vec::new();
    for _ in 0..3 {
        let (id, node) = harness.dialled.pop_front().expect("the next node is dialled immediately");
        tried.push(node);
        harness.disconnect(id);
    }
    assert_eq!(tried, [0, 1, 2]);
    assert!(harness.dialled.is_empty(), "the client backs off");
    harness.advance(ms(21));
    assert_eq!(harness.dialled.len(), 1);
}

#[test]
fn hanging_dial_is_raced_and_times_out() {
    let mut harness = Harness::new(3);
    let (hanging, _) = harness.dialled.pop_front().expect("dialled");
    harness.advance(ms(301));
    assert_eq!(harness.dialled.len(), 1, "another node is dialled in parallel");
    harness.welcome();
    assert_eq!(harness.closed, [hanging]);
    let mut harness = Harness::new(1);
    let (hanging, _) = harness.dialled.pop_front().expect("dialled");
    harness.advance(ms(3_001));
    assert!(harness.closed.contains(&hanging));
}

#[test]
fn high_latency_connection_is_established_and_stays_active() {
    let mut harness = Harness::new(3);
    let (conn, _) = harness.dialled.pop_front().expect("dialled");
    harness.advance(ms(2_000));
    assert!(harness.core.on_dialled(harness.now, conn), "the dial has not timed out");
    harness.drain_actions();
    harness.advance(ms(2_000));
    assert!(!harness.closed.contains(&conn), "the timeout restarts with Hello");
    let welcome = frames::Welcome { node: 1, ..Default::default() };
    harness.receive(conn, ServerFrame::Welcome(welcome));
    harness.dialled.clear();
    for (seq, id) in [(1, "a"), (2, "b")] {
        let ticket = harness.send(id);
        let send = harness.take_sends(conn).remove(0);
        harness.advance(ms(2_000));
        harness.reply_stored(conn, &send, seq, seq);
        assert!(harness.sent[&ticket].is_ok());
    }
    assert!(harness.dialled.is_empty(), "no other node is dialled: {:?}", harness.dialled);
    // One fast response lowers the round-trip estimate, and with it the silence timeout.
    let ticket = harness.send("c");
    let send = harness.take_sends(conn).remove(0);
    harness.reply_stored(conn, &send, 3, 3);
    assert!(harness.sent[&ticket].is_ok());
    harness.send("d");
    harness.advance(ms(310));
    assert_eq!(harness.dialled.len(), 1);
}

#[test]
fn host_names_are_resolved_again_after_all_nodes_fail() {
    let mut harness = Harness::with_config(1, |config| {
        config.host_names.insert(node(7400), "chat.example".into());
    });
    let conn = harness.welcome_with_nodes(vec!["n2.example:7400".into()]);
    harness.core.update_nodes(vec![node(7401)], AddressSource::NodeList);
    harness.drain_actions();
    harness.lookups.clear();
    harness.disconnect(conn);
    assert_eq!(fail_dials(&mut harness, 1), [1]);
    assert!(harness.lookups.is_empty(), "one node has not been tried yet");
    assert_eq!(fail_dials(&mut harness, 1), [0]);
    let names = ["chat.example:7400", "n2.example:7400"].map(String::from).to_vec();
    assert_eq!(harness.lookups, [(names, AddressSource::NodeList)]);
    // No second lookup starts while the first is pending.
    for _ in 0..2 {
        harness.advance(ms(41));
        fail_dials(&mut harness, 1);
    }
    assert_eq!(harness.lookups.len(), 1);
    harness.core.update_nodes(vec![node(7405)], AddressSource::NodeList);
    harness.advance(ms(41));
    assert_eq!(fail_dials(&mut harness, 1), [5]);
}

fn unauthenticated() -> ServerFrame {
    ServerFrame::Problem(proto::Problem::from_code(ProblemCode::Unauthenticated).into())
}

#[test]
fn rejected_token_is_refreshed_before_reconnecting() {
    let mut harness = Harness::new(2);
    let (id, _) = harness.dialled.pop_front().expect("dialled");
    harness.core.on_dialled(harness.now, id);
    harness.receive(id, unauthenticated());
    assert_eq!(harness.refreshes, [alice()]);
    harness.advance(ms(5_000));
    assert!(harness.dialled.is_empty(), "no node is dialled with a rejected token");
    let refreshed = Credentials { access_token: "second".into(), ..alice() };
    harness.core.on_token_refreshed(harness.now, Ok(refreshed));
    harness.drain_actions();
    let (id, _) = harness.dialled.pop_front().expect("dialled again");
    harness.core.on_dialled(harness.now, id);
    harness.drain_actions();
    let ClientFrame::Hello(hello) = harness.next_frame(id) else {
        panic!("expected a Hello frame")
    };
    assert_eq!(hello.token, "second");
    harness.receive(id, unauthenticated());
    assert!(matches!(harness.incoming().as_slice(), [ClientEvent::SessionEnded { .. }]));
    assert!(harness.core.is_stopped());
}

#[test]
fn late_rejection_of_the_previous_token_does_not_end_the_session() {
    let mut harness = Harness::new(2);
    let (slow, _) = harness.dialled.pop_front().expect("dialled");
    harness.core.on_dialled(harness.now, slow);
    harness.advance(ms(310));
    let (quick, _) = harness.dialled.pop_front().expect("dialled in parallel to the silent node");
    harness.core.on_dialled(harness.now, quick);
    harness.receive(quick, unauthenticated());
    harness.advance(ms(50));
    let refreshed = Credentials { access_token: "second".into(), ..alice() };
    harness.core.on_token_refreshed(harness.now, Ok(refreshed));
    harness.drain_actions();
    harness.receive(slow, unauthenticated());
    assert!(!harness.core.is_stopped(), "no node has seen the second token yet");
    harness.welcome();
    assert_eq!(harness.refreshes.len(), 1);
}

#[test]
fn new_token_is_presented_on_the_open_and_the_next_connection() {
    let (mut harness, conn) = Harness::connected(1);
    harness.advance(ms(1_000));
    harness.core.on_token_refreshed(
        harness.now,
        Ok(Credentials { access_token: "second".into(), ..alice() }),
    );
    harness.drain_actions();
    let ClientFrame::Hello(hello) = harness.next_frame(conn) else {
        panic!("it presents the token")
    };
    assert_eq!(hello.token, "second");
    harness.receive(conn, unauthenticated());
    harness.welcome();
    assert!(harness.refreshes.is_empty() && !harness.core.is_stopped());
}

#[test]
fn token_is_refreshed_before_it_expires() {
    let mut harness = Harness::new(2);
    let (id, _) = harness.dialled.pop_front().expect("dialled");
    harness.core.on_dialled(harness.now, id);
    let welcome = frames::Welcome { node: 1, at_ms: 1_000_000 - 20_000, ..Default::default() };
    harness.receive(id, ServerFrame::Welcome(welcome));
    harness.advance(ms(14_900));
    assert!(harness.refreshes.is_empty());
    harness.advance(ms(200));
    assert_eq!(harness.refreshes.len(), 1, "a quarter of its twenty seconds is left");
    harness
        .core
        .on_token_refreshed(harness.now, Err(crate::RestError::Unavailable("not now".into())));
    harness.advance(ms(1_100));
    assert_eq!(harness.refreshes.len(), 2, "tried again");
    let problem = Problem { code: "stale_refresh".into(), ..Default::default() };
    let refused = crate::RestError::Refused { status: 401, problem };
    harness.core.on_token_refreshed(harness.now, Err(refused));
    assert!(harness.core.is_stopped());
}

#[test]
fn session_survives_a_connection_that_outlives_several_tokens() {
    let (mut harness, conn) = Harness::connected(1);
    for round in 2..=4 {
        harness.advance(ms(1_000_000));
        assert_eq!(std::mem::take(&mut harness.refreshes).len(), 1, "each token is refreshed once");
        let expires_at = Some(Timestamp(round * 1_000_000));
        let refreshed =
            Credentials { access_token: format!("access {round}"), expires_at, ..alice() };
        harness.core.on_token_refreshed(harness.now, Ok(refreshed));
        harness.drain_actions();
    }
    // Simulate a machine that sleeps for a day, so that its latest token expires before any node
    // has seen it.
    harness.disconnect(conn);
    let (id, _) = harness.dialled.pop_front().expect("dialled again");
    harness.core.on_dialled(harness.now, id);
    harness.receive(id, unauthenticated());
    assert_eq!(harness.refreshes.len(), 1, "the expired token is refreshed");
    assert!(!harness.core.is_stopped());
}

#[test]
fn refreshes_are_rate_limited_when_new_tokens_look_expired() {
    let (mut harness, _) = Harness::connected(1);
    harness.advance(ms(1_000_000));
    for _ in 0..3 {
        assert_eq!(std::mem::take(&mut harness.refreshes).len(), 1);
        harness.core.on_token_refreshed(harness.now, Ok(alice()));
        harness.advance(ms(4_900));
        assert!(harness.refreshes.is_empty(), "the minimum refresh interval has not passed");
        harness.advance(ms(200));
    }
}

//! Links that are lost, fall silent, or want to be left, and tokens that expire.

use super::*;
use crate::core::limits::TOLD_MAX;
use crate::store::{Kept, Record};

#[test]
fn a_silent_busy_link_is_pinged_and_then_another_node_is_dialled() {
    let (mut script, link) = Script::connected(3);
    let ticket = script.send("a");
    script.sends(link);
    script.pass(ms(99));
    assert!(!script.written.contains_key(&link), "not yet");
    script.pass(ms(2));
    assert!(matches!(script.next(link), ClientFrame::Ping(_)));
    script.pass(ms(198));
    assert!(script.dialled.is_empty(), "silence is not long enough");
    script.pass(ms(2));
    let (_, node) = script.dialled[0];
    assert_eq!(node, 1, "another node is dialled beside it");
    assert!(script.closed.is_empty(), "the first link still has its chance");
    let next = script.welcome();
    assert_eq!(script.closed, [link]);
    let again = script.sends(next);
    assert_eq!(shown(&again), [("a", 0)]);
    script.stored(next, &again[0], 5, 1);
    assert!(script.sent[&ticket].is_ok());
    let told = script.incoming();
    assert_eq!(
        told,
        [Incoming::LinkUp { node: 1 }],
        "the application saw no gap between the links"
    );
}

#[test]
fn a_link_that_answers_its_ping_is_kept() {
    let (mut script, link) = Script::connected(3);
    script.send("a");
    for _ in 0..9 {
        script.pass(ms(105));
        script.say(link, ServerFrame::Pong(frames::Pong { tag: 1 }));
    }
    assert!(script.dialled.is_empty() && script.closed.is_empty());
}

#[test]
fn a_link_that_speaks_again_in_time_is_kept() {
    let (mut script, link) = Script::connected(3);
    script.send("a");
    script.pass(ms(310));
    let (beside, _) = script.dialled[0];
    script.say(link, ServerFrame::Pong(frames::Pong { tag: 1 }));
    assert_eq!(script.closed, [beside]);
    assert!(!script.core.dialled(script.now, beside), "nobody wants it any more");
}

#[test]
fn a_link_that_waits_for_its_turn_is_left_in_peace_for_as_long_as_the_node_says() {
    for (for_ms, believed) in [(2_000, 2_000), (u64::MAX, 5_000)] {
        let (mut script, link) = Script::connected(3);
        script.send("a");
        script.sends(link);
        script.say(link, ServerFrame::Held(frames::Held { for_ms }));
        // What the last turn asked for is answered after it.
        script.say(link, ServerFrame::Pong(frames::Pong { tag: 0 }));
        script.pass(ms(believed + 99));
        assert!(!script.written.contains_key(&link), "a ping would take a turn");
        assert!(script.dialled.is_empty(), "another link would wait as well");
        script.pass(ms(202));
        assert_eq!(script.dialled.len(), 1, "the node may have died meanwhile");
    }
}

#[test]
fn an_idle_link_may_be_silent() {
    let (mut script, link) = Script::connected(3);
    script.pass(ms(60_000));
    assert!(script.dialled.is_empty() && script.closed.is_empty());
    assert!(script.written[&link].is_empty(), "not even a ping");
}

#[test]
fn a_node_that_lives_and_does_not_answer_is_left_but_not_too_often() {
    let (mut script, mut link) = Script::connected(3);
    script.send("a");
    let mut moves = 0;
    for _ in 0..200 {
        script.pass(ms(50));
        script.say(link, ServerFrame::Pong(frames::Pong { tag: 1 }));
        if !script.dialled.is_empty() {
            link = script.welcome();
            moves += 1;
        }
    }
    assert!((2..=5).contains(&moves), "{moves} moves in ten seconds");
}

#[test]
fn the_only_node_is_waited_for() {
    let (mut script, link) = Script::connected(1);
    let ticket = script.send("a");
    for _ in 0..200 {
        script.pass(ms(50));
        script.say(link, ServerFrame::Pong(frames::Pong { tag: 1 }));
    }
    assert!(script.dialled.is_empty() && script.closed.is_empty());
    let send = script.sends(link).remove(0);
    script.stored(link, &send, 1, 1);
    assert!(script.sent[&ticket].is_ok());
}

#[test]
fn unavailable_moves_to_the_next_node() {
    let (mut script, link) = Script::connected(3);
    script.send("a");
    let send = script.sends(link).remove(0);
    script.refuse(link, &send, ProblemCode::Unavailable);
    assert_eq!(script.dialled.len(), 1);
    let next = script.welcome();
    assert_eq!(shown(&script.sends(next)), [("a", 0)], "the pause was the other node's");
    assert_eq!(script.closed, [link]);
}

#[test]
fn a_node_that_is_to_take_over_and_keeps_the_client_waiting_is_not_waited_for_alone() {
    for (transport_stands, patience) in [(true, 100), (false, 300)] {
        let (mut script, link) = Script::connected(4);
        script.send("a");
        let send = script.sends(link).remove(0);
        script.refuse(link, &send, ProblemCode::Unavailable);
        let (slow, _) = script.dialled.pop_front().expect("the next node");
        if transport_stands {
            script.core.dialled(script.now, slow);
        }
        script.pass(ms(patience - 1));
        assert!(script.dialled.is_empty(), "not yet");
        script.pass(ms(1_000));
        let dialled: Vec<u16> = script.dialled.iter().map(|(_, node)| *node).collect();
        assert_eq!(dialled, [2], "one more, and no fourth link");
        assert!(script.closed.is_empty(), "all have their chance");
        let next = script.welcome();
        assert_eq!(script.closed, [link, slow]);
        assert_eq!(shown(&script.sends(next)), [("a", 0)]);
    }
}

#[test]
fn those_who_lose_one_node_go_where_it_named_first_to_each_and_not_all_to_the_next() {
    for (named, next) in [([7401, 7402], 1), ([7402, 7401], 2), ([7409, 7402], 2)] {
        let mut script = Script::new(3);
        let link = script.welcome_among(named.map(|port| node(port).to_string()).into());
        script.lose(link);
        assert_eq!(dials(&mut script, 1), [next], "of those that the application named");
    }
}

#[test]
fn a_pause_that_any_node_would_ask_for_outlasts_the_link() {
    let (mut script, link) = Script::connected(3);
    script.send("a");
    let send = script.sends(link).remove(0);
    script.refuse(link, &send, ProblemCode::Overloaded);
    script.lose(link);
    let next = script.welcome();
    assert!(script.sends(next).is_empty());
    script.pass(ms(50));
    assert_eq!(shown(&script.sends(next)), [("a", 0)]);
}

#[test]
fn go_away_moves_to_the_node_that_it_names() {
    let (mut script, link) = Script::connected(3);
    let away = frames::GoAway {
        addresses: vec!["127.0.0.1:7402".into()],
        after_ms: 0,
        ..Default::default()
    };
    script.say(link, ServerFrame::GoAway(away));
    assert_eq!(script.dialled[0].1, 2);
    assert!(script.closed.is_empty(), "the old link carries on until the new one stands");
    script.welcome();
    assert_eq!(script.closed, [link]);
}

fn node(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn go_away(ports: impl IntoIterator<Item = u16>) -> ServerFrame {
    let addresses = ports.into_iter().map(|port| node(port).to_string()).collect();
    ServerFrame::GoAway(frames::GoAway { addresses, ..Default::default() })
}

/// Whom the client dials, one after the other, when nobody takes its links.
fn dials(script: &mut Script, count: usize) -> Vec<u16> {
    let mut tried = Vec::new();
    while tried.len() < count {
        let (id, node) = script.dialled.pop_front().expect("the next node at once");
        tried.push(node);
        script.lose(id);
    }
    tried
}

#[test]
fn a_client_whose_nodes_were_all_replaced_goes_where_it_was_told_and_to_the_configured_ones_last() {
    let (mut script, first) = Script::connected(2);
    script.say(first, go_away([7405, 7406]));
    assert_eq!(script.dialled[0].1, 5, "nobody configured it");
    let second = script.welcome();
    assert_eq!(script.followed, [7405, 7406, 7400, 7401].map(node));
    script.say(second, go_away([7407]));
    assert_eq!(script.dialled[0].1, 7);
    let third = script.welcome();
    script.lose(third);
    assert_eq!(dials(&mut script, 5), [5, 6, 0, 1, 7]);
}

#[test]
fn a_client_that_was_never_sent_elsewhere_finds_the_nodes_that_came_since_it_was_configured() {
    let others = |ports: &[u16]| ports.iter().map(|port| node(*port).to_string()).collect();
    let mut script = Script::new(2);
    let first = script.welcome_among(others(&[7401, 7405]));
    assert_eq!(script.followed, [7400, 7401, 7405].map(node), "the configured ones first");
    script.lose(first);
    assert_eq!(dials(&mut script, 2), [1, 5]);

    // In a later life none of the configured ones is part of the cluster any more.
    let mut script = Script::new(2);
    script.core.restore(Kept { nodes: vec![node(7405)], ..Kept::default() });
    let (id, _) = script.dialled.pop_front().expect("before it was restored");
    script.lose(id);
    let second = script.welcome_among(others(&[7406]));
    assert_eq!(script.followed, [7405, 7406, 7400, 7401].map(node), "those that are there first");
    script.core.records();
    script.lose(second);
    script.welcome_among(others(&[7405]));
    assert!(script.core.records().0.iter().all(|record| !matches!(record, Record::Nodes(_))));
}

#[test]
fn a_client_whose_node_dies_after_all_others_have_moved_finds_them() {
    let at = |ports: &[u16]| ports.iter().map(|port| node(*port).to_string()).collect::<Vec<_>>();
    let mut script = Script::new(1);
    script.core.restore(Kept::default());
    let link = script.welcome_among(at(&[7401, 7402]));
    for moved in [[7405, 7402], [7405, 7406]] {
        script.core.records();
        script.say(link, ServerFrame::Nodes(frames::Nodes { addresses: at(&moved) }));
    }
    let (records, _) = script.core.records();
    let kept = [7400, 7405, 7406].map(node);
    let is_kept = |record: &Record| matches!(record, Record::Nodes(nodes) if *nodes == kept);
    assert!(records.iter().any(is_kept), "a later life looks there as well: {records:?}");
    script.lose(link);
    assert_eq!(dials(&mut script, 2), [5, 6]);
}

#[test]
fn who_wants_the_configured_nodes_alone_goes_nowhere_else() {
    let mut script = Script::with(1, |config| config.follow = false);
    let link = script.welcome_among(vec![node(7405).to_string()]);
    script.say(link, go_away([7406]));
    assert!(script.followed.is_empty());
    assert_eq!(dials(&mut script, 1), [0]);
}

#[test]
fn names_are_looked_up_and_no_more_is_followed_than_may_be_remembered() {
    let (mut script, link) = Script::connected(2);
    let addresses = vec!["node-2.example:7400".into()];
    let away = frames::GoAway { addresses: addresses.clone(), ..Default::default() };
    script.say(link, ServerFrame::GoAway(away));
    assert_eq!(script.looked_up, [(addresses, Word::Go)]);
    assert_eq!(script.dialled[0].1, 1, "the next one in turn meanwhile");
    script.core.follow(vec![node(7405)], Word::Go);
    script.act();
    assert_eq!(script.followed[0], node(7405));
    let link = script.welcome();
    script.say(link, go_away(8000..9000));
    assert_eq!(script.followed.len(), TOLD_MAX + 2);
    assert_eq!(script.followed[TOLD_MAX..], [7400, 7401].map(node));
}

#[test]
fn a_later_life_begins_where_the_cluster_was_last() {
    let (mut script, link) = Script::connected(2);
    script.core.restore(Kept::default());
    script.say(link, go_away([7405]));
    let (records, _) = script.core.records();
    let told = records.into_iter().find_map(|record| match record {
        Record::Nodes(nodes) => Some(nodes),
        _ => None,
    });
    let nodes = told.expect("it is recorded");

    let mut script = Script::new(2);
    let (begun, _) = script.dialled.pop_front().expect("before it was restored");
    script.core.restore(Kept { nodes, ..Kept::default() });
    assert!(script.core.records().0.is_empty(), "it is kept already");
    script.lose(begun);
    assert_eq!(script.followed, [7405, 7400, 7401].map(node));
    assert_eq!(dials(&mut script, 2), [5, 0]);
}

#[test]
fn a_node_that_wants_to_be_left_is_kept_without_haste_while_nobody_else_takes_the_link() {
    let (mut script, link) = Script::connected(2);
    script.say(link, go_away([]));
    assert_eq!(dials(&mut script, 2), [1, 1]);
    assert!(script.dialled.is_empty(), "now it waits");
    script.pass(ms(21));
    assert_eq!(script.dialled.len(), 1);
    assert!(script.closed.is_empty(), "the old link carries on");
}

#[test]
fn every_node_is_tried_at_once_and_then_with_pauses() {
    let mut script = Script::new(3);
    let mut tried = Vec::new();
    for _ in 0..3 {
        let (id, node) = script.dialled.pop_front().expect("the next node at once");
        tried.push(node);
        script.lose(id);
    }
    assert_eq!(tried, [0, 1, 2]);
    assert!(script.dialled.is_empty(), "now it waits");
    script.pass(ms(21));
    assert_eq!(script.dialled.len(), 1);
}

#[test]
fn a_dial_that_hangs_is_helped_by_another_and_given_up() {
    let mut script = Script::new(3);
    let (hanging, _) = script.dialled.pop_front().expect("dialled");
    script.pass(ms(301));
    assert_eq!(script.dialled.len(), 1, "another node beside it");
    script.welcome();
    assert_eq!(script.closed, [hanging]);
    let mut script = Script::new(1);
    let (hanging, _) = script.dialled.pop_front().expect("dialled");
    script.pass(ms(3_001));
    assert!(script.closed.contains(&hanging));
}

#[test]
fn a_link_on_which_every_answer_takes_two_seconds_comes_about_and_is_kept() {
    let mut script = Script::new(3);
    let (link, _) = script.dialled.pop_front().expect("dialled");
    script.pass(ms(2_000));
    assert!(script.core.dialled(script.now, link), "the transport stands");
    script.act();
    script.pass(ms(2_000));
    assert!(!script.closed.contains(&link), "the greeting has its own time");
    let welcome = frames::Welcome { node: 1, ..Default::default() };
    script.say(link, ServerFrame::Welcome(welcome));
    script.dialled.clear();
    for (seq, id) in [(1, "a"), (2, "b")] {
        let ticket = script.send(id);
        let send = script.sends(link).remove(0);
        script.pass(ms(2_000));
        script.stored(link, &send, seq, seq);
        assert!(script.sent[&ticket].is_ok());
    }
    assert!(script.dialled.is_empty(), "nobody else is looked for: {:?}", script.dialled);
    // What was once answered at once is missed at once.
    let ticket = script.send("c");
    let send = script.sends(link).remove(0);
    script.stored(link, &send, 3, 3);
    assert!(script.sent[&ticket].is_ok());
    script.send("d");
    script.pass(ms(310));
    assert_eq!(script.dialled.len(), 1);
}

#[test]
fn when_nobody_is_where_names_led_they_are_looked_up_again() {
    let mut script = Script::with(1, |config| {
        config.hosts.insert(node(7400), "chat.example".into());
    });
    let link = script.welcome_among(vec!["n2.example:7400".into()]);
    script.core.follow(vec![node(7401)], Word::Here);
    script.act();
    script.looked_up.clear();
    script.lose(link);
    assert_eq!(dials(&mut script, 1), [1]);
    assert!(script.looked_up.is_empty(), "there is another one");
    assert_eq!(dials(&mut script, 1), [0]);
    let names = ["chat.example:7400", "n2.example:7400"].map(String::from).to_vec();
    assert_eq!(script.looked_up, [(names, Word::Here)]);
    // Whoever has not found out yet is not asked again.
    for _ in 0..2 {
        script.pass(ms(41));
        dials(&mut script, 1);
    }
    assert_eq!(script.looked_up.len(), 1);
    script.core.follow(vec![node(7405)], Word::Here);
    script.pass(ms(41));
    assert_eq!(dials(&mut script, 1), [5]);
}

fn unauthenticated() -> ServerFrame {
    ServerFrame::Problem(proto::Problem::of(ProblemCode::Unauthenticated).into())
}

#[test]
fn a_refused_token_is_renewed_before_the_next_link() {
    let mut script = Script::new(2);
    let (id, _) = script.dialled.pop_front().expect("dialled");
    script.core.dialled(script.now, id);
    script.say(id, unauthenticated());
    assert_eq!(script.refreshes, [alice()]);
    script.pass(ms(5_000));
    assert!(script.dialled.is_empty(), "a refused token opens nothing");
    let renewed = Credentials { access: "second".into(), ..alice() };
    script.core.refreshed(script.now, Ok(renewed));
    script.act();
    let (id, _) = script.dialled.pop_front().expect("dialled again");
    script.core.dialled(script.now, id);
    script.act();
    let ClientFrame::Hello(hello) = script.next(id) else { panic!("it says who it is") };
    assert_eq!(hello.token, "second");
    script.say(id, unauthenticated());
    assert!(matches!(script.incoming().as_slice(), [Incoming::SessionEnded { .. }]));
    assert!(script.core.is_stopped());
}

#[test]
fn a_slow_node_that_refuses_the_token_before_does_not_cost_the_session() {
    let mut script = Script::new(2);
    let (slow, _) = script.dialled.pop_front().expect("dialled");
    script.core.dialled(script.now, slow);
    script.pass(ms(310));
    let (quick, _) = script.dialled.pop_front().expect("dialled beside the silent one");
    script.core.dialled(script.now, quick);
    script.say(quick, unauthenticated());
    script.pass(ms(50));
    let renewed = Credentials { access: "second".into(), ..alice() };
    script.core.refreshed(script.now, Ok(renewed));
    script.act();
    script.say(slow, unauthenticated());
    assert!(!script.core.is_stopped(), "nobody has seen the second one yet");
    script.welcome();
    assert_eq!(script.refreshes.len(), 1);
}

#[test]
fn a_token_is_renewed_before_it_expires() {
    let mut script = Script::new(2);
    let (id, _) = script.dialled.pop_front().expect("dialled");
    script.core.dialled(script.now, id);
    let welcome = frames::Welcome { node: 1, at_ms: 1_000_000 - 20_000, ..Default::default() };
    script.say(id, ServerFrame::Welcome(welcome));
    script.pass(ms(14_900));
    assert!(script.refreshes.is_empty());
    script.pass(ms(200));
    assert_eq!(script.refreshes.len(), 1, "a quarter of its twenty seconds is left");
    script.core.refreshed(script.now, Err(crate::CallError::Unavailable("not now".into())));
    script.pass(ms(1_100));
    assert_eq!(script.refreshes.len(), 2, "tried again");
    let problem = Problem { code: "stale_refresh".into(), ..Default::default() };
    let refused = crate::CallError::Refused { status: 401, problem };
    script.core.refreshed(script.now, Err(refused));
    assert!(script.core.is_stopped());
}

#[test]
fn a_link_that_outlives_its_tokens_does_not_cost_the_session() {
    let (mut script, link) = Script::connected(1);
    for turn in 2..=4 {
        script.pass(ms(1_000_000));
        assert_eq!(std::mem::take(&mut script.refreshes).len(), 1, "each is good for so long");
        let expires_at = Some(Timestamp(turn * 1_000_000));
        let renewed = Credentials { access: format!("access {turn}"), expires_at, ..alice() };
        script.core.refreshed(script.now, Ok(renewed));
        script.act();
    }
    // The machine sleeps for a day. No node has ever seen the last token.
    script.lose(link);
    let (id, _) = script.dialled.pop_front().expect("dialled again");
    script.core.dialled(script.now, id);
    script.say(id, unauthenticated());
    assert_eq!(script.refreshes.len(), 1, "it has expired like any other");
    assert!(!script.core.is_stopped());
}

#[test]
fn a_token_that_seems_to_have_expired_when_it_is_given_is_not_renewed_without_end() {
    let (mut script, _) = Script::connected(1);
    script.pass(ms(1_000_000));
    for _ in 0..3 {
        assert_eq!(std::mem::take(&mut script.refreshes).len(), 1);
        script.core.refreshed(script.now, Ok(alice()));
        script.pass(ms(4_900));
        assert!(script.refreshes.is_empty(), "a node whose clock is behind gave it");
        script.pass(ms(200));
    }
}

//! A node that is drained or stopped sends its clients elsewhere, and they go without noticing: three real processes, senders
//! that send all the while, and listeners that are handed everything once and in order.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::time::{Duration, Instant};

use crate::load::{Listeners, Load, judge};
use crate::nodes::Formed;
use crate::synod::{Home, call, eventually, status, stderr};
use client::Config;

/// How long a service manager waits before it kills.
const STOPS_WITHIN: Duration = Duration::from_secs(10);

/// Clients' links on a node now, if it answers.
fn links(formed: &Formed<'_>, node: usize) -> Option<u64> {
    status(formed.sites[node - 1].operations)["links"].as_u64()
}

#[test]
fn clients_of_a_drained_and_of_a_stopped_node_go_elsewhere_and_miss_and_repeat_nothing() {
    let home = Home::new();
    let mut formed = Formed::start(&home, 3);
    let ca = std::fs::read(&formed.ca).expect("the authority");
    let all: Vec<_> = formed.sites.iter().map(|site| site.client).collect();
    // Every client begins at the first node.
    let config = Config::new(all.clone(), ca.clone());
    let load = Load::begin(&config);
    let listeners = Listeners::begin(&load, &config);
    eventually("the first node has clients", || links(&formed, 1) > Some(0));

    formed.ask(&["node", "drain", "1"]);
    eventually("they are gone", || links(&formed, 1) == Some(0));
    eventually("they are elsewhere", || [2, 3].iter().any(|n| links(&formed, *n) > Some(0)));
    load.goes_on(100);
    formed.ask(&["node", "undrain", "1"]);
    load.goes_on(20);

    // As before a pod ends: by whoever has the node, and nobody has to take it back.
    let has_most = |node: &usize| links(&formed, *node);
    let here = [2, 3].into_iter().max_by_key(has_most).expect("two nodes");
    let site = &formed.sites[here - 1];
    let drained = home.run(&["node", "drain", "--config", site.file(), "--wait", "2m"]);
    assert!(drained.status.success(), "{}", stderr(&drained));
    assert!(stderr(&drained).contains("leads nothing and has no clients"), "{}", stderr(&drained));
    assert!(call(site.operations, "GET", "/readyz").contains("drained until it starts again"));
    assert_eq!(formed.look(&["nodes", &here.to_string()])["state"], "ready");

    let mut took = Vec::new();
    for node in [2, 3] {
        formed.sites[node - 1].terminate();
        let stopping = Instant::now();
        eventually("it stops in order", || formed.sites[node - 1].has_ended());
        took.push(stopping.elapsed());
        load.goes_on(60);
        formed.restart(node);
        load.goes_on(20);
    }
    // A machine that stands still for a moment delays one of them; clients that are not sent away would delay both.
    assert!(took.iter().any(|took| *took < STOPS_WITHIN), "{took:?}");
    let (runtime, said) = load.end();
    judge(&runtime, &said, &all, &ca);
    listeners.judge(&runtime, &said);
}

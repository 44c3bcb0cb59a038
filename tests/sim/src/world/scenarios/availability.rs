//! Scenarios in which real clients chat while one node is partially failed, or while no node works.

use super::{assert_passes, ensure, settings};
use crate::faults::Fault;
use crate::network::{MS, SECOND};
use crate::settings::Settings;
use crate::world::episodes::availability::PARTIAL_FAILURES;

fn cluster(nodes: usize) -> Settings {
    Settings { nodes, shards: 3, tick: 4 * MS, think_time: SECOND, ..settings() }
}

#[test]
fn clients_are_served_while_one_of_three_nodes_half_works() {
    for fault in PARTIAL_FAILURES {
        assert_passes(cluster(3), move |world| world.check_availability(fault));
    }
}

#[test]
fn clients_are_served_while_one_of_five_nodes_half_works() {
    for fault in PARTIAL_FAILURES.into_iter().take(3) {
        assert_passes(cluster(5), move |world| world.check_availability(fault));
    }
}

#[test]
fn clients_dial_less_than_once_a_second_in_a_total_outage() {
    assert_passes(cluster(3), |world| {
        world.start_sdk_clients()?;
        for node in 0..3 {
            world.set_network_fault(&Fault::Partition([node].into()), true);
        }
        world.chat_for(40 * SECOND);
        let dials = Vec::from_iter(world.sdk_clients.iter().map(|client| client.dials));
        world.notes.push(format!("dials in 40 s: {dials:?}"));
        ensure("clients try other nodes", dials.iter().all(|count| *count >= 4))?;
        ensure("clients back off", dials.iter().all(|count| *count < 40))?;
        world.network.heal();
        let is_served = |world: &super::World| world.check_messages_within(50 * SECOND);
        world.run_until(world.now + 10 * SECOND, |world| is_served(world).is_ok());
        is_served(world)
    });
}

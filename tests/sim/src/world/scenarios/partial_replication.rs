//! Scenarios with more nodes than replicas. Each scenario chooses for itself where the shards are
//! placed.

use chat::UserId;
use cluster_config::{GroupId, Slot};

use super::{Outcome, SHARD, TIMEOUT, assert_passes, direct, ensure, run_scenario, settings};
use crate::device::Device;
use crate::faults::Fault;
use crate::network::{SECOND, Time};
use crate::settings::Settings;
use crate::world::{Episode, World};

/// The duration of a fault that lasts until the script heals it.
const UNTIL_HEALED: Time = 100 * TIMEOUT;

fn five_nodes() -> Settings {
    Settings { nodes: 5, ..settings() }
}

impl World {
    /// Pauses automatic rebalancing, and moves all shards to the first three nodes.
    fn place_all_on_first_nodes(&mut self) -> Outcome {
        self.wait_for("rebalancing ends", |world| world.pending_placement_change().is_none())?;
        self.pause_rebalancing()?;
        let groups: Vec<GroupId> = self.cluster_config().shards.keys().copied().collect();
        groups.into_iter().try_for_each(|group| self.place(group, [0, 1, 2]))?;
        (3..self.servers.len()).try_for_each(|node| self.wait_for_deletion(node))
    }

    fn wait_for_deletion(&mut self, node: usize) -> Outcome {
        self.wait_for("the node deletes its replica", |world| world.leftovers(node).is_empty())
    }

    fn kill(&mut self, nodes: &[usize]) {
        self.inject(Fault::Kill { nodes: nodes.to_vec(), after: 0 }, UNTIL_HEALED);
    }

    fn restart(&mut self, node: usize) -> Outcome {
        self.heal();
        self.wait_for("the node restarts", |world| world.servers[node].is_ready())
    }

    /// Waits until both devices have sent, received and confirmed further messages.
    fn wait_for_messages(&mut self, what: &'static str) -> Outcome {
        let last = self.devices.iter().map(Device::acknowledged).max().unwrap_or(0);
        self.wait_for(what, |world| {
            world.devices.iter().all(|device| {
                let status = device.delivered_status(direct());
                device.acknowledged().min(device.received(direct())).min(status) > last + 20
            })
        })
    }

    fn connections(&self) -> Vec<Option<u64>> {
        self.devices.iter().map(Device::connection).collect()
    }

    /// Runs for `time`, and returns the names of the shard queries that `node` sent meanwhile.
    fn queries_during(&mut self, node: usize, time: Time) -> Vec<String> {
        self.network.intercept(node, None);
        self.run_for(time);
        let mut names = self.network.intercepted();
        names.retain(|name| self.servers[node].is_shard_query(name));
        names
    }
}

/// Checks that every episode can create the situation that it tests. In a random run, an episode
/// that cannot do so only adds a note to the report.
///
/// Replicas keep their events for other nodes for the default time here. So a node that an episode
/// cuts off finds no gap in those events when it returns.
#[test]
fn every_episode_takes_place() {
    let episodes: &[Episode] = &[
        Episode::MessageDuringConnect,
        Episode::RemovalDuringRead,
        Episode::KnownConversation,
        Episode::ResumeAfterFailedRead,
        Episode::GatewayCutOff,
        Episode::SourceStalls,
        Episode::SignOutInMinority,
        Episode::GatewayFallsSilent,
        Episode::SlowOtherShard,
        Episode::ShardUnreachable,
        Episode::HalvesOnOneNode,
        Episode::HomesChange,
    ];
    let report = run_scenario(Settings { shards: 2, episodes, ..five_nodes() }, |_| Ok(()));
    let has_passed =
        |episode: &Episode| report.notes.contains(&format!("episode {episode:?} passed"));
    assert!(!report.has_violations() && episodes.iter().all(has_passed), "{report}");
}

#[test]
fn a_shard_without_a_quorum_does_not_stop_connects_and_messages_in_other_shards() {
    assert_passes(Settings { nodes: 6, shards: 4, ..settings() }, |world| {
        world.place_all_on_first_nodes()?;
        let user = |name| UserId::parse(name).expect("a valid name").slot();
        let config = world.cluster_config();
        let used = [user("u0"), user("u1"), direct().slot()].map(|it| config.shard_of(Slot(it)));
        let unused = config.shards.keys().copied().find(|group| !used.contains(group));
        let unused = unused.ok_or("a shard has neither user nor their conversation")?;
        world.place(unused, [3, 4, 0])?;
        world.kill(&[3, 4]);
        world.run_for(10 * SECOND);
        // Connect through the two special nodes. Node 0 has the last running replica of the
        // `unused` shard, and node 5 has no shard at all.
        for nodes in [[0, 5], [5, 0]] {
            world.connect(0, nodes[0])?;
            world.connect(1, nodes[1])?;
            world.wait_for_messages("messages flow in the other shards")?;
        }
        let is_down = |node: usize| world.servers[node].incarnation().is_none();
        let is_stuck = world.is_placed_on(unused.0, 3) && world.is_placed_on(unused.0, 4);
        ensure("the shard had no quorum throughout", is_stuck && is_down(3) && is_down(4))
    });
}

#[test]
fn sends_and_receipts_in_a_known_conversation_make_no_shard_query() {
    /// The period in which queries are counted. It is long enough to include the periodic check of
    /// each session, which does need a query.
    const WINDOW: Time = 8 * SECOND;
    /// By how much the number of periodic session checks may differ between two windows.
    const PERIODIC_QUERIES_SLACK: usize = 6;
    const GATEWAY: usize = 4;
    // Avoid other sources of queries. Devices read history only once, and the event feed is not
    // read while queries are counted.
    let quiet = Settings { shards: 2, read_interval: 1 << 30, ..five_nodes() };
    assert_passes(quiet, |world| {
        world.place_all_on_first_nodes()?;
        world.feed.suspend_until(Time::MAX);
        world.connect(1, GATEWAY)?;
        world.devices[0].overrides.node = Some(GATEWAY);
        world.with_device(0, Device::disconnect);
        let connecting = world.queries_during(GATEWAY, 2 * SECOND);
        ensure("the queries of a connect are counted", !connecting.is_empty())?;
        world.wait_for_messages("the conversation becomes known")?;
        let connections = world.connections();
        let before = world.devices[0].acknowledged();
        let busy = world.queries_during(GATEWAY, WINDOW);
        let status = world.devices[0].delivered_status(direct());
        ensure("many messages are sent and confirmed", status > before + 100)?;
        world.workload_active = false;
        world.run_for(2 * SECOND);
        let idle = world.queries_during(GATEWAY, WINDOW);
        world.workload_active = true;
        world.feed.suspend_until(world.now);
        world.notes.push(format!("shard queries when idle: {idle:?}; when busy: {busy:?}"));
        ensure("the connections last", world.connections() == connections)?;
        ensure("messages add no queries", busy.len() <= idle.len() + PERIODIC_QUERIES_SLACK)
    });
}

#[test]
fn a_shard_returns_to_a_node_that_deleted_it_and_restarted() {
    let balance_after = std::time::Duration::from_millis(500);
    assert_passes(Settings { balance_after, ..five_nodes() }, |world| {
        let shard = GroupId(SHARD);
        world.place_all_on_first_nodes()?;
        world.connect(0, 2)?;
        world.connect(1, 4)?;
        // The shard is moved away from the node twice. The first time, the node learns of its
        // removal while it is running. The second time it is down, and learns of it only after a
        // restart.
        for is_down_during_move in [false, true] {
            world.wait_for_messages("messages flow before the move")?;
            ensure("the node has the shard", world.applied(2) > 0)?;
            if is_down_during_move {
                world.kill(&[2]);
            }
            world.place(shard, [0, 1, 3])?;
            if !is_down_during_move {
                world.wait_for_deletion(2)?;
                world.kill(&[2]);
            }
            world.restart(2)?;
            world.wait_for_deletion(2)?;
            world.wait_for_messages("the node serves its device without the shard")?;
            world.place(shard, [2, 0, 1])?;
            world.wait_for("the node leads the shard", |world| world.leads(2))?;
        }
        world.wait_for_messages("messages flow after the return")
    });
}

#[test]
fn connections_keep_receiving_when_the_source_of_their_node_is_killed() {
    assert_passes(five_nodes(), |world| {
        world.place_all_on_first_nodes()?;
        world.connect(0, 3)?;
        world.connect(1, 4)?;
        let connections = world.connections();
        // A node that does not hold a shard keeps polling the same replica until that replica
        // fails. Killing each replica in turn is therefore sure to hit the one in use.
        for replica in 0..3 {
            world.wait_for_messages("messages flow with all replicas")?;
            world.kill(&[replica]);
            world.wait_for_messages("messages flow without one replica")?;
            world.restart(replica)?;
            let target = (0..3).map(|node| world.applied(node)).max().unwrap_or(0);
            world.wait_for("the replica catches up", |world| world.applied(replica) >= target)?;
        }
        ensure("the connections last", world.connections() == connections)
    });
}

//! Scenarios in which tables are damaged after the logs have been purged, so that only another
//! replica has the rows.

use super::{Outcome, SHARD, assert_passes, ensure, run_scenario, settings};
use crate::faults::Fault;
use crate::network::{MS, SECOND};
use crate::settings::Settings;
use crate::tables::EngineSettings;
use crate::world::{Episode, World};

/// Returns the settings for a cluster of three nodes that is formed by joins, uses the shipped
/// engine and has frequent compaction rounds.
fn with_engine() -> Settings {
    let engine = EngineSettings {
        write_buffer_bytes: 16 << 10,
        file_bytes: 2 << 10,
        cache_bytes: 128 << 10,
        merge_steps: 4,
        erase_within_seconds: 10,
    };
    Settings { engine: Some(engine), forms_by_joins: true, think_time: 200 * MS, ..settings() }
}

impl World {
    /// Waits until every node has purged the entries that the first node has applied by now.
    fn wait_for_compaction_round(&mut self) -> Outcome {
        let applied = self.applied(0);
        self.wait_for("a compaction round purges the logs", |world| {
            let mut servers = world.servers.iter();
            servers.all(|it| it.purged_index(0) > 0 && it.purged_index(SHARD) > applied)
        })
    }
}

/// Regression test: a compaction round checked the free space of the host's real disk, so these
/// scenarios failed on a host with a full disk.
#[test]
fn a_compaction_round_waits_for_space_on_the_simulated_disk() {
    assert_passes(with_engine(), |world| {
        // This is enough free space to keep storing messages, but less than a compaction round
        // needs for the journal.
        world.servers[0].disk.set_free_bytes(64 << 20);
        let purged = world.servers[0].purged_index(SHARD);
        world.run_for(15 * SECOND);
        ensure("another node purges its log", world.servers[1].purged_index(SHARD) > purged)?;
        let has_waited = world.servers[0].purged_index(SHARD) == purged;
        ensure("the node that lacks space keeps its log", has_waited)?;
        world.servers[0].disk.set_full(false);
        world.wait_for_compaction_round()
    });
}

/// Regression test: the node that created the cluster knew its peers only from its tables. After
/// losing the tables, it refused all peers.
#[test]
fn the_first_node_finds_its_peers_after_losing_its_tables() {
    assert_passes(with_engine(), |world| {
        world.wait_for_compaction_round()?;
        world.inject(Fault::LostTables(0), SECOND);
        world.wait_for("the node serves again", |world| world.servers[0].is_ready())
    });
}

/// Regression test: a node with outdated tables exited at every start, because its log began at a
/// later index than the one that its tables had applied.
#[test]
fn a_node_with_older_tables_fetches_what_it_lacks() {
    assert_passes(with_engine(), |world| {
        world.wait_for_compaction_round()?;
        world.inject(Fault::OlderTables(1), 100 * SECOND);
        world.wait_for_compaction_round()?;
        world.heal();
        world.wait_for("the node serves again", |world| world.servers[1].is_ready())
    });
}

/// Regression test: when all replicas were damaged, every node discarded its tables.
///
/// This test plays the episode for that situation, and requires it to pass. In a random run, the
/// episode is merely skipped with a note if it finds no suitable bits to flip.
#[test]
fn replicas_that_are_all_damaged_repair_each_other() {
    let report = run_scenario(
        Settings { users: 4, devices: 4, text_bytes: 200, ..with_engine() },
        World::wait_for_compaction_round,
    );
    let passed = format!("episode {:?} passed", Episode::EveryReplicaDamaged);
    assert!(!report.has_violations() && report.notes.contains(&passed), "{report}");
}

/// Regression test: a follower was sent a snapshot of only the key ranges that differed. It dropped
/// the list of those ranges when the second part arrived, and so kept rows that the leader had
/// deleted.
#[test]
fn a_follower_that_gets_only_the_differing_ranges_deletes_rows_too() {
    let busy =
        Settings { snapshot_entries: 20, keep_entries: 0, think_time: 20 * MS, ..with_engine() };
    assert_passes(Settings { users: 3, devices: 3, changes_messages: true, ..busy }, |world| {
        let (leader, follower) = world.leader_and_follower()?;
        world.run_for(SECOND);
        world.inject(Fault::Partition([follower].into()), 100 * SECOND);
        let is_left_behind = |world: &World| {
            world.servers[leader].purged_index(SHARD) > world.applied(follower) + 20
        };
        world.wait_for("the leader purges what the follower lacks", is_left_behind)?;
        world.heal();
        Ok(())
    });
}

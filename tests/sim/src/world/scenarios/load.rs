//! Scenarios in which the only shard is under sustained load, and the nodes have idle threads.

use super::{assert_passes, ensure, settings};
use crate::network::{MS, SECOND, Time};
use crate::settings::Settings;

/// How long the load is applied. The cluster treats load as sustained after one minute. The rest of
/// this time is for reporting the load and splitting the shard.
const LOAD_TIME: Time = 85 * SECOND;

fn busy(users: usize) -> Settings {
    let tick = 8 * MS;
    let think_time = 500 * MS;
    Settings { users, devices: users, tick, think_time, splits_by_load: true, ..settings() }
}

#[test]
fn a_shard_that_is_busy_in_many_conversations_is_split() {
    assert_passes(busy(5), |world| {
        let start = world.now;
        let is_split =
            world.run_until(start + LOAD_TIME, |world| world.cluster_config().shards.len() == 2);
        ensure("the shard is split", is_split)?;
        ensure("the load has lasted", world.now > start + 50 * SECOND)
    });
}

#[test]
fn a_shard_with_one_busy_conversation_is_not_split() {
    assert_passes(busy(2), |world| {
        world.run_for(LOAD_TIME);
        let sent = world.devices.iter().map(|device| device.acknowledged()).min();
        ensure("each user has kept the shard busy", sent > Some(LOAD_TIME / SECOND))?;
        ensure("the shard is not split", world.cluster_config().shard_groups().count() == 1)
    });
}

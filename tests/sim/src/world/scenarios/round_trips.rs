//! Counts the round trips of requests on a network where every message takes the same long time.

use proto::frames::send::To;

use super::{World, assert_passes, ensure, settings};
use crate::network::{LatencyRange, MS, SECOND, Time};
use crate::settings::Settings;
use crate::world::script::Outcome;

const ROUND_TRIP: Time = 100 * MS;
const CLIENTS: usize = 4;
/// The time allowed for a request: three round trips, plus a margin for fsyncs and the simulator's
/// steps.
///
/// The round trips are from the client to its node, from that node to the leader, and from the
/// leader to a quorum.
const TIME_MAX: Time = 3 * ROUND_TRIP + ROUND_TRIP * 4 / 10;

impl World {
    /// Starts a request for each probe, a fifth of a round trip apart, and checks how long each takes.
    fn check_staggered<T: Copy>(
        &mut self,
        what: &'static str,
        start: impl Fn(&mut Self, usize) -> T,
        is_done: impl Fn(&Self, usize, T) -> bool,
    ) -> Outcome {
        let mut requests = Vec::new();
        for probe in 0..CLIENTS {
            requests.push((self.now, start(self, probe)));
            self.run_for(ROUND_TRIP / 5);
        }
        requests.into_iter().enumerate().try_for_each(|(probe, (at, request))| {
            ensure(what, self.run_until(at + TIME_MAX, |world| is_done(world, probe, request)))
        })
    }
}

#[test]
fn concurrent_sends_lists_and_connects_take_one_round_to_a_quorum() {
    let delays = LatencyRange { min: ROUND_TRIP / 2, max: ROUND_TRIP / 2 };
    assert_passes(Settings { shards: 2, delays, think_time: 5 * SECOND, ..settings() }, |world| {
        let to = |probe: usize| To::Receiver(format!("far{}", (probe + 1) % CLIENTS));
        (0..CLIENTS).try_for_each(|probe| world.add_probe(&format!("far{probe}"), 2).map(drop))?;
        for probe in 0..CLIENTS {
            world.connect_probe(probe, 2)?;
            world.store_message(probe, &to(probe))?;
        }
        world.check_staggered(
            "a send waits for no other",
            |world, probe| world.probes[probe].send_message(to(probe), "timed"),
            |world, probe, tag| world.probes[probe].send_result(tag).is_some(),
        )?;
        (0..CLIENTS).try_for_each(|probe| {
            world.request_until_done(probe, 2, "GET", "/v1/conversations", "")
        })?;
        world.check_staggered(
            "a list needs one read round",
            |world, probe| world.probes[probe].request(2, "GET", "/v1/conversations", ""),
            |world, probe, ()| world.probes[probe].status == Some(200),
        )?;
        world.check_staggered(
            "a connection needs one read round",
            |world, probe| world.probes[probe].connect(2),
            |world, probe, ()| world.probes[probe].has_caught_up(),
        )
    });
}

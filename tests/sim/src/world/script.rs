//! The steps that scripts are made of. Each runs the world until the step has happened, and fails
//! if it does not happen in time.

use chat::UserId;
use cluster_config::{Command, GroupId, Setting};
use proto::frames;

use super::World;
use super::placement::node_id;
use crate::network::{MS, SECOND, Time};
use crate::probe::Probe;

/// How long a script waits for a condition, in virtual time.
pub(super) const TIMEOUT: Time = 30 * SECOND;
/// The most attempts that a probe makes for a request that fails temporarily.
const ATTEMPTS_MAX: usize = 20;
const RETRY_INTERVAL: Time = 250 * MS;

/// `Err` names the step of a script that did not happen.
pub(super) type Outcome<T = ()> = Result<T, &'static str>;

pub(super) fn ensure(what: &'static str, condition: bool) -> Outcome {
    if condition { Ok(()) } else { Err(what) }
}

pub(super) fn user_id(name: &str) -> UserId {
    UserId::parse(name).expect("a valid name")
}

impl World {
    pub(super) fn wait_for(
        &mut self,
        what: &'static str,
        condition: impl Fn(&Self) -> bool,
    ) -> Outcome {
        ensure(what, self.run_until(self.now + TIMEOUT, condition))
    }

    /// Repeats a proposal once a second until `is_done` holds.
    pub(super) fn propose_until(
        &mut self,
        what: &'static str,
        propose: impl Fn(&Self) -> bool,
        is_done: impl Fn(&Self) -> bool,
    ) -> Outcome {
        let deadline = self.now + TIMEOUT;
        while !is_done(self) && self.now < deadline {
            propose(self);
            self.run_until(self.now + SECOND, &is_done);
        }
        ensure(what, is_done(self))
    }

    /// Moves a shard to these nodes. The first of them is meant to become its leader.
    pub(super) fn place(&mut self, group: GroupId, nodes: [usize; 3]) -> Outcome {
        let to = nodes.map(node_id);
        self.propose_until(
            "the shard moves",
            |world| world.propose_move(group, to.to_vec()),
            |world| {
                let config = world.cluster_config();
                config.replicas(group) == to && config.move_target(group).is_none()
            },
        )
    }

    pub(super) fn pause_rebalancing(&mut self) -> Outcome {
        self.propose_until(
            "rebalancing is paused",
            |world| world.propose(&Command::ChangeSetting(Setting::Rebalance(false))),
            |world| !world.cluster_config().settings.rebalance,
        )
    }

    /// Signs in a new device of `user` at `node`. Returns its index in `probes`.
    pub(super) fn add_probe(&mut self, user: &str, node: usize) -> Outcome<usize> {
        let probe = self.probes.len();
        self.probes.push(Probe::new(probe, user_id(user), self.network.clone()));
        for _ in 0..ATTEMPTS_MAX {
            self.probes[probe].sign_in(node);
            if self.run_until(self.now + 4 * SECOND, |world| world.probes[probe].token.is_some()) {
                return Ok(probe);
            }
        }
        Err("a probe signs in")
    }

    pub(super) fn connect_probe(&mut self, probe: usize, node: usize) -> Outcome {
        self.probes[probe].connect(node);
        self.wait_for("a connection catches up", |world| world.probes[probe].has_caught_up())
    }

    /// Sends a message until it is stored, and returns its seq.
    pub(super) fn store_message(&mut self, probe: usize, to: &frames::send::To) -> Outcome<u64> {
        let message_id = format!("m{}", self.now);
        for _ in 0..ATTEMPTS_MAX {
            let tag = self.probes[probe].send_message(to.clone(), &message_id);
            let is_answered = |world: &Self| world.probes[probe].send_result(tag).is_some();
            self.wait_for("a send is answered", is_answered)?;
            if let Some(frames::sent::Result::Stored(it)) = self.probes[probe].send_result(tag) {
                return Ok(it.seq);
            }
            self.run_for(RETRY_INTERVAL);
        }
        Err("a message is stored")
    }

    /// Repeats a REST request until it succeeds, or until a conflict response shows that an earlier
    /// attempt has already taken effect.
    pub(super) fn request_until_done(
        &mut self,
        probe: usize,
        node: usize,
        method: &'static str,
        path: &str,
        body: &str,
    ) -> Outcome {
        for attempt in 0..ATTEMPTS_MAX {
            self.probes[probe].request(node, method, path, body);
            self.wait_for("a request is answered", |world| world.probes[probe].status.is_some())?;
            match self.probes[probe].status {
                Some(200..300) => return Ok(()),
                Some(409) if attempt > 0 => return Ok(()),
                _ => self.run_for(RETRY_INTERVAL),
            }
        }
        Err("a REST request succeeds")
    }
}

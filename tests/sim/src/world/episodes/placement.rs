//! Episodes that move shards. They pause automatic rebalancing for the rest of the run.

use cluster_config::{Command, GroupId, Slot};

use super::{DETECTION_TIME, Failure, Fixture, Verdict};
use crate::world::World;
use crate::world::script::{Outcome, ensure};

impl World {
    /// A shard is split in two. One node then becomes a replica of the new half, and after that of
    /// the old half.
    ///
    /// At the start of its log, the old half still owns the slots of both halves. The node
    /// therefore cannot replay that log from the start, and must join the old half from a snapshot.
    pub(super) fn halves_on_one_node(&mut self, fixture: &Fixture) -> Verdict {
        let &Fixture { shard: parent, leader, gateway, receiver, direct, .. } = fixture;
        self.send_direct(fixture)?;
        self.connect_probe(receiver, gateway)?;
        self.pause_rebalancing()?;
        let child = self.split_in_half(parent)?;
        for group in [child, parent] {
            let violation = "placement: unfinished: a half of a split shard does not move";
            let moved = self.place(group, [leader, fixture.followers[0], gateway]);
            moved.map_err(|_| Failure::Violation(violation))?;
        }
        let seq = self.send_direct(fixture)?;
        let violation = "delivery: unseen: a message is missing after its shard moved";
        self.expect(receiver, violation, |probe| probe.has_received(direct, seq))
    }

    /// Splits a shard, and returns the new one.
    pub(super) fn split_in_half(&mut self, parent: GroupId) -> Outcome<GroupId> {
        let slots = self.cluster_config().shards[&parent].slots.clone();
        let middle = slots.start + (slots.end - slots.start) / 2;
        let split = |world: &Self| {
            let slots = middle..slots.end;
            let if_epoch = world.cluster_config().epoch;
            world.propose(&Command::SplitShard { group: parent, slots, if_epoch })
        };
        let is_split = |world: &Self| {
            let config = world.cluster_config();
            config.shard_of(Slot(middle)) != parent && config.shards[&parent].splitting.is_none()
        };
        self.propose_until("the shard is split", split, is_split)?;
        Ok(self.cluster_config().shard_of(Slot(middle)))
    }

    /// The gateway cannot reach any replica of a chat group's shard.
    ///
    /// Meanwhile a member's connection must still serve their other conversation, and it must
    /// deliver the group's messages when the shard returns.
    pub(super) fn shard_unreachable(&mut self, fixture: &Fixture) -> Verdict {
        let &Fixture { shard, leader, gateway, receiver, direct, .. } = fixture;
        let other = self.cluster_config().shards.keys().copied().find(|id| *id != shard);
        let other = other.ok_or("there are two shards")?;
        let spare = self.nodes_without(shard).into_iter().find(|node| *node != gateway);
        // The other shard is placed on these three nodes, which are then cut off from the gateway.
        // The second follower is not among them, so the gateway can still reach the fixture's
        // shard.
        let unreachable = [leader, fixture.followers[0], spare.ok_or("five nodes run")?];
        self.pause_rebalancing()?;
        self.place(other, unreachable)?;
        self.run_for(DETECTION_TIME);
        let group = self.create_group(fixture, other)?;
        let in_group = self.store_message(fixture.sender, &group.to)?;
        self.send_direct(fixture)?;

        self.cut_gateway_from(fixture, &unreachable);
        self.probes[receiver].connect(gateway);
        self.wait_for("the gateway accepts a client", |it| it.probes[receiver].is_welcomed())?;
        let violation = "isolation: an unreachable shard keeps a connection from catching up";
        self.expect(receiver, violation, |probe| probe.has_caught_up())?;
        let seq = self.send_direct(fixture)?;
        let violation = "isolation: an unreachable shard stops the messages of another";
        self.expect(receiver, violation, |probe| probe.has_received(direct, seq))?;
        let is_missing = !self.probes[receiver].has_received(group.id, in_group);
        ensure("the gateway cannot read the group", is_missing)?;

        self.network.heal();
        let violation = "delivery: unseen: a message is missing after its shard has returned";
        self.expect(receiver, violation, |probe| probe.has_received(group.id, in_group))
    }
}

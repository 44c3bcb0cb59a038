//! Episodes about the directory that tracks where users are connected, and about connections that
//! open without waiting for every shard.

use cluster_config::Slot;

use super::{DETECTION_TIME, Fixture, Verdict, check};
use crate::faults::Fault;
use crate::network::{Delay, MS, SECOND, Time};
use crate::probe::Probe;
use crate::world::World;
use crate::world::script::{Outcome, ensure};

/// A user is shown as offline this long after their last sign of life (`docs/reference/protocol.md`).
const OFFLINE_WITHIN: Time = 6 * SECOND;
/// Long enough for every node to give up on a node that has gone silent, or for a handover to
/// complete.
const LONG_FAULT: Time = 5 * SECOND;

impl World {
    /// The receiver watches the sender's presence. The sender stays connected while their shard
    /// changes its leader, loses a replica for a while, splits and moves. The sender must never
    /// appear offline.
    pub(super) fn homes_change(&mut self, fixture: &Fixture) -> Verdict {
        let &Fixture { shard, leader, followers, gateway, sender, receiver, direct, .. } = fixture;
        let spare = self.nodes_without(shard).into_iter().find(|node| *node != gateway);
        let spare = spare.ok_or("five nodes run")?;
        self.pause_rebalancing()?;
        self.watch_sender(fixture, spare, gateway)?;

        self.place(shard, [followers[0], followers[1], leader])?;
        // The gateway gets the sender's presence from one replica of the sender's shard. Cut off
        // each replica in turn, so that at some point the one that the gateway uses is cut off.
        for home in [leader, followers[0], followers[1]] {
            self.set_network_fault(&Fault::Partition([home].into()), true);
            self.run_for(LONG_FAULT);
            self.network.heal();
            self.run_for(DETECTION_TIME + SECOND);
        }
        self.split_in_half(shard)?;
        let half = self.cluster_config().shard_of(Slot(self.probes[sender].user.slot()));
        self.place(half, [gateway, spare, leader])?;
        self.run_for(LONG_FAULT);
        let are_open = [sender, receiver].iter().all(|probe| !self.probes[*probe].is_closed());
        ensure("both connections stay open", are_open)?;
        let is_steady = self.probes[receiver].presence_updates() == [true];
        check("presence: blink: a connected user is shown as offline", is_steady)?;

        // Skip this check in runs in which a connection's mailbox (its queue of notifications)
        // holds only one entry. Such a mailbox reserves that entry for messages, and drops every
        // typing indicator.
        if self.settings.mailboxes.is_none_or(|it| it.hints_max > 1) {
            self.probes[receiver].start_typing(direct);
            let violation = "presence: a typing indicator does not arrive";
            self.expect(sender, violation, Probe::has_seen_typing)?;
        }
        self.probes[sender].disconnect();
        self.expect_presence(receiver, false)
    }

    /// The node that the sender is connected to is cut off. The sender must be shown as offline in
    /// time, and as online again once the node is back and they have reconnected.
    pub(super) fn gateway_falls_silent(&mut self, fixture: &Fixture) -> Verdict {
        let &Fixture { leader, gateway, sender, receiver, .. } = fixture;
        self.watch_sender(fixture, gateway, leader)?;
        self.set_network_fault(&Fault::Partition([gateway].into()), true);
        self.expect_presence(receiver, false)?;
        self.network.heal();
        self.run_for(DETECTION_TIME);
        self.connect_probe(sender, gateway)?;
        self.expect_presence(receiver, true)
    }

    /// A user connects to a gateway. The replica that the gateway polls for another shard learns of
    /// the new connection late. Meanwhile a message for the user is stored in that shard.
    ///
    /// The connection must open at once, and must still get the message.
    pub(super) fn slow_other_shard(&mut self, fixture: &Fixture) -> Verdict {
        let &Fixture { shard, leader, gateway, receiver, .. } = fixture;
        let remote = self.cluster_config().shards.keys().copied();
        let remote = Vec::from_iter(remote.filter(|id| !self.is_placed_on(id.0, leader)));
        let other = match remote.first() {
            Some(other) => *other,
            None => {
                let other = self.cluster_config().shards.keys().copied().find(|id| *id != shard);
                let other = other.ok_or("there are two shards")?;
                self.pause_rebalancing()?;
                self.place(other, [gateway, fixture.followers[0], fixture.followers[1]])?;
                other
            }
        };
        let group = self.create_group(fixture, other)?;
        // Send one message in advance, so that the message under test is not the conversation's
        // first. A first message changes the user's conversation list. That alone would make the
        // session read the conversation, and would hide a bug.
        self.store_message(fixture.sender, &group.to)?;
        self.run_for(DETECTION_TIME + SECOND);

        let until = self.now + 850 * MS;
        let delay = Delay { request_until: until, ..Delay::default() };
        self.network.intercept(leader, Some(("poll_remote_events", delay)));
        self.probes[receiver].connect(leader);
        let has_opened = self.run_until(until, |world| world.probes[receiver].has_caught_up());
        let seq = self.store_message(fixture.sender, &group.to)?;
        let violation = "delivery: unseen: a message that was stored during a connect is missing";
        self.expect(receiver, violation, |probe| probe.has_received(group.id, seq))?;
        check("isolation: a connection waits for the events of another shard", has_opened)
    }

    /// Connects the sender and the receiver to these nodes, and waits until the receiver sees that
    /// the sender is online.
    fn watch_sender(&mut self, fixture: &Fixture, sender_at: usize, receiver_at: usize) -> Outcome {
        let &Fixture { sender, receiver, .. } = fixture;
        self.send_direct(fixture)?;
        self.connect_probe(sender, sender_at)?;
        self.connect_probe(receiver, receiver_at)?;
        let user = self.probes[sender].user.clone();
        self.probes[receiver].watch(&user);
        self.wait_for("the sender is online", |it| it.probes[receiver].presence_updates() == [true])
    }

    fn expect_presence(&mut self, watcher: usize, is_online: bool) -> Verdict {
        let is_shown = |it: &Self| it.probes[watcher].presence_updates().last() == Some(&is_online);
        let is_in_time = self.run_until(self.now + OFFLINE_WITHIN, is_shown);
        ensure("the watcher stays connected", !self.probes[watcher].is_closed())?;
        check("presence: stale-watch: a watcher is not told of a change within 6 s", is_in_time)
    }
}

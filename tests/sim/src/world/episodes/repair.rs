//! The episode in which every replica of a shard is damaged, each in different rows. Every row is
//! still intact on some replica, so the replicas must repair each other.

use bytes::Bytes;
use chat::{ConversationId, Message, Seq};
use cluster_config::{GroupId, Slot};
use proto::frames::send::To;
use store::KeyRange;

use super::{Failure, Verdict, check};
use crate::rng::SeededRng;
use crate::server::{CrashKind, Server};
use crate::tables::FileBit;
use crate::world::World;
use crate::world::script::{Outcome, ensure, user_id};

/// How many random bits of a node's table files are tried, to find one whose flip damages suitable
/// rows.
const TRIALS_MAX: usize = 30;
/// More messages than any conversation of a run has.
const MESSAGES_MAX: usize = 1 << 20;

impl World {
    /// A bit flips on every replica of a shard, damaging different rows on each. In half of the
    /// runs the replicas then restart. They must repair each other, lose no message, and store new
    /// ones.
    pub(super) fn every_replica_damaged(&mut self) -> Verdict {
        let are_ready = |world: &Self| world.servers.iter().all(Server::is_ready);
        ensure("all nodes run", are_ready(self))?;
        self.wait_for("the replicas settle", Self::replicas_are_settled)?;
        let shard = self.shard_with_most_rows();
        let replicas = self.replicas_of(shard);
        let messages = self.messages_in(shard, replicas[0]).ok_or("the messages are readable")?;

        for (node, bit) in self.find_bits_in_different_rows(shard)? {
            let flipped = self.servers[node].tables.engine().and_then(|engine| engine.flip(&bit));
            self.note_table_damage(node, &flipped.ok_or("the bit flips")?);
        }
        // Do not restart the replicas if a fault has damaged a journal, because that node might not
        // start again.
        let restarts = SeededRng::new(self.settings.seed, "restart after damage").chance(500);
        if restarts && !self.monitor.has_damage() {
            self.crash_nodes(&replicas, 0, self.now, |_| CrashKind::Kill);
            let restarted = self.wait_for("repair: a damaged node does not serve", are_ready);
            restarted.map_err(Failure::Violation)?;
        }

        check("repair: the damage remains", self.check_tables_are_repaired())?;
        let stored = self.store_message_in(shard, replicas[0]);
        check("repair: the shard stores no new message", stored.is_ok())?;
        for &node in &replicas {
            let is_unchanged = self.messages_in(shard, node).as_ref() == Some(&messages);
            check("repair: a replica's messages have changed", is_unchanged)?;
        }
        self.check_replicas_are_equal(shard)
    }

    fn shard_with_most_rows(&self) -> GroupId {
        let shards = self.cluster_config().shards.keys().copied();
        let rows = |shard: &GroupId| self.rows_of(*shard, self.replicas_of(*shard)[0]);
        shards.max_by_key(|shard| rows(shard).map(|rows| rows.len())).expect("there is a shard")
    }

    fn rows_of(&self, shard: GroupId, node: usize) -> Option<Vec<(Bytes, Bytes)>> {
        self.servers[node].view()?.group_rows(shard.0).ok()
    }

    /// Returns the messages that the run's devices have stored in `shard`, as `node` has them.
    fn messages_in(&self, shard: GroupId, node: usize) -> Option<Vec<Vec<Message>>> {
        let view = self.servers[node].view()?;
        let mut ids = self.conversations();
        ids.retain(|id| self.cluster_config().shard_of(Slot(id.slot())) == shard);
        ids.into_iter().map(|id| view.messages(id, Seq(0), MESSAGES_MAX).ok()).collect()
    }

    /// Finds one bit on each replica whose flip makes some rows of `shard` unreadable. No two of
    /// these bits damage the same row.
    fn find_bits_in_different_rows(
        &mut self,
        shard: GroupId,
    ) -> Result<Vec<(usize, FileBit)>, Failure> {
        let slots = &self.cluster_config().shards[&shard].slots;
        let keys = [KeyRange::from(proto::keys::slot_range(slots.start, slots.end))];
        let mut bits = Vec::new();
        let mut taken = Vec::new();
        for node in self.replicas_of(shard) {
            ensure("the tables are flushed", self.servers[node].flush_tables())?;
            let engine = self.servers[node].tables.engine().ok_or("the tables have files")?;
            let mut trials = (0..TRIALS_MAX).filter_map(|_| engine.try_flip());
            let trial = trials.find(|it| overlap(&it.lost, &keys) && !overlap(&it.lost, &taken));
            let trial = trial.ok_or("the shard has a block for each replica")?;
            check("tables: lost-readable: a read of lost rows succeeds", !trial.reads_lost_rows)?;
            bits.push((node, trial.bit));
            taken.extend(trial.lost);
        }
        Ok(bits)
    }

    fn store_message_in(&mut self, shard: GroupId, node: usize) -> Outcome<u64> {
        let direct = |name: &str| ConversationId::direct(&user_id("mender"), &user_id(name));
        let receiver = self.find_name("r", shard, |name| vec![direct(name).slot()])?;
        let sender = self.add_probe("mender", node)?;
        self.add_probe(&receiver, node)?;
        self.connect_probe(sender, node)?;
        self.store_message(sender, &To::Receiver(receiver))
    }

    /// Waits until all replicas of `shard` have applied the same entries, and compares their rows.
    fn check_replicas_are_equal(&mut self, shard: GroupId) -> Verdict {
        let replicas = self.replicas_of(shard);
        let are_level = |world: &Self| {
            let position =
                |node: usize| world.servers[node].view()?.stored_position(shard.0).ok()?;
            replicas.iter().all(|node| position(*node) == position(replicas[0]))
        };
        self.wait_for("repair: a replica stays behind", are_level).map_err(Failure::Violation)?;
        let first = self.rows_of(shard, replicas[0]);
        let are_equal = replicas[1..].iter().all(|node| self.rows_of(shard, *node) == first);
        check("repair: the replicas differ", first.is_some() && are_equal)
    }
}

fn overlap(ranges: &[KeyRange], others: &[KeyRange]) -> bool {
    ranges.iter().any(|range| others.iter().any(|other| range.overlaps(other)))
}

//! The final read of a run: reads every replica directly, bypassing sessions, and records its state
//! for the checkers.

use std::collections::BTreeMap;

use chat::{Chain, ConversationId, GroupId, Message, Seq, UserId};
use checkers::OpValue;

use super::World;
use super::changes::FinalChanges;
use super::epochs::{CHANGES_MAX, EpochChecker};
use crate::device::user_name;
use crate::server::ServerState;
use crate::trace::hash;

/// The first observer id for the final cursor reads, above all other observers.
const OBSERVER_ID_BASE: u32 = 1 << 31;
const PAGE_MESSAGES: usize = 1000;

impl World {
    /// Reads every conversation and the digest of every shard from each node that holds a replica
    /// of it.
    pub(super) fn read_all_replicas(&mut self) {
        let mut digests: BTreeMap<(u32, u64), (usize, u64)> = BTreeMap::new();
        for index in 0..self.servers.len() {
            if self.servers[index].state != ServerState::Up {
                continue;
            }
            for id in self.conversations() {
                if self.holders_of(id.slot()).contains(&index) {
                    self.read_conversation(index, id);
                }
            }
            self.check_shard_digests(index, &mut digests);
        }
    }

    pub(super) fn conversations(&self) -> Vec<ConversationId> {
        let user = |index| UserId::parse(&user_name(index)).expect("a valid name");
        let users = self.settings.users;
        let pairs = (0..users).flat_map(|one| (one + 1..users).map(move |other| (one, other)));
        let direct = pairs.map(|(one, other)| ConversationId::direct(&user(one), &user(other)));
        let groups = (0..self.settings.groups).map(|group| {
            ConversationId::group(&GroupId::parse(&format!("g{group}")).expect("a valid name"))
        });
        direct.chain(groups).collect()
    }

    fn read_conversation(&mut self, index: usize, id: ConversationId) {
        let Some(view) = self.servers[index].view().cloned() else { return };
        let mut entries = Vec::new();
        let mut after = Seq(0);
        let mut chain = Chain::default();
        let conv = self.run_log.conversation_ref(id);
        let replica = u8::try_from(index + 1).expect("the node id fits in u8");
        let changes = view.changes(id, CHANGES_MAX).unwrap_or_default();
        let mut epoch_checker = EpochChecker::new(&changes);
        let patches = view.patches(id).unwrap_or_default();
        let mut final_changes = FinalChanges::new(conv, replica, &changes, patches);
        loop {
            match view.messages(id, after, PAGE_MESSAGES) {
                Ok(messages) => {
                    self.check_chain(index, &mut chain, &messages);
                    messages.iter().for_each(|message| epoch_checker.check_message(message));
                    messages.iter().for_each(|message| final_changes.observe_message(message));
                    entries.extend(
                        messages.iter().map(|message| self.run_log.entry_from_message(message)),
                    );
                    match messages.last() {
                        Some(last) if messages.len() == PAGE_MESSAGES => after = last.seq,
                        _ => break,
                    }
                }
                Err(error) => {
                    self.run_log.record_violation(
                        self.now,
                        format!("cannot read replica {}: {error}", index + 1),
                    );
                    return;
                }
            }
        }
        self.finish_epoch_check(index, id, epoch_checker);
        let chain = entries.last().map_or(0, |entry| entry.chain);
        self.run_log.observe(self.now, index, OpValue::FinalRead { conv, replica, entries, chain });
        final_changes
            .observations
            .into_iter()
            .for_each(|op| self.run_log.observe(self.now, index, op));
        let cursors = view.cursors(id).unwrap_or_default();
        for (device, cursor) in cursors {
            let device_ref = self.run_log.device_ref(cursor.user.as_str(), device.0);
            let delivered = cursor.delivered.0;
            let read = cursor.read.0;
            let op = OpValue::Cursor { conv, device: device_ref, delivered, read, is_final: true };
            self.run_log.observe_as(self.now, OBSERVER_ID_BASE + u32::from(replica), index, op);
        }
    }

    /// Recomputes the hash chain from the messages and compares it with the stored one.
    fn check_chain(&mut self, index: usize, chain: &mut Chain, messages: &[Message]) {
        for message in messages {
            *chain = chain.extend(message);
            if *chain != message.chain {
                let seq = message.seq.0;
                let conversation = message.conversation;
                let violation = format!(
                    "chain: replica {} has a wrong chain value at seq {seq} of {conversation}",
                    index + 1
                );
                self.run_log.record_violation(self.now, violation);
                *chain = message.chain;
            }
        }
    }

    /// Checks that replicas with the same applied index have the same rows.
    fn check_shard_digests(
        &mut self,
        index: usize,
        digests: &mut BTreeMap<(u32, u64), (usize, u64)>,
    ) {
        let Some(view) = self.servers[index].view().cloned() else { return };
        let mut groups = view.groups();
        groups.retain(|group| group.group != 0 && self.is_placed_on(group.group, index));
        for group in groups {
            let Some(applied) = group.applied_index else { continue };
            let rows = match view.group_rows(group.group) {
                Ok(rows) => rows,
                Err(error) => {
                    self.run_log.record_violation(
                        self.now,
                        format!("cannot read replica {}: {error}", index + 1),
                    );
                    continue;
                }
            };
            let digest = rows.iter().fold(0u64, |digest, (key, value)| {
                digest.rotate_left(7) ^ hash(key).wrapping_mul(31).wrapping_add(hash(value))
            });
            let replica = u8::try_from(index + 1).expect("the node id fits in u8");
            let shard = group.group;
            self.run_log.observe(
                self.now,
                index,
                OpValue::Digest { replica, shard, index: applied, digest },
            );
            let (other, known) = *digests.entry((shard, applied)).or_insert((index, digest));
            if known != digest {
                let violation = format!(
                    "replicas {} and {} of shard {shard} differ at index {applied}",
                    other + 1,
                    index + 1
                );
                self.run_log.record_violation(self.now, violation);
            }
        }
    }
}

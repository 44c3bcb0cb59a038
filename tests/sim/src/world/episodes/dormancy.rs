//! The episode about dormant conversations: idle conversations that a new connection does not look
//! up if the user's conversation list is long (`docs/design/inbox.md`).
//!
//! Messages that a device missed in such a conversation must still be delivered.

use chat::ConversationId;
use cluster_config::Slot;
use proto::frames::send::To;
use serde_json::json;

use super::Verdict;
use crate::network::{MS, SECOND, Time};
use crate::server::{CrashKind, Server};
use crate::world::World;
use crate::world::script::{Outcome, ensure, user_id};

/// A new connection always checks this many of the user's most recent conversations, regardless of
/// what the indexes of the conversation list contain.
const RECENT_CONVERSATIONS: usize = 64;
/// Long enough for an entry to become dormant: longer than the idle time in any run that shortens
/// it, plus one pass of the worker.
const UNTIL_DORMANT: Time = 4 * SECOND;

impl World {
    /// An old conversation gets a message while a device is offline. This happens twice.
    ///
    /// After the first message, the conversation's list entry becomes dormant. The second message
    /// wakes the entry, just before all replicas of the conversation restart.
    pub(super) fn old_conversation(&mut self) -> Verdict {
        let are_ready = |world: &Self| world.servers.iter().all(Server::is_ready);
        ensure("all nodes run", are_ready(self))?;
        self.wait_for("the replicas settle", Self::replicas_are_settled)?;
        let direct = ConversationId::direct(&user_id("customer"), &user_id("agent"));
        let replicas = self.replicas_of(self.cluster_config().shard_of(Slot(direct.slot())));
        let node = replicas[0];
        let sender = self.add_probe("customer", node)?;
        // Give the user a second device. If the receiver were the user's only device, the node
        // would also send it every message that no device has received, which could hide the bug
        // that this episode looks for.
        self.add_probe("agent", node)?;
        let receiver = self.add_probe("agent", node)?;
        let to = To::Receiver("agent".to_owned());
        self.connect_probe(sender, node)?;

        let seq = self.store_message(sender, &to)?;
        self.create_newer_groups(receiver, node)?;
        self.run_for(UNTIL_DORMANT);
        self.connect_probe(receiver, node)?;
        let violation = "delivery: unseen: a message in a dormant conversation is missing";
        self.expect(receiver, violation, |probe| probe.has_received(direct, seq))?;
        let tag = self.probes[receiver].confirm_read(direct, seq);
        self.wait_for("a confirmation is answered", |it| it.probes[receiver].is_confirmed(tag))?;
        self.probes[receiver].disconnect();
        self.run_for(UNTIL_DORMANT);

        self.connect_probe(sender, node)?;
        let seq = self.store_message(sender, &to)?;
        self.run_for(200 * MS);
        // Flush the tables. Otherwise a restarted node would apply the message's log entry again
        // and learn of the message that way, which could hide the bug that this episode looks for.
        for &replica in &replicas {
            ensure("the tables are flushed", self.servers[replica].flush_tables())?;
        }
        self.crash_nodes(&replicas, 0, self.now, |_| CrashKind::Kill);
        self.wait_for("the nodes restart", are_ready)?;
        self.connect_probe(receiver, node)?;
        let violation = "delivery: unseen: a message from just before a restart is missing";
        self.expect(receiver, violation, |probe| probe.has_received(direct, seq))
    }

    fn create_newer_groups(&mut self, probe: usize, node: usize) -> Outcome {
        (0..RECENT_CONVERSATIONS).try_for_each(|number| {
            let name = format!("newer{number}");
            let body = json!({"groupId": name, "name": name, "members": []}).to_string();
            self.request_until_done(probe, node, "POST", "/v1/groups", &body)
        })
    }
}

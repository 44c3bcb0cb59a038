//! Episodes about the end of a session and about resume tokens.

use super::{Fixture, Verdict, check};
use crate::faults::Fault;
use crate::network::{Delay, MS, SECOND, Time};
use crate::world::World;
use crate::world::script::ensure;

/// Every node rejects a session this long after it has ended (`docs/reference/authentication.md`).
const REJECTED_WITHIN: Time = 5 * SECOND;

impl World {
    /// A device signs out. Meanwhile, the node that it is connected to (the gateway) and the
    /// replica that the gateway polls are together in a minority partition.
    ///
    /// That replica keeps answering the gateway's polls, but the answers must not keep the session
    /// valid.
    pub(super) fn sign_out_in_minority(&mut self, fixture: &Fixture) -> Verdict {
        let &Fixture { gateway, receiver, direct, followers: [source, _], .. } = fixture;
        self.send_direct(fixture)?;
        self.connect_through_follower(fixture)?;
        self.set_network_fault(&Fault::Partition([gateway, source].into()), true);
        self.sign_out(fixture, receiver)?;
        self.run_for(REJECTED_WITHIN);
        let violation = "sign-out: open: a connection outlasts its session in a partition";
        check(violation, self.probes[receiver].is_closed())?;

        let path = format!("/v1/conversations/{direct}/messages?consistency=local");
        self.probes[receiver].request(gateway, "GET", &path, "");
        self.run_for(300 * MS);
        let is_rejected = self.probes[receiver].status != Some(200);
        check("sign-out: served: a session reads history 5 s after it has ended", is_rejected)
    }

    /// During catch-up, a connection fails to read one conversation, and so misses its last
    /// message. The gateway's position in the shard's events (its checkpoint) is nevertheless past
    /// that message.
    ///
    /// When the device reconnects with its latest resume token, it must still receive that message.
    pub(super) fn resume_after_failed_read(&mut self, fixture: &Fixture) -> Verdict {
        let &Fixture { gateway, receiver, direct, .. } = fixture;
        let first = self.send_direct(fixture)?;
        self.connect_probe(receiver, gateway)?;
        let tag = self.probes[receiver].confirm_read(direct, first);
        self.wait_for("a confirmation is answered", |it| it.probes[receiver].is_confirmed(tag))?;
        // Connect once more to get a resume token. Everything is confirmed now, so the token lists
        // no conversation as unconfirmed.
        self.probes[receiver].resume_token = Some(String::new());
        self.connect_probe(receiver, gateway)?;
        self.run_for(100 * MS);
        self.probes[receiver].disconnect();
        self.run_for(50 * MS);

        let seq = self.send_direct(fixture)?;
        self.run_for(100 * MS);
        // Delay the query long enough for both attempts to fail. A session first tries a
        // linearizable read and then a read from any replica, each for one second.
        let delay = Delay { request_until: self.now + 3 * SECOND, ..Delay::default() };
        self.network.intercept(gateway, Some(("session_positions", delay)));
        self.connect_probe(receiver, gateway)?;
        self.run_for(100 * MS);
        ensure("the read fails", !self.probes[receiver].has_received(direct, seq))?;

        self.network.heal();
        self.probes[receiver].connect(gateway);
        let violation = "resume: missed: a resumed connection lacks an unconfirmed message";
        self.expect(receiver, violation, |probe| probe.has_received(direct, seq))
    }
}

//! Which links there are, which one carries everything, and when to look for another. At most three at a time: the one that
//! carries, one that may take its place, and another while that one keeps the client waiting.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use chat::ConversationId;

use super::action::Ticket;
use super::limits::{
    FAILOVER_PAUSE, FAILOVER_PAUSE_MAX, HELD_MAX, LINK_DEADLINE, PING_AFTER, SILENCE_MAX,
    STALL_MAX, TOLD_MAX, WELCOME_MAX,
};

/// One link of this client; never used again.
pub(crate) type LinkId = u64;

/// What an answer with a tag is the answer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Asked {
    Send(Ticket),
    Confirm(ConversationId),
    ConfirmChanges(ConversationId),
    Read(Ticket),
    Gap(ConversationId),
    /// Whether history still says what is kept here.
    Compare(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The transport is being set up.
    Dialling,
    /// The client has said who it is.
    Greeting,
    /// The node has welcomed it.
    Live,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) id: LinkId,
    node: SocketAddr,
    pub(super) phase: Phase,
    /// When this phase began, until it is welcomed.
    pub(super) begun: Duration,
    /// The least time in which the node has answered anything: the way there and back takes no longer.
    trip: Duration,
    /// When anything last came, or the link became busy.
    heard: Duration,
    /// A sign of life was asked for since then.
    pinged: bool,
    /// Until when one side reads nothing, so that neither silence nor what is unanswered until then is a fault of the node.
    excused: Duration,
    /// What is unanswered, by tag, with when it was written. Tags rise, so that the first is the oldest.
    asked: BTreeMap<u64, (Asked, Duration)>,
}

/// What is to be done about links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Dial,
    Ping(LinkId),
    /// Welcomed too late, or not at all.
    GiveUp(LinkId),
}

#[derive(Debug)]
pub(super) struct Links {
    /// Never forgotten.
    configured: Vec<SocketAddr>,
    /// Where nodes that wanted to be left sent this client, the newest first.
    told: Vec<SocketAddr>,
    /// The nodes of the cluster, as the last one to welcome this client knew them.
    known: Vec<SocketAddr>,
    /// All of them: who is dialled in turn.
    nodes: Vec<SocketAddr>,
    /// The node to be dialled next.
    turn: usize,
    all: Vec<Link>,
    /// The one that carries everything.
    main: Option<LinkId>,
    next_id: LinkId,
    /// Links that came to nothing since the last welcome.
    failures: u32,
    /// Not before this time, when nothing stands.
    dial_at: Duration,
    /// Somebody wants another node although the present one lives.
    leaving: bool,
    failover_at: Duration,
    failover_pause: Duration,
}

impl Links {
    pub(super) fn new(configured: Vec<SocketAddr>) -> Links {
        assert!(!configured.is_empty(), "the client checks that a node is named");
        Links {
            nodes: configured.clone(),
            configured,
            told: Vec::new(),
            known: Vec::new(),
            turn: 0,
            all: Vec::new(),
            main: None,
            next_id: 1,
            failures: 0,
            dial_at: Duration::ZERO,
            leaving: false,
            failover_at: Duration::ZERO,
            failover_pause: FAILOVER_PAUSE,
        }
    }

    pub(super) fn main(&mut self) -> Option<&mut Link> {
        let id = self.main?;
        self.get(id)
    }

    pub(super) fn stands(&self) -> bool {
        self.main.is_some()
    }

    pub(super) fn main_id(&self) -> Option<LinkId> {
        self.main
    }

    pub(super) fn get(&mut self, id: LinkId) -> Option<&mut Link> {
        self.all.iter_mut().find(|link| link.id == id)
    }

    /// A new link, to the next node in turn that no other link leads to, if there is one.
    pub(super) fn dial(&mut self, now: Duration) -> (LinkId, SocketAddr) {
        assert!(self.all.len() < 3, "one that carries and two beside it");
        for _ in 0..self.nodes.len() {
            if self.all.iter().all(|link| link.node != self.nodes[self.turn]) {
                break;
            }
            self.turn = (self.turn + 1) % self.nodes.len();
        }
        let (id, node) = (self.next_id, self.nodes[self.turn]);
        self.next_id += 1;
        self.turn = (self.turn + 1) % self.nodes.len();
        self.all.push(Link {
            id,
            node,
            phase: Phase::Dialling,
            begun: now,
            trip: Duration::ZERO,
            heard: now,
            pinged: false,
            excused: Duration::ZERO,
            asked: BTreeMap::new(),
        });
        (id, node)
    }

    /// The link was welcomed: it carries everything from now on. The others are returned, to be closed.
    pub(super) fn promote(&mut self, now: Duration, id: LinkId) -> Vec<LinkId> {
        let others = self.keep_only(id);
        let link = self.get(id).expect("promoted by a frame of this link");
        link.phase = Phase::Live;
        link.heard = now;
        link.trip = now.saturating_sub(link.begun);
        self.main = Some(id);
        self.failures = 0;
        self.leaving = false;
        others
    }

    /// The link that carries everything has spoken: those that were begun because of its silence are not needed. They are
    /// returned, to be closed.
    pub(super) fn recovered(&mut self, id: LinkId) -> Vec<LinkId> {
        if self.main != Some(id) || self.leaving {
            return Vec::new();
        }
        self.keep_only(id)
    }

    fn keep_only(&mut self, id: LinkId) -> Vec<LinkId> {
        self.all.extract_if(.., |link| link.id != id).map(|link| link.id).collect()
    }

    /// The link is over. True: it carried everything.
    pub(super) fn remove(&mut self, now: Duration, id: LinkId, pause: Duration) -> bool {
        let before = self.all.len();
        self.all.retain(|link| link.id != id);
        if self.all.len() == before {
            return false;
        }
        let was_main = self.main == Some(id);
        if was_main {
            self.main = None;
        } else {
            self.failures = self.failures.saturating_add(1);
        }
        // Every node has its chance at once; only then the client waits.
        let round_over = self.failures as usize >= self.nodes.len();
        self.dial_at = if round_over { now + pause } else { now };
        was_main
    }

    /// Nothing stands, and a round over all nodes has just ended.
    pub(super) fn tried_all(&self) -> bool {
        let all = u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
        self.main.is_none() && self.failures > 0 && self.failures.is_multiple_of(all)
    }

    /// How often in a row no link came about, in rounds over all nodes.
    pub(super) fn rounds_failed(&self) -> u32 {
        self.failures / u32::try_from(self.nodes.len()).unwrap_or(u32::MAX)
    }

    pub(super) fn clear(&mut self) -> Vec<LinkId> {
        self.main = None;
        self.all.drain(..).map(|link| link.id).collect()
    }

    /// The present node is of no use although it lives: another one is looked for, not too often.
    pub(super) fn fail_over(&mut self, now: Duration) {
        if self.main.is_some() && !self.leaving && self.nodes.len() > 1 && now >= self.failover_at {
            self.leaving = true;
            self.failover_at = now + self.failover_pause;
            self.failover_pause = (self.failover_pause * 2).min(FAILOVER_PAUSE_MAX);
        }
    }

    /// The present node wants to be left.
    pub(super) fn go_away(&mut self) {
        self.leaving = true;
    }

    /// The present node wants its clients to go there: these are dialled next, before those that were named earlier.
    pub(super) fn learn(&mut self, told: Vec<SocketAddr>) {
        let earlier = std::mem::take(&mut self.told);
        self.told = each_once(told.into_iter().chain(earlier));
        self.told.truncate(TOLD_MAX);
        self.line_up();
        self.turn = 0;
    }

    /// The cluster has these nodes, and the present one. False: that is no news.
    pub(super) fn know(&mut self, others: Vec<SocketAddr>) -> bool {
        let here = self.main().map(|link| link.node);
        let first = others.iter().copied().find(|node| self.configured.contains(node));
        let mut known = each_once(here.into_iter().chain(others));
        known.truncate(TOLD_MAX);
        let all = |nodes: &[SocketAddr]| nodes.iter().copied().collect::<BTreeSet<_>>();
        let is_news = all(&known) != all(&self.known);
        if is_news {
            self.known = known;
            self.line_up();
        }
        // A node names another one first to each link. Those who went on behind the node they lose would all meet on the next.
        let place = |of| self.nodes.iter().position(|node| Some(*node) == of);
        let behind = place(here).map(|at| (at + 1) % self.nodes.len());
        self.turn = place(first).filter(|_| here.is_some()).or(behind).unwrap_or(0);
        is_news
    }

    /// Whoever the application named comes before other nodes, for as long as one of them is part of the cluster: they may be in reach
    /// where others are not.
    fn line_up(&mut self) {
        let stay = self.known.iter().any(|node| self.configured.contains(node));
        let (next, last) = match stay {
            true => (&self.configured, &self.known),
            false => (&self.known, &self.configured),
        };
        self.nodes = each_once(self.told.iter().chain(next).chain(last).copied());
    }

    /// Where the cluster is, for a later life.
    pub(super) fn told(&self) -> Vec<SocketAddr> {
        let mut told = each_once(self.told.iter().chain(&self.known).copied());
        told.truncate(TOLD_MAX);
        told
    }

    /// Everybody who may be dialled, the best first.
    pub(super) fn nodes(&self) -> &[SocketAddr] {
        &self.nodes
    }

    /// The present node does its work.
    pub(super) fn is_useful(&mut self) {
        self.failover_pause = FAILOVER_PAUSE;
    }

    /// What is to be done now. Asked again until there is nothing.
    pub(super) fn need(&mut self, now: Duration, may_dial: bool) -> Option<Need> {
        let late = |link: &Link| link.phase != Phase::Live && now >= link.begun + LINK_DEADLINE;
        if let Some(link) = self.all.iter().find(|link| late(link)) {
            return Some(Need::GiveUp(link.id));
        }
        if self.main.is_some_and(|id| self.get(id).expect("it stands").stalled(now)) {
            self.fail_over(now);
        }
        let leaving = self.leaving;
        let wants_another = match self.all.as_slice() {
            [] => now >= self.dial_at,
            [only] => {
                let may_leave = only.phase == Phase::Live && now >= self.dial_at;
                only.is_silent(now) || (leaving && may_leave)
            }
            _ => self.third_at().is_some_and(|at| now >= at),
        };
        if wants_another && may_dial {
            return Some(Need::Dial);
        }
        let main = self.main()?;
        if main.wants_ping(now) {
            main.pinged = true;
            return Some(Need::Ping(main.id));
        }
        None
    }

    /// When the link that is to take the present one's place has kept the client waiting for too long: its node may be dead, or have
    /// just started, and welcomes nobody before it has caught up. It keeps its chance, and another node is dialled beside it.
    fn third_at(&self) -> Option<Duration> {
        let [main, next] = self.all.as_slice() else { return None };
        let patience = match next.phase {
            _ if self.main != Some(main.id) || self.nodes.len() < 3 => return None,
            // TCP, TLS and the upgrade are a way there and back each.
            Phase::Dialling => SILENCE_MAX + main.trip * 4,
            Phase::Greeting | Phase::Live => WELCOME_MAX + main.trip * 2,
        };
        Some(self.dial_at.max(next.begun + patience))
    }

    /// When [`Links::need`] may have something to say at the latest.
    pub(super) fn timeout(&self, may_dial: bool, congested: bool) -> Option<Duration> {
        if self.all.is_empty() {
            return may_dial.then_some(self.dial_at);
        }
        let alone = self.all.len() == 1 && may_dial;
        let leaves = alone && self.leaving && self.main.is_some();
        let times = self.all.iter().flat_map(|link| match link.phase {
            Phase::Live if congested || link.asked.is_empty() => [None, None, None],
            Phase::Live => [
                (!link.pinged).then_some(link.quiet_since() + PING_AFTER),
                alone.then_some(link.silent_at()),
                (alone && !self.leaving && self.nodes.len() > 1)
                    .then(|| link.stalls_at().map(|at| at.max(self.failover_at)))
                    .flatten(),
            ],
            Phase::Dialling | Phase::Greeting => {
                [Some(link.begun + LINK_DEADLINE), alone.then_some(link.silent_at()), None]
            }
        });
        let third = self.third_at().filter(|_| may_dial);
        times.flatten().chain(leaves.then_some(self.dial_at)).chain(third).min()
    }
}

fn each_once(nodes: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut seen = BTreeSet::new();
    nodes.filter(|node| seen.insert(*node)).collect()
}

impl Link {
    /// The transport stands, and the node is told who this is. However long the way is, it has its time for the answer.
    pub(super) fn greet(&mut self, now: Duration) {
        self.phase = Phase::Greeting;
        self.begun = now;
        self.hear(now);
    }

    /// Something came.
    pub(super) fn hear(&mut self, now: Duration) {
        self.heard = now;
        self.pinged = false;
    }

    /// Nothing is read for now: silence is this side's own.
    pub(super) fn excuse(&mut self, now: Duration) {
        self.hear(now);
        self.excused = self.excused.max(now);
    }

    /// The node says that it reads nothing for so long: it is this user's turn then.
    pub(super) fn hold(&mut self, now: Duration, time: Duration) {
        self.excused = now + time.min(HELD_MAX);
    }

    /// Since when the node could have said something, and has not.
    fn quiet_since(&self) -> Duration {
        self.heard.max(self.excused)
    }

    /// A question is written.
    pub(super) fn ask(&mut self, now: Duration, tag: u64, asked: Asked) {
        if self.asked.is_empty() {
            self.hear(now);
        }
        self.asked.insert(tag, (asked, now));
    }

    /// What the answer with this tag, which has just been heard, is the answer to.
    pub(super) fn answered(&mut self, tag: u64) -> Option<Asked> {
        let (asked, at) = self.asked.remove(&tag)?;
        self.trip = self.trip.min(self.heard.saturating_sub(at));
        Some(asked)
    }

    /// Since when the oldest question waits for its answer.
    fn oldest(&self) -> Option<Duration> {
        self.asked.values().map(|(_, at)| (*at).max(self.excused)).next()
    }

    fn wants_ping(&self, now: Duration) -> bool {
        !self.asked.is_empty() && !self.pinged && now >= self.quiet_since() + PING_AFTER
    }

    /// Nothing is heard of a link that owes an answer, or that does not come about.
    fn is_silent(&self, now: Duration) -> bool {
        (self.phase != Phase::Live || !self.asked.is_empty()) && now >= self.silent_at()
    }

    /// When it would have been silent for too long.
    fn silent_at(&self) -> Duration {
        let since = if self.phase == Phase::Live { self.quiet_since() } else { self.begun };
        since + SILENCE_MAX + self.trip * 2
    }

    /// The node speaks, and leaves a question unanswered.
    fn stalled(&self, now: Duration) -> bool {
        self.stalls_at().is_some_and(|at| now >= at)
    }

    /// When the oldest question would have waited for too long.
    fn stalls_at(&self) -> Option<Duration> {
        self.oldest().map(|at| at + STALL_MAX + self.trip * 2)
    }
}

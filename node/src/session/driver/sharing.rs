//! What a link takes of its user's fair share. While the user waits for a turn no frame is read, so that a flood stays in its own
//! socket; the link is told for how long, and everything else as before.

use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::{Instant, sleep};

use super::{Done, Driver};
use crate::gateway::limits::{Cost, NextTurn, Spender};
use crate::session::words::Ask;

/// Asks in one turn, after which they are paid for: everybody's messages wait while the entry that they become is applied.
const ASKS_MAX: usize = 8;
/// And of a greedy user.
const HELD_ASKS_MAX: usize = 2;
/// A longer wait is told in pieces: a link that is not read is not pinged either, and its client gives it up after 5 s of silence.
const HELD_AT_ONCE_MAX: Duration = Duration::from_secs(2);

/// Whether a link is listened to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    Free,
    Waiting,
    /// Its user is greedy, and its turn has come.
    Held,
}

/// What was heard in one turn.
#[derive(Default)]
pub(super) struct Bill {
    cost: Cost,
    asks: usize,
    /// Something of it goes to the other nodes, all of it in one round.
    travels: bool,
    /// A message is among it.
    speaks: bool,
}

impl Bill {
    /// How many more asks this turn takes.
    pub(super) fn room(&self, pace: Pace) -> usize {
        let most = if pace == Pace::Free { ASKS_MAX } else { HELD_ASKS_MAX };
        most.saturating_sub(self.asks)
    }

    /// A frame of so many bytes, which says so many things.
    pub(super) fn frame(&mut self, bytes: usize, asks: usize) {
        self.cost += Cost::of_bytes(bytes);
        if asks == 0 {
            self.cost += Cost::ITEM;
        }
    }

    pub(super) fn ask(&mut self, ask: &Ask) {
        self.asks += 1;
        self.travels |= matches!(ask, Ask::Send(_) | Ask::Change(_));
        self.speaks |= matches!(ask, Ask::Send(_));
        self.cost += match ask {
            Ask::Send(_) | Ask::Change(_) => Cost::ITEM,
            // Each by itself.
            Ask::ReadHistory { .. } | Ask::Watch(_) | Ask::Typing { .. } | Ask::TypingTo { .. } => {
                Cost::CALL
            }
            // Whoever is sent much confirms much: it is others who give cause for it.
            Ask::Confirm { .. } | Ask::ConfirmChanges { .. } => Cost::ITEM,
            Ask::Hello { .. } | Ask::Ping { .. } | Ask::Invalid(_) => Cost::ITEM,
        };
    }
}

impl Driver {
    /// Pays for what was heard, with a wait before more is.
    pub(super) fn pay(&mut self, Bill { mut cost, travels, speaks, .. }: Bill) {
        let Some(who) = self.spender() else { return };
        if travels {
            cost += if self.pace == Pace::Free { Cost::CALL } else { Cost::GREEDY_ROUND };
        }
        let (limits, now) = (&self.parts.limits, Instant::now());
        let turn = limits.spend(now, &who, cost);
        if speaks {
            limits.spoke(now, &who);
        }
        self.wait_for(turn);
    }

    /// A link that begins has no turn before the user's others.
    pub(super) fn join_line(&mut self) {
        let turn = self.spender().and_then(|who| self.parts.limits.turn(Instant::now(), &who));
        self.wait_for(turn);
    }

    fn spender(&self) -> Option<Spender> {
        Some(Spender::User(self.who.as_ref()?.user.clone()))
    }

    fn wait_for(&mut self, turn: Option<NextTurn>) {
        match turn {
            Some(turn) => self.wait_on(turn),
            None => self.pace = Pace::Free,
        }
    }

    /// Waits some more for this turn, unless it has come.
    pub(super) fn wait_on(&mut self, turn: NextTurn) {
        let time = turn.at.saturating_duration_since(Instant::now()).min(HELD_AT_ONCE_MAX);
        self.pace = match (time.is_zero(), turn.greedy) {
            (false, _) => Pace::Waiting,
            (true, false) => Pace::Free,
            (true, true) => Pace::Held,
        };
        if self.pace == Pace::Waiting {
            self.session.handle_held(time);
            self.rest.push(sleep(time).map(move |()| Done::Waited(turn)).boxed());
        }
    }
}

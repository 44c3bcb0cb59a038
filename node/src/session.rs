//! Stations 3 (converse) and 10 (deliver): one device's presence above one link.
//!
//! [`core`] decides without IO, [`face`] translates, [`driver`] is the one task of a link that carries bytes and
//! waits. What a message means is decided in `chat`; where it goes, by the router.

mod confirms;
mod core;
mod deliveries;
mod driver;
mod face;
mod freshness;
mod leaving;
mod line;
mod open;
mod sends;
mod typing;
pub(crate) mod words;

pub(crate) use core::NoOutcome;
pub(crate) use leaving::{Leaving, STAY_MAX};

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use transport::{Encoding, Link, OnLink};

use crate::bell::Bell;
use crate::clock::{Clock, Entropy};
use crate::gateway::Parts;
use crate::history::Replica;

/// Where else clients may go, when this node stops or they lose it: addresses of the client plane, as they are now.
pub(crate) type Others = watch::Receiver<Vec<String>>;

/// How a link asks for them.
type Elsewhere = Arc<dyn Fn() -> Vec<String> + Send + Sync>;

/// The others, with another one first each time. Clients go to the first that they know: all that leave a node would meet on the
/// next, and after a cluster was restarted node by node, on one.
fn spread(others: Others, entropy: Arc<dyn Entropy>) -> Elsewhere {
    Arc::new(move || {
        let mut addresses = others.borrow().clone();
        let first = entropy.number().checked_rem(addresses.len() as u64);
        addresses.rotate_left(first.map_or(0, |first| first as usize));
        addresses
    })
}

/// Makes a session of each link.
#[derive(Clone)]
pub(crate) struct Sessions {
    parts: Arc<Parts>,
    bell: Bell,
    others: Others,
    elsewhere: Elsewhere,
    leaving: Leaving,
    stop: CancellationToken,
}

impl Sessions {
    /// Sessions over `parts`, whose tasks are woken through `bell`; when `stop` is cancelled, each link is told of the `others` and
    /// closed. While `leaving` says so, each is told at a moment of its own, and has time to go.
    pub(crate) fn new(
        parts: Arc<Parts>,
        bell: Bell,
        others: Others,
        leaving: Leaving,
        stop: CancellationToken,
    ) -> Self {
        let elsewhere = spread(others.clone(), Arc::clone(&parts.entropy));
        Self { parts, bell, others, elsewhere, leaving, stop }
    }

    /// What the client plane does with each link. The future ends when the link has.
    pub(crate) fn on_link(&self) -> OnLink {
        let sessions = self.clone();
        Arc::new(move |link| Box::pin(sessions.bell.gather(sessions.serve(link))))
    }

    fn serve(&self, link: Link) -> impl Future<Output = ()> + use<> {
        let links = metrics::gauge!("synod_links", "kind" => link.kind.name());
        links.increment(1.0);
        let parts = Arc::clone(&self.parts);
        let ways = driver::Ways {
            others: self.others.clone(),
            elsewhere: Arc::clone(&self.elsewhere),
            leaving: self.leaving.clone(),
            stop: self.stop.clone(),
        };
        driver::run(link, parts, ways).map(move |()| links.decrement(1.0))
    }
}

/// Reads one frame as a link would, and does nothing with it: for tests that throw bytes.
pub(crate) fn hear(
    encoding: Encoding,
    clock: Arc<dyn Clock>,
    replica: Arc<dyn Replica>,
    frame: Bytes,
) {
    let (mut asks, elsewhere) = (Vec::new(), Arc::new(Vec::<String>::new));
    let _ = face::Face::new(encoding, 1, clock, replica, elsewhere).hear(frame, &mut asks);
}

#[cfg(test)]
mod tests;

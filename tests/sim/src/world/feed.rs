//! A simulated consumer of the event feed, which asks each node in turn throughout the run. Its
//! requests bypass the simulated network, so it also reads from nodes that are cut off.

use checkers::{FeedConsumer, OpValue};

use super::{ResponseSlot, World};
use crate::network::{MS, SECOND, Time};

/// The consumer's API key. It is added to the cluster when a node refuses it.
const API_KEY: &str = "synod_sk_simulation";
/// The time between requests. It is long because each request builds an HTTP router, which is slow
/// in real time.
const POLL_INTERVAL: Time = 400 * MS;
/// After this time, a request to a node that has crashed or is paused is given up.
const REQUEST_TIMEOUT: Time = 4 * SECOND;
/// The time allowed for reading the rest of the feed from a drained cluster.
const CATCH_UP_TIMEOUT: Time = 60 * SECOND;

#[derive(Default)]
pub(super) struct FeedClient {
    pub(super) consumer: FeedConsumer,
    /// The node that was asked, and its response.
    in_flight: Option<(usize, ResponseSlot)>,
    /// When the next request is sent; `Time::MAX` once the consumer has stopped.
    next_at: Time,
    asked_at: Time,
    /// When the latest request that got an empty page was sent.
    caught_up_at: Time,
}

#[cfg(test)]
impl FeedClient {
    /// Abandons the request in flight, and schedules the next one for `time`.
    pub(super) fn suspend_until(&mut self, time: Time) {
        self.in_flight = None;
        self.next_at = time;
    }
}

impl World {
    /// Records the response that has arrived, if any, and sends the next request when it is due.
    pub(super) fn poll_feed(&mut self) {
        let response = self
            .feed
            .in_flight
            .as_ref()
            .and_then(|(node, slot)| Some((*node, slot.lock().take()?)));
        if let Some((node, (status, body))) = response {
            self.feed.in_flight = None;
            self.on_feed_response(node, status, &body);
        }
        if self.now < self.feed.next_at {
            return;
        }
        let (node, path) = self.feed.consumer.next_request(self.servers.len());
        self.run_log.observe(self.now, node, OpValue::FeedPoll);
        self.feed.in_flight = self.servers[node].rest_get(&path, API_KEY).map(|slot| (node, slot));
        let delay = if self.feed.in_flight.is_some() { REQUEST_TIMEOUT } else { POLL_INTERVAL };
        self.feed.asked_at = self.now;
        self.feed.next_at = self.now + delay;
    }

    fn on_feed_response(&mut self, node: usize, status: u16, body: &[u8]) {
        self.feed.next_at = self.now + POLL_INTERVAL;
        if status == 401 {
            // The node does not know the API key yet, so add it. Propose it at every node, because
            // only the leader of the metadata group accepts the proposal.
            for server in self.servers.iter().filter(|server| server.is_ready()) {
                server.view().into_iter().for_each(|view| server.spawn(view.add_api_key(API_KEY)));
            }
        }
        match self.feed.consumer.on_response(status, body, self.run_log.recorder()) {
            Ok(observed) => {
                if observed.last() == Some(&OpValue::FeedEnd) {
                    self.feed.caught_up_at = self.feed.asked_at;
                }
                observed.into_iter().for_each(|op| self.run_log.observe(self.now, node, op));
            }
            Err(error) => {
                self.run_log
                    .record_violation(self.now, format!("feed: node {}: {error}", node + 1));
                self.feed.next_at = Time::MAX;
            }
        }
    }

    /// Lets the consumer read the feed to its end, and stops it.
    pub(super) fn finish_feed(&mut self) {
        let started = self.now;
        let is_done =
            |world: &Self| world.feed.caught_up_at > started || world.feed.next_at == Time::MAX;
        if !self.run_until(started + CATCH_UP_TIMEOUT, is_done) {
            self.run_log.record_violation(self.now, "feed: the consumer did not reach the end");
        }
        self.feed.in_flight = None;
        self.feed.next_at = Time::MAX;
    }
}

//! The core's size limits and timeouts.

use std::time::Duration;

/// Maximum number of queued or in-flight messages across all conversations. That is a few seconds
/// of a fast bot, or a few MiB at typical sizes.
pub(super) const OUTBOX_MAX: usize = 4096;
/// Maximum number of in-flight messages per conversation. Enough for 1,000 messages per second at a
/// round-trip time of 50 ms.
pub(super) const PIPELINE_MAX: usize = 64;
/// Maximum number of concurrent requests of the history check. Half of the concurrent history reads
/// that a node allows per connection.
pub(super) const HISTORY_CHECKS_MAX: usize = 4;
/// Number of pages that are refetched for a discarded conversation. Older ones are read on demand.
pub(super) const REFILL_PAGES: u32 = 10;
/// Minimum time between two rounds of confirmations, with a store. Each round needs an fsync, which
/// should not happen per message. Too short for a user to notice.
pub(super) const CONFIRM_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of pending history reads of the application.
pub(super) const READS_MAX: usize = 64;
/// Maximum number of conversations with a tracked gap. Further gaps are detected again by the next
/// message.
pub(super) const GAPS_MAX: usize = 256;
/// Maximum number of messages per conversation that are buffered behind a gap. Further ones are
/// read from history.
pub(super) const GAP_MESSAGES_MAX: usize = 128;
/// Maximum number of changes per conversation that are buffered behind a gap. The next connection
/// resends further ones.
pub(super) const BUFFERED_CHANGES_MAX: usize = 256;
/// Maximum length of the presence watch list. Nodes refuse longer ones.
pub(crate) const WATCHED_USERS_MAX: usize = 500;
/// Delay before that list is sent again, if a node had no room for an entry. It doubles each time.
pub(super) const WATCH_RETRY_INITIAL: Duration = Duration::from_secs(2);
/// Upper bound of that delay.
pub(super) const WATCH_RETRY_MAX: Duration = Duration::from_secs(60);
/// Maximum number of seqs of own messages that are remembered per conversation until delivery
/// reaches them.
pub(super) const OWN_SEQS_MAX: usize = 1024;
/// Number of consecutive own messages after which they are confirmed even though nothing was
/// received. A new connection is sent all unconfirmed messages: one page is cheap, but a bot's
/// output of a whole day would slow down both the node and the bot.
pub(super) const OWN_UNCONFIRMED_MAX: u64 = 100;
/// Maximum number of confirmations whose result the application is waiting for.
pub(super) const CONFIRM_TICKETS_MAX: usize = 4096;
/// Number of items waiting for the application at which the client stops reading from connections.
pub(super) const INCOMING_MAX: usize = 1024;
/// Maximum number of discovered addresses that are remembered besides the configured ones. Enough
/// for a typical cluster and as many former nodes.
pub(super) const DISCOVERED_NODES_MAX: usize = 16;
/// Capacity of the channel from the client handles to the background task.
pub(crate) const COMMANDS_MAX: usize = 1024;

/// Messages per history page, which is the most that a node returns.
pub(super) const PAGE_MESSAGES: u32 = 100;

/// A connection with requests in flight is pinged after this much silence.
pub(super) const PING_AFTER: Duration = Duration::from_millis(100);
/// After this much silence with requests in flight, a connection is presumed dead and another node
/// is dialled in parallel. A killed QUIC peer sends no reset, so silence is the only signal.
///
/// This is far longer than an fsync and far shorter than the send timeout. Twice the round-trip
/// time is added to it and to [`STALL_TIMEOUT`], to allow for distant nodes.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_millis(300);
/// If a replacement node has not sent `Welcome` after this time, a third node is dialled in
/// parallel. It usually takes a millisecond, and by then a failover has used half of its budget of
/// one second.
pub(super) const WELCOME_TIMEOUT: Duration = Duration::from_millis(100);
/// If a responsive node leaves a request unanswered for this long, the client tries another node,
/// because this one may be partitioned from its peers.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum time between two failovers away from a responsive node. It doubles while failovers do
/// not help, so that they do not add load to a cluster that is merely slow.
pub(super) const FAILOVER_BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Upper bound of the time between such failovers.
pub(super) const FAILOVER_BACKOFF_MAX: Duration = Duration::from_secs(16);
/// A `GoAway` within this time of the previous one suggests that no node can serve.
pub(super) const GO_AWAY_SERIES: Duration = Duration::from_secs(10);
/// The client then moves on only after half to all of this time. A node closes the connection five
/// seconds after `GoAway`.
pub(super) const GO_AWAY_DELAY: Duration = Duration::from_secs(5);
/// How long after `GoAway` the client looks for another node while its connection stays open. A node
/// that must stop serving has closed it by then, and one that only had many clients lets it stay.
pub(super) const GO_AWAY_SEARCH: Duration = Duration::from_secs(10);
/// How long the client waits for the lookup of the host names in a `GoAway`, before it dials a node
/// that it already knows instead.
pub(super) const GO_AWAY_LOOKUP_WAIT: Duration = Duration::from_millis(100);
/// A replacement connection that falls silent within this time after its grace period suggests a
/// large frame on a slow link. Failing over again would restart that frame.
pub(super) const SLOW_LINK_WINDOW: Duration = Duration::from_secs(5);
/// First grace period on a suspected slow link; it quadruples with each further failover.
/// The transport's keep-alive, which sees partial frames, still detects a dead node.
pub(super) const SLOW_LINK_GRACE_MIN: Duration = Duration::from_secs(1);
/// Upper bound of that grace period. It allows for a history page at 64 kbit/s.
pub(super) const SLOW_LINK_GRACE_MAX: Duration = Duration::from_secs(64);
/// Added to [`SILENCE_TIMEOUT`] and [`STALL_TIMEOUT`] during a slow transfer. Its progress shows
/// once per TLS record or QUIC window update, which is every two seconds at 64 kbit/s.
pub(super) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for establishing the transport, and again for the node's response to `Hello`.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a gap may close by itself before history is read. The response with the seq of an own
/// message can lag this far behind a later delivery.
pub(super) const GAP_GRACE: Duration = Duration::from_millis(30);

/// Delay before the first retry of a refused request.
pub(super) const BACKOFF_INITIAL: Duration = Duration::from_millis(20);
/// Maximum delay between retries. Many of them fit in a send timeout.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Maximum delay between two rounds of dials in the background, where nobody waits and each
/// attempt wakes a phone's radio.
pub(super) const BACKGROUND_BACKOFF_MAX: Duration = Duration::from_secs(120);

/// The access token is refreshed when a quarter of its lifetime or this much is left, whichever is
/// less.
pub(super) const REFRESH_MARGIN_MAX: Duration = Duration::from_secs(60);
/// Minimum time between two scheduled refreshes. If the nodes' clocks differ by more than a token's
/// lifetime, a new token can look expired already.
pub(super) const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(5);

const _: () =
    assert!(PING_AFTER.as_millis() * 2 < SILENCE_TIMEOUT.as_millis(), "a pong has time to arrive");
const _: () = assert!(
    SILENCE_TIMEOUT.as_millis() < STALL_TIMEOUT.as_millis(),
    "silence is detected before a stall"
);
const _: () = assert!(PIPELINE_MAX <= OUTBOX_MAX, "the pipeline fits in the outbox");
const _: () = assert!(
    BACKOFF_MAX.as_millis() < CONNECT_TIMEOUT.as_millis(),
    "backoff is below the connect timeout"
);

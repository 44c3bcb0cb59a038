//! Schedules the sends of an open-loop benchmark at a fixed rate, regardless of response times.
//!
//! The pacer needs a thread of its own: runtime timers round to milliseconds, and runtime threads
//! may be busy with the very responses whose latency is being measured.

use std::time::Duration;

use tokio::{sync::mpsc, time::Instant};

/// Maximum number of ticks that may be queued for one client. A tick tells the client to send one
/// message. Ticks beyond this limit count as missed.
pub(super) const BACKLOG_MAX: usize = 4096;
/// The shortest time for which the pacer sleeps. At high rates, all ticks within this interval are
/// handled in one wake-up of the pacer and the workers. The resulting delay counts towards the
/// latency.
const SLEEP_MIN: Duration = Duration::from_micros(200);

/// Sends `rate` ticks per second from `from` to `until`, round robin over the clients. Returns the
/// number of ticks missed because a client's backlog was full or the client had stopped.
#[expect(clippy::disallowed_methods, reason = "the pacer must not depend on a busy runtime")]
pub(super) fn send_ticks(
    rate: f64,
    clients: &[mpsc::Sender<Instant>],
    from: Instant,
    until: Instant,
) -> u64 {
    let mut missed = 0;
    let mut count = 0u32;
    loop {
        let at = from + Duration::from_secs_f64(f64::from(count) / rate);
        if at >= until {
            return missed;
        }
        let wait = at.saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            std::thread::sleep(wait.max(SLEEP_MIN));
        }
        let client = &clients[count as usize % clients.len()];
        match client.try_send(at) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => missed += 1,
            // The client has stopped. Clients are expected to stop at `until`, so the tick counts
            // as missed only if that time has not come yet. A client that stopped early has already
            // recorded the reason.
            Err(mpsc::error::TrySendError::Closed(_)) => {
                missed += u64::from(Instant::now() < until)
            }
        }
        let Some(next) = count.checked_add(1) else { return missed };
        count = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ticks_match_the_rate_and_are_spread_evenly() {
        let (clients, mut receivers): (Vec<_>, Vec<_>) =
            (0..3).map(|_| mpsc::channel(1000)).unzip();
        let from = Instant::now();
        let until = from + Duration::from_millis(50);
        let missed = tokio::task::spawn_blocking(move || send_ticks(6000.0, &clients, from, until));
        assert_eq!(missed.await.expect("no panic"), 0);
        for (client, receiver) in receivers.iter_mut().enumerate() {
            let mut ticks = Vec::new();
            while let Some(at) = receiver.recv().await {
                ticks.push(at);
            }
            assert_eq!(ticks.len(), 100, "client {client}");
            assert!(ticks.is_sorted());
        }
    }

    #[test]
    fn ticks_for_a_full_backlog_count_as_missed() {
        let (client, _receiver) = mpsc::channel(10);
        let from = Instant::now();
        assert_eq!(send_ticks(1_000_000.0, &[client], from, from + Duration::from_micros(100)), 90);
    }
}

//! Exponential backoff with jitter, so that callers that failed together do not retry together.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::clock::Entropy;

/// Returns the delay after `attempts` failures.
///
/// The delay starts at the lower bound of `range_ms` and doubles with each failure. A random jitter
/// is subtracted from it. A `retry_after` from the remote side raises the delay, but not beyond the
/// upper bound of `range_ms`.
pub fn delay(
    range_ms: RangeInclusive<u64>,
    attempts: u32,
    retry_after: Option<Duration>,
    entropy: &dyn Entropy,
) -> Duration {
    let (min, max) = range_ms.into_inner();
    let doubled = min.saturating_mul(1 << attempts.saturating_sub(1).min(40)).min(max);
    // The result is between half of `doubled` and all of it.
    let jitter = entropy.next_u64() % (doubled / 2 + 1);
    let jittered = Duration::from_millis(doubled - jitter);
    jittered.max(retry_after.unwrap_or_default()).min(Duration::from_millis(max))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SeededEntropy;

    #[test]
    fn delays_grow_to_the_maximum_and_respect_retry_after() {
        let range_ms = 1000..=60_000;
        let entropy = SeededEntropy::new(7);
        for attempts in 1..100 {
            let ceiling = 1000_u64.saturating_mul(1 << (attempts - 1).min(40)).min(60_000);
            let delay =
                |retry_after| delay(range_ms.clone(), attempts, retry_after, &entropy).as_millis();
            assert!((u128::from(ceiling / 2)..=u128::from(ceiling)).contains(&delay(None)));
            assert_eq!(
                delay(Some(Duration::from_secs(3600))),
                60_000,
                "retry_after is capped at the maximum"
            );
        }
        let distinct: std::collections::BTreeSet<_> =
            (0..20).map(|_| delay(range_ms.clone(), 6, None, &entropy)).collect();
        assert!(distinct.len() > 10, "jitter spreads the retries");
    }
}

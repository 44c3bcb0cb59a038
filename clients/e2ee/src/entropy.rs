//! Provides randomness for keys, and the wall clock for the expiry of key packages.
//!
//! Both come directly from the system instead of being injected by the caller. Injecting them would
//! not make the crate deterministic, because OpenMLS reads both from the system itself.

use web_time::{SystemTime, UNIX_EPOCH};

#[expect(clippy::disallowed_methods, reason = "keys must come from the operating system")]
pub(crate) fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system provides random bytes");
    bytes
}

#[cfg_attr(
    not(target_family = "wasm"),
    expect(clippy::disallowed_methods, reason = "key packages expire by the device's clock")
)]
pub(crate) fn unix_time_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

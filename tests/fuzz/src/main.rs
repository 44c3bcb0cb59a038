//! The libFuzzer entry point: one binary for all targets, selected by `FUZZ_TARGET`.
//!
//! Works on the stable compiler: `cargo xtask fuzz` passes the flags that instrument the crates for
//! coverage.
#![no_main]

use std::path::Path;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use fuzz::Target;

/// The time limit for decoding one input. A slower input counts as a failure, because on a real
/// node it would stall other clients.
const SLOW: Duration = Duration::from_millis(100);
/// An input counts as slow only if it is slow this many times in a row, as the machine may be busy.
const TRIES: usize = 5;

static SELECTED_TARGET: OnceLock<Target> = OnceLock::new();

/// Returns the target that `FUZZ_TARGET` names. The first call writes its seed inputs to the
/// directory `FUZZ_SEEDS`, if that is set.
fn chosen() -> Target {
    *SELECTED_TARGET.get_or_init(|| {
        let name = std::env::var("FUZZ_TARGET").expect("FUZZ_TARGET is set");
        let target = fuzz::find_target(&name).expect("FUZZ_TARGET names an existing target");
        if let Some(dir) = std::env::var_os("FUZZ_SEEDS") {
            for (number, seed) in fuzz::seeds(&name).into_iter().enumerate() {
                let path = Path::new(&dir).join(format!("seed-{number}"));
                std::fs::write(path, seed).expect("the seed directory is writable");
            }
        }
        target
    })
}

#[expect(clippy::disallowed_methods, reason = "measures the real time that an input takes")]
fn slow(target: Target, data: &[u8]) -> bool {
    let started = Instant::now();
    (target.run)(data);
    started.elapsed() > SLOW
}

libfuzzer_sys::fuzz_target!(init: { chosen(); }, |data: &[u8]| {
    let find_target = chosen();
    let is_slow = (0..TRIES).all(|_| slow(find_target, data));
    assert!(!is_slow, "the input takes longer than {SLOW:?} to process");
});

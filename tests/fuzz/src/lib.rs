//! Fuzz targets for the decoders that read bytes from the network or from disk.
//!
//! A target panics if its decoder panics, or if a decoded value does not survive a round trip
//! through the encoder. `cargo xtask fuzz` runs coverage-guided fuzzing on the targets. Failing
//! inputs and the inputs that they grew from are stored in `corpus/`, and a plain `cargo test`
//! replays them. This library does not depend on the fuzzing engine.

mod seeds;
mod targets;

pub use seeds::seeds;
pub use targets::{TARGETS, Target, find_target};

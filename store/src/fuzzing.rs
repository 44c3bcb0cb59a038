//! Fuzz entry points for the journal's private segment decoders. For tests only.

pub use crate::journal::fuzz_targets::{recover_checksummed_records, recover_raw_segment};

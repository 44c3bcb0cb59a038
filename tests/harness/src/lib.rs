//! What the tests of several crates share.

pub mod mls_framing;
pub mod ports;
mod skip;
mod small_disk;

pub use skip::report_skipped;
pub use small_disk::SmallDisk;

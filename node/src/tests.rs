//! Tests that run whole nodes on an in-memory network.

mod digest;
pub(crate) mod membership;

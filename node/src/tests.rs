//! Tests that run whole nodes on an in-memory network.

mod digest;
mod level_gate;
pub(crate) mod membership;

//! Recovery of a replica whose state is lost, diverged or suspect, and of a group that has lost its
//! quorum.

pub(crate) mod diverged_state;
pub(crate) mod lost_state;
pub(crate) mod quorum_loss;
pub(crate) mod suspect_log;

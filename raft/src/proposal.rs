//! Client operations on a group: batched proposals and linearizable reads (ReadIndex).

pub(crate) mod dispatcher;
pub(crate) mod queue;
pub(crate) mod read_index;

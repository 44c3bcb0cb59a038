//! Typed read queries on a shard. Any node can send such a query, and any replica of the shard can
//! answer it.

pub mod attachments;
pub mod conversation_lists;
pub mod history;
pub mod profiles;
pub mod query;
pub mod references;

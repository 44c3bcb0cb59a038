//! Chooses user and group names that hash to a slot of a given shard.

use api_types::cluster::ShardInfo;

/// Returns a name that starts with `prefix` and hashes to a slot of `shard`. It can be used for a
/// user or a chat group.
///
/// # Panics
/// If `shard` is the metadata group, which has no slots.
#[must_use]
pub fn name_in(shard: &ShardInfo, prefix: &str) -> String {
    let [start, end] = shard.slots.expect("the shard has slots");
    let mut names = (0..100_000).map(|number| format!("{prefix}{number}"));
    names.find(|name| (start..end).contains(&chat::slot_of(name.as_bytes()))).expect("a name fits")
}

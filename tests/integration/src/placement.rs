//! Chooses names that fall into a given shard.

use api_types::cluster::ShardInfo;

/// Returns a name with this prefix for a user or a chat group in `shard`.
///
/// # Panics
/// For the metadata group, which has no slots.
#[must_use]
pub fn name_in(shard: &ShardInfo, prefix: &str) -> String {
    let [start, end] = shard.slots.expect("the shard has slots");
    let mut names = (0..100_000).map(|number| format!("{prefix}{number}"));
    names.find(|name| (start..end).contains(&chat::slot_of(name.as_bytes()))).expect("a name fits")
}

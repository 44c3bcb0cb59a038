//! Brings the schema of a store up to date when it is opened.
//!
//! A new file gets `schema.sql` and then the same additions as an old one, so the two cannot differ.

use rusqlite::Connection;

use super::SCHEMA_VERSION;

/// The schema version that versions 0.1 and 0.2 of the client wrote. The keyring converts their
/// secrets when it loads them.
const FIRST_SCHEMA_VERSION: u32 = 5;

/// The tables that were added after `schema.sql`. Each script does nothing if its table exists.
const ADDITIONS: [&str; 3] = [
    include_str!("migration/early_changes.sql"),
    include_str!("migration/skipped.sql"),
    include_str!("migration/values.sql"),
];

/// Whether [`upgrade`] can convert a store that has this `user_version`.
pub(super) fn is_supported(version: u32) -> bool {
    (FIRST_SCHEMA_VERSION..=SCHEMA_VERSION).contains(&version)
}

/// Adds what the store lacks. It also raises the schema version, so that a client which cannot read
/// the converted secrets refuses the file.
pub(super) fn upgrade(transaction: &Connection) -> rusqlite::Result<()> {
    ADDITIONS.iter().try_for_each(|script| transaction.execute_batch(script))?;
    transaction.pragma_update(None, "user_version", SCHEMA_VERSION)
}

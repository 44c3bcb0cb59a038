//! The key that encrypts the cluster's backups. It is replicated, so one copy stored by the
//! operator opens the backups of every node.

use std::fmt;

use serde::{Deserialize, Serialize};

/// 32 secret bytes. Its `Debug` never shows them. Boxed because commands contain it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupKey(pub Box<[u8; 32]>);

impl fmt::Debug for BackupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BackupKey(..)")
    }
}

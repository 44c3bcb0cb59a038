//! The key that encrypts the cluster's backups. All nodes share it through replication, so the
//! operator needs to store only one copy to decrypt the backups of every node.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The 32 secret bytes of the backup key. Its `Debug` output never shows them. They are boxed to
/// keep the commands that contain a key small.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupKey(pub Box<[u8; 32]>);

impl fmt::Debug for BackupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BackupKey(..)")
    }
}

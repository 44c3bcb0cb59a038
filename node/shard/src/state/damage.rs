//! Retries work that hits a damaged block on disk. This is for work that cannot wait until the
//! damage is repaired, such as installing a snapshot.

use raft::FatalError;
use store::tables::Tables;

/// The maximum number of attempts. Each failed attempt discovers at least one damaged file, which
/// later attempts do not hit again.
const ATTEMPTS_MAX: usize = 1000;

/// Runs `work`, and runs it again whenever it fails on a damaged block that had not been found
/// before. Blocks on disk I/O.
///
/// By the time of the retry, the tables have replaced that block with [lost
/// ranges](Tables::lost_ranges), which `work` must avoid or repair.
///
/// # Errors
/// The errors of `work`. The returned error never [counts as damage](FatalError::is_damage), so it
/// stops the node.
pub(crate) fn retry_after_damage<T>(
    tables: &dyn Tables,
    mut work: impl FnMut() -> Result<T, FatalError>,
) -> Result<T, FatalError> {
    for _ in 0..ATTEMPTS_MAX {
        match work() {
            Err(error) if error.is_damage() => drop(tables.lost_ranges()?),
            result => return result,
        }
    }
    Err(FatalError::new("too many files of the tables are damaged; replace this node's disk"))
}

//! Divides the process's limit of open files between clients and the node's own needs (decision
//! 0053).
//!
//! If the journal cannot open its next segment, the node stops. Clients must not be able to cause
//! that. So every file descriptor that a client can make the node open counts against a cap, and
//! the caps together leave a reserve for the node.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The maximum number of file descriptors that are reserved for the node's own use. The reserve is
/// half of the open file limit, up to this number.
///
/// The reserve covers the descriptors of the journal, tables, index, threads, peers, pushes, plain
/// uploads and the operations port.
const RESERVE_MAX: usize = 2048;
/// The process's limit on open files, divided by this number, is how many files downloads may have
/// open. Resumable uploads have a separate allowance of the same size.
const FILES_FRACTION: usize = 16;
/// The upper bound on open files for transfers, however high the open file limit is. More transfers
/// would not fit into the memory that connections may hold.
const FILES_MAX: usize = 4096;

/// How many file descriptors clients may occupy. The default is the budget of a process that has no
/// limit on open files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DescriptorBudget {
    /// Client connections.
    pub connections: usize,
    /// The number of files that downloads may have open. Resumable uploads may have the same number
    /// in addition.
    pub files: usize,
}

impl DescriptorBudget {
    /// Raises this process's soft limit of open files to its hard limit, and divides that limit
    /// between connections, file transfers and the reserve.
    pub fn claim() -> Self {
        let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
        if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
            tracing::warn!(%error, "cannot raise the soft limit of open files to the hard limit");
        }
        let limit = getrlimit(Resource::Nofile).current;
        Self::from_limit(limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX))
    }

    fn from_limit(limit: usize) -> Self {
        let files = (limit / FILES_FRACTION).min(FILES_MAX);
        let reserve = (limit / 2).min(RESERVE_MAX);
        Self { connections: limit - reserve - 2 * files, files }
    }
}

impl Default for DescriptorBudget {
    fn default() -> Self {
        Self::from_limit(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_is_the_documented_one() {
        for (limit, connections, files) in
            [(1024, 384, 64), (4096, 1536, 256), (32_768, 26_624, 2048)]
        {
            assert_eq!(
                DescriptorBudget::from_limit(limit),
                DescriptorBudget { connections, files }
            );
        }
    }
}

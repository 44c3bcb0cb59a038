//! The process's limit of open files, and how much of it clients may occupy (decision 0053).
//!
//! A journal that cannot open its next segment stops the node. So every descriptor that a client
//! can cause to be opened counts against a cap, and the caps together leave a reserve.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Largest reserve. It covers the journal, tables, index, threads, peers, pushes, plain uploads
/// and the operations port. The reserve is half of the limit, up to this number.
const RESERVE_MAX: usize = 2048;
/// Downloads may use the limit divided by this, and resumable uploads as many descriptors again.
const FILES_FRACTION: usize = 16;
/// More transfers than this do not fit into the memory that connections may hold.
const FILES_MAX: usize = 4096;

/// Descriptors that clients may occupy. The default is that of a process without a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DescriptorBudget {
    /// Client connections.
    pub connections: usize,
    /// Open files of downloads, and as many again of resumable uploads.
    pub files: usize,
}

impl DescriptorBudget {
    /// Raises the soft limit of this process to its hard limit, and divides the result.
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

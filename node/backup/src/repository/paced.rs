//! Uses a repository from async code, at a limited rate.

use runtime::blocking::blocking;
use runtime::byte_rate::ByteRateLimiter;

use super::BackupRepository;

/// A repository with a rate limit. The one limit covers both reading chunks from the repository and
/// reading the data that is to be stored in it.
pub(crate) struct PacedRepository {
    pub(crate) repo: BackupRepository,
    pub(crate) limiter: ByteRateLimiter,
}

impl PacedRepository {
    /// Wraps `repo`. If a chunk cannot be read through the returned handle, it is marked as
    /// damaged.
    pub(crate) fn new(repo: &BackupRepository, bytes_per_second: u64) -> Self {
        let repo = BackupRepository { marks_damage: true, ..repo.clone() };
        Self { repo, limiter: ByteRateLimiter::new(bytes_per_second) }
    }

    /// Runs `work` on a blocking thread, and then pauses as long as the rate limit requires for the
    /// chunks that `work` has read.
    pub(crate) async fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&BackupRepository) -> T + Send + 'static,
    ) -> T {
        let repo = self.repo.clone();
        let output = blocking(move || work(&repo)).await;
        let bytes = std::mem::take(&mut self.repo.activity.lock().bytes_read);
        if bytes > 0 {
            self.limiter.throttle(bytes).await;
        }
        output
    }
}

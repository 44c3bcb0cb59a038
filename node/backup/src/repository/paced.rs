//! Uses a repository from async code, at a limited rate.

use runtime::blocking::blocking;
use runtime::byte_rate::ByteRateLimiter;

use super::BackupRepository;

/// A repository, and one rate limit for what is read from it and for it.
pub(crate) struct PacedRepository {
    pub(crate) repo: BackupRepository,
    pub(crate) limiter: ByteRateLimiter,
}

impl PacedRepository {
    /// A chunk that cannot be read through the result is marked as damaged.
    pub(crate) fn new(repo: &BackupRepository, bytes_per_second: u64) -> Self {
        let repo = BackupRepository { marks_damage: true, ..repo.clone() };
        Self { repo, limiter: ByteRateLimiter::new(bytes_per_second) }
    }

    /// Runs `work` on a blocking thread, and then pauses for the chunks that it has read.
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

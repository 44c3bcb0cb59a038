//! The `synod` binary: chooses the allocator and calls the library.

/// The global allocator is mimalloc.
///
/// Sessions, log entries and rows cause many small allocations that one thread makes and another
/// frees. The system allocator spent an eighth of a loaded node's CPU time on these.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Limits how many pages a thread takes over from mimalloc's shared pool. A thread that already
/// owns more than this many pages of one size class does not reclaim any more.
///
/// By default there is no limit, so a thread that scans the tables ends up owning most of the block
/// cache's pages. When other threads evict blocks from those pages, they cannot reuse the freed
/// memory (`docs/decisions/0086-allocator-pages.md`).
const RECLAIMED_PAGES_MAX: std::ffi::c_long = 4;

fn main() -> std::process::ExitCode {
    configure_allocator();
    synod::run()
}

fn configure_allocator() {
    mimalloc::option_set(mimalloc::sys::mi_option_page_max_reclaim, RECLAIMED_PAGES_MAX);
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
    use std::sync::Barrier;

    use parking_lot::Mutex;

    fn resident_bytes() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.trim_end_matches("kB").trim().parse::<usize>().unwrap() * 1024
    }

    /// This test measures the memory of the whole process, so it must stay the only test of this
    /// binary.
    #[test]
    fn idle_threads_do_not_keep_the_blocks_that_others_evicted_from_a_cache() {
        const THREADS: usize = 16;
        const BLOCKS: usize = 14_000;
        /// Each scan reads large blocks and then small ones. The small blocks cannot reuse the
        /// space of the large ones.
        const BLOCK_BYTES: [usize; 2] = [5_120, 2_560];
        super::configure_allocator();
        let cache = Mutex::new(vec![Vec::new(); BLOCKS]);
        let all_done = Barrier::new(THREADS);
        let before = resident_bytes();
        let scan_then_idle = |thread: usize| {
            let mut cache = cache.lock();
            for read in 0..2 * BLOCKS {
                let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((thread, read));
                let evicted = usize::try_from(hash % BLOCKS as u64).unwrap();
                cache[evicted] = vec![1_u8; BLOCK_BYTES[read / BLOCKS]];
            }
            let resident = resident_bytes();
            drop(cache);
            all_done.wait();
            resident
        };
        let peak = std::thread::scope(|scope| {
            let threads: [_; THREADS] =
                std::array::from_fn(|thread| scope.spawn(move || scan_then_idle(thread)));
            threads.into_iter().map(|thread| thread.join().unwrap()).max().unwrap()
        });
        let percent = (peak - before) * 100 / (BLOCKS * BLOCK_BYTES[0]);
        assert!(percent < 300, "memory grew by {percent} % of the cache's size");
    }
}

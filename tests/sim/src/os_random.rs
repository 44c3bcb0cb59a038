//! Replaces the C library's `getrandom` with a seeded generator. Hash maps, openraft's election
//! timers and every other generator that seeds itself from the operating system become a function
//! of the simulation's seed.
//!
//! Each seed must run from start to end on one fresh thread, so that thread-local generators are
//! seeded again. Threads without a seed still use the kernel.

use std::cell::Cell;

use crate::rng::SeededRng;

thread_local! {
    static RNG_STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Makes `getrandom` deterministic on the current thread.
pub fn seed_thread(seed: u64) {
    RNG_STATE.set(Some(SeededRng::new(seed, "chance").next_u64()));
}

/// Fills `bytes` from this thread's generator. Returns `false` if the thread is not seeded.
fn fill(bytes: &mut [u8]) -> bool {
    let Ok(Some(state)) = RNG_STATE.try_with(Cell::get) else { return false };
    let mut rng = SeededRng::new(state, "fill");
    for chunk in bytes.chunks_mut(8) {
        let number = rng.next_u64().to_le_bytes();
        chunk.copy_from_slice(&number[..chunk.len()]);
    }
    RNG_STATE.set(Some(rng.next_u64()));
    true
}

/// Overrides the C library's `getrandom` in every binary that links this crate.
///
/// # Safety
/// As for the C function: `buffer` must point to `bytes` writable bytes.
#[allow(
    unsafe_code,
    reason = "the only way to control generators that seed themselves from the OS"
)]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(
    buffer: *mut libc::c_void,
    bytes: libc::size_t,
    flags: libc::c_uint,
) -> libc::ssize_t {
    // SAFETY: the caller promises that the buffer is writable for its length.
    let filled = fill(unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), bytes) });
    if filled {
        return libc::ssize_t::try_from(bytes).unwrap_or(libc::ssize_t::MAX);
    }
    // SAFETY: passes the caller's arguments unchanged to the system call.
    let written = unsafe { libc::syscall(libc::SYS_getrandom, buffer, bytes, flags) };
    libc::ssize_t::try_from(written).unwrap_or(-1)
}

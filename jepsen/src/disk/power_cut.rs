//! Simulates a power cut on a mounted ext4 or XFS file system with `EXT4_IOC_SHUTDOWN`, without
//! flushing its journal.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;

/// `EXT4_IOC_SHUTDOWN`, the same number as XFS's: `_IOR('X', 125, __u32)`.
const SHUTDOWN: libc::c_ulong = 0x8004_587d;
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: do not even write the file system's journal.
const NO_LOG_FLUSH: u32 = 2;

/// Shuts down the file system that contains `dir`, so that no further write reaches its device.
#[expect(unsafe_code, reason = "this ioctl has no safe wrapper")]
pub(super) fn shut_down(dir: &Path) -> io::Result<()> {
    let dir = File::open(dir)?;
    let flags = NO_LOG_FLUSH;
    // SAFETY: the request reads one u32 through the pointer, and `flags` outlives the call.
    let result = unsafe { libc::ioctl(dir.as_raw_fd(), SHUTDOWN, &raw const flags) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

//! A TAP interface through which this process reads and writes Ethernet frames. Dropping it removes
//! the interface.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt as _;

use rustix::io::{read, write};

use crate::cluster::{ErrorContext as _, HarnessError};

use super::namespace::Namespace;

/// `_IOW('T', 202, int)`.
const TUNSETIFF: libc::c_ulong = 0x4004_54ca;
/// `IFF_TAP | IFF_NO_PI`: raw Ethernet frames without a packet info header.
const TAP_FLAGS: u16 = 0x0002 | 0x1000;
/// The maximum length of an interface name, including the terminating NUL.
const NAME_BYTES: usize = 16;
/// The size of the buffer for one frame. It is larger than any frame on a link without offloading.
pub(super) const FRAME_BYTES_MAX: usize = 2048;

/// The part of `struct ifreq` that is used here, padded to its full size.
#[repr(C)]
struct InterfaceRequest {
    name: [u8; NAME_BYTES],
    flags: u16,
    padding: [u8; 22],
}

/// A TAP interface that this process reads and writes.
#[derive(Debug)]
pub(super) struct Tap(File);

impl Tap {
    /// Creates the interface in `namespace`.
    pub(super) fn open(namespace: &Namespace, name: &str) -> Result<Self, HarnessError> {
        namespace.run_inside(|| Self::open_in_current_namespace(name))?
    }

    fn open_in_current_namespace(name: &str) -> Result<Self, HarnessError> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open("/dev/net/tun")
            .context("/dev/net/tun")?;
        let mut request =
            InterfaceRequest { name: [0; NAME_BYTES], flags: TAP_FLAGS, padding: [0; 22] };
        if name.len() >= NAME_BYTES {
            return Err(HarnessError::new(format!("interface name {name} is too long")));
        }
        request.name[..name.len()].copy_from_slice(name.as_bytes());
        attach(&file, &mut request).context(format_args!("creating interface {name}"))?;
        Ok(Self(file))
    }

    /// Reads the next frame without blocking and returns its length, or `None` if there is none.
    pub(super) fn read(&self, buffer: &mut [u8; FRAME_BYTES_MAX]) -> Option<usize> {
        // Reading from an interface that is going down returns an error. Treat that as if no frame
        // were available.
        read(&self.0, &mut buffer[..]).ok().filter(|length| *length > 0)
    }

    /// Writes a frame, dropping it if the interface's queue is full.
    pub(super) fn write(&self, frame: &[u8]) {
        let _ = write(&self.0, frame);
    }
}

impl AsFd for Tap {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

#[expect(unsafe_code, reason = "this ioctl has no safe wrapper")]
fn attach(file: &File, request: &mut InterfaceRequest) -> io::Result<()> {
    // SAFETY: the kernel reads and writes a 40-byte `struct ifreq`, and `request` has that size.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), TUNSETIFF, std::ptr::from_mut(request)) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

const _: () = assert!(size_of::<InterfaceRequest>() == 40);

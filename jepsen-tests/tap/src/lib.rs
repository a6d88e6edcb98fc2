//! Opens a TAP device: a virtual Ethernet interface backed by a file. Each read returns a frame that the
//! kernel sent on the interface, and each write delivers a frame to the interface.
//!
//! `cluster::network` in jepsen-tests forwards the frames. The kernel removes the device when the file is
//! closed, even if the process is killed.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// The ioctl that attaches an open `/dev/net/tun` file to a new device.
const TUNSETIFF: libc::Ioctl = 0x4004_54ca;
/// Selects a TAP device (Ethernet frames) rather than a TUN device (IP packets).
const IFF_TAP: i16 = 0x0002;
/// Omits the packet information header before each frame.
const IFF_NO_PI: i16 = 0x1000;
/// Size of an interface name in bytes, including the NUL terminator.
const NAME_BYTES: usize = 16;

/// The kernel's `struct ifreq`, with the fields that `TUNSETIFF` reads.
#[repr(C)]
struct Request {
    name: [u8; NAME_BYTES],
    flags: i16,
    rest: [u8; 22],
}

/// Creates a TAP device with this name. Reads are non-blocking: they return `WouldBlock` if no frame is
/// pending.
///
/// # Errors
/// Fails if the name is empty or too long, or with the kernel's error, such as permission denied.
pub fn open(name: &str) -> io::Result<File> {
    if name.is_empty() || name.len() >= NAME_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("invalid device name {name:?}")));
    }
    let mut options = File::options();
    std::os::unix::fs::OpenOptionsExt::custom_flags(&mut options, libc::O_NONBLOCK | libc::O_CLOEXEC);
    let file = options.read(true).write(true).open("/dev/net/tun")?;
    let mut request = Request { name: [0; NAME_BYTES], flags: IFF_TAP | IFF_NO_PI, rest: [0; 22] };
    request.name[..name.len()].copy_from_slice(name.as_bytes());
    // SAFETY: the descriptor is open for the whole call, and the request is a live, writable value of
    // the size that the kernel's `struct ifreq` has.
    let made = unsafe { libc::ioctl(file.as_raw_fd(), TUNSETIFF, &raw mut request) };
    if made < 0 { Err(io::Error::last_os_error()) } else { Ok(file) }
}

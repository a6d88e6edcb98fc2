//! Counts this process's file descriptors, and recognises a shortage of them.

use std::io;

use rustix::io::Errno;

const DESCRIPTORS: &str = "/proc/self/fd";

/// Returns the number of open file descriptors, or `None` if `/proc` does not provide it.
pub fn count() -> Option<u64> {
    // Since Linux 6.2, the directory's size is the count. Listing it takes a microsecond per descriptor.
    match std::fs::metadata(DESCRIPTORS).ok()?.len() {
        0 => Some(std::fs::read_dir(DESCRIPTORS).ok()?.count() as u64),
        count => Some(count),
    }
}

/// Returns whether `error` says that this process or the host has no free descriptor.
pub fn is_shortage(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Returns whether no descriptor is free at this moment.
pub fn are_used_up() -> bool {
    std::os::unix::net::UnixDatagram::unbound().is_err_and(|error| is_shortage(&error))
}

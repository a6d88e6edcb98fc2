//! Waits out a shortage of file descriptors. Unlike other I/O errors, it says nothing about the disk.

use std::io;
use std::time::Duration;

use quorate_runtime::open_files::is_shortage;

const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Five minutes. The error then ends the member, and its restart frees any descriptors that it has leaked.
const RETRIES_MAX: u32 = 3000;

/// Calls `open` until neither the process nor the host is out of descriptors. Blocks the thread, as a slow disk would.
pub fn with_descriptors<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for retry in 0..RETRIES_MAX {
        match open() {
            Err(error) if is_shortage(&error) => {
                if retry == 0 {
                    tracing::warn!(%error, "waiting for a free file descriptor; check the limits on open files");
                }
                std::thread::sleep(RETRY_DELAY);
            }
            result => return result,
        }
    }
    open()
}

//! Counts this process's file descriptors.

const DESCRIPTORS: &str = "/proc/self/fd";

/// Returns the number of open file descriptors, or `None` if `/proc` does not provide it.
pub fn count() -> Option<u64> {
    // Since Linux 6.2, the directory's size is the count. Listing it takes a microsecond per descriptor.
    match std::fs::metadata(DESCRIPTORS).ok()?.len() {
        0 => Some(std::fs::read_dir(DESCRIPTORS).ok()?.count() as u64),
        count => Some(count),
    }
}

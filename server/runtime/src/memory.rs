//! Reports the memory available to this process, considering the machine, its cgroup and `RLIMIT_DATA`.
//!
//! The page cache counts as free memory. On a system without procfs, the available memory is unknown, and the
//! member then never rejects a request for lack of memory.

use std::fs;
use std::path::Path;

/// Available and total memory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// Bytes that can still be allocated.
    pub free: u64,
    /// The machine's memory size or the cgroup's limit.
    pub total: u64,
}

impl Memory {
    /// Returns whether the process is close to running out of memory. The threshold for free memory is 384
    /// MiB or a third of the total, whichever is less. The member needs this reserve to write a checkpoint
    /// and to finish the writes in flight.
    pub fn is_low(self) -> bool {
        self.free < (self.total / 3).min(384 << 20)
    }
}

/// Returns the lowest of the limits on this process's memory, in bytes.
pub fn limit() -> Option<u64> {
    bounds(Path::new("/")).map(|memory| memory.total).min()
}

/// Returns the free and total memory under the tightest limit, which is the one with the fewest free bytes.
pub fn available() -> Option<Memory> {
    available_under(Path::new("/"))
}

fn available_under(root: &Path) -> Option<Memory> {
    bounds(root).min_by_key(|memory| memory.free)
}

fn bounds(root: &Path) -> impl Iterator<Item = Memory> {
    [machine_memory(root), cgroup_memory(root), data_limit(root)].into_iter().flatten()
}

/// Returns the free and total memory under `RLIMIT_DATA`, or `None` if that limit is not set. Only half of
/// the limit counts as usable, because it also covers address space that is reserved but unused, such as
/// thread stacks and the allocator's spare memory.
fn data_limit(root: &Path) -> Option<Memory> {
    let number = |file: &str, name: &str| {
        let text = fs::read_to_string(root.join(file)).ok()?;
        text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse::<u64>().ok()
    };
    // Without a limit the value is "unlimited", which fails to parse and yields `None`.
    let total = number("proc/self/limits", "Max data size")? / 2;
    Some(Memory { free: total.saturating_sub(number("proc/self/status", "RssAnon:")? << 10), total })
}

fn machine_memory(root: &Path) -> Option<Memory> {
    let text = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let kib = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse::<u64>().ok()
    };
    Some(Memory { free: kib("MemAvailable:")? << 10, total: kib("MemTotal:")? << 10 })
}

/// Reads the cgroup v2 limit and usage. The kernel's admin-guide/cgroup-v2.rst describes the files.
fn cgroup_memory(root: &Path) -> Option<Memory> {
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let directory = root.join("sys/fs/cgroup").join(own);
    let number = |name: &str| fs::read_to_string(directory.join(name)).ok()?.trim().parse::<u64>().ok();
    // Without a limit the file contains "max", which fails to parse and yields `None`.
    let total = number("memory.max")?;
    let used = number("memory.current")?;
    let stat = fs::read_to_string(directory.join("memory.stat")).unwrap_or_default();
    let cached = stat.lines().find_map(|line| line.strip_prefix("inactive_file "));
    let cached = cached.and_then(|bytes| bytes.parse::<u64>().ok()).unwrap_or(0);
    Some(Memory { free: total.saturating_sub(used.saturating_sub(cached)), total })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lower_limit_applies_and_page_cache_counts_as_free() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let write = |name: &str, text: &str| {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().expect("a parent directory")).expect("the directory is created");
            fs::write(file, text).expect("written");
        };
        assert_eq!(available_under(root.path()), None);
        write("proc/meminfo", "MemTotal:  1000000 kB\nMemFree: 1 kB\nMemAvailable:   500000 kB\n");
        assert_eq!(available_under(root.path()), Some(Memory { free: 512_000_000, total: 1_024_000_000 }));
        write("proc/self/cgroup", "0::/a/b\n");
        write("sys/fs/cgroup/a/b/memory.max", "max\n");
        write("sys/fs/cgroup/a/b/memory.current", "90000000\n");
        assert_eq!(
            available_under(root.path()).map(|memory| memory.free),
            Some(512_000_000),
            "a cgroup without a limit is ignored"
        );
        write("sys/fs/cgroup/a/b/memory.max", "100000000\n");
        assert_eq!(available_under(root.path()).map(|memory| memory.free), Some(10_000_000));
        write("sys/fs/cgroup/a/b/memory.stat", "anon 1\ninactive_file 30000000\n");
        assert_eq!(available_under(root.path()).map(|memory| memory.free), Some(40_000_000));
        write("proc/self/status", "RssAnon:\t    1000 kB\n");
        write(
            "proc/self/limits",
            "Max data size             4000000              unlimited            bytes\n",
        );
        assert_eq!(available_under(root.path()), Some(Memory { free: 976_000, total: 2_000_000 }));
    }

    #[test]
    fn low_memory_threshold_is_a_third_capped_at_384_mib() {
        assert!(Memory { free: 9, total: 30 }.is_low() && !Memory { free: 10, total: 30 }.is_low());
        assert!(!Memory { free: 400 << 20, total: 1 << 40 }.is_low());
    }
}

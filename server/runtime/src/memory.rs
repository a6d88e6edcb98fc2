//! Reports the memory available to this process, considering both the machine and its cgroup.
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
    /// Returns whether the process is close to running out of memory: free memory is below both 128 MiB and
    /// 5% of the total.
    pub fn is_low(self) -> bool {
        self.free < (self.total / 20).min(128 << 20)
    }
}

/// Returns the memory of the machine or of the cgroup, whichever has less available.
pub fn available() -> Option<Memory> {
    available_under(Path::new("/"))
}

fn available_under(root: &Path) -> Option<Memory> {
    let bounds = [machine_memory(root), cgroup_memory(root)];
    bounds.into_iter().flatten().min_by_key(|memory| memory.free)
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
    }

    #[test]
    fn low_memory_threshold_is_5_percent_capped_at_128_mib() {
        assert!(Memory { free: 4, total: 100 }.is_low() && !Memory { free: 5, total: 100 }.is_low());
        assert!(!Memory { free: 200 << 20, total: 1 << 40 }.is_low());
    }
}

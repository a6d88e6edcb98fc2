//! Reports the memory available to this process, considering the machine, its cgroups and `RLIMIT_DATA`.
//!
//! The page cache counts as free memory. On a system without procfs, the available memory is unknown, and the
//! member then never rejects a request for lack of memory.

use std::fs;
use std::path::{Path, PathBuf};

/// cgroup v1 reports "no limit" as a number above this one.
const UNLIMITED: u64 = 1 << 62;

/// The files of one cgroup version's memory controller. The kernel's admin guide describes them.
struct Controller {
    /// The controller's name in `/proc/self/cgroup`, which is also its directory below `/sys/fs/cgroup`.
    name: &'static str,
    limits: &'static [&'static str],
    usage: &'static str,
    /// The entries of `memory.stat` for memory that the kernel reclaims before it kills a process.
    reclaimable: &'static [&'static str],
}

const CGROUP_V1: Controller = Controller {
    name: "memory",
    limits: &["memory.limit_in_bytes"],
    usage: "memory.usage_in_bytes",
    reclaimable: &["total_inactive_file ", "total_active_file "],
};
const CGROUP_V2: Controller = Controller {
    name: "",
    // Above `memory.high`, the kernel stalls the process.
    limits: &["memory.max", "memory.high"],
    usage: "memory.current",
    reclaimable: &["inactive_file ", "active_file ", "slab_reclaimable "],
};

/// Available and total memory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// Bytes that can still be allocated.
    pub free: u64,
    /// The machine's memory size or the cgroup's limit.
    pub total: u64,
}

impl Memory {
    /// Returns whether the process is close to running out of memory. The threshold for free memory is a
    /// third of the total, kept between 112 and 384 MiB, but at most half of the total. The member needs this
    /// reserve to write a checkpoint and to finish the writes in flight.
    pub fn is_low(self) -> bool {
        self.free < self.reserve()
    }

    /// Returns how many more bytes can be allocated before memory is low.
    pub fn headroom(self) -> u64 {
        self.free.saturating_sub(self.reserve())
    }

    fn reserve(self) -> u64 {
        (self.total / 3).clamp(112 << 20, 384 << 20).min(self.total / 2)
    }
}

/// Returns the bytes that this process has allocated and touched. Mapped files do not count, because they are page cache.
pub fn used() -> Option<u64> {
    Some(field(&fs::read_to_string("/proc/self/status").ok()?, "RssAnon:")? << 10)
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
    let cgroups = [CGROUP_V1, CGROUP_V2].map(|controller| controller.bounds(root).unwrap_or_default());
    machine_memory(root).into_iter().chain(data_limit(root)).chain(cgroups.into_iter().flatten())
}

/// Returns the free and total memory under `RLIMIT_DATA`, or `None` if that limit is not set. Only half of
/// the limit counts as usable, because it also covers address space that is reserved but unused, such as
/// thread stacks and the allocator's spare memory.
fn data_limit(root: &Path) -> Option<Memory> {
    let number = |file: &str, name: &str| field(&fs::read_to_string(root.join(file)).ok()?, name);
    // Without a limit the value is "unlimited", which fails to parse and yields `None`.
    let total = number("proc/self/limits", "Max data size")? / 2;
    Some(Memory { free: total.saturating_sub(number("proc/self/status", "RssAnon:")? << 10), total })
}

fn machine_memory(root: &Path) -> Option<Memory> {
    let text = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    Some(Memory { free: field(&text, "MemAvailable:")? << 10, total: field(&text, "MemTotal:")? << 10 })
}

impl Controller {
    /// Returns the memory of each cgroup that limits this process: its own and all visible ancestors.
    fn bounds(&self, root: &Path) -> Option<Vec<Memory>> {
        let groups = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
        let own = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            controllers.split(',').any(|name| name == self.name).then_some(Path::new(path))
        })?;
        // A container without a cgroup namespace sees the host's path, but only its own subtree is mounted.
        let mount = root.join("sys/fs/cgroup").join(self.name);
        let own = (0..=own.iter().count())
            .map(|hidden| mount.join(own.iter().skip(hidden).collect::<PathBuf>()))
            .find(|directory| directory.is_dir())?;
        let groups = own.ancestors().take_while(|directory| directory.starts_with(&mount));
        Some(groups.filter_map(|directory| self.memory(directory, directory == own)).collect())
    }

    fn memory(&self, directory: &Path, is_own: bool) -> Option<Memory> {
        let read = |name: &str| fs::read_to_string(directory.join(name)).unwrap_or_default();
        // Without a limit, a v2 file contains "max", which fails to parse.
        let limits = self.limits.iter().filter_map(|name| field(&read(name), ""));
        let limit = limits.min().filter(|limit| *limit < UNLIMITED);
        // The statistics of a large subtree are slow to read.
        let stat = (is_own || limit.is_some()).then(|| read("memory.stat"))?;
        // v1 also reports the limits of ancestors that a container cannot see.
        let inherited = field(&stat, "hierarchical_memory_limit ").filter(|limit| *limit < UNLIMITED);
        let total = limit.into_iter().chain(inherited).min()?;
        let reclaimable: u64 = self.reclaimable.iter().filter_map(|name| field(&stat, name)).sum();
        let used = field(&read(self.usage), "")?.saturating_sub(reclaimable);
        Some(Memory { free: total.saturating_sub(used), total })
    }
}

/// Returns the number that follows `name` at the start of a line.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, name: &str, text: &str) {
        let file = root.join(name);
        fs::create_dir_all(file.parent().expect("a parent directory")).expect("the directory is created");
        fs::write(file, text).expect("written");
    }

    #[test]
    fn limits_of_both_cgroup_versions_and_of_parents_apply() {
        let v1 = [
            ("limit_in_bytes", "100"),
            ("usage_in_bytes", "90"),
            ("stat", "active_file 1\ntotal_inactive_file 10\ntotal_active_file 20"),
        ];
        let inherited = [
            ("limit_in_bytes", "9223372036854771712"),
            ("usage_in_bytes", "60"),
            ("stat", "hierarchical_memory_limit 100"),
        ];
        let v2 = [("max", "100"), ("current", "90"), ("stat", "shmem 5\ninactive_file 10\nactive_file 20")];
        for (listed, own, limited, files) in [
            ("4:memory:/pod/app\n0::/", "memory/pod/app", "memory/pod/app", v1),
            ("4:cpu,memory:/pod/app", "memory/pod/app", "memory/pod", v1),
            ("4:memory:/docker/id", "memory", "memory", v1),
            ("4:memory:/docker/id/unit", "memory/unit", "memory/unit", v1),
            ("4:memory:/", "memory", "memory", inherited),
            ("0::/pod/app", "pod/app", "pod", v2),
            ("0::/", ".", ".", [("max", "max"), ("high", "100"), ("current", "60")]),
        ] {
            let root = tempfile::tempdir().expect("a temporary directory");
            write(root.path(), "proc/self/cgroup", listed);
            write(root.path(), &format!("sys/fs/cgroup/{own}/cgroup.procs"), "");
            for (name, text) in files {
                write(root.path(), &format!("sys/fs/cgroup/{limited}/memory.{name}"), text);
            }
            assert_eq!(available_under(root.path()), Some(Memory { free: 40, total: 100 }), "{listed}");
        }
    }

    #[test]
    fn the_lower_limit_applies_and_page_cache_counts_as_free() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let write = |name, text| write(root.path(), name, text);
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
    fn low_memory_threshold_is_a_third_within_bounds() {
        for (total_mib, reserve_mib) in [(128, 64), (256, 112), (600, 200), (1 << 20, 384)] {
            let (total, free) = (total_mib << 20, reserve_mib << 20);
            assert!(Memory { free: free - 1, total }.is_low() && !Memory { free, total }.is_low());
        }
    }
}

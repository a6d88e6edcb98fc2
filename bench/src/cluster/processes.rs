//! Reads the CPU time, memory and disk usage of processes from the kernel.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_testing::launcher::status_field;

use crate::failure::Outcome;

/// Clock ticks per second (`USER_HZ`), which is 100 on all current Linux architectures.
const TICKS: u64 = 100;

/// Returns the total user and system CPU time of the processes, in microseconds. The resolution is 10 ms.
pub fn cpu_micros(pids: &[u32]) -> u64 {
    pids.iter().filter_map(|pid| ticks(&format!("/proc/{pid}"))).sum::<u64>() * (1_000_000 / TICKS)
}

/// The name and the CPU time in microseconds of each thread of a process, by thread id.
pub type ThreadTimes = BTreeMap<String, (String, u64)>;

/// Returns the name and the CPU time of each thread that has run since `before`, with the busiest first.
pub fn busy_threads(pid: u32, before: &ThreadTimes) -> Outcome<Vec<(String, u64)>> {
    let mut threads: Vec<(String, u64)> = thread_cpu_micros(pid)?
        .into_iter()
        .map(|(id, (name, micros))| (name, micros.saturating_sub(before.get(&id).map_or(0, |old| old.1))))
        .filter(|(_, micros)| *micros > 0)
        .collect();
    threads.sort_by_key(|(_, micros)| std::cmp::Reverse(*micros));
    Ok(threads)
}

/// Reads the CPU time of each thread of a process.
pub fn thread_cpu_micros(pid: u32) -> Outcome<ThreadTimes> {
    let mut threads = BTreeMap::new();
    for entry in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let id = entry?.file_name().to_string_lossy().into_owned();
        let dir = format!("/proc/{pid}/task/{id}");
        // Skip a thread that has exited since the directory was read.
        if let (Ok(name), Some(ticks)) = (std::fs::read_to_string(format!("{dir}/comm")), ticks(&dir)) {
            threads.insert(id, (name.trim().to_owned(), ticks * (1_000_000 / TICKS)));
        }
    }
    Ok(threads)
}

/// Returns the largest resident set size among the processes, in MiB.
pub fn resident_mib(pids: &[u32]) -> Option<f64> {
    let largest = pids.iter().filter_map(|pid| status_field(*pid, "VmRSS:")).max()?;
    Some(largest as f64 / 1024.0)
}

/// Returns the peak resident set size of a process, in MiB.
pub fn peak_resident_mib(pid: u32) -> Option<f64> {
    Some(status_field(pid, "VmHWM:")? as f64 / 1024.0)
}

/// Returns the bytes that a process has read from disks, and written to them.
pub fn disk_bytes(pid: u32) -> Outcome<[u64; 2]> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/io"))?;
    let field = |name| text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().parse();
    Ok([field("read_bytes: ")?, field("write_bytes: ")?])
}

/// Returns the total size of the files under a directory, in MiB. Skips those that are deleted meanwhile.
pub fn dir_size_mib(dir: &Path) -> f64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => dir_size_mib(&entry.path()),
        found => found.map_or(0.0, |found| found.len() as f64 / f64::from(1 << 20)),
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}

/// Returns the one-minute load average. A value above the CPU count means that tasks had to wait.
pub fn load_average() -> Option<f64> {
    std::fs::read_to_string("/proc/loadavg").ok()?.split(' ').next()?.parse().ok()
}

/// Returns the CPU count, CPU model and kernel release.
pub fn machine() -> String {
    let cpu = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpu.lines().find(|line| line.starts_with("model name"));
    let model = model.and_then(|line| line.split_once(": ")).map_or("unknown processor", |(_, name)| name);
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!("{cores} × {model}, Linux {}", kernel.trim())
}

/// Reads the CPU time of the process or thread whose directory in `/proc` is `dir`.
fn ticks(dir: &str) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("{dir}/stat")).ok()?;
    // The command name, which is in parentheses, may contain spaces. Split only the text after the closing
    // parenthesis, so that the field positions are fixed.
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    Some(fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?)
}

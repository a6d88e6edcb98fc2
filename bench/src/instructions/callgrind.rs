//! Reads the profiles of a process that runs under valgrind's callgrind.

use std::ops::AddAssign;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::failure::Outcome;

/// The options of valgrind that make it write these profiles.
pub const OPTIONS: &[&str] = &["--tool=callgrind", "--separate-threads=yes", "--compress-strings=no"];

/// What a thread has executed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub instructions: u64,
    /// The calls of mimalloc, which a stripped program does not show.
    pub allocations: u64,
    /// The calls of `memcpy` and `memmove`.
    pub copies: u64,
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        self.instructions += other.instructions;
        self.allocations += other.allocations;
        self.copies += other.copies;
    }
}

impl Counts {
    /// Parses a profile whose names are not compressed.
    pub fn parse(profile: &str) -> Outcome<Counts> {
        let (mut counts, mut caller, mut callee) = (Counts::default(), "", "");
        for line in profile.lines() {
            match line.split_once(['=', ':']) {
                Some(("summary", total)) => counts.instructions = total.trim().parse()?,
                Some(("fn", name)) => caller = name,
                Some(("cfn", name)) => callee = name,
                Some(("calls", rest)) => {
                    let calls: u64 = rest.split(' ').next().unwrap_or_default().parse()?;
                    if is_mimalloc(callee) && callee.contains("alloc") && !is_mimalloc(caller) {
                        counts.allocations += calls;
                    } else if callee.contains("memcpy") || callee.contains("memmove") {
                        counts.copies += calls;
                    }
                }
                _ => {}
            }
        }
        Ok(counts)
    }
}

fn is_mimalloc(function: &str) -> bool {
    function.trim_start_matches('_').starts_with("mi_")
}

/// Makes a process write its profiles since the previous dump into `directory`, where callgrind gives them this
/// `number`. Returns each thread's name and file.
pub async fn dump(pid: u32, directory: &Path, number: u32) -> Outcome<Vec<(String, PathBuf)>> {
    monitor(pid, "dump").await?;
    // A line reads "Thread 2: status = VgTs_WaitSys syscall 202 (lwpid 27821)".
    let profile = |line: &str| {
        let (thread, rest) = line.strip_prefix("Thread ")?.split_once(':')?;
        let task = rest.split_once("(lwpid ")?.1.strip_suffix(')')?;
        let name = std::fs::read_to_string(format!("/proc/{pid}/task/{task}/comm")).ok()?;
        let file = directory.join(format!("callgrind.out.{pid}.{number}-{thread:0>2}"));
        // valgrind gives the first thread its own name.
        let name = if thread == "1" { "main" } else { name.trim() };
        file.exists().then(|| (name.to_owned(), file))
    };
    let profiles: Vec<_> = monitor(pid, "v.info scheduler").await?.lines().filter_map(profile).collect();
    if profiles.is_empty() {
        return Err(format!("callgrind wrote no profile of process {pid}").into());
    }
    Ok(profiles)
}

async fn monitor(pid: u32, request: &str) -> Outcome<String> {
    let mut command = Command::new("vgdb");
    command.arg(format!("--pid={pid}")).arg(request);
    // The clients' sessions need this thread for their pings.
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    if !output.status.success() {
        return Err(format!("vgdb failed: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn calls_within_the_allocator_do_not_count_again() {
    let profile = "summary: 90\nfn=a::b\ncfn=mi_malloc_aligned\ncalls=3 0\ncfn=__memcpy_avx\ncalls=5 0\n\
                   fn=mi_malloc_aligned\ncfn=_mi_malloc_generic\ncalls=1 0\n";
    assert_eq!(Counts::parse(profile).ok(), Some(Counts { instructions: 90, allocations: 3, copies: 5 }));
}

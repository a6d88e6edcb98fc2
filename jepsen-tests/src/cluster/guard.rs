//! The cleanup guard: a small shell process that kills the members if the harness dies.
//!
//! The shell reads process ids from a pipe whose write end only the harness holds. When the harness exits,
//! even by a panic or `kill -9`, the pipe closes. The guard then kills the remaining processes, unmounts the
//! disks, and removes the network namespaces and the directory. It has its own process group, so that Ctrl-C
//! reaches the harness first.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};

use super::ClusterError;

const SCRIPT: &str = r#"
pids=""
namespaces=""
mounts=""
while read -r word what; do
  case "$word" in
    namespace) namespaces="$namespaces $what" ;;
    mount) mounts="$mounts$what
" ;;
    *)
      rest=""
      for known in $pids; do [ "$known" = "$what" ] || rest="$rest $known"; done
      pids="$rest"
      [ "$word" = add ] && pids="$pids $what"
      ;;
  esac
done
for pid in $pids; do kill -9 "$pid" 2>/dev/null; done
# Also kill members that were started but not yet registered: their data is in our directory.
[ -n "$1" ] && for process in /proc/[0-9]*; do
  if tr '\0' '\n' 2>/dev/null < "$process/cmdline" | grep -q -F -- "$1/member-"; then
    kill -9 "${process#/proc/}" 2>/dev/null
  fi
done
printf '%s' "$mounts" | while read -r mount; do
  while umount -l "$mount" 2>/dev/null; do :; done
done
for namespace in $namespaces; do ip netns del "$namespace" 2>/dev/null; done
[ "$2" = remove ] && rm -rf -- "$1"
exit 0
"#;

/// A handle to the cleanup shell. Dropping it runs the cleanup and waits for it.
#[derive(Debug)]
pub(crate) struct Guard {
    shell: Child,
    pipe: Option<ChildStdin>,
}

impl Guard {
    /// Starts a shell process that cleans up when the test harness exits. The shell:
    /// - kills the processes registered with `Guard::add`;
    /// - kills any other member whose data is in `dir`, if `dir` is given;
    /// - deletes `dir`, if `removes` is true.
    pub(crate) fn start(dir: Option<&Path>, removes: bool) -> Result<Guard, ClusterError> {
        let dir = dir.map(Path::as_os_str).unwrap_or_default();
        let mut shell = Command::new("/bin/sh")
            .args(["-c", SCRIPT, "quorate-guard"])
            .arg(dir)
            .arg(if removes { "remove" } else { "keep" })
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .map_err(|source| ClusterError::Spawn { program: "/bin/sh".into(), source })?;
        let pipe = shell.stdin.take();
        Ok(Guard { shell, pipe })
    }

    /// Registers a process to be killed when the harness exits.
    pub(crate) fn add(&mut self, pid: u32) -> Result<(), ClusterError> {
        self.send("add", pid)
    }

    /// Unregisters a process that has been reaped, because the kernel may reuse its pid.
    pub(crate) fn forget(&mut self, pid: u32) -> Result<(), ClusterError> {
        self.send("forget", pid)
    }

    /// Registers a network namespace to be deleted when the harness exits.
    pub(super) fn namespace(&mut self, name: &str) -> Result<(), ClusterError> {
        self.send("namespace", name)
    }

    /// Registers a mount point to be unmounted when the harness exits.
    pub(super) fn mount(&mut self, dir: &Path) -> Result<(), ClusterError> {
        self.send("mount", dir.display())
    }

    fn send(&mut self, word: &str, what: impl std::fmt::Display) -> Result<(), ClusterError> {
        let Some(pipe) = &mut self.pipe else { return Ok(()) };
        writeln!(pipe, "{word} {what}")
            .map_err(|source| ClusterError::Spawn { program: "the cleanup guard".into(), source })
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        drop(self.pipe.take());
        // The shell exits when its pipe closes. Wait for it, so that it does not become a zombie.
        if let Err(error) = self.shell.wait() {
            eprintln!("failed to wait for the cleanup guard: {error}");
        }
    }
}

//! A shell that cleans up after a test, even if the test dies by `kill -9`.
//!
//! The shell waits for the end of a pipe whose write end only the test holds. It leads its own process group,
//! so Ctrl-C does not reach it.

use std::ffi::OsStr;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A script that runs when this value is dropped or the process exits. Dropping waits for it.
#[derive(Debug)]
pub struct Cleanup(Child);

impl Cleanup {
    /// Arranges for `script` to run with `argument` as `$1`.
    pub fn new(script: &str, argument: impl AsRef<OsStr>) -> io::Result<Cleanup> {
        // The kernel sends SIGHUP to an orphaned group that contains a paused process.
        let script = format!("trap '' HUP; read -r _; {script}");
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &script, "quorate-cleanup"]).arg(argument).process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Cleanup)
    }

    /// Arranges for a directory to be removed.
    pub fn directory(dir: &Path) -> io::Result<Cleanup> {
        // After a crash, other cleanups may still be killing its writers or unmounting parts of it.
        Cleanup::new(r#"for _ in 1 2 3 4 5; do rm -rf -- "$1" && break; sleep 1; done"#, dir)
    }

    pub(super) fn process_group(&self) -> i32 {
        self.0.id().cast_signed()
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        // `wait` closes the pipe first.
        if let Err(error) = self.0.wait() {
            eprintln!("failed to wait for a cleanup script: {error}");
        }
    }
}

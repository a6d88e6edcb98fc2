//! Hides the credentials in this process's arguments, which every user of the machine can list.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;

/// The position of `arg_start` among the fields of /proc/self/stat that follow the program's name. See proc_pid_stat(5).
const ARG_START: usize = 45;

/// Overwrites the secret part of each value of `--auth`. Call this once the arguments are parsed.
pub fn hide_credentials() -> io::Result<()> {
    let mut arguments = fs::read("/proc/self/cmdline")?;
    if !mask(&mut arguments) {
        return Ok(());
    }
    let stat = fs::read_to_string("/proc/self/stat")?;
    let start = stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(ARG_START)?.parse().ok());
    let start = start.ok_or(io::ErrorKind::InvalidData)?;
    OpenOptions::new().write(true).open("/proc/self/mem")?.write_all_at(&arguments, start)
}

/// Masks the credentials in a list of NUL-terminated arguments, and returns whether there were any.
fn mask(arguments: &mut [u8]) -> bool {
    let mut has_masked = false;
    let mut follows_option = false;
    for argument in arguments.split_mut(|byte| *byte == 0) {
        let is_option = argument == b"--auth";
        let value = match argument.starts_with(b"--auth=") {
            true => &mut argument["--auth=".len()..],
            false if follows_option => argument,
            false => &mut [],
        };
        // The name of a file is no secret.
        if !value.is_empty() && !value.starts_with(b"@") {
            value.fill(b'x');
            has_masked = true;
        }
        follows_option = is_option;
    }
    has_masked
}

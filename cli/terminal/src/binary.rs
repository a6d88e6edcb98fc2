//! Executes a binary without `execvp`, which passes any file that the kernel rejects to `sh`.
//!
//! That suits a script without a `#!` line. A binary for another machine must fail with the kernel's reason instead, as
//! it does in a shell.

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::Command;

use nix::libc;
use rustix::fs::{Access, access};

/// How many bytes shells read to tell a binary from a script.
const SAMPLE_BYTES: u64 = 128;

/// The arguments of `execve`, prepared so that the call needs no allocation.
pub(crate) struct Binary {
    path: CString,
    arguments: Strings,
    environment: Strings,
}

/// C strings, with the array of their addresses that a null pointer ends.
struct Strings {
    _owned: Vec<CString>,
    addresses: Vec<usize>,
}

impl Binary {
    /// Returns `None` if the program of `command` is missing, or may be a script.
    pub(crate) fn of(command: &Command) -> Option<Binary> {
        let path = find(command.get_program())?;
        let mut sample = Vec::new();
        File::open(&path).ok()?.take(SAMPLE_BYTES).read_to_end(&mut sample).ok()?;
        let first_line = sample.split(|byte| *byte == b'\n').next()?;
        if !first_line.contains(&0) && !first_line.starts_with(b"\x7fELF") {
            return None;
        }
        let mut variables = BTreeMap::from_iter(std::env::vars_os());
        variables.extend(command.get_envs().filter_map(|(name, value)| Some((name.into(), value?.into()))));
        let variables = variables.into_iter().map(|(name, value)| [name, value].join(OsStr::new("=")));
        let arguments = std::iter::once(command.get_program()).chain(command.get_args());
        Some(Binary {
            path: CString::new(path.as_os_str().as_bytes()).ok()?,
            arguments: Strings::new(arguments.map(OsString::from))?,
            environment: Strings::new(variables)?,
        })
    }

    /// Replaces this process with the binary, or returns why that has failed.
    #[expect(unsafe_code)]
    pub(crate) fn execute(&self) -> io::Error {
        let arguments = self.arguments.addresses.as_ptr().cast();
        let environment = self.environment.addresses.as_ptr().cast();
        // SAFETY: both arrays end with a null pointer, and point to C strings that `self` owns.
        unsafe { libc::execve(self.path.as_ptr(), arguments, environment) };
        io::Error::last_os_error()
    }
}

impl Strings {
    fn new(strings: impl Iterator<Item = OsString>) -> Option<Strings> {
        let owned: Vec<CString> =
            strings.map(|text| CString::new(text.as_bytes()).ok()).collect::<Option<_>>()?;
        let addresses = owned.iter().map(|text| text.as_ptr().expose_provenance()).chain([0]).collect();
        Some(Strings { _owned: owned, addresses })
    }
}

/// Returns the file that `execvp` would choose.
fn find(program: &OsStr) -> Option<PathBuf> {
    let is_executable = |path: &PathBuf| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if program.as_bytes().contains(&b'/') {
        return Some(PathBuf::from(program)).filter(is_executable);
    }
    let directories = std::env::var_os("PATH")?;
    std::env::split_paths(&directories).map(|directory| directory.join(program)).find(is_executable)
}

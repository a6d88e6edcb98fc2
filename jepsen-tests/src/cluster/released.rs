//! Locates the binaries of the last release, which members run before an upgrade and after a rollback.
//!
//! `--released` or QUORATE_RELEASED names the directory to search. The default is `target/released`, which
//! `released/build.sh` fills. The directory holds `quorated` and `quorate`, or an archive of both. An archive
//! is unpacked once, into Cargo's output directory, such as `target/debug`.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;

use super::binaries::profile_dir;
use super::{Binaries, ClusterError};

/// The environment variable that names the directory with the released binaries.
pub const VARIABLE: &str = "QUORATE_RELEASED";
/// The default directory of the released binaries, relative to this package.
const DEFAULT_DIR: &str = "../target/released";
/// The file name of the archive that holds both binaries.
const ARCHIVE: &str = "binaries-x86_64.tar.xz";

/// The directory given on the command line. It takes precedence over the environment variable.
static CONFIGURED_DIR: OnceLock<PathBuf> = OnceLock::new();

/// The build of the binaries that a member runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Build {
    /// The binaries built from this checkout.
    #[default]
    Current,
    /// The binaries of the last release.
    Released,
}

/// The last release.
#[derive(Clone, Copy, Debug)]
pub struct Released;

impl Released {
    /// The version number.
    pub const VERSION: &str = "0.9.1";
    /// The newest cluster version that the release supports.
    pub const CLUSTER_VERSION: u32 = 8;
    /// The commit that the release was built from. The directory with its binaries has this name.
    const COMMIT: &str = "aaafd67";

    /// Sets the directory of the released binaries, overriding the environment. Must be called before the
    /// first [`Released::find`].
    pub fn set_dir(dir: PathBuf) {
        // The command line is parsed only once, so the value cannot already be set.
        let _ = CONFIGURED_DIR.set(dir);
    }

    /// Returns the directory that is searched for released binaries.
    pub fn dir() -> PathBuf {
        let named = CONFIGURED_DIR.get().cloned().or_else(|| std::env::var_os(VARIABLE).map(PathBuf::from));
        named.unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join(DEFAULT_DIR))
    }

    /// Locates the binaries. The result is cached.
    ///
    /// # Errors
    /// [`ClusterError::NoReleased`] if the binaries are missing or cannot be run.
    pub fn find() -> Result<&'static Binaries, ClusterError> {
        static FOUND: OnceLock<Result<Binaries, String>> = OnceLock::new();
        let found = FOUND.get_or_init(|| Released::locate(&Released::dir()));
        found.as_ref().map_err(|reason| ClusterError::NoReleased(reason.clone()))
    }

    /// Locates the binaries. If no directory was specified and the default directory lacks them,
    /// prints that the test named `what` is skipped and returns `None`.
    ///
    /// # Errors
    /// [`ClusterError::NoReleased`] if a directory was specified and does not contain them.
    pub fn find_or_skip(what: &str) -> Result<Option<&'static Binaries>, ClusterError> {
        match Released::find() {
            Ok(released) => Ok(Some(released)),
            Err(error) if CONFIGURED_DIR.get().is_some() || std::env::var_os(VARIABLE).is_some() => {
                Err(error)
            }
            Err(error) => {
                eprintln!("{what}: not run: {error}");
                Ok(None)
            }
        }
    }

    fn locate(dir: &Path) -> Result<Binaries, String> {
        // The directory may hold several releases, in subdirectories named after their commits.
        let by_commit = dir.join(Released::COMMIT);
        let dir = if by_commit.is_dir() { &by_commit } else { dir };
        let archive = dir.join(ARCHIVE);
        let dir = match archive.is_file() {
            true => unpack(&archive)?,
            false => dir.to_owned(),
        };
        let binaries = Binaries { quorated: dir.join("quorated"), quorate: dir.join("quorate") };
        if !(binaries.quorated.is_file() && binaries.quorate.is_file()) {
            return Err(format!("{} must contain quorated and quorate, or {ARCHIVE}", dir.display()));
        }
        let version = stdout_of(&binaries.quorated, &["--version"])?;
        if version.split_whitespace().nth(1) != Some(Released::VERSION) {
            return Err(format!(
                "{} contains {}, expected version {}",
                dir.display(),
                version.trim(),
                Released::VERSION
            ));
        }
        Ok(binaries)
    }
}

/// Unpacks an archive and returns the directory. Reuses the directory if the same archive was unpacked
/// before.
fn unpack(archive: &Path) -> Result<PathBuf, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", archive.display());
    let hash = xxhash_rust::xxh64::xxh64(&std::fs::read(archive).map_err(failed)?, 0);
    let executable = std::env::current_exe().map_err(failed)?;
    let profile = profile_dir(&executable).ok_or("the running executable has no parent directory")?;
    let dir = profile.join(format!("released-{hash:016x}"));
    if dir.is_dir() {
        return Ok(dir);
    }
    // Unpack into a temporary directory and rename it atomically, because another process may be unpacking
    // too.
    let staging = tempfile::Builder::new().prefix("released-").tempdir_in(profile).map_err(failed)?;
    run(Command::new("tar").arg("-xJf").arg(archive).arg("-C").arg(staging.path()))?;
    match std::fs::rename(staging.path(), &dir) {
        Err(error) if !dir.is_dir() => Err(failed(error)),
        _ => Ok(dir),
    }
}

fn stdout_of(program: &Path, arguments: &[&str]) -> Result<String, String> {
    let output = run(Command::new(program).args(arguments))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn run(command: &mut Command) -> Result<Output, String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    match output.status.success() {
        true => Ok(output),
        false => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            Err(format!("{command:?}: {}: {}", output.status, stderr.trim()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_the_directory_without_binaries() {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let reason = Released::locate(dir.path()).expect_err("the directory is empty");
        assert!(reason.contains(&dir.path().display().to_string()), "{reason}");
    }
}

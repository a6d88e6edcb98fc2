//! Locates the binaries of past releases, which members run before an upgrade and after a rollback.
//!
//! `--released` or QUORATE_RELEASED names the directory to search. The default is `target/released`, which
//! `released/build.sh` fills. The directory holds `quorated` and `quorate`, or an archive of both. An archive
//! is unpacked once, into Cargo's output directory, such as `target/debug`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;

use super::binaries::profile_dir;
use super::{Binaries, ClusterError};

/// The environment variable that names the directory with the released binaries.
pub const VARIABLE: &str = "QUORATE_RELEASED";
/// The default directory of the released binaries, relative to this package.
const DEFAULT_DIR: &str = "../target/released";
/// The environment variable that selects the release to upgrade from, such as 0.1.0. The default is the
/// latest.
const UPGRADE_FROM_VARIABLE: &str = "QUORATE_UPGRADE_FROM";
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
    /// The binaries of a published release.
    Released(Release),
}

/// A published release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// The version number, such as 0.1.0.
    pub version: &'static str,
    /// The commit that the release was built from. The directory with its binaries has this name.
    pub commit: &'static str,
    /// The newest cluster version that the release supports. The cluster version is a number that all members
    /// agree on, and that enables new behaviour after an upgrade.
    pub cluster_version: u32,
}

impl Release {
    /// All releases, oldest first.
    pub const ALL: [Release; 9] = [
        Release { version: "0.1.0", commit: "b77a135", cluster_version: 1 },
        Release { version: "0.2.0", commit: "1ebe57d", cluster_version: 2 },
        Release { version: "0.3.0", commit: "bee900d", cluster_version: 3 },
        Release { version: "0.4.0", commit: "98435e0", cluster_version: 4 },
        Release { version: "0.5.0", commit: "e53208e", cluster_version: 5 },
        Release { version: "0.6.0", commit: "f509ccd", cluster_version: 6 },
        Release { version: "0.7.0", commit: "2ac6d73", cluster_version: 7 },
        Release { version: "0.8.0", commit: "6e500a3", cluster_version: 7 },
        Release { version: "0.9.0", commit: "827f49d", cluster_version: 8 },
    ];

    /// Returns the release with this version number, such as 0.1.0.
    ///
    /// # Panics
    /// If there is no such release.
    pub fn numbered(version: &str) -> Release {
        let found = Release::ALL.into_iter().find(|release| release.version == version);
        found.unwrap_or_else(|| panic!("{version} is not a known release"))
    }

    /// Returns the release that QUORATE_UPGRADE_FROM names, or the latest release if it is unset.
    ///
    /// # Panics
    /// If the variable names no release.
    pub fn selected() -> Release {
        match std::env::var(UPGRADE_FROM_VARIABLE) {
            Ok(version) => Release::numbered(&version),
            Err(_) => Release::ALL[Release::ALL.len() - 1],
        }
    }
}

/// The binaries of a release, and the server flags that it supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Released {
    /// The paths of the release's binaries.
    pub binaries: Binaries,
    /// The flags that this release's `quorated serve` accepts.
    flags: BTreeSet<String>,
}

impl Released {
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

    /// Locates the binaries of a release. The result is cached.
    ///
    /// # Errors
    /// [`ClusterError::NoReleased`] if the binaries are missing or cannot be run.
    pub fn find(release: Release) -> Result<&'static Released, ClusterError> {
        const COUNT: usize = Release::ALL.len();
        static FOUND: [OnceLock<Result<Released, String>>; COUNT] = [const { OnceLock::new() }; COUNT];
        let index = Release::ALL.iter().position(|known| *known == release);
        let index = index.ok_or_else(|| ClusterError::NoReleased(format!("{release:?} is unknown")))?;
        let found = FOUND[index].get_or_init(|| Released::locate(&Released::dir(), release));
        found.as_ref().map_err(|reason| ClusterError::NoReleased(reason.clone()))
    }

    /// Locates the binaries of a release. If no directory was specified and the default directory lacks them,
    /// prints that the test named `what` is skipped and returns `None`.
    ///
    /// # Errors
    /// [`ClusterError::NoReleased`] if a directory was specified and does not contain them.
    pub fn find_or_skip(release: Release, what: &str) -> Result<Option<&'static Released>, ClusterError> {
        match Released::find(release) {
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

    fn locate(dir: &Path, release: Release) -> Result<Released, String> {
        // The directory may hold several releases, in subdirectories named after their commits.
        let by_commit = dir.join(release.commit);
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
        if version.split_whitespace().nth(1) != Some(release.version) {
            return Err(format!(
                "{} contains {}, expected version {}",
                dir.display(),
                version.trim(),
                release.version
            ));
        }
        let help = stdout_of(&binaries.quorated, &["serve", "--help"])?;
        let words = help.split_whitespace().filter(|word| word.starts_with("--"));
        Ok(Released { binaries, flags: words.map(str::to_owned).collect() })
    }

    /// Filters a list of alternating flags and values, keeping only the flags that this release supports.
    pub(super) fn supported_flags(&self, flags: &[String]) -> Vec<String> {
        let pairs = flags.chunks(2).filter(|pair| self.flags.contains(&pair[0]));
        pairs.flatten().cloned().collect()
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
    fn unsupported_flags_are_not_passed_to_an_older_release() {
        let released = Released {
            binaries: Binaries { quorated: "quorated".into(), quorate: "quorate".into() },
            flags: BTreeSet::from(["--join".to_owned()]),
        };
        let flags = ["--newer", "1", "--join", "true"].map(str::to_owned);
        assert_eq!(released.supported_flags(&flags), ["--join", "true"]);
    }

    #[test]
    fn error_names_the_directory_without_binaries() {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let reason = Released::locate(dir.path(), Release::ALL[0]).expect_err("the directory is empty");
        assert!(reason.contains(&dir.path().display().to_string()), "{reason}");
    }
}

//! Locates the binaries of past releases, which members run before an upgrade and after a rollback.
//!
//! They are in the directory given by `--released` or QUORATE_RELEASED, or else next to the checkout, where
//! CI puts them. The directory holds `quorated` and `quorate`, or an archive of both. An archive is unpacked
//! once, into the harness's profile directory.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;

use super::binaries::profile_folder;
use super::{Binaries, ClusterError};

/// The environment variable that names the directory with the released binaries.
pub const VARIABLE: &str = "QUORATE_RELEASED";
/// The default directory of the released binaries, relative to this package.
const BESIDE: &str = "../../shared/released";
/// The environment variable that selects the release to upgrade from, such as 0.1.0. The default is the
/// latest.
const FROM: &str = "QUORATE_UPGRADE_FROM";
/// The file name of the archive that holds both binaries.
const ARCHIVE: &str = "binaries-x86_64.tar.xz";

/// The directory given on the command line. It takes precedence over the environment variable.
static NAMED: OnceLock<PathBuf> = OnceLock::new();

/// The build of the binaries that a member runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Build {
    /// The binaries built from this checkout.
    #[default]
    Today,
    /// The binaries of a published release.
    Released(Release),
}

/// A published release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// The version number, such as 0.1.0.
    pub version: &'static str,
    /// The commit that it was built from, which is also the name of its directory.
    pub commit: &'static str,
    /// The newest cluster version that it supports.
    pub cluster_version: u32,
}

impl Release {
    /// All releases, oldest first.
    pub const ALL: [Release; 2] = [
        Release { version: "0.1.0", commit: "b77a135", cluster_version: 1 },
        Release { version: "0.2.0", commit: "1ebe57d", cluster_version: 2 },
    ];

    /// Returns the release that QUORATE_UPGRADE_FROM names, or the last one.
    ///
    /// # Panics
    /// If the variable names no release.
    pub fn selected() -> Release {
        let Ok(version) = std::env::var(FROM) else { return Release::ALL[Release::ALL.len() - 1] };
        let found = Release::ALL.into_iter().find(|release| release.version == version);
        found.unwrap_or_else(|| panic!("{FROM}={version} is not a known release"))
    }
}

/// The binaries of a release, and the server flags that it supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Released {
    /// The paths of the release's binaries.
    pub binaries: Binaries,
    /// The flags that its `quorated serve` accepts.
    flags: BTreeSet<String>,
}

impl Released {
    /// Sets the directory of the released binaries, overriding the environment. Must be called before the
    /// first [`Released::find`].
    pub fn name_folder(folder: PathBuf) {
        // The command line is parsed only once, so the value cannot already be set.
        let _ = NAMED.set(folder);
    }

    /// Returns the directory that is searched for released binaries.
    pub fn folder() -> PathBuf {
        let named = NAMED.get().cloned().or_else(|| std::env::var_os(VARIABLE).map(PathBuf::from));
        named.unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join(BESIDE))
    }

    /// Locates the binaries of a release. The result is cached.
    ///
    /// # Errors
    /// [`ClusterError::NoReleased`] if they are missing or cannot be run.
    pub fn find(release: Release) -> Result<&'static Released, ClusterError> {
        const COUNT: usize = Release::ALL.len();
        static FOUND: [OnceLock<Result<Released, String>>; COUNT] = [const { OnceLock::new() }; COUNT];
        let index = Release::ALL.iter().position(|known| *known == release);
        let index = index.ok_or_else(|| ClusterError::NoReleased(format!("{release:?} is unknown")))?;
        let found = FOUND[index].get_or_init(|| Released::look(&Released::folder(), release));
        found.as_ref().map_err(|reason| ClusterError::NoReleased(reason.clone()))
    }

    /// Locates the binaries of a release. If no directory was specified and the default one lacks them,
    /// prints that `what` is skipped and returns `None`.
    ///
    /// # Errors
    /// [`ClusterError::NoReleased`] if a directory was specified and does not contain them.
    pub fn find_or_say(release: Release, what: &str) -> Result<Option<&'static Released>, ClusterError> {
        match Released::find(release) {
            Ok(released) => Ok(Some(released)),
            Err(error) if NAMED.get().is_some() || std::env::var_os(VARIABLE).is_some() => Err(error),
            Err(error) => {
                eprintln!("{what}: not run: {error}");
                Ok(None)
            }
        }
    }

    fn look(folder: &Path, release: Release) -> Result<Released, String> {
        // The directory may hold several releases, in subdirectories named after their commits.
        let by_commit = folder.join(release.commit);
        let folder = if by_commit.is_dir() { &by_commit } else { folder };
        let archive = folder.join(ARCHIVE);
        let folder = match archive.is_file() {
            true => unpack(&archive)?,
            false => folder.to_owned(),
        };
        let binaries = Binaries { quorated: folder.join("quorated"), quorate: folder.join("quorate") };
        if !(binaries.quorated.is_file() && binaries.quorate.is_file()) {
            return Err(format!("{} must contain quorated and quorate, or {ARCHIVE}", folder.display()));
        }
        let version = ask(&binaries.quorated, &["--version"])?;
        if version.split_whitespace().nth(1) != Some(release.version) {
            return Err(format!(
                "{} contains {}, expected version {}",
                folder.display(),
                version.trim(),
                release.version
            ));
        }
        let help = ask(&binaries.quorated, &["serve", "--help"])?;
        let words = help.split_whitespace().filter(|word| word.starts_with("--"));
        Ok(Released { binaries, flags: words.map(str::to_owned).collect() })
    }

    /// Returns these flag and value pairs without those that this release does not support.
    pub(super) fn understood(&self, flags: &[String]) -> Vec<String> {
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
    let profile = profile_folder(&executable).ok_or("the running executable has no parent directory")?;
    let folder = profile.join(format!("released-{hash:016x}"));
    if folder.is_dir() {
        return Ok(folder);
    }
    // Unpack into a temporary directory and rename it atomically, because another process may be unpacking
    // too.
    let beside = tempfile::Builder::new().prefix("released-").tempdir_in(profile).map_err(failed)?;
    run(Command::new("tar").arg("-xJf").arg(archive).arg("-C").arg(beside.path()))?;
    match std::fs::rename(beside.path(), &folder) {
        Err(error) if !folder.is_dir() => Err(failed(error)),
        _ => Ok(folder),
    }
}

fn ask(program: &Path, arguments: &[&str]) -> Result<String, String> {
    let output = run(Command::new(program).args(arguments))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn run(command: &mut Command) -> Result<Output, String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    match output.status.success() {
        true => Ok(output),
        false => {
            let said = String::from_utf8_lossy(&output.stderr);
            Err(format!("{command:?}: {}: {}", output.status, said.trim()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_release_is_not_told_flags_that_it_does_not_know() {
        let released = Released {
            binaries: Binaries { quorated: "quorated".into(), quorate: "quorate".into() },
            flags: BTreeSet::from(["--join".to_owned()]),
        };
        let told = ["--newer", "1", "--join", "true"].map(str::to_owned);
        assert_eq!(released.understood(&told), ["--join", "true"]);
    }

    #[test]
    fn a_folder_without_programs_is_named() {
        let folder = tempfile::tempdir().expect("create a temporary directory");
        let reason = Released::look(folder.path(), Release::ALL[0]).expect_err("the directory is empty");
        assert!(reason.contains(&folder.path().display().to_string()), "{reason}");
    }
}

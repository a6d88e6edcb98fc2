//! The released programs: what members run before an upgrade, and after the way back.
//!
//! They are in the folder that `--released` or QUORATE_RELEASED names, else beside the checkout, where CI puts
//! them: `quorated` and `quorate` themselves, or the archive that holds both. An archive is unpacked once, into the
//! folder of the harness' own profile.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;

use super::binaries::profile_folder;
use super::{Binaries, ClusterError};

/// Names the folder with the released programs.
pub const VARIABLE: &str = "QUORATE_RELEASED";
/// Where they are looked for if nobody names a folder, seen from this package.
const BESIDE: &str = "../../shared/released";
/// Names the release to upgrade from, such as 0.1.0. The default is the last one.
const FROM: &str = "QUORATE_UPGRADE_FROM";
/// Both programs, packed.
const ARCHIVE: &str = "binaries-x86_64.tar.xz";

/// The folder that the command line names; it outweighs the environment's.
static NAMED: OnceLock<PathBuf> = OnceLock::new();

/// Which programs a member runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Build {
    /// This checkout's.
    #[default]
    Today,
    /// A release's.
    Released(Release),
}

/// A published release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// Its version.
    pub version: &'static str,
    /// The commit that it was built from, which names its folder.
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
        found.unwrap_or_else(|| panic!("{FROM}={version} names no release"))
    }
}

/// The released programs, and what they can be told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Released {
    /// Both programs.
    pub binaries: Binaries,
    /// The flags of its `quorated serve`.
    flags: BTreeSet<String>,
}

impl Released {
    /// Looks for the released programs in this folder, whatever the environment names. It counts only before the
    /// first [`Released::find`].
    pub fn name_folder(folder: PathBuf) {
        // A second name would come from a second command line, and there is one.
        let _ = NAMED.set(folder);
    }

    /// The folder where the released programs are looked for.
    pub fn folder() -> PathBuf {
        let named = NAMED.get().cloned().or_else(|| std::env::var_os(VARIABLE).map(PathBuf::from));
        named.unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join(BESIDE))
    }

    /// Finds the released programs.
    ///
    /// # Errors
    /// [`ClusterError::NoReleased`]: they are not there, or do not run.
    pub fn find(release: Release) -> Result<&'static Released, ClusterError> {
        const COUNT: usize = Release::ALL.len();
        static FOUND: [OnceLock<Result<Released, String>>; COUNT] = [const { OnceLock::new() }; COUNT];
        let index = Release::ALL.iter().position(|known| *known == release);
        let index = index.ok_or_else(|| ClusterError::NoReleased(format!("{release:?} is unknown")))?;
        let found = FOUND[index].get_or_init(|| Released::look(&Released::folder(), release));
        found.as_ref().map_err(|reason| ClusterError::NoReleased(reason.clone()))
    }

    /// Finds the released programs; `None`, after a line about it, if nobody named a folder and there are none
    /// beside the checkout.
    ///
    /// # Errors
    /// [`ClusterError::NoReleased`]: a folder was named, and they are not there.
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
        // The folder may hold all releases, each by the name of its commit.
        let by_commit = folder.join(release.commit);
        let folder = if by_commit.is_dir() { &by_commit } else { folder };
        let archive = folder.join(ARCHIVE);
        let folder = match archive.is_file() {
            true => unpack(&archive)?,
            false => folder.to_owned(),
        };
        let binaries = Binaries { quorated: folder.join("quorated"), quorate: folder.join("quorate") };
        if !(binaries.quorated.is_file() && binaries.quorate.is_file()) {
            return Err(format!("{} holds neither quorated and quorate nor {ARCHIVE}", folder.display()));
        }
        let version = ask(&binaries.quorated, &["--version"])?;
        if version.split_whitespace().nth(1) != Some(release.version) {
            return Err(format!("{} holds {}, not {}", folder.display(), version.trim(), release.version));
        }
        let help = ask(&binaries.quorated, &["serve", "--help"])?;
        let words = help.split_whitespace().filter(|word| word.starts_with("--"));
        Ok(Released { binaries, flags: words.map(str::to_owned).collect() })
    }

    /// Leaves out flags, with their values, that this release does not know.
    pub(super) fn understood(&self, flags: &[String]) -> Vec<String> {
        let pairs = flags.chunks(2).filter(|pair| self.flags.contains(&pair[0]));
        pairs.flatten().cloned().collect()
    }
}

/// Unpacks an archive, unless this very one was unpacked before.
fn unpack(archive: &Path) -> Result<PathBuf, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", archive.display());
    let hash = xxhash_rust::xxh64::xxh64(&std::fs::read(archive).map_err(failed)?, 0);
    let executable = std::env::current_exe().map_err(failed)?;
    let profile = profile_folder(&executable).ok_or("the running executable is in no folder")?;
    let folder = profile.join(format!("released-{hash:016x}"));
    if folder.is_dir() {
        return Ok(folder);
    }
    // Another process may do the same: the folder appears at once and whole.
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
        let folder = tempfile::tempdir().expect("a temporary folder");
        let reason = Released::look(folder.path(), Release::ALL[0]).expect_err("it is empty");
        assert!(reason.contains(&folder.path().display().to_string()), "{reason}");
    }
}

//! Locates the `quorated` and `quorate` binaries.
//!
//! The environment variables QUORATED and QUORATE take precedence. The default is the running executable's
//! profile directory (target/debug or target/release). If a binary is missing, `cargo build` runs once.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use super::ClusterError;

/// The paths of the server and CLI binaries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binaries {
    /// The path of the server binary.
    pub quorated: PathBuf,
    /// The path of the CLI binary.
    pub quorate: PathBuf,
}

impl Binaries {
    /// Locates the binaries, and builds them if they are missing. The result is cached.
    ///
    /// # Errors
    /// [`ClusterError::Binaries`] if the binaries can be neither found nor built.
    pub fn find() -> Result<Binaries, ClusterError> {
        static FOUND: OnceLock<Result<Binaries, String>> = OnceLock::new();
        FOUND.get_or_init(find_or_build).clone().map_err(ClusterError::Binaries)
    }
}

fn find_or_build() -> Result<Binaries, String> {
    let executable =
        std::env::current_exe().map_err(|error| format!("cannot locate the running executable: {error}"))?;
    let profile = profile_dir(&executable).ok_or_else(|| {
        format!("{} is not in a Cargo target directory; set QUORATED and QUORATE", executable.display())
    })?;
    let locate = |variable: &str, name: &str| match std::env::var_os(variable) {
        Some(path) => PathBuf::from(path),
        None => profile.join(name),
    };
    let binaries =
        Binaries { quorated: locate("QUORATED", "quorated"), quorate: locate("QUORATE", "quorate") };
    if !(binaries.quorated.is_file() && binaries.quorate.is_file()) {
        build(profile)?;
    }
    for path in [&binaries.quorated, &binaries.quorate] {
        if !path.is_file() {
            return Err(format!("{} is missing, and `cargo build` did not produce it", path.display()));
        }
    }
    Ok(binaries)
}

/// Returns an executable's profile directory, such as target/debug for target/debug/deps/some_test.
pub(super) fn profile_dir(executable: &Path) -> Option<&Path> {
    let dir = executable.parent()?;
    if dir.ends_with("deps") { dir.parent() } else { Some(dir) }
}

fn build(profile: &Path) -> Result<(), String> {
    let target = profile.parent().ok_or("the profile directory has no parent")?;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command
        .args([
            "build",
            "--no-default-features",
            "-p",
            "quorate-server",
            "-p",
            "quorate-cli",
            "--manifest-path",
        ])
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../Cargo.toml"))
        .arg("--target-dir")
        .arg(target);
    if let Some(name) = profile.file_name().filter(|name| *name != "debug") {
        command.arg("--profile").arg(name);
    }
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{command:?}: {status}")),
        Err(error) => Err(format!("{command:?}: {error}")),
    }
}

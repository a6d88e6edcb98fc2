//! Expands `~` in paths that a shell has not expanded, such as those in `config.toml`, in a systemd unit, or
//! in an argument of the form `--option=~/file`.

use std::path::{Path, PathBuf};

use crate::failure::{Failure, Outcome};

/// Replaces a leading `~/` with the home directory. If the path exists literally, it is returned unchanged.
///
/// # Errors
/// Fails with a usage error (exit code 2) if the path starts with `~USER` or `$`, which are not supported, or
/// if it needs expanding and `HOME` is not set to an absolute path.
pub fn expand_home(path: &Path) -> Outcome<PathBuf> {
    if !path.to_string_lossy().starts_with(['~', '$']) || path.exists() {
        return Ok(path.into());
    }
    let home = std::env::var_os("HOME").map(PathBuf::from).filter(|home| home.is_absolute());
    match (path.strip_prefix("~"), home) {
        (Ok(rest), Some(home)) => Ok(home.join(rest)),
        _ => Err(Failure::usage(format!(
            "cannot expand the leading ~ or $ in {}; use an absolute path",
            path.display()
        ))),
    }
}

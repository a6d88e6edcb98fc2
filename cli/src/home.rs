//! Expands `~` in paths that no shell has seen: those in `config.toml`, in a systemd unit, or after `=`.

use std::path::{Path, PathBuf};

use crate::failure::{Failure, Outcome};

/// Replaces a leading `~/` with the home directory. A path that exists as written is kept.
///
/// # Errors
/// Returns exit code 2 if the path starts with `~USER` or a variable, or if `HOME` is not set.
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

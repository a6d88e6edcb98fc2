//! Writes a member's settings as a configuration file, and its systemd unit.

use std::path::Path;

use quorate_config::Settings;
use quorate_migrate::{Error, Result};

use super::owner::Owner;

const UNIT: &str = include_str!("../../../../deploy/systemd/quorated.service");

/// Returns `settings` as a configuration file.
pub fn config(settings: &Settings) -> Result<String> {
    let text = settings.to_toml().ok_or_else(|| {
        Error::other("cannot express this member's settings as a configuration file")
            .with_hint("check that its paths and values are plain text")
    })?;
    Ok(format!("# Written by `quorate migrate finish` from the settings of the member's last start.\n{text}"))
}

/// Returns the packaged unit for another program, configuration and user. The member may write to `directories`.
pub fn unit<'a>(
    program: &Path,
    config: &Path,
    owner: &Owner,
    directories: impl Iterator<Item = &'a Path>,
) -> String {
    let quote = |path: &Path| serde_json::json!(path.to_string_lossy()).to_string().replace('%', "%%");
    let directories = Vec::from_iter(directories.map(quote)).join(" ");
    let line = |line: &str| match line.split_once('=').map(|(key, _)| key) {
        Some("ExecStart") => {
            format!("ExecStart={} serve --config {}\n", quote(program), quote(config).replace('$', "$$"))
        }
        Some("User") => format!("User={}\n", owner.name),
        Some("Group") => format!("Group={}\n", owner.group),
        Some("ProtectSystem") => format!("{line}\nReadWritePaths={directories}\n"),
        _ => format!("{line}\n"),
    };
    UNIT.lines().filter(|line| !line.starts_with('#')).map(line).collect()
}

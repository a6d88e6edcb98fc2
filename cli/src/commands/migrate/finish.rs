//! `quorate migrate finish`: lets `quorated`, which reads the settings exactly as for a start, move a member out of
//! ZooKeeper's directories.

use std::path::PathBuf;

use clap::Args;
use quorate_backup::Report;
use quorate_migrate::in_place::{CopiedFile, Destination};

use super::check::run_server;
use crate::failure::Outcome;
use crate::reporter::Reporter;

/// Give a member that has moved in place its own directory, configuration and systemd unit (runs quorated).
///
/// Run it as root, for one stopped member at a time. ZooKeeper's package can then be purged. It sets existing files
/// aside, deletes nothing of the member's, and can be repeated after an interruption. The configuration gets the
/// settings that the member has recorded at its last start.
#[derive(Args, Debug)]
pub struct FinishArguments {
    /// The zoo.cfg that the member starts from.
    #[arg(long, value_name = "FILE")]
    zoo_cfg: PathBuf,
    /// The new data directory. Default: /var/lib/quorate, unless the data is outside ZooKeeper's directories already.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The configuration file to write. Key stores and the JAAS file may be copied beside it.
    #[arg(long, value_name = "FILE", default_value = "/etc/quorate/quorate.toml")]
    config: PathBuf,
    /// The systemd unit to write.
    #[arg(long, value_name = "FILE", default_value = "/etc/systemd/system/quorated.service")]
    unit: PathBuf,
    /// The new path of an audit log that is in ZooKeeper's directories.
    #[arg(long, value_name = "FILE", default_value = "/var/log/quorate/audit.log")]
    audit_log: PathBuf,
    /// The user that will run the member.
    #[arg(long, default_value = "quorate")]
    user: String,
    /// Make all checks, but change nothing. The member may be running.
    #[arg(long)]
    dry_run: bool,
    /// Options of `quorated serve` to change. Those that could make the member more open are rejected.
    #[arg(last = true)]
    options: Vec<String>,
}

pub fn run(arguments: &FinishArguments, progress: &Reporter) -> Outcome {
    let FinishArguments { zoo_cfg, data_dir, config, unit, audit_log, user, dry_run, options } = arguments;
    progress.set_status("copying the member's data");
    let finished: Destination = run_server(|command| {
        command.args(["finish-migration", "--user", user]).args(dry_run.then_some("--dry-run"));
        let paths = [
            ("--zoo-cfg", zoo_cfg),
            ("--to-config", config),
            ("--to-unit", unit),
            ("--to-audit-log", audit_log),
        ];
        for (flag, path) in paths.into_iter().chain(data_dir.iter().map(|path| ("--to-data-dir", path))) {
            command.arg(flag).arg(path);
        }
        command.args(options);
        // This shell's variables are not the member's.
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("QUORATE_"))
        {
            command.env_remove(name);
        }
    })?;
    progress.finish();
    progress.show(&finished, |_| {
        let Destination { data_dir, config, unit, copied } = &finished;
        let mut lines = vec![
            format!("data directory: {}", data_dir.display()),
            format!("configuration: {}", config.display()),
            format!("systemd unit: {}", unit.display()),
        ];
        for CopiedFile { from, to } in copied {
            lines.push(format!("copy of {}, to renew from now on: {}", from.display(), to.display()));
        }
        lines.push(match dry_run {
            true => "nothing was changed; stop the member, and run the command without --dry-run".into(),
            false => format!(
                "disable the member's old service, and run: systemctl daemon-reload && systemctl enable --now {}",
                unit.file_name().unwrap_or_default().display()
            ),
        });
        lines.join("\n")
    })
}

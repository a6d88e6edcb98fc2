//! Stores the effective settings of a member that came from ZooKeeper, and gives them to later procedures.
//!
//! Those settings come from a zoo.cfg, start scripts, and the service's variables and flags. A procedure's own shell
//! has only some of these, so it reads the [`MemberRecord`] instead.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use quorate_config::{Config, Settings};
use quorate_migrate::in_place::{Command, Directory, Host, MemberRecord, Plan};
use quorate_migrate::{Error, Result};
use quorate_storage::data_dir::LOCK;

use crate::SetupError;
use crate::zoo_cfg;

/// The endings of the keys for sizes and times, and the other keys that have no effect on access. Any other key may
/// have one, so a new key is protected without being listed.
const HARMLESS: [&str; 12] = [
    "_ms",
    "_mb",
    "_bytes",
    "_connections",
    "_connections_per_address",
    "checkpoint_seconds",
    "transaction_operations",
    "worker_threads",
    "avoid_leadership",
    "log_json",
    "data_dir",
    "join",
];
/// The values that are the strictest of their keys.
const STRICTEST: [(&str, &str); 9] = [
    ("admin_access", "\"roles\""),
    ("default_access", "\"deny\""),
    ("client_tls", "\"required\""),
    ("peer_tls", "\"required\""),
    ("http_tls", "\"required\""),
    ("tls_client_auth", "\"need\""),
    ("tls_min_version", "\"1.3\""),
    ("grpc_clients", "false"),
    ("audit_reads", "true"),
];

/// Validates the settings of a start, and prepares their record if the member came from ZooKeeper.
pub fn into_config(settings: Settings) -> Result<Config, SetupError> {
    // Every zoo.cfg sets this, and so does the file that `migrate finish` writes.
    let member_record = settings.zoo_cfg_static_port.is_some().then(|| MemberRecord {
        data_dir: settings.data_dir.clone(),
        log_dir: settings
            .zoo_cfg_source
            .as_ref()
            .and_then(|source| std::path::absolute(source.directory.log_dir.as_ref()?).ok()),
        settings: with_absolute_paths(settings.clone()).to_toml(),
        working_dir: std::env::current_dir().unwrap_or_default(),
        variables: zoo_cfg::security_variables(),
        ..MemberRecord::default()
    });
    Ok(Config { member_record, ..settings.into_config()? })
}

/// Stores the record of a member that is about to serve clients. `served` is the import that it serves.
///
/// A failure does not stop the member, whose disk may be full. It only removes the outdated record.
pub(super) fn store(record: &MemberRecord, zookeeper: Option<&Directory>, served: Option<Plan>) {
    let Some(own) = &record.data_dir else { return };
    let record = MemberRecord { served, ..record.clone() };
    let theirs = zookeeper.map(|directory| &directory.data_dir).filter(|path| path.is_dir());
    for directory in theirs.into_iter().chain([own]) {
        if let Err(error) = record.write(directory) {
            tracing::warn!(
                "cannot record this member's settings for `quorate migrate` and restores: {error}"
            );
            if let Err(error) = MemberRecord::remove(directory) {
                tracing::warn!("cannot remove the outdated record: {error}");
            }
        }
    }
    if has_older_release_run(own)
        && let Err(error) = fs::write(own.join(LOCK), "")
    {
        tracing::warn!(%error, "cannot mark the record of this member's settings as current");
    }
}

/// Returns whether the last start was that of a release up to 0.5.0. Those do not update the record, and only they
/// write into the lock file.
fn has_older_release_run(data_dir: &Path) -> bool {
    data_dir.join(LOCK).metadata().is_ok_and(|lock| lock.len() > 0)
}

/// Fails if a start lacks a variable that has restricted the member, as when it runs outside the member's service.
pub(super) fn check_variables(earlier: &MemberRecord, now: &MemberRecord) -> Result {
    let Some(name) = earlier.variables.iter().find(|name| std::env::var_os(name).is_none()) else {
        return Ok(());
    };
    let Some(keys) = opening_changes(earlier, now) else { return Ok(()) };
    Err(Error::conflict(format!(
        "{name} was set at this member's last start, and without it the member may be more open: {keys} would change"
    ))
    .with_hint(format!("set {name} as the member's service does, or to an empty value to start without its properties")))
}

/// Returns the [`opening_keys`] between two starts.
pub(super) fn opening_changes(earlier: &MemberRecord, now: &MemberRecord) -> Option<String> {
    opening_keys(&settings_of(earlier).ok()??, &settings_of(now).ok()??)
}

/// Returns the settings and the record of the member's last start, for `migrate finish`.
///
/// # Errors
/// Fails if that start has left no record, or if the `given` settings could make the member more open.
pub(super) fn for_finish(data_dir: &Path, given: Settings) -> Result<(Settings, MemberRecord)> {
    let record =
        MemberRecord::read(data_dir)?.filter(|_| !has_older_release_run(data_dir)).unwrap_or_default();
    let Some(recorded) = settings_of(&record)? else {
        let problem =
            format!("the member in {} has not recorded the settings of its last start", data_dir.display());
        return Err(Error::conflict(problem)
            .with_hint("restart its service with this release, and wait until it serves clients"));
    };
    let settings = with_absolute_paths(given).or(recorded.clone());
    match opening_keys(&recorded, &settings) {
        Some(keys) => Err(Error::conflict(format!(
            "the options after -- change {keys}, which may make the member more open"
        ))
        .with_hint(
            "leave them out to keep the member's settings, and edit the new configuration file afterwards",
        )),
        None => Ok((settings, record)),
    }
}

/// Completes the `given` settings of a member that is restored, or recovered from the directory `survivor`.
pub fn for_restore(
    given: Settings,
    config: Option<&Path>,
    zoo_cfg: Option<&Path>,
    survivor: Option<&Path>,
) -> Result<Settings, SetupError> {
    // These describe a member of their own, which may be for a drill.
    let is_complete = config.is_some() || given.member_id.is_some() || given.peers.is_some();
    if zoo_cfg.is_none() && is_complete {
        return Ok(given.with_file(config)?);
    }
    let mut directories = Vec::from_iter(survivor.map(Path::to_owned));
    if let Some(path) = zoo_cfg {
        let host = Host::read(&zoo_cfg::directory(path)?)?;
        host.admit(Command::Restore)?;
        if let Some(destination) = host.destination {
            return Ok(given.with_file(Some(&destination.config))?);
        }
        directories.extend([host.member_dir, host.directory.data_dir]);
    }
    // A damaged disk may have lost one copy.
    let read = |directory: &PathBuf| settings_of(&MemberRecord::read(directory).ok()??).ok()?;
    Ok(match directories.iter().find_map(read) {
        Some(recorded) => given.with_base(recorded)?,
        None => crate::complete_settings(given, Settings::default(), zoo_cfg)?.0,
    })
}

fn settings_of(record: &MemberRecord) -> Result<Option<Settings>> {
    let parsed = record.settings.as_deref().map(Settings::from_toml).transpose();
    parsed.map_err(|reason| {
        Error::other(format!("the member's recorded settings are invalid: {reason}"))
            .with_hint("restart the member, which records them again")
    })
}

fn with_absolute_paths(mut settings: Settings) -> Settings {
    settings.map_paths(|path| std::path::absolute(path).unwrap_or_else(|_| path.into()));
    settings
}

/// Lists the keys whose change could give clients or peers more access, if there are any.
fn opening_keys(before: &Settings, after: &Settings) -> Option<String> {
    let before = before.literals();
    let after = after.literals();
    let mut keys = BTreeSet::from_iter(before.keys().chain(after.keys()).copied());
    keys.retain(|key| before.get(key) != after.get(key));
    keys.retain(|key| !HARMLESS.iter().any(|ending| key.ends_with(ending)));
    keys.retain(|key| after.get(key).is_none_or(|value| !STRICTEST.contains(&(*key, value.as_str()))));
    (!keys.is_empty()).then(|| Vec::from_iter(keys).join(", "))
}

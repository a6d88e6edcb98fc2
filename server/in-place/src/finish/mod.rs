//! The work of `quorate migrate finish`: gives a stopped member its own data directory, configuration file and systemd
//! unit, so that ZooKeeper's package can be purged.
//!
//! The settings are those that the member has [recorded], never those of this process's environment.
//! [`Plan::new`] makes every check and changes nothing, which is all that a dry run does. [`relocation`] ensures that
//! only one copy of the data can ever start, wherever the command is interrupted.

mod inputs;
mod owner;
mod relocation;
mod render;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_config::Acceptors;
use quorate_config::Settings;
use quorate_migrate::in_place::member_dir::Tombstone;
use quorate_migrate::in_place::{Command, CopiedFile, Destination, Host, MemberRecord, Phase};
use quorate_migrate::{Error, Result};
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_storage::bootstrap_file;
use rustix::fs::Access;

use self::inputs::{Inputs, ZooKeeperPaths};
use self::owner::Owner;
use self::relocation::Relocation;
use super::preflight::{check_writable, nearest, resolve};
use super::recorded;
use crate::SetupError;
use crate::zoo_cfg;

/// The data directory of the packaged service.
const DATA_DIR: &str = "/var/lib/quorate";
/// The directory beside the configuration file that receives key stores and other files of ZooKeeper's.
const COPIES: &str = "from-zookeeper";

/// Where the member goes. `quorate migrate finish` describes these options, and has their defaults.
#[derive(Args, Debug)]
pub struct Options {
    #[arg(long)]
    to_data_dir: Option<PathBuf>,
    #[arg(long)]
    to_config: PathBuf,
    #[arg(long)]
    to_unit: PathBuf,
    #[arg(long)]
    to_audit_log: PathBuf,
    #[arg(long)]
    user: String,
    #[arg(long)]
    dry_run: bool,
}

/// Finishes the move of the member that starts from `zoo_cfg`, and returns its [`Destination`] as JSON.
pub fn run(zoo_cfg: &Path, options: &Options, given: Settings) -> Result<String, SetupError> {
    let directory = zoo_cfg::directory(zoo_cfg)?;
    let _lock = directory.lock()?;
    let host = match &given.data_dir {
        Some(data_dir) => Host::for_member(&directory, data_dir)?,
        None => Host::read(&directory)?,
    };
    host.admit(Command::Finish)?;
    let destination = if host.phase == Phase::Moved {
        let plan = Plan::new(zoo_cfg, &host, options, given)?;
        if !options.dry_run {
            plan.execute(&host)?;
        }
        plan.destination()
    } else {
        resume(&host, options)?
    };
    Ok(serde_json::to_string(&destination).map_err(|error| Error::other(error.to_string()))?)
}

/// Completes an earlier run that has passed its commit, and so has written all files.
fn resume(host: &Host, options: &Options) -> Result<Destination> {
    let to = options.to_data_dir.as_deref().map(resolve);
    let destination = match host.destination.clone() {
        Some(recorded) if to.as_ref().is_some_and(|to| *to != recorded.data_dir) => {
            let problem = format!("this member has moved to {} already", recorded.data_dir.display());
            return Err(Error::conflict(problem).with_hint("pass the same --data-dir as before"));
        }
        Some(recorded) => recorded,
        // Release 0.5.0 has recorded nothing. The bootstrap files prove that the options name the same member.
        None => Destination {
            data_dir: Relocation::new(host.origin.clone(), to.unwrap_or(DATA_DIR.into()), 0)?.to,
            config: resolve(&options.to_config),
            unit: resolve(&options.to_unit),
            copied: Vec::new(),
        },
    };
    if host.phase == Phase::Finishing && !options.dry_run {
        record_destination(host, destination.clone())?;
        relocation::complete(&destination.data_dir)?;
    }
    Ok(destination)
}

fn record_destination(host: &Host, destination: Destination) -> Result {
    let directory = &host.directory.data_dir;
    // A member with a data directory elsewhere can run without ZooKeeper's.
    if !directory.exists() {
        return Ok(());
    }
    MemberRecord {
        data_dir: Some(host.origin.clone()),
        destination: Some(destination),
        ..host.record.clone()
    }
    .write(directory)
}

struct Plan {
    owner: Owner,
    relocation: Relocation,
    /// The path and the text of the configuration file.
    config: (PathBuf, String),
    unit: (PathBuf, String),
    /// The files that the configuration names and that would disappear or become unreadable, with their new paths.
    copies: BTreeMap<PathBuf, PathBuf>,
    /// A copied JAAS file that names a copied keytab, with its new text.
    jaas: Option<(PathBuf, String)>,
    /// The old and the new path of the audit log.
    audit_log: Option<(PathBuf, PathBuf)>,
}

impl Plan {
    fn new(zoo_cfg: &Path, host: &Host, options: &Options, given: Settings) -> Result<Plan, SetupError> {
        let (mut settings, record) = recorded::for_finish(&host.origin, given)?;
        // If its data is ever missing, the member must wait for its cluster, and not bootstrap an empty one.
        // Only a standalone server whose certificate does not suit peers cannot have that setting.
        if check_settings(Settings { join: Some(true), ..settings.clone() }).is_ok() {
            settings.join = Some(true);
        }
        let reserve_bytes = check_settings(settings.clone())?;
        let owner = Owner::find(&options.user)?;
        let zookeeper = ZooKeeperPaths::new(zoo_cfg, &host.directory.data_dir);
        // The member's destination is recorded there.
        if zookeeper.data_dir.exists() {
            check_writable(&zookeeper.data_dir)?;
        }

        let from = resolve(&host.origin);
        let default = if zookeeper.may_purge(&from) { DATA_DIR.into() } else { from.clone() };
        let to = resolve(options.to_data_dir.as_ref().unwrap_or(&default));
        let config = resolve(&options.to_config);
        let unit = resolve(&options.to_unit);
        let audit_log = settings.audit_log.take().map(|old| resolve(&old)).map(|old| {
            let can_stay = !zookeeper.may_purge(&old) && owner.may(Access::WRITE_OK, directory_of(&old));
            (old.clone(), if can_stay { old } else { resolve(&options.to_audit_log) })
        });
        let new_audit_log = audit_log.as_ref().map(|(_, new)| new.as_path());
        let new_files = Vec::from_iter([&*config, &*unit].into_iter().chain(new_audit_log));
        check_targets(&new_files, &to, &zookeeper)?;
        check_config_is_unused(&config, &[&from, &to])?;
        check_owner_reaches(&owner, [&to, &config], new_audit_log)?;
        let relocation = Relocation::new(from, to.clone(), reserve_bytes)?;

        // Without the data directory and the audit log, every path names something that the member reads.
        settings.data_dir = None;
        let mut inputs = Inputs::new(&record.working_dir, config.with_file_name(COPIES), &zookeeper, &owner);
        let jaas = inputs.redirect(&mut settings)?;
        let copies = inputs.copies;
        settings.data_dir = Some(to);
        settings.audit_log = new_audit_log.map(Path::to_owned);

        let program = std::env::current_exe()
            .map_err(|error| Error::other(format!("cannot locate quorated: {error}")))?;
        let written = [Some(&*relocation.to), settings.audit_log.as_deref().map(directory_of)];
        let unit = (unit, render::unit(&program, &config, &owner, written.into_iter().flatten()));
        let config = (config, render::config(&settings)?);
        Ok(Plan { owner, relocation, config, unit, copies, jaas, audit_log })
    }

    fn destination(&self) -> Destination {
        Destination {
            data_dir: self.relocation.to.clone(),
            config: self.config.0.clone(),
            unit: self.unit.0.clone(),
            copied: self.copies.clone().into_iter().map(|(from, to)| CopiedFile { from, to }).collect(),
        }
    }

    fn execute(&self, host: &Host) -> Result<(), SetupError> {
        let Plan { owner, relocation, .. } = self;
        // The data comes first, so that the new unit never finds an empty directory and bootstraps a cluster.
        let _locks = relocation.copy(owner)?;
        self.write_files()?;
        check_settings(Settings::default().with_file(Some(&self.config.0))?)?;
        record_destination(host, self.destination())?;
        relocation.commit()?;
        Ok(relocation::complete(&relocation.to)?)
    }

    fn write_files(&self) -> Result {
        let owner = &self.owner;
        let at = |path: &Path, outcome: io::Result<()>| outcome.map_err(|error| Error::in_file(path, error));
        for (path, text) in [&self.config, &self.unit] {
            at(path, owner::create_public_directory(directory_of(path)))?;
            at(path, owner.write(path, text, if *path == self.unit.0 { 0o644 } else { 0o640 }))?;
        }
        for (from, to) in &self.copies {
            at(to, owner.create_directory(directory_of(to)).and_then(|()| owner.copy(from, to)))?;
        }
        if let Some((path, text)) = &self.jaas {
            at(path, fs::remove_file(path).and_then(|()| owner.write(path, text, 0o640)))?;
        }
        let Some((old, new)) = &self.audit_log else { return Ok(()) };
        at(new, owner.create_directory(directory_of(new)))?;
        let rotated = |path: &Path, number: u32| path.with_added_extension(number.to_string());
        let files = (1..).map(|number| (rotated(old, number), rotated(new, number)));
        for (old, new) in
            [(old.clone(), new.clone())].into_iter().chain(files).take_while(|(old, _)| old.exists())
        {
            at(&new, if old == new { owner.give(&new) } else { owner.copy(&old, &new) })?;
        }
        Ok(())
    }
}

/// Validates settings and loads their files as a start does. Returns the disk reserve.
fn check_settings(settings: Settings) -> Result<u64, SetupError> {
    let mut config = settings.into_config()?;
    // Loading the certificates would otherwise update the member's record of revocations.
    config.replica.data_dir = "/nonexistent".into();
    Acceptors::new(&config, &Metrics::new(), &Environment::system())?;
    Ok(config.replica.disk_reserve_bytes)
}

/// Checks that the new `files` can be written, and that they and the new `data_dir` survive a purge.
fn check_targets(files: &[&Path], data_dir: &Path, zookeeper: &ZooKeeperPaths) -> Result {
    if let Some(path) =
        files.iter().copied().chain([data_dir]).find(|path| path.starts_with(&zookeeper.data_dir))
    {
        let problem = format!("{} is in ZooKeeper's dataDir, which a purge deletes", path.display());
        return Err(Error::usage(problem).with_hint("choose a path outside it"));
    }
    for path in files {
        if path.is_dir() || path.starts_with(data_dir) {
            return Err(Error::usage(format!(
                "{} must be a file outside the data directory",
                path.display()
            )));
        }
        check_writable(directory_of(path))?;
    }
    Ok(())
}

/// Checks that the service's user can enter the directories of `paths`, and can rotate the audit log.
fn check_owner_reaches(owner: &Owner, paths: [&Path; 2], audit_log: Option<&Path>) -> Result {
    for path in paths {
        owner.require(Access::EXEC_OK, &nearest(directory_of(path)))?;
    }
    let Some(directory) = audit_log.map(directory_of) else { return Ok(()) };
    // A missing directory will be created for that user.
    let access = if directory.exists() { Access::WRITE_OK } else { Access::EXEC_OK };
    owner.require(access, &nearest(directory))
}

/// Fails if `config` belongs to a member whose data is not in one of the `own` directories.
fn check_config_is_unused(config: &Path, own: &[&Path]) -> Result {
    let other = Settings::default().with_file(Some(config)).ok().and_then(|settings| settings.data_dir);
    let other = other.filter(|path| Tombstone::find(path).is_none());
    match other.filter(|path| !own.contains(&&*resolve(path)) && path.join(bootstrap_file::NAME).exists()) {
        Some(path) => {
            Err(Error::conflict(format!("{} belongs to the member in {}", config.display(), path.display()))
                .with_hint("pass another --config and --unit"))
        }
        None => Ok(()),
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

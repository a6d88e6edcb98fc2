//! The work of `quorate migrate finish`: gives a stopped member its own data directory, configuration file and systemd
//! unit, so that ZooKeeper's package can be purged.
//!
//! [`Plan::new`] makes every check and changes nothing, which is all that a dry run does. [`relocation`] ensures that
//! only one copy of the data can ever start, wherever the command is interrupted.

mod owner;
mod relocation;
mod render;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_migrate::in_place::{Source, Stage};
use quorate_migrate::{Error, Result};
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_storage::bootstrap_file;
use rustix::fs::Access;

use self::owner::Owner;
use self::relocation::Relocation;
pub(super) use self::relocation::has_left;
use super::preflight::{check_writable, nearest, resolve};
use crate::config::Settings;
use crate::config::check::Unparsed;
use crate::error::ServerError;
use crate::listeners::Acceptors;
use crate::stdout::print_output;

/// The data directory of the packaged service.
const DATA_DIR: &str = "/var/lib/quorate";
/// The directory beside the configuration file that receives key stores and other files of ZooKeeper's.
const COPIES: &str = "from-zookeeper";

/// Where the member goes. `quorate migrate finish` describes these options, and has their defaults.
#[derive(Args, Debug)]
pub struct Destination {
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

/// Finishes the move of the member that starts from `zoo_cfg` and `given`, and prints the result as JSON.
pub fn run(zoo_cfg: &Path, destination: &Destination, given: &Unparsed) -> Result<(), ServerError> {
    let plan = Plan::new(zoo_cfg, destination, given)?;
    if !destination.dry_run {
        plan.execute()?;
    }
    let copies = plan.copies.iter().map(|(from, to)| [from.to_string_lossy(), to.to_string_lossy()]);
    let document = serde_json::json!({
        "data_dir": plan.relocation.to.to_string_lossy(),
        "config": plan.config.0.to_string_lossy(),
        "unit": plan.unit.0.to_string_lossy(),
        "copied": Vec::from_iter(copies.map(|[from, to]| serde_json::json!({ "from": from, "to": to }))),
    });
    print_output(&document.to_string());
    Ok(())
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
    fn new(zoo_cfg: &Path, destination: &Destination, given: &Unparsed) -> Result<Plan, ServerError> {
        let (flags, texts) = given.parse()?;
        let (mut settings, _) = flags.with_file(None, Some(zoo_cfg))?;
        let source = settings.zoo_cfg_source.take();
        check_stage(source.as_ref())?;
        let reserve_bytes = check_settings(settings.clone())?;
        let (owner, theirs) =
            (Owner::find(&destination.user)?, source.map(|source| resolve(&source.directory.data_dir)));
        let conf = resolve(zoo_cfg).parent().map(Path::to_owned);
        let is_zookeepers = |path: &Path| {
            [path.to_owned(), resolve(path)].iter().any(|path| {
                path.iter().any(|name| name == "zookeeper")
                    || theirs.iter().chain(&conf).any(|own| path.starts_with(own))
            })
        };

        let from = resolve(&settings.data_dir.take().unwrap_or_default());
        let default = if is_zookeepers(&from) { DATA_DIR.into() } else { from.clone() };
        let to = resolve(destination.to_data_dir.as_ref().unwrap_or(&default));
        let (config, unit) = (resolve(&destination.to_config), resolve(&destination.to_unit));
        let audit_log = settings.audit_log.take().map(|old| resolve(&old)).map(|old| {
            let stays = !is_zookeepers(&old) && owner.may(Access::WRITE_OK, directory_of(&old));
            (old.clone(), if stays { old } else { resolve(&destination.to_audit_log) })
        });
        (settings.data_dir, settings.audit_log) = (Some(to.clone()), audit_log.clone().map(|(_, new)| new));
        let files = || [&config, &unit].into_iter().chain(&settings.audit_log);
        if let Some(path) = files().chain([&to]).find(|path| theirs.iter().any(|own| path.starts_with(own))) {
            let error =
                Error::usage(format!("{} is in ZooKeeper's dataDir, which a purge deletes", path.display()));
            return Err(error.with_hint("choose a path outside it").into());
        }
        for path in files() {
            check_file(path, &to)?;
        }
        check_config_is_unused(&config, &[&from, &to])?;
        for directory in [directory_of(&to), directory_of(&config)] {
            owner.require(Access::EXEC_OK, &nearest(directory))?;
        }
        if let Some(directory) = settings.audit_log.as_deref().map(directory_of) {
            let access = if directory.exists() { Access::WRITE_OK } else { Access::EXEC_OK };
            owner.require(access, &nearest(directory))?;
        }
        let relocation = Relocation::new(from, to, reserve_bytes)?;

        let (keytab, jaas_file) =
            (settings.sasl()?.kerberos.and_then(|own| own.keytab), settings.zookeeper_jaas_file.clone());
        let mut copies = BTreeMap::new();
        let mut locate = |path: &Path, is_forced: bool| {
            let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
            if !path.exists() || !is_forced && !is_zookeepers(&path) && owner.may(Access::READ_OK, &path) {
                return path;
            }
            let name = format!("{}-{}", copies.len() + 1, path.file_name().unwrap_or_default().display());
            copies.entry(path).or_insert_with(|| config.with_file_name(COPIES).join(name)).clone()
        };
        let mut jaas = None;
        if let Some((keytab, file)) = keytab.zip(jaas_file) {
            let moved = locate(Path::new(&keytab), false);
            if moved != Path::new(&keytab) {
                let text = fs::read_to_string(&file).map_err(|error| Error::in_file(&file, error))?;
                jaas = Some((locate(&file, true), text.replace(&keytab, &moved.to_string_lossy())));
            }
        }
        let copied_jaas = jaas.as_ref().map(|(path, _)| path.clone());
        settings.zookeeper_jaas_file.take_if(|_| copied_jaas.is_some());
        relocate_files(&mut settings, |path| locate(path, false));
        settings.zookeeper_jaas_file = settings.zookeeper_jaas_file.or(copied_jaas);

        let program = std::env::current_exe()
            .map_err(|error| Error::other(format!("cannot locate quorated: {error}")))?;
        let written = [Some(&*relocation.to), settings.audit_log.as_deref().map(directory_of)];
        let unit = (unit, render::unit(&program, &config, &owner, written.into_iter().flatten()));
        let config = (config, render::config(settings, &texts)?);
        Ok(Plan { owner, relocation, config, unit, copies, jaas, audit_log })
    }

    fn execute(&self) -> Result<(), ServerError> {
        let Plan { owner, relocation, .. } = self;
        if !relocation.is_committed() {
            // The data comes first, so that the new unit never finds an empty directory and bootstraps a cluster.
            let _locks = relocation.copy(owner)?;
            self.write_files()?;
            check_settings(Settings::default().with_file(Some(&self.config.0), None)?.0)?;
            relocation.commit()?;
        }
        Ok(relocation.complete()?)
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

fn check_stage(source: Option<&Source>) -> Result {
    let marker = source.map(|source| source.directory.marker()).transpose()?.flatten();
    match marker.map(|marker| marker.stage) {
        Some(Stage::Importing) => Err(Error::conflict("this member has not completed the import")
            .with_hint("start it with --zoo-cfg, and wait until it serves clients")),
        Some(Stage::Returned) => Err(Error::conflict("this member's data has moved back to ZooKeeper")),
        Some(Stage::Imported(_)) | None => Ok(()),
    }
}

/// Validates settings and loads their files as a start does. Returns the disk reserve.
fn check_settings(settings: Settings) -> Result<u64, ServerError> {
    let mut config = settings.into_config()?;
    // Loading the certificates would otherwise update the member's record of revocations.
    config.replica.data_dir = "/nonexistent".into();
    Acceptors::new(&config, &Metrics::new(), &Environment::system())?;
    Ok(config.replica.disk_reserve_bytes)
}

fn check_file(path: &Path, data_dir: &Path) -> Result {
    if path.is_dir() || path.starts_with(data_dir) {
        return Err(Error::usage(format!("{} must be a file outside the data directory", path.display())));
    }
    check_writable(directory_of(path))
}

/// Fails if `config` belongs to a member whose data is not in one of the `own` directories.
fn check_config_is_unused(config: &Path, own: &[&Path]) -> Result {
    let other =
        Settings::default().with_file(Some(config), None).ok().and_then(|(settings, _)| settings.data_dir);
    match other.filter(|path| !own.contains(&&*resolve(path)) && path.join(bootstrap_file::NAME).exists()) {
        Some(path) => {
            Err(Error::conflict(format!("{} belongs to the member in {}", config.display(), path.display()))
                .with_hint("pass another --config and --unit"))
        }
        None => Ok(()),
    }
}

/// Replaces the path of each file that a member reads.
fn relocate_files(settings: &mut Settings, mut locate: impl FnMut(&Path) -> PathBuf) {
    let paths = [
        &mut settings.tls_certificate,
        &mut settings.tls_key,
        &mut settings.tls_client_ca,
        &mut settings.tls_peer_certificate,
        &mut settings.tls_peer_key,
        &mut settings.check_tls_certificate,
        &mut settings.check_tls_key,
        &mut settings.check_tls_ca,
        &mut settings.jwt_issuers_file,
        &mut settings.tls_peer_ca,
        &mut settings.tls_link_cas,
        &mut settings.tls_crl,
        &mut settings.tls_store_password_file,
        &mut settings.zookeeper_jaas_file,
        &mut settings.initial_admin_password_file,
    ];
    paths.into_iter().flatten().for_each(|path| *path = locate(path));
    if let Some(passwords) = &mut settings.zoo_cfg_store_passwords {
        let by_path = std::mem::take(&mut passwords.by_path).into_iter();
        passwords.by_path = by_path.map(|(path, password)| (locate(&path), password)).collect();
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

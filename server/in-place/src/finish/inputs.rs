//! Decides which of the files that a member reads must be copied before ZooKeeper's package is purged.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use quorate_config::Settings;
use quorate_migrate::Error;
use rustix::fs::Access;

use super::owner::Owner;
use crate::SetupError;
use crate::preflight::resolve;

/// The directories that belong to ZooKeeper.
pub(super) struct ZooKeeperPaths {
    pub data_dir: PathBuf,
    conf_dir: Option<PathBuf>,
}

impl ZooKeeperPaths {
    pub fn new(zoo_cfg: &Path, data_dir: &Path) -> ZooKeeperPaths {
        ZooKeeperPaths {
            data_dir: resolve(data_dir),
            conf_dir: resolve(zoo_cfg).parent().map(Path::to_owned),
        }
    }

    /// Returns whether a purge may delete `path`, or what it links to.
    pub fn may_purge(&self, path: &Path) -> bool {
        self.contains(path) || self.contains(&resolve(path))
    }

    fn contains(&self, path: &Path) -> bool {
        // Packages own further directories with this name, such as /var/log/zookeeper.
        let is_packaged = path.iter().any(|name| name == "zookeeper");
        is_packaged || self.conf_dir.iter().chain([&self.data_dir]).any(|own| path.starts_with(own))
    }
}

/// The files that a member's settings name.
pub(super) struct Inputs<'a> {
    working_dir: &'a Path,
    copies_dir: PathBuf,
    zookeeper: &'a ZooKeeperPaths,
    owner: &'a Owner,
    /// The files to copy, with their new paths.
    pub copies: BTreeMap<PathBuf, PathBuf>,
}

impl<'a> Inputs<'a> {
    pub fn new(
        working_dir: &'a Path,
        copies_dir: PathBuf,
        zookeeper: &'a ZooKeeperPaths,
        owner: &'a Owner,
    ) -> Self {
        Inputs { working_dir, copies_dir, zookeeper, owner, copies: BTreeMap::new() }
    }

    /// Replaces each path in `settings` with the one that the service will read. Returns the path and the text of a JAAS
    /// file that must be rewritten.
    pub fn redirect(&mut self, settings: &mut Settings) -> Result<Option<(PathBuf, String)>, SetupError> {
        let jaas = self.rewrite_jaas(settings)?;
        settings.map_paths(|path| self.locate(path));
        if let Some((copy, _)) = &jaas {
            settings.zookeeper_jaas_file = Some(copy.clone());
        }
        Ok(jaas)
    }

    /// A JAAS file names the keytab, so it needs an edited copy if the keytab's path changes.
    fn rewrite_jaas(&mut self, settings: &Settings) -> Result<Option<(PathBuf, String)>, SetupError> {
        let keytab = settings.sasl()?.kerberos.and_then(|own| own.keytab);
        let Some((keytab, file)) = keytab.zip(settings.zookeeper_jaas_file.as_ref()) else { return Ok(None) };
        let new_keytab = self.locate(Path::new(&keytab));
        if new_keytab == Path::new(&keytab) {
            return Ok(None);
        }
        let text = fs::read_to_string(file).map_err(|error| Error::in_file(file, error))?;
        Ok(Some((
            self.copy(self.working_dir.join(file)),
            text.replace(&keytab, &new_keytab.to_string_lossy()),
        )))
    }

    fn locate(&mut self, path: &Path) -> PathBuf {
        let path = self.working_dir.join(path);
        // A file stays where it is if it can, so that its renewals still reach the member.
        let can_stay = !self.zookeeper.may_purge(&path) && self.owner.may(Access::READ_OK, &path);
        if can_stay { path } else { self.copy(path) }
    }

    /// Plans one copy of an existing file, and returns its path.
    fn copy(&mut self, path: PathBuf) -> PathBuf {
        if !path.exists() {
            return path;
        }
        // Files from different directories can have the same name.
        let name = format!("{}-{}", self.copies.len() + 1, path.file_name().unwrap_or_default().display());
        self.copies.entry(path).or_insert_with(|| self.copies_dir.join(name)).clone()
    }
}

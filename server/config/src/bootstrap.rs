//! Validates the settings with which a member finds its cluster, and those that apply only to a new cluster.

use std::io::ErrorKind;
use std::path::PathBuf;

use quorate_admin::access::PASSWORD_BYTES;
use quorate_admin::initial_access::InitialAccess;
use quorate_storage::bootstrap_file;
use quorate_storage::files::DiskFiles;

use super::addresses::{is_host_and_port, is_wildcard};
use super::error::invalid;
use super::{Config, ConfigError, DefaultAccess, Settings};

const PASSWORD_KEY: &str = "initial_admin_password_file";

impl Settings {
    /// Parses `peers`. The list is empty if the member has a configured id.
    pub(super) fn peers(&self) -> Result<Vec<String>, ConfigError> {
        let Some(text) = &self.peers else { return Ok(Vec::new()) };
        if self.member_id.is_some() || self.initial_cluster.is_some() || self.join == Some(true) {
            return Err(invalid("peers", "replaces member_id, initial_cluster and join; remove those keys"));
        }
        let mut peers: Vec<String> = Vec::new();
        for peer in text.split(',').map(|peer| peer.trim().to_owned()) {
            if !is_host_and_port(&peer) || is_wildcard(&peer) {
                return Err(invalid("peers", format!("invalid entry {peer:?}; expected HOST:PORT")));
            }
            if peers.contains(&peer) {
                return Err(invalid("peers", format!("lists {peer} twice")));
            }
            peers.push(peer);
        }
        Ok(peers)
    }

    /// Reads the initial access. A missing password file is left to [`Config::require_admin_password`], because
    /// only a bootstrap needs it.
    pub(super) fn initial_access(&self) -> Result<InitialAccess, ConfigError> {
        let denies_by_default = self.initial_default_access.map(|access| access == DefaultAccess::Deny);
        if denies_by_default == Some(false) && self.default_access == Some(DefaultAccess::Deny) {
            return Err(invalid("initial_default_access", "contradicts default_access = \"deny\""));
        }
        let mut access = InitialAccess { denies_by_default, admin_password: None };
        if let Some(path) = &self.initial_admin_password_file {
            let text = match std::fs::read_to_string(path) {
                Ok(text) => text,
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(access),
                Err(error) => return Err(invalid(PASSWORD_KEY, format!("{}: {error}", path.display()))),
            };
            let (password, [min, max]) = (text.trim_end_matches(['\r', '\n']), PASSWORD_BYTES);
            if !(min..=max).contains(&(password.len() as u64)) {
                return Err(invalid(PASSWORD_KEY, format!("the password must have {min} to {max} bytes")));
            }
            access.admin_password = Some(password.into());
        }
        Ok(access)
    }
}

impl Config {
    /// Returns the path of an empty file in the data directory of an initial member. While it exists, the cluster may
    /// lack its [`InitialAccess`], so that a crash during the bootstrap cannot leave the cluster open.
    pub fn initial_access_marker(&self) -> PathBuf {
        self.replica.data_dir.join("initial-access-pending")
    }

    /// Returns whether a start would bootstrap a cluster from `initial_cluster`. A member with `peers` learns
    /// only from them whether it bootstraps or joins.
    pub fn will_bootstrap(&self) -> bool {
        let record = bootstrap_file::read(&DiskFiles, &self.replica.data_dir);
        let is_empty = record.is_ok_and(|record| record.is_none_or(|record| !record.is_member));
        is_empty && !self.replica.join && self.replica.peers.is_empty()
    }

    /// Fails if `initial_admin_password_file` is missing, and the start is already known to need it: for a
    /// bootstrap, or to complete an interrupted one.
    pub fn check_admin_password(&self) -> Result<(), ConfigError> {
        match self.require_admin_password() {
            Err(error) if self.will_bootstrap() || self.initial_access_marker().exists() => Err(error),
            _ => Ok(()),
        }
    }

    /// Fails if `initial_admin_password_file` is missing.
    pub fn require_admin_password(&self) -> Result<(), ConfigError> {
        let Some(path) = &self.missing_admin_password else { return Ok(()) };
        let reason = format!("{} does not exist; a new cluster cannot bootstrap without it", path.display());
        Err(invalid(PASSWORD_KEY, reason))
    }
}

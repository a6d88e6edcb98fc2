//! Merges flags and environment variables with a configuration file.

use std::path::{Path, PathBuf};

use quorate_transport::security::files::TlsFiles;
use quorate_transport::security::key_pair::KeyPair;

use super::{ConfigError, Settings};

/// The only variable that both `quorated` and `quorate` read.
const SHARED_KEY: &str = "QUORATE_TLS_KEY";

impl Settings {
    /// Completes these settings from a TOML file, if there is one.
    ///
    /// # Errors
    /// The file is unreadable or malformed.
    pub fn with_file(self, toml: Option<&Path>) -> Result<Settings, ConfigError> {
        self.with_base(Settings::from_file(toml)?)
    }

    /// Like [`Settings::with_file`], for a file that is already parsed.
    pub fn with_base(self, base: Settings) -> Result<Settings, ConfigError> {
        Ok(self.completed_by(|given| Ok((given.or(base), Vec::new())))?.0)
    }

    /// Reads a TOML file. Without one, no key is set.
    pub fn from_file(toml: Option<&Path>) -> Result<Settings, ConfigError> {
        Ok(toml.map(Settings::read_with_table).transpose()?.unwrap_or_default())
    }

    /// Lets `complete` add a file's values to these settings. Also returns warnings about what is ignored.
    pub fn completed_by(
        mut self,
        complete: impl FnOnce(Settings) -> Result<(Settings, Vec<String>), ConfigError>,
    ) -> Result<(Settings, Vec<String>), ConfigError> {
        let exported = std::env::var_os(SHARED_KEY).map(PathBuf::from);
        let shared_key = self.tls_key.take_if(|key| exported.as_ref() == Some(key));
        self.check_not_empty()?;
        let (mut settings, mut warnings) = complete(self)?;
        // In a zoo.cfg, ZooKeeper's rules say what an empty value means.
        if settings.zoo_cfg_source.is_none() {
            settings.check_not_empty()?;
        }
        if settings.audit_reads == Some(true) && settings.audit_log.is_none() {
            warnings.push("audit_reads has no effect without audit_log".into());
        }
        if settings.tls_client_auth.is_some()
            && settings.tls_certificate.is_none()
            && settings.zoo_cfg_source.is_none()
        {
            warnings.push("tls_client_auth has no effect without TLS".into());
        }
        match shared_key {
            Some(key) if settings.is_own_key(&key) => settings.tls_key = Some(key),
            Some(_) => warnings.push(format!(
                "ignoring {SHARED_KEY}: it is not the key of tls_certificate, and may be a client's"
            )),
            None => {}
        }
        Ok((settings, warnings))
    }

    /// Returns whether `key` belongs to the member's certificate, or is the only candidate.
    fn is_own_key(&self, key: &Path) -> bool {
        let Some(certificate) = self.tls_certificate.clone() else { return false };
        let store_passwords = self.store_passwords().unwrap_or_default();
        let files = TlsFiles { certificate, key: key.into(), store_passwords, ..TlsFiles::default() };
        self.tls_key.is_none() || KeyPair::parse(&files, &files.read(), &mut Vec::new()).is_ok()
    }
}

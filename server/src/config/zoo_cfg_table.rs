//! The table `[zoo_cfg]` of a configuration file: the settings of a zoo.cfg that have no key of their own.
//! `quorate migrate finish` writes it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_transport::security::key_store::StorePasswords;
use serde::Deserialize;

use super::{ConfigError, Settings};

/// The table's name.
pub const NAME: &str = "zoo_cfg";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    static_port: Option<bool>,
    port_unification: Option<bool>,
    hosts: Option<Vec<String>>,
    store_passwords: Option<BTreeMap<PathBuf, String>>,
}

impl Settings {
    /// Reads a settings file that may have the table.
    pub(super) fn read_with_table(path: &Path) -> Result<Settings, ConfigError> {
        match Settings::read_as::<toml::Table>(path) {
            Ok((keys, _)) if keys.contains_key(NAME) => Settings::from_keys(keys)
                .map_err(|reason| ConfigError::Malformed { path: path.into(), reason }),
            // This error has a line number.
            _ => Settings::read(path),
        }
    }

    /// Converts the keys of a settings file, including the table.
    pub(crate) fn from_keys(mut keys: toml::Table) -> Result<Settings, String> {
        let describe = |error: toml::de::Error| error.to_string().trim().replace('\n', " ");
        let table = keys.remove(NAME).map(toml::Value::try_into::<Table>).transpose().map_err(describe)?;
        let settings: Settings = keys.try_into().map_err(describe)?;
        let Some(Table { static_port, port_unification, hosts, store_passwords }) = table else {
            return Ok(settings);
        };
        Ok(Settings {
            zoo_cfg_static_port: static_port,
            zoo_cfg_port_unification: port_unification,
            zoo_cfg_hosts: hosts,
            zoo_cfg_store_passwords: store_passwords
                .map(|by_path| StorePasswords { by_path, ..Default::default() }),
            ..settings
        })
    }

    /// Returns the table as TOML.
    pub(crate) fn zoo_cfg_table(&self) -> String {
        let mut lines = vec![format!("[{NAME}]")];
        lines.extend(self.zoo_cfg_static_port.map(|value| format!("static_port = {value}")));
        lines.extend(self.zoo_cfg_port_unification.map(|value| format!("port_unification = {value}")));
        lines
            .extend(self.zoo_cfg_hosts.as_ref().map(|hosts| format!("hosts = {}", serde_json::json!(hosts))));
        if let Some(passwords) = &self.zoo_cfg_store_passwords {
            lines.push(format!("\n[{NAME}.store_passwords]"));
            lines.extend(passwords.by_path.iter().map(|(path, password)| {
                format!("{} = {}", serde_json::json!(path.to_string_lossy()), serde_json::json!(password))
            }));
        }
        lines.join("\n")
    }
}

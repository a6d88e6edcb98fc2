//! The table `[zoo_cfg]` of a configuration file: the settings of a zoo.cfg that have no key of their own.
//! `quorate migrate finish` writes it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_core::text::without_value;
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

/// The keys whose comma-separated value may also be an array.
const LISTS: &str = "initial_cluster peers http_hosts console_hosts dns_zones consul_hosts consul_proxies \
    zookeeper_commands zookeeper_required_auth tls_peer_names tls_cipher_suites check_targets super_identities";

fn is_tls_switch(key: &str, value: &toml::Value) -> bool {
    matches!(key, "client_tls" | "peer_tls" | "http_tls") && value.is_bool()
}

impl Settings {
    /// Reads a settings file that may have the table.
    pub fn read_with_table(path: &Path) -> Result<Settings, ConfigError> {
        match Settings::read_as::<toml::Table>(path) {
            Ok((keys, _))
                if keys
                    .iter()
                    .any(|(key, value)| key == NAME || value.is_array() || is_tls_switch(key, value)) =>
            {
                Settings::from_keys(keys)
                    .map_err(|reason| ConfigError::Malformed { path: path.into(), reason })
            }
            // This error has a line number.
            _ => Settings::read(path),
        }
    }

    /// Converts the keys of a settings file, including the table. An error has the form `KEY: REASON`.
    pub fn from_keys(mut keys: toml::Table) -> Result<Settings, String> {
        let table = keys.remove(NAME).map(toml::Value::try_into::<Table>).transpose();
        let table = table.map_err(|error| format!("{NAME}: {}", without_value(error.message())))?;
        let mut settings = Settings::default();
        for (key, mut value) in keys {
            if is_tls_switch(&key, &value) {
                return Err(format!("{key}: use \"required\", \"both\" or \"off\", not true or false"));
            }
            if LISTS.split(' ').any(|list| list == key)
                && let Ok(items) = value.clone().try_into::<Vec<String>>()
            {
                value = items.join(",").into();
            }
            let parsed = toml::Table::from_iter([(key.clone(), value)]).try_into();
            settings =
                settings.or(parsed.map_err(|error| format!("{key}: {}", without_value(error.message())))?);
        }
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
    pub fn zoo_cfg_table(&self) -> String {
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

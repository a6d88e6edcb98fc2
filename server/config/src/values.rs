//! Works on the values of all keys alike, so that a new key needs no code here: writes them as TOML, and visits the
//! paths among them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use quorate_transport::security::cipher_suites::TlsVersion;
use quorate_transport::security::{AdminAccess, ClientAuth, TlsMode};

use super::{ConfigError, DefaultAccess, Settings, invalid, zoo_cfg_table};

/// The keys for which the empty value means "none", unlike their default.
const MAY_BE_EMPTY: [&str; 6] = [
    "check_targets",
    "http_hosts",
    "console_hosts",
    "consul_hosts",
    "zookeeper_commands",
    "zookeeper_advertise",
];

impl Settings {
    /// Rejects an empty value, and an empty item of a list, which is what an unset variable leaves.
    pub(super) fn check_not_empty(&mut self) -> Result<(), ConfigError> {
        for (key, value) in self.values_mut() {
            let Some(text) = value.as_text().map(str::trim) else { continue };
            if text.is_empty() && !MAY_BE_EMPTY.contains(&key) {
                return Err(invalid(
                    key,
                    "is empty, as with an unset variable; give it a value, or leave it out",
                ));
            }
            // ZooKeeper ignores an empty command, so the settings that were recorded from a zoo.cfg may have one.
            let is_list = !text.is_empty() && key != "zookeeper_commands";
            if is_list && text.split(',').any(|item| item.trim().is_empty()) {
                return Err(invalid(key, "has an empty item, as with an unset variable"));
            }
        }
        Ok(())
    }

    /// Returns these settings as a configuration file, or `None` unless reading that gives the same settings.
    pub fn to_toml(&self) -> Option<String> {
        let mut settings = Settings { zoo_cfg_source: None, ..self.clone() };
        // The value for "unlimited" exceeds TOML's integers.
        settings.zookeeper_connections =
            settings.zookeeper_connections.map(|count| count.min(u32::MAX as usize));
        let mut literals = settings.literals();
        let table = literals.remove(zoo_cfg_table::NAME)?;
        let keys = String::from_iter(literals.iter().map(|(key, value)| format!("{key} = {value}\n")));
        let text = format!("{keys}\n{table}\n");
        let parsed = Settings::from_toml(&text).ok()?;
        (format!("{parsed:?}") == format!("{settings:?}")).then_some(text)
    }

    /// Parses the result of [`Settings::to_toml`].
    pub fn from_toml(text: &str) -> Result<Settings, String> {
        // The error's own text quotes the whole line, which may hold a secret.
        Settings::from_keys(
            toml::from_str(text).map_err(|error: toml::de::Error| error.message().to_owned())?,
        )
    }

    /// Returns each key that is set, and the table `zoo_cfg`, in TOML's syntax.
    pub fn literals(&self) -> BTreeMap<&'static str, String> {
        let mut literals = BTreeMap::from([(zoo_cfg_table::NAME, self.zoo_cfg_table())]);
        literals.extend(self.clone().values_mut().into_iter().map(|(key, value)| (key, value.literal())));
        literals
    }

    /// Replaces every path.
    pub fn map_paths(&mut self, mut replace: impl FnMut(&Path) -> PathBuf) {
        for path in self.values_mut().into_iter().filter_map(|(_, value)| value.as_path_mut()) {
            *path = replace(path);
        }
        if let Some(passwords) = &mut self.zoo_cfg_store_passwords {
            let by_path = std::mem::take(&mut passwords.by_path).into_iter();
            passwords.by_path = by_path.map(|(path, password)| (replace(&path), password)).collect();
        }
    }
}

/// The value of a key.
pub(super) trait Value {
    /// Returns the value in TOML's syntax.
    fn literal(&self) -> String;

    fn as_path_mut(&mut self) -> Option<&mut PathBuf> {
        None
    }

    fn as_text(&self) -> Option<&str> {
        None
    }
}

impl Value for String {
    fn literal(&self) -> String {
        serde_json::json!(self).to_string()
    }

    fn as_text(&self) -> Option<&str> {
        Some(self)
    }
}

impl Value for PathBuf {
    fn literal(&self) -> String {
        self.to_string_lossy().into_owned().literal()
    }

    fn as_path_mut(&mut self) -> Option<&mut PathBuf> {
        Some(self)
    }
}

macro_rules! values {
    ($($plain:ty),*; $($named:ty),*) => {
        $(impl Value for $plain {
            fn literal(&self) -> String {
                self.to_string()
            }
        })*
        $(impl Value for $named {
            fn literal(&self) -> String {
                self.to_possible_value().unwrap_or_default().get_name().to_owned().literal()
            }
        })*
    };
}
values!(bool, u32, u64, usize; TlsMode, TlsVersion, ClientAuth, AdminAccess, DefaultAccess);

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    #[test]
    fn every_key_can_be_written_and_read_again() {
        let command = Settings::augment_args(Command::new("quorated"));
        let flags = Vec::from_iter(command.get_arguments().map(|key| {
            let values = key.get_possible_values();
            format!(
                "--{}={}",
                key.get_long().expect("a flag"),
                values.first().map_or("1", |value| value.get_name())
            )
        }));
        let matches = command.no_binary_name(true).try_get_matches_from(&flags).expect("valid flags");
        let text =
            Settings::from_arg_matches(&matches).expect("valid values").to_toml().expect("the same settings");
        assert_eq!(text.matches(" = ").count(), flags.len());
    }

    #[test]
    fn only_the_list_of_commands_may_have_an_empty_item() {
        let list = || Some("ruok,,srvr".into());
        assert!(Settings { zookeeper_commands: list(), ..Settings::default() }.check_not_empty().is_ok());
        assert!(Settings { http_hosts: list(), ..Settings::default() }.check_not_empty().is_err());
    }
}

//! Writes a member's settings as a configuration file, and its systemd unit.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use quorate_migrate::{Error, Result};
use quorate_transport::security::cipher_suites::TlsVersion;
use quorate_transport::security::{AdminAccess, ClientAuth, TlsMode};

use super::owner::Owner;
use crate::config::Settings;

const UNIT: &str = include_str!("../../../../deploy/systemd/quorated.service");

/// Returns `settings` as TOML. `flags` are the keys and texts of those that came from flags and variables.
///
/// # Errors
/// Fails unless reading the result gives the same settings, so that none is lost.
pub fn config(mut settings: Settings, flags: &[(String, String)]) -> Result<String> {
    // This stands for "unlimited", and exceeds TOML's integers.
    settings.zookeeper_connections = settings.zookeeper_connections.map(|count| count.min(u32::MAX as usize));
    let mut values =
        BTreeMap::from_iter(flags.iter().map(|(key, text)| (key.as_str(), flag_value(key, text))));
    macro_rules! add {
        ($($key:ident)*) => {$(
            match &settings.$key {
                Some(value) => values.insert(stringify!($key), value.literal()),
                None => values.remove(stringify!($key)),
            };
        )*};
    }
    // The paths, and the keys that a zoo.cfg can set.
    add! {
        data_dir audit_log initial_admin_password_file tls_certificate tls_key tls_client_ca tls_peer_certificate
        tls_peer_key tls_peer_ca tls_link_cas tls_crl tls_store_password_file zookeeper_jaas_file
        check_tls_certificate check_tls_key check_tls_ca jwt_issuers_file
        member_id join initial_cluster cluster_name peer_listen client_listen client_advertise http_listen
        zookeeper_listen zookeeper_tls_listen zookeeper_reconfig zookeeper_connections zookeeper_frame_bytes
        zookeeper_commands zookeeper_required_auth session_timeout_min_ms session_timeout_max_ms znode_bytes
        request_bytes client_tls peer_tls http_tls tls_client_auth tls_peer_names tls_min_version tls_cipher_suites
        grpc_clients kerberos_remove_host kerberos_remove_realm super_digest super_identities admin_access
    }
    let keys = String::from_iter(values.iter().map(|(key, value)| format!("{key} = {value}\n")));
    let text = format!(
        "# Written by `quorate migrate finish` from a zoo.cfg.\n{keys}\n{}\n",
        settings.zoo_cfg_table()
    );
    match parse(&text) {
        Some(parsed) if format!("{parsed:?}") == format!("{settings:?}") => Ok(text),
        _ => Err(Error::other("cannot express this member's settings as a configuration file")
            .with_hint("check that its paths and values are plain text")),
    }
}

/// Returns the packaged unit for another program, configuration and user. The member may write to `directories`.
pub fn unit<'a>(
    program: &Path,
    config: &Path,
    owner: &Owner,
    directories: impl Iterator<Item = &'a Path>,
) -> String {
    let quote = |path: &Path| path.to_owned().literal().replace('%', "%%");
    let directories = Vec::from_iter(directories.map(quote)).join(" ");
    let line = |line: &str| match line.split_once('=').map(|(key, _)| key) {
        Some("ExecStart") => {
            format!("ExecStart={} serve --config {}\n", quote(program), quote(config).replace('$', "$$"))
        }
        Some("User") => format!("User={}\n", owner.name),
        Some("Group") => format!("Group={}\n", owner.group),
        Some("ProtectSystem") => format!("{line}\nReadWritePaths={directories}\n"),
        _ => format!("{line}\n"),
    };
    UNIT.lines().filter(|line| !line.starts_with('#')).map(line).collect()
}

fn parse(text: &str) -> Option<Settings> {
    Settings::from_keys(toml::from_str(text).ok()?).ok()
}

/// Converts the text of a flag to the type of its key.
fn flag_value(key: &str, text: &str) -> String {
    let is_true = ["y", "yes", "t", "true", "on", "1"].contains(&&*text.to_ascii_lowercase());
    let candidates =
        [Some(text.to_owned().literal()), text.parse::<u64>().ok().map(|number| number.literal())];
    let mut candidates = candidates.into_iter().flatten();
    candidates.find(|value| parse(&format!("{key} = {value}")).is_some()).unwrap_or_else(|| is_true.literal())
}

/// A value in TOML's syntax.
trait Literal {
    fn literal(&self) -> String;
}

impl Literal for String {
    fn literal(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

impl Literal for PathBuf {
    fn literal(&self) -> String {
        self.to_string_lossy().into_owned().literal()
    }
}

macro_rules! literals {
    ($($plain:ty),*; $($named:ty),*) => {
        $(impl Literal for $plain {
            fn literal(&self) -> String {
                self.to_string()
            }
        })*
        $(impl Literal for $named {
            fn literal(&self) -> String {
                self.to_possible_value().unwrap_or_default().get_name().to_owned().literal()
            }
        })*
    };
}
literals!(bool, u32, u64, usize; TlsMode, TlsVersion, ClientAuth, AdminAccess);

//! Validates the settings of the ZooKeeper frontend.

use std::path::Path;

use quorate_core::text::{HostPort, decode};
use quorate_zookeeper::sasl::{Mechanisms, jaas};
use quorate_zookeeper::settings::{FRAME_BYTES_DEFAULT, ZooKeeperSettings};

use super::error::invalid;
use super::{ConfigError, Settings};

/// The valid range of the `zookeeper_frame_bytes` setting. The `request_bytes` setting has the same maximum.
const FRAME_BYTES: std::ops::RangeInclusive<usize> = 1 << 10..=64 << 20;
/// The bytes added to `znode_bytes` to derive the default size limit of a ZooKeeper request. They leave space
/// for the node's path and ACL.
const FRAME_OVERHEAD_BYTES: usize = 16 << 10;
/// The schemes of the identities that a ZooKeeper client can have.
const SCHEMES: [&str; 8] = ["sasl", "x509", "spiffe", "user", "token", "jwt", "digest", "ip"];

impl Settings {
    /// Validates the ZooKeeper settings, and reads the JAAS file.
    pub(super) fn zookeeper(&self) -> Result<ZooKeeperSettings, ConfigError> {
        let raised = self.znode_bytes.filter(|bytes| *bytes > FRAME_BYTES_DEFAULT + 1);
        let raised = raised.map(|bytes| bytes.saturating_add(FRAME_OVERHEAD_BYTES).min(*FRAME_BYTES.end()));
        let frame_bytes = self.zookeeper_frame_bytes.or(raised).unwrap_or(FRAME_BYTES_DEFAULT);
        if !FRAME_BYTES.contains(&frame_bytes) {
            return Err(invalid("zookeeper_frame_bytes", "must be between 1 KiB and 64 MiB"));
        }
        let sasl = self.sasl()?;
        let required_schemes = self.zookeeper_required_auth.as_deref().map(list).unwrap_or_default();
        if let Some(unknown) = required_schemes.iter().find(|scheme| !SCHEMES.contains(&scheme.as_str())) {
            return Err(invalid(
                "zookeeper_required_auth",
                format!("{unknown:?} is not one of {}", SCHEMES.join(", ")),
            ));
        }
        if required_schemes == ["sasl"] && sasl.is_empty() {
            return Err(invalid(
                "zookeeper_required_auth",
                "sasl requires a zookeeper_jaas_file with a Server section",
            ));
        }
        let port = |address: &Option<String>| HostPort::split(address.as_deref()?)?.port_number();
        Ok(ZooKeeperSettings {
            frame_bytes,
            commands: self
                .zookeeper_commands
                .as_deref()
                .map(list)
                .filter(|words| !words.iter().any(|word| word == "*")),
            sasl,
            required_schemes,
            client_port: port(&self.zookeeper_listen),
            secure_client_port: port(&self.zookeeper_tls_listen),
            data_dir: self.data_dir.clone().unwrap_or_default(),
        })
    }

    /// Reads the SASL mechanisms from the JAAS file.
    pub fn sasl(&self) -> Result<Mechanisms, ConfigError> {
        let Some(path) = &self.zookeeper_jaas_file else { return Ok(Mechanisms::default()) };
        let mut mechanisms = read_jaas(path)
            .map_err(|reason| invalid("zookeeper_jaas_file", format!("{}: {reason}", path.display())))?;
        if let Some(kerberos) = &mut mechanisms.kerberos {
            kerberos.removes_host = self.kerberos_remove_host.unwrap_or(false);
            kerberos.removes_realm = self.kerberos_remove_realm.unwrap_or(false);
        }
        Ok(mechanisms)
    }
}

fn read_jaas(path: &Path) -> Result<Mechanisms, String> {
    let bytes = std::fs::read(path).map_err(|error| error.to_string())?;
    Mechanisms::of(&jaas::server_modules(&decode(&bytes).map_err(|error| error.to_string())?)?)
}

fn list(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

//! Reads a `zoo.cfg` for `quorate migrate check`, which lists all problems where a start stops at the first.

use std::path::Path;

use quorate_config::{ConfigError, Settings};
use quorate_core::text::HostPort;
use quorate_migrate::Finding;

use super::{ADMIN_PORT, convert, ignored_keys, load, open};

/// The default port of ZooKeeper's metrics for Prometheus.
const METRICS_PORT: u16 = 7000;

/// A zoo.cfg without its rejected keys.
pub struct Checked {
    /// The given settings, completed from the file.
    pub settings: Settings,
    /// The ports that the running ZooKeeper server may hold.
    pub ports: Vec<u16>,
}

/// Returns the findings, and the settings unless an essential key is rejected.
pub fn check(path: &Path, given: Settings) -> Result<(Option<Checked>, Vec<Finding>), ConfigError> {
    let (mut file, scripts) = load(path)?;
    let mut findings = scripts.findings.clone();
    loop {
        let reason = match convert(file.clone(), &given, open) {
            Ok((own, ignored)) => {
                findings.extend(ignored.iter().filter_map(|key| ignored_keys::finding_for(key)));
                let addresses = [
                    &own.peer_listen,
                    &own.client_listen,
                    &own.http_listen,
                    &own.zookeeper_listen,
                    &own.zookeeper_tls_listen,
                ];
                let ports =
                    addresses.into_iter().flatten().filter_map(|own| HostPort::split(own)?.port_number());
                let metrics = file.number("metricsProvider.httpPort").ok().flatten().unwrap_or(METRICS_PORT);
                let ports = ports.chain([ADMIN_PORT, metrics]).collect();
                return Ok((Some(Checked { settings: given.or(own), ports }), findings));
            }
            Err(reason) => scripts.locate(&reason),
        };
        let (problem, remedy) = reason.split_once("; ").unwrap_or((&reason, "correct the file"));
        findings.push(Finding::blocker(problem, remedy));
        // Each error starts with its key.
        if reason.split(' ').next().and_then(|key| file.take(key)).is_none() {
            return Ok((None, findings));
        }
    }
}

//! Validates the `consul_*` settings.

use quorate_consul::ConsulSettings;
use quorate_core::access::roles;

use super::addresses::allowed_hosts;
use super::error::invalid;
use super::{ConfigError, Settings};

impl Settings {
    /// Validates the settings of the Consul frontend. Returns `None` if it is disabled.
    pub(super) fn consul(&self) -> Result<Option<ConsulSettings>, ConfigError> {
        let Some(listen) = self.consul_listen.clone() else { return Ok(None) };
        let datacenter = self.consul_datacenter.as_deref().unwrap_or("dc1").to_ascii_lowercase();
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if !(1..=63).contains(&datacenter.len()) || !datacenter.bytes().all(is_allowed) {
            return Err(invalid(
                "consul_datacenter",
                "must be 1 to 63 letters, digits, hyphens and underscores",
            ));
        }
        let blocking_queries_max = self.consul_blocking_queries.unwrap_or(16_384);
        if blocking_queries_max < 4 {
            return Err(invalid("consul_blocking_queries", "must be at least 4"));
        }
        let networks = self.consul_proxies.as_deref().unwrap_or_default().split(',').map(str::trim);
        let proxies = networks.filter(|network| !network.is_empty()).map(|network| {
            roles::parse(&format!("ip:{network}")).map_err(|_| {
                let reason = format!(
                    "invalid entry {network:?}; expected an address or a network, such as 10.1.0.0/16"
                );
                invalid("consul_proxies", reason)
            })
        });
        let hosts = allowed_hosts(self.consul_hosts.as_deref(), &listen);
        Ok(Some(ConsulSettings {
            listen,
            hosts,
            datacenter,
            proxies: proxies.collect::<Result<_, _>>()?,
            has_shared_ids: self.consul_shared_ids.unwrap_or(false),
            blocking_queries_max,
        }))
    }
}

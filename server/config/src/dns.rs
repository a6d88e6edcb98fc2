//! Validates the `dns_*` settings.

use std::time::Duration;

use quorate_core::access::roles;
use quorate_dns::responder::DnsSettings;

use super::error::invalid;
use super::{ConfigError, Settings};

impl Settings {
    /// Validates the DNS settings. Returns `None` if DNS is disabled.
    pub(super) fn dns(&self) -> Result<Option<DnsSettings>, ConfigError> {
        let Some(listen) = self.dns_listen.clone() else { return Ok(None) };
        let domain =
            self.dns_domain.as_deref().unwrap_or("quorate.internal").trim_matches('.').to_ascii_lowercase();
        let domain: Vec<String> = domain.split('.').map(Into::into).collect();
        let is_label = |label: &String| {
            (1..=63).contains(&label.len())
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
        };
        if !domain.iter().all(is_label) || domain.iter().map(String::len).sum::<usize>() > 120 {
            return Err(invalid("dns_domain", "must be a valid DNS name of at most 120 characters"));
        }
        let ttl = self.dns_ttl_s.unwrap_or(2);
        if ttl > 3600 {
            return Err(invalid("dns_ttl_s", "must be at most 3600 seconds"));
        }
        let zones = self.dns_zones.as_deref().unwrap_or_default().split(',').map(str::trim);
        let zone = |pair: &str| {
            let (network, zone) = pair.split_once('=')?;
            Some((roles::parse(&format!("ip:{}", network.trim())).ok()?, zone.trim().to_owned()))
        };
        let zones = zones.filter(|pair| !pair.is_empty()).map(|pair| {
            zone(pair).ok_or_else(|| {
                invalid(
                    "dns_zones",
                    format!("invalid entry {pair:?}; expected NETWORK=ZONE, such as 10.1.0.0/16=a"),
                )
            })
        });
        let max_stale = self.dns_max_stale_s.map(|seconds| Duration::from_secs(seconds.into()));
        let consul_datacenter = self.consul()?.map(|consul| consul.datacenter);
        Ok(Some(DnsSettings {
            listen,
            domain,
            consul_datacenter,
            ttl,
            max_stale,
            zones: zones.collect::<Result<_, _>>()?,
        }))
    }
}

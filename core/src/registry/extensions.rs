//! The instance attributes that were added in cluster version 3:
//! - tags;
//! - the original names of an instance that was registered through Consul's API;
//! - the reason for maintenance;
//! - [several health checks](super::health_check) per instance;
//! - an opt-out from panic mode, in which unhealthy instances receive traffic because too few are healthy.
//!
//! Older SDK releases decode instance records themselves and reject any change to the record format. So these
//! attributes are stored as metadata entries with reserved keys, which those SDKs accept and preserve. The
//! entries count towards the metadata limits. The APIs hide them from users by returning
//! [`Instance::user_metadata`]. The accessors here parse on each call; the server reads a
//! [`ParsedEntry`](super::ParsedEntry) instead.
//!
//! Any client that may write an instance's node can store arbitrary text under a reserved key. The accessors
//! treat a malformed value as absent instead of rejecting the record. Otherwise, newer clients would drop an
//! instance that older clients still see.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::instance::{METADATA_BYTES_MAX, METADATA_ENTRIES_MAX, TEXT_BYTES_MAX};
use super::names::{bad, check_count, check_range, check_text};
use super::{HealthCheck, Instance, Mode};
use crate::codec::attributes::{self, RESERVED_KEYS};
use crate::error::Error;

/// The maximum number of tags of an instance.
pub const TAGS_MAX: usize = 1024;
/// The maximum length of a tag in bytes.
pub const TAG_BYTES_MAX: usize = METADATA_BYTES_MAX;
/// The number of metadata entries that fit beside all reserved keys.
pub const USER_ENTRIES_MAX: usize = METADATA_ENTRIES_MAX - RESERVED_KEYS.len();

/// The original names of an instance that was registered through Consul's API. The registry requires names to
/// be DNS labels, but Consul does not. So the instance is stored under names converted with
/// [`super::names::to_label`] and [`super::names::scoped_label`], and this struct keeps the originals.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Alias {
    /// The service's name as given.
    pub service: String,
    /// The instance id as the Consul client sent it. It is unique on the registering host, ignoring case.
    pub id: String,
    /// The name of the host that registered the instance.
    pub node: String,
    /// The address of that host.
    pub node_address: String,
    /// Whether the instance uses the registering host's address, because the registration specified none.
    pub uses_node_address: bool,
    /// The weight to report while the instance's health is warning, if the registration set one.
    pub warning_weight: Option<u32>,
    /// The address as given, if [`Instance::address`] cannot hold it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The tags as given, if one has a control character.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tags: Option<Vec<String>>,
    /// The entries that [`Instance::metadata`] cannot hold, because of their number or a control character.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// Consul's `TaggedAddresses`, each with its port.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tagged_addresses: BTreeMap<String, (String, u16)>,
    /// Consul's `EnableTagOverride`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub enables_tag_override: bool,
    /// Present if the instance was registered through Consul's catalog.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub catalog: Option<Box<CatalogEntry>>,
}

/// What Consul's catalog knows of an external service, or of its node.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CatalogEntry {
    /// Whether the instance stands for the node itself, which can exist without services.
    pub is_node: bool,
    /// The team that registered the node, or an empty string.
    pub team: String,
    pub node_metadata: BTreeMap<String, String>,
    pub node_tagged_addresses: BTreeMap<String, String>,
    pub checks: Vec<CatalogCheck>,
}

impl CatalogEntry {
    /// The service whose instances stand for the nodes of its namespace.
    pub const NODES: &str = "consul-nodes";
}

/// A check in Consul's catalog. If it defines a probe, the instance has a health check with the same id.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CatalogCheck {
    pub id: String,
    pub name: String,
    pub notes: String,
    pub output: String,
    /// The status of a check without a probe.
    pub status: Option<String>,
    /// The definition as given, without what may be secret.
    pub definition: BTreeMap<String, serde_json::Value>,
}

impl Alias {
    /// Creates an alias for the instance `id` of `service` on `node`.
    pub fn new(service: impl Into<String>, id: impl Into<String>, node: impl Into<String>) -> Alias {
        Alias { service: service.into(), id: id.into(), node: node.into(), ..Alias::default() }
    }

    /// Returns whether the instance stands for a node of Consul's catalog, and not for a service.
    pub fn is_node(&self) -> bool {
        self.catalog.as_ref().is_some_and(|catalog| catalog.is_node)
    }

    fn validate(&self) -> Result<(), Error> {
        check_text("instance.alias.service", &self.service, TEXT_BYTES_MAX)?;
        check_text("instance.alias.id", &self.id, TEXT_BYTES_MAX)?;
        check_text("instance.alias.node", &self.node, TEXT_BYTES_MAX)?;
        check_text("instance.alias.node_address", &self.node_address, TEXT_BYTES_MAX)?;
        let weight = self.warning_weight.unwrap_or(0).into();
        check_range("instance.alias.warning_weight", weight, 0, super::instance::WEIGHT_MAX.into())
    }
}

impl Instance {
    /// Returns the metadata without the entries that store tags, checks and other attributes.
    pub fn user_metadata(&self) -> impl Iterator<Item = (&String, &String)> {
        self.metadata.iter().filter(|(key, _)| !is_reserved_key(key))
    }

    /// Returns whether the instance's metadata stores any of the newer attributes, such as tags or several
    /// health checks. Only a cluster that has been upgraded to cluster version 3 accepts them.
    pub fn has_extensions(&self) -> bool {
        RESERVED_KEYS.iter().any(|key| self.metadata.contains_key(*key))
    }

    /// Returns whether the tags or checks exceed what members at cluster version 3 accept.
    pub fn needs_version_4(&self) -> bool {
        let checks = self.checks();
        self.tags().count() > 128
            || self.tags().any(|tag| tag.len() > 1024)
            || checks.len() > 8
            || checks.iter().any(HealthCheck::uses_consul_options)
    }

    /// Returns the tags in the order in which they were set, including duplicates.
    pub fn tags(&self) -> impl Iterator<Item = &str> {
        attributes::tags(&self.metadata)
    }

    /// Returns whether the instance has this tag, ignoring ASCII case.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags().any(|own| own.eq_ignore_ascii_case(tag))
    }

    /// Replaces the tags.
    pub fn set_tags(&mut self, tags: impl IntoIterator<Item = impl AsRef<str>>) {
        attributes::set_tags(&mut self.metadata, tags);
    }

    /// Returns the names that the instance was registered with, if it was registered through Consul's API.
    pub fn alias(&self) -> Option<Alias> {
        attributes::alias(&self.metadata)
    }

    /// Sets or removes the alias.
    pub fn set_alias(&mut self, alias: Option<&Alias>) {
        attributes::set_alias(&mut self.metadata, alias);
    }

    /// Returns why an operator put the instance into maintenance. Empty if no reason was given.
    pub fn maintenance_reason(&self) -> &str {
        if self.mode == Mode::Maintenance { attributes::maintenance_reason(&self.metadata) } else { "" }
    }

    /// Sets whether the instance is serving, draining or in maintenance. `reason` is the operator's
    /// explanation for [`Mode::Maintenance`], and is ignored for the other modes.
    pub fn set_mode(&mut self, mode: Mode, reason: &str) {
        self.mode = mode;
        let reason = if mode == Mode::Maintenance { reason } else { "" };
        attributes::set_maintenance_reason(&mut self.metadata, reason);
    }

    /// Returns whether the instance may receive traffic while it is critical, if the service is in panic mode
    /// (too few instances are healthy). The default is `true`.
    pub fn allows_panic(&self) -> bool {
        !self.metadata.contains_key(attributes::NO_PANIC)
    }

    /// Sets whether the instance may receive traffic while it is critical, if the service is in panic mode
    /// (too few instances are healthy). Turn this off if a failing check is normal. For example, a database's
    /// check may pass only on the primary, so that the replicas get no traffic.
    pub fn set_allows_panic(&mut self, allows_panic: bool) {
        attributes::set_no_panic(&mut self.metadata, !allows_panic);
    }

    /// Checks the attributes that are stored under reserved metadata keys.
    ///
    /// # Errors
    /// `BadArguments` or `TooLarge`, naming the field and the limit.
    pub fn validate_extensions(&self) -> Result<(), Error> {
        if !self.has_extensions() {
            return Ok(());
        }
        if self.metadata.contains_key(attributes::WITHHELD) {
            return Err(reserved_key_error(attributes::WITHHELD));
        }
        check_count("instance.tags", self.tags().count(), TAGS_MAX)?;
        self.tags().try_for_each(|tag| check_text("instance.tags", tag, TAG_BYTES_MAX))?;
        check_text("instance.maintenance_reason", self.maintenance_reason(), TEXT_BYTES_MAX)?;
        self.alias().map_or(Ok(()), |alias| alias.validate())?;
        self.validate_checks()?;
        self.validate_headroom()
    }

    /// Checks that the instance's metadata will stay within its size limit when the cluster later adds health
    /// check results to it, even if those results have the maximum length.
    fn validate_headroom(&self) -> Result<(), Error> {
        let mut largest = self.clone();
        let mut checks = self.checks();
        // JSON escapes quotes and backslashes, so a stored reason can be twice as long as its limit.
        checks.iter_mut().for_each(|check| check.state.reason = "\"".repeat(TEXT_BYTES_MAX + 8));
        if self.metadata.contains_key(attributes::CHECKS) {
            attributes::set_checks(&mut largest.metadata, &checks);
        }
        attributes::set_withheld(&mut largest.metadata, true);
        largest.validate_metadata().map_err(|error| {
            let detail = format!("{}; tags, checks and their results count as metadata", error.detail);
            Error::new(error.kind, detail)
        })
    }
}

/// Returns whether a metadata key stores an attribute of the instance, and so is not available to users.
pub fn is_reserved_key(key: &str) -> bool {
    RESERVED_KEYS.contains(&key)
}

/// Returns the error for user metadata that has a reserved key.
pub fn reserved_key_error(key: &str) -> Error {
    bad("instance.metadata", &format!("has the reserved key {key:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_keep_their_order_duplicates_and_text() {
        let tags = ["b", "", "traefik.rule=Host(`a`, `b`)", "3:x", "é", "b"];
        let mut instance = Instance::new("a", "10.0.0.1", 80);
        instance.set_tags(tags);
        instance.validate_extensions().expect("the tags are valid");
        let decoded = Instance::decode(&instance.encode()).expect("the record is valid");
        assert_eq!(decoded.tags().collect::<Vec<_>>(), tags);
        assert!(decoded.has_tag("B") && !decoded.has_tag("x"));
        assert_eq!(decoded.user_metadata().count(), 0);
        instance.set_tags([""; 0]);
        assert_eq!(instance, Instance::new("a", "10.0.0.1", 80));
    }

    #[test]
    fn malformed_extensions_count_as_absent() {
        let mut instance = Instance::new("a", "10.0.0.1", 80);
        for (key, value) in [("quorate:tags", "1:a1:é"), ("quorate:alias", "{"), ("quorate:checks", "[7]")] {
            instance.metadata.insert(key.into(), value.into());
        }
        let decoded = Instance::decode(&instance.encode()).expect("the record is still readable");
        assert_eq!(decoded.tags().collect::<Vec<_>>(), ["a"]);
        assert_eq!((decoded.alias(), decoded.checks()), (None, Vec::new()));
    }

    #[test]
    fn limits_name_the_field() {
        let mut instance = Instance::new("a", "10.0.0.1", 80);
        instance.set_tags(vec!["t"; 1025]);
        let error = instance.validate_extensions().expect_err("too many tags");
        assert_eq!(error.detail, "instance.tags has 1025 entries, but at most 1024 are allowed");
        instance.set_tags(vec!["t".repeat(1000); 17]);
        let error = instance.validate_extensions().expect_err("too many bytes");
        assert!(error.detail.contains("16384") && error.detail.contains("tags"), "{error}");
    }
}

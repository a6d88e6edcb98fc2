//! A filter for instances.

use std::collections::BTreeMap;

use super::{Instance, ParsedEntry};
use crate::codec::attributes;

/// Selects the instances that match all of the given criteria.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Match only instances that may receive new requests.
    pub usable_only: bool,
    /// Match only this zone; empty matches any zone.
    pub zone: String,
    /// Match only this version; empty matches any version.
    pub version: String,
    /// Match only instances whose metadata contains all of these entries.
    pub metadata: BTreeMap<String, String>,
}

impl Filter {
    /// Restricts the filter to instances that have all of these tags, ignoring ASCII case.
    pub fn with_tags(mut self, tags: impl IntoIterator<Item = impl AsRef<str>>) -> Filter {
        let mut encoded = BTreeMap::new();
        attributes::set_tags(&mut encoded, tags);
        self.metadata.extend(encoded);
        self
    }

    /// Returns whether an instance matches the filter.
    pub fn matches(&self, instance: &Instance) -> bool {
        self.matches_with(instance, |tag| instance.has_tag(tag))
    }

    /// Like [`Filter::matches`], but reads the parsed tags.
    #[doc(hidden)]
    pub fn matches_parsed(&self, entry: &ParsedEntry) -> bool {
        self.matches_with(&entry.instance, |tag| entry.has_tag(tag))
    }

    fn matches_with(&self, instance: &Instance, has_tag: impl Fn(&str) -> bool) -> bool {
        (!self.usable_only || instance.status().is_usable())
            && (self.zone.is_empty() || self.zone == instance.locality.zone)
            && (self.version.is_empty() || self.version == instance.version)
            && attributes::tags(&self.metadata).all(has_tag)
            && self
                .metadata
                .iter()
                .all(|(key, value)| key == attributes::TAGS || instance.metadata.get(key) == Some(value))
    }
}

//! A filter for instances.

use std::collections::BTreeMap;

use super::Instance;
use crate::codec::attributes::{TAGS, decode_tags, encode_tags};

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
        self.metadata.extend(encode_tags(tags).map(|tags| (TAGS.to_owned(), tags)));
        self
    }

    /// Returns whether an instance matches the filter.
    pub fn matches(&self, instance: &Instance) -> bool {
        (!self.usable_only || instance.status().is_usable())
            && (self.zone.is_empty() || self.zone == instance.locality.zone)
            && (self.version.is_empty() || self.version == instance.version)
            && self.metadata.iter().all(|(key, value)| match key.as_str() {
                TAGS => decode_tags(value).all(|tag| instance.has_tag(tag)),
                _ => instance.metadata.get(key) == Some(value),
            })
    }
}

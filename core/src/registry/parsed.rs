//! A registered instance, decoded once into its state, tags, health checks and alias.
//!
//! [`Instance`](super::Instance) and [`Entry`] are the released façade. Their fields are public, so they cannot hold these
//! other than as text. A change starts from the façade, so that it preserves the attributes that it does not concern
//! byte for byte, even malformed ones.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use super::{Alias, Entry, HealthCheck, InstanceState};

/// An [`Entry`] with its state, and its attributes, which are parsed on first use. Cheap to clone.
///
/// Clones share the result, and so do all versions of a service in which the instance is unchanged.
#[derive(Clone, Debug)]
pub struct ParsedEntry {
    entry: Arc<Entry>,
    state: InstanceState,
    /// `None` if the instance has no attributes.
    attributes: Option<Arc<OnceLock<Attributes>>>,
}

#[derive(Debug)]
struct Attributes {
    tags: Box<[String]>,
    checks: Box<[HealthCheck]>,
    alias: Option<Box<Alias>>,
}

impl ParsedEntry {
    /// Returns the entry in its released form.
    pub fn entry(&self) -> &Arc<Entry> {
        &self.entry
    }

    /// Returns the health and mode.
    pub fn state(&self) -> InstanceState {
        self.state
    }

    /// Returns the tags in the order in which they were set, including duplicates.
    pub fn tags(&self) -> &[String] {
        self.attributes().map_or(&[], |attributes| &attributes.tags)
    }

    /// Returns whether the instance has this tag, ignoring ASCII case.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags().iter().any(|own| own.eq_ignore_ascii_case(tag))
    }

    /// Returns all health checks with their stored states.
    pub fn checks(&self) -> &[HealthCheck] {
        self.attributes().map_or(&[], |attributes| &attributes.checks)
    }

    /// Returns the names that the instance was registered with, if it was registered through Consul's API.
    pub fn alias(&self) -> Option<&Alias> {
        self.attributes()?.alias.as_deref()
    }

    fn attributes(&self) -> Option<&Attributes> {
        let instance = &self.entry.instance;
        Some(self.attributes.as_ref()?.get_or_init(|| Attributes {
            tags: instance.tags().map(Into::into).collect(),
            checks: instance.checks().into(),
            alias: instance.alias().map(Box::new),
        }))
    }
}

impl From<Arc<Entry>> for ParsedEntry {
    fn from(entry: Arc<Entry>) -> ParsedEntry {
        let has_attributes = entry.instance.check.is_some() || entry.instance.has_extensions();
        ParsedEntry {
            state: InstanceState::from(&entry.instance),
            entry,
            attributes: has_attributes.then(Arc::default),
        }
    }
}

impl Deref for ParsedEntry {
    type Target = Entry;

    fn deref(&self) -> &Entry {
        &self.entry
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Zxid;
    use crate::registry::{Catalog, Instance, Probe, ServiceName};
    use crate::tree::znode::Stat;

    #[test]
    fn versions_of_a_service_share_the_attributes_of_an_unchanged_instance() {
        let (mut catalog, name) = (Catalog::default(), "web".parse::<ServiceName>().expect("valid"));
        let mut register = |id: &str, zxid| {
            let mut instance = Instance::new(id, "10.0.0.1", 80);
            instance.set_tags([id]);
            instance.set_alias(Some(&Alias::new("Web", id, "host")));
            instance.set_checks(&[HealthCheck::new(id, Probe::Tcp)]);
            let stat = Stat { mzxid: Zxid(zxid), ..Stat::default() };
            catalog.put(&name.instance_path(id), Some(&instance.encode()), &stat);
            catalog.settle()[0].parsed("a").expect("registered").clone()
        };
        let (first, second) = (register("a", 1), register("b", 2));
        assert_eq!((first.tags(), first.checks()), (&["a".to_owned()][..], &first.instance.checks()[..]));
        assert_eq!(first.alias(), Some(&Alias::new("Web", "a", "host")));
        assert!(std::ptr::eq(first.checks(), second.checks()));
        assert!(!std::ptr::eq(first.checks(), register("a", 3).checks()));
    }
}

//! Tracks, for one client and resource type, which resources were requested and which versions were sent.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::registry::ServiceName;

/// Maximum number of names that a client may subscribe to per resource type.
pub const NAMES_MAX: usize = 20_000;

/// One client's subscriptions to one resource type.
#[derive(Debug, Default)]
pub struct Subscriptions {
    /// Whether the client has a wildcard subscription.
    pub is_everything: bool,
    /// The resources subscribed to by name.
    pub names: BTreeSet<String>,
    /// The version of each resource that the client has, by name.
    pub told: BTreeMap<String, u64>,
    /// The nonce of the last response.
    pub nonce: u64,
    has_begun: bool,
    has_named: bool,
}

/// The effect of a request on the subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// This is the first request for the type. It always gets a response, even an empty one.
    pub is_first: bool,
    /// The request changed the subscriptions.
    pub is_new: bool,
}

/// The client subscribed to more than [`NAMES_MAX`] names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooMany;

impl Subscriptions {
    /// Replaces the subscriptions with `names` (state-of-the-world protocol). `*` is a wildcard. So is an
    /// empty list, unless the client has named resources before.
    ///
    /// # Errors
    /// [`TooMany`] if there are more than [`NAMES_MAX`] names.
    pub fn replace(&mut self, names: Vec<String>) -> Result<Change, TooMany> {
        if names.len() > NAMES_MAX {
            return Err(TooMany);
        }
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        self.has_named |= !names.is_empty();
        let mut names: BTreeSet<String> = names.into_iter().collect();
        let is_everything = names.remove("*") || !self.has_named;
        let is_new = (is_everything, &names) != (self.is_everything, &self.names);
        for gone in self.names.difference(&names) {
            self.told.remove(gone);
        }
        (self.is_everything, self.names) = (is_everything, names);
        Ok(Change { is_first, is_new })
    }

    /// Subscribes to the names in `more` and unsubscribes from those in `fewer` (delta protocol). Subscribing
    /// to a resource again causes it to be resent.
    ///
    /// # Errors
    /// [`TooMany`] if the result has more than [`NAMES_MAX`] names.
    pub fn change(&mut self, more: Vec<String>, fewer: Vec<String>) -> Result<Change, TooMany> {
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        if is_first && more.is_empty() {
            self.is_everything = true;
        }
        let is_new = !more.is_empty() || !fewer.is_empty();
        for name in fewer {
            match &*name {
                "*" => self.is_everything = false,
                _ => _ = self.names.remove(&name),
            }
            self.told.remove(&name);
        }
        for name in more {
            if name == "*" {
                self.is_everything = true;
                continue;
            }
            if !is_first {
                self.told.remove(&name);
            }
            self.names.insert(name);
        }
        if self.names.len() > NAMES_MAX { Err(TooMany) } else { Ok(Change { is_first, is_new }) }
    }

    /// Returns the subscribed names that refer to one of `services` or to one of their releases.
    pub fn of_services<'a>(
        &'a self,
        services: &'a BTreeSet<ServiceName>,
    ) -> impl Iterator<Item = String> + 'a {
        services.iter().flat_map(spellings).flat_map(|name| {
            let behind = self.names.range(format!("{name}@")..);
            with_releases(self.names.get(&name), behind, name)
        })
    }

    /// Returns the names already sent to the client that refer to one of `services` or to one of their
    /// releases.
    pub fn told_of_services<'a>(
        &'a self,
        services: &'a BTreeSet<ServiceName>,
    ) -> impl Iterator<Item = String> + 'a {
        services.iter().flat_map(spellings).flat_map(|name| {
            let behind = self.told.range(format!("{name}@")..).map(|(told, _)| told);
            with_releases(self.told.get_key_value(&name).map(|(told, _)| told), behind, name)
        })
    }

    /// Returns whether the client subscribes to nothing of this type.
    pub fn is_empty(&self) -> bool {
        !self.is_everything && self.names.is_empty()
    }
}

/// Returns the valid resource names of a service. The default namespace is optional.
fn spellings(service: &ServiceName) -> BTreeSet<String> {
    [service.to_string(), format!("{}/{}", service.namespace(), service.service())].into()
}

/// Yields `exact`, if present, and then the `name@release` entries at the start of a sorted iterator.
fn with_releases<'a>(
    exact: Option<&'a String>,
    behind: impl Iterator<Item = &'a String> + 'a,
    name: String,
) -> impl Iterator<Item = String> + 'a {
    let releases = format!("{name}@");
    let with_release = behind.take_while(move |name| name.starts_with(&releases));
    exact.into_iter().chain(with_release).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn no_names_mean_everything_until_there_were_some() {
        let mut all = Subscriptions::default();
        assert_eq!(all.replace(vec![]), Ok(Change { is_first: true, is_new: true }));
        assert!(all.is_everything);
        assert_eq!(all.replace(vec![]), Ok(Change { is_first: false, is_new: false }));
        all.replace(names(&["a"])).expect("within the limit");
        assert!(!all.is_everything);
        all.replace(vec![]).expect("within the limit");
        assert!(all.is_empty(), "an empty list is not a wildcard after explicit names");
        all.replace(names(&["*", "a"])).expect("within the limit");
        assert!(all.is_everything && all.names.contains("a"));
    }

    #[test]
    fn a_service_is_found_under_all_its_names() {
        let mut some = Subscriptions::default();
        let asked = ["bills", "default/bills", "bills@1", "bills@2", "bills-2", "shop/bills"];
        some.change(names(&asked), vec![]).expect("within the limit");
        let found = |name: &str| {
            let services = BTreeSet::from([name.parse().expect("valid name")]);
            some.of_services(&services).collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>()
        };
        assert_eq!(found("bills"), ["bills", "bills@1", "bills@2", "default/bills"]);
        assert_eq!(found("shop/bills"), ["shop/bills"]);
    }

    #[test]
    fn what_is_asked_for_again_is_told_again() {
        let mut some = Subscriptions::default();
        some.told.insert("a".into(), 1);
        some.change(names(&["a"]), vec![]).expect("within the limit");
        assert_eq!(some.told.get("a"), Some(&1), "the first request keeps the client's initial versions");
        some.change(names(&["a"]), vec![]).expect("within the limit");
        assert_eq!(some.told.get("a"), None);
        some.change(vec![], names(&["a"])).expect("within the limit");
        assert!(some.is_empty());
        let many = (0..=NAMES_MAX).map(|name| name.to_string()).collect();
        assert_eq!(some.change(many, vec![]), Err(TooMany));
    }
}

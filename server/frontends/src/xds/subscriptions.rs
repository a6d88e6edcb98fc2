//! What one client has asked for, of one type, and what it has been told.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::registry::ServiceName;

/// Names that a client may ask for, of one type.
pub const NAMES_MAX: usize = 20_000;

/// One type's subscriptions.
#[derive(Debug, Default)]
pub struct Subscriptions {
    /// All resources that the client's node may have.
    pub is_everything: bool,
    /// Those asked for by name.
    pub names: BTreeSet<String>,
    /// What the client has, each with its version.
    pub told: BTreeMap<String, u64>,
    /// That of the last answer.
    pub nonce: u64,
    has_begun: bool,
    has_named: bool,
}

/// What a request has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// It is the first of its type: it gets an answer, whatever there is.
    pub is_first: bool,
    /// Something else is asked for.
    pub is_new: bool,
}

/// A client asks for more than it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooMany;

impl Subscriptions {
    /// Asks for exactly these names. No names at all mean everything, until the first names were given; so does `*`.
    ///
    /// # Errors
    /// [`TooMany`].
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

    /// Asks for more, and for some no longer. What is asked for again is told again.
    ///
    /// # Errors
    /// [`TooMany`].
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

    /// The names asked for that mean one of these services, or a release of one.
    pub fn of_services<'a>(
        &'a self,
        services: &'a BTreeSet<ServiceName>,
    ) -> impl Iterator<Item = String> + 'a {
        services.iter().flat_map(spellings).flat_map(|name| {
            let behind = self.names.range(format!("{name}@")..);
            with_releases(self.names.get(&name), behind, name)
        })
    }

    /// The names that the client has of one of these services, or of a release of one.
    pub fn told_of_services<'a>(
        &'a self,
        services: &'a BTreeSet<ServiceName>,
    ) -> impl Iterator<Item = String> + 'a {
        services.iter().flat_map(spellings).flat_map(|name| {
            let behind = self.told.range(format!("{name}@")..).map(|(told, _)| told);
            with_releases(self.told.get_key_value(&name).map(|(told, _)| told), behind, name)
        })
    }

    /// Whether the client wants anything of this type.
    pub fn is_empty(&self) -> bool {
        !self.is_everything && self.names.is_empty()
    }
}

/// How a service may be named: the default namespace may be left out.
fn spellings(service: &ServiceName) -> BTreeSet<String> {
    [service.to_string(), format!("{}/{}", service.namespace(), service.service())].into()
}

/// A name, if it is there, and its releases among those that follow it in order.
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
        all.replace(names(&["a"])).expect("few");
        assert!(!all.is_everything);
        all.replace(vec![]).expect("few");
        assert!(all.is_empty(), "names were given before");
        all.replace(names(&["*", "a"])).expect("few");
        assert!(all.is_everything && all.names.contains("a"));
    }

    #[test]
    fn a_service_is_found_under_all_its_names() {
        let mut some = Subscriptions::default();
        let asked = ["bills", "default/bills", "bills@1", "bills@2", "bills-2", "shop/bills"];
        some.change(names(&asked), vec![]).expect("few");
        let found = |name: &str| {
            let services = BTreeSet::from([name.parse().expect("a name")]);
            some.of_services(&services).collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>()
        };
        assert_eq!(found("bills"), ["bills", "bills@1", "bills@2", "default/bills"]);
        assert_eq!(found("shop/bills"), ["shop/bills"]);
    }

    #[test]
    fn what_is_asked_for_again_is_told_again() {
        let mut some = Subscriptions::default();
        some.told.insert("a".into(), 1);
        some.change(names(&["a"]), vec![]).expect("few");
        assert_eq!(some.told.get("a"), Some(&1), "the client had it before it came");
        some.change(names(&["a"]), vec![]).expect("few");
        assert_eq!(some.told.get("a"), None);
        some.change(vec![], names(&["a"])).expect("few");
        assert!(some.is_empty());
        let many = (0..=NAMES_MAX).map(|name| name.to_string()).collect();
        assert_eq!(some.change(many, vec![]), Err(TooMany));
    }
}

//! Decides which services and configuration values this cluster imports from a linked cluster, and which
//! local clients may read them.
//!
//! - A link accepts the services and values that its `accept` list names. With an empty list, it accepts
//!   whatever a client with the identity `link:NAME` could create in this cluster.
//! - A service or value is *restricted* if some clients of the exporting cluster may not read it. In the
//!   importing cluster, only clients with a role that grants access can then read it.
//! - A link that was created before cluster version 3 has no `accept` list. It imports everything and
//!   restricts nothing. Its status shows a warning if it imports something that the rules above would reject
//!   or restrict.
//!
//! Roles and ACLs can change, so the imported data is rechecked periodically, whether or not the link is
//! connected.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use quorate_coordination::exports::is_under;
use quorate_core::access::acl::{AclEntry, Identity, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::command::Operation;
use quorate_core::operations::request::ReadRequest;
use quorate_core::registry::names::check_label;
use quorate_core::registry::{ServiceName, configuration};
use quorate_proto::v1;
use tokio::time::Instant;

use super::Links;
use super::imports::Change;
use super::record::Link;

/// How often the services and values imported from a linked cluster are rechecked against this cluster's
/// current roles and ACLs.
const REVIEW_INTERVAL: Duration = Duration::from_secs(4);
/// The periodic recheck of imported services and values yields to other tasks after this many of them.
const REVIEW_SLICE: usize = 128;

/// A service or configuration value that is imported through a link. It is displayed in the syntax of the
/// link's `accept` list: `service:NAME` or `config:NAME`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Service(ServiceName),
    Value(String),
}

impl Item {
    fn matches(&self, pattern: &str) -> bool {
        match (self, pattern.split_once(':')) {
            (Item::Service(_), Some(("service", "*"))) | (Item::Value(_), Some(("config", "*"))) => true,
            (Item::Service(service), Some(("service", name))) => match name.strip_suffix("/*") {
                Some(namespace) => service.namespace() == namespace,
                None => name.parse::<ServiceName>().is_ok_and(|name| name == *service),
            },
            (Item::Value(value), Some(("config", prefix))) => is_under(value, prefix),
            _ => false,
        }
    }

    /// Returns the node whose ACL says who may read the item.
    fn path(&self, link: &Link) -> String {
        match self {
            Item::Service(service) => service.import_path(&link.name),
            Item::Value(name) => format!("{}/{name}", configuration::ROOT),
        }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Item::Service(service) => write!(f, "service:{service}"),
            Item::Value(name) => write!(f, "config:{name}"),
        }
    }
}

/// Validates an entry of a link's `accept` list.
pub(super) fn check_pattern(pattern: &str) -> Result<(), String> {
    let checked = match pattern.split_once(':') {
        Some(("service" | "config", "*")) => Ok(()),
        Some(("service", name)) => match name.strip_suffix("/*") {
            Some(namespace) => check_label("namespace", namespace),
            None => name.parse::<ServiceName>().map(drop),
        },
        Some(("config", name)) => configuration::path(name).map(drop),
        _ => return Err("each entry must start with \"service:\" or \"config:\"".into()),
    };
    checked.map_err(|error| error.detail)
}

/// Decides which services and configuration values this cluster accepts from one linked cluster, and sets
/// their ACLs. It checks both incoming updates and the data that was imported earlier.
#[derive(Debug, Default)]
pub(super) struct Acceptance {
    /// The items that the exporting cluster has sent on the current stream, each with whether it is
    /// restricted (not readable by all clients there).
    offered: BTreeMap<Item, bool>,
    /// The items that the exporting cluster has offered, but that the link does not accept.
    rejected: BTreeSet<Item>,
    reviewed: Option<Instant>,
    /// A message for the operator about an item that is not imported, or whose permissions need attention. It
    /// comes from the latest periodic check of the imported data, and describes only one problem if there are
    /// several.
    pub problem: Option<String>,
}

impl Acceptance {
    /// Filters `message` from the exporting cluster: each service or value that the link does not accept is
    /// turned into a removal. Also updates the ACLs of the accepted items, before their new data is written.
    pub async fn screen(
        &mut self,
        links: &Links,
        link: &Link,
        message: &mut v1::FollowResponse,
    ) -> Result<(), Error> {
        let service =
            |one: &v1::ServiceVersion| ServiceName::new(&one.namespace, &one.service).ok().map(Item::Service);
        let values = message.removed_values.iter().cloned().map(Item::Value);
        for item in message.removed.iter().filter_map(service).chain(values) {
            self.offered.remove(&item);
            self.rejected.remove(&item);
        }
        for offer in std::mem::take(&mut message.services) {
            let named = offer.service.clone().unwrap_or_default();
            // Keep an offer with an invalid name. The caller reports it.
            let is_kept = match service(&named) {
                Some(item) => self.offer(links, link, item, offer.restricted).await?,
                None => true,
            };
            if is_kept { message.services.push(offer) } else { message.removed.push(named) }
        }
        for offer in std::mem::take(&mut message.values) {
            let name = offer.value.clone().unwrap_or_default().name;
            configuration::path(&name)?;
            match self.offer(links, link, Item::Value(name.clone()), offer.restricted).await? {
                true => message.values.push(offer),
                false => message.removed_values.push(name),
            }
        }
        Ok(())
    }

    /// Records that the linked cluster has sent `item`, and returns whether `link` accepts it. If so, also
    /// updates the ACL of any stored copy of the item.
    async fn offer(
        &mut self,
        links: &Links,
        link: &Link,
        item: Item,
        is_restricted: bool,
    ) -> Result<bool, Error> {
        self.offered.insert(item.clone(), is_restricted);
        if !links.accepts(link, &item) {
            self.rejected.insert(item);
            return Ok(false);
        }
        self.rejected.remove(&item);
        links.protect(link, &item, is_restricted).await.map(|()| true)
    }

    /// Rechecks the services and values that were imported through `link`: removes those that the link no
    /// longer accepts, and updates the ACLs of the others. Does nothing if the last recheck was less than
    /// `REVIEW_INTERVAL` ago.
    ///
    /// Returns whether the link now accepts an item that it rejected earlier. The caller must then reconnect
    /// to the linked cluster, so that the item is sent again.
    pub async fn review(&mut self, links: &Links, link: &Link) -> Result<bool, Error> {
        if self.reviewed.is_some_and(|reviewed| reviewed.elapsed() < REVIEW_INTERVAL) {
            return Ok(false);
        }
        (self.reviewed, self.problem) = (Some(Instant::now()), None);
        let services = links.imports_of(&link.name).into_keys().map(Item::Service);
        let stored: Vec<Item> = services.chain(links.mirrored(link).into_keys().map(Item::Value)).collect();
        for (index, item) in stored.into_iter().enumerate() {
            if (index + 1) % REVIEW_SLICE == 0 {
                tokio::task::yield_now().await;
            }
            if !links.accepts(link, &item) {
                match &item {
                    Item::Service(name) => {
                        drop(links.import(&link.name, [(name.clone(), Change::Remove)].into()).await?)
                    }
                    Item::Value(name) => links.unmirror(link, name).await?,
                }
                self.rejected.insert(item);
                continue;
            }
            let was_restricted =
                || links.acl(&item.path(link)).is_some_and(|acl| acl.contains(&marker(link)));
            let is_restricted = self.offered.get(&item).copied().unwrap_or_else(was_restricted);
            links.protect(link, &item, is_restricted).await?;
            self.problem = self.problem.take().or_else(|| links.warning(link, &item, is_restricted));
        }
        if let Some(item) = self.rejected.first().filter(|_| link.accept.as_ref().is_some_and(Vec::is_empty))
        {
            self.problem = Some(format!(
                "{item} is not imported from the linked cluster, because this cluster restricts who may \
                 change it; to import it, run: quorate link create {} … --accept {item} --replace",
                link.name
            ));
        }
        Ok(self.rejected.iter().any(|item| links.accepts(link, item)))
    }
}

impl Links {
    fn accepts(&self, link: &Link, item: &Item) -> bool {
        match link.accept.as_deref() {
            None => true,
            Some([]) => self.is_open_to(link, item),
            Some(patterns) => patterns.iter().any(|pattern| item.matches(pattern)),
        }
    }

    /// Returns whether this cluster's roles and ACLs would let a client with the identity `link:NAME` create
    /// `item`, a service or configuration value to be imported through `link`.
    fn is_open_to(&self, link: &Link, item: &Item) -> bool {
        let identities = [Identity::of_link(&link.name)];
        match item {
            Item::Service(service) => self.coordinator().authorizer().may_add_instances(service, &identities),
            Item::Value(name) => self.coordinator().authorizer().may_create_value(name, &identities),
        }
    }

    /// Returns whether this cluster's roles restrict access to an imported service or configuration value,
    /// that is, whether they deny an anonymous client READ, WRITE or ADMIN on it.
    fn is_under_roles(&self, link: &Link, item: &Item) -> bool {
        let path = item.path(link);
        let permissions = [Permissions::READ, Permissions::WRITE, Permissions::ADMIN];
        permissions
            .into_iter()
            .any(|permission| !self.coordinator().authorizer().roles_permit(&path, permission, &[]))
    }

    fn warning(&self, link: &Link, item: &Item, is_restricted: bool) -> Option<String> {
        let (name, lacks_role) = (&link.name, is_restricted && !self.is_under_roles(link, item));
        let is_unchecked = link.accept.is_none();
        let finding = match (is_unchecked, lacks_role) {
            (false, true) => {
                return Some(format!(
                    "{item} is restricted in the linked cluster, and no role here may read it; add it to the link's --accept, and allow a role to read it"
                ));
            }
            (true, true) => "is restricted in the linked cluster, but every client here can read it",
            (true, false) if !self.is_open_to(link, item) => {
                "is imported although this cluster restricts who may change it, so the link bypasses that \
                 restriction"
            }
            _ => return None,
        };
        Some(format!(
            "{item} {finding}; to choose what the link imports, run: quorate cluster upgrade; quorate link create {name} … --accept … --replace"
        ))
    }

    /// Returns the ACL for the znodes that store a service or configuration value imported through `link`.
    /// `is_restricted` says whether some clients of the exporting cluster may not read it.
    pub(super) fn import_acl(&self, link: &Link, item: &Item, is_restricted: bool) -> Vec<AclEntry> {
        if !is_restricted || link.accept.is_none() {
            return AclEntry::readable();
        }
        let mut acl = if self.is_under_roles(link, item) { AclEntry::readable() } else { Vec::new() };
        acl.push(marker(link));
        acl
    }

    /// Updates the znodes of an imported service or configuration value to the ACL from
    /// [`Links::import_acl`]. `is_restricted` says whether some clients of the exporting cluster may not read
    /// the item. If neither the stored nor the new ACL marks the item as restricted, the stored ACL is kept,
    /// because an admin may have narrowed it.
    async fn protect(&self, link: &Link, item: &Item, is_restricted: bool) -> Result<(), Error> {
        let (path, acl) = (item.path(link), self.import_acl(link, item, is_restricted));
        // Leave the ACL of an unrestricted item alone, because an admin may have narrowed it.
        let is_outdated = |stored: Vec<AclEntry>| {
            stored != acl && (acl.contains(&marker(link)) || stored.contains(&marker(link)))
        };
        if !self.acl(&path).is_some_and(is_outdated) {
            return Ok(());
        }
        let others: Vec<String> = match item {
            Item::Service(service) => self
                .part_nodes(service, &link.name)
                .into_values()
                .map(|node| service.import_path(&node))
                .collect(),
            // A local value of the same name does not belong to the link.
            Item::Value(name) if !self.is_mirrored(link, name) => return Ok(()),
            Item::Value(_) => {
                self.children(&path, false).iter().map(|child| format!("{path}/{}", child.name)).collect()
            }
        };
        // Change the main node last, so that an interrupted update is repeated.
        let others: Vec<String> = others.into_iter().filter(|other| *other != path).collect();
        for path in others.into_iter().chain([path]) {
            self.set_acl(path, acl.clone()).await?;
        }
        Ok(())
    }

    /// Sets the ACL of a node, if the node exists.
    pub(super) async fn set_acl(&self, path: String, acl: Vec<AclEntry>) -> Result<(), Error> {
        let operation = Operation::SetAcl { path, acl, version: -1 };
        match self.coordinator().writes().write(vec![Identity::superuser()], operation, None).await?.result {
            Err(error) if error.kind != ErrorKind::NoNode => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the ACL of a node, or `None` if the node does not exist.
    pub(super) fn acl(&self, path: &str) -> Option<Vec<AclEntry>> {
        let request = ReadRequest::GetAcl { path: path.into() };
        self.coordinator().system().read_as_superuser(&request).ok()?.into_acl().ok()
    }
}

/// Returns the ACL entry that flags imported data as restricted, meaning that some clients of the exporting
/// cluster may not read it. The entry is only a marker, and grants no client any access.
pub(super) fn marker(link: &Link) -> AclEntry {
    let Identity { scheme, id } = Identity::of_link(&link.name);
    AclEntry { permissions: Permissions::READ, scheme, id }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_names_namespaces_and_prefixes() {
        let (service, value) =
            (Item::Service("shop/web".parse().expect("a name")), Item::Value("shop.size".into()));
        for (pattern, expected) in [
            ("service:*", (true, false)),
            ("service:shop/*", (true, false)),
            ("service:shop/web", (true, false)),
            ("service:web", (false, false)),
            ("config:*", (false, true)),
            ("config:shop", (false, true)),
            ("config:sho", (false, false)),
        ] {
            check_pattern(pattern).expect(pattern);
            assert_eq!((service.matches(pattern), value.matches(pattern)), expected, "{pattern}");
        }
        for pattern in ["", "web", "service:", "service:we*", "service:*/web", "config:shop.*", "node:/a"] {
            check_pattern(pattern).expect_err(pattern);
        }
    }
}

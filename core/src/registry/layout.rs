//! Converts between service and instance names and the paths of their nodes in the tree.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use super::import::parse_node_name;
use super::names::check_label;
use crate::error::Error;

/// The root of the registry's subtree.
pub const ROOT: &str = "/quorate/registry";
/// The znode whose children define this cluster's links to other clusters. Only the `admin` role may write in
/// this subtree.
pub const LINKS: &str = "/quorate/links";
/// The default namespace.
pub const NAMESPACE: &str = "default";

/// A service's name: `namespace/service`, or `service` in the default namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceName {
    namespace: Arc<str>,
    service: Arc<str>,
}

impl ServiceName {
    /// Returns a key that sorts directly before the names in `namespace`. It is not a valid name.
    pub(super) fn lower_bound(namespace: &str) -> ServiceName {
        ServiceName { namespace: namespace.into(), service: "".into() }
    }

    /// Validates and creates a service name. An empty namespace means the default namespace.
    ///
    /// # Errors
    /// [`crate::error::ErrorKind::BadArguments`] or `TooLarge` if either part is not a DNS label.
    pub fn new(namespace: &str, service: &str) -> Result<ServiceName, Error> {
        let namespace = if namespace.is_empty() { NAMESPACE } else { namespace };
        check_label("namespace", namespace)?;
        check_label("service", service)?;
        Ok(ServiceName { namespace: namespace.into(), service: service.into() })
    }

    /// Returns the namespace.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Returns the service's name without the namespace.
    pub fn service(&self) -> &str {
        &self.service
    }

    /// Returns the path of the service's node.
    pub fn path(&self) -> String {
        format!("{ROOT}/{}/{}", self.namespace, self.service)
    }

    /// Returns the path of the parent of the service's instances.
    pub fn instances_path(&self) -> String {
        format!("{}/instances", self.path())
    }

    /// Returns the path of an instance's node. `id` must be a valid instance id.
    pub fn instance_path(&self, id: &str) -> String {
        format!("{}/instances/{id}", self.path())
    }

    /// Returns the path of the node that records that the instance `id` is in maintenance. The node
    /// outlives the instance, so that the instance is still in maintenance after a restart.
    pub fn maintenance_path(&self, id: &str) -> String {
        format!("{}/maintenance-{id}", self.path())
    }

    /// Returns the path of the service's policy node.
    pub fn policy_path(&self) -> String {
        format!("{}/policy", self.path())
    }

    /// Returns the path of the node that stores the service's request routing rules.
    pub fn routes_path(&self) -> String {
        format!("{}/policy/routes", self.path())
    }

    /// Returns the path of the node that stores the policy's options for keys.
    pub fn keys_path(&self) -> String {
        format!("{}/policy/keys", self.path())
    }

    /// Returns the path of the node that stores the service's [identity](super::identity).
    pub fn identity_path(&self) -> String {
        format!("{}/policy/identity", self.path())
    }

    /// Returns the path of the node that stores the number of [shards](super::shards).
    pub fn shards_path(&self) -> String {
        format!("{}/shards", self.path())
    }

    /// Returns the path of the node that stores this service's instances imported from the linked cluster
    /// named `link`.
    pub fn import_path(&self, link: &str) -> String {
        format!("{}/imports/{link}", self.path())
    }

    /// Returns the path of the node that allows the cluster `to` to import the service.
    pub fn export_path(&self, to: &str) -> String {
        format!("{}/exports/{to}", self.path())
    }

    /// Returns the ancestors of an instance's node, outermost first, each with whether it is a container
    /// node.
    pub fn parents(&self) -> Vec<(String, bool)> {
        self.parents_of("instances")
    }

    /// Returns the service's `imports` node, under which instances from other clusters are stored, and its
    /// ancestors. As in [`ServiceName::parents`], paths are outermost first, each with whether it is a
    /// container node.
    pub fn import_parents(&self) -> Vec<(String, bool)> {
        self.parents_of("imports")
    }

    /// Returns the service's `exports` node, whose children name the clusters that may import the service,
    /// and its ancestors. As in [`ServiceName::parents`], paths are outermost first, each with whether it is
    /// a container node.
    pub fn export_parents(&self) -> Vec<(String, bool)> {
        self.parents_of("exports")
    }

    fn parents_of(&self, kind: &str) -> Vec<(String, bool)> {
        let path = self.path();
        vec![
            ("/quorate".into(), false),
            (ROOT.into(), false),
            (format!("{ROOT}/{}", self.namespace), true),
            (path.clone(), true),
            (format!("{path}/{kind}"), true),
        ]
    }
}

impl fmt::Display for ServiceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.namespace == NAMESPACE {
            true => write!(f, "{}", self.service),
            false => write!(f, "{}/{}", self.namespace, self.service),
        }
    }
}

impl FromStr for ServiceName {
    type Err = Error;

    fn from_str(text: &str) -> Result<ServiceName, Error> {
        match text.split_once('/') {
            Some((namespace, service)) => ServiceName::new(namespace, service),
            None => ServiceName::new(NAMESPACE, text),
        }
    }
}

/// The meaning of a path in the registry's layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistryPath<'a> {
    /// A service's node.
    Service(ServiceName),
    /// The parent of a service's instances.
    Instances(ServiceName),
    /// The node of one instance. The string is the instance's id, which has been validated.
    Instance(ServiceName, &'a str),
    /// The node that stores a service's traffic policy.
    Policy(ServiceName),
    /// The node that stores a service's request routing rules.
    Routes(ServiceName),
    /// The node that stores a policy's options for keys.
    Keys(ServiceName),
    /// The node that stores a service's identity.
    Identity(ServiceName),
    /// A service's `imports` or `exports` node. The children of `imports` store instances copied from other
    /// clusters. The children of `exports` name the clusters that may copy this service.
    Links(ServiceName),
    /// A node with instances imported from a linked cluster. The string is the [node's
    /// name](super::import::node_name): the link's name, plus a part number if the import spans several
    /// nodes.
    Import(ServiceName, &'a str),
    /// A marker node that flags a service's imported instances as stale, because the cluster that they come
    /// from is unreachable. The string is the name of the link to that cluster.
    Stale(ServiceName, &'a str),
    /// The marker that allows the named cluster to import the service.
    Export(ServiceName, &'a str),
    /// An unrecognised child of a service's node or of its `instances` node.
    Unrecognized(ServiceName),
    /// A path that does not belong to any service.
    Outside,
}

/// Returns whether `path` is a service's [node of shards](ServiceName::shards_path), or below it.
pub fn is_in_shards(path: &str) -> bool {
    path.strip_prefix(ROOT).is_some_and(|rest| rest.split('/').nth(3) == Some("shards"))
}

/// Classifies a path according to the registry's layout.
pub fn classify(path: &str) -> RegistryPath<'_> {
    let Some(rest) = path.strip_prefix(ROOT).and_then(|rest| rest.strip_prefix('/')) else {
        return RegistryPath::Outside;
    };
    let mut parts = rest.split('/');
    let (Some(namespace), Some(service)) = (parts.next(), parts.next()) else { return RegistryPath::Outside };
    let Ok(name) = ServiceName::new(namespace, service) else { return RegistryPath::Outside };
    let rest: Vec<&str> = parts.take(4).collect();
    let is_label = |text: &str| check_label("id", text).is_ok();
    match rest[..] {
        [] => RegistryPath::Service(name),
        ["instances"] => RegistryPath::Instances(name),
        ["policy"] => RegistryPath::Policy(name),
        ["policy", "routes"] => RegistryPath::Routes(name),
        ["policy", "keys"] => RegistryPath::Keys(name),
        ["policy", "identity"] => RegistryPath::Identity(name),
        ["imports" | "exports"] => RegistryPath::Links(name),
        ["instances", id] if is_label(id) => RegistryPath::Instance(name, id),
        ["imports", node] if parse_node_name(node).is_some() => RegistryPath::Import(name, node),
        ["imports", link, "stale"] if is_label(link) => RegistryPath::Stale(name, link),
        ["exports", to] if is_label(to) => RegistryPath::Export(name, to),
        ["instances", _] | [_] => RegistryPath::Unrecognized(name),
        _ => RegistryPath::Outside,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_names_match() {
        let name: ServiceName = "shop/orders".parse().expect("valid");
        assert_eq!(name.to_string(), "shop/orders");
        assert_eq!("orders".parse::<ServiceName>().expect("valid").to_string(), "orders");
        assert_eq!(classify(&name.path()), RegistryPath::Service(name.clone()));
        assert_eq!(classify(&name.instances_path()), RegistryPath::Instances(name.clone()));
        assert_eq!(classify(&name.instance_path("a-1")), RegistryPath::Instance(name.clone(), "a-1"));
        assert_eq!(classify(&name.policy_path()), RegistryPath::Policy(name.clone()));
        assert_eq!(
            classify(&format!("{}/instances/X_Y", name.path())),
            RegistryPath::Unrecognized(name.clone())
        );
        assert_eq!(classify(&format!("{}/notes", name.path())), RegistryPath::Unrecognized(name.clone()));
        assert_eq!(classify(&name.import_path("west")), RegistryPath::Import(name.clone(), "west"));
        assert_eq!(
            classify(&format!("{}/stale", name.import_path("west"))),
            RegistryPath::Stale(name.clone(), "west")
        );
        assert_eq!(classify(&name.export_path("east")), RegistryPath::Export(name.clone(), "east"));
        for path in
            ["/", "/a", ROOT, "/quorate/registry/shop", "/quorate/registryx/a/b", "/quorate/registry/A/b"]
        {
            assert_eq!(classify(path), RegistryPath::Outside, "{path}");
        }
        assert_eq!(name.parents().last().map(|(path, _)| path.clone()), Some(name.instances_path()));
    }

    #[test]
    fn invalid_names_are_rejected() {
        for text in ["", "/", "a/b/c", "../x", "a/", "Orders", "a b", "x/..", "a\0b"] {
            assert!(text.parse::<ServiceName>().is_err(), "{text:?}");
        }
    }
}

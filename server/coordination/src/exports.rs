//! Permission checks for sharing services and configuration values with linked clusters. They decide who may
//! export data from this cluster, and which services and values a link may import into it.
//!
//! An export is recorded in an ordinary znode, but it exposes a service or configuration values that are
//! stored elsewhere. Writing that znode therefore also requires permission to change the exported data.

use quorate_core::access::acl::{self, Identity, Permissions};
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::command::Operation;
use quorate_core::operations::reply::children_or_empty;
use quorate_core::operations::request::{ChildFields, ReadRequest};
use quorate_core::operations::step::Step;
use quorate_core::registry::ServiceName;
use quorate_core::registry::configuration::ROOT as CONFIGURATION;
use quorate_core::registry::layout::{self, RegistryPath};
use quorate_core::tree::path::is_within;

use crate::Authorizer;

/// The root of the znodes that record configuration exports. Below it, `TO/PREFIX` exports the values under
/// `PREFIX` to the linked cluster `TO`.
pub const CONFIGURATION_EXPORTS: &str = "/quorate/config-exports";

/// Returns whether `name` is the configuration value `prefix`, or one of the values `prefix.*`.
pub fn is_under(name: &str, prefix: &str) -> bool {
    name.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

impl Authorizer {
    /// Returns whether roles and ACLs let these identities add instances to a service.
    pub fn may_add_instances(&self, service: &ServiceName, identities: &[Identity]) -> bool {
        let acl_permits = |path: &str| self.acl_permits(path, Permissions::CREATE, identities);
        let namespace = format!("{}/{}", layout::ROOT, service.namespace());
        // A missing parent would be created too, so the ACL of the nearest existing one also counts.
        let nearest = [service.path().as_str(), &namespace, layout::ROOT].into_iter().find_map(acl_permits);
        self.roles_permit(&service.instances_path(), Permissions::CREATE, identities)
            && acl_permits(&service.instances_path()) != Some(false)
            && nearest != Some(false)
    }

    /// Returns whether roles and ACLs let these identities create the configuration value `name`.
    pub fn may_create_value(&self, name: &str, identities: &[Identity]) -> bool {
        self.roles_permit(&format!("{CONFIGURATION}/{name}"), Permissions::CREATE, identities)
            && self.acl_permits(CONFIGURATION, Permissions::CREATE, identities) != Some(false)
    }

    /// Returns whether roles grant these identities one of the `requested` permissions on a path.
    pub fn roles_permit(&self, path: &str, requested: Permissions, identities: &[Identity]) -> bool {
        self.view.with_state(|state| state.check_role_permissions(path, requested, identities).is_ok())
    }

    /// Rejects a write that starts or stops exporting a service or configuration values to a linked cluster,
    /// unless the caller has permission to change that service or those values. Admins may change all
    /// exports.
    pub(super) fn authorize_export_changes(
        &self,
        operation: &Operation,
        identities: &[Identity],
    ) -> Result<(), Error> {
        for step in operation.steps().filter(Step::is_client_write) {
            self.authorize_export(step.path, identities)?;
            if step.is_recursive() {
                self.authorize_exports_below(step.path, identities)?;
            }
        }
        Ok(())
    }

    fn authorize_exports_below(&self, path: &str, identities: &[Identity]) -> Result<(), Error> {
        let is_deleted = |node: &str| is_within(node, path);
        if !is_deleted(CONFIGURATION_EXPORTS) && !is_within(path, CONFIGURATION_EXPORTS) {
            return Ok(());
        }
        let exports =
            self.child_paths(CONFIGURATION_EXPORTS).into_iter().flat_map(|to| self.child_paths(&to));
        exports
            .filter(|export| is_deleted(export))
            .try_for_each(|export| self.authorize_export(&export, identities))
    }

    fn authorize_export(&self, path: &str, identities: &[Identity]) -> Result<(), Error> {
        // Most writes concern no export, and need not be classified.
        if !path.starts_with("/quorate/") || !path.contains("exports/") {
            return Ok(());
        }
        let below = path.strip_prefix(CONFIGURATION_EXPORTS).and_then(|rest| rest.strip_prefix('/'));
        let forbidden = match (below.and_then(|below| below.split_once('/')), layout::classify(path)) {
            (Some((_, prefix)), _) => (!self.may_change_values(prefix, identities))
                .then(|| format!("the configuration {prefix} and all values below it")),
            (_, RegistryPath::Export(service, _)) => {
                (!self.may_add_instances(&service, identities)).then(|| format!("the service {service}"))
            }
            _ => None,
        };
        match forbidden.filter(|_| !self.view.with_state(|state| state.has_role(identities, Role::Admin))) {
            Some(forbidden) => {
                let detail =
                    format!("changing this export needs the role admin, or the right to change {forbidden}");
                Err(Error::new(ErrorKind::NoAuth, detail))
            }
            None => Ok(()),
        }
    }

    fn may_change_values(&self, prefix: &str, identities: &[Identity]) -> bool {
        let prefix = format!("{CONFIGURATION}/{prefix}");
        let values = self.child_paths(CONFIGURATION).into_iter().filter(|value| is_under(value, &prefix));
        values.chain([prefix.clone()]).all(|path| {
            self.roles_permit(&path, Permissions::WRITE, identities)
                && self.acl_permits(&path, Permissions::WRITE, identities) != Some(false)
        })
    }

    /// Returns whether a node's ACL grants a permission, or `None` if the node does not exist.
    fn acl_permits(&self, path: &str, requested: Permissions, identities: &[Identity]) -> Option<bool> {
        let result = self.view.read_as_superuser(&ReadRequest::GetAcl { path: path.into() }).ok()?;
        Some(acl::permits(&result.into_acl().ok()?, requested, identities))
    }

    fn child_paths(&self, path: &str) -> Vec<String> {
        let list = ReadRequest::list(path, ChildFields::NAME);
        let children = children_or_empty(self.view.read_as_superuser(&list)).unwrap_or_default();
        children.iter().map(|child| format!("{path}/{}", child.name)).collect()
    }
}

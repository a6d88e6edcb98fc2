//! The views of a service that several frontends serve: its listing, policy, traffic shares and hash ring,
//! each restricted to what the caller may read.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::access::acl::{Identity, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::registry::locality::Locale;
use quorate_core::registry::ownership::Warning;
use quorate_core::registry::{Entry, ParsedEntry, Policy, PolicyEntry, Service, ServiceName, layout};
use quorate_runtime::threads::long_work;

use crate::Discovery;

impl Discovery {
    /// Checks a request that names a service, so that a denial is not mistaken for a service without instances.
    ///
    /// # Errors
    /// `NoAuth` if the caller may read none of the instances, because of its roles or of an ACL. A denial by roles
    /// does not reveal whether the service exists.
    pub fn check_access(&self, service: &Service, identities: &[Identity]) -> Result<(), Error> {
        let name = service.name();
        let is_permitted = self.coordinator.view().with_state(|state| {
            let may_read = |path: String| state.permits_path(&path, Permissions::READ, identities);
            let mut instances = service.entries().iter().filter_map(|entry| may_read(entry.path(name)));
            match instances.next() {
                Some(first) => first || instances.any(|is_readable| is_readable),
                None => state
                    .check_role_permissions(&name.instances_path(), Permissions::READ, identities)
                    .is_ok(),
            }
        });
        if is_permitted {
            return Ok(());
        }
        self.coordinator.authorizer().audit_registry_read(|| name.path(), identities);
        Err(Error::new(ErrorKind::NoAuth, name.path()))
    }

    /// Checks a request for all services of a namespace.
    ///
    /// # Errors
    /// `NoAuth` if the caller may read neither the namespace nor any service in it.
    pub fn check_namespace(&self, namespace: &str, identities: &[Identity]) -> Result<(), Error> {
        let path = format!("{}/{namespace}", layout::ROOT);
        let is_readable = |service: &Arc<Service>| {
            service.name().namespace() == namespace && self.check_roles(service.name(), identities).is_ok()
        };
        match self.coordinator.authorizer().roles_permit(&path, Permissions::READ, identities)
            || self.services().iter().any(is_readable)
        {
            true => Ok(()),
            false => Err(Error::new(ErrorKind::NoAuth, path)),
        }
    }

    /// Returns the service's ownership warnings if the caller may read the policy and the instances, which they
    /// describe.
    pub fn ownership_warnings<'a>(&self, service: &'a Service, identities: &[Identity]) -> &'a [Warning] {
        let is_shown = self.visible_policy(service, identities).is_some()
            && !service.ownership_warnings().is_empty()
            && self.readable_entries(service.name(), service.entries(), identities).len()
                == service.entries().len();
        if is_shown { service.ownership_warnings() } else { &[] }
    }

    /// Returns the service's instances that the caller may read. Returns `None` if the service has instances
    /// but the caller may read none of them, in which case the service should be left out of listings.
    pub fn listed<'a>(&self, service: &'a Service, identities: &[Identity]) -> Option<Vec<&'a ParsedEntry>> {
        if !service.has_instances() {
            return Some(Vec::new());
        }
        let visible = self.visible(service.name(), service.parsed_entries(), identities);
        (!visible.is_empty()).then_some(visible)
    }

    /// Returns the service's stored policy, if it has one and the caller may read it.
    pub fn visible_policy<'a>(
        &self,
        service: &'a Service,
        identities: &[Identity],
    ) -> Option<&'a PolicyEntry> {
        let entry = service.policy_entry()?;
        self.may_read_policy(service.name(), identities).then_some(entry.as_ref())
    }

    /// Returns the policy that applies to the caller: the stored one if it is visible, or else the default.
    pub fn effective_policy(&self, service: &Service, identities: &[Identity]) -> Policy {
        self.visible_policy(service, identities).map(|entry| entry.policy.clone()).unwrap_or_default()
    }

    /// Returns the ids of the `visible` instances that receive the traffic of a caller in `zone`, each with
    /// its share.
    pub fn traffic(
        &self,
        service: &Service,
        visible: &[&ParsedEntry],
        zone: String,
        identities: &[Identity],
    ) -> BTreeMap<String, f64> {
        let policy = self.effective_policy(service, identities);
        let locale = Locale { zone, ..Locale::default() };
        let shares = service
            .select(&policy, &locale, visible.iter().map(|entry| entry.entry()), |_| true)
            .expected_shares(&policy);
        shares.into_iter().map(|(entry, share)| (entry.instance.id.clone(), share)).collect()
    }

    /// Checks that the caller may read all instances in `shown`, which are those that a response reveals. An
    /// instance that is no longer registered has no ACL, so call [`Discovery::check_readable`] first.
    ///
    /// # Errors
    /// Returns `NoAuth` if the caller lacks permission.
    pub fn check_visible(
        &self,
        name: &ServiceName,
        mut shown: Vec<Arc<Entry>>,
        identities: &[Identity],
    ) -> Result<(), Error> {
        loop {
            let now = self.service(name);
            shown.retain(|entry| now.entry(&entry.instance.id).is_some());
            if self.confirm_visible(&now, &shown, identities)? {
                return Ok(());
            }
        }
    }

    /// Checks that the caller may read all instances in `shown`, and returns `true` if so. Returns `false` if
    /// the check fails but `service` is no longer the current version. An instance may then simply have been
    /// removed, so repeat the check with the newer version.
    ///
    /// # Errors
    /// Returns `NoAuth` if the check fails and `service` is the current version.
    pub fn confirm_visible(
        &self,
        service: &Service,
        shown: &[Arc<Entry>],
        identities: &[Identity],
    ) -> Result<bool, Error> {
        let name = service.name();
        let is_complete = self.visible(name, shown, identities).len() == shown.len();
        if !is_complete && self.service(name).version() == service.version() {
            return Err(Error::new(ErrorKind::NoAuth, name.path()));
        }
        Ok(is_complete)
    }
}

/// Builds a service's consistent hash rings, unless they are already cached. A large ring takes seconds to
/// build, so the work is run without blocking other async tasks.
pub async fn build_rings(service: &Service) {
    if !service.has_built_rings() && service.has_instances() {
        long_work(|| {
            service.ring();
            service.handing_over(0);
        })
        .await;
    }
}

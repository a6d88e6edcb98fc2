//! The views of a service that several frontends serve: its listing, policy, traffic shares and hash ring,
//! each restricted to what the caller may read.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use quorate_core::access::acl::{Identity, Permissions};
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::request::ReadRequest;
use quorate_core::registry::locality::Locale;
use quorate_core::registry::ownership::Warning;
use quorate_core::registry::{Entry, ParsedEntry, Policy, PolicyEntry, Service, ServiceName, layout};
use quorate_core::state::Caller;

use crate::Directory;

impl Directory {
    /// Returns the services of one namespace or of all that roles allow the caller to read, sorted by name.
    pub fn readable_services(&self, namespace: Option<&str>, identities: &[Identity]) -> Vec<Arc<Service>> {
        let mut services = self.services_matching(namespace, None);
        self.coordinator.authorizer().audit_read("list_services", layout::ROOT, identities, None);
        services.retain(|service| self.check_roles(service.name(), identities).is_ok());
        services
    }

    /// Returns the identities with which to list the names and the health of services for a caller. Operators see
    /// those of every team.
    pub fn lister(&self, mut identities: Vec<Identity>) -> Vec<Identity> {
        if self.coordinator.authorizer().access().built_in_role(&identities) >= Some(Role::Operator) {
            identities.push(Identity::superuser());
        }
        identities
    }

    /// Checks that roles allow the caller to read a service. This check protects data that has no ACL of its
    /// own: the service's name, its demand reports and its removed instances.
    ///
    /// # Errors
    /// `NoAuth` if roles deny access.
    pub fn check_readable(&self, name: &ServiceName, identities: &[Identity]) -> Result<(), Error> {
        self.check_roles(name, identities)
            .inspect_err(|_| self.coordinator.authorizer().audit_registry_read(|| name.path(), identities))
    }

    pub(super) fn check_roles(&self, name: &ServiceName, identities: &[Identity]) -> Result<(), Error> {
        self.coordinator
            .view()
            .with_state(|state| state.check_role_permissions(&name.path(), Permissions::READ, identities))
    }

    /// Filters `entries` down to the instances that the caller may READ.
    pub fn visible<'a, E: Deref<Target = Entry>>(
        &self,
        name: &ServiceName,
        entries: impl IntoIterator<Item = &'a E>,
        identities: &[Identity],
    ) -> Vec<&'a E> {
        self.coordinator.authorizer().audit_registry_read(|| name.path(), identities);
        self.readable_entries(name, entries, identities)
    }

    /// Filters `entries` down to the instances that every client may read. The read is not audited, because it is
    /// not made on behalf of a client.
    pub fn public_entries<'a>(&self, name: &ServiceName, entries: &'a [ParsedEntry]) -> Vec<&'a ParsedEntry> {
        match self.check_roles(name, &[]) {
            Ok(()) => self.readable_entries(name, entries, &[]),
            Err(_) => Vec::new(),
        }
    }

    fn readable_entries<'a, E: Deref<Target = Entry>>(
        &self,
        name: &ServiceName,
        entries: impl IntoIterator<Item = &'a E>,
        identities: &[Identity],
    ) -> Vec<&'a E> {
        let caller = Caller { identities, session: None };
        self.coordinator.view().with_state(|state| {
            let may_read = |entry: &&E| {
                let path = entry.path(name);
                // The read also fails for an instance that was just removed. Omit it, because its ACL is no
                // longer known; the service's next version reports the removal.
                state.read(&ReadRequest::Exists { path, watch: None }, &caller).is_ok()
            };
            entries.into_iter().filter(may_read).collect()
        })
    }

    /// Returns whether the service has a znode with a traffic policy, and the caller has READ permission on
    /// it.
    pub fn may_read_policy(&self, name: &ServiceName, identities: &[Identity]) -> bool {
        let caller = Caller { identities, session: None };
        let exists = ReadRequest::Exists { path: name.policy_path(), watch: None };
        self.coordinator.view().with_state(|state| state.read(&exists, &caller)).is_ok()
    }

    /// Checks that the caller has the READ and WRITE permissions needed to update an instance's record. The
    /// state machine checks permissions only when it applies a write, so call this for a request whose write
    /// is deferred, or which may need no write at all.
    pub(crate) fn check_changeable(
        &self,
        service: &ServiceName,
        entry: &Entry,
        identities: &[Identity],
    ) -> Result<(), Error> {
        let path = entry.path(service);
        let is_permitted = self.coordinator.view().with_state(|state| {
            // If the instance no longer exists, the caller learns that later.
            let may = |permissions| state.permits_path(&path, permissions, identities).unwrap_or(true);
            may(Permissions::READ) && may(Permissions::WRITE)
        });
        if is_permitted { Ok(()) } else { Err(Error::new(ErrorKind::NoAuth, path)) }
    }

    /// Returns `error` unchanged if the caller's roles permit access to `service`, and replaces it with
    /// `NoAuth` otherwise. This keeps error messages from revealing the service's instances to unauthorized
    /// callers.
    pub(crate) fn disclose(&self, error: Error, service: &ServiceName, identities: &[Identity]) -> Error {
        let path = service.path();
        let permitted = self
            .coordinator
            .view()
            .with_state(|state| state.check_role_permissions(&path, Permissions::ALL, identities));
        permitted.err().unwrap_or(error)
    }

    /// Checks a request that names a service, so that a denial is not mistaken for a service without instances.
    ///
    /// # Errors
    /// `NoAuth` if the caller may read none of the instances, because of its roles or of an ACL. A denial by roles
    /// does not reveal whether the service exists.
    pub fn check_access(&self, service: &Service, identities: &[Identity]) -> Result<(), Error> {
        if self.permits_access(service, identities) {
            return Ok(());
        }
        let name = service.name();
        self.coordinator.authorizer().audit_registry_read(|| name.path(), identities);
        Err(Error::new(ErrorKind::NoAuth, name.path()))
    }

    /// Returns whether [`Directory::check_access`] would succeed, without auditing a denial.
    pub(super) fn permits_access(&self, service: &Service, identities: &[Identity]) -> bool {
        let name = service.name();
        self.coordinator.view().with_state(|state| {
            let may_read = |path: String| state.permits_path(&path, Permissions::READ, identities);
            let mut instances = service.entries().iter().filter_map(|entry| may_read(entry.path(name)));
            match instances.next() {
                Some(first) => first || instances.any(|is_readable| is_readable),
                None => state
                    .check_role_permissions(&name.instances_path(), Permissions::READ, identities)
                    .is_ok(),
            }
        })
    }

    /// Checks a request for all services of a namespace.
    ///
    /// # Errors
    /// `NoAuth` if the caller may read neither the namespace nor any service in it.
    pub fn check_namespace(&self, namespace: &str, identities: &[Identity]) -> Result<(), Error> {
        let path = format!("{}/{namespace}", layout::ROOT);
        let is_readable = |service: &Arc<Service>| self.check_roles(service.name(), identities).is_ok();
        match self.coordinator.authorizer().roles_permit(&path, Permissions::READ, identities)
            || self.services_in(namespace).iter().any(is_readable)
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
    /// instance that is no longer registered has no ACL, so call [`Directory::check_readable`] first.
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

    /// Like [`Directory::check_visible`], for all current instances.
    pub fn check_all_visible(&self, name: &ServiceName, identities: &[Identity]) -> Result<(), Error> {
        let service = self.service(name);
        if self.may_read_all(&service, identities) {
            return Ok(());
        }
        self.check_visible(name, service.entries().to_vec(), identities)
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

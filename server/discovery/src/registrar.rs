//! Registers and removes instances for callers without a session of their own.
//!
//! An instance with a lease is an ephemeral node, owned either by a dedicated session or by one that the
//! caller supplies. Renewing the lease sends a heartbeat for that session, which writes nothing to the log.
//! [`quorate_core::registry`] builds the write that registers an instance; this module retries it on
//! conflicts.

use std::time::Duration;

use quorate_coordination::Coordinator;
use quorate_coordination::connection::{Connect, Connection};
use quorate_core::access::acl::{AclEntry, Identity, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, WriteNumber, Zxid};
use quorate_core::operations::command::{Create, MultiOperation, Operation, RequestId};
use quorate_core::operations::reply::WriteReply;
use quorate_core::operations::request::{Consistency, ReadRequest};
use quorate_core::registry::{Instance, ParsedEntry, Policy, ServiceName, registration};
use quorate_core::tree::znode::CreateMode;
use quorate_runtime::rate_limit::Rate;
use quorate_state::sessions::inbox::Incoming;
use quorate_state::sessions::outbox::Outgoing;

use crate::Discovery;

/// Maximum attempts for a write that conflicts with other clients' changes to the same node.
pub(crate) const ATTEMPTS_MAX: usize = 8;
/// How often one instance may register. Further registrations are rejected with `Throttled`.
const REGISTRATIONS: Rate = Rate { burst: 20, refill: 20, interval: Duration::from_secs(10) };
/// Maximum number of instances that the registration rate limiter tracks. Further ones are not limited.
const COUNTED_MAX: usize = 65_536;

/// How long an instance lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// The instance stays registered until it is explicitly removed.
    Persistent,
    /// The instance is tied to a new, dedicated session.
    Leased {
        /// The session timeout in milliseconds, clamped to the allowed range.
        ttl_ms: u32,
    },
    /// The instance is tied to an existing session.
    Shared {
        /// The session's id.
        session: SessionId,
        /// The session's password.
        password: [u8; 16],
    },
}

/// Selects what an instance keeps from its previous registration when it registers again. The states of its
/// health checks are always kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Inheritance {
    /// If the instance was in maintenance, it stays in maintenance.
    #[default]
    Maintenance,
    /// The instance keeps its previous mode: serving, draining or in maintenance.
    Mode,
    /// Like [`Inheritance::Mode`], but the instance also keeps any earlier health checks that the new
    /// registration does not redefine.
    ModeAndChecks,
}

/// The result of a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Registered {
    /// The zxid of the registration.
    pub zxid: Zxid,
    /// The id, password and timeout in milliseconds of the owning session, or `None` for a persistent
    /// instance.
    pub lease: Option<(SessionId, [u8; 16], u32)>,
}

/// A drop guard that closes a session opened for one call, if the call fails or is cancelled.
///
/// If the call has a request id, a retry on any member may reuse the session. The guard then leaves the
/// session open, and it expires if it is not used.
#[derive(Debug)]
pub struct SessionGuard {
    coordinator: Coordinator,
    session: Option<(SessionId, [u8; 16])>,
}

impl SessionGuard {
    /// Creates a guard that closes the session of `lease` when dropped. If the call has a request id
    /// (`request`), the guard does nothing, because a retry of the call may reuse the session.
    pub fn new(coordinator: &Coordinator, lease: &Connection, request: Option<&RequestId>) -> SessionGuard {
        let session = (lease.attachment.session, lease.attachment.password);
        SessionGuard { coordinator: coordinator.clone(), session: request.is_none().then_some(session) }
    }

    /// Disarms the guard, because the session now belongs to the caller or has already been closed.
    pub fn disarm(&mut self) {
        self.session = None;
    }

    /// Disarms the guard, so that the session stays open, if `outcome` is a success. Also disarms it after
    /// `SessionMoved`, which means that a retry of the call now uses the session.
    pub fn disarm_on_success<T>(&mut self, outcome: &Result<T, Error>) {
        if outcome.as_ref().err().is_none_or(|error| error.kind == ErrorKind::SessionMoved) {
            self.disarm();
        }
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        if let Some((session, password)) = self.session {
            self.coordinator.sessions().abandon_session(session, password);
        }
    }
}

impl Discovery {
    /// Rate-limits registrations per instance, to slow down an instance that is flapping.
    fn limit_registrations(&self, service: &ServiceName, id: &str) -> Result<(), Error> {
        let mut limiter = self.shared.limiter.lock();
        let key = (service.clone(), id.to_owned());
        if !limiter.can_track(&key, COUNTED_MAX) || limiter.take(key, REGISTRATIONS) {
            return Ok(());
        }
        let (limit, seconds) = (REGISTRATIONS.burst, REGISTRATIONS.interval.as_secs());
        let detail = format!(
            "instance {id} of {service} tried to register more than {limit} times in {seconds} s; retry later"
        );
        Err(Error::new(ErrorKind::Throttled, detail))
    }

    /// Registers an instance of a service.
    ///
    /// # Errors
    /// - `NodeExists` if the instance id is already registered with a higher `generation` number, or with the
    ///   same number by another session.
    /// - `Throttled` if the instance registers too often.
    /// - `BadArguments` or `TooLarge` if a field is invalid. The message names the field.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the outcome unknown. A session that was opened for the instance is closed
    /// immediately, or left to expire if the call has a request id.
    pub async fn register(
        &self,
        service: &ServiceName,
        instance: Instance,
        lifetime: Lifetime,
        request: Option<RequestId>,
        identities: Vec<Identity>,
    ) -> Result<Registered, Error> {
        self.register_inheriting(service, instance, Inheritance::default(), lifetime, request, identities)
            .await
    }

    /// Like [`Discovery::register`], but `inheritance` selects what is kept of an existing registration.
    pub async fn register_inheriting(
        &self,
        service: &ServiceName,
        mut instance: Instance,
        inheritance: Inheritance,
        lifetime: Lifetime,
        request: Option<RequestId>,
        identities: Vec<Identity>,
    ) -> Result<Registered, Error> {
        instance.normalize_address()?;
        registration::validate(&instance)?;
        self.coordinator.limits().check_targets.check(&instance)?;
        // A caller without permission is rejected later, and must not use up the instance's registrations.
        let path = service.instance_path(&instance.id);
        let authorized = self
            .coordinator
            .view()
            .with_state(|state| state.authorize_path(&path, Permissions::CREATE, &identities));
        if authorized.is_ok() {
            self.limit_registrations(service, &instance.id)?;
        }
        // A new instance of Consul's API needs no read barrier. It is persistent, so it has no maintenance node to
        // inherit. If this member lags and the instance does exist, the create fails and is retried as a change.
        let is_new_persistent =
            lifetime == Lifetime::Persistent && self.service(service).entry(&instance.id).is_none();
        if !(is_new_persistent && instance.alias().is_some() && self.is_extended()) {
            self.wait_directory(Consistency::Linearizable).await?;
        }
        if instance.has_checks() || instance.has_extensions() {
            self.wait_first_upgrade().await;
        }
        self.check_supported(&instance)?;
        // Check for a conflicting registration first, to avoid opening a session for a registration that
        // would fail.
        let existing = self.service(service).entry(&instance.id).cloned();
        if let (Some(existing), Lifetime::Leased { .. }, None) = (&existing, lifetime, &request) {
            registration::register(service, &instance, Some(SessionId(0)), Some(existing))
                .map_err(|conflict| self.disclose(conflict, service, &identities))?;
        }
        let mut guard = None;
        let _permit;
        let mut lease = match lifetime {
            Lifetime::Persistent => None,
            Lifetime::Shared { session, password } => {
                _permit = self.shared.lease_locks.acquire((session, password)).await;
                Some(self.connect_lease(Some((session, password)), 0, &identities).await?)
            }
            Lifetime::Leased { ttl_ms } => {
                let resume = match request.clone() {
                    Some(request) => Some(
                        self.coordinator
                            .sessions()
                            .open_session_once(ttl_ms, identities.clone(), request)
                            .await?,
                    ),
                    None => None,
                };
                let lease = self.connect_lease(resume, ttl_ms, &identities).await?;
                guard = Some(SessionGuard::new(&self.coordinator, &lease, request.as_ref()));
                Some(lease)
            }
        };
        let registered =
            self.register_with(service, &instance, inheritance, lease.as_mut(), &identities).await;
        if let Some(guard) = &mut guard {
            guard.disarm_on_success(&registered);
        }
        let zxid = registered?;
        let lease = lease.map(|lease| lease.attachment);
        let lease = lease.map(|lease| (lease.session, lease.password, lease.timeout_ms));
        Ok(Registered { zxid, lease })
    }

    async fn register_with(
        &self,
        service: &ServiceName,
        instance: &Instance,
        inheritance: Inheritance,
        mut lease: Option<&mut Connection>,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let session = lease.as_ref().map(|lease| lease.attachment.session);
        let mut last = Error::from(ErrorKind::Overloaded);
        for _ in 0..ATTEMPTS_MAX {
            let existing = self.service(service).entry(&instance.id).cloned();
            let earlier = existing.as_ref().map(|existing| &existing.instance);
            let instance = self.inherit(service, instance.clone(), earlier, inheritance)?;
            let operation = registration::register(service, &instance, session, existing.as_deref())
                .map_err(|conflict| self.disclose(conflict, service, identities))?;
            let parents = self.missing_parents(service);
            let operation = with_parents(&parents, operation);
            let reply = match &mut lease {
                None => self.coordinator.writes().write(identities.to_vec(), operation, None).await?,
                Some(lease) => self.write_in_lease(lease, operation).await?,
            };
            match reply.result {
                Ok(_) => return Ok(reply.zxid),
                Err(error) => match error.kind {
                    // Another client has changed the node or its parents meanwhile.
                    ErrorKind::NoNode
                    | ErrorKind::NodeExists
                    | ErrorKind::BadVersion
                    | ErrorKind::GuardFailed => last = error,
                    // Creating an existing parent can be denied. This member has applied the failed write, so it knows now.
                    ErrorKind::NoAuth if self.missing_parents(service) != parents => last = error,
                    _ => return Err(without_operation_index(error)),
                },
            }
        }
        Err(without_operation_index(last))
    }

    /// Returns the ancestors of an instance's node that this member does not have, as [`ServiceName::parents`] does.
    fn missing_parents(&self, service: &ServiceName) -> Vec<(String, bool)> {
        let exists = |(path, _): &(String, bool)| {
            let request = ReadRequest::Exists { path: path.clone(), watch: None };
            self.coordinator.system().read_as_superuser(&request).is_ok()
        };
        let mut parents = service.parents();
        let existing = parents.iter().rposition(exists).map_or(0, |index| index + 1);
        parents.split_off(existing)
    }

    /// Returns the record to store for `instance`, given the registration that it replaces.
    fn inherit(
        &self,
        service: &ServiceName,
        mut instance: Instance,
        existing: Option<&Instance>,
        inheritance: Inheritance,
    ) -> Result<Instance, Error> {
        if let (Some(existing), Inheritance::ModeAndChecks) = (existing, inheritance) {
            let (mut checks, mut omitted) = (instance.checks(), existing.checks());
            omitted.retain(|earlier| !checks.iter().any(|check| check.id.eq_ignore_ascii_case(&earlier.id)));
            checks.append(&mut omitted);
            instance.set_checks(&checks);
            self.check_acceptable(&instance)?;
        }
        instance.init_health(existing);
        if self.is_extended() {
            instance.withhold_until_passing();
        }
        if let Some(existing) = existing.filter(|_| inheritance != Inheritance::Maintenance) {
            instance.set_mode(existing.mode, existing.maintenance_reason());
        }
        let marker = self.maintenance_marker(service, &instance.id);
        registration::inherit_maintenance(&mut instance, existing, marker.as_deref());
        Ok(instance)
    }

    /// Returns `error` unchanged if the caller's roles permit access to `service`, and replaces it with
    /// `NoAuth` otherwise. This keeps error messages from revealing the service's instances to unauthorized
    /// callers.
    fn disclose(&self, error: Error, service: &ServiceName, identities: &[Identity]) -> Error {
        let path = service.path();
        let permitted = self
            .coordinator
            .view()
            .with_state(|state| state.check_role_permissions(&path, Permissions::ALL, identities));
        permitted.err().unwrap_or(error)
    }

    /// Connects to the session that keeps a leased instance registered. `resume` is the id and password of an
    /// existing session. If it is `None`, a new session is opened.
    async fn connect_lease(
        &self,
        resume: Option<(SessionId, [u8; 16])>,
        timeout_ms: u32,
        identities: &[Identity],
    ) -> Result<Connection, Error> {
        let timeout_ms = match resume {
            Some((session, _)) if timeout_ms == 0 => {
                let known = self.coordinator.view().with_state(|state| state.session(session));
                known.map_or(0, |known| known.timeout_ms)
            }
            _ => timeout_ms,
        };
        let connect = Connect {
            resume,
            timeout_ms,
            last_zxid_seen: Zxid(0),
            // Acknowledge all earlier replies: their callers have received them or given up.
            acknowledged: WriteNumber(u64::MAX),
            identities: identities.to_vec(),
        };
        self.coordinator.sessions().connect(connect).await
    }

    /// Executes one write in a lease's session and waits for its reply.
    async fn write_in_lease(
        &self,
        lease: &mut Connection,
        operation: Operation,
    ) -> Result<WriteReply, Error> {
        self.coordinator.limits().check(&operation)?;
        let acknowledged = lease.attachment.last_applied;
        let number = acknowledged.next();
        lease.attachment.last_applied = number;
        let write = Incoming::Write { number, acknowledged, operation };
        if lease.inbox.send(write).await.is_err() {
            return Err(Error::new(
                ErrorKind::Unavailable,
                "cannot register the instance: the session that holds its lease was disconnected from this \
                 member; retry",
            ));
        }
        loop {
            for outgoing in lease.outbox.take(16).await? {
                if let Outgoing::Write { number: reply_number, reply } = outgoing
                    && reply_number == number
                {
                    return Ok(reply);
                }
            }
        }
    }

    /// Creates a service's missing parent nodes. Each item is a path and whether it is a container node.
    pub(crate) async fn create_parents(
        &self,
        parents: Vec<(String, bool)>,
        identities: &[Identity],
    ) -> Result<(), Error> {
        let nodes = parents.into_iter().map(|(path, is_container)| (path, parent_mode(is_container)));
        self.coordinator.writes().create_missing_nodes(nodes, identities).await
    }

    /// Removes an instance from a service. Returns the zxid of the removal, or 0 if the instance was not
    /// registered. If the same id is registered again during the call, the new registration is kept.
    pub async fn deregister(
        &self,
        service: &ServiceName,
        id: &str,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let mut registered_at = None;
        let removal = |entry: &ParsedEntry| {
            let is_same = *registered_at.get_or_insert(entry.registered) == entry.registered;
            Ok(is_same.then(|| registration::deregister(service, entry)))
        };
        let zxid = match self.change_entry(service, id, identities, removal).await {
            Err(error) if error.kind == ErrorKind::NoNode => Zxid(0),
            outcome => outcome?,
        };
        Ok(self.delete_maintenance_marker(service, id, identities).await?.unwrap_or(zxid))
    }

    /// Changes an instance's weight.
    ///
    /// # Errors
    /// `NoNode` if the instance is not registered; `BadArguments` if the weight is out of range.
    pub async fn set_weight(
        &self,
        service: &ServiceName,
        id: &str,
        weight: u32,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let change = |entry: &ParsedEntry| {
            let instance = Instance { weight, ..entry.instance.clone() };
            registration::change(service, entry, &instance).map(Some)
        };
        self.change_entry(service, id, identities, change).await
    }

    /// Applies `change` to an instance's record, retrying if another client changes it concurrently. Returns
    /// the zxid, or 0 if there was nothing to change.
    pub(super) async fn change_entry(
        &self,
        service: &ServiceName,
        id: &str,
        identities: &[Identity],
        change: impl FnMut(&ParsedEntry) -> Result<Option<Operation>, Error>,
    ) -> Result<Zxid, Error> {
        self.wait_directory(Consistency::Linearizable).await?;
        self.change_current_entry(service, id, identities, change).await
    }

    /// Applies `change` to an instance's record, retrying if another client changes the record concurrently.
    /// Unlike [`Discovery::change_entry`], this does not first wait for this member's copy of the registry to
    /// be up to date. The caller must have just done so.
    pub(super) async fn change_current_entry(
        &self,
        service: &ServiceName,
        id: &str,
        identities: &[Identity],
        mut change: impl FnMut(&ParsedEntry) -> Result<Option<Operation>, Error>,
    ) -> Result<Zxid, Error> {
        let mut last = Error::from(ErrorKind::Overloaded);
        for _ in 0..ATTEMPTS_MAX {
            let Some(entry) = self.service(service).parsed(id).cloned() else {
                return Err(no_instance(service, id));
            };
            if entry.is_imported() {
                let detail = format!(
                    "instance {id} of {service} belongs to the linked cluster {} and is read-only here; change it there",
                    entry.instance.cluster
                );
                return Err(self.disclose(Error::bad_arguments(detail), service, identities));
            }
            let Some(operation) = change(&entry)? else { return Ok(Zxid(0)) };
            let reply = self.coordinator.writes().write(identities.to_vec(), operation, None).await?;
            match reply.result {
                Ok(_) => return Ok(reply.zxid),
                Err(error) => match error.kind {
                    ErrorKind::BadVersion
                    | ErrorKind::GuardFailed
                    | ErrorKind::NoNode
                    | ErrorKind::NodeExists => last = error,
                    _ => return Err(without_operation_index(error)),
                },
            }
        }
        Err(without_operation_index(last))
    }

    /// Sets a service's policy, or removes the policy if `policy` is `None`.
    ///
    /// # Errors
    /// Returns `BadVersion` if `version` is given and does not match. Returns `BadArguments` or `TooLarge` if
    /// a field of the policy is invalid. The message names the field.
    pub async fn set_policy(
        &self,
        service: &ServiceName,
        policy: Option<&Policy>,
        version: Option<i32>,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let path = service.policy_path();
        let Some(policy) = policy else {
            let delete = Operation::Delete { path, version: version.unwrap_or(-1) };
            let reply = self.coordinator.writes().write(identities.to_vec(), delete, None).await?;
            return match reply.result {
                Ok(_) => Ok(reply.zxid),
                Err(error) if error.kind == ErrorKind::NoNode && version.is_none() => Ok(Zxid(0)),
                Err(error) if error.kind == ErrorKind::NotEmpty => {
                    self.remove_whole_policy(service, version, identities).await
                }
                Err(error) => Err(policy_error(error, service)),
            };
        };
        policy.validate()?;
        let data = Some(policy.encode());
        let mut last = Error::from(ErrorKind::Overloaded);
        for _ in 0..ATTEMPTS_MAX {
            let set =
                Operation::SetData { path: path.clone(), data: data.clone(), version: version.unwrap_or(-1) };
            let reply = self.coordinator.writes().write(identities.to_vec(), set, None).await?;
            match reply.result {
                Ok(_) => return Ok(reply.zxid),
                Err(error) if error.kind == ErrorKind::NoNode && version.is_none() => {}
                Err(error) => return Err(policy_error(error, service)),
            }
            self.create_parents(service.parents(), identities).await?;
            let create = Create {
                path: path.clone(),
                data: data.clone(),
                acl: AclEntry::open(),
                mode: CreateMode::Persistent,
            };
            let reply =
                self.coordinator.writes().write(identities.to_vec(), Operation::Create(create), None).await?;
            match reply.result {
                Ok(_) => return Ok(reply.zxid),
                Err(error) if matches!(error.kind, ErrorKind::NodeExists | ErrorKind::NoNode) => last = error,
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }
}

/// Adds `parents` to the transaction that creates an instance, so that no client sees a new service without it.
fn with_parents(parents: &[(String, bool)], operation: Operation) -> Operation {
    let parent = |(path, is_container): &(String, bool)| Create {
        path: path.clone(),
        data: None,
        acl: AclEntry::open(),
        mode: parent_mode(*is_container),
    };
    match operation {
        Operation::Create(instance) if !parents.is_empty() => Operation::Multi(
            parents.iter().map(parent).chain([instance]).map(MultiOperation::Create).collect(),
        ),
        operation => operation,
    }
}

fn parent_mode(is_container: bool) -> CreateMode {
    if is_container { CreateMode::Container } else { CreateMode::Persistent }
}

pub(crate) fn no_instance(service: &ServiceName, id: &str) -> Error {
    Error::new(ErrorKind::NoNode, format!("{service} has no instance {id:?}"))
}

/// Clears the index of the failed operation from an error. The write used a multi-operation transaction
/// internally, so the index would mean nothing to the caller.
fn without_operation_index(error: Error) -> Error {
    Error { operation: None, ..error }
}

/// Maps `NoNode` to `BadVersion`: a missing policy cannot have the expected version.
pub(crate) fn policy_error(error: Error, service: &ServiceName) -> Error {
    match error.kind {
        ErrorKind::NoNode => Error::new(
            ErrorKind::BadVersion,
            format!("the expected version does not match: {service} has no policy"),
        ),
        _ => error,
    }
}

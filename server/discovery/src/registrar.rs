//! Registers instances, for unary calls and for the claims of sessions.
//!
//! An instance with a lease is an ephemeral node, owned either by a dedicated session or by one that the
//! caller supplies. Renewing the lease sends a heartbeat for that session, which writes nothing to the log.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_coordination::Coordinator;
use quorate_coordination::connection::{Connection, Opened};
use quorate_core::access::acl::{Identity, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::command::RequestId;
use quorate_core::operations::request::Consistency;
pub use quorate_core::registry::plan::Inheritance;
use quorate_core::registry::plan::Register;
use quorate_core::registry::{Entry, Instance, Mode, ServiceName, registration};
use quorate_locks::Locks;
use quorate_runtime::rate_limit::{Rate, RateLimiter};

use crate::resumption;
pub use crate::resumption::Adjustments;
use crate::writer::Writer;

/// How often one instance may register. Further registrations are rejected with `Throttled`.
const REGISTRATIONS: Rate = Rate { burst: 20, refill: 20, interval: Duration::from_secs(10) };
/// Maximum number of instances that the registration rate limiter tracks. Further ones are not limited.
const COUNTED_MAX: usize = 65_536;

/// How long an instance lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// The instance stays registered until it is explicitly removed.
    Persistent,
    /// Like [`Lifetime::Persistent`], for an instance that was derived from the registry at this version. The
    /// registration fails with `BadVersion` if the existing one is newer.
    PersistentAsOf(Zxid),
    /// The instance is tied to a new, dedicated session.
    Leased {
        /// The session timeout in milliseconds, clamped to the allowed range.
        ttl_ms: u32,
        /// Whether the instance continues an earlier registration of the same generation, whose lease has ended.
        resumes: bool,
        /// What the process has last seen of that registration.
        adjustments: Option<Adjustments>,
    },
    /// The instance is tied to an existing session.
    Shared {
        /// The session's id.
        session: SessionId,
        /// The session's password.
        password: [u8; 16],
    },
    /// The instance is tied to the session that has [claimed](crate::holdings::claims) it. It continues an earlier
    /// registration of the same generation, if there was one.
    Claimed {
        /// The session's id.
        session: SessionId,
        /// What the process has last seen of the earlier registration.
        adjustments: Option<Adjustments>,
    },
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

/// Registers instances, and opens the sessions of their leases.
#[derive(Debug)]
pub struct Registrar {
    limiter: Arc<Mutex<RateLimiter<(ServiceName, String)>>>,
    locks: Locks,
    writer: Writer,
}

impl Registrar {
    pub(crate) fn new(writer: Writer, locks: Locks) -> Registrar {
        Registrar { limiter: Arc::default(), locks, writer }
    }

    /// Returns a registrar that commits through `coordinator`, as [`Lifetime::Claimed`] requires.
    pub(crate) fn through(&self, coordinator: Coordinator) -> Registrar {
        Registrar {
            limiter: self.limiter.clone(),
            locks: self.locks.clone(),
            writer: self.writer.fenced(coordinator),
        }
    }

    /// Rate-limits registrations per instance, to slow down an instance that is flapping.
    fn limit_registrations(&self, service: &ServiceName, id: &str) -> Result<(), Error> {
        let mut limiter = self.limiter.lock();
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

    /// Registers an instance of a service. `inheritance` selects what is kept of an existing registration.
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
        mut instance: Instance,
        inheritance: Inheritance,
        lifetime: Lifetime,
        request: Option<RequestId>,
        identities: Vec<Identity>,
    ) -> Result<Registered, Error> {
        instance.normalize_address()?;
        registration::validate(&instance)?;
        let last_seen = match lifetime {
            Lifetime::Leased { adjustments, .. } | Lifetime::Claimed { adjustments, .. } => adjustments,
            Lifetime::Persistent | Lifetime::PersistentAsOf(_) | Lifetime::Shared { .. } => None,
        };
        if let Some(adjustments) = last_seen {
            adjustments.validate(&instance)?;
        }
        self.writer.coordinator.limits().check_targets.check(&instance)?;
        // A caller without permission is rejected later, and must not use up the instance's registrations.
        let path = service.instance_path(&instance.id);
        let authorized = self
            .writer
            .coordinator
            .view()
            .with_state(|state| state.authorize_path(&path, Permissions::CREATE, &identities));
        if authorized.is_ok() {
            self.limit_registrations(service, &instance.id)?;
        }
        if self.needs_read_barrier(service, &instance, lifetime, request.as_ref()) {
            self.writer.directory.wait_fresh(Consistency::Linearizable).await?;
        }
        let resumes = matches!(lifetime, Lifetime::Leased { resumes: true, .. } | Lifetime::Claimed { .. });
        let carries_over = resumes && authorized.is_ok();
        // Check for a removal or a conflict first, to avoid opening a session for a registration that would fail.
        if carries_over {
            resumption::previous_record(&self.writer, service, &instance)?;
        }
        let existing = self.writer.directory.service(service).entry(&instance.id).cloned();
        if let (Some(existing), Lifetime::Leased { .. }, None) = (&existing, lifetime, &request) {
            registration::register(service, &instance, Some(SessionId(0)), Some(existing))
                .map_err(|conflict| self.writer.directory.disclose(conflict, service, &identities))?;
        }
        let mut guard = None;
        let _permit;
        let mut lease = match lifetime {
            Lifetime::Persistent | Lifetime::PersistentAsOf(_) | Lifetime::Claimed { .. } => None,
            Lifetime::Shared { session, password } => {
                let connection;
                (_permit, connection) =
                    self.locks.sessions().attach((session, password), &identities).await?;
                Some(connection)
            }
            Lifetime::Leased { ttl_ms, .. } => {
                let (opened, session_guard) =
                    self.locks.sessions().open(ttl_ms, request.as_ref(), &identities).await?;
                if let Opened::Earlier((session, password)) = opened
                    && self.locks.sessions().earlier_write(session).is_some()
                {
                    let resumed = self.resume(service, &instance, (session, password), &identities).await?;
                    return resumed.ok_or_else(|| removed(service, &instance.id));
                }
                guard = Some(session_guard);
                Some(self.locks.sessions().connect(opened, ttl_ms, &identities).await?)
            }
        };
        if carries_over {
            resumption::carry_over(&self.writer, service, &mut instance, last_seen)?;
        }
        let (session, marker) = match (lifetime, &lease) {
            (Lifetime::Claimed { session, .. }, _) => {
                (Some(session), Some(resumption::claimed_marker_path(service, session, &instance)))
            }
            (_, Some(lease)) => {
                let session = lease.attachment.session;
                (Some(session), resumes.then(|| resumption::marker_path(service, session, &instance)))
            }
            (_, None) => (None, None),
        };
        let register = Register { service, instance: &instance, session, inheritance, recreates_own: false };
        let zxid = self
            .register_with(register, lifetime, marker, lease.as_mut(), request.as_ref(), &identities)
            .await?;
        if let Some(guard) = guard {
            guard.disarm();
        }
        let lease = lease.map(|lease| lease.attachment);
        let lease = lease.map(|lease| (lease.session, lease.password, lease.timeout_ms));
        Ok(Registered { zxid, lease })
    }

    /// Returns whether this member must catch up before it checks a registration. The barrier costs a quorum round,
    /// which the usual new instance can do without.
    fn needs_read_barrier(
        &self,
        service: &ServiceName,
        instance: &Instance,
        lifetime: Lifetime,
        request: Option<&RequestId>,
    ) -> bool {
        if self.writer.directory.service(service).entry(&instance.id).is_some() {
            return true;
        }
        match lifetime {
            // Consul's clients register often. If this member lags and the instance does exist, the create fails and
            // is retried as a change. Only a maintenance node that this member has may be out of date.
            Lifetime::Persistent | Lifetime::PersistentAsOf(_) => {
                instance.alias().is_none()
                    || self.writer.directory.maintenance_marker(service, &instance.id).is_some()
            }
            // Opening the session is a write, after which this member has caught up. Only a rejection before that
            // write could rest on stale state.
            Lifetime::Leased { .. } => {
                request.is_none() || resumption::has_history(&self.writer, service, &instance.id)
            }
            Lifetime::Shared { .. } | Lifetime::Claimed { .. } => true,
        }
    }

    /// Renews a lease, and returns its registration of `instance` without changing it. Returns `None` if the lease
    /// has no such registration, or one of a lower generation.
    ///
    /// # Errors
    /// `SessionExpired` if the lease has ended, and `NoAuth` if the caller may no longer register the instance.
    pub async fn resume(
        &self,
        service: &ServiceName,
        instance: &Instance,
        (session, password): (SessionId, [u8; 16]),
        identities: &[Identity],
    ) -> Result<Option<Registered>, Error> {
        let coordinator = &self.writer.coordinator;
        let path = service.instance_path(&instance.id);
        coordinator
            .view()
            .with_state(|state| state.check_role_permissions(&path, Permissions::CREATE, identities))?;
        let ttl_ms = self.locks.sessions().renew((session, password)).await?;
        let current = self.writer.directory.service(service);
        let own = current
            .entry(&instance.id)
            .filter(|entry| entry.owner == session && entry.instance.generation >= instance.generation);
        Ok(own.map(|entry| Registered { zxid: entry.registered, lease: Some((session, password, ttl_ms)) }))
    }

    async fn register_with(
        &self,
        request: Register<'_>,
        lifetime: Lifetime,
        marker: Option<String>,
        lease: Option<&mut Connection>,
        request_id: Option<&RequestId>,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let directory = &self.writer.directory;
        let Register { service, instance, inheritance, .. } = request;
        let is_own = |entry: &Entry| {
            Some(entry.owner) == request.session && entry.instance.generation == instance.generation
        };
        let is_claimed = request.session.is_some() && lease.is_none();
        // An update creates no node, and so needs no session. Only a write outside of it has a request id.
        let is_deduplicated = request_id.is_some()
            && directory.service(service).entry(&instance.id).is_some_and(|entry| is_own(entry));
        let lease = lease.filter(|_| !is_deduplicated);
        let plan = || {
            let existing = directory.service(service).entry(&instance.id).cloned();
            if let (Lifetime::PersistentAsOf(version), Some(existing)) = (lifetime, &existing)
                && existing.changed > version
            {
                return Err(Error::new(
                    ErrorKind::BadVersion,
                    "another client has changed the instance meanwhile",
                ));
            }
            // An instance that updates itself through its lease does not end a drain. Only `SetMode` does.
            let is_update = existing.as_deref().is_some_and(is_own);
            // Another claim of the same session has this instance, and two claims must not share a node.
            if is_claimed && is_update {
                registration::register(service, instance, None, existing.as_deref())?;
            }
            if is_deduplicated && !is_update {
                return Err(removed(service, &instance.id));
            }
            let inheritance =
                if is_update && instance.mode == Mode::Serving { Inheritance::Mode } else { inheritance };
            let request = Register { inheritance, ..request };
            if let Some(merged) = request.with_inherited_checks(existing.as_deref()) {
                registration::validate(&merged)?;
                self.writer.coordinator.limits().check_targets.check(&merged)?;
            }
            let maintenance = directory.maintenance_marker(service, &instance.id);
            let plan = request
                .plan(existing.as_deref(), maintenance.as_deref())
                .map_err(|conflict| directory.disclose(conflict, service, identities))?;
            let plan = plan.with_parents(&self.missing_parents(service));
            Ok(Some(match &marker {
                Some(path) => plan.with_owner_marker(path),
                None => plan,
            }))
        };
        self.writer.committer().commit_once(identities, lease, request_id, plan).await
    }

    /// Returns the ancestors of an instance's node that this member does not have, as [`ServiceName::parents`] does.
    fn missing_parents(&self, service: &ServiceName) -> Vec<(String, bool)> {
        let exists = |(path, _): &(String, bool)| self.writer.directory.stat(path).is_some();
        let mut parents = service.parents();
        let existing = parents.iter().rposition(exists).map_or(0, |index| index + 1);
        parents.split_off(existing)
    }
}

/// Returns the error for resuming a registration that has ended.
pub fn removed(service: &ServiceName, id: &str) -> Error {
    Error::new(
        ErrorKind::NoNode,
        format!(
            "instance {id} of {service} was deregistered or replaced; to undo that, register it with a new lease"
        ),
    )
}

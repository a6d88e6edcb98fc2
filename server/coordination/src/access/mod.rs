//! Enforces the access policy on this member, and ends streams and sessions whose access has been revoked.
//!
//! - [`admission`]: charges connections to teams;
//! - [`passwords`]: verifies passwords off the serving threads, with a rate limit;
//! - [`revocation`]: rechecks open streams and sessions;
//! - [`Auditor`]: audits requests that never enter the Raft log, such as reads and failed logins.
//!
//! [`crate::auth`] turns credentials into identities, and the state machine decides what they may do.

mod admission;
pub mod passwords;
pub mod revocation;

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_core::access::Access;
use quorate_core::access::acl::{Identity, Permissions};
use quorate_core::access::policy::Connections;
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::command::Operation;
use quorate_core::state;
use quorate_jwt::Issuers;
use quorate_runtime::rate_limit::{Rate, RateLimiter};
use quorate_transport::security::socket::Caller;
use tokio::sync::watch;

use self::passwords::Passwords;
use quorate_state::load::Usage;

use crate::Authorizer;

/// Limits the log lines about failed logins. Further failures are still counted and audited.
const FAILED_LOGIN_LINES: Rate = Rate { burst: 30, refill: 1, interval: Duration::from_secs(10) };

/// Receives audit events for requests that never enter the Raft log, such as reads and failed logins.
/// Implementations must not block.
pub trait Auditor: Send + Sync + Debug {
    /// Returns whether reads are audited.
    fn has_reads(&self) -> bool;
    /// Records a request of the kind `what`, and its rejection if there was one.
    fn request(
        &self,
        what: &'static str,
        path: Option<&str>,
        caller: &[Identity],
        rejection: Option<ErrorKind>,
    );
    /// Records a write that this member rejected instead of proposing it.
    fn rejected_write(&self, operation: &Operation, caller: &[Identity], rejection: &Error);
}

/// The access control state that is local to this member, such as its audit log and its password hasher.
#[derive(Debug, Default)]
pub(crate) struct AccessControl {
    auditor: OnceLock<Arc<dyn Auditor>>,
    /// Whether this member has joined an existing cluster and may not have applied that cluster's access
    /// policy yet. While this is set, the member serves a client only after checking that it has caught up.
    awaits_policy: AtomicBool,
    /// Whether any caller has authenticated with a password or token since this member started.
    has_revocable_callers: AtomicBool,
    /// Notified after the roles or the policy have changed.
    changed: watch::Sender<()>,
    passwords: Passwords,
    issuers: Arc<Issuers>,
    failed_logins: Mutex<RateLimiter<()>>,
}

/// Returns the advice for a caller that lacks `role`, even if the cluster has no admin yet.
pub fn how_to_grant(role: Role) -> String {
    format!(
        "an admin can grant it, and so can this command on a member's host: \
         quorate --endpoints unix:DATA_DIR/admin.sock role grant {} SCHEME:ID",
        role.name()
    )
}

impl Authorizer {
    /// Sets the audit log. Later calls have no effect.
    pub fn audit_to(&self, auditor: Arc<dyn Auditor>) {
        self.access.auditor.get_or_init(|| auditor);
    }

    /// Marks this member as joining an existing cluster, so that [`Authorizer::wait_policy_known`] holds
    /// clients back until it has applied the cluster's access policy.
    pub fn await_policy(&self) {
        self.access.awaits_policy.store(true, Ordering::Relaxed);
    }

    /// Waits until this member has applied the roles and the access policy that were in force when it joined.
    /// A joining member replays the log from its start, so until then its state may lack the cluster's access
    /// restrictions.
    ///
    /// # Errors
    /// `Unavailable` if the member has not caught up yet.
    pub async fn wait_policy_known(&self) -> Result<(), Error> {
        let awaits_policy = &self.access.awaits_policy;
        if awaits_policy.load(Ordering::Relaxed) {
            // The leader publishes a member after adding it, so a state that lists this member is recent
            // enough. This lets a member that joined long ago serve local reads after a restart without a quorum.
            let own = format!("server.{}=", self.member.0);
            let published = self.view.with_state(|state| state.published_members());
            if !published.lines().any(|line| line.starts_with(&own)) {
                Box::pin(self.availability.ensure_serving()).await?;
            }
            awaits_policy.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns whether this member is known to have applied the cluster's access policy, in which case
    /// [`Authorizer::wait_policy_known`] returns immediately.
    pub fn is_policy_known(&self) -> bool {
        !self.access.awaits_policy.load(Ordering::Relaxed)
    }

    /// Returns the current roles and policy.
    pub fn access(&self) -> Arc<Access> {
        self.view.with_state(|state| state.access().clone())
    }

    /// Returns whether this member's configuration or the policy requires roles for administration.
    pub fn requires_roles(&self) -> bool {
        self.limits.requires_roles || self.access().policy().requires_roles()
    }

    /// Returns whether a caller may do what `role` permits, which every caller may unless roles are required.
    pub fn acts_as(&self, role: Role, identities: &[Identity]) -> bool {
        !self.requires_roles() || self.access().built_in_role(identities) >= Some(role)
    }

    /// Returns whether a caller may see the members and their state. Clients need that to find out why their calls fail,
    /// so it takes a role only in a cluster that denies by default.
    pub fn shows_status_to(&self, identities: &[Identity]) -> bool {
        let access = self.access();
        !access.policy().denies_by_default || access.built_in_role(identities).is_some()
    }

    /// Returns the password hasher, which all frontends share.
    pub fn passwords(&self) -> &Passwords {
        &self.access.passwords
    }

    /// Returns whether the rate limit allows logging another failed login.
    pub(crate) fn may_log_failed_login(&self) -> bool {
        self.access.failed_logins.lock().take((), FAILED_LOGIN_LINES)
    }

    /// Returns the issuers whose JWTs this member accepts.
    pub fn issuers(&self) -> &Arc<Issuers> {
        &self.access.issuers
    }

    /// Checks that the policy allows the caller's kind of connection.
    ///
    /// # Errors
    /// The same as [`check_connection`].
    pub fn check_connection(&self, caller: &Caller) -> Result<(), Error> {
        check_connection(self.view.with_state(|state| state.access().policy().connections), caller)
    }

    /// Counts a read of `path` as load, and records it in the audit log if reads are audited. `what` names the kind of request, and
    /// `rejection` is its error, if any. Reads through [`Reads::read`](crate::Reads::read) are already audited and do not
    /// need this call.
    pub fn audit_read(
        &self,
        what: &'static str,
        path: &str,
        caller: &[Identity],
        rejection: Option<ErrorKind>,
    ) {
        self.local.load().count(state::Caller { identities: caller, session: None }, path, Usage::read(0));
        if let Some(auditor) = self.auditor().filter(|auditor| auditor.has_reads()) {
            auditor.request(what, Some(path), caller, rejection);
        }
    }

    /// Like [`Authorizer::audit_read`], for a read of the service registry. `path` returns the
    /// znode path to record. The record also says whether the caller's roles allow reading that path. Must
    /// not be called while the state is locked.
    pub fn audit_registry_read(&self, path: impl FnOnce() -> String, caller: &[Identity]) {
        let auditor = self.auditor().filter(|auditor| auditor.has_reads());
        if auditor.is_none() && !self.local.load().is_counting() {
            return;
        }
        let path = path();
        self.local.load().count(state::Caller { identities: caller, session: None }, &path, Usage::read(0));
        if let Some(auditor) = auditor {
            let checked =
                self.view.with_state(|state| state.check_role_permissions(&path, Permissions::READ, caller));
            auditor.request("discover", Some(&path), caller, checked.err().map(|error| error.kind));
        }
    }

    /// Records in the audit log a write that this member rejected before proposing it to Raft.
    pub(crate) fn audit_rejected_write(&self, operation: &Operation, caller: &[Identity], rejection: &Error) {
        if let Some(auditor) = self.auditor() {
            auditor.rejected_write(operation, caller, rejection);
        }
    }

    pub(crate) fn auditor(&self) -> Option<&Arc<dyn Auditor>> {
        self.access.auditor.get()
    }
}

/// Checks that the caller's connection is as secure as `required`, which can demand TLS or a client
/// certificate. A connection over the local admin socket always passes.
///
/// # Errors
/// Returns `AuthFailed` with a message that names what the connection lacks.
pub fn check_connection(required: Connections, caller: &Caller) -> Result<(), Error> {
    let lacking = match required {
        Connections::Any => return Ok(()),
        _ if caller.authenticated.iter().any(|identity| identity.scheme == Identity::SUPER) => return Ok(()),
        _ if !caller.is_encrypted => "TLS",
        Connections::Certificate if caller.authenticated.is_empty() => "a client certificate",
        Connections::Tls | Connections::Certificate => return Ok(()),
    };
    Err(Error::new(ErrorKind::AuthFailed, format!("the cluster's access policy requires {lacking}")))
}

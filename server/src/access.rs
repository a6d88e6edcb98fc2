//! Puts a member's access control in force before it serves clients.

use std::sync::Arc;

use quorate_admin::access::AccessAdmin;
use quorate_admin::audit::Audit;
use quorate_admin::initial_access::InitialAccess;
use quorate_config::Config;
use quorate_consensus::bootstrap::Bootstrapped;
use quorate_core::access::acl::Identity;
use quorate_core::access::policy::Policy;
use quorate_frontends::Backend;
use quorate_runtime::backoff::Backoff;
use quorate_runtime::environment::Environment;
use quorate_runtime::log_throttle::LogThrottle;
use quorate_runtime::threads::Executor;
use quorate_storage::files::{DiskFiles, replace_whole};

use crate::error::ServerError;
use crate::member::Member;

/// Records that [`start`] must apply the initial access, if this member is bootstrapping a cluster. Call this
/// before Raft starts.
///
/// # Errors
/// The member is bootstrapping without its `initial_admin_password_file`, or cannot write the record.
pub fn record_bootstrap(config: &Config, bootstrapped: &Bootstrapped) -> Result<(), ServerError> {
    let is_initial_member = bootstrapped.incarnation_ids.contains_key(&config.replica.member.0);
    if !bootstrapped.is_new || !is_initial_member {
        return Ok(());
    }
    config.require_admin_password()?;
    if config.initial_access != InitialAccess::default() {
        replace_whole(&DiskFiles, &config.initial_access_marker(), &[])
            .map_err(ServerError::InitialAccess)?;
    }
    Ok(())
}

/// Starts access control: enables audit logging if `audit` is set, and spawns the task that closes a client's
/// streams when its access is revoked. With `default_access = "deny"`, also waits until that default is
/// stored in the cluster's replicated access policy.
///
/// # Errors
/// Fails if Raft stops during the wait.
pub async fn start(
    config: &Config,
    member: &mut Member,
    audit: Option<&Audit>,
    environment: &Environment,
    workers: &Executor,
) -> Result<AccessAdmin, ServerError> {
    let coordinator = member.backend.coordinator.clone();
    if let Some(audit) = audit {
        // This function runs on the consensus thread, which must not lock the state.
        let (reader, log) = (coordinator.clone(), audit.clone());
        workers.run(async move { reader.view().with_state(|state| log.set_access(state.access())) }).await;
        coordinator.authorizer().audit_to(Arc::new(audit.clone()));
        member.backend.monitor.watch_audit_log(audit);
    }
    if config.replica.join {
        coordinator.authorizer().await_policy();
    }
    if let Some(file) = config.jwt_issuers.clone() {
        member
            .tasks
            .push(workers.enter(|| coordinator.authorizer().issuers().start(file, &config.replica.data_dir)));
    }
    let revoker = coordinator.clone();
    member
        .tasks
        .push(workers.spawn("revocation", async move { revoker.authorizer().run_revocation().await }));
    member.backend.monitor.report_security_settings(config.shared_security_settings());
    let settings = config.security_settings.as_slice().into();
    let access = AccessAdmin::new(coordinator, environment.clone(), settings, config.denies_by_default);
    if config.initial_access_marker().exists() {
        workers.run(initialize(config.initial_access.clone(), member.backend.clone(), access.clone())).await;
        std::fs::remove_file(config.initial_access_marker()).map_err(ServerError::InitialAccess)?;
    }
    if config.denies_by_default {
        let (backend, admin) = (member.backend.clone(), access.clone());
        tokio::select! {
            () = workers.run(async move { deny_by_default(&backend, &admin).await }) => {}
            reason = member.replica.failed() => return Err(ServerError::Stopped(reason)),
        }
    }
    let comparison = member.backend.monitor.clone().watch_initial_access(config.initial_access.clone());
    member.tasks.push(workers.spawn("initial access", comparison));
    Ok(access)
}

async fn initialize(initial: InitialAccess, backend: Backend, access: AccessAdmin) {
    let (mut backoff, log) = (Backoff::BACKGROUND, LogThrottle::default());
    while let Err(error) = initial.apply(&backend.admin, &access).await {
        if log.admit() {
            tracing::warn!(%error, "cannot set the new cluster's access yet; retrying, and serving no clients");
        }
        backoff.wait().await;
    }
}

/// Makes the replicated access policy deny access by default, and retries until that succeeds. The setting
/// must be replicated because every member checks a write's permissions when it applies the write, and all
/// must agree.
async fn deny_by_default(backend: &Backend, access: &AccessAdmin) {
    let mut backoff = Backoff::BACKGROUND;
    let log = LogThrottle::default();
    let deny = |policy: &mut Policy| {
        policy.denies_by_default = true;
        Ok(())
    };
    while !backend.coordinator.authorizer().access().policy().denies_by_default {
        let Err(error) = access.set_policy(&[Identity::superuser()], deny).await else { continue };
        if log.admit() {
            tracing::warn!(%error, "cannot apply default_access = \"deny\" yet; retrying, and serving no clients");
        }
        backoff.wait().await;
    }
}
